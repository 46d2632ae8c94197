//! [`IdRanges`]: the ids at which the relay must still look. A cursor would lose rows: id 2 can commit before id 1.

use std::{collections::BTreeMap, ops::RangeInclusive};

use super::sql::array;

/// A set of ids, as the first and the last one of each range. No two ranges touch.
#[derive(Debug, PartialEq)]
pub(super) struct IdRanges(BTreeMap<i64, i64>);

impl IdRanges {
    /// Returns the set of all ids. It leaves out the extremes, so that each id has two neighbours.
    pub(super) fn all() -> Self {
        Self([(i64::MIN + 1, i64::MAX - 1)].into())
    }

    pub(super) fn remove(&mut self, ids: RangeInclusive<i64>) {
        let (from, to) = ids.into_inner();
        while let Some((&first, &last)) = self.0.range(..=to).next_back()
            && from <= last.min(to)
        {
            self.0.remove(&first);
            let rests = [(first, from - 1), (to + 1, last)];
            self.0.extend(rests.into_iter().filter(|(first, last)| first <= last));
        }
    }

    pub(super) fn insert(&mut self, id: i64) {
        if self.contains(id) {
            return;
        }
        let first = self.range_of(id - 1).map_or(id, |(first, _)| first);
        let last = self.0.remove(&(id + 1)).unwrap_or(id);
        self.0.insert(first, last);
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.range_of(id).is_some()
    }

    /// Returns two SQL arguments for the ids up to `highest`: the first ones of their ranges, and the last ones.
    pub(super) fn to_sql(&self, highest: i64) -> String {
        let firsts = array(self.0.range(..=highest).map(|(first, _)| first));
        let lasts = array(self.0.range(..=highest).map(|(_, &last)| last.min(highest)));
        format!("{firsts}::bigint[], {lasts}::bigint[]")
    }

    fn range_of(&self, id: i64) -> Option<(i64, i64)> {
        let (&first, &last) = self.0.range(..=id).next_back()?;
        (id <= last).then_some((first, last))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::proto::dice::Dice;

    #[test]
    fn ranges_hold_what_a_set_would_and_join_again() {
        let mut dice = Dice::new(1);
        let (mut ranges, mut removed) = (IdRanges::all(), BTreeSet::new());
        for step in 0..2_000 {
            let [id, other] = [(); 2].map(|()| (dice.roll() % 20).cast_signed());
            if step % 5 == 0 {
                removed.extend(id..=other);
                ranges.remove(id..=other);
            } else {
                removed.remove(&id);
                ranges.insert(id);
            }
            assert!((-1..21).all(|id| ranges.contains(id) != removed.contains(&id)));
        }
        for id in removed {
            ranges.insert(id);
        }
        assert_eq!(ranges, IdRanges::all());
    }
}
