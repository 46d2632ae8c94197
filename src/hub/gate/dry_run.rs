//! [`DryRun`]: a call of a handler's `ready` or `disconnect` that has no effect on the cluster.
//!
//! A handler may refuse clients in `ready`. So a client without a session must pass `ready` too. But it never joins
//! anything, and nobody must hear that it has come and gone.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::{hub::connection::ClientRequest, id::SessionId, proto::Close};

tokio::task_local! {
    static DRY_RUN: Arc<DryRun>;
}

/// The stand-in for a session that does not exist: its request, and the handler's changes to it.
#[derive(Debug)]
pub(crate) struct DryRun {
    session: SessionId,
    pub(crate) request: ClientRequest,
    /// The attributes, as JSON.
    pub(crate) attributes: Mutex<BTreeMap<String, Arc<str>>>,
    /// Set if the handler has closed the session, which is one more way to refuse.
    pub(crate) closed: Mutex<Option<Close>>,
}

impl DryRun {
    pub(crate) fn new(session: SessionId, request: ClientRequest) -> Arc<Self> {
        Arc::new(Self { session, request, attributes: Mutex::default(), closed: Mutex::default() })
    }

    /// Runs a call of the handler in this dry run. Tasks that the handler spawns are outside of it.
    pub(crate) async fn run<T>(self: &Arc<Self>, call: impl Future<Output = T>) -> T {
        DRY_RUN.scope(Arc::clone(self), call).await
    }

    /// Returns whether this task is in a dry run.
    pub(crate) fn is_running() -> bool {
        DRY_RUN.try_with(|_| ()).is_ok()
    }

    /// Returns this task's dry run, if it is for `session`.
    pub(crate) fn of(session: SessionId) -> Option<Arc<Self>> {
        DRY_RUN.try_with(Arc::clone).ok().filter(|dry_run| dry_run.session == session)
    }
}
