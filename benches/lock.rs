//! The longest single call into one `Core`, which is one hold of its node's lock, during rare and large events.
//!
//! The nodes run in one thread and in virtual time. A call costs the processor time of that thread, so other programs
//! disturb the figures little. The measured node has all sessions, two in each topic.
//!
//! ```text
//! cargo bench -p exosphere-benches --bench lock -- [--topics N] [--messages N] [--only WORD]
//! ```

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use clap::Parser;
use exosphere::{
    id::{NodeId, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, Budget, Core, CoreEvent, CoreLimits, History, Holder, Lane, Recipients,
        wire::Frame,
    },
};
use rustix::time::{ClockId, clock_gettime};

const MEASURED: NodeId = NodeId::from_bits(1);

/// A node that stays alive beside the measured one.
const PEER: NodeId = NodeId::from_bits(2);

/// How long a node is dead before it is due for retirement.
const DEAD_KEPT: Duration = Duration::from_secs(20);

const STEP: Duration = Duration::from_millis(50);

/// How many clients act before the nodes hear of each other.
const BURST: usize = 1_000;

const MAP_KEYS: usize = 100_000;

/// How much a link takes from a lane at once.
const BATCH_BYTES: usize = 64 << 10;

/// Measures the longest calls.
#[derive(Debug, Parser)]
struct Arguments {
    /// How many topics there are.
    #[arg(long, value_name = "N", default_value_t = 25_000)]
    topics: usize,
    /// How many messages the nodes that die publish to each topic.
    #[arg(long, value_name = "N", default_value_t = 12)]
    messages: usize,
    /// Measures only the events whose names contain this.
    #[arg(long, value_name = "WORD", default_value = "")]
    only: String,
    /// What cargo says to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let arguments = Arguments::parse();
    let is_chosen = |name: &str| name.contains(&arguments.only);
    for (kept, has_history) in [("no history", false), ("history", true)] {
        for dead in [1, 4] {
            let name = format!("retirement, {kept}, {dead} dead");
            if is_chosen(&name) {
                retire(&name, &arguments, has_history, dead);
            }
        }
    }
    if is_chosen("end of a wait") {
        end_a_wait(2 * arguments.topics);
    }
    for maps in [1, 10_000] {
        let name = format!("{MAP_KEYS} keys in {maps} maps");
        if is_chosen(&name) {
            fill_maps(&name, maps);
        }
    }
}

/// Nodes publish to all topics and die. The sessions read late, and one of the nodes returns after its retirement.
fn retire(name: &str, arguments: &Arguments, has_history: bool, dead: u64) {
    let dying: Vec<_> = (3..3 + dead).map(NodeId::from_bits).collect();
    let mut cluster = Cluster::new(&dying, has_history);
    let topics: Vec<_> = (0..arguments.topics).map(topic).collect();
    let now = cluster.now;
    let mut readers = Vec::new();
    for (number, topic) in topics.iter().chain(&topics).enumerate() {
        readers.push(cluster.attach(MEASURED, number));
        cluster.core(MEASURED).join(session(number), topic, now).expect("there is room");
        if number % BURST == 0 {
            cluster.deliver();
        }
    }
    cluster.deliver();
    for &node in dying.iter().cycle().take(arguments.messages) {
        for topic in &topics {
            let published =
                cluster.core(node).publish(topic, Recipients::Everyone, "m".into(), now);
            published.expect("there is room");
        }
        cluster.pass(STEP);
    }
    // Only the last session has yet to read, so a search for it takes long.
    let last = readers.pop().expect("there are topics");
    for reader in readers {
        cluster.read(reader);
    }
    cluster.pass(Duration::from_secs(5));
    for &node in &dying {
        cluster.cores.remove(&node);
        cluster.declare_dead(node);
    }
    cluster.pass(DEAD_KEPT / 2);

    let is_retired = |cluster: &mut Cluster| cluster.core(MEASURED).replica().is_retired(dying[0]);
    cluster.longest.clear();
    cluster.pass(DEAD_KEPT * 2);
    assert!(!is_retired(&mut cluster));
    cluster.report(&format!("{name}, while a session objects"));

    cluster.read(last);
    cluster.pass(Duration::from_secs(10));
    assert!(is_retired(&mut cluster));
    cluster.report(name);

    cluster.call(MEASURED, "handle_live", |core, now| core.handle_live(dying[0], now));
    cluster.pass(Duration::from_secs(5));
    assert!(!is_retired(&mut cluster));
    cluster.report(&format!("{name}, recall"));
}

