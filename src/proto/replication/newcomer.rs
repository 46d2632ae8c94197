//! [`Newcomer`]: whether pushes wait for a peer that has joined or returned, and is catching up.
//!
//! A peer stores a journal in order, so it can keep no copy of a new push before it has all earlier operations. On a
//! narrow link that takes minutes. The node did without that peer until now, and goes on doing so.
//!
//! The peer catches up in *rounds*. A round ends when it has stored what this node had when the round began.
//!
//! ```text
//!                         the round takes `PATIENCE`
//!   joins ---> awaited ------------------------------> late <--+  a slow round ends,
//!                 |                                    |  |    |  and the next begins
//!                 | the round ends      a quick round  |  +----+
//!                 +---------------> caught up <--------+
//! ```

use std::time::{Duration, Instant};

use crate::id::Seq;

/// How long pushes wait for a newcomer, and the longest round after which it has caught up.
const PATIENCE: Duration = Duration::from_secs(2);

/// The catch-up of a peer with this node's journal.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) struct Newcomer {
    /// From when pushes do not wait for the peer.
    late_at: Instant,
    round_began_at: Instant,
    round_end: Seq,
}

impl Newcomer {
    /// Begins the catch-up with a journal that ends at `journal_end`.
    pub(super) fn new(journal_end: Seq, now: Instant) -> Self {
        Self { late_at: now + PATIENCE, round_began_at: now, round_end: journal_end }
    }

    /// Notes that the peer has the operations before `stored`. Returns `None` once it has caught up.
    pub(super) fn handle_stored(self, stored: Seq, journal_end: Seq, now: Instant) -> Option<Self> {
        if stored < self.round_end {
            Some(self)
        } else if stored >= journal_end || now < self.round_began_at + PATIENCE {
            None
        } else {
            Some(Self { round_began_at: now, round_end: journal_end, ..self })
        }
    }

    /// Returns from when pushes do not wait for the peer.
    pub(super) fn late_at(self) -> Instant {
        self.late_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::start;

    #[test]
    fn a_newcomer_has_caught_up_after_a_quick_round_or_with_the_whole_journal() {
        let now = start();
        let stores = |newcomer: Newcomer, stored, end, at| {
            newcomer.handle_stored(Seq::new(stored), Seq::new(end), at)
        };
        let first = Newcomer::new(Seq::new(100), now);
        assert!(stores(first, 99, 110, now).is_some());
        assert!(stores(first, 100, 110, now).is_none());
        assert!(stores(first, 110, 110, now + 9 * PATIENCE).is_none());

        let second = stores(first, 100, 110, now + 9 * PATIENCE).unwrap();
        assert_eq!(second.late_at(), now + PATIENCE);
        assert!(stores(second, 110, 120, now + 10 * PATIENCE).is_some());
        assert!(stores(second, 110, 120, now + 9 * PATIENCE).is_none());
    }
}
