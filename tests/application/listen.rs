//! A server that listens for the clients of a node, on an address or on a socket, until a signal.

use std::{future::IntoFuture, net::SocketAddr};

use crate::support::{
    Client, Place, Received, TIMEOUT, meet, publish, reserved_addr, sees, spawn, until, within,
};
use exosphere::{Node, NodeServer, ServeError};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::oneshot,
};

async fn start(place: &Place) -> Node {
    place.node().route("/chat/{room}", publish).start().await.unwrap()
}

/// Asserts that a server binds its port at once, and answers a request sent before the server is awaited.
async fn serves_an_early_request(server: NodeServer) {
    let addr = server.local_addr();
    assert_ne!(addr.port(), 0);
    let mut early = TcpStream::connect(addr).await.expect("the port is open");
    early.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    tokio::select! {
        served = server => panic!("serving ended before the node: {served:?}"),
        read = within(TIMEOUT, "an answer", early.read_to_string(&mut answer)) => read.unwrap(),
    };
    assert!(answer.contains(" 200 OK\r\n"), "{answer}");
}

#[tokio::test]
async fn a_node_listens_on_addresses_and_on_sockets_of_std_and_of_tokio() {
    let node = start(&Place::new("listen")).await;
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    serves_an_early_request(node.listen("127.0.0.1:0").unwrap()).await;
    serves_an_early_request(node.listen(any).unwrap()).await;
    let socket = std::net::TcpListener::bind(any).unwrap();
    let addr = socket.local_addr().unwrap();
    let server = node.listen(socket).unwrap();
    assert_eq!(server.local_addr(), addr);
    serves_an_early_request(server).await;
    let socket = tokio::net::TcpListener::bind(any).await.unwrap();
    let addr = socket.local_addr().unwrap();
    let server = node.listen(socket).unwrap();
    assert_eq!(server.local_addr(), addr);
    let taken = node.listen(addr).unwrap_err();
    assert!(matches!(taken, ServeError::Bind(_)), "{taken:?}");
    assert!(taken.to_string().contains(&addr.to_string()), "{taken}");
    serves_an_early_request(server).await;
}

/// Goal: many clients can connect at once, also to a socket that the application has opened.
///
/// Method: before the node accepts any client, more connect than fit in the standard library's backlog.
#[tokio::test]
async fn an_applications_listener_gets_a_backlog_for_hundreds_of_clients() {
    let node = start(&Place::new("backlog")).await;
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = node.listen(socket).unwrap();
    let mut clients = Vec::new();
    for _ in 0..300 {
        let connecting = TcpStream::connect(server.local_addr());
        clients.push(within(TIMEOUT, "room in the backlog", connecting).await.unwrap());
    }
    serves_an_early_request(server).await;
}

#[tokio::test]
async fn a_signal_drains_the_node_and_ends_its_server() {
    let place = Place::new("signal");
    let leaving = start(&place).await;
    let elsewhere = place.node().route("/chat/{room}", publish).public_url("https://b.example");
    let staying = elsewhere.start().await.unwrap();
    meet([&leaving, &staying]).await;
    until("the other node's URL is known", || {
        leaving.members().current().members().iter().all(|member| member.has_told())
    })
    .await;
    let (signal, signalled) = oneshot::channel::<()>();
    let server = leaving.listen(reserved_addr()).unwrap().shutdown_on(signalled);
    let http = server.local_addr();
    let served = spawn(server.into_future());
    let mut client = Client::new(http, "/chat/room").await;
    client.send("before").await;
    assert_eq!(client.text().await, "before");

    signal.send(()).unwrap();
    let told = Received::Closed(1001, "go to https://b.example".to_owned());
    assert_eq!(client.next().await, told);
    while client.next().await != Received::Gone {}
    within(TIMEOUT, "serving ends", served).await.unwrap().unwrap();
    assert!(TcpStream::connect(http).await.is_err());
    sees(&staying, 1).await;
    within(TIMEOUT, "the node has ended", leaving.ended()).await.unwrap();
}

/// Goal: a test that names a port in advance keeps it until its server starts, and after that has ended.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_reserved_port_stays_taken_while_no_server_listens() {
    let node = start(&Place::new("reserved")).await;
    let addr = reserved_addr();
    let is_taken = || crate::support::reserve(addr.port()).is_err();
    assert!(is_taken());
    assert!(TcpStream::connect(addr).await.is_err());
    drop(node.listen(addr).unwrap());
    assert!(is_taken());
}
