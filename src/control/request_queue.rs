//! Limits how many requests one token may have under way.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of requests with the same token that are answered at a time, not counting event streams.
const MAX_AT_ONCE: usize = 8;

/// Maximum number of further requests that wait. Beyond it requests are refused. Each token has its own
/// queue, so a client that sends requests all the time does not delay those with other tokens.
const MAX_WAITING: usize = 64;

/// The queue of the requests with one token. Cheap to clone: all clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct RequestQueue {
    places: Arc<Semaphore>,
    running: Arc<Semaphore>,
}

/// A request's place in the queue, and its right to run.
pub(super) type Permits = [OwnedSemaphorePermit; 2];

impl Default for RequestQueue {
    fn default() -> Self {
        let of = |permits| Arc::new(Semaphore::new(permits));
        Self { places: of(MAX_AT_ONCE + MAX_WAITING), running: of(MAX_AT_ONCE) }
    }
}

impl RequestQueue {
    /// Waits until a request may run. Returns `None` if too many requests wait.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the queue.
    pub(super) async fn acquire(&self) -> Option<Permits> {
        let place = Arc::clone(&self.places).try_acquire_owned().ok()?;
        let running = Arc::clone(&self.running).acquire_owned().await.ok()?;
        Some([place, running])
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn excess_requests_wait_in_the_queue_and_are_refused_once_it_is_full() {
        let queue = RequestQueue::default();
        let mut running: Vec<_> =
            (0..MAX_AT_ONCE).map(|_| queue.acquire().now_or_never().unwrap().unwrap()).collect();
        let mut waiting: Vec<_> = (0..MAX_WAITING).map(|_| Box::pin(queue.acquire())).collect();
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        assert!(queue.acquire().now_or_never().unwrap().is_none(), "the queue is full");
        running.pop();
        assert!(
            (&mut waiting[0]).now_or_never().unwrap().is_some(),
            "the first that waited is next"
        );
        waiting.pop();
        assert!(queue.acquire().now_or_never().is_none(), "the queue has room again");
    }
}
