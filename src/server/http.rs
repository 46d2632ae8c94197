//! The HTTP server: serves each connection over HTTP/1.1 with upgrades, or over HTTP/2.
//!
//! The client's first bytes show which version it speaks, because those of HTTP/2 are fixed. The
//! server peeks at them without taking them, so that after an upgrade the connection is a bare
//! [`TcpStream`].

pub(crate) mod body;
mod chunks;
pub(super) mod connection_limit;
pub(crate) mod exchange;
pub(super) mod gzip;
mod handover;
mod responder;
pub(crate) mod responses;
pub(super) mod tls;
mod version1;
mod watched;

use std::{
    convert::Infallible,
    future::Future,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http::Request;
use hyper::{body::Incoming, rt::Executor, server::conn::http2, service::service_fn};
use hyper_util::rt::TokioIo;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{Span, debug_span};

pub(super) use handover::LongRunning;
pub(crate) use responder::{BoxBody, BoxError, Responder, boxed};
pub(super) use watched::Watched;

use self::{exchange::PingTimer, watched::Activity};
use super::{ConnectionLimit, Tls};
use crate::{
    base::{
        Tasks,
        logging::debug,
        system::tcp::{self, Patience},
    },
    hub::{Incident, Warnings},
};

/// Limits on what any client may ask of the server, before the node knows who it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpLimits {
    /// How long a client may take for a TLS handshake, and for the head of a request, counted from
    /// its first byte. Defaults to 10 s.
    pub(crate) head_timeout: Duration,
    /// The maximum size of a request's head in bytes. Defaults to 16 KiB; a longer one is answered
    /// with 431.
    pub(crate) head_bytes: usize,
    /// The maximum number of headers of a request. Defaults to 64; more are answered with 431.
    pub(crate) headers: usize,
    /// The maximum number of open requests on one HTTP/2 connection. Defaults to 100; further ones
    /// wait. 0 disables HTTP/2.
    pub(crate) streams: u32,
    /// How long open requests may continue once the node shuts down. Defaults to 10 s.
    pub(crate) shutdown_timeout: Duration,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            head_timeout: Duration::from_secs(10),
            head_bytes: 16 * 1024,
            headers: 64,
            streams: 100,
            shutdown_timeout: Duration::from_secs(10),
        }
    }
}

/// A connection that a task can own.
pub(crate) trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for T {}

/// Listens on an address.
///
/// # Errors
///
/// The operating system refuses, for example because the address is in use.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    tcp::allow_restart(&socket)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Gives the application's listener the same backlog as the node's own. The standard library asks for
/// 128. The OS drops connection attempts beyond the backlog, and clients retry only after a second.
pub(crate) fn raise_backlog(listener: &std::net::TcpListener) {
    let _ = SockRef::from(listener).listen(BACKLOG); // On failure, the old backlog stays.
}

/// Accepts and serves connections until the node shuts down. Open requests may then finish.
///
/// If accepting fails for a reason that is not one client's, warns and pauses, for longer with each failure in a row.
///
/// # Cancel safety
///
/// Dropping the future stops accepting connections. Open connections continue.
pub(crate) async fn serve(
    listener: TcpListener,
    service: Responder,
    tls: Option<&Tls>,
    connection_limit: &ConnectionLimit,
    tasks: &Tasks,
    limits: HttpLimits,
) {
    let _serving = hold_shutdown(tasks);
    tcp::configure_listener(&SockRef::from(&listener));
    // The closure owns the service, which need not be `Sync`.
    let admit = move |accepted| admit(accepted, &service, tls, connection_limit, tasks, limits);
    let mut failures_in_a_row = 0;
    while let Some(accepted) = tasks.until_cancelled(listener.accept()).await {
        match accepted {
            Ok(accepted) => {
                failures_in_a_row = 0;
                admit(accepted);
            }
            Err(error) if is_of_one_client(&error) => {
                debug!(%error, "a client's connection failed before it was accepted");
            }
            Err(error) => {
                failures_in_a_row += 1;
                let pause = ACCEPT_PAUSE.saturating_mul(failures_in_a_row).min(MAX_ACCEPT_PAUSE);
                connection_limit.warnings.note(Incident::Accept, "the system", error);
                tasks.until_cancelled(tokio::time::sleep(pause)).await;
            }
        }
    }
    // Closing the socket would reset the connections that wait to be accepted, and a request may be
    // on its way on each of them.
    let Ok(listener) = listener.into_std() else { return };
    for _ in 0..BACKLOG {
        let Ok((stream, peer)) = listener.accept() else { return };
        let adopted = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream));
        if let Ok(stream) = adopted {
            admit((stream, peer));
        }
    }
}

