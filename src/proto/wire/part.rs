//! The parts of a snapshot.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    id::{MessageId, PushKey, SessionId, TopicName},
    proto::{
        Closed, Closure, Entry, HandledKeys, InboxMemory, OpenPush, Position, Recipients,
        SessionState, Time,
    },
};

/// One part of a snapshot. The parts may arrive in any order, and are applied once all are there.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SnapshotPart {
    /// A session that has ended. Its claim may still arrive later.
    Closed {
        /// The session.
        session: SessionId,
        /// How it ended.
        closed: Closed,
    },
    /// Does the same as `Closed`, and says which pushes the close has covered. Earlier versions read it as that.
    ClosedKnowing {
        /// The session.
        session: SessionId,
        /// How it ended.
        closed: Closed,
        /// The pushes that operations before this position have accepted are handled, or were dropped on purpose.
        knew: Position,
        /// The last pushes that are handled, whichever operations have accepted them.
        handled: HandledKeys,
    },
    /// The state of a topic that is closed, or was closed and is open again.
    Closure {
        /// The topic.
        topic: TopicName,
        /// The last decision.
        closure: Closure,
    },
    /// The message that a topic has dropped last of each origin.
    Dropped {
        /// The topic.
        topic: TopicName,
        /// The messages with their times, the latest last.
        last: Vec<(MessageId, Time)>,
    },
    /// The last part.
    End {
        /// The operations of every origin that the sender knew when it made the snapshot.
        view: Position,
    },
    /// The deduplication state of a session's inbox, without its open pushes.
    Inbox {
        /// The session.
        session: SessionId,
        /// The deduplication state.
        memory: InboxMemory,
    },
    /// The deduplication keys of published messages.
    Keys {
        /// The topic.
        topic: TopicName,
        /// Each key, and the message that was published with it first.
        keys: Vec<(PushKey, MessageId)>,
        /// The age of each key. Old stores have none.
        ages: Vec<Duration>,
    },
    /// The message that a topic has dropped last. Only old stores have this part.
    LastDropped {
        /// The topic.
        topic: TopicName,
        /// The message.
        id: MessageId,
    },
    /// The messages that a topic lost before all sessions had them.
    Lost {
        /// The topic.
        topic: TopicName,
        /// Messages before this may be missing.
        before: Position,
    },
    /// A message that is still kept.
    Message {
        /// The message's topic.
        topic: TopicName,
        /// The message.
        entry: Arc<Entry>,
    },
    /// The messages that a topic has dropped because everybody had them.
    Passed {
        /// The topic.
        topic: TopicName,
        /// Messages before this may be missing.
        before: Position,
    },
    /// A push from which the handler has not returned.
    Push {
        /// The session that sent it.
        session: SessionId,
        /// The push.
        push: OpenPush,
    },
    /// A record, or its removal.
    Record {
        /// The name of the record.
        name: Arc<str>,
        /// The version number of the value.
        number: u64,
        /// The operation that set it.
        by: MessageId,
        /// How long ago it was set.
        age: Duration,
        /// The value, if the record was not removed.
        value: Option<Bytes>,
    },
    /// A session of any owner.
    Session(SessionState),
    /// A withdrawal of a message that is still kept, or has not arrived yet.
    Withdrawn {
        /// The message's topic.
        topic: TopicName,
        /// The message.
        id: MessageId,
        /// The sessions from which it was taken back.
        from: Recipients,
    },
}

impl SnapshotPart {
    /// How much memory every part takes in addition to its contents, in bytes.
    const OVERHEAD_BYTES: usize = 512;

    /// Returns the snapshot's part for a session that has ended. With `knew`, the part also says which pushes the close
    /// has covered: those accepted before that position, and the keys in `handled`. Without it, `handled` is ignored.
    pub(in crate::proto) fn closing(
        session: SessionId,
        closed: Closed,
        knew: Option<Position>,
        handled: HandledKeys,
    ) -> Self {
        match knew {
            Some(knew) => Self::ClosedKnowing { session, closed, knew, handled },
            None => Self::Closed { session, closed },
        }
    }

    /// Returns how much memory the part takes, in bytes. The result may be too high, but not too low.
    pub(in crate::proto) fn cost(&self) -> usize {
        let name = |topic: &TopicName| topic.as_str().len();
        let rest = match self {
            Self::Closed { .. } => 0,
            Self::ClosedKnowing { knew, handled, .. } => knew.cost() + handled.cost(),
            Self::Closure { topic, .. } | Self::LastDropped { topic, .. } => name(topic),
            Self::Dropped { topic, last } => name(topic) + size_of_val(&last[..]),
            Self::End { view } => view.cost(),
            Self::Inbox { memory, .. } => memory.cost(),
            Self::Keys { topic, keys, ages } => {
                let key = |(key, _): &(PushKey, _)| size_of::<(PushKey, MessageId)>() + key.cost();
                name(topic) + size_of_val(&ages[..]) + keys.iter().map(key).sum::<usize>()
            }
            Self::Lost { topic, before } | Self::Passed { topic, before } => {
                name(topic) + before.cost()
            }
            Self::Message { entry, .. } => entry.cost(),
            Self::Push { push, .. } => push.message.len(),
            Self::Record { name, value, .. } => name.len() + value.as_ref().map_or(0, Bytes::len),
            Self::Session(state) => state.cost(),
            Self::Withdrawn { topic, from, .. } => {
                name(topic) + size_of::<SessionId>() * from.named()
            }
        };
        Self::OVERHEAD_BYTES + rest
    }
}
