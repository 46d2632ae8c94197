//! The WebSocket of a Socket.IO client: the upgrade from polling, and the protocol after it.
//!
//! The client confirms delivery by answering WebSocket pings, which its application never sees. Engine.IO
//! has pings of its own, by which the client notices that the node is gone.

use std::{
    future::{Future, poll_fn},
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::Span;

use super::{
    Endpoint,
    channel::Channel,
    connection::{End, EngineConnection, EngineTransport, Work},
    packet::{self, EnginePacket, Parser, Sink},
    peers::{ConnectionRequest, Handover, MovedChannel, PeerRequest, PeerResponse},
    polling::{Refused, UPGRADE_TIMEOUT},
};
use crate::{
    base::{clock, logging::debug},
    hub::{Intent, Requester},
    id::NodeId,
    proto::{AttachmentKey, CloseCode, Mark, Position},
    server::{
        ConnectionPermit, FrameReader, Incoming, Reservation, Socket,
        http::Io,
        mark_timer::MarkTimer,
        websocket::{
            frame,
            socket_task::{CLOSE_TIMEOUT, SocketProtocol, SocketTask},
            upgraded::Upgrade,
        },
        write_queue::Backlog,
    },
};

/// How long after an event a client is asked to confirm it, at the latest.
const MARK_WITHIN: Duration = Duration::from_millis(750);

/// A WebSocket that a client has opened.
pub(in crate::server) struct EngineUpgrade {
    pub(super) endpoint: Arc<Endpoint>,
    /// The connection that the client upgrades. `None` if the WebSocket starts a new connection.
    pub(super) upgraded: Option<ConnectionRequest>,
    pub(super) client: Requester,
    pub(super) connection_permit: Option<ConnectionPermit>,
    pub(super) memory: Reservation,
}

impl Upgrade for EngineUpgrade {
    /// Serves an Engine.IO WebSocket: opens a new connection, or upgrades the polling one that `upgraded` names. Closes
    /// the socket if that upgrade fails. `unread` has the bytes that were already read from `io`.
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static {
        let Self { endpoint, upgraded, client, connection_permit, memory } = self;
        let mut socket =
            Socket::new(io, unread, FrameReader::new(endpoint.settings.max_bytes())).within(memory);
        async move {
            let connection = match upgraded {
                None => Some((endpoint.greet(&mut socket, client), Parser::default())),
                Some(request) => endpoint.upgrade(&mut socket, &request, client).await,
            };
            let Some((connection, parser)) = connection else { return close(&mut socket).await };
            if is_java(&connection) {
                socket.omit_close();
            }
            let task =
                SocketTask::new(socket, EngineProtocol::new(Arc::clone(&connection), parser));
            connection.state.lock().set_writable(task.target());
            let tasks = endpoint.tasks.clone();
            // Continue in a new task, so that the memory of the upgrade's future is freed.
            endpoint.tasks.spawn(Span::current(), async move {
                task.run(tasks.cancelled().map(|()| End::SentAway)).await;
                drop(connection_permit);
            });
        }
    }
}

impl Endpoint {
    /// Serves a new client on a WebSocket of the simulator, which needs no HTTP.
    #[cfg(feature = "sim")]
    pub(crate) async fn accept(self: Arc<Self>, io: tokio::io::DuplexStream, client: Requester) {
        let memory = crate::server::UploadPool::new(usize::MAX / 2).reservation();
        EngineUpgrade { endpoint: self, upgraded: None, client, connection_permit: None, memory }
            .serve(io, Bytes::new())
            .await;
    }

    /// Starts a new connection on a WebSocket, and queues the Engine.IO `open` packet.
    fn greet<IO: AsyncRead + AsyncWrite + Unpin>(
        self: &Arc<Self>,
        socket: &mut Socket<IO>,
        client: Requester,
    ) -> Arc<EngineConnection> {
        let sid = self.fresh_sid();
        let is_polled = false;
        socket.text(&[&self.settings.greeting(&sid, is_polled)]);
        EngineConnection::new(sid, EngineTransport::Socket, client, Arc::clone(self))
    }

    /// Runs Engine.IO's upgrade from polling to this WebSocket: answers the client's probe, and waits for its `Upgrade`
    /// packet. Takes the connection over if another node has it. Returns the connection with its parser, or `None` if a
    /// step fails or times out. The client then goes on polling if it can.
    async fn upgrade<IO: AsyncRead + AsyncWrite + Unpin>(
        self: &Arc<Self>,
        socket: &mut Socket<IO>,
        request: &ConnectionRequest,
        client: Requester,
    ) -> Option<(Arc<EngineConnection>, Parser)> {
        let owner = self.remote_owner(request);
        if owner.is_none()
            && self.find(request).ok()?.state.lock().transport != EngineTransport::Polled
        {
            return None; // Another WebSocket upgrades the connection, or has done so.
        }
        let probed = async {
            expect(socket, EnginePacket::PingUpgrade).await?;
            match owner {
                None => self.find(request)?.probe()?,
                Some(owner) => {
                    let probe = PeerRequest::Probe { request: request.clone() };
                    self.ask_peer(owner, probe).await?;
                }
            }
            Ok::<_, Refused>(())
        };
        tokio::time::timeout(UPGRADE_TIMEOUT, probed).await.ok()?.ok()?;
        socket.engine_packet(EnginePacket::PongUpgrade);
        let upgraded = async {
            expect(socket, EnginePacket::Upgrade).await?;
            match owner {
                None => {
                    let connection = self.find(request)?;
                    let parser = connection.upgrade(EngineTransport::Socket).await?;
                    Ok((connection, parser))
                }
                Some(owner) => self.take_over(owner, request, client).await,
            }
        };
        let upgraded = tokio::time::timeout(UPGRADE_TIMEOUT, upgraded).await;
        if let Ok(Ok(connection)) = upgraded {
            return Some(connection);
        }
        match owner {
            None => self.find(request).ok()?.forget_probe(),
            Some(owner) => {
                self.notify_peer(owner, PeerRequest::ForgetProbe { request: request.clone() });
            }
        }
        None
    }

    /// Takes a connection over from the node that has it.
    ///
    /// Waits until this node has applied that node's operations up to the handover (`next`). Then restores the unsent
    /// packets (`out`), and resumes the session of each namespace. Fails if one of them cannot be resumed.
    async fn take_over(
        self: &Arc<Self>,
        owner: NodeId,
        request: &ConnectionRequest,
        client: Requester,
    ) -> Result<(Arc<EngineConnection>, Parser), Refused> {
        let to = self.hub.id();
        let upgrade = PeerRequest::Upgrade { request: request.clone(), to };
        let answer = self.ask_peer(owner, upgrade).await?;
        let PeerResponse::Moved(Handover { next, out, channels, unfinished }) = answer else {
            return Err(Refused);
        };
        let mut parser = Parser::default();
        for part in unfinished.iter().flat_map(|text| packet::parse(text)) {
            parser.push(part, self.settings.max_bytes()).map_err(|_| Refused)?;
        }
        self.wait_until(|core| core.replica().applied().get(owner) >= next).await;
        let connection = EngineConnection::new(
            request.sid.clone(),
            EngineTransport::Socket,
            client,
            Arc::clone(self),
        );

        out.iter().flat_map(|text| packet::parse(text)).for_each(|packet| connection.send(packet));
        for MovedChannel { namespace, session, offset, greeting, asides, retried, auth } in channels
        {
            let offset = offset.and_then(|token| Position::parse_token(&token).ok());
            let resumed = async {
                let auth = auth.as_deref().unwrap_or("{}");
                let permit = connection.admit(&namespace, auth, Intent::Move).await.ok()?;
                Some((connection.resume(session, offset.clone(), &permit).await?, permit))
            };
            let Some(((feed, offsets), permit)) = resumed.await else {
                connection.end(End::SentAway); // The client connects again, and learns what it lost.
                return Err(Refused);
            };
            let form = self.application.event_form(permit.topic());
            let offsets = offset.map(|_| offsets);
            let mut channel =
                Channel::new(namespace, feed, &permit, form, offsets, greeting, &self.settings);
            // Mark these events as stored: this node has replicated all operations of the previous node.
            for (key, id) in &retried {
                channel.keyed_events.expect(key, *id);
                channel.keyed_events.set_stored(key);
            }
            for direct in asides {
                channel.push(direct.into());
            }
            connection.add(channel);
        }
        self.insert(&connection); // Only now: nothing would remove it after a failure or a timeout above.
        debug!(%owner, "Socket.IO connection taken over from another node");
        Ok((connection, parser))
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
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await; // The client may be gone.
}

/// Returns whether this is the Java client. After a close frame, that client ignores the end of the connection until
/// its ping times out.
fn is_java(connection: &EngineConnection) -> bool {
    connection.client.redacted().user_agent().is_some_and(|agent| agent.starts_with("okhttp/"))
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

/// The protocol of a WebSocket that carries an Engine.IO connection.
struct EngineProtocol {
    connection: Arc<EngineConnection>,
    parser: Parser,
    /// Pending work that must finish before the task reads the next packet.
    work: Option<Work>,
    /// The number of WebSocket pings sent.
    pings_sent: u64,
    /// The marks that the client confirms with its pong to the last ping.
    marks: Vec<(AttachmentKey, Mark)>,
    mark_timer: MarkTimer,
    /// When the heartbeat is due. It is a copy, so that a delivery can read it without a lock.
    heartbeat_at: Instant,
}

impl SocketProtocol for EngineProtocol {
    type End = End;

    const LOST: End = End::Silent;
    const WRITES_AFTER_INPUT: bool = true;

    fn is_busy(&self, _: &Socket<impl Io>) -> bool {
        self.work.is_some()
    }

    fn resume(&mut self, cx: &mut Context<'_>) {
        self.work.take_if(|work| work.as_mut().poll(cx).is_ready());
    }

    /// Handles a WebSocket frame of the client. A message is an Engine.IO packet. The pong to the latest ping
    /// acknowledges what was written before that ping. An error ends the connection.
    fn receive(&mut self, _: &mut Socket<impl Io>, incoming: Incoming) -> Result<(), End> {
        let packet = match incoming {
            Incoming::Message(message) => match message.as_text() {
                Some(text) => packet::parse(text)?,
                None => EnginePacket::Binary(message.as_bytes().clone()),
            },
            Incoming::Pong(payload) => {
                if frame::pong_number(&payload) == Some(self.pings_sent) {
                    self.connection.acknowledge_all(std::mem::take(&mut self.marks));
                }
                return Ok(());
            }
            Incoming::Ping(_) => return Ok(()),
            Incoming::Piece { .. } => unreachable!("a client sends only whole messages"),
            Incoming::Closed { .. } => return Err(End::Left),
            Incoming::Failed(_) => return Err(Self::LOST),
        };
        self.work = self.connection.receive(&mut self.parser, packet)?;
        self.heartbeat_at = self.connection.state.lock().due();
        Ok(())
    }

    /// Queues the connection's packets while the socket has room, and returns whether more may wait. Adds a mark, a
    /// ping whose pong confirms these packets, if one is due and no earlier one is unanswered.
    fn write(&mut self, socket: &mut Socket<impl Io>, cx: &Context<'_>) -> Result<Backlog, End> {
        let before = socket.queue().waiting_bytes();
        let mut backlog = Backlog::More;
        while backlog == Backlog::More && socket.has_room() {
            // End the connection at once: if the fan-out loop is the caller, the task must find the same error.
            backlog =
                self.connection.write(socket, cx).inspect_err(|&why| self.connection.end(why))?;
        }
        if socket.queue().waiting_bytes() != before {
            let now = clock::now();
            let is_mark_due =
                self.marks.is_empty() && now >= self.mark_timer.earliest_piggyback_at();
            let uncounted = 0; // Bytes matter only to a client that confirms late.
            self.mark_timer.handle_messages(uncounted, now);
            if is_mark_due {
                self.mark(socket, now);
            }
        }
        Ok(backlog)
    }

    fn timeout(&self) -> Instant {
        self.mark_due().map_or(self.heartbeat_at, |due| due.min(self.heartbeat_at))
    }

    /// Sends the heartbeat and the request to confirm written packets (`mark`), each if it is due. Fails if the client
    /// has timed out.
    fn handle_timeout(&mut self, socket: &mut Socket<impl Io>, now: Instant) -> Result<(), End> {
        if now >= self.heartbeat_at {
            let mut state = self.connection.state.lock();
            state.is_handling_packets = self.work.is_some();
            if !state.try_keep_alive(now, &self.connection.endpoint.settings) {
                return Err(End::Silent);
            }
            self.heartbeat_at = state.due();
        }
        if self.mark_due().is_some_and(|due| due <= now) {
            self.mark(socket, now);
        }
        Ok(())
    }

    /// Ends and unregisters the connection, and queues a close frame. The Java client gets none, because it would then
    /// ignore the end of the connection until its ping times out.
    fn finish(&mut self, socket: &mut Socket<impl Io>, why: End) {
        self.connection.end(why);
        self.connection.endpoint.remove(&self.connection);
        if is_java(&self.connection) {
            return;
        }
        let code = match why {
            End::SentAway => CloseCode::GoingAway,
            End::Malformed => CloseCode::Protocol,
            End::Left | End::Silent => CloseCode::Normal,
        };
        socket.start_close(code.get(), "");
    }
}

impl EngineProtocol {
    fn new(connection: Arc<EngineConnection>, parser: Parser) -> Self {
        let now = clock::now();
        let mark_timer = MarkTimer::new(MARK_WITHIN, now);
        Self {
            connection,
            parser,
            work: None,
            pings_sent: 0,
            marks: Vec::new(),
            mark_timer,
            heartbeat_at: now,
        }
    }

    /// Asks the client to confirm what it was sent, if there is anything.
    fn mark(&mut self, socket: &mut Socket<impl Io>, now: Instant) {
        self.mark_timer.handle_mark();
        self.marks = self.connection.state.lock().mark(now);
        if !self.marks.is_empty() {
            self.pings_sent += 1;
            socket.push(frame::ping(self.pings_sent));
        }
    }

    /// Returns when a mark is due even if no further event is written. Only one may be unconfirmed at a time.
    fn mark_due(&self) -> Option<Instant> {
        self.mark_timer.due().filter(|_| self.marks.is_empty())
    }
}
