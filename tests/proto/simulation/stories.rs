//! Goal: a fault that a seed has found stays fixed, however the dice change.
//!
//! Method: each story has only the steps that the fault needs, on nodes with default settings.

use std::{net::SocketAddr, time::Duration};

use exosphere::{
    id::{Cause, MessageId, NodeId, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, Budget, CloseReason, Core, CoreEvent, CoreLimits, Explanation, History,
        Holder, Impediments, InTopic, Lane, MemberFacts, Outcome, Push, Recipients, Search, What,
    },
};

use crate::driver::{Driver, Wire};

const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };
const SESSION: SessionId = SessionId::from_bits(1);

const A: NodeId = NodeId::from_bits(1);
const B: NodeId = NodeId::from_bits(2);
const C: NodeId = NodeId::from_bits(3);

#[test]
fn a_private_message_waits_for_a_recipient_that_leaves_and_joins_again() {
    let mut story = Story::new(&[A]);
    let (client, now) = (story.attach(A), story.0.now);
    let core = story.0.core(A);
    core.join(SESSION, &topic(), now).unwrap();
    core.publish(&topic(), Recipients::Everyone, "before".into(), now).unwrap();
    core.leave(SESSION, &topic(), now).unwrap();
    core.publish(&topic(), Recipients::only([SESSION]), "between".into(), now).unwrap();
    story.pass(20);

    let now = story.0.now;
    story.0.core(A).join(SESSION, &topic(), now).unwrap();

    let batch = story.0.core(A).read(client, ALL);
    let texts = batch.entries.iter().filter_map(|entry| entry.message().as_text());
    assert_eq!(Vec::from_iter(texts), ["before", "between"]);
}

#[test]
fn a_session_that_may_have_rejoined_in_time_is_not_said_to_have_left() {
    let mut story = Story::new(&[A]);
    story.attach(A);
    let now = story.0.now;
    let core = story.0.core(A);
    core.join(SESSION, &topic(), now).unwrap();
    core.leave(SESSION, &topic(), now).unwrap();
    let id = core.publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
    core.join(SESSION, &topic(), now).unwrap();
    let mut facts = core.view().testify(id, SESSION, Some(&topic()), |_| 0);
    (facts.seat, facts.is_past) = (InTopic::Left, true);
    let mut outcome_with = |behind| {
        facts.steps.last_mut().unwrap().what = What::Joined { behind };
        Explanation::of(id, SESSION, &[facts.clone()], Vec::new()).outcome
    };

    assert_eq!(outcome_with(Some(true)), Outcome::LeftBefore);
    // A node that has forgotten the message cannot tell whether the join came before it.
    assert_eq!(outcome_with(None), Outcome::Unknown);
}

/// The client sends its call to both sides. The second side learns of the first one's run only by a snapshot, and
/// the event is gone from the log by then.
#[test]
fn a_call_that_ran_while_its_session_was_closed_does_not_run_again_after_a_partition() {
    let mut story = Story::new(&[A, B]);
    let client = story.attach(A);
    story.0.partition(A, B);
    story.begin_call(A, client);
    let now = story.0.now;
    let cause = Some(Cause::new(SESSION, call(), 0));
    let core = story.0.core(A);
    core.publish_because(&topic(), Recipients::Everyone, "event".into(), cause, now).unwrap();
    core.close(SESSION, CloseReason::Application, now);
    core.finish_push(SESSION, &call(), now);
    let client = story.attach(B);
    story.pass(5);
    story.push_call(B, client);
    story.overflow_journal(A);

    story.0.link(A, B);
    story.pass(5);

    assert!(story.0.core(B).replica().closed(SESSION).is_some(), "the close waits for no call");
}

/// The other side has dropped the message before it learns of the join, and its snapshot crosses the join.
#[test]
fn a_session_that_joins_in_a_partition_gets_a_gap_for_what_the_other_side_has_dropped() {
    let mut story = Story::new(&[A, B]);
    story.0.partition(A, B);
    let (client, now) = (story.attach(B), story.0.now);
    story.0.core(B).join(SESSION, &topic(), now).unwrap();
    story.publish_once(A);

    assert_eq!(gaps_after_a_snapshot_from_a(story, client), 1);
}

