//! [`StartError`]: why a node did not start.

use std::{io, net::SocketAddr, path::PathBuf};

use thiserror::Error;

use super::{InvalidLimit, licensing::too_many};
use crate::{
    api::directory::InvalidRoute,
    cluster::{MeshError, SecurityError},
    hub::NO_STORE,
    license::NotInForce,
    proto::InvalidAnnouncement,
};

/// Why a node did not start. Nothing is left running.
#[derive(Error)]
#[non_exhaustive]
pub enum StartError {
    /// The role, a tag or the public URL is invalid.
    #[error("invalid role, tag or public URL")]
    Announcement(#[from] InvalidAnnouncement),
    /// The node cannot use its [backplane](crate::Backplane). The source says what would help.
    #[error("the backplane cannot be used")]
    Backplane(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The node cannot listen on its address for peers. Use another address, or wait until it is free.
    #[error("cannot listen for peers on {addr}")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The database of [`App::postgres`](crate::live::App::postgres) cannot be used.
    #[cfg(feature = "sqlx-0_9")]
    #[error(transparent)]
    Database(#[from] crate::live::postgres::SchemaError),
    /// An address for [`Builder::bind`](crate::Builder::bind) or
    /// [`Builder::advertise`](crate::Builder::advertise) is not an IP address with a port.
    #[error("invalid address {address:?}: expected an IP address and a port, such as 0.0.0.0:5701")]
    InvalidAddress {
        /// The text that could not be parsed as an address.
        address: String,
    },
    /// A [bridge](crate::Builder::bridge) is invalid.
    #[error("invalid bridge to {broker}: {why}")]
    InvalidBridge {
        /// The broker, and the stream or subject there.
        broker: String,
        /// What is wrong with the bridge, and what helps.
        why: String,
    },
    /// The cluster's name is empty, longer than 64 bytes, or contains control characters.
    #[error("invalid cluster name {name:?}: expected 1 to 64 bytes without control characters")]
    InvalidCluster {
        /// The name.
        name: String,
    },
    /// An accepted host is not a name, `.name` or `*`.
    #[error("invalid host {host:?}: expected a name without port, `.name` or `*`")]
    InvalidHost {
        /// The host.
        host: String,
    },
    /// The domain for cookies is not a host name.
    #[error(
        "invalid cookie domain {domain:?}: expected a name without scheme and port, such as chat.example"
    )]
    InvalidCookieDomain {
        /// The domain.
        domain: String,
    },
    /// Two routes cannot be told apart, or one is malformed.
    #[error(transparent)]
    InvalidRoute(#[from] InvalidRoute),
    /// The [licence file](crate::Builder::license_file) cannot be read, or has an invalid licence.
    #[error("{}: {why}", path.display())]
    LicenseFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// Other nodes are active, and the licence that would allow this node as well is not in force. Install
    /// a new licence, or wait until this one begins.
    ///
    /// A licence is not in force before its first day, after it has ended, or if it was issued for another cluster.
    /// The limit is then `max_unlicensed_nodes`, or one node if that is not set.
    #[error("no further node may start, with {active} active")]
    LicenseNotInForce {
        /// How many nodes are active.
        active: u32,
        /// Why the licence is not in force.
        #[source]
        reason: NotInForce,
    },
    /// As many nodes are active as the licence allows. Stop a node, or install a licence for more nodes on
    /// any node. A node that drains or has died holds no seat.
    #[error("{}", too_many(*.max, *.active))]
    MaxLicenses {
        /// How many nodes may be active.
        max: u32,
        /// How many nodes are active.
        active: u32,
    },
    /// A filter is invalid.
    #[error("invalid filter {name:?}: {why}")]
    InvalidFilter {
        /// The name of the filter.
        name: String,
        /// What is wrong with it.
        why: String,
    },
    /// The pattern of a [guard](crate::Builder::authorize) is invalid.
    #[error("invalid pattern {pattern:?} of `authorize`: {why}")]
    InvalidGuard {
        /// The pattern.
        pattern: String,
        /// What is wrong with it.
        why: String,
    },
    /// The [limit on loads](crate::Builder::state_loads) of shared states is invalid.
    #[error("invalid setting for shared states: {why}")]
    InvalidState {
        /// What is wrong.
        why: String,
    },
    /// A [rate limit](crate::Builder::rate_limit) or its pattern is invalid.
    #[error("invalid rate limit of {pattern:?}: {why}")]
    InvalidRates {
        /// The pattern.
        pattern: String,
        /// What is wrong.
        why: String,
    },
    /// The [history](crate::Builder::history) of topics is set to something invalid.
    #[error("invalid history of the topics {pattern:?}: {reason}")]
    InvalidHistory {
        /// The pattern for the names of the topics.
        pattern: String,
        /// What is wrong.
        reason: String,
    },
    /// A limit is out of its range.
    #[error(transparent)]
    InvalidLimit(#[from] InvalidLimit),
    /// A seed is not `host` or `host:port`.
    #[error("the seed {seed:?} is not a host or host:port")]
    InvalidSeed {
        /// The seed.
        seed: String,
        /// What is wrong with it.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Multicast discovery encrypts its beacons with a secret that all nodes share, and there is none.
    #[error(
        "multicast discovery needs a shared secret: give every node the same `Builder::secret_file`"
    )]
    NoSeal,
    /// The address is not a loopback address, and there is no secret that nodes on other machines could
    /// share.
    #[error(
        "other machines can reach {addr}: give every node the same `Builder::secret_file`, or \
         certificates"
    )]
    NoSecret {
        /// The address.
        addr: SocketAddr,
    },
    /// A channel uses tables, the node looks for peers beyond its machine, and no setting says how many nodes a new cluster
    /// must have. See [`min_nodes`](crate::Builder::min_nodes).
    #[cfg(feature = "tables")]
    #[error("{}", crate::group::NO_COUNT)]
    NoMinNodes,
    /// A channel has a map or a table, and the node has neither a [store](crate::Builder::store) nor
    /// [`memory_only`](crate::Builder::memory_only).
    #[error("{NO_STORE}")]
    NoStore,
    /// The nodes have certificates, but no secret to seal data that others can see. See
    /// [`Security::sealing`](crate::Security::sealing).
    #[error(
        "{what} need a secret as well as certificates: \
         `Security::pki(..).sealing(Security::secret_file(..))`"
    )]
    NothingToSeal {
        /// What the node would seal with the secret.
        what: &'static str,
    },
    /// The node cannot use the cluster's secret or its own certificate.
    #[error("the {what} cannot be used")]
    Security {
        /// What cannot be used: the secret or the certificate.
        what: &'static str,
        /// What is wrong with it.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The node cannot use the directory of the store. Nothing in it was changed. The source says what
    /// would help.
    #[error("the store in {} cannot be used", path.display())]
    Store {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The node looks for peers on other machines, and those cannot reach a loopback address.
    #[error(
        "other machines cannot reach {addr}: set `Builder::bind` or `Builder::advertise` to an \
         address that they can reach"
    )]
    Unreachable {
        /// The address.
        addr: SocketAddr,
    },
    /// The address stands for all addresses of the machine, and peers need a specific one.
    #[error("peers cannot dial {addr}: set `Builder::advertise` to an address of this machine")]
    Unspecified {
        /// The address.
        addr: SocketAddr,
    },
    /// Something in the system failed, and no setting can help.
    #[error("the cluster's transport cannot be set up")]
    Transport(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// An [environment variable](crate::Builder::from_env) is unknown, is invalid, or needs another one.
    #[error("{name}: {why}")]
    Variable {
        /// The name of the variable.
        name: String,
        /// What is wrong, and what helps. It contains no secret.
        why: String,
    },
}

debug_as_sentence!(StartError);

impl From<MeshError> for StartError {
    fn from(err: MeshError) -> Self {
        match err {
            MeshError::Announcement(err) => Self::Announcement(err),
            MeshError::Backplane(err) => Self::Backplane(Box::new(err)),
            MeshError::Bind { addr, source } => Self::Bind { addr, source },
            MeshError::NoSeal => Self::NoSeal,
            MeshError::NoSecret { addr } => Self::NoSecret { addr },
            MeshError::Security(err) => {
                let what = match err {
                    SecurityError::Pki(_) => "node's certificate",
                    _ => "cluster secret",
                };
                Self::Security { what, source: Box::new(err) }
            }
            MeshError::Seed { seed, source } => {
                Self::InvalidSeed { seed, source: Box::new(source) }
            }
            MeshError::Transport(err) => Self::Transport(err),
            MeshError::Unreachable { addr } => Self::Unreachable { addr },
            MeshError::Unspecified { addr } => Self::Unspecified { addr },
        }
    }
}
