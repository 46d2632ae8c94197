//! Tower Control, the monitoring and control interface of a cluster, for people and machines.
//!
//! [`Node::serve_control`](crate::Node::serve_control) serves it on a listener of its own, and
//! [`Node::control_service`](crate::Node::control_service) in a server of the application, below a path:
//!
//! - a console for browsers at `/`
//! - an HTTP API below `/api/v1`, which `/api/v1/openapi.json` describes
//! - the same API in the format of Atmosphere's admin API, below `/api/admin`
//! - `POST /api/v1/publish`, `/remove` and `/sign-out`, for [backends](Control::publisher) in other languages
//! - metrics for Prometheus at `/metrics`
//!
//! Every node answers for the whole cluster.

mod admin;
mod api;
mod endpoint;
mod events;
mod guard;
mod keyring;
mod operator;
mod page;
mod problem;
mod publisher;
mod request_queue;
mod scope;
mod service;
mod state;
mod streams;
mod throttle;
mod token;
mod tracker;

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use thiserror::Error;

pub(crate) use keyring::Keyring;
pub use service::ControlService;
pub use token::Role;

use self::{publisher::Publisher, scope::Scope, service::Base};
use crate::{
    base::system::process,
    hub::InvalidPattern,
    node::{IntoListener, Node, ServeError, address_in},
    server::{Hosts, HttpLimits, TlsError, TlsFiles, service::responder},
};
use token::Token;

/// Length of a random token in bytes. 256 bits cannot be guessed.
const TOKEN_BYTES: usize = 32;

/// Minimum length of a token in bytes.
const MIN_TOKEN_BYTES: usize = 16;

/// Maximum number of simultaneous connections to the console and the API. Each has one request at a time,
/// because they speak HTTP/1.1 only. They may take half of the process's open files at most.
const MAX_CONNECTIONS: u64 = 8_192;

