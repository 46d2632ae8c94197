//! The task that owns a WebSocket. What the frames mean is left to a [`SocketProtocol`]: a session's, a bare
//! WebSocket's, or Socket.IO's.
//!
//! Each time that the task is woken, it does what [`Signals`] say is due:
//!
//! 1. It reads from the client, as far as the protocol keeps up.
//! 2. It lets the protocol fill the write queue, as far as that has room.
//! 3. It lets the protocol handle its timeout.
//! 4. It writes the queue, and returns to step 2 if there was more.
//!
//! So a slow client costs one full queue, and a slow handler one message. The hub's fan-out loop may do steps 2
//! and 4 for an idle task.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{
    base::logging::debug,
    hub::FanOutTarget,
    server::{
        Incoming, Socket,
        http::Io,
        signals::{ResettableTimer, Signals, Wakers},
        write_queue::Backlog,
    },
};

/// How many messages and control frames the task reads before it writes and yields to other tasks.
const MAX_READ: usize = 32;

/// After how many unanswered heartbeats a client counts as gone.
pub(in crate::server) const MAX_MISSED: u32 = 2;

/// How long a client may take to confirm that the connection is closed.
pub(in crate::server) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The protocol on a WebSocket. A method that returns an error ends the connection.
pub(in crate::server) trait SocketProtocol: Send + 'static {
    /// How a connection ends.
    type End;

    /// The end of a connection that cannot be written to.
    const LOST: Self::End;

    /// True if input and timeouts can give [`write`](Self::write) work without a call of its waker.
    const WRITES_AFTER_INPUT: bool = false;

    /// Returns whether earlier input keeps the protocol from taking more.
    fn is_busy(&self, socket: &Socket<impl Io>) -> bool;

    /// Continues to handle the input that keeps the protocol busy. If it must wait, `cx` is woken later.
    fn resume(&mut self, cx: &mut Context<'_>);

    /// Handles the client's next input.
    fn receive(
        &mut self,
        socket: &mut Socket<impl Io>,
        incoming: Incoming,
    ) -> Result<(), Self::End>;

    /// Notes that more of a message has arrived, but not all.
    fn handle_incomplete(&mut self, _: &mut Socket<impl Io>) {}

    /// Queues some output. After [`Backlog::Empty`], `cx` is woken once there is more.
    fn write(
        &mut self,
        socket: &mut Socket<impl Io>,
        cx: &Context<'_>,
    ) -> Result<Backlog, Self::End>;

    /// Checks whether the waker of `write` fired because the connection has ended. The task calls this before it reads
    /// or waits for room.
    fn check_ended(&mut self, _: &mut Socket<impl Io>, _: &Context<'_>) -> Result<(), Self::End> {
        Ok(())
    }

    /// Notes that all output has been taken and written.
    fn handle_flushed(&mut self, _: &mut Socket<impl Io>) -> Result<(), Self::End> {
        Ok(())
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) is due.
    fn timeout(&self) -> Instant;

    fn handle_timeout(
        &mut self,
        socket: &mut Socket<impl Io>,
        now: Instant,
    ) -> Result<(), Self::End>;

    /// Ends the protocol, and queues a close frame unless the client is gone.
    fn finish(&mut self, socket: &mut Socket<impl Io>, end: Self::End);
}

/// A WebSocket that its task shares with the hub's fan-out loop. The loop never waits for the lock, so the task may
/// hold it while a handler runs.
pub(in crate::server) struct SocketTask<IO, P> {
    driver: Mutex<Driver<IO, P>>,
    wakers: Wakers,
}

struct Driver<IO, P> {
    socket: Socket<IO>,
    protocol: P,
    signals: Arc<Signals>,
    timer: ResettableTimer,
}

impl<IO: Io, P: SocketProtocol> SocketTask<IO, P> {
    pub(in crate::server) fn new(socket: Socket<IO>, protocol: P) -> Arc<Self> {
        let (signals, timer) = (Signals::new(), ResettableTimer::new(protocol.timeout()));
        let wakers = signals.wakers();
        let driver = Driver { socket, protocol, signals, timer };
        Arc::new(Self { driver: Mutex::new(driver), wakers })
    }

    /// Returns the handle through which the hub's fan-out loop writes to this socket.
    pub(in crate::server) fn target(self: &Arc<Self>) -> Weak<dyn FanOutTarget> {
        Arc::downgrade(self) as _
    }

    /// Serves the client until the connection ends, or `shutdown` ends it.
    pub(in crate::server) async fn run(self: Arc<Self>, shutdown: impl Future<Output = P::End>) {
        let mut shutdown = pin!(shutdown);
        poll_fn(|cx| {
            let driver = &mut *self.driver.lock();
            driver.signals.run();
            let Err(end) = driver.serve(cx, &self.wakers, shutdown.as_mut()) else {
                driver.signals.wait(cx.waker());
                return Poll::Pending;
            };
            driver.protocol.finish(&mut driver.socket, end);
            Poll::Ready(())
        })
        .await;
        let closed = poll_fn(|cx| self.driver.lock().socket.poll_shutdown(cx));
        // Boxed, or every client's task would reserve space for this timer all the time.
        let _ = Box::pin(tokio::time::timeout(CLOSE_TIMEOUT, closed)).await; // The client may be gone.
    }
}

