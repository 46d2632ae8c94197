//! [`Handler`]: the application's code for the sessions of a route.

mod errors;
mod retry;
#[cfg(feature = "sqlx-0_9")]
mod sql_fault;

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};

use super::session::Session;
#[cfg(feature = "socketio")]
use crate::hub::{Emitted, Payload};
use crate::{
    hub::{Call, Denial, Requester},
    id::TopicName,
    message::Message,
    proto::{CallError, Close, CloseReason, Detachment, Gap},
};

pub use errors::HandlerError;
#[cfg(feature = "live")]
pub(crate) use errors::{ErrorOrigin, NOT_HANDLED};
pub(crate) use retry::Retries;
pub use retry::Retry;
#[cfg(feature = "sqlx-0_9")]
pub(crate) use sql_fault::SqlFault;

/// The application's code for the sessions of a route.
///
/// For each session, the node makes one call at a time, in the order in which things happened. Calls for different
/// sessions run at the same time, so a slow call delays only its own client. A call that waits without `.await` also
/// delays that client's deliveries and acknowledgements: use `tokio::task::spawn_blocking` for it.
///
/// If a client posts or reconnects to another node, both nodes can run methods for its session at the same time.
///
/// Write the methods as `async fn`; the signatures here only add that their futures are [`Send`]. An
/// `async fn` or a closure is enough for a handler that needs only [`message`](Self::message).
///
/// ```
/// use exosphere::{Close, Handler, Message, Session};
///
/// struct Echo;
///
/// impl Handler for Echo {
///     async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
///         session.send(message).await?;
///         Ok(())
///     }
/// }
/// ```
///
/// # Panics and close codes
///
/// A panic ends the session with close code 1011, with three exceptions:
///
/// - In the `message` of a channel, it fails only that message.
/// - In `subscribed`, it fails only that subscription.
/// - In `request`, it fails only that request, with status 500.
///
/// After a [`Close`], the node drops the session's later messages. After the code 1008, the JavaScript and Rust
/// clients do not reconnect.
///
/// # Channels
///
/// A client can subscribe to each topic that has a guard. A topic without a route is read-only. A client that
/// subscribed read-only stays so until it reconnects, as with `renew`.
///
/// A push waits until the node has accepted or refused its channel, and later pushes to any raw route wait behind it.
/// Before the node refuses a subscription, it waits for the session's handlers, because an earlier push may grant
/// access.
///
/// Next to an `App`, a route at `/live` is kept, and a matching `Builder::authorize` applies in addition to a
/// channel's guard. `Builder::remember_access` sets one time for both.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot handle sessions",
    note = "implement `Handler`, or pass an `async fn(Session, Message) -> Result<(), Close>`"
)]
pub trait Handler: Send + Sync + 'static {
    /// Handles the beginning of a session.
    ///
    /// The node calls this method before any other, and once. It is called again only if the node died
    /// before the method had returned.
    ///
    /// By default, the session joins the topic that has the name of its path. If you write this method, join
    /// the topics that the client should read:
    ///
    /// ```
    /// # use exosphere::{Close, Handler, Message, Session};
    /// # struct Greeter;
    /// # impl Handler for Greeter {
    /// #     async fn message(&self, _: &Session, _: Message) -> Result<(), Close> { Ok(()) }
    /// async fn ready(&self, session: &Session) -> Result<(), Close> {
    ///     session.join(session.path()).await?;
    ///     session.send("welcome").await?;
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// An error ends the session. The code of the [`Close`] tells the client whether to come back.
    ///
    /// # Other ways in
    ///
    /// A client that posts without a session, subscribes to this path as a channel, or joins it as a Socket.IO room,
    /// must pass this method too, and [`disconnect`](Self::disconnect) follows. What these two calls join, send,
    /// publish or close then has no effect. Only a [guard](crate::Builder::authorize) with this route's own pattern
    /// replaces this dry run. For a channel, it happens on every subscription, reconnect and history request, but
    /// not on pushes to a channel that has admitted the session.
    fn ready(&self, session: &Session) -> impl Future<Output = Result<(), Close>> + Send {
        async { Ok(session.join(session.path().as_str()).await?) }
    }

    /// Handles a message from the client.
    ///
    /// A client that posts a message without a session gets one for this call alone. Such a session can
    /// publish, but it can neither join topics nor receive messages.
    ///
    /// # Errors
    ///
    /// A [`Close`] that you create ends the session. Its code tells the client whether to come back.
    ///
    /// An error of this crate that `?` turns into a `Close` does not end the session. The node logs it, and the
    /// client that pushed, asked or posted is told. If a filter, a limit or invalid JSON caused the error, the client
    /// receives the reason. For errors of your own, write `.map_err(HandlerError::from)?`, or see
    /// [`fallible`](crate::fallible).
    fn message(
        &self,
        session: &Session,
        message: Message,
    ) -> impl Future<Output = Result<(), Close>> + Send;

    /// Handles an HTTP request to the route's path that does not connect a client. This is a GET without a
    /// transport, a POST before it is treated as a message, a PUT, a DELETE, or any other method.
    ///
    /// `session` is the session that the request names, or else one for this call alone. The body is
    /// complete, and has at most 1 MiB. These calls do not wait for other calls of the session.
    ///
    /// By default, and whenever you return `None`, a GET gets an empty response, a POST is handled as a
    /// [`message`](Self::message), and any other method is refused with 405. If this method panics, the request is
    /// answered with 500.
    fn request(
        &self,
        session: &Session,
        request: Request<Bytes>,
    ) -> impl Future<Output = Option<Response<Bytes>>> + Send {
        let _ = (session, request);
        async { None }
    }

    /// Handles the loss of the client's connection, as soon as the node notices it, and receives the reason.
    /// The session goes on. The client comes back, which calls [`resumed`](Self::resumed), or its session
    /// ends, which calls [`disconnect`](Self::disconnect).
    ///
    /// If the client's node died, one of the other nodes calls this, with [`Detachment::NodeDied`]. A node that
    /// was only cut off for a while then calls [`resumed`](Self::resumed) for the clients that it still has.
    ///
    /// Not called if the session ends together with the connection, or if the client is back already. A polling
    /// client counts as connected between two polls.
    fn detached(&self, session: &Session, why: Detachment) -> impl Future<Output = ()> + Send {
        let _ = (session, why);
        async {}
    }

    /// Handles the return of a client, after it lost its connection or opened a newer one. The messages
    /// that it missed are on their way to it.
    ///
    /// Not called if the client is gone again. A polling client counts as connected between two polls. It
    /// returns only after a longer absence.
    fn resumed(&self, session: &Session) -> impl Future<Output = ()> + Send {
        let _ = session;
        async {}
    }

    /// Handles a heartbeat: the client has shown that it is alive, without sending a message.
    fn heartbeat(&self, session: &Session) -> impl Future<Output = ()> + Send {
        let _ = session;
        async {}
    }

    /// Handles a gap: the client will not receive some messages, for example because a topic's limit was reached.
    ///
    /// Gaps of one topic that wait for an earlier call to return are merged into one. The merged gap may
    /// span messages that the client did receive.
    fn gap(&self, session: &Session, gap: &Gap) -> impl Future<Output = ()> + Send {
        let _ = (session, gap);
        async {}
    }

    /// Handles a client that has subscribed to this route's path as a channel. `session.path()` is that of the channel.
    ///
    /// It comes before the client's pushes to the channel. It is not called again when the client reconnects. A panic
    /// ends only this channel, and its client gets the code `internal`.
    #[doc(alias = "join")]
    fn subscribed(&self, session: &Session) -> impl Future<Output = ()> + Send {
        let _ = session;
        async {}
    }

    /// Handles the end of a channel: its client has unsubscribed, was taken out, or its session has ended.
    ///
    /// This method and [`subscribed`](Self::subscribed) are not called if the session's node dies at that moment, and
    /// are called on two nodes if that node was taken for dead by mistake. So do not count with them, or rely on them
    /// for anything that must happen. [`Presence`](crate::Presence) is always right.
    #[doc(alias = "leave")]
    fn unsubscribed(&self, session: &Session) -> impl Future<Output = ()> + Send {
        let _ = session;
        async {}
    }

    /// Handles the end of the session, and receives the reason. Called after every other method, once, on
    /// one node of the cluster.
    ///
    /// If a client was away and did not come back in time, the reason is
    /// [`Abandoned`](CloseReason::Abandoned). It holds why the client was away: it left, its connection was
    /// lost, or its node died or shut down.
    ///
    /// Not called if the last node dies, so do not rely on this method for anything that must happen.
    fn disconnect(
        &self,
        session: &Session,
        reason: CloseReason,
    ) -> impl Future<Output = ()> + Send {
        let _ = (session, reason);
        async {}
    }

    /// Returns true if messages of clients name further topics. The node then keeps their requests for the gate.
    #[doc(hidden)]
    fn names_further_topics(&self) -> bool {
        false
    }
}

