//! Keeps the node in step with the channels that the application wants.
//!
//! ```text
//!          subscribe            the node agrees
//!   none ------------> Opening -----------------> Open
//!    ^  ^  refused      |  ^                       |
//!    |  +---------------+  | subscribe             | unsubscribe, or the node ends it
//!    |   the node has left |                       |
//!    +------------------ Leaving <-----------------+
//! ```
//!
//! Each subscriber and shared state *holds* its channel with a [`Hold`]. The client leaves the topic with the last one.
//!
//! A channel only decides when its frames reach the inbox. The inbox drops duplicates and queues all messages, whether
//! they belong to the path of the connection, to a topic that the application has joined, or to a channel. The client
//! reports changed subscriptions in one request at a time, so no request overtakes another.
//!
//! A request travels as a question. A channel is *deferred* if the node's last answer was to ask again.

mod deploys;
mod holds;
mod moves;
mod stall;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    time::{Duration, Instant},
};

use self::{
    holds::Holds,
    moves::UnreplicatedRequest,
    stall::{GuardFailures, refusal_of},
};
use super::{
    duplicates::DuplicateFilter,
    errors::SubscribeError,
    inbox::{Event, ReceiveQueue},
    questions::ClientQuestions,
};
use crate::{
    id::{MessageId, PushKey, SessionId, TopicName},
    message::{Message, Refusal},
    proto::{
        Position, SessionState,
        wire::{
            channels::{Envelope, OWN_USER, OlderPage, Outcome, Request, USERS, Wanted},
            postman::FromNode,
        },
    },
};

pub(super) use self::{
    deploys::is_missing_channel,
    holds::{Hold, Holder},
};

/// How many origins of a channel's messages a request names.
const MAX_ORIGINS: usize = 256;

/// How many frames of a channel may wait for the node's answer. Beyond that, the channel begins later.
const MAX_HELD: usize = 4_096;

/// How long the client waits before it repeats a request that the node has deferred.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The channels of a client.
#[derive(Debug, Default)]
pub(super) struct Channels {
    by_name: BTreeMap<String, Channel>,
    /// The request that has no answer yet, and the channels that it leaves.
    pending_request: Option<(PushKey, Vec<String>)>,
    /// The last request, while only one node may have it.
    unreplicated: Option<UnreplicatedRequest>,
    answered_at: Option<Instant>,
    /// False if no channel has changed since the last call of `sync`.
    may_need_request: bool,
    /// True if the node wants a newer credential.
    needs_renewal: bool,
    results: VecDeque<(String, Result<(), SubscribeError>)>,
}

#[derive(Debug)]
struct Channel {
    phase: Phase,
    holds: Holds,
    /// The topic of its messages. That of `@me` is unknown until a node names it.
    topic: Option<TopicName>,
    /// True if the next request must name this channel.
    needs_request: bool,
    /// True if the session is in the topic anyway, because the application on the node says so.
    is_joined: bool,
    wants_presence: bool,
    /// How many older messages were requested. Set once the node accepts the channel, and reused for a new user.
    history_size: Option<usize>,
    /// True if the client has connected again, because `authenticate` has refused the channel.
    has_requested_renewal: bool,
    /// True if the node's last answer was to ask again.
    is_deferred: bool,
    /// No request names this channel before then.
    retry_at: Option<Instant>,
    asked_at: Option<Instant>,
    /// True if the channel has its own order.
    is_apart: bool,
    guard_failures: Option<GuardFailures>,
}

#[derive(Debug)]
enum Phase {
    /// The frames wait for the node's answer, which brings this many older messages.
    Opening {
        history: usize,
        buffered: Vec<FromNode>,
    },
    Open(Open),
    /// The session may still be in the topic.
    Leaving,
}

