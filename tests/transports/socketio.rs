//! The stock client of Socket.IO, and the official test suites of its two protocols.
//!
//! The tests need Node and npm packages, which `bash tests/all.sh` installs.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    HandlerError, Limits, Transport,
    socketio::{Binary, Connected, Event, Namespace, Refusal, Socket, SocketIo, Visitor},
};
use serde_json::{Value, json};

use crate::support::{self, Chat, Client, Mark, Place, get, post, sees, serve, until};

pub(super) async fn run(driver: &[&str]) {
    let output = support::node_js(driver).output().await.unwrap();
    let (said, why) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{said}");
    assert!(output.status.success(), "{said}{why}");
}

/// Goal: a stock client needs no sticky sessions, whatever its transport, and recovers what it missed after
/// its node was killed.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn socket_io_clients_lose_nothing_whichever_node_gets_their_requests_in_time() {
    let place = Place::new("socketio");
    let [a, b] = [Chat::join(&place).await, Chat::join(&place).await];
    for chat in [&a, &b] {
        chat.sees(2, Mark::default()).await;
    }
    let killed = b.pid().to_string();
    run(&[
        "drivers/socketio/round-robin.mjs",
        &a.url(""),
        &b.url(""),
        "lobby",
        "300",
        "--kill",
        &killed,
    ])
    .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_socket_io_client_is_reported_as_recovered_only_if_it_missed_nothing() {
    let mut limits = Limits::default();
    limits.topic_messages = 20;
    let io = SocketIo::new().recovery(true);
    let builder = Place::new("gap").node().limits(limits).socket_io(io);
    let node = builder.route("/chat/{room}", support::publish).start().await.unwrap();
    run(&["drivers/socketio/recovery.mjs", &format!("http://{}/chat/gap", serve(&node))]).await;
    node.shutdown().await;
}

async fn greet(socket: Socket, connected: Connected) -> Result<(), HandlerError> {
    socket.emit("auth", connected.auth::<Value>()?).await?;
    Ok(())
}

async fn echo(socket: Socket, event: Event) -> Result<(), HandlerError> {
    socket.emit("message-back", event.arguments()).await?;
    Ok(())
}

async fn acknowledge(_: Socket, event: Event) -> Result<(), HandlerError> {
    let arguments = event.arguments().clone();
    event.acknowledge(arguments)?;
    Ok(())
}

