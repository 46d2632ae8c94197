//! One namespace of a client: a session that is attached to the client's connection.
//!
//! With recovery, each event ends with an offset. The client hands the last one back when it reconnects, to
//! any node. An offset is a position that holds for all topics of the session, because a client gets what
//! one node has published in the order of that node's journal, whatever the topics.

use std::{
    cell::RefCell,
    collections::VecDeque,
    sync::{Arc, LazyLock},
    task::{Context, Poll, Waker},
    time::Instant,
};

use bytes::Bytes;
use socketioxide_core::packet::Packet;

use super::{
    Settings,
    invalidations::Invalidations,
    packet::{self, Sink},
};
use crate::{
    base::{WarningLimiter, clock, logging::warn},
    hub::{
        AccessPermit, DecodedEvent, EventForm, Payload,
        connection::{Connection, Evidence, Transport},
    },
    id::{MessageId, Principal, Seq},
    proto::{
        AttachmentKey, Batch, Budget, Close, CloseCode, CloseReason, Demand, Detachment, Entry,
        Gap, HighestVersion, Mark, Offsets, Position, Safety, in_order,
    },
    server::{Feed, encoding::dialect::form, keyed::AwaitedPushes, write_queue::Backlog},
};

/// The limit for one read from the topic logs. It is higher than for other transports, because the offset
/// cannot advance if a read leaves messages unread in several topics.
const BUDGET: Budget = Budget { messages: 1_024, bytes: 256 << 10 };

thread_local! {
    /// The offset that this thread wrote last, and its token. Most readers of a room have the same offset.
    static LAST_OFFSET: RefCell<(Position, String)> = RefCell::new((Position::new(), Position::new().token()));
}

/// A namespace that a client is connected to. Its session is detached when this is dropped.
#[derive(Debug)]
pub(super) struct Channel {
    pub(super) namespace: String,
    pub(super) feed: Feed,
    /// The user of the session, with the expiry of this connection's credential.
    user: Option<Principal>,
    pub(super) form: EventForm,
    offsets: Option<Offsets>,
    invalidations: Invalidations,
    /// The payload of the CONNECT response, until it is written.
    pub(super) greeting: Option<String>,
    /// The queued direct packets, each with this node's next sequence number at the time it was queued.
    /// That keeps them in order with the messages that a handler publishes before and after them.
    direct: VecDeque<(Seq, DirectPacket)>,
    /// The memory that these packets take, in bytes.
    direct_bytes: usize,
    /// The events that the client may send again, with the ids of their acknowledgements.
    pub(super) keyed_events: AwaitedPushes<i64>,
    /// The client's `auth`, while the connection may still move to a node that must ask the guards again.
    pub(super) auth: Option<Box<str>>,
}

/// A packet that bypasses the topic logs: an acknowledgement, or an event that requests one.
#[derive(Clone, Debug)]
pub(super) struct DirectPacket {
    pub(super) is_event: bool,
    pub(super) id: i64,
    pub(super) payload: Payload,
    /// What must be safe before an acknowledgement is written.
    pub(super) demand: Option<Demand>,
}

impl DirectPacket {
    /// Returns the memory that the packet takes, in bytes.
    pub(super) fn cost(&self) -> usize {
        let Payload { json, attachments } = &self.payload;
        size_of::<Self>() + json.len() + attachments.iter().map(Bytes::len).sum::<usize>()
    }
}

impl Channel {
    /// The limit for queued direct packets: enough to acknowledge all events of the largest POST.
    /// Beyond it the connection ends, so that the client does not wait for dropped packets.
    const MAX_DIRECT_BYTES: usize = 8 << 20;

