//! [`Cluster`] and its [`Builder`]: a simulated cluster, as a test uses it.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::TryFutureExt;
use http::{HeaderMap, Response, request::Parts};
use tokio::runtime::{self, Runtime};
use tracing::Span;

use super::{
    Client,
    connection::{self, Dialer},
    network::Network,
    node::{NodeSettings, Process, SimulatedNode},
    store::Store,
};
use crate::{
    api::{directory::InvalidRoute, handler::Handler, session::ClusterHandle, topic::Topic},
    base::{Tasks, clock},
    hub::{Access, Application, Gate, Rates, Refusal},
    id::{InvalidTopicName, NodeId, Principal, TopicName},
    proto::{Accounting, CoreLimits, Durability, History, Holder},
};

/// The port of the first node. Each further node has the next one.
const FIRST_PORT: usize = 5701;

/// The time of day at which a cluster starts, as the time since 1970.
const TODAY: Duration = Duration::from_secs(1_800_000_000);

/// How much virtual time one run of a cluster with an `App` may take by default.
#[cfg(feature = "live")]
const TIME_LIMIT: Duration = Duration::from_secs(300);

/// A cluster in one thread and in virtual time. See the [module](super) for an example.
///
/// The simulation runs only during calls of [`run`](Self::run) and [`run_for`](Self::run_for). Nodes are
/// counted from 0, and a method panics if it gets a node that does not exist. Do not use a cluster within a
/// `tokio` runtime: it has one of its own.
pub struct Cluster {
    pub(super) network: Arc<Network>,
    pub(super) settings: NodeSettings,
    /// The store of each node, if they have stores.
    stores: Vec<Arc<Store>>,
    #[cfg(feature = "tables")]
    pub(super) machines: Vec<super::tables::Machine>,
    began: Instant,
    pub(super) tasks: Tasks,
    runtime: Runtime,
}

impl Cluster {
    /// Returns a builder for a cluster, all random choices of which come from `seed`.
    pub fn builder(seed: u64) -> Builder {
        Builder { seed, nodes: 3, settings: NodeSettings::default() }
    }

