//! The WebSocket of a client of Socket.IO: the upgrade from polls, and the task that owns it.
//!
//! The client confirms delivery by answering WebSocket pings, which its application never sees. Engine.IO
//! has pings of its own, by which the client notices that the node is gone.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::Span;

use super::{
    Endpoint,
    channel::Channel,
    conn::{Conn, ConnTransport, End, Work},
    packet::{self, EnginePacket, Parser, Sink},
    peers::{ConnRequest, Handover, MovedChannel, PeerAnswer, PeerQuestion},
    polling::{Refused, UPGRADE_PATIENCE},
};
use crate::{
    hub::{Applicant, FanOutTarget, Intent, clock, logging::debug},
    id::NodeId,
    proto::{AttachmentKey, CloseCode, Mark, Position},
    server::{
        FrameReader, Incoming, Reservation, Slot, Socket, frame,
        http::Io,
        marking::Marking,
        session_socket::CLOSE_PATIENCE,
        signals::{Alarm, Signals, Wakers},
        upgraded::Upgrade,
    },
};

/// How long after an event a client is asked to confirm it, at the latest.
const MARK_WITHIN: Duration = Duration::from_millis(750);

/// How many messages the task reads before it yields.
const MAX_READ: usize = 64;

/// A WebSocket that a client has opened.
pub(in crate::server) struct Opening {
    pub(super) endpoint: Arc<Endpoint>,
    /// The connection that the client upgrades. `None` if the WebSocket starts a new connection.
    pub(super) upgraded: Option<ConnRequest>,
    pub(super) client: Applicant,
    pub(super) slot: Option<Slot>,
    pub(super) memory: Reservation,
}

impl Upgrade for Opening {
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static {
        let Self { endpoint, upgraded, client, slot, memory } = self;
        let mut socket =
            Socket::new(io, unread, FrameReader::new(endpoint.settings.max_bytes())).within(memory);
        async move {
            let conn = match upgraded {
                None => Some((endpoint.greet(&mut socket, client), Parser::default())),
                Some(request) => endpoint.upgrade(&mut socket, &request, client).await,
            };
            let Some((conn, parser)) = conn else { return close(&mut socket).await };
            let shared = SharedSocket::new(socket, conn, parser);
            // Continue in a new task, so that the memory of the upgrade's future is freed.
            endpoint.tasks.spawn(Span::current(), async move {
                shared.run().await;
                drop(shared);
                drop(slot);
            });
        }
    }
}

impl Endpoint {
    /// Serves a new client on a WebSocket of the simulator, which needs no HTTP.
    #[cfg(feature = "sim")]
    pub(crate) async fn accept(self: Arc<Self>, io: tokio::io::DuplexStream, client: Applicant) {
        let memory = crate::server::Pool::new(usize::MAX / 2).reservation();
        Opening { endpoint: self, upgraded: None, client, slot: None, memory }
            .serve(io, Bytes::new())
            .await;
    }

    /// Starts a new connection on a WebSocket, and queues the Engine.IO `open` packet.
    fn greet<IO: AsyncRead + AsyncWrite + Unpin>(
        self: &Arc<Self>,
        socket: &mut Socket<IO>,
        client: Applicant,
    ) -> Arc<Conn> {
        let sid = self.fresh_sid();
        socket.text(&[&self.settings.greeting(&sid, false)]);
        Conn::new(sid, ConnTransport::Socket, client, Arc::clone(self))
    }

