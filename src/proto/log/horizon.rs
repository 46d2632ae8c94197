//! A summary of the topics that no longer fit into the [forgotten topics](super::forgotten_topics): a Bloom filter
//! of their names, and one position after all their messages. A reader of such a topic from before that position gets a
//! gap, because nobody knows what it has missed.

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Seq, TopicName},
    proto::{Position, position::PAST},
};

/// The size of the filter: 32 KiB. The fuller it is, the more readers of other topics get a needless gap.
const WORDS: usize = 4_096;

/// Topics with and without a history have a horizon each, so that many of one kind cause no gaps in the other.
#[derive(Debug, Default)]
pub(crate) struct Horizons {
    pub(crate) histories: Horizon,
    pub(crate) others: Horizon,
}

impl Horizons {
    /// Reads and merges the horizons that another node has [encoded](Self::encode). An old store has only the
    /// first.
    pub(crate) fn merge(&mut self, encoded: &mut &[u8]) {
        for own in [&mut self.histories, &mut self.others] {
            let Ok(other) = rmp_serde::from_read(&mut *encoded) else { return };
            own.merge(&other);
        }
    }

    /// A node counts as retired here if `applied` does not name it.
    pub(crate) fn renew(&mut self, applied: &Position, own: NodeId) {
        self.histories.renew(applied, own);
        self.others.renew(applied, own);
    }

    /// Appends both to `bytes`.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        for horizon in [&self.histories, &self.others] {
            rmp_serde::encode::write(bytes, horizon).expect("writing to memory does not fail");
        }
    }
}

/// The topics of which nothing else is remembered.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Horizon {
    /// Covers all their messages. If it names the past, no reader has reached it until it is [renewed](Self::renew).
    end: Position,
    /// Empty until the first topic is added.
    names: Vec<u64>,
}

impl Horizon {
    /// Adds a topic that has dropped the messages before `passed`.
    pub(crate) fn add(&mut self, topic: &TopicName, passed: &Position) {
        self.end.merge(passed);
        self.names.resize(WORDS, 0);
        for (word, bit) in bits_of(topic) {
            self.names[word] |= bit;
        }
    }

    /// Merges another node's horizon, its summary of forgotten topics, into this one. `names` is a Bloom filter of the
    /// topics' names, and `end` covers all their messages.
    fn merge(&mut self, other: &Self) {
        if other.is_empty() {
            return;
        }
        self.end.merge(&other.end);
        self.names.resize(WORDS, 0);
        for (own, other) in self.names.iter_mut().zip(&other.names) {
            *own |= other;
        }
    }

    /// Replaces `end`, the position that covers all messages of the forgotten topics, if it names a retired node. New
    /// positions omit retired nodes, so no reader could ever reach that `end`. The replacement is `applied`, the
    /// position of this node, whose id is `own`.
    fn renew(&mut self, applied: &Position, own: NodeId) {
        let is_retired = |origin: NodeId| applied.get(origin) == Seq::FIRST;
        if self.end.iter().any(|(origin, _)| is_retired(origin)) {
            self.end.clone_from(applied);
            if *applied == Position::new() {
                self.end.advance(own, Seq::new(1)); // Every position would cover an empty end.
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns whether a reader at `position` may lack forgotten messages of a topic.
    pub(crate) fn hides(&self, topic: &TopicName, position: &Position) -> bool {
        let is_set =
            |(word, bit): (usize, u64)| self.names.get(word).is_some_and(|word| word & bit != 0);
        let is_before = self.end.get(PAST) > Seq::FIRST || !position.includes(&self.end);
        is_before && bits_of(topic).into_iter().all(is_set)
    }
}

/// Returns the two bits of a topic, from the halves of its FNV-1a hash. All versions must agree on them.
fn bits_of(topic: &TopicName) -> [(usize, u64); 2] {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let hash = topic.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    [hash, hash >> 32].map(|half| ((half / 64) as usize % WORDS, 1 << (half % 64)))
}
