//! Keeps a repeated event from filling the log.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    mem::{replace, take},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The shortest time between two lines of a [`WarningLimiter`].
const WARN_EVERY: Duration = Duration::from_secs(1);

/// For how long a [`CauseThrottle`] remembers that it has named a cause.
const NAMED_FOR: Duration = Duration::from_secs(10);

/// How many causes it names in that time: in all, and for one user. Further ones are throttled as repetitions are.
const MAX_NAMED: usize = 128;
const MAX_NAMED_FOR_USER: usize = 16;

/// Counts the events of one kind, and decides when the next log line reports them.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    total: u64,
    /// The total at the last line.
    logged_total: u64,
    /// When the current interval began, with a line.
    last_logged_at: Option<Instant>,
}

impl LogThrottle {
    /// Counts an event. If the last line is at least `interval` old, returns how many events the next one reports.
    pub(crate) fn count(&mut self, interval: Duration, now: Instant) -> Option<u64> {
        self.update_total(self.total + 1, interval, now)
    }

    /// Updates the throttle with the `total` of events so far, which the caller counts. Returns the number of events
    /// not yet logged, if the caller should log them now. Returns `None` if there is no new event, or if the last log
    /// line is younger than `interval`.
    pub(crate) fn update_total(
        &mut self,
        total: u64,
        interval: Duration,
        now: Instant,
    ) -> Option<u64> {
        self.total = total;
        let is_early =
            self.last_logged_at.is_some_and(|at| now.saturating_duration_since(at) < interval);
        if is_early || total <= self.logged_total {
            return None;
        }
        self.last_logged_at = Some(now);
        Some(total - replace(&mut self.logged_total, total))
    }

    /// Returns how many events there were in all.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }
}

/// A [`LogThrottle`] that tasks share, for a warning that clients can cause. It allows one line a second.
#[derive(Debug, Default)]
pub(crate) struct WarningLimiter(Mutex<LogThrottle>);

impl WarningLimiter {
    /// Counts a warning. If a line is due, returns how many warnings that line reports.
    pub(crate) fn count(&self, now: Instant) -> Option<u64> {
        self.0.lock().count(WARN_EVERY, now)
    }
}

/// A [`LogThrottle`] that gives each new cause a line of its own.
#[derive(Debug, Default)]
pub(crate) struct CauseThrottle {
    throttle: LogThrottle,
    named: Vec<NamedCause>,
}

/// A log line, with hashes of its cause and its user.
#[derive(Debug)]
struct NamedCause {
    cause: u64,
    user: u64,
    at: Instant,
    /// How often the cause has occurred since its last line.
    unlogged: u64,
}

impl CauseThrottle {
    /// Counts an event. If a line is due, returns how often this cause has occurred since its last line.
    pub(crate) fn count(
        &mut self,
        cause: impl Hash,
        user: Option<&str>,
        interval: Duration,
        now: Instant,
    ) -> Option<u64> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let (cause, user) = (hasher.hash_one(cause), hasher.hash_one(user));
        let is_due = self.throttle.count(interval, now).is_some();
        let expired = self.named.extract_if(.., |named| named.at + NAMED_FOR <= now);
        let earlier: u64 =
            expired.filter(|named| named.cause == cause).map(|named| named.unlogged).sum();
        if let Some(named) = self.named.iter_mut().find(|named| named.cause == cause) {
            named.unlogged += 1;
            return is_due.then(|| take(&mut named.unlogged));
        }
        let named_for_user = self.named.iter().filter(|named| named.user == user).count();
        let has_room = self.named.len() < MAX_NAMED && named_for_user < MAX_NAMED_FOR_USER;
        if has_room {
            self.named.push(NamedCause { cause, user, at: now, unlogged: 0 });
        }
        (has_room || is_due).then_some(earlier + 1)
    }

    /// Returns how many events there were in all.
    pub(crate) fn total(&self) -> u64 {
        self.throttle.total()
    }
}

/// A [`CauseThrottle`] that tasks share. It allows one line a second for the causes that it has named.
#[derive(Debug, Default)]
pub(crate) struct CauseLimiter(Mutex<CauseThrottle>);

impl CauseLimiter {
    /// Counts a warning. If a line is due, returns how many warnings that line reports.
    pub(crate) fn count(&self, cause: &str, user: Option<&str>, now: Instant) -> Option<u64> {
        self.0.lock().count(cause, user, WARN_EVERY, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn each_line_reports_the_events_since_the_line_before() {
        let mut throttle = LogThrottle::default();
        let start = clock::now();
        let lines = [0, 1, 2, 10, 11]
            .map(|tenths| throttle.count(WARN_EVERY, start + WARN_EVERY * tenths / 10));
        assert_eq!(lines, [Some(1), None, None, Some(3), None]);
        assert_eq!(throttle.update_total(4, WARN_EVERY, start + WARN_EVERY * 9), None);
        assert_eq!(throttle.update_total(9, WARN_EVERY, start + WARN_EVERY * 9), Some(5));
    }

    #[test]
    fn a_line_counts_only_its_own_cause() {
        let (limiter, start) = (CauseLimiter::default(), clock::now());
        let loud = [0; 5].map(|_| limiter.count("full", Some("loud"), start));
        assert_eq!(loud, [Some(1), None, None, None, None]);
        assert_eq!(limiter.count("gone", Some("quiet"), start), Some(1));
        assert_eq!(limiter.count("full", Some("loud"), start + WARN_EVERY), Some(5));
    }
}
