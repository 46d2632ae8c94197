//! Encodes and decodes the messages of gRPC calls. Messages to a client are bytes already, because
//! a delivery is encoded once for all of its readers.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{BufMut, Bytes};
use http::HeaderMap;
use http_body::{Body as _, Frame};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{
    Status,
    body::Body,
    codec,
    codec::{BufferSettings, DecodeBuf, EncodeBuf},
};

use super::message::AtmosphereMessage;
use crate::base::Tasks;

/// A codec that decodes messages, and writes messages that are already encoded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Codec;

impl codec::Codec for Codec {
    type Encode = Bytes;
    type Decode = AtmosphereMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl codec::Encoder for Codec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.reserve(item.len());
        to.put(item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, PIECE_BYTES)
    }
}

impl codec::Decoder for Codec {
    type Item = AtmosphereMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<AtmosphereMessage>, Status> {
        let decoded = AtmosphereMessage::decode(from);
        decoded.map(Some).map_err(|error| Status::invalid_argument(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, PIECE_BYTES)
    }
}

/// How many bytes are reserved for messages at first, in each direction. This is small, because a
/// stream may be idle all its life.
const BUFFER_BYTES: usize = 1024;

/// How many bytes of messages are written at once. A longer message is written alone.
const PIECE_BYTES: usize = 32 * 1024;

/// The body of a response. If the node shuts down during the call, the body ends with a status that
/// sends the client to another node.
pub(in crate::server) struct Answer {
    /// The mutex makes the type `Sync`. No two tasks contend for it.
    body: Mutex<Body>,
    ended: Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_over: bool,
}

impl Answer {
    pub(super) fn new(body: Body, tasks: Tasks) -> Self {
        let ended = Box::pin(async move { tasks.cancelled().await });
        Self { body: Mutex::new(body), ended: Mutex::new(ended), is_over: false }
    }

    /// Returns the next frame. The last one has the call's status; then follows `None`.
    pub(in crate::server) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Frame<Bytes>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        match Pin::new(self.body.get_mut()).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => Poll::Ready(Some(frame)),
            Poll::Ready(Some(Err(status))) => self.end(&status),
            Poll::Ready(None) => {
                self.is_over = true;
                Poll::Ready(None)
            }
            Poll::Pending => match self.ended.get_mut().as_mut().poll(cx) {
                Poll::Ready(()) => self.end(&shutting_down()),
                Poll::Pending => Poll::Pending,
            },
        }
    }

    /// Returns true if nothing follows the response's head.
    pub(in crate::server) fn is_end_stream(&self) -> bool {
        self.is_over || self.body.lock().is_end_stream()
    }

    /// Ends the response, and returns its last frame: the trailers that carry `status`.
    fn end(&mut self, status: &Status) -> Poll<Option<Frame<Bytes>>> {
        self.is_over = true;
        // Ignore a failure to add the status message, which may be an invalid header value. The status code is
        // always added.
        let mut trailers = HeaderMap::new();
        let _ = status.add_header(&mut trailers);
        Poll::Ready(Some(Frame::trailers(trailers)))
    }
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answer").field("is_over", &self.is_over).finish_non_exhaustive()
    }
}

/// Returns the status of calls that are open when the node shuts down, or that begin after that.
pub(super) fn shutting_down() -> Status {
    Status::unavailable("this node is shutting down; try another node")
}
