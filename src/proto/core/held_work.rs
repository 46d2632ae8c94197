//! The calls, jobs and timers that a node holds back: during a [`Hold`], and below a lasting minimum of nodes.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has members"))]

use std::time::Instant;

use super::Core;
use crate::{
    id::{PushKey, SessionId},
    proto::{
        OpenPush, PushQueue, membership::hold::Hold, replication::sync_state::Awaited,
        wire::marks::CallMark,
    },
};

impl Core {
    /// Sets the number of nodes below which this one begins no work.
    pub(crate) fn keep_min_nodes(&mut self, nodes: usize) {
        self.min_peers = nodes.saturating_sub(1);
    }

    /// Returns whether this node sees fewer nodes than it must keep.
    pub(crate) fn is_below_minimum(&self) -> bool {
        self.peers.liveness.live().len() < self.min_peers
    }

    /// Returns whether an open call must be dropped, because a store has brought it that may be outdated.
    pub(crate) fn is_call_stale(&self, session: SessionId, key: &PushKey, now: Instant) -> bool {
        self.is_inherited(session, key)
            && self
                .replica
                .inbox(session)
                .is_some_and(|inbox| inbox.has(&CallMark::GivenUp(key).key(), now))
    }

    /// Returns since when a call, a job or a timer may have waited for members that are unaccounted for.
    pub(crate) fn holds_work_since(&self, now: Instant) -> Option<Instant> {
        let has_work = !self.held_queues.is_empty()
            || self.exclusives.has_waiting()
            || self.schedules.next_due().is_some_and(|due| due <= now);
        self.awaits_members_since(now).filter(|_| has_work)
    }

    /// Returns since when a hold has lasted, unless the news of its members may still be on the way from a peer.
    pub(super) fn awaits_members_since(&self, now: Instant) -> Option<Instant> {
        self.hold.as_ref().filter(|_| !self.lacks_backlog())?.lasting_since(now)
    }

    /// Returns whether this node must not begin a job or publish a scheduled message.
    pub(super) fn holds_duties(&self) -> bool {
        self.hold.is_some() || self.is_below_minimum()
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
        let Some(hold) = &mut self.hold else { return };
        let Some(sent) = self.replica.open_push(session, key) else { return };
        if !self.members.has_seen(sent.id.origin, &self.peers.liveness) {
            hold.handle_resent(session, key);
        }
        self.check_held_queues(session, now);
    }

    pub(super) fn begin_hold_if_due(&mut self, now: Instant) {
        if self.members.has_unaccounted(&self.peers.liveness) {
            self.hold.get_or_insert_with(|| Hold::new(now));
            self.members.handle_hold(&self.peers.liveness, now);
        }
    }

    /// Begins or ends the hold, and lets the queues go on that need not wait any more.
    pub(super) fn check_hold(&mut self, now: Instant) {
        self.begin_hold_if_due(now);
        self.end_hold_if_due(now);
        for session in self.held_queues.next_slice(self.limits.at_once) {
            self.check_held_queues(session, now);
        }
    }

    /// Ends the hold once every member is accounted for, and this node has what its peers know.
    ///
    /// The other members count as lost once a majority is back. They also do after the session time, but then nothing is
    /// known about the held calls, so those are given up.
    fn end_hold_if_due(&mut self, now: Instant) {
        let Some(hold) = &self.hold else { return };
        let is_overdue = hold.has_lasted(self.limits.session_kept, now);
        if !is_overdue && (self.lacks_backlog() || self.restoring.is_some()) {
            return;
        }
        let liveness = &self.peers.liveness;
        let has_majority =
            hold.lasting_since(now).is_some() && self.members.is_majority_back(liveness);
        if !has_majority && self.members.has_unaccounted(liveness) {
            if !is_overdue {
                return;
            }
            self.give_up_held_pushes(now);
        }
        self.edit_members(self.members.mark_unaccounted(&self.peers.liveness), now);
        self.hold = None;
        self.release_held_work(now);
    }

    /// Handles a new peer. If the minimum is reached with it, the other side may have done this node's work meanwhile.
    pub(super) fn check_minimum_reached(&mut self, now: Instant) {
        if self.peers.liveness.live().len() == self.min_peers {
            self.sync.wait_for(Awaited::Peers, now);
            self.release_held_work(now);
        }
    }

    /// Returns whether a live peer had operations when its link began, and this node still lacks them.
    pub(super) fn lacks_backlog(&self) -> bool {
        self.sync.lacks_any_backlog(&self.peers.liveness, &self.replica)
    }

    fn release_held_work(&mut self, now: Instant) {
        for session in self.held_queues.take_sessions() {
            self.report_open_pushes(session);
        }
        self.recheck_subscriptions(now);
    }

    /// Reports a session's pushes again if one of its queues need not wait any more.
    fn check_held_queues(&mut self, session: SessionId, now: Instant) {
        if self.held_queues.of(session).any(|queue| !self.is_queue_held(session, queue, now)) {
            self.held_queues.remove(session);
            self.report_open_pushes(session);
        }
    }

    fn is_queue_held(&self, session: SessionId, queue: PushQueue, now: Instant) -> bool {
        if self.is_below_minimum() {
            return true;
        }
        let Some(hold) = &self.hold else { return false };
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
            self.hold.as_ref().is_some_and(|hold| !hold.is_resent(session, &push.key))
                && push.is_for_handler()
                && !self.members.has_seen(push.id.origin, &self.peers.liveness)
                && !self.is_call_stale(session, &push.key, now)
        })
    }
}
