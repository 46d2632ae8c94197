//! [`Timer`]: the table of all timers of the core.
//!
//! Each part of the core keeps its own deadline. The table says where that is, and what runs when it expires.
//!
//! A *restoration* is the merging of a peer's snapshot.

use std::time::Instant;

use super::{Core, Restoration};
use crate::{
    id::SessionId,
    proto::{Detachment, Presence, duties::sweep_timer::SWEEP_SOON, tools::deadlines::earlier},
};

impl Core {
    /// Returns when [`handle_timeout`](Self::handle_timeout) is due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        Timer::ALL.iter().fold(None, |earliest, timer| earlier(earliest, timer.deadline(self)))
    }

    /// Does what is due at the time that [`poll_timeout`](Self::poll_timeout) returned.
    ///
    /// Calling this early, late or twice does no harm.
    pub fn handle_timeout(&mut self, now: Instant) {
        for timer in Timer::ALL {
            timer.run(self, now);
        }
    }

    /// Closes up to `at_once` sessions whose deadlines have passed, or extends the deadlines of those that are spared.
    fn expire_sessions(&mut self, now: Instant) {
        for _ in 0..self.limits.at_once.get() {
            let Some(session) = self.deadlines.pop_due(now) else { break };
            match self.spared_until(session, now) {
                Some(until) => {
                    let latest = now + self.limits.session_kept.max(SWEEP_SOON);
                    self.deadlines.set(session, until.min(latest));
                }
                None => self.close_abandoned(session, now),
            }
        }
    }

    /// Returns until when a session must not expire, because its client may be on the other side of a partition, or wait
    /// for a node that has returned from there. A session that the application has ended is never spared.
    fn spared_until(&self, session: SessionId, now: Instant) -> Option<Instant> {
        let is_orphan = self
            .replica
            .session(session)
            .is_some_and(|record| record.presence == Presence::Detached(Detachment::NodeDied));
        let of_minority = self.condition.sessions_spared_until(self.limits.session_kept, now);
        let of_newcomer = self.peers.orphans_spared_until(now).filter(|_| is_orphan);
        of_minority.or(of_newcomer).filter(|_| !self.replica.is_ended(session))
    }
}

#[derive(Clone, Copy, Debug)]
enum Timer {
    /// Publishes scheduled messages.
    ScheduledMessages,
    /// Ends the sessions whose clients have not come back.
    SessionExpiry,
    /// Repeats the queries of sessions whose pushes wait for other nodes.
    Fences,
    /// Reports the people who have left.
    Presence,
    /// Ends the waits for copies on peers that are still catching up.
    Newcomers,
    /// Ends the wait for a lost peer, and for a safe point that stands still.
    SafePoint,
    /// Requests a checkpoint, so that what was removed leaves the disk.
    Checkpoint,
    /// Merges the next slice of a snapshot.
    Restoration,
    /// Adopts the next slice of the sessions of dead nodes.
    Adoption,
    /// Trims logs, and sends again what peers may have missed. It waits while a snapshot is merged.
    Sweep,
}

impl Timer {
    /// All timers, in the order in which they run.
    const ALL: [Self; 10] = [
        Self::ScheduledMessages,
        Self::SessionExpiry,
        Self::Fences,
        Self::Presence,
        Self::Newcomers,
        Self::SafePoint,
        Self::Checkpoint,
        Self::Restoration,
        Self::Adoption,
        Self::Sweep,
    ];

    /// Returns when the timer expires, if it is set.
    #[inline] // The driver asks after each input.
    fn deadline(self, core: &Core) -> Option<Instant> {
        match self {
            Self::ScheduledMessages => core.next_scheduled_message_at(),
            Self::SessionExpiry => core.deadlines.next(),
            Self::Fences => core.waits.next_due(),
            Self::Presence => core.audiences.next_due(),
            Self::Newcomers => core.peers.newcomer_timeout(),
            Self::SafePoint => core.safe.poll_timeout(),
            Self::Checkpoint => core.disk.poll_timeout(),
            Self::Restoration => core.restoring.as_ref().map(Restoration::due),
            Self::Adoption => core.orphans.due(),
            Self::Sweep => core.sweeps.due().filter(|_| core.restoring.is_none()),
        }
    }

    /// Does the timer's work, as far as that is due.
    fn run(self, core: &mut Core, now: Instant) {
        match self {
            Self::ScheduledMessages => core.publish_due(now),
            Self::SessionExpiry => core.expire_sessions(now),
            Self::Fences => core.advance_due_waits(now),
            Self::Presence => {
                core.audiences.expire(now);
                core.audiences.merge_due_attributes(&core.replica, now);
            }
            Self::Newcomers => core.peers.time_out_newcomers(now),
            Self::SafePoint => core.handle_safety_timeout(now),
            Self::Checkpoint => core.disk.handle_timeout(now),
            Self::Restoration => core.continue_restoration(now),
            Self::Adoption => {
                if let Some(after) = core.orphans.take_due(now) {
                    core.adopt_orphans_after(after, now);
                }
            }
            Self::Sweep => {
                if core.restoring.is_none() && core.sweeps.take_due(now) {
                    core.sweep(now);
                }
            }
        }
    }
}
