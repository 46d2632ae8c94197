//! The nodes of a cluster: what they announce, and which of them are alive.

pub(super) mod announcement;
pub(super) mod liveness;
pub(super) mod news;
#[cfg(feature = "node")]
pub(super) mod public_urls;
pub(super) mod roster;
