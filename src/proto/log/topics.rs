//! The topics of a node.
//!
//! A *check* drops the messages of a topic that are no longer needed. A log's `gone` says up to where it has dropped
//! messages, and moves to `forgotten` when an idle topic is closed. The `ledger` counts how each message ends.
//!
//! # Invariants
//!
//! 1. `keys_by_name` lists each topic in `slots`, and `private_topic_count` counts the private ones.
//! 2. `due_for_check` has every topic that was changed since its last check, that keeps messages, or that a session
//!    is leaving. The others, however many they are, have nothing to trim and need not be closed.
//! 3. A topic that keeps messages for later readers only is in `history_only` instead, until its oldest message
//!    is too old.

mod fair_share;
mod index;
mod retirement;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Instant,
};

use slab::Slab;

use super::{
    forgotten_topics::{DropPositions, ForgottenTopics},
    idle_topics::IdleTopics,
    streams::STREAMS,
};
use crate::{
    id::{MessageId, NodeId, Seq, SessionId, TopicName},
    proto::{
        Accounting, DropCause, Ending, Entry, History, LogLimits, Membership, NodeEvent, Pattern,
        Position, Recipients, Selection, SharedMap, Stamp, Threshold, TopicLog,
        explain::ledger::Ledger, position::PAST,
    },
};
use index::{NameCache, TopicSet};

pub(in crate::proto) use fair_share::Readers;
pub(in crate::proto) use retirement::Retired;

/// The topics of a node.
#[derive(Debug)]
pub struct Topics {
    slots: Slab<TopicState>,
    keys_by_name: BTreeMap<TopicName, TopicKey>,
    name_cache: NameCache,
    /// How many topics are private.
    private_topic_count: usize,
    /// The topics to check.
    due_for_check: TopicSet,
    /// The topic that was checked last, in a round of checks that is under way.
    last_checked: Option<TopicKey>,
    /// The topics that keep only history.
    history_only: BTreeMap<TopicKey, HistoryOnlyTopic>,
    /// The sums of the message counts in `history_only`.
    history_only_counts: (u64, u64),
    /// When the oldest message of each history-only topic expires. The topic is checked again then.
    history_expiries: BTreeSet<(Instant, TopicKey)>,
    /// The history limits by topic pattern. The first match wins.
    history: Vec<(Pattern, History)>,
    /// The topics whose latest message each new reader gets.
    last_value_patterns: Vec<Pattern>,
    /// The topics that have a shared state.
    pub(in crate::proto) state_patterns: Vec<Pattern>,
    pub(in crate::proto) ledger: Ledger,
    forgotten: ForgottenTopics,
    /// The topics that are evicted first. A session that has joined since the last check may be missing here.
    idle_topics: IdleTopics,
    /// How many topics were opened, not counting private ones.
    opened_topic_count: u64,
    /// How many messages of histories were evicted at a limit of the node.
    evicted_history_messages: u64,
    /// The topic of the stream that was evicted last, until that is reported.
    evicted_stream: Option<TopicName>,
    limits: LogLimits,
}

impl Topics {
    /// Creates the empty topic table of node `own`. `limits` applies to each topic.
    pub fn new(own: NodeId, limits: LogLimits) -> Self {
        Self {
            slots: Slab::new(),
            keys_by_name: BTreeMap::new(),
            name_cache: NameCache::default(),
            private_topic_count: 0,
            due_for_check: TopicSet::default(),
            history_only: BTreeMap::new(),
            history_only_counts: (0, 0),
            history_expiries: BTreeSet::new(),
            last_checked: None,
            history: Vec::new(),
            last_value_patterns: Vec::new(),
            state_patterns: Vec::new(),
            ledger: Ledger::new(own),
            forgotten: ForgottenTopics::default(),
            idle_topics: IdleTopics::default(),
            opened_topic_count: 0,
            evicted_history_messages: 0,
            evicted_stream: None,
            limits,
        }
    }

