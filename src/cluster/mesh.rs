//! The links of a node: which peers it dials, which connection it sends on, and who is a member.
//!
//! One task owns all of this. Connections, dialers, gossip and discovery send it events. A peer may have two
//! connections for a while, when both nodes dialed each other. The node accepts frames from either, and sends
//! on the one that the lower node id opened. The node that opened the other one closes it after a moment.
//! Operations are numbered, so the change loses and repeats nothing.
//!
//! A *beacon* is a datagram by which a node announces itself nearby.

mod certificates;
mod connect;
mod dead_connections;
mod dials;
pub(super) mod hand_over;
mod occupants;
mod peers;
mod run;

use std::{
    error::Error,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::Endpoint;
use thiserror::Error;
use tokio::{
    net::UdpSocket,
    runtime::Handle,
    sync::{broadcast, mpsc, oneshot, watch},
    time,
};
use tokio_util::sync::DropGuard;
use tracing::{Span, debug, info, info_span};

use super::{
    Discovery, NodeKey, Security,
    address::{Address, Interfaces},
    backplane::{Backplane, BackplaneError, UnstartedBackplane},
    beacon,
    credentials::{
        identity::TlsIdentity,
        keys::Keys,
        security::{Credentials, SecurityError},
    },
    discovery::{DiscoveredAddress, DiscoveryHandle, Method},
    endpoint::{EndpointSettings, PORTS, first_free},
    gossip::{Gossip, GossipTraffic},
    license_enforcer::LicenseEnforcer,
    link,
    link::{FAILED, LEFT, LocalNode},
    network::{Network, OwnSocket},
    own_address::OwnAddress,
    peer_requests::PeerRequests,
    seeds,
    seeds::{FIRST_PORT, InvalidSeed, Seed, Source},
    thread::PeerRuntime,
};
use crate::{
    base::{Tasks, clock, logging, system::udp},
    hub::Hub,
    id::NodeId,
    license::LicenseSettings,
    proto::{Announcement, Core, InvalidAnnouncement, Member, MemberEvent, MemberState, Roster},
    report::LinkReport,
};

/// How long a starting node waits for its first peer.
const FIRST_PEER_TIMEOUT: Duration = Duration::from_millis(400);

/// The address that a node tries first by default.
const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), FIRST_PORT);

/// How many events of each kind may wait for the mesh.
const MAX_WAITING: usize = 256;

/// How many events of members may wait for one receiver. At the limit, it loses the oldest ones.
const MAX_WAITING_EVENTS: usize = 1024;

/// How long a peer may take to answer before its port is probed.
const ANSWERS_WITHIN: Duration = Duration::from_millis(10);

/// How long a probe waits for the peer's host to report that the port is closed.
const REFUSED_WITHIN: Duration = Duration::from_millis(50);

/// How peers reach a node, and how it finds them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MeshConfig {
    pub(crate) cluster: String,
    pub(crate) bind: Option<SocketAddr>,
    pub(crate) advertise: Option<SocketAddr>,
    /// The application's own socket, which is bound to `bind`.
    pub(crate) socket: Option<OwnSocket>,
    pub(crate) backplane: Option<Backplane>,
    pub(crate) discoveries: Vec<Discovery>,
    pub(crate) seeds: Vec<String>,
    /// True if the seeds alone replace the beacons of a node on loopback.
    pub(crate) seeds_only: bool,
    pub(crate) min_nodes: usize,
    pub(crate) keeps_min_nodes: bool,
    pub(crate) allows_split_brain: bool,
    pub(crate) forget_lost_after: Option<Duration>,
    pub(crate) security: Security,
    pub(crate) announcement: Announcement,
    pub(crate) licensing: LicenseSettings,
    /// The simulated network that replaces the system's, if there is one.
    pub(crate) network: Option<Arc<dyn Network>>,
    pub(crate) link_timeout: Option<Duration>,
}

impl MeshConfig {
    /// Returns the defaults for a node of `cluster`.
    pub(crate) fn new(cluster: String) -> Self {
        Self { cluster, ..Self::default() }
    }

    /// Returns whether the node looks for peers only on its own machine.
    pub(crate) fn is_local(&self) -> bool {
        let is_loopback = |Discovery(method): &Discovery| matches!(method, Method::Loopback);
        self.seeds.is_empty()
            && self.backplane.is_none()
            && self.discoveries.iter().all(is_loopback)
            && self.bind.is_none_or(|addr| addr.ip().is_loopback())
    }

