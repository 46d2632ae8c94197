//! Whether a node has joined the cluster that it is configured for. Until then it is not ready, so that a rollout with
//! a wrong password, secret or network stops before it has replaced the nodes that have the sessions.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use super::{Links, Reachability};
use crate::proto::wire::Refusal;

/// How long a node that has met nobody waits for answers, before it takes itself for the first one.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);

/// How long a failure to reach a node counts. Discovery tries again sooner than that.
const FAILURE_COUNTS_FOR: Duration = Duration::from_secs(15);

/// How long a node waits for a node that discovery names. An address may be that of a program that cannot start.
const DISCOVERED_PEER_WAIT: Duration = Duration::from_secs(60);

/// Fewer silent peers than this never outnumber a node.
const OUTNUMBERING_PEERS: usize = 2;

/// The progress of a node's search for its cluster. Once the node has joined, the search never begins again.
#[derive(Debug, Default)]
pub(crate) struct JoinStatus {
    search: Mutex<Option<Search>>,
    /// How many peers the node must have at one time. Zero once it has had them.
    wanted_peers: AtomicUsize,
    /// True if the peers that discovery names do not count as members.
    may_be_outnumbered: AtomicBool,
    reachability: Mutex<Reachability>,
    /// The database of the application, if it is known. A peer with another one is refused.
    database: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Search {
    /// Since when other nodes can answer. `None` while the backplane, or else discovery, has never worked.
    reachable_since: Option<Instant>,
    has_backplane: bool,
    /// When a peer last refused this node, and why.
    last_refusal: Option<(Instant, &'static str)>,
    /// When discovery last named another node.
    peer_discovered_at: Option<Instant>,
    /// True if this node is among its own seeds, so that it may begin a cluster while the others are down.
    is_seed: bool,
}

impl JoinStatus {
    /// Begins the search, for a node that is configured to find other nodes.
    pub(crate) fn begin(&self, has_backplane: bool) {
        *self.search.lock() = Some(Search {
            reachable_since: None,
            has_backplane,
            last_refusal: None,
            peer_discovered_at: None,
            is_seed: false,
        });
    }

    pub(crate) fn set_min_nodes(&self, nodes: usize, now: Instant) {
        self.wanted_peers.store(nodes.saturating_sub(1), Ordering::Relaxed);
        self.reachability().set_min_nodes(nodes, now);
    }

    /// Lets the node start however many peers discovery names: a minority may go on, or its store or a peer knows the
    /// members better.
    pub(crate) fn allow_minority(&self) {
        self.may_be_outnumbered.store(true, Ordering::Relaxed);
    }

    /// Notes that discovery has answered, with or without addresses.
    pub(crate) fn handle_looked_up(&self, now: Instant) {
        self.update(now, |search| {
            if !search.has_backplane {
                search.reachable_since.get_or_insert(now);
            }
        });
    }

    pub(crate) fn handle_backplane_works(&self, now: Instant) {
        self.update(now, |search| _ = search.reachable_since.get_or_insert(now));
        self.reachability().handle_backplane(true, now);
    }

    /// Notes that a handshake has failed.
    pub(crate) fn handle_refused(&self, now: Instant) {
        const WHY: &str = "the other nodes have another secret, cluster name or authority, or a certificate has expired";
        self.update(now, |search| search.last_refusal = Some((now, WHY)));
    }

    /// Notes that the node at `addr` belongs to this cluster, and is too old for a link.
    pub(crate) fn handle_outdated_peer(&self, addr: SocketAddr, now: Instant) {
        self.update(now, |search| search.last_refusal = Some((now, Refusal::OUTDATED)));
        self.reachability().handle_outdated(addr, now);
    }

    /// Notes that the node at `addr` has this cluster's name, and another database.
    pub(crate) fn handle_other_database(&self, addr: SocketAddr, now: Instant) {
        self.update(now, |search| search.last_refusal = Some((now, Refusal::OTHER_DATABASE)));
        self.reachability().handle_rejected(addr, now);
    }

    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn set_database(&self, identity: Option<String>) {
        *self.database.lock() = identity;
    }

    pub(crate) fn database(&self) -> Option<String> {
        self.database.lock().clone()
    }

    /// Notes that a peer knows another node at this node's address.
    pub(crate) fn handle_address_taken(&self, now: Instant) {
        const WHY: &str =
            "another node has this node's address: give each its own `EXOSPHERE_ADVERTISE`";
        self.update(now, |search| search.last_refusal = Some((now, WHY)));
    }

    /// Notes that discovery names another node.
    pub(crate) fn handle_named(&self, now: Instant) {
        self.update(now, |search| search.peer_discovered_at = Some(now));
    }

    /// Notes that this node is among its own seeds.
    pub(crate) fn handle_own_seed(&self, now: Instant) {
        self.update(now, |search| search.is_seed = true);
    }

    /// Records this node's current links to peers. A link ends the search, unless the node is outnumbered.
    ///
    /// Once enough peers are linked for `min_nodes`, `wanted_peers` becomes zero for good, so a later loss does not
    /// make the node unready. Peers that may still leave for lack of a licensed seat do not count.
    pub(crate) fn handle_links(&self, links: Links, now: Instant) {
        if links.count - links.without_seat >= self.wanted_peers.load(Ordering::Relaxed) {
            self.wanted_peers.store(0, Ordering::Relaxed);
        }
        self.reachability().handle_links(links, now);
        self.update(now, |_| ());
    }

    /// Returns whether the node has yet to meet its cluster, or as many nodes as that must have.
    pub(crate) fn is_searching(&self, now: Instant) -> bool {
        self.update(now, |_| ());
        let is_unmet = self.search.lock().is_some();
        is_unmet || self.reachability().linked() < self.wanted_peers.load(Ordering::Relaxed)
    }

    pub(crate) fn reachability(&self) -> MutexGuard<'_, Reachability> {
        self.reachability.lock()
    }

    /// Returns whether the cluster has never had the least size that the application has set.
    pub(crate) fn is_too_small(&self) -> bool {
        self.wanted_peers.load(Ordering::Relaxed) > 0
    }

    /// Returns why the node is not ready yet, if it is not.
    pub(crate) fn obstacle(&self, now: Instant) -> Option<&'static str> {
        const TOO_SMALL: &str =
            "the cluster has fewer nodes than `min_nodes` (EXOSPHERE_MIN_NODES) yet";
        self.update(now, |_| ());
        let is_outnumbered = self.is_outnumbered();
        let search = self.search.lock();
        let of_search = search.as_ref().and_then(|search| search.obstacle(is_outnumbered, now));
        of_search.or_else(|| self.is_too_small().then_some(TOO_SMALL))
    }

