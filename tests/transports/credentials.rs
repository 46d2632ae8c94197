//! A client's credential expires while the client is connected, and is renewed without a lost message.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::{self, Client, Place, Stream, TIMEOUT, get, publish, serve, spawn, within};
use bytes::Bytes;
use exosphere::{Close, Message, Node, Principal, WebSocket, WebSocketHandler};
use http::{Response, request::Parts};

/// The lifetime of a credential that the client does not renew. It must outlast a stall while the client connects.
const LIFE: Duration = Duration::from_secs(5);

/// The lifetime of a credential that the client renews. It leaves a margin for busy machines.
const RENEWED_LIFE: Duration = Duration::from_secs(4);

/// The same for a client in another process, which can stall while the node goes on. A renewal may begin with only a
/// tenth of this left.
const SCRIPT_LIFE: Duration = Duration::from_secs(20);

const ROOM: &str = "/chat/room";

/// A handler of bare WebSockets that only listens.
struct Listener;

impl WebSocketHandler for Listener {
    async fn message(&self, _: &WebSocket, _: Message) -> Result<(), Close> {
        Ok(())
    }
}

/// Returns a credential that is valid for `life` from now on. Its text is its expiry time.
fn token(life: Duration) -> String {
    #[expect(clippy::disallowed_methods, reason = "a credential expires at a calendar time")]
    let end = SystemTime::now() + life;
    end.duration_since(UNIX_EPOCH).unwrap().as_millis().to_string()
}

/// Signs Alice in with a token from the query or from a header.
async fn authenticate(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let mut pairs = request.uri.query().unwrap_or_default().split('&');
    let header = request.headers.get("authorization").and_then(|it| it.to_str().ok());
    let token = pairs.find_map(|pair| pair.strip_prefix("token=")).or(header);
    let end = Duration::from_millis(token.expect("the client shows a token").parse().unwrap());
    Ok(Some(Principal::new("alice").unwrap().until(UNIX_EPOCH + end)))
}

async fn start(name: &str) -> (Place, Node) {
    let place = Place::new(name);
    let builder = place.node().authenticate(authenticate).route("/chat/{room}", publish);
    let node = builder.websocket("/bare", Listener).start().await.unwrap();
    (place, node)
}

#[tokio::test]
#[ignore = "full tier: waits for a grant to end"]
async fn a_bare_websocket_is_closed_once_its_guard_refuses() {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    static IS_REMOVED: AtomicBool = AtomicBool::new(false);
    let place = Place::new("bare-removed");
    let builder = place.node().websocket("/bare", Listener).authorize("/bare", async |_| {
        if IS_REMOVED.load(SeqCst) { Err(exosphere::Refusal::new("removed")) } else { Ok(()) }
    });
    let node = builder.start().await.unwrap();
    let socket = Client::bare(serve(&node), "/bare").await;

    IS_REMOVED.store(true, SeqCst);

    assert_eq!(socket.closed().await, 1001);
}

/// Goal: the Rust client renews its credential in time, again and again. The application notices nothing and
/// misses nothing.
#[cfg(feature = "client")]
#[tokio::test]
async fn the_rust_client_renews_its_credential_unnoticed_by_the_application() {
    use exosphere::client::{Client, Event};
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    let (_place, node) = start("renewal").await;
    let shown = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&shown);
    let builder = Client::builder([format!("ws://{}{ROOM}", serve(&node))]);
    let builder = builder.header_with("Authorization", move || {
        counted.fetch_add(1, Ordering::Relaxed);
        token(RENEWED_LIFE)
    });
    let mut client = builder.connect().await.unwrap();
    let mut number = 0;
    while shown.load(Ordering::Relaxed) < 3 {
        node.topic(ROOM).unwrap().publish(number.to_string()).await.unwrap();
        match within(TIMEOUT, "the message arrives", client.next()).await {
            Some(Event::Message(received)) => {
                assert_eq!(received.message.as_text(), Some(&*number.to_string()));
            }
            other => panic!("instead of message {number}: {other:?}"),
        }
        number += 1;
        if number == 10 {
            client.renew();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Goal: `exosphere.js` also renews its credential in time and misses nothing, over each of its transports.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn exosphere_js_renews_its_credential_over_every_transport() {
    let (_place, node) = start("renewals").await;
    let url = format!("http://{}{ROOM}", serve(&node));
    let life = SCRIPT_LIFE.as_millis().to_string();
    let driver = support::node_js(&["drivers/script/credential-renewal.mjs", &url, &life]).status();
    assert!(driver.await.unwrap().success(), "see the driver's output");
}

/// Goal: a client that cannot renew its credential is disconnected in time, with a code after which clients
/// come back. With a new credential it gets what it missed.
#[tokio::test]
async fn a_client_disconnected_at_credential_expiry_resumes_with_a_new_credential() {
    let (_place, node) = start("expiry").await;
    let http = serve(&node);
    let ways = ["X-Atmosphere-Transport=sse", "X-Atmosphere-Transport=streaming"].map(|how| {
        spawn(async move {
            let target = format!("{ROOM}?{how}&token={}", token(LIFE));
            let mut stream = Stream::open(http, &target, &[]).await;
            stream.rest().await;
            (how, stream.id())
        })
    });
    let bare = Client::bare(http, &format!("/bare?token={}", token(LIFE))).await;
    let socket = Client::resume(http, ROOM, &format!("0&token={}", token(LIFE))).await;
    let id = socket.id.clone();
    assert_eq!(socket.closed().await, 1001);
    assert_eq!(bare.closed().await, 1001);
    let mut ended = Vec::new();
    for way in ways {
        ended.push(within(TIMEOUT, "the stream ends", way).await.unwrap());
    }

    node.topic(ROOM).unwrap().publish("missed").await.unwrap();
    let refused = get(http, &format!("{ROOM}?X-Atmosphere-Transport=sse&token=1")).await;
    assert_eq!(refused.status, 401);
    assert!(refused.body.contains("expired"), "{refused:?}");
    let mut socket = Client::resume(http, ROOM, &format!("{id}&token={}", token(LIFE))).await;
    assert_eq!(socket.text().await, "missed");
    assert_eq!(socket.id, id);
    for (how, id) in ended {
        let target = format!("{ROOM}?{how}&token={}&X-Atmosphere-tracking-id={id}", token(LIFE));
        let mut stream = Stream::open(http, &target, &[]).await;
        assert_eq!(stream.id(), id);
        assert!(stream.rest().await.contains("missed"), "{how}");
    }
}

#[tokio::test]
async fn a_long_poll_that_waits_ends_with_its_credential() {
    let (_place, node) = start("poll-expiry").await;
    let http = serve(&node);
    let polls = format!(
        "{ROOM}?X-Atmosphere-Transport=long-polling&X-atmo-protocol=true&X-Atmosphere-Framework=5.0.45"
    );
    let mut first = Stream::open(
        http,
        &format!("{polls}&X-Atmosphere-tracking-id=0&token={}", token(TIMEOUT)),
        &[],
    )
    .await;
    first.rest().await;
    let target = format!("{polls}&X-Atmosphere-tracking-id={}&token={}", first.id(), token(LIFE));
    // Otherwise the poll would wait for a minute.
    within(TIMEOUT / 2, "the poll ends", get(http, &target)).await;
}