    /// Returns the topic `name`, and creates it if there is none.
    pub fn open(&mut self, name: &TopicName) -> TopicKey {
        if let Some(key) = self.cached_key(name) {
            return key;
        }
        let key = self.keys_by_name.get(name).copied().unwrap_or_else(|| self.create(name));
        self.name_cache.note(name, key);
        key
    }

    /// Creates the topic `name`, and schedules its first check for messages to drop. If the topic has existed before,
    /// its log remembers up to where messages were dropped. A public topic is also counted, reported as opened, and
    /// listed for eviction while it has no sessions.
    fn create(&mut self, name: &TopicName) -> TopicKey {
        let mut log = TopicLog::new(self.limits, self.history_of(name), self.forgotten.take(name));
        log.has_last_value = self.has_last_value(name);
        log.stream = name.starts_with(STREAMS).then(Box::default);
        log.has_state = log.history.messages > 0
            && self.state_patterns.iter().any(|pattern| pattern.matches(name));
        let key = TopicKey(self.slots.insert(TopicState::new(name.clone(), log)));
        self.keys_by_name.insert(name.clone(), key);
        if !name.is_private() {
            self.opened_topic_count += 1;
            self.ledger.events.tell(|| NodeEvent::TopicOpened(name.clone()));
            self.update_idle_order(key);
        }
        self.private_topic_count += usize::from(name.is_private());
        self.change(key); // This schedules the check.
        key
    }

    /// Takes the next topic to check for messages to drop. Topics whose history has expired come first, and then the
    /// `due_for_check` ones in the order of their keys. Returns `None` after the last one, and the next call starts
    /// over. The caller must end the check with [`settle`](Self::settle).
    pub(in crate::proto) fn next_due(&mut self, now: Instant) -> Option<TopicKey> {
        if let Some(&(_, key)) = self.history_expiries.first().filter(|(due, _)| *due <= now) {
            self.remove_history_only(key);
            return Some(key);
        }
        self.last_checked = self.due_for_check.after(self.last_checked).next();
        self.due_for_check.remove(self.last_checked?);
        self.last_checked
    }

    /// Sets the history limits by topic pattern. The first match wins.
    pub fn set_history(&mut self, history: Vec<(Pattern, History)>) {
        self.history = history;
        for key in self.keys() {
            let history = self.history_of(&self.get(key).name);
            self.get_mut(key).log.history = history;
        }
    }

    /// Sets the topics whose latest message each new reader gets.
    pub(in crate::proto) fn set_latest(&mut self, latest: Vec<Pattern>) {
        self.last_value_patterns = latest;
        for key in self.keys() {
            let has_last_value = self.has_last_value(&self.get(key).name);
            self.get_mut(key).log.has_last_value = has_last_value;
        }
    }

    /// Returns whether each new reader of a topic gets its latest message.
    pub fn has_last_value(&self, topic: &TopicName) -> bool {
        !topic.is_private() && self.last_value_patterns.iter().any(|pattern| pattern.matches(topic))
    }

    /// Returns the position at which a new reader of a topic starts. That is the topic's end, given the operations that
    /// this node has `applied`. If the topic keeps its last value, the reader starts just before that message.
    pub(in crate::proto) fn start_of(
        &self,
        session: SessionId,
        topic: &TopicName,
        applied: &Position,
    ) -> Position {
        let mut start = self.end_of(topic, applied);
        if let Some(latest) = self.by_name(topic).and_then(|topic| topic.log.last_value(session)) {
            start.retreat(latest);
        }
        start
    }

    /// Returns how much of a topic is kept for later readers.
    pub fn history_of(&self, topic: &TopicName) -> History {
        let mut rules = self.history.iter().filter(|_| !topic.is_private());
        let rule = rules.find(|(pattern, _)| pattern.matches(topic));
        rule.map_or(History::NONE, |(_, history)| *history)
    }

