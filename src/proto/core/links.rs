//! Links to peers: the frames that come from them, and the frames that are sent to them.
//!
//! A peer that lacks operations which no journal has any more is sent a snapshot.
//!
//! A new node lacks the start of every journal, and one snapshot replaces them all. So only the node with the
//! lowest id sends one at once: the donor. It is also the node that the new one asks for what it lacks. The
//! others follow one by one if that takes too long, because the donor may not reach the new node.

use std::time::{Duration, Instant};

use super::{Core, Lane};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        Budget, Op, Position, Posted, Replica,
        peer::{Offer, Peer},
        snapshot::Snapshot,
        wire::{Encoded, Frame},
    },
};

/// The most control frames (requests and answers) queued for one peer. Each session that moves needs an
/// answer, and after a partition all move at once. At the limit a new frame is dropped: a request is retried,
/// and a takeover times out.
const MAX_CONTROL: usize = 65_536;

/// This node confirms stored operations with its next beat. Each peer beyond three adds this delay, so
/// that the cost of confirmations does not grow quadratically
/// with the cluster's size.
const HAVE_WITHIN_EACH: Duration = Duration::from_millis(25);

/// How long to wait for requested operations before they are requested again.
const PULL_AGAIN: Duration = Duration::from_millis(500);

/// How long a snapshot may stay unacknowledged before it is sent again. This time doubles with each attempt,
/// up to `MAX_DOUBLED` times, because a snapshot that is too large for a peer stays too large.
const SNAPSHOT_AGAIN: Duration = Duration::from_secs(10);
const MAX_DOUBLED: u32 = 4;

/// The minimum rate at which a peer is assumed to restore a snapshot, in bytes per second.
const TAKEN_OVER_PER_SECOND: u64 = 16 << 20;

/// The donor's timeout: this base, plus `DONOR_PATIENCE_EACH` per session, plus time for the messages' bytes.
const DONOR_PATIENCE: Duration = Duration::from_secs(2);
const DONOR_PATIENCE_EACH: Duration = Duration::from_micros(50);

impl Core {
    /// Handles a new link to `peer`, which has stored `have`.
    pub fn handle_link_up(&mut self, peer: NodeId, mut have: Position, now: Instant) {
        self.handle_link_down(peer);
        self.note_joined(&have);
        self.recall_those_in(&have);
        self.recall_origin(peer);
        self.replica.strip(&mut have);
        let topics = self.replica.topics().keys();
        let entry = self.peers.entry(peer).or_default();
        entry.linked = true;
        entry.linked_at = Some(now);
        entry.have = have;
        entry.have_due = true;
        entry.unreported = topics;
        let from = entry.have.get(self.id);
        entry.sending.insert(self.id, from);
        self.lanes_due.extend(Lane::ALL.map(|lane| (lane, Some(peer))));
        self.tell_needs();
        self.handle_live(peer, now);
        self.look_at_nodes();
    }

    /// Handles the loss of the link to `peer`. Frames on their way may be lost, and are sent again later.
    pub fn handle_link_down(&mut self, peer: NodeId) {
        self.news = true;
        if let Some(peer) = self.peers.get_mut(&peer) {
            // Keep only what the peer has stored and needs. Clients must repeat the posts that were forwarded on the
            // lost link.
            let Peer { have, needs_all, handed_on, .. } = std::mem::take(peer);
            peer.have = have;
            peer.needs_all = needs_all;
            self.posts.posted.extend(handed_on.into_unanswered().map(|key| (key, Posted::Later)));
        }
    }

    /// Notes that membership reports `node` as alive.
    pub fn handle_live(&mut self, node: NodeId, now: Instant) {
        self.news = true;
        if node != self.id {
            self.live.insert(node);
            self.peers.entry(node).or_default();
            self.dead.remove(&node);
            self.strangers.remove(&node);
            self.replica.set_alive(node, true);
            self.recall_origin(node);
            self.handle_reachable(false, now);
            self.schedule_sweep(now);
        }
    }

    /// Notes that membership reports `node` as dead, or as having left.
    pub fn handle_dead(&mut self, node: NodeId, now: Instant) {
        self.lose(node, true, now);
    }

