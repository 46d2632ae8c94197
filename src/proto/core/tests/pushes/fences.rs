//! For whom a session's pushes wait, and for how long, when frames are lost and links are slow or broken.

use super::*;
use crate::proto::pushing::fence::Missing;

const STEP: Duration = Duration::from_millis(50);

/// Says whether a lane delivers, given its sender and its receiver.
type Flows = fn(u64, u64, Lane) -> bool;

const EVERY_LANE: Flows = |_, _, _| true;

/// The journal of node 2 is stuck on its way to node 3.
const NARROW: Flows = |from, to, lane| (from, to, lane) != (2, 3, Lane::Journal);

impl Nodes {
    /// Lets `time` pass, in which only some lanes deliver.
    fn pass_with(&mut self, time: Duration, flows: Flows) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            for core in self.cores.values_mut() {
                core.handle_timeout(self.now);
            }
            self.settle_where(flows);
        }
    }

    /// Attaches the client to a node. No frame is delivered.
    fn arrive(&mut self, id: u64) -> AttachmentKey {
        let now = self.now;
        self.get(id).attach(Some(session()), session(), "/a", &Holder::default(), now).key
    }

    fn offer(&mut self, id: u64, attachment: AttachmentKey, number: u64) -> Push {
        let now = self.now;
        self.get(id).push(attachment, &key(number), &Message::from("p"), now)
    }

    fn unlink(&mut self, one: u64, other: u64) {
        self.get(one).handle_link_down(NodeId::from_bits(other));
        self.get(other).handle_link_down(NodeId::from_bits(one));
    }

    fn part(&mut self, one: u64, other: u64) {
        let now = self.now;
        self.unlink(one, other);
        self.get(one).handle_dead(NodeId::from_bits(other), now);
        self.get(other).handle_dead(NodeId::from_bits(one), now);
    }

    fn relink(&mut self, one: u64, other: u64) {
        let now = self.now;
        for (at, peer) in [(one, other), (other, one)] {
            let have = self.get(peer).replica().applied().clone();
            self.get(at).handle_link_up(NodeId::from_bits(peer), have, now);
        }
    }

    fn endings(&mut self, id: u64) -> Vec<Ended> {
        let events = take(self.get(id).outputs().events);
        let why = |event| match event {
            CoreEvent::AttachmentEnded { why, .. } => Some(why),
            _ => None,
        };
        events.into_iter().filter_map(why).collect()
    }
}

#[test]
fn a_client_that_keeps_moving_pushes_again_after_its_handover_was_lost() {
    let losses: [fn(&mut Nodes); 2] = [
        |nodes| nodes.kill(1),
        |nodes| {
            nodes.settle_where(|_, _, lane| lane != Lane::Control);
            nodes.unlink(1, 2);
            nodes.relink(1, 2);
        },
    ];
    for lose in losses {
        let mut nodes = Nodes::new([1, 2, 3]);
        nodes.attach(1);
        let mut attachment = nodes.arrive(2);
        lose(&mut nodes);
        for (number, [from, to]) in (1..=4).zip([[2, 3], [3, 2]].into_iter().cycle()) {
            nodes.get(from).set_away(attachment, true);
            attachment = nodes.attach(to);
            assert_eq!(nodes.push(to, attachment, number), Push::Accepted);
            assert_eq!(nodes.begun(to), [key(number)]);
            nodes.finish(to, number);
        }
    }
}

#[test]
fn an_ordinary_move_waits_for_no_third_node() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.attach(1);
    let attachment = nodes.arrive(2);
    nodes.settle_where(|from, to, _| from != 3 && to != 3);
    assert_eq!(nodes.offer(2, attachment, 1), Push::Accepted);
    assert_eq!(nodes.begun(2), [key(1)]);
}

#[test]
fn a_narrow_link_holds_up_no_session_that_its_sender_never_had() {
    for (home, is_killed, next) in [(1, true, 2), (1, true, 3), (3, false, 2), (1, false, 3)] {
        let mut nodes = Nodes::new([1, 2, 3]);
        nodes.attach(home);
        let now = nodes.now;
        let id = nodes.get(2).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
        nodes.settle_where(NARROW);
        nodes.get(1).follow_journal(id.origin, id.seq.next(), now);
        let attachment = nodes.arrive(next);
        if is_killed {
            nodes.settle_where(|from, to, lane| from != 1 && to != 1 && NARROW(from, to, lane));
            nodes.cores.remove(&NodeId::from_bits(1));
            for survivor in [2, 3] {
                nodes.get(survivor).handle_link_down(NodeId::from_bits(1));
                nodes.get(survivor).handle_dead(NodeId::from_bits(1), now);
            }
        }
        nodes.pass_with(Duration::from_secs(2), NARROW);
        assert_eq!(nodes.offer(next, attachment, 1), Push::Accepted, "from {home} to {next}");
        assert_eq!(nodes.begun(next), [key(1)]);
    }
}

