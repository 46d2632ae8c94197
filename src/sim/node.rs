//! A simulated node, from its start until its crash.

use std::{
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use tokio::{io::DuplexStream, sync::watch};
use tokio_util::sync::CancellationToken;
use tracing::{Span, info_span};

use super::store::Store;
#[cfg(feature = "live")]
use crate::live::{MountedApps, Target};
use crate::{
    api::{
        directory::{CallCount, InvalidRoute, Route, RouteTable},
        handler::AnyHandler,
        history::Retention,
        members::Members,
        session::Session,
    },
    base::Tasks,
    calls::Routes,
    hub::{Call, Denial, Gate, Hub, Requester, UserKeys, member_facts},
    id::{NodeId, TopicName},
    message::Message,
    proto::{Announcement, CallError, CoreLimits, Member, MemberRules, Roster},
    server::{self, ConnectPolicy, Responder, Server, service::NodeService},
};
#[cfg(feature = "socketio")]
use crate::{
    hub::Emitted,
    server::socketio::{Endpoint, Settings},
    socketio::SocketIo,
};

/// The limits of the HTTP server: for messages that are being received, and for polls that wait.
const POOL_BYTES: usize = 16 << 20;
const PARKED_POLLS: usize = 1_024;

/// Makes the handler of one node.
pub(super) type MakeHandler = Box<dyn Fn() -> Arc<dyn AnyHandler>>;

/// Adds a guard or rate limits to the gate of one node.
pub(super) type GateRule = Box<dyn Fn(&mut Gate) -> Result<(), String>>;

/// The settings that all nodes share.
#[derive(Default)]
pub(super) struct NodeSettings {
    pub(super) routes: Vec<(String, MakeHandler)>,
    pub(super) gate: Vec<(String, GateRule)>,
    pub(super) limits: CoreLimits,
    pub(super) retention: Retention,
    pub(super) has_stores: bool,
    pub(super) rules: MemberRules,
    pub(super) time_limit: Option<Duration>,
    #[cfg(feature = "live")]
    pub(super) apps: Option<MountedApps>,
    #[cfg(feature = "socketio")]
    pub(super) socket_io: Option<Box<dyn Fn() -> SocketIo>>,
}

/// The handlers of one node.
pub(super) struct Application {
    table: RouteTable,
    gate: Gate,
    retention: Retention,
    #[cfg(feature = "socketio")]
    socket_io: Option<Settings>,
}

impl NodeSettings {
    /// Builds one simulated node's application from the settings: its guards, routes, Socket.IO namespaces and
    /// channels. The handlers are wrapped so that they stop while `process` is frozen or has crashed.
    pub(super) fn application(&self, process: &Process) -> Result<Application, InvalidRoute> {
        let mut gate = Gate::default();
        for (pattern, add) in &self.gate {
            add(&mut gate).map_err(|why| InvalidRoute { template: pattern.clone(), why })?;
        }
        let mut table = RouteTable::default();
        let wrap = |handler: Arc<dyn AnyHandler>| -> Arc<dyn AnyHandler> {
            Arc::new(CrashingHandler { handler, process: process.clone() })
        };
        for (path, make) in &self.routes {
            table.insert(path, Route::sessions(path, wrap(make())))?;
        }
        #[cfg_attr(not(any(feature = "live", feature = "socketio")), expect(unused_mut))]
        let mut app = Application {
            table,
            gate,
            retention: self.retention.clone(),
            #[cfg(feature = "socketio")]
            socket_io: None,
        };
        #[cfg(feature = "socketio")]
        if let Some(io) = self.socket_io.as_ref().map(|make| make()) {
            for (path, namespace) in io.namespaces {
                app.table.insert(&path, Route::sessions(&path, wrap(Arc::new(namespace))))?;
            }
            app.socket_io = Some(io.settings);
        }
        #[cfg(feature = "live")]
        if let Some(apps) = &self.apps {
            let process = process.clone();
            let Application { table, gate, retention, .. } = &mut app;
            let apps = apps.only_while(Arc::new(move |cx| process.poll_running(cx)));
            apps.install(Target { table, gate, retention, wrap: &wrap, transactions: None })?;
        }
        Ok(app)
    }
}

/// A simulated node, from its start until its crash.
pub(super) struct SimulatedNode {
    pub(super) hub: Arc<Hub>,
    pub(super) routes: Arc<Routes>,
    #[cfg(feature = "socketio")]
    pub(super) socket_io: Option<Arc<Endpoint>>,
    /// The HTTP server, once a real client has come.
    server: OnceLock<NodeService>,
    /// This node, as the others see it.
    member: Member,
    announcement: Announcement,
    /// The nodes that this node takes to be alive.
    roster: watch::Sender<Roster>,
    process: Process,
    #[cfg(feature = "tables")]
    pub(super) span: Span,
}

/// Whether the code of a node runs.
#[derive(Clone, Default)]
pub(super) struct Process {
    /// Cancelled once the node has crashed.
    dead: CancellationToken,
    /// The tasks that wait, while the node is frozen.
    frozen: Arc<Mutex<Option<Vec<Waker>>>>,
}

impl Process {
    /// Returns whether code may run now. If the node is only frozen, the task is woken when it thaws.
    fn poll_running(&self, cx: &Context<'_>) -> Poll<()> {
        if let Some(waiting) = &mut *self.frozen.lock() {
            waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        if self.dead.is_cancelled() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Runs `work`, but not while the node is frozen. Returns `None` once the node has crashed.
    async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let work_unless_frozen = std::future::poll_fn(|cx| {
            ready!(self.poll_running(cx));
            work.as_mut().poll(cx)
        });
        tokio::select! {
            biased;
            () = self.dead.cancelled() => None,
            result = work_unless_frozen => Some(result),
        }
    }
}

impl SimulatedNode {
    /// Starts the node `id`, which the others reach at `addr`. `today` is the time since 1970.
    ///
    /// Builds its application and hub, and loads its `store`. Then spawns the hub's background work and the writing of
    /// the store, which both pause while the node is frozen.
    pub(super) fn start(
        id: NodeId,
        addr: SocketAddr,
        settings: &NodeSettings,
        store: Option<Arc<Store>>,
        today: Duration,
    ) -> Self {
        let tasks = Tasks::default();
        let process = Process::default();
        let app = settings.application(&process).expect("the builder has checked the routes");
        let hub = Arc::new(Hub::new(id, settings.limits, tasks.clone()).with_gate(app.gate));
        // By these keys, a client notices that its user has changed.
        hub.gate().user_keys.get_or_init(|| UserKeys::new(b"simulated cluster"));
        hub.with(|core, now| {
            app.retention.apply(core, now);
            core.set_calendar(today, now);
            core.set_member_rules(settings.rules, now);
        });
        #[cfg_attr(not(feature = "live"), expect(unused_mut))]
        let mut announcement = Announcement::default();
        #[cfg(feature = "live")]
        if let Some(apps) = &settings.apps {
            apps.announce(&mut announcement);
        }
        let member = Member::new(id, addr, Some(Arc::new(announcement.clone())));
        let roster = watch::Sender::new(Roster::new(member.clone(), []));
        hub.gate().roster.get_or_init(|| roster.subscribe());
        if let Some(store) = &store {
            let is_admitted = true;
            hub.with(|core, now| {
                store.load(core, &member_facts(&roster.borrow(), is_admitted), now)
            });
        }
        let members = Members::new(roster.subscribe());
        let span = info_span!(parent: Span::none(), "node", id = %id.short());
        let routes = Routes::new(app.table, Arc::clone(&hub), tasks.clone(), members, span.clone());
        #[cfg(feature = "socketio")]
        let socket_io = app.socket_io.map(|io| {
            Endpoint::start(io, Arc::clone(&hub), routes.clone(), tasks.clone(), span.clone())
        });
        let (upkeep, running) = (upkeep(&hub, roster.subscribe(), store), process.clone());
        tasks.spawn(span.clone(), async move { _ = running.run(upkeep).await });
        Self {
            hub,
            routes,
            #[cfg(feature = "socketio")]
            socket_io,
            server: OnceLock::new(),
            member,
            announcement,
            roster,
            process,
            #[cfg(feature = "tables")]
            span,
        }
    }

    pub(super) fn id(&self) -> NodeId {
        self.hub.id()
    }

    /// Serves a real client's connection.
    pub(super) fn serve(&self, connection: DuplexStream) {
        let tasks = self.hub.tasks();
        let service = self.server.get_or_init(|| {
            let connect_policy = ConnectPolicy::new(POOL_BYTES, POOL_BYTES, PARKED_POLLS);
            let (hub, routes) = (Arc::clone(&self.hub), self.routes.clone());
            let server = Server::new(
                hub,
                routes,
                tasks.clone(),
                connect_policy,
                Arc::default(),
                Span::none(),
            );
            NodeService::http(Arc::new(server))
        });
        server::serve_in_memory(connection, responder(service.clone()), tasks);
    }

    /// Adds a node, with what it announces now, to those that this node takes to be alive. It replaces an earlier node
    /// at its address.
    pub(super) fn meet(&self, other: &Self) {
        let impediments = other.hub.impediments().announced();
        let announcement = Announcement { impediments, ..other.announcement.clone() };
        let other = Member::new(other.id(), other.member.addr, Some(Arc::new(announcement)));
        self.update_roster(|member| member.addr != other.addr, Some(other.clone()));
    }

    /// Returns whether this node takes another one to be alive, and lacks its latest announcement.
    pub(super) fn has_old_news_of(&self, other: &Self) -> bool {
        let known = self.roster.borrow().get(other.id()).map(Member::impediments);
        known.is_some_and(|known| known != other.hub.impediments().announced())
    }

    /// Removes a node from those that this node takes to be alive.
    pub(super) fn forget(&self, other: NodeId) {
        self.update_roster(|member| member.id != other, None);
    }

    /// Keeps the members for which `stays` is true, and adds `new`. Notifies subscribers if the roster has changed.
    fn update_roster(&self, stays: impl Fn(&Member) -> bool, new: Option<Member>) {
        self.roster.send_if_modified(|roster| {
            let others = roster.members().iter().filter(|member| stays(member)).cloned().chain(new);
            let now = Roster::new(self.member.clone(), others);
            let is_new = *roster != now;
            *roster = now;
            is_new
        });
    }

    /// Stops the node at once. The network must tell the other nodes.
    pub(super) fn crash(&self) {
        self.process.dead.cancel();
        self.hub.tasks().cancel();
    }

    /// Returns whether the node has crashed.
    pub(super) fn is_crashed(&self) -> bool {
        self.process.dead.is_cancelled()
    }

    /// Waits until the node has crashed.
    pub(super) async fn crashed(&self) {
        self.process.dead.cancelled().await;
    }

    /// Stops or resumes the node's timers and handlers.
    pub(super) fn set_frozen(&self, is_frozen: bool) {
        let waiting = std::mem::replace(&mut *self.process.frozen.lock(), is_frozen.then(Vec::new));
        for waker in waiting.into_iter().flatten() {
            waker.wake();
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.process.frozen.lock().is_some()
    }

    #[cfg(feature = "tables")]
    pub(super) fn roster(&self) -> watch::Receiver<Roster> {
        self.roster.subscribe()
    }

    #[cfg(feature = "tables")]
    pub(super) fn is_running(&self) -> crate::group::IsRunning {
        let process = self.process.clone();
        Arc::new(move |cx| process.poll_running(cx))
    }
}

/// Begins a node's start, and returns its background work.
fn upkeep(
    hub: &Arc<Hub>,
    roster: watch::Receiver<Roster>,
    store: Option<Arc<Store>>,
) -> impl Future<Output = ()> + use<> {
    let starting = hub.begin_start();
    let hub = Arc::clone(hub);
    async move {
        let writing = async {
            if let Some(store) = store {
                store.write(&hub).await;
            }
        };
        tokio::join!(starting, hub.watch_members(roster, || true), hub.sweep(), writing);
    }
}

/// Returns the service for one connection. A sign-in may ask for the address of its client.
fn responder(service: NodeService) -> Responder {
    Responder::new(move |request| {
        #[cfg(feature = "live")]
        let request = {
            let mut request = request;
            let client = SocketAddr::from(([127, 0, 0, 1], 0));
            request.extensions_mut().insert(axum::extract::ConnectInfo(client));
            request
        };
        tower_service::Service::call(&mut service.clone(), request)
    })
}

/// A handler that freezes and dies with its node.
struct CrashingHandler {
    handler: Arc<dyn AnyHandler>,
    process: Process,
}

impl CrashingHandler {
    /// Runs a call of the handler. Once the node has crashed, the call never returns.
    async fn until_crash<T>(&self, call: impl Future<Output = T>) -> T {
        match self.process.run(call).await {
            Some(result) => result,
            None => std::future::pending().await,
        }
    }
}

#[deny(
    clippy::missing_trait_methods,
    reason = "a default would hide the method of the wrapped handler"
)]
impl AnyHandler for CrashingHandler {
    #[cfg(feature = "socketio")]
    fn knows_events(&self) -> bool {
        self.handler.knows_events()
    }

    #[cfg(feature = "socketio")]
    fn to_push(&self, event: &Emitted) -> Option<(String, Message)> {
        self.handler.to_push(event)
    }

    fn is_channel(&self) -> bool {
        self.handler.is_channel()
    }

    fn call_counts(&self) -> Vec<CallCount> {
        self.handler.call_counts()
    }

    fn answer_again<'a>(
        &'a self,
        session: &'a Session,
        message: &'a Message,
    ) -> Pin<Box<dyn Future<Output = Option<Result<(), CallError>>> + Send + 'a>> {
        Box::pin(self.until_crash(self.handler.answer_again(session, message)))
    }

    fn has_guard(&self) -> bool {
        self.handler.has_guard()
    }

    /// Asks the wrapped handler's guard whether the client may access `topic`. The call stops if the node crashes.
    fn ask_guard<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
        cluster: crate::api::session::ClusterHandle,
    ) -> Pin<Box<dyn Future<Output = Result<crate::hub::Granted, Denial>> + Send + 'a>> {
        Box::pin(self.until_crash(self.handler.ask_guard(requester, topic, cluster)))
    }

    fn has_ready(&self) -> bool {
        self.handler.has_ready()
    }

    fn names_topics(&self) -> bool {
        self.handler.names_topics()
    }

    fn request<'a>(
        &'a self,
        session: &'a Session,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Option<Response<Bytes>>> + Send + 'a>> {
        Box::pin(self.until_crash(self.handler.request(session, request)))
    }

    fn call<'a>(
        &'a self,
        session: &'a Session,
        call: Call,
    ) -> Pin<Box<dyn Future<Output = Result<(), CallError>> + Send + 'a>> {
        Box::pin(self.until_crash(self.handler.call(session, call)))
    }
}
