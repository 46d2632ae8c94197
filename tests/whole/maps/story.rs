//! The writes, questions and faults of one seed, and the comparison at its end.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::sim::Cluster;
use tokio::time::{sleep, timeout};

use super::site::{self, Device, Entries, MAP, SharedRecord};
use crate::{dice::Dice, lines::Uplink, spawn};

pub(super) const COUNTED: &[&str] = &[
    "answered",
    "unbegun",
    "unanswered",
    "crashes",
    "splits",
    "freezes",
    "stalls",
    "reloads",
    "bursts",
];

const NODES: usize = 3;
const MILLI: Duration = Duration::from_millis(1);

const START_WITHIN: Duration = Duration::from_secs(60);

/// Enough for a client to return, for two checksums, and for a load.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

struct Story<'a> {
    cluster: &'a Cluster,
    dice: Dice,
    record: SharedRecord,
    places: Vec<Place>,
    /// What each running node's reader of `changes` has made of the map.
    mirrors: [Option<Arc<Mutex<Entries>>>; NODES],
    frozen: Option<usize>,
    written: u64,
}

/// The place of one device.
struct Place {
    uplink: Uplink,
    polls: bool,
    device: Option<Device>,
}

pub(super) fn run(seed: u64, mut dice: Dice) {
    let is_small = dice.happens(500);
    let builder = Cluster::builder(seed).mount(site::app()).stores(dice.happens(600));
    let builder = builder.time_limit(Duration::from_secs(3_600)).core_limits(|limits| {
        if is_small {
            limits.maps.tombstones = 2;
            limits.tail.stable_ops = 0;
            limits.log.messages = 50.try_into().unwrap();
        }
    });
    let cluster = builder.start().unwrap();
    let places = (0..4).map(|number| {
        let uplink = Uplink::new(cluster.entrance(), dice.between(MILLI, 40 * MILLI), number >= 2);
        uplink.balance_requests(NODES);
        Place { uplink, polls: number % 2 == 1, device: None }
    });
    let places = places.collect();
    let record = SharedRecord::default();
    let mut story = Story {
        cluster: &cluster,
        dice,
        record,
        places,
        mirrors: Default::default(),
        frozen: None,
        written: 0,
    };
    cluster.run(story.play());
    story.record.lock().log.conclude();
}

