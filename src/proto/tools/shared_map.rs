//! A sorted map that a snapshot can copy without touching each entry.
//!
//! The entries are kept in chunks, and a copy shares the chunks. Changing a shared chunk copies that chunk only.

use std::{
    ops::{Bound, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// A chunk is split when it reaches this many entries.
const CHUNK_ENTRIES: usize = 128;

/// A sorted map whose copies share their entries. Its methods work as those of `BTreeMap` do.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    chunks: Vec<Chunk<K, V>>,
    len: usize,
    last_found: LastFound,
}

/// Where the last search has ended, as a guess for the next one. A push looks its session up some twenty times.
#[derive(Debug, Default)]
struct LastFound(AtomicUsize);

impl Clone for LastFound {
    fn clone(&self) -> Self {
        Self::default()
    }
}

#[derive(Clone, Debug)]
struct Chunk<K, V> {
    /// The lower bound of this chunk's keys. It is ignored in the first chunk.
    from: K,
    /// Sorted by key, and never empty.
    entries: Arc<Vec<(K, V)>>,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0, last_found: LastFound::default() }
    }
}

impl<K: Clone + Ord, V: Clone> SharedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether `key` has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.find(key).1.is_ok()
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &self.chunks[chunk].entries[at].1)
    }

    /// Returns all entries, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.iter_from(0, 0)
    }

    /// Returns all keys, sorted.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns all values, sorted by key.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entries within `range`, sorted by key.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        let (chunk, at) = match range.start_bound().map(|key| self.find(key)) {
            Bound::Unbounded => (0, 0),
            Bound::Excluded((chunk, Ok(at))) => (chunk, at + 1),
            Bound::Included((chunk, Ok(at) | Err(at))) | Bound::Excluded((chunk, Err(at))) => {
                (chunk, at)
            }
        };
        self.iter_from(chunk, at).take_while(move |(key, _)| range.contains(*key))
    }

    /// Returns up to `at_most` of the first values. It may return fewer than there are.
    #[inline]
    pub(in crate::proto) fn first_values(&self, at_most: usize) -> impl Iterator<Item = &V> {
        let entries = self.chunks.first().map_or(&[][..], |chunk| &chunk.entries);
        entries.iter().take(at_most).map(|(_, value)| value)
    }

    /// [Preloads](super::preload) the first chunk's list of entries.
    #[inline]
    pub(in crate::proto) fn preload(&self) {
        if let Some(chunk) = self.chunks.first() {
            super::preload::touch(chunk.entries.len());
        }
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &mut self.entries_mut(chunk)[at].1)
    }

    pub(in crate::proto) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let entries = self.chunks.iter_mut().flat_map(|chunk| Arc::make_mut(&mut chunk.entries));
        entries.map(|(_, value)| value)
    }

    /// Returns the value of `key`. If there is none, inserts the result of `make` first.
    ///
    /// The entries are kept in sorted chunks. A chunk that becomes full is split in halves.
    pub(crate) fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let (mut chunk, mut at) = match self.find(&key) {
            (chunk, Ok(at)) => return &mut self.entries_mut(chunk)[at].1,
            (chunk, Err(at)) => (chunk, at),
        };
        if self.chunks.is_empty() {
            self.chunks = vec![Chunk { from: key.clone(), entries: Arc::default() }];
        }
        self.len += 1;
        let entries = self.entries_mut(chunk);
        if entries.len() < 4 {
            entries.reserve_exact(1); // Most topics have one or two members.
        }
        entries.insert(at, (key, make()));
        if entries.len() == CHUNK_ENTRIES {
            let upper = entries.split_off(CHUNK_ENTRIES / 2);
            self.chunks
                .insert(chunk + 1, Chunk { from: upper[0].0.clone(), entries: Arc::new(upper) });
            if at >= CHUNK_ENTRIES / 2 {
                chunk += 1;
                at -= CHUNK_ENTRIES / 2;
            }
        }
        &mut self.entries_mut(chunk)[at].1
    }

    /// Removes `key`, and returns its value. Frees its chunk if that is now empty, or shrinks it if it is mostly
    /// unused.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, Ok(at)) = self.find(key) else { return None };
        self.len -= 1;
        let entries = self.entries_mut(chunk);
        let (_, value) = entries.remove(at);
        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if entries.len() < entries.capacity() / 4 {
            entries.shrink_to_fit();
        }
        Some(value)
    }

    /// Returns the entries as they are now. Later changes of the map do not affect the result.
    pub(in crate::proto) fn freeze(&self) -> Frozen<K, V> {
        let chunks = self.chunks.iter().rev().map(|chunk| Arc::clone(&chunk.entries));
        Frozen { chunks: chunks.collect(), at: 0, remaining: self.len }
    }

    /// Returns the index of the chunk for `key`, and the key's index in that chunk: `Ok` if it is there, or `Err` with
    /// where it would be inserted. The place of the previous lookup, cached in `last_found`, is tried before the binary
    /// search.
    fn find(&self, key: &K) -> (usize, Result<usize, usize>) {
        let last_found = self.last_found.0.load(Relaxed);
        let guess = self
            .chunks
            .get(last_found / CHUNK_ENTRIES)
            .and_then(|chunk| chunk.entries.get(last_found % CHUNK_ENTRIES));
        if guess.is_some_and(|(other, _)| other == key) {
            return (last_found / CHUNK_ENTRIES, Ok(last_found % CHUNK_ENTRIES));
        }
        let Some(later) = self.chunks.get(1..) else { return (0, Err(0)) };
        let chunk = later.partition_point(|chunk| chunk.from <= *key);
        let at = self.chunks[chunk].entries.binary_search_by(|(other, _)| other.cmp(key));
        self.last_found.0.store(chunk * CHUNK_ENTRIES + at.unwrap_or(0), Relaxed);
        (chunk, at)
    }

    fn iter_from(&self, chunk: usize, at: usize) -> impl Iterator<Item = (&K, &V)> + Clone {
        let entries = self.chunks[chunk..].iter().flat_map(|chunk| chunk.entries.iter());
        entries.skip(at).map(|(key, value)| (key, value))
    }

    fn entries_mut(&mut self, chunk: usize) -> &mut Vec<(K, V)> {
        Arc::make_mut(&mut self.chunks[chunk].entries)
    }
}