#[test]
fn a_push_waits_for_a_last_owner_that_lags_and_the_wait_is_reported() {
    let mut nodes = Nodes::new([2, 3]);
    let attachment = nodes.attach(2);
    nodes.push(2, attachment, 1);
    assert_eq!(nodes.begun(2), [key(1)]);
    let now = nodes.now;
    nodes.get(2).finish_push(session(), &key(1), now);
    let attachment = nodes.arrive(3);
    nodes.pass_with(Duration::from_secs(4), NARROW);
    assert_eq!(nodes.get(3).take_overdue_wait(), None);
    nodes.pass_with(Duration::from_secs(20), NARROW);
    let overdue = nodes.get(3).take_overdue_wait();
    assert!(matches!(overdue, Some(Missing::Operation(id)) if id.origin.to_bits() == 2));
    assert_eq!((nodes.offer(3, attachment, 2), nodes.begun(3)), (Push::Later, vec![]));
    nodes.settle();
    assert_eq!((nodes.push(3, attachment, 2), nodes.begun(3)), (Push::Accepted, vec![key(2)]));
}

#[test]
fn a_handover_does_not_overtake_the_end_of_an_earlier_owners_run() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let attachment = nodes.attach(2);
    nodes.push(2, attachment, 1);
    assert_eq!(nodes.begun(2), [key(1)]);
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(2).finish_push(session(), &key(1), now);
    nodes.pass_with(STEP, NARROW);
    nodes.arrive(3);
    nodes.pass_with(2 * STEP, NARROW);
    assert_eq!(nodes.begun(3), []);
    nodes.pass_with(Duration::from_secs(1), EVERY_LANE);
    assert!(!nodes.get(3).is_taking_over(session()));
    assert_eq!(nodes.begun(3), []);
}

#[test]
fn a_push_does_not_run_again_however_long_its_last_owner_lags() {
    let mut nodes = Nodes::new([2, 3]);
    let attachment = nodes.attach(2);
    nodes.push(2, attachment, 1);
    assert_eq!(nodes.begun(2), [key(1)]);
    let now = nodes.now;
    nodes.get(2).finish_push(session(), &key(1), now);
    nodes.arrive(3);
    nodes.pass_with(Duration::from_secs(300), NARROW);
    assert_eq!(nodes.begun(3), []);
    nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
    assert!(!nodes.get(3).is_taking_over(session()));
    assert_eq!(nodes.begun(3), []);
}

#[test]
fn a_third_node_passes_queries_around_a_broken_link() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let attachment = nodes.attach(2);
    nodes.push(2, attachment, 1);
    assert_eq!(nodes.begun(2), [key(1)]);
    nodes.unlink(2, 3);
    let attachment = nodes.attach(3);
    nodes.pass_with(Duration::from_secs(1), EVERY_LANE);
    assert_eq!(nodes.push(3, attachment, 2), Push::Accepted);
    nodes.pass_with(Duration::from_secs(10), EVERY_LANE);
    assert_eq!(nodes.begun(3), [], "the first push is still running");
    nodes.finish(2, 1);
    nodes.pass_with(Duration::from_secs(1), EVERY_LANE);
    assert_eq!(nodes.begun(3), [key(2)]);
}

/// Goal: the death of a runner repeats no push that a survivor knows to be handled.
///
/// Method: only node 4 learns that the handler has returned. The owner hears of the run from the runner itself, or after
/// its death from a node that had the session in between.
#[test]
fn the_owner_asks_all_peers_before_it_repeats_the_push_of_a_lost_runner() {
    for owner in [2, 3] {
        let mut nodes = Nodes::new([1, 2, 3, 4]);
        let attachment = nodes.attach(1);
        nodes.push(1, attachment, 1);
        assert_eq!(nodes.begun(1), [key(1)]);
        nodes.push(1, attachment, 2);
        nodes.attach(2);
        let now = nodes.now;
        nodes.get(1).finish_push(session(), &key(1), now);
        nodes.settle_where(|from, to, _| (from, to) == (1, 4));
        nodes.cores.remove(&NodeId::from_bits(1));
        nodes.get(owner).handle_dead(NodeId::from_bits(1), now);
        if owner == 3 {
            nodes.arrive(3);
        }
        nodes.settle_where(|from, to, _| from != 4 && to != 4);
        assert_eq!(nodes.begun(owner), [], "on {owner}");
        nodes.kill(1);
        nodes.pass_with(Duration::from_secs(1), EVERY_LANE);
        assert_eq!(nodes.begun(owner), [key(2)], "on {owner}");
    }
}

