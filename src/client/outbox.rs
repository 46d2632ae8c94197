//! Pushes that are not acknowledged yet.
//!
//! Pushes are numbered from 1 under a random run id, and kept until they are acknowledged. They are sent in
//! order, with at most [`WINDOW`](Outbox::WINDOW) of them in flight. On a new connection, and when nothing
//! was acknowledged for a while, they are sent again from the oldest on. A push that was sent keeps its key in a
//! new session too, because the id that its handler sees follows from that key.
//!
//! # Invariants
//!
//! 1. `oldest_number <= next_to_send <= first_never_sent <= end`, where `end` is the number of the next new push.
//! 2. `queue` holds exactly the pushes `oldest_number..end`, in order, and the first was not refused.
//! 3. `resend_at` is set exactly when a push is in flight: `oldest_number < next_to_send`.
//!
//! A push is *settled* once it has a result: it was acknowledged, refused or discarded. Its *serial* names it for the
//! caller who waits for that result, and stays the same when the pushes are renumbered.

use std::{
    collections::VecDeque,
    ops::Range,
    time::{Duration, Instant},
};

use super::{errors::PushError, progress::time_to_send};
use crate::{
    id::PushKey,
    message::Message,
    proto::{Level, dice::Dice, wire::postman::FromClient},
};

/// A number that names a push within this client, and never changes.
pub(super) type PushSerial = u64;

/// The result of a push.
pub(super) type PushResult = (PushSerial, Result<Acknowledgement, PushError>);

/// The queue of pushes that are not acknowledged yet.
#[derive(Debug)]
pub(super) struct Outbox {
    run_id: u64,
    /// The unacknowledged pushes. `None` is one that was refused while earlier ones were still in flight.
    queue: VecDeque<Option<(PushSerial, Message)>>,
    /// The number of the first push in `queue`.
    oldest_number: u64,
    /// The number of the next push to send on this connection.
    next_to_send: u64,
    /// The number of the first push that was never sent on any connection.
    first_never_sent: u64,
    serials: PushSerial,
    /// How long to wait for an acknowledgement.
    ack_interval: Duration,
    /// `ack_interval`, doubled for each retry since the last acknowledgement.
    backoff: Duration,
    /// `backoff`, with some jitter.
    retry_after: Duration,
    /// When the pushes in flight are sent again, unless they are acknowledged first.
    resend_at: Option<Instant>,
    settled: VecDeque<PushResult>,
}

impl Outbox {
    /// How many pushes may be in flight.
    pub(super) const WINDOW: u64 = 32;

    /// The longest wait for an acknowledgement before pushes are sent again.
    pub(super) const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

    /// Creates an empty outbox, whose pushes are numbered from 1. A push is resent if it has no acknowledgement after
    /// `ack_interval`.
    pub(super) fn new(ack_interval: Duration, dice: &mut Dice) -> Self {
        Self {
            run_id: dice.roll(),
            queue: VecDeque::new(),
            oldest_number: 1,
            next_to_send: 1,
            first_never_sent: 1,
            serials: 0,
            ack_interval,
            backoff: ack_interval,
            retry_after: ack_interval,
            resend_at: None,
            settled: VecDeque::new(),
        }
    }

    /// Queues `message`.
    pub(super) fn push(&mut self, message: Message) -> PushSerial {
        self.serials += 1;
        self.queue.push_back(Some((self.serials, message)));
        self.check_invariants();
        self.serials
    }

    /// Handles a new connection to the same session, or the end of a post: all pushes are sent again.
    pub(super) fn handle_connected(&mut self) {
        self.reset_backoff();
        self.rewind();
        self.check_invariants();
    }

    /// Prepares to send all unacknowledged pushes again, in a new session.
    ///
    /// If none of them was ever sent, they are renumbered from 1 under a new random `run_id`. Otherwise they keep their
    /// keys, because the old session may have handled one of them.
    pub(super) fn handle_new_session(&mut self, dice: &mut Dice) {
        if self.first_never_sent == self.oldest_number {
            self.run_id = dice.roll();
            self.queue.retain(Option::is_some);
            self.oldest_number = 1;
            self.first_never_sent = 1;
        }
        self.reset_backoff();
        self.rewind();
        self.check_invariants();
    }

