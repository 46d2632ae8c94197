//! The cluster and its nodes: reports, statistics, bridges, draining, who the operator is, and the
//! audit log of what operators did.

use std::num::NonZeroU32;

use axum::{
    Json,
    extract::{Path, Query, State},
};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::{
    Paging,
    nodes::{NodesQuery, Outcomes, member},
};
use crate::{
    control::{Role, endpoint::routes, operator::Operator, problem::Problem, state::SharedState},
    node::{Node, OperatorRequest},
    proto::SmallMap,
    report::{AuditEntry, BridgeReport, ClusterReport, NodeReport, Page, StatisticsReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(cluster))
        .routes(routes!(nodes))
        .routes(routes!(node))
        .routes(routes!(drain))
        .routes(routes!(dismiss))
        .routes(routes!(whoami))
        .routes(routes!(statistics, set_statistics))
        .routes(routes!(audit))
        .routes(routes!(bridges))
}

/// Returns the state of the whole cluster: its nodes, their links, and the fate of all messages.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster", responses((status = 200, body = ClusterReport)))]
async fn cluster(State(node): State<Node>) -> Json<ClusterReport> {
    let awaited = node.awaited(); // First, or it could include messages that the totals lack.
    let mut cluster = node.cluster_report().await;
    cluster.accounting.awaited = awaited;
    Json(cluster)
}

/// The reports of the nodes, and the nodes that did not answer.
#[derive(Debug, Serialize, ToSchema)]
struct Nodes {
    items: Vec<NodeReport>,
    /// The ids of the nodes that did not answer within a second.
    unanswered: Vec<String>,
}

/// Returns the full report of every node.
#[utoipa::path(get, path = "/api/v1/nodes", tag = "cluster", responses((status = 200, body = Nodes)))]
async fn nodes(State(node): State<Node>) -> Json<Nodes> {
    let (mut items, unanswered) = node.gather::<NodeReport>(&OperatorRequest::Node).await;
    for NodeReport { member, .. } in &mut items {
        member.this = member.id == node.id().to_string();
    }
    Json(Nodes { items, unanswered })
}

/// Returns the full report of a node.
#[utoipa::path(get, path = "/api/v1/nodes/{id}", tag = "cluster", params(("id" = String, Path, description = "The node")),
    responses((status = 200, body = NodeReport)))]
async fn node(
    State(node): State<Node>,
    Path(id): Path<String>,
) -> Result<Json<NodeReport>, Problem> {
    Ok(Json(node.report_of(member(&node, &id)?).await?))
}

/// How fast to drain a node.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
struct Draining {
    /// How many clients to move to other nodes each second. Without it, all clients move within the time
    /// that the application has set for its own drains.
    #[schema(minimum = 1)]
    per_second: Option<u32>,
}

/// The response for an operation that has started and continues in the background.
#[derive(Debug, Serialize, ToSchema)]
struct Begun {
    /// What the node is now doing: `draining`.
    status: &'static str,
}

/// Drains a node: its clients move to other nodes, and then it shuts down.
#[utoipa::path(post, path = "/api/v1/nodes/{id}/drain", tag = "cluster", params(("id" = String, Path, description = "The node")), request_body = Draining,
    responses((status = 202, body = Begun)))]
async fn drain(
    operator: Operator,
    Path(id): Path<String>,
    Json(Draining { per_second }): Json<Draining>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let act = async {
        if per_second == Some(0) {
            return Err(Problem::invalid("`per_second` must be 1 or more"));
        }
        let request = OperatorRequest::Drain { per_second: per_second.and_then(NonZeroU32::new) };
        Ok(operator.node().ask(member(operator.node(), &id)?, &request).await?)
    };
    operator.run("drain", &id, act).await?;
    Ok((StatusCode::ACCEPTED, Json(Begun { status: "draining" })))
}

/// Dismisses a missing member that will not return, so that no node warns of it or waits for its store.
///
/// Also takes the vote from an absent voter of the tables, which may have drained.
#[utoipa::path(post, path = "/api/v1/nodes/{id}/dismiss", tag = "cluster", params(("id" = String, Path, description = "The missing member or absent voter")),
    responses((status = 204)))]
