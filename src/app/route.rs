//! The routes of a node: which handler serves which path.

mod table;

use std::{
    collections::HashMap,
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use tracing::Span;

use crate::{
    app::{
        members::Members,
        session::Session,
        websocket::{AnyWebSocketHandler, WebSocket},
    },
    hub::{
        Bare, Call, Callee, CountedSocket, Fault, Front, Happening, Hub, Line, Mailbox, Tasks,
        because, clock,
        logging::{debug, error, warn},
        message_of,
    },
    id::{Principal, SessionId, TopicName},
    proto::Close,
};
#[cfg(feature = "socketio")]
use crate::{
    hub::{Emitted, Handshake, Rejection},
    message::Message,
};

pub use table::{InvalidRoute, RouteInfo, SwapError};
pub(crate) use table::{Route, Table};

use table::SessionRoute;

/// The routes of a node, and the mailboxes of the sessions that are in use.
pub(crate) struct Routes {
    directory: Arc<Directory>,
    clients: Tasks,
    /// The queue of handler calls for each session. It lives as long as a task fills it or runs it.
    mailboxes: Mutex<Mailboxes>,
}

#[derive(Default)]
struct Mailboxes {
    by_session: HashMap<SessionId, Weak<Mailbox>>,
    /// The map size that triggers a sweep of the entries of dropped mailboxes.
    sweep_at: usize,
}

impl Routes {
    /// Creates the routes, whose handlers `hub` calls from now on. They run as tasks of `clients`, which
    /// shutdown waits for. `span` is that of the node.
    pub(crate) fn new(
        table: Table,
        hub: Arc<Hub>,
        clients: Tasks,
        members: Members,
        span: Span,
    ) -> Arc<Self> {
        let directory = Arc::new(Directory { table, hub, members });
        let routes = Arc::new(Self { directory, clients, mailboxes: Mutex::default() });
        let front: Weak<Self> = Arc::downgrade(&routes);
        routes.directory.hub.set_handlers(front, span);
        routes
    }

    /// Returns the handlers, by path template and by name.
    pub(crate) fn table(&self) -> &Table {
        &self.directory.table
    }

    /// Returns the directory of the cluster's sessions and nodes.
    pub(crate) fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory)
    }

    /// Returns the session `id`, on whichever node its client is, if this node knows the session.
    pub(crate) fn locate(&self, id: SessionId) -> Option<Session> {
        self.directory.session(id)
    }

    fn bind(
        &self,
        id: SessionId,
        path: &str,
        principal: Option<&Principal>,
    ) -> Option<BoundSession> {
        let found = self.table().at(path)?;
        let Route::Sessions(route) = found.value else { return None };
        let name = TopicName::parse(path).ok()?;
        let params = Params::new(&found.params);
        let session = Session::new(id, name, params, principal.cloned(), self.directory());
        Some(BoundSession { session, route: Arc::clone(route), was_ready: false.into() })
    }
}

/// Finds the sessions and the nodes of the cluster.
pub(crate) struct Directory {
    table: Table,
    pub(super) hub: Arc<Hub>,
    pub(super) members: Members,
}

impl Directory {
    /// Returns the session `id`, on whichever node its client is, if this node knows the session.
    pub(super) fn session(self: &Arc<Self>, id: SessionId) -> Option<Session> {
        let (path, principal) = self.hub.look(|core| {
            let known = core.replica().session(id)?;
            Some((Arc::clone(&known.path), known.holder.principal.clone()))
        })?;
        let params = self.table.at(&path).map(|found| Params::new(&found.params));
        let name = TopicName::parse(&path).ok()?;
        Some(Session::new(id, name, params.unwrap_or_default(), principal, Arc::clone(self)))
    }
}

impl Front for Routes {
    fn has_route(&self, path: &str) -> bool {
        self.table().sessions_at(path).is_some()
    }

    fn mailbox(
        &self,
        session: SessionId,
        path: &str,
        principal: Option<&Principal>,
    ) -> Option<Arc<Mailbox>> {
        let mut mailboxes = self.mailboxes.lock();
        if let Some(mailbox) = mailboxes.by_session.get(&session).and_then(Weak::upgrade) {
            return Some(mailbox);
        }
        let mailbox = self.visitor(session, path, principal)?;
        if mailboxes.by_session.len() >= mailboxes.sweep_at {
            mailboxes.by_session.retain(|_, mailbox| mailbox.strong_count() > 0);
            mailboxes.sweep_at = 64 + 2 * mailboxes.by_session.len();
        }
        mailboxes.by_session.insert(session, Arc::downgrade(&mailbox));
        Some(mailbox)
    }

