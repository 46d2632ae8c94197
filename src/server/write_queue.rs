//! Queues what is to be written to one connection, and writes it with as few system calls as
//! possible.
//!
//! A system call costs more than anything else in sending, so everything that waits is written
//! together. One frame is written as it is. Many small ones are copied into one buffer, which
//! belongs to the thread. Large ones are written from where they are, with one vectored write. A
//! connection with nothing to send owns no memory here.
//!
//! Usually a few small frames are queued and written at once. They are *staged*: copied into a buffer that the
//! thread lends, which costs less than to list and share them. What has to wait becomes a piece.
//!
//! # Invariants
//!
//! 1. No piece is empty.
//! 2. `waiting_bytes` is the total length of the pieces.
//! 3. Bytes are staged only while there are no pieces.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io::{self, IoSlice},
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

/// The bytes that are to be written to one connection.
#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    staged: Vec<u8>,
    pieces: VecDeque<Bytes>,
    waiting_bytes: usize,
    /// How many bytes were ever written to the connection.
    written_bytes: u64,
    /// True if something was written since the last flush.
    unflushed: bool,
}

impl WriteQueue {
    /// How many bytes may wait before [`has_room`](Self::has_room) is false.
    pub(crate) const LIMIT_BYTES: usize = 256 * 1024;

    /// Appends bytes to the queue. If small writes are being collected in one buffer (`staged`), they are copied there
    /// if they fit. Otherwise that buffer becomes a piece of the queue first, which keeps the order.
    ///
    /// This never fails. The caller must stop when there is no more [room](Self::has_room).
    pub(crate) fn push(&mut self, piece: Bytes) {
        if !self.staged.is_empty() {
            if self.try_stage(&piece) {
                return;
            }
            let written = 0;
            self.unstage(written);
        }
        if !piece.is_empty() {
            self.waiting_bytes += piece.len();
            self.pieces.push_back(piece);
        }
        self.check();
    }

    /// Does the same as [`push`](Self::push) for a piece that other connections get too.
    pub(crate) fn push_shared(&mut self, piece: &Bytes) {
        if !piece.is_empty() && !self.try_stage(piece) {
            self.push(piece.clone());
        }
    }

