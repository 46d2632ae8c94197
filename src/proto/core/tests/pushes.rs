//! Pushes, and the nodes whose handlers receive them.

mod channels;
mod fences;
mod holds;
mod moves;
mod outcomes;
mod posts;

use super::*;
use crate::{
    id::{Cause, PushKey},
    proto::{Detachment, Level, Push, Snapshot, StoredPush},
};

fn key(number: u64) -> PushKey {
    PushKey::Counted { epoch: 9, number }
}

impl Nodes {
    fn push(&mut self, id: u64, attachment: AttachmentKey, number: u64) -> Push {
        let now = self.now;
        let pushed = self.get(id).push(attachment, &key(number), &Message::from("p"), now);
        self.settle();
        pushed
    }

    /// Passes the pushes that are due on node `id` to its handler, and returns their keys.
    fn begun(&mut self, id: u64) -> Vec<PushKey> {
        let (now, core) = (self.now, self.get(id));
        let mut begun = Vec::new();
        while let Some(event) = core.outputs().events.pop_front() {
            if let CoreEvent::Pushed { session, .. } = event
                && let Some((key, _)) = core.begin_push(session.id, now)
            {
                begun.push(key);
            }
        }
        begun
    }

    fn finish(&mut self, id: u64, number: u64) {
        let now = self.now;
        self.get(id).finish_push(session(), &key(number), now);
        self.settle();
    }

    fn acknowledged(&mut self, id: u64, attachment: AttachmentKey) -> Vec<(PushKey, Level, usize)> {
        let told = self.get(id).read(attachment, ALL).acknowledged.into_iter();
        told.map(|StoredPush { key, level, nodes }| (key, level, nodes)).collect()
    }
}

#[test]
fn a_push_is_stored_acknowledged_and_handled_once() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    assert_eq!(nodes.push(1, attachment, 1), Push::Accepted);
    assert_eq!(nodes.acknowledged(1, attachment), [(key(1), Level::Replicated, 2)]);
    assert_eq!(nodes.push(1, attachment, 1), Push::Accepted, "it was sent again");
    assert_eq!(nodes.acknowledged(1, attachment), [(key(1), Level::Replicated, 2)]);
    assert_eq!(nodes.begun(1), [key(1)]);
    assert_eq!(nodes.begun(2), []);
    nodes.finish(1, 1);
    assert_eq!(nodes.push(1, attachment, 1), Push::Accepted);
    assert_eq!(nodes.begun(1), []);
    for core in nodes.cores.values() {
        assert!(core.replica().inbox(session()).unwrap().is_idle());
    }
}

#[test]
fn a_lone_node_acknowledges_a_push_at_once_unless_it_just_lost_its_peer() {
    let mut nodes = Nodes::new([1]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    assert_eq!(nodes.acknowledged(1, attachment), [(key(1), Level::Local, 1)]);
    nodes.start(2);
    nodes.kill(2);
    nodes.push(1, attachment, 2);
    assert_eq!(nodes.acknowledged(1, attachment), []);
    nodes.pass(Duration::from_secs(3), Duration::from_millis(100));
    assert_eq!(nodes.acknowledged(1, attachment), [(key(2), Level::Local, 1)]);
}

#[test]
fn a_push_does_not_wait_for_a_dead_node_that_was_never_a_peer() {
    let mut nodes = Nodes::new([2, 3]);
    nodes.publish(3);
    nodes.kill(3);
    nodes.start(1);
    let attachment = nodes.attach(1);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert!(nodes.get(1).replica().known().get(NodeId::from_bits(3)) > Seq::FIRST);
    nodes.kill(2);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    // Meanwhile node 1 gives up on node 3, which it knows only from a message.
    for number in 1..=8 {
        nodes.pass(Duration::from_secs(1), Duration::from_millis(100));
        nodes.push(1, attachment, number);
        assert_eq!(nodes.acknowledged(1, attachment), [(key(number), Level::Local, 1)]);
    }
}

#[test]
fn a_push_does_not_wait_for_a_peer_that_has_left() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.get(2).say_goodbye();
    nodes.settle();
    nodes.kill(2);
    nodes.push(1, attachment, 1);
    assert_eq!(nodes.acknowledged(1, attachment), [(key(1), Level::Local, 1)]);
}

