//! The addresses that a node should reach and does not: those that discovery names, and those that members advertise.
//! The mesh keeps dialing them, and the node warns until they answer.
//!
//! A link alone proves nothing about a member's address, because the member may have dialed from another one.
//!
//! The *mesh* opens the links. A *member* is a node that is known to belong to the cluster. A *named* peer is one that
//! discovery has returned. A *finding* is one fact in a warning. A *cause* is the known reason why an address does not
//! answer.

mod causes;
mod heard;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use self::{
    causes::{Cause, Causes},
    heard::Heard,
};
use crate::{
    id::NodeId,
    proto::{SmallMap, SmallSet, wire::Refusal},
};

/// How long a member or the backplane does not answer before the node warns.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The same for nodes that have never been there, and for their names. Nodes do not all start at the same moment.
const WARN_AFTER_START: Duration = Duration::from_secs(25);

/// The same for nodes that have answered before. They may restart, or name servers may still list them.
const WARN_AFTER_LOSS: Duration = Duration::from_secs(60);

/// How long after the end of a link the goodbye of its peer may arrive.
const GOODBYE_WITHIN: Duration = Duration::from_secs(2);

/// How many peers a warning names.
const MAX_LISTED: usize = 5;

/// What a node reaches, and what it misses.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The last answer of each source of discovery. A peer is a list of addresses, any of which will do.
    discovered: SmallMap<usize, Vec<Vec<SocketAddr>>>,
    /// The named addresses that lead to this node itself.
    own_addresses: SmallSet<SocketAddr>,
    links: Links,
    min_nodes: usize,
    /// The missing nodes and addresses, each with the time from which this node warns about it.
    missing: SmallMap<Missing, Instant>,
    causes: Causes,
    heard: Heard,
    /// When the node lost its last link. `None` while it has one, and before its first.
    alone_since: Option<Instant>,
    /// Since when the lookups of each source have failed.
    lookup_failing_since: SmallMap<usize, Instant>,
    backplane: Backplane,
    /// The members that were lost together with the backplane, and have not returned yet.
    lost_with_backplane: BTreeSet<NodeId>,
}

/// A snapshot of the mesh's links and members.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// How many peers have a link.
    pub(crate) count: usize,
    /// How many of those may still leave for want of a licensed seat.
    pub(crate) without_seat: usize,
    /// The other members, with the addresses that they advertise.
    pub(crate) members: SmallMap<NodeId, SocketAddr>,
    /// The addresses from which the linked peers have answered.
    pub(crate) answered: SmallMap<SocketAddr, NodeId>,
    /// The addresses whose silence has a known cause with a warning of its own, and until when.
    pub(crate) explained: SmallMap<SocketAddr, Instant>,
    /// The nodes that have said goodbye lately.
    pub(crate) left: BTreeSet<NodeId>,
    /// The addresses whose nodes have said goodbye, perhaps before this node started.
    pub(crate) vacated: SmallMap<SocketAddr, NodeId>,
}

/// What a failed lookup means. In many name servers, a node has a name only while it runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FailedLookup {
    First,
    /// The nodes may be about to start, or are known to be gone.
    Expected,
    Lasting,
}

/// The state of the backplane, and since when it holds.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Backplane {
    #[default]
    None,
    Away(Instant),
    Working(Instant),
}

impl Backplane {
    /// Returns whether the peers may be missing only because the backplane is away, or has just returned.
    fn explains_losses(self, now: Instant) -> bool {
        match self {
            Self::None => false,
            Self::Away(_) => true,
            Self::Working(since) => now < since + WARN_AFTER,
        }
    }
}

/// What an operator should do about a warning.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Advice {
    Address,
    Broker,
    License,
    NeverAnswered,
    Secret,
    Silent,
    Size,
    Unseen,
    Upgrade,
}

