//! Explanations, from what nodes know, of why a session received a message or did not.

use std::num::NonZeroUsize;

use super::*;
use crate::proto::{
    DeliveryFacts, Detachment, DropCause, Explanation, FlightLimits, Outcome, What,
};

/// Returns three nodes that keep ten messages of each topic, and a session that is attached to the first.
fn begin() -> (Nodes, AttachmentKey) {
    let mut nodes = Nodes::new([]);
    let log = LogLimits { messages: NonZeroUsize::new(10).unwrap(), ..CoreLimits::default().log };
    for id in 1..=3 {
        nodes.add(Core::new(NodeId::from_bits(id), CoreLimits { log, ..CoreLimits::default() }));
    }
    let key = nodes.attach(1);
    (nodes, key)
}

impl Nodes {
    fn join(&mut self, id: u64) {
        let now = self.now;
        self.get(id).join(session(), &topic(), now).unwrap();
        self.settle();
    }

    fn leave(&mut self, id: u64) {
        let now = self.now;
        self.get(id).leave(session(), &topic(), now).unwrap();
        self.settle();
    }

    fn publish_to(&mut self, id: u64, to: Recipients) -> MessageId {
        let now = self.now + Duration::from_millis(1);
        self.now = now;
        let published = self.get(id).publish(&topic(), to, Message::from("m"), now).unwrap();
        self.settle();
        published
    }

    fn publish_one(&mut self, id: u64) -> MessageId {
        self.publish_to(id, Recipients::Everyone)
    }

    fn testify(&mut self, id: u64, message: MessageId, topic: Option<&TopicName>) -> DeliveryFacts {
        let now = self.now;
        let calendar = |at: Instant| 1_000_000 - (now - at).as_millis() as u64;
        self.get(id).view().testify(message, session(), topic, calendar)
    }

    /// Returns the explanation of all nodes together. Nodes that do not know the message's topic are given
    /// it.
    fn explain(&mut self, message: MessageId) -> Explanation {
        let ids: Vec<_> = self.cores.keys().map(|id| id.to_bits()).collect();
        let told = ids.iter().find_map(|&id| self.testify(id, message, None).topic);
        let all_facts: Vec<_> =
            ids.iter().map(|&id| self.testify(id, message, told.as_ref())).collect();
        Explanation::of(message, session(), &all_facts, Vec::new())
    }

    fn outcome(&mut self, message: MessageId) -> Outcome {
        self.explain(message).outcome
    }

    /// Lets time pass until the messages that all sessions have are dropped.
    fn pass_floor(&mut self) {
        self.pass(Duration::from_secs(10), Duration::from_millis(100));
    }
}

fn whats(explanation: &Explanation, node: u64) -> Vec<What> {
    let of_node = |step: &&crate::proto::Step| step.node == NodeId::from_bits(node);
    explanation.steps.iter().filter(of_node).map(|step| step.what).collect()
}

#[test]
fn a_received_message_is_acknowledged_while_it_is_kept_and_after() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let id = nodes.publish_one(2);
    nodes.now += Duration::from_millis(5);
    let now = nodes.now;
    nodes.get(1).set_now(now);
    assert_eq!(nodes.receive(1, key), 1);
    let explanation = nodes.explain(id);
    assert_eq!(explanation.outcome, Outcome::Acknowledged, "{explanation:?}");
    assert_eq!(explanation.kept_on.len(), 3);
    assert_eq!(explanation.topic, Some(topic()));
    let of_owner = whats(&explanation, 1);
    assert!(of_owner.ends_with(&[What::Stored, What::Given, What::Confirmed]), "{of_owner:?}");
    assert_eq!(whats(&explanation, 2), [What::Joined { behind: Some(false) }, What::Accepted]);
    nodes.pass_floor();
    assert_eq!(nodes.outcome(id), Outcome::Acknowledged);
    for node in 1..=3 {
        let alone = nodes.testify(node, id, None);
        let explanation = Explanation::of(id, session(), &[alone], Vec::new());
        assert_eq!(explanation.outcome, Outcome::Acknowledged, "by node {node} alone");
    }
}

