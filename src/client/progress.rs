//! Distinguishes a slow connection from a silent one.
//!
//! [`Metered`] reports the bytes of a connection as signs of life. The [`WaitClock`] pauses while a long frame occupies
//! the connection, because no acknowledgement or answer can pass that frame.

use std::{
    io, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{connector::Stream, machine::ClientMachine, shared::Shared};

/// Returns how long so many bytes may take to reach a node. Buffers hide how far they have come.
pub(super) const fn time_to_send(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 / 4_000)
}

/// The clock of all waits for acknowledgements and answers.
#[derive(Debug)]
pub(super) struct WaitClock {
    /// How long it has stood still before `updated_at`.
    paused_for: Duration,
    updated_at: Instant,
    is_receiving: bool,
    is_posting: bool,
    /// Until when a long frame of the client counts as arriving at the node.
    arriving_until: Instant,
}

impl WaitClock {
    /// How long a node's report holds that a long frame is arriving. It reports that about once a second.
    const REPORT_HOLDS: Duration = Duration::from_secs(3);

    /// Creates the clock that times the waits for acknowledgements and answers. It starts out running.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            paused_for: Duration::ZERO,
            updated_at: now,
            is_receiving: false,
            is_posting: false,
            arriving_until: now,
        }
    }

    /// Notes that a frame of the node is incomplete.
    pub(super) fn begin_receiving(&mut self, now: Instant) {
        self.advance(now);
        self.is_receiving = true;
    }

    /// Notes that the frame of the node is complete.
    pub(super) fn end_receiving(&mut self, now: Instant) {
        self.advance(now);
        self.is_receiving = false;
    }

    /// Notes whether a long post is on its way.
    pub(super) fn handle_posting(&mut self, is_posting: bool, now: Instant) {
        self.advance(now);
        self.is_posting = is_posting;
    }

    /// Handles the node's report that a long frame is arriving.
    pub(super) fn handle_arriving(&mut self, now: Instant) {
        self.advance(now);
        self.arriving_until = now + Self::REPORT_HOLDS;
    }

    /// Handles an acknowledgement. Otherwise steady pushes on a fast line would stop the clock for good.
    pub(super) fn handle_arrived(&mut self, now: Instant) {
        self.advance(now);
        self.arriving_until = now;
    }

    pub(super) fn handle_lost(&mut self, now: Instant) {
        *self = Self { paused_for: self.stopped_by(now), ..Self::new(now) };
    }

    /// Returns `now`, less the time for which this clock was paused.
    pub(super) fn read(&self, now: Instant) -> Instant {
        now - self.stopped_by(now)
    }

    /// Returns the real time at which this clock will read `shown`. `None` while it is paused for an unknown time.
    pub(super) fn when(&self, shown: Instant) -> Option<Instant> {
        (!self.is_held()).then(|| shown + self.stopped_by(self.arriving_until))
    }

    pub(super) const fn is_held(&self) -> bool {
        self.is_receiving || self.is_posting
    }

    fn advance(&mut self, now: Instant) {
        self.paused_for = self.stopped_by(now);
        self.updated_at = now;
    }

    fn stopped_by(&self, now: Instant) -> Duration {
        let until = if self.is_held() { now } else { now.min(self.arriving_until) };
        self.paused_for + until.saturating_duration_since(self.updated_at)
    }
}

/// The connection of a WebSocket, which reports its progress to the machine.
pub(super) struct Metered {
    stream: Box<dyn Stream>,
    shared: Arc<Shared>,
    is_blocked: bool,
}

impl Metered {
    pub(super) const fn new(stream: Box<dyn Stream>, shared: Arc<Shared>) -> Self {
        Self { stream, shared, is_blocked: false }
    }
}

impl AsyncRead for Metered {
    /// Reads from the stream, and reports any received bytes to the client's state machine as a sign of life.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.shared.update_without_waking(ClientMachine::handle_bytes_received);
            self.shared.transmit.notify_one(); // The node may need a sign of life.
        }
        read
    }
}

impl AsyncWrite for Metered {
    /// Writes to the stream. A write that succeeds after a blocked one counts as a sign that the node is alive.
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        // The kernel accepts bytes for a dead connection too. Only new room in a full buffer proves that some have
        // arrived.
        let was_blocked = mem::replace(&mut self.is_blocked, written.is_pending());
        if was_blocked && matches!(written, Poll::Ready(Ok(_))) {
            self.shared.update_without_waking(ClientMachine::handle_sign_of_life);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
