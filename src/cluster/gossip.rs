//! Finds out by gossip who is alive, by means of chitchat, which only this module uses.
//!
//! One forged datagram can crash chitchat's own transport. So its messages travel inside the connections
//! between members, whose ends are known, and [`precheck`] reads each of them first.
//!
//! ```text
//! mesh --handle--> precheck --> known --> chitchat --outgoing--> mesh
//!                                            |
//!                                   live members --> roster --> members()
//!                                                       ^
//!                               mesh --link timeouts----+
//! ```

mod carrier;
#[cfg(test)]
mod forge;
#[cfg(fuzzing)]
pub(crate) mod fuzz;
mod precheck;
mod roster;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable,
    FailureDetectorConfig, NodeState, spawn_chitchat,
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tracing::{debug, debug_span};

use self::{
    carrier::{Activity, GossipTransport, Incoming},
    precheck::{GENERATION, Member, Precheck, without},
    roster::{HOLD, KnownMembers, MemberTable},
};
use super::own_address::Move;
use crate::{
    base::{Tasks, clock},
    id::NodeId,
    proto::{Announcement, SmallMap, SmallSet, licensing::LicenseAnnouncement},
};

pub(crate) use carrier::GossipTraffic;
pub(crate) use precheck::{MAX_MESSAGE_BYTES, Refusal};

/// The gossip of one node. It runs until the tasks that were passed to `start` end.
///
/// It has no socket. The messages that it sends leave through a channel, each with the address that a member
/// advertises. The messages that arrive are passed to [`handle`](Self::handle).
pub(crate) struct Gossip {
    cluster: String,
    outgoing: mpsc::Sender<(SocketAddr, Bytes)>,
    instance: watch::Sender<Arc<Instance>>,
    /// What this node announces, for a further instance.
    entries: Mutex<BTreeMap<String, String>>,
    link_timeouts: mpsc::Sender<NodeId>,
    known_members: Arc<Mutex<KnownMembers>>,
    activity: Arc<Activity>,
    members: watch::Receiver<SmallMap<NodeId, SocketAddr>>,
    announcements: watch::Receiver<Announcements>,
}

/// A running chitchat. It cannot change its address, so a node that takes another name starts a further one.
struct Instance {
    own: Member,
    chitchat: ChitchatHandle,
    incoming: mpsc::Sender<Incoming>,
    precheck: Precheck,
}

impl Instance {
    async fn start(
        own: Member,
        cluster: &str,
        entries: Vec<(String, String)>,
        outgoing: mpsc::Sender<(SocketAddr, Bytes)>,
        activity: Arc<Activity>,
    ) -> Arc<Self> {
        let (incoming, arriving) = mpsc::channel(MAX_WAITING);
        let carrier = GossipTransport::new(arriving, outgoing, activity);
        let started = spawn_chitchat(config(own, cluster), entries, &carrier).await;
        let chitchat = started.expect("a carrier always opens, and there are no seeds to resolve");
        Arc::new(Self { own, chitchat, incoming, precheck: Precheck::new(own, cluster.to_owned()) })
    }
}

impl Gossip {
    /// Starts to gossip as `node` of `cluster`, which peers reach at `addr`.
    ///
    /// The node announces `announcement` about itself. Messages leave through `outgoing`, each with the
    /// address that a member advertises. If that channel is full, they are dropped. Gossip runs on the
    /// runtime of the caller.
    pub(crate) async fn start(
        node: NodeId,
        cluster: &str,
        addr: SocketAddr,
        announcement: &Announcement,
        outgoing: mpsc::Sender<(SocketAddr, Bytes)>,
        tasks: &Tasks,
    ) -> Self {
        let own = (node, addr);
        let activity = Arc::<Activity>::default();
        let entries = announcement.entries().into_iter();
        let entries: Vec<_> = entries.map(|(key, value)| (key.to_owned(), value)).collect();
        let instance =
            Instance::start(own, cluster, entries.clone(), outgoing.clone(), activity.clone())
                .await;
        let (instance, instances) = watch::channel(instance);
        let (shown, members) = watch::channel(SmallMap::from([own]));
        let (announcements_sender, announcements) = watch::channel(Announcements::default());
        announcements_sender.send_modify(|first| {
            first.by_member.insert(node, Arc::new(announcement.clone()));
        });
        let known_members = Arc::<Mutex<KnownMembers>>::default();
        let (link_timeouts, timed_out_peers) = mpsc::channel(MAX_WAITING);
        let watcher = Watcher {
            instances,
            known_members: known_members.clone(),
            timed_out_peers,
            shown,
            announcements: announcements_sender,
        };
        let gossip = Self {
            cluster: cluster.to_owned(),
            outgoing,
            instance,
            entries: Mutex::new(entries.into_iter().collect()),
            link_timeouts,
            known_members,
            activity: activity.clone(),
            members,
            announcements,
        };
        let span = debug_span!("gossip", node = %node.short());
        tasks.spawn_essential("gossip", span, watcher.run(activity, tasks.clone()));
        gossip
    }