/// Configuration of Tower Control: the tokens of its operators, the hosts that it answers for, and TLS.
///
/// # The console
///
/// The console works on phones, in light and dark mode, by keyboard, and with a screen reader. It loads nothing from
/// other hosts.
///
/// - Nodes are labeled by host name. Nodes that share a host, or have stopped, are labeled by id.
/// - A node's failure appears within 3 s. If the node that serves the console dies, the console warns you and keeps
///   trying to reconnect.
/// - A topic's page shows its filters, limits, tasks and present users.
/// - The search finds users, topics, streams, sessions, nodes and pages.
///
/// # Atmosphere's admin API
///
/// A node serves the admin API of the Java framework Atmosphere below `/api/admin`. There, a broadcaster is a topic,
/// a resource is a session, and an interceptor is a filter.
///
/// | method and path | answer |
/// |---|---|
/// | `GET overview`, `metrics`, `metrics/all` | cluster-wide statistics |
/// | `GET broadcasters`, `broadcasters/detail?id=` | all topics, or one topic |
/// | `GET resources`, `handlers`, `interceptors` | the sessions of the cluster; the routes and filters of the node |
/// | `GET bridges` | the state, node and counters of all bridges |
/// | `GET audit?limit=50` | the cluster's last 50 audit entries, oldest first |
/// | `POST broadcasters/broadcast`, `broadcasters/unicast` | publishes a text to all sessions of a topic, or to one |
/// | `DELETE broadcasters/destroy?id=` | removes all sessions from the topic without disconnecting them |
/// | `DELETE resources/{uuid}`, `POST resources/{uuid}/resume` | closes a session, or makes its client reconnect |
///
/// `/atmosphere/admin/events` streams cluster events over a WebSocket or SSE. Each list in the table has at most
/// 1,000 entries.
///
/// Send the token in the `X-Atmosphere-Auth` header, or in the query string of a GET. Atmosphere's dashboard sends no
/// token, so it needs a proxy that adds the header. The proxy must serve the dashboard and the API from one origin.
///
/// - `GET broadcasters` also lists unused routes that have no path parameters.
/// - After `DELETE broadcasters/destroy`, the node that you called hides the topic until a client joins it again.
///   Other nodes list the topic as empty.
/// - Every 250 ms, `/atmosphere/admin/events` sends one `MessageBroadcast` for each topic with new messages. Its
///   field `messages` is their number. At most 1,000 topics are watched.
/// - Error responses have an additional field, `error`.
/// - Endpoints of unsupported modules, such as agents and rooms, return empty lists.
///
/// # The HTTP API
///
/// `/api/v1/openapi.json` describes every path.
///
/// - Errors are JSON problem details (RFC 9457).
/// - For each token, a node answers 8 requests at once, and lets 64 more wait. Further requests get status 429.
/// - The API rejects cross-origin requests, uses no cookies, and changes nothing on a GET. This prevents CSRF.
/// - Changes of topics and sessions apply to the whole cluster, and survive the failure of a node.
/// - An operator's message is a text. Pages hear it as an event only if it has the form `["name", data]`.
/// - `POST /api/v1/reload` makes all nodes read their certificates, licence files and token files at once. It always
///   answers 200, so check each node's `ok`.
/// - Each node remembers 1,024 failed calls, at most 32 for each user. It records no call's data, unless your own
///   error quotes it.
/// - Latencies of messages are samples. A node measures one delivery in 16, and one published message every 250 ms.
///
/// # Events
///
/// `/api/v1/events` sends these events, as server-sent events or over a WebSocket:
///
/// | `type` | reported by |
/// |---|---|
/// | `node.joined`, `node.draining`, `node.left`, `node.died`, `node.replaced` | every node, for the whole cluster |
/// | `session.attached`, `session.detached`, `session.closed` | every node, for the whole cluster |
/// | `session.gap`, `topic.opened`, `topic.closed`, `message.dropped`, `license.changed`, `audit` | only the node where it occurred, so subscribe to every node |
/// | `session.step` | the node that was asked with `PUT /api/v1/tracked/{session}` |
/// | `events.missed`, `node.missed` | any node that fell behind and dropped events |
///
/// If you reconnect to the same node within 30 s, you miss no events. Another node, or one that has restarted,
/// replays its last 30 s of events, up to 10,000. You may then see duplicates.
///
/// # Examples
///
/// ```no_run
/// # async fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
/// use exosphere::{Control, Role};
///
/// let token = Control::random_token();
/// println!("http://127.0.0.1:7080/?token={token}");
/// let control = Control::new().token("me", Role::Admin, token);
/// node.serve_control("127.0.0.1:7080", control).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
#[must_use = "nothing is served until `Node::serve_control` or `Node::control_service`"]
pub struct Control {
    tokens: Vec<Token>,
    /// The names of the publishers that may remove users. [`check`](Self::check) passes that on to their tokens.
    removals: Vec<(String, Arc<Scope>)>,
    /// Takes over `tokens` when the serving begins.
    keyring: Keyring,
    hosts: Hosts,
    tls: Option<TlsFiles>,
    is_behind_proxy: bool,
    first_error: Option<ControlError>,
}

impl Control {
    /// Creates a configuration without tokens. Nobody has access until [`token`](Self::token) adds one.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a token that grants the permissions of `role`. The audit log records its use under `name`.
    ///
    /// Only a hash of the token is kept. The token needs at least 16 bytes: use
    /// [`random_token`](Self::random_token) or a secret of your own.
    pub fn token(mut self, name: impl Into<String>, role: Role, token: impl AsRef<str>) -> Self {
        let token = token.as_ref();
        self.add(Token::new(name.into(), role, token), token);
        self
    }

