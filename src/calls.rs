//! Runs the application's handlers. This file gives each session its mailbox, which starts a call when its turn has come.
//!
//! `call` parses the call, and `run` has the one loop that runs it. The loop's steps are `rates`, `access`, `deadline`,
//! the handler of a `channel`, and `outcome`. A session's `connection` holds what its calls share.
//!
//! `subscriptions` and `reauthorization` decide which channels a client reads, and `renewals` for how long.

mod access;
mod call;
mod channel;
mod connection;
mod deadline;
mod events;
mod map_checks;
mod outcome;
mod permission_cache;
mod rates;
mod reauthorization;
mod renewals;
mod run;
mod sockets;
mod streams;
mod subscriptions;
#[cfg(any(feature = "grpc", feature = "socketio"))]
mod user_inbox;
mod versions;

use std::{
    fmt,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tracing::Span;

use crate::{
    api::{
        directory::{
            BareSockets, ClusterLookup, LatestRequests, Params, Route, RouteTable, UserClaims,
        },
        members::Members,
        session::Session,
        users::topic_of,
        websocket::WebSocket,
    },
    base::Tasks,
    hub::{
        AccessNews, AccessPermit, Application, BareSocketParts, CountedSocket, Denial,
        EventReceivers, GatedMailbox, Hub, Intent, Mailbox, PresenceSharing, RefusalCause,
        RefusedClient, Requester, RouteGuards, SocketQueue,
    },
    id::{Principal, SessionId, TopicName},
    proto::{Attached, SessionRecord, wire::channels::OWN_USER},
    server::Negotiation,
};
#[cfg(feature = "socketio")]
use crate::{
    hub::{Emitted, EventForm},
    message::Message,
};

use channel::Channel;
use connection::Connection;
use sockets::BoundSocket;

/// The routes of a node, and the mailboxes of the sessions that are in use.
pub(crate) struct Routes {
    directory: Arc<ClusterLookup>,
    /// The queue of handler calls for each session. It lives as long as a task fills it or runs it.
    mailboxes: Mutex<Mailboxes>,
    /// True if the gate or any route has a guard.
    has_guards: bool,
}

#[derive(Default)]
struct Mailboxes {
    by_session: FxHashMap<SessionId, Weak<Mailbox>>,
    /// The map size that triggers a sweep of the entries of dropped mailboxes.
    sweep_at: usize,
}

impl Routes {
    /// Creates the routes, whose handlers `hub` calls from now on. They run as tasks of `clients`, which
    /// shutdown waits for. `span` is that of the node.
    pub(crate) fn new(
        table: RouteTable,
        hub: Arc<Hub>,
        clients: Tasks,
        members: Members,
        span: Span,
    ) -> Arc<Self> {
        let has_guards = hub.gate().has_guards() || table.has_guards();
        let is_channel = table.channel_topics();
        hub.with(|core, _| core.set_channel_topics(is_channel));
        let requesters = LatestRequests::default();
        let bare_sockets = BareSockets::default();
        let directory = Arc::new(ClusterLookup {
            table,
            hub,
            members,
            clients,
            requesters,
            bare_sockets,
            watched_streams: Mutex::default(),
            #[cfg(feature = "sqlx-0_9")]
            database: Default::default(),
            #[cfg(feature = "tables")]
            tables: Default::default(),
        });
        directory.table.cluster.set(&directory);
        let routes = Arc::new(Self { directory, mailboxes: Mutex::default(), has_guards });
        let receivers: Weak<Self> = Arc::downgrade(&routes);
        routes.directory.hub.set_handlers(receivers, span);
        routes
    }

    /// Returns the user of the session that a request wants to resume.
    fn user_of_named_session(&self, requester: &Requester) -> Option<Principal> {
        let head = requester.head();
        let session = Negotiation::read(&head.uri, &head.headers).ok()?.tracking_id.session()?;
        self.directory
            .hub
            .read(|core| core.replica().session_or_closed(session)?.holder.principal.clone())
    }

    /// Returns the handlers, by path template and by name.
    pub(crate) fn table(&self) -> &RouteTable {
        &self.directory.table
    }

    /// Returns the directory of the cluster's sessions and nodes.
    pub(crate) fn directory(&self) -> Arc<ClusterLookup> {
        Arc::clone(&self.directory)
    }

    /// Returns the session `id`, on whichever node its client is, if this node knows the session.
    pub(crate) fn locate(&self, id: SessionId) -> Option<Session> {
        self.directory.session(id)
    }

    /// Returns a session's mailbox (its queue of handler calls), and creates it if none is in use. `None`
    /// if the path has no handler.
    ///
    /// Entries of dropped mailboxes are removed whenever the map has doubled, plus 64 so that a small map is rarely
    /// swept.
    fn session_mailbox(
        &self,
        session: SessionId,
        path: &str,
        principal: Option<&Principal>,
    ) -> Option<Arc<Mailbox>> {
        let mut mailboxes = self.mailboxes.lock();
        if let Some(mailbox) = mailboxes.by_session.get(&session).and_then(Weak::upgrade) {
            return Some(mailbox);
        }
        let own = Channel::new(&self.directory, session, path, principal);
        #[cfg(any(feature = "grpc", feature = "socketio"))]
        let own =
            own.or_else(|| Channel::for_user_inbox(&self.directory, session, path, principal));
        let connection = Connection::new(own?);
        let create = if connection.is_channel() { Mailbox::of_channel } else { Mailbox::new };
        let mailbox = Arc::new(create(connection, self.directory.clients.clone()));
        if mailboxes.by_session.len() >= mailboxes.sweep_at {
            mailboxes.by_session.retain(|_, mailbox| mailbox.strong_count() > 0);
            mailboxes.sweep_at = 64 + 2 * mailboxes.by_session.len();
        }
        mailboxes.by_session.insert(session, Arc::downgrade(&mailbox));
        Some(mailbox)
    }
}

impl EventReceivers for Routes {
    fn mailbox_for(&self, session: &SessionRecord) -> Option<Arc<Mailbox>> {
        self.session_mailbox(session.id, &session.path, session.holder.principal.as_ref())
    }

    /// Acts on a change of access rights. Closes the bare WebSockets (those without a session) of a dismissed user, or
    /// makes all users reconnect theirs if this node has missed dismissals. For a topic whose delivery is held back,
    /// or a grant that is due, asks the guards again.
    fn handle_access(&self, news: AccessNews) {
        match news {
            AccessNews::Dismissed { dismissal, at } => {
                self.directory.bare_sockets.dismiss(&dismissal, at)
            }
            AccessNews::InDoubt => self.directory.bare_sockets.reconnect_all(),
            AccessNews::Held { session, topic } => {
                let first_answer_signal = None;
                self.directory.spawn_reauthorization(session, topic, first_answer_signal)
            }
            AccessNews::Due(renewal) => self.directory.spawn_renewal(renewal),
        }
    }
}

impl Application for Routes {
    fn has_route(&self, path: &str) -> bool {
        self.table().sessions_at(path).is_some()
    }

    fn is_bare(&self, path: &str) -> bool {
        self.table().at(path).is_some_and(|found| matches!(found.value, Route::WebSockets(..)))
    }

    #[cfg(any(feature = "grpc", feature = "socketio"))]
    fn has_guards(&self) -> bool {
        self.has_guards
    }

    /// Authenticates a request, and discards any earlier result. Returns the requester with its user. Response headers
    /// from the application go into `response_headers`.
    fn identify<'a>(
        &'a self,
        mut requester: Requester,
        topic: Option<&'a TopicName>,
        response_headers: &'a mut HeaderMap,
    ) -> BoxFuture<'a, Result<Requester, Denial>> {
        requester.begin_sign_in(&self.directory.hub);
        Box::pin(self.directory.hub.gate().identify(
            &self.directory,
            requester,
            topic,
            response_headers,
            |requester| self.user_of_named_session(requester),
        ))
    }

    /// Asks the gate, which checks authorization and rate limits, whether a client may use `topic` as it intends.
    fn admit<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
        intent: Intent,
    ) -> BoxFuture<'a, Result<AccessPermit, Denial>> {
        let hub = &self.directory.hub;
        Box::pin(hub.gate().admit(hub, &self.directory, requester, topic, intent))
    }

    /// Asks the gate whether a session may use a topic, for a message that is not stored. May reuse a cached decision.
    fn admit_again<'a>(
        &'a self,
        requester: &'a Requester,
        asked: (SessionId, &'a TopicName, Intent),
    ) -> BoxFuture<'a, Result<AccessPermit, Denial>> {
        let hub = &self.directory.hub;
        Box::pin(hub.gate().admit_again(hub, &self.directory, requester, asked))
    }

    /// Records for operators that a limit of the node has refused a client, and returns `denial`.
    fn refuse(&self, requester: &Requester, topic: Option<&TopicName>, denial: Denial) -> Denial {
        let subject = RefusedClient {
            route: topic
                .and_then(|topic| self.directory.route_of(topic))
                .map(|route| route.template),
            topic: topic.cloned(),
            principal: requester.holder().principal.clone(),
            session: None,
        };
        self.directory.hub.gate().refusals().refuse(&subject, denial)
    }

    /// Returns the queue through which an admitted client's messages reach its handler. Without a `session`, the queue
    /// serves a single message. `None` if the path has no handler of sessions.
    ///
    /// If the node has guards, the client's request is kept for them. If its user or claims have changed,
    /// delivery of the topics that it chose is held back until their guards agree again.
    fn mailbox(&self, permit: &AccessPermit, session: Option<SessionId>) -> Option<GatedMailbox> {
        let (id, mailbox) = match session {
            Some(id) => (id, self.session_mailbox(id, permit.topic(), permit.principal())?),
            None => {
                let visitor = Connection::for_visitor(&self.directory, permit)?;
                (visitor.id(), Arc::new(Mailbox::new(visitor, self.directory.clients.clone())))
            }
        };
        let (directory, hub) = (&self.directory, &self.directory.hub);
        let route = || self.table().sessions_at(permit.topic());
        let is_asked_again = hub.gate().covers_any()
            || self.has_guards
                && (session.is_some()
                    || route().is_some_and(|route| route.handler().names_topics()));
        if is_asked_again
            && directory.requesters.insert(id, &mailbox, permit.requester()) == UserClaims::Changed
        {
            for topic in hub.with(|core, _| core.hold_chosen_topics(id)) {
                let first_answer_signal = None;
                directory.spawn_reauthorization(id, topic, first_answer_signal);
            }
        }
        // Clients of gRPC, Socket.IO and plain HTTP connect to a channel's own path, and never subscribe to it.
        if session.is_some() && route().is_some_and(|route| route.handler().is_channel()) {
            directory.watch_version(permit.topic(), permit.requester());
        }
        Some(GatedMailbox::new(mailbox, permit, session, hub))
    }

    fn resume_channels(&self, attached: &Attached) -> Option<BoxFuture<'static, ()>> {
        self.directory.resume_channels(attached.session, attached.key)
    }

    /// Asks whether the client of `permit` may also read the channel `name`, and returns a permit for that channel. A
    /// signed-in client may always read `@me`, the topic of its own user.
    fn admit_reader<'a>(
        &'a self,
        permit: &'a AccessPermit,
        name: &'a str,
        intent: Intent,
    ) -> BoxFuture<'a, Result<AccessPermit, Denial>> {
        Box::pin(async move {
            if let Some(user) = permit.principal().filter(|_| name == OWN_USER) {
                return Ok(permit.for_own_user(topic_of(user)));
            }
            let topic = TopicName::parse(name)
                .map_err(|error| Denial::new(RefusalCause::Guard, error.to_string()))?;
            self.directory.admit_to_channel(permit.requester(), &topic, intent).await
        })
    }

    #[cfg(any(feature = "grpc", feature = "socketio"))]
    fn admit_to_inbox<'a>(
        &'a self,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<Option<AccessPermit>, Denial>> {
        Box::pin(async move {
            let Some(user) = &requester.holder().principal else { return Ok(None) };
            let hub = &self.directory.hub;
            hub.gate()
                .admit_to_inbox(hub, &self.directory, requester, &topic_of(user))
                .await
                .map(Some)
        })
    }

    /// Passes a plain HTTP request to the handler of its path. Without a `session`, the handler gets a temporary one.
    /// Returns `None` if there is no handler, or if the handler does not answer the request.
    fn request<'a>(
        &'a self,
        permit: &'a AccessPermit,
        session: Option<SessionId>,
        request: Request<Bytes>,
    ) -> BoxFuture<'a, Option<Response<Bytes>>> {
        let connection = match session {
            Some(id) => Channel::new(&self.directory, id, permit.topic(), permit.principal())
                .map(Connection::new),
            None => Connection::for_visitor(&self.directory, permit),
        };
        Box::pin(async move { connection?.request(request).await })
    }

    fn presence_sharing(&self, path: &TopicName) -> Option<Arc<PresenceSharing>> {
        self.directory.presence_sharing(path).cloned()
    }

    /// Builds the parts that serve a bare WebSocket (one without a session) for an admitted client. `None` if the path
    /// has no handler of bare WebSockets.
    fn bare(&self, permit: &AccessPermit) -> Option<BareSocketParts> {
        let found = self.table().at(permit.topic())?;
        let Route::WebSockets(_, handler) = found.value else { return None };
        let hub = &self.directory.hub;
        let queue = Arc::new(SocketQueue::new());
        let params = Params::new(&found.params);
        let path = permit.topic().clone();
        let socket = WebSocket::new(
            path,
            params,
            permit.principal().cloned(),
            Arc::clone(&queue),
            Arc::clone(hub),
        );
        let bound = BoundSocket::new(&self.directory, socket, handler, &queue, permit);
        let mailbox = Arc::new(Mailbox::new(bound, self.directory.clients.clone()));
        let no_session = None;
        let mailbox = GatedMailbox::new(mailbox, permit, no_session, hub);
        let counted = CountedSocket::new(Arc::clone(hub));
        Some(BareSocketParts { mailbox, queue, whole_bytes: handler.whole_bytes(), counted })
    }

    #[cfg(feature = "socketio")]
    fn event_form(&self, path: &str) -> EventForm {
        match self.table().sessions_at(path).map(|route| route.handler()) {
            Some(handler) if handler.knows_events() => EventForm::Arguments,
            Some(handler) if !handler.is_channel() => EventForm::Messages,
            _ => EventForm::Calls, // An inbox has no route.
        }
    }

    #[cfg(feature = "socketio")]
    fn to_push(&self, path: &str, event: &Emitted) -> Option<(String, Message)> {
        let handler = self.table().sessions_at(path)?.handler();
        match self.directory.hub.gate().channels.of(path) {
            Some(kind) if kind.has_query(&event.name) => None,
            _ if handler.is_channel() => event.to_keyed_call(),
            _ => handler.to_push(event),
        }
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Routes").finish_non_exhaustive()
    }
}
