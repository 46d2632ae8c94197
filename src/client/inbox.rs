//! Queues received messages and events until the application has consumed them.
//!
//! After some messages, a node sends a mark: a numbered checkpoint in its stream. A message is consumed once
//! the application asks for the next event. A mark is *passed* once everything before it is consumed. Only
//! then does the client confirm the mark, and only on the connection on which it arrived. While the queue is full,
//! the client does not read from its node.
//!
//! A client with listeners or states has several readers, and keeps them *apart*: it always reads from its node, and
//! its [`Confirmer`] confirms and pauses each topic on its own.
//!
//! # Invariants
//!
//! 1. `counted_events` and `bytes` are those of the messages and gaps in `unread`.
//! 2. Between two messages or gaps there are at most five other events, unless listeners have taken messages from there.

mod confirmer;
mod listeners;
mod unread_topics;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    time::Instant,
};

use tokio::sync::mpsc;

use self::{
    confirmer::{Backlog, Confirmer, Fill},
    listeners::{Arrival, Listeners, topic_of},
    unread_topics::UnreadTopics,
};
use super::duplicates::DuplicateFilter;
use crate::{
    id::{MessageId, NodeId, SessionId, SortKey, TopicName},
    message::Message,
    proto::wire::{
        maps,
        postman::{FromClient, FromNode, NamedCause, Shown},
    },
};

pub(super) use self::listeners::{EventSelector, ListenerId, Next, QueuedEvent};

/// Identifies the connection on which a frame arrived.
pub(super) type ConnectionNumber = u64;

/// The queue of received events that the application has not consumed yet.
#[derive(Debug, Default)]
pub(super) struct ReceiveQueue {
    unread: VecDeque<Item>,
    unread_topics: UnreadTopics,
    pub(super) confirmer: Confirmer,
    counted_events: usize,
    bytes: usize,
    /// The event that the application received last, until it is confirmed.
    last_returned: Option<Item>,
    /// The last mark that was passed, until it is confirmed.
    confirmable_mark: Option<ReceivedMark>,
    /// The application's position in the route's topic, from the last passed mark that had one.
    position: Option<String>,
    /// The position in the route's topic from this session's first mark that had one.
    live_start_position: Option<String>,
    /// The latest presence event, until the application receives it. A newer one replaces it.
    presence: VecDeque<Event>,
    /// Fleeting messages that the application has not received.
    fleeting: VecDeque<QueuedEvent>,
    listeners: Listeners,
    pub(super) seen: DuplicateFilter,
    /// The shared states, which get the changes and gaps of their topics.
    pub(super) followers: Vec<(String, mpsc::Sender<Event>)>,
    /// The topic in which an event has come twice with different data, until the node is told.
    pub(super) differing_topic: Option<TopicName>,
    /// True if the application wants no messages.
    is_push_only: bool,
}

#[derive(Debug)]
struct Item {
    event: Event,
    bytes: usize,
    /// The last mark after this event and before the next one.
    mark: Option<ReceivedMark>,
    /// True if it belongs to an earlier subscription of its topic.
    is_stale: bool,
}

/// A checkpoint in a node's stream of frames, which the client confirms.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct ReceivedMark {
    pub(super) connection: ConnectionNumber,
    pub(super) number: u64,
    pub(super) position: Option<String>,
}

impl ReceiveQueue {
    /// How many messages may wait for the application. At the limit, the client does not read from the node.
    pub(super) const MAX_MESSAGES: usize = 1024;

    /// How many bytes of messages may wait for the application. At the limit, the client does not
    /// read from the node.
    pub(super) const MAX_BYTES: usize = 4 << 20;

    /// By what factor both limits rise while the application waits for the node. They then exceed those of a topic.
    const READ_AHEAD: usize = 16;

    /// How many fleeting messages may wait for the application. At the limit, the oldest is dropped.
    const MAX_FLEETING: usize = 32;

    pub(super) fn new(is_push_only: bool) -> Self {
        Self { is_push_only, ..Self::default() }
    }

    /// Handles a new session: forgets where live delivery began, because the new session starts elsewhere.
    pub(super) fn handle_new_session(&mut self) {
        self.live_start_position = None;
        self.seen.handle_new_session();
    }

