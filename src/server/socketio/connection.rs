//! A connection of Engine.IO, which carries the namespaces of one client.
//!
//! ```text
//!             the probe of a WebSocket          the client upgrades here
//!   Polled --------------------------> Probed ---------------------------> Socket
//!     |  ^                              |  |                                 |
//!     |  +------------------------------+  | the client upgrades elsewhere   |
//!     |     the WebSocket ends too early   +--------------------> Moved      |
//!     |                                                                      |
//!     +------------------------> Ended <-------------------------------------+
//! ```
//!
//! A connection lives on one node. Other nodes pass the polls and posts of its client on to that node, and
//! take the connection over if its WebSocket reaches them.
//!
//! A `Channel` here is the session of one namespace.

use std::{
    collections::{BTreeMap, VecDeque},
    future::{Future, poll_fn},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
    time::Instant,
};

use parking_lot::Mutex;
use socketioxide_core::packet::{Packet, PacketData};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{
    Endpoint, Settings,
    channel::{Channel, DirectPacket, warn_of_violation},
    connect::path_of,
    packet::{self, EnginePacket, Malformed, Parser, Sink},
    peers::PeerRequest,
    polling::LastAnswer,
};
use crate::{
    base::{clock, logging::debug},
    hub::{
        Acknowledge, Call, CurrentCall, Emitted, FanOutTarget, GatedMailbox, MailboxFull, Payload,
        Requester,
    },
    id::{NodeId, SessionId},
    proto::{AttachmentKey, Close, CloseCode, Detachment, Mark},
    server::write_queue::Backlog,
};

/// The reason of a close that also disconnects the client from its other namespaces.
pub(crate) const FROM_ALL_NAMESPACES: &str = "disconnected from all namespaces by the server";

/// A connection of Engine.IO.
pub(super) struct EngineConnection {
    /// The secret by which the client's requests find the connection.
    pub(super) sid: String,
    pub(super) client: Requester,
    pub(super) endpoint: Arc<Endpoint>,
    /// The parser of POST bodies, until a WebSocket takes it. Its lock serializes concurrent POSTs.
    pub(super) parser: tokio::sync::Mutex<Parser>,
    pub(super) state: Mutex<ConnectionState>,
}

/// Pending work that must finish before the client's next packet is handled.
pub(super) type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The mutable state of a connection.
pub(super) struct ConnectionState {
    pub(super) transport: EngineTransport,
    pub(super) channels: Vec<Channel>,
    /// The channels of an `App` to which the client is connecting. Each token is cancelled when that is done.
    pub(super) connecting: Vec<(String, CancellationToken)>,
    /// The queue of outgoing Engine.IO packets.
    pub(super) out: VecDeque<EnginePacket>,
    pub(super) heartbeat: Heartbeat,
    /// When the connection ends unless the client has connected to a namespace.
    connect_by: Option<Instant>,
    /// True while a packet is handled. Meanwhile the client's pong cannot be read.
    pub(super) is_handling_packets: bool,
    /// The size of the posts that were answered or are waiting, and are not handled yet.
    pub(super) posted_bytes: usize,
    /// True while a poll waits for its answer.
    pub(super) is_parked: bool,
    /// The task that writes to the client.
    pub(super) writer: Option<Waker>,
    /// The task that has stopped reading from the client, because a handler is behind.
    reader_waker: Option<Waker>,
    /// The WebSocket, for the hub's fan-out loop.
    writable: Option<Weak<dyn FanOutTarget>>,
    /// The callers that wait for an acknowledgement from the client, by acknowledgement id.
    awaited_acks: BTreeMap<i64, oneshot::Sender<Payload>>,

    /// The marks for the last poll response. The client's next poll confirms them.
    pub(super) marks: Vec<(AttachmentKey, Mark)>,
    /// The last poll response, kept until the next poll in case a proxy retries.
    pub(super) last_poll_answer: Option<LastAnswer>,
}

/// How a connection reaches its client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum EngineTransport {
    /// By polls.
    Polled,
    /// By polls, while a WebSocket tries to take over. At `noop_at`, a waiting poll is answered. The next
    /// poll waits for `pause`.
    Probed { noop_at: Instant, pause: std::time::Duration, until: Instant },
    /// By a WebSocket.
    Socket,
    /// Another node has taken the connection over.
    Moved { to: NodeId, since: Instant },
    /// The connection has ended. `last` is the response for one final poll.
    Ended { why: End, last: Option<&'static str>, since: Instant },
}

