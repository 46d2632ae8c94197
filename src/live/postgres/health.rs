//! [`Health`]: whether the database answers, and what work waits for.
//!
//! It follows from progress. The database is there while it answers, and a trouble lasts while somebody still meets it.

use std::{
    collections::BTreeMap,
    pin::pin,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::timeout;

use super::sql::is_timeout;
use crate::base::clock;

/// After how long without an answer the node lacks the database. The line asks twice a second.
const LACKS_AFTER: Duration = Duration::from_secs(2);

pub(super) const READ_ONLY: &str = "its connections can only read";

/// From which round trip a call holds its topic for seconds, and so delays the users of all nodes.
const DISTANT_FROM: Duration = Duration::from_millis(300);

/// From which round trip the way to the database explains why work piles up.
const NOTABLE_FROM: Duration = Duration::from_millis(100);

/// For how long all checks must be slow before a node is no longer near. A busy machine delays single ones.
const NEAR_FOR: Duration = Duration::from_secs(2);

/// For how long work must keep meeting long waits, to count as piling up.
const PILES_UP_AFTER: Duration = Duration::from_secs(2);

/// For how long a pile counts. A node that has given its clients away has none, but would get one again with them.
const PILE_COUNTS_FOR: Duration = Duration::from_secs(60);

/// For how long a trouble may last without a warning. A restart of the database takes less.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// A shorter wait is no trouble.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// When a trouble that nobody has met again is over. That is longer than the pause between two tries.
const OVER_AFTER: Duration = Duration::from_secs(4);

/// What makes work wait. Each can cause those below it, so a warning names the first one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Trouble {
    Pooler,
    Unreachable,
    Distant,
    Replica,
    Lock,
    Slow,
    Topic,
    Connecting,
    Pool,
    Queries,
}

impl Trouble {
    pub(super) const ALL: [Self; 10] = [
        Self::Pooler,
        Self::Unreachable,
        Self::Distant,
        Self::Replica,
        Self::Lock,
        Self::Slow,
        Self::Topic,
        Self::Connecting,
        Self::Pool,
        Self::Queries,
    ];

    /// Returns what is wrong, and what to do.
    pub(super) fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Pooler => (
                "connecting works, but statements get no turn",
                "a pooler such as PgBouncer may be full. It needs the sum of all pools, and one more for each node",
            ),
            Self::Unreachable => {
                ("this node cannot use the database", "check the server, and the way to it")
            }
            Self::Distant => (
                "the way to the database is slow",
                "check this node's network, and the load of both machines",
            ),
            Self::Replica => (
                "commits wait for a synchronous replica",
                "start it, or change `synchronous_standby_names`",
            ),
            Self::Lock => ("statements wait for locks", "`pg_blocking_pids` shows who holds them"),
            Self::Slow => {
                ("statements take seconds", "look at the server's load, and at `pg_stat_activity`")
            }
            Self::Topic => {
                ("calls wait for a topic", "a long transaction holds it, or it gets too many calls")
            }
            Self::Connecting => (
                "no connection comes from the pool",
                "connecting is slow, or your own queries use all connections",
            ),
            Self::Pool => (
                "all connections are busy",
                "look at the server's load and at slow handlers, or enlarge the pool",
            ),
            Self::Queries => (
                "queries wait for their turn",
                "they are slow or many: look at them in the console, or enlarge the pool",
            ),
        }
    }
}

pub(super) struct Health(Mutex<State>);

struct State {
    answered_at: Instant,
    /// The line's last error since then.
    error: Option<String>,
    login: Login,
    /// How long the line's last check has taken.
    round_trip: Duration,
    /// Whether the line has timed out since then. Other connections may still get their slow answers.
    has_timed_out: bool,
    /// When a check was last quick, while the node is near.
    near_at: Option<Instant>,
    /// When work last piled up while the round trip was notable.
    piled_up_at: Option<Instant>,
    /// Whether the line's last check could only read. The answers to reads say nothing about that.
    is_read_only: bool,
    troubles: BTreeMap<Trouble, Spell>,
}

/// What has become of the line's attempts to connect since the last answer. A full pooler still lets it log in.
#[derive(Clone, Copy)]
enum Login {
    Unknown,
    Works { since: Instant },
    Fails,
}

