//! Operations on nodes: logging, configuration, filters, limits, heartbeats, routes and handlers.

use axum::{
    Json,
    extract::{Path, Query, State},
};
use http::StatusCode;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use crate::{
    control::{endpoint::routes, operator::Operator, problem::Problem, state::SharedState},
    hub::FileReport,
    id::NodeId,
    node::{AskError, Node, NodeChange, OperatorRequest},
    proto::SmallMap,
    report::{FilterReport, LimitsPatch, LimitsReport, NodeReport, RouteReport, SettingReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(set_log_level))
        .routes(routes!(reload))
        .routes(routes!(filters, order_filters))
        .routes(routes!(remove_filter, restore_filter))
        .routes(routes!(settings))
        .routes(routes!(limits, change_limits))
        .routes(routes!(change_heartbeat))
        .routes(routes!(all_routes))
        .routes(routes!(swap))
        .routes(routes!(handlers))
}

/// Selection of the log lines that are written.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LogLevel {
    /// A filter such as `info` or `info,exosphere=debug`.
    #[schema(max_length = 1024)]
    filter: String,
}

/// Maximum length of a log filter in bytes.
const MAX_FILTER_BYTES: usize = 1_024;

/// Sets which log lines are written, on one node or on all.
#[utoipa::path(put, path = "/api/v1/log-level", tag = "nodes", params(NodesQuery), request_body = LogLevel,
    responses((status = 200, body = Outcomes)))]
async fn set_log_level(
    operator: Operator,
    Query(target_nodes): Query<NodesQuery>,
    Json(LogLevel { filter }): Json<LogLevel>,
) -> Result<Json<Outcomes>, Problem> {
    if filter.len() > MAX_FILTER_BYTES {
        return Err(Problem::invalid("the filter is too long"));
    }
    let request = OperatorRequest::LogFilter(filter.clone());
    operator.apply("set log level", &filter, target_nodes, &request).await
}

/// Reads the files of certificates and tokens again, and reloads the application's configuration, on one node or on all.
///
/// The answer lists each file. A node that has refused one is not `ok`, and keeps what it had.
#[utoipa::path(post, path = "/api/v1/reload", tag = "nodes", params(NodesQuery),
    responses((status = 200, body = Outcomes)))]
async fn reload(
    operator: Operator,
    Query(target_nodes): Query<NodesQuery>,
) -> Result<Json<Outcomes>, Problem> {
    let node = operator.node();
    // Each node gets two requests. Its answers to both are merged into one outcome.
    let (reloaded, files) = tokio::join!(
        target_nodes.ask(node, &OperatorRequest::Reload),
        target_nodes.ask(node, &OperatorRequest::ReloadFiles)
    );
    let result = reloaded.and_then(Outcomes::of).and_then(|all| Ok(all.with_files(files?)));
    operator.record_outcomes("reload", "configuration", result)
}

/// Query parameter that selects the node to report on.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct NodeQuery {
    /// The id of the node. Without it, the node that receives the request.
    node: Option<String>,
}

/// The order of the filters.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Order {
    /// The names of all filters, each once.
    order: Vec<String>,
}

/// The interval of heartbeats to clients.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Beat {
    /// The interval in milliseconds, from a second to an hour.
    #[schema(minimum = 1000, maximum = 3600000)]
    ms: u64,
}

/// The new handler of a route.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Swap {
    /// The name of a handler.
    handler: String,
}

/// Lists the filters of a node, in their order.
#[utoipa::path(get, path = "/api/v1/filters", tag = "nodes", params(NodeQuery),
    responses((status = 200, body = Vec<FilterReport>)))]
async fn filters(
    State(node): State<Node>,
    Query(of): Query<NodeQuery>,
) -> Result<Json<Vec<FilterReport>>, Problem> {
    Ok(Json(report(&node, &of).await?.filters))
}

/// Changes the order of the filters, on one node or on all.
#[utoipa::path(put, path = "/api/v1/filters", tag = "nodes", params(NodesQuery), request_body = Order,
    responses((status = 200, body = Outcomes)))]
async fn order_filters(
    operator: Operator,
    Query(target_nodes): Query<NodesQuery>,
    Json(Order { order }): Json<Order>,
) -> Result<Json<Outcomes>, Problem> {
    let target = order.join(", ");
    let change = OperatorRequest::Change(NodeChange::OrderFilters(order));
    operator.apply("order filters", &target, target_nodes, &change).await
}

/// Removes a filter, on one node or on all.
#[utoipa::path(delete, path = "/api/v1/filters/{name}", tag = "nodes", params(("name" = String, Path, description = "The filter"), NodesQuery),
    responses((status = 200, body = Outcomes)))]
