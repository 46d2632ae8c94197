//! A memory limit for messages that are being received. Stalled uploads are evicted in favor of others.
//!
//! When the pool is full, the oldest large message that is still incomplete is evicted: for a small message at once,
//! and for a large one after a second. So clients that stall uploads cannot keep others out, and uploads that make
//! progress do not evict each other.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::Waker,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::base::clock;

/// The size from which a message is large.
const LARGE_BYTES: usize = 16 << 10;

/// How long an incomplete message is protected from eviction by others of its own size class.
const PROTECTED_FOR: Duration = Duration::from_secs(1);

/// A limit on the memory of messages that are being received. Cheap to clone: clones share the same limit.
#[derive(Clone, Debug)]
pub(crate) struct UploadPool(Arc<Mutex<PoolState>>);

#[derive(Debug, Default)]
struct PoolState {
    limit_bytes: usize,
    bytes: usize,
    /// The messages that may be evicted, in the order of eviction.
    incomplete: BTreeMap<EvictionOrder, Incomplete>,
    messages_begun: u64,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct EvictionOrder {
    is_small: bool,
    number: u64,
}

#[derive(Debug)]
struct Incomplete {
    bytes: usize,
    since: Instant,
    /// The task that receives the message.
    waker: Waker,
}

/// The pool has no room for a message, or has evicted it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct NoRoom;

impl UploadPool {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(PoolState { limit_bytes, ..PoolState::default() })))
    }

    /// Changes the limit. Messages beyond a lower limit keep their memory until another one needs it.
    pub(crate) fn resize(&self, limit_bytes: usize) {
        self.0.lock().limit_bytes = limit_bytes;
    }

    /// Returns an empty reservation.
    pub(crate) fn reservation(&self) -> Reservation {
        Reservation { pool: self.clone(), allocation: Allocation::None }
    }
}

impl PoolState {
    /// Evicts incomplete messages until `extra_bytes` of the message with this `order` fit. A message is evicted only
    /// if it has been incomplete for `PROTECTED_FOR`, or if it is large and the new one is small. Returns the wakers of
    /// the evicted messages.
    fn make_room(&mut self, extra_bytes: usize, order: EvictionOrder, now: Instant) -> Vec<Waker> {
        let mut evicted = Vec::new();
        while self.bytes + extra_bytes > self.limit_bytes
            && extra_bytes <= self.limit_bytes
            && let Some(first) = self.incomplete.first_entry()
        {
            let is_stalled = now.saturating_duration_since(first.get().since) >= PROTECTED_FOR;
            let is_larger = order.is_small && !first.key().is_small;
            if !is_stalled && !is_larger {
                break;
            }
            let victim = first.remove();
            self.bytes -= victim.bytes;
            evicted.push(victim.waker);
        }
        evicted
    }
}

/// The memory of one message in a [`UploadPool`]. Dropping it frees the memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    pool: UploadPool,
    allocation: Allocation,
}

#[derive(Clone, Copy, Debug)]
enum Allocation {
    None,
    /// The message was evicted if the pool no longer lists this key.
    Incomplete(EvictionOrder),
    Complete {
        bytes: usize,
    },
}

impl Reservation {
    /// Sets how many bytes an incomplete message takes. `waker` is woken if the message is evicted.
    ///
    /// # Errors
    ///
    /// The message must be given up. It holds no memory of the pool any more.
    pub(crate) fn set_incomplete(&mut self, bytes: usize, waker: &Waker) -> Result<(), NoRoom> {
        self.set(bytes, Some(waker))
    }

    /// Sets how many bytes a complete message takes. It cannot be evicted from now on.
    ///
    /// # Errors
    ///
    /// The same as for [`set_incomplete`](Self::set_incomplete).
    pub(crate) fn set_complete(&mut self, bytes: usize) -> Result<(), NoRoom> {
        self.set(bytes, None)
    }

