//! Queues the events of channels for their listeners, and keeps those that nobody has asked for yet.
//!
//! An event goes to the queues of its name. Without one, it waits for `Client::next` or for a later `on`. A client that
//! uses names and has never called `next` must not stall for such events, so it keeps only the newest of each channel.
//!
//! A [`Hold`] is the handle of one subscription to a channel. It is active until it is released or the channel ends.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use super::{
    Event, Item, Person, ReceiveQueue, Received,
    confirmer::{Backlog, LastMark},
    counts_toward_limits,
};
use crate::{
    client::{OlderMessages, channels::Hold},
    id::TopicName,
    message::{Message, event::Named},
    proto::wire::channels::{OWN_USER, USERS},
};

/// By what factor a queue without a reader may exceed the limits of the inbox. It then loses its oldest event.
const BUFFER_FACTOR: usize = 2;

/// For how many ended channels the events without a listener are kept. Beyond that, the oldest channel loses them.
const MAX_ENDED: usize = 8;

/// The name under which news about channels and pushes is kept. No channel has it.
const NEWS: &str = "";

/// The queues of a client's listeners.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    /// The listeners' queues, by channel name.
    by_channel: BTreeMap<String, Vec<ListenerEntry>>,
    /// The events that have no listener, by channel, while [`is_buffering`](Self::is_buffering) is true.
    buffered: BTreeMap<String, Queue>,
    /// The events that had no listener when the node ended their channel.
    ended: VecDeque<(String, Queue)>,
    /// The last value of each channel that keeps one. The node sends it only for the first subscription.
    values: BTreeMap<String, Event>,
    last_id: u64,
    /// True once the application has made a call, or has listened.
    pub(super) routes_by_event_name: bool,
    /// True once the application has called `Client::next`.
    pub(super) has_polled: bool,
}

/// The events that a listener receives.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::client) enum EventSelector {
    Event(&'static str),
    /// All stored messages, whether they are events or not.
    Messages,
    Presence,
}

/// How an event has reached the client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Arrival {
    Live,
    /// In a page of older messages.
    History,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::client) struct ListenerId(u64);

#[derive(Debug)]
struct ListenerEntry {
    /// `None` once the listener is dropped. The next one continues there.
    listener: Option<ListenerId>,
    selector: EventSelector,
    hold: Hold,
    queue: Queue,
    /// Where the history ends that the listener must fetch before it reads the queue.
    history_end: Option<String>,
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<QueuedEvent>,
    bytes: usize,
    /// True if events before these were dropped.
    has_dropped_events: bool,
}

/// An event, and who has sent it if it is a fleeting one.
#[derive(Clone, Debug)]
pub(in crate::client) struct QueuedEvent {
    pub(in crate::client) event: Event,
    pub(in crate::client) sender: Option<Person>,
    pub(super) after: LastMark,
}

/// What comes next for a listener.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and nearly always large")]
pub(in crate::client) enum Next {
    Event(QueuedEvent),
    Lost,
}

impl ReceiveQueue {
    /// Records that the application uses calls or listeners, so it may never call `next`. Unless it has called `next`
    /// already, moves the queued messages to the listeners' buffers.
    pub(in crate::client) fn start_routing_by_event_name(&mut self) {
        if !mem::replace(&mut self.listeners.routes_by_event_name, true)
            && self.listeners.is_buffering()
        {
            for event in self.extract(|item| counts_toward_limits(&item.event)) {
                // The events of an ended channel are set aside already.
                if let Event::ChannelEnded { channel, .. } = &event {
                    self.listeners.buffered.remove(channel);
                }
                self.listeners.buffer(event);
            }
        }
    }

    /// Adds a listener for the events of `channel` that match `selector`, and returns its id. It inherits the queue
    /// that a removed listener of the same selector and subscription (`hold`) has left. Otherwise it starts with the
    /// matching events that have already arrived, and must fetch the history before `history_end`, if that is given.
    pub(in crate::client) fn listen(
        &mut self,
        channel: &str,
        selector: EventSelector,
        hold: &Hold,
        history_end: Option<String>,
    ) -> ListenerId {
        self.start_routing_by_event_name();
        self.listeners.last_id += 1;
        let id = ListenerId(self.listeners.last_id);
        let mut entries = self.listeners.by_channel.get_mut(channel).into_iter().flatten();
        let is_free = |entry: &&mut ListenerEntry| {
            entry.listener.is_none() && entry.selector == selector && entry.hold.is_same(hold)
        };
        if let Some(entry) = entries.find(is_free) {
            entry.listener = Some(id);
            return id;
        }
        let mut queue = Queue::default();
        if hold.is_active() {
            queue = self.take_earlier_events(channel, selector);
            if let Some(value) = self.listeners.values.get(channel).filter(|_| !hold.is_first)
                && selector.is_match(value, named(value).as_ref())
                && queue.events.iter().all(|queued| queued.event != *value)
            {
                queue.push(value.clone().into(), Self::READ_AHEAD);
            }
        } else if !hold.is_released() {
            queue = self.listeners.take_last_events(channel, selector);
        }
        let hold = hold.clone();
        let entry = ListenerEntry { listener: Some(id), selector, hold, queue, history_end };
        self.listeners.by_channel.entry(channel.to_owned()).or_default().push(entry);
        id
    }

