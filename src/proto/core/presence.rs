//! Presence: [audiences](crate::proto::Audience), and the attributes of sessions.
//!
//! A *principal* is a user.

use std::{collections::BTreeSet, time::Instant};

use super::{Core, Refused};
use crate::{
    id::{Principal, SessionId, TopicName},
    proto::{Act, Audience, AudienceKey, Op, Person, Presence},
};

impl Core {
    /// Returns the sessions, on any node, whose clients are connected and have `topic` as a channel. Only exosphere's own
    /// clients have channels.
    pub fn connected_subscribers(&self, topic: &TopicName) -> Vec<SessionId> {
        let Some(topic) = self.replica.topics().by_name(topic) else { return Vec::new() };
        let is_connected = |id| {
            self.replica.session(id).is_some_and(|session| session.presence == Presence::Attached)
        };
        let subscribers =
            topic.members.iter().filter(|(id, member)| member.is_channel() && is_connected(**id));
        subscribers.map(|(id, _)| *id).collect()
    }

    /// Returns the key of the audience of a topic, or of the whole cluster, to be used until
    /// [`leave_audience`](Self::leave_audience). The first caller waits until it is built from the replica.
    pub fn enter_audience(&mut self, topic: Option<&TopicName>, now: Instant) -> AudienceKey {
        self.audiences.open(topic, &self.replica, self.limits.presence_grace, now)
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
        self.check(Act::Record)?;
        let record = self.replica.session(session).ok_or(Refused::NoSession)?;
        let current = self.replica.attributes(session).ok_or(Refused::NoSession)?;
        // The same value counts as a change if another session of the user has set a different one since.
        let user = record.holder.principal.iter();
        let is_changed = current.get(name).map(|json| &**json) != value
            || user
                .flat_map(|user| self.replica.people().sessions_of(user))
                .filter_map(|other| self.replica.attributes(other))
                .any(|other| current.is_overridden(name, other));
        if is_changed {
            self.commit_attribute(session, name, value, now);
        }
        Ok(())
    }

    /// Writes a new version of a session's attribute.
    pub(super) fn commit_attribute(
        &mut self,
        session: SessionId,
        name: &str,
        value: Option<&str>,
        now: Instant,
    ) {
        let number = self.replica.next_attribute();
        let value = value.map(Into::into);
        self.commit(Op::AttributeSet { session, name: name.into(), number, value }, now);
    }
}
