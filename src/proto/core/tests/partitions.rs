//! Tests of partitions that heal.

use super::*;
use crate::proto::{Choice, TailLimits};

/// Goal: a node that learns at once that the other side has claimed thousands of its sessions takes them back
/// one after the other.
///
/// Method: a snapshot contains enough sessions to overflow the stack if they were handled recursively.
#[test]
fn a_node_reclaims_thousands_of_sessions_without_overflowing_the_stack() {
    const SESSIONS: u128 = 4_000;
    let tail = TailLimits { stable_ops: 1, ..TailLimits::default() };
    let mut nodes = Nodes::new([]);
    for id in [1, 2] {
        nodes.add(Core::new(NodeId::from_bits(id), CoreLimits { tail, ..CoreLimits::default() }));
    }
    let now = nodes.now;
    for id in 0..SESSIONS {
        nodes.get(1).attach(None, SessionId::from_bits(id), "/a", &Holder::default(), now);
    }
    nodes.settle();
    let (one, other) = (NodeId::from_bits(1), NodeId::from_bits(2));
    for (id, peer) in [(1, other), (2, one)] {
        nodes.get(id).handle_link_down(peer);
        nodes.get(id).handle_dead(peer, now);
    }
    nodes.pass(Duration::from_secs(20), Duration::from_secs(1));
    assert_eq!(owned_by(&mut nodes, 2), SESSIONS as usize, "it takes the other for dead");

    let now = nodes.now;
    let have = [1, 2].map(|id| nodes.get(id).replica().applied().clone());
    for (id, peer, have) in [(1, other, &have[1]), (2, one, &have[0])] {
        nodes.get(id).handle_live(peer, now);
        nodes.get(id).handle_link_up(peer, have.clone(), now);
    }
    nodes.settle();
    nodes.pass(Duration::from_millis(100), Duration::from_millis(1)); // Some at a time.
    assert_eq!(owned_by(&mut nodes, 1), SESSIONS as usize, "their clients are there");
    assert_eq!(owned_by(&mut nodes, 2), 0);
}

/// Method: node 1 closes the session, and forgets that. Only then does it hear of a later claim of node 2.
#[test]
fn a_session_that_one_side_of_a_long_partition_has_closed_ends_on_both() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(2);
    nodes.settle();
    let now = nodes.now;
    nodes.get(1).close(session(), CloseReason::Application, now);
    nodes.get(2).attach(Some(session()), SessionId::from_bits(99), "/a", &Holder::default(), now);
    nodes.get(1).replica.sweep_tombstones(now + Duration::from_secs(601));
    nodes.settle_where(|from, _, _| from == 2);
    assert!(nodes.get(1).replica().session(session()).is_some(), "the claim has revived it");
    nodes.settle();
    assert_eq!([1, 2].map(|id| nodes.get(id).replica().session_count()), [0, 0]);
}

/// Goal: a topic that seemed to have no members drops a message and is forgotten. A member that is heard of
/// later still gets a gap.
///
/// Method: the two nodes have never met. One of them forgets the topic, and then opens it again or not,
/// before it hears of the other's client. So its snapshot contains either an open topic or a forgotten one.
#[test]
fn a_forgotten_topic_still_causes_a_gap() {
    let unread_for = Duration::from_secs(2);
    for is_opened_again in [false, true] {
        let mut nodes = Nodes::new([1]);
        let tail = TailLimits { stable_ops: 1, ..TailLimits::default() };
        let log = LogLimits { unread_for, ..LogLimits::default() };
        let now = nodes.now;
        let key = nodes.attach(1);
        nodes.get(1).join(session(), &topic(), now).unwrap();
        nodes.get(1).set_ready(session(), now);

        let mut apart =
            Core::new(NodeId::from_bits(2), CoreLimits { tail, log, ..CoreLimits::default() });
        apart.publish(&topic(), Recipients::Everyone, Message::from("m"), now).unwrap();
        let elsewhere = TopicName::parse("/elsewhere").unwrap();
        for _ in 0..2 {
            apart.publish(&elsewhere, Recipients::Everyone, Message::from("m"), now).unwrap();
        }
        nodes.now = now + 2 * unread_for;
        apart.handle_timeout(nodes.now);
        assert!(apart.replica().topics().find(&topic()).is_none(), "it is forgotten");
        if is_opened_again {
            apart.publish(&topic(), Recipients::Everyone, Message::from("n"), nodes.now).unwrap();
        }
        nodes.add(apart);

        let batch = nodes.get(1).read(key, ALL);
        assert_eq!(batch.entries.len(), usize::from(is_opened_again));
        assert_eq!(batch.gaps.len(), 1, "opened again: {is_opened_again}");
    }
}

