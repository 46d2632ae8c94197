//! Decides when a client is asked to confirm what it was sent.
//!
//! The request is a mark: see [`session_socket`](super::websocket::session_socket). A mark that is piggybacked
//! on messages costs nearly nothing. Alone it costs a packet and an extra wakeup of the client. So
//! a mark is piggybacked on the last messages that are expected before its deadline. The estimate
//! assumes that the interval between messages stays the same.

use std::{
    mem,
    time::{Duration, Instant},
};

use super::{Feed, encoding::dialect::POSTMAN_MARK_WITHIN};
use crate::{
    base::clock,
    id::TopicName,
    proto::{Backoff, Batch, Mark, Position},
};

/// The pauses before a mark is repeated.
const REMINDERS: Backoff = Backoff::from_millis(2_000, 25_000);

const HURRIED_MARGIN: Duration = Duration::from_millis(6);

/// The maximum delay of a mark for a client with delayed confirmation, while nobody waits for its acknowledgement.
const DELAYED_MARK_WITHIN: Duration = Duration::from_secs(6);

/// After how many bytes a client with delayed confirmation is asked to confirm promptly. So a reconnect resends little
/// more than this.
const MAX_UNMARKED_BYTES: usize = 16 << 10;

/// How long a client with delayed confirmation confirms promptly after a reconnect. Otherwise resent messages would
/// fill up a connection that keeps breaking.
const PROMPT_AFTER_RESUME: Duration = Duration::from_secs(30);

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
    unmarked_bytes: usize,
    /// From when on the client may confirm late, if it is one that does.
    patient_from: Option<Instant>,
}

impl MarkTimer {
    /// Creates the schedule for a client that connects `now`. Its first messages carry a mark.
    pub(super) fn new(within: Duration, now: Instant) -> Self {
        Self {
            within,
            last_write_at: now.checked_sub(within).unwrap_or(now),
            due: None,
            is_hurried: false,
            unmarked_bytes: 0,
            patient_from: None,
        }
    }

    /// Creates the schedule for a client that confirms late, and lets the core know of that.
    pub(super) fn patient(feed: &Feed, now: Instant) -> Self {
        feed.hub().with(|core, _| core.allow_delayed_confirmation(feed.key()));
        let from = if feed.attached().resumed { now + PROMPT_AFTER_RESUME } else { now };
        Self { patient_from: Some(from), ..Self::new(DELAYED_MARK_WITHIN, now) }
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

    /// Records that messages of so many `bytes` were written, which no mark covers yet.
    pub(super) fn handle_messages(&mut self, bytes: usize, now: Instant) {
        self.last_write_at = now;
        self.due.get_or_insert_with(|| now + self.within);
        self.unmarked_bytes = self.unmarked_bytes.saturating_add(bytes);
        let is_much = self.unmarked_bytes > MAX_UNMARKED_BYTES;
        if self.patient_from.is_some_and(|from| is_much || now < from) {
            self.hurry(POSTMAN_MARK_WITHIN, now);
        }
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
        self.unmarked_bytes = 0;
    }
}

/// The marks of a client that confirms in posts.
///
/// A post may reach a former owner of the session, which ignores it. So the open mark is repeated. No further mark is
/// made until the open one is confirmed.
#[derive(Debug, Default)]
pub(super) struct PostedMarks {
    /// Set if the client confirms late. Any other client gets a mark as soon as none is open.
    timer: Option<MarkTimer>,
    /// True if the timer has asked for a mark that was not made yet.
    is_wanted: bool,
    open: Option<OpenMark>,
}

#[derive(Debug)]
struct OpenMark {
    mark: Mark,
    due: Instant,
    /// How often the mark was repeated.
    repeats: u32,
}

impl PostedMarks {
    pub(super) fn new(feed: &Feed, is_patient: bool) -> Self {
        Self {
            timer: is_patient.then(|| MarkTimer::patient(feed, clock::now())),
            ..Self::default()
        }
    }

    /// Records a batch that is about to be written, and takes its request to hurry.
    pub(super) fn handle_batch(&mut self, batch: &mut Batch, now: Instant) {
        let Some(timer) = &mut self.timer else { return };
        self.is_wanted |= mem::take(&mut batch.hurry);
        if !batch.entries.is_empty() {
            let may_piggyback = now >= timer.earliest_piggyback_at();
            timer.handle_messages(
                batch.entries.iter().map(|entry| entry.message().len()).sum(),
                now,
            );
            // A mark on its own would cost a further poll.
            self.is_wanted |= may_piggyback || timer.is_hurried;
        }
    }

    /// Returns the mark (a request to confirm what was sent) that the client should get now, if any. A new mark comes
    /// with its position in `topic`. Otherwise an unconfirmed mark is repeated when its reminder is due. A repeated
    /// mark has no position, because the client may have a later one.
    pub(super) fn ask(
        &mut self,
        feed: &Feed,
        topic: &TopicName,
    ) -> Option<(Mark, Option<Position>)> {
        let now = clock::now();
        if let Some(timer) = &mut self.timer
            && (self.is_wanted || timer.due().is_some_and(|due| due <= now))
        {
            timer.handle_mark();
            self.is_wanted = true;
        }
        if (self.is_wanted || self.timer.is_none())
            && let Some((mark, position)) = feed.mark(Some(topic))
        {
            self.is_wanted = false;
            let repeats = 0;
            self.plan(mark, repeats);
            return Some((mark, position));
        }
        let OpenMark { mark, repeats, .. } = self.open.take_if(|open| open.due <= now)?;
        if !feed.hub().read(|core| core.is_unconfirmed(feed.key(), mark)) {
            return None;
        }
        self.plan(mark, repeats.saturating_add(1));
        Some((mark, None))
    }

    /// Returns when [`ask`](Self::ask) should make a mark for the messages that have none yet.
    pub(super) fn due(&self) -> Option<Instant> {
        self.timer.as_ref()?.due()
    }

    /// Returns when [`ask`](Self::ask) may repeat a mark.
    pub(super) fn repeat_due(&self) -> Option<Instant> {
        self.open.as_ref().map(|open| open.due)
    }

    fn plan(&mut self, mark: Mark, repeats: u32) {
        self.open = Some(OpenMark { mark, due: clock::now() + REMINDERS.pause(repeats), repeats });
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
            mark_timer.handle_messages(100, now);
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
