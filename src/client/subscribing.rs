//! The calls with which an application subscribes to channels, calls their handlers, and listens to their events.
//!
//! The *permit* is the right to queue the next push or call, and keeps them in order.
//!
//! A channel's `hold` is the handle of its subscription. It says whether that is still active, or why it was refused.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    channels::{ENDED, Hold, Holder},
    errors::{CallError, ListenError, PushError, SubscribeError},
    handle::Client,
    inbox::{Event, EventSelector, ListenerId, Next, Person, QueuedEvent, Received},
    outbox::Acknowledgement,
    permits::QueuePermit,
    shared::{InNewSession, Shared, check_length},
};
use crate::{
    id::{MessageId, SortKey, TopicName},
    message::{
        AnswerError, JsonError, Message, Refusal,
        event::{self, Named},
        refusal::code,
    },
    proto::wire::channels::Envelope,
};

impl Client {
    /// Subscribes to a channel, such as `/project/7`. `@me` is the channel of the client's own user.
    ///
    /// [`Channel::on`] hears its events. Other messages come from [`next`](Self::next), with their topic. The channel
    /// comes back by itself after a lost connection and after an expired session: with what it has missed, or with a
    /// [gap](super::Event::Gap). Any number of channels and [states](Self::shared_state) may hold one topic. The listeners
    /// of each channel get the history that it asks for, but `next` gets each message once.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: exosphere::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let project = client.subscribe("/project/7").history(50).await?;
    /// let number: u64 = project.call("comment", "Looks good").await?;
    /// println!("this is comment {number}");
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "join", alias = "channel")]
    pub fn subscribe(&self, topic: impl Into<String>) -> Subscribe {
        Subscribe {
            shared: Arc::clone(&self.shared),
            name: topic.into(),
            history: 0,
            presence: false,
        }
    }
}

/// A subscription that begins once it is awaited: see [`Client::subscribe`]. It fails with a [`SubscribeError`].
/// Dropping its future gives the channel up.
#[must_use = "nothing is subscribed until this is awaited"]
pub struct Subscribe {
    shared: Arc<Shared>,
    name: String,
    history: usize,
    presence: bool,
}

impl Subscribe {
    /// Asks for this many of the topic's older messages, at most 1,000. They come before the live ones, without a
    /// gap and without a duplicate.
    pub const fn history(mut self, messages: usize) -> Self {
        self.history = messages;
        self
    }

    /// Asks for [who is present](super::Event::Presence), if the topic's route shares that.
    pub const fn presence(mut self) -> Self {
        self.presence = true;
        self
    }
}

impl IntoFuture for Subscribe {
    type Output = Result<Channel, SubscribeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { shared, name, history, presence } = self;
        Box::pin(Channel::open(shared, name, Holder::Subscriber { history, presence }))
    }
}

impl fmt::Debug for Subscribe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscribe").field(&self.name).finish()
    }
}

/// A channel of a [`Client`]: it [calls](Self::call) handlers, and [hears](Self::on) events. Cheap to clone.
/// Dropping it does not unsubscribe.
///
/// If a deploy takes an open channel away, its calls fail, and its listeners wait for a node that has it.
#[derive(Clone)]
pub struct Channel {
    pub(super) shared: Arc<Shared>,
    pub(super) name: String,
    pub(super) hold: Hold,
    key: Option<Arc<str>>,
}

impl Channel {
    /// Validates the name, subscribes, and waits for the node's answer.
    pub(super) async fn open(
        shared: Arc<Shared>,
        name: String,
        holder: Holder,
    ) -> Result<Self, SubscribeError> {
        TopicName::parse(&name)
            .map_err(|error| SubscribeError::Refused { reason: error.to_string() })?;
        let hold = shared.subscribe(&name, holder).await?;
        Ok(Self { shared, name, hold, key: None })
    }

    /// Does the same as [`Client::push`], in order with all raw pushes and questions. After a renewal, it
    /// waits until the node has said whether a read-only channel has become writable. Later calls wait behind it.
    ///
    /// # Errors
    ///
    /// As for [`Client::push`]. [`PushError::Refused`] if the client may only read the channel, or it has ended.
    ///
    /// # Cancel safety
    ///
    /// As for [`Client::push`].
    pub async fn push(&self, message: impl Into<Message>) -> Result<Acknowledgement, PushError> {
        let message = message.into();
        let permit = self.acquire_permit().await?;
        let envelope = self.envelope(message).map_err(|reason| PushError::Refused { reason })?;
        self.shared.push(permit, envelope).await
    }