    /// Returns how many nodes must meet before they found tables. `None` if no setting says that, and the node looks for
    /// peers beyond its machine.
    #[cfg(feature = "tables")]
    pub(crate) fn founders(&self) -> Option<usize> {
        let further_seeds = self.discoveries.iter().map(|Discovery(method)| match method {
            Method::Seeds(seeds) => seeds.len(),
            _ => 0,
        });
        let seeds = self.seeds.len() + further_seeds.sum::<usize>();
        let of_seeds = (seeds > 1).then_some(seeds / 2 + 1);
        let of_minimum = (self.min_nodes > 0).then_some(self.min_nodes);
        let stays_here = self.backplane.as_ref().is_none_or(Backplane::is_local)
            && self.bind.into_iter().chain(self.advertise).all(|addr| addr.ip().is_loopback());
        of_seeds.max(of_minimum).or_else(|| stays_here.then_some(1))
    }

    /// Returns the unspecified address that the node is bound to, if it chooses the one that it advertises.
    fn automatic_address(&self) -> Option<IpAddr> {
        let is_chosen = self.advertise.is_none() && self.network.is_none();
        self.bind.map(|addr| addr.ip()).filter(|ip| ip.is_unspecified() && is_chosen)
    }

    /// Returns the interfaces for beacons, and the sources of addresses to look up.
    fn discovery(&self) -> Result<(Vec<Interfaces>, Vec<Source>), MeshError> {
        let mut interfaces = Vec::new();
        let mut sources = Vec::new();
        for seed in &self.seeds {
            sources.push(Source::Seed(parse_seed(seed)?));
        }
        for Discovery(method) in &self.discoveries {
            match method {
                Method::Loopback => interfaces.push(Interfaces::Loopback),
                Method::Multicast(on) => interfaces.push(on.clone()),
                Method::Seeds(seeds) => {
                    for seed in seeds {
                        sources.push(Source::Seed(parse_seed(seed)?));
                    }
                }
                Method::Dns(name) => sources.push(Source::Dns(parse_seed(name)?)),
                Method::Own(own) => sources.push(Source::Own(Arc::clone(own))),
            }
        }
        Ok((interfaces, sources))
    }

    /// Returns the backplane of `node`, if it has one. Settings that only a socket can have are an error.
    fn unstarted_backplane(&self, node: NodeId) -> Result<Option<UnstartedBackplane>, MeshError> {
        let Some(backplane) = &self.backplane else { return Ok(None) };
        let settings = [
            ("socket", self.socket.is_some()),
            ("bind", self.bind.is_some()),
            ("advertise", self.advertise.is_some()),
            ("seed", !self.seeds.is_empty()),
            ("discover", !self.discoveries.is_empty()),
        ];
        if let Some((setting, _)) = settings.into_iter().find(|(_, is_set)| *is_set) {
            return Err(BackplaneError::Setting { setting }.into());
        }
        let backplane =
            UnstartedBackplane::new(backplane, node, &self.cluster, self.security.is_shared());
        Ok(Some(backplane?))
    }

    /// Returns the address at which peers reach the node. It is an error if other machines can reach the node
    /// and there is no shared secret.
    async fn address(&self, sources: &[Source]) -> Result<Address, MeshError> {
        let bound = self.bind.unwrap_or(LOCAL);
        let exposed =
            self.bind.into_iter().chain(self.advertise).find(|addr| !addr.ip().is_loopback());
        if let Some(addr) = exposed.filter(|_| !self.security.is_shared()) {
            return Err(MeshError::NoSecret { addr });
        }
        let seeds = sources.iter().filter_map(|source| match source {
            Source::Seed(seed) | Source::Dns(seed) => Some(seed.clone()),
            Source::Own(_) => None,
        });
        let seeds: Vec<_> = seeds.collect();
        let found = Address::find(bound.ip(), self.advertise, &seeds).await;
        found.ok_or_else(|| MeshError::Unspecified { addr: self.advertise.unwrap_or(bound) })
    }