    /// Starts the runtime and all nodes, and runs the simulation until all nodes know each other.
    pub(super) fn start(seed: u64, nodes: usize, settings: NodeSettings) -> Self {
        let mut runtime = runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without sockets can always be built");
        let tasks = Tasks::default();
        let network = Arc::new(Network::new(seed, nodes, tasks.clone()));
        let stores = (0..nodes).filter(|_| settings.has_stores).map(|_| Arc::default()).collect();
        let began = runtime.block_on(async { clock::now() });
        let cluster = Self {
            network,
            settings,
            stores,
            #[cfg(feature = "tables")]
            machines: (0..nodes).map(|_| Default::default()).collect(),
            began,
            tasks,
            runtime,
        };
        (0..nodes).for_each(|node| cluster.restart(node));
        let maintaining = Arc::clone(&cluster.network).maintain();
        cluster.run(async {
            cluster.tasks.spawn(Span::none(), maintaining);
            while !cluster.network.is_formed() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        cluster
    }

    /// Creates a client, which connects to `path` on a node. The handler learns of the client as soon as
    /// the cluster has run for a moment.
    ///
    /// # Panics
    ///
    /// If there is no route for `path`.
    pub fn client(&self, node: usize, path: &str) -> Client {
        self.client_of(Holder::default(), node, path)
    }

    /// Creates a client as [`client`](Self::client) does, with a principal, as if the application had
    /// authenticated it.
    ///
    /// # Panics
    ///
    /// If there is no route for `path`.
    pub fn client_as(&self, principal: Principal, node: usize, path: &str) -> Client {
        self.client_of(Holder::new(Some(principal), None), node, path)
    }

    /// Creates a client with this identity, and spawns the task that runs its connections.
    fn client_of(&self, holder: Holder, node: usize, path: &str) -> Client {
        let sim_nodes = self.network.sim_nodes();
        let has_route = sim_nodes.first().is_none_or(|sim_node| sim_node.routes.has_route(path));
        let path = TopicName::parse(path).ok().filter(|_| has_route);
        let path = path.expect("there is a route for the client's path");
        let (dialer, controls) = Dialer::new(&self.network, node);
        let client = Client::new(self.network.roll(), controls);
        let connecting = connection::run(dialer, path, holder, client.clone());
        self.spawn(connecting);
        client
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _guard = self.runtime.enter();
        self.tasks.spawn(Span::none(), task);
    }

    /// Returns a topic, as the application on a node uses it.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] says what is wrong with the name.
    ///
    /// # Panics
    ///
    /// If the node has crashed.
    pub fn topic(&self, node: usize, name: &str) -> Result<Topic, InvalidTopicName> {
        self.handle(node).topic(name)
    }

    /// Returns a handle to the cluster, as the application on a node uses it.
    ///
    /// # Panics
    ///
    /// If the node has crashed.
    pub fn handle(&self, node: usize) -> ClusterHandle {
        let sim_node = self.network.sim_node(node).expect("the node runs");
        ClusterHandle::new(sim_node.routes.directory())
    }

    /// Runs the cluster until a future is ready, such as publishing to a [topic](Self::topic).
    ///
    /// # Panics
    ///
    /// If that takes longer than the [time limit](Builder::time_limit).
    #[track_caller]
    pub fn run<T>(&self, until: impl IntoFuture<Output = T>) -> T {
        let Some(limit) = self.settings.time_limit else {
            return self.runtime.block_on(until.into_future());
        };
        match self.runtime.block_on(async { tokio::time::timeout(limit, until).await }) {
            Ok(done) => done,
            Err(_) => panic!(
                "the test still waits after {limit:?} of virtual time: if it should, raise `time_limit`"
            ),
        }
    }

    /// Runs the cluster for this duration of virtual time.
    pub fn run_for(&self, duration: Duration) {
        self.runtime.block_on(async { tokio::time::sleep(duration).await });
    }

    /// Separates two nodes from each other, until the cluster is [healed](Self::heal). They may still learn
    /// of each other through other nodes. Of three or more nodes, those that reach no majority stop, as real ones do.
    pub fn partition(&self, a: usize, b: usize) {
        self.cut(a, b);
        self.cut(b, a);
    }

    /// Blocks everything that one node sends to another, until the cluster is [healed](Self::heal).
    pub fn cut(&self, from: usize, to: usize) {
        self.network.cut(from, to);
    }

    /// Limits each lane from one node to another, until the cluster is [healed](Self::heal).
    #[doc(hidden)]
    pub fn narrow(&self, from: usize, to: usize, bytes_per_second: u32) {
        self.network.narrow(from, to, bytes_per_second);
    }

    /// Ends the link between two nodes, which then make a new one.
    #[doc(hidden)]
    pub fn reset_link(&self, a: usize, b: usize) {
        let _guard = self.runtime.enter();
        self.network.reset_link(a, b);
    }

    /// Ends all partitions and cuts.
    pub fn heal(&self) {
        self.network.heal();
    }

    /// Kills a node. It does nothing more, its clients lose their connections, and the other nodes notice after a
    /// while. Harmless if the node is dead.
    pub fn crash(&self, node: usize) {
        if let Some(sim_node) = self.network.put(node, None) {
            sim_node.crash();
            #[cfg(feature = "tables")]
            self.machines[node].disk.cut_power(sim_node.id().to_bits());
        }
    }

    /// Starts a crashed node again, with a new id. Only its tables are as it left them. A running node crashes first.
    pub fn restart(&self, node: usize) {
        self.crash(node);
        let _guard = self.runtime.enter();
        // The simulator has no sockets, so the address is only a name.
        let port = u16::try_from(FIRST_PORT + node).unwrap_or(u16::MAX);
        let addr = ([127, 0, 0, 1], port).into();
        let id = NodeId::from_bits(self.network.roll());
        let today = TODAY + (clock::now() - self.began);
        let sim_node =
            SimulatedNode::start(id, addr, &self.settings, self.stores.get(node).cloned(), today);
        #[cfg(feature = "socketio")]
        super::socketio::connect_to_network(&sim_node, &self.network);
        #[cfg(feature = "tables")]
        self.machines[node].equip(&sim_node, &self.network, today);
        self.network.put(node, Some(sim_node));
    }

    /// Replaces the application of the nodes that [restart](Self::restart) from now on.
    #[cfg(feature = "live")]
    #[doc(hidden)]
    pub fn deploy<S>(&mut self, app: crate::live::App<S>) {
        self.settings.apps = Some(app.apps);
    }

    /// Stops the timers, the handlers and the links of a running node, until it [thaws](Self::thaw). The caller must
    /// stall its connections to that node.
    #[doc(hidden)]
    pub fn freeze(&self, node: usize) {
        self.network.sim_node(node).expect("the node runs").set_frozen(true);
        for other in (0..self.network.len()).filter(|&other| other != node) {
            self.partition(node, other);
        }
    }

    /// Resumes a frozen node, and unblocks its traffic.
    #[doc(hidden)]
    pub fn thaw(&self, node: usize) {
        self.network.sim_node(node).expect("the node runs").set_frozen(false);
        self.network.reconnect(node);
    }

    /// Returns what became of the messages that the running nodes stored, added up.
    pub fn accounting(&self) -> Accounting {
        let _guard = self.runtime.enter();
        let of = |sim_node: Arc<SimulatedNode>| sim_node.hub.with(|core, _| core.accounting());
        self.network.sim_nodes().into_iter().map(of).sum()
    }
}

#[cfg(feature = "tables")]
impl Cluster {
    pub(super) fn enter(&self) -> runtime::EnterGuard<'_> {
        self.runtime.enter()
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}

/// The settings of a simulated cluster. See [`Cluster::builder`].
#[must_use = "a builder does nothing until `start`"]
pub struct Builder {
    seed: u64,
    nodes: usize,
    pub(super) settings: NodeSettings,
}

impl Builder {
    /// Sets the number of nodes. Defaults to 3.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Serves an application on every node, as [`Builder::mount`](crate::Builder::mount) does. All nodes share its
    /// state, as they would share a database.
    #[cfg(feature = "live")]
    pub fn mount<S>(mut self, app: crate::live::App<S>) -> Self {
        self.settings.apps.get_or_insert_default().merge(app.apps);
        self.settings.time_limit.get_or_insert(TIME_LIMIT);
        self
    }

    /// Sets after how much virtual time a call of [`Cluster::run`] panics, so that a test does not wait forever.
    ///
    /// Defaults to five minutes if an application is mounted. Otherwise there is no limit.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.settings.time_limit = Some(limit);
        self
    }

    /// Adds a route, as [`Builder::route`](crate::Builder::route) does. Each node calls `handler` when it
    /// starts, and so has a handler of its own, as each process would.
    pub fn route<H: Handler>(mut self, path: &str, handler: impl Fn() -> H + 'static) -> Self {
        self.settings.routes.push((path.to_owned(), Box::new(move || Arc::new(handler()))));
        self
    }

    /// Authenticates the clients of the [entrance](Cluster::entrance), as
    /// [`Builder::authenticate`](crate::Builder::authenticate) does.
    #[doc(hidden)]
    pub fn authenticate<F, Fut>(mut self, authenticate: F) -> Self
    where
        F: Fn(Parts) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<Principal>, Response<Bytes>>> + Send + 'static,
    {
        let set = move |gate: &mut Gate| {
            let authenticate = authenticate.clone();
            gate.authenticate = Some(Box::new(move |request| {
                Box::pin(authenticate(request).map_ok(|principal| (principal, HeaderMap::new())))
            }));
            Ok(())
        };
        self.settings.gate.push((String::new(), Box::new(set)));
        self
    }

    /// Sets whether each node has a store in memory, which its next start loads.
    #[doc(hidden)]
    pub fn stores(mut self, has_stores: bool) -> Self {
        self.settings.has_stores = has_stores;
        self
    }

    /// Changes the limits of every node's core.
    #[doc(hidden)]
    pub fn core_limits(mut self, change: impl FnOnce(&mut CoreLimits)) -> Self {
        change(&mut self.settings.limits);
        self
    }

    /// Adds a guard to every node: see [`Builder::authorize`](crate::Builder::authorize). It sees the client's
    /// principal with its claims, and an empty request.
    pub fn authorize<F, Fut>(mut self, pattern: &str, guard: F) -> Self
    where
        F: Fn(Access) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        let own = pattern.to_owned();
        let add = move |gate: &mut Gate| gate.add_guard(&own, guard.clone());
        self.settings.gate.push((pattern.to_owned(), Box::new(add)));
        self
    }

