//! Tests of several nodes together, on links that lose nothing.

use std::{
    collections::BTreeMap,
    mem::take,
    time::{Duration, Instant},
};

use super::{Core, CoreEvent, CoreLimits, Ended, Lane, Refused};
use crate::{
    id::{Epoch, MessageId, NodeId, Seq, SessionId, TopicName},
    message::Message,
    proto::{
        AttachmentKey, Budget, CloseReason, Ending, Fate, Holder, LogLimits, Op, Pending, Position,
        Recipients, Replica, Verdict,
        testing::seeds,
        wire::{Encoded, Frame, SnapshotPart},
    },
};

mod ages;
mod costs;
mod dependencies;
mod duties;
mod ends;
mod explain;
mod gaps;
mod leases;
mod load;
mod management;
mod members;
mod partitions;
mod presence;
mod pushes;
mod recovery;
mod retirement;
mod returns;
mod shares;
mod snapshots;
mod takeovers;
mod trimming;

const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };

/// A fully linked test cluster, and its clock.
struct Nodes {
    cores: BTreeMap<NodeId, Core>,
    now: Instant,
    /// How often a node told another what it has stored.
    confirmations: usize,
    /// How many frames were sent, and how many bytes.
    sent: [usize; 2],
}

impl Nodes {
    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn new(ids: impl IntoIterator<Item = u64>) -> Self {
        let (cores, now) = (BTreeMap::new(), Instant::now());
        let mut nodes = Self { cores, now, confirmations: 0, sent: [0; 2] };
        for id in ids {
            nodes.start(id);
        }
        nodes
    }

    fn start(&mut self, id: u64) {
        self.add(Core::new(NodeId::from_bits(id), CoreLimits::default()));
    }

    fn add(&mut self, mut core: Core) {
        let now = self.now;
        for (&other, peer) in &mut self.cores {
            core.handle_link_up(other, peer.replica().applied().clone(), now);
            peer.handle_link_up(core.id(), core.replica().applied().clone(), now);
        }
        self.cores.insert(core.id(), core);
        self.settle();
    }

    fn kill(&mut self, id: u64) {
        self.cores.remove(&NodeId::from_bits(id));
        for core in self.cores.values_mut() {
            core.handle_link_down(NodeId::from_bits(id));
            core.handle_dead(NodeId::from_bits(id), self.now);
        }
        self.settle();
    }

    fn get(&mut self, id: u64) -> &mut Core {
        self.cores.get_mut(&NodeId::from_bits(id)).unwrap()
    }

    /// Delivers everything that is on its way.
    fn settle(&mut self) {
        self.settle_where(|_, _, _| true);
    }

    /// Delivers what is on the lanes for which `flows` returns true, given their sender and their receiver.
    fn settle_where(&mut self, flows: fn(u64, u64, Lane) -> bool) {
        let ids: Vec<_> = self.cores.keys().copied().collect();
        let mut is_moving = true;
        while is_moving {
            is_moving = false;
            for (&from, &to) in ids.iter().flat_map(|a| ids.iter().map(move |b| (a, b))) {
                for lane in
                    Lane::ALL.into_iter().filter(|&lane| flows(from.to_bits(), to.to_bits(), lane))
                {
                    let sender = self.cores.get_mut(&from).unwrap();
                    for frame in sender.poll_transmit(to, lane, usize::MAX, self.now) {
                        self.sent = [self.sent[0] + 1, self.sent[1] + frame.len()];
                        let frame = Frame::decode(&frame.to_bytes()).unwrap();
                        self.confirmations += usize::from(matches!(frame, Frame::Have(_)));
                        self.cores.get_mut(&to).unwrap().handle_frame(from, frame, self.now);
                        is_moving = true;
                    }
                }
            }
        }
    }

