//! Every transport, with clients that know nothing but HTTP.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::support::{
    self, Answer, Client, Place, Received, Stream, TIMEOUT, agree_on_owner, get, meet, post,
    publish, request, serve, spawn, within,
};
use exosphere::{Close, CloseCode, Handler, Message, Node, Session};

/// The header of an `EventSource`.
const EVENTS: &str = "Accept: text/event-stream";

/// The header of a client that uses a connection for only one request.
const CLOSES: &str = "Connection: close";

async fn chat(place: &Place) -> Node {
    place.node().route("/chat/{room}", publish).start().await.unwrap()
}

/// Starts a node that also serves JSONP.
async fn chat_with_scripts(place: &Place) -> Node {
    place.node().route("/chat/{room}", publish).jsonp(true).start().await.unwrap()
}

async fn two(name: &str) -> (Place, [Node; 2], [SocketAddr; 2]) {
    let place = Place::new(name);
    let nodes = [chat(&place).await, chat(&place).await];
    meet(nodes.each_ref()).await;
    let http = [serve(&nodes[0]), serve(&nodes[1])];
    (place, nodes, http)
}

/// Polls as `curl` does.
async fn poll(http: SocketAddr, path: &str, session: Option<&str>, tag: Option<&str>) -> Answer {
    let mut target = format!("{path}?X-Atmosphere-Transport=long-polling");
    if let Some(session) = session {
        target += &format!("&X-Atmosphere-tracking-id={session}");
    }
    let tag = tag.map(|tag| format!("If-None-Match: {tag}"));
    let headers: Vec<&str> = tag.as_deref().into_iter().collect();
    request(http, "GET", &target, &headers, b"").await
}

fn tag(answer: &Answer) -> String {
    answer.header("etag").expect("a response to a poll has an ETag").to_owned()
}

fn id(answer: &Answer) -> String {
    answer.header("x-atmosphere-tracking-id").expect("a session has an id").to_owned()
}

/// Goal: an `EventSource` that sends no parameters gets everything in order. When it reconnects to any node,
/// it continues after its last event.
#[tokio::test]
async fn an_event_source_resumes_after_its_last_event_on_any_node() {
    let (_place, _nodes, http) = two("events").await;
    let mut source = Stream::open(http[0], "/chat/a", &[EVENTS]).await;
    assert_eq!(source.status, 200);
    assert_eq!(source.header("content-type"), Some("text/event-stream;charset=utf-8"));
    assert_eq!(source.header("x-accel-buffering"), Some("no"));
    let texts = ["one", " two\n\nid:7\ndata:forged", "", "\u{1f600}|X"];
    let mut last = None;
    for text in texts {
        assert_eq!(post(http[1], "/chat/a", text.as_bytes()).await.status, 200);
        let event = source.event().await.unwrap();
        assert_eq!((&*event.data, &*event.kind), (text, "message"));
        last = event.id.or(last);
    }
    drop(source);
    for n in 0..100 {
        post(http[n % 2], "/chat/a", format!("missed {n}").as_bytes()).await;
    }
    let id = format!("Last-Event-ID: {}", last.unwrap());
    let mut source = Stream::open(http[1], "/chat/a", &[EVENTS, &id]).await;
    let mut missed = Vec::new();
    for _ in 0..100 {
        missed.push(source.event().await.unwrap().data);
    }
    // The messages come from two nodes, so only the order of each node is fixed.
    for node in 0..2 {
        let of_node = (0..100).filter(|n| n % 2 == node).map(|n| format!("missed {n}"));
        let heard = missed
            .iter()
            .filter(|text| text["missed ".len()..].parse::<usize>().unwrap() % 2 == node);
        assert!(of_node.eq(heard.cloned()), "{missed:?}");
    }
    post(http[0], "/chat/a", b"live").await;
    assert_eq!(source.event().await.unwrap().data, "live");
}

