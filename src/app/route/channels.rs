//! Channels: further topics that a client's session reads and writes. The session joins them through the gate, and
//! its pushes go to their routes. `proto/wire/channels.rs` has what is said.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use serde_json::value::RawValue;
use tokio::sync::oneshot;
use tracing::Span;

use super::{Directory, bound::BoundSession};
use crate::{
    app::{session::Session, topic::JoinError, users::topic_of},
    hub::{Applicant, Denial, Intent, Pass, Refusal, RefusalCause, Subject},
    id::{Answer, Cause, MessageId, SessionId, TopicName},
    message::Message,
    proto::{
        AttachmentKey, Close, Core, Position, SessionState,
        wire::channels::{
            Envelope, OWN_USER, OlderPage, Outcome, Request, USERS, Wanted, news_key,
        },
    },
    server,
};

/// The attribute of a session that has channels, and its values without and with presence.
const ATTRIBUTE: &str = "exosphere.channels";
const PLAIN: &str = "true";
const WITH_PRESENCE: &str = "\"presence\"";

/// How many bytes the pages of one answer may have. The rest of the largest message is for the outcomes.
const PAGES_BYTES: usize = 512 << 10;

/// How long a client that reconnects waits for the guards of its channels. Slower ones decide while it reads.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

const NOT_OPEN: &str = "no client may subscribe to this topic: cover it with `Builder::authorize`";

impl BoundSession {
    /// Does what a client's envelope asks for.
    pub(super) async fn open(&self, message: &Message) -> Result<(), Close> {
        match Envelope::decode(message) {
            Some(Envelope::Request(request)) => self.session.change_channels(request).await,
            Some(Envelope::Push { topic, message }) => match self.channel(&topic).await {
                Ok(channel) => channel.handle_from(self, message).await,
                Err(reason) => {
                    let refused = Some(reason.clone());
                    let outcome = Outcome { topic, refused, ..Outcome::default() };
                    self.session.hub().with(|core, now| tell(core, self.id(), outcome, now));
                    Err(Refusal::new(reason).into())
                }
            },
            None => Err(Refusal::new("invalid envelope of a channel").into()),
        }
    }

    /// Returns the handler of a channel, if the client may write to it. The error says why it may not.
    async fn channel(&self, name: &str) -> Result<Self, String> {
        let (session, directory) = (&self.session, self.session.directory());
        let topic = TopicName::parse(name).map_err(|error| error.to_string())?;
        let mut applicant = session.applicant();
        // A member has passed `authenticate` for this topic. Its request may be on a node that has died.
        if directory.hub.look(|core| core.replica().is_member(self.id(), &topic)) {
            applicant.vouch_for(&topic);
        }
        let intent = Intent::Further { is_write: true };
        let pass = directory.admit_to_channel(&applicant, &topic, intent).await;
        pass.map_err(|denial| denial.reason().to_string())?;
        Self::new(directory, self.id(), &topic, session.principal())
            .ok_or_else(|| "no route handles pushes to this topic".to_owned())
    }
}

impl Session {
    async fn change_channels(&self, request: Request) -> Result<(), Close> {
        let Request { unsubscribe, subscribe } = request;
        if unsubscribe.len().max(subscribe.len()) > SessionState::MAX_TOPICS {
            return Err(Refusal::new("a request may name at most 128 channels").into());
        }
        for topic in unsubscribe.iter().filter_map(|name| self.channel_topic(name).ok()) {
            // A client cannot leave other topics, into which the application has put it.
            if topic.starts_with(USERS) || self.hub().gate().covers(&topic) {
                self.leave(&topic).await?;
            }
        }
        let mut left = PAGES_BYTES;
        let mut outcomes = Vec::new();
        for wanted in subscribe {
            let outcome = self.subscribe(&wanted, &mut left).await;
            let topic = wanted.topic.chars().take(TopicName::MAX_BYTES + 1).collect();
            outcomes.push(Outcome { topic, ..outcome.unwrap_or_else(|refusal| *refusal) });
        }
        self.answer(Message::json(&outcomes)?).await?;
        Ok(())
    }

