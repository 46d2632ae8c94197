//! The sessions of one device, and when it may lose one.

use super::{rules::Millis, site::SESSION_KEPT};
use crate::soon::Absence;

#[derive(Default)]
pub(super) struct Sessions {
    absence: Absence,
    /// When the device last lost its connection.
    left_at: Millis,
    /// True if one side of a partition may not know its session, or may let it expire.
    is_at_risk: bool,
    pub(super) expiries: Vec<Expiry>,
}

/// A device has lost its connection at `left_at`, and has got a new session at `at`.
pub(super) struct Expiry {
    pub(super) left_at: Millis,
    pub(super) at: Millis,
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum ExpiryCause {
    Absence,
    Partition,
    Unknown,
}

impl Sessions {
    /// Lets a tick pass.
    pub(super) fn pass(&mut self, is_connected: bool, apart_since: Option<Millis>, now: Millis) {
        if !is_connected && self.absence.is_over() {
            self.left_at = now;
        }
        self.absence.pass(is_connected);
        // One side does not see a return during the partition, and goes on waiting.
        let is_unseen = apart_since.is_some_and(|at| self.left_at + self.absence.millis() >= at);
        let is_overdue = now >= self.left_at + SESSION_KEPT.as_millis() as Millis;
        self.is_at_risk |= self.absence.outlasts(SESSION_KEPT) || is_unseen && is_overdue;
    }

    /// Returns whether the device may be about to learn that its session has ended.
    pub(super) fn may_expire(&self) -> bool {
        self.is_at_risk || self.absence.outlasts(SESSION_KEPT)
    }

    /// Records a new session, and returns why the last one may have ended.
    pub(super) fn expire(&mut self, is_apart: bool, is_healing: bool, now: Millis) -> ExpiryCause {
        let cause = if self.absence.take_expiry(SESSION_KEPT) {
            ExpiryCause::Absence
        } else if self.is_at_risk && (is_apart || is_healing) {
            ExpiryCause::Partition
        } else {
            ExpiryCause::Unknown
        };
        self.expiries.push(Expiry { left_at: self.left_at, at: now });
        self.is_at_risk = is_apart;
        cause
    }
}
