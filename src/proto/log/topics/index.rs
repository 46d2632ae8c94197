//! Two indexes that save a tree search for each message: a cache of topic keys by name, and a bit set of due topics.

use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;

use super::TopicKey;

/// The topic that was last opened with each hash of a name. The caller checks the name, so an entry may be wrong, and
/// names that were chosen to collide only cost the search that this saves.
#[derive(Debug, Default)]
pub(super) struct NameCache(Vec<u32>);

impl NameCache {
    /// How many buckets there are for each topic. Then few names share one.
    const BUCKETS_EACH: usize = 8;

    /// Caches `key` as the topic of `name`. If the table is too small for that many topics, a larger, empty one
    /// replaces it first.
    pub(super) fn note(&mut self, name: &str, key: TopicKey) {
        let buckets = (key.0 + 1) * Self::BUCKETS_EACH;
        if self.0.len() < buckets {
            self.0 = vec![0; buckets.next_power_of_two()];
        }
        let bucket = self.bucket(name);
        self.0[bucket] = key.0 as u32;
    }

    pub(super) fn get(&self, name: &str) -> Option<TopicKey> {
        self.0.get(self.bucket(name)).map(|&index| TopicKey(index as usize))
    }

    fn bucket(&self, name: &str) -> usize {
        FxBuildHasher.hash_one(name) as usize & self.0.len().wrapping_sub(1)
    }
}

/// A set of topics, with one bit for each.
#[derive(Debug, Default)]
pub(super) struct TopicSet {
    words: Vec<u64>,
    len: usize,
}

impl TopicSet {
    /// Adds a topic that is not in the set.
    pub(super) fn insert(&mut self, key: TopicKey) {
        self.words.resize(self.words.len().max(key.0 / 64 + 1), 0);
        self.words[key.0 / 64] |= 1 << (key.0 % 64);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, key: TopicKey) {
        if self.contains(key) {
            self.words[key.0 / 64] &= !(1 << (key.0 % 64));
            self.len -= 1;
        }
    }

    pub(super) fn contains(&self, key: TopicKey) -> bool {
        self.words.get(key.0 / 64).is_some_and(|word| word >> (key.0 % 64) & 1 == 1)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the topics of this bit set in ascending order: those after `after`, or all for `None`. Each word has the
    /// bits of 64 topics.
    pub(super) fn after(&self, after: Option<TopicKey>) -> impl Iterator<Item = TopicKey> {
        let mut at = after.map_or(0, |key| key.0 + 1);
        std::iter::from_fn(move || {
            loop {
                match self.words.get(at / 64)? >> (at % 64) {
                    0 => at = (at / 64 + 1) * 64,
                    rest => {
                        at += rest.trailing_zeros() as usize + 1;
                        return Some(TopicKey(at - 1));
                    }
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_lists_its_topics_across_empty_words() {
        let mut set = TopicSet::default();
        for index in [0, 5, 63, 64, 300] {
            set.insert(TopicKey(index));
        }
        for index in [5, 5, 1_000] {
            set.remove(TopicKey(index));
        }
        let after = |key| set.after(key).map(|key| key.0).collect::<Vec<_>>();
        assert_eq!((set.len(), after(None)), (4, vec![0, 63, 64, 300]));
        assert_eq!(after(Some(TopicKey(63))), [64, 300]);
    }
}
