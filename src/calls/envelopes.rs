//! Takes a client's envelopes to the routes of its channels, and reports a push that was not handled.
//!
//! The client has its acknowledgement before a channel's guard sees the push, and will not push again. So a stored push
//! waits until the gate has decided. Only a call to an `App` fails with its guard, if its client is there to learn
//! that.
//!
//! A client's request, with its credential, stays on the node that has received it. A node without that request does
//! not ask `authenticate` about a sender whom the gate had [let write](crate::proto::PushFacts) to the channel. It asks
//! all other guards. Only their approval is final while the client may still return with its request.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tracing::Span;

use super::{
    bound::BoundSession,
    deadline::Deadline,
    failures::Sent,
    permission_cache::{CachedPermission, PermissionCheck},
    pushes::StartedPush,
    reauthorization::GUARD_BACKOFF,
};
use crate::{
    base::clock,
    hub::{
        AccessPermit, Call, Denial, Incident, Intent, Refusal, RefusalCause, RefusedClient, Right,
        send_outcome, send_push_failure,
    },
    id::{Principal, PushKey, TopicName},
    message::{Message, refusal::code},
    proto::{
        CallError, Close, CloseCode, Core, FailedCall,
        wire::channels::{Envelope, Outcome},
    },
};

/// How long a stored push waits for its client to connect again, once `authenticate` has refused the old request. The
/// client's next poll may hang on a frozen node, so this must outlast the time after which a client gives a poll up.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a session outlasts the refusal of its own path, so that the refused call's answer reaches its client.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// How many calls one request may withdraw. Further ones are ignored.
const MAX_WITHDRAWN: usize = 128;

/// The phase of a session while one of its pushes waits for the gate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SessionPhase {
    /// Its client is connected here.
    Connected,
    /// Its client may come back, here or elsewhere, with a newer request.
    Away,
    /// It ends once its pushes are handled.
    Ending,
    /// The same, because the application has ended it.
    Ended,
    /// Another node owns it.
    Elsewhere,
}

/// The facts that determine how the gate checks a stored push.
#[derive(Clone, Copy, Debug)]
struct CheckContext {
    phase: SessionPhase,
    intent: Intent,
    /// True if the gate had let the session write to the channel when the push was accepted, or has done so since.
    is_from_writer: bool,
}

impl BoundSession {
    /// Handles an envelope: a request about channels, or a push to one. `push` is set if it is stored.
    /// Returns `None` if the push is left to another node.
    pub(super) async fn handle_envelope(
        &self,
        message: &Message,
        push: Option<&StartedPush>,
    ) -> Option<Result<(), CallError>> {
        let key = push.map(|push| &push.key);
        let (topic, message) = match Envelope::decode(message) {
            Some(Envelope::Request(request)) => {
                self.withdraw_calls(&request.withdraw);
                if let Some(topic) = &request.differs {
                    self.warn_of_other_data(topic);
                }
                return Some(self.change_channels(request).await);
            }
            Some(Envelope::Push { topic, message }) => (TopicName::parse(&topic), message),
            None => {
                return self.refuse_unroutable(
                    &self.subject(),
                    key,
                    "invalid envelope of a channel".into(),
                );
            }
        };
        match topic {
            Ok(topic) => self.route_to_channel(&topic, Call::Message(message), push).await,
            Err(error) => self.refuse_unroutable(&self.subject(), key, error.to_string()),
        }
    }