    /// Queues a new message from a page of history.
    pub(in crate::client) fn queue_from_history(&mut self, received: Received) {
        self.queue(received, Arrival::History);
    }

    /// Returns where the history ends that a listener has yet to fetch.
    pub(in crate::client) fn history_end(&self, channel: &str, id: ListenerId) -> Option<String> {
        let entries = self.listeners.by_channel.get(channel)?;
        entries.iter().find(|entry| entry.listener == Some(id))?.history_end.clone()
    }

    /// Puts a listener's fetched history before its queue. Unless that is whole, the listener begins with a gap.
    pub(in crate::client) fn prepend_history(
        &mut self,
        channel: &str,
        id: ListenerId,
        page: Option<OlderMessages>,
    ) {
        let mut entries = self.listeners.by_channel.get_mut(channel).into_iter().flatten();
        let Some(entry) = entries.find(|entry| entry.listener == Some(id)) else { return };
        if entry.history_end.take().is_none() {
            return; // The user has changed meanwhile.
        }
        let queue = &mut entry.queue;
        queue.has_dropped_events |= page.as_ref().is_none_or(|page| page.has_gap);
        for event in page.into_iter().flat_map(|page| page.messages).rev().map(Event::Message) {
            let is_new = queue.events.iter().all(|queued| queued.event != event);
            if is_new && entry.selector.is_match(&event, named(&event).as_ref()) {
                queue.bytes += bytes_of(&event);
                queue.events.push_front(event.into());
            }
        }
    }

    /// Removes a listener. The last listener with a selector leaves its queue for the next one with that selector.
    pub(in crate::client) fn stop_listening(&mut self, channel: &str, id: ListenerId) {
        let Some(entries) = self.listeners.by_channel.get_mut(channel) else { return };
        let Some(at) = entries.iter().position(|entry| entry.listener == Some(id)) else { return };
        let entry = entries.remove(at);
        if !entries
            .iter()
            .any(|other| other.selector == entry.selector && other.hold.is_same(&entry.hold))
        {
            entries.push(ListenerEntry { listener: None, ..entry });
        }
        self.listeners.remove_unreadable(channel);
    }

    /// Takes the next event from a listener's queue. Reports first if the queue has lost events.
    pub(in crate::client) fn next_for(&mut self, channel: &str, id: ListenerId) -> Option<Next> {
        let entries = self.listeners.by_channel.get_mut(channel)?;
        let queue = &mut entries.iter_mut().find(|entry| entry.listener == Some(id))?.queue;
        if mem::take(&mut queue.has_dropped_events) {
            return Some(Next::Lost);
        }
        queue.pop().map(Next::Event)
    }

    /// Resets duplicate detection for a topic. Its messages may arrive again, so no later listener gets the queued
    /// ones.
    pub(in crate::client) fn forget(&mut self, topic: &TopicName) {
        self.seen.forget(topic);
        let channel = name_of(topic);
        self.listeners.buffered.remove(channel);
        self.listeners.values.remove(channel);
        for item in &mut self.unread {
            item.is_stale |= channel_of(&item.event) == Some(channel);
        }
    }

    /// Sets the unread events of a channel aside as the node ends it, so that a later listener gets them before the end.
    pub(super) fn keep_last_events(&mut self, channel: &str) {
        let Listeners { by_channel, buffered, ended, .. } = &mut self.listeners;
        let mut last = buffered.remove(channel).unwrap_or_default();
        for item in &self.unread {
            if !item.is_stale && channel_of(&item.event) == Some(channel) {
                last.push(item.event.clone().into(), BUFFER_FACTOR);
            }
        }
        if let Some(entries) = by_channel.get_mut(channel) {
            for dropped in entries.extract_if(.., |entry| entry.listener.is_none()) {
                last.has_dropped_events |= dropped.queue.has_dropped_events;
                for queued in dropped.queue.events.into_iter().filter(QueuedEvent::is_stored) {
                    last.push(queued, BUFFER_FACTOR);
                }
            }
        }
        ended.retain(|(name, _)| name != channel);
        if !last.events.is_empty() {
            ended.truncate(MAX_ENDED - 1);
            ended.push_front((channel.to_owned(), last));
        }
    }

