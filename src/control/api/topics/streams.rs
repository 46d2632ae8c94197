//! Text streams: their state, their text, and stopping them.

use axum::{
    Json,
    extract::{Path, Query, State},
};
use http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{Paging, parse_topic};
use crate::{
    api::reports::StreamReport,
    control::{endpoint::routes, operator::Operator, problem::Problem, state::SharedState},
    node::Node,
    report::Page,
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(streams)).routes(routes!(stream)).routes(routes!(stop))
}

/// Query parameters that select streams.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct StreamsQuery {
    /// Lists only streams whose names begin with this prefix.
    prefix: String,
}

/// Lists the kept text streams by name, each with its latest run.
#[utoipa::path(get, path = "/api/v1/streams", tag = "streams", params(StreamsQuery, Paging), responses((status = 200, body = Page<StreamReport>)))]
async fn streams(
    State(node): State<Node>,
    Query(StreamsQuery { prefix }): Query<StreamsQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<StreamReport>>, Problem> {
    let after = paging.after.as_deref().map(parse_topic).transpose()?;
    Ok(Json(node.stream_reports(&prefix, after.as_ref(), paging.limit()?).await))
}

/// Returns the latest run of a stream, with its text.
#[utoipa::path(get, path = "/api/v1/streams/{name}", tag = "streams", params(("name" = String, Path, description = "The stream, percent-encoded")),
    responses((status = 200, body = StreamReport)))]
async fn stream(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<StreamReport>, Problem> {
    node.stream_report(&name).await.map(Json).ok_or_else(|| Problem::missing("stream"))
}

/// Query parameters that select a run.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RunQuery {
    /// Stops only the run with this id, and spares a later one.
    run: Option<String>,
}

/// Stops a stream, on whichever node its writer is. What was written stays readable.
#[utoipa::path(post, path = "/api/v1/streams/{name}/stop", tag = "streams", params(("name" = String, Path, description = "The stream, percent-encoded"), RunQuery),
    responses((status = 204)))]
async fn stop(
    operator: Operator,
    Path(name): Path<String>,
    Query(RunQuery { run }): Query<RunQuery>,
) -> Result<StatusCode, Problem> {
    let act = async {
        let node = operator.node();
        node.cluster().stream(&name).map_err(Problem::invalid)?;
        let stream = node.kept_stream(&name).ok_or_else(|| Problem::missing("stream"))?;
        let latest = node.stream_report(&name).await.ok_or_else(|| Problem::missing("stream"))?;
        let run = run.as_ref().unwrap_or(&latest.run);
        if stream.stop_run(run).await? {
            Ok(())
        } else if *run == latest.run {
            Err(Problem::conflict("this run has ended already"))
        } else {
            Err(Problem::conflict(format!(
                "no run with this id is running; the latest is {}",
                latest.run
            )))
        }
    };
    operator.run("stop a stream", &name, act).await
}