impl Advice {
    fn text(self) -> &'static str {
        match self {
            Self::Address => {
                "open its UDP port, or give it an address that all nodes reach, with \
                `EXOSPHERE_ADVERTISE` or `Builder::advertise`. A link also needs an MTU of at least \
                1228 bytes, or 1248 for IPv6"
            }
            Self::Broker => "check the broker, whose error is in this node's log",
            Self::License => "the licence has refused a node, so add seats, or lower `min_nodes`",
            Self::NeverAnswered => {
                "start that node, or remove it from the seeds or the name server. If it runs, \
                check that UDP passes between all nodes in both directions, with an MTU of at least \
                1228 bytes, or 1248 for IPv6"
            }
            Self::Secret => {
                "give all nodes the same secret, cluster name and authority, and renew expired certificates"
            }
            Self::Silent => {
                "see whether that node has crashed or hangs. If it runs, the network or the backplane \
                between the nodes has failed"
            }
            Self::Size => {
                "start more nodes, or lower `min_nodes` (EXOSPHERE_MIN_NODES). Until then, a node that \
                starts does not become ready"
            }
            Self::Unseen => {
                "start more nodes, or lower `min_nodes` (EXOSPHERE_MIN_NODES). If other nodes run, \
                check that they have the same secret, and that UDP multicast passes between them"
            }
            Self::Upgrade => Refusal::OUTDATED,
        }
    }
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Missing {
    /// Enough nodes for `min_nodes`.
    Nodes,
    Named(Vec<SocketAddr>),
    Advertised(NodeId, SocketAddr),
}

impl Reachability {
    /// The kinds of its warnings.
    pub(crate) const KINDS: [&str; 3] = ["alone", "peers", "address"];

    pub(crate) fn set_min_nodes(&mut self, nodes: usize, now: Instant) {
        self.min_nodes = nodes;
        self.update(WARN_AFTER_START, now);
    }

    /// Records a successful lookup: replaces the peers that the discovery source with the index `source` names. Each
    /// peer is a list of alternative addresses.
    pub(crate) fn handle_named(
        &mut self,
        source: usize,
        peers: Vec<Vec<SocketAddr>>,
        now: Instant,
    ) {
        self.discovered.insert(source, peers);
        self.lookup_failing_since.remove(&source);
        self.update(WARN_AFTER_START, now);
    }

    /// Records a failed lookup of a discovery source, and classifies the failure.
    ///
    /// A repeated failure is `Expected` for `WARN_AFTER_START`, because the nodes may still be starting. It also is if
    /// each peer that the source last named has a known reason not to answer. Otherwise it is `Lasting`.
    pub(crate) fn handle_lookup_failed(&mut self, source: usize, now: Instant) -> FailedLookup {
        let Some(&since) = self.lookup_failing_since.get(&source) else {
            self.lookup_failing_since.insert(source, now);
            return FailedLookup::First;
        };
        let peers = self.discovered.get(&source).filter(|peers| !peers.is_empty());
        let is_gone = |peer: &Vec<_>| self.causes.of_any_address(peer).is_some();
        if now < since + WARN_AFTER_START || peers.is_some_and(|peers| peers.iter().all(is_gone)) {
            FailedLookup::Expected
        } else {
            FailedLookup::Lasting
        }
    }

    /// Notes that the handshake with the node at `addr` has failed.
    pub(crate) fn handle_rejected(&mut self, addr: SocketAddr, now: Instant) {
        // Anybody can fail a handshake, and must not displace the causes that matter.
        if self.discovered.values().flatten().any(|peer| peer.contains(&addr)) {
            self.causes.note(addr, Cause::Rejected, now);
        }
    }

    /// Notes that the node at `addr` is too old for a link.
    pub(crate) fn handle_outdated(&mut self, addr: SocketAddr, now: Instant) {
        self.causes.note(addr, Cause::Outdated, now);
    }

    /// Records a beacon of `node`, which should answer at `addr`. Returns for how long it has been heard without a link.
    pub(crate) fn handle_beacon(
        &mut self,
        node: NodeId,
        addr: SocketAddr,
        now: Instant,
    ) -> Duration {
        if self.observed_address(node).is_some() {
            return Duration::ZERO;
        }
        self.heard.handle_beacon(node, addr, now)
    }

