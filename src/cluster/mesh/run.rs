//! The task that owns the links of a node. It dials peers, and decides which of them are dead.
//!
//! A peer is *linked* while this node has a connection to it. A node has *departed* if it is known to be gone: it has
//! left, has failed, or another node has its address.
//!
//! The *enforcer* decides which nodes have seats. This node *refuses* a peer that exceeds the limit, and is *excluded*
//! by a peer that refuses it.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quinn::{Connection, ConnectionError, Incoming};
use tokio::{
    sync::{broadcast, mpsc, oneshot, watch},
    time::sleep_until,
};
use tracing::{Span, debug, info, info_span, warn};

use super::{
    MAX_WAITING,
    connect::{dial, establish},
    dead_connections::{Suspect, SuspectConnections},
    dials::Dials,
    occupants::{Evidence, occupants},
    peers::{Established, PeerAction, Peers},
};
use crate::{
    base::clock,
    cluster::{
        DiscoveredAddress,
        endpoint::HandshakeDecision,
        gossip::Announcements,
        lanes,
        license_enforcer::ClusterFacts,
        link::{self, GreetedConnection, LocalNode, ONE_TOO_MANY},
    },
    hub::{Incident, Links},
    id::NodeId,
    proto::{Act, Announcement, Core, Departure, Member, MemberEvent, Roster, SmallMap},
};

/// How long the node with the higher id waits for the other one to dial.
const YIELD_TO_LOWER: Duration = Duration::from_millis(300);

/// How long a superseded connection stays open for frames in flight.
const LINGER: Duration = Duration::from_secs(5);

/// How often the node dials members without a link, as far as their backoff allows.
const REDIAL_EVERY: Duration = Duration::from_millis(200);

/// How often the node checks which departed nodes to forget, while all members have a link.
const TIDY_EVERY: Duration = Duration::from_secs(1);

/// How long the node remembers that another one is gone for certain: longer than gossip takes to notice.
const DEPARTED_FOR: Duration = Duration::from_secs(60);

/// The code with which the spare one of two connections is closed.
const DUPLICATE: u32 = 0x11;

/// The code with which a connection is closed if the peer advertises the address of another node.
const ELSEWHERE: u32 = 0x24;

/// The close code for silent connections to a node that gossip has given up.
const SILENT: u32 = 0x26;

/// An event of a connection.
enum MeshEvent {
    /// A connection has closed. `gone` is how the peer departed, if the close reason shows that.
    Closed {
        peer: NodeId,
        stable_id: usize,
        gone: Option<Departure>,
        has_timed_out: bool,
    },
    Dialed {
        addr: SocketAddr,
        succeeded: bool,
    },
    Greeted(Box<GreetedConnection>),
    /// The peer uses the link. Until then, it may reject this node.
    Accepted(NodeId),
    HandshakeEnded,
}

