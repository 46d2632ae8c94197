//! Decides what is evicted when a node has too many topics, or its topics take too much memory.
//!
//! A person who holds more than a fair share of the memory loses messages first: messages of any kind, in the topics
//! that only this person reads. While text streams hold over a quarter, they are next: the ended ones of the topic whose
//! streams take most, the oldest first. After that, the cheapest loss comes first:
//!
//! 1. The history of topics without sessions, least recently used first.
//! 2. The history of other topics, largest first. Their sessions have these messages.
//! 3. Unread messages of the largest user of memory: one person with all the topics that only they read, or one shared
//!    topic.
//!
//! Only the first kind frees a topic. A new topic is refused only if no topic is of that kind.
//!
//! `Readers::settled` returns the position that all readers of a topic have reached, and `stable` is what all nodes
//! have stored. `release` drops only messages that both cover. `shrink` drops any, as lost.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    ops::Bound,
};

use super::{TopicKey, TopicState, Topics};
use crate::proto::{
    Position,
    log::streams::{STREAMS, owner},
    sessions::audience::Identity,
};

/// How many topics that a subscription still needs are skipped in the search for one to evict.
const MAX_SKIPPED: usize = 64;

/// A fair share is at least this part of the limit, however many share it.
const LEAST_SHARE: usize = 16;

/// Up to this part of the limit, streams are evicted as any history is.
const SHARE_OF_STREAMS: usize = 4;

/// The facts about readers that an eviction needs.
pub(in crate::proto) struct Readers<'a> {
    /// The position up to which every live node has stored everything.
    pub(in crate::proto) stable: &'a Position,
    /// Returns the position up to which all sessions and subscriptions have a topic, if it has any.
    pub(in crate::proto) settled: &'a dyn Fn(TopicKey, &TopicState) -> Option<Position>,
    /// Returns the person who alone reads a topic.
    pub(in crate::proto) only_reader: &'a dyn Fn(&TopicState) -> Option<Identity>,
}

impl Topics {
    /// Returns how many topics were opened so far, not counting private ones.
    pub fn opened(&self) -> u64 {
        self.opened_topic_count
    }

    /// Returns how many messages that nobody waited for were evicted at a limit of the node.
    pub fn evicted(&self) -> u64 {
        self.evicted_history_messages
    }