    /// Notes that a node sends no further beacons.
    pub(crate) fn handle_bye(&mut self, node: NodeId) {
        self.heard.forget(node);
    }

    /// Records whether the backplane works, and the time if that has changed.
    pub(crate) fn handle_backplane(&mut self, works: bool, now: Instant) {
        match (self.backplane, works) {
            (Backplane::Working(_), true) | (Backplane::Away(_), false) => {}
            (_, true) => self.backplane = Backplane::Working(now),
            (_, false) => self.backplane = Backplane::Away(now),
        }
    }

    /// Returns whether a member that seems dead may return with the backplane. If it then does not,
    /// [`take_not_returned`](Self::take_not_returned) names it.
    pub(crate) fn awaits_after_backplane(&mut self, node: NodeId, now: Instant) -> bool {
        let may_return = self.backplane.explains_losses(now);
        if may_return {
            self.lost_with_backplane.insert(node);
        }
        may_return
    }

    /// Takes the members that were lost with the backplane, once the backplane no longer explains their absence.
    pub(crate) fn take_not_returned(&mut self, now: Instant) -> BTreeSet<NodeId> {
        if self.backplane.explains_losses(now) {
            BTreeSet::new()
        } else {
            std::mem::take(&mut self.lost_with_backplane)
        }
    }

    /// Notes that this node has dialed itself at `addr`.
    pub(crate) fn handle_own(&mut self, addr: SocketAddr, now: Instant) {
        self.own_addresses.insert(addr);
        self.update(WARN_AFTER_START, now);
    }

    /// Replaces the snapshot of the links, and updates which nodes are missing and why.
    pub(crate) fn handle_links(&mut self, links: Links, now: Instant) {
        self.causes.handle_links(&self.links, &links, now);
        for &node in links.answered.values() {
            self.heard.forget(node);
        }
        self.lost_with_backplane
            .retain(|node| !links.members.contains_key(node) && !links.left.contains(node));
        if links.count > 0 {
            self.alone_since = None;
        } else if self.links.count > 0 {
            self.alone_since = Some(now);
        }
        self.links = links;
        self.update(WARN_AFTER_LOSS, now);
    }

    /// Returns the addresses to dial: those of discovered peers that do not answer, and the advertised address of each
    /// peer that is linked only through another address. The mesh itself dials the members that have no link.
    pub(crate) fn addresses_to_dial(&self) -> Vec<SocketAddr> {
        let addrs = self.missing.keys().flat_map(|missing| match missing {
            Missing::Named(addrs) => addrs.as_slice(),
            Missing::Advertised(node, addr) if self.observed_address(*node).is_some() => {
                std::slice::from_ref(addr)
            }
            _ => &[],
        });
        addrs.copied().collect()
    }

    /// Returns whether the last node at `addr` was too old for a link.
    pub(crate) fn is_outdated(&self, addr: SocketAddr) -> bool {
        self.causes.get(addr) == Some(Cause::Outdated)
    }

    /// Returns how many peers have a link.
    pub(crate) fn linked(&self) -> usize {
        self.links.count
    }

    /// Returns how many of the peers that discovery names do not answer.
    pub(crate) fn silent_discovered_peers(&self) -> usize {
        self.missing.keys().filter(|missing| matches!(missing, Missing::Named(_))).count()
    }

    /// Returns whether a further lookup may find a node that is missing.
    pub(crate) fn lacks_nodes(&self) -> bool {
        self.missing.keys().any(|missing| !matches!(missing, Missing::Advertised(..)))
    }

