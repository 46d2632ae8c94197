//! A node's peers: which are alive and linked, what each has stored, and which lanes have something to send.
//!
//! Listing a lane in `lanes_due` wakes its sender. A peer's `have` is the position that it has reported as stored.

mod detours;
mod journals;
mod newcomers;
mod reports;
mod snapshots;

use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::{
    batching::Batching, copies::Copies, disk::Disk, journal::Tails, newcomer::Newcomer, peer::Peer,
};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        Lane, Position, PostKey, Replica, SmallMap, SmallSet, TailLimits, TopicKey,
        membership::liveness::Liveness, wire::Encoded,
    },
};

pub(in crate::proto) use snapshots::Source;

/// The most control frames (requests and answers) queued for one peer. Each session that moves needs an
/// answer, and after a partition all move at once. At the limit a new frame is dropped, and the request is repeated.
const MAX_CONTROL: usize = 65_536;

/// This node confirms stored operations with its next beat. Each peer beyond three adds this delay, so
/// that the cost of confirmations does not grow quadratically
/// with the cluster's size.
const HAVE_WITHIN_EACH: Duration = Duration::from_millis(25);

/// The other nodes, as one node knows them.
#[derive(Debug)]
pub(crate) struct Peers {
    own: NodeId,
    pub(crate) liveness: Liveness,
    /// The operations that are kept for peers.
    pub(crate) tails: Tails,
    /// Every live node has an entry.
    all: SmallMap<NodeId, Peer>,
    batching: Batching,
    reporting: reports::Reporting,
    detours: detours::Detours,
    copies: Copies,
    /// Every peer that has confirmed operations of this node has stored at least so many of them.
    least_confirmed: Option<Seq>,
    /// For each origin, when a peer was last asked for its operations, and the first one that was missing then.
    last_pulls: SmallMap<NodeId, (Instant, Seq)>,
    newcomer_timeout: Option<Instant>,
    /// When a late newcomer last reported its progress.
    late_progress_at: Option<Instant>,
    snapshots_made: u64,
    /// The peer whose snapshot this node has last reported to be receiving.
    named_donor: Option<NodeId>,
    /// See [`Outputs::lanes`](crate::proto::Outputs::lanes).
    lanes_due: SmallSet<(Lane, Option<NodeId>)>,
}

impl Peers {
    pub(crate) fn new(own: NodeId, tail: TailLimits) -> Self {
        Self {
            own,
            liveness: Liveness::new(own),
            tails: Tails::new(own, tail),
            all: SmallMap::new(),
            batching: Batching::default(),
            reporting: reports::Reporting::default(),
            detours: detours::Detours::default(),
            copies: Copies::default(),
            least_confirmed: None,
            last_pulls: SmallMap::new(),
            newcomer_timeout: None,
            late_progress_at: None,
            snapshots_made: 0,
            named_donor: None,
            lanes_due: SmallSet::new(),
        }
    }

    /// Notes a new link to a peer that has stored `have`, and must get reports on `topics`.
    pub(crate) fn handle_link_up(
        &mut self,
        node: NodeId,
        have: Position,
        topics: Vec<TopicKey>,
        now: Instant,
    ) {
        let peer = self.all.get_or_insert_default(node);
        peer.linked = true;
        peer.linked_at = Some(now);
        peer.is_position_due = true;
        peer.unreported_topics = topics;
        peer.sending.insert(self.own, have.get(self.own));
        peer.have = have;
        self.lanes_due.extend(Lane::ALL.map(|lane| (lane, Some(node))));
    }

    /// Resets a peer whose link has ended, except for its progress and its announcements. Returns the forwarded
    /// posts that the peer has not answered.
    pub(crate) fn handle_link_down(&mut self, node: NodeId) -> Vec<PostKey> {
        let Some(peer) = self.all.get_mut(&node) else { return Vec::new() };
        let Peer { have, newcomer, accepts_batches, forwarded_posts, .. } = std::mem::take(peer);
        peer.have = have;
        peer.newcomer = newcomer;
        peer.accepts_batches = accepts_batches;
        forwarded_posts.into_unanswered().collect()
    }

