//! Topics: their messages, their readers, and what operators do with them.

mod maps;
mod streams;

use axum::{
    Json,
    extract::{Path, Query, State},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::{Paging, parse};
use crate::{
    api::{
        reports::TopicDetails,
        topic::{
            ClosureError, JoinError, PublishError, Receipt, ResumeError, Topic, WithdrawError,
        },
        users,
    },
    control::{
        endpoint::routes, operator, operator::Operator, problem::Problem, state::SharedState,
    },
    id::{SessionId, TopicName},
    message::Message,
    node::Node,
    proto::wire::channels::USERS,
    report::{MessageEntry, Page, ReaderReport, ScheduleReport, SubscriptionReport, TopicReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(topics))
        .routes(routes!(topic))
        .routes(routes!(messages))
        .routes(routes!(readers))
        .routes(routes!(open, close))
        .routes(routes!(publish))
        .routes(routes!(resume))
        .routes(routes!(add, remove))
        .routes(routes!(withdraw))
        .routes(routes!(exclude))
        .routes(routes!(schedules))
        .routes(routes!(cancel))
        .routes(routes!(subscriptions))
        .merge(maps::routes())
        .merge(streams::routes())
}

/// Query parameters that select topics.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
struct TopicsQuery {
    /// Lists only topics whose names begin with this prefix.
    prefix: String,
    /// Lists only closed topics. A closed topic may have no data left except its name.
    closed: bool,
}

/// Lists the topics by name, without the private topics of sessions.
///
/// The name of a private topic begins with `~`.
#[utoipa::path(get, path = "/api/v1/topics", tag = "topics", params(TopicsQuery, Paging), responses((status = 200, body = Page<TopicReport>)))]
async fn topics(
    State(node): State<Node>,
    Query(TopicsQuery { prefix, closed }): Query<TopicsQuery>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<TopicReport>>, Problem> {
    let after = paging.after.as_deref().map(parse_exact_topic).transpose()?;
    let limit = paging.limit()?;
    if !closed {
        return Ok(Json(node.topic_reports(&prefix, after.as_ref(), limit).await));
    }
    let mut names = node.closed_topics();
    names.retain(|name| name.as_str().starts_with(&prefix));
    let rest = names.iter().filter(|&name| after.as_ref().is_none_or(|after| name > after));
    let reports = rest.filter_map(|name| Some((name.as_str(), node.topic_report(name)?)));
    Ok(Json(Page { total: Some(names.len()), ..Page::first(reports, limit) }))
}

/// Returns the report of a topic, with its filters, limits and tasks.
#[utoipa::path(get, path = "/api/v1/topics/{name}", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded")),
    responses((status = 200, body = TopicDetails)))]
async fn topic(
    State(node): State<Node>,
    Path(name): Path<String>,
) -> Result<Json<TopicDetails>, Problem> {
    let report = node.topic_details(&parse_topic(&name)?).await;
    report.map(Json).ok_or_else(|| Problem::missing("topic"))
}

/// Lists the kept messages of a topic, newest first, as the node that answers has them.
#[utoipa::path(get, path = "/api/v1/topics/{name}/messages", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded"), Paging),
    responses((status = 200, body = Page<MessageEntry>)))]
async fn messages(
    State(node): State<Node>,
    Path(name): Path<String>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<MessageEntry>>, Problem> {
    let name = parse_topic(&name)?;
    let page = node.message_reports(&name, paging.after()?, paging.limit()?).await;
    page.map(Json).ok_or_else(|| Problem::missing("topic"))
}

/// Lists the sessions that read a topic, by id.
#[utoipa::path(get, path = "/api/v1/topics/{name}/sessions", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded"), Paging),
    responses((status = 200, body = Page<ReaderReport>)))]
async fn readers(
    State(node): State<Node>,
    Path(name): Path<String>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<ReaderReport>>, Problem> {
    let name = parse_topic(&name)?;
    let page = node.reader_reports(&name, paging.after()?, paging.limit()?).await;
    page.map(Json).ok_or_else(|| Problem::missing("topic"))
}

/// A message to publish.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Publication {
    /// The message, if it is text.
    message: Option<String>,
    /// The message in Base64, if it is binary.
    base64: Option<String>,
    /// The ids of the only sessions that receive it. Without it, all sessions do.
    to: Option<Vec<String>>,
    /// The ids of the sessions that do not receive it.
    except: Option<Vec<String>>,
}

impl Publication {
    /// Returns the message, which is text or binary.
    pub(super) fn message(&self) -> Result<Message, Problem> {
        match (&self.message, &self.base64) {
            (Some(text), None) => Ok(Message::text(text)),
            (None, Some(bytes)) => {
                let bytes = STANDARD.decode(bytes).map_err(|error| {
                    Problem::invalid(format!("`base64` is not Base64: {error}"))
                })?;
                Ok(Message::binary(bytes))
            }
            _ => Err(Problem::invalid("the body needs either `message` or `base64`")),
        }
    }