/// Goal: polling by ETag works on nodes in turn, as `docs/plain-http.md` shows with curl.
#[tokio::test]
async fn a_poll_waits_for_messages_and_gets_all_that_follow_its_etag() {
    let (_place, nodes, http) = two("tags").await;
    let (first, _) = tokio::join!(poll(http[0], "/chat/a", None, None), async {
        // A post may arrive before the poll's session has joined, so post until it has joined, and once more.
        loop {
            post(http[1], "/chat/a", b"first").await;
            if nodes[1].topic("/chat/a").unwrap().members().len() == 1 {
                return post(http[1], "/chat/a", b"first").await;
            }
        }
    });
    assert_eq!((first.status, &*first.body), (200, "first"));
    let session = id(&first);
    let mut tags = vec![tag(&first)];
    let mut last = first;
    while last.body == "first" {
        post(http[0], "/chat/a", b"second").await;
        last = poll(http[1], "/chat/a", Some(&session), tags.last().map(String::as_str)).await;
        assert_eq!(id(&last), session);
        tags.push(tag(&last));
    }
    assert_eq!(last.body, "second");
    // The response was lost on its way: the client repeats its request.
    let before = &tags[tags.len() - 2];
    for http in http {
        agree_on_owner(&nodes, &session).await;
        let again = poll(http, "/chat/a", Some(&session), Some(before)).await;
        assert_eq!((&*again.body, &tag(&again)), ("second", tags.last().unwrap()));
    }
    // The client has lost its session, but still has the ETag.
    let again = poll(http[0], "/chat/a", None, Some(before)).await;
    assert_eq!(again.body, "second");
    assert_ne!(id(&again), session);
}

fn stock(transport: &str, session: &str) -> String {
    format!(
        "/chat/a?X-Atmosphere-tracking-id={session}&X-Atmosphere-Framework=5.0.7\
         &X-Atmosphere-Transport={transport}&X-Atmosphere-TrackMessageSize=true&X-atmo-protocol=true"
    )
}

/// Begins a session as a stock client with long polling does.
async fn begin(http: SocketAddr) -> String {
    let greeting = get(http, &stock("long-polling", "0")).await;
    let session = id(&greeting);
    let handshake = format!("{session}|60000|X|");
    assert_eq!(dechunked(&greeting), format!("{}|{handshake}", handshake.len()));
    session
}

fn dechunked(answer: &Answer) -> String {
    let mut rest = &*answer.body;
    let mut body = String::new();
    while let Some((size, after)) = rest.split_once("\r\n") {
        let size = usize::from_str_radix(size, 16).unwrap();
        body += &after[..size];
        rest = after[size..].strip_prefix("\r\n").unwrap_or_default();
    }
    body
}

#[tokio::test]
async fn messages_wait_between_polls_and_a_newer_poll_replaces_an_older_one() {
    let (_place, _nodes, http) = two("polls").await;
    let session = begin(http[0]).await;
    for n in 0..100 {
        post(http[0], "/chat/a", format!("{n}").as_bytes()).await;
    }
    let target = stock("long-polling", &session);
    let mut heard = Vec::new();
    while heard.len() < 100 {
        let mut stream = Stream::open(http[0], &target, &[CLOSES]).await;
        while let Some(text) = stream.framed().await {
            heard.push(text);
        }
    }
    assert!((0..100).map(|n| n.to_string()).eq(heard));
    let mut older = Stream::open(http[0], &target, &[CLOSES]).await;
    let mut newer = Stream::open(http[0], &target, &[CLOSES]).await;
    assert_eq!(older.framed().await.as_deref(), Some("X"), "a heartbeat, which clients ignore");
    assert_eq!(older.framed().await, None);
    // A stock client sends one poll at a time. So a second poll means that the client has lost the first, and
    // expects another handshake.
    assert!(newer.framed().await.unwrap().starts_with(&session));
    assert_eq!(newer.framed().await, None);
    let mut next = Stream::open(http[0], &target, &[CLOSES]).await;
    post(http[1], "/chat/a", b"for the newer").await;
    assert_eq!(next.framed().await.as_deref(), Some("for the newer"));
    assert_eq!(next.framed().await, None);
}

/// Goal: if a client is cut off before it has read all of a poll's response, its next polls get those
/// messages.
#[tokio::test]
async fn the_messages_of_an_interrupted_poll_response_are_sent_again() {
    let (_place, nodes, http) = two("torn").await;
    let session = begin(http[0]).await;
    let long = "x".repeat(900_000);
    for n in 0..10 {
        let topic = nodes[0].topic("/chat/a").unwrap();
        topic.publish(format!("{n} {long}")).await.unwrap();
    }
    let target = stock("long-polling", &session);
    drop(Stream::open(http[0], &target, &[]).await);
    let mut heard = Vec::new();
    while heard.len() < 10 {
        let mut stream = Stream::open(http[0], &target, &[CLOSES]).await;
        while let Some(text) = stream.framed().await {
            match text.split_once(' ') {
                Some((n, _)) => heard.push(n.parse::<usize>().unwrap()),
                None => assert!(text.starts_with(&session), "{text}"),
            }
        }
    }
    assert!((0..10).eq(heard));
}

