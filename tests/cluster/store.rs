//! Stores on disk: whatever was acknowledged as being on a disk is delivered, even if all nodes of a
//! cluster are killed at once and restarted on their directories. Further tests damage a journal, or limit
//! the number of open files.
//!
//! `ROUNDS=...` sets how often all nodes are killed (3 by default).

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::support::{
    self, Chat, Client, Place, RawSocket, Received, Sequence, TIMEOUT, now, publish, rounds, within,
};
use exosphere::{Node, StartError, StoreState};
use futures_util::future::join_all;
#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

const PATH: &str = "/chat/room";

/// The maximum number of unacknowledged pushes.
const WINDOW: u64 = 32;

/// The number of pushes that are acknowledged in a round before the nodes are killed.
const PUSHES: u64 = 200;

/// Three nodes, each with a directory of its own.
struct Cluster {
    place: Place,
    nodes: Vec<Chat>,
}

impl Cluster {
    async fn start(name: &str) -> Self {
        let mut cluster = Self { place: Place::new(name), nodes: Vec::new() };
        cluster.restart().await;
        cluster
    }

    fn dir(&self, node: usize) -> PathBuf {
        self.place.dir().join(format!("store-{node}"))
    }

    async fn restart(&mut self) {
        let dirs = [0, 1, 2].map(|node| self.dir(node).to_str().unwrap().to_owned());
        let args = dirs.each_ref().map(|dir| ["--store", dir]);
        let nodes = args.iter().map(|args| Chat::join_with(&self.place, args));
        self.nodes = join_all(nodes).await;
        for node in &self.nodes {
            node.sees(3, support::Mark::default()).await;
        }
    }

    /// Kills all nodes, within a millisecond or so.
    async fn kill(&mut self) {
        let kills = self.nodes.iter_mut().map(Chat::kill);
        join_all(kills).await;
    }

    fn http(&self, node: usize) -> SocketAddr {
        self.nodes[node].http()
    }
}

/// A client that pushes 0, 1, 2, ... and repeats what was not acknowledged.
#[derive(Default)]
struct Pusher {
    session: Option<String>,
    acknowledged: u64,
    next: u64,
}

impl Pusher {
    /// Pushes until `count` more are acknowledged, or the connection is gone.
    async fn push(&mut self, http: SocketAddr, count: u64) {
        let session = self.session.as_deref().unwrap_or("0");
        let query = format!("X-Exosphere-Postman=1&X-Atmosphere-tracking-id={session}");
        let mut client = Client::bare(http, &format!("{PATH}?{query}")).await;
        let hello = read(&client.text().await);
        assert_eq!(hello["resumed"], self.session.is_some(), "the session outlives the nodes");
        self.session = Some(hello["session"].as_str().unwrap().to_owned());
        self.next = self.acknowledged;
        let goal = self.acknowledged + count;
        while self.acknowledged < goal {
            while self.next < (self.acknowledged + WINDOW).min(goal + WINDOW / 2) {
                let push = json!({ "id": key(self.next), "message": self.next.to_string() });
                client.send(push.to_string()).await;
                self.next += 1;
            }
            let frame = match client.next().await {
                Received::Text(text) => read(&text),
                _ => return,
            };
            if let Some(mark) = frame.get("mark") {
                client.send(json!({ "confirm": mark }).to_string()).await;
            } else if let Some(acknowledged) = frame.get("ack") {
                assert_eq!(frame["level"], "disk", "{frame}");
                let number = acknowledged.as_str().unwrap().rsplit('.').next().unwrap();
                self.acknowledged = self.acknowledged.max(number.parse().unwrap());
            }
        }
    }
}

/// Returns the key of push `number`. Keys count from one.
fn key(number: u64) -> String {
    format!("00000000000000ab.{}", number + 1)
}

fn read(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text:?}"))
}

async fn receive(client: &mut Client, sequence: &mut Sequence, count: u64) {
    let all = async {
        while sequence.len() < count {
            sequence.take(client.text().await.parse().unwrap());
        }
    };
    let what = format!("{count} messages arrive");
    within(Duration::from_secs(30), &what, all).await;
}