/// Runs the mesh, which keeps this node connected to its peers, until the node ends. Handles connection events, gossip,
/// incoming handshakes and discovered addresses. A periodic tick redials peers and enforces the licence.
pub(super) async fn run(
    local: Arc<LocalNode>,
    mut discovered_addresses: mpsc::Receiver<DiscoveredAddress>,
    gossip_out: mpsc::Receiver<(SocketAddr, Bytes)>,
    roster_sender: watch::Sender<Roster>,
    member_events: broadcast::Sender<MemberEvent>,
) {
    let tasks = local.hub.tasks().clone();
    let endpoint = local.endpoint.clone();
    let mut live_members = local.gossip.members();
    let mut announcements = local.gossip.announcements();
    let (events, mut event_receiver) = mpsc::channel(MAX_WAITING);
    let mut mesh = MeshTask {
        local,
        events,
        gossip_out,
        roster_sender,
        member_events,
        announcements: SmallMap::new(),
        peers: Peers::default(),
        dials: Dials::default(),
        suspects: SuspectConnections::default(),
        live_members: SmallMap::new(),
        departed_nodes: SmallMap::new(),
        vacated: SmallMap::new(),
        active_connection_ids: SmallMap::new(),
        pending_handshakes: 0,
    };
    let mut last_tick_at = None;
    loop {
        let is_idle = mesh.is_idle();
        let has_work = !is_idle || !mesh.departed_nodes.is_empty();
        let pause = if is_idle { TIDY_EVERY } else { REDIAL_EVERY };
        let next_tick = last_tick_at.map_or_else(clock::now, |last_tick_at| last_tick_at + pause);
        tokio::select! {
            biased;
            // A connection that is still being greeted would otherwise end as if this node had died.
            () = tasks.cancelled() => return endpoint.close(link::LEFT.into(), b"left"),
            Some(event) = event_receiver.recv() => mesh.handle_event(event).await,
            Ok(()) = announcements.changed() => {
                let announcements = announcements.borrow_and_update().clone();
                mesh.handle_announcements(announcements);
            }
            Ok(()) = live_members.changed() => {
                let members = live_members.borrow_and_update().clone();
                mesh.handle_members(members).await;
            }
            Some((to, message)) = mesh.gossip_out.recv() => mesh.handle_gossip(to, message),
            incoming = endpoint.accept() => match incoming {
                Some(incoming) => mesh.handle_incoming(incoming),
                None => return, // The endpoint has failed, and the node with it.
            },
            Some(discovered) = discovered_addresses.recv() => mesh.handle_discovered(discovered),
            () = sleep_until(next_tick.into()), if has_work => {
                last_tick_at = Some(clock::now());
                mesh.handle_tick();
                mesh.handle_licenses().await;
            }
        }
    }
}

struct MeshTask {
    local: Arc<LocalNode>,
    events: mpsc::Sender<MeshEvent>,
    /// The messages of gossip that wait to be sent.
    gossip_out: mpsc::Receiver<(SocketAddr, Bytes)>,
    /// The members that the application sees.
    roster_sender: watch::Sender<Roster>,
    member_events: broadcast::Sender<MemberEvent>,
    /// The announcement of each member.
    announcements: SmallMap<NodeId, Arc<Announcement>>,
    peers: Peers<Connection>,
    dials: Dials,
    suspects: SuspectConnections,
    /// The members that gossip believes to be alive.
    live_members: SmallMap<NodeId, SocketAddr>,
    /// The nodes that are certainly gone, each with the time and the manner of its departure.
    departed_nodes: SmallMap<NodeId, (Instant, Departure)>,
    /// The addresses whose nodes have left, as far as gossip remembers.
    vacated: SmallMap<SocketAddr, NodeId>,
    /// The connection to send on, for each peer.
    active_connection_ids: SmallMap<NodeId, watch::Sender<usize>>,
    pending_handshakes: usize,
}

impl MeshTask {
    /// Updates the peers, the dials and the member list after an event of a connection.
    async fn handle_event(&mut self, event: MeshEvent) {
        match event {
            MeshEvent::Closed { peer, stable_id, gone, has_timed_out } => {
                if let Some(departure) = gone {
                    self.handle_departure(peer, departure).await;
                }
                let next = self.peers.remove(peer, stable_id);
                self.apply_peer_action(peer, next).await;
                if has_timed_out && !self.peers.has(peer) {
                    self.local.gossip.handle_link_timeout(peer);
                }
                self.publish_roster();
            }
            MeshEvent::Dialed { addr, succeeded } => self.dials.end(addr, succeeded, clock::now()),
            MeshEvent::Accepted(peer) => {
                self.peers.note_accepted(peer);
                self.publish_roster();
            }
            MeshEvent::HandshakeEnded => self.pending_handshakes -= 1,
            MeshEvent::Greeted(greeted) => self.handle_greeted(*greeted).await,
        }
    }

