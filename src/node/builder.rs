//! [`Builder`]: the settings of a node, and its start.

mod address;
mod authentication;
mod authorization;
mod cookies;
mod licensing;
#[cfg(feature = "live")]
mod mount;
mod settings;
mod state;
mod storage;
mod swappable;

use std::{
    fmt,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use scopeguard::ScopeGuard;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span, info, info_span};

pub use address::IntoAddress;
pub(super) use settings::ShownSettings;

use super::{
    Hooks, Inner, Limits, Node, StartError,
    drain::watch_for_failure,
    licensing::{LicenseStore, read_license_file},
    members::MemberSettings,
    signals,
    startup::{LoadedStore, begin, cancel_on_drop},
};
use crate::{
    api::{
        directory::{Route, RouteTable},
        handler::Handler,
        history::Retention,
        members::Members,
        websocket::WebSocketHandler,
    },
    base::{Tasks, clock, logging},
    calls::Routes,
    cluster::{Mesh, MeshConfig, NodeKey, Security},
    hub::{Application, Gate, Hub, Named, connection::Transport},
    proto,
    proto::{FlightLimits, PublicUrls, SlowConsumers},
    server::{ConnectPolicy, ConnectionLimit, Server},
};

/// The longest name of a cluster, in bytes.
const MAX_CLUSTER_BYTES: usize = 64;

/// The settings of a node that is yet to be started. See [`Node::builder`].
///
/// Every setting has a default. Only [`start`](Self::start) reports invalid settings.
#[must_use = "a builder does nothing until `start`"]
pub struct Builder {
    pub(crate) mesh: MeshConfig,
    pub(crate) connect_policy: ConnectPolicy,
    gate: Gate,
    cookies: cookies::CookieSettings,
    routes: RouteTable,
    #[cfg(feature = "live")]
    apps: Option<crate::live::MountedApps>,
    #[cfg(feature = "sqlx-0_9")]
    database: Option<Arc<crate::live::postgres::Database>>,
    pub(super) limits: Limits,
    core: proto::CoreLimits,
    filters: Vec<Named>,
    retention: Retention,
    pub(crate) storage: storage::Storage,
    pub(super) hooks: Hooks,
    /// The address for clients that the environment has set.
    pub(crate) http: Option<SocketAddr>,
    pub(crate) starter: Option<Starter>,
    pub(crate) shown: ShownSettings,
    pub(crate) mistake: Option<StartError>,
}

/// A function that starts the node, with steps of its own before and after.
type Starter =
    Box<dyn FnOnce(Builder) -> BoxFuture<'static, Result<Node, StartError>> + Send + Sync>;

impl Builder {
    pub(super) fn new(cluster: String) -> Self {
        let mesh = MeshConfig::new(cluster);
        let routes = RouteTable::default();
        let limits = Limits::default();
        let connect_policy =
            ConnectPolicy::new(limits.posted_bytes, limits.partial_bytes, limits.parked_polls);
        Self {
            mesh,
            connect_policy,
            gate: Gate::default(),
            cookies: cookies::CookieSettings::default(),
            routes,
            #[cfg(feature = "live")]
            apps: None,
            #[cfg(feature = "sqlx-0_9")]
            database: None,
            limits,
            core: proto::CoreLimits::default(),
            filters: Vec::new(),
            retention: Retention::default(),
            storage: storage::Storage::default(),
            hooks: Hooks::default(),
            http: None,
            starter: None,
            shown: ShownSettings::default(),
            mistake: None,
        }
    }

    /// Adds a route: `handler` serves the sessions of clients that connect to `path`.
    ///
    /// A segment `{name}` stands for any one segment, and `{*name}` at the end for all that follow: see
    /// [`Session::param`](crate::Session::param). Each concrete path is a topic of its own.
    pub fn route(mut self, path: &str, handler: impl Handler) -> Self {
        self.insert(path, Route::sessions(path, Arc::new(handler)));
        self
    }

