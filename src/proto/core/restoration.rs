//! Restoring snapshots from other nodes. A node that receives a million sessions restores some at a time, and
//! does its other work in between.
//!
//! ```text
//!             all parts are there              all are merged
//!   arriving ---------------------> restoring ----------------> done: the next complete one
//!      |                            |       ^
//!      |  too large: refused        +-------+  at_once parts, and a pause
//! ```
//!
//! While a snapshot is being restored:
//!
//! - Operations of other nodes are held back: see [`Replica::begin_restore`](crate::proto::Replica).
//! - No snapshot and no checkpoint is made, as the replica is incomplete.
//! - Nothing is trimmed or forgotten.
//! - No reports are sent, as a report names the replica position that it is based on, which is incomplete.

use std::{collections::BTreeSet, time::Instant};

use super::{Core, Lane};
use crate::{
    id::{MessageId, NodeId},
    proto::{
        Op, Position, Threshold,
        duties::sweep_timer::PAUSE,
        replica::SnapshotMerge,
        wire::{Encoded, SnapshotPart},
    },
};

/// The most operations that are held back while a snapshot is restored. At the limit a further one is dropped,
/// and its sender sends it again.
const MAX_HELD: usize = 16_384;

/// A snapshot that is being restored.
#[derive(Debug)]
pub(super) struct Restoration {
    restoring: SnapshotMerge,
    /// When to restore the next part.
    due: Instant,
    /// The operations that arrived from other nodes during the restore. They are applied after it.
    buffered_ops: Vec<(MessageId, Op, Encoded)>,
    /// How many more bytes of operations may be held.
    buffer_room_bytes: usize,
    /// The memory that the snapshot took when it was complete, in bytes.
    bytes: usize,
}

impl Restoration {
    /// Returns when to restore the next part.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Holds back an operation of another node until the snapshot is restored. Drops it if the buffer is full.
    pub(super) fn hold(&mut self, id: MessageId, op: Op, encoded: Encoded) {
        let is_full =
            self.buffered_ops.len() >= MAX_HELD || encoded.cost() > self.buffer_room_bytes;
        if !Threshold::HeldOperations.is_crossed_if(is_full) {
            self.buffer_room_bytes -= encoded.cost();
            self.buffered_ops.push((id, op, encoded));
        }
    }
}

impl Core {
    /// Stores part `index` of the snapshot `number` of `peer`, and begins the restore once that snapshot is complete. A
    /// snapshot that is being restored counts against the memory limit for snapshots.
    pub(super) fn handle_part(
        &mut self,
        peer: NodeId,
        number: u64,
        index: u32,
        part: SnapshotPart,
        now: Instant,
    ) {
        let restoring_bytes = self.restoring.as_ref().map_or(0, |restoration| restoration.bytes);
        let limit_bytes = self.limits.whole_snapshot_bytes().saturating_sub(restoring_bytes);
        let is_complete = self.peers.handle_part(peer, number, index, part, limit_bytes, now);
        if is_complete {
            self.begin_restoration(now);
        }
    }

    /// Restores the next part of a snapshot, if it is time.
    pub(super) fn continue_restoration(&mut self, now: Instant) {
        let Some(mut restoration) = self.restoring.take_if(|restoration| restoration.due <= now)
        else {
            return;
        };
        self.queues.note_news(); // Clients may wait for their sessions.
        let before = self.replica.applied().clone();
        let at_once = self.limits.at_once.get();
        if self.replica.try_complete_restore(&mut restoration.restoring, at_once, now) {
            self.end_restoration(&before, restoration, now);
            self.begin_restoration(now);
        } else {
            restoration.due = now + PAUSE;
            self.restoring = Some(restoration);
            self.handle_changes(now);
        }
    }

    /// Returns whether a snapshot is being restored. This node's state is incomplete until that is done.
    pub fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// Restores all complete snapshots without pausing, as this node may be about to stop.
    pub(super) fn finish_restorations(&mut self, now: Instant) {
        while let Some(restoration) = &mut self.restoring {
            restoration.due = now;
            self.continue_restoration(now);
        }
    }

    /// Starts to restore the next complete snapshot, unless one is being restored.
    ///
    /// A snapshot is discarded if its `view`, the position up to which it contains the journals, is not credible or
    /// names more nodes than there is room for.
    fn begin_restoration(&mut self, now: Instant) {
        while self.restoring.is_none()
            && let Some((peer, snapshot)) = self.peers.take_snapshot()
        {
            let bytes = snapshot.kept_bytes();
            let (view, parts) = snapshot.into_parts(now);
            if !self.peers.is_credible(peer, &view, self.replica.applied())
                || !self.replica.has_room_for_all(&view)
            {
                continue;
            }
            self.reinstate_origins_in(&view);
            self.replica.handle_unknown_joins(&view, parts.values());
            if let Some(restoring) = self.replica.begin_restore(view, parts) {
                self.large.clear_indexes();
                self.disk.note_unrecorded_change(); // No journal has the snapshot's content, so a checkpoint is needed.
                self.restoring = Some(Restoration {
                    restoring,
                    due: now,
                    buffered_ops: Vec::new(),
                    buffer_room_bytes: self.limits.held_bytes(),
                    bytes,
                });
                self.continue_restoration(now);
            }
        }
    }

    /// Finishes the restore of a snapshot: forgets the nodes that are now retired, catches up on the work that was
    /// suspended, and applies the operations that arrived meanwhile. `applied_before` is what this node had applied
    /// before the snapshot was merged.
    fn end_restoration(
        &mut self,
        applied_before: &Position,
        restoration: Restoration,
        now: Instant,
    ) {
        let Restoration { restoring, buffered_ops, .. } = restoration;
        self.set_now(now);
        self.flight_recorder.handle_missed();
        self.disk.note_unrecorded_change();
        if restoring.is_reunion() {
            // Positions may no longer name the retired origins that peers lack. The tail skips this operation, so each
            // peer needs a snapshot, which has them.
            self.commit(Op::Retired { ends: Position::new() }, now);
        }
        self.peers.tails.skip(applied_before, self.replica.applied());
        let referenced_nodes =
            self.peers.iter().flat_map(|(_, peer)| peer.have.iter()).map(|(origin, _)| origin);
        let referenced_nodes = referenced_nodes.chain(self.peers.liveness.dead());
        let retired: BTreeSet<_> =
            referenced_nodes.filter(|&node| self.replica.is_retired(node)).collect();
        self.forget_nodes(&Vec::from_iter(retired), now);
        self.apply_deferred_ops(now);
        let sole_origin = None; // The snapshot may have advanced any journal.
        self.handle_operations_applied(sole_origin, now);
        self.subscriptions.handle_restored(applied_before, &self.replica);
        self.drop_expired_messages(now);
        self.retire_dead_nodes(now);
        // Peers may be waiting for this node's snapshot and progress reports, which were not sent during the
        // restore.
        let all_peers = None;
        self.peers.wake(Lane::Progress, all_peers);
        self.peers.wake(Lane::Journal, all_peers);
        for (id, op, encoded) in buffered_ops {
            self.handle_op(id, op, encoded, now);
        }
        self.check_exclusives(now);
    }
}
