//! A simulated cluster in one thread and in virtual time, to test handlers against network faults and
//! crashes.
//!
//! The nodes run the real code, from the handlers down to the bytes that nodes send each other. Only
//! sockets, gossip and clients are simulated. Virtual time skips ahead whenever there is nothing to do, so
//! a partition of a minute takes almost no real time.
//!
//! All random choices come from one seed: how long a message is under way, or when a loss is noticed. So a
//! failed test can be repeated with its seed, as often as you like.
//!
//! This module needs the cargo feature `sim`, which is meant for `[dev-dependencies]`. To test an `App`, add the
//! feature `client`, pass the `App` to `Builder::mount`, and make real clients with `Cluster::connect`.
//! `docs/testing.md` shows how.
//!
//! # Examples
//!
//! Partition two nodes while a handler runs:
//!
//! ```
//! use std::time::Duration;
//!
//! use exosphere::{Close, Handler, Message, Session, sim::Cluster};
//!
//! struct Slow;
//!
//! impl Handler for Slow {
//!     async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
//!         tokio::time::sleep(Duration::from_secs(10)).await; // This is virtual time, too.
//!         session.publish(session.path().as_str(), message).await?;
//!         Ok(())
//!     }
//! }
//!
//! let cluster = Cluster::builder(42).nodes(2).route("/chat/{room}", || Slow).start()?;
//! let (ana, bob) = (cluster.client(0, "/chat/lobby"), cluster.client(1, "/chat/lobby"));
//! cluster.run_for(Duration::from_secs(1));
//!
//! ana.push("hello");
//! cluster.run_for(Duration::from_secs(1));
//! cluster.partition(0, 1); // While the handler runs.
//! cluster.run_for(Duration::from_secs(30));
//! // Node 1 took node 0 for dead, and called its own handler: it ran on both sides.
//! assert_eq!(ana.received(), ["hello".into()]);
//! assert_eq!(bob.received(), ["hello".into()]);
//! ana.push("anybody there?");
//! cluster.run_for(Duration::from_secs(30));
//! assert_eq!(bob.received().len(), 1);
//!
//! cluster.heal();
//! cluster.run_for(Duration::from_secs(30));
//! // Both sides published for the same push, and clients receive that once.
//! assert_eq!(ana.received(), ["hello".into(), "anybody there?".into()]);
//! assert_eq!(bob.received(), ["hello".into(), "anybody there?".into()]);
//! # Ok::<(), exosphere::InvalidRoute>(())
//! ```
//!
//! # What is simulated, and what is missing
//!
//! - Nodes receive each other's frames in order, after 1 to 20 ms. Frames that a partition holds up wait
//!   until the link is dropped, after some seconds. If a node cannot be reached, not even through others,
//!   the others take it for dead within about four seconds.
//! - The clients of [`Cluster::client`] behave like `exosphere::client`: they push a message until it is acknowledged,
//!   pass each
//!   message to their application once, and come back by themselves. If their node is dead, they go to the
//!   next one. They send no heartbeats, and lose their connection only with [`Client::disconnect`] and with
//!   their node.
//! - With the feature `socketio`, a `SocketIoClient` behaves like `socket.io-client` on a WebSocket. It does not poll.
//! - A node that [crashes](Cluster::crash) does nothing more, and neither do its handlers, whatever they
//!   were waiting for. There are no stores: what all nodes have forgotten is lost.
//! - Handlers run on a `tokio` runtime of the cluster's own. It has one thread, and timers but neither
//!   sockets nor files. Virtual time goes on while handlers wait for anything except a timer, for example
//!   for another thread. The seed does not control the random choices of a handler, such as those of an
//!   unbiased `tokio::select!`, nor which of several waiting tasks first learns of a change of
//!   [`Members`](crate::Members).

mod client;
mod client_state;
#[cfg(feature = "client")]
mod clients;
mod cluster;
mod connection;
mod http;
mod network;
mod node;
#[cfg(feature = "socketio")]
mod socketio;
mod store;
#[cfg(feature = "tables")]
mod tables;

#[cfg(feature = "tables")]
#[doc(hidden)]
pub use crate::group::TableDisk;
pub use client::Client;
pub use cluster::{Builder, Cluster};
#[doc(hidden)]
pub use http::Entrance;
#[cfg(feature = "socketio")]
pub use socketio::SocketIoClient;
