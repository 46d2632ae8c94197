//! The outcomes of calls.

use super::*;
use crate::proto::CallOutcome;

const SECOND: Duration = Duration::from_secs(1);

impl Nodes {
    /// Runs a call on node `id`, whose handler answers with this text.
    fn call(&mut self, id: u64, attachment: AttachmentKey, number: u64, answer: &str) {
        let (now, key) = (self.now, PushKey::question(u64::MAX, number));
        let core = self.get(id);
        assert_eq!(core.push(attachment, &key, &"call".into(), now), Push::Accepted);
        assert_eq!(core.begin_push(session(), now).map(|(key, _)| key), Some(key.clone()));
        core.conclude_push(session(), &key, CallOutcome::answer(Some(Message::text(answer))), now);
        self.settle();
    }

    fn texts(&mut self, id: u64, attachment: AttachmentKey, messages: usize) -> Vec<String> {
        let batch = self.get(id).read(attachment, Budget { messages, ..ALL });
        batch.entries.iter().map(|entry| entry.message().as_text().unwrap().to_owned()).collect()
    }

    fn kept_outcomes(&mut self, id: u64) -> usize {
        self.get(id).replica().unconfirmed_outcomes(session()).unwrap().iter().count()
    }

    fn private_messages(&mut self, id: u64) -> usize {
        let topic = self.get(id).replica().topics().by_name(&TopicName::private(session()));
        topic.map_or(0, |topic| topic.log.len())
    }
}

#[test]
fn an_outcome_needs_no_message_and_outlasts_its_node() {
    let mut nodes = Nodes::new([1, 2]);
    let first = nodes.attach(1);
    nodes.call(1, first, 1, "one");
    assert_eq!(nodes.texts(1, first, 9), ["one"]);
    assert_eq!(nodes.private_messages(2), 0);

    nodes.kill(1);
    nodes.pass(3 * SECOND, SECOND / 10); // It waits for its only peer to return.
    let second = nodes.attach(2);

    assert_eq!(nodes.texts(2, second, 9), ["one"]);
}

/// Goal: the client's one position passes no message. Its transport must hold a large answer, which is a message too.
#[cfg(feature = "socketio")]
#[test]
fn a_client_with_one_order_reads_the_messages_behind_an_unsafe_answer() {
    let large = "x".repeat(2_000);
    for (answer, expected) in [("small", vec!["later"]), (&large, vec![&large, "later"])] {
        let mut nodes = Nodes::new([1, 2]);
        let attachment = nodes.attach(1);
        let (now, key) = (nodes.now, PushKey::question(u64::MAX, 1));
        let core = nodes.get(1);
        core.keep_one_order(attachment);
        assert_eq!(core.push(attachment, &key, &"call".into(), now), Push::Accepted);
        core.begin_push(session(), now).unwrap();
        core.conclude_push(session(), &key, CallOutcome::answer(Some(Message::text(answer))), now);
        let private = TopicName::private(session());
        core.publish(&private, Recipients::Everyone, Message::text("later"), now).unwrap();

        let entries = core.read(attachment, ALL).entries;

        let texts = entries.iter().map(|entry| entry.message().as_text().unwrap());
        assert_eq!(Vec::from_iter(texts), expected);
        assert!(core.holds_answer(session(), entries[0].id()));
        nodes.settle();
        assert!(!nodes.get(1).holds_answer(session(), entries[0].id()));
    }
}

#[test]
fn all_nodes_free_a_confirmed_outcome() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.call(1, attachment, 1, "one");
    assert_eq!(nodes.receive(1, attachment), 1);
    nodes.call(1, attachment, 2, "two");

    nodes.pass(2 * SECOND, SECOND / 10);

    assert_eq!((nodes.kept_outcomes(1), nodes.kept_outcomes(2)), (1, 1));
}

#[test]
fn a_client_that_moves_gets_no_confirmed_outcome_again() {
    let mut nodes = Nodes::new([1, 2]);
    let first = nodes.attach(1);
    nodes.call(1, first, 1, "one");
    nodes.receive(1, first);
    nodes.call(1, first, 2, "two");

    let second = nodes.attach(2);

    assert_eq!(nodes.texts(2, second, 9), ["two"]);
}

#[test]
fn outcomes_and_messages_to_the_session_keep_their_order() {
    let large = "x".repeat(2_000);
    let sent = ["one", &large, "three", &large, &large, "six"];
    for at_once in [1, 2, 9] {
        let mut nodes = Nodes::new([1]);
        let attachment = nodes.attach(1);
        for (number, answer) in (1..).zip(sent) {
            nodes.call(1, attachment, number, answer);
        }
        assert_eq!(nodes.private_messages(1), 3);

        let read: Vec<_> = (0..4).flat_map(|_| nodes.texts(1, attachment, at_once)).collect();

        assert_eq!(read, sent);
    }
}

#[test]
fn a_client_that_confirms_nothing_gets_each_outcome_or_a_gap() {
    let mut limits = CoreLimits::default();
    limits.log.messages = 100.try_into().unwrap();
    let mut nodes = Nodes::new([]);
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    let attachment = nodes.attach(1);
    for number in 1..=300 {
        nodes.call(1, attachment, number, "kept");
    }
    let again = nodes.attach(1);
    assert_eq!(nodes.texts(1, again, usize::MAX).len(), 300);

    for number in 301..=500 {
        nodes.call(1, again, number, "evicted");
    }

    let last = nodes.attach(1);
    assert!(nodes.get(1).read(last, ALL).gaps[0].topic.is_private());
}

#[test]
fn a_snapshot_has_the_unconfirmed_outcomes() {
    let mut limits = CoreLimits::default();
    limits.tail.ops = 1.try_into().unwrap();
    let mut nodes = Nodes::new([]);
    nodes.add(Core::new(NodeId::from_bits(1), limits));
    let first = nodes.attach(1);
    nodes.call(1, first, 1, "one");
    nodes.call(1, first, 2, "two");

    nodes.start(2);
    nodes.pass(SECOND, SECOND / 10);
    nodes.kill(1);
    nodes.pass(3 * SECOND, SECOND / 10);
    let second = nodes.attach(2);

    assert_eq!(nodes.texts(2, second, 9), ["one", "two"]);
}
