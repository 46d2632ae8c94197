//! Queues the events of channels for their listeners, and keeps those that nobody has asked for yet.
//!
//! An event goes to the queues of its name. Without one, it waits for `Client::next` or for a later `on`. A client that
//! uses names and has never called `next` must not stall for such events, so it keeps only the newest of each channel.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use super::{Event, Item, Person, ReceiveQueue, is_counted};
use crate::{
    client::channels::Hold,
    id::TopicName,
    message::{Message, event::Named},
    proto::wire::channels::{OWN_USER, USERS},
};

/// By what factor a queue without a reader may exceed the limits of the inbox. It then loses its oldest event.
const KEPT: usize = 2;

/// The name under which news about channels and pushes is kept. No channel has it.
const NEWS: &str = "";

/// The queues of a client's listeners.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    /// By the names of their channels.
    slots: BTreeMap<String, Vec<Slot>>,
    /// What has no slot, while [`keeps`](Self::keeps) holds.
    kept: BTreeMap<String, Queue>,
    made: u64,
    /// True once the application has made a call, or has listened.
    pub(super) uses_names: bool,
    /// True once the application has called `Client::next`.
    has_polled: bool,
}

/// What a listener hears.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::client) enum EventSelector {
    Event(&'static str),
    Presence,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::client) struct ListenerId(u64);

#[derive(Debug)]
struct Slot {
    /// `None` once the listener is dropped. The next one continues there.
    listener: Option<ListenerId>,
    subject: EventSelector,
    hold: Hold,
    queue: Queue,
}

#[derive(Debug, Default)]
struct Queue {
    arrivals: VecDeque<QueuedEvent>,
    bytes: usize,
    /// True if events before these were dropped.
    has_lost: bool,
}

/// An event, and who has sent it if it is a fleeting one.
#[derive(Clone, Debug)]
pub(in crate::client) struct QueuedEvent {
    pub(in crate::client) event: Event,
    pub(in crate::client) sender: Option<Person>,
}

/// What comes next for a listener.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and nearly always large")]
pub(in crate::client) enum Next {
    Arrival(QueuedEvent),
    Lost,
}

impl ReceiveQueue {
    /// Notes that the application uses names, so it may never call `next`.
    pub(in crate::client) fn use_names(&mut self) {
        if !mem::replace(&mut self.listeners.uses_names, true) && self.listeners.keeps() {
            for event in self.extract(|item| is_counted(&item.event)) {
                self.listeners.keep(event);
            }
        }
    }

    /// Adds a listener. It begins with the events that have waited for it.
    pub(in crate::client) fn listen(
        &mut self,
        channel: &str,
        subject: EventSelector,
        hold: &Hold,
    ) -> ListenerId {
        self.use_names();
        self.listeners.made += 1;
        let id = ListenerId(self.listeners.made);
        let mut slots = self.listeners.slots.get_mut(channel).into_iter().flatten();
        let is_free = |slot: &&mut Slot| {
            slot.listener.is_none() && slot.subject == subject && slot.hold.is_same(hold)
        };
        if let Some(slot) = slots.find(is_free) {
            slot.listener = Some(id);
            return id;
        }
        let mut queue = Queue::default();
        if hold.is_active() {
            queue = self.take_waiting(channel, subject);
        }
        let slot = Slot { listener: Some(id), subject, hold: hold.clone(), queue };
        self.listeners.slots.entry(channel.to_owned()).or_default().push(slot);
        id
    }

    /// Removes a listener. The last one of a subject leaves its queue to the next.
    pub(in crate::client) fn stop_listening(&mut self, channel: &str, id: ListenerId) {
        let Some(slots) = self.listeners.slots.get_mut(channel) else { return };
        let Some(at) = slots.iter().position(|slot| slot.listener == Some(id)) else { return };
        let slot = slots.remove(at);
        if !slots
            .iter()
            .any(|other| other.subject == slot.subject && other.hold.is_same(&slot.hold))
        {
            slots.push(Slot { listener: None, ..slot });
        }
        self.listeners.sweep(channel);
    }

    pub(in crate::client) fn next_for(&mut self, channel: &str, id: ListenerId) -> Option<Next> {
        let slots = self.listeners.slots.get_mut(channel)?;
        let queue = &mut slots.iter_mut().find(|slot| slot.listener == Some(id))?.queue;
        if mem::take(&mut queue.has_lost) {
            return Some(Next::Lost);
        }
        queue.pop().map(Next::Arrival)
    }

