//! One seed: the traffic, the breaks of uplinks and the faults of nodes, which all go on at the same time.

use std::{cell::Cell, time::Duration};

use exosphere::{MessageId, Node, Receipt, proto::Reach};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

#[cfg(feature = "grpc")]
use super::grpc;
use super::{
    CEILINGS,
    atmosphere::Atmosphere,
    device::{ClientKind, Device},
    plain::{Events, Polls},
    rules::Target,
    site::{JOINED, MACHINES, NAMESPACE, PATH, Site},
    socketio::SocketIo,
    uplink::BreakKind,
};
use crate::{
    cluster::{Cluster, try_until, until},
    dice::Dice,
    faults::FaultKind,
    net::NetConditions,
    now,
};

/// What must happen within the usual number of seeds.
pub(super) const COUNTED: &[&str] = &["breaks", "drains", "kills", "cuts", "outcomes", "repeats"];

const CLIENT_KINDS: &[ClientKind] = &[
    #[cfg(feature = "grpc")]
    ClientKind::GrpcStream,
    #[cfg(feature = "grpc")]
    ClientKind::GrpcSubscribe,
    ClientKind::SocketIoWebSocket,
    ClientKind::SocketIoPolling,
    ClientKind::EventSource,
    ClientKind::EventStream,
    ClientKind::Poll,
    ClientKind::FramedPoll,
    ClientKind::AtmosphereWebSocket,
    ClientKind::AtmosphereStreaming,
];

/// How long the traffic lasts. No fault begins in its last seconds.
const TRAFFIC: Duration = Duration::from_secs(25);
const LAST_SECONDS: Duration = Duration::from_secs(6);

/// How often the clocks of the rule "soon" advance.
const TICK: Duration = Duration::from_millis(100);

/// How long the run waits for anything before it fails.
const PATIENCE: Duration = Duration::from_secs(20);

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) async fn run(mut dice: Dice) {
    let mut fork = || Dice::new(dice.below(u64::MAX));
    let site = Site::new(Cluster::new(MACHINES, NetConditions::CALM, fork()));
    site.record().steps.excuses.list(CEILINGS);
    join_all((0..3).map(|machine| site.start(machine))).await;
    until("the nodes meet", PATIENCE, || site.cluster.differs().is_none()).await;
    let devices: Vec<_> =
        CLIENT_KINDS.iter().map(|&client_kind| start_device(&site, client_kind, fork())).collect();
    let has_session = |device: &Device| device.record().session(device.number).is_some();
    until("each client has a session", PATIENCE, || devices.iter().all(has_session)).await;
    // A node knows of a join only a moment later.
    sleep(millis(500)).await;

    let story = Story { site, devices, end: now() + TRAFFIC, is_cut: Cell::new(false) };
    let act = async {
        tokio::join!(
            biased;
            story.publish(fork()),
            story.write(fork()),
            story.break_uplinks(fork()),
            story.fail_nodes(fork()),
        );
        try_until(PATIENCE, || story.site.record().is_complete()).await;
        // A duplicate may still come.
        sleep(millis(1_000)).await;
    };
    tokio::select! {
        biased;
        () = act => {}
        () = story.count_time() => {}
    }
    story.site.record().conclude();
}

fn start_device(site: &Site, client_kind: ClientKind, mut dice: Dice) -> Device {
    // With one message for each round trip, a longer uplink could not keep up.
    let longest =
        if client_kind == ClientKind::Poll { millis(15) } else { super::rules::LONGEST_DELAY };
    let device = Device::new(site, client_kind, dice.between(millis(2), longest), dice);
    match client_kind {
        #[cfg(feature = "grpc")]
        ClientKind::GrpcStream => device.run(grpc::Streamer::new()),
        #[cfg(feature = "grpc")]
        ClientKind::GrpcSubscribe => {
            device.run(grpc::Subscriber::new());
            crate::spawn(grpc::keep_sending(device.clone()));
        }
        ClientKind::SocketIoWebSocket | ClientKind::SocketIoPolling => {
            device.run(SocketIo::default())
        }
        ClientKind::EventSource | ClientKind::EventStream => device.run(Events::default()),
        ClientKind::Poll | ClientKind::FramedPoll => device.run(Polls::default()),
        ClientKind::AtmosphereWebSocket | ClientKind::AtmosphereStreaming => {
            device.run(Atmosphere::new())
        }
    }
    device
}