    /// Creates a client's link to one namespace. `offsets` is `None` unless connection state recovery is on. `greeting`
    /// is the payload of the `CONNECT` packet, if that is still to be sent.
    pub(super) fn new(
        namespace: String,
        feed: Feed,
        permit: &AccessPermit,
        form: EventForm,
        offsets: Option<Offsets>,
        greeting: Option<String>,
        settings: &Settings,
    ) -> Self {
        Self {
            namespace,
            feed,
            user: permit.principal().cloned(),
            form,
            offsets,
            invalidations: Invalidations::new(settings),
            greeting,
            direct: VecDeque::new(),
            direct_bytes: 0,
            keyed_events: AwaitedPushes::default(),
            auth: None,
        }
    }

    /// Returns the client's offset after everything that was written.
    pub(super) fn offset(&self) -> Option<&Position> {
        self.offsets.as_ref().map(Offsets::whole)
    }

    /// Queues a packet for this client alone, to be sent after everything that this node has published so far. Drops it
    /// if the queue is over its limit: the next `write` then disconnects the client as too slow.
    pub(super) fn push(&mut self, direct: DirectPacket) {
        if self.direct_bytes <= Self::MAX_DIRECT_BYTES {
            self.direct_bytes += direct.cost();
            let hub = self.feed.hub();
            let next_own_operation = hub.read(|core| core.replica().applied().get(hub.id()));
            if let Some(demand) = direct.demand {
                hub.hold_until_met(self.feed.key(), demand);
            }
            self.direct.push_back((next_own_operation, direct));
        }
    }

    /// Removes and returns the queued direct packets.
    pub(super) fn take_direct(&mut self) -> Vec<DirectPacket> {
        self.direct_bytes = 0;
        self.direct.drain(..).map(|(_, direct)| direct).collect()
    }

    /// Writes pending packets and at most one batch of messages. Returns whether there may be more.
    ///
    /// Once no messages are left, also writes the acknowledgements of events with an idempotency key (`keyed_events`),
    /// and the packets for this client alone (`direct`). So these follow what their handlers have emitted.
    ///
    /// # Errors
    ///
    /// The session is over, or another connection has taken it over.
    pub(super) fn write(
        &mut self,
        sink: &mut dyn Sink,
        cx: &Context<'_>,
    ) -> Result<Backlog, Close> {
        if self.direct_bytes > Self::MAX_DIRECT_BYTES {
            return Err(Close::new(CloseCode::SlowConsumer, "too many queued acknowledgements"));
        }
        if let Some(greeting) = self.greeting.take() {
            sink.packet(packet::connect(&self.namespace, greeting));
        }
        let outcomes = self.keyed_events.known_outcomes(&self.feed);
        let written = match self.feed.poll_without_mark(BUDGET, cx) {
            Poll::Ready(Ok((mut batch, _))) => {
                self.write_batch(&mut batch, sink).map(|()| Backlog::of(batch.more))
            }
            Poll::Ready(Err(close)) => Err(close),
            Poll::Pending => Ok(Backlog::Empty),
        };
        if written != Ok(Backlog::More) {
            self.keyed_events.apply_known(outcomes);
            self.write_answers(sink);
            let no_limit = None;
            self.write_direct(no_limit, sink);
        }
        written
    }

    /// Returns whether the client's credential has expired, or must be checked again. A client that polls learns of
    /// that only with its next poll, and its posts carry no token.
    pub(super) fn has_expired(&self) -> bool {
        let left = self.user.as_ref().and_then(|user| user.time_left(clock::calendar()));
        left.is_some_and(|left| left.is_zero()) || self.feed.is_ending_for_recheck()
    }

    /// Returns whether the application has ended the session.
    pub(super) fn is_dismissed(&self) -> bool {
        let closed = self.feed.hub().read(|core| core.replica().closed(self.feed.session()));
        closed.is_some_and(|closed| closed.reason == CloseReason::Application)
    }

    /// Returns the remaining packets of a [dismissed](Self::is_dismissed) session, as the answer to a poll.
    pub(super) fn into_last_packets(mut self) -> String {
        let mut packets = String::new();
        while self.write(&mut packets, &Context::from_waker(Waker::noop())) == Ok(Backlog::More) {}
        packets.packet(Packet::disconnect(self.namespace));
        packets
    }