/// Goal: a client that sends the same push again and again does not fill the memory while nothing can be
/// stored.
#[test]
fn a_client_is_not_read_from_while_too_many_of_its_pushes_are_not_stored() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    let now = nodes.now;
    let core = nodes.get(1);
    let mut push = || core.push(attachment, &key(1), &Message::from("p"), now);
    let taken = (0..10_000).take_while(|_| push() == Push::Accepted).count();
    assert!(taken < 2_000, "{taken}");
    assert_eq!(push(), Push::Later);
    nodes.settle();
    assert!(std::mem::take(nodes.get(1).outputs().wakes).contains(&attachment));
    assert_eq!(nodes.acknowledged(1, attachment).len(), taken);
    assert_eq!(nodes.push(1, attachment, 1), Push::Accepted);
}

#[test]
fn the_next_owner_begins_no_push_until_the_running_one_is_handled_or_its_runner_is_gone() {
    for (ending, expected) in [("returns", 2), ("resigns", 1), ("dies", 1)] {
        let mut nodes = Nodes::new([1, 2]);
        let attachment = nodes.attach(1);
        nodes.push(1, attachment, 1);
        assert_eq!(nodes.begun(1), [key(1)]);
        nodes.push(1, attachment, 2);
        nodes.attach(2);
        let now = nodes.now;
        assert!(nodes.get(1).begin_push(session(), now).is_none());
        assert_eq!(nodes.begun(2), []);
        match ending {
            "returns" => nodes.finish(1, 1),
            "resigns" => nodes.get(1).resign_push(session(), &key(1), now),
            _ => nodes.kill(1),
        }
        nodes.settle();
        assert_eq!(nodes.begun(2), (expected..=2).map(key).collect::<Vec<_>>(), "it {ending}");
    }
}

#[test]
fn a_message_is_not_published_again_after_its_handlers_node_died() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    let publish = |nodes: &mut Nodes, id, index| {
        let cause = Some(Cause::new(session(), key(1), index));
        let (now, core) = (nodes.now, nodes.get(id));
        let message = Message::from("effect");
        let id = core.publish_because(&topic(), Recipients::Everyone, message, cause, now).unwrap();
        nodes.settle();
        id
    };
    let first = publish(&mut nodes, 1, 0);
    nodes.kill(1);
    assert_eq!(nodes.begun(2), [key(1)]);
    assert_eq!(publish(&mut nodes, 2, 0), first);
    assert_ne!(publish(&mut nodes, 2, 1), first);
}

#[test]
fn the_next_operations_follow_a_message_that_is_not_published_again() {
    let mut nodes = Nodes::new([1, 2]);
    let [first, second] = [1, 2].map(|id| {
        let (now, core, cause) = (nodes.now, nodes.get(id), Some(Cause::published(key(1))));
        let id = core.publish_because(&topic(), Recipients::Everyone, "m".into(), cause, now);
        nodes.pass(Duration::from_millis(100), Duration::from_millis(100));
        id.unwrap()
    });
    assert_eq!(first, second);
    assert_eq!(nodes.get(2).replica().applied().get(NodeId::from_bits(2)), Seq::FIRST.next());
}

/// Goal: pushes are handled in their order, even by a node that lost the session and has it again.
///
/// Method: the handler of the first node takes its time, and asks for more after each push.
#[test]
fn a_node_that_has_a_session_again_continues_with_the_first_open_push() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    for number in 1..=3 {
        nodes.push(1, attachment, number);
    }
    let now = nodes.now;
    let next = |nodes: &mut Nodes| nodes.get(1).begin_push(session(), now).map(|(key, _)| key);
    assert_eq!(next(&mut nodes), Some(key(1)));
    nodes.finish(1, 1);
    nodes.attach(2);
    assert_eq!(next(&mut nodes), None, "the other node calls its handler");
    nodes.attach(1);
    assert_eq!(next(&mut nodes), Some(key(2)));
    assert_eq!(next(&mut nodes), Some(key(3)));
}

/// Goal: an operation that depends on an unknown node's operation is applied after a timeout.
#[test]
fn an_operation_with_an_unknown_dependency_is_applied_after_a_timeout() {
    let mut nodes = Nodes::new([1, 2]);
    let stranger = MessageId::new(NodeId::from_bits(7), Seq::new(3));
    let id = MessageId::new(
        NodeId::from_bits(2),
        nodes.get(2).replica().applied().get(NodeId::from_bits(2)),
    );
    let op = Op::Follows { after: stranger };
    let encoded = Encoded::op(id, &op);
    let now = nodes.now;
    let frame = Frame::Operation { id, op, encoded };
    nodes.get(1).handle_frame(NodeId::from_bits(2), frame, now);
    assert!(!nodes.get(1).replica().applied().covers(id));
    nodes.pass(Duration::from_secs(20), Duration::from_millis(500));
    assert!(nodes.get(1).replica().applied().covers(id));
}