    /// Lets the members know this node's new address.
    pub(super) async fn handle_move(&self, moved: Move) {
        match moved {
            Move::Moved(addr) => {
                self.set_entries(&[(Announcement::MOVED_TO, addr.to_string())]).await;
            }
            Move::Renamed(addr) => {
                let own = (self.instance().own.0, addr);
                let outgoing = self.outgoing.clone();
                let entries = self.entries.lock().clone().into_iter().collect();
                let started =
                    Instance::start(own, &self.cluster, entries, outgoing, self.activity.clone());
                self.instance.send_replace(started.await);
                self.set_entries(&[]).await;
            }
        }
    }

    /// Stops sending and receiving.
    pub(crate) fn abort(&self) {
        self.instance().chitchat.abort();
    }

    /// Returns the gossip traffic counters.
    pub(crate) fn traffic(&self) -> GossipTraffic {
        *self.activity.traffic.lock()
    }

    /// Begins to exchange messages with the member at `addr`, since there is a link to it now.
    pub(crate) fn meet(&self, addr: SocketAddr) {
        let instance = self.instance();
        if addr != instance.own.1 {
            // The call fails only if gossip has already stopped.
            let _ = instance.chitchat.gossip(addr);
        }
    }

    /// Notes that the last link to `node` has timed out. That node is dead unless others still hear it.
    pub(crate) fn handle_link_timeout(&self, node: NodeId) {
        // If the queue is full, the failure detector notices the death a little later.
        let _ = self.link_timeouts.try_send(node);
    }

    /// Handles a message from the member `from`, which advertises `from_addr`.
    ///
    /// # Errors
    ///
    /// The message is invalid, or the queue of incoming messages is full. Nothing was changed. The peer
    /// repeats whatever matters, so the message may be forgotten.
    pub(crate) fn handle(
        &self,
        from_addr: SocketAddr,
        from: NodeId,
        bytes: Bytes,
    ) -> Result<(), Refusal> {
        let mut traffic = self.activity.traffic.lock();
        traffic.received += 1;
        traffic.received_bytes += bytes.len() as u64;
        drop(traffic);
        // chitchat, the gossip library, gets only a valid message, and only the members that it has room for.
        let instance = self.instance();
        let digest = instance.precheck.check((from, from_addr), &bytes)?;
        let excess = self.known_members.lock().admit(from, digest);
        let message = ChitchatMessage::deserialize(&mut &without(&bytes, &excess)[..])
            .map_err(|_| Refusal::Malformed)?;
        instance.incoming.try_send((from_addr, message)).map_err(|_| Refusal::Busy)
    }

    /// Returns the live members, including this node, with the addresses that they advertise.
    pub(crate) fn members(&self) -> watch::Receiver<SmallMap<NodeId, SocketAddr>> {
        self.members.clone()
    }

    /// Returns what members announce about themselves. It is at least as new as [`members`](Self::members).
    pub(crate) fn announcements(&self) -> watch::Receiver<Announcements> {
        self.announcements.clone()
    }

    /// Sets what this node announces about itself from now on.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, part of the announcement may not be sent.
    pub(crate) async fn announce(&self, announcement: &Announcement) {
        self.set_entries(&announcement.entries()).await;
    }

    /// Sets what this node announces about licences from now on.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, part of the announcement may not be sent.
    pub(crate) async fn announce_licenses(&self, announcement: &LicenseAnnouncement) {
        self.set_entries(&announcement.entries()).await;
    }

