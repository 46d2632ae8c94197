//! Keeps a warning that clients can cause from filling the log.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Limits how often the same warning is logged.
#[derive(Debug, Default)]
pub(crate) struct WarningLimiter {
    /// When the last warning was logged, and how many have been suppressed since.
    last: Mutex<Option<(Instant, u64)>>,
}

/// The shortest time between two equal warnings.
const WARN_EVERY: Duration = Duration::from_secs(1);

impl WarningLimiter {
    /// Counts a warning. Returns `None` if it should not be logged, and otherwise the number of warnings
    /// since the last one that was logged, including this one.
    pub(crate) fn count(&self, now: Instant) -> Option<u64> {
        let mut last = self.last.lock();
        match &mut *last {
            Some((at, more)) if now.saturating_duration_since(*at) < WARN_EVERY => {
                *more += 1;
                None
            }
            _ => Some(last.replace((now, 0)).map_or(0, |(_, more)| more) + 1),
        }
    }
}
