//! Handlers that use more than `message`: typed messages with other hooks, nodes and sessions of the cluster,
//! and lost connections.

use exosphere::{
    BoxHandler, Close, CloseReason, Detachment, Handler, HandlerError, Message, Principal, Session,
    http::request::Parts,
};
use serde::{Deserialize, Serialize};

use crate::support::{Client, Place, meet, post, serve, until};

/// What clients send and receive in a [`Room`].
#[derive(Deserialize, Serialize)]
struct Line {
    text: String,
}

/// A room in which clients exchange lines, and that announces who left.
struct Room;

impl Handler for Room {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let line: Line = message.parse_json()?;
        session.broadcast(Message::json(&line)?).await?;
        Ok(())
    }

    async fn disconnect(&self, session: &Session, _: CloseReason) {
        let line = Message::json(&Line { text: "somebody left".to_owned() }).unwrap();
        session.topic().publish(line).await.unwrap();
    }
}

#[tokio::test]
async fn a_json_handler_can_implement_hooks_other_than_message() {
    let place = Place::new("json-hooks");
    let node = place.node().route("/chat/{room}", Room).start().await.unwrap();
    let http = serve(&node);
    let mut ana = Client::bare(http, "/chat/a").await;
    let mut bob = Client::bare(http, "/chat/a").await;
    bob.send("no JSON").await;
    bob.send(r#"{"text":"hello"}"#).await;
    assert_eq!(ana.text().await, r#"{"text":"hello"}"#, "the session survives the invalid message");
    let refused = post(http, "/chat/a", b"{}").await;
    assert_eq!(refused.status, 400);
    assert!(refused.body.contains("missing field `text`"), "{refused:?}");
    bob.close().await;
    assert_eq!(ana.text().await, r#"{"text":"somebody left"}"#);
}

/// Answers with the names of those who are in the room, and with the number of nodes.
async fn list(session: Session, _: Message) -> Result<(), Close> {
    let cluster = session.cluster();
    let present = session.topic().members().into_iter().filter_map(|id| cluster.session(id));
    let mut names: Vec<_> =
        present.filter_map(|other| Some(other.principal()?.as_str().to_owned())).collect();
    names.sort();
    let nodes = cluster.members().current().members().len();
    session.send(format!("{} on {nodes} nodes", names.join(" and "))).await?;
    Ok(())
}

#[tokio::test]
async fn a_handler_can_list_who_is_in_its_room_and_the_nodes() {
    let place = Place::new("list");
    let name =
        async |request: Parts| Ok(request.uri.query().and_then(|it| Principal::new(it).ok()));
    let start =
        async || place.node().route("/chat/{room}", list).authenticate(name).start().await.unwrap();
    let nodes = [start().await, start().await];
    meet(nodes.each_ref()).await;
    let mut ana = Client::bare(serve(&nodes[0]), "/chat/a?ana").await;
    let _bob = Client::bare(serve(&nodes[1]), "/chat/a?bob").await;
    let _eve = Client::bare(serve(&nodes[1]), "/chat/b?eve").await;
    let room = nodes[0].topic("/chat/a").unwrap();
    until("both are in the room", || room.members().len() == 2).await;
    ana.send("who is here?").await;
    assert_eq!(ana.text().await, "ana and bob on 2 nodes");
}

#[cfg(feature = "sim")]
#[test]
fn a_simulated_handler_learns_of_crashed_nodes() {
    use std::time::Duration;

    let cluster = exosphere::sim::Cluster::builder(5).route("/chat/{room}", || list);
    let cluster = cluster.start().unwrap();
    let ana = cluster.client_as(Principal::new("ana").unwrap(), 0, "/chat/a");
    let ask = || {
        ana.push("who is here?");
        cluster.run_for(Duration::from_secs(1));
        ana.received().last().unwrap().as_text().unwrap().to_owned()
    };
    assert_eq!(ask(), "ana on 3 nodes");
    cluster.crash(2);
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(ask(), "ana on 2 nodes");
    cluster.restart(2);
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(ask(), "ana on 3 nodes");
}

/// Repeats what the client sends.
async fn echo(session: Session, message: Message) -> Result<(), Close> {
    session.send(message).await?;
    Ok(())
}

#[tokio::test]
async fn an_application_can_choose_a_handler_for_each_route() {
    let place = Place::new("boxes");
    let choose = |kind| match kind {
        "echo" => BoxHandler::new(echo),
        _ => BoxHandler::new(Room),
    };
    let builder = place.node().route("/echo", choose("echo")).route("/room", choose("room"));
    let http = serve(&builder.start().await.unwrap());
    let mut ana = Client::bare(http, "/echo").await;
    ana.send("hello").await;
    assert_eq!(ana.text().await, "hello");
    let (mut ana, bob) = (Client::bare(http, "/room").await, Client::bare(http, "/room").await);
    bob.close().await;
    assert_eq!(ana.text().await, r#"{"text":"somebody left"}"#, "every hook is called");
}

/// Reports to the room who is away and who is back.
struct Presence;

impl Handler for Presence {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn detached(&self, session: &Session, why: Detachment) {
        session.broadcast(format!("away: {why:?}")).await.unwrap();
    }

    async fn resumed(&self, session: &Session) {
        session.broadcast("back").await.unwrap();
    }

    async fn disconnect(&self, session: &Session, _: CloseReason) {
        session.topic().publish("left").await.unwrap();
    }
}

#[tokio::test]
async fn a_handler_learns_at_once_that_a_connection_is_gone() {
    let place = Place::new("presence");
    let node = place.node().route("/chat/{room}", Presence).start().await.unwrap();
    let http = serve(&node);
    let mut ana = Client::bare(http, "/chat/a").await;
    let bob = Client::new(http, "/chat/a").await;
    let id = bob.id.clone();
    bob.cut();
    assert_eq!(ana.text().await, "away: Lost");
    let bob = Client::resume(http, "/chat/a", &id).await;
    assert_eq!(ana.text().await, "back");
    bob.close().await;
    assert_eq!(ana.text().await, "left", "a session that ends is not reported as away");
}

/// Doubles numbers.
struct Double;

impl Handler for Double {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let text = message.as_text().unwrap_or_default();
        let number: i64 = text.parse().map_err(HandlerError::from)?;
        session.send((2 * number).to_string()).await?;
        Ok(())
    }
}

#[tokio::test]
async fn a_session_stays_open_when_its_handler_returns_an_error() {
    let place = Place::new("double");
    let node = place.node().route("/double", Double).start().await.unwrap();
    let http = serve(&node);
    let mut ana = Client::bare(http, "/double").await;
    ana.send("two").await;
    ana.send("21").await;
    assert_eq!(ana.text().await, "42");
    let refused = post(http, "/double", b"two").await;
    assert_eq!((refused.status, &*refused.body), (500, "the message could not be handled\n"));
}
