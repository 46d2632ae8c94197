//! Subscriptions: readers of topics that belong to the application on this node, not to a session.
//!
//! A subscription reads the same logs as sessions do, at its own speed. It reads in rounds. A round has the
//! messages that this node had when the round began, topic by topic. Once a round is over, the subscription
//! has everything before `round_end`, in all its topics. So one [`Position`] describes how far it has read, however
//! many topics it has.
//!
//! Of all *exclusive* subscriptions with one name, only the *active reader* gets messages. The others are standbys. The
//! cluster keeps their common position, `handled`, in a replicated record.
//!
//! # Invariants
//!
//! 1. Everything before `given` was given, or is not for subscribers.
//! 2. A topic in `grown` or `round` has, or had, messages that were not given yet. A topic in neither has none.

mod subscription;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::durable_readers::DurableReaders;
use crate::{
    id::TopicName,
    proto::{
        Budget, Entry, Gap, Position, Replica, Time, TopicKey, Topics,
        log::{pattern::Selection, topics::Retired},
    },
};
use subscription::{Exclusivity, Subscription, TopicEnd};

/// A subscription's key on one node. It is never used again.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct SubscriptionKey(u64);

/// Where a subscription begins.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum StartAt {
    /// With the next message.
    #[default]
    Now,
    /// With the oldest message that this node still keeps.
    Oldest,
    /// With the first message after this position, which an earlier subscription has reported.
    Position(Position),
}

/// An item that a subscription yields: a message or a gap.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Reading {
    /// A message.
    Message {
        /// The message.
        entry: Arc<Entry>,
        /// The position after the message.
        position: Position,
    },
    /// Some messages of a topic are gone.
    Gap {
        /// The gap.
        gap: Gap,
        /// The position after the gap.
        position: Position,
    },
    /// Some messages were lost before they came to a topic: see [`Entry::is_gap`].
    Missed {
        /// The gap.
        gap: Gap,
        /// The position after the gap.
        position: Position,
    },
}

impl Reading {
    /// Sets the item's position to `read`, which covers everything that the subscription has read.
    fn move_to(&mut self, read: &Position) {
        let (Self::Message { position, .. }
        | Self::Gap { position, .. }
        | Self::Missed { position, .. }) = self;
        position.clone_from(read);
    }
}

/// The subscriptions of a node.
#[derive(Debug, Default)]
pub(in crate::proto) struct Subscriptions {
    last_key_number: u64,
    all: BTreeMap<SubscriptionKey, Subscription>,
    /// The subscriptions to one topic, by its name.
    keys_by_topic: BTreeMap<TopicName, BTreeSet<SubscriptionKey>>,
    /// The subscriptions to patterns.
    pattern_keys: BTreeSet<SubscriptionKey>,
    /// The exclusive subscriptions of all nodes.
    pub(in crate::proto) durable: DurableReaders,
    /// True once this node has had a link.
    has_joined_cluster: bool,
    pub(in crate::proto) wakes: Vec<SubscriptionKey>,
}

impl Subscriptions {
    /// Adds a subscription. Returns its key, and the position at which it begins.
    ///
    /// `since` is the current time of day, if that is known.
    pub(in crate::proto) fn insert(
        &mut self,
        selection: Selection,
        start: &StartAt,
        replica: &Replica,
        since: Option<Time>,
    ) -> (SubscriptionKey, Position) {
        self.last_key_number += 1;
        let key = SubscriptionKey(self.last_key_number);
        match &selection {
            Selection::Topic(name) => {
                self.keys_by_topic.entry(name.clone()).or_default().insert(key)
            }
            Selection::Pattern(_) => self.pattern_keys.insert(key),
        };
        let subscription = Subscription::new(selection, start, replica, since);
        let position = subscription.given.clone();
        self.all.insert(key, subscription);
        (key, position)
    }

