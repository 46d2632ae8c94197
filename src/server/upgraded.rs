//! Serves connections that become WebSockets, after the HTTP handshake.

use std::{future::Future, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::{rt::TokioIo, server::conn::auto};
use tokio::net::TcpStream;
use tracing::Span;

use super::{
    Feed, FrameReader, Negotiation, Reservation, Slot, Socket, bare_socket,
    http::{Io, Watched},
    session_socket,
};
use crate::{
    hub::{Bare, Happening, Tasks, logging::debug},
    id::TopicName,
    proto::wire::MAX_MESSAGE_BYTES,
};

/// A way to serve a connection after its upgrade to a WebSocket.
pub(super) trait Upgrade: Send + 'static {
    /// Serves the connection to its end. `unread` was read from it already.
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static;
}

/// Serves a WebSocket once the HTTP server releases the connection. This happens in a new task with
/// the span `serving`, so that the memory of the handshake is freed.
pub(super) fn upgrade(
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
pub(super) struct Attach {
    pub(super) feed: Feed,
    pub(super) negotiation: Negotiation,
    pub(super) path: TopicName,
    pub(super) slot: Option<Slot>,
    pub(super) memory: Reservation,
}

impl Upgrade for Attach {
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static {
        let Self { feed, negotiation, path, slot, memory } = self;
        let socket = Socket::new(io, unread, FrameReader::new(MAX_MESSAGE_BYTES)).within(memory);
        let permit = slot.map(|slot| slot.permit); // The task does not need the addresses.
        session_socket::serve(socket, feed, &negotiation, &path).map(|()| drop(permit))
    }
}

/// A bare WebSocket: it has a handler of its own, and no session.
pub(super) struct Converse {
    pub(super) bare: Bare,
    pub(super) request: http::Request<()>,
    pub(super) tasks: Tasks,
    pub(super) slot: Option<Slot>,
    pub(super) memory: Reservation,
    /// How often the client is pinged.
    pub(super) heartbeat: Duration,
    /// How long the client's credential stays valid, if it expires.
    pub(super) time_left: Option<Duration>,
}

impl Upgrade for Converse {
    fn serve<IO: Io>(self, io: IO, unread: Bytes) -> impl Future<Output = ()> + Send + 'static {
        let Self { bare, request, tasks, slot, heartbeat, time_left, memory } = self;
        let Bare { mailbox, line, whole_bytes, counted } = bare;
        let socket = Socket::new(io, unread, FrameReader::in_pieces(whole_bytes)).within(memory);
        mailbox.post(Happening::Opened(request));
        let permit = slot.map(|slot| slot.permit);
        bare_socket::serve(socket, line, mailbox, heartbeat, time_left, tasks)
            .map(|()| drop((counted, permit)))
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