    /// Opens the endpoint: on the backplane, on the application's socket, or on one of its own. Also returns the
    /// address at which peers reach it.
    fn open(
        &self,
        (identity, keys): (&TlsIdentity, &Keys),
        address: Address,
        backplane: Option<&UnstartedBackplane>,
        runtime: &PeerRuntime,
    ) -> Result<(EndpointSettings, Endpoint, SocketAddr), MeshError> {
        let network = backplane.map(UnstartedBackplane::network).or_else(|| self.network.clone());
        let mut endpoint_settings =
            EndpointSettings::new(identity, keys, network, self.link_timeout).map_err(transport)?;
        endpoint_settings.address = address;
        endpoint_settings.runtime = runtime.clone();
        endpoint_settings.socket = self.socket.clone();
        let bound = match self.bind {
            Some(addr) => endpoint_settings.bind(addr).map_err(|source| (addr, source)),
            None => {
                first_free(LOCAL.ip(), LOCAL.port(), PORTS, |addr| endpoint_settings.bind(addr))
            }
        };
        let endpoint = bound.map_err(|(addr, source)| MeshError::Bind { addr, source })?;
        let advertised = address.of(endpoint.local_addr().map_err(transport)?);
        Ok((endpoint_settings, endpoint, advertised))
    }

    /// Checks the `interfaces` on which beacons will announce `addr`, and returns them. Adds loopback for a local node
    /// without configured discovery. `has_beacon_keys` is true if the node has keys to encrypt beacons.
    ///
    /// Fails if beacons would leave the machine without a shared secret, or would announce a loopback address on all
    /// interfaces.
    fn check_beacons(
        &self,
        mut interfaces: Vec<Interfaces>,
        addr: SocketAddr,
        has_beacon_keys: bool,
    ) -> Result<Vec<Interfaces>, MeshError> {
        let leave_machine = interfaces.iter().any(|on| *on != Interfaces::Loopback);
        let is_local = addr.ip().is_loopback() && self.automatic_address().is_none();
        if leave_machine && !(has_beacon_keys && self.security.is_shared()) {
            return Err(MeshError::NoSeal);
        }
        if is_local && interfaces.contains(&Interfaces::All) {
            return Err(MeshError::Unreachable { addr });
        }
        if is_local && self.discoveries.is_empty() && !self.seeds_only {
            interfaces.push(Interfaces::Loopback);
        }
        Ok(interfaces)
    }

    /// Starts the thread for peer traffic. A simulation uses the caller's runtime instead.
    async fn runtime(&self, hub: &Arc<Hub>) -> Result<PeerRuntime, MeshError> {
        if self.network.is_some() || clock::is_paused() {
            return Ok(PeerRuntime::current());
        }
        PeerRuntime::start(Arc::clone(hub)).await.map_err(transport)
    }

    /// Loads the node's certificates and keys.
    async fn credentials(&self) -> Result<Credentials, MeshError> {
        if self.network.is_some() {
            // Load on this thread: a simulation's virtual clock would not wait for another thread.
            return Ok(self.security.load(&self.cluster)?);
        }
        let security = self.security.clone();
        let cluster = self.cluster.clone();
        // Reading files and stretching a passphrase both block, so use another thread.
        let loading =
            tokio::task::spawn_blocking(logging::guard_thread(move || security.load(&cluster)));
        Ok(loading.await.map_err(transport)??)
    }
}

