//! Quirks of browsers, polyfills and proxies: requests that the protocol specifications do not suggest.

use std::net::SocketAddr;

use crate::support::{
    self, Answer, Client, Place, Stream, TIMEOUT, get, post, publish, request, serve, within,
};
use exosphere::{Close, CloseCode, Message, Node, SessionId, WebSocket};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_tungstenite::{
    client_async,
    tungstenite::{self, client::IntoClientRequest},
};

/// A page of this origin may connect.
const ORIGIN: &str = "Origin: https://page.example";

const EVENTS: &str = "Accept: text/event-stream";

/// `hello hello hello hello` and a line feed, as `gzip` writes it.
const GZIP: &[u8] = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\xcb\x48\xcd\xc9\xc9\x57\xc8\x40\
    \x27\xb9\x00\x00\x88\x59\x0b\x18\x00\x00\x00";

async fn echo(socket: WebSocket, _: Message) -> Result<(), Close> {
    let spoken = socket.subprotocol().unwrap_or("nothing").to_owned();
    socket.send(spoken).await?;
    Ok(())
}

async fn start(place: &Place) -> (Node, SocketAddr) {
    let builder = place.node().route("/chat/{room}", publish).websocket("/bare", echo);
    let node = builder.allow_origin("https://page.example").start().await.unwrap();
    let http = serve(&node);
    (node, http)
}

/// Connects like `new WebSocket(url, [...])` in a browser: it fails if the node selects no subprotocol.
async fn offer(
    http: SocketAddr,
    path: &str,
    offered: &str,
) -> Result<Option<String>, tungstenite::Error> {
    let mut asked = format!("ws://{http}{path}").into_client_request()?;
    asked.headers_mut().insert("sec-websocket-protocol", offered.parse().unwrap());
    let stream = TcpStream::connect(http).await.unwrap();
    let (_, answer) = client_async(asked, stream).await?;
    let selected = answer.headers().get("sec-websocket-protocol");
    Ok(selected.map(|name| name.to_str().unwrap().to_owned()))
}

#[tokio::test]
async fn a_websocket_gets_one_of_the_subprotocols_it_offers() {
    let place = Place::new("subprotocols");
    let (_node, http) = start(&place).await;
    for path in ["/chat/a", "/bare"] {
        assert_eq!(offer(http, path, "chat, token").await.unwrap().as_deref(), Some("chat"));
    }
    let builder = place.node().route("/chat/{room}", publish).websocket("/bare", echo);
    let builder = builder.subprotocol("chat.v2").subprotocol("chat.v1");
    let choosy = builder.start().await.unwrap();
    let http = serve(&choosy);
    for path in ["/chat/a", "/bare"] {
        let selected = offer(http, path, "token, chat.v1, chat.v2").await.unwrap();
        assert_eq!(selected.as_deref(), Some("chat.v1"), "the client's first supported one");
        assert!(offer(http, path, "mqtt").await.is_err(), "a browser would fail, too");
    }
    let mut plain = Client::bare(http, "/bare").await;
    plain.send("?").await;
    assert_eq!(plain.text().await, "nothing", "a client that offers none is served");
}

#[tokio::test]
async fn a_preflight_from_an_allowed_origin_gets_what_it_requests() {
    let place = Place::new("preflights");
    let (_node, http) = start(&place).await;
    let asks = [
        "Access-Control-Request-Method: POST",
        "Access-Control-Request-Headers: baggage,content-type,traceparent",
        "Access-Control-Request-Private-Network: true",
    ];
    let ask = |origin| {
        let headers = [&[origin], &asks[..]].concat();
        async move { request(http, "OPTIONS", "/chat/a", &headers, b"").await }
    };
    let allowed = ask(ORIGIN).await;
    assert_eq!(allowed.status, 200);
    assert!(allowed.has("access-control-allow-headers", "baggage,content-type,traceparent"));
    assert!(allowed.has("access-control-allow-private-network", "true"));
    assert_eq!(allowed.header("access-control-allow-origin"), Some("https://page.example"));
    let refused = ask("Origin: https://other.example").await;
    assert_eq!((refused.status, refused.header("access-control-allow-origin")), (403, None));
}

/// Goal: a page that cannot set headers names the last event in the URL of its `EventSource`. An
/// `EventSource` with an id from another server gets all stored messages.
#[tokio::test]
async fn an_event_source_resumes_after_the_event_id_in_its_url() {
    let place = Place::new("last-event");
    let (_node, http) = start(&place).await;
    let mut source = Stream::open(http, "/chat/a", &[EVENTS]).await;
    post(http, "/chat/a", b"one").await;
    let id = source.event().await.unwrap().id.unwrap();
    drop(source);
    for text in ["two", "three"] {
        post(http, "/chat/a", text.as_bytes()).await;
    }
    let target = format!("/chat/a?lastEventId={id}");
    let mut source = Stream::open(http, &target, &[EVENTS]).await;
    assert_eq!(source.event().await.unwrap().data, "two");
    let last = source.event().await.unwrap().id.unwrap();
    post(http, "/chat/a", b"four").await;
    let header = format!("Last-Event-ID: {last}");
    let mut source = Stream::open(http, &target, &[EVENTS, &header]).await;
    assert_eq!(source.event().await.unwrap().data, "four", "the header takes precedence");
    let mut foreign = Stream::open(http, "/chat/a?lastEventId=17", &[EVENTS]).await;
    for text in ["one", "two", "three", "four"] {
        assert_eq!(foreign.event().await.unwrap().data, text);
    }
}