    /// Ends the check of a topic. Closes the topic if it is idle. Schedules another check if a message may still
    /// be dropped or a session may still depart.
    ///
    /// A topic that keeps only its history needs no regular checks. It moves to `history_only` until the history
    /// expires, and its message counts are added to `history_only_counts`.
    pub(in crate::proto) fn settle(&mut self, key: TopicKey, now: Instant) {
        self.close_idle(key);
        self.update_idle_order(key);
        let Some(topic) = self.try_get(key).filter(|topic| topic.needs_later_check()) else {
            return;
        };
        if topic.has_leaving_members() || !topic.log.is_at_rest(now) {
            self.change(key);
        } else if !self.due_for_check.contains(key) && !self.history_only.contains_key(&key) {
            let Accounting { stored, published } = topic.log.accounting();
            let counts = (stored.pending, published.pending);
            let until = topic.log.history_ends();
            self.history_expiries.extend(until.map(|until| (until, key)));
            self.history_only.insert(key, HistoryOnlyTopic { counts, until });
            self.history_only_counts =
                (self.history_only_counts.0 + counts.0, self.history_only_counts.1 + counts.1);
        }
    }

    /// Removes a topic from `history_only`, the topics that keep only a history and need no regular checks. Also
    /// cancels its expiry, and subtracts its messages from the total counts of those topics.
    fn remove_history_only(&mut self, key: TopicKey) {
        if let Some(HistoryOnlyTopic { counts: (stored, published), until }) =
            self.history_only.remove(&key)
        {
            if let Some(until) = until {
                self.history_expiries.remove(&(until, key));
            }
            self.history_only_counts =
                (self.history_only_counts.0 - stored, self.history_only_counts.1 - published);
        }
    }

    /// Removes a topic that has neither members nor messages, and remembers its drop positions.
    fn close_idle(&mut self, key: TopicKey) {
        if self.slots.get(key.0).is_some_and(TopicState::is_idle) {
            let topic = self.slots.remove(key.0);
            self.due_for_check.remove(key);
            self.idle_topics.remove(key);
            self.remove_history_only(key);
            self.keys_by_name.remove(&topic.name);
            self.forgotten.remember(&topic.name, topic.log.gone);
            if !topic.name.is_private() {
                self.ledger.events.tell(|| NodeEvent::TopicClosed(topic.name.clone()));
            }
            self.private_topic_count -= usize::from(topic.name.is_private());
        }
    }

    /// Records that another node has lost the messages of `origin` before `before` in a topic, so
    /// that they are lost here too.
    pub(in crate::proto) fn handle_lost(&mut self, topic: &TopicName, origin: NodeId, before: Seq) {
        if self.find(topic).is_none() && !topic.is_private() {
            self.forgotten.update(topic, |gone| gone.handle_lost(origin, before));
            return;
        }
        let key = self.open(topic);
        self.get_mut(key).log.gone.handle_lost(origin, before);
    }

    /// Returns, for each forgotten topic with losses, the position below which messages were lost.
    pub(in crate::proto) fn forgotten_lost(&self) -> impl Iterator<Item = (&TopicName, &Position)> {
        let lost = self.forgotten.iter().map(|(topic, gone)| (topic, &gone.lost));
        lost.filter(|(_, lost)| **lost != Position::new())
    }

    /// Returns each public topic that has dropped messages, with the position up to which it has dropped them, for
    /// whatever reason. Removed topics that are still remembered are included.
    pub(in crate::proto) fn passed(&self) -> impl Iterator<Item = (&TopicName, Position)> {
        let open = self.iter().map(|(_, topic)| (&topic.name, topic.log.gone.passed()));
        let forgotten = self.forgotten.iter().map(|(name, gone)| (name, gone.passed()));
        let are_public = |(name, passed): &(&TopicName, Position)| {
            !name.is_private() && *passed != Position::new()
        };
        open.chain(forgotten).filter(are_public)
    }

    /// Stores a message, which was not here before.
    pub fn store(&mut self, key: TopicKey, entry: Arc<Entry>, now: Instant) {
        let (topic, ledger) = self.change(key);
        ledger.open(&topic.name, entry.id(), now);
        topic.log.push(entry, now, ledger);
    }

