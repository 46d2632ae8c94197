//! Serves the clients of a node: reads their requests, and writes messages to them over each
//! transport.
//!
//! `dispatch` parses a request into a `Negotiation`, and routes it to a transport or a handler. A WebSocket is a
//! `Socket`. `frame` encodes a message once for all of its readers. The meaning of topics and positions is decided in
//! `proto`, not here.

mod attaching;
mod cluster_id;
mod dispatch;
mod encoding;
mod failover;
pub(crate) mod feed;
#[cfg(feature = "grpc")]
mod grpc;
mod health_fallback;
pub(crate) mod history;
pub(crate) mod http;
#[cfg(any(feature = "grpc", feature = "socketio"))]
mod keyed;
mod mark_timer;
mod middleware;
mod pending_connects;
mod poll;
pub(crate) mod presence;
mod request;
mod script;
pub(crate) mod service;
mod signals;
#[cfg(feature = "socketio")]
pub(crate) mod socketio;
mod stock;
mod stream;
mod upload_pool;
pub(crate) mod websocket;
mod write_queue;

#[cfg(feature = "live")]
pub(crate) use self::http::responses::refused_sign_in;
pub(crate) use cluster_id::ClusterId;
pub(crate) use dispatch::Server;
pub(crate) use encoding::{framing::Framing, greeting::Greeting};
pub(crate) use feed::Feed;
#[cfg(feature = "grpc")]
pub(crate) use grpc::Grpc;
pub(crate) use health_fallback::HealthFallback;
#[cfg(feature = "sim")]
pub(crate) use http::serve_in_memory;
pub use http::tls::{TlsError, TlsFiles};
pub(crate) use http::{
    BoxBody, HttpLimits, Responder,
    body::Body,
    boxed,
    connection_limit::{AdjustableLimit, ConnectionLimit, ConnectionPermit, IDLE_CONNECTION},
    listen, raise_backlog, serve,
    tls::Tls,
};
#[cfg(feature = "live")]
pub(crate) use middleware::SecondSignIn;
pub(crate) use middleware::without_findings;
#[cfg(any(feature = "grpc", feature = "socketio"))]
use request::connect_policy::lasting;
pub(crate) use request::{
    allowed_origin::AllowedOrigin,
    client_version::ClientVersion,
    connect_policy::{BrowserCookies, ConnectPolicy, lasting_copy},
    cookies::{CookieDomain, Cookies},
    host::Hosts,
    negotiation::{Negotiation, NegotiationError, Purpose, TrackingId},
    origin::Origin,
    parameters::Parameters,
    received::{Posted, ReceiveError, receive},
};
pub(crate) use upload_pool::{NoRoom, Reservation, UploadPool};
pub(crate) use websocket::{
    FrameReader, Incoming, Socket, SocketError, bearer::move_token_to_header,
    subprotocols::Subprotocols,
};
pub(crate) use write_queue::WriteQueue;