#[derive(Debug)]
struct Open {
    /// The session that is known to be in the topic.
    session: Option<SessionId>,
    /// Where the channel continues in a new session, after the messages that it has seen.
    position: String,
    /// The position of the oldest message that the application has received.
    start: String,
    /// Why the client may not push.
    readonly: Option<String>,
    /// True until the node has confirmed or changed `readonly`.
    is_outdated: bool,
    /// True from the beginning of a new session, or a doubtful move, until the session is in the topic.
    is_rejoining: bool,
}

/// Calls from the application, and queries.
impl Channels {
    /// Registers `holder`, a subscriber or a shared state, as a user of a channel, and returns its handle. Marks the
    /// channel for the next request to the node, which brings only the first subscriber's history.
    pub(super) fn subscribe(&mut self, name: &str, holder: Holder) -> Hold {
        let channel = self.by_name.entry(name.to_owned()).or_insert_with(|| Channel::leaving(name));
        if matches!(channel.phase, Phase::Leaving) {
            channel.phase = Phase::Opening { history: 0, buffered: Vec::new() };
            channel.holds = Holds::default();
            channel.wants_presence = false;
            channel.history_size = None;
            channel.has_requested_renewal = false;
        }
        if let Holder::Subscriber { history, presence } = holder {
            channel.wants_presence |= presence;
            if history > 0 && !channel.holds.has_subscriber() {
                channel.phase = Phase::Opening { history, buffered: Vec::new() };
            }
        }
        channel.needs_request = true;
        self.may_need_request = true;
        channel.holds.add(holder)
    }

    /// Asks for the presence of a channel, also if the node has answered that before.
    pub(super) fn ask_for_presence(&mut self, name: &str) {
        if let Some(channel) = self.by_name.get_mut(name) {
            channel.wants_presence = true;
            channel.needs_request = true;
            self.may_need_request = true;
        }
    }

    /// Ends one hold on a channel, and the channel with its last one.
    pub(super) fn release(&mut self, name: &str, hold: &Hold) {
        let holds = self.by_name.get_mut(name).map(|channel| &mut channel.holds);
        if hold.release(holds) == holds::Release::Last {
            self.unsubscribe(name);
        }
    }

    /// Asks again for all channels, because the client's rights may have changed.
    pub(super) fn handle_renewal(&mut self) {
        for channel in self.by_name.values_mut() {
            channel.mark_rights_outdated();
        }
    }

    /// Marks a channel as leaving, so that the next request asks the node to unsubscribe from it.
    fn unsubscribe(&mut self, name: &str) {
        if let Some(channel) = self.by_name.get_mut(name) {
            channel.phase = Phase::Leaving;
            channel.is_deferred = false;
            channel.retry_at = None;
            channel.guard_failures = None;
            channel.needs_request = true;
            self.may_need_request = true;
        }
    }

    /// Returns whether the node has reported the client's current rights for all open channels.
    pub(super) fn has_current_rights(&self) -> bool {
        let mut open = self.by_name.keys().filter_map(|name| self.open(name));
        open.all(|open| !open.is_outdated) && !self.is_reopening()
    }

    /// Returns whether a channel was read-only, and the node has yet to say if it still is.
    pub(super) fn may_become_writable(&self, name: &str) -> bool {
        self.open(name).is_some_and(|open| open.is_outdated && open.readonly.is_some())
    }

