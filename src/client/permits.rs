//! [`QueueLocks`]: keep pushes and questions in the order of their arrival, while they wait to be queued.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::coop::unconstrained,
};

/// One lock for each channel that has its own order, and a common one for all else.
#[derive(Debug, Default)]
pub(super) struct QueueLocks {
    common: Arc<Mutex<()>>,
    /// The channels whose callers wait. A channel that gains its own order keeps the common lock until they are done.
    in_use: parking_lot::Mutex<BTreeMap<String, Weak<ChannelLock>>>,
}

#[derive(Debug)]
struct ChannelLock(Arc<Mutex<()>>);

/// The right to queue the next push or question. While its holder waits, all later ones of the same order wait too.
pub(super) struct QueuePermit {
    _guard: OwnedMutexGuard<()>,
    _channel: Option<Arc<ChannelLock>>,
}

impl QueueLocks {
    /// Waits for the permit to write to the client's own path.
    pub(super) async fn acquire(&self) -> QueuePermit {
        QueuePermit { _guard: lock(&self.common).await, _channel: None }
    }

    /// Waits for the permit to write to a channel.
    pub(super) async fn acquire_for(&self, name: &str, is_apart: bool) -> QueuePermit {
        let channel = self.of_channel(name, is_apart);
        QueuePermit { _guard: lock(&channel.0).await, _channel: Some(channel) }
    }

    fn of_channel(&self, name: &str, is_apart: bool) -> Arc<ChannelLock> {
        let mut in_use = self.in_use.lock();
        if let Some(channel) = in_use.get(name).and_then(Weak::upgrade) {
            return channel;
        }
        in_use.retain(|_, channel| channel.strong_count() > 0);
        let mutex = if is_apart { Arc::default() } else { Arc::clone(&self.common) };
        let channel = Arc::new(ChannelLock(mutex));
        in_use.insert(name.to_owned(), Arc::downgrade(&channel));
        channel
    }
}

async fn lock(mutex: &Arc<Mutex<()>>) -> OwnedMutexGuard<()> {
    // A task that has used up its budget would yield before it has its place in the line.
    unconstrained(Arc::clone(mutex).lock_owned()).await
}
