//! [`Connection`]: a client's session at its own path. Its mailbox passes each call and each event to it.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::AtomicBool},
    time::Instant,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response};

use super::{call::ClientCall, channel::Channel, permission_cache::CachedPermissions};
use crate::{
    api::{
        directory::{ClusterLookup, internal_error},
        session::Session,
    },
    base::{
        clock,
        logging::{debug, error, warn},
        message_of, without_data,
    },
    hub::{
        AccessPermit, BoundHandler, Call, Denial, HandlerCall, HandlerFault, Hub, Order,
        RefusalCause, RefusedClient, Visit,
    },
    id::{Principal, PushKey, SessionId, TopicName},
    message::Message,
    proto::{CallError, Close, CloseCode, FailureKind, PushQueue, wire::channels::Envelope},
};

/// A session as its calls see it, with what they share.
pub(super) struct Connection {
    /// The handler of the session's own path.
    pub(super) own: Channel,
    pub(super) permissions: CachedPermissions,
    is_channel: bool,
    /// True once the handler's `ready` is known to be done, so that later messages need not lock the core
    /// to check.
    pub(super) is_ready_done: AtomicBool,
    /// Lets one call at a time run `ready`, and keeps its refusal for the others.
    pub(super) ready_refusal: tokio::sync::Mutex<Option<Box<Close>>>,
    /// True once this node has left a push to the next owner, because it shuts down. Later pushes must follow that one.
    pub(super) has_handed_over_push: AtomicBool,
    /// True once a handler has dismissed this client. Its connection has stayed open meanwhile, and may have sent more.
    pub(super) is_dismissed: AtomicBool,
    /// False for a visitor, whose id names no session.
    pub(super) has_session: bool,
    /// The visit of a client without a session. It must not end before the handler has returned.
    _visit: Option<Visit>,
}

impl Connection {
    pub(super) fn new(own: Channel) -> Self {
        Self {
            is_channel: own.route.handler().is_channel(),
            own,
            permissions: CachedPermissions::default(),
            is_ready_done: false.into(),
            ready_refusal: None.into(),
            has_handed_over_push: false.into(),
            is_dismissed: false.into(),
            has_session: true,
            _visit: None,
        }
    }

    /// Binds the handler of the permit's topic to a visitor: a client that makes one request without a session. `None`
    /// if no route of sessions matches.
    pub(super) fn for_visitor(
        directory: &Arc<ClusterLookup>,
        permit: &AccessPermit,
    ) -> Option<Self> {
        let id = permit.visitor().map_or_else(SessionId::random, |(id, _)| *id);
        let mut visitor = Self::new(Channel::admitted(directory, id, permit)?);
        visitor.own.buckets = directory.hub.gate().limiter().sessionless_buckets(permit);
        visitor.is_ready_done = true.into(); // The gate has called `ready`, or a guard has decided instead.
        visitor.has_session = false;
        visitor._visit = permit.visitor().map(|(_, visit)| Arc::clone(visit));
        Some(visitor)
    }

    pub(super) fn session(&self) -> &Session {
        &self.own.session
    }

    pub(super) fn id(&self) -> SessionId {
        self.session().id()
    }

    pub(super) fn hub(&self) -> &Arc<Hub> {
        self.session().hub()
    }

    pub(super) fn directory(&self) -> &Arc<ClusterLookup> {
        self.session().directory()
    }

    /// Returns whether the session's own path is a channel of an `App`. Its messages then pass the gate as those to any
    /// channel do.
    pub(super) fn is_channel(&self) -> bool {
        self.is_channel
    }

