//! [`Channel`]: the handler of one topic, bound to one client.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;

use crate::{
    api::{
        directory::{ClusterLookup, SessionRoute},
        session::Session,
    },
    base::{
        logging::{error, quietly},
        message_of, without_data,
    },
    hub::{AccessPermit, BucketOwner, Call, CurrentCall},
    id::{Principal, SessionId, TopicName},
    message::refusal::code,
    proto::{CallError, CloseCode, FailedCall},
};

/// A route's handler, and the session that it sees at one topic.
#[derive(Clone)]
pub(super) struct Channel {
    pub(super) session: Session,
    pub(super) route: Arc<SessionRoute>,
    /// The client's rate limits at this topic.
    pub(super) buckets: BucketOwner,
}

impl Channel {
    /// Binds the handler of `topic` to the session `id`, without a guard's answer. `None` if no route of sessions
    /// matches.
    pub(super) fn new(
        directory: &Arc<ClusterLookup>,
        id: SessionId,
        topic: &str,
        principal: Option<&Principal>,
    ) -> Option<Self> {
        let guard_answer = None;
        let (session, route) = directory.session_at(id, topic, principal, guard_answer)?;
        Some(Self::of_route(session, route))
    }

    /// Does the same as [`new`](Self::new), with the topic, the user and the guard's answer of a permit.
    pub(super) fn admitted(
        directory: &Arc<ClusterLookup>,
        id: SessionId,
        permit: &AccessPermit,
    ) -> Option<Self> {
        let allowed = permit.allowed().cloned();
        let (session, route) =
            directory.session_at(id, permit.topic(), permit.principal(), allowed)?;
        Some(Self::of_route(session, route))
    }

    pub(super) fn of_route(session: Session, route: Arc<SessionRoute>) -> Self {
        let limiter = session.hub().gate().limiter();
        let buckets = limiter.buckets_of(session.path(), session.id(), session.principal());
        Self { session, route, buckets }
    }

    pub(super) fn topic(&self) -> &TopicName {
        self.session.path()
    }

    /// Runs the handler once. The topics that it creates count against the client's rate.
    pub(super) async fn call(&self, call: Call) -> Result<(), CallError> {
        CurrentCall::set_handler(&self.route.template, None);
        let handler = self.route.handler();
        let running = async { handler.call(&self.session, call).await };
        self.session.directory().run_charging_new_topics(self.buckets, running).await
    }

    /// Does the same as [`call`](Self::call), for a handler whose panic must not end the session.
    pub(super) async fn call_apart(&self, call: Call) -> Result<Result<(), CallError>, Panicked> {
        match AssertUnwindSafe(self.call(call)).catch_unwind().await {
            Ok(result) => Ok(result.map_err(|error| error.in_channel(self.topic()))),
            Err(panic) => {
                let (route, topic) = (&*self.route.template, self.topic().as_str());
                let panic = message_of(&*panic);
                let panic = &*without_data(&panic);
                quietly(|| {
                    error!(route, topic, panic, "handler of a channel panicked, session goes on")
                });
                let failed =
                    FailedCall::new(CloseCode::Internal, "the handler failed", "it has panicked");
                Err(Panicked(
                    CallError::from(failed.or_code(code::INTERNAL)).in_channel(self.topic()),
                ))
            }
        }
    }
}

/// The handler of a channel has panicked, which fails only that call, with this error.
pub(super) struct Panicked(pub(super) CallError);