    /// Asks the gate whether the client may write to the channel `topic`, and then passes `call` to the channel's
    /// handler. `push` is set if the call is a stored one. Returns the handler's result or the refusal, or
    /// `None` if the push is left to another node.
    pub(super) async fn route_to_channel(
        &self,
        topic: &TopicName,
        call: Call,
        push: Option<&StartedPush>,
    ) -> Option<Result<(), CallError>> {
        let key = push.map(|push| &push.key);
        let is_fleeting = key.is_none() && matches!(call, Call::Message(_));
        if let Some(push) = push
            && let Err(expired) = self.wait_for_channel_rate(topic, push).await
        {
            return Some(Err(expired));
        }
        let user = self.session.requester().holder().principal.clone();
        let permit = match key {
            Some(key) => self.admit_stored_push(topic, key).await?,
            None => self.admit_unstored_call(topic).await,
        };
        let permit = match permit {
            Ok(permit) => permit,
            Err(denial) => {
                if denial.is_decision()
                    && !is_fleeting
                    && let Some(first) = self.answer_again(topic, call).await
                {
                    self.end_lost_channel(user.as_ref(), &denial);
                    return Some(first);
                }
                // A call whose guard cannot decide is not dropped: it runs again, or its client learns why not.
                let is_ending = || self.session.hub().read(|core| core.is_ending(self.id()));
                if !denial.is_undecided() || is_ending() {
                    self.report_denial(topic, key, &denial);
                }
                self.end_lost_channel(user.as_ref(), &denial);
                return Some(Err(denial.to_failed_call().into()));
            }
        };
        if let Some(push) = push
            && let Err(expired) = self.check_not_expired(push)
        {
            return Some(Err(expired));
        }
        let is_retry = push.is_some_and(|push| push.retries.has_begun());
        match Self::admitted(self.session.directory(), self.id(), &permit) {
            Some(channel) if is_fleeting => Some(channel.handle_fleeting_call(self, call).await),
            Some(channel) if is_retry => Some(channel.run_channel_call(call).await),
            Some(channel) => Some(channel.handle_channel_call(self, call).await),
            None => {
                let reason = "no route handles pushes to this topic".into();
                self.refuse_unroutable(&self.refused_client_in(topic), key, reason)
            }
        }
    }

    /// Gives a refused call the outcome of an earlier run. That run may itself have taken the user's access away.
    async fn answer_again(&self, topic: &TopicName, call: Call) -> Option<Result<(), CallError>> {
        let channel =
            Self::new(self.session.directory(), self.id(), topic, self.session.principal())?;
        let first = channel.route.handler().answer_again(&channel.session, call).await?;
        Some(first.map_err(|error| error.in_channel(topic)))
    }

    /// Warns of a gap that only this client has seen: the event's first version has died with its node.
    fn warn_of_other_data(&self, topic: &str) {
        let hub = self.session.hub();
        let topic = self.channel_topic(topic).ok().or_else(|| TopicName::parse_any(topic));
        let Some(topic) = topic else { return };
        if hub.read(|core| core.replica().is_member(self.id(), &topic)) {
            let route = self.refused_client_in(&topic).route;
            let handler =
                format!("a handler that emits to {}", route.as_deref().unwrap_or("a topic"));
            let name = if topic.is_private() { "that of a session" } else { topic.as_str() };
            hub.warnings().note(Incident::SecondRun, handler, format_args!("the topic is {name}"));
        }
    }

    fn withdraw_calls(&self, keys: &[String]) {
        for key in keys.iter().take(MAX_WITHDRAWN).filter_map(|key| key.parse().ok()) {
            let dropped = self.session.hub().with(|core, now| {
                let call =
                    core.replica().open_push(self.id(), &key).map(|push| push.message.clone());
                core.withdraw_call(self.id(), &key, now);
                call.filter(|_| !core.replica().is_open_push(self.id(), &key))
            });
            if let Some(call) = dropped {
                let expired = Deadline::refusal(clock::unix_millis());
                self.record_failure(Sent::Message(call), &expired.into());
            }
        }
    }

    /// Waits until a channel's own rate allows the first run of a call. The guard decides only afterwards, because the
    /// user may be removed meanwhile.
    async fn wait_for_channel_rate(
        &self,
        topic: &TopicName,
        push: &StartedPush,
    ) -> Result<(), CallError> {
        self.check_not_expired(push)?;
        let directory = self.session.directory();
        let buckets =
            directory.hub.gate().limiter().buckets_of(topic, self.id(), self.session.principal());
        if buckets != self.bucket_owner && !push.retries.has_begun() {
            // After a dismissal, `handle_channel_call` drops the call.
            self.try_wait_for(buckets, || self.refused_client_in(topic)).await;
        }
        Ok(())
    }

