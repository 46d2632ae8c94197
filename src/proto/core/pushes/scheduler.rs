//! [`PushScheduler`]: when this node may run the pushes of one session.
//!
//! The pushes for handlers run one at a time in the whole cluster. A client's requests about its channels have a queue
//! of their own, so that no handler delays them. [`PushScheduler::may_begin`] decides for both, and [`PushScheduler::advance`] ends each wait.
//!
//! A push is *open* until its handler has returned. Its *runner* is the node that has begun it. This node is *in doubt*
//! if it may be behind its peers, so that another node may have had the session meanwhile. To *follow* operations is to
//! make all nodes apply this node's next operations only after them.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has channels"))]

use std::time::Instant;

use crate::{
    id::{MessageId, PushKey, SessionId},
    message::Message,
    proto::{
        Core, CoreEvent, Op, OpenPush, Parting,
        core::SessionEnd,
        pushing::{
            fence::{Fence, Missing},
            runner::Runner,
        },
        replication::sync_state::Freshness,
    },
};

/// Decides when this node runs the open pushes of one session.
#[derive(Debug)]
pub(crate) struct PushScheduler<'a> {
    core: &'a mut Core,
    session: SessionId,
}

impl<'a> PushScheduler<'a> {
    pub(crate) fn of(core: &'a mut Core, session: SessionId) -> Self {
        Self { core, session }
    }

    /// See [`Core::begin_push`].
    pub(in crate::proto::core) fn begin(&mut self, now: Instant) -> Option<(PushKey, Message)> {
        let is_request = false;
        self.begin_next(is_request, now)
    }

    /// Returns the client's next request about its channels, and marks it as begun.
    pub(crate) fn begin_request(&mut self, now: Instant) -> Option<(PushKey, Message)> {
        let is_request = true;
        self.begin_next(is_request, now)
    }

    /// Gives up this node's run of a push, so that the session's owner can begin the push again.
    pub(crate) fn resign(&mut self, key: &PushKey, now: Instant) {
        let Self { core, session } = self;
        if let Some(runner) = core.replica.take_runner(*session, key)
            && !core.leaving
        {
            core.commit(Op::Handled { session: *session, key: runner.resignation() }, now);
        }
    }

    /// Advances the next slice of the waits that are due.
    pub(in crate::proto::core) fn advance_due(core: &mut Core, now: Instant) {
        for _ in 0..core.limits.at_once.get() {
            let Some(session) = core.waits.pop_due(now) else { return };
            PushScheduler::of(core, session).advance(now);
        }
    }

    /// Advances what a session of this node waits for before its pushes may run: its fence, and pushes that other nodes
    /// still run. Sends the due queries to peers, and raises a new fence if a node that ran a push is lost. Wakes the
    /// connection once it may deliver messages again. Reports the unhandled pushes to the hub again once the fence is
    /// passed or the wait has ended.
    pub(in crate::proto::core) fn advance(&mut self, now: Instant) {
        let Self { core, session } = self;
        if core.sync.has_unnoticed_pause(now) {
            core.check_pause(now); // A pause must not count as a wait for an answer.
        }
        let claim = core.replica.session(*session).map(|record| record.claim);
        let Some(claim) = claim.filter(|claim| claim.node == core.id) else { return };
        let Some(wait) = core.waits.get(*session) else { return };
        if wait.fence.is_none() && wait.running.has_lost_runner(&core.peers.liveness) {
            return self.raise_fence(now);
        }
        let was_holding_reads = core.is_asking(*session);
        let passed_fence = core.waits.advance(*session, claim, &mut core.peers, &core.replica, now);
        if passed_fence.is_some() || was_holding_reads && !core.is_asking(*session) {
            core.attachments.wake_session(*session);
            core.queues.note_news();
        }
        let has_wait_ended = core.waits.get(*session).is_none();
        if let Some(fence) = &passed_fence {
            self.handle_fence_passed(fence, now);
        }
        if passed_fence.is_some() || has_wait_ended {
            self.report_open_pushes();
            self.handle_progress(now);
        }
    }

    /// Lets the client push again, or ends the session, if either has waited for a push to be handled.
    pub(in crate::proto::core) fn handle_progress(&mut self, now: Instant) {
        let Self { core, session } = self;
        core.pushes.wake_client_awaiting_room(*session, &mut core.attachments);
        if let Some(reason) = core.pushes.close_reason(*session) {
            core.close_when_idle(*session, reason, now);
        }
    }

    /// Handles a push that any node has accepted.
    pub(in crate::proto::core) fn handle_accepted(&mut self, key: &PushKey, now: Instant) {
        let Self { core, session } = self;
        let is_foreign = |push: &OpenPush| push.id.origin != core.id;
        if core.replica.open_push(*session, key).is_some_and(is_foreign)
            && core.replica.owner(*session) == Some(core.id)
            && !core.is_taking_over(*session)
        {
            self.raise_fence(now); // The accepting node took itself for the owner, and may run the push.
        }
        self.report_push(key);
    }