/// Goal: no push that was acknowledged as being on a disk is lost when all nodes die at once.
///
/// Method: push through one node, and receive through another. Kill all three while pushes are on their way,
/// and restart them on their directories. Both clients then return to other nodes than before.
#[tokio::test]
async fn no_acknowledged_push_is_lost_when_all_nodes_are_killed_at_once_repeatedly() {
    let mut cluster = Cluster::start("store").await;
    let mut pusher = Pusher::default();
    let mut client = Client::new(cluster.http(1), PATH).await;
    let (mut sequence, mut worst) = (Sequence::default(), Duration::ZERO);
    for round in 0..rounds(3) {
        let pushing = pusher.push(cluster.http(round % 3), PUSHES);
        listen(&mut client, pushing, |text| sequence.take(text.parse().unwrap())).await;
        cluster.kill().await;
        // Messages that were written before the kill can still be read.
        while let Received::Text(text) = client.next().await {
            sequence.take(text.parse().unwrap());
        }
        cluster.restart().await;
        let restarted = now();
        let id = client.id.clone();
        client = Client::resume(cluster.http((round + 2) % 3), PATH, &id).await;
        assert_eq!(client.id, id, "the session is the same");
        receive(&mut client, &mut sequence, pusher.acknowledged).await;
        worst = worst.max(restarted.elapsed());
    }
    pusher.push(cluster.http(0), 1).await;
    receive(&mut client, &mut sequence, pusher.acknowledged).await;
    println!(
        "{} times all nodes killed: {} pushes acknowledged as on a disk, 0 lost, {} came again; \
         caught up within {worst:?}",
        rounds(3),
        pusher.acknowledged,
        sequence.duplicates(),
    );
}

async fn node(place: &Place, dir: &Path) -> Result<Node, StartError> {
    place.node().route("/chat/{room}", publish).store(dir).start().await
}

#[tokio::test]
async fn a_store_directory_is_used_by_one_node_at_a_time() {
    let place = Place::new("one");
    let dir = place.dir().join("store");
    let first = node(&place, &dir).await.unwrap();
    assert_eq!(first.store_state(), Some(StoreState::Working));
    let second = node(&place, &dir).await.map(|_| ()).unwrap_err();
    let source = std::error::Error::source(&second).unwrap().to_string();
    assert_eq!(source, "another process uses the directory", "{second}");
    first.shutdown().await;
    assert_eq!(first.store_state(), Some(StoreState::Closed));
    node(&place, &dir).await.unwrap();
}

#[tokio::test]
async fn a_message_is_durable_once_it_is_on_disk_and_never_without_a_store() {
    let place = Place::new("durable");
    let stored = node(&place, &place.dir().join("store")).await.unwrap();
    let receipt = stored.topic(PATH).unwrap().publish("kept").await.unwrap();
    // Await the receipt in a spawned task, as a handler would.
    let durable = support::spawn(async move { receipt.durable().await });
    within(TIMEOUT, "the message is durable", durable).await.unwrap().unwrap();
    let plain = place.node().start().await.unwrap();
    let receipt = plain.topic(PATH).unwrap().publish("not kept").await.unwrap();
    assert!(receipt.durable().await.is_err());
    assert_eq!((plain.store_state(), plain.recovered()), (None, None));
}

#[cfg(unix)]
#[tokio::test]
async fn a_store_that_was_removed_confirms_nothing_and_the_node_reports_its_loss() {
    let place = Place::new("store-removed");
    let dir = place.dir().join("store");
    let node = place.node().store(&dir).history("/a", Default::default()).start().await.unwrap();
    let topic = node.topic("/a").unwrap();
    topic.publish("before").await.unwrap().durable().await.unwrap();
    fs::remove_dir_all(&dir).unwrap();
    assert!(topic.publish("after").await.unwrap().durable().await.is_err());
    node.shutdown().await;
    assert!(matches!(node.ended().await, Err(exosphere::ServeError::NotHandedOver { .. })));
}

#[cfg(unix)]
#[tokio::test]
async fn the_last_node_reports_its_loss_if_its_store_was_emptied() {
    let place = Place::new("store-emptied");
    let dir = place.dir().join("store");
    let start = || place.node().history("/a", Default::default());
    let (first, last) =
        (start().start().await.unwrap(), start().store(&dir).start().await.unwrap());
    support::meet([&first, &last]).await;
    let topic = last.topic("/a").unwrap();
    topic.publish("before").await.unwrap().durable().await.unwrap();
    for file in fs::read_dir(&dir).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert!(!topic.publish("after").await.unwrap().stored(1).await.short);
    first.shutdown().await;
    support::sees(&last, 1).await;
    last.shutdown().await;
    assert!(matches!(last.ended().await, Err(exosphere::ServeError::NotHandedOver { .. })));
}