impl<F, Fut> Handler for F
where
    F: Fn(Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), Close>> + Send,
{
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        self(session.clone(), message).await
    }
}

/// A [`Handler`] as a trait object.
pub(crate) trait AnyHandler: Send + Sync {
    /// Returns whether the handler accepts Socket.IO events. If not, it receives only the payloads of
    /// `message` events.
    #[cfg(feature = "socketio")]
    fn knows_events(&self) -> bool {
        false
    }

    /// Returns an event's idempotency key, and the event as a message. `None` if it has no such key.
    #[cfg(feature = "socketio")]
    fn to_push(&self, event: &Emitted) -> Option<(String, Message)> {
        event.to_push()
    }

    /// Returns whether this is the handler of an `App`'s channel. It needs the guard's answer with each call.
    fn is_channel(&self) -> bool {
        false
    }

    /// Returns how often each event was called, if this is the handler of an `App`'s channel.
    fn call_counts(&self) -> Vec<super::directory::CallCount> {
        Vec::new()
    }

    /// Gives a call the outcome that an earlier run has committed. Returns `None` if there is none.
    fn answer_again<'a>(
        &'a self,
        _: &'a Session,
        _: &'a Message,
    ) -> BoxFuture<'a, Option<Result<(), CallError>>> {
        Box::pin(async { None })
    }

    /// Returns whether the handler has a guard of its own.
    fn has_guard(&self) -> bool {
        false
    }

    /// Asks the handler's own guard whether a client may use a topic, and returns what the guard grants. By default,
    /// there is no such guard, and every client passes.
    fn ask_guard<'a>(
        &'a self,
        _: &'a Requester,
        _: &'a TopicName,
        _: super::session::ClusterHandle,
    ) -> BoxFuture<'a, Result<crate::hub::Granted, Denial>> {
        Box::pin(async { Ok(crate::hub::Granted::new()) })
    }

    /// Returns whether [`Call::Ready`] runs code of the application, which may refuse a client.
    fn has_ready(&self) -> bool;

    /// Returns whether clients name further topics, whose gates need their requests.
    fn names_topics(&self) -> bool;

    fn request<'a>(
        &'a self,
        session: &'a Session,
        request: Request<Bytes>,
    ) -> BoxFuture<'a, Option<Response<Bytes>>>;

    fn call<'a>(&'a self, session: &'a Session, call: Call)
    -> BoxFuture<'a, Result<(), CallError>>;
}

