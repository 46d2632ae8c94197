//! A client's requests to change its channels: further topics that its session reads and writes. The session joins
//! them through the gate. `proto/wire/channels.rs` defines the messages.
//!
//! A request overtakes the pushes before it, and one of those may grant the right to a channel. So a refusal counts
//! only once they are handled. The client asks again meanwhile, because its other channels would wait for a late
//! answer. It does the same while a slow guard runs on: see `hub/gate/guard_runs.rs`.
//!
//! The request is a question. Its answer has an `Outcome` for each channel. A `Choice` records who asked for a join,
//! and with which options. *Buckets* are the counters of a rate limit.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use tokio::{
    sync::Semaphore,
    time::{timeout, timeout_at},
};
use tracing::Span;

use super::{
    connection::Connection,
    reauthorization::{add_missing_channel_records, until_guards_are_slow},
    streams::guarded_topic,
};
use crate::{
    api::{topic::JoinError, users::topic_of},
    base::clock,
    hub::{
        AccessPermit, BucketOwner, Denial, GuardAnswer, GuardCheck, GuardedConnection, Incident,
        Intent, REUSED_FOR, Refusal, RefusalCause, RefusedClient, RunPurpose, current_question,
        hide_if_left, set_answered,
    },
    id::{Answer, Cause, MessageId, PushKey, SessionId, TopicName},
    message::Message,
    message::refusal::code,
    proto::{
        AttachmentKey, CallError, Choice, Close, Core, Position, Recipients, SessionState,
        streams::channel_and_name,
        wire::channels::{
            ATTRIBUTE, OWN_USER, Outcome, PLAIN, PlannedPage, Request, USERS, WITH_PRESENCE, Wanted,
        },
    },
    server,
};

/// The most origins of which a client may name its last message.
const SEEN_ORIGINS: usize = 256;

/// For how many channels of a request quick guards run side by side. A client can exceed its rates by so many.
const DECIDED_AT_ONCE: usize = 16;

/// After so long, the guards of all remaining channels begin, so that slow ones do not hold them up.
const ALL_BEGIN_AFTER: Duration = Duration::from_millis(125);

/// How long an answer in which all channels are undecided waits for earlier pushes.
const UNDECIDED_FOR: Duration = Duration::from_millis(200);

/// The largest request that costs nothing if the node has kept it waiting.
const FREE_REQUEST_BYTES: usize = 16 << 10;

/// How long the end of a channel waits for the answers to the client's requests.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// The outcome that a client receives if its session has not joined a topic.
type JoinRefusal = Box<Outcome>;

/// What the subscriptions of one request share.
struct RequestContext {
    began: Instant,
    /// False if the client has left before its session was ready.
    is_ready: bool,
    connection: GuardedConnection,
    /// The unhandled pushes that the client has sent before the request.
    earlier_pushes: Arc<[PushKey]>,
    turns: Semaphore,
}

impl Connection {
    /// Handles a client's request about its channels and calls.
    pub(super) async fn handle_request(&self, request: Request) -> Result<(), CallError> {
        self.withdraw_calls(&request.withdraw);
        if let Some(topic) = &request.differs {
            self.warn_of_other_data(topic);
        }
        if let Some(Ok(asker)) = request.asker.as_deref().map(str::parse)
            && self.hub().read(|core| core.is_lost(asker))
        {
            return Err(Refusal::own(code::NOT_FOUND, "the node that has asked is gone").into());
        }
        self.directory()
            .run_charging_new_topics(self.own.buckets, self.change_channels(request))
            .await
    }

