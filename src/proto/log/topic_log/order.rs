//! The order of what a topic keeps, which is the same on every node: by [`Time`], and then by origin.
//!
//! A log is in the order of arrival, because its readers keep cursors. But the part that all readers have can be
//! sorted without disturbing any of them, and sweeps do that. Pages, last values and the limits of a history follow
//! the order even before.
//!
//! An entry's `rank` is its sort key, and its `place` is the id under which positions list it. `is_past` means that its
//! origin is retired.

use std::{
    collections::{BTreeMap, btree_map},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::{Duration, Instant},
};

use super::TopicLog;
use crate::{
    id::{Cause, MessageId, NodeId, Seq, SessionId},
    proto::{Entry, Position, Time, log::published_keys::TWINS_WITHIN, wire::marks::OwnKey},
};

/// The bookkeeping with which a log keeps its entries in order.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// The latest time, and when its message was published by this node's clock.
    latest: Option<(Time, Instant)>,
    /// The time after the last message of each origin.
    ends: Position,
    /// True if the log may not be sorted.
    may_be_unsorted: bool,
    /// How many entries of a history have each cause, by the cause's hash.
    causes: BTreeMap<u64, u32>,
    /// How many entries have the same hash as an earlier one.
    repeats: usize,
    pub(super) summary: Summary,
}

/// A position that covers the earliest entries of a log. It answers whether a reader has them, without a search.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The time, as a number in the past, before which all entries are covered.
    pub(super) end: Seq,
    pub(super) position: Position,
}

impl Summary {
    pub(super) fn note(&mut self, entry: &Entry) {
        if entry.time.seq() < self.end {
            self.position.pass(entry.place());
        }
    }
}

impl Order {
    /// Forgets an origin of which no further message will come.
    pub(super) fn forget(&mut self, origin: NodeId) {
        self.ends.forget(origin);
        // Its entries have other places now. Freeing the summaries of all topics at once would take long.
        self.summary.end = Seq::FIRST;
        self.summary.position.clear();
    }

    /// [Preloads](crate::proto::tools::preload) the positions.
    #[inline]
    pub(super) fn preload(&self) {
        self.ends.preload();
        self.summary.position.preload();
    }

    /// Returns the origins that may have entries outside the past.
    pub(super) fn origins(&self) -> impl Iterator<Item = NodeId> {
        self.ends.iter().map(|(origin, _)| origin)
    }

    /// Returns the number in the past after the messages of an origin.
    pub(super) fn end_of(&self, origin: NodeId) -> Seq {
        self.ends.get(origin)
    }

    /// Updates the counts of duplicates for an entry that leaves the log. Entries are duplicates if they have the same
    /// cause: the push or the key that published them. If the log is now empty (`is_last`), resets everything except
    /// the latest time.
    pub(super) fn remove(&mut self, entry: &Entry, is_last: bool) {
        if let Some(cause) = entry.cause().filter(|_| !self.causes.is_empty())
            && let btree_map::Entry::Occupied(mut count) = self.causes.entry(hash(cause))
        {
            *count.get_mut() -= 1;
            match *count.get() {
                0 => drop(count.remove()),
                _ => self.repeats -= 1,
            }
        }
        if is_last {
            *self = Self { latest: self.latest, ..Self::default() };
        }
    }
}

impl TopicLog {
    /// Returns the timestamp for a new message of `node`, whose clock says `since_1970`. It follows the timestamp of
    /// the topic's latest message, even if that message was dropped.
    pub(in crate::proto) fn next_time(
        &self,
        since_1970: Duration,
        node: NodeId,
        now: Instant,
    ) -> Time {
        let (latest, published) = self.order.latest.unwrap_or_else(|| (self.gone.last.time(), now));
        latest.next(now.saturating_duration_since(published), since_1970, node)
    }

    /// Updates the order for an entry that is about to be appended. Gives the entry a new time if it has none, or one
    /// that contradicts the order of its origin.
    ///
    /// Also records the latest time, whether the entry leaves the log unsorted, and whether a history already has an
    /// entry with the same cause (the push or the key that published it).
    pub(super) fn track_order(&mut self, entry: &mut Entry, now: Instant) {
        let origin = entry.id.origin;
        if entry.time == Time::NONE
            || !entry.is_past && entry.time.seq() < self.order.ends.get(origin)
        {
            let latest = self.order.latest.map_or(Time::NONE, |(latest, _)| latest);
            entry.time = latest.next(Duration::ZERO, Duration::ZERO, origin);
        }
        if !entry.is_past {
            self.order.ends.advance(origin, entry.time.seq().next());
        }
        self.order.summary.note(entry);
        if self.order.latest.is_none_or(|(latest, _)| latest < entry.time) {
            self.order.latest = Some((entry.time, now.checked_sub(entry.age).unwrap_or(now)));
        } else {
            self.order.may_be_unsorted |=
                self.entries.back().is_some_and(|(_, last)| last.rank() > entry.rank());
        }
        if let Some(cause) = entry.cause().filter(|_| self.history.messages > 0) {
            let count = self.order.causes.entry(hash(cause)).or_default();
            self.order.repeats += usize::from(*count > 0);
            *count += 1;
        }
    }

    /// Returns whether the log keeps messages of any of these origins, outside its past.
    pub(in crate::proto) fn has_any_of(&self, origins: &[NodeId]) -> bool {
        origins.iter().any(|&origin| self.order.ends.get(origin) > Seq::FIRST)
            && self.iter().any(|entry| origins.contains(&entry.place().origin))
    }

    /// Returns whether a history has any entry with the cause of this one.
    pub(in crate::proto) fn has_cause_of(&self, entry: &Entry) -> bool {
        entry.cause().is_some_and(|cause| self.order.causes.contains_key(&hash(cause)))
    }

