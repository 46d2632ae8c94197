//! A memory of topics that were forgotten: up to where messages of each are gone.

use std::collections::BTreeMap;

use super::Position;
use crate::id::{NodeId, TopicName};

/// Losses of topics that had no sessions left, as far as this node knew. A session on a node that
/// was not heard of may have been in such a topic all the same. It must be notified when the topic
/// is opened again.
///
/// Private topics are not remembered: they disappear with their sessions.
#[derive(Debug, Default)]
pub(super) struct ForgottenTopics {
    topics: BTreeMap<TopicName, (u64, Gone)>,
    /// The topics, in the order in which they were forgotten.
    order: BTreeMap<u64, TopicName>,
    turn: u64,
}

impl ForgottenTopics {
    /// How many topics are remembered. At the limit, the topic that was forgotten first is dropped.
    const MAX: usize = 4_096;

    /// Remembers what is gone of a topic that is forgotten now.
    pub(super) fn remember(&mut self, topic: &TopicName, gone: Gone) {
        if gone.is_nothing() || topic.private_session().is_some() {
            return;
        }
        self.take(topic);
        self.topics.insert(topic.clone(), (self.turn, gone));
        self.order.insert(self.turn, topic.clone());
        self.turn += 1;
        if self.order.len() > Self::MAX
            && let Some((_, first)) = self.order.pop_first()
        {
            self.topics.remove(&first);
        }
    }

    /// Removes and returns what is gone of a topic that is opened.
    pub(super) fn take(&mut self, topic: &TopicName) -> Gone {
        let Some((turn, gone)) = self.topics.remove(topic) else {
            return Gone::default();
        };
        self.order.remove(&turn);
        gone
    }

    /// Changes what is gone of a topic, without opening it.
    pub(super) fn update(&mut self, topic: &TopicName, change: impl FnOnce(&mut Gone)) {
        let mut gone = self.take(topic);
        change(&mut gone);
        self.remember(topic, gone);
    }

    /// Returns what is gone of each topic.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicName, &Gone)> {
        self.topics.iter().map(|(topic, (_, gone))| (topic, gone))
    }

    /// Forgets an origin of which no message is left.
    pub(super) fn forget(&mut self, origin: NodeId) {
        let order = &mut self.order;
        self.topics.retain(|_, (turn, gone)| {
            gone.forget(origin);
            if gone.is_nothing() {
                order.remove(turn);
            }
            !gone.is_nothing()
        });
    }
}

/// Up to where messages of a topic are gone.
#[derive(Clone, Debug, Default)]
pub(super) struct Gone {
    /// Messages that were dropped although some session may have lacked them lie below this.
    pub(super) lost: Position,
    /// Messages that were dropped because all sessions had them, as far as this node knew, lie below this.
    pub(super) settled: Position,
    /// Messages that other nodes had dropped before this node had them lie below this.
    pub(super) absent: Position,
    /// True if any message was dropped. This remains known when its origin is forgotten.
    pub(super) is_cut: bool,
}

impl Gone {
    /// Returns the position below which something is gone, for whatever reason.
    pub(super) fn passed(&self) -> Position {
        let mut passed = self.lost.clone();
        passed.merge(&self.settled);
        passed.merge(&self.absent);
        passed
    }

    /// Records that other nodes have dropped messages before `before`, which everybody had.
    pub(super) fn handle_passed(&mut self, before: &Position) {
        self.absent.merge(before);
        self.is_cut = true;
    }

    /// Returns whether a reader on this node that has everything before `given` misses a message. Either it was
    /// lost, or other nodes dropped it before this node had it.
    pub(super) fn lacks_after(&self, given: &Position) -> bool {
        !given.includes(&self.lost) || !given.includes(&self.absent)
    }

    /// Moves a position behind all messages that are missing here.
    pub(super) fn skip_missing(&self, given: &mut Position) {
        given.merge(&self.lost);
        given.merge(&self.absent);
    }

    /// Returns whether nothing is gone.
    pub(super) fn is_nothing(&self) -> bool {
        !self.is_cut && self.passed() == Position::new()
    }

    /// Forgets an origin of which no message is left.
    pub(super) fn forget(&mut self, origin: NodeId) {
        self.lost.forget(origin);
        self.settled.forget(origin);
        self.absent.forget(origin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Seq;

    const ORIGIN: NodeId = NodeId::from_bits(1);

    fn topic(number: usize) -> TopicName {
        TopicName::parse(&format!("/{number}")).unwrap()
    }

    fn lost(upto: u64) -> Gone {
        let mut gone = Gone::default();
        gone.lost.advance(ORIGIN, Seq::new(upto));
        gone
    }

    #[test]
    fn a_topic_that_is_opened_again_gets_its_losses_back_once() {
        let mut forgotten = ForgottenTopics::default();
        forgotten.remember(&topic(1), lost(7));
        forgotten.update(&topic(1), |gone| _ = gone.lost.advance(ORIGIN, Seq::new(9)));
        assert_eq!(forgotten.take(&topic(1)).lost.get(ORIGIN), Seq::new(9));
        assert!(forgotten.take(&topic(1)).is_nothing());
        assert!(forgotten.order.is_empty());
    }

    #[test]
    fn the_limit_holds_and_a_forgotten_origin_leaves_nothing() {
        let mut forgotten = ForgottenTopics::default();
        for number in 0..=ForgottenTopics::MAX {
            forgotten.remember(&topic(number), lost(7));
        }
        assert_eq!((forgotten.iter().count(), forgotten.order.len()), (4_096, 4_096));
        assert!(forgotten.take(&topic(0)).is_nothing(), "it was forgotten first");
        forgotten.forget(ORIGIN);
        assert_eq!((forgotten.iter().count(), forgotten.order.len()), (0, 0));
    }

    #[test]
    fn private_topics_are_not_remembered() {
        let mut forgotten = ForgottenTopics::default();
        let session = crate::id::SessionId::from_bits(1);
        forgotten.remember(&TopicName::private(session), lost(7));
        assert_eq!(forgotten.iter().count(), 0);
    }
}