    /// Sets the limits of all topics from now on. Returns the topics that had to drop something.
    pub fn set_limits(&mut self, limits: LogLimits) -> Vec<TopicKey> {
        self.limits = limits;
        let mut shrunk = Vec::new();
        for (at, topic) in &mut self.slots {
            if topic.log.set_limits(limits, &mut self.ledger) {
                shrunk.push(TopicKey(at));
            }
        }
        for &key in &shrunk {
            self.change(key);
        }
        shrunk
    }

    /// Takes a message back from the sessions in `from`. Returns whether that changed anything.
    pub fn withdraw(&mut self, key: TopicKey, id: MessageId, from: &Recipients) -> bool {
        let (topic, ledger) = self.change(key);
        topic.log.try_withdraw(id, from, ledger)
    }

    /// Drops the messages of a topic that everybody has, and those that have waited too long.
    /// `settled` is what its sessions have, if it has any, and `stable` is what all nodes have.
    pub fn trim(
        &mut self,
        key: TopicKey,
        settled: Option<&Position>,
        stable: &Position,
        now: Instant,
    ) {
        let (topic, ledger) = self.change(key);
        ledger.set_now(now);
        topic.log.trim_notices(settled, stable, ledger);
        topic.log.trim_private(&topic.members, stable, now, ledger);
        topic.log.trim(settled, stable, now, ledger);
    }

    /// Records that other nodes have dropped a topic's settled messages below `before`.
    pub(in crate::proto) fn handle_dropped_elsewhere(
        &mut self,
        topic: &TopicName,
        before: &Position,
    ) {
        match self.find(topic) {
            Some(key) => self.get_mut(key).log.gone.handle_dropped_elsewhere(before),
            None => self.forgotten.update(topic, |gone| gone.handle_dropped_elsewhere(before)),
        }
    }

    /// Returns whether messages of a topic were dropped, for whatever reason, as far as this is remembered.
    pub(in crate::proto) fn is_cut(&self, topic: &TopicName) -> bool {
        self.gone(topic).is_some_and(|gone| gone.is_cut)
    }

    /// Returns what a topic has dropped, as far as this is remembered.
    pub(in crate::proto) fn gone(&self, topic: &TopicName) -> Option<&DropPositions> {
        self.by_name(topic).map(|topic| &topic.log.gone).or_else(|| self.forgotten.get(topic))
    }

    /// Drops a topic's oldest messages until they take `bytes` or less, because all topics together
    /// take too much memory.
    pub fn shrink(&mut self, key: TopicKey, bytes: usize) {
        let (topic, ledger) = self.change(key);
        while topic.log.bytes() > bytes {
            Threshold::NodeBytes.record_crossed();
            topic.log.lose(Ending::Dropped(DropCause::NodeBytes), ledger);
        }
    }

    /// Records a session that reads a topic from `from` on, and that this node learns of only now. Later messages that
    /// were dropped as read by all may have been for it too, so it gets a gap. `is_here` is true if this node owns it.
    pub(in crate::proto) fn note_late_reader(
        &mut self,
        key: TopicKey,
        from: &Position,
        is_here: bool,
    ) {
        let (topic, ledger) = self.change(key);
        topic.log.handle_late_reader(&topic.name, from, is_here, ledger);
    }

    /// Notes a session of this node that reads a topic from `from` on, and that it learns of only now.
    pub fn handle_late_reader(&mut self, key: TopicKey, from: &Position) {
        self.note_late_reader(key, from, true);
    }

    /// Returns the counts of all messages, including those of closed topics.
    pub fn accounting(&self) -> Accounting {
        self.ledger.total
    }

    /// See [`Ledger::sure_counts`].
    #[cfg(feature = "control")]
    pub(crate) fn sure_counts(&self) -> crate::proto::Tally {
        self.ledger.sure_counts()
    }

