//! Dead nodes of which a node has no operation, although others may.

use super::*;
use crate::{
    id::{Cause, PushKey},
    proto::{History, HistoryReader, Snapshot, log::published_keys::KEPT_FOR, wire::Marker},
};

const DEAD_KEPT: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(250);

fn core(id: u64, now: Instant) -> Core {
    let limits = CoreLimits { dead_kept: DEAD_KEPT, ..CoreLimits::default() };
    let mut core = Core::new(NodeId::from_bits(id), limits);
    core.set_history(vec![("/a".parse().unwrap(), History::default())], now);
    core
}

fn cluster(ids: impl IntoIterator<Item = u64>) -> Nodes {
    let mut nodes = Nodes::new([]);
    for id in ids {
        nodes.add(core(id, nodes.now));
    }
    nodes
}

/// Moves a node to a side of its own. Each side takes the other for dead.
fn cut_off(nodes: &mut Nodes, id: u64) -> Nodes {
    let mut alone = nodes.cores.remove(&NodeId::from_bits(id)).unwrap();
    nodes.kill(id);
    for &other in nodes.cores.keys() {
        alone.handle_link_down(other);
        alone.handle_dead(other, nodes.now);
    }
    let mut side = Nodes::new([]);
    side.now = nodes.now;
    side.add(alone);
    side
}

fn history_len(core: &mut Core) -> usize {
    core.history(&topic(), HistoryReader::Application, None, 100).entries.len()
}

/// Goal: after a long partition, a node gets the first messages of a node that has died on the other side.
///
/// Method: the other side has retired that node too, or still has its journal.
#[test]
fn a_node_gets_the_first_messages_of_a_dead_node_after_a_long_partition() {
    for lives_for in [Duration::ZERO, DEAD_KEPT * 3] {
        let mut nodes = cluster([1, 2, 3]);
        let mut side = cut_off(&mut nodes, 1);
        nodes.publish(3);
        nodes.pass(lives_for, STEP);
        nodes.kill(3);
        nodes.pass(DEAD_KEPT * 3 - lives_for, STEP);
        side.pass(DEAD_KEPT * 3, STEP);

        nodes.add(side.cores.pop_first().unwrap().1);
        nodes.pass(Duration::from_secs(5), STEP);
        assert_eq!([1, 2].map(|id| history_len(nodes.get(id))), [1, 1], "{lives_for:?}");
    }
}

#[test]
fn a_session_gets_the_first_message_that_a_node_stored_while_it_was_cut_off() {
    let mut nodes = cluster([1, 2]);
    let (key, now) = (nodes.attach(2), nodes.now);
    nodes.get(2).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let mut side = cut_off(&mut nodes, 1);
    side.get(1).handle_disk();
    side.publish(1);
    let stored = side.get(1).poll_work().unwrap();
    nodes.pass(DEAD_KEPT * 2, STEP);

    let now = nodes.now;
    let mut restarted = core(3, now);
    let decode = |frame: Encoded| Frame::decode(&frame.to_bytes()).unwrap();
    let parts = stored.checkpoint.unwrap().map(|part| match decode(part) {
        Frame::Snapshot { part, .. } => part,
        other => panic!("a checkpoint contains {other:?}"),
    });
    restarted.load_checkpoint(parts.collect(), now);
    restarted.finish_loading(now);
    nodes.add(restarted);
    nodes.pass(Duration::from_secs(5), STEP);
    assert_eq!(nodes.receive(2, key), 1);
}

/// Goal: a node's snapshot does not stop its receiver from asking for a journal of which the sender has nothing.
#[test]
fn a_newcomer_gets_the_messages_of_a_dead_node_that_its_donor_never_had() {
    let mut nodes = cluster([1, 2, 3]);
    let mut side = cut_off(&mut nodes, 1);
    nodes.publish(3);
    nodes.kill(3);
    side.publish(1);
    nodes.pass(DEAD_KEPT * 2, STEP);
    side.pass(DEAD_KEPT * 2, STEP);
    side.add(core(4, side.now));
    side.kill(1);

    nodes.add(side.cores.pop_first().unwrap().1);
    nodes.pass(Duration::from_secs(5), STEP);
    assert_eq!([2, 4].map(|id| history_len(nodes.get(id))), [2, 2]);
}

#[test]
fn a_doubt_ends_once_a_node_without_operations_is_forgotten() {
    let mut nodes = cluster([1, 2, 3]);
    let [one, two] = [1, 2].map(NodeId::from_bits);
    let follows = Op::Follows { after: MessageId::new(one, Seq::FIRST) };
    let handled = Op::Handled {
        session: session(),
        key: PushKey::Counted { epoch: 1, number: 1 },
        outcome: None,
    };
    for (seq, op) in (0..).zip([follows, handled]) {
        let (id, now) = (MessageId::new(two, Seq::new(seq)), nodes.now);
        let encoded = Encoded::op(id, &op);
        nodes.get(3).handle_frame(two, Frame::Operation { id, op, encoded }, now);
    }
    nodes.kill(1);
    nodes.kill(2);
    nodes.pass(DEAD_KEPT / 2, STEP);
    assert_eq!(nodes.get(3).doubted().count(), 1);
    nodes.pass(DEAD_KEPT, STEP);
    assert_eq!(nodes.get(3).doubted().count(), 0);
    assert!(nodes.get(3).peers.is_empty());
}

