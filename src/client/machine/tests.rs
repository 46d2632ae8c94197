//! Tests of the machine, with frames of nodes in various orders.

mod failover;
mod moves;
mod racing;
mod slowness;

use super::*;
use crate::{
    client::{backoff::ReconnectBackoff, nodes::Rejection},
    id::{MessageId, PushKey, Seq, TopicName},
    proto::{Close, Level, wire::postman::Subscribed},
};

const HEARTBEAT: Duration = Duration::from_secs(5);

/// A client, and a network that the test controls.
struct World {
    machine: ClientMachine,
    now: Instant,
}

impl World {
    fn new(nodes: usize) -> Self {
        let now = crate::base::clock::now();
        let config = Config {
            nodes: (0..nodes)
                .map(|node| Address::parse(&format!("ws://own{node}/chat")).unwrap())
                .collect(),
            ack_interval: Duration::from_secs(5),
            heartbeat: HEARTBEAT,
            is_push_only: false,
            seed: 3,
        };
        Self { machine: ClientMachine::new(&config, now), now }
    }

    /// Returns a world in which the client is connected to node 1.
    fn connected(nodes: usize) -> Self {
        let mut world = Self::new(nodes);
        world.connect(1, 1, false);
        world
    }

    /// Lets the time pass until the machine dials.
    fn dial(&mut self) -> Dial {
        if let Some(due) = self.machine.poll_timeout() {
            self.now = self.now.max(due);
        }
        self.machine.poll_dial(self.now).expect("it dials")
    }

    fn connect(&mut self, session: u128, node: u64, resumed: bool) -> Dial {
        self.connect_with(session, node, resumed, None)
    }

    fn connect_with(
        &mut self,
        session: u128,
        node: u64,
        resumed: bool,
        subscribed: Option<Subscribed>,
    ) -> Dial {
        let dial = self.dial();
        self.machine.handle_open();
        let (session, node) = (SessionId::from_bits(session), NodeId::from_bits(node));
        self.hear(&FromNode::Hello {
            session,
            node,
            resumed,
            series: None,
            expires: None,
            time: Some(0),
            answers: true,
            channels: true,
            user: None,
            closes: false,
            bound: false,
            recheck: None,
            ended: None,
            subscribed,
            cluster: None,
        });
        dial
    }

    fn hear(&mut self, said: &FromNode) {
        self.machine.handle_text(&said.encode(), self.now);
    }

    fn hear_message(&mut self, seq: u64) {
        let id = MessageId::new(NodeId::from_bits(1), Seq::new(seq));
        let topic = TopicName::parse("/chat").unwrap();
        let message = seq.to_string().into();
        self.hear(&FromNode::plain_message(id, topic, message));
    }

    fn lose(&mut self) {
        self.machine.handle_lost(&"cut", self.now);
    }

    fn reject(&mut self, status: u16) {
        self.machine.handle_rejected(Rejection { status, ..Rejection::default() }, &"no", self.now);
    }

    /// Returns all text frames that the machine sends.
    fn said(&mut self) -> Vec<FromClient> {
        let mut said = Vec::new();
        while let Some(Transmit::Frame(frame)) = self.machine.poll_transmit(self.now) {
            said.push(frame);
        }
        said
    }

    /// Returns the pushes that the machine sends: their epochs, numbers and texts.
    fn pushes(&mut self) -> Vec<(u64, u64, String)> {
        let push = |said| match said {
            FromClient::Push { key: PushKey::Counted { epoch, number }, message, .. } => {
                Some((epoch, number, message.as_text().unwrap().to_owned()))
            }
            _ => None,
        };
        self.said().into_iter().filter_map(push).collect()
    }

    /// Returns the texts of the messages that the application receives.
    fn texts(&mut self) -> Vec<String> {
        let events = std::iter::from_fn(|| self.machine.inbox.next());
        let text = |event| match event {
            Event::Message(received) => Some(received.message.as_text().unwrap().to_owned()),
            _ => None,
        };
        events.filter_map(text).collect()
    }
}

