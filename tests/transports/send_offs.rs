//! How a node parts from stock Atmosphere clients, and they from it. `stock.rs` has the real ones, in a browser.

use std::{net::SocketAddr, time::Duration};

use exosphere::{Close, CloseCode, Handler, Message, Node, Pace, Session};

use crate::support::{
    Client, Place, RawSocket, Stream, agree_on_owner, frame, get, meet, post, publish, request,
    serve, spawn, until,
};

const ROOM: &str = "/chat/a";

fn url(version: &str, transport: &str, id: &str) -> String {
    format!(
        "{ROOM}?X-Atmosphere-tracking-id={id}&X-Atmosphere-Framework={version}\
         &X-Atmosphere-Transport={transport}&X-Atmosphere-TrackMessageSize=true&X-atmo-protocol=true"
    )
}

async fn two(place: &Place) -> ([Node; 2], [SocketAddr; 2]) {
    let start = || place.node().route("/chat/{room}", publish).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    meet(nodes.each_ref()).await;
    let addrs = nodes.each_ref().map(serve);
    (nodes, addrs)
}

/// Opens a streamed response of version 5, and reads its handshake.
async fn stream(http: SocketAddr, id: &str) -> Stream {
    let mut stream = Stream::open(http, &url("5.0.45", "streaming", id), &[]).await;
    assert!(stream.more().await.unwrap().contains("|60000|X|"));
    stream
}

/// Goal: a client whose line was dead when the node ended its response loses nothing.
#[tokio::test]
async fn a_streamed_response_repeats_its_last_messages_after_a_drain() {
    let place = Place::new("not-back");
    let (nodes, http) = two(&place).await;
    let mut reading = stream(http[0], "0").await;
    let id = reading.id();
    agree_on_owner(&nodes, &id).await;
    post(http[0], ROOM, b"unseen").await;
    assert_eq!(reading.framed().await.unwrap(), "unseen");
    nodes[0].drain(Pace::default()).await;

    let mut back = Stream::open(http[1], &url("3.1.3", "streaming", &id), &[]).await;
    assert_eq!(back.framed().await.unwrap(), "unseen");
}

#[tokio::test]
async fn a_websocket_that_the_node_ends_repeats_nothing() {
    let place = Place::new("socket-sent-off");
    let (nodes, http) = two(&place).await;
    let mut client = Client::new(http[0], ROOM).await;
    let id = client.id.clone();
    agree_on_owner(&nodes, &id).await;
    // The first message carries a ping, and the second is too soon for another.
    for text in ["first", "second"] {
        client.send(text).await;
        assert_eq!(client.text().await, text);
    }
    // The node to which the client returns must have heard of this, or it would send the client off too.
    nodes[1].topic(ROOM).unwrap().resume().await.unwrap();
    assert_eq!(client.closed().await, 1001);

    let mut client = Client::resume(http[1], ROOM, &id).await;
    client.send("third").await;
    assert_eq!(client.text().await, "third");
}

#[tokio::test]
async fn a_push_that_crosses_the_close_frame_is_handled() {
    let place = Place::new("crossing");
    let (nodes, http) = two(&place).await;
    let mut reader = Client::bare(http[1], ROOM).await;
    let mut socket = RawSocket::connect(http[0], &url("3.1.3", "websocket", "0")).await;
    let (_, handshake) = socket.next().await;
    let id = String::from_utf8(handshake).unwrap().split('|').nth(1).unwrap().parse().unwrap();
    nodes[0].cluster().session(id).unwrap().resume().await.unwrap();
    loop {
        match socket.next().await {
            (0x89, ping) => socket.send(&frame(0x8a, &ping)).await,
            (0x88, code) => {
                let last_frames = [frame(0x81, b"late"), frame(0x88, &code[..2])];
                break socket.send(&last_frames.concat()).await;
            }
            _ => {}
        }
    }
    assert_eq!(reader.text().await, "late");
}

#[tokio::test]
async fn a_draining_node_refuses_no_stock_page() {
    let place = Place::new("no-refusal");
    let (nodes, [http, _]) = two(&place).await;
    let _staying = [Client::bare(http, ROOM).await, Client::bare(http, ROOM).await];
    let draining = nodes[0].clone();
    spawn(async move { draining.drain(Pace::Within(Duration::from_secs(3_600))).await });
    while get(http, "/healthz").await.status != 503 {}

    for transport in ["streaming", "long-polling", "sse"] {
        for (version, agent) in [("5.0.45", "node"), ("2.3.8", "Mozilla/5.0")] {
            let url = url(version, transport, "0");
            let answer = request(http, "GET", &url, &[&format!("User-Agent: {agent}")], b"").await;
            let again = format!("{}&X-Exosphere-Redirects=1", url.strip_prefix(ROOM).unwrap());
            assert_eq!((answer.status, answer.header("location")), (307, Some(&*again)));
        }
    }
    let socket = Client::new(http, ROOM).await;
    assert_eq!(socket.closed().await, 1001);
}

#[tokio::test]
async fn the_refusal_of_a_streamed_response_has_no_body_that_a_page_would_take_for_a_message() {
    struct Full;

    impl Handler for Full {
        async fn ready(&self, _: &Session) -> Result<(), Close> {
            Err(Close::new(CloseCode::Forbidden, "the room is full"))
        }

        async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
            Ok(())
        }
    }

    let place = Place::new("full-room");
    let node = place.node().route("/chat/{room}", Full).start().await.unwrap();
    let answer = get(serve(&node), &url("3.1.3", "streaming", "0")).await;
    assert_eq!((answer.status, &*answer.body), (403, ""));
    assert_eq!(answer.header("x-atmosphere-error"), Some("the room is full"));
}

#[tokio::test]
async fn a_page_that_is_left_or_closes_its_websocket_is_no_member_any_more() {
    let place = Place::new("left");
    let node = place.node().route("/chat/{room}", publish).start().await.unwrap();
    let (http, room) = (serve(&node), node.topic(ROOM).unwrap());
    for code in [Some(1001), None] {
        let client = Client::new(http, ROOM).await;
        assert_eq!(room.members().len(), 1);
        client.close_with(code).await;
        until("the session has ended", || room.members().is_empty()).await;
    }
}

/// wAsync takes each line of an event stream for a message.
#[tokio::test]
async fn a_stock_client_that_is_no_event_source_gets_only_data_lines() {
    let place = Place::new("wasync");
    let node = place.node().route("/chat/{room}", publish).start().await.unwrap();
    let http = serve(&node);
    let mut events = Stream::open(http, &url("2.3.0", "sse", "0"), &["Accept: */*"]).await;
    post(http, ROOM, b"hello").await;
    let mut text = String::new();
    while !text.contains("hello") {
        text += &events.more().await.unwrap();
    }
    assert!(text.lines().all(|line| line.is_empty() || line.starts_with("data:")), "{text}");
}
