//! The one loop that runs a call, stored or not: rate, access, deadline, handler, retry, outcome.

use std::{
    mem::take,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tracing::Span;

use super::{
    call::{ClientCall, Kind, Target},
    channel::Panicked,
    connection::Connection,
};
use crate::{
    base::{clock, logging::debug, without_data},
    hub::{Call, CurrentCall, PushScope},
    message::refusal::{Refusal, code},
    proto::{Act, BegunPush, CallError, Core, PushQueue},
};

/// Why a run of a call has not succeeded.
pub(super) enum Halt {
    Failed(CallError),
    /// This node gives the call no outcome. A stored one is left to the session's owner.
    Abandoned,
}

impl From<CallError> for Halt {
    fn from(error: CallError) -> Self {
        Self::Failed(error)
    }
}

impl Connection {
    /// Runs the next push of a queue. Does nothing if no push is pending, or if another node must run it.
    pub(super) async fn run_next_push(&self, queue: PushQueue) -> Result<(), CallError> {
        let hub = self.hub();
        // Only a call to an `App` can be refused for its rate. Other pushes wait while any node may still take them.
        let is_for_app = self.is_channel() || matches!(queue, PushQueue::Channel(_));
        if !is_for_app && !self.try_wait_for_rate(self.own.buckets, || self.subject()).await {
            return Ok(());
        }
        let _running;
        if queue != PushQueue::Requests {
            if self.has_handed_over_push.load(Relaxed) {
                return Ok(());
            }
            _running = hub.begin_run();
            self.ensure_ready_called().await?;
        }
        let (push, is_newly_held) = hub.with(|core, now| {
            let was_held = core.has_held_push(self.id());
            let push = core.begin_next(self.id(), queue, now);
            (push, !was_held && core.has_held_push(self.id()))
        });
        if let Some(push) = push {
            return self.run(&mut ClientCall::of_push(self, push.into())).await;
        }
        if is_newly_held {
            self.retain_http_request();
        }
        Ok(())
    }

    /// Runs what no node stores: a plain message, an ephemeral call, a POST or a Socket.IO event. A query is cancelled
    /// once its client has left.
    pub(super) async fn run_unstored(&self, call: Call) -> Result<(), CallError> {
        self.ensure_ready_called().await?;
        // A node that is about to leave waits for nothing. It refuses what the handler does.
        let must_wait = || {
            self.hub().read(|core| !core.may(Act::Accept, clock::now()))
                && self.hub().may(Act::Record)
        };
        if must_wait() {
            Box::pin(self.hub().until(|| !must_wait())).await;
        }
        let unwanted = match &call {
            Call::Asked(_, slot) if self.is_query(&call) => Some(slot.unwanted.clone()),
            _ => None,
        };
        let mut call = ClientCall::unstored(self, call, clock::now());
        match unwanted {
            Some(unwanted) => {
                unwanted.run_until_cancelled(Box::pin(self.run(&mut call))).await.unwrap_or(Ok(()))
            }
            None => self.run(&mut call).await,
        }
    }

    /// Runs a call until it has an outcome, and delivers that. A handler runs again, after a pause, while it asks for it.
    pub(super) async fn run(&self, call: &mut ClientCall) -> Result<(), CallError> {
        let current = self.describe(call);
        let running = async {
            loop {
                let result = match self.attempt(call).await {
                    Ok(()) => Ok(()),
                    // The handler may have failed only because this node has stopped. The majority decides the call.
                    Err(Halt::Failed(_))
                        if call.stored().is_some() && !self.hub().may(Act::Request) =>
                    {
                        return None;
                    }
                    Err(Halt::Failed(error)) => Err(error),
                    Err(Halt::Abandoned) => return None,
                };
                if CurrentCall::has_dismissed_caller() {
                    self.is_dismissed.store(true, Relaxed);
                }
                let now = clock::now();
                let pause =
                    call.retries.pause_after(&result, now).filter(|_| call.may_be_retried());
                match pause {
                    Some(pause) if Box::pin(self.try_pause(call, &result, pause)).await => {}
                    Some(_) if call.stored().is_some() => return None,
                    _ => return Some(self.conclude(call, result, now)),
                }
            }
        };
        let result = current.during(running).await;
        self.end_run(call, result)
    }

    /// Takes a call past its rates, its guard and its deadline, and runs its handler once.
    async fn attempt(&self, call: &mut ClientCall) -> Result<(), Halt> {
        let is_first = !call.retries.has_begun();
        if is_first {
            self.pass_rates(call).await?;
        }
        self.check_still_wanted(call)?;
        if call.stored().is_none() && self.is_dismissed.load(Relaxed) {
            let refusal = Refusal::new("the session is over").with_code(code::FORBIDDEN);
            return Err(Halt::Failed(refusal.into()));
        }
        let topic = match &mut call.target {
            Target::Channel(topic, _) => topic.clone(),
            Target::OwnRoute => return Ok(self.own.call(call.for_handler()).await?),
            Target::Node(request) => return Ok(Box::pin(self.handle_request(take(request))).await?),
            Target::Asker => return Ok(()),
            Target::Nobody(refusal) => {
                let refusal = refusal.clone();
                return Err(self.refuse_unroutable(call, refusal));
            }
        };
        // The connection is about to close. A call that no node stores cannot wait for the next sign-in.
        if call.stored().is_none() && self.session().requester().is_revoked(self.hub()) {
            let refusal =
                Refusal::temporary("the user must sign in again").with_code(code::UNAVAILABLE);
            return Err(Halt::Failed(refusal.into()));
        }
        let channel = match self.admit_at_once(call) {
            Some(channel) => channel,
            None => match Box::pin(self.admit(call, &topic)).await? {
                Some(channel) => channel,
                None => return Ok(()), // An earlier run has the outcome.
            },
        };
        self.check_still_wanted(call)?;
        if is_first {
            self.charge_channel(call, &channel);
        }
        let result = channel.call_apart(call.for_handler()).await;
        Ok(result.unwrap_or_else(|Panicked(error)| Err(error))?)
    }

    /// Waits before a call's next run. Returns false if that must not be on this node.
    async fn try_pause(
        &self,
        call: &mut ClientCall,
        result: &Result<(), CallError>,
        pause: Duration,
    ) -> bool {
        let cause = result.as_ref().err().map(CallError::cause);
        debug!(cause = cause.map(without_data).as_deref(), ?pause, "handler asks for another run");
        CurrentCall::restart();
        call.note_wait();
        if self.directory().clients.until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return false;
        }
        let sends_clients_away = !self.hub().may(Act::Serve);
        self.hub().read(|core| {
            // If the other nodes took this node for dead during the pause, one of them has handled the push. And if
            // this node has sent the client away, a retry belongs to its next one.
            let is_here = |push: &BegunPush| {
                core.replica().is_open_push(self.id(), &push.key)
                    && !(sends_clients_away && core.replica().owner(self.id()) != Some(core.id()))
            };
            core.may(Act::Write, clock::now()) && call.stored().is_none_or(is_here)
        })
    }

    /// Does what follows a call's last run. `result` is `None` if the call has no outcome here. A stored one is then
    /// given up, so that the session's owner can begin it again.
    fn end_run(
        &self,
        call: &ClientCall,
        result: Option<Result<(), CallError>>,
    ) -> Result<(), CallError> {
        match (&result, call.stored()) {
            (None, Some(push)) => {
                self.hub().with(|core, now| {
                    core.resign_push(self.id(), &push.key, now);
                    core.continue_queue(self.id(), push.queue);
                });
                // A node that shuts down would begin the same push again, without any pause.
                self.has_handed_over_push.store(self.directory().clients.is_cancelled(), Relaxed);
            }
            (Some(Err(CallError::EndsSession { close, .. })), Some(push)) => {
                self.abort(close.clone(), Some(&push.key));
            }
            (_, Some(push)) if push.queue == PushQueue::Requests => {
                self.charge_request(call.bytes, call.began);
            }
            _ => {}
        }
        self.record_end(call.began, result.unwrap_or(Ok(())))
    }

    /// Returns the call as its handler and the hub see it.
    fn describe(&self, call: &ClientCall) -> CurrentCall {
        let id = self.id();
        let awaits_answer = match &call.kind {
            Kind::Stored(push) => {
                // The scope follows from the accepting node's facts, so that a push has the same id in all versions.
                let scope = if push.facts.has_unique_key {
                    let principal = self.session().principal().cloned();
                    PushScope::User { path: self.own.topic().clone(), principal }
                } else {
                    PushScope::Session(id)
                };
                let until = call.deadline.map(|deadline| deadline.until);
                return CurrentCall::of_push(id, &push.key, push.facts, scope, until);
            }
            Kind::Ephemeral | Kind::Direct(_) => false,
            #[cfg(feature = "socketio")]
            Kind::Emitted(acknowledge) => acknowledge.is_some(),
            #[cfg(feature = "socketio")]
            Kind::RawEvent(_, event) => event.iter().any(|event| event.acknowledge.is_some()),
        };
        CurrentCall::unstored(id, awaits_answer)
    }

    /// Keeps the client's latest HTTP request in memory while its pushes wait, by holding the mailbox that keeps it.
    /// The client may leave meanwhile, and guards need that request.
    pub(super) fn retain_http_request(&self) {
        let (id, directory) = (self.id(), Arc::clone(self.directory()));
        let Some(mailbox) = directory.requesters.mailbox(id) else { return };
        self.session().spawn(Span::current(), async move {
            let waits = |core: &Core| core.has_held_push(id) || core.is_taking_over(id);
            let waiting = directory.hub.until(|| !directory.hub.read(waits));
            directory.clients.until_cancelled(waiting).await;
            drop(mailbox);
        });
    }
}