async fn dismiss(operator: Operator, Path(id): Path<String>) -> Result<StatusCode, Problem> {
    let node = operator.node();
    let act = async {
        if member(node, &id).is_ok() {
            return Err(Problem::conflict("this node is running: drain it instead"));
        }
        if !id.parse().is_ok_and(|id| node.dismiss_member(id)) {
            return Err(Problem::missing("missing member or absent voter"));
        }
        #[cfg(feature = "tables")]
        node.tables().until_dismissed().await.map_err(|why| {
            Problem::conflict(format!(
                "it is no member any more, but keeps its vote for now: {why}"
            ))
        })?;
        Ok(())
    };
    operator.run("dismiss", &id, act).await
}

/// The operator who asks, and the node that answers.
#[derive(Debug, Serialize, ToSchema)]
struct Whoami {
    /// The operator's name in the audit log.
    name: String,
    /// The operator's role.
    role: Role,
    /// The id of the node that answers.
    node: String,
    /// The cluster's name.
    cluster: String,
    /// The version of the library.
    version: String,
}

/// Returns the name and the role of the operator, and the node that answers.
#[utoipa::path(get, path = "/api/v1/whoami", tag = "cluster", responses((status = 200, body = Whoami)))]
async fn whoami(Operator { name, role, state }: Operator) -> Json<Whoami> {
    let node = &state.node;
    Json(Whoami {
        name,
        role,
        node: node.id().to_string(),
        cluster: node.cluster_name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// The statistics of the nodes, and the nodes that did not answer.
#[derive(Debug, Serialize, ToSchema)]
struct Counted {
    nodes: Vec<CountedNode>,
    /// The ids of the nodes that did not answer within a second.
    unanswered: Vec<String>,
}

/// The statistics of a node.
#[derive(Debug, Serialize, ToSchema)]
struct CountedNode {
    /// The id of the node.
    id: String,
    /// The node's statistics since its start. Null while statistics are off.
    statistics: Option<StatisticsReport>,
}

/// Returns the statistics of all nodes, or of one.
#[utoipa::path(get, path = "/api/v1/statistics", tag = "nodes", params(NodesQuery),
    responses((status = 200, body = Counted)))]
async fn statistics(
    State(node): State<Node>,
    Query(target_nodes): Query<NodesQuery>,
) -> Result<Json<Counted>, Problem> {
    let answers = target_nodes.ask(&node, &OperatorRequest::Node).await?;
    let mut counted = Counted { nodes: Vec::new(), unanswered: Vec::new() };
    for (id, answer) in answers {
        let id = id.to_string();
        match answer {
            Ok(NodeReport { statistics, .. }) => counted.nodes.push(CountedNode { id, statistics }),
            Err(_) => counted.unanswered.push(id),
        }
    }
    Ok(Json(counted))
}

/// A request to switch the collection of statistics on or off.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Counting {
    /// True if the nodes collect statistics from now on.
    on: bool,
}

/// Switches statistics on or off, on one node or on all.
#[utoipa::path(put, path = "/api/v1/statistics", tag = "nodes", params(NodesQuery), request_body = Counting,
    responses((status = 200, body = Outcomes)))]
async fn set_statistics(
    operator: Operator,
    Query(target_nodes): Query<NodesQuery>,
    Json(Counting { on }): Json<Counting>,
) -> Result<Json<Outcomes>, Problem> {
    let request = OperatorRequest::CountStatistics(on);
    operator.apply("switch statistics", if on { "on" } else { "off" }, target_nodes, &request).await
}

/// Position of an entry in the merged log of all nodes: its time, its node and its number.
type AuditPosition = (u64, String, u64);

