//! The uplink of one device. It delays bytes in both directions, and loses those in flight when it breaks.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    io::{
        AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, copy, duplex, sink, split,
    },
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{now, spawn};

const BUFFER_BYTES: usize = 16 << 10;

/// A shorter write of a node holds at most one message, so [`BreakKind::WithinWrite`] waits for a longer one.
const LONG_WRITE_BYTES: usize = 200;

/// The most round trips that any protocol needs until a returning client reads again. They are no wait in a node.
const RECONNECT_ROUND_TRIPS: u32 = 4;

/// How an uplink breaks.
#[derive(Clone, Copy, Debug)]
pub(super) enum BreakKind {
    /// Both ends learn of it at once.
    Reset,
    /// Only the device learns of it. What the node writes from then on is lost.
    Unnoticed,
    /// The device gets this many thousandths of the node's next long write, and then both ends learn of it.
    WithinWrite(usize),
}

#[derive(Clone)]
pub(super) struct Uplink {
    /// The delay in each direction.
    pub(super) delay: Duration,
    state: Arc<Mutex<State>>,
}

struct State {
    /// Until when the device is still reconnecting after a break, at the speed of this uplink.
    recovers_at: Instant,
    /// The break that waits for a long write.
    thousandths: Option<usize>,
    down_until: Instant,
    /// The next break cancels `cut`, and before that `unnoticed` if the nodes do not learn of it.
    cut: CancellationToken,
    unnoticed: CancellationToken,
}

/// The two ends of a connection.
pub(super) struct Ends {
    pub(super) device: DuplexStream,
    pub(super) node: DuplexStream,
    /// Resets the connection when it is dropped.
    pub(super) guard: DropGuard,
}

impl Uplink {
    pub(super) fn new(delay: Duration) -> Self {
        let (cut, unnoticed) = Default::default();
        let state =
            State { recovers_at: now(), thousandths: None, down_until: now(), cut, unnoticed };
        Self { delay, state: Arc::new(Mutex::new(state)) }
    }

    /// Opens a connection, which also ends when its node is `dead`.
    pub(super) fn connect(&self, dead: CancellationToken) -> Ends {
        let (device, near) = duplex(BUFFER_BYTES);
        let (far, node) = duplex(BUFFER_BYTES);
        let cut = self.state().cut.child_token();
        let unnoticed = self.state().unnoticed.clone();
        let guard = cut.clone().drop_guard();
        let uplink = self.clone();
        spawn(async move {
            let (from_near, to_near) = split(near);
            let (mut from_far, mut to_far) = split(far);
            tokio::select! {
                biased;
                () = dead.cancelled() => {}
                () = cut.cancelled() => {}
                () = uplink.carry(from_near, &mut to_far, |_| None) => {}
                () = uplink.carry(&mut from_far, to_near, |bytes| uplink.break_within(bytes)) => {}
            }
            if unnoticed.is_cancelled() {
                dead.run_until_cancelled(copy(&mut from_far, &mut sink())).await;
            }
        });
        Ends { device, node, guard }
    }

    /// Breaks all connections, and allows no new one for `away`.
    pub(super) fn interrupt(&self, how: BreakKind, away: Duration) {
        let mut state = self.state();
        match how {
            BreakKind::WithinWrite(thousandths) => {
                state.thousandths = Some(thousandths);
                return;
            }
            BreakKind::Unnoticed => std::mem::take(&mut state.unnoticed).cancel(),
            BreakKind::Reset => {}
        }
        state.down_until = now() + away;
        state.recovers_at = state.down_until + 2 * RECONNECT_ROUND_TRIPS * self.delay;
        std::mem::take(&mut state.cut).cancel();
    }

    /// Returns whether the uplink has been up for long enough to reconnect on it.
    pub(super) fn has_recovered(&self) -> bool {
        self.state().recovers_at <= now()
    }

    pub(super) fn is_up(&self) -> bool {
        self.state().down_until <= now()
    }

    /// Returns how many bytes of a write arrive, if the uplink breaks within it.
    fn break_within(&self, bytes: usize) -> Option<usize> {
        let mut state = self.state();
        let thousandths = state.thousandths.take_if(|_| bytes >= LONG_WRITE_BYTES)?;
        state.recovers_at = now() + 2 * RECONNECT_ROUND_TRIPS * self.delay;
        Some(bytes * thousandths / 1_000)
    }

    /// Passes bytes on after the delay, until either side has closed or `break_within` ends a write early.
    async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        break_within: impl Fn(usize) -> Option<usize>,
    ) {
        let (sent, mut in_flight) = mpsc::unbounded_channel();
        let read = async move {
            let mut bytes = Vec::with_capacity(BUFFER_BYTES);
            while from.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {
                sent.send((now() + self.delay, bytes.clone())).unwrap();
                bytes.clear();
            }
            drop(sent);
            std::future::pending().await
        };
        let write = async {
            while let Some((due, bytes)) = in_flight.recv().await {
                sleep_until(due).await;
                let part = break_within(bytes.len());
                let written = to.write_all(&bytes[..part.unwrap_or(bytes.len())]).await;
                if written.is_err() || part.is_some() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = read => {}
            () = write => {}
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}