    /// Advances the clock by `time`, in increments of `step`.
    fn pass(&mut self, time: Duration, step: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += step;
            for core in self.cores.values_mut() {
                core.handle_timeout(self.now);
            }
            self.settle();
        }
    }

    /// Lets the client of an attachment receive and confirm everything. Returns how many messages it got.
    fn receive(&mut self, id: u64, key: AttachmentKey) -> usize {
        let core = self.get(id);
        let batch = core.read(key, ALL);
        assert_eq!(batch.gaps, []);
        if let Some(mark) = core.mark(key) {
            core.acknowledge(key, mark);
        }
        self.settle();
        batch.entries.len()
    }

    fn publish(&mut self, id: u64) {
        let (now, message) = (self.now, Message::from("m"));
        self.get(id).publish(&topic(), Recipients::Everyone, message, now).unwrap();
        self.settle();
    }

    /// Publishes on each node, lets the session on node `id` receive it, and checks that it is settled.
    fn publish_and_settle(&mut self, id: u64, key: AttachmentKey) {
        for publisher in self.cores.keys().map(|node| node.to_bits()).collect::<Vec<_>>() {
            self.publish(publisher);
            assert_eq!(self.receive(id, key), 1);
        }
        self.pass(Duration::from_secs(10), Duration::from_millis(100));
        for core in self.cores.values() {
            let topic = core.replica().topics().find(&topic()).unwrap();
            let log = &core.replica().topics().get(topic).log;
            assert_eq!((log.len(), log.lost()), (0, &Position::new()), "on {}", core.id());
        }
    }

    fn attach(&mut self, id: u64) -> AttachmentKey {
        let now = self.now;
        let key =
            self.get(id).attach(Some(session()), session(), "/a", &Holder::default(), now).key;
        self.settle();
        key
    }
}

fn session() -> SessionId {
    SessionId::from_bits(7)
}

fn topic() -> TopicName {
    TopicName::parse("/a").unwrap()
}

/// Returns the `Have` frame of a peer that has all operations of `origin` before `next`.
fn have(origin: u64, next: Seq) -> Frame {
    let have = [(NodeId::from_bits(origin), next)].into_iter().collect();
    Frame::decode(&Encoded::have(&have).to_bytes()).unwrap()
}

/// Goal: reports still cover a session that has outlived the node it joined a topic on, even between nodes
/// that came later.
///
/// Method: the session joins on node 1, which dies, and moves to the new node 3. A message must be settled
/// everywhere once the session has it. This must hold once nodes 2 and 4 have forgotten node 1, once node 3
/// has too, and once a node has come that never heard of node 1.
#[test]
fn a_forgotten_node_does_not_keep_messages_from_being_settled() {
    let (mut nodes, kept) = (Nodes::new([1, 2, 4]), CoreLimits::default().dead_kept);
    let knows_1 = |core: &Core| core.replica().applied().get(NodeId::from_bits(1)) > Seq::FIRST;
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    nodes.publish(1);
    let key = nodes.attach(2);
    assert_eq!(nodes.receive(2, key), 1);
    nodes.kill(1);
    nodes.pass(kept / 2, Duration::from_secs(1));
    nodes.start(3);
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    let key = nodes.attach(3);
    assert_eq!(nodes.receive(3, key), 0);

    nodes.pass(kept * 3 / 4, Duration::from_secs(1));
    assert!(!nodes.cores.values().any(knows_1), "a later node follows the others");
    nodes.publish_and_settle(3, key);

    nodes.start(5);
    nodes.publish_and_settle(3, key);
}

