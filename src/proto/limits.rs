//! The limits of a node, how a memory budget is shared among them, and what is refused beyond them.

use std::{num::NonZeroUsize, time::Duration};

use thiserror::Error;

use super::{
    Closures, Durability, LogLimits, MapLimits, Recipients, SessionState, SlowConsumers,
    TailLimits, explain::flight_recorder::FlightLimits, log::published_keys,
    wire::MAX_MESSAGE_BYTES,
};
use crate::message::Message;

/// How many bytes one table may have by default.
#[cfg(feature = "node")]
pub(crate) const TABLE_BYTES: usize = 256 << 20;

/// How many bytes all tables may have together by default.
#[cfg(feature = "node")]
pub(crate) const TOTAL_TABLE_BYTES: usize = 512 << 20;

/// The memory allowance of an incoming snapshot for each allowed session, in bytes. It is enough for a
/// session in a dozen topics. It is an estimate, because clients push, and nodes come and go.
pub(super) const SNAPSHOT_BYTES_PER_SESSION: usize = 4 << 10;

/// The lower bound of the memory limit for an incoming snapshot, in bytes.
pub(super) const MIN_SNAPSHOT_BYTES: usize = 1 << 30;

/// The most bytes of operations that are held back while a snapshot is restored.
const MAX_HELD_BYTES: usize = 32 << 20;

/// The memory allowance for a key, in bytes, and the fewest keys that a memory budget leaves.
const BYTES_PER_KEY: usize = 256;
const MIN_KEYS: usize = 65_536;

/// How long a node remembers what is over: a dead node, a closed session, a removed record, and the key and the answer
/// of a push. A retry or an operation that arrives within this time is recognized as late.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// The limits of a node: how much it keeps, and for how long.
#[derive(Clone, Copy, Debug)]
#[expect(
    clippy::exhaustive_structs,
    reason = "every value is valid, and a new limit breaks no caller"
)]
pub struct CoreLimits {
    /// The limits of each topic.
    pub log: LogLimits,
    /// The most bytes that the messages of all topics may take together. At the limit, histories are evicted before
    /// unread messages. Defaults to 256 MiB.
    pub logs_bytes: usize,
    /// The limits of what is kept of each journal for peers.
    pub tail: TailLimits,
    /// The most bytes of messages, journals and incoming snapshots together: see [`within`](Self::within).
    /// Defaults to none.
    pub memory_bytes: Option<usize>,
    /// How long a session is kept once its attachment is gone. Defaults to 2 minutes.
    pub session_kept: Duration,
    /// How long people count as present once their last session is detached. Defaults to 5 s.
    pub presence_grace: Duration,
    /// How long a dead node is remembered once no message of it is left. Defaults to 10 minutes.
    pub dead_kept: Duration,
    /// How safely a client's push is stored before it is acknowledged.
    pub durability: Durability,
    /// The most sessions in the cluster. At the limit this node starts no more. Defaults to 1,000,000.
    pub sessions: usize,
    /// The most topics, not counting the private topics of sessions. At the limit, the least recently used topic
    /// without sessions is evicted for a new one. Defaults to 100,000.
    pub topics: usize,
    /// The most keys of published messages. At the limit, the oldest one is evicted. Defaults to 655,360.
    pub keys: usize,
    /// The limits of maps.
    pub maps: MapLimits,
    /// The treatment of clients that read more slowly than messages are published. Defaults to a gap.
    pub slow_consumers: SlowConsumers,
    /// How many past events are remembered, so that deliveries can be explained.
    pub flight: FlightLimits,
    /// How many sessions or messages this node handles at a time if very many come at once, as with a
    /// snapshot. It does other work in between. Defaults to 512, which take some milliseconds.
    pub at_once: NonZeroUsize,
}

impl Default for CoreLimits {
    fn default() -> Self {
        Self {
            log: LogLimits::default(),
            logs_bytes: 256 << 20,
            tail: TailLimits::default(),
            memory_bytes: None,
            session_kept: Duration::from_secs(120),
            presence_grace: Duration::from_secs(5),
            dead_kept: REMEMBERED_FOR,
            durability: Durability::default(),
            sessions: 1_000_000,
            topics: 100_000,
            keys: published_keys::DEFAULT_LIMIT,
            maps: MapLimits::default(),
            slow_consumers: SlowConsumers::default(),
            flight: FlightLimits::default(),
            at_once: const { NonZeroUsize::new(512).expect("not zero") },
        }
    }
}