    /// Fails the queued pushes in the range `serials` with `PushError::UserChanged`. The range counts this client's
    /// pushes from 0, whereas a push's own serial number counts from 1.
    pub(super) fn discard_writes(&mut self, serials: Range<PushSerial>, now: Instant) {
        for push in &mut self.queue {
            if let Some((serial, _)) = push.take_if(|(serial, _)| serials.contains(&(*serial - 1)))
            {
                self.settled.push_back((serial, Err(PushError::UserChanged)));
            }
        }
        self.pop_empty_slots(now);
        self.first_never_sent = self.first_never_sent.max(self.next_to_send);
        self.check_invariants();
    }

    /// Returns how many pushes were made.
    pub(super) const fn serials(&self) -> PushSerial {
        self.serials
    }

    /// Returns the pushes that are not acknowledged.
    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.queue.iter().flatten().map(|(_, message)| message)
    }

    /// Returns the serial of the first push that is not sent on this connection. That push may not be made yet.
    pub(super) fn first_unsent(&self) -> PushSerial {
        self.unsent().next().map_or(self.serials + 1, |(serial, _)| *serial)
    }

    /// Returns the pushes that are not sent on this connection, in their order.
    pub(super) fn unsent(&self) -> impl Iterator<Item = &(PushSerial, Message)> {
        let sent =
            self.queue_index(self.next_to_send).expect("the cursor is not before the oldest push");
        self.queue.range(sent..).flatten()
    }

    /// Handles an acknowledgement: a node has stored this push and all before it.
    pub(super) fn handle_acknowledged(
        &mut self,
        key: &PushKey,
        acknowledgement: Acknowledgement,
        now: Instant,
    ) {
        let Some(number) = self.number(key).filter(|&number| number < self.first_never_sent) else {
            return;
        };
        while self.oldest_number <= number {
            if let Some((serial, _)) = self.queue.pop_front().flatten() {
                self.settled.push_back((serial, Ok(acknowledgement)));
            }
            self.handle_first_settled(now);
        }
        self.pop_empty_slots(now);
        self.check_invariants();
    }

    /// Handles a refusal: a node will never accept this push.
    pub(super) fn handle_refused(&mut self, key: &PushKey, reason: String, now: Instant) {
        let Some(number) = self.number(key).filter(|&number| number < self.first_never_sent) else {
            return;
        };
        let Some(push) = self.queue_index(number).and_then(|at| self.queue[at].take()) else {
            return;
        };
        self.settled.push_back((push.0, Err(PushError::Refused { reason })));
        self.pop_empty_slots(now);
        self.check_invariants();
    }

    /// Resends the pushes in flight if their acknowledgement is overdue, and doubles the wait for the next one.
    pub(super) fn handle_timeout(&mut self, dice: &mut Dice, now: Instant) {
        if self.resend_at.is_some_and(|due| due <= now) {
            self.rewind();
            self.backoff = (self.backoff * 2).min(Self::MAX_RETRY_AFTER).max(self.ack_interval);
            self.retry_after = (self.backoff + dice.shorten(self.backoff)) / 2;
        }
        self.check_invariants();
    }

    /// Returns the next push to send, and starts the resend timer if it is not running. Returns `None` if all are sent,
    /// or if `WINDOW` pushes await their acknowledgement. Skips the empty slots that refused pushes have left.
    pub(super) fn poll_transmit(&mut self, now: Instant) -> Option<FromClient> {
        while self.next_to_send < self.oldest_number + Self::WINDOW {
            let number = self.next_to_send;
            let push = self.queue.get(self.queue_index(number)?)?.clone();
            self.next_to_send += 1;
            self.first_never_sent = self.first_never_sent.max(self.next_to_send);
            self.resend_at = self.resend_at.or_else(|| Some(self.next_due(now)));
            self.check_invariants();
            if let Some((_, message)) = push {
                let key = PushKey::Counted { epoch: self.run_id, number };
                return Some(FromClient::Push { key, message, was: Vec::new() });
            }
        }
        None
    }

    /// Returns the result of the next push that has one.
    pub(super) fn poll_settled(&mut self) -> Option<PushResult> {
        self.settled.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.resend_at
    }

    /// Returns the number of the push with this key, if the key has the current run id.
    fn number(&self, key: &PushKey) -> Option<u64> {
        match *key {
            PushKey::Counted { epoch: run_id, number } if run_id == self.run_id => Some(number),
            _ => None,
        }
    }

    /// Returns until when the oldest push must be acknowledged.
    fn next_due(&self, now: Instant) -> Instant {
        let oldest = self.queue.front().and_then(Option::as_ref);
        now + self.retry_after + time_to_send(oldest.map_or(0, |(_, message)| message.len()))
    }

    fn queue_index(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.oldest_number)?).ok()
    }

    /// Moves on to the next push, after the first was settled and removed from the queue.
    fn handle_first_settled(&mut self, now: Instant) {
        self.oldest_number += 1;
        self.next_to_send = self.next_to_send.max(self.oldest_number);
        self.reset_backoff();
        self.resend_at = (self.oldest_number < self.next_to_send).then(|| self.next_due(now));
    }

    fn pop_empty_slots(&mut self, now: Instant) {
        while let Some(None) = self.queue.front() {
            self.queue.pop_front();
            self.handle_first_settled(now);
        }
    }

    /// Resets the acknowledgement timeout to its initial value.
    fn reset_backoff(&mut self) {
        self.backoff = self.ack_interval;
        self.retry_after = self.ack_interval;
    }

    fn rewind(&mut self) {
        self.next_to_send = self.oldest_number;
        self.resend_at = None;
    }

    fn check_invariants(&self) {
        debug_assert!(self.oldest_number <= self.next_to_send);
        debug_assert!(self.next_to_send <= self.first_never_sent);
        debug_assert!(self.first_never_sent <= self.oldest_number + self.queue.len() as u64);
        debug_assert!(!matches!(self.queue.front(), Some(None)));
        debug_assert_eq!(self.resend_at.is_some(), self.oldest_number < self.next_to_send);
    }
}

