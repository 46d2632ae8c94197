//! The messages that were taken back recently, and from which sessions.

use std::collections::{BTreeMap, VecDeque};

use crate::{
    id::{MessageId, TopicName},
    proto::{Recipients, Threshold},
};

/// The last messages that were taken back. They may be kept on this node, gone, or not received
/// yet. A node remembers them because a message may arrive after its withdrawal, and because a node
/// that keeps the message may have missed the withdrawal.
#[derive(Debug, Default)]
pub(crate) struct Withdrawals {
    by_message: BTreeMap<MessageId, (TopicName, Recipients)>,
    /// The messages, in the order in which they were first taken back.
    order: VecDeque<MessageId>,
    /// How many sessions are named in total.
    named_session_count: usize,
}

impl Withdrawals {
    /// How many messages are remembered. At the limit, the one that was taken back first is
    /// forgotten.
    pub(crate) const MAX: usize = 1_024;

    /// How many sessions may be named in total. At the limit, the message that was taken back first
    /// is forgotten.
    pub(crate) const MAX_NAMED: usize = 64 * Recipients::MAX_NAMED;

    /// Records that the message `id` was withdrawn from the sessions in `from`, in addition to earlier withdrawals of
    /// it. The call is ignored if they would together name too many sessions, or if the earlier ones name another
    /// topic. Beyond the table's limits, the oldest withdrawals are forgotten.
    pub(crate) fn learn(&mut self, topic: &TopicName, id: MessageId, from: &Recipients) {
        match self.by_message.get_mut(&id) {
            Some((known, before)) if known == topic => {
                let both = before.with(from);
                if both.named() <= Recipients::MAX_NAMED {
                    self.named_session_count =
                        self.named_session_count - before.named() + both.named();
                    *before = both;
                }
            }
            Some(_) => {}
            None => {
                self.named_session_count += from.named();
                self.by_message.insert(id, (topic.clone(), from.clone()));
                self.order.push_back(id);
            }
        }
        while self.order.len() > Self::MAX || self.named_session_count > Self::MAX_NAMED {
            Threshold::Withdrawals.record_crossed();
            let first = self.order.pop_front().expect("a limit is exceeded");
            let (_, from) = self.by_message.remove(&first).expect("`taken` has all in `order`");
            self.named_session_count -= from.named();
        }
    }

    /// Returns the sessions from which a message of a topic was taken back.
    pub(crate) fn of(&self, topic: &TopicName, id: MessageId) -> Option<&Recipients> {
        let (known, from) = self.by_message.get(&id)?;
        (known == topic).then_some(from)
    }

    /// Returns all remembered withdrawals, by message.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TopicName, MessageId, &Recipients)> {
        self.by_message.iter().map(|(&id, (topic, from))| (topic, id, from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, Seq, SessionId};

    fn id(seq: u64) -> MessageId {
        MessageId::new(NodeId::from_bits(1), Seq::new(seq))
    }

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).unwrap()
    }

    fn sessions(range: std::ops::Range<u128>) -> Recipients {
        Recipients::only(range.map(SessionId::from_bits))
    }

    #[test]
    fn two_withdrawals_of_a_message_add_up() {
        let mut withdrawals = Withdrawals::default();
        withdrawals.learn(&topic("/a"), id(1), &sessions(1..2));
        withdrawals.learn(&topic("/a"), id(1), &sessions(2..3));
        withdrawals.learn(&topic("/b"), id(1), &Recipients::Everyone);
        assert_eq!(withdrawals.of(&topic("/a"), id(1)), Some(&sessions(1..3)));
        assert_eq!(withdrawals.of(&topic("/b"), id(1)), None, "it is in another topic");
        assert_eq!(withdrawals.named_session_count, 2);
    }

    #[test]
    fn the_oldest_withdrawals_are_forgotten_beyond_each_limit() {
        let mut withdrawals = Withdrawals::default();
        for seq in 0..Withdrawals::MAX as u64 + 1 {
            withdrawals.learn(&topic("/a"), id(seq), &Recipients::Everyone);
        }
        assert_eq!(withdrawals.iter().count(), Withdrawals::MAX);
        assert_eq!(withdrawals.of(&topic("/a"), id(0)), None);
        let many = Recipients::MAX_NAMED as u128;
        for seq in 2_000..2_065 {
            withdrawals.learn(&topic("/a"), id(seq), &sessions(0..many));
        }
        assert_eq!(
            (withdrawals.named_session_count, withdrawals.iter().count()),
            (Withdrawals::MAX_NAMED, 64)
        );
    }
}
