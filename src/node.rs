//! [`Node`]: one member of a cluster, which an application starts, embeds and shuts down.

#[cfg_attr(not(feature = "control"), allow(dead_code, reason = "only Tower Control writes to it"))]
mod audit;
#[cfg(any(feature = "nats", feature = "redis"))]
mod bridges;
mod builder;
mod drain;
mod events;
#[cfg_attr(not(feature = "control"), allow(dead_code, reason = "only Tower Control asks why"))]
mod explain;
#[cfg_attr(
    not(feature = "control"),
    allow(dead_code, reason = "only Tower Control asks for details")
)]
mod inspect;
mod jobs;
mod licensing;
mod limits;
mod listen;
mod members;
#[cfg(feature = "control")]
mod metrics;
mod operations;
mod operator_requests;
#[cfg(feature = "sqlx-0_9")]
mod postgres;
mod signals;
#[cfg(feature = "socketio")]
mod socketio;
mod start_error;
mod startup;
mod statistics;
#[cfg(feature = "tables")]
mod tables;
mod urls;
mod warnings;

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    api::{
        members::Members,
        session::ClusterHandle,
        topic::{Receipt, Topic, Topics},
    },
    base::{Failure, Tasks, clock, logging},
    calls::Routes,
    cluster::{Mesh, SeatDenial},
    hub::{Hub, InvalidPattern, StoreWriter},
    id::{InvalidTopicName, MessageId, NodeId},
    proto::{Accounting, Close, CloseCode, Impediment},
    server::{ConnectionLimit, Server, service::NodeService},
    store::{Recovered, StoreState},
};

#[cfg(feature = "control")]
pub(crate) use {
    crate::cluster::AskError, inspect::now_ms, operations::NodeChange,
    operator_requests::OperatorRequest,
};

use self::{audit::AuditLog, inspect::throttle::InspectionThrottle, operations::Hooks};
pub use builder::{Builder, IntoAddress};
pub use events::{MemberEvents, NodeEvents};
pub use licensing::LicenseChanges;
pub use limits::{InvalidLimit, Limits};
#[cfg(feature = "control")]
pub(crate) use listen::address_in;
pub use listen::{IntoListener, NodeServer, ServeError};
pub use start_error::StartError;

/// How long a shutdown waits for each of its steps.
const SHUTDOWN_STEP: Duration = Duration::from_secs(5);

/// A running node. Cheap to clone: a clone is the same node.
///
/// The node runs until it is [drained](Self::drain) or [shut down](Self::shutdown), or the process ends.
/// Dropping every `Node` does not stop it.
///
/// A panic in a hook or a `Discover` does not stop the node. Only the operation that called it fails. If your
/// `tracing` subscriber panics on one of this crate's log lines, only that line is lost. If it panics on a client's
/// span or on a handler's log line, that client's session may end.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    #[cfg(feature = "sqlx-0_9")]
    database: Option<Arc<crate::live::postgres::Database>>,
    hub: Arc<Hub>,
    mesh: Mesh,
    server: Arc<Server>,
    routes: Arc<Routes>,
    #[cfg(feature = "grpc")]
    grpc: Arc<crate::server::Grpc>,
    connection_limit: ConnectionLimit,
    /// What operators did.
    audit: AuditLog,
    inspections: InspectionThrottle,
    hooks: Hooks,
    /// The address of `EXOSPHERE_HTTP`, until the node listens there.
    env_http_addr: Mutex<Option<SocketAddr>>,
    shown: builder::ShownSettings,
    member_settings: members::MemberSettings,
    /// When the node was started.
    started_at: Instant,
    /// The tasks that serve clients, which end before the others do.
    clients: Tasks,
    /// Cancelled once the node has been shut down.
    ended: CancellationToken,
    /// Why the node ended, if the licence did not allow it to run.
    seat_denial: OnceLock<SeatDenial>,
    /// Saves the cluster's licences, if the node has a limit and a store.
    license_store: Option<Arc<licensing::LicenseStore>>,
    /// How many messages the shutdown has lost, if any.
    lost_messages: OnceLock<usize>,
    /// True once a signal has begun a drain.
    has_taken_signal: std::sync::atomic::AtomicBool,
    limits: Mutex<Limits>,
}