impl<H: Handler> AnyHandler for H {
    fn has_ready(&self) -> bool {
        true
    }

    fn names_topics(&self) -> bool {
        self.names_further_topics()
    }

    fn request<'a>(
        &'a self,
        session: &'a Session,
        request: Request<Bytes>,
    ) -> BoxFuture<'a, Option<Response<Bytes>>> {
        Box::pin(Handler::request(self, session, request))
    }

    /// Passes one event of a session to the matching method of the application's `Handler`, and returns its result.
    fn call<'a>(
        &'a self,
        session: &'a Session,
        call: Call,
    ) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(async move {
            match call {
                Call::Ready => self.ready(session).await?,
                Call::Message(message) | Call::Asked(message, _) => {
                    self.message(session, message).await?;
                }
                Call::Heartbeat => self.heartbeat(session).await,
                Call::Detached(why) => self.detached(session, why).await,
                Call::Resumed => self.resumed(session).await,
                Call::Push(_) | Call::Begun(..) => {} // The caller turns a push into a message.
                Call::Gap(gap) => self.gap(session, &gap).await,
                Call::Subscribed(_) => self.subscribed(session).await,
                Call::Unsubscribed(_) => self.unsubscribed(session).await,
                Call::Disconnect(reason) => self.disconnect(session, reason).await,
                #[cfg(feature = "socketio")]
                Call::Connected { .. } => {}
                #[cfg(feature = "socketio")]
                Call::Event(event) => {
                    // A plain handler receives only Socket.IO `message` events. Other events are ignored.
                    if let Some((message, acknowledge)) = event.into_message() {
                        self.message(session, message).await?;
                        if let Some(acknowledge) = acknowledge {
                            acknowledge(Payload::default());
                        }
                    }
                }
            }
            Ok(())
        })
    }
}

