//! The bridges of a node, and the choice of the node that runs each of them.
//!
//! Each bridge is a [job](super::jobs), which one node of the cluster runs at a time. The right to do so is its lease.
//! The holder of the lease runs the bridge. Nodes also ask each other for their reports, which say how far a bridge has
//! sent. The holder waits while another node reports that it runs the bridge. That is the last holder.

use std::{
    future::poll_fn,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{
    Builder, Node, StartError,
    jobs::Job,
    operator_requests::{OperatorResponse, value},
};
use crate::{
    base::clock,
    bridge::{Bridge, BridgeConfig, BridgeTask, InvalidBridge, SocketIoHandles},
    cluster::AskError,
    id::NodeId,
    node::operator_requests::OperatorRequest,
    proto::{Act, LeaseState, MemberState, SmallMap},
    report::BridgeReport,
};

/// The bridges of a node, before and after its start.
#[derive(Default)]
pub(super) struct Bridges {
    configs: parking_lot::Mutex<Vec<BridgeConfig>>,
    tasks: OnceLock<Vec<Arc<BridgeTask>>>,
}

impl Builder {
    /// Adds a bridge between topics and a stream of a broker. May be called several times. Give all nodes the
    /// same bridges.
    ///
    /// The node starts even if the broker is unreachable, and connects once it is reachable.
    pub fn bridge(mut self, bridge: Bridge) -> Self {
        let broker = bridge.broker();
        self.shown.add("bridge", &broker);
        let configs = self.hooks.bridges.configs.get_mut();
        let checked = BridgeConfig::new(bridge).and_then(|config| {
            let is_double = configs.iter().any(|other| other.name == config.name);
            if is_double { Err(InvalidBridge::Double) } else { Ok(config) }
        });
        match checked {
            Ok(config) => configs.push(config),
            Err(error) => {
                let why = error.to_string();
                self.mistake.get_or_insert(StartError::InvalidBridge { broker, why });
            }
        }
        self
    }
}

impl Node {
    /// Returns the state of this node's [bridges](Builder::bridge), in the order in which they were added. Those
    /// that another node runs are on `standby`.
    pub(crate) fn bridge_reports(&self) -> Vec<BridgeReport> {
        let tasks = self.inner.hooks.bridges.tasks.get().into_iter().flatten();
        tasks.map(|task| task.report()).collect()
    }

    /// Returns the same reports, for tests.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn bridges(&self) -> Vec<BridgeReport> {
        self.bridge_reports()
    }

    /// Returns the bridge reports for a peer. Fails until the bridges have started, because a peer that gets
    /// an empty list never asks again.
    pub(super) fn answer_bridges(&self) -> OperatorResponse {
        if self.inner.hooks.bridges.tasks.get().is_none() {
            return Err("the node is starting".to_owned());
        }
        value(&self.bridge_reports())
    }

    /// Starts the bridges. Outgoing bridges forward every message that is published from now on.
    ///
    /// Waits for the peers' bridge positions, because peers may be stopped as soon as this node has started.
    pub(super) async fn start_bridges(&self) {
        let bridges = &self.inner.hooks.bridges;
        let hub = &self.inner.hub;
        let configs = std::mem::take(&mut *bridges.configs.lock()).into_iter();
        let clients = SocketIoHandles {
            #[cfg(all(feature = "redis", feature = "socketio"))]
            cluster: self.cluster(),
            #[cfg(all(feature = "redis", feature = "socketio"))]
            started: self.socket_io_started(),
        };
        let cluster = self.inner.mesh.cluster();
        let new = |config| Arc::new(BridgeTask::new(config, cluster, hub, clients.clone()));
        let tasks = bridges.tasks.get_or_init(|| configs.map(new).collect());
        for task in tasks {
            let task = Arc::clone(task);
            hub.tasks()
                .essential("bridges")
                .spawn(tracing::Span::current(), async move { task.run().await });
        }
        if !tasks.is_empty() {
            let mut reports = Reports::default();
            let asks_all_peers = true;
            let fetch_peer_reports = async {
                while !reports.try_refresh(self, asks_all_peers).await {
                    sleep(RETRY_EVERY).await;
                }
            };
            let _ = timeout(PEER_TIMEOUT, fetch_peer_reports).await; // A peer may just have died.
            let mut runners: Vec<_> = tasks.iter().cloned().map(BridgeRunner::new).collect();
            for runner in &mut runners {
                runner.decide(self, &reports);
            }
            let node = self.clone();
            hub.tasks().essential("bridges").spawn(tracing::Span::current(), async move {
                node.inner
                    .hub
                    .tasks()
                    .until_cancelled(supervise_bridges(&node, runners, reports))
                    .await;
            });
        }
    }
}