/// The heartbeat of a connection: the node sends a ping, and the client answers.
#[derive(Debug)]
pub(super) struct Heartbeat {
    /// When the next ping is sent, or the client counts as gone.
    pub(super) due: Instant,
    awaits_pong: bool,
    /// True if the client has sent anything since the last ping. Its pong may wait behind more of that.
    has_received_packet: bool,
}

/// Why the node ends a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum End {
    /// The client has closed it.
    Left,
    /// The client does not answer, or has dropped a poll.
    Silent,
    /// The client violated the protocol.
    Malformed,
    /// The node sends the client away, or another connection has taken a session over.
    SentAway,
}

impl From<Malformed> for End {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl End {
    /// Returns the reason with which the sessions of a connection are detached when it ends this way.
    pub(super) fn detachment(self) -> Detachment {
        match self {
            Self::Left => Detachment::Left,
            Self::Silent => Detachment::Lost,
            Self::Malformed => Detachment::Violation,
            Self::SentAway => Detachment::Other,
        }
    }
}

impl EngineConnection {
    /// The most packets of Engine.IO that may wait for the client.
    const MAX_OUT: usize = 1_024;

    /// The most events that may wait for an acknowledgement of one client.
    const MAX_ASKED: usize = 1_024;

    pub(super) fn new(
        sid: String,
        transport: EngineTransport,
        client: Requester,
        endpoint: Arc<Endpoint>,
    ) -> Arc<Self> {
        let now = clock::now();
        let Settings { ping_interval, connect_timeout, .. } = endpoint.settings;
        let state = ConnectionState {
            transport,
            channels: Vec::new(),
            connecting: Vec::new(),
            out: VecDeque::new(),
            heartbeat: Heartbeat {
                due: now + ping_interval,
                awaits_pong: false,
                has_received_packet: false,
            },
            connect_by: (!endpoint.settings.is_echo).then(|| now + connect_timeout),
            is_handling_packets: false,
            posted_bytes: 0,
            is_parked: false,
            writer: None,
            reader_waker: None,
            writable: None,
            awaited_acks: BTreeMap::new(),

            marks: Vec::new(),
            last_poll_answer: None,
        };
        let parser = tokio::sync::Mutex::default();
        Arc::new(Self { sid, client, endpoint, parser, state: Mutex::new(state) })
    }

    /// Handles a packet from the client. The caller must await the returned work before the next packet.
    ///
    /// # Errors
    ///
    /// [`End`]: the connection must end.
    pub(super) fn receive(
        self: &Arc<Self>,
        parser: &mut Parser,
        incoming: EnginePacket,
    ) -> Result<Option<Work>, End> {
        let settings = &self.endpoint.settings;
        match incoming {
            EnginePacket::Close => return Err(End::Left),
            EnginePacket::Pong => {
                let mut state = self.state.lock();
                state.heartbeat.answer(clock::now() + settings.ping_interval);
                if state.is_parked {
                    state.wake(); // The next ping may be due before the poll's timer.
                }
            }
            EnginePacket::Message(_) | EnginePacket::Binary(_) if settings.is_echo => {
                self.send(incoming)
            }
            _ => {
                self.state.lock().heartbeat.has_received_packet = true;
                if let Some(packet) = parser.push(incoming, settings.max_bytes())? {
                    return self.handle(packet);
                }
            }
        }
        Ok(None)
    }

    /// Handles a complete Socket.IO packet: a connect, a disconnect, an event or an acknowledgement. Returns the work
    /// that the caller must await before the next packet, if any. An error ends the connection.
    fn handle(self: &Arc<Self>, packet: Packet) -> Result<Option<Work>, End> {
        let namespace = packet.ns.to_string();
        let connecting =
            self.state.lock().connecting.iter().find(|(name, _)| *name == namespace).cloned();
        if let Some((_, connected)) = connecting {
            let connection = Arc::clone(self);
            return Ok(Some(Box::pin(async move {
                connected.cancelled().await;
                match connection.handle(packet) {
                    Ok(Some(work)) => work.await,
                    Ok(None) => {}
                    Err(why) => connection.end(why),
                }
            })));
        }
        match packet.inner {
            PacketData::Connect(auth) => {
                let auth = packet::read_object(auth)?;
                return Ok(self.begin_connect(namespace, auth));
            }
            PacketData::Disconnect => {
                if let Some(channel) = self.state.lock().remove(&namespace) {
                    channel.feed.close();
                }
            }
            PacketData::Event(value, id) | PacketData::BinaryEvent(value, id) => {
                return Ok(self.emit(namespace, packet::read_event(value)?, id));
            }
            PacketData::EventAck(value, id) | PacketData::BinaryAck(value, id) => {
                let unexpected = self.resolve(id, packet::read_array(value)?);
                return Ok(unexpected.and_then(|answer| self.forward_acknowledgement(id, answer)));
            }
            PacketData::ConnectError(_) => return Err(End::Malformed),
        }
        Ok(None)
    }

