//! The peers that have stopped because they got no seat.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

use tracing::warn;

use crate::{id::NodeId, report::RefusedNodeReport};

/// How long a refusal is recent. Kubernetes starts a refused pod again after five minutes at most.
const RECENT_FOR: Duration = Duration::from_secs(6 * 60);

/// How many refusals are remembered. At the limit, the oldest is forgotten.
const MAX_REMEMBERED: usize = 256;

/// How many refusals a report lists.
const MAX_LISTED: usize = 10;

#[derive(Debug, Default)]
pub(super) struct RefusedPeers {
    count: u64,
    /// How many refusals came before the seats were last increased.
    resolved_count: u64,
    /// The remembered refusals, the latest first.
    recent_refusals: VecDeque<RefusedPeer>,
}

#[derive(Debug)]
struct RefusedPeer {
    node: NodeId,
    addr: SocketAddr,
    at_ms: u64,
    recent_until: Instant,
}

impl RefusedPeers {
    /// Counts and logs that `node` was refused a seat, unless it is among the remembered refusals. `at_ms` is the time
    /// `now` in milliseconds since 1970.
    pub(super) fn note(&mut self, node: NodeId, addr: SocketAddr, at_ms: u64, now: Instant) {
        if self.recent_refusals.iter().any(|refusal| refusal.node == node) {
            return;
        }
        warn!(
            peer = %node.short(),
            %addr,
            "a node has stopped, because it got no licensed seat: if one is free, check that node's clock"
        );
        self.count += 1;
        self.recent_refusals.push_front(RefusedPeer {
            node,
            addr,
            at_ms,
            recent_until: now + RECENT_FOR,
        });
        self.recent_refusals.truncate(MAX_REMEMBERED);
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Notes that there are more seats than before, which resolves all refusals so far.
    pub(super) fn handle_more_seats(&mut self) {
        self.resolved_count = self.count;
    }

    /// Returns whether a node was refused recently, and the seats have not been increased since.
    pub(super) fn has_unresolved(&self, now: Instant) -> bool {
        let is_recent =
            self.recent_refusals.front().is_some_and(|refusal| now < refusal.recent_until);
        is_recent && self.count > self.resolved_count
    }

    /// Returns the address of each refused node and the end of its refusal, the latest last.
    pub(super) fn explained_silences(&self) -> impl Iterator<Item = (SocketAddr, Instant)> {
        self.recent_refusals.iter().rev().map(|refusal| (refusal.addr, refusal.recent_until))
    }

    /// Lists the latest refusals for operators.
    pub(super) fn report(&self) -> Vec<RefusedNodeReport> {
        let report = |refusal: &RefusedPeer| RefusedNodeReport {
            node: refusal.node.to_string(),
            address: refusal.addr.to_string(),
            at_ms: refusal.at_ms,
        };
        self.recent_refusals.iter().take(MAX_LISTED).map(report).collect()
    }
}
