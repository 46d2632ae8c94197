//! A node's end of its backplane: a socket for QUIC, and the task that keeps the carrier running.
//!
//! The *carrier* is the client of the broker. An *echo* is this node's own announcement, which the broker has sent
//! back.

use std::{
    error::Error,
    future::pending,
    io,
    net::{Ipv6Addr, SocketAddr},
    panic::AssertUnwindSafe,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Span, debug, info, info_span, warn};

use super::{Backplane, BackplaneError, Broker, DynCarrier, Failure, Outage, OutageStage};
use crate::{
    base::{Tasks, clock, message_of},
    cluster::{
        credentials::secret::encode,
        discovery::DiscoveryHandle,
        network::{Network, Socket},
        seeds::FIRST_PORT,
    },
    id::NodeId,
    proto::Backoff,
};

/// A datagram on its way to the broker.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Datagram {
    /// The channel to publish it to. It has letters, digits, dots and any of `-_%`.
    pub channel: String,
    /// What to publish.
    pub payload: Bytes,
}

/// The datagrams of one node, which a [`Carrier`](crate::Carrier) carries.
#[derive(Debug)]
pub struct Datagrams {
    node: NodeId,
    channels: [String; 2],
    outgoing: mpsc::Receiver<Datagram>,
    incoming: mpsc::Sender<(SocketAddr, Bytes)>,
    health: Arc<Health>,
    discovery: DiscoveryHandle,
}

impl Datagrams {
    /// Returns the two channels to subscribe to: the node's own, and that of all nodes.
    pub fn channels(&self) -> &[String; 2] {
        &self.channels
    }

    /// Waits for the next datagram to publish.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready loses no datagram.
    pub async fn next(&mut self) -> Datagram {
        match self.outgoing.recv().await {
            Some(datagram) => datagram,
            None => pending().await, // The node has ended, and this carrier is about to.
        }
    }

    /// Returns the next datagram to publish if there is one now, for carriers that send several at once.
    pub fn try_next(&mut self) -> Option<Datagram> {
        self.outgoing.try_recv().ok()
    }

    /// Hands over what was published on one of the [channels](Self::channels). Does not wait: if the node is
    /// too busy, the datagram is lost.
    pub fn receive(&self, payload: impl Into<Bytes>) {
        let mut payload = payload.into();
        // Ignore unknown formats: a later version, or another program, may publish on the channel.
        let is_ours = (HEAD_BYTES..=LONGEST_MESSAGE).contains(&payload.len());
        if !is_ours || payload.get_u8() != VERSION {
            return;
        }
        let node = NodeId::from_bits(payload.get_u64());
        // A message without a datagram is an announcement.
        if payload.has_remaining() {
            let _ = self.incoming.try_send((address(node), payload)); // QUIC resends what is lost.
        } else if node == self.node {
            self.discovery.join_status.handle_backplane_works(clock::now());
            self.health.handle_echo();
        } else {
            self.discovery.report_announced(node, address(node));
        }
    }
}

/// Tracks whether the node's own announcements come back from the broker, which shows that both directions work.
#[derive(Debug)]
struct Health {
    broker: String,
    echo_times: Mutex<Option<Echoes>>,
    outage: Mutex<Outage>,
}

/// When announcements came back on the current connection.
#[derive(Clone, Copy, Debug)]
struct Echoes {
    first: Instant,
    last: Instant,
}

impl Health {
    fn new(broker: String) -> Self {
        Self { broker, echo_times: Mutex::default(), outage: Mutex::default() }
    }

    /// Records that this node has received its own announcement from the broker, which proves that the connection
    /// works. Logs the first such echo of each connection.
    fn handle_echo(&self) {
        let now = clock::now();
        let mut echo_times = self.echo_times.lock();
        let first = echo_times.map(|echoes| echoes.first);
        *echo_times = Some(Echoes { first: first.unwrap_or(now), last: now });
        drop(echo_times);
        if first.is_none() {
            info!(broker = self.broker, "backplane connected");
        }
    }