    /// Announces that this node is leaving, and waits briefly until the other members are notified.
    ///
    /// # Cancel safety
    ///
    /// Once the future was polled, the others learn of it in time, even if it is dropped.
    pub(crate) async fn leave(&self) {
        let mut peers: SmallSet<_> = self.members.borrow().values().copied().collect();
        let instance = self.instance();
        peers.remove(&instance.own.1);
        let state = |chitchat: &mut Chitchat| {
            chitchat.self_node_state().set(LEFT, "1");
            self.activity.unnotified_peers.send_replace(peers.clone());
        };
        instance.chitchat.with_chitchat(state).await;
        // Contact every peer: regular rounds would reach only some before the timeout.
        for addr in &peers {
            self.meet(*addr);
        }
        let mut unnotified_peers = self.activity.unnotified_peers.subscribe();
        if timeout(GOSSIP_INTERVAL * 2, unnotified_peers.wait_for(SmallSet::is_empty))
            .await
            .is_err()
        {
            debug!("some members were not notified that this node leaves");
        } else if !peers.is_empty() {
            tokio::time::sleep(SENT_WITHIN).await;
        }
    }

    /// Sets entries of this node's own gossip state.
    async fn set_entries(&self, entries: &[(&str, String)]) {
        let changes = entries.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
        self.entries.lock().extend(changes);
        let state = |chitchat: &mut Chitchat| {
            let own = chitchat.self_node_state();
            // An entry that keeps its value keeps its version.
            for (key, value) in &*self.entries.lock() {
                own.set(key, value);
            }
        };
        self.instance().chitchat.with_chitchat(state).await;
    }

    fn instance(&self) -> Arc<Instance> {
        Arc::clone(&self.instance.borrow())
    }
}

/// The announcements of the members, including this node.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Announcements {
    /// The announcements of the live members.
    pub(crate) by_member: SmallMap<NodeId, Arc<Announcement>>,
    /// The seat requests and tokens of the members that have a node limit, also of those that leave.
    pub(crate) licenses: SmallMap<NodeId, LicenseAnnouncement>,
    /// The members that have announced that they leave.
    pub(crate) left: BTreeSet<NodeId>,
    /// The addresses whose nodes have left. For some minutes, nodes that start later learn these too.
    pub(crate) vacated: SmallMap<SocketAddr, NodeId>,
    /// The nodes that have announced a URL, by address. For some minutes, this includes those that are gone.
    pub(crate) with_urls: Vec<(SocketAddr, Announcement)>,
}

/// The task that publishes what chitchat believes about the members.
struct Watcher {
    instances: watch::Receiver<Arc<Instance>>,
    known_members: Arc<Mutex<KnownMembers>>,
    /// The members whose last link has timed out.
    timed_out_peers: mpsc::Receiver<NodeId>,
    shown: watch::Sender<SmallMap<NodeId, SocketAddr>>,
    announcements: watch::Sender<Announcements>,
}

impl Watcher {
    /// Follows each instance of chitchat, the gossip library, and then shuts it down.
    async fn run(mut self, activity: Arc<Activity>, tasks: Tasks) {
        while !tasks.is_cancelled() && tasks.failure().is_none() {
            let instance = Arc::clone(&self.instances.borrow_and_update());
            self.follow(&instance, &activity, &tasks).await;
            let ended = instance.chitchat.termination_watcher();
            if instance.chitchat.initiate_shutdown().is_ok() {
                let _ = ended.await;
            }
        }
    }