#[test]
fn a_message_is_in_flight_until_it_is_handed_over_and_then_delivered() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let id = nodes.publish_one(2);
    let explanation = nodes.explain(id);
    assert_eq!(explanation.outcome, Outcome::InFlight);
    assert!(explanation.sentence.contains("not taken it"), "{}", explanation.sentence);
    nodes.get(1).read(key, ALL);
    assert_eq!(nodes.outcome(id), Outcome::Delivered);
    let now = nodes.now;
    nodes.get(1).detach(key, Detachment::Lost, Duration::from_secs(120), now);
    nodes.settle();
    let explanation = nodes.explain(id);
    assert_eq!(explanation.outcome, Outcome::InFlight, "what it was given may not have arrived");
    assert!(explanation.sentence.contains("is away: its connection broke"));
}

#[test]
fn a_session_outside_the_topic_is_explained_as_never_joined_joined_later_or_left() {
    let (mut nodes, key) = begin();
    let never = nodes.publish_one(2);
    assert_eq!(nodes.outcome(never), Outcome::NeverJoined);
    nodes.join(1);
    assert_eq!(nodes.outcome(never), Outcome::JoinedLater);
    let got = nodes.publish_one(2);
    assert_eq!(nodes.receive(1, key), 1);
    nodes.leave(1);
    let left = nodes.publish_one(2);
    assert_eq!(nodes.outcome(left), Outcome::LeftBefore);
    nodes.pass_floor();
    assert_eq!(nodes.outcome(left), Outcome::LeftBefore, "also once it has departed");
    nodes.join(1);
    let again = nodes.publish_one(2);
    assert_eq!(nodes.receive(1, key), 1);
    let expected = [
        (never, Outcome::JoinedLater),
        (got, Outcome::Acknowledged),
        (left, Outcome::LeftBefore),
        (again, Outcome::Acknowledged),
    ];
    for (id, outcome) in expected {
        assert_eq!(nodes.outcome(id), outcome, "{id}");
    }
}

#[test]
fn a_message_for_others_is_not_addressed_to_the_session_even_once_it_is_gone() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let others = nodes.publish_to(2, Recipients::except([session()]));
    let now = nodes.now;
    nodes.get(1).attach(None, SessionId::from_bits(8), "/a", &Holder::default(), now);
    let private = nodes.get(1).send(SessionId::from_bits(8), "m".into(), None, now).unwrap();
    for _ in 0..2 {
        assert_eq!(nodes.outcome(others), Outcome::NotAddressed);
        assert_eq!(nodes.outcome(private), Outcome::NotAddressed);
        assert_eq!(nodes.receive(1, key), 0);
        nodes.pass_floor();
    }
}

#[test]
fn only_messages_that_the_session_lacked_are_reported_as_dropped_at_a_limit() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let had = nodes.publish_one(2);
    assert_eq!(nodes.receive(1, key), 1);
    let dropped = nodes.publish_one(2);
    let kept: Vec<_> = (0..10).map(|_| nodes.publish_one(2)).collect();
    let by_limit = Outcome::Dropped(DropCause::TopicMessages);
    assert_eq!(nodes.outcome(dropped), by_limit, "before its client gets the gap");
    let batch = nodes.get(1).read(key, ALL);
    assert_eq!(batch.gaps.len(), 1);
    assert_eq!(nodes.outcome(dropped), by_limit, "and once it has");
    let mark = nodes.get(1).mark(key).unwrap();
    nodes.get(1).acknowledge(key, mark);
    nodes.settle();
    assert_eq!(nodes.outcome(dropped), by_limit, "and once it has confirmed it");
    assert_eq!(nodes.outcome(had), Outcome::Acknowledged);
    assert_eq!(nodes.outcome(kept[9]), Outcome::Acknowledged);
}