/// Runs an official test suite against a node that is configured as the specification requires. `suite` is
/// the suite's path in the Socket.IO repository.
async fn official(suite: &str, io: SocketIo) {
    let source = support::socket_io_source();
    let io = io
        .ping_interval(Duration::from_millis(300))
        .ping_timeout(Duration::from_millis(200))
        .connect_timeout(Duration::from_secs(1));
    let place = Place::new("official");
    let node = place.node().socket_io(io).start().await.unwrap();
    let server = format!("http://{}", serve(&node));
    let text = std::fs::read_to_string(source.join(suite)).unwrap();
    let text = text.replace("http://localhost:3000", &server);
    assert!(text.contains(&server), "the suite has no server URL to replace");
    let globals = support::repository().join("tests/clients/support/socketio-suite-globals.mjs");
    let globals = format!("file://{}", globals.display());
    let adapted = place.dir().join("suite.mjs");
    std::fs::write(&adapted, text.replace("./node-imports.js", &globals)).unwrap();
    run(&["node_modules/mocha/bin/mocha.js", adapted.to_str().unwrap()]).await;
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_official_test_suite_of_engine_io_passes() {
    let suite = "docs/engine.io-protocol/v4-test-suite/test-suite.js";
    official(suite, SocketIo::new().path("/engine.io").echo()).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_official_test_suite_of_socket_io_passes() {
    let main =
        Namespace::new().on_connect(greet).on("message", echo).on("message-with-ack", acknowledge);
    let custom = Namespace::new().on_connect(greet);
    let suite = "docs/socket.io-protocol/v5-test-suite/test-suite.js";
    official(suite, SocketIo::new().ns("/", main).ns("/custom", custom)).await;
}

async fn admit(visitor: Visitor) -> Result<(), Refusal> {
    match visitor.auth::<Value>().is_ok_and(|auth| auth["token"] == "open") {
        true => Ok(()),
        false => Err(Refusal::new("wrong token").data(json!({ "code": 7 }))),
    }
}

async fn join(socket: Socket, event: Event) -> Result<(), HandlerError> {
    for room in event.parse::<Vec<String>>()? {
        socket.join(&room).await?;
    }
    let mut rooms = socket.rooms();
    rooms.sort();
    event.acknowledge(rooms)?;
    Ok(())
}

/// Sends a file to the given rooms, except to the clients in the room `except`.
async fn share(socket: Socket, event: Event) -> Result<(), HandlerError> {
    let (rooms, except, file): (Vec<String>, String, Binary) = event.parse()?;
    let chosen = rooms.iter().fold(socket.broadcast(), |chosen, room| chosen.to(room));
    chosen.except(&except).emit("file", (rooms, file)).await?;
    event.acknowledge(())?;
    Ok(())
}

/// Passes a question on to another client, and its answer back.
async fn ask(socket: Socket, event: Event) -> Result<(), HandlerError> {
    let (id, question): (String, Value) = event.parse()?;
    let asked = socket.to(&id).fetch_sockets()?;
    let answer = asked[0].emit_with_ack("question", question, support::TIMEOUT).await?;
    event.acknowledge(answer)?;
    Ok(())
}

async fn kick(socket: Socket, event: Event) -> Result<(), HandlerError> {
    socket.to(&event.parse::<String>()?).disconnect()?;
    Ok(())
}

/// Goal: rooms, `except`, binary data, acknowledgements in both directions and refusals work for clients on
/// different nodes.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn socket_io_clients_of_different_nodes_share_rooms_and_ask_each_other() {
    let io = || {
        let rooms = Namespace::new()
            .authorize(admit)
            .on("join", join)
            .on("share", share)
            .on("ask", ask)
            .on("kick", kick);
        SocketIo::new().recovery(true).ns("/rooms", rooms)
    };
    let place = Place::new("rooms");
    let a = place.node().socket_io(io()).start().await.unwrap();
    let b = place.node().socket_io(io()).start().await.unwrap();
    sees(&a, 2).await;
    sees(&b, 2).await;
    let urls = [&a, &b].map(|node| format!("http://{}/rooms", serve(node)));
    run(&["drivers/socketio/rooms-and-questions.mjs", &urls[0], &urls[1]]).await;
    a.shutdown().await;
    b.shutdown().await;
}

/// The events that handlers got, each with its id.
type Calls = Arc<Mutex<Vec<(String, String)>>>;

async fn order(calls: Calls, socket: Socket, event: Event) -> Result<(), HandlerError> {
    let (text, _key): (String, String) = event.parse()?;
    let id = socket.session().push_id().unwrap();
    let is_first = !calls.lock().unwrap().iter().any(|(known, _)| *known == text);
    calls.lock().unwrap().push((text.clone(), id));
    if text == "slow" {
        tokio::time::sleep(Duration::from_millis(350)).await;
    }
    if text == "failing" && is_first {
        return Err(std::io::Error::other("the database is away").into());
    }
    socket.broadcast().emit("done", &text).await?;
    event.acknowledge(format!("did {text}"))?;
    Ok(())
}

/// Goal: a retried event is handled once, and any node acknowledges it with the first call's answer.
/// The handler is called again only if it failed, and then with the same event id.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn an_event_with_a_key_is_handled_once_however_often_it_is_sent() {
    let calls = Calls::default();
    let place = Place::new("retries");
    let start = || {
        let calls = Arc::clone(&calls);
        let order = move |socket, event| order(Arc::clone(&calls), socket, event);
        let namespace = Namespace::new().on_keyed("order", order);
        place.node().socket_io(SocketIo::new().recovery(true).ns("/shop", namespace)).start()
    };
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    sees(&nodes[0], 2).await;
    sees(&nodes[1], 2).await;
    let urls = nodes.each_ref().map(|node| format!("http://{}/shop", serve(node)));
    run(&["drivers/socketio/retries.mjs", &urls[0], &urls[1]]).await;
    let calls = calls.lock().unwrap().clone();
    let texts: Vec<_> = calls.iter().map(|(text, _)| &**text).collect();
    assert_eq!(texts, ["quick", "slow", "failing", "failing", "moved"]);
    let ids: BTreeSet<_> = calls.iter().map(|(_, id)| id).collect();
    assert_eq!(ids.len(), 4, "both tries of `failing` have the same id");
    for node in &nodes {
        node.shutdown().await;
    }
}

