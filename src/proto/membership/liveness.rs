//! Which nodes are alive, and which are dead.
//!
//! Each other node is *live*, *dead*, a *stranger*, or unknown. A stranger has left operations or sessions, but
//! membership has never listed it.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use crate::{id::NodeId, proto::SmallMap};

/// How long an origin may stay unknown to membership before it counts as dead. Such a node must have died
/// before this one started.
const STRANGER_FOR: Duration = Duration::from_secs(5);

/// One node's view of which other nodes are alive.
#[derive(Debug)]
pub(crate) struct Liveness {
    own: NodeId,
    live: BTreeSet<NodeId>,
    /// The dead nodes, each with the time of its death.
    dead: SmallMap<NodeId, Instant>,
    /// The strangers, each with the time at which it was first noticed.
    strangers: SmallMap<NodeId, Instant>,
    /// The dead nodes that were lost without a goodbye, and so may return.
    pub(crate) silent: BTreeSet<NodeId>,
}

impl Liveness {
    pub(crate) fn new(own: NodeId) -> Self {
        Self {
            own,
            live: BTreeSet::new(),
            dead: SmallMap::new(),
            strangers: SmallMap::new(),
            silent: BTreeSet::new(),
        }
    }

    pub(crate) fn handle_live(&mut self, node: NodeId) {
        self.live.insert(node);
        self.forget(node);
    }

    /// Notes the death of a live node or a stranger. Returns false, and changes nothing, for any other node.
    pub(crate) fn handle_dead(&mut self, node: NodeId, now: Instant) -> bool {
        let is_news = self.live.remove(&node) || self.strangers.remove(&node).is_some();
        if is_news {
            self.dead.insert(node, now);
        }
        is_news
    }

    /// Tracks the strangers: the nodes in `referenced`, which the replica refers to, that are known neither as alive
    /// nor as dead. Returns those that have been strangers for `STRANGER_FOR`.
    pub(crate) fn watch_strangers(
        &mut self,
        mut referenced: BTreeSet<NodeId>,
        now: Instant,
    ) -> Vec<NodeId> {
        referenced.retain(|&node| node != self.own && !self.is_live(node) && !self.is_dead(node));
        self.strangers.retain(|node, _| referenced.contains(node));
        let is_overdue =
            |&node: &NodeId| now >= *self.strangers.get_or_insert(node, now) + STRANGER_FOR;
        referenced.into_iter().filter(is_overdue).collect()
    }

    /// Forgets that a node is dead or a stranger.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.dead.remove(&node);
        self.silent.remove(&node);
        self.strangers.remove(&node);
    }

    /// Returns the other nodes that are alive.
    pub(crate) fn live(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.live.iter().copied()
    }

    pub(crate) fn dead(&self) -> impl Iterator<Item = NodeId> {
        self.dead.keys().copied()
    }

    /// Returns whether `node` is another node, and alive.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.live.contains(&node)
    }

    /// Returns whether `node` is another node, and not alive.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        node != self.own && !self.is_live(node)
    }

    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.dead.contains_key(&node)
    }

    /// Returns whether a node has been dead for at least `time`.
    pub(crate) fn is_dead_for(&self, node: NodeId, time: Duration, now: Instant) -> bool {
        self.dead.get(&node).is_some_and(|&since| now.saturating_duration_since(since) >= time)
    }

    /// Returns the nodes that were lost without a goodbye within the last `time`.
    pub(crate) fn lost_within(&self, time: Duration, now: Instant) -> impl Iterator<Item = NodeId> {
        self.silent.iter().copied().filter(move |&node| !self.is_dead_for(node, time, now))
    }

    /// Returns whether no other node is alive.
    pub(crate) fn is_alone(&self) -> bool {
        self.live.is_empty()
    }

    /// Returns whether no other node is known at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_alone() && self.dead.is_empty() && self.strangers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::{node, start};

    #[test]
    fn a_stranger_is_overdue_unless_membership_lists_it_soon() {
        let (mut liveness, now) = (Liveness::new(node(1)), start());
        let named = || BTreeSet::from([1, 2, 3].map(node));
        assert_eq!(liveness.watch_strangers(named(), now), []);
        liveness.handle_live(node(2));
        assert_eq!(liveness.watch_strangers(named(), now + STRANGER_FOR), [node(3)]);
    }

    #[test]
    fn only_the_first_report_of_a_known_nodes_death_is_news() {
        let (mut liveness, now) = (Liveness::new(node(1)), start());
        liveness.handle_live(node(2));
        assert_eq!(
            [3, 2, 2].map(|dead| liveness.handle_dead(node(dead), now)),
            [false, true, false]
        );
        assert!(liveness.is_alone() && liveness.is_dead(node(2)));
        liveness.handle_live(node(2));
        assert!(!liveness.is_dead(node(2)));
    }
}
