//! The client in Rust, against nodes in this process and against a scripted server.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU16, AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::support::{Place, TIMEOUT, begin, meet, reserved_addr, serve, spawn, until, within};
use bytes::Bytes;
use exosphere::{
    Close, CloseCode, Message, Node, Session, TlsFiles, Transport,
    client::{Client, ConnectError, Event, PushError},
};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_tungstenite::{
    WebSocketStream, accept_hdr_async,
    tungstenite::{
        self,
        handshake::server::{ErrorResponse, Request, Response},
    },
};

const PATH: &str = "/chat/room";

async fn publish(session: Session, message: Message) -> Result<(), Close> {
    session.publish(PATH, message).await?;
    Ok(())
}

async fn start(place: &Place) -> (Node, String) {
    let node = place.node().route("/chat/{room}", publish).start().await.unwrap();
    let url = url(serve(&node));
    (node, url)
}

fn url(addr: SocketAddr) -> String {
    format!("ws://{addr}{PATH}")
}

async fn next(client: &mut Client) -> Event {
    within(TIMEOUT, "an event", client.next()).await.expect("the client has not ended")
}

/// Returns the text of the next message. Skips events about the connection.
async fn text(client: &mut Client) -> String {
    loop {
        match next(client).await {
            Event::Message(received) => return received.message.as_text().unwrap().to_owned(),
            Event::Interrupted { .. } | Event::Resumed { .. } | Event::Moved { .. } => {}
            other => panic!("expected a message, got {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_client_that_answers_each_message_gets_through_a_burst_that_fills_its_buffer() {
    let place = Place::new("rust-relay");
    let (node, url) = start(&place).await;
    // No timer helps this client.
    let builder = Client::builder([&url]).heartbeat(Duration::MAX).ack_interval(Duration::MAX);
    let mut client = builder.connect().await.unwrap();
    let topic = node.topic(PATH).unwrap();
    for number in 0..1_500 {
        topic.publish(number.to_string()).await.unwrap();
    }
    for number in 0..100 {
        assert_eq!(text(&mut client).await, number.to_string());
        within(TIMEOUT, "the push is acknowledged", client.push("reply")).await.unwrap();
        client.ask("question", TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn a_client_whose_handler_closes_with_1008_runs_its_push_once_and_does_not_return() {
    let place = Place::new("rust-policy");
    let runs = Arc::new(AtomicUsize::new(0));
    let start = async || {
        let runs = Arc::clone(&runs);
        let kick = move |_: Session, _: Message| {
            runs.fetch_add(1, Ordering::Relaxed);
            async { Err::<(), _>(Close::new(CloseCode::Policy, "kicked")) }
        };
        place.node().route("/chat/{room}", kick).start().await.unwrap()
    };
    let nodes = [start().await, start().await];
    meet(nodes.each_ref()).await;
    let mut client = Client::builder([url(serve(&nodes[0]))]).connect().await.unwrap();
    within(TIMEOUT, "the push is acknowledged", client.push("rude")).await.unwrap();
    assert!(matches!(next(&mut client).await, Event::Ended { code: 1008, .. }));
    assert_eq!(runs.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_push_is_stored_handled_and_received_by_all() {
    let place = Place::new("rust-client");
    let (node, url) = start(&place).await;
    let mut one = Client::builder([&url]).connect().await.unwrap();
    let mut two = Client::builder([&url]).connect().await.unwrap();
    assert_eq!(one.node(), node.id());
    assert_ne!(one.session(), two.session());
    let mut pushed = Vec::new();
    for number in 0..200 {
        pushed.push(begin(one.push(number.to_string())));
    }
    for push in pushed {
        assert_eq!(within(TIMEOUT, "an acknowledgement", push).await.unwrap().nodes, 1);
    }
    for number in 0..200 {
        assert_eq!(text(&mut one).await, number.to_string());
        assert_eq!(text(&mut two).await, number.to_string());
    }
    let long = one.push("x".repeat(2 << 20)).await;
    assert!(matches!(long, Err(PushError::TooLarge { .. })), "{long:?}");
    let late = one.push("late");
    one.close().await;
    assert_eq!(late.await, Err(PushError::Ended));
}

/// Pushes messages and receives them, each once and in order, while the client's node ends.
async fn push_while_a_node_ends(client: &mut Client, first: &Node, second: &Node) {
    let session = client.session();
    let pushes: Vec<_> = (0..500).map(|number| client.push(number.to_string())).collect();
    let pushing = spawn(async move {
        for push in pushes {
            push.await.unwrap();
        }
    });
    for number in 0..500 {
        if number == 100 {
            let first = first.clone();
            spawn(async move { first.shutdown().await });
        }
        assert_eq!(text(client).await, number.to_string());
    }
    within(TIMEOUT, "all pushes are acknowledged", pushing).await.unwrap();
    until("the client has moved", || client.node() == second.id()).await;
    assert_eq!(client.session(), session);
}

/// What a proxy does with a request for a WebSocket.
#[derive(Clone, Copy, Debug)]
enum Upgrades {
    Refused,
    /// The proxy forwards an ordinary request.
    Stripped,
}

/// Starts a proxy that forwards no upgrade, and each request to the next node that can be reached. Every
/// `lost_every`th answer is lost. Returns its URL.
async fn proxy(nodes: Vec<SocketAddr>, upgrades: Upgrades, lost_every: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = url(listener.local_addr().unwrap());
    spawn(async move {
        for number in 1..usize::MAX {
            let (client, _) = listener.accept().await.unwrap();
            let mut nodes = nodes.clone();
            let next = number % nodes.len();
            nodes.rotate_left(next);
            // An error only means that the client or the node has disconnected.
            spawn(forward(client, nodes, upgrades, number % lost_every == 0));
        }
    });
    url
}

async fn forward(
    mut client: TcpStream,
    nodes: Vec<SocketAddr>,
    upgrades: Upgrades,
    is_lost: bool,
) -> io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await?);
    }
    let head = String::from_utf8(head).unwrap();
    let is = |line: &str, name| line.to_ascii_lowercase().starts_with(name);
    if matches!(upgrades, Upgrades::Refused) && head.lines().any(|line| is(line, "upgrade:")) {
        return client.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await;
    }
    let lines = head.trim_end().lines();
    let kept = lines.filter(|line| !is(line, "upgrade:") && !is(line, "connection:"));
    let head = kept.collect::<Vec<_>>().join("\r\n") + "\r\nConnection: close\r\n\r\n";
    for addr in nodes {
        let Ok(mut node) = TcpStream::connect(addr).await else { continue };
        node.write_all(head.as_bytes()).await?;
        if !is_lost {
            copy_bidirectional(&mut client, &mut node).await?;
            return Ok(());
        }
        let (mut answer, mut request) = node.split();
        let mut lost = Vec::new();
        tokio::select! {
            read = answer.read_to_end(&mut lost) => read?,
            _ = copy(&mut client, &mut request) => 0,
        };
        return Ok(());
    }
    client.write_all(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n").await
}

/// Goal: any request may reach any node, and any answer may be lost. The client still receives each message
/// once and in order.
#[tokio::test]
async fn polls_and_posts_survive_changing_nodes_and_lost_responses() {
    let place = Place::new("rust-client-balanced");
    let start = || place.node().route("/chat/{room}", publish).start();
    let (first, second) = (start().await.unwrap(), start().await.unwrap());
    meet([&first, &second]).await;
    let balanced = proxy(vec![serve(&first), serve(&second)], Upgrades::Refused, 17).await;
    let mut client = Client::builder([balanced]).connect().await.unwrap();
    let pushes: Vec<_> = (0..50).map(|number| client.push(number.to_string())).collect();
    let pushing = spawn(async move {
        for push in pushes {
            push.await.unwrap();
        }
    });
    for number in 0..50 {
        assert_eq!(text(&mut client).await, number.to_string());
    }
    within(TIMEOUT, "all pushes are acknowledged", pushing).await.unwrap();
    client.push("last").await.unwrap();
    assert_eq!(text(&mut client).await, "last");
}

/// Goal: the client reports that its credentials are refused, and reconnects once they are accepted.
#[tokio::test]
async fn a_client_whose_credentials_are_refused_reports_it() {
    let place = Place::new("rust-client-refused");
    let refusal = Arc::new(AtomicU16::new(0));
    let refusing = Arc::clone(&refusal);
    let builder = place.node().route("/chat/{room}", publish).authenticate(move |_| {
        let status = refusing.load(Ordering::Relaxed);
        async move {
            match status {
                0 => Ok(None),
                _ => {
                    let refused = http::Response::builder().status(status);
                    Err(refused.body(Bytes::from("expired")).unwrap())
                }
            }
        }
    });
    let node = builder.start().await.unwrap();
    let url = url(serve(&node));
    for (status, builder) in [
        (401, Client::builder([&url])),
        (403, Client::builder([&url])),
        (401, Client::builder([&url]).long_polling_only()),
    ] {
        let mut client = builder.connect().await.unwrap();
        refusal.store(status, Ordering::Relaxed);
        let session = node.locate(client.session()).unwrap();
        session.resume().await.unwrap();
        assert!(matches!(next(&mut client).await, Event::Interrupted { .. }));
        let Event::Refused { status: told, reason } = next(&mut client).await else {
            panic!("expected a refusal");
        };
        assert!(told == status && reason.contains(&status.to_string()), "{told} {reason}");
        refusal.store(0, Ordering::Relaxed);
        assert!(matches!(next(&mut client).await, Event::Resumed { .. }));
    }
}

#[tokio::test]
async fn an_unreachable_or_invalid_url_is_an_error() {
    let url = format!("ws://{}/", reserved_addr());
    let failed = Client::builder([url]).connect().await.unwrap_err();
    assert!(matches!(failed, ConnectError::Unreachable { .. }), "{failed}");
    for url in ["", "http://127.0.0.1/", "ws:///", "wss:///", "\u{1f600}"] {
        let failed = Client::builder([url]).connect().await.unwrap_err();
        assert_eq!(failed, ConnectError::InvalidUrl { url: url.to_owned() });
    }
    let failed = Client::builder([""; 0]).connect().await.unwrap_err();
    assert_eq!(failed, ConnectError::NoUrl);
}

/// The node's end of a WebSocket, where the test plays the node.
struct Scripted(WebSocketStream<TcpStream>);

impl Scripted {
    /// Accepts the next connection. Also returns the protocol version, session and position in its request.
    async fn accept(listener: &TcpListener) -> (Self, [Option<String>; 3]) {
        let (stream, _) = within(TIMEOUT, "a connection", listener.accept()).await.unwrap();
        let mut told = [None, None, None];
        let callback = |request: &Request, response: Response| -> Result<_, ErrorResponse> {
            let names = ["X-Exosphere-Postman", "X-Atmosphere-tracking-id", "X-Exosphere-Position"];
            told = names.map(|name| {
                request.headers().get(name).map(|value| value.to_str().unwrap().to_owned())
            });
            Ok(response)
        };
        let socket = accept_hdr_async(stream, callback).await.unwrap();
        (Self(socket), told)
    }

    async fn say(&mut self, said: Value) {
        self.0.send(tungstenite::Message::text(said.to_string())).await.unwrap();
    }

    async fn hear(&mut self) -> Value {
        loop {
            let heard = within(TIMEOUT, "the client sends something", self.0.next()).await;
            match heard.unwrap().unwrap() {
                tungstenite::Message::Text(text) => return serde_json::from_str(&text).unwrap(),
                tungstenite::Message::Ping(_) | tungstenite::Message::Pong(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Goal: on a new connection, a client says which messages it has, and sends its unacknowledged pushes again.
#[tokio::test]
async fn a_reconnecting_client_sends_its_position_and_its_unacknowledged_pushes() {
    const SESSION: &str = "00000000-0000-0000-0000-000000000007";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}{PATH}", listener.local_addr().unwrap());
    // The client gives up after two heartbeats, which a stall of the test must not reach.
    let heartbeat = Duration::from_secs(2);
    let connecting = spawn(Client::builder([url]).heartbeat(heartbeat).connect());
    let (mut node, told) = Scripted::accept(&listener).await;
    assert_eq!(told, [Some("1".to_owned()), None, None]);
    let hello = |resumed: bool| json!({"hello": 1, "session": SESSION, "node": "0000000000000009", "resumed": resumed});
    let message =
        |seq: u64| json!({"id": format!("0000000000000009-{seq}"), "topic": PATH, "message": "m"});
    node.say(hello(false)).await;
    let mut client = within(TIMEOUT, "the client connects", connecting).await.unwrap().unwrap();
    let mut pushed = Vec::new();
    for text in ["a", "b"] {
        pushed.push(begin(client.push(text)));
    }
    let keys = [node.hear().await["id"].clone(), node.hear().await["id"].clone()];
    node.say(json!({"ack": keys[0], "level": "replicated", "nodes": 2})).await;
    node.say(message(1)).await;
    node.say(json!({"mark": 17, "position": "AQ"})).await;
    node.say(message(2)).await;
    assert!(matches!(next(&mut client).await, Event::Message(_)));
    assert!(matches!(next(&mut client).await, Event::Message(_)));
    assert_eq!(node.hear().await, json!({"confirm": 17}));
    assert_eq!(within(TIMEOUT, "the push is stored", pushed.remove(0)).await.unwrap().nodes, 2);

    // This connection stays open but silent: not even pings are read.
    let _silent = node;
    let (mut node, told) = Scripted::accept(&listener).await;
    assert_eq!(told, ["1", SESSION, "AQ"].map(|value| Some(value.to_owned())));
    node.say(hello(true)).await;
    node.say(message(2)).await;
    node.say(message(3)).await;
    assert!(matches!(next(&mut client).await, Event::Interrupted { .. }));
    assert!(matches!(next(&mut client).await, Event::Resumed { .. }));
    let Event::Message(received) = next(&mut client).await else { panic!("expected a message") };
    assert_eq!(received.id.to_string(), "0000000000000009-3");
    let again = node.hear().await;
    assert_eq!((&again["id"], &again["message"]), (&keys[1], &json!("b")));
    node.say(json!({"refused": keys[1], "error": "not now"})).await;
    let refused = Err(PushError::Refused { reason: "not now".to_owned() });
    assert_eq!(within(TIMEOUT, "the push is refused", pushed.remove(0)).await, refused);

    let frame = tungstenite::protocol::CloseFrame { code: 4403.into(), reason: "bye".into() };
    node.0.send(tungstenite::Message::Close(Some(frame))).await.unwrap();
    let ended = Event::Ended { code: 4403, reason: "bye".to_owned() };
    assert_eq!(next(&mut client).await, ended);
    assert_eq!(within(TIMEOUT, "the end", client.next()).await, None);
}

/// Goal: a client connects over TLS, and sends a new token each time it connects.
#[tokio::test]
async fn a_client_connects_over_tls_and_renews_its_token() {
    let place = Place::new("rust-client-tls");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let tokens = Arc::clone(&seen);
    let builder = place.node().route("/chat/{room}", publish).authenticate(move |request| {
        let token = request.headers.get("authorization").map(|it| it.to_str().unwrap().to_owned());
        tokens.lock().unwrap().push(token.unwrap_or_default());
        async { Ok(None) }
    });
    let node = builder.start().await.unwrap();
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| place.dir().join(name));
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("wss://localhost:{}{PATH}", listener.local_addr().unwrap().port());
    let (served, files) = (node.clone(), TlsFiles::new(&certificate, key));
    spawn(async move { served.listen(listener).unwrap().tls(files).await.unwrap() });

    let unknown = Client::builder([&url]).connect().await.unwrap_err();
    assert!(unknown.to_string().to_lowercase().contains("certificate"), "{unknown}");
    let number = AtomicUsize::new(0);
    let token = move || format!("Bearer {}", number.fetch_add(1, Ordering::Relaxed));
    let builder = Client::builder([&url]).ca_file(&certificate);
    let mut client = builder.header_with("Authorization", token).connect().await.unwrap();
    client.push("over TLS").await.unwrap();
    assert_eq!(text(&mut client).await, "over TLS");
    let session = node.locate(client.session()).unwrap();
    session.close(Close::new(CloseCode::GoingAway, "elsewhere"));
    while !matches!(next(&mut client).await, Event::Resumed { .. } | Event::Expired { .. }) {}
    assert_eq!(*seen.lock().unwrap(), ["Bearer 0", "Bearer 1"]);
}

mod long {
    use super::*;

    /// Goal: a session survives the shutdown of its node, with or without a change of transport.
    #[tokio::test]
    #[ignore = "full tier: slow"]
    async fn a_client_polls_behind_a_proxy_without_upgrades_and_loses_nothing() {
        for upgrades in [
            [Some(Upgrades::Refused), Some(Upgrades::Stripped)],
            [None, Some(Upgrades::Refused)],
            [Some(Upgrades::Stripped), None],
        ] {
            let place = Place::new("rust-client-polls");
            let start = || place.node().route("/chat/{room}", publish).start();
            let nodes = [start().await.unwrap(), start().await.unwrap()];
            meet(nodes.each_ref()).await;
            let mut urls = Vec::new();
            for (node, upgrades) in nodes.iter().zip(upgrades) {
                urls.push(match upgrades {
                    Some(upgrades) => proxy(vec![serve(node)], upgrades, usize::MAX).await,
                    None => url(serve(node)),
                });
            }
            let mut client = Client::builder(urls).connect().await.unwrap();
            let transport = |node: &Node, client: &Client| {
                let session = node.locate(client.session()).expect("the session goes on");
                session.connection().expect("the client is connected").transport
            };
            let expected =
                upgrades.map(|it| it.map_or(Transport::WebSocket, |_| Transport::LongPolling));
            assert_eq!(transport(&nodes[0], &client), expected[0]);
            push_while_a_node_ends(&mut client, &nodes[0], &nodes[1]).await;
            assert_eq!(transport(&nodes[1], &client), expected[1]);
            let session = client.session();
            client.close().await;
            until("the session ends", || nodes[1].locate(session).is_none()).await;
        }
    }
}
