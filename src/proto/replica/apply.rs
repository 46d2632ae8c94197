//! The effect of each operation on the replica.
//!
//! A *stamp* orders decisions about a session: the higher one wins. A member that has left still gets the messages
//! before its `until`. Once it has them, it *departs*: its membership is removed. `changes` queues what the core must
//! react to.

use std::{sync::Arc, time::Instant};

use super::{Change, KnownSession, MAX_EARLY, Replica, maps::MapCheck, people::People};
use crate::{
    id::{Cause, MessageId, NodeId, PushKey, SessionId, TopicName},
    proto::{
        Attribute, Attributes, CloseReason, Closed, Closure, Membership, Op, OpenPush, Position,
        Presence, Recipients, Record, RecordKey, Records, SessionRecord, SessionState, Stamp,
        Threshold, TopicKey, Topics, duties::reader_record::ReaderRecord, maps::Write,
        pushing::outcomes::KeptAnswer, replication::record_key::Merge,
    },
};

impl Replica {
    /// Applies the effect of an operation that is already counted as applied.
    ///
    /// An operation on a session that is not known yet is buffered until the session is. A `Published` operation has no
    /// effect here, because `apply` stores its message.
    pub(in crate::proto) fn fold(&mut self, id: MessageId, op: Op, now: Instant) {
        if let Some(session) = op.concerned()
            && !self.sessions.contains_key(&session)
        {
            self.buffer_early_op(session, id, op);
            return;
        }
        let stamp = |epoch| Stamp::new(epoch, id.origin, id.seq);
        match op {
            Op::SessionClaimed(mut state) => {
                for (_, member) in &mut state.memberships {
                    member.carried = Some(state.session.claim);
                }
                self.apply_claim(state, now);
            }
            Op::AttributeSet { session, name, number, value } => {
                let attribute = Attribute { number, node: id.origin, value };
                self.merge_attributes(session, &Attributes::of(name, attribute));
            }
            Op::SessionReady { session } => {
                if let Some(known) = self.known_mut(session) {
                    known.session.ready = true;
                }
            }
            Op::SessionDetached { session, epoch, why } => {
                if let Some(known) = self.known_mut(session)
                    && (known.session.claim.epoch, known.session.claim.node) == (epoch, id.origin)
                {
                    known.session.presence = Presence::Detached(why);
                    self.changes.push_back(Change::Detached(session));
                }
            }
            Op::SessionClosed { session, owner, reason, knew } => {
                self.apply_close(session, Closed { owner, reason, by: id }, knew, now);
            }
            Op::Departed { session, topic, left } => self.apply_departure(session, topic, left),
            Op::Joined { session, epoch, topic, from, choice } => {
                let member = Membership { choice, ..Membership::new(stamp(epoch), from) };
                self.merge_member(session, &topic, member);
            }
            Op::Left { session, epoch, topic, until } => {
                self.apply_leave(session, &topic, stamp(epoch), until);
            }
            Op::Accepted { session, key, message, facts } => {
                let push = OpenPush { facts, ..OpenPush::new(key, id, message) };
                self.apply_push(session, push, now);
            }
            Op::Handled { session, key, outcome } => {
                self.apply_handled(session, &key, id, now);
                if let Some(outcome) = outcome {
                    self.keep_outcome(session, id, KeptAnswer::new(key, outcome), now);
                }
            }
            Op::OutcomesConfirmed(sessions) => self.apply_confirmed_outcomes(&sessions),
            Op::MapChecked { name, number, write, view } => {
                let write = Write { name, number, by: write };
                self.map_checks.push_back(MapCheck { write, view, since: now });
            }
            Op::MapWritten { name, number, value, call } => {
                let record = Record { number: number.0, by: id, since: now, value };
                self.apply_map_write(&name, record, call, now);
            }
            Op::RecordSet { key, number, value } => {
                self.apply_record_set(key, Record { number, by: id, since: now, value });
            }
            Op::Dismissed(dismissal) => {
                self.changes.push_back(Change::Dismissed { dismissal, by: id.origin });
            }
            Op::Retired { ends } => self.note_retired_elsewhere(&ends),
            Op::Resumed { topic } => self.changes.push_back(Change::Resumed(topic)),
            Op::TopicClosure { topic, turn, is_closed } => {
                self.apply_closure(&topic, Closure::new(turn, id, is_closed));
            }
            Op::Withdrawn { topic, id, from } => self.apply_withdrawal(&topic, id, &from),
            Op::Follows { .. } | Op::Published { .. } | Op::Unknown => {}
        }
    }