    /// Lets every node remember that a client may push: see
    /// [`Builder::remember_access`](crate::Builder::remember_access).
    pub fn remember_access(mut self, time: Duration) -> Self {
        let set = move |gate: &mut Gate| {
            gate.permit_lifetime_override = Some(time);
            Ok(())
        };
        self.settings.gate.push((String::new(), Box::new(set)));
        self
    }

    /// Sets rate limits on every node: see [`Builder::rate_limit`](crate::Builder::rate_limit).
    pub fn rate_limit(mut self, pattern: &str, rates: Rates) -> Self {
        let own = pattern.to_owned();
        let add = move |gate: &mut Gate| gate.add_rates(&own, rates);
        self.settings.gate.push((pattern.to_owned(), Box::new(add)));
        self
    }

    /// Lets nodes go on while they see no majority, as
    /// [`Builder::allow_split_brain`](crate::Builder::allow_split_brain) does.
    pub fn allow_split_brain(mut self, is_allowed: bool) -> Self {
        self.settings.rules.allows_split_brain = is_allowed;
        self
    }

    /// Sets how well a client's push must be stored before it is acknowledged, as
    /// [`Builder::durability`](crate::Builder::durability) does.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.settings.limits.durability = durability;
        self
    }

    /// Sets how long people count as present after their last session has lost its client, as
    /// [`Limits::presence_grace`](crate::Limits::presence_grace) does.
    pub fn presence_grace(mut self, grace: Duration) -> Self {
        self.settings.limits.presence_grace = grace;
        self
    }

    /// Keeps messages for later readers, as [`Builder::history`](crate::Builder::history) does.
    ///
    /// # Panics
    ///
    /// If the pattern or the history is invalid.
    pub fn history(mut self, pattern: &str, history: History) -> Self {
        self.settings.retention.add_history(pattern, history).expect("the history is valid");
        self
    }

    /// Gives each new reader the latest message, as [`Builder::last_value`](crate::Builder::last_value) does.
    ///
    /// # Panics
    ///
    /// If the pattern is invalid.
    pub fn last_value(mut self, pattern: &str) -> Self {
        self.settings.retention.add_last_value(pattern).expect("the pattern is valid");
        self
    }

    /// Starts the cluster, and waits until its nodes know each other.
    ///
    /// # Errors
    ///
    /// [`InvalidRoute`] if a route is invalid.
    ///
    /// # Panics
    ///
    /// If it is called within a `tokio` runtime.
    pub fn start(self) -> Result<Cluster, InvalidRoute> {
        self.settings.application(&Process::default())?;
        Ok(Cluster::start(self.seed, self.nodes, self.settings))
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, nodes, .. } = self;
        let mut fields = f.debug_struct("Builder");
        fields.field("seed", seed).field("nodes", nodes).finish_non_exhaustive()
    }
}
