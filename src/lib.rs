//! An embedded, peer-to-peer real-time cluster. Start your application twice: the instances find each other and act
//! as one server. When an instance dies, its clients resume on another and get what they missed. You need no broker
//! and no sticky sessions.
//!
//! You write an [`App`](live::App): a sign-in, and a [`Channel`](live::Channel) for each kind of topic, with its guard
//! and its handlers. A [`Node`] runs it, beside your axum routes:
//!
//! ```no_run
//! # #[cfg(feature = "live")]
//! # mod hello {
//! use axum::{Router, response::Html, routing::get};
//! use exosphere::live::*;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Deserialize)]
//! struct Login {
//!     user: String,
//! }
//!
//! #[derive(Serialize)]
//! struct Said {
//!     by: Principal,
//!     text: String,
//! }
//!
//! const SAID: Event<Said> = Event::new("said");
//!
//! /// Trusts `?user=ana`. Check your cookie or token here.
//! async fn sign_in(Query(login): Query<Login>) -> Result<Principal> {
//!     Ok(Principal::new(&login.user)?)
//! }
//!
//! async fn say(room: Topic, by: Principal, Data(text): Data<String>) -> Result {
//!     if text.trim().is_empty() {
//!         return refuse("empty", "Say something.");
//!     }
//!     Ok(room.emit(SAID, Said { by, text }).await?) // to the room, on every node
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), exosphere::Error> {
//!     let room = Channel::new(signed_in).on("say", say);
//!     let app = App::new().sign_in(sign_in).channel("/chat/{room}", room);
//!     let node = Node::builder("chat").mount(app).from_env().start().await?;
//!
//!     let page = get(Html("<!-- your page -->"));
//!     let routes = Router::new().route("/", page).fallback_service(node.service());
//!     Ok(node.listen("127.0.0.1:8080")?.app(routes).await?)
//! }
//! # }
//! ```
//!
//! A page opens one connection, signs in, and subscribes to channels. It calls their handlers, and hears their events:
//!
//! ```js
//! import { connect } from "/exosphere.mjs"; // every node serves it
//!
//! const lobby = connect("/live?user=ana").subscribe("/chat/lobby");
//! lobby.on("said", ({ by, text }) => console.log(`${by}: ${text}`));
//! await lobby.call("say", "hello");
//! ```
//!
//! A channel gets a history, presence, a shared state or a rate limit with one more line each. Clients of Socket.IO,
//! gRPC and plain HTTP reach the same handlers.
//!
//! Nodes on one machine need no settings. On several machines, they need UDP between them, a shared secret, and the
//! address of a peer: see [`Builder::from_env`].
//!
//! # Where to begin
//!
//! | name | what it is for |
//! |---|---|
//! | [`live::App`], [`live::Channel`] | your application: its sign-in, guards, handlers and events |
//! | [`Node`], [`Builder`] | start a node, and serve clients |
//! | [`Topic`], [`Receipt`] | publish, and learn what became of a message |
//! | [`Presence`] | who is in a topic, or connected at all |
//! | [`Principal`] | who a client is |
//! | [`Control`] | the console, the HTTP API and the metrics for operators |
//! | [`socketio::SocketIo`] | clients of Socket.IO |
//! | [`client::Client`] | a client in Rust |
//! | [`sim::Cluster`] | your application on simulated nodes |
//! | [`raw_routes`] | messages in a format of your own, and Atmosphere's clients |
//!
//! You can also import each name of [`raw_routes`] and of the `_types` modules from the root, as in `exosphere::Receipt`.
//!
//! # Features
//!
//! - `node` (default): nodes. Without it there is only the protocol's state machines, which do no I/O.
//! - `live` (default): [`App`](live::App) and [`Channel`](live::Channel), whose functions take axum's extractors.
//! - `control` (default): Tower Control, the console, HTTP API and metrics.
//! - `client`: a client in Rust.
//! - `sqlx-0_9`: [calls that take effect exactly once](postgres) in PostgreSQL, with sqlx 0.9.
//! - `typescript`: [TypeScript types](typescript) of your channels, with schemars 1.
//! - `grpc`: clients that speak gRPC.
//! - `socketio`: clients that speak Socket.IO.
//! - `nats`, `redis`: [bridges](Bridge) to streams of these brokers, and [backplanes](Backplane) over them.
//! - `otel`: messages in traces of OpenTelemetry.
//! - `sim`: a simulated cluster for tests.
//! - `cli`: the program `exosphere`, Tower Control in a terminal.
//!
//! # The book
//!
//! The folder `docs` of the source is a book, with a tutorial, guides, and pages for operators. Read it as plain files,
//! beginning with `docs/README.md`, or run `mdbook serve docs --open`.
#![forbid(unsafe_code)]
// Shows on docs.rs which feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[macro_use]
mod sentence;

#[cfg(feature = "node")]
mod api;
#[cfg(any(feature = "nats", feature = "redis"))]
mod bridge;
#[cfg(feature = "node")]
mod calls;
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "node")]
mod cluster;
#[cfg(feature = "control")]
mod control;
/// Runs the Rust examples of the manual as tests. `tests/external/manual.rs` has further pages.
#[cfg(all(doctest, feature = "control", feature = "live"))]
mod docs {
    #[doc = include_str!("../docs/access.md")]
    #[doc = include_str!("../docs/channels.md")]
    #[doc = include_str!("../docs/clustering.md")]
    #[doc = include_str!("../docs/concepts.md")]
    #[doc = include_str!("../docs/control.md")]
    #[doc = include_str!("../docs/deployment.md")]
    #[doc = include_str!("../docs/embedding.md")]
    #[doc = include_str!("../docs/events.md")]
    #[doc = include_str!("../docs/getting-started.md")]
    #[doc = include_str!("../docs/guarantees.md")]
    #[doc = include_str!("../docs/licensing.md")]
    #[doc = include_str!("../docs/maps.md")]
    #[doc = include_str!("../docs/migrating-from-atmosphere.md")]
    #[doc = include_str!("../docs/presence.md")]
    #[doc = include_str!("../docs/scaling.md")]
    #[doc = include_str!("../docs/security.md")]
    #[doc = include_str!("../docs/settings.md")]
    #[doc = include_str!("../docs/stream-routes.md")]
    #[doc = include_str!("../docs/streams.md")]
    #[doc = include_str!("../docs/topics.md")]
    #[cfg_attr(feature = "tables", doc = include_str!("../docs/tables.md"))]
    #[cfg_attr(feature = "client", doc = include_str!("../docs/asking.md"))]
    #[cfg_attr(feature = "client", doc = include_str!("../docs/rust-client.md"))]
    #[cfg_attr(all(feature = "client", feature = "sim"), doc = include_str!("../docs/testing.md"))]
    struct Manual;
}
#[cfg(any(feature = "client", feature = "node"))]
mod base;
/// Settings from environment variables, for a node and its Tower Control.
#[cfg(feature = "node")]
mod environment {
    mod builder;
    #[cfg(feature = "control")]
    mod console;
    mod keys;
    mod mistakes;
    #[cfg(feature = "control")]
    mod token_source;
    mod variables;
}
#[cfg(feature = "node")]
mod error;
#[cfg(all(fuzzing, feature = "node"))]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "tables")]
mod group;
#[cfg(feature = "node")]
mod hub;
pub mod id;
#[cfg(feature = "node")]
mod license;
#[cfg(any(feature = "client", feature = "live"))]
pub mod live;
mod message;
/// Internal access for the tests of this repository. It may change at any time.
#[cfg(all(feature = "node", feature = "sim"))]
#[doc(hidden)]
pub mod network {
    pub use crate::{
        base::clock::set_calendar,
        cluster::network::{Network, Socket},
    };
}
#[cfg(feature = "node")]
mod node;
/// Calls that take effect exactly once in PostgreSQL, and events that are sent if their transaction commits.
///
/// [`install`](postgres::install) the schema, pass your pool to [`App::postgres`](live::App::postgres), and let handlers
/// take [`Tx`](postgres::Tx).
#[cfg(feature = "sqlx-0_9")]
pub mod postgres {
    pub use crate::live::postgres::{OwnTx, SCHEMA, Savepoint, SchemaError, Tx, install};
}
#[doc(hidden)]
pub mod proto;
#[cfg(feature = "node")]
pub mod report;
#[cfg(feature = "node")]
mod server;
#[cfg(all(feature = "node", feature = "sim"))]
pub mod sim;
#[cfg(feature = "socketio")]
pub mod socketio;
#[cfg(feature = "node")]
mod store;
/// Tables: values in the cluster itself, which only transactions change.
///
/// A transaction is a function that takes [`Tx`](tables::Tx). [`Channel::transact`](live::Channel::transact) makes one the
/// handler of a call, and [`ClusterHandle::transact`] runs one anywhere else. It is serializable, commits once, and is on
/// the disks of a majority before its answer.
#[cfg(feature = "tables")]
pub mod tables {
    pub use crate::{
        api::table_errors::{BackupError, RecoverError, TableError, TransactError},
        live::tables::{BackupSummary, Table, TableChange, TableChanges, Tx},
    };
}
/// The TypeScript types of an [`App`](live::App)'s channels, for its pages.
///
/// Make each channel [`Typed`](typescript::Typed), and let a test call
/// [`App::update_typescript`](live::App::update_typescript). Your types derive `JsonSchema` of the crate `schemars` 1.
#[cfg(feature = "typescript")]
pub mod typescript {
    pub use crate::live::typescript::{
        ChangedWith, TypeScriptError, Typed, TypedAnswer, TypedArgument, TypedArguments,
    };
}