/// A handler that the application also keeps, or that several routes share.
///
/// ```
/// # #[cfg(feature = "sim")] {
/// use std::{
///     sync::{Arc, atomic::{AtomicUsize, Ordering}},
///     time::Duration,
/// };
///
/// use exosphere::{Close, Handler, Message, Session, sim::Cluster};
///
/// #[derive(Default)]
/// struct Counter {
///     sessions: AtomicUsize,
/// }
///
/// impl Handler for Counter {
///     async fn ready(&self, _: &Session) -> Result<(), Close> {
///         self.sessions.fetch_add(1, Ordering::Relaxed);
///         Ok(())
///     }
///
///     async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
///         Ok(())
///     }
/// }
///
/// let counter = Arc::new(Counter::default());
/// let handler = Arc::clone(&counter);
/// let cluster = Cluster::builder(42).route("/chat", move || Arc::clone(&handler)).start()?;
/// let clients = [0, 1, 2].map(|node| cluster.client(node, "/chat"));
/// cluster.run_for(Duration::from_secs(1));
/// assert_eq!(counter.sessions.load(Ordering::Relaxed), clients.len());
/// # }
/// # Ok::<(), exosphere::InvalidRoute>(())
/// ```
impl<H: Handler> Handler for std::sync::Arc<H> {
    fn ready(&self, session: &Session) -> impl Future<Output = Result<(), Close>> + Send {
        H::ready(self, session)
    }

    fn message(
        &self,
        session: &Session,
        message: Message,
    ) -> impl Future<Output = Result<(), Close>> + Send {
        H::message(self, session, message)
    }

    fn request(
        &self,
        session: &Session,
        request: Request<Bytes>,
    ) -> impl Future<Output = Option<Response<Bytes>>> + Send {
        H::request(self, session, request)
    }

    fn detached(&self, session: &Session, why: Detachment) -> impl Future<Output = ()> + Send {
        H::detached(self, session, why)
    }

    fn resumed(&self, session: &Session) -> impl Future<Output = ()> + Send {
        H::resumed(self, session)
    }

    fn heartbeat(&self, session: &Session) -> impl Future<Output = ()> + Send {
        H::heartbeat(self, session)
    }

    fn gap(&self, session: &Session, gap: &Gap) -> impl Future<Output = ()> + Send {
        H::gap(self, session, gap)
    }

    fn subscribed(&self, session: &Session) -> impl Future<Output = ()> + Send {
        H::subscribed(self, session)
    }

    fn unsubscribed(&self, session: &Session) -> impl Future<Output = ()> + Send {
        H::unsubscribed(self, session)
    }

    fn disconnect(
        &self,
        session: &Session,
        reason: CloseReason,
    ) -> impl Future<Output = ()> + Send {
        H::disconnect(self, session, reason)
    }

    fn names_further_topics(&self) -> bool {
        H::names_further_topics(self)
    }
}

/// A handler of any type, so that an application can choose its handler while it runs.
///
/// # Examples
///
/// ```
/// use exosphere::{BoxHandler, Close, Message, Node, Session};
///
/// async fn chat(session: Session, message: Message) -> Result<(), Close> {
///     session.topic().publish(message).await?;
///     Ok(())
/// }
///
/// async fn closed(session: Session, _: Message) -> Result<(), Close> {
///     session.send("we are back in an hour").await?;
///     Ok(())
/// }
///
/// let handler = match std::env::var_os("MAINTENANCE") {
///     Some(_) => BoxHandler::new(closed),
///     None => BoxHandler::new(chat),
/// };
/// let builder = Node::builder("chat").route("/chat/{room}", handler);
/// # drop(builder);
/// ```
pub struct BoxHandler(Box<dyn AnyHandler>);

impl BoxHandler {
    /// Puts a handler into a box.
    pub fn new(handler: impl Handler) -> Self {
        Self(Box::new(handler))
    }
}

