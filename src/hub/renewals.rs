//! Gives connections their [grants](Grant), and passes the renewals that the core asks for to the gate.

use std::{task::Waker, time::Instant};

use super::{AccessNews, AccessPermit, Hub, LockedState};
use crate::{
    id::SessionId,
    proto::{AttachmentKey, Detachment, Grant, Renewal, Scope},
};

/// How many connections the sweeper reviews while it holds the lock once.
const REVIEWS_AT_ONCE: usize = 256;

impl Hub {
    /// Gives a connection the grants of the request by which it is connected.
    pub(crate) fn grant_connection(&self, key: AttachmentKey, permit: &AccessPermit) {
        for (scope, asked_at) in self.gate.scopes_of_connection(permit) {
            self.grant(key, scope, asked_at);
        }
    }

    /// Gives a connection the grant to read the topic of `permit`, if the guards have said that for a limited time.
    pub(crate) fn grant_reading(&self, key: AttachmentKey, permit: &AccessPermit) {
        let Some(asked_at) = permit.reads_since() else { return };
        self.change(|state, now| {
            let replica = state.core.replica();
            let session = replica.session(state.core.session_of(key)?)?;
            let scope = if *session.path == *permit.topic().as_str() {
                Scope::Path
            } else {
                Scope::Topic(replica.topics().find(permit.topic())?)
            };
            let grant = Grant::new(session.id, scope, asked_at);
            state.grant(key, if permit.awaits_load() { grant.unconfirmed() } else { grant }, now);
            Some(())
        });
    }

    /// Does the same for the connection of a session, if that is here.
    pub(crate) fn grant_reading_to(&self, session: SessionId, permit: &AccessPermit) {
        if permit.reads_since().is_some()
            && let Some(key) = self.read(|core| core.attachment_of(session))
        {
            self.grant_reading(key, permit);
        }
    }

    /// Gives a connection a grant, from a run that began at `asked_at`.
    pub(crate) fn grant(&self, key: AttachmentKey, scope: Scope, asked_at: Instant) {
        self.change(|state, now| {
            if let Some(session) = state.core.session_of(key) {
                state.grant(key, Grant::new(session, scope, asked_at), now);
            }
        });
    }

    /// Ends a renewal with its new grant.
    pub(crate) fn renew(&self, renewal: &Renewal, grant: Grant) {
        self.change(|state, now| {
            if state.core.awaits(renewal) {
                state.grant(renewal.key, grant, now);
            }
        });
    }

    /// Makes a client connect again with its present credential, as a recheck does. It reads nothing until then.
    pub(crate) fn demand_sign_in(&self, key: AttachmentKey) {
        if let Some(waker) = self.change(|state, now| state.demand_sign_in(key, now)) {
            waker.wake();
        }
    }

    /// Reviews some of the connections whose time has come.
    pub(super) fn review_due_grants(&self) {
        let mut renewals = Vec::new();
        self.change(|state, now| {
            for _ in 0..REVIEWS_AT_ONCE {
                let Some(key) = state.reviews.pop_due(now) else { break };
                state.core.handle_review_timeout(key, &mut renewals, now);
                state.schedule_review(key, now);
            }
        });
        self.begin_renewals(renewals);
    }

    /// Starts renewals. Call it without the core's lock.
    pub(super) fn begin_renewals(&self, renewals: Vec<Renewal>) {
        for renewal in renewals {
            self.handlers.notify_access(AccessNews::Due(renewal));
        }
    }
}

impl LockedState {
    /// Detaches a connection and closes it. Returns the task to wake.
    pub(super) fn demand_sign_in(&mut self, key: AttachmentKey, now: Instant) -> Option<Waker> {
        self.take_back(key);
        let keep_for = self.core.limits().session_kept;
        self.core.detach(key, Detachment::Resumed, keep_for, now);
        self.close_rechecked(key)
    }

    fn grant(&mut self, key: AttachmentKey, grant: Grant, now: Instant) {
        self.core.grant(key, grant);
        self.schedule_review(key, now);
    }

    fn schedule_review(&mut self, key: AttachmentKey, now: Instant) {
        if let Some(due) = self.core.next_review(key, now) {
            self.reviews.set(key, due);
        }
    }
}
