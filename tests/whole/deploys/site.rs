//! The application that is deployed, and how a supervisor and clients reach its nodes.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use exosphere::{Builder, History, Limits, Node, Principal, client::Client, live::App};
use http::{Request, StatusCode, request::Parts};
use http_body_util::{BodyExt, Empty};
use hyper::{server::conn::http1, service::Service};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{DuplexStream, copy_bidirectional, duplex},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{Cluster, Machine, addr},
    spawn,
};

/// Up to three machines run, and one more during a deploy.
pub(super) const MACHINES: usize = 4;

/// How long the topics below `/brief` keep a message, and how long a session waits for its client.
pub(super) const BRIEF: Duration = Duration::from_secs(10);
pub(super) const SESSION_KEPT: Duration = Duration::from_secs(20);

/// Starts a node that knows the addresses of the running ones.
pub(super) async fn start(cluster: &Cluster, machine: usize, forget_dead_after: Duration) {
    start_with(cluster, machine, cluster.running(), 1, forget_dead_after).await;
}

/// Starts a node that knows the addresses of `seeds`, whether they run or not.
pub(super) async fn start_with(
    cluster: &Cluster,
    machine: usize,
    seeds: Vec<usize>,
    min_nodes: usize,
    forget_dead_after: Duration,
) {
    let configure = |mut builder: Builder| {
        for other in seeds {
            builder = builder.seed(addr(other).to_string());
        }
        let mut limits = Limits::default();
        limits.session_kept = SESSION_KEPT;
        let history = History { messages: 1_000, ..History::default() };
        let user =
            |request: Parts| Principal::new(request.headers.get("user")?.to_str().ok()?).ok();
        builder
            .limits(limits)
            .min_nodes(min_nodes)
            .forget_dead_after(forget_dead_after)
            .authenticate(move |request| std::future::ready(Ok(user(request))))
            .authorize("*", async |_| Ok(()))
            .history("/kept/*", history)
            .history("/brief/*", History { kept_for: BRIEF, ..history })
            .mount(App::new().at("/app").inbox(history)) // `/live` stays a room that publishes pushes.
    };
    cluster.try_start(machine, configure).await.unwrap();
}

pub(crate) async fn get(node: &Node, target: &str) -> (StatusCode, String) {
    // The route of the simulated nodes matches `/healthz`.
    let request = if target == "/healthz" { Request::options("/") } else { Request::get(target) };
    let request = request.header("host", "localhost").body(Empty::<Bytes>::new());
    let (head, body) = node.service().call(request.unwrap()).await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status, String::from_utf8_lossy(&body).into_owned())
}

pub(super) async fn until_ready(node: &Node) {
    for _ in 0..6_000 {
        if get(node, "/healthz").await.0 == 200 {
            return;
        }
        sleep(Duration::from_millis(50)).await;
    }
    panic!("\nbroken: ready: a node is never ready: {:?}", get(node, "/healthz").await);
}

/// Connects a client that tries all machines, ready or not. Its uplink is down while `uplink` returns a cancelled token.
pub(super) async fn connect(
    cluster: &Arc<Cluster>,
    number: usize,
    uplink: impl Fn() -> CancellationToken + Send + Sync + 'static,
) -> Client {
    connect_to(cluster, number, (0..MACHINES).map(|at| (number + at) % MACHINES), uplink).await
}

/// Does the same for a client that can reach only these machines.
pub(super) async fn connect_to(
    cluster: &Arc<Cluster>,
    number: usize,
    machines: impl IntoIterator<Item = usize>,
    uplink: impl Fn() -> CancellationToken + Send + Sync + 'static,
) -> Client {
    let urls = machines.into_iter().map(|machine| format!("ws://127.0.0.1:{}/live", 1 + machine));
    let cluster = Arc::clone(cluster);
    let dial = move |port: u16| match cluster.machine(usize::from(port) - 1) {
        Some(machine) if !uplink().is_cancelled() => Ok(serve(machine, uplink())),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    };
    Client::builder(urls)
        .header("user", number.to_string())
        .dial_with(dial)
        .connect()
        .await
        .unwrap()
}

pub(crate) fn serve(Machine { node, dead, .. }: Machine, cut: CancellationToken) -> DuplexStream {
    let (device, mut near) = duplex(16 << 10);
    let (mut far, served) = duplex(16 << 10);
    let serving = http1::Builder::new().serve_connection(TokioIo::new(served), node.service());
    spawn(async move { _ = serving.with_upgrades().await });
    spawn(async move {
        tokio::select! {
            biased;
            () = dead.cancelled() => {}
            () = cut.cancelled() => {}
            _ = copy_bidirectional(&mut near, &mut far) => {}
        }
    });
    device
}
