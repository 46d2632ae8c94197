//! [`Backlog`]: the calls that wait in the client, in one queue for each channel.
//!
//! A node stops reading from a client that has too many unanswered calls. So each call needs a *place* before it is
//! sent, and keeps it while the node may have the call in a queue. One channel cannot take all places.
//!
//! The waiting calls need no limit here: each belongs to a future of the application, and is removed with it.

use std::{collections::BTreeMap, sync::Arc};

use crate::id::PushKey;

/// The places of one channel.
const OF_CHANNEL: Amount = Amount { calls: 32, bytes: 256 << 10 };

/// The places of all channels. Beyond them, a channel has one place, of any size.
const OF_CLIENT: Amount = Amount { calls: 96, bytes: 1 << 20 };

/// The calls `T` that were never sent, and the places of those that were.
#[derive(Debug)]
pub(super) struct Backlog<T> {
    /// The channels that have a waiting call or a place.
    queues: BTreeMap<Arc<str>, Queue<T>>,
    calls: BTreeMap<PushKey, Entry>,
    taken: Amount,
    /// Counts each arrival and each turn, to put them in order.
    steps: u64,
}

#[derive(Debug)]
struct Queue<T> {
    /// The calls and their bytes, by their arrival.
    waiting: BTreeMap<u64, (T, usize)>,
    taken: Amount,
    last_turn: u64,
}

#[derive(Debug)]
struct Entry {
    channel: Arc<str>,
    arrival: u64,
    bytes: usize,
}

impl<T> Backlog<T> {
    /// Adds a call to the end of its channel's queue.
    pub(super) fn push(&mut self, channel: &str, key: PushKey, call: T, bytes: usize) {
        let channel = Arc::from(channel);
        let empty = || Queue { waiting: BTreeMap::new(), taken: Amount::default(), last_turn: 0 };
        let queue = self.queues.entry(Arc::clone(&channel)).or_insert_with(empty);
        self.steps += 1;
        queue.waiting.insert(self.steps, (call, bytes));
        self.calls.insert(key, Entry { channel, arrival: self.steps, bytes });
    }

    /// Gives a place to the first call of a channel, if `is_ready` accepts that call. Channels take turns.
    pub(super) fn poll_next(&mut self, is_ready: impl Fn(&T) -> bool) -> Option<T> {
        let may_send = |queue: &Queue<T>| {
            queue.waiting.values().next().is_some_and(|(call, bytes)| {
                let fits = queue.taken.has_room(*bytes, OF_CHANNEL)
                    && self.taken.has_room(*bytes, OF_CLIENT);
                (fits || queue.taken.calls == 0) && is_ready(call)
            })
        };
        let ready = self.queues.values_mut().filter(|queue| may_send(queue));
        let queue = ready.min_by_key(|queue| queue.last_turn)?;
        let (_, (call, bytes)) = queue.waiting.pop_first()?;
        self.steps += 1;
        queue.last_turn = self.steps;
        queue.taken.add(bytes);
        self.taken.add(bytes);
        Some(call)
    }

    /// Removes a waiting call, or frees the place of one that was sent.
    pub(super) fn remove(&mut self, key: &PushKey) {
        let Some(Entry { channel, arrival, bytes }) = self.calls.remove(key) else { return };
        let queue = self.queues.get_mut(&channel).expect("a queue outlasts its calls");
        if queue.waiting.remove(&arrival).is_none() {
            queue.taken.remove(bytes);
            self.taken.remove(bytes);
        }
        if queue.waiting.is_empty() && queue.taken.calls == 0 {
            self.queues.remove(&channel);
        }
    }

    /// [Removes](Self::remove) each call that `is_kept` rejects.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&PushKey) -> bool) {
        let keys: Vec<_> = self.calls.keys().filter(|key| !is_kept(key)).cloned().collect();
        for key in keys {
            self.remove(&key);
        }
    }

    pub(super) fn is_waiting(&self, key: &PushKey) -> bool {
        let entry = self.calls.get(key);
        entry.is_some_and(|entry| self.queues[&entry.channel].waiting.contains_key(&entry.arrival))
    }

    pub(super) fn has_channel(&self, channel: &str) -> bool {
        self.queues.contains_key(channel)
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = &str> {
        self.queues.keys().map(|channel| &**channel)
    }

    /// Returns the waiting calls of a channel, the oldest first.
    pub(super) fn waiting(&self, channel: &str) -> impl Iterator<Item = &T> {
        let queue = self.queues.get(channel);
        queue.into_iter().flat_map(|queue| queue.waiting.values()).map(|(call, _)| call)
    }
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), calls: BTreeMap::new(), taken: Amount::default(), steps: 0 }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Amount {
    calls: usize,
    bytes: usize,
}

impl Amount {
    const fn add(&mut self, bytes: usize) {
        self.calls += 1;
        self.bytes += bytes;
    }

    const fn remove(&mut self, bytes: usize) {
        self.calls -= 1;
        self.bytes -= bytes;
    }

    const fn has_room(self, bytes: usize, limit: Self) -> bool {
        self.calls < limit.calls && self.bytes + bytes <= limit.bytes
    }
}
