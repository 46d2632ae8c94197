//! The calls that must not begin, because their clients have given up.
//!
//! An *inherited* call runs regardless. A lost node may have begun it, and the beginning of a run is not journaled. So
//! its handler may have committed, and must still emit its events.

use std::time::{Duration, Instant};

use crate::{
    id::{PushKey, SessionId},
    proto::{AttachmentKey, Core, OpenPush, PushQueue, wire::marks::CallMark},
};

/// How long a client takes to resend its pushes, once its new node accepts them.
const RESENT_WITHIN: Duration = Duration::from_secs(2);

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

    /// Returns whether a lost node may have begun an open call, even if no other node has heard of that.
    pub fn may_have_run(&self, session: SessionId, key: &PushKey) -> bool {
        self.replica.open_push(session, key).is_some_and(|push| {
            push.may_be_resent || push.possible_runners.is_any_lost(&self.peers.liveness)
        })
    }

    /// Notes that a session's client has lost its node, and is about to resend the pushes that were not acknowledged.
    pub(super) fn expect_resends(&mut self, session: SessionId, now: Instant) {
        if let Some(attachment) = self.attachments.of_mut(session) {
            attachment.resends_until = Some(now + RESENT_WITHIN);
        }
    }

    /// Marks a push that this node has just accepted, if it may have died with the client's last node.
    pub(super) fn note_if_resent(
        &mut self,
        attachment: AttachmentKey,
        key: &PushKey,
        now: Instant,
    ) {
        if let Some(attached) = self.attachments.get(attachment)
            && attached.resends_until.is_some_and(|until| now < until)
            && let Some(push) =
                self.replica.inbox_mut(attached.session).and_then(|inbox| inbox.find_mut(key))
        {
            push.may_be_resent = true;
        }
    }

    fn may_be_running(&self, session: SessionId, push: &OpenPush) -> bool {
        push.runner.is_some()
            || self.replica.owner(session) != Some(self.id)
            || self.is_taking_over(session)
            || self.running_elsewhere(session).any(|running| running.key == push.key)
    }
}
