//! The flight recorder of a node: what happened to its sessions recently, and which messages they were
//! given.
//!
//! As long as a node keeps a message, its replica explains what became of the message for a session.
//! Afterwards, only this record does: a session joined after the message, left before it, or was
//! notified that it is gone. There are two rings, so that the many deliveries do not push out the events
//! of sessions. The recorder is always on, because nobody knows beforehand what must be explained later.
//!
//! # Invariants
//!
//! 1. Neither ring holds more than its limit.
//! 2. The ring of sessions has all joins, leaves and gaps that this node heard of since
//!    [`since`](FlightRecorder::since).

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::{
    id::{MessageId, NodeId, Seq, SessionId, TopicName},
    proto::{Gap, Position, What},
};

/// How much the flight recorder remembers. At a limit, the oldest entry is forgotten.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(
    clippy::exhaustive_structs,
    reason = "every value is valid, and a new limit breaks no caller"
)]
pub struct FlightLimits {
    /// How many session events are kept: connects, disconnects, joins, leaves, gaps and closes. An
    /// event takes about 100 bytes. Defaults to 32,768.
    pub sessions: usize,
    /// How many deliveries and client confirmations are kept. Each takes 48 bytes. Defaults to
    /// 65,536.
    pub deliveries: usize,
}

impl Default for FlightLimits {
    fn default() -> Self {
        Self { sessions: 32_768, deliveries: 65_536 }
    }
}

/// An event of a session, with its time.
#[derive(Debug)]
pub(in crate::proto) struct TimedEvent {
    pub(in crate::proto) session: SessionId,
    pub(in crate::proto) at: Instant,
    pub(in crate::proto) happened: SessionEvent,
}

const _: () = assert!(size_of::<TimedEvent>() <= 64);

/// Counters of the messages that sessions were given.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Deliveries {
    /// Messages that were handed to connections.
    pub given: u64,
    /// The given messages that a filter withheld.
    pub withheld: u64,
    /// The given messages that clients have confirmed.
    pub confirmed: u64,
    /// How often a client was notified of a gap.
    pub gaps: u64,
    /// How often a connected client was too slow, and was notified of a gap or disconnected.
    pub slow: u64,
    /// Fleeting messages for connected clients.
    pub fleeting: u64,
    /// Fleeting messages that were replaced or dropped while they waited for a client or a peer.
    pub fleeting_dropped: u64,
}

/// The flight recorder.
#[derive(Debug, Default)]
pub(in crate::proto) struct FlightRecorder {
    limits: FlightLimits,
    /// The time of the event that is being recorded. The field `began` holds the time of the first event.
    now: Option<Instant>,
    began: Option<Instant>,
    /// The microseconds from `began` to `now`, once a delivery has needed them.
    micros: Option<u64>,
    sessions: VecDeque<TimedEvent>,
    deliveries: VecDeque<Delivery>,
    /// The time since which the record of joins, leaves and gaps is complete. `None` if it always was.
    complete_since: Option<Instant>,
    /// The time of the newest delivery that was evicted from the ring, in microseconds since `began`.
    forgotten: Option<u64>,
    /// The same time for the newest evicted delivery that a filter withheld.
    evicted_withheld_micros: Option<u64>,
    /// The counters. They do not change while `is_counting` is false.
    pub(in crate::proto) counted: Deliveries,
    pub(in crate::proto) is_counting: bool,
}

impl FlightRecorder {
    pub(in crate::proto) fn new(limits: FlightLimits) -> Self {
        Self { limits, is_counting: true, ..Self::default() }
    }

    /// Sets the time of the entries that follow.
    pub(in crate::proto) fn set_now(&mut self, now: Instant) {
        self.now = Some(now);
        self.micros = None;
        self.began.get_or_insert(now);
    }

    /// Records an event of a session in a bounded ring, and counts it if it is a gap. Nothing is recorded until the
    /// recorder has been given a time. If an old event is evicted, the record is complete only since that event.
    pub(in crate::proto) fn record(&mut self, session: SessionId, happened: SessionEvent) {
        if self.is_counting && matches!(happened, SessionEvent::Gap(_)) {
            self.counted.gaps += 1;
        }
        let Some(at) = self.now else { return };
        let event = TimedEvent { session, at, happened };
        if let Some(forgotten) = push_bounded(&mut self.sessions, self.limits.sessions, event) {
            self.complete_since = Some(forgotten.at);
        }
    }

