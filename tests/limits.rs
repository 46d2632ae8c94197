//! A cluster at its documented limits accepts a new node, heals a partition, and writes a checkpoint. None of
//! this keeps a node busy for long at a time.
//!
//! Method: run cores without sockets in virtual time, with fewer sessions and proportionally lower limits.
//!
//! | variable | what it does |
//! |---|---|
//! | `SESSIONS=n` | the number of sessions (default: 5000). The limit, 1000000, needs an optimized build |

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "proto/driver.rs"]
mod driver;

use std::{collections::BTreeSet, env, num::NonZeroUsize, time::Duration};

use driver::{Driver, Store};
use exosphere::{
    Message, NodeId, SessionId, TopicName,
    proto::{Core, CoreLimits, Holder, LogLimits, Recipients, TailLimits},
};

/// The number of sessions that the default limits are made for.
const DOCUMENTED: usize = 1_000_000;

/// How much is sent at a time, in bytes.
const BATCH_BYTES: usize = 64 << 10;

/// How many sessions are in one topic.
const CROWD: usize = 500;

/// A simulated cluster, and how busy its nodes have been.
struct World {
    driver: Driver,
    limits: CoreLimits,
    /// The largest number of sessions that a node learned of in one step.
    most_at_once: usize,
}

impl World {
    fn new(sessions: usize) -> Self {
        let part = |whole: usize| NonZeroUsize::new(whole * sessions / DOCUMENTED).unwrap();
        let usual = CoreLimits::default();
        let tail = TailLimits {
            ops: part(usual.tail.ops.get()),
            bytes: part(usual.tail.bytes.get()),
            stable_ops: part(usual.tail.stable_ops).get(),
        };
        let log = LogLimits { unread_for: Duration::from_secs(3_600), ..usual.log };
        let logs_bytes = part(usual.logs_bytes).get();
        let limits = CoreLimits { sessions, tail, log, logs_bytes, ..usual };
        Self { driver: Driver::new(), limits, most_at_once: 0 }
    }

    /// Starts a node, and links it with all others.
    fn start(&mut self, bits: u64) -> NodeId {
        let id = NodeId::from_bits(bits);
        let others = self.driver.nodes();
        self.driver.cores.insert(id, Core::new(id, self.limits));
        for other in others {
            self.driver.link(other, id);
        }
        id
    }

    /// Runs one step of a node, and records how many new sessions the node learned of in that step.
    fn measure<T>(&mut self, node: NodeId, step: impl FnOnce(&mut Driver) -> T) -> T {
        let before = self.driver.core(node).replica().session_count();
        let result = step(&mut self.driver);
        self.driver.take_events(node);
        let came = self.driver.core(node).replica().session_count().saturating_sub(before);
        self.most_at_once = came.max(self.most_at_once);
        result
    }

    /// Delivers one batch on each lane of each link. Returns whether any frame was delivered.
    fn carry(&mut self) -> bool {
        let mut is_busy = false;
        for wire in self.driver.wires() {
            self.driver.transmit(wire, BATCH_BYTES, |_| {});
            while self.measure(wire.to, |driver| driver.deliver(wire)) {
                is_busy = true;
            }
        }
        is_busy
    }

    /// Lets time pass until a condition holds.
    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let latest = self.driver.now + Duration::from_secs(100);
        while !is_so(self) {
            while self.carry() {}
            self.driver.now += Duration::from_millis(1);
            assert!(self.driver.now < latest, "{what}: {:?}", self.numbers());
            for node in self.driver.nodes() {
                self.measure(node, |driver| driver.run_timer(node));
            }
        }
        println!("{what}: {:?}", self.numbers());
    }

    /// Returns the number of sessions and of messages of each node.
    fn numbers(&self) -> Vec<(usize, usize)> {
        let numbers = |core: &Core| (core.replica().session_count(), core.view().usage().messages);
        self.driver.cores.values().map(numbers).collect()
    }

    /// Returns whether all nodes have applied the same operations, and know the same sessions.
    fn agree(&self) -> bool {
        let mut replicas = self.driver.cores.values().map(Core::replica);
        let first = replicas.next().unwrap();
        replicas.all(|other| {
            other.applied() == first.applied()
                && other.session_count() == first.session_count()
                && other.sessions().map(|it| it.claim).eq(first.sessions().map(|it| it.claim))
        })
    }
}

fn topic(number: usize) -> TopicName {
    TopicName::parse(&format!("/crowd-{}", number / CROWD)).unwrap()
}

/// Attaches as many sessions to a node as are allowed, and publishes nearly as much as it keeps.
fn fill(world: &mut World, node: NodeId, sessions: usize) {
    let now = world.driver.now;
    let core = world.driver.core(node);
    for number in 0..sessions {
        let id = SessionId::from_bits(number as u128 + 1);
        core.attach(None, id, "/crowd", &Holder::default(), now);
        core.set_ready(id, now);
        core.join(id, &topic(number), now).unwrap();
    }
    let mut number = 0;
    while core.view().usage().log_bytes < world.limits.logs_bytes / 100 * 95 {
        let message = Message::text("x".repeat(1_000));
        core.publish(&topic(number % sessions), Recipients::Everyone, message, now).unwrap();
        number += CROWD;
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "full tier: slow"]
    fn a_cluster_at_its_limits_accepts_a_node_heals_a_partition_and_writes_a_checkpoint() {
        let sessions = env::var("SESSIONS").map_or(5_000, |sessions| sessions.parse().unwrap());
        let mut world = World::new(sessions);
        let first = world.start(1);
        fill(&mut world, first, sessions);
        println!("full: {:?}", world.numbers());
        let messages = world.driver.cores[&first].view().usage().messages;

        let second = world.start(2);
        world.until("a second node has joined", World::agree);
        let third = world.start(3);
        world.until("a third node has joined", World::agree);
        assert_eq!(world.numbers(), [(sessions, messages); 3]);
        assert!(world.most_at_once <= world.limits.at_once.get(), "{} came", world.most_at_once);

        world.driver.partition(first, second);
        world.driver.partition(first, third);
        let is_adopted = |world: &World| {
            let owned = world.driver.cores[&second].replica().owners().collect::<BTreeSet<_>>();
            !owned.contains(&first)
        };
        world.until("the others have adopted all sessions", is_adopted);
        let now = world.driver.now;
        for node in [first, second] {
            let core = world.driver.core(node);
            core.publish(&topic(0), Recipients::Everyone, "apart".into(), now).unwrap();
        }
        world.driver.link(first, second);
        world.driver.link(first, third);
        world.until("the partition is healed", World::agree);
        assert_eq!(world.numbers(), [(sessions, messages + 2); 3]);

        let now = world.driver.now;
        let mut store = Store::default();
        world.driver.core(first).handle_disk();
        store.write(world.driver.core(first), now);
        let mut stored = Core::new(NodeId::from_bits(99), world.limits);
        store.load(&mut stored, now);
        assert_eq!(stored.replica().session_count(), sessions);
        assert_eq!(stored.view().usage().messages, messages + 2);
    }
}