    /// Forgets what was seen of a topic. Its messages may come again, so no later listener gets those that wait.
    pub(in crate::client) fn forget(&mut self, topic: &TopicName) {
        self.seen.forget(topic);
        let channel = name_of(topic);
        self.listeners.kept.remove(channel);
        for item in &mut self.waiting {
            item.is_stale |= channel_of(&item.event) == Some(channel);
        }
    }

    /// Frees what was kept for a channel that the session has left.
    pub(in crate::client) fn handle_left(&mut self, channel: &str) {
        self.listeners.sweep(channel);
        if self.listeners.keeps() {
            self.presence.retain(|event| channel_of(event) != Some(channel));
        }
    }

    /// Reports to the listeners of a channel's presence that the node has refused it.
    pub(in crate::client) fn refuse_presence(&mut self, topic: TopicName, reason: String) {
        self.listeners.offer(&Event::PresenceRefused { topic, reason }.into(), false);
    }

    /// Queues what was kept, when the application first calls `next`.
    pub(super) fn begin_polling(&mut self) {
        if mem::replace(&mut self.listeners.has_polled, true) {
            return;
        }
        let last = self.waiting.pop_back_if(|item| matches!(item.event, Event::Ended { .. }));
        // The news comes last, because it may end a channel.
        for queue in mem::take(&mut self.listeners.kept).into_values().rev() {
            let topic = queue.arrivals.iter().find_map(|arrival| topic_of(&arrival.event));
            if let Some(topic) = topic.filter(|_| queue.has_lost).cloned() {
                self.add(Event::Gap { topic, from: String::new(), to: String::new() }, 0);
            }
            for QueuedEvent { event, .. } in queue.arrivals {
                let bytes = bytes_of(&event);
                self.add(event, bytes);
            }
        }
        self.waiting.extend(last);
    }

    /// Passes the marks that only events about the connection hold back. Returns false if a message waits.
    pub(super) fn pass_idle_marks(&mut self) -> bool {
        if self.messages > 0 || self.handed.as_ref().is_some_and(|item| is_counted(&item.event)) {
            return false;
        }
        let items = self.handed.iter_mut().chain(&mut self.waiting);
        for mark in items.filter_map(|item| item.mark.take()).collect::<Vec<_>>() {
            self.pass(mark);
        }
        true
    }

    /// Takes the events that have come before their first listener. Gaps and presence stay for others too.
    fn take_waiting(&mut self, channel: &str, subject: EventSelector) -> Queue {
        let is_its = |event: &Event| {
            channel_of(event) == Some(channel) && subject.covers(event, named(event).as_ref())
        };
        let is_gap = |event: &Event| matches!(event, Event::Gap { .. });
        let kept = self.listeners.kept.get(channel);
        let has_lost = subject != EventSelector::Presence && kept.is_some_and(|kept| kept.has_lost);
        let mut queue = Queue { has_lost, ..Queue::default() };
        let waiting = self.waiting.iter().filter(|item| !item.is_stale).map(|item| &item.event);
        let kept = kept.iter().flat_map(|kept| &kept.arrivals).map(|arrival| &arrival.event);
        for event in kept.chain(waiting).chain(&self.presence).filter(|event| is_its(event)) {
            queue.push(event.clone().into(), Self::READ_AHEAD);
        }
        for arrival in self.fleeting.iter().filter(|arrival| is_its(&arrival.event)) {
            queue.push(arrival.clone(), Self::READ_AHEAD);
        }
        let is_taken = |event: &Event| is_its(event) && !is_gap(event);
        self.fleeting.retain(|arrival| !is_taken(&arrival.event));
        self.extract(|item| !item.is_stale && is_taken(&item.event));
        if let Some(kept) = self.listeners.kept.get_mut(channel) {
            kept.arrivals.retain(|arrival| !is_taken(&arrival.event));
            kept.bytes = kept.arrivals.iter().map(|arrival| bytes_of(&arrival.event)).sum();
        }
        queue
    }

    /// Removes counted items from the queue of `next`. Their marks move to the item before.
    fn extract(&mut self, is_meant: impl Fn(&Item) -> bool) -> Vec<Event> {
        let mut events = Vec::new();
        for item in mem::take(&mut self.waiting) {
            if !is_meant(&item) {
                self.waiting.push_back(item);
                continue;
            }
            self.messages -= 1;
            self.bytes -= item.bytes;
            match (item.mark, self.waiting.back_mut().or(self.handed.as_mut())) {
                (Some(mark), Some(before)) => before.mark = Some(mark),
                (Some(mark), None) => self.pass(mark),
                (None, _) => {}
            }
            events.extend(Some(item.event).filter(|_| !item.is_stale));
        }
        self.pass_idle_marks();
        self.check();
        events
    }
}

