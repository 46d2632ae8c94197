//! Tracks which peers are [newcomers](crate::proto::replication::newcomer), and so how many copies are worth a wait.

use std::time::{Duration, Instant};

use super::Peers;
use crate::{
    id::{NodeId, Seq},
    proto::{Durability, Replica, replication::newcomer::Newcomer},
};

/// How long the clients of a peer get to return to it, once it has caught up. Our clients try again sooner.
const RETURN_WITHIN: Duration = Duration::from_secs(30);

impl Peers {
    /// Notes that a live peer has just joined or returned.
    pub(crate) fn handle_newcomer(&mut self, node: NodeId, replica: &Replica, now: Instant) {
        let peer = self.all.get_or_insert_default(node);
        peer.newcomer = Newcomer::new(&peer.have, replica, now);
        self.plan_newcomer_timeout();
    }

    /// Marks the newcomers whose time is up as late.
    pub(crate) fn time_out_newcomers(&mut self, now: Instant) {
        if self.newcomer_timeout.is_none_or(|due| now < due) {
            return;
        }
        for newcomer in self.all.values_mut().filter_map(|peer| peer.newcomer.as_mut()) {
            newcomer.handle_timeout(now);
        }
        self.plan_newcomer_timeout();
    }

    /// Returns when the next newcomer becomes late.
    pub(crate) fn newcomer_timeout(&self) -> Option<Instant> {
        self.newcomer_timeout
    }

    /// Returns how many of the live peers must store an operation with this `durability`.
    pub(crate) fn awaited_copies(&self, durability: Durability) -> usize {
        let is_strict = matches!(durability, Durability::Strict(_));
        let newcomers = self.live().map(|peer| peer.newcomer.as_ref());
        let awaited =
            newcomers.filter(|newcomer| is_strict || !newcomer.is_some_and(Newcomer::is_late));
        awaited.take(durability.peers()).count()
    }

    /// Returns up to where all live peers have stored this node's journal, except late newcomers. With this node, a majority
    /// also has it on disk, if they have stores. Returns `None` if there are no others.
    pub(crate) fn stored_on_all_awaited(&self) -> Option<Seq> {
        let awaited =
            || self.live().filter(|peer| !peer.newcomer.as_ref().is_some_and(Newcomer::is_late));
        let on_all = awaited().map(|peer| peer.have.get(self.own)).min()?;
        Some(on_all.min(self.stored_on(awaited().count().div_ceil(2))))
    }

    /// Returns until when the sessions of nodes that were taken for dead must not expire. Such a node may be the late
    /// newcomer, which can claim them back only once it has caught up.
    pub(crate) fn orphans_spared_until(&self, now: Instant) -> Option<Instant> {
        let has_late = self.live().filter_map(|peer| peer.newcomer.as_ref()).any(Newcomer::is_late);
        let late_at = if has_late { now } else { self.late_progress_at? };
        Some(late_at + RETURN_WITHIN).filter(|until| now < *until)
    }

    /// Returns whether there are live peers, and all of them are still catching up.
    #[cfg(feature = "node")]
    pub(crate) fn has_only_newcomers(&self) -> bool {
        !self.liveness.is_alone() && self.live().all(|peer| peer.newcomer.is_some())
    }

    fn plan_newcomer_timeout(&mut self) {
        let newcomers = self.all.values().filter_map(|peer| peer.newcomer.as_ref());
        self.newcomer_timeout = newcomers.filter_map(Newcomer::poll_timeout).min();
    }
}
