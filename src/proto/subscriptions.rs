//! Subscriptions: readers of topics that belong to the application on this node, not to a session.
//!
//! A subscription reads the same logs as sessions do, at its own speed. It reads in rounds. A round has the
//! messages that this node had when the round began, topic by topic. Once a round is over, the subscription
//! has everything before `goal`, in all its topics. So one [`Position`] describes how far it has read, however
//! many topics it has.
//!
//! # Invariants
//!
//! 1. Everything before `given` was given, or is not for subscribers.
//! 2. A topic in `grown` or `round` has, or had, messages that were not given yet. A topic in neither has none.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use super::{Budget, Cursor, Entry, Gap, Pattern, Position, TopicKey, TopicState, Topics};
use crate::id::{Cause, NodeId, TopicName};

/// A subscription's key on one node. It is never used again.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct SubscriptionKey(u64);

/// The topics that a subscription reads.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Selection {
    /// One topic.
    Topic(TopicName),
    /// All topics that match, now or later, except for the private topics of sessions.
    Pattern(Pattern),
}

impl Selection {
    /// Returns whether a topic is selected.
    pub fn includes(&self, topic: &TopicName) -> bool {
        match self {
            Self::Topic(name) => name == topic,
            Self::Pattern(pattern) => topic.private_session().is_none() && pattern.matches(topic),
        }
    }
}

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

/// A topic that a subscription reads in the current round.
#[derive(Debug)]
struct RoundReader {
    cursor: Cursor,
    /// Where the round ends.
    end: Cursor,
    given: Position,
}

/// One subscription.
#[derive(Debug)]
struct Subscription {
    topics: Selection,
    given: Position,
    goal: Position,
    round: BTreeMap<TopicKey, RoundReader>,
    /// The topics that have grown since the round began.
    grown: BTreeSet<TopicKey>,
    /// For each topic that exists, the place up to which it was read.
    cursors: BTreeMap<TopicKey, Cursor>,
    /// The gaps to report before anything else.
    gaps: VecDeque<Gap>,
    /// The topics of which other nodes have dropped messages, up to a position. Some of these
    /// messages may be older than this subscription.
    missing: Vec<(TopicName, Position)>,
    causes: RecentCauses,
    /// True if the subscription began with `StartAt::Now`.
    is_from_now: bool,
    /// True if the subscriber waits to be woken.
    is_waiting: bool,
    /// Set if only one node of the cluster reads at a time.
    exclusive: Option<Exclusivity>,
}

/// The state of an exclusive subscription.
#[derive(Debug)]
struct Exclusivity {
    /// The position up to which the application has handled all messages, on any node.
    handled: Position,
    /// True if this subscription is the active reader.
    is_ours: bool,
    /// True until any node has read. Until then, the subscription is still at its start position.
    is_first: bool,
}

impl Subscription {
    fn new(selection: Selection, start: &StartAt, topics: &Topics, applied: &Position) -> Self {
        let mut this = Self {
            topics: selection,
            given: applied.clone(),
            goal: applied.clone(),
            round: BTreeMap::new(),
            grown: BTreeSet::new(),
            cursors: BTreeMap::new(),
            gaps: VecDeque::new(),
            missing: Vec::new(),
            causes: RecentCauses::default(),
            is_from_now: *start == StartAt::Now,
            is_waiting: false,
            exclusive: None,
        };
        let from = match start {
            StartAt::Now => {
                let open = topics.selected(&this.topics).into_iter();
                let ends = open.map(|(key, topic)| (key, topic.log.end()));
                this.cursors = ends.collect();
                return this;
            }
            StartAt::Oldest => None,
            StartAt::Position(position) => Some(position),
        };
        this.given = from.cloned().unwrap_or_default();
        for (topic, gone) in topics.gone_of(&this.topics) {
            let mut to = this.given.clone();
            if to.merge(&gone)
                && let Some(from) = from
            {
                this.gaps.push_back(Gap { topic, from: from.clone(), to });
            }
        }
        for (key, topic) in topics.selected(&this.topics) {
            let mut given = this.given.clone();
            given.merge(&topic.log.gone.passed());
            let cursor = Cursor::default();
            let end = topic.log.end();
            this.round.insert(key, RoundReader { cursor, end, given });
        }
        if let (Selection::Topic(_), Some(reader)) = (&this.topics, this.round.values().next()) {
            this.given = reader.given.clone();
        }
        this
    }

