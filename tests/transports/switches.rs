//! Transports that are switched off, and the clients that fall back.

use std::net::SocketAddr;

use exosphere::{Node, Transport, client::Client, socketio::SocketIo};

use super::socketio::run;
use crate::support::{self, Place, TIMEOUT, get, publish, serve, within};

async fn without(transports: &[Transport]) -> (Node, SocketAddr) {
    let place = Place::new("switches");
    let mut builder = place.node().route("/chat/{room}", publish).socket_io(SocketIo::new());
    for &transport in transports {
        builder = builder.transport(transport, false);
    }
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    (node, http)
}

#[tokio::test]
async fn a_transport_that_is_off_begins_no_session() {
    let (node, http) = without(&Transport::ALL).await;
    for name in ["sse", "streaming", "long-polling", "polling", "jsonp&jsonpTransport=f"] {
        let answer = get(http, &format!("/chat/a?X-Atmosphere-Transport={name}")).await;
        assert_eq!(answer.status, 501, "{name}: {}", answer.body);
    }
    for (path, status) in [
        ("/chat/a", "501"),
        ("/chat/a?X-Exosphere-Postman=probe", "501"),
        ("/socket.io/?EIO=4&transport=websocket", "400"),
    ] {
        let error = support::Client::try_connect(http, path).await.err().unwrap();
        assert!(error.to_string().contains(status), "{path}: {error}");
    }
    assert_eq!(get(http, "/socket.io/?EIO=4&transport=polling").await.status, 400);
    #[cfg(feature = "grpc")]
    {
        let call = http::Request::post("/org.atmosphere.grpc.AtmosphereService/Subscribe")
            .version(http::Version::HTTP_2)
            .header("content-type", "application/grpc")
            .body(String::new());
        let answer = tower_service::Service::call(&mut node.grpc_service(), call.unwrap()).await;
        assert!(answer.unwrap().headers()["grpc-message"].to_str().unwrap().contains("switched"));
    }
    let report = node.report();
    assert!(report.server.transports.is_empty());
    assert_eq!(report.usage.sessions, 0);
}

#[tokio::test]
async fn without_websockets_the_rust_client_polls_and_socket_io_offers_no_upgrade() {
    let (_node, http) = without(&[Transport::WebSocket, Transport::SocketIoWebSocket]).await;
    let client = Client::builder([format!("ws://{http}/chat/a")]).connect().await.unwrap();
    within(TIMEOUT, "the push is acknowledged", client.push("hello")).await.unwrap();
    let greeting = get(http, "/socket.io/?EIO=4&transport=polling").await.body;
    assert!(greeting.contains(r#""upgrades":[]"#), "{greeting}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: other software"]
async fn clients_in_javascript_fall_back() {
    let ((_first, streams), (_second, polls)) = tokio::join!(
        without(&[Transport::WebSocket, Transport::SocketIoPolling]),
        without(&[Transport::WebSocket, Transport::EventStream, Transport::SocketIoWebSocket]),
    );
    run(&[
        "drivers/script/disabled-transports.mjs",
        &format!("http://{streams}"),
        &format!("http://{polls}"),
    ])
    .await;
}
