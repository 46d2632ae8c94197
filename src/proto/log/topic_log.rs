//! The log of a topic: its messages, in the order in which this node received them, and their limits. What it keeps
//! as history has [one order](order) on all nodes, and [outlives](past) the nodes that published it. No
//! [private] message displaces it.
//!
//! There is one log for each topic on each node, however many sessions read it. A reader keeps a cursor,
//! which is a place in this node's order, and a [`Position`], which means the same on every node.
//! An entry's `place` is its id in positions. `gone` says up to where messages were dropped: `lost` ones were unread,
//! `settled` ones were read, and `absent` ones never came here. The node's `ledger` counts how each message ends.
//!
//! # Invariants
//!
//! 1. Messages of one origin are in that origin's order.
//! 2. `bytes` is the memory that the entries take. Their number and memory never exceed the limits.
//! 3. `lost` covers every message that was dropped before everybody had it, so that sessions
//!    without it are notified of the gap.
//! 4. Every message that was pushed is an entry, or was counted as ended once.

mod cursors;
mod order;
mod past;
mod private;

use std::{
    collections::{BTreeMap, VecDeque},
    num::NonZeroUsize,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{forgotten_topics::DropPositions, streams::StreamRuns};
use crate::{
    id::{MessageId, Seq, SessionId, TopicName},
    message::Message,
    proto::{
        Accounting, DropCause, Ending, Entry, Position, Recipients, Tally, Threshold, Time,
        explain::ledger::Ledger, log::version::StateNotice,
    },
};
use cursors::Cursors;
use order::Order;
use private::PrivateShare;

pub use cursors::Cursor;

/// The outcome of taking a message back.
#[derive(Debug)]
pub(in crate::proto) struct Withdrawal {
    /// The remaining recipients.
    to: Recipients,
    /// All sessions from which the message is withdrawn, including earlier withdrawals.
    from: Recipients,
    /// The length of the longer session list of `to` and `from`.
    pub(in crate::proto) named: usize,
    /// True if the withdrawal affects additional sessions, and `named` is within the limit.
    pub(in crate::proto) is_news: bool,
}

/// The messages of one topic.
#[derive(Debug)]
pub struct TopicLog {
    entries: VecDeque<(Instant, Arc<Entry>)>,
    cursors: Cursors,
    bytes: usize,
    private: PrivateShare,
    pub(in crate::proto) gone: DropPositions,
    /// Set when this node learns of sessions that lack messages which it already dropped as settled. Holds the position
    /// up to which the sessions miss messages, and the lowest position of these sessions.
    last_revocation: Option<Box<(Position, Position)>>,
    /// The message counts of this topic, except for `pending`, which is computed from the entries. The
    /// [`Ledger`] has those of the whole node, which outlast the topic.
    message_counts: Accounting,
    /// How many entries this node has published itself.
    own_entry_count: u64,
    /// The kept messages that were taken back, and from which sessions.
    withdrawn: BTreeMap<MessageId, Recipients>,
    limits: LogLimits,
    /// How much is kept for later readers.
    pub(in crate::proto) history: History,
    pub(in crate::proto) has_last_value: bool,
    /// True if the topic has a shared state.
    pub(in crate::proto) has_state: bool,
    /// Set if the topic is that of a text stream.
    pub(crate) stream: Option<Box<StreamRuns>>,
    order: Order,
    /// The time after the latest message that has moved to the past.
    past_end: Seq,
    /// Covers the places of all entries.
    newest: Position,
    pub(crate) version: super::version::HighestVersion,
}

impl TopicLog {
    /// Creates an empty log. `gone` says up to where the topic has dropped messages before this log existed.
    pub(in crate::proto) fn new(limits: LogLimits, history: History, gone: DropPositions) -> Self {
        Self {
            entries: VecDeque::new(),
            cursors: Cursors::default(),
            bytes: 0,
            private: PrivateShare::default(),
            gone,
            last_revocation: None,
            message_counts: Accounting::default(),
            own_entry_count: 0,
            withdrawn: BTreeMap::new(),
            limits,
            history,
            has_last_value: false,
            has_state: false,
            stream: None,
            order: Order::default(),
            past_end: Seq::FIRST,
            newest: Position::new(),
            version: Default::default(),
        }
    }

    /// Appends a message that is new to this node, counts it here and in the node's `ledger`, and enforces the limits.
    /// Also updates the shared state's version, the order by time, and the end of retired nodes' messages (`past_end`).
    pub(in crate::proto) fn push(
        &mut self,
        mut entry: Arc<Entry>,
        now: Instant,
        ledger: &mut Ledger,
    ) {
        self.version.note(entry.message().as_bytes());
        let unshared = Arc::make_mut(&mut entry);
        unshared.notice = StateNotice::of(unshared.message.as_bytes()).filter(|_| self.has_state);
        unshared.is_value =
            self.has_last_value && unshared.to.include_application() && unshared.notice.is_none();
        self.track_order(unshared, now);
        if let Some(runs) = &mut self.stream {
            runs.handle_entry(&entry);
        }
        if entry.is_past {
            self.past_end = self.past_end.max(entry.time.seq().next());
        }
        self.newest.pass(entry.place());
        let is_own = ledger.is_own(entry.id);
        self.message_counts.count(is_own, |tally| tally.accepted += 1);
        self.own_entry_count += u64::from(is_own);
        self.bytes += entry.cost();
        self.private.add(self.entries.len(), &entry);
        ledger.push(&entry);
        self.entries.push_back((now, entry));
        self.enforce_limits(ledger);
    }

    /// Takes a message back from the sessions in `from`. The entry keeps its place, so that readers
    /// continue after it, and loses these recipients. If none are left, it also loses its body.
    /// Returns whether that changed anything.
    pub(in crate::proto) fn try_withdraw(
        &mut self,
        id: MessageId,
        from: &Recipients,
        ledger: &mut Ledger,
    ) -> bool {
        let Some(Withdrawal { to, from, .. }) =
            self.withdrawal(id, from).filter(|withdrawal| withdrawal.is_news)
        else {
            return false;
        };
        let index = self.entries.iter().rposition(|(_, entry)| entry.id == id);
        let index = index.expect("`withdrawal` has found it");
        let (_, entry) = &mut self.entries[index];
        let has_key = entry.cause.as_ref().is_some_and(|cause| cause.published_key().is_some());
        if has_key && entry.to.are_none() && from != Recipients::Everyone {
            return false; // An emptied duplicate has no recipients, but is not withdrawn from all.
        }
        let message =
            if to.are_none() { Message::binary(Bytes::new()) } else { entry.message.clone() };
        let narrowed = entry.with(to, message);
        self.bytes = self.bytes - entry.cost() + narrowed.cost();
        self.private.subtract(index, entry);
        self.private.add(index, &narrowed);
        ledger.replace(entry, &narrowed);
        *entry = Arc::new(narrowed);
        self.withdrawn.insert(id, from);
        self.enforce_limits(ledger);
        true
    }

    /// Computes the effect of withdrawing the message `id` from the sessions in `from`, without changing anything.
    /// Returns `None` if the log does not have the message.
    /// The result has the remaining recipients (`to`), and all sessions that the message is then withdrawn from
    /// (`from`). `is_news` is true if that adds a session, and neither list names too many.
    pub(in crate::proto) fn withdrawal(
        &self,
        id: MessageId,
        from: &Recipients,
    ) -> Option<Withdrawal> {
        let entry = self.find(id)?;
        let before = self.withdrawn.get(&id).cloned().unwrap_or_else(|| Recipients::only([]));
        let to = entry.to.without(from);
        let from = before.with(from);
        let named = to.named().max(from.named());
        let is_news = from != before && named <= Recipients::MAX_NAMED;
        Some(Withdrawal { to, from, named, is_news })
    }

    /// Returns the kept messages that were taken back, and from which sessions.
    pub(in crate::proto) fn withdrawn(&self) -> impl Iterator<Item = (MessageId, &Recipients)> {
        self.withdrawn.iter().map(|(&id, from)| (id, from))
    }

    /// Returns whether a kept message was taken back from a session.
    pub(in crate::proto) fn is_withdrawn_from(&self, id: MessageId, session: SessionId) -> bool {
        self.withdrawn.get(&id).is_some_and(|from| from.include(session))
    }

    /// Returns whether a kept message was taken back from all sessions that had not received it.
    pub fn is_withdrawn(&self, id: MessageId) -> bool {
        let is_for_nobody = |entry: &Arc<Entry>| entry.to.are_none();
        self.withdrawn.contains_key(&id) && self.find(id).is_some_and(is_for_nobody)
    }

    /// Sets new limits. Returns true if messages were dropped to meet them.
    pub(in crate::proto) fn set_limits(&mut self, limits: LogLimits, ledger: &mut Ledger) -> bool {
        let before = self.entries.len();
        self.limits = limits;
        self.enforce_limits(ledger);
        self.entries.len() < before
    }

    /// Drops the oldest messages as lost, until the log keeps to its limits of messages and of bytes.
    fn enforce_limits(&mut self, ledger: &mut Ledger) {
        let (messages, bytes) = self.capacity();
        while Threshold::TopicMessages.is_crossed_if(self.entries.len() > messages) {
            self.lose(Ending::Dropped(DropCause::TopicMessages), ledger);
        }
        while Threshold::TopicBytes.is_crossed_if(self.bytes > bytes) {
            self.lose(Ending::Dropped(DropCause::TopicBytes), ledger);
        }
        self.check();
    }

    /// Returns how many messages and bytes the log may hold. That is at least a quarter more than the
    /// history, so that the history is trimmed before the log is full, and nothing counts as lost.
    pub(crate) fn capacity(&self) -> (usize, usize) {
        let with_room = |history: usize| history.saturating_add(history / 4);
        let messages = self.limits.messages.get().max(with_room(self.history.messages));
        (messages, self.limits.bytes.get().max(with_room(self.history.bytes)))
    }

    /// Returns whether the oldest message is within the limits of the history.
    fn is_oldest_in_history(&self, now: Instant) -> bool {
        let History { messages, bytes, .. } = self.history;
        self.entries.len() <= messages && self.bytes <= bytes && self.is_oldest_young(now)
    }

    /// Returns whether there is an oldest message, and the history would keep it judging by its age. A message of a
    /// stream is also too old once it has been merged.
    fn is_oldest_young(&self, now: Instant) -> bool {
        let Some((_, oldest)) = self.entries.front() else { return false };
        self.history_ends().is_none_or(|end| now < end)
            && !self.stream.as_ref().is_some_and(|runs| runs.is_superseded(oldest))
    }

    /// Returns whether all messages are kept only as history, judging by their age.
    pub(in crate::proto) fn is_at_rest(&self, now: Instant) -> bool {
        const UNREAD_FOR: Duration = Duration::from_secs(10);
        let newest = self.entries.back();
        let is_old =
            |(stored, _): &(Instant, _)| now.saturating_duration_since(*stored) >= UNREAD_FOR;
        self.is_oldest_in_history(now) && newest.is_some_and(is_old) && !self.is_sort_due()
    }

    /// Drops messages that all readers and nodes have, even from the history and before [`LogLimits::floor`],
    /// until the rest takes `bytes` or less. Returns how many were dropped.
    /// `settled` is the position that all readers have reached, or `None` if there are no readers. `stable` is the
    /// position that all nodes have stored. Messages of retired nodes (`is_past`) need not wait for it.
    pub(in crate::proto) fn release(
        &mut self,
        settled: Option<&Position>,
        stable: &Position,
        bytes: usize,
        ledger: &mut Ledger,
    ) -> u64 {
        let mut released = 0;
        while self.bytes > bytes
            && let private = self.first_to_yield()
            && let Some((_, entry)) = self.entries.get(private.unwrap_or(0))
            && settled.is_none_or(|settled| settled.covers(entry.place()))
            && (entry.is_past || stable.covers(entry.id))
        {
            match private {
                Some(index) => {
                    self.private.search_from = index;
                    self.remove_private(index, |_| settled.is_some(), ledger);
                }
                None => self.drop_oldest_as_read(ledger),
            }
            released += 1;
        }
        released
    }

    /// Drops the oldest message, because everybody has it.
    fn drop_oldest_as_read(&mut self, ledger: &mut Ledger) {
        if let Some((id, Ending::Acknowledged)) = self.drop_at(0, Ending::Acknowledged, ledger) {
            self.gone.settled.advance(id.origin, id.seq.next());
        }
    }

    /// Drops the oldest messages that are no longer needed, except those that the history keeps.
    ///
    /// A message is no longer needed once all readers have it (`settled`, or `None` without readers), all nodes have it
    /// (`stable`), and it is older than [`LogLimits::floor`]. A log that is over half full does not wait for that age.
    /// A message that is still unread after `unread_for` is dropped as lost.
    pub(in crate::proto) fn trim(
        &mut self,
        settled: Option<&Position>,
        stable: &Position,
        now: Instant,
        ledger: &mut Ledger,
    ) {
        let first_of_history = self.first_of_history();
        while !(self.is_public_within_history() && self.is_oldest_young(now))
            && let Some((_, entry)) = self.entries.front()
            && let Some(age) = self.waiting_time_of_oldest(now)
        {
            if first_of_history.is_some_and(|first| entry.rank() >= first)
                && self.is_oldest_young(now)
            {
                break; // An earlier message must go first, and is not sorted yet.
            }
            let is_settled = settled.is_none_or(|settled| settled.covers(entry.place()));
            let may_go = self.may_drop_at(age);
            let is_overdue = age >= self.limits.unread_for;
            // A message that all its readers have is not lost, even if some node has not confirmed it.
            if is_settled && (entry.is_past || stable.covers(entry.id) || is_overdue) && may_go {
                self.drop_oldest_as_read(ledger);
            } else if Threshold::MessageAge.is_crossed_if(is_overdue) {
                self.lose_at(0, Ending::Expired, ledger);
            } else {
                break;
            }
        }
        if self.stream.is_some() && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
        }
        self.check();
    }

    /// Returns the place from which on the log has all messages.
    pub(in crate::proto) fn start(&self) -> Cursor {
        self.cursors.complete_from()
    }

    /// Returns whether the oldest message may be dropped, if everybody has it.
    pub fn is_trim_due(&self, now: Instant) -> bool {
        let is_old =
            self.waiting_time_of_oldest(now) >= Some(self.limits.floor.min(self.limits.unread_for));
        (is_old || self.is_crowded()) && !self.is_oldest_in_history(now)
    }

    /// Returns whether the log is more than half full.
    pub fn is_crowded(&self) -> bool {
        let (messages, bytes) = self.capacity();
        self.entries.len() > (messages / 2).max(self.history.messages)
            || self.bytes > (bytes / 2).max(self.history.bytes)
    }

    /// Returns whether over an eighth of the room beyond the history is used.
    pub(in crate::proto) fn is_filling(&self) -> bool {
        let (messages, bytes) = self.capacity();
        let is_over = |used, history: usize, limit: usize| used > history + (limit - history) / 8;
        is_over(self.entries.len(), self.history.messages, messages)
            || is_over(self.bytes, self.history.bytes, bytes)
    }

    /// Returns whether publishers should wait if they can: the log is three quarters full, and its readers have not
    /// been stuck for long.
    pub fn is_backlogged(&self, now: Instant) -> bool {
        const STUCK_AFTER: Duration = Duration::from_secs(20);
        let (messages, bytes) = self.capacity();
        let next_to_go = || self.entries.get(self.first_to_yield().unwrap_or(0));
        (self.entries.len() > messages - messages / 4 || self.bytes > bytes - bytes / 4)
            && next_to_go().is_some_and(|(stored, _)| now < *stored + STUCK_AFTER)
    }

    /// Returns whether the newest message has just filled the log to seven eighths, by count or by bytes.
    pub(in crate::proto) fn has_become_nearly_full(&self) -> bool {
        if self.len() < self.limits.messages.get() / 2 && self.bytes < self.limits.bytes.get() / 2 {
            return false;
        }
        let (messages, bytes) = self.capacity();
        let newest = self.entries.back().map_or(0, |(_, entry)| entry.cost());
        let nearly = |limit: usize| limit - limit / 8;
        self.entries.len() == nearly(messages)
            || (self.bytes - newest + 1..=self.bytes).contains(&nearly(bytes))
    }

    /// Drops one message, even if sessions lack it: the oldest, unless a private one must go first.
    pub(in crate::proto) fn lose(&mut self, how: Ending, ledger: &mut Ledger) {
        let index = self.first_to_yield().unwrap_or(0);
        self.private.search_from = self.private.search_from.max(index);
        self.lose_at(index, how, ledger);
    }

    /// Drops the message at `index`. It counts as lost, unless it was taken back.
    fn lose_at(&mut self, index: usize, how: Ending, ledger: &mut Ledger) {
        if let Some((id, ended)) = self.drop_at(index, how, ledger)
            && ended == how
        {
            self.gone.lost.advance(id.origin, id.seq.next());
        }
    }

    /// Handles a session that reads from `from` on, and that this node learns of only now. Messages that were dropped
    /// because all known readers had them may have been for that session too. They now count as lost, so it gets a gap.
    ///
    /// The `ledger` also revokes their delivery. If another node owns the session (`is_here` is false), that node gets
    /// the messages from a journal, so only those that a snapshot has skipped are revoked. `last_revocation` remembers
    /// the last revocation, so that further sessions do not repeat it.
    pub(in crate::proto) fn handle_late_reader(
        &mut self,
        topic: &TopicName,
        from: &Position,
        is_here: bool,
        ledger: &mut Ledger,
    ) {
        if !from.includes(&self.gone.absent) {
            self.gone.lost.merge(&self.gone.absent);
        }
        if from.includes(&self.gone.settled) {
            return;
        }
        self.gone.lost.merge(&self.gone.settled);
        let mut missed = self.gone.settled.clone();
        if !is_here {
            missed.meet(&ledger.skipped);
        }
        let mut earliest_start = from.clone();
        if let Some((settled, before)) = self.last_revocation.as_deref()
            && *settled == missed
        {
            if from.includes(before) {
                return;
            }
            earliest_start.meet(before);
        }
        for id in ledger.revoke(topic, from, &missed) {
            self.message_counts.count(ledger.is_own(id), Tally::revoke);
        }
        self.last_revocation = Some(Box::new((missed, earliest_start)));
    }

    /// Returns the entry at `cursor`, or the next one if that is gone, and the cursor after it.
    pub fn read(&self, cursor: Cursor) -> Option<(&Arc<Entry>, Cursor)> {
        let index = self.cursors.index_of(cursor);
        self.entries.get(index).map(|(_, entry)| (entry, self.cursors.at(index + 1)))
    }

    /// Returns the place of the first kept entry from `cursor` on, or else the end.
    pub(in crate::proto) fn next_kept(&self, cursor: Cursor) -> Cursor {
        self.cursors.at(self.cursors.index_of(cursor))
    }

    /// Returns the kept entries from `cursor` on, oldest first.
    pub(in crate::proto) fn after(&self, cursor: Cursor) -> impl Iterator<Item = &Arc<Entry>> {
        let first = self.cursors.index_of(cursor).min(self.entries.len());
        self.entries.range(first..).map(|(_, entry)| entry)
    }

    /// Returns true only if there are entries, and `position` covers them all. It does not look at them.
    pub(in crate::proto) fn is_covered_by(&self, position: &Position) -> bool {
        !self.is_empty() && position.includes(&self.newest)
    }

    /// Returns the cursor after the newest entry.
    pub fn end(&self) -> Cursor {
        self.cursors.at(self.entries.len())
    }

    /// Returns all entries, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Entry>> {
        self.entries.iter().map(|(_, entry)| entry)
    }

    /// Returns the message `id`, if it is kept. The search begins at the newest.
    pub fn find(&self, id: MessageId) -> Option<&Arc<Entry>> {
        self.iter().rev().find(|entry| entry.id == id)
    }

    /// Returns whether a session misses a message because two nodes published it with the same idempotency key.
    /// This node delivers one copy, and has removed the payload and the recipients of the other, `entry`. The session
    /// left the topic at `until`, and has received everything before `received`. It misses the message if `entry` is
    /// from before its leave, and the deliverable copy is from after it.
    pub(in crate::proto) fn is_missed_duplicate(
        &self,
        entry: &Entry,
        session: SessionId,
        (received, until): (&Position, &Position),
    ) -> bool {
        let has_key = entry.cause.as_ref().is_some_and(|cause| cause.published_key().is_some());
        let is_missed = |kept: &Arc<Entry>| {
            let is_later = !until.covers(kept.place()) && !received.covers(kept.place());
            is_later && kept.cause == entry.cause && kept.to.include(session)
        };
        has_key && entry.to.are_none() && self.iter().any(is_missed)
    }

    /// Returns the position below which messages were dropped before everybody had them.
    pub fn lost(&self) -> &Position {
        &self.gone.lost
    }

    /// Returns the counts of the messages since the topic was opened.
    pub fn accounting(&self) -> Accounting {
        let mut accounting = self.message_counts;
        accounting.stored.pending = self.entries.len() as u64;
        accounting.published.pending = self.own_entry_count;
        accounting
    }

    /// Returns how much memory the entries take, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns how many messages there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there is no message.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether there has never been a message. Read positions then say nothing, and need no reports.
    /// That matters for the path of an `App`, of which every session is a member.
    pub(in crate::proto) fn is_unused(&self) -> bool {
        self.is_empty() && self.gone.is_nothing()
    }

    /// Adds `age_of` to the age of each message that was stored at or before `until`.
    pub(in crate::proto) fn add_ages(
        &mut self,
        until: Instant,
        age_of: impl Fn(MessageId) -> Duration,
    ) {
        for (_, entry) in self.entries.iter_mut().filter(|(stored, _)| *stored <= until) {
            let age = age_of(entry.id);
            Arc::make_mut(entry).add_age(age);
        }
    }

    /// Returns when the oldest message is too old for the history, if ever.
    pub(in crate::proto) fn history_ends(&self) -> Option<Instant> {
        let (stored, entry) = self.entries.front()?;
        stored.checked_add(self.history.kept_for.saturating_sub(entry.age))
    }

    /// Returns all entries, oldest first, each with its age: the time for which other nodes had kept it, plus the time
    /// that it has been here by `now`. With `None`, only the first part counts.
    pub(in crate::proto) fn aged(
        &self,
        now: Option<Instant>,
    ) -> impl Iterator<Item = (Duration, &Arc<Entry>)> {
        self.entries.iter().map(move |(stored, entry)| {
            let here = now.map_or(Duration::ZERO, |now| now.saturating_duration_since(*stored));
            (here.saturating_add(entry.age), entry)
        })
    }

    /// Returns the messages that are too old for the history. They may still wait for a reader.
    pub fn expired(&self, now: Option<Instant>) -> impl Iterator<Item = MessageId> {
        // In a sorted log, they are the first ones.
        let candidates =
            self.aged(now).take_while(|&(age, _)| self.is_sort_due() || self.is_too_old(age));
        candidates.filter(|&(age, _)| self.is_too_old(age)).map(|(_, entry)| entry.id)
    }

    /// Returns whether the newest message was too old for the history when it came.
    pub(in crate::proto) fn has_got_expired(&self) -> bool {
        self.entries
            .back()
            .is_some_and(|(_, entry)| !entry.age.is_zero() && self.is_too_old(entry.age))
    }

    /// Returns how long the oldest message has waited for readers. The wait begins again on each node, unless the
    /// message is too old for the history.
    fn waiting_time_of_oldest(&self, now: Instant) -> Option<Duration> {
        let (age, entry) = self.aged(Some(now)).next()?;
        Some(if self.is_too_old(age) { age } else { age.saturating_sub(entry.age) })
    }

    fn is_too_old(&self, age: Duration) -> bool {
        self.history.messages > 0 && age >= self.history.kept_for
    }

    /// [Ends](Self::end_at) the message at `index`, and records it as the last dropped one. Returns the id under which
    /// positions list the message, and the ending that was counted.
    fn drop_at(
        &mut self,
        index: usize,
        how: Ending,
        ledger: &mut Ledger,
    ) -> Option<(MessageId, Ending)> {
        let (entry, how) = self.end_at(index, how, ledger)?;
        self.gone.is_cut = true;
        if how != Ending::Dropped(DropCause::Withdrawn) {
            let time = if self.history.messages > 0 { entry.time } else { Time::NONE };
            self.gone.handle_dropped(entry.id, time);
        }
        let place = entry.place();
        ledger.discard(entry);
        Some((place, how))
    }

    /// Takes the message at `index` out, if there is one. Counts it with the ending `how`, or as withdrawn if it was
    /// withdrawn from all recipients. Returns it with the ending that was counted.
    fn end_at(
        &mut self,
        index: usize,
        how: Ending,
        ledger: &mut Ledger,
    ) -> Option<(Arc<Entry>, Ending)> {
        let entry = self.take(index, ledger)?;
        let was_withdrawn = self.withdrawn.remove(&entry.id).is_some() && entry.to.are_none();
        let how = if was_withdrawn { Ending::Dropped(DropCause::Withdrawn) } else { how };
        let is_own = ledger.is_own(entry.id);
        self.message_counts.count(is_own, |tally| tally.end(how));
        self.own_entry_count -= u64::from(is_own);
        let is_missed = ledger.end(&entry, how);
        self.message_counts.count(is_own, |tally| tally.missed += u64::from(is_missed));
        Some((entry, how))
    }

    /// Takes an entry out, and updates the sizes and the order. The caller counts how the entry has ended.
    fn take(&mut self, index: usize, ledger: &mut Ledger) -> Option<Arc<Entry>> {
        let (_, entry) = self.entries.remove(index)?;
        self.private.subtract(index, &entry);
        self.bytes -= entry.cost();
        ledger.pop(&entry);
        self.order.remove(&entry, self.entries.is_empty());
        self.cursors.remove(index);
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
        Some(entry)
    }

    fn check(&self) {
        debug_assert!(self.entries.len() <= self.capacity().0);
        debug_assert!(self.bytes <= self.capacity().1);
        debug_assert!(!self.entries.is_empty() || self.bytes == 0);
    }
}

