//! One connection to a peer: greets, reads, and writes while it is the peer's active connection.
//!
//! The *active* connection is the one on which this node sends to the peer. A *greeting* (`Hello`) is the first frame
//! of each end.

use std::{cell::RefCell, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream};
use thiserror::Error;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinSet,
};
use tracing::{debug, info, instrument::WithSubscriber};

use super::{
    credentials::identity::{ChannelBinding, NodeKey, PeerIdentityError, check_peer, verify_node},
    endpoint::EndpointSettings,
    gossip,
    gossip::{Gossip, MAX_MESSAGE_BYTES},
    lanes,
    lanes::{Frames, LinkError},
    license_enforcer::LicenseEnforcer,
    own_address::{Move, OwnAddress},
    peer_requests::{PeerRequests, read_to_end},
};
use crate::{
    base::{Tasks, clock},
    hub::{Hub, Incident, Warnings},
    id::NodeId,
    proto::{
        Departure, Lane,
        wire::{Encoded, Hello, ProtocolRange, Refusal},
    },
    report::LinkReport,
};

/// How long a peer may take to say hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The code with which a node that leaves closes its connections.
pub(super) const LEFT: u32 = 0x10;

/// The code with which a node that has failed closes its connections.
pub(super) const FAILED: u32 = 0x12;

/// The code with which a connection is closed if the peer sends an invalid frame.
const MALFORMED: u32 = 0x30;

/// The code with which a connection is closed if the peer has no certificate for a node of this
/// cluster.
const NO_IDENTITY: u32 = 0x22;

/// The code with which a connection is closed if the peer exceeds the licensed node limit.
pub(super) const ONE_TOO_MANY: u32 = 0x25;

/// The code with which a node closes a connection if it has taken another name since its greeting.
const RENAMED: u32 = 0x27;

/// This node's end of all its links, which the tasks of the mesh share.
pub(super) struct LocalNode {
    pub(super) hub: Arc<Hub>,
    /// The node's tasks, for the thread that talks to peers.
    pub(super) tasks: Tasks,
    /// The runtime of the application, on which the requests of peers are answered.
    pub(super) application: Handle,
    pub(super) endpoint: Endpoint,
    /// The configuration of the endpoint, which changes with the node's certificate.
    pub(super) endpoint_settings: Mutex<EndpointSettings>,
    pub(super) cluster: String,
    pub(super) key: NodeKey,
    pub(super) address: Arc<OwnAddress>,
    /// Locked while gossip learns of a new address, so that no peer is greeted meanwhile.
    pub(super) moving: tokio::sync::Mutex<()>,
    pub(super) protocol: ProtocolRange,
    pub(super) gossip: Gossip,
    pub(super) peer_requests: PeerRequests,
    #[cfg(feature = "tables")]
    pub(super) table_streams: super::table_streams::Acceptor,
    /// `None` if the node does not limit the number of nodes.
    pub(super) enforcer: Option<Arc<Mutex<LicenseEnforcer>>>,
}

impl LocalNode {
    /// Returns the name with which this node greets the node at `peer`. First moves to another address, if that is due.
    async fn name_for(&self, peer: SocketAddr) -> SocketAddr {
        let _moving = self.moving.lock().await;
        if let Some(moved @ (Move::Renamed(addr) | Move::Moved(addr))) =
            self.address.handle_peer(peer)
        {
            info!("the network has changed: peers now reach this node at {addr}");
            self.gossip.handle_move(moved).await;
        }
        self.address.name()
    }

    /// Records an exclusion if the peer at `addr` has closed the connection because this node exceeds the node limit.
    pub(super) fn note_exclusion(&self, connection: &Connection, addr: SocketAddr) {
        if let Some(enforcer) =
            self.enforcer.as_ref().filter(|_| is_closed_with(connection, ONE_TOO_MANY))
        {
            enforcer.lock().exclusions.note(addr, clock::now());
        }
    }
}

/// A connection on which both nodes have said hello.
pub(super) struct GreetedConnection {
    pub(super) connection: Connection,
    /// The greeting of the peer.
    pub(super) hello: Hello,
    /// True if this node opened the connection.
    pub(super) dialed: bool,
    control_out: SendStream,
    control_in: Frames,
}