    /// Does the same as [`Client::push_fleeting`].
    ///
    /// # Errors
    ///
    /// As for [`push`](Self::push).
    pub fn push_fleeting(&self, message: impl Into<Message>) -> Result<(), PushError> {
        let envelope =
            self.envelope(message.into()).map_err(|reason| PushError::Refused { reason })?;
        check_length(&envelope)?;
        self.shared.command(|machine| machine.push_fleeting(envelope));
        Ok(())
    }

    /// Does the same as [`Client::ask`].
    ///
    /// # Errors
    ///
    /// As for [`Client::ask`].
    ///
    /// # Cancel safety
    ///
    /// As for [`Client::ask`].
    pub async fn ask(
        &self,
        message: impl Into<Message>,
        within: Duration,
    ) -> Result<Option<Message>, AnswerError> {
        let message = message.into();
        let asking = async {
            let (permit, envelope) = self.question(message).await?;
            self.shared.ask_raw(permit, envelope).await
        };
        self.shared.within(within, asking).await.unwrap_or(Err(AnswerError::TimedOut { within }))
    }

    /// Ends this channel and its clones. The client leaves the topic, unless another channel or a state holds it.
    /// Its messages that the client has queued still come.
    pub fn unsubscribe(&self) {
        self.shared.handle(|machine, _| machine.channels.release(&self.name, &self.hold));
    }

    /// Waits for the permit to queue a question, and returns it with the question's envelope.
    async fn question(&self, message: Message) -> Result<(QueuePermit, Message), AnswerError> {
        let permit = self.acquire_permit().await.or(Err(AnswerError::SessionOver))?;
        let envelope = self.envelope(message).map_err(|reason| AnswerError::Refused { reason })?;
        Ok((permit, envelope))
    }