    /// Lets the clients of a [`route`](Self::route), which must have been added before, see who is in the
    /// topic of their path. Of each person they see the principal, or else an opaque name, and
    /// those [attributes](crate::Session::set_attribute) that are named here. Defaults to nothing, because
    /// people may not want to be seen.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn chat(_: exosphere::Session, _: exosphere::Message) -> Result<(), exosphere::Close> {
    /// #     Ok(())
    /// # }
    /// let builder = exosphere::Node::builder("chat")
    ///     .route("/chat/{room}", chat)
    ///     .share_presence("/chat/{room}", &["status"]);
    /// # drop(builder);
    /// ```
    pub fn share_presence(mut self, path: &str, attributes: &[&str]) -> Self {
        self.shown.add("share_presence", format!("{path}: attributes [{}]", attributes.join(", ")));
        let attributes = attributes.iter().map(|name| (*name).to_owned()).collect();
        if let Err(err) = self.routes.share_presence(path, attributes, crate::hub::LISTED) {
            self.mistake.get_or_insert_with(|| err.into());
        }
        self
    }

    /// Adds a route for bare WebSockets: `handler` serves the connections of clients that connect to `path`. The path
    /// may have parameters, as in a [`route`](Self::route). Nothing else is served there. If `Transport::WebSocket`
    /// is off, the handshake fails with 501.
    ///
    /// These connections follow the same rules and limits as all others: which clients may connect, how
    /// many, how long a client may be silent, and how much may wait for it.
    pub fn websocket(mut self, path: &str, handler: impl WebSocketHandler) -> Self {
        self.insert(path, Route::WebSockets(path.into(), Arc::new(handler)));
        self
    }

    pub(super) fn insert(&mut self, path: &str, route: Route) {
        if let Err(err) = self.routes.insert(path, route) {
            self.mistake.get_or_insert_with(|| err.into());
        }
    }

    /// Sets how nodes prove to each other that they belong to the cluster. Defaults to [`Security::auto`].
    pub fn security(mut self, security: Security) -> Self {
        self.mesh.security = security;
        self
    }

    /// Sets the [`security`](Self::security) to [`Security::secret_file`].
    pub fn secret_file(self, path: impl Into<PathBuf>) -> Self {
        self.security(Security::secret_file(path))
    }