    /// Starts to serve a connection on which both nodes have said hello.
    ///
    /// Closes it instead if the peer exceeds the licensed node limit or claims an address that is taken. Otherwise
    /// spawns the task that runs the link, schedules the close of redundant connections that this node opened, and
    /// introduces the peer to gossip.
    async fn handle_greeted(&mut self, greeted: GreetedConnection) {
        let peer = greeted.hello.node;
        let addr = greeted.hello.addr;
        let own = self.local.hub.id();
        let initiator = if greeted.dialed { own } else { peer };
        let connection = greeted.connection.clone();
        if self.refuses(peer) {
            connection.close(ONE_TOO_MANY.into(), b"one node too many");
            return;
        }
        let established = Established {
            connection: connection.clone(),
            stable_id: connection.stable_id(),
            initiator,
            have: greeted.hello.have.clone(),
        };
        if !self.try_register_address(addr, peer, &connection).await {
            return;
        }
        let next = self.peers.add(peer, addr, established, own);
        self.peers.record_remote_address(peer, connection.remote_address());
        let active_connection_ids =
            self.active_connection_ids.get_or_insert_with(peer, || watch::channel(0).0);
        let local = Arc::clone(&self.local);
        let events = self.events.clone();
        let active_id = active_connection_ids.subscribe();
        let span = info_span!(parent: Span::current(), "link", peer = %peer.short());
        let stable_id = connection.stable_id();
        self.apply_peer_action(peer, next).await; // Before anything is read: the core drops frames of a peer without a link.
        self.local.tasks.spawn(span, async move {
            let (accept, accepted) = oneshot::channel();
            let reporting = async {
                if accepted.await.is_ok() {
                    let _ = events.send(MeshEvent::Accepted(peer)).await; // The mesh may be gone.
                }
            };
            let (gone, ()) =
                tokio::join!(link::run(Arc::clone(&local), greeted, active_id, accept), reporting);
            if link::is_closed_with(&connection, ELSEWHERE) {
                local.hub.join_status().handle_address_taken(clock::now());
                local.hub.warnings().note(Incident::SameAddress, "this node", local.address.name());
            }
            local.note_exclusion(&connection, addr);
            let has_timed_out = connection.close_reason() == Some(ConnectionError::TimedOut);
            let closed = MeshEvent::Closed { peer, stable_id, gone, has_timed_out };
            let _ = events.send(closed).await; // The mesh may be gone.
        });
        for spare in self.peers.spare(peer).iter().filter(|spare| spare.initiator == own) {
            self.close_later(spare.connection.clone());
        }
        self.local.gossip.meet(addr);
        self.publish_roster();
    }

    /// Carries out a change of the connection on which this node sends to `peer`, and informs the core and the link
    /// tasks. If no connection is left and gossip has lost the peer too, reports the peer as dead.
    async fn apply_peer_action(&mut self, peer: NodeId, next: PeerAction) {
        match next {
            PeerAction::KeepConnection => {}
            PeerAction::SendOn(stable_id) => {
                let active = self.peers.active(peer).expect("a linked peer has a connection");
                let have = active.have.clone();
                if let Some(active_connection_ids) = self.active_connection_ids.get(&peer) {
                    active_connection_ids.send_replace(stable_id);
                }
                // Notify the core last, so that the old connection takes none of the frames that it resends.
                let connection = active.connection.clone();
                self.with_core(|core, now| core.handle_link_up(peer, have, now)).await;
                self.local.peer_requests.set_link(peer, Some(connection));
                debug!(peer = %peer.short(), stable_id, "link up");
            }
            PeerAction::Unlinked => {
                self.active_connection_ids.remove(&peer);
                self.local.peer_requests.set_link(peer, None);
                let is_dead = !self.live_members.contains_key(&peer);
                let updating = self.with_core(|core, now| {
                    core.handle_link_down(peer);
                    if is_dead {
                        core.handle_dead(peer, now);
                    }
                });
                updating.await;
                debug!(peer = %peer.short(), "link down");
            }
        }
    }

    /// Updates what members announce about themselves.
    ///
    /// A member that has announced that it leaves counts as gone once its link is gone.
    fn handle_announcements(&mut self, announcements: Announcements) {
        let now = clock::now();
        for node in announcements.left {
            self.departed_nodes.get_or_insert(node, (now, Departure::Left));
        }
        self.vacated = announcements.vacated;
        // A member that gossip has lost for a moment is still shown, and so is this node while it leaves.
        let previous = std::mem::replace(&mut self.announcements, announcements.by_member);
        for (node, announcement) in previous {
            let is_own = node == self.local.hub.id();
            if is_own || self.live_members.contains_key(&node) || self.peers.has(node) {
                self.announcements.get_or_insert(node, announcement);
            }
        }
        if let Some(enforcer) = &self.local.enforcer {
            enforcer.lock().handle_announcements(announcements.licenses);
        }
        self.publish_roster();
    }

