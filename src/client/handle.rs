//! The public API of the client: [`Client`] and [`ClientBuilder`].

use std::{
    fmt,
    future::poll_fn,
    panic::{RefUnwindSafe, UnwindSafe},
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_core::Stream;
use tokio::{sync::oneshot, time::timeout};
use tracing::warn;
use uuid::Uuid;

use super::{
    connector::{Address, Connector, Dialer, Header, Value},
    errors::{ConnectError, PushError},
    inbox::Event,
    machine::{ClientMachine, Config},
    outbox::Acknowledgement,
    questions::AnswerCallback,
    shared::{Shared, check_length},
    task::ClientTask,
};
use crate::{
    base::clock,
    id::{NodeId, SessionId, TopicName},
    message::{AnswerError, Message},
    proto::wire::postman::Present,
};

/// A client of a cluster. It resends each push until a node has stored it, and drops messages that come twice.
///
/// It connects to one of the nodes that it was given. When that node is gone, the session continues on another one,
/// which may be one that the cluster has named. A handler can then run twice for one push.
///
/// It is also a [`Stream`] of its events, which ends when [`next`](Self::next) returns `None`.
///
/// Dropping the client ends its session. A task does the client's work, on the runtime on which the
/// client was created.
///
/// # While offline
///
/// | method | while the client is offline |
/// |---|---|
/// | `call`, `change`, `next`, `changed` | waits without a limit |
/// | `call_within`, `change_within` | fails with `TimedOut` after your timeout |
/// | `subscribe`, `shared_state` | fails with `TimedOut` after 30 s |
/// | `history` | fails with `Unreachable` after 15 s |
/// | `older` | fails with `TimedOut` after 25 s |
/// | `call_ephemeral` | drops the call |
/// | `current` | returns the last known state |
///
/// # Examples
///
/// ```no_run
/// use exosphere::client::{Client, Event};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let nodes = ["ws://127.0.0.1:8080/chat/lobby", "ws://127.0.0.1:8081/chat/lobby"];
/// let mut client = Client::builder(nodes).connect().await?;
///
/// let stored = client.push("hello").await?;
/// println!("{} nodes have it", stored.nodes);
///
/// while let Some(event) = client.next().await {
///     match event {
///         Event::Message(received) => println!("{}: {:?}", received.id, received.message),
///         Event::Gap { topic, .. } => println!("messages of {topic} are gone"),
///         event => println!("{event:?}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a client that is dropped ends its session"]
pub struct Client {
    pub(super) shared: Arc<Shared>,
    /// Resolves when the client's task has ended and dropped the sender. No value is ever sent.
    pub(super) ended: oneshot::Receiver<()>,
}

impl Client {
    /// Returns a builder for a client of the nodes at these URLs, such as
    /// `ws://127.0.0.1:8080/chat/lobby`, or `wss://chat.example/chat/lobby` with TLS. They are tried in
    /// this order.
    ///
    /// All nodes should be of one cluster, and all URLs should have the same path: it chooses the
    /// handler and the topic.
    ///
    /// Credentials in a URL are sent as `Authorization: Basic`. A draining node cannot redirect a `wss://` client to
    /// an unencrypted address.
    pub fn builder<U: Into<String>>(urls: impl IntoIterator<Item = U>) -> ClientBuilder {
        ClientBuilder {
            urls: urls.into_iter().map(Into::into).collect(),
            ack_interval: Duration::from_secs(5),
            heartbeat: Duration::from_secs(5),
            is_push_only: false,
            only_polls: false,
            discovers_nodes: true,
            retries_first_connection: false,
            dialer: None,
            headers: Vec::new(),
            ca_file: None,
            answering: None,
        }
    }

    /// Pushes a message to the handler, and waits until the cluster has stored it.
    ///
    /// Messages are handled in the order in which they were pushed. If a node fails, the handler can run twice
    /// for one of them. Within one session, this client receives only once what both runs publish.
    ///
    /// The client keeps each push until it is acknowledged. It sends the push again after
    /// [`ack_interval`](ClientBuilder::ack_interval), and on each new connection. It keeps at most
    /// 1,024 messages and 4 MiB. At that limit, this method waits for room.
    ///
    /// The future does not borrow the client, so many pushes can be in flight while you call [`next`](Self::next). They
    /// keep the order in which their futures were first polled.
    ///
    /// # Errors
    ///
    /// - [`PushError::Ended`]: the client has ended, and the message may be stored or not.
    /// - [`PushError::Refused`]: the message was not handled. Trying again may help.
    /// - [`PushError::TooLarge`]: nothing was pushed. Trying again does not help.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped while it waits for room, nothing is pushed. If it is dropped later,
    /// the message is pushed all the same.
    pub fn push<M: Into<Message>>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<Acknowledgement, PushError>> + Send + use<M> {
        let shared = Arc::clone(&self.shared);
        let message = message.into();
        async move { shared.push(shared.acquire_permit().await?, message).await }
    }

    /// Pushes a best-effort message, such as a typing indicator. It is not stored, resent or acknowledged. It
    /// is dropped if there is no connection, if the handler is busy, or if the next one is pushed before it
    /// is sent.
    ///
    /// # Errors
    ///
    /// [`PushError::TooLarge`]: trying again does not help.
    pub fn push_fleeting(&self, message: impl Into<Message>) -> Result<(), PushError> {
        let message = message.into();
        check_length(&message)?;
        self.shared.command(|machine| machine.push_fleeting(message));
        Ok(())
    }

    /// Waits for the next event. Returns `None` once the client has ended and there are no more events.
    ///
    /// By asking for the next event, the application confirms the one before. Only then is a
    /// message acknowledged.
    ///
    /// At most 1,024 messages and 4 MiB wait here. At that limit, the client does not read from the
    /// node. So an application that calls this too rarely also learns late what became of its
    /// pushes. An application that never calls this should use
    /// [`push_only`](ClientBuilder::push_only), unless it uses `call`, `on` or [`shared_state`](Self::shared_state).
    /// Those never wait for this queue, whose topics the node then pauses instead.
    /// Events that have a [listener](super::Channel::on) do not come from here.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready loses no event.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    /// Confirms the last event, without waiting for the next.
    pub fn done(&mut self) {
        self.shared.command(|machine| machine.inbox.done());
    }

    /// Returns the id of the session. Keep it secret: anybody who knows it can take over the session.
    pub fn session(&self) -> SessionId {
        self.shared.read(|machine| session_and_node(machine).0)
    }

    /// Returns the node that the client is connected to, or was connected to last.
    pub fn node(&self) -> NodeId {
        self.shared.read(|machine| session_and_node(machine).1)
    }

    /// Ends the session, and waits until the node has been notified, for 2 s at most.
    ///
    /// Pushes that were not acknowledged may be stored or not.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the session all the same.
    pub async fn close(mut self) {
        self.shared.handle(|machine, _| machine.close());
        let _ = timeout(super::task::CLOSE_WITHIN, &mut self.ended).await;
    }

    /// Pushes a message to the handler, and waits for its answer for `within`. Returns `None` if the handler has
    /// accepted the message and answered nothing.
    ///
    /// The handler receives the message as with [`push`](Self::push), and the answer arrives even if the
    /// node dies. A question can overtake pushes that are not acknowledged yet.
    ///
    /// The time in which a long message occupies the line does not count. For a fixed deadline, drop the future.
    ///
    /// # Errors
    ///
    /// - [`AnswerError::Refused`]: the handler refused the message, or a filter or a limit did. The reason says why.
    /// - [`AnswerError::Failed`]: the handler has failed, or has refused the message for now. Asking again may help.
    /// - [`AnswerError::TimedOut`], [`AnswerError::SessionOver`]: the message may have been handled.
    /// - [`AnswerError::TooLarge`]: nothing was pushed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the question. It may have been handled.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use exosphere::{AnswerError, client::Client};
    ///
    /// # async fn example(client: &Client) -> Result<(), AnswerError> {
    /// match client.ask("hello", Duration::from_secs(10)).await {
    ///     Ok(answer) => println!("said, and answered with {answer:?}"),
    ///     Err(AnswerError::Refused { reason }) => println!("not said: {reason}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "RPC", alias = "request", alias = "call")]
    pub fn ask<M: Into<Message>>(
        &self,
        message: M,
        within: Duration,
    ) -> impl Future<Output = Result<Option<Message>, AnswerError>> + Send + use<M> {
        let shared = Arc::clone(&self.shared);
        let message = message.into();
        async move { shared.ask_handler(message, within).await }
    }

    /// Connects again at once, with new values for the headers of [`header_with`](ClientBuilder::header_with).
    /// To wait for the result, call [`connected`](Self::connected).
    ///
    /// Call this when the application has a new credential or new rights. The session continues, no message is lost,
    /// and no event is emitted unless the client cannot connect. This cannot revive a client after `Event::Ended`.
    ///
    /// Call it also when another user has signed in, and before you push for that user. Then the event is
    /// [`Event::UserChanged`](Event::UserChanged), and the pushes that were made before this call fail.
    /// A push between two calls without a connection is sent only if a node accepts the headers of that time as the
    /// current user's.
    ///
    /// If [`Principal::until`](crate::Principal::until) says when the credential expires, the client does this
    /// before that time by itself.
    pub fn renew(&self) {
        self.shared.handle(ClientMachine::renew);
    }

    /// Drops the user's session, pushes, states and unread events, also without a connection. Then it
    /// [renews](Self::renew), and the next session begins with `Event::UserChanged`. Call this after a sign-out.
    pub fn forget(&self) {
        self.shared.handle(ClientMachine::forget);
    }

    /// Waits until the client is connected. After [`renew`](Self::renew), that is with the new credential, and with the
    /// new rights in its channels. It waits for their guards for at most 30 s, and then succeeds without them.
    ///
    /// # Errors
    ///
    /// - [`ConnectError::Denied`], [`ConnectError::Refused`], [`ConnectError::Unreachable`]: each node has failed since
    ///   the last connection or renewal. The client keeps trying until you close it.
    /// - [`ConnectError::Ended`]: a node has ended the session. Waiting does not help.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(alias = "renewed")]
    pub fn connected(&self) -> impl Future<Output = Result<(), ConnectError>> + Send + use<> {
        let shared = self.shared.clone();
        async move {
            shared.until(ClientMachine::outcome).await?;
            let is_done = |machine: &ClientMachine| {
                !machine.is_live() || machine.channels.has_current_rights()
            };
            shared.wait_for_channels(is_done).await;
            Ok(())
        }
    }

    /// Returns the state of the connection.
    pub fn state(&self) -> ConnectionState {
        self.shared.read(ClientMachine::connection_state)
    }

    /// Returns the cluster's size, as the last node reported it. `None` until a node has reported it.
    pub fn nodes(&self) -> Option<usize> {
        self.shared.read(|machine| machine.nodes.size())
    }

    /// Returns a key that stands for the user and shows no name. It is empty for a guest, and `None` if no node has
    /// named a user.
    pub fn user(&self) -> Option<String> {
        self.shared.read(|machine| machine.current_user.key().map(str::to_owned))
    }

    /// Confirms the last event, and polls for the next one. Returns `None` once the client has ended.
    fn poll_event(&mut self, cx: &Context<'_>) -> Poll<Option<Event>> {
        self.shared.poll_news(cx, |shared| {
            let (event, is_ended) =
                shared.command(|machine| (machine.inbox.next(), machine.is_ended()));
            (event.is_some() || is_ended).then_some(event)
        })
    }
}

impl Stream for Client {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.get_mut().poll_event(cx)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.handle(|machine, _| machine.close());
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("node", &self.node()).finish_non_exhaustive()
    }
}

