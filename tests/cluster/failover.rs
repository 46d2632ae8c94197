//! The node that serves a client is killed repeatedly, and the client continues on another.
//!
//! `ROUNDS=...` sets how often (by default 8 times, and 5 times with atmosphere.js).

use std::{
    process::Stdio,
    sync::{Arc, Mutex},
    time::Duration,
};

use crate::support::{
    self, Chat, Client, Mark, Place, Publisher, Received, Sequence, TIMEOUT, now, rounds, spawn,
    until, within,
};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

const PATH: &str = "/chat/room";

/// The interval between two published messages.
const EVERY: Duration = Duration::from_millis(4);

/// One node to publish on, and two for the client, which is connected to one of them.
struct Cluster {
    place: Place,
    publishing: Chat,
    /// The client is connected to the first.
    serving: [Chat; 2],
}

impl Cluster {
    async fn start(name: &str) -> Self {
        let place = Place::new(name);
        let publishing = Chat::join(&place).await;
        let serving = [Chat::join(&place).await, Chat::join(&place).await];
        for chat in &serving {
            chat.sees(3, Mark::default()).await;
        }
        Self { place, publishing, serving }
    }

    /// Kills the client's node. From now on, the client uses the other one.
    async fn kill(&mut self) {
        self.serving[0].kill().await;
        self.serving.swap(0, 1);
    }

    /// Restarts the killed node.
    async fn restart(&mut self) {
        self.serving[1] = Chat::join(&self.place).await;
        // The member list still contains the dead node until that node is removed.
        self.serving[1].logs("Members [", Mark::default()).await;
        // Its only contact must not be the node that is killed next.
        for other in [&self.serving[0], &self.publishing] {
            until("the new node knows the others", || self.serving[1].knows(other)).await;
        }
    }
}

/// Goal: a client that connects to a node that has just started gets no messages from before it connected.
#[tokio::test]
async fn a_new_client_of_a_fresh_node_gets_no_old_messages() {
    let place = Place::new("fresh");
    let first = place.node().route(PATH, support::publish).start().await.unwrap();
    let topic = first.topic(PATH).unwrap();
    for _ in 0..3 {
        for _ in 0..1_000 {
            topic.publish("old").await.unwrap();
        }
        let fresh = place.node().route(PATH, support::publish).start().await.unwrap();
        // On a busy machine, a node may start before it has found its peer.
        until("the nodes are linked", || fresh.look(|core| core.is_linked(first.id()))).await;
        let mut client = Client::bare(support::serve(&fresh), PATH).await;
        topic.publish("new").await.unwrap();
        assert_eq!(client.text().await, "new");
        fresh.shutdown().await;
    }
}

/// Goal: a client whose node is killed gets every message in order from another one.
///
/// Method: kill the client's node, let the client return to the other one with its tracking id, and restart
/// the killed node. A third node publishes all the time.
#[tokio::test]
async fn no_message_is_lost_when_the_node_of_a_client_is_killed_repeatedly() {
    let mut cluster = Cluster::start("failover").await;
    let mut client = Client::new(cluster.serving[0].http(), PATH).await;
    let publisher = Publisher::start(cluster.publishing.http(), PATH, EVERY).await;
    let (mut sequence, mut worst) = (Sequence::default(), Duration::ZERO);
    for _ in 0..rounds(8) {
        // Wait until messages flow, so that some are on their way when the node dies.
        let flowing = sequence.len() + 50;
        receive(&mut client, &mut sequence, flowing).await;
        cluster.kill().await;
        let killed = now();
        while let Received::Text(text) = client.next().await {
            sequence.take(text.parse().unwrap());
        }
        let (http, id) = (cluster.serving[0].http(), client.id.clone());
        client = Client::resume(http, PATH, &id).await;
        assert_eq!(client.id, id, "the session is the same");
        let missed = publisher.published();
        receive(&mut client, &mut sequence, missed).await;
        worst = worst.max(killed.elapsed());
        cluster.restart().await;
    }
    let published = publisher.stop().await;
    receive(&mut client, &mut sequence, published).await;
    assert_eq!(sequence.len(), published);
    println!(
        "{} nodes killed: {published} published, none lost, {} came again; caught up within {worst:?}",
        rounds(8),
        sequence.duplicates(),
    );
}

