//! What a client can find out about an address without a session: whether a ready node of its cluster is there.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use exosphere::{Builder, Node};
use http::{Response, request::Parts};
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::support::{Client, Place, Stream, TIMEOUT, get, post, publish, serve, spawn, within};

const PROBE: &str = "/chat?X-Exosphere-Postman=probe";
const CONNECT: &str = "/chat?X-Exosphere-Postman=1&X-Exosphere-Cluster=example.test";

async fn start(builder: Builder) -> (Node, SocketAddr) {
    let node = builder.route("/chat", publish).start().await.unwrap();
    let http = serve(&node);
    (node, http)
}

async fn probe(http: SocketAddr) -> Value {
    let answer = get(http, PROBE).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    serde_json::from_str(&answer.body).unwrap()
}

async fn hello(http: SocketAddr, query: &str) -> Value {
    let mut client = Client::bare(http, &format!("{CONNECT}{query}")).await;
    serde_json::from_str(&client.text().await).unwrap()
}

#[tokio::test]
async fn a_node_of_another_cluster_refuses_a_client_before_authenticate() {
    let places = [Place::new("own-cluster"), Place::new("other-cluster")];
    let (_own, own) = start(places[0].node()).await;
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&asked);
    let (_other, other) = start(places[1].node().authenticate(move |_: Parts| {
        counted.fetch_add(1, Ordering::Relaxed);
        async { Ok::<_, Response<Bytes>>(None) }
    }))
    .await;
    let id = hello(own, "").await["cluster"]["id"].as_str().unwrap().to_owned();
    assert_eq!(probe(own).await["cluster"], id);
    assert_ne!(probe(other).await["cluster"], id);

    let named = format!("&X-Exosphere-Cluster-Id=unknown.{id}");
    assert_eq!(hello(own, &named).await["hello"], 1);
    for target in [PROBE, CONNECT, "/chat?X-Atmosphere-Transport=long-polling"] {
        let target = format!("{target}{named}");
        assert_eq!(get(other, &target).await.status, 421, "{target}");
        assert_eq!(post(other, &target, b"x").await.status, 421, "{target}");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_probe_shows_that_a_request_waits_for_authenticate_but_not_that_a_poll_is_parked() {
    let place = Place::new("busy");
    let may = Arc::new(Semaphore::new(1));
    let held = Arc::clone(&may);
    let (_node, http) = start(place.node().authenticate(move |_: Parts| {
        let held = Arc::clone(&held);
        async move {
            held.acquire().await.unwrap().forget();
            Ok::<_, Response<Bytes>>(None)
        }
    }))
    .await;
    let _poll = spawn(async move { get(http, "/chat?X-Atmosphere-Transport=long-polling").await });
    crate::support::until("the poll has passed", || may.available_permits() == 0).await;
    let connecting = spawn(async move { hello(http, "").await });
    within(TIMEOUT, "the node is busy", async { while probe(http).await["busy"] == false {} })
        .await;
    may.add_permits(1);
    connecting.await.unwrap();
    assert_eq!(probe(http).await["busy"], false);
}

#[tokio::test]
async fn a_node_that_is_not_ready_answers_a_probe_with_503() {
    let place = Place::new("unready-probe");
    let (_node, http) = start(place.node().min_nodes(2)).await;
    assert_eq!(get(http, PROBE).await.status, 503);
}

#[tokio::test]
async fn only_a_probe_through_a_proxy_keeps_its_connection() {
    let place = Place::new("probe-connection");
    let (_node, http) = start(place.node()).await;
    let direct = Stream::open(http, PROBE, &[]).await;
    assert_eq!(direct.header("connection"), Some("close"));
    assert!(direct.header("cache-control").unwrap().contains("no-store"));
    let proxied = Stream::open(http, PROBE, &["X-Forwarded-For: 192.0.2.1"]).await;
    assert_eq!(proxied.header("connection"), None);
}

#[tokio::test]
async fn the_hello_says_whether_a_cookie_binds_the_session() {
    let place = Place::new("bound");
    let (_node, http) = start(place.node().browser_cookies(true)).await;
    let events = "Accept: text/event-stream";
    let mut first = Stream::open(http, CONNECT, &[events]).await;
    assert!(!first.event().await.unwrap().data.contains("bound"));
    let cookie = first.header("set-cookie").unwrap().split(';').next().unwrap();
    let mut second = Stream::open(http, CONNECT, &[events, &format!("Cookie: {cookie}")]).await;
    assert!(second.event().await.unwrap().data.contains(r#""bound":true"#));
}