#[test]
fn a_message_that_waited_for_too_long_is_expired() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let id = nodes.publish_one(2);
    nodes.pass(LogLimits::default().unread_for, Duration::from_secs(1));
    assert_eq!(nodes.outcome(id), Outcome::Expired);
    assert_eq!(nodes.get(1).read(key, ALL).gaps.len(), 1);
    assert_eq!(nodes.outcome(id), Outcome::Expired);
}

/// Goal: a message that was lost with its node is distinguished from one that never existed.
#[test]
fn a_message_lost_with_its_node_is_a_gap() {
    let (mut nodes, _) = begin();
    nodes.join(1);
    nodes.publish_one(2);
    let now = nodes.now;
    let lost = nodes.get(2).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
    let explanation = nodes.explain(lost);
    assert_eq!(explanation.outcome, Outcome::InFlight, "as long as its node has it");
    assert!(explanation.sentence.contains("not reached"), "{}", explanation.sentence);
    nodes.kill(2);
    let explanation = nodes.explain(lost);
    assert_eq!(explanation.outcome, Outcome::Gap);
    assert!(explanation.sentence.contains(&lost.origin.to_string()), "{}", explanation.sentence);
    let never = MessageId::new(NodeId::from_bits(3), Seq::new(1_000));
    let explanation = nodes.explain(never);
    assert_eq!(explanation.outcome, Outcome::Unknown);
    assert!(explanation.sentence.contains("no message with this id"), "{}", explanation.sentence);
    let silent = vec![NodeId::from_bits(3)];
    let alone = nodes.testify(1, never, None);
    let explanation = Explanation::of(never, session(), &[alone], silent);
    assert_eq!(explanation.outcome, Outcome::Unknown);
    assert!(explanation.sentence.contains("0000000000000003"), "{}", explanation.sentence);
}

#[test]
fn a_client_whose_node_died_gets_its_messages_on_another() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let had = nodes.publish_one(2);
    assert_eq!(nodes.receive(1, key), 1);
    nodes.pass(Duration::from_secs(1), Duration::from_millis(50));
    let owed = nodes.publish_one(2);
    nodes.kill(1);
    // A reported position does not tell a delivery from a gap. Only the dead node knew which it was.
    let explanation = nodes.explain(had);
    assert_eq!(explanation.outcome, Outcome::Unknown);
    assert!(explanation.sentence.contains("has the message, or was notified"));
    let explanation = nodes.explain(owed);
    assert_eq!(explanation.outcome, Outcome::InFlight);
    assert!(explanation.sentence.contains("its node died"), "{}", explanation.sentence);
    let key = nodes.attach(3);
    nodes.pass(Duration::from_secs(5), Duration::from_millis(100));
    nodes.receive(3, key);
    assert_eq!(nodes.outcome(owed), Outcome::Acknowledged);
}

/// Goal: a node that had the client only briefly counts as an owner, even if its claim arrived too late to win.
#[test]
fn a_dead_node_whose_claim_came_late_may_have_sent_a_gap() {
    let (mut nodes, _) = begin();
    nodes.join(1);
    let dropped = nodes.publish_one(3);
    for _ in 0..10 {
        nodes.publish_one(3);
    }
    let (now, holder) = (nodes.now, Holder::default());
    let mut attach = |id| nodes.get(id).attach(Some(session()), session(), "/a", &holder, now).key;
    attach(2);
    attach(1);
    let key = attach(1);
    // The client brings the position that it had after the gap on node 2.
    let mut after_gap = Position::new();
    after_gap.pass(dropped);
    nodes.get(1).recover(key, Some(&after_gap));
    nodes.settle_where(|_, to, _| to != 2); // Otherwise node 2 would claim the session back.
    nodes.kill(2);
    let explanation = nodes.explain(dropped);
    assert_eq!(explanation.outcome, Outcome::Unknown, "{explanation:?}");
    assert!(explanation.sentence.contains("has the message, or was notified"), "{explanation:?}");
}

