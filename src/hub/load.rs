//! How far a node is behind, and the queue in which new work of clients waits meanwhile.
//!
//! A node is behind if its tasks wait long for their runtime, or if a peer cannot keep up with its journal. Then each
//! message and each new connection of a client waits for a [turn](Load::wait_for_capacity). The client's mailbox fills, and its
//! transport stops reading. Deliveries and the work of peers do not wait, so the node catches up by itself.
//!
//! A *probe* is one measurement: a task sleeps, and notes its *delay*, which is how late it is woken. A *hold* is the
//! time for which the core's lock was held once.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tracing::Span;

use super::Hub;
use crate::base::{Tasks, clock};

/// How often a task measures how long it waits for the runtime.
const PROBE_EVERY: Duration = Duration::from_millis(200);

/// After so many probes without work of a client, the node is idle. It then probes less often, until work arrives.
const IDLE_AFTER_PROBES: u32 = 16;
const PROBE_IDLE_EVERY: Duration = Duration::from_secs(1);

/// The delay of the runtime from which the node is behind.
const LATE_THRESHOLD: Duration = Duration::from_millis(100);

/// How many clients get a turn each time that the runtime goes through its tasks.
const TURNS: usize = 128;

/// A node is overloaded if clients have waited before so many of the last 16 probes.
const OVERLOAD_MIN_PROBES: u32 = 8;

/// The longest times are those of the current period and of the one before.
const PERIOD: Duration = Duration::from_secs(30);

/// The load of a node.
#[derive(Debug)]
pub(crate) struct Load {
    started: Instant,
    /// From when the node is behind unless the probe has run, in nanoseconds since `started`.
    late_from_nanos: AtomicU64,
    /// True while a peer lags far behind: see [`Core::is_ahead`](crate::proto::Core::is_ahead).
    has_lagging_peer: AtomicBool,
    peers_caught_up: Notify,
    /// True if a client has had work for the node since the last probe.
    has_work: AtomicBool,
    work_arrived: Notify,
    turns: Semaphore,
    /// How often a client has waited for a turn.
    waits: AtomicU64,
    /// How long the core's lock was held in all.
    held_nanos: AtomicU64,
    /// The longest hold of the core's lock since the last probe.
    longest_hold_nanos: AtomicU64,
    peer_thread_busy: Mutex<Option<Duration>>,
    probes: Mutex<Probes>,
}

impl Hub {
    /// Starts to measure the delay of the caller's runtime.
    pub(crate) fn start_probes(self: &Arc<Self>, span: Span) {
        // Set before the task runs, so that a runtime that is stuck from the start counts as stuck.
        let late_from_nanos = self.load().nanos(clock::now() + PROBE_EVERY + LATE_THRESHOLD);
        self.load().late_from_nanos.store(late_from_nanos, Relaxed);
        let hub = Arc::clone(self);
        self.tasks().spawn(span, async move { hub.load().probe(hub.tasks()).await });
    }
}

impl Load {
    /// Creates the load of an idle node. `late_from_nanos` starts at the maximum, so the runtime does not count as late
    /// yet.
    pub(super) fn new() -> Self {
        Self {
            started: clock::now(),
            late_from_nanos: u64::MAX.into(),
            has_lagging_peer: false.into(),
            peers_caught_up: Notify::new(),
            has_work: false.into(),
            work_arrived: Notify::new(),
            turns: Semaphore::new(TURNS),
            waits: 0.into(),
            held_nanos: 0.into(),
            longest_hold_nanos: 0.into(),
            peer_thread_busy: Mutex::default(),
            probes: Mutex::default(),
        }
    }

    /// Waits until the node has time for new work of a client. Returns at once unless the node is behind.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives up its place in the queue.
    pub(crate) async fn wait_for_capacity(&self) {
        if self.is_behind(clock::now()) {
            // Boxed, or every caller would reserve space for the wait.
            Box::pin(self.wait_for_turn()).await;
        }
    }

    /// Returns whether new work of a client must wait for its [turn](Self::wait_for_capacity). That work also ends an idle time.
    pub(crate) fn is_behind(&self, now: Instant) -> bool {
        if !self.has_work.load(Relaxed) {
            self.has_work.store(true, Relaxed);
            self.work_arrived.notify_one();
        }
        self.has_lagging_peer.load(Relaxed) || self.nanos(now) >= self.late_from_nanos.load(Relaxed)
    }

