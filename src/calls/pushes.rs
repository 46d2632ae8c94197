//! Runs the pushes of a session, and runs a handler again that asks for it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use tracing::Span;

use super::{
    bound::BoundSession, deadline::Deadline, failures::Sent, permission_cache::CachedPermission,
};
use crate::{
    api::handler::Retries,
    base::{clock, logging::debug, without_data},
    hub::{Call, CallTally, CurrentCall, Denial, PushScope, RefusalCause},
    id::{PushKey, SessionId},
    message::{Message, Refusal, refusal::code},
    proto::{CallError, Core, HandlerRun, PushFacts, PushQueue, wire::channels::Envelope},
};

/// A push that this node has begun.
pub(super) struct StartedPush {
    pub(super) key: PushKey,
    queue: PushQueue,
    message: Message,
    facts: PushFacts,
    arrived_at: Instant,
    /// When this node has begun it.
    at: Instant,
    /// True if it must be dropped, because a store has brought it that may be outdated.
    is_stale: bool,
    /// True if access is remembered, and the client is connected here as a writer of the push's channel.
    may_skip_gate: bool,
    deadline: Option<Deadline>,
    pub(super) retries: Retries,
    tally: CallTally,
}

impl StartedPush {
    fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline.has_passed(clock::unix_millis()))
    }

    /// Returns whether the client has given the call up, so that no run may begin.
    fn has_expired(&self, core: &Core, session: SessionId, now: Instant) -> bool {
        (self.is_late() || core.is_call_withdrawn(session, &self.key, now))
            && !core.is_inherited(session, &self.key)
    }
}

/// The result of trying to begin a session's next push.
#[expect(clippy::large_enum_variant, reason = "it is never kept, and a box would cost each call")]
enum NextPush {
    Started(StartedPush),
    /// The session's pushes have just begun to wait for another node.
    WaitsForOtherNode,
    /// No push may begin here now.
    Nothing,
}

impl BoundSession {
    /// Runs the next push of a queue. Does nothing if no push is pending, or if another node must run it.
    ///
    /// If the push has just begun to wait for another node, keeps the client's request for the guards that will check
    /// it.
    pub(super) async fn push(&self, queue: PushQueue) -> Result<(), CallError> {
        let hub = self.session.hub();
        let _running;
        if queue != PushQueue::Requests {
            if self.has_handed_over_push.load(Ordering::Relaxed) {
                return Ok(());
            }
            _running = hub.begin_run();
            self.ensure_ready_called().await?;
        }
        match &mut hub.with(|core, now| self.begin_next_push(core, queue, now)) {
            NextPush::Started(push) => {
                let result = self.run(push).await;
                if queue == PushQueue::Requests {
                    self.charge_request(push.message.len(), push.at);
                }
                result
            }
            NextPush::WaitsForOtherNode => {
                self.retain_http_request();
                Ok(())
            }
            NextPush::Nothing => Ok(()),
        }
    }

    /// Refuses a call that its client has given up.
    pub(super) fn check_not_expired(&self, push: &StartedPush) -> Result<(), CallError> {
        let hub = self.session.hub();
        if !hub.read(|core| push.has_expired(core, self.id(), clock::now())) {
            return Ok(());
        }
        let refusal = Deadline::refusal(clock::unix_millis());
        let denial = Denial::new(RefusalCause::Handler, refusal.reason().to_owned());
        let _ = hub.gate().refusals().refuse(&self.sender_of(&push.message), denial);
        Err(refusal.into())
    }