async fn remove_filter(
    operator: Operator,
    Path(name): Path<String>,
    Query(target_nodes): Query<NodesQuery>,
) -> Result<Json<Outcomes>, Problem> {
    let removal = OperatorRequest::Change(NodeChange::RemoveFilter(name.clone()));
    operator.apply("remove a filter", &name, target_nodes, &removal).await
}

/// Puts a removed filter back in its place, on one node or on all.
#[utoipa::path(put, path = "/api/v1/filters/{name}", tag = "nodes", params(("name" = String, Path, description = "The filter"), NodesQuery),
    responses((status = 200, body = Outcomes)))]
async fn restore_filter(
    operator: Operator,
    Path(name): Path<String>,
    Query(target_nodes): Query<NodesQuery>,
) -> Result<Json<Outcomes>, Problem> {
    let change = OperatorRequest::Change(NodeChange::RestoreFilter(name.clone()));
    operator.apply("put a filter back", &name, target_nodes, &change).await
}

/// Lists the settings of a node, except its routes, filters and limits. They contain no secret.
#[utoipa::path(get, path = "/api/v1/settings", tag = "nodes", params(NodeQuery),
    responses((status = 200, body = Vec<SettingReport>)))]
async fn settings(
    State(node): State<Node>,
    Query(of): Query<NodeQuery>,
) -> Result<Json<Vec<SettingReport>>, Problem> {
    Ok(Json(report(&node, &of).await?.settings))
}

/// Returns the limits of a node.
#[utoipa::path(get, path = "/api/v1/limits", tag = "nodes", params(NodeQuery),
    responses((status = 200, body = LimitsReport)))]
async fn limits(
    State(node): State<Node>,
    Query(of): Query<NodeQuery>,
) -> Result<Json<LimitsReport>, Problem> {
    Ok(Json(report(&node, &of).await?.limits))
}

/// Changes limits, on one node or on all.
#[utoipa::path(patch, path = "/api/v1/limits", tag = "nodes", params(NodesQuery), request_body = LimitsPatch,
    responses((status = 200, body = Outcomes)))]
async fn change_limits(
    operator: Operator,
    Query(target_nodes): Query<NodesQuery>,
    Json(patch): Json<LimitsPatch>,
) -> Result<Json<Outcomes>, Problem> {
    let target = serde_json::to_string(&patch).unwrap_or_default();
    let change = OperatorRequest::Change(NodeChange::Limits(Box::new(patch)));
    operator.apply("change limits", &target, target_nodes, &change).await
}

/// Changes the interval of heartbeats to clients that connect from now on.
#[utoipa::path(put, path = "/api/v1/heartbeat", tag = "nodes", params(NodesQuery), request_body = Beat,
    responses((status = 200, body = Outcomes)))]
async fn change_heartbeat(
    operator: Operator,
    Query(target_nodes): Query<NodesQuery>,
    Json(Beat { ms }): Json<Beat>,
) -> Result<Json<Outcomes>, Problem> {
    let target = format!("{ms} ms");
    let change = OperatorRequest::Change(NodeChange::Heartbeat(ms));
    operator.apply("change heartbeats", &target, target_nodes, &change).await
}

/// Lists the routes of a node with their handlers.
#[utoipa::path(get, path = "/api/v1/routes", tag = "nodes", params(NodeQuery),
    responses((status = 200, body = Vec<RouteReport>)))]
async fn all_routes(
    State(node): State<Node>,
    Query(of): Query<NodeQuery>,
) -> Result<Json<Vec<RouteReport>>, Problem> {
    Ok(Json(report(&node, &of).await?.routes))
}

/// Moves the sessions of a route to another handler, while their clients stay connected.
#[utoipa::path(put, path = "/api/v1/routes/{template}", tag = "nodes", params(("template" = String, Path, description = "The route, percent-encoded"), NodesQuery), request_body = Swap,
    responses((status = 200, body = Outcomes)))]
async fn swap(
    operator: Operator,
    Path(template): Path<String>,
    Query(target_nodes): Query<NodesQuery>,
    Json(Swap { handler }): Json<Swap>,
) -> Result<Json<Outcomes>, Problem> {
    let target = format!("{template} {handler}");
    let swap = OperatorRequest::Change(NodeChange::Swap { template, handler });
    operator.apply("swap a handler", &target, target_nodes, &swap).await
}

/// Lists the names of the handlers that routes can have.
#[utoipa::path(get, path = "/api/v1/handlers", tag = "nodes", params(NodeQuery),
    responses((status = 200, body = Vec<String>)))]
async fn handlers(
    State(node): State<Node>,
    Query(of): Query<NodeQuery>,
) -> Result<Json<Vec<String>>, Problem> {
    Ok(Json(report(&node, &of).await?.handlers))
}