/// Checks the peer's certificate, exchanges greetings with it, and verifies that it owns the node id that it claims.
/// `dialed` is true if this node opened the connection. Closes the connection if the peer is refused or silent.
pub(super) async fn greet(
    local: &LocalNode,
    connection: Connection,
    dialed: bool,
) -> Result<GreetedConnection, GreetError> {
    check_peer(&connection, &local.cluster).inspect_err(|_| {
        connection.close(NO_IDENTITY.into(), b"no node");
    })?;
    // Each end proves its node id by signing a value that only this TLS session yields.
    let proof = local.key.prove(&ChannelBinding::of(&connection, dialed));
    let name = local.name_for(connection.remote_address()).await;
    let have = local.hub.with_core_yielding(|core, _| core.replica().applied().clone()).await;
    let own = Hello::new(&local.cluster, local.key.id(), name, have, proof);
    let mut own = own.speaking(local.protocol);
    own.database = local.hub.join_status().database();
    let addr = connection.remote_address();
    let was_outdated = local.hub.join_status().reachability().is_outdated(addr);
    let greeting = exchange(&connection, &own, was_outdated);
    let greeting = tokio::time::timeout(HELLO_TIMEOUT, greeting).await;
    let greeting = greeting.map_or(Err(GreetError::Silent), |said| Ok(said?));
    let (control_out, control_in, hello) = greeting.inspect_err(|error| {
        if !matches!(error, GreetError::Link(LinkError::Connection(_))) {
            connection.close(MALFORMED.into(), b"no hello");
        }
    })?;
    let has_peer_dialed = !dialed;
    let proven = verify_node(&hello.proof, &ChannelBinding::of(&connection, has_peer_dialed));
    if let Err(refusal) = own.meet(&hello, proven) {
        connection.close(refusal.code().into(), refusal.to_string().as_bytes());
        return Err(refusal.into());
    }
    if !local.address.try_fix_name(name) {
        connection.close(RENAMED.into(), b"renamed");
        return Err(GreetError::Renamed);
    }
    Ok(GreetedConnection { connection, hello, dialed, control_out, control_in })
}

/// Sends this node's greeting, and reads the peer's. Returns both control streams with the peer's greeting.
///
/// If the peer's address `was_outdated`, the peer must greet first. An old node that is greeted counts a new member,
/// which the refusal then ends, at each attempt.
async fn exchange(
    connection: &Connection,
    own: &Hello,
    was_outdated: bool,
) -> Result<(SendStream, Frames, Hello), LinkError> {
    let mut control_out = lanes::open(connection, Lane::Control).await?;
    if !was_outdated {
        send_hello(&mut control_out, own).await?;
    }
    let mut stream = connection.accept_uni().await?;
    if read_code(&mut stream).await? != Some(lanes::code(Lane::Control)) {
        return Err(LinkError::NoHello);
    }
    let mut control_in = Frames::new(stream);
    let hello = control_in.hello().await?;
    if was_outdated && !hello.is_outdated() {
        send_hello(&mut control_out, own).await?;
    }
    Ok((control_out, control_in, hello))
}

async fn send_hello(control_out: &mut SendStream, own: &Hello) -> Result<(), LinkError> {
    for frame in lanes::encode_for_protocol(vec![Encoded::hello(own)], own.protocol) {
        control_out.write_all(&frame.to_bytes()).await?;
    }
    Ok(())
}

