//! Tracks sessions for operators, and reports each change of their state as a step.
//!
//! The tracker polls, because a node emits no events for joins, positions and waiting pushes.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::MissedTickBehavior};

use super::streams::{publish, report};
use crate::{
    api::topic::Topic,
    id::SessionId,
    node::Node,
    report::{EventReport, SessionDetails},
};

/// Maximum number of tracked sessions.
const MAX_TRACKED: usize = 64;

/// How often to check sessions, and how many each time: at most 16 checks a second.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const CHECKED_AT_ONCE: usize = 4;

/// The tracked sessions of a node. Each session's steps are reported as events. A session is checked four
/// times a second, or less often if there are more than four.
#[derive(Default)]
pub(super) struct Tracker {
    tracked: Mutex<Tracked>,
    session_added: Notify,
}

#[derive(Default)]
struct Tracked {
    /// Each session as it was at its last check.
    sessions: BTreeMap<SessionId, Option<SessionDetails>>,
    /// The session that was checked last.
    last: Option<SessionId>,
}

impl Tracker {
    /// Starts to track a session. Returns whether there was room for it.
    pub(super) fn try_add(&self, session: SessionId) -> bool {
        let sessions = &mut self.tracked.lock().sessions;
        if sessions.len() >= MAX_TRACKED && !sessions.contains_key(&session) {
            return false;
        }
        sessions.entry(session).or_default();
        self.session_added.notify_one();
        true
    }

    /// Stops tracking a session.
    pub(super) fn remove(&self, session: SessionId) {
        self.tracked.lock().sessions.remove(&session);
    }

    /// Stops tracking all sessions.
    pub(super) fn clear(&self) {
        self.tracked.lock().sessions.clear();
    }

    /// Returns the tracked sessions.
    pub(super) fn sessions(&self) -> Vec<SessionId> {
        self.tracked.lock().sessions.keys().copied().collect()
    }

    /// Returns whether a session is tracked.
    pub(super) fn is_tracked(&self, session: SessionId) -> bool {
        self.tracked.lock().sessions.contains_key(&session)
    }

    /// Checks the sessions that operators track, periodically, and publishes each change in them to `topic`. Never
    /// returns.
    pub(super) async fn run(&self, node: &Node, topic: &Topic) {
        let mut ticks = tokio::time::interval(CHECK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while self.tracked.lock().sessions.is_empty() {
                self.session_added.notified().await;
            }
            ticks.tick().await;
            for event in self.check_next_batch(node).await {
                publish(topic, &event);
            }
        }
    }

    /// Checks the next few sessions, and returns an event for each change since their last check. Stops tracking
    /// sessions that have ended.
    async fn check_next_batch(&self, node: &Node) -> Vec<EventReport> {
        let checks = self.next_batch().into_iter().map(async |(session, before)| {
            let now = current_state(node, session, before.as_ref()).await;
            (session, before, now)
        });
        let mut events = Vec::new();
        for (session, before, now) in join_all(checks).await {
            let sessions = &mut self.tracked.lock().sessions;
            let Some(last) = sessions.get_mut(&session) else { continue };
            for detail in steps(before.as_ref(), now.as_ref()) {
                events.push(report("session.step", node.id(), session, detail));
            }
            match now {
                Some(now) => *last = Some(now),
                None => {
                    sessions.remove(&session);
                }
            }
        }
        events
    }

    /// Returns the next sessions to check, round-robin, each with its details from the last check.
    fn next_batch(&self) -> Vec<(SessionId, Option<SessionDetails>)> {
        let mut tracked = self.tracked.lock();
        let Tracked { sessions, last } = &mut *tracked;
        let after_cursor = sessions.range((last.map_or(Unbounded, Excluded), Unbounded));
        let next = after_cursor.chain(sessions.iter()).take(CHECKED_AT_ONCE.min(sessions.len()));
        let next: Vec<_> = next.map(|(&session, before)| (session, before.clone())).collect();
        *last = next.last().map(|&(session, _)| session).or(*last);
        next
    }
}

/// Returns the current state of a session. Asks the session's node about the connection only if the client
/// has connected since the last check.
async fn current_state(
    node: &Node,
    session: SessionId,
    before: Option<&SessionDetails>,
) -> Option<SessionDetails> {
    let (_owner, now) = node.find_session(session).await?;
    let now = with_known_connection(now, before);
    if now.session.detached.is_some() || now.session.connection.is_some() {
        Some(now)
    } else {
        node.session_details(session).await
    }
}

