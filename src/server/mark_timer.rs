//! Decides when a client is asked to confirm what it was sent.
//!
//! The request is a mark: see [`session_socket`](super::websocket::session_socket). A mark that is piggybacked
//! on messages costs nearly nothing. Alone it costs a packet and an extra wakeup of the client. So
//! a mark is piggybacked on the last messages that are expected before its deadline. The estimate
//! assumes that the interval between messages stays the same.

use std::time::{Duration, Instant};

use super::Feed;
use crate::{
    base::clock,
    id::TopicName,
    proto::{Backoff, Mark, Position},
};

/// The pauses before a mark is repeated.
const REMINDERS: Backoff = Backoff::from_millis(2_000, 25_000);

const HURRIED_MARGIN: Duration = Duration::from_millis(6);

/// When the next mark is due.
#[derive(Debug)]
pub(super) struct MarkTimer {
    /// The maximum delay between a message and the mark that covers it.
    within: Duration,
    /// When messages were last written.
    last_write_at: Instant,
    /// The deadline of the oldest message that no mark covers yet.
    due: Option<Instant>,
    is_hurried: bool,
}

impl MarkTimer {
    /// Creates the schedule for a client that connects `now`. Its first messages carry a mark.
    pub(super) fn new(within: Duration, now: Instant) -> Self {
        Self {
            within,
            last_write_at: now.checked_sub(within).unwrap_or(now),
            due: None,
            is_hurried: false,
        }
    }

    /// Returns the earliest time at which written messages should carry a mark, which asks the client to confirm them.
    /// That saves a separate write for the mark.
    ///
    /// If all earlier messages have a mark, this is after a pause of almost `within`. Otherwise it is halfway from the
    /// last write to the deadline: messages at that pace would next come too late to carry the mark.
    pub(super) fn earliest_piggyback_at(&self) -> Instant {
        // Messages may come a little later than expected.
        let margin = if self.is_hurried { HURRIED_MARGIN } else { self.within / 8 };
        let pause = match self.due {
            None => self.within - margin,
            Some(due) => {
                due.saturating_duration_since(self.last_write_at).saturating_sub(margin) / 2
            }
        };
        self.last_write_at + pause
    }

    /// Returns the deadline for a standalone mark, or `None` if marks cover all written messages.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Records that messages were written, which no mark covers yet.
    pub(super) fn handle_messages(&mut self, now: Instant) {
        self.last_write_at = now;
        self.due.get_or_insert_with(|| now + self.within);
    }

    /// Brings the next mark forward. It is due `within` from now at the latest.
    pub(super) fn hurry(&mut self, within: Duration, now: Instant) {
        self.due = Some(self.due.map_or(now + within, |due| due.min(now + within)));
        self.is_hurried = true;
    }

    /// Records that a mark was written.
    pub(super) fn handle_mark(&mut self) {
        self.due = None;
        self.is_hurried = false;
    }
}

/// Repeats the open mark for a client that confirms in posts. A post may reach a former owner of the session, which
/// ignores it. No further mark is made until the open one is confirmed.
#[derive(Debug, Default)]
pub(super) struct Reminder(Option<OpenMark>);

#[derive(Debug)]
struct OpenMark {
    mark: Mark,
    due: Instant,
    /// How often the mark was repeated.
    repeats: u32,
}

impl Reminder {
    /// Returns the mark (a request to confirm what was sent) that the client should get now, if any. A new mark comes
    /// with its position in `topic`. Otherwise an unconfirmed mark is repeated when its reminder is due. A repeated
    /// mark has no position, because the client may have a later one.
    pub(super) fn ask(
        &mut self,
        feed: &Feed,
        topic: &TopicName,
    ) -> Option<(Mark, Option<Position>)> {
        if let Some((mark, position)) = feed.mark(Some(topic)) {
            let repeats = 0;
            self.plan(mark, repeats);
            return Some((mark, position));
        }
        let OpenMark { mark, repeats, .. } = self.0.take_if(|open| open.due <= clock::now())?;
        if !feed.hub().read(|core| core.is_unconfirmed(feed.key(), mark)) {
            return None;
        }
        self.plan(mark, repeats.saturating_add(1));
        Some((mark, None))
    }

    /// Returns when [`ask`](Self::ask) may repeat a mark.
    pub(super) fn due(&self) -> Option<Instant> {
        self.0.as_ref().map(|open| open.due)
    }

    fn plan(&mut self, mark: Mark, repeats: u32) {
        self.0 = Some(OpenMark { mark, due: clock::now() + REMINDERS.pause(repeats), repeats });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_millis(750);

    /// Writes a message after each of the pauses, in turn, for a minute. Returns how many marks went with
    /// messages, and how many were written alone.
    fn marks(pauses: &[u64]) -> (usize, usize) {
        let begin = crate::base::clock::now();
        let (mut mark_timer, mut now) = (MarkTimer::new(WITHIN, begin), begin);
        let (mut together, mut alone) = (0, 0);
        for pause in pauses.iter().cycle() {
            now += Duration::from_millis(*pause);
            if now > begin + Duration::from_secs(60) {
                return (together, alone);
            }
            if mark_timer.due().is_some_and(|due| due < now) {
                mark_timer.handle_mark();
                alone += 1;
            }
            let is_due = now >= mark_timer.earliest_piggyback_at();
            mark_timer.handle_messages(now);
            if is_due {
                mark_timer.handle_mark();
                together += 1;
            }
        }
        unreachable!("the pauses are repeated for ever")
    }

    #[tokio::test]
    async fn marks_are_piggybacked_on_regular_messages() {
        assert_eq!(marks(&[500]), (60, 0), "one for two messages");
        assert_eq!(marks(&[505, 495, 520, 480]), (60, 0));
        assert_eq!(marks(&[5_000]), (12, 0), "each message on its own");
        let (together, alone) = marks(&[10]);
        assert!((80..=100).contains(&together) && alone == 0, "{together} and {alone}");
    }

    #[tokio::test]
    async fn marks_are_always_sent_and_mostly_piggybacked() {
        let (together, alone) = marks(&[100, 2_000]);
        assert!(alone <= 29 && together <= 29, "{together} and {alone}");
        let (together, alone) = marks(&[20, 900, 300, 10, 700, 50]);
        assert!(alone * 2 <= together && together + alone <= 120, "{together} and {alone}");
    }
}
