//! The simulated network: which nodes run, which of them reach each other, and which of them each node
//! believes to be alive.
//!
//! Such a belief is a *view*. A *cut* blocks one direction between two nodes. A link's `generation` rises whenever it
//! is made or lost, which tells the tasks of the earlier link to end.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc},
    time::sleep_until,
};
use tracing::Span;

use super::node::SimulatedNode;
use crate::{
    base::{Tasks, clock},
    hub::Hub,
    id::{NodeId, SessionId},
    proto::{Act, Lane, dice::Dice, wire::Frame},
};

/// How often links and membership views are updated.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// The latency of a frame, in milliseconds.
const LATENCY: Range<u64> = 1..21;

/// How long it takes to make a link, in milliseconds.
const LINK_MADE: Range<u64> = 50..500;

/// How long the loss of a link goes unnoticed, in milliseconds.
const LINK_LOST: Range<u64> = 500..3_000;

/// How long gossip takes to report that a node lives or is dead, in milliseconds.
const GOSSIPED: Range<u64> = 100..1_000;

/// The network between the nodes.
pub(super) struct Network {
    tasks: Tasks,
    state: Mutex<NetworkState>,
    /// Notified whenever a link or a cut changes. It wakes its waiters in a fixed order, which a `watch` does
    /// not.
    changed: Notify,
}

struct NetworkState {
    dice: Dice,
    sim_nodes: Vec<Option<Arc<SimulatedNode>>>,
    /// The blocked directions, as (from, to) node indices. A node keeps its index across restarts.
    cuts: BTreeSet<(usize, usize)>,
    /// The directions with limited bandwidth, with the time that each of their lanes takes for a byte.
    narrow: BTreeMap<(usize, usize), Duration>,
    links: BTreeMap<(usize, usize), Link>,
    /// What each node believes of each other node.
    views: BTreeMap<(NodeId, NodeId), View>,
}

/// The link between two nodes, which are identified by their indices.
#[derive(Default)]
struct Link {
    /// The nodes that the link connects, while there is a link.
    linked_nodes: Option<(NodeId, NodeId)>,
    generation: u64,
    /// When the link goes up or down to match the current connectivity.
    changes_at: Option<Instant>,
}

/// One node's view of whether another is alive.
#[derive(Default)]
struct View {
    is_live: bool,
    /// When the view is updated to the actual state.
    changes_at: Option<Instant>,
}

