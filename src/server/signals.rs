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

use crate::hub::clock;

/// Flags for the wakers that have fired since the task last checked. Initially all are set.
#[derive(Debug)]
pub(super) struct Signals {
    reading: AtomicBool,
    timing: AtomicBool,
    turn: AtomicBool,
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
        let fired = || AtomicBool::new(true);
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

    /// Makes the task read the socket, as if the socket's waker had fired.
    pub(super) fn set_reading(&self) {
        self.reading.store(true, Ordering::Release);
    }

    /// Makes the task poll the timer, as if the timer's waker had fired.
    pub(super) fn set_timing(&self) {
        self.timing.store(true, Ordering::Release);
    }

    /// Makes the task poll the hub for a batch, as if the hub's waker had fired.
    pub(super) fn set_turn(&self) {
        self.turn.store(true, Ordering::Release);
    }

    /// Returns true if the socket must be read, without clearing the flag.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.load(Ordering::Acquire)
    }

    /// Returns true if the socket must be read, and clears the flag.
    pub(super) fn take_reading(&self) -> bool {
        take(&self.reading)
    }

    /// Returns true if the timer must be polled, and clears the flag.
    pub(super) fn take_timing(&self) -> bool {
        take(&self.timing)
    }

    /// Returns true if the hub has a batch or has ended the attachment, without clearing the flag.
    pub(super) fn is_turn(&self) -> bool {
        self.turn.load(Ordering::Acquire)
    }

    /// Returns true if the hub must be polled for a batch, and clears the flag.
    pub(super) fn take_turn(&self) -> bool {
        take(&self.turn)
    }

    pub(super) fn wakers(self: &Arc<Self>) -> Wakers {
        Wakers {
            reading: Waker::from(Arc::clone(self)),
            timing: Waker::from(Arc::new(Timing(Arc::clone(self)))),
            turn: Waker::from(Arc::new(Turning(Arc::clone(self)))),
        }
    }

    fn wake_task(&self) {
        let task = self.task.lock().clone();
        task.wake();
    }
}

/// Returns whether the flag was set, and resets it. A load comes first, because it costs less than
/// a swap and the flag is rarely set.
fn take(fired: &AtomicBool) -> bool {
    fired.load(Ordering::Acquire) && fired.swap(false, Ordering::AcqRel)
}

impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set_reading();
        self.wake_task();
    }
}

struct Timing(Arc<Signals>);

impl Wake for Timing {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.set_timing();
        self.0.wake_task();
    }
}

struct Turning(Arc<Signals>);

impl Wake for Turning {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.set_turn();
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
        let take_all = || (signals.take_reading(), signals.take_timing(), signals.take_turn());
        assert_eq!(take_all(), (true, true, true), "at first, all count as called");
        assert_eq!(take_all(), (false, false, false));
        signals.register(&Waker::from(Arc::clone(&task)));
        signals.wakers().reading.wake_by_ref();
        assert!(take(&task.0));
        assert_eq!(take_all(), (true, false, false));
        signals.wakers().timing.wake();
        assert!(take(&task.0));
        assert_eq!(take_all(), (false, true, false));
        signals.wakers().turn.wake();
        assert!(take(&task.0) && signals.is_turn());
        assert_eq!(take_all(), (false, false, true));
    }
}
