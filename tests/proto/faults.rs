//! The record of a run's faults: which node has died and what the others knew then, and when two nodes were apart.
//!
//! Each run names its nodes in its own way, and counts the time from its start in its own unit.

#![allow(dead_code, reason = "each test uses a part")]

use std::collections::BTreeMap;

use exosphere::{id::MessageId, proto::Position};

/// The faults on which the excuses of a run rest.
#[derive(Debug)]
pub(crate) struct FaultLog<Node> {
    deaths: BTreeMap<Node, Death<Node>>,
    /// When two nodes were last apart. The lower node comes first.
    apart_at: BTreeMap<(Node, Node), u64>,
}

impl<Node: Copy + Ord> FaultLog<Node> {
    /// Records that a node has crashed or said goodbye, and what the others know. Only the first call for a node counts.
    pub(crate) fn record_death(&mut self, node: Node, survivors: Vec<(Node, Position)>, now: u64) {
        self.deaths.entry(node).or_insert(Death { at: now, survivors });
    }

    /// Records that two nodes have been apart until now.
    pub(crate) fn record_apart(&mut self, a: Node, b: Node, now: u64) {
        self.apart_at.insert((a.min(b), a.max(b)), now);
    }

    pub(crate) fn has_died(&self, node: Node) -> bool {
        self.deaths.contains_key(&node)
    }

    /// Returns when two nodes were last apart.
    pub(crate) fn apart_at(&self, a: Node, b: Node) -> Option<u64> {
        self.apart_at.get(&(a.min(b), a.max(b))).copied()
    }

    /// Returns whether `origin` has died, and no node that had its operation then has stayed with `node`.
    /// `operation` is `None` if `origin` never wrote it.
    pub(crate) fn has_died_unreported(
        &self,
        origin: Node,
        operation: Option<MessageId>,
        node: Node,
    ) -> bool {
        let Some(death) = self.deaths.get(&origin) else { return false };
        !death.survivors.iter().any(|(other, known)| {
            operation.is_some_and(|id| known.covers(id))
                && !self.has_died(*other)
                && self.apart_at(node, *other).is_none_or(|then| then < death.at)
        })
    }
}

impl<Node> Default for FaultLog<Node> {
    fn default() -> Self {
        Self { deaths: BTreeMap::new(), apart_at: BTreeMap::new() }
    }
}

/// The moment at which a node has crashed or said goodbye.
#[derive(Debug)]
struct Death<Node> {
    at: u64,
    /// The other nodes, and what each knew then.
    survivors: Vec<(Node, Position)>,
}
