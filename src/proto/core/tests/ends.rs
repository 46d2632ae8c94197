//! The ends of sessions and of their attachments: the reasons, the clients that may resume a session, and the
//! clients that are too slow.

use std::num::NonZeroUsize;

use super::*;
use crate::{
    id::{BrowserId, Principal},
    proto::{Detachment, Presence, SessionRecord, SlowConsumers},
};

/// Lets detached sessions expire, and returns which nodes notify their handlers, with the reasons.
fn told(nodes: &mut Nodes) -> Vec<(u64, CloseReason)> {
    let kept = CoreLimits::default().session_kept;
    nodes.pass(kept + Duration::from_secs(5), Duration::from_secs(1));
    let mut told = Vec::new();
    for core in nodes.cores.values_mut() {
        while let Some(event) = core.outputs().events.pop_front() {
            if let CoreEvent::SessionEnded { reason, .. } = event {
                told.push((core.id().to_bits(), reason));
            }
        }
    }
    told
}

fn presence(nodes: &mut Nodes, id: u64) -> Option<Presence> {
    let known: Option<&SessionRecord> = nodes.get(id).replica().session(session());
    known.map(|known| known.presence)
}

#[test]
fn a_client_that_does_not_come_back_is_abandoned_for_the_reason_it_left() {
    for why in [Detachment::Left, Detachment::Lost, Detachment::NodeLeft, Detachment::Violation] {
        let mut nodes = Nodes::new([1, 2]);
        let key = nodes.attach(1);
        let (now, kept) = (nodes.now, CoreLimits::default().session_kept);
        nodes.get(1).detach(key, why, kept, now);
        nodes.settle();
        assert_eq!(presence(&mut nodes, 2), Some(Presence::Detached(why)), "the others know it");
        assert_eq!(told(&mut nodes), [(1, CloseReason::Abandoned(why))]);
    }
}

#[test]
fn an_abandoned_session_closes_with_the_reason_of_its_latest_disconnect() {
    let mut nodes = Nodes::new([1, 2]);
    let key = nodes.attach(1);
    let (now, kept) = (nodes.now, CoreLimits::default().session_kept);
    nodes.get(1).detach(key, Detachment::Violation, kept, now);
    nodes.settle();
    let key = nodes.attach(2);
    assert_eq!(presence(&mut nodes, 1), Some(Presence::Attached));
    let now = nodes.now;
    nodes.get(2).detach(key, Detachment::Left, kept, now);
    nodes.settle();
    assert_eq!(told(&mut nodes), [(2, CloseReason::Abandoned(Detachment::Left))]);
}

/// Goal: the death of a node is the reason for the absence of clients that were connected to it, but not of
/// those that were gone before.
#[test]
fn a_client_whose_node_died_is_abandoned_for_that_reason() {
    for (before, expected) in
        [(None, Detachment::NodeDied), (Some(Detachment::Left), Detachment::Left)]
    {
        let mut nodes = Nodes::new([1, 2]);
        let key = nodes.attach(1);
        if let Some(why) = before {
            let (now, kept) = (nodes.now, CoreLimits::default().session_kept);
            nodes.get(1).detach(key, why, kept, now);
            nodes.settle();
        }
        nodes.kill(1);
        assert_eq!(told(&mut nodes), [(2, CloseReason::Abandoned(expected))]);
    }
}

#[test]
fn a_pending_leave_is_cleared_when_the_session_rejoins_or_ends() {
    for comes_back in [true, false] {
        let mut nodes = Nodes::new([1]);
        let key = nodes.attach(1);
        let (now, other) = (nodes.now, SessionId::from_bits(8));
        nodes.get(1).attach(None, other, "/a", &Holder::default(), now);
        for session in [session(), other] {
            nodes.get(1).join(session, &topic(), now).unwrap();
        }
        nodes.publish(1);
        nodes.get(1).leave(other, &topic(), now).unwrap();
        let has_leaving_members = |nodes: &mut Nodes| {
            let topics = nodes.get(1).replica().topics();
            topics.get(topics.find(&topic()).unwrap()).has_leaving_members()
        };
        assert!(has_leaving_members(&mut nodes));
        match comes_back {
            true => nodes.get(1).join(other, &topic(), now).unwrap(),
            false => nodes.get(1).close(other, CloseReason::Application, now),
        }
        assert!(!has_leaving_members(&mut nodes), "comes back: {comes_back}");
        nodes.receive(1, key);
    }
}

fn holder(name: &str, browser: Option<u128>) -> Holder {
    Holder::new(Principal::new(name).ok(), browser.map(BrowserId::from_bits))
}

/// Attaches a client to a node. Returns its session, and whether that existed.
fn attach(nodes: &mut Nodes, node: u64, fresh: u128, holder: &Holder) -> (SessionId, bool) {
    let (fresh, now) = (SessionId::from_bits(fresh), nodes.now);
    let attached = nodes.get(node).attach(Some(session()), fresh, "/a", holder, now);
    nodes.settle();
    (attached.session, attached.resumed)
}