    pub(super) fn is_opening(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|channel| matches!(channel.phase, Phase::Opening { .. }))
    }

    /// Returns why the client may not push to a channel, if it knows a reason.
    pub(super) fn refusal(&self, name: &str) -> Option<String> {
        match self.by_name.get(name).map(|channel| &channel.phase) {
            Some(Phase::Open(open)) => open.readonly.clone(),
            Some(Phase::Opening { .. }) => None,
            Some(Phase::Leaving) | None => Some(ENDED.to_owned()),
        }
    }

    /// Returns where the first older page of a channel ends, unless the channel has ended.
    pub(super) fn start(&self, name: &str) -> Option<&str> {
        Some(&self.open(name)?.start)
    }

    /// Returns the position after the messages that an open channel has received so far.
    pub(super) fn current_position(&self, name: &str, seen: &DuplicateFilter) -> Option<String> {
        let mut position = Position::parse_token(&self.open(name)?.position).ok()?;
        for topic in self.by_name.get(name)?.topics(seen) {
            for id in seen.last_of(&topic) {
                position.pass(id);
            }
        }
        Some(position.token())
    }

    /// Returns whether a pending request reopens channels. Pushes wait for it, or the client would miss their events.
    pub(super) fn has_reopening_request(&self) -> bool {
        self.pending_request.is_some() && self.is_reopening()
    }

    /// Returns whether the calls to a channel have an order of their own.
    pub(super) fn is_apart(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|channel| channel.is_apart)
    }

    /// Returns whether the calls to a channel must wait, because the client would miss their events.
    pub(super) fn is_joining(&self, name: &str) -> bool {
        self.is_rejoining(name) || self.by_name.get(name).is_some_and(Channel::is_reopening)
    }

    pub(super) fn is_rejoining(&self, name: &str) -> bool {
        self.open(name).is_some_and(|open| open.is_rejoining) && self.stall_refusal(name).is_none()
    }

    pub(super) fn is_any_rejoining(&self) -> bool {
        let is_rejoining = |phase: &Phase| matches!(phase, Phase::Open(open) if open.is_rejoining);
        self.by_name.values().any(|channel| is_rejoining(&channel.phase))
    }

    fn is_reopening(&self) -> bool {
        self.by_name.values().any(Channel::is_reopening)
    }

    fn open(&self, name: &str) -> Option<&Open> {
        if let Phase::Open(open) = &self.by_name.get(name)?.phase { Some(open) } else { None }
    }
}

/// Handlers of the node's frames.
impl Channels {
    /// Marks the channels to request again: the read-only ones on a new connection, and all in a new session.
    pub(super) fn handle_hello(&mut self, is_new_connection: bool, is_new_session: bool) {
        self.may_need_request = true;
        for channel in self.by_name.values_mut() {
            channel.retry_at = None;
        }
        for channel in self.by_name.values_mut().filter(|_| is_new_connection) {
            if let Some(failures) = &mut channel.guard_failures {
                failures.is_overdue = false;
            }
            if matches!(channel.phase, Phase::Open(Open { readonly: Some(_), .. })) {
                channel.mark_rights_outdated();
            }
        }
        for channel in self.by_name.values_mut().filter(|_| is_new_session) {
            channel.discard_buffered_messages();
            channel.needs_request = true;
            channel.is_joined = false;
            if let Phase::Open(open) = &mut channel.phase {
                open.is_rejoining = true;
            }
        }
    }

    /// Reopens all channels with their histories, because another user has signed in.
    pub(super) fn handle_new_user(&mut self, questions: &mut ClientQuestions) {
        if let Some((key, _)) = self.pending_request.take() {
            questions.forget(&key);
        }
        for channel in self.by_name.values_mut() {
            channel.topic.take_if(|topic| topic.starts_with(USERS));
            if let (Phase::Open(_), Some(history)) = (&channel.phase, channel.history_size) {
                channel.phase = Phase::Opening { history, buffered: Vec::new() };
            }
        }
    }

    /// Passes a message, a gap, a fleeting message or presence to the inbox. Holds messages and gaps back while their
    /// channel is opening, and drops frames while it is leaving, unless the server has joined the session to the topic.
    pub(super) fn handle_frame(&mut self, frame: FromNode, inbox: &mut ReceiveQueue) {
        let (FromNode::Message { topic, .. }
        | FromNode::Gap { topic, .. }
        | FromNode::Fleeting { topic, .. }
        | FromNode::Presence { topic, .. }) = &frame
        else {
            return;
        };
        let channel = self.by_name.get_mut(if topic.starts_with(USERS) { OWN_USER } else { topic });
        let has_topic =
            |channel: &&mut Channel| channel.topic.as_ref().is_none_or(|own| own == topic);
        let mut has_subscriber = false;
        if let Some(Channel { phase, is_joined, holds, .. }) = channel.filter(has_topic) {
            has_subscriber = holds.has_subscriber();
            match (phase, &frame) {
                (Phase::Open(open), FromNode::Gap { to, .. }) => open.position.clone_from(to),
                _ if *is_joined => {}
                (Phase::Leaving, _) => return,
                (
                    Phase::Opening { buffered, .. },
                    FromNode::Message { .. } | FromNode::Gap { .. },
                ) => {
                    if buffered.len() < MAX_HELD {
                        buffered.push(frame);
                    }
                    return;
                }
                _ => {}
            }
        }
        inbox.route_frame(frame, has_subscriber);
    }

