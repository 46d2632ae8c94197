//! How the application or the client ends a session without losing the pushes that were acknowledged.
//!
//! ```text
//!          end: the flag is set                 its owner has handled all pushes
//!   open -----------------------------> ended ----------------------------------> closed
//!     |                                                                             ^
//!     +------------------- end, on the owner, with no open push --------------------+
//! ```
//!
//! An ended session has no connection, and no client can resume it. Only its owner knows all of its pushes, so that
//! node closes it.
//!
//! A client that is done sets another flag, so that each later owner closes its session too. That client keeps its
//! connection meanwhile, and may cancel the close by resuming the session.
//!
//! A close that has overlooked pushes is [deferred](crate::proto::Replica::deferred_close). The session then accepts no
//! further ones, and its owner closes it again once they are handled.

use std::time::{Duration, Instant};

use super::{Core, Ended};
use crate::{
    id::{NodeId, PushKey, SessionId},
    proto::{
        Act, CloseReason, Closed, Detachment, Inbox, Op, Presence, Threshold,
        wire::marks::SessionFlag,
    },
};

/// After how long a node closes a session that it has ended, if the owner has not.
const OWNER_TIMEOUT: Duration = Duration::from_secs(3);

impl Core {
    /// Ends the session's connection now, and the session once its pushes are handled. Harmless if it has ended.
    ///
    /// The session is closed at once if it has no unhandled pushes and no other live node owns it. Otherwise the
    /// flag `Ended` asks its owner to close it. If another owner has not done so after `OWNER_TIMEOUT`, this node
    /// does.
    pub(crate) fn end_session(&mut self, session: SessionId, now: Instant) {
        self.acknowledge_begun_pushes(session);
        let Some(owner) = self.replica.owner(session) else { return };
        let is_elsewhere = owner != self.id && self.peers.liveness.is_live(owner);
        if !is_elsewhere && self.is_idle(session) {
            self.close(session, CloseReason::Application, now);
        } else if !self.replica.is_ended(session) {
            if owner != self.id {
                self.deadlines.set(session, now + OWNER_TIMEOUT);
            }
            self.set_flag(session, SessionFlag::Ended, now);
        }
    }

    /// Returns the session's unhandled pushes that the client will not send again, because they are acknowledged.
    /// Pushes that a handler has begun are acknowledged first. Requests about channels, and the client's answers to the
    /// server, are left out.
    #[cfg(feature = "node")]
    pub(crate) fn acknowledged_pushes(
        &mut self,
        session: SessionId,
    ) -> Vec<crate::proto::OpenPush> {
        self.acknowledge_begun_pushes(session);
        let attachment = self.attachment_of(session);
        let unstored = attachment.map(|key| self.pushes.unstored_keys(key)).unwrap_or_default();
        let open = self.replica.inbox(session).into_iter().flat_map(Inbox::open);
        let for_handler = open.filter(|push| push.is_for_handler());
        // The running call of a channel goes on, whatever another handler does to the session.
        let goes_on = |push: &crate::proto::OpenPush| {
            push.runner.is_some() && self.queue_of(push) != crate::proto::PushQueue::Session
        };
        for_handler
            .filter(|push| !unstored.contains(&&push.key) && !goes_on(push))
            .cloned()
            .collect()
    }

    /// Acknowledges the pushes that a handler has got, without waiting for their copies. The client would otherwise send
    /// them again in its next session, and a push that ends its session would run for ever.
    fn acknowledge_begun_pushes(&mut self, session: SessionId) {
        let Some(attachment) = self.attachment_of(session) else { return };
        // The search below goes through the waiting pushes of all clients.
        if self.attachments.get(attachment).is_none_or(|attached| attached.unstored == 0) {
            return;
        }
        let has_begun = |key: &PushKey| {
            self.replica.open_push(session, key).is_none_or(|push| push.runner.is_some())
        };
        for push in self.pushes.take_unstored_of(attachment, has_begun) {
            self.acknowledge_push(push);
        }
    }

    /// Repeats another node's close of a session that this node has owned. After a long partition, that node has forgotten
    /// its close, and a claim that this node made meanwhile revives the session there.
    pub(super) fn repeat_foreign_close(&mut self, session: SessionId, now: Instant) {
        let Some(closed) = self.replica.closed(session) else { return };
        if closed.by.origin != self.id && self.restoring.is_none() {
            let Closed { owner, reason, .. } = closed;
            let knew = self.replica.known_at_close(session);
            self.commit(Op::SessionClosed { session, owner, reason, knew }, now);
        }
    }

    /// Ends a session at once, wherever it is. Its open pushes are dropped. Harmless if it has ended already.
    ///
    /// The operation names the node that must notify the handler: the owner if it is a live peer, or else this node. It
    /// also says which operations this node knew, so that a node with further pushes can defer the close. Repeating a
    /// deferred close keeps its node and its reason.
    pub fn close(&mut self, session: SessionId, reason: CloseReason, now: Instant) {
        let Some(owner) = self.replica.owner(session) else { return };
        // Exactly one node notifies the handler, even if others claim the session meanwhile.
        let (owner, reason) = match self.replica.deferred_close(session) {
            Some(first) => (first.owner, first.reason),
            None if self.peers.liveness.is_live(owner) => (owner, reason),
            None => (self.id, reason),
        };
        let mut knew = self.replica.applied().clone();
        // A push may be of a retired origin, or from a snapshot that is being restored.
        for push in self.replica.inbox(session).into_iter().flat_map(Inbox::open) {
            knew.advance(push.id.origin, push.id.seq.next());
        }
        self.commit(Op::SessionClosed { session, owner, reason, knew: Some(knew) }, now);
    }