    /// Removes a subscription, also from the indexes by topic and by pattern.
    pub(in crate::proto) fn remove(&mut self, key: SubscriptionKey) {
        let removed = self.all.remove(&key);
        self.pattern_keys.remove(&key);
        if let Some(Selection::Topic(name)) = removed.map(|removed| removed.topics)
            && let Some(named) = self.keys_by_topic.get_mut(&name)
        {
            named.remove(&key);
            if named.is_empty() {
                self.keys_by_topic.remove(&name);
            }
        }
    }

    /// Returns a subscription's next items, up to `budget`, or `None` if there is no such
    /// subscription. If the list is empty, the subscriber is woken once there are more.
    pub(in crate::proto) fn read(
        &mut self,
        key: SubscriptionKey,
        replica: &Replica,
        budget: Budget,
    ) -> Option<Vec<Reading>> {
        Some(self.all.get_mut(&key)?.read(replica, budget))
    }

    /// Marks a subscriber as waiting and returns no items, even if some could be read.
    pub(in crate::proto) fn hold_back(&mut self, key: SubscriptionKey) -> Option<Vec<Reading>> {
        self.all.get_mut(&key)?.is_waiting = true;
        Some(Vec::new())
    }

    /// Makes a new subscription exclusive. It waits until it becomes the active reader.
    pub(in crate::proto) fn make_exclusive(&mut self, key: SubscriptionKey) {
        if let Some(subscription) = self.all.get_mut(&key) {
            let handled = subscription.given.clone();
            subscription.exclusive = Some(Exclusivity::waiting(handled));
        }
    }

    /// Makes an exclusive subscription a standby, because another one is the active reader. Its queued gaps are
    /// dropped, as it will resume at another position.
    pub(in crate::proto) fn wait(&mut self, key: SubscriptionKey) {
        self.wake(key); // The subscriber must learn that it is no longer the active reader.
        if let Some(subscription) = self.all.get_mut(&key)
            && let Some(exclusive) = &mut subscription.exclusive
        {
            (exclusive.is_active_reader, exclusive.lacks_cluster_record) = (false, false);
            // It may have begun before it knew the record, and have skipped what the other one has not read.
            exclusive.has_read &= !subscription.started_at_now;
            subscription.gaps.clear();
            subscription.missing.clear();
        }
    }

    /// Makes an exclusive subscription the active reader, and wakes it. It starts at `from`, but not before what it has
    /// confirmed itself. Its reading state is rebuilt, unless it still stands at its start position and that is `from`.
    pub(in crate::proto) fn resume(
        &mut self,
        key: SubscriptionKey,
        mut from: Position,
        replica: &Replica,
    ) {
        let Some(subscription) = self.all.get_mut(&key) else { return };
        let Some(before) = subscription.exclusive.take() else { return };
        if before.has_read {
            from.merge(&before.handled);
        }
        if !before.lacks_cluster_record || before.handled != from {
            let is_waiting = subscription.is_waiting;
            let (topics, time_of_day) = (subscription.topics.clone(), None);
            *subscription =
                Subscription::new(topics, &StartAt::Position(from), replica, time_of_day);
            subscription.is_waiting = is_waiting;
        }
        let handled = subscription.given.clone();
        subscription.exclusive = Some(Exclusivity::reading(handled));
        self.wake(key);
    }

    /// Moves the active reader to `handled`. The message that it is handling now is not delivered again.
    pub(in crate::proto) fn skip_to(
        &mut self,
        key: SubscriptionKey,
        handled: Position,
        replica: &Replica,
    ) {
        let Some(subscription) = self.all.get(&key) else { return };
        let is_handling = subscription.exclusive.as_ref().is_some_and(|own| own.is_handling);
        let mut from = handled.clone();
        if is_handling {
            from.merge(&subscription.given);
        }
        self.resume(key, from, replica);
        if is_handling
            && let Some(own) = self.all.get_mut(&key).and_then(|own| own.exclusive.as_mut())
        {
            own.handled = handled;
            own.is_handling = true;
        }
    }

    /// Returns the handled position of an exclusive subscription, if it is the active reader.
    pub(in crate::proto) fn reading_from(&self, key: SubscriptionKey) -> Option<&Position> {
        let exclusive = self.all.get(&key)?.exclusive.as_ref()?;
        exclusive.is_active_reader.then_some(&exclusive.handled)
    }