    /// Ends the subscription to a channel whose guard has refused a call of `user` for good. Does nothing if the client
    /// has shown other claims since, because the gate then decides about those.
    ///
    /// If the channel is the session's own path, its events stop now. The session carries the call's answer, and so
    /// ends later.
    fn end_lost_channel(&self, user: Option<&Principal>, denial: &Denial) {
        let Some(topic) = denial.lost_channel() else { return };
        if !Principal::are_alike(user, self.session.requester().holder().principal.as_ref()) {
            return;
        }
        let (id, hub) = (self.id(), Arc::clone(self.session.hub()));
        if topic != self.session.path() {
            return hub.end_refused_subscription(id, denial);
        }
        let close = denial.close().clone();
        let has_left = hub.with(|core, now| {
            core.replica().is_member(id, topic)
                && core.leave_with_reason(id, topic, &close.reason, now).is_ok()
        });
        if has_left {
            self.session.spawn(Span::current(), async move {
                tokio::time::sleep(LAST_ANSWER_TIMEOUT).await;
                hub.end(id, close);
            });
        }
    }

    /// Passes an ephemeral call from `sender` to this channel's handler, unless it exceeds the channel's rate. Records
    /// a call that no handler can take, because its client gets no answer.
    async fn handle_fleeting_call(&self, sender: &Self, call: Call) -> Result<(), CallError> {
        let result = if self.is_channel {
            // A call that waited for its rate would be stale.
            if let Err(cause) = self.charge_own_ephemeral_rate(sender, &call) {
                self.record_dropped_fleeting(
                    &self.subject(),
                    cause,
                    "it exceeds its channel's rate",
                );
                return Ok(());
            }
            self.run_channel_call(call).await
        } else {
            self.handle_channel_call(sender, call).await
        };
        if let Err(error) = &result {
            let refusal = error.answer().to_refusal();
            let why = match refusal.code() {
                Some(code::UNKNOWN_EVENT | code::TOO_LARGE) => refusal.reason(),
                // The reason may quote the data, which does not belong in the log.
                Some(code::INVALID_DATA) => "its data is not what its handler takes",
                _ => return result,
            };
            self.record_dropped_fleeting(&self.subject(), RefusalCause::Handler, why);
        }
        result
    }

    /// Records for operators that no handler runs an ephemeral call.
    pub(super) fn record_dropped_fleeting(
        &self,
        subject: &RefusedClient,
        cause: RefusalCause,
        why: &str,
    ) {
        let denial = Denial::new(cause, format!("ephemeral call dropped: {why}"));
        let _ = self.session.hub().gate().refusals().refuse(subject, denial); // Nobody waits for it.
    }

    /// Asks the gate about a message that is not stored. The gate may reuse a cached decision.
    async fn admit_unstored_call(&self, topic: &TopicName) -> Result<AccessPermit, Denial> {
        let (directory, requester) = (self.session.directory(), self.session.requester());
        let hub = &directory.hub;
        directory.check_is_channel(&requester, topic)?;
        let asked = (self.id(), topic, hub.read(|core| self.intent_for(core, topic)));
        hub.gate().admit_again(hub, directory, &requester, asked).await
    }