/// Serves HTTP/1.1 on a connection of a simulation.
#[cfg(feature = "sim")]
pub(crate) fn serve_in_memory(stream: tokio::io::DuplexStream, service: Responder, tasks: &Tasks) {
    let (limits, leaving) = Default::default();
    let context = Context {
        tasks: tasks.clone(),
        limits,
        idle: connection_limit::IDLE_CONNECTION,
        leaving,
        keep_alive_limit: None,
        warnings: Warnings::default(),
    };
    tasks
        .spawn(Span::none(), async move { drop(version1::serve(stream, service, &context).await) });
}

/// Delays a shutdown until the returned sender is dropped, for at most `LATE`, so that connections
/// in the backlog can still be accepted.
fn hold_shutdown(tasks: &Tasks) -> oneshot::Sender<Infallible> {
    let (serving, mut served) = oneshot::channel();
    let ending = tasks.clone();
    tasks.spawn(Span::none(), async move {
        tokio::select! {
            biased;
            _ = &mut served => return,
            () = ending.cancelled() => {}
        }
        let _ = tokio::time::timeout(LATE, served).await;
    });
    serving
}

/// Sets the TCP options of a new connection, and serves it in a task of its own. If the node is at its limit of
/// connections, the task only answers with an error. If too many such refusals are running, the connection is dropped.
fn admit(
    (stream, peer): (TcpStream, SocketAddr),
    service: &Responder,
    tls: Option<&Tls>,
    connection_limit: &ConnectionLimit,
    tasks: &Tasks,
    limits: HttpLimits,
) {
    let span = debug_span!("http", %peer);
    let socket = SockRef::from(&stream);
    if !tcp::is_configured(&socket)
        && let Err(error) = tcp::configure(&socket)
    {
        debug!(%error, "cannot set the TCP options of a client's connection");
    }
    if peer.ip().to_canonical().is_loopback() {
        tcp::set_patience(&socket, Patience::Proxy);
    }
    let acceptor = tls.map(|tls| tls.acceptor(limits.streams > 0));
    let idle = connection_limit.idle();
    let leaving = connection_limit.leaving().clone();
    let context = Context {
        tasks: tasks.clone(),
        limits,
        idle,
        leaving,
        keep_alive_limit: connection_limit.keep_alive_limit.clone(),
        warnings: connection_limit.warnings.clone(),
    };
    if let Some(connection_permit) = connection_limit.take(&stream, peer, tls.is_some()) {
        let service = service.for_connection(connection_permit, &connection_limit.open_requests);
        tasks.spawn(span, serve_stream(acceptor, stream, service, context));
    } else if let Some(refusal) = connection_limit.refusal() {
        let refuse =
            async |request: Request<Incoming>| Ok(responses::too_many_connections(&request));
        let refusing = serve_stream(acceptor, stream, Responder::new(refuse), context);
        tasks.spawn(span, async move {
            let _ = tokio::time::timeout(REFUSAL_TIMEOUT, refusing).await;
            drop(refusal);
        });
    }
}

/// Returns true if an error of `accept` concerns one connection only. Any other error, such as a
/// lack of file descriptors or memory, would recur at once.
fn is_of_one_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// The settings that all connections of a server share. Cheap to clone.
#[derive(Clone, Debug)]
struct Context {
    tasks: Tasks,
    limits: HttpLimits,
    /// The idle timeout.
    idle: Duration,
    /// Cancelled when the node leaves: each connection then closes after its next response.
    leaving: CancellationToken,
    keep_alive_limit: Option<Arc<connection_limit::KeepAliveLimit>>,
    warnings: Warnings,
}

