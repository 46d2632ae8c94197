//! [`SyncState`]: whether this node is behind its peers. Readiness, leases, pushes and expiry all ask it.
//!
//! | [`Freshness`] | from | until | the node does not |
//! |---|---|---|---|
//! | `Starting` | it meets its first peers | it has what they had | take clients |
//! | `Behind` | a pause, or loading a store | its peers have answered | act on a lease, or publish a scheduled message |
//! | `InDoubt` | a pause, or a new link | 5 s later, or it has what that peer had | run pushes or expire sessions (1) |
//! | `Current` | | | |
//!
//! (1) It does both for a session once its peers have answered for that session.
//!
//! Each row also has the restrictions of the rows below it. No wait lasts for ever, because the peers may be gone.
//!
//! A node that is in doubt for both reasons [is returning](SyncState::is_returning), and fails its health check. A new
//! link alone does not do that, or all nodes would fail it when a partition heals.
//!
//! A peer's *backlog* is what it had when its link began.

mod minority;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has a start"))]
pub(in crate::proto) mod startup;

use std::time::{Duration, Instant};

use crate::{
    id::{MessageId, NodeId},
    proto::{
        Position, Replica, SmallMap, Threshold, duties::lease::ANSWER_TIMEOUT,
        membership::liveness::Liveness,
    },
};
use minority::Minority;
use startup::Startup;

/// A node counts as paused if its timers did not run for this long. Peers take longer to declare it dead.
const PAUSE_AFTER: Duration = Duration::from_millis(1_100);

/// How long a node waits for its peers after a pause. By then it has new links, or takes them for dead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The facts from which a node judges whether it is behind its peers.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    pub(in crate::proto) startup: Startup,
    pub(in crate::proto) minority: Minority,
    /// When the node's timers ran last, while it had peers.
    awake_at: Option<Instant>,
    /// When the node last noticed a pause of its own, and the length of that pause.
    last_pause: Option<(Instant, Duration)>,
    /// What the node waits for, and the deadline of that wait.
    awaited: Option<(Awaited, Instant)>,
    /// Each peer's stored position at the start of its link, kept until this node has caught up with it. `None` for a
    /// peer that was taken for dead, and is back without a link.
    backlogs: SmallMap<NodeId, Option<Position>>,
}

/// How up to date a node's replica is. The least current variant is first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Freshness {
    Starting,
    Behind,
    InDoubt,
    Current,
}

/// What a node that is [behind](Freshness::Behind) waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited {
    /// The peers' confirmations of an operation that the node has written after a pause.
    Answers(MessageId),
    /// Its first peers, and what they did while it was not running. There may be none.
    Peers,
}

impl SyncState {
    /// Notes that the node's timers run. After a pause, returns its length, which must not count toward any timeout.
    pub(crate) fn handle_awake(&mut self, has_peers: bool, now: Instant) -> Option<Duration> {
        let pause = self.unnoticed_pause(now);
        self.awake_at = has_peers.then_some(now);
        self.last_pause = Some((now, pause?));
        Threshold::Pause.record_crossed();
        pause
    }

    /// Notes a new link to a peer that has stored `have`.
    pub(crate) fn handle_link(&mut self, peer: NodeId, have: &Position) {
        self.backlogs.insert(peer, Some(have.clone()));
    }

    /// Notes that a peer that was taken for dead is alive, and has no link yet.
    pub(crate) fn handle_return(&mut self, peer: NodeId) {
        self.backlogs.insert(peer, None);
    }

    /// Forgets the backlogs that this node has applied, and those of retired nodes.
    pub(crate) fn forget_backlogs(&mut self, replica: &Replica) {
        self.backlogs
            .retain(|&peer, backlog| lacks_backlog(backlog, replica) && !replica.is_retired(peer));
    }