    /// Records that these messages were handed to a session's connection now. `mark` holds the number of the
    /// connection, and that of the last mark (a numbered point that the client confirms) before the messages.
    pub(in crate::proto) fn give(
        &mut self,
        session: SessionId,
        mark: (u64, u64),
        messages: impl ExactSizeIterator<Item = MessageId>,
    ) {
        let at = self.micros();
        self.record_given_at(session, mark, messages.map(|id| (id, at)));
    }

    /// Records and counts messages that were handed to a session's connection, each with its time in microseconds since
    /// the recorder began. `mark` holds the number of the connection, and that of the last mark (a numbered point that
    /// the client confirms) before the messages.
    pub(in crate::proto) fn record_given_at(
        &mut self,
        session: SessionId,
        mark: (u64, u64),
        messages: impl ExactSizeIterator<Item = (MessageId, u64)>,
    ) {
        if self.is_counting {
            self.counted.given += messages.len() as u64;
        }
        for (id, at) in messages {
            self.record_delivery(Delivery::new(DeliveryKind::Given, session, id, mark, at));
        }
    }

    /// Records and counts messages that a delivery filter withheld from a session. The client never confirms them, so
    /// their entries have `(0, 0)` instead of the numbers of a connection and a confirmation mark.
    pub(in crate::proto) fn withhold(
        &mut self,
        session: SessionId,
        messages: impl ExactSizeIterator<Item = MessageId>,
    ) {
        if self.is_counting {
            self.counted.withheld += messages.len() as u64;
        }
        let at = self.micros();
        for id in messages {
            self.record_delivery(Delivery::new(DeliveryKind::Withheld, session, id, (0, 0), at));
        }
    }

    /// Records that a session's client has confirmed a mark: it has everything written before that point. `mark` holds
    /// the numbers of the connection and of the mark, and `messages` counts the newly confirmed messages. The entry is
    /// about no single message, so it gets a dummy id.
    pub(in crate::proto) fn confirm(
        &mut self,
        session: SessionId,
        mark: (u64, u64),
        messages: u64,
    ) {
        if self.is_counting {
            self.counted.confirmed += messages;
        }
        let at = self.micros();
        let dummy_id = MessageId::new(NodeId::from_bits(0), Seq::FIRST);
        self.record_delivery(Delivery::new(DeliveryKind::Confirmed, session, dummy_id, mark, at));
    }

    /// Counts a connected client that read so slowly that the log dropped its unread messages.
    pub(in crate::proto) fn overtake(&mut self) {
        self.counted.slow += u64::from(self.is_counting);
    }

    /// Appends a delivery to the bounded ring. If that evicts an entry, its time is kept in `forgotten`, and also in
    /// `evicted_withheld_micros` if a filter had withheld it. These times show from when on the record is complete.
    fn record_delivery(&mut self, delivery: Delivery) {
        let forgotten = push_bounded(&mut self.deliveries, self.limits.deliveries, delivery);
        if let Some(forgotten) = forgotten.filter(|_| self.began.is_some()) {
            let at = Some(forgotten.at_micros);
            // Lent readers are recorded late, so the ring is not in the order of time.
            self.forgotten = self.forgotten.max(at);
            if forgotten.is(DeliveryKind::Withheld) {
                self.evicted_withheld_micros = at;
            }
        }
    }

    /// Records that events were missed, so the record is complete only from now on.
    pub(in crate::proto) fn handle_missed(&mut self) {
        self.complete_since = self.now;
    }

    /// Returns whether the recorder has every join, leave and gap that this node heard of since `then`.
    pub(in crate::proto) fn covers(&self, then: Instant) -> bool {
        self.complete_since.is_none_or(|since| since < then)
    }

    /// Returns whether the recorder still has every delivery to this node's sessions since `then`.
    pub(in crate::proto) fn remembers_deliveries_since(&self, then: Instant) -> bool {
        self.forgotten.and_then(|time| self.instant(time)).is_none_or(|forgotten| forgotten < then)
    }

    /// Returns whether the recorder still has every message withheld from this node's sessions
    /// since `then`. `None` means since the start.
    pub(in crate::proto) fn covers_withheld(&self, then: Option<Instant>) -> bool {
        let forgotten = self.evicted_withheld_micros.and_then(|time| self.instant(time));
        forgotten.is_none_or(|forgotten| then.is_some_and(|then| forgotten < then))
    }

    /// Returns the time since when all joins, leaves and gaps are remembered.
    pub(in crate::proto) fn since(&self) -> Option<Instant> {
        self.complete_since.or(self.began)
    }

    /// Returns the events of a session, the oldest first.
    pub(in crate::proto) fn of(&self, session: SessionId) -> impl Iterator<Item = &TimedEvent> {
        self.sessions.iter().filter(move |delivery| delivery.session == session)
    }