    /// Writes everything, as fast as the connection accepts it. Ready once all is written.
    ///
    /// The buffer of collected small writes (`staged`) goes first. Then small pieces are copied into one write, and
    /// larger ones use a vectored write if the connection has that.
    ///
    /// # Errors
    ///
    /// The connection failed and is of no more use.
    ///
    /// # Cancel safety
    ///
    /// Bytes leave the queue exactly when they are written.
    pub(crate) fn poll_flush<IO: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut IO,
    ) -> Poll<io::Result<()>> {
        if !self.staged.is_empty() {
            let polled = Pin::new(&mut *io).poll_write(cx, &self.staged);
            let written = if let Poll::Ready(Ok(written)) = polled { written } else { 0 };
            self.unflushed = true;
            self.written_bytes += written as u64;
            self.unstage(written);
            ready!(polled)?;
        }
        // After a partial write the connection probably accepts nothing more, so coalescing pieces
        // again would be wasted.
        let mut was_partial = false;
        while !self.pieces.is_empty() {
            let WriteCounts { offered, written } = match self.small_pieces() {
                count @ 2.. if !was_partial => ready!(self.poll_write_copied(cx, io, count)),
                _ if !was_partial && self.pieces.len() > 1 && io.is_write_vectored() => {
                    ready!(self.poll_write_vectored_pieces(cx, io))
                }
                _ => ready!(self.poll_write_first(cx, io)),
            }?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            was_partial = written < offered;
            self.advance(written);
        }
        if self.unflushed {
            ready!(Pin::new(io).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Drops everything that is not written yet.
    pub(crate) fn clear(&mut self) {
        self.staged = Vec::new();
        self.pieces = VecDeque::new();
        self.waiting_bytes = 0;
    }

    /// Returns true if more may be appended.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting_bytes + self.pieces.len() * size_of::<Bytes>() < Self::LIMIT_BYTES
    }

    /// Returns how many bytes are still to be written.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.staged.len() + self.waiting_bytes
    }

    /// Returns true if everything is written.
    pub(crate) fn is_empty(&self) -> bool {
        self.staged.is_empty() && self.pieces.is_empty()
    }

    /// Returns how many bytes were ever written.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns how many bytes were ever appended.
    #[cfg(test)]
    pub(crate) fn pushed_bytes(&self) -> u64 {
        self.written_bytes + self.waiting_bytes() as u64
    }

    /// Copies `bytes` into `staged`, the buffer that collects small writes, which is borrowed from the thread's spares.
    /// Returns false, and copies nothing, if they do not fit, or if queued pieces must be written before them.
    fn try_stage(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() < LARGE_BYTES && self.staged.len() + bytes.len() <= STAGED_BYTES;
        if !fits || !self.pieces.is_empty() {
            return false;
        }
        if self.staged.is_empty() {
            self.staged = SPARES.with_borrow_mut(Vec::pop).unwrap_or_default();
        }
        self.staged.extend_from_slice(bytes);
        true
    }

    /// Empties `staged`, the buffer that collects small writes. Its first `written` bytes were sent, and the rest is
    /// queued as a piece. The buffer goes back to the thread's spares.
    fn unstage(&mut self, written: usize) {
        let mut staged = mem::take(&mut self.staged);
        if written < staged.len() {
            self.push(Bytes::copy_from_slice(&staged[written..]));
        }
        staged.clear();
        SPARES.with_borrow_mut(|spares| {
            if spares.len() < MAX_SPARES {
                spares.push(staged);
            }
        });
    }

    /// Returns how many pieces at the front are small enough to be copied into one buffer.
    fn small_pieces(&self) -> usize {
        let mut bytes = 0;
        let fits = |piece: &&Bytes| {
            bytes += piece.len();
            piece.len() < LARGE_BYTES && bytes <= BATCH_BYTES
        };
        self.pieces.iter().take_while(fits).count()
    }

    /// Writes the first piece of the queue, which must not be empty. Returns how many bytes were offered and written.
    fn poll_write_first<IO: AsyncWrite + Unpin>(
        &self,
        cx: &mut Context<'_>,
        io: &mut IO,
    ) -> Poll<io::Result<WriteCounts>> {
        let first = self.pieces.front().expect("the queue is not empty");
        Pin::new(io)
            .poll_write(cx, first)
            .map_ok(|written| WriteCounts { offered: first.len(), written })
    }

    /// Copies the first `count` pieces into one buffer, and writes that.
    fn poll_write_copied<IO: AsyncWrite + Unpin>(
        &self,
        cx: &mut Context<'_>,
        io: &mut IO,
        count: usize,
    ) -> Poll<io::Result<WriteCounts>> {
        let mut batch = BATCH.take();
        batch.clear();
        for piece in self.pieces.iter().take(count) {
            batch.extend_from_slice(piece);
        }
        let polled = Pin::new(io).poll_write(cx, &batch);
        let offered = batch.len();
        BATCH.set(batch);
        polled.map_ok(|written| WriteCounts { offered, written })
    }

    /// Writes up to `MAX_SLICES` pieces with one vectored write.
    fn poll_write_vectored_pieces<IO: AsyncWrite + Unpin>(
        &self,
        cx: &mut Context<'_>,
        io: &mut IO,
    ) -> Poll<io::Result<WriteCounts>> {
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut count = 0;
        let mut offered = 0;
        for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
            *slice = IoSlice::new(piece);
            count += 1;
            offered += piece.len();
        }
        let polled = Pin::new(io).poll_write_vectored(cx, &slices[..count]);
        polled.map_ok(|written| WriteCounts { offered, written })
    }

    /// Removes `written` bytes from the front of the queue.
    fn advance(&mut self, written: usize) {
        self.unflushed = true;
        self.written_bytes += written as u64;
        self.waiting_bytes -= written;
        let mut left = written;
        while left > 0 {
            let first = self.pieces.front_mut().expect("only queued bytes are written");
            if first.len() > left {
                first.advance(left);
                break;
            }
            left -= first.len();
            self.pieces.pop_front();
        }
        if self.pieces.is_empty() {
            // Free the empty queue's buffer, so that the next connection that is written to can
            // reuse the memory.
            drop(mem::take(&mut self.pieces));
        }
        self.check();
    }

    fn check(&self) {
        debug_assert!(self.pieces.iter().all(|piece| !piece.is_empty()));
        debug_assert_eq!(self.waiting_bytes, self.pieces.iter().map(Bytes::len).sum::<usize>());
        debug_assert!(self.staged.is_empty() || self.pieces.is_empty());
    }
}

