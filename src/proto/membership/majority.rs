//! [`Headcount`]: whether a node sees a majority of its cluster.

use crate::id::NodeId;

/// With fewer members, a node cannot tell a death from a partition, and goes on.
const MIN_MEMBERS: usize = 3;

/// The members that count for a majority, as one node sees them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Headcount {
    present: usize,
    absent: usize,
    /// The lowest place, and whether its member is present.
    lowest: Option<(NodeId, bool)>,
}

impl Headcount {
    /// Counts the member that has a `place`.
    pub(super) fn add(&mut self, place: NodeId, is_present: bool) {
        self.present += usize::from(is_present);
        self.absent += usize::from(!is_present);
        if self.lowest.is_none_or(|(lowest, _)| place < lowest) {
            self.lowest = Some((place, is_present));
        }
    }

    /// Counts a live node that is new, or back after its goodbye. It decides no tie, because the other side does not
    /// count it.
    pub(super) fn add_newcomer(&mut self) {
        self.present += 1;
    }

    /// Returns whether the absent members may be a majority. Of two equal sides, that with the lowest place is one.
    pub(super) fn is_minority(self) -> bool {
        let has_lowest = self.lowest.is_some_and(|(_, is_present)| is_present);
        let is_outvoted = self.present < self.absent || self.present == self.absent && !has_lowest;
        self.total() >= MIN_MEMBERS && is_outvoted
    }

    /// Returns whether a side of this many nodes may be a minority.
    #[cfg(feature = "node")]
    pub(super) fn may_outvote(self, nodes: usize) -> bool {
        self.total() >= MIN_MEMBERS && 2 * nodes <= self.total()
    }

    pub(super) fn present(self) -> usize {
        self.present
    }

    pub(super) fn total(self) -> usize {
        self.present + self.absent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::node;

    fn is_minority(members: u64, side: u64) -> bool {
        let mut count = Headcount::default();
        for member in 0..members {
            count.add(node(member), side & (1 << member) != 0);
        }
        count.is_minority()
    }

    #[test]
    fn exactly_one_side_of_each_split_goes_on_from_three_members_on() {
        for members in 2..=7 {
            let all = (1 << members) - 1;
            for side in 1..all {
                let stopped = [side, all ^ side].map(|side| is_minority(members, side));
                let stopped = stopped.into_iter().filter(|&is_stopped| is_stopped).count();
                assert_eq!(stopped, usize::from(members > 2), "{side:b} of {members}");
            }
        }
    }
}
