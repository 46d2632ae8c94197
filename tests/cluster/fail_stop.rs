//! A node stops as a whole when one of its parts fails, so that others take over. Failures in application
//! code, such as handlers and log subscribers, do not stop it.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener, UdpSocket},
    panic::{AssertUnwindSafe, catch_unwind},
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::support::{
    self, Chat, Mark, Place, TIMEOUT, begin, example, get, limit, now, publish, sees, spawn, until,
    within,
};
use exosphere::{
    Builder, Node, Pace, PublishError, Security, ServeError,
    client::{Client, Event},
};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};
#[cfg(unix)]
use tokio::net::unix::pipe;
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    task::JoinHandle,
};
use tracing::subscriber::set_default;

const PATH: &str = "/chat/room";

/// The task that serves a node, and its result.
type Served = JoinHandle<Result<(), ServeError>>;

struct Cluster {
    /// A socket that never answers. Every node has its address as a seed.
    _silent: UdpSocket,
    nodes: Vec<Node>,
    served: Vec<Served>,
    urls: Vec<String>,
}

/// Writes an authority, and a certificate and a key that all nodes can use.
fn certificates(place: &Place) -> Security {
    let write = |name: &str, pem: String| {
        let path = place.dir().join(name);
        std::fs::write(&path, pem).unwrap();
        path
    };
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = write("ca.pem", params.self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(params, key);

    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["exosphere".to_owned()]).unwrap();
    let role = format!("exo://{}/node", place.cluster());
    params.subject_alt_names.push(SanType::URI(role.try_into().unwrap()));
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = write("node.pem", params.signed_by(&key, &issuer).unwrap().pem());
    Security::pki(authority, certificate, write("node.key", key.serialize_pem()))
}

/// Starts a node that also looks for others at `seed`.
async fn start(builder: Builder, seed: &UdpSocket) -> Node {
    let builder = builder.seed(seed.local_addr().unwrap().to_string());
    #[cfg(all(feature = "redis", feature = "socketio"))]
    let builder = {
        // No broker can listen on port 0, so the bridge keeps trying.
        let bridge = exosphere::Bridge::redis_stream("redis://127.0.0.1:0", "a").into_topic("/a");
        builder.bridge(bridge).socket_io(exosphere::socketio::SocketIo::new())
    };
    builder.route("/chat/{room}", publish).start().await.unwrap()
}

/// Starts three nodes, of which at least the first has the task `part`.
async fn cluster(place: &Place, part: &str) -> Cluster {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (mut nodes, mut served, mut urls) = (Vec::new(), Vec::new(), Vec::new());
    let security = certificates(place);
    for _ in 0..3 {
        let builder = match (part, nodes.first().map(Node::addr)) {
            ("store", None) => place.node().store(place.dir().join("store")),
            ("certificate", None) => place.node().security(security.clone()),
            ("certificate", Some(first)) => {
                place.node().security(security.clone()).seed(first.to_string())
            }
            _ => place.node(),
        };
        let node = start(builder, &silent).await;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        urls.push(format!("ws://{}{PATH}", listener.local_addr().unwrap()));
        let serving = node.clone();
        served.push(spawn(async move { serving.listen(listener).unwrap().await }));
        nodes.push(node);
    }
    for node in &nodes {
        sees(node, 3).await;
    }
    Cluster { _silent: silent, nodes, served, urls }
}

/// Returns the URLs of all nodes, beginning with that of node `first`.
fn urls(cluster: &Cluster, first: usize) -> Vec<String> {
    let mut urls = cluster.urls.clone();
    urls.rotate_left(first);
    urls
}

/// Pushes numbers until `stop` is set. Returns the acknowledged ones and the client, because the end of its
/// session would drop the pushes that are not handled yet.
fn push(
    client: Client,
    publisher: usize,
    stop: &Arc<AtomicBool>,
) -> JoinHandle<(BTreeSet<String>, Client)> {
    let stop = Arc::clone(stop);
    spawn(async move {
        let (mut pushed, mut acknowledged) = (Vec::new(), BTreeSet::new());
        while !stop.load(Ordering::Acquire) {
            let text = format!("{publisher} {}", pushed.len());
            pushed.push((begin(client.push(text.clone())), text));
            tokio::time::sleep(Duration::from_millis(4)).await;
        }
        for (push, text) in pushed {
            if push.await.is_ok() {
                acknowledged.insert(text);
            }
        }
        (acknowledged, client)
    })
}

/// The messages that a client got, each of them once.
#[derive(Clone, Default)]
struct Got(Arc<std::sync::Mutex<BTreeSet<String>>>);

impl Got {
    fn listen(mut client: Client) -> (Self, JoinHandle<()>) {
        let got = Self::default();
        let has = got.clone();
        let listening = spawn(async move {
            while let Some(event) = client.next().await {
                match event {
                    Event::Message(received) => {
                        let text = received.message.as_text().unwrap().to_owned();
                        assert!(has.0.lock().unwrap().insert(text.clone()), "{text} came again");
                    }
                    Event::Interrupted { .. } | Event::Resumed { .. } | Event::Moved { .. } => {}
                    other => panic!("expected a message, got {other:?}"),
                }
            }
        });
        (got, listening)
    }