    /// Drops the previous user's unread events, and resets duplicate detection.
    pub(super) fn clear(&mut self) {
        self.listeners.clear();
        *self = Self {
            listeners: mem::take(&mut self.listeners),
            confirmer: mem::take(&mut self.confirmer),
            ..Self::new(self.is_push_only)
        };
    }

    /// Returns the position of the session's first mark in the route's topic, which is shortly after the
    /// point where live delivery began.
    pub(super) fn live_start_position(&self) -> Option<&str> {
        self.live_start_position.as_deref()
    }

    /// Passes a gap or a change (a message with a `version`) to the shared states of its topic, and with
    /// `has_subscribed` to the application too. All other frames go only to the application.
    ///
    /// `has_subscribed` is true if the application has subscribed to the topic itself. If it has not, the change or gap
    /// still goes to the channel's listeners.
    pub(super) fn route_frame(&mut self, frame: FromNode, has_subscribed: bool) {
        let is_of_state = |message: &Message| {
            maps::is_event(message.as_bytes())
                || message
                    .parse_json::<serde_json::Value>()
                    .is_ok_and(|json| json["version"].is_u64())
        };
        match &frame {
            FromNode::Message { id, topic, cause, message, order, .. }
                if self.is_followed(topic) && is_of_state(message) =>
            {
                let received = Received {
                    id: *id,
                    topic: topic.clone(),
                    message: message.clone(),
                    order: *order,
                };
                let change = Event::Message(received);
                self.notify_followers(topic, &change);
                if (!has_subscribed || self.is_push_only)
                    && self.seen.record(topic, *id, cause.clone())
                {
                    self.deliver_state_event(change);
                }
            }
            FromNode::Gap { topic, from, to } if self.is_followed(topic) => {
                let gap = Event::Gap { topic: topic.clone(), from: from.clone(), to: to.clone() };
                self.notify_followers(topic, &gap);
                if !has_subscribed {
                    self.deliver_state_event(gap);
                }
            }
            _ => return self.handle_frame(frame, has_subscribed),
        }
        if has_subscribed {
            self.handle_frame(frame, has_subscribed);
        }
    }

    /// Passes a shared state's change or gap to the channel's listeners, or buffers it for later ones.
    fn deliver_state_event(&mut self, event: Event) {
        let queued = self.arrived(event);
        let is_gap = matches!(queued.event, Event::Gap { .. });
        if (!self.listeners.try_deliver(&queued, Arrival::Live) || is_gap)
            && self.listeners.is_buffering()
        {
            self.listeners.buffer(queued.event);
        }
    }

    /// Queues a message, a gap, a fleeting message or presence.
    ///
    /// If a topic keeps only its last value, a value that is older than the one already received is recorded as
    /// seen, but not queued.
    fn handle_frame(&mut self, frame: FromNode, has_subscribed: bool) {
        match frame {
            FromNode::Message { id, topic, cause, order: Some(order), is_value: true, .. }
                if !self.seen.try_record_value(&topic, order) =>
            {
                self.seen.record(&topic, id, cause);
            }
            FromNode::Message { id, topic, cause, message, order, is_value, .. } => {
                let received = Received { id, topic, message, order };
                if is_value && has_subscribed {
                    self.listeners.keep_value(received.clone());
                }
                self.handle_message(received, cause);
            }
            FromNode::Fleeting { topic, message, sender } => {
                let event = Event::Fleeting { topic, message };
                self.queue_fleeting(QueuedEvent { sender: sender.map(Into::into), ..event.into() });
            }
            FromNode::Presence { topic, present } => {
                self.handle_event(Event::of_presence(topic, present))
            }
            FromNode::Gap { topic, from, to } => {
                self.seen.forget_value(&topic);
                self.handle_event(Event::Gap { topic, from, to });
            }
            _ => {}
        }
    }

    /// Queues a received message, unless it is a duplicate. A duplicate with other data is a gap.
    pub(super) fn handle_message(&mut self, received: Received, cause: Option<NamedCause>) {
        let is_wanted = !self.is_push_only || self.listeners.routes_by_event_name;
        let is_same = self.seen.try_record_data(cause.as_ref(), &received.message);
        if is_wanted && self.seen.record(&received.topic, received.id, cause) {
            self.queue(received, Arrival::Live);
        } else if !is_same {
            let topic = received.topic;
            self.differing_topic = Some(topic.clone());
            self.handle_event(Event::Gap { topic, from: String::new(), to: String::new() });
        }
    }