    /// Returns the message if it is text.
    pub(super) fn text(&self) -> Option<String> {
        self.message.clone()
    }

    /// Returns whether the request names sessions in `to` or `except`.
    pub(super) fn is_addressed(&self) -> bool {
        self.to.is_some() || self.except.is_some()
    }

    /// Publishes the message to `topic`: for all its sessions, only for those in `to`, or for all but those in
    /// `except`.
    async fn publish(&self, topic: &Topic) -> Result<Receipt, Problem> {
        let message = self.message()?;
        let published = match (&self.to, &self.except) {
            (None, None) => topic.publish(message).await,
            (Some(to), None) => topic.publish_to(ids(to)?, message).await,
            (None, Some(except)) => topic.publish_except(ids(except)?, message).await,
            _ => return Err(Problem::invalid("the body may have `to` or `except`, not both")),
        };
        Ok(published?)
    }
}

/// A published message.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Published {
    /// The id of the message.
    pub(super) id: String,
}

/// The session that is not to receive a message.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Exclusion {
    /// The id of the session.
    session: String,
}

/// Opens a closed topic.
#[utoipa::path(put, path = "/api/v1/topics/{name}", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded")),
    responses((status = 204)))]
async fn open(operator: Operator, Path(name): Path<String>) -> Result<StatusCode, Problem> {
    let act = async { Ok(topic_of(&operator, &name)?.open().await?) };
    operator.run("open a topic", &name, act).await
}

/// Closes a topic: its sessions leave it, and nobody can publish to it or join it until it is opened again.
#[utoipa::path(delete, path = "/api/v1/topics/{name}", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded")),
    responses((status = 204)))]
async fn close(operator: Operator, Path(name): Path<String>) -> Result<StatusCode, Problem> {
    let act = async { Ok(topic_of(&operator, &name)?.close().await?) };
    operator.run("close a topic", &name, act).await
}

/// Publishes a message to a topic.
#[utoipa::path(post, path = "/api/v1/topics/{name}/publish", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded")), request_body = Publication,
    responses((status = 200, body = Published)))]
async fn publish(
    operator: Operator,
    Path(name): Path<String>,
    Json(publication): Json<Publication>,
) -> Result<Json<Published>, Problem> {
    let act = async { publication.publish(&topic_of(&operator, &name)?).await };
    let receipt = operator.record(operator::PUBLISH, &name, publication.text(), act.await)?;
    Ok(Json(Published { id: receipt.id().to_string() }))
}

/// Closes the connections of a topic's clients, so that they connect again.
#[utoipa::path(post, path = "/api/v1/topics/{name}/resume", tag = "topics", params(("name" = String, Path, description = "The topic, percent-encoded")),
    responses((status = 204)))]
async fn resume(operator: Operator, Path(name): Path<String>) -> Result<StatusCode, Problem> {
    let act = async { Ok(topic_of(&operator, &name)?.resume().await?) };
    operator.run("resume a topic's clients", &name, act).await
}

/// Adds a session to the readers of a topic.
#[utoipa::path(put, path = "/api/v1/topics/{name}/sessions/{id}", tag = "topics",
    params(("name" = String, Path, description = "The topic, percent-encoded"), ("id" = String, Path, description = "The session")),
    responses((status = 204)))]
async fn add(
    operator: Operator,
    Path((name, id)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let act = async { Ok(topic_of(&operator, &name)?.add(parse(&id)?).await?) };
    operator.run("add a session to a topic", &format!("{name} {id}"), act).await
}

/// Removes a session from the readers of a topic.
#[utoipa::path(delete, path = "/api/v1/topics/{name}/sessions/{id}", tag = "topics",
    params(("name" = String, Path, description = "The topic, percent-encoded"), ("id" = String, Path, description = "The session")),
    responses((status = 204)))]
async fn remove(
    operator: Operator,
    Path((name, id)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let act = async { Ok(topic_of(&operator, &name)?.remove(parse(&id)?).await?) };
    operator.run("remove a session from a topic", &format!("{name} {id}"), act).await
}

/// Lists the messages that wait to be published later, once or again and again.
#[utoipa::path(get, path = "/api/v1/schedules", tag = "topics", params(Paging), responses((status = 200, body = Page<ScheduleReport>)))]
async fn schedules(
    State(node): State<Node>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<ScheduleReport>>, Problem> {
    Ok(Json(node.schedule_reports(paging.after.as_deref(), paging.limit()?)))
}

/// Cancels a message that waits to be published later.
#[utoipa::path(delete, path = "/api/v1/topics/{name}/schedules/{schedule}", tag = "topics",
    params(("name" = String, Path, description = "The topic, percent-encoded"), ("schedule" = String, Path, description = "The name of the message, percent-encoded")),
    responses((status = 204)))]
async fn cancel(
    operator: Operator,
    Path((name, schedule)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let act = async {
        let was_there = topic_of(&operator, &name)?.cancel(&schedule)?;
        let unknown = "no message waits under this name in this topic: see /api/v1/schedules";
        was_there.then_some(()).ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, unknown))
    };
    operator.run("cancel a scheduled message", &format!("{name} {schedule}"), act).await
}

