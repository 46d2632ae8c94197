//! Keeps the node in step with the channels that the application wants, and sorts their messages.
//!
//! One request at a time tells the node what has changed, so none overtakes another. A channel remembers where it
//! began and the last message of each origin, and so continues in a new session.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use super::{
    errors::SubscribeError,
    inbox::{Event, ReceiveQueue, Received},
    questions::ClientQuestions,
};
use crate::{
    id::{MessageId, NodeId, PushKey, Seq, SessionId, TopicName},
    message::Message,
    proto::{
        SessionState,
        wire::{
            channels::{Envelope, OWN_USER, OlderPage, Outcome, Request, USERS, Wanted},
            postman::FromNode,
        },
    },
};

/// To how many channels one request subscribes, and how many are remembered after their end.
const REQUEST_CHANNELS: usize = 32;
const MAX_CHANNELS: usize = 256;

/// How many origins of a channel's messages are remembered.
const MAX_ORIGINS: usize = 256;

/// How many frames of a channel may wait for its history. Beyond that, the client asks for a newer history.
const MAX_HELD: usize = 4_096;

/// How long the client waits after a node has put a channel off.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The channels of a client.
#[derive(Debug, Default)]
pub(super) struct Channels {
    all: BTreeMap<String, State>,
    /// The request that has no answer yet, and the channels that it leaves.
    asked: Option<(PushKey, Vec<String>)>,
    /// False if nothing has changed since the last look.
    may_differ: bool,
    retry_at: Option<Instant>,
    settled: VecDeque<(String, Result<(), SubscribeError>)>,
}

#[derive(Debug, Default)]
struct State {
    is_wanted: bool,
    /// True while the application waits for the node's answer.
    is_awaited: bool,
    /// True if the node has said to ask again.
    is_incomplete: bool,
    /// The session that is in the topic.
    session: Option<SessionId>,
    /// How many older messages are still to come, and the frames that wait for them.
    history: usize,
    held: Vec<FromNode>,
    presence: bool,
    position: Option<String>,
    /// The first number of each origin that is news.
    next: BTreeMap<NodeId, Seq>,
    readonly: Option<String>,
}

impl Channels {
    pub(super) fn subscribe(&mut self, name: &str, history: usize, presence: bool) {
        if self.all.len() >= MAX_CHANNELS {
            self.all.retain(|_, state| state.is_wanted || state.session.is_some());
        }
        let state = self.all.entry(name.to_owned()).or_default();
        if !state.is_wanted {
            (state.history, state.presence) = (history, false);
        }
        (state.is_wanted, state.is_awaited) = (true, true);
        state.presence |= presence;
        self.may_differ = true;
    }

    pub(super) fn unsubscribe(&mut self, name: &str) {
        if let Some(state) = self.all.get_mut(name) {
            state.end();
            self.may_differ = true;
        }
    }

    /// Gives up a channel that the node has not accepted yet.
    pub(super) fn cancel(&mut self, name: &str) {
        if self.all.get(name).is_some_and(|state| state.position.is_none()) {
            self.unsubscribe(name);
        }
    }

    /// Returns why the client may not push to a channel, if it knows a reason.
    pub(super) fn refusal(&self, name: &str) -> Option<String> {
        match self.all.get(name).filter(|state| state.is_wanted) {
            Some(state) => state.readonly.clone(),
            None => Some("the channel has ended".to_owned()),
        }
    }

    pub(super) fn handle_hello(&mut self) {
        (self.may_differ, self.retry_at) = (true, None);
    }