    /// Returns whether `key` belongs to the pending subscription request.
    pub(super) fn is_pending_request(&self, key: &PushKey) -> bool {
        self.pending_request.as_ref().is_some_and(|(pending, _)| pending == key)
    }

    /// Applies the node's answer to the pending subscription request: removes the channels that were left, and applies
    /// each other channel's outcome. Schedules a retry if the answer is missing or invalid, or says to ask again.
    pub(super) fn handle_answer(
        &mut self,
        answer: Option<&Message>,
        session: SessionId,
        inbox: &mut ReceiveQueue,
        now: Instant,
    ) {
        let left = self.pending_request.take().map(|(_, left)| left).unwrap_or_default();
        self.may_need_request = true;
        self.answered_at = Some(now);
        let Some(outcomes) = answer.and_then(|answer| answer.parse_json::<Vec<Outcome>>().ok())
        else {
            for channel in self.by_name.values_mut() {
                channel.retry_at = Some(now + RETRY_AFTER);
            }
            return self.mark_all_due();
        };
        for name in left {
            let Some(channel) = self.by_name.get_mut(&name) else { continue };
            channel.discard_buffered_messages(); // The node sent these before it left the topic.
            if matches!(channel.phase, Phase::Leaving) {
                channel.forget(inbox);
                self.by_name.remove(&name);
                inbox.handle_left(&name);
            }
        }
        for outcome in outcomes {
            if let Some(refusal) = refusal_of(&outcome)
                && self.try_keep_missing(&outcome.topic, &refusal, inbox, now)
            {
                continue;
            }
            let is_deferred = outcome.again && outcome.error.is_some();
            let channel = self.by_name.get_mut(&outcome.topic);
            if let Some(channel) =
                channel.filter(|channel| !matches!(channel.phase, Phase::Leaving))
            {
                channel.is_deferred = is_deferred;
                channel.retry_at = is_deferred.then(|| now + RETRY_AFTER);
                channel.note_failure(&outcome, channel.asked_at.unwrap_or(now), now);
            }
            self.handle_outcome(outcome, session, inbox);
        }
    }

    /// Applies the node's answer for one channel: opens it, ends it, or marks it for another request. If the node wants
    /// a newer credential, first asks for one reconnect. Delivers the frames that were held back during the opening.
    fn handle_outcome(&mut self, outcome: Outcome, session: SessionId, inbox: &mut ReceiveQueue) {
        let name = outcome.topic.clone();
        let Some(channel) = self.by_name.get_mut(&name) else { return };
        if outcome.renew && !mem::replace(&mut channel.has_requested_renewal, true) {
            channel.needs_request = true;
            self.needs_renewal = true;
            return;
        }
        // A deferred decision may outlast the next credential too, so it allows another renewal.
        channel.has_requested_renewal &= outcome.error.is_some();
        channel.needs_request |= outcome.again;
        channel.is_joined |= outcome.joined;
        channel.is_apart |= outcome.apart;
        let mut buffered = Vec::new();
        if let Phase::Opening { buffered: all, .. } = &mut channel.phase
            && outcome.joined
        {
            buffered = mem::take(all);
        }
        if let Some(refusal) = refusal_of(&outcome).filter(|_| !outcome.again) {
            self.end(name, refusal, inbox);
        } else if outcome.position.is_some()
            && let Some(waiting) = channel.begin(outcome, session, inbox)
        {
            buffered.extend(waiting);
            self.results.push_back((name, Ok(())));
        }
        for frame in buffered {
            self.handle_frame(frame, inbox);
        }
    }

