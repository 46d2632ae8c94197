//! The addresses that a node should reach and does not: those that discovery names, and those that members advertise.
//! The mesh keeps dialing them, and the node warns until they answer.
//!
//! A link alone proves nothing about a member's address, because the member may have dialed from another one.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::id::NodeId;

/// How long something is missing before the node warns. Nodes do not all start at the same moment.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The same for a named peer that has answered before. It may restart, or name servers may still list it.
const WARN_AFTER_LOSS: Duration = Duration::from_secs(60);

/// How many peers a warning names.
const MAX_LISTED: usize = 5;

/// What a node reaches, and what it misses.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    /// The last answer of each source of discovery. A peer is a list of addresses, any of which will do.
    named: BTreeMap<usize, Vec<Vec<SocketAddr>>>,
    /// The named addresses that lead to this node itself.
    own: BTreeSet<SocketAddr>,
    links: Links,
    min_nodes: usize,
    /// Each with the time from which the node warns.
    missing: BTreeMap<Missing, Instant>,
}

/// What the mesh knows at one moment.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// How many peers have a link.
    pub(crate) count: usize,
    /// How many of those may still leave for want of a licensed seat.
    pub(crate) may_go: usize,
    /// The other members, with the addresses that they advertise.
    pub(crate) members: BTreeMap<NodeId, SocketAddr>,
    /// The addresses from which the linked peers have answered.
    pub(crate) answered: BTreeMap<SocketAddr, NodeId>,
    /// The addresses whose silence has a known cause with a warning of its own, and until when.
    pub(crate) explained: BTreeMap<SocketAddr, Instant>,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Missing {
    /// Enough nodes for `min_nodes`.
    Nodes,
    Named(Vec<SocketAddr>),
    Advertised(NodeId, SocketAddr),
}

impl Reach {
    /// The kinds of its warnings.
    pub(crate) const KINDS: [&str; 3] = ["alone", "peers", "address"];

    pub(crate) fn set_min_nodes(&mut self, nodes: usize, now: Instant) {
        self.min_nodes = nodes;
        self.update(WARN_AFTER, now);
    }

    /// Replaces the peers that a source of discovery names.
    pub(crate) fn handle_named(
        &mut self,
        source: usize,
        peers: Vec<Vec<SocketAddr>>,
        now: Instant,
    ) {
        self.named.insert(source, peers);
        self.update(WARN_AFTER, now);
    }

    /// Notes that this node has dialed itself at `addr`.
    pub(crate) fn handle_own(&mut self, addr: SocketAddr, now: Instant) {
        self.own.insert(addr);
        self.update(WARN_AFTER, now);
    }

    pub(crate) fn handle_links(&mut self, links: Links, now: Instant) {
        self.links = links;
        self.update(WARN_AFTER_LOSS, now);
    }

    /// Returns the addresses to dial. The mesh itself dials the members that have no link.
    pub(crate) fn to_dial(&self) -> Vec<SocketAddr> {
        let addrs = self.missing.keys().flat_map(|missing| match missing {
            Missing::Named(addrs) => addrs.as_slice(),
            Missing::Advertised(node, addr) if self.seen_at(*node).is_some() => {
                std::slice::from_ref(addr)
            }
            _ => &[],
        });
        addrs.copied().collect()
    }

    /// Returns how many peers have a link.
    pub(crate) fn linked(&self) -> usize {
        self.links.count
    }

    /// Returns whether discovery names a peer that does not answer.
    pub(crate) fn lacks_named(&self) -> bool {
        self.missing.keys().any(|missing| matches!(missing, Missing::Named(_)))
    }

    /// Returns whether a further lookup may find a node that is missing.
    pub(crate) fn lacks_nodes(&self) -> bool {
        self.missing.keys().any(|missing| !matches!(missing, Missing::Advertised(..)))
    }

