//! Serving clients on an address or a socket: [`Node::listen`], its shorthands, and the server that it
//! returns.

use std::{
    convert::Infallible,
    error::Error as StdError,
    fmt, io,
    net::{
        IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, TcpListener,
        ToSocketAddrs,
    },
    pin::{Pin, pin},
    sync::Arc,
};

use futures_util::future::Either;
use http::{Request, Response};
use thiserror::Error;
use tower_service::Service;

use super::{Node, licensing::too_many};
use crate::{
    base::{logging, logging::info},
    proto::Pace,
    server::{
        ConnectionLimit, HealthFallback, HttpLimits, Responder, Tls, TlsError, TlsFiles, listen,
        raise_backlog,
        service::{self, RequestBody},
    },
};

/// The name of a server's users in the log, unless it serves gRPC.
const CLIENTS: &str = "clients";

impl Node {
    /// Listens for clients on an address, or on a socket of the standard library or of tokio. Returns a
    /// server that serves them once it is awaited. Clients that connect before that wait.
    ///
    /// The server serves [`service`](Self::service), unless you give it an [`app`](NodeServer::app). It
    /// ends when the node does. SIGTERM or Ctrl-C [drains](Self::drain) the node, and a second signal ends the process,
    /// unless the server has [`shutdown_on`](NodeServer::shutdown_on).
    ///
    /// If the address is a host name, the node looks it up and listens on the first of its addresses that
    /// is available.
    ///
    /// After [`from_env`](crate::Builder::from_env), `EXOSPHERE_HTTP` replaces the first address that this method or
    /// [`serve`](Self::serve) is given. It never replaces a socket.
    ///
    /// # Errors
    ///
    /// [`ServeError::Bind`] if the node cannot listen there. The node goes on.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use axum::{Router, routing::get};
    /// use exosphere::TlsFiles;
    ///
    /// let app = Router::new()
    ///     .route("/", get(async || "a page"))
    ///     .fallback_service(node.service());
    /// let server = node.listen("127.0.0.1:0")?;
    /// println!("listening on https://{}", server.local_addr());
    /// server.app(app).tls(TlsFiles::new("chain.pem", "key.pem")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn listen(&self, on: impl IntoListener) -> Result<NodeServer, ServeError> {
        let listener = self.listener(on).map_err(ServeError::Bind)?;
        raise_backlog(&listener);
        Ok(NodeServer {
            node: self.clone(),
            local_addr: listener.local_addr().map_err(ServeError::Bind)?,
            listener,
            audience: CLIENTS,
            service: self.service().responder(),
            tls: None,
            signal: None,
            pace: Pace::default(),
        })
    }

    /// Serves [`service`](Self::service), and nothing else, on `addr`, until the node has been shut down.
    /// SIGTERM or Ctrl-C [drains](Self::drain) it, and a second signal ends the process.
    ///
    /// If `addr` is a host name, the node looks it up and listens on the first of its addresses that is
    /// available. To serve more than this, over TLS, or with your own signal, use [`listen`](Self::listen).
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

    /// Returns a listener for `on`. `EXOSPHERE_HTTP` replaces the first address, but never a socket.
    fn listener(&self, on: impl IntoListener) -> io::Result<TcpListener> {
        let replacement = *self.inner.env_http_addr.lock();
        let Some(addr) = replacement.filter(|_| on.is_address()) else { return on.into_listener() };
        let listener = listen(addr).map_err(|cause| {
            io::Error::new(cause.kind(), format!("EXOSPHERE_HTTP is {addr}: {cause}"))
        })?;
        *self.inner.env_http_addr.lock() = None;
        Ok(listener)
    }

    /// Serves `service` on a socket that already listens, until the node has ended. `audience` names the users in the
    /// log.
    pub(crate) async fn serve_to(
        &self,
        audience: &str,
        listener: TcpListener,
        service: Responder,
        tls: Option<&Tls>,
        connection_limit: &ConnectionLimit,
        limits: HttpLimits,
    ) -> Result<(), ServeError> {
        listener.set_nonblocking(true).map_err(ServeError::Bind)?;
        let listener = tokio::net::TcpListener::from_std(listener).map_err(ServeError::Bind)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let addr = listener.local_addr().map_err(ServeError::Bind)?;
        let serving = async {
            info!("serving {audience} on {scheme}://{addr}");
            crate::server::serve(
                listener,
                service,
                tls,
                connection_limit,
                &self.inner.clients,
                limits,
            )
            .await;
        };
        logging::guard(serving).await;
        // Wait for the node to end. Otherwise `main` could return and cut the shutdown short.
        self.ended().await
    }
}