/// Goal: a client also loses nothing if it stays away until the others have noticed that its node is gone,
/// and have taken over its session.
#[tokio::test]
async fn a_client_that_returns_late_gets_its_session_and_every_missed_message() {
    let mut cluster = Cluster::start("late").await;
    let mut client = Client::new(cluster.serving[0].http(), PATH).await;
    let publisher = Publisher::start(cluster.publishing.http(), PATH, EVERY).await;
    let mut sequence = Sequence::default();
    receive(&mut client, &mut sequence, 50).await;
    let marks = [cluster.publishing.mark(), cluster.serving[1].mark()];
    cluster.kill().await;
    cluster.publishing.sees(2, marks[0]).await;
    cluster.serving[0].sees(2, marks[1]).await;
    let id = client.id.clone();
    client = Client::resume(cluster.publishing.http(), PATH, &id).await;
    assert_eq!(client.id, id, "the session is the same");
    let published = publisher.stop().await;
    receive(&mut client, &mut sequence, published).await;
    println!("{published} published, {sequence:?}");
}

async fn receive(client: &mut Client, sequence: &mut Sequence, count: u64) {
    while sequence.len() < count {
        sequence.take(client.text().await.parse().unwrap());
    }
}

/// Goal: atmosphere.js 5.0.45 also loses nothing, behind a proxy that leads to a live node.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn atmosphere_js_loses_nothing_when_its_node_is_killed_repeatedly() {
    let mut cluster = Cluster::start("failover-js").await;
    let mut stock = Stock::start(&cluster.serving[0].url(PATH)).await;
    let publisher = Publisher::start(cluster.publishing.http(), PATH, EVERY).await;
    for _ in 0..rounds(5) {
        let flowing = stock.len() + 50;
        until("messages flow", || stock.len() >= flowing).await;
        stock.say(&format!("target {}", cluster.serving[1].http().port())).await;
        cluster.kill().await;
        let missed = publisher.published();
        until("the client catches up", || stock.len() >= missed).await;
        cluster.restart().await;
    }
    let published = publisher.stop().await;
    until("all messages arrive", || stock.len() >= published).await;
    let (sequence, done) = stock.quit().await;
    assert_eq!(sequence.len(), published);
    assert_eq!(done["same_tracking_id"], true, "{done}");
    println!(
        "{} nodes killed: {published} published, none lost, {} came again; {done}",
        rounds(5),
        sequence.duplicates(),
    );
}

/// The stock client in a process of its own.
struct Stock {
    process: tokio::process::Child,
    stdin: tokio::process::ChildStdin,
    reading: tokio::task::JoinHandle<Value>,
    sequence: Arc<Mutex<Sequence>>,
}

impl Stock {
    async fn start(url: &str) -> Self {
        let mut process = support::node_js(&["drivers/atmosphere/failover.mjs", url])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let stdin = process.stdin.take().unwrap();
        let opened = async {
            loop {
                let line = lines.next_line().await.unwrap().expect("the client opens");
                if line.contains("\"event\":\"open\"") {
                    return;
                }
            }
        };
        within(TIMEOUT, "the stock client opens", opened).await;
        let sequence = Arc::<Mutex<Sequence>>::default();
        let taken = Arc::clone(&sequence);
        let reading = spawn(async move {
            loop {
                let line =
                    lines.next_line().await.unwrap().expect("the client says that it is done");
                let said: Value = serde_json::from_str(&line).unwrap();
                if said.get("ok").is_some() {
                    return said;
                }
                if said["event"] == "message" {
                    let number = said["text"].as_str().unwrap().parse().unwrap();
                    taken.lock().unwrap().take(number);
                }
            }
        });
        Self { process, stdin, reading, sequence }
    }

    fn len(&self) -> u64 {
        self.sequence.lock().unwrap().len()
    }

    async fn say(&mut self, command: &str) {
        self.stdin.write_all(format!("{command}\n").as_bytes()).await.unwrap();
    }

    async fn quit(mut self) -> (Sequence, Value) {
        self.say("quit").await;
        let done = within(TIMEOUT, "the stock client is done", self.reading).await.unwrap();
        assert!(within(TIMEOUT, "the client ends", self.process.wait()).await.unwrap().success());
        (std::mem::take(&mut self.sequence.lock().unwrap()), done)
    }
}