    /// Returns the topic that a client means by a channel's name.
    fn channel_topic(&self, name: &str) -> Result<TopicName, Box<Outcome>> {
        if name == OWN_USER {
            let anonymous = || refusal("only a client that has signed in has a user", false);
            return self.principal().map(topic_of).ok_or_else(anonymous);
        }
        if !name.starts_with('/') {
            return Err(refusal(
                "the name of a channel is a path that begins with /, or @me",
                false,
            ));
        }
        if name == self.path().as_str() {
            return Err(refusal(
                "this is the path of the connection: use the client itself",
                false,
            ));
        }
        TopicName::parse(name).map_err(|error| refusal(&error.to_string(), false))
    }

    /// Lets this session read one channel. `left` is the room for pages in the answer.
    async fn subscribe(&self, wanted: &Wanted, left: &mut usize) -> Result<Outcome, Box<Outcome>> {
        let (directory, hub) = (self.directory(), self.hub());
        let topic = self.channel_topic(&wanted.topic)?;
        let mut outcome = Outcome::default();
        let pass = self.admit(&topic).await?;
        let readonly =
            pass.as_ref().map_or(Some("only the application sends to a user"), Pass::read_only);
        outcome.readonly = readonly.map(str::to_owned);
        if let Some(before) = &wanted.before {
            let before = Position::parse_token(before);
            let before = before.map_err(|error| refusal(&error.to_string(), false))?;
            self.page(&topic, (wanted.history, Some(&before)), &mut outcome, left)?;
            return Ok(outcome);
        }
        let joined = hub.with(|core, now| {
            join(core, self.id(), &topic, wanted, now).map_err(|error| {
                // Topics that the session has left count until it has read them.
                let has_left =
                    core.replica().further_topics(self.id()).len() + 2 < SessionState::MAX_TOPICS;
                let again = matches!(error, JoinError::NoRoom | JoinError::ShuttingDown)
                    || error == JoinError::TooManyTopics && has_left;
                refusal(&error.to_string(), again)
            })
        });
        let (mut position, kept) = joined?;
        if pass.is_some_and(|pass| pass.is_outdated(hub)) {
            hub.with(|core, now| expel(core, self.id(), &topic, now));
            return Err(Box::new(Outcome { again: true, ..Outcome::default() }));
        }
        if wanted.history > 0 {
            position = self.page(&topic, (wanted.history, None), &mut outcome, left)?;
        }
        match hub.look(|core| core.attachment_of(self.id())) {
            _ if !wanted.presence => {}
            None => outcome.again = true, // The client has moved on, and its new node may not know of this channel yet.
            Some(key) if directory.show_presence(key, &topic) => {}
            Some(_) => outcome.refused = Some(server::presence::NOT_SHARED.to_owned()),
        }
        Ok(Outcome { position: Some(position.token()), kept, ..outcome })
    }

    /// Asks the gate whether this session may subscribe. The topic of its own user needs no pass.
    async fn admit(&self, topic: &TopicName) -> Result<Option<Pass>, Box<Outcome>> {
        let directory = self.directory();
        if topic.starts_with(USERS) {
            return Ok(None);
        }
        let applicant = match directory.applicants.get(self.id()) {
            None if directory.hub.gate().covers(topic) => {
                return Err(refusal("the client is moving to another node", true));
            }
            applicant => applicant.unwrap_or_else(|| self.applicant()),
        };
        let pass = directory.admit_to_channel(&applicant, topic, Intent::Subscribe).await;
        pass.map(Some).map_err(|denial| refusal(&denial.reason(), !denial.is_final()))
    }