/// How much of a topic is kept. At a limit, the oldest message is dropped, and sessions that lack
/// it are notified of a gap.
#[derive(Clone, Copy, Debug)]
#[expect(
    clippy::exhaustive_structs,
    reason = "every value is valid, and a new limit breaks no caller"
)]
pub struct LogLimits {
    /// The maximum number of messages. Defaults to 10,000.
    pub messages: NonZeroUsize,
    /// The maximum size in bytes. Defaults to 16 MiB.
    pub bytes: NonZeroUsize,
    /// How long a message waits for sessions that have not read it. Defaults to 5 minutes.
    pub unread_for: Duration,
    /// How long a message that everybody has is kept for joins that are still on their way, unless the log is
    /// more than half full.
    /// Defaults to 5 seconds.
    pub floor: Duration,
}

impl Default for LogLimits {
    fn default() -> Self {
        const MESSAGES: NonZeroUsize = NonZeroUsize::new(10_000).expect("not zero");
        const BYTES: NonZeroUsize = NonZeroUsize::new(16 << 20).expect("not zero");
        Self {
            messages: MESSAGES,
            bytes: BYTES,
            unread_for: Duration::from_secs(300),
            floor: Duration::from_secs(5),
        }
    }
}

/// How much of a topic is kept for later readers, although all of its sessions have it: see
/// [`Builder::history`](crate::Builder::history). At a limit, the oldest message is dropped.
///
/// A history can exceed its limits for a few seconds, or until every session has read the excess messages. A restart
/// does not reset a message's age. Messages for named sessions use only the room that the others leave.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(
    clippy::exhaustive_structs,
    reason = "a further limit would have a default, which callers fill in"
)]
pub struct History {
    /// The maximum number of messages. Defaults to 1,000.
    pub messages: usize,
    /// The maximum size in bytes. Each message has some 600 bytes of overhead. Defaults to 4 MiB.
    pub bytes: usize,
    /// How long a message is kept. Time in which no node runs does not count. Defaults to a day.
    pub kept_for: Duration,
}