    /// Returns the memory that all kept messages take together, in bytes.
    pub fn bytes(&self) -> usize {
        self.ledger.bytes
    }

    /// Recomputes the ledger's counts of kept messages from the logs: all stored ones, and those that this node has
    /// published. Topics that keep only a history are already summed in `history_only_counts`.
    ///
    /// This is a cross-check. If a message has left a log without being counted, the ledger's totals no longer add up
    /// afterwards. It is skipped while more than `at_most` topics are due for a check.
    pub(in crate::proto) fn recount(&mut self, at_most: usize) {
        if self.due_for_check.len() > at_most {
            return;
        }
        let logs = self.due_for_check.after(None).filter_map(|key| Some(&self.try_get(key)?.log));
        let kept = logs.fold(self.history_only_counts, |(stored, published), log| {
            let Accounting { stored: all, published: own } = log.accounting();
            (stored + all.pending, published + own.pending)
        });
        (self.ledger.total.stored.pending, self.ledger.total.published.pending) = kept;
    }

    /// Returns how many topics are due for a check.
    pub(in crate::proto) fn due(&self) -> usize {
        self.due_for_check.len()
    }

    /// Returns how many messages are kept in all topics.
    pub fn messages(&self) -> usize {
        usize::try_from(self.ledger.total.stored.pending).unwrap_or(usize::MAX)
    }

    /// Returns the topics after `after` that keep messages, or have just changed. Those that keep messages for later
    /// readers only are left out.
    pub(in crate::proto) fn unsettled(
        &self,
        after: Option<TopicKey>,
    ) -> impl Iterator<Item = TopicKey> {
        self.due_for_check.after(after)
    }

    /// Returns the topic at `key`.
    ///
    /// # Panics
    ///
    /// If the topic was closed. A caller that holds a key is a member, or has just opened the topic.
    pub fn get(&self, key: TopicKey) -> &TopicState {
        crate::proto::tools::work::step();
        self.slots.get(key.0).expect("a key in use is of an open topic")
    }

    /// Returns the topic at `key`, to be changed.
    ///
    /// # Panics
    ///
    /// Like [`get`](Self::get).
    pub fn get_mut(&mut self, key: TopicKey) -> &mut TopicState {
        self.change(key).0
    }

    /// Marks the messages that an expiring session lacks, so that operators do not take them for delivered.
    pub(in crate::proto) fn note_missed(&mut self, key: TopicKey, session: SessionId) {
        let (topic, ledger) = self.change(key);
        let Some(member) = topic.members.get(&session) else { return };
        ledger.mark_missed(topic.log.iter().rev(), |entry| {
            member.lacks(entry.place()) && entry.to().include(session)
        });
    }

    /// Lets the next sweep check a topic.
    pub(in crate::proto) fn schedule_check(&mut self, key: TopicKey) {
        self.change(key);
    }

    /// Returns the topic at `key`, to be changed, and schedules a check.
    fn change(&mut self, key: TopicKey) -> (&mut TopicState, &mut Ledger) {
        if !self.due_for_check.contains(key) {
            self.remove_history_only(key);
            self.due_for_check.insert(key);
        }
        let topic = self.slots.get_mut(key.0).expect("a key in use is of an open topic");
        (topic, &mut self.ledger)
    }

    /// Returns the topic at `key`, if it is still open.
    pub fn try_get(&self, key: TopicKey) -> Option<&TopicState> {
        crate::proto::tools::work::step();
        self.slots.get(key.0)
    }

    /// Returns the topic at `key`, to be changed, if it is still open.
    pub fn try_get_mut(&mut self, key: TopicKey) -> Option<&mut TopicState> {
        self.try_get(key)?;
        Some(self.get_mut(key))
    }

    /// Returns the key of the topic `name`.
    pub fn find(&self, name: &TopicName) -> Option<TopicKey> {
        self.find_text(name)
    }

    /// Does the same as [`find`](Self::find) for a name that may be invalid.
    pub(in crate::proto) fn find_text(&self, name: &str) -> Option<TopicKey> {
        self.cached_key(name).or_else(|| self.keys_by_name.get(name).copied())
    }

