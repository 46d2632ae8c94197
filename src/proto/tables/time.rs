//! The cluster's time, which expires entries and fires timers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::majority_of;

/// A lone voter doubts a clock that has jumped ahead by more than this, and does so for as long.
const DAY: Duration = Duration::from_hours(24);

/// Clocks that go back by more than this were set back.
const MAX_JITTER: Duration = Duration::from_secs(5);

/// A leader logs the time each hour. After a longer step, the nodes were off, or their clocks were set ahead.
const MAX_STEP: Duration = Duration::from_hours(2);

/// A time of the calendar, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Millis(pub(crate) u64);

impl Millis {
    pub(crate) fn after(self, duration: Duration) -> Self {
        let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(millis))
    }

    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Returns the time that a majority of so many voters has reached, or `None` if too few of their clocks are known.
pub(crate) fn majority_clock(mut clocks: Vec<Millis>, voters: usize) -> Option<Millis> {
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    clocks.get(majority_of(voters) - 1).copied()
}

/// The time that a leader logs with an entry.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Reading {
    pub(crate) time: Millis,
    /// True if the leader is the only voter, so that no other clock confirms the time.
    pub(crate) is_alone: bool,
}

/// The time by which entries expire. It follows the clocks, but goes back only to undo a jump that it has doubted.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct ClusterTime {
    now: Millis,
    /// By how many milliseconds `now` is ahead of clocks that were set back. Otherwise no timer would fire until they
    /// had caught up.
    lead: u64,
    /// The times before and after a doubted jump.
    jump: Option<(Millis, Millis)>,
}

impl ClusterTime {
    pub(super) fn handle_reading(&mut self, Reading { time, is_alone }: Reading) {
        let step = time.since(self.calendar());
        if step > MAX_STEP {
            self.lead -= self.lead.min(step.as_millis() as u64);
        }
        let shifted = Millis(time.0.saturating_add(self.lead));
        match self.jump {
            Some((before, after)) if shifted < after => (self.now, self.jump) = (before, None),
            Some((_, after)) if shifted >= after.after(DAY) => self.jump = None,
            _ => {}
        }
        if self.now.since(shifted) > MAX_JITTER {
            self.lead = self.now.0 - time.0;
        } else if is_alone && self.now != Millis(0) && shifted > self.now.after(DAY) {
            self.jump = Some((self.now, shifted));
        }
        self.now = self.now.max(shifted);
    }

    /// Returns what the clocks showed at the latest reading.
    pub(super) fn calendar(&self) -> Millis {
        Millis(self.now.0.saturating_sub(self.lead))
    }

    pub(super) fn now(&self) -> Millis {
        self.now
    }

    /// Returns the time up to which entries stay although they are due.
    pub(super) fn spared_until(&self) -> Millis {
        self.jump.map_or(Millis(0), |(_, after)| after)
    }

    /// Returns the length of the doubted jump, if there is one.
    pub(super) fn doubted_jump(&self) -> Option<Duration> {
        self.jump.map(|(before, after)| after.since(before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: Millis = Millis(1_800_000_000_000);

    fn after_readings(is_alone: bool, times: &[Millis]) -> ClusterTime {
        let mut cluster_time = ClusterTime::default();
        for &time in times {
            cluster_time.handle_reading(Reading { time, is_alone });
        }
        cluster_time
    }

    #[test]
    fn one_wrong_clock_of_three_changes_nothing() {
        for wrong in [Millis(0), TODAY.after(400 * DAY)] {
            assert_eq!(majority_clock(vec![TODAY, wrong, TODAY], 3), Some(TODAY));
        }
        assert_eq!(majority_clock(vec![TODAY.after(DAY), TODAY], 3), Some(TODAY));
        assert_eq!(majority_clock(vec![TODAY], 3), None);
    }

    #[test]
    fn a_lone_voter_doubts_a_jump_for_a_day_and_undoes_it_if_the_clock_is_corrected() {
        let far = TODAY.after(400 * DAY);
        assert_eq!(after_readings(true, &[TODAY, far]).spared_until(), far);
        assert_eq!(after_readings(false, &[TODAY, far]).spared_until(), Millis(0));
        assert_eq!(after_readings(true, &[TODAY, far, far.after(DAY)]).spared_until(), Millis(0));

        let corrected = after_readings(true, &[TODAY, far, TODAY.after(DAY / 2)]);
        assert_eq!((corrected.now(), corrected.doubted_jump()), (TODAY.after(DAY / 2), None));
        assert_eq!(after_readings(true, &[TODAY, Millis(7)]).now(), TODAY);
    }

    #[test]
    fn time_goes_on_with_clocks_that_were_set_back_and_does_not_leap_when_they_are_corrected() {
        let (hour, long_ago) = (DAY / 24, Millis(1_000));
        let mut readings = vec![TODAY, long_ago, long_ago.after(hour)];
        let behind = after_readings(false, &readings);
        assert_eq!((behind.now(), behind.calendar()), (TODAY.after(hour), long_ago.after(hour)));

        readings.push(TODAY.after(2 * hour));
        let corrected = after_readings(false, &readings);
        assert_eq!([corrected.now(), corrected.calendar()], [TODAY.after(2 * hour); 2]);
    }
}
