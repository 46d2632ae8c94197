//! Beacons that need no multicast: a node on a default port of loopback sends them to the ports next to its own.
//!
//! They arrive at the socket for QUIC, where a [`BeaconTap`] copies them. QUIC drops them without an answer, because they
//! have no valid connection id. So a node of another cluster, or of a version without a tap, takes no notice. A dial
//! would make it warn of a rejected peer.
//!
//! The socket that sends them is never read. Windows reports an empty port as an error of the next read, and another
//! program may answer anything.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::{sync::broadcast, time::sleep_until};
use tracing::{debug, debug_span, trace};

use super::{Beacon, Kind, MAGIC, schedule::BeaconSchedule};
use crate::{
    base::clock,
    cluster::{
        credentials::keys::{Keys, random_bytes},
        discovery::DiscoveryHandle,
        endpoint::PORTS,
        seeds::FIRST_PORT,
    },
    id::NodeId,
    proto::wire::ProtocolRange,
};

/// Copies the beacons that arrive at a node's socket for QUIC.
#[derive(Clone, Debug)]
pub(crate) struct BeaconTap(broadcast::Sender<Vec<u8>>);

impl BeaconTap {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(MAX_WAITING))
    }

    /// Returns the socket to use instead of `socket`. It is the same one, unless its address has neighbors.
    pub(crate) fn attach(&self, socket: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        if socket.local_addr().is_ok_and(has_neighbors) {
            return Arc::new(TappedSocket { socket, tap: self.clone() });
        }
        socket
    }

    /// Starts to exchange beacons with nodes on neighboring ports of this machine, until the node ends. Does nothing
    /// without keys, on a replacement network, or if the node's address has no neighboring ports.
    ///
    /// The first of `keys` encrypts outgoing beacons.
    pub(super) fn start(&self, node: NodeId, keys: Vec<Keys>, discovery: DiscoveryHandle) {
        if keys.is_empty() || discovery.network.is_some() || !has_neighbors(discovery.addr()) {
            return;
        }
        match open(discovery.addr()) {
            Ok(socket) => {
                let tasks = discovery.tasks.clone();
                let neighbors = Neighbors { node, keys, discovery, socket };
                tasks.spawn(debug_span!("neighbors"), neighbors.run(self.0.subscribe()));
            }
            Err(error) => debug!(%error, "cannot send beacons to neighboring ports"),
        }
    }
}

/// The task that sends beacons to the neighboring ports, and handles those from there.
struct Neighbors {
    node: NodeId,
    keys: Vec<Keys>,
    discovery: DiscoveryHandle,
    socket: UdpSocket,
}

impl Neighbors {
    /// Queries the neighboring ports on a schedule, and handles incoming beacons, until the node ends. `tapped`
    /// delivers the beacons that arrive on the node's QUIC socket.
    async fn run(self, mut tapped: broadcast::Receiver<Vec<u8>>) {
        let mut schedule = BeaconSchedule::new(clock::now());
        loop {
            tokio::select! {
                biased;
                () = self.discovery.tasks.cancelled() => return,
                () = sleep_until(schedule.poll_timeout().into()) => self.query_neighbors(&mut schedule),
                received = tapped.recv() => match received {
                    Ok(datagram) => self.handle_datagram(&datagram),
                    Err(broadcast::error::RecvError::Lagged(_)) => {} // Neighbors repeat their queries.
                    Err(broadcast::error::RecvError::Closed) => return,
                },
            }
        }
    }

    /// Sends a query beacon to each neighboring port that no cluster member has, and schedules the next round with
    /// random jitter.
    fn query_neighbors(&self, schedule: &mut BeaconSchedule) {
        let members = self.discovery.members.borrow().clone();
        for to in neighbors_of(self.discovery.addr()) {
            if !members.values().any(|member| *member == to) {
                self.send(Kind::Query, to);
            }
        }
        let jitter = u16::from_le_bytes(random_bytes()) % 1000;
        schedule.handle_sent(jitter.into(), clock::now());
    }

