//! The nodes of a cluster: what they announce, and which of them are alive.

pub(super) mod announcement;
pub(super) mod catalog;
pub(super) mod events;
pub(super) mod liveness;
#[cfg(feature = "node")]
pub(super) mod public_urls;
pub(super) mod roster;