    /// Puts the last messages of a channel into `outcome`, and returns their end. Takes their size from `left`.
    fn page(
        &self,
        topic: &TopicName,
        (at_most, before): (usize, Option<&Position>),
        outcome: &mut Outcome,
        left: &mut usize,
    ) -> Result<Position, Box<Outcome>> {
        let mut at_most = at_most.min(server::history::MAX_MESSAGES);
        loop {
            let page = server::history::page_for(
                self.hub(),
                self.id(),
                topic,
                |_| before.cloned(),
                at_most,
            )
            .ok_or_else(|| refusal("the client has not subscribed to this topic", false))?;
            let frames = page.entries.iter().map(|entry| server::postman_frame(entry).encode());
            let frames: Vec<_> =
                frames.map(|frame| (frame.len() <= PAGES_BYTES).then_some(frame)).collect();
            let mut room = *left;
            let fits = |frame: &&Option<String>| {
                room.checked_sub(frame.as_ref().map_or(0, String::len))
                    .map(|rest| room = rest)
                    .is_some()
            };
            let fitting = frames.iter().rev().take_while(fits).count();
            if fitting < frames.len() && *left < PAGES_BYTES {
                return Err(Box::new(Outcome { again: true, ..Outcome::default() }));
            } else if fitting < frames.len() {
                at_most = fitting;
                continue;
            }
            *left = room;
            if frames.contains(&None) {
                outcome.refused =
                    Some("the history leaves out a message of more than 512 KiB".to_owned());
            }
            let next = page.end.iter().map(|(origin, seq)| MessageId::new(origin, seq).to_string());
            outcome.history = Some(OlderPage {
                messages: frames
                    .into_iter()
                    .filter_map(|frame| RawValue::from_string(frame?).ok())
                    .collect(),
                start: page.start.token(),
                older: server::history::name_of(page.older).to_owned(),
                next: next.collect(),
            });
            return Ok(page.end);
        }
    }
}

impl Directory {
    /// Asks the gate about a channel, which a guard must cover.
    async fn admit_to_channel(
        self: &Arc<Self>,
        applicant: &Applicant,
        topic: &TopicName,
        intent: Intent,
    ) -> Result<Pass, Denial> {
        let gate = self.hub.gate();
        if topic.starts_with('/') && gate.covers(topic) {
            return gate.admit(&self.hub, self, applicant, topic, intent).await;
        }
        let principal = applicant.holder().principal.clone();
        let subject = Subject { topic: Some(topic.clone()), principal, ..Subject::default() };
        Err(gate.refusals().refuse(&subject, Denial::new(RefusalCause::Guard, NOT_OPEN)))
    }

    /// Shows a client who is present in a channel. Returns false if its route does not share that.
    fn show_presence(&self, key: AttachmentKey, topic: &TopicName) -> bool {
        let route = self.table.sessions_at(topic);
        let Some(attributes) = route.and_then(|route| route.shared_attributes.get()) else {
            return false;
        };
        server::presence::show_channel(&self.hub, key, topic, attributes);
        true
    }

    /// Continues the channels of a session on a new connection. With `applicant`, first asks their guards again, and
    /// ends those that are refused before the client has read any more of them.
    pub(super) async fn resume_channels(
        self: &Arc<Self>,
        (session, key): (SessionId, AttachmentKey),
        applicant: Option<Applicant>,
    ) {
        let Some((has_presence, mut topics)) = self.hub.look(|core| {
            let has_presence = kind_of(core, session)? == WITH_PRESENCE;
            Some((has_presence, core.replica().further_topics(session)))
        }) else {
            return;
        };
        topics.retain(|topic| topic.starts_with('/') && self.hub.gate().covers(topic));
        if let Some(applicant) = applicant {
            let (done, checked) = oneshot::channel::<()>();
            let (directory, topics) = (Arc::clone(self), topics.clone());
            self.hub.tasks().spawn(Span::current(), async move {
                let checks = topics.iter().map(|topic| directory.check(&applicant, session, topic));
                directory.hub.tasks().until_cancelled(join_all(checks)).await;
                drop(done);
            });
            let _ = tokio::time::timeout(CHECK_TIMEOUT, checked).await; // The client would give up.
        }
        for topic in topics.iter().filter(|_| has_presence) {
            if self.hub.look(|core| core.replica().is_member(session, topic)) {
                self.show_presence(key, topic);
            }
        }
    }

