//! The bridges of a node, and the choice of the node that runs each of them.
//!
//! Of the active nodes that have a bridge, the one with the highest weight runs it. A node that takes over from
//! one that is still alive waits until that one has stopped. A bridge from a broker that keeps nothing stays on its
//! node for as long as that is active.

mod choice;

use std::sync::{Arc, OnceLock};

use super::{
    Builder, Node, StartError,
    question::{Answered, value},
};
use crate::bridge::{Bridge, BridgeTask, Clients, InvalidBridge, Plan};
use crate::report::BridgeReport;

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
    /// A node starts although the broker is away, and connects when it is there.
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

    /// Answers a node that asks for the bridges. Others ask only once if there are none, so there is no answer
    /// before the bridges have started.
    pub(super) fn answer_bridges(&self) -> Answered {
        if self.inner.hooks.bridges.tasks.get().is_none() {
            return Err("the node is starting".to_owned());
        }
        value(&self.bridges())
    }

    /// Starts the bridges. What is published from now on is sent.
    ///
    /// Waits until this node knows how far others have sent: they may be stopped as soon as it has started.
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
            let (tell, informed) = tokio::sync::oneshot::channel();
            let choosing = choice::run(self.clone(), tasks.clone(), tell);
            hub.tasks().essential("bridges").spawn(tracing::Span::current(), choosing);
            let _ = informed.await; // It fails if the node has ended.
        }
    }
}
