//! Asks the gate again about the topics that a client has chosen: on each new connection, by any transport, and
//! whenever the client shows other claims. The core [holds](Core::held_topics) their messages meanwhile.
//!
//! A `Choice` is the record of who asked for a session's join to a topic, and with which options.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tracing::Span;

use super::ClusterLookup;
use crate::{
    api::{directory::has_same_user_and_claims, users::topic_of},
    base::clock,
    hub::{
        AccessPermit, Denial, Gate, GuardCheck, GuardedConnection, Hub, Intent, RefusalCause,
        RefusedClient, Requester, Right, RunPurpose, SLOW_GUARD,
    },
    id::{SessionId, TopicName},
    message::{Refusal, refusal::code},
    proto::{
        AttachmentKey, Backoff, ChannelPart, Choice, Core,
        streams::channel_and_name,
        wire::channels::{ATTRIBUTE, USERS, WITH_PRESENCE},
    },
    server,
};

/// How long a client waits for guards while the node is behind.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(2);

/// The pauses before a guard that could not decide is asked again.
pub(super) const GUARD_BACKOFF: Backoff = Backoff::from_millis(125, 2_000);

const NOT_OPEN: &str =
    "no client may subscribe to this topic: cover it with `App::channel` or `Builder::authorize`";

impl ClusterLookup {
    /// Asks the gate whether a client may use the channel `topic`. Refuses a topic that no guard covers. If the channel
    /// has a shared state, also starts the periodic check of its version.
    pub(super) async fn admit_to_channel(
        self: &Arc<Self>,
        requester: &Requester,
        topic: &TopicName,
        intent: Intent,
    ) -> Result<AccessPermit, Denial> {
        if let Some((_, name)) = channel_and_name(topic) {
            return Box::pin(self.admit_to_stream(requester, topic, name)).await;
        }
        self.check_is_channel(requester, topic)?;
        let permit = self.hub.gate().admit(&self.hub, self, requester, topic, intent).await?;
        self.watch_version(topic, requester);
        Ok(permit)
    }

