//! Remembers that a session may push to a channel, if that belongs to an `App`, or the application
//! [allows it](crate::Builder::remember_access). Such a push skips the gate.
//!
//! A cached permission is valid while all of this is true:
//!
//! 1. Its time is not up, and the credential has not expired.
//! 2. This node has heard of no removal or sign-out of the user since it asked the guards.
//! 3. The client's latest request has the same user and the same claims.
//! 4. The client is connected here, has the channel, and may write to it.
//!
//! Otherwise the gate decides, as it does without the cache. So a refusal is never remembered.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::bound::BoundSession;
use crate::{
    base::clock,
    hub::{AccessPermit, Requester},
    id::Principal,
    proto::SessionState,
};

/// The cached permissions of one session.
#[derive(Default)]
pub(super) struct CachedPermissions(Mutex<Vec<Arc<CachedPermission>>>);

/// The gate's permission to push to one channel.
pub(super) struct CachedPermission {
    /// The channel's handler, bound to the user whom the gate has seen.
    pub(super) channel: BoundSession,
    asked: PermissionCheck,
    lifetime: Duration,
    /// The count of the user's removals before the guards were asked.
    removals: Option<u32>,
}

/// The user for whom the gate was asked, and the time of that check.
pub(super) struct PermissionCheck {
    user: Option<Principal>,
    at: Instant,
}

impl CachedPermissions {
    /// Caches a permission in place of the channel's earlier one. At the limit of channels, it is not kept.
    pub(super) fn keep(&self, permission: CachedPermission, now: Instant) {
        let topic = permission.channel.session.path();
        let mut permissions = self.0.lock();
        permissions.retain(|other| other.is_fresh(now) && other.channel.session.path() != topic);
        if permissions.len() < SessionState::MAX_TOPICS {
            permissions.reserve_exact(1);
            permissions.push(Arc::new(permission));
        }
    }

    /// Returns the permission for a channel, if conditions 1 to 3 of the module's comment hold.
    pub(super) fn find(&self, topic: &str, now: Instant) -> Option<Arc<CachedPermission>> {
        let is_for_topic =
            |permission: &&Arc<CachedPermission>| **permission.channel.session.path() == *topic;
        let permission = self.0.lock().iter().find(is_for_topic).cloned()?;
        permission.is_valid(now).then_some(permission)
    }
}

impl CachedPermission {
    /// Creates a permission that lasts as long as the gate allows, and at most until the credential expires.
    /// It keeps the count of the user's removals and sign-outs, so that a later one makes it invalid.
    pub(super) fn new(
        channel: BoundSession,
        permit: &AccessPermit,
        asked: PermissionCheck,
    ) -> Self {
        let allowed = channel.session.hub().gate().permit_lifetime(permit);
        let left = permit.principal().and_then(|user| user.time_left(clock::calendar()));
        let lifetime = left.map_or(allowed, |left| left.min(allowed));
        Self { channel, asked, lifetime, removals: permit.removals() }
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.asked.at) < self.lifetime
    }

    /// Returns whether conditions 1 to 3 of the module's comment hold.
    fn is_valid(&self, now: Instant) -> bool {
        let session = &self.channel.session;
        let removals = session.principal().map(|user| session.hub().removals_of(user));
        self.is_fresh(now)
            && removals == self.removals
            && session.directory().requesters.is_from(session.id(), self.asked.user.as_ref())
    }
}

impl PermissionCheck {
    pub(super) fn now(requester: &Requester) -> Self {
        Self::at(requester, clock::now())
    }

    pub(super) fn at(requester: &Requester, at: Instant) -> Self {
        Self { user: requester.holder().principal.clone(), at }
    }
}