/// The crate `bytes`, in the version that this crate's functions take and return.
#[cfg(feature = "node")]
pub use bytes;
/// The crate `http`, in the version that this crate's functions take and return.
#[cfg(feature = "node")]
pub use http;

#[cfg(feature = "node")]
pub use api::{presence::Presence, topic::Topic, users::User};
#[cfg(feature = "control")]
pub use control::Control;
#[cfg(feature = "node")]
pub use error::Error;
pub use id::Principal;
pub use message::Message;
#[cfg(any(feature = "client", feature = "node"))]
pub use message::Refusal;
#[cfg(feature = "node")]
pub use node::{Builder, Limits, Node};

/// Settings, listeners, events and errors of a [`Node`], its cluster and its console.
pub mod node_types {
    #[cfg(feature = "node")]
    pub use crate::api::members::Members;
    #[cfg(any(feature = "nats", feature = "redis"))]
    pub use crate::bridge::Bridge;
    #[cfg(feature = "node")]
    pub use crate::cluster::{
        Backplane, Carrier, Datagram, DatagramSocket, Datagrams, Discover, Discovery, Security,
    };
    #[cfg(feature = "control")]
    pub use crate::control::{ControlError, ControlService, Role};
    #[cfg(feature = "node")]
    pub use crate::hub::{InvalidPattern, Rate, Rates};
    #[cfg(feature = "node")]
    pub use crate::node::{
        IntoAddress, IntoListener, InvalidLimit, MemberEvents, NodeEvents, NodeServer, ServeError,
        StartError,
    };
    pub use crate::proto::{
        Durability, InvalidAnnouncement, Member, MemberEvent, MemberState, NodeEvent, Roster,
    };
    #[cfg(feature = "node")]
    pub use crate::server::{
        TlsError, TlsFiles,
        service::{Body, NodeService, RequestBody},
    };
}

