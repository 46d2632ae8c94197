//! The time of a message, which decides its place in a history on every node.
//!
//! This is a hybrid logical clock for each topic. A message gets the time of day, unless its node keeps a message
//! of the topic with a later time. Then it gets that time, plus what has elapsed since. So an answer comes after its
//! question, whatever the clocks say. A clock that is years ahead only shifts the topic's times: they advance at the
//! right pace, and still order what is published on both sides of a partition.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Seq},
    message::Message,
};

/// How many low bits of a time come from its node's id, so that two nodes hardly ever make the same time.
const NODE_BITS: u32 = 10;

/// The time of a message: microseconds since 1970, followed by some bits of its node's id.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct Time(u64);

impl Time {
    /// The time of a message from an old store. It gets a time when it arrives.
    pub const NONE: Self = Self(0);

    /// Creates a time from its bits.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the earliest time at a time of day.
    pub(super) fn of(since_1970: Duration) -> Self {
        Self::NONE.next(Duration::ZERO, since_1970, NodeId::from_bits(0))
    }

    /// Sets this time as the publication time of `message`, for the operation that publishes it.
    pub fn stamp(self, mut message: Message) -> Message {
        message.time = self.0;
        message
    }

    /// Returns the time for a new message of `node`. `self` is the topic's latest time, and `elapsed` its age.
    ///
    /// The result is the wall clock (`since_1970`) in microseconds, but at least the latest time plus its age, so times
    /// always rise. The low `NODE_BITS` come from the node's id, so that two nodes hardly ever make the same time.
    pub(super) fn next(self, elapsed: Duration, since_1970: Duration, node: NodeId) -> Self {
        let latest_micros = u128::from(self.0 >> NODE_BITS);
        let micros = (latest_micros + elapsed.as_micros().max(1)).max(since_1970.as_micros());
        // Half of all times stay free, so that even a clock that is far ahead leaves room for later messages.
        let micros = micros.min(u128::from(u64::MAX >> NODE_BITS >> 1).max(latest_micros + 1));
        let time = (micros << NODE_BITS) + u128::from(node.to_bits() % (1 << NODE_BITS));
        Self(u64::try_from(time).unwrap_or(u64::MAX))
    }

    /// Returns the time of day, as the time since 1970.
    pub(crate) fn since_1970(self) -> Duration {
        self.distance(Self::NONE)
    }

    /// Returns how far two times are apart.
    pub(super) fn distance(self, other: Self) -> Duration {
        Duration::from_micros(self.0.abs_diff(other.0) >> NODE_BITS)
    }

    /// Returns the time as a number in a [`Position`](super::Position).
    pub(super) fn seq(self) -> Seq {
        Seq::new(self.0)
    }
}

/// Converts instants to the time of day.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Calendar(Option<(Instant, Duration)>);

impl Calendar {
    pub(super) fn set(&mut self, since_1970: Duration, now: Instant) {
        self.0 = Some((now, since_1970));
    }

    /// Returns the time since 1970, if it was set.
    pub(super) fn at(&self, now: Instant) -> Option<Duration> {
        let (then, since_1970) = self.0?;
        Some(since_1970.saturating_add(now.saturating_duration_since(then)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: Duration = Duration::from_secs(1_800_000_000);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_answer_comes_after_its_question_whatever_the_clocks_say() {
        let [low, high] = [1, 1_000].map(NodeId::from_bits);
        for clocks in [[TODAY, TODAY], [TODAY, Duration::ZERO], [Duration::MAX, TODAY]] {
            let question = Time::NONE.next(Duration::ZERO, clocks[0], high);
            assert!(question.next(Duration::ZERO, clocks[1], low) > question, "{clocks:?}");
        }
    }

    #[test]
    fn after_a_clock_that_was_years_ahead_later_messages_still_get_later_times() {
        let [low, high] = [1, 1_000].map(NodeId::from_bits);
        let wrong = Time::NONE.next(Duration::ZERO, TODAY * 2, low);
        let mut busy_side = wrong.next(SECOND, TODAY, high);
        (0..100).for_each(|_| busy_side = busy_side.next(Duration::ZERO, TODAY, high));
        assert!(wrong.next(2 * SECOND, TODAY, low) > busy_side);
    }
}