    pub(crate) fn handle_live(&mut self, node: NodeId) {
        self.all.get_or_insert_default(node);
        self.liveness.handle_live(node);
    }

    /// Merges the position that a peer reports as stored. Returns the peer's previous position, or `None` if the report
    /// is ignored because it names too many origins.
    ///
    /// The new position may also end a snapshot for that peer, let waiting operations go out, and confirm copies of
    /// this node's operations.
    pub(crate) fn handle_have(
        &mut self,
        node: NodeId,
        have: &Position,
        replica: &Replica,
        now: Instant,
    ) -> Option<Position> {
        let peer = self.all.get_or_insert_default(node);
        let mut merged = peer.have.clone();
        merged.merge(have);
        let mut before = None;
        // Only a peer that reports fake origins can exceed `MAX_ORIGINS`.
        if merged.iter().count() <= Position::MAX_ORIGINS {
            if peer.linked && have.get(self.own) > peer.have.get(self.own) {
                peer.confirmed_at = Some(now);
                peer.round_trip.handle_stored(have.get(self.own), now);
            }
            before = Some(std::mem::replace(&mut peer.have, merged));
            peer.cancel_snapshot(replica);
            let newcomer = peer.newcomer.take();
            if newcomer.as_ref().is_some_and(Newcomer::is_late) {
                self.late_progress_at = Some(now);
            }
            peer.newcomer =
                newcomer.and_then(|newcomer| newcomer.handle_have(&peer.have, replica, now));
        }
        // Resume sending operations that waited for the peer's snapshot, or for this node's restore.
        let is_batched = |origin| origin == self.own && self.batching.operations_due_at().is_some();
        let is_unsent =
            |(&origin, &next)| next < replica.applied().get(origin) && !is_batched(origin);
        if peer.sending.iter().any(is_unsent) {
            self.lanes_due.insert((Lane::Journal, Some(node)));
        }
        let confirming = self.all.values().filter(|peer| peer.confirmed_at.is_some());
        self.least_confirmed = confirming.map(|peer| peer.have.get(self.own)).min();
        let live = self.all.iter().filter(|(node, _)| self.liveness.is_live(**node));
        self.copies.handle_stored(live.map(|(_, peer)| peer.have.get(self.own)));
        before
    }

    /// Forgets a retired node, its journal's tail, and the other peers' progress in that journal.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.liveness.forget(node);
        self.tails.forget(node);
        self.all.remove(&node);
        self.last_pulls.remove(&node);
        for peer in self.all.values_mut() {
            peer.forget(node);
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.all.get(&node)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.all.get_mut(&node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.all.iter().map(|(&node, peer)| (node, peer))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Peer)> {
        self.all.iter_mut().map(|(&node, peer)| (node, peer))
    }

    /// Returns the peers that are alive, with or without a link.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Peer> {
        self.liveness.live().filter_map(|node| self.get(node))
    }