#[test]
fn a_session_resumes_on_another_node_at_the_applications_position() {
    let mut world = World::new(2);
    assert_eq!(world.dial().address.to_string(), "own0:80");
    world.machine.handle_open();
    let (session, node) = (SessionId::from_bits(1), NodeId::from_bits(1));
    world.hear(&FromNode::Hello {
        session,
        node,
        resumed: false,
        series: None,
        expires: None,
        time: Some(0),
        answers: true,
        channels: true,
        user: None,
        closes: false,
        bound: false,
        recheck: None,
        ended: None,
        subscribed: None,
        cluster: None,
    });
    world.hear_message(1);
    world.hear(&FromNode::Mark { number: 1, position: Some("one".to_owned()) });
    world.hear_message(2);
    world.hear(&FromNode::Mark { number: 2, position: Some("two".to_owned()) });
    assert!(matches!(world.machine.inbox.next(), Some(Event::Message(_))));
    assert!(matches!(world.machine.inbox.next(), Some(Event::Message(_))));
    assert_eq!(world.said(), [FromClient::Confirm(1)]);
    world.lose();
    let dial = world.connect(1, 2, true);
    let position = Some("one".to_owned());
    assert_eq!(dial.address.to_string(), "own1:80");
    assert_eq!((dial.session, dial.position), (Some(session), position));
    world.hear_message(2);
    world.hear_message(3);
    world.hear(&FromNode::Mark { number: 1, position: None });
    let node = NodeId::from_bits(2);
    assert!(matches!(world.machine.inbox.next(), Some(Event::Interrupted { .. })));
    assert_eq!(world.machine.inbox.next(), Some(Event::Moved { node }));
    assert_eq!(world.said(), [], "a mark of the first connection is not confirmed to this one");
    assert_eq!(world.texts(), ["3"]);
    assert_eq!(world.said(), [FromClient::Confirm(1)]);
}

/// Goal: a redirected client dials the target node at once. If that node is gone, the client tries the list, and the
/// draining node last.
#[test]
fn a_client_follows_a_redirect_to_another_node() {
    let mut world = World::connected(2);
    world.now += ClientMachine::STABLE_AFTER;
    let reason = Close::go_to("http://b.example:81").reason;
    world.machine.handle_closed(1001, &reason, world.now);
    let dial = world.machine.poll_dial(world.now).unwrap();
    assert_eq!(dial.address.to_string(), "b.example:81");
    world.lose();
    assert_eq!(world.dial().address.to_string(), "own1:80");
    world.lose();
    assert_eq!(world.connect(1, 2, true).address.to_string(), "own0:80");
    let reason = Close::go_to("http://c.example").reason;
    world.machine.handle_closed(1001, &reason, world.now);
    assert_eq!(world.dial().address.to_string(), "c.example:80");
}

#[test]
fn unacknowledged_pushes_go_to_the_next_node_in_order() {
    let mut world = World::connected(2);
    for text in ["a", "b", "c"] {
        world.machine.push(text.into());
    }
    let pushes = world.pushes();
    let numbers: Vec<_> = pushes.iter().map(|(_, number, _)| *number).collect();
    assert_eq!(numbers, [1, 2, 3]);
    let key = PushKey::Counted { epoch: pushes[0].0, number: 1 };
    world.hear(&FromNode::Acknowledged { key, level: Level::Local, nodes: 1, had: false });
    assert!(matches!(world.machine.outbox.poll_settled(), Some((1, Ok(_)))));
    world.lose();
    world.machine.push("d".into());
    assert_eq!(world.said(), []);
    world.connect(1, 2, true);
    let again = world.pushes();
    assert_eq!(again[..2], pushes[1..]);
    assert_eq!(again[2], (pushes[0].0, 4, "d".to_owned()));
}

#[test]
fn a_new_session_gets_unacknowledged_pushes_under_their_old_keys() {
    let mut world = World::connected(1);
    world.machine.push("a".into());
    world.machine.push("b".into());
    let pushes = world.pushes();
    let key = PushKey::Counted { epoch: pushes[0].0, number: 1 };
    world.hear(&FromNode::Acknowledged { key, level: Level::Local, nodes: 1, had: false });
    world.lose();
    world.connect(2, 1, false);
    let again = world.pushes();
    assert_eq!(again, pushes[1..]);
    assert!(matches!(world.machine.inbox.next(), Some(Event::Interrupted { .. })));
    let (session, node) = (SessionId::from_bits(2), NodeId::from_bits(1));
    assert_eq!(world.machine.inbox.next(), Some(Event::Expired { session, node }));
    assert_eq!(world.machine.session(), Some((session, node)));
}

#[test]
fn a_silent_node_is_pinged_and_then_given_up() {
    let mut world = World::connected(1);
    let start = world.now;
    let step = |world: &mut World| {
        world.now = world.machine.poll_timeout().unwrap();
        world.machine.handle_timeout(world.now);
        world.machine.poll_transmit(world.now)
    };
    assert_eq!(step(&mut world), Some(Transmit::Ping));
    world.machine.handle_sign_of_life(world.now);
    assert_eq!(step(&mut world), Some(Transmit::Ping));
    assert_eq!(world.machine.poll_transmit(world.now), None);
    assert_eq!(step(&mut world), None);
    assert!(!world.machine.is_connected());
    assert_eq!(world.now - start, HEARTBEAT * 3);
}