impl History {
    /// Keeps nothing.
    pub(in crate::proto) const NONE: Self =
        Self { messages: 0, bytes: 0, kept_for: Duration::ZERO };
}

impl Default for History {
    fn default() -> Self {
        Self { messages: 1_000, bytes: 4 << 20, kept_for: Duration::from_secs(86_400) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, Seq},
        proto::Dropped,
    };

    fn id(seq: u64) -> MessageId {
        MessageId::new(NodeId::from_bits(1), Seq::new(seq))
    }

    fn upto(seq: u64) -> Position {
        [(NodeId::from_bits(1), Seq::new(seq))].into_iter().collect()
    }

    /// A log, and the ledger of the node that published all of it.
    struct Kept(TopicLog, Ledger);

    impl Kept {
        fn new(messages: usize, count: u64, now: Instant) -> Self {
            let messages = NonZeroUsize::new(messages).unwrap();
            let limits = LogLimits { messages, ..LogLimits::default() };
            let log = TopicLog::new(limits, History::NONE, DropPositions::default());
            let mut kept = Self(log, Ledger::new(NodeId::from_bits(1)));
            (0..count).for_each(|seq| kept.push(seq, now));
            kept
        }

        fn push(&mut self, seq: u64, now: Instant) {
            self.1.open(&topic(), id(seq), now);
            let entry = Entry::new(id(seq), topic(), Recipients::Everyone, "m".into());
            self.0.push(Arc::new(entry), now, &mut self.1);
        }

