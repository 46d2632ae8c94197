//! The decisions of an operator on one node, which hold on all nodes.

use std::num::NonZeroUsize;

use super::*;
use crate::{
    id::Principal,
    proto::{
        Choice, Close, CloseCode, Closures, Detachment, Dismissal, Dismissed, DropCause, Presence,
        TailLimits,
    },
};

const WITHDRAWN: Ending = Ending::Dropped(DropCause::Withdrawn);

/// Returns two nodes, with a client on each that reads the topic, and the keys of both attachments.
fn begin() -> (Nodes, [AttachmentKey; 2]) {
    let mut nodes = Nodes::new([1, 2]);
    let one = nodes.attach(1);
    let now = nodes.now;
    let two = nodes.get(2).attach(None, other(), "/a", &Holder::default(), now).key;
    nodes.settle();
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.get(2).join(other(), &topic(), now).unwrap();
    nodes.get(2).set_ready(other(), now);
    nodes.settle();
    (nodes, [one, two])
}

fn other() -> SessionId {
    SessionId::from_bits(8)
}

fn publish(nodes: &mut Nodes, text: &str) -> MessageId {
    let now = nodes.now;
    let id = nodes.get(1).publish(&topic(), Recipients::Everyone, text.into(), now).unwrap();
    nodes.settle();
    id
}

fn withdraw(nodes: &mut Nodes, on: u64, id: MessageId, from: Recipients) -> Result<(), Refused> {
    let now = nodes.now;
    let withdrawn = nodes.get(on).withdraw(&topic(), id, from, now);
    nodes.settle();
    withdrawn
}

/// Lets a client receive and confirm everything, and returns the texts of the messages.
fn read(nodes: &mut Nodes, on: u64, key: AttachmentKey) -> Vec<String> {
    let core = nodes.get(on);
    let batch = core.read(key, ALL);
    assert_eq!(batch.gaps, []);
    let texts = batch.entries.iter().map(|entry| entry.message().as_text().unwrap().to_owned());
    let texts = texts.collect();
    if let Some(mark) = nodes.get(on).mark(key) {
        nodes.get(on).acknowledge(key, mark);
    }
    nodes.settle();
    texts
}

/// Goal: a session that has a withdrawn message keeps it, all others never get it, and the message has ended.
#[test]
fn a_withdrawn_message_reaches_no_more_sessions() {
    let (mut nodes, [one, two]) = begin();
    let (first, wrong, last) =
        (publish(&mut nodes, "a"), publish(&mut nodes, "wrong"), publish(&mut nodes, "b"));
    assert_eq!(read(&mut nodes, 1, one), ["a", "wrong", "b"]);
    let watch = nodes.get(1).watch_settled(wrong);
    withdraw(&mut nodes, 2, wrong, Recipients::Everyone).unwrap();
    assert_eq!(
        std::mem::take(nodes.get(1).outputs().verdicts),
        [(watch, Verdict::Settled(Some(WITHDRAWN)))]
    );
    for core in nodes.cores.values() {
        let fate = Fate::Ended { topic: topic(), ending: WITHDRAWN };
        assert_eq!(core.view().fate(wrong), fate, "on {}", core.id());
        assert_eq!((core.accounting().stored.pending, core.accounting().unaccounted()), (3, 0));
    }
    assert_eq!(read(&mut nodes, 2, two), ["a", "b"]);
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
    for core in nodes.cores.values() {
        let stored = core.accounting().stored;
        assert_eq!((stored.acknowledged, stored.dropped.withdrawn, stored.pending), (2, 1, 0));
        assert_eq!(core.accounting().unaccounted(), 0);
        assert!(matches!(core.view().fate(wrong), Fate::Ended { ending: WITHDRAWN, .. }));
        assert!(matches!(core.view().fate(last), Fate::Ended { ending: Ending::Acknowledged, .. }));
    }
    let watch = nodes.get(1).watch_settled(wrong);
    assert_eq!(
        std::mem::take(nodes.get(1).outputs().verdicts),
        [(watch, Verdict::Settled(Some(WITHDRAWN)))]
    );
    let late = withdraw(&mut nodes, 1, first, Recipients::Everyone);
    assert_eq!(late, Err(Refused::NoMessage), "it is gone, as all have it");
}

