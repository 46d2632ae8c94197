//! Races while a Socket.IO connection moves between nodes or ends. The tests send raw packets.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use exosphere::{
    HandlerError, Node, Outcome, Pace,
    socketio::{Connected, Namespace, Socket, SocketIo},
};
use rustix::process::Signal;
use serde_json::Value;
use tokio::sync::Barrier;

use super::socketio::connect;
use crate::support::{
    Chat, Client, Mark, PATIENCE, Place, Received, get, post, sees, serve, until,
};

const WEBSOCKET: &str = "/socket.io/?EIO=4&transport=websocket";

/// Connects to the namespace `/` by polling. Returns the path for further requests, and the client's socket.
async fn connect_by_polls(node: &Node, http: SocketAddr) -> (String, Socket) {
    let path = "/socket.io/?EIO=4&transport=polling";
    let greeting: Value = serde_json::from_str(&get(http, path).await.body[1..]).unwrap();
    let path = format!("{path}&sid={}", greeting["sid"].as_str().unwrap());
    post(http, &path, b"40").await;
    assert!(get(http, &path).await.body.starts_with("40"));
    (path, node.namespace("/").unwrap().fetch_sockets().unwrap().remove(0))
}

async fn upgrade(http: SocketAddr, path: &str) -> Client {
    let mut client = Client::bare(http, &path.replace("polling", "websocket")).await;
    client.send("2probe").await;
    assert_eq!(client.text().await, "3probe");
    client.send("5").await;
    client
}

#[tokio::test]
async fn a_full_node_closes_the_websocket_of_a_further_socket_io_client() {
    let io = SocketIo::new().connect_timeout(Duration::from_secs(3_600)).ns("/", Namespace::new());
    let node = Place::new("full").node().socket_io(io).max_sessions(1).start().await.unwrap();
    let http = serve(&node);
    let _first = connect(http).await;
    let mut second = Client::bare(http, WEBSOCKET).await;
    second.text().await;
    second.send("40").await;
    assert_eq!(second.closed().await, 1001);
    node.shutdown().await;
}

/// Goal: a client that has upgraded stays connected when its node learns that a poll's forwarder has died.
#[tokio::test]
async fn an_upgraded_client_outlives_the_node_that_forwarded_its_last_poll() {
    let place = Place::new("forwarded");
    let io = SocketIo::new().ns("/", Namespace::new());
    let node = place.node().socket_io(io).start().await.unwrap();
    let mut forwarder = Chat::join(&place).await;
    forwarder.sees(2, Mark::default()).await;
    sees(&node, 2).await;
    let http = serve(&node);
    let (path, socket) = connect_by_polls(&node, http).await;
    let id = socket.emit("before", ()).await.unwrap().id();
    assert!(get(http, &path).await.body.contains("before"));

    let named = format!("{path}&t=last");
    let mut poll = pin!(get(forwarder.http(), &named));
    let is_confirmed = || node.explain(id, socket.session().id()).outcome == Outcome::Acknowledged;
    tokio::select! {
        () = until("the forwarded poll has arrived", is_confirmed) => {}
        answer = &mut poll => panic!("unexpected {}", answer.body),
    }
    forwarder.signal(Signal::STOP);
    let mut client = upgrade(http, &path).await;
    forwarder.kill().await;
    sees(&node, 1).await;

    socket.emit("after", ()).await.unwrap();
    assert_eq!(client.text().await, r#"42["after"]"#);
    node.shutdown().await;
}

#[tokio::test]
async fn emit_with_ack_is_answered_across_an_upgrade_to_another_node() {
    let place = Place::new("moved");
    let start = || place.node().socket_io(SocketIo::new().ns("/", Namespace::new())).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    for node in &nodes {
        sees(node, 2).await;
    }
    let [first, second] = nodes.each_ref().map(serve);
    let (path, socket) = connect_by_polls(&nodes[0], first).await;
    let ask =
        async || socket.emit_with_ack("q", (), PATIENCE).await.unwrap().parse::<u8>().unwrap();
    let answer_to = |question: &str| format!("43{}", question[2..].replace(r#""q""#, "7"));

    let (before, mut client) = tokio::join!(ask(), async {
        let question = get(first, &path).await.body;
        let mut client = upgrade(second, &path).await;
        client.send(answer_to(&question)).await;
        client
    });
    let (after, ()) = tokio::join!(ask(), async {
        let question = client.text().await;
        client.send(answer_to(&question)).await;
    });
    assert_eq!([before, after], [7, 7]);
}

/// Goal: a drain closes a connecting client. The stock client reconnects after a close, not after a refusal.
#[tokio::test]
async fn a_drain_closes_a_connecting_client_instead_of_refusing_it() {
    let barrier = Arc::new(Barrier::new(2));
    let shared = Arc::clone(&barrier);
    let slow = move |_: Socket, _: Connected| {
        let barrier = Arc::clone(&shared);
        async move {
            barrier.wait().await;
            barrier.wait().await;
            Ok::<_, HandlerError>(())
        }
    };
    let io =
        SocketIo::new().ns("/", Namespace::new()).ns("/slow", Namespace::new().on_connect(slow));
    let node = Place::new("greeted").node().socket_io(io).start().await.unwrap();
    let http = serve(&node);
    let mut client = Client::bare(http, WEBSOCKET).await;
    client.text().await;
    client.send("40/slow,").await;
    barrier.wait().await;
    let later = connect(http).await;
    tokio::join!(node.drain(Pace::Grace(Duration::ZERO)), async {
        later.closed().await;
        barrier.wait().await;
        while let Received::Text(text) = client.next().await {
            assert!(!text.starts_with("44"), "{text}");
        }
    });
}
