//! The state machine of the client's side of a session. It decides where to connect, what to send,
//! and how to react to a node's frames.
//!
//! ```text
//!            poll_dial            handle_open             hello
//!   Waiting -----------> Dialing -------------> Greeting --------> Live
//!      ^                    |                      |                |
//!      |   handle_lost, overtaken, or silent for too long           |
//!      +--------------------+----------------------+                |
//!      |   handle_lost, or silent for too long                      |
//!      +------------------------------------------------------------+
//!
//!   any --- closed by the node for good ---> Ended
//!   any --- close ---> Closed
//! ```
//!
//! To renew its credential, a live client goes to `Waiting` with a delay of zero.
//!
//! A second hello may arrive if the connection continues on another node.

mod disconnects;
mod frames;
mod liveness;
mod sending;

use std::{
    collections::VecDeque,
    ops::Range,
    time::{Duration, Instant},
};

use tokio_tungstenite::tungstenite::http::HeaderMap;

use self::liveness::{ExtraTimeout, Liveness};
use super::{
    backoff::Renewal,
    channels::Channels,
    connector::Address,
    current_user::{CurrentUser, SentCounts},
    deadlines::NodeClock,
    errors::ConnectError,
    handle::ConnectionState,
    inbox::{ConnectionNumber, Event, ReceiveQueue},
    nodes::{Nodes, Rejection},
    outbox::{Outbox, PushSerial},
    progress::WaitClock,
    questions::{ClientQuestions, Unanswered},
};
use crate::{
    id::{NodeId, PushKey, SessionId},
    message::{Message, Refusal},
    proto::{
        Backoff, CloseCode, Position,
        dice::Dice,
        wire::postman::{FromClient, FromNode},
    },
};

/// The client's side of a session.
#[derive(Debug)]
pub(super) struct ClientMachine {
    phase: Phase,
    pub(super) connection: ConnectionNumber,
    session: Option<(SessionId, NodeId)>,
    /// True if the application has given that session up.
    is_session_discarded: bool,
    pub(super) current_user: CurrentUser,
    pub(super) outbox: Outbox,
    pub(super) questions: ClientQuestions,
    /// True if the next turn to send belongs to the channels that have their own order.
    has_common_sent_last: bool,
    /// `None` until a node has told its time.
    node_clock: Option<NodeClock>,
    /// True if the application answers questions. Otherwise it gets them as messages.
    pub(super) answers_questions: bool,
    pub(super) channels: Channels,
    pub(super) inbox: ReceiveQueue,
    /// How many shared states wait for a change that is on its way.
    pub(super) waiting_states: usize,
    pub(super) nodes: Nodes,
    pub(super) wait_clock: WaitClock,
    pub(super) heartbeat: Duration,
    extra_timeout: ExtraTimeout,
    /// The reason why the last connection was lost.
    last_loss_reason: String,
    /// How many connections and attempts have failed.
    pub(super) connection_losses: u64,
    /// The status and the reason with which a node has refused the latest credential.
    refusal: Option<(u16, String)>,
    /// How the sign-in of an `App` has answered the latest credential, unless it has accepted it.
    pub(super) denial: Option<Refusal>,
    /// Why a node has ended the session for good, if it has.
    pub(super) dismissal: Option<Refusal>,
    /// The user's latest recheck, as a hello has named it.
    recheck: Option<String>,
    /// True once the refusal of the credentials has been reported to the application.
    are_credentials_refused: bool,
    pub(super) renewal: Renewal,
    /// True if the application wants a new credential, and the client was already connecting with an older one.
    pub(super) has_outdated_credentials: bool,
    /// When the client last gave up an attempt or a young connection. Its claim may still overtake the next one.
    attempt_abandoned_at: Option<Instant>,
    /// The fleeting messages to send, with their kinds. A newer one replaces that of its kind.
    unsent_fleeting: VecDeque<(String, Message)>,
    fleeting_sent: u64,
    /// The last request with which the client has tested its polls.
    poll_test_key: Option<PushKey>,
    /// How many probes the client has planned since it last had a WebSocket.
    pub(super) websocket_probes: u32,
    dice: Dice,
}

