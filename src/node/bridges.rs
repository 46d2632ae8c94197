//! The bridges of a node, and the choice of the node that runs each of them.
//!
//! Of the active nodes that have a bridge, the one with the highest weight runs it. A node that takes over from
//! one that is still alive waits until that one has stopped. A bridge from a broker that stores no messages stays
//! on its node while that node is active.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use tokio::{sync::oneshot, time::sleep};

use super::{
    Builder, Node, StartError,
    question::{Answered, value},
};
use crate::{
    base::clock,
    bridge::{Bridge, BridgeTask, Clients, InvalidBridge, Plan},
    cluster::AskError,
    id::NodeId,
    node::question::Question,
    proto::MemberState,
    report::BridgeReport,
};

/// The bridges of a node, before and after its start.
#[derive(Default)]
pub(super) struct Bridges {
    plans: parking_lot::Mutex<Vec<Plan>>,
    tasks: OnceLock<Vec<Arc<BridgeTask>>>,
}

impl Builder {
    /// Adds a bridge between topics and a stream of a broker. May be called several times. Give all nodes the
    /// same bridges.
    ///
    /// The node starts even if the broker is unreachable, and connects once it is reachable.
    pub fn bridge(mut self, bridge: Bridge) -> Self {
        let broker = bridge.broker();
        let plans = self.hooks.bridges.plans.get_mut();
        let planned = Plan::new(bridge).and_then(|plan| {
            let is_double = plans.iter().any(|other| other.name == plan.name);
            if is_double { Err(InvalidBridge::Double) } else { Ok(plan) }
        });
        match planned {
            Ok(plan) => plans.push(plan),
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
    pub fn bridges(&self) -> Vec<BridgeReport> {
        let tasks = self.inner.hooks.bridges.tasks.get().into_iter().flatten();
        tasks.map(|task| task.report()).collect()
    }

    /// Returns the bridge reports for a peer. Fails until the bridges have started, because a peer that gets
    /// an empty list never asks again.
    pub(super) fn answer_bridges(&self) -> Answered {
        if self.inner.hooks.bridges.tasks.get().is_none() {
            return Err("the node is starting".to_owned());
        }
        value(&self.bridges())
    }

    /// Starts the bridges. Outgoing bridges forward every message that is published from now on.
    ///
    /// Waits for the peers' bridge positions, because peers may be stopped as soon as this node has started.
    pub(super) async fn start_bridges(&self) {
        let bridges = &self.inner.hooks.bridges;
        let hub = &self.inner.hub;
        let plans = std::mem::take(&mut *bridges.plans.lock()).into_iter();
        let clients = Clients {
            #[cfg(all(feature = "redis", feature = "socketio"))]
            cluster: self.cluster(),
            #[cfg(all(feature = "redis", feature = "socketio"))]
            started: self.socket_io_started(),
        };
        let cluster = self.inner.mesh.cluster();
        let new = |plan| Arc::new(BridgeTask::new(plan, cluster, hub, clients.clone()));
        let tasks = bridges.tasks.get_or_init(|| plans.map(new).collect());
        for task in tasks {
            let task = Arc::clone(task);
            hub.tasks()
                .essential("bridges")
                .spawn(tracing::Span::current(), async move { task.run().await });
        }
        if !tasks.is_empty() {
            let (tell, informed) = oneshot::channel();
            let choosing = elect(self.clone(), tasks.clone(), tell);
            hub.tasks().essential("bridges").spawn(tracing::Span::current(), choosing);
            let _ = informed.await; // It fails if the node has ended.
        }
    }
}

/// This node's view of its peers' bridges, from which it decides which bridges to run.
struct Election {
    node: Node,
    tasks: Vec<Arc<BridgeTask>>,
    /// The last answer of each other live node.
    others: BTreeMap<NodeId, Vec<BridgeReport>>,
    /// The other nodes that are elected to run a bridge, or may be running one.
    chosen: BTreeSet<NodeId>,
    /// When this node began to wait for another node to stop a bridge.
    waiting: Option<Instant>,
}

/// Repeats the election whenever the members change, until the node ends. Signals `informed` once this node
/// knows the peers' bridge positions, or has given up.
async fn elect(node: Node, tasks: Vec<Arc<BridgeTask>>, informed: oneshot::Sender<()>) {
    let mut members = node.members();
    let ending = node.inner.hub.tasks().clone();
    let others = BTreeMap::new();
    let chosen = BTreeSet::new();
    let mut election = Election { node, tasks, others, chosen, waiting: None };
    let choosing = async {
        // Start no bridge until the peers have reported their bridges, or have timed out.
        let since = clock::now();
        while !election.ask().await && clock::now() - since < PEER_TIMEOUT {
            sleep(RETRY_EVERY).await;
        }
        election.choose();
        let _ = informed.send(()); // The start may have been cancelled.
        loop {
            let pause = if election.waiting.is_some() { RETRY_EVERY } else { ASK_EVERY };
            let asking = async {
                sleep(pause).await;
                election.ask().await;
            };
            tokio::select! {
                biased;
                changed = members.changed() => if changed.is_none() { return },
                () = asking => {}
            }
            election.choose();
        }
    };
    tokio::select! {
        biased;
        () = ending.cancelled() => {}
        () = choosing => {}
    }
}

impl Election {
    /// Requests bridge reports from each peer that has not answered yet, runs a bridge or is elected to run one.
    /// Returns whether all of them were reached.
    async fn ask(&mut self) -> bool {
        let runs = |reports: &Vec<BridgeReport>| reports.iter().any(|report| report.node.is_some());
        let is_due =
            |node: &NodeId| self.chosen.contains(node) || self.others.get(node).is_none_or(runs);
        let nodes: Vec<_> = self.others_alive().into_iter().filter(is_due).collect();
        let node = &self.node;
        let asked = nodes.into_iter().map(async |other| {
            (other, node.ask::<Vec<BridgeReport>>(other, &Question::Bridges).await)
        });
        let mut are_reached = true;
        for (other, answer) in join_all(asked).await {
            are_reached &= !matches!(answer, Err(AskError::Late | AskError::NoLink));
            // A node of an earlier version does not know the question, and has no bridges.
            if let Ok(reports) = answer {
                self.others.insert(other, reports);
            }
        }
        are_reached
    }

    fn others_alive(&self) -> Vec<NodeId> {
        let roster = self.node.members().current();
        let ids = roster.members().iter().map(|member| member.id);
        ids.filter(|id| *id != self.node.id()).collect()
    }

    /// Decides which bridges this node runs, with what is known now.
    fn choose(&mut self) {
        let alive = self.others_alive();
        self.others.retain(|node, _| alive.contains(node));
        let roster = self.node.members().current();
        let is_active =
            |id| roster.get(id).is_some_and(|member| member.state() == MemberState::Active);
        let mut is_waiting = false;
        self.chosen.clear();
        for task in &self.tasks {
            let reports =
                self.others.iter().flat_map(|(id, all)| all.iter().map(|report| (*id, report)));
            let reports: Vec<_> =
                reports.filter(|(_, report)| report.name == task.name()).collect();
            reports.iter().for_each(|(_, report)| task.learn(report));
            let runs = |id| {
                let is_reported =
                    reports.iter().any(|(of, report)| *of == id && report.node.is_some());
                is_reported || id == self.node.id() && task.is_chosen()
            };
            // A bridge whose broker stores no messages would lose some by moving, so prefer the node that already
            // runs it.
            let weighed = |id| ((task.reads_live() && runs(id), weight(task.name(), id)), id);
            let rivals = reports.iter().map(|(id, _)| *id).filter(|id| is_active(*id));
            let strongest = rivals.map(weighed).max();
            let own = is_active(self.node.id()).then(|| weighed(self.node.id()));
            let is_ours = strongest.is_none() || own > strongest;
            self.chosen.extend(strongest.filter(|_| !is_ours).map(|(_, id)| id));
            let is_taken =
                !task.is_chosen() && reports.iter().any(|(_, report)| report.node.is_some());
            let is_patient = self.waiting.is_none_or(|since| clock::now() - since < PEER_TIMEOUT);
            let waits = is_ours && is_taken && is_patient;
            is_waiting |= waits;
            task.choose(is_ours && !waits);
            if is_ours && task.reads_live() {
                // Keep asking all peers: one that took this node for dead may have started the bridge.
                self.chosen.extend(reports.iter().map(|(id, _)| *id));
            }
        }
        self.waiting = is_waiting.then(|| self.waiting.unwrap_or_else(clock::now));
    }
}

/// Returns the weight of a node for a bridge. The node with the highest weight runs it (rendezvous hashing).
fn weight(bridge: &str, node: NodeId) -> u64 {
    let bytes = bridge.bytes().chain(node.to_bits().to_be_bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let mixed = (hash ^ (hash >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 29)
}

/// How often a node asks the nodes that run bridges for their positions.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// How often a node polls its peers while it waits for one of them to stop a bridge.
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// How long a node waits for a peer to answer or to stop a bridge. If two nodes run a bridge, its messages
/// are deduplicated, except those of the Socket.IO emitter, which have no ids.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn a_node_has_the_released_weight_for_a_bridge() {
        let weight = weight("orders", NodeId::from_bits(0xab));
        assert_eq!(derived::bytes("weight for a bridge"), weight.to_be_bytes());
    }
}