#[test]
fn a_dead_node_is_retired_later_while_a_peer_lacks_its_operations() {
    let mut nodes = cluster([1, 2, 3]);
    let dead = NodeId::from_bits(3);
    nodes.publish(3);
    nodes.pass(Duration::from_secs(2), STEP);
    nodes.cores.remove(&NodeId::from_bits(2)); // It stays linked, and gets nothing more.
    nodes.publish(3);
    nodes.kill(3);
    nodes.pass(DEAD_KEPT * 3 / 2, STEP);
    assert!(!nodes.get(1).replica().is_retired(dead));
    nodes.pass(DEAD_KEPT, STEP);
    assert!(nodes.get(1).replica().is_retired(dead));
}

/// Goal: a node does not wait for a gap that the client's own node will never report.
///
/// Method: an unread message expires on node 1 alone.
#[test]
fn a_dead_node_is_retired_although_the_client_of_a_peer_has_had_no_gap() {
    let mut nodes = Nodes::new([2, 3]);
    let log = LogLimits { unread_for: DEAD_KEPT / 2, ..LogLimits::default() };
    let limits = CoreLimits { dead_kept: DEAD_KEPT, log, ..CoreLimits::default() };
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    nodes.attach(2);
    let now = nodes.now;
    nodes.get(2).join(session(), &topic(), now).unwrap();
    nodes.settle();
    nodes.publish(3);
    nodes.kill(3);
    nodes.pass(DEAD_KEPT * 3, STEP);
    assert!(nodes.get(1).replica().is_retired(NodeId::from_bits(3)));
}

/// Goal: a node that starts when the key of a message is just forgotten does not show its younger duplicate.
#[test]
fn a_duplicate_stays_hidden_when_the_key_of_its_twin_is_forgotten() {
    const APART: Duration = Duration::from_secs(20);
    let publish = |nodes: &mut Nodes, id| {
        let cause = Some(Cause::published("order 17".parse().unwrap()));
        let now = nodes.now;
        nodes
            .get(id)
            .publish_because(&topic(), Recipients::Everyone, "m".into(), cause, now)
            .unwrap();
    };
    let mut nodes = cluster([1, 2]);
    let mut side = cut_off(&mut nodes, 2);
    publish(&mut nodes, 1);
    nodes.pass(APART, STEP);
    side.pass(APART, STEP);
    publish(&mut side, 2);
    nodes.add(side.cores.pop_first().unwrap().1);
    nodes.pass(KEPT_FOR - APART / 2, STEP);

    let now = nodes.now;
    let donor = nodes.get(1).replica();
    let frames = Snapshot::new(donor, 1, &Position::new(), Some(now));
    let parts = frames.map(|frame| match Frame::decode(&frame.to_bytes()).unwrap() {
        Frame::Snapshot { part, .. } => part,
        other => panic!("a snapshot contains {other:?}"),
    });
    let mut newcomer = core(3, now);
    assert!(newcomer.replica.restore(donor.known(), parts.collect::<Vec<_>>(), now));
    let log = &newcomer.replica().topics().by_name(&topic()).unwrap().log;
    let shown: Vec<_> = log.iter().map(|entry| !entry.to().are_none()).collect();
    assert_eq!(shown, [true, false]);
}

/// Goal: a store of 0.2.2 lacks the ends of most retired journals. Its records still show what its node has had.
#[test]
fn a_store_without_the_end_of_a_retired_journal_erases_no_write_and_revives_no_key() {
    let write = |nodes: &mut Nodes, key| {
        let now = nodes.now;
        nodes.get(2).write_map(&topic(), key, Some("1"), now).unwrap();
        nodes.settle();
    };
    let mut nodes = cluster([1, 2]);
    write(&mut nodes, "before");
    let mut side = cut_off(&mut nodes, 1);
    write(&mut nodes, "meanwhile");
    for id in 10..80 {
        side.add(core(id, side.now));
        side.publish(id);
        side.kill(id);
    }
    side.pass(DEAD_KEPT * 3, STEP);
    assert_eq!(side.get(1).replica().known().get(NodeId::from_bits(2)), Seq::FIRST);

    let mut parts = snapshots::parts_of(side.get(1));
    for part in &mut parts {
        if let SnapshotPart::Marker(Marker::Origins(encoded)) = part {
            let lists: [Vec<NodeId>; 2] = rmp_serde::from_read(&encoded[..]).unwrap();
            *encoded = rmp_serde::to_vec(&lists).unwrap().into();
        }
    }
    let now = side.now;
    let mut upgraded = core(3, now);
    upgraded.replica.maps.limits.tombstones = 0;
    upgraded.load_checkpoint(parts, now);
    upgraded.write_map(&topic(), "before", None, now).unwrap();

    let replica = &mut nodes.get(2).replica;
    assert!(replica.restore(upgraded.replica().known(), snapshots::parts_of(&upgraded), now));
    let map = replica.maps().copy_of(&topic());
    assert_eq!(map.entries().map(|entry| entry.key).collect::<Vec<_>>(), ["meanwhile"]);
}