/// Copies the connection details from the last check, if the session still has the same node and epoch. The epoch
/// changes with each new connection.
fn with_known_connection(
    mut now: SessionDetails,
    before: Option<&SessionDetails>,
) -> SessionDetails {
    let is_same = |before: &&SessionDetails| {
        (before.epoch, &before.session.node) == (now.epoch, &now.session.node)
    };
    if let Some(before) = before.filter(is_same)
        && now.session.detached.is_none()
    {
        now.session.connection = before.session.connection.clone();
    }
    now
}

/// Describes what has changed in a session between two checks, one text for each change. `before` is `None` at the
/// first check, which describes where the session is attached. `now` is `None` if the session has ended.
fn steps(before: Option<&SessionDetails>, now: Option<&SessionDetails>) -> Vec<String> {
    let Some(now) = now else {
        return vec!["is over".to_owned()];
    };
    let Some(before) = before else {
        return vec![describe_attachment(now)];
    };
    let mut steps = Vec::new();
    let attachment = |details: &SessionDetails| {
        (details.epoch, details.session.detached.clone(), details.session.connection.clone())
    };
    if attachment(now) != attachment(before) {
        steps.push(describe_attachment(now));
    }
    let topics = |details: &SessionDetails| -> BTreeMap<String, (String, usize)> {
        let memberships = details.memberships.iter().filter(|membership| !membership.left);
        memberships
            .map(|membership| {
                (membership.topic.clone(), (membership.position.clone(), membership.pending))
            })
            .collect()
    };
    let topics_before = topics(before);
    let topics_now = topics(now);
    steps.extend(
        topics_now
            .keys()
            .filter(|topic| !topics_before.contains_key(*topic))
            .map(|topic| format!("joined {topic}")),
    );
    steps.extend(
        topics_before
            .keys()
            .filter(|topic| !topics_now.contains_key(*topic))
            .map(|topic| format!("left {topic}")),
    );
    for (topic, (position, pending)) in &topics_now {
        let Some((position_before, pending_before)) = topics_before.get(topic) else { continue };
        if position != position_before || pending != pending_before {
            steps.push(format!("is at {position} of {topic}, {pending} behind"));
        }
    }
    if now.open_pushes != before.open_pushes {
        steps.push(format!("has {} messages waiting for its handler", now.open_pushes));
    }
    steps
}

/// Describes where a session is attached, or why it is not.
fn describe_attachment(details: &SessionDetails) -> String {
    let session = &details.session;
    match (&session.detached, &session.connection) {
        (Some(why), _) => format!("detached from {}: {why}", session.node),
        (None, Some(connection)) => {
            format!("attached to {} by {}", session.node, connection.transport)
        }
        (None, None) => format!("attached to {}", session.node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::ConnectionReport;

    fn attached(epoch: u64, transport: Option<&str>) -> SessionDetails {
        let mut details = SessionDetails { epoch, ..SessionDetails::default() };
        details.session.node = "a".to_owned();
        details.session.connection = transport.map(|transport| ConnectionReport {
            transport: transport.to_owned(),
            ..ConnectionReport::default()
        });
        details
    }

    #[test]
    fn connection_details_are_reused_until_the_session_has_a_new_epoch() {
        let before = attached(1, Some("websocket"));
        let seen = |now| with_known_connection(now, Some(&before));
        assert_eq!(seen(attached(1, None)), before);
        assert!(steps(Some(&before), Some(&seen(attached(1, None)))).is_empty());
        let back = seen(attached(2, None));
        assert_eq!(steps(Some(&before), Some(&back)), ["attached to a"]);
        let mut gone = attached(1, None);
        gone.session.detached = Some("Lost".to_owned());
        assert_eq!(steps(Some(&before), Some(&seen(gone))), ["detached from a: Lost"]);
    }

    #[test]
    fn tracked_sessions_are_checked_round_robin_four_at_a_time() {
        let tracker = Tracker::default();
        let next_batch =
            || tracker.next_batch().into_iter().map(|(id, _)| id.to_bits()).collect::<Vec<_>>();
        assert!(next_batch().is_empty());
        let add = |numbers: std::ops::RangeInclusive<u128>| {
            numbers.for_each(|number| assert!(tracker.try_add(SessionId::from_bits(number))));
        };
        add(1..=2);
        assert_eq!((next_batch(), next_batch()), (vec![1, 2], vec![1, 2]));
        add(3..=6);
        assert_eq!((next_batch(), next_batch()), (vec![3, 4, 5, 6], vec![1, 2, 3, 4]));
        tracker.remove(SessionId::from_bits(4));
        assert_eq!(next_batch(), [5, 6, 1, 2]);
        add(7..=65);
        assert!(!tracker.try_add(SessionId::from_bits(66)), "at most 64 sessions are tracked");
    }
}