    fn read(&mut self, topics: &Topics, applied: &Position, mut left: Budget) -> Vec<Reading> {
        if let Some(Exclusivity { handled, is_ours, .. }) = &mut self.exclusive {
            if !*is_ours {
                self.is_waiting = true;
                return Vec::new();
            }
            // Asking for the next message confirms the previous one. So nothing is read in advance.
            handled.clone_from(&self.given);
            left.messages = left.messages.min(1);
        }
        let read = self.read_on(topics, applied, left);
        if read.is_empty()
            && let Some(exclusive) = &mut self.exclusive
        {
            exclusive.handled.clone_from(&self.given); // Skipped messages are not for subscribers.
        }
        read
    }

    fn read_on(&mut self, topics: &Topics, applied: &Position, mut left: Budget) -> Vec<Reading> {
        for (topic, before) in std::mem::take(&mut self.missing) {
            let from = self.given.clone();
            let mut to = self.given.clone();
            if to.merge(&before) {
                if let Selection::Topic(_) = self.topics {
                    self.given = to.clone();
                }
                self.gaps.push_back(Gap { topic, from, to });
            }
        }
        let position = self.given.clone();
        let gaps = self.gaps.drain(..);
        let mut read: Vec<_> =
            gaps.map(|gap| Reading::Gap { gap, position: position.clone() }).collect();
        while left.has_room() {
            let Some((key, reader)) = self.round.pop_first() else {
                self.given.merge(&self.goal);
                if self.grown.is_empty() {
                    self.is_waiting = read.is_empty();
                    read.iter_mut().last().into_iter().for_each(|last| last.move_to(&self.given));
                    break;
                }
                self.begin_round(topics, applied);
                continue;
            };
            if let Some(topic) = topics.try_get(key) {
                self.read_topic((key, reader), topic, &mut left, &mut read);
            }
        }
        read
    }

    fn begin_round(&mut self, topics: &Topics, applied: &Position) {
        self.goal.merge(applied);
        for key in std::mem::take(&mut self.grown) {
            if let Some(topic) = topics.try_get(key) {
                let cursor = self.cursors.get(&key).copied().unwrap_or_default();
                let end = topic.log.end();
                let given = self.given.clone();
                self.round.insert(key, RoundReader { cursor, end, given });
            }
        }
    }

    fn read_topic(
        &mut self,
        (key, mut reader): (TopicKey, RoundReader),
        topic: &TopicState,
        left: &mut Budget,
        read: &mut Vec<Reading>,
    ) {
        // The subscription's position advances only in the round's last topic, once all others have been
        // read.
        let is_last = self.round.is_empty();
        if topic.log.gone.lacks_after(&reader.given) {
            let from = reader.given.clone();
            topic.log.gone.skip_missing(&mut reader.given);
            if let Selection::Topic(_) = self.topics {
                topic.log.gone.skip_missing(&mut self.given);
            }
            let gap = Gap { topic: topic.name.clone(), from, to: reader.given.clone() };
            read.push(Reading::Gap { gap, position: self.given.clone() });
        }
        while left.has_room()
            && reader.cursor < reader.end
            && let Some((entry, next)) = topic.log.read(reader.cursor)
        {
            reader.cursor = next;
            let id = entry.id();
            let is_new = !reader.given.covers(id);
            let gap = (is_new && entry.is_gap()).then(|| reader.given.clone());
            reader.given.advance(id.origin, id.seq.next());
            if is_last {
                self.given.advance(id.origin, id.seq.next());
            }
            if let Some(from) = gap {
                left.messages -= 1;
                let gap = Gap { topic: topic.name.clone(), from, to: reader.given.clone() };
                read.push(Reading::Missed { gap, position: self.given.clone() });
                continue;
            }
            let is_due = is_new && entry.to().include_application();
            // Publish keys need no check here: the node has already deduplicated those messages.
            let cause = entry.cause().filter(|cause| cause.published_key().is_none());
            if is_due && self.causes.remember(cause) {
                left.spend(entry);
                let position = self.given.clone();
                read.push(Reading::Message { entry: Arc::clone(entry), position });
            }
        }
        let is_over = reader.cursor >= reader.end || topic.log.read(reader.cursor).is_none();
        if is_over {
            self.cursors.insert(key, reader.cursor.max(reader.end));
        } else {
            self.round.insert(key, reader);
        }
    }