#[test]
fn a_slow_application_does_not_make_its_node_look_silent() {
    let mut world = World::connected(1);
    for seq in 0..ReceiveQueue::MAX_MESSAGES as u64 {
        assert!(world.machine.has_inbox_room());
        world.hear_message(seq);
    }
    assert!(!world.machine.has_inbox_room());
    for _ in 0..10 {
        world.now = world.machine.poll_timeout().unwrap();
        world.machine.handle_timeout(world.now);
    }
    assert!(world.machine.is_connected());
    assert_eq!(world.texts().len(), ReceiveQueue::MAX_MESSAGES);
}

#[test]
fn nodes_that_do_not_answer_are_tried_in_turn() {
    let mut world = World::new(2);
    for (attempt, node) in [0, 1, 0, 1, 0].into_iter().enumerate() {
        assert_eq!(world.machine.outcome().is_some(), attempt > 1);
        assert_eq!(world.dial().address.to_string(), format!("own{node}:80"));
        world.now = world.machine.poll_timeout().unwrap();
        world.machine.handle_timeout(world.now);
        assert!(!world.machine.is_connected());
    }
    let reason = "the node does not answer".to_owned();
    assert_eq!(world.machine.outcome(), Some(Err(ConnectError::Unreachable { reason })));
}

/// Goal: refused credentials are reported to the application once, and the client backs off.
#[test]
fn a_client_backs_off_when_its_credentials_are_refused() {
    let mut world = World::connected(1);
    world.lose();
    let mut wait = Duration::ZERO;
    for _ in 0..12 {
        let before = world.now;
        world.dial();
        wait = world.now - before;
        world.reject(401);
    }
    assert!(wait > ReconnectBackoff::LONGEST, "{wait:?}");
    assert!(matches!(world.machine.inbox.next(), Some(Event::Interrupted { .. })));
    let refused = Event::Refused { status: 401, reason: "no".to_owned() };
    assert_eq!(world.machine.inbox.next(), Some(refused.clone()));
    world.dial();
    world.reject(401);
    assert_eq!(world.machine.inbox.next(), None, "the application knows it");
    world.connect(1, 1, true);
    assert!(matches!(world.machine.inbox.next(), Some(Event::Resumed { .. })));
    world.reject(401);
    assert!(matches!(world.machine.inbox.next(), Some(Event::Interrupted { .. })));
    assert_eq!(world.machine.inbox.next(), Some(refused));
}

/// Goal: a connection that continues on another node sends no push again, and confirms no mark of the first node.
#[test]
fn a_connection_can_continue_on_another_node() {
    let mut world = World::connected(1);
    world.machine.push("a".into());
    let (epoch, _, _) = world.pushes()[0];
    world.hear_message(1);
    world.hear(&FromNode::Mark { number: 1, position: None });
    let session = SessionId::from_bits(1);
    for node in [2, 2, 3].map(NodeId::from_bits) {
        world.hear(&FromNode::Hello {
            session,
            node,
            resumed: true,
            series: None,
            expires: None,
            time: Some(0),
            answers: true,
            channels: true,
            user: None,
            closes: false,
            bound: false,
            recheck: None,
            ended: None,
            subscribed: None,
            cluster: None,
        });
        world.hear_message(1);
    }
    assert_eq!(world.texts(), ["1"]);
    assert_eq!(world.said(), []);
    world.hear(&FromNode::Mark { number: 1, position: None });
    assert_eq!(world.said(), [FromClient::Confirm(1)]);
    let (session, node) = (SessionId::from_bits(2), NodeId::from_bits(3));
    world.hear(&FromNode::Hello {
        session,
        node,
        resumed: false,
        series: None,
        expires: None,
        time: Some(0),
        answers: true,
        channels: true,
        user: None,
        closes: false,
        bound: false,
        recheck: None,
        ended: None,
        subscribed: None,
        cluster: None,
    });
    let pushes = world.pushes();
    assert!(pushes[0].0 == epoch && pushes[0].2 == "a", "the new session gets the same push");
    assert_eq!(world.machine.inbox.next(), Some(Event::Expired { session, node }));
}