    #[cfg(feature = "socketio")]
    fn knows_events(&self, path: &str) -> bool {
        self.table().sessions_at(path).is_some_and(|route| route.handler().knows_events())
    }

    #[cfg(feature = "socketio")]
    fn to_push(&self, path: &str, event: &Emitted) -> Option<(String, Message)> {
        self.table().sessions_at(path)?.handler().to_push(event)
    }

    #[cfg(feature = "socketio")]
    fn admit(&self, handshake: Handshake) -> BoxFuture<'_, Result<(), Rejection>> {
        let Some(route) = self.table().sessions_at(&handshake.path) else {
            return Box::pin(async { Err(Rejection::new("Invalid namespace")) });
        };
        let handler = route.handler();
        Box::pin(async move {
            let admitted = AssertUnwindSafe(async { handler.admit(handshake).await });
            admitted.catch_unwind().await.unwrap_or_else(|panic| {
                let panic = message_of(&*panic);
                error!(panic, "handler panicked, Socket.IO client refused");
                Err(Rejection::new("the handler failed"))
            })
        })
    }

    fn request<'a>(
        &'a self,
        session: SessionId,
        path: &str,
        principal: Option<&Principal>,
        request: Request<Bytes>,
    ) -> BoxFuture<'a, Option<Response<Bytes>>> {
        let bound = self.bind(session, path, principal);
        Box::pin(async move {
            let BoundSession { session, route, .. } = bound?;
            let handler = route.handler();
            let answer = async { handler.request(&session, request).await };
            AssertUnwindSafe(answer).catch_unwind().await.unwrap_or_else(|panic| {
                let route = &*route.template;
                let panic = message_of(&*panic);
                error!(route, panic, "handler panicked, request answered with 500");
                Some(internal_error("the handler failed"))
            })
        })
    }

    fn visitor(
        &self,
        session: SessionId,
        path: &str,
        principal: Option<&Principal>,
    ) -> Option<Arc<Mailbox>> {
        let bound = self.bind(session, path, principal)?;
        Some(Arc::new(Mailbox::new(bound, self.clients.clone())))
    }

    fn shared_presence(&self, path: &str) -> Option<Arc<[String]>> {
        self.table().sessions_at(path)?.shared_attributes.get().cloned()
    }

    fn is_bare(&self, path: &str) -> bool {
        self.table().at(path).is_some_and(|found| matches!(found.value, Route::WebSockets(_)))
    }

    fn bare(&self, path: &str, principal: Option<Principal>) -> Option<Bare> {
        let found = self.table().at(path)?;
        let Route::WebSockets(handler) = found.value else { return None };
        let name = TopicName::parse(path).ok()?;
        let line = Arc::new(Line::new());
        let hub = Arc::clone(&self.directory.hub);
        let params = Params::new(&found.params);
        let socket = WebSocket::new(name, params, principal, Arc::clone(&line), hub);
        let bound = BoundSocket { socket, handler: Arc::clone(handler), line: Arc::clone(&line) };
        let mailbox = Arc::new(Mailbox::new(bound, self.clients.clone()));
        let counted = CountedSocket::new(Arc::clone(&self.directory.hub));
        Some(Bare { mailbox, line, whole_bytes: handler.whole_bytes(), counted })
    }
}

/// Returns a response with the status 500.
pub(super) fn internal_error(body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

/// The path parameters that the route's template captured, by name.
#[derive(Default)]
pub(super) struct Params(Box<[(Box<str>, Box<str>)]>);

impl Params {
    fn new(params: &matchit::Params<'_, '_>) -> Self {
        let mut all = Vec::with_capacity(params.len());
        all.extend(params.iter().map(|(name, value)| (name.into(), value.into())));
        Self(all.into())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(param, _)| **param == *name).map(|(_, value)| &**value)
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routes").finish_non_exhaustive()
    }
}

/// A route's handler, bound to the session whose events it receives.
struct BoundSession {
    session: Session,
    route: Arc<SessionRoute>,
    /// True once the handler's `ready` is known to be done, so that later messages need not lock the core
    /// to check.
    was_ready: AtomicBool,
}

impl BoundSession {
    /// Calls [`ready`](Self::ready) before a message, unless it is known to be done.
    async fn ready_for_message(&self) -> Result<(), Close> {
        if self.was_ready.load(Ordering::Relaxed) { Ok(()) } else { self.ready().await }
    }

