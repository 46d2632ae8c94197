//! The record of refused and slowed clients, for metrics, the console, explanations and the log.
//!
//! The *subject* of a refusal is the client: its route, topic, user and session. The `Action` is what the node did: it
//! refused or slowed the client, or dropped an acknowledged push. Such a push is *lost* if its client is gone and
//! cannot be told. The `Cause` is the category, such as a guard or a rate limit.

use std::{
    collections::VecDeque,
    sync::{Arc, LazyLock},
    time::{Duration, UNIX_EPOCH},
};

use parking_lot::Mutex;

use super::{Cause, Denial};
use crate::{
    base::{
        CauseLimiter, CauseThrottle, clock,
        logging::{info, warn},
    },
    hub::failed_calls::make_room,
    id::{NodeId, Principal, SessionId, TopicName},
    proto::SmallMap,
    report::{RefusalCount, RefusalReport},
};

/// How many of the latest refusals are remembered.
const MAX_RECENT: usize = 256;

/// How many of those may be of one user.
const MAX_OF_USER: usize = 32;

/// How many may name no user. Such clients can choose any number of topics and sessions.
const MAX_WITHOUT_USER: usize = MAX_RECENT / 2;

/// How many of the latest are searched for an equal one. Repetitions take one place.
const MAX_MERGED: usize = 16;

/// The most bytes of a reason that are remembered.
const MAX_REASON_BYTES: usize = 256;

/// The shortest time between two log lines with the same route and cause.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The name of the route in statistics, if a refusal concerns none or it is not known.
const NO_ROUTE: &str = "none";

/// Who was refused or slowed, and where, as far as that is known.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct RefusedClient {
    /// The template of the route.
    pub(crate) route: Option<Arc<str>>,
    pub(crate) topic: Option<TopicName>,
    pub(crate) principal: Option<Principal>,
    pub(crate) session: Option<SessionId>,
}

/// The record of refused and slowed clients.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<Record>);

#[derive(Debug, Default)]
struct Record {
    /// Bounded, because the application has a fixed number of routes.
    counts: SmallMap<(Option<Arc<str>>, Action, Cause), CauseThrottle>,
    /// The latest last.
    recent: VecDeque<RecentRefusal>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Action {
    Refused,
    Slowed,
    /// An acknowledged push was not handled, and its client is notified.
    Dropped,
    /// The same, for a client that is gone.
    Lost,
}

#[derive(Debug)]
struct RecentRefusal {
    subject: RefusedClient,
    action: Action,
    cause: Cause,
    reason: String,
    times: u64,
    last_ms: u64,
}

impl Refusals {
    /// Records a refusal, and returns it.
    pub(crate) fn refuse(&self, subject: &RefusedClient, denial: Denial) -> Denial {
        let principal = subject.principal.as_ref().or_else(|| denial.user()).cloned();
        let subject = RefusedClient { principal, ..subject.clone() };
        self.record(&subject, Action::Refused, denial.cause(), denial.explanation());
        denial
    }

    /// Records that a rate limit delays a message.
    pub(crate) fn slow(&self, subject: &RefusedClient, cause: Cause) {
        self.record(subject, Action::Slowed, cause, cause.rate_limit_text());
    }

    /// Records that an acknowledged push will not reach its handler. `is_client_notified` is false if its client is
    /// gone.
    pub(crate) fn record_dropped_push(
        &self,
        subject: &RefusedClient,
        denial: &Denial,
        is_client_notified: bool,
    ) {
        let action = if is_client_notified { Action::Dropped } else { Action::Lost };
        self.record(subject, action, denial.cause(), denial.explanation());
    }

    /// Returns the counts by route and cause.
    pub(crate) fn counts(&self) -> Vec<RefusalCount> {
        let record = self.0.lock();
        let counts = record.counts.iter().map(|((route, action, cause), count)| RefusalCount {
            route: route.as_deref().unwrap_or(NO_ROUTE).to_owned(),
            action: action.name().to_owned(),
            cause: cause.name().to_owned(),
            total: count.total(),
        });
        counts.collect()
    }