impl<V: Clone> SharedMap<Arc<str>, V> {
    /// Returns a copy that has all keys with this `prefix`, and some of their neighbours.
    pub(in crate::proto) fn part_with_prefix(&self, prefix: &Arc<str>) -> Self {
        let mut later = self.chunks[self.find(prefix).0..].iter();
        let first = later.next();
        let rest = later.take_while(|chunk| chunk.from.starts_with(&**prefix));
        let chunks: Vec<_> = first.into_iter().chain(rest).cloned().collect();
        let len = chunks.iter().map(|chunk| chunk.entries.len()).sum();
        Self { chunks, len, last_found: LastFound::default() }
    }
}

/// The entries that a [`SharedMap`] had at one instant, sorted by key. Releases each chunk once it is read.
#[derive(Debug)]
pub(in crate::proto) struct Frozen<K, V> {
    /// The unread chunks, the next one last.
    chunks: Vec<Arc<Vec<(K, V)>>>,
    /// The index of the next entry in its chunk.
    at: usize,
    remaining: usize,
}

impl<K, V> Frozen<K, V> {
    /// Returns these entries, and then those of `later`, of which none may have been read.
    pub(in crate::proto) fn followed_by(self, mut later: Self) -> Self {
        later.chunks.extend(self.chunks);
        Self { chunks: later.chunks, at: self.at, remaining: self.remaining + later.remaining }
    }
}

impl<K: Clone, V: Clone> Iterator for Frozen<K, V> {
    type Item = (K, V);

    /// Returns a copy of the next entry, and releases its chunk once that is read. The chunks are stored in reverse
    /// order.
    fn next(&mut self) -> Option<(K, V)> {
        let entries = self.chunks.last()?;
        let entry = entries[self.at].clone();
        self.at += 1;
        self.remaining -= 1;
        if self.at == entries.len() {
            self.chunks.pop();
            self.at = 0;
        }
        Some(entry)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl<K: Clone, V: Clone> ExactSizeIterator for Frozen<K, V> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::proto::dice::Dice;

    #[test]
    fn the_map_and_its_frozen_copies_agree_with_a_btree_map() {
        let mut dice = Dice::new(1);
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        for step in 0..40_000 {
            let key = dice.below(1_000);
            // The map fills up and runs empty in turns.
            if step / 10_000 % 2 == 1 || dice.below(4) == 0 {
                assert_eq!(map.remove(&key), model.remove(&key));
            } else {
                *map.get_or_insert_with(key, || step) += 1;
                *model.entry(key).or_insert(step) += 1;
            }
            let key = dice.below(1_000);
            assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
            assert_eq!(map.get_mut(&key), model.get_mut(&key));
            for from in [Bound::Included(key), Bound::Excluded(key)] {
                let range = (from, Bound::Excluded(key + 5));
                assert!(map.range(range).eq(model.range(range)), "{range:?}");
            }
            if step % 500 == 0 {
                map.values_mut().chain(model.values_mut()).for_each(|value| *value += 1);
                assert!(map.iter().eq(&model));
                copies.push((map.freeze(), model.clone()));
            }
        }
        for (frozen, model) in copies {
            assert_eq!(frozen.len(), model.len());
            assert!(frozen.eq(model));
        }
    }

    #[test]
    fn a_change_after_freezing_copies_one_chunk_only() {
        let value = Arc::new(());
        let mut map = SharedMap::default();
        for key in 0..10_000 {
            map.get_or_insert_with(key, || Arc::clone(&value));
        }
        let _frozen = map.freeze();
        map.remove(&5_000);
        assert!(Arc::strong_count(&value) <= 10_000 + CHUNK_ENTRIES);
    }
}