    /// Sets the role of this node, a word of the application's own: see
    /// [`Member::role`](crate::Member::role). All nodes can see it. It has 1 to 48 letters, digits or any
    /// of `-_./:@+`.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.mesh.announcement.role = Some(role.into());
        self
    }

    /// Adds a tag that all nodes can see, such as the zone in which this node runs: see
    /// [`Member::tags`](crate::Member::tags). A node has at most 8 tags. Their names and values follow the
    /// same rules as a [`role`](Self::role).
    pub fn tag(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.mesh.announcement.tags.insert(name.into(), value.into());
        self
    }

    /// Sets the URL at which clients can reach this particular node, without a path:
    /// `https://a.chat.example:8443`. Clients of the other nodes learn it, and go there when their node fails or
    /// [drains](crate::Node::drain). Defaults to none. A node that listens on loopback needs none.
    ///
    /// All nodes admit the pages of this origin.
    pub fn public_url(mut self, url: impl Into<String>) -> Self {
        self.mesh.announcement.url = Some(url.into());
        self
    }

    /// Adds an origin, such as `https://chat.example`, whose pages may connect, in addition to the pages
    /// of this node's own host, of a peer on loopback, and of the nodes' [public URLs](Self::public_url). May be called
    /// several times. Defaults to none.
    ///
    /// `https://*.chat.example` allows all subdomains, and `http://localhost:*` every port of a host. `*` allows all
    /// origins, but ignores their cookies and Basic credentials. Use no wildcard for a shared domain such as `github.io`:
    /// anybody can have a name there.
    ///
    /// A middleware may have read those credentials. So [`Node::listen`](crate::Node::listen) passes such a request
    /// through it again, without them. If the request has a body, or in your own server, it loses its extensions instead.
    pub fn allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.connect_policy.origins.push(origin.into());
        self
    }

    /// Adds a host name under which clients may reach this node: `chat.example`, `.chat.example` for this
    /// name and all names below it, or `*` for all. May be called several times.
    ///
    /// `localhost`, names that end in `.localhost`, and IP addresses are always accepted. By default, the
    /// node accepts no other names where clients connect to a loopback address. It accepts every name
    /// elsewhere, and where the node is mounted in your own server.
    ///
    /// The default prevents DNS rebinding: any web page could otherwise reach the node on your machine
    /// through a name that resolves to 127.0.0.1. A proxy on the same machine may pass on the host that
    /// clients requested. In this case, name that host here.
    pub fn allow_host(mut self, host: impl Into<String>) -> Self {
        if let Err(host) = self.connect_policy.hosts.allow(host.into()) {
            self.mistake.get_or_insert(StartError::InvalidHost { host });
        }
        self
    }

    /// Adds a subprotocol that this application speaks over WebSockets, as a page names it:
    /// `new WebSocket(url, ["chat.v2", "chat.v1"])`. May be called several times.
    ///
    /// The node answers with the first of the client's subprotocols that was added here. If there is none,
    /// a browser fails the connection. By default, the node accepts whatever the client offers. It then
    /// answers with the first one of at most 32 characters, or else with the first one.
    ///
    /// So a page may offer a token after a name. [`authenticate`](Self::authenticate) finds the token in
    /// `Sec-WebSocket-Protocol`, and the node never logs it.
    pub fn subprotocol(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.shown.add("subprotocol", &name);
        self.connect_policy.subprotocols.add(name);
        self
    }

    /// Sets whether clients may poll by loading scripts (JSONP), for old pages that support nothing else.
    /// Defaults to false, because any page at all can read such answers.
    pub fn jsonp(self, is_allowed: bool) -> Self {
        self.transport(Transport::Jsonp, is_allowed)
    }

    /// Switches a transport on or off. All are on by default, except [JSONP](Self::jsonp).
    ///
    /// A client that asks for one that is off gets 501, or the like error of gRPC or Socket.IO, and falls back to its
    /// next one. [`Transport::WebSocket`] includes [bare WebSockets](Self::websocket), but not those of Socket.IO.
    ///
    /// Without WebSockets, leave [`Transport::LongPolling`] on. The client in Rust needs it, and so does a browser
    /// with more than four tabs over HTTP/1.1. If `SocketIoPolling` is off, Socket.IO clients need the option
    /// `tryAllTransports: true`.
    pub fn transport(mut self, transport: Transport, is_allowed: bool) -> Self {
        self.connect_policy.switched_off.retain(|other| *other != transport);
        if !is_allowed {
            self.connect_policy.switched_off.push(transport);
        }
        self
    }

    /// Sets all limits of this node: how much it accepts and keeps, and for how long. Replaces every limit
    /// that was set before. The limits can be [changed](crate::Node::set_limits) while the node runs.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets what happens to a connected client that reads too slowly. It happens once a limit, of its topic
    /// or of all topics, drops a message that the client has not received. Defaults to
    /// [`SlowConsumers::Gap`].
    ///
    /// A client whose connection is closed usually comes back at once. So closing costs a handshake each time, and
    /// the client gets the same gap. [`SlowConsumers`] lists the send buffers.
    pub fn slow_consumers(mut self, policy: SlowConsumers) -> Self {
        self.core.slow_consumers = policy;
        self
    }

    /// Sets the size of the flight recorder, which lets this node explain why a session
    /// got a message or did not. `sessions` is how many session events it keeps. `deliveries` is how many records
    /// it keeps of messages that were handed to clients' connections, or confirmed. At a limit the oldest record
    /// is removed.
    ///
    /// Defaults to 32,768 and 65,536 records. They take some 100 and 48 bytes each, as they are used: 6 MiB
    /// in total. With zeros the node records nothing, and can explain less.
    pub fn flight_recorder(mut self, sessions: usize, deliveries: usize) -> Self {
        self.core.flight = FlightLimits { sessions, deliveries };
        self
    }

    /// Sets the network that carries the node's datagrams, instead of the system's.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn network(mut self, network: Arc<dyn crate::cluster::network::Network>) -> Self {
        self.mesh.network = Some(network);
        self.memory_only()
    }

    /// Sets the versions of the protocol between nodes, so that the node behaves as one of another version
    /// would.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn protocol(mut self, protocol: crate::proto::wire::ProtocolRange) -> Self {
        self.mesh.announcement.protocol = protocol;
        self
    }

    /// Starts the node: binds its socket, and looks for its peers.
    ///
    /// Returns once the node is usable and has had a moment to find a peer: after a second at most, or a few with a
    /// [`license`](Self::license) (20 if some nodes are silent).
    /// A node that has peers then waits until it has caught up with them, for two more seconds at most.
    /// [`Node::service`] says when `/healthz` reports the node as ready.
    ///
    /// # Errors
    ///
    /// [`StartError`] says which setting is wrong, or that the licence allows no further node. Nothing
    /// keeps running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready stops what was started.
    pub async fn start(self) -> Result<Node, StartError> {
        let _starting = signals::end_process_meanwhile();
        self.launch_boxed().await
    }

    /// Starts the node in a boxed future, so that it is compiled only here. An `async fn` is compiled in each crate
    /// that awaits it.
    #[inline(never)]
    fn launch_boxed(mut self) -> BoxFuture<'static, Result<Node, StartError>> {
        match self.starter.take() {
            Some(starter) => starter(self),
            None => Box::pin(logging::guard(self.launch())),
        }
    }

    /// Checks the settings, adds the routes of the mounted applications, and reads the licence file. Returns the first
    /// error.
    fn check(&mut self) -> Result<(), StartError> {
        check_cluster(&self.mesh.cluster)?;
        self.mistake.take().map_or(Ok(()), Err)?;
        #[cfg(feature = "live")]
        self.install_apps()?;
        read_license_file(&mut self.mesh.licensing)?;
        self.check_storage()?;
        Ok(self.limits.check()?)
    }

    /// Checks the settings, records them for operators, and raises the process's limit of open files to match.
    async fn prepare(&mut self) -> Result<(), StartError> {
        self.check()?;
        #[cfg(feature = "sqlx-0_9")]
        if let Some(database) = &self.database {
            database.check(&self.mesh.cluster).await?;
        }
        self.show_settings();
        self.limits.raise_open_files();
        Ok(())
    }

    /// Checks the settings, starts the hub, the store, the mesh and the server, and waits for the node's startup.
    async fn launch(mut self) -> Result<Node, StartError> {
        self.prepare().await?;
        let key = NodeKey::generate();
        let span = info_span!("node", id = %key.id().short());
        let tasks = Tasks::guarded();
        let clients = Tasks::default(); // `logging` says why these have no guard.
        let stop = cancel_on_drop(tasks.clone()); // Ends the tasks if the start does not complete.
        let hub = Hub::new(key.id(), self.limits.to_core_limits(&self.core), tasks.clone());
        let hub = Arc::new(hub.with_gate(self.gate).with_maps(self.storage.keeps_maps()));
        hub.filters().set(self.filters);
        #[cfg(feature = "sqlx-0_9")]
        hub.join_status()
            .set_database(self.database.as_ref().and_then(|database| database.identity()));
        swappable::prepare_core(&hub, self.retention, &self.mesh);
        let store = open_store(self.storage.path.clone(), &mut self.mesh, &hub, &span).await?;
        let is_one_machine = self.mesh.backplane.as_ref().is_some_and(|broker| broker.is_local());
        let license_file = self.mesh.licensing.file.take();
        let member_settings = MemberSettings::of(&self.mesh);
        #[cfg(feature = "tables")]
        let tables = super::tables::TableSettings::of(self.storage.path.clone(), &self.mesh);
        let mesh = start_mesh(self.mesh, key, &hub).instrument(span.clone()).await?;
        start_sweeper(&hub, &span);
        begin_store(store, self.storage.accepted_loss.as_deref(), &hub, &mesh, &span).await?;
        let members = Members::new(mesh.roster());
        let routes = Routes::new(self.routes, hub.clone(), clients.clone(), members, span.clone());
        let browser_cookies = self.cookies.into_browser_cookies(&mesh, &self.connect_policy)?;
        let cluster_id = browser_cookies.cluster_id.as_str().into();
        *hub.public_urls().write() = PublicUrls::of_cluster(cluster_id, is_one_machine);
        start_upkeep(&hub, member_settings, &span);
        let (app, policy) = (Arc::clone(&routes) as Arc<dyn Application>, self.connect_policy);
        #[cfg(feature = "grpc")]
        let grpc = crate::server::Grpc::new(hub.clone(), app.clone(), clients.clone(), &policy);
        let server =
            Server::new(hub.clone(), app, clients.clone(), policy, browser_cookies, span.clone());
        let inner = Inner {
            license_store: LicenseStore::of(self.storage.path, &mesh),
            connection_limit: ConnectionLimit::new(self.limits.connections, hub.warnings().clone()),
            hub,
            mesh,
            server: Arc::new(server),
            routes,
            #[cfg(feature = "grpc")]
            grpc: Arc::new(grpc),
            #[cfg(feature = "sqlx-0_9")]
            database: self.database,
            audit: super::AuditLog::default(),
            inspections: super::InspectionThrottle::default(),
            hooks: self.hooks,
            env_http_addr: Mutex::new(self.http),
            shown: self.shown,
            member_settings,
            started_at: clock::now(),
            clients,
            ended: CancellationToken::new(),
            seat_denial: OnceLock::new(),
            lost_messages: OnceLock::new(),
            has_taken_signal: false.into(),
            limits: Mutex::default(),
        };
        let node = Node { inner: Arc::new(inner) };
        #[cfg(feature = "tables")]
        node.prepare_tables(&tables, &span);
        node.set_limits(self.limits)?;
        start_services(&node, license_file, &span);
        begin_unless_failed(&node).await?;
        watch_for_failure(&node, span.clone());
        ScopeGuard::into_inner(stop);
        span.in_scope(|| log_started(&node));
        Ok(node)
    }
}