    /// Returns the kind and the text of each current warning. `is_cut_off` is true if all peers have gone silent.
    pub(crate) fn warnings(&self, is_cut_off: bool, now: Instant) -> Vec<(&'static str, String)> {
        const ABOUT_PEERS: &str = "check that the other nodes run with the same secret, and that UDP passes \
            between all nodes in both directions";
        const ABOUT_ADDRESSES: &str = "open its UDP port, or give it an address that all nodes reach, with \
            `EXOSPHERE_ADVERTISE` or `Builder::advertise`";
        let [mut alone, mut peers, mut address] = [const { Vec::new() }; 3];
        let is_explained =
            |addr: &SocketAddr| self.links.explained.get(addr).is_some_and(|until| now < *until);
        let is_cut_off = is_cut_off && !self.links.explained.keys().any(is_explained);
        for (missing, _) in self.missing.iter().filter(|(_, from)| **from <= now) {
            match missing {
                Missing::Named(addrs) if addrs.iter().any(is_explained) => {}
                Missing::Advertised(_, addr) if is_explained(addr) => {}
                Missing::Nodes => {
                    let nodes = self.links.count + 1;
                    alone.push(format!(
                        "the cluster has {nodes} of at least {} nodes",
                        self.min_nodes
                    ));
                }
                Missing::Named(addrs) => {
                    let kind = if self.links.count == 0 { &mut alone } else { &mut peers };
                    kind.push(format!("the named peer {} does not answer", addrs[0]));
                }
                Missing::Advertised(node, addr) => {
                    let seen = self.seen_at(*node).map(|at| format!(" (it sends from {at})"));
                    let (node, seen) = (node.short(), seen.unwrap_or_default());
                    address.push(format!(
                        "node {node} advertises {addr}, and does not answer there{seen}"
                    ));
                }
            }
        }
        if is_cut_off || self.links.count == 0 && !alone.is_empty() {
            alone.insert(0, "this node is alone".to_owned());
        }
        let all = [(alone, ABOUT_PEERS), (peers, ABOUT_PEERS), (address, ABOUT_ADDRESSES)];
        let current = Self::KINDS.into_iter().zip(all).filter_map(|(kind, (mut facts, remedy))| {
            facts.truncate(MAX_LISTED);
            (!facts.is_empty()).then(|| (kind, format!("{}: {remedy}", facts.join("; "))))
        });
        current.collect()
    }

    fn seen_at(&self, node: NodeId) -> Option<SocketAddr> {
        self.links.answered.iter().find(|(_, peer)| **peer == node).map(|(addr, _)| *addr)
    }

    /// Finds what is missing. A named peer that is missing from now on has `patience`.
    fn update(&mut self, patience: Duration, now: Instant) {
        let Self { named, own, links, min_nodes, missing } = self;
        own.retain(|addr| named.values().flatten().any(|peer| peer.contains(addr)));
        let before = std::mem::take(missing);
        let mut add = |what, patience| {
            let from = before.get(&what).copied().unwrap_or(now + patience);
            missing.insert(what, from);
        };
        if links.count + 1 < *min_nodes {
            add(Missing::Nodes, WARN_AFTER);
        }
        let answers = |addr| own.contains(addr) || links.answered.contains_key(addr);
        for peer in named.values().flatten().filter(|peer| !peer.iter().any(answers)) {
            add(Missing::Named(peer.clone()), patience);
        }
        for (&node, &addr) in links.members.iter().filter(|(_, addr)| !answers(addr)) {
            add(Missing::Advertised(node, addr), WARN_AFTER);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    fn at(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn one_link(advertised: u16, answered: u16) -> Links {
        let node = NodeId::from_bits(1);
        Links {
            count: 1,
            members: [(node, at(advertised))].into(),
            answered: [(at(answered), node)].into(),
            ..Links::default()
        }
    }

    fn kinds(reach: &Reach, now: Instant) -> Vec<&'static str> {
        reach.warnings(false, now).into_iter().map(|(kind, _)| kind).collect()
    }

    #[test]
    fn a_named_peer_is_missing_until_one_of_its_addresses_answers() {
        let (mut reach, start) = (Reach::default(), clock::now());
        let late = start + WARN_AFTER;
        reach.handle_named(0, vec![vec![at(1), at(2)], vec![at(3)]], start);
        assert!(kinds(&reach, start).is_empty());
        assert_eq!(kinds(&reach, late), ["alone"]);
        reach.handle_links(one_link(2, 2), late);
        assert_eq!((kinds(&reach, late), reach.to_dial()), (vec!["peers"], vec![at(3)]));
        reach.handle_own(at(3), late);
        assert!(!reach.lacks_nodes());

        reach.handle_links(Links::default(), late);
        assert_eq!(reach.to_dial(), [at(1), at(2)]);
        assert!(kinds(&reach, late + WARN_AFTER).is_empty(), "it may restart");
        assert_eq!(kinds(&reach, late + WARN_AFTER_LOSS), ["alone"]);
    }

    #[test]
    fn a_link_from_another_address_does_not_prove_the_advertised_one() {
        let (mut reach, start) = (Reach::default(), clock::now());
        reach.handle_links(one_link(1, 2), start);
        assert_eq!(reach.to_dial(), [at(1)]);
        assert!(reach.warnings(false, start + WARN_AFTER)[0].1.contains("sends from 127.0.0.1:2"));
        reach.handle_links(one_link(1, 1), start);
        assert!(kinds(&reach, start + WARN_AFTER).is_empty());
    }
}