    /// Continues a close that was deferred, because the closing node did not know all pushes of the session. Some node
    /// must handle those pushes, and then close the session again. If the owner is gone, or has accepted none of them
    /// and so may have dropped the session, this node claims the session, at most once in each `OWNER_TIMEOUT`.
    pub(super) fn continue_deferred_close(&mut self, session: SessionId, now: Instant) {
        let Some(close) = self.replica.deferred_close(session) else { return };
        let Some(owner) = self.replica.owner(session) else { return };
        let mut open = self.replica.inbox(session).into_iter().flat_map(Inbox::open);
        let owner_will_run =
            open.any(|push| push.id.origin == owner) && !self.peers.is_gone(owner, &self.replica);
        drop(open);
        let may_claim_again =
            close.claimed_at.is_none_or(|claimed_at| now >= claimed_at + OWNER_TIMEOUT);
        if owner != self.id && !owner_will_run && may_claim_again && self.is_able_to(Act::Adopt) {
            self.replica.note_closing_claim(session, now);
            self.adopt_session(session, Detachment::Other, now);
        }
        self.check_session_end(session, now);
    }

    /// Closes a session once its pushes are handled, because its client is done.
    pub(crate) fn close_for_client(&mut self, session: SessionId, now: Instant) {
        self.close_when_idle(session, CloseReason::Client, now);
        self.set_flag(session, SessionFlag::Done, now);
    }

    /// Returns whether it is the client that has closed the session, which may still wait for its pushes.
    #[cfg(feature = "node")]
    pub(crate) fn is_closed_by_client(&self, session: SessionId) -> bool {
        let closed = self.replica.closed(session).map(|closed| closed.reason);
        closed.or_else(|| self.pushes.close_reason(session)) == Some(CloseReason::Client)
    }

    /// Takes all access from a session, but keeps it for the answer of its running call.
    #[cfg(feature = "node")]
    pub(super) fn spare(&mut self, session: SessionId, now: Instant) -> Result<(), super::Refused> {
        self.set_flag(session, SessionFlag::Spared(self.id), now);
        self.leave_all_silently(session, now)
    }

    /// Returns whether a session was kept only for a last answer. It may be closed by now.
    pub(crate) fn is_spared(&self, session: SessionId) -> bool {
        self.spared_by(session).is_some()
    }

    fn spared_by(&self, session: SessionId) -> Option<NodeId> {
        self.replica.attributes(session)?.spared_by()
    }

    /// Keeps the session open, because its client is back.
    pub(super) fn handle_client_return(&mut self, session: SessionId, now: Instant) {
        self.pushes.cancel_close(session);
        self.remove_flag(session, SessionFlag::Done, now);
    }

    /// Checks whether the session must end, and continues that end. It must if its client has said that it is done, if
    /// an earlier close was deferred, or if the application has ended it. In the last case, a client that is connected
    /// here gets its final messages, and is disconnected. In all cases, the owner closes the session once its pushes
    /// are handled.
    pub(super) fn check_session_end(&mut self, session: SessionId, now: Instant) {
        if self.replica.has_flag(session, SessionFlag::Done)
            && self.replica.owner(session) == Some(self.id)
        {
            self.close_when_idle(session, CloseReason::Client, now);
        }
        // The node that has spared the session may die before it ends it.
        if self.spared_by(session).is_some_and(|node| node != self.id)
            && self.replica.owner(session) == Some(self.id)
        {
            self.close_when_idle(session, CloseReason::Application, now);
        }
        if let Some(close) = self.replica.deferred_close(session)
            && self.replica.owner(session) == Some(self.id)
        {
            self.close_when_idle(session, close.reason, now);
        }
        let ended_session =
            self.replica.session(session).filter(|_| self.replica.is_ended(session));
        let Some(ended_session) = ended_session.cloned() else { return };
        self.read_final_messages(session);
        self.report_dismissal(&ended_session, CloseReason::Application);
        self.end_attachment(session, Ended::Closed(CloseReason::Application));
        self.pushes.note_ended(session);
        if ended_session.claim.node != self.id {
            return;
        }
        if ended_session.presence == Presence::Attached && !self.is_idle(session) {
            let epoch = ended_session.claim.epoch;
            self.commit(Op::SessionDetached { session, epoch, why: Detachment::Other }, now);
        }
        self.close_when_idle(session, CloseReason::Application, now);
    }

    /// Closes an ended session that has waited for its owner, or waits for its remaining pushes.
    pub(super) fn handle_owner_timeout(&mut self, session: SessionId, now: Instant) {
        Threshold::OwnerTime.record_crossed();
        self.close_when_idle(session, CloseReason::Application, now);
    }

    /// Sets a flag of an open session, unless that changes nothing.
    pub(super) fn set_flag(&mut self, session: SessionId, flag: SessionFlag, now: Instant) {
        if self.replica.session(session).is_some() && !self.replica.has_flag(session, flag) {
            self.commit_attribute(session, flag.name(), Some(&flag.value()), now);
        }
    }

    fn remove_flag(&mut self, session: SessionId, flag: SessionFlag, now: Instant) {
        if self.replica.has_flag(session, flag) {
            self.commit_attribute(session, flag.name(), None, now);
        }
    }
}
