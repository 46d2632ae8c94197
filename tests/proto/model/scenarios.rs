//! All scenarios, with the expected result of each.

use exosphere::proto::Durability;

use crate::{
    rules::*,
    scenario::{Break, Scenario},
};

/// One node crashes, and the reader moves.
const BASE: Scenario = Scenario { crashes: 1, moves: 1, ..Scenario::new("", "") };

/// The client that pushes moves.
const MOVE: Scenario = Scenario { push_moves: 1, eager: true, ..Scenario::new("", "") };

/// Both clients move, and a node dies.
const BOTH: Scenario = Scenario { pushes: 1, push_moves: 1, eager: true, ..BASE };

/// A push is stored on three nodes.
const THREE: Scenario = Scenario {
    durability: Durability::Replicated(2),
    crashes: 2,
    eager: true,
    ..Scenario::new("", "")
};

/// A push is stored on one node.
const ALONE: Scenario =
    Scenario { durability: Durability::Local, crashes: 1, ..Scenario::new("", "") };

/// The links of a node are cut, and both sides consider each other dead.
const CUT: Scenario = Scenario { cuts: 1, push_moves: 1, eager: true, ..Scenario::new("", "") };

/// The links of a node are cut, but each node notices that at a different time, or not at all.
const DOUBT: Scenario = Scenario { pushes: 1, slow_notice: true, ..CUT };

/// The application publishes on both sides of a cut.
const SIDES: Scenario = Scenario { pushes: 1, says: 1, push_moves: 0, moves: 1, ..CUT };

/// The node that was cut off lacks operations that the journals no longer hold.
const SNAPSHOT: Scenario = Scenario { short_tails: true, ..SIDES };

/// The same as [`SNAPSHOT`], with a log that holds only one message.
const LOST_SNAPSHOT: Scenario = Scenario { log_limit: 1, says: 2, eager: false, ..SNAPSHOT };

/// A session joins late.
const JOIN: Scenario = Scenario {
    pushes: 1,
    says: 1,
    readers: 0,
    joins: 1,
    moves: 1,
    floor: true,
    ..Scenario::new("", "")
};

/// A client is disconnected for too long.
const EXPIRY: Scenario = Scenario { expiries: 1, ..Scenario::new("", "") };

/// Two nodes crash: the one that accepted a push, and the one to which the pushing client moved.
const DEAD_CAUSE: Scenario = Scenario {
    pushes: 1,
    readers: 0,
    durability: Durability::Local,
    push_moves: 1,
    crashes: 2,
    eager: true,
    ..Scenario::new("", "")
};

/// The only node has a disk, dies and starts again.
const DISK: Scenario = Scenario {
    first: 0b001,
    durability: Durability::Disk,
    crashes: 2,
    restarts: 2,
    eager: true,
    ..Scenario::new("", "")
};

/// One of two nodes dies and starts again.
const PAIR: Scenario = Scenario { first: 0b011, pushes: 1, crashes: 1, restarts: 1, ..DISK };

/// A log holds one message.
const FULL: Scenario =
    Scenario { log_limit: 1, pushes: 1, says: 1, moves: 1, ..Scenario::new("", "") };

const fn named(name: &'static str, what: &'static str, scenario: Scenario) -> Scenario {
    Scenario { name, what, ..scenario }
}

/// Scenarios in which the design must keep all rules.
pub(crate) const SCENARIOS: &[Scenario] = &[
    named("A", "one node dies, and the reader moves", BASE),
    named("E", "a push is on three nodes, and two die", THREE),
    named("H", "the client that pushes moves", MOVE),
    named("I", "one node dies, and both clients move", BOTH),
    named(
        "K",
        "the client moves away from a node that is cut off and alive",
        Scenario { first: 0b011, ..CUT },
    ),
    named("K2", "as K, but each node notices at a different time", DOUBT),
    named("Y", "as K, and one node dies", Scenario { crashes: 1, push_moves: 0, ..CUT }).losing(),
    named("P", "both sides of a cut continue", SIDES),
    named("T", "as P, and the node that returns gets a snapshot", SNAPSHOT),
    named("R", "two sessions read, and one node dies", Scenario { readers: 2, pushes: 1, ..BASE }),
    named("W", "a session joins during a publish", JOIN),
    named("X", "a session is closed while its client is disconnected", EXPIRY),
    named("Q", "a log is full, and the reader receives a gap", FULL),
    named("U", "a followed push died with the only nodes that had it", DEAD_CAUSE),
    named("V", "the only node dies twice, and starts again with its disk", DISK),
    named("V2", "one of two nodes dies, and starts again with its disk", PAIR),
];

/// Scenarios without a part of the design, or with more faults than it promises to survive. Each must break
/// a rule.
pub(crate) const BREAKS: &[Scenario] = &[
    named("B", "a message that was sent counts as received", BASE)
        .without(Break::Confirmation, ACKNOWLEDGED),
    named("C", "a push is on one node, which dies", ALONE).beyond(LOST),
    named("D", "a push is on two nodes, and both die", Scenario { crashes: 2, ..BASE })
        .beyond(LOST),
    named("E-", "dead nodes count as having stored a push", THREE).without(Break::LiveCopies, KEPT),
    named("F", "a cut, and clients ignore the cause of messages", CUT).without(Break::Causes, ONCE),
    named("G", "a death, and clients ignore the cause of messages", BASE)
        .without(Break::Causes, ONCE),
    named("H-", "pushes to another node do not follow earlier ones", MOVE)
        .without(Break::Follows, ORDER),
    named("Z", "a takeover transfers only the numbers of pushes", BOTH)
        .without(Break::WholePushes, KEPT),
    named(
        "L",
        "a journal is not kept for peers that lack it",
        Scenario { short_tails: true, ..BASE },
    )
    .without(Break::Stability, EQUAL),
    named("M", "a repeated push is accepted again", MOVE).without(Break::Inbox, ONCE),
    named("N", "what a handler published before is unknown", BOTH).without(Break::Effects, ONCE),
    named("O", "a takeover waits for nothing", MOVE).without(Break::Takeover, ORDER),
    named("O2", "a handler of the last owner continues, and nobody waits for it", MOVE)
        .without(Break::LateHandlers, ORDER),
    named("S", "a log drops messages that not all have", BASE).without(Break::Settled, TRIMMED),
    named("Q-", "a log does not remember what it lost", FULL).without(Break::Lost, TOLD),
    named("T-", "a snapshot does not include what was lost", LOST_SNAPSHOT)
        .without(Break::LostInSnapshots, TRIMMED),
    named("U-", "a node waits for ever for a lost operation", DEAD_CAUSE)
        .without(Break::GivingUp, EQUAL),
    named("E2", "messages are given up, but their push still counts as handled", THREE)
        .without(Break::GivenUpToo, KEPT),
    named("V-", "a push is acknowledged before it is on the disk", DISK).without(Break::Sync, KEPT),
    named("W-", "a log does not wait for joins on their way", JOIN).without(Break::Floor, NEEDLESS),
    named("X-", "a client does not learn that its session is over", EXPIRY)
        .without(Break::Telling, DELIVERED),
];
