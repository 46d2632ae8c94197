//! [`Turns`]: the calls of one topic wait in the node, and so do a user's queries. In the database, each would hold a
//! connection meanwhile.

use std::{collections::HashMap, hash::Hash, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The queues that have work, by their key. The limits of sessions and requests bound those.
pub(super) struct Turns<K> {
    /// How many of a queue run at once.
    at_once: usize,
    queues: Mutex<HashMap<K, Queue>>,
}

struct Queue {
    length: usize,
    turns: Arc<Semaphore>,
}

impl<K: Clone + Eq + Hash + Send + Sync> Turns<K> {
    pub(super) fn new(at_once: usize) -> Self {
        Self { at_once, queues: Mutex::default() }
    }

    /// Waits for a turn in the queue of `key`. It lasts until the result is dropped.
    pub(super) async fn wait(&self, key: K) -> impl Send + use<'_, K> {
        let turns = self.enter(&key);
        let leaving = scopeguard::guard((), move |()| self.leave(&key));
        (turns.acquire_owned().await, leaving)
    }

    fn enter(&self, key: &K) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        let new = || Queue { length: 0, turns: Arc::new(Semaphore::new(self.at_once)) };
        let queue = queues.entry(key.clone()).or_insert_with(new);
        queue.length += 1;
        Arc::clone(&queue.turns)
    }

    fn leave(&self, key: &K) {
        let mut queues = self.queues.lock();
        match queues.get_mut(key) {
            Some(queue) if queue.length > 1 => queue.length -= 1,
            _ => drop(queues.remove(key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_call_waits_only_for_its_topic_and_leaves_nothing_behind() {
        let turns = Turns::new(1);
        let [one, other] = ["/a", "/b"];
        let first = turns.wait(one).now_or_never().unwrap();
        assert!(turns.wait(one).now_or_never().is_none());
        assert!(turns.wait(other).now_or_never().is_some());
        drop(first);
        assert!(turns.queues.lock().is_empty());
    }
}
