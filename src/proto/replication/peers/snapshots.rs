//! Sends snapshots to peers, and collects the parts of their snapshots.
//!
//! A peer that lacks operations which no journal has any more is sent a snapshot.
//!
//! A new node lacks the start of every journal, and one snapshot replaces them all. So only the node with the
//! lowest id sends one at once: the donor. The new node also requests its missing operations from the donor. The
//! others follow one by one, because the donor may not reach the new node. But no node sends one while the peer
//! [names another donor](crate::proto::replication::donor).
//!
//! A snapshot's `view` covers all operations that its sender knew. A peer's `have` is the position that it has reported
//! as stored, and its `offer` describes the last snapshot that was queued for it.

use std::time::{Duration, Instant};

use super::Peers;
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        Backoff, Lane, Position, Replica, Threshold,
        replication::{
            donor::{ARRIVING_FOR, Donor},
            peer::{OutgoingSnapshot, Peer},
            snapshot::{IncomingSnapshot, Snapshot},
        },
        wire::{Encoded, SnapshotPart},
    },
};

/// How long a snapshot may stay unacknowledged before it is sent again. This time grows with each attempt, because a
/// snapshot that is too large for a peer stays too large.
const RESEND: Backoff = Backoff::from_millis(10_000, 160_000);

/// The minimum rate at which a peer is assumed to restore a snapshot, in bytes per second.
const RESTORED_BYTES_PER_SECOND: u64 = 16 << 20;

/// The donor's timeout: this base, plus `DONOR_TIMEOUT_EACH` per session or key of a map, plus time for the messages' bytes.
const DONOR_TIMEOUT: Duration = Duration::from_secs(2);
const DONOR_TIMEOUT_EACH: Duration = Duration::from_micros(50);

/// After how long a peer that needs a snapshot counts as unable to store new operations.
#[cfg(feature = "node")]
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(5);

/// How many operations a snapshot may be ahead of what their origin itself last reported. For an origin that
/// is not linked, the sender is trusted.
const MAX_AHEAD: u64 = 1 << 20;

/// How long to wait for the rest of a snapshot after its last part came.
const INCOMING_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The replica from which a node serves its peers, and the facts that decide whether it sends a snapshot.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) struct Source<'a> {
    pub(in crate::proto) replica: &'a Replica,
    /// True while the replica is incomplete.
    pub(in crate::proto) is_restoring: bool,
    /// True if messages wait to be published later.
    pub(in crate::proto) has_schedules: bool,
    /// A snapshot with at most this many sessions and messages is small.
    pub(in crate::proto) at_once: usize,
}

impl Peers {
    /// Returns whether `peer`, which has nothing of the journal of `origin`, needs a snapshot even if that journal is
    /// complete. Some data is in no journal.
    pub(super) fn is_journal_insufficient(
        &self,
        peer: NodeId,
        origin: NodeId,
        source: Source<'_>,
    ) -> bool {
        let Source { replica, has_schedules, .. } = source;
        let peer_state = &self.all[&peer];
        if origin == self.own && peer_state.had_operations_before_us {
            return false;
        }
        // Sessions and reports still refer to the operations of forgotten origins.
        let lacks_origins = replica.has_retired();
        // No journal has the ages of scheduled messages.
        let lacks_ages = has_schedules && peer_state.have.iter().all(|(origin, _)| origin == peer);
        // Only their own node reports how far clients have read. The peer does not reach that node, which may be dead.
        let lacks_reports = origin != self.own && replica.owners().any(|owner| owner == origin);
        lacks_origins || lacks_ages || lacks_reports
    }

    /// Queues a snapshot for a peer that lacks an operation, unless one that contains it is under way.
    ///
    /// Nothing is queued while this node restores a snapshot itself, or while the peer should get one from another
    /// node. An earlier snapshot that the peer has not applied in time counts as `refused`, and is replaced.
    pub(super) fn offer_snapshot(
        &mut self,
        peer: NodeId,
        lacked: MessageId,
        source: Source<'_>,
        now: Instant,
    ) {
        if source.is_restoring {
            return; // This node's own replica is incomplete.
        }
        if lacked.seq == Seq::FIRST && self.is_waiting_for_donor(peer, source, now) {
            return;
        }
        let peer_state = self.all.get_mut(&peer).expect("a snapshot is for a linked peer");
        if peer_state.donor.is_some_and(|donor| donor.node != self.own && donor.is_sending(now)) {
            return;
        }
        let (mut refused, mut made_at) = (0, now);
        if let Some(offer) = peer_state.offer.as_ref().filter(|offer| offer.view.covers(lacked)) {
            let waits = now.saturating_duration_since(offer.since) < offer.timeout();
            if peer_state.snapshot.is_some() || offer.is_in_flight || waits {
                return;
            }
            Threshold::SnapshotTime.record_crossed();
            (refused, made_at) = (offer.refused + 1, offer.made_at);
        }
        self.snapshots_made += 1;
        peer_state.snapshot =
            Some(Snapshot::new(source.replica, self.snapshots_made, &peer_state.have, Some(now)));
        let view = source.replica.known().clone();
        peer_state.offer = Some(OutgoingSnapshot {
            view,
            made_at,
            since: now,
            is_in_flight: false,
            bytes: 0,
            refused,
        });
        self.lanes_due.insert((Lane::Snapshot, Some(peer)));
    }