    /// Frees what was kept for a channel that the session has left.
    pub(in crate::client) fn handle_left(&mut self, channel: &str) {
        self.listeners.remove_unreadable(channel);
        if self.listeners.is_buffering() {
            self.presence.retain(|event| channel_of(event) != Some(channel));
        }
    }

    /// Reports to the listeners of a channel's presence that the node has refused it.
    pub(in crate::client) fn refuse_presence(&mut self, topic: TopicName, reason: String) {
        self.listeners.try_deliver(&Event::PresenceRefused { topic, reason }.into(), Arrival::Live);
    }

    /// Moves the buffered events to the queue of `next`, when the application first calls `next`.
    ///
    /// A buffer that has overflowed begins with a gap. An `Event::Ended` stays at the end of the queue.
    pub(super) fn flush_buffers_on_first_next(&mut self) {
        if mem::replace(&mut self.listeners.has_polled, true) {
            return;
        }
        let last = self.unread.pop_back_if(|item| matches!(item.event, Event::Ended { .. }));
        let mut queues = Vec::new();
        if self.listeners.routes_by_event_name {
            queues.extend(self.listeners.ended.drain(..).map(|(_, queue)| queue));
        }
        // Reports about channels and pushes (`NEWS`) sort first. They must come last, because they may end a channel.
        queues.extend(mem::take(&mut self.listeners.buffered).into_values().rev());
        for queue in queues {
            let topic = queue.events.iter().find_map(|queued| topic_of(&queued.event));
            if let Some(topic) = topic.filter(|_| queue.has_dropped_events).cloned() {
                self.add(Event::Gap { topic, from: String::new(), to: String::new() }, 0);
            }
            for QueuedEvent { event, .. } in queue.events {
                let bytes = bytes_of(&event);
                self.add(event, bytes);
            }
        }
        self.unread.extend(last);
    }

    /// Makes all queued marks (the node's checkpoints) ready to be confirmed, if only events about the connection are
    /// unconsumed. Returns false and does nothing if a message, gap or error is still unconsumed.
    pub(super) fn try_release_idle_marks(&mut self) -> bool {
        if self.counted_events > 0
            || self.last_returned.as_ref().is_some_and(|item| counts_toward_limits(&item.event))
        {
            return false;
        }
        let items = self.last_returned.iter_mut().chain(&mut self.unread);
        for mark in items.filter_map(|item| item.mark.take()).collect::<Vec<_>>() {
            self.make_mark_confirmable(mark);
        }
        true
    }

    /// Builds a new listener's queue from the events that arrived before it. Gaps and presence are copied, so that
    /// other readers get them too.
    fn take_earlier_events(&mut self, channel: &str, selector: EventSelector) -> Queue {
        let is_for_listener = |event: &Event| {
            channel_of(event) == Some(channel) && selector.is_match(event, named(event).as_ref())
        };
        let is_gap = |event: &Event| matches!(event, Event::Gap { .. });
        let buffered = self.listeners.buffered.get(channel);
        let has_dropped_events = selector != EventSelector::Presence
            && buffered.is_some_and(|buffered| buffered.has_dropped_events);
        let mut queue = Queue { has_dropped_events, ..Queue::default() };
        let waiting = self.unread.iter().filter(|item| !item.is_stale).map(|item| &item.event);
        let buffered =
            buffered.iter().flat_map(|buffered| &buffered.events).map(|queued| &queued.event);
        for event in
            buffered.chain(waiting).chain(&self.presence).filter(|event| is_for_listener(event))
        {
            queue.push(event.clone().into(), Self::READ_AHEAD);
        }
        for queued in self.fleeting.iter().filter(|queued| is_for_listener(&queued.event)) {
            queue.push(queued.clone(), Self::READ_AHEAD);
        }
        let is_taken = |event: &Event| is_for_listener(event) && !is_gap(event);
        self.fleeting.retain(|queued| !is_taken(&queued.event));
        self.extract(|item| !item.is_stale && is_taken(&item.event));
        if let Some(buffered) = self.listeners.buffered.get_mut(channel) {
            buffered.events.retain(|queued| !is_taken(&queued.event));
            buffered.bytes = buffered.events.iter().map(|queued| bytes_of(&queued.event)).sum();
        }
        queue
    }

