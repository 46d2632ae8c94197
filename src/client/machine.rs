//! The state machine of the client's side of a session. It decides where to connect, what to send,
//! and how to react to a node's frames.
//!
//! ```text
//!            poll_dial            handle_open             hello
//!   Waiting -----------> Dialing -------------> Greeting --------> Live
//!      ^                    |                      |                |
//!      |   handle_lost, or not within CONNECT_WITHIN                |
//!      +--------------------+----------------------+                |
//!      |   handle_lost, or silent for two heartbeats                |
//!      +------------------------------------------------------------+
//!
//!   any --- closed by the node for good ---> Ended
//!   any --- close ---> Closed
//! ```
//!
//! To renew its credential, a live client goes to `Waiting` with a delay of zero.
//!
//! A second hello may arrive if the connection continues on another node.

mod frames;

use std::{
    fmt::Display,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use super::{
    backoff::{Backoff, Renewal},
    channels::Channels,
    errors::SubscribeError,
    inbox::{ConnectionNumber, Event, ReceiveQueue},
    outbox::{Outbox, Ticket},
    owner::{Owner, Written},
    questions::ClientQuestions,
};
use crate::{
    id::{NodeId, PushKey, SessionId},
    message::{AnswerError, Message},
    proto::{
        Close, CloseCode, Position,
        dice::Dice,
        wire::{
            channels::Envelope,
            postman::{FromClient, FromNode},
        },
    },
};

/// The client's side of a session.
#[derive(Debug)]
pub(super) struct Machine {
    state: State,
    connection: ConnectionNumber,
    session: Option<(SessionId, NodeId)>,
    pub(super) owner: Owner,
    pub(super) outbox: Outbox,
    pub(super) questions: ClientQuestions,
    /// True if the application answers questions. Otherwise it gets them as messages.
    pub(super) takes_questions: bool,
    /// True if the application tells a handler's failure from its refusal.
    pub(super) reports_failures: bool,
    /// True if the node is of an earlier version, which answers no questions.
    is_old_node: bool,
    pub(super) channels: Channels,
    /// True if the node is of a version without channels.
    lacks_channels: bool,
    pub(super) inbox: ReceiveQueue,
    backoff: Backoff,
    /// How many nodes there are in the list.
    listed: NonZeroUsize,
    /// The URL of the last redirect. The client tries it in rotation with the listed nodes.
    destination: Option<String>,
    pub(super) heartbeat: Duration,
    /// The reason why the last connection was lost.
    lost: String,
    /// True once the refusal of the credentials has been reported to the application.
    is_refused: bool,
    renewal: Renewal,
    /// True if the application wants a new credential, and the client was already connecting with an older one.
    is_outdated: bool,
    /// When the client last gave up an attempt or a young connection. Its claim may still overtake the next one.
    gave_up: Option<Instant>,
    /// The fleeting message to send next. A newer one replaces it.
    fleeting: Option<Message>,
    fleeting_sent: u64,
    dice: Dice,
}

#[derive(Debug)]
enum State {
    /// There is no connection, and the client does not dial before `until`.
    Waiting { until: Instant },
    /// The client connects to a node.
    Dialing { until: Instant },
    /// There is a connection, but the node has not identified itself.
    Greeting { until: Instant },
    /// The node has identified itself.
    Live { since: Instant, heard: Instant, ping: Ping },
    /// The node has ended the session. Nothing changes any more.
    Ended,
    /// The application has ended the session. Nothing changes any more.
    Closed,
}

/// The state of the ping to a silent node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Ping {
    NotNeeded,
    Due,
    Sent,
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub(super) struct Config {
    pub(super) nodes: NonZeroUsize,
    pub(super) ack_interval: Duration,
    pub(super) heartbeat: Duration,
    pub(super) is_push_only: bool,
    pub(super) seed: u64,
}

/// An attempt to connect: to which node, and with which session.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Dial {
    /// The node's place in the list.
    pub(super) node: usize,
    /// The URL of the node to connect to instead, if there is one.
    pub(super) destination: Option<String>,
    /// The session to continue.
    pub(super) session: Option<SessionId>,
    /// The application's position in the route's topic.
    pub(super) position: Option<String>,
}

/// Something to send to the node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Transmit {
    Frame(FromClient),
    Ping,
}

impl Machine {
    /// The timeout for connecting to a node, including the wait for its hello.
    pub(super) const CONNECT_WITHIN: Duration = Duration::from_secs(3);

    /// How long a connection must last to count as a success.
    pub(super) const STABLE_AFTER: Duration = Duration::from_secs(1);