/// Goal: a message that is withdrawn from one session still reaches the others, and does not wait for that
/// session.
#[test]
fn a_message_that_is_withdrawn_from_one_session_reaches_the_others() {
    let (mut nodes, [one, two]) = begin();
    let id = publish(&mut nodes, "m");
    let watch = nodes.get(2).watch_settled(id);
    withdraw(&mut nodes, 1, id, Recipients::only([session()])).unwrap();
    assert_eq!(std::mem::take(nodes.get(2).outputs().verdicts), []);
    assert_eq!(read(&mut nodes, 1, one), [""; 0]);
    assert_eq!(read(&mut nodes, 2, two), ["m"]);
    assert!(
        matches!(std::mem::take(nodes.get(2).outputs().verdicts)[..], [(key, _)] if key == watch)
    );
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
    for core in nodes.cores.values() {
        let stored = core.accounting().stored;
        assert_eq!((stored.acknowledged, stored.dropped.total()), (1, 0));
    }
    let id = publish(&mut nodes, "m");
    for session in [session(), other()] {
        withdraw(&mut nodes, 2, id, Recipients::only([session])).unwrap();
    }
    assert!(
        matches!(nodes.get(1).view().fate(id), Fate::Pending(_)),
        "a session that joins may get it"
    );
    let many = (100..1_100).map(SessionId::from_bits);
    let refused = withdraw(&mut nodes, 2, id, Recipients::only(many));
    assert_eq!(refused, Err(Refused::TooManyRecipients { named: 1_002 }));
}

/// Goal: a message is withdrawn even where the withdrawal arrives before the message. The same holds where
/// the withdrawal arrives in a snapshot, before or after the message.
#[test]
fn a_withdrawal_counts_before_and_after_its_message_arrives() {
    let (mut nodes, _) = begin();
    let state = nodes.get(1).replica().state_of(session()).unwrap();
    let (node, now) = (|bits| NodeId::from_bits(bits), nodes.now);
    let id = MessageId::new(node(4), Seq::FIRST);
    let (to, message) = (Recipients::Everyone, Message::from("m"));
    let published = Op::Published { topic: topic(), to: to.clone(), message, cause: None };
    let withdrawn = Op::Withdrawn { topic: topic(), id, from: to };
    let withdrawn = || (MessageId::new(node(5), Seq::FIRST), withdrawn.clone());
    let fresh = || {
        let mut replica = Replica::new(node(1), CoreLimits::default().log);
        let claimed = Op::SessionClaimed(state.clone());
        replica.apply(MessageId::new(node(6), Seq::FIRST), claimed, now);
        replica
    };
    let is_withdrawn = |replica: &Replica| {
        let key = replica.topics().find(&topic()).unwrap();
        let log = &replica.topics().get(key).log;
        (log.is_withdrawn(id), log.find(id).unwrap().message().len()) == (true, 0)
    };
    let mut early = fresh();
    early.apply(withdrawn().0, withdrawn().1, now);
    let mut told = fresh();
    tell(&early, &mut told, now);
    for replica in [&mut early, &mut told] {
        replica.apply(id, published.clone(), now);
        assert!(is_withdrawn(replica));
    }
    for had_message in [false, true] {
        let mut told = fresh();
        if had_message {
            told.apply(id, published.clone(), now);
        }
        tell(&early, &mut told, now);
        assert!(is_withdrawn(&told), "had the message: {had_message}");
    }
}

/// Sends everything that one replica knows to another.
pub(super) fn tell(from: &Replica, to: &mut Replica, now: Instant) {
    let frames = crate::proto::Snapshot::new(from, 1, to.applied(), Some(now));
    let parts = frames.map(|frame| match Frame::decode(&frame.to_bytes()).unwrap() {
        Frame::Snapshot { part, .. } => part,
        other => panic!("{other:?} is no part"),
    });
    assert!(to.restore(from.known(), parts.collect(), now));
}

/// Goal: a withdrawn message causes no gap, even if it is dropped at a limit.
#[test]
fn a_withdrawn_message_causes_no_gap() {
    let (mut nodes, [one, _]) = begin();
    let id = publish(&mut nodes, "m");
    withdraw(&mut nodes, 1, id, Recipients::Everyone).unwrap();
    nodes.pass(CoreLimits::default().log.unread_for * 2, Duration::from_secs(1));
    for core in nodes.cores.values() {
        assert_eq!(core.accounting().stored.dropped.withdrawn, 1);
    }
    publish(&mut nodes, "next");
    assert_eq!(read(&mut nodes, 1, one), ["next"]);
}

