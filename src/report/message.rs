//! Reports on messages, on topics, and on what became of messages.

use serde::{Deserialize, Serialize};

use crate::proto::{Accounting, Tally};

/// A message in a topic's log.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct MessageEntry {
    /// The id of the message.
    pub(crate) id: String,
    /// The id of the node that published the message.
    pub(crate) origin: String,
    /// The length of the message, in bytes.
    pub(crate) bytes: usize,
    /// The content of a text message: the first 4,096 bytes.
    pub(crate) text: Option<String>,
    /// The content of a binary message, in base64: the first 4,096 bytes.
    pub(crate) base64: Option<String>,
    /// Whether `text` or `base64` holds only the beginning of the content.
    pub(crate) cut: bool,
    /// The recipients: `everyone`, `only` the named sessions, or all `except` the named sessions.
    pub(crate) to: String,
    /// The named sessions: the first 64.
    pub(crate) named: Vec<String>,
    /// How many sessions are named in total.
    pub(crate) named_in_all: usize,
    /// The client's push that led to the message, if there is one.
    pub(crate) cause: Option<String>,
    /// When the message was published, by the clock of its node. None if a store of an early version has no time for it.
    pub(crate) published_ms: Option<u64>,
    /// When the node that answers stored the message, or restored it after a start.
    pub(crate) stored_ms: Option<u64>,
    /// How many recipients have not confirmed the message, as far as this node has heard. None if there are too
    /// many sessions to count: request the message's details instead.
    pub(crate) waiting: Option<usize>,
    /// Whether a recipient's session has expired without acknowledging the message.
    pub(crate) missed: bool,
}

/// What became of a message, in the whole cluster.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct MessageDetails {
    /// The id of the message.
    pub(crate) id: String,
    /// The id of the node on which the message was published.
    pub(crate) origin: String,
    /// The topic of the message, if any node knows it.
    pub(crate) topic: Option<String>,
    /// The ids of the nodes that still keep the message.
    pub(crate) kept_on: Vec<String>,
    /// How many sessions now in the topic are recipients of the message, if it is kept.
    pub(crate) sessions: usize,
    /// How many of these sessions are past the message: they have it, or joined after it.
    pub(crate) acknowledged: usize,
    /// The ids of the sessions that are not past the message: the first 64.
    pub(crate) waiting: Vec<String>,
    /// Whether a recipient's session has expired without acknowledging the message.
    pub(crate) missed: bool,
    /// What became of the message on each node that answered.
    pub(crate) nodes: Vec<FateReport>,
    /// The ids of the nodes that did not answer.
    pub(crate) unanswered: Vec<String>,
}

/// What became of a message on a node.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct FateReport {
    /// The node's id.
    pub(crate) node: String,
    /// The fate of the message on this node: `kept`, `acknowledged`, `expired`, `dropped`, `unheard`, or
    /// `forgotten`.
    pub(crate) fate: String,
    /// Whether a recipient's session has expired without acknowledging the message.
    pub(crate) missed: bool,
    /// The cause, if the message was dropped.
    pub(crate) cause: Option<String>,
    /// The topic of the message.
    pub(crate) topic: Option<String>,
    /// How many sessions now in the topic are recipients of the message, if it is kept.
    pub(crate) sessions: usize,
    /// How many of these sessions are past the message, as far as this node has heard: they have it, or
    /// joined after it.
    pub(crate) acknowledged: usize,
    /// The ids of the sessions that are not past the message: the first 64.
    pub(crate) waiting: Vec<String>,
}

/// What became of the accepted messages. Each accepted message also counts in exactly one of the other fields,
/// apart from `missed` and `awaited`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct AccountingReport {
    /// Messages that were accepted.
    pub accepted: u64,
    /// Messages that every recipient has, except recipients that are gone.
    pub acknowledged: u64,
    /// The messages among `acknowledged` for which a session still waited when it expired.
    pub missed: u64,
    /// Messages that are still kept, also if only for a history.
    pub pending: u64,
    /// The kept messages that a session or a subscription has yet to confirm. None if they were not counted. Tower Control
    /// counts them for topics and for the cluster, there including the messages of nodes that are gone.
    pub awaited: Option<u64>,
    /// Messages that expired, because a recipient did not fetch them in time.
    pub expired: u64,
    /// Messages that were dropped, by cause.
    pub dropped: DroppedReport,
    /// Messages that are in none of the other figures, or in two. Always 0, unless this library has a bug.
    pub unaccounted: u64,
}