/// Serves a connection to a peer until it closes: reads the peer's streams, answers its requests, and sends this node's
/// frames while `active_connection_id` holds this connection's id. Returns how the peer departed, if the close reason
/// shows that.
///
/// Signals `accepted_signal` when the peer opens its first stream after the greeting, which shows that it has accepted
/// this node.
pub(super) async fn run(
    local: Arc<LocalNode>,
    greeted: GreetedConnection,
    mut active_connection_id: watch::Receiver<usize>,
    accepted_signal: oneshot::Sender<()>,
) -> Option<Departure> {
    let LocalNode { hub, protocol, .. } = &*local;
    let GreetedConnection { connection, hello, control_out, control_in, .. } = greeted;
    let peer = hello.node;
    let mut readers = JoinSet::new();
    let mut writers = JoinSet::new();
    let mut control_out = Some(control_out);
    // Each task that is spawned here logs to the subscriber of this one.
    readers.spawn(lanes::receive(Arc::clone(hub), peer, control_in).with_current_subscriber());
    let mut is_sending = false;
    let mut accepted_signal = Some(accepted_signal);
    loop {
        let should_send = *active_connection_id.borrow_and_update() == connection.stable_id();
        if should_send && !is_sending {
            for lane in Lane::ALL {
                let stream = if lane == Lane::Control { control_out.take() } else { None };
                let hub = hub.clone();
                let connection = connection.clone();
                let chosen = active_connection_id.clone();
                let send = lanes::send(hub, peer, connection, lane, stream, chosen, *protocol);
                writers.spawn(send.with_current_subscriber());
            }
        } else if is_sending && !should_send {
            writers.abort_all();
        }
        is_sending = should_send;
        tokio::select! {
            biased;
            () = hub.tasks().cancelled() => {
                connection.close(LEFT.into(), b"left");
                return None;
            }
            reason = connection.closed() => {
                debug!(%reason, "connection closed");
                return departure(&reason);
            }
            changed = active_connection_id.changed() => if changed.is_err() {
                // The mesh task, which manages all links, has died. The node has therefore failed.
                connection.close(FAILED.into(), b"failed");
                return None;
            },
            Some(ended) = readers.join_next() => handle_end(&connection, ended, hub.warnings()),
            Some(ended) = writers.join_next() => {
                if let Ok(Err(error)) = &ended {
                    debug!(%error, "cannot write to a lane; closing its link");
                    connection.close(MALFORMED.into(), b"a lane ended");
                }
                handle_end(&connection, ended, hub.warnings());
            }
            Ok(stream) = connection.accept_bi() => {
                readers.spawn(answer(Arc::clone(&local), peer, stream).with_current_subscriber());
            },
            accepted = connection.accept_uni() => if let Ok(stream) = accepted {
                if let Some(accepted_signal) = accepted_signal.take() {
                    let _ = accepted_signal.send(()); // The mesh may be gone.
                }
                let reading = read(Arc::clone(&local), peer, hello.addr, stream);
                readers.spawn(reading.with_current_subscriber());
            },
        }
    }
}

/// Serves a stream that goes both ways. Its first byte says whether it belongs to tables, or carries a request.
#[cfg_attr(
    not(feature = "tables"),
    expect(unused_variables, reason = "only tables ask who the peer is")
)]
async fn answer(
    local: Arc<LocalNode>,
    peer: NodeId,
    (send, mut receive): (SendStream, RecvStream),
) -> Result<(), LinkError> {
    let code = read_code(&mut receive).await?;
    #[cfg(feature = "tables")]
    if code == Some(super::table_streams::TABLES) {
        local.table_streams.accept(peer, (send, receive));
        return Ok(());
    }
    let application = local.application.clone();
    // Ignore errors: the peer sees the failed stream too, and stops waiting for the answer.
    let answering = async move { _ = local.peer_requests.answer(code, (send, receive)).await };
    let mut task = JoinSet::new();
    task.spawn_on(answering.with_current_subscriber(), &application);
    if let Some(Err(error)) = task.join_next().await
        && let Ok(panic) = error.try_into_panic()
    {
        std::panic::resume_unwind(panic);
    }
    Ok(())
}

/// Returns whether the peer has closed a connection with this code.
pub(super) fn is_closed_with(connection: &Connection, code: u32) -> bool {
    matches!(connection.close_reason(), Some(ConnectionError::ApplicationClosed(close)) if close.error_code == code.into())
}

/// Maps a connection's close reason to the peer's departure. `None` if the peer may still be running.
fn departure(reason: &ConnectionError) -> Option<Departure> {
    let ConnectionError::ApplicationClosed(close) = reason else { return None };
    match u32::try_from(close.error_code.into_inner()) {
        Ok(LEFT) => Some(Departure::Left),
        Ok(FAILED) => Some(Departure::Died),
        _ => None,
    }
}

/// Reads one QUIC stream from `peer` to its end. The first byte says what it carries: a gossip message, which goes to
/// gossip, or plain or compressed frames, which go to the core.
async fn read(
    local: Arc<LocalNode>,
    peer: NodeId,
    addr: SocketAddr,
    mut stream: RecvStream,
) -> Result<(), LinkError> {
    match read_code(&mut stream).await? {
        Some(lanes::GOSSIP) => {
            let packed = read_to_end(&mut stream, MAX_MESSAGE_BYTES).await?;
            let read =
                packed.ok_or(gossip::Refusal::TooLong).and_then(|packed| decompress(&packed));
            match read.and_then(|message| local.gossip.handle(addr, peer, message)) {
                Ok(()) => {}
                Err(refusal @ (gossip::Refusal::Busy | gossip::Refusal::AboutUs)) => {
                    debug!(%refusal, "gossip message dropped");
                }
                Err(refusal) => local.hub.warnings().note(Incident::Gossip, peer.short(), refusal),
            }
            Ok(())
        }
        Some(lanes::reports::COMPRESSED) => {
            lanes::receive(Arc::clone(&local.hub), peer, Frames::compressed(stream)).await
        }
        Some(code) if Lane::ALL.iter().any(|&lane| lanes::code(lane) == code) => {
            lanes::receive(Arc::clone(&local.hub), peer, Frames::new(stream)).await
        }
        _ => Ok(()), // A lane of a later version.
    }
}

