//! The nodes of a cluster: what they announce, and which of them are alive.

pub(super) mod announcement;
pub(super) mod catalog;
pub(super) mod events;
pub(super) mod hold;
pub(super) mod liveness;
mod majority;
pub(super) mod members;
#[cfg(feature = "node")]
pub(super) mod public_urls;
pub(super) mod records;
pub(super) mod roster;