impl Network {
    /// Creates a network with room for `nodes` nodes, none of them running or linked yet. `seed` determines its random
    /// delays.
    pub(super) fn new(seed: u64, nodes: usize, tasks: Tasks) -> Self {
        let pairs = (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| (a, b)));
        let state = NetworkState {
            dice: Dice::new(seed),
            sim_nodes: vec![None; nodes],
            cuts: BTreeSet::new(),
            narrow: BTreeMap::new(),
            links: pairs.map(|pair| (pair, Link::default())).collect(),
            views: BTreeMap::new(),
        };
        Self { tasks, state: Mutex::new(state), changed: Notify::new() }
    }

    /// Updates links and membership views in an endless loop.
    pub(super) async fn maintain(self: Arc<Self>) {
        loop {
            let now = clock::now();
            self.update_links(now);
            self.update_views(now);
            self.spread_announcements();
            tokio::time::sleep(TICK).await;
        }
    }

    /// Returns the number of nodes, including crashed ones.
    pub(super) fn len(&self) -> usize {
        self.state.lock().sim_nodes.len()
    }

    /// Returns the node with the index `place`, unless it has crashed.
    pub(super) fn sim_node(&self, place: usize) -> Option<Arc<SimulatedNode>> {
        self.state.lock().sim_nodes[place].clone()
    }

    /// Returns the node with the index `place` or, if it has crashed or sends its clients away, the next one that serves.
    pub(super) fn first_serving_from(&self, place: usize) -> Option<Arc<SimulatedNode>> {
        let state = self.state.lock();
        let (before, after) = state.sim_nodes.split_at(place);
        after.iter().chain(before).flatten().find(|sim_node| sim_node.hub.may(Act::Serve)).cloned()
    }

    pub(super) fn sim_nodes(&self) -> Vec<Arc<SimulatedNode>> {
        self.state.lock().sim_nodes.iter().flatten().cloned().collect()
    }

    /// Replaces or removes the node with the index `place`. Returns the node that was there before.
    pub(super) fn put(
        &self,
        place: usize,
        sim_node: Option<SimulatedNode>,
    ) -> Option<Arc<SimulatedNode>> {
        let before =
            std::mem::replace(&mut self.state.lock().sim_nodes[place], sim_node.map(Arc::new));
        self.changed.notify_waiters();
        before
    }

    /// Blocks all traffic from the node with the index `from` to the one with the index `to`.
    pub(super) fn cut(&self, from: usize, to: usize) {
        let mut state = self.state.lock();
        let places = state.sim_nodes.len();
        assert!(from < places && to < places, "there are {places} nodes, counted from 0");
        state.cuts.insert((from, to));
        drop(state);
        self.changed.notify_waiters();
    }

    /// Limits each lane from the node with the index `from` to the one with the index `to`.
    pub(super) fn narrow(&self, from: usize, to: usize, bytes_per_second: u32) {
        self.state.lock().narrow.insert((from, to), Duration::from_secs(1) / bytes_per_second);
    }

    /// Ends the link between two nodes, with the frames that are under way. Both nodes notice that at once.
    pub(super) fn reset_link(&self, a: usize, b: usize) {
        let mut state = self.state.lock();
        let link = state.links.get_mut(&(a.min(b), a.max(b))).expect("both nodes exist");
        link.generation += 1;
        link.changes_at = None;
        let lost = link.linked_nodes.take();
        drop(state);
        self.changed.notify_waiters();
        self.report_lost(lost);
    }

    /// Unblocks the traffic from and to one node.
    pub(super) fn reconnect(&self, place: usize) {
        self.state.lock().cuts.retain(|&(from, to)| from != place && to != place);
        self.changed.notify_waiters();
    }

    /// Removes all cuts and bandwidth limits.
    pub(super) fn heal(&self) {
        self.state.lock().cuts.clear();
        self.state.lock().narrow.clear();
        self.changed.notify_waiters();
    }

    /// Returns whether all nodes have links, and count each other as members.
    pub(super) fn is_formed(&self) -> bool {
        let all = self.sim_nodes();
        let counts_all = |sim_node: &Arc<SimulatedNode>| {
            sim_node.hub.read(|core| all.iter().all(|other| core.is_member(other.id())))
        };
        all.len() < 2 || self.is_linked() && all.iter().all(counts_all)
    }

    /// Returns whether a link carries frames between each two running nodes.
    pub(super) fn is_linked(&self) -> bool {
        let state = self.state.lock();
        state.links.iter().all(|(&(a, b), link)| {
            let both_run = state.sim_nodes[a].is_some() && state.sim_nodes[b].is_some();
            !both_run
                || link.linked_nodes.is_some()
                    && link.linked_nodes == state.reach_each_other((a, b))
        })
    }

    /// Returns a random latency for a frame.
    pub(super) fn latency(&self) -> Duration {
        self.state.lock().dice.millis(LATENCY)
    }

    pub(super) fn fresh_session(&self) -> SessionId {
        SessionId::from_bits(u128::from(self.roll()) << 64 | u128::from(self.roll()))
    }

    pub(super) fn roll(&self) -> u64 {
        self.state.lock().dice.roll()
    }

    /// Waits until `holds` returns true. Checks it again after each change of the simulated network.
    async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if holds() {
                return;
            }
            changed.await;
        }
    }

    /// Waits for the time that `bytes` take in a direction with limited bandwidth, or until the limit is removed.
    async fn throttle(&self, direction: (usize, usize), bytes: usize) {
        let Some(per_byte) = self.state.lock().narrow.get(&direction).copied() else { return };
        let widened = self.until(|| !self.state.lock().narrow.contains_key(&direction));
        let time = per_byte * u32::try_from(bytes).unwrap_or(u32::MAX);
        let _ = tokio::time::timeout(time, widened).await;
    }

    /// Returns the node with this id, unless it has crashed.
    pub(super) fn find(&self, id: NodeId) -> Option<Arc<SimulatedNode>> {
        self.state.lock().sim_nodes.iter().flatten().find(|sim_node| sim_node.id() == id).cloned()
    }

    /// Returns whether two nodes run, and reach each other directly.
    #[cfg(feature = "socketio")]
    pub(super) fn connects(&self, a: NodeId, b: NodeId) -> bool {
        let state = self.state.lock();
        let mut pairs = state.links.keys().filter_map(|&pair| state.reach_each_other(pair));
        pairs.any(|pair| pair == (a, b) || pair == (b, a))
    }

    fn generation(&self, (from, to): (usize, usize)) -> u64 {
        self.state.lock().links[&(from.min(to), from.max(to))].generation
    }

    /// Brings links up or down to match the current connectivity, each after a random delay, and notifies their nodes.
    fn update_links(self: &Arc<Self>, now: Instant) {
        let mut state = self.state.lock();
        let mut lost = Vec::new();
        let mut new_links = Vec::new();
        let pairs: Vec<_> = state.links.keys().copied().collect();
        for pair in pairs {
            let wanted = state.reach_each_other(pair);
            let range = match state.links[&pair].linked_nodes {
                None => LINK_MADE,
                Some(_) => LINK_LOST,
            };
            let delay = state.dice.millis(range);
            let link = state.links.get_mut(&pair).expect("there is a link for each pair");
            if link.linked_nodes == wanted {
                link.changes_at = None;
            } else if *link.changes_at.get_or_insert(now + delay) <= now {
                link.generation += 1;
                link.changes_at = None;
                lost.extend(link.linked_nodes.take());
                if let Some((a, b)) = wanted {
                    link.linked_nodes = wanted;
                    new_links.push((pair, link.generation, a, b));
                }
            }
        }
        for &(_, _, a, b) in &new_links {
            for view in [(a, b), (b, a)] {
                state.views.insert(view, View { is_live: true, changes_at: None });
            }
        }
        let sim_nodes = state.sim_nodes.clone();
        drop(state);
        self.changed.notify_waiters();
        self.report_lost(lost);
        for (pair, generation, ..) in new_links {
            if let (Some(a), Some(b)) = (&sim_nodes[pair.0], &sim_nodes[pair.1]) {
                a.meet(b);
                b.meet(a);
                make_links(self, pair, generation, [a, b]);
            }
        }
    }

    /// Notifies both ends of each of these links that it is down.
    fn report_lost(&self, links: impl IntoIterator<Item = (NodeId, NodeId)>) {
        for (node, other) in links.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            if let Some(sim_node) = self.find(node) {
                sim_node.hub.with(|core, _| core.handle_link_down(other));
            }
        }
    }

    /// Passes on the announcements that have changed, to the running nodes that gossip reaches.
    fn spread_announcements(&self) {
        let state = self.state.lock();
        let running = || {
            state.sim_nodes.iter().enumerate().filter_map(|(at, node)| Some((at, node.as_ref()?)))
        };
        for (at, sim_node) in running() {
            for (other_at, other) in running()
                .filter(|(other_at, other)| *other_at != at && sim_node.has_old_news_of(other))
            {
                let partitions = state.partition_ids();
                if partitions[at] == partitions[other_at] {
                    sim_node.meet(other);
                }
            }
        }
    }

    /// Simulates gossip: after a random delay, each node learns which other nodes have become live or dead.
    fn update_views(&self, now: Instant) {
        let mut state = self.state.lock();
        let groups = state.partition_ids();
        let running: Vec<_> = state
            .sim_nodes
            .iter()
            .map(|sim_node| sim_node.as_ref().map(|sim_node| sim_node.id()))
            .collect();
        let group_of = |id: NodeId| {
            running.iter().position(|node| *node == Some(id)).map(|index| groups[index])
        };
        let live: Vec<_> = running.iter().flatten().copied().collect();
        let sim_nodes = state.sim_nodes.iter().flatten();
        let frozen: Vec<_> = sim_nodes
            .filter(|sim_node| sim_node.is_frozen())
            .map(|sim_node| sim_node.id())
            .collect();
        for &node in &live {
            for &other in live.iter().filter(|&&other| other != node) {
                state.views.entry((node, other)).or_default();
            }
        }
        state.views.retain(|(node, _), _| live.contains(node));
        let links: BTreeSet<_> =
            state.links.values().filter_map(|link| link.linked_nodes).collect();
        let mut changes = Vec::new();
        let NetworkState { views, dice, .. } = &mut *state;
        for (&(node, other), view) in views {
            let is_linked = links.contains(&(node, other)) || links.contains(&(other, node));
            let is_live =
                is_linked || group_of(other).is_some_and(|group| group_of(node) == Some(group));
            if view.is_live == is_live || frozen.contains(&node) {
                view.changes_at = None;
            } else if *view.changes_at.get_or_insert_with(|| now + dice.millis(GOSSIPED)) <= now {
                *view = View { is_live, changes_at: None };
                changes.push((node, other, is_live));
            }
        }
        drop(state);
        for (node, other, is_live) in changes {
            let sim_node = self.find(node).expect("only running nodes have views");
            if is_live {
                if let Some(other) = self.find(other) {
                    sim_node.meet(&other);
                }
                sim_node.hub.with(|core, now| core.handle_live(other, now));
            } else {
                sim_node.forget(other);
                sim_node.hub.with(|core, now| core.handle_dead(other, now));
            }
        }
    }
}

