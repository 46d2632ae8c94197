//! [`AccessPermit`]: the proof that a client has passed the gate.

use std::{fmt, sync::Arc, time::Instant};

use super::{
    Allowed, Cause, Denial, Granted, GuardedRoute, Intent, OTHER_USER, RefusedClient, Requester,
    Visit,
};
use crate::{
    hub::Hub,
    id::{Principal, SessionId, TopicName},
    proto::{Core, Holder},
};

/// The proof that a client has passed the gate of a topic.
#[derive(Clone)]
pub(crate) struct AccessPermit {
    pub(super) requester: Requester,
    pub(super) topic: TopicName,
    /// The template of the topic's route, for statistics.
    pub(super) route: Option<Arc<str>>,
    pub(super) writing: WriteAccess,
    /// The id under which a client without a session has passed `ready`, and its visit.
    pub(super) visitor: Option<(SessionId, Visit)>,
    pub(super) granted: Granted,
    /// What the guard has allowed, if the topic is a channel of an `App`. Its handlers then decide who may write.
    pub(super) allowed: Option<Arc<Allowed>>,
    /// The count of the person's removals before the guards were asked.
    pub(super) removals: Option<u32>,
    /// True if it is for a further topic of a session. A sign-out or a recheck finds that session by itself, so the age of
    /// its request does not matter.
    pub(super) has_session: bool,
    /// When the guards were asked, if they have granted the right to read and may answer otherwise later.
    pub(super) reads_since: Option<Instant>,
    /// True if the client may hear nothing until the channel's load has agreed too.
    pub(super) awaits_load: bool,
}

/// Whether a permit still proves what it did.
#[derive(Debug)]
#[must_use]
pub(crate) enum Validity {
    Valid,
    /// Its user may have been removed since, so the guards must be asked again.
    AskGuardsAgain,
    /// Its request proves nothing any more. The client gets this denial, and must make a new one.
    NeedsNewRequest(Denial),
}

impl Validity {
    pub(crate) fn is_valid(&self) -> bool {
        matches!(self, Self::Valid)
    }
}

/// Whether the holder of a permit may write.
#[derive(Clone, Debug)]
pub(super) enum WriteAccess {
    Allowed,
    /// The client has asked only to read.
    NotAsked,
    /// The client may only read, for this reason.
    Refused(Arc<str>),
}

impl AccessPermit {
    /// Returns a permit that the guards have yet to fill in. Only the gate may call this.
    pub(super) fn new(
        requester: &Requester,
        topic: &TopicName,
        route: Option<GuardedRoute>,
    ) -> Self {
        Self {
            requester: requester.clone(),
            topic: topic.clone(),
            route: route.map(|route| route.template),
            writing: WriteAccess::NotAsked,
            visitor: None,
            granted: Granted::new(),
            allowed: None,
            removals: None,
            has_session: false,
            reads_since: None,
            awaits_load: false,
        }
    }

    /// Returns a permit that no guard has seen, for tests of what lies behind the gate.
    #[cfg(test)]
    pub(crate) fn unchecked(path: &str) -> Self {
        let (requester, topic) =
            (Requester::without_request(None), TopicName::parse(path).unwrap());
        Self { writing: WriteAccess::Allowed, ..Self::new(&requester, &topic, None) }
    }

    /// Returns a permit to read the topic of the holder's own user, which has no guard.
    pub(crate) fn for_own_user(&self, topic: TopicName) -> Self {
        Self::new(&self.requester, &topic, None)
    }

    /// Turns the permit to read a channel into one for the `topic` of one of its streams.
    pub(crate) fn for_stream(self, topic: TopicName) -> Self {
        let writing = WriteAccess::Refused("only the application writes a stream".into());
        Self { topic, writing, allowed: None, ..self }
    }

    /// Sets the principal that `authenticate` has just returned.
    ///
    /// If the user has changed, also records the new user's count of removals, so that the gate notices a removal while
    /// the guards decide.
    ///
    /// # Errors
    ///
    /// The client has a session, and is somebody else now.
    pub(super) fn set_identity(
        &mut self,
        hub: &Hub,
        authenticated: Option<Principal>,
        intent: Intent,
    ) -> Result<(), Denial> {
        let previous = self.principal();
        // Without a request, `authenticate` cannot know the client.
        let principal = if self.requester.has_request() {
            authenticated
        } else {
            previous.cloned().or(authenticated)
        };
        if principal.is_some() && principal.as_ref() != previous {
            if intent.has_session() && previous.is_some() {
                return Err(Denial::new(Cause::Authentication, OTHER_USER));
            }
            self.removals = principal.as_ref().map(|user| hub.removals().of(user));
        }
        self.requester.set_identity(principal, Some(self.topic.clone()));
        Ok(())
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.requester
    }

    pub(crate) fn topic(&self) -> &TopicName {
        &self.topic
    }

    pub(crate) fn holder(&self) -> &Holder {
        self.requester.holder()
    }

    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.holder().principal.as_ref()
    }

    /// Returns what the guard has allowed, if the topic is a channel of an `App`.
    pub(crate) fn allowed(&self) -> Option<&Arc<Allowed>> {
        self.allowed.as_ref()
    }

    /// Returns this permit once the channel's load has given the client its state.
    pub(crate) fn after_load(&self) -> Self {
        Self { awaits_load: false, ..self.clone() }
    }

    pub(crate) fn awaits_load(&self) -> bool {
        self.awaits_load
    }

    pub(in crate::hub) fn reads_since(&self) -> Option<Instant> {
        self.reads_since
    }

    /// Returns whether the client's access may have changed since the gate was asked.
    pub(crate) fn validity(&self, hub: &Hub) -> Validity {
        let of_request =
            if self.has_session { Validity::Valid } else { self.requester.validity(hub) };
        if of_request.is_valid() && self.is_outdated(hub) {
            Validity::AskGuardsAgain
        } else {
            of_request
        }
    }

    /// Returns whether the person may have been removed since the guards were asked.
    pub(super) fn is_outdated(&self, hub: &Hub) -> bool {
        self.removals
            .zip(self.principal())
            .is_some_and(|(before, user)| hub.removals().of(user) != before)
    }

    /// Returns why the client may only read, if a guard has said so.
    pub(crate) fn read_only(&self) -> Option<&str> {
        if let WriteAccess::Refused(reason) = &self.writing { Some(reason) } else { None }
    }

    /// Returns the id and the visit of a client without a session, if its handler's `ready` has seen it.
    pub(crate) fn visitor(&self) -> Option<&(SessionId, Visit)> {
        self.visitor.as_ref()
    }

    /// Gives a session the attributes that the route's guard has set.
    pub(in crate::hub) fn grant(&self, core: &mut Core, session: SessionId, now: Instant) {
        for (name, value) in &self.granted {
            // This fails only if the node is leaving, and the client then passes the gate of another one.
            let _ = core.set_attribute(session, name, Some(value), now);
        }
    }

    /// Stores the guard's presence attributes for the client in this channel. Warns if the session has no room for
    /// them.
    pub(crate) fn show(&self, hub: &Hub, session: SessionId) {
        if let Some(allowed) = &self.allowed {
            allowed.show(hub, session, &self.topic);
        }
    }

    /// Returns the description of this permit's client for refusal statistics and logs.
    pub(crate) fn subject(&self, session: Option<SessionId>) -> RefusedClient {
        RefusedClient {
            route: self.route.clone(),
            topic: Some(self.topic.clone()),
            principal: self.principal().cloned(),
            session,
        }
    }
}

impl fmt::Debug for AccessPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessPermit").field("topic", &self.topic).finish_non_exhaustive()
    }
}