    fn len(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn has(&self, all: &BTreeSet<String>) -> bool {
        self.0.lock().unwrap().is_superset(all)
    }
}

/// Breaks a part of the first of three nodes under load, and checks what the other nodes and the clients see.
async fn breaks(part: &str) {
    let place = Place::new("fail-stop");
    let mut cluster = cluster(&place, part).await;
    let stop = Arc::<AtomicBool>::default();
    let (mut pushing, mut listening) = (Vec::new(), Vec::new());
    for first in 0..3 {
        let client = Client::builder(urls(&cluster, first)).connect().await.unwrap();
        listening.push(Got::listen(client));
    }
    // Pushing begins only now, so every listener must get every message.
    for first in 0..3 {
        let client = Client::builder(urls(&cluster, first)).push_only().connect().await.unwrap();
        pushing.push(push(client, first, &stop));
    }
    until("messages flow", || listening.iter().all(|(got, _)| got.len() > 100)).await;

    let (broken, broke) = (cluster.nodes[0].clone(), now());
    match part {
        "core" => {
            let panics = || broken.look(|_| panic!("a test asked for this panic"));
            assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
        }
        task => broken.break_task(task),
    }
    let ended = within(TIMEOUT, part, broken.ended()).await;
    let stopped = broke.elapsed();
    assert!(matches!(&ended, Err(ServeError::Failed { task, .. }) if task == part), "{ended:?}");
    sees(&cluster.nodes[1], 2).await;
    sees(&cluster.nodes[2], 2).await;
    let gone = broke.elapsed();
    assert!(stopped < limit(Duration::from_secs(1)), "{part}: stopped after {stopped:?}");
    assert!(gone < limit(Duration::from_secs(2)), "{part}: gone after {gone:?}");
    let served = within(TIMEOUT, part, cluster.served.remove(0)).await.unwrap();
    let said = served.unwrap_err().to_string();
    assert!(said.contains(&format!("{part}: a test asked for this panic")), "{said}");

    let flowing: Vec<_> = listening.iter().map(|(got, _)| got.len() + 100).collect();
    let flows = || listening.iter().zip(&flowing).all(|((got, _), &count)| got.len() >= count);
    until("messages flow again", flows).await;
    stop.store(true, Ordering::Release);
    for pushing in pushing {
        let pushed = within(TIMEOUT, "all pushes are acknowledged", pushing).await;
        let (acknowledged, _client) = pushed.unwrap();
        for (got, listening) in &listening {
            until("every acknowledged push arrives", || got.has(&acknowledged)).await;
            assert!(!listening.is_finished(), "a message came twice, or the client ended");
        }
    }
    answers(&broken).await;
    println!("{part}: stopped after {stopped:?}, gone for the others after {gone:?}");
    for node in &cluster.nodes[1..] {
        node.shutdown().await;
    }
}

/// Checks that a failed node neither hangs nor panics at any call.
async fn answers(failed: &Node) {
    let asks = async {
        let refused = failed.topic(PATH).unwrap().publish("late").await;
        assert_eq!(refused.map(drop), Err(PublishError::ShuttingDown));
        assert!(failed.topic(PATH).unwrap().members().len() <= 6);
        assert!(!failed.members().current().members().is_empty());
        let _ = (failed.accounting(), failed.events(), failed.member_events());
        failed.drain(Pace::default()).await;
        failed.shutdown().await;
        assert!(failed.serve("127.0.0.1:0").await.is_err());
    };
    within(TIMEOUT, "a failed node answers", asks).await;
}

/// Goal: the node stops within a second, and its peers and clients go on without it. No acknowledged message
/// is lost, and none comes twice.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier: asserts a time"]
async fn a_panic_in_any_part_stops_the_whole_node_in_time() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let place = Place::new("tasks");
    let builder = place.node().security(certificates(&place)).store(place.dir().join("store"));
    let node = start(builder, &silent).await;
    // A task is listed once it has begun to run.
    #[cfg(all(feature = "redis", feature = "socketio"))]
    until("all tasks run", || node.essential_tasks().len() >= 9).await;
    let tasks = node.essential_tasks();
    node.shutdown().await;
    #[cfg(all(feature = "redis", feature = "socketio"))]
    assert_eq!(
        tasks.join(" "),
        "bridges certificate discovery gossip mesh polls socket.io store sweeper"
    );
    for part in tasks.into_iter().chain(["core"]) {
        breaks(part).await;
    }
}

/// Goal: the application's log subscriber cannot end any part of a node.
#[tokio::test]
async fn a_node_survives_a_log_subscriber_that_panics() {
    let _log = set_default(support::Log::broken());
    let place = Place::new("broken-log");
    let start = async || place.node().route("/chat/{room}", publish).start().await.unwrap();
    let (node, other) = (start().await, start().await);
    sees(&node, 2).await;
    other.shutdown().await;
    sees(&node, 1).await;
    let third = start().await;
    sees(&node, 2).await;
    for node in [node, third] {
        node.shutdown().await;
        assert!(node.ended().await.is_ok());
    }
}

