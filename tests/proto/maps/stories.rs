//! Stories of partitions in which nodes restart more often than positions, or the list of retired nodes, remember.

use std::{collections::BTreeSet, time::Duration};

use exosphere::{
    id::{NodeId, Seq, TopicName},
    proto::{Core, CoreLimits, Lane, RecordKey, Selection, StartAt, dice::Dice},
};

use crate::driver::{Driver, Store};

const STEP: Duration = Duration::from_millis(250);
const YEAR: Duration = Duration::from_hours(365 * 24);

/// The first machine of each side of a partition. The next one is its neighbor.
const LEFT: usize = 0;
const RIGHT: usize = 2;

/// Tombstones are forgotten at once, so only what the nodes know of each other's journals keeps a key removed.
#[test]
fn hundreds_of_restarts_in_a_partition_lose_no_write_and_revive_no_key() {
    for has_stores in [true, false] {
        for restarts in [[0, 200], [1, 200], [200, 200]] {
            for restarting in [1, 2] {
                let mut cluster = Cluster::new(has_stores, 0);
                let records = cluster.write_on_both_sides();
                for (side, restarts) in [LEFT, RIGHT].into_iter().zip(restarts) {
                    (0..restarts).for_each(|round| cluster.restart(side + round % restarting));
                }
                let story =
                    format!("stores: {has_stores}, {restarts:?} restarts of {restarting} machines");
                cluster.heal_and_check(&records, &story);
            }
        }
    }
}

#[test]
fn more_restarts_than_a_node_remembers_lose_no_write_and_revive_no_key() {
    let mut cluster = Cluster::new(false, CoreLimits::default().maps.tombstones);
    let first = cluster.node(RIGHT + 1);
    let records = cluster.write_on_both_sides();
    cluster.restart(LEFT);
    let survivor = cluster.node(RIGHT);
    for _ in 0..4_300 {
        cluster.start(RIGHT + 1);
        cluster.step(|to, _| to == survivor); // The new node dies before it has caught up.
    }
    let replica = cluster.driver.cores[&survivor].replica();
    assert!(!replica.is_retired(first) && replica.known().get(first) == Seq::FIRST);
    cluster.heal_and_check(&records, "a crash loop");
}

/// Goal: a write spreads although its node is retired, and the one survivor that has it has never restarted.
///
/// Method: the survivor first merges a snapshot with so many retired nodes that its positions no longer name the writer.
#[test]
fn the_write_of_a_node_that_only_one_survivor_has_met_reaches_all() {
    let mut cluster = Cluster::new(false, 0);
    cluster.write(LEFT, "before", Some("1"));
    cluster.split();
    cluster.restart(LEFT + 1);
    cluster.write(LEFT + 1, "meanwhile", Some("2"));
    cluster.stop(LEFT + 1);
    for _ in 0..200 {
        cluster.restart(RIGHT + 1);
    }
    cluster.stop(RIGHT + 1);
    cluster.pass(CoreLimits::default().dead_kept * 3);

    let [left, right] = [LEFT, RIGHT].map(|at| cluster.node(at));
    cluster.driver.link(left, right);
    while !cluster.driver.cores[&left].is_caught_up() {
        cluster.step(|to, lane| to == left || lane == Lane::Control);
    }
    cluster.heal();
    for core in cluster.driver.cores.values() {
        assert_eq!(entries(core), ["before = 1", "meanwhile = 2"]);
    }
}

fn topic() -> TopicName {
    TopicName::parse("/a").expect("a topic")
}

fn entries(core: &Core) -> Vec<String> {
    let map = core.replica().maps().copy_of(&topic());
    map.entries().map(|entry| format!("{} = {}", entry.key, entry.value)).collect()
}

/// Four machines, which can be split into two sides.
struct Cluster {
    driver: Driver,
    dice: Dice,
    nodes: [Option<NodeId>; 4],
    stores: Option<[Store; 4]>,
    tombstones: usize,
    is_split: bool,
}

impl Cluster {
    fn new(has_stores: bool, tombstones: usize) -> Self {
        let mut cluster = Self {
            driver: Driver::new(),
            dice: Dice::new(1),
            nodes: [None; 4],
            stores: has_stores.then(Default::default),
            tombstones,
            is_split: false,
        };
        (0..4).for_each(|at| cluster.restart(at));
        cluster
    }

    /// Splits the cluster, and changes the map and the records on both sides. Returns the records that have a value.
    fn write_on_both_sides(&mut self) -> BTreeSet<RecordKey> {
        for side in [LEFT, RIGHT] {
            self.write(side, &format!("changed by {side}"), Some("1"));
            self.write(side, &format!("removed by {side}"), Some("1"));
            self.write(side, &format!("removed by the other side than {side}"), Some("1"));
        }
        self.split();
        for (side, other) in [(LEFT, RIGHT), (RIGHT, LEFT)] {
            self.write(side, &format!("changed by {side}"), Some("2"));
            self.write(side, &format!("added by {side}"), Some("2"));
            self.write(side, &format!("removed by {side}"), None);
            self.write(side, &format!("removed by the other side than {other}"), None);
            self.add_records(side);
        }
        self.records()
    }

