//! [`MapChanges`]: follows a map in the application itself.
//!
//! The topic's events bring each change. A snapshot or a gap may bring changes without events, so the reader also
//! compares what it has yielded with the map.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    marker::PhantomData,
    mem,
    time::{Duration, Instant},
};

use serde::de::DeserializeOwned;
use tokio::time::sleep_until;

use super::{MapError, parse_value};
use crate::{
    api::{
        subscription::{Subscription, SubscriptionEvent},
        topic::Topic,
    },
    base::clock,
    id::SortKey,
    proto::{
        Act, StartAt,
        wire::{map_event::MapEvent, maps::Checksum},
    },
};

/// How often an idle reader compares its checksum with that of the map.
const COMPARE_EVERY: Duration = Duration::from_secs(2);

/// The entries of a map, and then its changes: see [`TopicMap::changes`](super::TopicMap::changes).
///
/// A slow reader delays nobody. It may skip values, but always gets the last one of each key.
#[must_use = "changes come from `next`"]
pub struct MapChanges<T> {
    topic: Topic,
    events: Subscription,
    /// The order of each value that was queued, and their checksum.
    orders: BTreeMap<String, SortKey>,
    checksum: Checksum,
    /// The keys and JSON values that are yet to be yielded.
    queued: VecDeque<(String, Option<String>)>,
    /// `None` until the entries are first read.
    compare_at: Option<Instant>,
    values: PhantomData<fn() -> T>,
}

/// An entry of a map, or a change of one.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct MapChange<T> {
    /// The key.
    pub key: String,
    /// The new value, or `None` if the key was removed.
    pub value: Option<T>,
}

impl<T> MapChanges<T> {
    pub(super) fn new(topic: Topic) -> Self {
        Self {
            events: topic.subscribe(StartAt::Now),
            topic,
            orders: BTreeMap::new(),
            checksum: Checksum::default(),
            queued: VecDeque::new(),
            compare_at: None,
            values: PhantomData,
        }
    }

    /// Waits for the next entry or change. Returns `None` once the node has been shut down.
    ///
    /// # Errors
    ///
    /// [`MapError::Value`]: this value is no `T`. The reader continues.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<Result<MapChange<T>, MapError>>
    where
        T: DeserializeOwned,
    {
        self.topic.hub.until_impediments(|set| set.allows(Act::Read)).await;
        loop {
            if let Some((key, value)) = self.queued.pop_front() {
                let value = value.map(|value| parse_value(&key, value.as_bytes())).transpose();
                return Some(value.map(|value| MapChange { key, value }));
            }
            let Some(compare_at) = self.compare_at else {
                self.compare();
                continue;
            };
            tokio::select! {
                biased;
                event = self.events.next() => self.handle_event(event?),
                () = sleep_until(compare_at.into()) => self.compare(),
            }
        }
    }

    fn handle_event(&mut self, event: SubscriptionEvent) {
        let SubscriptionEvent::Message(published) = event else { return self.compare() };
        let Some(MapEvent { key, value, order, .. }) = MapEvent::parse(&published.message) else {
            return;
        };
        let is_news =
            self.orders.get(&*key).map_or_else(|| value.is_some(), |known| *known < order);
        if is_news {
            self.queue(key.into_owned(), value.map(|value| (value.get(), order)));
        }
    }

    /// Queues each difference between the map and what was queued so far.
    fn compare(&mut self) {
        self.compare_at = Some(clock::now() + COMPARE_EVERY);
        let size = self.topic.hub.read(|core| core.replica().maps().size_of(self.topic.name()));
        if (size.keys, size.checksum) == (self.orders.len(), self.checksum) {
            return;
        }
        let copy = self.topic.hub.read(|core| core.replica().maps().copy_of(self.topic.name()));
        let mut gone = mem::take(&mut self.orders);
        self.checksum = Checksum::default();
        let mut orders = Vec::with_capacity(size.keys);
        for entry in copy.entries() {
            if gone.remove(entry.key) != Some(entry.order) {
                self.queued.push_back((entry.key.to_owned(), Some(entry.value.to_owned())));
            }
            self.checksum ^= Checksum::of(entry.order);
            orders.push((entry.key.to_owned(), entry.order));
        }
        // Sorted entries are collected without a search for each.
        self.orders = orders.into_iter().collect();
        self.queued.extend(gone.into_keys().map(|key| (key, None)));
    }

    fn queue(&mut self, key: String, entry: Option<(&str, SortKey)>) {
        if let Some(before) = self.orders.remove(&key) {
            self.checksum ^= Checksum::of(before);
        }
        if let Some((_, order)) = entry {
            self.checksum ^= Checksum::of(order);
            self.orders.insert(key.clone(), order);
        }
        self.queued.push_back((key, entry.map(|(value, _)| value.to_owned())));
    }
}

impl<T> fmt::Debug for MapChanges<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MapChanges").field(self.topic.name()).finish()
    }
}
