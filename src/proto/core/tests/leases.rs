//! Tests of what the cluster keeps for readers that are away, and of nodes that must not act alone.

use std::time::Duration;

use super::{ALL, Core, CoreLimits, Nodes, session, topic};
use crate::{
    id::{Cause, NodeId, PushKey, SessionId},
    proto::{
        CoreEvent, Durability, Ended, History, HistoryReader, Impediment, LeaseState, LimitKind,
        Position, Push, Reading, Recipients, Selection, StartAt, SubscriptionKey, TailLimits,
        readers::durable_readers::DurableReaders,
    },
};

const STEP: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

fn subscribe(nodes: &mut Nodes, id: u64, name: &str) -> SubscriptionKey {
    let now = nodes.now;
    nodes.get(id).subscribe_exclusively(name, Selection::Topic(topic()), &StartAt::Now, now).0
}

/// Returns how many messages and gaps a subscription reads.
fn read(nodes: &mut Nodes, id: u64, key: SubscriptionKey) -> (usize, usize) {
    let next = || nodes.get(id).read_subscription(key, ALL).filter(|read| !read.is_empty());
    let all: Vec<_> = std::iter::from_fn(next).flatten().collect();
    let messages = all.iter().filter(|reading| matches!(reading, Reading::Message { .. })).count();
    (messages, all.len() - messages)
}

fn holds(nodes: &mut Nodes, id: u64, key: SubscriptionKey) -> bool {
    matches!(nodes.get(id).lease_state(key), LeaseState::Holding { .. })
}

#[test]
fn two_nodes_that_claim_before_they_hear_of_each_other_do_not_both_read() {
    let mut nodes = Nodes::new([1, 2]);
    let keys = [1, 2].map(|id| (id, subscribe(&mut nodes, id, "a")));
    for _ in 0..20 {
        nodes.now += STEP;
        let now = nodes.now;
        nodes.cores.values_mut().for_each(|core| core.handle_timeout(now));
        assert!(keys.iter().all(|&(id, key)| !holds(&mut nodes, id, key)));
    }
    nodes.pass(SECOND, STEP);
    assert_eq!(keys.iter().filter(|&&(id, key)| holds(&mut nodes, id, key)).count(), 1);
}

#[test]
fn messages_wait_for_an_absent_reader_until_its_name_is_removed() {
    let mut nodes = Nodes::new([1, 2]);
    subscribe(&mut nodes, 2, "a");
    nodes.pass(SECOND, STEP);
    nodes.kill(2);
    nodes.publish(1);
    nodes.pass(60 * SECOND, SECOND);
    assert_eq!(nodes.get(1).replica().topics().messages(), 1);
    let (topics, now) = (Selection::Topic(topic()), nodes.now);
    assert_eq!(nodes.get(1).remove_exclusive("a", &topics, now), Ok(true));
    nodes.pass(SECOND, STEP);
    assert_eq!(nodes.get(1).replica().topics().messages(), 0);
}

#[test]
fn a_reader_that_was_away_for_too_long_gets_a_gap_although_the_publisher_is_forgotten() {
    for is_lost in [false, true] {
        let mut nodes = Nodes::new([1, 2, 3]);
        let key = subscribe(&mut nodes, 2, "a");
        nodes.pass(SECOND, STEP);
        nodes.publish(3);
        assert_eq!(read(&mut nodes, 2, key), (1, 0));
        let token = nodes.get(2).replica().applied().clone();
        nodes.pass(SECOND, STEP);
        nodes.kill(2);
        if is_lost {
            nodes.publish(3);
        }
        nodes.kill(3);
        nodes.pass(CoreLimits::default().dead_kept + 9 * SECOND, SECOND);
        nodes.start(4);
        let key = subscribe(&mut nodes, 4, "a");
        nodes.pass(SECOND, STEP);
        assert_eq!(read(&mut nodes, 4, key), (0, usize::from(is_lost)));

        let (client, now) = (nodes.attach(4), nodes.now);
        let core = nodes.get(4);
        core.resume_at(session(), &topic(), &token);
        core.join(session(), &topic(), now).unwrap();
        assert_eq!(core.read(client, ALL).gaps.len(), usize::from(is_lost));
    }
}

