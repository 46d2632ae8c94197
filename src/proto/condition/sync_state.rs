//! [`SyncState`]: whether this node is behind its peers, because it stood still, has loaded a store, or has a new link.
//!
//! | impediment | from | until |
//! |---|---|---|
//! | `Waking` | a pause, or the end of a stop | its peers have answered |
//! | `Returning` | the same | it has what they did meanwhile |
//! | `Unheard` | loading a store, or the first link of a node that has jobs | it has what its peers have, or 2 s later |
//! | `InDoubt` | a pause, or a new link | 5 s later, or it has what that peer had |
//!
//! A new link alone makes no node `Returning`, or all nodes would fail their health checks when a partition heals.
//!
//! A peer's *backlog* is what it had when its link began.

use std::time::{Duration, Instant};

use crate::{
    id::{MessageId, NodeId},
    proto::{
        Impediment, Impediments, Position, Replica, SmallMap, Threshold,
        duties::lease::ANSWER_TIMEOUT, membership::liveness::Liveness, replication::peers::Peers,
    },
};

/// A node counts as paused if its timers did not run for this long. Peers take longer to declare it dead.
const PAUSE_AFTER: Duration = Duration::from_millis(1_100);

/// How long a node waits for the answers of all its peers after a pause. From then on, those of most are enough.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// For how long after a pause or a stop a new link may bring what the node has missed.
const RETURNS_WITHIN: Duration = Duration::from_secs(60);

/// The facts from which a node judges whether it is behind its peers.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    /// When the node's timers ran last, while it had peers.
    awake_at: Option<Instant>,
    /// When the node last noticed a pause of its own, and the length of that pause.
    last_pause: Option<(Instant, Duration)>,
    /// Until when a backlog that the node lacks makes it `Returning`. That time does not end while it lacks one.
    returns_until: Option<Instant>,
    is_returning: bool,
    /// What the node waits for, and the deadline of that wait.
    awaited: Option<(Awaited, Instant)>,
    /// Each peer's stored position at the start of its link, kept until this node has caught up with it. `None` for a
    /// peer that was taken for dead, and is back without a link.
    backlogs: SmallMap<NodeId, Option<Position>>,
}

