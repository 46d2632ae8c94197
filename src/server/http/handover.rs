//! Writes long-running responses without the buffers that hyper keeps for requests.
//!
//! hyper holds two buffers of 8 KiB for each connection, whatever it waits for. So hyper writes only the head of a
//! response that is marked [`LongRunning`]. The body is put into the connection's [`Handover`], and the task that
//! drives the connection takes both the body and the connection from hyper ([`LongBody`]). If the client may send
//! another request, hyper gets the connection back.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, Version, header};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::{BoxBody, BoxError, watched::Activity};

/// An extension that marks a response as long-running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LongRunning;

/// The slot through which a response body passes from hyper to the connection's task. One per connection.
pub(super) struct Handover {
    long_body: Mutex<Option<LongBody>>,
    pub(super) activity: Arc<Activity>,
    context: super::Context,
}

/// The rest of a response, which is written in chunks without hyper.
pub(super) struct LongBody {
    pub(super) body: BoxBody,
    /// True if the client may send another request on this connection.
    pub(super) is_kept: bool,
}

impl Handover {
    pub(super) fn new(context: super::Context, activity: Activity) -> Self {
        Self { long_body: Mutex::new(None), activity: Arc::new(activity), context }
    }

    /// Returns true if the next response is the last on the connection, because the node leaves or has too many open
    /// connections.
    pub(super) fn is_closing(&self) -> bool {
        self.context.leaving.is_cancelled()
            || self.context.tasks.is_cancelled()
            || self.context.keep_alive_limit.as_ref().is_some_and(|kept| kept.is_exceeded())
    }

    /// Takes the body that was handed over, once hyper has written everything before it.
    pub(super) fn take(&self) -> Option<LongBody> {
        self.activity.is_flushed().then(|| self.long_body.lock().take()).flatten()
    }
}

/// The body of a response, which hyper writes itself or hands over. Dropping it ends the response.
pub(super) struct HandoverBody {
    long_body: Option<LongBody>,
    handover: Arc<Handover>,
    /// True if hyper writes the body itself.
    is_whole: bool,
}

impl HandoverBody {
    /// Returns a body that hyper writes.
    pub(super) fn whole(body: BoxBody, handover: Arc<Handover>) -> Self {
        Self { long_body: Some(LongBody { body, is_kept: true }), handover, is_whole: true }
    }

    /// Returns a body that hyper hands over.
    pub(super) fn handed_over(body: BoxBody, is_kept: bool, handover: Arc<Handover>) -> Self {
        Self { long_body: Some(LongBody { body, is_kept }), handover, is_whole: false }
    }
}

impl Drop for HandoverBody {
    fn drop(&mut self) {
        self.handover.activity.end_answer();
    }
}

impl Body for HandoverBody {
    type Data = Bytes;
    type Error = BoxError;

    /// Passes on the frames of an ordinary body (`is_whole`). A long-running body yields no frame here: it is moved
    /// into `handover`, from which the connection's task takes it and writes it without hyper.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        match &mut this.long_body {
            Some(long_body) if this.is_whole => Pin::new(&mut long_body.body).poll_frame(cx),
            // The task that drives the connection checks the handover after each poll, so no wakeup
            // is needed.
            long_body @ Some(_) => {
                *this.handover.long_body.lock() = long_body.take();
                Poll::Pending
            }
            None => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.long_body
            .as_ref()
            .is_some_and(|long_body| self.is_whole && long_body.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.long_body {
            Some(long_body) if self.is_whole => long_body.body.size_hint(),
            _ => SizeHint::default(),
        }
    }
}

/// Returns true if this response's body can be written without hyper. The response must be marked
/// `LongRunning` and use chunked encoding, which the application's middleware may have changed.
pub(super) fn can_hand_over<B>(response: &Response<B>) -> bool {
    let has = |name| response.headers().contains_key(name);
    response.extensions().get::<LongRunning>().is_some()
        && response.version() == Version::HTTP_11
        && !has(header::CONTENT_LENGTH)
        && !has(header::TRANSFER_ENCODING)
}

/// Returns true if the response body for this request can be written without hyper: the request
/// allows chunked encoding, and hyper has nothing more of it to read.
pub(super) fn can_hand_over_for<B: Body>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_11
        && *request.method() == Method::GET
        && request.body().is_end_stream()
}

/// Returns true if these headers allow HTTP/1.1 keep-alive.
pub(super) fn is_kept(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(header::CONNECTION).iter();
    !values
        .any(|value| value.to_str().is_ok_and(|value| value.to_ascii_lowercase().contains("close")))
}
