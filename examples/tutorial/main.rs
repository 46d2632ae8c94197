//! A chat with rooms and sign-in.

use exosphere::{Close, Reply, Session};
use serde::{Deserialize, Serialize};

/// What a client sends.
#[derive(Deserialize)]
struct Line {
    text: String,
}

/// What everyone in the room receives.
#[derive(Serialize)]
struct Said {
    user: String,
    text: String,
}

async fn chat(session: Session, line: Line) -> Result<Reply<Said>, Close> {
    let user = session.principal().map_or("a guest", |user| user.as_str());
    Ok(Reply::Topic(Said { user: user.to_owned(), text: line.text }))
}

use bytes::Bytes;
use exosphere::Principal;
use http::{Response, StatusCode, request::Parts};

async fn authenticate(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let query = request.uri.query().unwrap_or_default();
    let user = query.split('&').find_map(|pair| pair.strip_prefix("user="));
    match user.map(Principal::new) {
        None => Ok(None),
        Some(Ok(user)) => Ok(Some(user)),
        Some(Err(_)) => {
            let mut refused = Response::new(Bytes::from("invalid name"));
            *refused.status_mut() = StatusCode::BAD_REQUEST;
            Err(refused)
        }
    }
}

use exosphere::{Access, Refusal};

async fn members_only(access: Access) -> Result<(), Refusal> {
    if access.param("room") != Some("staff") {
        return Ok(());
    }
    match access.principal().map(Principal::as_str) {
        Some("ana" | "bob") => Ok(()),
        _ => Err(Refusal::new("members only")),
    }
}

use std::{env, error::Error, time::Duration};

use axum::{Router, response::Html, routing::get};
use exosphere::{Control, Message, Node, Rate, Rates, Role, json};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_env_filter("info").init();
    let port: u16 = env::args().nth(1).as_deref().unwrap_or("8080").parse()?;
    let rates = Rates::default().messages(Rate::per_second(5)).topics(Rate::per_minute(20));

    let node = Node::builder("tutorial")
        .route("/live", async |_: Session, _: Message| Ok(())) // where pages connect
        .route("/chat/{room}", json(chat))
        .authenticate(authenticate)
        .authorize("/chat/{room}", members_only)
        .remember_access(Duration::from_secs(30)) // or else each push signs in again
        .rate_limit("*", rates)
        .from_env()
        .start()
        .await?;
    node.drain_on_signal();
    let page = Router::new()
        .route("/", get(async || Html(include_str!("page.html"))))
        .fallback_service(node.service());
    let server = node.listen(("127.0.0.1", port))?.app(page);
    let control = Control::new().token("ops", Role::Admin, "a-long-random-token");

    tokio::select! {
        served = server => served?,
        served = node.serve_control(("127.0.0.1", port + 1000), control) => served?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use exosphere::{json, sim::Cluster};

    use super::*;

    #[test]
    fn nothing_is_lost_in_a_partition() {
        let rooms = Cluster::builder(1).nodes(2).route("/chat/{room}", || json(chat));
        let cluster = rooms.start().unwrap();
        let ana = cluster.client(0, "/chat/lobby");
        let bob = cluster.client(1, "/chat/lobby");
        cluster.run_for(Duration::from_secs(1));

        cluster.partition(0, 1);
        ana.push(r#"{"text": "is anybody there?"}"#);
        bob.push(r#"{"text": "hello?"}"#);
        cluster.run_for(Duration::from_secs(30));
        assert_eq!(bob.received().len(), 1, "each side goes on alone");

        cluster.heal();
        cluster.run_for(Duration::from_secs(30));
        assert_eq!(ana.received().len(), 2);
        assert_eq!(bob.received().len(), 2);
    }
}