#[test]
fn a_client_with_another_identity_gets_a_new_session_and_disturbs_nobody() {
    let mut nodes = Nodes::new([1, 2]);
    let alice = holder("alice", Some(1));
    let fresh = session().to_bits();
    assert_eq!(attach(&mut nodes, 1, fresh, &alice), (session(), false));
    let strangers = [
        Holder::default(),
        holder("bob", Some(1)),
        holder("alice", Some(2)),
        holder("alice", None),
    ];
    for (node, fresh, stranger) in
        (100..).zip(&strangers).flat_map(|(fresh, who)| [(1, fresh, who), (2, fresh + 100, who)])
    {
        let own = (SessionId::from_bits(fresh), false);
        assert_eq!(attach(&mut nodes, node, fresh, stranger), own, "{stranger:?} on {node}");
        assert!(nodes.get(node).replica().session_of(session(), "/a", stranger).is_none());
    }
    let claim = nodes.get(2).replica().session(session()).unwrap().claim;
    assert_eq!((claim.node, claim.epoch.next()), (NodeId::from_bits(1), Epoch::new(2)));
    assert!(nodes.get(1).outputs().events.pop_front().is_none(), "its connection goes on");
    assert_eq!(attach(&mut nodes, 2, 300, &alice), (session(), true));
}

/// Goal: the holder of a session is known after its node has died, also to nodes that came later.
#[test]
fn a_session_keeps_its_holder_on_every_node() {
    let mut nodes = Nodes::new([1, 2]);
    let (alice, bob) = (holder("alice", None), holder("bob", None));
    attach(&mut nodes, 1, session().to_bits(), &alice);
    nodes.kill(1);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    nodes.start(3);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert_eq!(attach(&mut nodes, 3, 100, &bob), (SessionId::from_bits(100), false));
    assert_eq!(attach(&mut nodes, 3, 200, &alice), (session(), true));
}

#[test]
fn a_full_node_has_room_only_for_the_holders_of_existing_sessions() {
    let limits = CoreLimits { sessions: 1, ..CoreLimits::default() };
    let mut core = Core::new(NodeId::from_bits(1), limits);
    let (alice, bob) = (holder("alice", None), holder("bob", None));
    let now = Nodes::new([]).now;
    core.attach(None, session(), "/a", &alice, now);
    assert!(core.has_room_for_session(Some(session()), "/a", &alice));
    assert!(!core.has_room_for_session(Some(session()), "/a", &bob));
    assert!(!core.has_room_for_session(Some(session()), "/b", &alice));
}

/// Goal: the session that has been detached longest is evicted first, and an attached one never is.
#[test]
fn the_session_that_has_been_detached_longest_is_evicted_first() {
    let mut core = Core::new(NodeId::from_bits(1), CoreLimits::default());
    let (alice, mut now) = (holder("alice", None), Nodes::new([]).now);
    let keys = (1..=3)
        .map(|number| core.attach(None, SessionId::from_bits(number), "/a", &alice, now).key);
    let keys: Vec<_> = keys.collect();
    for key in [keys[1], keys[0]] {
        now += Duration::from_secs(1);
        core.detach(key, Detachment::Lost, Duration::from_secs(30), now);
    }
    for left in [&[1, 3][..], &[3], &[3]] {
        core.give_up_longest_gone(now);
        let sessions: Vec<_> =
            core.view().sessions_after(None).map(|session| session.id.to_bits()).collect();
        assert_eq!(sessions, left);
    }
}

/// Returns a node that keeps ten messages of a topic, and a client that has received the first message.
fn begin(slow_consumers: SlowConsumers) -> (Nodes, AttachmentKey) {
    let mut nodes = Nodes::new([]);
    let log = LogLimits { messages: NonZeroUsize::new(10).unwrap(), ..CoreLimits::default().log };
    let limits = CoreLimits { log, slow_consumers, ..CoreLimits::default() };
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    let key = nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.publish(1);
    assert_eq!(nodes.receive(1, key), 1);
    (nodes, key)
}

fn publish_many(nodes: &mut Nodes) {
    (0..20).for_each(|_| nodes.publish(1));
}

fn is_ended(nodes: &mut Nodes, key: AttachmentKey) -> bool {
    let ended = nodes.get(1).outputs().events.pop_front();
    matches!(ended, Some(CoreEvent::AttachmentEnded { key: told, why: Ended::Slow }) if told == key)
}

