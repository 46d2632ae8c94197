//! Serves an HTTP/1.1 connection. hyper drives it while requests are answered. Our own code drives
//! it during a long-running response, and while the connection is idle.
//!
//! ```text
//!                 a request begins                    a long response
//!   await_request ----------------> HyperDriver (hyper) -------------> Chunks
//!     ^    |                          |       ^                          |
//!     |    | nothing for too long     |       | it has ended             |
//!     |    v                          |       +--------------------------+
//!     |   over <----------------------+
//!     |            the last answer    |
//!     +-------------------------------+
//!            nothing for a while
//! ```

use std::{
    convert::Infallible,
    future::{Future, poll_fn},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context as Cx, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::Request;
use hyper::{
    body::Incoming,
    server::conn::http1::{self, Parts, UpgradeableConnection},
    service::{HttpService, service_fn},
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::{
    BoxError, ConnectionEnd, Context, HttpLimits, Io, Responder,
    chunks::Chunks,
    drive,
    handover::{Handover, HandoverBody, LongBody, can_hand_over, can_hand_over_for, is_kept},
    responses,
    watched::{Activity, Watched},
};
use crate::{
    base::clock,
    server::{request::local::has_passed_proxy, signals::ResettableTimer},
};

/// The smallest limit that hyper accepts for its buffers, in bytes.
const MIN_BUFFER_BYTES: usize = 8192;

/// How long hyper keeps an idle connection, together with its buffers.
const RELEASE_BUFFERS_AFTER: Duration = Duration::from_secs(1);

/// How long a client may take to close its side of a connection that the node has ended.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves an HTTP/1 connection to its end. Returns `None` if that took too long after the node shut down, or if the
/// client was idle for too long.
///
/// To save memory, hyper has the connection only while it handles requests. This loop takes the connection back when it
/// is idle, and to write the body of a long-running response. It starts hyper again for the next request.
pub(super) async fn serve(
    stream: impl Io,
    service: Responder,
    context: &Context,
) -> Option<ConnectionEnd> {
    let handover = Arc::new(Handover::new(context.clone(), Activity::new(service.exchanges())));
    let mut service = with_handover(service, Arc::clone(&handover));
    let mut stream = stream;
    let mut unread = Bytes::new();
    loop {
        if unread.is_empty() {
            let coming = poll_fn(|cx| poll_some(&mut stream, cx));
            unread = match context.wait(context.idle, coming).await {
                Some(Ok(first)) if first.is_empty() => return Some(Ok(())),
                Some(Ok(first)) => first,
                Some(Err(error)) => return Some(Err(error.into())),
                None => {
                    let _ = tokio::time::timeout(DISCONNECT_TIMEOUT, stream.shutdown()).await;
                    return None;
                }
            };
        }
        let io = TokioIo::new(Watched::new(stream, unread, Arc::clone(&handover.activity)));
        let connection = builder(context.limits).serve_connection(io, service).with_upgrades();
        // Boxed, because this future is far larger than the long-lived ones that follow.
        let (pause, parts) = Box::pin(run_hyper(connection, &handover, context)).await?;
        let Some(Parts { io, read_buf, service: served, .. }) = parts else {
            return Some(Ok(())); // The connection is a WebSocket now.
        };
        let (io, pipelined) = io.into_inner().into_parts(read_buf);
        service = served;
        let long_body = match pause {
            Ok(Pause::HandedOver(long_body)) => long_body,
            Ok(Pause::Idle) => {
                (stream, unread) = (io, pipelined);
                continue;
            }
            over => {
                Box::pin(lingering_close(io)).await;
                return Some(over.map(drop));
            }
        };
        let mut chunks = Chunks::new(io, pipelined, long_body.body);
        let writing = poll_fn(|cx| chunks.poll_write(cx).map_err(Into::into));
        if let Err(error) = drive(Pin::new(&mut { writing }), |_| {}, context).await? {
            return Some(Err(error));
        }
        (stream, unread) = chunks.into_parts();
        if !long_body.is_kept || context.tasks.is_cancelled() {
            Box::pin(lingering_close(stream)).await;
            return Some(Ok(()));
        }
    }
}

/// Reads what has arrived, up to a kilobyte. An empty result is the end of the connection.
fn poll_some<IO: AsyncRead + Unpin>(io: &mut IO, cx: &mut Cx<'_>) -> Poll<io::Result<Bytes>> {
    let mut buffer = [0; 1024];
    let mut read = ReadBuf::new(&mut buffer);
    ready!(Pin::new(io).poll_read(cx, &mut read))?;
    Poll::Ready(Ok(Bytes::copy_from_slice(read.filled())))
}

/// Does a lingering close, so that the client gets the last response. Closing with unread input,
/// such as the rest of a refused body, would reset the connection, and the response would be lost.
async fn lingering_close<IO: AsyncRead + AsyncWrite + Unpin>(mut io: IO) {
    let ended = async {
        io.shutdown().await?;
        while !poll_fn(|cx| poll_some(&mut io, cx)).await?.is_empty() {}
        Ok::<_, io::Error>(())
    };
    // A client that does not close its side in time is cut off.
    let _ = tokio::time::timeout(DISCONNECT_TIMEOUT, ended).await;
}

/// Wraps a service so that the body of a long-running response is handed over: hyper writes only the head, and the
/// connection's task writes the rest. Also records the connection's activity, and marks a response as the last one if
/// the connection is to close. `is_kept` means that the connection stays open for another request.
fn with_handover(
    service: Responder,
    handover: Arc<Handover>,
) -> impl HttpService<Incoming, ResBody = HandoverBody, Error = Infallible, Future: Send> + Send {
    service_fn(move |request: Request<Incoming>| {
        let allows_handover = can_hand_over_for(&request);
        let is_kept_by_client = is_kept(request.headers());
        handover.activity.begin_answer();
        if has_passed_proxy(request.headers()) {
            handover.activity.note_proxy();
        }
        let answer = service.call(request);
        let handover = Arc::clone(&handover);
        async move {
            let mut response = answer.await?;
            if handover.is_closing() {
                responses::end_connection(&mut response);
            }
            Ok::<_, Infallible>(if allows_handover && can_hand_over(&response) {
                let is_kept = is_kept_by_client && is_kept(response.headers());
                response.map(|body| HandoverBody::handed_over(body, is_kept, handover))
            } else {
                response.map(|body| HandoverBody::whole(body, handover))
            })
        }
    })
}

/// Why hyper stops driving a connection.
enum Pause {
    /// A response is handed over to be written in chunks.
    HandedOver(LongBody),
    /// No request came for a while.
    Idle,
    /// No further request will come.
    Over,
}

/// Why hyper stopped driving the connection, and the connection's parts, unless it was upgraded.
type Paused<IO, S> = (Result<Pause, BoxError>, Option<Parts<TokioIo<Watched<IO>>, S>>);

/// Lets hyper serve requests until the connection ends, is idle, or has a long-running body to hand over. Returns which
/// of these happened, and the connection's parts unless it has become a WebSocket. Returns `None` if that took too long
/// after the node shut down.
async fn run_hyper<IO: Io, S>(
    connection: UpgradeableConnection<TokioIo<Watched<IO>>, S>,
    handover: &Handover,
    context: &Context,
) -> Option<Paused<IO, S>>
where
    S: HttpService<Incoming, ResBody = HandoverBody, Error = Infallible>,
{
    let mut driver = HyperDriver { connection, handover, idle_check: None };
    let pause = drive(
        Pin::new(&mut driver),
        |driver| Pin::new(&mut driver.get_mut().connection).graceful_shutdown(),
        context,
    )
    .await?;
    Some((pause, driver.connection.into_parts()))
}

/// A future in which hyper drives a connection, until the connection ends or a `Pause` occurs.
struct HyperDriver<'a, C> {
    connection: C,
    handover: &'a Handover,
    /// When to check again whether the connection is idle, and how many requests were answered when
    /// the wait began.
    idle_check: Option<(ResettableTimer, usize)>,
}

impl<C> HyperDriver<'_, C> {
    /// Ready once the connection is idle, and no request was answered during one period of `RELEASE_BUFFERS_AFTER`.
    /// Instead of resetting the timer for each request, this compares the count of answered requests each time it
    /// fires.
    fn poll_idle(&mut self, cx: &mut Cx<'_>) -> Poll<()> {
        let activity = &self.handover.activity;
        if !activity.is_idle() {
            return Poll::Pending;
        }
        loop {
            let answered = activity.answered();
            let due = || clock::now() + RELEASE_BUFFERS_AFTER;
            let (timer, answered_before) =
                self.idle_check.get_or_insert_with(|| (ResettableTimer::new(due()), answered));
            ready!(timer.poll(cx));
            if *answered_before == answered {
                return Poll::Ready(());
            }
            timer.set(due());
            *answered_before = answered;
        }
    }
}

impl<C> Future for HyperDriver<'_, C>
where
    C: Future<Output = hyper::Result<()>> + Unpin,
{
    type Output = Result<Pause, BoxError>;

    /// Drives hyper's connection. Ready when it ends, when a long-running body waits to be written, or when it is idle.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Cx<'_>) -> Poll<Self::Output> {
        match Pin::new(&mut self.connection).poll(cx) {
            Poll::Ready(served) => Poll::Ready(served.map(|()| Pause::Over).map_err(Into::into)),
            Poll::Pending => match self.handover.take() {
                Some(long_body) => Poll::Ready(Ok(Pause::HandedOver(long_body))),
                None => self.poll_idle(cx).map(|()| Ok(Pause::Idle)),
            },
        }
    }
}

/// Configures hyper's HTTP/1 server with these limits. The timeout for a request's head also runs while hyper holds an
/// idle connection, so that time, `RELEASE_BUFFERS_AFTER`, is added.
fn builder(limits: HttpLimits) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head_timeout + RELEASE_BUFFERS_AFTER)
        .max_headers(limits.headers)
        .max_header_size(limits.head_bytes)
        .max_buf_size(limits.head_bytes.max(MIN_BUFFER_BYTES));
    builder
}