    /// Returns the key of the topic `name`, if the name cache has it.
    fn cached_key(&self, name: &str) -> Option<TopicKey> {
        let key = self.name_cache.get(name)?;
        (*self.slots.get(key.0)?.name == *name).then_some(key)
    }

    /// Returns the topic `name`, if it is open.
    pub fn by_name(&self, name: &TopicName) -> Option<&TopicState> {
        self.find(name).map(|key| self.get(key))
    }

    /// Returns all topics, by name.
    pub fn iter(&self) -> impl Iterator<Item = (TopicKey, &TopicState)> {
        self.keys_by_name.values().map(|&key| (key, self.get(key)))
    }

    /// Returns the topics of a selection, by name.
    pub(in crate::proto) fn selected(&self, selection: &Selection) -> Vec<(TopicKey, &TopicState)> {
        match selection {
            Selection::Topic(name) => {
                self.find(name).map(|key| (key, self.get(key))).into_iter().collect()
            }
            Selection::Pattern(_) => {
                self.iter().filter(|(_, topic)| selection.includes(&topic.name)).collect()
            }
        }
    }

    /// Returns what the topics of a selection have dropped. Forgotten topics are included.
    pub(in crate::proto) fn drop_positions_of(
        &self,
        selection: &Selection,
    ) -> Vec<(&TopicName, &DropPositions)> {
        let open = self.selected(selection).into_iter();
        let open = open.map(|(_, topic)| (&topic.name, &topic.log.gone));
        open.chain(self.forgotten.iter().filter(|(name, _)| selection.includes(name))).collect()
    }

    /// Returns the topics in a range of names, by name.
    pub fn range(
        &self,
        names: (Bound<&str>, Bound<&str>),
    ) -> impl Iterator<Item = (&TopicName, TopicKey)> {
        self.keys_by_name.range::<str, _>(names).map(|(name, &key)| (name, key))
    }

    /// Returns the keys of all topics, by name.
    pub fn keys(&self) -> Vec<TopicKey> {
        self.keys_by_name.values().copied().collect()
    }

    /// Returns how many topics there are.
    pub fn len(&self) -> usize {
        self.keys_by_name.len()
    }

    /// Returns how many topics are not private.
    pub fn named(&self) -> usize {
        self.keys_by_name.len() - self.private_topic_count
    }

    /// Returns whether there is no topic.
    pub fn is_empty(&self) -> bool {
        self.keys_by_name.is_empty()
    }
}

/// A topic that keeps only history.
#[derive(Debug)]
struct HistoryOnlyTopic {
    /// Its message counts: all, and this node's own.
    counts: (u64, u64),
    /// When its oldest message is too old, if ever.
    until: Option<Instant>,
}

/// A topic's index among those of its node. It means nothing on other nodes.
///
/// A sweep closes a topic without members and messages, and a later topic reuses its key. So state under
/// a key must be removed with the membership or message that keeps the topic open, or when the topic
/// closes. Sets of topics that are only to be checked may keep a stale key, and use [`Topics::try_get`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TopicKey(pub(in crate::proto) usize);

/// A topic.
#[derive(Debug)]
#[non_exhaustive]
pub struct TopicState {
    /// The topic's name.
    pub name: TopicName,
    /// The topic's messages.
    pub log: TopicLog,
    /// The sessions that read it, on any node. Snapshots that are being sent share these entries.
    /// An entry that changes in the meantime is copied.
    pub members: SharedMap<SessionId, Arc<Membership>>,
    /// The members that have left, and still get what was published before.
    leaving: BTreeSet<SessionId>,
}

impl TopicState {
    fn new(name: TopicName, log: TopicLog) -> Self {
        Self { name, log, members: SharedMap::default(), leaving: BTreeSet::new() }
    }

