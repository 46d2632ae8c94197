//! The nodes of a cluster: what they announce, and which of them are alive.

pub(super) mod announcement;
pub(super) mod catalog;
pub(super) mod events;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has members"))]
pub(super) mod hold;
pub(super) mod liveness;
#[cfg(feature = "node")]
pub(super) mod public_urls;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has members"))]
pub(super) mod records;
pub(super) mod roster;