    /// Handles the loss of a node. `may_return` is true if the node may still be alive.
    fn lose(&mut self, node: NodeId, may_return: bool, now: Instant) {
        self.news = true;
        let was_live = self.live.remove(&node);
        self.replica.set_alive(node, node == self.id);
        if was_live && may_return {
            self.orphans.doubt(node, self.limits.at_once.get(), now);
        }
        if was_live || self.strangers.remove(&node).is_some() {
            self.dead.insert(node, now);
            self.tell_for(node, now);
            self.adopt_orphans(now);
            // Exchange positions now: clients may wait for operations of the lost node that only one survivor
            // has.
            self.peers.values_mut().filter(|peer| peer.linked).for_each(|it| it.have_due = true);
            self.lanes_due.insert((Lane::Progress, None));
            self.pull_missing(now);
            self.look_at_nodes();
            self.handle_reachable(may_return, now);
            self.check_takeovers(now);
            self.schedule_sweep(now);
        }
    }

    /// Handles a frame from `peer`.
    pub fn handle_frame(&mut self, peer: NodeId, frame: Frame, now: Instant) {
        let Some(state) = self.peers.get_mut(&peer).filter(|peer| peer.linked) else {
            return; // It was still on its way when the link went down.
        };
        state.unreachable = false;
        self.news = true;
        match frame {
            Frame::Operation { id, op, encoded } => self.handle_op(id, op, encoded, now),
            Frame::Confirm => {
                state.confirmation_due = true;
                self.lanes_due.insert((Lane::Progress, Some(peer)));
            }
            Frame::Needs { all_messages } => state.needs_all = Some(all_messages),
            Frame::Have(mut have) => {
                self.recall_those_in(&have);
                self.replica.strip(&mut have);
                self.handle_have(peer, &have, now);
            }
            Frame::Report(report) => self.handle_report(peer, report, now),
            Frame::Pull { origin, from } => self.handle_pull(peer, origin, from),
            Frame::Snapshot { number, index, part } => {
                self.handle_part(peer, number, index, part, now);
            }
            Frame::Post { number, post } => self.handle_post(peer, number, post, now),
            Frame::Posted { number, posted } => self.handle_posted(peer, number, posted),
            Frame::Fleeting(message) => self.give_fleeting(&message),
            Frame::Goodbye => self.lose(peer, false, now),
            Frame::Released(released) => self.handle_released(peer, released, now),
            Frame::Hello(_) | Frame::Unknown => {}
        }
    }

    /// Tells the linked peers that this node leaves, so that they take over its sessions.
    pub fn say_goodbye(&mut self) {
        for peer in self.linked_peers() {
            self.push_control(peer, Encoded::goodbye());
        }
    }