        /// Returns whether the log has dropped a message.
        fn trim(&mut self, settled: Option<u64>, stable: u64, now: Instant) -> bool {
            let before = self.0.entries.len();
            self.0.trim(settled.map(upto).as_ref(), &upto(stable), now, &mut self.1);
            self.0.entries.len() < before
        }

        fn handle_late_reader(&mut self, from: u64) {
            self.0.handle_late_reader(&topic(), &upto(from), true, &mut self.1);
        }

        fn ending(&self, seq: u64) -> Option<Ending> {
            self.1.line(id(seq)).unwrap().ending
        }
    }

    fn topic() -> TopicName {
        TopicName::parse("/a").unwrap()
    }

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_full_log_loses_its_oldest_message_and_records_it() {
        let Kept(log, _) = Kept::new(10_000, 10_001, start());
        assert_eq!(log.len(), 10_000);
        assert_eq!(log.lost(), &upto(1));
        assert_eq!(log.read(Cursor::default()).unwrap().0.id(), id(1));
    }

    #[test]
    fn only_settled_and_replicated_messages_are_trimmed_after_the_minimum_age() {
        let begin = start();
        let mut kept = Kept::new(10, 4, begin);
        let later = begin + LogLimits::default().floor;
        assert!(!kept.trim(None, 4, begin), "the floor has not passed");
        assert!(kept.trim(Some(3), 2, later));
        assert_eq!(kept.0.len(), 2, "one node lacks 2, one session lacks 3");
        assert!(!kept.trim(Some(2), 4, later));
        assert_eq!(kept.0.lost(), &Position::new());
    }