    /// Returns the handled position of an exclusive subscription, whether it is the active reader or not.
    pub(in crate::proto) fn handled(&self, key: SubscriptionKey) -> Option<&Position> {
        Some(&self.all.get(&key)?.exclusive.as_ref()?.handled)
    }

    /// Stops delivering to an exclusive subscription, and counts everything that it was given as handled. Returns an
    /// empty list as the result of its read, or `None` if it is not the active reader.
    pub(in crate::proto) fn finish(&mut self, key: SubscriptionKey) -> Option<Vec<Reading>> {
        let subscription = self.all.get_mut(&key)?;
        let exclusive =
            subscription.exclusive.as_mut().filter(|exclusive| exclusive.is_active_reader)?;
        exclusive.handled.clone_from(&subscription.given);
        exclusive.is_handling = false;
        subscription.is_waiting = true;
        Some(Vec::new())
    }

    /// Returns whether the application is handling a message of an exclusive subscription.
    pub(in crate::proto) fn are_handling(&self) -> bool {
        let mut exclusives = self.all.values().filter_map(|one| one.exclusive.as_ref());
        exclusives.any(|exclusive| exclusive.is_active_reader && exclusive.is_handling)
    }

    /// Returns whether a subscriber waits for more, which implies that it has handled everything.
    pub(in crate::proto) fn is_waiting(&self, key: SubscriptionKey) -> bool {
        self.all.get(&key).is_some_and(|subscription| subscription.is_waiting)
    }

    /// Wakes the subscribers of a topic that has new messages, or has lost some.
    pub(in crate::proto) fn handle_change(&mut self, key: TopicKey, topics: &Topics) {
        if self.all.is_empty() {
            return;
        }
        let Some(topic) = topics.try_get(key) else { return };
        for reader in self.of(key, &topic.name) {
            if let Some(subscription) = self.all.get_mut(&reader) {
                subscription.grown.insert(key);
            }
            self.wake(reader);
        }
    }

    /// Notifies subscriptions that other nodes have dropped messages of a topic that is not open here.
    pub(in crate::proto) fn handle_missing(&mut self, topic: &TopicName, before: &Position) {
        for (key, subscription) in &mut self.all {
            let is_waiting = subscription
                .exclusive
                .as_ref()
                .is_some_and(|lease| !lease.is_active_reader && !lease.lacks_cluster_record);
            if subscription.topics.includes(topic) && !is_waiting {
                subscription.missing.push((topic.clone(), before.clone()));
                if std::mem::take(&mut subscription.is_waiting) {
                    self.wakes.push(*key);
                }
            }
        }
    }

    /// If a topic is idle, notifies its subscriptions that it is about to be closed.
    pub(in crate::proto) fn close_if_idle(&mut self, key: TopicKey, topics: &Topics) {
        let Some(topic) = topics.try_get(key).filter(|topic| topic.is_idle()) else { return };
        for reader in self.of(key, &topic.name) {
            let end = self.all.get_mut(&reader).map(|found| found.handle_closed(key, topic));
            if end == Some(TopicEnd::GapQueued) {
                self.wake(reader);
            }
        }
    }

    /// Handles a new link to a peer that has stored `have`. If this node has just joined its cluster, subscriptions
    /// that began with `StartAt::Now` skip the cluster's earlier messages.
    pub(in crate::proto) fn handle_link(&mut self, have: &Position, replica: &Replica) {
        let own = replica.origins().own();
        let is_first_link = !std::mem::replace(&mut self.has_joined_cluster, true);
        if is_first_link && replica.known().iter().all(|(origin, _)| origin == own) {
            let mut earlier = have.clone();
            earlier.forget(own);
            for subscription in self.all.values_mut() {
                subscription.handle_joined(&earlier);
            }
        }
    }

