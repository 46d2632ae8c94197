//! Races while a Socket.IO connection moves between nodes or ends. The tests send raw packets.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use exosphere::{
    CloseReason, Detachment, HandlerError, Limits, Node, Pace,
    proto::Outcome,
    socketio::{Connected, Event, Namespace, Socket, SocketIo},
};
#[cfg(unix)]
use rustix::process::Signal;
use serde_json::Value;
use tokio::sync::{Barrier, mpsc};

use super::socketio::connect;
use crate::support::{
    Chat, Client, Log, Mark, Place, Received, TIMEOUT, get, post, request, sees, serve, until,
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
    let node = Place::new("full")
        .node()
        .socket_io(io)
        .limits(crate::support::limits(|limits| limits.sessions = 1))
        .start()
        .await
        .unwrap();
    let http = serve(&node);
    let _first = connect(http).await;
    let mut second = Client::bare(http, WEBSOCKET).await;
    second.text().await;
    second.send("40").await;
    assert_eq!(second.closed().await, 1001);
    node.shutdown().await;
}

/// Goal: a client that has upgraded stays connected when its node learns that a poll's forwarder has died.
#[cfg(unix)]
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
    let ask = async || socket.emit_with_ack("q", (), TIMEOUT).await.unwrap().parse::<u8>().unwrap();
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

#[tokio::test]
async fn a_drain_does_not_time_out_on_a_client_that_has_stopped_polling() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let io = SocketIo::new().ns("/", Namespace::new());
    let node = Place::new("abandoned").node().socket_io(io).start().await.unwrap();
    connect_by_polls(&node, serve(&node)).await;

    node.drain(Pace::Grace(Duration::ZERO)).await;
    assert!(log.line_with("draining this node").contains("clients=1"));
    assert!(!log.has("drain timed out"));
}

async fn measure(_: Socket, event: Event) -> Result<(), HandlerError> {
    let bytes = event.arguments().attachments()[0].len();
    Ok(event.acknowledge(bytes)?)
}

async fn pair(place: &Place) -> ([Node; 2], [SocketAddr; 2]) {
    let io = || SocketIo::new().ns("/", Namespace::new().on("measure", measure));
    let start = || place.node().socket_io(io()).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    for node in &nodes {
        sees(node, 2).await;
    }
    let addresses = nodes.each_ref().map(serve);
    (nodes, addresses)
}

