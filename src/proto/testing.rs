//! What the unit tests of the protocol share.

use std::time::Instant;

use crate::id::{MessageId, NodeId, Seq};

/// Returns some instant to count from.
#[expect(clippy::disallowed_methods, reason = "only the time since then matters")]
pub(crate) fn start() -> Instant {
    Instant::now()
}

pub(crate) fn node(bits: u64) -> NodeId {
    NodeId::from_bits(bits)
}

/// Returns the id of an operation.
pub(crate) fn id(origin: u64, seq: u64) -> MessageId {
    MessageId::new(node(origin), Seq::new(seq))
}
