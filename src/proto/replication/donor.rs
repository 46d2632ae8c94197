//! [`Donor`]: the node whose snapshot a peer is receiving.
//!
//! One snapshot is enough, and two share the peer's line. Only the receiver knows which of them makes progress. So it
//! names that sender to all its peers while parts arrive, and the others hold their own snapshots back.

use std::time::{Duration, Instant};

use crate::id::NodeId;

/// A snapshot counts as arriving for this long after a part, and a peer's report of that holds for as long.
pub(super) const ARRIVING_FOR: Duration = Duration::from_secs(3);

/// A peer's last report of whose snapshot it is receiving.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) struct Donor {
    pub(super) node: NodeId,
    pub(super) named_at: Instant,
}

impl Donor {
    /// Returns whether the peer is still receiving that snapshot.
    pub(super) fn is_sending(self, now: Instant) -> bool {
        now < self.named_at + ARRIVING_FOR
    }
}