    #[test]
    fn a_history_keeps_settled_messages_within_its_count_byte_and_age_limits() {
        let begin = start();
        let mut kept = Kept::new(10, 8, begin);
        let kept_for = Duration::from_secs(60);
        kept.0.history = History { messages: 5, bytes: 1 << 20, kept_for };
        let floor = begin + LogLimits::default().floor;
        assert!(kept.trim(None, 8, floor));
        assert_eq!((kept.0.len(), kept.0.gone.is_cut), (5, true));
        assert_eq!(kept.0.lost(), &Position::new(), "nobody lacked them");
        assert!(!kept.0.is_trim_due(floor) && kept.0.is_at_rest(begin + kept_for / 2));
        kept.0.history = History { messages: 5, bytes: kept.0.bytes() - 1, kept_for };
        assert!(kept.trim(None, 8, floor));
        assert_eq!(kept.0.len(), 4);
        assert!(kept.trim(None, 8, begin + kept_for));
        assert!(kept.0.is_empty());
    }

    #[test]
    fn a_history_above_the_limits_of_a_topic_loses_nothing_that_is_read_early_enough() {
        let begin = start();
        let mut kept = Kept::new(4, 0, begin);
        let kept_for = Duration::from_secs(9_999);
        kept.0.history = History { messages: 100, bytes: 1 << 20, kept_for };
        for seq in 0..500 {
            let now = begin + Duration::from_secs(seq);
            kept.push(seq, now);
            kept.trim(None, seq + 1, now);
        }
        assert_eq!((kept.0.len(), kept.0.lost()), (100, &Position::new()));
    }

