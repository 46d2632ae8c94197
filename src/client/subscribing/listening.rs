//! [`Listener`]: the events of one name in one channel, with their types.
//!
//! A channel's `hold` is the handle of its subscription. It says whether that is still active, or why it was refused.

use std::fmt;

use serde::de::DeserializeOwned;

use super::Channel;
use crate::{
    client::{
        errors::ListenError,
        inbox::{Event, EventSelector, ListenerId, Next, Person, QueuedEvent},
    },
    id::{MessageId, SortKey},
    message::{
        JsonError, Refusal,
        event::{self, Named},
    },
};

impl Channel {
    /// Returns a listener for the events of one name: the requested history, then live events, changes and ephemeral
    /// ones.
    ///
    /// The first listener of a name also gets the events that have come since the subscription, unless
    /// [`Client::next`](crate::client::Client::next) has taken them. From then on, `next` gets no events of this name.
    /// After a listener is dropped, the next one continues where it has stopped.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{client::Client, live::Event};
    ///
    /// const SAID: Event<String> = Event::new("said");
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut said = client.subscribe("/chat/lobby").history(50).await?.on(SAID);
    /// loop {
    ///     println!("{}", said.next().await?.data);
    /// }
    /// # }
    /// ```
    pub fn on<T: DeserializeOwned>(&self, event: event::Event<T>) -> Listener<T> {
        Listener::new(self, EventSelector::Event(event.name()), read_event)
    }

    /// Asks who is in this channel, and returns a listener for the answer and for each change. A slow listener gets
    /// only the latest one. The channel must have `presence` on the server.
    pub fn on_presence(&self) -> Listener<Presence> {
        let listener = Listener::new(self, EventSelector::Presence, read_presence);
        if self.hold.is_active() {
            self.shared.command(|machine| machine.channels.ask_for_presence(&self.name));
        }
        listener
    }
}

/// The events of one name in one channel: see [`Channel::on`].
///
/// Read it or drop it. While over 1,024 events or 4 MiB wait here, the client reads from its node only for an answer
/// that it awaits. Beyond 16 times as much, the oldest events give way to a [gap](ListenError::Gap).
#[must_use = "events come from `next`"]
pub struct Listener<T> {
    channel: Channel,
    id: ListenerId,
    read: fn(QueuedEvent) -> Result<Heard<T>, ListenError>,
}

impl<T> Listener<T> {
    /// Registers a listener for the events of `channel` that match `selector`. `read` converts each into the listener's
    /// type.
    fn new(
        channel: &Channel,
        selector: EventSelector,
        read: fn(QueuedEvent) -> Result<Heard<T>, ListenError>,
    ) -> Self {
        let Channel { shared, name, hold } = channel;
        let id = shared.command(|machine| machine.inbox.listen(name, selector, hold));
        Self { channel: channel.clone(), id, read }
    }

    /// Waits for the next event. Once the channel has ended, the events that have arrived still come first.
    ///
    /// # Errors
    ///
    /// - [`ListenError::Gap`], [`ListenError::Json`]: the listener continues.
    /// - [`ListenError::Refused`], [`ListenError::Ended`]: no more events come.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready loses no event.
    pub async fn next(&mut self) -> Result<Heard<T>, ListenError> {
        let Channel { shared, name, hold } = &self.channel;
        let id = self.id;
        let next = shared.take(|machine| match machine.inbox.next_for(name, id) {
            Some(Next::Event(queued)) => Some(Ok(queued)),
            Some(Next::Lost) => Some(Err(ListenError::Gap)),
            None if hold.is_active() && !machine.is_ended() => None,
            None => {
                let refusal = hold.refusal().or_else(|| machine.dismissal.clone());
                Some(Err(refusal.map_or(ListenError::Ended, ListenError::Refused)))
            }
        });
        (self.read)(next.await?)
    }
}

impl<T> Drop for Listener<T> {
    fn drop(&mut self) {
        let Channel { shared, name, .. } = &self.channel;
        shared.command(|machine| machine.inbox.stop_listening(name, self.id));
    }
}

impl<T> fmt::Debug for Listener<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listener").field(&self.channel.name).finish()
    }
}

/// An event that a [`Listener`] has heard.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Heard<T> {
    /// What the server has emitted.
    pub data: T,
    /// The id of a stored event, which is the same for every client.
    pub id: Option<MessageId>,
    /// The place of a stored event in the channel's history. Events from different nodes can arrive in another order.
    pub order: Option<SortKey>,
    /// Who has sent an ephemeral event to the others, if the channel has presence.
    pub from: Option<Person>,
}

/// Who is in a channel: see [`Channel::on_presence`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Presence {
    /// How many people are there.
    pub count: usize,
    /// Who is there, or `None` if they are too many to be listed.
    pub people: Option<Vec<Person>>,
}

/// Deserializes the data of a named event for its listener. Any other event is a gap.
fn read_event<T: DeserializeOwned>(queued: QueuedEvent) -> Result<Heard<T>, ListenError> {
    let (id, order, message) = match queued.event {
        Event::Message(received) => (Some(received.id), received.order, received.message),
        Event::Fleeting { message, .. } => (None, None, message),
        _ => return Err(ListenError::Gap),
    };
    let Named { data, .. } =
        Named::from_event_message(&message).expect("a listener gets only named events");
    let data = serde_json::from_str(data.get());
    let data = data.map_err(|error| JsonError::Read { reason: error.to_string() })?;
    Ok(Heard { data, id, order, from: queued.sender })
}

/// Converts a presence event for its listener.
fn read_presence(queued: QueuedEvent) -> Result<Heard<Presence>, ListenError> {
    match queued.event {
        Event::Presence { count, people, .. } => {
            Ok(Heard { data: Presence { count, people }, id: None, order: None, from: None })
        }
        Event::PresenceRefused { reason, .. } => Err(ListenError::Refused(Refusal::new(reason))),
        _ => Err(ListenError::Gap),
    }
}
