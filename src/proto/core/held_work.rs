//! The calls that a node holds back: while it may not run them, and during a
//! [`Hold`](crate::proto::membership::hold::Hold).
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node warns"))]

use std::time::Instant;

use super::Core;
use crate::{
    id::{PushKey, SessionId},
    proto::{Act, OpenPush, PushQueue, wire::marks::CallMark},
};

impl Core {
    /// Returns whether an open call must be dropped, because a store has brought it that may be outdated.
    pub(crate) fn is_call_stale(&self, session: SessionId, key: &PushKey, now: Instant) -> bool {
        self.is_inherited(session, key)
            && self
                .replica
                .inbox(session)
                .is_some_and(|inbox| inbox.has(&CallMark::GivenUp(key).key(), now))
    }

    /// Returns since when a call, a job or a timer may have waited only for members that are unaccounted for.
    pub(crate) fn holds_work_since(&self, now: Instant) -> Option<Instant> {
        let has_work = !self.held_queues.is_empty()
            || self.exclusives.has_waiting()
            || self.schedules.has_waiting(now);
        let is_only_cause = self.is_able_to(Act::Run) && !self.lacks_backlog();
        self.members.hold().filter(|_| has_work && is_only_cause)?.lasting_since(now)
    }

    /// Returns whether the next push of a queue must wait. Its session is reported again once it may run.
    pub(super) fn try_hold_queue(
        &mut self,
        session: SessionId,
        queue: PushQueue,
        now: Instant,
    ) -> bool {
        let must_wait = self.is_queue_held(session, queue, now);
        if must_wait {
            self.held_queues.insert(session, queue);
        }
        must_wait
    }

    /// Handles a push that a client has just sent. If it is held, it may run now.
    pub(super) fn release_resent_push(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if self.members.hold().is_some()
            && let Some(sent) = self.replica.open_push(session, key)
        {
            self.members.handle_resent(session, sent, &self.peers.liveness);
            self.check_held_queues(session, now);
        }
    }

    /// Lets the queues of the next few sessions go on, if they need not wait any more.
    pub(super) fn check_some_held_queues(&mut self, now: Instant) {
        for session in self.held_queues.next_slice(self.limits.at_once) {
            self.check_held_queues(session, now);
        }
    }

    /// Reports all held pushes again. Those that must still wait are held again.
    pub(super) fn release_held_queues(&mut self) {
        for session in self.held_queues.take_sessions() {
            self.report_open_pushes(session);
        }
    }

    /// Returns whether a live peer had operations when its link began, and this node still lacks them.
    pub(super) fn lacks_backlog(&self) -> bool {
        self.condition.sync.lacks_any_backlog(&self.peers.liveness, &self.replica)
    }

    /// Reports a session's pushes again if one of its queues need not wait any more.
    fn check_held_queues(&mut self, session: SessionId, now: Instant) {
        if self.held_queues.of(session).any(|queue| !self.is_queue_held(session, queue, now)) {
            self.held_queues.remove(session);
            self.report_open_pushes(session);
        }
    }

    fn is_queue_held(&self, session: SessionId, queue: PushQueue, now: Instant) -> bool {
        if !self.is_able_to(if queue == PushQueue::Requests { Act::Request } else { Act::Run }) {
            return true;
        }
        let Some(hold) = self.members.hold() else { return false };
        self.held_pushes(session, now).any(|push| self.queue_of(push) == queue)
            || hold.awaits_missing_pushes(now) && self.lacks_earlier_push(session, queue)
    }

    /// Returns whether the client has made a push before the next one of a queue, and this node lacks it.
    fn lacks_earlier_push(&self, session: SessionId, queue: PushQueue) -> bool {
        let Some(inbox) = self.replica.inbox(session) else { return false };
        let next = inbox.open().find(|push| push.runner.is_none() && self.queue_of(push) == queue);
        next.is_some_and(|push| inbox.lacks_before(&push.key))
    }

    pub(super) fn give_up_held_pushes(&mut self, now: Instant) {
        let mut stale = Vec::new();
        for session in self.replica.sessions() {
            let held = self.held_pushes(session.id, now);
            stale.extend(held.map(|push| (session.id, CallMark::GivenUp(&push.key).key())));
        }
        for (session, key) in stale {
            self.note_push(session, &key, now);
        }
    }

    /// Returns the pushes of a session that may neither run nor be dropped yet.
    fn held_pushes(&self, session: SessionId, now: Instant) -> impl Iterator<Item = &OpenPush> {
        let open = self.replica.inbox(session).into_iter().flat_map(|inbox| inbox.open());
        open.filter(move |push| {
            self.members.holds(session, push, &self.peers.liveness)
                && !self.is_call_stale(session, &push.key, now)
        })
    }
}