#[test]
fn a_slow_client_gets_a_gap_if_that_is_the_policy() {
    let (mut nodes, key) = begin(SlowConsumers::Gap);
    publish_many(&mut nodes);
    nodes.pass(Duration::from_secs(1), Duration::from_millis(100));
    assert!(nodes.get(1).outputs().events.pop_front().is_none());
    let batch = nodes.get(1).read(key, ALL);
    assert_eq!((batch.gaps.len(), batch.entries.len()), (1, 10));
    assert_eq!(nodes.get(1).view().deliveries().slow, 1);
}

#[test]
fn a_client_that_was_away_does_not_count_as_slow() {
    let (mut nodes, key) = begin(SlowConsumers::Gap);
    let now = nodes.now;
    nodes.get(1).detach(key, Detachment::Lost, Duration::from_secs(60), now);
    publish_many(&mut nodes);
    let key = nodes.attach(1);
    assert_eq!(nodes.get(1).read(key, ALL).gaps.len(), 1);
    assert_eq!(nodes.get(1).view().deliveries().slow, 0);
}

#[test]
fn a_slow_client_is_closed_if_that_is_the_policy_and_then_gets_the_gap() {
    let (mut nodes, key) = begin(SlowConsumers::Close);
    publish_many(&mut nodes);
    let batch = nodes.get(1).read(key, ALL);
    assert!(batch.is_empty() && !batch.more, "it gets nothing before it is closed");
    nodes.pass(Duration::from_millis(200), Duration::from_millis(100));
    assert!(is_ended(&mut nodes, key));
    let presence = nodes.get(1).replica().session(session()).map(|known| known.presence);
    assert_eq!(presence, Some(Presence::Detached(Detachment::Slow)));
    let key = nodes.attach(1);
    nodes.pass(Duration::from_secs(1), Duration::from_millis(100));
    assert!(
        nodes.get(1).outputs().events.pop_front().is_none(),
        "a client that is back is not slow"
    );
    let batch = nodes.get(1).read(key, ALL);
    assert_eq!((batch.gaps.len(), batch.entries.len()), (1, 10));
    publish_many(&mut nodes);
    nodes.pass(Duration::from_millis(200), Duration::from_millis(100));
    assert!(is_ended(&mut nodes, key), "it is slow again");
    assert_eq!(nodes.get(1).view().deliveries().slow, 2);
}

#[test]
fn a_client_that_keeps_up_is_not_closed_whatever_is_dropped() {
    let (mut nodes, key) = begin(SlowConsumers::Close);
    for _ in 0..5 {
        for _ in 0..9 {
            nodes.publish(1);
        }
        assert_eq!(
            nodes.get(1).read(key, ALL).entries.len(),
            9,
            "it has them, but does not confirm"
        );
        nodes.pass(Duration::from_millis(200), Duration::from_millis(100));
        assert!(nodes.get(1).outputs().events.pop_front().is_none());
    }
}

#[test]
fn a_session_can_be_closed_from_any_node() {
    for (owner, closer) in [(1, 2), (2, 1)] {
        let mut nodes = Nodes::new([1, 2]);
        nodes.attach(owner);
        let now = nodes.now;
        nodes.get(closer).close(session(), CloseReason::Application, now);
        nodes.settle();
        for core in nodes.cores.values() {
            assert!(core.replica().session(session()).is_none(), "{closer} closes on {owner}");
        }
        let ended = nodes.get(owner).outputs().events.pop_front();
        let why = Ended::Closed(CloseReason::Application);
        assert!(matches!(ended, Some(CoreEvent::AttachmentEnded { why: told, .. }) if told == why));
    }
}

#[test]
fn a_client_that_moves_while_its_session_ends_gets_its_last_messages() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).set_ready(session(), now);
    nodes.settle();

    nodes.get(2).attach(Some(session()), session(), "/a", &Holder::default(), now);
    let farewell = nodes.get(1).send(session(), Message::from("bye"), None, now).unwrap();
    nodes.get(1).close(session(), CloseReason::Application, now);
    nodes.settle();

    let last_words = nodes.get(2).outputs().events.iter().find_map(|event| match event {
        CoreEvent::LastWords { batch, .. } => Some(batch.entries[0].id()),
        _ => None,
    });
    assert_eq!(last_words, Some(farewell));
}

#[test]
fn a_session_stays_closed_if_its_claim_arrives_after_the_close() {
    let mut nodes = Nodes::new([1]);
    nodes.attach(1);
    let state = nodes.get(1).replica().state_of(session()).unwrap();
    let (owner, reason) = (NodeId::from_bits(1), CloseReason::Client);
    let close = Op::SessionClosed { session: session(), owner, reason, knew: None };
    let mut replica = Replica::new(NodeId::from_bits(1), CoreLimits::default().log);
    for (origin, op) in (1..).zip([close, Op::SessionClaimed(state)]) {
        replica.apply(MessageId::new(NodeId::from_bits(origin), Seq::FIRST), op, nodes.now);
    }
    assert!(replica.session(session()).is_none());
}