    /// Does the same as [`admit_to_channel`](Self::admit_to_channel), in a future that can outlast its caller.
    pub(super) fn channel_admission(
        self: &Arc<Self>,
        requester: Requester,
        topic: TopicName,
        intent: Intent,
    ) -> BoxFuture<'static, Result<AccessPermit, Denial>> {
        let directory = Arc::clone(self);
        Box::pin(async move { directory.admit_to_channel(&requester, &topic, intent).await })
    }

    /// Refuses a topic that cannot be a channel, and records the refusal. A channel's name begins with a slash, and a
    /// guard covers it. The refusal is temporary if a peer has the channel.
    pub(super) fn check_is_channel(
        &self,
        requester: &Requester,
        topic: &TopicName,
    ) -> Result<(), Denial> {
        let gate = self.hub.gate();
        if topic.starts_with('/') && gate.covers(topic) {
            return Ok(());
        }
        let principal = requester.holder().principal.clone();
        let subject =
            RefusedClient { topic: Some(topic.clone()), principal, ..RefusedClient::default() };
        let denial = if let Err(for_now) = self.hub.check_peers_lack(topic, ChannelPart::Guard) {
            for_now.into()
        } else if gate.channels.is_empty() {
            Denial::new(RefusalCause::Guard, NOT_OPEN)
        } else {
            Refusal::new("there is no such channel").with_code(code::NOT_FOUND).into()
        };
        Err(gate.refusals().refuse(&subject, denial))
    }

    /// Asks the guards again about each topic whose delivery is held back for the session's new connection `key`.
    /// Returns `None` if there is no such topic. Otherwise the future waits until each topic has had a first answer, or
    /// until the guards count as slow. Those decide while the client reads the rest.
    pub(super) fn resume_channels(
        self: &Arc<Self>,
        session: SessionId,
        key: AttachmentKey,
    ) -> Option<BoxFuture<'static, ()>> {
        let held: Vec<_> = self.hub.with(|core, now| {
            let held = core.held_topics(key).cloned().collect();
            add_missing_channel_records(core, self.hub.gate(), session, now); // The core reports the added channels.
            held
        });
        if held.is_empty() {
            return None;
        }
        // Nothing is sent on this channel. `recv` returns once each task has dropped its sender.
        let (pending_sender, mut first_answers) = mpsc::channel::<()>(1);
        for topic in held {
            self.spawn_reauthorization(session, topic, Some(pending_sender.clone()));
        }
        let hub = Arc::clone(&self.hub);
        Some(Box::pin(async move {
            tokio::select! {
                biased;
                _ = first_answers.recv() => {}
                () = until_guards_are_slow(&hub, clock::now()) => {}
            }
        }))
    }

    /// Starts a task that asks the gate whether a session may still read a topic whose delivery is held back. The task
    /// retries until the gate decides, or the connection ends. It drops `first_answer_signal` after the first answer,
    /// which signals that answer to a waiting caller.
    pub(super) fn spawn_reauthorization(
        self: &Arc<Self>,
        session: SessionId,
        topic: TopicName,
        mut first_answer_signal: Option<mpsc::Sender<()>>,
    ) {
        let Some(key) = self.hub.read(|core| core.attachment_of(session)) else { return };
        let directory = Arc::clone(self);
        self.hub.tasks().spawn(Span::current(), async move {
            let checking = async {
                for pause in GUARD_BACKOFF.pauses() {
                    if directory.try_reauthorize(session, key, &topic).await {
                        return;
                    }
                    first_answer_signal.take();
                    tokio::time::sleep(pause).await;
                }
            };
            directory.hub.tasks().until_cancelled(checking).await;
        });
    }

    /// Asks the gate once whether the connection `key` may still read a topic whose delivery is held back. If so,
    /// resumes delivery and presence updates. If the gate refuses, removes the session from the topic.
    ///
    /// Returns false if the gate must be asked again: it could not decide, the client's request is not stored yet, or
    /// the user or claims changed meanwhile.
    async fn try_reauthorize(
        self: &Arc<Self>,
        session: SessionId,
        key: AttachmentKey,
        topic: &TopicName,
    ) -> bool {
        let held = |core: &Core| {
            core.held_topics(key).find(|held| *held == topic)?;
            Some(core.replica().membership(session, topic)?.choice)
        };
        let (Some(choice), Some(client)) = (self.hub.read(held), self.session(session)) else {
            return true; // The topic is no longer held back, or the session is gone.
        };
        let Some(requester) = client.requester_for_channels() else { return false };
        let answer = if topic.starts_with(USERS) {
            Ok(None) // The session belongs to this user.
        } else if choice.has(Choice::CHANNEL) {
            let Some(permit) = self.readmit(session, key, &requester, topic).await else {
                return false;
            };
            permit.inspect(|permit| permit.show(&self.hub, session)).map(Some)
        } else {
            self.admit_to_room(&requester, topic, Right::Read).await.map(Some)
        };
        if !has_same_user_and_claims(&requester, &client.requester()) {
            return false;
        }
        if let Ok(Some(permit)) = &answer {
            self.hub.grant_reading(key, permit);
        }
        // `None` if the gate has not decided. Otherwise it says whether the client gets presence updates.
        let shows_presence = self.hub.with(|core, now| match answer {
            Ok(_) => {
                core.admit(key, topic);
                let choice = core.replica().choice(session, topic);
                Some(choice.is_some_and(|choice| choice.has(Choice::CHANNEL_WITH_PRESENCE)))
            }
            Err(denial) if denial.is_decision() && core.session_of(key).is_some() => {
                // This fails only if the node is leaving. The next one asks again.
                let _ =
                    core.withdraw_choice(session, topic, Some(&denial.to_refusal().encode()), now);
                Some(false)
            }
            Err(_) => None,
        });
        if let Some(sharing) = self.presence_sharing(topic).filter(|_| shows_presence == Some(true))
        {
            server::presence::start_channel_presence(&self.hub, key, topic, sharing);
        }
        shows_presence.is_some()
    }

    /// Asks the gate about a channel for the connection `key`. Returns `None` if there is no answer for it.
    ///
    /// Other channels may end each poll before a slow guard answers. So a later poll takes over the run.
    async fn readmit(
        self: &Arc<Self>,
        session: SessionId,
        key: AttachmentKey,
        requester: &Requester,
        topic: &TopicName,
    ) -> Option<Result<AccessPermit, Denial>> {
        let hub = &self.hub;
        let current =
            || Some(GuardedConnection::of(hub, session)).filter(|now| now.key == Some(key));
        let connection = current()?;
        let asking = self.channel_admission(requester.clone(), topic.clone(), Intent::Follow);
        if !connection.is_polling {
            return Some(asking.await);
        }
        let nodes =
            u32::try_from(self.members.with_unannounced().members().len()).unwrap_or(u32::MAX);
        let check = GuardCheck {
            hub,
            connection: &connection,
            user: requester.holder().principal.as_ref(),
            key: (topic.clone(), RunPurpose::Poll { nodes }),
        };
        if check.has_run() {
            // The session's last node may know that the run is out of date.
            let is_waiting =
                |core: &Core| core.is_taking_over(session) && core.session_of(key).is_some();
            hub.until(|| !hub.read(is_waiting)).await;
        } else if let Some(answer) = check.begin(asking, Arc::default()) {
            return Some(answer.permit);
        }
        check.finished().await;
        let connection = current()?;
        Some(GuardCheck { connection: &connection, ..check }.take_answer()?.permit)
    }
}

/// Waits until a client that has asked at `began` should go on without the guards that still run. That takes longer
/// while the node is behind, because further requests would add to its load.
pub(super) async fn until_guards_are_slow(hub: &Hub, began: Instant) {
    tokio::time::sleep_until((began + SLOW_GUARD).into()).await;
    while hub.load().is_behind(clock::now()) && clock::now() < began + BEHIND_TIMEOUT {
        tokio::time::sleep(SLOW_GUARD).await;
    }
}

/// Adds the missing channel records of a session from a store of 0.1.0, which has none. There, each guarded topic is a
/// channel if the session has the channel attribute.
pub(super) fn add_missing_channel_records(
    core: &mut Core,
    gate: &Gate,
    session: SessionId,
    now: Instant,
) {
    let replica = core.replica();
    let Some(kind) = replica.attributes(session).and_then(|all| all.get(ATTRIBUTE)) else { return };
    let choice =
        if **kind == *WITH_PRESENCE { Choice::CHANNEL_WITH_PRESENCE } else { Choice::CHANNEL };
    let user = replica.session(session).and_then(|known| known.holder.principal.as_ref());
    let mut topics = replica.further_topics(session);
    topics.retain(|topic| {
        replica.choice(session, topic) == Some(Choice::UNRECORDED)
            && (topic.starts_with('/') && gate.covers(topic)
                || user.is_some_and(|user| topic_of(user) == *topic))
    });
    for topic in topics {
        // The session is a member already, so this join only records `choice`. It fails if this node is leaving.
        let resume_point = None;
        let _ = core.join_from(session, &topic, choice, resume_point, now);
    }
}