    /// Handles a node's unrequested report of ended channels, failed pushes, or the need for a new credential.
    pub(super) fn handle_news(&mut self, news: &Message, inbox: &mut ReceiveQueue) {
        for outcome in news.parse_json::<Vec<Outcome>>().unwrap_or_default() {
            let refusal = refusal_of(&outcome);
            let Outcome { topic, refused, failed, renew, .. } = outcome;
            self.needs_renewal |= renew;
            if let Some(reason) = refused {
                inbox.handle_event(Event::ChannelError { channel: topic.clone(), reason });
            }
            if let Some(failed) = failed {
                let (topic, message) = (topic.clone(), failed.pushed());
                inbox.handle_event(Event::PushFailed {
                    topic,
                    message,
                    reason: failed.reason,
                    is_temporary: failed.temporary,
                });
            }
            let Some(refusal) = refusal else { continue };
            let may_return = refusal.is_temporary() || is_missing_channel(&refusal);
            if may_return && self.by_name.get_mut(&topic).is_some_and(Channel::try_rejoin) {
                self.may_need_request = true;
            } else {
                self.end(topic, refusal, inbox);
            }
        }
    }

    /// Ends a channel that the node has refused, and reports that to its holders and to waiting `subscribe` calls.
    fn end(&mut self, name: String, refusal: Refusal, inbox: &mut ReceiveQueue) {
        let channel = self.by_name.get(&name);
        let Some(channel) = channel.filter(|channel| !matches!(channel.phase, Phase::Leaving))
        else {
            return;
        };
        channel.holds.end(refusal.clone());
        if channel.history_size.is_some() {
            let (channel, reason) = (name.clone(), refusal.reason().to_owned());
            inbox.handle_event(Event::ChannelEnded { channel, reason });
        }
        self.unsubscribe(&name);
        self.results.push_back((name, Err(SubscribeError::of_refusal(refusal))));
    }

    /// Queues a request that subscribes to or leaves the changed channels, unless an earlier request is still pending.
    ///
    /// Leaves out the channels whose retry is not due. A request names a limited number of channels: those that no
    /// request has named for the longest time.
    pub(super) fn sync(
        &mut self,
        questions: &mut ClientQuestions,
        seen: &DuplicateFilter,
        now: Instant,
    ) {
        for channel in self.by_name.values_mut() {
            self.may_need_request |= channel.retry_at.take_if(|at| *at <= now).is_some();
        }
        if self.pending_request.take_if(|(key, _)| !questions.is_open(key)).is_some() {
            self.mark_all_due();
        }
        if self.pending_request.is_some() || !mem::take(&mut self.may_need_request) {
            return;
        }
        let mut request = Request::default();
        let is_due = |channel: &Channel| channel.needs_request && channel.retry_at.is_none();
        let mut due: Vec<_> =
            self.by_name.iter_mut().filter(|(_, channel)| is_due(channel)).collect();
        due.sort_by_key(|(_, channel)| channel.asked_at);
        for (name, channel) in due {
            match channel.wanted(name, seen) {
                Some(wanted) if request.subscribe.len() < REQUEST_CHANNELS => {
                    request.subscribe.push(wanted);
                }
                None if request.unsubscribe.len() < SessionState::MAX_TOPICS => {
                    request.unsubscribe.push(name.clone());
                }
                _ => continue,
            }
            channel.needs_request = false;
            channel.asked_at = Some(now);
        }
        if request != Request::default() {
            let left = request.unsubscribe.clone();
            let joined = request.subscribe.iter().map(|wanted| &wanted.topic);
            let names = joined.chain(&left).cloned().collect();
            let key = questions.ask(Envelope::Request(request).encode());
            self.unreplicated = Some(UnreplicatedRequest { key: key.clone(), since: now, names });
            self.pending_request = Some((key, left));
        }
    }

