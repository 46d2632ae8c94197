//! Decides which of several nodes at one address is the member.
//!
//! Gossip can report a node that has died, and do so only after its successor has linked.

use std::net::SocketAddr;

use crate::{
    id::NodeId,
    proto::{SmallMap, SmallSet},
};

/// What speaks for a node being the one at its address. The strongest is first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Evidence {
    /// It is this node, or it has a link.
    Linked,
    /// It is on the member list already.
    Listed,
    /// Only gossip names it.
    Gossiped,
}

/// Returns the linked nodes, and for each other address the node with the strongest evidence.
pub(super) fn occupants(
    nodes: SmallMap<NodeId, SocketAddr>,
    evidence: impl Fn(NodeId) -> Evidence,
) -> Vec<(NodeId, SocketAddr)> {
    let mut nodes: Vec<_> = nodes.into_iter().collect();
    nodes.sort_by_key(|&(node, _)| evidence(node));
    let mut taken = SmallSet::default();
    nodes.retain(|&(node, addr)| taken.insert(addr) || evidence(node) == Evidence::Linked);
    nodes
}

#[cfg(test)]
mod tests {
    use super::{Evidence::*, *};

    /// Returns the indexes of the occupants among nodes with these ports and this evidence.
    fn chosen(nodes: &[(u16, Evidence)]) -> Vec<u64> {
        let addrs = nodes.iter().map(|&(port, _)| SocketAddr::from(([127, 0, 0, 1], port)));
        let all = (0..).map(NodeId::from_bits).zip(addrs).collect();
        let evidence = |node: NodeId| nodes[usize::try_from(node.to_bits()).unwrap()].1;
        occupants(all, evidence).into_iter().map(|(node, _)| node.to_bits()).collect()
    }

    #[test]
    fn gossip_adds_no_second_member_at_an_address() {
        assert_eq!(chosen(&[(1, Gossiped), (1, Linked)]), [1]);
        assert_eq!(chosen(&[(1, Gossiped), (1, Listed)]), [1]);
        assert_eq!(chosen(&[(1, Gossiped), (1, Gossiped), (2, Gossiped)]), [0, 2]);
    }

    #[test]
    fn a_linked_node_is_always_a_member() {
        assert_eq!(chosen(&[(1, Listed), (1, Linked), (1, Linked)]), [1, 2]);
    }
}