    /// Reads the frames of a page of history, and returns the messages that the connection does not deliver.
    pub(super) fn accept_page<'a>(
        &mut self,
        frames: impl Iterator<Item = &'a str>,
    ) -> Vec<Received> {
        let unseen = frames.filter_map(Received::decode).filter_map(|(received, cause)| {
            self.seen
                .try_record_from_history(&received.topic, received.id, cause)
                .then_some(received)
        });
        unseen.collect()
    }

    /// Queues a message that is known to be new, for its listeners or else for `next`.
    fn queue(&mut self, received: Received, arrival: Arrival) {
        let bytes = received.message.len();
        let queued = self.arrived(Event::Message(received));
        if !self.listeners.try_deliver(&queued, arrival) && !self.is_push_only {
            self.add(queued.event, bytes);
        }
    }

    /// Notes after which mark an event has arrived.
    const fn arrived(&self, event: Event) -> QueuedEvent {
        QueuedEvent { event, sender: None, after: self.confirmer.latest() }
    }

    /// Passes a fleeting message to its listeners, or else queues it for `next`. At the limit, drops the oldest.
    fn queue_fleeting(&mut self, queued: QueuedEvent) {
        if !self.listeners.try_deliver(&queued, Arrival::Live) && !self.is_push_only {
            self.fleeting.push_back(queued);
            if self.fleeting.len() > Self::MAX_FLEETING {
                self.fleeting.pop_front();
            }
        }
    }

    /// Queues an event for the application, by the rule for its kind. Also passes gaps and presence to listeners, and
    /// the end of a channel to its shared states.
    ///
    /// A presence event replaces the older one of its topic. A client that only pushes queues no gaps or channel
    /// errors.
    pub(super) fn handle_event(&mut self, event: Event) {
        if let Event::ChannelEnded { channel, .. } = &event {
            self.notify_followers(channel, &event);
            self.keep_last_events(channel);
        }
        if let Event::Gap { .. } | Event::Presence { .. } | Event::PresenceRefused { .. } = event {
            self.listeners.try_deliver(&self.arrived(event.clone()), Arrival::Live);
        }
        match &event {
            Event::Gap { .. } if self.is_push_only => {}
            Event::Fleeting { .. } => self.queue_fleeting(event.into()),
            Event::Presence { topic, .. } | Event::PresenceRefused { topic, .. } => {
                self.presence.retain(|older| {
                    !matches!(older, Event::Presence { topic: of, .. } | Event::PresenceRefused { topic: of, .. } if of == topic)
                });
                self.presence.push_back(event);
            }
            Event::ChannelEnded { .. } | Event::ChannelError { .. } | Event::PushFailed { .. }
                if self.is_push_only => {}
            Event::PushFailed { message, .. } => {
                let bytes = message.as_ref().map_or(0, Message::len);
                self.add(event, bytes);
            }
            Event::Message(_)
            | Event::Gap { .. }
            | Event::ChannelEnded { .. }
            | Event::ChannelError { .. }
            | Event::UserChanged { .. }
            | Event::Ended { .. } => self.add(event, 0),
            Event::Interrupted { .. } => self.queue_interrupted(event),
            Event::Refused { .. } => self.queue_refused(event),
            Event::Resumed { .. } | Event::Moved { .. } | Event::Expired { .. } => {
                self.queue_reconnected(event);
            }
        }
        self.check_invariants();
    }

    /// Handles a mark: a checkpoint in the node's frames, which the client confirms once the application has consumed
    /// all earlier events. Attaches the mark to the last unconsumed event. If there is none to wait for, the mark is
    /// ready to be confirmed at once.
    pub(super) fn handle_mark(&mut self, mark: ReceivedMark) {
        if self.live_start_position.is_none() {
            self.live_start_position.clone_from(&mark.position);
        }
        let may_never_poll = self.listeners.routes_by_event_name || !self.listeners.has_polled;
        if may_never_poll && self.try_release_idle_marks() {
            return self.make_mark_confirmable(mark);
        }
        // An application that only follows states need not read the events about its connection.
        if !self.followers.is_empty()
            && self.last_returned.is_none()
            && self
                .unread
                .iter()
                .all(|item| !counts_toward_limits(&item.event) && item.mark.is_none())
        {
            return self.make_mark_confirmable(mark);
        }
        match self.unread.back_mut().or(self.last_returned.as_mut()) {
            Some(last) if !self.is_push_only => {
                // A repeated mark has no position.
                let earlier =
                    last.mark.take().filter(|earlier| earlier.connection == mark.connection);
                let position = mark.position.or_else(|| earlier?.position);
                last.mark = Some(ReceivedMark { position, ..mark });
            }
            _ => self.make_mark_confirmable(mark),
        }
    }

    /// Confirms the last event that the application received.
    pub(super) fn done(&mut self) {
        self.unread_topics.done();
        if let Some(mark) = self.last_returned.take().and_then(|item| item.mark) {
            self.make_mark_confirmable(mark);
        }
    }

    /// Returns the next event for the application, and counts the previously returned one as consumed. Presence and
    /// fleeting messages come before all other events.
    pub(super) fn next(&mut self) -> Option<Event> {
        self.done();
        self.flush_buffers_on_first_next();
        if let Some(event) =
            self.presence.pop_front().or_else(|| Some(self.fleeting.pop_front()?.event))
        {
            return Some(event);
        }
        let item = self.unread.pop_front()?;
        if counts_toward_limits(&item.event) {
            self.counted_events -= 1;
            self.bytes -= item.bytes;
        }
        self.unread_topics.pop(&item.event);
        let event = item.event.clone();
        self.last_returned = Some(item);
        self.check_invariants();
        Some(event)
    }

    /// Returns the confirmation that is due on this connection.
    pub(super) fn poll_confirmation(
        &mut self,
        connection: ConnectionNumber,
        now: Instant,
    ) -> Option<FromClient> {
        let passed = self.poll_confirmable_mark(connection);
        if self.keeps_readers_apart() {
            self.confirmer.poll_transmit(self.backlogs(), now)
        } else {
            passed.map(|number| self.confirmer.confirm_whole(number))
        }
    }

    /// Returns the topics that the last confirmation has left out, and that another node should not repeat yet.
    pub(super) fn topics_behind(&self) -> Vec<TopicName> {
        let backlogs = self.backlogs();
        let is_behind = |topic: &&TopicName| backlogs.contains_key(*topic) && !topic.is_private();
        self.confirmer.behind().filter(is_behind).cloned().collect()
    }

    fn keeps_readers_apart(&self) -> bool {
        let has_several = self.listeners.routes_by_event_name || !self.followers.is_empty();
        has_several || self.confirmer.behind().next().is_some()
    }

    /// Returns the topics with events that a reader has not had.
    ///
    /// A full queue must not pause a topic that carries answers or a state, and that of `next` must not pause a topic
    /// that has listeners. Such a queue grows to `READ_AHEAD` times its limit, and then gets a gap.
    fn backlogs(&self) -> BTreeMap<TopicName, Backlog> {
        let own_fill = Self::fill(self.counted_events, self.bytes);
        let own = self.unread_topics.oldest().map(|(topic, oldest)| {
            let fill = if self.listeners.has_reader(topic) { Fill::Low } else { own_fill };
            (topic, Backlog { oldest, fill })
        });
        let mut backlogs = BTreeMap::new();
        for (topic, Backlog { oldest, fill }) in own.chain(self.listeners.backlogs()) {
            let all = backlogs.entry(topic.clone()).or_insert(Backlog { oldest, fill: Fill::Low });
            all.oldest = all.oldest.min(oldest);
            if fill > all.fill && !topic.is_private() && !self.is_followed(topic) {
                all.fill = fill;
            }
        }
        backlogs
    }

    const fn fill(events: usize, bytes: usize) -> Fill {
        if events > Self::MAX_MESSAGES || bytes > Self::MAX_BYTES {
            Fill::Full
        } else if events > Self::MAX_MESSAGES / 2 || bytes > Self::MAX_BYTES / 2 {
            Fill::OverHalf
        } else {
            Fill::Low
        }
    }

    /// Returns the last mark of this connection that `next` has passed.
    fn poll_confirmable_mark(&mut self, connection: ConnectionNumber) -> Option<u64> {
        let mark = self.confirmable_mark.take().filter(|mark| mark.connection == connection)?;
        Some(mark.number)
    }

    /// Returns the application's position in the route's topic.
    pub(super) fn position(&self) -> Option<&str> {
        self.position.as_deref()
    }

    /// Returns whether the client should not read more until the application takes an event.
    pub(super) fn is_full(&self) -> bool {
        !self.keeps_readers_apart()
            && (self.counted_events >= Self::MAX_MESSAGES
                || self.bytes >= Self::MAX_BYTES
                || self.listeners.is_full())
    }

    /// Returns whether the client should not read more even for an answer that the application waits for.
    pub(super) const fn is_overfull(&self) -> bool {
        self.counted_events >= Self::MAX_MESSAGES * Self::READ_AHEAD
            || self.bytes >= Self::MAX_BYTES * Self::READ_AHEAD
    }

    fn is_followed(&self, topic: &str) -> bool {
        self.followers.iter().any(|(followed, _)| followed == topic)
    }

    /// Sends an event to the shared states that follow `topic`. A state whose queue is full gets a gap instead.
    pub(super) fn notify_followers(&self, topic: &str, event: &Event) {
        for (_, follower) in self.followers.iter().filter(|(followed, _)| followed == topic) {
            // The last free slot is for a gap, so that a follower never takes the rest of a transaction for all of it.
            let event = match event {
                Event::Message(Received { topic, .. }) if follower.capacity() <= 1 => {
                    Event::Gap { topic: topic.clone(), from: String::new(), to: String::new() }
                }
                _ => event.clone(),
            };
            let _ = follower.try_send(event); // A full queue ends with a gap already.
        }
    }

    /// Appends an event with a payload of `bytes` to the queue that `Client::next` reads. Messages, gaps and errors
    /// count toward the queue's limits. While the application only uses listeners, those events are buffered for later
    /// listeners instead. If the client reads on for other readers, an overfull queue takes one gap for each topic.
    fn add(&mut self, mut event: Event, mut bytes: usize) {
        if counts_toward_limits(&event) {
            if self.listeners.is_buffering() {
                return self.listeners.buffer(event);
            }
            let is_end = matches!(event, Event::ChannelEnded { .. });
            if self.is_overfull() && self.keeps_readers_apart() && !is_end {
                let topic =
                    topic_of(&event).filter(|topic| !self.unread_topics.ends_with_gap(topic));
                let Some(topic) = topic.cloned() else { return };
                event = Event::Gap { topic, from: String::new(), to: String::new() };
                bytes = 0;
            }
            self.unread_topics.push(&event, self.confirmer.latest());
            self.counted_events += 1;
            self.bytes += bytes;
        }
        self.unread.push_back(Item { event, bytes, mark: None, is_stale: false });
        self.check_invariants();
    }

    /// Queues the event of a lost connection, unless the queue already ends with two unread connection events: a loss
    /// and a reconnect. Then the new event is dropped, so that a flapping connection cannot fill the queue. The
    /// reconnect is removed too, unless it reports a new session or user.
    fn queue_interrupted(&mut self, event: Event) {
        let mut newest =
            self.unread.iter_mut().rev().take_while(|item| !counts_toward_limits(&item.event));
        let Some((last, before)) = newest.next().zip(newest.next()) else {
            return self.add(event, 0);
        };
        if !matches!(last.event, Event::Expired { .. } | Event::UserChanged { .. }) {
            before.mark = last.mark.take().or_else(|| before.mark.take());
            self.unread.pop_back();
        }
    }

    /// Queues an `Event::Refused`, unless one is already queued after the last message.
    fn queue_refused(&mut self, event: Event) {
        let last = self.unread.iter().rev().map(|item| &item.event);
        let mut since = last.take_while(|event| !counts_toward_limits(event));
        let is_known = since.any(|event| matches!(event, Event::Refused { .. }));
        if !is_known {
            self.add(event, 0);
        }
    }

    /// Queues the event that reports a reconnect or a move to another node. It may merge with the previous one.
    fn queue_reconnected(&mut self, event: Event) {
        match self.unread.back_mut() {
            Some(Item { event: last @ Event::Expired { .. }, .. }) => {
                // One event is enough, and it names the newest session.
                if matches!(event, Event::Expired { .. }) {
                    *last = event;
                }
            }
            Some(Item { event: last @ (Event::Resumed { .. } | Event::Moved { .. }), .. })
                if matches!(event, Event::Moved { .. }) =>
            {
                *last = event;
            }
            _ => self.add(event, 0),
        }
    }

    fn make_mark_confirmable(&mut self, mark: ReceivedMark) {
        if mark.position.is_some() {
            self.position.clone_from(&mark.position);
        }
        self.confirmable_mark = Some(mark);
    }

    fn check_invariants(&self) {
        debug_assert_eq!(
            self.counted_events,
            self.unread.iter().filter(|item| counts_toward_limits(&item.event)).count()
        );
        debug_assert_eq!(self.bytes, self.unread.iter().map(|item| item.bytes).sum::<usize>());
    }
}

