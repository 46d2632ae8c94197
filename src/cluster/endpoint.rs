//! The one UDP port of a node, on which it dials its peers and is dialed by them, and the timeouts of its
//! QUIC connections.
//!
//! A node finds a free port by binding it, without any check before, and no two nodes share one. Peers still
//! send packets to a node that was killed. If it starts again at the same address, it answers these packets
//! with a stateless reset, so the peers know at once.

use std::{
    io::{self, ErrorKind::AddrInUse},
    net::{IpAddr, SocketAddr, UdpSocket},
    ops::Range,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use quinn::{
    AsyncTimer, AsyncUdpSocket, ClientConfig, ConnectionError, Endpoint, EndpointConfig, Incoming,
    Runtime, ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use quinn_proto::HashedConnectionIdGenerator;
use socket2::{Domain, Protocol, Socket, Type};
use tracing::{Dispatch, debug, instrument::WithSubscriber};

use super::credentials::{
    identity::{IdentityError, TlsIdentity},
    keys::Keys,
};
use crate::{
    base::{logging, system::udp},
    cluster::{
        address::Address,
        beacon::BeaconTap,
        congestion,
        network::{Network, OwnSocket, QuicSocket},
        thread::PeerRuntime,
    },
};

/// The configuration with which a node opens its endpoint.
#[derive(Debug)]
pub(crate) struct EndpointSettings {
    server: ServerConfig,
    client: ClientConfig,
    keys: Keys,
    /// The address at which peers reach the endpoint, if it is not the bound one.
    pub(super) address: Address,
    /// The network that replaces the system's, if there is one.
    network: Option<Arc<dyn Network>>,
    /// The application's own socket, if it has opened one.
    pub(super) socket: Option<OwnSocket>,
    /// The runtime that drives the endpoint.
    pub(super) runtime: PeerRuntime,
    /// Copies the beacons that neighbors send to the endpoint.
    pub(super) tap: BeaconTap,
    /// After how much silence a connection ends, unless its other side allows less.
    idle: Duration,
}

/// The `tokio` runtime, guarded so that a panic in the application's `tracing` subscriber ends no task.
#[derive(Debug)]
struct GuardedRuntime {
    runtime: PeerRuntime,
    log: Option<Dispatch>,
}

impl Runtime for GuardedRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let PeerRuntime { handle, quic } = &self.runtime;
        match &self.log {
            Some(log) => quic.spawn_on(task.with_subscriber(log.clone()), handle),
            None => quic.spawn_on(task, handle),
        };
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        wrap(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

impl EndpointSettings {
    /// Returns the settings for the node with this identity, on `network` or on that of the system.
    ///
    /// A connection closes after `idle` without traffic, or after `IDLE_TIMEOUT` if that is `None`.
    pub(crate) fn new(
        identity: &TlsIdentity,
        keys: &Keys,
        network: Option<Arc<dyn Network>>,
        idle: Option<Duration>,
    ) -> Result<Self, IdentityError> {
        let idle = idle.unwrap_or(IDLE_TIMEOUT);
        let (server, client) = configs(identity, network.as_deref(), idle)?;
        let address = Address::default();
        let runtime = PeerRuntime::current();
        Ok(Self {
            server,
            client,
            keys: keys.clone(),
            address,
            network,
            socket: None,
            runtime,
            tap: BeaconTap::new(),
            idle,
        })
    }

    /// Presents a new certificate from now on: to the nodes that dial `endpoint`, and to those that it dials.
    pub(crate) fn renew(
        &mut self,
        endpoint: &Endpoint,
        identity: &TlsIdentity,
    ) -> Result<(), IdentityError> {
        (self.server, self.client) = configs(identity, self.network.as_deref(), self.idle)?;
        endpoint.set_server_config(Some(self.server.clone()));
        Ok(())
    }

    /// Returns how long a peer may be silent before its connection ends.
    pub(crate) fn idle_timeout(&self) -> Duration {
        self.idle
    }

    /// Returns the configuration with which the endpoints dial.
    pub(crate) fn dialing(&self) -> ClientConfig {
        self.client.clone()
    }

    /// Opens the endpoint at `addr`. Port 0 means any free port.
    pub(crate) fn bind(&self, addr: SocketAddr) -> io::Result<Endpoint> {
        let _runtime = self.runtime.handle.enter();
        let bound = self.socket(addr).and_then(|socket| self.endpoint(self.tap.attach(socket)));
        bound.map_err(|error| match error.kind() {
            AddrInUse => {
                io::Error::new(AddrInUse, format!("another process listens on UDP {addr}"))
            }
            _ => error,
        })
    }

    /// Returns the socket for QUIC: one of the replacement network, the application's own, or a new one at `addr`.
    fn socket(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        match (&self.network, &self.socket) {
            (Some(network), _) => Ok(Arc::new(QuicSocket(network.bind(addr)?))),
            (None, Some(OwnSocket::Udp(socket))) => wrap(socket.try_clone()?),
            (None, Some(OwnSocket::Other(socket))) => Ok(Arc::new(QuicSocket(Arc::clone(socket)))),
            (None, None) => wrap(open(addr)?),
        }
    }

    /// Creates the QUIC endpoint on `socket`.
    fn endpoint(&self, socket: Arc<dyn AsyncUdpSocket>) -> io::Result<Endpoint> {
        let config = self.endpoint_config(socket.local_addr()?);
        let server = Some(self.server.clone());
        let runtime =
            Arc::new(GuardedRuntime { runtime: self.runtime.clone(), log: logging::guarded() });
        let mut endpoint = Endpoint::new_with_abstract_socket(config, server, socket, runtime)?;
        endpoint.set_default_client_config(self.client.clone());
        Ok(endpoint)
    }

    /// Derives the keys for stateless resets and connection ids of an endpoint that is bound to `addr`.
    fn endpoint_config(&self, addr: SocketAddr) -> EndpointConfig {
        // Two nodes must not have the same reset key. `0.0.0.0` is the same on every machine, so the key is
        // for the address that peers dial.
        let addr = self.address.of(addr);
        let connection_ids = self.keys.connection_ids(addr);
        let mut config = EndpointConfig::new(Arc::new(self.keys.reset(addr)));
        if let Some(longest) = self.network.as_deref().and_then(Network::longest_datagram) {
            config.max_udp_payload_size(longest).expect("no network carries less than QUIC needs");
        }
        config
            .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(connection_ids)));
        config
    }
}

/// Returns whether a connection failed because one end does not accept the certificate of the other.
pub(crate) fn is_unacceptable(error: &ConnectionError) -> bool {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        _ => return false,
    };
    TLS_ALERTS.contains(&code.into())
}