    /// Waits until the client has upgraded its connection, and returns it with its parser.
    async fn upgrade<IO: AsyncRead + AsyncWrite + Unpin>(
        self: &Arc<Self>,
        socket: &mut Socket<IO>,
        request: &ConnRequest,
        client: Applicant,
    ) -> Option<(Arc<Conn>, Parser)> {
        let owner = self.remote_owner(request);
        if owner.is_none() && self.find(request).ok()?.state.lock().carrier != ConnTransport::Polled
        {
            return None; // Another WebSocket upgrades the connection, or has done so.
        }
        let probed = async {
            expect(socket, EnginePacket::PingUpgrade).await?;
            match owner {
                None => self.find(request)?.probe()?,
                Some(owner) => {
                    let probe = PeerQuestion::Probe { request: request.clone() };
                    self.ask_peer(owner, probe).await?;
                }
            }
            Ok::<_, Refused>(())
        };
        tokio::time::timeout(UPGRADE_PATIENCE, probed).await.ok()?.ok()?;
        socket.engine_packet(EnginePacket::PongUpgrade);
        let upgraded = async {
            expect(socket, EnginePacket::Upgrade).await?;
            match owner {
                None => {
                    let conn = self.find(request)?;
                    let parser = conn.upgrade(ConnTransport::Socket).await?;
                    Ok((conn, parser))
                }
                Some(owner) => self.take_over(owner, request, client).await,
            }
        };
        let upgraded = tokio::time::timeout(UPGRADE_PATIENCE, upgraded).await;
        if let Ok(Ok(conn)) = upgraded {
            return Some(conn);
        }
        match owner {
            None => self.find(request).ok()?.forget_probe(),
            Some(owner) => {
                self.tell_peer(owner, PeerQuestion::ForgetProbe { request: request.clone() });
            }
        }
        None
    }

    /// Takes a connection over from the node that has it.
    async fn take_over(
        self: &Arc<Self>,
        owner: NodeId,
        request: &ConnRequest,
        client: Applicant,
    ) -> Result<(Arc<Conn>, Parser), Refused> {
        let to = self.hub.id();
        let upgrade = PeerQuestion::Upgrade { request: request.clone(), to };
        let answer = self.ask_peer(owner, upgrade).await?;
        let PeerAnswer::Moved(Handover { next, out, channels, unfinished }) = answer else {
            return Err(Refused);
        };
        let mut parser = Parser::default();
        for part in unfinished.iter().flat_map(|text| packet::parse(text)) {
            parser.push(part, self.settings.max_bytes()).map_err(|_| Refused)?;
        }
        self.wait_until(|core| core.replica().applied().get(owner) >= next).await;
        let conn = Conn::new(request.sid.clone(), ConnTransport::Socket, client, Arc::clone(self));

        out.iter().flat_map(|text| packet::parse(text)).for_each(|packet| conn.send(packet));
        for MovedChannel { namespace, session, offset, greeting, asides, retried, auth } in channels
        {
            let offset = offset.and_then(|it| Position::parse_token(&it).ok());
            let path = super::path_of(&namespace).map_err(|_| Refused)?;
            let client = conn.client.with_auth(auth.as_deref().unwrap_or("{}"));
            let resumed = match self.front.admit(&client, &path, Intent::Move).await {
                Ok(pass) => conn.resume(session, offset.clone(), &pass).await,
                Err(_) => None,
            };
            let Some((feed, offsets)) = resumed else {
                conn.end(End::SentAway, None); // The client connects again, and learns what it lost.
                return Err(Refused);
            };
            let knows_events = self.front.knows_events(path.as_str());
            let offsets = offset.map(|_| offsets);
            let mut channel = Channel::new(namespace, feed, knows_events, offsets, greeting);
            // Mark these events as stored: this node has replicated all operations of the previous node.
            retried.iter().for_each(|(key, id)| channel.retried.expect(key, *id, true));
            asides.into_iter().for_each(|direct| channel.push(direct.into()));
            conn.add(channel);
        }
        self.insert(&conn); // Only now: nothing would remove it after a failure or a timeout above.
        debug!(%owner, "Socket.IO connection taken over from another node");
        Ok((conn, parser))
    }
}

/// Waits for a packet. Any other packet is an error.
async fn expect<IO: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut Socket<IO>,
    packet: EnginePacket,
) -> Result<(), Refused> {
    let text = String::from(packet);
    loop {
        let incoming = poll_fn(|cx| match socket.poll_flush(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => socket.poll_next(cx).map(Ok),
        });
        match incoming.await.map_err(|_| Refused)? {
            Incoming::Message(message) if message.as_text() == Some(&text) => return Ok(()),
            Incoming::Ping(_) | Incoming::Pong(_) => {}
            _ => return Err(Refused),
        }
    }
}

