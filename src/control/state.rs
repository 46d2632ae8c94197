//! The state that all routes share.

use std::sync::Arc;

use axum::extract::FromRef;

use super::{admin::Broadcasters, keyring::Keyring, page, tracker::Tracker};
use crate::{node::Node, server::Hosts};

/// The state that all routes share.
pub(super) struct ControlState {
    pub(super) node: Node,
    pub(super) tokens: Keyring,
    pub(super) hosts: Hosts,
    /// A permit for each call of a backend that runs or waits. Operators keep the other connections.
    pub(super) backend_call_permits: tokio::sync::Semaphore,
    pub(super) tracker: Tracker,
    pub(super) broadcasters: Broadcasters,
    /// The page of the console.
    pub(super) page: page::File,
}

pub(super) type SharedState = Arc<ControlState>;

/// Lets a route that needs nothing else take `State<Node>`.
impl FromRef<SharedState> for Node {
    fn from_ref(state: &SharedState) -> Self {
        state.node.clone()
    }
}