/// Goal: a node that handles a push again orders its operations after the first handler's message.
#[test]
fn a_repeated_handler_call_is_ordered_after_the_first_calls_message() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    nodes.attach(2);
    let effect = |nodes: &mut Nodes, id| {
        let (now, cause) = (nodes.now, Some(Cause::new(session(), key(1), 0)));
        let message = Message::from("effect");
        nodes.get(id).publish_because(&topic(), Recipients::Everyone, message, cause, now).unwrap()
    };
    let first = effect(&mut nodes, 1); // Its handler has not noticed that the session has moved.
    nodes.settle();
    let two = NodeId::from_bits(2);
    let before = nodes.get(2).replica().applied().get(two);
    assert_eq!(effect(&mut nodes, 2), first);
    assert_eq!(nodes.get(2).replica().applied().get(two), before.next());
}

/// Goal: on every node, the effects of a push come after those of the pushes before it, whichever node
/// handled them.
#[test]
fn a_push_is_ordered_after_an_earlier_one_that_another_node_handled() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(2);
    nodes.push(2, attachment, 1);
    nodes.push(2, attachment, 2);
    nodes.finish(1, 1); // It took the other node for dead for a while.
    let two = NodeId::from_bits(2);
    let before = nodes.get(2).replica().applied().get(two);
    assert_eq!(nodes.begun(2), [key(2)]);
    assert_eq!(nodes.get(2).replica().applied().get(two), before.next());
    nodes.push(2, attachment, 1);
    assert_eq!(nodes.get(2).replica().applied().get(two), before.next(), "recorded already");
}

/// Goal: a node that hears of a push's effects has heard of the push, and can record them.
///
/// Method: the push was accepted by a node that did not know that it had lost the session.
#[test]
fn the_acceptance_of_a_push_comes_before_its_effects_on_all_nodes() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(2);
    let id = MessageId::new(NodeId::from_bits(9), Seq::FIRST);
    let op = Op::Accepted {
        session: session(),
        key: key(1),
        message: Message::from("p"),
        facts: Default::default(),
    };
    let (encoded, now) = (Encoded::op(id, &op), nodes.now);
    let frame = Frame::Operation { id, op, encoded };
    nodes.get(2).handle_frame(NodeId::from_bits(1), frame, now);
    let two = NodeId::from_bits(2);
    let before = nodes.get(2).replica().applied().get(two);
    nodes.settle();
    assert_eq!(nodes.begun(2), [key(1)]);
    assert_eq!(nodes.get(2).replica().applied().get(two), before.next());
}

/// Goal: a client that begins a session with a later number, or whose earlier push died with its node, does not wait for it.
#[test]
fn a_push_does_not_wait_for_an_earlier_one_that_no_node_has() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let attachment = nodes.attach(2);
    assert_eq!(nodes.push(2, attachment, 3), Push::Accepted);
    assert_eq!(nodes.begun(2), [key(3)]);
}

#[test]
fn a_session_ends_once_all_its_pushes_are_handled() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    let now = nodes.now;
    nodes.get(1).close_from(attachment, now);
    nodes.settle();
    assert_eq!(nodes.begun(1), [key(1)]);
    nodes.finish(1, 1);
    for core in nodes.cores.values() {
        assert!(core.replica().session(session()).is_none());
    }
}

/// Goal: a node that is about to leave calls no handler whose operations would be refused.
#[test]
fn a_node_that_is_about_to_leave_calls_no_handler() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    nodes.get(1).begin_leaving();
    assert_eq!(nodes.begun(1), []);
    nodes.kill(1);
    assert_eq!(nodes.begun(2), [key(1)]);
}

/// Goal: a session that waits for a push ends even if another node's handler handled it.
#[test]
fn a_session_ends_once_another_node_has_handled_its_pushes() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    let now = nodes.now;
    nodes.get(1).close_from(attachment, now);
    nodes.finish(2, 1); // It took the other node for dead for a while.
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert_eq!(nodes.begun(1), []);
    for core in nodes.cores.values() {
        assert!(core.replica().session(session()).is_none());
    }
}

