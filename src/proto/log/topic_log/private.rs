//! The private messages of a history: those that are only for named sessions.
//!
//! They use only the room that the messages for everybody leave. Beyond that they go first, also from the middle of
//! the log. One that its recipients have is *removed*: unlike a drop, that gives no other reader a gap.
//! Entries that stand for gaps share that room, but stay until the log needs it. So do the latest notices of a state.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use super::TopicLog;
use crate::{
    id::{MessageId, NodeId, SessionId},
    proto::{Ending, Entry, Membership, Position, Recipients, SharedMap, explain::ledger::Ledger},
};

/// How many recipients of removed messages a log remembers. At the limit, the earliest is forgotten.
const MAX_RECIPIENTS: usize = 64;

/// The part of a log that its private messages take.
#[derive(Debug, Default)]
pub(super) struct PrivateShare {
    messages: usize,
    bytes: usize,
    /// No private message has a lower index.
    pub(super) search_from: usize,
    pub(super) removed: Option<Box<Removed>>,
}

impl PrivateShare {
    /// Counts the entry that is now at `index`.
    pub(super) fn add(&mut self, index: usize, entry: &Entry) {
        if !entry.counts_in_history() {
            self.messages += 1;
            self.bytes += entry.cost();
            self.search_from = self.search_from.min(index);
        }
    }

    /// Stops counting the entry that was at `index`.
    pub(super) fn subtract(&mut self, index: usize, entry: &Entry) {
        self.search_from -= usize::from(index < self.search_from);
        if !entry.counts_in_history() {
            self.messages -= 1;
            self.bytes -= entry.cost();
        }
    }
}

/// What a log remembers of the private messages that it has removed.
#[derive(Debug, Default)]
pub(in crate::proto) struct Removed {
    /// Covers all of them. Readers must pass them too, because other nodes may still keep them.
    pub(in crate::proto) end: Position,
    /// The last message of each origin for the latest recipients.
    latest: VecDeque<Recipient>,
}

#[derive(Debug)]
struct Recipient {
    session: SessionId,
    place: MessageId,
    /// False if this node did not know the session as a reader of the topic.
    was_member: bool,
}

impl Removed {
    /// Forgets an origin that is retired.
    pub(super) fn forget(&mut self, origin: NodeId) {
        self.end.forget(origin);
        self.latest.retain(|recipient| recipient.place.origin != origin);
    }

    /// Returns the position after the messages for a session.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn end_for(&self, session: SessionId) -> Position {
        self.end_where(|recipient| recipient.session == session)
    }

    /// Returns the position after the messages for sessions that this node did not know as readers.
    pub(in crate::proto) fn end_for_strangers(&self) -> Position {
        self.end_where(|recipient| !recipient.was_member)
    }

    fn add(&mut self, new: Recipient) {
        self.latest.retain(|old| {
            old.session != new.session
                || old.place.origin != new.place.origin
                || old.place.seq > new.place.seq
        });
        if self.latest.len() == MAX_RECIPIENTS {
            self.latest.pop_front();
        }
        self.latest.push_back(new);
    }

    fn end_where(&self, is_wanted: impl Fn(&&Recipient) -> bool) -> Position {
        let mut end = Position::new();
        for recipient in self.latest.iter().filter(is_wanted) {
            end.pass(recipient.place);
        }
        end
    }
}

impl TopicLog {
    /// Removes private messages, the oldest first, while the log exceeds its history. The rules are those of
    /// [`trim`](Self::trim), except that a message waits only for its recipients among the `members`.
    pub(in crate::proto) fn trim_private(
        &mut self,
        members: &SharedMap<SessionId, Arc<Membership>>,
        stable: &Position,
        now: Instant,
        ledger: &mut Ledger,
    ) {
        let Some(mut index) = self.oldest_private() else { return };
        self.private.search_from = index;
        while (self.len() > self.history.messages || self.bytes > self.history.bytes)
            && let Some((stored, entry)) = self.entries.get(index)
            && let age = now.saturating_duration_since(*stored)
            && self.may_drop_at(age)
        {
            let place = entry.place();
            // A member that is leaving may join again, and then continues where it was.
            let lacks = |session| {
                members.get(session).is_some_and(|member| !member.acknowledged.covers(place))
            };
            let is_awaited = entry.private_recipients().iter().any(lacks);
            let is_overdue = age >= self.limits.unread_for;
            let is_done = !is_awaited && (entry.is_past || stable.covers(entry.id));
            if !entry.is_private() || !(is_done || is_overdue) {
                index += 1;
            } else if is_awaited {
                self.lose_at(index, Ending::Expired, ledger);
            } else {
                self.remove_private(index, |session| members.contains_key(session), ledger);
            }
        }
    }