/// Goal: a node loads its store, serves clients and drains, although each of its log lines panics.
#[tokio::test]
async fn a_node_stores_serves_and_drains_with_a_log_subscriber_that_panics() {
    let log = support::Log::broken();
    let _log = set_default(log.clone());
    let place = Place::new("broken-drain");
    let builder = place.node().store(place.dir().join("store"));
    let node = builder.route("/chat/{room}", publish).start().await.unwrap();
    log.line_with("loaded the store");
    let http = support::serve(&node);
    let mut client = support::Client::new(http, PATH).await;
    client.send("hello").await;
    assert_eq!(client.text().await, "hello");
    client.close().await;
    assert_eq!(get(http, "/nowhere").await.status, 404);

    within(TIMEOUT, "the node drains", node.drain(Pace::default())).await;
    log.line_with("draining");
    assert!(node.ended().await.is_ok());
}

/// A chat that writes its log to a named pipe.
#[cfg(unix)]
struct Piped {
    _process: tokio::process::Child,
    http: SocketAddr,
    path: std::path::PathBuf,
}

#[cfg(unix)]
impl Piped {
    /// Starts a chat. Also returns its log.
    async fn start(place: &Place) -> (Self, Lines<BufReader<pipe::Receiver>>) {
        let path = place.dir().join("log");
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        let log = pipe::OpenOptions::new().open_receiver(&path).unwrap();
        let stderr = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
        let mut process = tokio::process::Command::new(example("chat"))
            .args(["--http", "127.0.0.1:0", "--cluster", place.cluster(), "--secret"])
            .arg(place.secret())
            .env("RUST_LOG", "info")
            .stdout(Stdio::piped())
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let line = within(TIMEOUT, "chat listens", lines.next_line()).await.unwrap().unwrap();
        let http = line.strip_prefix("listening http://").unwrap().parse().unwrap();
        (Self { _process: process, http, path }, BufReader::new(log).lines())
    }

    /// Waits until the chat sees `count` nodes.
    async fn sees(&self, count: usize) {
        let seen = async {
            loop {
                let node: serde_json::Value =
                    serde_json::from_str(&get(self.http, "/node").await.body).unwrap();
                if node["members"].as_array().unwrap().len() == count {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        within(TIMEOUT, "the chat with the pipe sees all nodes", seen).await;
    }
}

/// Returns the next line that contains `text`.
#[cfg(unix)]
async fn line_with(log: &mut Lines<BufReader<pipe::Receiver>>, text: &str) -> String {
    let found = async {
        loop {
            let line = log.next_line().await.unwrap().expect("the log goes on");
            if line.contains(text) {
                return line;
            }
        }
    };
    within(TIMEOUT, &format!("a line with {text:?}"), found).await
}

/// Goal: a chat whose log nobody reads any more stays a member while others join and leave. It reports the
/// number of missing lines once the log is read again.
#[cfg(unix)]
#[tokio::test]
async fn a_chat_survives_the_loss_of_its_log_reader() {
    let place = Place::new("pipe");
    let (chat, mut log) = Piped::start(&place).await;
    line_with(&mut log, "Members [1]").await;
    let started = line_with(&mut log, "node started").await;
    assert!(started.contains(place.cluster()) && started.contains("version="), "{started}");
    line_with(&mut log, &format!("serving clients on http://{}", chat.http)).await;
    drop(log);
    for _ in 0..2 {
        let mut other = Chat::join(&place).await;
        other.sees(2, Mark::default()).await;
        chat.sees(2).await;
        other.kill().await;
        chat.sees(1).await;
    }
    let log = pipe::OpenOptions::new().open_receiver(&chat.path).unwrap();
    let mut log = BufReader::new(log).lines();
    let other = Chat::join(&place).await;
    let missing = line_with(&mut log, "log lines could not be written").await;
    let count = missing.strip_prefix("chat: ").and_then(|rest| rest.split(' ').next());
    assert!(count.unwrap().parse::<u32>().unwrap() >= 4, "{missing}");
    line_with(&mut log, "Members [2]").await;
    other.sees(2, Mark::default()).await;
}

#[test]
fn a_node_has_ended_once_its_runtime_has() {
    let place = Place::new("runtime");
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let node = runtime().block_on(async { place.node().start().await.unwrap() });
    runtime().block_on(async {
        let topic = node.topic("/a").unwrap();
        assert!(matches!(topic.publish("m").await, Err(PublishError::ShuttingDown)));
        let error = within(TIMEOUT, "the node has ended", node.ended()).await.unwrap_err();
        assert!(error.to_string().contains("runtime"), "{error}");
        let mut messages = topic.subscribe(exosphere::StartAt::Now);
        assert!(within(TIMEOUT, "subscriptions end", messages.next()).await.is_none());
    });
}
