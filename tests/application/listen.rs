//! A server that listens for the clients of a node, on an address or on a socket, until a signal.

use std::{future::IntoFuture, net::SocketAddr, sync::Arc, time::Duration};

use crate::support::{
    Client, Place, Received, TIMEOUT, meet, post, publish, request, reserved_addr, sees, spawn,
    until, within,
};
use axum::{Router, routing::any};
use exosphere::{Node, NodeServer, Pace, ServeError};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{Barrier, oneshot},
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

#[tokio::test]
async fn the_health_check_is_true_below_a_prefix_unless_the_application_has_its_own() {
    let node = Place::new("nested").node().min_nodes(2).start().await.unwrap();
    let nested = Router::new().nest_service("/realtime", node.service());
    let with_page = nested.clone().fallback(async || axum::response::Html("<p>a page</p>"));
    let with_own = with_page.clone().route("/healthz", any(async || "my own"));
    for (app, expected) in [(nested, 503), (with_page, 503), (with_own, 200)] {
        let server = node.listen("127.0.0.1:0").unwrap().app(app);
        let addr = server.local_addr();
        spawn(server.into_future());
        for _ in 0..2 {
            assert_eq!(request(addr, "GET", "/healthz", &[], b"").await.status, expected);
        }
        assert_eq!(request(addr, "GET", "/livez", &[], b"").await.status, 200);
    }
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

/// More than the buffers of a connection hold.
const FILE_BYTES: usize = 32 << 20;

/// Serves these routes, `/file` and the node.
fn serve_routes(node: &Node, routes: Router) -> SocketAddr {
    let routes = routes.route("/file", any(async || vec![0_u8; FILE_BYTES]));
    let server = node.listen(reserved_addr()).unwrap().app(routes.fallback_service(node.service()));
    let addr = server.local_addr();
    spawn(server.into_future());
    addr
}

async fn begin_download(addr: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(b"GET /file HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    stream.read_u8().await.unwrap();
    stream
}

async fn finish_download(mut stream: TcpStream) {
    within(TIMEOUT, "the file", stream.read_exact(&mut vec![0; FILE_BYTES])).await.unwrap();
}

/// Drains a node, and checks its health for longer than an idle node needs to stop.
async fn assert_drains_with_an_open_port(node: Node, addr: SocketAddr) {
    spawn(async move { node.drain(Pace::default()).await });
    let health = async || request(addr, "GET", "/healthz", &[], b"").await.status;
    within(TIMEOUT, "the drain begins", async { while health().await == 200 {} }).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(health().await, 503);
}

/// Goal: a balancer does not take a node for dead, and so does not cut its last requests.
#[tokio::test]
async fn a_draining_node_answers_health_checks_while_a_route_runs() {
    let node = start(&Place::new("slow-route")).await;
    let steps = Arc::new(Barrier::new(2));
    let route_steps = Arc::clone(&steps);
    let slow = async move || {
        route_steps.wait().await;
        route_steps.wait().await;
    };
    let addr = serve_routes(&node, Router::new().route("/slow", any(slow)));
    let deploy = async {
        steps.wait().await;
        assert_drains_with_an_open_port(node, addr).await;
        steps.wait().await;
    };
    assert_eq!(tokio::join!(post(addr, "/slow", b""), deploy).0.status, 200);
}

#[tokio::test]
async fn a_draining_node_answers_health_checks_during_a_download() {
    let node = start(&Place::new("slow-download")).await;
    let addr = serve_routes(&node, Router::new());
    let download = begin_download(addr).await;
    assert_drains_with_an_open_port(node, addr).await;
    finish_download(download).await;
}

/// Starts HAProxy with the shipped settings for clients, before one node. Returns its address once that node is up.
#[cfg(target_os = "linux")]
async fn start_haproxy(node: SocketAddr) -> (SocketAddr, tokio::process::Child) {
    crate::support::require_program("haproxy");
    let proxy = reserved_addr();
    let shipped = include_str!("../../examples/notifications/deploy/haproxy.cfg");
    let for_clients = shipped.find("\ndefaults").unwrap()..shipped.find("server node1").unwrap();
    let config = shipped[for_clients].replace("bind :8080", &format!("bind {proxy}"));
    let config = config.replace("@exosphere-nodes", &format!("@nodes-{}", proxy.port()));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{config}server node1 {node}\n")).unwrap();
    let mut haproxy = tokio::process::Command::new("haproxy");
    let haproxy = haproxy.args(["-db", "-f"]).arg(file.path()).kill_on_drop(true).spawn().unwrap();
    until("haproxy listens", || std::net::TcpStream::connect(proxy).is_ok()).await;
    let health = async || request(proxy, "GET", "/healthz", &[], b"").await.status;
    within(TIMEOUT, "the node is up", async { while health().await != 200 {} }).await;
    (proxy, haproxy)
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn haproxy_lets_a_route_finish_in_a_deploy_in_time() {
    let node = start(&Place::new("haproxy")).await;
    let leaving = node.clone();
    let slow = async move || {
        spawn(async move { leaving.drain(Pace::default()).await });
        tokio::time::sleep(Duration::from_secs(4)).await;
    };
    let addr = serve_routes(&node, Router::new().route("/slow", any(slow)));
    let (proxy, _haproxy) = start_haproxy(addr).await;

    assert_eq!(post(proxy, "/slow", b"").await.status, 200);
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn haproxy_ends_a_request_whose_client_has_given_up() {
    let node = start(&Place::new("haproxy-abort")).await;
    let (begins, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let endless = async move || {
        let (_running, ended) = oneshot::channel::<()>();
        begins.send(ended).unwrap();
        std::future::pending::<()>().await;
    };
    let addr = serve_routes(&node, Router::new().route("/endless", any(endless)));
    let (proxy, _haproxy) = start_haproxy(addr).await;
    let mut client = TcpStream::connect(proxy).await.unwrap();
    client.write_all(b"POST /endless HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let ended = within(TIMEOUT, "the request begins", begun.recv()).await.unwrap();

    drop(client);

    within(TIMEOUT, "the request ends", ended).await.unwrap_err();
}

#[cfg(target_os = "linux")]
mod long {
    use super::*;

    /// Requests a path over HTTP/2, with the largest windows. The client answers no ping.
    async fn get_over_http2(addr: SocketAddr, path: &str) -> TcpStream {
        let frame = |kind: u8, flags: u8, stream: u8, body: &[u8]| {
            [&[0, 0, body.len() as u8, kind, flags, 0, 0, 0, stream], body].concat()
        };
        let head = [b"\x82\x86\x01\x09localhost\x04", &[path.len() as u8][..], path.as_bytes()];
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let settings = frame(4, 0, 0, &[0, 4, 0x7f, 0, 0, 0]);
        let window_update = frame(8, 0, 0, &[0x7f, 0, 0, 0]);
        let headers = frame(1, 5, 1, &head.concat());
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(&[preface, settings, window_update, headers].concat()).await.unwrap();
        stream
    }

    /// Method: clients of both HTTP versions stop reading, for longer than the kernel's timeout on loopback.
    #[tokio::test]
    #[ignore = "full tier: takes 100 s"]
    async fn a_paused_download_goes_on_while_the_nodes_own_clients_time_out() {
        const EVENTS: &str = "/chat/room?X-Atmosphere-Transport=sse";
        let node = start(&Place::new("paused")).await;
        let addr = serve_routes(&node, Router::new());
        let downloads = [begin_download(addr).await, get_over_http2(addr, "/file").await];
        // This connection is the application's at first.
        let mut reused = begin_download(addr).await;
        reused.read_exact(&mut vec![0; FILE_BYTES]).await.unwrap();
        let head = format!("GET {EVENTS} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        reused.write_all(head.as_bytes()).await.unwrap();
        let readers = [reused, get_over_http2(addr, EVENTS).await];
        for _ in 0..100 {
            node.topic("/chat/room").unwrap().publish("x".repeat(500_000)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        tokio::time::sleep(Duration::from_secs(100)).await;

        for download in downloads {
            finish_download(download).await;
        }
        for mut reader in readers {
            let _ = within(TIMEOUT, "its end", reader.read_to_end(&mut Vec::new())).await;
        }
    }
}