    /// Returns whether there is a link to `peer`.
    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.linked)
    }

    /// Returns the merged positions of all peers that are linked and reachable.
    pub fn heard_of(&self) -> Position {
        let mut heard_of = Position::new();
        for peer in self.peers.values().filter(|peer| peer.linked && !peer.unreachable) {
            heard_of.merge(&peer.have);
        }
        self.replica.strip(&mut heard_of);
        heard_of
    }

    /// Returns whether there is no other live node to hear from.
    pub fn is_alone(&self) -> bool {
        self.live.is_empty()
    }

    /// Returns whether every live node is linked, and this node has applied all operations that those nodes
    /// reported as stored.
    pub fn is_caught_up(&self) -> bool {
        let applied = self.replica.applied();
        let has_all = |peer: &Peer| peer.linked && applied.includes(&peer.have);
        self.live.iter().all(|node| self.peers.get(node).is_some_and(has_all))
    }

    /// Returns whether every linked peer has stored this node's whole journal, and the other journals up to
    /// `view`. A fixed `view` is needed because peers never fully catch up under steady traffic.
    pub fn has_handed_over(&self, view: &Position) -> bool {
        let own = self.replica.applied().get(self.id);
        let mut view = view.clone();
        self.replica.strip(&mut view);
        let has_all = |peer: &Peer| peer.have.get(self.id) >= own && peer.have.includes(&view);
        self.peers.values().all(|peer| !peer.linked || has_all(peer))
    }

    /// Returns when to poll [`Lane::Progress`] for `peer` again, if frames or a batch of operations wait.
    pub fn poll_reports(&self, peer: NodeId) -> Option<Instant> {
        let state = self.peers.get(&peer).filter(|peer| peer.linked)?;
        let are_due = self.restoring.is_none() && state.awaits_reports();
        let reports = self.batching.reports_at().filter(|_| are_due);
        [reports, state.have_at, self.batching.operations_at()].into_iter().flatten().min()
    }

    /// Returns the next frames for `peer` on one lane, about `limit_bytes` of them. [`Lane::Journal`] can
    /// return about as many bytes of posts in addition. Returns nothing if the peer has everything.
    pub fn poll_transmit(
        &mut self,
        peer: NodeId,
        lane: Lane,
        limit_bytes: usize,
        now: Instant,
    ) -> Vec<Encoded> {
        let Some(state) = self.peers.get_mut(&peer).filter(|peer| peer.linked) else {
            return Vec::new();
        };
        match lane {
            Lane::Control => state.control.drain(..).collect(),
            Lane::Progress => self.transmit_progress(peer, now),
            Lane::Journal => self.transmit_journal(peer, limit_bytes, now),
            Lane::Snapshot => state.transmit_snapshot(limit_bytes, now),
        }
    }

    /// Requests the operations that peers have and this node lacks: those of dead nodes, and those of nodes
    /// whose own link does not deliver them. Returns whether this node lacks any.
    pub(super) fn pull_missing(&mut self, now: Instant) -> bool {
        let mut asked = Vec::new();
        for (&peer, state) in self.peers.iter().filter(|(_, state)| state.linked) {
            for (origin, next) in state.have.iter() {
                let lacked = self.replica.applied().get(origin);
                if next > lacked && origin != self.id && !self.replica.is_retired(origin) {
                    asked.push((origin, lacked, peer));
                }
            }
        }
        let is_missing = !asked.is_empty();
        for (origin, lacked, peer) in asked {
            let (since, before) = *self.pulls.entry(origin).or_insert((now, lacked));
            let is_direct = self.is_linked(origin);
            let waited = now.saturating_duration_since(since) >= PULL_AGAIN;
            if lacked > before {
                self.pulls.insert(origin, (now, lacked)); // The missing operations are arriving.
            } else if waited || (since == now && !is_direct) {
                self.pulls.insert(origin, (now, lacked));
                self.push_control(peer, Encoded::pull(origin, lacked));
            }
        }
        is_missing
    }

    pub(super) fn handle_op(&mut self, id: MessageId, op: Op, encoded: Encoded, now: Instant) {
        if id.origin == self.id || !self.has_room_for(id.origin) {
            return;
        }
        if let Some(restoration) = &mut self.restoring {
            restoration.hold(id, op, encoded);
            return;
        }
        if matches!(op, Op::Follows { after } if after.origin == self.id)
            && self.batching.operations_at().is_some()
        {
            self.send_batch(); // Other nodes cannot go on with that journal without it.
        }
        if self.must_wait(id, &op, now) {
            self.takeovers.put_off(id, op, encoded);
            return;
        }
        // This operation may release postponed operations of other origins. If any are postponed, do not
        // attribute the progress to a single origin.
        let origin = (!self.takeovers.puts_off_any()).then_some(id.origin);
        let may_wait = op.may_wait();
        if self.apply(id, op, encoded, now) {
            self.apply_put_off(now);
            self.answer_origin(id.origin, may_wait);
            self.handle_progress_made(origin, now);
        } else if id.seq > self.replica.applied().get(id.origin) {
            self.schedule_sweep(now); // Something before it is missing; the sweep asks for it.
        }
    }

    /// Applies an operation if it is the next of its origin. An operation in doubt has no effect for now.
    pub(super) fn apply_next(&mut self, id: MessageId, op: Op, now: Instant) -> bool {
        let is_next = id.seq == self.replica.applied().get(id.origin);
        let op = if is_next { self.believe(id, op) } else { op };
        if is_next {
            self.flight.set_now(now);
            self.take_last_words(&op);
            self.note_op(id.origin, &op);
            if let Op::SessionClaimed(state) = &op {
                self.note_rival(state);
            }
        }
        self.replica.apply(id, op, now)
    }

    /// Applies an operation if it is the next of its origin, and keeps it for peers and for the disk.
    pub(super) fn apply(&mut self, id: MessageId, op: Op, encoded: Encoded, now: Instant) -> bool {
        let is_next = self.apply_next(id, op, now);
        if is_next {
            self.record(&encoded);
            self.push_tail(id, encoded);
        }
        is_next
    }

    /// Schedules what the origin of an operation needs at once. `may_wait` is false if its sessions have changed.
    fn answer_origin(&mut self, origin: NodeId, may_wait: bool) {
        let Some(peer) = self.peers.get_mut(&origin).filter(|peer| peer.linked) else { return };
        if !may_wait || peer.needs_all.is_none() {
            peer.confirmation_due = true;
            self.lanes_due.insert((Lane::Progress, Some(origin)));
        }
        if !may_wait && self.batching.operations_at().is_some() {
            self.lanes_due.insert((Lane::Journal, Some(origin))); // It may have a new reader.
        }
    }

    /// Schedules confirmations after this node has stored more operations. If they all come from one `origin`, peers
    /// get one cumulative confirmation soon. Otherwise they had been held up, and are confirmed at once.
    pub(super) fn handle_progress_made(&mut self, origin: Option<NodeId>, now: Instant) {
        let linked = self.peers.values().filter(|peer| peer.linked).count();
        let further = u32::try_from(linked.saturating_sub(3)).unwrap_or(u32::MAX);
        for (&node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.linked) {
            peer.have_due |= origin.is_none();
            if peer.have_due || peer.have_at.is_none() {
                self.lanes_due.insert((Lane::Progress, Some(node)));
                let soon = self.batching.beat_after(now + HAVE_WITHIN_EACH.saturating_mul(further));
                peer.have_at.get_or_insert(soon);
            }
        }
        self.check_doubts(now);
        self.handle_changes(now);
        self.release_reports(origin, now);
        self.check_takeovers(now);
    }

    fn handle_have(&mut self, peer: NodeId, have: &Position, now: Instant) {
        let state = self.peers.entry(peer).or_default();
        let mut merged = state.have.clone();
        merged.merge(have);
        if merged.iter().count() <= Position::MAX_ORIGINS {
            // Only a peer that reports fake origins can exceed `MAX_ORIGINS`. Its position is then ignored.
            let before = std::mem::replace(&mut state.have, merged);
            if have.get(self.id) > before.get(self.id) {
                state.confirmed_at = Some(now);
            }
            state.cancel_snapshot(&self.replica);
            self.look_at_stored(&before, have);
        }
        // Resume sending operations that waited for the peer's snapshot, or for this node's restore.
        let applied = self.replica.applied();
        let state = &self.peers[&peer];
        let is_batched = |origin| origin == self.id && self.batching.operations_at().is_some();
        let is_unsent = |(&origin, &next)| next < applied.get(origin) && !is_batched(origin);
        if state.sending.iter().any(is_unsent) {
            self.lanes_due.insert((Lane::Journal, Some(peer)));
        }
        self.acknowledge_pushes(now);
        self.check_takeovers(now);
        // Missing operations of a linked origin are usually in flight, so they need no early sweep.
        let applied = self.replica.applied();
        let is_lacked = |(origin, next)| next > applied.get(origin) && !self.is_linked(origin);
        if have.iter().any(is_lacked) { self.schedule_sweep(now) } else { self.schedule_trim(now) }
    }

    fn handle_pull(&mut self, peer: NodeId, origin: NodeId, from: Seq) {
        if let Some(state) = self.peers.get_mut(&peer) {
            state.sending.insert(origin, from);
            self.lanes_due.insert((Lane::Journal, Some(peer)));
        }
    }

    fn transmit_progress(&mut self, peer: NodeId, now: Instant) -> Vec<Encoded> {
        if self.batching.operations_at().is_some_and(|due| due <= now) {
            self.send_batch();
        }
        self.make_reports(peer, now);
        let Some(state) = self.peers.get_mut(&peer) else {
            return Vec::new();
        };
        let mut frames = Vec::new();
        let is_late = state.have_at.is_some_and(|due| due <= now);
        let is_confirmed = std::mem::take(&mut state.confirmation_due);
        let is_due = std::mem::take(&mut state.have_due);
        if is_due || is_late {
            state.have_at = None;
            // A peer that has not retired an origin yet must learn that this node has all of it.
            let is_whole = is_due && state.needs_all.is_some();
            frames.push(Encoded::have(if is_whole {
                self.replica.known()
            } else {
                self.replica.applied()
            }));
        } else if is_confirmed {
            let stored = (peer, self.replica.applied().get(peer));
            frames.push(Encoded::have(
                &[stored, (self.id, self.batching.urgent)].into_iter().collect(),
            ));
        }
        frames.extend(std::mem::take(&mut state.reports).into_values());
        frames
    }

    fn transmit_journal(&mut self, peer: NodeId, limit_bytes: usize, now: Instant) -> Vec<Encoded> {
        let state = self.peers.get_mut(&peer).expect("the peer is linked");
        let sending = state.sending.clone();
        let mut frames = Vec::new();
        let mut bytes = 0;
        for (origin, next) in sending {
            let mut next = next.max(self.peers[&peer].have.get(origin));
            let end = self.replica.known().get(origin);
            let tail = self.tails.get(&origin);
            // A new node needs a snapshot if origins have been forgotten: no journal contains their
            // operations any more, but sessions and reports still refer to them. It also needs one for
            // scheduled messages and histories, because a journal does not record their age.
            let is_newcomer = next == Seq::FIRST
                && (self.replica.has_retired()
                    || (self.scheduled() > 0 || self.replica.topics().has_resting())
                        && self.peers[&peer].have.iter().all(|(origin, _)| origin == peer));
            let is_missing = tail.and_then(|tail| tail.get(next)).is_none();
            if next < end && (is_missing || is_newcomer) {
                self.offer_snapshot(peer, (origin, next), now);
                if self.replica.is_retired(origin) {
                    // The peer's progress in it is not noted. It asks again if need be.
                    self.peers.get_mut(&peer).expect("the peer is linked").forget(origin);
                }
                continue;
            }
            while bytes < limit_bytes
                && let Some(op) = tail.and_then(|tail| tail.get(next))
            {
                bytes += op.len();
                frames.push(op.clone());
                next = next.next();
            }
            let sending = &mut self.peers.get_mut(&peer).expect("the peer is linked").sending;
            if origin != self.id && next >= end {
                sending.remove(&origin); // The requested operations are on their way.
            } else {
                sending.insert(origin, next);
            }
        }
        let state = &self.peers[&peer];
        let sent =
            state.sending.get(&self.id).filter(|&&sent| self.needs_confirmation(state, sent));
        let asked = sent.copied();
        let state = self.peers.get_mut(&peer).expect("the peer is linked");
        if let Some(asked) = asked {
            state.asked = asked;
            frames.push(Encoded::confirm());
        }
        // Posts have their own byte limit, so that posts and operations cannot starve each other.
        frames.extend(up_to(limit_bytes, || {
            state.posted.pop_front().or_else(|| state.handed_on.pop())
        }));
        if bytes < limit_bytes {
            let mut left = Budget { messages: usize::MAX, bytes: limit_bytes };
            frames.extend(state.fleeting.take(&mut left).map(|it| Encoded::fleeting(&it)));
        }
        frames
    }

    /// Returns whether operations of `origin` are accepted. Peers refuse a position with too many origins. So
    /// at the limit, the operations of further origins are ignored until others are forgotten.
    pub(super) fn has_room_for(&self, origin: NodeId) -> bool {
        let applied = self.replica.applied();
        if applied.get(origin) > Seq::FIRST {
            return true;
        }
        let others = applied.iter().filter(|&(node, _)| node != self.id).count();
        others < Position::MAX_OTHERS && !self.replica.is_retired(origin)
    }

    pub(super) fn linked_peers(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.linked).map(|(&node, _)| node).collect()
    }

    pub(super) fn push_control(&mut self, peer: NodeId, frame: Encoded) {
        if let Some(state) = self.peers.get_mut(&peer)
            && state.control.len() < MAX_CONTROL
        {
            state.control.push_back(frame);
            self.lanes_due.insert((Lane::Control, Some(peer)));
        }
    }

    /// Queues a snapshot for a peer that lacks `next` of `origin`, unless one that contains it is under way.
    pub(super) fn offer_snapshot(
        &mut self,
        peer: NodeId,
        (origin, next): (NodeId, Seq),
        now: Instant,
    ) {
        if self.restoring.is_some() {
            return; // This node's own state is incomplete.
        }
        if next == Seq::FIRST && self.leaves_to_donor(peer, now) {
            return;
        }
        let state = self.peers.get_mut(&peer).expect("a snapshot is for a linked peer");
        let mut refused = 0;
        if let Some(offer) = state.offer.as_ref().filter(|offer| offer.view.get(origin) > next) {
            let waits = now.saturating_duration_since(offer.since) < offer.patience();
            if state.snapshot.is_some() || waits {
                return;
            }
            refused = offer.refused + 1;
        }
        self.snapshots_made += 1;
        state.snapshot =
            Some(Snapshot::new(&self.replica, self.snapshots_made, &state.have, Some(now)));
        let view = self.replica.known().clone();
        state.offer = Some(Offer { view, since: now, bytes: 0, refused });
        self.lanes_due.insert((Lane::Snapshot, Some(peer)));
    }

    /// Returns whether it is still the turn of another node to send a snapshot to the new node `peer`.
    fn leaves_to_donor(&self, peer: NodeId, now: Instant) -> bool {
        let sessions = self.replica.session_count();
        let topics = self.replica.topics();
        if sessions + topics.messages() <= self.limits.at_once.get() {
            return false; // A small snapshot costs less than waiting does.
        }
        // A peer that has none of this node's operations is new itself, and cannot be the donor.
        let can_donate = |it: &Peer| it.linked && it.have.get(self.id) > Seq::FIRST;
        let earlier = self.peers.range(..self.id).filter(|&(&id, it)| id != peer && can_donate(it));
        let patience = DONOR_PATIENCE
            + DONOR_PATIENCE_EACH * u32::try_from(sessions).unwrap_or(u32::MAX)
            + Duration::from_secs(topics.bytes() as u64 / TAKEN_OVER_PER_SECOND);
        let own_turn = patience * earlier.count() as u32;
        self.peers[&peer].linked_at.is_some_and(|since| now < since + own_turn)
    }
}

