//! Enforces the licensed node limit. The warden exchanges claims with the other nodes, and decides whether
//! this one may serve clients. The rule itself is in [`Licensing`].

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant, SystemTime},
};

use tokio::sync::watch;
use tracing::{info, warn};

use crate::{
    base::clock,
    id::NodeId,
    license::{Grant, License, Licenses, NotInForce, Terms},
    proto::licensing::{Licensing, Papers, Standing},
};

/// A node's permission to serve clients.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Permit {
    /// The decision has not been made yet.
    Pending,
    /// The node may serve clients.
    Granted,
    /// The node may not serve clients, or may no longer do so.
    Denied(Denied),
}

/// Why a node may not serve clients.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Denied {
    /// How many nodes may be active.
    pub(crate) max: u32,
    /// How many nodes were active before this one.
    pub(crate) active: u32,
    /// If a licence would have allowed this node to serve clients, why that licence is not in force.
    pub(crate) reason: Option<NotInForce>,
}

/// A node's permit and licence, now and after every change.
#[derive(Clone, Debug)]
pub(crate) struct Licensed {
    /// The node's permission to serve clients.
    pub(crate) permits: watch::Receiver<Permit>,
    /// The licence in force.
    pub(crate) license: watch::Receiver<Option<License>>,
}

/// How often the node warns of a licence that ends or has ended.
const WARN_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

/// The most nodes whose claims a starting node waits for at a time.
const MAX_EXPECTED: usize = 256;

/// How long a starting node waits for a node without a beacon or a link. That node may have left just then.
const EXPECTED_FOR: Duration = Duration::from_secs(4);

/// Enforces the licensed node limit on one node.
#[derive(Debug)]
pub(super) struct Warden {
    rule: Licensing,
    licenses: Licenses,
    permit: watch::Sender<Permit>,
    license: watch::Sender<Option<License>>,
    /// The last warning about the licence, and when it was logged.
    warned: Option<(String, Instant)>,
    /// The licence claims and tokens that nodes with a node limit currently announce.
    heard: BTreeMap<NodeId, Papers>,
    /// The nodes that gossip has not told this one about while it starts, and when each was last seen.
    expected: BTreeMap<NodeId, Instant>,
    /// The last licence claim and token of each current member, kept even if gossip briefly loses the member.
    told: BTreeMap<NodeId, Papers>,
    /// The current or last addresses of the nodes that matter to the limit.
    addrs: BTreeMap<NodeId, SocketAddr>,
    /// The excess nodes that should have left by now, with their last addresses. They get no links.
    refused: BTreeMap<NodeId, Option<SocketAddr>>,
    /// The licence claim and token that this node has announced.
    presented: Option<Papers>,
}

impl Warden {
    /// Returns the warden of node `own` of `cluster`, which starts now.
    pub(super) fn new(own: NodeId, terms: Terms, cluster: &str) -> Self {
        let now = clock::now();
        let wall = clock::calendar();
        let waits = terms.waits;
        let licenses = Licenses::new(terms, cluster.to_owned(), wall);
        let since = wall.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let started = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let rule = Licensing::new(own, licenses.allowance(wall), waits, started, now);
        Self {
            rule,
            permit: watch::Sender::new(Permit::Pending),
            license: watch::Sender::new(licenses.in_force(wall).cloned()),
            licenses,
            warned: None,
            heard: BTreeMap::new(),
            expected: BTreeMap::new(),
            told: BTreeMap::new(),
            addrs: BTreeMap::new(),
            refused: BTreeMap::new(),
            presented: None,
        }
    }

    /// Returns watch receivers for the node's permit and licence.
    pub(super) fn licensed(&self) -> Licensed {
        Licensed { permits: self.permit.subscribe(), license: self.license.subscribe() }
    }

    pub(super) fn refuses(&self, node: NodeId) -> bool {
        self.refused.contains_key(&node)
    }

    pub(super) fn refuses_at(&self, addr: SocketAddr) -> bool {
        self.refused.values().any(|&at| at == Some(addr))
    }

    /// Notes a node that is there, so that this one does not start before it has heard that node's claim.
    pub(super) fn expect(&mut self, node: NodeId) {
        if *self.permit.borrow() == Permit::Pending && self.expected.len() < MAX_EXPECTED {
            self.expected.insert(node, clock::now());
        }
    }

    /// Stops waiting for the nodes that gossip has told about, or that are gone.
    pub(super) fn stop_expecting(&mut self, is_over: impl Fn(NodeId) -> bool) {
        let now = clock::now();
        self.expected.retain(|&node, seen| !is_over(node) && now < *seen + EXPECTED_FOR);
        self.rule.set_expecting(!self.expected.is_empty());
    }

    /// Updates what the live members announce about licences.
    pub(super) fn hear(&mut self, papers: BTreeMap<NodeId, Papers>) {
        self.told.extend(papers.clone()); // Gossip may lose a member again before the next step.
        self.heard = papers;
    }