struct Story {
    site: Site,
    devices: Vec<Device>,
    end: Instant,
    /// True from a cut until the nodes are linked again.
    is_cut: Cell<bool>,
}

impl Story {
    /// Lets any node publish a few messages at once, so that a batch has several topics.
    async fn publish(&self, mut dice: Dice) {
        while now() < self.end {
            let node = self.site.cluster.node(dice.pick(&self.site.cluster.running()));
            let client = dice.below(self.devices.len() as u64) as usize;
            for _ in 0..dice.pick(&[1, 1, 2, 4, 9]) {
                let own = Target::Session(client);
                let shared = [Target::Path, Target::Namespace, Target::Joined];
                let target =
                    dice.pick(&[shared[0], shared[1], shared[2], own, own, Target::Inbox(0)]);
                if let Some(receipt) = self.publish_to(&node, target).await {
                    self.site.record().publish(target, receipt.id());
                }
            }
            sleep(dice.between(millis(10), millis(400))).await;
        }
    }

    async fn publish_to(&self, node: &Node, target: Target) -> Option<Receipt> {
        let text = self.site.record().next_text();
        let topic = match target {
            Target::Path => PATH.to_owned(),
            Target::Namespace => NAMESPACE.to_owned(),
            Target::Joined => JOINED.to_owned(),
            Target::Inbox(client) if self.site.record().has_inbox(client) => {
                format!("@user/{client}")
            }
            Target::Session(client)
                if self.devices[client].client_kind != ClientKind::EventSource =>
            {
                let session = self.site.record().session(client)?;
                return node.locate(session)?.send(text).await.ok();
            }
            Target::Inbox(_) | Target::Session(_) => return None,
        };
        node.topic(&topic).unwrap().publish(text).await.ok()
    }

    /// Gives keyed sends to the clients whose protocols have keys.
    async fn write(&self, mut dice: Dice) {
        let has_keys = |device: &&Device| match device.client_kind {
            #[cfg(feature = "grpc")]
            ClientKind::GrpcStream | ClientKind::GrpcSubscribe => true,
            client_kind => {
                matches!(client_kind, ClientKind::SocketIoWebSocket | ClientKind::SocketIoPolling)
            }
        };
        let senders: Vec<_> = self.devices.iter().filter(has_keys).collect();
        while now() < self.end {
            let device = dice.pick(&senders);
            for _ in 0..dice.pick(&[1, 1, 3]) {
                if device.record().unanswered(device.number).len() < 4 {
                    device.record().write(device.number, millis(dice.pick(&[0, 0, 50, 400])));
                }
            }
            device.wrote.notify_one();
            sleep(dice.between(millis(10), millis(600))).await;
        }
    }

    /// Breaks each uplink about every 3 s.
    async fn break_uplinks(&self, mut dice: Dice) {
        let devices: Vec<_> = self.devices.iter().collect();
        while now() < self.end {
            let device = dice.pick(&devices);
            let within = BreakKind::WithinWrite(dice.below(1_000) as usize);
            let how = dice.pick(&[BreakKind::Reset, BreakKind::Unnoticed, within]);
            let away = millis(dice.pick(&[0, 0, 0, 1_500]));
            device
                .record()
                .steps
                .step("breaks", format!("{:?} has a break: {how:?}", device.client_kind));
            device.uplink.interrupt(how, away);
            sleep(dice.between(millis(10), millis(600))).await;
        }
    }

