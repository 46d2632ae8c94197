//! [`Hold`]: the time in which a node holds back what a store has left open.
//!
//! A store may be older than the cluster. Its open calls may be answered, and its timers may have fired. So while
//! members are [unaccounted for](super::records), a node begins no job or timer, and no call that a node accepted which
//! it has never seen. The rule follows from replicated records, so it also binds a newcomer that has copied such a store.
//!
//! Of three or more members, those that return first are a minority, and do nothing at all. So a hold mostly concerns
//! clusters of two, and those that go on in a minority.
//!
//! A client's later calls wait behind a held one. If the node gave it up for them, it could lose a call that never ran.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    ops::Bound,
    time::{Duration, Instant},
};

use crate::{
    id::{PushKey, SessionId},
    proto::PushQueue,
};

/// How long a node may need to meet all members that are running.
const MEETS_WITHIN: Duration = Duration::from_secs(3);

/// How long a hold also keeps back the pushes whose predecessors this node lacks. Going on costs order, but no push.
const AWAITS_MISSING_FOR: Duration = Duration::from_secs(10);

/// How long a peer that has seen a member die may need to say so.
const MARKED_WITHIN: Duration = Duration::from_secs(10);

/// The wait of a node for members that are unaccounted for.
#[derive(Debug)]
pub(crate) struct Hold {
    since: Instant,
    /// Since when the node could have run the held calls. In a minority, it cannot.
    working_since: Instant,
    /// The held calls that their clients have sent again. They are open pushes, which limits their number.
    resent: BTreeSet<(SessionId, PushKey)>,
}

impl Hold {
    pub(crate) fn new(now: Instant) -> Self {
        Self { since: now, working_since: now, resent: BTreeSet::new() }
    }

    /// Notes that the node is stopped. That time brings the end of the hold no nearer.
    pub(crate) fn handle_stopped(&mut self, now: Instant) {
        self.working_since = now;
    }

    /// Lets a call run, because its client has shown that it still lacks the answer.
    pub(crate) fn handle_resent(&mut self, session: SessionId, key: &PushKey) {
        self.resent.insert((session, key.clone()));
    }

    pub(crate) fn is_resent(&self, session: SessionId, key: &PushKey) -> bool {
        self.resent.contains(&(session, key.clone()))
    }

    /// Returns when the hold began, once the members that are running have had time to answer.
    pub(crate) fn lasting_since(&self, now: Instant) -> Option<Instant> {
        self.has_lasted(MEETS_WITHIN, now).then_some(self.since)
    }

    /// Returns whether a push must still wait for an earlier one of its client, which an absent member's store may have.
    pub(crate) fn awaits_missing_pushes(&self, now: Instant) -> bool {
        !self.has_lasted(AWAITS_MISSING_FOR, now)
    }

    /// Returns whether the peers have had the time to mark the members that they have seen die.
    pub(crate) fn has_heard_of_deaths(&self, now: Instant) -> bool {
        self.has_lasted(MARKED_WITHIN, now)
    }

    /// Returns whether the hold has kept calls from running for `time`.
    pub(crate) fn is_overdue(&self, time: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.working_since) >= time
    }

    fn has_lasted(&self, time: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= time
    }
}

/// The queues whose next push has been held back. Each has an open push, which limits their number.
#[derive(Debug, Default)]
pub(crate) struct HeldQueues {
    queues: BTreeMap<SessionId, BTreeSet<PushQueue>>,
    /// The last session of the last slice.
    checked_until: Option<SessionId>,
}

impl HeldQueues {
    pub(crate) fn insert(&mut self, session: SessionId, queue: PushQueue) {
        self.queues.entry(session).or_default().insert(queue);
    }

    pub(crate) fn remove(&mut self, session: SessionId) {
        self.queues.remove(&session);
    }

    /// Removes all queues, and returns their sessions.
    pub(crate) fn take_sessions(&mut self) -> Vec<SessionId> {
        std::mem::take(&mut self.queues).into_keys().collect()
    }

    /// Returns the next sessions to check. After the last one, it begins again.
    pub(crate) fn next_slice(&mut self, len: NonZeroUsize) -> Vec<SessionId> {
        let start = self.checked_until.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.queues.range((start, Bound::Unbounded));
        let slice: Vec<_> = rest.map(|(&session, _)| session).take(len.get()).collect();
        self.checked_until = slice.get(len.get() - 1).copied();
        slice
    }

    pub(crate) fn of(&self, session: SessionId) -> impl Iterator<Item = PushQueue> {
        self.queues.get(&session).into_iter().flatten().copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_visit_all_held_sessions_in_turn() {
        let sessions = [1, 2, 3].map(SessionId::from_bits);
        let mut held = HeldQueues::default();
        for session in sessions {
            held.insert(session, PushQueue::Session);
        }
        let slices = [(); 3].map(|()| held.next_slice(NonZeroUsize::new(2).unwrap()));
        assert_eq!(slices, [&sessions[..2], &sessions[2..], &sessions[..2]]);
    }
}