    /// Measures how late the caller's runtime wakes a sleeping task, again and again until the node ends. Measures less
    /// often while no client has work for the node.
    ///
    /// `late_from_nanos` tells other tasks from when the node counts as overloaded unless this task has run again. It
    /// is 0 (at once) after a late wake-up, and `u64::MAX` (never) once the node has ended.
    async fn probe(&self, tasks: &Tasks) {
        let mut delay = Duration::ZERO;
        let mut idle_probes: u32 = 0;
        loop {
            let is_idle = idle_probes >= IDLE_AFTER_PROBES;
            let due = clock::now() + if is_idle { PROBE_IDLE_EVERY } else { PROBE_EVERY };
            let late_from_nanos =
                if delay < LATE_THRESHOLD { self.nanos(due + LATE_THRESHOLD) } else { 0 };
            self.late_from_nanos.store(late_from_nanos, Relaxed);
            tokio::select! {
                biased;
                () = tasks.cancelled() => return self.late_from_nanos.store(u64::MAX, Relaxed),
                () = self.work_arrived.notified(), if is_idle => {}
                () = tokio::time::sleep_until(due.into()) => {}
            }
            let now = clock::now();
            delay = now.saturating_duration_since(due);
            let is_busy = self.has_work.swap(false, Relaxed) || delay >= LATE_THRESHOLD;
            idle_probes = if is_busy { 0 } else { idle_probes.saturating_add(1) };
            let hold = Duration::from_nanos(self.longest_hold_nanos.swap(0, Relaxed));
            self.probes.lock().add(Longest { delay, hold }, self.waits.load(Relaxed), now);
        }
    }

    /// Returns how many probes have run, unless the runtime is not probed.
    pub(crate) fn probe_count(&self) -> Option<u64> {
        (self.late_from_nanos.load(Relaxed) != u64::MAX).then(|| self.probes.lock().count)
    }

    /// Returns the load figures for operators.
    ///
    /// `slowed_bits` and `late_bits` have one bit for each of the last 16 probes. The longest times cover two periods.
    pub(crate) fn figures(&self) -> LoadFigures {
        let probes = self.probes.lock();
        let [before, current] = probes.longest;
        LoadFigures {
            is_overloaded: probes.slowed_bits.count_ones() >= OVERLOAD_MIN_PROBES,
            is_late: probes.late_bits != 0,
            longest_delay: before.delay.max(current.delay),
            longest_hold: before.hold.max(current.hold),
            held: Duration::from_nanos(self.held_nanos.load(Relaxed)),
            peer_thread_busy: *self.peer_thread_busy.lock(),
            waits: self.waits.load(Relaxed),
        }
    }

    pub(crate) fn set_peer_thread_busy(&self, time: Duration) {
        *self.peer_thread_busy.lock() = Some(time);
    }

    /// Records a hold of the core's lock. The caller still holds it, so no other thread adds one meanwhile.
    pub(super) fn add_hold(&self, time: Duration) {
        let nanos = time.as_nanos() as u64;
        self.held_nanos.store(self.held_nanos.load(Relaxed).wrapping_add(nanos), Relaxed);
        if nanos > self.longest_hold_nanos.load(Relaxed) {
            self.longest_hold_nanos.store(nanos, Relaxed);
        }
    }

    /// Sets whether a peer lags far behind. Call it under the core's lock.
    pub(super) fn set_peer_lag(&self, has_lagging_peer: bool) -> PeerLag {
        let has_ended = self.has_lagging_peer.load(Relaxed) != has_lagging_peer
            && self.has_lagging_peer.swap(has_lagging_peer, Relaxed);
        if has_ended { PeerLag::JustEnded } else { PeerLag::NotJustEnded }
    }

    /// Wakes the clients that wait for peers.
    pub(super) fn resume(&self) {
        self.peers_caught_up.notify_waiters();
    }

    /// Waits for one of the [`TURNS`] permits, and then until no peer lags far behind.
    async fn wait_for_turn(&self) {
        self.waits.fetch_add(1, Relaxed);
        let _turn = self.turns.acquire().await;
        loop {
            let caught_up = pin!(self.peers_caught_up.notified());
            if !self.has_lagging_peer.load(Relaxed) {
                break;
            }
            caught_up.await;
        }
        // Let all ready tasks run first, and hold the permit until then.
        tokio::task::yield_now().await;
    }

    fn nanos(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.started).as_nanos() as u64
    }
}

/// Whether the lag of peers has ended with a call of [`Load::set_peer_lag`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum PeerLag {
    /// The caller must [resume](Load::resume) the clients once it has released the lock.
    JustEnded,
    /// A peer lags now, or none lagged before.
    NotJustEnded,
}