/// Why a node has no links. Nothing was started.
#[derive(Debug, Error)]
pub(crate) enum MeshError {
    #[error(transparent)]
    Announcement(#[from] InvalidAnnouncement),
    #[error(transparent)]
    Backplane(#[from] BackplaneError),
    #[error("cannot listen for peers on {addr}")]
    Bind { addr: SocketAddr, source: io::Error },
    #[error("other machines can reach {addr}, and there is no shared secret")]
    NoSecret { addr: SocketAddr },
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error("invalid seed {seed:?}")]
    Seed { seed: String, source: InvalidSeed },
    #[error("multicast discovery needs a shared secret")]
    NoSeal,
    #[error("other machines cannot reach {addr}")]
    Unreachable { addr: SocketAddr },
    #[error("peers cannot dial {addr}")]
    Unspecified { addr: SocketAddr },
    #[error("the transport cannot be set up")]
    Transport(#[source] Box<dyn Error + Send + Sync>),
}

/// The links of a node.
pub(crate) struct Mesh {
    local: Arc<LocalNode>,
    announcement: Mutex<Announcement>,
    roster: watch::Receiver<Roster>,
    events: broadcast::Receiver<MemberEvent>,
    cookie_keys: Vec<[u8; 32]>,
    security: &'static str,
    /// Keeps the backplane running, if there is one.
    backplane: Mutex<Option<DropGuard>>,
}

impl Mesh {
    /// Binds the node's socket, and starts to look for its peers. The node's id is that of `key`.
    pub(crate) async fn start(
        config: MeshConfig,
        key: NodeKey,
        hub: Arc<Hub>,
    ) -> Result<Self, MeshError> {
        let id = hub.id();
        let security = config.security.name();
        let (interfaces, sources) = config.discovery()?;
        let backplane = config.unstarted_backplane(id)?;
        let address = config.address(&sources).await?;
        config.announcement.check()?;
        let Credentials { identity, shared: keys, own, files } = config.credentials().await?;
        let cookie_keys = keys.iter().map(Keys::cookies).collect();
        let runtime = config.runtime(&hub).await?;
        let (endpoint_settings, endpoint, addr) =
            config.open((&identity, &own), address, backplane.as_ref(), &runtime)?;
        let interfaces = config.check_beacons(interfaces, addr, !keys.is_empty())?;
        let address = Arc::new(OwnAddress::new(addr, config.automatic_address()));

        let tasks = hub.tasks().on(&runtime.handle);
        let (discoveries, discovered) = mpsc::channel(MAX_WAITING);
        let (outgoing, gossip_out) = mpsc::channel(MAX_WAITING);
        let licensing = config.licensing;
        let enforcer =
            licensing.limits().then(|| LicenseEnforcer::new(id, licensing, &config.cluster));
        let mut announcement = config.announcement;
        if enforcer.is_some() {
            announcement.state = MemberState::Joining;
        }
        let gossip =
            start_gossip((id, addr), &config.cluster, &announcement, outgoing, &tasks).await?;
        let discovery = discovery(&hub, &address, discoveries, &gossip, config.network);
        beacon::start(id, &keys, interfaces, &endpoint_settings.tap, &discovery);
        begin_search(&hub, !sources.is_empty(), backplane.is_some(), config.min_nodes);
        seeds::start(seeds::system, sources, &discovery);
        let backplane = Mutex::new(
            backplane.map(|backplane| backplane.start(discovery.clone(), &runtime.handle)),
        );
        let local = Arc::new(LocalNode {
            hub: Arc::clone(&hub),
            tasks: tasks.clone(),
            application: Handle::current(),
            endpoint,
            endpoint_settings: Mutex::new(endpoint_settings),
            cluster: config.cluster,
            key,
            address,
            moving: tokio::sync::Mutex::default(),
            protocol: announcement.protocol,
            gossip,
            peer_requests: PeerRequests::new(),
            #[cfg(feature = "tables")]
            table_streams: Default::default(),
            enforcer: enforcer.map(|enforcer| Arc::new(Mutex::new(enforcer))),
        });
        if let Some(files) = files {
            certificates::start_renewal(Arc::clone(&local), files);
        }
        if discovery.network.is_none() && config.backplane.is_none() {
            hub.tasks().spawn(Span::current(), probe_awaited_peers(Arc::clone(&local)));
        }
        let (roster_sender, mut roster) = watch::channel(first_roster(id, addr, &announcement));
        let (member_events, events) = broadcast::channel(MAX_WAITING_EVENTS);
        let running = run::run(local.clone(), discovered, gossip_out, roster_sender, member_events);
        tasks.spawn_essential("mesh", info_span!(parent: Span::current(), "mesh"), running);
        wait_for_a_peer(&mut roster).await;
        let announcement = Mutex::new(announcement);
        Ok(Self { local, announcement, roster, events, cookie_keys, security, backplane })
    }

    /// Returns the address at which peers reach this node.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.local.address.current()
    }

    #[cfg(feature = "tables")]
    pub(super) fn local(&self) -> &Arc<LocalNode> {
        &self.local
    }

    /// Returns the cluster's name.
    pub(crate) fn cluster(&self) -> &str {
        &self.local.cluster
    }

    /// Returns how nodes prove that they belong together, in one word.
    pub(crate) fn security(&self) -> &'static str {
        self.security
    }