/// Returns whether an event counts toward the queue's limits. Events about the connection do not.
const fn counts_toward_limits(event: &Event) -> bool {
    matches!(
        event,
        Event::Message(_)
            | Event::Gap { .. }
            | Event::ChannelEnded { .. }
            | Event::ChannelError { .. }
            | Event::PushFailed { .. }
    )
}

/// An event that a client reports to its application.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A message.
    Message(Received),
    /// A fleeting message, such as a typing indicator. It has no id, and delivery is best-effort.
    Fleeting {
        /// The topic.
        topic: TopicName,
        /// The message.
        message: Message,
    },
    /// Messages of this topic that the session was to get may be gone, as when a limit was hit. The session
    /// continues after them. The missing messages lie between two positions, given as tokens. Those are empty if this
    /// client has dropped the messages: it has not called `next` in time, or has skipped a repeat with other data.
    Gap {
        /// The topic.
        topic: TopicName,
        /// The position up to which the session had all messages.
        from: String,
        /// The position at which it continues.
        to: String,
    },
    /// Who is in the topic of the client's path now: see
    /// [`ClientBuilder::presence`](super::ClientBuilder::presence). If the client
    /// [watches](super::ClientBuilder::watch) some people, the others are left out and not counted.
    Presence {
        /// The topic.
        topic: TopicName,
        /// How many people are there.
        count: usize,
        /// Who is there, or `None` if they are too many to be listed.
        people: Option<Vec<Person>>,
    },
    /// The client may not see who is in the topic of its path.
    PresenceRefused {
        /// The topic.
        topic: TopicName,
        /// A human-readable reason.
        reason: String,
    },
    /// The node has ended a [channel](super::Channel), because the client may no longer read it. It does not come back.
    ChannelEnded {
        /// The name by which the client has subscribed.
        channel: String,
        /// The reason that the node gave.
        reason: String,
    },
    /// The node has refused a channel's presence, or has not handled a push to it: [`PushFailed`](Self::PushFailed)
    /// then follows. The channel stays open.
    ChannelError {
        /// The name by which the client has subscribed.
        channel: String,
        /// The reason that the node gave.
        reason: String,
    },
    /// A push was acknowledged, and then a guard or the handler has refused it, or the handler has failed. The node
    /// does not try again.
    #[non_exhaustive]
    PushFailed {
        /// The channel that it was pushed to, or the path of the connection.
        topic: String,
        /// What was pushed. `None` if it has more than 64 KiB.
        message: Option<Message>,
        /// The reason that the node gave.
        reason: String,
        /// True if the handler has failed, so that pushing again may help. False for a refusal.
        is_temporary: bool,
    },
    /// The connection was lost, and the client is reconnecting. No message is lost yet.
    Interrupted {
        /// A human-readable reason.
        reason: String,
    },
    /// The nodes refuse this client's credentials, with 401 or 403, so it cannot reconnect. It retries with a
    /// backoff of up to 9 s, and reports no further refusal until it is connected. Close the client if its
    /// credentials will not be accepted again.
    Refused {
        /// The HTTP status.
        status: u16,
        /// A human-readable reason.
        reason: String,
    },
    /// The session continues on the same node.
    Resumed {
        /// The node.
        node: NodeId,
    },
    /// The session continues on another node.
    Moved {
        /// The node.
        node: NodeId,
    },
    /// The client was away for too long, and a new session began. Messages published in between may be lost.
    /// Pushes that were not acknowledged may be handled a second time.
    Expired {
        /// The new session.
        session: SessionId,
        /// The node that it is connected to.
        node: NodeId,
    },
    /// The client's credentials are those of another user now, and a new session began. What the user before had not
    /// sent or read is dropped, and the channels begin again, with their histories.
    UserChanged {
        /// The new session.
        session: SessionId,
        /// The node that it is connected to.
        node: NodeId,
    },
    /// The session has ended, and the client does not reconnect. This is the last event.
    Ended {
        /// The WebSocket close code: see [`CloseCode`](crate::CloseCode).
        code: u16,
        /// A human-readable reason.
        reason: String,
    },
}