    /// Counts the node as behind until `awaited` has arrived, or its timeout has passed.
    pub(crate) fn wait_for(&mut self, awaited: Awaited, now: Instant) {
        let timeout = match awaited {
            Awaited::Answers(_) => CATCH_UP_TIMEOUT,
            Awaited::Peers => ANSWER_TIMEOUT,
        };
        self.awaited = Some((awaited, now + timeout));
    }

    /// Ends the wait for peers if `is_over` is true or the deadline has passed. Returns true if this call has ended it.
    pub(crate) fn poll_caught_up(&mut self, is_over: bool, now: Instant) -> bool {
        let has_ended = |(_, until): &mut (Awaited, Instant)| {
            is_over || Threshold::CatchUpTime.is_crossed_if(*until <= now)
        };
        self.awaited.take_if(has_ended).is_some()
    }

    /// Returns how up to date the node's replica is. This is right even before its timers have noticed a pause.
    pub(crate) fn freshness(
        &self,
        liveness: &Liveness,
        replica: &Replica,
        now: Instant,
    ) -> Freshness {
        if self.startup.is_behind() {
            Freshness::Starting
        } else if self.is_waiting() || self.has_unnoticed_pause(now) {
            Freshness::Behind
        } else if self.stale_until(now).is_some() || self.lacks_any_backlog(liveness, replica) {
            Freshness::InDoubt
        } else {
            Freshness::Current
        }
    }

    /// Returns whether the replica lacks a part of a live peer's backlog.
    pub(crate) fn lacks_any_backlog(&self, liveness: &Liveness, replica: &Replica) -> bool {
        self.lacked_backlogs(liveness, replica).next().is_some()
    }

    /// Returns the live peers of whose backlogs the replica lacks a part.
    pub(crate) fn lacked_backlogs(
        &self,
        liveness: &Liveness,
        replica: &Replica,
    ) -> impl Iterator<Item = NodeId> {
        let lacked = self.backlogs.iter().filter(|(_, backlog)| lacks_backlog(backlog, replica));
        lacked.map(|(&peer, _)| peer).filter(|&peer| liveness.is_live(peer))
    }

    /// Returns whether the node was paused, and its peers have not answered since.
    pub(crate) fn is_waking(&self, now: Instant) -> bool {
        matches!(self.awaited(), Some(Awaited::Answers(_))) || self.has_unnoticed_pause(now)
    }

    /// Returns whether the node was paused in the last minute, and still lacks operations that a live peer had when its
    /// link began.
    #[cfg(any(test, feature = "node"))]
    pub(crate) fn is_returning(
        &self,
        liveness: &Liveness,
        replica: &Replica,
        now: Instant,
    ) -> bool {
        const LONGEST_RETURN: Duration = Duration::from_secs(60);
        let has_more = |(&peer, backlog): (_, &Option<Position>)| {
            liveness.is_live(peer) && backlog.as_ref().is_some_and(|had| !replica.knows(had))
        };
        self.last_pause.is_some_and(|(woken_at, _)| now < woken_at + LONGEST_RETURN)
            && self.backlogs.iter().any(has_more)
    }

    pub(crate) fn awaited(&self) -> Option<Awaited> {
        self.awaited.map(|(awaited, _)| awaited)
    }

    /// Returns whether the node waits for its peers. This is for timers, which have no time at hand.
    pub(crate) fn is_waiting(&self) -> bool {
        self.awaited.is_some() || self.startup.is_waiting()
    }

    /// Returns until when peers' operations and clients' requests from the node's last pause may still arrive.
    pub(crate) fn stale_until(&self, now: Instant) -> Option<Instant> {
        let woken_at = if self.has_unnoticed_pause(now) { now } else { self.last_pause?.0 };
        Some(woken_at + CATCH_UP_TIMEOUT).filter(|until| now < *until)
    }