/// Goal: peers accept operations again from a node that was paused until they forgot it, and none of its old
/// operations counts as new.
#[test]
fn peers_resume_the_journal_of_a_forgotten_node_that_returns() {
    for had_news in [false, true] {
        let (mut nodes, two) = (Nodes::new([1, 2]), NodeId::from_bits(2));
        let (key, now) = (nodes.attach(1), nodes.now);
        nodes.get(1).join(session(), &topic(), now).unwrap();
        nodes.settle();
        nodes.publish_and_settle(1, key);
        let still = nodes.cores.remove(&two).unwrap();
        nodes.get(1).handle_link_down(two);
        nodes.get(1).handle_dead(two, now);
        nodes.pass(CoreLimits::default().dead_kept * 2, Duration::from_secs(1));
        assert!(nodes.get(1).replica().is_retired(two));
        if had_news {
            nodes.publish(1);
            assert_eq!(nodes.receive(1, key), 1);
        }
        nodes.add(still);
        nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
        let key = nodes.attach(1);
        assert_eq!(nodes.receive(1, key), 0, "the session has everything");
        nodes.publish_and_settle(1, key);
        let applied = nodes.get(2).replica().applied().clone();
        assert_eq!(nodes.get(1).replica().applied(), &applied);
    }
}

/// Goal: a session that leaves a topic gets what was published before, and then nothing waits for it any
/// more.
///
/// Method: a session leaves, with and without something unread; others read on.
#[test]
fn a_session_that_has_left_does_not_keep_messages_from_being_settled() {
    for unread in [0, 1] {
        let mut nodes = Nodes::new([1, 2]);
        let key = nodes.attach(1);
        let (now, other) = (nodes.now, SessionId::from_bits(8));
        let other_key = nodes.get(2).attach(None, other, "/a", &Holder::default(), now).key;
        nodes.get(1).join(session(), &topic(), now).unwrap();
        nodes.get(2).join(other, &topic(), now).unwrap();
        nodes.get(2).set_ready(other, now);
        nodes.settle();
        for _ in 0..unread {
            nodes.publish(1);
            assert_eq!(nodes.receive(1, key), 1);
        }
        nodes.get(2).leave(other, &topic(), now).unwrap();
        nodes.settle();
        nodes.publish(2);
        assert_eq!(nodes.receive(1, key), 1);
        let (core, later) = (nodes.get(2), now + Duration::from_secs(1));
        assert_eq!(core.read(other_key, ALL).entries.len(), unread);
        if let Some(mark) = core.mark(other_key) {
            core.acknowledge(other_key, mark);
        }
        core.handle_timeout(later); // No report has gone out when the membership ends.
        nodes.settle();
        nodes.publish_and_settle(1, key);
        for core in nodes.cores.values() {
            let topic = core.replica().topics().find(&topic()).unwrap();
            assert_eq!(core.replica().topics().get(topic).members.len(), 1, "on {}", core.id());
        }
    }
}

/// Goal: a message that is not for a session is settled without waiting for the session's next message.
///
/// Method: messages that exclude the session come first, last, and while a mark is under way.
#[test]
fn a_message_for_others_does_not_wait_for_the_session() {
    let mut nodes = Nodes::new([1, 2]);
    let key = nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let exclude = |nodes: &mut Nodes| {
        let others = Recipients::except([session()]);
        nodes.get(2).publish(&topic(), others, Message::from("m"), now).unwrap();
        nodes.settle();
    };
    exclude(&mut nodes);
    nodes.publish(2);
    let core = nodes.get(1);
    assert_eq!(core.read(key, ALL).entries.len(), 1);
    let mark = core.mark(key).unwrap();
    exclude(&mut nodes);
    let core = nodes.get(1);
    assert!(core.read(key, ALL).is_empty());
    let skipped = MessageId::new(NodeId::from_bits(2), Seq::new(1));
    let open = core.replica().topics().find(&topic()).unwrap();
    assert!(!core.replica().settled(open).unwrap().covers(skipped));
    core.acknowledge(key, mark);
    nodes.settle();
    nodes.pass(Duration::from_secs(10), Duration::from_millis(100));
    for core in nodes.cores.values() {
        let topic = core.replica().topics().find(&topic()).unwrap();
        let log = &core.replica().topics().get(topic).log;
        assert_eq!((log.len(), log.lost()), (0, &Position::new()), "on {}", core.id());
    }
}

