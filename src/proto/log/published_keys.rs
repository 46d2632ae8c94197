//! The keys of published messages. A message that is published again with the same key counts once.
//!
//! Every node folds the keys out of the journals, so it recognizes them even if the node that published
//! first is dead. Two nodes may publish with one key before either has heard of the other. Then each
//! node delivers the message that reached it first, and empties the other one. A node that knows a key
//! only from a snapshot, and never had the message, delivers the next one: a session may lack it.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use crate::id::{MessageId, PushKey, TopicName};

/// How many keys are remembered, of all topics together. At the limit, the first one is forgotten.
const MAX_KEYS: usize = 65_536;

/// How long a key is remembered.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(600);

/// The message that was published with a key, and when this node learned of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownKey {
    since: Instant,
    id: MessageId,
    /// True if this node had the message.
    was_here: bool,
}

/// The keys of the last published messages, by topic.
#[derive(Debug, Default)]
pub(crate) struct PublishedKeys {
    known: BTreeMap<(TopicName, PushKey), KnownKey>,
    order: VecDeque<(TopicName, PushKey)>,
}

impl PublishedKeys {
    /// Remembers the key of a message that this node stores. Returns false if this node had another message
    /// with it.
    pub(crate) fn remember(
        &mut self,
        topic: &TopicName,
        key: &PushKey,
        id: MessageId,
        now: Instant,
    ) -> bool {
        let known = self.learn(topic, key, id, now);
        if !known.was_here {
            (known.id, known.was_here) = (id, true);
        }
        known.id == id
    }

    /// Remembers a key if it is new, whether or not this node has its message.
    pub(crate) fn learn(
        &mut self,
        topic: &TopicName,
        key: &PushKey,
        id: MessageId,
        now: Instant,
    ) -> &mut KnownKey {
        self.forget_old(now);
        let place = (topic.clone(), key.clone());
        if !self.known.contains_key(&place) {
            self.order.push_back(place.clone());
        }
        if self.order.len() > MAX_KEYS {
            self.forget_first();
        }
        let known = self.known.entry(place);
        known.or_insert(KnownKey { since: now, id, was_here: false })
    }

    /// Returns the message that was published with a key.
    pub(crate) fn get(&self, topic: &TopicName, key: &PushKey, now: Instant) -> Option<MessageId> {
        let known = self.known.get(&(topic.clone(), key.clone()))?;
        (now.saturating_duration_since(known.since) < KEPT_FOR).then_some(known.id)
    }

    /// Returns all keys and their messages, by topic.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TopicName, &PushKey, MessageId)> {
        self.known.iter().map(|((topic, key), known)| (topic, key, known.id))
    }

    fn forget_old(&mut self, now: Instant) {
        while let Some(first) = self.order.front().and_then(|first| self.known.get(first))
            && now.saturating_duration_since(first.since) >= KEPT_FOR
        {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        if let Some(first) = self.order.pop_front() {
            self.known.remove(&first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, Seq};

    fn id(seq: u64) -> MessageId {
        MessageId::new(NodeId::from_bits(1), Seq::new(seq))
    }

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_key_is_remembered_for_its_topic_and_for_a_while() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        let [a, b] = ["/a", "/b"].map(|name| TopicName::parse(name).unwrap());
        let key = |name: usize| PushKey::Named(name.to_string().into());
        assert!(keys.remember(&a, &key(1), id(1), now));
        assert!(keys.remember(&a, &key(1), id(1), now), "it is the same message");
        assert!(!keys.remember(&a, &key(1), id(2), now));
        assert!(keys.remember(&b, &key(1), id(3), now));
        assert_eq!(keys.get(&a, &key(1), now), Some(id(1)));
        assert_eq!(keys.get(&a, &key(1), now + KEPT_FOR), None);
        assert!(keys.remember(&a, &key(1), id(4), now + KEPT_FOR));
        assert_eq!(keys.known.len(), 1, "the other key is too old as well");
        for number in 0..MAX_KEYS {
            keys.remember(&b, &key(number), id(5), now + KEPT_FOR);
        }
        assert_eq!((keys.known.len(), keys.order.len()), (MAX_KEYS, MAX_KEYS));
        assert_eq!(keys.get(&a, &key(1), now + KEPT_FOR), None, "it was the first");
    }

    #[test]
    fn a_key_known_only_from_a_snapshot_does_not_suppress_the_next_message() {
        let (mut keys, now) = (PublishedKeys::default(), start());
        let (topic, key) = (TopicName::parse("/a").unwrap(), PushKey::Named("k".into()));
        keys.learn(&topic, &key, id(1), now);
        assert_eq!(keys.get(&topic, &key, now), Some(id(1)));
        assert!(keys.remember(&topic, &key, id(2), now));
        assert!(!keys.remember(&topic, &key, id(1), now));
    }
}