#[derive(Debug)]
enum Phase {
    /// There is no connection, and the client does not dial before `until`.
    Waiting { until: Instant },
    /// The client is connecting to a node, which has sent nothing since `since`.
    Dialing { since: Instant },
    /// There is a connection, but the node has not identified itself.
    Greeting { since: Instant },
    /// The node has identified itself.
    Live { since: Instant, liveness: Liveness },
    /// The node has ended the session. Nothing changes any more.
    Ended,
    /// The application has ended the session. Nothing changes any more.
    Closed,
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub(super) struct Config {
    pub(super) nodes: Vec<Address>,
    pub(super) ack_interval: Duration,
    pub(super) heartbeat: Duration,
    pub(super) is_push_only: bool,
    pub(super) seed: u64,
}

/// An attempt to connect: to which node, and with which session.
#[derive(Clone, Debug)]
pub(super) struct Dial {
    pub(super) address: Address,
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

impl ClientMachine {
    /// How long a connection must last to count as a success.
    pub(super) const STABLE_AFTER: Duration = Duration::from_secs(1);

    /// How long a connection that was given up may still take the session from the next one.
    const LATE_CLAIM_WITHIN: Duration = Duration::from_secs(30);

    /// How old a connection must be before a refused read replaces it.
    const STALE_AFTER: Duration = Duration::from_secs(5);

    /// How many kinds of fleeting messages may wait. At the limit, the oldest is dropped.
    const MAX_FLEETING: usize = 32;

    /// The pauses before a client that has fallen back to polls probes for a WebSocket.
    const WEBSOCKET_BACKOFF: Backoff = Backoff::from_millis(2_000, 60_000);

    /// Creates the state machine of a client that has no session yet, and is due to connect at once.
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let mut dice = Dice::new(config.seed);
        Self {
            phase: Phase::Waiting { until: now },
            connection: 0,
            session: None,
            is_session_discarded: false,
            current_user: CurrentUser::default(),
            outbox: Outbox::new(config.ack_interval, &mut dice),
            questions: ClientQuestions::new(&mut dice),
            has_common_sent_last: false,
            node_clock: None,
            answers_questions: false,
            channels: Channels::default(),
            inbox: ReceiveQueue::new(config.is_push_only),
            waiting_states: 0,
            nodes: Nodes::new(config.nodes.clone(), now),
            wait_clock: WaitClock::new(now),
            heartbeat: config.heartbeat,
            extra_timeout: ExtraTimeout::default(),
            last_loss_reason: String::new(),
            connection_losses: 0,
            refusal: None,
            denial: None,
            dismissal: None,
            recheck: None,
            are_credentials_refused: false,
            renewal: Renewal::default(),
            has_outdated_credentials: false,
            attempt_abandoned_at: None,
            unsent_fleeting: VecDeque::new(),
            fleeting_sent: 0,
            poll_test_key: None,
            websocket_probes: 0,
            dice,
        }
    }

    /// Sets from when the silence of the current attempt counts.
    pub(super) fn count_silence_from(&mut self, start: Instant) {
        if let Phase::Dialing { since } = &mut self.phase {
            *since = start;
        }
    }

    /// Starts the timers of an attempt, once the application has supplied its credentials.
    pub(super) fn handle_dialing(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Dialing { .. }) {
            self.nodes.connect_timeout.handle_dialing(now);
            self.nodes.race.handle_progress(now);
        }
    }

    /// Handles a new connection.
    pub(super) fn handle_open(&mut self) {
        if let Phase::Dialing { since } = self.phase {
            self.phase = Phase::Greeting { since };
        }
    }