    /// Returns the kind and the text of each current warning. `is_cut_off` is true if all peers have gone silent.
    ///
    /// The kinds are `alone` (no or too few peers), `peers` (a discovered peer does not answer, but others do), and
    /// `address` (a member, or a node whose beacons arrive, does not answer at its address). While the backplane is away or has just
    /// returned, missing peers cause no warning.
    pub(crate) fn warnings(&self, is_cut_off: bool, now: Instant) -> Vec<(&'static str, String)> {
        let [mut alone, mut peers, mut address] = [const { Vec::new() }; 3];
        match self.backplane {
            Backplane::Away(since) if now >= since + WARN_AFTER => {
                alone.push(("the backplane does not answer".to_owned(), Advice::Broker));
            }
            _ if self.backplane.explains_losses(now) => return Vec::new(),
            _ => {
                if is_cut_off {
                    alone.extend(self.silent_peer_findings(now));
                }
                for (missing, _) in self.missing.iter().filter(|(_, from)| **from <= now) {
                    let findings = match missing {
                        Missing::Named(_) if self.links.count > 0 => &mut peers,
                        Missing::Named(_) | Missing::Nodes => &mut alone,
                        Missing::Advertised(..) => &mut address,
                    };
                    findings.extend(self.explain(missing, now));
                }
                address.extend(self.heard_node_findings(now));
            }
        }
        let current = Self::KINDS.into_iter().zip([alone, peers, address]);
        let current = current.filter(|(_, findings)| !findings.is_empty());
        current.map(|(kind, findings)| (kind, self.warning_text(kind, findings))).collect()
    }

    /// Joins the first findings and their advice into the text of one warning.
    fn warning_text(&self, kind: &str, findings: Vec<(String, Advice)>) -> String {
        let (mut facts, advice): (Vec<_>, SmallSet<_>) =
            findings.into_iter().take(MAX_LISTED).unzip();
        if kind == "alone" && self.links.count == 0 {
            facts.insert(0, "this node is alone".to_owned());
        }
        let advice: Vec<_> = advice.into_iter().map(Advice::text).collect();
        format!("{}: {}", facts.join("; "), advice.join("; "))
    }

    /// Returns a finding and advice for each peer that went silent at most `WARN_AFTER` before this node lost its last
    /// link, or later.
    ///
    /// Returns nothing for `GOODBYE_WITHIN` after that loss, because a peer's goodbye may still arrive and show that it
    /// left on purpose. Also returns nothing if the licence explains the loss.
    fn silent_peer_findings(&self, now: Instant) -> Vec<(String, Advice)> {
        let Some(alone_since) = self.alone_since.filter(|since| now >= *since + GOODBYE_WITHIN)
        else {
            return Vec::new();
        };
        if self.has_license_cause(now) {
            return Vec::new();
        }
        let silent = self.causes.silent().into_iter();
        let recent = silent.filter(|(_, (_, since))| *since + WARN_AFTER >= alone_since);
        let finding = |(node, (addr, _)): (NodeId, _)| {
            (format!("node {} at {addr} has gone silent", node.short()), Advice::Silent)
        };
        recent.map(finding).collect()
    }

    /// Returns a finding and advice for each node that is heard, and does not become a member.
    fn heard_node_findings(&self, now: Instant) -> impl Iterator<Item = (String, Advice)> {
        let strangers = self.heard.lasting(WARN_AFTER, now).filter(move |(node, _)| {
            !self.links.members.contains_key(node) && !self.has_license_cause(now)
        });
        strangers.map(|(node, addr)| {
            let fact =
                format!("node {} sends beacons, and does not answer at {addr}", node.short());
            (fact, if self.is_outdated(addr) { Advice::Upgrade } else { Advice::Address })
        })
    }