    #[test]
    fn unread_messages_expire_and_count_as_lost() {
        let begin = start();
        let mut kept = Kept::new(10, 4, begin);
        assert!(kept.trim(Some(1), 4, begin + LogLimits::default().unread_for));
        assert!(kept.0.is_empty());
        assert_eq!(kept.0.lost(), &upto(4));
    }

    #[test]
    fn a_message_that_all_have_does_not_expire_before_the_floor() {
        let begin = start();
        let mut kept = Kept::new(10, 4, begin);
        let unread_for = LogLimits::default().floor / 2;
        kept.0.limits.unread_for = unread_for;
        assert!(kept.trim(Some(3), 4, begin + unread_for));
        let tally = kept.0.accounting().stored;
        assert_eq!((tally.acknowledged, tally.expired), (3, 1));
    }

    #[test]
    fn every_message_is_counted_by_how_it_ended() {
        let begin = start();
        let mut kept = Kept::new(6, 7, begin);
        assert!(kept.trim(Some(3), 3, begin + LogLimits::default().floor));
        let late = begin + LogLimits::default().unread_for;
        kept.push(7, late);
        assert!(kept.trim(Some(3), 3, late));
        let tally = kept.0.accounting().stored;
        let dropped = Dropped { topic_messages: 1, ..Dropped::default() };
        let (acknowledged, expired, pending) = (2, 4, 1);
        assert_eq!(
            tally,
            Tally { accepted: 8, acknowledged, missed: 0, pending, expired, dropped }
        );
        assert_eq!(kept.0.accounting().published, tally, "this node published all of it");
        assert_eq!(kept.0.accounting().unaccounted(), 0);
        assert_eq!(kept.ending(0), Some(Ending::Dropped(DropCause::TopicMessages)));
        assert_eq!(kept.ending(2), Some(Ending::Acknowledged));
        assert_eq!(kept.ending(3), Some(Ending::Expired));
        assert_eq!(kept.ending(7), None);
    }