    /// Returns the time by which the ages of messages are judged. It leaves a pause out until the peers have had time
    /// to report who has read them.
    pub(crate) fn time_for_ages(&self, now: Instant) -> Instant {
        let recent = self.last_pause.filter(|&(woken_at, _)| now < woken_at + CATCH_UP_TIMEOUT);
        recent.and_then(|(_, pause)| now.checked_sub(pause)).unwrap_or(now)
    }

    /// Returns whether the node was paused, and [`handle_awake`](Self::handle_awake) was not called since.
    pub(crate) fn has_unnoticed_pause(&self, now: Instant) -> bool {
        self.unnoticed_pause(now).is_some()
    }

    /// Returns the length of a pause that `handle_awake` has not noticed yet. Its first `PAUSE_AFTER` counts as
    /// running, so that the timeouts of a node that keeps stalling still end.
    fn unnoticed_pause(&self, now: Instant) -> Option<Duration> {
        let pause = now.saturating_duration_since(self.awake_at?).checked_sub(PAUSE_AFTER)?;
        (!pause.is_zero()).then_some(pause)
    }
}

/// Returns whether the replica lacks operations of a peer's backlog. An unknown backlog counts as lacking.
fn lacks_backlog(backlog: &Option<Position>, replica: &Replica) -> bool {
    backlog.as_ref().is_none_or(|backlog| !replica.knows(backlog))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        LogLimits,
        testing::{id, node, start},
    };

    fn freshness(sync: &SyncState, now: Instant) -> Freshness {
        let mut liveness = Liveness::new(node(1));
        liveness.handle_live(node(2));
        sync.freshness(&liveness, &Replica::new(node(1), LogLimits::default()), now)
    }

    #[test]
    fn a_paused_node_is_behind_even_before_its_timers_run() {
        let mut sync = SyncState::default();
        let began = start();
        assert_eq!(sync.handle_awake(true, began), None);
        assert_eq!(freshness(&sync, began), Freshness::Current);

        let now = began + 3 * PAUSE_AFTER;
        assert_eq!(freshness(&sync, now), Freshness::Behind);
        assert_eq!(sync.handle_awake(false, now), Some(2 * PAUSE_AFTER));
        sync.wait_for(Awaited::Answers(id(1, 0)), now);
        assert!(!sync.poll_caught_up(false, now));
        assert_eq!(freshness(&sync, now), Freshness::Behind);

        assert!(sync.poll_caught_up(true, now));
        assert_eq!(freshness(&sync, now), Freshness::InDoubt);
        assert_eq!(freshness(&sync, now + CATCH_UP_TIMEOUT), Freshness::Current);
    }

    #[test]
    fn only_a_node_that_was_paused_and_lacks_a_backlog_is_returning() {
        let (mut sync, now) = (SyncState::default(), start() + 3 * PAUSE_AFTER);
        let mut liveness = Liveness::new(node(1));
        liveness.handle_live(node(2));
        let replica = Replica::new(node(1), LogLimits::default());
        sync.handle_link(node(2), &Position::from_iter([(node(2), id(2, 3).seq)]));
        assert!(!sync.is_returning(&liveness, &replica, now));
        sync.handle_awake(true, now - 3 * PAUSE_AFTER);
        sync.handle_awake(true, now);
        assert!(sync.is_returning(&liveness, &replica, now));
        sync.handle_link(node(2), &Position::new());
        assert!(!sync.is_returning(&liveness, &replica, now));
    }

    #[test]
    fn a_node_is_in_doubt_until_it_has_what_a_returning_peer_had() {
        let mut sync = SyncState::default();
        let now = start();
        sync.handle_return(node(2));
        assert_eq!(freshness(&sync, now), Freshness::InDoubt);
        sync.handle_link(node(2), &Position::from_iter([(node(2), id(2, 3).seq)]));
        assert_eq!(freshness(&sync, now), Freshness::InDoubt);
        sync.handle_link(node(2), &Position::new());
        assert_eq!(freshness(&sync, now), Freshness::Current);
    }
}