    /// Frees the memory, so that the reservation can serve the next message.
    pub(crate) fn release(&mut self) {
        if !matches!(self.allocation, Allocation::None) {
            let _ = take(&mut self.allocation, &mut self.pool.0.lock()); // It may have been evicted.
        }
    }

    /// Resizes the reservation to `bytes`, and evicts other messages if needed. With a `waker`, the message counts as
    /// incomplete.
    fn set(&mut self, bytes: usize, waker: Option<&Waker>) -> Result<(), NoRoom> {
        let now = clock::now();
        let mut state = self.pool.0.lock();
        let (number, since) = take(&mut self.allocation, &mut state)?.unwrap_or_else(|| {
            state.messages_begun += 1;
            (state.messages_begun, now)
        });
        let order = EvictionOrder { is_small: bytes < LARGE_BYTES, number };
        let evicted = state.make_room(bytes, order, now);
        let fits = bytes == 0 || state.bytes + bytes <= state.limit_bytes;
        if fits {
            state.bytes += bytes;
            self.allocation = match waker {
                Some(waker) => {
                    state
                        .incomplete
                        .insert(order, Incomplete { bytes, since, waker: waker.clone() });
                    Allocation::Incomplete(order)
                }
                None => Allocation::Complete { bytes },
            };
        }
        drop(state);
        for waker in evicted {
            waker.wake();
        }
        if fits { Ok(()) } else { Err(NoRoom) }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

/// Releases the bytes of `allocation` from the pool. For an incomplete message, returns its number in the order of
/// arrival, and when it began. Fails if that message was evicted meanwhile.
fn take(
    allocation: &mut Allocation,
    state: &mut PoolState,
) -> Result<Option<(u64, Instant)>, NoRoom> {
    match std::mem::replace(allocation, Allocation::None) {
        Allocation::None => Ok(None),
        Allocation::Complete { bytes } => {
            state.bytes -= bytes;
            Ok(None)
        }
        Allocation::Incomplete(order) => {
            let incomplete = state.incomplete.remove(&order).ok_or(NoRoom)?;
            state.bytes -= incomplete.bytes;
            Ok(Some((order.number, incomplete.since)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(pool: &UploadPool, bytes: usize) -> Result<Reservation, NoRoom> {
        let mut reservation = pool.reservation();
        reservation.set_incomplete(bytes, Waker::noop()).map(|()| reservation)
    }

    fn has_place(reservation: &mut Reservation) -> bool {
        reservation.set_incomplete(LARGE_BYTES, Waker::noop()).is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_large_message_gives_way_to_a_small_one_at_once() {
        let pool = UploadPool::new(2 * LARGE_BYTES);
        let [mut older, mut newer] = [(); 2].map(|()| begin(&pool, LARGE_BYTES).unwrap());
        let _small = begin(&pool, 600).unwrap();
        assert!(!has_place(&mut older) && has_place(&mut newer));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_gives_way_to_another_only_after_a_second() {
        let pool = UploadPool::new(LARGE_BYTES);
        let mut stalled = begin(&pool, LARGE_BYTES).unwrap();
        assert!(begin(&pool, LARGE_BYTES).is_err());
        tokio::time::advance(PROTECTED_FOR).await;
        assert!(has_place(&mut stalled), "progress does not make it younger");
        let _next = begin(&pool, LARGE_BYTES).unwrap();
        assert!(!has_place(&mut stalled));
    }

    #[tokio::test(start_paused = true)]
    async fn a_complete_message_keeps_its_place_until_it_is_dropped() {
        let pool = UploadPool::new(LARGE_BYTES);
        let mut complete = begin(&pool, 1).unwrap();
        complete.set_complete(LARGE_BYTES).unwrap();
        tokio::time::advance(PROTECTED_FOR).await;
        assert!(begin(&pool, 1).is_err());
        drop(complete);
        drop(begin(&pool, LARGE_BYTES).unwrap());
        assert_eq!(pool.0.lock().bytes, 0);
    }
}