/// Decompresses a gossip message. Fails if it is invalid or exceeds `MAX_MESSAGE_BYTES`.
fn decompress(packed: &[u8]) -> Result<Bytes, gossip::Refusal> {
    thread_local! {
        /// Creating a decompressor costs more than decompressing a message of gossip.
        static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
    }
    let message = DECOMPRESSOR
        .with_borrow_mut(|decompressor| decompressor.decompress(packed, MAX_MESSAGE_BYTES));
    message.map(Bytes::from).map_err(|_| gossip::Refusal::Malformed)
}

async fn read_code(stream: &mut RecvStream) -> Result<Option<u8>, LinkError> {
    let mut code = [0];
    Ok(stream.read(&mut code).await?.map(|_| code[0]))
}

/// Logs how a stream's task has ended. Closes the connection after an invalid frame or a panic.
fn handle_end(
    connection: &Connection,
    ended: Result<Result<(), LinkError>, tokio::task::JoinError>,
    warnings: &Warnings,
) {
    match ended {
        Ok(Err(error @ (LinkError::Wire(_) | LinkError::NoHello))) => {
            warnings.note(Incident::Frame, connection.remote_address(), error);
            connection.close(MALFORMED.into(), b"malformed");
        }
        Ok(Err(error)) => debug!(%error, "peer stream failed"),
        Ok(Ok(())) => {}
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "a link task panicked; closing its link");
            connection.close(MALFORMED.into(), b"failed");
        }
        Err(_) => {}
    }
}

/// Why a greeting failed. Nothing that the peer sent was used.
#[derive(Debug, Error)]
pub(super) enum GreetError {
    #[error(transparent)]
    Identity(#[from] PeerIdentityError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("this node has taken another address meanwhile")]
    Renamed,
    #[error("the peer sent no greeting in time")]
    Silent,
}

impl GreetError {
    /// Returns whether the node has dialed itself. Either end may notice that first.
    pub(super) fn is_oneself(&self, connection: &Connection) -> bool {
        matches!(self, Self::Refused(Refusal::Oneself))
            || is_closed_with(connection, Refusal::Oneself.code())
    }

    /// Returns whether the two nodes use different databases. Either end may notice that first.
    pub(super) fn is_of_other_database(&self, connection: &Connection) -> bool {
        matches!(self, Self::Refused(Refusal::Database))
            || is_closed_with(connection, Refusal::Database.code())
    }

    /// Returns whether the peer is no node of this cluster.
    pub(super) fn is_stranger(&self) -> bool {
        matches!(self, Self::Identity(_) | Self::Refused(Refusal::Cluster { .. }))
    }

    /// Returns whether the peer is a node of this cluster whose version is too old.
    pub(super) fn is_outdated(&self) -> bool {
        matches!(self, Self::Refused(Refusal::Outdated))
    }

    /// Returns whether the peer broke the protocol. A lost connection or a self-dial does not count.
    pub(super) fn is_offence(&self) -> bool {
        match self {
            Self::Identity(_) | Self::Silent => true,
            Self::Link(error) => matches!(error, LinkError::Wire(_) | LinkError::NoHello),
            Self::Refused(refusal) => *refusal != Refusal::Oneself,
            Self::Renamed => false,
        }
    }
}

/// Returns the state of the link to a peer, as QUIC and the core measure it.
pub(super) fn report(hub: &Hub, peer: NodeId, connection: &Connection) -> LinkReport {
    let stats = connection.stats();
    let lag = hub.with(|core, _| core.view().lag_of(peer));
    LinkReport {
        from: hub.id().to_string(),
        to: peer.to_string(),
        address: connection.remote_address().to_string(),
        rtt_us: u64::try_from(stats.path.rtt.as_micros()).unwrap_or(u64::MAX),
        lag: lag.operations,
        queued: lag.queued,
        sent_bytes: stats.udp_tx.bytes,
        received_bytes: stats.udp_rx.bytes,
        lost_packets: stats.path.lost_packets,
    }
}

#[cfg(test)]
mod tests {
    //! Tests with peers that know the secret but break the rules. The node closes the link with the code of the
    //! broken rule, and goes on.