/// A time in which a trouble was met again and again.
struct Spell {
    first: Instant,
    last: Instant,
    detail: Option<String>,
}

impl Health {
    pub(super) fn new(now: Instant) -> Self {
        Self(Mutex::new(State {
            answered_at: now,
            error: None,
            login: Login::Unknown,
            round_trip: Duration::ZERO,
            has_timed_out: false,
            near_at: None,
            piled_up_at: None,
            is_read_only: false,
            troubles: BTreeMap::new(),
        }))
    }

    pub(super) fn handle_answer(&self, now: Instant) {
        let mut state = self.0.lock();
        state.answered_at = now;
        state.error = None;
        state.login = Login::Unknown;
    }

    pub(super) fn handle_check(&self, began: Instant, now: Instant) {
        self.handle_answer(now);
        let mut state = self.0.lock();
        state.round_trip = now.saturating_duration_since(began);
        state.has_timed_out = false;
        // The gap keeps a node near the limit from telling its peers something new with each check.
        let limit = if state.near_at.is_some() { NOTABLE_FROM } else { NOTABLE_FROM / 2 };
        if state.round_trip < limit {
            state.near_at = Some(now);
        }
        state.near_at.take_if(|at| now >= *at + NEAR_FOR);
    }

    pub(super) fn set_read_only(&self, is_read_only: bool) {
        self.0.lock().is_read_only = is_read_only;
    }

    pub(super) fn handle_error(&self, error: &sqlx::Error) {
        let mut state = self.0.lock();
        state.error = Some(error.to_string());
        state.has_timed_out |= is_timeout(error);
    }

    pub(super) fn handle_login(&self, now: Instant) {
        let mut state = self.0.lock();
        if !matches!(state.login, Login::Works { .. }) {
            state.login = Login::Works { since: now };
        }
    }

    pub(super) fn handle_failed_login(&self, error: &sqlx::Error) {
        self.handle_error(error);
        self.0.lock().login = Login::Fails;
    }

    pub(super) fn handle_trouble(&self, trouble: Trouble, detail: Option<&str>, now: Instant) {
        let mut state = self.0.lock();
        let earlier = state.troubles.get(&trouble).filter(|spell| !spell.is_over(now));
        let first = earlier.map_or(now, |spell| spell.first);
        state.troubles.insert(trouble, Spell { first, last: now, detail: detail.map(Into::into) });
        if matches!(trouble, Trouble::Topic | Trouble::Pool | Trouble::Queries)
            && now >= first + PILES_UP_AFTER
            && state.round_trip >= NOTABLE_FROM
        {
            state.piled_up_at = Some(now);
        }
    }

    /// Counts a wait that began at `since` as `trouble`, once it is long.
    pub(super) fn handle_wait(&self, trouble: Trouble, detail: &str, since: Instant, now: Instant) {
        if now >= since + LONG_WAIT {
            self.handle_trouble(trouble, Some(detail), now);
        }
    }

