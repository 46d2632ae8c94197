//! Writes the body of a long-running response with chunked transfer encoding.

use std::{
    error::Error as StdError,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::server::WriteQueue;

/// The final chunk is written together with the last piece if at most this many bytes are queued.
/// Any OS accepts that much in one write if the send buffer is empty.
const MAX_WAITING_BYTES: usize = 16 << 10;

/// How many bytes a client may pipeline before its response has ended. No legitimate client
/// pipelines that much behind a long-running response. More closes the connection.
const MAX_AHEAD_BYTES: usize = 16 << 10;

/// The maximum length of a piece that is copied into one buffer with its length. A longer piece is
/// not copied, because all clients that get it share it.
const MAX_COPIED_BYTES: usize = 4 << 10;

/// The chunk that ends the body.
const END: &[u8] = b"0\r\n\r\n";

/// A response whose head is sent and whose body is being written.
#[derive(Debug)]
pub(super) struct Chunks<IO, B> {
    io: IO,
    body: B,
    queue: WriteQueue,
    /// The bytes that the client has sent since the response began.
    pipelined: BytesMut,
    is_over: bool,
}

impl<IO, B> Chunks<IO, B>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    B: Body<Error: Into<Box<dyn StdError + Send + Sync>>> + Unpin,
{
    pub(super) fn new(io: IO, pipelined: Bytes, body: B) -> Self {
        Self { io, body, queue: WriteQueue::default(), pipelined: pipelined.into(), is_over: false }
    }

    /// Returns the connection, and what the client has sent since the response began.
    pub(super) fn into_parts(self) -> (IO, Bytes) {
        (self.io, self.pipelined.freeze())
    }

    /// Writes the body as it comes. Ready once the body has ended and is written.
    ///
    /// # Errors
    ///
    /// The connection failed, the client closed it, or the client pipelined too much.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.read_ahead(cx)?;
            ready!(self.queue.poll_flush(cx, &mut self.io))?;
            if self.is_over {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_fill(cx))?;
        }
    }

    /// Queues the next piece of the body, and the final chunk if that is certain to follow at once.
    /// The queue must be empty: a body treats the next poll as proof that its previous piece was
    /// sent.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.push(data);
                    }
                }
                Some(Err(error)) => return Poll::Ready(Err(io::Error::other(error))),
                None => {
                    self.queue.push(Bytes::from_static(END));
                    self.is_over = true;
                }
            }
            let ends = !self.is_over && self.body.size_hint().exact() == Some(0);
            if !ends || self.queue.waiting_bytes() > MAX_WAITING_BYTES {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Queues `data` as one chunk of HTTP's chunked encoding: its length in hex, then the bytes. Short data is copied
    /// into one buffer with that framing, for which 16 bytes are reserved. Long data is queued without a copy.
    fn push(&mut self, mut data: B::Data) {
        let count = data.remaining();
        if count == 0 {
            return; // An empty chunk would be the end.
        }
        let mut chunk = BytesMut::with_capacity(count.min(MAX_COPIED_BYTES) + 16);
        chunk.put_slice(format!("{count:x}\r\n").as_bytes());
        if count <= MAX_COPIED_BYTES {
            chunk.put(data);
            chunk.put_slice(b"\r\n");
            self.queue.push(chunk.freeze());
            return;
        }
        self.queue.push(chunk.freeze());
        self.queue.push(data.copy_to_bytes(count));
        self.queue.push(Bytes::from_static(b"\r\n"));
    }

    /// Buffers what the client sends during the response, such as pipelined requests. Fails if the client has closed
    /// the connection, or sends more after `MAX_AHEAD_BYTES`.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let mut buffer = [0; 512];
        loop {
            let mut read = ReadBuf::new(&mut buffer);
            match Pin::new(&mut self.io).poll_read(cx, &mut read)? {
                Poll::Ready(()) if read.filled().is_empty() => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Poll::Ready(()) if self.pipelined.len() >= MAX_AHEAD_BYTES => {
                    return Err(io::Error::other("the client pipelined too many requests"));
                }
                Poll::Ready(()) => self.pipelined.extend_from_slice(read.filled()),
                Poll::Pending => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::poll_fn};

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn body(pieces: Vec<Bytes>) -> impl Body<Data = Bytes, Error = Infallible> + Unpin {
        StreamBody::new(stream::iter(pieces.into_iter().map(|piece| Ok(Frame::data(piece)))))
    }

    #[tokio::test]
    async fn a_body_is_written_as_one_chunk_for_each_piece() {
        let long = "long".repeat(64 << 10);
        let pieces = ["a", "", &long, &"b".repeat(MAX_COPIED_BYTES)].map(str::to_owned);
        let (near, mut far) = tokio::io::duplex(100);
        let mut chunks = Chunks::new(near, Bytes::new(), body(pieces.map(Bytes::from).into()));
        let writing = async {
            poll_fn(|cx| chunks.poll_write(cx)).await.unwrap();
            drop(chunks);
        };
        let mut read = String::new();
        tokio::join!(writing, async { far.read_to_string(&mut read).await.unwrap() });
        let last = "b".repeat(MAX_COPIED_BYTES);
        assert!(read == format!("1\r\na\r\n40000\r\n{long}\r\n1000\r\n{last}\r\n0\r\n\r\n"));
    }

    #[tokio::test]
    async fn pipelined_requests_are_buffered_up_to_a_limit() {
        for (sent, is_kept) in
            [(1, true), (MAX_AHEAD_BYTES - 3, true), (2 * MAX_AHEAD_BYTES, false)]
        {
            let (near, mut far) = tokio::io::duplex(1 << 20);
            far.write_all(&vec![b'x'; sent]).await.unwrap();
            let mut chunks = Chunks::new(near, Bytes::from_static(b"GET"), body(vec![]));
            assert_eq!(poll_fn(|cx| chunks.poll_write(cx)).await.is_ok(), is_kept, "{sent}");
            let (_, pipelined) = chunks.into_parts();
            assert!(pipelined.starts_with(b"GETx"));
            assert!(!is_kept || pipelined.len() == 3 + sent);
        }
    }

    #[tokio::test]
    async fn a_closed_connection_is_noticed_while_nothing_is_sent() {
        let (near, far) = tokio::io::duplex(100);
        drop(far);
        let silent = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        let mut chunks = Chunks::new(near, Bytes::new(), silent);
        let gone = poll_fn(|cx| chunks.poll_write(cx)).await.unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::UnexpectedEof);
    }
}
