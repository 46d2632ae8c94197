//! The cluster's time, which expires entries and fires timers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::majority_of;

/// A lone voter doubts a clock that has jumped ahead by more than this, and does so for as long.
const DAY: Duration = Duration::from_hours(24);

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

/// The time of the log. It goes back only to undo a jump that it has doubted.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct ClusterTime {
    now: Millis,
    /// The times before and after a doubted jump.
    jump: Option<(Millis, Millis)>,
}

impl ClusterTime {
    pub(super) fn handle_reading(&mut self, Reading { time, is_alone }: Reading) {
        match self.jump {
            Some((before, after)) if time < after => *self = Self { now: before, jump: None },
            Some((_, after)) if time >= after.after(DAY) => self.jump = None,
            _ => {}
        }
        if is_alone && self.now != Millis(0) && time > self.now.after(DAY) {
            self.jump = Some((self.now, time));
        }
        self.now = self.now.max(time);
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
}
