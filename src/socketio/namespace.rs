//! [`Namespace`]: the application's code for the clients of a namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
};

use bytes::Bytes;
use http::{Request, Response, request::Parts};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    arguments::{Arguments, IntoArguments},
    socket::Socket,
};
use crate::{
    api::{
        handler::{AnyHandler, HandlerError},
        session::{AttributeError, ClusterHandle, MAX_NAME_BYTES, Session},
    },
    base::{WarningLimiter, clock, logging::warn, without_data},
    hub::{
        Acknowledge, Call, DecodedEvent, Denial, Emitted, Granted, RefusalCause, Rejection,
        Requester, connection::ClientRequest,
    },
    id::{Principal, TopicName},
    message::{JsonError, Message},
    proto::{Attributes, CallError, Close, CloseCode, CloseReason, Detachment},
    server::socketio::Started,
};

/// The application's code for the clients of a namespace: see [`SocketIo::ns`](super::SocketIo::ns).
///
/// For each client, the node makes one call at a time, in the order in which things happened. An error that a
/// function returns is logged, and the client stays connected. Only a [`Close`] disconnects it.
///
/// Clients of other transports that connect to the path of the namespace send and get events as JSON arrays:
/// `["news", 1, 2]`. Any other message is the event `message`.
#[derive(Default)]
#[must_use = "pass it to `SocketIo::ns`"]
pub struct Namespace {
    authorize: Option<Function<Visitor, Result<(), Refusal>>>,
    on_connect: Option<Function<(Socket, Connected), Handled>>,
    on_disconnect: Option<Function<(Socket, CloseReason), ()>>,
    on_connection_lost: Option<Function<(Socket, Detachment), ()>>,
    event_handlers: BTreeMap<String, Function<(Socket, Event), Handled>>,
    fallback_handler: Option<Function<(Socket, Event), Handled>>,
    /// The events whose last argument is an idempotency key.
    keyed_events: BTreeSet<String>,
    refusal_warnings: WarningLimiter,
    pub(super) started: Started,
}

type Handled = Result<(), HandlerError>;

type Function<In, Out> = Box<dyn Fn(In) -> Pin<Box<dyn Future<Output = Out> + Send>> + Send + Sync>;

