//! The cluster and its nodes: reports, statistics, the licence, draining, and who the operator is.

use std::num::NonZeroU32;

use axum::{
    Extension, Json,
    extract::{Path, Query, State},
};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::{router::OpenApiRouter, routes};

use super::nodes::{Outcomes, Where};
use crate::{
    control::{Role, guard::Operator, problem::Problem, server::Desk},
    node::Question,
    report::{ClusterReport, LicenseReport, NodeReport, StatisticsReport},
};

pub(super) fn routes() -> OpenApiRouter<Desk> {
    OpenApiRouter::new()
        .routes(routes!(cluster))
        .routes(routes!(nodes))
        .routes(routes!(node))
        .routes(routes!(drain))
        .routes(routes!(license))
        .routes(routes!(whoami))
        .routes(routes!(statistics, set_statistics))
}

/// Returns the state of the whole cluster: its nodes, their links, and the fate of all messages.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster", responses((status = 200, body = ClusterReport)))]
async fn cluster(State(desk): State<Desk>) -> Json<ClusterReport> {
    Json(desk.node().cluster_report().await)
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
async fn nodes(State(desk): State<Desk>) -> Json<Nodes> {
    let (mut items, unanswered) = desk.node().gather::<NodeReport>(&Question::Node).await;
    for NodeReport { member, .. } in &mut items {
        member.this = member.id == desk.node().id().to_string();
    }
    Json(Nodes { items, unanswered })
}

/// Returns the full report of a node.
#[utoipa::path(get, path = "/api/v1/nodes/{id}", tag = "cluster", params(("id" = String, Path, description = "The node")),
    responses((status = 200, body = NodeReport)))]
async fn node(
    State(desk): State<Desk>,
    Path(id): Path<String>,
) -> Result<Json<NodeReport>, Problem> {
    let node = desk.member(&id)?;
    let report = desk.node().report_of(node).await;
    report.map(Json).map_err(|error| Problem::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()))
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

/// An operation that has begun.
#[derive(Debug, Serialize, ToSchema)]
struct Begun {
    /// The name of the operation.
    status: &'static str,
}

/// Drains a node: its clients move to other nodes, and then it shuts down.
#[utoipa::path(post, path = "/api/v1/nodes/{id}/drain", tag = "cluster", params(("id" = String, Path, description = "The node")), request_body = Draining,
    responses((status = 202, body = Begun)))]
async fn drain(
    State(desk): State<Desk>,
    Extension(operator): Extension<Operator>,
    Path(id): Path<String>,
    Json(Draining { per_second }): Json<Draining>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let act = async {
        let pace = |per_second| {
            let none = || Problem::invalid("`per_second` must be 1 or more");
            NonZeroU32::new(per_second).ok_or_else(none)
        };
        let per_second = per_second.map(pace).transpose()?;
        let node = desk.member(&id)?;
        let question = Question::Drain { per_second };
        let asked = desk.node().ask::<()>(node, &question).await;
        asked.map_err(|error| Problem::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()))
    };
    desk.audited(&operator, "drain", &id, act).await?;
    Ok((StatusCode::ACCEPTED, Json(Begun { status: "draining" })))
}

/// Returns the licence in force.
#[utoipa::path(get, path = "/api/v1/license", tag = "cluster", responses((status = 200, body = Option<LicenseReport>)))]
async fn license(State(desk): State<Desk>) -> Json<Option<LicenseReport>> {
    Json(desk.node().report().license)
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
async fn whoami(
    State(desk): State<Desk>,
    Extension(Operator { name, role, .. }): Extension<Operator>,
) -> Json<Whoami> {
    let node = desk.node();
    Json(Whoami {
        name,
        role,
        node: node.id().to_string(),
        cluster: node.cluster_name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// Query parameter that selects a node.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Asked {
    /// The id of the only node to ask. Without it, all nodes are asked.
    node: Option<String>,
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
#[utoipa::path(get, path = "/api/v1/statistics", tag = "nodes", params(Asked),
    responses((status = 200, body = Counted)))]
async fn statistics(
    State(desk): State<Desk>,
    Query(Asked { node }): Query<Asked>,
) -> Result<Json<Counted>, Problem> {
    let answers = match node {
        None => desk.node().ask_all::<NodeReport>(&Question::Node).await,
        Some(id) => {
            let node = desk.member(&id)?;
            vec![(node, desk.node().ask(node, &Question::Node).await)]
        }
    };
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

/// Switch for statistics.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Counting {
    /// True if the nodes collect statistics from now on.
    on: bool,
}

/// Switches statistics on or off, on one node or on all.
#[utoipa::path(put, path = "/api/v1/statistics", tag = "nodes", params(Where), request_body = Counting,
    responses((status = 200, body = Outcomes)))]
async fn set_statistics(
    State(desk): State<Desk>,
    Extension(operator): Extension<Operator>,
    Query(at): Query<Where>,
    Json(Counting { on }): Json<Counting>,
) -> Result<Json<Outcomes>, Problem> {
    let question = Question::CountStatistics(on);
    desk.everywhere(&operator, "switch statistics", if on { "on" } else { "off" }, at, &question)
        .await
}