    use std::{net::SocketAddr, path::PathBuf};

    use quinn::Endpoint;
    use rcgen::{CertificateParams, SanType};
    use tempfile::TempDir;
    use tokio::time::timeout;

    use super::*;
    use crate::{
        cluster::{
            Mesh, MeshConfig, NodeKey, Security,
            credentials::{
                identity::{SERVER_NAME, TlsIdentity},
                security::Credentials,
            },
            endpoint::EndpointSettings,
            peer_requests::MAX_QUESTION_BYTES,
        },
        proto::{
            CoreLimits, Position,
            wire::{Proof, ProtocolRange},
        },
    };

    const CLUSTER: &str = "link";
    const TIMEOUT: Duration = Duration::from_secs(30);
    /// The machine of a test may stand still for seconds.
    const LONG_TIMEOUT: Option<Duration> = Some(Duration::from_secs(5));
    const CONTROL: u8 = 1;
    const JOURNAL: u8 = 3;

    /// The temporary directory of one test's cluster.
    struct Place(TempDir);

    impl Place {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn secret(&self) -> PathBuf {
            self.0.path().join("secret")
        }

        async fn node(&self) -> (Arc<Hub>, Mesh) {
            let key = NodeKey::generate();
            let hub = Hub::new(key.id(), CoreLimits::default(), Tasks::default());
            let hub = Arc::new(hub);
            let mut config = MeshConfig::new(CLUSTER.to_owned());
            config.security = Security::secret_file(self.secret());
            config.link_timeout = LONG_TIMEOUT;
            let mesh = Mesh::start(config, key, Arc::clone(&hub)).await.unwrap();
            (hub, mesh)
        }

        /// Returns the connection of a peer that has the right keys, and has sent nothing yet.
        async fn peer(&self, to: &Mesh) -> Peer {
            self.certified(to, |_| {}).await
        }

        /// Returns a connected peer that has sent nothing yet, with `change` applied to its certificate.
        async fn certified(&self, to: &Mesh, change: impl FnOnce(&mut CertificateParams)) -> Peer {
            let security = Security::secret_file(self.secret());
            let Credentials { own, .. } = security.load(CLUSTER).unwrap();
            let endpoint_settings = EndpointSettings::new(
                &TlsIdentity::for_tests(&own, change),
                &own,
                None,
                LONG_TIMEOUT,
            )
            .unwrap();
            Peer::connect(endpoint_settings.bind(([127, 0, 0, 1], 0).into()).unwrap(), to).await
        }

        /// Returns a connected peer that has exchanged greetings with the node.
        async fn greeted(&self, to: &Mesh) -> Peer {
            let mut peer = self.peer(to).await;
            let hello = Encoded::hello(&peer.hello).to_bytes();
            peer.say(CONTROL, &hello).await;
            let mut stream = peer.connection.accept_uni().await.unwrap();
            read_code(&mut stream).await.unwrap();
            peer.control.insert(Frames::new(stream)).hello().await.unwrap();
            sees(to, 2).await;
            peer
        }
    }

    /// A peer that sends whatever a test wants.
    struct Peer {
        endpoint: Endpoint,
        connection: Connection,
        key: NodeKey,
        hello: Hello,
        open: Vec<SendStream>,
        /// The node's control lane. The node closes a link on which it cannot write.
        control: Option<Frames>,
    }

    impl Peer {
        async fn connect(endpoint: Endpoint, to: &Mesh) -> Self {
            let connection = endpoint.connect(to.addr(), SERVER_NAME).unwrap().await.unwrap();
            let addr = endpoint.local_addr().unwrap();
            let key = NodeKey::generate();
            let proof = key.prove(&ChannelBinding::of(&connection, true));
            let hello = Hello::new(CLUSTER, key.id(), addr, Position::new(), proof);
            Self { endpoint, connection, key, hello, open: Vec::new(), control: None }
        }

        /// Sends these bytes at the beginning of a new stream, which stays open.
        async fn say(&mut self, lane: u8, bytes: &[u8]) {
            let Ok(mut stream) = self.connection.open_uni().await else {
                return; // It may be closed by then.
            };
            let _ = stream.write_all(&[&[lane], bytes].concat()).await; // It may be closed by then.
            self.open.push(stream);
        }