    /// Calls a handler of this channel, and returns its answer as an `A`. `call::<()>` ignores the answer, if any.
    ///
    /// While the client is offline, the call waits. Calls to one channel run in the order in which they were made.
    ///
    /// # Errors
    ///
    /// [`CallError::Refused`] has the code of the handler or the node. [`CallError`] says which other errors leave open
    /// whether the handler has run.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the call, unless its handler begins before the node learns of that. A running
    /// handler is not cancelled.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::client::{CallError, Channel};
    ///
    /// # async fn example(auction: Channel) -> Result<(), CallError> {
    /// match auction.call::<u32>("bid", 20).await {
    ///     Ok(highest) => println!("the highest bid is {highest}"),
    ///     Err(error) if error.code() == Some("too_low") => println!("{error}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn call<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
    ) -> Result<A, CallError> {
        self.call_until(name, data, None).await
    }

    async fn call_until<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        deadline: Option<Instant>,
    ) -> Result<A, CallError> {
        let (permit, envelope) = self.begin_call(self.write_call(name, data)?).await?;
        let answer =
            self.shared.ask(permit, envelope, InNewSession::NeverRunsAgain, deadline).await?;
        let answer = answer.unwrap_or_else(|| Message::text("null"));
        let of_change = |error| {
            answer.parse_json::<super::Committed<A>>().map(|change| change.data).map_err(|_| error)
        };
        Ok(ignored_answer().map_or_else(|| answer.parse_json().or_else(of_change), Ok)?)
    }

    /// Does the same as [`call`](Self::call), and gives up after `within`. The handler does not begin later, unless
    /// its node was lost. The client waits longer for the answer while a long message occupies the line.
    ///
    /// # Errors
    ///
    /// As for [`call`](Self::call). After [`CallError::TimedOut`], the handler may have run, or still be running.
    ///
    /// # Cancel safety
    ///
    /// As for [`call`](Self::call).
    pub async fn call_within<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        within: Duration,
    ) -> Result<A, CallError> {
        self.shared.call_within(within, |deadline| self.call_until(name, data, deadline)).await
    }

    /// Returns a clone whose calls have this key, so that you can repeat a call whose outcome is unknown. Make one key
    /// for each action, such as a UUID, and use it in each try. Ephemeral calls and raw messages have no key.
    ///
    /// Calls with the same user, topic, name and key have the same `Caller::call_id`. A handler that takes `Tx` then
    /// takes effect once. Any other handler runs again, and must recognize that id.
    ///
    /// A key has 1 to 128 bytes. All guests share their keys, so a guest's must be random and have at least 16 bytes.
    /// The node refuses a call with any other key as `invalid_data`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use exosphere::client::{CallError, Channel};
    /// # async fn example(orders: Channel, key: &str) -> Result<(), CallError> {
    /// let id: i64 = orders.with_key(key).call("order", "tea").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "only the returned channel has the key"]
    pub fn with_key(&self, key: &str) -> Self {
        Self { key: Some(key.into()), ..self.clone() }
    }

    /// Calls a handler without storing or repeating anything, and without an answer. This is for cursors and typing.
    /// The call is dropped while the client is offline, and if a newer one of its name comes before it is sent.
    ///
    /// # Errors
    ///
    /// [`CallError`]: the channel has ended, or the data is too large or cannot be written. Nothing was sent.
    pub fn call_ephemeral(&self, name: &str, data: impl Serialize) -> Result<(), CallError> {
        self.shared.command(|machine| machine.inbox.start_routing_by_event_name());
        let envelope = self.call_envelope(Message::json(&(name, data))?)?;
        if let Err(PushError::TooLarge { bytes, limit }) = check_length(&envelope) {
            return Err(CallError::TooLarge { bytes, limit });
        }
        let kind = format!("{}\n{name}", self.name);
        self.shared.command(|machine| machine.push_fleeting_as(kind, envelope));
        Ok(())
    }

    /// Returns the text of a call, with this channel's key if it has one.
    pub(super) fn write_call(
        &self,
        name: &str,
        data: impl Serialize,
    ) -> Result<Message, JsonError> {
        match self.key.as_deref() {
            Some(key) => Message::json(&(name, data, json!({ "key": key }))),
            None => Message::json(&(name, data)),
        }
    }

    /// Waits for the permit to queue a call, and returns it with the call's envelope. Fails if the channel's guard
    /// keeps failing.
    pub(super) async fn begin_call(
        &self,
        call: Message,
    ) -> Result<(QueuePermit, Message), CallError> {
        self.shared.command(|machine| machine.inbox.start_routing_by_event_name());
        let permit = self.acquire_permit().await.or(Err(CallError::SessionOver))?;
        let stall = self.shared.read(|machine| {
            machine.channels.stall_refusal(&self.name).filter(|_| machine.is_live()).cloned()
        });
        let envelope = self.call_envelope(call)?;
        stall.map_or(Ok((permit, envelope)), |refusal| Err(CallError::Refused(refusal)))
    }

    /// Returns a listener for the events of one name: the requested history, then live events, changes and ephemeral
    /// ones.
    ///
    /// The first listener of a name also gets the events that have come since the subscription, unless
    /// [`Client::next`](super::Client::next) has taken them. From then on, `next` gets no events of this name.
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

    pub(super) fn on_any_message(&self) -> Listener<Message> {
        Listener::new(self, EventSelector::Messages, |queued, _| match queued.event {
            Event::Message(Received { id, order, message, .. }) => {
                Ok(Heard { data: message, id: Some(id), order, from: None })
            }
            _ => Err(ListenError::Gap),
        })
    }

    /// Wraps a call for this channel. Fails if the channel has ended or is read-only.
    fn call_envelope(&self, call: Message) -> Result<Message, CallError> {
        let dismissal = self.shared.read(|machine| machine.dismissal.clone());
        if let Some(refusal) = self.hold.refusal().or(dismissal) {
            return Err(CallError::Refused(refusal));
        }
        self.envelope(call).map_err(|reason| match &*reason {
            ENDED => CallError::Ended,
            _ => CallError::Refused(Refusal::own(code::FORBIDDEN, reason)),
        })
    }

    /// Waits for earlier calls, and then while the node decides whether a read-only channel has become writable.
    async fn acquire_permit(&self) -> Result<QueuePermit, PushError> {
        let shared = &self.shared;
        let is_apart = shared.read(|machine| machine.channels.is_apart(&self.name));
        let permit =
            shared.as_one_user(shared.queue_locks.acquire_for(&self.name, is_apart)).await?;
        let decided =
            shared.wait_for_channels(|machine| !machine.channels.may_become_writable(&self.name));
        shared.as_one_user(decided).await?;
        Ok(permit)
    }

    /// Wraps a message for this channel. Returns the reason instead if the channel has ended or is read-only.
    fn envelope(&self, message: Message) -> Result<Message, String> {
        if self.hold.is_released() {
            return Err(ENDED.to_owned());
        }
        match self.shared.read(|machine| machine.channels.refusal(&self.name)) {
            Some(reason) => Err(reason),
            None => Ok(Envelope::Push { topic: self.name.clone(), message }.encode()),
        }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Channel").field(&self.name).finish()
    }
}