    /// Returns the finding and the advice for something missing. `None` if it needs no warning, or has one of its own.
    fn explain(&self, missing: &Missing, now: Instant) -> Option<(String, Advice)> {
        let is_explained =
            |addr: &SocketAddr| self.links.explained.get(addr).is_some_and(|until| now < *until);
        match missing {
            Missing::Nodes => {
                let nodes = self.links.count + 1;
                let fact = format!("the cluster has {nodes} of at least {} nodes", self.min_nodes);
                Some((fact, self.advice_on_size(now)))
            }
            Missing::Named(addrs) if addrs.iter().any(is_explained) => None,
            Missing::Named(addrs) => {
                let advice = match self.causes.of_any_address(addrs) {
                    Some(Cause::Left) => return None,
                    Some(Cause::Silent(_)) => Advice::Silent,
                    Some(Cause::Rejected) => Advice::Secret,
                    Some(Cause::Outdated) => Advice::Upgrade,
                    // A node with another secret would refuse the handshake.
                    None => Advice::NeverAnswered,
                };
                Some((format!("the named peer {} does not answer", addrs[0]), advice))
            }
            Missing::Advertised(_, addr) if is_explained(addr) => None,
            Missing::Advertised(node, addr) => {
                let advice = match self.causes.get(*addr) {
                    Some(Cause::Outdated) => Advice::Upgrade,
                    Some(Cause::Silent(silent)) if silent == *node => Advice::Silent,
                    _ if self.backplane != Backplane::None => Advice::Silent,
                    _ => Advice::Address,
                };
                let seen = self.observed_address(*node).map(|at| format!(" (it sends from {at})"));
                let (node, seen) = (node.short(), seen.unwrap_or_default());
                Some((
                    format!("node {node} advertises {addr}, and does not answer there{seen}"),
                    advice,
                ))
            }
        }
    }

    /// Chooses the advice for a cluster that has fewer nodes than `min_nodes`.
    fn advice_on_size(&self, now: Instant) -> Advice {
        // Beacons are encrypted, so only a node that depends on them cannot see a node with another secret.
        let has_only_beacons = self.discovered.is_empty()
            && self.lookup_failing_since.is_empty()
            && self.backplane == Backplane::None;
        if self.has_license_cause(now) {
            Advice::License
        } else if has_only_beacons && self.links.count == 0 && self.alone_since.is_none() {
            Advice::Unseen
        } else {
            Advice::Size
        }
    }

    fn has_license_cause(&self, now: Instant) -> bool {
        self.links.explained.values().any(|until| now < *until)
    }

