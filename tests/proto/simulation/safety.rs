//! Checks that what a node takes for safe is so, and records on how many nodes each operation was at that moment.

use std::collections::BTreeMap;

use exosphere::{
    id::{MessageId, NodeId, Seq},
    proto::{Durability, Reach},
};

use super::{
    Checked, violated,
    world::{Micros, SECOND, World},
};
use crate::excuses::Excuse;

/// Within this time, a node notices the death of a peer.
const NOTICED_WITHIN: Micros = 6 * SECOND;

/// For each node, the places that its safe point has reached, each with the number of copies then.
#[derive(Debug, Default)]
pub(super) struct SafePoints(BTreeMap<NodeId, Vec<(Seq, usize)>>);

impl SafePoints {
    /// Returns the excuse for an operation that has died with its last node. It needs none if it was never safe, because
    /// nobody has then got an "ok" for it.
    pub(super) fn excuse_for(&self, id: MessageId) -> Option<Excuse> {
        let points = self.0.get(&id.origin)?;
        let &(_, copies) = points.get(points.partition_point(|&(until, _)| until <= id.seq))?;
        Some(excuse_for_losing(copies))
    }
}

/// Returns the excuse for losing what was on so many nodes when it was reported as safe.
pub(super) fn excuse_for_losing(copies: usize) -> Excuse {
    if copies > 1 { Excuse::AllCopiesCrashed } else { Excuse::OnlyCopyLost }
}

impl World {
    /// Checks rule S1, if a node's safe point has moved: its disk and enough peers have its journal up to there.
    pub(super) fn check_safe_point(&mut self, node: usize) -> Checked {
        let (id, core) = (self.nodes[node].id, self.core(node));
        let until = core.safe_until(Reach::Copies);
        let last = self.truth.safe.0.get(&id).and_then(|points| points.last());
        if !self.promises_safety() || until <= last.map_or(Seq::FIRST, |&(until, _)| until) {
            return Ok(());
        }
        if self.faults.has_stores && self.nodes[node].disk.stored.get(id) < until {
            return violated(
                "S1 kept",
                format!("n{node} is safe until {until:?}, unlike its disk"),
            );
        }
        let (_, nodes) = core.level_before(until);
        let has = |&other: &usize| self.core(other).replica().known().get(id) >= until;
        let stored = self.alive().into_iter().filter(has).count();
        self.check_copies(node, &format!("its journal until {until:?}"), nodes, stored)?;
        self.truth.safe.0.entry(id).or_default().push((until, nodes));
        Ok(())
    }

    /// Checks that `node` is right to say that something is on so many `nodes`, while it is on `stored`. They are as many as
    /// the durability demands, or all that have caught up.
    pub(super) fn check_copies(
        &self,
        node: usize,
        what: &str,
        nodes: usize,
        stored: usize,
    ) -> Checked {
        // The node may still count nodes that have died recently.
        let is_late = |died: Micros| died + NOTICED_WITHIN > self.now;
        let unnoticed = self.nodes.iter().filter(|node| node.died_at.is_some_and(is_late)).count();
        let was_paused = self.nodes[node].paused_until + NOTICED_WITHIN > self.now;
        let wanted = match self.faults.limits.durability {
            Durability::Replicated(wanted) => {
                let live = |other: &usize| {
                    *other != node
                        && !self.nodes[*other].leaving
                        && self.has_been_live(node, *other)
                        && !self.was_late_newcomer(node, *other)
                };
                1 + wanted.min((0..self.nodes.len()).filter(live).count())
            }
            _ => 1,
        };
        if !was_paused && (nodes > stored + unnoticed || nodes < wanted) {
            let text = format!(
                "n{node} says that {what} is on {nodes} nodes: it is on {stored}, {wanted} are needed"
            );
            return violated("S1 kept", text);
        }
        Ok(())
    }

    pub(super) fn promises_safety(&self) -> bool {
        self.faults.limits.durability != Durability::Local
    }
}
