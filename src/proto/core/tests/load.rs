//! Tests of crowds and busy topics. They count [steps](work), not time.

use super::*;
use crate::proto::{History, tools::work};

impl Nodes {
    fn take(&mut self, from: u64, to: u64, lane: Lane) -> Vec<Encoded> {
        let now = self.now;
        self.get(from).poll_transmit(NodeId::from_bits(to), lane, usize::MAX, now)
    }

    fn give(&mut self, from: u64, to: u64, frames: Vec<Encoded>) {
        let now = self.now;
        for frame in frames {
            let frame = Frame::decode(&frame.to_bytes()).unwrap();
            self.get(to).handle_frame(NodeId::from_bits(from), frame, now);
        }
    }
}

/// Three nodes with clients in rooms of six, whose journals arrive later than their reports.
struct Crowd {
    nodes: Nodes,
    clients: Vec<(u64, AttachmentKey, TopicName)>,
    /// The most steps of one call into a core, which is one hold of its lock.
    longest: u64,
}

impl Crowd {
    fn new(clients: u64, at_once: usize) -> Self {
        let limits = CoreLimits { at_once: at_once.try_into().unwrap(), ..CoreLimits::default() };
        let mut nodes = Nodes::new([]);
        (1..=3).for_each(|id| nodes.add(Core::new(NodeId::from_bits(id), limits)));
        let now = nodes.now;
        let join = |client: u64| {
            let (node, session) = (1 + client % 3, SessionId::from_bits(client.into()));
            let room = TopicName::parse(&format!("/{}", client / 6)).unwrap();
            let key = nodes.get(node).attach(None, session, "/a", &Holder::default(), now).key;
            nodes.get(node).join(session, &room, now).unwrap();
            (node, key, room)
        };
        let clients = (0..clients).map(join).collect();
        nodes.settle();
        Self { nodes, clients, longest: 0 }
    }

    fn call<T>(&mut self, node: u64, act: impl FnOnce(&mut Core, Instant) -> T) -> T {
        let (before, now) = (work::steps(), self.nodes.now);
        let value = act(self.nodes.get(node), now);
        self.longest = self.longest.max(work::steps() - before);
        value
    }

    /// Lets every client read and confirm what it has. Returns the number of deliveries.
    fn read(&mut self) -> usize {
        let clients = self.clients.clone();
        let read = |(node, key, _): (u64, AttachmentKey, TopicName)| {
            self.call(node, |core, _| {
                let batch = core.read(key, ALL);
                if let Some(mark) = core.mark(key) {
                    core.acknowledge(key, mark);
                }
                batch.entries.len()
            })
        };
        clients.into_iter().map(read).sum()
    }

    /// Runs the timers of all nodes for some time, and delivers the frames of all lanes but the journal.
    fn pass_without_journals(&mut self, time: Duration) {
        let end = self.nodes.now + time;
        while self.nodes.now < end {
            self.nodes.now += Duration::from_millis(50);
            for from in 1..=3 {
                while self.call(from, |core, now| {
                    core.handle_timeout(now);
                    core.poll_timeout().is_some_and(|due| due <= now)
                }) {}
                for to in [1, 2, 3].into_iter().filter(|&to| to != from) {
                    let frames = self.nodes.take(from, to, Lane::Progress);
                    self.nodes.give(from, to, frames);
                }
            }
        }
    }
}

/// Returns the steps for each delivery, and those of the longest timeout.
fn steps_of_a_crowd(clients: u64, at_once: usize) -> [u64; 2] {
    let mut crowd = Crowd::new(clients, at_once);
    crowd.nodes.pass(Duration::from_secs(6), Duration::from_millis(50));
    let before = work::steps();
    for (node, _, room) in crowd.clients.clone() {
        crowd
            .call(node, |core, now| core.publish(&room, Recipients::Everyone, "m".into(), now))
            .unwrap();
    }
    let mut deliveries = crowd.read();
    crowd.pass_without_journals(Duration::from_millis(100));
    crowd.nodes.settle();
    deliveries += crowd.read();
    assert_eq!(deliveries as u64, 6 * clients);
    crowd.pass_without_journals(Duration::from_secs(6));
    for (node, key, _) in crowd.clients.clone() {
        crowd.call(node, |core, now| core.close_from(key, now));
    }
    crowd.nodes.settle();
    crowd.pass_without_journals(Duration::from_secs(1));
    for core in crowd.nodes.cores.values() {
        assert_eq!(core.accounting().stored.acknowledged, clients);
        assert!(core.replica().topics().is_empty());
    }
    [(work::steps() - before) / deliveries as u64, crowd.longest]
}

/// Goal: neither the work for a delivery nor the longest hold of the lock grows with the crowd.
#[test]
#[ignore = "full tier: slow"]
fn ten_times_the_clients_cost_the_same_for_each_delivery() {
    // With slices of 4, a room counts as a large topic.
    for at_once in [4, 8] {
        let (few, many) = (steps_of_a_crowd(180, at_once), steps_of_a_crowd(1_800, at_once));
        assert!(many[0] * 2 <= few[0] * 3, "for each delivery: {few:?} and {many:?}");
        assert!(many[1] <= few[1] * 2, "the longest call: {few:?} and {many:?}");
    }
}

