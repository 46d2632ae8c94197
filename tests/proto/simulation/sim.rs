//! The simulator: a cluster in one thread, in which nodes, links and clients fail.
//!
//! A run has nodes, wires between them, and clients that come and go. The nodes are real `Core`s, and the
//! wires carry the same bytes as in production. Time is a number, and all random choices come from one
//! seed. So a failed run can be repeated exactly.
//!
//! Each run has only some of all faults, at its own rates:
//!
//! - frames that are lost, late, repeated or overtaken
//! - links that are slow, or cut in one or both directions, and partitions
//! - nodes that crash, leave, start, pause, or are wrongly believed to be dead
//! - power cuts, and nodes that start from the store of a dead one
//! - clients that vanish, connect twice, share a session, or never confirm what they have received
//! - clients that poll, and so move from node to node all the time
//! - old connections whose end does not arrive
//!
//! A cluster begins with two to five nodes. Some runs have the default settings. The others have small limits, so that
//! logs overflow and snapshots are needed.
//!
//! # What is checked
//!
//! After each step, these rules are checked for the node that took it:
//!
//! | rule | meaning |
//! |---|---|
//! | S0 recipients | no session receives a message that is not for it |
//! | S1 kept | a push is stored on as many nodes as its acknowledgement says |
//! | | what a node takes for safe is on its disk, and on a peer if one has caught up |
//! | | it is lost only if that many nodes die |
//! | S2 once | no node handles a push that it knows to be handled |
//! | | a push begins only once |
//! | | no node publishes again what it knows to be published for the same cause, or with the same key |
//! | | a client that stays on one node receives one message of each key |
//! | | a message that is published later has one key, whichever nodes publish it |
//! | | clients that remove duplicates remove nothing else |
//! | S3 order | a client receives the messages of one origin in order, except for repetitions |
//! | | the same holds for the pushes of one run of a client to one channel |
//! | S4 acknowledged | if a node believes that a client has a message, the client has it or received a gap |
//! | S5 trimmed | when a message is dropped, every recipient has it, or will receive a gap |
//! | S6 forward | positions never go back |
//! | S7 names | an id always names the same message |
//! | S8 one home | the node that has a session's attachment owns the session |
//! | | a client's only connection is never superseded |
//! | | sessions end only when they were closed |
//! | S9 no silent gap | a client receives every message that it was promised, or a gap |
//! | S10 memory | every queue, log and map keeps to its limit |
//! | S11 receipts | every request for the fate of a message gets one answer, which is true |
//! | S12 accounted | every stored message is kept, or was counted as ended once |
//! | S14 history | the pages of a topic's history have every kept message once |
//! | | a subscription that begins where they end reads every further message once, or a gap |
//! | S15 lent | a lent reader is woken for each new message, and each message that it reads is counted once |
//! | | once the loan has ended, the core knows which messages the reader has read |
//! | S16 soon | while the live nodes are linked, a client's next push is acknowledged and begins within 5 s |
//! | S17 stopped | a node in a minority accepts and begins no push, and takes no message or write |
//! | | one of two nodes refuses none |
//!
//! A death or a fork may repeat or reorder a push. `excusing.rs` decides when.
//!
//! These rules are checked when the faults have stopped and the cluster has come to rest:
//!
//! | rule | meaning |
//! |---|---|
//! | S1 kept | every acknowledged push was handled, and what its handler published is not lost |
//! | S13 explained | no explanation wrongly claims that a session had not joined a topic |
//! | L1 acknowledged | every push of a connected client was acknowledged |
//! | L1 handled | no push is open on any node |
//! | L2 delivered | every promise was kept, or the client has received a gap |
//! | L3 trimmed | no node keeps a message that nobody waits for |
//! | L4 equal | all nodes have the same state |
//! | | every session has one owner, which has its attachment |
//! | L5 over | a session whose client is gone has ended, and its handler was told once |
//! | L6 answered | every request for the fate of a message was answered |
//! | L7 scheduled | every message that was to be published later was published |
//! | L8 present | each node shows exactly the people who are connected |
//! | L9 written | on all nodes, each key of a map has its last write that any of them has known |
//! | L10 able | no impediment remains, and each node misses exactly the dead members that no node has replaced |
//!
//! Pauses are shorter than `dead_kept`. The simulation does not cover failing disks, posts, and clocks that go wrong.
//!
//! A message is promised to each session that has joined its topic anywhere, unless the node of the join knew the
//! message already. `ground_truth.rs` says when a promise ends, such as with its session, and when a death excuses it.