    /// Updates the members that gossip believes to be alive.
    async fn handle_members(&mut self, mut members: SmallMap<NodeId, SocketAddr>) {
        let own = self.local.hub.id();
        let own_addr = self.local.address.name();
        // Any node that had this address before is gone, though the others may not have noticed.
        let former = members.iter().filter(|&(&node, &addr)| node != own && addr == own_addr);
        for node in former.map(|(&node, _)| node).collect::<Vec<_>>() {
            self.handle_departure(node, Departure::Replaced).await;
        }
        members.retain(|node, _| !self.departed_nodes.contains_key(node));
        let before = std::mem::replace(&mut self.live_members, members);
        // A node that still has a link counts as alive, and keeps its sessions until the link is gone too.
        // Gossip can lag, and two nodes that take the same sessions from each other would make it lag more.
        let is_gone =
            |node: &&NodeId| !self.live_members.contains_key(node) && !self.peers.has(**node);
        let gone: Vec<_> = before.keys().filter(is_gone).copied().collect();
        let live_members: Vec<_> =
            self.live_members.keys().copied().filter(|&node| node != own).collect();
        let updating = self.with_core(|core, now| {
            for node in live_members {
                core.handle_live(node, now);
            }
            for node in gone {
                core.handle_dead(node, now);
            }
        });
        updating.await;
        self.publish_roster();
        self.handle_tick();
    }

    /// Runs `act` on the core, and keeps sending gossip while the core's lock is busy.
    ///
    /// Under the same lock, also records in the core each node that has departed.
    async fn with_core(&mut self, act: impl FnOnce(&mut Core, Instant)) {
        let hub = Arc::clone(&self.local.hub);
        let departed_nodes = self.departed_nodes.clone();
        let mut updating = std::pin::pin!(hub.with_core_yielding(|core, now| {
            // First, so that a member that has left never counts as absent.
            for (&node, _) in departed_nodes.iter().filter(|(_, (_, how))| *how == Departure::Left)
            {
                core.mark_member_left(node, now);
            }
            act(core, now);
            for &node in departed_nodes.keys() {
                core.record_departure(node);
            }
        }));
        loop {
            tokio::select! {
                biased;
                Some((to, message)) = self.gossip_out.recv() => self.handle_gossip(to, message),
                () = &mut updating => return,
            }
        }
    }

    /// Removes a node that is certainly gone, without waiting for gossip to notice.
    async fn handle_departure(&mut self, node: NodeId, departure: Departure) {
        self.departed_nodes.get_or_insert_with(node, || (clock::now(), departure));
        self.live_members.remove(&node);
        self.with_core(|core, now| core.handle_dead(node, now)).await;
    }

    /// Checks that `node` may use the address `addr` that it advertises. If not, closes the connection and returns
    /// false.
    ///
    /// If the connection comes from `addr`, any previous node at that address is gone. Otherwise the address is
    /// unproven, so it is refused if this node or a linked peer has it.
    async fn try_register_address(
        &mut self,
        addr: SocketAddr,
        node: NodeId,
        connection: &Connection,
    ) -> bool {
        let from = connection.remote_address();
        let is_address_proven = from.port() == addr.port() && from.ip().to_canonical() == addr.ip();
        let live_members = self.live_members.iter().map(|(&node, &addr)| (node, addr));
        let others = live_members.chain(self.peers.iter()).filter(|&(other, _)| other != node);
        let before: Vec<_> = others.filter(|&(_, at)| at == addr).map(|(other, _)| other).collect();
        if is_address_proven {
            for other in before {
                self.handle_departure(other, Departure::Replaced).await;
            }
        } else if addr == self.local.address.name()
            || before.into_iter().any(|peer| self.peers.has(peer))
        {
            self.local.hub.warnings().note(Incident::SameAddress, from, addr);
            connection.close(ELSEWHERE.into(), b"another is there");
            return false;
        }
        true
    }