impl CoreLimits {
    /// Returns these limits, lowered to fit a memory budget.
    ///
    /// Messages get 20 % of it, the tails of all journals 10 %, and operations that wait for a snapshot 5 %. The
    /// other 65 % are for snapshots. Sessions are limited so that a snapshot of them and of all messages fits.
    /// Otherwise a full cluster could accept no further node.
    ///
    /// Remembered keys of published messages are limited to a tenth of the budget, but the budget never lowers them
    /// below `MIN_KEYS`. Maps are limited to a tenth too. `None` means that there is no budget.
    #[must_use]
    pub fn within(self, memory_bytes: Option<usize>) -> Self {
        let mut limits = Self { memory_bytes, ..self };
        limits.logs_bytes = self.logs_bytes.min(limits.share(20));
        let for_sessions = limits.share(65).saturating_sub(limits.logs_in_snapshot());
        if memory_bytes.is_some() {
            limits.sessions = self.sessions.min(for_sessions / SNAPSHOT_BYTES_PER_SESSION);
            limits.keys = self.keys.min((limits.share(10) / BYTES_PER_KEY).max(MIN_KEYS));
            limits.maps = self.maps.within(limits.share(10));
        }
        limits
    }

    /// Returns how many small steps one slice of a long piece of work has, such as checking one member.
    pub(super) fn steps_at_once(&self) -> usize {
        self.at_once.get().saturating_mul(8)
    }

    /// Returns how much memory the tails of all journals may take together, in bytes.
    pub(in crate::proto) fn tails_bytes(&self) -> usize {
        self.share(10)
    }

    /// Returns the memory limit for operations that are held back during a snapshot restore, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        self.share(5).min(MAX_HELD_BYTES)
    }

    /// Returns how much memory an incoming snapshot may take, in bytes. It is enough for a cluster at these
    /// limits. A larger snapshot is refused.
    pub(in crate::proto) fn whole_snapshot_bytes(&self) -> usize {
        self.snapshot_bytes().saturating_add(self.maps.snapshot_bytes())
    }

    /// Returns the part of that memory which is for sessions and messages.
    fn snapshot_bytes(&self) -> usize {
        let sessions = self.sessions.saturating_mul(SNAPSHOT_BYTES_PER_SESSION);
        sessions.saturating_add(self.logs_in_snapshot()).max(MIN_SNAPSHOT_BYTES).min(self.share(65))
    }

    /// Returns how many bytes full logs take in a snapshot. Short messages cost twice as much as in a log.
    fn logs_in_snapshot(&self) -> usize {
        self.logs_bytes.saturating_mul(2)
    }

    fn share(&self, percent: usize) -> usize {
        self.memory_bytes.map_or(usize::MAX, |bytes| bytes / 100 * percent)
    }
}

/// The reason why an operation was refused. A refused message was not published, and nobody will receive it.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum Refused {
    /// The message is too long. Trying again does not help.
    #[error("the message has {bytes} bytes, more than the limit of {MAX_MESSAGE_BYTES}")]
    TooLarge {
        /// The length of the message, in bytes.
        bytes: usize,
    },
    /// The message names too many recipients. Publish to a dedicated topic instead.
    #[error("the message names {named} sessions, more than the limit of {}", Recipients::MAX_NAMED)]
    TooManyRecipients {
        /// The number of named recipients.
        named: usize,
    },
    /// The session has ended, or is unknown. Trying again does not help.
    #[error("the session has ended, or is unknown")]
    NoSession,
    /// The node is shutting down. Another node may accept the operation.
    #[error("the node is shutting down")]
    Leaving,
    /// The node has stopped, because it sees too few members or its store has failed. Another node may accept the operation.
    #[error("the node sees too few members of its cluster, or cannot write to its store")]
    Stopped,
    /// The topic limit is reached, every topic is in use, and this one would be new. Try again later.
    #[error("the topic limit is reached, so no new topic can be opened")]
    NoRoom,
    /// This node does not keep the message: all recipients have it, it is gone, or it was never in that
    /// topic.
    #[error(
        "message not found on this node: already delivered to all, expired, of another topic, or not replicated here yet"
    )]
    NoMessage,
    /// The topic is closed. Try again after it is reopened.
    #[error("the topic is closed")]
    TopicClosed,
    /// The limit of closed topics is reached. Reopen one first.
    #[error("{} topics are closed already, which is the limit", Closures::MAX)]
    TooManyClosed,
    /// Too many messages are scheduled. Try again later, or cancel some.
    #[error("too many messages wait to be published later")]
    TooManyWaiting,
    /// The session is in as many topics as it may join. Leave one first.
    #[error("the session is in {} topics already, which is the limit", SessionState::MAX_TOPICS)]
    TooManyTopics,
}