/// A message that a client received.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Received {
    /// Its id, the same on every node and for every client.
    pub id: MessageId,
    /// The topic to which it was published. Messages to this session alone come from its private topic.
    pub topic: TopicName,
    /// The message itself.
    pub message: Message,
    /// Its place in the topic's history. Messages from different nodes can arrive in another order.
    pub order: Option<SortKey>,
}

impl Received {
    /// Reads a frame of a page of history. Returns `None` unless it is a message.
    pub(super) fn decode(frame: &str) -> Option<(Self, Option<NamedCause>)> {
        match FromNode::decode(frame) {
            Ok(Some(FromNode::Message { id, topic, cause, message, order, .. })) => {
                Some((Self { id, topic, message, order }, cause))
            }
            _ => None,
        }
    }
}

/// A person in a topic, as other clients see it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Person {
    /// The principal, if the application has authenticated the person.
    pub principal: Option<String>,
    /// An opaque id for a person without a principal. It is stable within a session.
    pub guest: Option<String>,
    /// The attributes that the application shares, by name, as JSON.
    pub attributes: BTreeMap<String, String>,
}

impl From<Shown> for Person {
    fn from(Shown { principal, guest, attributes }: Shown) -> Self {
        let attributes = attributes.into_iter().map(|(name, value)| (name, value.to_string()));
        Self { principal, guest, attributes: attributes.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{MessageId, NodeId, Seq, SessionId, TopicName};

    fn received(seq: u64) -> Received {
        let id = MessageId::new(NodeId::from_bits(1), Seq::new(seq));
        let topic = TopicName::parse("/chat").unwrap();
        Received { id, topic, message: "text".into(), order: None }
    }

    fn mark(connection: u64, number: u64) -> ReceivedMark {
        ReceivedMark { connection, number, position: Some(format!("p{number}")) }
    }

    fn interrupted() -> Event {
        Event::Interrupted { reason: String::new() }
    }

    fn resumed() -> Event {
        Event::Resumed { node: NodeId::from_bits(1) }
    }

    fn expired(session: u128) -> Event {
        Event::Expired { session: SessionId::from_bits(session), node: NodeId::from_bits(1) }
    }

    #[test]
    fn a_mark_is_passed_once_all_earlier_events_are_consumed() {
        let mut inbox = ReceiveQueue::new(false);
        inbox.handle_mark(mark(1, 1));
        assert_eq!(inbox.poll_confirmable_mark(1), Some(1), "there is nothing before it");
        inbox.handle_message(received(1), None);
        inbox.handle_mark(mark(1, 2));
        inbox.handle_message(received(2), None);
        assert_eq!(inbox.next(), Some(Event::Message(received(1))));
        assert_eq!(inbox.poll_confirmable_mark(1), None, "the application may still handle it");
        assert_eq!(inbox.next(), Some(Event::Message(received(2))));
        assert_eq!(inbox.poll_confirmable_mark(1), Some(2));
        inbox.handle_mark(mark(1, 3));
        assert_eq!(inbox.poll_confirmable_mark(1), None);
        assert_eq!(inbox.position(), Some("p2"));
        assert_eq!(inbox.next(), None);
        assert_eq!(inbox.poll_confirmable_mark(1), Some(3));
        assert_eq!(inbox.position(), Some("p3"));
    }

    #[test]
    fn a_mark_of_a_lost_connection_is_not_confirmed_but_its_position_counts() {
        let mut inbox = ReceiveQueue::new(false);
        inbox.handle_message(received(1), None);
        inbox.handle_mark(mark(1, 1));
        inbox.handle_event(interrupted());
        inbox.handle_event(resumed());
        inbox.handle_message(received(1), None);
        inbox.handle_mark(mark(2, 1));
        assert_eq!(inbox.next(), Some(Event::Message(received(1))));
        assert_eq!(inbox.next(), Some(interrupted()));
        assert_eq!(inbox.position(), Some("p1"));
        assert_eq!(inbox.poll_confirmable_mark(2), None);
        assert_eq!(inbox.next(), Some(resumed()));
        assert_eq!(inbox.poll_confirmable_mark(2), None);
        assert_eq!(inbox.next(), None, "the message came before");
        assert_eq!(inbox.poll_confirmable_mark(2), Some(1));
    }

    #[test]
    fn a_change_of_a_state_that_a_second_relay_publishes_is_a_duplicate() {
        let mut inbox = ReceiveQueue::new(false);
        let (follower, _changes) = mpsc::channel(1);
        inbox.followers.push(("/list".to_owned(), follower));
        let topic = TopicName::parse("/list").unwrap();
        let cause = Some(NamedCause { name: "key".to_owned(), keyed_at: Some(7) });
        let [first, second] =
            [1, 2].map(|node| MessageId::new(NodeId::from_bits(node), Seq::FIRST));
        let change = FromNode::Message {
            id: first,
            topic: topic.clone(),
            cause: cause.clone(),
            message: r#"{"version":1}"#.into(),
            ask: None,
            order: None,
            is_value: false,
        };
        inbox.route_frame(change, false);
        assert!(!inbox.seen.record(&topic, second, cause));
    }

    #[test]
    fn a_state_gets_a_gap_for_the_changes_that_do_not_fit_into_its_queue() {
        let mut inbox = ReceiveQueue::new(false);
        let (follower, mut changes) = mpsc::channel(2);
        inbox.followers.push(("/list".to_owned(), follower));
        let change = Event::Message(Received {
            id: MessageId::new(NodeId::from_bits(1), Seq::FIRST),
            topic: TopicName::parse("/list").unwrap(),
            message: r#"{"version":1}"#.into(),
            order: None,
        });
        for _ in 0..3 {
            inbox.notify_followers("/list", &change);
        }
        assert!(matches!(changes.try_recv(), Ok(Event::Message(_))));
        assert!(matches!(changes.try_recv(), Ok(Event::Gap { .. })));
    }

    #[test]
    fn repeated_reconnections_are_reported_once() {
        let mut inbox = ReceiveQueue::new(false);
        for connection in 1..10 {
            inbox.handle_event(interrupted());
            inbox.handle_event(resumed());
            inbox.handle_mark(mark(connection, 1));
        }
        inbox.handle_event(interrupted());
        inbox.handle_event(expired(1));
        for session in 2..10 {
            inbox.handle_event(interrupted());
            inbox.handle_event(expired(session));
            inbox.handle_event(interrupted());
            inbox.handle_event(resumed());
        }
        let told: Vec<_> = std::iter::from_fn(|| inbox.next()).collect();
        assert_eq!(told, [interrupted(), expired(9)]);
        assert_eq!(inbox.position(), Some("p1"));
    }

    #[test]
    fn repeated_moves_and_refusals_are_reported_once() {
        let mut inbox = ReceiveQueue::new(false);
        let moved = |node| Event::Moved { node: NodeId::from_bits(node) };
        let refused = || Event::Refused { status: 401, reason: String::new() };
        for node in 1..10 {
            inbox.handle_event(moved(node));
        }
        for _ in 1..10 {
            inbox.handle_event(interrupted());
            inbox.handle_event(refused());
            inbox.handle_event(resumed());
            inbox.handle_event(moved(2));
        }
        let told: Vec<_> = std::iter::from_fn(|| inbox.next()).collect();
        assert_eq!(told, [moved(9), interrupted(), refused(), moved(2)]);
    }

    #[test]
    fn the_inbox_is_full_at_its_limits_until_the_application_takes_an_event() {
        let mut inbox = ReceiveQueue::new(false);
        for seq in 0..ReceiveQueue::MAX_MESSAGES as u64 {
            assert!(!inbox.is_full());
            inbox.handle_message(received(seq), None);
        }
        assert!(inbox.is_full());
        inbox.next();
        assert!(!inbox.is_full());
        let message = vec![0; ReceiveQueue::MAX_BYTES].into();
        inbox.handle_message(Received { message, ..received(5_000) }, None);
        assert!(inbox.is_full());
    }

    #[test]
    fn a_push_only_client_drops_messages_and_confirms_marks_at_once() {
        let mut inbox = ReceiveQueue::new(true);
        inbox.handle_event(interrupted());
        inbox.handle_message(received(1), None);
        inbox.handle_mark(mark(1, 1));
        assert_eq!(inbox.poll_confirmable_mark(1), Some(1));
        assert_eq!(inbox.next(), Some(interrupted()));
        assert_eq!(inbox.next(), None);
    }
}
