//! The past of a topic: the messages that it keeps of origins that are retired.
//!
//! A position cannot name every node that has ever run. So when an origin is retired, its messages move to the
//! made-up origin [`PAST`], in which their numbers are their times. They keep their ids.
//!
//! Nodes retire an origin at different moments, and tokens outlast that. So a position from elsewhere is
//! [translated](TopicLog::translate) for the log that it is used in.
//!
//! `gone` records up to where the log has dropped messages. An entry's `place` is the id under which positions list it.
//!
//! # Invariants
//!
//! 1. A position with the number `t` for `PAST` also has each earlier message of the dead origins that it does not
//!    name.
//! 2. Messages move to the past only once all sessions and this node's subscriptions have them, and all earlier ones.
//!    Without a history, they also wait for the exclusive subscriptions of other nodes.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use super::{TopicLog, order::Summary};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        Entry, Position, log::last_dropped::LastDropped, position::PAST, replica::Origins,
        tools::preload,
    },
};

impl TopicLog {
    /// Returns the number in [`PAST`] of a reader that has everything.
    pub(crate) fn past_end(&self) -> Seq {
        self.past_end.max(self.gone.past_end())
    }

    /// Caches a position that covers all entries up to the last message of `origins`, the nodes that are about to be
    /// retired. With it, [`is_surely_read`](Self::is_surely_read) needs no scan. Returns how many entries were scanned:
    /// zero if the cache was sufficient.
    pub(in crate::proto) fn summarize(&mut self, origins: &[NodeId]) -> usize {
        let end = self.end_of_all(origins);
        if end <= self.order.summary.end {
            return 0;
        }
        let mut summary = Summary { end, position: Position::new() };
        for entry in self.iter() {
            summary.note(entry);
        }
        self.order.summary = summary;
        self.len()
    }

    /// Returns true if all readers certainly have the messages of `origins`, and all earlier ones. `read` returns the
    /// position that all readers have reached, or `None` if there are no readers.
    ///
    /// This is a quick form of [`needed_origins`](Self::needed_origins) that uses only the cached summary. So false
    /// means "unknown".
    pub(in crate::proto) fn is_surely_read(
        &self,
        origins: &[NodeId],
        read: impl FnOnce() -> Option<Position>,
    ) -> bool {
        let end = self.end_of_all(origins);
        if end == Seq::FIRST {
            return true;
        }
        let summary = &self.order.summary;
        end <= summary.end
            && !self.may_be_unsorted()
            && read().is_none_or(|read| read.includes(&summary.position))
    }

    /// Returns the number in the past after the messages of these origins.
    fn end_of_all(&self, origins: &[NodeId]) -> Seq {
        origins.iter().map(|&origin| self.order.end_of(origin)).max().unwrap_or_default()
    }

    /// Returns the nodes that cannot be retired yet: those with a message that is no older than the earliest unread
    /// one. `read` is the position that all readers have reached, or `None` if there are no readers.
    pub(in crate::proto) fn needed_origins(&mut self, read: Option<&Position>) -> Vec<NodeId> {
        let read_count = self.sort(read);
        let first_unread = self.iter().skip(read_count).map(|entry| entry.time).min();
        let later =
            self.iter().filter(|entry| first_unread.is_some_and(|first| entry.time >= first));
        let mut origins: Vec<_> = later.map(|entry| entry.place().origin).collect();
        origins.sort_unstable();
        origins.dedup();
        origins
    }

    /// Returns the other nodes whose kept or lost messages are so early that retiring `origin` would hide them.
    ///
    /// The retirement advances the `PAST` entry of positions beyond the times of the messages of `origin`. That entry
    /// also covers the earlier messages of each dead node that a position does not name.
    pub(in crate::proto) fn origins_before(&self, origin: NodeId) -> BTreeSet<NodeId> {
        let Some(hidden_times) = self.times_passed_by(origin) else { return BTreeSet::new() };
        let kept = self.iter().map(|entry| (entry.id, entry.time));
        let kept =
            kept.take_while(|(_, time)| time.seq() < hidden_times.end || self.may_be_unsorted());
        let lost = self.gone.last.iter().filter(|&(id, _)| self.lost().get(id.origin) > Seq::FIRST);
        let earlier = kept.chain(lost).filter(|(_, time)| hidden_times.contains(&time.seq()));
        earlier.map(|(id, _)| id.origin).filter(|&other| other != origin).collect()
    }

