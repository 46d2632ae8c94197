//! Confirmations that leave topics out, so that a client's slow listener holds up only its own topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    id::{MessageId, TopicName},
    proto::{Batch, Mark, Position},
};

/// What a client has consumed, and which topics it cannot take now. It replaces all earlier ones of its connection.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct PartialConfirmation {
    /// The number of the mark that is confirmed for all other topics, or 0.
    pub(crate) mark: u64,
    /// The topics that are left out. They are paused, unless they are in `reading`.
    pub(crate) except: Vec<TopicName>,
    /// The topics of `except` that go on, each with the earlier mark up to which it is consumed.
    pub(crate) reading: BTreeMap<TopicName, u64>,
}

impl PartialConfirmation {
    /// How many topics can be left out. A frame with more is invalid.
    pub(crate) const MAX_TOPICS: usize = 128;

    pub(crate) fn is_within_limits(&self) -> bool {
        self.except.len().max(self.reading.len()) <= Self::MAX_TOPICS
    }

    /// Returns the mark up to which the client has consumed `topic`.
    pub(super) fn mark_of(&self, topic: &TopicName) -> Mark {
        if self.except.contains(topic) {
            Mark::new(self.reading.get(topic).copied().unwrap_or(0))
        } else {
            Mark::new(self.mark)
        }
    }

    pub(super) fn pauses(&self, topic: &TopicName) -> bool {
        self.except.contains(topic) && !self.reading.contains_key(topic)
    }
}

/// The marks that a client has confirmed without one topic, and their positions in that topic.
///
/// Only the oldest and the latest are kept. The oldest lets a client make progress that is always a little behind.
#[derive(Debug, Default)]
pub(super) struct OwedMarks(Option<Box<[(Mark, Position); 2]>>);

impl OwedMarks {
    pub(super) fn push(&mut self, mark: Mark, position: Position) {
        match self.0.as_deref_mut() {
            Some([_, latest]) => *latest = (mark, position),
            None => self.0 = Some(Box::new([(mark, position.clone()), (mark, position)])),
        }
    }

    /// Removes the marks up to `consumed`, and returns the position of the last of them.
    pub(super) fn confirm(&mut self, consumed: Mark) -> Option<Position> {
        let [(_, oldest), (mark, latest)] = *self.0.take_if(|marks| marks[0].0 <= consumed)?;
        if mark <= consumed {
            return Some(latest);
        }
        self.push(mark, latest);
        Some(oldest)
    }

    pub(super) fn positions_mut(&mut self) -> impl Iterator<Item = &mut Position> {
        self.0.as_deref_mut().into_iter().flatten().map(|(_, position)| position)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

/// The last message that a client was given, unless a gap has followed it. A client that has it has all.
#[derive(Debug, Default)]
pub(in crate::proto) struct LastGiven {
    pub(in crate::proto) id: Option<MessageId>,
    /// What `id` is if filters withhold all messages of the last batch.
    without_batch: Option<MessageId>,
}

impl LastGiven {
    pub(in crate::proto) fn handle_batch(&mut self, batch: &Batch) {
        self.without_batch = self.id.filter(|_| batch.gaps.is_empty());
        self.handle_filtered(batch.entries.last().map(|entry| entry.id()));
    }

    /// Records the last message of the last batch that the client really gets.
    pub(in crate::proto) fn handle_filtered(&mut self, last: Option<MessageId>) {
        self.id = last.or(self.without_batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, Seq};

    #[test]
    fn a_topic_is_never_confirmed_beyond_the_mark_that_its_client_has_reached() {
        let at = |seq| Position::from_iter([(NodeId::from_bits(1), Seq::new(seq))]);
        let mut owed = OwedMarks::default();
        for number in 2..=5 {
            owed.push(Mark::new(number), at(number));
        }
        assert_eq!(owed.confirm(Mark::new(1)), None);
        assert_eq!(owed.confirm(Mark::new(3)), Some(at(2)));
        assert_eq!(owed.confirm(Mark::new(4)), None);
        assert_eq!(owed.confirm(Mark::new(5)), Some(at(5)));
        assert!(owed.is_empty());
    }
}