    /// Wakes all subscribers after a snapshot was restored. `before` is this node's earlier position. If that names no
    /// other node, this node has just joined its cluster, and subscriptions that began with `StartAt::Now` skip the
    /// snapshot's messages of retired nodes.
    pub(in crate::proto) fn handle_restored(&mut self, before: &Position, replica: &Replica) {
        // The first snapshot from a cluster brings the older messages of its topics.
        if before.iter().all(|(origin, _)| origin == replica.origins().own()) {
            for subscription in self.all.values_mut() {
                subscription.handle_joined(
                    &replica.topics().end_of_all(&subscription.topics, &Position::new()),
                );
            }
        }
        self.wake_all();
    }

    /// Returns the position up to which every recipient and every subscription of this node has the messages of a
    /// topic. Returns `None` if there is neither.
    pub(in crate::proto) fn read_by_all(
        &self,
        topic: TopicKey,
        replica: &Replica,
    ) -> Option<Position> {
        self.hold(topic, &replica.topics().get(topic).name, replica.settled(topic))
    }

    /// Returns the position up to which all readers have a topic's messages, or `None` if it has no readers. Unlike
    /// [`read_by_all`](Self::read_by_all), this includes the exclusive subscriptions of all nodes.
    pub(in crate::proto) fn received_by_all_readers(
        &self,
        topic: TopicKey,
        replica: &Replica,
    ) -> Option<Position> {
        let topic_state = replica.topics().get(topic);
        let read_by_others = self.read_by_all(topic, replica);
        self.durable.hold(topic_state, replica.origins(), read_by_others)
    }

    /// Wakes all subscribers that wait.
    pub(in crate::proto) fn wake_all(&mut self) {
        let keys: Vec<_> = self.all.keys().copied().collect();
        for key in keys {
            self.wake(key);
        }
    }

    /// Returns the position before which a topic's messages may be dropped. That is `settled`, up to which all sessions
    /// have read, lowered to what this node's subscriptions have read.
    ///
    /// `None`, as argument or as result, means that no reader needs any message of the topic.
    pub(in crate::proto) fn hold(
        &self,
        key: TopicKey,
        name: &TopicName,
        mut settled: Option<Position>,
    ) -> Option<Position> {
        for subscription in self.of(key, name).iter().filter_map(|id| self.all.get(id)) {
            if let Some(needed_from) = subscription.needs_from(key) {
                settled.get_or_insert_with(|| needed_from.clone()).meet(needed_from);
            }
        }
        settled
    }

    /// Updates all positions after origins were retired.
    pub(in crate::proto) fn retire(&mut self, retired: &Retired<'_>, topics: &Topics) {
        self.all.values_mut().for_each(|subscription| subscription.retire(retired, topics));
    }

    pub(in crate::proto) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns whether a subscription of this node, or an exclusive one of any node, selects a topic.
    #[cfg(feature = "control")]
    pub(in crate::proto) fn include(&self, name: &TopicName) -> bool {
        let mut with_patterns = self.pattern_keys.iter().filter_map(|key| self.all.get(key));
        self.keys_by_topic.contains_key(name)
            || with_patterns.any(|subscription| subscription.topics.includes(name))
            || self.durable.of(name).next().is_some()
    }

    /// Returns the subscriptions that read a topic.
    fn of(&self, key: TopicKey, name: &TopicName) -> Vec<SubscriptionKey> {
        if self.all.is_empty() {
            return Vec::new();
        }
        let reads = |reader: &&SubscriptionKey| {
            let subscription = self.all.get(reader);
            subscription.is_some_and(|found| {
                found.cursors.contains_key(&key) || found.topics.includes(name)
            })
        };
        let named = self.keys_by_topic.get(name).into_iter().flatten();
        named.chain(self.pattern_keys.iter().filter(reads)).copied().collect()
    }

    /// Wakes a subscriber that waits for messages, unless it is an exclusive standby.
    fn wake(&mut self, key: SubscriptionKey) {
        let reads = |subscription: &&mut Subscription| {
            subscription.exclusive.as_ref().is_none_or(|exclusive| exclusive.is_active_reader)
        };
        let subscription = self.all.get_mut(&key).filter(reads);
        if subscription.is_some_and(|subscription| std::mem::take(&mut subscription.is_waiting)) {
            self.wakes.push(key);
        }
    }
}
