//! The open or closed state of topics. Of two decisions about a topic the later one wins, on every
//! node, in whatever order they arrive.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{MessageId, TopicName};

/// The last decision about whether a topic is closed. The later decision compares as greater.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
pub struct Closure {
    /// How many earlier decisions about the topic the deciding node knew.
    pub turn: u64,
    /// The operation that made the decision.
    pub by: MessageId,
    /// True if the topic is closed.
    pub is_closed: bool,
}

impl Closure {
    /// Creates the decision of operation `by`.
    pub const fn new(turn: u64, by: MessageId, is_closed: bool) -> Self {
        Self { turn, by, is_closed }
    }
}

/// The last decisions about all topics that were ever closed.
#[derive(Debug, Default)]
pub struct Closures(BTreeMap<TopicName, Closure>);

impl Closures {
    /// The most topics whose close or reopen decision is remembered. At the limit, closing another topic requires
    /// forgetting a reopened one. The one with the lowest `turn` is forgotten first.
    pub const MAX: usize = 1_024;

    /// Applies a decision to close or to reopen `topic`. Returns false and changes nothing unless the decision is later
    /// than the known one. Beyond `MAX` topics, one decision is evicted.
    pub(in crate::proto) fn try_merge(&mut self, topic: &TopicName, closure: Closure) -> bool {
        if self.get(topic).is_some_and(|known_closure| known_closure >= closure) {
            return false;
        }
        self.0.insert(topic.clone(), closure);
        if self.0.len() > Self::MAX {
            // Evict a reopened topic first, as it needs no entry. A node that knows all decisions never
            // closes more than `MAX` topics.
            let evicted = self.0.iter().min_by_key(|(_, closure)| (closure.is_closed, **closure));
            let evicted = evicted.map(|(name, _)| name.clone()).expect("the limit is exceeded");
            self.0.remove(&evicted);
        }
        true
    }

    /// Returns whether a topic is closed, so that nobody may publish to it or join it.
    pub fn are_closed(&self, topic: &TopicName) -> bool {
        self.get(topic).is_some_and(|closure| closure.is_closed)
    }

    /// Returns whether one more topic can be closed.
    pub fn have_room(&self) -> bool {
        self.0.len() < Self::MAX || self.0.values().any(|closure| !closure.is_closed)
    }

    /// Returns the last decision about a topic, if there was one.
    pub fn get(&self, topic: &TopicName) -> Option<Closure> {
        self.0.get(topic).copied()
    }

    /// Returns the last decision about each topic, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicName, Closure)> {
        self.0.iter().map(|(topic, &closure)| (topic, closure))
    }

    /// Returns the closed topics, by name.
    pub fn closed(&self) -> impl Iterator<Item = &TopicName> {
        self.0.iter().filter(|(_, closure)| closure.is_closed).map(|(topic, _)| topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, Seq};

    fn closure(turn: u64, node: u64, is_closed: bool) -> Closure {
        Closure::new(turn, MessageId::new(NodeId::from_bits(node), Seq::FIRST), is_closed)
    }

    #[test]
    fn the_latest_decision_holds_in_any_order_of_arrival() {
        let topic = TopicName::parse("/a").unwrap();
        let decided = [closure(0, 1, true), closure(0, 2, false), closure(1, 1, true)];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut closures = Closures::default();
            let news: Vec<_> =
                order.iter().map(|&at| closures.try_merge(&topic, decided[at])).collect();
            assert_eq!(closures.get(&topic), Some(decided[2]), "{order:?}");
            assert!(closures.are_closed(&topic) && news.contains(&true));
            assert!(!closures.try_merge(&topic, decided[1]), "it is known already");
        }
    }

    #[test]
    fn reopened_topics_are_evicted_before_closed_ones() {
        let name = |at: usize| TopicName::parse(&format!("/{at}")).unwrap();
        let mut closures = Closures::default();
        closures.try_merge(&name(0), closure(9, 1, false));
        for at in 1..Closures::MAX {
            closures.try_merge(&name(at), closure(0, 1, true));
        }
        assert!(closures.have_room());
        closures.try_merge(&name(Closures::MAX), closure(0, 1, true));
        assert_eq!((closures.get(&name(0)), closures.closed().count()), (None, Closures::MAX));
        assert!(!closures.have_room());
        closures.try_merge(&name(Closures::MAX + 1), closure(0, 2, true));
        assert_eq!(closures.iter().count(), Closures::MAX);
    }
}