impl Node {
    /// Returns a builder for a node of the cluster called `cluster`. Its defaults suit several nodes on one
    /// machine.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), exosphere::Error> {
    /// use exosphere::{Close, Message, Node, Session};
    ///
    /// async fn echo(session: Session, message: Message) -> Result<(), Close> {
    ///     session.send(message).await?;
    ///     Ok(())
    /// }
    ///
    /// let node = Node::builder("echo").route("/echo", echo).start().await?;
    /// node.serve("127.0.0.1:8080").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder(cluster: impl Into<String>) -> Builder {
        Builder::new(cluster.into())
    }

    /// Returns the id of this node, which is new at each start.
    pub fn id(&self) -> NodeId {
        self.inner.hub.id()
    }

    /// Returns the address at which peers reach this node. If the node has chosen it, it follows the network.
    pub fn addr(&self) -> SocketAddr {
        self.inner.mesh.addr()
    }

    /// Returns the nodes of the cluster, now and after each change.
    pub fn members(&self) -> Members {
        Members::new(self.inner.mesh.roster())
    }

    /// Returns the events of the cluster's nodes from now on: a node joins, drains, leaves or dies.
    pub fn member_events(&self) -> MemberEvents {
        MemberEvents::new(self.inner.mesh.events())
    }

    /// Returns the state of this node's [store](Builder::store), or `None` if the node has none.
    pub fn store_state(&self) -> Option<StoreState> {
        self.inner.hub.store_writer().map(StoreWriter::state)
    }

    /// Returns what this node found in its [store](Builder::store) when it started, or `None` if the node
    /// has none.
    pub fn recovered(&self) -> Option<Recovered> {
        self.inner.hub.store_writer().map(|store_writer| store_writer.recovered().clone())
    }

    /// Returns a handle to the cluster, the same that [handlers](crate::Handler) have.
    pub fn cluster(&self) -> ClusterHandle {
        ClusterHandle::new(self.inner.routes.directory())
    }

    /// Returns the topic called `name`.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] says what is wrong with the name.
    pub fn topic(&self, name: &str) -> Result<Topic, InvalidTopicName> {
        Topic::named(name, &self.inner.hub)
    }

    /// Returns all topics whose names match `pattern`, in which `*` stands for any text, including slashes,
    /// `{name}` for any one segment, and `{*name}` for all further ones.
    ///
    /// # Errors
    ///
    /// [`InvalidPattern`] says what is wrong with the pattern.
    pub fn topics(&self, pattern: &str) -> Result<Topics, InvalidPattern> {
        Ok(Topics::new(pattern.parse()?, Arc::clone(&self.inner.hub)))
    }

    /// Returns a receipt for a message that was published on any node of the cluster. It reports what became of the
    /// message, as far as this node knows.
    ///
    /// # Examples
    ///
    /// Why did this user not get that message?
    ///
    /// ```no_run
    /// # fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use exosphere::Fate;
    ///
    /// match node.receipt("c3dbc2f09a7e41d5-17".parse()?).report().fate {
    ///     Fate::Pending(pending) => println!("waits for {:?}", pending.waiting),
    ///     Fate::Ended { ending, .. } => println!("{ending:?}"),
    ///     other => println!("this node cannot tell: {other:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn receipt(&self, id: MessageId) -> Receipt {
        Receipt::new(id, Arc::clone(&self.inner.hub))
    }

    /// Returns what became of the messages that this node stored, in all topics, since it was started.
    ///
    /// This includes the private topics of sessions, which carry what is [sent](crate::Session::send) to
    /// one session. The figures of several nodes can be added: see [`Accounting`].
    pub fn accounting(&self) -> Accounting {
        self.inner.hub.with(|core, _| core.accounting())
    }

    /// Calls `look` with the node's state, for tests.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn look<T>(&self, look: impl FnOnce(&crate::proto::Core) -> T) -> T {
        self.inner.hub.with(|core, _| look(core))
    }

    /// Returns this node's routes as a service, to be mounted in a server of your own.
    ///
    /// Unless routes take these paths, the service also serves `/exosphere.js`, a client for pages, with
    /// `/exosphere.mjs`, the same client as a module, `/exosphere.readable.js`, its source, and `/exosphere.d.ts`, its types.
    ///
    /// The service implements both `tower`'s and `hyper`'s `Service`. Your server must allow HTTP/1.1
    /// upgrades, or clients cannot use WebSockets.
    ///
    /// # Readiness
    ///
    /// `/healthz` answers 503 while the node is joining, catching up, draining or stopping. It also does so if the
    /// node is in a [minority](Builder::allow_split_brain), has no licensed seat, too few peers for `Durability::Strict` or
    /// `keep_min_nodes`, or peers that ignore it. `OPTIONS /` gets the same answer, even over HTTP/1.0 and without a host.
    ///
    /// A node that uses seeds, DNS, custom discovery or a backplane becomes ready once it has copied a peer's state.
    /// If no peer answers within 3 s, the node starts a new cluster, except in these cases:
    ///
    /// - It has never reached its backplane, or no discovery lookup has succeeded.
    /// - A peer rejects its handshake.
    /// - Discovery lists another node. The node then waits up to a minute for it, unless it is itself a seed.
    /// - Discovery lists several. The node then waits until one answers, unless its store knows the members.
    pub fn service(&self) -> NodeService {
        NodeService::http(Arc::clone(&self.inner.server))
    }

    /// Returns this node's routes as a gRPC service, to be mounted in a server of your own.
    ///
    /// The service implements both `tower`'s and `hyper`'s `Service`, for paths that begin with
    /// `/org.atmosphere.grpc.AtmosphereService/`, `/grpc.health.v1.Health/`,
    /// `/grpc.reflection.v1.ServerReflection/` and the reflection service's older version, `v1alpha`. Your server
    /// must allow HTTP/2.
    ///
    /// If a stream sends a `MESSAGE` to a topic that it is subscribed to, the handler sees that subscription's
    /// session as the sender. Otherwise the message is treated like a POST without a session.
    ///
    /// A subscriber gets the history and the `X-Exosphere-History` headers only if the handler has added its session
    /// to the topic, as the default `Handler::ready` does.
    #[cfg(feature = "grpc")]
    pub fn grpc_service(&self) -> NodeService {
        NodeService::grpc(Arc::clone(&self.inner.grpc))
    }

    /// Waits until the node has ended, by itself or by [`shutdown`](Self::shutdown).
    ///
    /// # Errors
    ///
    /// [`ServeError`] says why the node ended by itself: it has [failed](ServeError::Failed), or the
    /// licence [does not allow](ServeError::MaxLicenses) so many nodes. It also says if a shutdown or a drain has
    /// [lost messages](ServeError::NotHandedOver).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn ended(&self) -> Result<(), ServeError> {
        self.inner.ended.cancelled().await;
        if let Some(Failure { task, reason }) = self.inner.hub.tasks().failure() {
            return Err(ServeError::Failed { task: (*task).to_owned(), reason: reason.clone() });
        }
        match (self.inner.seat_denial.get(), self.inner.lost_messages.get()) {
            (Some(&SeatDenial { max, active, .. }), _) => {
                Err(ServeError::MaxLicenses { max, active })
            }
            (None, Some(&messages)) => Err(ServeError::NotHandedOver { messages }),
            (None, None) => Ok(()),
        }
    }

    /// Ends this node: sends its clients to another node, waits for its handlers and exclusive readers, hands its peers the
    /// operations that they lack, and announces that it leaves. Harmless if the node has ended already.
    ///
    /// Each step takes at most five seconds, but the hand-over continues while it makes progress. If all peers are
    /// silent, and lack messages of this node, it waits 10 s for them. Warnings in the log name what is not done by
    /// then, and [`ended`](Self::ended) reports messages that were lost.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the node half shut down: call this again to continue.
    pub async fn shutdown(&self) {
        self.shut_down(clock::now() + drain::MIN_FINISH_TIMEOUT).await;
    }

    /// Shuts the node down: disconnects the clients, lets handlers finish, hands the data to the peers, and closes the
    /// store. Waits for silent peers until `end`. Logs and records how many messages may be lost.
    async fn shut_down(&self, end: Instant) {
        let Inner { hub, mesh, clients, ended, lost_messages, .. } = &*self.inner;
        let steps = async {
            hub.end_attachments(&Close::new(CloseCode::GoingAway, "the node is shutting down"));
            // Exclusive subscriptions get no further message, but may finish the ones that they handle.
            hub.set_impediment(Impediment::Closing, true);
            let step_end = clock::now() + SHUTDOWN_STEP;
            // Halfway through the wait for the clients' tasks, begin no more pushes. One that began later could
            // still be running when the session's next node begins it too.
            let stop_beginning_pushes = async {
                tokio::time::sleep(SHUTDOWN_STEP / 2).await;
                hub.set_impediment(Impediment::Stopping, true);
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = clients.shutdown(SHUTDOWN_STEP) => {}
                () = stop_beginning_pushes => {}
            }
            if let pushes @ 1.. = hub.runs() {
                warn!(
                    pushes,
                    "shutdown: handlers are still running, so the next node to own their sessions runs their pushes again: drain with a longer pace"
                );
            }
            self.finish_exclusives(step_end).await;
            #[cfg(feature = "tables")]
            self.tables().leave().await;
            let not_handed_over = mesh.leave(SHUTDOWN_STEP, end).await;
            hub.tasks().shutdown(SHUTDOWN_STEP).await;
            hub.close_store(SHUTDOWN_STEP).await;
            // Count what may be lost. A store that has closed properly loses nothing.
            let messages = match self.store_state() {
                None => not_handed_over.max(self.report_stranded_pushes()),
                Some(StoreState::Closed) => 0,
                Some(_) => not_handed_over.max(self.count_last_copies()),
            };
            if messages > 0 {
                warn!(
                    messages,
                    "shutdown: messages and pushes may be lost: no peer and no working store has confirmed them"
                );
                let _ = lost_messages.set(messages); // Another call may have set it.
            }
            mesh.close().await;
            ended.cancel();
        };
        tokio::select! {
            biased;
            () = ended.cancelled() => {} // The node ended before, or it has failed meanwhile.
            () = logging::guard(steps) => {}
        }
    }

    pub(crate) fn watched_files(&self) -> &crate::hub::WatchedFiles {
        self.inner.hub.watched_files()
    }
}

