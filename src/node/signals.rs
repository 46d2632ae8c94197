//! What SIGTERM and Ctrl-C do to the process and its nodes: the first signal drains them, and the second ends the process.
//!
//! A thread of its own waits for the signals, so that the second one works even if the application's runtime is stuck.

use std::{
    process,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use tokio_util::sync::CancellationToken;

use super::Node;
use crate::{base::system::process::StopSignals, proto::Pace};

/// The first use makes the signals no longer end the process by themselves.
static LISTENER: LazyLock<Arc<Listener>> = LazyLock::new(Listener::start);

/// What the process knows of its signals.
#[derive(Debug, Default)]
struct Listener {
    /// Is cancelled by the first signal.
    stop: CancellationToken,
    /// True once a node drains on that signal.
    is_taken: AtomicBool,
    /// How many nodes are starting, if this is process 1.
    starting: AtomicUsize,
}

impl Node {
    /// Takes the signals now. Returns the future that waits for the first one, and then drains this node, unless another
    /// such future does.
    pub(super) fn drain_at_signal(&self, pace: Pace) -> impl Future<Output = ()> + use<> {
        LISTENER.is_taken.store(true, SeqCst);
        let node = self.clone();
        async move {
            LISTENER.stop.cancelled().await;
            if !node.inner.has_taken_signal.swap(true, SeqCst) {
                node.drain(pace).await;
            }
        }
    }
}

/// Makes a signal end the process until the result is dropped. That is so anyway, except for process 1, which gets no signal
/// without a handler. A signal that it gets later is remembered for its server.
pub(super) fn end_process_meanwhile() -> Option<impl Sized> {
    if process::id() != 1 {
        return None;
    }
    LISTENER.starting.fetch_add(1, SeqCst);
    Some(scopeguard::guard((), |()| {
        LISTENER.starting.fetch_sub(1, SeqCst);
    }))
}

impl Listener {
    fn start() -> Arc<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let runtime = runtime.expect("a process that runs a node can open a few more files");
        let signals = {
            let _context = runtime.enter();
            StopSignals::listen()
        };
        let listener = Arc::<Self>::default();
        let own = Arc::clone(&listener);
        let thread = thread::Builder::new().name("exosphere-signals".into());
        thread
            .spawn(move || runtime.block_on(own.run(signals)))
            .expect("a process that runs a node can start a thread");
        listener
    }

    async fn run(&self, mut signals: StopSignals) {
        loop {
            let exit_code = signals.next().await;
            let must_exit = if self.is_taken.load(SeqCst) {
                self.stop.is_cancelled()
            } else {
                self.starting.load(SeqCst) > 0
            };
            if must_exit {
                process::exit(exit_code);
            }
            self.stop.cancel();
        }
    }
}
