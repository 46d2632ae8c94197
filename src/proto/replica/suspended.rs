//! Operations that count as applied, but have had no effect yet: they are in doubt, or wait for their sessions.
//!
//! A snapshot's position covers them, so no journal brings them again. The snapshot itself must carry them.

use std::time::Instant;

use bytes::Bytes;

use super::Replica;
use crate::{
    id::{MessageId, NodeId, PushKey, SessionId},
    proto::{
        Doubt, Op, Position,
        pushing::outcomes::KeptAnswer,
        wire::{Encoded, Frame, Marker},
    },
};

impl Replica {
    /// Sets an operation aside if it is in doubt, and returns what to apply in its place. Only the record that a push is
    /// handled is in doubt, so its client gets the outcome.
    pub(in crate::proto) fn suspend(&mut self, id: MessageId, op: Op, now: Instant) -> Op {
        match op {
            Op::Handled { session, key, outcome } if self.is_in_doubt(id.origin, session, &key) => {
                if let Some(outcome) = outcome {
                    self.keep_outcome(session, id, KeptAnswer::new(key.clone(), outcome), now);
                }
                self.doubts.suspend(id, Op::Handled { session, key, outcome: None })
            }
            op => op,
        }
    }

    fn is_in_doubt(&self, node: NodeId, session: SessionId, key: &PushKey) -> bool {
        self.doubts.concern(node, || self.open_push(session, key).map(|push| push.id))
    }

    /// Ends the doubt about the journal of `node`, and applies the operations that were set aside.
    pub(in crate::proto) fn end_doubt(&mut self, node: NodeId, now: Instant) {
        let doubt = self.doubts.end(node);
        for (id, op) in doubt.operations(node) {
            self.fold(id, op, now);
        }
    }

    /// Returns the suspended operations as markers of a snapshot.
    pub(in crate::proto) fn suspended_markers(&self) -> impl Iterator<Item = Marker> {
        // A push follows a claim in its own journal. So its session is not late, but has ended.
        let early = self.early_ops.iter().filter(|(.., op)| !matches!(op, Op::Accepted { .. }));
        let early = early.map(|(_, id, op)| Encoded::op(*id, op).to_bytes());
        early.map(Marker::EarlyOperation).chain(self.doubts.markers())
    }

    /// Takes over an operation of a snapshot that waits for its session, if it is new here. `news` covers the
    /// operations that the snapshot replaces.
    pub(super) fn merge_early_operation(&mut self, frame: &Bytes, news: &Position, now: Instant) {
        if let Ok(Frame::Operation { id, op, .. }) = Frame::decode(frame)
            && op.concerned().is_some()
            && news.covers(id)
            && !self.known.covers(id)
        {
            self.fold(id, op, now);
        }
    }

    /// Takes over a snapshot's doubt about the journal of `node`, with its operations that are new here.
    pub(super) fn merge_doubt(
        &mut self,
        node: NodeId,
        doubt: &Doubt,
        news: &Position,
        now: Instant,
    ) {
        let first_new = self.known.get(node);
        // The doubt about a retired node is not passed on, so that restarts cannot prolong it for ever.
        if news.get(node) > first_new {
            self.doubts.raise(node, news.get(node), &doubt.missing);
        }
        for (id, op) in doubt.operations(node).filter(|(id, _)| id.seq >= first_new) {
            let op = self.doubts.suspend(id, op);
            self.fold(id, op, now);
        }
    }
}