    /// Ends the partition. Checks that each node has the writes of both sides, the earlier `records`, and the latest.
    fn heal_and_check(&mut self, records: &BTreeSet<RecordKey>, story: &str) {
        let records = records | &self.records();
        self.heal();
        let expected = ["added by 0 = 2", "added by 2 = 2", "changed by 0 = 2", "changed by 2 = 2"];
        for core in self.driver.cores.values() {
            assert_eq!(entries(core), expected, "{story}");
            let kept: BTreeSet<_> = core.replica().records().iter().map(|(key, _)| key).collect();
            assert_eq!(records.iter().find(|key| !kept.contains(key)), None, "{story}");
        }
    }

    fn node(&self, at: usize) -> NodeId {
        self.nodes[at].expect("the machine runs")
    }

    fn write(&mut self, at: usize, key: &str, value: Option<&str>) {
        let (node, now) = (self.node(at), self.driver.now);
        self.driver.core(node).write_map(&topic(), key, value, now).expect("room");
        self.pass(STEP * 2);
    }

    /// Adds a timer and an exclusive subscription.
    fn add_records(&mut self, at: usize) {
        let (node, now) = (self.node(at), self.driver.now);
        let (core, name) = (self.driver.core(node), format!("of {at}"));
        let topic = TopicName::parse("/records").expect("a topic");
        core.publish_later((&topic, &name), &"m".into(), YEAR, None, now).expect("room");
        core.subscribe_exclusively(&name, Selection::Topic(topic), &StartAt::Oldest, now);
        self.pass(STEP * 20);
    }

    /// Returns the records that have a value on some node: timers, subscriptions and members.
    fn records(&self) -> BTreeSet<RecordKey> {
        let all = self.driver.cores.values().flat_map(|core| core.replica().records().iter());
        all.filter(|(_, record)| record.value.is_some()).map(|(key, _)| key.clone()).collect()
    }

    fn stop(&mut self, at: usize) {
        let Some(node) = self.nodes[at].take() else { return };
        self.driver.cores.remove(&node);
        for peer in self.driver.nodes() {
            if self.driver.is_linked(node, peer) {
                self.driver.partition(node, peer);
            }
        }
    }

    fn restart(&mut self, at: usize) {
        self.start(at);
        self.pass(STEP * 4);
    }

    /// Replaces a machine's node by a new one, which writes to another map.
    fn start(&mut self, at: usize) {
        self.stop(at);
        let mut limits = CoreLimits::default();
        limits.maps.tombstones = self.tombstones;
        let (node, now) = (NodeId::from_bits(self.dice.roll()), self.driver.now);
        let mut core = Core::new(node, limits);
        if let Some(stores) = &self.stores {
            stores[at].clone().load(&mut core, now);
            core.handle_disk();
        }
        let starts = TopicName::parse("/starts").expect("a topic");
        core.write_map(&starts, &at.to_string(), Some("1"), now).expect("room");
        self.driver.cores.insert(node, core);
        self.nodes[at] = Some(node);
        self.update_links();
    }

    fn split(&mut self) {
        self.is_split = true;
        self.update_links();
    }

    fn heal(&mut self) {
        self.is_split = false;
        self.update_links();
        self.pass(Duration::from_secs(60));
    }

    fn update_links(&mut self) {
        for (at, other) in (0..4).flat_map(|at| (0..at).map(move |other| (at, other))) {
            let (Some(a), Some(b)) = (self.nodes[at], self.nodes[other]) else { continue };
            let is_cut = self.is_split && (at < RIGHT) != (other < RIGHT);
            match (is_cut, self.driver.is_linked(a, b)) {
                (true, true) => self.driver.partition(a, b),
                (false, false) => self.driver.link(a, b),
                _ => {}
            }
        }
    }

    fn pass(&mut self, time: Duration) {
        let until = self.driver.now + time;
        while self.driver.now < until {
            self.step(|_, _| true);
        }
    }

    /// Runs the timers and the disks, and the lanes that are open toward their receiver.
    fn step(&mut self, is_open: impl Fn(NodeId, Lane) -> bool) {
        self.driver.now += STEP;
        let now = self.driver.now;
        for (at, node) in self.nodes.into_iter().enumerate() {
            let Some(node) = node else { continue };
            self.driver.take_events(node);
            self.driver.run_timer(node);
            if let Some(stores) = &mut self.stores {
                stores[at].write(self.driver.core(node), now);
            }
        }
        for wire in self.driver.wires() {
            if is_open(wire.to, wire.lane) {
                self.driver.transmit(wire, usize::MAX, |_| {});
                while self.driver.deliver(wire) {}
            }
        }
    }
}
