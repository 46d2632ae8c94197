//! [`Watchlist`]: tells a slow transaction from one whose connection has died in silence.
//!
//! No deadline can: a statement may take long. So each transaction *marks* itself with an advisory lock, and the line
//! looks for the marks of those that are overdue. A transaction whose mark stays missing is *gone*. A failed
//! statement frees the mark too, so the line then looks for the transaction's server process.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The first key of the advisory locks that are marks: "exos" in ASCII. All versions must use it.
pub(super) const MARK_CLASS: u32 = 0x6578_6f73;

const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// For how long a mark must be missing. It is also missing while its `BEGIN`, or its last answer, is under way.
const GONE_AFTER: Duration = Duration::from_millis(1_400);

/// The second key of a transaction's mark. It is random, so that nodes use different ones.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Mark(pub(super) u32);

impl Mark {
    /// Returns the SQL expression that sets the mark. The lock is shared, so it never waits.
    pub(super) fn to_sql(self) -> String {
        format!("pg_advisory_xact_lock_shared({MARK_CLASS}, {})", self.0.cast_signed())
    }
}

/// The transactions of one node. The pool bounds their number.
pub(super) struct Watchlist(Mutex<State>);

struct State {
    last_mark: u32,
    watched: HashMap<Mark, Watched>,
}

struct Watched {
    since: Instant,
    missing_since: Option<Instant>,
    /// The pid of its server process, once it has begun.
    process: Option<i32>,
    gone: CancellationToken,
    /// True if its statement should be cancelled.
    is_given_up: bool,
}

impl Watchlist {
    pub(super) fn new(seed: u32) -> Self {
        Self(Mutex::new(State { last_mark: seed, watched: HashMap::new() }))
    }

    /// Returns the mark for a new transaction, and the signal that it is gone.
    pub(super) fn add(&self, now: Instant) -> (Mark, CancellationToken) {
        let mut state = self.0.lock();
        state.last_mark = state.last_mark.wrapping_add(1);
        let mark = Mark(state.last_mark);
        let gone = CancellationToken::new();
        let watched = Watched {
            since: now,
            missing_since: None,
            process: None,
            gone: gone.clone(),
            is_given_up: false,
        };
        state.watched.insert(mark, watched);
        (mark, gone)
    }

    pub(super) fn remove(&self, mark: Mark) {
        self.0.lock().watched.remove(&mark);
    }

    /// Handles a transaction that has begun, and so has set its mark.
    pub(super) fn handle_begun(&self, mark: Mark, process: i32) {
        if let Some(watched) = self.0.lock().watched.get_mut(&mark) {
            watched.process = Some(process);
            watched.missing_since = None;
        }
    }

    pub(super) fn give_up(&self, mark: Mark) {
        if let Some(watched) = self.0.lock().watched.get_mut(&mark) {
            watched.is_given_up = true;
        }
    }

    /// Handles whether the server has shown a mark.
    pub(super) fn handle_search(&self, mark: Mark, is_found: bool, now: Instant) {
        let mut state = self.0.lock();
        let Some(watched) = state.watched.get_mut(&mark) else { return };
        if is_found {
            watched.missing_since = None;
        } else if now >= *watched.missing_since.get_or_insert(now) + GONE_AFTER {
            watched.gone.cancel();
        }
    }

    pub(super) fn overdue(&self, now: Instant) -> Vec<Mark> {
        self.select(|watched| now >= watched.since + OVERDUE_AFTER)
    }

    pub(super) fn process(&self, mark: Mark) -> Option<i32> {
        self.0.lock().watched.get(&mark)?.process
    }

    pub(super) fn given_up(&self) -> Vec<Mark> {
        self.select(|watched| watched.is_given_up)
    }

    pub(super) fn begun_before(&self, time: Instant) -> Vec<Mark> {
        self.select(|watched| watched.since < time)
    }

    fn select(&self, is_wanted: impl Fn(&Watched) -> bool) -> Vec<Mark> {
        let state = self.0.lock();
        let wanted = state.watched.iter().filter(|(_, watched)| is_wanted(watched));
        wanted.map(|(&mark, _)| mark).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn only_a_transaction_whose_mark_stays_missing_is_gone() {
        let start = clock::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let watchlist = Watchlist::new(u32::MAX);
        let (mark, gone) = watchlist.add(start);
        assert_eq!([watchlist.overdue(start), watchlist.overdue(at(1))], [vec![], vec![mark]]);
        for (seconds, is_found) in [(1, false), (2, true), (20, true), (21, false), (22, false)] {
            watchlist.handle_search(mark, is_found, at(seconds));
        }
        assert!(!gone.is_cancelled());
        watchlist.handle_search(mark, false, at(23));
        assert!(gone.is_cancelled());
    }
}