    /// Returns whether this node must still wait for a node with a lower id to send a snapshot to the new node `peer`.
    ///
    /// Each linked node with a lower id gets one timeout in turn, counted from the start of the link to `peer`. The
    /// timeout grows with the sessions, keys and bytes to restore.
    fn is_waiting_for_donor(&self, peer: NodeId, source: Source<'_>, now: Instant) -> bool {
        let items = source.replica.session_count() + source.replica.maps().len();
        let topics = source.replica.topics();
        if items + topics.messages() <= source.at_once {
            return false; // A small snapshot costs less than waiting does.
        }
        // A peer that has none of this node's operations is new itself, and cannot be the donor.
        let can_donate = |other: &Peer| other.linked && other.have.get(self.own) > Seq::FIRST;
        let earlier =
            self.all.range(..self.own).filter(|&(&id, other)| id != peer && can_donate(other));
        let timeout = DONOR_TIMEOUT
            + DONOR_TIMEOUT_EACH * u32::try_from(items).unwrap_or(u32::MAX)
            + Duration::from_secs(topics.bytes() as u64 / RESTORED_BYTES_PER_SECOND);
        let own_delay = timeout * earlier.count() as u32;
        self.all[&peer].linked_at.is_some_and(|since| now < since + own_delay)
    }

    /// Notes that `peer` is receiving the snapshot of `node`. If that is another node, drops the rest of this node's.
    pub(in crate::proto) fn handle_donor(&mut self, peer: NodeId, node: NodeId, now: Instant) {
        let peer_state = self.all.get_or_insert_default(peer);
        peer_state.donor = Some(Donor { node, named_at: now });
        if node != self.own && peer_state.snapshot.take().is_some() {
            peer_state.offer = None;
        }
    }

    /// Reports to all linked peers whose snapshot is arriving, if one is.
    ///
    /// Of several, it names the most advanced, and then keeps to it. The other senders may already have given up.
    pub(in crate::proto) fn name_donor(&mut self, now: Instant) {
        let arriving = self.iter().filter_map(|(node, peer)| {
            let snapshot = peer.arriving.as_ref()?;
            let rank = (self.named_donor == Some(node), snapshot.kept_bytes());
            (now < snapshot.since + ARRIVING_FOR).then_some((rank, node))
        });
        self.named_donor = arriving.max().map(|(_, node)| node);
        if let Some(donor) = self.named_donor {
            for peer in self.linked() {
                self.push_control(peer, Encoded::donor(donor));
            }
        }
    }

