//! Records why a task was woken, so that the task does only what is due. Also [`ResettableTimer`], the timer of such a
//! task.
//!
//! A task that serves a client is usually woken to write. Reading costs a system call even if nothing has come, polling
//! a timer costs time too, and reading the core needs its lock. So the task does each of these only after its waker was
//! called.

use std::{
    mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::Sleep;

use crate::base::clock;

/// Flags for the wakers that have fired since the task last checked. Initially all are set.
#[derive(Debug)]
pub(super) struct Signals {
    /// Set if the task must read the socket.
    pub(super) reading: Flag,
    /// Set if the task must poll the timer.
    pub(super) timing: Flag,
    /// Set if the hub has a batch or has ended the attachment.
    pub(super) writing: Flag,
    task: Mutex<TaskState>,
}

/// A running task is not woken. A client that publishes to its own topic signals its own task, and the runtime
/// would poll that once more, and wake another thread for it.
#[derive(Debug)]
enum TaskState {
    Running,
    /// A waker has fired since the task last began to run.
    Signalled,
    Waiting(Waker),
}

/// The wakers for the socket, for the timer and for the hub.
pub(super) struct Wakers {
    pub(super) reading: Waker,
    pub(super) timing: Waker,
    pub(super) writing: Waker,
}

impl Signals {
    /// Creates the signals of a running task. All flags are set, so that the task polls each source once at first.
    pub(super) fn new() -> Arc<Self> {
        let fired = || Flag(AtomicBool::new(true));
        Arc::new(Self {
            reading: fired(),
            timing: fired(),
            writing: fired(),
            task: Mutex::new(TaskState::Running),
        })
    }

    /// Notes that the task runs. It must call [`wait`](Self::wait) before it yields.
    pub(super) fn run(&self) {
        *self.task.lock() = TaskState::Running;
    }

    /// Lets the next signal wake `task`. Wakes it now if it may have missed one while it ran.
    pub(super) fn wait(&self, task: &Waker) {
        let before = mem::replace(&mut *self.task.lock(), TaskState::Waiting(task.clone()));
        if matches!(before, TaskState::Signalled)
            && (self.reading.is_set() || self.timing.is_set() || self.writing.is_set())
        {
            self.wake_task();
        }
    }

    pub(super) fn wakers(self: &Arc<Self>) -> Wakers {
        Wakers {
            reading: Waker::from(Arc::clone(self)),
            timing: Waker::from(Arc::new(Signal(Arc::clone(self), |signals| &signals.timing))),
            writing: Waker::from(Arc::new(Signal(Arc::clone(self), |signals| &signals.writing))),
        }
    }

    fn wake_task(&self) {
        let before = mem::replace(&mut *self.task.lock(), TaskState::Signalled);
        if let TaskState::Waiting(task) = before {
            task.wake();
        }
    }
}

/// The flag of one waker.
#[derive(Debug)]
pub(super) struct Flag(AtomicBool);

impl Flag {
    /// Sets the flag, as if its waker had fired.
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Returns whether the flag was set, and clears it. A load comes first, because it costs less than
    /// a swap and the flag is rarely set.
    pub(super) fn take(&self) -> bool {
        self.is_set() && self.0.swap(false, Ordering::AcqRel)
    }
}

impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.reading.set();
        self.wake_task();
    }
}

/// A waker that sets the flag which its function selects.
struct Signal(Arc<Signals>, fn(&Signals) -> &Flag);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.1(&self.0).set();
        self.0.wake_task();
    }
}

/// A timer that can be set again and again.
#[derive(Debug)]
pub(super) struct ResettableTimer {
    /// A copy of the deadline, because the runtime keeps its own elsewhere in memory.
    due: Instant,
    sleep: Pin<Box<Sleep>>,
}

impl ResettableTimer {
    pub(super) fn new(due: Instant) -> Self {
        Self { due, sleep: Box::pin(tokio::time::sleep_until(due.into())) }
    }

    /// Resets the deadline. Must be followed by a [poll](Self::poll).
    ///
    /// Before a later deadline, the timer is first set a second beyond it, so that the final reset moves it earlier.
    pub(super) fn set(&mut self, due: Instant) {
        if due > self.due && !self.sleep.is_elapsed() {
            // Tokio moves a timer only to an earlier deadline. Otherwise it still wakes its thread at the old one.
            self.sleep.as_mut().reset((due + Duration::from_secs(1)).into());
        }
        self.due = due;
        self.sleep.as_mut().reset(due.into());
    }

    /// Returns the deadline.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Waits until the timer is due, and returns the current time. Must be followed by a [set](Self::set).
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Instant> {
        ready!(self.sleep.as_mut().poll(cx));
        Poll::Ready(clock::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A task that only records whether it was woken.
    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Release);
        }
    }

    #[test]
    fn each_waker_wakes_the_task_and_sets_only_its_own_flag() {
        let (signals, task) = (Signals::new(), Arc::<Task>::default());
        let take_all = || (signals.reading.take(), signals.timing.take(), signals.writing.take());
        assert_eq!(take_all(), (true, true, true), "at first, all count as called");
        assert_eq!(take_all(), (false, false, false));
        let waker = Waker::from(Arc::clone(&task));
        signals.wait(&waker);
        signals.wakers().reading.wake_by_ref();
        assert!(task.0.swap(false, Ordering::AcqRel));
        assert_eq!(take_all(), (true, false, false));
        signals.wait(&waker);
        signals.wakers().timing.wake();
        assert!(task.0.swap(false, Ordering::AcqRel));
        assert_eq!(take_all(), (false, true, false));
        signals.wait(&waker);
        signals.wakers().writing.wake();
        assert!(task.0.swap(false, Ordering::AcqRel) && signals.writing.is_set());
        assert_eq!(take_all(), (false, false, true));
    }

    #[test]
    fn a_running_task_is_woken_only_for_a_signal_that_it_has_not_handled() {
        let (signals, task) = (Signals::new(), Arc::<Task>::default());
        assert!(signals.reading.take() && signals.timing.take());
        for is_handled in [true, false] {
            signals.run();
            signals.wakers().writing.wake();
            if is_handled {
                assert!(signals.writing.take());
            }
            signals.wait(&Waker::from(Arc::clone(&task)));
            assert_eq!(task.0.load(Ordering::Acquire), !is_handled);
        }
    }
}
