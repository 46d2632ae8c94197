//! The guards that belong to routes: a namespace's `authorize`, and a handler's `ready`.

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    sync::{Arc, Weak},
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tracing::Span;

use super::{Directory, Route, bound::BoundSession};
use crate::{
    app::{
        handler::AnyHandler,
        rooms,
        session::{ClusterHandle, Session},
    },
    base::{logging::error, message_of},
    hub::{
        Applicant, Call, Denial, Granted, GuardedRoute, Intent, Mailbox, RouteGuards, Trial, Visit,
    },
    id::{SessionId, TopicName},
    proto::{Close, CloseReason},
    server,
};

impl RouteGuards for Arc<Directory> {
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

    fn ask_guard<'a>(
        &'a self,
        applicant: &'a Applicant,
        topic: &'a TopicName,
    ) -> BoxFuture<'a, Result<Granted, Denial>> {
        Box::pin(async move {
            match self.table.sessions_at(topic) {
                Some(route) => {
                    route
                        .handler()
                        .ask_guard(applicant, topic, ClusterHandle::new(Self::clone(self)))
                        .await
                }
                None => Ok(Granted::new()),
            }
        })
    }

    fn try_ready<'a>(
        &'a self,
        applicant: &'a Applicant,
        topic: &'a TopicName,
        session: SessionId,
    ) -> BoxFuture<'a, Result<Option<Visit>, Close>> {
        Box::pin(async move {
            let principal = applicant.holder().principal.as_ref();
            let Some(bound) = BoundSession::new(self, session, topic, principal) else {
                return Ok(None);
            };
            let handler = bound.route.handler();
            if !handler.has_ready() {
                return Ok(None);
            }
            let trial = Trial::new(session, applicant.redacted());
            let session = bound.session.clone();
            let mut visit =
                TrialVisit { session, handler, trial, reason: CloseReason::Application };
            let TrialVisit { session, handler, trial, .. } = &visit;
            trial.run(handler.call(session, Call::Ready)).await?;
            if let Some(close) = trial.closed.lock().take() {
                return Err(close);
            }
            visit.reason = CloseReason::Client;
            Ok(Some(Arc::new(visit) as Visit))
        })
    }
}

/// A client without a session, for whom `ready` was called. Dropping this calls `disconnect`.
struct TrialVisit {
    session: Session,
    handler: Arc<dyn AnyHandler>,
    trial: Arc<Trial>,
    reason: CloseReason,
}

impl Drop for TrialVisit {
    fn drop(&mut self) {
        let session = self.session.clone();
        let handler = Arc::clone(&self.handler);
        let trial = Arc::clone(&self.trial);
        let call = Call::Disconnect(self.reason);
        self.session.spawn(Span::current(), async move {
            let parting = trial.run(async { handler.call(&session, call).await });
            if let Err(panic) = AssertUnwindSafe(parting).catch_unwind().await {
                let path = session.path().as_str();
                let panic = message_of(&*panic);
                error!(path, panic, "`disconnect` panicked after a post without a session");
            }
        });
    }
}

impl Session {
    /// Asks the gate of a further topic, whose name may come from this session's client.
    ///
    /// Guards see the client's request if it has reached this node. Otherwise they see its principal and claims,
    /// and an empty request.
    pub(crate) async fn pass_gate(&self, topic: &TopicName, is_write: bool) -> Result<(), Denial> {
        let directory = self.directory();
        let applicant = self.applicant();
        let hub = &directory.hub;
        let intent = Intent::Further { is_write };
        hub.gate().admit(hub, directory, &applicant, topic, intent).await.map(drop)
    }

    /// Returns the client as guards see it.
    pub(super) fn applicant(&self) -> Applicant {
        let applicant = self.directory().applicants.get(self.id());
        applicant.unwrap_or_else(|| Applicant::without_request(self.latest_principal()))
    }

    /// Runs a task for this session's client. The node's shutdown waits for it.
    pub(crate) fn spawn(&self, span: Span, task: impl Future<Output = ()> + Send + 'static) {
        self.directory().clients.spawn(span, task);
    }
}

/// The requests of the sessions whose clients may name further topics. Each lasts as long as the session's
/// mailbox.
#[derive(Default)]
pub(super) struct Applicants(Mutex<HashMap<SessionId, (Weak<Mailbox>, Applicant)>>);

impl Applicants {
    pub(super) fn insert(&self, session: SessionId, mailbox: &Arc<Mailbox>, applicant: &Applicant) {
        let applicant = server::lasting(applicant, true);
        self.0.lock().insert(session, (Arc::downgrade(mailbox), applicant));
    }

    /// Forgets the request of a session, unless it has a mailbox.
    pub(super) fn release(&self, session: SessionId) {
        let mut applicants = self.0.lock();
        if applicants.get(&session).is_some_and(|(mailbox, _)| mailbox.strong_count() == 0) {
            applicants.remove(&session);
        }
    }

    pub(super) fn get(&self, session: SessionId) -> Option<Applicant> {
        self.0.lock().get(&session).map(|(_, applicant)| applicant.clone())
    }
}