/// Goal: a node keeps working and sends valid frames, whatever origins and sequence numbers a peer invents.
#[test]
fn a_node_survives_invented_origins_and_sequence_numbers_from_a_peer() {
    let mut nodes = Nodes::new([1, 2]);
    let (peer, now, last) = (NodeId::from_bits(2), nodes.now, Seq::new(u64::MAX));
    let op = |origin, seq| {
        let op = Op::SessionReady { session: session() };
        let encoded = Encoded::op(MessageId::new(NodeId::from_bits(origin), seq), &op);
        Frame::decode(&encoded.to_bytes()).unwrap()
    };
    let snapshot = |origin| {
        let view = [(NodeId::from_bits(origin), last)].into_iter().collect();
        let encoded = Encoded::snapshot(origin, 0, &SnapshotPart::End { view });
        Frame::decode(&encoded.to_bytes()).unwrap()
    };
    let core = nodes.get(1);
    core.handle_frame(peer, op(9, Seq::FIRST), now);
    core.handle_frame(peer, snapshot(9), now);
    for _ in 0..3 {
        core.handle_frame(peer, op(9, last), now);
    }
    for origin in 10..1_000 {
        core.handle_frame(peer, op(origin, Seq::FIRST), now);
        core.handle_frame(peer, snapshot(origin), now);
    }
    core.publish(&topic(), Recipients::Everyone, Message::from("m"), now).unwrap();
    let have = core.replica().known();
    assert!(have.iter().count() < Position::MAX_ORIGINS);
    assert!(Frame::decode(&Encoded::have(have).to_bytes()).is_ok());
}

/// Goal: a peer that lies about a third node does not keep this one from hearing the third.
#[test]
fn a_false_position_of_a_linked_node_is_ignored() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let (key, now) = (nodes.attach(1), nodes.now);
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    for (number, far) in [(1, u64::MAX), (2, 1 << 40)] {
        let view = [(NodeId::from_bits(3), Seq::new(far))].into_iter().collect();
        let lie = Encoded::snapshot(number, 0, &SnapshotPart::End { view }).to_bytes();
        nodes.get(1).handle_frame(NodeId::from_bits(2), Frame::decode(&lie).unwrap(), now);
    }
    nodes.publish(3);
    assert_eq!(nodes.receive(1, key), 1);
}

/// Goal: a client whose node was wrongly taken for dead is still served by that node.
///
/// Method: node 2 takes node 1 for dead and adopts its session. Then the two meet again.
#[test]
fn a_node_that_was_wrongly_declared_dead_keeps_its_clients() {
    let mut nodes = Nodes::new([1, 2]);
    let key = nodes.attach(1);
    let (now, [one, two]) = (nodes.now, [1, 2].map(NodeId::from_bits));
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    nodes.get(2).handle_link_down(one);
    nodes.get(2).handle_dead(one, now);
    nodes.publish(2);
    let owner = |core: &Core| core.replica().session(session()).unwrap().claim.node;
    assert_eq!(owner(nodes.get(2)), two);
    let have = nodes.get(1).replica().applied().clone();
    nodes.get(2).handle_link_up(one, have, now);
    let have = nodes.get(2).replica().applied().clone();
    nodes.get(1).handle_link_up(two, have, now);
    nodes.settle();
    for core in nodes.cores.values_mut() {
        assert_eq!(owner(core), one);
    }
    // Node 2 reports the death, and node 1 that the client never left. The client notices nothing.
    assert!(matches!(nodes.get(2).outputs().events.pop_front(), Some(CoreEvent::NodeDied { .. })));
    assert!(matches!(nodes.get(1).outputs().events.pop_front(), Some(CoreEvent::NeverGone { .. })));
    for core in nodes.cores.values_mut() {
        assert!(core.outputs().events.pop_front().is_none());
    }
    assert_eq!(nodes.receive(1, key), 1);
}