impl Listeners {
    /// Passes an event to the queues that want it, and returns whether there is one. Shared states want no history.
    pub(super) fn offer(&mut self, arrival: &QueuedEvent, is_history: bool) -> bool {
        let event = &arrival.event;
        let slots = channel_of(event).and_then(|channel| self.slots.get_mut(channel));
        let Some(slots) = slots else { return false };
        let named = named(event);
        let mut is_taken = false;
        for Slot { listener, subject, hold, queue } in slots {
            let is_wanted = hold.is_active() && subject.covers(event, named.as_ref());
            if !is_wanted || is_history && hold.is_of_state() {
                continue;
            }
            if *subject == EventSelector::Presence {
                *queue = Queue::default();
            }
            let factor = if listener.is_some() { ReceiveQueue::READ_AHEAD } else { KEPT };
            queue.push(arrival.clone(), factor);
            is_taken = true;
        }
        is_taken
    }

    /// Keeps a counted event that has no listener.
    pub(super) fn keep(&mut self, event: Event) {
        let channel = channel_of(&event).unwrap_or(NEWS).to_owned();
        self.kept.entry(channel).or_default().push(event.into(), KEPT);
    }

    /// Drops the events of the user before. Each listener gets a gap.
    pub(super) fn clear(&mut self) {
        self.kept.clear();
        for slot in self.slots.values_mut().flatten() {
            slot.queue =
                Queue { has_lost: slot.subject != EventSelector::Presence, ..Queue::default() };
        }
    }

    /// Returns whether events without a listener are kept here, instead of waiting for `next`.
    pub(super) const fn keeps(&self) -> bool {
        self.uses_names && !self.has_polled
    }

    /// Returns whether the client should wait for a listener.
    pub(super) fn is_full(&self) -> bool {
        let is_read = |slot: &&Slot| slot.listener.is_some() && slot.hold.is_active();
        self.slots.values().flatten().filter(is_read).any(|slot| slot.queue.exceeds(1))
    }

    /// Removes the queues that nobody can read any more.
    fn sweep(&mut self, channel: &str) {
        if let Some(slots) = self.slots.get_mut(channel) {
            slots.retain(|slot| slot.listener.is_some() || slot.hold.is_active());
            if slots.is_empty() {
                self.slots.remove(channel);
            }
        }
    }
}

impl EventSelector {
    fn covers(self, event: &Event, named: Option<&Named<'_>>) -> bool {
        match (self, event) {
            (Self::Event(_), Event::Gap { .. })
            | (Self::Presence, Event::Presence { .. } | Event::PresenceRefused { .. }) => true,
            (Self::Event(name), _) => named.is_some_and(|named| named.name == name),
            (Self::Presence, _) => false,
        }
    }
}

impl Queue {
    /// Adds an event, and drops the oldest ones beyond `factor` times the limits of the inbox.
    fn push(&mut self, arrival: QueuedEvent, factor: usize) {
        let is_fleeting = |arrival: &QueuedEvent| matches!(arrival.event, Event::Fleeting { .. });
        if is_fleeting(&arrival)
            && self.arrivals.len() >= ReceiveQueue::MAX_FLEETING
            && let Some(oldest) = self.arrivals.iter().position(is_fleeting)
        {
            self.arrivals.remove(oldest);
        }
        self.bytes += bytes_of(&arrival.event);
        self.arrivals.push_back(arrival);
        while self.exceeds(factor) {
            self.pop();
            self.has_lost = true;
        }
    }

    fn pop(&mut self) -> Option<QueuedEvent> {
        let arrival = self.arrivals.pop_front()?;
        self.bytes -= bytes_of(&arrival.event);
        Some(arrival)
    }

    fn exceeds(&self, factor: usize) -> bool {
        self.arrivals.len() > factor * ReceiveQueue::MAX_MESSAGES
            || self.bytes > factor * ReceiveQueue::MAX_BYTES
    }
}

impl From<Event> for QueuedEvent {
    fn from(event: Event) -> Self {
        Self { event, sender: None }
    }
}

fn named(event: &Event) -> Option<Named<'_>> {
    match event {
        Event::Message(received) => Named::of_event(&received.message),
        Event::Fleeting { message, .. } => Named::of_event(message),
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

const fn topic_of(event: &Event) -> Option<&TopicName> {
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