fn session_and_node(machine: &ClientMachine) -> (SessionId, NodeId) {
    machine.session().expect("a client has been connected before it is handed out")
}

/// The settings of a client. See [`Client::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect`"]
pub struct ClientBuilder {
    urls: Vec<String>,
    ack_interval: Duration,
    heartbeat: Duration,
    is_push_only: bool,
    only_polls: bool,
    discovers_nodes: bool,
    retries_first_connection: bool,
    dialer: Option<Dialer>,
    headers: Vec<Header>,
    ca_file: Option<PathBuf>,
    answering: Option<AnswerCallback>,
}

// A builder only stores its settings. It does not call the function that renews a credential.
impl UnwindSafe for ClientBuilder {}
impl RefUnwindSafe for ClientBuilder {}

/// The limits of [`ClientBuilder::ack_interval`] and [`ClientBuilder::heartbeat`].
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(86_400);

impl ClientBuilder {
    /// Sets how long the client waits for an acknowledgement before it sends pushes again. While
    /// none comes, this time doubles, with some jitter, to 60 s at most. A long push gets a second more for each 4 KB.
    ///
    /// Defaults to 5 s. A node recognizes pushes that it already has, so a shorter time costs only traffic.
    pub const fn ack_interval(mut self, interval: Duration) -> Self {
        self.ack_interval = interval;
        self
    }