    /// Calls the handler's `ready` for the session, unless that was done before.
    async fn ready(&self) -> Result<(), Close> {
        let id = self.session.id();
        let hub = self.session.hub();
        let known = hub.look(|core| core.replica().session(id).map(|known| known.ready));
        if known == Some(false) {
            let ready = self.route.handler().call(&self.session, Call::Ready).await;
            // Any error of `ready` ends the session, because a session that has not joined its topics is
            // useless.
            ready.map_err(|close| Close { failure: None, ..close })?;
            let has_topics = hub.with(|core, now| {
                core.set_ready(id, now);
                let topics = core.replica().topics();
                let mut joined = core.replica().topics_of(id).iter();
                joined.any(|&topic| topics.get(topic).name.private_session().is_none())
            });
            if !has_topics {
                self.route.log_no_topics();
            }
        }
        // If this node does not know the session yet, it may be replicated here later and still need `ready`.
        self.was_ready.store(known.is_some(), Ordering::Relaxed);
        Ok(())
    }

    /// Passes the next push to the handler. Does nothing if no push is pending, or if another node handles
    /// the session's pushes.
    async fn push(&self) -> Result<(), Close> {
        let id = self.session.id();
        let hub = self.session.hub();
        self.ready_for_message().await?;
        let Some((key, message)) = hub.with(|core, now| core.begin_push(id, now)) else {
            return Ok(());
        };
        if key.answered().is_some() {
            // This push is the client's reply to `Session::ask`. The caller has it already, so skip the handler.
            hub.with(|core, now| core.finish_push(id, &key, now));
            return Ok(());
        }
        hub.counters().received();
        let handler = self.route.handler();
        let handling = async {
            let result = handler.call(&self.session, Call::Message(message)).await;
            self.session.conclude(&result);
            result
        };
        let result = because(id, key.clone(), handling).await;
        hub.with(|core, now| core.finish_push(id, &key, now));
        result
    }
}

impl Callee for BoundSession {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<(), Close>> {
        Box::pin(async move {
            let hub = self.session.hub();
            let began = hub.counters().begin_call();
            let is_message = matches!(call, Call::Message(_));
            #[cfg(feature = "socketio")]
            let is_message = is_message || matches!(call, Call::Event(_));
            if is_message {
                hub.counters().received();
            }
            let result = match call {
                Call::Ready => self.ready().await,
                Call::Push => self.push().await,
                // The client may have reconnected or left since this was queued. Report its current state.
                Call::Detached(_) => match hub.absence(self.session.id()) {
                    Some(why) => {
                        self.route.handler().call(&self.session, Call::Detached(why)).await
                    }
                    None => Ok(()),
                },
                Call::Resumed if hub.absence(self.session.id()).is_some() => Ok(()),
                _ if is_message => {
                    self.ready_for_message().await?;
                    self.route.handler().call(&self.session, call).await
                }
                _ => self.route.handler().call(&self.session, call).await,
            };
            hub.counters().end_call(began);
            result
        })
    }

    fn end(&self, close: Close) {
        self.session.close(close);
    }

    fn log(&self, fault: Fault<'_>) {
        let route = &*self.route.template;
        let session = self.session.id().to_string();
        let session = &session[..8];
        match fault {
            Fault::Error(Close { code, reason, .. }) => {
                if let Some(sessions) = self.route.ended.count(clock::now()) {
                    warn!(route, session, ?code, %reason, sessions, "handler ended the session");
                }
            }
            Fault::Message(cause) => {
                if let Some(messages) = self.route.failed.count(clock::now()) {
                    warn!(route, session, cause, messages, "handler failed, session goes on");
                }
            }
            Fault::Refusal(cause) => debug!(route, session, cause, "message refused"),
            Fault::Panic(panic) => {
                error!(route, session, panic, "handler panicked, session closed (1011)");
            }
        }
    }
}

/// A handler of bare WebSockets, bound to the socket whose events it receives.
struct BoundSocket {
    socket: WebSocket,
    handler: Arc<dyn AnyWebSocketHandler>,
    line: Arc<Line>,
}

impl Callee<Happening> for BoundSocket {
    fn call(&self, happening: Happening) -> BoxFuture<'_, Result<(), Close>> {
        self.handler.call(&self.socket, happening)
    }

    fn end(&self, close: Close) {
        self.line.close(close.code.get(), close.reason);
    }

    fn log(&self, fault: Fault<'_>) {
        if let Fault::Panic(panic) = fault {
            let path = self.socket.path().as_str();
            error!(path, panic, "handler panicked, WebSocket closed (1011)");
        }
    }
}
