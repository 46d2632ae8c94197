//! What a snapshot contains, and what waits while one is restored.

use super::*;
use crate::{
    id::{Cause, PushKey},
    proto::{Push, Snapshot},
};

const KEY: PushKey = PushKey::Counted { epoch: 9, number: 1 };

pub(super) fn parts_of(core: &Core) -> Vec<SnapshotPart> {
    let frames = Snapshot::new(core.replica(), 1, &Position::new(), None);
    let parts = frames.map(|frame| match Frame::decode(&frame.to_bytes()).unwrap() {
        Frame::Snapshot { part, .. } => part,
        other => panic!("{other:?}"),
    });
    parts.collect()
}

/// Returns a new replica that has restored a snapshot of `core`.
fn copy_of(core: &Core, now: Instant) -> Replica {
    let mut copy = Replica::new(NodeId::from_bits(9), CoreLimits::default().log);
    assert!(copy.restore(core.replica().known(), parts_of(core), now));
    copy
}

/// Returns a node that has a session with an open push, and has begun to restore a snapshot of node 2.
fn restoring_node() -> (Core, Instant) {
    let mut others = Nodes::new([2]);
    others.publish(2);
    let now = others.now;
    let limits = CoreLimits { at_once: std::num::NonZeroUsize::MIN, ..CoreLimits::default() };
    let mut core = Core::new(NodeId::from_bits(1), limits);
    let attachment = core.attach(None, session(), "/a", &Holder::default(), now).key;
    core.join(session(), &topic(), now).unwrap();
    assert_eq!(core.push(attachment, &KEY, &Message::from("p"), now), Push::Accepted);

    let donor = others.get(2);
    core.handle_link_up(donor.id(), donor.replica().applied().clone(), now);
    for (index, part) in (0..).zip(parts_of(donor)) {
        core.handle_frame(donor.id(), Frame::Snapshot { number: 1, index, part }, now);
    }
    assert!(core.is_restoring());
    (core, now)
}

#[test]
fn operations_of_other_nodes_wait_until_a_snapshot_is_restored() {
    let (mut core, now) = restoring_node();
    let id = MessageId::new(NodeId::from_bits(3), Seq::FIRST);
    let op = Op::SessionReady { session: session() };
    let encoded = Encoded::op(id, &op);
    core.handle_frame(NodeId::from_bits(2), Frame::Operation { id, op, encoded }, now);
    assert!(!core.replica().applied().covers(id));
    core.finish_restorations(now);
    assert!(core.replica().applied().covers(id));
}

#[test]
fn progress_reports_wait_until_a_snapshot_is_restored() {
    let (mut core, now) = restoring_node();
    let sends_report = |core: &mut Core| {
        let frames = core.poll_transmit(NodeId::from_bits(2), Lane::Progress, usize::MAX, now);
        frames.iter().any(|frame| matches!(Frame::decode(&frame.to_bytes()), Ok(Frame::Report(_))))
    };
    assert!(!sends_report(&mut core));
    core.finish_restorations(now);
    assert!(sends_report(&mut core));
}

#[test]
fn a_handler_gets_no_push_until_a_snapshot_is_restored() {
    let (mut core, now) = restoring_node();
    assert!(core.begin_push(session(), now).is_none());
    core.finish_restorations(now);
    core.handle_dead(NodeId::from_bits(2), now); // It would have to answer otherwise.
    assert!(core.begin_push(session(), now).is_some());
}

#[test]
fn a_session_ends_if_a_later_snapshot_lacks_it() {
    let mut nodes = Nodes::new([1]);
    nodes.attach(1);
    let (now, core) = (nodes.now, nodes.get(1));
    let mut copy = copy_of(core, now);
    assert!(copy.session(session()).is_some());
    core.close(session(), CloseReason::Application, now);
    // The sender has forgotten the tombstone.
    let mut parts = parts_of(core);
    parts.retain(|part| !matches!(part, SnapshotPart::Closed { .. }));
    assert!(copy.restore(core.replica().known(), parts, now));
    assert!(copy.session(session()).is_none());
}

#[test]
fn a_snapshot_contains_a_close_that_waits_for_a_push() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    let now = nodes.now;
    assert_eq!(nodes.get(1).push(attachment, &KEY, &Message::from("p"), now), Push::Accepted);
    nodes.get(2).close(session(), CloseReason::Application, now);
    nodes.settle_where(|from, _, _| from == 2);

    let copy = copy_of(nodes.get(1), now);
    assert!(copy.open_push(session(), &KEY).is_some(), "the push is still to be handled");
    assert!(copy.is_ended(session()), "no client may resume the session");
}

#[test]
fn a_snapshot_contains_the_key_of_a_trimmed_message() {
    let mut nodes = Nodes::new([1]);
    let cause = Cause::published(KEY);
    let (now, core) = (nodes.now, nodes.get(1));
    let to = Recipients::Everyone;
    let id = core.publish_because(&topic(), to, "m".into(), Some(cause.clone()), now).unwrap();
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));

    let (now, core) = (nodes.now, nodes.get(1));
    assert_eq!(core.replica().topics().messages(), 0);
    assert_eq!(copy_of(core, now).effect(&topic(), &cause, now), Some(id));
}

