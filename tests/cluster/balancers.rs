//! Responses to load balancers and the browsers behind them: whether a node accepts clients, and how a client
//! continues if it does not.

use std::{fs, net::SocketAddr, sync::Arc, time::Duration};

use crate::support::{
    Client, Place, Stream, TIMEOUT, get, meet, post, publish, request, serve, spawn, within,
};
use exosphere::{Limits, Node, Pace, TlsFiles};
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

/// A pace so slow that the node still drains when the test ends.
const SLOWLY: Pace = Pace::Within(Duration::from_secs(3_600));

/// Sends a text unchanged, and returns everything that the node answers.
async fn raw(http: SocketAddr, text: &str) -> String {
    let mut stream = TcpStream::connect(http).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut answer = String::new();
    within(TIMEOUT, "an answer", stream.read_to_string(&mut answer)).await.unwrap();
    answer
}

/// Starts to drain a node, and returns once the node reports that. Its two clients keep it from finishing.
async fn drain(node: &Node, http: SocketAddr) -> [Client; 2] {
    let clients = [Client::new(http, "/chat/a").await, Client::new(http, "/chat/a").await];
    let draining = node.clone();
    spawn(async move { draining.drain(SLOWLY).await });
    let is_seen = async { while get(http, "/healthz").await.status != 503 {} };
    within(TIMEOUT, "the node drains", is_seen).await;
    clients
}