    /// Queues an event, so that the hub runs a push that is not handled yet. Does nothing unless this node owns the
    /// session and has finished taking it over.
    fn report_push(&mut self, key: &PushKey) {
        let Self { core, session } = self;
        let Some(push) = core.replica.open_push(*session, key) else { return };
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

    /// Returns whether other nodes may have run a session's pushes without this one knowing. That is so while this node is
    /// not [current](Freshness), until all peers have answered for that session.
    pub(in crate::proto::core) fn is_in_doubt(&mut self, now: Instant) -> bool {
        if self.core.freshness(now) == Freshness::Current {
            return false;
        }
        self.core.check_pause(now); // No answer from before a pause counts.
        !self.core.waits.confirmed.contains(&self.session)
    }

    /// Raises the fence if this node is [in doubt](Self::is_in_doubt).
    pub(in crate::proto::core) fn raise_fence_if_in_doubt(&mut self, now: Instant) {
        if !self.core.is_taking_over(self.session) && self.is_in_doubt(now) {
            self.raise_fence(now);
        }
    }

    /// Returns whether a handler has asked for a push of a session that still waits, and got none.
    pub(crate) fn has_held_push(core: &Core, session: SessionId) -> bool {
        core.waits.get(session).is_some_and(|wait| wait.is_held)
    }

    /// Returns whether any session waits for another node.
    pub(crate) fn any_waits(core: &Core) -> bool {
        !core.waits.is_empty()
    }

    /// Takes the answer or operation that an overdue fence waits for, if a fence was overdue since the last call.
    pub(crate) fn take_overdue(core: &mut Core) -> Option<Missing> {
        core.waits.overdue.take()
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

    /// Returns whether this node may begin a push: it owns the session, is not leaving, and has passed the fence. A
    /// push for a handler also waits for other nodes' runs. Raises the fence if this node is in doubt.
    ///
    /// `is_request` is true for a request about channels, such as a subscription. A node that is stopping still begins
    /// those, but leaves the pushes for handlers to its peers, if it has any.
    fn may_begin(&mut self, is_request: bool, now: Instant) -> bool {
        let Self { core, session } = self;
        let is_stopping = core.pushes.is_stopped && !is_request && !core.peers.linked().is_empty();
        if core.replica.owner(*session) != Some(core.id) || core.leaving || is_stopping {
            return false;
        }
        self.raise_fence_if_in_doubt(now);
        let Some(wait) = self.core.waits.get_mut(self.session) else { return true };
        // Note that a handler is kept waiting, which is worth a warning if it lasts.
        wait.is_held |= !is_request;
        is_request && wait.fence.is_none()
    }

    /// Gives up the right to run the session's pushes, until all peers have answered.
    pub(super) fn raise_fence(&mut self, now: Instant) {
        self.core.replica.note_work(self.session);
        self.core.waits.raise_fence(self.session, &self.core.peers, now);
        self.advance(now);
    }

    /// Marks the session's next push as begun by this node, and returns its key and its message. Returns `None` if
    /// there is none, or if this node may not run it now.
    ///
    /// `is_request` chooses the queue: true for the client's requests about channels, such as subscriptions, and false
    /// for the pushes for handlers. Whatever this node does next is ordered after the push's acceptance, and after the
    /// session's handled pushes.
    fn begin_next(&mut self, is_request: bool, now: Instant) -> Option<(PushKey, Message)> {
        if !self.may_begin(is_request, now) {
            return None;
        }
        let Self { core, session } = self;
        // The run is identified by this node and the current end of its journal.
        let runner = Runner(MessageId::new(core.id, core.replica.applied().get(core.id)));
        let OpenPush { key, id, message, .. } =
            core.replica.begin_push(*session, runner, is_request)?.clone();
        // Peers must apply the push before its effects, or they could not record those effects.
        if !core.replica.is_retired(id.origin) {
            core.follow_journal(id.origin, id.seq.next(), now);
        }
        core.follow_handled_pushes(*session, now);
        Some((key, message))
    }

    /// Orders this node's next operations after those of the earlier owners, and checks whether the session must end.
    ///
    /// If a node that may be behind has passed the fence by the answers of all peers, the session is marked as
    /// confirmed, so that they are not asked again. If the last owner has handed the session over instead, the
    /// connection records that.
    fn handle_fence_passed(&mut self, fence: &Fence, now: Instant) {
        if fence.handed_over_by().is_none() && self.is_in_doubt(now) {
            self.core.waits.confirmed.insert(self.session);
        }
        let Self { core, session } = self;
        if fence.handed_over_by().is_some() {
            core.attachments.note_parting(*session, Parting::Whole);
        }
        let mut dependencies = fence.awaited.clone();
        dependencies.meet(core.replica.applied()); // Keeps only what this node has applied.
        if let Some(last_owner) = fence.last_owner {
            dependencies.advance(last_owner, core.replica.applied().get(last_owner));
        }
        for (origin, next) in dependencies.iter() {
            core.follow_journal(origin, next, now);
        }
        SessionEnd::of(core, *session).check(now);
    }

    /// Reports all open pushes again.
    fn report_open_pushes(&mut self) {
        let inbox = self.core.replica.inbox(self.session).into_iter();
        let open = inbox.flat_map(|inbox| inbox.open().map(|push| push.key.clone()));
        for key in open.collect::<Vec<_>>() {
            self.report_push(&key);
        }
    }
}