async fn close<IO: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<IO>) {
    socket.start_close(CloseCode::Normal.get(), "");
    let closed = poll_fn(|cx| socket.poll_shutdown(cx));
    let _ = tokio::time::timeout(CLOSE_PATIENCE, closed).await; // The client may be gone.
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Sink for Socket<IO> {
    fn text(&mut self, parts: &[&str]) {
        self.push(frame::text_of(parts));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.push(frame::binary(bytes));
    }

    fn has_room(&self) -> bool {
        Self::has_room(self)
    }
}

/// A WebSocket that its task shares with the hub's fan-out loop. The loop never waits for the lock.
struct SharedSocket<IO> {
    task: Mutex<SocketTask<IO>>,
    wakers: Wakers,
}

impl<IO: AsyncRead + AsyncWrite + Unpin + Send + 'static> SharedSocket<IO> {
    fn new(socket: Socket<IO>, conn: Arc<Conn>, parser: Parser) -> Arc<Self> {
        let task = SocketTask::new(socket, Arc::clone(&conn), parser);
        let shared = Arc::new(Self { wakers: task.signals.wakers(), task: Mutex::new(task) });
        conn.state.lock().set_writable(Arc::downgrade(&shared) as _);
        shared
    }

    /// Serves the client until it is gone.
    async fn run(&self) {
        let tasks = self.task.lock().conn.endpoint.tasks.clone();
        let mut shutdown = pin!(tasks.cancelled());
        poll_fn(|cx| {
            let mut task = self.task.lock();
            task.poll_serve(cx, &self.wakers, shutdown.as_mut()).map(|why| task.finish(why))
        })
        .await;
        let closed = poll_fn(|cx| self.task.lock().socket.poll_shutdown(cx));
        let _ = tokio::time::timeout(CLOSE_PATIENCE, closed).await; // The client may be gone.
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin + Send> FanOutTarget for SharedSocket<IO> {
    fn try_queue(&self) -> bool {
        let task =
            self.task.try_lock().filter(|it| it.work.is_none() && it.socket.queue().is_empty());
        let now = clock::now();
        // The heartbeat is left to the task, which reads the client's pong first.
        let Some(mut task) = task.filter(|it| now < it.beat_at) else { return false };
        match task.write(&Context::from_waker(&self.wakers.turn), now) {
            Ok(false) => {
                let timing = &mut Context::from_waker(&self.wakers.timing);
                !task.update_alarm() || task.alarm.poll(timing).is_pending()
            }
            Ok(true) => false,
            Err(why) => {
                task.conn.end(why, None);
                false
            }
        }
    }

    fn try_flush(&self) -> bool {
        self.task.try_lock().is_some_and(|mut it| it.socket.try_flush(&self.wakers.turn))
    }

    fn wake(&self) {
        self.wakers.turn.wake_by_ref();
    }
}

/// A WebSocket that carries a connection.
struct SocketTask<IO> {
    socket: Socket<IO>,
    conn: Arc<Conn>,
    parser: Parser,
    /// Pending work that must finish before the task reads the next packet.
    work: Option<Work>,
    signals: Arc<Signals>,
    alarm: Alarm,
    /// The number of WebSocket pings sent.
    pings: u64,
    /// The marks that the client confirms with its pong to the last ping.
    marks: Vec<(AttachmentKey, Mark)>,
    marking: Marking,
    /// When the heartbeat is due. A copy, so that a delivery needs no lock to look at it.
    beat_at: Instant,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> SocketTask<IO> {
    fn new(socket: Socket<IO>, conn: Arc<Conn>, parser: Parser) -> Self {
        let now = clock::now();
        Self {
            socket,
            conn,
            parser,
            work: None,
            signals: Signals::new(),
            alarm: Alarm::new(now),
            pings: 0,
            marks: Vec::new(),
            marking: Marking::new(MARK_WITHIN, now),
            beat_at: now,
        }
    }

    /// Ends the connection, and starts to close the WebSocket.
    fn finish(&mut self, why: End) {
        self.conn.end(why, None);
        self.conn.endpoint.remove(&self.conn);
        let code = match why {
            End::SentAway => CloseCode::GoingAway,
            End::Malformed => CloseCode::Protocol,
            End::Left | End::Silent => CloseCode::Normal,
        };
        self.socket.start_close(code.get(), "");
    }

    /// Sets the alarm to the next mark or heartbeat. Returns whether it has changed, and so must be polled.
    fn update_alarm(&mut self) -> bool {
        let due = self.mark_due().map_or(self.beat_at, |due| due.min(self.beat_at));
        let has_changed = self.alarm.due() != due;
        if has_changed {
            self.alarm.set(due);
        }
        has_changed
    }

    fn poll_serve(
        &mut self,
        cx: &mut Context<'_>,
        Wakers { reading, timing, turn }: &Wakers,
        mut shutdown: Pin<&mut impl Future>,
    ) -> Poll<End> {
        self.signals.register(cx.waker());
        loop {
            let read = self.read(cx, &mut Context::from_waker(reading));
            let has_more =
                match read.and_then(|()| self.write(&Context::from_waker(turn), clock::now())) {
                    Ok(has_more) => has_more,
                    Err(end) => return Poll::Ready(end),
                };
            if self.update_alarm() {
                self.signals.timing.set();
            }
            // Check the timer and the shutdown only when signalled, not at each delivery: polling `shutdown`
            // takes locks that all clients share.
            if self.signals.timing.take() {
                let timing = &mut Context::from_waker(timing);
                if shutdown.as_mut().poll(timing).is_ready() {
                    return Poll::Ready(End::SentAway);
                }
                if self.alarm.poll(timing).is_ready() {
                    self.signals.timing.set();
                    continue;
                }
            }
            match self.socket.poll_flush(cx) {
                Poll::Ready(Ok(())) if has_more => {}
                Poll::Ready(Err(error)) => {
                    debug!(%error, "writing to the WebSocket failed");
                    return Poll::Ready(End::Silent);
                }
                _ => return Poll::Pending,
            }
        }
    }

    /// Handles what the client sends, one packet after the other.
    fn read(&mut self, cx: &mut Context<'_>, reading: &mut Context<'_>) -> Result<(), End> {
        for _ in 0..MAX_READ {
            if let Some(work) = &mut self.work {
                if work.as_mut().poll(cx).is_pending() {
                    return Ok(());
                }
                self.work = None;
                self.signals.reading.set();
            }
            if !self.signals.reading.take() {
                return Ok(());
            }
            let Poll::Ready(incoming) = self.socket.poll_next(reading) else { return Ok(()) };
            self.signals.reading.set(); // There may be more.
            let incoming = match incoming {
                Incoming::Message(message) => match message.as_text() {
                    Some(text) => packet::parse(text)?,
                    None => EnginePacket::Binary(message.as_bytes().clone()),
                },
                Incoming::Pong(payload) => {
                    if frame::pong_number(&payload) == Some(self.pings) {
                        self.conn.acknowledge_all(std::mem::take(&mut self.marks));
                    }
                    continue;
                }
                Incoming::Ping(_) => continue,
                Incoming::Piece { .. } => unreachable!("a client sends only whole messages"),
                Incoming::Closed { .. } => return Err(End::Left),
                Incoming::Failed(error) => {
                    debug!(%error, "reading from the WebSocket failed");
                    return Err(End::Silent);
                }
            };
            self.work = self.conn.receive(&mut self.parser, incoming)?;
            self.beat_at = self.conn.state.lock().due();
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Queues the due heartbeat, events and mark while there is room. Returns whether there may be more.
    fn write(&mut self, cx: &Context<'_>, now: Instant) -> Result<bool, End> {
        if now >= self.beat_at {
            let mut state = self.conn.state.lock();
            state.is_busy = self.work.is_some();
            if !state.beat(now, &self.conn.endpoint.settings) {
                return Err(End::Silent);
            }
            self.beat_at = state.due();
        }
        let before = self.socket.queue().waiting_bytes();
        let mut has_more = true;
        while has_more && self.socket.has_room() {
            has_more = self.conn.write(&mut self.socket, cx)?;
        }
        let mut is_mark_due = self.mark_due().is_some_and(|due| due <= now);
        if self.socket.queue().waiting_bytes() != before {
            is_mark_due |= self.marks.is_empty() && now >= self.marking.with_messages_from();
            self.marking.handle_messages(now);
        }
        if is_mark_due {
            self.marking.handle_mark();
            self.marks = self.conn.state.lock().mark(now);
            if !self.marks.is_empty() {
                self.pings += 1;
                self.socket.push(frame::ping(self.pings));
            }
        }
        Ok(has_more)
    }

    /// Returns when a mark is due even if no further event is written. Only one may be unconfirmed at a time.
    fn mark_due(&self) -> Option<Instant> {
        self.marking.due().filter(|_| self.marks.is_empty())
    }
}