/// Goal: the last decision on whether a session reads a topic holds on all nodes, whichever node made it.
#[test]
fn any_node_can_make_a_session_leave_and_join_a_topic() {
    for by in [1, 2] {
        let (mut nodes, _) = begin();
        let is_in = |nodes: &Nodes, session| {
            let reads = nodes.cores.values().map(|core| core.replica.is_member(session, &topic()));
            reads.collect::<Vec<_>>()
        };
        for id in [session(), other()] {
            for turn in 0..3 {
                let now = nodes.now;
                nodes.get(by).leave(id, &topic(), now).unwrap();
                nodes.settle();
                assert_eq!(is_in(&nodes, id), [false; 2], "it left by node {by}, turn {turn}");
                // After a while, nodes remember the session as departed, no longer as a member.
                nodes.pass(Duration::from_secs(10 * turn), Duration::from_millis(100));
                let now = nodes.now;
                nodes.get(3 - by).join(id, &topic(), now).unwrap();
                nodes.settle();
                assert_eq!(is_in(&nodes, id), [true; 2], "it joined by the other node");
            }
        }
        let now = nodes.now;
        nodes.get(by).set_closed(&topic(), true, now).unwrap();
        nodes.settle();
        assert_eq!([is_in(&nodes, session()), is_in(&nodes, other())], [[false; 2]; 2]);
    }
}

/// Goal: a closed topic has no sessions and accepts none, and what was published before still arrives.
#[test]
fn a_closed_topic_loses_its_sessions_and_can_be_opened_on_any_node() {
    let (mut nodes, [one, two]) = begin();
    publish(&mut nodes, "before");
    let now = nodes.now;
    nodes.get(2).set_closed(&topic(), true, now).unwrap();
    nodes.settle();
    let refused = nodes.get(1).publish(&topic(), Recipients::Everyone, "m".into(), now);
    assert_eq!(refused, Err(Refused::TopicClosed));
    assert_eq!(nodes.get(1).join(session(), &topic(), now), Err(Refused::TopicClosed));
    nodes.start(3);
    assert!(nodes.get(3).is_closed(&topic()), "a later node hears of it");
    assert_eq!(read(&mut nodes, 1, one), ["before"]);
    assert_eq!(read(&mut nodes, 2, two), ["before"]);
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
    for core in nodes.cores.values() {
        assert!(core.replica().topics().find(&topic()).is_none(), "on {}", core.id());
    }
    let now = nodes.now;
    nodes.get(3).set_closed(&topic(), false, now).unwrap();
    nodes.settle();
    nodes.get(1).join(session(), &topic(), now).unwrap();
    publish(&mut nodes, "after");
    assert_eq!(read(&mut nodes, 1, one), ["after"]);
}

/// Goal: a session that joined a topic on a node that had not heard of its closure leaves the topic all the
/// same, even if that node is dead by then.
#[test]
fn a_session_that_joins_before_a_closure_is_known_leaves_the_topic() {
    for dies in [false, true] {
        let (mut nodes, _) = begin();
        let now = nodes.now;
        nodes.get(1).leave(session(), &topic(), now).unwrap();
        nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
        let now = nodes.now;
        nodes.get(2).set_closed(&topic(), true, now).unwrap();
        nodes.get(1).join(session(), &topic(), now).unwrap();
        match dies {
            // Node 2 receives node 1's join, but node 1 dies before it reacts to the closure.
            true => {
                let one = nodes.get(1);
                let frames = one.poll_transmit(NodeId::from_bits(2), Lane::Journal, 1 << 20, now);
                for frame in frames {
                    let frame = Frame::decode(&frame.to_bytes()).unwrap();
                    nodes.get(2).handle_frame(NodeId::from_bits(1), frame, now);
                }
                nodes.kill(1);
            }
            false => nodes.settle(),
        }
        nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
        for core in nodes.cores.values() {
            assert!(core.replica().session(session()).is_some());
            let key = core.replica().topics().find(&topic());
            let members = key.map(|key| core.replica().topics().get(key).members.len());
            assert_eq!(members.unwrap_or_default(), 0, "dies: {dies}, on {}", core.id());
        }
    }
}

#[test]
fn the_number_of_closed_topics_is_limited() {
    let mut nodes = Nodes::new([1]);
    let now = nodes.now;
    let mut set = |at: usize, is_closed| {
        let topic = TopicName::parse(&format!("/{at}")).unwrap();
        nodes.get(1).set_closed(&topic, is_closed, now)
    };
    for at in 0..Closures::MAX {
        set(at, true).unwrap();
    }
    assert_eq!(set(Closures::MAX, true), Err(Refused::TooManyClosed));
    set(7, true).unwrap();
    set(7, false).unwrap();
    set(Closures::MAX, true).unwrap();
}

