//! What happens in a run with deploys.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    Node, StreamEnd, StreamEvent,
    client::{Client, ConnectionState},
};
use tokio::time::{Instant, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    quiet::{self, MIN_NODES},
    rules::Record,
    site::{self, MACHINES, SESSION_KEPT},
};
use crate::{
    cluster::{Cluster, try_until},
    dice::Dice,
    net::NetConditions,
    now,
    soon::TICK,
    spawn,
};

const STEPS: usize = 10;
const SECOND: Duration = Duration::from_secs(1);

/// The channels of each device, besides its inbox.
const CHANNELS: [&str; 2] = ["/kept/news", "/brief/news"];

struct Story {
    dice: Dice,
    cluster: Arc<Cluster>,
    record: Arc<Mutex<Record>>,
    forget_dead_after: Duration,
    /// True if the links lose datagrams, by chance or because they are narrow enough to overflow.
    may_lose_datagrams: bool,
    /// The uplink of each device, and since when it is down.
    uplinks: Vec<(Arc<Mutex<CancellationToken>>, Option<Instant>)>,
    /// The id of the stream's latest run.
    run: Option<String>,
}

pub(super) async fn run(mut dice: Dice) -> Arc<Mutex<Record>> {
    let delay = Duration::from_millis(dice.pick(&[1, 20, 50, 100]));
    let lost = dice.pick(&[0, 10]);
    let bandwidth = dice.pick(&[250_000, 1_000_000, 5_000_000]);
    let conditions =
        NetConditions { delay: (delay, delay + delay / 10), lost, ..NetConditions::CALM };
    let cluster = Cluster::new(MACHINES, conditions, Dice::new(dice.below(1 << 32)));
    cluster.net.set_bandwidth(bandwidth);
    let forget_dead_after = SECOND * dice.pick(&[15, 600]);
    let mut story = Story {
        dice,
        cluster,
        record: Arc::default(),
        forget_dead_after,
        may_lose_datagrams: lost > 0 || bandwidth == 250_000,
        uplinks: Vec::new(),
        run: None,
    };
    let setting = format!(
        "{delay:?}, {lost} of 1,000 lost, {bandwidth} B/s, the dead known for {forget_dead_after:?}"
    );
    story.record().step("runs", &setting);
    quiet::watch(&story.cluster, &story.record);
    story.begin().await;
    for _ in 0..STEPS {
        story.step().await;
    }
    story.finish().await;
    story.record
}

/// Pushes a question, and pauses for two seconds after its answer. The answer shows that the push is stored, and that its
/// handler has run.
fn push(
    device: usize,
    client: &Client,
    record: &Arc<Mutex<Record>>,
) -> impl Future<Output = ()> + use<> {
    let asking = client.ask("there?", 600 * SECOND);
    let record = Arc::clone(record);
    async move {
        record.lock().unwrap().begin_push(device);
        let _ = asking.await; // The session may expire.
        record.lock().unwrap().end_push(device);
        sleep(2 * SECOND).await;
    }
}

/// Keeps a client pushing. Records what it sees, and how long it waits.
async fn watch(device: usize, mut client: Client, record: Arc<Mutex<Record>>) {
    let mut ticks = interval(TICK);
    let mut pushing = Box::pin(push(device, &client, &record));
    loop {
        tokio::select! {
            biased;
            () = &mut pushing => pushing.set(push(device, &client, &record)),
            Some(event) = client.next() => record.lock().unwrap().see(device, &event),
            _ = ticks.tick() => {
                let is_connected = client.state() == ConnectionState::Connected;
                record.lock().unwrap().watch(device, is_connected);
            }
        }
    }
}

impl Story {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    fn any_machine(&mut self) -> usize {
        self.dice.pick(&self.cluster.running())
    }

