//! Goal: a node that has loaded its store acts as one that has never stopped.
//!
//! Method: one node gets the operations of scripted peers. It restarts up to three times in the middle of each story.
//! The first restart replays the records, and the others load checkpoints.

use std::time::{Duration, Instant};

use exosphere::{
    id::{Epoch, MessageId, NodeId, PushKey, Seq, SessionId},
    proto::{Core, CoreLimits, Holder, Op, Position, wire::Encoded},
};

use crate::{
    applications::topic,
    driver::{Driver, Store, decode},
};

const SESSION: SessionId = SessionId::from_bits(1);

/// The peer that handles the calls, and a peer that is out of reach.
const OWNER: NodeId = NodeId::from_bits(101);
const ABSENT: NodeId = NodeId::from_bits(102);

#[test]
fn a_doubt_that_the_missing_operation_has_ended_does_not_return() {
    let mut node = Node::in_doubt();
    node.receive(ABSENT, Op::Unknown);
    node.receive_handled_call(2);
    assert_eq!(node.open_calls_across_restarts(), [0; 4]);
}

#[test]
fn a_doubt_that_a_live_peer_has_ended_does_not_return() {
    let mut node = Node::in_doubt();
    node.pass(3);
    node.receive_handled_call(2);
    assert_eq!(node.open_calls_across_restarts(), [0; 4]);
}

#[test]
fn a_doubt_outlasts_restarts_until_the_missing_operation_arrives() {
    let mut node = Node::in_doubt();
    assert_eq!(node.open_calls_across_restarts(), [2; 4]);
    node.receive_handled_call(2);
    node.receive_handled_call(3);
    assert_eq!(node.open_calls(), 2);
    node.receive(ABSENT, Op::Unknown);
    assert_eq!(node.open_calls_across_restarts(), [0; 4]);
}

#[test]
fn a_loaded_doubt_ends_once_the_absent_node_is_forgotten() {
    let mut node = Node::in_doubt();
    node.restart();
    node.pass(2 * CoreLimits::default().dead_kept.as_secs());
    assert_eq!(node.core.doubted().count(), 0);
}

#[test]
fn a_join_that_has_overtaken_its_session_outlasts_restarts() {
    let mut node = Node::new();
    let epoch = Epoch::default();
    let from = Position::new();
    node.receive(
        ABSENT,
        Op::Joined {
            session: SESSION,
            epoch,
            topic: topic("/a"),
            from,
            choice: Default::default(),
        },
    );
    node.restart();
    node.restart();
    node.receive_session();
    assert!(node.core.replica().membership(SESSION, &topic("/a")).is_some());
}

#[test]
fn the_keys_of_many_calls_outlast_restarts() {
    let mut node = Node::new();
    node.receive_session();
    for number in 1..=10_000 {
        node.receive_handled_call(number);
    }
    node.restart();
    node.restart();
    for number in 1..=10_001 {
        node.receive_push(call(number));
    }
    assert_eq!(node.open_calls(), 1);
}

#[test]
fn the_last_push_of_a_page_that_has_often_reloaded_is_remembered() {
    let mut node = Node::new();
    node.receive_session();
    let last = PushKey::Counted { epoch: 0, number: 1 };
    let earlier = (1..50).map(|epoch| PushKey::Counted { epoch, number: 2 });
    for key in earlier.chain([last.clone()]) {
        node.receive(OWNER, Op::Handled { session: SESSION, key, outcome: None });
    }
    node.restart();
    node.restart();
    node.receive_push(last);
    assert_eq!(node.open_calls(), 0);
}

fn call(number: u64) -> PushKey {
    PushKey::Named(format!("ask:0198c9c401234567.{number}").into())
}

struct Node {
    core: Core,
    store: Store,
    now: Instant,
}

impl Node {
    fn new() -> Self {
        let core = Core::new(NodeId::from_bits(1), CoreLimits::default());
        let mut node = Self { core, store: Store::default(), now: Driver::new().now };
        node.restart();
        node
    }

    /// Returns a node that has given up on an operation of `ABSENT`, behind which `OWNER` has handled one of two
    /// earlier calls.
    fn in_doubt() -> Self {
        let mut node = Self::new();
        node.receive_session();
        node.core.handle_live(ABSENT, node.now);
        node.core.handle_dead(ABSENT, node.now);
        node.pass(15);
        node.receive_push(call(1));
        node.receive_push(call(2));
        node.receive(OWNER, Op::Follows { after: MessageId::new(ABSENT, Seq::FIRST) });
        node.receive_handled_call(1);
        assert_eq!(node.core.doubted().count(), 1);
        node
    }

    fn restart(&mut self) {
        self.store.write(&mut self.core, self.now);
        let id = NodeId::from_bits(self.core.id().to_bits() + 1);
        self.core = Core::new(id, CoreLimits::default());
        std::mem::take(&mut self.store).load(&mut self.core, self.now);
        self.core.handle_disk();
        self.store.write(&mut self.core, self.now);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            self.core.handle_timeout(self.now);
        }
    }

    fn receive_session(&mut self) {
        let mut owner = Core::new(OWNER, CoreLimits::default());
        owner.attach(None, SESSION, "/live", &Holder::default(), self.now);
        let state = owner.replica().state_of(SESSION).expect("it is attached");
        self.receive(OWNER, Op::SessionClaimed(state));
    }

    fn receive_handled_call(&mut self, number: u64) {
        self.receive_push(call(number));
        self.receive(OWNER, Op::Handled { session: SESSION, key: call(number), outcome: None });
    }

    fn receive_push(&mut self, key: PushKey) {
        self.receive(
            OWNER,
            Op::Accepted {
                session: SESSION,
                key,
                message: "call".into(),
                facts: Default::default(),
            },
        );
    }

    /// Receives the next operation of `origin`, on the link to `OWNER`.
    fn receive(&mut self, origin: NodeId, op: Op) {
        if !self.core.is_linked(OWNER) {
            self.core.handle_link_up(OWNER, Position::new(), self.now);
        }
        let id = MessageId::new(origin, self.core.replica().applied().get(origin));
        self.core.handle_frame(OWNER, decode(&Encoded::op(id, &op)), self.now);
        assert!(self.core.replica().applied().covers(id));
    }

    /// Returns how many calls are open now, and after each of three restarts.
    fn open_calls_across_restarts(&mut self) -> Vec<usize> {
        let mut counts = vec![self.open_calls()];
        for _ in 0..3 {
            self.restart();
            counts.push(self.open_calls());
        }
        counts
    }

    fn open_calls(&self) -> usize {
        self.core.replica().inbox(SESSION).expect("the session is known").open().count()
    }
}
