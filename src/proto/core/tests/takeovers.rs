//! Tests of session takeovers: what the new owner learns from the previous one, and how long it waits for that.

use super::*;
use crate::proto::{Detachment, Parting};

/// Goal: the node to which a client moves learns whether the client has lost its connection to the last one,
/// even if it claims the session before it can know, or before the last one has noticed.
#[test]
fn a_new_owner_learns_how_the_client_left_the_last_owner() {
    type Leave = fn(&mut Core, AttachmentKey, Instant);
    let cases: [(&str, Leave, Parting); 3] = [
        ("between two polls", |core, key, _| core.set_away(key, true), Parting::Whole),
        ("unnoticed", |_, _, _| {}, Parting::Lost),
        (
            "noticed",
            |core, key, now| core.detach(key, Detachment::Lost, Duration::from_secs(120), now),
            Parting::Lost,
        ),
    ];
    for (case, leave, expected) in cases {
        let mut nodes = Nodes::new([1, 2]);
        let (now, key) = (nodes.now, nodes.attach(1));
        leave(nodes.get(1), key, now);
        let holder = Holder::default();
        let attached = nodes.get(2).attach(Some(session()), session(), "/a", &holder, now);
        assert!(attached.resumed && !attached.was_gone, "the loss is not known here yet");
        assert_eq!(nodes.get(2).parting(attached.key), None);
        nodes.settle();
        assert!(!nodes.get(2).is_taking_over(session()));
        assert_eq!(nodes.get(2).parting(attached.key), Some(expected), "{case}");
    }
}

#[test]
fn a_takeover_from_a_dead_node_reports_the_connection_as_lost() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let now = nodes.now;
    nodes.attach(1);
    let holder = Holder::default();
    let attached = nodes.get(2).attach(Some(session()), session(), "/a", &holder, now);
    nodes.kill(1);
    nodes.pass(Duration::from_secs(5), Duration::from_millis(100));
    assert!(!nodes.get(2).is_taking_over(session()));
    assert_eq!(nodes.get(2).parting(attached.key), Some(Parting::Lost));
}

/// Goal: after a crash that no node has noticed yet, a client that reports what it has gets the next messages
/// at once, and each of them once. Any other client waits for its last node.
///
/// Method: the client of node 1 has confirmed one message, and received another one of which node 2 has no
/// report. Then node 1 is silent.
#[test]
fn a_client_that_reports_its_position_does_not_wait_for_its_last_node() {
    for reports in [true, false] {
        let mut nodes = Nodes::new([1, 2]);
        let (key, now) = (nodes.attach(1), nodes.now);
        nodes.get(1).join(session(), &topic(), now).unwrap();
        nodes.settle();
        nodes.publish(2);
        assert_eq!(nodes.receive(1, key), 1);
        nodes.pass(Duration::from_millis(100), Duration::from_millis(100));
        nodes.publish(2);
        assert_eq!(nodes.get(1).read(key, ALL).entries.len(), 1);
        let position = nodes.get(1).given(key, &topic()).unwrap().clone();
        nodes.cores.remove(&NodeId::from_bits(1));

        let (holder, now) = (Holder::default(), nodes.now);
        let key = nodes.get(2).attach(Some(session()), session(), "/a", &holder, now).key;
        if reports {
            nodes.get(2).resume_at(session(), &topic(), &position);
        }
        nodes.publish(2);
        assert!(nodes.get(2).is_asking(session()));
        let batch = nodes.get(2).read(key, ALL);
        assert_eq!((batch.entries.len(), batch.is_partial), (usize::from(reports), reports));
        nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
        let left = nodes.get(2).read(key, ALL).entries.len();
        assert_eq!(left, if reports { 0 } else { 2 }, "nothing is lost");
    }
}

/// Goal: a client that reports no position waits for its previous node only while that node is reachable.
#[test]
fn a_takeover_does_not_wait_for_a_node_whose_process_is_gone() {
    let (mut nodes, one) = (Nodes::new([1, 2]), NodeId::from_bits(1));
    let now = nodes.now;
    nodes.attach(1);
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    nodes.cores.remove(&one);
    nodes.publish(2);

    let holder = Holder::default();
    let attach = |core: &mut Core| core.attach(Some(session()), session(), "/a", &holder, now).key;
    let key = attach(nodes.get(2));
    assert!(
        std::mem::take(nodes.get(2).outputs().has_asked) && nodes.get(2).asked().contains(&one)
    );
    assert_eq!(nodes.get(2).read(key, ALL).entries.len(), 0);
    nodes.get(2).handle_unreachable(one);
    assert!(std::mem::take(nodes.get(2).outputs().wakes).contains(&key));
    assert_eq!(nodes.get(2).read(key, ALL).entries.len(), 1);
    assert!(nodes.get(2).asked().is_empty());
}

#[test]
fn the_last_owner_answers_each_of_many_simultaneous_takeovers() {
    let mut nodes = Nodes::new([1, 2]);
    let now = nodes.now;
    for node in [1, 2] {
        for id in (1..=400).map(SessionId::from_bits) {
            nodes.get(node).attach(Some(id), id, "/a", &Holder::default(), now);
        }
        nodes.settle();
    }
    assert!(nodes.get(2).asked().is_empty());
}

/// Goal: a client that moves on twice before its claims replicate keeps its newest connection.
#[test]
fn a_claim_that_succeeds_a_rival_does_not_end_a_newer_connection() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.attach(3);
    let now = nodes.now;
    nodes.get(3).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let attach = |core: &mut Core| {
        core.attach(Some(session()), session(), "/a", &Holder::default(), now).key
    };
    let mut late = nodes.cores.remove(&NodeId::from_bits(3)).unwrap();
    for node in [1, 2] {
        let key = attach(nodes.get(node));
        nodes.get(node).set_away(key, true);
        nodes.settle();
    }
    let key = attach(&mut late);
    nodes.cores.insert(late.id(), late);
    nodes.settle();
    assert_eq!(nodes.get(3).attachment_of(session()), Some(key));
    assert_eq!(nodes.get(1).replica().owner(session()), Some(NodeId::from_bits(3)));
}