    /// Applies the node limit to the current members, `there`. For any other node, `has_left` returns whether
    /// it is certainly gone. Returns the newly refused nodes.
    pub(super) fn handle_members(
        &mut self,
        there: &BTreeMap<NodeId, SocketAddr>,
        has_left: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let now = clock::now();
        let wall = clock::calendar();
        self.told.extend(self.heard.iter().map(|(&node, papers)| (node, papers.clone())));
        self.told.retain(|node, _| there.contains_key(node));
        let told = &self.told;
        self.addrs.extend(there.iter().filter(|(node, _)| told.contains_key(node)));
        let addrs = &self.addrs;
        // A node is gone for good if another one has its address.
        let is_replaced = |node: NodeId| {
            let at = addrs.get(&node);
            there.iter().any(|(&other, addr)| other != node && Some(addr) == at)
        };
        let is_gone = |node| has_left(node) || is_replaced(node);
        let tokens = told.values().filter_map(|papers| papers.token.clone()).collect();
        self.licenses.handle_shown(&tokens, wall);
        let claims = told.iter().map(|(&node, papers)| (node, papers.claim.clone())).collect();
        self.rule.handle_members(&claims, is_gone, now);
        self.rule.set_allowance(self.licenses.allowance(wall));
        self.rule.handle_timeout(now);
        self.publish(wall);
        self.warn(now, wall);
        let refused = self.rule.refused(now).into_iter();
        let refused = refused.map(|node| (node, self.addrs.get(&node).copied())).collect();
        let before = std::mem::replace(&mut self.refused, refused);
        self.addrs.retain(|&node, _| there.contains_key(&node) || self.rule.knows(node));
        self.refused.keys().filter(|node| !before.contains_key(node)).copied().collect()
    }

    /// Returns what this node has to announce, if that has changed.
    pub(super) fn poll_papers(&mut self) -> Option<Papers> {
        let papers = Papers::new(self.rule.claim().clone(), self.licenses.token(clock::calendar()));
        let is_news = self.presented.as_ref() != Some(&papers);
        is_news.then(|| self.presented.insert(papers).clone())
    }

    /// Updates the permit and the licence that others watch.
    fn publish(&self, wall: SystemTime) {
        let permit = self.decide(wall);
        if *self.permit.borrow() != permit {
            self.log(&permit, wall);
            self.permit.send_replace(permit);
        }
        let in_force = self.licenses.in_force(wall);
        if self.license.borrow().as_ref() != in_force {
            self.license.send_replace(in_force.cloned());
        }
    }

    fn decide(&self, wall: SystemTime) -> Permit {
        let allowance = self.licenses.allowance(wall);
        match self.rule.standing() {
            Standing::Active => Permit::Granted,
            Standing::Refused { active } => Permit::Denied(Denied {
                max: allowance.joining.get(),
                active,
                reason: self.licenses.not_in_force(wall),
            }),
            Standing::Exceeded { active } => {
                Permit::Denied(Denied { max: allowance.staying.get(), active, reason: None })
            }
            _ => Permit::Pending,
        }
    }

    fn log(&self, permit: &Permit, wall: SystemTime) {
        if *permit == Permit::Granted && !self.expected.is_empty() {
            let nodes: Vec<_> = self.expected.keys().map(|node| node.short().to_string()).collect();
            warn!(
                "waited in vain for the nodes {}; check that they can reach the cluster port of this node",
                nodes.join(", ")
            );
        }
        let license = self.licenses.in_force(wall).map(License::grant);
        match (permit, license) {
            (Permit::Granted, Some(Grant { max_nodes, customer, .. })) => {
                info!("licence state: active ({max_nodes} nodes, {customer})");
            }
            (Permit::Granted, None) => info!("licence state: active without a licence"),
            (Permit::Pending, _) => info!("licence state: waiting for a free node slot"),
            (Permit::Denied(Denied { max, active, .. }), _) => {
                info!("licence state: refused ({active} nodes are active, {max} may be)");
            }
        }
    }

    fn warn(&mut self, now: Instant, wall: SystemTime) {
        let Some(concern) = self.licenses.concern(wall) else { return };
        let is_old =
            |(before, at): &(String, Instant)| *before == concern && now < *at + WARN_EVERY;
        if !self.warned.as_ref().is_some_and(is_old) {
            warn!("{concern}");
            self.warned = Some((concern, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many whole seconds a node starts that sees another one for `seen_for` seconds, and hears
    /// of it after `heard_after` seconds.
    async fn seconds_to_start(seen_for: u64, heard_after: u64) -> u64 {
        let unlicensed = 1.try_into().ok();
        let terms = Terms { license: None, vendors: Vec::new(), unlicensed, waits: false };
        let mut warden = Warden::new(NodeId::from_bits(1), terms, "chat");
        for second in 0..60 {
            if second < seen_for {
                warden.expect(NodeId::from_bits(2));
            }
            warden.stop_expecting(|_| second >= heard_after);
            warden.handle_members(&BTreeMap::new(), |_| false);
            if *warden.permit.borrow() == Permit::Granted {
                return second;
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        panic!("the node does not start");
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_a_node_only_while_that_is_seen_and_unheard() {
        assert_eq!(seconds_to_start(0, 99).await, 2, "alone");
        assert_eq!(seconds_to_start(99, 7).await, 8, "slow gossip");
        assert_eq!(seconds_to_start(1, 99).await, 5, "the other node has left");
        assert_eq!(seconds_to_start(99, 99).await, 16, "the other node never answers");
    }
}
