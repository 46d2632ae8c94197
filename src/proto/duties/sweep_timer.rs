//! When a node sweeps: looks for data to drop, for missing operations, and for what peers may have missed.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use crate::proto::TopicKey;

/// The interval between sweeps, which look for data to drop and for missing operations.
const SWEEP_EVERY: Duration = Duration::from_millis(250);

/// The shorter interval that applies while something waits for a sweep.
pub(crate) const SWEEP_SOON: Duration = Duration::from_millis(100);

/// The pause between two parts of a large piece of work, in which the node does other things.
pub(crate) const PAUSE: Duration = Duration::from_millis(1);

/// The interval of retransmissions to peers, in case frames were lost.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// From this many topics with messages on, those with few take turns. Most of them only wait for late confirmations.
const TURNS_FROM_TOPICS: usize = 16;
const FEW_MESSAGES: Range<usize> = 1..64;
const TURNS: usize = 4;

/// The time of the next sweep. A node with nothing to do has none.
#[derive(Debug, Default)]
pub(crate) struct SweepTimer {
    due: Option<Instant>,
    repeat_at: Option<Instant>,
    turn: usize,
}

impl SweepTimer {
    /// Schedules a sweep that other work waits for.
    pub(crate) fn soon(&mut self, now: Instant) {
        self.no_later_than(now + SWEEP_SOON);
    }

    /// Schedules a sweep that nothing waits for.
    pub(crate) fn later(&mut self, now: Instant) {
        self.due.get_or_insert_with(|| now + SWEEP_EVERY); // No sweep is ever scheduled later than this.
    }

    /// Moves the next sweep to `due`, or cancels it.
    pub(crate) fn set(&mut self, due: Option<Instant>) {
        self.due = due;
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether it is time to sweep. If so, no further sweep is scheduled.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    /// Returns whether a sweep at this time must also retransmit. If so, schedules the next retransmission.
    pub(crate) fn take_repeat(&mut self, now: Instant) -> bool {
        let is_due = self.repeat_at.is_none_or(|due| due <= now);
        if is_due {
            self.repeat_at = Some(now + REPEAT_EVERY);
        }
        is_due
    }

    /// Notes that a sweep has passed all topics.
    pub(crate) fn next_turn(&mut self) {
        self.turn = (self.turn + 1) % TURNS;
    }

    /// Returns whether a topic with so many messages may wait for a later sweep.
    pub(crate) fn may_skip(&self, topic: TopicKey, messages: usize, due_topics: usize) -> bool {
        due_topics >= TURNS_FROM_TOPICS
            && FEW_MESSAGES.contains(&messages)
            && topic.0 % TURNS != self.turn
    }

    fn no_later_than(&mut self, latest: Instant) {
        self.due = Some(self.due.map_or(latest, |due| due.min(latest)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::start;

    #[test]
    fn the_earliest_request_sets_the_time_of_one_sweep() {
        let (mut timer, now) = (SweepTimer::default(), start());
        timer.later(now);
        timer.soon(now);
        timer.later(now);
        let times = [now, now + SWEEP_SOON, now + SWEEP_EVERY];
        assert_eq!(times.map(|time| timer.take_due(time)), [false, true, false]);
    }

    #[test]
    fn not_every_sweep_retransmits() {
        let (mut timer, now) = (SweepTimer::default(), start());
        let times = [now, now + SWEEP_EVERY, now + REPEAT_EVERY];
        assert_eq!(times.map(|time| timer.take_repeat(time)), [true, false, true]);
    }

    #[test]
    fn only_many_small_topics_take_turns_and_each_gets_one() {
        let mut timer = SweepTimer::default();
        let mut checks = [0; 10];
        for _ in 0..TURNS {
            for (key, count) in checks.iter_mut().enumerate() {
                let may_skip = |messages, topics| timer.may_skip(TopicKey(key), messages, topics);
                assert!(!may_skip(0, 1_000) && !may_skip(64, 1_000) && !may_skip(1, 15));
                *count += u32::from(!may_skip(1, 1_000));
            }
            timer.next_turn();
        }
        assert_eq!(checks, [1; 10]);
    }
}