/// Goal: the message is not lost even if it reaches the node before the node notices the broken connection.
///
/// Method: use one thread, so that the node does nothing between the cut and the message.
#[tokio::test]
async fn a_client_cut_off_during_a_poll_gets_the_message_when_it_returns() {
    let place = Place::new("cut");
    let node = chat(&place).await;
    let http = serve(&node);
    let session = begin(http).await;
    let target = stock("long-polling", &session);
    for n in 0..20 {
        let parked = Stream::open(http, &target, &[CLOSES]).await;
        drop(parked);
        let topic = node.topic("/chat/a").unwrap();
        topic.publish(n.to_string()).await.unwrap();
        let mut heard = String::new();
        while heard != n.to_string() {
            let mut stream = Stream::open(http, &target, &[CLOSES]).await;
            while let Some(text) = stream.framed().await {
                heard = text;
            }
        }
    }
}

/// Goal: the response says when to poll again, and has an ETag from which the client can continue.
#[tokio::test]
async fn a_poll_beyond_the_limit_is_answered_at_once() {
    let place = Place::new("parked");
    let builder = place
        .node()
        .route("/chat/{room}", publish)
        .limits(crate::support::limits(|limits| limits.parked_polls = 1));
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    let polls = [poll(http, "/chat/a", None, None), poll(http, "/chat/a", None, None)];
    let polls = futures_util::future::select_all(polls.map(Box::pin));
    let (crowded, _, mut parked) = polls.await;
    assert_eq!((crowded.status, crowded.header("retry-after")), (204, Some("5")));
    assert!(crowded.header("etag").is_some(), "the client can continue");
    node.topic("/chat/a").unwrap().publish("news").await.unwrap();
    let told = within(TIMEOUT, "the answer", parked.remove(0)).await;
    assert_eq!((told.status, &*told.body, told.header("retry-after")), (200, "news", None));
    let again = poll(http, "/chat/a", Some(&id(&crowded)), Some(&tag(&crowded))).await;
    assert_eq!((again.status, &*again.body), (200, "news"));
}

/// Goal: a session is the same over any transport and on any node.
#[tokio::test]
async fn a_session_changes_transports_and_misses_nothing() {
    let (_place, nodes, http) = two("moving").await;
    let mut socket = Client::new(http[0], "/chat/a").await;
    let session = socket.id.clone();
    agree_on_owner(&nodes, &session).await;
    socket.send("to the socket").await;
    assert_eq!(socket.text().await, "to the socket");
    post(http[1], "/chat/a", b"1").await;
    let mut events = Stream::open(http[1], &stock("sse", &session), &[]).await;
    assert_eq!(events.id(), session);
    let mut last = socket.next().await;
    // The message may reach the first node before the claim, and the socket may then confirm it.
    let has_first = last == Received::Text("1".to_owned());
    if has_first {
        last = socket.next().await;
    }
    assert!(matches!(last, Received::Closed(4000.., _)));
    let greeting = events.event().await.unwrap().data;
    assert!(greeting.contains(&session), "a new client is greeted: {greeting}");
    post(http[0], "/chat/a", b"2").await;
    // The messages of two nodes come in any order, and what the socket has not confirmed comes again.
    let mut missing = if has_first { vec!["1|2"] } else { vec!["1|1", "1|2"] };
    while !missing.is_empty() {
        let heard = events.event().await.unwrap().data;
        missing.retain(|text| *text != heard);
    }
    let mut stream = Stream::open(http[0], &stock("streaming", &session), &[]).await;
    within(TIMEOUT, "the newest connection wins", async {
        while events.event().await.is_some() {}
    })
    .await;
    post(http[1], "/chat/a", b"3").await;
    while stream.framed().await.as_deref() != Some("3") {}
    let target = stock("long-polling", &session);
    let poll = Stream::open(http[1], &target, &[]);
    let (mut poll, ended) = tokio::join!(poll, async { while stream.framed().await.is_some() {} });
    let () = ended;
    post(http[0], "/chat/a", b"4").await;
    loop {
        match poll.framed().await.as_deref() {
            Some("4") => break,
            Some(_) => {}
            None => poll = Stream::open(http[1], &stock("long-polling", &session), &[]).await,
        }
    }
}