impl NetworkState {
    /// Returns the ids of the nodes with these two indices, if each reaches the other.
    fn reach_each_other(&self, (a, b): (usize, usize)) -> Option<(NodeId, NodeId)> {
        let is_cut = self.cuts.contains(&(a, b)) || self.cuts.contains(&(b, a));
        let one = self.sim_nodes[a].as_ref()?;
        let other = self.sim_nodes[b].as_ref()?;
        (!is_cut).then(|| (one.id(), other.id()))
    }

    /// Returns a partition id for each node index: the lowest index that the node reaches, directly or
    /// through others.
    fn partition_ids(&self) -> Vec<usize> {
        let mut groups: Vec<_> = (0..self.sim_nodes.len()).collect();
        for _ in 0..groups.len() {
            for &(a, b) in self.links.keys() {
                if self.reach_each_other((a, b)).is_some() {
                    let first = groups[a].min(groups[b]);
                    (groups[a], groups[b]) = (first, first);
                }
            }
        }
        groups
    }
}

/// How many bytes of outgoing frames are taken from a node at once.
const BATCH_BYTES: usize = 64 << 10;

/// How many frames of a lane may be in flight. At the limit the sender waits, as with flow control.
const MAX_IN_FLIGHT: usize = 256;

/// When a frame arrives, and its bytes.
type FrameInFlight = (Instant, Bytes);

