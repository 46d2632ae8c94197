//! [`CallCounts`]: how the calls of one handler have ended, and how long their clients have waited.
//!
//! A call counts once, from its arrival to its answer, however often its handler runs. Its *wait* is the part of that
//! time which it has not spent in the handler: behind earlier calls, a rate, a guard or a lock, and between retries.
#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "only an `App` counts its calls"))]

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::statistics::{Histogram, Times};
use crate::{
    proto::{CallError, CloseCode},
    report::RecentCalls,
};

/// For how long a call counts as recent.
pub(crate) const RECENT_FOR: Duration = Duration::from_secs(300);

/// The calls within this time are forgotten together.
const SLOT: Duration = Duration::from_secs(15);

/// A shorter wait counts as none.
const SHORTEST_WAIT: Duration = Duration::from_millis(1);

/// The calls of one handler on this node.
#[derive(Debug)]
pub(crate) struct CallCounts {
    created: Instant,
    times: Histogram,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    totals: CallTotals,
    /// The start and the calls of each slot, the latest last.
    slots: VecDeque<(Instant, RecentCalls)>,
}

/// The calls of a handler since the node has started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallTotals {
    pub(crate) ok: u64,
    pub(crate) refused: u64,
    pub(crate) failed: u64,
    pub(crate) retries: u64,
    pub(crate) waited: Duration,
}

/// What the runs of one call have done so far.
#[derive(Debug, Default)]
pub(crate) struct CallTally {
    /// The counts of its handler, once that has run.
    counts: Option<Arc<CallCounts>>,
    runs: u64,
    running: Duration,
    /// The part of `running` in which the call has waited for the database.
    blocked: Duration,
}

impl CallCounts {
    pub(crate) fn new(now: Instant) -> Self {
        Self { created: now, times: Histogram::default(), counts: Mutex::default() }
    }

    pub(crate) fn totals(&self) -> CallTotals {
        self.counts.lock().totals
    }

    pub(crate) fn times(&self) -> Times {
        self.times.times()
    }

    pub(crate) fn recent(&self, now: Instant) -> RecentCalls {
        let mut sum = RecentCalls::default();
        for (start, calls) in &self.counts.lock().slots {
            if now < *start + RECENT_FOR {
                sum.add(calls);
            }
        }
        let span =
            now.saturating_duration_since(self.created).clamp(Duration::from_secs(1), RECENT_FOR);
        RecentCalls { per_second: sum.count() as f64 / span.as_secs_f64(), ..sum }
    }
}

impl CallTally {
    pub(crate) fn add_run(&mut self, counts: &Arc<CallCounts>, took: Duration) {
        self.counts = Some(Arc::clone(counts));
        self.runs += 1;
        self.running += took;
    }

    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn add_blocked(&mut self, time: Duration) {
        self.blocked += time;
    }

    /// Counts the call, which has ended with `result`, if a handler of an `App` has run for it.
    pub(crate) fn conclude(&self, result: &Result<(), CallError>, arrived: Instant, now: Instant) {
        let Some(handler) = &self.counts else { return };
        let took = now.saturating_duration_since(arrived);
        let waited = took.saturating_sub(self.running.saturating_sub(self.blocked));
        let has_failed = matches!(result, Err(error) if error.answer().code == CloseCode::Internal);
        let failed = u64::from(has_failed);
        let refused = u64::from(result.is_err() && !has_failed);
        handler.times.record(took);

        let Counts { totals, slots } = &mut *handler.counts.lock();
        totals.ok += u64::from(result.is_ok());
        totals.refused += refused;
        totals.failed += failed;
        totals.retries += self.runs - 1;
        totals.waited += waited;

        if slots.back().is_none_or(|(start, _)| *start + SLOT <= now) {
            slots.retain(|(start, _)| now < *start + RECENT_FOR);
            slots.push_back((now, RecentCalls::default()));
        }
        let (_, recent) = slots.back_mut().expect("the current slot exists");
        recent.refused += refused;
        recent.failed += failed;
        recent.retries += self.runs - 1;
        *recent.durations_us.entry(rounded_micros(took)).or_default() += 1;
        if waited >= SHORTEST_WAIT {
            *recent.waits_us.entry(rounded_micros(waited)).or_default() += 1;
        }
    }
}

/// Rounds a duration to four significant bits, or by up to 6 %. That leaves fewer than 200 values up to a minute.
fn rounded_micros(duration: Duration) -> u64 {
    let micros = duration.as_micros() as u64;
    let step = 1 << micros.max(1).ilog2().saturating_sub(3);
    (micros + step / 2) / step * step
}