/// The load of a node, for operators.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "control"), allow(dead_code, reason = "only metrics have all figures"))]
pub(crate) struct LoadFigures {
    /// True if clients have been slowed for most of the last seconds.
    pub(crate) is_overloaded: bool,
    /// True if the runtime was late in the last seconds. Otherwise an overload is that of a peer.
    pub(crate) is_late: bool,
    /// The longest delay of the runtime, and the longest hold of the core's lock, in the last minute.
    pub(crate) longest_delay: Duration,
    pub(crate) longest_hold: Duration,
    /// How long the core's lock was held in all.
    pub(crate) held: Duration,
    /// How long the thread that talks to peers has been busy in all, if the node has one.
    pub(crate) peer_thread_busy: Option<Duration>,
    /// How often a client has waited for a turn.
    pub(crate) waits: u64,
}

/// What the last probes have found.
#[derive(Debug, Default)]
struct Probes {
    count: u64,
    /// One bit for each of the last probes: whether clients had waited before it, and whether it was late.
    slowed_bits: u16,
    late_bits: u16,
    /// How often clients had waited at the last probe.
    waits: u64,
    /// The longest times of the period before, and of the current one.
    longest: [Longest; 2],
    period_ends: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Longest {
    delay: Duration,
    hold: Duration,
}

impl Probes {
    /// Records the result of one probe, and begins a new period if the current one is over.
    ///
    /// `waits` is how often clients have waited for a turn in total. `slowed_bits` and `late_bits` keep one bit for
    /// each recent probe: whether a client has waited since the probe before, and whether the runtime was late.
    fn add(&mut self, measured: Longest, waits: u64, now: Instant) {
        self.count += 1;
        self.slowed_bits = self.slowed_bits << 1 | u16::from(waits != self.waits);
        self.late_bits = self.late_bits << 1 | u16::from(measured.delay >= LATE_THRESHOLD);
        self.waits = waits;
        if self.period_ends.is_none_or(|end| end <= now) {
            self.period_ends = Some(now + PERIOD);
            self.longest = [self.longest[1], Longest::default()];
        }
        let current = &mut self.longest[1];
        current.delay = current.delay.max(measured.delay);
        current.hold = current.hold.max(measured.hold);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, poll};
    use tokio::time::{advance, sleep};

    use super::*;

    async fn probed() -> Arc<Load> {
        let (load, tasks) = (Arc::new(Load::new()), Tasks::default());
        let probed = Arc::clone(&load);
        tasks.clone().spawn(Span::none(), async move { probed.probe(&tasks).await });
        sleep(PROBE_EVERY * 3 / 2).await;
        load
    }

    #[tokio::test(start_paused = true)]
    async fn clients_wait_while_the_runtime_is_late_and_not_afterwards() {
        let load = probed().await;
        assert_eq!(load.wait_for_capacity().now_or_never(), Some(()));
        for _ in 0..OVERLOAD_MIN_PROBES + 1 {
            advance(Duration::from_secs(1)).await;
            assert_eq!(load.wait_for_capacity().now_or_never(), None);
            load.wait_for_capacity().await;
        }
        let figures = load.figures();
        assert!(figures.is_overloaded && figures.is_late, "{figures:?}");
        assert!(figures.longest_delay > Duration::from_millis(700), "{figures:?}");

        sleep(PROBE_EVERY * 2).await;
        assert_eq!(load.wait_for_capacity().now_or_never(), Some(()));
        sleep(PERIOD * 2).await;
        assert!(!load.figures().is_overloaded && load.figures().longest_delay < LATE_THRESHOLD);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_node_probes_once_a_second_until_a_client_has_work() {
        let load = probed().await;
        let probes_in = async |seconds| {
            let before = load.probe_count().unwrap();
            sleep(Duration::from_secs(seconds)).await;
            load.probe_count().unwrap() - before
        };
        sleep(PERIOD).await;
        assert_eq!(probes_in(10).await, 10);
        load.wait_for_capacity().await;
        assert!(probes_in(2).await >= 10);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_wait_until_peers_have_caught_up() {
        let load = probed().await;
        assert_eq!(load.set_peer_lag(true), PeerLag::NotJustEnded);
        let mut turn = pin!(load.wait_for_capacity());
        for _ in 0..3 {
            assert!(poll!(&mut turn).is_pending());
            sleep(PERIOD).await;
        }
        assert_eq!(load.set_peer_lag(false), PeerLag::JustEnded);
        load.resume();
        turn.await;
    }
}
