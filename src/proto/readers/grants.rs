//! [`Grants`]: the permissions of one connection, which end by themselves.
//!
//! ```text
//!            30 to 36 s          39 s
//!   fresh ---------------> due --------> lapsed
//!     ^                     |              |
//!     +------ renewed ------+--------------+
//! ```
//!
//! A *grant* is the "yes" of the sign-in or of a guard. A [`Renewal`] begins once it is *due*, if it is in use, and
//! else with the next thing to deliver. Delivery goes on meanwhile, until the grant has *lapsed*. So a quiet topic
//! costs no run of its guard, and a busy one no delay.
//!
//! A guard that cannot answer keeps only a grant that had not lapsed. Any other may have been revoked long ago.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has a gate"))]

use std::time::{Duration, Instant};

use crate::{
    id::{SessionId, TopicName},
    proto::{AttachmentKey, SmallMap, TopicKey},
};

/// When a guard is asked again at the earliest, and over which time those runs are spread.
const GUARD_DUE: Duration = Duration::from_secs(30);
const GUARD_JITTER: Duration = Duration::from_secs(6);

/// From when a delivery shows that a grant is in use.
const IN_USE_AFTER: Duration = Duration::from_secs(15);

/// When a guard that has failed is asked again. A run that hangs then times out before the grant lapses.
const FAILED_GUARD_DUE: Duration = Duration::from_secs(20);

/// When delivery begins to wait for a guard.
const GUARD_LAPSES: Duration = Duration::from_secs(39);

/// How long a guard's last "yes" stands while that guard cannot answer.
const KEPT_FOR: Duration = Duration::from_mins(10);

/// When the sign-in runs again at the earliest, and over which time those runs are spread. Even one that hangs then
/// times out within 15 minutes.
const SIGN_IN_DUE: Duration = Duration::from_mins(13);
const SIGN_IN_JITTER: Duration = Duration::from_secs(100);

/// The grants of one connection. A scope without a grant needs none.
#[derive(Debug, Default)]
pub(in crate::proto) struct Grants {
    by_scope: SmallMap<Scope, Grant>,
    /// From when the first of them must be checked.
    first_check: Option<Instant>,
}

impl Grants {
    /// Adds a grant, unless its scope has a later one.
    pub(in crate::proto) fn insert(&mut self, grant: Grant) {
        if self.get(grant.scope).is_none_or(|known| known.since <= grant.since) {
            self.by_scope.insert(grant.scope, grant);
            self.first_check = self.by_scope.values().map(Grant::checked_from).min();
        }
    }

    pub(in crate::proto) fn remove(&mut self, scope: Scope) {
        if self.by_scope.remove(&scope).is_some() {
            self.first_check = self.by_scope.values().map(Grant::checked_from).min();
        }
    }

    /// Returns how a topic may be delivered: `scope` and the connection's path must both allow that. If `has_news`,
    /// adds their grants to `due`, unless those are fresh or being renewed.
    pub(in crate::proto) fn check(
        &mut self,
        scope: Scope,
        has_news: bool,
        due: &mut Vec<Grant>,
        now: Instant,
    ) -> Standing {
        let mut worst = Standing::Fresh;
        for scope in [scope, Scope::Path, Scope::RawPath] {
            let Some(grant) = self.by_scope.get_mut(&scope) else { continue };
            worst = worst.max(grant.standing(now));
            if has_news && grant.activity == Activity::Quiet && grant.checked_from() <= now {
                grant.activity = Activity::InUse;
            }
            if has_news && grant.try_begin_renewal(now) {
                due.push(*grant);
            }
        }
        worst
    }

    /// Adds the grants to `due` that are renewed without waiting for news, if their time has come.
    pub(in crate::proto) fn check_eager(&mut self, due: &mut Vec<Grant>, now: Instant) {
        for grant in self.by_scope.values_mut() {
            if grant.awaits_timer() && grant.try_begin_renewal(now) {
                due.push(*grant);
            }
        }
    }

    pub(in crate::proto) fn get(&self, scope: Scope) -> Option<&Grant> {
        self.by_scope.get(&scope)
    }

    /// Returns the scope of who is online, if that has a grant.
    pub(in crate::proto) fn online(&self) -> Option<Scope> {
        self.by_scope.keys().copied().find(|scope| matches!(scope, Scope::Online { .. }))
    }

    /// Returns false if all grants are so young that [`check`](Self::check) would do nothing.
    pub(in crate::proto) fn needs_check(&self, now: Instant) -> bool {
        self.first_check.is_some_and(|from| from <= now)
    }

    /// Returns when the next grant becomes due, or one that is overdue must be renewed.
    pub(in crate::proto) fn next_due(&self, now: Instant) -> Option<Instant> {
        let is_awaited = |grant: &&Grant| now < grant.due() || grant.awaits_timer();
        self.by_scope.values().filter(is_awaited).map(Grant::due).min()
    }
}