/// Answers each message with the client's transport and its kind of delivery evidence.
async fn describe(session: Session, _: Message) -> Result<(), Close> {
    let told = session.connection().map(|it| format!("{:?} {:?}", it.transport, it.evidence));
    session.send(told.unwrap_or_default()).await?;
    Ok(())
}

/// Goal: a handler can see the transport of its client, and the evidence by which the node
/// knows that a message was delivered.
#[tokio::test]
async fn a_handler_sees_how_its_client_is_connected() {
    let place = Place::new("connections");
    let node = place.node().route("/chat/{room}", describe).start().await.unwrap();
    let http = serve(&node);
    let mut socket = Client::new(http, "/chat/a").await;
    socket.send("?").await;
    assert_eq!(socket.text().await, "WebSocket Pong");
    let session = socket.id.clone();
    for (name, told) in [
        ("sse", "EventStream Written"),
        ("streaming", "Streaming Written"),
        ("long-polling", "LongPolling NextRequest"),
    ] {
        let target = stock(name, &session);
        let mut stream = Stream::open(http, &target, &[CLOSES]).await;
        post(http, &target, b"?").await;
        // The handshake comes first, then the messages that the client did not acknowledge before.
        let mut heard = String::new();
        while !heard.ends_with(told) {
            let next = match name {
                "sse" => stream.event().await.map(|event| event.data),
                _ => stream.framed().await,
            };
            match next {
                Some(text) => heard = text,
                None => stream = Stream::open(http, &target, &[CLOSES]).await,
            }
        }
    }
}

struct Closed;

impl Handler for Closed {
    async fn ready(&self, _: &Session) -> Result<(), Close> {
        Err(Close::new(CloseCode::Forbidden, "members only"))
    }

    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }
}

#[tokio::test]
async fn a_client_refused_by_the_handler_gets_a_403_with_the_reason() {
    let place = Place::new("refused");
    let node = place.node().route("/closed", Closed).jsonp(true).start().await.unwrap();
    let http = serve(&node);
    for transport in ["sse", "streaming", "long-polling", "jsonp&jsonpTransport=cb"] {
        let answer = get(http, &format!("/closed?X-Atmosphere-Transport={transport}")).await;
        assert_eq!(answer.status, 403, "{transport}");
        assert_eq!(answer.header("x-atmosphere-error"), Some("members only"), "{transport}");
    }
}

#[tokio::test]
async fn jsonp_is_served_only_if_the_application_enables_it() {
    let place = Place::new("scripts");
    let node = place.node().route("/chat/{room}", publish).jsonp(true).start().await.unwrap();
    let (http, closed) = (serve(&node), serve(&chat(&place).await));
    let target = "/chat/a?X-Atmosphere-Transport=jsonp&jsonpTransport=cb&X-Atmosphere-tracking-id=";
    let refused = get(closed, &format!("{target}0")).await;
    assert_eq!(refused.status, 501);
    let greeted = get(
        http,
        &format!("{target}0&X-atmo-protocol=true&X-Atmosphere-Framework=3.1.3-javascript"),
    )
    .await;
    let session = id(&greeted);
    let expected = format!("/**/cb({{\"message\" : \"{session}|60000|X|\"}});");
    assert_eq!(dechunked(&greeted), expected);
    post(http, "/chat/a", b"a \"quoted\" <word>").await;
    let answer = get(http, &format!("{target}{session}")).await;
    assert_eq!(dechunked(&answer), "/**/cb({\"message\" : \"a \\\"quoted\\\" \\u003cword>\"});");
    assert_eq!(answer.header("content-type"), Some("application/javascript;charset=utf-8"));
}

/// The transport of a client, in the test of all transports at once.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Way {
    Socket,
    Events,
    Streaming,
    Polling,
    Scripts,
}

