//! The type of scenarios: what may happen, how often, and which part of the design is removed.

use std::fmt;

use exosphere::proto::Durability;

/// The events that may happen, and how often.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    /// The name that selects the scenario.
    pub(crate) name: &'static str,
    /// A description.
    pub(crate) what: &'static str,
    /// The nodes that run from the start, one bit for each.
    pub(crate) first: u8,
    /// How many pushes the client sends.
    pub(crate) pushes: u8,
    /// How many of them may be unacknowledged at a time.
    pub(crate) window: u8,
    /// How many sessions read the topic from the start.
    pub(crate) readers: u8,
    /// How safely a push is stored before it is acknowledged.
    pub(crate) durability: Durability,
    /// How many nodes die.
    pub(crate) crashes: u8,
    /// How many dead nodes start again, with their disk.
    pub(crate) restarts: u8,
    /// How often a reader moves to another node although its own is running.
    pub(crate) moves: u8,
    /// How often the pushing client moves to another node although its own is running.
    pub(crate) push_moves: u8,
    /// How often all links of a node are cut.
    pub(crate) cuts: u8,
    /// How many messages the application publishes by itself.
    pub(crate) says: u8,
    /// How many sessions join later.
    pub(crate) joins: u8,
    /// How many sessions are closed while their client is disconnected.
    pub(crate) expiries: u8,
    /// Maximum number of messages in a log. 0 means no limit.
    pub(crate) log_limit: u8,
    /// True if journals keep only operations that a live node lacks. Other nodes receive a snapshot.
    pub(crate) short_tails: bool,
    /// True if a log keeps its messages until joins from other nodes that are still in transit have arrived.
    pub(crate) floor: bool,
    /// True if each node notices the death of another at a different time.
    pub(crate) slow_notice: bool,
    /// True if readers read at once, which reduces the number of states.
    pub(crate) eager: bool,
    /// The part of the design that is removed.
    pub(crate) broken: Option<Break>,
    /// The rule that must be found broken. If there is none, all rules must hold.
    pub(crate) finds: Option<&'static str>,
    /// True if the scenario has more crashes than an acknowledgement covers, so acknowledged pushes may be lost.
    pub(crate) loses: bool,
}

impl Scenario {
    /// Returns the base of all scenarios: three nodes, two pushes and one reader. A push is stored on two
    /// nodes before it is acknowledged.
    pub(crate) const fn new(name: &'static str, what: &'static str) -> Self {
        Self {
            name,
            what,
            first: 0b111,
            pushes: 2,
            window: 1,
            readers: 1,
            durability: Durability::Replicated(1),
            crashes: 0,
            restarts: 0,
            moves: 0,
            push_moves: 0,
            cuts: 0,
            says: 0,
            joins: 0,
            expiries: 0,
            log_limit: 0,
            short_tails: false,
            floor: false,
            slow_notice: false,
            eager: false,
            broken: None,
            finds: None,
            loses: false,
        }
    }

    /// Removes this part of the design. The model must then find that rule broken.
    pub(crate) const fn without(self, broken: Break, finds: &'static str) -> Self {
        Self { broken: Some(broken), finds: Some(finds), ..self }
    }

    /// Marks a scenario that goes beyond what the design promises to survive. The model must find that rule
    /// broken.
    pub(crate) const fn beyond(self, finds: &'static str) -> Self {
        Self { finds: Some(finds), ..self }
    }

    /// Allows acknowledged pushes to be lost, for scenarios in which more nodes die than had stored a push.
    pub(crate) const fn losing(self) -> Self {
        Self { loses: true, ..self }
    }

    /// Returns whether this part of the design is removed.
    pub(crate) fn lacks(&self, part: Break) -> bool {
        self.broken == Some(part)
    }

    /// Returns whether a log may drop a message that not all readers have.
    pub(crate) fn may_lose(&self) -> bool {
        self.log_limit > 0
    }
}

/// A part of the design that a scenario can remove.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Break {
    /// A message counts as received only when the client has confirmed it.
    Confirmation,
    /// Dead nodes do not count as having stored a push.
    LiveCopies,
    /// A client removes duplicates: it shows only one of the messages that were published for the same push.
    Causes,
    /// Pushes that a client sends to a new node are ordered after those that it sent to the previous node.
    Follows,
    /// A takeover transfers the pushes, not only their numbers.
    WholePushes,
    /// A journal is kept until all live nodes have it.
    Stability,
    /// A repeated push is accepted only once.
    Inbox,
    /// A message that a handler published before its node died is not published again.
    Effects,
    /// A node that takes over a session waits for the operations of the last owner.
    Takeover,
    /// If a handler still runs after its session has moved, its messages come before those of the next
    /// push.
    LateHandlers,
    /// A log keeps messages that not all sessions have.
    Settled,
    /// A log remembers which messages it lost.
    Lost,
    /// A snapshot includes which messages were lost.
    LostInSnapshots,
    /// A node stops waiting for operations that only dead nodes had.
    GivingUp,
    /// If a node stops waiting for the messages that a handler published, the push does not count as handled.
    GivenUpToo,
    /// A push is on disk before it is acknowledged.
    Sync,
    /// A log keeps even fully delivered messages until joins that are still in transit have arrived.
    Floor,
    /// A client learns that its session is over.
    Telling,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<3} {:<66}", self.name, self.what)
    }
}