debug_as_sentence!(Refused);

#[cfg(feature = "node")]
impl Refused {
    /// Returns what a client learns about its refused push.
    pub(crate) fn to_refusal(self) -> crate::message::Refusal {
        use crate::message::{Refusal, refusal::code};
        let code = match self {
            Self::Leaving | Self::Stopped | Self::NoRoom => code::UNAVAILABLE,
            Self::TooLarge { .. } => code::TOO_LARGE,
            _ => code::REFUSED,
        };
        Refusal::own(code, self.to_string())
    }
}

/// Returns an error if a message is too long, or names too many recipients.
pub(super) fn check_message(message: &Message, to: &Recipients) -> Result<(), Refused> {
    if message.len() > MAX_MESSAGE_BYTES {
        return Err(Refused::TooLarge { bytes: message.len() });
    }
    match to.named() {
        named if named > Recipients::MAX_NAMED => Err(Refused::TooManyRecipients { named }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{Epoch, MessageId, NodeId, Seq, SessionId, TopicName},
        message::Message,
        proto::{
            Attributes, Entry, Holder, Membership, Position, Presence, Recipients, SessionRecord,
            SessionState, Stamp,
            limits::{MIN_SNAPSHOT_BYTES, SNAPSHOT_BYTES_PER_SESSION},
            wire::SnapshotPart,
        },
    };

    #[test]
    fn derived_limits_fit_the_memory_budget_and_allow_a_full_snapshot() {
        for budget in [64 << 20, 1 << 30, 16 << 30] {
            let limits = CoreLimits::default().within(Some(budget));
            let journals = limits.tails_bytes() + limits.held_bytes();
            assert!(limits.logs_bytes + journals + limits.snapshot_bytes() <= budget);
            let full = limits.sessions * SNAPSHOT_BYTES_PER_SESSION + limits.logs_in_snapshot();
            assert!(limits.sessions >= 4_000 && full <= limits.snapshot_bytes());
        }
        assert_eq!(CoreLimits::default().within(None).sessions, 1_000_000);
    }

    /// Goal: a new node accepts a snapshot of a cluster at its limits. Its sessions are in several topics,
    /// and its messages are short, as these have the most overhead.
    #[test]
    fn a_snapshot_of_a_cluster_at_its_limits_is_not_refused() {
        let limits = CoreLimits::default();
        let id = SessionId::from_bits(1);
        let view: Position =
            (1..=30).map(|node| (NodeId::from_bits(node), Seq::new(1_000_000))).collect();
        let stamp = Stamp::new(Epoch::default(), NodeId::from_bits(1), Seq::FIRST);
        let topic = |name: &str| TopicName::parse(name).unwrap();
        let member = |name| (topic(name), Membership::new(stamp, view.clone()));
        let session = SessionRecord {
            id,
            claim: stamp,
            presence: Presence::Attached,
            ready: true,
            path: "/chat/a-room-with-a-name".into(),
            holder: Holder::default(),
        };
        let memberships = ["/chat/a-room-with-a-name", "/chat/another", "/news"].map(member);
        let memberships = memberships.to_vec();
        let (departed, attributes) = (Vec::new(), Attributes::default());
        let state = SessionState { session, memberships, departed, attributes };
        let session_bytes = SnapshotPart::Session(state).cost() + 1_024; // For its pushes.
        let message = Message::text("m");
        let entry = Entry::new(
            MessageId::new(NodeId::from_bits(1), Seq::FIRST),
            topic("/a"),
            Recipients::Everyone,
            message,
        );
        let messages = limits.logs_bytes / entry.cost();
        let message_bytes =
            SnapshotPart::Message { topic: topic("/a"), entry: entry.into() }.cost();
        let whole = limits.sessions * session_bytes + messages * message_bytes;
        assert!(whole > 1 << 30, "it is more than the lowest limit");
        assert!(whole <= limits.snapshot_bytes(), "{whole} of {}", limits.snapshot_bytes());
        let few = CoreLimits { sessions: 10, ..limits };
        assert_eq!(few.snapshot_bytes(), MIN_SNAPSHOT_BYTES);
        let many = CoreLimits { sessions: usize::MAX, ..limits };
        assert_eq!(many.snapshot_bytes(), usize::MAX);
    }
}