/// What a grant allows a connection.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Scope {
    /// To be its user.
    SignIn,
    /// To read at its own path.
    Path,
    /// To read at its own path, and to send messages there that no guard sees.
    RawPath,
    /// To see who is online. `visible` is a hash of whom the guard has named.
    Online { visible: u64 },
    /// To read a topic that the client has chosen.
    Topic(TopicKey),
}

impl Scope {
    /// Returns whether a client can use this right without hearing anything, so that a quiet connection must renew it.
    pub(crate) fn is_eager(self) -> bool {
        matches!(self, Self::SignIn | Self::RawPath)
    }
}

/// How old a grant is.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::proto) enum Standing {
    #[default]
    Fresh,
    Due,
    Lapsed,
}

/// The "yes" of the sign-in or of a guard.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Grant {
    pub(crate) scope: Scope,
    /// When the last run began that said "yes". `None` if a part of the check is still to come, or if it has lapsed.
    confirmed: Option<Instant>,
    /// When the last run began, even if it could not answer.
    since: Instant,
    /// The share of the jitter, in 65,536ths.
    jitter: u16,
    activity: Activity,
}

/// What has happened to a grant since its last run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Activity {
    Quiet,
    InUse,
    Renewing,
}

impl Grant {
    /// Creates the grant of a session, from a run that began at `asked_at`.
    pub(crate) fn new(session: SessionId, scope: Scope, asked_at: Instant) -> Self {
        // The id is random. A large odd step spreads the topics of one session.
        let topic = if let Scope::Topic(topic) = scope { topic.0 as u16 } else { 0 };
        let jitter = (session.to_bits() as u16).wrapping_add(topic.wrapping_mul(40_503));
        Self {
            scope,
            confirmed: Some(asked_at),
            since: asked_at,
            jitter,
            activity: Activity::Quiet,
        }
    }

    /// Returns this grant in a form that has lapsed already, so that the first thing to deliver waits for a renewal.
    pub(crate) fn unconfirmed(self) -> Self {
        Self { confirmed: None, ..self }
    }

    /// Returns this grant after a run that began at `asked_at`, and said "yes".
    pub(crate) fn confirmed(self, asked_at: Instant) -> Self {
        Self { confirmed: Some(asked_at), ..self.restarted(asked_at) }
    }

    /// Returns this grant after a run that began at `asked_at`, and could not answer. `last_yes` is when the last run
    /// began that said "yes" to any client.
    ///
    /// Returns `None` if the grant is too old to stand, or if the guard has worked for others since its last failure.
    /// The error is then about this client.
    pub(crate) fn kept(self, asked_at: Instant, last_yes: Option<Instant>) -> Option<Self> {
        let confirmed = self.confirmed?;
        let works_for_others = confirmed < self.since && last_yes.is_some_and(|at| self.since < at);
        (asked_at < confirmed + KEPT_FOR && !works_for_others).then(|| self.restarted(asked_at))
    }

    /// Returns from when a renewal may begin.
    pub(crate) fn due(&self) -> Instant {
        let (earliest, jitter) = match self.scope {
            Scope::SignIn => (SIGN_IN_DUE, SIGN_IN_JITTER),
            _ if self.confirmed == Some(self.since) => (GUARD_DUE, GUARD_JITTER),
            _ => (FAILED_GUARD_DUE, GUARD_JITTER),
        };
        let due = self.since + earliest + jitter * u32::from(self.jitter) / (1 << 16);
        if self.scope == Scope::SignIn { due } else { due.min(self.lapses()) }
    }

    fn restarted(self, since: Instant) -> Self {
        Self { since, activity: Activity::Quiet, ..self }
    }

    /// Returns whether a renewal begins as soon as the grant is due, without waiting for news.
    fn awaits_timer(&self) -> bool {
        match self.activity {
            Activity::Quiet => self.scope.is_eager(),
            Activity::InUse => true,
            Activity::Renewing => false,
        }
    }

    fn checked_from(&self) -> Instant {
        if self.scope == Scope::SignIn {
            self.due()
        } else {
            self.due().min(self.since + IN_USE_AFTER)
        }
    }

    fn lapses(&self) -> Instant {
        match self.confirmed {
            Some(confirmed) => (self.since + GUARD_LAPSES).min(confirmed + KEPT_FOR),
            None => self.since,
        }
    }

    fn standing(&self, now: Instant) -> Standing {
        if now < self.due() {
            Standing::Fresh
        } else if now < self.lapses() {
            Standing::Due
        } else {
            Standing::Lapsed
        }
    }