    /// Returns whether the node and its peers are too few to begin a cluster. It then writes no member record.
    pub(crate) fn awaits_majority(&self) -> bool {
        self.is_outnumbered() && self.search.lock().is_some()
    }

    /// Returns whether the node would see no majority, if the peers that discovery names were running.
    fn is_outnumbered(&self) -> bool {
        let reachability = self.reachability();
        let silent = reachability.silent_discovered_peers();
        !self.may_be_outnumbered.load(Ordering::Relaxed)
            && silent >= OUTNUMBERING_PEERS
            && silent > reachability.linked()
    }

    /// Ends the search if nothing keeps the node waiting. Otherwise applies `change` to it.
    fn update(&self, now: Instant, change: impl FnOnce(&mut Search)) {
        let is_outnumbered = self.is_outnumbered();
        let has_found = self.reachability().linked() > 0 && !is_outnumbered;
        let mut current = self.search.lock();
        current.take_if(|search| has_found || search.obstacle(is_outnumbered, now).is_none());
        if let Some(search) = &mut *current {
            change(search);
        }
    }
}

impl Search {
    /// Returns why this node must keep searching for its cluster, or `None` if it may start alone.
    ///
    /// `reachable_since` is when other nodes could first answer. `last_refusal` and `peer_discovered_at` are when a
    /// peer last refused this node, and when discovery last named another node. Each of these two counts only while it
    /// is recent. A node that is one of its own seeds waits for named nodes only if it `is_outnumbered`.
    fn obstacle(&self, is_outnumbered: bool, now: Instant) -> Option<&'static str> {
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now < at + FAILURE_COUNTS_FOR);
        match self.reachable_since {
            None if self.has_backplane => {
                Some("this node has never reached its backplane: see its log")
            }
            None => Some("no lookup of the other nodes has succeeded yet: see this node's log"),
            Some(_) if is_recent(self.last_refusal.map(|(at, _)| at)) => {
                self.last_refusal.map(|(_, why)| why)
            }
            Some(since) if now < since + ANSWERS_WITHIN => {
                Some("this node is looking for the other nodes")
            }
            Some(_) if is_outnumbered => Some(
                "too few of the nodes that discovery names have answered: start more, or set \
                EXOSPHERE_ALLOW_SPLIT_BRAIN=true",
            ),
            Some(since)
                if is_recent(self.peer_discovered_at)
                    && !self.is_seed
                    && now < since + DISCOVERED_PEER_WAIT =>
            {
                Some("discovery names other nodes, and none has answered")
            }
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    fn searching() -> (JoinStatus, Instant) {
        let (join_status, start) = (JoinStatus::default(), clock::now());
        join_status.begin(false);
        join_status.handle_looked_up(start);
        (join_status, start)
    }

    #[test]
    fn the_first_node_stays_ready_whatever_later_nodes_do() {
        let (join_status, start) = searching();
        assert!(join_status.obstacle(start).is_some());
        join_status.handle_refused(start + ANSWERS_WITHIN);
        assert_eq!(join_status.obstacle(start + ANSWERS_WITHIN), None);
    }

    #[test]
    fn a_node_waits_for_the_nodes_that_discovery_names_unless_it_is_a_seed() {
        let (join_status, start) = searching();
        join_status.handle_named(start);
        assert!(join_status.obstacle(start + ANSWERS_WITHIN).is_some());
        join_status.handle_own_seed(start);
        assert_eq!(join_status.obstacle(start + ANSWERS_WITHIN), None);
    }

    #[test]
    fn a_node_waits_without_limit_for_its_first_lookup_but_not_for_a_dead_address() {
        let (join_status, start) = (JoinStatus::default(), clock::now());
        join_status.begin(false);
        let late = start + 10 * DISCOVERED_PEER_WAIT;
        assert!(join_status.obstacle(late).is_some());
        join_status.handle_looked_up(late);
        for seconds in 0..60 {
            join_status.handle_named(late + Duration::from_secs(seconds));
            assert!(join_status.obstacle(late + Duration::from_secs(seconds)).is_some());
        }
        assert_eq!(join_status.obstacle(late + DISCOVERED_PEER_WAIT), None);
    }

    #[test]
    fn a_node_that_would_be_a_minority_waits_until_discovery_names_fewer_peers() {
        let peer = |port| vec![SocketAddr::from(([127, 0, 0, 1], port))];
        for may_be_outnumbered in [false, true] {
            let (join_status, start) = searching();
            if may_be_outnumbered {
                join_status.allow_minority();
            }
            join_status.handle_own_seed(start);
            join_status.reachability().handle_named(0, vec![peer(1), peer(2)], start);
            let late = start + 10 * DISCOVERED_PEER_WAIT;
            assert_eq!(join_status.obstacle(late).is_none(), may_be_outnumbered);
            join_status.reachability().handle_named(0, vec![peer(1)], late);
            assert_eq!(join_status.obstacle(late), None);
        }
    }

    #[test]
    fn a_refused_node_is_ready_once_it_meets_a_peer_or_the_others_are_gone() {
        for is_met in [false, true] {
            let (join_status, start) = searching();
            join_status.handle_own_seed(start);
            join_status.handle_refused(start);
            if is_met {
                join_status.handle_links(Links { count: 1, ..Links::default() }, start);
            }
            assert_eq!(join_status.obstacle(start + ANSWERS_WITHIN).is_none(), is_met);
            assert_eq!(join_status.obstacle(start + FAILURE_COUNTS_FOR), None);
        }
    }
}