    /// Returns how many live peers can store this node's operations soon. A snapshot may take minutes on a narrow link.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn able_to_store(&self, replica: &Replica, now: Instant) -> usize {
        let is_far_behind = |peer: &Peer| {
            peer.offer.as_ref().is_some_and(|offer| {
                !offer.is_within(&peer.have, replica) && now >= offer.made_at + CATCH_UP_PATIENCE
            })
        };
        let is_behind =
            |&(node, peer): &(NodeId, &Peer)| self.liveness.is_live(node) && is_far_behind(peer);
        self.liveness.live().len() - self.iter().filter(is_behind).count()
    }

    /// Sets whether the link to `peer` still carries parts of a snapshot.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn set_snapshot_in_flight(
        &mut self,
        peer: NodeId,
        is_in_flight: bool,
        now: Instant,
    ) {
        if let Some(offer) = self.all.get_mut(&peer).and_then(|peer| peer.offer.as_mut()) {
            offer.is_in_flight = is_in_flight;
            offer.since = now;
        }
    }

    /// Adds the part at `index` to the snapshot `number` that a peer is sending. Returns true if the snapshot is now
    /// complete. A higher number replaces the peer's earlier snapshot, and parts with a lower one are ignored.
    ///
    /// All arriving snapshots share `limit_bytes`. Refusing one costs little: the others hold most of its content, and
    /// the rest is sent again.
    pub(in crate::proto) fn handle_part(
        &mut self,
        peer: NodeId,
        number: u64,
        index: u32,
        part: SnapshotPart,
        limit_bytes: usize,
        now: Instant,
    ) -> bool {
        let others = self.iter().filter(|&(other, _)| other != peer);
        let others =
            others.filter_map(|(_, peer_state)| Some(peer_state.arriving.as_ref()?.kept_bytes()));
        let limit_bytes = limit_bytes.saturating_sub(others.sum());
        let arriving = &mut self.all.get_or_insert_default(peer).arriving;
        let is_first = arriving.as_ref().is_none_or(|older| older.number < number);
        let snapshot = match arriving {
            Some(snapshot) if !is_first => snapshot,
            _ => arriving.insert(IncomingSnapshot::new(number, now)),
        };
        if snapshot.number > number {
            return false;
        }
        snapshot.take(index, part, limit_bytes, now);
        snapshot.is_whole()
    }

    /// Takes a snapshot that has arrived completely, with its sender.
    pub(in crate::proto) fn take_snapshot(&mut self) -> Option<(NodeId, IncomingSnapshot)> {
        self.iter_mut().find_map(|(node, peer)| {
            Some((node, peer.arriving.take_if(|snapshot| snapshot.is_whole())?))
        })
    }

    /// Drops incomplete snapshots whose next part has timed out.
    pub(in crate::proto) fn drop_stale_parts(&mut self, now: Instant) {
        for peer in self.all.values_mut() {
            peer.arriving.take_if(|snapshot| {
                let silent_for = now.saturating_duration_since(snapshot.since);
                Threshold::SnapshotPartTime
                    .is_crossed_if(!snapshot.is_whole() && silent_for >= INCOMING_SNAPSHOT_TIMEOUT)
            });
        }
    }

    /// Returns whether the position `view` from `peer` is plausible: no node can be ahead of an origin in
    /// that origin's journal. If a false position were accepted, the real operations would later be ignored
    /// as duplicates.
    ///
    /// A third node's own report may be out of date, so `view` may be up to `MAX_AHEAD` operations ahead of it. An
    /// origin without a link cannot be checked.
    pub(in crate::proto) fn is_credible(
        &self,
        peer: NodeId,
        view: &Position,
        applied: &Position,
    ) -> bool {
        view.iter().all(|(origin, next)| {
            if origin == self.own {
                return next <= applied.get(origin);
            }
            let origin_peer =
                self.all.get(&origin).filter(|origin_peer| origin_peer.linked && origin != peer);
            let operations_ahead =
                origin_peer.and_then(|origin_peer| next.since(origin_peer.have.get(origin)));
            operations_ahead.is_none_or(|operations_ahead| operations_ahead <= MAX_AHEAD)
        })
    }

    #[cfg(test)]
    pub(in crate::proto) fn snapshots_made(&self) -> u64 {
        self.snapshots_made
    }
}

/// Returns the next frames, about `limit_bytes` of them.
pub(super) fn frames_up_to(
    limit_bytes: usize,
    mut next: impl FnMut() -> Option<Encoded>,
) -> Vec<Encoded> {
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

impl OutgoingSnapshot {
    /// Returns whether a peer at position `have` already has everything in the snapshot.
    pub(in crate::proto) fn is_within(&self, have: &Position, replica: &Replica) -> bool {
        self.view
            .iter()
            .all(|(origin, next)| have.get(origin) >= next || replica.is_retired(origin))
    }

    /// Returns how long to wait for the peer to restore a completely sent snapshot, before it is sent again.
    fn timeout(&self) -> Duration {
        let restore_time = Duration::from_secs(self.bytes / RESTORED_BYTES_PER_SECOND);
        RESEND.pause(self.refused) + restore_time
    }
}

impl Peer {
    /// Returns the next parts of the peer's snapshot, about `limit_bytes` of them.
    pub(in crate::proto) fn transmit_snapshot(
        &mut self,
        limit_bytes: usize,
        now: Instant,
    ) -> Vec<Encoded> {
        let frames = frames_up_to(limit_bytes, || self.snapshot.as_mut()?.next());
        self.snapshot.take_if(|snapshot| snapshot.left() == 0);
        if let Some(offer) = self.offer.as_mut().filter(|_| !frames.is_empty()) {
            offer.since = now;
            offer.bytes += frames.iter().map(|frame| frame.len() as u64).sum::<u64>();
        }
        frames
    }

    /// Cancels the rest of a snapshot if the peer has reached the same position without it.
    pub(in crate::proto) fn cancel_snapshot(&mut self, replica: &Replica) {
        self.snapshot.take_if(|_| {
            self.offer.as_ref().is_some_and(|offer| offer.is_within(&self.have, replica))
        });
    }
}