    /// Returns when a session's connection was last given a message, and when its client confirmed it.
    pub(in crate::proto) fn delivered(
        &self,
        session: SessionId,
        id: MessageId,
    ) -> Option<Delivered> {
        let (delivery, confirmed) = Delivery::find(self.deliveries.iter().rev(), session, id)?;
        Some(Delivered {
            given: self.instant(delivery.at_micros)?,
            confirmed: confirmed.and_then(|at| self.instant(at)),
            is_withheld: delivery.is(DeliveryKind::Withheld),
        })
    }

    /// Counts fleeting messages.
    pub(in crate::proto) fn count_fleeting(&mut self, given: u64, dropped: u64) {
        if self.is_counting {
            self.counted.fleeting += given;
            self.counted.fleeting_dropped += dropped;
        }
    }

    /// Returns how many events of sessions and how many deliveries are remembered.
    pub(in crate::proto) fn lengths(&self) -> (usize, usize) {
        (self.sessions.len(), self.deliveries.len())
    }

    /// Returns the time of the current event, in microseconds since the first one.
    pub(in crate::proto) fn micros(&mut self) -> u64 {
        *self.micros.get_or_insert_with(|| {
            self.now.zip(self.began).map_or(0, |(now, began)| (now - began).as_micros() as u64)
        })
    }

    fn instant(&self, micros: u64) -> Option<Instant> {
        Some(self.began? + Duration::from_micros(micros))
    }
}

/// The delivery of a message to a session.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::proto) struct Delivered {
    /// When the message was handed to the connection.
    pub(in crate::proto) given: Instant,
    /// When the client confirmed the message, if it has.
    pub(in crate::proto) confirmed: Option<Instant>,
    /// True if a filter withheld the message.
    pub(in crate::proto) is_withheld: bool,
}

/// A delivery to a session, or a confirmation of its client, in 48 bytes.
#[derive(Clone, Copy, Debug)]
struct Delivery {
    session: SessionId,
    /// The message that was given. A confirmation has a meaningless id here.
    message: MessageId,
    at_micros: u64,
    /// The number of the session's connection, cut to 32 bits.
    attachment: u32,
    /// The kind in the upper bits, and below it the number of a mark. For a message, that is the
    /// last mark before it.
    kind_and_mark: u32,
}

/// How many bits of a mark's number are kept.
const MARK_BITS: u32 = 30;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum DeliveryKind {
    Given,
    Confirmed,
    Withheld,
}

const _: () = assert!(size_of::<Delivery>() <= 48);

impl Delivery {
    /// Creates a compact entry. `attachment` is the number of the session's connection, and `mark` that of a point
    /// which the client confirms. To save memory, both are truncated, and `kind` is packed into the bits above the
    /// mark.
    fn new(
        kind: DeliveryKind,
        session: SessionId,
        message: MessageId,
        (attachment, mark): (u64, u64),
        at_micros: u64,
    ) -> Self {
        let kind_and_mark = (mark as u32 & ((1 << MARK_BITS) - 1)) | (kind as u32) << MARK_BITS;
        Self { session, message, at_micros, attachment: attachment as u32, kind_and_mark }
    }

    fn mark(&self) -> u32 {
        self.kind_and_mark & ((1 << MARK_BITS) - 1)
    }

    fn is(&self, kind: DeliveryKind) -> bool {
        self.kind_and_mark >> MARK_BITS == kind as u32
    }

    /// Searches the entries, newest first, for the last delivery of a message to a session. Returns it with the time of
    /// the client's confirmation in microseconds, if there was one.
    ///
    /// A client confirms numbered marks between the messages, in order. So the message counts as confirmed by the
    /// earliest confirmation of a later mark on the same connection (`attachment`).
    fn find<'a>(
        newest_first: impl Iterator<Item = &'a Self>,
        session: SessionId,
        message: MessageId,
    ) -> Option<(&'a Self, Option<u64>)> {
        let mut confirmations = Vec::new();
        for delivery in newest_first.filter(|event| event.session == session) {
            if delivery.is(DeliveryKind::Confirmed) {
                confirmations.push(delivery);
            } else if delivery.message == message {
                let confirmed = confirmations.iter().rev().find(|later: &&&Self| {
                    later.attachment == delivery.attachment && later.mark() > delivery.mark()
                });
                return Some((delivery, confirmed.map(|later| later.at_micros)));
            }
        }
        None
    }
}

