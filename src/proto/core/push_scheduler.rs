//! When this node may run the pushes of one session.
//!
//! The pushes of each [queue](PushQueue) run one at a time in the whole cluster. [`Core::may_begin_push`] decides, and
//! [`Core::advance_wait`] ends each wait.
//!
//! This node is *in doubt* if it may be behind its peers, so that another node may have had the session meanwhile.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has channels"))]

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use crate::{
    id::{MessageId, PushKey, Seq, SessionId},
    message::Message,
    proto::{
        Act, AttachmentKey, Core, CoreEvent, Op, OpenPush, Parting, PushFacts, PushQueue,
        pushing::{
            fence::{Fence, Missing},
            queues::{self, ChannelTopics},
            runner::Runner,
        },
        wire::marks::CallMark,
    },
};

/// What this node needs to begin pushes, apart from their sessions.
#[derive(Debug, Default)]
pub(super) struct Scheduling {
    pub(super) topics: ChannelTopics,
    /// The number of this node's last run.
    last_run: Seq,
}

/// A push that this node has begun.
#[derive(Debug)]
pub(crate) struct BegunPush {
    pub(crate) key: PushKey,
    pub(crate) queue: PushQueue,
    pub(crate) message: Message,
    pub(crate) facts: PushFacts,
    pub(crate) arrived_at: Instant,
    pub(crate) began: Instant,
    /// True if it must be dropped, because a store has brought it that may be outdated.
    pub(crate) is_stale: bool,
    /// True if its client is connected here as a writer of its channel, and has not withdrawn it. The driver clears this
    /// once the push has to wait.
    pub(crate) is_checked: bool,
}

impl Core {
    /// Sets which topics have queues of their own. Call it before any push begins.
    pub fn set_channel_topics(
        &mut self,
        is_channel: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) {
        self.scheduling.topics = ChannelTopics(Arc::new(is_channel));
    }

    /// Returns the next push that a session's handler must receive, and marks it as begun. Returns `None` if
    /// there is none for this node's handler now:
    ///
    /// - The handler has received all pushes.
    /// - Another node owns the session.
    /// - This node is about to leave, so the next owner calls its handler.
    /// - This node does not know yet what other nodes have done for the session. An event follows later.
    /// - An earlier owner's handler is still running a push. An event follows later.
    /// - This node has stopped, or an old store has left the push open. An event follows later.
    ///
    /// A handler that receives one push at a time receives them in the order in which the client sent them,
    /// even if another node owned the session for a while. On every node, the handler's operations for this
    /// push come after the operation that accepted it, and after the operations for earlier pushes.
    pub fn begin_push(&mut self, session: SessionId, now: Instant) -> Option<(PushKey, Message)> {
        self.begin_push_in(session, PushQueue::Session, now)
    }

    /// Does the same as [`begin_push`](Self::begin_push) for any queue. The caller runs one push of a queue at a time,
    /// and then calls [`continue_queue`](Self::continue_queue).
    pub fn begin_push_in(
        &mut self,
        session: SessionId,
        queue: PushQueue,
        now: Instant,
    ) -> Option<(PushKey, Message)> {
        self.begin_unchecked(session, queue, now).map(|push| (push.key, push.message))
    }

    /// Does the same as [`begin_push_in`](Self::begin_push_in), and returns all that the push's run must know.
    pub(crate) fn begin_next(
        &mut self,
        session: SessionId,
        queue: PushQueue,
        now: Instant,
    ) -> Option<BegunPush> {
        let push = self.begin_unchecked(session, queue, now)?;
        let own_path = || Some(&*self.replica.session(session)?.path);
        let topic = queues::topic_of(&push.message).or_else(own_path);
        let is_checked = topic.is_some_and(|topic| self.is_connected_writer(session, topic))
            && !self.is_call_withdrawn(session, &push.key, now);
        Some(BegunPush {
            is_checked,
            is_stale: self.is_call_stale(session, &push.key, now),
            ..push
        })
    }

