//! Asks the gate whether a client may call a channel.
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
    call::{ClientCall, Kind, Target},
    channel::Channel,
    connection::Connection,
    reauthorization::GUARD_BACKOFF,
    run::Halt,
};
use crate::{
    base::clock,
    hub::{AccessPermit, Denial, Intent, Refusal, RefusalCause, Right, send_outcome},
    id::{Principal, PushKey, TopicName},
    message::refusal::code,
    proto::{CallError, Close, CloseCode, Core, wire::channels::Outcome},
};

/// How long a stored push waits for its client to connect again, once `authenticate` has refused the old request. The
/// client's next poll may hang on a frozen node, so this must outlast the time after which a client gives a poll up.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a session outlasts the refusal of its own path, so that the refused call's answer reaches its client.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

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

impl Connection {
    /// Returns the handler of a call's channel, if the gate need not be asked: its last permission is still valid, or the
    /// client has no session and has just passed it.
    pub(super) fn admit_at_once(&self, call: &ClientCall) -> Option<Channel> {
        match (&call.target, &call.kind) {
            (Target::Channel(topic, Some(cached)), Kind::Stored(push)) => {
                let is_writer =
                    || self.hub().read(|core| core.is_connected_writer(self.id(), topic));
                let may_skip_gate = !call.retries.has_begun()
                    && cached.is_valid(call.began)
                    && (push.is_checked || is_writer());
                may_skip_gate.then(|| cached.channel.clone())
            }
            (_, Kind::Stored(_) | Kind::Ephemeral) => None,
            _ => self.session().allowed().map(|_| self.own.clone()),
        }
    }

    /// Asks the gate whether the client may write to the channel `topic`, and returns its handler. Returns `None` if the
    /// client is refused, but an earlier run of the call has succeeded.
    pub(super) async fn admit(
        &self,
        call: &mut ClientCall,
        topic: &TopicName,
    ) -> Result<Option<Channel>, Halt> {
        call.note_wait();
        let user = self.session().requester().holder().principal.clone();
        let permit = match call.stored() {
            Some(push) => self.admit_stored_push(topic, &push.key).await.ok_or(Halt::Abandoned)?,
            None => self.admit_unstored_call(topic).await,
        };
        let denial = match permit
            .map(|permit| Channel::admitted(self.directory(), self.id(), &permit))
        {
            Ok(Some(channel)) => return Ok(Some(channel)),
            Ok(None) => {
                let refusal = Refusal::own(code::REFUSED, "no route handles pushes to this topic");
                return Err(self.refuse_unroutable(call, refusal));
            }
            Err(denial) => denial,
        };
        let may_have_run = denial.is_decision() && call.may_be_retried();
        let earlier = if may_have_run { self.answer_again(call, topic).await } else { None };
        // A call whose guard cannot decide is not dropped: it runs again, or its client learns why not.
        let is_ending = || self.hub().read(|core| core.is_ending(self.id()));
        if earlier.is_none() && (!denial.is_undecided() || is_ending()) {
            self.report_denial(call, topic, &denial);
        }
        self.end_lost_channel(user.as_ref(), &denial);
        earlier.unwrap_or_else(|| Err(denial.to_failed_call().into()))?;
        Ok(None)
    }

    /// Gives a refused call the outcome of an earlier run. That run may itself have taken the user's access away.
    async fn answer_again(
        &self,
        call: &ClientCall,
        topic: &TopicName,
    ) -> Option<Result<(), CallError>> {
        let channel = Channel::new(self.directory(), self.id(), topic, self.session().principal())?;
        let first = channel.route.handler().answer_again(&channel.session, &call.message).await?;
        Some(first.map_err(|error| error.in_channel(topic)))
    }

    /// Ends the subscription to a channel whose guard has refused a call of `user` for good. Does nothing if the client
    /// has shown other claims since, because the gate then decides about those.
    ///
    /// If the channel is the session's own path, its events stop now. The session carries the call's answer, and so
    /// ends later.
    fn end_lost_channel(&self, user: Option<&Principal>, denial: &Denial) {
        let Some(topic) = denial.lost_channel() else { return };
        if !Principal::are_alike(user, self.session().requester().holder().principal.as_ref()) {
            return;
        }
        let (id, hub) = (self.id(), Arc::clone(self.hub()));
        if topic != self.own.topic() {
            return hub.end_refused_subscription(id, denial);
        }
        let close = denial.close().clone();
        let has_left = hub.with(|core, now| {
            core.replica().is_member(id, topic)
                && core.leave_with_reason(id, topic, &close.reason, now).is_ok()
        });
        if has_left {
            self.session().spawn(Span::current(), async move {
                tokio::time::sleep(LAST_ANSWER_TIMEOUT).await;
                hub.end(id, close);
            });
        }
    }

    /// Asks the gate about a message that is not stored. The gate may reuse a cached decision.
    async fn admit_unstored_call(&self, topic: &TopicName) -> Result<AccessPermit, Denial> {
        let (directory, requester) = (self.directory(), self.session().requester());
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
        let (directory, hub) = (self.directory(), self.hub());
        if !hub.gate().covers(topic)
            && let Err(denial) = directory.check_is_channel(&self.session().requester(), topic)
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
        let directory = self.directory();
        let mut requester = match self.session().requester_for_channels() {
            Some(requester) => requester,
            // The node is just attaching the session. This denial decides nothing, so the gate is asked again.
            None if context.phase == SessionPhase::Connected => {
                let close = Close::new(CloseCode::TryAgainLater, "the client is still connecting");
                return Err(Denial::of_close(RefusalCause::Authentication, close));
            }
            None => self.session().requester(),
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
        let may_cache_permit = (context.phase, context.intent)
            == (SessionPhase::Connected, Intent::Member)
            && !lacks_request;
        let asked_at = clock::now();
        let permit = directory.admit_to_channel(&requester, topic, context.intent).await?;
        if may_cache_permit {
            self.remember(&permit, requester.holder().principal.as_ref(), asked_at);
            // So the events of this call do not wait for a second run of the guard.
            directory.hub.grant_reading_to(self.id(), &permit);
        }
        Ok(permit)
    }

    /// Asks the client to connect again, with its latest credential. Returns until when it has time for that.
    fn request_credential_renewal(&self, topic: &TopicName) -> Instant {
        let outcome = Outcome { topic: topic.to_string(), renew: true, ..Outcome::default() };
        self.hub().with(|core, now| send_outcome(core, self.id(), outcome, now));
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
                || topic == self.own.topic() && self.is_channel()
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

    /// Handles the gate's refusal of a call. A stored one counts as dropped. A client that has named its push to a raw
    /// route gets a notice, because that may wait for no answer.
    fn report_denial(&self, call: &ClientCall, topic: &TopicName, denial: &Denial) {
        self.record_dropped_push(call, denial);
        let is_named =
            call.stored().is_some_and(|push| !matches!(push.key, PushKey::Counted { .. }));
        // A call to an `App` gets its refusal as its answer, and only there.
        if is_named && !self.hub().gate().channels.covers(topic) {
            let refused = Some(denial.reason().to_string());
            let outcome = Outcome { topic: topic.to_string(), refused, ..Outcome::default() };
            self.hub().with(|core, now| send_outcome(core, self.id(), outcome, now));
        }
    }
}
