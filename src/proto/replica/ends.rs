//! [`Ends`]: how much a node has had of the journals of retired origins.
//!
//! A node that has had a write, and does not keep it, has replaced or removed it. So a snapshot removes what its sender
//! has had and lacks. Only an end proves that. The origin's retirement does not, because it may have gone on writing
//! beyond a partition. A node that forgets an end therefore knows less, and never more.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{MessageId, NodeId, Seq};

/// The retired origins of a node, each with the end of what that node has had of its journal.
#[derive(Debug, Default)]
pub(super) struct Ends(BTreeMap<NodeId, End>);

impl Ends {
    /// Adds an origin, unless it is there. Returns whether it is new.
    pub(super) fn try_insert(&mut self, origin: NodeId, next: Seq) -> bool {
        let count = self.0.len();
        self.0.entry(origin).or_insert_with(|| End::at(next));
        self.0.len() > count
    }

    pub(super) fn remove(&mut self, origin: NodeId) -> Option<End> {
        self.0.remove(&origin)
    }

    /// Notes that the node keeps a record, and so has had the operation `by` and all earlier ones of its origin.
    pub(super) fn note_record(&mut self, by: MessageId) {
        if let Some(end) = self.0.get_mut(&by.origin).filter(|end| !end.is_exact) {
            end.next = end.next.max(by.seq.next());
        }
    }

    /// Raises these ends to those of a snapshot, whose records are all merged.
    pub(super) fn merge(&mut self, sender: &Self) {
        for (origin, own) in &mut self.0 {
            if let Some(other) = sender.0.get(origin) {
                *own = *other.max(own);
            }
        }
    }

    pub(super) fn get(&self, origin: NodeId) -> Option<End> {
        self.0.get(&origin).copied()
    }

    /// Returns whether the node has had an operation of a retired origin.
    pub(super) fn cover(&self, id: MessageId) -> bool {
        self.get(id.origin).is_some_and(|end| id.seq < end.next)
    }
}

impl FromIterator<(NodeId, End)> for Ends {
    fn from_iter<I: IntoIterator<Item = (NodeId, End)>>(ends: I) -> Self {
        Self(ends.into_iter().collect())
    }
}

/// The first operation of a journal that a node has not had.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct End {
    next: Seq,
    /// False if the node may have had more. Stores up to 0.2.2 have the ends of only the last 64 retired origins.
    is_exact: bool,
}

impl End {
    /// Returns the end that a position has for a retired origin. It is unknown if the position does not name the origin.
    pub(super) fn at(next: Seq) -> Self {
        Self { next, is_exact: next > Seq::FIRST }
    }

    /// Returns the operation with which the journal can continue, if that is known.
    pub(super) fn exact(self) -> Option<Seq> {
        self.is_exact.then_some(self.next)
    }
}
