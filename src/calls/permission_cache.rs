//! Remembers that a session may push to a channel, if that belongs to an `App`, or the application
//! [allows it](crate::Builder::remember_access). Such a push skips the gate.
//!
//! A cached permission is valid while all of this is true:
//!
//! 1. Its time is not up, and the credential has not expired.
//! 2. Its permit is [valid](AccessPermit::validity).
//! 3. The client's latest request has the same user and the same claims.
//! 4. The client is connected here, has the channel, and may write to it.
//!
//! Otherwise the gate decides, as it does without the cache. So a refusal is never remembered.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{channel::Channel, connection::Connection};
use crate::{base::clock, hub::AccessPermit, id::Principal, proto::SessionState};

/// The cached permissions of one session.
#[derive(Default)]
pub(super) struct CachedPermissions(Mutex<Vec<Arc<CachedPermission>>>);

/// The gate's permission to push to one channel.
pub(super) struct CachedPermission {
    /// The channel's handler, bound to the user whom the gate has seen.
    pub(super) channel: Channel,
    permit: AccessPermit,
    /// The user for whom the gate was asked, and when.
    asked_for: Option<Principal>,
    asked_at: Instant,
    lifetime: Duration,
}

impl CachedPermissions {
    /// Returns the last permission for a channel, which may be invalid.
    pub(super) fn find(&self, topic: &str) -> Option<Arc<CachedPermission>> {
        self.0.lock().iter().find(|cached| **cached.channel.topic() == *topic).cloned()
    }
}

impl CachedPermission {
    /// Returns whether conditions 1 to 3 of the module's comment hold.
    pub(super) fn is_valid(&self, now: Instant) -> bool {
        let session = &self.channel.session;
        self.is_fresh(now)
            && self.permit.validity(session.hub()).is_valid()
            && session.directory().requesters.is_from(session.id(), self.asked_for.as_ref())
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.asked_at) < self.lifetime
    }
}

impl Connection {
    /// Caches a permit in place of its channel's earlier one, for as long as the gate allows. At the limit of channels,
    /// it is not kept. Nor is a reader's: its next call may be refused, and a remembered answer must not do that.
    pub(super) fn remember(
        &self,
        permit: &AccessPermit,
        asked_for: Option<&Principal>,
        asked_at: Instant,
    ) {
        let allowed = self.hub().gate().permit_lifetime(permit);
        let is_reader = permit.allowed().is_some_and(|allowed| !allowed.may_write);
        if is_reader || allowed.is_zero() {
            return;
        }
        let Some(channel) = Channel::admitted(self.directory(), self.id(), permit) else { return };
        let left = permit.principal().and_then(|user| user.time_left(clock::calendar()));
        let lifetime = left.map_or(allowed, |left| left.min(allowed));
        let now = clock::now();
        let mut permissions = self.permissions.0.lock();
        permissions.retain(|other| other.is_fresh(now) && other.channel.topic() != permit.topic());
        if permissions.len() < SessionState::MAX_TOPICS {
            let (permit, asked_for) = (permit.clone(), asked_for.cloned());
            permissions.reserve_exact(1);
            permissions
                .push(CachedPermission { channel, permit, asked_for, asked_at, lifetime }.into());
        }
    }
}