#[test]
fn a_session_that_joins_in_a_partition_gets_a_gap_for_a_private_message_in_a_history() {
    let mut story = Story::new(&[A, B]);
    let client = story.attach(B);
    story.0.partition(A, B);
    let now = story.0.now;
    story.0.core(B).join(SESSION, &topic(), now).unwrap();
    let core = story.0.core(A);
    core.set_history(
        vec![("/a".parse().unwrap(), History { messages: 1, ..History::default() })],
        now,
    );
    for to in [Recipients::only([SESSION]), Recipients::Everyone] {
        core.publish(&topic(), to, "m".into(), now).unwrap();
    }

    assert_eq!(gaps_after_a_snapshot_from_a(story, client), 1);
}

/// The journal of the call's node waits on `C` for a message of `B`, which `C` gives up.
#[test]
fn a_handled_call_does_not_run_again_because_an_earlier_message_is_out_of_reach() {
    assert!(!runs_again_in_a_partition_of_three(|_, _| {}));
}

#[test]
fn a_handled_call_runs_again_if_its_event_repeats_a_message_that_is_out_of_reach() {
    assert!(runs_again_in_a_partition_of_three(|story, id| assert_eq!(story.publish_once(A), id)));
}

/// Returns whether `C` runs a call that `A` has handled, after `A` has followed a message that only `B` has too.
fn runs_again_in_a_partition_of_three(handler: impl Fn(&mut Story, MessageId)) -> bool {
    let mut story = Story::new(&[A, B, C]);
    let client = story.attach(A);
    story.0.cut(B, C);
    let id = story.publish_once(B);
    story.flush(B, A);
    assert_eq!(story.publish_once(A), id);
    story.begin_call(A, client);
    handler(&mut story, id);
    let now = story.0.now;
    story.0.core(A).finish_push(SESSION, &call(), now);
    story.flush(A, C);
    assert!(!story.0.core(C).replica().known().covers(id));

    for (one, other) in [(A, B), (A, C), (B, C)] {
        story.0.partition(one, other);
    }
    story.pass(15);

    let (end, now) = (story.0.core(A).replica().applied().get(A), story.0.now);
    assert!(story.0.core(C).replica().applied().get(A).next() >= end, "it has given up waiting");
    story.0.core(C).begin_push(SESSION, now).is_some()
}

#[test]
fn a_push_that_a_stopped_node_has_given_up_begins_again_when_it_goes_on() {
    let mut story = Story::new(&[A, B, C]);
    story.pass_as_members(1, None);
    let client = story.attach(A);
    story.begin_call(A, client);
    for peer in [B, C] {
        story.0.cut(A, peer);
        story.0.declare_dead(A, peer);
    }
    let now = story.0.now;
    story.0.core(A).resign_push(SESSION, &call(), now);
    story.0.take_events(A);

    story.0.link(A, B);
    story.0.link(A, C);
    story.pass_as_members(1, None);

    assert!(story.0.take_events(A).iter().any(|event| matches!(event, CoreEvent::Pushed { .. })));
}

/// The slow successor of `C` meets `B`, and the successor of `B` takes the place of `C`.
#[test]
fn no_member_stays_missing_if_two_successors_overtake_each_other() {
    let [slow, fast] = [4, 13].map(NodeId::from_bits);
    let mut story = Story::new(&[A, B, C]);
    story.pass_as_members(1, None);
    for (dead, successor) in [(C, slow), (B, fast)] {
        story.kill(dead);
        story.start(successor);
        story.pass_as_members(2, Some(slow));
    }

    story.pass_as_members(2, None);

    let now = story.0.now;
    assert_eq!(story.0.core(A).missing_members(now), []);
}

/// `C` replaces `B` before the link to that one has ended, and dies too.
#[test]
fn the_survivor_of_two_ends_its_start_although_it_has_had_two_links() {
    let mut story = Story::new(&[A, B]);
    story.pass_as_members(1, None);
    story.0.cores.insert(C, Core::new(C, CoreLimits::default()));
    story.publish_once(C);
    story.0.link(A, C);
    story.kill(B);
    story.kill(C);

    story.pass_as_members(20, None);

    assert_eq!(story.0.core(A).impediments(), Impediments::NONE);
}

