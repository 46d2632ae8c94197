//! Decides which operations and reports are sent to peers in the next batch, and not at once.
//!
//! A peer's main cost for a message is the wake-up. So a busy node sends a message at once only to the peers that
//! need it now. Everything else waits for the next *beat*: other peers' messages, progress reports and
//! confirmations. All of that then shares one datagram for each peer.
//!
//! If a peer needs messages of many topics in quick succession, these are [coalesced](Coalescing) for a much shorter
//! time.

use std::time::{Duration, Instant};

use crate::id::{Seq, TopicName};

/// The time between two beats.
const BEAT: Duration = Duration::from_millis(50);

/// A node is busy if it makes operations more often than this. Below that, batches would save little.
const BUSY_EVERY: Duration = Duration::from_millis(10);

/// How far a node must be ahead of that pace to count as busy. A short burst is sent at once.
const BUSY_AHEAD: Duration = Duration::from_secs(1);

/// How many bytes may wait for a beat. A batch of this size is worth a wake-up.
const MAX_WAITING_BYTES: usize = 32 << 10;

/// How long messages are coalesced. A timer adds up to a millisecond.
const COALESCE_FOR: Duration = Duration::from_millis(3);

/// Coalescing begins after this many changes of the topic, with no pause of [`DENSE_WITHIN`] between two messages.
const COALESCE_FROM: u32 = 8;
const DENSE_WITHIN: Duration = Duration::from_millis(2);

/// The batch timer of a node, and the operations and reports that wait for its next beat.
#[derive(Debug, Default)]
pub(crate) struct Batching {
    /// The time from which beats are counted.
    origin: Option<Instant>,
    /// When the operations so far would have been made at the pace of [`BUSY_EVERY`].
    paced_until: Option<Instant>,
    /// When the operations that wait are due, and their size in bytes.
    waiting: Option<(Instant, usize)>,
    /// The earliest time for the next progress reports.
    reports_at: Option<Instant>,
    /// The end of the last operation that set a record or claimed a session. Confirmations name it, so that peers wait
    /// for it.
    pub(crate) urgent: Seq,
}

impl Batching {
    /// Adds a new operation of `bytes` to the batch that is sent at the next timer tick, if the node is busy and the
    /// batch has room. Returns false if the operation must go to all peers now.
    ///
    /// Each operation advances `paced_until` by `BUSY_EVERY`. The node is busy once that is more than `BUSY_AHEAD` in
    /// the future. It is capped at twice that, so that the node soon stops being busy when the load ends.
    pub(crate) fn try_hold(&mut self, bytes: usize, now: Instant) -> bool {
        let paced_until = self.paced_until.map_or(now, |until| until.max(now)) + BUSY_EVERY;
        self.paced_until = Some(paced_until.min(now + BUSY_AHEAD * 2));
        let (due, before) = self.waiting.unwrap_or_else(|| (self.beat_after(now), 0));
        let is_busy = paced_until > now + BUSY_AHEAD;
        let is_held = is_busy && before + bytes < MAX_WAITING_BYTES;
        self.waiting = is_held.then_some((due, before + bytes));
        is_held
    }

    /// Notes that the operations that waited are being sent.
    pub(crate) fn release(&mut self) {
        self.waiting = None;
    }

    /// Takes this beat's permission to build progress reports. Returns false if reports were already built in this
    /// beat.
    pub(crate) fn take_reports(&mut self, now: Instant) -> bool {
        let is_due = self.reports_at.is_none_or(|due| due <= now);
        if is_due {
            self.reports_at = Some(self.beat_after(now));
        }
        is_due
    }

    /// Returns the first beat after `time`.
    pub(crate) fn beat_after(&mut self, time: Instant) -> Instant {
        let origin = *self.origin.get_or_insert(time);
        let into = time.saturating_duration_since(origin).as_nanos() % BEAT.as_nanos();
        time.max(origin) + BEAT - Duration::from_nanos(into as u64)
    }

    /// Returns when the operations that wait are due, if there are any.
    pub(crate) fn operations_due_at(&self) -> Option<Instant> {
        self.waiting.map(|(due, _)| due)
    }

    /// Returns the earliest time for the next progress reports.
    pub(crate) fn reports_at(&self) -> Option<Instant> {
        self.reports_at
    }
}