    pub(crate) fn linked(&self) -> Vec<NodeId> {
        self.iter().filter(|(_, peer)| peer.linked).map(|(node, _)| node).collect()
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.linked)
    }

    /// Returns whether no other node is known at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.liveness.is_empty()
    }

    /// Returns whether a node is dead or forgotten.
    pub(crate) fn is_gone(&self, node: NodeId, replica: &Replica) -> bool {
        self.liveness.is_dead(node) || replica.is_retired(node)
    }

    /// Returns the live peers that have stored an operation.
    pub(crate) fn storing(&self, id: MessageId) -> impl Iterator<Item = NodeId> {
        self.liveness
            .live()
            .filter(move |&node| self.get(node).is_some_and(|peer| peer.have.covers(id)))
    }

    /// Returns up to where at least `copies` live peers have this node's journal: on their disks, if they have stores.
    pub(crate) fn stored_on(&self, copies: usize) -> Seq {
        let mut ends: SmallVec<_, 8> = self.live().map(|peer| peer.kept_until(self.own)).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(copies - 1).copied().unwrap_or(Seq::FIRST)
    }

    /// Returns whether every live peer has confirmed this node's operation `id`, and this node has applied each peer's
    /// own journal as far as that peer has reported.
    pub(crate) fn have_answered(&self, id: MessageId, applied: &Position) -> bool {
        self.liveness.live().all(|node| {
            let have = &self.all[&node].have;
            have.covers(id) && applied.get(node) >= have.get(node)
        })
    }

    /// Returns the position up to which every live node has stored everything.
    pub(crate) fn stable(&self, applied: &Position) -> Position {
        let mut stable = applied.clone();
        for node in self.liveness.live() {
            let own = stable.get(node);
            stable.meet(&self.all[&node].have);
            stable.advance(node, own); // A node has its own journal, though it seldom reports that.
        }
        stable
    }

    /// Returns whether all live peers have stored the journal of `origin` exactly as far as this node has applied it.
    pub(crate) fn all_have(&self, origin: NodeId, applied: &Position) -> bool {
        let end = applied.get(origin);
        // A peer that does not report the origin has retired it long ago, or will get a snapshot.
        self.live()
            .map(|peer| peer.have.get(origin))
            .all(|stored| stored == end || stored.get() == 0)
    }

    /// Returns the position that covers all operations which any linked, reachable peer has reported as stored, without
    /// those of retired nodes. See [`Core::heard_of`](crate::proto::Core::heard_of).
    pub(crate) fn heard_of(&self, replica: &Replica) -> Position {
        let mut heard_of = Position::new();
        for peer in self.all.values().filter(|peer| peer.linked && !peer.unreachable) {
            heard_of.merge(&peer.have);
        }
        replica.strip(&mut heard_of);
        heard_of
    }

    /// See [`Core::is_caught_up`](crate::proto::Core::is_caught_up).
    pub(crate) fn is_caught_up(&self, applied: &Position) -> bool {
        let has_all = |peer: &Peer| peer.linked && applied.includes(&peer.have);
        self.live().all(has_all)
    }

    /// Returns whether this node has all that a client has `received`, as far as it can still get that.
    ///
    /// A dead node's last operations may be lost, or exist beyond a partition. They do not count if the client is
    /// connected to a live node, `client_node`, because the client then follows this side.
    #[cfg(feature = "node")]
    pub(crate) fn has_reached(
        &self,
        received: &Position,
        client_node: Option<NodeId>,
        replica: &Replica,
    ) -> bool {
        use crate::proto::position::PAST;
        let is_live_peer = |node| self.liveness.is_live(node) || self.is_linked(node);
        received.iter().all(|(origin, next)| {
            let applied = replica.applied().get(origin);
            if applied >= next || origin == PAST || replica.is_retired(origin) {
                return true;
            }
            let is_lost = !is_live_peer(origin) && self.heard_of(replica).get(origin) <= applied;
            is_lost && client_node.is_some_and(|node| node == self.own || is_live_peer(node))
        })
    }

    /// See [`Core::has_handed_over`](crate::proto::Core::has_handed_over).
    pub(crate) fn has_handed_over(&self, view: &Position, replica: &Replica) -> bool {
        let own = replica.applied().get(self.own);
        let mut view = view.clone();
        replica.strip(&mut view);
        let has_all = |peer: &Peer| peer.have.get(self.own) >= own && peer.have.includes(&view);
        self.all.values().all(|peer| !peer.linked || has_all(peer))
    }

    /// Returns whether peers ignore this node's operations, because they remember too many nodes.
    pub(crate) fn is_ignored_by_peers(&self) -> bool {
        let is_full = |have: &Position| have.iter().count() > Position::MAX_OTHERS;
        let ignores = |peer: &Peer| {
            peer.linked && is_full(&peer.have) && peer.have.get(self.own) == Seq::FIRST
        };
        self.all.values().any(ignores)
    }

    /// Notes that a lane may have frames for one peer, or for all.
    pub(crate) fn wake(&mut self, lane: Lane, node: Option<NodeId>) {
        self.lanes_due.insert((lane, node));
    }

    /// Returns the lanes that were woken.
    pub(crate) fn outputs(&mut self) -> &mut SmallSet<(Lane, Option<NodeId>)> {
        &mut self.lanes_due
    }

    /// Queues a request or an answer for a peer.
    ///
    /// The frame is dropped if the peer is unknown, or if its queue is full.
    pub(crate) fn push_control(&mut self, peer: NodeId, frame: Encoded) {
        if let Some(peer_state) = self.all.get_mut(&peer)
            && peer_state.control.len() < MAX_CONTROL
        {
            peer_state.control.push_back(frame);
            self.lanes_due.insert((Lane::Control, Some(peer)));
        }
    }

    /// Queues a request for a node. Without a link, all linked peers get it to pass it on.
    pub(crate) fn route(&mut self, to: NodeId, frame: Encoded) {
        let hops = if self.is_linked(to) { vec![to] } else { self.linked() };
        for hop in hops {
            self.push_control(hop, frame.clone());
        }
    }

    /// Forwards a frame of the node `from` to the node `to`, if it has come directly from its sender. So no frame is
    /// forwarded twice.
    pub(crate) fn pass_on(&mut self, peer: NodeId, from: NodeId, to: NodeId, frame: Encoded) {
        if peer == from && self.is_linked(to) {
            self.push_control(to, frame);
        }
    }

    /// Schedules sending this node's stored position to all linked peers at once.
    pub(crate) fn confirm_now(&mut self) {
        for peer in self.all.values_mut().filter(|peer| peer.linked) {
            peer.is_position_due = true;
        }
        self.wake(Lane::Progress, None);
    }

    /// Schedules sending this node's stored position to all linked peers: at once if `is_urgent`, and otherwise soon,
    /// in one cumulative confirmation.
    ///
    /// Each linked peer beyond the third adds `HAVE_WITHIN_EACH` to the delay, so that a large cluster sends fewer
    /// confirmations. A peer's progress lane is woken unless its timer fires by then anyway.
    pub(crate) fn confirm(&mut self, is_urgent: bool, now: Instant) {
        if !is_urgent
            && self.all.values().all(|peer| !peer.linked || peer.position_deadline.is_some())
        {
            return;
        }
        let linked = self.all.values().filter(|peer| peer.linked).count();
        let further = u32::try_from(linked.saturating_sub(3)).unwrap_or(u32::MAX);
        let soon = self.batching.beat_after(now + HAVE_WITHIN_EACH.saturating_mul(further));
        for (&node, peer) in self.all.iter_mut().filter(|(_, peer)| peer.linked) {
            peer.is_position_due |= is_urgent;
            if peer.is_position_due || !peer.has_timer_due_by(soon, &self.batching) {
                self.lanes_due.insert((Lane::Progress, Some(node)));
            }
            peer.position_deadline.get_or_insert(soon);
        }
    }

    /// Schedules a report to each peer that may be waiting for this node's disk.
    pub(crate) fn report_saves(&mut self, disk: &Disk) {
        for (&node, peer) in self.all.iter() {
            if peer.save_report.is_due(disk.saved_of(node)) {
                self.lanes_due.insert((Lane::Progress, Some(node)));
            }
        }
    }

    /// Returns when a peer's [`Lane::Progress`] must be polled next, if anything is due for that peer.
    pub(crate) fn progress_due(&self, peer: NodeId, may_report: bool) -> Option<Instant> {
        let peer_state = self.all.get(&peer).filter(|peer| peer.linked)?;
        let are_due = may_report && peer_state.awaits_reports();
        let reports = self.batching.reports_at().filter(|_| are_due);
        reports.into_iter().chain(peer_state.timer(&self.batching)).min()
    }

    /// Takes the confirmation and the reports that are due for a peer.
    ///
    /// The confirmation is a `have` frame. If this node's stored position is due, the frame has that position. If the
    /// peer has only asked for a confirmation, it names just the peer's journal and this node's last urgent operation.
    /// A node with a disk first says how much of the peer's journal is there. Reports stay queued while their lane is busy.
    pub(crate) fn transmit_progress(
        &mut self,
        peer: NodeId,
        replica: &Replica,
        disk: &Disk,
        now: Instant,
    ) -> Vec<Encoded> {
        let Some(peer_state) = self.all.get_mut(&peer) else {
            return Vec::new();
        };
        let mut frames = Vec::new();
        let is_late = peer_state.position_deadline.is_some_and(|due| due <= now);
        let is_confirmation_due = std::mem::take(&mut peer_state.confirmation_due);
        let is_due = std::mem::take(&mut peer_state.is_position_due);
        if disk.is_there() {
            let (saved, report) = (disk.saved_of(peer), &mut peer_state.save_report);
            let confirms = is_due || is_late || is_confirmation_due;
            if confirms {
                report.note_stored(replica.applied().get(peer));
            }
            if confirms || report.is_due(saved) {
                report.note_saved(saved);
                frames.push(Encoded::saved(saved));
            }
        }
        if is_due || is_late {
            peer_state.position_deadline = None;
            // A peer that has not retired an origin yet must learn that this node has all of it.
            frames.push(Encoded::have(if is_due { replica.known() } else { replica.applied() }));
        } else if is_confirmation_due {
            let stored = (peer, replica.applied().get(peer));
            frames.push(Encoded::have(
                &[stored, (self.own, self.batching.urgent)].into_iter().collect(),
            ));
        }
        if !peer_state.has_reports_in_flight && !peer_state.reports.is_empty() {
            frames.extend(std::mem::take(&mut peer_state.reports).into_values());
        }
        frames
    }

    /// Schedules the periodic retransmission to all linked peers: this node's stored position, reports on the
    /// `unsettled` topics, and operations that a peer has not confirmed since the last call.
    pub(crate) fn repeat(&mut self, unsettled: &[TopicKey], applied: &Position, now: Instant) {
        let repeated = self.reporting.repeat(unsettled);
        for peer in self.all.values_mut().filter(|peer| peer.linked) {
            peer.is_position_due = true;
            if peer.unreported_topics.is_empty() {
                peer.unreported_topics.extend(&repeated);
            }
            // The peer has confirmed nothing for a whole interval. The operations were lost, so send them again.
            let stored = peer.have.get(self.own);
            if peer.stored_at_last_check.replace(stored) == Some(stored)
                && stored < applied.get(self.own)
            {
                peer.resend(self.own, stored, now);
            }
        }
        self.lanes_due.extend(Lane::ALL.map(|lane| (lane, None)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::{id, node, start};

    #[test]
    fn only_live_peers_count_as_copies_and_hold_messages_back() {
        let (mut peers, now) = (Peers::new(node(1), TailLimits::default()), start());
        let at = |seq| Position::from_iter([(node(1), Seq::new(seq))]);
        for (peer, stored) in [(2, 3), (3, 7), (4, 5)] {
            peers.handle_link_up(node(peer), at(stored), Vec::new(), now);
            peers.handle_live(node(peer));
        }
        assert_eq!([1, 2, 3, 4].map(|copies| peers.stored_on(copies).get()), [7, 5, 3, 0]);
        assert_eq!(peers.stable(&at(9)), at(3));
        peers.liveness.handle_dead(node(2), now);
        peers.liveness.handle_dead(node(3), now);
        assert_eq!(peers.stable(&at(9)), at(5));
        assert_eq!(peers.storing(id(1, 4)).collect::<Vec<_>>(), [node(4)]);
    }
}
