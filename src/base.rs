//! What the node, the client and the command line all build on: time, tasks, logging, reading files, and what
//! differs between operating systems.
//!
//! Of this crate, it imports only `sentence`.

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
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads certificates only"))]
pub(crate) mod pem;
#[cfg(feature = "node")]
mod redaction;
#[cfg(feature = "node")]
pub(crate) mod system;
#[cfg(feature = "node")]
mod tasks;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads certificates only"))]
pub(crate) mod text_encoding;

#[cfg(feature = "node")]
pub(crate) use self::{
    log_throttle::{CauseLimiter, CauseThrottle, LogThrottle, WarningLimiter},
    pem::FileHashes,
    redaction::without_data,
    tasks::{Failure, Tasks, message_of},
};
#[cfg(feature = "node")]
pub(crate) use crate::sentence::with_causes;
