//! [`RecentCalls`]: how many calls a released node would still remember by their names.
//!
//! Snapshots repeat only so many calls as names. Otherwise each old session would add a thousand names to each snapshot.

use std::time::Instant;

use super::named_keys::NAMED_FOR;

/// Counts calls in periods of `NAMED_FOR`. The last two periods together cover the last `NAMED_FOR`.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentCalls {
    period_start: Option<Instant>,
    current: u16,
    previous: u16,
}

impl RecentCalls {
    pub(super) fn add(&mut self, calls: u16, now: Instant) {
        if calls > 0 && self.period_start.is_none_or(|start| now >= start + NAMED_FOR) {
            *self = Self { period_start: Some(now), current: 0, previous: self.count(Some(now)) };
        }
        self.current = self.current.saturating_add(calls);
    }

    /// Raises the count to that of another node.
    pub(super) fn merge(&mut self, count: u16, now: Instant) {
        self.add(count.saturating_sub(self.count(Some(now))), now);
    }

    /// Returns at least the number of calls within `NAMED_FOR` before `now`, or before the last call for `None`.
    pub(super) fn count(&self, now: Option<Instant>) -> u16 {
        match self.period_start.zip(now) {
            Some((start, now)) if now >= start + 2 * NAMED_FOR => 0,
            Some((start, now)) if now >= start + NAMED_FOR => self.current,
            _ => self.current.saturating_add(self.previous),
        }
    }
}