    /// Sends a message of gossip to the node at `to`.
    fn handle_gossip(&mut self, to: SocketAddr, message: Bytes) {
        match self.peers.at(to) {
            Some(active) => {
                let send = lanes::send_gossip(active.connection.clone(), message);
                self.local.tasks.spawn(Span::current(), send);
            }
            // Gossip repeats the message once there is a link.
            None => self.handle_discovered(DiscoveredAddress {
                node: None,
                addr: to,
                is_announced: false,
            }),
        }
    }

    /// Accepts an incoming handshake in a new task. If too many are under way, ignores it or asks for a retry.
    fn handle_incoming(&mut self, incoming: Incoming) {
        match HandshakeDecision::of(&incoming, self.pending_handshakes) {
            HandshakeDecision::Accept => {}
            HandshakeDecision::Ignore => {
                self.local.hub.warnings().note(
                    Incident::Handshakes,
                    incoming.remote_address(),
                    "ignored",
                );
                return incoming.ignore();
            }
            HandshakeDecision::Retry => {
                let _ = incoming.retry(); // It fails only if it was retried already.
                return;
            }
        }
        self.pending_handshakes += 1;
        let local = Arc::clone(&self.local);
        let events = self.events.clone();
        let accept = async move {
            let addr = incoming.remote_address();
            let dialed = false;
            let greeted = establish(&local, addr, incoming.into_future(), dialed).await;
            try_report_connection(greeted, &events).await;
            let _ = events.send(MeshEvent::HandshakeEnded).await; // The mesh may be gone.
        };
        self.local.tasks.spawn(Span::current(), accept);
    }

    /// Dials a discovered address, unless there is a link to its node already.
    fn handle_discovered(&mut self, discovered: DiscoveredAddress) {
        let is_linked = discovered.node.is_some_and(|node| self.peers.has(node))
            || !discovered.is_announced && self.peers.at(discovered.addr).is_some()
            || discovered.node.is_none() && self.peers.has_remote_address(discovered.addr);
        if !is_linked {
            self.dial(discovered);
        }
    }

    /// Dials an address, as far as its backoff allows.
    fn dial(&mut self, DiscoveredAddress { node, addr, is_announced }: DiscoveredAddress) {
        let own = self.local.hub.id();
        if node == Some(own) || addr == self.local.address.current() || !self.may_dial(node, addr) {
            return;
        }
        self.dials.sweep(clock::now());
        if is_announced {
            self.dials.handle_announced(addr, clock::now());
        }
        if !self.dials.try_begin(addr, clock::now()) {
            return;
        }
        let wait = match node {
            Some(node) if own > node => YIELD_TO_LOWER,
            _ => Duration::ZERO,
        };
        let local = Arc::clone(&self.local);
        let events = self.events.clone();
        let dial = async move {
            tokio::time::sleep(wait).await;
            let is_linked = |core: &mut Core, _| node.is_some_and(|node| core.is_linked(node));
            let is_linked = local.hub.with_core_yielding(is_linked).await;
            let succeeded =
                is_linked || try_report_connection(dial(&local, addr).await, &events).await;
            let _ = events.send(MeshEvent::Dialed { addr, succeeded }).await; // The mesh may be gone.
        };
        self.local.tasks.spawn(Span::current(), dial);
    }

    /// Returns whether there is nobody to dial or to suspect, and there is no licensed node limit to enforce.
    fn is_idle(&self) -> bool {
        let own = self.local.hub.id();
        self.local.enforcer.is_none()
            && self.local.hub.join_status().reachability().addresses_to_dial().is_empty()
            && self.live_members.keys().all(|&node| node == own || self.peers.has(node))
            && self.peers.iter().all(|(node, _)| !self.is_suspected(node))
    }

    /// Returns whether a peer's connections may be dead: gossip considers the peer dead, or the peer has dialed again.
    fn is_suspected(&self, node: NodeId) -> bool {
        !self.live_members.contains_key(&node) || !self.peers.spare(node).is_empty()
    }

