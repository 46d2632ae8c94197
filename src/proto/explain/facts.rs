//! A node's delivery facts: its knowledge of whether a session got a message, and why.

use serde::{Deserialize, Serialize};

use crate::{
    id::{MessageId, NodeId, SessionId, TopicName},
    proto::{CloseReason, Detachment, Ending},
};

/// A node's knowledge of whether a session got a message. The facts of several nodes make an
/// [`Explanation`](crate::proto::Explanation).
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct DeliveryFacts {
    /// The node that reports this.
    pub node: NodeId,
    /// The message.
    pub message: MessageId,
    /// The session.
    pub session: SessionId,
    /// The state of the message on this node.
    pub kept: Kept,
    /// The topic of the message, if this node knows it.
    pub topic: Option<TopicName>,
    /// When this node stored the message, in milliseconds since the Unix epoch.
    pub stored_ms: Option<u64>,
    /// True if the node that published the message is alive, as far as this node knows.
    pub origin_lives: bool,
    /// The other live nodes that have stored the message, as far as this node knows.
    pub stored_on: Vec<NodeId>,
    /// True if the message was for this session, provided that it was in the topic. `None` if that
    /// is not known.
    pub is_for: Option<bool>,
    /// True if this node knows the message's origin.
    pub knows_origin: bool,
    /// True if the message was taken back from the session, as far as this node remembers.
    pub is_withdrawn: bool,
    /// The node that owns the session, if it is known.
    pub owner: Option<NodeId>,
    /// Why the session's client is away, if it is known to be.
    pub away: Option<Detachment>,
    /// Why the session is over, if it is known to be.
    pub closed: Option<CloseReason>,
    /// The session's membership in the topic when the message was published.
    pub seat: InTopic,
    /// True if the session is in the topic and past the message. Then its client has the message,
    /// it was notified of a gap, or the session joined after the message.
    pub is_past: bool,
    /// True if the session's connection to this node was given the message, or a later one.
    pub is_given: bool,
    /// True if the message was lost before this node received it.
    pub is_lost: bool,
    /// True if this node remembers all joins, leaves and gaps since it stored the message.
    pub is_complete: bool,
    /// The time since which that record is complete, in milliseconds since the Unix epoch.
    pub complete_ms: Option<u64>,
    /// True if this node remembers all deliveries to its sessions since it stored the message.
    pub remembers_given: bool,
    /// True if this node remembers everything that filters withheld from its sessions since then.
    pub remembers_withheld: bool,
    /// The relevant events that the node remembers, in order. There are at most 100.
    pub steps: Vec<Step>,
}

impl DeliveryFacts {
    /// The most steps that a node reports. At the limit, the oldest steps that only report a client or session coming
    /// or going are left out.
    pub const MAX_STEPS: usize = 100;
}

/// The state of a message on a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Kept {
    /// The node keeps it.
    Still,
    /// The node has dropped it.
    Ended(Ending),
    /// The node has never had it.
    Unheard,
    /// The node may have had it, but does not remember.
    Forgotten,
}

/// A session's membership in a topic at the moment when a message was published there.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum InTopic {
    /// The session was in the topic.
    In,
    /// The session joined after the message.
    Behind,
    /// The session left before the message.
    Left,
    /// The session has not been in the topic.
    Never,
    /// The node does not remember.
    Unknown,
}

/// Something that happened on the way of a message to a session.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Step {
    /// The time by the clock of the node, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The node where it happened.
    pub node: NodeId,
    /// The event.
    pub what: What,
}

/// An event on the way of a message to a session.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum What {
    /// The node stored the message, which was published there.
    Accepted,
    /// The node stored the message, which came from another node.
    Stored,
    /// The node dropped the message.
    Ended(Ending),
    /// The session's client was connected.
    Attached {
        /// True if the session existed before.
        resumed: bool,
        /// The other node that owned the session until then, if there was one.
        from: Option<NodeId>,
    },
    /// The session's client was disconnected.
    Detached(Detachment),
    /// Another node took the session over.
    Claimed {
        /// The new owner.
        by: NodeId,
    },
    /// The node took the session over from a dead node.
    Adopted {
        /// The node that has died, or has lost its database.
        from: NodeId,
    },
    /// The session joined the topic.
    Joined {
        /// True if the session joined after the message. `None` if the order is not known.
        behind: Option<bool>,
    },
    /// The session left the topic.
    Left {
        /// True if the session left before the message.
        before: bool,
    },
    /// The session's client was notified that messages of the topic are gone.
    Gap {
        /// True if the message is one of them.
        over: bool,
    },
    /// The message was handed to the session's connection.
    Given,
    /// A filter withheld the message from the session.
    Withheld,
    /// The session's client confirmed that it has the message.
    Confirmed,
    /// The session was closed.
    Closed(CloseReason),
}

impl What {
    /// Returns whether the event only reports that a client or a session came or went.
    pub(in crate::proto) fn is_presence(self) -> bool {
        matches!(self, Self::Attached { from: None, .. } | Self::Detached(_) | Self::Claimed { .. })
    }
}
