//! The routes of Tower Control, and the state that they share.

use std::sync::Arc;

use axum::{
    Router,
    extract::{FromRef, State},
    middleware,
    response::IntoResponse,
    routing::get,
};
use http::{StatusCode, header};
use tracing::Span;

use super::{
    Control,
    admin::{self, Broadcasters},
    api,
    events::{self, Events},
    guard::{self, Token},
    page,
    problem::{self, Problem},
    service::Base,
    throttle,
    tracker::Tracker,
};
use crate::{node::Node, server::Hosts};

/// Maximum length of a body in bytes: a published message, and the JSON around it.
const MAX_BODY_BYTES: usize = 2 << 20;

/// The state that all routes share.
pub(super) struct ControlState {
    pub(super) node: Node,
    pub(super) tokens: Vec<Token>,
    pub(super) hosts: Hosts,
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

/// Returns all routes, behind the access control. The links in answers begin with `base`.
pub(super) fn router(node: &Node, control: Control, base: &Base) -> Router {
    let Control { tokens, hosts, .. } = control;
    let (events, streams) = Events::new(node, hosts.clone());
    let state = Arc::new(ControlState {
        node: node.clone(),
        tokens,
        hosts,
        tracker: Tracker::default(),
        broadcasters: Broadcasters::default(),
        page: page::below(base.as_str()),
    });
    node.client_tasks().spawn(Span::current(), events.run(Arc::clone(&state)));
    api::routes(base.as_str())
        .merge(admin::routes())
        .merge(page::routes())
        .route("/metrics", get(metrics))
        .route_service(events::PATH, streams.clone())
        .route_service(events::ATMOSPHERE_PATH, streams)
        .fallback(async || Problem::missing("path"))
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "the path exists, but not for this method")
        })
        .layer(middleware::from_fn_with_state(node.client_tasks().clone(), throttle::limit))
        .layer(middleware::from_fn(problem::explain))
        .layer(middleware::from_fn_with_state(state.clone(), guard::admit))
        .layer(middleware::from_fn(admin::name_errors))
        .layer(axum::extract::DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(state)
}

/// Returns the metrics of this node, with the content type that Prometheus defines.
async fn metrics(State(node): State<Node>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], node.metrics())
}
