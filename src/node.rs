//! [`Node`]: one member of a cluster, which an application starts, embeds and shuts down.

mod app;
#[cfg_attr(not(feature = "control"), allow(dead_code, reason = "only Tower Control writes to it"))]
mod audit;
mod bridges;
mod builder;
#[cfg(feature = "control")]
mod control;
mod drain;
mod events;
mod explain;
#[cfg(feature = "grpc")]
mod grpc;
mod inspect;
mod limits;
mod listen;
#[cfg(feature = "control")]
mod metrics;
mod opening;
mod question;
#[cfg(feature = "socketio")]
mod socketio;
mod start_error;
mod statistics;
mod steering;

use std::{
    convert::Infallible,
    error::Error as StdError,
    fmt, io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use http::{Request, Response};
use hyper::{body::Incoming, service::Service};
use parking_lot::Mutex;
use thiserror::Error;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::{
    app::{
        members::Members,
        route::Routes,
        session::ClusterHandle,
        topic::{Receipt, Topic, Topics},
    },
    cluster::{Denied, Mesh},
    hub::{Failure, Hub, InvalidPattern, Scribe, Tasks, logging},
    id::{InvalidTopicName, MessageId, NodeId, TopicName},
    license::License,
    proto::{Accounting, Close, CloseCode},
    server::{HttpLimits, Server, Slots, Tls, TlsError, TlsFiles, service::NodeService},
    store::{Recovered, StoreState},
};

#[cfg(feature = "control")]
pub(crate) use inspect::now_ms;
#[cfg(feature = "control")]
pub(crate) use question::Question;
#[cfg(feature = "control")]
pub(crate) use steering::Change;

use self::inspect::Turns;
use self::listen::Address;
use self::opening::too_many;
use self::steering::Hooks;
use audit::AuditLog;
pub use builder::{Builder, IntoAddress};
pub use events::{MemberEvents, NodeEvents};
pub use inspect::InvalidSessionFilter;
pub use limits::{InvalidLimit, Limits};
pub use listen::{IntoListener, NodeServer};
pub use start_error::StartError;

/// How long a shutdown waits for each of its steps.
const SHUTDOWN_STEP: Duration = Duration::from_secs(5);

/// A running node. Cheap to clone: a clone is the same node.
///
/// The node runs until it is [drained](Self::drain) or [shut down](Self::shutdown), or the process ends.
/// Dropping every `Node` does not stop it.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    hub: Arc<Hub>,
    mesh: Mesh,
    server: Arc<Server>,
    routes: Arc<Routes>,
    #[cfg(feature = "grpc")]
    grpc: Arc<crate::server::Grpc>,
    slots: Slots,
    /// What operators did.
    audit: AuditLog,
    turns: Turns,
    hooks: Hooks,
    /// When the node was started.
    since: Instant,
    /// The tasks that serve clients, which end before the others do.
    clients: Tasks,
    /// Cancelled once the node has been shut down.
    ended: CancellationToken,
    /// Why the node ended, if the licence did not allow it to run.
    denied: OnceLock<Denied>,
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

    /// Returns the address at which peers reach this node.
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

    /// Returns the licence that is in force for this node: the best one that the node was
    /// [given](Builder::license) or that other nodes have shown. `None` if there is none, or if the node
    /// has no limit of nodes.
    pub fn license(&self) -> Option<License> {
        self.inner.mesh.license()
    }

    /// Returns the state of this node's [store](Builder::store), or `None` if the node has none.
    pub fn store_state(&self) -> Option<StoreState> {
        self.inner.hub.scribe().map(Scribe::state)
    }

    /// Returns what this node found in its [store](Builder::store) when it started, or `None` if the node
    /// has none.
    pub fn recovered(&self) -> Option<Recovered> {
        self.inner.hub.scribe().map(|scribe| scribe.recovered().clone())
    }

    /// Returns a handle to the cluster, the same that [handlers](crate::Handler) have.
    pub fn cluster(&self) -> ClusterHandle {
        ClusterHandle::new(self.inner.routes.directory(), Arc::clone(&self.inner.hub))
    }

    /// Returns the topic called `name`.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] says what is wrong with the name.
    pub fn topic(&self, name: &str) -> Result<Topic, InvalidTopicName> {
        Ok(Topic::new(TopicName::parse(name)?, Arc::clone(&self.inner.hub)))
    }

    /// Returns all topics whose names match `pattern`, in which `*` stands for any text, including slashes,
    /// and `{name}` for any one segment.
    ///
    /// # Errors
    ///
    /// [`InvalidPattern`] says what is wrong with the pattern.
    pub fn topics(&self, pattern: &str) -> Result<Topics, InvalidPattern> {
        Ok(Topics::new(pattern.parse()?, Arc::clone(&self.inner.hub)))
    }

    /// Returns a receipt for a message that was published on any node of the cluster. It tells what became
    /// of the message, as far as this node knows.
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
    /// `/exosphere.mjs`, the same client as a module, and `/exosphere.d.ts`, its types.
    ///
    /// The service implements both `tower`'s and `hyper`'s `Service`. Your server must allow HTTP/1.1
    /// upgrades, or clients cannot use WebSockets.
    pub fn service(&self) -> NodeService {
        NodeService::http(Arc::clone(&self.inner.server))
    }

    /// Serves [`service`](Self::service), and nothing else, on `addr`, until the node has been shut down.
    ///
    /// If `addr` is a host name, the node looks it up and listens on the first of its addresses that is
    /// available. To serve more than this, over TLS, or until a signal, use [`listen`](Self::listen).
    ///
    /// # Errors
    ///
    /// [`ServeError`] if the node cannot listen on `addr`: then the node goes on. Also if the node
    /// [has ended](Self::ended) by itself. If it has [failed](ServeError::Failed), start the process again,
    /// or end `main` with the error and leave the restart to a supervisor.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops accepting; connections that are open stay open.
    pub async fn serve(&self, addr: impl ToSocketAddrs) -> Result<(), ServeError> {
        self.listen(Address(addr))?.await
    }

    /// Serves clients as [`serve`](Self::serve) does, but over TLS. The same as
    /// `node.listen(addr)?.tls(files).await`: see [`listen`](Self::listen).
    ///
    /// # Errors
    ///
    /// [`ServeError`] if the node cannot listen on `addr` or cannot use the certificate. The node goes on.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops accepting; connections that are open stay open.
    pub async fn serve_tls(
        &self,
        addr: impl ToSocketAddrs,
        files: TlsFiles,
    ) -> Result<(), ServeError> {
        self.listen(Address(addr))?.tls(files).await
    }

    /// Serves clients on a socket that already listens. The same as `node.listen(listener)?.await`: see
    /// [`listen`](Self::listen).
    ///
    /// # Errors
    ///
    /// [`ServeError`] if the socket cannot be used. The node goes on.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops accepting; connections that are open stay open.
    pub async fn serve_listener(&self, listener: std::net::TcpListener) -> Result<(), ServeError> {
        self.listen(listener)?.await
    }

    /// Serves clients over TLS on a socket that already listens. The same as
    /// `node.listen(listener)?.tls(files).await`: see [`listen`](Self::listen).
    ///
    /// # Errors
    ///
    /// [`ServeError`] if the socket or the certificate cannot be used. The node goes on.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops accepting; connections that are open stay open.
    pub async fn serve_listener_tls(
        &self,
        listener: std::net::TcpListener,
        files: TlsFiles,
    ) -> Result<(), ServeError> {
        self.listen(listener)?.tls(files).await
    }

    /// Waits until the node has ended, by itself or by [`shutdown`](Self::shutdown).
    ///
    /// # Errors
    ///
    /// [`ServeError`] says why the node ended by itself: it has [failed](ServeError::Failed), or the
    /// licence [does not allow](ServeError::MaxLicenses) so many nodes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn ended(&self) -> Result<(), ServeError> {
        self.inner.ended.cancelled().await;
        if let Some(Failure { task, reason }) = self.inner.hub.tasks().failure() {
            return Err(ServeError::Failed { task: (*task).to_owned(), reason: reason.clone() });
        }
        match self.inner.denied.get() {
            Some(&Denied { max, active, .. }) => Err(ServeError::MaxLicenses { max, active }),
            None => Ok(()),
        }
    }

    /// Ends this node: sends its clients to another node, waits for its handlers, hands its peers the
    /// operations that they lack, and announces that it leaves. Harmless if the node has ended already.
    ///
    /// Each step takes at most five seconds. Warnings in the log name what is not done by then.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the node half shut down: call this again to go on.
    pub async fn shutdown(&self) {
        let Inner { hub, mesh, clients, ended, .. } = &*self.inner;
        let steps = async {
            hub.end_attachments(&Close::new(CloseCode::GoingAway, "the node is shutting down"));
            clients.shutdown(SHUTDOWN_STEP).await;
            mesh.leave(SHUTDOWN_STEP).await;
            hub.tasks().shutdown(SHUTDOWN_STEP).await;
            hub.close_store(SHUTDOWN_STEP).await;
            mesh.close().await;
            ended.cancel();
        };
        tokio::select! {
            biased;
            () = ended.cancelled() => {} // The node ended before, or it has failed meanwhile.
            () = logging::guard(steps) => {}
        }
    }
}