/// The codes that QUIC uses for the alerts of TLS (RFC 9001, section 4.8).
const TLS_ALERTS: Range<u64> = 0x100..0x200;

/// The decision on an incoming handshake.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HandshakeDecision {
    /// Accept the handshake.
    Accept,
    /// Make the other node prove first that its address is real. [`Incoming::retry`] costs it a round trip,
    /// and this node nothing.
    Retry,
    /// Do not answer. The other node asks again in a moment, when there may be room.
    Ignore,
}

impl HandshakeDecision {
    /// Returns what to do while `in_flight` other handshakes are under way.
    pub(crate) fn of(incoming: &Incoming, in_flight: usize) -> Self {
        let is_validated = incoming.remote_address_validated() || !incoming.may_retry();
        Self::decide(is_validated, in_flight)
    }

    fn decide(is_validated: bool, in_flight: usize) -> Self {
        match is_validated {
            false if in_flight >= UNVALIDATED_HANDSHAKES => Self::Retry,
            _ if in_flight >= MAX_HANDSHAKES => Self::Ignore,
            _ => Self::Accept,
        }
    }
}

/// Registers a socket with the caller's runtime.
fn wrap(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    if udp::can_wrap(&socket) {
        return udp::wrap(socket);
    }
    debug!("this system lacks socket options of QUIC, so links use plain datagrams");
    socket.set_nonblocking(true)?;
    Ok(Arc::new(QuicSocket(Arc::new(tokio::net::UdpSocket::from_std(socket)?))))
}