/// What a [`Topic`] takes and returns: receipts, history, subscriptions, presence, shared state and text streams.
pub mod topic_types {
    #[cfg(feature = "node")]
    pub use crate::api::{
        history::HistoryPage,
        presence::{OnlineChanges, PresenceChanges},
        state::Versioned,
        streams::{StreamBody, StreamError, StreamEvent, StreamReader, StreamWriter, TextStream},
        subscription::{PublishedMessage, Subscription, SubscriptionEvent},
        topic::{
            ClosureError, JoinError, NoDisk, PublishError, Receipt, ResumeError, Stored, Topics,
            WithdrawError,
        },
    };
    #[cfg(feature = "node")]
    pub use crate::hub::{Filter, FilterError, OnlineChange, PresenceChange, Rows};
    #[cfg(any(feature = "client", feature = "node"))]
    pub use crate::message::JsonError;
    #[cfg(any(feature = "client", feature = "node"))]
    pub use crate::message::stream::StreamEnd;
    pub use crate::proto::{
        Gap, History, InvalidToken, Level, Older, Pace, Person, Position, SlowConsumers, StartAt,
    };
}

/// A client's [`Session`]: its request, its connection, why a call fails, and why the session ends.
pub mod session_types {
    #[cfg(feature = "node")]
    pub use crate::api::{
        claims::InvalidClaims,
        dismissal::DismissError,
        handler::{HandlerError, Retry},
        session::{AttributeError, ClusterHandle, Session},
    };
    #[cfg(feature = "node")]
    pub use crate::hub::{
        Access,
        connection::{ClientRequest, Connection, Transport},
    };
    #[cfg(any(feature = "client", feature = "node"))]
    pub use crate::message::AnswerError;
    pub use crate::proto::{Close, CloseCode, CloseReason, Detachment};
}

/// Handlers for messages in a format of your own, and for Atmosphere's clients. An [`App`](live::App) needs none.
#[cfg(feature = "node")]
pub mod raw_routes {
    pub use crate::api::{
        directory::{InvalidRoute, RouteInfo, SwapError},
        handler::{BoxHandler, Fallible, Handler, WithState, fallible, with_state},
        json::{Json, Reply, json},
        rest::{Rest, rest},
        rooms::Rooms,
        websocket::{SendError, WebSocket, WebSocketEnd, WebSocketHandler},
    };
}

/// Statistics, traces, the state of the store, and what became of a message.
pub mod diagnostic_types {
    #[cfg(feature = "node")]
    pub use crate::api::topic::MessageReport;
    #[cfg(feature = "node")]
    pub use crate::hub::{
        Browser, Connections, FilterInfo, Statistics, Times, connection::Evidence,
    };
    pub use crate::message::{InvalidTraceContext, TraceContext};
    pub use crate::proto::{Accounting, DropCause, Dropped, Ending, Fate, Pending, Tally};
    #[cfg(feature = "node")]
    pub use crate::store::{Cut, Recovered, StoreState};
}

/// Signed licences, with which you can limit the nodes of a product that you sell.
#[cfg(feature = "node")]
pub mod license_types {
    pub use crate::license::{
        Grant, InstallError, InvalidKey, InvalidLicense, License, NotInForce, PublicKey,
        RemoveError, SigningKey, Validity,
    };
    pub use crate::node::LicenseChanges;
}

// The short paths, such as `exosphere::Session`. The reference lists each name only in its module.
#[doc(hidden)]
pub use self::{diagnostic_types::*, node_types::*, session_types::*, topic_types::*};
#[cfg(feature = "node")]
#[doc(hidden)]
pub use self::{license_types::*, raw_routes::*};
#[doc(hidden)]
pub use id::{
    InvalidPrincipal, InvalidPushKey, InvalidTopicName, MessageId, NodeId, PushKey, SessionId,
    SortKey, TopicName,
};