    /// Records that the node has sent something, which proves that it is alive.
    pub(super) fn handle_sign_of_life(&mut self, now: Instant) {
        if let Phase::Live { liveness, .. } = &mut self.phase {
            *liveness = Liveness::new(now);
        }
    }

    /// Counts received bytes as a sign that the node is alive, which restarts the timeout of a connection attempt.
    /// Pauses the clock that times acknowledgements and answers, until the incoming frame is complete.
    pub(super) fn handle_bytes_received(&mut self, now: Instant) {
        if let Phase::Dialing { since } | Phase::Greeting { since } = &mut self.phase {
            *since = now;
            self.nodes.race.handle_progress(now);
        }
        self.handle_sign_of_life(now);
        self.wait_clock.begin_receiving(now);
    }

    /// Resumes the wait clock at the end of a frame or of a poll response.
    pub(super) fn handle_frame_complete(&mut self, now: Instant) {
        self.handle_sign_of_life(now);
        self.wait_clock.end_receiving(now);
    }

    /// Handles a text frame of the node.
    pub(super) fn handle_text(&mut self, text: &str, now: Instant) {
        self.handle_sign_of_life(now);
        self.read_text(text, now);
    }

    /// Decodes and handles a frame from the node. Does not count it as a sign of life, because it may be the response
    /// to a POST, which does not prove that long polling works.
    ///
    /// Drops the connection if the frame is invalid. Also drops it if a node that the client has discovered, rather
    /// than been configured with, greets it as another user or may be of another cluster. If the credentials were
    /// renewed during the handshake (`has_outdated_credentials`), connects again.
    pub(super) fn read_text(&mut self, text: &str, now: Instant) {
        match (FromNode::decode(text), &self.phase) {
            (Ok(Some(FromNode::Hello { cluster, resumed: false, .. })), Phase::Greeting { .. })
                if self.nodes.may_be_other_cluster(cluster.as_ref()) =>
            {
                self.handle_lost(&"a learned node does not show that it is of this cluster", now);
            }
            (Ok(Some(FromNode::Hello { user, resumed: false, .. })), Phase::Greeting { .. })
                if self.nodes.is_current_node_unverified()
                    && !self.current_user.is_expected_user(user.as_deref()) =>
            {
                self.handle_lost(&"a learned node takes the client for another user", now);
            }
            // With another credential, the user may have signed in again.
            (
                Ok(Some(FromNode::Hello { ended: Some((code, reason)), .. })),
                Phase::Greeting { .. },
            ) if self.renewal.may_reuse && disconnects::FINAL_CODES.contains(&code) => {
                self.handle_closed(code, &reason, now);
            }
            (Ok(Some(hello @ FromNode::Hello { .. })), Phase::Greeting { .. }) => {
                if self.has_outdated_credentials && self.session.is_some() {
                    // What was pushed since may be another user's.
                    self.phase = Phase::Waiting { until: now };
                    return;
                }
                self.handle_frame(hello, now);
                if self.has_outdated_credentials {
                    self.reconnect(now);
                }
            }
            (Ok(Some(frame)), Phase::Live { .. }) => self.handle_frame(frame, now),
            (Ok(None), Phase::Live { .. }) => {}
            // Reconnecting would deliver this frame again, and block all later ones.
            (Err(error), Phase::Live { .. }) if frames::is_content(text) => {
                tracing::warn!(%error, "skipped a message that cannot be read");
            }
            (_, Phase::Waiting { .. } | Phase::Dialing { .. } | Phase::Ended | Phase::Closed) => {}
            (Err(err), _) => self.handle_lost(&err, now),
            (Ok(_), Phase::Greeting { .. }) => {
                self.handle_lost(&"the node did not identify itself", now);
            }
        }
    }

