//! Readers that come back with a position get a gap if, and only if, they have missed something.

use super::{ages::Cluster, *};
use crate::proto::{Reading, Selection, StartAt, dice::Dice};

/// A client whose session ends after each visit.
#[derive(Clone, Default)]
struct Device(Option<Position>);

impl Device {
    /// Reads on a node. Returns the numbers of gaps and of messages.
    fn visit(&mut self, cluster: &mut Cluster, id: u64) -> (usize, usize) {
        let now = cluster.nodes.now;
        let core = cluster.nodes.get(id);
        let number = core.replica().applied().get(core.id()).get();
        let session = SessionId::from_bits(u128::from(id << 32 | number) << 8);
        let key = core.attach(None, session, "/a", &Holder::default(), now).key;
        if let Some(position) = &self.0 {
            core.resume_at(session, &topic(), position);
        }
        core.join(session, &topic(), now).unwrap();
        let batch = core.read(key, ALL);
        self.0 = core.given(key, &topic()).cloned();
        core.close(session, CloseReason::Client, now);
        cluster.nodes.settle();
        (batch.gaps.len(), batch.entries.len())
    }
}

/// Returns a cluster with node 1, and a device that has been there.
fn begin() -> (Cluster, Device) {
    let mut cluster = Cluster::new();
    let mut device = Device::default();
    cluster.start(1);
    device.visit(&mut cluster, 1);
    (cluster, device)
}

#[test]
fn a_position_from_before_a_restart_without_stores_gets_one_gap() {
    let (mut cluster, mut device) = begin();
    cluster.nodes.kill(1);
    cluster.start(2);
    cluster.nodes.publish(2);
    let start = StartAt::Position(device.0.clone().unwrap());
    let (key, _) = cluster.nodes.get(2).subscribe(Selection::Topic(topic()), &start);
    let read = cluster.nodes.get(2).read_subscription(key, ALL).unwrap();
    assert!(matches!(read[0], Reading::Gap { .. }), "{read:?}");
    assert_eq!([2, 2].map(|id| device.visit(&mut cluster, id)), [(1, 1), (0, 0)]);
}

#[test]
fn an_expired_message_of_a_node_that_came_and_went_is_a_gap() {
    let (mut cluster, mut device) = begin();
    cluster.start(2);
    cluster.nodes.publish(2);
    cluster.nodes.kill(2);
    cluster.pass(30);
    cluster.start(3);
    assert_eq!(device.clone().visit(&mut cluster, 3), (1, 0));
    assert_eq!([1, 1, 3].map(|id| device.visit(&mut cluster, id)), [(1, 0), (0, 0), (0, 0)]);
}

#[test]
fn a_topic_that_gave_way_long_ago_is_a_gap_and_an_unused_one_is_none() {
    for gaps in [1, 0] {
        let (mut cluster, mut device) = begin();
        if gaps == 1 {
            cluster.nodes.publish(1);
        }
        let now = cluster.nodes.now;
        let core = cluster.nodes.get(1);
        core.limits.topics = 100;
        for other in 0..4_500 {
            let other = TopicName::parse(&format!("/{other}")).unwrap();
            core.publish(&other, Recipients::Everyone, "m".into(), now).unwrap();
        }
        assert_eq!(device.clone().visit(&mut cluster, 1), (gaps, 0));
        cluster.pass(1);
        cluster.start(2);
        cluster.pass(1);
        cluster.nodes.kill(1);
        cluster.pass(30);
        assert_eq!([2, 2].map(|id| device.visit(&mut cluster, id)), [(gaps, 0), (0, 0)]);
    }
}

/// Publishes a message to each topic, and waits until node 1 has closed them.
fn publish_and_close(nodes: &mut Nodes, topics: impl IntoIterator<Item = String>) {
    for topic in topics {
        let (topic, now) = (TopicName::parse(&topic).unwrap(), nodes.now);
        nodes.get(1).publish(&topic, Recipients::Everyone, "m".into(), now).unwrap();
    }
    while nodes.get(1).replica().topics().named() > 0 {
        nodes.pass(Duration::from_secs(1), Duration::from_millis(250));
    }
}