    /// Returns the keys for the cookies of browsers, which are the same on every node. The first key encrypts,
    /// and any of them decrypts. There are none if the nodes have no secret.
    pub(crate) fn cookie_keys(&self) -> &[[u8; 32]] {
        &self.cookie_keys
    }

    /// Returns the live nodes, now and after every change.
    pub(crate) fn roster(&self) -> watch::Receiver<Roster> {
        self.roster.clone()
    }

    /// Returns what gossip knows of the nodes' announcements, now and after each change.
    pub(crate) fn announcements(&self) -> watch::Receiver<super::gossip::Announcements> {
        self.local.gossip.announcements()
    }

    /// Returns the events of members from now on.
    pub(crate) fn events(&self) -> broadcast::Receiver<MemberEvent> {
        self.events.resubscribe()
    }

    /// Returns the handle for requests to and from peers.
    pub(crate) fn peer_requests(&self) -> &PeerRequests {
        &self.local.peer_requests
    }

    /// Returns the state of the links to peers.
    pub(crate) fn links(&self) -> Vec<LinkReport> {
        let LocalNode { hub, peer_requests, .. } = &*self.local;
        peer_requests.links().iter().map(|(peer, link)| link::report(hub, *peer, link)).collect()
    }

    /// Returns the gossip traffic counters.
    #[cfg_attr(not(feature = "control"), allow(dead_code, reason = "only `control` reads it"))]
    pub(crate) fn gossip_traffic(&self) -> GossipTraffic {
        self.local.gossip.traffic()
    }

    /// Returns what this node announces about itself.
    pub(crate) fn announcement(&self) -> Announcement {
        self.announcement.lock().clone()
    }

    /// Returns the licence enforcer, if the node has a node limit.
    pub(crate) fn enforcer(&self) -> Option<&Mutex<LicenseEnforcer>> {
        self.local.enforcer.as_deref()
    }

    /// Changes what this node announces to all others.
    pub(crate) async fn announce(&self, change: impl FnOnce(&mut Announcement)) {
        change(&mut self.announcement.lock());
        loop {
            let announcement = self.announcement();
            self.local.gossip.announce(&announcement).await;
            // Another change may have overtaken this one.
            if announcement == self.announcement() {
                return;
            }
        }
    }

    /// Stops accepting new work, replicates the operations that peers lack, and announces that the node leaves. The
    /// last two steps each time out after `timeout`, but replication continues while it makes progress. Waits for
    /// silent peers until `end`. Returns how many messages and pushes no peer has got.
    pub(crate) async fn leave(&self, timeout: Duration, end: Instant) -> usize {
        let lost = self.hand_over(timeout, end).await;
        self.local.hub.with(|core, _| core.say_goodbye());
        let _ = tokio::time::timeout(timeout, self.local.gossip.leave()).await;
        lost
    }

    /// Closes every connection at once, because the node has failed. Peers take over its sessions.
    pub(crate) fn abandon(&self) {
        self.local.gossip.abort();
        // The failure may be in the transport itself.
        logging::quietly(|| self.local.endpoint.close(FAILED.into(), b"failed"));
    }

    /// Closes every connection, and waits until peers have learned of it.
    pub(crate) async fn close(&self) {
        self.local.endpoint.close(LEFT.into(), b"left");
        self.closed().await;
    }

    /// Waits until peers have learned that every connection was closed, but only for a moment.
    pub(crate) async fn closed(&self) {
        let _ = tokio::time::timeout(FIRST_PEER_TIMEOUT, self.local.endpoint.wait_idle()).await;
        self.backplane.lock().take();
    }
}

/// Returns and logs the roster of a node that has no peers yet.
fn first_roster(id: NodeId, addr: SocketAddr, announcement: &Announcement) -> Roster {
    info!("Members [1]: peers reach this node at {addr}");
    Roster::new(Member::new(id, addr, Some(Arc::new(announcement.clone()))), [])
}

fn parse_seed(seed: &str) -> Result<Seed, MeshError> {
    seed.parse().map_err(|source| MeshError::Seed { seed: seed.to_owned(), source })
}