    /// Closes the dead connections that QUIC has not ended.
    fn close_dead_connections(&mut self, now: Instant) {
        let (mut connections, mut suspects) = (SmallMap::new(), Vec::new());
        for (node, _) in self.peers.iter().filter(|&(node, _)| self.is_suspected(node)) {
            let is_given_up = !self.live_members.contains_key(&node);
            for connection in self.peers.connections(node) {
                let (stable_id, datagrams) =
                    (connection.stable_id(), connection.stats().udp_rx.datagrams);
                suspects.push(Suspect { node, stable_id, datagrams, is_given_up });
                connections.insert(stable_id, connection);
            }
        }
        let limit = self.local.endpoint_settings.lock().idle_timeout();
        for dead in self.suspects.observe(&suspects, limit, now) {
            connections[&dead].close(SILENT.into(), b"silent");
        }
    }

    /// Does the periodic work: closes silent connections, and forgets nodes that departed `DEPARTED_FOR` ago unless
    /// they are still refused. Then dials the members without a link, and the other known addresses that have not
    /// answered.
    fn handle_tick(&mut self) {
        let now = clock::now();
        self.close_dead_connections(now);
        let mut departed_nodes = std::mem::take(&mut self.departed_nodes);
        departed_nodes.retain(|&node, (since, _)| {
            self.refuses(node) || now.saturating_duration_since(*since) < DEPARTED_FOR
        });
        self.departed_nodes = departed_nodes;
        for (node, name) in self.live_members.clone() {
            self.handle_discovered(DiscoveredAddress {
                node: Some(node),
                addr: self.address_of(node, name),
                is_announced: false,
            });
        }
        let silent = self.local.hub.join_status().reachability().addresses_to_dial();
        for addr in silent {
            if !self.peers.has_remote_address(addr) {
                self.dial(DiscoveredAddress { node: None, addr, is_announced: false });
            }
        }
    }

    fn close_later(&self, connection: Connection) {
        let close = async move {
            tokio::time::sleep(LINGER).await;
            connection.close(DUPLICATE.into(), b"duplicate");
        };
        self.local.tasks.spawn(Span::current(), close);
    }

    /// Publishes the member list: the nodes that gossip believes to be alive, and linked nodes that gossip
    /// has not heard of yet. Of several nodes at one address, only its [`occupants`] count.
    ///
    /// If the list has changed, also logs and broadcasts an event for each change.
    fn publish_roster(&mut self) {
        let live_members = self.live_members.iter().map(|(&node, &addr)| (node, addr));
        // A busy node's gossip may be late. As long as its link lasts, it is a member all the same.
        let excluding_peers = self.excluding_peers();
        let is_member = |(node, addr): &(NodeId, SocketAddr)| {
            !self.departed_nodes.contains_key(node) && !excluding_peers.contains(addr)
        };
        let linked = self.peers.iter().filter(is_member);
        let nodes =
            linked.chain(live_members).map(|(node, name)| (node, self.address_of(node, name)));
        let nodes: SmallMap<_, _> = nodes.collect();
        self.report_links(nodes.clone());
        let nodes = occupants(nodes, |node| self.evidence_for(node));
        let members = nodes.into_iter().map(|(node, addr)| self.describe(node, addr));
        let this = self.describe(self.local.hub.id(), self.local.address.current());
        let roster = Roster::new(this, members.collect::<Vec<_>>());
        if *self.roster_sender.borrow() == roster {
            return;
        }
        let events = MemberEvent::between(&self.roster_sender.borrow(), &roster, |member| {
            self.departed_nodes.get(&member.id).map_or(Departure::Died, |&(_, departure)| departure)
        });
        for event in &events {
            self.log_event(event, roster.announced().members().len());
        }
        self.roster_sender.send_replace(roster);
        for event in events {
            let _ = self.member_events.send(event); // There may be no receiver.
        }
    }