impl Namespace {
    /// Creates a namespace that lets everybody in and ignores all events.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the function that decides whether a client may connect. It is called each time that a client
    /// connects, also when it recovers, and every 30 to 36 s with the same `auth`. If it refuses then, the client must
    /// connect again.
    ///
    /// Clients of other transports must pass it too, with an empty `auth`, for each request. So must a socket that
    /// joins the namespace's path as a room, or emits to it, which needs a guard of `Builder::authorize`.
    ///
    /// For the path of this namespace, it runs instead of `Builder::authenticate`. With `SocketIo::auth_token`, both
    /// run.
    pub fn authorize<F, Fut>(mut self, decide: F) -> Self
    where
        F: Fn(Visitor) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        self.authorize = Some(Box::new(move |visitor| Box::pin(decide(visitor))));
        self
    }

    /// Sets the function that greets a client. It is called each time that a client connects, also when it
    /// recovers. An error refuses the client. Clients of other transports are not greeted, so guard the namespace
    /// with [`authorize`](Self::authorize).
    pub fn on_connect<F, Fut>(mut self, greet: F) -> Self
    where
        F: Fn(Socket, Connected) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.on_connect = Some(Box::new(move |(socket, how)| Box::pin(greet(socket, how))));
        self
    }

    /// Sets the function that handles an event.
    pub fn on<F, Fut>(mut self, event: &str, handle: F) -> Self
    where
        F: Fn(Socket, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let handle: Function<(Socket, Event), Handled> =
            Box::new(move |(socket, event)| Box::pin(handle(socket, event)));
        self.event_handlers.insert(event.to_owned(), handle);
        self
    }

    /// Sets the function that handles an event whose last argument is an idempotency key: a unique
    /// string that the client generates. If the client resends the event, as with its option `retries`,
    /// no node calls the function again. The client gets the acknowledgement of the first call.
    ///
    /// If the node dies or the client moves before the function returns, another node calls its own. If the function
    /// fails, the next try calls it again. [`Session::push_id`](crate::Session::push_id) is the same in all these
    /// calls, so a database row can be written once. Acknowledge the event before the function returns. Otherwise it
    /// is acknowledged without arguments.
    ///
    /// Keys are remembered for 10 minutes. A client that reconnects is known by its session, so turn
    /// [`recovery`](super::SocketIo::recovery) on. An event without a key is handled each time that it is sent.
    ///
    /// Events that a repeated call emits are deduplicated. The exception is an event that a node had delivered but
    /// not replicated when it died: that node's clients receive it twice.
    ///
    /// For routes with an ordinary `Handler`, `socket.emit("message", text, key)` is deduplicated too.
    pub fn on_keyed<F, Fut>(mut self, event: &str, handle: F) -> Self
    where
        F: Fn(Socket, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.keyed_events.insert(event.to_owned());
        self.on(event, handle)
    }

    /// Sets the function that handles all events without a function of their own.
    pub fn on_any<F, Fut>(mut self, handle: F) -> Self
    where
        F: Fn(Socket, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.fallback_handler =
            Some(Box::new(move |(socket, event)| Box::pin(handle(socket, event))));
        self
    }

    /// Sets the function that is called when a client is gone for good. It is called once, on one
    /// node. With recovery, this is when the client can no longer recover. [`Socket::rooms`] returns its last rooms.
    pub fn on_disconnect<F, Fut>(mut self, part: F) -> Self
    where
        F: Fn(Socket, CloseReason) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.on_disconnect = Some(Box::new(move |(socket, reason)| Box::pin(part(socket, reason))));
        self
    }

    /// Sets the function that is called at once when a client that may still recover has lost its connection. If it
    /// comes back, `on_connect` follows. Otherwise `on_disconnect` does.
    pub fn on_connection_lost<F, Fut>(mut self, handle: F) -> Self
    where
        F: Fn(Socket, Detachment) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.on_connection_lost =
            Some(Box::new(move |(socket, why)| Box::pin(handle(socket, why))));
        self
    }

    /// Calls the application's function for an event, and logs a refusal.
    async fn handle(&self, socket: Socket, event: Emitted) -> Result<(), CallError> {
        let (name, handle) =
            match (self.event_handlers.get_key_value(&event.name), &self.fallback_handler) {
                (Some((name, handle)), _) => (name.as_str(), handle),
                (None, Some(any)) => ("any other", any),
                (None, None) => return Ok(()),
            };
        let handled = handle((socket, Event::new(event))).await.map_err(CallError::from);
        // Clients of other transports receive such a refusal, so it is not logged elsewhere. Socket.IO has no packet
        // for it.
        if let Err(CallError::Failed(failed)) = &handled
            && failed.answer.code == CloseCode::Policy
            && let Some(events) = self.refusal_warnings.count(clock::now())
        {
            warn!(event = name, cause = %without_data(&failed.cause), events, "a Socket.IO event was refused, and is not acknowledged");
        }
        handled
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Namespace")
            .field("events", &self.event_handlers.keys())
            .finish_non_exhaustive()
    }
}

impl AnyHandler for Namespace {
    fn knows_events(&self) -> bool {
        true
    }

    fn to_push(&self, event: &Emitted) -> Option<(String, Message)> {
        let key = self.keyed_events.contains(&event.name).then(|| event.key())?;
        Some((key?, event.payload.to_message(&event.name)))
    }

    fn has_guard(&self) -> bool {
        self.authorize.is_some()
    }

