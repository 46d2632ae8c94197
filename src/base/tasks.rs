//! The tasks of a node. They end when the node does, and the node fails when an essential task does.

use std::{
    any::Any,
    cell::Cell,
    future::Future,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Dispatch, Instrument, Span, instrument::WithSubscriber, warn};

use super::logging;

/// A task of any type. Without the box, the runtime's code would be compiled many times for each type.
type BoxTask = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// True if tasks that are spawned on this thread run on the application's runtime instead.
    static IS_THREAD_RESERVED: Cell<bool> = const { Cell::new(false) };
}

/// All tasks of a node. Cheap to clone: a clone is the same set.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    shared: Arc<Shared>,
    /// If set, tasks spawned through this handle are essential, and a failure is reported under this name: see
    /// [`essential`](Self::essential).
    essential: Option<&'static str>,
    /// If set, tasks spawned through this handle run there: see [`on`](Self::on).
    runtime: Option<Arc<Handle>>,
}

/// The state that all clones of [`Tasks`] share.
#[derive(Debug, Default)]
struct Shared {
    token: CancellationToken,
    tracker: TaskTracker,
    /// The application's runtime, for tasks that are spawned from outside: by an application thread, by the
    /// store thread, or by the thread that talks to peers.
    runtime: Option<Handle>,
    /// The first failure. Later ones may be consequences of it.
    failure: OnceLock<Failure>,
    /// Cancelled once `failure` is set.
    failed: CancellationToken,
    /// The subscriber that the tasks log to. With `None`, they use their thread's default subscriber.
    log: Option<Dispatch>,
    #[cfg(feature = "sim")]
    sabotage: sabotage::Sabotage,
}

/// The reason why a node cannot continue: an essential task panicked, or ended before the node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Failure {
    /// The name of the task.
    pub(crate) task: &'static str,
    /// The message of its panic, or how else it ended.
    pub(crate) reason: String,
}

impl Tasks {
    /// Creates the tasks of a node, which a panic in the application's log subscriber cannot end.
    pub(crate) fn guarded() -> Self {
        Self::new(logging::guarded())
    }

    fn new(log: Option<Dispatch>) -> Self {
        let shared = Shared { log, runtime: Handle::try_current().ok(), ..Shared::default() };
        Self { shared: Arc::new(shared), essential: None, runtime: None }
    }

    /// Returns the same set, in which tasks that are [spawned](Self::spawn) are essential: if one
    /// panics, the node fails, and the failure has this name. Such a task may end before the node.
    pub(crate) fn essential(&self, name: &'static str) -> Self {
        Self { essential: Some(name), ..self.clone() }
    }

    /// Returns the same set, in which tasks that are [spawned](Self::spawn) run on `runtime`.
    pub(crate) fn on(&self, runtime: &Handle) -> Self {
        Self { runtime: Some(Arc::new(runtime.clone())), ..self.clone() }
    }

    /// Reserves the caller's thread for tasks that are spawned [on](Self::on) its runtime explicitly.
    pub(crate) fn reserve_this_thread() {
        IS_THREAD_RESERVED.set(true);
    }

    /// Starts a task. It should end soon after [`cancelled`](Self::cancelled) returns.
    pub(crate) fn spawn(&self, span: Span, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(span, Box::pin(task));
    }

    /// Starts a task in a tracing span. If this handle is marked as essential, a panic of the task fails the node, but
    /// the task may end normally.
    fn spawn_boxed(&self, span: Span, task: BoxTask) {
        match self.essential {
            Some(name) => {
                let must_keep_running = false;
                self.start(self.clone().supervise(name, task.instrument(span), must_keep_running));
            }
            // Room for a span doubles what the runtime allocates for a task.
            None if span.is_disabled() => self.start(task),
            None => self.start(task.instrument(span)),
        }
    }

    /// Starts an essential task. The node fails if the task panics, or ends before the node shuts down.
    pub(crate) fn spawn_essential(
        &self,
        name: &'static str,
        span: Span,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task: BoxTask = Box::pin(task);
        let must_keep_running = true;
        self.start(self.clone().supervise(name, task.instrument(span), must_keep_running));
    }

    /// Spawns a task that the shutdown waits for, with the node's log subscriber.
    ///
    /// The task runs on this handle's own runtime, if it has one. Otherwise it runs on the caller's runtime, unless the
    /// calling thread has none or is reserved for other work: then it runs on the application's.
    fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        let needs_app_runtime = IS_THREAD_RESERVED.get() || Handle::try_current().is_err();
        let app_runtime = self.shared.runtime.as_ref().filter(|_| needs_app_runtime);
        let _runtime = self.runtime.as_deref().or(app_runtime).map(Handle::enter);
        match &self.shared.log {
            Some(log) => self.shared.tracker.spawn(task.with_subscriber(log.clone())),
            None => self.shared.tracker.spawn(task),
        };
    }

    /// Runs an essential task, and fails the node if the task panics. With `must_keep_running`, the node also fails if
    /// the task ends before the shutdown.
    async fn supervise(
        self,
        name: &'static str,
        task: impl Future<Output = ()>,
        must_keep_running: bool,
    ) {
        #[cfg(feature = "sim")]
        let task = self.shared.sabotage.expose(name, task);
        match AssertUnwindSafe(task).catch_unwind().await {
            Ok(()) if must_keep_running && !self.is_cancelled() => {
                self.fail(name, "the task ended before its node".to_owned());
            }
            Ok(()) => {}
            Err(panic) => self.fail(name, message_of(&*panic)),
        }
    }

    /// Makes the node fail. Only the first failure counts.
    pub(crate) fn fail(&self, task: &'static str, reason: String) {
        let _ = self.shared.failure.set(Failure { task, reason }); // It may have failed already.
        self.shared.failed.cancel();
    }

    /// Waits until the node fails, and returns the reason.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn failed(&self) -> &Failure {
        self.shared.failed.cancelled().await;
        self.failure().expect("a failure is noted after it is set")
    }

    /// Returns why the node failed, if it did.
    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.shared.failure.get()
    }

    /// Waits until the node is to shut down.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn cancelled(&self) {
        self.shared.token.cancelled().await;
    }

    /// Runs `work` until the node is to shut down. Returns `None` then, even if `work` is ready as well.
    pub(crate) async fn until_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.cancelled() => None,
            done = work => Some(done),
        }
    }

    /// Returns whether the node is shutting down, or has shut down.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.shared.token.is_cancelled()
    }

    /// Asks every task to end.
    pub(crate) fn cancel(&self) {
        self.shared.token.cancel();
    }

    /// Asks every task to end, and waits until all have, for `timeout` at most.
    pub(crate) async fn shutdown(&self, timeout: Duration) {
        self.shared.token.cancel();
        self.shared.tracker.close();
        if tokio::time::timeout(timeout, self.shared.tracker.wait()).await.is_err() {
            let left = self.shared.tracker.len();
            warn!(
                left,
                "shutdown: some tasks still run after {timeout:?}; continuing without them"
            );
        }
    }
}