    /// Marks all channels for the next request, because a request has failed.
    fn mark_all_due(&mut self) {
        self.may_need_request = true;
        for channel in self.by_name.values_mut() {
            channel.needs_request = true;
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.by_name.values().filter_map(|channel| channel.retry_at).min()
    }

    /// Clears the node's request for a newer credential. Returns true if there was one, so the client should reconnect.
    pub(super) fn take_renewal_request(&mut self) -> bool {
        mem::take(&mut self.needs_renewal)
    }

    /// Returns the next channel that was accepted or refused, with the result for its waiting `subscribe` calls.
    pub(super) fn poll_settled(&mut self) -> Option<(String, Result<(), SubscribeError>)> {
        self.results.pop_front()
    }
}

impl Channel {
    /// Creates a channel that no subscriber or shared state uses, so the next request leaves its topic.
    fn leaving(name: &str) -> Self {
        Self {
            phase: Phase::Leaving,
            holds: Holds::default(),
            topic: TopicName::parse(name).ok().filter(|_| name != OWN_USER),
            needs_request: true,
            is_joined: false,
            wants_presence: false,
            history_size: None,
            has_requested_renewal: false,
            is_deferred: false,
            retry_at: None,
            asked_at: None,
            is_apart: false,
            guard_failures: None,
        }
    }

    /// Returns the subscription to request, or `None` if the session should leave the topic. An open channel sends its
    /// position and the last message ids that it has `seen`, so that it continues where it was.
    fn wanted(&self, name: &str, seen: &DuplicateFilter) -> Option<Wanted> {
        let presence = self.wants_presence;
        let wanted = Wanted { topic: name.to_owned(), presence, ..Wanted::default() };
        match &self.phase {
            Phase::Opening { history, .. } => Some(Wanted { history: *history, ..wanted }),
            Phase::Open(open) => {
                let last = self.topics(seen).into_iter().flat_map(|topic| seen.last_of(&topic));
                let seen = last.take(MAX_ORIGINS).map(|id| id.to_string()).collect();
                Some(Wanted { position: Some(open.position.clone()), seen, ..wanted })
            }
            Phase::Leaving => None,
        }
    }

    /// Opens the channel after the node has accepted it, and returns the frames that were held until then. Returns
    /// `None` if the channel is not open after all.
    ///
    /// The channel stays unopened if it is leaving, if its history is missing, or if too many frames were held. A
    /// channel that is already open reports a gap if a new session continues at another position.
    fn begin(
        &mut self,
        outcome: Outcome,
        session: SessionId,
        inbox: &mut ReceiveQueue,
    ) -> Option<Vec<FromNode>> {
        let Outcome { topic: name, position, kept, readonly, refused, history: page, .. } = outcome;
        let position = position?;
        self.has_requested_renewal = false;
        if let Some(topic) = outcome.name {
            self.topic = TopicName::parse(&topic).ok();
        }
        if let Some(reason) = refused.filter(|_| !matches!(self.phase, Phase::Leaving)) {
            if let Some(topic) = self.topic.clone() {
                inbox.refuse_presence(topic, reason.clone());
            }
            inbox.handle_event(Event::ChannelError { channel: name.clone(), reason });
        }
        let mut waiting = Vec::new();
        match &mut self.phase {
            Phase::Leaving => return None,
            Phase::Opening { history, buffered } => {
                if *history > 0 && page.is_none() || buffered.len() >= MAX_HELD {
                    buffered.clear();
                    self.needs_request = true;
                    return None;
                }
                waiting = mem::take(buffered);
                if self.history_size.replace(*history).is_some()
                    && let Some(topic) = self.topic.clone()
                {
                    // A state has held the channel before its first subscriber, and may have missed changes since.
                    let gap = Event::Gap { topic, from: position.clone(), to: position.clone() };
                    inbox.notify_followers(&name, &gap);
                }
                let page = page.filter(|_| *history > 0);
                let start = page.as_ref().map_or(&position, |page| &page.start).clone();
                let is_outdated = self.needs_request;
                self.phase = Phase::Open(Open {
                    session: Some(session),
                    position: position.clone(),
                    start,
                    readonly,
                    is_outdated,
                    is_rejoining: false,
                });
                self.forget(inbox);
                if let Some(page) = page {
                    self.deliver_history(&page, &position, inbox);
                }
            }
            Phase::Open(open) => {
                open.readonly = readonly;
                open.is_rejoining = false;
                open.is_outdated &= self.needs_request;
                // If messages follow the gap, the node has sent it before them.
                if open.session.replace(session) != Some(session)
                    && !kept
                    && open.position != position
                {
                    let from = mem::replace(&mut open.position, position.clone());
                    let topic = self.topic.clone().or_else(|| TopicName::parse(&name).ok())?;
                    let gap = FromNode::Gap { topic, from, to: position };
                    inbox.route_frame(gap, self.holds.has_subscriber());
                }
            }
        }
        Some(waiting)
    }

