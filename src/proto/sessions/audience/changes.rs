//! Keeps audiences up to date with the replica.
//!
//! `grace` is how long a person stays in an audience after their last connection.

use std::time::{Duration, Instant};

use super::{AudienceKey, Audiences, Identity, SeenSession};
use crate::{
    id::{SessionId, TopicName},
    proto::{Change, Presence, Replica, SessionRecord, TopicKey, TopicState},
};

impl Audiences {
    /// Returns the key of the audience of a topic, or of the whole cluster. A new one is built from the replica.
    ///
    /// A new audience also gets those who have left within `grace` and may return: each is added and removed again,
    /// which starts the countdown.
    pub(in crate::proto) fn open(
        &mut self,
        topic: Option<&TopicName>,
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) -> AudienceKey {
        let entered = self.enter(topic);
        let key = entered.key;
        if !entered.is_new {
            return key;
        }
        for seen in self.departures.of(topic) {
            let may_return = matches!(seen.identity, Identity::Principal(_))
                || replica.session(seen.session).is_some();
            if may_return {
                self.update_member(key, &seen, now);
                self.remove_member(key, &seen, now);
            }
        }
        let add = |session: &SessionRecord| {
            let seen = seen_session(replica, session, grace, now);
            self.update_member(key, &seen, now);
            self.apply_inherited_grace(key, session, &seen, now);
        };
        match topic.map(|name| replica.topics().by_name(name)) {
            None => replica.sessions().for_each(add),
            Some(Some(topic)) => {
                let staying = topic.members.iter().filter(|(_, member)| member.until.is_none());
                staying.filter_map(|(&id, _)| replica.session(id)).for_each(add);
            }
            Some(None) => {}
        }
        self.merge_due_attributes(replica, now);
        key
    }

    /// Updates the audiences after a change of the replica.
    pub(in crate::proto) fn handle_change(
        &mut self,
        change: &Change,
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) {
        if self.is_empty() {
            return;
        }
        match change {
            Change::AttributesChanged(session)
            | Change::Claimed { session, .. }
            | Change::Detached(session) => {
                let topics = replica.topics_of(*session).to_vec();
                self.update_session_presence(*session, &topics, replica, grace, now);
            }
            Change::MembershipChanged { session, topic } => {
                self.update_session_presence(*session, &[*topic], replica, grace, now);
            }
            Change::Closed { session, topics, .. } => {
                self.remove_closed_session(session, topics, replica, grace, now)
            }
            _ => return,
        }
        self.merge_due_attributes(replica, now);
    }

    /// Takes over the grace periods that a peer reports, each with the milliseconds that it has left. The replica may
    /// get these sessions before or after this call.
    pub(in crate::proto) fn handle_grace_periods(
        &mut self,
        periods: &[(SessionId, u32)],
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) {
        if !self.departures.is_new_node(grace, now) {
            return; // A peer that has noticed a departure late must not bring the person back here.
        }
        for &(session, left_ms) in periods {
            let left = Duration::from_millis(u64::from(left_ms)).min(grace);
            self.departures.inherit(session, now + left);
            if replica.session(session).is_some_and(|record| record.presence != Presence::Attached)
            {
                self.handle_change(&Change::Detached(session), replica, grace, now);
            }
        }
    }

    /// Begins the grace period after a restart again when the node is first ready, because no client could return
    /// before.
    pub(in crate::proto) fn handle_ready(
        &mut self,
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) {
        if self.departures.restart.as_mut().is_some_and(|restart| restart.try_renew(now + grace)) {
            for session in replica.sessions().filter(|record| record.presence != Presence::Attached)
            {
                self.handle_change(&Change::Detached(session.id), replica, grace, now);
            }
        }
    }

    /// Lists the person of a detached session for the rest of its inherited grace period, if it has one. The session
    /// must belong to the audience. A person who stays at least that long anyway is left alone.
    fn apply_inherited_grace(
        &mut self,
        key: AudienceKey,
        session: &SessionRecord,
        seen: &SeenSession,
        now: Instant,
    ) {
        let Some(end) = self.departures.inherited_end(session) else { return };
        let leaves_at = end.min(seen.leaves_at);
        let person = self.get(key).and_then(|audience| audience.people.get(&seen.identity));
        let stays = person.is_some_and(|person| person.leaves_at.is_none_or(|at| at >= leaves_at));
        if seen.is_attached || leaves_at <= now || stays {
            return;
        }
        let before = SeenSession { is_attached: true, leaves_at, ..seen.clone() };
        self.update_member(key, &before, now);
        self.remove_member(key, &before, now);
    }

    /// Updates an audience with a session that belongs to it.
    fn update_member(&mut self, key: AudienceKey, seen: &SeenSession, now: Instant) {
        let is_member = true;
        self.update(key, seen, is_member, now);
    }

    /// Takes a session out of an audience. If it was its person's last one, the grace time begins.
    fn remove_member(&mut self, key: AudienceKey, seen: &SeenSession, now: Instant) {
        let is_member = false;
        self.update(key, seen, is_member, now);
    }

    /// Updates a session in the audiences of the cluster and of `topics`.
    fn update_session_presence(
        &mut self,
        id: SessionId,
        topics: &[TopicKey],
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) {
        let Some(session) = replica.session(id) else { return };
        let seen = seen_session(replica, session, grace, now);
        if let Some(cluster) = self.find(None) {
            self.update_member(cluster, &seen, now);
            self.apply_inherited_grace(cluster, session, &seen, now);
            self.schedule_attribute_rebuild(cluster, &seen, now);
        }
        for topic in topics.iter().filter_map(|&key| replica.topics().try_get(key)) {
            if let Some(key) = self.find(Some(&topic.name)) {
                let is_member = is_in(topic, id);
                self.update(key, &seen, is_member, now);
                if is_member {
                    self.apply_inherited_grace(key, session, &seen, now);
                }
                self.schedule_attribute_rebuild(key, &seen, now);
            }
        }
    }

    /// Removes a closed session from the audiences of the cluster and of `topics`.
    fn remove_closed_session(
        &mut self,
        session: &SessionRecord,
        topics: &[TopicKey],
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) {
        let mut seen = seen_session(replica, session, grace, now);
        if session.holder.principal.is_none() {
            seen.leaves_at = now; // No grace period: no client can return as this session.
        }
        let names = topics.iter().filter_map(|&key| replica.topics().try_get(key));
        for topic in names.map(|topic| Some(&topic.name)).chain([None]) {
            if let Some(key) = self.find(topic) {
                self.remove_member(key, &seen, now);
                self.schedule_attribute_rebuild(key, &seen, now);
            }
        }
    }
}

/// Returns what presence needs to know of a session: whose it is, its attributes, and whether it is connected.
/// `leaves_at` is when its person would stop being present if it went now: after the `grace` period.
pub(super) fn seen_session(
    replica: &Replica,
    session: &SessionRecord,
    grace: Duration,
    now: Instant,
) -> SeenSession {
    let identity = match &session.holder.principal {
        Some(principal) => Identity::Principal(principal.clone()),
        None => Identity::Session(session.id),
    };
    SeenSession {
        session: session.id,
        identity,
        attributes: replica.attributes(session.id).cloned().unwrap_or_default(),
        is_attached: session.presence == Presence::Attached,
        leaves_at: now + grace,
    }
}

/// Returns whether a session is in a topic, and has not left it.
pub(super) fn is_in(topic: &TopicState, session: SessionId) -> bool {
    topic.members.get(&session).is_some_and(|member| member.until.is_none())
}
