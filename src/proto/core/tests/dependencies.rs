//! Operations that wait for an operation of another journal.

use super::*;
use crate::{
    id::PushKey,
    proto::{
        TailLimits,
        replication::{dependencies::Dependencies, peers::Peers},
        testing::{id, node, start},
    },
};

#[test]
fn a_dead_nodes_operation_is_awaited_while_a_linked_peer_has_it() {
    let now = start();
    let replica = Replica::new(node(1), LogLimits::default());
    let mut peers = Peers::new(node(1), TailLimits::default());
    peers.handle_live(node(2));
    peers.handle_live(node(3));
    peers.liveness.handle_dead(node(3), now);
    let stored = [(node(3), Seq::new(1))].into_iter().collect();
    peers.handle_link_up(node(2), stored, Vec::new(), now);
    let op = Op::Follows { after: id(3, 0) };
    let later = now + Duration::from_secs(20);
    let waits = |peers: &Peers| {
        Dependencies::default().must_wait(id(2, 0), &op, &replica, peers, Duration::MAX, later)
    };
    assert!(waits(&peers));
    peers.handle_link_down(node(2));
    assert!(!waits(&peers), "no peer can send it");
}

#[test]
fn a_leave_does_not_overtake_its_join() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.attach(1);
    let (now, room) = (nodes.now, TopicName::parse("/room").unwrap());
    let except_from_one_to_three = |from, to, _| (from, to) != (1, 3);

    nodes.get(1).join(session(), &room, now).unwrap();
    nodes.settle_where(except_from_one_to_three);
    nodes.get(2).publish(&room, Recipients::Everyone, Message::from("m"), now).unwrap();
    nodes.get(2).leave(session(), &room, now).unwrap();
    nodes.settle_where(except_from_one_to_three);
    nodes.settle();

    let member = nodes.get(3).replica().membership(session(), &room).unwrap();
    assert!(member.until.is_some());
    assert!(member.lacks(id(2, 0)), "the client has not read what came before the leave");
}

/// Goal: a node that has asked a client gets the answer, although it learns at once that the answer is handled too.
///
/// Method: the session moves from node 1 to node 2, whose operations then wait on node 3 for those of node 1.
#[test]
fn a_clients_answer_is_reported_although_its_operations_had_to_wait() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.attach(1);
    let now = nodes.now;
    let except_from_one_to_three = |from, to, _| (from, to) != (1, 3);
    nodes.get(1).join(session(), &topic(), now).unwrap();
    let attached = nodes.get(2).attach(Some(session()), session(), "/a", &Holder::default(), now);
    nodes.settle_where(except_from_one_to_three);

    let key = PushKey::answer("0000000000000003.1", false);
    nodes.get(2).push(attached.key, &key, &Message::from("yes"), now);
    nodes.get(2).finish_push(session(), &key, now);
    nodes.settle_where(except_from_one_to_three);
    assert_eq!(*nodes.get(3).outputs().answers, [], "the operations wait");
    nodes.settle();

    for id in [1, 2, 3] {
        let expected = [(session(), key.clone(), Message::from("yes"))];
        assert_eq!(*nodes.get(id).outputs().answers, expected, "on node {id}");
    }
}