    /// Sets after how long a silence the client pings its node. If the node is silent for as long
    /// again, the client looks for another one. After a push, it does that within 10 s in any case.
    ///
    /// Defaults to 5 s. This time matters only for nodes that are suspended or cut off: the client
    /// notices at once if the node's process is gone. Each idle client costs one ping in this time.
    pub const fn heartbeat(mut self, heartbeat: Duration) -> Self {
        self.heartbeat = heartbeat;
        self
    }

    /// Makes a client that only pushes. Messages that come are confirmed and dropped, and
    /// [`Client::next`] returns only events about the connection.
    pub const fn push_only(mut self) -> Self {
        self.is_push_only = true;
        self
    }

    /// Makes a client that uses long polls and never tries a WebSocket.
    ///
    /// By default, a client falls back to long polls only if its WebSocket upgrade is rejected. Use this behind a
    /// proxy that never responds to the upgrade, or cuts WebSockets off. A timeout, 401, 429 or 503 does not trigger
    /// the fallback: the client tries another node, or honors `Retry-After`.
    ///
    /// Polling is faster with sticky routing, but works without: the session moves to whichever node receives a
    /// request, and the client reports `Event::Moved`. The client ignores cookies, so cookie-based stickiness does
    /// not work.
    pub const fn long_polling_only(mut self) -> Self {
        self.only_polls = true;
        self
    }

