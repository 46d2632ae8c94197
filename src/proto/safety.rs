//! [`SafePoint`]: up to where this node's journal is safe, and who waits for that. Nothing is reported as done before.
//!
//! An operation is *safe* once a peer has it, if one has caught up, and once the disks of both have it, if they have stores.
//! All who wait share the peer's confirmation and the disks' syncs.
//!
//! # Invariants
//!
//! 1. What was safe stays safe.
//! 2. The waiters of each reach are in the order of the journal.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{
    AttachmentKey, Durability, Threshold, WatchKey,
    replication::{disk::Disk, peers::Peers},
    tools::deadlines::earlier,
};
use crate::id::Seq;

/// How long to wait for lost peers when too few are left for the configured durability. This is longer than
/// it takes to detect a death. After that, the remaining nodes are enough.
const LOST_PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// For how long the point may stand still before its watches fail. A peer that is dead, or a disk that hangs, is noticed
/// much sooner.
const STANDSTILL_LIMIT: Duration = Duration::from_secs(30);

/// The point of a node that has nothing to wait for. Its operations are safe as soon as they are made.
const UNBOUNDED: Seq = Seq::new(u64::MAX);

/// Which peers must have an operation.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[expect(clippy::exhaustive_enums, reason = "there is a queue for each")]
pub enum Reach {
    /// As many as the durability demands.
    Copies,
    /// All that have caught up, so that a later read on any of them finds it.
    AllPeers,
}

/// What somebody waits for: that this node's journal is safe before `until`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Demand {
    pub(crate) until: Seq,
    pub(crate) reach: Reach,
}

impl Demand {
    /// Returns the demand that includes this one and `other`.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { until: self.until.max(other.until), reach: self.reach.max(other.reach) }
    }
}

/// How far a [`Demand`] is met.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_enums, reason = "a caller must handle each")]
pub enum Safety {
    /// The operations are safe.
    Safe,
    /// They are on their way.
    Pending,
    /// They are not safe, and this node has stopped or has given up waiting. It must not report them as done.
    Failed,
}

/// Who waits for a demand.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    /// A connection, which has an answer for its client.
    Attachment(AttachmentKey),
    Watch(WatchKey),
}

impl Waiter {
    fn is_watch(&self) -> bool {
        matches!(self, Self::Watch(_))
    }
}

/// What decides how far the journal is safe.
pub(super) struct Copyholders<'a> {
    pub(super) durability: Durability,
    pub(super) peers: &'a Peers,
    pub(super) disk: &'a Disk,
    /// False while the node has stopped. Nothing more becomes safe then.
    pub(super) may_acknowledge: bool,
}

/// The safe point of each reach, and those who wait for it.
#[derive(Debug)]
pub(super) struct SafePoint {
    until: [Seq; 2],
    waiters: [VecDeque<(Seq, Waiter)>; 2],
    /// The deadline for lost peers to return, while too few are left for the configured durability.
    lost_peer_deadline: Option<Instant>,
    /// While watches wait: when to check whether the point has moved, and where it was at the last check.
    next_check: Option<(Instant, [Seq; 2])>,
}

impl SafePoint {
    /// Returns the point of a node without peers and without a disk.
    pub(super) fn new() -> Self {
        Self {
            until: [UNBOUNDED; 2],
            waiters: Default::default(),
            lost_peer_deadline: None,
            next_check: None,
        }
    }

    /// Works out the point again, after a peer or the disk has changed. `end` is the end of the journal.
    pub(super) fn refresh(&mut self, holders: &Copyholders<'_>, end: Seq) {
        for reach in [Reach::Copies, Reach::AllPeers] {
            let before = self.until(reach).min(end);
            self.until[reach as usize] = self.reached(reach, holders).max(before);
        }
    }

    /// Starts or ends the wait for lost peers. `are_enough` is true if the live peers suffice for the durability.
    /// `may_return` is true if a lost one may come back.
    pub(super) fn handle_peers(&mut self, are_enough: bool, may_return: bool, now: Instant) {
        if are_enough {
            self.lost_peer_deadline = None;
        } else if may_return {
            self.lost_peer_deadline = Some(now + LOST_PEER_TIMEOUT);
        }
    }

    /// Ends the wait for lost peers, if that is due. Returns the watches that fail, because the point has stood still.
    pub(super) fn handle_timeout(&mut self, now: Instant) -> Vec<Waiter> {
        self.lost_peer_deadline
            .take_if(|until| Threshold::LostPeerTime.is_crossed_if(*until <= now));
        let Some((_, before)) = self.next_check.take_if(|(due, _)| *due <= now) else {
            return Vec::new();
        };
        let mut failed = Vec::new();
        for (at, waiters) in self.waiters.iter_mut().enumerate() {
            if self.until[at] == before[at] {
                failed.extend(waiters.iter().map(|&(_, waiter)| waiter).filter(Waiter::is_watch));
                waiters.retain(|(_, waiter)| !waiter.is_watch());
            }
        }
        if self.waiters.iter().flatten().any(|(_, waiter)| waiter.is_watch()) {
            self.begin_checks(now);
        }
        failed
    }

