//! [`Newcomer`]: whether a node waits for the copies of a peer that has joined or returned, and is catching up.
//!
//! A peer applies an operation only after those that it follows, so it can keep no copy of a new one before it has the
//! old ones. On a narrow link that takes minutes. The node did without that peer until now, and goes on doing so.
//!
//! The peer catches up in *rounds*. A round ends when it has stored all that this node had when the round began.
//!
//! ```text
//!                         the round takes `PATIENCE`
//!   joins ---> awaited ------------------------------> late <--+  a slow round ends,
//!                 |                                    |  |    |  and the next begins
//!                 | the round ends      a quick round  |  +----+
//!                 +---------------> caught up <--------+
//! ```

use std::time::{Duration, Instant};

use crate::proto::{Position, Replica};

/// How long a newcomer is awaited, and the longest round after which it has caught up.
const PATIENCE: Duration = Duration::from_secs(2);

/// The catch-up of a peer with this node.
#[derive(Debug)]
pub(in crate::proto) struct Newcomer {
    /// `None` once the peer is late.
    awaited_until: Option<Instant>,
    round_began_at: Instant,
    round_end: Position,
}

impl Newcomer {
    /// Begins the catch-up of a peer at the position `have`. Returns `None` if it lacks nothing of `replica`.
    pub(super) fn new(have: &Position, replica: &Replica, now: Instant) -> Option<Self> {
        (!have.includes(replica.applied())).then(|| Self {
            awaited_until: Some(now + PATIENCE),
            round_began_at: now,
            round_end: replica.applied().clone(),
        })
    }

    /// Notes that the peer is at the position `have`. Returns `None` once it has caught up.
    pub(super) fn handle_have(
        mut self,
        have: &Position,
        replica: &Replica,
        now: Instant,
    ) -> Option<Self> {
        replica.strip(&mut self.round_end);
        if !have.includes(&self.round_end) {
            return Some(self);
        }
        if now < self.round_began_at + PATIENCE {
            return None;
        }
        Some(Self { awaited_until: self.awaited_until, ..Self::new(have, replica, now)? })
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.awaited_until.take_if(|until| *until <= now);
    }

    /// Returns when the peer becomes late, or `None` if it is.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.awaited_until
    }

    pub(in crate::proto) fn is_late(&self) -> bool {
        self.awaited_until.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::SessionId,
        proto::{
            Core, CoreLimits, Holder,
            testing::{node, start},
        },
    };

    #[test]
    fn a_late_newcomer_stays_late_until_it_has_finished_a_round_quickly() {
        let (mut core, mut now) = (Core::new(node(1), CoreLimits::default()), start());
        let write = |core: &mut Core, session| {
            core.attach(None, SessionId::from_bits(session), "/a", &Holder::default(), start());
            core.replica().applied().clone()
        };
        let first = write(&mut core, 1);
        assert!(Newcomer::new(&first, core.replica(), now).is_none());
        let mut newcomer = Newcomer::new(&Position::new(), core.replica(), now).unwrap();
        newcomer.handle_timeout(now);
        assert!(!newcomer.is_late());

        now += PATIENCE;
        newcomer.handle_timeout(now);
        let second = write(&mut core, 2);
        let newcomer = newcomer.handle_have(&first, core.replica(), now).unwrap();
        assert!(newcomer.is_late());

        write(&mut core, 3);
        assert!(newcomer.handle_have(&second, core.replica(), now + PATIENCE / 2).is_none());
    }
}
