//! A cluster at its documented limits accepts a new node, heals a partition, and writes a checkpoint. None of
//! this keeps a node busy for long at a time.
//!
//! Method: run cores without sockets in virtual time, with fewer sessions and proportionally lower limits.
//!
//! | variable | what it does |
//! |---|---|
//! | `SESSIONS=n` | the number of sessions (default: 5000). The limit, 1000000, needs an optimized build |

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use exosphere::{
    Message, NodeId, SessionId, TopicName,
    proto::{
        Core, CoreLimits, Holder, Lane, LogLimits, Recipients, TailLimits,
        wire::{Frame, SnapshotPart},
    },
};

/// The number of sessions that the default limits are made for.
const DOCUMENTED: usize = 1_000_000;

/// How much is sent at a time, in bytes.
const BATCH_BYTES: usize = 64 << 10;

/// How many sessions are in one topic.
const CROWD: usize = 500;

/// A simulated cluster: the state machines of the nodes, and the links between them.
struct World {
    now: Instant,
    cores: BTreeMap<NodeId, Core>,
    links: BTreeSet<(NodeId, NodeId)>,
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
        #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
        let now = Instant::now();
        Self { now, cores: BTreeMap::new(), links: BTreeSet::new(), limits, most_at_once: 0 }
    }

    /// Starts a node, and links it with all others.
    fn start(&mut self, bits: u64) -> NodeId {
        let id = NodeId::from_bits(bits);
        self.cores.insert(id, Core::new(id, self.limits));
        let others: Vec<_> = self.cores.keys().copied().filter(|&other| other != id).collect();
        others.into_iter().for_each(|other| self.link(id, other));
        id
    }

    fn link(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            let have = self.cores[&from].replica().applied().clone();
            self.links.insert((from, to));
            self.cores.get_mut(&to).unwrap().handle_link_up(from, have, self.now);
        }
    }

    /// Cuts the link between two nodes, so that each takes the other for dead.
    fn part(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            self.links.remove(&(from, to));
            let core = self.cores.get_mut(&to).unwrap();
            core.handle_link_down(from);
            core.handle_dead(from, self.now);
        }
    }

    /// Runs `act` on a node's state machine, and records how many new sessions the node learned of in that step.
    fn with(&mut self, node: NodeId, act: impl FnOnce(&mut Core, Instant)) {
        let core = self.cores.get_mut(&node).unwrap();
        let before = core.replica().session_count();
        act(core, self.now);
        core.outputs().events.clear();
        core.outputs().wakes.clear();
        core.outputs().lanes.clear();
        let came = core.replica().session_count().saturating_sub(before);
        self.most_at_once = came.max(self.most_at_once);
    }

    /// Delivers one batch on each lane of each link. Returns whether any frame was delivered.
    fn carry(&mut self) -> bool {
        let mut is_busy = false;
        for (from, to) in self.links.clone() {
            for lane in Lane::ALL {
                let core = self.cores.get_mut(&from).unwrap();
                for frame in core.poll_transmit(to, lane, BATCH_BYTES, self.now) {
                    is_busy = true;
                    let frame = Frame::decode(&frame.to_bytes()).unwrap();
                    self.with(to, |core, now| core.handle_frame(from, frame, now));
                }
            }
        }
        is_busy
    }

    /// Lets time pass until a condition holds.
    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let latest = self.now + Duration::from_secs(100);
        while !is_so(self) {
            while self.carry() {}
            self.now += Duration::from_millis(1);
            assert!(self.now < latest, "{what}: {:?}", self.numbers());
            for node in self.cores.keys().copied().collect::<Vec<_>>() {
                if self.cores[&node].poll_timeout().is_some_and(|due| due <= self.now) {
                    self.with(node, Core::handle_timeout);
                }
            }
        }
        println!("{what}: {:?}", self.numbers());
    }

    /// Returns the number of sessions and of messages of each node.
    fn numbers(&self) -> Vec<(usize, usize)> {
        let numbers = |core: &Core| (core.replica().session_count(), core.view().usage().messages);
        self.cores.values().map(numbers).collect()
    }

    /// Returns whether all nodes have applied the same operations, and know the same sessions.
    fn agree(&self) -> bool {
        let mut replicas = self.cores.values().map(Core::replica);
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
    for number in 0..sessions {
        let id = SessionId::from_bits(number as u128 + 1);
        world.with(node, |core, now| {
            core.attach(None, id, "/crowd", &Holder::default(), now);
            core.set_ready(id, now);
            core.join(id, &topic(number), now).unwrap();
        });
    }
    let mut number = 0;
    while world.cores[&node].view().usage().log_bytes < world.limits.logs_bytes / 100 * 95 {
        let message = Message::text("x".repeat(1_000));
        world.with(node, |core, now| {
            let topic = topic(number % sessions);
            core.publish(&topic, Recipients::Everyone, message, now).unwrap();
        });
        number += CROWD;
    }
}

/// Lets a node write a checkpoint. Returns another node that has started from that checkpoint.
fn store(world: &mut World, node: NodeId) -> Core {
    let (mut parts, now) = (Vec::new(), world.now);
    world.with(node, |core, now| {
        core.handle_disk();
        let work = core.poll_work().unwrap();
        for part in work.checkpoint.unwrap() {
            match Frame::decode(&part.to_bytes()).unwrap() {
                Frame::Snapshot { part, .. } => parts.push(part),
                other => panic!("{other:?}"),
            }
        }
        core.handle_checkpointed(1, now);
    });
    assert!(matches!(parts.last(), Some(SnapshotPart::End { .. })));
    let mut core = Core::new(NodeId::from_bits(99), world.limits);
    core.load_checkpoint(parts, now);
    core.finish_loading(now);
    core
}

#[test]
#[ignore = "full tier: slow"]
fn a_cluster_at_its_limits_accepts_a_node_heals_a_partition_and_writes_a_checkpoint() {
    let sessions = env::var("SESSIONS").map_or(5_000, |sessions| sessions.parse().unwrap());
    let mut world = World::new(sessions);
    let first = world.start(1);
    fill(&mut world, first, sessions);
    println!("full: {:?}", world.numbers());
    let messages = world.cores[&first].view().usage().messages;

    let second = world.start(2);
    world.until("a second node has joined", World::agree);
    let third = world.start(3);
    world.until("a third node has joined", World::agree);
    assert_eq!(world.numbers(), [(sessions, messages); 3]);
    assert!(world.most_at_once <= world.limits.at_once.get(), "{} came", world.most_at_once);

    world.part(first, second);
    world.part(first, third);
    let is_adopted = |world: &World| {
        let owned = world.cores[&second].replica().owners().collect::<BTreeSet<_>>();
        !owned.contains(&first)
    };
    world.until("the others have adopted all sessions", is_adopted);
    for node in [first, second] {
        world.with(node, |core, now| {
            core.publish(&topic(0), Recipients::Everyone, "apart".into(), now).unwrap();
        });
    }
    world.link(first, second);
    world.link(first, third);
    world.until("the partition is healed", World::agree);
    assert_eq!(world.numbers(), [(sessions, messages + 2); 3]);

    let stored = store(&mut world, first);
    assert_eq!(stored.replica().session_count(), sessions);
    assert_eq!(stored.view().usage().messages, messages + 2);
}
