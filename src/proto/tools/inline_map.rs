//! A map that usually has one entry, and then needs no allocation.

use std::collections::BTreeMap;

/// A map whose first entry is stored in place.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(in crate::proto) struct InlineMap<K, V> {
    first: Option<(K, V)>,
    others: BTreeMap<K, V>,
}

impl<K: Copy + Ord, V: Copy> InlineMap<K, V> {
    /// Returns the value of a key, which is `default` if the key is new.
    pub(in crate::proto) fn get_or_insert(&mut self, key: K, default: V) -> &mut V {
        match self.first.get_or_insert((key, default)) {
            (first, value) if *first == key => value,
            _ => self.others.entry(key).or_insert(default),
        }
    }

    pub(in crate::proto) fn get(&self, key: &K) -> Option<&V> {
        match &self.first {
            Some((first, value)) if first == key => Some(value),
            _ => self.others.get(key),
        }
    }
}

impl<K, V> Default for InlineMap<K, V> {
    fn default() -> Self {
        Self { first: None, others: BTreeMap::new() }
    }
}