#[test]
fn a_live_peer_that_nobody_can_reach_holds_pushes_up_for_four_seconds() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    nodes.unlink(1, 2);
    let attachment = nodes.attach(2);
    nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
    assert_eq!(nodes.push(2, attachment, 1), Push::Later);
    nodes.pass_with(Duration::from_secs(1), EVERY_LANE);
    assert_eq!(nodes.push(2, attachment, 1), Push::Accepted);
}

/// Goal: a node does not get the right to run pushes from a third node, after it has promised them to a higher claim.
#[test]
fn a_node_that_has_answered_a_higher_claim_takes_no_handover() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.attach(1);
    nodes.arrive(3);
    nodes.pass_with(Duration::from_millis(300), |from, to, lane| {
        from != 1 && to != 1 && lane == Lane::Control
    });
    nodes.arrive(2);
    nodes.settle_where(|from, to, _| from != 3 && to != 3);
    assert!(nodes.get(2).is_taking_over(session()));
}

#[test]
fn a_node_that_has_answered_a_higher_claim_begins_no_push() {
    let mut nodes = Nodes::new([2, 3]);
    let attachment = nodes.attach(3);
    nodes.push(3, attachment, 1);
    nodes.arrive(2);
    nodes.pass_with(Duration::from_secs(1), NARROW);
    assert_eq!([nodes.begun(2), nodes.begun(3)], [vec![key(1)], vec![]]);
}

#[test]
fn a_node_that_returns_begins_no_push_that_its_peers_have_handled() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.push(1, attachment, 1);
    nodes.part(1, 2);
    assert_eq!(nodes.begun(2), [key(1)]);
    nodes.finish(2, 1);
    nodes.relink(1, 2);
    assert_eq!(nodes.begun(1), []);
    nodes.settle();
    assert_eq!(nodes.begun(1), []);
}

/// Goal: a node that lags does not let a session expire whose client is connected to a peer.
///
/// Method: node 3 adopts the session during a short partition, in which the client reconnects to node 2. Then node 3 gets
/// no operation for longer than a session waits.
#[test]
fn a_node_that_catches_up_asks_its_peers_before_a_session_expires() {
    let mut nodes = Nodes::new([2, 3]);
    nodes.get(3).limits.session_kept = Duration::from_secs(10);
    nodes.attach(2);
    nodes.part(2, 3);
    nodes.attach(2);
    let attachment = nodes.attach(2);
    nodes.endings(2);
    nodes.relink(2, 3);
    nodes.pass_with(Duration::from_secs(15), NARROW);
    nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
    assert_eq!(nodes.endings(2), []);
    assert_eq!(nodes.push(2, attachment, 1), Push::Accepted);
}

#[test]
fn a_push_just_after_a_partition_runs_once() {
    for is_running_already in [false, true] {
        let mut nodes = Nodes::new([1, 2, 3]);
        let attachment = nodes.attach(1);
        nodes.part(1, 2);
        nodes.part(1, 3);
        nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
        let mut runs = 0;
        if is_running_already {
            assert_eq!(nodes.offer(1, attachment, 1), Push::Accepted);
            runs += nodes.begun(1).len();
        }
        nodes.relink(1, 2);
        nodes.relink(1, 3);
        assert_eq!(nodes.offer(1, attachment, 1), Push::Accepted);
        for flows in [|from, _, lane| from == 1 && lane == Lane::Journal, EVERY_LANE, EVERY_LANE] {
            runs += (1..=3).map(|id| nodes.begun(id).len()).sum::<usize>();
            nodes.pass_with(Duration::from_millis(100), flows);
        }
        assert_eq!(runs, 1);
    }
}