    /// Makes a client that dials only its own URLs, and the node to which a draining one sends it.
    ///
    /// By default, a client learns the public URLs of the other nodes, and tries those when its own fail. It sends its
    /// headers there too.
    pub const fn without_discovery(mut self) -> Self {
        self.discovers_nodes = false;
        self
    }

    /// Makes [`connect`](Self::connect) keep trying while no node can be reached, or while the sign-in or a header's
    /// function fails. It warns once, with the cause. A refusal still ends it.
    ///
    /// By default, each URL is tried once. With this, there is no time limit: for one, drop the future.
    pub const fn retry_first_connection(mut self) -> Self {
        self.retries_first_connection = true;
        self
    }

    /// Sends a header with each request, such as `Authorization`. `Builder::authenticate` can read it.
    ///
    /// A later value for the same name replaces the earlier one. Headers that the client sets itself, such
    /// as `Host`, are refused by [`connect`](Self::connect).
    pub fn header(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.add(name.into(), Value::Fixed(value.into()))
    }

    /// Sends a header with each request, and calls `value` for its value each time. So a client that
    /// reconnects after hours presents a token that is still valid.
    ///
    /// A WebSocket is one request. With long polls, there are many. `value` must not block. If it panics, the
    /// request fails, and the client tries again.
    pub fn header_with<F>(self, name: impl Into<String>, value: F) -> Self
    where
        F: Fn() -> String + Send + Sync + 'static,
    {
        self.add(name.into(), Value::Renewed(Arc::new(value)))
    }

