//! The parts of a snapshot.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{Marker, maps::EntryName};
use crate::{
    id::{MessageId, PushKey, SessionId, TopicName},
    proto::{
        Closed, Closure, Entry, HandledKeys, InboxMemory, OpenPush, Position, Recipients, Record,
        RecordKey, SessionState, Time,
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
        /// The pushes that operations before this position have accepted are handled, or were dropped on purpose. Old
        /// stores have closes without it.
        knew: Option<Position>,
        /// The last pushes that are handled, whichever operations have accepted them. Frames have them only with `knew`.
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
    /// An entry of a map, or its removal.
    MapRecord {
        /// The topic and the key.
        name: EntryName,
        /// The last write.
        record: AgedRecord,
    },
    /// A fact about the sender's replica as a whole.
    Marker(Marker),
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
        /// What the record is about.
        key: RecordKey,
        /// Its last version.
        record: AgedRecord,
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

    /// Returns how much memory the part takes, in bytes. The result may be too high, but not too low.
    pub(in crate::proto) fn cost(&self) -> usize {
        let name = |topic: &TopicName| topic.as_str().len();
        let rest = match self {
            Self::Closed { knew, handled, .. } => {
                knew.as_ref().map_or(0, Position::cost) + handled.cost()
            }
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
            Self::MapRecord { name, record } => name.text().len() + record.cost(),
            Self::Marker(marker) => marker.cost(),
            Self::Message { entry, .. } => entry.cost(),
            Self::Push { push, .. } => push.message.len(),
            Self::Record { key, record } => key.to_string().len() + record.cost(),
            Self::Session(state) => state.cost(),
            Self::Withdrawn { topic, from, .. } => {
                name(topic) + size_of::<SessionId>() * from.named()
            }
        };
        Self::OVERHEAD_BYTES + rest
    }
}

/// A [`Record`] in a snapshot. It has an age in place of an instant, which only one process understands.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct AgedRecord {
    /// The version number of the value.
    pub number: u64,
    /// The operation that set it.
    pub by: MessageId,
    /// How long ago it was set.
    pub age: Duration,
    /// The value, if the record was not removed.
    pub value: Option<Bytes>,
}

impl AgedRecord {
    /// Returns a record with its age at `now`. Without `now`, its age is zero.
    pub(in crate::proto) fn of(record: Record, now: Option<Instant>) -> Self {
        let Record { number, by, since, value } = record;
        let age = now.map_or(Duration::ZERO, |now| now.saturating_duration_since(since));
        Self { number, by, age, value }
    }

    /// Returns the record, as a node keeps it that receives it `now`.
    pub(in crate::proto) fn received(self, now: Instant) -> Record {
        let Self { number, by, age, value } = self;
        Record { number, by, since: now.checked_sub(age).unwrap_or(now), value }
    }

    fn cost(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}
