//! A map by message id, for ids that mostly come and go in their order.
//!
//! Neighbouring ids share a page, so the tree is small, and a new value is written next to the last one.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    ops::Range,
};

use crate::{
    id::{MessageId, NodeId, Seq},
    proto::SmallMap,
};

/// How many consecutive ids share a page.
const PAGE_IDS: u64 = u32::BITS as u64;

/// A map by message id. Its methods work as those of `BTreeMap` do.
#[derive(Debug)]
pub(crate) struct IdMap<V>(SmallMap<NodeId, BTreeMap<u64, Page<V>>>);

impl<V> IdMap<V> {
    pub(crate) fn new() -> Self {
        Self(SmallMap::new())
    }

    /// Sets the value of `id`. Consecutive ids of one node share a page, and most go to that node's last page. A new
    /// last page reserves room for as many values as the one before it holds.
    pub(crate) fn insert(&mut self, id: MessageId, value: V) {
        let (number, offset) = split(id.seq);
        let pages = self.0.get_or_insert_default(id.origin);
        let capacity_hint = match pages.last_entry() {
            Some(last) if *last.key() == number => return last.into_mut().insert(offset, value),
            Some(last) if *last.key() < number => last.get().values.len(),
            _ => 1,
        };
        let new = || Page { occupied_bits: 0, values: VecDeque::with_capacity(capacity_hint) };
        pages.entry(number).or_insert_with(new).insert(offset, value);
    }

    /// Removes the value of `id`, if `should_remove` returns true for it.
    pub(crate) fn remove_if(&mut self, id: MessageId, should_remove: impl FnOnce(&V) -> bool) {
        let (number, offset) = split(id.seq);
        if let Some(pages) = self.0.get_mut(&id.origin)
            && let Entry::Occupied(mut page) = pages.entry(number)
            && page.get().get(offset).is_some_and(should_remove)
        {
            page.get_mut().remove(offset);
            if page.get().values.is_empty() {
                page.remove();
            }
            if pages.is_empty() {
                self.0.remove(&id.origin);
            }
        }
    }

    pub(crate) fn get_mut(&mut self, id: MessageId) -> Option<&mut V> {
        let (number, offset) = split(id.seq);
        self.0.get_mut(&id.origin)?.get_mut(&number)?.get_mut(offset)
    }

    /// Returns the values of an origin within a range, which must not be empty.
    pub(crate) fn range_mut(
        &mut self,
        origin: NodeId,
        range: Range<Seq>,
    ) -> impl Iterator<Item = (MessageId, &mut V)> {
        let numbers = split(range.start).0..=split(range.end).0;
        let pages = self.0.get_mut(&origin).map(|pages| pages.range_mut(numbers));
        let values = pages.into_iter().flatten().flat_map(move |(number, page)| {
            page.offsets().zip(&mut page.values).map(move |(offset, value)| {
                let seq = Seq::new(number * PAGE_IDS + offset);
                (MessageId::new(origin, seq), value)
            })
        });
        values.filter(move |(id, _)| range.contains(&id.seq))
    }

    pub(crate) fn get(&self, id: MessageId) -> Option<&V> {
        let (number, offset) = split(id.seq);
        self.0.get(&id.origin)?.get(&number)?.get(offset)
    }
}

/// Returns the number of a page, and the offset in it.
fn split(seq: Seq) -> (u64, u8) {
    (seq.get() / PAGE_IDS, (seq.get() % PAGE_IDS) as u8)
}

#[derive(Debug)]
struct Page<V> {
    /// One bit for each offset that has a value.
    occupied_bits: u32,
    /// In the order of their offsets.
    values: VecDeque<V>,
}

impl<V> Page<V> {
    fn insert(&mut self, offset: u8, value: V) {
        match self.find(offset) {
            Ok(index) => self.values[index] = value,
            Err(index) => self.values.insert(index, value),
        }
        self.occupied_bits |= 1 << offset;
    }

    /// Removes the value at `offset` of this page, and clears its bit in `occupied_bits`. Once at most an eighth of the
    /// capacity is in use, the values move to a smaller allocation, because a few of them may stay for long.
    fn remove(&mut self, offset: u8) {
        let Ok(index) = self.find(offset) else { return };
        self.values.remove(index);
        self.occupied_bits &= !(1 << offset);
        // A message of a history outlasts its neighbours.
        if self.values.len() * 8 <= self.values.capacity() {
            #[expect(clippy::drain_collect, reason = "the new allocation is the purpose")]
            let smaller = self.values.drain(..).collect();
            self.values = smaller;
        }
    }

    fn get_mut(&mut self, offset: u8) -> Option<&mut V> {
        let index = self.find(offset).ok()?;
        self.values.get_mut(index)
    }

    fn get(&self, offset: u8) -> Option<&V> {
        self.values.get(self.find(offset).ok()?)
    }

    fn offsets(&self) -> impl Iterator<Item = u64> + use<V> {
        let occupied_bits = self.occupied_bits;
        (0..PAGE_IDS).filter(move |offset| occupied_bits & (1 << offset) != 0)
    }

    /// Returns the index of an offset's value, or else the index at which it belongs.
    fn find(&self, offset: u8) -> Result<usize, usize> {
        let bit = 1 << offset;
        let index = (self.occupied_bits & (bit - 1)).count_ones() as usize;
        if self.occupied_bits & bit == 0 { Err(index) } else { Ok(index) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::dice::Dice;

    #[test]
    fn the_map_behaves_like_a_btree_map_and_frees_removed_entries() {
        let mut dice = Dice::new(1);
        let mut map = IdMap::new();
        let mut tree = BTreeMap::new();
        for value in 0..5_000 {
            let origin = NodeId::from_bits(dice.between(1, 3));
            let id = MessageId::new(origin, Seq::new(dice.between(0, 200)));
            if dice.chance(500) {
                map.insert(id, value);
                tree.insert(id, value);
            } else {
                map.remove_if(id, |_| true);
                tree.remove(&id);
            }
            assert_eq!(map.get(id), tree.get(&id));
            let end = MessageId::new(origin, Seq::new(id.seq.get() + 40));
            let found: BTreeMap<_, _> = map.range_mut(origin, id.seq..end.seq).collect();
            assert!(found.into_iter().eq(tree.range_mut(id..end).map(|(&id, value)| (id, value))));
        }
        for id in tree.into_keys() {
            map.remove_if(id, |_| true);
        }
        assert!(map.0.is_empty());
    }
}