    /// Sends a header whose value takes time to get, such as a token from another service.
    ///
    /// The client awaits `value` before each connection, and when a request gets 401. If it fails, panics or takes more
    /// than 2 s, the client reconnects with the previous value.
    ///
    /// It does not do that if the previous value has expired or was refused, or after [`Client::renew`] or
    /// [`Client::forget`]. It then waits up to 30 s, and calls `value` again every 4 s while earlier calls continue.
    ///
    /// To renew a credential that expires, the client keeps its connection until `value` has succeeded.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::client::{Client, ConnectError};
    ///
    /// /// Replace this with a request to your token service.
    /// async fn fetch_token() -> std::io::Result<String> {
    ///     Ok(String::new())
    /// }
    ///
    /// async fn connect() -> Result<Client, ConnectError> {
    ///     let bearer = || async { fetch_token().await.map(|token| format!("Bearer {token}")) };
    ///     Client::builder(["wss://chat.example/live"]).header_with_async("Authorization", bearer).await
    /// }
    /// ```
    pub fn header_with_async<F, Fut, E>(self, name: impl Into<String>, value: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        let value = Value::Awaited(Arc::new(move || {
            let asking = value();
            Box::pin(async { asking.await.map_err(|error| error.to_string()) })
        }));
        self.add(name.into(), value)
    }

    /// Connects through this function, which gets the port of a URL, to the nodes of a simulation.
    #[doc(hidden)]
    pub fn dial_with(
        mut self,
        dial: impl Fn(u16) -> std::io::Result<tokio::io::DuplexStream> + Send + Sync + 'static,
    ) -> Self {
        self.dialer = Some(Dialer(Arc::new(move |port| Ok(Box::new(dial(port)?)))));
        self
    }

    fn add(mut self, name: String, value: Value) -> Self {
        self.headers.retain(|header| !header.name.eq_ignore_ascii_case(&name));
        self.headers.push(Header { name, value });
        self
    }