    /// Returns the topic of a stream that was evicted since the last call, if there is one.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn take_evicted_stream(&mut self) -> Option<crate::id::TopicName> {
        self.evicted_stream.take()
    }

    /// Returns the topics of the streams whose topics' names begin with `prefix`.
    pub(in crate::proto) fn streams<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (TopicKey, &'a TopicState)> {
        let topics = self.range((Bound::Included(prefix), Bound::Unbounded));
        topics
            .take_while(move |(name, _)| name.starts_with(prefix))
            .map(|(_, key)| (key, self.get(key)))
    }

    /// Returns how many topics have no sessions, and so may be evicted for new ones.
    pub fn without_sessions(&self) -> usize {
        self.idle_topics.len()
    }

    /// Adds a topic to the eviction order if it is public and has no sessions, and removes it otherwise.
    pub(super) fn update_idle_order(&mut self, key: TopicKey) {
        match self.slots.get(key.0) {
            Some(topic) if topic.members.is_empty() && !topic.name.is_private() => {
                self.idle_topics.note(key, topic.log.end());
            }
            _ => self.idle_topics.remove(key),
        }
    }

    /// Empties the least recently used topic whose messages nobody waits for. The caller must close it with
    /// [`settle`](Self::settle).
    ///
    /// Returns that topic. Returns `None` if no topic without sessions is left, or after `MAX_SKIPPED` topics whose
    /// messages a subscription still needs.
    pub(in crate::proto) fn empty_least_used(&mut self, readers: &Readers<'_>) -> Option<TopicKey> {
        let mut skipped = 0;
        while skipped < MAX_SKIPPED {
            let key = self.idle_topics.pop()?;
            let topic = self.get(key);
            if !topic.members.is_empty() {
                continue;
            }
            let settled = (readers.settled)(key, topic);
            if settled.is_some_and(|had| topic.log.iter().any(|entry| !had.covers(entry.place()))) {
                self.update_idle_order(key);
                skipped += 1;
                continue;
            }
            let (no_readers, kept_bytes) = (None, 0);
            self.release(key, no_readers, readers.stable, kept_bytes);
            self.shrink(key, kept_bytes); // What remains has not reached all nodes yet. Their journals still bring it.
            return Some(key);
        }
        None
    }

    /// Drops messages until all logs together take `limit_bytes` or less. Returns the topics that lost some.
    ///
    /// It drops in steps, and stops as soon as the logs fit. First come the topics of single users who exceed a fair
    /// share, then streams that exceed theirs, then the least recently used topics without sessions. Next come messages
    /// that all readers have, and last any messages of the largest users and topics.
    pub(in crate::proto) fn fit(
        &mut self,
        limit_bytes: usize,
        readers: &Readers<'_>,
    ) -> Vec<TopicKey> {
        let mut shrunk = Vec::new();
        if self.bytes() > limit_bytes {
            let Shares { people, shared } = self.shares(readers);
            let fair_bytes = limit_bytes / (people.len() + shared.len()).clamp(1, LEAST_SHARE);
            self.drop_largest(people, (limit_bytes, fair_bytes), readers, &mut shrunk);
        }
        if self.bytes() > limit_bytes {
            self.drop_streams(limit_bytes, readers, &mut shrunk);
        }
        while self.bytes() > limit_bytes
            && let Some(key) = self.empty_least_used(readers)
        {
            shrunk.push(key);
        }
        if self.bytes() > limit_bytes {
            self.drop_histories(limit_bytes, readers, &mut shrunk);
        }
        if self.bytes() > limit_bytes {
            let Shares { people, shared: mut shares } = self.shares(readers);
            shares.extend(people);
            let spared_bytes = 0;
            self.drop_largest(shares, (limit_bytes, spared_bytes), readers, &mut shrunk);
        }
        shrunk.sort_unstable();
        shrunk.dedup();
        shrunk
    }

    /// Drops streams that have ended, until all logs fit into `limit_bytes`, or the streams into their share of it. Adds
    /// the affected topics to `shrunk`.
    fn drop_streams(
        &mut self,
        limit_bytes: usize,
        readers: &Readers<'_>,
        shrunk: &mut Vec<TopicKey>,
    ) {
        let mut of_owners = BTreeMap::<&str, StreamShare>::new();
        for (key, topic) in self.streams(STREAMS) {
            let share = of_owners.entry(owner(&topic.name)).or_default();
            share.bytes += topic.log.bytes();
            let run = topic.log.stream.as_ref().and_then(|runs| runs.idle_run());
            share.idle.extend(run.map(|run| Reverse((run, key))));
        }
        let mut shares = Vec::from_iter(of_owners.into_values());
        let mut total_bytes: usize = shares.iter().map(|share| share.bytes).sum();
        let mut largest: BinaryHeap<_> = shares.iter().map(|share| share.bytes).zip(0..).collect();
        while self.bytes() > limit_bytes
            && total_bytes > limit_bytes / SHARE_OF_STREAMS
            && let Some((_, at)) = largest.pop()
        {
            let share: &mut StreamShare = &mut shares[at];
            let Some(Reverse((_, key))) = share.idle.pop() else { continue };
            let before = self.bytes();
            let settled = (readers.settled)(key, self.get(key));
            let kept_bytes = 0;
            self.release(key, settled.as_ref(), readers.stable, kept_bytes);
            shrunk.push(key);
            share.bytes -= before - self.bytes();
            total_bytes -= before - self.bytes();
            largest.push((share.bytes, at));
        }
    }

    /// Drops messages that all readers have, largest log first, until all logs fit into `limit_bytes`. Adds the
    /// affected topics to `shrunk`.
    fn drop_histories(
        &mut self,
        limit_bytes: usize,
        readers: &Readers<'_>,
        shrunk: &mut Vec<TopicKey>,
    ) {
        let sizes = self.iter().map(|(key, topic)| (topic.log.bytes(), key));
        let mut largest: BinaryHeap<_> = sizes.filter(|(bytes, _)| *bytes > 0).collect();
        while self.bytes() > limit_bytes
            && let Some((before, key)) = largest.pop()
        {
            let settled = (readers.settled)(key, self.get(key));
            self.release(key, settled.as_ref(), readers.stable, next_size(before));
            let bytes = self.get(key).log.bytes();
            if bytes < before {
                shrunk.push(key);
                largest.push((bytes, key));
            }
        }
    }

    /// Groups the logs by who is charged for their memory. All topics that only one person reads form that person's
    /// share. Each other topic is a share of its own.
    fn shares(&self, readers: &Readers<'_>) -> Shares {
        let mut shared = Vec::new();
        let mut of_people = BTreeMap::<Identity, MemoryShare>::new();
        for (key, topic) in self.iter().filter(|(_, topic)| !topic.log.is_empty()) {
            match (readers.only_reader)(topic) {
                Some(person) => of_people.entry(person).or_default().add(key, topic.log.bytes()),
                None => shared.push(MemoryShare::of(key, topic.log.bytes())),
            }
        }
        Shares { people: of_people.into_values().collect(), shared }
    }

    /// Shrinks the largest share, until all logs fit into `limit_bytes` or no share exceeds `fair_bytes`. A topic loses
    /// its read messages before its unread ones.
    fn drop_largest(
        &mut self,
        mut shares: Vec<MemoryShare>,
        (limit_bytes, fair_bytes): (usize, usize),
        readers: &Readers<'_>,
        shrunk: &mut Vec<TopicKey>,
    ) {
        let mut largest: BinaryHeap<_> = shares.iter().map(|share| share.bytes).zip(0..).collect();
        while self.bytes() > limit_bytes
            && let Some((_, at)) = largest.pop().filter(|(bytes, _)| *bytes > fair_bytes)
        {
            let share: &mut MemoryShare = &mut shares[at];
            let Some((before, key)) = share.topics.pop() else { continue };
            share.bytes -= before;
            let settled = (readers.settled)(key, self.get(key));
            self.release(key, settled.as_ref(), readers.stable, next_size(before));
            if self.get(key).log.bytes() == before {
                self.shrink(key, next_size(before));
            }
            shrunk.push(key);
            share.add(key, self.get(key).log.bytes());
            largest.push((share.bytes, at));
        }
    }

    /// Drops a topic's oldest messages that all readers and nodes have, until the rest takes `bytes` or less.
    fn release(
        &mut self,
        key: TopicKey,
        settled: Option<&Position>,
        stable: &Position,
        bytes: usize,
    ) {
        let (topic, ledger) = self.change(key);
        let released = topic.log.release(settled, stable, bytes, ledger);
        let stream = topic.log.stream.as_ref().filter(|_| released > 0).map(|_| topic.name.clone());
        if topic.log.history.messages > 0 {
            self.evicted_history_messages += released;
        }
        if stream.is_some() {
            self.evicted_stream = stream;
        }
    }
}

/// The memory of all topics, divided among its users.
#[derive(Debug)]
struct Shares {
    /// One share for each person, with the topics that only this person reads.
    people: Vec<MemoryShare>,
    /// One share for each other topic.
    shared: Vec<MemoryShare>,
}

/// The streams of one owner.
#[derive(Debug, Default)]
struct StreamShare {
    bytes: usize,
    /// Those that nobody writes, by their runs, the oldest first.
    idle: BinaryHeap<Reverse<(u64, TopicKey)>>,
}

/// The topics that count against one user of memory, the largest first.
#[derive(Debug, Default)]
struct MemoryShare {
    bytes: usize,
    topics: BinaryHeap<(usize, TopicKey)>,
}

impl MemoryShare {
    fn of(key: TopicKey, bytes: usize) -> Self {
        Self { bytes, topics: BinaryHeap::from([(bytes, key)]) }
    }

    fn add(&mut self, key: TopicKey, bytes: usize) {
        if bytes > 0 {
            self.bytes += bytes;
            self.topics.push((bytes, key));
        }
    }
}

/// Returns the size to which a log shrinks in one step. Small steps spread a loss over equally large topics.
fn next_size(bytes: usize) -> usize {
    bytes - bytes.div_ceil(8)
}
