//! [`Turns`]: when this node may [run](crate::proto::pushing::runner) the pushes of one session.
//!
//! The pushes for handlers run one at a time in the whole cluster. A client's requests about its channels have a queue
//! of their own, so that no handler delays them.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has channels"))]

use std::time::Instant;

use crate::{
    id::{MessageId, PushKey, SessionId},
    message::Message,
    proto::{Core, CoreEvent, Op, OpenPush, Presence, core::standstill, pushing::runner::Runner},
};

/// The open pushes of one session.
#[derive(Debug)]
pub(crate) struct Turns<'a> {
    core: &'a mut Core,
    session: SessionId,
}

impl<'a> Turns<'a> {
    pub(crate) fn of(core: &'a mut Core, session: SessionId) -> Self {
        Self { core, session }
    }

    /// See [`Core::begin_push`].
    pub(in crate::proto::core) fn begin(&mut self, now: Instant) -> Option<(PushKey, Message)> {
        if !self.may_begin() {
            return None;
        }
        if self.runs_elsewhere(now)
            || self.may_have_rival()
            || self.is_in_backlog(now)
            || standstill::may_be_stale(self.core, now)
        {
            self.core.pushes.hold(self.session);
            return None;
        }
        if self.core.pushes.is_stopped && !self.core.peers.linked().is_empty() {
            return None;
        }
        self.take(false, now)
    }

    /// Returns the client's next request about its channels, and marks it as begun.
    pub(crate) fn begin_request(&mut self, now: Instant) -> Option<(PushKey, Message)> {
        if self.may_begin() { self.take(true, now) } else { None }
    }

    /// Leaves a push that this node has begun to whichever node owns the session.
    pub(crate) fn resign(&mut self, key: &PushKey, now: Instant) {
        let Self { core, session } = self;
        if let Some(runner) = core.replica.take_runner(*session, key)
            && !core.leaving
        {
            core.commit(Op::Handled { session: *session, key: runner.resignation() }, now);
            if !core.pushes.is_stopped {
                self.announce();
            }
        }
    }

    /// Goes on with a session whose pushes had to wait.
    pub(in crate::proto::core) fn resume(&mut self, now: Instant) {
        self.core.pushes.release(self.session);
        self.announce();
        self.handle_progress(now);
    }

    /// Goes on with all sessions whose pushes wait. Those that still cannot begin wait again.
    pub(in crate::proto::core) fn resume_all(core: &mut Core, now: Instant) {
        for session in core.pushes.release_all() {
            Turns::of(core, session).resume(now);
        }
    }

    /// Goes on with the pushes that have waited for a [backlog](crate::proto::replication::backlog), if one is over.
    pub(in crate::proto::core) fn end_backlogs(core: &mut Core, now: Instant) {
        let mut has_ended = false;
        for (_, peer) in core.peers.iter_mut() {
            if peer.backlog.as_ref().is_some_and(|backlog| backlog.is_over(&core.replica, now)) {
                peer.backlog = None;
                has_ended = true;
            }
        }
        if has_ended {
            Self::resume_all(core, now);
        }
    }

    /// Lets the client push again, or ends the session, if either has waited for a push to be handled.
    pub(in crate::proto::core) fn handle_progress(&mut self, now: Instant) {
        let Self { core, session } = self;
        core.pushes.handle_room(*session, &mut core.attachments);
        if let Some(reason) = core.pushes.close_reason(*session) {
            core.close_when_idle(*session, reason, now);
        }
    }

    /// Reports a push that was accepted: to a caller that waits for it as an answer, and to the session's owner.
    pub(in crate::proto::core) fn handle_accepted(&mut self, key: &PushKey) {
        let Self { core, session } = self;
        core.pushes.wake_if_patient(*session, &mut core.attachments);
        let Some(push) = core.replica.open_push(*session, key) else { return };
        if key.answered().is_some() {
            core.pushes.note_answer(*session, key.clone(), push.message.clone());
        }
        if let Some(known) = core.replica.session(*session)
            && known.claim.node == core.id
            && !core.is_taking_over(*session)
        {
            let session = known.clone();
            core.queues.push(if push.is_request() {
                CoreEvent::Requested { session }
            } else {
                CoreEvent::Pushed { session }
            });
        }
    }

    /// Reports all open pushes again.
    pub(in crate::proto::core) fn announce(&mut self) {
        let inbox = self.core.replica.inbox(self.session).into_iter();
        let open = inbox.flat_map(|inbox| inbox.open().map(|push| push.key.clone()));
        for key in open.collect::<Vec<_>>() {
            self.handle_accepted(&key);
        }
    }

    /// Returns whether the pushes of a session wait for something that this node cannot do.
    pub(crate) fn are_held(core: &Core, session: SessionId) -> bool {
        core.pushes.is_held(session)
    }

    /// Returns whether any session waits for another node's handler, or may learn that it has to.
    pub(crate) fn any_waits(core: &Core) -> bool {
        core.pushes.holds_any() || core.takeovers.next_due().is_some()
    }

    /// Lets this node begin no further push that a peer could run instead, because it is about to shut down.
    pub(crate) fn stop(core: &mut Core) {
        core.pushes.is_stopped = true;
    }

    /// Returns the last open push for a handler that the client has sent before the request `key`.
    pub(crate) fn last_before(core: &Core, session: SessionId, key: &PushKey) -> Option<PushKey> {
        let earlier = core.replica.inbox(session)?.open().take_while(|push| push.key != *key);
        earlier.filter(|push| !push.is_request()).last().map(|push| push.key.clone())
    }

    fn may_begin(&mut self) -> bool {
        let Self { core, session } = self;
        let is_own = core.replica.owner(*session) == Some(core.id);
        if !is_own || core.is_taking_over(*session) || core.leaving {
            return false;
        }
        // The snapshot may contain what another handler has done.
        if core.restoring.is_some() {
            core.pushes.hold(*session);
            return false;
        }
        true
    }

    fn runs_elsewhere(&self, now: Instant) -> bool {
        let Self { core, session } = self;
        let mut running =
            core.replica.inbox(*session).into_iter().flat_map(|inbox| inbox.running(now));
        running.any(|(_, runner)| {
            runner.node() != core.id && core.peers.liveness.is_live(runner.node())
        })
    }

    fn may_have_rival(&self) -> bool {
        let Self { core, session } = self;
        let known =
            core.replica.session(*session).filter(|known| known.presence != Presence::Attached);
        known.is_some_and(|known| core.orphans.may_have_rival(known.claim, &core.peers))
    }

    /// Returns whether a push that another node has accepted may only look open.
    fn is_in_backlog(&self, now: Instant) -> bool {
        let Self { core, session } = self;
        core.peers.iter().filter_map(|(_, peer)| peer.backlog.as_ref()).any(|backlog| {
            let open = core.replica.inbox(*session).into_iter().flat_map(|inbox| inbox.open());
            open.filter(|push| push.id.origin != core.id && !push.is_request())
                .any(|push| backlog.may_finish(push.id, &core.replica, now))
        })
    }

    fn take(&mut self, is_request: bool, now: Instant) -> Option<(PushKey, Message)> {
        let Self { core, session } = self;
        let runner = Runner(MessageId::new(core.id, core.replica.applied().get(core.id)));
        let OpenPush { key, id, message, .. } =
            core.replica.begin_push(*session, runner, is_request)?.clone();
        // Peers must apply the push before its effects, or they could not record those effects.
        if !core.replica.is_retired(id.origin) {
            core.follow_journal(id.origin, id.seq.next(), now);
        }
        core.follow_handled(*session, now);
        Some((key, message))
    }
}