    /// Publishes the live members and their announcements, until the node ends or has another instance. Fails the node
    /// if chitchat ends first.
    ///
    /// After each `REFRESH_INTERVAL`, also updates the set of known members, and the addresses whose nodes have left.
    async fn follow(&mut self, instance: &Instance, activity: &Activity, tasks: &Tasks) {
        let Instance { own, chitchat, .. } = instance;
        let mut roster = MemberTable::new(*own, LONGEST_GAP, clock::now());
        let mut refresh_at = clock::now();
        let mut live = chitchat.chitchat().lock().await.live_nodes_watcher();
        let mut ended = std::pin::pin!(chitchat.termination_watcher());
        loop {
            let pause = if roster.shown().len() > 1 { LONGEST_GAP / 2 } else { REFRESH_INTERVAL };
            tokio::select! {
                biased;
                () = tasks.cancelled() => return,
                Ok(()) = self.instances.changed() => return,
                ended = &mut ended => {
                    // The node would no longer notice the death of a member.
                    tasks.fail("gossip", format!("chitchat has ended: {ended:?}"));
                    return;
                }
                Ok(()) = live.changed() => {
                    let (alive, mut announcements) = read_live(&live.borrow_and_update());
                    announcements.vacated.clone_from(&self.announcements.borrow().vacated);
                    announcements.with_urls =
                        read_with_urls(chitchat.chitchat().lock().await.node_states());
                    roster.handle_alive(alive, announcements.left.clone(), clock::now());
                    send_if_changed(&self.announcements, &announcements);
                }
                Some(node) = self.timed_out_peers.recv() => roster.handle_link_timeout(node),
                // A gossip round wakes the process anyway, so using it as the tick saves a timer wake-up.
                () = activity.round_started.notified() => {}
                // Rounds stop once chitchat has forgotten all other members. This timer then keeps the
                // roster and `known_members` up to date.
                () = tokio::time::sleep(pause) => {}
            }
            let heartbeats = read_heartbeats(&*chitchat.chitchat().lock().await);
            roster.handle_heartbeats(&heartbeats, clock::now());
            send_if_changed(&self.shown, roster.shown());
            if let Some(renewed) = self.try_forget_dead(instance, tasks).await {
                live = renewed;
            }
            if clock::now() >= refresh_at {
                refresh_at = clock::now() + REFRESH_INTERVAL;
                let chitchat = chitchat.chitchat().lock_owned().await;
                let members = chitchat.node_states().keys().filter_map(read_member).collect();
                self.known_members.lock().refresh(members);
                let vacated = read_vacated(chitchat.node_states());
                let with_urls = read_with_urls(chitchat.node_states());
                let announcements =
                    Announcements { vacated, with_urls, ..self.announcements.borrow().clone() };
                send_if_changed(&self.announcements, &announcements);
            }
        }
    }

    /// Lets chitchat forget the dead members, if it needs their room. Returns its new watch of the live members then.
    ///
    /// chitchat cannot remove a member. So it begins again with only this node's state, and meets the live members.
    /// Until it has heard them, or for `HOLD`, this task publishes no change.
    async fn try_forget_dead(
        &self,
        Instance { own, chitchat: handle, .. }: &Instance,
        tasks: &Tasks,
    ) -> Option<watch::Receiver<BTreeMap<ChitchatId, NodeState>>> {
        let mut chitchat = handle.chitchat().lock_owned().await;
        if !KnownMembers::needs_room(chitchat.node_states().len(), chitchat.dead_nodes().count()) {
            return None;
        }
        let alive: BTreeSet<_> = chitchat.live_nodes().cloned().collect();
        let own_state = chitchat.self_node_state().clone();
        let config = config(*own, chitchat.cluster_id());
        let no_seeds = watch::channel(Default::default()).1;
        *chitchat = Chitchat::with_chitchat_id_and_seeds(config, no_seeds, Vec::new());
        *chitchat.self_node_state() = own_state;
        self.known_members.lock().refresh(alive.iter().filter_map(read_member).collect());
        let mut live = chitchat.live_nodes_watcher();
        drop(chitchat);
        for peer in alive.iter().filter(|id| id.gossip_advertise_addr != own.1) {
            let _ = handle.gossip(peer.gossip_advertise_addr); // It fails only if gossip has stopped.
        }
        let heard = live.wait_for(|live| alive.iter().all(|id| live.contains_key(id)));
        tasks.until_cancelled(timeout(HOLD, heard)).await;
        live.mark_changed();
        Some(live)
    }
}

fn send_if_changed<T: Clone + PartialEq>(sender: &watch::Sender<T>, value: &T) {
    if *sender.borrow() != *value {
        sender.send_replace(value.clone());
    }
}

