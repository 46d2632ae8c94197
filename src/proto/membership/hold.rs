//! [`Hold`]: the time in which a node holds back what a store has left open.
//!
//! A store may be older than the cluster. Its open calls may be answered, and its timers may have fired. So while
//! members are [unaccounted for](super::records), a node begins no job or timer, and no call that a node accepted which
//! it has never seen. The rule follows from replicated records, so it also binds a newcomer that has copied such a store.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use crate::id::{PushKey, SessionId};

/// How long a node may need to meet all members that are running.
const MEETS_WITHIN: Duration = Duration::from_secs(3);

/// The wait of a node for members that are unaccounted for.
#[derive(Debug)]
pub(crate) struct Hold {
    since: Instant,
    /// The held calls that their clients have sent again. They are open pushes, which limits their number.
    resent: BTreeSet<(SessionId, PushKey)>,
}

impl Hold {
    pub(crate) fn new(now: Instant) -> Self {
        Self { since: now, resent: BTreeSet::new() }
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

    pub(crate) fn has_lasted(&self, time: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= time
    }
}

/// Returns the key that is recorded as handled if a held call is given up. So the session's inbox carries that decision
/// to its owner, which reports the drop.
pub(crate) fn giving_up_of(call: &PushKey) -> PushKey {
    PushKey::Named(format!("stale:{call}").into())
}
