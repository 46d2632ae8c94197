//! What the node, the client and the command line all build on: time, tasks, logging, reading files, and what
//! differs between operating systems.
//!
//! It imports nothing else of this crate.

pub(crate) mod clock;
pub(crate) mod crypto;
#[cfg(feature = "node")]
pub(crate) mod day;
#[cfg(any(feature = "client", feature = "nats", feature = "redis"))]
#[cfg_attr(
    not(any(feature = "client", feature = "redis")),
    allow(dead_code, reason = "NATS dials by itself")
)]
pub(crate) mod dial;
#[cfg(feature = "node")]
pub(crate) mod expiry;
#[cfg(feature = "node")]
mod log_throttle;
#[cfg(feature = "node")]
pub(crate) mod logging;
mod on_drop;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads certificates only"))]
pub(crate) mod pem;
#[cfg(feature = "node")]
pub(crate) mod system;
#[cfg(feature = "node")]
mod tasks;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads certificates only"))]
pub(crate) mod text_encoding;

#[cfg(feature = "node")]
pub(crate) use self::{
    log_throttle::{LogThrottle, WarningLimiter},
    pem::FileHashes,
    tasks::{Failure, Tasks, message_of},
};
pub(crate) use on_drop::OnDrop;

/// Returns the text of an error, followed by those of its causes.
#[cfg(feature = "node")]
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    error
        .source()
        .map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}
