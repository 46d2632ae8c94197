//! [`RestartGrace`]: the grace period after a restart of the whole cluster.
//!
//! No client could reconnect while all nodes were down. So the users who have lost their node get a new grace period.
//! If a node has kept running, they have had their chance, and that node reports what is left of it.

use std::time::Instant;

use crate::{
    id::{NodeId, Seq},
    proto::{Detachment, Position, Presence},
};

/// The grace period that a node gives after it has loaded a store.
#[derive(Debug)]
pub(super) struct RestartGrace {
    /// The operations in the store.
    loaded: Position,
    until: Instant,
    is_renewed: bool,
}

impl RestartGrace {
    /// Returns `None` if the store was empty.
    pub(super) fn new(loaded: &Position, until: Instant) -> Option<Self> {
        (*loaded != Position::new()).then(|| Self {
            loaded: loaded.clone(),
            until,
            is_renewed: false,
        })
    }

    /// Moves the end of the period. Returns false, and does nothing, if it was moved before.
    pub(super) fn try_renew(&mut self, until: Instant) -> bool {
        if self.is_renewed {
            return false;
        }
        self.is_renewed = true;
        self.until = until;
        true
    }

    /// Returns whether `peer` was already running when the store was written.
    pub(super) fn is_survivor(&self, peer: NodeId) -> bool {
        self.loaded.get(peer) > Seq::FIRST
    }

    pub(super) fn lasts(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Returns the end of the period, if a session in this state gets it.
    pub(super) fn end_for(&self, presence: Presence) -> Option<Instant> {
        matches!(presence, Presence::Detached(Detachment::NodeDied | Detachment::NodeLeft))
            .then_some(self.until)
    }
}