    /// Returns the position from which a topic must keep its messages for this subscription.
    /// Returns `None` if the subscription needs none.
    fn holds(&self, topic: TopicKey) -> Option<&Position> {
        let handled = self.exclusive.as_ref().map(|exclusive| &exclusive.handled);
        handled.or_else(|| self.lacks(topic))
    }

    /// Like `holds`, but ignores messages that were read and are still being handled.
    fn lacks(&self, topic: TopicKey) -> Option<&Position> {
        let is_grown = self.grown.contains(&topic);
        let reader = self.round.get(&topic).map(|reader| &reader.given);
        reader.or_else(|| is_grown.then_some(&self.goal))
    }

    /// Drops the state for a topic that is being closed. Returns whether there is a gap to report.
    fn handle_closed(&mut self, key: TopicKey, topic: &TopicState) -> bool {
        let from = self.lacks(key).filter(|given| topic.log.gone.lacks_after(given)).cloned();
        self.round.remove(&key);
        self.grown.remove(&key);
        self.cursors.remove(&key);
        let is_news = from.is_some();
        self.gaps.extend(from.map(|from| {
            let mut to = from.clone();
            topic.log.gone.skip_missing(&mut to);
            Gap { topic: topic.name.clone(), from, to }
        }));
        is_news
    }

    fn forget(&mut self, origin: NodeId) {
        self.given.forget(origin);
        self.goal.forget(origin);
        self.exclusive.iter_mut().for_each(|exclusive| exclusive.handled.forget(origin));
        self.round.values_mut().for_each(|reader| reader.given.forget(origin));
    }
}

/// The causes of the last messages that a subscription has read. Two messages with one cause are the same
/// message.
#[derive(Debug, Default)]
struct RecentCauses {
    known: BTreeSet<Cause>,
    order: VecDeque<Cause>,
}

impl RecentCauses {
    /// How many causes are remembered. At the limit, the first one is forgotten.
    const MAX: usize = 1_024;

    /// Remembers a cause. Returns false if it was known. `None` always counts as new.
    fn remember(&mut self, cause: Option<&Cause>) -> bool {
        let Some(cause) = cause else { return true };
        let is_news = self.known.insert(cause.clone());
        if is_news {
            self.order.push_back(cause.clone());
        }
        if self.order.len() > Self::MAX
            && let Some(first) = self.order.pop_front()
        {
            self.known.remove(&first);
        }
        is_news
    }
}

/// The subscriptions of a node.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    made: u64,
    all: BTreeMap<SubscriptionKey, Subscription>,
    /// The subscriptions to one topic, by its name.
    named: BTreeMap<TopicName, BTreeSet<SubscriptionKey>>,
    /// The subscriptions to patterns.
    patterns: BTreeSet<SubscriptionKey>,
    pub(super) wakes: Vec<SubscriptionKey>,
}

