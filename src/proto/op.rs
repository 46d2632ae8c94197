//! The operations that a node writes into its journal. Every node applies them to its replica.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    id::{Cause, Epoch, MessageId, NodeId, PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        CallOutcome, Choice, CloseReason, Detachment, Dismissal, Position, PushFacts, Recipients,
        RecordKey, SessionState, Stamp, Time,
        wire::maps::{EntryName, WriteNumber},
    },
};

/// One operation of a journal. It is a fact that has happened, so no node refuses it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Op {
    /// A client's push was accepted. A node will pass it to the handler, and the client need not
    /// send it again.
    Accepted {
        /// The session that sent it.
        session: SessionId,
        /// The client's key for it.
        key: PushKey,
        /// The pushed message.
        message: Message,
        /// What the accepting node knew.
        facts: PushFacts,
    },
    /// The application has set an attribute of a session, or removed it.
    AttributeSet {
        /// The session.
        session: SessionId,
        /// The name of the attribute.
        name: Arc<str>,
        /// The version of the value: see [`Attribute::number`](super::Attribute::number).
        number: u64,
        /// The value as JSON, or `None` if the attribute was removed.
        value: Option<Arc<str>>,
    },
    /// A session that left a topic has received all messages from before the leave, so it is no
    /// longer a member. Only the node that owns the session writes this.
    Departed {
        /// The session.
        session: SessionId,
        /// The topic.
        topic: TopicName,
        /// When the session left. If it has joined again since, it stays a member.
        left: Stamp,
    },
    /// The application has taken a client's access away. Each node ends the connections that it has, with the
    /// application's code and reason.
    Dismissed(Dismissal),
    /// A causal dependency: no node applies the following operations of this journal before
    /// `after`. So readers get a client's messages in order, even if the client moved to another
    /// node between them.
    Follows {
        /// The operation to wait for, usually of another journal.
        after: MessageId,
    },
    /// The handler has returned from a push.
    Handled {
        /// The session that sent it.
        session: SessionId,
        /// The client's key for it.
        key: PushKey,
        /// The handler's answer or refusal, if the push's client waits for one.
        outcome: Option<CallOutcome>,
    },
    /// A session joined a topic, and reads it from a position on.
    Joined {
        /// The session.
        session: SessionId,
        /// The session's epoch.
        epoch: Epoch,
        /// The topic.
        topic: TopicName,
        /// The position at which it begins.
        from: Position,
        /// Who has chosen the topic.
        choice: Choice,
    },
    /// A session left a topic, and reads it only up to a position.
    Left {
        /// The session.
        session: SessionId,
        /// The session's epoch.
        epoch: Epoch,
        /// The topic.
        topic: TopicName,
        /// The position at which it stops.
        until: Position,
    },
    /// A node asks its peers whether they have removed a write that it keeps: see [`Maps`](super::Maps).
    MapChecked {
        /// The key of the write.
        name: EntryName,
        /// The version number of the write.
        number: WriteNumber,
        /// The operation that has made the write.
        write: MessageId,
        /// A peer can answer once it knows these operations.
        view: Position,
    },
    /// A key of a map was set, or removed.
    MapWritten {
        /// The topic and the key.
        name: EntryName,
        /// The version number of the write.
        number: WriteNumber,
        /// The value as JSON, or `None` if the key was removed.
        value: Option<Bytes>,
        /// The push whose handler has written it, if one has. The time is that of the write's event, which is later than
        /// `number` if the push may have run twice.
        call: Option<(Cause, Time)>,
    },
    /// The clients of these sessions have the outcomes that operations before these positions have brought.
    OutcomesConfirmed(Vec<(SessionId, Position)>),
    /// A message was published. This operation's number is part of the message's id.
    Published {
        /// The topic.
        topic: TopicName,
        /// The recipients.
        to: Recipients,
        /// The message.
        message: Message,
        /// The push that made a handler publish it, if one did.
        cause: Option<Cause>,
    },
    /// The node that writes this owns a session from now on, unless there is a later claim.
    SessionClaimed(SessionState),
    /// A session has ended for good, even if a node claims it later. Its id is never used again.
    SessionClosed {
        /// The session.
        session: SessionId,
        /// The node that notifies the session's handler.
        owner: NodeId,
        /// The reason.
        reason: CloseReason,
        /// The pushes that operations before this position have accepted are handled, or were dropped on purpose. A
        /// node that has others handles them first. Old stores have closes without it.
        knew: Option<Position>,
    },
    /// A record was set, or removed.
    RecordSet {
        /// What the record is about.
        key: RecordKey,
        /// The version of the value: see [`Record::number`](super::Record::number).
        number: u64,
        /// The value, or `None` if the record was removed.
        value: Option<Bytes>,
    },
    /// Asks the clients of a topic's sessions to reconnect, on all nodes. For the private topic of a session,
    /// that is only the session's client. Each node disconnects the clients that it has when it applies this.
    Resumed {
        /// The topic.
        topic: TopicName,
    },
    /// The node that writes this no longer names some dead nodes in its positions. The others follow, so that
    /// positions mean the same everywhere.
    Retired {
        /// The dead nodes, and where their journals end.
        ends: Position,
    },
    /// A session's attachment is gone.
    SessionDetached {
        /// The session.
        session: SessionId,
        /// The epoch of that attachment.
        epoch: Epoch,
        /// The reason.
        why: Detachment,
    },
    /// The handler's `ready` has returned for a session, and need not be called again.
    SessionReady {
        /// The session.
        session: SessionId,
    },
    /// A topic was closed, or opened again: see [`Closure`](super::Closure). The sessions of a
    /// closed topic leave it. The owner of each session writes its leave.
    TopicClosure {
        /// The topic.
        topic: TopicName,
        /// How many earlier decisions about the topic the deciding node knew.
        turn: u64,
        /// True if the topic is closed.
        is_closed: bool,
    },
    /// A message was withdrawn from some sessions that have not received it yet.
    Withdrawn {
        /// The topic of the message.
        topic: TopicName,
        /// The message.
        id: MessageId,
        /// The sessions from which it was taken back.
        from: Recipients,
    },
    /// An operation of a later version. It is counted and passed on, but changes nothing here.
    Unknown,
}