    /// Begins the call to an `App` that a connection has just brought, in place of reporting it. Does nothing unless it
    /// is the only open push of a session that is ready, and waits for nothing.
    pub(crate) fn begin_accepted(&mut self, key: AttachmentKey, now: Instant) -> Option<BegunPush> {
        let session = self.session_of(key)?;
        let queue = match self.outputs().events.back()? {
            CoreEvent::Queued { session: sender, queue: queue @ PushQueue::Channel(_) }
                if sender.id == session && sender.ready =>
            {
                *queue
            }
            _ => return None,
        };
        let mut open = self.replica.inbox(session)?.open();
        // A push that another node has accepted may have been withdrawn, or come from an old store.
        let push = open.next()?;
        let is_new = push.id.origin == self.id && open.next().is_none();
        drop(open);
        if !is_new || self.waits.get(session).is_some() || self.held_topics(key).next().is_some() {
            return None;
        }
        self.outputs().events.pop_back();
        let Some(push) = self.begin_unchecked(session, queue, now) else {
            self.report_queue(session, queue);
            return None;
        };
        Some(BegunPush {
            is_checked: push.facts.is_from_writer && !self.is_ending(session),
            ..push
        })
    }

    fn begin_unchecked(
        &mut self,
        session: SessionId,
        queue: PushQueue,
        now: Instant,
    ) -> Option<BegunPush> {
        if !self.may_begin_push(session, queue, now) {
            return None;
        }
        self.scheduling.last_run = self.scheduling.last_run.next();
        let runner = Runner(MessageId::new(self.id, self.scheduling.last_run));
        let is_in_queue = |push: &OpenPush| self.scheduling.topics.queue_of_open(push) == queue;
        let push = self.replica.inbox_mut(session)?.begin(runner, is_in_queue)?;
        let accepted_by = push.id;
        let begun = BegunPush {
            key: push.key.clone(),
            queue,
            message: push.message.clone(),
            facts: push.facts,
            arrived_at: push.arrived_at.unwrap_or(now),
            began: now,
            is_stale: false,
            is_checked: false,
        };
        // Peers must apply the push before its effects, or they could not record those effects.
        if !self.replica.is_retired(accepted_by.origin) {
            self.follow_journal(accepted_by.origin, accepted_by.seq.next(), now);
        }
        self.follow_handled_pushes(session, now);
        Some(begun)
    }

    /// Reports a queue again if it has further pushes. Those of the session's own queue are reported one by one.
    pub fn continue_queue(&mut self, session: SessionId, queue: PushQueue) {
        if queue != PushQueue::Session && self.has_open_push_in(session, queue) {
            self.report_queue(session, queue);
        }
    }

    /// Gives up this node's run of a push, so that the session's owner can begin the push again.
    pub fn resign_push(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if let Some(runner) = self.replica.take_runner(session, key)
            && self.is_able_to(Act::Record)
        {
            // Nothing else reports a push of the session's own queue a second time.
            let push = self.replica.open_push(session, key);
            if push.is_some_and(|push| self.queue_of(push) == PushQueue::Session) {
                self.held_queues.insert(session, PushQueue::Session);
            }
            let key = CallMark::Resigned(runner).key();
            self.commit(Op::Handled { session, key, outcome: None }, now);
        }
    }

    /// Advances the next slice of the waits that are due.
    pub(super) fn advance_due_waits(&mut self, now: Instant) {
        for _ in 0..self.limits.at_once.get() {
            let Some(session) = self.waits.pop_due(now) else { return };
            self.advance_wait(session, now);
        }
    }