/// Sessions with an open push each move away from a node that has fallen silent, and is then declared dead.
fn end_a_wait(sessions: usize) {
    let dying = NodeId::from_bits(3);
    let mut cluster = Cluster::new(&[dying], false);
    let key = PushKey::Counted { epoch: 1, number: 1 };
    let now = cluster.now;
    for number in 0..sessions {
        let attachment = cluster.attach(dying, number);
        cluster.core(dying).set_ready(session(number), now);
        cluster.core(dying).push(attachment, &key, &"p".into(), now);
        if number % BURST == 0 {
            cluster.deliver();
        }
    }
    cluster.pass(Duration::from_secs(5));
    cluster.cores.remove(&dying);
    for number in 0..sessions {
        cluster.attach(MEASURED, number);
        if number % BURST == 0 {
            cluster.deliver();
        }
    }
    assert_eq!(cluster.begun, 0);

    cluster.longest.clear();
    cluster.declare_dead(dying);
    cluster.pass(Duration::from_secs(15));
    assert_eq!(cluster.begun, sessions);
    cluster.report("end of a wait");
}

/// A node fills maps and dies. The measured node hands them to a new one. Then another joins, and empties them.
fn fill_maps(name: &str, maps: usize) {
    let [dying, new] = [3, 4].map(NodeId::from_bits);
    let mut cluster = Cluster::new(&[dying], false);
    let value = format!("{:?}", "v".repeat(100));
    cluster.write_maps(dying, maps, Some(&value));
    cluster.cores.remove(&dying);
    cluster.declare_dead(dying);
    cluster.pass(DEAD_KEPT * 3);
    cluster.call(MEASURED, "copy_of", |core, _| core.replica().maps().copy_of(&topic(0)));
    cluster.report(&format!("{name}, their writer dies"));

    cluster.add(new, false);
    cluster.pass(Duration::from_secs(30));
    cluster.report(&format!("{name}, a node joins"));

    cluster.cores.remove(&MEASURED);
    cluster.declare_dead(MEASURED);
    cluster.measured = NodeId::from_bits(5);
    cluster.add(cluster.measured, false);
    cluster.pass(Duration::from_secs(30));
    assert_eq!(cluster.core(cluster.measured).replica().maps().total().keys, MAP_KEYS);
    cluster.report(&format!("{name}, on the node that joins"));

    cluster.write_maps(cluster.measured, maps, None);
    cluster.report(&format!("{name}, all are removed"));
    cluster.now += Duration::from_secs(24 * 60 * 60);
    cluster.pass(Duration::from_secs(60));
    cluster.report(&format!("{name}, a day later"));
}

/// Linked nodes, and what the measured one has done.
struct Cluster {
    cores: BTreeMap<NodeId, Core>,
    measured: NodeId,
    now: Instant,
    /// The longest call of each function since the last report.
    longest: BTreeMap<&'static str, Duration>,
    /// How many pushes have begun.
    begun: usize,
}

impl Cluster {
    #[expect(clippy::disallowed_methods, reason = "virtual time needs an instant to count from")]
    fn new(further: &[NodeId], has_history: bool) -> Self {
        let mut cluster = Self {
            cores: BTreeMap::new(),
            measured: MEASURED,
            now: Instant::now(),
            longest: BTreeMap::new(),
            begun: 0,
        };
        for &node in [MEASURED, PEER].iter().chain(further) {
            cluster.add(node, has_history);
        }
        cluster.pass(Duration::from_secs(2));
        cluster
    }

    fn add(&mut self, node: NodeId, has_history: bool) {
        let now = self.now;
        let mut limits = CoreLimits { dead_kept: DEAD_KEPT, ..CoreLimits::default() };
        limits.maps.keys = limits.maps.total_keys;
        limits.maps.bytes = limits.maps.total_bytes;
        let mut core = Core::new(node, limits);
        if has_history {
            let pattern = "/room/{number}".parse().expect("the pattern is valid");
            core.set_history(vec![(pattern, History::default())], now);
        }
        for (&other, peer) in &mut self.cores {
            core.handle_link_up(other, peer.replica().applied().clone(), now);
            peer.handle_link_up(node, core.replica().applied().clone(), now);
        }
        // A node's first operation after a retirement would bring a snapshot.
        core.publish(&topic(0), Recipients::Everyone, "m".into(), now).expect("there is room");
        self.cores.insert(node, core);
    }