impl Handler for BoxHandler {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        Ok(self.0.call(session, Call::Ready).await?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        Ok(self.0.call(session, Call::Message(message)).await?)
    }

    async fn request(&self, session: &Session, request: Request<Bytes>) -> Option<Response<Bytes>> {
        self.0.request(session, request).await
    }

    // The handler methods below return no error, so the results of `call` are ignored.

    async fn detached(&self, session: &Session, why: Detachment) {
        let _ = self.0.call(session, Call::Detached(why)).await;
    }

    async fn resumed(&self, session: &Session) {
        let _ = self.0.call(session, Call::Resumed).await;
    }

    async fn heartbeat(&self, session: &Session) {
        let _ = self.0.call(session, Call::Heartbeat).await;
    }

    async fn gap(&self, session: &Session, gap: &Gap) {
        let _ = self.0.call(session, Call::Gap(gap.clone())).await;
    }

    async fn subscribed(&self, session: &Session) {
        let _ = self.0.call(session, Call::Subscribed(session.path().clone())).await;
    }

    async fn unsubscribed(&self, session: &Session) {
        let _ = self.0.call(session, Call::Unsubscribed(session.path().clone())).await;
    }

    async fn disconnect(&self, session: &Session, reason: CloseReason) {
        let _ = self.0.call(session, Call::Disconnect(reason)).await;
    }

    fn names_further_topics(&self) -> bool {
        self.0.names_topics()
    }
}

impl fmt::Debug for BoxHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoxHandler").finish_non_exhaustive()
    }
}

/// Makes a handler from a function that can return any error with `?`.
///
/// An error does not end the session. The node logs the error with the route and the session, and answers a
/// client that posted the message with 500 and no details. Only a [`Close`] ends the session.
///
/// # Examples
///
/// ```
/// use exosphere::{HandlerError, Message, Node, Session, fallible};
///
/// async fn double(session: Session, message: Message) -> Result<(), HandlerError> {
///     let number: i64 = message.as_text().unwrap_or_default().parse()?;
///     session.topic().publish((2 * number).to_string()).await?;
///     Ok(())
/// }
///
/// let builder = Node::builder("sums").route("/sums/{name}", fallible(double));
/// # drop(builder);
/// ```
pub fn fallible<F, Fut>(handle: F) -> Fallible<F>
where
    F: Fn(Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send,
{
    Fallible(handle)
}

/// A handler that fails with any error: see [`fallible`].
pub struct Fallible<F>(F);

impl<F, Fut> Handler for Fallible<F>
where
    F: Fn(Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send,
{
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        Ok(self.0(session.clone(), message).await?)
    }
}

impl<F> fmt::Debug for Fallible<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fallible").finish_non_exhaustive()
    }
}

/// Makes a handler from a function that gets a clone of `state` with each message.
///
/// As with [`fallible`](crate::fallible), `?` works for any error, also for that of `anyhow`.
///
/// # Examples
///
/// ```
/// use std::sync::{Arc, atomic::{AtomicU64, Ordering}};
///
/// use exosphere::{Message, Node, Session, with_state};
///
/// let count = with_state(Arc::new(AtomicU64::new(0)), async |sum, session: Session, message: Message| {
///     let number: u64 = message.as_text().unwrap_or_default().parse()?;
///     let sum = sum.fetch_add(number, Ordering::Relaxed) + number;
///     session.topic().publish(serde_json::json!({ "sum": sum })).await?;
///     Ok(())
/// });
/// let builder = Node::builder("sums").route("/sum", count);
/// # drop(builder);
/// ```
#[doc(alias = "State")]
pub fn with_state<S, F, Fut>(state: S, handle: F) -> WithState<S, F>
where
    S: Clone + Send + Sync + 'static,
    F: Fn(S, Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send,
{
    WithState { state, handle }
}

/// A handler with the application's state: see [`with_state`].
pub struct WithState<S, F> {
    state: S,
    handle: F,
}

impl<S, F, Fut> Handler for WithState<S, F>
where
    S: Clone + Send + Sync + 'static,
    F: Fn(S, Session, Message) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), HandlerError>> + Send,
{
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        Ok((self.handle)(self.state.clone(), session.clone(), message).await?)
    }
}

impl<S, F> fmt::Debug for WithState<S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WithState").finish_non_exhaustive()
    }
}
