//! Atmosphere's own admin API, in its format, so that Atmosphere's dashboard and other tools work with this
//! crate.
//!
//! In that API a broadcaster is a topic, a resource is a session, and an interceptor is a filter. Its lists
//! have no pages, so they are cut off after 1,000 items.

mod broadcasters;
mod feed;
mod metrics;
mod operations;

use std::num::NonZeroUsize;

use axum::{
    Json, Router,
    body::Body,
    extract::{Query, Request, State},
    middleware::Next,
    response::Response,
    routing::get,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{api::audit_entries, operator, problem::Problem, server::SharedState};
use crate::{
    node::Node,
    report::{AuditEntry, SessionFilter, SessionReport, TopicReport},
};

pub(super) use self::{broadcasters::Broadcasters, feed::Feed};

/// Maximum number of items in a list.
const MAX_ITEMS: NonZeroUsize = NonZeroUsize::new(1_000).expect("not zero");

/// Lists for modules of Atmosphere that do not exist here. They are empty, as in Atmosphere without these
/// modules.
const ABSENT: [&str; 10] = [
    "agents",
    "coordinators",
    "journal",
    "mcp/prompts",
    "mcp/resources",
    "mcp/tools",
    "protocols",
    "rooms",
    "runtimes",
    "tasks",
];

/// Returns all routes.
pub(super) fn routes() -> Router<SharedState> {
    let routes = Router::new()
        .route("/api/admin/overview", get(overview))
        .route("/api/admin/broadcasters", get(broadcasters_of_all))
        .route("/api/admin/broadcasters/detail", get(broadcaster))
        .route("/api/admin/resources", get(resources))
        .route("/api/admin/handlers", get(handlers))
        .route("/api/admin/interceptors", get(interceptors))
        .route("/api/admin/metrics", get(metrics::nested))
        .route("/api/admin/metrics/all", get(metrics::all))
        .route("/api/admin/audit", get(audit))
        .merge(operations::routes());
    let nothing = || get(async || Json(json!([])));
    ABSENT
        .iter()
        .fold(routes, |routes, name| routes.route(&format!("/api/admin/{name}"), nothing()))
}

/// Adds the error message as `error`, where Atmosphere's tools look for it.
pub(super) async fn name_errors(request: Request, next: Next) -> Response {
    let is_read_by_tools = request.uri().path().starts_with("/api/admin/");
    let mut response = next.run(request).await;
    let problem = response.extensions_mut().remove::<Problem>();
    if let Some(problem) = problem.filter(|_| is_read_by_tools) {
        let mut body = json!(problem);
        body["error"] = json!(problem.detail());
        *response.body_mut() = Body::from(body.to_string());
    }
    response
}

async fn overview(State(state): State<SharedState>) -> Json<Value> {
    let cluster = state.node.cluster_report().await;
    let connections: usize = cluster.nodes.iter().map(|node| node.sessions).sum();
    let listed = state.broadcasters.list(&state.node).await.len();
    // A full list may be incomplete.
    let broadcasters = if listed < MAX_ITEMS.get() { listed } else { cluster.topics.max(listed) };
    let node = state.node.report();
    Json(json!({
        "status": "UP",
        "version": env!("CARGO_PKG_VERSION"),
        "connections": connections,
        "activeSessions": cluster.sessions,
        "broadcasters": broadcasters,
        "handlers": node.routes.len(),
        "interceptors": node.filters.len(),
        "agentCount": 0,
        "nodes": cluster.nodes.len(),
    }))
}

async fn broadcasters_of_all(State(state): State<SharedState>) -> Json<Value> {
    Json(state.broadcasters.list(&state.node).await.iter().map(broadcaster_of).collect())
}

/// Query parameter that selects a broadcaster.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct BroadcasterQuery {
    id: Option<String>,
}

impl BroadcasterQuery {
    fn id(self) -> Result<String, Problem> {
        self.id.ok_or_else(|| Problem::invalid("missing 'id' parameter"))
    }
}

async fn broadcaster(
    State(state): State<SharedState>,
    Query(query): Query<BroadcasterQuery>,
) -> Result<Json<Value>, Problem> {
    let topic = state.broadcasters.find(&state.node, &query.id()?)?;
    let report = state.node.topic_report(topic.name());
    let mut found = broadcaster_of(&report.unwrap_or_else(|| broadcasters::unused(topic.name())));
    let readers = state.node.reader_reports(topic.name(), None, MAX_ITEMS).await;
    let readers = readers.map(|page| page.items).unwrap_or_default();
    let readers = readers.iter().map(|reader| {
        let is_suspended = reader.state == "attached";
        json!({ "uuid": reader.session, "isSuspended": is_suspended })
    });
    found["scope"] = json!("APPLICATION");
    found["resources"] = readers.collect();
    Ok(Json(found))
}

async fn resources(State(node): State<Node>) -> Json<Value> {
    let filter = SessionFilter::default();
    let page = node.session_reports(&filter, None, MAX_ITEMS).await;
    let sessions = page.map(|page| page.items).unwrap_or_default();
    Json(sessions.iter().map(resource_of).collect())
}

async fn handlers(State(node): State<Node>) -> Json<Value> {
    let routes = node.report().routes;
    let handlers = routes.iter();
    let handlers =
        handlers.map(|route| json!({ "path": route.template, "className": route.handler }));
    Json(handlers.collect())
}

async fn interceptors(State(node): State<Node>) -> Json<Value> {
    let filters = node.report().filters;
    let filters = filters.iter();
    Json(filters.map(|it| json!({ "className": it.name, "pattern": it.pattern })).collect())
}

/// Query parameter that limits the entries of the audit log.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AuditQuery {
    /// Maximum number of entries, newest ones kept. Without it, all entries.
    limit: Option<usize>,
}

async fn audit(
    State(node): State<Node>,
    Query(AuditQuery { limit }): Query<AuditQuery>,
) -> Json<Value> {
    let (entries, _) = audit_entries(&node).await;
    let skipped = limit.map_or(0, |limit| entries.len().saturating_sub(limit));
    let entries = entries[skipped..].iter().map(|entry| {
        let detail = Some(&entry.detail).filter(|detail| !detail.is_empty());
        json!({
            "timestamp": entry.at_ms,
            "principal": entry.who,
            "action": action_of(entry),
            "target": entry.target,
            "success": entry.done,
            "message": entry.message.as_ref().or(detail),
        })
    });
    Json(entries.collect())
}

/// Returns Atmosphere's name for an operator's action.
fn action_of(entry: &AuditEntry) -> &str {
    match &*entry.what {
        operator::CLOSE_SESSION => "disconnect",
        operator::EMPTY_TOPIC => "destroy_broadcaster",
        operator::PUBLISH => "broadcast",
        operator::RESUME_SESSION => "resume",
        operator::SEND => "unicast",
        what => what,
    }
}

fn broadcaster_of(topic: &TopicReport) -> Value {
    json!({
        "id": topic.name,
        "className": "exosphere::Topic",
        "resourceCount": topic.sessions,
        "isDestroyed": false,
    })
}

fn resource_of(session: &SessionReport) -> Value {
    let is_attached = session.state == "attached";
    let transport = session.connection.as_ref().map(|it| &it.transport);
    json!({
        "uuid": session.id,
        "transport": transport,
        "isSuspended": is_attached,
        "isResumed": !is_attached,
        "broadcaster": session.path,
    })
}