impl Subscriptions {
    pub(super) fn insert(
        &mut self,
        selection: Selection,
        start: &StartAt,
        topics: &Topics,
        applied: &Position,
    ) -> (SubscriptionKey, Position) {
        self.made += 1;
        let key = SubscriptionKey(self.made);
        match &selection {
            Selection::Topic(name) => self.named.entry(name.clone()).or_default().insert(key),
            Selection::Pattern(_) => self.patterns.insert(key),
        };
        let made = Subscription::new(selection, start, topics, applied);
        let position = made.given.clone();
        self.all.insert(key, made);
        (key, position)
    }

    pub(super) fn remove(&mut self, key: SubscriptionKey) {
        let removed = self.all.remove(&key);
        self.patterns.remove(&key);
        if let Some(Selection::Topic(name)) = removed.map(|removed| removed.topics)
            && let Some(named) = self.named.get_mut(&name)
        {
            named.remove(&key);
            if named.is_empty() {
                self.named.remove(&name);
            }
        }
    }

    /// Returns a subscription's next items, up to `budget`, or `None` if there is no such
    /// subscription. If the list is empty, the subscriber is woken once there are more.
    pub(super) fn read(
        &mut self,
        key: SubscriptionKey,
        topics: &Topics,
        applied: &Position,
        budget: Budget,
    ) -> Option<Vec<Reading>> {
        Some(self.all.get_mut(&key)?.read(topics, applied, budget))
    }

    /// Marks a subscriber as waiting and returns no items, even if some could be read.
    pub(super) fn hold_back(&mut self, key: SubscriptionKey) -> Option<Vec<Reading>> {
        self.all.get_mut(&key)?.is_waiting = true;
        Some(Vec::new())
    }

    /// Makes an exclusive subscription wait for its turn. Everything before `handled` was handled.
    pub(super) fn suspend(&mut self, key: SubscriptionKey, handled: Position) {
        if let Some(it) = self.all.get_mut(&key) {
            let is_first = it.exclusive.is_none();
            it.exclusive = Some(Exclusivity { handled, is_ours: false, is_first });
        }
    }

    /// Like `suspend`, but also drops pending gaps, as the subscription will resume at another position.
    pub(super) fn wait(&mut self, key: SubscriptionKey, handled: Position) {
        self.suspend(key, handled);
        if let Some(it) = self.all.get_mut(&key) {
            it.gaps.clear();
            it.missing.clear();
        }
    }

    /// Activates an exclusive subscription at `from`, or else at its start position. Returns that position.
    pub(super) fn resume(
        &mut self,
        key: SubscriptionKey,
        from: Option<Position>,
        topics: &Topics,
        applied: &Position,
    ) -> Position {
        let Some(it) = self.all.get_mut(&key) else { return Position::new() };
        let was_waiting = it.is_waiting;
        let is_there = |from: &Position| {
            it.exclusive
                .as_ref()
                .is_some_and(|exclusive| exclusive.is_first && exclusive.handled == *from)
        };
        if let Some(from) = from.filter(|from| !is_there(from)) {
            let selection = it.topics.clone();
            *it = Subscription::new(selection, &StartAt::Position(from), topics, applied);
        }
        let handled = it.given.clone();
        it.exclusive =
            Some(Exclusivity { handled: handled.clone(), is_ours: true, is_first: false });
        it.is_waiting = was_waiting;
        self.wake(key);
        handled
    }

    /// Returns the handled position of an exclusive subscription, if it is the active reader.
    pub(super) fn reading_from(&self, key: SubscriptionKey) -> Option<&Position> {
        let exclusive = self.all.get(&key)?.exclusive.as_ref()?;
        exclusive.is_ours.then_some(&exclusive.handled)
    }

    /// Returns the handled position of an exclusive subscription, whether it is the active reader or not.
    pub(super) fn handled(&self, key: SubscriptionKey) -> Option<&Position> {
        Some(&self.all.get(&key)?.exclusive.as_ref()?.handled)
    }