    /// Returns the remembered refusals of the wanted subjects, the latest first.
    pub(crate) fn recent(
        &self,
        node: NodeId,
        at_most: usize,
        is_wanted: impl Fn(&RefusedClient) -> bool,
    ) -> Vec<RefusalReport> {
        let record = self.0.lock();
        let wanted = record.recent.iter().rev().filter(|recent| is_wanted(&recent.subject));
        let reports = wanted.take(at_most).map(|recent| RefusalReport {
            at_ms: recent.last_ms,
            node: node.to_string(),
            action: recent.action.name().to_owned(),
            cause: recent.cause.name().to_owned(),
            reason: recent.reason.clone(),
            times: recent.times,
            topic: recent.subject.topic.as_ref().map(TopicName::to_string),
            principal: recent.subject.principal.as_ref().map(Principal::to_string),
            session: recent.subject.session.as_ref().map(SessionId::to_string),
        });
        reports.collect()
    }

    /// Counts a refusal, adds it to the recent ones, and logs it unless the log is throttled.
    fn record(&self, subject: &RefusedClient, action: Action, cause: Cause, reason: &str) {
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
        let mut record = self.0.lock();
        record.remember(subject, action, cause, reason);
        let count = record.counts.get_or_insert_default((subject.route.clone(), action, cause));
        let dropped_in = subject.topic.as_ref().filter(|_| action >= Action::Dropped);
        let fault = (cause == Cause::GuardFailed).then_some(reason);
        let due = count.count(
            (dropped_in, fault),
            subject.principal.as_ref().map(Principal::as_str),
            LOG_EVERY,
            clock::now(),
        );
        let Some(times) = due else { return };
        drop(record);
        let route = subject.route.as_deref().unwrap_or(NO_ROUTE);
        let topic = subject.topic.as_ref().map(TopicName::as_str);
        let principal = subject.principal.as_ref().map(Principal::as_str);
        let what = action.name();
        match (cause.name(), cause.advice()) {
            (cause, _) if action == Action::Lost => warn!(
                route,
                cause,
                topic,
                principal,
                reason,
                times,
                "acknowledged push dropped, and its client is gone: a page that must know uses `call` or `ask`"
            ),
            (cause @ "handler", _) if action == Action::Dropped => {
                warn!(route, cause, topic, principal, reason, times, "acknowledged push dropped");
            }
            (cause, _) if action == Action::Dropped => {
                info!(route, cause, topic, principal, reason, times, "acknowledged push dropped");
            }
            (cause, Some(advice)) => {
                warn!(route, cause, topic, principal, reason, times, "client {what}: {advice}");
            }
            (cause, None) => info!(route, cause, topic, principal, reason, times, "client {what}"),
        }
    }
}

/// Logs why a sign-in has failed. Repetitions are throttled.
pub(crate) fn warn_of_failed_sign_in(cause: &str) {
    static WARNINGS: LazyLock<CauseLimiter> = LazyLock::new(CauseLimiter::default);
    if let Some(times) = WARNINGS.count(cause, None, clock::now()) {
        warn!(
            cause,
            times, "sign-in failed, client tries again: to turn a client away, return `refuse`"
        );
    }
}

impl Record {
    /// Appends a refusal to the recent ones, and merges it with an equal one among the latest.
    fn remember(&mut self, subject: &RefusedClient, action: Action, cause: Cause, reason: &str) {
        let is_same = |recent: &RecentRefusal| {
            recent.action == action
                && recent.cause == cause
                && recent.subject == *subject
                && recent.reason == reason
        };
        let from_end = self.recent.iter().rev().take(MAX_MERGED).position(is_same);
        let earlier = from_end.and_then(|at| self.recent.remove(self.recent.len() - 1 - at));
        let share = if subject.principal.is_some() { MAX_OF_USER } else { MAX_WITHOUT_USER };
        make_room(&mut self.recent, share, |recent| recent.subject.principal == subject.principal);
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        let since_epoch = clock::calendar().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.recent.push_back(RecentRefusal {
            subject: subject.clone(),
            action,
            cause,
            reason: reason.to_owned(),
            times: earlier.map_or(0, |earlier| earlier.times) + 1,
            last_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
        });
    }
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Slowed => "slowed",
            Self::Dropped => "dropped",
            Self::Lost => "lost",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_rate_names_the_setting_of_a_channel() {
        for cause in [Cause::MessageRate, Cause::ByteRate, Cause::TopicRate] {
            assert!(cause.advice().unwrap().contains("`Channel::rate`"));
        }
    }