    /// Makes sure that watches do not wait for ever.
    pub(super) fn begin_checks(&mut self, now: Instant) {
        self.next_check.get_or_insert((now + STANDSTILL_LIMIT, self.until));
    }

    pub(super) fn add_waiter(&mut self, demand: Demand, waiter: Waiter) {
        let waiters = &mut self.waiters[demand.reach as usize];
        let at = waiters.partition_point(|(until, _)| *until <= demand.until);
        waiters.insert(at, (demand.until, waiter));
    }

    /// Takes a waiter whose demand is met.
    pub(super) fn pop_served(&mut self) -> Option<Waiter> {
        let mut queues = self.waiters.iter_mut().zip(self.until);
        let served =
            queues.find_map(|(waiters, safe)| waiters.pop_front_if(|(until, _)| *until <= safe));
        served.map(|(_, waiter)| waiter)
    }

    /// Returns all waiters, because the node has stopped. Connections go on waiting: their answers may still become safe.
    pub(super) fn fail_waiters(&mut self) -> Vec<Waiter> {
        let all = self.waiters.iter().flatten().map(|&(_, waiter)| waiter).collect();
        for waiters in &mut self.waiters {
            waiters.retain(|(_, waiter)| !waiter.is_watch());
        }
        all
    }

    /// Returns the first operation of this node's journal that is not safe. It may lie beyond the journal's end.
    #[inline]
    pub(super) fn until(&self, reach: Reach) -> Seq {
        self.until[reach as usize]
    }

    #[inline]
    pub(super) fn meets(&self, demand: Demand) -> bool {
        demand.until <= self.until(demand.reach)
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.waiters.iter().any(|waiters| !waiters.is_empty())
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        earlier(self.lost_peer_deadline, self.next_check.map(|(due, _)| due))
    }

    /// Returns up to where the journal is safe now.
    fn reached(&self, reach: Reach, holders: &Copyholders<'_>) -> Seq {
        let Copyholders { durability, peers, disk, may_acknowledge } = *holders;
        if durability == Durability::Local {
            return UNBOUNDED;
        }
        if !may_acknowledge || self.lost_peer_deadline.is_some() {
            return Seq::FIRST;
        }
        let on_disk =
            if disk.is_there() { disk.durable().unwrap_or(Seq::FIRST) } else { UNBOUNDED };
        let copied = match peers.awaited_copies(durability) {
            0 => UNBOUNDED,
            copies => peers.stored_on(copies),
        };
        let on_all = match reach {
            Reach::Copies => UNBOUNDED,
            Reach::AllPeers => peers.stored_on_all_awaited().unwrap_or(UNBOUNDED),
        };
        on_disk.min(copied).min(on_all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        Position, TailLimits,
        testing::{node, start},
    };

    const END: Seq = Seq::new(9);

    /// Returns the peers of node 1, which have stored so many of its operations.
    fn peers(stored: &[u64]) -> Peers {
        let mut peers = Peers::new(node(1), TailLimits::default());
        for (peer, &stored) in (2..).map(node).zip(stored) {
            let have = Position::from_iter([(node(1), Seq::new(stored))]);
            peers.handle_link_up(peer, have, Vec::new(), start());
            peers.handle_live(peer);
        }
        peers
    }

    /// Returns how many operations are safe for each reach. They were all made after the first refresh.
    fn refresh(
        point: &mut SafePoint,
        durability: Durability,
        peers: &Peers,
        disk: &Disk,
    ) -> [u64; 2] {
        let holders = Copyholders { durability, peers, disk, may_acknowledge: true };
        point.refresh(&holders, Seq::FIRST);
        point.until.map(|until| until.min(END).get())
    }

    #[test]
    fn the_journal_is_safe_as_far_as_the_peers_and_the_disk_have_it() {
        let usual = Durability::default();
        for (durability, stored, disk, expected) in [
            (usual, &[][..], Disk::default(), [9, 9]),
            (usual, &[3, 7], Disk::default(), [7, 3]),
            (usual, &[3, 7], Disk::new(), [0, 0]),
            (Durability::Replicated(2), &[3, 7, 5], Disk::default(), [5, 3]),
            (Durability::Local, &[3, 7], Disk::new(), [9, 9]),
        ] {
            let safe = refresh(&mut SafePoint::new(), durability, &peers(stored), &disk);
            assert_eq!(safe, expected, "{durability:?} {stored:?}");
        }
    }

    #[test]
    fn a_node_that_lost_its_peers_waits_a_moment_before_it_goes_on_alone() {
        let (mut point, now) = (SafePoint::new(), start());
        point.handle_peers(false, true, now);
        let safe_at = |now| {
            point.handle_timeout(now);
            refresh(&mut point, Durability::default(), &peers(&[]), &Disk::default())
        };
        assert_eq!([now, now + LOST_PEER_TIMEOUT].map(safe_at), [[0, 0], [9, 9]]);
    }

    #[test]
    fn what_was_safe_stays_safe_when_a_peer_joins() {
        let (mut point, peers, disk) = (SafePoint::new(), peers(&[0]), Disk::default());
        let durability = Durability::default();
        point.refresh(
            &Copyholders { durability, peers: &peers, disk: &disk, may_acknowledge: true },
            END,
        );
        assert_eq!(point.until, [END; 2]);
    }
}
