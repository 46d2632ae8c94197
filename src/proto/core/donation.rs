//! Sends snapshots to peers that lack operations which no journal has any more.
//!
//! A new node lacks the start of every journal, and one snapshot replaces them all. So only the node with the
//! lowest id sends one at once: the donor. It is also the node that the new one asks for what it lacks. The
//! others follow one by one if that takes too long, because the donor may not reach the new node.

use std::time::{Duration, Instant};

use super::{Core, Lane, links::up_to};
use crate::{
    id::{NodeId, Seq},
    proto::{
        Position, Replica,
        peer::{Offer, Peer},
        snapshot::Snapshot,
        wire::Encoded,
    },
};

/// How long a snapshot may stay unacknowledged before it is sent again. This time doubles with each attempt,
/// up to `MAX_DOUBLED` times, because a snapshot that is too large for a peer stays too large.
const SNAPSHOT_AGAIN: Duration = Duration::from_secs(10);
const MAX_DOUBLED: u32 = 4;

/// The least that a peer restores of a snapshot in a second, in bytes.
const TAKEN_OVER_PER_SECOND: u64 = 16 << 20;

/// How long a donor may take: this long, the second time for each session, and the time for the messages' bytes.
const DONOR_PATIENCE: Duration = Duration::from_secs(2);
const DONOR_PATIENCE_EACH: Duration = Duration::from_micros(50);

impl Core {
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
        // A node that has nothing of this one is new itself.
        let can_donate = |it: &Peer| it.linked && it.have.get(self.id) > Seq::FIRST;
        let earlier = self.peers.range(..self.id).filter(|&(&id, it)| id != peer && can_donate(it));
        let patience = DONOR_PATIENCE
            + DONOR_PATIENCE_EACH * u32::try_from(sessions).unwrap_or(u32::MAX)
            + Duration::from_secs(topics.bytes() as u64 / TAKEN_OVER_PER_SECOND);
        let own_turn = patience * earlier.count() as u32;
        self.peers[&peer].linked_at.is_some_and(|since| now < since + own_turn)
    }
}

impl Offer {
    /// Returns whether a peer that has `have` knows everything in the snapshot.
    pub(super) fn is_within(&self, have: &Position, replica: &Replica) -> bool {
        self.view
            .iter()
            .all(|(origin, next)| have.get(origin) >= next || replica.is_retired(origin))
    }

    /// Returns how long the receiver may take after the whole snapshot was sent.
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
