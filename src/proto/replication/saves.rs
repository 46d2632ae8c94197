//! [`Saves`]: how much of its peers' journals a node has on its disk.
//!
//! A peer's copy counts only once that peer has saved it, if it has a store. So after a power cut of all nodes, the first
//! majority to return has each answered write.

use std::collections::VecDeque;

use crate::{
    id::{NodeId, Seq},
    proto::Position,
};

/// What the writes to a disk have of each journal.
#[derive(Debug, Default)]
pub(super) struct Saves {
    saved: Position,
    /// For each write that is not durable yet, the count of its last change, and the position then.
    pending: VecDeque<(u64, Position)>,
}

impl Saves {
    /// Notes that a write begins, which has the first `count` changes, and so all that is `applied`.
    pub(super) fn handle_write(&mut self, count: u64, applied: &Position) {
        self.pending.push_back((count, applied.clone()));
    }

    /// Notes that the first `durable` changes are on the disk.
    pub(super) fn handle_durable(&mut self, durable: u64) {
        while let Some((_, saved)) = self.pending.pop_front_if(|(count, _)| *count <= durable) {
            self.saved = saved;
        }
    }

    /// Returns up to where the disk has a journal.
    pub(super) fn get(&self, origin: NodeId) -> Seq {
        self.saved.get(origin)
    }
}

/// What a node has told one peer about that peer's journal.
#[derive(Debug, Default)]
pub(in crate::proto) struct SaveReport {
    /// The end of what the peer knows to be in this node's memory.
    stored: Seq,
    /// The last report. `None` lets the peer count this node's memory.
    saved: Option<Seq>,
}

impl SaveReport {
    /// Returns whether the peer may be waiting for the news that its journal is `saved` so far.
    pub(super) fn is_due(&self, saved: Option<Seq>) -> bool {
        self.saved != saved && self.saved.is_some_and(|reported| reported < self.stored)
    }

    pub(super) fn note_saved(&mut self, saved: Option<Seq>) {
        self.saved = saved;
    }

    pub(super) fn note_stored(&mut self, stored: Seq) {
        self.stored = stored;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::node;

    #[test]
    fn a_journal_is_saved_as_far_as_the_last_durable_write_had_it() {
        let mut saves = Saves::default();
        for (count, end) in [(3, 2), (9, 7)] {
            saves.handle_write(count, &Position::from_iter([(node(2), Seq::new(end))]));
        }
        let saved_after = |durable| {
            saves.handle_durable(durable);
            saves.get(node(2)).get()
        };
        assert_eq!([0, 3, 8, 9].map(saved_after), [0, 2, 2, 7]);
    }

    #[test]
    fn a_peer_hears_of_the_disk_only_while_it_may_wait_for_it() {
        let mut report = SaveReport::default();
        let [three, five, nine] = [3, 5, 9].map(|end| Some(Seq::new(end)));
        report.note_stored(Seq::new(5));
        report.note_saved(three);
        assert_eq!([three, five, None].map(|saved| report.is_due(saved)), [false, true, true]);
        report.note_saved(five);
        assert!(!report.is_due(nine));
    }
}