/// Goal: a node does not forget a dead one while operations of it are postponed, as it may have to adopt
/// sessions of that node.
///
/// Method: an operation of a dead node follows one of another node that nobody has heard of.
#[test]
fn a_dead_node_with_postponed_operations_is_not_forgotten() {
    let limits = CoreLimits { dead_kept: Duration::from_secs(12), ..CoreLimits::default() };
    let mut nodes = Nodes::new([2]);
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    nodes.start(3);
    nodes.kill(3);
    let [three, stranger] = [3, 9].map(NodeId::from_bits);
    let hear = |nodes: &mut Nodes, seq, op: Op| {
        let (id, now) = (MessageId::new(three, Seq::new(seq)), nodes.now);
        let encoded = Encoded::op(id, &op);
        let frame = Frame::Operation { id, op, encoded };
        nodes.get(1).handle_frame(NodeId::from_bits(2), frame, now);
    };
    hear(&mut nodes, 0, Op::Follows { after: MessageId::new(stranger, Seq::FIRST) });
    nodes.pass(Duration::from_secs(14), Duration::from_millis(500));
    assert!(nodes.get(1).dependencies.has_deferred(three));
    nodes.pass(Duration::from_secs(20), Duration::from_millis(500));
    assert!(nodes.get(1).replica().is_retired(three), "in the end it is");
}

/// Goal: a node does not close an abandoned session if the session moves to another node while the close waits
/// for the handler.
#[test]
fn a_node_does_not_end_an_abandoned_session_that_has_moved() {
    let (second, step) = (Duration::from_secs(1), Duration::from_millis(100));
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    assert_eq!(nodes.begun(1), [key(1)]);
    let now = nodes.now;
    nodes.get(1).detach(attachment, Detachment::Lost, second, now);
    nodes.pass(2 * second, step);
    let there = nodes.attach(2);
    let now = nodes.now;
    nodes.get(2).detach(there, Detachment::Lost, 60 * second, now);
    nodes.settle();
    nodes.finish(1, 1);
    for core in nodes.cores.values() {
        let owner = core.replica().session(session()).map(|known| known.claim.node);
        assert_eq!(owner, Some(NodeId::from_bits(2)), "on {}", core.id());
    }
}

#[test]
fn a_push_at_the_limit_waits_until_another_is_handled() {
    let mut nodes = Nodes::new([1]);
    let attachment = nodes.attach(1);
    let full = (1..).find(|&number| nodes.push(1, attachment, number) == Push::Later).unwrap();
    nodes.get(1).outputs().wakes.clear();
    nodes.begun(1);
    nodes.finish(1, 1);
    assert_eq!(std::mem::take(nodes.get(1).outputs().wakes), [attachment]);
    assert_eq!(nodes.push(1, attachment, full), Push::Accepted);
}

/// Goal: a client that moves does not receive again what it has confirmed to its last node.
///
/// Method: no report is sent between the acknowledgement and the move.
#[test]
fn the_last_owner_reports_how_far_its_client_has_read() {
    let mut nodes = Nodes::new([1, 2]);
    let key = nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    for _ in 0..2 {
        nodes.publish(1); // The second report is delayed.
        assert_eq!(nodes.receive(1, key), 1);
    }
    let behind = nodes.get(2).attach(Some(session()), session(), "/a", &Holder::default(), now).key;
    assert!(nodes.get(2).is_taking_over(session()));
    assert!(nodes.get(2).read(behind, ALL).is_empty(), "the last owner is being asked");
    nodes.settle();
    assert!(!nodes.get(2).is_taking_over(session()));
    assert!(std::mem::take(nodes.get(2).outputs().wakes).contains(&behind));
    assert_eq!(nodes.receive(2, behind), 0);
}