    /// Asks the gate about a stored push until it decides. Returns `None` if the push is left to another node.
    ///
    /// An acknowledged push must not be dropped lightly, so whether a refusal stands depends on the session's phase. If
    /// the credential of a connected client is refused, the client first gets time to renew it. For a client that is
    /// away, no refusal stands. For an ending session, a temporary refusal stands after `session_kept`.
    ///
    /// `context.phase` is the phase before the gate is asked, and `phase` the one after it has answered.
    async fn admit_stored_push(
        &self,
        topic: &TopicName,
        key: &PushKey,
    ) -> Option<Result<AccessPermit, Denial>> {
        use SessionPhase::{Away, Connected, Elsewhere, Ended, Ending};
        let (directory, hub) = (self.session.directory(), self.session.hub());
        if !hub.gate().covers(topic)
            && let Err(denial) = directory.check_is_channel(&self.session.requester(), topic)
        {
            return Some(Err(denial));
        }
        let mut give_up_at: Option<Instant> = None;
        let mut renewal_deadline: Option<Instant> = None;
        for pause in GUARD_BACKOFF.pauses() {
            let context = hub.read(|core| self.check_context(core, topic, key))?;
            let answer = self.ask_gate(topic, context).await;
            let (phase, kept) =
                hub.read(|core| Some((self.phase(core, key)?, core.limits().session_kept)))?;
            let Err(denial) = &answer else { return Some(answer) };
            // The client may have a newer request, or its credential has ended with its session. But a client that
            // polls is elsewhere after each slow answer, and must still get its refusal.
            if phase != context.phase && (context.phase, phase) != (Connected, Elsewhere) {
                continue;
            }
            let now = clock::now();
            let is_decided = match context.phase {
                Connected if denial.is_about_credential() => {
                    phase == Connected
                        && *renewal_deadline
                            .get_or_insert_with(|| self.request_credential_renewal(topic))
                            <= now
                }
                // Either a new credential would not help, or the guard of an `App` has failed or refused for now.
                Connected => {
                    denial.is_decision()
                        || denial.is_undecided() && hub.gate().channels.covers(topic)
                }
                Away | Elsewhere => false,
                Ending | Ended => denial.is_final() || *give_up_at.get_or_insert(now + kept) <= now,
            };
            if is_decided {
                return Some(answer);
            }
            if phase == Elsewhere {
                return None; // The owner has the client's latest request.
            }
            directory.clients.until_cancelled(tokio::time::sleep(pause)).await?;
        }
        None
    }

    /// Asks the gate once about a stored push, and caches the permit if that is allowed.
    ///
    /// This node may lack the client's HTTP request, which authentication needs, or the session may have ended. A push
    /// from a client that had the right to write then counts as authenticated. Without the request, other pushes are
    /// refused, and so are those of a live session whose credential has expired.
    async fn ask_gate(
        &self,
        topic: &TopicName,
        context: CheckContext,
    ) -> Result<AccessPermit, Denial> {
        let directory = self.session.directory();
        let mut requester = match self.session.requester_for_channels() {
            Some(requester) => requester,
            // The node is just attaching the session. This denial decides nothing, so the gate is asked again.
            None if context.phase == SessionPhase::Connected => {
                let close = Close::new(CloseCode::TryAgainLater, "the client is still connecting");
                return Err(Denial::of_close(RefusalCause::Authentication, close));
            }
            None => self.session.requester(),
        };
        // The request may be on a node that has died.
        let lacks_request = !requester.has_request() && directory.hub.gate().authenticate.is_some();
        let user = requester.holder().principal.as_ref();
        let has_expired =
            user.and_then(|user| user.time_left(clock::calendar())) == Some(Duration::ZERO);
        // A sign-out revokes the credential. The push is still that of its sender.
        if context.is_from_writer
            && (lacks_request && !has_expired || context.phase == SessionPhase::Ended)
        {
            requester.mark_authenticated_for(topic);
        } else if lacks_request && has_expired {
            let reason = "the client's credential has expired, and the client is gone";
            return Err(Denial::new(RefusalCause::Authentication, reason));
        } else if lacks_request {
            let reason = "the client had not subscribed with the right to write, and is gone";
            return Err(Denial::new(RefusalCause::Authentication, reason));
        }
        let may_cache_permit = directory.hub.gate().caches_permits()
            && (context.phase, context.intent) == (SessionPhase::Connected, Intent::Member)
            && !lacks_request;
        let permission_check = may_cache_permit.then(|| PermissionCheck::now(&requester));
        let permit = directory.admit_to_channel(&requester, topic, context.intent).await?;
        // A reader's next call may be refused, and a remembered answer must not do that.
        let is_reader = permit.allowed().is_some_and(|allowed| !allowed.may_write);
        if let Some(permission_check) = permission_check
            && !is_reader
            && !directory.hub.gate().permit_lifetime(&permit).is_zero()
            && let Some(channel) = Self::admitted(directory, self.id(), &permit)
        {
            self.permissions
                .keep(CachedPermission::new(channel, &permit, permission_check), clock::now());
        }
        Ok(permit)
    }

