//! The part of the mesh's task that publishes the member list and its changes.

use std::{collections::BTreeMap, net::SocketAddr};

use tracing::{info, warn};

use super::MeshTask;
use crate::{
    base::clock,
    hub::Links,
    id::NodeId,
    proto::{Departure, Member, MemberEvent, Roster},
};

impl MeshTask {
    /// Publishes the member list: the nodes that gossip believes to be alive, and linked nodes that gossip
    /// has not heard of yet.
    ///
    /// If the list has changed, also logs and broadcasts an event for each change.
    pub(super) fn publish_roster(&mut self) {
        let live_members = self.live_members.iter().map(|(&node, &addr)| (node, addr));
        // A busy node's gossip may be late. As long as its link lasts, it is a member all the same.
        let excluding_peers = self.excluding_peers();
        let is_member = |(node, addr): &(NodeId, SocketAddr)| {
            !self.departed_nodes.contains_key(node) && !excluding_peers.contains(addr)
        };
        let linked = self.peers.iter().filter(is_member);
        let nodes: BTreeMap<_, _> = linked.chain(live_members).collect();
        self.report_links(nodes.clone());
        let members = nodes.into_iter().map(|(node, addr)| self.describe(node, addr));
        let this = self.describe(self.local.hub.id(), self.local.addr);
        let roster = Roster::new(this, members.collect::<Vec<_>>());
        if *self.roster_sender.borrow() == roster {
            return;
        }
        let events = MemberEvent::between(&self.roster_sender.borrow(), &roster, |member| {
            self.departed_nodes.get(&member.id).map_or(Departure::Died, |&(_, departure)| departure)
        });
        for event in &events {
            self.log_event(event, roster.members().len());
        }
        self.roster_sender.send_replace(roster);
        for event in events {
            let _ = self.member_events.send(event); // There may be no receiver.
        }
    }

    /// Passes the state of the links to the join status, which tracks whether this node has found its cluster: which
    /// other `members` are linked, how many of those may be refused a seat, and which addresses are silent for a known
    /// reason, such as a node that has left.
    fn report_links(&self, mut members: BTreeMap<NodeId, SocketAddr>) {
        members.remove(&self.local.hub.id());
        let is_linked = |node: &NodeId| self.peers.has_accepted(*node);
        let count = members.keys().filter(|node| is_linked(node)).count();
        // The addresses from which the linked peers have answered.
        let answered = self.peers.answered().filter(|(_, node)| is_linked(node)).collect();
        let without_seat =
            members.keys().filter(|node| is_linked(node) && self.may_be_refused(**node)).count();
        let explained =
            self.local.enforcer.as_ref().map(|enforcer| enforcer.lock().explained_silences());
        let explained = explained.unwrap_or_default();
        let left = self.departed_nodes.iter().filter(|(_, (_, how))| *how == Departure::Left);
        let left = left.map(|(&node, _)| node).collect();
        let vacated = self.vacated.clone(); // The addresses whose nodes have all left.
        let links = Links { count, without_seat, members, answered, explained, left, vacated };
        self.local.hub.join_status().handle_links(links, clock::now());
    }

    /// Logs what has happened to a peer, and how many members there are now.
    fn log_event(&self, event: &MemberEvent, members: usize) {
        let join_status = self.local.hub.join_status();
        // A member that was lost with the backplane (the broker between the nodes) may return with it: no warning yet.
        let may_return =
            |node| join_status.reachability().awaits_after_backplane(node, clock::now());
        match event {
            MemberEvent::Draining(member) if member.this => {} // The drain logs that itself.
            MemberEvent::Died(member) if may_return(member.id) => {
                info!("Members [{members}]: {event}")
            }
            // A node that is replaced has died too, and was restarted before its peers noticed.
            MemberEvent::Died(_) | MemberEvent::Replaced(_) => {
                warn!("Members [{members}]: {event}")
            }
            _ => info!("Members [{members}]: {event}"),
        }
    }

    fn describe(&self, node: NodeId, addr: SocketAddr) -> Member {
        Member::new(node, addr, self.announcements.get(&node).cloned())
    }
}
