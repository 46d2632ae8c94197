//! Distinguishes the restart of a broker, which needs no warning, from an outage.

use std::time::{Duration, Instant};

/// The failures of the connection to one broker.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    began_at: Option<Instant>,
    is_long: bool,
}

/// What a failure means.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OutageStage {
    /// The broker may only restart.
    Short,
    /// This is the first failure that a restart does not explain.
    BecomesLong,
    Long,
}

impl Outage {
    /// How long a broker may be away without a warning.
    pub(crate) const WARN_AFTER: Duration = Duration::from_secs(10);

    /// Records that a connection to the broker has failed after it `worked_for` some time, which is zero if it never
    /// worked. Returns whether the outage is still short, has just reached `WARN_AFTER`, or had reached it before.
    ///
    /// Only a connection that has worked for `WARN_AFTER` ends an outage, so one that keeps breaking causes a warning
    /// too.
    pub(crate) fn handle_failure(&mut self, worked_for: Duration, now: Instant) -> OutageStage {
        if worked_for >= Self::WARN_AFTER {
            *self = Self::default();
        }
        if now < *self.began_at.get_or_insert(now) + Self::WARN_AFTER {
            OutageStage::Short
        } else if std::mem::replace(&mut self.is_long, true) {
            OutageStage::Long
        } else {
            OutageStage::BecomesLong
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{OutageStage::*, *};
    use crate::base::clock;

    #[test]
    fn only_a_connection_that_lasts_ends_an_outage() {
        let (mut outage, start) = (Outage::default(), clock::now());
        let steps =
            [(0, 0, Short), (9, 0, Short), (60, 50, Short), (70, 5, BecomesLong), (71, 0, Long)];
        for (second, worked_for, stage) in steps {
            let now = start + Duration::from_secs(second);
            assert_eq!(outage.handle_failure(Duration::from_secs(worked_for), now), stage);
        }
    }
}
