//! [`Backlog`]: what a peer has and this node still lacks.
//!
//! A node that catches up applies old operations. A push then looks open from its `Accepted` until its `Handled`,
//! although another node has handled it long ago. So the pushes within a backlog wait until all of it is applied.

use std::time::{Duration, Instant};

use crate::{
    id::MessageId,
    proto::{Position, Replica, sessions::orphans::DOUBT_FOR},
};

/// How long pushes wait for a backlog that does not arrive.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(60);

/// What a peer had stored when its link began, or when it learned of an adoption. The position is fixed, because a
/// node under steady traffic never has everything.
#[derive(Debug)]
pub(in crate::proto) struct Backlog {
    end: Position,
    until: Instant,
}

impl Backlog {
    pub(in crate::proto) fn new(end: Position, now: Instant) -> Self {
        Self { end, until: now + CATCH_UP_WITHIN }
    }

    /// Notes the loss of the peer. If it `may_return`, pushes wait a little longer: this node knows that it is behind.
    pub(in crate::proto) fn handle_lost(&mut self, may_return: bool, now: Instant) {
        self.until = if may_return { now + DOUBT_FOR } else { now };
    }

    /// Returns whether the rest of the backlog may say that a push is handled.
    pub(in crate::proto) fn may_finish(
        &self,
        push: MessageId,
        replica: &Replica,
        now: Instant,
    ) -> bool {
        self.end.covers(push) && !self.is_over(replica, now)
    }

    pub(in crate::proto) fn is_over(&self, replica: &Replica, now: Instant) -> bool {
        self.until <= now || replica.knows(&self.end)
    }
}
