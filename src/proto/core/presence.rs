//! Presence: keeps [audiences](crate::proto::Audience) up to date with the replica.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Core, Refused};
use crate::{
    id::{Principal, SessionId, TopicName},
    proto::{
        Audience, AudienceKey, Change, Detachment, Op, Person, Presence, Replica, SessionRecord,
        TopicKey, TopicState,
        audience::{Identity, SeenSession},
    },
};

impl Core {
    /// Returns the key of the audience of a topic, or of the whole cluster, to be used until
    /// [`leave_audience`](Self::leave_audience). The first caller waits until it is built from the replica.
    pub fn enter_audience(&mut self, topic: Option<&TopicName>, now: Instant) -> AudienceKey {
        let (key, is_new) = self.audiences.enter(topic);
        if !is_new {
            return key;
        }
        let add = |session: &SessionRecord| {
            let seen = see(&self.replica, session, self.limits.presence_grace, now);
            self.audiences.update(key, &seen, true, now);
        };
        match topic.map(|name| self.replica.topics().by_name(name)) {
            None => self.replica.sessions().for_each(add),
            Some(Some(topic)) => {
                let staying = topic.members.iter().filter(|(_, member)| member.until.is_none());
                staying.filter_map(|(&id, _)| self.replica.session(id)).for_each(add);
            }
            Some(None) => {}
        }
        key
    }

    /// Releases one reference to an audience or a presence watch. Returns whether it was the last.
    pub fn leave_audience(&mut self, key: AudienceKey, now: Instant) -> bool {
        self.audiences.leave(key, now)
    }

    /// Watches some principals in a topic, or in the whole cluster, until
    /// [`leave_audience`](Self::leave_audience).
    pub fn watch_people(
        &mut self,
        topic: Option<&TopicName>,
        people: BTreeSet<Principal>,
        now: Instant,
    ) -> AudienceKey {
        let audience = self.enter_audience(topic, now);
        self.audiences.watch(audience, people)
    }

    /// Returns the watched principals that are present, without their sessions.
    pub fn watched(&self, key: AudienceKey) -> Vec<Person> {
        self.audiences.watched(key)
    }

    /// Returns the watched principals that may have come or gone since the last call, and whether each is
    /// present. The first call returns them all.
    pub fn take_watched(&mut self, key: AudienceKey) -> Vec<(Principal, bool)> {
        self.audiences.take_watched(key)
    }

    /// Returns an audience that is in use.
    pub fn audience(&self, key: AudienceKey) -> Option<&Audience> {
        self.audiences.get(key)
    }

    /// Returns how many people are connected to the cluster, if its audience is in use. Counting them otherwise would take
    /// a walk through all sessions.
    pub fn people_if_counted(&self) -> Option<usize> {
        self.audience(self.audiences.find(None)?).map(Audience::len)
    }

    /// Sets an attribute of a session to a value in JSON, or removes it.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the attributes are unchanged.
    pub fn set_attribute(
        &mut self,
        session: SessionId,
        name: &str,
        value: Option<&str>,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check_staying()?;
        self.replica.session(session).ok_or(Refused::NoSession)?;
        let known = self.replica.attributes(session).ok_or(Refused::NoSession)?;
        if known.get(name).map(|known| &**known) != value {
            let name = name.into();
            let value = value.map(Into::into);
            let number = self.replica.next_attribute();
            self.commit(Op::AttributeSet { session, name, number, value }, now);
        }
        Ok(())
    }

    /// Updates the audiences after a change of the replica.
    pub(super) fn note_presence(&mut self, change: &Change, now: Instant) {
        if self.audiences.is_empty() {
            return;
        }
        match change {
            Change::AttributesChanged(session)
            | Change::Claimed { session, .. }
            | Change::Detached(session) => {
                let topics = self.replica.topics_of(*session).to_vec();
                self.look_at_presence(*session, &topics, now);
            }
            Change::MembershipChanged { session, topic } => {
                self.look_at_presence(*session, &[*topic], now);
            }
            Change::Closed { session, topics, .. } => self.note_absence(session, topics, now),
            _ => {}
        }
    }

    fn look_at_presence(&mut self, id: SessionId, topics: &[TopicKey], now: Instant) {
        let Some(session) = self.replica.session(id) else { return };
        let seen = see(&self.replica, session, self.limits.presence_grace, now);
        if let Some(cluster) = self.audiences.find(None) {
            self.audiences.update(cluster, &seen, true, now);
        }
        for topic in topics.iter().filter_map(|&key| self.replica.topics().try_get(key)) {
            if let Some(key) = self.audiences.find(Some(&topic.name)) {
                self.audiences.update(key, &seen, is_in(topic, id), now);
            }
        }
    }

    fn note_absence(&mut self, session: &SessionRecord, topics: &[TopicKey], now: Instant) {
        let mut seen = see(&self.replica, session, self.limits.presence_grace, now);
        if session.holder.principal.is_none() {
            seen.leaves_at = now; // No grace period: no client can return as this session.
        }
        let names = topics.iter().filter_map(|&key| self.replica.topics().try_get(key));
        for topic in names.map(|topic| Some(&topic.name)).chain([None]) {
            if let Some(key) = self.audiences.find(topic) {
                self.audiences.update(key, &seen, false, now);
            }
        }
    }
}

fn see(replica: &Replica, session: &SessionRecord, grace: Duration, now: Instant) -> SeenSession {
    let identity = match &session.holder.principal {
        Some(principal) => Identity::Principal(principal.clone()),
        None => Identity::Session(session.id),
    };
    // No grace period after a node's death: detection took seconds, enough for clients to reconnect.
    let is_dead = session.presence == Presence::Detached(Detachment::NodeDied);
    SeenSession {
        session: session.id,
        identity,
        attributes: replica.attributes(session.id).cloned().unwrap_or_default(),
        is_attached: session.presence == Presence::Attached,
        leaves_at: if is_dead { now } else { now + grace },
    }
}

/// Returns whether a session is in a topic, and has not left it.
fn is_in(topic: &TopicState, session: SessionId) -> bool {
    topic.members.get(&session).is_some_and(|member| member.until.is_none())
}