#[tokio::test]
async fn every_health_check_reports_whether_the_node_accepts_clients() {
    let place = Place::new("health");
    let node = place.node().route("/chat/{room}", publish).start().await.unwrap();
    let http = serve(&node);
    // The first request is what haproxy sends with a plain `option httpchk`.
    let asked = [
        "OPTIONS / HTTP/1.0\r\n\r\n",
        "OPTIONS * HTTP/1.1\r\nHost: a.localhost\r\nConnection: close\r\n\r\n",
        "GET /healthz HTTP/1.0\r\n\r\n",
        "HEAD /healthz HTTP/1.0\r\n\r\n",
        "GET /healthz HTTP/1.1\r\nHost: any.example\r\nConnection: close\r\n\r\n",
    ];
    for asked in asked {
        let answer = raw(http, asked).await;
        assert!(answer.contains(" 200 OK\r\n"), "{asked}{answer}");
        assert_eq!(answer.ends_with("\r\n\r\nok\n"), !asked.starts_with("HEAD"), "{answer}");
    }
    assert_eq!(post(http, "/healthz", b"").await.status, 404);
    assert!(!node.cluster().is_stopping());
    let _clients = drain(&node, http).await;
    assert!(node.cluster().is_stopping());
    for asked in asked {
        let answer = raw(http, asked).await;
        assert!(answer.contains(" 503 Service Unavailable\r\n"), "{asked}{answer}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_route_of_the_application_replaces_the_health_check() {
    let place = Place::new("own-health");
    let node = place.node().route("/{page}", publish).start().await.unwrap();
    let http = serve(&node);
    let answer = get(http, "/healthz").await;
    assert_eq!((answer.status, answer.body.as_str()), (200, ""), "the application's route answers");
    assert_eq!(post(http, "/healthz", b"x").await.status, 200);
}

#[tokio::test]
async fn a_head_request_gets_the_get_response_without_its_body() {
    let place = Place::new("head");
    let node = place.node().route("/chat/{room}", publish).start().await.unwrap();
    let http = serve(&node);
    for path in ["/exosphere.js", "/exosphere.mjs", "/healthz", "/chat/a", "/nothing"] {
        let (get, head) = (get(http, path).await, request(http, "HEAD", path, &[], b"").await);
        assert_eq!((head.status, head.body.as_str()), (get.status, ""), "{path}");
        for name in ["content-type", "etag"] {
            assert_eq!(head.header(name), get.header(name), "{path}");
        }
        if !get.body.is_empty() {
            assert_eq!(head.header("content-length"), Some(&*get.body.len().to_string()), "{path}");
        }
    }
}

#[tokio::test]
async fn a_cached_script_is_not_sent_again_though_a_proxy_changed_its_etag() {
    let place = Place::new("etag");
    let node = place.node().start().await.unwrap();
    let http = serve(&node);
    let first = get(http, "/exosphere.js").await;
    let tag = first.header("etag").unwrap().trim_matches('"').to_owned();
    for known in [format!("W/\"{tag}\""), format!("\"x\", \"{tag}-gzip\""), "*".to_owned()] {
        let known = format!("If-None-Match: {known}");
        let again = request(http, "GET", "/exosphere.js", &[&known], b"").await;
        assert_eq!((again.status, again.body.as_str()), (304, ""), "{known}");
    }
}

/// Goal: a browser does not give up an event stream that a draining node refuses, and misses nothing.
///
/// Method: the client of a session asks the draining node, and then the other one. The draining node must
/// send a response after which an `EventSource` reconnects, and must not change the session.
#[tokio::test]
async fn an_event_stream_refused_by_a_draining_node_reconnects_to_another() {
    let place = Place::new("events-later");
    let start = || place.node().route("/chat/{room}", publish).start();
    let (leaving, staying) = (start().await.unwrap(), start().await.unwrap());
    meet([&leaving, &staying]).await;
    let (http, other) = (serve(&leaving), serve(&staying));
    let accept = ["Accept: text/event-stream"];
    let mut stream = Stream::open(other, "/chat/a", &accept).await;
    let path = format!("/chat/a?X-Atmosphere-tracking-id={}", stream.id());
    assert_eq!(post(other, "/chat/a", b"first").await.status, 200);
    let event = stream.event().await.unwrap();
    let last = format!("Last-Event-ID: {}", event.id.unwrap());
    drop(stream);
    let _clients = drain(&leaving, http).await;
    assert_eq!(post(http, "/chat/a", b"missed").await.status, 200, "posts are still handled");

    for path in [path.as_str(), "/chat/a"] {
        let mut refused = Stream::open(http, path, &[accept[0], &last]).await;
        assert_eq!(refused.status, 200);
        assert_eq!(refused.header("content-type"), Some("text/event-stream;charset=utf-8"));
        assert_eq!(refused.header("x-atmosphere-tracking-id"), None, "no session begins there");
        assert!(refused.rest().await.ends_with("\r\nretry:1000\r\n\r\n"));
    }
    let polled = get(http, "/chat/a?X-Atmosphere-Transport=long-polling").await;
    assert_eq!((polled.status, polled.header("retry-after")), (503, Some("1")));
    let mut stream = Stream::open(other, &path, &[accept[0], &last]).await;
    assert!(path.ends_with(&stream.id()));
    assert_eq!(stream.event().await.unwrap().data, "missed");
    leaving.shutdown().await;
}

#[tokio::test]
async fn an_event_stream_beyond_a_session_or_connection_limit_gets_a_retry_delay() {
    let place = Place::new("events-full");
    let builder = place.node().route("/chat/{room}", publish);
    let node =
        builder.limits(crate::support::limits(|limits| limits.sessions = 1)).start().await.unwrap();
    let http = serve(&node);
    let client = Client::new(http, "/chat/a").await;
    let accept = ["Accept: text/event-stream"];
    let mut refused = Stream::open(http, "/chat/a", &accept).await;
    assert_eq!(refused.status, 200);
    assert!(refused.rest().await.ends_with("\r\nretry:5000\r\n\r\n"));
    let mut limits = Limits::default();
    limits.connections = 1;
    node.set_limits(limits).unwrap();
    let mut refused = Stream::open(http, "/chat/a", &accept).await;
    assert_eq!(refused.status, 200, "the limit of connections is reached");
    assert!(refused.rest().await.ends_with("\r\nretry:5000\r\n\r\n"));
    client.close().await;
}

#[tokio::test]
async fn idle_connections_are_closed_after_the_configured_time() {
    let place = Place::new("idle");
    let mut limits = Limits::default();
    limits.idle_connection = Duration::from_secs(1);
    let builder = place.node().route("/chat/{room}", publish).limits(limits);
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    for asked in ["", "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"] {
        let answer = raw(http, asked).await;
        assert_eq!(answer.contains("200 OK"), !asked.is_empty());
    }
}

/// Goal: a TLS client beyond the limit gets a response rather than a failed handshake.
#[tokio::test]
async fn a_tls_connection_beyond_the_limit_gets_a_503() {
    let place = Place::new("full-tls");
    let builder = place.node().route("/chat/{room}", publish);
    let node = builder
        .limits(crate::support::limits(|limits| limits.connections = 0))
        .start()
        .await
        .unwrap();
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (key, certificate) = (place.dir().join("key.pem"), place.dir().join("cert.pem"));
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    fs::write(&certificate, made.cert.pem()).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let http = listener.local_addr().unwrap();
    let files = TlsFiles::new(certificate, key);
    spawn(async move { node.listen(listener).unwrap().tls(files).await.unwrap() });

    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "nodes use this provider")]
    let provider = rustls::crypto::ring::default_provider();
    let config = ClientConfig::builder_with_provider(Arc::new(provider));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let name = ServerName::try_from("localhost").unwrap();
    let exchange = async {
        let stream = TcpStream::connect(http).await.unwrap();
        let mut stream = TlsConnector::from(config).connect(name, stream).await.unwrap();
        let asked = "POST /chat/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi";
        stream.write_all(asked.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    };
    let answer = within(TIMEOUT, "an answer", exchange).await;
    assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("retry-after: 5"), "{answer}");
}

/// Goal: the page of a node that stops just after its start may connect to another node on this machine.
///
/// Method: the node listens and drains between two rounds of gossip, so its URL arrives with its goodbye.
#[tokio::test]
async fn a_node_admits_the_page_of_a_peer_that_stopped_just_after_its_start() {
    let place = Place::new("brief");
    let lasting = place.node().route("/chat", publish).start().await.unwrap();
    let http = serve(&lasting);
    let brief = place.node().start().await.unwrap();
    meet([&lasting, &brief]).await;
    let page = serve(&brief);
    get(page, "/").await;
    brief.drain(Pace::default()).await;

    let origin = format!("Origin: http://{page}");
    within(TIMEOUT, "the other node lets the page in", async {
        while request(http, "OPTIONS", "/chat", &[&origin], b"").await.status != 200 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}
