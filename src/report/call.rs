//! What nodes report to each other about calls: the failed ones, and the recent ones of each handler.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A call that has failed recently. It does not contain the call's data, unless your own error quotes that.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct FailedCallReport {
    /// When it failed last.
    pub(crate) at_ms: u64,
    /// The id of the node on which it failed.
    pub(crate) node: String,
    /// The user, unless the client is a guest.
    pub(crate) principal: Option<String>,
    /// The client's session, if it has one.
    pub(crate) session: Option<String>,
    /// The topic that was called.
    pub(crate) topic: String,
    /// The first 64 bytes of the call's name. None for a message to a raw route, or one that is no call.
    pub(crate) name: Option<String>,
    /// The code of the error, such as `forbidden` or `internal`.
    pub(crate) code: String,
    /// The first 512 bytes of the cause, as text for people. The client may have learned less.
    pub(crate) cause: String,
    /// How often this client's call has failed in this way.
    pub(crate) times: u64,
}

/// Selects failed calls.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default)]
pub(crate) struct CallFilter {
    /// Only calls of this user.
    pub(crate) principal: Option<String>,
    /// Only calls of sessions whose ids begin with this.
    pub(crate) session: Option<String>,
    /// Only calls to topics whose names begin with this.
    pub(crate) topic: Option<String>,
    /// Only calls with this name.
    pub(crate) name: Option<String>,
    /// Only calls that have failed with this code.
    pub(crate) code: Option<String>,
}

impl CallFilter {
    pub(crate) fn matches(&self, call: &FailedCallReport) -> bool {
        let session = call.session.as_deref().unwrap_or_default();
        (self.principal.is_none() || self.principal == call.principal)
            && self.session.as_ref().is_none_or(|prefix| session.starts_with(prefix))
            && self.topic.as_ref().is_none_or(|prefix| call.topic.starts_with(prefix))
            && (self.name.is_none() || self.name == call.name)
            && self.code.as_ref().is_none_or(|code| *code == call.code)
    }
}

/// The calls of one handler in a span of time. Those of several nodes can be added.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct RecentCalls {
    pub(crate) per_second: f64,
    pub(crate) refused: u64,
    pub(crate) failed: u64,
    pub(crate) retries: u64,
    /// How many calls took each rounded duration, in microseconds.
    pub(crate) durations_us: BTreeMap<u64, u64>,
    /// The same for their waits, without the calls that had none.
    pub(crate) waits_us: BTreeMap<u64, u64>,
}

impl RecentCalls {
    pub(crate) fn add(&mut self, other: &Self) {
        self.per_second += other.per_second;
        self.refused = self.refused.saturating_add(other.refused);
        self.failed = self.failed.saturating_add(other.failed);
        self.retries = self.retries.saturating_add(other.retries);
        add_counts(&mut self.durations_us, &other.durations_us);
        add_counts(&mut self.waits_us, &other.waits_us);
    }

    pub(crate) fn count(&self) -> u64 {
        self.durations_us.values().copied().fold(0, u64::saturating_add)
    }

    /// Returns the value of `counts` that `percent` of the calls have not exceeded. It is 0 for the calls that `counts`
    /// lacks. `None` without calls.
    #[cfg(feature = "control")]
    pub(crate) fn percentile_us(&self, counts: &BTreeMap<u64, u64>, percent: u64) -> Option<u64> {
        let calls = Some(self.count()).filter(|calls| *calls > 0)?;
        let mut above = calls.saturating_sub(calls.saturating_mul(percent).div_ceil(100));
        for (&value, &count) in counts.iter().rev() {
            if count > above {
                return Some(value);
            }
            above -= count;
        }
        Some(0)
    }
}

fn add_counts(sums: &mut BTreeMap<u64, u64>, counts: &BTreeMap<u64, u64>) {
    for (&value, &count) in counts {
        let sum = sums.entry(value).or_default();
        *sum = sum.saturating_add(count);
    }
}