    /// Causes one fault after the other. In one of five seeds, no node fails.
    async fn fail_nodes(&self, mut dice: Dice) {
        if dice.happens(200) {
            return;
        }
        loop {
            sleep(dice.between(millis(500), millis(3_000))).await;
            if now() + LAST_SECONDS > self.end {
                return;
            }
            let machine = dice.pick(&self.site.cluster.running());
            match dice.below(4) {
                0 => self.drain(machine).await,
                1 => self.kill(machine).await,
                _ => self.cut_off(machine, &mut dice).await,
            }
            if self.site.cluster.running().len() < 3 {
                let machine = dice.pick(&self.site.cluster.down());
                self.site.start(machine).await;
            }
            self.until_linked().await;
        }
    }

    async fn drain(&self, machine: usize) {
        let node = self.site.cluster.node(machine).id();
        self.site.record().steps.step("drains", format!("node {node} drains"));
        self.site.cluster.drain(machine).await;
        self.site.record().steps.step("drained", format!("node {node} has drained"));
    }

    async fn kill(&self, machine: usize) {
        let cluster = &self.site.cluster;
        let node = cluster.node(machine).id();
        let safe_until = cluster.node(machine).look(|core| core.safe_until(Reach::Copies));
        cluster.crash(machine);
        let at = self.site.record().steps.now();
        self.site.record().steps.step("kills", format!("node {node} is killed"));
        self.site.record().faults.begin(FaultKind::Kill, node, machine, at);
        // Its last datagrams are under way.
        sleep(millis(10)).await;
        let has = |machine: usize, id: MessageId| {
            cluster.node(machine).look(|core| core.replica().applied().get(node) > id.seq)
        };
        let has_survived = |id| cluster.running().into_iter().any(|other| has(other, id));
        self.site.record().lose(MessageId::new(node, safe_until), self.is_cut.get(), has_survived);
    }

    /// Cuts a node off, so that its clients get ahead of the other nodes, and theirs ahead of it. It may die meanwhile.
    async fn cut_off(&self, machine: usize, dice: &mut Dice) {
        let cluster = &self.site.cluster;
        let node = cluster.node(machine).id();
        let others: Vec<_> = (0..MACHINES).filter(|&other| other != machine).collect();
        cluster.net.split(&[machine], &others);
        self.is_cut.set(true);
        let at = self.site.record().steps.now();
        self.site.record().steps.step("cuts", format!("node {node} is cut off"));
        self.site.record().faults.begin(FaultKind::CutOff, node, machine, at);
        sleep(dice.between(millis(500), millis(6_000))).await;
        if dice.happens(200) {
            self.kill(machine).await;
        }
        cluster.net.heal();
        self.site.record().steps.step("heals", "the cut ends");
        self.until_linked().await;
        self.is_cut.set(false);
        let at = self.site.record().steps.now();
        self.site.record().faults.end(FaultKind::CutOff, at);
    }

    /// Waits until the nodes see each other, and each has what the others had when they did.
    async fn until_linked(&self) {
        let cluster = &self.site.cluster;
        until("the nodes see each other", PATIENCE, || cluster.see_each_other(&cluster.running()))
            .await;
        let nodes: Vec<_> =
            cluster.running().into_iter().map(|machine| cluster.node(machine)).collect();
        let applied = |node: &Node, origin| node.look(|core| core.replica().applied().get(origin));
        for origin in &nodes {
            let own = applied(origin, origin.id());
            let is_known = || nodes.iter().all(|node| applied(node, origin.id()) >= own);
            until("the nodes catch up", PATIENCE, is_known).await;
        }
        self.site.record().steps.step("links", "the nodes are linked");
    }

    async fn count_time(&self) {
        let cluster = &self.site.cluster;
        loop {
            sleep(TICK).await;
            if !self.is_cut.get() && cluster.see_each_other(&cluster.running()) {
                for device in self.devices.iter().filter(|device| device.uplink.has_recovered()) {
                    device.record().pass(device.number, TICK);
                }
            }
        }
    }
}
