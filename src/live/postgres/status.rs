//! [`RelayStatus`]: how far behind a node's relay is, and when that deserves a warning.
//!
//! Only a round that has read and published clears a failure. A relay that makes no round has an unknown backlog.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::report::RelayReport;

/// For how long a relay may fail or lag without a warning. A restart of the database takes less.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The age of a backlog from which the relay lags.
const LAGS_FROM: Duration = Duration::from_secs(2);

/// For how long a count of the backlog holds.
const COUNT_HOLDS_FOR: Duration = Duration::from_secs(3);

/// If a node that can read again is not the relay after this time, another one is.
const CHOSEN_WITHIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct RelayStatus(Mutex<State>);

#[derive(Default)]
struct State {
    role: Role,
    rows: u64,
    oldest: Option<Instant>,
    error: Option<String>,
    /// Since when the relay has failed or lagged. The rows of a long transaction are old at once, so no age says that.
    behind_since: Option<Instant>,
    /// Whether a peer had the database after this node had failed. That one is the relay then.
    is_left_to_peer: bool,
}

#[derive(Clone, Copy, Default)]
enum Role {
    /// The node has not been the relay.
    #[default]
    Waiting,
    Active {
        counted_at: Instant,
    },
    Failed,
    /// The node has failed, and can read again.
    Recovered {
        at: Instant,
    },
}

impl RelayStatus {
    /// Shows this node as the relay, until it fails or the result is dropped.
    pub(super) fn activate(&self, now: Instant) -> impl Send {
        let mut state = self.0.lock();
        if !state.is_involved(now) {
            *state = State::default();
        }
        state.role = Role::Active { counted_at: now };
        scopeguard::guard((), |()| {
            let mut state = self.0.lock();
            if let Role::Active { .. } = state.role {
                state.role = Role::Waiting;
            }
        })
    }

    /// Handles a round, after which `rows` wait. The `oldest` of them was emitted at that time.
    pub(super) fn handle_round(&self, rows: u64, oldest: Option<Instant>, now: Instant) {
        let mut state = self.0.lock();
        let lags = oldest.is_some_and(|oldest| now >= oldest + LAGS_FROM);
        let behind_since = lags.then(|| state.behind_since.unwrap_or(now));
        *state = State {
            role: Role::Active { counted_at: now },
            rows,
            oldest,
            error: None,
            behind_since,
            is_left_to_peer: false,
        };
    }

    pub(super) fn handle_error(&self, error: &sqlx::Error, now: Instant) {
        let mut state = self.0.lock();
        state.error = Some(error.to_string());
        state.behind_since.get_or_insert(now);
    }

    /// Handles an error after which this node is not the relay.
    pub(super) fn handle_failure(&self, error: &sqlx::Error, now: Instant) {
        self.handle_error(error, now);
        self.0.lock().role = Role::Failed;
    }

    /// Notes whether a peer can use the database, while this node cannot.
    pub(super) fn handle_lack(&self, peer_has_database: bool) {
        self.0.lock().is_left_to_peer = peer_has_database;
    }

    pub(super) fn handle_recovery(&self, now: Instant) {
        self.0.lock().role = Role::Recovered { at: now };
    }

    pub(crate) fn report(&self, now: Instant) -> RelayReport {
        let state = self.0.lock();
        if !state.is_involved(now) {
            return RelayReport::default();
        }
        let error = state.error(now);
        let failing_since = state.behind_since(now).filter(|_| error.is_some());
        let since = state.oldest.into_iter().chain(failing_since).min();
        let age = since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        RelayReport {
            is_active: matches!(state.role, Role::Active { .. }),
            backlog: state.rows,
            age_ms: age.as_millis().try_into().unwrap_or(u64::MAX),
            error,
        }
    }

    /// Returns whether the relay has failed or lagged for long enough to warn.
    pub(super) fn is_stuck(&self, now: Instant) -> bool {
        let state = self.0.lock();
        let is_lasting = state.behind_since(now).is_some_and(|since| now >= since + STUCK_AFTER);
        is_lasting && state.is_involved(now)
    }
}

impl State {
    /// Returns whether this node is the relay, or would be if it could.
    fn is_involved(&self, now: Instant) -> bool {
        match self.role {
            Role::Waiting => false,
            Role::Active { .. } => true,
            _ if self.is_left_to_peer => false,
            Role::Failed => true,
            Role::Recovered { at } => now < at + CHOSEN_WITHIN,
        }
    }

    fn error(&self, now: Instant) -> Option<String> {
        let stalled = self.stalled_since(now).map(|_| "its last read has not ended".to_owned());
        self.error.clone().or(stalled)
    }

    fn behind_since(&self, now: Instant) -> Option<Instant> {
        self.behind_since.or_else(|| self.stalled_since(now))
    }

    fn stalled_since(&self, now: Instant) -> Option<Instant> {
        let Role::Active { counted_at } = self.role else { return None };
        (now >= counted_at + COUNT_HOLDS_FOR).then_some(counted_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn only_a_lasting_lag_or_failure_is_stuck_and_only_progress_ends_it() {
        let (status, start) = (RelayStatus::default(), clock::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let active = status.activate(at(100));
        status.handle_round(9, Some(start), at(100));
        assert!(!status.is_stuck(at(102)));
        status.handle_failure(&sqlx::Error::PoolClosed, at(102));
        drop(active);
        status.handle_recovery(at(105));
        let _active = status.activate(at(105));
        assert!(status.is_stuck(at(105)) && status.report(at(105)).error.is_some());
        status.handle_round(0, None, at(106));
        assert!(!status.is_stuck(at(106)));
    }

    #[test]
    fn a_relay_that_makes_no_round_has_an_unknown_backlog() {
        let (status, start) = (RelayStatus::default(), clock::now());
        let _active = status.activate(start);
        status.handle_round(0, None, start);
        let report = status.report(start + STUCK_AFTER);
        assert!(report.error.is_some() && report.age_ms == 5_000);
        assert!(status.is_stuck(start + STUCK_AFTER));
    }
}
