//! A client's requests to change its channels: further topics that its session reads and writes. The session joins
//! them through the gate. `proto/wire/channels.rs` defines the messages.
//!
//! A request overtakes the pushes before it, and one of those may grant the right to a channel. So a refusal counts
//! only once they are handled. The client asks again meanwhile, because its other channels would wait for a late
//! answer.
//!
//! The request is a *question*: a push whose client waits for an answer. That answer has an `Outcome` for each channel.
//! A *permit* is the gate's proof that it has admitted a client. A `Choice` records who asked for a join, and with
//! which options. *Buckets* are the counters of a rate limit.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use tokio::time::timeout;
use tracing::Span;

use super::{bound::BoundSession, reauthorization::add_missing_channel_records};
use crate::{
    api::{topic::JoinError, users::topic_of},
    base::clock,
    hub::{
        AccessPermit, BucketOwner, Denial, Intent, REUSED_FOR, Refusal, current_question,
        set_answered,
    },
    id::{Answer, Cause, MessageId, PushKey, SessionId, TopicName},
    message::Message,
    message::refusal::code,
    proto::{
        AttachmentKey, CallError, Choice, Close, Core, Position, Recipients, SessionState,
        wire::channels::{
            ATTRIBUTE, OWN_USER, Outcome, PLAIN, PlannedPage, Request, USERS, WITH_PRESENCE, Wanted,
        },
    },
    server,
};

/// The most origins of which a client may name its last message.
const SEEN_ORIGINS: usize = 256;

/// For how many channels of a request the guards run side by side. A client can exceed its rates by so many.
const DECIDED_AT_ONCE: usize = 16;

/// How long an answer in which all channels are undecided waits for earlier pushes.
const UNDECIDED_FOR: Duration = Duration::from_millis(200);

/// How long the end of a channel waits for the answers to the client's requests.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// The outcome that a client receives if its session has not joined a topic.
type JoinRefusal = Box<Outcome>;

