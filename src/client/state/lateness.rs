//! [`Lateness`]: notices that answers overtake changes, as they do on a congested connection.

use std::time::{Duration, Instant};

/// How long an answer may be ahead of its change, once a change has been late.
const LATE_CHANGE_WITHIN: Duration = Duration::from_secs(10);

/// Whether a change has arrived after the client had given up on it. The client then waits longer for its own changes,
/// because each load would add to the congestion.
#[derive(Debug, Default)]
pub(super) struct Lateness {
    /// The changes up to this version were missing when the last load began.
    overdue_version: Option<u64>,
    has_been_late: bool,
}

impl Lateness {
    /// Notes that a load has begun. It has an `overdue_version` if missing changes are its only reason.
    pub(super) const fn handle_load(&mut self, overdue_version: Option<u64>) {
        self.overdue_version = overdue_version;
    }

    pub(super) fn handle_change(&mut self, version: u64) {
        self.has_been_late |= self.overdue_version.is_some_and(|overdue| version <= overdue);
    }

    /// Returns until when a change that is answered `now` may be on its way.
    pub(super) fn expected_by(&self, now: Instant) -> Instant {
        if self.has_been_late { now + LATE_CHANGE_WITHIN } else { now }
    }
}
