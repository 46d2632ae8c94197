//! [`Scope`]: tasks that end together, and the [`Runtime`] by which openraft's tasks join one.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use openraft::{AsyncRuntime, TokioInstant, TokioRuntime};
use parking_lot::Mutex;
use rand::{SeedableRng, rngs::SmallRng};
use tokio::{
    sync::oneshot,
    time::{self, Sleep, Timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Dispatch, Span, instrument::WithSubscriber};

use super::signal::Signals;
use crate::{base::Tasks, proto::dice::Dice};

/// Returns `Ready` while the code of a simulated node may run.
pub(crate) type IsRunning = Arc<dyn Fn(&Context<'_>) -> Poll<()> + Send + Sync>;

tokio::task_local! {
    /// The scope of the current task, if that may call openraft.
    static SCOPE: Scope;
}

/// A set of tasks. Cheap to clone: a clone is the same set.
#[derive(Clone)]
pub(super) struct Scope(Arc<Inner>);

struct Inner {
    tasks: Tasks,
    stop: CancellationToken,
    tracker: TaskTracker,
    dice: Mutex<Dice>,
    simulation: Option<IsRunning>,
}

impl Scope {
    pub(super) fn new(tasks: Tasks, seed: u64, simulation: Option<IsRunning>) -> Self {
        let (stop, tracker) = (CancellationToken::new(), TaskTracker::new());
        Self(Arc::new(Inner { tasks, stop, tracker, dice: Dice::new(seed).into(), simulation }))
    }

    /// Returns a further set, which ends with this one at the latest.
    pub(super) fn child(&self) -> Self {
        Self(Arc::new(Inner {
            tasks: self.0.tasks.clone(),
            stop: self.0.stop.child_token(),
            tracker: TaskTracker::new(),
            dice: Dice::new(self.roll()).into(),
            simulation: self.0.simulation.clone(),
        }))
    }

    /// Starts a task on the cluster's thread. It may call openraft, and logs nothing.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_logging(&self.0.tasks, Span::none(), self.enter(Box::pin(task)));
    }

    /// Starts a task that logs, and so must not call openraft. Its panic fails the node.
    pub(super) fn spawn_logging(
        &self,
        tasks: &Tasks,
        span: Span,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (scope, running, task) = (self.clone(), self.0.tracker.token(), Box::pin(task));
        tasks.essential("tables").spawn(span, async move {
            scope.until_stopped(scope.while_running(task)).await;
            drop(running);
        });
    }

    /// Lets `work` call openraft. That logs each election and each failed request, which the steward says better.
    pub(super) fn enter<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        SCOPE.scope(self.clone(), work).with_subscriber(Dispatch::none())
    }

    /// Runs `work` on a thread that may block. [`stop`](Self::stop) waits for it, even if this future is dropped.
    pub(super) async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if self.0.simulation.is_some() {
            return work();
        }
        let running = self.0.tracker.token();
        match tokio::task::spawn_blocking(move || (work(), drop(running)).0).await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => std::future::pending().await, // The runtime ends.
        }
    }

    /// Ends all tasks.
    pub(super) fn cancel(&self) {
        self.0.stop.cancel();
    }

    /// Ends all tasks, and waits until none touches the disk any more.
    pub(super) async fn stop(&self) {
        self.cancel();
        self.0.tracker.close();
        self.0.tracker.wait().await;
    }

    /// Runs `work`, unless the scope is stopped first.
    pub(super) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.0.stop.run_until_cancelled(work).await
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0.stop.is_cancelled()
    }

    pub(super) fn roll(&self) -> u64 {
        self.0.dice.lock().roll()
    }

    /// Polls `work` only while the node is neither frozen nor crashed.
    pub(super) async fn while_running<T>(&self, work: impl Future<Output = T>) -> T {
        let Some(is_running) = &self.0.simulation else { return work.await };
        let mut work = pin!(work);
        poll_fn(|cx| {
            ready!(is_running(cx));
            work.as_mut().poll(cx)
        })
        .await
    }
}

/// Tokio, with the tasks and the random numbers of the current [`Scope`].
#[derive(Debug)]
pub(super) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = Sleep;
    type Instant = TokioInstant;
    type TimeoutError = time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = Signals;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(task: T) -> oneshot::Receiver<T::Output>
    where
        T: Future<Output: Send + 'static> + Send + 'static,
    {
        let (sender, output) = oneshot::channel();
        // Outside a scope, only a `drop` spawns, and its member has ended.
        if let Ok(scope) = SCOPE.try_with(Scope::clone) {
            scope.spawn(async move { _ = sender.send(task.await) });
        }
        output
    }

    fn sleep(duration: Duration) -> Sleep {
        time::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, work: F) -> Timeout<F> {
        time::timeout(duration, work)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: TokioInstant, work: F) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, work)
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        false // A panic fails the node.
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(SCOPE.with(Scope::roll))
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, work: F) -> T {
        let (seed, simulation) = (0, None);
        self.0.block_on(Scope::new(Tasks::default(), seed, simulation).enter(work))
    }
}