    /// Logs why a connection to the broker has ended or was never made, as a warning once the outage is long.
    /// `is_first_attempt` is true for the node's first attempt. Returns whether the connection had worked before it
    /// ended.
    fn handle_lost(&self, error: &Failure, is_first_attempt: bool) -> bool {
        let (broker, error): (_, &(dyn Error + 'static)) = (&self.broker, &**error);
        let now = clock::now();
        let worked_for = self.echo_times.lock().take().map(|echoes| now - echoes.first);
        let stage = self.outage.lock().handle_failure(worked_for.unwrap_or_default(), now);
        let has_worked = worked_for.is_some();
        if stage == OutageStage::BecomesLong {
            warn!(
                broker,
                error, "backplane unavailable for over 10 s: check the broker and its URL"
            );
        } else if has_worked && stage == OutageStage::Long {
            warn!(broker, error, "backplane lost again: check the broker");
        } else if has_worked {
            info!(broker, error, "backplane lost; this node is alone until it is back");
        } else if is_first_attempt {
            info!(broker, error, "backplane unavailable; this node is alone until it answers");
        } else {
            debug!(broker, error, "backplane still unavailable");
        }
        has_worked
    }
}

/// A node's end of the backplane, in the form of a socket.
#[derive(Debug)]
pub(in crate::cluster) struct BrokerSocket {
    node: NodeId,
    /// The beginning of the names of all channels.
    prefix: String,
    outgoing: mpsc::Sender<Datagram>,
    incoming: Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
}

impl BrokerSocket {
    /// Builds the broker message for `channel`. An empty `datagram` announces this node.
    fn message(&self, channel: String, datagram: &[u8]) -> Datagram {
        let mut payload = BytesMut::with_capacity(HEAD_BYTES + datagram.len());
        payload.put_u8(VERSION);
        payload.put_u64(self.node.to_bits());
        payload.put_slice(datagram);
        Datagram { channel, payload: payload.freeze() }
    }

    /// Announces the node through the broker periodically: often at first, then at a slow rate that never stops, so
    /// that nodes that have lost each other meet again. The broker echoes each announcement to this node. Returns if no
    /// echo has arrived for `ECHO_TIMEOUT`, which means that the connection is dead.
    async fn announce(&self, health: &Health, tasks: &Tasks) {
        let began = clock::now();
        let mut pauses = FIRST_PAUSES.into_iter();
        while !tasks.is_cancelled() {
            let announcement = self.message(format!("{}.all", self.prefix), &[]);
            // Wait for room in the queue, so that a busy node does not seem to be silent.
            let _ = timeout(ANNOUNCE_EVERY, self.outgoing.send(announcement)).await;
            sleep(pauses.next().unwrap_or(ANNOUNCE_EVERY)).await;
            let silent_since =
                health.echo_times.lock().map_or(began + CONNECT_GRACE, |echoes| echoes.last);
            if clock::now() > silent_since + ECHO_TIMEOUT {
                return;
            }
        }
        pending().await // The node is stopping: keep the connection open for its last datagrams.
    }
}

impl Socket for BrokerSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address(self.node))
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let node = node_at(to).ok_or(io::ErrorKind::AddrNotAvailable)?;
        let message = self.message(format!("{}.{node}", self.prefix), datagram);
        let _ = self.outgoing.try_send(message); // QUIC resends what is lost.
        Ok(())
    }

    /// Copies the next datagram from the broker into `buffer`, cut to fit. Returns its length and its sender.
    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        match self.incoming.lock().poll_recv(cx) {
            Poll::Ready(Some((from, datagram))) => {
                let len = datagram.len().min(buffer.len());
                buffer[..len].copy_from_slice(&datagram[..len]);
                Poll::Ready(Ok((len, from)))
            }
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

/// The network of a node that uses a backplane. It has a single socket.
#[derive(Debug)]
struct BrokerNetwork(Arc<BrokerSocket>);

impl Network for BrokerNetwork {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn Socket>> {
        Ok(Arc::clone(&self.0) as Arc<dyn Socket>)
    }

    fn longest_datagram(&self) -> Option<u16> {
        Some(LONGEST_DATAGRAM)
    }
}

/// The backplane of one node, before it is started.
pub(in crate::cluster) struct UnstartedBackplane {
    socket: Arc<BrokerSocket>,
    carrier: Arc<dyn DynCarrier>,
    /// True if the carrier is the application's code, which runs on the application's runtime.
    is_custom_carrier: bool,
    broker: String,
    to_broker: mpsc::Receiver<Datagram>,
    from_broker: mpsc::Sender<(SocketAddr, Bytes)>,
}

impl UnstartedBackplane {
    /// Prepares the backplane of `node`. It connects to nothing yet.
    pub(in crate::cluster) fn new(
        backplane: &Backplane,
        node: NodeId,
        cluster: &str,
        has_secret: bool,
    ) -> Result<Self, BackplaneError> {
        let carrier = backplane.carrier()?;
        if !has_secret && !backplane.is_local() {
            return Err(BackplaneError::NoSecret);
        }
        let (outgoing, to_broker) = mpsc::channel(MAX_OUTGOING);
        let (from_broker, incoming) = mpsc::channel(MAX_INCOMING);
        // Dots, asterisks and spaces are special in NATS subjects.
        let prefix = format!("exosphere.{}", encode(cluster));
        let socket = BrokerSocket { node, prefix, outgoing, incoming: Mutex::new(incoming) };
        let broker = backplane.to_string();
        let is_custom_carrier = matches!(backplane.0, Broker::Own(_));
        Ok(Self {
            socket: Arc::new(socket),
            carrier,
            is_custom_carrier,
            broker,
            to_broker,
            from_broker,
        })
    }

    /// Returns the network on which the node opens its endpoint.
    pub(in crate::cluster) fn network(&self) -> Arc<dyn Network> {
        Arc::new(BrokerNetwork(Arc::clone(&self.socket)))
    }

    /// Starts the task that relays datagrams through the broker, and reports the nodes that announce themselves to
    /// `discovery`. Dropping the returned guard stops the task. A built-in carrier runs on the runtime `peers`, and the
    /// application's own carrier on the caller's.
    pub(in crate::cluster) fn start(self, discovery: DiscoveryHandle, peers: &Handle) -> DropGuard {
        let Self {
            socket,
            carrier,
            is_custom_carrier,
            broker,
            to_broker: outgoing,
            from_broker: incoming,
        } = self;
        let BrokerSocket { node, ref prefix, .. } = *socket;
        let channels = [format!("{prefix}.{node}"), format!("{prefix}.all")];
        let health = Arc::new(Health::new(broker));
        let datagrams = Datagrams { node, channels, outgoing, incoming, health, discovery };
        let ending = CancellationToken::new();
        let guard = ending.clone().drop_guard();
        let span = info_span!(parent: Span::current(), "backplane");
        // Spawned outside the node's task set, because the node sends its last datagrams after those tasks
        // have ended.
        let tasks = if is_custom_carrier { Tasks::guarded() } else { Tasks::guarded().on(peers) };
        tasks.spawn(span, async move {
            tokio::select! {
                () = ending.cancelled() => {}
                () = run(carrier, socket, datagrams) => {}
            }
        });
        guard
    }
}

/// Runs the carrier, which relays datagrams through the broker, and restarts it with backoff whenever it returns,
/// panics or stops echoing this node's announcements. Marks the backplane as down until a connection works.
async fn run(carrier: Arc<dyn DynCarrier>, socket: Arc<BrokerSocket>, mut datagrams: Datagrams) {
    let tasks = datagrams.discovery.tasks.clone();
    let health = Arc::clone(&datagrams.health);
    let mut failures: u32 = 0;
    let mut is_first_attempt = true;
    let join_status = Arc::clone(&datagrams.discovery.join_status);
    let mark_as_down = || {
        let works = false;
        join_status.reachability().handle_backplane(works, clock::now());
    };
    mark_as_down();
    loop {
        while datagrams.try_next().is_some() {} // A lost connection's datagrams are too old.
        let carried = AssertUnwindSafe(carrier.carry(&mut datagrams)).catch_unwind();
        let ended = tokio::select! {
            ended = carried => ended.unwrap_or_else(|panic| Err(message_of(&*panic).into())),
            () = socket.announce(&health, &tasks) => Err("the broker does not answer".into()),
        };
        let error = ended.err().unwrap_or_else(|| Failure::from("the carrier has ended"));
        mark_as_down();
        let has_worked = health.handle_lost(&error, is_first_attempt);
        failures = if has_worked { 0 } else { failures.saturating_add(1) };
        is_first_attempt = false;
        sleep(RECONNECT.pause(failures)).await;
    }
}

/// Returns a node's synthetic address, which only identifies it. It is a unique local address (RFC 4193).
fn address(node: NodeId) -> SocketAddr {
    let ip = Ipv6Addr::from_bits(PRIVATE | u128::from(node.to_bits()));
    SocketAddr::new(ip.into(), FIRST_PORT)
}

/// Returns the node for which an address stands.
fn node_at(addr: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V6(addr) = addr else { return None };
    let node = NodeId::from_bits(addr.ip().to_bits() as u64);
    (address(node) == SocketAddr::V6(addr)).then_some(node)
}

const PRIVATE: u128 = 0xfd00 << 112;

const VERSION: u8 = 1;

const HEAD_BYTES: usize = 9;

/// The maximum size of a QUIC datagram, in bytes. It is large because a broker's cost per message hardly
/// depends on the size.
const LONGEST_DATAGRAM: u16 = 16 << 10;

const LONGEST_MESSAGE: usize = HEAD_BYTES + LONGEST_DATAGRAM as usize;

/// How many datagrams may wait for the broker. At the limit, further ones are dropped, which makes QUIC send
/// more slowly. A longer queue would delay heartbeats too much.
const MAX_OUTGOING: usize = 512;

/// How many datagrams from the broker may wait for the node. At the limit, further ones are dropped.
const MAX_INCOMING: usize = 1024;

/// The pauses after the first announcements on a connection.
const FIRST_PAUSES: [Duration; 5] = [
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
    Duration::from_secs(1),
    Duration::from_secs(2),
];

/// The interval between announcements after the first few on a connection.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(5);

/// How long announcements may fail to come back until the connection counts as lost.
const ECHO_TIMEOUT: Duration = Duration::from_secs(12);

/// How much longer the first announcement may take, because of a silent name server.
const CONNECT_GRACE: Duration = Duration::from_secs(8);

/// The pauses before the node connects again.
const RECONNECT: Backoff = Backoff::from_millis(100, 1_000);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_id_round_trips_through_its_synthetic_address() {
        let node = NodeId::from_bits(0x0198_c9c4_0000_00ff);
        let addr = address(node);
        assert_eq!(addr.to_string(), "[fd00::198:c9c4:0:ff]:5701");
        assert_eq!(node_at(addr), Some(node));
        for other in ["[fd00:1::1]:5701", "[fd00::1]:5702", "[::1]:5701", "127.0.0.1:5701"] {
            assert_eq!(node_at(other.parse().unwrap()), None, "{other}");
        }
    }

    /// Goal: whatever somebody publishes on a node's channels does no harm.
    #[tokio::test]
    async fn foreign_messages_on_a_channel_are_ignored() {
        let backplane = Backplane::url("unused://");
        assert!(UnstartedBackplane::new(&backplane, NodeId::from_bits(1), "chat", true).is_err());
        let (discovery, mut seen, _members) = DiscoveryHandle::for_tests();
        let (_outgoing, outgoing) = mpsc::channel(1);
        let (incoming, mut received) = mpsc::channel(1);
        let health = Health::new(String::new());
        let (node, health) = (NodeId::from_bits(1), Arc::new(health));
        let channels = ["a".to_owned(), "b".to_owned()];
        let datagrams = Datagrams { node, channels, outgoing, incoming, health, discovery };
        let other = NodeId::from_bits(2).to_bits().to_be_bytes();
        let long = [&[VERSION][..], &other, &[0; LONGEST_MESSAGE]].concat();
        for foreign in [&[][..], &[VERSION], b"hello, world", &[VERSION, 0, 0], &long] {
            datagrams.receive(foreign.to_vec());
        }
        assert!(seen.try_recv().is_err() && received.try_recv().is_err());
        datagrams.receive([&[VERSION][..], &other].concat());
        assert_eq!(seen.try_recv().unwrap().addr, address(NodeId::from_bits(2)));
        // The queue has one place, and the second datagram is dropped.
        for _ in 0..2 {
            datagrams.receive([&[VERSION][..], &other, b"datagram"].concat());
        }
        let (from, datagram) = received.try_recv().unwrap();
        assert_eq!((from, &datagram[..]), (address(NodeId::from_bits(2)), &b"datagram"[..]));
        assert!(received.try_recv().is_err());
        assert!(datagrams.health.echo_times.lock().is_none());
        datagrams.receive([&[VERSION][..], &[0, 0, 0, 0, 0, 0, 0, 1]].concat());
        let lost = || datagrams.health.handle_lost(&"gone".into(), false);
        assert!(lost() && !lost());
    }
}