        /// Returns the code with which the node closes the connection.
        async fn closed(&self) -> u32 {
            match timeout(TIMEOUT, self.connection.closed()).await.expect("the link is closed") {
                ConnectionError::ApplicationClosed(close) => {
                    u32::try_from(close.error_code.into_inner()).unwrap()
                }
                other => panic!("{other:?}"),
            }
        }
    }

    async fn sees(mesh: &Mesh, count: usize) {
        let mut roster = mesh.roster();
        let seen = roster.wait_for(|roster| roster.members().len() == count);
        timeout(TIMEOUT, seen).await.expect("the roster reaches this size").unwrap();
    }

    /// Returns a frame of this kind with this header.
    fn frame(kind: u8, header: &[u8]) -> Vec<u8> {
        let length = u32::try_from(header.len()).unwrap();
        [&(6 + length).to_be_bytes()[..], &[kind, 0], &length.to_be_bytes(), header].concat()
    }

    const HAVE: u8 = 2;
    const UNKNOWN: u8 = 200;

    /// A length that no frame may have.
    const OVERSIZED: [u8; 4] = [0xff; 4];

    #[tokio::test]
    async fn a_peer_that_does_not_begin_with_a_greeting_is_rejected() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        for (lane, bytes) in [
            (CONTROL, Encoded::goodbye().to_bytes().to_vec()),
            (CONTROL, frame(UNKNOWN, b"")),
            (CONTROL, frame(HAVE, b"\xc1")),
            (CONTROL, OVERSIZED.to_vec()),
            (JOURNAL, b"".to_vec()),
            (77, b"".to_vec()),
        ] {
            let mut peer = place.peer(&mesh).await;
            peer.say(lane, &bytes).await;
            assert_eq!(peer.closed().await, MALFORMED, "{lane} {bytes:?}");
        }
        let mut peer = place.peer(&mesh).await;
        peer.say(CONTROL, b"").await;
        peer.open[0].finish().unwrap();
        assert_eq!(peer.closed().await, MALFORMED, "nothing at all");

        let _other = place.node().await;
        sees(&mesh, 2).await;
    }

