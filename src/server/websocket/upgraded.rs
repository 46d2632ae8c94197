//! Serves connections that become WebSockets, after the HTTP handshake.

use std::{future::Future, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::{rt::TokioIo, server::conn::auto};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tracing::Span;

use super::{bare_socket, session_socket};
use crate::{
    base::{Tasks, logging::debug},
    hub::{BareSocketParts, SocketCall},
    id::TopicName,
    proto::wire::MAX_MESSAGE_BYTES,
    server::{
        ConnectionPermit, Feed, FrameReader, Negotiation, Reservation, Socket,
        http::{Io, Watched},
    },
};

/// A way to serve a connection after its upgrade to a WebSocket.
pub(in crate::server) trait Upgrade: Send + 'static {
    /// Serves the connection to its end. `unread` was read from it already.
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static;
}

/// Serves a WebSocket once the HTTP server releases the connection. This happens in a new task with
/// the span `serving`, so that the memory of the handshake is freed.
pub(in crate::server) fn upgrade(
    asked: OnUpgrade,
    what: impl Upgrade,
    tasks: &Tasks,
    span: Span,
    serving: Span,
) {
    let spawner = tasks.clone();
    tasks.spawn(span, async move {
        match asked.await.map(take_stream) {
            Ok(Ok((stream, unread))) => spawner.spawn(serving, what.serve(stream, unread)),
            Ok(Err(upgraded)) => {
                let io = TokioIo::new(upgraded);
                spawner.spawn(serving, what.serve(io, Bytes::new()));
            }
            Err(error) => debug!(%error, "client disconnected before the upgrade"),
        }
    });
}

/// A WebSocket that becomes the attachment of a session.
pub(in crate::server) struct SessionUpgrade {
    pub(in crate::server) feed: Feed,
    pub(in crate::server) negotiation: Negotiation,
    pub(in crate::server) path: TopicName,
    pub(in crate::server) connection_permit: Option<ConnectionPermit>,
    pub(in crate::server) memory: Reservation,
}

impl Upgrade for SessionUpgrade {
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static {
        let Self { feed, negotiation, path, connection_permit, memory } = self;
        let socket = Socket::new(io, unread, FrameReader::new(MAX_MESSAGE_BYTES)).within(memory);
        let permit = connection_permit.map(|connection| connection.permit); // The task does not need the addresses.
        session_socket::serve(socket, feed, &negotiation, &path).map(|()| drop(permit))
    }
}

/// A bare WebSocket: it has a handler of its own, and no session.
pub(in crate::server) struct BareUpgrade {
    pub(in crate::server) bare: BareSocketParts,
    pub(in crate::server) request: http::Request<()>,
    pub(in crate::server) tasks: Tasks,
    pub(in crate::server) connection_permit: Option<ConnectionPermit>,
    pub(in crate::server) memory: Reservation,
    /// How often the client is pinged.
    pub(in crate::server) heartbeat: Duration,
    /// How long the client's credential stays valid, if it expires.
    pub(in crate::server) time_left: Option<Duration>,
}

impl Upgrade for BareUpgrade {
    /// Tells the handler that its bare WebSocket has opened, and serves it. The socket counts towards the node's limits
    /// (`counted`, `permit`) until it ends. `unread` has the bytes that were already read from `io`.
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static {
        let Self { bare, request, tasks, connection_permit, heartbeat, time_left, memory } = self;
        let BareSocketParts { mailbox, queue, whole_bytes, counted } = bare;
        let socket = Socket::new(io, unread, FrameReader::in_pieces(whole_bytes)).within(memory);
        mailbox.post(SocketCall::Opened(request));
        let permit = connection_permit.map(|connection| connection.permit);
        bare_socket::serve(socket, queue, mailbox, heartbeat, time_left, tasks)
            .map(|()| drop((counted, permit)))
    }
}

/// A WebSocket that only shows its client that WebSockets get through.
pub(in crate::server) struct ProbeUpgrade;

impl Upgrade for ProbeUpgrade {
    async fn serve<IO: Io>(self, mut io: IO, _: Bytes) {
        const CLOSE_WITH_1000: [u8; 4] = [0x88, 2, 0x03, 0xE8];
        // The client may be gone.
        let _ = io.write_all(&CLOSE_WITH_1000).await;
        let _ = io.flush().await;
    }
}

/// Returns the bare connection and the bytes that were read from it already, if it is TCP. Without
/// the wrappers of the HTTP server, it takes less memory and less time for each write.
fn take_stream(upgraded: Upgraded) -> Result<(TcpStream, Bytes), Upgraded> {
    let upgraded = match upgraded.downcast::<TokioIo<Watched<TcpStream>>>() {
        Ok(parts) => return Ok(parts.io.into_inner().into_parts(parts.read_buf)),
        Err(upgraded) => upgraded,
    };
    match upgraded.downcast::<TokioIo<TcpStream>>() {
        Ok(parts) => Ok((parts.io.into_inner(), parts.read_buf)),
        Err(upgraded) => {
            let parts = auto::upgrade::downcast::<TokioIo<TcpStream>>(upgraded)?;
            Ok((parts.io.into_inner(), parts.read_buf))
        }
    }
}