/// One direction of one lane of a link. A lane is an ordered stream of frames.
#[derive(Clone)]
struct Wire {
    network: Arc<Network>,
    direction: (usize, usize),
    generation: u64,
    lane: Lane,
}

/// Connects two nodes with a link. It lasts until the link's `generation` counter changes.
fn make_links(
    network: &Arc<Network>,
    (a, b): (usize, usize),
    generation: u64,
    [one, other]: [&SimulatedNode; 2],
) {
    let [have, other_have] =
        [one, other].map(|sim_node| sim_node.hub.with(|core, _| core.replica().applied().clone()));
    one.hub.with(|core, now| core.handle_link_up(other.id(), other_have, now));
    other.hub.with(|core, now| core.handle_link_up(one.id(), have, now));
    for (direction, from, to) in [((a, b), one, other), ((b, a), other, one)] {
        for lane in Lane::ALL {
            let wire = Wire { network: Arc::clone(network), direction, generation, lane };
            let (out, in_flight) = mpsc::channel(MAX_IN_FLIGHT);
            let sending = send(wire.clone(), Arc::clone(&from.hub), to.id(), out);
            network.tasks.spawn(Span::none(), sending);
            network
                .tasks
                .spawn(Span::none(), deliver(wire, Arc::clone(&to.hub), from.id(), in_flight));
        }
    }
}