/// What a node waits for before it acts for the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited {
    /// The peers' confirmations of an operation that the node has written after a pause or a stop.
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

    /// Begins to wait for `awaited`.
    pub(crate) fn wait_for(&mut self, awaited: Awaited, now: Instant) {
        let timeout = match awaited {
            Awaited::Answers(_) => {
                self.returns_until = Some(now + RETURNS_WITHIN);
                CATCH_UP_TIMEOUT
            }
            Awaited::Peers => ANSWER_TIMEOUT,
        };
        self.awaited = Some((awaited, now + timeout));
    }

    /// Ends the wait if it is over, and then returns what the node has waited for.
    ///
    /// A deadline ends the wait for answers only if most peers have confirmed the probe, or have died. The node is then
    /// `Returning` until it has what they have reported.
    pub(in crate::proto) fn poll_caught_up(
        &mut self,
        peers: &Peers,
        replica: &Replica,
        now: Instant,
    ) -> Option<Awaited> {
        let (awaited, until) = self.awaited?;
        let (has_all, has_enough) = match awaited {
            Awaited::Answers(probe) => {
                (peers.have_answered(probe, replica.applied()), is_stored_by_most(probe, peers))
            }
            Awaited::Peers => (peers.is_caught_up(replica.applied()), true),
        };
        if peers.liveness.is_alone() || !has_all {
            if !Threshold::CatchUpTime.is_crossed_if(until <= now && has_enough) {
                return None;
            }
            for (node, peer) in peers.iter().filter(|(_, peer)| peer.linked) {
                self.backlogs.get_or_insert_with(node, || Some(peer.have.clone()));
            }
        }
        self.awaited = None;
        Some(awaited)
    }

    /// Returns the impediments that follow from what the node lacks or waits for.
    pub(super) fn refresh(
        &mut self,
        liveness: &Liveness,
        replica: &Replica,
        now: Instant,
    ) -> Impediments {
        let has_more = |(&peer, backlog): (_, &Option<Position>)| {
            liveness.is_live(peer) && backlog.as_ref().is_some_and(|had| !replica.knows(had))
        };
        let was_away = self.is_returning || self.returns_until.is_some_and(|until| now < until);
        self.is_returning = was_away && self.backlogs.iter().any(has_more);
        let mut set = Impediments::NONE;
        set.set(Impediment::Returning, self.is_returning);
        set.set(Impediment::Waking, matches!(self.awaited, Some((Awaited::Answers(_), _))));
        set.set(Impediment::Unheard, matches!(self.awaited, Some((Awaited::Peers, _))));
        set.set(Impediment::InDoubt, self.lacks_any_backlog(liveness, replica));
        set
    }

    /// Returns the impediments that follow from the time alone: those of a pause that is unnoticed or recent.
    #[inline]
    pub(in crate::proto) fn of_pause(&self, now: Instant) -> Impediments {
        let mut set = Impediments::NONE;
        set.set(Impediment::Waking, self.has_unnoticed_pause(now));
        set.set(Impediment::InDoubt, self.stale_until(now).is_some());
        set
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

/// Returns whether most live nodes, including this one, have stored its operation `id`. Peers that are slow to catch up
/// do not count: they can store nothing new, and decide nothing.
pub(in crate::proto) fn is_stored_by_most(id: MessageId, peers: &Peers) -> bool {
    let asked =
        || peers.live().filter(|peer| !peer.newcomer.as_ref().is_some_and(|new| new.is_late()));
    2 * (1 + asked().filter(|peer| peer.have.covers(id)).count()) > 1 + asked().count()
}

/// Returns whether the replica lacks operations of a peer's backlog. An unknown backlog counts as lacking.
fn lacks_backlog(backlog: &Option<Position>, replica: &Replica) -> bool {
    backlog.as_ref().is_none_or(|backlog| !replica.knows(backlog))
}

#[cfg(test)]
mod tests {
    use super::{Impediment::*, *};
    use crate::proto::{
        LogLimits, TailLimits,
        testing::{id, node, start},
    };

    /// Returns the peers and the empty replica of node 1, for which node 2 is alive.
    fn surroundings() -> (Peers, Replica) {
        let mut peers = Peers::new(node(1), TailLimits::default());
        peers.handle_live(node(2));
        (peers, Replica::new(node(1), LogLimits::default()))
    }

    fn impediments(sync: &mut SyncState, now: Instant) -> Vec<Impediment> {
        let (peers, replica) = surroundings();
        (sync.refresh(&peers.liveness, &replica, now) | sync.of_pause(now)).iter().collect()
    }

    #[test]
    fn a_paused_node_is_waking_from_before_its_timers_run_until_its_peer_answers_or_dies() {
        let (mut sync, began) = (SyncState::default(), start());
        assert_eq!(sync.handle_awake(true, began), None);
        assert_eq!(impediments(&mut sync, began), []);

        let now = began + 3 * PAUSE_AFTER;
        assert_eq!(impediments(&mut sync, now), [Waking, InDoubt]);
        assert_eq!(sync.handle_awake(false, now), Some(2 * PAUSE_AFTER));
        sync.wait_for(Awaited::Answers(id(1, 0)), now);
        let ((mut peers, replica), late) = (surroundings(), now + 9 * CATCH_UP_TIMEOUT);
        assert!(sync.poll_caught_up(&peers, &replica, late).is_none());
        assert_eq!(impediments(&mut sync, late), [Waking]);

        peers.liveness.handle_dead(node(2), late);
        assert!(sync.poll_caught_up(&peers, &replica, late).is_some());
        assert_eq!(impediments(&mut sync, late), []);
    }

    #[test]
    fn only_a_node_that_was_away_is_returning_and_for_as_long_as_it_lacks_a_backlog() {
        let (mut sync, now) = (SyncState::default(), start());
        sync.handle_link(node(2), &Position::from_iter([(node(2), id(2, 3).seq)]));
        assert_eq!(impediments(&mut sync, now), [InDoubt]);
        sync.wait_for(Awaited::Answers(id(1, 0)), now);
        for now in [now, now + 2 * RETURNS_WITHIN] {
            assert!(impediments(&mut sync, now).contains(&Returning));
        }
        sync.handle_link(node(2), &Position::new());
        assert!(!impediments(&mut sync, now).contains(&Returning));
    }

    #[test]
    fn a_node_is_in_doubt_until_it_has_what_a_returning_peer_had() {
        let (mut sync, now) = (SyncState::default(), start());
        sync.handle_return(node(2));
        assert_eq!(impediments(&mut sync, now), [InDoubt]);
        sync.handle_link(node(2), &Position::from_iter([(node(2), id(2, 3).seq)]));
        assert_eq!(impediments(&mut sync, now), [InDoubt]);
        sync.handle_link(node(2), &Position::new());
        assert_eq!(impediments(&mut sync, now), []);
    }
}
