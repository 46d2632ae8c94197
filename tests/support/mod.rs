//! Shared parts of the tests that use real processes and real sockets.
//!
//! Every test has its own [`Place`]: a cluster name and a directory for the secret. So nodes of different
//! tests never join each other, and no other node on this machine joins them.

#![allow(dead_code, reason = "each test uses its part of this")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod broker;
mod chat;
mod client;
mod examples;
mod handlers;
#[cfg(target_os = "linux")]
mod hosts;
mod http;
mod log;
mod ports;
mod relay;
mod sequence;
mod stock;
mod stream;
mod tier;
#[cfg(feature = "control")]
mod tower;

use std::{
    future::Future,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

#[cfg(target_os = "linux")]
#[allow(unused_imports, reason = "each test uses its part of this")]
pub(crate) use hosts::{Hosts, Switch};
#[allow(unused_imports, reason = "each test uses its part of this")]
pub(crate) use {
    broker::Broker,
    chat::{Chat, Mark, Stamp},
    client::{Client, Publisher, RawSocket, Received, frame},
    examples::{example, profile_folder, program},
    handlers::{publish, shout, signed},
    http::{Answer, get, post, request},
    log::Log,
    ports::{reserve, reserved_addr},
    relay::Relay,
    sequence::Sequence,
    stock::{
        chromium, firefox, installed, java_socket_io, kosoku, missing, nats_server, node_js,
        python_with_socket_io, require_packages, require_program, schemathesis, socket_io_source,
    },
    stream::{Event, Stream},
    tier::seeds,
};

#[cfg(feature = "control")]
#[allow(unused_imports, reason = "each test uses its part of this")]
pub(crate) use tower::{Tower, encoded};

/// Timeout for everything that normally takes almost no time.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster for one test only.
pub(crate) struct Place {
    dir: tempfile::TempDir,
    cluster: String,
}

impl Place {
    pub(crate) fn new(name: &str) -> Self {
        static PLACES: AtomicU32 = AtomicU32::new(0);
        let place = PLACES.fetch_add(1, Ordering::Relaxed);
        let cluster = format!("test-{name}-{}-{place}", std::process::id());
        Self { dir: tempfile::tempdir().unwrap(), cluster }
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the cluster's secret.
    pub(crate) fn secret(&self) -> PathBuf {
        self.dir.path().join("secret")
    }

    /// Returns the builder of a node in this process that joins the cluster. Its links outlast a machine that stands still.
    pub(crate) fn node(&self) -> exosphere::Builder {
        let builder = exosphere::Node::builder(self.cluster()).secret_file(self.secret());
        builder.memory_only().link_timeout(Duration::from_secs(5))
    }
}

/// Returns the top level of the repository, whichever package the test belongs to.
pub(crate) fn repository() -> &'static Path {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("tests/support").is_dir()).unwrap()
}

/// Writes a file for its owner alone, as a secret needs it.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) {
    let mut options = std::fs::OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create_new(true).open(path).unwrap();
    std::io::Write::write_all(&mut file, bytes).unwrap();
}

/// Returns the default limits, with a change.
pub(crate) fn limits(change: impl FnOnce(&mut exosphere::Limits)) -> exosphere::Limits {
    let mut limits = exosphere::Limits::default();
    change(&mut limits);
    limits
}

/// Serves a node of this process on a free port.
pub(crate) fn serve(node: &exosphere::Node) -> std::net::SocketAddr {
    let listener = std::net::TcpListener::bind(reserved_addr()).unwrap();
    let addr = listener.local_addr().unwrap();
    let node = node.clone();
    spawn(async move { node.listen(listener).unwrap().await.unwrap() });
    addr
}

/// Waits until a node sees this many nodes, including itself.
pub(crate) async fn sees(node: &exosphere::Node, count: usize) {
    let mut members = node.members();
    let seen = async {
        while members.current().members().len() != count {
            members.changed().await.expect("the node is running");
        }
    };
    let what = format!("{node:?} sees {count} nodes; it sees {}", node.members().current());
    within(TIMEOUT, &what, seen).await;
}

/// Waits until all nodes have links to each other. One node may see another before that one sees it.
pub(crate) async fn meet<const N: usize>(nodes: [&exosphere::Node; N]) {
    for node in nodes {
        sees(node, N).await;
        let others = nodes.map(exosphere::Node::id).into_iter().filter(|&other| other != node.id());
        for other in others {
            until("the nodes are linked", || node.look(|core| core.is_linked(other))).await;
        }
    }
}

/// Waits until all nodes know a session, and name the same owner. A node waits only briefly for the news of a
/// session whose client arrives first.
pub(crate) async fn agree_on_owner(nodes: &[exosphere::Node], session: &str) {
    let id: exosphere::SessionId = session.parse().unwrap();
    let owner = |node: &exosphere::Node| {
        node.look(|core| core.replica().session(id).map(|session| session.claim.node))
    };
    until("the nodes agree on the session's owner", || {
        let first = owner(&nodes[0]);
        first.is_some() && nodes.iter().all(|node| owner(node) == first)
    })
    .await;
}

/// Waits for something, and panics after a timeout.
pub(crate) async fn within<T>(
    timeout: Duration,
    what: &str,
    happens: impl Future<Output = T>,
) -> T {
    match tokio::time::timeout(timeout, happens).await {
        Ok(it) => it,
        Err(_) => panic!("not within {timeout:?}: {what}"),
    }
}

/// Waits until a condition is true, by checking it again and again.
pub(crate) async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    within(TIMEOUT, what, async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Starts a task of the test.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    tokio::spawn(task)
}

/// Gives a client's push its place in the order now, and lets a task wait for its result.
pub(crate) fn begin<T: Send + 'static>(
    push: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> {
    // Out of its budget, tokio would let a later push take the place.
    let mut push = Box::pin(tokio::task::unconstrained(push));
    let early = futures_util::FutureExt::now_or_never(&mut push);
    let task = spawn(async move {
        match early {
            Some(result) => result,
            None => push.await,
        }
    });
    async { task.await.unwrap() }
}

/// Returns the time, for measurements.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
pub(crate) fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// Returns the number of repetitions: the variable `ROUNDS`, or `default`.
pub(crate) fn rounds(default: usize) -> usize {
    std::env::var("ROUNDS").map_or(default, |rounds| rounds.parse().unwrap())
}

/// Returns a time limit. It is doubled if `CI` is set, because those machines are shared.
///
/// End the name of a test that asserts a tight limit with `_in_time`. `tests/all.sh` then runs it alone.
pub(crate) fn limit(limit: Duration) -> Duration {
    if is_ci() { limit * 2 } else { limit }
}

fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|ci| !ci.is_empty())
}