    /// Takes a frame that belongs to a channel. Returns any other.
    pub(super) fn handle_frame(
        &mut self,
        frame: FromNode,
        inbox: &mut ReceiveQueue,
    ) -> Option<FromNode> {
        let (FromNode::Message { topic, .. }
        | FromNode::Gap { topic, .. }
        | FromNode::Fleeting { topic, .. }
        | FromNode::Presence { topic, .. }) = &frame
        else {
            return Some(frame);
        };
        let name = if topic.starts_with(USERS) { OWN_USER } else { topic.as_str() };
        let Some(state) = self.all.get_mut(name) else { return Some(frame) };
        match frame {
            _ if !state.is_wanted => {}
            FromNode::Fleeting { .. } | FromNode::Presence { .. } => return Some(frame),
            _ if state.history == 0 => state.deliver(frame, inbox),
            _ if state.held.len() < MAX_HELD => state.held.push(frame),
            _ => {}
        }
        None
    }

    /// Returns whether an answer is that to the request of these channels.
    pub(super) fn has_asked(&self, key: &PushKey) -> bool {
        self.asked.as_ref().is_some_and(|(asked, _)| asked == key)
    }

    /// Handles the answer to the request.
    pub(super) fn handle_answer(
        &mut self,
        answer: Option<&Message>,
        session: SessionId,
        inbox: &mut ReceiveQueue,
        now: Instant,
    ) {
        let left = self.asked.take().map(|(_, left)| left).unwrap_or_default();
        self.may_differ = true;
        let Some(outcomes) = answer.and_then(|answer| answer.parse_json::<Vec<Outcome>>().ok())
        else {
            self.retry_at = Some(now + RETRY_AFTER);
            return;
        };
        for name in left {
            self.all.entry(name).and_modify(|state| state.session = None);
        }
        for outcome in outcomes {
            let name = outcome.topic.clone();
            let Some(state) = self.all.get_mut(&name) else { continue };
            state.is_incomplete = outcome.again;
            if outcome.again && outcome.position.is_none() {
                self.retry_at = self.retry_at.or_else(|| outcome.error.map(|_| now + RETRY_AFTER));
            } else if let Some(reason) = outcome.error {
                self.refuse(name, reason, inbox);
            } else if state.begin(outcome, session, inbox) && std::mem::take(&mut state.is_awaited)
            {
                self.settled.push_back((name, Ok(())));
            }
        }
    }

    /// Handles what a node says of channels without being asked.
    pub(super) fn handle_news(&mut self, news: &Message, inbox: &mut ReceiveQueue) {
        for Outcome { topic, error, refused, .. } in news.parse_json::<Vec<_>>().unwrap_or_default()
        {
            match (error, refused) {
                (Some(reason), _) => self.refuse(topic, reason, inbox),
                (None, Some(reason)) => {
                    inbox.handle_event(Event::ChannelError { channel: topic, reason })
                }
                (None, None) => {}
            }
        }
    }

    fn refuse(&mut self, channel: String, reason: String, inbox: &mut ReceiveQueue) {
        let Some(state) = self.all.get_mut(&channel).filter(|state| state.is_wanted) else {
            return;
        };
        if state.position.is_some() {
            inbox.handle_event(Event::ChannelEnded {
                channel: channel.clone(),
                reason: reason.clone(),
            });
        }
        state.end();
        self.settled.push_back((channel, Err(SubscribeError::Refused { reason })));
        self.may_differ = true;
    }

    /// Fails the calls that wait, because the node has no channels. Those that were open come back on another node.
    pub(super) fn handle_old_node(&mut self) {
        for (name, state) in self.all.iter_mut().filter(|(_, state)| state.is_awaited) {
            state.is_awaited = false;
            if state.position.is_none() {
                state.end();
            }
            self.settled.push_back((name.clone(), Err(SubscribeError::OldNode)));
        }
    }