#[test]
fn a_topic_without_a_history_that_was_closed_long_ago_is_a_gap_on_every_node() {
    for gaps in [1, 0] {
        let mut nodes = Nodes::new([1]);
        publish_and_close(&mut nodes, ["/first".to_owned()]);
        let position = nodes.get(1).replica().applied().clone();
        publish_and_close(&mut nodes, vec![topic().to_string(); gaps]);
        publish_and_close(&mut nodes, (0..4_500).map(|other| format!("/{other}")));
        nodes.start(2);
        nodes.pass(Duration::from_secs(1), Duration::from_millis(10)); // It restores a snapshot.
        for id in [1, 2] {
            let start = StartAt::Position(position.clone());
            let (key, _) = nodes.get(id).subscribe(Selection::Topic(topic()), &start);
            assert_eq!(nodes.get(id).read_subscription(key, ALL).unwrap().len(), gaps, "node {id}");
        }
    }
}

#[test]
fn a_session_keeps_its_gap_when_the_publisher_is_long_dead() {
    let mut cluster = Cluster::new();
    cluster.limits.log.unread_for = Duration::from_secs(10);
    cluster.start(1);
    cluster.start(2);
    let key = cluster.nodes.attach(1);
    let now = cluster.nodes.now;
    cluster.nodes.get(1).join(session(), &topic(), now).unwrap();
    cluster.nodes.publish(2);
    cluster.nodes.kill(2);
    cluster.pass(30);
    assert_eq!(cluster.nodes.get(1).read(key, ALL).gaps.len(), 1);
}

/// Method: nodes restart with and without stores, and are retired before or after their messages expire.
#[test]
fn under_restarts_no_loss_is_silent_and_no_gap_is_false() {
    let mut wrong = Vec::new();
    for seed in 0..seeds(30) {
        let mut dice = Dice::new(seed);
        let mut cluster = Cluster::new();
        cluster.limits.dead_kept = Duration::from_secs([3, 8, 20][dice.below(3)]);
        let mut running = Vec::new();
        for id in 1..=3 {
            cluster.start(id);
            running.push((id, cluster.store(id)));
        }
        let mut devices = vec![(Device::default(), 0); 3];
        let mut published = 0;
        for step in 4..80 {
            let at = dice.below(3);
            match dice.below(4) {
                0 => {
                    let (id, store) = running.remove(at);
                    let store = cluster.kill(id, store);
                    cluster.pass(dice.below(6) as u64);
                    cluster.start_on(step, if seed % 2 == 0 { store } else { Default::default() });
                    running.push((step, cluster.store(step)));
                    cluster.pass(1);
                }
                1 => {
                    cluster.nodes.publish(running[at].0);
                    published += 1;
                }
                _ => {
                    let (device, had) = &mut devices[dice.below(3)];
                    let due = if device.0.is_some() { published - *had } else { 0 };
                    let (gaps, got) = device.visit(&mut cluster, running[at].0);
                    if got > due || gaps != usize::from(got < due) {
                        wrong.push(format!("seed {seed} step {step}: {got} of {due}, {gaps} gaps"));
                    }
                    *had = published;
                }
            }
            cluster.nodes.pass(dice.millis(1..3_000), Duration::from_millis(250));
        }
    }
    assert!(wrong.is_empty(), "{} returns are wrong: {wrong:?}", wrong.len());
}

/// Goal: a subscription begins at its own position, also while the session's former one is still ending.
#[test]
fn a_client_that_subscribes_again_at_once_gets_what_follows_its_position() {
    use crate::proto::{Choice, History};
    let mut nodes = Nodes::new([1, 2]);
    let (now, key) = (nodes.now, nodes.attach(1));
    let channel = TopicName::parse("/b").unwrap();
    nodes.get(1).set_history(vec![("/b".parse().unwrap(), History::default())], now);
    let subscribe = |core: &mut Core| {
        core.join_from(session(), &channel, Choice::CHANNEL, Some(Position::new()), now).unwrap();
        core.admit(key, &channel);
    };
    subscribe(nodes.get(1));
    nodes.get(1).publish(&channel, Recipients::Everyone, "m".into(), now).unwrap();
    assert_eq!(nodes.receive(1, key), 1);

    nodes.get(1).withdraw_choice(session(), &channel, None, now).unwrap();
    subscribe(nodes.get(1));
    assert_eq!(nodes.receive(1, key), 1);
}
