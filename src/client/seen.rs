//! Remembers which messages have come before, so that the application gets each once.
//!
//! A node sends the messages that one node published to one topic in the order in which they were
//! published. So one number for each topic and origin shows which messages are new.
//!
//! Only messages that a push caused may be published twice, under two ids, if a node was wrongly
//! taken for dead. Both then have the same cause.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, HashMap},
    hash::Hash,
    num::NonZeroUsize,
};

use crate::id::{MessageId, NodeId, Seq, TopicName};

/// A record of the messages that have come before.
#[derive(Debug)]
pub(super) struct Seen {
    /// The progress of each topic and origin.
    progress: LruMap<(TopicName, NodeId), Progress>,
    causes: LruMap<String, ()>,
}

/// How far the client has received the messages that one node has published to one topic.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The first message that this session's connection delivered. Pages of history end before it.
    live: Option<Seq>,
    /// The lowest number that is new.
    next: Seq,
}

impl Default for Seen {
    fn default() -> Self {
        Self { progress: LruMap::new(Self::ORIGINS), causes: LruMap::new(Self::CAUSES) }
    }
}

impl Seen {
    /// How many pairs of a topic and an origin are remembered.
    const ORIGINS: NonZeroUsize = NonZeroUsize::new(16_384).expect("it is not zero");

    /// How many causes are remembered.
    const CAUSES: NonZeroUsize = NonZeroUsize::new(16_384).expect("it is not zero");

    /// Records a message that came. Returns whether it is new.
    pub(super) fn record(
        &mut self,
        topic: &TopicName,
        id: MessageId,
        cause: Option<String>,
    ) -> bool {
        self.is_next(topic, id) && cause.is_none_or(|cause| self.is_first_of(cause))
    }

    /// Records a message of a page of older messages. Returns whether the application gets it from this page only. If it
    /// is still on its way, it is not new any more when it comes.
    pub(super) fn record_older(
        &mut self,
        topic: &TopicName,
        id: MessageId,
        cause: Option<String>,
    ) -> bool {
        let origin = (topic.clone(), id.origin);
        match self.progress.get_mut(&origin) {
            Some(Progress { live: Some(live), .. }) if *live <= id.seq => return false,
            Some(Progress { live: Some(_), .. }) => {}
            Some(progress) => progress.next = progress.next.max(id.seq.next()),
            None => self.progress.insert(origin, Progress { live: None, next: id.seq.next() }),
        }
        if let Some(cause) = cause {
            self.is_first_of(cause); // So that a second copy is not new.
        }
        true
    }

    /// Handles a new session, which begins to read at another place.
    pub(super) fn handle_new_session(&mut self) {
        self.progress.values_mut().for_each(|progress| progress.live = None);
    }

    fn is_next(&mut self, topic: &TopicName, id: MessageId) -> bool {
        let origin = (topic.clone(), id.origin);
        match self.progress.get_mut(&origin) {
            Some(progress) if id.seq < progress.next => return false,
            Some(progress) => {
                progress.live.get_or_insert(id.seq);
                progress.next = id.seq.next();
            }
            None => {
                self.progress.insert(origin, Progress { live: Some(id.seq), next: id.seq.next() })
            }
        }
        true
    }

    fn is_first_of(&mut self, cause: String) -> bool {
        if self.causes.get_mut(&cause).is_some() {
            return false;
        }
        self.causes.insert(cause, ());
        true
    }
}

/// A map with a limit. At the limit, the entry that was unused for longest is removed.
#[derive(Debug)]
pub(super) struct LruMap<K, V> {
    limit: NonZeroUsize,
    /// Values, with when they were used last.
    values: HashMap<K, (u64, V)>,
    /// The keys by when they were used last: as many as there are values.
    used: BTreeMap<u64, K>,
    /// How often anything has been used.
    uses: u64,
}

impl<K: Clone + Eq + Hash, V> LruMap<K, V> {
    pub(super) fn new(limit: NonZeroUsize) -> Self {
        Self { limit, values: HashMap::new(), used: BTreeMap::new(), uses: 0 }
    }

    /// Returns the value of `key`, and marks it as used.
    pub(super) fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let (used, value) = self.values.get_mut(key)?;
        let key = self.used.remove(used).expect("each value has an entry in `used`");
        self.uses += 1;
        *used = self.uses;
        self.used.insert(self.uses, key);
        Some(value)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.values_mut().map(|(_, value)| value)
    }

    /// Inserts a value for `key`, which has none yet.
    pub(super) fn insert(&mut self, key: K, value: V) {
        if self.values.len() == self.limit.get()
            && let Some((_, oldest)) = self.used.pop_first()
        {
            self.values.remove(&oldest);
        }
        self.uses += 1;
        self.used.insert(self.uses, key.clone());
        self.values.insert(key, (self.uses, value));
        debug_assert_eq!(self.values.len(), self.used.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).unwrap()
    }

    fn id(origin: u64, seq: u64) -> MessageId {
        MessageId::new(NodeId::from_bits(origin), Seq::new(seq))
    }

    #[test]
    fn a_message_is_new_once_for_each_topic_and_origin() {
        let mut seen = Seen::default();
        let (a, b) = (topic("a"), topic("b"));
        assert!(seen.record(&a, id(1, 5), None));
        assert!(!seen.record(&a, id(1, 5), None));
        assert!(!seen.record(&a, id(1, 4), None), "an older message came before, or never will");
        assert!(seen.record(&a, id(2, 4), None));
        assert!(seen.record(&b, id(1, 4), None));
        assert!(seen.record(&a, id(1, 9), None));
    }

    #[test]
    fn a_message_comes_by_itself_or_on_a_page_of_older_ones() {
        let (mut seen, topic) = (Seen::default(), topic("a"));
        let older = |seen: &mut Seen, seq| seen.record_older(&topic, id(1, seq), None);
        assert!(older(&mut seen, 4) && older(&mut seen, 5), "nothing came yet");
        assert!(!seen.record(&topic, id(1, 5), None), "it was on its way, and is on a page");
        assert!(seen.record(&topic, id(1, 6), None));
        assert!(!older(&mut seen, 6) && !older(&mut seen, 7), "the latter is on its way");
        assert!(older(&mut seen, 3));
        seen.handle_new_session();
        assert!(older(&mut seen, 8));
        assert!(!seen.record(&topic, id(1, 8), None) && seen.record(&topic, id(1, 9), None));
    }

    #[test]
    fn of_two_messages_with_the_same_cause_only_the_first_is_new() {
        let mut seen = Seen::default();
        let cause = || Some("s/e.1/0".to_owned());
        assert!(seen.record(&topic("a"), id(1, 5), cause()));
        assert!(!seen.record(&topic("a"), id(2, 7), cause()));
        assert!(!seen.record(&topic("a"), id(2, 7), None), "it has come before by now");
        for other in 0..16_384 {
            assert!(seen.record(&topic("a"), id(3, other), Some(other.to_string())));
        }
        assert!(seen.record(&topic("a"), id(2, 8), cause()), "the oldest cause is forgotten");
    }

    #[test]
    fn the_entry_that_was_unused_for_longest_is_removed() {
        let mut recent = LruMap::new(NonZeroUsize::new(2).unwrap());
        recent.insert("a", 1);
        recent.insert("b", 2);
        assert_eq!(recent.get_mut("a"), Some(&mut 1));
        recent.insert("c", 3);
        assert_eq!(recent.get_mut("b"), None);
        assert_eq!(recent.get_mut("a"), Some(&mut 1));
        assert_eq!(recent.get_mut("c"), Some(&mut 3));
    }
}