/// Returns the full report of the selected node.
async fn report(node: &Node, of: &NodeQuery) -> Result<NodeReport, Problem> {
    let Some(id) = &of.node else { return Ok(node.own_report()) };
    Ok(node.report_of(member(node, id)?).await?)
}

/// Returns the node with this id, if it is a member.
pub(super) fn member(node: &Node, id: &str) -> Result<NodeId, Problem> {
    let members = node.members().with_unannounced();
    let found = members.members().iter().find(|member| member.id.to_string() == id);
    found.map(|member| member.id).ok_or_else(|| Problem::missing("node"))
}

impl From<AskError> for Problem {
    fn from(err: AskError) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, err.to_string())
    }
}

/// Query parameter that selects one node or all.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct NodesQuery {
    /// The id of the only node to ask. Without it, all nodes.
    node: Option<String>,
}

impl NodesQuery {
    /// Sends `request` to the node that the query names, or to all nodes if it names none. Returns each node's answer.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: &Node,
        request: &OperatorRequest,
    ) -> Result<Vec<(NodeId, Result<T, AskError>)>, Problem> {
        let Some(id) = &self.node else { return Ok(node.ask_all(request).await) };
        let id = member(node, id)?;
        Ok(vec![(id, node.ask(id, request).await)])
    }
}

/// The result of an operation on each node.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Outcomes {
    nodes: Vec<Outcome>,
}

/// The result of an operation on one node.
#[derive(Debug, Serialize, ToSchema)]
struct Outcome {
    /// The id of the node.
    id: String,
    /// True if the operation succeeded. After a timeout it may still be carried out.
    ok: bool,
    /// The error, if it failed.
    error: Option<String>,
    /// Only for a reload: the files that the node has read.
    #[serde(skip_serializing_if = "Option::is_none")]
    files: Option<Vec<FileReport>>,
}

impl Outcomes {
    /// Collects each node's result. Fails with 409 if no node has succeeded.
    fn of(answers: Vec<(NodeId, Result<(), AskError>)>) -> Result<Self, Problem> {
        let outcomes = answers.into_iter().map(|(node, answer)| Outcome {
            id: node.to_string(),
            ok: answer.is_ok(),
            error: answer.err().map(|error| error.to_string()),
            files: None,
        });
        let outcomes = Self { nodes: outcomes.collect() };
        if outcomes.nodes.iter().all(|node| !node.ok) {
            return Err(Problem::conflict(outcomes.errors()));
        }
        Ok(outcomes)
    }

    /// Adds what a reload has done with the files of each node. An error in any file counts as that node's failure.
    fn with_files(mut self, answers: Vec<(NodeId, Result<Vec<FileReport>, AskError>)>) -> Self {
        for (node, answer) in answers {
            let outcome = self.nodes.iter_mut().find(|outcome| outcome.id == node.to_string());
            let (Some(outcome), Ok(files)) = (outcome, answer) else { continue };
            let refusals = files.iter().filter_map(|file| file.error.clone());
            let errors: Vec<_> = outcome.error.take().into_iter().chain(refusals).collect();
            outcome.ok = errors.is_empty();
            outcome.error = (!outcome.ok).then(|| errors.join("; "));
            outcome.files = Some(files);
        }
        self
    }

    /// Returns the errors with the nodes that reported them. Empty if all nodes succeeded.
    fn errors(&self) -> String {
        let mut nodes = SmallMap::<&str, Vec<&str>>::new();
        for Outcome { id, error, .. } in self.nodes.iter().filter(|node| !node.ok) {
            nodes.get_or_insert_default(error.as_deref().unwrap_or_default()).push(id);
        }
        let describe_error = |(error, ids): (_, Vec<_>)| format!("{error} (on {})", ids.join(", "));
        nodes.into_iter().map(describe_error).collect::<Vec<_>>().join("; ")
    }
}

impl Operator {
    /// Sends an operation to one node or to all, and records it in the audit log. Fails if no node succeeds.
    pub(super) async fn apply(
        &self,
        what: &str,
        target: &str,
        target_nodes: NodesQuery,
        request: &OperatorRequest,
    ) -> Result<Json<Outcomes>, Problem> {
        let result = target_nodes.ask(self.node(), request).await.and_then(Outcomes::of);
        self.record_outcomes(what, target, result)
    }

    /// Writes an operation's result to the audit log, and returns it as the response.
    fn record_outcomes(
        &self,
        what: &str,
        target: &str,
        result: Result<Outcomes, Problem>,
    ) -> Result<Json<Outcomes>, Problem> {
        let detail = result.as_ref().map_or_else(Problem::detail, Outcomes::errors);
        self.node().audit_log().write(self.entry(what, target, result.is_ok(), detail));
        result.map(Json)
    }
}