    /// Ends a channel if its guard refuses it now.
    async fn check(self: &Arc<Self>, applicant: &Applicant, session: SessionId, topic: &TopicName) {
        let pass =
            self.admit_to_channel(applicant, topic, Intent::Further { is_write: false }).await;
        if let Some(denial) = pass.err().filter(Denial::is_final) {
            self.hub.with(|core, now| {
                expel(core, session, topic, now);
                tell_end(core, session, topic, &denial.reason(), now);
            });
        }
    }
}

/// Lets a session join a channel. Returns where it reads from, and whether it can continue where its client has
/// stopped.
fn join(
    core: &mut Core,
    session: SessionId,
    topic: &TopicName,
    wanted: &Wanted,
    now: Instant,
) -> Result<(Position, bool), JoinError> {
    let mut kept = core.replica().topics().history_of(topic).messages > 0;
    let mut from = None;
    match wanted.position.as_deref().filter(|_| kept).map(Position::parse_token) {
        Some(Ok(mut position)) => {
            let seen = wanted.seen.iter().take(SEEN_ORIGINS);
            for id in seen.filter_map(|id| id.parse::<MessageId>().ok()) {
                position.advance(id.origin, id.seq.next());
            }
            let (position, is_missed) = core.replica().resume_point(topic, &position);
            (from, kept) = (Some(position), !is_missed);
        }
        Some(Err(_)) => kept = false,
        None => {}
    }
    core.join_from(session, topic, from, now)?;
    let kind = if wanted.presence { WITH_PRESENCE } else { PLAIN };
    if kind_of(core, session).is_none_or(|known| known != kind && wanted.presence) {
        core.set_attribute(session, ATTRIBUTE, Some(kind), now)?;
    }
    let member = core.replica().membership(session, topic);
    Ok((member.ok_or(JoinError::SessionOver)?.acknowledged.clone(), kept))
}

/// The most origins of which a client may name its last message.
const SEEN_ORIGINS: usize = 256;

fn kind_of(core: &Core, session: SessionId) -> Option<&str> {
    core.replica().attributes(session)?.get(ATTRIBUTE).map(|kind| &**kind)
}

/// Takes a session out of a topic, without what it has not read yet.
fn expel(core: &mut Core, session: SessionId, topic: &TopicName, now: Instant) {
    if core.replica().is_member(session, topic) {
        let end = core.replica().topics().end_of(topic, core.replica().applied());
        core.resume_at(session, topic, &end);
        let _ = core.leave(session, topic, now); // The next node asks the guard again.
    }
}

fn refusal(error: &str, again: bool) -> Box<Outcome> {
    Box::new(Outcome { error: Some(error.to_owned()), again, ..Outcome::default() })
}

/// Tells the client of a session that it is no longer in a topic, if it has channels.
pub(in crate::app) fn tell_end(
    core: &mut Core,
    session: SessionId,
    topic: &TopicName,
    reason: &str,
    now: Instant,
) {
    tell(core, session, Outcome { topic: topic.to_string(), ..*refusal(reason, false) }, now);
}

fn tell(core: &mut Core, session: SessionId, outcome: Outcome, now: Instant) {
    if kind_of(core, session).is_some()
        && let Ok(message) = Message::json(&[outcome])
    {
        let key = news_key(SessionId::random().to_bits() as u64);
        let cause = Cause::answer(session, key, Answer::Message);
        let _ = core.send(session, message, Some(cause), now); // This node is leaving.
    }
}
