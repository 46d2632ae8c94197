//! Detects a subscription whose guard keeps failing, so that its calls fail with the guard's error instead of waiting.

use std::time::{Duration, Instant};

use super::{Channel, Channels, Phase};
use crate::{
    message::{Refusal, refusal::Details},
    proto::wire::channels::Outcome,
};

/// How long calls wait for a guard that fails.
const STALL_AFTER: Duration = Duration::from_secs(3);

/// The failures of the guard of an `App`, since it has last decided. Raw guards give no code, and never stall.
#[derive(Debug)]
pub(super) struct GuardFailures {
    refusal: Refusal,
    /// When the client made the first request that failed.
    since: Instant,
    /// True if the guard has failed on this connection, and for too long.
    pub(super) is_overdue: bool,
}

impl GuardFailures {
    pub(super) const fn overdue(refusal: Refusal, now: Instant) -> Self {
        Self { refusal, since: now, is_overdue: true }
    }
}

impl Channels {
    /// Returns why the guard of a channel cannot decide.
    pub(in crate::client) fn failure(&self, name: &str) -> Option<&Refusal> {
        Some(&self.by_name.get(name)?.guard_failures.as_ref()?.refusal)
    }

    /// Returns the guard's error if the subscription has stalled. Calls to the channel then fail instead of waiting.
    pub(in crate::client) fn stall_refusal(&self, name: &str) -> Option<&Refusal> {
        self.by_name.get(name)?.stall_refusal()
    }
}

impl Channel {
    /// Records whether the guard has failed for the request sent at `asked_at`, and whether it has failed for too long.
    pub(super) fn note_failure(&mut self, outcome: &Outcome, asked_at: Instant, now: Instant) {
        let has_failed = outcome.again && outcome.position.is_none();
        let refusal = refusal_of(outcome).filter(|refusal| has_failed && refusal.code().is_some());
        let since = self.guard_failures.as_ref().map_or(asked_at, |failures| failures.since);
        let is_overdue = since + STALL_AFTER <= now;
        self.guard_failures = refusal.map(|refusal| GuardFailures { refusal, since, is_overdue });
    }

    pub(super) fn stall_refusal(&self) -> Option<&Refusal> {
        let has_joined = matches!(&self.phase, Phase::Open(open) if !open.is_rejoining);
        let failures =
            self.guard_failures.as_ref().filter(|failures| failures.is_overdue && !has_joined)?;
        Some(&failures.refusal)
    }
}

/// Returns the error of an outcome, with its code and data.
pub(super) fn refusal_of(outcome: &Outcome) -> Option<Refusal> {
    let Outcome { error, code, data, again, .. } = outcome;
    let details = Details { code: code.clone(), data: data.clone() };
    Some(Refusal::of_parts(error.clone()?, *again, details))
}