#[test]
fn a_closed_session_did_not_get_what_it_still_lacked() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let had = nodes.publish_one(2);
    assert_eq!(nodes.receive(1, key), 1);
    let owed = nodes.publish_one(2);
    let now = nodes.now;
    nodes.get(2).close(session(), CloseReason::Application, now);
    nodes.settle();
    assert_eq!(nodes.outcome(had), Outcome::Acknowledged);
    assert_eq!(nodes.outcome(owed), Outcome::Closed);
    let later = nodes.publish_one(2);
    assert_eq!(nodes.outcome(later), Outcome::Closed);
}

/// Goal: what is not remembered is reported as unknown, and never guessed.
#[test]
fn an_outcome_is_unknown_if_no_events_are_remembered() {
    let mut nodes = Nodes::new([]);
    let flight = FlightLimits { sessions: 0, deliveries: 0 };
    nodes.add(Core::new(NodeId::from_bits(1), CoreLimits { flight, ..CoreLimits::default() }));
    let key = nodes.attach(1);
    let before = nodes.publish_one(1);
    nodes.join(1);
    let after = nodes.publish_one(1);
    assert_eq!(nodes.receive(1, key), 1);
    let now = nodes.now + Duration::from_millis(1);
    let other = SessionId::from_bits(8);
    nodes.get(1).attach(None, other, "/a", &Holder::default(), now);
    nodes.get(1).join(other, &topic(), now).unwrap(); // The forgotten event may be of any session.
    for id in [before, after] {
        let explanation = nodes.explain(id);
        assert_eq!(explanation.outcome, Outcome::Unknown);
        assert!(explanation.sentence.contains("when the session joined"), "{explanation:?}");
    }
    let waiting = nodes.publish_one(1);
    assert_eq!(nodes.outcome(waiting), Outcome::InFlight);
}

#[test]
fn the_outcome_for_an_unknown_session_is_unknown() {
    let mut nodes = Nodes::new([1]);
    let id = nodes.publish_one(1);
    let now = nodes.now;
    let stranger = SessionId::from_bits(99);
    let facts = nodes.get(1).view().testify(id, stranger, None, |at| (now - at).as_millis() as u64);
    let explanation = Explanation::of(id, stranger, &[facts], Vec::new());
    assert_eq!(explanation.outcome, Outcome::Unknown);
}

/// Goal: after 200 reconnects, a testimony still has the join and the confirmation, and has at most `MAX_STEPS`
/// steps.
#[test]
fn an_explanation_stays_correct_and_bounded_after_many_reconnects() {
    let (mut nodes, key) = begin();
    nodes.join(1);
    let id = nodes.publish_one(2);
    assert_eq!(nodes.receive(1, key), 1);
    for _ in 0..200 {
        let now = nodes.now;
        let key = nodes.attach(1);
        nodes.get(1).detach(key, Detachment::Lost, Duration::from_secs(120), now);
        nodes.settle();
    }
    let facts = nodes.testify(1, id, None);
    assert_eq!(facts.steps.len(), DeliveryFacts::MAX_STEPS);
    assert!(facts.steps.iter().any(|step| step.what == What::Confirmed));
    assert!(facts.steps.iter().any(|step| step.what == What::Joined { behind: Some(false) }));
    assert_eq!(nodes.outcome(id), Outcome::Acknowledged);
}

/// Returns a node that remembers only this many events, and a session on it that has joined the topic.
fn forgetful(sessions: usize, deliveries: usize) -> (Nodes, AttachmentKey) {
    let mut nodes = Nodes::new([]);
    let flight = FlightLimits { sessions, deliveries };
    nodes.add(Core::new(NodeId::from_bits(1), CoreLimits { flight, ..CoreLimits::default() }));
    let key = nodes.attach(1);
    nodes.join(1);
    (nodes, key)
}