    /// Returns the position up to which every recipient has the messages. Returns `None` if there
    /// is no session.
    pub fn settled(&self) -> Option<Position> {
        let mut members = self.members.values().map(|member| &member.acknowledged);
        let mut settled = members.next()?.clone();
        members.for_each(|acknowledged| settled.meet(acknowledged));
        Some(settled)
    }

    /// Returns whether a member has left and needs nothing more: it has received everything that it
    /// was still to get, or was notified of a gap. `applied` is what this node has seen.
    ///
    /// `until` is the position at which the member left. This node must have applied everything before it.
    fn is_over(&self, session: SessionId, member: &Membership, applied: &Position) -> bool {
        let Some(until) = &member.until else {
            return false;
        };
        let has_received = |id| !member.lacks(id);
        let has_passed_gap = |(origin, lost): (_, Seq)| {
            member.acknowledged.get(origin) >= lost.min(until.get(origin))
        };
        let is_for_session = |entry: &Entry| {
            entry.to().include(session)
                || self.log.is_missed_duplicate(entry, session, (&member.acknowledged, until))
        };
        until.iter().all(|(origin, next)| origin == PAST || applied.get(origin) >= next)
            && self.log.lost().iter().all(has_passed_gap)
            && self.log.iter().all(|entry| has_received(entry.place()) || !is_for_session(entry))
    }

    /// Returns the members that have left, and have received all messages from before their leave.
    pub fn departed(&self, applied: &Position) -> Vec<(SessionId, Stamp)> {
        let left = self.leaving.iter().filter_map(|id| Some((id, self.members.get(id)?)));
        let over = left.filter(|&(&session, member)| self.is_over(session, member, applied));
        over.map(|(&session, member)| (session, member.stamp)).collect()
    }

    /// Returns whether time alone may change something: a message may be dropped, or a session may depart.
    pub(in crate::proto) fn needs_later_check(&self) -> bool {
        self.has_leaving_members() || !self.log.is_empty()
    }

    /// Returns whether a session has left the topic and is still a member.
    pub(in crate::proto) fn has_leaving_members(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// Adds a membership, or merges `member` into the known one. Lists the session in `leaving` if it has left the
    /// topic, which the membership's `until` shows.
    pub(in crate::proto) fn admit(&mut self, session: SessionId, member: Membership) {
        let has_left = match self.members.get_mut(&session) {
            Some(here) => {
                Arc::make_mut(here).merge(member);
                here.until.is_some()
            }
            None => {
                self.log.handle_late_recipient(session, &member.acknowledged);
                self.members.get_or_insert_with(session, || Arc::new(member)).until.is_some()
            }
        };
        if has_left {
            self.leaving.insert(session)
        } else {
            self.leaving.remove(&session)
        };
    }

    /// Removes a member.
    pub(in crate::proto) fn dismiss(&mut self, session: SessionId) {
        self.members.remove(&session);
        self.leaving.remove(&session);
    }

    /// Returns whether the topic can be closed without losing anything.
    pub fn is_idle(&self) -> bool {
        self.members.is_empty() && self.log.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Seq, proto::TopicLog};

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    /// Goal: if a message disappears from its log without an ending, it is missing in the
    /// accounting, whatever removed it.
    #[test]
    fn a_message_without_an_ending_is_missing_in_the_accounting() {
        let own = NodeId::from_bits(1);
        let mut topics = Topics::new(own, LogLimits::default());
        let name = TopicName::parse("/a").unwrap();
        let key = topics.open(&name);
        let id = MessageId::new(own, Seq::FIRST);
        let entry = Entry::new(id, name, Recipients::Everyone, "m".into());
        topics.store(key, Arc::new(entry), start());
        topics.recount(1);
        assert_eq!((topics.messages(), topics.accounting().unaccounted()), (1, 0));
        topics.get_mut(key).log =
            TopicLog::new(LogLimits::default(), History::NONE, DropPositions::default());
        topics.recount(1);
        assert_eq!((topics.messages(), topics.accounting().unaccounted()), (0, 1));
    }
}
