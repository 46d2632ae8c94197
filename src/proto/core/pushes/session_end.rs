//! [`SessionEnd`]: how the application or the client ends a session without losing the pushes that were acknowledged.
//!
//! ```text
//!          end: the attribute is set            its owner has handled all pushes
//!   open -----------------------------> ended ----------------------------------> closed
//!     |                                                                             ^
//!     +------------------- end, on the owner, with no open push --------------------+
//! ```
//!
//! An ended session has no connection, and no client can resume it. Only its owner knows all of its pushes, so that
//! node closes it. Nodes of earlier versions carry the attribute along, and close the session for the dismissal.
//!
//! A client that is done sets another attribute, so that each later owner closes its session too. That client keeps its
//! connection meanwhile, and may cancel the close by resuming the session.
//!
//! A close that has overlooked pushes is [deferred](crate::proto::Replica::deferred_close). The session then accepts no
//! further ones, and its owner closes it again once they are handled.
//!
//! A push is *open* until its handler has returned, and a session without one is *idle*. A push is *unstored* until it
//! is stored safely enough to be acknowledged.

use std::time::{Duration, Instant};

use crate::{
    id::{PushKey, SessionId},
    proto::{
        CloseReason, Closed, Detachment, Inbox, Op, Presence, Threshold,
        core::{Core, Ended, Takeover},
        sessions::attributes::{DONE, ENDED},
    },
};

/// After how long a node closes a session that it has ended, if the owner has not. The first two releases never do.
const OWNER_TIMEOUT: Duration = Duration::from_secs(3);

/// The end of one session.
#[derive(Debug)]
pub(crate) struct SessionEnd<'a> {
    core: &'a mut Core,
    session: SessionId,
}

impl<'a> SessionEnd<'a> {
    pub(crate) fn of(core: &'a mut Core, session: SessionId) -> Self {
        Self { core, session }
    }

    /// Ends the session's connection now, and the session once its pushes are handled. Harmless if it has ended.
    ///
    /// The session is closed at once if it has no unhandled pushes and no other live node owns it. Otherwise the
    /// attribute `ENDED` asks its owner to close it. If another owner has not done so after `OWNER_TIMEOUT`, this node
    /// does.
    pub(crate) fn begin(&mut self, now: Instant) {
        self.acknowledge_begun_pushes();
        let Self { core, session } = self;
        let Some(owner) = core.replica.owner(*session) else { return };
        let is_elsewhere = owner != core.id && core.peers.liveness.is_live(owner);
        if !is_elsewhere && core.is_idle(*session) {
            core.close(*session, CloseReason::Application, now);
        } else if !core.replica.is_ended(*session) {
            if owner != core.id {
                core.deadlines.set(*session, now + OWNER_TIMEOUT);
            }
            self.set_flag(ENDED, Flag::Set, now);
        }
    }

    /// Returns the session's unhandled pushes that the client will not send again, because they are acknowledged.
    /// Pushes that a handler has begun are acknowledged first. Requests about channels, and the client's answers to the
    /// server, are left out.
    #[cfg(feature = "node")]
    pub(crate) fn acknowledged_pushes(&mut self) -> Vec<crate::proto::OpenPush> {
        self.acknowledge_begun_pushes();
        let Self { core, session } = self;
        let attachment = core.attachment_of(*session);
        let unstored = attachment.map(|key| core.pushes.unstored_keys(key)).unwrap_or_default();
        let open = core.replica.inbox(*session).into_iter().flat_map(Inbox::open);
        let for_handler = open.filter(|push| !push.is_request() && push.key.answered().is_none());
        for_handler.filter(|push| !unstored.contains(&&push.key)).cloned().collect()
    }

    /// Acknowledges the pushes that a handler has got, without waiting for their copies. The client would otherwise send
    /// them again in its next session, and a push that ends its session would run for ever.
    fn acknowledge_begun_pushes(&mut self) {
        let Self { core, session } = self;
        let Some(attachment) = core.attachment_of(*session) else { return };
        // The search below goes through the waiting pushes of all clients.
        if core.attachments.get(attachment).is_none_or(|attached| attached.unstored == 0) {
            return;
        }
        let has_begun = |key: &PushKey| {
            core.replica.open_push(*session, key).is_none_or(|push| push.runner.is_some())
        };
        for push in core.pushes.take_unstored_of(attachment, has_begun) {
            core.acknowledge_push(push);
        }
    }

    /// Repeats another node's close of a session that this node has owned. After a long partition, that node has forgotten
    /// its close, and a claim that this node made meanwhile revives the session there.
    pub(in crate::proto::core) fn repeat_foreign_close(&mut self, now: Instant) {
        let Self { core, session } = self;
        let Some(closed) = core.replica.closed(*session) else { return };
        if closed.by.origin != core.id && core.restoring.is_none() {
            let Closed { owner, reason, .. } = closed;
            let known_at_close = core.replica.known_at_close(*session);
            core.commit(Op::closing(*session, owner, reason, known_at_close), now);
        }
    }

    /// Closes a session once its pushes are handled.
    #[cfg(feature = "socketio")]
    pub(crate) fn close_when_idle(&mut self, reason: CloseReason, now: Instant) {
        self.core.close_when_idle(self.session, reason, now);
    }

