//! [`Doubts`]: the reports of handled pushes that this node does not believe yet.
//!
//! If a node dies before a handler has returned, the next owner's handler receives the push again. It does not publish
//! again what the dead node had published. Instead, its node records that it [follows](Op::Follows) that message, and
//! then that the handler has [returned](Op::Handled). If this node has given up waiting for that message, the message may
//! be lost. So the later `Handled` operations of that journal are *in doubt*: they count as applied, but are set aside.
//! Their pushes stay open, and run again if their sessions come here. A push that the journal has accepted after its last
//! such dependency is not in doubt, because a run records each message that it relies on.
//!
//! A doubt ends if the missing operations arrive after all, or their nodes are forgotten. It also ends if the doubted node
//! is alive and lacks them too. That node only passed on a dependency, so its handlers did not rely on it.
//!
//! The journals alone do not show when a doubt began or ended. So a store records both, and snapshots carry the doubts.

use serde::{Deserialize, Serialize};

use crate::{
    id::{MessageId, NodeId, PushKey, Seq, SessionId},
    proto::{Op, Position, SmallMap, wire::Marker},
};

/// The most operations of one node that can be in doubt. Further ones take effect at once.
const MAX_DOUBTED: usize = 4_096;

/// The doubt about each node's journal.
#[derive(Debug, Default)]
pub(in crate::proto) struct Doubts(SmallMap<NodeId, Doubt>);

impl Doubts {
    /// Doubts the operations of `node` from `next` on, which follow those in `missing`.
    pub(in crate::proto) fn raise(&mut self, node: NodeId, next: Seq, missing: &Position) {
        let doubt = self.0.get_or_insert_default(node);
        doubt.missing.merge(missing);
        doubt.raised_at = next;
    }

    /// Returns the operation to apply in place of `op`: [`Op::Unknown`] if `op` is set aside, or else `op` itself.
    pub(in crate::proto) fn suspend(&mut self, id: MessageId, op: Op) -> Op {
        match (op, self.0.get_mut(&id.origin)) {
            (Op::Handled { session, key, outcome: None }, Some(doubt))
                if doubt.handled.len() < MAX_DOUBTED =>
            {
                doubt.handled.push((id.seq, session, key));
                Op::Unknown
            }
            (op, _) => op,
        }
    }

    /// Ends the doubt about `node`, and returns it.
    pub(in crate::proto) fn end(&mut self, node: NodeId) -> Doubt {
        self.0.remove(&node).unwrap_or_default()
    }

    /// Stops missing the operations of an origin that is dead and forgotten.
    pub(in crate::proto) fn forget(&mut self, origin: NodeId) {
        for doubt in self.0.values_mut() {
            doubt.missing.forget(origin);
        }
    }

    /// Returns whether the run of a push on `node` may have relied on a missing operation. `accepted_by` returns the push's
    /// operation, if it is open.
    pub(in crate::proto) fn concern(
        &self,
        node: NodeId,
        accepted_by: impl FnOnce() -> Option<MessageId>,
    ) -> bool {
        self.0.get(&node).is_some_and(|doubt| {
            accepted_by().is_none_or(|id| id.origin != node || id.seq < doubt.raised_at)
        })
    }

    /// Returns each doubted node, and the operations that this node has given up on.
    pub(in crate::proto) fn missing(&self) -> impl Iterator<Item = (NodeId, &Position)> {
        self.0.iter().map(|(&node, doubt)| (node, &doubt.missing))
    }

    /// Returns the operations that are set aside.
    pub(in crate::proto) fn suspended(&self) -> impl Iterator<Item = MessageId> {
        self.0.iter().flat_map(|(&node, doubt)| doubt.operations(node).map(|(id, _)| id))
    }

    /// Returns the doubts as markers of a snapshot.
    pub(in crate::proto) fn markers(&self) -> impl Iterator<Item = Marker> {
        self.0.iter().map(|(&node, doubt)| Marker::Doubt(node, doubt.clone()))
    }
}

/// The doubt about one node's journal. Among the records of a store, one that misses nothing marks its end.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Doubt {
    /// The operations that the journal depends on, and that this node gave up waiting for.
    pub(in crate::proto) missing: Position,
    /// The journal's `Handled` operations since then.
    handled: Vec<(Seq, SessionId, PushKey)>,
    /// From here on, the journal has no further dependency that is missing.
    #[serde(skip)]
    raised_at: Seq,
}

impl Doubt {
    pub(in crate::proto) fn new(missing: Position) -> Self {
        Self { missing, ..Self::default() }
    }

    /// Returns how much memory the contents take, in bytes.
    pub(in crate::proto) fn cost(&self) -> usize {
        let keys: usize = self.handled.iter().map(|(.., key)| key.cost()).sum();
        self.missing.cost() + size_of_val(&self.handled[..]) + keys
    }

    /// Returns the operations of `node` that are set aside.
    pub(in crate::proto) fn operations(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (MessageId, Op)> {
        self.handled.iter().cloned().map(move |(seq, session, key)| {
            (MessageId::new(node, seq), Op::Handled { session, key, outcome: None })
        })
    }
}