impl BoundSession {
    /// Handles a client's request: leaves and joins the named channels, and answers with an outcome for each
    /// subscription.
    ///
    /// A channel's refusal is put off while a push from before the request is unhandled, and its outcome is then
    /// undecided. If all outcomes are, the answer first waits briefly for that push.
    pub(super) async fn change_channels(&self, request: Request) -> Result<(), CallError> {
        let Request { unsubscribe, subscribe, .. } = request;
        if unsubscribe.len().max(subscribe.len()) > SessionState::MAX_TOPICS {
            return Err(Refusal::new("a request may name at most 128 channels").into());
        }
        let (hub, id) = (self.session.hub(), self.id());
        let question = current_question(id).ok_or_else(|| Refusal::new("this is no question"))?;
        let leaving = unsubscribe.iter().filter_map(|name| self.channel_topic(name).ok());
        let leave_result: Result<(), JoinError> = hub.with(|core, now| {
            add_missing_channel_records(core, hub.gate(), id, now);
            for topic in leaving {
                unsubscribe_silently(core, id, &topic, now)?;
            }
            Ok(())
        });
        leave_result.map_err(Close::from)?;
        let is_ready = self.try_wait_for_ready().await;
        let earlier_push = hub.read(|core| core.last_push_before(id, &question));
        let deciding =
            subscribe.iter().map(|wanted| self.outcome_of(wanted, is_ready, earlier_push.as_ref()));
        let outcomes: Vec<_> =
            stream::iter(Vec::from_iter(deciding)).buffered(DECIDED_AT_ONCE).collect().await;
        if let Some(key) =
            earlier_push.filter(|_| !outcomes.is_empty() && outcomes.iter().all(is_undecided))
        {
            // After the timeout, the client asks again.
            let _ = timeout(UNDECIDED_FOR, hub.until(|| !self.is_push_unhandled(&key))).await;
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
            core.publish_because(&private, to, answer, Some(cause), now).ok()
        });
        set_answered();
        hub.counters().answered();
        Ok(())
    }

    /// Ends a channel whose handler has failed in `subscribed`. First waits until the client's requests are answered,
    /// because a later answer would undo the end.
    pub(super) fn end_channel(&self, topic: TopicName, refusal: Refusal) {
        let (id, hub) = (self.id(), Arc::clone(self.session.hub()));
        self.session.spawn(Span::current(), async move {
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
    /// ready, the client must ask again. `earlier` is the last unhandled push before the request.
    ///
    /// The outcome repeats the channel's name, cut to just above the longest valid length.
    async fn outcome_of(
        &self,
        wanted: &Wanted,
        is_ready: bool,
        earlier: Option<&PushKey>,
    ) -> Outcome {
        let outcome = if is_ready {
            self.subscribe(wanted, earlier).await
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
        let hub = self.session.hub();
        let mut decided = None;
        hub.until(|| {
            decided = hub.read(is_ready);
            decided.is_some()
        })
        .await;
        decided == Some(true)
    }

    fn is_push_unhandled(&self, key: &PushKey) -> bool {
        self.session.hub().read(|core| core.replica().is_open_push(self.id(), key))
    }

    /// Returns whether the session is in a topic independently of its client's subscriptions.
    fn is_joined_anyway(&self, name: &str) -> bool {
        let Ok(topic) = TopicName::parse(name) else { return false };
        let choice = self.session.hub().read(|core| core.replica().choice(self.id(), &topic));
        choice.is_some_and(|choice| !choice.is_gated() || choice.has(Choice::APPLICATION))
    }

    /// Returns the topic that a client means by a channel's name.
    fn channel_topic(&self, name: &str) -> Result<TopicName, JoinRefusal> {
        if name == OWN_USER {
            let anonymous = || {
                let why = Refusal::new("only a client that has signed in has a user");
                Box::new(Outcome::of_refusal(&why.with_code(code::UNAUTHORIZED)))
            };
            return self.session.principal().map(topic_of).ok_or_else(anonymous);
        }
        if !name.starts_with('/') {
            return Err(refusal("the name of a channel is a path that begins with /, or @me"));
        }
        if name == self.session.path().as_str() {
            return Err(refusal("this is the path of the connection: use the client itself"));
        }
        TopicName::parse(name).map_err(|error| refusal(&error.to_string()))
    }

    /// Subscribes this session to one channel, if its rate limits and the guards allow that.
    ///
    /// `earlier_push` is the last unhandled push that the client sent before this request. While that push is
    /// unhandled, a final refusal is put off: the client gets an undecided outcome, and asks again. A refusal is final
    /// unless it invites the client to retry (`again`) or to renew its credential (`renew`).
    async fn subscribe(
        &self,
        wanted: &Wanted,
        earlier_push: Option<&PushKey>,
    ) -> Result<Outcome, JoinRefusal> {
        let topic = self.channel_topic(&wanted.topic)?;
        let requesters = &self.session.directory().requesters;
        let defer = |key| {
            requesters.defer_refusal(self.id(), &topic, key);
            undecided(wanted)
        };
        // A client that keeps pushing must get its refusal, so only the pushes before its first request count.
        let earlier_push = match requesters.take_deferred_refusal(self.id(), &topic) {
            Some(key) if self.is_push_unhandled(&key) => return Err(defer(key)),
            Some(_) => None,
            None => earlier_push,
        };
        let (hub, principal) = (self.session.hub(), self.session.principal());
        let limiter = hub.gate().limiter();
        let subscribe_buckets = limiter.buckets_for_reading(self.session.path(), &topic, self.id());
        let new_topic_buckets = limiter.buckets_of(&topic, self.id(), principal);
        let (key, exists, was_member) = hub.read(|core| {
            let exists = core.replica().topics().find(&topic).is_some();
            (core.attachment_of(self.id()), exists, core.replica().is_member(self.id(), &topic))
        });
        self.check_rates(&topic, subscribe_buckets, Some(new_topic_buckets).filter(|_| !exists))?;
        // A client that asks for a page takes a refusal only for the end of that request.
        let reports_end = wanted.before.is_some() && earlier_push.is_none();
        let outcome = async {
            let admitted = self.admit(&topic, reports_end).await;
            let permit = admitted.map_err(|refused| match earlier_push {
                Some(key) if !refused.again && !refused.renew => defer(key.clone()),
                _ => refused,
            })?;
            self.join_admitted_channel(key, &topic, wanted, permit)
        };
        let outcome = outcome.await;
        if was_member
            && wanted.before.is_none()
            && outcome.as_ref().is_err_and(|refused| !refused.again && !refused.renew)
        {
            // The client takes the refusal for the end of its channel.
            let _ = hub.with(|core, now| unsubscribe_silently(core, self.id(), &topic, now));
        }
        // First subscriptions cost no message token. Refused and repeated ones do, because they run the guards.
        if outcome.is_err() || was_member {
            let bytes = 0;
            limiter.charge_message(subscribe_buckets, bytes, clock::now());
        } else if !exists && new_topic_buckets != self.bucket_owner {
            limiter.charge_topics(new_topic_buckets, 1, clock::now());
        }
        outcome
    }

    /// Refuses a subscription that exceeds a rate limit. `subscribe_buckets` names the limit for subscribing.
    /// `new_topic_buckets` names the limit for creating topics, and is `None` if the topic exists.
    fn check_rates(
        &self,
        topic: &TopicName,
        subscribe_buckets: BucketOwner,
        new_topic_buckets: Option<BucketOwner>,
    ) -> Result<(), JoinRefusal> {
        let gate = self.session.hub().gate();
        let checked = gate.limiter().check(subscribe_buckets, clock::now()).and_then(|()| {
            new_topic_buckets.map_or(Ok(()), |new_topic_buckets| {
                gate.limiter().check_topics(new_topic_buckets, clock::now())
            })
        });
        let mut subject = self.subject();
        subject.topic = Some(topic.clone());
        checked.map_err(|denial| denial_to_join_refusal(&gate.refusals().refuse(&subject, denial)))
    }

    /// Asks the gate whether this session may subscribe to `topic`, and returns the permit.
    ///
    /// Returns `None` for the topic of the session's own user, which needs no permit. For that topic, the sign-in is
    /// checked again if the client's latest request is older than `REUSED_FOR`.
    ///
    /// With `reports_end`, a final refusal by the guard of an `App` ends the subscription, and notifies the client.
    async fn admit(
        &self,
        topic: &TopicName,
        reports_end: bool,
    ) -> Result<Option<AccessPermit>, JoinRefusal> {
        let directory = self.session.directory();
        let gate = directory.hub.gate();
        let latest = directory.requesters.latest(self.id());
        if topic.starts_with(USERS) {
            if let Some((requester, _)) = latest.filter(|(_, at)| *at + REUSED_FOR <= clock::now())
            {
                let confirmed = gate.confirm_user(&requester, self.session.path()).await;
                confirmed.map_err(|denial| denial_to_join_refusal(&denial))?;
            }
            return Ok(None);
        }
        // A node that has adopted the session, or is just attaching it, lacks the request that guards read.
        if latest.is_none() && gate.covers(topic) {
            return Err(client_moving_refusal());
        }
        let requester = latest.map_or_else(|| self.session.requester(), |(requester, _)| requester);
        let permit = directory.admit_to_channel(&requester, topic, Intent::Subscribe).await;
        if reports_end && let Err(denial) = &permit {
            directory.hub.end_refused_subscription(self.id(), denial);
        }
        permit.map(Some).map_err(|denial| denial_to_join_refusal(&denial))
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
        let (directory, hub, id) = (self.session.directory(), self.session.hub(), self.id());
        let readonly = permit
            .as_ref()
            .map_or(Some("only the application sends to a user"), AccessPermit::read_only);
        let mut outcome = Outcome { readonly: readonly.map(str::to_owned), ..Outcome::default() };
        if let Some(before) = &wanted.before {
            Position::parse_token(before).map_err(|error| refusal(&error.to_string()))?;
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
        if permit.is_some_and(|permit| permit.is_outdated(hub)) {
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
        return Err(Box::new(Outcome { again, ..*refusal(&reason) }));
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

fn refusal(error: &str) -> JoinRefusal {
    Box::new(Outcome { error: Some(error.to_owned()), ..Outcome::default() })
}

fn denial_to_join_refusal(denial: &Denial) -> JoinRefusal {
    let (again, renew) = (!denial.is_decision(), denial.is_about_credential());
    Box::new(Outcome { again, renew, ..Outcome::of_refusal(&denial.to_refusal()) })
}

/// Returns the outcome that makes a client ask again. For a page of history it has an error, so that the client pauses
/// first and has a reason if it gives up.
fn undecided(wanted: &Wanted) -> JoinRefusal {
    let error =
        wanted.before.is_some().then(|| "earlier pushes are still being handled".to_owned());
    Box::new(Outcome { error, again: true, ..Outcome::default() })
}

fn is_undecided(outcome: &Outcome) -> bool {
    outcome.again && outcome.error.is_none() && outcome.page.is_none()
}

fn client_moving_refusal() -> JoinRefusal {
    Box::new(Outcome { again: true, ..*refusal("the client is moving to another node") })
}
