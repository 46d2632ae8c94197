//! The thread on which a node talks to its peers: QUIC, gossip and replication.
//!
//! The application's runtime serves its tasks in turn. With thousands of busy clients, a heartbeat would wait
//! behind them for seconds, and peers would take the node for dead. On this thread it waits for none of them.
//! No handler runs here, and the tasks here wait for the core's lock without blocking the thread.

use std::{io, sync::Arc, thread, time::Duration};

use tokio::{
    runtime::{self, Handle, RuntimeMetrics},
    sync::oneshot,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Span, warn};

use crate::{
    base::{Tasks, logging},
    hub::Hub,
};

/// For how many seconds the application's runtime may run no task at all before this thread pauses too.
const STUCK_AFTER_SECONDS: u32 = 10;

/// The runtime for the tasks that talk to peers.
#[derive(Clone, Debug)]
pub(super) struct PeerRuntime {
    pub(super) handle: Handle,
    /// The tasks of QUIC. They outlast the node's tasks, to send its last datagrams.
    pub(super) quic: TaskTracker,
}

impl PeerRuntime {
    /// Returns the caller's runtime. This is for simulations, whose clock would not wait for another thread.
    pub(super) fn current() -> Self {
        Self { handle: Handle::current(), quic: TaskTracker::new() }
    }

    /// Starts the thread. It ends after the node and its socket, or together with the caller's runtime.
    ///
    /// # Errors
    ///
    /// The system has no thread or file left.
    pub(super) async fn start(hub: Arc<Hub>) -> io::Result<Self> {
        let (started, starts) = oneshot::channel();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let (tasks, application) = (hub.tasks().clone(), Handle::current().metrics());
        // The tasks that chitchat spawns log to the subscriber of their thread.
        let work = logging::guard_thread(move || run(&hub, &application, &stopped, started));
        let thread = thread::Builder::new().name("exosphere-peers".to_owned()).spawn(work)?;
        let ended = stop.clone().cancelled_owned();
        let join = scopeguard::guard((), move |()| {
            stop.cancel();
            let _ = thread.join(); // A panic of an essential task has failed the node already.
            tasks.cancel();
        });
        // A runtime drops its tasks when it ends. The node is then gone, as if it had no thread of its own.
        Tasks::default().spawn(Span::none(), async move {
            ended.await;
            drop(join);
        });
        starts.await.map_err(io::Error::other)?
    }
}

/// Runs the peer thread: builds its runtime, sends that through `started`, and drives it until the node ends.
fn run(
    hub: &Hub,
    application: &RuntimeMetrics,
    stop: &CancellationToken,
    started: oneshot::Sender<io::Result<PeerRuntime>>,
) {
    let _stopped = stop.clone().drop_guard();
    Tasks::reserve_this_thread();
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(error))),
    };
    let quic = TaskTracker::new();
    let _ = started.send(Ok(PeerRuntime { handle: runtime.handle().clone(), quic: quic.clone() }));
    runtime.block_on(stop.run_until_cancelled(async {
        hub.tasks().until_cancelled(watch_runtimes(hub, application, stop)).await;
        quic.close();
        quic.wait().await;
    }));
    runtime.shutdown_background(); // A backplane may still look up a name.
}

/// Reports this thread's busy time once a second, and blocks it while the application's runtime is stuck. Such a node
/// serves no client and runs no timer, so its peers must take over.
///
/// The runtime counts as stuck once it has made no [progress] for `STUCK_AFTER_SECONDS`. Blocking this thread stops the
/// node's heartbeats.
async fn watch_runtimes(hub: &Hub, application: &RuntimeMetrics, stop: &CancellationToken) {
    let mut last_progress = None;
    let mut seconds = 0;
    let own = Handle::current().metrics();
    loop {
        hub.load().set_peer_thread_busy(own.worker_total_busy_duration(0));
        // Ticks are counted, because the clock also advances while the whole process is stopped.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let current = progress(hub, application);
        seconds = if current.is_some() && current == last_progress { seconds + 1 } else { 0 };
        last_progress = current;
        if seconds == STUCK_AFTER_SECONDS {
            warn!(
                seconds,
                "the application's runtime runs no tasks, so other nodes take over until it does: look for a deadlock, or for blocking code in a handler"
            );
            while progress(hub, application) == last_progress && !stop.is_cancelled() {
                thread::sleep(Duration::from_millis(50));
            }
        }
    }
}

/// Returns a value that changes while the application's runtime runs tasks, or `None` if its load is not probed.
///
/// Probes alone would not do: in a crowd, one can wait behind the tasks of clients for longer than `STUCK_AFTER_SECONDS`.
/// A worker adds to its busy time only between tasks, and only after dozens of them.
fn progress(hub: &Hub, application: &RuntimeMetrics) -> Option<(u64, Duration)> {
    let workers = 0..application.num_workers();
    let busy_time = workers.map(|worker| application.worker_total_busy_duration(worker)).sum();
    Some((hub.load().probe_count()?, busy_time))
}
