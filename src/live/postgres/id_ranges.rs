//! [`IdRanges`]: the ids at which the relay must still look. A cursor would lose rows: id 2 can commit before id 1.

use std::{iter, ops::RangeInclusive};

use rangemap::RangeInclusiveSet;

use super::sql::array;

/// A set of ids, as ranges. No two ranges touch.
#[derive(Debug, PartialEq)]
pub(super) struct IdRanges(RangeInclusiveSet<i64>);

impl IdRanges {
    /// Returns the set of all ids. It leaves out the extremes, so that each id has two neighbours.
    pub(super) fn all() -> Self {
        Self(iter::once(i64::MIN + 1..=i64::MAX - 1).collect())
    }

    pub(super) fn remove(&mut self, ids: RangeInclusive<i64>) {
        self.0.remove(ids);
    }

    pub(super) fn insert(&mut self, id: i64) {
        self.0.insert(id..=id);
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.0.contains(&id)
    }

    /// Returns two SQL arguments for the ids up to `highest`: the first ones of their ranges, and the last ones.
    pub(super) fn to_sql(&self, highest: i64) -> String {
        let ranges = || self.0.iter().take_while(|ids| *ids.start() <= highest);
        let firsts = array(ranges().map(RangeInclusive::start));
        let lasts = array(ranges().map(|ids| highest.min(*ids.end())));
        format!("{firsts}::bigint[], {lasts}::bigint[]")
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

    #[test]
    fn the_arguments_for_sql_end_at_the_highest_id() {
        let mut ranges = IdRanges::all();
        ranges.remove(i64::MIN + 1..=0);
        ranges.remove(3..=4);
        ranges.remove(9..=9);
        let [firsts, lasts] = [[1, 5], [2, 7]].map(|ids| array(ids.iter()));
        assert_eq!(ranges.to_sql(7), format!("{firsts}::bigint[], {lasts}::bigint[]"));
    }
}