#[test]
fn at_the_limit_of_names_one_without_a_reader_gives_way() {
    let mut nodes = Nodes::new([1]);
    let keys: Vec<_> =
        (0..DurableReaders::MAX).map(|name| subscribe(&mut nodes, 1, &name.to_string())).collect();
    let further = subscribe(&mut nodes, 1, "further");
    assert!(!holds(&mut nodes, 1, further));
    assert_eq!(nodes.get(1).view().near_limits()[0].kind, LimitKind::ExclusiveNames);
    nodes.get(1).unsubscribe(keys[7]);
    nodes.pass(4 * STEP, 2 * STEP);
    assert!(holds(&mut nodes, 1, further));
    assert_eq!(nodes.get(1).view().exclusive_readers_after("").count(), DurableReaders::MAX);
}

#[test]
fn a_subscription_gets_the_first_message_of_a_second_node() {
    let mut nodes = Nodes::new([1]);
    let now = nodes.now;
    let key = nodes.get(1).subscribe(Selection::Topic(topic()), &StartAt::Now).0;
    nodes.get(1).publish_later((&topic(), "a"), &"m".into(), 99 * SECOND, None, now).unwrap();
    nodes.start(2);
    (0..3).for_each(|_| nodes.publish(2));
    assert_eq!(read(&mut nodes, 1, key), (3, 0));
}

#[test]
fn a_push_that_two_nodes_have_handled_is_once_in_the_history() {
    let mut nodes = Nodes::new([1, 2]);
    let now = nodes.now;
    let cause = Cause::new(SessionId::from_bits(9), PushKey::Counted { epoch: 1, number: 1 }, 0);
    for core in nodes.cores.values_mut() {
        core.set_history(vec![("/a".parse().unwrap(), History::default())], now);
        core.publish_because(&topic(), Recipients::Everyone, "m".into(), Some(cause.clone()), now)
            .unwrap();
    }
    nodes.settle();
    let ids = |core: &Core| {
        let page = core.history(&topic(), HistoryReader::Application, None, 9);
        page.entries.iter().map(|entry| entry.id().origin).collect::<Vec<_>>()
    };
    assert!(nodes.cores.values().all(|core| ids(core) == [NodeId::from_bits(1)]));
}

#[test]
fn with_strict_durability_a_node_that_is_cut_off_sends_its_client_away() {
    let mut nodes = Nodes::new([2]);
    let limits = CoreLimits { durability: Durability::Strict(1), ..CoreLimits::default() };
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    let key = |number| PushKey::Counted { epoch: 1, number };
    let (attachment, now) = (nodes.attach(1), nodes.now);
    assert_eq!(nodes.get(1).push(attachment, &key(1), &"m".into(), now), Push::Accepted);
    nodes.kill(2);
    nodes.pass(9 * SECOND, STEP);
    let ended = CoreEvent::AttachmentEnded { key: attachment, why: Ended::Resumed };
    let events = format!("{:?}", nodes.get(1).outputs().events);
    assert!(events.contains(&format!("{ended:?}")), "{events}");
    let (attachment, now) = (nodes.attach(1), nodes.now);
    assert_eq!(nodes.get(1).push(attachment, &key(1), &"m".into(), now), Push::Later);
    assert_eq!(nodes.get(1).session_of(attachment), None);
}

#[test]
fn a_node_knows_that_a_peer_has_no_room_for_its_operations() {
    let mut nodes = Nodes::new([1]);
    let now = nodes.now;
    let full = (2..)
        .take(Position::MAX_OTHERS + 1)
        .map(|node| (NodeId::from_bits(node), crate::id::Seq::new(1)));
    assert!(!nodes.get(1).impediments().contains(Impediment::Ignored));
    nodes.get(1).handle_link_up(NodeId::from_bits(2), full.collect(), now);
    assert!(nodes.get(1).impediments().contains(Impediment::Ignored));
}

/// Returns a node that knows the time of day. With a short tail, peers catch up by snapshots.
fn timed(id: u64, seconds: u32, stable_ops: usize, nodes: &Nodes) -> Core {
    let tail = TailLimits { stable_ops, ..TailLimits::default() };
    let mut core = Core::new(NodeId::from_bits(id), CoreLimits { tail, ..CoreLimits::default() });
    core.set_calendar(seconds * SECOND, nodes.now);
    core
}

fn epoch(core: &Core, key: SubscriptionKey) -> Option<u64> {
    if let LeaseState::Holding { epoch } = core.lease_state(key) { Some(epoch) } else { None }
}

