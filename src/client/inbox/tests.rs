//! Tests of the queue of received events.

use super::*;
use crate::id::{MessageId, NodeId, Seq, SessionId, TopicName};

fn received(seq: u64) -> Received {
    let id = MessageId::new(NodeId::from_bits(1), Seq::new(seq));
    let topic = TopicName::parse("/chat").unwrap();
    Received { id, topic, message: "text".into(), order: None }
}

fn mark(connection: u64, number: u64) -> ReceivedMark {
    ReceivedMark { connection, number, position: Some(format!("p{number}")) }
}

fn interrupted() -> Event {
    Event::Interrupted { reason: String::new() }
}

fn resumed() -> Event {
    Event::Resumed { node: NodeId::from_bits(1) }
}

fn expired(session: u128) -> Event {
    Event::Expired { session: SessionId::from_bits(session), node: NodeId::from_bits(1) }
}

#[test]
fn a_mark_is_passed_once_all_earlier_events_are_consumed() {
    let mut inbox = ReceiveQueue::new(false);
    inbox.handle_mark(mark(1, 1));
    assert_eq!(inbox.poll_confirmable_mark(1), Some(1), "there is nothing before it");
    inbox.handle_message(received(1), None);
    inbox.handle_mark(mark(1, 2));
    inbox.handle_message(received(2), None);
    assert_eq!(inbox.next(), Some(Event::Message(received(1))));
    assert_eq!(inbox.poll_confirmable_mark(1), None, "the application may still handle it");
    assert_eq!(inbox.next(), Some(Event::Message(received(2))));
    assert_eq!(inbox.poll_confirmable_mark(1), Some(2));
    inbox.handle_mark(mark(1, 3));
    assert_eq!(inbox.poll_confirmable_mark(1), None);
    assert_eq!(inbox.position(), Some("p2"));
    assert_eq!(inbox.next(), None);
    assert_eq!(inbox.poll_confirmable_mark(1), Some(3));
    assert_eq!(inbox.position(), Some("p3"));
}

#[test]
fn a_mark_of_a_lost_connection_is_not_confirmed_but_its_position_counts() {
    let mut inbox = ReceiveQueue::new(false);
    inbox.handle_message(received(1), None);
    inbox.handle_mark(mark(1, 1));
    inbox.handle_event(interrupted());
    inbox.handle_event(resumed());
    inbox.handle_message(received(1), None);
    inbox.handle_mark(mark(2, 1));
    assert_eq!(inbox.next(), Some(Event::Message(received(1))));
    assert_eq!(inbox.next(), Some(interrupted()));
    assert_eq!(inbox.position(), Some("p1"));
    assert_eq!(inbox.poll_confirmable_mark(2), None);
    assert_eq!(inbox.next(), Some(resumed()));
    assert_eq!(inbox.poll_confirmable_mark(2), None);
    assert_eq!(inbox.next(), None, "the message came before");
    assert_eq!(inbox.poll_confirmable_mark(2), Some(1));
}

#[test]
fn repeated_reconnections_are_reported_once() {
    let mut inbox = ReceiveQueue::new(false);
    for connection in 1..10 {
        inbox.handle_event(interrupted());
        inbox.handle_event(resumed());
        inbox.handle_mark(mark(connection, 1));
    }
    inbox.handle_event(interrupted());
    inbox.handle_event(expired(1));
    for session in 2..10 {
        inbox.handle_event(interrupted());
        inbox.handle_event(expired(session));
        inbox.handle_event(interrupted());
        inbox.handle_event(resumed());
    }
    let told: Vec<_> = std::iter::from_fn(|| inbox.next()).collect();
    assert_eq!(told, [interrupted(), expired(9)]);
    assert_eq!(inbox.position(), Some("p1"));
}

#[test]
fn repeated_moves_and_refusals_are_reported_once() {
    let mut inbox = ReceiveQueue::new(false);
    let moved = |node| Event::Moved { node: NodeId::from_bits(node) };
    let refused = || Event::Refused { status: 401, reason: String::new() };
    for node in 1..10 {
        inbox.handle_event(moved(node));
    }
    for _ in 1..10 {
        inbox.handle_event(interrupted());
        inbox.handle_event(refused());
        inbox.handle_event(resumed());
        inbox.handle_event(moved(2));
    }
    let told: Vec<_> = std::iter::from_fn(|| inbox.next()).collect();
    assert_eq!(told, [moved(9), interrupted(), refused(), moved(2)]);
}

#[test]
fn the_inbox_is_full_at_its_limits_until_the_application_takes_an_event() {
    let mut inbox = ReceiveQueue::new(false);
    for seq in 0..ReceiveQueue::MAX_MESSAGES as u64 {
        assert!(!inbox.is_full());
        inbox.handle_message(received(seq), None);
    }
    assert!(inbox.is_full());
    inbox.next();
    assert!(!inbox.is_full());
    let message = vec![0; ReceiveQueue::MAX_BYTES].into();
    inbox.handle_message(Received { message, ..received(5_000) }, None);
    assert!(inbox.is_full());
}

#[test]
fn a_push_only_client_drops_messages_and_confirms_marks_at_once() {
    let mut inbox = ReceiveQueue::new(true);
    inbox.handle_event(interrupted());
    inbox.handle_message(received(1), None);
    inbox.handle_mark(mark(1, 1));
    assert_eq!(inbox.poll_confirmable_mark(1), Some(1));
    assert_eq!(inbox.next(), Some(interrupted()));
    assert_eq!(inbox.next(), None);
}