    /// Asks the client to connect again, with its latest credential. Returns until when it has time for that.
    fn request_credential_renewal(&self, topic: &TopicName) -> Instant {
        let outcome = Outcome { topic: topic.to_string(), renew: true, ..Outcome::default() };
        self.session.hub().with(|core, now| send_outcome(core, self.id(), outcome, now));
        clock::now() + RENEWAL_TIMEOUT
    }

    /// Returns the intent for a write to `topic`, which depends on whether the session is admitted to it already.
    fn intent_for(&self, core: &Core, topic: &TopicName) -> Intent {
        if core.is_admitted(self.id(), topic) {
            Intent::Member
        } else {
            Intent::Further(Right::Write)
        }
    }

    /// Collects the facts for checking a stored push. Returns `None` if the push no longer waits.
    fn check_context(&self, core: &Core, topic: &TopicName, key: &PushKey) -> Option<CheckContext> {
        let facts = core.replica().open_push(self.id(), key)?.facts;
        Some(CheckContext {
            phase: self.phase(core, key)?,
            intent: self.intent_for(core, topic),
            is_from_writer: facts.is_from_writer
                || topic == self.session.path() && self.is_channel
                || core.replica().is_writer(self.id(), topic),
        })
    }

    /// Returns the session's phase. Returns `None` if the push no longer waits, because another node has handled it or
    /// the session has ended.
    fn phase(&self, core: &Core, key: &PushKey) -> Option<SessionPhase> {
        let id = self.id();
        if !core.replica().is_open_push(id, key) {
            return None;
        }
        Some(if core.replica().is_ended(id) {
            SessionPhase::Ended
        } else if core.replica().owner(id) != Some(core.id()) {
            SessionPhase::Elsewhere
        } else if core.is_ending(id) {
            SessionPhase::Ending
        } else if core.attachment_of(id).is_some() {
            SessionPhase::Connected
        } else {
            SessionPhase::Away
        })
    }

    /// Handles the gate's refusal of a message. If it is a stored push (`key` is set), counts it as dropped. If the
    /// push has a named key and its channel is not of an `App`, also notifies the client, because
    /// [`report_failure`](Self::report_failure) does not.
    fn report_denial(&self, topic: &TopicName, key: Option<&PushKey>, denial: &Denial) {
        if key.is_some() {
            self.record_dropped_push(&self.refused_client_in(topic), denial);
        }
        // A call to an `App` gets its refusal as its answer, and only there.
        if matches!(key, Some(PushKey::Named(_)))
            && !self.session.hub().gate().channels.covers(topic)
        {
            let refused = Some(denial.reason().to_string());
            let outcome = Outcome { topic: topic.to_string(), refused, ..Outcome::default() };
            self.session.hub().with(|core, now| send_outcome(core, self.id(), outcome, now));
        }
    }

    /// Notifies the client that a push was refused or has failed. A client that waits for an answer gets it there
    /// instead.
    pub(super) fn report_failure(&self, key: &PushKey, message: &Message, failed: &FailedCall) {
        if !matches!(key, PushKey::Counted { .. }) {
            return;
        }
        let (hub, refusal) = (self.session.hub(), failed.answer.to_refusal());
        hub.with(|core, now| send_push_failure(core, self.id(), (key, message), &refusal, now));
    }

    /// Returns the refusal of a message that no route can take. If it is a stored push (`key` is set), also counts it
    /// as dropped. The result is always `Some`, because callers use `None` for a push that is left to another node.
    fn refuse_unroutable(
        &self,
        subject: &RefusedClient,
        key: Option<&PushKey>,
        reason: String,
    ) -> Option<Result<(), CallError>> {
        if key.is_some() {
            self.record_dropped_push(subject, &Denial::new(RefusalCause::Guard, reason.clone()));
        }
        Some(Err(Refusal::own(code::REFUSED, reason).into()))
    }

    /// Records that no handler gets an acknowledged push.
    fn record_dropped_push(&self, subject: &RefusedClient, denial: &Denial) {
        let hub = self.session.hub();
        let is_client_notified = !hub.read(|core| core.is_ending(self.id()));
        hub.gate().refusals().record_dropped_push(subject, denial, is_client_notified);
    }
}
