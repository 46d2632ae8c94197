//! What clients send: pushes and posts, and how safely they must be stored before they are acknowledged.

pub(super) mod call_keys;
pub(super) mod confirmation_batching;
pub(super) mod durability;
pub(super) mod facts;
pub(super) mod fence;
pub(super) mod handled_keys;
pub(super) mod held_answers;
pub(super) mod inbox;
pub(super) mod outcomes;
pub(super) mod post;
pub(super) mod posts;
pub(super) mod pushes;
pub(super) mod queues;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node runs handlers"))]
pub(super) mod repeats;
pub(super) mod runner;
#[cfg(feature = "node")]
pub(super) mod series_name;
pub(super) mod unconfirmed;
pub(super) mod waits;
pub(super) mod watches;