    /// Removes the selected items from the queue that `Client::next` reads, and returns their events, except those of
    /// an earlier subscription. Only items that count toward the queue's limits may be selected.
    ///
    /// A removed item's mark (a checkpoint to confirm to the node) moves to the item before it. If there is none, the
    /// mark is ready to be confirmed.
    fn extract(&mut self, is_selected: impl Fn(&Item) -> bool) -> Vec<Event> {
        let mut events = Vec::new();
        for item in mem::take(&mut self.unread) {
            if !is_selected(&item) {
                self.unread.push_back(item);
                continue;
            }
            self.counted_events -= 1;
            self.bytes -= item.bytes;
            match (item.mark, self.unread.back_mut().or(self.last_returned.as_mut())) {
                (Some(mark), Some(before)) => before.mark = Some(mark),
                (Some(mark), None) => self.make_mark_confirmable(mark),
                (None, _) => {}
            }
            events.extend((!item.is_stale).then_some(item.event));
        }
        self.unread_topics.rebuild(self.unread.iter().map(|item| &item.event));
        self.try_release_idle_marks();
        self.check_invariants();
        events
    }
}

impl Listeners {
    /// Adds an event to each listener's queue that matches it. Returns false if none does. The listeners of shared
    /// states get no history.
    ///
    /// A presence listener keeps only the latest event. `factor` multiplies the queue's size limits, and depends on
    /// whether a listener currently reads the queue.
    pub(super) fn try_deliver(&mut self, queued: &QueuedEvent, arrival: Arrival) -> bool {
        let event = &queued.event;
        let entries = channel_of(event).and_then(|channel| self.by_channel.get_mut(channel));
        let Some(entries) = entries else { return false };
        let named = named(event);
        let mut is_taken = false;
        for ListenerEntry { listener, selector, hold, queue, .. } in entries {
            let is_wanted = hold.is_active() && selector.is_match(event, named.as_ref());
            if !is_wanted || arrival == Arrival::History && hold.is_of_state() {
                continue;
            }
            if *selector == EventSelector::Presence {
                *queue = Queue::default();
            }
            let factor = if listener.is_some() { ReceiveQueue::READ_AHEAD } else { BUFFER_FACTOR };
            queue.push(queued.clone(), factor);
            is_taken = true;
        }
        is_taken
    }

    /// Keeps a channel's last value for its later subscribers.
    pub(super) fn keep_value(&mut self, value: Received) {
        self.values.insert(name_of(&value.topic).to_owned(), Event::Message(value));
    }

    /// Buffers a counted event that has no listener.
    pub(super) fn buffer(&mut self, event: Event) {
        let channel = channel_of(&event).unwrap_or(NEWS).to_owned();
        self.buffered.entry(channel).or_default().push(event.into(), BUFFER_FACTOR);
    }

    /// Drops the events of the user before. Each listener gets a gap.
    pub(super) fn clear(&mut self) {
        self.buffered.clear();
        self.ended.clear();
        self.values.clear();
        for entry in self.by_channel.values_mut().flatten() {
            entry.history_end = None;
            entry.queue = Queue {
                has_dropped_events: entry.selector != EventSelector::Presence,
                ..Queue::default()
            };
        }
    }

    /// Returns whether events without a listener are buffered here, instead of waiting for `next`.
    pub(super) const fn is_buffering(&self) -> bool {
        self.routes_by_event_name && !self.has_polled
    }

    /// Returns whether a listener's queue is over its limit, so that the client should stop reading.
    pub(super) fn is_full(&self) -> bool {
        self.read_queues().any(|queue| queue.is_over_limit(1))
    }

    /// Returns the backlog of each listener that has one.
    pub(super) fn backlogs(&self) -> impl Iterator<Item = (&TopicName, Backlog)> {
        self.read_queues().filter_map(|queue| {
            let first = queue.events.iter().find(|queued| queued.is_stored())?;
            let oldest = if queue.has_dropped_events { LastMark::default() } else { first.after };
            let fill = ReceiveQueue::fill(queue.events.len(), queue.bytes);
            Some((topic_of(&first.event)?, Backlog { oldest, fill }))
        })
    }

    pub(super) fn has_reader(&self, topic: &TopicName) -> bool {
        self.by_channel.get(name_of(topic)).into_iter().flatten().any(ListenerEntry::is_read)
    }

    fn read_queues(&self) -> impl Iterator<Item = &Queue> {
        self.by_channel.values().flatten().filter(|entry| entry.is_read()).map(|entry| &entry.queue)
    }