/// Starts and stops the bridges whenever leases, members or reports change.
///
/// Polls the peers for their reports: more often just after a bridge has changed hands, and all peers with a bridge
/// while some bridge has no peer that runs it.
async fn supervise_bridges(node: &Node, mut runners: Vec<BridgeRunner>, mut reports: Reports) {
    let mut members = node.members();
    loop {
        let is_moving =
            runners.iter().any(|runner| clock::now() < runner.changed_at + PEER_TIMEOUT);
        let asks_all = runners.iter().any(|runner| reports.peer_running(&runner.task).is_none());
        let asking = async {
            sleep(if is_moving { RETRY_EVERY } else { ASK_EVERY }).await;
            reports.try_refresh(node, asks_all).await;
        };
        let leases = poll_fn(|cx| {
            let has_changed = runners.iter_mut().any(|runner| runner.poll_lease(cx).is_ready());
            if has_changed { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            changed = members.changed() => if changed.is_none() { return },
            () = leases => {}
            () = asking => {}
        }
        let roster = members.with_unannounced();
        reports.0.retain(|peer, _| roster.get(*peer).is_some());
        for runner in &mut runners {
            runner.decide(node, &reports);
        }
    }
}

/// This node's part in running one bridge.
struct BridgeRunner {
    task: Arc<BridgeTask>,
    /// `None` while this node leaves the bridge to others.
    job: Option<Job>,
    has_lease: bool,
    /// When the lease came or went, or the bridge started or stopped here.
    changed_at: Instant,
}

impl BridgeRunner {
    fn new(task: Arc<BridgeTask>) -> Self {
        Self { task, job: None, has_lease: false, changed_at: clock::now() }
    }

    /// Returns `Ready` if this node has gained or lost the lease.
    fn poll_lease(&mut self, cx: &Context<'_>) -> Poll<()> {
        let lease = self.job.as_ref().and_then(|job| job.lease(cx));
        let has_lease = matches!(lease, Some(LeaseState::Holding { .. }));
        if std::mem::replace(&mut self.has_lease, has_lease) == has_lease {
            return Poll::Pending;
        }
        self.changed_at = clock::now();
        Poll::Ready(())
    }

    /// Starts or stops the bridge on this node, according to its lease and the reports of the peers.
    ///
    /// The node competes for the lease unless it is inactive and an active peer has the bridge. Even with the lease, it
    /// runs the bridge only once no peer reports running it.
    fn decide(&mut self, node: &Node, reports: &Reports) {
        let hub = &node.inner.hub;
        let name = format!("(bridge) {}", self.task.name());
        for (_, report) in reports.of(&self.task) {
            self.task.learn(report); // How far that peer has sent.
        }
        let roster = node.members().with_unannounced();
        let is_active =
            |id| roster.get(id).is_some_and(|member| member.state() == MemberState::Active);
        if !is_active(node.id()) && reports.of(&self.task).any(|(peer, _)| is_active(peer)) {
            self.job = None;
        } else if self.job.is_none() {
            self.job = Some(Job::begin(hub, &name));
        }
        let runs_here_now = self.task.is_chosen();
        // A broker may drop what nobody reads, so the last holder keeps running until there is a next one.
        let keeps_running = runs_here_now
            && hub.may(Act::KeepJob)
            && hub.read(|core| core.view().node_of_job(&name)).is_none_or(|id| id == node.id());
        let runs = (self.has_lease || keeps_running) && reports.peer_running(&self.task).is_none();
        if runs != self.task.is_chosen() {
            self.changed_at = clock::now();
            self.task.choose(runs);
        }
    }
}

/// The latest bridge reports of each live peer.
#[derive(Default)]
struct Reports(SmallMap<NodeId, Vec<BridgeReport>>);

impl Reports {
    /// Fetches the reports of the peers that have not answered yet or that run a bridge. With `asks_all_peers`, also
    /// asks the other peers that have a bridge. Returns whether every asked peer was reached.
    async fn try_refresh(&mut self, node: &Node, asks_all_peers: bool) -> bool {
        let is_due = |known: &Vec<BridgeReport>| {
            known.iter().any(|one| asks_all_peers || one.node.is_some())
        };
        let roster = node.members().with_unannounced();
        let peers = roster.members().iter().map(|member| member.id);
        let mut answers = FuturesUnordered::new();
        for peer in peers.filter(|peer| *peer != node.id() && self.0.get(peer).is_none_or(is_due)) {
            answers.push(async move { (peer, node.ask(peer, &OperatorRequest::Bridges).await) });
        }
        let mut all_peers_reached = true;
        while let Some((peer, answer)) = answers.next().await {
            all_peers_reached &= !matches!(answer, Err(AskError::Late | AskError::NoLink));
            match answer {
                Ok(reports) => self.0.insert(peer, reports),
                Err(_) => self.0.remove(&peer), // A silent peer must not hold a bridge up.
            };
        }
        all_peers_reached
    }

    fn of(&self, task: &BridgeTask) -> impl Iterator<Item = (NodeId, &BridgeReport)> {
        self.0.iter().filter_map(|(peer, reports)| {
            Some((*peer, reports.iter().find(|report| report.name == task.name())?))
        })
    }

    /// Returns a peer that runs a bridge.
    fn peer_running(&self, task: &BridgeTask) -> Option<NodeId> {
        self.of(task).find(|(_, report)| report.node.is_some()).map(|(peer, _)| peer)
    }
}

/// How often a node asks its peers for their reports.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// How often it asks while a bridge moves. If two nodes run a bridge, its messages are deduplicated, except those of
/// core NATS and the Socket.IO emitter, which have no ids.
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// How long a starting node waits for its peers' reports, and how long a move is expected to take.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