impl Default for Tasks {
    /// Creates an empty set, whose tasks run on the caller's runtime.
    fn default() -> Self {
        Self::new(None)
    }
}

/// Returns the message of a panic.
pub(crate) fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a panic without a message").to_owned()
}

/// Fault injection: lets tests make essential tasks panic.
#[cfg(feature = "sim")]
mod sabotage {
    use std::{collections::BTreeSet, future::Future};

    use parking_lot::Mutex;
    use tokio::sync::watch;

    use super::Tasks;

    /// The names of all essential tasks so far, and of the one that is to panic.
    #[derive(Debug, Default)]
    pub(super) struct Sabotage {
        names: Mutex<BTreeSet<&'static str>>,
        victim: watch::Sender<String>,
    }

    impl Sabotage {
        /// Wraps a task so that a test can make it panic, by setting `victim` to its `name`. Otherwise the task runs as
        /// usual.
        pub(super) fn expose<T>(
            &self,
            name: &'static str,
            task: impl Future<Output = T>,
        ) -> impl Future<Output = T> {
            self.names.lock().insert(name);
            let mut victim = self.victim.subscribe();
            async move {
                tokio::select! {
                    biased;
                    Ok(_) = victim.wait_for(|victim| victim == name) => panic!("a test asked for this panic"),
                    done = task => done,
                }
            }
        }
    }

    impl Tasks {
        /// Lists a thread among the essential tasks, and panics if a test has asked for that.
        pub(crate) fn expose_thread(&self, name: &'static str) {
            self.shared.sabotage.names.lock().insert(name);
            assert!(*self.shared.sabotage.victim.borrow() != name, "a test asked for this panic");
        }

        /// Returns the names of the essential tasks that were started.
        pub(crate) fn essential_names(&self) -> Vec<&'static str> {
            self.shared.sabotage.names.lock().iter().copied().collect()
        }

        /// Makes the essential tasks of this name panic.
        pub(crate) fn sabotage(&self, name: &str) {
            self.shared.sabotage.victim.send_replace(name.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn failure_of(
        start: impl FnOnce(&Tasks),
        then: impl FnOnce(&Tasks),
    ) -> Option<(&'static str, String)> {
        let tasks = Tasks::default();
        start(&tasks);
        tokio::task::yield_now().await;
        then(&tasks);
        tasks.shutdown(Duration::from_secs(1)).await;
        tasks.failure().map(|failure| (failure.task, failure.reason.clone()))
    }

    fn after(task: &Tasks) -> impl Future<Output = ()> + use<> {
        let task = task.clone();
        async move { task.cancelled().await }
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the thread stands for one of the application")]
    async fn a_thread_outside_of_the_runtime_may_start_a_task() {
        let tasks = Tasks::default();
        let (sender, ran) = tokio::sync::oneshot::channel();
        let other = tasks.clone();
        let start = move || other.spawn(Span::none(), async move { sender.send(()).unwrap() });
        std::thread::spawn(start).join().unwrap();
        ran.await.unwrap();
    }

    #[tokio::test]
    async fn a_node_fails_when_an_essential_task_panics_or_ends_too_early() {
        let none = Span::none;
        let panics = async { panic!("out of {}", "range") };
        let said = failure_of(|tasks| tasks.spawn_essential("a", none(), panics), |_| {}).await;
        assert_eq!(said, Some(("a", "out of range".to_owned())));
        let said = failure_of(|tasks| tasks.spawn_essential("b", none(), async {}), |_| {}).await;
        assert_eq!(said, Some(("b", "the task ended before its node".to_owned())));
        let lasts = |tasks: &Tasks| tasks.spawn_essential("c", none(), after(tasks));
        assert_eq!(failure_of(lasts, |_| {}).await, None);
    }

    #[tokio::test]
    async fn an_essential_task_that_may_finish_fails_the_node_only_if_it_panics() {
        let span = Span::none;
        let ends = |tasks: &Tasks| tasks.essential("looks").spawn(span(), async {});
        assert_eq!(failure_of(ends, |_| {}).await, None);
        let panics =
            |tasks: &Tasks| tasks.essential("looks").spawn(span(), async { panic!("lost") });
        let said = failure_of(panics, |tasks| tasks.fail("later", String::new())).await;
        assert_eq!(said, Some(("looks", "lost".to_owned())));
        let other = |tasks: &Tasks| tasks.spawn(span(), async { panic!("not essential") });
        assert_eq!(failure_of(other, |_| {}).await, None);
    }
}
