//! The topics without sessions, least recently used first. At a limit of the node, they are evicted in this order.

use std::collections::BTreeMap;

use crate::proto::{Cursor, TopicKey};

/// The topics without sessions, least recently used first.
///
/// A topic counts as used when it gets a message, and when its last session leaves. Topics with sessions are not
/// listed, so a busy room costs nothing here.
#[derive(Debug, Default)]
pub(crate) struct IdleTopics {
    eviction_order: BTreeMap<u64, TopicKey>,
    /// For each listed topic, by its key: its place in `eviction_order`, and the end of its log at that time.
    serials_and_ends: Vec<Option<(u64, Cursor)>>,
    last_serial: u64,
}

impl IdleTopics {
    /// Records that a topic has no sessions. It becomes the most recently used, unless it is listed already and its
    /// log still ends at `end`.
    pub(crate) fn note(&mut self, topic: TopicKey, end: Cursor) {
        if self.serials_and_ends.len() <= topic.0 {
            self.serials_and_ends.resize(topic.0 + 1, None);
        }
        if self.serials_and_ends[topic.0].is_some_and(|(_, known)| known == end) {
            return;
        }
        self.remove(topic);
        self.last_serial += 1;
        self.serials_and_ends[topic.0] = Some((self.last_serial, end));
        self.eviction_order.insert(self.last_serial, topic);
    }

    /// Removes a topic that has a session now, or was closed.
    pub(crate) fn remove(&mut self, topic: TopicKey) {
        if let Some((serial, _)) = self.serials_and_ends.get_mut(topic.0).and_then(Option::take) {
            self.eviction_order.remove(&serial);
        }
    }

    /// Removes and returns the least recently used topic.
    pub(crate) fn pop(&mut self) -> Option<TopicKey> {
        let (_, topic) = self.eviction_order.pop_first()?;
        self.serials_and_ends[topic.0] = None;
        Some(topic)
    }

    pub(crate) fn len(&self) -> usize {
        self.eviction_order.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_moves_to_the_end_only_when_it_gets_a_message() {
        let mut idle = IdleTopics::default();
        let start = Cursor::default();
        for key in 0..4 {
            idle.note(TopicKey(key), start);
        }
        idle.note(TopicKey(0), start.plus(1));
        idle.note(TopicKey(1), start);
        idle.remove(TopicKey(2));
        let order: Vec<_> = std::iter::from_fn(|| idle.pop()).map(|key| key.0).collect();
        assert_eq!(order, [1, 3, 0]);
    }
}
