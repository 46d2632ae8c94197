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
//! - No snapshot and no checkpoint is made, as this node's state is incomplete.
//! - Nothing is trimmed or forgotten.
//! - No reports are sent, as a report names the state that it is based on, which is incomplete.
//! - Handlers receive pushes later, as another handler may have received them.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Core, Lane, sweep::PAUSE};
use crate::{
    id::{MessageId, NodeId, SessionId},
    proto::{
        Op, Position,
        replica::Restoring,
        snapshot::Arriving,
        wire::{Encoded, SnapshotPart},
    },
};

/// How many operations a snapshot may be ahead of what their origin itself last reported. For an origin that
/// is not linked, the sender is trusted.
const MAX_AHEAD: u64 = 1 << 20;

/// How long to wait for the rest of a snapshot after its last part came.
const ARRIVING_FOR: Duration = Duration::from_secs(60);

/// The most operations that are held back while a snapshot is restored. At the limit a further one is dropped,
/// and its sender sends it again.
const MAX_HELD: usize = 16_384;

/// A snapshot that is being restored.
#[derive(Debug)]
pub(super) struct Restoration {
    restoring: Restoring,
    /// When to restore the next part.
    due: Instant,
    /// The operations that arrived from other nodes during the restore. They are applied after it.
    held: Vec<(MessageId, Op, Encoded)>,
    /// How many more bytes of operations may be held.
    room_bytes: usize,
    /// The memory that the snapshot took when it was complete, in bytes.
    bytes: usize,
    /// The sessions whose pushes are passed to their handlers once the restore ends.
    pushed: BTreeSet<SessionId>,
}

impl Restoration {
    /// Returns when to restore the next part.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Delays the pushes of a session until the snapshot is restored.
    pub(super) fn hold_pushes(&mut self, session: SessionId) {
        self.pushed.insert(session);
    }

    /// Holds back an operation of another node until the snapshot is restored.
    pub(super) fn hold(&mut self, id: MessageId, op: Op, encoded: Encoded) {
        if self.held.len() < MAX_HELD && encoded.cost() <= self.room_bytes {
            self.room_bytes -= encoded.cost();
            self.held.push((id, op, encoded));
        }
    }
}

impl Core {
    pub(super) fn handle_part(
        &mut self,
        peer: NodeId,
        number: u64,
        index: u32,
        part: SnapshotPart,
        now: Instant,
    ) {
        // All incoming snapshots share one memory limit. Refusing one costs little: the other snapshots hold
        // most of its content, and the rest is sent again.
        let others = self.peers.iter().filter(|&(&other, _)| other != peer);
        let others = others.filter_map(|(_, state)| Some(state.arriving.as_ref()?.kept_bytes()));
        let others = others.chain(self.restoring.as_ref().map(|it| it.bytes));
        let limit_bytes = self.limits.snapshot_bytes().saturating_sub(others.sum());
        let arriving = &mut self.peers.entry(peer).or_default().arriving;
        let is_first = arriving.as_ref().is_none_or(|older| older.number < number);
        let snapshot = match arriving {
            Some(snapshot) if !is_first => snapshot,
            _ => arriving.insert(Arriving::new(number, now)),
        };
        if snapshot.number > number {
            return;
        }
        snapshot.take(index, part, limit_bytes, now);
        if snapshot.is_whole() {
            self.begin_restoration(now);
        }
    }

    /// Restores the next part of a snapshot, if it is time.
    pub(super) fn continue_restoration(&mut self, now: Instant) {
        let Some(mut restoration) = self.restoring.take_if(|it| it.due <= now) else {
            return;
        };
        self.news = true; // Clients may wait for their sessions.
        let before = self.replica.applied().clone();
        let at_once = self.limits.at_once.get();
        if self.replica.continue_restore(&mut restoration.restoring, at_once, now) {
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

    /// Drops incomplete snapshots whose next part has timed out.
    pub(super) fn drop_stale_parts(&mut self, now: Instant) {
        for peer in self.peers.values_mut() {
            peer.arriving.take_if(|snapshot| {
                let silent_for = now.saturating_duration_since(snapshot.since);
                !snapshot.is_whole() && silent_for >= ARRIVING_FOR
            });
        }
    }

    /// Starts to restore the next complete snapshot, unless one is being restored.
    fn begin_restoration(&mut self, now: Instant) {
        while self.restoring.is_none()
            && let Some((peer, bytes, (view, parts))) =
                self.peers.iter_mut().find_map(|(&peer, state)| {
                    let whole = state.arriving.take_if(|snapshot| snapshot.is_whole())?;
                    Some((peer, whole.kept_bytes(), whole.into_parts()))
                })
        {
            if !self.is_credible(peer, &view) || !self.has_room_for_all(&view) {
                continue;
            }
            self.recall_those_in(&view);
            if let Some(restoring) = self.replica.begin_restore(view, parts) {
                self.large.own.clear();
                self.record_all(); // No journal has the snapshot's content, so a checkpoint is needed.
                self.restoring = Some(Restoration {
                    restoring,
                    due: now,
                    held: Vec::new(),
                    room_bytes: self.limits.held_bytes(),
                    bytes,
                    pushed: BTreeSet::new(),
                });
                self.continue_restoration(now);
            }
        }
    }

    fn end_restoration(&mut self, before: &Position, restoration: Restoration, now: Instant) {
        let Restoration { held, pushed, .. } = restoration;
        self.flight.set_now(now);
        self.flight.handle_missed();
        self.record_all();
        for (&origin, tail) in &mut self.tails {
            let at = self.replica.applied().get(origin);
            if at > before.get(origin) {
                tail.restart(at);
            }
        }
        let named = self.peers.values().flat_map(|peer| peer.have.iter()).map(|(origin, _)| origin);
        let named = named.chain(self.dead.keys().copied());
        let retired: BTreeSet<_> = named.filter(|&node| self.replica.is_retired(node)).collect();
        self.forget_nodes(&Vec::from_iter(retired), now);
        self.apply_put_off(now);
        self.handle_progress_made(None, now);
        self.wake_patient(None);
        self.resume_subscriptions(before);
        self.retire_dead(now);
        // Peers may be waiting for this node's snapshot and progress reports, which were not sent during the
        // restore.
        self.lanes_due.extend([Lane::Progress, Lane::Journal].map(|lane| (lane, None)));
        pushed.into_iter().for_each(|session| self.tell_of_pushes(session));
        for (id, op, encoded) in held {
            self.handle_op(id, op, encoded, now);
        }
    }

    /// Returns whether this node stays within the limit of origins if it adds those of `view`.
    fn has_room_for_all(&self, view: &Position) -> bool {
        let mut after = self.replica.applied().clone();
        after.merge(view);
        self.replica.strip(&mut after);
        after.iter().filter(|&(node, _)| node != self.id).count() <= Position::MAX_OTHERS
    }

    /// Returns whether the position `view` from `peer` is plausible: no node can be ahead of an origin in
    /// that origin's journal. If a false position were accepted, the real operations would later be ignored
    /// as duplicates.
    fn is_credible(&self, peer: NodeId, view: &Position) -> bool {
        view.iter().all(|(origin, next)| {
            if origin == self.id {
                return next <= self.replica.applied().get(origin);
            }
            let itself = self.peers.get(&origin).filter(|it| it.linked && origin != peer);
            let ahead = itself.and_then(|itself| next.since(itself.have.get(origin)));
            ahead.is_none_or(|ahead| ahead <= MAX_AHEAD)
        })
    }
}
