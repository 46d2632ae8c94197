//! The calls that must not begin, because their clients have given up.
//!
//! An *inherited* call runs regardless. A lost node may have begun it, and the beginning of a run is not journaled. So
//! its handler may have committed, and must still emit its events.

use std::time::Instant;

use crate::{
    id::{PushKey, SessionId},
    proto::{Core, OpenPush, PushQueue, wire::marks::CallMark},
};

impl Core {
    /// Makes sure that no further run of a call begins, unless it is inherited.
    pub fn withdraw_call(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if !key.is_question() {
            return;
        }
        let Some(push) = self.replica.open_push(session, key) else {
            return self.note_push(session, key, now); // It may still arrive, in a late post.
        };
        if self.queue_of(push) == PushQueue::Requests || self.is_inherited(session, key) {
            return;
        }
        if self.may_be_running(session, push) {
            // Its run may still wait for a guard, a rate or a retry.
            self.note_push(session, &CallMark::Withdrawn(key).key(), now);
        } else {
            self.finish_push(session, key, now);
        }
    }

    /// Returns whether the client has withdrawn a call that is still open.
    pub fn is_call_withdrawn(&self, session: SessionId, key: &PushKey, now: Instant) -> bool {
        self.replica.inbox(session).is_some_and(|inbox| {
            inbox.has_names() && inbox.has(&CallMark::Withdrawn(key).key(), now)
        })
    }

    /// Returns whether a lost node may have begun an open call.
    pub fn is_inherited(&self, session: SessionId, key: &PushKey) -> bool {
        let push = self.replica.open_push(session, key);
        push.is_some_and(|push| push.possible_runners.is_any_lost(&self.peers.liveness))
    }

    fn may_be_running(&self, session: SessionId, push: &OpenPush) -> bool {
        push.runner.is_some()
            || self.replica.owner(session) != Some(self.id)
            || self.is_taking_over(session)
            || self.running_elsewhere(session).any(|running| running.key == push.key)
    }
}