/// Reads numbers until `last`. Reconnects to another node whenever the connection ends.
/// Returns all numbers that came.
async fn follow(way: Way, http: [SocketAddr; 3], begin: usize, last: u64) -> Vec<(usize, u64)> {
    let (mut heard, mut at) = (Vec::new(), begin);
    let mut session = "0".to_owned();
    while !has_all(&heard, last) {
        at += 1;
        let http = http[at % http.len()];
        match way {
            Way::Socket => {
                let Ok(mut socket) = Client::try_resume(http, "/chat/a", &session).await else {
                    tokio::task::yield_now().await;
                    continue;
                };
                session.clone_from(&socket.id);
                while let Received::Text(text) = socket.next().await {
                    heard.extend(read(&text));
                    if has_all(&heard, last) {
                        break;
                    }
                }
            }
            Way::Events | Way::Streaming | Way::Polling | Way::Scripts => {
                let name = match way {
                    Way::Events => "sse",
                    Way::Streaming => "streaming",
                    Way::Scripts => "jsonp&jsonpTransport=cb",
                    _ => "long-polling",
                };
                let Some(mut stream) = Stream::try_open(http, &stock(name, &session), &[]).await
                else {
                    tokio::task::yield_now().await;
                    continue;
                };
                if stream.status != 200 {
                    continue;
                }
                session = stream.id();
                if way == Way::Scripts {
                    stream.script("cb").await;
                }
                loop {
                    let text = match way {
                        Way::Events => stream.event().await.map(|event| event.data),
                        _ => stream.framed().await,
                    };
                    let Some(text) = text else { break };
                    heard.extend(read(text.rsplit('|').next().unwrap()));
                    if has_all(&heard, last) {
                        break;
                    }
                }
            }
        }
    }
    heard
}

fn has_all(heard: &[(usize, u64)], last: u64) -> bool {
    (0..3).all(|publisher| heard.contains(&(publisher, last)))
}

/// Parses a message of this test into its publisher's index and its sequence number.
fn read(text: &str) -> Option<(usize, u64)> {
    let (publisher, n) = text.split_once(' ')?;
    Some((publisher.parse().ok()?, n.parse().ok()?))
}

/// Goal: every client gets every message, and those of each publisher in order.
/// Unacknowledged messages may come again.
///
/// Method: one topic has a publisher on each of three nodes, and on each node a client for each transport.
/// One node is shut down and started again meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn every_transport_gets_every_message_while_a_node_is_restarted() {
    const EACH: u64 = 300;
    let place = Place::new("mixed");
    let start = || chat_with_scripts(&place);
    let nodes = [start().await, start().await, start().await];
    meet(nodes.each_ref()).await;
    let http = nodes.each_ref().map(serve);
    let mut clients = Vec::new();
    for way in [Way::Socket, Way::Events, Way::Streaming, Way::Polling, Way::Scripts] {
        for begin in 0..3 {
            clients.push((way, begin, spawn(follow(way, http, begin, EACH))));
        }
    }
    for node in &nodes {
        let topic = node.topic("/chat/a").unwrap();
        support::until("all clients have joined", || topic.members().len() == 15).await;
    }
    let [first, second, third] = nodes;
    let restarted = Arc::new(AtomicBool::new(false));
    let publishers = [(0, first.clone()), (1, second.clone())].map(|(publisher, node)| {
        let restarted = Arc::clone(&restarted);
        spawn(async move {
            let topic = node.topic("/chat/a").unwrap();
            for n in 1..=EACH {
                topic.publish(format!("{publisher} {n}")).await.unwrap();
                if n == EACH / 2 {
                    let what = "the node is restarted";
                    support::until(what, || restarted.load(Ordering::Acquire)).await;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
    });
    third.shutdown().await;
    let again = start().await;
    meet([&first, &second, &again]).await;
    let listener = std::net::TcpListener::bind(http[2]).unwrap();
    let serving = again.clone();
    spawn(async move { serving.listen(listener).unwrap().await.unwrap() });
    restarted.store(true, Ordering::Release);
    let topic = again.topic("/chat/a").unwrap();
    for n in 1..=EACH {
        topic.publish(format!("2 {n}")).await.unwrap();
    }
    for publisher in publishers {
        publisher.await.unwrap();
    }
    for (way, begin, client) in clients {
        let what = format!("{way:?} that began on node {begin} has everything");
        let heard = within(6 * TIMEOUT, &what, client).await.unwrap();
        for publisher in 0..3 {
            let of_one = heard.iter().filter(|(of, _)| *of == publisher).map(|(_, n)| *n);
            let mut next = 1;
            for n in of_one {
                assert!(
                    n <= next,
                    "{way:?} {begin}: expected {next} of publisher {publisher}, got {n}"
                );
                next = next.max(n + 1);
            }
            assert_eq!(next, EACH + 1, "{way:?} {begin}: publisher {publisher}");
        }
    }
}