    /// Passes an acknowledgement to the caller of [`ask`](Self::ask). Returns `answer` if `id` is unknown.
    pub(super) fn resolve(&self, id: i64, answer: Payload) -> Option<Payload> {
        let Some(asked) = self.state.lock().awaited_acks.remove(&id) else { return Some(answer) };
        let _ = asked.send(answer); // The caller may have stopped waiting.
        None
    }

    /// Passes an event to the namespace's handler. An event for a namespace that the client is not
    /// connected to is ignored, because it may have raced with a disconnect.
    ///
    /// `id` is set if the client wants an acknowledgement. Returns work for the caller to await if the event travels as
    /// a push, or must wait for room in the mailbox or for a takeover. Returns `None` if it was passed on or dropped.
    fn emit(
        self: &Arc<Self>,
        namespace: String,
        mut event: Emitted,
        id: Option<i64>,
    ) -> Option<Work> {
        let mut state = self.state.lock();
        let channel = state.channel_in(&namespace).filter(|channel| !channel.has_expired())?;
        let mailbox = channel.feed.mailbox().clone();
        let session = channel.feed.session();
        drop(state);
        mailbox.check_write().ok()?; // Socket.IO cannot tell a client that an event is refused.
        if let Some(push) =
            self.endpoint.application.to_push(path_of(&namespace).ok()?.as_str(), &event)
        {
            let connection = Arc::clone(self);
            return Some(Box::pin(async move { connection.push_event(session, push, id).await }));
        }
        event.acknowledge = id.map(|id| self.acknowledge(namespace, session, id));
        let mut call = Call::Event(event);
        // During a takeover, events that the client sent to its previous node may still be in flight.
        if !self.endpoint.hub.read(|core| core.is_taking_over(session)) {
            match mailbox.try_post(call) {
                Ok(()) => return None,
                Err(MailboxFull(refused)) => call = refused,
            }
        }
        let connection = Arc::clone(self);
        Some(Box::pin(async move {
            connection.endpoint.wait_until(|core| !core.is_taking_over(session)).await;
            poll_fn(|cx| connection.poll_room(&mailbox, cx)).await;
            mailbox.post(call);
        }))
    }

    /// Waits until the handler's mailbox has room for another event. While an acknowledgement is awaited, the mailbox's
    /// reserve is used too, because the handler may be waiting for that acknowledgement.
    fn poll_room(&self, mailbox: &GatedMailbox, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.awaits_acknowledgement() && mailbox.has_reserve() {
            return Poll::Ready(());
        }
        state.reader_waker = Some(cx.waker().clone());
        drop(state);
        ready!(mailbox.poll_room(cx));
        self.state.lock().reader_waker = None;
        Poll::Ready(())
    }

    /// Returns the function by which a handler acknowledges an event.
    fn acknowledge(
        self: &Arc<Self>,
        namespace: String,
        session: SessionId,
        id: i64,
    ) -> Acknowledge {
        let connection = Arc::downgrade(self);
        Box::new(move |payload| {
            let Some(connection) = connection.upgrade() else { return };
            // A client that has connected to the namespace again may use the id for another event.
            let current = connection
                .state
                .lock()
                .channel_in(&namespace)
                .map(|channel| channel.feed.session());
            if current.is_none_or(|current| current == session) {
                let demand = CurrentCall::unmet_demand(&connection.endpoint.hub);
                connection
                    .try_push(&namespace, DirectPacket { is_event: false, id, payload, demand });
            }
        })
    }