/// Takes the frames that a node has for the node `to` on one lane of their link, and queues each in `out` with its
/// simulated arrival time. Ends when the link is replaced or the node crashes.
async fn send(wire: Wire, hub: Arc<Hub>, to: NodeId, out: mpsc::Sender<FrameInFlight>) {
    let Wire { network, direction, generation, lane } = wire;
    let lanes = hub.lanes(to);
    let mut arrives = clock::now();
    // A crash cancels the tasks. Frames that are under way still arrive.
    while !hub.tasks().is_cancelled() {
        let due = lanes.due(lane);
        let (frames, later) = hub.with(|core, now| {
            let frames = core.poll_transmit(to, lane, BATCH_BYTES, now);
            (frames, core.poll_reports(to).filter(|_| lane == Lane::Progress))
        });
        if frames.is_empty() {
            tokio::select! {
                biased;
                () = network.until(|| network.generation(direction) != generation) => return,
                () = due => {}
                () = sleep_until(later.unwrap_or_else(clock::far_off).into()) => {}
            }
            continue;
        }
        for frame in frames {
            // No frame overtakes an earlier one on the same lane.
            arrives = arrives.max(clock::now() + network.latency());
            if out.send((arrives, frame.to_bytes())).await.is_err() {
                return;
            }
        }
    }
}

/// Passes frames from one node to another, in order. Frames that are under way when the link ends are lost.
async fn deliver(
    wire: Wire,
    hub: Arc<Hub>,
    from: NodeId,
    mut in_flight: mpsc::Receiver<FrameInFlight>,
) {
    let Wire { network, direction, generation, .. } = wire;
    while let Some((arrives, bytes)) = in_flight.recv().await {
        sleep_until(arrives.into()).await;
        network.throttle(direction, bytes.len()).await;
        let is_lost = || network.generation(direction) != generation;
        network.until(|| is_lost() || !network.state.lock().cuts.contains(&direction)).await;
        if is_lost() {
            return;
        }
        let frame = Frame::decode(&bytes).expect("nodes send valid frames");
        hub.with(|core, now| core.handle_frame(from, frame, now));
    }
}

/// One direction of a link, for a stream of tables.
#[cfg(feature = "tables")]
pub(super) struct Path {
    network: Arc<Network>,
    direction: (usize, usize),
    generation: u64,
    sender: Arc<SimulatedNode>,
}

#[cfg(feature = "tables")]
impl Network {
    /// Returns the path from one node to another, if they have a link.
    pub(super) fn path(self: &Arc<Self>, from: NodeId, to: NodeId) -> Option<Path> {
        let sender = self.find(from)?;
        let state = self.state.lock();
        state.links.iter().find_map(|(&(a, b), link)| {
            let direction = match link.linked_nodes? {
                nodes if nodes == (from, to) => (a, b),
                nodes if nodes == (to, from) => (b, a),
                _ => return None,
            };
            let (network, sender) = (Arc::clone(self), Arc::clone(&sender));
            Some(Path { network, direction, generation: link.generation, sender })
        })
    }

    pub(super) fn spawn(&self, span: Span, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(span, task);
    }
}

#[cfg(feature = "tables")]
impl Path {
    /// Waits until so many bytes have arrived. A node that has crashed sends nothing more, not even the end of a stream.
    pub(super) async fn travel(&self, bytes: usize) {
        let Self { network, direction, sender, .. } = self;
        if sender.is_crashed() {
            return std::future::pending().await;
        }
        tokio::time::sleep(network.latency()).await;
        network.throttle(*direction, bytes).await;
        network.until(|| !network.state.lock().cuts.contains(direction)).await;
    }

    pub(super) async fn until_lost(&self) {
        self.network.until(|| self.network.generation(self.direction) != self.generation).await;
    }
}
