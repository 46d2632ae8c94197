//! Tests of what decides when a message may be dropped: memberships, read positions, reports and copies.

use super::*;
use crate::proto::{Batch, History, LiveTopic, Stamp};

#[test]
fn a_session_that_rejoins_before_it_departs_misses_nothing() {
    let mut nodes = Nodes::new([1]);
    let (key, now) = (nodes.attach(1), nodes.now);
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.publish(1);
    nodes.get(1).leave(session(), &topic(), now).unwrap();
    nodes.publish(1);
    let core = nodes.get(1);
    assert_eq!(core.read(key, ALL).entries.len(), 1, "the message before the leave");
    core.join(session(), &topic(), now).unwrap();
    assert_eq!(core.read(key, ALL).entries.len(), 1, "the message after the leave");
}

#[test]
fn a_join_that_arrives_after_its_departure_has_no_effect() {
    let mut nodes = Nodes::new([1]);
    nodes.attach(1);
    let state = nodes.get(1).replica().state_of(session()).unwrap();
    let epoch = state.session.claim.epoch;
    let join = Op::Joined {
        session: session(),
        epoch,
        topic: topic(),
        from: Position::new(),
        choice: Default::default(),
    };
    let left = Stamp::new(epoch, NodeId::from_bits(2), Seq::new(1));
    let departure = Op::Departed { session: session(), topic: topic(), left };
    let mut replica = Replica::new(NodeId::from_bits(9), CoreLimits::default().log);
    for (origin, seq, op) in [(1, 0, Op::SessionClaimed(state)), (1, 1, departure), (2, 0, join)] {
        let id = MessageId::new(NodeId::from_bits(origin), Seq::new(seq));
        assert!(replica.apply(id, op, nodes.now));
    }
    assert!(replica.membership(session(), &topic()).is_none());
}

#[test]
fn a_report_covers_a_session_that_joined_on_a_retired_node() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(2).join(session(), &topic(), now).unwrap();
    nodes.settle();
    nodes.publish(1);
    nodes.kill(2);
    let Core { id, replica, large, .. } = nodes.get(1);
    assert!(replica.forget(NodeId::from_bits(2)));
    let open = replica.topics().find(&topic()).unwrap();
    let report = large.report_on(open, replica, usize::MAX).unwrap();
    let member = replica.membership(session(), &topic()).unwrap();
    assert!(report.position_of(*id, replica.session(session()).unwrap(), member).is_some());
}

/// Goal: a node stops reporting on a session that has moved, even in a topic that the claim does not name.
#[test]
fn a_session_that_moves_leaves_the_index_of_a_large_topic() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let (now, [one, two]) = (nodes.now, [1, 2].map(NodeId::from_bits));
    nodes.get(2).attach(Some(session()), session(), "/a", &Holder::default(), now);
    let claim = nodes.get(2).poll_transmit(one, Lane::Journal, usize::MAX, now);
    let core = nodes.get(1);
    core.join(session(), &topic(), now).unwrap();
    core.publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
    let open = core.replica.topics().find(&topic()).unwrap();
    let at_once = 0; // Every topic with a member is large.
    assert!(core.large.report_on(open, &core.replica, at_once).is_some());
    for frame in claim {
        core.handle_frame(two, Frame::decode(&frame.to_bytes()).unwrap(), now);
    }
    assert_eq!(core.large.report_on(open, &core.replica, at_once), None);
}

#[test]
fn a_node_asks_a_peer_for_what_a_broken_link_does_not_deliver() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.get(1).handle_link_down(NodeId::from_bits(3));
    nodes.get(3).handle_link_down(NodeId::from_bits(1));
    nodes.attach(1);
    nodes.pass(Duration::from_secs(3), Duration::from_millis(100));
    assert!(nodes.get(3).replica().session(session()).is_some());
}

#[test]
fn a_lent_reader_is_woken_for_each_message_and_keeps_its_position() {
    let mut nodes = Nodes::new([1]);
    let (key, now) = (nodes.attach(1), nodes.now);
    let core = nodes.get(1);
    core.join(session(), &topic(), now).unwrap();
    assert!(core.read(key, ALL).is_empty());
    let mut live = LiveTopic::new(core.replica().topics().find(&topic()).unwrap());
    let loan = core.lend(key, &mut live, "reader").unwrap();
    let [_, last] = ["first", "last"].map(|text| {
        let id = core.publish(&topic(), Recipients::Everyone, Message::from(text), now).unwrap();
        assert_eq!(core.supply(&mut live, now), ["reader"], "{text}");
        assert!(live.read(loan, ALL, now, &mut Batch::default()));
        id
    });
    core.take_back(loan, &mut live);
    assert!(core.given(key, &topic()).unwrap().covers(last));
}

/// Goal: the retirement of a node does not hide an earlier message of another dead node, or its gap.
///
/// Method: the later message arrives first, and the session reads only that one. Each may be kept or dropped.
#[test]
fn a_retirement_waits_for_earlier_messages_that_arrived_late() {
    let (short, long) = (Duration::from_secs(8), Duration::from_secs(600));
    let got = [(short, short), (short, long), (long, long)].map(|(kept_for, unread_for)| {
        let mut limits = CoreLimits::default();
        (limits.dead_kept, limits.log.unread_for) = (short * 2, unread_for);
        let mut nodes = Nodes::new([2, 3]);
        let (now, [one, three]) = (nodes.now, [1, 3].map(NodeId::from_bits));
        nodes.add(Core::new(one, limits));
        let history = History { kept_for, ..History::default() };
        nodes.get(1).set_history(vec![("/a".parse().unwrap(), history)], now);
        let key = nodes.attach(1);
        nodes.get(1).join(session(), &topic(), now).unwrap();
        nodes.settle();
        for id in [2, 3] {
            nodes.get(id).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
        }
        for frame in nodes.get(3).poll_transmit(one, Lane::Journal, usize::MAX, now) {
            nodes.get(1).handle_frame(three, Frame::decode(&frame.to_bytes()).unwrap(), now);
        }
        assert_eq!(nodes.receive(1, key), 1);
        nodes.kill(2);
        nodes.kill(3);
        nodes.pass(short * 5, Duration::from_secs(1));

        let key = nodes.attach(1);
        let core = nodes.get(1);
        let batch = core.read(key, ALL);
        if let Some(mark) = core.mark(key) {
            core.acknowledge(key, mark);
        }
        nodes.pass(short, Duration::from_secs(1));
        assert!(nodes.get(1).replica().is_retired(three));
        (batch.gaps.len(), batch.entries.len())
    });
    assert_eq!(got, [(1, 0), (0, 1), (0, 1)]);
}

#[test]
fn a_position_from_another_node_counts_before_the_first_message_of_a_topic_arrives() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(2);
    let now = nodes.now;
    nodes.get(2).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let first = nodes.get(1).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
    let position = nodes.get(1).replica().applied().clone();

    let core = nodes.get(2);
    let open = core.replica.topics().find(&topic()).unwrap();
    core.handle_acknowledged(session(), vec![(open, position)]);

    assert!(core.replica.membership(session(), &topic()).unwrap().acknowledged.covers(first));
}