    /// Returns whether a history has several entries with the cause of this one.
    pub(in crate::proto) fn is_repeated(&self, entry: &Entry) -> bool {
        let cause = entry.cause().filter(|_| self.order.repeats > 0);
        cause.is_some_and(|cause| self.order.causes.get(&hash(cause)) > Some(&1))
    }

    /// Returns the copy of `entry` that the same push has published for `session`, if the session's position `received`
    /// covers one. Messages with an idempotency key never count here.
    pub(in crate::proto) fn received_copy(
        &self,
        entry: &Entry,
        session: SessionId,
        received: &Position,
    ) -> Option<&Arc<Entry>> {
        if !self.is_repeated(entry) || entry.cause()?.published_key().is_some() {
            return None;
        }
        self.iter().find(|kept| {
            kept.cause == entry.cause && received.covers(kept.place()) && kept.to.include(session)
        })
    }

    /// Returns whether the log may not be sorted.
    pub(super) fn may_be_unsorted(&self) -> bool {
        self.order.may_be_unsorted
    }

    /// Returns whether this is a history that is not known to be sorted.
    pub(in crate::proto) fn is_sort_due(&self) -> bool {
        self.order.may_be_unsorted && self.history.messages > 0
    }

    /// Sorts by time the entries at the front of the log that all readers have read, and returns their number.
    /// Reordering them is safe, because no reader needs them. `read` is the position that all readers have reached, or
    /// `None` if there are no readers.
    pub(in crate::proto) fn sort(&mut self, read: Option<&Position>) -> usize {
        let is_read = |entry: &&Arc<Entry>| read.is_none_or(|read| read.covers(entry.place()));
        let count = self.iter().take_while(is_read).count();
        if self.order.may_be_unsorted {
            self.private.search_from = 0;
            let entries = self.entries.make_contiguous();
            entries[..count].sort_by_key(|(_, entry)| entry.rank());
            self.order.may_be_unsorted = !entries.is_sorted_by_key(|(_, entry)| entry.rank());
        }
        count
    }

    /// Returns the sort key of the earliest entry that fits into the history's limits. Returns `None` if no sort is
    /// due.
    pub(super) fn first_of_history(&self) -> Option<(Time, NodeId)> {
        if !self.is_sort_due() {
            return None;
        }
        let mut bytes = 0;
        let fits = |entry: &&Arc<Entry>| {
            bytes += entry.cost();
            bytes <= self.history.bytes
        };
        let public = self.sorted().into_iter().filter(|entry| entry.counts_in_history());
        let kept = public.rev().take(self.history.messages).take_while(fits);
        kept.last().map(|entry| entry.rank())
    }

    /// Returns the history, the latest message first, without duplicates.
    ///
    /// Messages are duplicates if they have the same cause: the push or the key that published them. Only the earliest
    /// is returned, unless the cause was used again so much later that it counts as new. If this node has emptied a
    /// message as a duplicate, the message is returned with its original payload.
    pub(crate) fn latest_first(&self) -> Box<dyn Iterator<Item = Arc<Entry>> + '_> {
        if !self.order.may_be_unsorted && self.order.repeats == 0 {
            return Box::new(self.iter().rev().map(Entry::with_original_payload));
        }
        // The time of the first message with each cause, and whether this node has emptied all of them so far.
        let mut firsts = BTreeMap::<&Cause, (Time, bool)>::new();
        let mut shown = self.sorted();
        shown.retain(|entry| {
            let is_repeated = |cause: &&Cause| self.order.causes.get(&hash(cause)) > Some(&1);
            let Some(cause) = entry.cause().filter(|_| self.order.repeats > 0).filter(is_repeated)
            else {
                return true;
            };
            let is_emptied = entry.original.is_some();
            if let Some((first, are_emptied)) = firsts.get_mut(cause)
                && (is_emptied || *are_emptied || !is_new_again(cause, first.distance(entry.time)))
            {
                *are_emptied &= is_emptied;
                return false;
            }
            firsts.insert(cause, (entry.time, is_emptied));
            true
        });
        Box::new(shown.into_iter().rev().map(Entry::with_original_payload))
    }

    /// Returns the id under which positions list the topic's latest value for `session`, or `None` if there is none.
    /// If this node has emptied that message as a duplicate, returns the id of the copy that still has recipients.
    pub(in crate::proto) fn last_value(&self, session: SessionId) -> Option<MessageId> {
        if !self.has_last_value {
            return None;
        }
        let is_value = |entry: &Arc<Entry>| entry.counts_in_history() && entry.to.include(session);
        self.latest_first().filter(is_value).find_map(|latest| {
            let is_latest = |entry: &&Arc<Entry>| entry.id == latest.id && !entry.to.are_none();
            let is_duplicate =
                |entry: &&Arc<Entry>| entry.cause == latest.cause && !entry.to.are_none();
            let entry =
                self.iter().rev().find(is_latest).or_else(|| self.iter().rev().find(is_duplicate));
            entry.map(|entry| entry.place())
        })
    }

    fn sorted(&self) -> Vec<&Arc<Entry>> {
        let mut sorted: Vec<_> = self.iter().collect();
        sorted.sort_by_key(|entry| entry.rank());
        sorted
    }
}

/// Returns whether a message counts as new although one with its cause was published `before`. The application may
/// use a key again once the key is forgotten.
fn is_new_again(cause: &Cause, before: Duration) -> bool {
    let is_scheduled = OwnKey::of(cause) == Some(OwnKey::Timer);
    before >= TWINS_WITHIN && cause.published_key().is_some() && !is_scheduled
}

fn hash(cause: &Cause) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(cause)
}