/// Returns the next frames, about `limit_bytes` of them.
pub(super) fn up_to(limit_bytes: usize, mut next: impl FnMut() -> Option<Encoded>) -> Vec<Encoded> {
    let mut frames = Vec::new();
    let mut bytes = 0;
    while bytes < limit_bytes
        && let Some(frame) = next()
    {
        bytes += frame.len();
        frames.push(frame);
    }
    frames
}

impl Offer {
    /// Returns whether a peer at position `have` already has everything in the snapshot.
    pub(super) fn is_within(&self, have: &Position, replica: &Replica) -> bool {
        self.view
            .iter()
            .all(|(origin, next)| have.get(origin) >= next || replica.is_retired(origin))
    }

    /// Returns how long to wait for the peer to restore a completely sent snapshot, before it is sent again.
    fn patience(&self) -> Duration {
        let taken_over_in = Duration::from_secs(self.bytes / TAKEN_OVER_PER_SECOND);
        SNAPSHOT_AGAIN * (1 << self.refused.min(MAX_DOUBLED)) + taken_over_in
    }
}

impl Peer {
    /// Returns the next parts of the peer's snapshot, about `limit_bytes` of them.
    pub(super) fn transmit_snapshot(&mut self, limit_bytes: usize, now: Instant) -> Vec<Encoded> {
        let frames = up_to(limit_bytes, || self.snapshot.as_mut()?.next());
        self.snapshot.take_if(|snapshot| snapshot.left() == 0);
        if let Some(offer) = self.offer.as_mut().filter(|_| !frames.is_empty()) {
            offer.since = now;
            offer.bytes += frames.iter().map(|frame| frame.len() as u64).sum::<u64>();
        }
        frames
    }

    /// Cancels the rest of a snapshot if the peer has reached the same position without it.
    pub(super) fn cancel_snapshot(&mut self, replica: &Replica) {
        self.snapshot
            .take_if(|_| self.offer.as_ref().is_some_and(|it| it.is_within(&self.have, replica)));
    }
}
