//! The WebSocket of one client, after the upgrade.
//!
//! ```text
//!          start_close           the client's close frame
//!   Open -------------> Closing --------------------------> Over
//!    |                     |                                 ^
//!    |                     |  the connection ends            |
//!    |                     +---------------------------------+
//!    +-------------------------------------------------------+
//!      the client's close frame, a violation, the connection ends
//! ```
//!
//! One task owns a socket and polls it:
//!
//! - [`poll_next`](Socket::poll_next) returns what the client sends.
//! - [`poll_flush`](Socket::poll_flush) writes what is queued.
//! - [`poll_shutdown`](Socket::poll_shutdown) ends the connection. Call it once `poll_next` has
//!   returned the end or the task will not wait any longer, until it is ready or a deadline has
//!   passed.
//!
//! The socket answers pings and echoes close frames by itself.
//!
//! The read buffer belongs to the thread, so an idle socket takes only its own few hundred bytes of
//! memory.

use std::{
    cell::Cell,
    io, mem,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{FrameReader, Violation, frame};
use crate::{
    message::Message,
    proto::CloseCode,
    server::{NoRoom, Reservation, WriteQueue},
};

/// A WebSocket to one client.
#[derive(Debug)]
pub(crate) struct Socket<IO> {
    io: IO,
    state: State,
    reader: FrameReader,
    /// The memory of the message that is incomplete, if it is limited.
    memory: Option<Reservation>,
    /// Bytes that came with the last read and are not decoded yet.
    unread: Bytes,
    queue: WriteQueue,
    /// The answer to the client's last ping, if the queue had no room for it. Earlier pings then
    /// stay unanswered, which the protocol allows. Boxed, because this is rare.
    pong: Option<Box<Bytes>>,
    /// True if the last write had to wait for the client.
    is_stalled: bool,
    has_progressed: bool,
    /// True if a failure ends the connection without a close frame.
    omits_close: bool,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Socket<IO> {
    /// Creates the WebSocket on `io`. `unread` was read from it already.
    pub(crate) fn new(io: IO, unread: Bytes, reader: FrameReader) -> Self {
        // An empty slice would keep the read buffer of the HTTP server alive.
        let unread = if unread.is_empty() { Bytes::new() } else { unread };
        Self {
            io,
            state: State::Open,
            reader,
            memory: None,
            unread,
            queue: WriteQueue::default(),
            pong: None,
            is_stalled: false,
            has_progressed: false,
            omits_close: false,
        }
    }

    /// Limits the memory of incomplete messages. The socket is closed if one has no room.
    #[must_use]
    pub(crate) fn within(mut self, memory: Reservation) -> Self {
        self.memory = Some(memory);
        self
    }

    /// Lets a failure end the connection without a close frame, for a client that would not notice the end after one.
    #[cfg(feature = "socketio")]
    pub(crate) fn omit_close(&mut self) {
        self.omits_close = true;
    }

    /// Appends frames to the queue. [`poll_flush`](Self::poll_flush) writes them.
    ///
    /// This never fails, so the caller must stop when there is no more [room](Self::has_room). No
    /// frame may follow a close frame, so frames for a socket that is not [open](Self::is_open) are
    /// dropped.
    pub(crate) fn push(&mut self, frames: Bytes) {
        if self.is_open() {
            self.queue.push(frames);
        }
    }

    /// Does the same as [`push`](Self::push) for frames that other clients get too.
    pub(crate) fn push_shared(&mut self, frames: &Bytes) {
        if self.is_open() {
            self.queue.push_shared(frames);
        }
    }

    /// Sends a close frame after everything that is queued. Messages that the client sent before it
    /// received the frame are still read.
    ///
    /// `reason` is cut at 123 bytes. This does nothing if the socket is not [open](Self::is_open).
    pub(crate) fn start_close(&mut self, code: u16, reason: &str) {
        if self.is_open() {
            self.queue.push(frame::close(code, reason));
            self.state = State::Closing;
        }
    }

    /// Returns what the client sends next. Call [`poll_flush`](Self::poll_flush) each time this is
    /// ready.
    ///
    /// Never ready again after [`Incoming::Closed`] and [`Incoming::Failed`].
    ///
    /// # Cancel safety
    ///
    /// Nothing is lost between two calls.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Incoming> {
        while matches!(self.state, State::Open | State::Closing) {
            let frame = if self.unread.is_empty() {
                match self.poll_read(cx) {
                    Poll::Ready(frame) => frame,
                    Poll::Pending if self.reserve(cx).is_ok() => return Poll::Pending,
                    Poll::Pending => Err(SocketError::NoRoom),
                }
            } else {
                self.read_unread()
            };
            match frame {
                Ok(Some(frame)) => return Poll::Ready(self.handle_frame(frame)),
                Ok(None) => {}
                Err(error) => return Poll::Ready(self.fail(error)),
            }
        }
        Poll::Pending
    }

    /// Writes everything that is queued, as fast as the client reads it. Ready once all is written.
    ///
    /// # Errors
    ///
    /// The connection failed. The socket is of no more use.
    ///
    /// # Cancel safety
    ///
    /// Nothing is lost or written twice between two calls.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.queue.has_room()
                && let Some(pong) = self.pong.take()
            {
                self.push(*pong);
            }
            let before = self.queue.written_bytes();
            let flushed = self.queue.poll_flush(cx, &mut self.io);
            self.has_progressed |= self.is_stalled && self.queue.written_bytes() > before;
            self.is_stalled = flushed.is_pending();
            ready!(flushed)?;
            if self.pong.is_none() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Writes the queue as far as possible without waiting. Returns whether all of it is written.
    pub(crate) fn try_flush(&mut self, waker: &Waker) -> bool {
        matches!(self.poll_flush(&mut Context::from_waker(waker)), Poll::Ready(Ok(())))
    }

    /// Ends the connection: flushes the queue, shuts down the write half, and waits for the
    /// client's EOF. Otherwise the last frame could be lost. Whatever the client still sends is
    /// discarded.
    ///
    /// A client may be slow, so wait for a second or two at most, and then drop the socket.
    ///
    /// # Errors
    ///
    /// The connection failed. It is over in any case.
    ///
    /// # Cancel safety
    ///
    /// Can be called again.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.pong = None;
        self.unread = Bytes::new();
        ready!(self.queue.poll_flush(cx, &mut self.io))?;
        if self.state != State::Ended {
            ready!(Pin::new(&mut self.io).poll_shutdown(cx))?;
            self.state = State::Ended;
        }
        while ready!(poll_read(&mut self.io, cx, <[u8]>::len))? > 0 {}
        Poll::Ready(Ok(()))
    }

    /// Returns whether the client has sent any byte since the last call, or has made room for a write that waited.
    pub(crate) fn take_progress(&mut self) -> bool {
        mem::take(&mut self.has_progressed)
    }

    /// Returns true if only a part of the client's next message has arrived.
    pub(crate) fn is_receiving(&self) -> bool {
        self.reader.buffered_bytes() > 0
    }

    /// Returns true if frames can still be sent.
    pub(crate) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Returns true if more frames may be appended. A full queue empties as
    /// [`poll_flush`](Self::poll_flush) makes progress.
    pub(crate) fn has_room(&self) -> bool {
        self.queue.has_room()
    }

    /// Returns the queue of what is to be written.
    pub(crate) fn queue(&self) -> &WriteQueue {
        &self.queue
    }

    /// Reads once from the connection, and decodes at most one frame. Keeps the remaining bytes in `unread`.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<ReadFrame> {
        let Self { io, reader, unread, has_progressed, .. } = self;
        let polled = poll_read(io, cx, |mut bytes| {
            if bytes.is_empty() {
                return Err(SocketError::Ended);
            }
            *has_progressed = true;
            let frame = reader.read(&mut bytes)?;
            if !bytes.is_empty() {
                *unread = Bytes::copy_from_slice(bytes);
            }
            Ok(frame)
        });
        polled.map(|read| read.unwrap_or_else(|error| Err(SocketError::Io(error.kind()))))
    }

    /// Decodes at most one frame from the bytes that an earlier read has left over.
    fn read_unread(&mut self) -> ReadFrame {
        let unread = mem::take(&mut self.unread);
        let mut rest = &unread[..];
        let frame = self.reader.read(&mut rest)?;
        if !rest.is_empty() {
            self.unread = unread.slice_ref(rest);
        }
        Ok(frame)
    }

    /// Reserves the memory that stays in use while the socket waits for the client.
    fn reserve(&mut self, cx: &Context<'_>) -> Result<(), NoRoom> {
        match (&mut self.memory, self.reader.buffered_bytes()) {
            (Some(memory), bytes @ 1..) => memory.set_incomplete(bytes, cx.waker()),
            _ => Ok(()),
        }
    }

    fn release(&mut self) {
        if let Some(memory) = &mut self.memory {
            memory.release();
        }
    }

    /// Reacts to a frame, and returns it. A ping gets a pong, which waits in `pong` if the queue is full. A close is
    /// echoed, and ends reading. A message releases the memory that was reserved while it was incomplete.
    fn handle_frame(&mut self, frame: Incoming) -> Incoming {
        match &frame {
            Incoming::Message(_) | Incoming::Piece { .. } => self.release(),
            Incoming::Ping(payload) if self.has_room() => self.push(frame::pong(payload)),
            Incoming::Ping(payload) => {
                self.pong = self.is_open().then(|| Box::new(frame::pong(payload)))
            }
            Incoming::Closed { code, .. } => {
                self.start_close(*code, "");
                self.stop_reading();
            }
            _ => {}
        }
        frame
    }

    /// Stops reading after an error, and queues a close frame if the client can still receive one.
    fn fail(&mut self, error: SocketError) -> Incoming {
        match &error {
            SocketError::Violation(_) | SocketError::NoRoom if self.omits_close => {}
            SocketError::Violation(violation) => {
                self.start_close(violation.code(), &violation.to_string());
            }
            SocketError::NoRoom => {
                self.start_close(CloseCode::TryAgainLater.get(), &error.to_string())
            }
            // The client cannot receive anything any more.
            SocketError::Ended | SocketError::Io(_) => self.queue.clear(),
        }
        self.stop_reading();
        Incoming::Failed(error)
    }

    fn stop_reading(&mut self) {
        self.state = State::Over;
        self.reader.give_up();
        self.release();
        self.unread = Bytes::new();
        self.pong = None;
    }
}