impl<IO: Io, P: SocketProtocol> FanOutTarget for SocketTask<IO, P> {
    /// Queues the client's new messages from the fan-out loop, without waking the socket's task. Returns true if all
    /// are queued. Returns false if the task must take over: the socket is locked, busy or has unwritten bytes, or more
    /// waits.
    fn try_queue(&self) -> bool {
        let Some(mut driver) = self.driver.try_lock() else { return false };
        let Driver { socket, protocol, .. } = &mut *driver;
        if protocol.is_busy(socket) || !socket.queue().is_empty() {
            return false;
        }
        // On a close, an error or a due timer, return false: the task sees the same state and handles it.
        matches!(
            protocol.write(socket, &Context::from_waker(&self.wakers.writing)),
            Ok(Backlog::Empty)
        ) && (!driver.try_reschedule_timer()
            || driver.timer.poll(&mut Context::from_waker(&self.wakers.timing)).is_pending())
    }

    fn try_flush(&self) -> bool {
        self.driver
            .try_lock()
            .is_some_and(|mut driver| driver.socket.try_flush(&self.wakers.writing))
    }

    fn wake(&self) {
        self.wakers.writing.wake_by_ref();
    }
}

impl<IO: Io, P: SocketProtocol> Driver<IO, P> {
    /// Reads, writes and handles timeouts as far as possible without waiting. `cx` is woken when there is more to do.
    ///
    /// Each flag in `signals` says that its source (`reading`, `writing` or `timing`) may have work. The loop ends once
    /// all that the protocol has is written, or the socket is full. An error says why the connection ends.
    fn serve(
        &mut self,
        cx: &mut Context<'_>,
        wakers: &Wakers,
        mut shutdown: Pin<&mut impl Future<Output = P::End>>,
    ) -> Result<(), P::End> {
        let writing = Context::from_waker(&wakers.writing);
        // A connection that has ended must not be read from, and must close even if the write queue is full.
        if self.signals.writing.is_set()
            && (self.signals.reading.is_set() || !self.socket.has_room())
        {
            self.protocol.check_ended(&mut self.socket, &writing)?;
        }
        self.read(cx, &wakers.reading)?;
        loop {
            if P::WRITES_AFTER_INPUT {
                self.signals.writing.set();
            }
            while self.socket.has_room() && self.signals.writing.take() {
                if self.protocol.write(&mut self.socket, &writing)? == Backlog::More {
                    self.signals.writing.set();
                }
            }
            let has_queued_all = self.socket.has_room();
            if self.try_handle_timeout(&wakers.timing, shutdown.as_mut())? {
                continue;
            }
            match self.socket.poll_flush(cx) {
                Poll::Ready(Ok(())) if has_queued_all => break,
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    debug!(%error, "writing to the WebSocket failed");
                    return Err(P::LOST);
                }
                Poll::Pending => return Ok(()),
            }
        }
        self.protocol.handle_flushed(&mut self.socket)?;
        if self.signals.reading.is_set() && !self.protocol.is_busy(&self.socket) {
            cx.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Passes the client's frames to the protocol, until none is left or the protocol is busy. After `MAX_READ` frames,
    /// wakes the task again instead, so that other work can run. The flag for reading stays set while input may be
    /// unread.
    fn read(&mut self, cx: &mut Context<'_>, reading: &Waker) -> Result<(), P::End> {
        for _ in 0..MAX_READ {
            self.protocol.resume(cx);
            if self.protocol.is_busy(&self.socket) || !self.signals.reading.take() {
                return Ok(());
            }
            let Poll::Ready(incoming) = self.socket.poll_next(&mut Context::from_waker(reading))
            else {
                if self.socket.is_receiving() {
                    self.protocol.handle_incomplete(&mut self.socket);
                }
                return Ok(());
            };
            self.signals.reading.set();
            if let Incoming::Failed(error) = &incoming {
                debug!(%error, "reading from the WebSocket failed");
            }
            self.protocol.receive(&mut self.socket, incoming)?;
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Polls the timer and the shutdown. Returns whether the protocol has handled a timeout.
    ///
    /// Both are polled only when signalled, not at each delivery: `shutdown` takes locks that all clients share.
    fn try_handle_timeout(
        &mut self,
        timing: &Waker,
        shutdown: Pin<&mut impl Future<Output = P::End>>,
    ) -> Result<bool, P::End> {
        self.try_reschedule_timer();
        if !self.signals.timing.take() {
            return Ok(false);
        }
        let timing = &mut Context::from_waker(timing);
        if let Poll::Ready(end) = shutdown.poll(timing) {
            return Err(end);
        }
        let Poll::Ready(now) = self.timer.poll(timing) else { return Ok(false) };
        self.signals.timing.set();
        self.protocol.handle_timeout(&mut self.socket, now)?;
        Ok(true)
    }

    /// Sets the timer to the protocol's timeout. Returns true if the deadline has changed, so that the timer must be
    /// polled.
    fn try_reschedule_timer(&mut self) -> bool {
        let due = self.protocol.timeout();
        let has_changed = self.timer.due() != due;
        if has_changed {
            self.timer.set(due);
            self.signals.timing.set();
        }
        has_changed
    }
}