    #[test]
    fn the_ledger_records_which_limit_dropped_a_message() {
        let mut kept = Kept::new(10, 3, start());
        kept.0.limits.bytes = NonZeroUsize::new(kept.0.bytes()).unwrap();
        kept.push(3, start());
        assert_eq!(kept.ending(0), Some(Ending::Dropped(DropCause::TopicBytes)));
        assert_eq!(kept.0.accounting().stored.dropped.topic_bytes, 1);
    }

    #[test]
    fn messages_settled_before_a_late_reader_was_known_count_as_dropped() {
        let begin = start();
        let mut kept = Kept::new(10, 4, begin);
        assert!(kept.trim(None, 4, begin + LogLimits::default().floor));
        kept.handle_late_reader(4);
        assert_eq!(kept.0.accounting().stored.acknowledged, 4);
        for from in [2, 3, 1, 1] {
            kept.handle_late_reader(from);
        }
        assert_eq!(kept.0.lost(), &upto(4));
        let tally = kept.0.accounting().stored;
        assert_eq!((tally.acknowledged, tally.dropped.unheard, tally.unaccounted()), (1, 3, 0));
        assert_eq!(kept.ending(1), Some(Ending::Dropped(DropCause::Unheard)));
        assert_eq!(kept.ending(0), Some(Ending::Acknowledged));
    }
}
