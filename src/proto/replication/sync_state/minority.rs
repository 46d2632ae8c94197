//! [`Minority`]: notices that a node has lost most of its cluster. It is then more likely cut off than the survivor of
//! many crashes, and the clients of the lost nodes are probably still connected. So it lets no session expire for a
//! while.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::{
    id::NodeId,
    proto::{CoreLimits, Threshold},
};

/// The longest suspension of session expiry, as a multiple of [`CoreLimits::session_kept`].
const LONGEST_HOLD: u32 = 5;

/// How long a node that has lost its last peer suspects that it is cut off, and that its peers are alive.
const CUT_OFF_FOR: Duration = Duration::from_secs(60);

/// The peers that have vanished lately.
#[derive(Debug, Default)]
pub(crate) struct Minority {
    /// The peers that have not said goodbye, and that no new node has replaced, each with the time until which it
    /// counts.
    lost: VecDeque<(NodeId, Instant)>,
    last_lost_at: Option<Instant>,
    /// Until when no session expires after the node has ceased to be in the minority. Their owners claim them
    /// meanwhile.
    grace_until: Option<Instant>,
}

impl Minority {
    /// Records that a live peer has vanished without announcing its stop. It counts as lost for `LONGEST_HOLD` times as
    /// long as a session is kept, but no longer than a dead node is remembered. If all earlier losses have expired,
    /// they are cleared first.
    pub(crate) fn handle_lost(&mut self, peer: NodeId, limits: &CoreLimits, now: Instant) {
        let hold = limits.session_kept.saturating_mul(LONGEST_HOLD).min(limits.dead_kept);
        if self.lost.back().is_some_and(|&(_, until)| until <= now) {
            self.lost.clear();
        }
        self.lost.push_back((peer, now + hold));
        self.last_lost_at = Some(now);
    }

    /// Notes that a node is about to join the `live` peers. Removes it from the lost peers. A new node removes the
    /// oldest lost peer instead.
    pub(crate) fn handle_found(&mut self, peer: NodeId, live: usize, kept: Duration, now: Instant) {
        if let Some(until) = self.minority_until(live, now) {
            self.grace_until = Some(until.min(now + kept));
        }
        self.lost.remove(self.lost.iter().position(|&(lost, _)| lost == peer).unwrap_or(0));
    }

    /// Notes that a lost peer has said goodbye after all.
    #[cfg(feature = "node")]
    pub(crate) fn handle_gone(&mut self, peer: NodeId) {
        self.lost.retain(|&(lost, _)| lost != peer);
    }

    /// Returns until when a node with so many `live` peers lets no session expire.
    pub(crate) fn expiry_suspended_until(&self, live: usize, now: Instant) -> Option<Instant> {
        self.minority_until(live, now).or_else(|| self.grace_until.filter(|until| now < *until))
    }

    pub(crate) fn has_just_lost_peer(&self, now: Instant) -> bool {
        self.last_lost_at.is_some_and(|then| now < then + CUT_OFF_FOR)
    }

    /// Returns until when this node counts as in the minority, if it has lost more peers than there are live nodes.
    fn minority_until(&self, live: usize, now: Instant) -> Option<Instant> {
        let &(_, until) = self.lost.back().filter(|_| self.lost.len() > live + 1)?;
        (!Threshold::MinorityTime.is_crossed_if(until <= now)).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::{node, start};

    #[test]
    fn only_a_node_that_has_lost_most_of_its_cluster_spares_sessions() {
        let (limits, now) = (CoreLimits::default(), start());
        let mut minority = Minority::default();
        minority.handle_lost(node(2), &limits, now);
        assert_eq!(minority.expiry_suspended_until(0, now), None, "one of two is no minority");

        minority.handle_lost(node(3), &limits, now);
        assert_eq!(minority.expiry_suspended_until(1, now), None, "nor are two of four");
        assert_eq!(minority.expiry_suspended_until(0, now), Some(now + limits.dead_kept));
        assert_eq!(minority.expiry_suspended_until(0, now + limits.dead_kept), None);

        minority.handle_found(node(3), 0, limits.session_kept, now);
        assert_eq!(minority.expiry_suspended_until(1, now), Some(now + limits.session_kept));
    }

    #[test]
    fn crashed_nodes_that_were_replaced_make_no_minority() {
        let (limits, now) = (CoreLimits::default(), start());
        let mut minority = Minority::default();
        for crashed in 2..10 {
            minority.handle_lost(node(crashed), &limits, now);
            assert_eq!(minority.expiry_suspended_until(1, now), None);
            minority.handle_found(node(crashed + 100), 1, limits.session_kept, now);
        }
    }
}
