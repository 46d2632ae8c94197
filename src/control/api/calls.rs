//! Why calls have failed, and how long handlers take.

use axum::{
    Json,
    extract::{Query, State},
};
use utoipa_axum::router::OpenApiRouter;

use crate::{
    api::reports::{FailedCallList, HandlerList},
    control::{endpoint::routes, state::SharedState},
    node::Node,
    report::CallFilter,
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(failed)).routes(routes!(handlers))
}

/// Lists the latest failed calls on all nodes. Each node remembers 1,024, and at most 32 of one user.
#[utoipa::path(get, path = "/api/v1/calls/failed", tag = "calls", params(CallFilter), responses((status = 200, body = FailedCallList)))]
async fn failed(
    State(node): State<Node>,
    Query(filter): Query<CallFilter>,
) -> Json<FailedCallList> {
    Json(node.failed_calls(filter).await)
}

/// Lists the rate, the failures and the latency of each handler of an `App`, on all nodes together.
#[utoipa::path(get, path = "/api/v1/calls/handlers", tag = "calls", responses((status = 200, body = HandlerList)))]
async fn handlers(State(node): State<Node>) -> Json<HandlerList> {
    Json(node.handler_reports().await)
}