    /// Queues a packet for a namespace, on whichever node the connection is now. Returns false if the client
    /// is not connected to the namespace.
    pub(super) fn try_push(&self, namespace: &str, direct: DirectPacket) -> bool {
        let mut state = self.state.lock();
        if let EngineTransport::Moved { to, .. } = state.transport {
            drop(state);
            let sid = self.sid.clone();
            let namespace = namespace.to_owned();
            self.endpoint
                .notify_peer(to, PeerRequest::Push { sid, namespace, packet: direct.into() });
            return true;
        }
        let is_connected =
            state.channel_in(namespace).map(|channel| channel.push(direct)).is_some();
        state.wake();
        is_connected
    }

    /// Sends an event that the client must acknowledge, and returns the receiver of that acknowledgement. Returns
    /// `None` if the client is not connected to the session's namespace, or has too many unacknowledged events already.
    pub(super) fn ask(
        &self,
        session: SessionId,
        payload: Payload,
    ) -> Option<oneshot::Receiver<Payload>> {
        let mut state = self.state.lock();
        state.awaited_acks.retain(|_, asked| !asked.is_closed());
        if state.awaited_acks.len() >= Self::MAX_ASKED {
            return None;
        }
        let id = self.endpoint.fresh_ack_id();
        let channel = state.channel_of(session).filter(|channel| channel.feed.ended().is_none())?;
        let namespace = channel.namespace.clone();
        let (sender, answer) = oneshot::channel();
        state.awaited_acks.insert(id, sender);
        if let Some(reader) = state.reader_waker.take() {
            reader.wake();
        }
        drop(state);
        self.try_push(&namespace, DirectPacket { is_event: true, id, payload, demand: None })
            .then_some(answer)
    }

    /// Queues an Engine.IO packet. Drops it if the queue is full because the client does not read.
    pub(super) fn send(&self, out: EnginePacket) {
        let mut state = self.state.lock();
        if state.out.len() < Self::MAX_OUT {
            state.out.push_back(out);
        }
        state.wake();
    }

    /// Writes pending packets while `sink` has room. Returns whether there may be more. If not, the task
    /// of `cx` is woken when new packets arrive.
    ///
    /// Engine.IO's own packets go first, then those of each namespace. A namespace whose session has ended is removed,
    /// and the client gets a `DISCONNECT` for it.
    ///
    /// # Errors
    ///
    /// [`End`]: the connection must end, or another task has ended it.
    pub(super) fn write(&self, sink: &mut dyn Sink, cx: &Context<'_>) -> Result<Backlog, End> {
        let mut state = self.state.lock();
        if let EngineTransport::Ended { why, .. } = state.transport {
            return Err(why);
        }
        let ConnectionState { out, channels, writer, .. } = &mut *state;
        match writer {
            Some(writer) => writer.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        while sink.has_room()
            && let Some(packet) = out.pop_front()
        {
            sink.engine_packet(packet);
        }
        out.shrink_to_fit(); // An idle client needs no memory between two pings.
        let mut has_more = !out.is_empty();
        let mut at = 0;
        while at < channels.len() {
            if !sink.has_room() {
                channels.rotate_left(at); // So that one busy namespace does not hold up the others.
                return Ok(Backlog::More);
            }
            match channels[at].write(sink, cx) {
                Ok(backlog) => has_more |= backlog == Backlog::More,
                Err(close) => {
                    debug!(code = close.code.get(), reason = %close.reason, "Socket.IO namespace closed");
                    if ends_connection(&close) {
                        return Err(End::SentAway);
                    }
                    sink.packet(Packet::disconnect(channels.remove(at).namespace));
                    if close.reason == FROM_ALL_NAMESPACES {
                        for Channel { feed, .. } in &*channels {
                            feed.hub().end(feed.session(), close.clone());
                        }
                    }
                    continue;
                }
            }
            at += 1;
        }
        Ok(Backlog::of(has_more))
    }

    /// Ends the connection, without a last packet for the client.
    pub(super) fn end(&self, why: End) {
        self.end_with(why, None);
    }

    /// Ends the connection. `final_packet` is the response to the parked poll, or else to the next poll.
    pub(super) fn end_with(&self, why: End, final_packet: Option<&'static str>) {
        let mut state = self.state.lock();
        if matches!(state.transport, EngineTransport::Ended { .. } | EngineTransport::Moved { .. })
        {
            return;
        }
        debug!(?why, "Socket.IO connection ended");
        state.transport = EngineTransport::Ended { why, last: final_packet, since: clock::now() };
        let channels = std::mem::take(&mut state.channels);
        state.is_parked = false;
        state.awaited_acks.clear();
        state.wake();
        drop(state);
        if why == End::Malformed {
            warn_of_violation(&channels, self.client.holder().principal.as_ref());
        }
        for channel in channels {
            channel.feed.detach(why.detachment());
        }
    }
}

/// Returns whether this close of a session must end the whole connection, so that the client reconnects.
fn ends_connection(close: &Close) -> bool {
    use CloseCode::{GoingAway, Internal, SlowConsumer, Superseded, TryAgainLater};
    matches!(close.code, GoingAway | Internal | SlowConsumer | Superseded | TryAgainLater)
}

impl ConnectionState {
    /// Adds a namespace that the client has connected to.
    pub(super) fn insert(&mut self, channel: Channel) {
        self.connect_by = None;
        if let Some(writable) = self.writable.clone() {
            channel.feed.hub().set_writable(channel.feed.key(), writable);
        }
        self.channels.reserve_exact(1); // Most clients have one, and a vector would take room for four.
        self.channels.push(channel);
        self.wake();
    }