/// Goal: a new node counts as caught up only once it has received the sessions that its peers know.
///
/// Method: the node starts after the owner of the session has died, and has a link to another node.
#[test]
fn a_node_has_caught_up_once_it_has_what_its_live_peers_have() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    nodes.kill(1);
    let (now, [two, three]) = (nodes.now, [2, 3].map(NodeId::from_bits));
    let mut core = Core::new(three, CoreLimits::default());
    assert!(core.is_caught_up(), "there is nobody to hear from");
    core.handle_live(two, now);
    assert!(!core.is_caught_up(), "there is no link yet");
    core.handle_link_up(two, nodes.get(2).replica().applied().clone(), now);
    assert!(!core.is_caught_up(), "nothing has come yet");
    nodes.get(2).handle_link_up(three, Position::new(), now);
    nodes.cores.insert(three, core);
    nodes.settle();
    nodes.pass(Duration::from_secs(2), Duration::from_millis(100));
    assert!(nodes.get(3).is_caught_up());
    assert!(nodes.get(3).replica().session(session()).is_some());
}

#[test]
fn a_storage_watch_waits_for_no_more_nodes_than_are_alive() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let now = nodes.now;
    let core = nodes.get(1);
    let id = core.publish(&topic(), Recipients::Everyone, Message::from("m"), now).unwrap();
    let [none, all, more] = [0, 2, 3].map(|nodes| core.watch_stored(id, nodes));
    let stored = |nodes, short| Verdict::Stored { nodes, short };
    assert_eq!(take(core.outputs().verdicts), [(none, stored(0, false))]);
    nodes.settle();
    let core = nodes.get(1);
    assert_eq!(take(core.outputs().verdicts), [(all, stored(2, false)), (more, stored(2, true))]);

    let core = nodes.get(1);
    core.handle_link_down(NodeId::from_bits(2)); // The next message does not get there.
    let id = core.publish(&topic(), Recipients::Everyone, Message::from("m"), now).unwrap();
    let both = core.watch_stored(id, 2);
    core.handle_frame(NodeId::from_bits(3), have(1, id.seq.next()), now);
    assert_eq!(take(core.outputs().verdicts), [], "the other may yet store it");
    core.handle_dead(NodeId::from_bits(2), now);
    assert_eq!(take(core.outputs().verdicts), [(both, stored(1, true))]);
}

/// Goal: acknowledgements from other sessions do not trigger a new search for a laggard.
///
/// Method: many sessions get a message, and acknowledge it from the last to the first. The first session is
/// the one that is waited for.
#[test]
fn a_settle_watch_rescans_sessions_only_when_the_awaited_one_acknowledges() {
    const SESSIONS: u64 = 100;
    let mut nodes = Nodes::new([1]);
    let now = nodes.now;
    let core = nodes.get(1);
    let sessions = (1..=SESSIONS).map(|session| SessionId::from_bits(session.into()));
    let mut keys: Vec<_> = sessions
        .map(|session| {
            let key = core.attach(None, session, "/a", &Holder::default(), now).key;
            core.join(session, &topic(), now).unwrap();
            key
        })
        .collect();
    let id = core.publish(&topic(), Recipients::Everyone, Message::from("m"), now).unwrap();
    let watch = core.watch_settled(id);
    while let Some(key) = keys.pop() {
        assert_eq!((core.watches.laggard_searches, take(core.outputs().verdicts)), (1, vec![]));
        core.read(key, ALL);
        let mark = core.mark(key).unwrap();
        core.acknowledge(key, mark);
    }
    let settled = Verdict::Settled(Some(Ending::Acknowledged));
    assert_eq!(
        (core.watches.laggard_searches, take(core.outputs().verdicts)),
        (2, vec![(watch, settled)])
    );
}

#[test]
fn a_message_does_not_wait_for_a_session_that_it_excludes() {
    let mut nodes = Nodes::new([1]);
    nodes.attach(1);
    let now = nodes.now;
    let core = nodes.get(1);
    core.join(session(), &topic(), now).unwrap();
    let others = Recipients::except([session()]);
    let id = core.publish(&topic(), others, Message::from("m"), now).unwrap();
    let watch = core.watch_settled(id);
    let settled = Verdict::Settled(Some(Ending::Acknowledged));
    assert_eq!(take(core.outputs().verdicts), [(watch, settled)]);
}