/// Lists the exclusive subscriptions of the application, each with the node that currently consumes it.
#[utoipa::path(get, path = "/api/v1/subscriptions", tag = "topics", params(Paging), responses((status = 200, body = Page<SubscriptionReport>)))]
async fn subscriptions(
    State(node): State<Node>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<SubscriptionReport>>, Problem> {
    Ok(Json(node.subscription_reports(paging.after.as_deref(), paging.limit()?)))
}

/// Withdraws a message from all sessions that have not received it.
#[utoipa::path(delete, path = "/api/v1/topics/{name}/messages/{id}", tag = "topics",
    params(("name" = String, Path, description = "The topic, percent-encoded"), ("id" = String, Path, description = "The message")),
    responses((status = 204)))]
async fn withdraw(
    operator: Operator,
    Path((name, id)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let act = async { Ok(topic_of(&operator, &name)?.withdraw(parse(&id)?).await?) };
    operator.run("withdraw a message", &format!("{name} {id}"), act).await
}

/// Withdraws a message from one session, if that session has not received it.
#[utoipa::path(post, path = "/api/v1/topics/{name}/messages/{id}/exclude", tag = "topics",
    params(("name" = String, Path, description = "The topic, percent-encoded"), ("id" = String, Path, description = "The message")), request_body = Exclusion,
    responses((status = 204)))]
async fn exclude(
    operator: Operator,
    Path((name, id)): Path<(String, String)>,
    Json(Exclusion { session }): Json<Exclusion>,
) -> Result<StatusCode, Problem> {
    let act = async {
        let topic = topic_of(&operator, &name)?;
        let session: SessionId = parse(&session)?;
        Ok(topic.exclude(parse(&id)?, [session]).await?)
    };
    let target = format!("{name} {id} {session}");
    operator.run("withdraw a message from a session", &target, act).await
}

/// Parses the name of a topic. The name of a user need not be escaped in it, as in `@user/acme/eva`.
pub(super) fn parse_topic(name: &str) -> Result<TopicName, Problem> {
    match name.strip_prefix(USERS) {
        Some(user) if user.contains('/') || !user.is_ascii() => {
            Ok(users::topic_of(&super::parse(user)?))
        }
        _ => parse_exact_topic(name),
    }
}

fn parse_exact_topic(name: &str) -> Result<TopicName, Problem> {
    TopicName::parse(name).map_err(Problem::invalid)
}

fn topic_of(operator: &Operator, name: &str) -> Result<Topic, Problem> {
    operator.node().topic(parse_topic(name)?.as_str()).map_err(Problem::invalid)
}

fn ids(sessions: &[String]) -> Result<Vec<SessionId>, Problem> {
    sessions.iter().map(|id| parse(id)).collect()
}

impl From<PublishError> for Problem {
    fn from(err: PublishError) -> Self {
        let status = match err {
            PublishError::SessionOver => StatusCode::NOT_FOUND,
            PublishError::NotReady | PublishError::NotSafe | PublishError::ShuttingDown => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            PublishError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            PublishError::Filtered { .. }
            | PublishError::TooManyTopics
            | PublishError::TooManyWaiting
            | PublishError::InTransaction { .. }
            | PublishError::TopicClosed => StatusCode::CONFLICT,
            PublishError::InvalidKey(_)
            | PublishError::InvalidTopicName(_)
            | PublishError::Json(_)
            | PublishError::MapEvent
            | PublishError::TooManyRecipients { .. } => StatusCode::BAD_REQUEST,
        };
        Self::new(status, err.to_string())
    }
}

impl From<JoinError> for Problem {
    fn from(err: JoinError) -> Self {
        let status = match err {
            JoinError::InvalidTopicName(_) => StatusCode::BAD_REQUEST,
            JoinError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
            JoinError::SessionOver => StatusCode::NOT_FOUND,
            JoinError::NoRoom | JoinError::TooManyTopics | JoinError::TopicClosed => {
                StatusCode::CONFLICT
            }
        };
        Self::new(status, err.to_string())
    }
}

impl From<WithdrawError> for Problem {
    fn from(err: WithdrawError) -> Self {
        let status = match err {
            WithdrawError::NotKept => StatusCode::NOT_FOUND,
            WithdrawError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
            WithdrawError::InTransaction | WithdrawError::TooManySessions { .. } => {
                StatusCode::CONFLICT
            }
        };
        Self::new(status, err.to_string())
    }
}

impl From<ResumeError> for Problem {
    fn from(err: ResumeError) -> Self {
        let status = match err {
            ResumeError::SessionOver => StatusCode::NOT_FOUND,
            ResumeError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, err.to_string())
    }
}

impl From<ClosureError> for Problem {
    fn from(err: ClosureError) -> Self {
        let status = match err {
            ClosureError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
            ClosureError::InTransaction | ClosureError::TooMany => StatusCode::CONFLICT,
        };
        Self::new(status, err.to_string())
    }
}