#[test]
fn an_invalid_frame_ends_only_the_connection() {
    for text in ["", "{}", "hello", r#"{"mark":1}"#, r#"{"ack":"x"}"#] {
        let mut world = World::new(1);
        world.dial();
        world.machine.handle_open();
        world.machine.handle_text(text, world.now);
        assert!(!world.machine.is_connected(), "{text:?} is not a hello");
    }
    let mut world = World::connected(1);
    world.machine.handle_text(r#"{"novelty":1}"#, world.now);
    assert!(world.machine.is_connected(), "a frame of a later version is ignored");
    world.machine.handle_text(r#"{"mark":-1}"#, world.now);
    assert!(!world.machine.is_connected());
    assert_eq!(world.connect(1, 1, true).session, Some(SessionId::from_bits(1)));
}

#[test]
fn a_client_survives_one_takeover_by_a_connection_that_it_has_just_given_up() {
    let hear_nothing = |world: &mut World| {
        world.now += 100 * HEARTBEAT;
        world.machine.handle_timeout(world.now);
    };
    for give_up in [World::lose, |world: &mut World| world.machine.renew(world.now), hear_nothing] {
        let mut world = World::connected(2);
        give_up(&mut world);
        for is_ended in [false, true] {
            world.connect(1, 2, true);
            world.machine.handle_closed(4409, "", world.now);
            assert_eq!(world.machine.is_ended(), is_ended);
        }
    }
}

#[test]
fn a_close_code_that_forbids_reconnecting_ends_the_session() {
    for code in [1000, 4403, 4409] {
        let mut world = World::connected(1);
        world.hear_message(1);
        world.machine.handle_closed(code, "so", world.now);
        assert!(world.machine.is_ended());
        assert_eq!(world.machine.push("a".into()), None);
        assert!(matches!(world.machine.inbox.next(), Some(Event::Message(_))));
        let ended = Event::Ended { code, reason: "so".to_owned() };
        assert_eq!(world.machine.inbox.next(), Some(ended));
        assert_eq!(world.machine.inbox.next(), None);
    }
    let mut world = World::connected(1);
    world.machine.handle_closed(1001, "", world.now);
    assert!(!world.machine.is_ended());
    world.machine.close();
    assert!(world.machine.is_ended());
}

#[test]
fn a_gap_is_reported_in_order_with_the_messages() {
    let mut world = World::connected(1);
    let topic = TopicName::parse("/chat").unwrap();
    let (from, to) = ("AQ".to_owned(), "AR".to_owned());
    world.hear_message(1);
    world.hear(&FromNode::Gap { topic: topic.clone(), from: from.clone(), to: to.clone() });
    world.hear_message(9);
    assert!(matches!(world.machine.inbox.next(), Some(Event::Message(_))));
    assert_eq!(world.machine.inbox.next(), Some(Event::Gap { topic, from, to }));
    assert_eq!(world.texts(), ["9"]);
}

/// Goal: the client connects again before its credential expires, and the application notices nothing. If the
/// next credential lasts no longer, the client does not try again and again.
#[test]
fn a_credential_is_renewed_before_expiry_but_not_twice_for_the_same_expiry() {
    let mut world = World::connected(1);
    let (session, node) = (SessionId::from_bits(1), NodeId::from_bits(1));
    let hear = |world: &mut World, millis| {
        let expires = Some(millis);
        world.hear(&FromNode::Hello {
            session,
            node,
            resumed: true,
            series: None,
            expires,
            time: Some(0),
            answers: true,
            channels: true,
            user: None,
            closes: false,
            bound: false,
            recheck: None,
            ended: None,
            subscribed: None,
            cluster: None,
        });
    };
    hear(&mut world, 4_000);
    let begin = world.now;
    world.now = world.machine.poll_timeout().unwrap();
    let waited = (world.now - begin).as_millis();
    assert!((3_200..=3_600).contains(&waited), "{waited} ms");
    world.machine.handle_timeout(world.now);
    assert_eq!(world.dial().session, Some(session));
    world.machine.handle_open();
    hear(&mut world, 400);
    assert_eq!(world.machine.inbox.next(), None);
    world.now += Duration::from_millis(390);
    world.machine.handle_timeout(world.now);
    assert!(world.machine.poll_dial(world.now).is_none());
}

#[test]
fn a_renewal_requested_while_connecting_happens_after_the_hello() {
    let mut world = World::connected(1);
    world.lose();
    world.dial();
    world.machine.renew(world.now);
    world.machine.handle_open();
    world.hear(&FromNode::Hello {
        session: SessionId::from_bits(1),
        node: NodeId::from_bits(1),
        resumed: true,
        series: None,
        expires: None,
        time: Some(0),
        answers: true,
        channels: true,
        user: None,
        closes: false,
        bound: false,
        recheck: None,
        ended: None,
        subscribed: None,
        cluster: None,
    });
    assert!(!world.machine.is_connected(), "its headers may be older");
    world.connect(1, 1, true);
    assert!(world.machine.is_connected());
}

#[test]
fn a_refused_client_presents_its_credential_again_within_ten_seconds() {
    let mut world = World::connected(1);
    world.lose();
    for _ in 0..30 {
        let refused_at = world.now;
        world.dial();
        assert!(world.now - refused_at < Duration::from_secs(10));
        world.reject(401);
    }
}