/// A server that [listens](Node::listen) for the clients of a node. Await it to serve them, until the node
/// has been shut down.
///
/// # Errors
///
/// Awaiting it returns a [`ServeError`] if the certificate cannot be used: then the node goes on. Also if
/// the node [has ended](Node::ended) by itself.
///
/// # Cancel safety
///
/// Dropping the future stops accepting; connections that are open stay open.
#[must_use = "nobody is served until the server is awaited"]
pub struct NodeServer {
    node: Node,
    /// A `std` listener, because a tokio listener needs a runtime.
    listener: TcpListener,
    local_addr: SocketAddr,
    /// Names the users in a log line, in the plural.
    audience: &'static str,
    service: Responder,
    tls: Option<TlsFiles>,
    signal: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    pace: Pace,
}

impl NodeServer {
    /// Returns the address on which the server listens. If port 0 was asked for, this has the actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Serves your own `tower` service. This is usually an axum router that passes all other requests to
    /// [`Node::service`].
    ///
    /// The node answers `/healthz` and `/livez` unless your service has routes for them, also if it is nested below a
    /// prefix. To tell such a route from a fallback, it once asks your service for a path that does not exist.
    ///
    /// All connections have the limits of the node, whatever they request: the number of connections, and
    /// the size and duration of a request's head. Your service must limit how long the bodies of its own
    /// requests and responses may take: a client can pause a download for as long as its system answers.
    pub fn app<S, B>(mut self, app: S) -> Self
    where
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send,
        B: http_body::Body<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>>,
        B: Send + 'static,
    {
        self.audience = CLIENTS;
        let health = Some(HealthFallback::new(Arc::clone(&self.node.inner.server)));
        self.service = service::responder(app, health).of_application();
        self
    }

    /// Serves clients that speak gRPC, and no others, with [`Node::grpc_service`].
    #[cfg(feature = "grpc")]
    pub fn grpc(mut self) -> Self {
        self.audience = "gRPC clients";
        self.service = self.node.grpc_service().responder();
        self
    }

    /// Serves over TLS, and with HTTP/2 for clients that support it. Without this, the server speaks plain
    /// HTTP.
    ///
    /// The certificate can be renewed while the node runs: see [`TlsFiles`].
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }

    /// Shuts the node down gracefully once `signal` completes, whatever it returns: the node
    /// [drains](Node::drain) while the server goes on, and then awaiting the server returns `Ok`. The server then leaves
    /// SIGTERM and Ctrl-C to the application.
    #[doc(alias = "with_graceful_shutdown")]
    pub fn shutdown_on(mut self, signal: impl Future + Send + 'static) -> Self {
        self.signal = Some(Box::pin(async move {
            signal.await;
        }));
        self
    }

    /// Sets the pace at which the node sends its clients to other nodes after its signal.
    ///
    /// Defaults to [`Pace::default`], with which the drain takes at most 20 s, unless a handler runs longer.
    pub fn pace(mut self, pace: Pace) -> Self {
        self.pace = pace;
        self
    }
}

impl Node {
    /// Loads the certificate of a listener, and keeps it in step with its files.
    pub(crate) fn watch_tls(&self, files: TlsFiles) -> Result<Arc<Tls>, TlsError> {
        Tls::watch(files, &self.inner.clients, &self.inner.hub)
    }
}

impl IntoFuture for NodeServer {
    type Output = Result<(), ServeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<(), ServeError>> + Send>>;

    // Never inlined, so that the HTTP server is compiled here and not in each application.
    /// Serves until the node has ended. Drains the node at the application's signal, or else at the process's.
    #[inline(never)]
    fn into_future(self) -> Self::IntoFuture {
        let Self { node, listener, local_addr, audience, service, tls, signal, pace } = self;
        let leaving = match signal {
            Some(signal) => {
                let node = node.clone();
                Either::Left(async move {
                    signal.await;
                    node.drain(pace).await;
                })
            }
            None => Either::Right(node.drain_at_signal(pace)),
        };
        Box::pin(async move {
            let tls = tls.map(|files| node.watch_tls(files)).transpose()?;
            if audience == CLIENTS {
                node.announce_listener(local_addr, tls.is_some()).await;
            }
            let connection_limit = &node.inner.connection_limit;
            let limits = HttpLimits::default();
            let mut serving = pin!(node.serve_to(
                audience,
                listener,
                service,
                tls.as_deref(),
                connection_limit,
                limits
            ));
            tokio::select! {
                served = &mut serving => served,
                () = leaving => serving.await,
            }
        })
    }
}