    /// Returns the channel of an `App` that a message names in its envelope.
    pub(super) fn app_topic_of<'a>(&self, call: &'a Call) -> Option<&'a str> {
        let Call::Message(message) = call else { return None };
        Envelope::topic_of(message).filter(|topic| self.directory().table.is_channel(topic))
    }

    /// Returns whether a call that is not stored is a query to the session's own path.
    pub(super) fn is_query(&self, call: &Call) -> bool {
        let kind = || self.hub().gate().channels.of(self.own.topic());
        self.is_channel
            && match call {
                Call::Message(message) | Call::Asked(message, _) => {
                    kind().is_some_and(|kind| kind.is_query(message))
                }
                #[cfg(feature = "socketio")]
                Call::Event(event) => kind().is_some_and(|kind| kind.has_query(&event.name)),
                _ => false,
            }
    }

    /// Passes a plain HTTP request to the handler. Returns its response, 500 if it panics, or `None` if it does not
    /// answer.
    ///
    /// A request that writes, such as a POST, first waits for the rate limits. If the handler answers it, it counts as
    /// one message against them.
    pub(super) async fn request(&self, request: Request<Bytes>) -> Option<Response<Bytes>> {
        let written_bytes = (!request.method().is_safe()).then_some(request.body().len());
        if written_bytes.is_some() {
            self.try_wait_for_rate(self.own.buckets, || self.subject()).await;
        }
        let handler = self.own.route.handler();
        let answer = async { handler.request(self.session(), request).await };
        let answer = self.directory().run_charging_new_topics(self.own.buckets, answer);
        let answer = AssertUnwindSafe(answer).catch_unwind().await.unwrap_or_else(|panic| {
            let route = &*self.own.route.template;
            let panic = message_of(&*panic);
            error!(route, panic, "handler panicked, request answered with 500");
            Some(internal_error("the handler failed"))
        });
        if let (Some(bytes), Some(_)) = (written_bytes, &answer) {
            self.charge(bytes, clock::now());
        }
        answer
    }

    /// Ends the session because its handler has returned `close`, and records each waiting push that this drops.
    /// `running_push` is the push that the handler was running, if any.
    pub(super) fn abort(&self, close: Close, running_push: Option<&PushKey>) {
        let hub = self.hub();
        let denial = Denial::of_close(RefusalCause::Handler, close.clone());
        let aborted = hub.abort(self.id(), close, running_push);
        for push in aborted.dropped {
            let call = self.unrun_call(push.message);
            let subject = self.sender_of(&call);
            hub.gate().refusals().record_dropped_push(&subject, &denial, aborted.is_connected);
            self.record_failure(&call, &denial.close().clone().into());
        }
    }

    /// Records how long a call or an event has taken, and returns its result. A failure at the limit of topics counts as a
    /// refusal.
    pub(super) fn record_end(
        &self,
        began: Instant,
        result: Result<(), CallError>,
    ) -> Result<(), CallError> {
        self.hub().counters().end_call(began);
        if let Err(error) = &result
            && error.kind() == FailureKind::TopicLimit
        {
            self.record_refusal_by_handler(RefusalCause::Topics, error);
        }
        result
    }

    /// Records an error as a refusal of this client, and returns the close that the client gets for it.
    pub(super) fn record_refusal_by_handler(
        &self,
        cause: RefusalCause,
        error: &CallError,
    ) -> Close {
        let denial = Denial::of_close(cause, error.answer().clone());
        self.hub().gate().refusals().refuse(&self.subject(), denial).close().clone()
    }

    /// Describes this client at its own path, for refusal statistics and logs.
    pub(super) fn subject(&self) -> RefusedClient {
        RefusedClient {
            route: Some(Arc::clone(&self.own.route.template)),
            topic: Some(self.own.topic().clone()),
            principal: self.session().principal().cloned(),
            session: Some(self.id()),
        }
    }

    /// Describes this client in one of its channels, for refusal statistics and logs.
    pub(super) fn refused_client_in(&self, topic: &TopicName) -> RefusedClient {
        let route = self.directory().table.sessions_at(topic);
        let route = route.map(|route| Arc::clone(&route.template));
        RefusedClient { route, topic: Some(topic.clone()), ..self.subject() }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.directory().requesters.release(self.id());
    }
}

impl BoundHandler for Connection {
    /// Each kind of call has a future of its own, so that the frequent ones allocate no room for the others.
    fn call(&self, call: Call) -> BoxFuture<'_, Result<(), CallError>> {
        match call {
            Call::Push(queue) => Box::pin(self.run_next_push(queue)),
            Call::Begun(push, running) => Box::pin(async move {
                let _running = running;
                self.run(&mut ClientCall::of_push(self, push)).await
            }),
            _ if call.is_message() => Box::pin(self.run_unstored(call)),
            _ => Box::pin(self.handle_event(call)),
        }
    }

    fn order_of(&self, call: &Call) -> Order {
        match call {
            Call::Push(queue) => Order::In(*queue),
            Call::Begun(push, _) => Order::In(push.queue),
            Call::Disconnect(_) => Order::Last,
            _ if self.is_query(call) => Order::Query,
            _ => self
                .app_topic_of(call)
                .map_or(Order::SESSION, |topic| Order::Ephemeral(PushQueue::of_channel(topic))),
        }
    }

    fn end(&self, close: Close) {
        self.abort(close, None);
    }

    fn record_displaced(&self, call: &Call) {
        let Call::Message(message) = call else { return };
        let subject = self.sender_of(&self.unrun_call(message.clone()));
        let why = "too many calls of its client wait for a handler";
        self.record_dropped_ephemeral(&subject, RefusalCause::Handler, why);
    }

    /// Logs a handler's error, refusal or panic, under the route of the channel that failed or else the session's own.
    /// Repeated causes are throttled, and carry a count. The session's id is shortened to eight characters.
    fn log(&self, fault: HandlerFault<'_>) {
        let channel = match fault {
            HandlerFault::Error(error) => error.channel(),
            HandlerFault::Panic(_) => None,
        };
        let table = &self.directory().table;
        let failed_route =
            channel.and_then(|topic| table.sessions_at(topic)).unwrap_or(&self.own.route);
        let route = &*failed_route.template;
        let session = self.has_session.then(|| self.id().to_string());
        let session = session.as_ref().map(|id| &id[..8]);
        let principal = self.session().principal().map(Principal::as_str);
        let topic = channel.unwrap_or_else(|| self.own.topic()).as_str();
        match fault {
            HandlerFault::Error(CallError::EndsSession {
                close: Close { code, reason, .. },
                ..
            }) => {
                if let Some(sessions) =
                    failed_route.close_warnings.count(reason, principal, clock::now())
                {
                    warn!(route, topic, principal, session, ?code, %reason, sessions, "handler ended the session");
                }
            }
            HandlerFault::Error(CallError::Failed(failed)) => {
                let cause = &*without_data(&failed.cause);
                if failed.is_refusal() {
                    debug!(route, topic, principal, session, cause, "message refused");
                } else if let Some(messages) =
                    failed_route.failure_warnings.count(cause, principal, clock::now())
                {
                    warn!(
                        route,
                        topic,
                        principal,
                        session,
                        cause,
                        messages,
                        "handler failed, session goes on"
                    );
                }
            }
            HandlerFault::Panic(panic) => {
                let panic = &*without_data(panic);
                let close = Close::new(CloseCode::Internal, format!("it panicked: {panic}"));
                self.record_failure(&self.unrun_call(Message::text("")), &close.into());
                error!(
                    route,
                    topic, principal, session, panic, "handler panicked, session closed (1011)"
                );
            }
        }
    }
}