/// Goal: a push that an earlier owner has acknowledged on its return runs before the client's next one.
///
/// Method: the earlier owner has a link to the third node before it has one to the owner.
#[test]
fn a_push_that_skips_a_number_waits_for_what_a_live_peer_has() {
    let mut nodes = Nodes::new([1, 2, 3]);
    let stale = nodes.attach(1);
    nodes.part(1, 2);
    nodes.part(1, 3);
    nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
    let attachment = nodes.attach(2);
    assert_eq!(nodes.offer(1, stale, 1), Push::Accepted);
    nodes.relink(1, 3);
    nodes.settle_where(|from, to, _| from != 2 && to != 2);
    assert_eq!(nodes.push(2, attachment, 2), Push::Accepted);
    assert_eq!(nodes.begun(2), []);
    nodes.relink(1, 2);
    nodes.pass_with(Duration::from_secs(1), EVERY_LANE);
    assert_eq!(nodes.begun(2), [key(1), key(2)]);
}

#[test]
fn a_number_that_nobody_has_delays_one_push_by_a_round_trip() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    assert_eq!(nodes.push(1, attachment, 5), Push::Accepted);
    assert_eq!(nodes.begun(1), [key(5)]);
    assert_eq!(nodes.offer(1, attachment, 6), Push::Accepted);
    assert_eq!(nodes.begun(1), [key(6)]);
}

#[test]
fn a_node_that_catches_up_answers_no_old_request_again() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.part(1, 2);
    nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
    let (question, now) = (PushKey::question(9, 1), nodes.now);
    let request = Message::binary(&b"\xffexosphere\0r{}"[..]);
    assert_eq!(nodes.get(1).push(attachment, &question, &request, now), Push::Accepted);
    assert!(
        nodes.get(1).begin_push_in(session(), crate::proto::PushQueue::Requests, now).is_some()
    );
    nodes.get(1).finish_push(session(), &question, now);
    nodes.relink(1, 2);
    for frame in nodes.get(1).poll_transmit(NodeId::from_bits(2), Lane::Journal, usize::MAX, now) {
        let frame = Frame::decode(&frame.to_bytes()).unwrap();
        nodes.get(2).handle_frame(NodeId::from_bits(1), frame, now);
        assert_eq!(
            nodes.get(2).begin_push_in(session(), crate::proto::PushQueue::Requests, now),
            None
        );
    }
}

/// Goal: a connection whose end never reached its node does not take the session from the client's new one.
///
/// Method: the node is cut off, and the client moves after the adoption. Each order of ids decides ties differently.
#[test]
fn a_node_that_returns_leaves_a_session_to_the_connection_that_has_moved() {
    for [away, home, third] in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut nodes = Nodes::new([1, 2, 3]);
        nodes.attach(away);
        nodes.part(away, home);
        nodes.part(away, third);
        nodes.pass_with(Duration::from_secs(3), EVERY_LANE);
        let attachment = nodes.attach(home);
        nodes.relink(away, third);
        nodes.settle();
        nodes.relink(away, home);
        nodes.pass_with(Duration::from_secs(2), EVERY_LANE);
        assert_eq!(nodes.endings(home), [], "away: {away}, home: {home}");
        assert_eq!(nodes.get(away).attachment_of(session()), None);
        assert_eq!(nodes.push(home, attachment, 1), Push::Accepted);
    }
}

#[test]
fn a_request_that_waited_for_a_frozen_node_does_not_end_the_newer_connection() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    nodes.pass_with(STEP, EVERY_LANE);
    for _ in 0..30 {
        nodes.now += STEP;
        let now = nodes.now;
        nodes.get(1).handle_timeout(now);
    }
    nodes.attach(2);
    assert_eq!(nodes.get(1).attachment_of(session()), Some(attachment));
    assert_eq!(nodes.endings(2), [Ended::Resumed]);
}

#[test]
fn a_request_that_waited_for_its_node_to_catch_up_does_not_end_the_newer_connection() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    let (waited, holder, now) = (Duration::from_secs(1), Holder::default(), nodes.now);
    nodes.get(2).attach_after(waited, Some(session()), session(), "/a", &holder, now);
    nodes.settle();
    assert_eq!(nodes.get(1).attachment_of(session()), Some(attachment));
    assert_eq!(nodes.endings(2), [Ended::Resumed]);
}

#[test]
fn of_two_requests_that_waited_for_a_frozen_node_neither_ends_the_other_for_good() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    nodes.pass_with(STEP, EVERY_LANE);
    for _ in 0..30 {
        nodes.now += STEP;
        let now = nodes.now;
        nodes.get(1).handle_timeout(now);
    }
    nodes.arrive(2);
    nodes.arrive(2);
    assert_eq!(nodes.endings(2), [Ended::Resumed]);
}

#[test]
fn a_second_connection_of_a_session_supersedes_the_first() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    nodes.attach(2);
    assert_eq!(nodes.endings(1), [Ended::Superseded]);
}

