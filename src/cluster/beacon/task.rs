//! The task that sends a node's beacons and receives those of others.
//!
//! A beacon is a small datagram by which a node announces itself to its machine or network. A *query* is a beacon that
//! also asks the other nodes to answer.

use std::{
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use tokio::time::sleep_until;
use tracing::{debug, debug_span, info, trace, warn};

use super::{
    Beacon, BeaconError, Kind,
    schedule::{BeaconSchedule, PendingReplies},
    sockets::Sockets,
};
use crate::{
    base::clock,
    cluster::{
        address::Interfaces,
        credentials::keys::{Keys, random_below, random_bytes},
        discovery::DiscoveryHandle,
    },
    hub::Incident,
    id::NodeId,
    proto::wire::ProtocolRange,
};

/// Starts to send and receive beacons, for `node`, until the node ends.
///
/// The first of `keys` encrypts outgoing beacons. The node does not answer queries of members. Without
/// multicast there are no beacons until a retry succeeds, which is logged.
pub(super) fn start(
    node: NodeId,
    keys: Vec<Keys>,
    interfaces: Interfaces,
    discovery: DiscoveryHandle,
) {
    if keys.is_empty() {
        debug!("beacons disabled: no secret to seal them with");
        return;
    }
    let opened = Sockets::open(interfaces.clone(), discovery.network.as_deref());
    match &opened {
        Ok(sockets) if !sockets.has_interface() => {
            warn!(every = ?RESCAN_EVERY, "no interface for beacons; checking again later");
        }
        Ok(_) => {}
        // The failure may be temporary: for example, another program may hold the port for a while.
        Err(error) => {
            warn!(%error, every = ?REOPEN_EVERY, "beacons unavailable by multicast; other nodes may not find this one until a retry succeeds");
        }
    }
    let tasks = discovery.tasks.clone();
    tasks.spawn(debug_span!("beacons"), async move {
        let sockets = match opened {
            Ok(sockets) => Some(sockets),
            Err(_) => reopen(&interfaces, &discovery).await,
        };
        if let Some(sockets) = sockets {
            BeaconTask::new(node, keys, discovery, sockets).run().await;
        }
    });
}

/// Tries to open the sockets again and again. Returns `None` if the node ends first.
async fn reopen(interfaces: &Interfaces, discovery: &DiscoveryHandle) -> Option<Sockets> {
    while tokio::time::timeout(REOPEN_EVERY, discovery.tasks.cancelled()).await.is_err() {
        match Sockets::open(interfaces.clone(), discovery.network.as_deref()) {
            Ok(sockets) => {
                info!("beacons available again; multicast discovery resumes");
                return Some(sockets);
            }
            Err(error) => debug!(%error, "beacons still unavailable"),
        }
    }
    None
}

/// The beacon task of one node.
struct BeaconTask {
    node: NodeId,
    keys: Vec<Keys>,
    discovery: DiscoveryHandle,
    sockets: Sockets,
    rescan_at: Instant,
    schedule: BeaconSchedule,
    pending_replies: PendingReplies,
    /// True once this node has warned that another node on this machine has a different cluster name or
    /// secret.
    has_warned_of_neighbor: bool,
}

impl BeaconTask {
    /// Creates the state of the task that sends and receives the beacons of `node`. Its first beacon is due at once.
    fn new(node: NodeId, keys: Vec<Keys>, discovery: DiscoveryHandle, sockets: Sockets) -> Self {
        let now = clock::now();
        let pending_replies = PendingReplies::default();
        let schedule = BeaconSchedule::new(now);
        let rescan_at = now + RESCAN_EVERY;
        Self {
            node,
            keys,
            discovery,
            sockets,
            rescan_at,
            schedule,
            pending_replies,
            has_warned_of_neighbor: false,
        }
    }

    /// Sends and receives beacons until the node ends, and then announces that it leaves.
    async fn run(mut self) {
        let tasks = self.discovery.tasks.clone();
        let mut group_buffer = [0; BUFFER_BYTES];
        let mut own_buffer = [0; BUFFER_BYTES];
        loop {
            self.send_what_is_due(clock::now());
            let due = self.poll_timeout().into();
            tokio::select! {
                biased;
                () = tasks.cancelled() => break,
                received = self.sockets.receive(&mut group_buffer, &mut own_buffer) => {
                    match received {
                        Ok((datagram, from)) => {
                            self.handle_datagram(datagram, from, clock::now());
                        }
                        Err(error) => self.handle_error(&error).await,
                    }
                }
                () = sleep_until(due) => {}
            }
        }
        self.broadcast(Kind::Bye);
    }

    /// Reports the sender of a valid beacon as a possible peer. Queues an answer to a query of a non-member.
    fn handle_datagram(&mut self, datagram: &[u8], from: SocketAddr, now: Instant) {
        let beacon = match self.open(datagram) {
            Ok(beacon) => beacon,
            Err(reason @ BeaconError::OtherCluster) => {
                return self.handle_other_cluster(from, reason);
            }
            // A later version of exosphere sent this beacon.
            Err(reason @ (BeaconError::UnknownVersion(_) | BeaconError::UnknownKind(_))) => {
                trace!(%from, %reason, "ignored a beacon of another cluster or version");
                return;
            }
            Err(reason) => return self.discovery.warnings.note(Incident::Beacon, from, reason),
        };
        if beacon.node == self.node {
            return;
        }
        trace!(node = %beacon.node, addr = %beacon.addr, kind = ?beacon.kind, "beacon received");
        if beacon.kind == Kind::Query && !self.discovery.members.borrow().contains_key(&beacon.node)
        {
            let pause = random_below(PendingReplies::LONGEST_PAUSE);
            self.pending_replies.handle_query(beacon.node, from, pause, now);
        }
        if beacon.kind == Kind::Bye {
            return self.discovery.join_status.reachability().handle_bye(beacon.node);
        }
        self.discovery.report_announced(beacon.node, beacon.addr);
        // The node may have chosen its address before its network came.
        let sender = SocketAddr::new(from.ip(), beacon.addr.port());
        let likely = if from.ip().is_loopback() { beacon.addr } else { sender };
        let unlinked_for =
            self.discovery.join_status.reachability().handle_beacon(beacon.node, likely, now);
        if likely != beacon.addr && unlinked_for >= LINKS_WITHIN {
            self.discovery.report_announced(beacon.node, likely);
        }
    }

    /// Handles a beacon of another cluster name or secret, which is quite usual. But if this node has been
    /// alone for a while, and the other one is on the same machine, that is logged once as a likely mistake.
    fn handle_other_cluster(&mut self, from: SocketAddr, reason: BeaconError) {
        trace!(%from, %reason, "ignored a beacon of another cluster or version");
        let is_lonely = !self.schedule.is_in_startup_phase() && self.is_alone();
        if is_lonely && from.ip().is_loopback() && !self.has_warned_of_neighbor {
            self.has_warned_of_neighbor = true;
            self.discovery.warnings.note(Incident::Neighbor, from, reason);
        }
    }

    /// Opens a beacon that any of the keys has sealed.
    fn open(&self, datagram: &[u8]) -> Result<Beacon, BeaconError> {
        let opened = self.keys.iter().map(|keys| Beacon::open(keys, datagram));
        let mut ours = opened.filter(|opened| *opened != Err(BeaconError::OtherCluster));
        ours.next().unwrap_or(Err(BeaconError::OtherCluster))
    }

    /// Waits a little, so that a lasting error does not make the loop spin.
    async fn handle_error(&self, error: &io::Error) {
        debug!(%error, "cannot receive beacons");
        let _ = tokio::time::timeout(AFTER_ERROR, self.discovery.tasks.cancelled()).await;
    }

    /// Rescans the interfaces, sends the queued answers, and sends this node's beacon, each if it is due.
    fn send_what_is_due(&mut self, now: Instant) {
        if self.rescan_at <= now {
            self.rescan_at = now + RESCAN_EVERY;
            match self.sockets.rescan() {
                Ok(true) => self.schedule = BeaconSchedule::new(now),
                Ok(false) => {}
                Err(error) => {
                    self.discovery.warnings.note(Incident::Multicast, "interfaces", error)
                }
            }
        }
        while let Some(to) = self.pending_replies.poll_transmit(now) {
            let answer = self.sealed(Kind::Announce);
            if let Err(error) = self.sockets.send_to(&answer, to) {
                debug!(%error, %to, "answer to a beacon not sent");
            }
        }
        if self.schedule.poll_timeout() <= now {
            // A node that has just started or has no peer asks others to answer.
            let is_looking = self.schedule.is_in_startup_phase() || self.is_alone();
            self.broadcast(if is_looking { Kind::Query } else { Kind::Announce });
            // Random jitter for the pause before the next beacon.
            let jitter = u16::from_le_bytes(random_bytes()) % 1000;
            self.schedule.handle_sent(jitter.into(), now);
        }
    }

    fn broadcast(&self, kind: Kind) {
        let sent = self.sockets.broadcast(&self.sealed(kind));
        self.discovery.warnings.set(Incident::Multicast, "beacon", sent.err());
    }

    fn is_alone(&self) -> bool {
        self.discovery.members.borrow().keys().all(|node| *node == self.node)
    }

    fn sealed(&self, kind: Kind) -> Vec<u8> {
        let ProtocolRange { min: proto_min, max: proto_max, .. } = ProtocolRange::OURS;
        let addr = self.discovery.addr();
        Beacon { kind, node: self.node, addr, proto_min, proto_max }.seal(&self.keys[0])
    }

    fn poll_timeout(&self) -> Instant {
        let scheduled = self.schedule.poll_timeout().min(self.rescan_at);
        self.pending_replies.poll_timeout().map_or(scheduled, |answer| answer.min(scheduled))
    }
}

/// One byte more than the longest beacon, so that a longer datagram is recognized.
const BUFFER_BYTES: usize = Beacon::MAX_BYTES + 1;

/// How often the node checks which interfaces there are.
const RESCAN_EVERY: Duration = Duration::from_secs(5);

/// After how long without a link the node also dials the address from which a peer's beacons come.
const LINKS_WITHIN: Duration = Duration::from_millis(600);

/// How often the node tries to open the sockets, if it could not.
const REOPEN_EVERY: Duration = Duration::from_secs(5);

/// How long the node pauses after a receive error before it reads the socket again.
const AFTER_ERROR: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use tokio::{
        sync::{mpsc, watch},
        time::timeout,
    };

    use super::*;
    use crate::{
        base::Tasks,
        cluster::{DiscoveredAddress, credentials::secret::Secret},
        proto::SmallMap,
    };

    /// A node that sends and receives beacons, and knows no members.
    struct Heard {
        discoveries: mpsc::Receiver<DiscoveredAddress>,
        members: watch::Sender<SmallMap<NodeId, SocketAddr>>,
        tasks: Tasks,
    }

    fn node(id: u64, secret: [u8; 32]) -> Heard {
        node_with(id, &[secret])
    }

    fn node_with(id: u64, secrets: &[[u8; 32]]) -> Heard {
        let (discovery, discoveries, members) = DiscoveryHandle::for_tests();
        let tasks = discovery.tasks.clone();
        let addr = ([127, 0, 0, 1], id as u16).into();
        let keys = secrets.iter().map(keys).collect();
        start(NodeId::from_bits(id), keys, Interfaces::Loopback, discovery.at(addr));
        Heard { discoveries, members, tasks }
    }

    fn keys(secret: &[u8; 32]) -> Keys {
        Keys::derive(&Secret::from_bytes(secret.to_vec()).unwrap(), "chat")
    }

    fn discovered(id: u64) -> DiscoveredAddress {
        let (node, addr) = (Some(NodeId::from_bits(id)), ([127, 0, 0, 1], id as u16).into());
        DiscoveredAddress { node, addr, is_announced: true }
    }

    async fn heard(node: &mut Heard, id: u64) {
        let heard = async {
            while node.discoveries.recv().await.expect("the task runs") != discovered(id) {}
        };
        timeout(Duration::from_secs(10), heard).await.expect("a beacon within ten seconds");
    }

    #[tokio::test]
    async fn nodes_of_one_machine_hear_each_other() {
        let secret = random_bytes();
        let (mut a, mut b) = (node(1, secret), node(2, secret));
        heard(&mut a, 2).await;
        heard(&mut b, 1).await;
        let mut c = node(3, secret);
        heard(&mut c, 1).await;
        heard(&mut c, 2).await;
        heard(&mut a, 3).await;
        for node in [a, b, c] {
            node.tasks.shutdown(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test]
    async fn a_beacon_of_any_accepted_secret_is_read() {
        let [old, new] = [random_bytes(), random_bytes()];
        let (mut a, mut b) = (node_with(1, &[old, new]), node_with(2, &[new, old]));
        heard(&mut a, 2).await;
        heard(&mut b, 1).await;
    }

    /// Goal: a new node finds nodes that seldom send beacons by now, because they answer its query.
    ///
    /// Method: send queries until the node announces itself. While it is alone, its own beacons are
    /// queries.
    #[tokio::test]
    async fn a_query_of_an_unknown_node_is_answered() {
        let secret = random_bytes();
        let (keys, old) = (keys(&secret), node(1, secret));
        let asking = Sockets::open(Interfaces::Loopback, None).unwrap();
        let (node, addr) = (NodeId::from_bits(2), ([127, 0, 0, 1], 2).into());
        let query = Beacon { kind: Kind::Query, node, addr, proto_min: 1, proto_max: 1 };
        let (mut group, mut own) = ([0; BUFFER_BYTES], [0; BUFFER_BYTES]);
        let answered = async {
            loop {
                asking.broadcast(&query.seal(&keys)).unwrap();
                let quiet = Duration::from_millis(300);
                let Ok(received) = timeout(quiet, asking.receive(&mut group, &mut own)).await
                else {
                    continue;
                };
                let (datagram, _) = received.unwrap();
                match Beacon::open(&keys, datagram) {
                    Ok(Beacon { kind: Kind::Announce, node, .. }) => return node,
                    _ => continue,
                }
            }
        };
        let answered = timeout(Duration::from_secs(10), answered).await.unwrap();
        assert_eq!(answered, NodeId::from_bits(1));
        drop(old);
    }

    #[tokio::test]
    async fn a_node_sends_a_bye_beacon_when_it_ends() {
        let secret = random_bytes();
        let keys = keys(&secret);
        let listening = Sockets::open(Interfaces::Loopback, None).unwrap();
        let leaving = node(1, secret);
        leaving.members.send_replace(SmallMap::new());
        let (mut group, mut own) = ([0; BUFFER_BYTES], [0; BUFFER_BYTES]);
        let bye = async {
            loop {
                let (datagram, _) = listening.receive(&mut group, &mut own).await.unwrap();
                if matches!(Beacon::open(&keys, datagram), Ok(Beacon { kind: Kind::Bye, .. })) {
                    return;
                }
            }
        };
        // Receive while the node leaves: other nodes of this machine send beacons, too, and unread ones are
        // lost.
        let leave = leaving.tasks.shutdown(Duration::from_secs(10));
        let (bye, ()) = tokio::join!(timeout(Duration::from_secs(10), bye), leave);
        bye.expect("a goodbye");
    }

    /// Goal: a node that stays alone logs that another node on its machine has another secret.
    ///
    /// Method: let it receive the other node's beacon when it has just started, when it has a peer, from
    /// another machine, and when it has been alone for a while.
    #[tokio::test]
    async fn a_node_that_stays_alone_warns_of_a_neighbor_with_another_secret() {
        let (discovery, _heard, members) = DiscoveryHandle::for_tests();
        let sockets = Sockets::open(Interfaces::Loopback, None).unwrap();
        let [own, other] = [1, 2].map(NodeId::from_bits);
        let [here, there, far]: [SocketAddr; 3] =
            [([127, 0, 0, 1], 1), ([127, 0, 0, 1], 2), ([192, 0, 2, 1], 2)].map(Into::into);
        let mut node = BeaconTask::new(own, vec![keys(&[1; 32])], discovery.at(here), sockets);
        let beacon =
            Beacon { kind: Kind::Announce, node: other, addr: there, proto_min: 1, proto_max: 1 };
        let now = clock::now();
        let warns = |node: &mut BeaconTask, from| {
            node.handle_datagram(&beacon.seal(&keys(&[2; 32])), from, now);
            node.has_warned_of_neighbor
        };
        assert!(!warns(&mut node, there), "it has just started");
        while node.schedule.is_in_startup_phase() {
            node.schedule.handle_sent(0, now);
        }
        members.send_replace(SmallMap::from([(own, here), (other, there)]));
        assert!(!warns(&mut node, there), "it has a peer");
        members.send_replace(SmallMap::from([(own, here)]));
        assert!(!warns(&mut node, far), "it is on another machine");
        assert!(warns(&mut node, there));
    }

    #[tokio::test]
    async fn a_node_without_a_secret_sends_no_beacons() {
        let (discovery, mut heard, _members) = DiscoveryHandle::for_tests();
        start(NodeId::from_bits(1), Vec::new(), Interfaces::Loopback, discovery);
        assert_eq!(heard.recv().await, None, "no beacon task runs");
    }

    /// Goal: nodes that send beacons on the interfaces of a network hear each other on any interface.
    ///
    /// Method: use each interface that the machine has, and the loopback interface, which is always there.
    #[tokio::test]
    async fn nodes_of_one_network_hear_each_other() {
        let secret = random_bytes();
        let network = |id: u64, interface: &str| {
            let (discovery, discoveries, members) = DiscoveryHandle::for_tests();
            let tasks = discovery.tasks.clone();
            let named = Interfaces::Named(vec![interface.to_owned(), "no-such-one".to_owned()]);
            let addr = ([127, 0, 0, 1], id as u16).into();
            start(NodeId::from_bits(id), vec![keys(&secret)], named, discovery.at(addr));
            Heard { discoveries, members, tasks }
        };
        let others = Interfaces::All.addrs().unwrap().into_iter().map(|addr| addr.to_string());
        for interface in others.chain(["127.0.0.1".to_owned()]) {
            let (mut a, mut b) = (network(1, &interface), network(2, &interface));
            heard(&mut a, 2).await;
            heard(&mut b, 1).await;
        }
    }
}
