//! Atmosphere's own admin API, in its format, so that Atmosphere's dashboard and other tools work with this
//! crate.
//!
//! In that API a broadcaster is a topic, a resource is a session, and an interceptor is a filter. Its lists
//! have no pages, so they are cut off after 1,000 items.
//!
//! The figures for the dashboard are those of the whole cluster.

mod broadcasters;
mod feed;

use axum::{
    Json, Router,
    body::Body,
    extract::{Path, Query, Request, State},
    middleware::Next,
    response::Response,
    routing::{delete, get, post},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{api::audit_entries, operator, problem::Problem, state::SharedState};
use crate::{
    api::session::Session,
    control::{endpoint::endpoint, operator::Operator},
    id::SessionId,
    node::{Node, OperatorRequest},
    proto::{Close, CloseCode},
    report::{
        AccountingReport, AuditEntry, NodeReport, SessionFilter, SessionReport, TimesReport,
        TopicReport,
    },
};
use broadcasters::MAX_ITEMS;

pub(super) use self::{broadcasters::Broadcasters, feed::Feed};

/// Lists for modules of Atmosphere that do not exist here. They are empty, as in Atmosphere without these
/// modules.
const UNSUPPORTED_FEATURES: [&str; 10] = [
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

/// Returns the routes of the admin API that is compatible with the Atmosphere framework. The features in
/// `UNSUPPORTED_FEATURES` do not exist here, and answer with an empty list.
pub(super) fn routes() -> Router<SharedState> {
    let routes = Router::new()
        .route("/api/admin/overview", get(endpoint!(overview)))
        .route("/api/admin/broadcasters", get(endpoint!(broadcasters_of_all)))
        .route("/api/admin/broadcasters/detail", get(endpoint!(broadcaster)))
        .route("/api/admin/resources", get(endpoint!(resources)))
        .route("/api/admin/handlers", get(endpoint!(handlers)))
        .route("/api/admin/interceptors", get(endpoint!(interceptors)))
        .route("/api/admin/metrics", get(endpoint!(nested_metrics)))
        .route("/api/admin/metrics/all", get(endpoint!(all_metrics)))
        .route("/api/admin/audit", get(endpoint!(audit)))
        .route("/api/admin/broadcasters/broadcast", post(endpoint!(broadcast)))
        .route("/api/admin/broadcasters/unicast", post(endpoint!(unicast)))
        .route("/api/admin/broadcasters/destroy", delete(endpoint!(destroy)))
        .route("/api/admin/resources/{uuid}", delete(endpoint!(disconnect)))
        .route("/api/admin/resources/{uuid}/resume", post(endpoint!(resume)));
    let nothing = || get(async || Json(json!([])));
    UNSUPPORTED_FEATURES
        .iter()
        .fold(routes, |routes, name| routes.route(&format!("/api/admin/{name}"), nothing()))
}

/// Copies the message of an error response into the JSON field `error`, where Atmosphere's tools look for it.
pub(super) async fn add_error_field(request: Request, next: Next) -> Response {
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

/// Returns the cluster's totals for Atmosphere's dashboard.
async fn overview(State(state): State<SharedState>) -> Json<Value> {
    let cluster = state.node.cluster_report().await;
    let connections: usize = cluster.nodes.iter().map(|node| node.sessions).sum();
    let listed = state.broadcasters.list(&state.node).await.len();
    // A list of `MAX_ITEMS` entries may have been cut off, so use the cluster's topic count if it is higher.
    let broadcasters = if listed < MAX_ITEMS.get() { listed } else { cluster.topics.max(listed) };
    let node = state.node.own_report();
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

/// Returns one topic with the sessions that read it.
///
/// The JSON uses Atmosphere's terms: a topic is a broadcaster, a session is a resource, and a connected one is
/// suspended.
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
    let routes = node.own_report().routes;
    let handlers = routes.iter();
    let handlers =
        handlers.map(|route| json!({ "path": route.template, "className": route.handler }));
    Json(handlers.collect())
}

/// Lists this node's filters, which Atmosphere calls interceptors.
async fn interceptors(State(node): State<Node>) -> Json<Value> {
    let filters = node.own_report().filters;
    let filters = filters.iter();
    Json(
        filters
            .map(|filter| json!({ "className": filter.name, "pattern": filter.pattern }))
            .collect(),
    )
}

/// Query parameter that limits the entries of the audit log.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AuditQuery {
    /// Maximum number of entries, newest ones kept. Without it, all entries.
    limit: Option<usize>,
}

/// Returns the newest entries of all nodes' audit logs, in Atmosphere's format.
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

/// Formats a topic as what Atmosphere calls a broadcaster.
fn broadcaster_of(topic: &TopicReport) -> Value {
    json!({
        "id": topic.name,
        "className": "exosphere::Topic",
        "resourceCount": topic.sessions,
        "isDestroyed": false,
    })
}

/// Returns the name that Atmosphere has for a transport.
fn transport_of(name: &str) -> String {
    if name == "event_stream" { "SSE".to_owned() } else { name.to_uppercase() }
}

/// Formats a session as Atmosphere's resource.
fn resource_of(session: &SessionReport) -> Value {
    let is_attached = session.state == "attached";
    let transport =
        session.connection.as_ref().map(|connection| transport_of(&connection.transport));
    json!({
        "uuid": session.id,
        "transport": transport,
        "isSuspended": is_attached,
        "isResumed": !is_attached,
        "broadcaster": session.path,
    })
}

async fn broadcast(operator: Operator, Json(body): Json<Value>) -> Result<Json<Value>, Problem> {
    let [id, message] = fields(&body, ["broadcasterId", "message"])?;
    let topic = operator.state.broadcasters.find(operator.node(), &id);
    let act = async { Ok(topic?.publish(message.clone()).await?) };
    operator.record(operator::PUBLISH, &id, Some(message.clone()), act.await)?;
    Ok(status("broadcast sent"))
}

/// Publishes a message to one session of a topic, and records that in the audit log.
async fn unicast(operator: Operator, Json(body): Json<Value>) -> Result<Json<Value>, Problem> {
    let [id, uuid, message] = fields(&body, ["broadcasterId", "uuid", "message"])?;
    let act = async {
        let session = session(operator.node(), &uuid)?.id();
        let topic = operator.state.broadcasters.find(operator.node(), &id)?;
        if !topic.is_read_by(session) {
            return Err(Problem::conflict("the resource is not in the broadcaster"));
        }
        Ok(topic.publish_to([session], message.clone()).await?)
    };
    operator.record(operator::SEND, &format!("{id}/{uuid}"), Some(message.clone()), act.await)?;
    Ok(status("unicast sent"))
}

/// Removes all sessions from a topic (Atmosphere's broadcaster), and records that in the audit log.
async fn destroy(
    operator: Operator,
    Query(query): Query<BroadcasterQuery>,
) -> Result<Json<Value>, Problem> {
    let id = query.id()?;
    let act = operator.state.broadcasters.destroy(operator.node(), &id);
    operator.run(operator::EMPTY_TOPIC, &id, act).await?;
    Ok(status("broadcaster destroyed"))
}

/// Closes a session (Atmosphere's resource), and records that in the audit log.
async fn disconnect(operator: Operator, Path(uuid): Path<String>) -> Result<Json<Value>, Problem> {
    let act = async {
        session(operator.node(), &uuid)?
            .close(Close::new(CloseCode::Normal, "closed by an operator"));
        Ok(())
    };
    operator.run(operator::CLOSE_SESSION, &uuid, act).await?;
    Ok(status("resource disconnected"))
}

async fn resume(operator: Operator, Path(uuid): Path<String>) -> Result<Json<Value>, Problem> {
    let act = async { Ok(session(operator.node(), &uuid)?.resume().await?) };
    operator.run(operator::RESUME_SESSION, &uuid, act).await?;
    Ok(status("resource resumed"))
}

fn status(what: &str) -> Json<Value> {
    Json(json!({ "status": what }))
}

/// Returns the fields of a body as text. Numbers and booleans are taken as written.
fn fields<const N: usize>(body: &Value, names: [&str; N]) -> Result<[String; N], Problem> {
    let missing: Vec<_> = names.iter().filter(|name| body[**name].is_null()).collect();
    if !missing.is_empty() {
        let named: Vec<_> = missing.iter().map(|name| format!("'{name}'")).collect();
        return Err(Problem::invalid(format!("missing {} in the JSON body", named.join(", "))));
    }
    if let Some(name) =
        names.iter().find(|name| body[**name].is_array() || body[**name].is_object())
    {
        let why = "must be a string: put the JSON into a string";
        return Err(Problem::invalid(format!("'{name}' {why}")));
    }
    Ok(names.map(|name| match &body[name] {
        Value::String(text) => text.clone(),
        plain => plain.to_string(),
    }))
}

fn session(node: &Node, uuid: &str) -> Result<Session, Problem> {
    let id: SessionId = uuid.parse().map_err(|_| Problem::missing("resource"))?;
    node.locate(id).ok_or_else(|| Problem::missing("resource"))
}

/// The figures for Atmosphere's dashboard, summed over all nodes that answered.
#[derive(Debug, Default)]
struct DashboardMetrics {
    active_connections: u64,
    total: u64,
    disconnects: u64,
    slow: u64,
    broadcasters: usize,
    kept_messages: usize,
    messages: AccountingReport,
    deliveries: u64,
    delivery_ms: f64,
}

impl DashboardMetrics {
    /// Sums the metrics of all nodes that answer. The numbers of topics and kept messages are this node's own.
    async fn gather(node: &Node) -> Self {
        let usage = node.own_report().usage;
        let mut metrics =
            Self { broadcasters: usage.topics, kept_messages: usage.messages, ..Self::default() };
        let (reports, _unanswered) = node.gather(&OperatorRequest::Node).await;
        reports.iter().for_each(|report| metrics.add(report));
        metrics
    }

    /// Adds the counts of one node.
    fn add(&mut self, node: &NodeReport) {
        self.active_connections += node.member.sessions as u64;
        self.messages.add(&node.published);
        let Some(statistics) = &node.statistics else { return };
        self.total += statistics.connections.iter().map(|of| of.total).sum::<u64>();
        self.disconnects += statistics.disconnects_clean + statistics.disconnects_dirty;
        self.slow += statistics.slow;
        let TimesReport { count, mean_ms, .. } = statistics.delivery;
        self.deliveries += count;
        self.delivery_ms += mean_ms.unwrap_or_default() * count as f64;
    }

    /// Returns each figure with the name of Atmosphere's meter, its kind and its description.
    fn meters(&self) -> [(&'static str, &'static str, &'static str, u64); 9] {
        let messages = &self.messages;
        let gauge = "GAUGE";
        let counter = "COUNTER";
        [
            ("atmosphere.connections.active", gauge, "Connected clients", self.active_connections),
            ("atmosphere.connections.total", counter, "Connections since the start", self.total),
            ("atmosphere.connections.disconnects", counter, "Ended connections", self.disconnects),
            ("atmosphere.broadcasters.active", gauge, "Topics", self.broadcasters as u64),
            ("atmosphere.messages.broadcast", counter, "Published messages", messages.accepted),
            (
                "atmosphere.messages.delivered",
                counter,
                "Messages that all recipients have",
                messages.acknowledged,
            ),
            (
                "atmosphere.cache.size",
                gauge,
                "Messages kept on this node",
                self.kept_messages as u64,
            ),
            (
                "atmosphere.backpressure.drops",
                counter,
                "Messages dropped at a limit",
                messages.dropped.total(),
            ),
            (
                "atmosphere.backpressure.disconnects",
                counter,
                "Clients that read too slowly",
                self.slow,
            ),
        ]
    }
}

/// Returns the metrics as JSON, both nested by category and flat under their full meter names.
async fn nested_metrics(State(node): State<Node>) -> Json<Value> {
    let metrics = DashboardMetrics::gather(&node).await;
    let messages = &metrics.messages;
    let mut latency = json!({ "count": metrics.deliveries, "totalTimeMs": metrics.delivery_ms });
    if metrics.deliveries > 0 {
        latency["meanMs"] = json!(metrics.delivery_ms / metrics.deliveries as f64);
    }
    let mut nested = json!({
        "connections": {
            "active": metrics.active_connections,
            "total": metrics.total,
            "disconnects": metrics.disconnects,
        },
        "messages": { "broadcast": messages.accepted, "delivered": messages.acknowledged },
        "broadcastLatency": latency,
        "activeBroadcasters": metrics.broadcasters,
        "cache": { "size": metrics.kept_messages },
        "backpressure": { "drops": messages.dropped.total(), "disconnects": metrics.slow },
    });
    for (name, _, _, value) in metrics.meters() {
        nested[name] = json!(value);
    }
    Json(nested)
}

/// Returns the figures as a list.
async fn all_metrics(State(node): State<Node>) -> Json<Value> {
    let meters = DashboardMetrics::gather(&node).await.meters();
    let meters = meters.into_iter().map(|(name, kind, description, value)| {
        json!({ "name": name, "type": kind, "description": description, "value": value })
    });
    Json(meters.collect())
}
