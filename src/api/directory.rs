//! [`ClusterLookup`], the *directory* that all handles of a node share: its routes, its hub, and its clients' requests.

mod bare_sockets;
mod guards;
mod requests;
mod table;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Instant,
};

use bytes::Bytes;
use http::{Response, StatusCode};
use parking_lot::Mutex;

pub use self::table::{InvalidRoute, RouteInfo, SwapError};
pub(crate) use self::{
    bare_sockets::BareSockets,
    requests::{LatestRequests, UserClaims, has_same_user_and_claims},
    table::{CallCount, Route, RouteTable, SessionRoute},
};
use super::{
    members::Members,
    session::{ClusterHandle, Session},
};
use crate::{
    base::Tasks,
    hub::{Allowed, Hub, PresenceSharing},
    id::{Principal, SessionId, TopicName},
    proto::Act,
};

/// Finds the sessions and the nodes of the cluster.
pub(crate) struct ClusterLookup {
    pub(crate) table: RouteTable,
    pub(crate) hub: Arc<Hub>,
    pub(crate) members: Members,
    pub(crate) clients: Tasks,
    pub(crate) requesters: LatestRequests,
    pub(crate) bare_sockets: BareSockets,
    /// The topics of the streams whose writers a task checks, each with when its last reader was admitted.
    pub(crate) watched_streams: Mutex<BTreeMap<TopicName, Instant>>,
    /// The application's database, whose type belongs to a higher layer. Set while the node starts.
    #[cfg(feature = "sqlx-0_9")]
    pub(crate) database: OnceLock<Arc<dyn std::any::Any + Send + Sync>>,
    /// Set while the node starts.
    #[cfg(feature = "tables")]
    pub(crate) tables: OnceLock<Arc<crate::group::Tables>>,
}

impl ClusterLookup {
    /// Returns the session `id`, on whichever node its client is, if this node knows the session.
    pub(crate) fn session(self: &Arc<Self>, id: SessionId) -> Option<Session> {
        let (path, principal) = self.hub.read(|core| {
            let known = core.replica().session(id).filter(|_| !core.replica().is_ended(id))?;
            Some((Arc::clone(&known.path), known.holder.principal.clone()))
        })?;
        let params = self.table.at(&path).map(|found| Params::new(&found.params));
        let name = TopicName::parse(&path).ok()?;
        let (params, guard_answer) = (params.unwrap_or_default(), None);
        Some(Session::new(id, name, params, principal, guard_answer, Arc::clone(self)))
    }

    /// Returns a handle of the session `id` at `path`, and the route of that path. `None` if no route of sessions
    /// matches. `allowed` is the answer of a channel's guard.
    pub(crate) fn session_at(
        self: &Arc<Self>,
        id: SessionId,
        path: &str,
        principal: Option<&Principal>,
        allowed: Option<Arc<Allowed>>,
    ) -> Option<(Session, Arc<SessionRoute>)> {
        let found = self.table.at(path)?;
        let Route::Sessions(route) = found.value else { return None };
        let name = TopicName::parse(path).ok()?;
        let params = Params::new(&found.params);
        let session = Session::new(id, name, params, principal.cloned(), allowed, Arc::clone(self));
        Some((session, Arc::clone(route)))
    }

    /// Returns what the clients of a topic see of each other, if its route shares presence.
    pub(crate) fn presence_sharing(&self, topic: &TopicName) -> Option<&Arc<PresenceSharing>> {
        self.table.sessions_at(topic)?.presence_sharing()
    }

    /// Returns whether this node drains or shuts down.
    pub(crate) fn is_stopping(&self) -> bool {
        !self.hub.may(Act::Stay)
    }
}

/// The cluster of a node, for functions that are set up before that node exists. It does not keep the node alive.
#[derive(Clone, Debug, Default)]
pub(crate) struct LateCluster(Arc<OnceLock<Weak<ClusterLookup>>>);

impl LateCluster {
    pub(crate) fn set(&self, directory: &Arc<ClusterLookup>) {
        self.0.get_or_init(|| Arc::downgrade(directory));
    }

    #[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only an `App` asks"))]
    pub(crate) fn get(&self) -> Result<ClusterHandle, &'static str> {
        let directory = self.0.get().and_then(Weak::upgrade);
        directory.map(ClusterHandle::new).ok_or("the node is not running")
    }
}

/// Returns a response with the status 500.
pub(crate) fn internal_error(body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

/// The path parameters that the route's template captured, by name.
#[derive(Default)]
pub(crate) struct Params(Box<[(Box<str>, Box<str>)]>);

impl Params {
    pub(crate) fn new(params: &matchit::Params<'_, '_>) -> Self {
        let mut all = Vec::with_capacity(params.len());
        all.extend(params.iter().map(|(name, value)| (name.into(), value.into())));
        Self(all.into())
    }

    #[cfg(feature = "live")]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(param, _)| **param == *name).map(|(_, value)| &**value)
    }
}