/// An event of a session. Joins, leaves and gaps keep their positions, because they become a [`What`] only
/// in relation to one message.
#[derive(Debug)]
pub(in crate::proto) enum SessionEvent {
    /// An event that means the same for every message.
    Step(What),
    /// The session joined a topic.
    Joined {
        topic: TopicName,
        /// The position at which it began. `None` if this node learned of the membership only later.
        from: Option<Box<Position>>,
    },
    /// The session left a topic.
    Left {
        topic: TopicName,
        /// The session still gets what lies before this position.
        until: Box<Position>,
    },
    /// The session's connection was notified of a gap.
    Gap(Box<Gap>),
}

const _: () = assert!(size_of::<SessionEvent>() <= 32);

/// Adds an item to a ring of at most `limit` items. Returns the evicted item, which is the new one
/// if the limit is zero.
fn push_bounded<T>(ring: &mut VecDeque<T>, limit: usize, item: T) -> Option<T> {
    if limit == 0 {
        return Some(item);
    }
    let oldest = if ring.len() == limit { ring.pop_front() } else { None };
    ring.push_back(item);
    oldest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, Seq},
        proto::Position,
    };

    fn session(number: u128) -> SessionId {
        SessionId::from_bits(number)
    }

    fn id(seq: u64) -> MessageId {
        MessageId::new(NodeId::from_bits(1), Seq::new(seq))
    }

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn flight(sessions: usize, deliveries: usize) -> (FlightRecorder, Instant) {
        let (mut flight, now) =
            (FlightRecorder::new(FlightLimits { sessions, deliveries }), Instant::now());
        flight.set_now(now);
        (flight, now)
    }

    fn joined() -> SessionEvent {
        let topic = TopicName::parse("/a").unwrap();
        SessionEvent::Joined { topic, from: Some(Box::new(Position::new())) }
    }

    #[test]
    fn deliveries_do_not_push_out_events_of_sessions() {
        let (mut flight, now) = flight(2, 100);
        flight.record(session(1), joined());
        flight.give(session(1), (1, 0), (0..1_000).map(id).collect::<Vec<_>>().into_iter());
        assert_eq!(flight.lengths(), (1, 100));
        assert!(flight.covers(now));
        assert_eq!(flight.of(session(1)).count(), 1);
        assert!(flight.delivered(session(1), id(899)).is_none());
        assert!(flight.delivered(session(1), id(900)).is_some());
    }

    #[test]
    fn the_recorder_reports_since_when_it_has_every_session_event() {
        let (mut flight, begin) = flight(2, 0);
        let at = |second| begin + Duration::from_secs(second);
        for second in 0..4 {
            flight.set_now(at(second));
            flight.record(session(second.into()), joined());
        }
        assert!(!flight.covers(at(1)));
        assert!(flight.covers(at(2)));
        flight.set_now(at(5));
        flight.handle_missed();
        assert!(!flight.covers(at(5)));
        assert!(flight.covers(at(6)));
        assert_eq!(flight.since(), Some(at(5)));
        let (mut nothing, now) = self::flight(0, 0);
        nothing.record(session(1), joined());
        assert!(!nothing.covers(now));
    }

    #[test]
    fn the_first_mark_after_a_message_confirms_it() {
        let (mut flight, begin) = flight(0, 100);
        let at = |milli| begin + Duration::from_millis(milli);
        let later = |flight: &mut FlightRecorder, milli| flight.set_now(at(milli));
        flight.give(session(1), (1, 0), [id(0)].into_iter());
        later(&mut flight, 1);
        flight.give(session(1), (1, 1), [id(1)].into_iter());
        flight.give(session(2), (2, 0), [id(1)].into_iter());
        later(&mut flight, 2);
        flight.confirm(session(1), (1, 1), 2);
        let of = |flight: &FlightRecorder, number, seq| {
            flight.delivered(session(number), id(seq)).unwrap()
        };
        assert_eq!(of(&flight, 1, 0).confirmed, Some(at(2)));
        assert_eq!(
            of(&flight, 1, 1),
            Delivered { given: at(1), confirmed: None, is_withheld: false }
        );
        assert_eq!(of(&flight, 2, 1).confirmed, None);
        later(&mut flight, 3);
        flight.confirm(session(1), (3, 7), 0);
        assert_eq!(of(&flight, 1, 1).confirmed, None, "the mark is of another connection");
        flight.confirm(session(1), (1, 2), 0);
        assert_eq!(of(&flight, 1, 1).confirmed, Some(at(3)));
        assert_eq!(of(&flight, 1, 0).confirmed, Some(at(2)));
    }
}