mod clients;
mod excusing;
mod explanations;
mod fault_injection;
mod fault_rates;
mod final_checks;
mod gossip;
mod ground_truth;
mod handlers;
mod keyed;
mod lending;
mod links;
mod maps;
mod members;
mod oracle;
mod presence;
mod push_latency;
mod push_records;
mod pushers;
mod receipts;
mod safety;
mod scheduled;
mod stores;
mod subscribers;
mod trace;
mod withdrawals;
mod world;

use std::{fmt, panic, time::Instant};

use exosphere::proto::{Accounting, Tally};

use trace::Trace;
use world::World;

use crate::excuses::ExcuseCounts;

/// The result of a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub(crate) struct Summary {
    /// A hash of all events. Equal runs have equal hashes.
    pub(crate) hash: u64,
    /// The number of events.
    pub(crate) steps: u64,
    /// How often the important events happened.
    pub(crate) seen: EventCounts,
}

/// How often important events happened. A simulation without them proves little.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub(crate) struct EventCounts {
    /// Published messages.
    pub(crate) published: u64,
    /// Messages that were published again with the same key, and counted once.
    pub(crate) repeated: u64,
    /// Messages that clients received.
    pub(crate) received: u64,
    /// Messages that connections read from live topics.
    pub(crate) lent: u64,
    /// Pushes that clients sent.
    pub(crate) pushed: u64,
    /// Acknowledgements of pushes, including repeated ones.
    pub(crate) acknowledged: u64,
    /// Pushes that handlers received.
    pub(crate) handled: u64,
    /// Pushes among them that the handler of another node had received before.
    pub(crate) handled_again: u64,
    /// Pushes that handlers received from the queue of a channel.
    pub(crate) calls: u64,
    /// Writes to a map, including removals.
    pub(crate) map_writes: u64,
    /// Nodes that started from the store of an earlier one.
    pub(crate) loaded: u64,
    /// Crashes that left one node of two.
    pub(crate) left_alone: u64,
    /// Promises to a session whose join the publishing node did not know.
    pub(crate) late_promises: u64,
    /// Messages and writes that nodes refused, because they had stopped.
    pub(crate) refused: u64,
    /// Gaps that clients received.
    pub(crate) gaps: u64,
    /// Parts of snapshots that arrived.
    pub(crate) snapshot_parts: u64,
    /// Attachments that continued a session.
    pub(crate) resumed: u64,
    /// Sessions that ended.
    pub(crate) ended: u64,
    /// Nodes that died or left.
    pub(crate) died: u64,
    /// Live nodes that were believed to be dead.
    pub(crate) suspected: u64,
    /// Messages that nodes dropped because no client fetched them in time.
    pub(crate) expired: u64,
    /// Messages that nodes dropped at a limit.
    pub(crate) dropped: u64,
    /// Messages that nodes dropped before they knew of a session that was to receive them.
    pub(crate) unheard: u64,
    /// Messages that nodes dropped because they were withdrawn.
    pub(crate) withdrawn: u64,
    /// The longest time for which a push has waited while the live nodes were linked.
    pub(crate) longest_wait_ms: u64,
    /// Pushes that ran twice, by their excuses.
    pub(crate) excused_repeats: ExcuseCounts,
    /// Pushes that ran out of order, by their excuses.
    pub(crate) excused_reorderings: ExcuseCounts,
    /// Acknowledged pushes of which no copy is left, by their excuses.
    pub(crate) excused_losses: ExcuseCounts,
    /// Messages and joins that were lost without a gap, by their excuses.
    pub(crate) excused_silences: ExcuseCounts,
    /// Effects of handled pushes of which no copy is left, by their excuses.
    pub(crate) excused_lost_effects: ExcuseCounts,
    /// Effects that arrived after those of later pushes, by their excuses.
    pub(crate) excused_late_effects: ExcuseCounts,
    /// Sessions whose end was reported twice or never, by their excuses.
    pub(crate) excused_notices: ExcuseCounts,
    /// Members that are missing although they were replaced, by their excuses.
    pub(crate) excused_missing: ExcuseCounts,
    /// Pushes that waited too long to begin, by their excuses.
    pub(crate) excused_waits: ExcuseCounts,
}