/// Goal: clients must connect again, whichever node they are on, and their sessions continue.
#[test]
fn any_node_can_make_clients_connect_again() {
    let (mut nodes, [one, two]) = begin();
    let now = nodes.now;
    let ended = |nodes: &mut Nodes, on: u64| {
        std::iter::from_fn(|| nodes.get(on).outputs().events.pop_front())
            .map(|event| match event {
                CoreEvent::AttachmentEnded { key, why: Ended::Resumed } => key,
                other => panic!("{other:?}"),
            })
            .collect::<Vec<_>>()
    };
    nodes.get(2).resume(&TopicName::private(session()), now).unwrap();
    nodes.settle();
    assert_eq!((ended(&mut nodes, 1), ended(&mut nodes, 2)), (vec![one], vec![]));
    for core in nodes.cores.values() {
        let presence = core.replica().session(session()).unwrap().presence;
        assert_eq!(presence, Presence::Detached(Detachment::Resumed));
    }
    publish(&mut nodes, "m");
    let one = nodes.attach(1);
    assert_eq!(read(&mut nodes, 1, one), ["m"]);
    nodes.get(1).resume(&topic(), now).unwrap();
    nodes.settle();
    assert_eq!((ended(&mut nodes, 1), ended(&mut nodes, 2)), (vec![one], vec![two]));
    let nobody = TopicName::private(SessionId::from_bits(99));
    assert_eq!(nodes.get(1).resume(&nobody, now), Err(Refused::NoSession));
}

/// Goal: a node that keeps a message for its own client learns from a snapshot that the message was
/// withdrawn, although the sender of the snapshot no longer keeps it.
#[test]
fn a_snapshot_contains_the_withdrawals_of_messages_that_are_gone() {
    let tail = TailLimits { stable_ops: 1, ..TailLimits::default() };
    let mut nodes = Nodes::new([1]);
    let log = LogLimits { messages: NonZeroUsize::MIN, ..LogLimits::default() };
    for id in [2, 3] {
        nodes.add(Core::new(
            NodeId::from_bits(id),
            CoreLimits { tail, log, ..CoreLimits::default() },
        ));
    }
    let key = nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.get(1).set_ready(session(), now);
    nodes.settle();
    let wrong = publish(&mut nodes, "wrong");

    let mut apart = nodes.cores.remove(&NodeId::from_bits(1)).unwrap();
    apart.handle_link_down(NodeId::from_bits(2));
    apart.handle_link_down(NodeId::from_bits(3));
    for id in [2, 3] {
        nodes.get(id).handle_link_down(apart.id());
        nodes.get(id).handle_dead(apart.id(), now);
    }
    withdraw(&mut nodes, 2, wrong, Recipients::Everyone).unwrap();
    nodes.get(2).publish(&topic(), Recipients::Everyone, "right".into(), now).unwrap();
    nodes.pass(Duration::from_secs(20), Duration::from_secs(1));

    let two = nodes.cores.remove(&NodeId::from_bits(2)).unwrap();
    nodes.cores.clear();
    nodes.add(two);
    nodes.add(apart);
    let batch = nodes.get(1).read(key, ALL);
    let texts: Vec<_> = batch.entries.iter().map(|entry| entry.message().as_text()).collect();
    assert_eq!(texts, [Some("right")], "the other was withdrawn");
}

#[test]
fn a_snapshot_contains_recent_dismissals_and_who_has_chosen_each_membership() {
    let tail = TailLimits { stable_ops: 1, ..TailLimits::default() };
    let mut nodes = Nodes::new([]);
    for id in [1, 2] {
        nodes.add(Core::new(NodeId::from_bits(id), CoreLimits { tail, ..CoreLimits::default() }));
    }
    nodes.attach(1);
    let (now, channel) = (nodes.now, TopicName::parse("/channel").unwrap());
    nodes.get(1).join_from(session(), &channel, Choice::CHANNEL, None, now).unwrap();
    let whom = Dismissed::Person { principal: Principal::new("bob").unwrap(), topic: None };
    let dismissal = Dismissal::new(whom, &Close::new(CloseCode::Forbidden, "removed"));
    nodes.get(1).dismiss(dismissal.clone(), now).unwrap();
    nodes.pass(Duration::from_secs(5), Duration::from_secs(1));
    assert_eq!(nodes.get(2).replica().choice(session(), &channel), Some(Choice::CHANNEL));

    nodes.start(3);
    let late = nodes.get(3);
    assert_eq!(late.replica().choice(session(), &channel), Some(Choice::CHANNEL));
    let is_it = |event: &CoreEvent| matches!(event, CoreEvent::DismissedBefore { dismissal: told, .. } if *told == dismissal);
    assert!(late.outputs().events.iter().any(is_it));
}

