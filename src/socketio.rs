//! Clients of Socket.IO: the stock `socket.io-client` of version 3 and 4 connects to any node.
//!
//! [`Builder::socket_io`](crate::Builder::socket_io) serves them under `/socket.io/`. A namespace is a path: a
//! client of the namespace `/chat/lobby` has a session there, as a client of any other transport. What
//! handles its events is either
//!
//! - a [`Namespace`], which knows events, rooms and acknowledgements, or
//! - any other handler of a [`route`](crate::Builder::route). It gets the event `message` as a message. What is
//!   published to the session's topics reaches the client as the event `message`.
//!
//! With [`SocketIo::recovery`], a client that lost its connection, or its node, gets what it missed from any
//! other node.
//!
//! ```
//! use exosphere::{HandlerError, Node, socketio::{Event, Namespace, Socket, SocketIo}};
//!
//! async fn join(socket: Socket, event: Event) -> Result<(), HandlerError> {
//!     let name: String = event.parse()?;
//!     let room = format!("room-{name}"); // A name such as "/orders" alone would be a topic.
//!     socket.join(&room).await?;
//!     socket.to(&room).emit("joined", socket.id()).await?;
//!     event.acknowledge("welcome")?;
//!     Ok(())
//! }
//!
//! let chat = Namespace::new().on("join", join);
//! let io = SocketIo::new().recovery(true).ns("/chat", chat);
//! let builder = Node::builder("chat").socket_io(io);
//! # drop(builder);
//! ```

mod arguments;
mod broadcast;
mod namespace;
mod room;
mod socket;

use std::time::Duration;

use crate::server::socketio::{ROOT, Settings, Started};

pub use arguments::{Arguments, Binary, IntoArguments};
pub use broadcast::Broadcast;
pub use namespace::{Connected, Event, Namespace, Refusal, Visitor};
pub use socket::{AcknowledgeError, EmitError, RoomError, Socket};

/// The Socket.IO server of a node, which is yet to be started: see [`Builder::socket_io`](crate::Builder::socket_io).
///
/// Nodes forward polls to the node that holds the session. If a node dies while forwarding a poll, the client
/// reconnects.
#[derive(Debug, Default)]
#[must_use = "pass it to `Builder::socket_io`"]
pub struct SocketIo {
    pub(crate) settings: Settings,
    /// The namespaces, each with the path of its route.
    pub(crate) namespaces: Vec<(String, Namespace)>,
}

impl SocketIo {
    /// Creates a server with the defaults of Socket.IO.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a namespace, such as `/`, `/chat` or `/chat/{room}`. A segment `{name}` stands for any one segment.
    ///
    /// Clients of other transports can connect to the same path. The namespace `/` has the path `/socket.io`.
    pub fn ns(mut self, name: &str, mut namespace: Namespace) -> Self {
        namespace.started = Started::clone(&self.settings.started);
        let path = if name == "/" { ROOT } else { name };
        self.namespaces.push((path.to_owned(), namespace));
        self
    }

    /// Sets whether clients that lose their connection recover what they missed, from any node, for as long as
    /// [sessions are kept](crate::Limits). The client's `socket.recovered` is true exactly if it missed nothing.
    ///
    /// Each event then has one more argument: an offset, which the client sends back to recover.
    /// Defaults to false, as in Socket.IO, because some applications count arguments.
    ///
    /// Missed events arrive after the `connect` event. Recovery fails if a room's guard takes over 10 s. A client may
    /// receive duplicates if it disconnects while catching up on over 1,000 events from several rooms.
    ///
    /// Without recovery, the sessions of a crashed node end after about 5 s.
    pub fn recovery(mut self, is_on: bool) -> Self {
        self.settings.recovery = is_on;
        self
    }

    /// Sets whether clients may sign in with `auth: { token }`. Defaults to false.
    ///
    /// When a client connects to a namespace, [`Builder::authenticate`](crate::Builder::authenticate) then gets its
    /// request with the header `Authorization: Bearer` and that token. The principal that it returns is the user of the
    /// namespace's session, as for any other client. A client without a token is known by its request alone.
    ///
    /// The token comes after the client has opened its connection. So a client that `authenticate` refuses may open
    /// one, but can connect to no namespace. It gets `connect_error` with the status of the refusal as its message.
    pub fn auth_token(mut self, is_on: bool) -> Self {
        self.settings.auth_token = is_on;
        self
    }

    /// Sets the path under which clients connect, the client's option `path`. Defaults to `/socket.io`.
    pub fn path(mut self, path: &str) -> Self {
        let path = path.trim_matches('/');
        self.settings.path = format!("/{path}");
        self
    }

    /// Sets how often the node pings a client. Defaults to 25 s.
    pub fn ping_interval(mut self, interval: Duration) -> Self {
        self.settings.ping_interval = interval;
        self
    }

    /// Sets how long a client may take to answer a ping. Defaults to 20 s.
    pub fn ping_timeout(mut self, timeout: Duration) -> Self {
        self.settings.ping_timeout = timeout;
        self
    }

    /// Sets how long a client may take until it connects to its first namespace. Defaults to 45 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeout = timeout;
        self
    }

    /// Sets how many bytes a packet or a post of a client may have. A larger one ends its connection. Defaults to
    /// 1 MiB. Keep it well below [`Limits::posted_bytes`](crate::Limits), which all clients share.
    ///
    /// Events that are stored, which are those for `on_keyed` and those that the server emits, have at most 1 MiB.
    #[doc(alias = "maxHttpBufferSize")]
    pub fn max_payload(mut self, bytes: usize) -> Self {
        self.settings.max_payload = Some(bytes);
        self
    }

    /// Serves the stock client's script as `/socket.io/socket.io.js`. Pass the text of
    /// `socket.io-client/dist/socket.io.min.js` from your own npm package, for example with `include_str!`.
    #[doc(alias = "serveClient")]
    pub fn client_script(mut self, script: impl Into<String>) -> Self {
        self.settings.script = Some(script.into().into());
        self
    }

    /// Sends every message of Engine.IO back as it is, for the official tests of that protocol.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn echo(mut self) -> Self {
        self.settings.is_echo = true;
        self
    }
}