/// Lets the messages that one peer needs now share a datagram, while they follow each other closely.
///
/// Only changes of the topic count. The messages of one topic may answer each other, and then waiting gains nothing.
#[derive(Debug, Default)]
pub(crate) struct Coalescing {
    /// The time and the topic of the last message.
    last_message: Option<(Instant, TopicName)>,
    /// How often the topic has changed since the last pause, or among the messages that wait.
    topic_switches: u32,
    due: Option<Instant>,
}

impl Coalescing {
    /// Holds a new message if messages of several topics follow each other closely. Returns true if the message waits
    /// until [`due`](Self::due).
    ///
    /// `topic_switches` counts how often the topic has differed from that of the previous message. A pause of
    /// `DENSE_WITHIN` resets it. At `COALESCE_FROM` changes, messages are held for `COALESCE_FOR`.
    pub(crate) fn try_hold(&mut self, topic: &TopicName, now: Instant) -> bool {
        let Some((then, before)) = self.last_message.replace((now, topic.clone())) else {
            return false;
        };
        self.topic_switches = self.topic_switches.saturating_add(u32::from(before != *topic));
        if self.due.is_some() {
            return true;
        }
        if now >= then + DENSE_WITHIN {
            self.topic_switches = 0;
        } else if self.topic_switches >= COALESCE_FROM {
            self.topic_switches = 1;
            self.due = Some(now + COALESCE_FOR);
        }
        self.due.is_some()
    }

    /// Ends the wait of the held messages and returns true, if they are due. Later messages are held too, if this wait
    /// has saved a datagram.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due && std::mem::take(&mut self.topic_switches) > 1 {
            self.due = Some(now + COALESCE_FOR);
        }
        is_due
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn only_a_busy_node_holds_operations_back() {
        for (per_second, is_busy) in [(10, false), (100, false), (500, true)] {
            let (mut batching, start) = (Batching::default(), start());
            let times = (0..per_second).map(|at| start + Duration::from_secs(1) * at / per_second);
            let held: Vec<_> = times.map(|now| batching.try_hold(1, now)).collect();
            assert_eq!([held[9], held[held.len() - 1]], [false, is_busy], "{per_second}");
            assert!(!batching.try_hold(1, start + Duration::from_secs(3)), "it is quiet again");
            assert_eq!(batching.operations_due_at(), None);
        }
    }

    #[test]
    fn only_close_messages_of_several_topics_are_coalesced() {
        for (topics, pause_ms, expected) in [(1, 1, 0), (5, 2, 0), (5, 1, 92)] {
            let mut coalescing = Coalescing::default();
            let mut now = start();
            let mut held = 0;
            for number in 0..100 {
                now += Duration::from_millis(pause_ms);
                coalescing.take_due(now);
                let topic = TopicName::parse(&format!("/{}", number % topics)).unwrap();
                held += u32::from(coalescing.try_hold(&topic, now));
                assert!(coalescing.due().is_none_or(|due| due <= now + COALESCE_FOR));
            }
            assert_eq!(held, expected, "{topics} topics, every {pause_ms} ms");
            assert_eq!(coalescing.take_due(now + COALESCE_FOR), held > 0);
            coalescing.take_due(now + COALESCE_FOR * 2);
            assert_eq!(coalescing.due(), None, "it is quiet again");
        }
    }

    #[test]
    fn a_large_batch_does_not_wait_for_its_beat() {
        let (mut batching, now) = (Batching::default(), start());
        let held: Vec<_> = (0..108).map(|_| batching.try_hold(10 << 10, now)).collect();
        assert_eq!(held[100..], [true, true, true, false, true, true, true, false]);
    }

    #[test]
    fn operations_and_reports_are_due_at_the_same_beat() {
        let (mut batching, start) = (Batching::default(), start());
        assert!(batching.take_reports(start));
        let later = start + BEAT * 3 + BEAT / 3;
        assert!(batching.take_reports(later));
        assert!(!batching.take_reports(later));
        while !batching.try_hold(1, later + BEAT / 3) {}
        assert_eq!(batching.operations_due_at(), Some(start + BEAT * 4));
        assert_eq!(batching.reports_at(), Some(start + BEAT * 4));
    }
}
