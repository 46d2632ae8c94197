//! One topic: its log, and the sessions that read it.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    id::{Seq, SessionId, TopicName},
    proto::{Entry, Membership, Position, SharedMap, Stamp, TopicLog, position::PAST},
};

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
    pub(super) fn new(name: TopicName, log: TopicLog) -> Self {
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
            None => self.members.get_or_insert_with(session, || Arc::new(member)).until.is_some(),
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