    /// Returns a superset of [`origins_before`](Self::origins_before), without scanning the entries.
    pub(in crate::proto) fn possibly_earlier_origins(
        &self,
        origin: NodeId,
    ) -> impl Iterator<Item = NodeId> {
        let passes_any = self.times_passed_by(origin).is_some();
        let lost = self.lost().iter().map(|(other, _)| other);
        self.order.origins().chain(lost).filter(move |&other| passes_any && other != origin)
    }

    /// Returns whether the retirement of `origin` would forget lost messages, or let the past grow.
    pub(in crate::proto) fn is_changed_by(&self, origin: NodeId) -> bool {
        self.lost().get(origin) > Seq::FIRST || self.times_passed_by(origin).is_some()
    }

    /// Returns whether a position covers all lost messages, and names each origin with messages outside the past.
    pub(in crate::proto) fn is_known_to(&self, position: &Position) -> bool {
        position.includes(self.lost())
            && self.order.origins().all(|origin| position.get(origin) > Seq::FIRST)
    }

    /// Returns the times that the past of a history would pass at the retirement of `origin`, if there are any.
    fn times_passed_by(&self, origin: NodeId) -> Option<Range<Seq>> {
        if self.history.messages == 0 {
            return None;
        }
        let end = self.gone.last.end_of(origin).max(self.order.end_of(origin));
        Some(self.past_end()..end).filter(|passed| !passed.is_empty())
    }

    /// [Preloads](preload) the positions that a retirement reads.
    #[inline]
    pub(in crate::proto) fn preload_positions(&self) {
        self.order.preload();
        self.gone.settled.preload();
        preload::touch(self.gone.last.time());
    }

    /// [Loads into the processor's cache](preload) the first entries, which the retirement of the nodes `origins` is
    /// about to read. Does nothing if the log has no messages of those nodes.
    pub(in crate::proto) fn preload_entries(&self, origins: &[NodeId]) {
        if origins.iter().any(|&origin| self.order.end_of(origin) > Seq::FIRST) {
            for entry in self.iter().take(preload::PER_ITEM) {
                preload::touch(Arc::strong_count(entry));
                preload::touch(entry.is_past);
            }
        }
    }

    /// Retires the dead nodes `origins` in this log. Their kept messages move to the pseudo-origin [`PAST`], where a
    /// message's number is its time. All other records of these nodes are removed.
    ///
    /// Returns the number to which each reader's `PAST` entry must advance, so that it covers what the reader had.
    ///
    /// A history that has dropped messages of these nodes records that under `PAST` too, so that a reader from before
    /// its first kept message still gets a gap.
    pub(in crate::proto) fn retire(&mut self, origins: &[NodeId]) -> Seq {
        let mut reached = Seq::FIRST;
        let has_any = self.end_of_all(origins) > Seq::FIRST;
        for (_, entry) in self.entries.iter_mut().take_while(|_| has_any) {
            if origins.contains(&entry.place().origin) {
                Arc::make_mut(entry).is_past = true;
                reached = reached.max(entry.time.seq().next());
            }
        }
        self.past_end = self.past_end.max(reached);
        self.newest.advance(PAST, reached);
        if origins.iter().any(|&origin| self.gone.has_dropped_any_of(origin))
            && self.history.messages > 0
            && let Some(first) = self.iter().map(|entry| entry.time).min()
        {
            // A reader from before the first message must still get its gap.
            let before = if self.past_end > first.seq() { first.seq() } else { Seq::new(1) };
            if self.gone.settled.advance(PAST, before) {
                reached = reached.max(before);
            }
        }
        for &origin in origins {
            reached = reached.max(self.gone.last.end_of(origin));
            self.gone.forget(origin);
            self.order.forget(origin);
            self.newest.forget(origin);
            if let Some(removed) = &mut self.private.removed {
                removed.forget(origin);
            }
        }
        reached
    }