    /// Marks the session's next push as running and returns it, if one may run on this node now. Returns
    /// `WaitsForOtherNode` the first time that a push is found which must still wait.
    fn begin_next_push(&self, core: &mut Core, queue: PushQueue, now: Instant) -> NextPush {
        let id = self.id();
        let was_held = core.has_held_push(id);
        let Some((key, message)) = core.begin_push_in(id, queue, now) else {
            let is_newly_held = !was_held && core.has_held_push(id);
            return if is_newly_held { NextPush::WaitsForOtherNode } else { NextPush::Nothing };
        };
        let open = core.replica().open_push(id, &key);
        let facts = open.map(|push| push.facts).unwrap_or_default();
        let arrived_at = open.and_then(|push| push.arrived_at).unwrap_or(now);
        let may_skip_gate = self.session.hub().gate().caches_permits()
            && Envelope::topic_of(&message)
                .or_else(|| self.own_path_as_channel())
                .is_some_and(|topic| core.is_connected_writer(id, topic));
        let is_for_app = self.is_channel || matches!(queue, PushQueue::Channel(_));
        let retries = if is_for_app { Retries::of_channel(id) } else { Retries::default() };
        let may_skip_gate = may_skip_gate && !core.is_call_withdrawn(id, &key, now);
        NextPush::Started(StartedPush {
            is_stale: core.is_call_stale(id, &key, now),
            key,
            queue,
            message,
            facts,
            arrived_at,
            at: now,
            may_skip_gate,
            deadline: None,
            retries,
            tally: CallTally::default(),
        })
    }