    /// Reports the sender of a valid beacon as a possible peer, and answers a query.
    fn handle_datagram(&self, datagram: &[u8]) {
        let opened = self.keys.iter().find_map(|keys| Beacon::open(keys, datagram).ok());
        let Some(beacon) = opened else {
            return trace!("ignored a datagram that is no beacon of this cluster");
        };
        if beacon.kind == Kind::Bye || !has_neighbors(beacon.addr) {
            return;
        }
        trace!(node = %beacon.node, addr = %beacon.addr, kind = ?beacon.kind, "beacon received");
        // The node with the lower id dials first, so each must hear of the other.
        if beacon.kind == Kind::Query {
            self.send(Kind::Announce, beacon.addr);
        }
        self.discovery.report_announced(beacon.node, beacon.addr);
    }

    /// Encrypts a beacon with this node's id, address and protocol versions, and sends it to `to`. Only logs a failure.
    fn send(&self, kind: Kind, to: SocketAddr) {
        let ProtocolRange { min: proto_min, max: proto_max, .. } = ProtocolRange::OURS;
        let beacon =
            Beacon { kind, node: self.node, addr: self.discovery.addr(), proto_min, proto_max };
        if let Err(error) = self.socket.send_to(&beacon.seal(&self.keys[0]), to) {
            trace!(%error, %to, "beacon not sent");
        }
    }
}

/// A socket for QUIC that also hands its beacons to a tap.
#[derive(Debug)]
struct TappedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    tap: BeaconTap,
}

impl AsyncUdpSocket for TappedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    /// Receives datagrams for QUIC, and also copies those that look like beacons to the task that handles beacons.
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(cx, buffers, metas))?;
        for (buffer, meta) in buffers.iter().zip(&metas[..count]) {
            // The system may join several datagrams of one sender. Its first beacon is enough.
            let datagram = &buffer[..meta.len.min(meta.stride)];
            // A packet of QUIC may begin alike by chance, so QUIC gets every datagram too.
            if datagram.starts_with(MAGIC) && datagram.len() <= Beacon::MAX_BYTES {
                let _ = self.tap.0.send(datagram.to_vec()); // The node may use no beacons.
            }
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }
}

fn open(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((addr.ip(), 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Returns whether `addr` is a default port of loopback. Next to any other port, other programs are more likely than
/// nodes.
fn has_neighbors(addr: SocketAddr) -> bool {
    addr.ip().is_loopback() && DEFAULT_PORTS.contains(&addr.port())
}

fn neighbors_of(addr: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    let is_near = move |port: &u16| (1..=NEIGHBORS).contains(&port.abs_diff(addr.port()));
    DEFAULT_PORTS.filter(is_near).map(move |port| SocketAddr::new(addr.ip(), port))
}

/// The ports of which a node takes the first free one by default.
const DEFAULT_PORTS: Range<u16> = FIRST_PORT..FIRST_PORT + PORTS;

/// How many ports a node tries on each side of its own.
const NEIGHBORS: u16 = 8;

/// How many beacons may wait for the task. At the limit, the oldest are dropped.
const MAX_WAITING: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_ports_of_loopback_are_neighbors() {
        let ports = |port| -> Vec<u16> {
            neighbors_of(([127, 0, 0, 1], port).into()).map(|addr| addr.port()).collect()
        };
        assert_eq!(ports(5701), Vec::from_iter(5702..=5709));
        assert_eq!(ports(5720), Vec::from_iter((5712..=5719).chain(5721..=5728)));
        assert_eq!(ports(5800), Vec::from_iter(5792..=5799));
        for addr in ["127.0.0.1:5701", "[::1]:5800"] {
            assert!(has_neighbors(addr.parse().unwrap()), "{addr}");
        }
        for addr in ["127.0.0.1:5700", "127.0.0.1:5801", "0.0.0.0:5701", "192.0.2.1:5701"] {
            assert!(!has_neighbors(addr.parse().unwrap()), "{addr}");
        }
    }
}
