//! The operations of Atmosphere's own admin API.

use axum::{
    Json, Router,
    extract::{Path, Query},
    routing::{delete, post},
};
use serde_json::{Value, json};

use super::BroadcasterQuery;
use crate::{
    app::session::Session,
    control::{
        operator::{self, Operator},
        problem::Problem,
        server::SharedState,
    },
    id::SessionId,
    node::Node,
    proto::{Close, CloseCode},
};

pub(super) fn routes() -> Router<SharedState> {
    Router::new()
        .route("/api/admin/broadcasters/broadcast", post(broadcast))
        .route("/api/admin/broadcasters/unicast", post(unicast))
        .route("/api/admin/broadcasters/destroy", delete(destroy))
        .route("/api/admin/resources/{uuid}", delete(disconnect))
        .route("/api/admin/resources/{uuid}/resume", post(resume))
}

async fn broadcast(operator: Operator, Json(body): Json<Value>) -> Result<Json<Value>, Problem> {
    let [id, message] = fields(&body, ["broadcasterId", "message"])?;
    let topic = operator.state.broadcasters.find(operator.node(), &id);
    let act = async { Ok(topic?.publish(message.clone()).await?) };
    operator.record(operator::PUBLISH, &id, Some(message.clone()), act.await)?;
    Ok(status("broadcast sent"))
}

async fn unicast(operator: Operator, Json(body): Json<Value>) -> Result<Json<Value>, Problem> {
    let [id, uuid, message] = fields(&body, ["broadcasterId", "uuid", "message"])?;
    let act = async {
        let session = session(operator.node(), &uuid)?.id();
        let topic = operator.state.broadcasters.find(operator.node(), &id)?;
        if !topic.is_read_by(session) {
            return Err(Problem::conflict("the resource is not in the broadcaster"));
        }
        Ok(topic.publish_to([session], message.clone()).await?)
    };
    operator.record(operator::SEND, &format!("{id}/{uuid}"), Some(message.clone()), act.await)?;
    Ok(status("unicast sent"))
}

async fn destroy(
    operator: Operator,
    Query(query): Query<BroadcasterQuery>,
) -> Result<Json<Value>, Problem> {
    let id = query.id()?;
    let act = operator.state.broadcasters.destroy(operator.node(), &id);
    operator.run(operator::EMPTY_TOPIC, &id, act).await?;
    Ok(status("broadcaster destroyed"))
}

async fn disconnect(operator: Operator, Path(uuid): Path<String>) -> Result<Json<Value>, Problem> {
    let act = async {
        session(operator.node(), &uuid)?
            .close(Close::new(CloseCode::Normal, "closed by an operator"));
        Ok(())
    };
    operator.run(operator::CLOSE_SESSION, &uuid, act).await?;
    Ok(status("resource disconnected"))
}

async fn resume(operator: Operator, Path(uuid): Path<String>) -> Result<Json<Value>, Problem> {
    let act = async { Ok(session(operator.node(), &uuid)?.resume().await?) };
    operator.run(operator::RESUME_SESSION, &uuid, act).await?;
    Ok(status("resource resumed"))
}

fn status(what: &str) -> Json<Value> {
    Json(json!({ "status": what }))
}

/// Returns the fields of a body as text. Numbers and booleans are taken as written.
fn fields<const N: usize>(body: &Value, names: [&str; N]) -> Result<[String; N], Problem> {
    let missing: Vec<_> = names.iter().filter(|name| body[**name].is_null()).collect();
    if !missing.is_empty() {
        let named: Vec<_> = missing.iter().map(|name| format!("'{name}'")).collect();
        return Err(Problem::invalid(format!("missing {} in the JSON body", named.join(", "))));
    }
    if let Some(name) =
        names.iter().find(|name| body[**name].is_array() || body[**name].is_object())
    {
        let why = "must be a string: put the JSON into a string";
        return Err(Problem::invalid(format!("'{name}' {why}")));
    }
    Ok(names.map(|name| match &body[name] {
        Value::String(text) => text.clone(),
        plain => plain.to_string(),
    }))
}

fn session(node: &Node, uuid: &str) -> Result<Session, Problem> {
    let id: SessionId = uuid.parse().map_err(|_| Problem::missing("resource"))?;
    node.locate(id).ok_or_else(|| Problem::missing("resource"))
}
