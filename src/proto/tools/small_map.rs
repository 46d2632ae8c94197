//! A sorted map for the few entries that each session has. It takes no more memory than they do, whereas a `BTreeMap`
//! with one entry has room for eleven.

use std::borrow::Borrow;

/// A map whose entries are sorted by key. Inserting and removing move the later entries.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(in crate::proto) struct SmallMap<K, V>(Vec<(K, V)>);

impl<K: Ord, V> SmallMap<K, V> {
    /// Sets the value of a key, in place of any earlier one.
    pub(in crate::proto) fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (key, value));
            }
        }
    }

    pub(in crate::proto) fn remove(&mut self, key: &K) {
        if let Ok(at) = self.find(key) {
            self.0.remove(at);
        }
    }

    pub(in crate::proto) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|at| &self.0[at].1)
    }

    pub(in crate::proto) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(in crate::proto) fn len(&self) -> usize {
        self.0.len()
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|(other, _)| other.borrow().cmp(key))
    }
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_agrees_with_a_tree() {
        let mut map = SmallMap::default();
        let mut tree = BTreeMap::new();
        for step in 0..500_u32 {
            let key = step * 7 % 13;
            if step % 3 == 0 {
                map.remove(&key);
                tree.remove(&key);
            } else {
                map.insert(key, step);
                tree.insert(key, step);
            }
            assert!(map.iter().eq(&tree));
            assert_eq!(map.get(&5), tree.get(&5));
        }
        assert!(map.0.capacity() <= 13);
    }
}