/// The parts of a node that Tower Control needs and applications do not.
#[cfg(feature = "control")]
impl Node {
    /// Returns the tasks that serve clients, which end before the others do.
    pub(crate) fn client_tasks(&self) -> &Tasks {
        &self.inner.clients
    }

    /// Returns whether clients connect at `path`, and may then subscribe to the channels of an `App`.
    pub(crate) fn carries_channels_at(&self, path: &str) -> bool {
        use crate::hub::Application;
        let channels = &self.inner.hub.gate().channels;
        self.inner.routes.has_route(path) && !channels.is_empty() && !channels.covers(path)
    }

    /// Returns whether this node has an `App`, and `topic` is a path for which it knows no channel, route or reader.
    pub(crate) fn is_unserved(&self, topic: &Topic) -> bool {
        use crate::hub::Application;
        let hub = &self.inner.hub;
        let name = topic.name();
        name.starts_with('/')
            && !hub.gate().channels.is_empty()
            && !hub.gate().covers(name)
            && !self.inner.routes.has_route(name.as_str())
            && !topic.is_read()
            && !hub.read(|core| core.view().is_subscribed(name))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.inner.ended.is_cancelled()
    }

    pub(crate) fn warnings(&self) -> &crate::hub::Warnings {
        self.inner.hub.warnings()
    }

    /// Returns the log of what operators did on this node.
    pub(crate) fn audit_log(&self) -> &AuditLog {
        &self.inner.audit
    }

    /// Returns the cluster's name.
    pub(crate) fn cluster_name(&self) -> &str {
        self.inner.mesh.cluster()
    }

    /// Returns the limit on the number of client connections.
    pub(crate) fn slots(&self) -> &ConnectionLimit {
        &self.inner.connection_limit
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).field("addr", &self.addr()).finish()
    }
}