    /// Returns true if the grant is due, and no renewal has begun yet.
    fn try_begin_renewal(&mut self, now: Instant) -> bool {
        if now < self.due() || self.activity == Activity::Renewing {
            return false;
        }
        if self.lapses() <= now {
            self.confirmed = None;
        }
        self.activity = Activity::Renewing;
        true
    }
}

/// The core's request to ask the sign-in or the guards again.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    pub(crate) key: AttachmentKey,
    pub(crate) session: SessionId,
    /// The chosen topic, or else the connection's path.
    pub(crate) topic: TopicName,
    pub(crate) grant: Grant,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const ROOM: Scope = Scope::Topic(TopicKey(3));

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn granted(scope: Scope) -> (Grants, Instant) {
        let (mut grants, start) = (Grants::default(), Instant::now());
        grants.insert(Grant::new(SessionId::from_bits(0xabcd), scope, start));
        (grants, start)
    }

    #[test]
    fn only_news_begin_a_renewal_and_only_once() {
        let (mut grants, start) = granted(ROOM);
        let mut due = Vec::new();
        assert_eq!(grants.check(ROOM, true, &mut due, start + 14 * SECOND), Standing::Fresh);
        assert_eq!(grants.check(ROOM, false, &mut due, start + 37 * SECOND), Standing::Due);
        grants.check_eager(&mut due, start + 37 * SECOND);
        assert_eq!(due, []);
        assert_eq!(grants.check(ROOM, true, &mut due, start + 38 * SECOND), Standing::Due);
        assert_eq!(grants.check(ROOM, true, &mut due, start + 39 * SECOND), Standing::Lapsed);
        assert_eq!(due.len(), 1);
    }

    #[test]
    fn a_grant_in_use_is_renewed_without_further_news() {
        let (mut grants, start) = granted(ROOM);
        let mut due = Vec::new();
        grants.check(ROOM, true, &mut due, start + 20 * SECOND);
        assert!(grants.next_due(start + 36 * SECOND).is_some(), "a late timer must still run");
        grants.check_eager(&mut due, start + 36 * SECOND);
        assert!(due[0].kept(start + 36 * SECOND, None).is_some());
    }

    #[test]
    fn a_failure_keeps_no_grant_that_had_lapsed_or_whose_guard_works_for_others() {
        let (mut grants, start) = granted(ROOM);
        let first = *grants.get(ROOM).unwrap();
        let failed = first.kept(start + 30 * SECOND, Some(start + 29 * SECOND)).unwrap();
        assert!(failed.kept(start + 50 * SECOND, Some(start + 29 * SECOND)).is_some());
        assert_eq!(failed.kept(start + 50 * SECOND, Some(start + 31 * SECOND)), None);

        let mut due = Vec::new();
        grants.check(ROOM, true, &mut due, start + 40 * SECOND);
        assert_eq!(due[0].kept(start + 40 * SECOND, None), None);
    }

    #[test]
    fn the_path_covers_all_topics() {
        let (mut grants, start) = granted(Scope::Path);
        let mut due = Vec::new();
        assert_eq!(grants.check(ROOM, true, &mut due, start + 40 * SECOND), Standing::Lapsed);
        assert_eq!(due[0].scope, Scope::Path);
    }

    #[test]
    fn a_failing_guard_keeps_its_answer_for_ten_minutes() {
        let (grants, start) = granted(ROOM);
        let grant = grants.get(ROOM).unwrap().kept(start + 590 * SECOND, None).unwrap();
        assert_eq!(grant.standing(start + 599 * SECOND), Standing::Fresh);
        assert_eq!(grant.standing(start + 600 * SECOND), Standing::Lapsed);
        assert_eq!(grant.kept(start + 600 * SECOND, None), None);
    }

    #[test]
    fn an_unconfirmed_grant_allows_nothing_even_if_its_guard_fails() {
        let (grants, start) = granted(ROOM);
        let grant = grants.get(ROOM).unwrap().unconfirmed();
        assert_eq!((grant.standing(start), grant.kept(start, None)), (Standing::Lapsed, None));
    }

    #[test]
    fn a_quiet_connection_renews_its_sign_in_in_time() {
        let (mut grants, start) = granted(Scope::SignIn);
        let at = grants.next_due(start + 3_600 * SECOND).unwrap();
        assert!((13 * 60..=14 * 60 + 40).contains(&(at - start).as_secs()));
        let mut due = Vec::new();
        grants.check_eager(&mut due, at);
        assert_eq!((due.len(), grants.next_due(at)), (1, None));
    }

    #[test]
    fn an_earlier_answer_does_not_replace_a_later_one() {
        let (mut grants, start) = granted(ROOM);
        let first = *grants.get(ROOM).unwrap();
        grants.insert(first.confirmed(start + 30 * SECOND));
        grants.insert(first);
        assert!(grants.next_due(start).unwrap() >= start + 60 * SECOND);
    }
}
