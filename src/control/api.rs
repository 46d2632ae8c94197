//! The HTTP API: one file for each kind of resource.

mod calls;
mod cluster;
mod explain;
mod license;
mod nodes;
mod publish;
pub(super) mod removals;
mod sessions;
#[cfg(feature = "tables")]
mod tables;
mod topics;

use std::{fmt::Display, num::NonZeroUsize, str::FromStr};

use axum::{Json, Router, routing::get};
use serde::Deserialize;
use utoipa::{
    IntoParams, OpenApi, PartialSchema, ToSchema,
    openapi::{
        Ref, RefOr, ResponseBuilder, Server,
        content::ContentBuilder,
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};
use utoipa_axum::router::OpenApiRouter;

use super::{problem, problem::Problem, state::SharedState};
use crate::{id::SessionId, node::Node};

pub(super) use cluster::audit_entries;

/// The title and general information of the OpenAPI description.
#[derive(OpenApi)]
#[openapi(info(
    title = "Tower Control",
    description = "Monitors and controls a cluster. Every node answers for the whole cluster.",
))]
struct Description;

/// Returns all routes of the API below `base`, including the one for its OpenAPI description.
pub(super) fn routes(base: &str) -> Router<SharedState> {
    let routes = OpenApiRouter::with_openapi(Description::openapi())
        .merge(calls::routes())
        .merge(cluster::routes())
        .merge(explain::routes())
        .merge(license::routes())
        .merge(nodes::routes())
        .merge(publish::routes())
        .merge(removals::routes())
        .merge(sessions::routes())
        .merge(topics::routes());
    #[cfg(feature = "tables")]
    let routes = routes.merge(tables::routes());
    let (routes, mut api) = routes.split_for_parts();
    describe(&mut api, base);
    routes.route("/api/v1/openapi.json", get(async move || Json(api)))
}

/// Completes the OpenAPI description of the API below `base`: adds the server's path and the bearer token, and gives
/// each route a unique id and the error response that all routes share.
fn describe(api: &mut utoipa::openapi::OpenApi, base: &str) {
    api.servers = (!base.is_empty()).then(|| vec![Server::new(base)]);
    let scheme = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    let components = api.components.get_or_insert_default();
    components.add_security_scheme("token", scheme);
    components.schemas.insert(Problem::name().into_owned(), Problem::schema());
    api.security = Some(vec![SecurityRequirement::new::<_, [&str; 0], &str>("token", [])]);
    let refusal =
        ContentBuilder::new().schema(Some(Ref::from_schema_name(Problem::name()))).build();
    let refusal = ResponseBuilder::new()
        .description("The error, and how to fix it")
        .content(problem::MEDIA_TYPE, refusal)
        .build();
    for item in api.paths.paths.values_mut() {
        let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.patch];
        for operation in operations.into_iter().chain([&mut item.delete]).flatten() {
            let tag = operation.tags.iter().flatten().next().cloned().unwrap_or_default();
            let verb = operation.operation_id.take().unwrap_or_default();
            // Several resources have operations with the same verb, and ids must be unique.
            operation.operation_id = Some(format!("{tag}.{verb}"));
            let responses = &mut operation.responses.responses;
            for response in responses.values_mut() {
                if let RefOr::T(response) = response {
                    response.description = "The requested data".to_owned();
                }
            }
            responses.insert("default".to_owned(), refusal.clone().into());
        }
    }
}

/// Parses the id of a session or a message.
fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(Problem::invalid)
}

/// Parses the id of a session, or finds the session by the eight characters that the log and the console show.
async fn find_session(node: &Node, text: &str) -> Result<SessionId, Problem> {
    let first = format!("{text}-0000-0000-0000-000000000000").parse();
    let last = format!("{text}-ffff-ffff-ffff-ffffffffffff").parse();
    let (Ok(first), Ok(last)) = (first, last) else { return parse(text) };
    match node.sessions_within(first..=last).await[..] {
        [] => Err(Problem::missing("session")),
        [session] => Ok(session),
        [one, other, ..] => Err(Problem::invalid(format!(
            "give the whole id: both {one} and {other} begin like this"
        ))),
    }
}

/// Default number of items on a page.
const DEFAULT_LIMIT: usize = 100;

/// Maximum number of items on a page.
const MAX_LIMIT: usize = 1_000;

/// Query parameters that select a page of a list.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct Paging {
    /// The `next` of the previous page. Omit it for the first page.
    after: Option<String>,
    /// Number of items to return: 1 to 1,000. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

impl Paging {
    fn limit(&self) -> Result<NonZeroUsize, Problem> {
        let limit = NonZeroUsize::new(self.limit.unwrap_or(DEFAULT_LIMIT));
        let limit = limit.filter(|limit| limit.get() <= MAX_LIMIT);
        limit.ok_or_else(|| Problem::invalid("`limit` must be 1 to 1000"))
    }

    /// Parses `after`, the key after which the page begins.
    fn after<T: FromStr>(&self) -> Result<Option<T>, Problem> {
        let after = self.after.as_deref().map(str::parse).transpose();
        after.map_err(|_| Self::invalid_cursor())
    }

    /// Returns the error for an invalid `after`.
    fn invalid_cursor() -> Problem {
        Problem::invalid("`after` must be the `next` of the previous page, from the same list")
    }
}
