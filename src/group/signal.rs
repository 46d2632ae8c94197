//! [`Signal`]: a value whose changes tasks can wait for.
//!
//! Tokio's `watch` wakes its receivers in a random order, so the seed of a simulation would not repeat.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
};

use openraft::async_runtime::{RecvError, Watch, WatchReceiver, WatchSender, watch::SendError};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The writing end of a value. Clones share it.
pub(super) struct Signal<T>(Arc<Shared<T>>);

/// The reading end of a value.
pub(super) struct Observer<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

struct Shared<T> {
    value: RwLock<T>,
    version: AtomicU64,
    changed: Notify,
    signals: AtomicUsize,
    observers: AtomicUsize,
}

impl<T> Signal<T> {
    pub(super) fn new(value: T) -> Self {
        let (version, signals, observers) = (0.into(), 1.into(), 0.into());
        let changed = Notify::new();
        Self(Arc::new(Shared { value: value.into(), version, changed, signals, observers }))
    }

    pub(super) fn set(&self, value: T) {
        self.try_change(|old| {
            *old = value;
            true
        });
    }

    /// Lets `change` work on the value, and wakes those who wait if it returns true.
    pub(super) fn try_change(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        let is_changed = change(&mut value);
        if is_changed {
            self.0.version.fetch_add(1, SeqCst);
            drop(value);
            self.0.changed.notify_waiters();
        }
        is_changed
    }

    pub(super) fn get(&self) -> T
    where
        T: Clone,
    {
        self.0.value.read().clone()
    }

    /// Waits until `find` returns something for the value.
    pub(super) async fn until<R>(&self, mut find: impl FnMut(&T) -> Option<R>) -> R {
        loop {
            let changed = self.0.changed.notified();
            if let Some(found) = find(&self.0.value.read()) {
                return found;
            }
            changed.await;
        }
    }
}

impl<T> Clone for Signal<T> {
    fn clone(&self) -> Self {
        self.0.signals.fetch_add(1, SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Signal<T> {
    fn drop(&mut self) {
        if self.0.signals.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Observer<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.observers.fetch_add(1, SeqCst);
        Self { shared: Arc::clone(shared), seen }
    }
}

impl<T> Clone for Observer<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Observer<T> {
    fn drop(&mut self) {
        self.shared.observers.fetch_sub(1, SeqCst);
    }
}

/// Gives openraft signals in place of its own watches.
pub(super) struct Signals;

impl Watch for Signals {
    type Sender<T: Send + Sync> = Signal<T>;
    type Receiver<T: Send + Sync> = Observer<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Signal<T>, Observer<T>) {
        let signal = Signal::new(value);
        let observer = signal.subscribe();
        (signal, observer)
    }
}

impl<T: Send + Sync> WatchSender<Signals, T> for Signal<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.observers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        self.set(value);
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, change: F) -> bool {
        self.try_change(change)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Observer<T> {
        Observer::new(&self.0, self.0.version.load(SeqCst))
    }
}

impl<T: Send + Sync> WatchReceiver<Signals, T> for Observer<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let changed = self.shared.changed.notified();
            let is_closed = self.shared.signals.load(SeqCst) == 0;
            let version = self.shared.version.load(SeqCst);
            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            changed.await;
        }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(SeqCst);
        value
    }
}