    fn evidence_for(&self, node: NodeId) -> Evidence {
        if node == self.local.hub.id() || self.peers.has(node) {
            Evidence::Linked
        } else if self.roster_sender.borrow().get(node).is_some() {
            Evidence::Listed
        } else {
            Evidence::Gossiped
        }
    }

    /// Passes the state of the links to the join status, which tracks whether this node has found its cluster: which
    /// other `members` are linked, how many of those may be refused a seat, and which addresses are silent for a known
    /// reason, such as a node that has left.
    fn report_links(&self, mut members: SmallMap<NodeId, SocketAddr>) {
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

    /// Returns the address of the member that gossip calls `name`.
    fn address_of(&self, node: NodeId, name: SocketAddr) -> SocketAddr {
        self.announcements.get(&node).and_then(|announced| announced.moved_to).unwrap_or(name)
    }

    fn describe(&self, node: NodeId, addr: SocketAddr) -> Member {
        Member::new(node, addr, self.announcements.get(&node).cloned())
    }

    /// Enforces the licensed node limit on the current members. Must be called several times a second.
    ///
    /// Refuses the nodes that exceed the limit, announces this node's licence state if it has changed, and redials the
    /// peers that have excluded this node.
    async fn handle_licenses(&mut self) {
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
    fn refuses(&self, node: NodeId) -> bool {
        self.local.enforcer.as_ref().is_some_and(|enforcer| enforcer.lock().refuses(node))
    }

    /// Returns whether the licensed node limit lets this node dial `addr` now. It does not if the node there is
    /// refused, or during the pause after it has excluded this node. If dialing is allowed and `node` is known, a
    /// starting node also begins to wait for that node's seat request.
    fn may_dial(&self, node: Option<NodeId>, addr: SocketAddr) -> bool {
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
    fn may_be_refused(&self, peer: NodeId) -> bool {
        let Some(enforcer) = &self.local.enforcer else { return false };
        !self.announcements.contains_key(&peer) || enforcer.lock().may_be_refused(peer)
    }

    /// Returns the addresses of the peers that have cut this node off.
    fn excluding_peers(&self) -> Vec<SocketAddr> {
        let Some(enforcer) = &self.local.enforcer else { return Vec::new() };
        enforcer.lock().exclusions.peers(clock::now()).collect()
    }

    /// Collects the members and the progress of discovery for the licence enforcer. Members are the nodes that gossip
    /// believes to be alive, and linked peers that have not excluded this node, without those that have departed.
    fn cluster_facts(&self) -> ClusterFacts {
        let excluding_peers = self.excluding_peers();
        let mut members: SmallMap<_, _> = self.peers.iter().collect();
        members.retain(|_, addr| !excluding_peers.contains(addr));
        members.extend(self.live_members.clone());
        members.retain(|node, _| !self.departed_nodes.contains_key(node));
        let state = |node| self.announcements.get(&node).map(|announcement| announcement.state);
        let join_status = self.local.hub.join_status();
        let is_searching = join_status.is_searching(clock::now());
        ClusterFacts {
            members: members.into_iter().map(|(node, addr)| (node, (addr, state(node)))).collect(),
            is_searching,
            is_stopped: !self.local.hub.may(Act::TakeSeat),
            lacks_discovered_peer: join_status.reachability().silent_discovered_peers() > 0,
        }
    }

    /// Closes the links to a node that exceeds the limit, and treats that node as dead.
    async fn refuse(&mut self, node: NodeId) {
        warn!(peer = %node.short(), "node limit exceeded; closed the links to the excess node");
        for connection in self.peers.connections(node) {
            connection.close(ONE_TOO_MANY.into(), b"one node too many");
        }
        self.handle_departure(node, Departure::Died).await;
        self.with_core(|core, now| core.remove_refused_member(node, now)).await;
    }
}

/// Sends a new connection to the mesh's task. Returns false if there is no connection, or the task has ended.
async fn try_report_connection(
    greeted: Option<GreetedConnection>,
    events: &mpsc::Sender<MeshEvent>,
) -> bool {
    let Some(greeted) = greeted else { return false };
    events.send(MeshEvent::Greeted(Box::new(greeted))).await.is_ok() // It fails only if the mesh is gone.
}
