//! The guards that belong to routes: a namespace's `authorize`, and a handler's `ready`.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use tracing::Span;

use super::{ClusterLookup, Route};
use crate::{
    api::{
        handler::AnyHandler,
        rooms,
        session::{ClusterHandle, Session},
    },
    base::{logging::error, message_of},
    hub::{
        AccessPermit, Call, Denial, DryRun, Granted, GuardedRoute, Intent, RefusalCause,
        RefusedClient, Requester, Right, RouteGuards, Visit,
    },
    id::{SessionId, TopicName},
    proto::{Close, CloseReason},
};

const NOT_A_ROOM: &str = "a room that begins with a slash is a topic, and this one is not open to clients: cover \
    it with `App::channel` or `Builder::authorize`, or use `join_topic` and `to_topic` for a name that you trust";

impl RouteGuards for Arc<ClusterLookup> {
    /// Returns the pattern of the route that matches `topic`, and whether its handler has a guard. `None` if no route
    /// matches.
    fn route_of(&self, topic: &TopicName) -> Option<GuardedRoute> {
        Some(match self.table.at(topic)?.value {
            Route::Sessions(route) => GuardedRoute {
                template: Arc::clone(&route.template),
                has_guard: route.handler().has_guard(),
            },
            Route::WebSockets(template, _) => {
                GuardedRoute { template: Arc::clone(template), has_guard: false }
            }
        })
    }

    fn is_internal(&self, topic: &TopicName) -> bool {
        rooms::possible_routes(topic).any(|path| self.table.sessions_at(path).is_some())
    }

    /// Asks the guard of the topic's handler whether a client may use the topic. Without a handler, the client passes.
    fn ask_guard<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
    ) -> BoxFuture<'a, Result<Granted, Denial>> {
        Box::pin(async move {
            match self.table.sessions_at(topic) {
                Some(route) => {
                    route
                        .handler()
                        .ask_guard(requester, topic, ClusterHandle::new(Self::clone(self)))
                        .await
                }
                None => Ok(Granted::new()),
            }
        })
    }

    /// Lets the handler's `ready` accept or refuse a client that has no session. This is a dry run: the handler gets a
    /// stand-in session, and what it sends or publishes has no effect.
    ///
    /// Returns a value that calls the handler's `disconnect` when dropped, or `None` if there is no `ready` to call.
    fn try_ready<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
        session: SessionId,
    ) -> BoxFuture<'a, Result<Option<Visit>, Close>> {
        Box::pin(async move {
            let principal = requester.holder().principal.as_ref();
            let guard_answer = None;
            let Some((session, route)) = self.session_at(session, topic, principal, guard_answer)
            else {
                return Ok(None);
            };
            let handler = route.handler();
            if !handler.has_ready() {
                return Ok(None);
            }
            let dry_run = DryRun::new(session.id(), requester.redacted());
            let mut visit =
                DryRunVisit { session, handler, dry_run, reason: CloseReason::Application };
            let DryRunVisit { session, handler, dry_run, .. } = &visit;
            dry_run.run(handler.call(session, Call::Ready)).await?;
            if let Some(close) = dry_run.closed.lock().take() {
                return Err(close);
            }
            visit.reason = CloseReason::Client;
            Ok(Some(Arc::new(visit) as Visit))
        })
    }
}

impl ClusterLookup {
    /// Asks the gate whether a client has `right` in a topic that it may have named as a Socket.IO room. Refuses a
    /// topic that no guard's pattern covers, such as the server's own, or the path of a namespace.
    pub(crate) async fn admit_to_room(
        self: &Arc<Self>,
        requester: &Requester,
        topic: &TopicName,
        right: Right,
    ) -> Result<AccessPermit, Denial> {
        let gate = self.hub.gate();
        let denial = if gate.covers(topic) {
            let permit =
                gate.admit(&self.hub, self, requester, topic, Intent::Further(right)).await?;
            // A channel's handlers check that for calls, but none sees this message.
            if right == Right::Read || permit.allowed().is_none_or(|allowed| allowed.may_write) {
                return Ok(permit);
            }
            Denial::new(RefusalCause::ReadOnly, "you may only read this channel")
        } else {
            Denial::new(RefusalCause::Guard, NOT_A_ROOM)
        };
        let principal = requester.holder().principal.clone();
        let subject =
            RefusedClient { topic: Some(topic.clone()), principal, ..RefusedClient::default() };
        Err(gate.refusals().refuse(&subject, denial))
    }
}

