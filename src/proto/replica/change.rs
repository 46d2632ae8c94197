//! The changes of the replica that the core acts on.

use crate::{
    id::{MessageId, NodeId, PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        CloseReason, Dismissal, OpenPush, Position, Recheck, RecordKey, SessionRecord, TopicKey,
    },
};

/// A change of the replica, for the core to act on.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Change {
    /// A client has answered a question of the application.
    Answered {
        /// The client's session.
        session: SessionId,
        /// The key of the client's push, which names the question.
        key: PushKey,
        /// The answer. Its push may be handled and gone by the time that the core acts on this change.
        message: Message,
    },
    /// The application has changed attributes of a session.
    AttributesChanged(SessionId),
    /// A session's channel has begun or ended.
    ChannelChanged {
        /// The session.
        session: SessionId,
        /// The topic.
        topic: TopicName,
        /// True if it has begun.
        is_open: bool,
        /// The node that has decided it.
        by: NodeId,
    },
    /// A session was claimed.
    Claimed {
        /// The session.
        session: SessionId,
        /// The node that owned it before, if there was one.
        lost: Option<NodeId>,
    },
    /// A session ends once its open pushes are handled. The node that has closed it did not know them.
    CloseDeferred(SessionId),
    /// A session has ended.
    Closed {
        /// The session.
        session: SessionRecord,
        /// The node that notifies the session's handler.
        owner: NodeId,
        /// The reason.
        reason: CloseReason,
        /// The topics in which it was.
        topics: Vec<TopicKey>,
    },
    /// The clients of a user must sign in again.
    Rechecked(Recheck),
    /// A snapshot has replaced dismissals that its sender has forgotten.
    DecisionsMissed,
    /// A session has lost its attachment.
    Detached(SessionId),
    /// The application has taken access away.
    Dismissed {
        /// The decision.
        dismissal: Dismissal,
        /// The node on which the application made it.
        by: NodeId,
    },
    /// A topic has a new message to read.
    Grew(TopicKey),
    /// A session has got the outcome of a call, or a message that answers one.
    Outcome {
        /// The session.
        session: SessionId,
        /// The operation that has brought it.
        by: MessageId,
    },
    /// A session joined a topic or left it.
    MembershipChanged {
        /// The session.
        session: SessionId,
        /// The topic.
        topic: TopicKey,
    },
    /// Other nodes have dropped messages of a topic that is not open here, before this node had them.
    Missing {
        /// The topic.
        topic: TopicName,
        /// These messages lie before this position.
        before: Position,
    },
    /// A push was accepted that the handler must receive.
    Pushed {
        /// The session that sent it.
        session: SessionId,
        /// The client's key for it.
        key: PushKey,
    },
    /// A record was set or removed.
    RecordSet(RecordKey),
    /// The clients of a topic's sessions must connect again.
    Resumed(TopicName),
    /// Another node has retired origins that this one has not.
    RetiredElsewhere,
    /// Another node may have stopped running a push of a session.
    RunEnded(SessionId),
    /// A topic was closed.
    TopicClosed,
    /// A message has fewer recipients than before, or none.
    Withdrawn {
        /// The message's topic.
        topic: TopicKey,
        /// The message.
        id: MessageId,
    },
}

impl Change {
    /// Returns [`Answered`](Self::Answered), if the push is an answer to a question of the application.
    pub(super) fn answer_in(session: SessionId, push: &OpenPush) -> Option<Self> {
        push.key.answered()?;
        Some(Self::Answered { session, key: push.key.clone(), message: push.message.clone() })
    }
}