    /// Asks the node for what has changed, unless an earlier request is still open.
    pub(super) fn sync(
        &mut self,
        session: SessionId,
        questions: &mut ClientQuestions,
        now: Instant,
    ) {
        self.retry_at.take_if(|at| *at <= now);
        self.may_differ |= self.asked.take_if(|(key, _)| !questions.is_open(key)).is_some();
        if self.asked.is_some() || self.retry_at.is_some() || !std::mem::take(&mut self.may_differ)
        {
            return;
        }
        let mut request = Request::default();
        for (name, state) in &self.all {
            let is_due = state.is_awaited || state.is_incomplete || state.session != Some(session);
            if state.is_wanted && is_due && request.subscribe.len() < REQUEST_CHANNELS {
                request.subscribe.push(state.wanted(name));
            } else if !state.is_wanted
                && state.session.is_some()
                && request.unsubscribe.len() < SessionState::MAX_TOPICS
            {
                request.unsubscribe.push(name.clone());
            }
        }
        if request != Request::default() {
            let left = request.unsubscribe.clone();
            self.asked = Some((questions.ask(Envelope::Request(request).encode()), left));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns the result for the calls that wait for a channel.
    pub(super) fn poll_settled(&mut self) -> Option<(String, Result<(), SubscribeError>)> {
        self.settled.pop_front()
    }
}

impl State {
    fn wanted(&self, name: &str) -> Wanted {
        let last = |(&origin, next): (&NodeId, &Seq)| {
            Some(MessageId::new(origin, Seq::new(next.get().checked_sub(1)?)).to_string())
        };
        Wanted {
            topic: name.to_owned(),
            history: self.history,
            before: None,
            position: self.position.clone(),
            seen: self.next.iter().filter_map(last).collect(),
            presence: self.presence,
        }
    }

    /// Handles the node's consent. Returns false if the client must ask again.
    fn begin(&mut self, outcome: Outcome, session: SessionId, inbox: &mut ReceiveQueue) -> bool {
        let is_new_session = self.session.replace(session) != Some(session);
        if !self.is_wanted {
            return false;
        }
        if self.history > 0 && (outcome.history.is_none() || self.held.len() >= MAX_HELD) {
            self.held.clear();
            return false;
        }
        let position = outcome.position.unwrap_or_default();
        if let Some(from) = self.position.take_if(|_| is_new_session && !outcome.kept)
            && let Ok(topic) = TopicName::parse(&outcome.topic)
        {
            inbox.handle_event(Event::Gap { topic, from, to: position.clone() });
        }
        self.position.get_or_insert(position);
        self.readonly = outcome.readonly;
        if let Some(reason) = outcome.refused {
            inbox.handle_event(Event::ChannelError { channel: outcome.topic, reason });
        }
        if let Some(page) = outcome.history.filter(|_| std::mem::take(&mut self.history) > 0) {
            self.deliver_history(&page, inbox);
        }
        for frame in std::mem::take(&mut self.held) {
            self.deliver(frame, inbox);
        }
        true
    }

    fn deliver_history(&mut self, page: &OlderPage, inbox: &mut ReceiveQueue) {
        for next in page.next.iter().filter_map(|id| id.parse::<MessageId>().ok()) {
            self.advance(next.origin, next.seq);
        }
        for frame in &page.messages {
            if let Ok(Some(FromNode::Message { id, topic, message, .. })) =
                FromNode::decode(frame.get())
            {
                self.advance(id.origin, id.seq.next());
                inbox.handle_channel_message(Received { id, topic, message }, None);
            }
        }
    }

    fn deliver(&mut self, frame: FromNode, inbox: &mut ReceiveQueue) {
        match frame {
            FromNode::Message { id, topic, cause, message, .. }
                if self.advance(id.origin, id.seq.next()) =>
            {
                inbox.handle_channel_message(Received { id, topic, message }, cause);
            }
            FromNode::Gap { topic, from, to } => {
                self.position = Some(to.clone());
                inbox.handle_event(Event::Gap { topic, from, to });
            }
            _ => {}
        }
    }

    /// Records that everything of an origin before `next` is no news. Returns whether some of it was.
    fn advance(&mut self, origin: NodeId, next: Seq) -> bool {
        if self.next.len() >= MAX_ORIGINS && !self.next.contains_key(&origin) {
            self.next.pop_last();
        }
        let known = self.next.entry(origin).or_default();
        let is_news = next > *known;
        *known = next.max(*known);
        is_news
    }

    fn end(&mut self) {
        *self = Self { session: self.session, ..Self::default() };
    }
}
