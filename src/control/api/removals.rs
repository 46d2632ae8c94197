//! The routes through which backends in other languages take a user's access away.

use std::sync::Arc;

use axum::{Extension, Json, body::Bytes, extract::State};
use http::StatusCode;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout_at;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::{
    parse,
    publish::{STORE_TIMEOUT, check_ready, wait_until_stored, without_byte_order_mark},
};
use crate::{
    api::{dismissal::DismissError, topic::Topic},
    base::clock,
    control::{
        endpoint::routes, operator::Operator, problem::Problem, scope::Scope, state::SharedState,
    },
    id::Principal,
    node::Node,
    proto::{Close, CloseCode},
};

pub(in crate::control) const REMOVE: &str = "/api/v1/remove";
pub(in crate::control) const SIGN_OUT: &str = "/api/v1/sign-out";
pub(in crate::control) const RECHECK: &str = "/api/v1/recheck";
pub(in crate::control) const PATHS: [&str; 3] = [REMOVE, SIGN_OUT, RECHECK];

/// The answer to a publisher that may remove nobody.
pub(in crate::control) const NOT_ALLOWED: &str =
    "this token may only publish: set `EXOSPHERE_REMOVE_TOPICS`, or call `Control::allow_removals`";

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(remove)).routes(routes!(sign_out)).routes(routes!(recheck))
}

/// Removes a user from a channel, on all nodes and devices. The user's other channels go on.
///
/// Make the channel's guard refuse the user first, or the user can subscribe again. After 503 or a lost answer, repeat
/// the call at any node.
///
/// Needs the role `operate`, or the token of a publisher that may remove users from this topic.
#[utoipa::path(post, path = "/api/v1/remove", tag = "backends", request_body = Removal,
    responses((status = 200, body = RemovalReceipt)))]
async fn remove(
    State(node): State<Node>,
    scope: Option<Extension<Arc<Scope>>>,
    operator: Option<Extension<Operator>>,
    body: Bytes,
) -> Result<Json<RemovalReceipt>, Problem> {
    let Removal { user, topic, reason } = parse_json_object(&body)?;
    let user: Principal = parse(&user)?;
    if topic.starts_with('@') {
        return Err(Problem::invalid(format!("`topic` is no channel: use {SIGN_OUT} for a user")));
    }
    if topic.ends_with('*') {
        return Err(Problem::invalid("`topic` is a pattern: name one channel"));
    }
    // `topic` may be the path at which clients connect, such as `/live`. A removal from there ends all channels of the
    // user's sessions, so it needs the right to sign that user out.
    if node.carries_channels_at(&topic) {
        check_scope(scope.as_deref(), node.cluster().user(user.as_str()).topic())?;
    }
    let topic = node.topic(&topic).map_err(Problem::invalid)?;
    let removing = topic.remove_person(&user, close(reason, "you were removed"));
    let result = run_removal(scope.as_deref(), &topic, removing).await;
    match operator {
        Some(operator) => {
            operator.record("remove a user", &format!("{user} {}", topic.name()), None, result)
        }
        None => result,
    }
}

/// Ends all sessions of a user, on all nodes and devices.
///
/// Make the sign-in refuse the user's credential first, or the user can connect again. After 503 or a lost answer, repeat
/// the call at any node.
///
/// Needs the role `operate`, or the token of a publisher that may sign this user out.
#[utoipa::path(post, path = "/api/v1/sign-out", tag = "backends", request_body = SignOut,
    responses((status = 200, body = RemovalReceipt)))]
async fn sign_out(
    State(node): State<Node>,
    scope: Option<Extension<Arc<Scope>>>,
    operator: Option<Extension<Operator>>,
    body: Bytes,
) -> Result<Json<RemovalReceipt>, Problem> {
    let SignOut { user, reason } = parse_json_object(&body)?;
    let user: Principal = parse(&user)?;
    let cluster = node.cluster();
    let inbox = cluster.user(user.as_str()).topic().clone();
    let closing = cluster.close_sessions(&user, close(reason, "you were signed out"));
    let result = run_removal(scope.as_deref(), &inbox, closing).await;
    match operator {
        Some(operator) => operator.record("sign a user out", user.as_str(), None, result),
        None => result,
    }
}

/// Makes all devices of a user pass the sign-in and their guards again, on all nodes.
///
/// Call it after you have revoked a login, changed a role, or removed or added a member. After 503 or a lost answer,
/// repeat the call at any node.
///
/// Needs the role `operate`, or the token of a publisher that may sign this user out.
#[utoipa::path(post, path = "/api/v1/recheck", tag = "backends", request_body = Recheck,
    responses((status = 200, body = RemovalReceipt)))]
async fn recheck(
    State(node): State<Node>,
    scope: Option<Extension<Arc<Scope>>>,
    operator: Option<Extension<Operator>>,
    body: Bytes,
) -> Result<Json<RemovalReceipt>, Problem> {
    let Recheck { user } = parse_json_object(&body)?;
    let name: Principal = parse(&user)?;
    let user = node.cluster().user(name.as_str());
    let result = run_removal(scope.as_deref(), user.topic(), user.recheck()).await;
    match operator {
        Some(operator) => operator.record("recheck a user", name.as_str(), None, result),
        None => result,
    }
}

/// Checks the token's `scope` for `topic`, runs the removal, and waits until it is stored. An operator has no `scope`.
async fn run_removal(
    scope: Option<&Arc<Scope>>,
    topic: &Topic,
    removing: impl Future<Output = Result<(), DismissError>>,
) -> Result<Json<RemovalReceipt>, Problem> {
    check_scope(scope, topic)?;
    check_ready(&topic.hub).map_err(|why| unavailable(&why))?;
    let deadline = clock::now() + STORE_TIMEOUT;
    removing.await.map_err(|error| unavailable(&error.to_string()))?;
    match timeout_at(deadline.into(), wait_until_stored(&topic.hub)).await {
        Ok(Some(level)) => Ok(Json(RemovalReceipt { level: level.to_string() })),
        _ => Err(unavailable("the removal may take effect, but is not stored safely")),
    }
}

fn check_scope(scope: Option<&Arc<Scope>>, topic: &Topic) -> Result<(), Problem> {
    if scope.is_some_and(|scope| !scope.contains(topic.name())) {
        let why = format!("no pattern for removals of this token allows {}", topic.name());
        return Err(Problem::new(StatusCode::FORBIDDEN, why));
    }
    Ok(())
}

/// Parses a body as one JSON object, whatever its content type is, as the route for publishing does.
fn parse_json_object<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let body = without_byte_order_mark(body);
    // serde would also read the fields from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::invalid("expected one JSON object with `user`"));
    }
    serde_json::from_slice(body).map_err(Problem::invalid)
}

fn close(reason: Option<String>, default: &str) -> Close {
    Close::new(CloseCode::Forbidden, reason.unwrap_or_else(|| default.to_owned()))
}

fn unavailable(why: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, format!("{why}; repeat the call at any node"))
}

/// A user and a channel.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Removal {
    /// The name of the user.
    user: String,
    /// The name of the channel's topic.
    topic: String,
    /// What the user's pages get as the message of their error.
    reason: Option<String>,
}

/// A user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SignOut {
    /// The name of the user.
    user: String,
    /// What the user's pages get as the message of their error.
    reason: Option<String>,
}

/// A user whose access has changed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Recheck {
    /// The name of the user.
    user: String,
}

/// The answer to a removal that is stored.
#[derive(Serialize, ToSchema)]
struct RemovalReceipt {
    /// How safely it is stored: `local`, `replicated` or `disk`.
    level: String,
}