/// Goal: the node reports how many bytes it truncated from the journal, and recovers everything before them.
#[tokio::test]
async fn a_damaged_journal_is_truncated_and_the_cut_is_reported() {
    let place = Place::new("torn");
    let dir = place.dir().join("store");
    let first = node(&place, &dir).await.unwrap();
    let mut client = Client::new(support::serve(&first), PATH).await;
    client.send("one").await;
    assert_eq!(client.text().await, "one");
    let receipt = first.topic(PATH).unwrap().publish("two").await.unwrap();
    receipt.durable().await.unwrap();
    let settled = async { assert!(receipt.settled().await.is_some()) };
    listen(&mut client, settled, |_| {}).await;
    first.shutdown().await;

    let journal = journals(&dir).pop_last().unwrap();
    let mut bytes = fs::read(&journal).unwrap();
    bytes.extend([0; 100]);
    fs::write(&journal, &bytes).unwrap();
    let second = node(&place, &dir).await.unwrap();
    let cuts = second.recovered().unwrap().cuts;
    assert_eq!((cuts.len(), cuts[0].bytes), (1, 100), "{cuts:?}");
    let session = client.id.clone();
    let mut back = Client::resume(support::serve(&second), PATH, &session).await;
    assert_eq!(back.id, session, "the session is the same");
    second.topic(PATH).unwrap().publish("three").await.unwrap();
    assert_eq!(back.text().await, "three", "acknowledged messages do not come again");
}

/// Starts a chat with a store, and with this soft and this hard limit of open files.
#[cfg(unix)]
async fn limited(place: &Place, soft: usize, hard: usize) -> Chat {
    let limit = format!("ulimit -Sn {soft} && ulimit -Hn {hard} && exec \"$@\"");
    let launcher = ["sh", "-c", &limit, "sh"].map(str::to_owned);
    let (secret, store) = (place.secret(), place.dir().join("store"));
    let (secret, store) = (secret.to_str().unwrap(), store.to_str().unwrap());
    let args = ["--http", "127.0.0.1:0", "--secret", secret, "--store", store, "--cluster"];
    let mut chat = Chat::spawn_by(&launcher, place, &[&args, &[place.cluster()][..]].concat());
    chat.listening().await;
    chat
}

/// Connects this many clients.
async fn crowd(http: SocketAddr, clients: usize) -> Vec<RawSocket> {
    const AT_ONCE: usize = 50;
    let mut crowd = Vec::new();
    while crowd.len() < clients {
        let some = AT_ONCE.min(clients - crowd.len());
        crowd.extend(join_all((0..some).map(|_| RawSocket::connect(http, PATH))).await);
    }
    crowd
}

/// Goal: a node that a service manager has started accepts as many clients as the system allows.
#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_node_raises_its_limit_of_open_files() {
    // These clients answer no heartbeat, so all must connect before the node gives the first one up.
    const CLIENTS: usize = 1_200;
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let place = Place::new("files");
    let chat = limited(&place, 1_024, 20_000).await;
    let _crowd = crowd(chat.http(), CLIENTS).await;
    #[cfg(target_os = "linux")]
    {
        let open = fs::read_dir(format!("/proc/{}/fd", chat.pid())).unwrap().count();
        assert!(open > CLIENTS, "the node has only {open} open files");
        let limits = fs::read_to_string(format!("/proc/{}/limits", chat.pid())).unwrap();
        let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
        assert_eq!(files.split_whitespace().next(), Some("20000"));
    }
    let mut last = Client::bare(chat.http(), "/chat/last").await;
    last.send("still served").await;
    assert_eq!(last.text().await, "still served");
    let log = chat.since(support::Mark::default());
    assert_eq!(log.into_iter().find(|line| line.contains("the store has failed")), None);
}

/// Goal: clients that use up the open files of a process do not stop its store.
///
/// Method: let more clients connect than the limit allows, and publish until a checkpoint is
/// due, which needs new files.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_store_keeps_working_when_no_more_files_can_be_opened() {
    const FILES: usize = 200;
    let place = Place::new("full");
    let chat = limited(&place, FILES, FILES).await;
    let mut publisher = Client::bare(chat.http(), "/chat/busy").await;
    let http = chat.http();
    let waiting = support::spawn(async move { crowd(http, FILES).await });
    let open = format!("/proc/{}/fd", chat.pid());
    let is_full = || fs::read_dir(&open).unwrap().count() >= FILES;
    support::until("no file can be opened any more", is_full).await;

    let store = place.dir().join("store");
    let before = journals(&store);
    let message = "x".repeat(1_000_000);
    while journals(&store).is_subset(&before) {
        publisher.send(message.clone()).await;
        assert_eq!(publisher.text().await.len(), message.len());
        let failed = chat.since(support::Mark::default());
        let failed = failed.into_iter().find(|line| line.contains("the store has failed"));
        assert_eq!(failed, None);
    }
    waiting.abort();
}

/// Lets a client receive messages and answer pings until `happens` is done.
async fn listen<T>(
    client: &mut Client,
    happens: impl Future<Output = T>,
    mut take: impl FnMut(String),
) -> T {
    let mut happens = std::pin::pin!(happens);
    loop {
        tokio::select! {
            biased;
            value = &mut happens => return value,
            text = client.text() => take(text),
        }
    }
}

fn journals(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|kind| kind == "journal")).collect()
}
