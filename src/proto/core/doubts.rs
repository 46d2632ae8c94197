//! Operations in doubt: their effect is suspended, because they may depend on a lost operation.

use std::{collections::BTreeMap, time::Instant};

use super::Core;
use crate::{
    id::{MessageId, NodeId},
    proto::{Op, Position},
};

/// The most operations of one node that can be in doubt. Further ones take effect at once.
const MAX_DOUBTED: usize = 4_096;

/// The operations of one node that are in doubt. They record that a handler has returned, but depend on an
/// operation that this node gave up waiting for.
///
/// If a node dies before a handler has returned, the next owner's handler receives the push again. It does
/// not publish again what the dead node had published. Instead, its node records that it
/// [follows](Op::Follows) that message, and then that the handler has [returned](Op::Handled). If other nodes
/// had to give up waiting for that message, it is lost, and the push would be lost with it. So after an
/// operation that was given up, a handler's return does not count. The push stays open, and the handler of
/// the session's owner receives it again. Clients remove what is published twice by its cause.
///
/// The missing operation may still come, from a node that was out of reach. Then everything after it counts.
/// Everything also counts if the node in doubt turns out to be alive and to lack the missing operation
/// itself. Such a node only passed on what another node had told it to wait for, and its handlers did not
/// rely on an operation that it never had.
#[derive(Debug, Default)]
struct Doubt {
    /// The operations that the doubted node depends on and that this node gave up waiting for.
    missing: Position,
    /// The doubted node's `Handled` operations since then.
    handled: Vec<(MessageId, Op)>,
}

/// The operations in doubt, by node.
#[derive(Debug, Default)]
pub(super) struct Doubts(BTreeMap<NodeId, Doubt>);

impl Core {
    /// Returns the operations that were applied and have no effect for now.
    pub fn doubted(&self) -> impl Iterator<Item = MessageId> {
        self.doubts.0.values().flat_map(|doubt| doubt.handled.iter().map(|&(id, _)| id))
    }

    /// Returns what to apply for the next operation of an origin. This is [`Op::Unknown`] if the operation is
    /// in doubt.
    pub(super) fn believe(&mut self, id: MessageId, op: Op) -> Op {
        if let Op::Follows { after } = op {
            let mut followed = Position::new();
            followed.advance(after.origin, after.seq.next());
            if !self.replica.knows(&followed) {
                self.doubts.0.entry(id.origin).or_default().missing.merge(&followed);
            }
        }
        match (op, self.doubts.0.get_mut(&id.origin)) {
            (op @ Op::Handled { .. }, Some(doubt)) if doubt.handled.len() < MAX_DOUBTED => {
                doubt.handled.push((id, op));
                Op::Unknown
            }
            (op, _) => op,
        }
    }

    /// Ends the doubts about missing operations that have come after all, or that will never come and have
    /// been forgotten. In the latter case, the owners of the sessions have called their handlers again by
    /// then.
    pub(super) fn check_doubts(&mut self, now: Instant) {
        let is_settled = |doubt: &Doubt| self.replica.knows(&doubt.missing);
        let settled: Vec<_> = self.doubts.0.iter().filter(|(_, doubt)| is_settled(doubt)).collect();
        let settled: Vec<_> = settled.into_iter().map(|(&node, _)| node).collect();
        settled.into_iter().for_each(|node| self.end_doubt(node, now));
    }

    /// Applies the suspended operations of live nodes that also lack the operations which this node gave up
    /// waiting for.
    pub(super) fn trust_the_living(&mut self, now: Instant) {
        let lacks = |(node, doubt): &(&NodeId, &Doubt)| {
            let peer = self.peers.get(node).filter(|peer| peer.linked && self.live.contains(node));
            let mut missing = doubt.missing.iter();
            peer.is_some_and(|peer| missing.all(|(origin, next)| peer.have.get(origin) < next))
        };
        let trusted: Vec<_> = self.doubts.0.iter().filter(lacks).map(|(&node, _)| node).collect();
        trusted.into_iter().for_each(|node| self.end_doubt(node, now));
    }

    fn end_doubt(&mut self, node: NodeId, now: Instant) {
        for (id, op) in self.doubts.0.remove(&node).into_iter().flat_map(|doubt| doubt.handled) {
            self.replica.fold(id, op, now);
        }
    }
}