    /// Opens an accepted push in its session's inbox, unless it is a duplicate.
    fn apply_push(&mut self, session: SessionId, mut push: OpenPush, now: Instant) {
        push.arrived_at = Some(now);
        self.changes.extend(Change::answer_in(session, &push));
        let key = push.key.clone();
        if let Some(known) = self.known_mut(session)
            && known.inbox.accept(push, now)
        {
            known.outcomes.forget(&key); // The client may use a key again once it is forgotten.
            self.changes.push_back(Change::Pushed { session, key });
        }
    }

    /// Marks a push as handled by the operation `by`. If another node has run the handler and this node owns the
    /// session, queues `Change::RunEnded`, because the session's next push may be waiting for that.
    fn apply_handled(&mut self, session: SessionId, key: &PushKey, by: MessageId, now: Instant) {
        let own = self.origins.own();
        let Some(known) = self.known_mut(session) else { return };
        known.inbox.finish(key, by, now);
        if by.origin != own && known.session.claim.node == own {
            self.changes.push_back(Change::RunEnded(session));
        }
    }

    /// Applies an operation that sets a record. Of the decisions, only a recheck has no operation of its own.
    fn apply_record_set(&mut self, key: RecordKey, record: Record) {
        if let RecordKey::Recheck(recheck) = &key {
            self.changes.push_back(Change::Rechecked(recheck.clone()));
        }
        self.apply_record(key, record);
    }

    /// Merges a version of a record by the rules of its kind, and queues a change if the record has changed.
    pub(in crate::proto) fn apply_record(&mut self, key: RecordKey, record: Record) {
        #[cfg(feature = "tables")]
        if let (RecordKey::TableMark, Some(value)) = (&key, &record.value) {
            self.note_table_mark(value);
        }
        let merged = match key.kind().rules().merge {
            Merge::HigherRank => None,
            Merge::HigherRankWithProgress => ReaderRecord::merged(&key, &record, self),
        };
        let is_set = self.records.try_merge(&key, record);
        let is_amended = merged.is_some_and(|value| self.records.try_amend(&key, &value));
        if is_set || is_amended {
            self.changes.push_back(Change::RecordSet(key));
        }
    }

    pub(super) fn apply_closure(&mut self, topic: &TopicName, closure: Closure) {
        let is_changed = !topic.is_private() && self.closures.try_merge(topic, closure);
        if is_changed && closure.is_closed {
            self.changes.push_back(Change::TopicClosed);
        }
    }

    /// Adds or updates a claimed session unless it is closed, and applies the operations that arrived before it.
    pub(super) fn apply_claim(&mut self, state: SessionState, now: Instant) {
        let id = state.session.id;
        if !self.tombstones.contains_key(&id) {
            self.upsert(state);
            self.apply_early_ops(id, now);
        }
    }

    /// Returns the topics that a session is in, or was in at its end, except for its own and that of its path.
    pub fn further_topics(&self, id: SessionId) -> Vec<TopicName> {
        let Some(known) = self.sessions.get(&id) else {
            return self
                .tombstones
                .get(&id)
                .map(|closed| closed.topics.to_vec())
                .unwrap_or_default();
        };
        let topics = known.topics.iter().map(|&key| self.topics.get(key));
        let open = topics
            .filter(|topic| topic.members.get(&id).is_some_and(|member| member.until.is_none()));
        let is_other_topic =
            |name: &&TopicName| !name.is_private() && name.as_str() != &*known.session.path;
        open.map(|topic| &topic.name).filter(is_other_topic).cloned().collect()
    }