    /// Runs the handler for a push that this node has begun, with retries, and then marks the push as handled. Ends the
    /// session if the handler closes it. If this node cannot finish the push, gives it up, so that the session's owner
    /// can begin it again.
    async fn run(&self, push: &mut StartedPush) -> Result<(), CallError> {
        let (id, hub) = (self.id(), self.session.hub());
        let StartedPush { queue, facts, .. } = *push;
        let key = &push.key.clone();
        let finish = |core: &mut Core, now| {
            core.finish_push(id, key, now);
            core.continue_queue(id, queue);
        };
        if let PushQueue::Channel(_) = queue {
            push.deadline = Deadline::take_from(&mut push.message);
        }
        if queue != PushQueue::Requests {
            self.charge(push.message.len(), push.at);
        }
        if key.answered().is_some() {
            // This push is the client's reply to `Session::ask`. The caller has it already, so skip the handler.
            hub.with(finish);
            return Ok(());
        }
        hub.counters().received();
        let until = push.deadline.map(|deadline| deadline.until);
        let call = || CurrentCall::of_push(id, key, facts, self.scope(facts), until);
        while let Some((result, pause)) = call().during(self.run_once(push)).await {
            let Some(pause) = pause else {
                match &result {
                    Err(CallError::EndsSession { close, .. }) => {
                        self.abort(close.clone(), Some(key))
                    }
                    _ => hub.with(finish),
                }
                return result;
            };
            // If the other nodes took this node for dead during the pause, one of them has handled the push.
            if !self.try_wait_before_retry(&result, pause).await
                || hub.read(|core| !core.replica().is_open_push(id, key) || core.is_below_minimum())
                || self.has_left_unfit_node()
            {
                break;
            }
        }
        hub.with(|core, now| {
            core.resign_push(id, key, now);
            core.continue_queue(id, queue);
        });
        // A node that shuts down would begin the same push again, without any pause.
        self.has_handed_over_push
            .store(self.session.directory().clients.is_cancelled(), Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether this node has sent the client away, and another one has it now. A retry belongs there.
    fn has_left_unfit_node(&self) -> bool {
        let hub = self.session.hub();
        let is_elsewhere = |core: &Core| {
            core.replica().session(self.id()).is_some_and(|session| session.claim.node != core.id())
        };
        hub.join_status().why_unfit().is_some() && hub.read(is_elsewhere)
    }

    /// Returns the scope in which a push's key is unique. It follows from the facts that the accepting node has
    /// recorded, so a push that a node of an earlier version has accepted keeps the same id.
    fn scope(&self, facts: PushFacts) -> PushScope {
        if facts.has_unique_key {
            let principal = self.session.principal().cloned();
            PushScope::User { path: self.session.path().clone(), principal }
        } else {
            PushScope::Session(self.id())
        }
    }

    /// Runs a push's handler once. Returns the result, and the pause before a retry if one is due. Returns `None` if
    /// the push is left to another node.
    async fn run_once(
        &self,
        push: &mut StartedPush,
    ) -> Option<(Result<(), CallError>, Option<Duration>)> {
        let message = &push.message;
        let mut result = if push.is_stale {
            Err(self.drop_stale_push(message))
        } else if let Some((permission, pushed)) = self.cached_permission(push) {
            permission.channel.handle_channel_call(self, Call::Message(pushed)).await
        } else if Envelope::is_one(message) {
            Box::pin(self.handle_envelope(message, Some(push))).await?
        } else if self.is_channel {
            let call = Call::Message(message.clone());
            Box::pin(self.route_to_channel(self.session.path(), call, Some(push))).await?
        } else {
            self.call_handler(Call::Message(message.clone())).await
        };
        self.note_dismissal();
        let now = clock::now();
        push.tally.merge(CurrentCall::with_tally(std::mem::take).unwrap_or_default());
        let pause = push.retries.pause_after(&result, now);
        if pause.is_none() {
            result = push.retries.conclude(result);
            push.tally.conclude(&result, push.arrived_at, now);
            if let Err(error) = &result {
                self.record_failure(Sent::Message(message.clone()), error);
            }
            self.session.conclude(&result);
            if let Err(CallError::Failed(failed)) = &result {
                self.report_failure(&push.key, message, failed);
            }
        }
        Some((result, pause))
    }

    /// Records that no handler gets a push from an old store, and returns the error for its client.
    #[cold]
    fn drop_stale_push(&self, message: &Message) -> CallError {
        const WHY: &str =
            "the cluster has restarted without the nodes that know whether this call has run";
        let denial = Denial::new(RefusalCause::Handler, WHY);
        let hub = self.session.hub();
        let is_connected = hub.read(|core| core.attachment_of(self.id()).is_some());
        hub.gate().refusals().record_dropped_push(&self.sender_of(message), &denial, is_connected);
        Refusal::own(code::INTERNAL, WHY).into()
    }

    /// Returns the valid cached permission for a push's channel, and the message without its envelope. Returns `None`
    /// for a run that is late or comes after a pause, which needs all checks.
    fn cached_permission(&self, push: &StartedPush) -> Option<(Arc<CachedPermission>, Message)> {
        if !push.may_skip_gate || push.retries.has_begun() || push.is_late() {
            return None;
        }
        let (topic, message) = if Envelope::is_one(&push.message) {
            Envelope::push_of(&push.message)?
        } else {
            (self.own_path_as_channel()?, push.message.clone())
        };
        let permission = self.permissions.find(topic, push.at)?;
        let channel = &permission.channel;
        let must_wait = channel.bucket_owner != self.bucket_owner
            && channel.must_wait(channel.bucket_owner, push.at);
        (!must_wait).then_some((permission, message))
    }

    /// Returns the session's path, if that is a channel of an `App`.
    fn own_path_as_channel(&self) -> Option<&str> {
        self.is_channel.then(|| self.session.path().as_str())
    }

    /// Waits before a handler's next run. Returns false if the node shuts down first.
    pub(super) async fn try_wait_before_retry(
        &self,
        result: &Result<(), CallError>,
        pause: Duration,
    ) -> bool {
        let cause = result.as_ref().err().map(CallError::cause);
        debug!(cause = cause.map(without_data).as_deref(), ?pause, "handler asks for another run");
        CurrentCall::with_run(HandlerRun::restart);
        let clients = &self.session.directory().clients;
        // Boxed, so that other messages reserve no memory for the timer.
        Box::pin(clients.until_cancelled(tokio::time::sleep(pause))).await.is_some()
    }

    /// Keeps the client's latest HTTP request in memory while its pushes wait, by holding the mailbox that keeps it.
    /// The client may leave meanwhile, and guards need that request.
    pub(super) fn retain_http_request(&self) {
        let (id, directory) = (self.id(), Arc::clone(self.session.directory()));
        let Some(mailbox) = directory.requesters.mailbox(id) else { return };
        self.session.spawn(Span::current(), async move {
            let waits = |core: &Core| core.has_held_push(id) || core.is_taking_over(id);
            let waiting = directory.hub.until(|| !directory.hub.read(waits));
            directory.clients.until_cancelled(waiting).await;
            drop(mailbox);
        });
    }
}