    #[test]
    fn the_first_refusal_is_logged_and_then_one_line_in_ten_seconds() {
        let start = clock::now();
        let mut count = CauseThrottle::default();
        let logged = [0, 1, 9, 10, 11]
            .map(|seconds| count.count((), None, LOG_EVERY, start + Duration::from_secs(seconds)));
        assert_eq!(logged, [Some(1), None, None, Some(3), None]);
    }

    #[test]
    fn a_dropped_push_is_logged_at_once_if_its_topic_is_another() {
        let mut count = CauseThrottle::default();
        let mut add = |topic: usize| count.count(topic, None, LOG_EVERY, clock::now());
        assert_eq!([0, 0, 1].map(&mut add), [Some(1), None, Some(1)]);
        assert_eq!((2..100).filter_map(add).count(), 14);
    }

    #[test]
    fn each_topic_and_reason_keeps_its_own_count() {
        let refusals = Refusals::default();
        for (topic, reason) in [("/a", "no"), ("/b", "no"), ("/b", "unknown"), ("/a", "no")] {
            let subject =
                RefusedClient { topic: TopicName::parse(topic).ok(), ..RefusedClient::default() };
            refusals.refuse(&subject, Denial::new(Cause::Guard, reason));
        }
        let recent = refusals.recent(NodeId::from_bits(1), usize::MAX, |_| true);
        let seen: Vec<_> = recent.iter().map(|report| (&*report.reason, report.times)).collect();
        assert_eq!(seen, [("no", 2), ("unknown", 1), ("no", 1)]);
    }

    #[test]
    fn guests_with_many_topics_do_not_push_out_the_refusal_of_a_user() {
        let refusals = Refusals::default();
        let ana = RefusedClient { principal: Principal::new("ana").ok(), ..Default::default() };
        refusals.refuse(&ana, Denial::new(Cause::Guard, "members only"));
        for number in 0..2 * MAX_RECENT {
            let topic = TopicName::parse(&format!("/{number}")).ok();
            let guest = RefusedClient { topic, ..RefusedClient::default() };
            refusals.refuse(&guest, Denial::new(Cause::Guard, "members only"));
        }
        assert_eq!(refusals.recent(NodeId::from_bits(1), 9, |subject| *subject == ana).len(), 1);
    }

    #[test]
    fn a_flood_of_one_client_does_not_push_out_the_refusal_of_another() {
        let refusals = Refusals::default();
        let of = |name| RefusedClient {
            principal: Principal::new(name).ok(),
            ..RefusedClient::default()
        };
        refusals.refuse(&of("ana"), Denial::new(Cause::Guard, "members only"));
        for _ in 0..2 * MAX_RECENT {
            refusals.slow(&of("mallory"), Cause::MessageRate);
        }
        let recent = refusals.recent(NodeId::from_bits(1), usize::MAX, |_| true);
        let seen: Vec<_> = recent.iter().map(|report| (&*report.action, report.times)).collect();
        assert_eq!(seen, [("slowed", 512), ("refused", 1)]);
    }
}
