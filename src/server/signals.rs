//! Records why a task was woken, so that the task does only what is due. Also [`Alarm`], the timer of such a
//! task.
//!
//! A task that serves a client is usually woken to write. Reading costs a system call even if
//! nothing has come, polling a timer costs time too, and a look at the core needs its lock. So the
//! task does each of these only after its waker was called.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
    time::Instant,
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
    pub(super) turn: Flag,
    task: Mutex<Waker>,
}

/// The wakers for the socket, for the timer and for the hub.
pub(super) struct Wakers {
    pub(super) reading: Waker,
    pub(super) timing: Waker,
    pub(super) turn: Waker,
}

impl Signals {
    pub(super) fn new() -> Arc<Self> {
        let fired = || Flag(AtomicBool::new(true));
        Arc::new(Self {
            reading: fired(),
            timing: fired(),
            turn: fired(),
            task: Mutex::new(Waker::noop().clone()),
        })
    }

    /// Sets the waker of the task. Must be called again when that changes.
    pub(super) fn register(&self, task: &Waker) {
        self.task.lock().clone_from(task);
    }

    pub(super) fn wakers(self: &Arc<Self>) -> Wakers {
        Wakers {
            reading: Waker::from(Arc::clone(self)),
            timing: Waker::from(Arc::new(Signal(Arc::clone(self), |signals| &signals.timing))),
            turn: Waker::from(Arc::new(Signal(Arc::clone(self), |signals| &signals.turn))),
        }
    }

    fn wake_task(&self) {
        let task = self.task.lock().clone();
        task.wake();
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
pub(super) struct Alarm {
    /// A copy of the deadline, because the runtime keeps its own elsewhere in memory.
    due: Instant,
    sleep: Pin<Box<Sleep>>,
}

impl Alarm {
    pub(super) fn new(due: Instant) -> Self {
        Self { due, sleep: Box::pin(tokio::time::sleep_until(due.into())) }
    }

    /// Resets the deadline. Must be followed by a [poll](Self::poll).
    pub(super) fn set(&mut self, due: Instant) {
        self.due = due;
        self.sleep.as_mut().reset(due.into());
    }

    /// Returns the deadline.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Waits until the alarm is due, and returns the time then. Must be followed by a
    /// [set](Self::set).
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
        let take_all = || (signals.reading.take(), signals.timing.take(), signals.turn.take());
        assert_eq!(take_all(), (true, true, true), "at first, all count as called");
        assert_eq!(take_all(), (false, false, false));
        signals.register(&Waker::from(Arc::clone(&task)));
        signals.wakers().reading.wake_by_ref();
        assert!(task.0.swap(false, Ordering::AcqRel));
        assert_eq!(take_all(), (true, false, false));
        signals.wakers().timing.wake();
        assert!(task.0.swap(false, Ordering::AcqRel));
        assert_eq!(take_all(), (false, true, false));
        signals.wakers().turn.wake();
        assert!(task.0.swap(false, Ordering::AcqRel) && signals.turn.is_set());
        assert_eq!(take_all(), (false, false, true));
    }
}
