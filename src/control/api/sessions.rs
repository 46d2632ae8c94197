//! Sessions and their users: lists, details, tracking, and what operators do with them.

use axum::{
    Json,
    extract::{Path, Query, State},
};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::{
    Paging, find_session, parse,
    topics::{Publication, Published},
};
use crate::{
    api::{
        reports::{UserDetails, UserReport},
        session::Session,
    },
    control::{
        endpoint::routes, operator, operator::Operator, problem::Problem, state::SharedState,
    },
    node::Node,
    proto::{Close, CloseCode},
    report::{Page, SessionDetails, SessionFilter, SessionReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(sessions))
        .routes(routes!(session))
        .routes(routes!(tracked, clear))
        .routes(routes!(track, untrack))
        .routes(routes!(close))
        .routes(routes!(send))
        .routes(routes!(resume))
        .routes(routes!(users))
        .routes(routes!(user))
}

/// Lists the sessions of all nodes by id.
#[utoipa::path(get, path = "/api/v1/sessions", tag = "sessions", params(SessionFilter, Paging), responses((status = 200, body = Page<SessionReport>)))]
async fn sessions(
    State(node): State<Node>,
    Query(filter): Query<SessionFilter>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<SessionReport>>, Problem> {
    let after = paging.after()?;
    let limit = paging.limit()?;
    let page = node.session_reports(&filter, after, limit).await;
    page.map(Json).map_err(Problem::invalid)
}

/// Returns all details of a session.
#[utoipa::path(get, path = "/api/v1/sessions/{id}", tag = "sessions", params(("id" = String, Path, description = "The session's id, or its first eight characters")),
    responses((status = 200, body = SessionDetails)))]
async fn session(
    State(state): State<SharedState>,
    Path(id): Path<String>,
) -> Result<Json<SessionDetails>, Problem> {
    let session = find_session(&state.node, &id).await?;
    let details = state.node.session_details(session).await;
    let mut details = details.ok_or_else(|| Problem::missing("session"))?;
    details.tracked = state.tracker.is_tracked(session);
    Ok(Json(details))
}

/// The tracked sessions.
#[derive(Debug, Serialize, ToSchema)]
struct Tracked {
    /// The ids of the sessions.
    items: Vec<String>,
}

/// Lists the sessions that are tracked on this node.
#[utoipa::path(get, path = "/api/v1/tracked", tag = "sessions", responses((status = 200, body = Tracked)))]
async fn tracked(State(state): State<SharedState>) -> Json<Tracked> {
    let sessions = state.tracker.sessions();
    Json(Tracked { items: sessions.iter().map(ToString::to_string).collect() })
}

/// Stops tracking all sessions.
#[utoipa::path(delete, path = "/api/v1/tracked", tag = "sessions", responses((status = 204)))]
async fn clear(operator: Operator) -> Result<StatusCode, Problem> {
    operator.state.tracker.clear();
    operator.record("track no session", "", None, Ok(StatusCode::NO_CONTENT))
}

/// Tracks a session until it ends: this node's event stream reports its steps as `session.step`. Up to four
/// sessions are checked four times a second. If more are tracked, they take turns. With 64 sessions, the
/// maximum, each is checked every four seconds.
#[utoipa::path(put, path = "/api/v1/tracked/{session}", tag = "sessions", params(("session" = String, Path, description = "The session")), responses((status = 204)))]
async fn track(operator: Operator, Path(id): Path<String>) -> Result<StatusCode, Problem> {
    let act = async {
        let session = locate(operator.node(), &id)?.id();
        let has_room = operator.state.tracker.try_add(session);
        has_room.then_some(()).ok_or_else(|| Problem::conflict("64 sessions are tracked already"))
    };
    operator.run("track a session", &id, act).await
}

/// Stops tracking a session.
#[utoipa::path(delete, path = "/api/v1/tracked/{session}", tag = "sessions", params(("session" = String, Path, description = "The session")), responses((status = 204)))]
async fn untrack(operator: Operator, Path(id): Path<String>) -> Result<StatusCode, Problem> {
    let act = async { parse(&id).map(|session| operator.state.tracker.remove(session)) };
    operator.run("track a session no longer", &id, act).await
}

/// Closes a session, on whichever node its client is.
#[utoipa::path(delete, path = "/api/v1/sessions/{id}", tag = "sessions", params(("id" = String, Path, description = "The session")),
    responses((status = 204)))]
async fn close(operator: Operator, Path(id): Path<String>) -> Result<StatusCode, Problem> {
    let act = async {
        locate(operator.node(), &id)?.close(Close::new(CloseCode::Normal, "closed by an operator"));
        Ok(())
    };
    operator.run(operator::CLOSE_SESSION, &id, act).await
}

/// Sends a message to one session, on whichever node its client is.
#[utoipa::path(post, path = "/api/v1/sessions/{id}/send", tag = "sessions", params(("id" = String, Path, description = "The session")), request_body = Publication,
    responses((status = 200, body = Published)))]
async fn send(
    operator: Operator,
    Path(id): Path<String>,
    Json(publication): Json<Publication>,
) -> Result<Json<Published>, Problem> {
    let act = async {
        if publication.is_addressed() {
            return Err(Problem::invalid("a message to one session has neither `to` nor `except`"));
        }
        Ok(locate(operator.node(), &id)?.send(publication.message()?).await?)
    };
    let receipt = operator.record(operator::SEND, &id, publication.text(), act.await)?;
    Ok(Json(Published { id: receipt.id().to_string() }))
}

/// Closes a session's connection, so that its client connects again.
#[utoipa::path(post, path = "/api/v1/sessions/{id}/resume", tag = "sessions", params(("id" = String, Path, description = "The session")),
    responses((status = 204)))]
async fn resume(operator: Operator, Path(id): Path<String>) -> Result<StatusCode, Problem> {
    let act = async { Ok(locate(operator.node(), &id)?.resume().await?) };
    operator.run(operator::RESUME_SESSION, &id, act).await
}

/// Query parameters that select users.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct UsersQuery {
    /// Lists only users whose names begin with this prefix.
    prefix: String,
    /// Lists only users whose names contain this text.
    contains: String,
}

/// Lists the users who have sessions, and then those for whom only messages are kept. The latter are left out if
/// their percent-encoded name is too long for a topic: request them by name.
#[utoipa::path(get, path = "/api/v1/users", tag = "users", params(UsersQuery, Paging), responses((status = 200, body = Page<UserReport>)))]
async fn users(
    State(node): State<Node>,
    Query(UsersQuery { prefix, contains }): Query<UsersQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<UserReport>>, Problem> {
    let page =
        node.user_reports(&prefix, &contains, paging.after.as_deref(), paging.limit()?).await;
    page.map(Json).ok_or_else(Paging::invalid_cursor)
}

/// Returns the devices and refusals of a user on all nodes. The messages of the user's `topic` are the inbox.
#[utoipa::path(get, path = "/api/v1/users/{name}", tag = "users", params(("name" = String, Path, description = "The principal, percent-encoded")),
    responses((status = 200, body = UserDetails)))]
async fn user(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<UserDetails>, Problem> {
    Ok(Json(node.user_details(&parse(&name)?).await))
}

fn locate(node: &Node, id: &str) -> Result<Session, Problem> {
    node.locate(parse(id)?).ok_or_else(|| Problem::missing("session"))
}