impl fmt::Debug for NodeServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut server = f.debug_struct("NodeServer");
        server.field("local_addr", &self.local_addr).field("tls", &self.tls);
        server.finish_non_exhaustive()
    }
}

/// What a node can [listen](Node::listen) on: an address, such as `"127.0.0.1:8080"`, or a socket that
/// already listens.
pub trait IntoListener {
    /// Returns a socket that listens.
    ///
    /// # Errors
    ///
    /// The operating system refuses, for example because the address is in use.
    fn into_listener(self) -> io::Result<TcpListener>;

    /// Returns whether this is only an address, which the environment may replace.
    #[doc(hidden)]
    fn is_address(&self) -> bool {
        false
    }
}

impl IntoListener for TcpListener {
    fn into_listener(self) -> io::Result<Self> {
        Ok(self)
    }
}

impl IntoListener for tokio::net::TcpListener {
    fn into_listener(self) -> io::Result<TcpListener> {
        self.into_std()
    }
}

/// An address of any type. [`IntoListener`] cannot be implemented for all such types directly, because a
/// later version of the standard library might make a socket one of them.
struct Address<A>(A);

impl<A: ToSocketAddrs> IntoListener for Address<A> {
    /// Listens on the first of the addresses that is available.
    fn into_listener(self) -> io::Result<TcpListener> {
        let mut bound = Err(io::ErrorKind::AddrNotAvailable.into());
        for addr in self.0.to_socket_addrs().map_err(with_example)? {
            bound = listen(addr).map_err(|cause| NotBound { addr, cause }.into());
            if bound.is_ok() {
                break;
            }
        }
        bound
    }

    fn is_address(&self) -> bool {
        true
    }
}

/// Adds an example to the error for an invalid address.
fn with_example(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidInput {
        return error;
    }
    io::Error::new(error.kind(), format!("{error}: give a host and a port, such as 127.0.0.1:8080"))
}

/// Implements [`IntoListener`] for types of addresses.
macro_rules! addresses {
    ($($address:ty),+) => {$(
        impl IntoListener for $address {
            fn into_listener(self) -> io::Result<TcpListener> {
                Address(self).into_listener()
            }

            fn is_address(&self) -> bool {
                true
            }
        }
    )+};
}

addresses!(&str, String, &String, (&str, u16), (String, u16));
addresses!(SocketAddr, SocketAddrV4, SocketAddrV6, &[SocketAddr]);
addresses!((IpAddr, u16), (Ipv4Addr, u16), (Ipv6Addr, u16));

/// Why the node does not serve clients, or no longer serves them.
#[derive(Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The node cannot listen on the address. The node goes on. Use another address, or wait until the
    /// address is free.
    #[error("cannot listen for clients{}", address_in(.0))]
    Bind(#[source] io::Error),
    /// An essential task of the node has failed, which is a bug, and the node has stopped at once. Its
    /// clients and sessions go to other nodes. Start the process again, or let a supervisor such as systemd
    /// or Kubernetes do so.
    ///
    /// Clients receive close code 1001. Acknowledged messages survive on other nodes or on disk, as after `kill -9`.
    /// Calls on the failed `Node` still return, but publish nothing.
    #[error("the node has failed and stopped: {task}: {reason}; restart the process")]
    Failed {
        /// The name of the task: `core`, `mesh`, `gossip` or another.
        task: String,
        /// The message of the panic, or how else the task ended.
        reason: String,
    },
    /// The cluster had more active nodes than the licence allows, or this node has found its cluster late and got no
    /// seat. It has ended. Its clients go to other nodes. To run this node, stop another one, or install a licence
    /// for more.
    #[error("{}", too_many(*.max, *.active))]
    MaxLicenses {
        /// How many nodes may be active.
        max: u32,
        /// How many active nodes rank ahead of this one because they came earlier.
        active: u32,
    },
    /// The node has stopped while its peers were silent or its store had failed. The messages and pushes that only
    /// it had may be lost. A longer [`Pace`](crate::Pace) gives the peers more time.
    #[error(
        "the node has stopped, and up to {messages} messages that no peer and no store has confirmed may be lost; drain with a longer pace, or give it a store that works"
    )]
    #[non_exhaustive]
    NotHandedOver {
        /// How many messages and pushes no other node has. A store that has failed may still have most of them.
        messages: usize,
    },
    /// The node cannot use the certificate. The node goes on. Use other files.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

debug_as_sentence!(ServeError);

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
pub(crate) fn address_in(error: &io::Error) -> String {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref::<NotBound>());
    error.map(|error| format!(" on {}", error.addr)).unwrap_or_default()
}