    /// Warns of a gap that only this client has seen: the event's first version has died with its node.
    fn warn_of_other_data(&self, topic: &str) {
        let hub = self.hub();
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

    /// Leaves and joins the named channels, and answers with an outcome for each
    /// subscription.
    ///
    /// A channel's refusal is put off while a push from before the request is unhandled, and its outcome is then
    /// undecided. If all outcomes are, the answer first waits briefly for those pushes.
    async fn change_channels(&self, request: Request) -> Result<(), CallError> {
        let Request { unsubscribe, subscribe, .. } = request;
        if unsubscribe.len().max(subscribe.len()) > SessionState::MAX_TOPICS {
            return Err(Refusal::own(
                code::TOO_MANY_CHANNELS,
                "a request may name at most 128 channels",
            )
            .into());
        }
        let (hub, id) = (self.hub(), self.id());
        let question = current_question(id)
            .ok_or_else(|| Refusal::own(code::REFUSED, "this is no question"))?;
        let leaving = unsubscribe.iter().filter_map(|name| self.channel_topic(name).ok());
        let leaving: Vec<_> = leaving.collect();
        for topic in &leaving {
            if hub.gate().runs.cancel(id, topic) {
                self.charge_guard_run(topic);
            }
        }
        let leave_result: Result<(), JoinError> = hub.with(|core, now| {
            add_missing_channel_records(core, hub.gate(), id, now);
            for topic in leaving {
                unsubscribe_silently(core, id, &topic, now)?;
                // The channels that the client joins may need the room.
                hide_if_left(core, id, &topic, now);
            }
            Ok(())
        });
        leave_result.map_err(Close::from)?;
        let is_ready = self.try_wait_for_ready().await;
        let context = RequestContext {
            began: clock::now(),
            is_ready,
            connection: GuardedConnection::of(hub, id),
            earlier_pushes: hub.read(|core| pushes_before(core, id, &question)),
            turns: Semaphore::new(DECIDED_AT_ONCE),
        };
        let outcomes =
            join_all(subscribe.iter().map(|wanted| self.outcome_of(wanted, &context))).await;
        if !outcomes.is_empty() && outcomes.iter().all(is_undecided) {
            let handled = hub.until(|| !self.is_any_unhandled(&context.earlier_pushes));
            // After the timeout, the client asks again.
            let _ = timeout_at((context.began + UNDECIDED_FOR).into(), handled).await;
        }
        let has_pages = outcomes.iter().any(|outcome| outcome.page.is_some());
        let to = if has_pages { Recipients::only([id]) } else { Recipients::Everyone };
        let (answer, cause) = (
            Message::json(&outcomes).map_err(Close::from)?,
            Cause::answer(id, question, Answer::Message),
        );
        let private = TopicName::private(id);
        // This fails if the session has ended, or if its next node handles the request.
        let _ = hub.with(|core, now| {
            core.replica().session(id)?;
            core.publish_own(&private, to, answer, Some(cause), now).ok()
        });
        set_answered();
        hub.counters().answered();
        Ok(())
    }

    /// Charges an answered request to the client's rate, unless it has waited. The client repeats such a request
    /// because of one slow channel, which must not use up the allowance of all.
    pub(super) fn charge_request(&self, bytes: usize, began: Instant) {
        let now = clock::now();
        if now < began + UNDECIDED_FOR || bytes > FREE_REQUEST_BYTES {
            self.charge(bytes, now);
        }
    }

    /// Ends a channel whose handler has failed in `subscribed`. First waits until the client's requests are answered,
    /// because a later answer would undo the end.
    pub(super) fn end_channel(&self, topic: TopicName, refusal: Refusal) {
        let (id, hub) = (self.id(), Arc::clone(self.hub()));
        self.session().spawn(Span::current(), async move {
            let is_answering = |core: &Core| {
                let inbox = core.replica().inbox(id);
                inbox.is_some_and(|inbox| inbox.open().any(|push| push.is_request()))
            };
            let _ = timeout(ANSWERED_WITHIN, hub.until(|| !hub.read(is_answering))).await;
            let reason = refusal.encode();
            // This fails only if the node is leaving.
            let _ = hub.with(|core, now| core.withdraw_choice(id, &topic, Some(&reason), now));
        });
    }

    /// Subscribes to one channel, and returns the outcome for the client, which may be a refusal. If the session is not
    /// ready, the client must ask again.
    ///
    /// The outcome repeats the channel's name, cut to just above the longest valid length.
    async fn outcome_of(&self, wanted: &Wanted, context: &RequestContext) -> Outcome {
        let outcome = if context.is_ready {
            let deadline = context.began + ALL_BEGIN_AFTER;
            let _turn = timeout_at(deadline.into(), context.turns.acquire()).await;
            self.subscribe(wanted, context).await
        } else {
            Err(client_moving_refusal())
        };
        let outcome = outcome.unwrap_or_else(|refusal| *refusal);
        let topic = wanted.topic.chars().take(TopicName::MAX_BYTES + 1).collect();
        Outcome { topic, joined: self.is_joined_anyway(&wanted.topic), ..outcome }
    }

    /// Waits for the handler's `ready`, which may refuse the client. Returns false if the client leaves first.
    async fn try_wait_for_ready(&self) -> bool {
        // `None` while the client is connected and `ready` is not done.
        let is_ready = |core: &Core| match core.replica().session(self.id()) {
            Some(known) if known.ready => Some(true),
            _ => core.attachment_of(self.id()).is_none().then_some(false),
        };
        let hub = self.hub();
        let mut decided = None;
        hub.until(|| {
            decided = hub.read(is_ready);
            decided.is_some()
        })
        .await;
        decided == Some(true)
    }

    fn is_any_unhandled(&self, pushes: &[PushKey]) -> bool {
        let hub = self.hub();
        hub.read(|core| pushes.iter().any(|key| core.replica().is_open_push(self.id(), key)))
    }

    /// Returns whether the session is in a topic independently of its client's subscriptions.
    fn is_joined_anyway(&self, name: &str) -> bool {
        let Ok(topic) = TopicName::parse(name) else { return false };
        let choice = self.hub().read(|core| core.replica().choice(self.id(), &topic));
        choice.is_some_and(|choice| !choice.is_gated() || choice.has(Choice::APPLICATION))
    }

    /// Returns the topic that a client means by a channel's name.
    fn channel_topic(&self, name: &str) -> Result<TopicName, JoinRefusal> {
        if name == OWN_USER {
            let anonymous = || {
                let why =
                    Refusal::own(code::UNAUTHORIZED, "only a client that has signed in has a user");
                Box::new(Outcome::of_refusal(&why))
            };
            return self.session().principal().map(topic_of).ok_or_else(anonymous);
        }
        let invalid = |why: &str| refusal(code::REFUSED, why);
        if !name.starts_with('/') && channel_and_name(name).is_none() {
            return Err(invalid("the name of a channel is a path that begins with /, or @me"));
        }
        if name == self.own.topic().as_str() {
            return Err(invalid("this is the path of the connection: use the client itself"));
        }
        TopicName::parse(name).map_err(|error| invalid(&error.to_string()))
    }

    /// Subscribes this session to one channel, if its rate limits and the guards allow that.
    ///
    /// A refusal is final unless it invites the client to retry (`again`) or to renew its credential (`renew`).
    async fn subscribe(
        &self,
        wanted: &Wanted,
        context: &RequestContext,
    ) -> Result<Outcome, JoinRefusal> {
        let topic = self
            .channel_topic(&wanted.topic)
            .inspect_err(|refused| self.record_refusal(&self.subject(), refused))?;
        let hub = self.hub();
        let (exists, was_member) = hub.read(|core| {
            let exists = core.replica().topics().find(&topic).is_some();
            (exists, core.replica().is_member(self.id(), &topic))
        });
        let limiter = hub.gate().limiter();
        let new_topic_buckets =
            (!exists).then_some(limiter.buckets_of(&topic, self.id(), self.session().principal()));
        let admitted = if topic.starts_with(USERS) {
            self.check_rates(&topic, new_topic_buckets)?;
            self.confirm_user().await.map(|()| None)
        } else {
            let answer = self.ask_guards(&topic, wanted, new_topic_buckets, context).await?;
            self.accept_answer(&topic, wanted, answer).map(Some)
        };
        let key = context.connection.key;
        let outcome = admitted.and_then(|permit| {
            self.join_admitted_channel(key, &topic, wanted, permit).inspect_err(|refused| {
                self.record_refusal(&self.refused_client_in(&topic), refused)
            })
        });
        if was_member
            && wanted.before.is_none()
            && outcome.as_ref().is_err_and(|refused| !refused.again && !refused.renew)
        {
            // The client takes the refusal for the end of its channel.
            let _ = hub.with(|core, now| unsubscribe_silently(core, self.id(), &topic, now));
        }
        if outcome.is_err() || was_member {
            self.charge_guard_run(&topic);
        } else if let Some(buckets) =
            new_topic_buckets.filter(|buckets| *buckets != self.own.buckets)
        {
            limiter.charge_topics(buckets, 1, clock::now());
        }
        outcome
    }

    /// Shows operators a final refusal that the gate has not made, and so has not recorded.
    fn record_refusal(&self, subject: &RefusedClient, refused: &Outcome) {
        if let Some(reason) = refused.error.clone().filter(|_| !refused.again) {
            let denial = Denial::new(RefusalCause::Subscription, reason);
            self.hub().gate().refusals().refuse(subject, denial);
        }
    }

    /// Charges a subscription that is refused, repeated or given up. A first one costs no message token.
    fn charge_guard_run(&self, topic: &TopicName) {
        let limiter = self.hub().gate().limiter();
        let buckets = limiter.buckets_for_reading(self.own.topic(), topic, self.id());
        let bytes = 0;
        limiter.charge_message(buckets, bytes, clock::now());
    }

    /// Refuses a subscription that exceeds a rate limit. `new_topic_buckets` names the limit for creating topics, and
    /// is `None` if the topic exists.
    fn check_rates(
        &self,
        topic: &TopicName,
        new_topic_buckets: Option<BucketOwner>,
    ) -> Result<(), JoinRefusal> {
        let gate = self.hub().gate();
        let subscribe_buckets =
            gate.limiter().buckets_for_reading(self.own.topic(), topic, self.id());
        let checked = gate.limiter().check(subscribe_buckets, clock::now()).and_then(|()| {
            new_topic_buckets.map_or(Ok(()), |new_topic_buckets| {
                gate.limiter().check_topics(new_topic_buckets, clock::now())
            })
        });
        let mut subject = self.subject();
        subject.topic = Some(topic.clone());
        checked.map_err(|denial| denial_to_join_refusal(&gate.refusals().refuse(&subject, denial)))
    }

    /// Checks the sign-in again, if the client's latest request is older than `REUSED_FOR`. The topic of the session's
    /// own user has no other guard.
    async fn confirm_user(&self) -> Result<(), JoinRefusal> {
        let directory = self.directory();
        let latest = directory.requesters.latest(self.id());
        let Some((requester, _)) = latest.filter(|(_, at)| *at + REUSED_FOR <= clock::now()) else {
            return Ok(());
        };
        let confirmed = directory.hub.gate().confirm_user(&requester, self.own.topic()).await;
        confirmed.map_err(|denial| denial_to_join_refusal(&denial))
    }

    /// Returns the answer of a channel's guards, whose run an earlier request may have begun. The error makes the
    /// client ask again.
    async fn ask_guards(
        &self,
        topic: &TopicName,
        wanted: &Wanted,
        new_topic_buckets: Option<BucketOwner>,
        context: &RequestContext,
    ) -> Result<GuardAnswer, JoinRefusal> {
        let directory = self.directory();
        let hub = &directory.hub;
        let requester = match directory.requesters.latest(self.id()) {
            Some((requester, _)) => requester,
            // A node that has adopted the session, or is just attaching it, lacks the request that guards read.
            None if hub.gate().covers(&guarded_topic(topic)) => return Err(client_moving_refusal()),
            None => self.session().requester(),
        };
        let purpose =
            if wanted.before.is_some() { RunPurpose::Page } else { RunPurpose::Subscribe };
        let check = GuardCheck {
            hub,
            connection: &context.connection,
            user: requester.holder().principal.as_ref(),
            key: (topic.clone(), purpose),
        };
        if !check.has_run() {
            // A client that keeps pushing must get its refusal, so only the pushes before its first request count.
            let earlier_pushes = match directory.requesters.take_deferred_refusal(self.id(), topic)
            {
                Some(pushes) if self.is_any_unhandled(&pushes) => {
                    return Err(self.defer_refusal(topic, wanted, pushes));
                }
                Some(_) => Arc::default(),
                None => Arc::clone(&context.earlier_pushes),
            };
            self.check_rates(topic, new_topic_buckets)?;
            let intent = if wants_history(wanted) { Intent::History } else { Intent::Subscribe };
            let asking = directory.channel_admission(requester.clone(), topic.clone(), intent);
            if let Some(answer) = check.begin(asking, earlier_pushes) {
                return Ok(answer);
            }
        }
        tokio::select! {
            biased;
            () = check.finished() => {}
            () = until_guards_are_slow(hub, context.began) => {}
        }
        // If another node has answered the request, the guards' answer must remain for the next one.
        let is_open = self.is_any_unhandled(current_question(self.id()).as_slice());
        let answer = if is_open { check.take_answer() } else { None };
        // Without the error, the client would take a failing guard for recovered.
        answer.ok_or_else(|| match check.last_failure() {
            Some(failure) => Box::new(Outcome { again: true, ..Outcome::of_refusal(&failure) }),
            None => undecided(wanted, "the guard is still deciding"),
        })
    }

    /// Returns the permit or the refusal that follows from the guards' answer. A final refusal is put off if an
    /// earlier push was unhandled when they began.
    fn accept_answer(
        &self,
        topic: &TopicName,
        wanted: &Wanted,
        answer: GuardAnswer,
    ) -> Result<AccessPermit, JoinRefusal> {
        let denial = match answer.permit {
            // An earlier request without a history has begun that run.
            Ok(permit) if permit.awaits_load() && wants_history(wanted) => {
                return Err(undecided(wanted, "the guard is still deciding"));
            }
            Ok(permit) => {
                // This spares the first calls of a writer a second run of an `App`'s guard.
                if answer.is_slow && permit.read_only().is_none() && permit.allowed().is_some() {
                    self.remember(&permit, permit.principal(), answer.began);
                }
                return Ok(permit);
            }
            Err(denial) => denial,
        };
        let refused = denial_to_join_refusal(&denial);
        let may_be_granted = self.hub().gate().covers(&guarded_topic(topic));
        if may_be_granted && !refused.again && !refused.renew && !answer.earlier_pushes.is_empty() {
            return Err(self.defer_refusal(topic, wanted, answer.earlier_pushes));
        }
        // A client that asks for a page takes a refusal only for the end of that request.
        if wanted.before.is_some() {
            self.hub().end_refused_subscription(self.id(), &denial);
        }
        Err(refused)
    }

    fn defer_refusal(
        &self,
        topic: &TopicName,
        wanted: &Wanted,
        pushes: Arc<[PushKey]>,
    ) -> JoinRefusal {
        self.directory().requesters.defer_refusal(self.id(), topic, pushes);
        undecided(wanted, "earlier pushes are still being handled")
    }

    /// Joins a channel after the gate has admitted the connection `key`, and starts its presence updates if the client
    /// wants them. With `wanted.before`, only plans a page of the history. `permit` is `None` for the user's own topic.
    ///
    /// If the user may have been removed since the guards decided, undoes the join, and the client must ask again. A
    /// client that polls may be on another node by now, which then asks the gate again.
    fn join_admitted_channel(
        &self,
        key: Option<AttachmentKey>,
        topic: &TopicName,
        wanted: &Wanted,
        permit: Option<AccessPermit>,
    ) -> Result<Outcome, JoinRefusal> {
        let (directory, hub, id) = (self.directory(), self.hub(), self.id());
        let readonly = permit
            .as_ref()
            .map_or(Some("only the application sends to a user"), AccessPermit::read_only);
        let mut outcome = Outcome { readonly: readonly.map(str::to_owned), ..Outcome::default() };
        outcome.apart = hub.gate().channels.covers(topic);
        if let Some(before) = &wanted.before {
            Position::parse_token(before)
                .map_err(|error| refusal(code::REFUSED, &error.to_string()))?;
            return Ok(with_history_page(outcome, topic, wanted));
        }
        let shared_presence = directory.presence_sharing(topic).filter(|_| wanted.presence);
        if wanted.presence && shared_presence.is_none() {
            outcome.refused = Some(server::presence::NOT_SHARED.to_owned());
        }
        let choice =
            if shared_presence.is_some() { Choice::CHANNEL_WITH_PRESENCE } else { Choice::CHANNEL };
        let choice = if readonly.is_some() { choice.read_only() } else { choice };
        if let Some(permit) = &permit {
            permit.show(hub, id);
        }
        let question = current_question(id);
        let live_connection = hub.with(|core, now| {
            // While the guards decided, another node may have answered, and the client may have left again.
            if question.is_none_or(|question| !core.replica().is_open_push(id, &question)) {
                return Err(client_moving_refusal());
            }
            join(core, id, (topic, choice), wanted, &mut outcome, now)?;
            if let Some(key) = key {
                core.admit(key, topic); // Lets this connection read the topic.
            }
            Ok(key.filter(|&key| core.attachment_of(id) == Some(key)))
        })?;
        if let (Some(key), Some(permit)) = (key, &permit) {
            hub.grant_reading(key, permit);
        }
        if permit.is_some_and(|permit| !permit.validity(hub).is_valid()) {
            let _ = hub.with(|core, now| unsubscribe_silently(core, id, topic, now));
            return Err(Box::new(Outcome { again: true, ..Outcome::default() }));
        }
        // A later connection shows presence once the gate has agreed for it.
        if let Some((sharing, key)) = shared_presence.zip(live_connection) {
            server::presence::start_channel_presence(hub, key, topic, sharing);
        }
        Ok(if wanted.history > 0 { with_history_page(outcome, topic, wanted) } else { outcome })
    }
}

/// Returns the unhandled pushes for handlers that a client has sent before its `request`.
fn pushes_before(core: &Core, session: SessionId, request: &PushKey) -> Arc<[PushKey]> {
    let Some(inbox) = core.replica().inbox(session) else { return Arc::default() };
    let earlier = inbox.open().take_while(|push| push.key != *request);
    earlier.filter(|push| !push.is_request()).map(|push| push.key.clone()).collect()
}

/// Joins a session to a channel. If the topic keeps a history, the session resumes at the client's position, and starts
/// with a gap if messages are missing.
///
/// Sets `outcome.position` to where the session reads from. Sets `outcome.kept` if the topic keeps a history and the
/// client has missed nothing. A refusal has `again` set if a later attempt may succeed.
fn join(
    core: &mut Core,
    session: SessionId,
    (topic, choice): (&TopicName, Choice),
    wanted: &Wanted,
    outcome: &mut Outcome,
    now: Instant,
) -> Result<(), JoinRefusal> {
    let mut is_history_complete = core.replica().topics().history_of(topic).messages > 0;
    let mut from = None;
    let mut gap = None;
    match wanted.position.as_deref().filter(|_| is_history_complete).map(Position::parse_token) {
        Some(Ok(position)) => {
            // `seen` names messages that the client has received since that position.
            let seen = wanted.seen.iter().take(SEEN_ORIGINS);
            let seen = seen.filter_map(|id| id.parse::<MessageId>().ok());
            let seen = seen.map(|id| (id.origin, id.seq.next())).collect();
            let (position, missed) = core.replica().resume_point(topic, &position, Some(&seen));
            from = Some(position);
            is_history_complete = missed.is_none();
            gap = missed.filter(|_| !core.replica().is_member(session, topic));
        }
        Some(Err(_)) => is_history_complete = false,
        None => {}
    }
    let joined = mark_channel_support(core, session, choice, now)
        .and_then(|()| Ok(core.join_from(session, topic, choice, from, now)?));
    if let Err(error) = joined {
        // Topics that the session has left count until it has read them.
        let has_room_soon =
            core.replica().further_topics(session).len() + 2 < SessionState::MAX_TOPICS;
        let again = matches!(error, JoinError::NoRoom | JoinError::ShuttingDown)
            || error == JoinError::TooManyTopics && has_room_soon;
        let reason = match error {
            JoinError::TooManyTopics => format!(
                "the session is in {} topics, which is the limit: unsubscribe from a channel first",
                SessionState::MAX_TOPICS
            ),
            error => error.to_string(),
        };
        return Err(match error {
            _ if again => ask_again(&reason),
            JoinError::TooManyTopics => refusal(code::TOO_MANY_CHANNELS, &reason),
            _ => refusal(code::REFUSED, &reason),
        });
    }
    if let Some(gap) = gap {
        core.begin_with_gap(session, gap);
    }
    let member = core.replica().membership(session, topic).ok_or_else(client_moving_refusal)?;
    outcome.position = Some(member.acknowledged.token());
    outcome.kept = is_history_complete;
    outcome.name = topic.starts_with(USERS).then(|| topic.to_string());
    Ok(())
}

/// Ends a client's subscription to a topic, without notifying the client.
fn unsubscribe_silently(
    core: &mut Core,
    session: SessionId,
    topic: &TopicName,
    now: Instant,
) -> Result<(), JoinError> {
    let reason_for_client = None;
    Ok(core.withdraw_choice(session, topic, reason_for_client, now)?)
}

/// Sets the attribute by which nodes know that a session's client understands channel notifications.
fn mark_channel_support(
    core: &mut Core,
    session: SessionId,
    choice: Choice,
    now: Instant,
) -> Result<(), JoinError> {
    let current_value = core.replica().attributes(session).and_then(|all| all.get(ATTRIBUTE));
    let has_presence = choice.has(Choice::CHANNEL_WITH_PRESENCE);
    if current_value.is_none_or(|current_value| has_presence && **current_value != *WITH_PRESENCE) {
        let value = if has_presence { WITH_PRESENCE } else { PLAIN };
        core.set_attribute(session, ATTRIBUTE, Some(value), now)?;
    }
    Ok(())
}

/// Returns an outcome with a planned page of history, which the delivering node fills in. A node that cannot do so
/// delivers the outcome unchanged, and the client asks again.
fn with_history_page(outcome: Outcome, topic: &TopicName, wanted: &Wanted) -> Outcome {
    let error = wanted.before.is_some().then(|| "this node cannot show the page: ask again".into());
    let before = wanted.before.clone();
    let page = PlannedPage { topic: topic.clone(), at_most: wanted.history, before, outcome };
    Outcome { error, again: true, page: Some(Box::new(page)), ..Outcome::default() }
}

/// Returns a final refusal.
fn refusal(code: &'static str, error: &str) -> JoinRefusal {
    let code = Some(code.to_owned());
    Box::new(Outcome { error: Some(error.to_owned()), code, ..Outcome::default() })
}

/// Returns the outcome after which a client pauses and asks again, without an error for its application.
fn ask_again(why: &str) -> JoinRefusal {
    Box::new(Outcome { error: Some(why.to_owned()), again: true, ..Outcome::default() })
}

fn denial_to_join_refusal(denial: &Denial) -> JoinRefusal {
    let (again, renew) = (!denial.is_decision(), denial.is_about_credential());
    Box::new(Outcome { again, renew, ..Outcome::of_refusal(&denial.to_refusal()) })
}

/// Returns the outcome that makes a client ask again. For a page of history it has an error, so that the client pauses
/// first and has a reason if it gives up.
fn undecided(wanted: &Wanted, why: &str) -> JoinRefusal {
    let error = wanted.before.is_some().then(|| why.to_owned());
    Box::new(Outcome { error, again: true, ..Outcome::default() })
}

fn wants_history(wanted: &Wanted) -> bool {
    wanted.history > 0 || wanted.before.is_some()
}

fn is_undecided(outcome: &Outcome) -> bool {
    outcome.again && outcome.error.is_none() && outcome.page.is_none()
}

fn client_moving_refusal() -> JoinRefusal {
    ask_again("the client is moving to another node")
}