/// Whether a source of output may have more to queue for its client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::server) enum Backlog {
    /// Everything is queued. The task is woken when there is new output.
    Empty,
    /// There may be more, so the caller must ask again.
    More,
}

impl Backlog {
    pub(in crate::server) fn of(has_more: bool) -> Self {
        if has_more { Self::More } else { Self::Empty }
    }
}

/// The result of one write to the connection.
struct WriteCounts {
    /// How many bytes the queue offered.
    offered: usize,
    /// How many bytes the connection accepted.
    written: usize,
}

thread_local! {
    /// The buffer that small pieces are copied into. It is taken out while it is in use.
    static BATCH: Cell<Vec<u8>> = Cell::new(Vec::with_capacity(BATCH_BYTES));
    /// Empty buffers for staged bytes.
    static SPARES: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// The maximum number of staged bytes of a connection.
const STAGED_BYTES: usize = 4 * 1024;
/// How many buffers for staged bytes a thread keeps: one for each client in a group of the fan-out loop.
const MAX_SPARES: usize = 32;
/// The maximum number of bytes that are copied together.
const BATCH_BYTES: usize = 64 * 1024;
/// From this size on, a vectored write costs less than a copy.
const LARGE_BYTES: usize = 2 * 1024;
/// The maximum number of pieces in one vectored write.
const MAX_SLICES: usize = 64;

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    /// A connection that accepts `takes` bytes at once and records each system call.
    struct Counting {
        takes: usize,
        /// How many slices and bytes each call was given.
        calls: Vec<(usize, usize)>,
        taken: Vec<u8>,
    }

    impl Counting {
        fn new(takes: usize) -> Self {
            Self { takes, calls: Vec::new(), taken: Vec::new() }
        }
    }

    impl AsyncWrite for Counting {
        fn poll_write(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let all: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
            let taken = all.len().min(self.takes);
            self.calls.push((slices.len(), all.len()));
            self.taken.extend_from_slice(&all[..taken]);
            Poll::Ready(Ok(taken))
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Writes pieces of these sizes, and returns the calls that this took.
    fn calls(takes: usize, sizes: &[usize]) -> Vec<(usize, usize)> {
        let (mut queue, mut io) = (WriteQueue::default(), Counting::new(takes));
        let mut expected = Vec::new();
        for (number, size) in sizes.iter().enumerate() {
            expected.extend(vec![number as u8; *size]);
            queue.push(vec![number as u8; *size].into());
        }
        let mut cx = Context::from_waker(std::task::Waker::noop());
        assert!(matches!(queue.poll_flush(&mut cx, &mut io), Poll::Ready(Ok(()))));
        assert_eq!(io.taken, expected);
        assert!(queue.is_empty() && queue.waiting_bytes == 0);
        assert_eq!(queue.written_bytes(), expected.len() as u64);
        assert_eq!(queue.pieces.capacity(), 0);
        io.calls
    }

    #[test]
    fn waiting_pieces_are_written_together() {
        let all = usize::MAX;
        assert_eq!(calls(all, &[]), []);
        assert_eq!(calls(all, &[100]), [(1, 100)]);
        assert_eq!(calls(all, &[100, 0, 200, 300]), [(1, 600)]);
        assert_eq!(calls(all, &[5000, 5000]), [(2, 10_000)]);
        assert_eq!(calls(all, &[10, 5000]), [(2, 5010)]);
        assert_eq!(calls(all, &[10, 10, 5000, 10]), [(1, 20), (2, 5010)]);
        assert_eq!(calls(all, &[1024; 65]), [(1, 65_536), (1, 1024)]);
        assert_eq!(calls(all, &[4096; 65]), [(64, 64 * 4096), (1, 4096)]);
    }

    #[test]
    fn partial_writes_deliver_everything_in_order() {
        for takes in [1, 3, 7, 64, 1000] {
            calls(takes, &[1, 2, 3, 500, 2048, 1, 1, 4096, 4096, 2]);
        }
    }

    #[test]
    fn staged_bytes_keep_their_order_and_leave_no_buffer() {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        for sizes in [&[100, 0, 10][..], &[10, 5000, 10], &[1000; 9]] {
            for takes in [7, usize::MAX] {
                let (mut queue, mut io) = (WriteQueue::default(), Counting::new(takes));
                let mut expected = Vec::new();
                for (number, size) in sizes.iter().enumerate() {
                    expected.extend(vec![number as u8; *size]);
                    queue.push_shared(&vec![number as u8; *size].into());
                }
                expected.extend(b"ping");
                queue.push(Bytes::from_static(b"ping"));
                assert_eq!(queue.waiting_bytes(), expected.len());
                assert!(matches!(queue.poll_flush(&mut cx, &mut io), Poll::Ready(Ok(()))));
                assert_eq!(io.taken, expected);
                assert_eq!(queue.written_bytes(), expected.len() as u64);
                assert_eq!(io.calls.len() == 1, takes == usize::MAX);
                assert_eq!(queue.staged.capacity(), 0);
            }
        }
    }

    #[test]
    fn nothing_is_copied_after_a_partial_write() {
        assert_eq!(calls(10, &[8, 8, 8]), [(1, 24), (1, 6), (1, 8)]);
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_over_a_connection_with_a_small_buffer() {
        let (mut near, mut far) = duplex(64);
        let mut queue = WriteQueue::default();
        let mut expected = Vec::new();
        for number in 0..2_000_usize {
            let piece = vec![number as u8; number % 37];
            expected.extend_from_slice(&piece);
            queue.push(piece.into());
        }
        let reading = async {
            let mut read = vec![0; expected.len()];
            far.read_exact(&mut read).await.unwrap();
            read
        };
        let (written, read) = tokio::join!(poll_fn(|cx| queue.poll_flush(cx, &mut near)), reading);
        written.unwrap();
        assert_eq!(read, expected);
    }

    #[test]
    fn the_queue_reports_no_room_once_it_reaches_its_byte_limit() {
        let mut queue = WriteQueue::default();
        queue.push(vec![0; WriteQueue::LIMIT_BYTES / 2].into());
        assert!(queue.has_room());
        queue.push(vec![0; WriteQueue::LIMIT_BYTES / 2].into());
        assert!(!queue.has_room());
        queue.clear();
        // Many small pieces cost more than their bytes.
        for _ in 0..WriteQueue::LIMIT_BYTES / size_of::<Bytes>() {
            queue.push(Bytes::from_static(b"x"));
        }
        assert!(!queue.has_room());
    }

    #[tokio::test]
    async fn a_connection_that_accepts_nothing_is_an_error() {
        let (mut near, far) = duplex(64);
        drop(far);
        let mut queue = WriteQueue::default();
        queue.push(Bytes::from_static(b"x"));
        assert!(poll_fn(|cx| queue.poll_flush(cx, &mut near)).await.is_err());
        let mut zero = Counting::new(0);
        let error = poll_fn(|cx| queue.poll_flush(cx, &mut zero)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }
}
