//! Runs the pushes of a session, and runs a handler again that asks for it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use tracing::Span;

use super::{bound::BoundSession, permission_cache::CachedPermission};
use crate::{
    api::handler::Retries,
    base::logging::debug,
    hub::{Call, CurrentCall, PushScope},
    id::PushKey,
    message::Message,
    proto::{CallError, Core, HandlerRun, PushFacts, wire::channels::Envelope},
};

/// A push that this node has begun.
struct StartedPush {
    key: PushKey,
    message: Message,
    facts: PushFacts,
    at: Instant,
    /// True if access is remembered, and the client is connected here as a writer of the push's channel.
    may_skip_gate: bool,
}

/// The result of trying to begin a session's next push.
enum NextPush {
    Started(StartedPush),
    /// The session's pushes have just begun to wait for another node.
    WaitsForOtherNode,
    /// No push may begin here now.
    Nothing,
}

impl BoundSession {
    /// Passes the next push to the handler. Does nothing if no push is pending, or if another node must run it.
    ///
    /// If the push has just begun to wait for another node, keeps the client's request for the guards that will check
    /// it.
    pub(super) async fn push(&self) -> Result<(), CallError> {
        let hub = self.session.hub();
        if self.has_handed_over_push.load(Ordering::Relaxed) {
            return Ok(());
        }
        let _running = hub.begin_run();
        self.ensure_ready_called().await?;
        match &hub.with(|core, now| self.begin_next_push(core, now)) {
            NextPush::Started(push) => self.run(push).await,
            NextPush::WaitsForOtherNode => {
                self.retain_http_request();
                Ok(())
            }
            NextPush::Nothing => Ok(()),
        }
    }

    /// Answers the client's next request about its channels, if there is one for this node. Such a request travels as a
    /// push, and so is run like one.
    pub(super) async fn answer_request(&self) -> Result<(), CallError> {
        let begun = self.session.hub().with(|core, now| {
            let (key, message) = core.begin_request(self.id(), now)?;
            Some(StartedPush {
                key,
                message,
                facts: PushFacts::default(),
                at: now,
                may_skip_gate: false,
            })
        });
        match &begun {
            Some(request) => self.run(request).await,
            None => Ok(()),
        }
    }

    /// Marks the session's next push as running and returns it, if one may run on this node now. Returns
    /// `WaitsForOtherNode` the first time that a push is found which must still wait.
    fn begin_next_push(&self, core: &mut Core, now: Instant) -> NextPush {
        let id = self.id();
        let was_held = core.has_held_push(id);
        let Some((key, message)) = core.begin_push(id, now) else {
            let is_newly_held = !was_held && core.has_held_push(id);
            return if is_newly_held { NextPush::WaitsForOtherNode } else { NextPush::Nothing };
        };
        let facts = core.replica().open_push(id, &key).map(|push| push.facts).unwrap_or_default();
        let may_skip_gate = self.session.hub().gate().caches_permits()
            && Envelope::topic_of(&message)
                .or_else(|| self.own_path_as_channel())
                .is_some_and(|topic| core.is_connected_writer(id, topic));
        NextPush::Started(StartedPush { key, message, facts, at: now, may_skip_gate })
    }

    /// Runs the handler for a push that this node has begun, with retries, and then marks the push as handled. Ends the
    /// session if the handler closes it. If this node cannot finish the push, gives it up, so that the session's owner
    /// can begin it again.
    async fn run(&self, push: &StartedPush) -> Result<(), CallError> {
        let (id, hub, key) = (self.id(), self.session.hub(), &push.key);
        self.charge(push.message.len(), push.at);
        if key.answered().is_some() {
            // This push is the client's reply to `Session::ask`. The caller has it already, so skip the handler.
            hub.with(|core, now| core.finish_push(id, key, now));
            return Ok(());
        }
        hub.counters().received();
        let mut retries = Retries::default();
        let call = || CurrentCall::of_push(id, key, push.facts, self.scope(push.facts));
        while let Some((result, pause)) = call().during(self.run_once(push, &mut retries)).await {
            let Some(pause) = pause else {
                match &result {
                    Err(CallError::EndsSession { close, .. }) => {
                        self.abort(close.clone(), Some(key))
                    }
                    _ => hub.with(|core, now| core.finish_push(id, key, now)),
                }
                return result;
            };
            // If the other nodes took this node for dead during the pause, one of them has handled the push.
            if !self.try_wait_before_retry(&result, pause).await
                || !hub.read(|core| core.replica().is_open_push(id, key))
            {
                break;
            }
        }
        hub.with(|core, now| core.resign_push(id, key, now));
        // A node that shuts down would begin the same push again, without any pause.
        self.has_handed_over_push
            .store(self.session.directory().clients.is_cancelled(), Ordering::Relaxed);
        Ok(())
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
        push: &StartedPush,
        retries: &mut Retries,
    ) -> Option<(Result<(), CallError>, Option<Duration>)> {
        let StartedPush { key, message, .. } = push;
        let result = if let Some((permission, pushed)) = self.cached_permission(push, retries) {
            permission.channel.handle_channel_call(self, Call::Message(pushed)).await
        } else if Envelope::is_one(message) {
            Box::pin(self.handle_envelope(message, Some(key))).await?
        } else if self.is_channel {
            let call = Call::Message(message.clone());
            Box::pin(self.route_to_channel(self.session.path(), call, Some(key))).await?
        } else {
            self.call_handler(Call::Message(message.clone())).await
        };
        self.note_dismissal();
        let pause = retries.pause_after(&result);
        if pause.is_none() {
            self.session.conclude(&result);
            if let Err(CallError::Failed(failed)) = &result {
                self.report_failure(key, message, failed);
            }
        }
        Some((result, pause))
    }

    /// Returns the valid cached permission for a push's channel, and the message without its envelope. Returns `None`
    /// for a retry, which comes after a pause and so must ask the gate.
    fn cached_permission(
        &self,
        push: &StartedPush,
        retries: &Retries,
    ) -> Option<(Arc<CachedPermission>, Message)> {
        if !push.may_skip_gate || retries.has_begun() {
            return None;
        }
        let (topic, message) = if Envelope::is_one(&push.message) {
            Envelope::push_of(&push.message)?
        } else {
            (self.own_path_as_channel()?, push.message.clone())
        };
        Some((self.permissions.find(topic, push.at)?, message))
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
        debug!(cause, ?pause, "handler asks for another run");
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
