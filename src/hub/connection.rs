//! The connection of a client: its transport, its request, and how the node learns that a message arrived.

mod credentials;
mod request;

pub use request::ClientRequest;

/// The way in which a client is connected to this node.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub struct Connection {
    /// The transport.
    pub transport: Transport,
    /// The evidence by which the node knows that the client has received a message.
    pub evidence: Evidence,
}

impl Transport {
    /// All transports.
    pub const ALL: [Self; 8] = [
        Self::WebSocket,
        Self::EventStream,
        Self::Streaming,
        Self::LongPolling,
        Self::Jsonp,
        Self::Grpc,
        Self::SocketIoWebSocket,
        Self::SocketIoPolling,
    ];

    /// Returns the transport's name in reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::WebSocket => "websocket",
            Self::EventStream => "event_stream",
            Self::Streaming => "streaming",
            Self::LongPolling => "long_polling",
            Self::Jsonp => "jsonp",
            Self::Grpc => "grpc",
            Self::SocketIoWebSocket => "socketio_websocket",
            Self::SocketIoPolling => "socketio_polling",
        }
    }
}

impl Evidence {
    /// Returns the name of the evidence in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Written => "written",
            Self::Pong => "pong",
            Self::NextRequest => "next_request",
            Self::Client => "client",
        }
    }
}

impl Connection {
    pub(crate) fn new(transport: Transport, evidence: Evidence) -> Self {
        Self { transport, evidence }
    }
}

/// A transport by which clients are connected.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Transport {
    /// A WebSocket.
    WebSocket,
    /// An event stream, as `EventSource` reads it.
    EventStream,
    /// A response that never ends.
    Streaming,
    /// A request that is answered once there is something to send.
    LongPolling,
    /// A long poll whose answer is a script.
    Jsonp,
    /// A gRPC call.
    Grpc,
    /// A Socket.IO client's WebSocket.
    SocketIoWebSocket,
    /// A Socket.IO client's HTTP long polling.
    SocketIoPolling,
}

/// The evidence by which a node knows that a client has received a message, the weakest first.
///
/// With every kind of evidence, messages that may not have arrived are sent again when the client is back.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Evidence {
    /// The message was written, and the connection did not fail for half a minute after that.
    Written,
    /// The client answered a ping that was written after the message. The message has arrived, though the
    /// client's application may not have seen it.
    Pong,
    /// The client asked for what comes after the message, or reported its position.
    NextRequest,
    /// The client confirmed the message once its application had it.
    Client,
}