    /// Advances what a session of this node waits for before its pushes may run: its fence, and pushes that other nodes
    /// still run. Sends the due queries to peers, and raises a new fence if a node that ran a push is lost. Wakes the
    /// connection once it may deliver messages again. Reports the unhandled pushes to the hub again once the fence is
    /// passed or such a run has ended.
    pub(super) fn advance_wait(&mut self, session: SessionId, now: Instant) {
        self.notice_pause(now); // A pause must not count as a wait for an answer.
        let claim = self.replica.session(session).map(|record| record.claim);
        let Some(claim) = claim.filter(|claim| claim.node == self.id) else { return };
        let Some(wait) = self.waits.get(session) else { return };
        if wait.fence.is_none() && wait.running.has_lost_runner(&self.peers.liveness) {
            return self.raise_fence(session, now);
        }
        let runs_before = wait.running.0.len();
        let was_holding_reads = self.is_asking(session);
        let passed_fence = self.waits.advance(session, claim, &mut self.peers, &self.replica, now);
        if passed_fence.is_some() || was_holding_reads && !self.is_asking(session) {
            self.attachments.wake_session(session);
            self.queues.note_news();
        }
        let has_run_ended =
            self.waits.get(session).is_none_or(|wait| wait.running.0.len() < runs_before);
        if let Some(fence) = &passed_fence {
            self.handle_fence_passed(session, fence, now);
        }
        if passed_fence.is_some() || has_run_ended {
            self.report_open_pushes(session);
            self.handle_push_progress(session, now);
        }
    }

    /// Lets the client push again, or ends the session, if either has waited for a push to be handled.
    pub(super) fn handle_push_progress(&mut self, session: SessionId, now: Instant) {
        self.pushes.wake_client_awaiting_room(session, &mut self.attachments);
        if let Some(reason) = self.pushes.close_reason(session) {
            self.close_when_idle(session, reason, now);
        }
    }

    /// Handles a push that any node has accepted.
    pub(super) fn handle_push_accepted(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if self.replica.owner(session) != Some(self.id) {
            return;
        }
        let Some(push) = self.replica.inbox_mut(session).and_then(|inbox| inbox.find_mut(key))
        else {
            return;
        };
        let queue = *push.queue.insert(self.scheduling.topics.queue_of(key, &push.message));
        if push.id.origin != self.id && !self.is_taking_over(session) {
            self.raise_fence(session, now); // The accepting node took itself for the owner, and may run the push.
        }
        self.report_queue(session, queue);
    }

    /// Queues an event, so that the hub runs a push that is not handled yet. Does nothing unless this node owns the
    /// session and has finished taking it over.
    fn report_queue(&mut self, session: SessionId, queue: PushQueue) {
        if let Some(known) = self.replica.session(session)
            && known.claim.node == self.id
            && !self.is_taking_over(session)
        {
            let session = known.clone();
            self.queues.push(match queue {
                PushQueue::Session => CoreEvent::Pushed { session },
                _ => CoreEvent::Queued { session, queue },
            });
        }
    }

    /// Returns whether other nodes may have run a session's pushes without this one knowing. That is so while this node may
    /// not [trust](Act::Trust) its replica, until all peers have answered for that session.
    pub(super) fn is_in_doubt(&mut self, session: SessionId, now: Instant) -> bool {
        if self.may(Act::Trust, now) {
            return false;
        }
        self.check_pause(now); // No answer from before a pause counts.
        !self.waits.confirmed.contains(&session)
    }

    /// Raises the fence if this node is [in doubt](Self::is_in_doubt).
    pub(super) fn raise_fence_if_in_doubt(&mut self, session: SessionId, now: Instant) {
        if !self.is_taking_over(session) && self.is_in_doubt(session, now) {
            self.raise_fence(session, now);
        }
    }

    /// Returns whether a handler has asked for a push of a session that still waits, and got none.
    pub(crate) fn has_held_push(&self, session: SessionId) -> bool {
        self.waits.get(session).is_some_and(|wait| wait.is_held)
    }

    /// Returns whether any session waits for another node.
    pub(crate) fn has_waiting_sessions(&self) -> bool {
        !self.waits.is_empty()
    }

    /// Takes the answer or operation that an overdue fence waits for, if a fence was overdue since the last call.
    pub(crate) fn take_overdue_wait(&mut self) -> Option<Missing> {
        self.waits.overdue.take()
    }

    pub(super) fn queue_of(&self, push: &OpenPush) -> PushQueue {
        self.scheduling.topics.queue_of_open(push)
    }