/// A client without a session, for whom `ready` was called. Dropping this calls `disconnect`.
struct DryRunVisit {
    session: Session,
    handler: Arc<dyn AnyHandler>,
    dry_run: Arc<DryRun>,
    reason: CloseReason,
}

impl Drop for DryRunVisit {
    /// Calls the handler's `disconnect` in a new task, on the stand-in session that its `ready` got. Logs a panic.
    fn drop(&mut self) {
        let session = self.session.clone();
        let handler = Arc::clone(&self.handler);
        let dry_run = Arc::clone(&self.dry_run);
        let call = Call::Disconnect(self.reason);
        self.session.spawn(Span::current(), async move {
            let disconnecting = dry_run.run(async { handler.call(&session, call).await });
            if let Err(panic) = AssertUnwindSafe(disconnecting).catch_unwind().await {
                let path = session.path().as_str();
                let panic = message_of(&*panic);
                error!(path, panic, "`disconnect` panicked after a post without a session");
            }
        });
    }
}

impl Session {
    /// Asks the gate whether this session's client has `right` in a topic other than its own path.
    ///
    /// Guards see the client's request if it has reached this node. Otherwise they see its principal and claims, and an
    /// empty request.
    pub(crate) async fn check_access(&self, topic: &TopicName, right: Right) -> Result<(), Denial> {
        let directory = self.directory();
        let requester = self.requester();
        let hub = &directory.hub;
        let intent = Intent::Further(right);
        hub.gate().admit(hub, directory, &requester, topic, intent).await.map(drop)
    }

    /// Does the same as [`check_access`](Self::check_access), for a topic that is named as a Socket.IO room.
    #[cfg(feature = "socketio")]
    pub(crate) async fn check_room(&self, topic: &TopicName, right: Right) -> Result<(), Denial> {
        self.directory().admit_to_room(&self.requester(), topic, right).await.map(drop)
    }

    /// Joins a topic that the client may have named, if the gate agrees. Returns `None` if the gate refuses. The gate
    /// is asked again each time that the client reconnects.
    ///
    /// If the user may have been removed while the guards decided, undoes the join and starts over.
    #[cfg(feature = "socketio")]
    pub(crate) async fn join_through_gate(
        &self,
        topic: &TopicName,
    ) -> Option<Result<(), crate::api::topic::JoinError>> {
        use crate::proto::Choice;
        let (directory, hub, id) = (self.directory(), self.hub(), self.id());
        loop {
            let key = hub.read(|core| core.attachment_of(id));
            let permit =
                directory.admit_to_room(&self.requester(), topic, Right::Read).await.ok()?;
            let joined = hub.effect(|core, now| {
                let resume_point = None;
                core.join_from(id, topic, Choice::ROOM, resume_point, now)?;
                if let Some(key) = key {
                    core.admit(key, topic); // Lets this connection read the topic.
                }
                Ok(())
            });
            if let Some(key) = key {
                hub.grant_reading(key, &permit);
            }
            if permit.validity(hub).is_valid() {
                return Some(joined.map_err(Into::into));
            }
            let reason_for_client = None;
            let _ = hub.effect(|core, now| core.withdraw_choice(id, topic, reason_for_client, now));
        }
    }

    /// Returns the client as guards see it.
    pub(crate) fn requester(&self) -> Requester {
        let requester =
            self.directory().requesters.latest(self.id()).map(|(requester, _)| requester);
        requester.unwrap_or_else(|| Requester::without_request(self.latest_principal()))
    }

    /// Returns the client as guards see it, or `None` if the guards of channels would miss its request.
    ///
    /// A node stores the request just after it has attached the session, so even a connected client may have none yet.
    pub(crate) fn requester_for_channels(&self) -> Option<Requester> {
        match self.directory().requesters.latest(self.id()) {
            Some((requester, _)) => Some(requester),
            None if self.hub().gate().covers_any() => None,
            None => Some(self.requester()),
        }
    }

    /// Runs a task for this session's client. The node's shutdown waits for it.
    pub(crate) fn spawn(&self, span: Span, task: impl Future<Output = ()> + Send + 'static) {
        self.directory().clients.spawn(span, task);
    }
}