#[cfg(any(feature = "grpc", feature = "socketio"))]
#[test]
fn the_answer_to_a_keyed_push_outlasts_its_message_and_its_node() {
    use crate::{id::Answer, proto::PushOutcome};

    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    let now = nodes.now;
    let key = PushKey::event(7, 1);
    let answer = Message::binary(vec![0xff, 1]);
    let core = nodes.get(1);
    core.push(attachment, &key, &"order".into(), now);
    assert_eq!(core.replica().outcome(session(), &key, now), PushOutcome::Pending);
    let cause = Cause::answer(session(), key.clone(), Answer::Message);
    core.send(session(), answer.clone(), Some(cause), now).unwrap();
    core.finish_push(session(), &key, now);
    nodes.settle();
    nodes.kill(1);

    let peer = nodes.get(2);
    let mut parts = parts_of(peer);
    parts.retain(|part| !matches!(part, SnapshotPart::Message { .. }));
    let mut copy = Replica::new(NodeId::from_bits(3), CoreLimits::default().log);
    assert!(copy.restore(peer.replica().known(), parts, now));
    for replica in [peer.replica(), &copy] {
        assert_eq!(replica.outcome(session(), &key, now), PushOutcome::Answered(answer.clone()));
    }
}

#[cfg(any(feature = "grpc", feature = "socketio"))]
#[test]
fn a_failure_whose_answer_is_forgotten_still_says_whether_it_may_pass() {
    use crate::proto::{PushOutcome, wire::marks::CallMark};

    let mut nodes = Nodes::new([1]);
    nodes.attach(1);
    let (now, core) = (nodes.now, nodes.get(1));
    for (id, may_pass) in [(7, false), (8, true)] {
        let key = PushKey::event(id, 1);
        let event = key.event_id().unwrap();
        core.note_push(session(), &key, now);
        core.note_push(session(), &CallMark::Failed(event).key(), now);
        if may_pass {
            core.note_push(session(), &CallMark::FailedForNow(event).key(), now);
        }
        let outcome = core.replica().outcome(session(), &key, now);
        assert!(matches!(outcome, PushOutcome::Refused(why) if why.is_temporary() == may_pass));
    }
}

#[test]
fn a_node_that_starts_just_after_a_crash_repeats_nothing_that_was_read() {
    let mut nodes = Nodes::new([1, 2]);
    let key = nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.publish(1);
    assert_eq!(nodes.receive(1, key), 1);
    nodes.pass(Duration::from_millis(200), Duration::from_millis(50));
    nodes.publish(1);

    // Node 2 has not noticed the crash, so it adopts no session.
    nodes.cores.remove(&NodeId::from_bits(1));
    nodes.start(3);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert!(nodes.get(3).replica().session(session()).is_some());
    let key = nodes.attach(3);
    assert_eq!(nodes.receive(3, key), 1);
}

#[test]
fn a_snapshot_passes_on_a_retirement_that_its_sender_has_yet_to_follow() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.publish(2);
    nodes.kill(2);
    let (now, core, dead) = (nodes.now, nodes.get(1), NodeId::from_bits(2));
    let ends = Position::from_iter([(dead, core.replica().applied().get(dead))]);
    let id = MessageId::new(NodeId::from_bits(3), Seq::FIRST);
    assert!(core.replica.apply(id, Op::Retired { ends }, now));
    assert!(!core.replica().is_retired(dead));
    assert_eq!(copy_of(core, now).retired_elsewhere().collect::<Vec<_>>(), [dead]);
}

#[test]
fn a_snapshot_says_which_calls_a_closed_session_has_handled_and_for_whom() {
    let mut nodes = Nodes::new([1]);
    let now = nodes.now;
    let core = nodes.get(1);
    let [earlier, next, foreign] = [(1, "ana"), (2, "ana"), (3, "bob")].map(|(id, user)| {
        let holder = Holder::new(user.parse().ok(), None);
        core.attach(None, SessionId::from_bits(id), "/a", &holder, now)
    });
    let call = |number| PushKey::question(u64::MAX, number);
    for number in 1..=300 {
        assert_eq!(core.push(earlier.key, &call(number), &"call".into(), now), Push::Accepted);
        if number != 100 {
            core.finish_push(earlier.session, &call(number), now);
        }
    }
    core.close(earlier.session, CloseReason::Application, now);
    for replica in [core.replica(), &copy_of(core, now)] {
        let had = |session, number| replica.had_push(session, earlier.session, &call(number), now);
        assert!((1..=301).filter(|&number| !had(next.session, number)).eq([100, 301]));
        assert!(!had(foreign.session, 1));
    }
}