impl Op {
    /// Returns whether this operation may wait for the next batch to a peer that does not read its topic.
    ///
    /// Messages, writes of maps, pushes and the records of handled pushes may wait. A push that is a client's answer to a question of
    /// the server may not, because the node that asked is waiting for it.
    pub(super) fn may_wait(&self) -> bool {
        match self {
            // The question may have been asked on any node.
            Self::Accepted { key, .. } => key.answered().is_none(),
            Self::Published { .. } | Self::Handled { .. } | Self::MapWritten { .. } => true,
            _ => false,
        }
    }

    /// Returns the topic whose readers get this operation as a message.
    pub(super) fn topic(&self) -> Option<&TopicName> {
        match self {
            Self::Published { topic, .. } => Some(topic),
            Self::MapWritten { name, .. } => Some(name.topic()),
            _ => None,
        }
    }

    /// Returns the session that must be known before this operation can change anything.
    pub fn concerned(&self) -> Option<SessionId> {
        match self {
            Self::Accepted { session, .. }
            | Self::AttributeSet { session, .. }
            | Self::Departed { session, .. }
            | Self::Handled { session, .. }
            | Self::Joined { session, .. }
            | Self::Left { session, .. }
            | Self::SessionDetached { session, .. }
            | Self::SessionReady { session } => Some(*session),
            Self::Dismissed(_)
            | Self::Follows { .. }
            | Self::MapChecked { .. }
            | Self::MapWritten { .. }
            | Self::OutcomesConfirmed(_)
            | Self::Published { .. }
            | Self::RecordSet { .. }
            | Self::Resumed { .. }
            | Self::Retired { .. }
            | Self::SessionClaimed(_)
            | Self::SessionClosed { .. }
            | Self::TopicClosure { .. }
            | Self::Withdrawn { .. }
            | Self::Unknown => None,
        }
    }
}
