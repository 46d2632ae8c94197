//! An application that contains a node, served under the limits of that node.

use std::{
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use crate::support::{
    Client, Place, TIMEOUT, get, post, publish, request, reserved_addr, spawn, within,
};
use axum::{
    Router,
    routing::{get as on_get, post as on_post},
};
use bytes::Bytes;
use exosphere::{Limits, Node, ServeError};
use tokio::{io::AsyncReadExt, net::TcpStream, task::JoinHandle};

/// Starts a node with this connection limit and an idle timeout of five seconds. The application that embeds
/// the node has a page and an echo route.
async fn start(
    place: &Place,
    connections: usize,
) -> (Node, SocketAddr, JoinHandle<Result<(), ServeError>>) {
    let mut limits = Limits::default();
    (limits.connections, limits.idle_connection) = (connections, Duration::from_secs(5));
    let builder = place.node().route("/chat/{room}", publish).limits(limits);
    let node = builder.start().await.unwrap();
    let app = Router::new()
        .route("/page", on_get(async || "a page"))
        .route("/echo", on_post(async |body: Bytes| body))
        .fallback_service(node.service());
    let listener = TcpListener::bind(reserved_addr()).unwrap();
    let (http, served) = (listener.local_addr().unwrap(), node.clone());
    (node, http, spawn(async move { served.listen(listener).unwrap().app(app).await }))
}

#[tokio::test]
async fn an_application_and_its_node_are_served_on_one_socket_until_the_node_ends() {
    let (node, http, served) = start(&Place::new("app"), 100).await;
    let mut client = Client::new(http, "/chat/room").await;
    let page = get(http, "/page").await;
    assert_eq!((page.status, page.body.as_str()), (200, "a page"));
    let long = "long ".repeat(100_000);
    assert_eq!(post(http, "/echo", long.as_bytes()).await.body, long);
    assert_eq!(post(http, "/chat/room", b"posted").await.status, 200);
    assert_eq!(client.text().await, "posted");
    assert_eq!(get(http, "/nothing").await.status, 404);
    node.shutdown().await;
    within(TIMEOUT, "serving ends", served).await.unwrap().unwrap();
    assert!(TcpStream::connect(http).await.is_err());
}

/// Goal: the limits also apply to the application's own routes.
#[tokio::test]
async fn the_limits_of_the_node_apply_to_the_whole_application() {
    let (_node, http, _served) = start(&Place::new("app-limits"), 1).await;
    let long = format!("X-Long: {}", "x".repeat(20_000));
    assert_eq!(request(http, "GET", "/page", &[&long], b"").await.status, 431);
    let foreign = ["Host: evil.example"];
    let rebound = async {
        loop {
            let status = request(http, "POST", "/chat/room", &foreign, b"x").await.status;
            if status != 503 {
                break status;
            }
        }
    };
    assert_eq!(within(TIMEOUT, "a connection is free", rebound).await, 403, "rebound");
    let client = loop {
        // The connections of earlier requests may still be open.
        match Client::try_connect(http, "/chat/room").await {
            Ok(client) => break client,
            Err(_) => continue,
        }
    };
    let refused = get(http, "/page").await;
    assert_eq!((refused.status, refused.header("retry-after")), (503, Some("5")));
    client.cut();
    let again = async { while get(http, "/page").await.status != 200 {} };
    within(TIMEOUT, "a connection is free", again).await;
    let is_let_go = async {
        let mut silent = TcpStream::connect(http).await.unwrap();
        assert!(silent.read_u8().await.is_err());
    };
    within(TIMEOUT, "a silent connection is closed", is_let_go).await;
}