/// Makes other sessions join the topic and receive messages, so that older events are forgotten.
fn push_out(nodes: &mut Nodes) {
    for number in 8..11 {
        let (now, other) = (nodes.now, SessionId::from_bits(number));
        let key = nodes.get(1).attach(None, other, "/a", &Holder::default(), now).key;
        nodes.get(1).join(other, &topic(), now).unwrap();
        nodes.publish_one(1);
        nodes.receive(1, key);
    }
}

/// Goal: a session that joined before all remembered events, and has ended, is not reported as never having
/// joined.
#[test]
fn a_closed_session_may_have_joined_before_all_remembered_events() {
    let (mut nodes, _) = forgetful(3, 1_000);
    push_out(&mut nodes);
    nodes.now += Duration::from_millis(1);
    let missed = nodes.publish_one(1);
    let now = nodes.now;
    nodes.get(1).close(session(), CloseReason::Application, now);
    assert!(nodes.testify(1, missed, None).is_complete);
    assert_eq!(nodes.outcome(missed), Outcome::Closed);
}

/// Goal: whether a closed session received a message is reported only from remembered events.
#[test]
fn deliveries_to_a_closed_session_are_not_guessed() {
    let (mut nodes, key) = forgetful(1_000, 4);
    let had = nodes.publish_one(1);
    assert_eq!(nodes.receive(1, key), 1);
    push_out(&mut nodes);
    let now = nodes.now;
    nodes.get(1).close(session(), CloseReason::Application, now);
    let explanation = nodes.explain(had);
    assert_eq!(explanation.outcome, Outcome::Unknown, "{explanation:?}");
    assert!(explanation.sentence.contains("what the session was given"), "{explanation:?}");
}

/// Goal: a session that is past a message is not reported to have it if a filter may have withheld it.
#[test]
fn a_message_that_a_filter_may_have_withheld_is_not_reported_as_received() {
    let (mut nodes, key) = forgetful(1_000, 4);
    let before = nodes.publish_one(1);
    assert_eq!(nodes.receive(1, key), 1);
    let kept_back = nodes.publish_one(1);
    let now = nodes.now;
    nodes.get(1).set_now(now);
    nodes.get(1).note_withheld(session(), vec![kept_back]);
    assert_eq!(nodes.outcome(kept_back), Outcome::NotAddressed);
    assert_eq!(nodes.receive(1, key), 1);
    push_out(&mut nodes);
    let later = nodes.publish_one(1);
    nodes.receive(1, key);
    for id in [before, kept_back] {
        assert_eq!(nodes.outcome(id), Outcome::Unknown);
        assert!(nodes.explain(id).sentence.contains("a filter"));
    }
    assert_eq!(nodes.outcome(later), Outcome::Acknowledged);
}

/// Goal: an id that no message ever had is not reported as lost.
#[test]
fn a_message_of_an_unknown_node_is_unknown() {
    let (mut nodes, _) = begin();
    let id = MessageId::new(NodeId::from_bits(77), Seq::new(5));
    let explanation = nodes.explain(id);
    assert_eq!(explanation.outcome, Outcome::Unknown);
    assert!(explanation.sentence.contains("remembers the node"), "{explanation:?}");
}

/// Goal: if a session was not in the topic when a message was published, that is the reason why it did not
/// get the message, and not the later withdrawal.
#[test]
fn a_withdrawal_is_not_the_explanation_for_a_session_outside_the_topic() {
    let (mut nodes, _) = begin();
    let id = nodes.publish_one(2);
    let now = nodes.now;
    nodes.get(2).withdraw(&topic(), id, Recipients::Everyone, now).unwrap();
    nodes.settle();
    assert_eq!(nodes.outcome(id), Outcome::NeverJoined);
}