#[test]
fn a_false_death_costs_few_operations() {
    let mut crowd = Crowd::new(600, 4);
    let nodes = &mut crowd.nodes;
    let operations = |nodes: &mut Nodes| nodes.get(1).replica().applied().total();
    let before = operations(nodes);
    let slow = nodes.cores.remove(&NodeId::from_bits(3)).unwrap();
    nodes.kill(3);
    nodes.pass(Duration::from_secs(3), Duration::from_millis(10));
    nodes.add(slow);
    nodes.pass(Duration::from_secs(10), Duration::from_millis(50));
    assert!(operations(nodes) - before < 30, "{}", operations(nodes) - before);
    assert_eq!(nodes.get(3).view().attached(), 200);

    nodes.kill(3);
    nodes.pass(Duration::from_secs(7), Duration::from_millis(10));
    assert_eq!(nodes.get(1).replica().owners().count(), 2, "a true death leaves no orphans");
}

/// Returns the steps of the longest timeout, while a node is retired whose `messages` are in each of 30 histories.
///
/// The node that stays has published before and after them, and its later messages are unread.
fn steps_of_a_retirement(messages: usize) -> u64 {
    let mut crowd = Crowd::new(180, 4);
    let now = crowd.nodes.now;
    for core in crowd.nodes.cores.values_mut() {
        core.set_history(vec![("/{room}".parse().unwrap(), History::default())], now);
    }
    let rooms: Vec<_> = crowd.clients.iter().step_by(6).map(|(.., room)| room.clone()).collect();
    let publish = |nodes: &mut Nodes, node| {
        for room in &rooms {
            nodes.get(node).publish(room, Recipients::Everyone, "m".into(), now).unwrap();
        }
        nodes.settle();
    };
    publish(&mut crowd.nodes, 1);
    crowd.nodes.start(4);
    for _ in 0..messages {
        publish(&mut crowd.nodes, 4);
    }
    crowd.read();
    crowd.nodes.kill(4);
    crowd
        .nodes
        .pass(CoreLimits::default().dead_kept - Duration::from_secs(5), Duration::from_secs(1));
    publish(&mut crowd.nodes, 1);
    crowd.nodes.pass(Duration::from_secs(3), Duration::from_millis(50));
    crowd.longest = 0;
    crowd.pass_without_journals(Duration::from_secs(20));
    assert!(crowd.nodes.get(1).replica().is_retired(NodeId::from_bits(4)));
    crowd.longest
}

#[test]
fn a_retirement_does_not_search_all_histories_at_once() {
    let [short, long] = [4, 60].map(steps_of_a_retirement);
    assert!(long <= short + short / 10, "{short} and {long}");
}

#[test]
fn a_recall_reports_on_the_topics_in_batches() {
    let mut crowd = Crowd::new(600, 4);
    for (node, _, room) in crowd.clients.clone().into_iter().step_by(6) {
        crowd.call(node, |core, now| {
            core.publish(&room, Recipients::Everyone, "m".into(), now).unwrap()
        });
    }
    crowd.nodes.settle();
    assert_eq!(crowd.read(), 600);
    let nodes = &mut crowd.nodes;
    nodes.start(4);
    nodes.publish(4);
    nodes.kill(4);
    nodes.pass(CoreLimits::default().dead_kept + Duration::from_secs(5), Duration::from_secs(1));
    let now = nodes.now;
    nodes.get(1).handle_live(NodeId::from_bits(4), now);
    let mut batches = Vec::new();
    for _ in 0..100 {
        nodes.now += Duration::from_millis(100);
        let frames = nodes.take(1, 2, Lane::Progress).into_iter();
        let frames = frames.map(|frame| Frame::decode(&frame.to_bytes()).unwrap());
        batches.push(frames.filter(|frame| matches!(frame, Frame::Report(_))).count());
    }
    assert_eq!(batches.iter().sum::<usize>(), 100);
    assert!(batches.iter().all(|&reports| reports <= 10), "{batches:?}");
}

/// Goal: what all clients have confirmed does not count as lost when newer messages need its place.
#[test]
fn a_busy_topic_reports_no_losses_while_its_client_keeps_up() {
    for (per_second, bytes) in [(10_000, 1), (100, 100_000)] {
        let mut nodes = Nodes::new([1, 2]);
        let (key, now) = (nodes.attach(2), nodes.now);
        nodes.get(2).join(session(), &topic(), now).unwrap();
        nodes.settle();
        let (message, step) = (Message::from("m".repeat(bytes)), Duration::from_millis(50));
        for number in 1..=45 {
            for _ in 0..per_second / 20 {
                let now = nodes.now;
                nodes.get(1).publish(&topic(), Recipients::Everyone, message.clone(), now).unwrap();
            }
            nodes.pass(step, step);
            if number % 15 == 0 {
                assert_eq!(nodes.receive(2, key), per_second / 20 * 15); // As often as a plain WebSocket.
            }
        }
        for core in nodes.cores.values() {
            assert_eq!(core.accounting().stored.dropped.total(), 0, "{per_second} a second");
        }
    }
}

#[test]
fn a_burst_to_a_topic_without_readers_loses_nothing() {
    let mut nodes = Nodes::new([1]);
    (0..30_000).for_each(|_| nodes.publish(1));
    assert_eq!(nodes.get(1).accounting().stored.dropped.total(), 0);
}

#[test]
fn a_node_is_ahead_while_a_peer_that_makes_progress_lags_far_behind() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.publish(1);
    nodes.pass(Duration::from_millis(100), Duration::from_millis(50));
    let now = nodes.now;
    let mut published = 0;
    while !nodes.get(1).is_ahead(now) {
        nodes.get(1).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
        published += 1;
    }
    assert!((8_000..=16_385).contains(&published), "{published}");
    assert!(!nodes.get(1).is_ahead(now + Duration::from_secs(5)), "a stuck peer holds nobody back");
    nodes.settle();
    assert!(!nodes.get(1).is_ahead(now), "the peer was asked to confirm at once");
}