    async fn begin(&mut self) {
        if self.dice.happens(300) {
            self.start_cold().await;
        } else {
            site::start(&self.cluster, 0, self.forget_dead_after).await;
        }
        for room in 0..self.dice.pick(&[1, 25, 100]) {
            let topic = format!("/kept/{room}");
            let text = self.record().publish(&topic, 20_000);
            self.cluster.node(0).topic(&topic).unwrap().publish(text).await.unwrap();
        }
        self.add_device().await;
        self.add_device().await;
        for _ in self.cluster.running().len()..=self.dice.below(3) as usize {
            self.add_node().await;
        }
    }

    /// Starts two or three nodes some seconds apart. Each names all of them.
    async fn start_cold(&mut self) {
        let all: Vec<_> = (0..self.dice.pick(&[2, 3])).collect();
        for &machine in &all {
            sleep(self.dice.between(Duration::ZERO, 10 * SECOND)).await;
            self.record().step("cold", &format!("node {machine} starts with the others"));
            let seeds = all.clone();
            site::start_with(&self.cluster, machine, seeds, MIN_NODES, self.forget_dead_after)
                .await;
        }
        for machine in all {
            site::until_ready(&self.cluster.node(machine)).await;
        }
    }

    async fn step(&mut self) {
        let machine = self.any_machine();
        let nodes = self.cluster.running().len();
        let device = self.dice.below(self.uplinks.len() as u64) as usize;
        match self.dice.below(12) {
            0..3 => {
                self.add_node().await;
                self.drain(machine).await;
            }
            3 if nodes < 3 => self.add_node().await,
            4 if nodes > 1 => self.drain(machine).await,
            5 if nodes > 1 => {
                // The survivors would be a minority while they count an earlier crash.
                let has_lost = !self.cluster.node(machine).missing_members().is_empty();
                sleep(SECOND * if has_lost { 65 } else { 2 }).await;
                self.until_copied().await;
                self.record().step("crashes", &format!("node {machine} crashes"));
                self.record().quiet.handle_crash(machine, self.cluster.node(machine).id());
                self.cluster.crash(machine);
            }
            6..9 => self.set_away(device, self.uplinks[device].1.is_none()),
            9 => sleep(SESSION_KEPT + 2 * SECOND).await,
            _ => {}
        }
        if self.dice.happens(600) {
            let machine = self.any_machine();
            self.publish(machine).await;
        }
        sleep(self.dice.between(Duration::ZERO, SECOND)).await;
    }

    /// Waits until all nodes have the same, however slow their links are. What only one has would be lost in its crash.
    async fn until_copied(&self) {
        let is_copied = || self.cluster.differs().is_none();
        try_until(120 * SECOND, is_copied).await.expect("the nodes agree");
    }

    async fn publish(&self, machine: usize) {
        self.record().step("published", &format!("node {machine} publishes"));
        let inboxes = (0..4).map(|user| format!("@user/{user}"));
        for topic in CHANNELS.into_iter().chain(["/brief/unread"]).map(str::to_owned).chain(inboxes)
        {
            let text = self.record().publish(&topic, 0);
            self.cluster.node(machine).topic(&topic).unwrap().publish(text).await.unwrap();
        }
    }

    async fn add_device(&mut self) {
        let device = self.uplinks.len();
        let uplink = Arc::<Mutex<CancellationToken>>::default();
        self.uplinks.push((Arc::clone(&uplink), None));
        let client =
            site::connect(&self.cluster, device, move || uplink.lock().unwrap().clone()).await;
        let inbox = format!("@user/{device}");
        for (name, topic) in CHANNELS.map(|name| (name, name)).into_iter().chain([("@me", &*inbox)])
        {
            let asked_at = now();
            client.subscribe(name).await.unwrap();
            self.record().subscribe(device, topic, asked_at);
        }
        self.record().step("devices", &format!("device {device} has subscribed"));
        spawn(watch(device, client, Arc::clone(&self.record)));
    }