    #[tokio::test]
    async fn a_silent_peer_is_rejected() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        let peer = place.peer(&mesh).await;
        assert_eq!(peer.closed().await, MALFORMED);
        assert_eq!(mesh.roster().borrow().members().len(), 1);
    }

    /// A change that makes a greeting invalid, given the peer's key and connection.
    type Change = fn(&mut Hello, &NodeKey, &Connection);

    #[tokio::test]
    async fn a_peer_with_an_invalid_greeting_is_rejected_with_the_reason() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        let other = place.greeted(&mesh).await;
        let changes: [(Change, u32); 7] = [
            (|hello, _, _| hello.cluster = "other".to_owned(), 0x21),
            (|hello, _, _| hello.node = NodeId::from_bits(0xc), 0x22),
            (|hello, _, _| hello.proof = Proof::from_bytes([0; Proof::BYTES]), 0x22),
            (|hello, key, own| hello.proof = key.prove(&ChannelBinding::of(own, false)), 0x22),
            (
                |hello, _, own| {
                    hello.proof = NodeKey::generate().prove(&ChannelBinding::of(own, true))
                },
                0x22,
            ),
            (|hello, _, _| hello.protocol = ProtocolRange::new(9, 9), 0x20),
            (|hello, _, _| hello.protocol = ProtocolRange::new(1, 0), 0x20),
        ];
        for (change, code) in changes {
            let mut peer = place.peer(&mesh).await;
            change(&mut peer.hello, &peer.key, &peer.connection);
            let hello = Encoded::hello(&peer.hello).to_bytes();
            peer.say(CONTROL, &hello).await;
            assert_eq!(peer.closed().await, code, "{:?}", peer.hello);
        }
        assert_eq!(mesh.roster().borrow().members().len(), 2);
        assert!(other.connection.close_reason().is_none());
    }

    /// Goal: a node that is deployed into such a cluster does not serve clients as a second cluster.
    #[tokio::test]
    async fn a_peer_older_than_0_2_2_is_rejected_and_keeps_a_new_node_unready() {
        let place = Place::new();
        let (hub, mesh) = place.node().await;
        let has_backplane = false;
        hub.join_status().begin(has_backplane);
        hub.join_status().handle_looked_up(clock::now());
        let mut peer = place.peer(&mesh).await;
        peer.hello.revision = 1;
        let hello = Encoded::hello(&peer.hello).to_bytes();
        peer.say(CONTROL, &hello).await;
        assert_eq!(peer.closed().await, Refusal::Outdated.code());

        let explained = async {
            while hub.join_status().obstacle(clock::now()) != Some(Refusal::OUTDATED) {
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, explained).await.expect("the node says why it is not ready");
        assert_eq!(mesh.roster().borrow().members().len(), 1);

        // With a greeting, the old node would count a member that dies at once, at each attempt.
        let mut again = Peer::connect(peer.endpoint, &mesh).await;
        let mut stream = again.connection.accept_uni().await.unwrap();
        read_code(&mut stream).await.unwrap();
        again.hello.revision = 1;
        let hello = Encoded::hello(&again.hello).to_bytes();
        again.say(CONTROL, &hello).await;
        assert!(Frames::new(stream).hello().await.is_err());
        assert_eq!(again.closed().await, Refusal::Outdated.code());

        let mut upgraded = Peer::connect(again.endpoint, &mesh).await;
        let hello = Encoded::hello(&upgraded.hello).to_bytes();
        upgraded.say(CONTROL, &hello).await;
        let mut stream = upgraded.connection.accept_uni().await.unwrap();
        read_code(&mut stream).await.unwrap();
        upgraded.control.insert(Frames::new(stream)).hello().await.unwrap();
        sees(&mesh, 2).await;
    }

    #[tokio::test]
    async fn a_peer_without_a_node_certificate_for_this_cluster_is_rejected() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        for uri in
            [None, Some("exo://link/admin"), Some("exo://other/node"), Some("https://link/node")]
        {
            let change = |params: &mut CertificateParams| {
                params.subject_alt_names.truncate(1);
                let uri = uri.map(|uri| SanType::URI(uri.try_into().unwrap()));
                params.subject_alt_names.extend(uri);
            };
            let mut peer = place.certified(&mesh, change).await;
            let hello = Encoded::hello(&peer.hello).to_bytes();
            peer.say(CONTROL, &hello).await;
            assert_eq!(peer.closed().await, NO_IDENTITY, "{uri:?}");
        }
        assert_eq!(mesh.roster().borrow().members().len(), 1);
    }

    /// Puts a false claim into a greeting, given another peer's greeting and the node's address.
    type Lie = fn(&mut Hello, &Hello, SocketAddr);

    /// Goal: no peer can take the place of another one that is there, whatever certificate it has.
    ///
    /// Method: send the exact greeting of another peer, whose proof is for another connection. Then claim
    /// addresses that are in use.
    #[tokio::test]
    async fn no_peer_takes_the_place_of_a_connected_one() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        let victim = place.greeted(&mesh).await;
        let lies: [(Lie, u32); 3] = [
            (|hello, victim, _| *hello = victim.clone(), 0x22),
            (|hello, victim, _| hello.addr = victim.addr, 0x24),
            (|hello, _, own| hello.addr = own, 0x24),
        ];
        for (lie, code) in lies {
            let mut liar = place.peer(&mesh).await;
            lie(&mut liar.hello, &victim.hello, mesh.addr());
            let hello = Encoded::hello(&liar.hello).to_bytes();
            liar.say(CONTROL, &hello).await;
            assert_eq!(liar.closed().await, code);
        }
        let roster = mesh.roster().borrow().clone();
        assert_eq!(roster.members().len(), 2);
        assert!(roster.members().iter().any(|member| member.id == victim.hello.node), "{roster}");
        assert!(victim.connection.close_reason().is_none());
    }

    #[tokio::test]
    async fn an_invalid_frame_ends_only_its_own_link() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        let _other = place.node().await;
        for bytes in [
            frame(HAVE, b"\xc1"),
            frame(HAVE, b""),
            [0; 64].to_vec(),
            OVERSIZED.to_vec(),
            [7, 0, 0, 0].to_vec(),
        ] {
            for lane in 1..=4 {
                sees(&mesh, 2).await;
                let mut peer = place.peer(&mesh).await;
                let hello = Encoded::hello(&peer.hello).to_bytes();
                peer.say(CONTROL, &hello).await;
                sees(&mesh, 3).await;
                if lane == CONTROL {
                    peer.open[0].write_all(&bytes).await.unwrap();
                } else {
                    peer.say(lane, &bytes).await;
                }
                assert_eq!(peer.closed().await, MALFORMED, "{lane} {bytes:?}");
            }
        }
        sees(&mesh, 2).await;
    }

    /// Goal: neither what a later version may send nor invalid gossip ends a link.
    ///
    /// Method: send both, then an invalid frame, and check that only the invalid frame closed the link.
    #[tokio::test]
    async fn unknown_frames_are_skipped() {
        let place = Place::new();
        let (hub, mesh) = place.node().await;
        let mut peer = place.greeted(&mesh).await;
        let hello = Encoded::hello(&peer.hello).to_bytes();
        for bytes in [&frame(UNKNOWN, b"\xc1\xc1"), &*hello, &*hello] {
            peer.open[0].write_all(bytes).await.unwrap();
        }
        for lane in [0, 7, 77, 255] {
            peer.say(lane, &[0xff; 100]).await;
        }
        for _ in 0..300 {
            peer.say(lanes::GOSSIP, &[0xff; 100]).await;
            peer.open.pop().unwrap().finish().unwrap();
        }
        peer.say(JOURNAL, &frame(UNKNOWN, b"")).await;
        let have = Position::from_iter([(hub.id(), crate::id::Seq::new(1 << 40))]);
        peer.open[0].write_all(&Encoded::have(&have).to_bytes()).await.unwrap();
        let bad = peer.hello.node;
        let is_read = |hub: &Hub| hub.with(|core, _| core.is_linked(bad));
        assert!(is_read(&hub) && peer.connection.close_reason().is_none());
        assert_eq!(mesh.roster().borrow().members().len(), 2);
        peer.open[0].write_all(&OVERSIZED).await.unwrap();
        assert_eq!(peer.closed().await, MALFORMED);
        sees(&mesh, 1).await;
    }

    #[tokio::test]
    async fn a_peer_that_leaves_is_gone_at_once_and_another_may_join() {
        let place = Place::new();
        let (_hub, mesh) = place.node().await;
        let peer = place.greeted(&mesh).await;
        peer.connection.close(LEFT.into(), b"left");
        sees(&mesh, 1).await;
        let again = place.greeted(&mesh).await;
        let addr: SocketAddr = again.hello.addr;
        let roster = mesh.roster().borrow().clone();
        assert!(roster.members().iter().any(|member| member.addr == addr), "{roster}");
    }

    #[tokio::test]
    async fn a_peer_request_of_the_maximum_size_is_answered() {
        let length = |question: Bytes| async move { Bytes::from(question.len().to_string()) };
        let place = Place::new();
        let (_hub, asking) = place.node().await;
        let (hub, answering) = place.node().await;
        answering.peer_requests().set_handler(Box::new(move |question| Box::pin(length(question))));
        // The link may not be up yet, and a busy machine may be too slow for an attempt.
        let answered = async {
            let expected = MAX_QUESTION_BYTES.to_string();
            let ask = || asking.peer_requests().ask(hub.id(), vec![0; MAX_QUESTION_BYTES].into());
            while !ask().await.is_ok_and(|answer| answer == expected) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(TIMEOUT, answered).await.expect("an answer");
    }

    /// Goal: heartbeats go on while operations of a peer wait for the core's lock.
    #[tokio::test]
    #[ignore = "full tier: outlasts the timeout of links"]
    async fn a_long_hold_of_the_lock_is_no_death() {
        let place = Place::new();
        let ((hub, mesh), (busy, busy_mesh)) = (place.node().await, place.node().await);
        sees(&mesh, 2).await;
        sees(&busy_mesh, 2).await;
        let mut events = [mesh.events(), busy_mesh.events()];
        let holding = move || busy.read(|_| std::thread::sleep(Duration::from_secs(4)));
        let holding = tokio::task::spawn_blocking(holding);
        let topic = crate::id::TopicName::parse("/a").unwrap();
        while !holding.is_finished() {
            let to = crate::proto::Recipients::Everyone;
            hub.with(|core, now| core.publish(&topic, to, "m".into(), now)).unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let view = hub.read(|core| core.replica().applied().clone());
        timeout(TIMEOUT, hub.until_reported(|core| core.has_handed_over(&view))).await.unwrap();
        for events in &mut events {
            while let Ok(event) = events.try_recv() {
                assert!(matches!(event, crate::proto::MemberEvent::Joined(_)), "{event}");
            }
        }
    }
}