/// Lists the actions of operators on all nodes, newest first: the last 1,000 of each node.
///
/// Malformed requests, such as invalid JSON, are not recorded.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(Paging), responses((status = 200, body = Page<AuditEntry>)))]
async fn audit(
    State(node): State<Node>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<AuditEntry>>, Problem> {
    let limit = paging.limit()?;
    // The list is newest first, so the next page has the entries before the cursor.
    let before = match paging.after::<String>()? {
        Some(token) => Some(parse_audit_token(&token).ok_or_else(Paging::invalid_cursor)?),
        None => None,
    };
    let (mut items, unanswered) = audit_entries(&node).await;
    let total = unanswered.is_empty().then_some(items.len());
    items.retain(|entry| before.as_ref().is_none_or(|before| audit_position(entry) < *before));
    let items = items.into_iter().rev().map(|entry| (audit_token(&entry), entry));
    Ok(Json(Page { total, unanswered, ..Page::first(items, limit) }))
}

/// Returns the actions of operators on all nodes, oldest first, and the nodes that did not answer.
pub(in crate::control) async fn audit_entries(node: &Node) -> (Vec<AuditEntry>, Vec<String>) {
    let (logs, mut unanswered) = node.gather::<Vec<AuditEntry>>(&OperatorRequest::Audit).await;
    unanswered.extend(node.missing_members().into_iter().map(|member| member.id));
    let mut entries: Vec<_> = logs.into_iter().flatten().collect();
    entries.sort_by_cached_key(audit_position);
    (entries, unanswered)
}

fn audit_position(entry: &AuditEntry) -> AuditPosition {
    (entry.at_ms, entry.node.clone(), entry.number)
}

/// Formats the position of an entry as text.
fn audit_token(entry: &AuditEntry) -> String {
    format!("{}-{}-{}", entry.at_ms, entry.node, entry.number)
}

fn parse_audit_token(token: &str) -> Option<AuditPosition> {
    let (at_ms, rest) = token.split_once('-')?;
    let (node, number) = rest.split_once('-')?;
    Some((at_ms.parse().ok()?, node.to_owned(), number.parse().ok()?))
}

/// The bridges of the cluster, and the nodes that did not answer.
#[derive(Debug, Serialize, ToSchema)]
struct Bridges {
    /// The bridges, ordered by name. Their counts are those of all live nodes together.
    items: Vec<BridgeReport>,
    /// The ids of the nodes that did not answer within a second.
    unanswered: Vec<String>,
}

/// Lists the bridges to brokers.
#[utoipa::path(get, path = "/api/v1/bridges", tag = "bridges", responses((status = 200, body = Bridges)))]
async fn bridges(State(node): State<Node>) -> Json<Bridges> {
    let (reports, unanswered) = node.gather::<Vec<BridgeReport>>(&OperatorRequest::Bridges).await;
    let mut all = SmallMap::new();
    for report in reports.into_iter().flatten() {
        add_bridge(&mut all, report);
    }
    Json(Bridges { items: all.into_values().collect(), unanswered })
}

/// Merges one node's report on a bridge into `all`, by the bridge's name. The counts are summed. The other fields come
/// from the node that runs the bridge, or else from the first report.
fn add_bridge(all: &mut SmallMap<String, BridgeReport>, mut report: BridgeReport) {
    let merged = all.get_or_insert_default(report.name.clone());
    if report.node.is_some() || merged.name.is_empty() {
        std::mem::swap(merged, &mut report);
    }
    merged.messages += report.messages;
    merged.refused += report.refused;
    merged.gaps += report.gaps;
    merged.lost += report.lost;
    merged.last_error = merged.last_error.take().or(report.last_error);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_bridge_report_has_the_state_of_the_running_node() {
        let report = |state: &str, messages| {
            let mut report = BridgeReport::default();
            (report.name, report.state, report.messages) = ("a".into(), state.into(), messages);
            report.node = (state != "standby").then(|| state.to_owned());
            report
        };
        let reports = [report("standby", 1), report("connected", 2), report("standby", 4)];
        let mut all = SmallMap::new();
        for report in reports {
            add_bridge(&mut all, report);
        }
        let [bridge] = &all.into_values().collect::<Vec<_>>()[..] else { panic!("one bridge") };
        assert_eq!((&*bridge.state, bridge.messages), ("connected", 7));
    }
}
