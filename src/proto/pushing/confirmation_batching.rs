//! Lets the pushes of different clients share one confirmation of a peer.
//!
//! A confirmation wakes two threads on each node. So while the node is busy, a push whose client has sent no other push
//! lately does not request its own confirmation. The next request, or else the peer's next periodic report, covers it.
//! That delays the push's acknowledgement and its answer, but its handler runs at once. From about 1,000 such pushes a second, they
//! also share datagrams.

use std::time::{Duration, Instant};

/// The node is busy if pushes have arrived at shorter intervals than this for a while.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);

/// How far pushes must be ahead of that pace before batching begins. So a short burst is not batched.
const BUSY_LEAD: Duration = Duration::from_secs(1);

/// A client that pushes again within this time may be waiting for each acknowledgement.
const EAGER_WITHIN: Duration = Duration::from_millis(100);

/// How long a batch stays open. The next push then requests a confirmation for the whole batch.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(15);

/// After a batch of this many pushes, the journal lane pauses for [`PAUSE`] after each datagram. A timer adds up to a
/// millisecond.
const PAUSE_FROM: u32 = 14;
const PAUSE: Duration = Duration::from_micros(500);

/// Decides which pushes request a confirmation from peers.
#[derive(Debug, Default)]
pub(crate) struct ConfirmationBatching {
    /// When the pushes so far would have come at the pace of [`BUSY_INTERVAL`].
    paced_until: Option<Instant>,
    /// When the first push arrived that has not requested a confirmation.
    batch_started_at: Option<Instant>,
    /// How many pushes the current batch has.
    batch_size: u32,
    /// Until when the journal lane pauses after each datagram.
    pauses_until: Option<Instant>,
}

impl ConfirmationBatching {
    /// Counts a push, and returns whether it must request a confirmation now. `previous_push_at` is the time of its
    /// client's previous push.
    ///
    /// It must if the node is not busy, if its client may be waiting for each acknowledgement, or if the current batch
    /// has been open too long. With `None`, it always must. The node is busy once `paced_until`, which each push
    /// advances by `BUSY_INTERVAL`, is more than `BUSY_LEAD` ahead of `now`.
    pub(crate) fn must_request(&mut self, previous_push_at: Option<Instant>, now: Instant) -> bool {
        let paced_until = self.paced_until.map_or(now, |until| until.max(now)) + BUSY_INTERVAL;
        self.paced_until = Some(paced_until.min(now + BUSY_LEAD + EAGER_WITHIN));
        let must_request = paced_until <= now + BUSY_LEAD
            || previous_push_at.is_none_or(|at| now < at + EAGER_WITHIN)
            || now >= *self.batch_started_at.get_or_insert(now) + MAX_BATCH_DELAY;
        if must_request {
            self.end_batch(now);
        }
        self.batch_size += 1;
        must_request
    }

    /// Ends the batch if it is too old, because no further push has ended it. Returns true if so: the caller must then
    /// request the confirmation.
    pub(crate) fn take_overdue(&mut self, now: Instant) -> bool {
        let is_overdue = self.batch_started_at.is_some_and(|start| now >= start + MAX_BATCH_DELAY);
        if is_overdue {
            self.end_batch(now);
        }
        is_overdue
    }

    /// Returns whether pushes wait for a later request, which will also cover the operations that are made until then.
    pub(crate) fn has_open_batch(&self) -> bool {
        self.batch_started_at.is_some()
    }

    /// Returns until when a lane that sends operations now should buffer the next ones.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has lanes"))]
    pub(crate) fn pause(&self, now: Instant) -> Option<Instant> {
        self.pauses_until.filter(|until| now < *until).map(|_| now + PAUSE)
    }

    /// Ends the current batch, because a confirmation is requested. A large batch makes the journal lane pause.
    fn end_batch(&mut self, now: Instant) {
        self.batch_started_at = None;
        self.pauses_until =
            (std::mem::take(&mut self.batch_size) >= PAUSE_FROM).then(|| now + MAX_BATCH_DELAY * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of the last 100 of 1,000 pushes ask.
    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn asking(every_ms: u64, clients: u32) -> usize {
        let mut confirmations = ConfirmationBatching::default();
        let start = Instant::now();
        let at = |number| start + Duration::from_millis(every_ms) * number;
        let requests: Vec<_> = (0..1_000)
            .map(|number| confirmations.must_request(Some(at(number)), at(number + clients)))
            .collect();
        requests[900..].iter().filter(|is_request| **is_request).count()
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn the_journal_pauses_only_while_pushes_are_very_dense() {
        for (every_us, pauses) in [(500, true), (4_000, false)] {
            let mut confirmations = ConfirmationBatching::default();
            let start = Instant::now();
            let mut now = start;
            for _ in 0..1_000 {
                now += Duration::from_micros(every_us);
                confirmations.must_request(Some(start), now);
            }
            assert_eq!(confirmations.pause(now).is_some(), pauses);
            assert_eq!(confirmations.pause(now + EAGER_WITHIN), None);
        }
    }

    #[test]
    fn only_frequent_pushes_of_many_clients_share_confirmations() {
        assert_eq!(asking(4, 500), 20);
        assert_eq!(asking(4, 16), 100);
        assert_eq!(asking(20, 500), 100);
    }
}
