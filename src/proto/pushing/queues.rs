//! [`PushQueue`]: which pushes of a session wait for each other.
//!
//! A push may begin if no earlier push of its queue is open, and no other node runs one of that queue. The queue
//! follows from the push's first bytes, so nothing about it is stored.

use std::{fmt, sync::Arc};

use crate::{
    id::{PushKey, TopicName},
    message::Message,
    proto::{OpenPush, duties::hash},
};

/// The first bytes of an envelope: see `wire/channels.rs`. No text begins with them, because they are not UTF-8.
pub(crate) const MAGIC: &[u8] = b"\xffexosphere\0";

/// One of a session's queues. Its pushes run one at a time in the whole cluster, in order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum PushQueue {
    /// The pushes to the session's own path, and to raw routes.
    Session,
    /// The client's requests about its channels.
    Requests,
    /// The calls to one topic of an `App`, by the hash of its name. Topics with the same hash only share their order.
    Channel(u64),
}

impl PushQueue {
    /// Returns the queue of a topic of an `App`.
    pub fn of_channel(topic: &str) -> Self {
        Self::Channel(hash(topic))
    }
}

/// The topics that have queues of their own.
#[derive(Clone)]
pub(crate) struct ChannelTopics(pub(crate) Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl ChannelTopics {
    pub(crate) fn queue_of_open(&self, push: &OpenPush) -> PushQueue {
        push.queue.unwrap_or_else(|| self.queue_of(&push.key, &push.message))
    }

    pub(crate) fn queue_of(&self, key: &PushKey, message: &Message) -> PushQueue {
        match topic_of(message) {
            Some(topic) if self.0(topic) => PushQueue::of_channel(topic),
            None if is_request(key, message) => PushQueue::Requests,
            _ => PushQueue::Session,
        }
    }
}

impl Default for ChannelTopics {
    fn default() -> Self {
        Self(Arc::new(|_| false))
    }
}

impl fmt::Debug for ChannelTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelTopics").finish_non_exhaustive()
    }
}

/// Returns the topic of an envelope with a push. Its name may be invalid.
pub(crate) fn topic_of(message: &Message) -> Option<&str> {
    let [b't' | b'b', rest @ ..] = message.as_bytes().strip_prefix(MAGIC)? else { return None };
    // A longer name is invalid anyway, and the core searches here for each waiting push.
    let rest = &rest[..rest.len().min(4 * TopicName::MAX_BYTES)];
    str::from_utf8(&rest[..rest.iter().position(|&byte| byte == b'\n')?]).ok()
}

/// Returns whether a push is a client's request about its channels.
pub(super) fn is_request(key: &PushKey, message: &Message) -> bool {
    matches!(message.as_bytes().strip_prefix(MAGIC), Some([b'r', ..])) && key.is_question()
}
