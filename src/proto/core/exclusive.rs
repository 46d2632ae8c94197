//! Exclusive subscriptions: of all nodes that have one with the same name, one reads.
//!
//! ```text
//!                  nobody reads, and it is this node's turn
//!   Waiting ----------------------------------------------------> Reading
//!      ^      another node reads, or this one is about to leave      |
//!      +-------------------------------------------------------------+
//! ```
//!
//! A replicated record names the reading node, and the position up to which the application has handled
//! everything. The other nodes keep the later messages. If the reader dies, one of them continues there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Core;
use crate::{
    id::{NodeId, Seq},
    proto::{Position, Selection, StartAt, SubscriptionKey, records::SUBSCRIPTION},
};

/// The delay per rank before a node takes over reading, and the rank at which the delay stops growing.
const WAIT_PER_RANK: Duration = Duration::from_millis(100);
const MAX_RANK: u32 = 5;

/// How long a node waits to catch up with its peers before it reads for the first time.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(2);

/// How often the reader reports its position to other nodes.
const TELL_EVERY: Duration = Duration::from_millis(250);

/// How often an idle reader reports its position, so that the record does not expire.
const RENEW_EVERY: Duration = Duration::from_secs(86_400);

/// The value of an exclusive subscription's replicated record.
#[derive(Debug, Deserialize, Serialize)]
struct ReaderRecord {
    /// The position up to which the application has handled all messages.
    handled: Position,
    /// False if the node that set the record no longer reads.
    is_taken: bool,
}

impl ReaderRecord {
    fn encode(&self) -> Bytes {
        rmp_serde::to_vec(self).expect("writing to memory does not fail").into()
    }
}

/// An exclusive subscription, as all nodes know it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExclusiveReader<'a> {
    /// The pagination cursor for continuing a list after this subscription.
    pub key: &'a str,
    /// The topic or the pattern.
    pub topics: &'a str,
    /// The name of the subscription.
    pub name: &'a str,
    /// The live node that reads, if one does.
    pub node: Option<NodeId>,
    /// When its position or its node changed last.
    pub since: Instant,
}

/// The exclusive subscriptions of a node.
#[derive(Debug, Default)]
pub(super) struct Exclusives {
    all: BTreeMap<SubscriptionKey, Exclusive>,
    /// The subscriptions by record name. If two have the same name, the older one reads.
    named: BTreeMap<Arc<str>, BTreeSet<SubscriptionKey>>,
    /// The subscriptions that ended while they were reading, each with its last position.
    ended: Vec<(Arc<str>, Position)>,
}

#[derive(Debug)]
struct Exclusive {
    /// The name of the record.
    name: Arc<str>,
    /// The time since which no node has been reading.
    free_since: Option<Instant>,
}

impl Core {
    /// Begins to read topics for the application on one node of the cluster. Of all subscriptions with the same
    /// name and topics, one reads at a time. The application has handled a message once it reads on.
    ///
    /// The first of them begins at `start`, and each later one where the last reader was. Returns also the
    /// position at which this one would begin.
    pub fn subscribe_exclusively(
        &mut self,
        name: &str,
        topics: Selection,
        start: &StartAt,
        now: Instant,
    ) -> (SubscriptionKey, Position) {
        let of = match &topics {
            Selection::Topic(topic) => topic.to_string(),
            Selection::Pattern(pattern) => format!("\n{pattern}"),
        };
        let name: Arc<str> = format!("{SUBSCRIPTION}{of}\n{name}").into();
        let (key, position) = self.subscribe(topics, start);
        self.subscriptions.suspend(key, position.clone());
        self.exclusives.named.entry(Arc::clone(&name)).or_default().insert(key);
        self.exclusives.all.insert(key, Exclusive { name: Arc::clone(&name), free_since: None });
        self.hand_over_ended(now);
        self.look_at_exclusive(&name, now);
        self.schedule_sweep(now);
        (key, position)
    }