#[test]
fn a_holder_takes_a_new_epoch_if_a_node_that_started_alone_had_a_higher_one() {
    for stable_ops in [1, 1_000] {
        let mut nodes = Nodes::new([]);
        for id in [1, 2] {
            nodes.add(timed(id, 1_000, stable_ops, &nodes));
        }
        let key = subscribe(&mut nodes, 1, "a");
        nodes.pass(SECOND, STEP);
        nodes.publish(2);
        assert_eq!(read(&mut nodes, 1, key), (1, 0));
        nodes.publish(2);

        let mut late = timed(3, 5_000, stable_ops, &nodes); // Its clock is ahead.
        let topics = Selection::Topic(topic());
        let blind = late.subscribe_exclusively("a", topics, &StartAt::Now, nodes.now).0;
        let fence = epoch(&late, blind).unwrap();
        nodes.add(late);
        nodes.pass(SECOND, STEP);
        let turn = epoch(nodes.get(1), key);
        assert!(turn > Some(fence) && !holds(&mut nodes, 3, blind), "{turn:?} after {fence}");
        assert_eq!(read(&mut nodes, 1, key), (1, 0));
        nodes.pass(SECOND, STEP);
        assert_eq!(epoch(nodes.get(1), key), turn);
    }
}

/// Method: a node that was cut off knows as little as one with an old store.
#[test]
fn a_claim_with_an_old_position_does_not_move_the_reader_back() {
    for (stable_ops, is_reader_gone) in [(1, false), (1, true), (1_000, false), (1_000, true)] {
        let mut nodes = Nodes::new([]);
        for id in [1, 2, 3] {
            nodes.add(timed(id, 1_000, stable_ops, &nodes));
        }
        let key = subscribe(&mut nodes, 1, "a");
        nodes.pass(SECOND, STEP);
        let mut old = nodes.cores.remove(&NodeId::from_bits(3)).unwrap();
        nodes.kill(3);
        for peer in [1, 2].map(NodeId::from_bits) {
            old.handle_link_down(peer);
            old.handle_dead(peer, nodes.now);
        }
        old.handle_timeout(nodes.now + SECOND);
        for _ in 0..20 {
            nodes.publish(2);
            assert_eq!(read(&mut nodes, 1, key), (1, 0));
            nodes.pass(SECOND, STEP);
        }
        nodes.publish(2);
        if is_reader_gone {
            nodes.kill(1);
        }
        let topics = Selection::Topic(topic());
        let key = old.subscribe_exclusively("a", topics, &StartAt::Now, nodes.now).0;
        assert!(epoch(&old, key).is_some());
        nodes.add(old);
        assert_eq!(read(&mut nodes, 3, key), (0, 0), "it waits for what its peers know");
        nodes.pass(SECOND, STEP);
        assert_eq!(read(&mut nodes, 3, key), (1, 0), "{stable_ops}, {is_reader_gone}");
    }
}

#[test]
fn a_holder_that_wakes_without_peers_gets_a_higher_epoch_than_its_successor_had() {
    let mut nodes = Nodes::new([]);
    for id in [1, 2] {
        nodes.add(timed(id, 1_000, 1_000, &nodes));
    }
    let first = subscribe(&mut nodes, 1, "a");
    nodes.pass(SECOND, STEP);
    let second = subscribe(&mut nodes, 2, "a");
    let mut frozen = nodes.cores.remove(&NodeId::from_bits(1)).unwrap();
    nodes.kill(1);
    nodes.pass(5 * SECOND, STEP);
    let fence = epoch(nodes.get(2), second).unwrap();
    nodes.kill(2);

    frozen.handle_timeout(nodes.now);
    frozen.handle_link_down(NodeId::from_bits(2));
    frozen.handle_dead(NodeId::from_bits(2), nodes.now);
    nodes.add(frozen);
    nodes.pass(9 * SECOND, STEP);
    assert!(epoch(nodes.get(1), first) > Some(fence));
}

#[test]
fn the_last_position_of_a_reader_is_part_of_the_hand_over() {
    let mut nodes = Nodes::new([1, 2]);
    let first = subscribe(&mut nodes, 1, "a");
    nodes.pass(SECOND, STEP);
    let second = subscribe(&mut nodes, 2, "a");
    nodes.publish(2);
    assert_eq!(read(&mut nodes, 1, first), (1, 0));
    nodes.get(1).begin_leaving();
    nodes.settle();
    nodes.kill(1);
    nodes.pass(SECOND, STEP);
    assert!(holds(&mut nodes, 2, second));
    assert_eq!(read(&mut nodes, 2, second), (0, 0));
}