impl EventCounts {
    /// Adds the counts of another run.
    pub(crate) fn add(&mut self, other: &Self) {
        self.published += other.published;
        self.repeated += other.repeated;
        self.received += other.received;
        self.lent += other.lent;
        self.pushed += other.pushed;
        self.acknowledged += other.acknowledged;
        self.handled += other.handled;
        self.handled_again += other.handled_again;
        self.calls += other.calls;
        self.map_writes += other.map_writes;
        self.loaded += other.loaded;
        self.left_alone += other.left_alone;
        self.late_promises += other.late_promises;
        self.refused += other.refused;
        self.gaps += other.gaps;
        self.snapshot_parts += other.snapshot_parts;
        self.resumed += other.resumed;
        self.ended += other.ended;
        self.died += other.died;
        self.suspected += other.suspected;
        self.expired += other.expired;
        self.dropped += other.dropped;
        self.unheard += other.unheard;
        self.withdrawn += other.withdrawn;
        self.longest_wait_ms = self.longest_wait_ms.max(other.longest_wait_ms);
        self.excused_repeats.add(&other.excused_repeats);
        self.excused_reorderings.add(&other.excused_reorderings);
        self.excused_losses.add(&other.excused_losses);
        self.excused_silences.add(&other.excused_silences);
        self.excused_lost_effects.add(&other.excused_lost_effects);
        self.excused_late_effects.add(&other.excused_late_effects);
        self.excused_notices.add(&other.excused_notices);
        self.excused_missing.add(&other.excused_missing);
        self.excused_waits.add(&other.excused_waits);
    }

    /// Adds what a node has counted.
    fn count(&mut self, accounting: &Accounting) {
        let Tally { expired, dropped, .. } = accounting.stored;
        self.expired += expired;
        self.dropped += dropped.total() - dropped.unheard - dropped.withdrawn;
        self.unheard += dropped.unheard;
        self.withdrawn += dropped.withdrawn;
    }
}

/// A run in which a rule was broken.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub(crate) struct Failure {
    /// The seed that repeats the run.
    pub(crate) seed: u64,
    /// The name of the broken rule.
    pub(crate) invariant: &'static str,
    /// A description of what happened.
    pub(crate) what: String,
    /// The last steps before it, oldest first.
    pub(crate) trace: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}: {}", self.seed, self.invariant, self.what)?;
        self.trace.iter().try_for_each(|line| writeln!(f, "  {line}"))
    }
}

/// A broken rule.
#[derive(Debug)]
struct Violation {
    invariant: &'static str,
    what: String,
}

type Checked<T = ()> = Result<T, Violation>;

fn violated(invariant: &'static str, what: String) -> Checked {
    Err(Violation { invariant, what })
}

/// Runs the simulation of `seed`. `start` can be any instant, because a run never reads the clock.
///
/// If a rule is broken, the run is repeated to record its last `lines` steps as text.
///
/// # Errors
///
/// [`Failure`] describes the broken rule.
pub(crate) fn run(seed: u64, start: Instant, lines: usize) -> Result<Summary, Box<Failure>> {
    run_once(seed, start, None).or_else(|_| run_once(seed, start, Some(lines)))
}

fn run_once(seed: u64, start: Instant, lines: Option<usize>) -> Result<Summary, Box<Failure>> {
    let mut world = World::new(seed, start, Trace::new(lines));
    let played = panic::catch_unwind(panic::AssertUnwindSafe(|| world.play()));
    let violation = match played {
        Ok(Ok(())) => return Ok(world.summary()),
        Ok(Err(violation)) => violation,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
            Violation { invariant: "no panic", what: text.unwrap_or_default() }
        }
    };
    let Violation { invariant, what } = violation;
    Err(Box::new(Failure { seed, invariant, what, trace: world.into_trace().into_lines() }))
}