    /// Lets the hub's fan-out loop write the events of all current and future namespaces to a WebSocket.
    pub(super) fn set_writable(&mut self, writable: Weak<dyn FanOutTarget>) {
        for Channel { feed, .. } in &self.channels {
            feed.hub().set_writable(feed.key(), Weak::clone(&writable));
        }
        self.writable = Some(writable);
    }

    /// Returns whether reading from the client waits for a handler.
    pub(super) fn is_behind(&self) -> bool {
        self.is_handling_packets && self.reader_waker.is_some()
    }

    /// Returns whether a caller still waits for an acknowledgement of the client.
    pub(super) fn awaits_acknowledgement(&self) -> bool {
        self.awaited_acks.values().any(|asked| !asked.is_closed())
    }

    pub(super) fn channel_in(&mut self, namespace: &str) -> Option<&mut Channel> {
        self.channels.iter_mut().find(|channel| channel.namespace == namespace)
    }

    pub(super) fn channel_of(&mut self, session: SessionId) -> Option<&mut Channel> {
        self.channels.iter_mut().find(|channel| channel.feed.session() == session)
    }

    fn remove(&mut self, namespace: &str) -> Option<Channel> {
        let at = self.channels.iter().position(|channel| channel.namespace == namespace)?;
        Some(self.channels.remove(at))
    }

    /// Wakes the task that writes to the client.
    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.writer.take() {
            waker.wake();
        }
    }

    /// Queues a ping if one is due, and checks all timeouts. Returns false if the client has timed out.
    ///
    /// An overdue pong is no timeout if the client has sent other packets, or if the node is still busy with them. An
    /// upgrade that has taken too long is abandoned, and the connection goes on polling.
    pub(super) fn try_keep_alive(&mut self, now: Instant, settings: &Settings) -> bool {
        if self.connect_by.is_some_and(|due| due <= now) {
            return false;
        }
        if let EngineTransport::Probed { until, .. } = self.transport
            && until <= now
        {
            self.transport = EngineTransport::Polled;
        }
        while self.heartbeat.due <= now {
            let has_received_packet = std::mem::take(&mut self.heartbeat.has_received_packet);
            if self.heartbeat.awaits_pong {
                if !self.is_handling_packets && !has_received_packet {
                    return false;
                }
                self.heartbeat.due = now; // The client gives up, too, unless it gets a further ping.
            }
            if self.out.len() < EngineConnection::MAX_OUT {
                self.out.push_back(EnginePacket::Ping);
            }
            self.heartbeat.awaits_pong = true;
            self.heartbeat.due += settings.ping_timeout;
        }
        true
    }

    /// Returns when [`try_keep_alive`](Self::try_keep_alive) has something to do.
    pub(super) fn due(&self) -> Instant {
        let due = self.connect_by.map_or(self.heartbeat.due, |due| due.min(self.heartbeat.due));
        match self.transport {
            EngineTransport::Probed { noop_at, .. } if self.is_parked => due.min(noop_at),
            _ => due,
        }
    }

    /// Returns a mark for each namespace that needs one, covering everything written to the client so far.
    pub(super) fn mark(&mut self, now: Instant) -> Vec<(AttachmentKey, Mark)> {
        self.channels.iter_mut().filter_map(|channel| channel.mark(now)).collect()
    }
}

impl Heartbeat {
    /// Records a pong. The next ping is sent at `next`.
    fn answer(&mut self, next: Instant) {
        if std::mem::take(&mut self.awaits_pong) {
            self.due = next;
        }
    }
}