/// Starts the tasks that answer peers, and that look after licences and members.
fn start_services(node: &Node, license_file: Option<PathBuf>, span: &Span) {
    node.inner.hub.tasks().spawn(span.clone(), node.inner.hub.begin_start());
    node.start_answering_peers();
    node.start_license_tasks(license_file, span);
    node.start_watching_members(span.clone());
}

/// Runs `begin`, but returns at once if the node fails meanwhile. A failed node must not wait for a licence.
async fn begin_unless_failed(node: &Node) -> Result<(), StartError> {
    tokio::select! {
        biased;
        begun = begin(node) => begun,
        _ = node.inner.hub.tasks().failed() => Ok(()),
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("mesh", &self.mesh).finish_non_exhaustive()
    }
}

/// Loads the store at `path`, if there is one, and gives the mesh the licences that it has kept.
async fn open_store(
    path: Option<PathBuf>,
    mesh: &mut MeshConfig,
    hub: &Arc<Hub>,
    span: &Span,
) -> Result<Option<LoadedStore>, StartError> {
    let Some(path) = path else { return Ok(None) };
    let store = LoadedStore::open(path, &mesh.cluster, hub, span).await?;
    mesh.licensing.stored = store.licenses(&mesh.licensing, hub)?;
    Ok(Some(store))
}