impl Context {
    /// Awaits `action`, the client's next action, for at most `timeout`. Returns `None` on timeout, or if the idle
    /// connection is evicted.
    ///
    /// When the node shuts down, this waits for a moment longer. Otherwise a request that a proxy
    /// has just sent would be lost.
    async fn wait<F: Future>(&self, timeout: Duration, action: F) -> Option<F::Output> {
        let mut action = pin!(action);
        let evicted = async {
            match &self.keep_alive_limit {
                Some(kept) => Box::pin(kept.until_evicted()).await, // Boxed, because each client has this future.
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            result = action.as_mut() => return Some(result),
            () = tokio::time::sleep(timeout) => return None,
            () = evicted => return None,
            () = self.tasks.cancelled() => {}
        }
        tokio::time::timeout(LATE, action).await.ok()
    }
}

/// Serves a connection, after a TLS handshake if there is an `acceptor`. ALPN selects the HTTP
/// version. Without TLS, the client's first bytes do.
async fn serve_stream(
    acceptor: Option<TlsAcceptor>,
    stream: TcpStream,
    service: Responder,
    context: Context,
) {
    let HttpLimits { head_timeout, streams, .. } = context.limits;
    let Some(acceptor) = acceptor else {
        let is_http2 = match streams {
            0 => Ok(false),
            _ => speaks_http2(&stream, &context).await,
        };
        return match is_http2 {
            Ok(is_http2) => serve_connection(stream, is_http2, service, context).await,
            Err(error) => debug!(%error, "connection closed before the first request"),
        };
    };
    let secure = async move {
        match context.wait(head_timeout, acceptor.accept(stream)).await {
            Some(Ok(stream)) => {
                let is_http2 = stream.get_ref().1.alpn_protocol() == Some(tls::HTTP2);
                serve_connection(stream, is_http2, service, context).await;
            }
            Some(Err(error)) => debug!(%error, "TLS handshake failed"),
            None => debug!("TLS handshake timed out"),
        }
    };
    // Boxed, so that the tasks of plain connections reserve no memory for TLS.
    Box::pin(secure).await;
}

/// Serves a connection with the given HTTP version, and logs how it ended.
async fn serve_connection(stream: impl Io, is_http2: bool, service: Responder, context: Context) {
    let served = if is_http2 {
        // Boxed, so that the tasks of HTTP/1.1 connections reserve no memory for HTTP/2.
        Box::pin(serve_http2(stream, service, &context)).await
    } else {
        version1::serve(stream, service, &context).await
    };
    match served {
        Some(Ok(())) => {}
        Some(Err(error)) if error.downcast_ref().is_some_and(hyper::Error::is_parse_too_large) => {
            context.warnings.note(Incident::Head, "a client", error);
        }
        Some(Err(error)) => debug!(%error, "HTTP connection closed with an error"),
        None => debug!("connection closed: node shutdown or idle timeout"),
    }
}

/// How serving a connection ended.
type ConnectionEnd = Result<(), BoxError>;

/// Serves an HTTP/2 connection to its end. Returns `None` if that took too long after the node shut
/// down, or if the client never sent a request.
///
/// When the node leaves, a client that has sent a request receives a `GOAWAY`: it must send new
/// requests on another connection. Its open requests are still answered.
async fn serve_http2(
    stream: impl Io,
    service: Responder,
    context: &Context,
) -> Option<ConnectionEnd> {
    let builder = http2(context, PingTimer(service.exchanges()));
    let stream = Watched::new(stream, Bytes::new(), Arc::new(Activity::new(service.exchanges())));
    let first_request = CancellationToken::new();
    let first_request_signal = first_request.clone();
    let signalling_service = service_fn(move |request| {
        first_request_signal.cancel();
        service.call(request)
    });
    let connection = builder.serve_connection(TokioIo::new(stream), signalling_service);
    let mut connection = pin!(connection);
    let node_leaving = async {
        first_request.cancelled().await;
        context.leaving.cancelled().await;
    };
    // After the first request, HTTP/2 pings check that the client is alive.
    let idle_timeout = async {
        tokio::time::sleep(context.idle).await;
        if first_request.is_cancelled() {
            std::future::pending().await
        }
    };
    let sent_no_request = tokio::select! {
        biased;
        served = connection.as_mut() => return Some(served.map_err(Into::into)),
        () = context.tasks.cancelled() => false,
        () = node_leaving => false,
        () = idle_timeout => true,
    };
    connection.as_mut().graceful_shutdown();
    if sent_no_request {
        let result = tokio::time::timeout(context.limits.head_timeout, connection).await;
        return result.ok().map(|served| served.map_err(Into::into));
    }
    let served = drive(connection, |_| {}, context).await;
    served.map(|served| served.map_err(Into::into))
}

/// Runs `future` to completion. When the node shuts down, calls `end` on it after `LATE`. Returns
/// `None` if the graceful shutdown then times out.
async fn drive<F: Future>(
    mut future: Pin<&mut F>,
    end: impl FnOnce(Pin<&mut F>),
    Context { tasks, limits, .. }: &Context,
) -> Option<F::Output> {
    tokio::select! {
        biased;
        () = tasks.cancelled() => {}
        done = future.as_mut() => return Some(done),
    }
    // Wait briefly before the graceful shutdown, because a request may already be in flight.
    if let Ok(done) = tokio::time::timeout(LATE, future.as_mut()).await {
        return Some(done);
    }
    end(future.as_mut());
    tokio::time::timeout(limits.shutdown_timeout, future).await.ok()
}

fn http2(Context { tasks, limits, .. }: &Context, timer: PingTimer) -> http2::Builder<Spawn> {
    let mut builder = http2::Builder::new(Spawn(tasks.clone()));
    builder
        .timer(timer)
        .max_concurrent_streams(limits.streams)
        .max_header_list_size(u32::try_from(limits.head_bytes).unwrap_or(u32::MAX))
        .keep_alive_interval(HTTP2_PING_INTERVAL)
        .keep_alive_timeout(HTTP2_PING_TIMEOUT);
    builder
}

/// Returns true if a client's first bytes are those of HTTP/2. The bytes stay unread.
///
/// # Errors
///
/// The connection failed, or the client sent nothing for too long.
async fn speaks_http2(stream: &TcpStream, context: &Context) -> io::Result<bool> {
    let mut first = [0; HTTP2_START.len()];
    let result = context.wait(context.idle, stream.peek(&mut first)).await;
    let mut peeked_bytes = result.ok_or(io::ErrorKind::TimedOut)??;
    let matches_preface = async {
        loop {
            if peeked_bytes == 0 || first[..peeked_bytes] != HTTP2_START[..peeked_bytes] {
                return Ok(false);
            }
            if peeked_bytes == HTTP2_START.len() {
                return Ok(true);
            }
            // Peeked bytes stay in the socket, so it is always readable and cannot signal that more
            // have come.
            tokio::time::sleep(PEEK_PAUSE).await;
            peeked_bytes = stream.peek(&mut first).await?;
        }
    };
    tokio::time::timeout(context.limits.head_timeout, matches_preface).await?
}

/// Sets the TCP timeout for unacknowledged data. Does nothing if `io` is neither TCP nor TLS over TCP.
fn set_patience(io: &dyn std::any::Any, patience: Patience) {
    let secure = io.downcast_ref::<tokio_rustls::server::TlsStream<TcpStream>>();
    let stream = secure.map(|secure| secure.get_ref().0).or_else(|| io.downcast_ref());
    let Some(stream) = stream else { return };
    let is_local = || stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
    let patience = match patience {
        Patience::Client if is_local() => Patience::Proxy,
        patience => patience,
    };
    tcp::set_patience(&SockRef::from(stream), patience);
}

/// An executor that runs the requests of an HTTP/2 connection as tasks of the node.
#[derive(Clone, Debug)]
struct Spawn(Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Spawn {
    fn execute(&self, request: F) {
        self.0.spawn(Span::current(), request);
    }
}

/// How many connections may wait to be accepted. When a node dies, many clients reconnect at once.
const BACKLOG: i32 = 4096;
/// How long to pause after `accept` failed, times the number of failures in a row.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const MAX_ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// The grace period at shutdown for requests that are already in flight.
const LATE: Duration = Duration::from_millis(200);
/// How long it may take to tell a client that the node is full, including the TLS handshake.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The first bytes of an HTTP/2 connection. No HTTP/1 request can begin with them.
const HTTP2_START: [u8; 4] = *b"PRI ";
const PEEK_PAUSE: Duration = Duration::from_millis(10);
const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(20);
const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests;