    /// Returns the channels that a session has, or had at its end.
    pub(crate) fn channels_of(&self, id: SessionId) -> Vec<TopicName> {
        if let Some(closed) = self.tombstones.get(&id) {
            return closed.channels.to_vec();
        }
        let topics = self.topics_of(id).iter().map(|&key| self.topics.get(key));
        let channels =
            topics.filter(|topic| topic.members.get(&id).is_some_and(|member| member.is_channel()));
        channels.map(|topic| topic.name.clone()).collect()
    }

    /// Keeps an operation on a session that is not known yet. For example, a handler on a node that
    /// does not own the session may have let it join a topic.
    ///
    /// For a closed session, the operation is dropped, except that its tombstone still records a handled push.
    fn buffer_early_op(&mut self, session: SessionId, id: MessageId, op: Op) {
        if !self.tombstones.contains_key(&session) {
            self.early_ops.push_back((session, id, op));
            if Threshold::EarlyOperations.is_crossed_if(self.early_ops.len() > MAX_EARLY) {
                self.early_ops.pop_front();
            }
        } else if let Op::Handled { key, .. } = op {
            self.note_handled_later(session, key);
        }
    }

    /// Records that a session has left `topic`, and still gets the messages before `until`.
    ///
    /// There may be no membership, because another node has removed it after an earlier leave. Then the session has
    /// received everything, so the new membership counts as acknowledged up to `until`.
    pub(super) fn apply_leave(
        &mut self,
        id: SessionId,
        topic: &TopicName,
        stamp: Stamp,
        until: Position,
    ) {
        let member = self.membership(id, topic);
        let acknowledged = member.map_or_else(|| until.clone(), |here| here.acknowledged.clone());
        let left = Membership { until: Some(until), ..Membership::new(stamp, acknowledged) };
        self.merge_member(id, topic, left);
    }

    /// Removes a membership that is not newer than the leave `left`, and remembers the departure.
    pub(super) fn apply_departure(&mut self, session: SessionId, topic: TopicName, left: Stamp) {
        if let Some(key) = self.topics.find(&topic)
            && let Some(member) = self.topics.get(key).members.get(&session)
            && member.stamp <= left
        {
            self.remove_member(session, key);
        }
        if let Some(known) = self.known_mut(session) {
            known.depart(topic, left);
        }
    }

    /// Adds a session, or merges `state` into the known one.
    ///
    /// The later claim decides which node owns the session. Attributes, departures and memberships are merged. A
    /// membership that this node has already seen and removed is not added again. If a direct message arrived before
    /// the session, the session now joins its private topic.
    pub(super) fn upsert(&mut self, state: SessionState) {
        let SessionState { mut session, memberships, departed, attributes } = state;
        let id = session.id;
        let is_new = !self.sessions.contains_key(&id);
        if is_new {
            self.people.insert(session.holder.principal.as_ref(), id);
        }
        let new = || Arc::new(KnownSession::new(session.clone()));
        let known = Arc::make_mut(self.sessions.get_or_insert_with(id, new));
        // These claims are the user's data from the sign-in, not ownership. Whichever record wins must keep them.
        if let (Some(here), Some(incoming)) =
            (&mut known.session.holder.principal, &mut session.holder.principal)
        {
            incoming.inherit_claims(here);
            here.inherit_claims(incoming);
        }
        // `Handler::ready` runs once for a session, so the flag stays set even if the winning record lacks it.
        let ready = known.session.ready || session.ready;
        let before = known.session.claim;
        // The same owner reports that the client's connection has ended.
        if session.claim == before && session.presence != Presence::Attached {
            known.session.presence = session.presence;
            self.changes.push_back(Change::Detached(id));
        }
        if session.claim != before {
            known.inbox.note_former_owner(session.claim.min(before).node);
        }
        if session.claim > before {
            known.session = session;
        }
        known.session.ready = ready;
        let claim = known.session.claim;
        if is_new || claim > before {
            let lost = (!is_new).then_some(before.node);
            self.change_owner(lost, Some(claim.node));
            self.changes.push_back(Change::Claimed { session: id, lost });
        }
        self.merge_attributes(id, &attributes);
        for (topic, left) in departed {
            self.apply_departure(id, topic, left);
        }
        for (topic, member) in memberships {
            // No session leaves its private topic, and the first message there may arrive before
            // the session is known.
            let is_here = self.membership(id, &topic).is_some() || topic.is_private();
            if is_new || is_here || !member.stamp.is_known_at(&self.known) {
                self.merge_member(id, &topic, member);
            }
        }
        if let Some(at) = self.early_messages.iter().position(|&(early, _)| early == id)
            && let Some((_, first)) = self.early_messages.remove(at)
        {
            let private = self.topics.open(&TopicName::private(id));
            self.join_private(id, private, first);
        }
    }