    fn observed_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.links.answered.iter().find(|(_, peer)| **peer == node).map(|(addr, _)| *addr)
    }

    /// Recomputes what is missing. A newly missing node causes a warning after `warn_after`, and an advertised address
    /// after [`WARN_AFTER`].
    fn update(&mut self, warn_after: Duration, now: Instant) {
        let Self { discovered, own_addresses, links, min_nodes, missing, .. } = self;
        own_addresses.retain(|addr| discovered.values().flatten().any(|peer| peer.contains(addr)));
        let before = std::mem::take(missing);
        let mut add = |what, warn_after| {
            let from = before.get(&what).copied().unwrap_or(now + warn_after);
            missing.insert(what, from);
        };
        if links.count + 1 < *min_nodes {
            add(Missing::Nodes, warn_after);
        }
        let answers = |addr| own_addresses.contains(addr) || links.answered.contains_key(addr);
        for peer in discovered.values().flatten().filter(|peer| !peer.iter().any(answers)) {
            add(Missing::Named(peer.clone()), warn_after);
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

    fn kinds(reachability: &Reachability, now: Instant) -> Vec<&'static str> {
        reachability.warnings(false, now).into_iter().map(|(kind, _)| kind).collect()
    }

    #[test]
    fn a_named_peer_is_missing_until_one_of_its_addresses_answers() {
        let (mut reachability, start) = (Reachability::default(), clock::now());
        let late = start + WARN_AFTER_START;
        reachability.handle_named(0, vec![vec![at(1), at(2)], vec![at(3)]], start);
        assert!(kinds(&reachability, start).is_empty());
        assert_eq!(kinds(&reachability, late), ["alone"]);
        reachability.handle_links(one_link(2, 2), late);
        assert_eq!(
            (kinds(&reachability, late), reachability.addresses_to_dial()),
            (vec!["peers"], vec![at(3)])
        );
        reachability.handle_own(at(3), late);
        assert!(!reachability.lacks_nodes());

        reachability.handle_links(Links::default(), late);
        assert_eq!(reachability.addresses_to_dial(), [at(1), at(2)]);
        assert!(kinds(&reachability, late + WARN_AFTER).is_empty(), "it may restart");
        assert_eq!(kinds(&reachability, late + WARN_AFTER_LOSS), ["alone"]);
    }

    /// Returns a node whose only seed was linked, and is gone since `now`.
    fn after_loss(has_left: bool, now: Instant) -> Reachability {
        let mut reachability = Reachability::default();
        reachability.handle_named(0, vec![vec![at(1)]], now);
        reachability.handle_links(one_link(1, 1), now);
        reachability.handle_links(Links::default(), now);
        let left = has_left.then_some(NodeId::from_bits(1)).into_iter().collect();
        reachability.handle_links(Links { left, ..Links::default() }, now);
        reachability
    }

    #[test]
    fn a_peer_that_has_left_is_dialed_without_a_warning_although_its_name_is_gone() {
        let start = clock::now();
        let (mut reachability, late) = (after_loss(true, start), start + 10 * WARN_AFTER_LOSS);
        assert_eq!(
            (kinds(&reachability, late), reachability.addresses_to_dial()),
            (vec![], vec![at(1)])
        );
        for (source, at_last) in [(0, FailedLookup::Expected), (1, FailedLookup::Lasting)] {
            let failures = [start, start + WARN_AFTER, late]
                .map(|now| reachability.handle_lookup_failed(source, now));
            assert_eq!(failures, [FailedLookup::First, FailedLookup::Expected, at_last]);
        }
    }

    #[test]
    fn the_advice_fits_the_known_cause() {
        let start = clock::now();
        let late = start + WARN_AFTER_LOSS;
        let mut reachability = after_loss(false, start);
        let text = reachability.warnings(true, start + GOODBYE_WITHIN).remove(0).1;
        assert!(
            text.contains("crashed") && !text.contains("secret") && !text.contains("UDP"),
            "{text}"
        );
        reachability.handle_rejected(at(1), start);
        assert!(reachability.warnings(false, late)[0].1.contains("secret"));
        reachability.handle_outdated(at(1), start);
        for second in 0..=WARN_AFTER_LOSS.as_secs() {
            let now = start + Duration::from_secs(second);
            reachability.handle_beacon(NodeId::from_bits(9), at(1), now);
        }
        let warnings = reachability.warnings(false, late);
        assert!(warnings.iter().any(|(_, text)| text.contains("beacons")), "{warnings:?}");
        assert!(warnings.iter().all(|(_, text)| text.contains("0.2.2")), "{warnings:?}");

        let mut reachability = Reachability::default();
        reachability.set_min_nodes(2, start);
        assert!(reachability.warnings(false, late)[0].1.contains("multicast"));
        reachability.handle_named(0, Vec::new(), start);
        assert!(reachability.warnings(false, late)[0].1.ends_with(Advice::Size.text()));
    }

    #[test]
    fn peers_have_time_to_return_with_the_backplane() {
        let (start, node) = (clock::now(), NodeId::from_bits(1));
        let mut reachability = after_loss(false, start);
        reachability.handle_backplane(false, start);
        assert!(reachability.awaits_after_backplane(node, start));
        assert_eq!(reachability.warnings(true, start + WARN_AFTER / 2), []);
        let back = start + WARN_AFTER;
        assert!(reachability.warnings(true, back)[0].1.ends_with(Advice::Broker.text()));
        reachability.handle_backplane(true, back);
        assert!(
            reachability.warnings(true, back).is_empty()
                && reachability.take_not_returned(back).is_empty()
        );
        assert_eq!(reachability.take_not_returned(back + WARN_AFTER), [node].into());
    }

    #[test]
    fn a_link_from_another_address_does_not_prove_the_advertised_one() {
        let (mut reachability, start) = (Reachability::default(), clock::now());
        reachability.handle_links(one_link(1, 2), start);
        assert_eq!(reachability.addresses_to_dial(), [at(1)]);
        assert!(
            reachability.warnings(false, start + WARN_AFTER)[0]
                .1
                .contains("sends from 127.0.0.1:2")
        );
        reachability.handle_links(one_link(1, 1), start);
        assert!(kinds(&reachability, start + WARN_AFTER).is_empty());
    }
}
