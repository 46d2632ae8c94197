//! The cluster: how nodes find each other, prove who they are, and know who is alive.
//!
//! Nodes are one cluster if they share a secret and a cluster name, or if one authority certifies them.
//! [`security`] holds that choice.
//!
//! - Credentials: [`secret`] reads the secret, and [`keys`] derives every key from the secret and the name.
//!   [`identity`] has the certificates by which nodes recognize each other, and the [`NodeKey`] with which
//!   a node proves which one it is.
//! - Discovery: [`beacon`] and [`seeds`] find addresses worth dialing, and report them as [`DiscoveredAddress`]s.
//!   `address` finds the address that a node advertises.
//! - Links: [`endpoint`] opens the node's one UDP port. [`mesh`] decides which links there are, `link` runs
//!   each of them, and `lanes` reads and writes their streams. `peer_requests` carries requests between nodes.
//!   All of this runs on a `thread` of its own.
//! - Members: [`gossip`] knows which ones are alive. `license_enforcer` enforces the licensed node limit.
//! - Below: [`network`] is what carries datagrams if the system's sockets do not: a [`backplane`], the
//!   application or a test.

mod address;
pub(crate) mod backplane;
pub(crate) mod beacon;
mod congestion;
pub(crate) mod credentials;
mod discovery;
pub(crate) mod endpoint;
pub(crate) mod gossip;
mod lanes;
mod license_enforcer;
mod link;
pub(crate) mod mesh;
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "only simulations can use it"))]
pub(crate) mod network;
mod own_address;
mod peer_requests;
pub(crate) mod seeds;
#[cfg(feature = "tables")]
mod table_streams;
mod thread;

pub use backplane::{Backplane, Carrier, Datagram, Datagrams};
pub use credentials::security::Security;
pub(crate) use credentials::{identity::NodeKey, security::SecurityError};
pub(crate) use discovery::DiscoveredAddress;
pub use discovery::{Discover, Discovery};
#[cfg(feature = "control")]
pub(crate) use license_enforcer::WARNING_KINDS as LICENSE_WARNINGS;
pub(crate) use license_enforcer::{SeatDenial, SeatStatus};
pub(crate) use mesh::{Mesh, MeshConfig, MeshError, hand_over::LONGEST_HAND_OVER};
pub use network::Socket as DatagramSocket;
pub(crate) use peer_requests::AskError;
pub(crate) use peer_requests::TIMEOUT as ASK_TIMEOUT;