impl Node {
    /// Serves a service on a socket that already listens. `slots` limits how many clients can connect.
    async fn serve_to<S, B>(
        &self,
        whom: &str,
        listener: tokio::net::TcpListener,
        service: S,
        tls: Option<&Tls>,
        slots: &Slots,
        limits: HttpLimits,
    ) -> Result<(), ServeError>
    where
        S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send + 'static,
        B: http_body::Body<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>>,
        B: Send + Unpin + 'static,
    {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let addr = listener.local_addr().map_err(ServeError::Bind)?;
        let serving = async {
            info!("serving {whom} on {scheme}://{addr}");
            crate::server::serve(listener, service, tls, slots, &self.inner.clients, limits).await;
        };
        logging::guard(serving).await;
        // If this returned earlier, `main` could end and cut the shutdown short.
        self.ended().await
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).field("addr", &self.addr()).finish()
    }
}

/// Why the node does not serve clients, or no longer serves them.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The node cannot listen on the address. The node goes on. Use another address, or wait until the
    /// address is free.
    #[error("cannot listen for clients{}", address_in(.0))]
    Bind(#[source] io::Error),
    /// An essential task of the node has failed, which is a bug, and the node has stopped at once. Its
    /// clients and sessions go to other nodes. Start the process again, or let a supervisor such as systemd
    /// or Kubernetes do so.
    #[error("the node has failed and stopped: {task}: {reason}; restart the process")]
    Failed {
        /// The name of the task: `core`, `mesh`, `gossip` or another.
        task: String,
        /// The message of the panic, or how else the task ended.
        reason: String,
    },
    /// The cluster had more active nodes than the licence allows, for longer than it allows, and this node
    /// has ended. Its clients go to other nodes. To run this node, stop another one, or install a licence
    /// for more.
    #[error("{}", too_many(*.max, *.active))]
    MaxLicenses {
        /// How many nodes may be active.
        max: u32,
        /// How many nodes are active that came before this one.
        active: u32,
    },
    /// The node cannot use the certificate. The node goes on. Use other files.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Converts a listening socket for the runtime.
fn adopt(listener: std::net::TcpListener) -> Result<tokio::net::TcpListener, ServeError> {
    listener.set_nonblocking(true).map_err(ServeError::Bind)?;
    tokio::net::TcpListener::from_std(listener).map_err(ServeError::Bind)
}

/// The system's error for an address that the node cannot listen on.
#[derive(Debug, Error)]
#[error("{cause}")]
struct NotBound {
    addr: SocketAddr,
    cause: io::Error,
}

impl From<NotBound> for io::Error {
    fn from(error: NotBound) -> Self {
        Self::new(error.cause.kind(), error)
    }
}

/// Returns " on" and the address that an error is about, or nothing if the address is not known.
fn address_in(error: &io::Error) -> String {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref::<NotBound>());
    error.map(|error| format!(" on {}", error.addr)).unwrap_or_default()
}