/// An event on a WebSocket.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Incoming {
    /// The client sent a message.
    Message(Message),
    /// The client sent a piece of a message that is too long to be passed on as a whole.
    Piece { piece: Message, is_last: bool },
    /// The client sent a ping. The socket answers it.
    Ping(Bytes),
    /// The client sent a pong. If it has the payload of a ping, the client has received everything
    /// before that ping. Otherwise it only shows that the client is there.
    Pong(Bytes),
    /// The client closed, or answered the node's close. `code` is 1005 if it gave none.
    Closed { code: u16, reason: String },
    /// The WebSocket ended without a close from the client.
    Failed(SocketError),
}

/// A WebSocket ended without a proper close. Messages that were not acknowledged may not have
/// arrived. The client may connect again.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub(crate) enum SocketError {
    /// The client violated the protocol. The node's close frame carries the reason.
    #[error("the client violated the WebSocket protocol")]
    Violation(#[from] Violation),
    /// The node has no memory for the client's incomplete message.
    #[error("the node's memory limit for incomplete messages is reached; try again later")]
    NoRoom,
    /// The connection ended without a close, as when a browser is killed.
    #[error("the connection ended without a WebSocket close frame")]
    Ended,
    /// Reading or writing failed.
    #[error("the connection failed: {0}")]
    Io(io::ErrorKind),
}

type ReadFrame = Result<Option<Incoming>, SocketError>;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    /// Both sides may send.
    Open,
    /// The node has sent its close frame, and the client's has not come yet.
    Closing,
    /// The client sends nothing any more, and no new frame may be queued.
    Over,
    /// The node has also shut down its write half.
    Ended,
}

/// Reads once into the thread's buffer, and passes the bytes to `then`. An empty slice is the end
/// of the connection.
fn poll_read<IO: AsyncRead + Unpin, T>(
    io: &mut IO,
    cx: &mut Context<'_>,
    then: impl FnOnce(&[u8]) -> T,
) -> Poll<io::Result<T>> {
    let mut buffer = READ_BUFFER.take();
    buffer.resize(READ_BYTES, 0); // Costs only a comparison after the first time.
    let mut read = ReadBuf::new(&mut buffer);
    let polled = Pin::new(io).poll_read(cx, &mut read).map_ok(|()| then(read.filled()));
    READ_BUFFER.set(buffer);
    polled
}

thread_local! {
    /// The read buffer. It is taken out while it is in use.
    static READ_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The maximum number of bytes for one read.
const READ_BYTES: usize = 16 * 1024;

#[cfg(test)]
mod tests;
