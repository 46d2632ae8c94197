//! What became of a message and who is present, each with its explanation.

use axum::{
    Json,
    extract::{Path, Query, State},
};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{Paging, find_session, parse, topics::parse_topic};
use crate::{
    control::{endpoint::routes, problem::Problem, state::SharedState},
    node::Node,
    report::{ExplanationReport, MessageDetails, Page, PersonReport, PresenceReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(message))
        .routes(routes!(explain))
        .routes(routes!(people))
        .routes(routes!(explain_presence))
}

/// Returns the fate of a message on all nodes.
#[utoipa::path(get, path = "/api/v1/messages/{id}", tag = "messages", params(("id" = String, Path, description = "The message")),
    responses((status = 200, body = MessageDetails)))]
async fn message(
    State(node): State<Node>,
    Path(id): Path<String>,
) -> Result<Json<MessageDetails>, Problem> {
    let details = node.message_details(parse(&id)?).await;
    details.map(Json).ok_or_else(|| Problem::missing("message"))
}

/// Query parameters that name a message and a session.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeliveryQuery {
    /// The id of the message.
    message: String,
    /// The id of the session, or its first eight characters.
    session: String,
}

/// Explains why a session did or did not receive a message.
#[utoipa::path(get, path = "/api/v1/explain", tag = "messages", params(DeliveryQuery),
    responses((status = 200, body = ExplanationReport)))]
async fn explain(
    State(node): State<Node>,
    Query(DeliveryQuery { message, session }): Query<DeliveryQuery>,
) -> Result<Json<ExplanationReport>, Problem> {
    Ok(Json(node.explain_everywhere(parse(&message)?, find_session(&node, &session).await?).await))
}

/// Query parameters that select people.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct PeopleQuery {
    /// Lists only people in this topic. Without it, lists people connected to any node.
    topic: Option<String>,
    /// The most people to return: 1 to 1,000. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

/// Lists the people who are present. A person with several sessions appears once. `total` is the number
/// of people. There is only one page: to find others, list the sessions of a principal.
#[utoipa::path(get, path = "/api/v1/people", tag = "people", params(PeopleQuery), responses((status = 200, body = Page<PersonReport>)))]
async fn people(
    State(node): State<Node>,
    Query(PeopleQuery { topic, limit }): Query<PeopleQuery>,
) -> Result<Json<Page<PersonReport>>, Problem> {
    let topic = topic.as_deref().map(parse_topic).transpose()?;
    let limit = Paging { after: None, limit }.limit()?;
    Ok(Json(node.people_reports(topic.as_ref(), limit)))
}

/// Query parameters that name a person.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PersonQuery {
    /// The principal, or the id of one of the person's sessions.
    person: String,
    /// The topic. Without it, the question is whether the person is connected to any node.
    topic: Option<String>,
}

/// Explains why somebody counts as present in a topic, or does not.
#[utoipa::path(get, path = "/api/v1/explain/presence", tag = "people", operation_id = "explain", params(PersonQuery), responses((status = 200, body = PresenceReport)))]
async fn explain_presence(
    State(node): State<Node>,
    Query(PersonQuery { person, topic }): Query<PersonQuery>,
) -> Result<Json<PresenceReport>, Problem> {
    let topic = topic.as_deref().map(parse_topic).transpose()?;
    let explained = node.explain_presence(&person, topic.as_ref()).await;
    explained.map(Json).map_err(Problem::invalid)
}