    /// How long a connection that was given up may still take the session from the next one.
    const STRAGGLES_FOR: Duration = Duration::from_secs(30);

    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let mut dice = Dice::new(config.seed);
        Self {
            state: State::Waiting { until: now },
            connection: 0,
            session: None,
            owner: Owner::default(),
            outbox: Outbox::new(config.ack_interval, &mut dice),
            questions: ClientQuestions::new(&mut dice),
            takes_questions: false,
            reports_failures: false,
            is_old_node: false,
            channels: Channels::default(),
            lacks_channels: false,
            inbox: ReceiveQueue::new(config.is_push_only),
            backoff: Backoff::new(config.nodes),
            listed: config.nodes,
            destination: None,
            heartbeat: config.heartbeat,
            lost: String::new(),
            is_refused: false,
            renewal: Renewal::default(),
            is_outdated: false,
            gave_up: None,
            fleeting: None,
            fleeting_sent: 0,
            dice,
        }
    }

    /// Sets when the current attempt to connect is given up.
    pub(super) fn dial_until(&mut self, end: Instant) {
        if let State::Dialing { until } = &mut self.state {
            *until = end;
        }
    }

    /// Handles a new connection.
    pub(super) fn handle_open(&mut self) {
        if let State::Dialing { until } = self.state {
            self.state = State::Greeting { until };
        }
    }

    /// Records that the node has sent something, which proves that it is alive.
    pub(super) fn handle_heard(&mut self, now: Instant) {
        if let State::Live { since, heard, ping } = &mut self.state {
            *heard = now;
            *ping = Ping::NotNeeded;
            if now.duration_since(*since) >= Self::STABLE_AFTER {
                self.backoff.handle_success();
            }
        }
    }

    /// Handles a text frame of the node.
    pub(super) fn handle_text(&mut self, text: &str, now: Instant) {
        self.handle_heard(now);
        match (FromNode::decode(text), &self.state) {
            (Ok(Some(hello @ FromNode::Hello { .. })), State::Greeting { .. }) => {
                if self.is_outdated && self.session.is_some() {
                    // What was pushed since may be another user's.
                    self.state = State::Waiting { until: now };
                    return;
                }
                self.handle_frame(hello, now);
                if self.is_outdated {
                    self.reconnect(now);
                }
            }
            (Ok(Some(frame)), State::Live { .. }) => self.handle_frame(frame, now),
            (Ok(None), State::Live { .. }) => {}
            (_, State::Waiting { .. } | State::Dialing { .. } | State::Ended | State::Closed) => {}
            (Err(err), _) => self.handle_lost(&err, now),
            (Ok(_), State::Greeting { .. }) => {
                self.handle_lost(&"the node did not identify itself", now);
            }
        }
    }

    /// Handles a close frame of the node.
    pub(super) fn handle_closed(&mut self, code: u16, reason: &str, now: Instant) {
        let lost = format!("closed with {code} {reason}");
        let may_be_own = self.gave_up.is_some_and(|at| now < at + Self::STRAGGLES_FOR);
        if code == CloseCode::Superseded.get() && may_be_own {
            self.handle_lost(&lost, now);
            self.gave_up = None; // Otherwise two clients would take the session from each other for ever.
            return;
        }
        if FINAL_CODES.contains(&code) {
            self.lost = lost;
            return self.end(State::Ended, Event::Ended { code, reason: reason.to_owned() });
        }
        self.handle_lost(&lost, now);
        // The close frame may redirect. Dial its target at once, then the listed nodes, then the target again.
        if let Some(url) = Close::destination(code, reason)
            && let State::Waiting { until } = &mut self.state
        {
            *until = now;
            self.destination = Some(url.to_owned());
            self.backoff.add_next(self.listed);
        }
    }

    /// Handles a connection that is lost, or could not be made.
    pub(super) fn handle_lost(&mut self, reason: &dyn Display, now: Instant) {
        self.lose(reason, Backoff::LONGEST, now);
    }

    /// Handles a node that refuses the client's credentials, with this HTTP status.
    pub(super) fn handle_refused(&mut self, status: u16, reason: &dyn Display, now: Instant) {
        let is_lost = self.lose(reason, Backoff::LONGEST_REFUSED, now);
        if !self.is_outdated {
            self.owner.handle_refusal();
        }
        // Before there is a session, `connect` reports the refusal instead.
        if is_lost && self.session.is_some() && !self.is_refused {
            self.is_refused = true;
            self.inbox.handle_event(Event::Refused { status, reason: self.lost.clone() });
        }
    }

    /// Records a lost connection, and schedules the next attempt within `longest`. Returns whether the client was
    /// connected or connecting.
    fn lose(&mut self, reason: &dyn Display, longest: Duration, now: Instant) -> bool {
        if !self.is_connected() {
            return false;
        }
        self.note_giving_up(now);
        self.lost = reason.to_string();
        self.fleeting = None;
        self.owner.handle_failure();
        if self.renewal.finish() || matches!(self.state, State::Live { .. }) {
            self.inbox.handle_event(Event::Interrupted { reason: self.lost.clone() });
        }
        let wait = self.backoff.handle_failure(longest, &mut self.dice);
        self.state = State::Waiting { until: now + wait };
        true
    }

    /// Handles the timeout that [`poll_timeout`](Self::poll_timeout) named.
    ///
    /// Calling this early, late or twice does no harm.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        match &mut self.state {
            State::Dialing { until } | State::Greeting { until } if *until <= now => {
                self.handle_lost(&"the node does not answer", now);
            }
            // While the client does not read, it cannot know that the node is silent.
            State::Live { heard, .. } if self.inbox.is_full() => *heard = now,
            State::Live { heard, .. } if *heard + self.heartbeat * 2 <= now => {
                self.handle_lost(&"the node is silent", now);
                self.gave_up = Some(now); // A frozen node may still read the last poll.
            }
            State::Live { heard, ping: ping @ Ping::NotNeeded, .. }
                if *heard + self.heartbeat <= now =>
            {
                *ping = Ping::Due;
            }
            _ => {}
        }
        if matches!(self.state, State::Live { .. }) {
            self.outbox.handle_timeout(&mut self.dice, now);
            self.sync_channels(now);
            if self.renewal.take_due(now) {
                self.reconnect(now);
            }
        }
    }

    /// Delays the next attempt as a node or a proxy has asked, unless there is another node to try.
    pub(super) fn handle_retry_after(&mut self, wait: Duration, now: Instant) {
        let is_last =
            self.listed.get() == 1 && self.destination.is_none() || self.backoff.has_tried_all();
        if let State::Waiting { until } = &mut self.state
            && is_last
        {
            *until = (*until).max(now + wait);
        }
    }

    /// Connects again at once, as whoever the application's credentials name now.
    pub(super) fn renew(&mut self, now: Instant) {
        let written = self.written();
        if let Some(from) = self.owner.renew(written) {
            self.disown(from, written, now);
        }
        self.reconnect(now);
    }

    /// Redials at once with a new credential. A client that is still connecting does so after the node's hello.
    fn reconnect(&mut self, now: Instant) {
        self.note_giving_up(now);
        match self.state {
            State::Live { .. } => {
                self.renewal.begin();
                self.state = State::Waiting { until: now };
            }
            State::Dialing { .. } | State::Greeting { .. } => self.is_outdated = true,
            State::Waiting { .. } => self.state = State::Waiting { until: now },
            State::Ended | State::Closed => {}
        }
    }

    fn note_giving_up(&mut self, now: Instant) {
        let is_stable =
            matches!(self.state, State::Live { since, .. } if since + Self::STABLE_AFTER <= now);
        if self.session.is_some() && !is_stable {
            self.gave_up = Some(now);
        }
    }

    fn written(&self) -> Written {
        Written { pushes: self.outbox.tickets(), questions: self.questions.asked() }
    }

    fn disown(&mut self, from: Written, to: Written, now: Instant) {
        self.outbox.disown(from.pushes..to.pushes, now);
        self.questions.disown(from.questions..to.questions);
    }

    /// Sends all unacknowledged pushes again, before any others: on a new connection, and after each post.
    pub(super) fn resend(&mut self) {
        self.outbox.handle_connected();
        self.questions.handle_connected();
    }

    /// Queues `message`, unless the session has ended.
    pub(super) fn push(&mut self, message: Message) -> Option<Ticket> {
        (!self.is_ended()).then(|| self.outbox.push(message))
    }

    /// Queues a question to the handler.
    pub(super) fn ask(&mut self, message: Message) -> Result<PushKey, AnswerError> {
        match (self.is_ended(), self.is_old_node) {
            (true, _) => Err(AnswerError::SessionOver),
            (false, true) => Err(AnswerError::NoNode),
            (false, false) => Ok(self.questions.ask(message)),
        }
    }

    /// Sends a message once, if there is a connection. It replaces one that is not sent yet.
    pub(super) fn push_fleeting(&mut self, message: Message) {
        if matches!(self.state, State::Live { .. }) {
            self.fleeting = Some(message);
        }
    }

    /// Ends the session.
    pub(super) fn close(&mut self) {
        let reason = "the client was closed".to_owned();
        self.end(State::Closed, Event::Ended { code: CloseCode::Normal.get(), reason });
    }

    /// Returns where to connect now, if the client is to connect.
    pub(super) fn poll_dial(&mut self, now: Instant) -> Option<Dial> {
        match self.state {
            State::Waiting { until } if until <= now => {
                self.state = State::Dialing { until: now + Self::CONNECT_WITHIN };
                self.is_outdated = false;
                let node = self.backoff.node();
                let is_listed = node < self.listed.get();
                Some(Dial {
                    node: node % self.listed,
                    destination: self.destination.clone().filter(|_| !is_listed),
                    session: self.session.map(|(session, _)| session),
                    position: self.position(),
                })
            }
            _ => None,
        }
    }

    /// Returns what to send next.
    pub(super) fn poll_transmit(&mut self, now: Instant) -> Option<Transmit> {
        let State::Live { ping, .. } = &mut self.state else { return None };
        if *ping == Ping::Due {
            *ping = Ping::Sent;
            return Some(Transmit::Ping);
        }
        self.sync_channels(now);
        loop {
            match self.poll_frame(now)? {
                // The handler of an earlier version would take it for a message to the client's own path.
                FromClient::Push { key, message }
                    if self.lacks_channels && Envelope::is_one(&message) =>
                {
                    let error = SubscribeError::OldNode.to_string();
                    self.handle_frame(FromNode::Refused { key, error }, now);
                }
                frame => return Some(Transmit::Frame(frame)),
            }
        }
    }

    /// Tells the node what has changed in the channels.
    pub(super) fn sync_channels(&mut self, now: Instant) {
        if self.lacks_channels {
            self.channels.handle_old_node();
        } else if self.session.is_some() {
            self.channels.sync(&mut self.questions, &self.inbox.seen, now);
        }
    }

    fn poll_frame(&mut self, now: Instant) -> Option<FromClient> {
        let passed = self.inbox.poll_passed(self.connection).map(FromClient::Confirm);
        let pushed = passed.or_else(|| self.outbox.poll_transmit(now));
        let asked = pushed.or_else(|| self.questions.poll_transmit());
        asked.or_else(|| self.poll_fleeting())
    }

    fn poll_fleeting(&mut self) -> Option<FromClient> {
        let message = self
            .fleeting
            .take()
            .filter(|message| !self.lacks_channels || !Envelope::is_one(message))?;
        self.fleeting_sent += 1;
        // The key must be unique within the session: nodes of earlier versions take the message for a push.
        let key = PushKey::Named(format!("fleeting {}", self.fleeting_sent).into());
        Some(FromClient::Fleeting { key, message })
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) or [`poll_dial`](Self::poll_dial).
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Waiting { until } | State::Dialing { until } | State::Greeting { until } => {
                Some(until)
            }
            State::Live { heard, ping, .. } => {
                let beats = if ping == Ping::NotNeeded { 1 } else { 2 };
                let silent = heard + self.heartbeat * beats;
                let others = self.outbox.poll_timeout().into_iter().chain(self.renewal.due());
                let retry = self.channels.poll_timeout().filter(|_| !self.lacks_channels);
                others.chain(retry).chain([silent]).min()
            }
            State::Ended | State::Closed => None,
        }
    }

    /// Returns whether the client is connected or connecting. If not, the task drops the connection.
    pub(super) const fn is_connected(&self) -> bool {
        matches!(self.state, State::Dialing { .. } | State::Greeting { .. } | State::Live { .. })
    }

    pub(super) const fn is_ended(&self) -> bool {
        matches!(self.state, State::Ended | State::Closed)
    }

    /// Returns whether the application has ended the session, so that the node has to be notified.
    pub(super) const fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// Returns whether the client should read from the node.
    pub(super) const fn has_room(&self) -> bool {
        !self.inbox.is_full()
    }

    /// Returns the session, and the node that it is or was connected to. `None` before the first connection.
    pub(super) const fn session(&self) -> Option<(SessionId, NodeId)> {
        self.session
    }

    /// Returns the application's position in the route's topic, unless the token is too long for a node.
    pub(super) fn position(&self) -> Option<String> {
        let position = self.inbox.position();
        position.filter(|token| token.len() <= Position::MAX_TOKEN_CHARS).map(str::to_owned)
    }

    /// Returns why the last node could not be reached, once all have been tried.
    pub(super) fn unreachable(&self) -> Option<&str> {
        (self.backoff.has_tried_all() || self.is_ended()).then_some(self.lost.as_str())
    }

    fn end(&mut self, state: State, event: Event) {
        if !self.is_ended() {
            self.state = state;
            self.inbox.handle_event(event);
        }
    }
}

/// The close codes after which the client does not reconnect.
const FINAL_CODES: [u16; 3] =
    [CloseCode::Normal.get(), CloseCode::Forbidden.get(), CloseCode::Superseded.get()];

#[cfg(test)]
mod tests;