impl Story<'_> {
    async fn play(&mut self) {
        (0..NODES).for_each(|node| self.mirror(node));
        self.mend().await;
        for _ in 0..12 {
            for _ in 0..self.dice.below(40) {
                sleep(self.dice.between(Duration::ZERO, 300 * MILLI)).await;
                self.act().await;
            }
            // Sometimes a client has the last write, and no peer does.
            sleep(self.dice.between(Duration::ZERO, 5 * MILLI)).await;
            self.cause_fault().await;
        }
        self.mend().await;
        sleep(SETTLED_AFTER).await;
        self.compare().await;
    }

    async fn act(&mut self) {
        self.written += 1;
        // The keys change with time, so that no later write repairs a wrong one.
        let key = format!("key {}", self.written / 10 + self.dice.below(5));
        let value = self.dice.happens(700).then_some(self.written);
        let node = self.dice.below(NODES as u64) as usize;
        let is_running = self.mirrors[node].is_some() && self.frozen != Some(node);
        match self.dice.below(4) {
            0 if is_running => {
                let within = self.dice.pick(&[30, 150, 600, 5_000]) * MILLI;
                spawn(self.record.clone().ask(self.cluster.handle(node), within));
            }
            1 if is_running => self.write(node, key, value).await,
            _ => {
                let place = &self.places[self.dice.below(4) as usize];
                if let Some(map) = place.device.as_ref().map(|device| device.map.clone()) {
                    spawn(async move {
                        drop(map.change_within::<()>("write", (key, value), 3_000 * MILLI).await)
                    });
                }
            }
        }
    }

    async fn write(&self, node: usize, key: String, value: Option<u64>) {
        let topic = self.cluster.topic(node, MAP).unwrap();
        // A node that is starting waits for its peers.
        let _ = timeout(100 * MILLI, site::write(&topic, key, value)).await;
    }

    async fn cause_fault(&mut self) {
        let node = self.dice.below(NODES as u64) as usize;
        let place = self.dice.below(4) as usize;
        let is_running = self.mirrors[node].is_some() && self.frozen != Some(node);
        let counted = match self.dice.below(10) {
            0 | 1 if is_running => {
                self.cluster.crash(node);
                self.mirrors[node] = None;
                self.places.iter().for_each(|place| place.uplink.bar(node, true));
                "crashes"
            }
            2 | 3 => {
                let others = (0..NODES).filter(|other| *other != node);
                others.for_each(|other| self.cluster.partition(node, other));
                "splits"
            }
            4 if is_running && self.frozen.is_none() => {
                self.cluster.freeze(node);
                self.frozen = Some(node);
                self.places.iter().for_each(|place| place.uplink.stall(Some(node)));
                "freezes"
            }
            5 => {
                self.places[place].uplink.stall(Some(node));
                "stalls"
            }
            6 => {
                self.places[place].device = None;
                self.start_device(place).await;
                "reloads"
            }
            7 if is_running => {
                for number in 0..100 {
                    self.write(node, format!("burst {number}"), Some(self.written)).await;
                }
                "bursts"
            }
            _ => {
                self.mend().await;
                "mendings"
            }
        };
        self.record.lock().log.step(counted, format!("{counted}: node {node}, place {place}"));
    }

    /// Ends all faults, and starts what is not running.
    async fn mend(&mut self) {
        if let Some(node) = self.frozen.take() {
            self.cluster.thaw(node);
        }
        self.cluster.heal();
        for node in (0..NODES).filter(|node| self.mirrors[*node].is_none()).collect::<Vec<_>>() {
            self.cluster.restart(node);
            self.places.iter().for_each(|place| place.uplink.bar(node, false));
            self.mirror(node);
        }
        self.places.iter().for_each(|place| place.uplink.stall(None));
        for place in 0..self.places.len() {
            self.start_device(place).await;
        }
    }

    async fn start_device(&mut self, place: usize) {
        let Place { uplink, polls, device } = &mut self.places[place];
        if device.is_none() {
            // A subscription waits for as long as a fault lasts, and only this story can end that.
            let started = timeout(START_WITHIN, Device::start(uplink, *polls, &self.record)).await;
            *device = started.ok().flatten();
        }
    }

    /// Begins to read a node's changes.
    fn mirror(&mut self, node: usize) {
        let mirror = Arc::new(Mutex::new(Entries::new()));
        self.mirrors[node] = Some(Arc::clone(&mirror));
        let mut changes = self.cluster.topic(node, MAP).unwrap().map::<u64>().changes();
        spawn(async move {
            while let Some(change) = changes.next().await {
                let change = change.unwrap();
                match change.value {
                    Some(value) => mirror.lock().unwrap().insert(change.key, value),
                    None => mirror.lock().unwrap().remove(&change.key),
                };
            }
        });
    }

    async fn compare(&self) {
        let entries_of = async |node| {
            self.cluster.topic(node, MAP).unwrap().map::<u64>().entries().await.unwrap()
        };
        let expected = entries_of(0).await;
        let check = |who: String, entries: Entries| {
            let differs = |key: &&String| entries.get(*key) != expected.get(*key);
            let key = entries.keys().chain(expected.keys()).find(differs);
            self.record
                .lock()
                .log
                .check(key.is_none(), format!("equal: {who} has another {key:?} than node 0"));
        };
        for (node, mirror) in self.mirrors.iter().enumerate() {
            check(format!("node {node}"), entries_of(node).await);
            check(
                format!("the reader of node {node}"),
                mirror.as_ref().unwrap().lock().unwrap().clone(),
            );
        }
        for (number, place) in self.places.iter().enumerate() {
            if let Some(device) = &place.device {
                check(format!("device {number}"), device.map.current().unwrap());
            }
        }
    }
}