    /// Writes the events of a batch in order, with their offsets if recovery is on. Fails if the batch has a gap.
    ///
    /// An offset is the position from which the client can recover. Packets for this client alone (`direct`) are
    /// written between the events, in the order in which they were queued. An entry that answers one of the client's
    /// events is written as an acknowledgement.
    fn write_batch(&mut self, batch: &mut Batch, sink: &mut dyn Sink) -> Result<(), Close> {
        for stored in batch.acknowledged.drain(..) {
            self.keyed_events.set_stored(&stored.key);
        }
        if let Some(gap) = batch.gaps.first() {
            return Err(self.close_at(gap));
        }
        let mut offsets = self.offsets.take();
        for entry in batch.fleeting.drain(..) {
            // Always append an offset, or the client would mistake a final string argument for one.
            self.write_entry(&entry, offsets.as_ref().map(Offsets::whole), sink);
        }
        let unread = if batch.more || batch.is_partial {
            self.feed.hub().with(|core, _| core.unread(self.feed.key()))
        } else {
            Vec::new()
        };
        let mut write = |entry: Arc<Entry>, offset: Option<&Position>| {
            self.write_direct(Some(entry.id()), sink);
            let is_answer = self.keyed_events.take_answer(&entry);
            if is_answer {
                self.write_answers(sink)
            } else {
                self.write_entry(&entry, offset, sink)
            }
        };
        if let Some(offsets) = &mut offsets {
            offsets.number(&mut batch.entries, &unread, |entry, offset| write(entry, Some(offset)));
        } else {
            batch.entries = in_order(std::mem::take(&mut batch.entries));
            let no_offset = None;
            batch.entries.drain(..).for_each(|entry| write(entry, no_offset));
        }
        self.offsets = offsets;
        Ok(())
    }

    /// Ends the session, because Socket.IO cannot tell a client of a gap. The client reconnects, and learns that its
    /// state was not recovered.
    fn close_at(&self, gap: &Gap) -> Close {
        static WARNINGS: LazyLock<WarningLimiter> = LazyLock::new(WarningLimiter::default);
        if let Some(clients) = WARNINGS.count(clock::now()) {
            let namespace = &self.namespace;
            // The name of a private topic has the session's secret id.
            let topic = gap.topic.private_session().map_or(gap.topic.as_str(), |_| "its own");
            warn!(
                namespace,
                topic,
                clients,
                "a Socket.IO client may have missed events and is disconnected: check whether it reads too slowly for \
                 `Limits::topic_messages` and `topic_bytes`, all nodes have restarted, or a bridge has lost messages"
            );
        }
        let reason = CloseReason::Abandoned(Detachment::Slow);
        self.feed.hub().with(|core, now| core.close_when_idle(self.feed.session(), reason, now));
        Close::new(CloseCode::SlowConsumer, "messages were lost")
    }

    /// Writes one message as a Socket.IO event, with `offset` as its last argument if there is one.
    ///
    /// A shared state's message, which begins with its version, is written only if it describes a change. The event
    /// `invalidate` may follow it, or take its place.
    fn write_entry(&mut self, entry: &Entry, offset: Option<&Position>, sink: &mut dyn Sink) {
        let knows_events = self.form != EventForm::Messages;
        let encode = |entry: &Entry| {
            packet::encode_shared(&DecodedEvent::read(entry.message(), knows_events))
        };
        let is_about_state = self.form == EventForm::Calls
            && HighestVersion::after_field_name(entry.message().as_bytes()).is_some();
        if is_about_state {
            let change = DecodedEvent::of_change(entry.message());
            let invalidation =
                self.invalidations.handle_message(entry.message(), !change.is_empty());
            for event in change.iter().chain(&invalidation) {
                self.write_event(&packet::encode_shared(event), offset, sink);
            }
            return;
        }
        let shared = if entry.topic().is_private() {
            &encode(entry) // A private topic has one reader, so caching would not help.
        } else if knows_events {
            entry.form(form::SOCKET_IO_EVENT, encode)
        } else {
            entry.form(form::SOCKET_IO_MESSAGE, encode)
        };
        self.write_event(shared, offset, sink);
    }