/// Returns the members that chitchat believes to be alive, and what they announce about themselves.
fn read_live(
    live: &BTreeMap<ChitchatId, NodeState>,
) -> (SmallMap<NodeId, SocketAddr>, Announcements) {
    let mut alive = SmallMap::new();
    let mut announcements = Announcements::default();
    for (id, entries) in live {
        // chitchat knows only members that passed the check, so every id can be read.
        let Some((node, addr)) = read_member(id) else { continue };
        alive.insert(node, addr);
        if entries.get(LEFT).is_some() {
            announcements.left.insert(node);
        } else if DESCRIBING.iter().all(|key| entries.get(key).is_some()) {
            announcements
                .by_member
                .insert(node, Arc::new(Announcement::read(|key| entries.get(key))));
        }
        let announcement = LicenseAnnouncement::read(|key| entries.get(key));
        announcements.licenses.extend(announcement.map(|announcement| (node, announcement)));
    }
    (alive, announcements)
}

/// Returns the addresses at which every known node has announced that it leaves, each with one of those nodes.
fn read_vacated(all: &BTreeMap<ChitchatId, NodeState>) -> SmallMap<SocketAddr, NodeId> {
    let mut vacated = SmallMap::new();
    let mut others = SmallSet::new();
    for (id, entries) in all {
        let Some((node, addr)) = read_member(id) else { continue };
        if entries.get(LEFT).is_some() {
            vacated.insert(addr, node);
        } else {
            others.insert(addr);
        }
    }
    vacated.retain(|addr, _| !others.contains(addr));
    vacated
}

/// Returns the address and the announcement of each known node that has a URL, whether or not it is alive.
fn read_with_urls(all: &BTreeMap<ChitchatId, NodeState>) -> Vec<(SocketAddr, Announcement)> {
    all.iter()
        .map(|(id, entries)| (id.gossip_advertise_addr, Announcement::read(|key| entries.get(key))))
        .filter(|(_, announced)| announced.url.is_some() || announced.local_url.is_some())
        .collect()
}

/// Returns the latest heartbeat of each member that chitchat believes to be alive.
fn read_heartbeats(chitchat: &Chitchat) -> SmallMap<NodeId, u64> {
    let read = |id| Some((read_member(id)?.0, chitchat.node_state(id)?.heartbeat().into()));
    chitchat.live_nodes().filter_map(read).collect()
}

fn read_member(id: &ChitchatId) -> Option<Member> {
    Some((id.node_id.parse().ok()?, id.gossip_advertise_addr))
}

/// Returns the settings of chitchat, the gossip library, for this node. It has no seeds, because the mesh finds peers.
fn config((node, addr): Member, cluster: &str) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: ChitchatId::new(node.to_string(), GENERATION, addr),
        cluster_id: cluster.to_owned(),
        gossip_interval: GOSSIP_INTERVAL,
        listen_addr: addr,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: 8.0,
            sampling_window_size: 100,
            max_interval: LONGEST_INTERVAL,
            // The failure detector assumes this interval for a new member. A larger value would skew its
            // estimate while it has few samples.
            initial_interval: GOSSIP_INTERVAL,
            dead_node_grace_period: Duration::from_secs(10 * 60),
        },
        marked_for_deletion_grace_period: Duration::from_secs(5 * 60),
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// The entry by which a member announces that it leaves.
const LEFT: &str = "left";

/// The entries that applications read. Each member sets all of them, but its heartbeats may arrive first.
const DESCRIBING: [&str; 4] = ["role", "st", "tags", "url"];

/// How long a queued message needs to leave the node. Closing the links before that would discard it.
const SENT_WITHIN: Duration = Duration::from_millis(20);

/// How often a node gossips, each time with three others. All members notice a crash within two seconds.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

/// The failure detector ignores heartbeat intervals longer than this. A partition causes long intervals,
/// which would otherwise delay the detection of a member that is cut off soon afterwards.
const LONGEST_INTERVAL: Duration = Duration::from_millis(1_500);

/// If the watcher sees no round of gossip for longer than this, the process was stopped.
const LONGEST_GAP: Duration = GOSSIP_INTERVAL.saturating_mul(4);

/// How often the watcher checks which members chitchat has forgotten.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How many messages may wait for chitchat. At the limit, further ones are refused.
const MAX_WAITING: usize = 256;

#[cfg(test)]
mod tests;
