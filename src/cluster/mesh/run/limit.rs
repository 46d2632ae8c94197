//! The part of the mesh's task that serves the enforcer, on a node that limits the number of nodes.
//!
//! The *enforcer* decides which nodes have seats. This node *refuses* a peer that exceeds the limit, and is *excluded*
//! by a peer that refuses it.

use std::{collections::BTreeMap, net::SocketAddr};

use tracing::warn;

use super::MeshTask;
use crate::{
    base::clock,
    cluster::{DiscoveredAddress, license_enforcer::ClusterFacts, link::ONE_TOO_MANY},
    id::NodeId,
    proto::Departure,
};

impl MeshTask {
    /// Enforces the licensed node limit on the current members. Must be called several times a second.
    ///
    /// Refuses the nodes that exceed the limit, announces this node's licence state if it has changed, and redials the
    /// peers that have excluded this node.
    pub(super) async fn handle_licenses(&mut self) {
        let Some(enforcer) = self.local.enforcer.clone() else { return };
        let cluster_facts = self.cluster_facts();
        let (refused, changed_announcement) = {
            let mut enforcer = enforcer.lock();
            for (node, _) in self.peers.iter() {
                enforcer.await_node(node);
            }
            let has_left = |node| self.departed_nodes.contains_key(&node);
            enforcer.stop_awaiting(|node| self.announcements.contains_key(&node) || has_left(node));
            (enforcer.handle_members(&cluster_facts, has_left), enforcer.poll_announcement())
        };
        for node in refused {
            self.refuse(node).await;
        }
        if let Some(license_announcement) = changed_announcement {
            self.local.gossip.announce_licenses(&license_announcement).await;
        }
        enforcer.lock().publish();
        for addr in self.excluding_peers() {
            self.handle_discovered(DiscoveredAddress { node: None, addr, is_announced: false });
        }
    }

    /// Returns whether this node has cut `node` off for exceeding the node limit.
    pub(super) fn refuses(&self, node: NodeId) -> bool {
        self.local.enforcer.as_ref().is_some_and(|enforcer| enforcer.lock().refuses(node))
    }

    /// Returns whether the licensed node limit lets this node dial `addr` now. It does not if the node there is
    /// refused, or during the pause after it has excluded this node. If dialing is allowed and `node` is known, a
    /// starting node also begins to wait for that node's seat request.
    pub(super) fn may_dial(&self, node: Option<NodeId>, addr: SocketAddr) -> bool {
        let Some(enforcer) = &self.local.enforcer else { return true };
        let mut enforcer = enforcer.lock();
        if enforcer.refuses_at(addr) || enforcer.exclusions.is_paused(addr, clock::now()) {
            return false;
        }
        if let Some(node) = node {
            enforcer.await_node(node);
        }
        true
    }

    /// Returns whether a peer may still leave because it gets no seat, so that it does not count for `min_nodes`.
    pub(super) fn may_be_refused(&self, peer: NodeId) -> bool {
        let Some(enforcer) = &self.local.enforcer else { return false };
        !self.announcements.contains_key(&peer) || enforcer.lock().may_be_refused(peer)
    }

    /// Returns the addresses of the peers that have cut this node off.
    pub(super) fn excluding_peers(&self) -> Vec<SocketAddr> {
        let Some(enforcer) = &self.local.enforcer else { return Vec::new() };
        enforcer.lock().exclusions.peers(clock::now()).collect()
    }

    /// Collects the members and the progress of discovery for the licence enforcer. Members are the nodes that gossip
    /// believes to be alive, and linked peers that have not excluded this node, without those that have departed.
    fn cluster_facts(&self) -> ClusterFacts {
        let excluding_peers = self.excluding_peers();
        let mut members: BTreeMap<_, _> = self.peers.iter().collect();
        members.retain(|_, addr| !excluding_peers.contains(addr));
        members.extend(&self.live_members);
        members.retain(|node, _| !self.departed_nodes.contains_key(node));
        let state = |node| self.announcements.get(&node).map(|announcement| announcement.state);
        let join_status = self.local.hub.join_status();
        let is_searching = join_status.is_searching(clock::now());
        ClusterFacts {
            members: members.into_iter().map(|(node, addr)| (node, (addr, state(node)))).collect(),
            is_searching,
            lacks_discovered_peer: join_status.reachability().lacks_discovered_peer(),
        }
    }

    /// Closes the links to a node that exceeds the limit, and treats that node as dead.
    async fn refuse(&mut self, node: NodeId) {
        warn!(peer = %node.short(), "node limit exceeded; closed the links to the excess node");
        for connection in self.peers.connections(node) {
            connection.close(ONE_TOO_MANY.into(), b"one node too many");
        }
        self.handle_departure(node, Departure::Died).await;
    }
}