    /// Runs the namespace's `authorize` function, if it has one. Returns the session attributes that the function has
    /// set, or its refusal.
    fn ask_guard<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
        cluster: ClusterHandle,
    ) -> Pin<Box<dyn Future<Output = Result<Granted, Denial>> + Send + 'a>> {
        Box::pin(async move {
            let Some(authorize) = &self.authorize else { return Ok(Granted::new()) };
            let granted = Arc::<Mutex<Granted>>::default();
            let visitor = Visitor {
                requester: requester.clone(),
                path: topic.clone(),
                request: requester.redacted(),
                cluster,
                granted: Arc::clone(&granted),
            };
            authorize(visitor).await.map_err(|Refusal(Rejection { message, data })| {
                Denial::new(RefusalCause::Guard, message).with_data(data)
            })?;
            Ok(std::mem::take(&mut *granted.lock()))
        })
    }

    fn has_ready(&self) -> bool {
        false
    }

    fn names_topics(&self) -> bool {
        true
    }

    fn request<'a>(
        &'a self,
        _: &'a Session,
        _: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Option<Response<Bytes>>> + Send + 'a>> {
        Box::pin(async { None })
    }

    /// Passes what has happened to a session to the namespace's function for it. A message from another transport is
    /// handled as an event. A lost connection is reported only if its session can still recover.
    fn call<'a>(
        &'a self,
        session: &'a Session,
        call: Call,
    ) -> Pin<Box<dyn Future<Output = Result<(), CallError>> + Send + 'a>> {
        let socket = Socket::new(session.clone(), Arc::clone(&self.started));
        Box::pin(async move {
            match call {
                Call::Ready => session.join(session.path().as_str()).await.map_err(Close::from)?,
                Call::Connected { auth, recovered } => {
                    if let Some(greet) = &self.on_connect {
                        greet((socket, Connected { auth, recovered })).await?;
                    }
                }
                Call::Event(event) => self.handle(socket, event).await?,
                Call::Message(message) | Call::Asked(message, _) => {
                    let knows_events = true;
                    if let Some(mut event) = DecodedEvent::read(&message, knows_events).into_event()
                    {
                        event.acknowledge = session.answering();
                        self.handle(socket, event).await?;
                    }
                }
                Call::Disconnect(reason) => {
                    if let Some(disconnected) = &self.on_disconnect {
                        disconnected((socket, reason)).await;
                    }
                }
                Call::Detached(why) => {
                    if let Some(lost) = &self.on_connection_lost
                        && !session.id().is_for_one_connection()
                    {
                        lost((socket, why)).await;
                    }
                }
                Call::Push(_)
                | Call::Begun(..)
                | Call::Heartbeat
                | Call::Resumed
                | Call::Gap(_)
                | Call::Subscribed(_)
                | Call::Unsubscribed(_) => {}
            }
            Ok(())
        })
    }
}

/// An event that a client has emitted.
pub struct Event {
    name: String,
    arguments: Arguments,
    acknowledge: Option<Acknowledge>,
}

