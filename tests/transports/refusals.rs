//! Clients report what a proxy refuses, and go on with the rest.

use std::net::SocketAddr;

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};
use exosphere::client::{Client, PushError};

use super::socketio::run;
use crate::support::{Place, TIMEOUT, begin, publish, spawn, within};

/// Acts as a proxy without WebSockets, and with a limit of 16 kB for bodies.
async fn proxy(request: Request, next: Next) -> Response {
    let bytes = request
        .headers()
        .get("content-length")
        .map_or(0, |bytes| bytes.to_str().unwrap().parse().unwrap());
    if request.headers().contains_key("upgrade") {
        StatusCode::BAD_REQUEST.into_response()
    } else if bytes > 16_000 {
        StatusCode::PAYLOAD_TOO_LARGE.into_response()
    } else if request.method() == Method::POST
        && request.uri().query().is_some_and(|query| query.contains("refuse"))
    {
        StatusCode::FORBIDDEN.into_response()
    } else {
        next.run(request).await
    }
}

async fn start(place: &Place) -> SocketAddr {
    let node = place.node().route("/chat", publish).start().await.unwrap();
    let app = Router::new().fallback_service(node.service()).layer(middleware::from_fn(proxy));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http = listener.local_addr().unwrap();
    spawn(async move { (axum::serve(listener, app).await, node) });
    http
}

#[tokio::test]
async fn the_rust_client_splits_a_post_that_is_too_long_for_a_proxy() {
    let place = Place::new("long-posts");
    let client =
        Client::builder([format!("ws://{}/chat", start(&place).await)]).connect().await.unwrap();
    let mut pushed = Vec::new();
    for bytes in [10_000, 10_000, 20_000, 10_000] {
        pushed.push(begin(client.push("x".repeat(bytes))));
    }
    for (number, pushed) in pushed.into_iter().enumerate() {
        let acknowledged = within(TIMEOUT, "the push is settled", pushed).await;
        assert_eq!(
            matches!(acknowledged, Err(PushError::Refused { .. })),
            number == 2,
            "{acknowledged:?}"
        );
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_script_reports_refused_posts_and_websockets() {
    let place = Place::new("refusals");
    run(&["drivers/script/refused-posts.mjs", &format!("http://{}/chat", start(&place).await)])
        .await;
}
