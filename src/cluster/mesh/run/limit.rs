//! The part of the mesh's task that serves the warden, on a node that limits the number of nodes.

use std::{collections::BTreeMap, net::SocketAddr};

use tracing::warn;

use super::MeshTask;
use crate::{
    base::clock,
    cluster::{Sighting, link::ONE_TOO_MANY, warden::Census},
    id::NodeId,
    proto::Departure,
};

impl MeshTask {
    /// Enforces the licensed node limit on the current members. Must be called several times a second.
    pub(super) async fn handle_licenses(&mut self) {
        let Some(warden) = self.local.warden.clone() else { return };
        let census = self.census();
        let (refused, news) = {
            let mut warden = warden.lock();
            for (node, _) in self.peers.iter() {
                warden.expect(node);
            }
            let has_left = |node| self.departed.contains_key(&node);
            warden.stop_expecting(|node| self.told.contains_key(&node) || has_left(node));
            (warden.handle_members(&census, has_left), warden.poll_papers())
        };
        for node in refused {
            self.refuse(node).await;
        }
        if let Some(papers) = news {
            self.local.gossip.present(&papers).await;
        }
        warden.lock().publish();
        for addr in self.excluders() {
            self.handle_sighting(Sighting { node: None, addr, is_announced: false });
        }
    }

    /// Returns whether this node has cut `node` off as one too many.
    pub(super) fn refuses(&self, node: NodeId) -> bool {
        self.local.warden.as_ref().is_some_and(|warden| warden.lock().refuses(node))
    }

    /// Returns whether the limit lets this node dial `addr` now. If so, a starting node waits for the claim of `node`.
    pub(super) fn may_dial(&self, node: Option<NodeId>, addr: SocketAddr) -> bool {
        let Some(warden) = &self.local.warden else { return true };
        let mut warden = warden.lock();
        if warden.refuses_at(addr) || warden.exclusions.is_paused(addr, clock::now()) {
            return false;
        }
        if let Some(node) = node {
            warden.expect(node);
        }
        true
    }

    /// Returns whether a peer may still leave for want of a seat, so that it does not count for `min_nodes`.
    pub(super) fn may_go(&self, peer: NodeId) -> bool {
        let Some(warden) = &self.local.warden else { return false };
        !self.told.contains_key(&peer) || warden.lock().may_go(peer)
    }

    /// Returns the addresses of the peers that have cut this node off.
    pub(super) fn excluders(&self) -> Vec<SocketAddr> {
        let Some(warden) = &self.local.warden else { return Vec::new() };
        warden.lock().exclusions.peers(clock::now()).collect()
    }

    fn census(&self) -> Census {
        let excluders = self.excluders();
        let mut there: BTreeMap<_, _> = self.peers.iter().collect();
        there.retain(|_, addr| !excluders.contains(addr));
        there.extend(&self.live);
        there.retain(|node, _| !self.departed.contains_key(node));
        let state = |node| self.told.get(&node).map(|told| told.state);
        let arrival = self.local.hub.arrival();
        let is_searching = arrival.is_searching(clock::now());
        Census {
            members: there.into_iter().map(|(node, addr)| (node, (addr, state(node)))).collect(),
            is_searching,
            lacks_named: arrival.reach().lacks_named(),
        }
    }

    async fn refuse(&mut self, node: NodeId) {
        warn!(peer = %node.short(), "node limit exceeded; closed the links to the excess node");
        for connection in self.peers.connections(node) {
            connection.close(ONE_TOO_MANY.into(), b"one node too many");
        }
        self.depart(node, Departure::Died).await;
    }
}