#[tokio::test]
async fn an_upgrade_may_come_between_an_event_and_its_bytes() {
    let place = Place::new("half");
    let (nodes, addresses) = pair(&place).await;
    for http in addresses {
        let (path, _) = connect_by_polls(&nodes[0], addresses[0]).await;
        post(addresses[0], &path, br#"451-7["measure",{"_placeholder":true,"num":0}]"#).await;
        let mut client = upgrade(http, &path).await;
        client.send_binary(vec![1, 2, 3]).await;
        assert_eq!(client.text().await, "437[3]");
    }
}

#[tokio::test]
async fn an_event_and_a_disconnect_follow_an_upgrade_to_any_node() {
    for to in [0, 1] {
        let place = Place::new("kicked");
        let (nodes, addresses) = pair(&place).await;
        let (path, socket) = connect_by_polls(&nodes[0], addresses[0]).await;
        socket.emit("why", ()).await.unwrap();
        socket.disconnect();
        let mut client = upgrade(addresses[to], &path).await;
        assert_eq!([client.text().await, client.text().await], [r#"42["why"]"#, "41"]);
    }
}

#[tokio::test]
async fn a_malformed_post_is_a_bad_request_on_any_node() {
    let place = Place::new("malformed");
    let (nodes, addresses) = pair(&place).await;
    for http in addresses {
        let (path, _) = connect_by_polls(&nodes[0], addresses[0]).await;
        assert!(post(http, &path, b"b~").await.body.contains("Bad request"));
    }
}

/// Goal: without recovery, `on_disconnect` comes at once and says why. With it, `on_connection_lost` does.
#[tokio::test]
async fn handlers_learn_at_once_why_a_connection_was_lost_and_in_which_rooms() {
    for recovery in [false, true] {
        let (lost, mut calls) = mpsc::unbounded_channel();
        let ended = lost.clone();
        let namespace = Namespace::new()
            .on_connect(async |socket: Socket, _| Ok(socket.join("lobby").await?))
            .on_connection_lost(move |socket, why| {
                lost.send((socket.rooms(), Err(why))).unwrap();
                async {}
            })
            .on_disconnect(move |socket, why| {
                ended.send((socket.rooms(), Ok(why))).unwrap();
                async {}
            });
        let io = SocketIo::new().recovery(recovery).ns("/", namespace);
        let place = Place::new("reasons");
        let node = place.node().socket_io(io).start().await.unwrap();
        let http = serve(&node);
        for (last, why) in
            [("41", None), ("1", Some(Detachment::Left)), ("4x", Some(Detachment::Violation))]
        {
            let mut client = connect(http).await;
            client.send(last).await;
            let expected = match why {
                None => Ok(CloseReason::Client),
                Some(why) if recovery => Err(why),
                Some(why) => Ok(CloseReason::Abandoned(why)),
            };
            assert_eq!(calls.recv().await.unwrap(), (vec!["lobby".to_owned()], expected));
            assert!(node.namespace("/").unwrap().fetch_sockets().unwrap().is_empty());
        }
    }
}

#[tokio::test]
async fn without_recovery_the_clients_of_a_dead_node_are_disconnected_within_seconds() {
    let (ended, mut reasons) = mpsc::unbounded_channel();
    let place = Place::new("orphans");
    let builder = || {
        let ended = ended.clone();
        let namespace = Namespace::new().on_disconnect(move |_, why| {
            let _ = ended.send(why);
            async {}
        });
        place.node().socket_io(SocketIo::new().ns("/", namespace))
    };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (dying, node) = (
        runtime.spawn(builder().start()).await.unwrap().unwrap(),
        builder().start().await.unwrap(),
    );
    sees(&dying, 2).await;
    // This test's runtime serves the client, so the node may still report it as gone while the other runtime ends.
    let _client = connect(serve(&dying)).await;
    until("both know the client", || {
        node.namespace("/").unwrap().fetch_sockets().unwrap().len() == 1
    })
    .await;
    tokio::task::spawn_blocking(|| drop(runtime)).await.unwrap();
    let reason = crate::support::within(TIMEOUT, "the session ends", reasons.recv()).await;
    assert!(
        matches!(reason, Some(CloseReason::Abandoned(Detachment::NodeDied | Detachment::NodeLeft))),
        "{reason:?}"
    );
}

#[tokio::test]
async fn a_client_that_has_missed_events_is_disconnected_also_without_recovery() {
    let mut limits = Limits::default();
    limits.topic_messages = 20;
    let place = Place::new("hole");
    let node = place
        .node()
        .limits(limits)
        .socket_io(SocketIo::new().ns("/", Namespace::new()))
        .start()
        .await
        .unwrap();
    let http = serve(&node);
    let (path, _) = connect_by_polls(&node, http).await;
    for number in 0..50 {
        node.namespace("/").unwrap().emit("n", number).await.unwrap();
    }
    assert_eq!(get(http, &path).await.status, 400);
}

#[tokio::test]
async fn events_for_empty_rooms_do_not_use_up_the_topics() {
    let place = Place::new("empty");
    let node = place
        .node()
        .limits(crate::support::limits(|limits| limits.topics = 100))
        .socket_io(SocketIo::new().ns("/", Namespace::new()))
        .start()
        .await
        .unwrap();
    let (_, socket) = connect_by_polls(&node, serve(&node)).await;
    for room in 0..1_000 {
        node.namespace("/").unwrap().to(&room.to_string()).emit("news", ()).await.unwrap();
    }
    socket.join("lobby").await.unwrap();
    let error = socket.join(&"\u{65e5}".repeat(100)).await.unwrap_err();
    assert!(error.to_string().contains("300 bytes"), "{error}");
}

#[tokio::test]
async fn pages_of_any_origin_get_the_script_and_connect_without_their_cookies() {
    let io = SocketIo::new().client_script("the script").ns("/", Namespace::new());
    let place = Place::new("origins");
    let builder = place.node().socket_io(io).allow_origin("*").allow_origin("https://own.example");
    let builder =
        builder.authenticate(async |request| match request.headers.contains_key("cookie") {
            true => Err(http::Response::builder().status(418).body("".into()).unwrap()),
            false => Ok(None),
        });
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    assert_eq!(get(http, "/socket.io/socket.io.js").await.body, "the script");
    let ask = async |origin: &str| {
        request(http, "GET", "/socket.io/?EIO=4&transport=polling", &[origin, "Cookie: a=b"], b"")
            .await
    };
    let answer = ask("Origin: https://other.example").await;
    assert_eq!((answer.status, answer.header("access-control-allow-origin")), (200, Some("*")));
    assert_eq!(answer.header("access-control-allow-credentials"), None);
    assert_eq!(
        ask("Origin: https://own.example").await.status,
        418,
        "a named origin has its cookies"
    );
}