    /// Sets or removes all keys.
    fn write_maps(&mut self, node: NodeId, maps: usize, value: Option<&str>) {
        for number in 0..MAP_KEYS {
            let (topic, key) = (topic(number % maps), session(number).to_string());
            let write = |core: &mut Core, now| core.write_map(&topic, &key, value, now);
            self.call(node, "write_map", write).expect("there is room");
            if number % BURST == 0 {
                self.pass(STEP);
            }
        }
        self.pass(Duration::from_secs(5));
    }

    fn core(&mut self, node: NodeId) -> &mut Core {
        self.cores.get_mut(&node).expect("the node runs")
    }

    /// Calls into a node, and notes the time if it is the measured one.
    fn call<T>(
        &mut self,
        node: NodeId,
        function: &'static str,
        act: impl FnOnce(&mut Core, Instant) -> T,
    ) -> T {
        let now = self.now;
        if node != self.measured {
            return act(self.core(node), now);
        }
        let before = thread_time();
        let value = act(self.core(node), now);
        let taken = thread_time() - before;
        let longest = self.longest.entry(function).or_default();
        *longest = taken.max(*longest);
        value
    }

    fn attach(&mut self, node: NodeId, number: usize) -> AttachmentKey {
        let (now, session) = (self.now, session(number));
        self.core(node).attach(Some(session), session, "/a", &Holder::default(), now).key
    }

    /// Lets a client of the measured node receive and confirm everything.
    fn read(&mut self, reader: AttachmentKey) {
        let core = self.core(MEASURED);
        core.read(reader, Budget { messages: usize::MAX, bytes: usize::MAX });
        if let Some(mark) = core.mark(reader) {
            core.acknowledge(reader, mark);
        }
    }

    fn declare_dead(&mut self, dead: NodeId) {
        for node in self.nodes() {
            self.core(node).handle_link_down(dead);
            self.call(node, "handle_dead", |core, now| core.handle_dead(dead, now));
        }
    }

    /// Lets time pass. The nodes run their timers, and the measured one begins its pushes.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            for node in self.nodes() {
                while self.core(node).poll_timeout().is_some_and(|due| due <= self.now) {
                    self.call(node, "handle_timeout", Core::handle_timeout);
                }
            }
            self.deliver();
        }
    }

    /// Delivers the frames that all nodes have for each other.
    fn deliver(&mut self) {
        let nodes = self.nodes();
        for &from in &nodes {
            for &to in nodes.iter().filter(|&&to| to != from) {
                for lane in Lane::ALL {
                    while self.deliver_batch(from, to, lane) {}
                }
            }
        }
        self.begin_pushes();
    }

    /// Returns whether there were any frames.
    fn deliver_batch(&mut self, from: NodeId, to: NodeId, lane: Lane) -> bool {
        let poll = |core: &mut Core, now| core.poll_transmit(to, lane, BATCH_BYTES, now);
        let frames = self.call(from, "poll_transmit", poll);
        for frame in &frames {
            let frame = Frame::decode(&frame.to_bytes()).expect("a node writes valid frames");
            self.call(to, "handle_frame", |core, now| core.handle_frame(from, frame, now));
        }
        !frames.is_empty()
    }

    fn begin_pushes(&mut self) {
        while let Some(event) = self.core(self.measured).outputs().events.pop_front() {
            if let CoreEvent::Pushed { session, .. } = event {
                let begin = |core: &mut Core, now| core.begin_push(session.id, now);
                self.begun += usize::from(self.call(MEASURED, "begin_push", begin).is_some());
            }
        }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.cores.keys().copied().collect()
    }

    /// Prints the longest calls since the last report.
    fn report(&mut self, event: &str) {
        let longest = std::mem::take(&mut self.longest);
        let calls = longest.iter().map(|(function, time)| format!("{function} {time:.1?}"));
        println!("{event}: {}", calls.collect::<Vec<_>>().join(", "));
    }
}

fn topic(number: usize) -> TopicName {
    TopicName::parse(&format!("/room/{number}")).expect("the name is valid")
}

/// Returns an id whose place in the order of all ids seems random, as with real sessions.
fn session(number: usize) -> SessionId {
    let bits = (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    SessionId::from_bits(bits.into())
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("the time is not negative")
}