    /// Returns whether the log has a message in its past.
    pub(in crate::proto) fn has_in_past(&self, entry: &Entry) -> bool {
        let is_found =
            || self.entries.binary_search_by_key(&entry.rank(), |(_, kept)| kept.rank()).is_ok();
        entry.time.seq() < self.past_end
            && (is_found() || self.may_be_unsorted() && self.find(entry.id).is_some())
    }

    /// Returns the id under which positions list the message `id`. That is `id` itself, unless the log keeps the
    /// message and its origin is retired. Then it is the message's number in the pseudo-origin `PAST`.
    pub(in crate::proto) fn place_of(&self, id: MessageId) -> MessageId {
        let has_past = self.past_end > Seq::FIRST;
        let may_be_past = |entry: &&Arc<Entry>| {
            entry.time.seq() < self.past_end || has_past && self.may_be_unsorted()
        };
        let found = self.iter().take_while(may_be_past).find(|entry| entry.id == id);
        found.map_or(id, |entry| entry.place())
    }

    /// Adjusts a position from another node or an earlier time, so that it covers the same messages in this log. Where
    /// that is not possible, the position covers fewer.
    ///
    /// Positions differ because nodes retire a dead origin at different moments. Before that, a position names the
    /// origin. Afterwards, it covers the origin's messages by their times, in its entry for the pseudo-origin `PAST`.
    ///
    /// There are two steps. First, dead origins that only the position's maker had retired are added to it by name.
    /// Then its `PAST` entry is moved, so that it covers what it had of the origins that only this node has retired.
    pub(in crate::proto) fn translate(&self, position: &mut Position, origins: &Origins) {
        let past = position.get(PAST);
        // Without a history, messages move to the past only once all readers have them.
        if self.history.messages == 0 || past.max(self.past_end()) == Seq::FIRST {
            position.advance(PAST, self.past_end());
            return;
        }
        let named = position.clone();
        let is_named = |entry: &Entry| named.get(entry.id.origin) > Seq::FIRST;
        // The other node has retired these origins, and this one has not yet.
        let may_be_earlier = |entry: &&Arc<Entry>| {
            entry.time.seq() < past || past > Seq::FIRST && self.may_be_unsorted()
        };
        for entry in self.iter().take_while(may_be_earlier) {
            let origin = entry.id.origin;
            if entry.time.seq() < past
                && !entry.is_past
                && !is_named(entry)
                && !origins.is_alive(origin)
            {
                position.advance(origin, entry.id.seq.next());
            }
        }
        self.gone.translate(position, origins);
        // This node has retired origins that the other one had not.
        if past >= self.past_end() && named.iter().all(|(origin, _)| !origins.is_retired(origin)) {
            return;
        }
        let has =
            |entry: &Entry| position.covers(if is_named(entry) { entry.id } else { entry.place() });
        let uncovered =
            self.iter().filter(|entry| !has(entry) && (entry.is_past || !is_named(entry)));
        let until = uncovered.map(|entry| entry.time.seq()).min().unwrap_or(Seq::new(u64::MAX));
        // A reader without the first message may lack some that are gone, too.
        let covers_dropped =
            self.gone.last.latest().and_then(|last| LastDropped::is_covered(last, position))
                == Some(true)
                || self.iter().min_by_key(|entry| entry.rank()).is_none_or(|first| has(first));
        if covers_dropped {
            position.advance(PAST, until.min(self.past_end()));
        }
        // The time of a message may be earlier than its origin's clock should have made it.
        let early =
            self.iter().filter(|entry| entry.is_past && is_named(entry) && !named.covers(entry.id));
        early.for_each(|entry| position.retreat(entry.place()));
    }
}