/// Starts writing the store, if there is one, once the node has what that may have lost.
async fn begin_store(
    store: Option<LoadedStore>,
    accepted_loss: Option<&str>,
    hub: &Arc<Hub>,
    mesh: &Mesh,
    span: &Span,
) -> Result<(), StartError> {
    let Some(mut store) = store else { return Ok(()) };
    store.make_up_for_damage(accepted_loss, hub).await?;
    store.begin(hub, mesh, span)
}

/// Starts the networking between nodes, and gives the gate the secret from which it derives the keys of users. That is
/// the first cookie key if the nodes share a secret, and otherwise the cluster's name.
async fn start_mesh(config: MeshConfig, key: NodeKey, hub: &Arc<Hub>) -> Result<Mesh, StartError> {
    let (cluster, is_secret_set) = (config.cluster.to_string(), config.security.is_shared());
    let mesh = Mesh::start(config, key, Arc::clone(hub)).await?;
    // A secret that the node has made for itself may be another one after a restart.
    let secret = mesh.cookie_keys().first().filter(|_| is_secret_set);
    let secret = secret.map_or(cluster.as_bytes(), |key| key);
    hub.gate().user_keys.get_or_init(|| crate::hub::UserKeys::new(secret));
    hub.gate().roster.get_or_init(|| mesh.roster());
    Ok(mesh)
}

/// Starts the tasks that maintain the hub: its warnings and its probes.
fn start_upkeep(hub: &Arc<Hub>, member_settings: MemberSettings, span: &tracing::Span) {
    hub.tasks().spawn(span.clone(), super::warnings::watch(Arc::clone(hub), member_settings));
    hub.start_probes(span.clone());
}

/// Starts the task that runs the core's timers.
fn start_sweeper(hub: &Arc<Hub>, span: &Span) {
    let swept = Arc::clone(hub);
    hub.tasks().spawn_essential("sweeper", span.clone(), async move { swept.sweep().await });
}

fn log_started(node: &Node) {
    let cluster = node.inner.mesh.cluster();
    let version = env!("CARGO_PKG_VERSION");
    info!(id = %node.id(), cluster, peers = %node.addr(), version, "node started");
}

/// Checks that a cluster's name has 1 to `MAX_CLUSTER_BYTES` bytes, and no control characters.
fn check_cluster(name: &str) -> Result<(), StartError> {
    let is_valid = (1..=MAX_CLUSTER_BYTES).contains(&name.len());
    if is_valid && !name.chars().any(char::is_control) {
        Ok(())
    } else {
        Err(StartError::InvalidCluster { name: name.to_owned() })
    }
}