    /// Writes an encoded event. The thread caches the text of the last offset, because many clients get the same one.
    fn write_event(&self, shared: &[u8], offset: Option<&Position>, sink: &mut dyn Sink) {
        LAST_OFFSET.with_borrow_mut(|(last, token)| {
            if let Some(offset) = offset.filter(|offset| *offset != last) {
                (*last, *token) = (offset.clone(), offset.token());
            }
            packet::write_shared(&self.namespace, shared, offset.map(|_| token.as_str()), sink);
        });
    }

    /// Writes the packets for this client alone that were queued before this node published the message `before`.
    /// Writes none if another node has published that message, and all for `None`. An acknowledgement waits until it is
    /// safe, and is dropped if this node stops first.
    fn write_direct(&mut self, before: Option<MessageId>, sink: &mut dyn Sink) {
        let own = self.feed.hub().id();
        let is_due = |next: Seq| before.is_none_or(|id| id.origin == own && id.seq >= next);
        while let Some((_, first)) = self.direct.front().filter(|(next, _)| is_due(*next)) {
            let safety =
                first.demand.map(|demand| self.feed.hub().read(|core| core.safety_of(demand)));
            let Some((_, direct)) = self.direct.pop_front_if(|_| safety != Some(Safety::Pending))
            else {
                return;
            };
            self.direct_bytes -= direct.cost();
            if safety == Some(Safety::Failed) {
                continue;
            }
            sink.packet(if direct.is_event {
                packet::event(&self.namespace, direct.payload, Some(direct.id))
            } else {
                packet::acknowledgement(&self.namespace, direct.payload, direct.id)
            });
        }
    }

    /// Returns a mark that covers everything written, unless a mark is unconfirmed or nothing is new.
    pub(super) fn mark(&mut self, now: Instant) -> Option<(AttachmentKey, Mark)> {
        let mark = self.feed.mark_without_position()?;
        if let Some(offsets) = &mut self.offsets {
            offsets.fade(now);
        }
        Some((self.feed.key(), mark))
    }

    /// Records whether a polling client is between a response and its next poll. If it reconnects then,
    /// its offset shows whether it received that response.
    pub(super) fn set_away(&self, is_away: bool) {
        self.feed.hub().with(|core, _| core.set_away(self.feed.key(), is_away));
    }

    /// Records that a client which polled has a WebSocket now.
    pub(super) fn set_upgraded(&self) {
        self.set_away(false);
        let connection = Connection::new(Transport::SocketIoWebSocket, Evidence::Pong);
        self.feed.hub().set_connection(self.feed.key(), connection);
    }
}

/// Logs that a connection has ended because its client violated the protocol. `handshake_user` is the user of its first
/// HTTP request. A user who has signed in with a token is known only to the connection's `channels`.
pub(super) fn warn_of_violation(channels: &[Channel], handshake_user: Option<&Principal>) {
    static WARNINGS: LazyLock<WarningLimiter> = LazyLock::new(WarningLimiter::default);
    let Some(clients) = WARNINGS.count(clock::now()) else { return };
    let user = channels.iter().find_map(|channel| channel.user.as_ref()).or(handshake_user);
    let user = user.map(Principal::as_str);
    warn!(
        user,
        clients,
        "a Socket.IO client has violated the protocol and is disconnected: check whether it sends invalid JSON such as \
         `NaN`, a reserved event name, attachments beyond the limits, or two polls at once"
    );
}