/// Goal: a client that returns to a lagging node keeps its connection when an older claim arrives there.
///
/// Method: the client visits nodes 1 and 2, and node 3 gets the second claim first. Only a query or a join shows
/// that this claim does not succeed that of node 3.
#[test]
fn a_claim_that_overtakes_its_predecessor_does_not_end_a_newer_connection() {
    for has_joined in [false, true] {
        let mut nodes = Nodes::new([1, 2, 3]);
        nodes.attach(3);
        let now = nodes.now;
        nodes.arrive(1);
        if has_joined {
            nodes.get(1).join(session(), &topic(), now).unwrap();
        }
        nodes.settle_where(|_, to, _| to != 3);
        nodes.arrive(2);
        if !has_joined {
            let queries: Flows = |from, to, lane| (from, to, lane) == (2, 3, Lane::Control);
            nodes.pass_with(Duration::from_secs(1), queries);
        }
        let attachment = nodes.arrive(3);
        nodes.settle_where(|from, to, _| (from, to) == (2, 3));
        assert_eq!(nodes.get(3).attachment_of(session()), Some(attachment), "{has_joined}");
    }
}

/// Merges a snapshot of node `from` into the replica of node 1.
fn restore_first_node(nodes: &mut Nodes, from: u64) {
    let now = nodes.now;
    let view = nodes.get(from).replica().known().clone();
    let parts = snapshots::parts_of(nodes.get(from));
    assert!(nodes.get(1).replica.restore(&view, parts, now));
}

/// Returns a cluster in which node 2 has closed the session, and node 1 defers that close for its push 1. Node 3 has
/// claimed the session and accepted push 2. Node 1 has skipped both operations, by a snapshot of node 2.
fn with_skipped_operations() -> Nodes {
    let mut nodes = Nodes::new([1, 2, 3]);
    let first = nodes.attach(1);
    let now = nodes.now;
    assert_eq!(nodes.offer(1, first, 1), Push::Accepted);
    nodes.settle_where(|_, to, _| to == 3);
    nodes.get(2).close(session(), CloseReason::Application, now);
    nodes.settle_where(|from, to, _| (from, to) == (2, 1));
    for peer in [1, 2].map(NodeId::from_bits) {
        nodes.get(3).handle_link_down(peer);
        nodes.get(3).handle_dead(peer, now);
    }
    let second = nodes.arrive(3);
    assert_eq!(nodes.offer(3, second, 2), Push::Accepted);
    nodes.relink(2, 3);
    nodes.settle_where(|_, to, _| to == 2);
    restore_first_node(&mut nodes, 2);
    assert!(nodes.get(1).replica().open_push(session(), &key(2)).is_none());
    nodes
}

#[test]
fn a_push_that_was_skipped_with_a_closed_session_does_not_count_as_handled() {
    let mut nodes = with_skipped_operations();
    let now = nodes.now;
    nodes.get(3).publish(&topic(), Recipients::Everyone, "m".into(), now).unwrap();
    restore_first_node(&mut nodes, 3);
    assert!(nodes.get(1).replica().open_push(session(), &key(2)).is_some());
}

#[test]
fn a_node_that_has_answered_a_higher_claim_begins_no_push_although_it_has_skipped_that_claim() {
    let mut nodes = with_skipped_operations();
    nodes.relink(1, 3);
    assert_eq!(nodes.begun(3), [], "it asks its peers first");
    nodes.pass_with(Duration::from_secs(1), |_, _, lane| lane == Lane::Control);
    assert_eq!(nodes.begun(1), []);
}

/// Method: node 1 learns of node 2's claim from the journal, and of the close only by a snapshot without the session.
#[test]
fn a_push_runs_although_another_node_has_claimed_closed_and_forgotten_its_session() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach(1);
    let now = nodes.now;
    assert_eq!(nodes.offer(1, attachment, 1), Push::Accepted);
    nodes.arrive(2);
    nodes.settle_where(|from, _, _| from == 2);
    assert_eq!(nodes.get(1).replica().owner(session()), Some(NodeId::from_bits(2)));
    nodes.get(2).close(session(), CloseReason::Application, now);
    nodes.get(2).replica.sweep_tombstones(now + Duration::from_secs(601));

    restore_first_node(&mut nodes, 2);
    nodes.pass(Duration::from_secs(2), STEP);

    assert_eq!(nodes.begun(1), [key(1)]);
    nodes.finish(1, 1);
    assert_eq!([1, 2].map(|id| nodes.get(id).replica().session_count()), [0, 0]);
}
