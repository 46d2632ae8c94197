//! Serves the clients of a node: reads their requests, and writes messages to them over each
//! transport.
//!
//! `dispatch` reads a request into a `Negotiation` and decides what answers it. A WebSocket is a
//! `Socket`. `frame` encodes a message once for all of its readers. The meaning of topics and
//! positions is decided in `proto`, not here.

mod bare_socket;
pub(crate) mod body;
mod callback;
mod client_version;
mod content;
mod cookies;
mod dialect;
mod dispatch;
mod envelope;
pub(crate) mod feed;
pub(crate) mod frame;
mod framing;
mod greeting;
#[cfg(feature = "grpc")]
mod grpc;
mod history;
mod history_terms;
mod host;
pub(crate) mod http;
mod long_poll;
mod marking;
mod negotiation;
mod opening;
mod origin;
mod parameters;
mod poller;
mod pool;
mod preflight;
mod presence;
mod received;
mod reception;
pub(crate) mod responses;
mod resume_point;
mod script;
pub(crate) mod service;
mod session_socket;
mod signals;
mod slots;
mod socket_task;
#[cfg(feature = "socketio")]
pub(crate) mod socketio;
mod stream;
mod subprotocols;
mod tls;
mod upgraded;
mod viewed;
pub(crate) mod websocket;
mod write_queue;

pub(crate) use body::Body;
pub(crate) use client_version::ClientVersion;
pub(crate) use cookies::Cookies;
pub(crate) use dispatch::Server;
pub(crate) use feed::Feed;
pub(crate) use framing::Framing;
pub(crate) use greeting::Greeting;
#[cfg(feature = "grpc")]
pub(crate) use grpc::Grpc;
pub(crate) use host::Hosts;
pub(crate) use http::{HttpLimits, Responder, ResponseBody, let_wait, listen, serve};
pub(crate) use negotiation::{Negotiation, NegotiationError, Purpose, TrackingId};
pub(crate) use origin::Origin;
pub(crate) use parameters::Parameters;
pub(crate) use pool::{NoRoom, Pool, Reservation};
pub(crate) use received::{Posted, ReceiveError, receive};
pub(crate) use reception::{Admission, Reception, lasting};
pub(crate) use slots::{IDLE_CONNECTION, Room, Slot, Slots};
pub(crate) use subprotocols::Subprotocols;
pub(crate) use tls::Tls;
pub use tls::{TlsError, TlsFiles};
pub(crate) use websocket::{FrameReader, Incoming, Socket, SocketError};
pub(crate) use write_queue::WriteQueue;