    /// Removes the notices of a shared state that all sessions and nodes have, if a later one replaces them.
    pub(in crate::proto) fn trim_notices(
        &mut self,
        settled: Option<&Position>,
        stable: &Position,
        ledger: &mut Ledger,
    ) {
        let Some(first) = self.has_state.then(|| self.oldest_private()).flatten() else { return };
        let mut later = None;
        for index in (first..self.len()).rev() {
            let (_, entry) = &self.entries[index];
            let is_replaced = entry.notice.is_some() && entry.notice <= later;
            later = later.max(entry.notice.filter(|_| entry.to == Recipients::Everyone));
            if is_replaced
                && settled.is_none_or(|settled| settled.covers(entry.place()))
                && (entry.is_past || stable.covers(entry.id))
            {
                self.remove_private(index, |_| true, ledger);
            }
        }
    }

    /// Handles a session that reads from `from` on, and that this node learns of only now. The messages that were
    /// removed without waiting for it now count as lost, so it gets a gap.
    pub(in crate::proto) fn handle_late_recipient(&mut self, session: SessionId, from: &Position) {
        let Some(removed) = self.removed() else { return };
        let missed = removed.end_where(|recipient| {
            recipient.session == session && !recipient.was_member && !from.covers(recipient.place)
        });
        self.gone.lost.merge(&missed);
    }

    /// Returns the entries of a history that stand for gaps.
    pub(in crate::proto) fn gaps(&self) -> impl Iterator<Item = &Arc<Entry>> {
        let first = self.oldest_private().unwrap_or_else(|| self.len());
        self.entries.range(first..).map(|(_, entry)| entry).filter(|entry| entry.is_gap())
    }

    /// Returns what is remembered of removed private messages, if there were any.
    pub(in crate::proto) fn removed(&self) -> Option<&Removed> {
        self.private.removed.as_deref()
    }

    /// Removes the private message at `index`, for which no member waits.
    pub(super) fn remove_private(
        &mut self,
        index: usize,
        is_member: impl Fn(&SessionId) -> bool,
        ledger: &mut Ledger,
    ) {
        let Some((entry, _)) = self.end_at(index, Ending::Acknowledged, ledger) else { return };
        let removed = self.private.removed.get_or_insert_default();
        removed.end.pass(entry.place());
        for &session in entry.private_recipients() {
            let was_member = is_member(&session);
            removed.add(Recipient { session, place: entry.place(), was_member });
        }
        ledger.discard(entry);
    }

    /// Returns the index of the private message that must go before the oldest message, if there is one.
    pub(super) fn first_to_yield(&self) -> Option<usize> {
        if self.is_public_within_history() { self.oldest_private() } else { None }
    }

    /// Returns whether the messages for everybody fit into the history, by their number and size.
    pub(super) fn is_public_within_history(&self) -> bool {
        self.history.messages > 0
            && self.len() - self.private.messages <= self.history.messages
            && self.bytes - self.private.bytes <= self.history.bytes
    }

    /// Returns whether a message of this age need not wait for joins that are still on their way.
    pub(super) fn may_drop_at(&self, age: Duration) -> bool {
        age >= self.limits.floor.min(self.limits.unread_for) || self.is_crowded()
    }

    /// Returns the index of the oldest private message. `None` without a history, where all messages are alike.
    fn oldest_private(&self) -> Option<usize> {
        if self.history.messages == 0 || self.private.messages == 0 {
            return None;
        }
        (self.private.search_from..self.len())
            .find(|&index| !self.entries[index].1.counts_in_history())
    }
}
