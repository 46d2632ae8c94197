//! Limits the memory of gRPC messages that have only partly arrived. The decoder keeps them until they are complete.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::Frame;
use tonic::{Status, body::Body};

use crate::server::Reservation;

/// The length of the prefix of each message: a flag, and four bytes for its length.
const PREFIX_BYTES: usize = 5;

/// The body of a request. It fails if its incomplete message has no room.
pub(super) struct MeteredBody {
    body: Body,
    progress: Progress,
    memory: Reservation,
}

impl MeteredBody {
    pub(super) fn new(body: Body, memory: Reservation) -> Self {
        Self { body, progress: Progress::default(), memory }
    }
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    /// Passes on the next frame of the request body. While the body waits in the middle of a gRPC message, the bytes
    /// received of that message count towards the node's memory limit. Fails if they do not fit.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { body, progress, memory } = &mut *self;
        let polled = Pin::new(body).poll_frame(cx);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if frame
                    .data_ref()
                    .is_some_and(|data| progress.advance(data) == Advanced::MessageCompleted)
                {
                    memory.release();
                }
            }
            Poll::Ready(_) => memory.release(),
            Poll::Pending => {
                if progress.received > 0
                    && memory.set_incomplete(progress.received, cx.waker()).is_err()
                {
                    let why = "the node's memory limit for incomplete messages is reached; try again later";
                    return Poll::Ready(Some(Err(Status::unavailable(why))));
                }
            }
        }
        polled
    }
}

/// How far the current message has arrived.
#[derive(Debug, Default)]
struct Progress {
    prefix: [u8; PREFIX_BYTES],
    /// The bytes that have arrived, with the prefix.
    received: usize,
}

/// Whether newly arrived bytes have completed at least one message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Advanced {
    WithinMessage,
    MessageCompleted,
}

impl Progress {
    /// Counts newly arrived bytes towards the current message, and towards those that follow it.
    fn advance(&mut self, mut data: &[u8]) -> Advanced {
        let mut advanced = Advanced::WithinMessage;
        while let Some((&byte, rest)) = data.split_first() {
            if self.received < PREFIX_BYTES {
                self.prefix[self.received] = byte;
                self.received += 1;
                data = rest;
            } else {
                let taken = data.len().min(self.length() - self.received);
                self.received += taken;
                data = &data[taken..];
            }
            if self.received >= PREFIX_BYTES && self.received == self.length() {
                self.received = 0;
                advanced = Advanced::MessageCompleted;
            }
        }
        advanced
    }

    /// Returns the length of the message with its prefix, once that has arrived.
    fn length(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        (u32::from_be_bytes(length) as usize).saturating_add(PREFIX_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_incomplete_message_counts_however_the_bytes_are_cut() {
        let stream = b"\0\0\0\0\0\0\0\0\0\x02ab\0\0\0\x01\0cde";
        for size in 1..=stream.len() {
            let mut progress = Progress::default();
            let completed = stream
                .chunks(size)
                .filter(|piece| progress.advance(piece) == Advanced::MessageCompleted)
                .count();
            assert_eq!(progress.received, PREFIX_BYTES + 3, "pieces of {size}");
            assert!((1..=2).contains(&completed), "pieces of {size}");
        }
    }
}
