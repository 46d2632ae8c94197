//! [`Heard`]: the nodes whose beacons arrive, and to which this node has no link.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{id::NodeId, proto::SmallMap};

/// For how long after its last beacon a node counts as running. It sends one at least every 12 s.
const RUNS_FOR: Duration = Duration::from_secs(25);

/// How many nodes are remembered. At the limit, further ones are ignored.
const MAX_NODES: usize = 256;

/// The nodes that are heard and not linked.
#[derive(Debug, Default)]
pub(super) struct Heard(SmallMap<NodeId, Beacons>);

#[derive(Debug)]
struct Beacons {
    addr: SocketAddr,
    first_at: Instant,
    last_at: Instant,
}

impl Heard {
    /// Records a beacon of a node without a link. Returns for how long such beacons have come.
    pub(super) fn handle_beacon(
        &mut self,
        node: NodeId,
        addr: SocketAddr,
        now: Instant,
    ) -> Duration {
        self.0.retain(|_, beacons| now < beacons.last_at + RUNS_FOR);
        let first_at = self.0.get(&node).map_or(now, |beacons| beacons.first_at);
        if self.0.len() < MAX_NODES || self.0.contains_key(&node) {
            self.0.insert(node, Beacons { addr, first_at, last_at: now });
        }
        now.saturating_duration_since(first_at)
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns the running nodes whose beacons have come for at least `time`, each with its address.
    pub(super) fn lasting(
        &self,
        time: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        let lasting = self.0.iter().filter(move |(_, beacons)| {
            beacons.last_at >= beacons.first_at + time && now < beacons.last_at + RUNS_FOR
        });
        lasting.map(|(&node, beacons)| (node, beacons.addr))
    }
}