/// Goal: statistics count Socket.IO clients under separate transport labels, also after an upgrade.
#[tokio::test]
async fn statistics_label_socket_io_transports_separately() {
    let io = SocketIo::new().ns("/chat", Namespace::new());
    let node = Place::new("labels").node().socket_io(io).start().await.unwrap();
    let http = serve(&node);
    let open = || {
        let connections = node.statistics().unwrap().connections.into_iter();
        let open = connections.filter(|it| it.open > 0).map(|it| (it.transport.unwrap(), it.open));
        open.collect::<Vec<_>>()
    };
    let greeting = get(http, "/socket.io/?EIO=4&transport=polling").await.body;
    let greeting: Value = serde_json::from_str(&greeting[1..]).unwrap();
    let sid = greeting["sid"].as_str().unwrap();
    let polls = format!("/socket.io/?EIO=4&transport=polling&sid={sid}");
    assert_eq!(post(http, &polls, b"40/chat,").await.body, "ok");
    assert_eq!(open(), [(Transport::SocketIoPolling, 1)]);
    let mut socket = Client::bare(http, &polls.replace("polling", "websocket")).await;
    socket.send("2probe").await;
    assert_eq!(socket.text().await, "3probe");
    socket.send("5").await;
    until("the label changes", || open() == [(Transport::SocketIoWebSocket, 1)]).await;
    socket.close().await;
    until("nobody is connected", || open().is_empty()).await;
    node.shutdown().await;
}

async fn say(socket: Socket, event: Event) -> Result<(), HandlerError> {
    socket.broadcast().emit("said", event.parse::<String>()?).await?;
    event.acknowledge(())?;
    Ok(())
}

async fn type_on(socket: Socket, event: Event) -> Result<(), HandlerError> {
    socket.broadcast().emit_volatile("typing", event.parse::<String>()?)?;
    event.acknowledge(())?;
    Ok(())
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_volatile_socket_io_event_is_not_replayed_and_does_not_break_recovery() {
    let chat = Namespace::new().on("say", say).on("type", type_on);
    let io = SocketIo::new().recovery(true).ns("/chat", chat);
    let node = Place::new("volatile").node().socket_io(io).start().await.unwrap();
    run(&["drivers/socketio/volatile.mjs", &format!("http://{}/chat", serve(&node))]).await;
    node.shutdown().await;
}

/// Goal: a backend that knows nothing of this cluster reaches the clients of all nodes through Redis.
#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_redis_emitter_reaches_clients_of_all_nodes() {
    support::require_program("redis-server");
    let arguments = ["--port", "PORT", "--bind", "127.0.0.1", "--save", ""];
    let redis = support::Broker::start("redis-server".into(), &arguments).await;
    let place = Place::new("emitter");
    let start = || {
        let url = format!("redis://127.0.0.1:{}", redis.port);
        let io = SocketIo::new().ns("/rooms", Namespace::new()).ns("/second", Namespace::new());
        place.node().socket_io(io).bridge(exosphere::Bridge::socket_io_emitter(url)).start()
    };
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    crate::support::meet(nodes.each_ref()).await;
    let is_connected = || nodes.iter().any(|node| node.bridges()[0].state == "connected");
    support::until("a node is connected to Redis", is_connected).await;
    let urls = nodes.each_ref().map(|node| format!("http://{}/rooms", serve(node)));
    run(&["drivers/socketio/redis-emitter.mjs", &urls[0], &urls[1], &redis.port.to_string()]).await;
}

/// Goal: a client whose next poll is late gets all of its acknowledgements.
#[tokio::test]
async fn thousands_of_acknowledgements_wait_for_the_next_poll() {
    let place = Place::new("acknowledgements");
    let io = SocketIo::new().ns("/", Namespace::new().on("ask", acknowledge));
    let node = place.node().socket_io(io).start().await.unwrap();
    let http = serve(&node);
    let path = "/socket.io/?EIO=4&transport=polling";
    let greeting: Value = serde_json::from_str(&support::get(http, path).await.body[1..]).unwrap();
    let path = format!("{path}&sid={}", greeting["sid"].as_str().unwrap());
    let events: String = (0..3_000).map(|id| format!("\x1e42{id}[\"ask\"]")).collect();
    let body = format!("40{events}");
    assert_eq!(support::request(http, "POST", &path, &[], body.as_bytes()).await.status, 200);
    let mut acknowledged = 0;
    while acknowledged < 3_000 {
        let polled = support::get(http, &path).await;
        assert_eq!(polled.status, 200, "after {acknowledged} acknowledgements");
        acknowledged += polled.body.split('\x1e').filter(|it| it.starts_with("43")).count();
    }
}