    pub(super) fn has_open_push_in(&self, session: SessionId, queue: PushQueue) -> bool {
        self.replica
            .inbox(session)
            .is_some_and(|inbox| inbox.open().any(|push| self.queue_of(push) == queue))
    }

    /// Returns the pushes of a session that other nodes run.
    pub(super) fn running_elsewhere(&self, session: SessionId) -> impl Iterator<Item = &OpenPush> {
        let runs = self.waits.get(session).into_iter().flat_map(|wait| &wait.running.0);
        runs.filter_map(move |(key, _)| self.replica.open_push(session, key))
    }

    /// Returns whether this node may begin a push: it owns the session, holds nothing of that queue back, and has
    /// passed the fence, and no other node runs a push of that queue. Raises the fence if this node is in doubt.
    fn may_begin_push(&mut self, session: SessionId, queue: PushQueue, now: Instant) -> bool {
        if self.replica.owner(session) != Some(self.id) || self.try_hold_queue(session, queue, now)
        {
            return false;
        }
        self.raise_fence_if_in_doubt(session, now);
        let is_taken = self.running_elsewhere(session).any(|push| self.queue_of(push) == queue);
        let Some(wait) = self.waits.get_mut(session) else { return true };
        let must_wait = is_taken || wait.fence.is_some();
        // Note that a handler is kept waiting, which is worth a warning if it lasts.
        wait.is_held |= must_wait && queue != PushQueue::Requests;
        !must_wait
    }

    /// Gives up the right to run the session's pushes, until all peers have answered.
    pub(super) fn raise_fence(&mut self, session: SessionId, now: Instant) {
        self.replica.note_work(session);
        self.waits.raise_fence(session, &self.peers, now);
        self.advance_wait(session, now);
    }

    /// Orders this node's next operations after those of the earlier owners, and checks whether the session must end.
    ///
    /// If a node that may be behind has passed the fence by the answers of all peers, the session is marked as
    /// confirmed, so that they are not asked again. If the last owner has handed the session over instead, the
    /// connection records that.
    fn handle_fence_passed(&mut self, session: SessionId, fence: &Fence, now: Instant) {
        if fence.handed_over_by().is_none() && self.is_in_doubt(session, now) {
            self.waits.confirmed.insert(session);
        }
        let resends_until =
            self.attachments.of(session).and_then(|attached| attached.resends_until);
        if resends_until.is_some_and(|until| fence.since < until)
            || fence.last_owner.is_some_and(|node| self.peers.liveness.silent.contains(&node))
        {
            self.expect_resends(session, now); // No push was accepted until now.
        }
        if fence.handed_over_by().is_some() {
            self.attachments.note_parting(session, Parting::Whole);
        }
        let running = self.waits.get(session).map(|wait| wait.running.clone()).unwrap_or_default();
        if let Some(inbox) = self.replica.inbox_mut(session) {
            let peers = &self.peers;
            inbox.note_runs(&running, |node| {
                peers.liveness.is_live(node) && peers.get(node).is_some_and(|peer| peer.linked)
            });
        }
        let mut dependencies = fence.awaited.clone();
        dependencies.meet(self.replica.applied()); // Keeps only what this node has applied.
        if let Some(last_owner) = fence.last_owner {
            dependencies.advance(last_owner, self.replica.applied().get(last_owner));
        }
        for (origin, next) in dependencies.iter() {
            self.follow_journal(origin, next, now);
        }
        self.check_session_end(session, now);
    }

    /// Reports all open pushes again.
    pub(super) fn report_open_pushes(&mut self, session: SessionId) {
        let inbox = self.replica.inbox(session).into_iter();
        let open = inbox.flat_map(|inbox| inbox.open().map(|push| self.queue_of(push)));
        let mut reported = BTreeSet::new();
        for queue in open.collect::<Vec<_>>() {
            if reported.insert(queue) || queue == PushQueue::Session {
                self.report_queue(session, queue);
            }
        }
    }
}