/// Goal: a message that was dropped because all sessions had it, in a topic that was then forgotten, is counted as lost
/// once a session is heard of that will not get it.
///
/// Method: that session's node gets the message from the journal, or else a snapshot without it.
#[test]
fn a_message_is_recounted_as_lost_only_for_a_late_member_that_misses_it() {
    for (stable_ops, lost) in [(100, 0), (0, 1)] {
        let mut nodes = Nodes::new([1]);
        let now = nodes.now;
        let key = nodes.attach(1);
        nodes.get(1).join(session(), &topic(), now).unwrap();

        let tail = TailLimits { stable_ops, ..TailLimits::default() };
        let mut apart =
            Core::new(NodeId::from_bits(2), CoreLimits { tail, ..CoreLimits::default() });
        apart.publish(&topic(), Recipients::Everyone, Message::from("m"), now).unwrap();
        nodes.now = now + 2 * LogLimits::default().floor;
        apart.handle_timeout(nodes.now);
        assert!(apart.replica().topics().find(&topic()).is_none(), "it is forgotten");
        nodes.add(apart);

        assert_eq!(nodes.get(1).read(key, ALL).entries.len() as u64, 1 - lost);
        for tally in [nodes.get(2).accounting().stored, nodes.get(2).accounting().published] {
            assert_eq!((tally.acknowledged, tally.dropped.unheard), (1 - lost, lost));
            assert_eq!(tally.unaccounted(), 0);
        }
    }
}

/// Returns how many sessions a node considers its own.
fn owned_by(nodes: &mut Nodes, id: u64) -> usize {
    let core = nodes.get(id);
    core.replica().sessions().filter(|session| session.claim.node == core.id()).count()
}

/// Goal: messages that nobody waits for are confirmed together, so that the work does not grow with the square of
/// the cluster's size.
#[test]
fn messages_are_confirmed_together_and_soon_to_all() {
    const NODES: usize = 5;
    const MESSAGES: usize = 10;
    let mut nodes = Nodes::new(1..=NODES as u64);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    nodes.confirmations = 0;
    (0..MESSAGES).for_each(|_| nodes.publish(1));
    assert_eq!(nodes.confirmations, 0);
    nodes.pass(Duration::from_millis(75), Duration::from_millis(25));
    assert_eq!(nodes.confirmations, (NODES - 1) * (NODES - 1));
    let all = nodes.get(1).replica().applied().clone();
    let heard_of = nodes.get(2).heard_of();
    assert!(heard_of.includes(&all), "{heard_of:?}");
}

/// Goal: a node of a large cluster can leave soon, although others keep publishing.
#[test]
fn a_leaving_node_finishes_its_handover_while_others_keep_publishing() {
    let mut nodes = Nodes::new(1..=10);
    nodes.publish(1);
    nodes.publish(2);
    nodes.get(1).begin_leaving();
    let view = nodes.get(1).replica().applied().clone();
    for _ in 0..50 {
        nodes.publish(2);
        nodes.pass(Duration::from_millis(10), Duration::from_millis(10));
    }
    let core = nodes.get(1);
    assert!(core.has_handed_over(&view) && *core.replica().applied() != view);
}

/// Goal: after a node dies, the survivors compare its journal at once, and can fill each other's gaps.
#[test]
fn survivors_exchange_their_stored_positions_as_soon_as_a_node_dies() {
    let mut nodes = Nodes::new(1..=10);
    nodes.publish(1);
    nodes.confirmations = 0;
    nodes.kill(1);
    assert!(nodes.confirmations >= 9 * 8, "{}", nodes.confirmations);
    let two = nodes.get(2).replica().applied().clone();
    assert!(nodes.get(3).heard_of().includes(&two));
}

#[test]
fn a_subscription_at_the_next_node_outranks_a_leave_that_arrives_late() {
    let mut nodes = Nodes::new([1, 2]);
    let (now, channel) = (nodes.now, TopicName::parse("/channel").unwrap());
    nodes.attach(2);
    nodes.get(2).join_from(session(), &channel, Choice::CHANNEL, None, now).unwrap();
    nodes.settle();
    nodes.get(2).withdraw_choice(session(), &channel, None, now).unwrap();
    nodes.get(1).attach(Some(session()), SessionId::from_bits(99), "/a", &Holder::default(), now);
    nodes.get(1).join_from(session(), &channel, Choice::CHANNEL, None, now).unwrap();
    nodes.settle();
    assert!([1, 2].into_iter().all(|id| nodes.get(id).replica().is_member(session(), &channel)));
}