    /// Commits the close of the session, unless it is closed already. The operation names the node that must notify the
    /// handler: the owner if it is a live peer, or else this node. It also says which operations this node `knew`, so
    /// that a node with further pushes can defer the close. Repeating a deferred close keeps its node and its reason.
    pub(in crate::proto::core) fn close(&mut self, reason: CloseReason, now: Instant) {
        let Self { core, session } = self;
        let Some(owner) = core.replica.owner(*session) else { return };
        // Exactly one node notifies the handler, even if others claim the session meanwhile.
        let (owner, reason) = match core.replica.deferred_close(*session) {
            Some(first) => (first.owner, first.reason),
            None if core.peers.liveness.is_live(owner) => (owner, reason),
            None => (core.id, reason),
        };
        let mut knew = core.replica.applied().clone();
        // A push may be of a retired origin, or from a snapshot that is being restored.
        for push in core.replica.inbox(*session).into_iter().flat_map(Inbox::open) {
            knew.advance(push.id.origin, push.id.seq.next());
        }
        core.commit(Op::ClosedKnowing { session: *session, owner, reason, knew }, now);
    }

    /// Continues a close that was deferred, because the closing node did not know all pushes of the session. Some node
    /// must handle those pushes, and then close the session again. If the owner is gone, or has accepted none of them
    /// and so may have dropped the session, this node claims the session, at most once in each `OWNER_TIMEOUT`.
    pub(in crate::proto::core) fn finish_pushes(&mut self, now: Instant) {
        let Self { core, session } = self;
        let Some(close) = core.replica.deferred_close(*session) else { return };
        let Some(owner) = core.replica.owner(*session) else { return };
        let mut open = core.replica.inbox(*session).into_iter().flat_map(Inbox::open);
        let owner_will_run =
            open.any(|push| push.id.origin == owner) && !core.peers.is_gone(owner, &core.replica);
        drop(open);
        let may_claim_again =
            close.claimed_at.is_none_or(|claimed_at| now >= claimed_at + OWNER_TIMEOUT);
        if owner != core.id && !owner_will_run && may_claim_again && !core.leaving {
            core.replica.note_closing_claim(*session, now);
            Takeover::of(core, *session).adopt(Detachment::Other, now);
        }
        self.check(now);
    }

    /// Closes a session once its pushes are handled, because its client is done.
    pub(crate) fn close_for_client(&mut self, now: Instant) {
        self.core.close_when_idle(self.session, CloseReason::Client, now);
        self.set_flag(DONE, Flag::Set, now);
    }

    /// Returns whether it is the client that has closed the session, which may still wait for its pushes.
    #[cfg(feature = "node")]
    pub(crate) fn is_closed_by_client(&self) -> bool {
        let closed = self.core.replica.closed(self.session).map(|closed| closed.reason);
        closed.or_else(|| self.core.pushes.close_reason(self.session)) == Some(CloseReason::Client)
    }

    /// Keeps the session open, because its client is back.
    pub(in crate::proto::core) fn handle_return(&mut self, now: Instant) {
        self.core.pushes.cancel_close(self.session);
        self.set_flag(DONE, Flag::Removed, now);
    }

    /// Checks whether the session must end, and continues that end. It must if its client has said that it is done, if
    /// an earlier close was deferred, or if the application has ended it. In the last case, a client that is connected
    /// here gets its final messages, and is disconnected. In all cases, the owner closes the session once its pushes
    /// are handled.
    pub(in crate::proto::core) fn check(&mut self, now: Instant) {
        if self.has_attribute(DONE) == Some(true)
            && self.core.replica.owner(self.session) == Some(self.core.id)
        {
            self.core.close_when_idle(self.session, CloseReason::Client, now);
        }
        let Self { core, session } = self;
        if let Some(close) = core.replica.deferred_close(*session)
            && core.replica.owner(*session) == Some(core.id)
        {
            core.close_when_idle(*session, close.reason, now);
        }
        let ended_session =
            core.replica.session(*session).filter(|_| core.replica.is_ended(*session));
        let Some(ended_session) = ended_session.cloned() else { return };
        core.read_final_messages(*session);
        core.report_dismissal(&ended_session, CloseReason::Application);
        core.end_attachment(*session, Ended::Closed(CloseReason::Application));
        core.pushes.note_ended(*session);
        if ended_session.claim.node != core.id {
            return;
        }
        if ended_session.presence == Presence::Attached && !core.is_idle(*session) {
            let epoch = ended_session.claim.epoch;
            core.commit(
                Op::SessionDetached { session: *session, epoch, why: Detachment::Other },
                now,
            );
        }
        core.close_when_idle(*session, CloseReason::Application, now);
    }

    /// Closes an ended session that has waited for its owner, or waits for its remaining pushes.
    pub(in crate::proto::core) fn handle_timeout(&mut self, now: Instant) {
        Threshold::OwnerTime.record_crossed();
        self.core.close_when_idle(self.session, CloseReason::Application, now);
    }

    /// Returns whether the session has an attribute, or `None` if the session is not open.
    fn has_attribute(&self, name: &str) -> Option<bool> {
        self.core.replica.session(self.session)?;
        Some(self.core.replica.attributes(self.session)?.get(name).is_some())
    }

    /// Sets or removes an attribute of an open session, unless that changes nothing.
    fn set_flag(&mut self, name: &str, flag: Flag, now: Instant) {
        let is_set = flag == Flag::Set;
        if self.has_attribute(name) == Some(!is_set) {
            let number = self.core.replica.next_attribute();
            let value = is_set.then(|| "true".into());
            let op = Op::AttributeSet { session: self.session, name: name.into(), number, value };
            self.core.commit(op, now);
        }
    }
}

/// The state of an attribute whose value does not matter.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Flag {
    Set,
    Removed,
}