/// The acknowledgement of a push: the cluster has stored it, and the client need not send it again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Acknowledgement {
    /// The push's storage level. It may be lower than the cluster is configured for, if too few
    /// nodes are reachable.
    pub level: Level,
    /// How many nodes have it, including the one that acknowledges it.
    pub nodes: usize,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Level;

    const INTERVAL: Duration = Duration::from_secs(5);

    const STORED: Acknowledgement = Acknowledgement { level: Level::Replicated, nodes: 2 };

    struct World {
        outbox: Outbox,
        dice: Dice,
        now: Instant,
    }

    impl World {
        fn new(pushes: u64) -> Self {
            let mut dice = Dice::new(7);
            let mut outbox = Outbox::new(INTERVAL, &mut dice);
            for push in 1..=pushes {
                assert_eq!(outbox.push(push.to_string().into()), push);
            }
            Self { outbox, dice, now: crate::base::clock::now() }
        }

        /// Returns the numbers and the texts of the pushes to send.
        fn sent(&mut self) -> Vec<(u64, String)> {
            let mut sent = Vec::new();
            while let Some(said) = self.outbox.poll_transmit(self.now) {
                let FromClient::Push { key, message, .. } = said else { panic!("{said:?}") };
                let PushKey::Counted { epoch: run_id, number } = key else { panic!("{key:?}") };
                assert_eq!(run_id, self.outbox.run_id);
                sent.push((number, message.as_text().unwrap().to_owned()));
            }
            sent
        }

        fn numbers(&mut self) -> Vec<u64> {
            self.sent().into_iter().map(|(number, _)| number).collect()
        }

        fn key(&self, number: u64) -> PushKey {
            PushKey::Counted { epoch: self.outbox.run_id, number }
        }

        fn acknowledge(&mut self, number: u64) {
            self.outbox.handle_acknowledged(&self.key(number), STORED, self.now);
        }

        fn refuse(&mut self, number: u64) {
            self.outbox.handle_refused(&self.key(number), "no".to_owned(), self.now);
        }

        fn settled(&mut self) -> Vec<(PushSerial, bool)> {
            let settled = std::iter::from_fn(|| self.outbox.poll_settled());
            settled.map(|(serial, result)| (serial, result.is_ok())).collect()
        }

        /// Lets time pass until pushes are to be sent again. Returns how long that is.
        fn wait(&mut self) -> Duration {
            let due = self.outbox.poll_timeout().expect("a push is in flight");
            let waited = due - self.now;
            self.now = due;
            self.outbox.handle_timeout(&mut self.dice, self.now);
            waited
        }
    }

    #[test]
    fn acknowledgements_make_room_for_more_pushes_in_flight() {
        let mut world = World::new(40);
        assert_eq!(world.numbers(), Vec::from_iter(1..=32));
        world.acknowledge(3);
        world.acknowledge(2);
        assert_eq!(world.settled(), [(1, true), (2, true), (3, true)]);
        assert_eq!(world.numbers(), [33, 34, 35]);
        world.acknowledge(36);
        assert_eq!(world.settled(), [], "36 was never sent");
        world.acknowledge(35);
        assert_eq!(world.settled().len(), 32);
        assert_eq!(world.numbers(), Vec::from_iter(36..=40));
        world.acknowledge(40);
        assert_eq!(world.outbox.poll_timeout(), None);
    }

    #[test]
    fn unacknowledged_pushes_are_sent_again_on_a_new_connection() {
        let mut world = World::new(3);
        assert_eq!(world.numbers(), [1, 2, 3]);
        world.acknowledge(1);
        world.outbox.handle_connected();
        world.acknowledge(2);
        assert_eq!(world.sent(), [(3, "3".to_owned())]);
        world.outbox.handle_connected();
        world.acknowledge(3);
        assert_eq!(world.settled(), [(1, true), (2, true), (3, true)]);
    }

    #[test]
    fn unacknowledged_pushes_are_sent_again_with_growing_waits() {
        let mut world = World::new(2);
        assert_eq!(world.numbers(), [1, 2]);
        assert_eq!(world.wait(), INTERVAL);
        for doubled in 1..8 {
            assert_eq!(world.numbers(), [1, 2]);
            let longest = (INTERVAL * (1 << doubled)).min(Outbox::MAX_RETRY_AFTER);
            let waited = world.wait();
            assert!((longest * 3 / 4..longest).contains(&waited), "{waited:?} of {longest:?}");
        }
        assert_eq!(world.numbers(), [1, 2]);
        world.acknowledge(1);
        assert_eq!(world.wait(), INTERVAL);
        assert_eq!(world.numbers(), [2]);
    }

    #[test]
    fn a_long_push_gets_time_to_arrive() {
        let mut world = World::new(1);
        world.outbox.push("x".repeat(400_000).into());
        world.numbers();
        world.acknowledge(1);
        assert_eq!(world.wait(), INTERVAL + Duration::from_secs(100));
    }

    #[test]
    fn a_push_that_was_sent_keeps_its_key_in_a_new_session() {
        let mut world = World::new(2);
        world.numbers();
        world.acknowledge(1);
        let key = world.key(2);
        world.outbox.handle_new_session(&mut world.dice);
        assert_eq!((world.numbers(), world.key(2)), (vec![2], key.clone()));
        world.acknowledge(2);
        world.outbox.push("3".into());
        world.outbox.handle_new_session(&mut world.dice);
        assert_eq!(world.sent(), [(1, "3".to_owned())]);
        assert_ne!(world.key(2), key, "no key is used twice");
    }

    #[test]
    fn a_refused_push_is_not_sent_again() {
        let mut world = World::new(4);
        world.numbers();
        world.refuse(2);
        world.refuse(2);
        world.refuse(9);
        assert_eq!(world.settled(), [(2, false)]);
        world.outbox.handle_connected();
        assert_eq!(world.numbers(), [1, 3, 4]);
        world.acknowledge(1);
        world.outbox.handle_new_session(&mut world.dice);
        assert_eq!(world.sent(), [(3, "3".to_owned()), (4, "4".to_owned())]);
        world.refuse(3);
        world.acknowledge(4);
        assert_eq!(world.settled(), [(1, true), (3, false), (4, true)]);
        assert_eq!(world.outbox.poll_timeout(), None);
    }
}