    /// Returns the cluster's exclusive subscriptions that follow the cursor `after`.
    pub fn exclusive_readers_after(
        &self,
        after: &str,
    ) -> impl Iterator<Item = ExclusiveReader<'_>> {
        self.replica.records().of_kind(SUBSCRIPTION, after).filter_map(|(key, record, value)| {
            let turn: ReaderRecord = rmp_serde::from_slice(value).ok()?;
            let (topics, name) = key.trim_start_matches('\n').split_once('\n')?;
            let node = Some(record.by.origin).filter(|&it| turn.is_taken && !self.has_gone(it));
            Some(ExclusiveReader { key, topics, name, node, since: record.since })
        })
    }

    /// Returns whether this node has exclusive subscriptions.
    pub(super) fn has_exclusives(&self) -> bool {
        !self.exclusives.all.is_empty()
    }

    /// Removes an exclusive subscription that ends. If it was the reader, queues its last position, so that
    /// another subscription with the same name can continue there.
    pub(super) fn end_exclusive(&mut self, key: SubscriptionKey) {
        let Some(Exclusive { name, .. }) = self.exclusives.all.remove(&key) else { return };
        if let Some(named) = self.exclusives.named.get_mut(&name) {
            named.remove(&key);
            if named.is_empty() {
                self.exclusives.named.remove(&name);
            }
        }
        if let Some(handled) = self.subscriptions.reading_from(key) {
            self.exclusives.ended.push((name, handled.clone()));
        }
    }

    /// Decides which of this node's exclusive subscriptions read, and reports their positions to peers.
    pub(super) fn look_at_exclusives(&mut self, now: Instant) {
        self.hand_over_ended(now);
        for name in self.exclusives.named.keys().cloned().collect::<Vec<_>>() {
            self.look_at_exclusive(&name, now);
        }
    }

    /// Like `look_at_exclusives`, for the subscriptions that share the record `name`.
    pub(super) fn look_at_exclusive(&mut self, name: &Arc<str>, now: Instant) {
        if self.restoring.is_some() {
            return;
        }
        let named = self.exclusives.named.get(name).into_iter().flatten().copied();
        for (at, key) in named.collect::<Vec<_>>().into_iter().enumerate() {
            self.choose_reader(key, name, at == 0, now);
        }
    }

    /// Reports the final positions of ended subscriptions to other nodes.
    fn hand_over_ended(&mut self, now: Instant) {
        if self.restoring.is_none() {
            for (name, handled) in std::mem::take(&mut self.exclusives.ended) {
                self.set_handled(&name, handled, false, now);
            }
        }
    }

    fn choose_reader(
        &mut self,
        key: SubscriptionKey,
        name: &Arc<str>,
        is_first: bool,
        now: Instant,
    ) {
        let record = self.replica.records().get(name);
        let known = record.and_then(|(it, value)| {
            Some((it.by.origin, it.since, rmp_serde::from_slice::<ReaderRecord>(value).ok()?))
        });
        let taken = known.as_ref().filter(|(.., turn)| turn.is_taken).map(|(node, ..)| *node);
        let is_free = taken.is_none_or(|node| self.has_gone(node));
        let Some(exclusive) = self.exclusives.all.get_mut(&key) else { return };
        let free_since = is_free.then(|| exclusive.free_since.unwrap_or(now));
        exclusive.free_since = free_since;
        match (known, free_since) {
            (Some((node, since, turn)), None) if node == self.id && is_first => {
                self.go_on_reading(key, name, turn.handled, since, now);
            }
            (Some((.., turn)), None) => self.subscriptions.wait(key, turn.handled),
            (known, Some(free_since)) if is_first && !self.leaving => {
                let waited = now.saturating_duration_since(free_since);
                let is_informed =
                    known.is_some() || self.is_caught_up() || waited >= CAUGHT_UP_WITHIN;
                if is_informed && waited >= WAIT_PER_RANK * self.rank(name).min(MAX_RANK) {
                    let handled = self.resume_reading(key, known.map(|(.., turn)| turn.handled));
                    let turn = ReaderRecord { handled, is_taken: true };
                    self.set_record(name, Some(turn.encode()), now);
                } else if is_informed
                    && known.is_none()
                    && let Some(start) = self.subscriptions.handled(key).cloned()
                {
                    // Record this subscription's start position, so that the first reader, on any node, does
                    // not begin after it.
                    self.set_handled(name, start, false, now);
                }
            }
            _ => {}
        }
    }

    /// Runs the subscription that the record names as the reader, and updates its position there regularly.
    fn go_on_reading(
        &mut self,
        key: SubscriptionKey,
        name: &Arc<str>,
        told: Position,
        since: Instant,
        now: Instant,
    ) {
        let Some(handled) = self.subscriptions.reading_from(key).cloned() else {
            self.resume_reading(key, Some(told));
            return;
        };
        if self.leaving && self.subscriptions.is_waiting(key) {
            self.subscriptions.suspend(key, handled.clone());
            self.set_handled(name, handled, false, now);
            return;
        }
        let every = if handled == told { RENEW_EVERY } else { TELL_EVERY };
        if now.saturating_duration_since(since) >= every {
            self.set_handled(name, handled, true, now);
        }
    }

    /// Starts a subscription reading at `from`, or else at its own start position. Returns that position.
    fn resume_reading(&mut self, key: SubscriptionKey, from: Option<Position>) -> Position {
        let from = from.map(|mut from| {
            self.replica.strip(&mut from);
            from
        });
        let topics = self.replica.topics();
        let applied = self.replica.applied();
        self.subscriptions.resume(key, from, topics, applied)
    }

    /// Updates the replicated record with the handled position, and whether this node keeps reading.
    fn set_handled(&mut self, name: &Arc<str>, handled: Position, is_taken: bool, now: Instant) {
        self.update_record(name, Some(ReaderRecord { handled, is_taken }.encode()), now);
    }

    /// Returns whether a node is known to be gone, or was never heard of.
    fn has_gone(&self, node: NodeId) -> bool {
        let is_known = node == self.id || self.replica.known().get(node) > Seq::FIRST;
        self.is_gone(node) || !is_known
    }
}