#[test]
fn a_node_reports_the_fate_of_a_message() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.settle();
    let id = MessageId::new(NodeId::from_bits(2), Seq::FIRST);
    assert_eq!(nodes.get(1).view().fate(id), Fate::Unheard);
    nodes.publish(2);
    let pending =
        Pending { topic: topic(), sessions: 1, acknowledged: 0, waiting: vec![session()] };
    assert_eq!(nodes.get(1).view().fate(id), Fate::Pending(pending.clone()));
    assert_eq!(nodes.get(2).view().fate(id), Fate::Pending(pending), "on both nodes");

    let watch = nodes.get(2).watch_settled(id);
    nodes.pass(LogLimits::default().unread_for, Duration::from_secs(1));
    let ended = Fate::Ended { topic: topic(), ending: Ending::Expired };
    assert_eq!(nodes.get(1).view().fate(id), ended);
    let expired = Verdict::Settled(Some(Ending::Expired));
    assert_eq!(take(nodes.get(2).outputs().verdicts), [(watch, expired)]);
    let tally = nodes.get(2).accounting().published;
    assert_eq!((tally.accepted, tally.expired, tally.unaccounted()), (1, 1, 0));
    assert_eq!(nodes.get(1).accounting().published.accepted, 0);
    let first = MessageId::new(NodeId::from_bits(1), Seq::FIRST);
    assert_eq!(nodes.get(1).view().fate(first), Fate::Forgotten, "an operation, but no message");
}

/// Goal: everything that was accepted can be handed over, so nothing is accepted once that has begun.
#[test]
fn a_node_that_is_about_to_leave_accepts_nothing_more() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    nodes.publish(1);
    let now = nodes.now;
    let core = nodes.get(1);
    core.begin_leaving();
    let end = core.replica().applied().clone();
    let published = core.publish(&topic(), Recipients::Everyone, Message::from("m"), now);
    assert_eq!(published, Err(Refused::Leaving));
    assert_eq!(core.send(session(), Message::from("m"), None, now), Err(Refused::Leaving));
    assert_eq!(core.join(session(), &topic(), now), Err(Refused::Leaving));
    nodes.settle();
    let core = nodes.get(1);
    assert!(core.has_handed_over(&end) && *core.replica().applied() == end);
}

/// Goal: a handler is notified of the end of a session that is closed when its owner has just died.
#[test]
fn another_node_notifies_the_handler_if_the_owner_has_died() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let now = nodes.now;
    nodes.cores.remove(&NodeId::from_bits(1));
    nodes.get(2).close(session(), CloseReason::Application, now);
    assert!(
        nodes.get(2).outputs().events.pop_front().is_none(),
        "the owner, which seems to live, does it"
    );
    nodes.get(2).handle_dead(NodeId::from_bits(1), now + Duration::from_secs(2));
    let told = nodes.get(2).outputs().events.pop_front().unwrap();
    assert!(
        matches!(told, CoreEvent::SessionEnded { session: ended, .. } if ended.id == session())
    );
    assert!(nodes.get(2).outputs().events.pop_front().is_none());
}

/// Goal: any node can make a session join a topic, in whatever order other nodes hear of the two.
#[test]
fn a_join_that_arrives_before_its_session_takes_effect() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let (now, state) = (nodes.now, nodes.get(1).replica().state_of(session()).unwrap());
    let (epoch, from) = (state.session.claim.epoch, Position::new());
    let join =
        Op::Joined { session: session(), epoch, topic: topic(), from, choice: Default::default() };
    let mut replica = Replica::new(NodeId::from_bits(9), CoreLimits::default().log);
    for (origin, op) in [(2, join), (1, Op::SessionClaimed(state))] {
        replica.apply(MessageId::new(NodeId::from_bits(origin), Seq::FIRST), op, now);
    }
    assert_eq!(replica.topics_of(session()).len(), 1);
}
