//! How many seats are in use, how many were at most, and whether that is too many.

use std::time::{Duration, Instant};

use super::{SPARE_FOR, SeatLimit};

/// How long a count above the limit must last before it is accepted as real. A node may learn of a successor
/// before it notices the death of the seat's last holder.
const EXCESS_CONFIRM_DELAY: Duration = Duration::from_secs(5);

/// The use of a licence's seats, as one node observes it.
#[derive(Debug, Default)]
pub struct Usage {
    used: u32,
    peak: u32,
    /// Since when more nodes serve than there are seats.
    over_seats_since: Option<Instant>,
    /// Since when the spare seats do not suffice either.
    over_spare_since: Option<Instant>,
}

impl Usage {
    /// Records that `used` nodes serve now, and since when they exceed the regular seats and the spare ones.
    ///
    /// A count above the regular seats raises the peak only after `EXCESS_CONFIRM_DELAY`, because a dead node and its
    /// successor may briefly both be counted.
    pub fn observe(&mut self, used: u32, seat_limit: SeatLimit, now: Instant) {
        let seats = seat_limit.joining.get();
        let seats_with_spare = seats.saturating_add(seat_limit.spare);
        self.used = used;
        self.over_seats_since = (used > seats).then(|| self.over_seats_since.unwrap_or(now));
        self.over_spare_since =
            (used > seats_with_spare).then(|| self.over_spare_since.unwrap_or(now));
        if self.over_seats_since.is_none_or(|since| now >= since + EXCESS_CONFIRM_DELAY) {
            self.peak = self.peak.max(used);
        }
    }

    /// Notes the peak that another node has seen under the same licence.
    pub fn handle_peak(&mut self, peak: u32) {
        self.peak = self.peak.max(peak);
    }

    /// Begins to count the peak again, for another licence.
    pub fn reset_peak(&mut self) {
        self.peak = 0;
    }

    /// Returns how many nodes serve.
    pub fn used(&self) -> u32 {
        self.used
    }

    /// Returns the highest count of serving nodes. A count above the limit is included once it has lasted.
    pub fn peak(&self) -> u32 {
        self.peak
    }

    /// Returns whether more nodes serve than the licence allows, also with its spare seats.
    pub fn is_excess(&self, now: Instant) -> bool {
        let has_lasted = |since: Option<Instant>, time| since.is_some_and(|at| now >= at + time);
        has_lasted(self.over_spare_since, EXCESS_CONFIRM_DELAY)
            || has_lasted(self.over_seats_since, SPARE_FOR + EXCESS_CONFIRM_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::{super::tests::start, *};

    fn one_seat(spare: u32) -> SeatLimit {
        SeatLimit::new(NonZeroU32::MIN, NonZeroU32::MIN).with_spare(spare)
    }

    #[test]
    fn a_count_above_the_limit_is_believed_only_if_it_lasts() {
        let (mut usage, start) = (Usage::default(), start());
        usage.observe(1, one_seat(0), start);
        usage.observe(2, one_seat(0), start);
        assert_eq!((usage.peak(), usage.is_excess(start)), (1, false));
        let later = start + EXCESS_CONFIRM_DELAY;
        usage.observe(2, one_seat(0), later);
        assert_eq!((usage.peak(), usage.is_excess(later)), (2, true));
        usage.observe(1, one_seat(0), later);
        assert_eq!((usage.peak(), usage.is_excess(later)), (2, false));
    }

    #[test]
    fn a_spare_seat_becomes_an_excess_when_its_time_is_over() {
        let (mut usage, start) = (Usage::default(), start());
        usage.observe(2, one_seat(1), start);
        assert!(!usage.is_excess(start + SPARE_FOR));
        assert!(usage.is_excess(start + SPARE_FOR + EXCESS_CONFIRM_DELAY));
    }
}
