//! Clients without a library whose sessions read several topics: their positions, gaps and sign-outs.

use std::net::SocketAddr;

use crate::support::{Answer, Place, Stream, TIMEOUT, publish, request, serve, until, within};
use exosphere::{Close, CloseCode, History, Limits, Node, Principal, Session};

const ROOM: &str = "/chat/a";
const EVENTS: &str = "Accept: text/event-stream";

/// Starts a node whose topics hold five messages, and whose clients are all Ana.
async fn start(place: &Place) -> (Node, SocketAddr) {
    let mut limits = Limits::default();
    limits.topic_messages = 5;
    let builder = place.node().limits(limits).route("/chat/{room}", publish);
    let builder = builder.history("/chat/*", History { messages: 5, ..History::default() });
    let builder = builder.authenticate(async |_| Ok(Principal::new("ana").ok()));
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    (node, http)
}

fn session(node: &Node, id: &str) -> Session {
    node.cluster().session(id.parse().unwrap()).unwrap()
}

async fn poll(http: SocketAddr, session: &str, tag: &str) -> Answer {
    let target =
        format!("{ROOM}?X-Atmosphere-Transport=long-polling&X-Atmosphere-tracking-id={session}");
    request(http, "GET", &target, &[&format!("If-None-Match: {tag}")], b"").await
}

/// Goal: the position in the session's own topic does not confirm a message of another topic.
#[tokio::test]
async fn a_poll_gets_a_direct_message_again_if_its_answer_was_lost() {
    let place = Place::new("lost-poll");
    let (node, http) = start(&place).await;
    node.topic(ROOM).unwrap().publish("kept").await.unwrap();
    let first = poll(http, "0", "AQ").await;
    let id = first.header("x-atmosphere-tracking-id").unwrap();
    let mut tag = first.header("etag").unwrap().to_owned();
    for text in ["one", "two"] {
        session(&node, id).send(text).await.unwrap();
        assert_eq!(poll(http, id, &tag).await.body, text);
        let again = within(TIMEOUT / 4, "the answer comes again", poll(http, id, &tag)).await;
        assert_eq!(again.body, text);
        tag = again.header("etag").unwrap().to_owned();
    }
}

/// Goal: each event has an id, after which the session continues in all of its topics.
#[tokio::test]
async fn an_event_stream_resumes_all_topics_of_its_session_after_any_event() {
    let place = Place::new("any-event");
    let (node, http) = start(&place).await;
    let id = Stream::open(http, ROOM, &[EVENTS]).await.id();
    let target = format!("{ROOM}?X-Atmosphere-tracking-id={id}");
    let session = session(&node, &id);
    session.join("/other").await.unwrap();
    for number in 0..3 {
        node.topic(ROOM).unwrap().publish(format!("own {number}")).await.unwrap();
        node.topic("/other").unwrap().publish(format!("other {number}")).await.unwrap();
        session.send(format!("direct {number}")).await.unwrap();
    }
    let mut received = Vec::new();
    let mut last = "Last-Event-ID: ".to_owned();
    for _ in 0..9 {
        let event = Stream::open(http, &target, &[EVENTS, &last]).await.event().await.unwrap();
        last = format!("Last-Event-ID: {}", event.id.unwrap());
        received.push(event.data);
    }
    received.sort_by_key(|text| text.split(' ').next().unwrap().to_owned());
    let all = ["direct", "other", "own"].map(|topic| (0..3).map(move |n| format!("{topic} {n}")));
    assert_eq!(received, all.into_iter().flatten().collect::<Vec<_>>());
}

#[tokio::test]
async fn an_event_source_that_has_missed_too_much_gets_a_gap() {
    let place = Place::new("event-gap");
    let (node, http) = start(&place).await;
    let mut source = Stream::open(http, ROOM, &[EVENTS]).await;
    let topic = node.topic(ROOM).unwrap();
    topic.publish("first").await.unwrap();
    let last = format!("Last-Event-ID: {}", source.event().await.unwrap().id.unwrap());
    drop(source);
    for number in 0..20 {
        topic.publish(number.to_string()).await.unwrap();
    }
    let mut source = Stream::open(http, ROOM, &[EVENTS, &last]).await;
    assert_eq!(source.event().await.unwrap().kind, "gap");
    let oldest: u32 = source.event().await.unwrap().data.parse().unwrap();
    assert!((1..=15).contains(&oldest), "{oldest}");
    for number in oldest + 1..20 {
        assert_eq!(source.event().await.unwrap().data, number.to_string());
    }
}

#[tokio::test]
async fn a_sign_out_ends_event_streams_polls_and_stock_clients() {
    let place = Place::new("plain-sign-out");
    let (node, http) = start(&place).await;
    let stock =
        "X-Atmosphere-Transport=streaming&X-Atmosphere-Framework=5.0.7&X-atmo-protocol=true";
    let mut events = Stream::open(http, ROOM, &[EVENTS]).await;
    let mut streamed = Stream::open(http, &format!("{ROOM}?{stock}"), &[]).await;
    let topic = node.topic(ROOM).unwrap();
    let sign_out = async {
        until("all three are there", || topic.members().len() == 3).await;
        let close = Close::new(CloseCode::Forbidden, "signed out");
        node.cluster().close_sessions(&Principal::new("ana").unwrap(), close).await.unwrap();
    };
    let ends =
        async { tokio::join!(poll(http, "0", "AQ"), events.rest(), streamed.rest(), sign_out) };
    let (polled, ..) = within(TIMEOUT / 4, "all connections end", ends).await;
    assert_eq!(polled.status, 403);
    assert_eq!(topic.members().len(), 0);
}

/// Goal: the client's position counts, although the node has taken later messages for received.
///
/// Method: a poll confirms the messages. That stands for 32 s in which a proxy has hidden the loss of the client.
#[tokio::test]
async fn an_event_stream_gets_what_follows_its_position_or_a_gap_whatever_was_acknowledged() {
    let place = Place::new("rewind");
    let (node, http) = start(&place).await;
    let topic = node.topic(ROOM).unwrap();
    for (lost, kind, data) in [(1, "message", "0"), (20, "gap", "")] {
        let mut source = Stream::open(http, ROOM, &[EVENTS]).await;
        let id = source.id();
        topic.publish("first").await.unwrap();
        let position = source.event().await.unwrap().id.unwrap();
        let mut tag = position.clone();
        for number in 0..=lost {
            topic.publish(number.to_string()).await.unwrap();
            tag = poll(http, &id, &tag).await.header("etag").unwrap().to_owned();
        }
        let target = format!("{ROOM}?X-Atmosphere-tracking-id={id}");
        let last = format!("Last-Event-ID: {position}");
        let event = Stream::open(http, &target, &[EVENTS, &last]).await.event().await.unwrap();
        assert_eq!(event.kind, kind);
        assert!(kind == "gap" || event.data == data, "{}", event.data);
    }
}
