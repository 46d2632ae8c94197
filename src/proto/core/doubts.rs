//! Raises and ends [doubts](crate::proto::replication::doubts), and records both in the store.

use std::time::Instant;

use super::Core;
use crate::{
    id::{MessageId, NodeId},
    proto::{
        Op, Position,
        replication::doubts::Doubt,
        wire::{Encoded, Marker, SnapshotPart},
    },
};

impl Core {
    /// Returns the operations that were applied and have no effect for now.
    pub fn doubted(&self) -> impl Iterator<Item = MessageId> {
        self.replica.doubts.suspended()
    }

    /// Raises a doubt if `op` is the next in its journal, and follows an operation that this node lacks.
    pub(super) fn doubt_if_given_up(&mut self, id: MessageId, op: &Op) {
        let Op::Follows { after } = op else { return };
        let followed = Position::from_iter([(after.origin, after.seq.next())]);
        if id.seq == self.replica.applied().get(id.origin) && !self.replica.knows(&followed) {
            self.replica.doubts.raise(id.origin, id.seq, &followed);
            self.record_doubt(id.origin, followed);
        }
    }

    /// Ends the doubts whose missing operations have arrived after all, or will never arrive and have been forgotten.
    pub(super) fn check_doubts(&mut self, now: Instant) {
        self.end_doubts(|core, _, missing| core.replica.knows(missing), now);
    }

    /// Ends the doubts about live nodes that lack the missing operations too.
    pub(super) fn resolve_doubts_of_live_nodes(&mut self, now: Instant) {
        let lacks = |Self { peers, .. }: &Self, node, missing: &Position| {
            let peer = peers.get(node).filter(|peer| peer.linked && peers.liveness.is_live(node));
            peer.is_some_and(|peer| {
                missing.iter().all(|(origin, next)| peer.have.get(origin) < next)
            })
        };
        self.end_doubts(lacks, now);
    }

    /// Raises or ends a doubt, as a record of the store says.
    pub(super) fn load_doubt(&mut self, record: &SnapshotPart, now: Instant) {
        let &SnapshotPart::Marker(Marker::Doubt(node, ref doubt)) = record else { return };
        if doubt.missing == Position::new() {
            self.replica.end_doubt(node, now);
        } else {
            let next = self.replica.applied().get(node);
            self.replica.doubts.raise(node, next, &doubt.missing);
        }
    }

    fn end_doubts(&mut self, is_over: impl Fn(&Self, NodeId, &Position) -> bool, now: Instant) {
        let over =
            self.replica.doubts.missing().filter(|&(node, missing)| is_over(self, node, missing));
        for node in over.map(|(node, _)| node).collect::<Vec<_>>() {
            self.replica.end_doubt(node, now);
            self.record_doubt(node, Position::new());
        }
    }

    fn record_doubt(&mut self, node: NodeId, missing: Position) {
        let part = SnapshotPart::Marker(Marker::Doubt(node, Doubt::new(missing)));
        self.disk.record(&Encoded::snapshot(0, 0, &part));
    }
}