/// Connects to the namespace `/` by a WebSocket.
pub(super) async fn connect(http: std::net::SocketAddr) -> Client {
    let mut client = Client::bare(http, "/socket.io/?EIO=4&transport=websocket").await;
    client.send("40").await;
    while !client.text().await.starts_with("40") {}
    client
}

#[tokio::test]
async fn a_socket_io_client_that_stops_reading_times_out() {
    let io = SocketIo::new()
        .ping_interval(Duration::from_secs(2))
        .ping_timeout(Duration::from_secs(1))
        .ns("/", Namespace::new());
    let node = Place::new("stalled").node().socket_io(io).start().await.unwrap();
    let _client = connect(serve(&node)).await;
    let all = node.namespace("/").unwrap();
    for _ in 0..16 {
        all.emit("large", "x".repeat(500_000)).await.unwrap(); // Fills the buffers of TCP.
    }
    until("the client is gone", || all.fetch_sockets().unwrap().is_empty()).await;
    node.shutdown().await;
}

async fn quiz(socket: Socket, _: Event) -> Result<(), HandlerError> {
    let answer = socket.emit_with_ack("question", (), support::TIMEOUT).await?;
    socket.emit("heard", answer).await?;
    Ok(())
}

/// Goal: a late acknowledgement, which the stock client sends on its next connection, matches no event there.
#[tokio::test]
async fn an_acknowledgement_for_an_earlier_connection_is_ignored() {
    let io = SocketIo::new().ns("/", Namespace::new().on("quiz", quiz));
    let node = Place::new("late").node().socket_io(io).start().await.unwrap();
    let http = serve(&node);
    let ask = async || {
        let mut client = connect(http).await;
        client.send(r#"42["quiz"]"#).await;
        let id = client.text().await[2..].replace(r#"["question"]"#, "");
        (client, id)
    };
    let (_, earlier) = ask().await;
    let (mut client, id) = ask().await;
    client.send(format!(r#"43{earlier}["late"]"#)).await;
    client.send(format!(r#"43{id}["right"]"#)).await;
    assert_eq!(client.text().await, r#"42["heard","right"]"#);
    node.shutdown().await;
}

#[tokio::test]
async fn origins_authentication_and_limits_apply_to_socket_io() {
    let io = SocketIo::new().ns("/", Namespace::new());
    let builder = Place::new("guards")
        .node()
        .socket_io(io)
        .limits(crate::support::limits(|limits| limits.sessions = 1));
    let builder = builder.authenticate(async |request| {
        match request.uri.query().unwrap().split_once("user=") {
            Some((_, user)) => Ok(Some(exosphere::Principal::new(user).unwrap())),
            None => Err(http::Response::builder().status(401).body("".into()).unwrap()),
        }
    });
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    let path = "/socket.io/?EIO=4&transport=polling";
    assert_eq!(get(http, path).await.status, 401);
    let as_ana = format!("{path}&user=ana");
    let foreign = ["Origin: https://other.example"];
    assert_eq!(support::request(http, "GET", &as_ana, &foreign, b"").await.status, 403);
    // The second connection is closed, because the node has room for one session.
    for answer in ["40", r#"{"code":1,"#] {
        let greeting: Value = serde_json::from_str(&get(http, &as_ana).await.body[1..]).unwrap();
        let of = |user| format!("{path}&sid={}&user={user}", greeting["sid"].as_str().unwrap());
        assert_eq!(post(http, &of("bob"), b"40").await.status, 400);
        assert_eq!(post(http, &of("ana"), b"40").await.body, "ok");
        assert!(get(http, &of("ana")).await.body.starts_with(answer));
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_pong_confirms_an_event_and_explain_reports_it() {
    let io = SocketIo::new().ns("/", Namespace::new());
    let node = Place::new("explain").node().socket_io(io).start().await.unwrap();
    let mut client = connect(serve(&node)).await;
    let socket = node.namespace("/").unwrap().fetch_sockets().unwrap().remove(0);
    let id = socket.emit("news", 7).await.unwrap().id();
    assert_eq!(client.text().await, r#"42["news",7]"#);
    let is_confirmed = || {
        node.explain(id, socket.session().id()).outcome == exosphere::proto::Outcome::Acknowledged
    };
    tokio::select! {
    () = until("the event is confirmed", is_confirmed) => {}
    text = client.text() => panic!("unexpected {text}"), // Reading answers pings.
    }
    node.shutdown().await;
}
