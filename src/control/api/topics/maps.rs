//! The maps of topics: their sizes and their entries.

use axum::{
    Json,
    extract::{Path, Query, State},
};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{Paging, parse_exact_topic, parse_topic};
use crate::{
    api::reports::{MapEntryReport, MapReport},
    control::{endpoint::routes, problem::Problem, state::SharedState},
    node::Node,
    report::Page,
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(maps)).routes(routes!(entries))
}

/// Query parameters that select maps or entries.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct PrefixQuery {
    /// Lists only those whose names or keys begin with this prefix.
    prefix: String,
}

/// Lists the maps that have entries, by the names of their topics.
#[utoipa::path(get, path = "/api/v1/maps", tag = "maps", params(PrefixQuery, Paging), responses((status = 200, body = Page<MapReport>)))]
async fn maps(
    State(node): State<Node>,
    Query(PrefixQuery { prefix }): Query<PrefixQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<MapReport>>, Problem> {
    let after = paging.after.as_deref().map(parse_exact_topic).transpose()?;
    Ok(Json(node.map_reports(&prefix, after.as_ref(), paging.limit()?).await))
}

/// Lists the entries of a topic's map by key, as the node that answers has them.
#[utoipa::path(get, path = "/api/v1/maps/{name}", tag = "maps", params(("name" = String, Path, description = "The topic, percent-encoded"), PrefixQuery, Paging),
    responses((status = 200, body = Page<MapEntryReport>)))]
async fn entries(
    State(node): State<Node>,
    Path(name): Path<String>,
    Query(PrefixQuery { prefix }): Query<PrefixQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<MapEntryReport>>, Problem> {
    let after = paging.after.as_deref().unwrap_or_default();
    Ok(Json(node.map_entry_reports(&parse_topic(&name)?, &prefix, after, paging.limit()?).await))
}