/// Starts gossip on the runtime of `tasks`.
async fn start_gossip(
    (id, addr): (NodeId, SocketAddr),
    cluster: &str,
    announcement: &Announcement,
    outgoing: mpsc::Sender<(SocketAddr, Bytes)>,
    tasks: &Tasks,
) -> Result<Gossip, MeshError> {
    let (started, gossip) = oneshot::channel();
    let cluster = cluster.to_owned();
    let announcement = announcement.clone();
    let gossip_tasks = tasks.clone();
    tasks.spawn(Span::current(), async move {
        let gossip =
            Gossip::start(id, &cluster, addr, &announcement, outgoing, &gossip_tasks).await;
        let _ = started.send(gossip); // The caller may have given up.
    });
    gossip.await.map_err(transport)
}

/// Makes the node wait for the cluster that it is configured to find, and for `min_nodes`.
fn begin_search(hub: &Hub, has_sources: bool, has_backplane: bool, min_nodes: usize) {
    if has_sources || has_backplane {
        hub.join_status().begin(has_backplane);
    }
    hub.join_status().set_min_nodes(min_nodes, clock::now());
}

/// Returns the handle through which discovery tasks report the addresses that they find.
fn discovery(
    hub: &Hub,
    address: &Arc<OwnAddress>,
    discoveries: mpsc::Sender<DiscoveredAddress>,
    gossip: &Gossip,
    network: Option<Arc<dyn Network>>,
) -> DiscoveryHandle {
    DiscoveryHandle {
        discoveries,
        members: gossip.members(),
        warnings: hub.warnings().clone(),
        join_status: Arc::clone(hub.join_status()),
        own_address: Arc::clone(address),
        tasks: hub.tasks().essential("discovery"),
        network,
    }
}

/// Waits for the first change of the member list, at most for [`FIRST_PEER_TIMEOUT`].
async fn wait_for_a_peer(roster: &mut watch::Receiver<Roster>) {
    if tokio::time::timeout(FIRST_PEER_TIMEOUT, roster.changed()).await.is_err() {
        debug!("no peer found during startup; continuing alone while discovery goes on");
    }
}

fn transport(err: impl Error + Send + Sync + 'static) -> MeshError {
    MeshError::Transport(Box::new(err))
}

/// Probes the peers whose answers clients wait for, until the node ends. The addresses of peers must be those of
/// the system's network.
///
/// A client that comes from another node waits until that node reports how far the client has read. If the
/// node was killed, QUIC and gossip notice only after some seconds. But its host refuses datagrams to the
/// closed port at once, which a connected UDP socket sees as an error. If the host is down as well, the probe
/// gets no answer and the client keeps waiting.
async fn probe_awaited_peers(local: Arc<LocalNode>) {
    let LocalNode { hub, peer_requests, .. } = &*local;
    while hub.tasks().until_cancelled(hub.asked()).await.is_some() {
        time::sleep(ANSWERS_WITHIN).await;
        let awaited_peers = hub.read(Core::asked);
        for (peer, connection) in peer_requests.links() {
            if awaited_peers.contains(&peer)
                && is_peer_port_closed(connection.remote_address()).await
            {
                debug!(peer = %peer.short(), "peer port closed; taking over its clients");
                hub.with(|core, _| core.handle_unreachable(peer));
            }
        }
    }
}

/// Returns whether the system at `addr` refuses datagrams, because no process has that port.
async fn is_peer_port_closed(addr: SocketAddr) -> bool {
    let (addr, any) = match addr.ip().to_canonical() {
        IpAddr::V4(ip) => {
            (SocketAddr::from((ip, addr.port())), IpAddr::from(Ipv4Addr::UNSPECIFIED))
        }
        // A link-local address also needs its scope.
        IpAddr::V6(_) => (addr, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    };
    let refused = async {
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(addr).await?;
        socket.send(&[0]).await?; // QUIC ignores what is too short to be a packet.
        socket.recv(&mut [0]).await.map(drop)
    };
    let refused: Result<io::Result<()>, _> = time::timeout(REFUSED_WITHIN, refused).await;
    matches!(refused, Ok(Err(error)) if udp::is_port_closed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_port_probe_reports_a_refusal_only_for_a_closed_port() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = socket.local_addr().unwrap();
        assert!(!is_peer_port_closed(addr).await);
        drop(socket);
        assert!(is_peer_port_closed(addr).await);
    }
}