    /// Does what is due at `now`: gives up a connection attempt or a silent connection, schedules a ping, resends
    /// pushes, retries subscriptions, and reconnects to renew the credentials.
    ///
    /// Calling this early, late or twice does no harm.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.inbox.confirmer.handle_timeout(now);
        let has_inbox_room = self.has_inbox_room();
        match &mut self.phase {
            Phase::Dialing { since } | Phase::Greeting { since } => {
                if self.nodes.try_abandon_attempt(*since, now) {
                    self.handle_rejected(Rejection::SILENCE, &"the node does not answer", now);
                }
            }
            // While the client does not read, it cannot know that the node is silent.
            Phase::Live { .. } if !has_inbox_room => self.handle_sign_of_life(now),
            Phase::Live { liveness, .. }
                if liveness.dead_at(self.heartbeat, &self.extra_timeout) <= now =>
            {
                self.extra_timeout.handle_silence();
                self.handle_rejected(Rejection::SILENCE, &"the node is silent", now);
                self.attempt_abandoned_at = Some(now); // A frozen node may still read the last poll.
            }
            Phase::Live { liveness, .. } => liveness.handle_timeout(self.heartbeat, now),
            Phase::Waiting { .. } | Phase::Ended | Phase::Closed => {}
        }
        if self.is_live() {
            self.outbox.handle_timeout(&mut self.dice, self.wait_clock.read(now));
            self.sync_channels(now);
            if self.renewal.take_due(now) {
                self.replace_connection(now);
            }
        }
    }

    /// Returns how long a polling client waits before its next probe for a WebSocket.
    pub(super) fn plan_websocket_probe(&mut self) -> Duration {
        let pause = Self::WEBSOCKET_BACKOFF.pause(self.websocket_probes);
        self.websocket_probes = self.websocket_probes.saturating_add(1);
        self.dice.shorten(pause)
    }

    /// Replaces the polls by a new connection, as a renewal does. The application notices nothing.
    pub(super) fn handle_websocket_works(&mut self, now: Instant) {
        if self.is_live() {
            self.attempt_abandoned_at = Some(now); // The last poll may still be on its way.
            self.replace_connection(now);
        }
    }

    /// Reconnects as soon as the client has the headers for that.
    fn replace_connection(&mut self, now: Instant) {
        if self.renewal.fetches_first {
            self.renewal.needs_fetch = true;
        } else {
            self.reconnect(now);
        }
    }

    /// Reconnects with the headers that were fetched for a renewal, unless that renewal is no longer due.
    pub(super) fn handle_fetched(&mut self, credentials: HeaderMap, now: Instant) {
        if self.renewal.needs_fetch && self.is_live() {
            let may_reuse = self.renewal.may_reuse;
            self.reconnect(now);
            self.renewal.may_reuse = may_reuse;
            self.renewal.fetched = credentials;
        }
    }

    /// Reconnects after a node has refused an HTTP read, unless the connection is new. The credential has expired, or
    /// does not belong to the session's user.
    pub(super) fn handle_stale_session(&mut self, now: Instant) {
        if self.is_live_for(Self::STALE_AFTER, now) {
            self.reconnect(now);
        }
    }

    /// Reconnects at once with the application's current credentials, which may belong to another user.
    pub(super) fn renew(&mut self, now: Instant) {
        if let Some(writes) = self.current_user.renew(self.sent_counts()) {
            self.discard_writes(writes, now);
        }
        self.channels.handle_renewal();
        self.nodes.reset(now);
        self.refusal = None;
        self.denial = None;
        self.reconnect(now);
    }

    /// Discards the session with its user's writes and unread events, and reconnects.
    pub(super) fn forget(&mut self, now: Instant) {
        if self.is_ended() {
            return;
        }
        self.current_user.forget();
        self.discard_previous_user(self.sent_counts(), now);
        self.inbox.clear();
        self.is_session_discarded = true;
        self.are_credentials_refused = false;
        self.renewal.forget();
        self.phase = Phase::Waiting { until: now };
        self.renew(now);
    }

    /// Redials at once with a new credential. A client that is still connecting does so after the node's hello.
    fn reconnect(&mut self, now: Instant) {
        self.renewal.needs_fetch = false;
        self.renewal.fetched.clear(); // They may be another user's.
        self.renewal.may_reuse = false;
        self.record_abandoned_attempt(now);
        match self.phase {
            Phase::Live { .. } => {
                self.renewal.begin();
                self.nodes.reset(now);
                self.phase = Phase::Waiting { until: now };
            }
            Phase::Dialing { .. } | Phase::Greeting { .. } => self.has_outdated_credentials = true,
            Phase::Waiting { .. } => self.phase = Phase::Waiting { until: now },
            Phase::Ended | Phase::Closed => {}
        }
    }

    fn sent_counts(&self) -> SentCounts {
        SentCounts { pushes: self.outbox.serials(), questions: self.questions.asked() }
    }

    /// Discards the previous user's writes up to `end`, and reopens the channels.
    fn discard_previous_user(&mut self, end: SentCounts, now: Instant) {
        self.channels.handle_new_user(&mut self.questions);
        for writes in self.current_user.verified_ranges_before(end) {
            self.discard_writes(writes, now);
        }
        self.unsent_fleeting.clear();
    }

    pub(super) fn discard_writes(&mut self, Range { start, end }: Range<SentCounts>, now: Instant) {
        self.outbox.discard_writes(start.pushes..end.pushes, self.wait_clock.read(now));
        self.questions.discard_writes(start.questions..end.questions);
    }

    /// Sends all unacknowledged pushes again, before any others: on a new connection, and after each post.
    pub(super) fn resend(&mut self) {
        self.outbox.handle_connected();
        self.questions.handle_connected();
    }

    /// Queues `message`, unless the session has ended.
    pub(super) fn push(&mut self, message: Message) -> Option<PushSerial> {
        (!self.is_ended()).then(|| self.outbox.push(message))
    }

    /// Queues a question to the handler. Only a call may have a `deadline`, which is on the wait clock.
    pub(super) fn ask(
        &mut self,
        message: Message,
        deadline: Option<Instant>,
    ) -> Result<PushKey, Unanswered> {
        if self.is_ended() {
            return Err(Unanswered::SessionOver);
        }
        let after = self.outbox.serials();
        Ok(match self.apart_channel_of(&message) {
            Some(channel) => self.questions.ask_apart(channel, after, message.clone(), deadline),
            None => self.questions.ask_after(after, message),
        })
    }

    /// Sends a message once, if there is a connection. It replaces one that is not sent yet.
    pub(super) fn push_fleeting(&mut self, message: Message) {
        self.push_fleeting_as(String::new(), message);
    }

    /// Queues a fleeting message if there is a connection. It replaces an unsent one of the same `kind`.
    pub(super) fn push_fleeting_as(&mut self, kind: String, message: Message) {
        if self.is_live() {
            self.unsent_fleeting.retain(|(other, _)| *other != kind);
            self.unsent_fleeting.push_back((kind, message));
            if self.unsent_fleeting.len() > Self::MAX_FLEETING {
                self.unsent_fleeting.pop_front();
            }
        }
    }

    /// Ends the session.
    pub(super) fn close(&mut self) {
        let reason = "the client was closed".to_owned();
        self.end(Phase::Closed, Event::Ended { code: CloseCode::Normal.get(), reason });
    }

    /// Returns where to connect now, if the client is to connect.
    pub(super) fn poll_dial(&mut self, now: Instant) -> Option<Dial> {
        match self.phase {
            Phase::Waiting { until } if until <= now => {
                self.phase = Phase::Dialing { since: now };
                self.has_outdated_credentials = false;
                Some(Dial {
                    address: self.nodes.take_next(),
                    session: self.session_to_continue(),
                    position: self.position(),
                })
            }
            _ => None,
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) or [`poll_dial`](Self::poll_dial).
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::Waiting { until } => Some(until),
            Phase::Dialing { since } | Phase::Greeting { since } => {
                Some(self.nodes.gives_up_at(since))
            }
            Phase::Live { ref liveness, .. } => {
                let silent = liveness.poll_timeout(self.heartbeat, &self.extra_timeout);
                let resend = self.outbox.poll_timeout().and_then(|due| self.wait_clock.when(due));
                let others = resend.into_iter().chain(self.renewal.due());
                let retry = self.channels.poll_timeout();
                others.chain(retry).chain(self.inbox.confirmer.poll_timeout()).chain([silent]).min()
            }
            Phase::Ended | Phase::Closed => None,
        }
    }

    /// Returns whether the client is connected or connecting. If not, the task drops the connection.
    pub(super) const fn is_connected(&self) -> bool {
        matches!(self.phase, Phase::Dialing { .. } | Phase::Greeting { .. } | Phase::Live { .. })
    }

    /// Returns whether a node has accepted the current connection.
    pub(super) const fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Live { .. })
    }

    /// Returns the connection's state for the application. A reconnect to present new credentials counts as connected.
    pub(super) const fn connection_state(&self) -> ConnectionState {
        if self.is_ended() {
            ConnectionState::Closed
        } else if self.is_live() || self.renewal.is_under_way() {
            ConnectionState::Connected
        } else if self.are_credentials_refused {
            ConnectionState::Unauthorized
        } else {
            ConnectionState::Reconnecting
        }
    }

    pub(super) const fn is_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended | Phase::Closed)
    }

    /// Returns the session if the application has given it up, so that a node has to be notified.
    pub(super) fn session_to_end(&self) -> Option<SessionId> {
        let is_given_up = self.is_session_discarded || matches!(self.phase, Phase::Closed);
        self.session.filter(|_| is_given_up).map(|(session, _)| session)
    }

    pub(super) fn session_to_continue(&self) -> Option<SessionId> {
        self.session.filter(|_| !self.is_session_discarded).map(|(session, _)| session)
    }

    /// Returns whether the client should read from the node.
    ///
    /// A hello, an acknowledgement, an answer or a state's change comes behind the messages. An application that waits
    /// for one takes no event meanwhile, so the client reads ahead.
    pub(super) fn has_inbox_room(&self) -> bool {
        let awaits_node = || {
            !self.is_live()
                || self.outbox.messages().next().is_some()
                || self.questions.are_open()
                || self.waiting_states > 0
        };
        !self.inbox.is_full() || !self.inbox.is_overfull() && awaits_node()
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

    /// Returns `Ok` once the client is connected, or the error once all nodes have failed. `None` until then.
    pub(super) fn outcome(&self) -> Option<Result<(), ConnectError>> {
        if self.is_live() {
            return Some(Ok(()));
        }
        if let Some(dismissal) = &self.dismissal {
            let code = dismissal.code_or_general().to_owned();
            return Some(Err(ConnectError::Ended { code, reason: self.last_loss_reason.clone() }));
        }
        (self.nodes.has_tried_all() || self.is_ended()).then(|| {
            match (self.denial.clone(), self.refusal.clone()) {
                (Some(denial), _) => Err(ConnectError::Denied(denial)),
                (None, Some((status, reason))) => Err(ConnectError::Refused { status, reason }),
                (None, None) => {
                    Err(ConnectError::Unreachable { reason: self.last_loss_reason.clone() })
                }
            }
        })
    }

    fn is_live_for(&self, time: Duration, now: Instant) -> bool {
        matches!(self.phase, Phase::Live { since, .. } if since + time <= now)
    }

    fn end(&mut self, phase: Phase, event: Event) {
        if !self.is_ended() {
            self.phase = phase;
            self.inbox.handle_event(event);
        }
    }
}

#[cfg(test)]
mod tests;