/// Goal: a snapshot contains the pushes, both handled and open.
#[test]
fn a_late_node_knows_which_pushes_are_open_and_handled() {
    let mut nodes = Nodes::new([1]);
    let attachment = nodes.attach(1);
    for number in 1..=3 {
        nodes.push(1, attachment, number);
    }
    nodes.finish(1, 1);
    let number = 4;
    let parts = Snapshot::new(nodes.get(1).replica(), 1, &Position::new(), None);
    let view = nodes.get(1).replica().known().clone();
    let parts = parts.map(|part| match Frame::decode(&part.to_bytes()).unwrap() {
        Frame::Snapshot { part, .. } => part,
        other => panic!("{other:?}"),
    });
    let mut late = Replica::new(NodeId::from_bits(9), CoreLimits::default().log);
    assert!(late.restore(&view, parts.collect(), nodes.now));
    let inbox = late.inbox(session()).unwrap();
    let open: Vec<_> = inbox.open().map(|push| push.key.clone()).collect();
    assert_eq!(open, [key(2), key(3)]);
    assert!(inbox.has(&key(1), nodes.now) && !inbox.has(&key(number), nodes.now));
}

/// Goal: a node that gave up waiting for the message of a handler does not consider the push handled. The
/// push was on three nodes, of which two die.
///
/// Method: node 3 hears what node 2 recorded, but not what node 1 had published. In the end that comes from
/// another node, or never.
#[test]
fn a_push_stays_unhandled_if_the_message_of_its_handler_was_lost() {
    for comes_late in [false, true] {
        let mut nodes = Nodes::new([1, 2, 3]);
        let attachment = nodes.attach(1);
        nodes.push(1, attachment, 1);
        let [one, two] = [1, 2].map(NodeId::from_bits);
        let at = |nodes: &mut Nodes, node: NodeId| {
            MessageId::new(node, nodes.get(3).replica().applied().get(node))
        };
        let (effect, follows) = (at(&mut nodes, one), at(&mut nodes, two));
        let handled = MessageId::new(two, follows.seq.next());
        let hear = |nodes: &mut Nodes, from, id, op: Op| {
            let (encoded, now) = (Encoded::op(id, &op), nodes.now);
            nodes.get(3).handle_frame(from, Frame::Operation { id, op, encoded }, now);
        };
        hear(&mut nodes, two, follows, Op::Follows { after: effect });
        hear(
            &mut nodes,
            two,
            handled,
            Op::Handled { session: session(), key: key(1), outcome: None },
        );
        nodes.kill(1);
        nodes.kill(2);
        nodes.pass(Duration::from_secs(20), Duration::from_millis(500));
        assert!(nodes.get(3).replica().applied().covers(handled));
        assert!(!nodes.get(3).replica().inbox(session()).unwrap().is_idle(), "it must be open");
        assert_eq!(nodes.begun(3), [key(1)]);
        if comes_late {
            nodes.start(4);
            let cause = Some(Cause::new(session(), key(1), 0));
            let (to, message) = (Recipients::Everyone, Message::from("effect"));
            let op = Op::Published { topic: topic(), to, message, cause };
            hear(&mut nodes, NodeId::from_bits(4), effect, op);
        } else {
            nodes.finish(3, 1);
        }
        assert!(nodes.get(3).replica().inbox(session()).unwrap().is_idle());
    }
}

/// Goal: a live node's operations take effect if it only forwarded a dependency that it never had.
#[test]
fn operations_take_effect_if_their_live_origin_also_lacks_the_dependency() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let attachment = nodes.attach(2);
    nodes.push(2, attachment, 1);
    let [one, two] = [1, 2].map(NodeId::from_bits);
    nodes.kill(1);
    let now = nodes.now;
    nodes.get(2).follow_journal(one, Seq::new(9), now);
    nodes.finish(2, 1);
    let end = nodes.get(2).replica().applied().get(two);
    assert!(nodes.get(3).replica().applied().get(two) < end, "it waits");
    nodes.pass(Duration::from_secs(20), Duration::from_millis(500));
    assert_eq!(nodes.get(3).replica().applied().get(two), end);
    assert!(nodes.get(3).replica().inbox(session()).unwrap().is_idle());
}

/// Goal: a call that crosses the node's request to reconnect is not refused, so that its client sends it again.
#[test]
fn a_push_on_a_connection_that_has_just_ended_waits_for_the_next_one() {
    let mut nodes = Nodes::new([1]);
    let (ended, now) = (nodes.attach(1), nodes.now);
    nodes.get(1).ask_to_reconnect(ended, now);
    assert_eq!(nodes.push(1, ended, 1), Push::Later);

    let next = nodes.attach(1);
    assert_eq!((nodes.push(1, next, 1), nodes.begun(1)), (Push::Accepted, vec![key(1)]));
}