    fn set_away(&mut self, device: usize, is_away: bool) {
        self.record().step("absences", &format!("device {device} is away: {is_away}"));
        let (uplink, since) = &mut self.uplinks[device];
        if is_away {
            uplink.lock().unwrap().cancel();
            *since = Some(now());
        } else if let Some(since) = since.take() {
            *uplink.lock().unwrap() = CancellationToken::new();
            // The client pauses between its attempts.
            if since.elapsed() > SESSION_KEPT / 4 {
                self.record.lock().unwrap().long_away.insert(device);
            }
        }
    }

    /// Starts a node, and waits until it is ready. Meanwhile clients come to it, and its links may break.
    async fn add_node(&mut self) {
        let old = self.cluster.running();
        let new = self.dice.pick(&self.cluster.down());
        let since = now() - SECOND;
        self.record().step("starts", &format!("node {new} starts"));
        self.record().is_node_starting = true;
        self.record().quiet.handle_start(new);
        site::start(&self.cluster, new, self.forget_dead_after).await;
        let node = self.cluster.node(new);
        if site::get(&node, "/healthz").await.0 != 200 && self.dice.happens(200) {
            self.record().step("cuts", &format!("node {new} is cut off for 3 s"));
            self.record().quiet.handle_cut(new, node.id(), 3 * SECOND);
            for &machine in &old {
                self.cluster.net.cut(machine, new);
                self.cluster.net.cut(new, machine);
            }
            sleep(3 * SECOND).await;
            self.cluster.net.heal();
        }
        for (uplink, _) in self.uplinks.iter().filter(|(_, away)| away.is_none()) {
            std::mem::take(&mut *uplink.lock().unwrap()).cancel();
        }
        self.publish(old[0]).await;
        if self.uplinks.len() == new {
            self.add_device().await;
        }
        let ready = async {
            site::until_ready(&node).await;
            self.record().step("ready", &format!("node {new} is ready"));
            self.record().is_node_starting = false;
            self.record().check_node(new, &node, since);
        };
        tokio::join!(ready, self.check_stream(&node));
    }

    /// Drains a node, which may be writing a stream.
    async fn drain(&mut self, machine: usize) {
        if self.dice.happens(500) {
            let stream = self.cluster.node(machine).cluster().stream("answer").unwrap();
            let mut writer = stream.start().await.unwrap();
            self.run = Some(writer.id());
            self.record().step("streams", &format!("node {machine} writes a stream"));
            spawn(async move {
                for part in ["a", "b", "c"] {
                    sleep(SECOND).await;
                    let _ = writer.append(part).await;
                }
                let _ = writer.finish().await;
            });
        }
        self.publish(machine).await;
        self.record().step("replaced", &format!("node {machine} drains"));
        let node = self.cluster.node(machine).id();
        self.cluster.drain(machine).await;
        if self.may_lose_datagrams {
            self.record().quiet.handle_lossy_goodbye(node);
        }
    }

    async fn check_stream(&self, node: &Node) {
        let Some(run) = &self.run else { return };
        let mut text = String::new();
        let mut end = None;
        let mut reader = node.cluster().stream("answer").unwrap().read().await;
        while let Some(reader) = reader.as_mut().filter(|reader| reader.id() == *run) {
            match reader.next().await {
                Some(StreamEvent::Part(part)) => text += &part,
                Some(StreamEvent::End(how)) => end = Some(how),
                _ => break,
            }
        }
        let is_whole = text == "abc" && end == Some(StreamEnd::Finished);
        self.record()
            .check(is_whole, &format!("ready: the stream has {text:?}, and ends with {end:?}"));
    }

    async fn finish(&mut self) {
        for device in 0..self.uplinks.len() {
            self.set_away(device, false);
        }
        let machine = self.any_machine();
        self.publish(machine).await;
        // A client that was away for long pauses for long between its attempts.
        try_until(120 * SECOND, || self.record().has_all_last()).await;
        // A node waits a minute before it warns of a peer that it has had.
        sleep(SECOND * self.dice.pick(&[5, 5, 5, 70])).await;
        for machine in self.cluster.running() {
            let node = self.cluster.node(machine);
            self.record().check_node(machine, &node, now());
            self.check_stream(&node).await;
        }
    }
}