/// Returns the value of an answer type that holds nothing, such as `()`. It stands for any answer, so that a handler
/// can gain one without breaking deployed clients.
pub(super) fn ignored_answer<A: DeserializeOwned>() -> Option<A> {
    if size_of::<A>() == 0 { serde_json::from_value(Value::Null).ok() } else { None }
}

/// The events of one name in one channel: see [`Channel::on`].
///
/// An event is confirmed once `next` has returned it. If over 1,024 events or 4 MiB wait here, the node pauses this
/// channel, and a warning names it. What the node cannot keep meanwhile becomes a [gap](ListenError::Gap).
///
/// Without a listener, a channel keeps its newest 2,048 events or 8 MiB, and as many again for each dropped listener.
/// Beyond that, the next listener begins with a gap. Of ephemeral events, the newest 32 wait.
///
/// A shared state's channel is not paused: its listener gets a gap at 16 times the limit. If polls keep changing
/// nodes, any unread event pauses its channel.
///
/// Events without a listener wait for [`Client::next`] instead if you have called it, and before the client's first
/// `call`, `on` or `shared_state`.
#[must_use = "events come from `next`"]
pub struct Listener<T> {
    channel: Channel,
    id: ListenerId,
    selector: EventSelector,
    read: fn(QueuedEvent, EventSelector) -> Result<Heard<T>, ListenError>,
}

impl<T> Listener<T> {
    /// Registers a listener for the events of `channel` that match `selector`. `read` converts each into the listener's
    /// type.
    fn new(
        channel: &Channel,
        selector: EventSelector,
        read: fn(QueuedEvent, EventSelector) -> Result<Heard<T>, ListenError>,
    ) -> Self {
        let Channel { shared, name, hold, .. } = channel;
        let id = shared.command(|machine| {
            let history_end = if hold.late_history > 0 && selector != EventSelector::Presence {
                machine.channels.current_position(name, &machine.inbox.seen)
            } else {
                None
            };
            machine.inbox.listen(name, selector, hold, history_end)
        });
        Self { channel: channel.clone(), id, selector, read }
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
        let Channel { shared, name, hold, .. } = &self.channel;
        let id = self.id;
        if let Some(end) = shared.read(|machine| machine.inbox.history_end(name, id)) {
            // Boxed, because few listeners need this large future.
            let page = Box::pin(self.channel.late_history(end)).await;
            shared.command(|machine| machine.inbox.prepend_history(name, id, page));
        }
        let next = shared.take(|machine| match machine.inbox.next_for(name, id) {
            Some(Next::Event(queued)) => Some(Ok(queued)),
            Some(Next::Lost) => Some(Err(ListenError::Gap)),
            None if hold.is_active() && !machine.is_ended() => None,
            None => {
                let refusal = hold.refusal().or_else(|| machine.dismissal.clone());
                Some(Err(refusal.map_or(ListenError::Ended, ListenError::Refused)))
            }
        });
        (self.read)(next.await?, self.selector)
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
fn read_event<T: DeserializeOwned>(
    queued: QueuedEvent,
    selector: EventSelector,
) -> Result<Heard<T>, ListenError> {
    let (id, order, message) = match queued.event {
        Event::Message(received) => (Some(received.id), received.order, received.message),
        Event::Fleeting { message, .. } => (None, None, message),
        _ => return Err(ListenError::Gap),
    };
    let EventSelector::Event(name) = selector else { unreachable!("this listener has a name") };
    let event = Named::from_event_message(&message).and_then(|event| event.form(name));
    let Named { data, .. } = event.expect("a listener gets only the events of its name");
    let data = serde_json::from_str(data.get());
    let data = data.map_err(|error| JsonError::Read { reason: error.to_string() })?;
    Ok(Heard { data, id, order, from: queued.sender })
}

/// Converts a presence event for its listener.
fn read_presence(queued: QueuedEvent, _: EventSelector) -> Result<Heard<Presence>, ListenError> {
    match queued.event {
        Event::Presence { count, people, .. } => {
            Ok(Heard { data: Presence { count, people }, id: None, order: None, from: None })
        }
        Event::PresenceRefused { reason, .. } => {
            Err(ListenError::Refused(Refusal::own(code::REFUSED, reason)))
        }
        _ => Err(ListenError::Gap),
    }
}