    /// Merges attributes into those of a session, and reports a change if there is one.
    fn merge_attributes(&mut self, session: SessionId, attributes: &Attributes) {
        self.last_attribute_number = self.last_attribute_number.max(attributes.last_number());
        if !attributes.is_empty()
            && let Some(known) = self.known_mut(session)
            && known.attributes.merge(attributes)
        {
            self.changes.push_back(Change::AttributesChanged(session));
        }
    }

    /// Adds a membership or merges it into the known one, unless the session is closed or has departed since.
    ///
    /// The membership's positions are first converted for this node's log. Queues a change for the membership, and
    /// another if it has become, or ceased to be, a channel.
    pub(super) fn merge_member(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        mut member: Membership,
    ) {
        self.translate_in(topic, &mut member.acknowledged);
        if let Some(until) = &mut member.until {
            self.translate_in(topic, until);
        }
        let Some(known) = self.sessions.get_mut(&session).map(Arc::make_mut) else {
            return; // The session is closed: its owner had claimed it before the join.
        };
        if known.departed.iter().any(|(left, stamp)| left == topic && member.stamp <= *stamp) {
            return; // The membership has ended since.
        }
        let key = self.topics.open(topic);
        if !self.topics.get(key).members.contains_key(&session) {
            known.topics.push(key);
            let is_here = known.session.claim.node == self.origins.own();
            self.topics.note_late_reader(key, &member.acknowledged, is_here);
        }
        let is_channel = |topics: &Topics| {
            topics.get(key).members.get(&session).is_some_and(|member| member.is_channel())
        };
        let (was_channel, by) = (is_channel(&self.topics), member.stamp.node);
        self.topics.get_mut(key).admit(session, member);
        if is_channel(&self.topics) != was_channel {
            let topic = topic.clone();
            self.changes.push_back(Change::ChannelChanged {
                session,
                topic,
                is_open: !was_channel,
                by,
            });
        }
        self.changes.push_back(Change::MembershipChanged { session, topic: key });
    }

    pub(super) fn remove_member(&mut self, session: SessionId, topic: TopicKey) {
        self.topics.get_mut(topic).dismiss(session);
        if let Some(known) = self.known_mut(session) {
            known.topics.retain(|&key| key != topic);
        }
        self.changes.push_back(Change::MembershipChanged { session, topic });
    }

    /// Applies the operations on a session that arrived before the session was known.
    fn apply_early_ops(&mut self, session: SessionId, now: Instant) {
        let early = std::mem::take(&mut self.early_ops);
        for (concerned, id, op) in early {
            if concerned == session {
                self.fold(id, op, now)
            } else {
                self.early_ops.push_back((concerned, id, op))
            }
        }
    }