#[test]
fn a_client_gets_the_reason_of_a_dismissal_that_its_node_has_missed() {
    let tail = TailLimits { stable_ops: 1, ..TailLimits::default() };
    let mut nodes = Nodes::new([]);
    for id in [1, 2] {
        nodes.add(Core::new(NodeId::from_bits(id), CoreLimits { tail, ..CoreLimits::default() }));
    }
    let (now, principal) = (nodes.now, Principal::new("bob").unwrap());
    let holder = Holder::new(Some(principal.clone()), None);
    let key = nodes.get(2).attach(None, session(), "/a", &holder, now).key;
    nodes.settle();
    let mut paused = nodes.cores.remove(&NodeId::from_bits(2)).unwrap();
    paused.handle_link_down(NodeId::from_bits(1));
    nodes.kill(2);
    let whom = Dismissed::Person { principal, topic: None };
    let dismissal = Dismissal::new(whom, &Close::new(CloseCode::Forbidden, "removed"));
    nodes.get(1).dismiss(dismissal.clone(), now).unwrap();
    nodes.pass(Duration::from_secs(5), Duration::from_secs(1));

    let now = nodes.now;
    nodes.get(1).handle_live(paused.id(), now);
    nodes.add(paused);
    let events = nodes.get(2).outputs().events;
    let is_reason = |event: &CoreEvent| {
        matches!(event, CoreEvent::DismissedBefore { dismissal: told, attachment, .. }
            if *told == dismissal && *attachment == Some(key))
    };
    let is_end = |event: &CoreEvent| matches!(event, CoreEvent::AttachmentEnded { .. });
    let is_from_journal = |event: &CoreEvent| matches!(event, CoreEvent::Dismissed { attachments, .. } if !attachments.is_empty());
    assert!(!events.iter().any(is_from_journal), "a snapshot");
    assert!(events.iter().position(is_reason).unwrap() < events.iter().position(is_end).unwrap());
}

#[test]
fn no_message_of_a_third_node_overtakes_a_dismissal() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let (now, principal) = (nodes.now, Principal::new("bob").unwrap());
    let holder = Holder::new(Some(principal.clone()), None);
    let key = nodes.get(3).attach(None, session(), "/a", &holder, now).key;
    nodes.get(3).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let whom = Dismissed::Person { principal, topic: None };
    let dismissal = Dismissal::new(whom, &Close::new(CloseCode::Forbidden, "removed"));
    nodes.get(1).dismiss(dismissal, now).unwrap();
    nodes.settle_where(|from, to, _| (from, to) != (1, 3));
    nodes.get(2).publish(&topic(), Recipients::Everyone, "secret".into(), now).unwrap();
    nodes.settle_where(|from, to, _| (from, to) != (1, 3));
    assert!(nodes.get(3).read(key, ALL).entries.is_empty());
}

#[test]
fn the_application_joins_a_session_where_it_has_let_it_resume() {
    let mut nodes = Nodes::new([1]);
    let key = nodes.attach(1);
    let (now, room) = (nodes.now, TopicName::parse("/rooms/lobby").unwrap());
    let core = nodes.get(1);
    core.publish(&room, Recipients::Everyone, "before".into(), now).unwrap();
    core.resume_at(session(), &room, &Position::new());
    core.join_for_application(session(), &room, now).unwrap();
    assert_eq!(nodes.receive(1, key), 1);
}

#[test]
fn a_duplicate_that_is_withdrawn_from_one_session_is_not_withdrawn_from_all() {
    let (mut nodes, _) = begin();
    let now = nodes.now;
    let [_, second] = [1, 2].map(|id| {
        let cause = Some(crate::id::Cause::published("order 17".parse().unwrap()));
        let core = nodes.get(id);
        core.publish_because(&topic(), Recipients::Everyone, "m".into(), cause, now).unwrap()
    });
    withdraw(&mut nodes, 2, second, Recipients::only([other()])).unwrap();
    nodes.settle();
    assert!(!nodes.get(1).replica().topics().by_name(&topic()).unwrap().log.is_withdrawn(second));
}