    /// Delivers a channel's first page of history. Messages before the page's end count as duplicates afterwards.
    fn deliver_history(&self, page: &OlderPage, position: &str, inbox: &mut ReceiveQueue) {
        let messages = inbox.accept_page(page.messages.iter().map(|frame| frame.get()));
        let topic = self.topic.as_ref().or_else(|| Some(&messages.first()?.topic));
        if let Some(topic) = topic.filter(|_| !self.is_joined) {
            for next in page.next.iter().filter_map(|id| id.parse::<MessageId>().ok()) {
                inbox.seen.skip_to(topic, next);
            }
        }
        let gap_in = topic.filter(|_| page.gap).cloned();
        for message in messages {
            inbox.queue_from_history(message);
        }
        if let Some(topic) = gap_in {
            inbox.handle_event(Event::Gap {
                topic,
                from: page.start.clone(),
                to: position.to_owned(),
            });
        }
    }

    /// Prepares to join the topic again, which the session has left. Returns false unless the channel once was open.
    fn try_rejoin(&mut self) -> bool {
        match &mut self.phase {
            Phase::Open(open) => {
                open.session = None;
                open.is_rejoining = true;
            }
            Phase::Opening { buffered, .. } if self.history_size.is_some() => buffered.clear(),
            Phase::Opening { .. } | Phase::Leaving => return false,
        }
        self.needs_request = true;
        true
    }

    fn is_reopening(&self) -> bool {
        self.history_size.is_some()
            && matches!(self.phase, Phase::Opening { .. })
            && self.stall_refusal().is_none()
    }

    fn mark_rights_outdated(&mut self) {
        self.needs_request = true;
        if let Phase::Open(open) = &mut self.phase {
            open.is_outdated = true;
        }
    }

    fn discard_buffered_messages(&mut self) {
        if let Phase::Opening { buffered, .. } = &mut self.phase {
            buffered.clear();
        }
    }

    /// Resets duplicate detection for the topic, unless the session reads the topic without this channel too.
    fn forget(&self, inbox: &mut ReceiveQueue) {
        for topic in self.topics(&inbox.seen).iter().filter(|_| !self.is_joined) {
            inbox.forget(topic);
        }
    }

    /// Returns the channel's topic. Until a node has named that of `@me`, it may be that of any user.
    fn topics(&self, seen: &DuplicateFilter) -> Vec<TopicName> {
        match &self.topic {
            Some(topic) => vec![topic.clone()],
            None => seen.topics_below(USERS),
        }
    }
}

/// Why nothing more can be done with a channel.
pub(super) const ENDED: &str = "the channel has ended";

/// To how many channels one request subscribes.
const REQUEST_CHANNELS: usize = 32;