    /// Stops delivering to an exclusive subscription. Returns `None` if it is not the active reader.
    pub(super) fn finish(&mut self, key: SubscriptionKey) -> Option<Vec<Reading>> {
        let it = self.all.get_mut(&key)?;
        let exclusive = it.exclusive.as_mut().filter(|exclusive| exclusive.is_ours)?;
        exclusive.handled.clone_from(&it.given);
        it.is_waiting = true;
        Some(Vec::new())
    }

    /// Returns whether a subscriber waits for more, which implies that it has handled everything.
    pub(super) fn is_waiting(&self, key: SubscriptionKey) -> bool {
        self.all.get(&key).is_some_and(|it| it.is_waiting)
    }

    /// Wakes the subscribers of a topic that has new messages, or has lost some.
    pub(super) fn handle_change(&mut self, key: TopicKey, name: &TopicName) {
        for subscription in self.of(key, name) {
            if let Some(it) = self.all.get_mut(&subscription) {
                it.grown.insert(key);
            }
            self.wake(subscription);
        }
    }

    /// Notifies subscriptions that other nodes have dropped messages of a topic that is not open here.
    pub(super) fn handle_missing(&mut self, topic: &TopicName, before: &Position) {
        for (key, it) in &mut self.all {
            if it.topics.includes(topic) {
                it.missing.push((topic.clone(), before.clone()));
                if std::mem::take(&mut it.is_waiting) {
                    self.wakes.push(*key);
                }
            }
        }
    }

    /// Notifies subscriptions that a topic is about to be closed.
    pub(super) fn handle_closed(&mut self, key: TopicKey, topic: &TopicState) {
        for subscription in self.of(key, &topic.name) {
            let it = self.all.get_mut(&subscription);
            if it.is_some_and(|it| it.handle_closed(key, topic)) {
                self.wake(subscription);
            }
        }
    }

    /// Advances the subscriptions that began with `StartAt::Now` to `known`, after this node has
    /// joined a cluster. They need nothing that happened there before.
    pub(super) fn handle_joined(&mut self, known: &Position) {
        for it in self.all.values_mut().filter(|it| it.is_from_now) {
            it.given.merge(known);
            it.goal.merge(known);
            it.exclusive.iter_mut().for_each(|exclusive| _ = exclusive.handled.merge(known));
        }
    }

    /// Wakes all subscribers that wait.
    pub(super) fn wake_all(&mut self) {
        let keys: Vec<_> = self.all.keys().copied().collect();
        keys.into_iter().for_each(|key| self.wake(key));
    }

    /// Lowers `settled`, the position up to which all sessions have a topic's messages, to what all
    /// subscriptions have read.
    pub(super) fn hold(
        &self,
        key: TopicKey,
        name: &TopicName,
        mut settled: Option<Position>,
    ) -> Option<Position> {
        for it in self.of(key, name).iter().filter_map(|it| self.all.get(it)) {
            if let Some(held) = it.holds(key) {
                settled.get_or_insert_with(|| held.clone()).meet(held);
            }
        }
        settled
    }

    /// Forgets an origin of which no message is left.
    pub(super) fn forget(&mut self, origin: NodeId) {
        self.all.values_mut().for_each(|it| it.forget(origin));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the subscriptions that read a topic.
    fn of(&self, key: TopicKey, name: &TopicName) -> Vec<SubscriptionKey> {
        if self.all.is_empty() {
            return Vec::new();
        }
        let reads = |subscription: &&SubscriptionKey| {
            let it = self.all.get(subscription);
            it.is_some_and(|it| it.cursors.contains_key(&key) || it.topics.includes(name))
        };
        let named = self.named.get(name).into_iter().flatten();
        named.chain(self.patterns.iter().filter(reads)).copied().collect()
    }

    fn wake(&mut self, key: SubscriptionKey) {
        let reads = |it: &&mut Subscription| {
            it.exclusive.as_ref().is_none_or(|exclusive| exclusive.is_ours)
        };
        let it = self.all.get_mut(&key).filter(reads);
        if it.is_some_and(|it| std::mem::take(&mut it.is_waiting)) {
            self.wakes.push(key);
        }
    }
}