/// Heals the partition once the journal of `A` has overflowed, and returns how many gaps the `client` of `B` gets.
fn gaps_after_a_snapshot_from_a(mut story: Story, client: AttachmentKey) -> usize {
    story.overflow_journal(A);
    story.0.link(A, B);
    story.flush(A, B);
    story.pass(5);
    story.0.core(B).read(client, ALL).gaps.len()
}

fn topic() -> TopicName {
    TopicName::parse("/a").unwrap()
}

fn call() -> PushKey {
    PushKey::Named("ask:0198c9c401234567.1".into())
}

struct Story(Driver);

impl Story {
    fn new(nodes: &[NodeId]) -> Self {
        let mut story = Self(Driver::new());
        for &node in nodes {
            story.start(node);
        }
        story
    }

    fn start(&mut self, node: NodeId) {
        let peers = self.0.nodes();
        self.0.cores.insert(node, Core::new(node, CoreLimits::default()));
        for peer in peers {
            self.0.link(peer, node);
        }
    }

    fn kill(&mut self, node: NodeId) {
        self.0.cores.remove(&node);
        for peer in self.0.nodes() {
            self.0.partition(peer, node);
        }
    }

    fn attach(&mut self, node: NodeId) -> AttachmentKey {
        let (holder, now) = (Holder::default(), self.0.now);
        let key = self.0.core(node).attach(Some(SESSION), SESSION, "/live", &holder, now).key;
        self.pass(1);
        key
    }

    fn push_call(&mut self, node: NodeId, client: AttachmentKey) {
        let now = self.0.now;
        assert_eq!(self.0.core(node).push(client, &call(), &"call".into(), now), Push::Accepted);
    }

    fn begin_call(&mut self, node: NodeId, client: AttachmentKey) {
        self.push_call(node, client);
        let now = self.0.now;
        self.0.core(node).begin_push(SESSION, now).unwrap();
    }

    fn publish_once(&mut self, node: NodeId) -> MessageId {
        let (cause, now) = (Some(Cause::published("order 17".parse().unwrap())), self.0.now);
        let core = self.0.core(node);
        core.publish_because(&topic(), Recipients::Everyone, "m".into(), cause, now).unwrap()
    }

    /// Makes a node drop its messages, and write so much that its peers need a snapshot.
    fn overflow_journal(&mut self, node: NodeId) {
        let (other, now) = (TopicName::parse("/other").unwrap(), self.0.now);
        for _ in 0..CoreLimits::default().tail.ops.get() {
            self.0.core(node).publish(&other, Recipients::Everyone, "m".into(), now).unwrap();
        }
        self.pass(10);
    }

    /// Delivers all that one node has for another, after the time for which it collects operations.
    fn flush(&mut self, from: NodeId, to: NodeId) {
        for _ in 0..3 {
            self.0.now += Duration::from_millis(50);
            for lane in Lane::ALL {
                self.deliver(Wire { from, to, lane });
            }
        }
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.step();
        }
    }

    /// Lets time pass in which the nodes check their members. The last digit of a node's id is its address.
    fn pass_as_members(&mut self, seconds: u64, unadmitted: Option<NodeId>) {
        let addr = |node: NodeId| SocketAddr::from(([127, 0, 0, 1], node.to_bits() as u16 % 10));
        let addrs = Vec::from_iter(self.0.nodes().into_iter().map(|node| (node, addr(node))));
        for _ in 0..seconds * 10 {
            for (&node, core) in &mut self.0.cores {
                let facts =
                    MemberFacts { addrs: addrs.clone(), is_admitted: unadmitted != Some(node) };
                core.handle_search(Search::default(), self.0.now);
                core.check_members(&facts, self.0.now);
            }
            self.step();
        }
    }

    fn step(&mut self) {
        self.0.now += Duration::from_millis(100);
        for node in self.0.nodes() {
            self.0.run_timer(node);
        }
        for wire in self.0.wires() {
            self.deliver(wire);
        }
    }

    fn deliver(&mut self, wire: Wire) {
        self.0.transmit(wire, usize::MAX, |_| {});
        while self.0.deliver(wire) {}
    }
}