    /// Adds the token of a backend, which may call `POST /api/v1/publish`. It can read nothing, and the audit log does
    /// not record its calls. [`allow_removals`](Self::allow_removals) lets it remove users too.
    ///
    /// The backend may publish to the topics that match one of the `patterns`, which are those of
    /// [`Node::topics`]. No wildcard opens the library's own topics:
    ///
    /// - Sending to [users](crate::User) needs a pattern that begins with `@user/`. It is matched against the user's
    ///   [topic](crate::User::topic), in which `/`, `%` and all that is not ASCII are percent-encoded.
    /// - The topics behind Socket.IO need a pattern that begins with `socket.io`.
    /// - Streams, and the private topics of sessions, are never open.
    ///
    /// The application's filters apply to these messages. Its guards and handlers are not called.
    ///
    /// The token needs at least 16 bytes, and must differ from all other tokens. To replace it without a pause, add
    /// the old and the new one for a while.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node, token: String) -> Result<(), exosphere::ControlError> {
    /// let control = exosphere::Control::new().publisher("shop", token, ["/orders/*", "@user/*"]);
    /// node.serve_control("127.0.0.1:7080", control).await
    /// # }
    /// ```
    pub fn publisher(
        mut self,
        name: impl Into<String>,
        token: impl AsRef<str>,
        patterns: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Self {
        let token = token.as_ref();
        match Scope::parse(patterns).map(Publisher::new) {
            Ok(publisher) => self.add(Token::of_publisher(name.into(), publisher, token), token),
            Err(invalid) => {
                _ = self.first_error.get_or_insert(ControlError::InvalidPattern(invalid))
            }
        }
        self
    }

    /// Lets the [publisher](Self::publisher) with this name remove users from the topics that match one of the
    /// `patterns`, by `POST /api/v1/remove`. A pattern that begins with `@user/` lets it sign those users out, by `POST
    /// /api/v1/sign-out` and `POST /api/v1/recheck`.
    ///
    /// # Examples
    ///
    /// ```
    /// # let token = exosphere::Control::random_token();
    /// let control = exosphere::Control::new()
    ///     .publisher("shop", token, ["/orders/*"])
    ///     .allow_removals("shop", ["/orders/*", "@user/*"]);
    /// # drop(control);
    /// ```
    pub fn allow_removals(
        mut self,
        publisher: impl Into<String>,
        patterns: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Self {
        match Scope::parse(patterns) {
            Ok(scope) => self.removals.push((publisher.into(), Arc::new(scope))),
            Err(invalid) => {
                _ = self.first_error.get_or_insert(ControlError::InvalidPattern(invalid))
            }
        }
        self
    }

    /// Adds a token that may read `/metrics` and nothing else, as for Prometheus. It needs at least 16 bytes, and must
    /// differ from all other tokens.
    pub fn metrics_token(mut self, name: impl Into<String>, token: impl AsRef<str>) -> Self {
        self.add(Token::of_scraper(name.into(), token.as_ref()), token.as_ref());
        self
    }

    /// Returns a random token of 256 bits, as 43 characters that are safe in a URL.
    pub fn random_token() -> String {
        let mut bytes = [0; TOKEN_BYTES];
        getrandom::fill(&mut bytes).expect("the system provides random bytes");
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Allows requests for this host: a name, `.name` for that name and all names below it, or `*` for all.
    ///
    /// IP addresses and `localhost` are always allowed. On a loopback address, other hosts are allowed only
    /// if they are added here. This prevents DNS rebinding, where a web page makes its own name point to
    /// this server.
    pub fn allow_host(mut self, host: impl Into<String>) -> Self {
        if let Err(host) = self.hosts.allow(host.into()) {
            self.first_error.get_or_insert(ControlError::InvalidHost { host });
        }
        self
    }

    /// Serves over TLS, which is required on every address that other machines can reach, except
    /// [behind a proxy](Self::behind_proxy). The certificate can be renewed while the node runs: see [`TlsFiles`].
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }

    /// Allows plain HTTP on an address that other machines can reach. Defaults to false.
    ///
    /// Tokens then cross the network unencrypted. Use this only on a private network, or behind a proxy that
    /// terminates TLS. The proxy must pass on the header `Host`.
    pub fn behind_proxy(mut self, is_behind_proxy: bool) -> Self {
        self.is_behind_proxy = is_behind_proxy;
        self
    }

    /// Returns the handle that replaces tokens while they are served.
    pub(crate) fn keyring(&self) -> Keyring {
        self.keyring.clone()
    }

    /// Adds a token, and records an error if it is too short, or shared with a token for publishing or metrics.
    fn add(&mut self, token: Token, secret: &str) {
        if secret.len() < MIN_TOKEN_BYTES {
            self.first_error.get_or_insert(ControlError::WeakToken);
        }
        // Only operators' tokens have a role. The others are for publishing or metrics.
        let same = Token::find(&self.tokens, secret);
        if same.is_some_and(|same| same.role.is_none() || token.role.is_none()) {
            self.first_error.get_or_insert(ControlError::SharedToken);
        }
        self.tokens.push(token);
    }

    /// Returns the first mistake in the settings. Without one, gives the publishers their rights to remove users.
    fn check(&mut self) -> Result<(), ControlError> {
        match self.first_error.take() {
            Some(first_error) => Err(first_error),
            None if self.tokens.is_empty() => Err(ControlError::NoToken),
            None => self.grant_removals(),
        }
    }

    /// Gives each publisher's tokens the scope from `allow_removals`. Fails if no publisher has the name.
    fn grant_removals(&mut self) -> Result<(), ControlError> {
        for (name, scope) in self.removals.drain(..) {
            let is_named = |token: &Token| token.name == name && token.is_backend_token();
            if !self.tokens.iter().any(is_named) {
                return Err(ControlError::NoSuchPublisher { name });
            }
            for token in self.tokens.iter_mut().filter(|token| is_named(token)) {
                token.removals = Some(Arc::clone(&scope));
            }
        }
        Ok(())
    }
}

impl Node {
    /// Serves Tower Control on `addr` until the node has shut down. Without this call, a node does not
    /// serve it.
    ///
    /// The listener speaks HTTP/1.1, and accepts 8,192 connections, or half of the limit of open files. Beyond half of
    /// those, idle ones give way. For each token, the node runs eight requests at once and queues 64 more. Further
    /// requests get status 429. Publishing has limits of its own.
    ///
    /// Queries take at most a fifth of the node's time. With thousands of sessions or messages, the metric
    /// `exosphere_messages_awaited` shows the value from the previous scrape.
    ///
    /// # Errors
    ///
    /// [`ControlError`] if `control` has no token or is not safe to serve, or if the node cannot listen on
    /// `addr`. The node keeps running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops accepting connections. Open connections stay open.
    pub async fn serve_control(
        &self,
        addr: impl ToSocketAddrs,
        control: Control,
    ) -> Result<(), ControlError> {
        let addrs: Vec<_> = addr.to_socket_addrs().map_err(ControlError::Bind)?.collect();
        let listener = addrs.as_slice().into_listener().map_err(ControlError::Bind)?;
        self.serve_control_listener(listener, control).await
    }

    /// Serves Tower Control on a socket that is already listening, until the node has shut down.
    ///
    /// # Errors
    ///
    /// The same as for [`serve_control`](Self::serve_control). A mistake in `control` is returned by the
    /// first poll of the future. If the future is still pending after that, Tower Control is being served.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops accepting connections. Open connections stay open.
    pub async fn serve_control_listener(
        &self,
        listener: std::net::TcpListener,
        control: Control,
    ) -> Result<(), ControlError> {
        self.serve_operators_boxed(listener, control).await
    }

    /// Boxed, so that the HTTP server is compiled here and not in each application.
    #[inline(never)]
    fn serve_operators_boxed(
        &self,
        listener: std::net::TcpListener,
        control: Control,
    ) -> futures_util::future::BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(self.serve_operators(listener, control))
    }

    /// Checks that the settings are valid and safe for the listener's address, and serves Tower Control there.
    async fn serve_operators(
        &self,
        listener: std::net::TcpListener,
        mut control: Control,
    ) -> Result<(), ControlError> {
        control.check()?;
        let addr = listener.local_addr().map_err(ControlError::Bind)?;
        let is_protected = control.tls.is_some() || control.is_behind_proxy;
        if !addr.ip().to_canonical().is_loopback() && !is_protected {
            return Err(ControlError::Exposed { addr });
        }
        let tls = control.tls.take().map(|files| self.watch_tls(files));
        let tls = tls.transpose().map_err(ControlError::Tls)?;
        let service =
            responder(service::router(self, control, &Base::default(), max_connections()), None);
        let connection_limit = self.slots().for_control(max_connections());
        // A limit of 0 streams disables HTTP/2.
        let limits = HttpLimits { streams: 0, ..HttpLimits::default() };
        self.serve_to("operators", listener, service, tls.as_deref(), &connection_limit, limits)
            .await?;
        Ok(())
    }

    /// Returns Tower Control as a service for your own server, mounted at `path`: the console is at `path`, and
    /// the API, the metrics and everything else are below it. Call this once, and clone the service.
    ///
    /// The tokens protect it as they do on an address of its own. Every request needs one, except those for the
    /// console's files, which hold no data. The rest is up to your server: anyone who can reach the server can
    /// reach Tower Control, and tokens can be read in transit without TLS. Your server may add its own access
    /// checks, for example with a layer around this service.
    ///
    /// The service answers whether or not your server removes `path` from the requests.
    ///
    /// # Errors
    ///
    /// [`ControlError`] if `path` is invalid, or if `control` has no token or has a certificate, which belongs
    /// to your server.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node, token: String) -> Result<(), Box<dyn std::error::Error>> {
    /// use exosphere::{Control, Role};
    ///
    /// let control = Control::new().token("ops", Role::Operate, token);
    /// let app = axum::Router::new()
    ///     .nest_service("/tower", node.control_service("/tower", control)?)
    ///     .fallback_service(node.service());
    /// let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    /// axum::serve(listener, app).await?; // The console is at http://127.0.0.1:8080/tower
    /// # Ok(())
    /// # }
    /// ```
    pub fn control_service(
        &self,
        path: &str,
        mut control: Control,
    ) -> Result<ControlService, ControlError> {
        let base = Base::parse(path)?;
        control.check()?;
        if control.tls.is_some() {
            return Err(ControlError::NotItsOwnServer);
        }
        Ok(ControlService::new(service::router(self, control, &base, max_connections()), base))
    }
}

fn max_connections() -> usize {
    let files = process::max_open_files().unwrap_or(u64::MAX);
    MAX_CONNECTIONS.min(files / 2) as usize
}

/// The reason why Tower Control is not served, or no longer served. The node keeps running, except after
/// [`Ended`](Self::Ended).
#[derive(Error)]
#[non_exhaustive]
pub enum ControlError {
    /// The node cannot listen on the address. Use another address, or wait until this one is free.
    #[error("Tower Control cannot listen{}", address_in(.0))]
    Bind(#[source] io::Error),
    /// Other machines can reach the address, so they could read tokens in transit.
    #[error(
        "other machines can reach {addr}: set a certificate with `Control::tls`, or listen on 127.0.0.1; \
         on a private network, `Control::behind_proxy` allows plain HTTP"
    )]
    Exposed {
        /// The address.
        addr: SocketAddr,
    },
    /// A host is neither a name, nor `.name`, nor `*`.
    #[error(
        "invalid host {host:?}: expected a name such as ops.example, .example for all names below it, or *"
    )]
    InvalidHost {
        /// The invalid host.
        host: String,
    },
    /// A path is invalid. Nothing is served below it.
    #[error(
        "invalid path {path:?}: expected one such as /tower, with letters, digits and any of -._~"
    )]
    InvalidPath {
        /// The invalid path.
        path: String,
    },
    /// There is no token, so nobody would have access.
    #[error("Tower Control has no token: add one with `Control::token`")]
    NoToken,
    /// A certificate was set with `Control::tls`, but it has no effect when your own server serves Tower Control.
    #[error("`Control::tls` has no effect in your own server: give the certificate to that server")]
    NotItsOwnServer,
    /// The node has ended: it has failed, or the cluster had more nodes than its licence allows.
    #[error(transparent)]
    Ended(#[from] ServeError),
    /// The certificate cannot be used. Provide other files.
    #[error(transparent)]
    Tls(TlsError),
    /// A token is so short that it could be guessed.
    #[error("a token has fewer than 16 bytes: use `Control::random_token`")]
    WeakToken,
    /// A publisher has no pattern, or an invalid one.
    #[error(transparent)]
    InvalidPattern(InvalidPattern),
    /// A token for publishing or for metrics was added twice, so it would allow more than it should.
    #[error("a token for publishing or for metrics also has another use: give each its own")]
    SharedToken,
    /// `Control::allow_removals` names a publisher that does not exist.
    #[error(
        "there is no publisher {name:?} that could remove users: add it with `Control::publisher`"
    )]
    NoSuchPublisher {
        /// The name.
        name: String,
    },
}

debug_as_sentence!(ControlError);
