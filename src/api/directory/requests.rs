//! [`LatestRequests`]: the HTTP requests of connected clients, which guards read.

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::{
    base::clock,
    hub::{Mailbox, RequestCopy, Requester},
    id::{Principal, PushKey, SessionId, TopicName},
    proto::SessionState,
    server,
};

/// The latest request of each session that guards may be asked about. Each lasts as long as the session's
/// mailbox. They are boxed, so that the map's empty places take little memory.
#[derive(Default)]
pub(crate) struct LatestRequests(Mutex<FxHashMap<SessionId, Box<LatestRequest>>>);

struct LatestRequest {
    mailbox: Weak<Mailbox>,
    requester: Requester,
    at: Instant,
    /// The channels that were refused while pushes were open, and those pushes.
    deferred_refusals: Vec<(TopicName, Arc<[PushKey]>)>,
}

/// Whether a request has another user or other claims than the session's previous one. The first has not.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum UserClaims {
    Changed,
    Unchanged,
}

impl LatestRequests {
    /// Stores the latest request of a session, and compares its user and claims with those of the previous one.
    pub(crate) fn insert(
        &self,
        session: SessionId,
        mailbox: &Arc<Mailbox>,
        requester: &Requester,
    ) -> UserClaims {
        let mailbox = Arc::downgrade(mailbox);
        let lasting = server::lasting_copy(requester, RequestCopy::WithCredentials);
        let mut by_session = self.0.lock();
        let deferred_refusals = by_session
            .get_mut(&session)
            .map(|previous| std::mem::take(&mut previous.deferred_refusals))
            .unwrap_or_default();
        let latest =
            LatestRequest { mailbox, requester: lasting, at: clock::now(), deferred_refusals };
        let previous = by_session.insert(session, Box::new(latest));
        let has_changed = previous
            .is_some_and(|previous| !has_same_user_and_claims(&previous.requester, requester));
        if has_changed { UserClaims::Changed } else { UserClaims::Unchanged }
    }

    /// Forgets the request of a session, unless it has a mailbox.
    pub(crate) fn release(&self, session: SessionId) {
        let mut requesters = self.0.lock();
        if requesters.get(&session).is_some_and(|latest| latest.mailbox.strong_count() == 0) {
            requesters.remove(&session);
        }
    }

    /// Defers the refusal of a channel: the gate is asked again once all `pushes` are handled.
    pub(crate) fn defer_refusal(
        &self,
        session: SessionId,
        topic: &TopicName,
        pushes: Arc<[PushKey]>,
    ) {
        if let Some(latest) = self.0.lock().get_mut(&session)
            && latest.deferred_refusals.len() < SessionState::MAX_TOPICS
        {
            latest.deferred_refusals.push((topic.clone(), pushes));
        }
    }

    /// Removes and returns the pushes for which the refusal of a subscription to `topic` was put off. `None`
    /// if no refusal was put off.
    pub(crate) fn take_deferred_refusal(
        &self,
        session: SessionId,
        topic: &TopicName,
    ) -> Option<Arc<[PushKey]>> {
        let mut by_session = self.0.lock();
        let deferred_refusals = &mut by_session.get_mut(&session)?.deferred_refusals;
        let index = deferred_refusals.iter().position(|(deferred, _)| deferred == topic)?;
        let (_, pushes) = deferred_refusals.swap_remove(index);
        Some(pushes)
    }

    /// Returns the mailbox that keeps a session's request.
    pub(crate) fn mailbox(&self, session: SessionId) -> Option<Arc<Mailbox>> {
        self.0.lock().get(&session)?.mailbox.upgrade()
    }

    /// Returns whether the latest request of a session is from this user, with the same claims.
    pub(crate) fn is_from(&self, session: SessionId, user: Option<&Principal>) -> bool {
        self.0.lock().get(&session).is_some_and(|latest| {
            Principal::are_alike(latest.requester.holder().principal.as_ref(), user)
        })
    }

    /// Returns the latest request of a session, and when it came.
    pub(crate) fn latest(&self, session: SessionId) -> Option<(Requester, Instant)> {
        self.0.lock().get(&session).map(|latest| (latest.requester.clone(), latest.at))
    }
}

pub(crate) fn has_same_user_and_claims(one: &Requester, other: &Requester) -> bool {
    Principal::are_alike(one.holder().principal.as_ref(), other.holder().principal.as_ref())
}