impl Event {
    fn new(event: Emitted) -> Self {
        let Emitted { name, payload, acknowledge } = event;
        Self { name, arguments: Arguments(payload), acknowledge }
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the arguments.
    pub fn arguments(&self) -> &Arguments {
        &self.arguments
    }

    /// Deserializes the arguments: a single one as a `T`, or several as a tuple. See [`Arguments::parse`].
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the arguments are not of this type.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, JsonError> {
        self.arguments.parse()
    }

    /// Returns whether the client waits for an acknowledgement.
    pub fn wants_acknowledgement(&self) -> bool {
        self.acknowledge.is_some()
    }

    /// Acknowledges the event with some arguments, which the client's callback gets. Does nothing if the
    /// client does not wait for it. The acknowledgement is lost if the client loses its connection.
    ///
    /// # Errors
    ///
    /// [`JsonError::Write`]: the arguments cannot be written as JSON.
    pub fn acknowledge(self, arguments: impl IntoArguments) -> Result<(), JsonError> {
        let Arguments(payload) = arguments.into_arguments()?;
        if let Some(acknowledge) = self.acknowledge {
            acknowledge(payload);
        }
        Ok(())
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Event").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The details of a client's connect: its `auth` data, and whether it has recovered its session.
#[derive(Clone, Debug)]
pub struct Connected {
    auth: String,
    recovered: bool,
}

impl Connected {
    /// Returns whether the client has resumed its session without loss: it is still in its rooms,
    /// and receives the events that were emitted while it was disconnected.
    pub fn recovered(&self) -> bool {
        self.recovered
    }

    /// Reads the `auth` of the client, which is a JSON object. It is empty if the client sent none.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the object is not of this type.
    pub fn auth<T: DeserializeOwned>(&self) -> Result<T, JsonError> {
        read(&self.auth)
    }
}

/// A client that wants to connect to a namespace.
#[derive(Clone, Debug)]
pub struct Visitor {
    requester: Requester,
    path: TopicName,
    request: ClientRequest,
    cluster: ClusterHandle,
    granted: Arc<Mutex<Granted>>,
}

impl Visitor {
    /// Reads the `auth` of the client, which is a JSON object. It is empty if the client sent none.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the object is not of this type.
    pub fn auth<T: DeserializeOwned>(&self) -> Result<T, JsonError> {
        read(self.requester.auth())
    }

    /// Sets an attribute of the client's session, if the client is let in. Handlers read it with
    /// [`socket.session().attribute(name)`](Session::attribute), on any node. This is `socket.data` of Socket.IO.
    ///
    /// # Errors
    ///
    /// [`AttributeError`]: the attributes are unchanged.
    pub fn set_attribute<T: Serialize + ?Sized>(
        &self,
        name: &str,
        value: &T,
    ) -> Result<(), AttributeError> {
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Err(AttributeError::InvalidName { bytes: name.len() });
        }
        let value = Message::json(value)?.as_text().unwrap_or_default().to_owned();
        let mut granted = self.granted.lock();
        let others = granted.iter().filter(|(other, _)| *other != name);
        let bytes = name.len()
            + value.len()
            + others.map(|(name, value)| name.len() + value.len()).sum::<usize>();
        if bytes > Attributes::MAX_BYTES {
            return Err(AttributeError::TooLarge { bytes });
        }
        granted.insert(name.to_owned(), value);
        Ok(())
    }

    /// Returns a handle to the cluster, with its nodes, topics and sessions.
    pub fn cluster(&self) -> &ClusterHandle {
        &self.cluster
    }

    /// Returns the path of the namespace.
    pub fn path(&self) -> &TopicName {
        &self.path
    }

    /// Returns who the client is, if the application has authenticated it.
    pub fn principal(&self) -> Option<&Principal> {
        self.requester.holder().principal.as_ref()
    }

    /// Returns the request with which the client connected to this node, without its credentials. See
    /// [`http_request`](Self::http_request).
    pub fn request(&self) -> &ClientRequest {
        &self.request
    }

    /// Returns that request as it arrived, with all headers and its whole query.
    pub fn http_request(&self) -> &Parts {
        self.requester.head()
    }
}

fn read<T: DeserializeOwned>(auth: &str) -> Result<T, JsonError> {
    serde_json::from_str(auth).map_err(|error| JsonError::Read { reason: error.to_string() })
}

/// Why a client may not connect: what it gets as `connect_error`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refusal(Rejection);

impl Refusal {
    /// Refuses a client with a message, which it can read.
    pub fn new(message: &str) -> Self {
        Self(Rejection::new(message))
    }

    /// Adds data, which the client finds in `error.data`.
    #[must_use]
    pub fn data(mut self, data: Value) -> Self {
        self.0.data = Some(data);
        self
    }
}

/// Lets `authorize` use `?` on [`Visitor::set_attribute`].
impl From<AttributeError> for Refusal {
    fn from(error: AttributeError) -> Self {
        Self::new(&error.to_string())
    }
}
