//! What the unit tests of the protocol share.

use std::{env, time::Instant};

use crate::id::{MessageId, NodeId, Seq};

/// Returns some instant to count from.
#[expect(clippy::disallowed_methods, reason = "only the time since then matters")]
pub(crate) fn start() -> Instant {
    Instant::now()
}

/// Returns how many of `all` seeds to run: a tenth, or all of them if `FULL_TIER` is set. `SEEDS` sets any number.
pub(crate) fn seeds(all: u64) -> u64 {
    let usual = if env::var_os("FULL_TIER").is_some() { all } else { all.div_ceil(10) };
    env::var("SEEDS").map_or(usual, |seeds| seeds.parse().expect("SEEDS is a number"))
}

pub(crate) fn node(bits: u64) -> NodeId {
    NodeId::from_bits(bits)
}

/// Returns the id of an operation.
pub(crate) fn id(origin: u64, seq: u64) -> MessageId {
    MessageId::new(node(origin), Seq::new(seq))
}