    /// Builds the queue of a listener whose channel the node has ended. Gaps are copied.
    fn take_last_events(&mut self, channel: &str, selector: EventSelector) -> Queue {
        let mut queue = Queue::default();
        let Some((_, last)) = self.ended.iter_mut().find(|(name, _)| name == channel) else {
            return queue;
        };
        queue.has_dropped_events = last.has_dropped_events && selector != EventSelector::Presence;
        last.bytes = 0;
        for queued in mem::take(&mut last.events) {
            let is_match = selector.is_match(&queued.event, named(&queued.event).as_ref());
            if is_match {
                queue.push(queued.clone(), BUFFER_FACTOR);
            }
            if !is_match || matches!(queued.event, Event::Gap { .. }) {
                last.push(queued, BUFFER_FACTOR);
            }
        }
        queue
    }

    /// Removes the queues that nobody can read any more.
    fn remove_unreadable(&mut self, channel: &str) {
        if let Some(entries) = self.by_channel.get_mut(channel) {
            entries.retain(|entry| entry.listener.is_some() || entry.hold.is_active());
            if entries.is_empty() {
                self.by_channel.remove(channel);
            }
        }
    }
}

impl ListenerEntry {
    /// Returns whether both the listener and its channel still exist.
    fn is_read(&self) -> bool {
        self.listener.is_some() && self.hold.is_active()
    }
}

impl EventSelector {
    /// Returns whether a listener with this selector receives `event`, whose parsed name is in `named`.
    fn is_match(self, event: &Event, named: Option<&Named<'_>>) -> bool {
        match (self, event) {
            (Self::Event(_), Event::Gap { .. })
            | (Self::Messages, Event::Gap { .. } | Event::Message(_))
            | (Self::Presence, Event::Presence { .. } | Event::PresenceRefused { .. }) => true,
            (Self::Event(name), _) => named.is_some_and(|named| named.form(name).is_some()),
            (Self::Messages | Self::Presence, _) => false,
        }
    }
}

impl Queue {
    /// Adds an event, and drops the oldest ones beyond `factor` times the limits of the inbox.
    ///
    /// Fleeting messages have a lower limit: once `MAX_FLEETING` events are queued, a new one replaces the oldest
    /// fleeting one, which does not count as a loss.
    fn push(&mut self, queued: QueuedEvent, factor: usize) {
        let is_fleeting = |queued: &QueuedEvent| matches!(queued.event, Event::Fleeting { .. });
        if is_fleeting(&queued)
            && self.events.len() >= ReceiveQueue::MAX_FLEETING
            && let Some(oldest) = self.events.iter().position(is_fleeting)
        {
            self.events.remove(oldest);
        }
        self.bytes += bytes_of(&queued.event);
        self.events.push_back(queued);
        while self.is_over_limit(factor) {
            self.pop();
            self.has_dropped_events = true;
        }
    }

    fn pop(&mut self) -> Option<QueuedEvent> {
        let queued = self.events.pop_front()?;
        self.bytes -= bytes_of(&queued.event);
        Some(queued)
    }

    fn is_over_limit(&self, factor: usize) -> bool {
        self.events.len() > factor * ReceiveQueue::MAX_MESSAGES
            || self.bytes > factor * ReceiveQueue::MAX_BYTES
    }
}

impl QueuedEvent {
    /// Returns whether marks cover this event.
    const fn is_stored(&self) -> bool {
        matches!(self.event, Event::Message(_) | Event::Gap { .. })
    }
}

impl From<Event> for QueuedEvent {
    fn from(event: Event) -> Self {
        Self { event, sender: None, after: LastMark::default() }
    }
}

fn named(event: &Event) -> Option<Named<'_>> {
    match event {
        Event::Message(received) => Named::from_event_message(&received.message),
        Event::Fleeting { message, .. } => Named::from_event_message(message),
        _ => None,
    }
}

fn bytes_of(event: &Event) -> usize {
    match event {
        Event::Message(received) => received.message.len(),
        Event::PushFailed { message, .. } => message.as_ref().map_or(0, Message::len),
        _ => 0,
    }
}

pub(super) const fn topic_of(event: &Event) -> Option<&TopicName> {
    match event {
        Event::Message(received) => Some(&received.topic),
        Event::Fleeting { topic, .. }
        | Event::Gap { topic, .. }
        | Event::Presence { topic, .. }
        | Event::PresenceRefused { topic, .. } => Some(topic),
        _ => None,
    }
}

fn channel_of(event: &Event) -> Option<&str> {
    topic_of(event).map(name_of)
}

/// Returns the name by which a client subscribes to a topic.
fn name_of(topic: &TopicName) -> &str {
    if topic.starts_with(USERS) { OWN_USER } else { topic.as_str() }
}