#[tokio::test]
async fn a_poll_resumes_from_an_etag_that_a_proxy_changed_and_a_foreign_etag_is_refused() {
    let place = Place::new("tags");
    let (_node, http) = start(&place).await;
    let target = "/chat/a?X-Atmosphere-Transport=long-polling";
    let poll = |tag: String| async move {
        let header = format!("If-None-Match: {tag}");
        request(http, "GET", target, &[&header], b"").await
    };
    post(http, "/chat/a", b"zero").await;
    let (first, ()) = tokio::join!(get(http, target), async {
        while _node.topic("/chat/a").unwrap().members().is_empty() {
            tokio::task::yield_now().await;
        }
        post(http, "/chat/a", b"one").await;
    });
    assert_eq!(first.body, "one");
    let tag = first.header("etag").unwrap().trim_matches('"').to_owned();
    post(http, "/chat/a", b"two").await;
    for changed in [
        format!("\"{tag}-gzip\""),
        format!("W/\"{tag}-br\""),
        format!("\"{tag}--gzip\""),
        format!("\"other\", \"{tag}\""),
    ] {
        assert_eq!(poll(changed.clone()).await.body, "two", "{changed}");
    }
    for foreign in ["\"17\"", "*"] {
        let refused = poll(foreign.to_owned()).await;
        assert_eq!(refused.status, 400, "{foreign}: {}", refused.body);
    }
}

/// Goal: a browser whose session was closed for good stops reconnecting. If it begins a
/// new session, it is served.
#[tokio::test]
async fn an_event_source_stops_reconnecting_once_its_session_was_closed() {
    let place = Place::new("closed");
    let (node, http) = start(&place).await;
    for (code, is_final) in [(CloseCode::Normal, true), (CloseCode::GoingAway, false)] {
        let mut source = Stream::open(http, "/chat/a", &[EVENTS]).await;
        let session: SessionId = source.id().parse().unwrap();
        node.locate(session).unwrap().close(Close::new(code, "enough"));
        let rest = source.rest().await;
        assert_eq!(rest.contains("id:closed\r\n\r\n"), is_final, "{rest:?}");
    }
    let back = request(http, "GET", "/chat/a", &[EVENTS, "Last-Event-ID: closed"], b"").await;
    assert_eq!((back.status, &*back.body), (204, ""));
    let by_url = request(http, "GET", "/chat/a?lastEventId=closed", &[EVENTS], b"").await;
    assert_eq!(by_url.status, 204);
    assert_eq!(Stream::open(http, "/chat/a", &[EVENTS]).await.status, 200, "a new session");
}

async fn send(http: SocketAddr, headers: &[&str], body: &[u8]) -> Answer {
    request(http, "POST", "/chat/a", headers, body).await
}

#[tokio::test]
async fn a_posted_body_is_decoded_as_its_headers_say_or_refused() {
    let place = Place::new("content");
    let (_node, http) = start(&place).await;
    let mut client = Client::new(http, "/chat/a").await;
    let latin = "Content-Type: text/plain; charset=ISO-8859-1";
    assert_eq!(send(http, &[latin], b"caf\xe9").await.status, 200);
    assert_eq!(client.text().await, "caf\u{e9}");
    assert_eq!(send(http, &["Content-Encoding: gzip"], GZIP).await.status, 200);
    assert_eq!(client.text().await, "hello hello hello hello\n");
    let bytes = "Content-Type: Application/Octet-Stream; x=1";
    assert_eq!(send(http, &[bytes], b"bytes").await.status, 200);
    assert_eq!(client.next().await, support::Received::Binary(b"bytes".to_vec()));
    for (header, status) in [
        ("Content-Type: text/plain; charset=utf-7", 415),
        ("Content-Encoding: br", 415),
        ("Content-Encoding: gzip", 400),
    ] {
        let refused = send(http, &[header], b"text").await;
        assert_eq!(refused.status, status, "{header}: {}", refused.body);
    }
    assert_eq!(send(http, &[], b"last").await.status, 200);
    assert_eq!(client.text().await, "last", "no refused post was published");
}

#[tokio::test]
async fn the_answer_to_an_upgrade_has_the_tracking_id() {
    let place = Place::new("upgrade-id");
    let node = place.node().route("/chat", publish).start().await.unwrap();
    let url = format!("ws://{}/chat", serve(&node));
    let (_socket, answer) = tokio_tungstenite::connect_async(url).await.unwrap();
    let id = answer.headers()["X-Atmosphere-tracking-id"].to_str().unwrap();
    assert!(node.locate(id.parse().unwrap()).is_some());
}

/// The manual promises this size.
#[tokio::test]
async fn a_browser_downloads_less_than_55_kb_for_the_script() {
    let place = Place::new("script-size");
    let (_node, http) = start(&place).await;
    let mut stream = TcpStream::connect(http).await.unwrap();
    let headers = format!("Host: {http}\r\nAccept-Encoding: gzip\r\nConnection: close");
    let asked = format!("GET /exosphere.js HTTP/1.1\r\n{headers}\r\n\r\n");
    stream.write_all(asked.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let bytes = within(TIMEOUT, "the script", stream.read_to_end(&mut response)).await.unwrap();
    println!("the response has {bytes} bytes");
    assert!(response.starts_with(b"HTTP/1.1 200"));
    assert!(bytes < 55_000);
}
