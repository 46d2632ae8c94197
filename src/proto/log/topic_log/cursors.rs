//! The [`Cursor`] of each entry of a log. An entry keeps its cursor when others are removed, even from the middle.

use std::collections::VecDeque;

/// A place in one node's order of a topic. It means nothing on other nodes.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Cursor(pub(super) u64);

impl Cursor {
    /// Returns the place that is `count` messages later.
    pub(in crate::proto) fn plus(self, count: usize) -> Self {
        Self(self.0 + count as u64)
    }

    /// Returns how many messages lie between `earlier` and this place. Zero if `earlier` is later.
    pub(in crate::proto) fn since(self, earlier: Self) -> usize {
        usize::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(usize::MAX)
    }
}

/// Converts between the indexes of a log's entries and their cursors.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    /// The cursors of the entries that precede a removed one.
    early: VecDeque<Cursor>,
    /// How many entries were removed. The cursor of each other entry is this plus its index.
    removed: Cursor,
}

impl Cursors {
    /// Records the removal of the entry at `index`.
    pub(super) fn remove(&mut self, index: usize) {
        for earlier in self.early.len()..index {
            self.early.push_back(self.removed.plus(earlier));
        }
        self.early.remove(index);
        self.removed = self.removed.plus(1);
    }

    /// Returns the cursor of the entry at `index`, or of the end if that is the log's length.
    #[inline]
    pub(super) fn at(&self, index: usize) -> Cursor {
        self.early.get(index).copied().unwrap_or_else(|| self.removed.plus(index))
    }

    /// Returns the index of the first entry at or after `cursor`.
    #[inline]
    pub(super) fn index_of(&self, cursor: Cursor) -> usize {
        if cursor >= self.complete_from() {
            return cursor.since(self.removed);
        }
        self.early.partition_point(|&early| early < cursor)
    }

    /// Returns the cursor from which on no entry was removed.
    #[inline]
    pub(super) fn complete_from(&self) -> Cursor {
        self.removed.plus(self.early.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_keep_their_cursors_whichever_others_are_removed() {
        for order in 0..6 * 5 * 4 {
            let mut cursors = Cursors::default();
            let mut kept: Vec<_> = (0..=6).map(Cursor).collect();
            for index in [order % 6, order / 6 % 5, order / 30] {
                cursors.remove(index);
                kept.remove(index);
                for cursor in (0..=6).map(Cursor) {
                    let next = kept.iter().position(|&kept| kept >= cursor).unwrap();
                    assert_eq!(cursors.index_of(cursor), next);
                    assert_eq!(cursors.at(next), kept[next]);
                }
            }
        }
    }
}