    /// Awaits `work`, and counts each second of that wait as `trouble`.
    pub(super) async fn wait<T>(
        &self,
        trouble: Trouble,
        detail: Option<&str>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            match timeout(LONG_WAIT, work.as_mut()).await {
                Ok(output) => return output,
                Err(_) => self.handle_trouble(trouble, detail, clock::now()),
            }
        }
    }

    pub(super) fn silent_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.0.lock().answered_at)
    }

    /// Returns why this node lacks the database, if it does.
    pub(super) fn why_lacking(&self, now: Instant) -> Option<String> {
        if self.0.lock().is_read_only {
            return Some(READ_ONLY.to_owned());
        }
        if self.silent_for(now) < LACKS_AFTER {
            return None;
        }
        Some(self.0.lock().error.clone().unwrap_or_else(|| "it does not answer".to_owned()))
    }

    /// Returns whether the line can log in, and then waits in vain for an answer.
    pub(super) fn is_queued(&self, now: Instant) -> bool {
        matches!(self.0.lock().login, Login::Works { since } if now >= since + LONG_WAIT)
    }

    pub(super) fn cannot_log_in(&self) -> bool {
        matches!(self.0.lock().login, Login::Fails)
    }

    pub(super) fn is_near(&self) -> bool {
        self.0.lock().near_at.is_some()
    }

    pub(super) fn why_distant(&self) -> Option<String> {
        self.describe_round_trip_from(DISTANT_FROM)
    }

    /// Returns how slow the way to the database is, if that makes the node distant, or explains why work piles up.
    pub(super) fn why_slowed(&self, now: Instant) -> Option<String> {
        let has_pile = self.0.lock().piled_up_at.is_some_and(|at| now < at + PILE_COUNTS_FOR);
        self.describe_round_trip_from(if has_pile { NOTABLE_FROM } else { DISTANT_FROM })
    }

    pub(super) fn has(&self, trouble: Trouble, now: Instant) -> bool {
        self.0.lock().troubles.get(&trouble).is_some_and(|spell| !spell.is_over(now))
    }

    /// Returns the first of the current troubles with its advice, once any of them has lasted.
    pub(super) fn warning(&self, now: Instant) -> Option<(Trouble, String)> {
        let has_lasted =
            |spell: &Spell| !spell.is_over(now) && spell.last >= spell.first + WARN_AFTER;
        let is_due = self.0.lock().troubles.values().any(has_lasted);
        self.first_trouble(now).filter(|_| is_due)
    }

    /// Returns the first of the current troubles with its advice.
    pub(super) fn first_trouble(&self, now: Instant) -> Option<(Trouble, String)> {
        let state = self.0.lock();
        let (&trouble, spell) = state.troubles.iter().find(|(_, spell)| !spell.is_over(now))?;
        let (_, advice) = trouble.texts();
        Some(match &spell.detail {
            Some(detail) => (trouble, format!("{detail}; {advice}")),
            None => (trouble, advice.to_owned()),
        })
    }

    fn describe_round_trip_from(&self, least: Duration) -> Option<String> {
        let State { round_trip, has_timed_out, .. } = *self.0.lock();
        if has_timed_out {
            return Some("a check has timed out".to_owned());
        }
        (round_trip >= least).then(|| format!("a round trip takes {round_trip:.1?}"))
    }
}

impl Spell {
    fn is_over(&self, now: Instant) -> bool {
        now >= self.last + OVER_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_short_waits_are_no_trouble() {
        let start = clock::now();
        let health = Health::new(start);
        for since in (0..20).map(|seconds| start + Duration::from_secs(seconds)) {
            health.handle_wait(Trouble::Topic, "/a", since, since + LONG_WAIT / 2);
            assert_eq!(health.warning(since), None);
        }
    }

    #[test]
    fn one_slow_check_leaves_a_node_near() {
        let start = clock::now();
        let health = Health::new(start);
        let checks =
            [(0, 70), (500, 1), (1000, 250), (1500, 1), (2000, 200), (3500, 200), (4000, 70)];
        let near = checks.map(|(at_millis, millis)| {
            let began = start + Duration::from_millis(at_millis);
            health.handle_check(began, began + Duration::from_millis(millis));
            health.is_near()
        });
        assert_eq!(near, [false, true, true, true, true, false, false]);
    }

    #[test]
    fn a_line_that_times_out_is_distant_although_other_connections_get_answers() {
        let start = clock::now();
        let health = Health::new(start);
        health.handle_error(&super::super::sql::timed_out("it does not answer"));
        health.handle_answer(start);
        assert!(health.why_distant().is_some());
        health.handle_check(start, start);
        assert_eq!(health.why_distant(), None);
    }

    #[test]
    fn a_warning_names_the_cause_of_a_lasting_trouble_until_nobody_meets_it() {
        let start = clock::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let health = Health::new(start);
        let warned = |seconds| health.warning(at(seconds)).map(|(trouble, _)| trouble);
        for seconds in [0, 10, 12, 14] {
            health.handle_trouble(Trouble::Pool, None, at(seconds));
            assert_eq!(warned(seconds), None);
        }
        health.handle_trouble(Trouble::Pool, None, at(15));
        assert_eq!(warned(15), Some(Trouble::Pool));
        health.handle_trouble(Trouble::Replica, None, at(16));
        assert_eq!([warned(16), warned(19)], [Some(Trouble::Replica), None]);
    }
}