/// Opens the socket, which no other process can share.
fn open(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.ip() == IpAddr::from([0u16; 8]) {
        // If the OS has no dual-stack sockets, the socket serves IPv6 only.
        let _ = socket.set_only_v6(false);
    }
    socket.bind(&addr.into())?;
    // The system may grant less, which only costs throughput under bursts.
    let _ = socket.set_recv_buffer_size(SOCKET_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BYTES);
    debug!(%addr, receive = ?socket.recv_buffer_size(), send = ?socket.send_buffer_size(), "peer socket bound");
    Ok(socket.into())
}

/// Returns the QUIC configurations for incoming and outgoing connections.
fn configs(
    identity: &TlsIdentity,
    network: Option<&dyn Network>,
    idle: Duration,
) -> Result<(ServerConfig, ClientConfig), IdentityError> {
    let transport = Arc::new(transport_config(network.and_then(Network::longest_datagram), idle));
    let mut server = ServerConfig::with_crypto(Arc::new(identity.server_config()?));
    server
        .transport_config(Arc::clone(&transport))
        .migration(false)
        .max_incoming(MAX_INCOMING)
        .incoming_buffer_size(INCOMING_BYTES)
        .incoming_buffer_size_total(INCOMING_BYTES * 64);
    let mut client = ClientConfig::new(Arc::new(identity.client_config()?));
    client.transport_config(transport);
    Ok((server, client))
}

/// Returns the timeouts and windows of a link. `longest` fixes the size of datagrams, in bytes.
fn transport_config(longest: Option<u16>, idle: Duration) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(idle.try_into().ok())
        .keep_alive_interval(Some(KEEP_ALIVE))
        .initial_rtt(INITIAL_RTT)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .max_concurrent_uni_streams(VarInt::from_u32(MAX_UNI_STREAMS))
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_BIDI_STREAMS))
        .datagram_receive_buffer_size(Some(DATAGRAM_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BYTES);
    congestion::configure(&mut config);
    if let Some(longest) = longest {
        config.initial_mtu(longest).min_mtu(longest).mtu_discovery_config(None);
    }
    config
}