    /// Trusts the certificate authorities in this PEM file, in place of those of the system.
    ///
    /// This matters for `wss://` only. The file is read once, as the system's certificates are. It may hold a node's
    /// own certificate, if that is self-signed and not marked as an authority. Create one with `openssl req -x509`,
    /// `-addext basicConstraints=critical,CA:FALSE` and a `subjectAltName`.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_file = Some(path.into());
        self
    }

    /// Connects to the first node that answers, and begins a session there.
    ///
    /// Each node is tried once, until it is silent for 3 s, or for 1.5 s while another one is ready. After that has
    /// succeeded, the client reconnects by itself, however long that takes. To wait through an outage at the start too,
    /// set [`retry_first_connection`](Self::retry_first_connection).
    ///
    /// # Errors
    ///
    /// - [`ConnectError::InvalidUrl`], [`ConnectError::NoUrl`], [`ConnectError::InvalidHeader`],
    ///   [`ConnectError::NoCertificates`]: trying again does not help.
    /// - [`ConnectError::Denied`]: the sign-in of an `App` has refused the client, or has failed.
    /// - [`ConnectError::Refused`]: a node answered with 401 or 403, and none accepted the client.
    /// - [`ConnectError::Ended`]: a node has ended the session before it greeted the client.
    /// - [`ConnectError::Unreachable`]: all nodes failed for other reasons. Trying again may help.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the session, if there is one already.
    pub async fn connect(self) -> Result<Client, ConnectError> {
        let addresses =
            self.urls.iter().map(|url| Address::parse(url)).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err(ConnectError::NoUrl);
        }
        let mut connector = Connector::new(&addresses, self.headers, self.ca_file)?;
        connector.only_polls = self.only_polls;
        connector.dialer = self.dialer;
        let config = Config {
            nodes: addresses,
            ack_interval: self.ack_interval.clamp(SHORTEST_INTERVAL, LONGEST_INTERVAL),
            heartbeat: self.heartbeat.clamp(SHORTEST_INTERVAL, LONGEST_INTERVAL),
            is_push_only: self.is_push_only,
            seed: seed(),
        };
        let mut machine = ClientMachine::new(&config, clock::now());
        machine.nodes.discovers_nodes = self.discovers_nodes;
        machine.renewal.fetches_first = connector.has_async_header();
        machine.answers_questions = self.answering.is_some();
        let shared = Arc::new(Shared::new(machine));
        let (task, ended) = oneshot::channel();
        let client = Client { shared: Arc::clone(&shared), ended };
        let connector = Arc::new(connector);
        ClientTask { shared: Arc::clone(&shared), connector }.spawn(self.answering, task);
        let mut outcome = shared.until(first_outcome).await;
        if self.retries_first_connection
            && let Err(error) = outcome
        {
            outcome = keep_trying(&shared, error).await;
        }
        outcome.map(|()| client)
    }

    /// Answers the questions that the application asks with `Session::ask`. An error is a refusal, with the reason.
    ///
    /// Without this, questions are ordinary messages, and nobody answers them. `answer` runs on the client's task,
    /// so it must not block. At most 16 answers are in progress at a time.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{Message, client::Client};
    ///
    /// async fn answer(question: Message) -> Result<Message, String> {
    ///     match question.as_text() {
    ///         Some("temperature") => Ok("21".into()),
    ///         _ => Err("I do not know".to_owned()),
    ///     }
    /// }
    ///
    /// # async fn example() -> Result<(), exosphere::client::ConnectError> {
    /// let client = Client::builder(["ws://127.0.0.1:8080/devices/7"]).on_question(answer).connect().await?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_question<F, Fut>(mut self, answer: F) -> Self
    where
        F: Fn(Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Message, String>> + Send + 'static,
    {
        self.answering = Some(AnswerCallback(Arc::new(move |message| Box::pin(answer(message)))));
        self
    }

    /// Asks for [`Event::Presence`]: who is in the topic of the client's path, now and after each change. The
    /// application must share this, with `Builder::share_presence`.
    pub fn presence(self) -> Self {
        self.add(HEADER.to_owned(), Value::Fixed("1".to_owned()))
    }

    /// Asks for the same as [`presence`](Self::presence), but only for some people, by principal: at most 100, with
    /// 4,096 characters as JSON. So a client can follow its user's buddies in a topic of any size.
    ///
    /// The events list those of them who are there.
    pub fn watch<P: Into<String>>(self, people: impl IntoIterator<Item = P>) -> Self {
        let people = people.into_iter().map(Into::into).collect();
        self.add(HEADER.to_owned(), Value::Fixed(ascii_list(people)))
    }
}

/// Awaiting a builder [connects](ClientBuilder::connect).
impl IntoFuture for ClientBuilder {
    type Output = Result<Client, ConnectError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}

/// Returns random bits, without the fixed bits of a UUID.
fn seed() -> u64 {
    let (high, low) = Uuid::new_v4().as_u64_pair();
    high.rotate_left(32) ^ low
}

/// The state of a client's connection: see [`Client::state`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ConnectionState {
    /// A node has accepted the client. A renewal changes this only if it fails.
    Connected,
    /// The client makes another connection.
    Reconnecting,
    /// The client makes another connection, and a node has refused its credentials.
    Unauthorized,
    /// The session has ended for good.
    Closed,
}

/// Returns `Ok` once the client has had a connection, or the error once all nodes have failed. `None` until then.
fn first_outcome(machine: &ClientMachine) -> Option<Result<(), ConnectError>> {
    match machine.session() {
        Some(_) => Some(Ok(())),
        None => machine.outcome(),
    }
}

/// Waits for the first connection after `error`, for as long as the failures are temporary.
async fn keep_trying(shared: &Shared, error: ConnectError) -> Result<(), ConnectError> {
    if !error.is_temporary() {
        return Err(error);
    }
    warn!(%error, "cannot connect, retrying");
    let final_outcome = |machine: &ClientMachine| {
        let outcome = first_outcome(machine)?;
        let is_temporary = outcome.as_ref().is_err_and(ConnectError::is_temporary);
        (!is_temporary || machine.is_ended()).then_some(outcome)
    };
    shared.until(final_outcome).await
}