    /// Removes a session. `owner` is the node that notifies its handler; by default, that is the
    /// owner of the session.
    pub(super) fn remove_session(
        &mut self,
        id: SessionId,
        owner: Option<NodeId>,
        reason: CloseReason,
    ) {
        let Some(known) = self.sessions.remove(&id) else {
            return;
        };
        self.deferred_closes.remove(&id);
        let KnownSession { session, topics, .. } = Arc::unwrap_or_clone(known);
        for &key in &topics {
            if let CloseReason::Abandoned(_) = reason {
                self.topics.note_missed(key, id);
            }
            self.topics.get_mut(key).dismiss(id);
        }
        self.people.remove(session.holder.principal.as_ref(), id);
        let next_owner = None;
        self.change_owner(Some(session.claim.node), next_owner);
        let owner = owner.unwrap_or(session.claim.node);
        self.changes.push_back(Change::Closed { session, owner, reason, topics });
    }

    /// Takes a message back from the sessions in `from`: now if it is kept, otherwise when it arrives.
    pub(super) fn apply_withdrawal(&mut self, topic: &TopicName, id: MessageId, from: &Recipients) {
        self.withdrawals.learn(topic, id, from);
        if let Some(key) = self.topics.find(topic) {
            self.withdraw(key, id, from);
        }
    }

    /// Applies an earlier withdrawal of a message that has just arrived.
    pub(super) fn apply_early_withdrawal(&mut self, topic: TopicKey, id: MessageId) {
        let name = &self.topics.get(topic).name;
        if let Some(from) = self.withdrawals.of(name, id).cloned() {
            self.withdraw(topic, id, &from);
        }
    }

    /// Returns the recent withdrawals, and those of messages that are still kept.
    pub fn withdrawn(&self) -> impl Iterator<Item = (&TopicName, MessageId, &Recipients)> {
        let kept = self.topics.iter().flat_map(|(_, topic)| {
            topic.log.withdrawn().map(move |(id, from)| (&topic.name, id, from))
        });
        let is_old = |&(topic, id, _): &(_, _, _)| self.withdrawals.of(topic, id).is_none();
        self.withdrawals.iter().chain(kept.filter(is_old))
    }

    /// Returns whether a message was taken back from a session, if the message is kept or the
    /// withdrawal is recent.
    pub fn is_withdrawn_from(&self, topic: &TopicName, id: MessageId, session: SessionId) -> bool {
        let log = self.topics.by_name(topic).map(|topic| &topic.log);
        self.withdrawals.of(topic, id).is_some_and(|from| from.include(session))
            || log.is_some_and(|log| log.is_withdrawn_from(id, session))
    }

    /// Takes a kept message back from the sessions in `from`.
    fn withdraw(&mut self, topic: TopicKey, id: MessageId, from: &Recipients) {
        if self.topics.withdraw(topic, id, from) {
            self.changes.push_back(Change::Withdrawn { topic, id });
        }
    }

    /// Returns the attributes of a session, also if it was closed recently.
    pub fn attributes(&self, session: SessionId) -> Option<&Attributes> {
        let known = self.sessions.get(&session).map(|known| &known.attributes);
        known.or_else(|| self.tombstones.get(&session).map(|tombstone| &tombstone.attributes))
    }

    /// Returns a session, also if it was closed recently.
    pub fn session_or_closed(&self, id: SessionId) -> Option<&SessionRecord> {
        self.session(id).or_else(|| self.tombstones.get(&id)?.session.as_ref())
    }

    /// Returns the sessions by principal.
    pub(in crate::proto) fn people(&self) -> &People {
        &self.people
    }

    /// Returns the version number for an attribute that is set now.
    pub fn next_attribute(&self) -> u64 {
        self.last_attribute_number.saturating_add(1)
    }

    /// Returns the records.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Returns the message that was already published in a topic for this cause. If the cause is a
    /// push, the message is remembered until the handler has returned.
    pub fn effect(&self, topic: &TopicName, cause: &Cause, now: Instant) -> Option<MessageId> {
        match cause.published_key() {
            Some(key) => self.keys.get(topic, key, now),
            None => self.inbox(cause.session)?.effect(cause),
        }
    }
}