/// Calls `bind` for each port until one is not taken. An error comes with the address that caused it, or with the
/// first address if all are taken.
pub(super) fn first_free<T>(
    ip: IpAddr,
    first: u16,
    ports: u16,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> Result<T, (SocketAddr, io::Error)> {
    let last = first.saturating_add(ports.saturating_sub(1));
    for port in first..=last {
        let addr = SocketAddr::new(ip, port);
        match bind(addr) {
            Err(error) if error.kind() == AddrInUse => {}
            other => return other.map_err(|error| (addr, error)),
        }
    }
    let taken = format!(
        "all {ports} UDP ports of {ip} from {first} to {last} are taken: name a free one with `Builder::bind`"
    );
    Err((SocketAddr::new(ip, first), io::Error::new(AddrInUse, taken)))
}

/// How many ports a node tries, one after the other, until one is free.
pub(crate) const PORTS: u16 = 100;

/// How long a peer may be silent before its connection ends. The peer is dialed again if it reappears.
///
/// A peer is dead once gossip and this timeout both say so, which should take less than two seconds. QUIC counts from
/// the first unanswered packet, so up to `KEEP_ALIVE` comes on top.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_450);

/// The keep-alive interval. It lets an idle connection survive three lost packets.
const KEEP_ALIVE: Duration = Duration::from_millis(350);

/// The assumed round-trip time until the first is measured: that of a local network.
const INITIAL_RTT: Duration = Duration::from_millis(20);

/// How much a peer may send on one stream beyond what this node has read.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// How much a peer may send on all streams beyond what this node has read: the memory it can cost.
const WINDOW_BYTES: u32 = 32 << 20;

/// How much is kept for a peer that has not acknowledged it. At the limit, writers wait.
const SEND_WINDOW_BYTES: u64 = 16 << 20;

/// How many one-way streams a peer may have open. At the limit, the peer waits.
const MAX_UNI_STREAMS: u32 = 256;

/// How many two-way streams a peer may have open. At the limit, the peer waits.
const MAX_BIDI_STREAMS: u32 = 48;

/// How many bytes of unread datagrams are kept. At the limit, the oldest are dropped.
const DATAGRAM_BYTES: usize = 256 << 10;

/// How many handshakes may wait to be accepted. At the limit, further ones are refused.
const MAX_INCOMING: usize = 1024;

/// How much a peer may send before its handshake is accepted. Further packets are dropped.
const INCOMING_BYTES: u64 = 64 << 10;

/// How many handshakes may be under way before further peers must prove their addresses.
const UNVALIDATED_HANDSHAKES: usize = 64;

/// How many handshakes may be under way at all. At the limit, further ones get no answer until some have
/// ended, which takes two seconds at most.
const MAX_HANDSHAKES: usize = 256;

/// The socket send and receive buffer size that the node requests from the OS.
const SOCKET_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use quinn::{Connection, ConnectionError};
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType, date_time_ymd};
    use tokio::time::timeout;

    use super::*;
    use crate::cluster::credentials::{
        identity::{ChannelBinding, NodeKey, SERVER_NAME, check_peer, verify_node},
        secret::Secret,
    };

    const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    /// The machine of a test may stand still for seconds.
    const LONG_TIMEOUT: Duration = Duration::from_secs(10);

    fn keys(secret: u8, cluster: &str) -> Keys {
        Keys::derive(&Secret::from_bytes(vec![secret; 32]).unwrap(), cluster)
    }

    fn endpoint_settings(secret: u8, cluster: &str) -> EndpointSettings {
        let keys = keys(secret, cluster);
        let identity = TlsIdentity::derive(std::slice::from_ref(&keys), &[]).unwrap();
        EndpointSettings::new(&identity, &keys, None, Some(LONG_TIMEOUT)).unwrap()
    }

    async fn connect(from: &Endpoint, to: &Endpoint) -> Result<Connection, ConnectionError> {
        from.connect(to.local_addr().unwrap(), SERVER_NAME).unwrap().await
    }

    async fn accept(endpoint: &Endpoint) -> Result<Connection, ConnectionError> {
        endpoint.accept().await.expect("the endpoint is open").await
    }

    #[tokio::test]
    async fn members_connect_and_prove_who_they_are() {
        let a = endpoint_settings(1, "chat room").bind(LOCAL).unwrap();
        let b = endpoint_settings(1, "chat room").bind(LOCAL).unwrap();
        let (dialed, accepted) = tokio::join!(connect(&a, &b), accept(&b));
        let (dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
        for end in [&dialed, &accepted] {
            assert_eq!(check_peer(end, "chat room"), Ok(()));
            assert!(check_peer(end, "chat").is_err());
        }
        let key = NodeKey::generate();
        let proof = key.prove(&ChannelBinding::of(&dialed, true));
        assert_eq!(verify_node(&proof, &ChannelBinding::of(&accepted, true)), Some(key.id()));
        let echoed = verify_node(&proof, &ChannelBinding::of(&dialed, false));
        assert_eq!(echoed, None, "one end cannot use the proof of the other");
    }

    /// Goal: while a secret is changed, nodes that present the new one and nodes that present the old one form
    /// one cluster, as long as each accepts both.
    #[tokio::test]
    async fn a_secret_can_be_changed_while_nodes_run() {
        let endpoint_settings = |secrets: &[u8]| {
            let keys: Vec<_> = secrets.iter().map(|&secret| keys(secret, "chat")).collect();
            let identity = TlsIdentity::derive(&keys[..1], &keys[1..]).unwrap();
            EndpointSettings::new(&identity, &keys[0], None, None).unwrap().bind(LOCAL).unwrap()
        };
        let (old, both, new) =
            (endpoint_settings(&[1]), endpoint_settings(&[1, 2]), endpoint_settings(&[2, 1]));
        for (from, to, is_one) in [
            (&old, &both, true),
            (&both, &old, true),
            (&both, &new, true),
            (&new, &both, true),
            (&old, &new, false),
            (&new, &old, false),
            (&new, &endpoint_settings(&[2]), true),
        ] {
            let (dialed, accepted) = tokio::join!(connect(from, to), accept(to));
            assert_eq!(dialed.is_ok() && accepted.is_ok(), is_one);
            let errors = [dialed.err(), accepted.err()].into_iter().flatten();
            assert!(errors.into_iter().all(|error| is_unacceptable(&error)));
        }
    }

    #[tokio::test]
    async fn a_node_of_another_secret_or_cluster_is_refused() {
        let b = endpoint_settings(1, "chat").bind(LOCAL).unwrap();
        for stranger in [endpoint_settings(2, "chat"), endpoint_settings(1, "game")] {
            let a = stranger.bind(LOCAL).unwrap();
            let (dialed, accepted) = tokio::join!(connect(&a, &b), accept(&b));
            assert!(dialed.is_err());
            assert!(accepted.is_err());
        }
    }

    /// Goal: a certificate of the right authority is refused if it is not valid now, or not for a node.
    #[tokio::test]
    async fn an_unsuitable_certificate_is_refused() {
        let changes: [fn(&mut CertificateParams); 4] = [
            |params| params.not_after = date_time_ymd(2020, 1, 2),
            |params| params.not_before = date_time_ymd(2119, 12, 31),
            |params| params.subject_alt_names.retain(|name| !matches!(name, SanType::DnsName(_))),
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
        ];
        for (at, change) in changes.into_iter().enumerate() {
            let (keys, good) = (keys(1, "chat"), endpoint_settings(1, "chat").bind(LOCAL).unwrap());
            let bad =
                EndpointSettings::new(&TlsIdentity::for_tests(&keys, change), &keys, None, None)
                    .unwrap();
            let bad = bad.bind(LOCAL).unwrap();
            let (dialed, accepted) = tokio::join!(connect(&good, &bad), accept(&bad));
            assert!(dialed.as_ref().is_err_and(is_unacceptable) && accepted.is_err(), "{at}");
            // The DNS name in a dialing node's certificate is not checked.
            let is_let_in = at == 2;
            let (_, accepted) = tokio::join!(connect(&bad, &good), accept(&good));
            assert_eq!(accepted.as_ref().is_err_and(is_unacceptable), !is_let_in, "{at}");
        }
    }

    /// Goal: a member refuses a peer without a certificate, even if that peer accepts any certificate.
    #[tokio::test]
    async fn a_peer_without_a_certificate_is_refused() {
        let b = endpoint_settings(1, "chat").bind(LOCAL).unwrap();
        let a = endpoint_settings(2, "chat").bind(LOCAL).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        let identity = TlsIdentity::derive(&[keys(1, "chat")], &[]).unwrap();
        roots.add(identity.authority_for_tests()).unwrap();
        let provider = crate::base::crypto::provider();
        let mut tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        tls.alpn_protocols = vec![b"exo/1".to_vec()];
        let tls = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        let config = ClientConfig::new(Arc::new(tls));
        let dial = a.connect_with(config, b.local_addr().unwrap(), SERVER_NAME).unwrap();
        let (_, accepted) = tokio::join!(dial, accept(&b));
        assert!(accepted.is_err());
    }

    #[test]
    fn the_handshakes_under_way_are_limited() {
        let decide = HandshakeDecision::decide;
        assert_eq!(decide(false, UNVALIDATED_HANDSHAKES - 1), HandshakeDecision::Accept);
        assert_eq!(decide(false, UNVALIDATED_HANDSHAKES), HandshakeDecision::Retry);
        assert_eq!(decide(true, MAX_HANDSHAKES - 1), HandshakeDecision::Accept);
        assert_eq!(decide(true, MAX_HANDSHAKES), HandshakeDecision::Ignore);
        assert_eq!(
            decide(false, MAX_HANDSHAKES),
            HandshakeDecision::Retry,
            "it is not under way yet"
        );
    }

    #[tokio::test]
    async fn binding_a_port_that_is_in_use_fails() {
        let endpoint_settings = endpoint_settings(1, "chat");
        let first = endpoint_settings.bind(LOCAL).unwrap();
        let addr = first.local_addr().unwrap();
        let error = endpoint_settings.bind(addr).unwrap_err();
        assert_eq!(error.to_string(), format!("another process listens on UDP {addr}"));
    }

    #[tokio::test]
    async fn the_first_free_port_is_found_by_binding() {
        let endpoint_settings = endpoint_settings(1, "chat");
        let socket = UdpSocket::bind(LOCAL).unwrap();
        let taken = socket.local_addr().unwrap();
        let bind = |addr| endpoint_settings.bind(addr);
        let found = first_free(taken.ip(), taken.port(), 50, bind).unwrap();
        assert!(found.local_addr().unwrap().port() > taken.port());
        let none = first_free(taken.ip(), taken.port(), 1, bind);
        assert!(none.unwrap_err().1.to_string().starts_with("all 1 UDP ports"));
    }

    #[test]
    fn the_port_search_names_the_port_that_failed() {
        let bind = |addr: SocketAddr| -> io::Result<()> {
            Err(if addr.port() < 5703 { AddrInUse } else { io::ErrorKind::PermissionDenied }.into())
        };
        let search = |ports| first_free([127, 0, 0, 1].into(), 5701, ports, bind).unwrap_err();
        assert_eq!(search(100).0.port(), 5703);
        assert!(search(2).1.to_string().contains("from 5701 to 5702 are taken"));
    }

    /// Goal: if a node is killed and comes back at its address, its peers know at once that it was gone.
    ///
    /// Method: run a node in a process, kill it, and start another one on the same port.
    #[tokio::test]
    async fn peers_notice_at_once_that_a_node_restarted_on_the_same_port() {
        let a = endpoint_settings(1, "chat").bind(LOCAL).unwrap();
        let (addr, mut child) = serve_in_a_process("0").await;
        let connection = a.connect(addr, SERVER_NAME).unwrap().await.unwrap();
        // A reset is understood only once the handshake is over on both sides.
        connection.accept_uni().await.unwrap();
        child.kill().await.unwrap();
        let (again, _child) = serve_in_a_process(&addr.port().to_string()).await;
        assert_eq!(again, addr);
        let gone = timeout(LONG_TIMEOUT * 2, connection.closed()).await;
        assert!(matches!(gone, Ok(ConnectionError::Reset)), "{gone:?}");
    }

    /// Starts a node on this port in a child process, by running a helper test there. Returns the node's address.
    async fn serve_in_a_process(port: &str) -> (SocketAddr, tokio::process::Child) {
        use tokio::io::{AsyncBufReadExt, BufReader};

        let mut child = tokio::process::Command::new(std::env::current_exe().unwrap())
            .args(["--nocapture", "a_node_on_a_given_port_serves_until_it_is_killed"])
            .env(PORT, port)
            .stdout(std::process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        while let Some(line) = lines.next_line().await.unwrap() {
            if let Some((_, addr)) = line.split_once("serving=") {
                return (addr.parse().unwrap(), child);
            }
        }
        panic!("the process ended");
    }

    const PORT: &str = "EXOSPHERE_TEST_PORT";

    #[tokio::test]
    async fn a_node_on_a_given_port_serves_until_it_is_killed() {
        let Ok(port) = std::env::var(PORT) else { return };
        let addr = SocketAddr::new(LOCAL.ip(), port.parse().unwrap());
        let endpoint = endpoint_settings(1, "chat").bind(addr).unwrap();
        println!("serving={}", endpoint.local_addr().unwrap());
        let mut connections = Vec::new();
        while let Some(incoming) = endpoint.accept().await {
            let connection = incoming.await.unwrap();
            let mut stream = connection.open_uni().await.unwrap();
            stream.write_all(b"hello").await.unwrap();
            connections.push((connection, stream));
        }
    }
}