const HEADER: &str = "X-Exosphere-Presence";

/// Encodes the names as a JSON array for an HTTP header. Escapes each character that is not printable ASCII.
pub(super) fn ascii_list(people: Vec<String>) -> String {
    let json = serde_json::Value::from(people).to_string();
    let mut ascii = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(printable @ b' '..=b'~') => ascii.push(printable.into()),
            _ => ascii.push_str(&format!("\\u{unit:04x}")),
        }
    }
    ascii
}

impl Event {
    /// Converts a node's presence frame into an event: the people who are present, or the refusal.
    pub(super) fn of_presence(topic: TopicName, present: Result<Present, String>) -> Self {
        match present {
            Ok(Present { count, people }) => {
                let people = people.map(|people| people.into_iter().map(Into::into).collect());
                Self::Presence { topic, count, people }
            }
            Err(reason) => Self::PresenceRefused { topic, reason },
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::{
        id::{MessageId, Seq, TopicName},
        proto::wire::postman::FromNode,
    };

    fn message(seq: u64) -> String {
        let id = MessageId::new(NodeId::from_bits(1), Seq::new(seq));
        let topic = TopicName::parse("/chat").unwrap();
        FromNode::plain_message(id, topic, "text".into()).encode()
    }

    fn seq(event: Option<Event>) -> u64 {
        match event {
            Some(Event::Message(received)) => received.id.seq.get(),
            other => panic!("instead of a message, {other:?}"),
        }
    }

    #[tokio::test]
    async fn events_come_in_order_from_next_and_from_the_stream() {
        let shared = Arc::new(Shared::dialing());
        let hear = |text: &str| shared.handle(|machine, now| machine.handle_text(text, now));
        let (_ended, ended) = oneshot::channel();
        let mut client = Client { shared: Arc::clone(&shared), ended };
        shared.handle(|machine, _| machine.handle_open());
        let (session, node) = (SessionId::from_bits(7), NodeId::from_bits(1));
        hear(
            &FromNode::Hello {
                session,
                node,
                resumed: false,
                series: None,
                expires: None,
                time: Some(0),
                answers: true,
                channels: true,
                user: None,
                closes: false,
                bound: false,
                recheck: None,
                ended: None,
                subscribed: None,
                cluster: None,
            }
            .encode(),
        );

        assert_eq!(StreamExt::next(&mut client).now_or_never(), None, "nothing has come");
        (1..=2).for_each(|seq| hear(&message(seq)));
        assert_eq!(seq(client.next().await), 1);
        assert_eq!(seq(StreamExt::next(&mut client).await), 2);

        let waiting = tokio::join!(StreamExt::next(&mut client), async {
            tokio::task::yield_now().await;
            hear(&message(3));
        });
        assert_eq!(seq(waiting.0), 3, "the stream is woken");

        shared.handle(|machine, _| machine.close());
        assert!(matches!(StreamExt::next(&mut client).await, Some(Event::Ended { .. })));
        assert_eq!(StreamExt::next(&mut client).await, None);
    }

    #[test]
    fn the_error_for_an_invalid_url_suggests_a_fix() {
        let told = |url: &str| ConnectError::InvalidUrl { url: url.to_owned() }.to_string();
        assert!(told("https://chat.example/chat").contains("use wss://"));
        assert!(told("http://chat.example/chat").contains("use ws://"));
        assert!(told("chat.example").contains("such as ws://127.0.0.1:8080/chat"));
    }

    #[test]
    fn a_list_of_people_is_sent_in_ascii() {
        let people = ["o'neil", "an\u{e4}", "\u{1f600}\u{7f}\n\""].map(str::to_owned);
        let sent = ascii_list(people.to_vec());
        assert_eq!(sent, r#"["o'neil","an\u00e4","\ud83d\ude00\u007f\n\""]"#);
        assert_eq!(serde_json::from_str::<[String; 3]>(&sent).unwrap(), people);
    }
}