/// How many messages were dropped, by cause.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct DroppedReport {
    /// A topic reached its limit of messages.
    pub topic_messages: u64,
    /// A topic reached its limit of bytes.
    pub topic_bytes: u64,
    /// All topics of a node together reached the node's limit of bytes.
    pub node_bytes: u64,
    /// The message was dropped as acknowledged before the node heard of a session that may have been a
    /// recipient.
    pub unheard: u64,
    /// The message was withdrawn.
    pub withdrawn: u64,
}

impl DroppedReport {
    /// Returns the number of dropped messages, for all causes together.
    pub fn total(&self) -> u64 {
        let at_limits = self.topic_messages + self.topic_bytes + self.node_bytes;
        at_limits + self.unheard + self.withdrawn
    }
}

impl AccountingReport {
    /// Returns what became of the messages that a node published. These figures can be added for a cluster.
    pub fn published(accounting: &Accounting) -> Self {
        Self::of(&accounting.published, accounting.unaccounted())
    }

    /// Returns what became of all messages that a node stored.
    pub fn stored(accounting: &Accounting) -> Self {
        Self::of(&accounting.stored, accounting.unaccounted())
    }

    /// Converts the core's message counts into their public report. `unaccounted` is the number of messages by which
    /// the counts do not add up, which is 0 unless there is a bug. `awaited` is not known here.
    fn of(tally: &Tally, unaccounted: u64) -> Self {
        let dropped = tally.dropped;
        Self {
            accepted: tally.accepted,
            acknowledged: tally.acknowledged,
            missed: tally.missed,
            pending: tally.pending,
            awaited: None,
            expired: tally.expired,
            dropped: DroppedReport {
                topic_messages: dropped.topic_messages,
                topic_bytes: dropped.topic_bytes,
                node_bytes: dropped.node_bytes,
                unheard: dropped.unheard,
                withdrawn: dropped.withdrawn,
            },
            unaccounted,
        }
    }

    /// Adds the figures of another node.
    pub fn add(&mut self, other: &Self) {
        self.accepted += other.accepted;
        self.acknowledged += other.acknowledged;
        self.missed += other.missed;
        self.pending += other.pending;
        self.awaited = self.awaited.zip(other.awaited).map(|(own, other)| own + other);
        self.expired += other.expired;
        self.dropped.topic_messages += other.dropped.topic_messages;
        self.dropped.topic_bytes += other.dropped.topic_bytes;
        self.dropped.node_bytes += other.dropped.node_bytes;
        self.dropped.unheard += other.dropped.unheard;
        self.dropped.withdrawn += other.dropped.withdrawn;
        self.unaccounted += other.unaccounted;
    }
}

/// A topic, as one node knows it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct TopicReport {
    /// The name of the topic.
    pub(crate) name: String,
    /// How many sessions read the topic, on all nodes.
    pub(crate) sessions: usize,
    /// How many messages are kept.
    pub(crate) messages: usize,
    /// How much memory the kept messages take, in bytes.
    pub(crate) bytes: usize,
    /// Whether the topic is closed: nobody can publish to it or join it until it is opened.
    pub(crate) closed: bool,
    /// How many messages the topic keeps for later readers at most. 0 if it has no history.
    pub(crate) history_messages: usize,
    /// Whether each new reader gets the latest message.
    pub(crate) last_value: bool,
    /// What became of all messages that the node stored in this topic.
    pub(crate) accounting: AccountingReport,
}

/// A session that reads a topic.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct ReaderReport {
    /// The session's id.
    pub(crate) session: String,
    /// The id of the node to which the session's client is, or was, connected.
    pub(crate) node: String,
    /// Whether the session's client is connected: `attached`, or `detached`.
    pub(crate) state: String,
    /// How far the session has read, as a position token.
    pub(crate) position: String,
    /// How many of the newest 128 messages the session has yet to get.
    pub(crate) pending: usize,
}

/// A message that waits to be published later, once or again and again.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct ScheduleReport {
    /// The topic.
    pub(crate) topic: String,
    /// The name by which the message is cancelled or replaced.
    pub(crate) name: String,
    /// When it is published next.
    pub(crate) due_ms: u64,
    /// The interval at which the message repeats. None if it is published once.
    pub(crate) period_ms: Option<u64>,
    /// How often it has been due. A period that passed while no node could publish it counts too.
    pub(crate) published: u64,
}

/// An exclusive subscription, which only one node of the cluster reads.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct SubscriptionReport {
    /// The topic or the pattern.
    pub(crate) topics: String,
    /// The name of the subscription.
    pub(crate) name: String,
    /// The id of the node that currently consumes the subscription. None if no live node does.
    pub(crate) node: Option<String>,
    /// When its position or its node changed last.
    pub(crate) changed_ms: u64,
}
