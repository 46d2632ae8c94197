//! The rule for "which one node does this".
//!
//! ```text
//!            it is free, and this node's turn          all live nodes have the request
//!   Waiting ---------------------------------> Requested ---------------------------> Holding
//!      ^                                          |                                      |
//!      +------------------------------------------+--------------------------------------+
//!                                  another node's rank is higher
//! ```
//!
//! A request for the lease is a replicated record, and the one with the highest [`LeaseRank`] wins on every node. A
//! node acts only once its peers have answered its request, so two nodes that can reach each other never begin at once.
//! Each side of a partition that goes on has a holder. The epoch of a request lets a database refuse the older
//! holder. A holder that learns of a higher epoch than its own requests the lease again.
//!
//! A node that was paused may have been replaced meanwhile. It acts on no lease while it is
//! [behind](crate::proto::condition::sync_state). If no peer is left to report a newer holder, it requests the lease
//! again.

use std::time::{Duration, Instant};

use crate::id::{MessageId, NodeId};

/// The delay for each step of its rank before a node requests the lease.
const WAIT_PER_RANK: Duration = Duration::from_millis(100);

/// How long a node waits for peers that it has not heard from: for the answers of all, or for a sign of life.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// One node's part in the choice of the holder.
#[derive(Debug, Default)]
pub(crate) struct Lease(LeasePhase);

#[derive(Debug, Default)]
enum LeasePhase {
    #[default]
    Waiting,
    /// Nobody has held the lease since this time.
    Free(Instant),
    Requested {
        by: MessageId,
        rank: LeaseRank,
        since: Instant,
    },
    Holding(LeaseRank),
    /// This node holds the lease, but a node that is gone may have had a higher epoch.
    Outdated(LeaseRank),
}

/// The rank of a lease request. It follows the time of day, so that it also grows if a whole cluster loses its memory.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LeaseRank(u64);

impl LeaseRank {
    /// A record with a lower number was set by a node that knew of no lease request.
    pub(crate) const LOWEST_NUMBER: u64 = 1 << 16;

    /// The highest epoch that JavaScript can tell from the next one.
    pub(crate) const MAX_EPOCH: u64 = (1 << 53) - 1;

    /// Creates a rank whose record has at least the number `next`, and whose epoch is above `epoch`.
    pub(crate) fn new(next: u64, epoch: u64, since_1970: Option<Duration>) -> Self {
        let millis = since_1970.map_or(0, |since| since.as_millis().min(1 << 42) as u64);
        Self(millis.max(next >> 16).max((epoch >> 10) + 1))
    }

    /// Returns the number of its record. The low bits are for updates.
    pub(crate) fn number(self) -> u64 {
        self.0 << 16
    }

    /// Returns the epoch of a request of `node` with this rank. Of two equal ranks, the node with the higher id wins.
    pub(crate) fn epoch(self, node: NodeId) -> u64 {
        self.0 << 10 | node.to_bits() >> 54
    }
}

/// Who holds a lease, according to its record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LeaseHolder {
    Nobody,
    /// A node that this one has not met yet, or any node while this one has not caught up.
    Unknown,
    Other,
    This,
}

/// Which live peers have a node's request for a lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Answers {
    Few,
    Most,
    /// All have it, and the node has their earlier operations.
    All,
}

/// What a node must do about a lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LeaseAction {
    Wait,
    /// Set the record, and call [`Lease::handle_request`].
    Request,
    Begin,
    Continue,
}

impl Lease {
    /// Advances the lease, and returns what this node must do. `node_rank` is `None` if it may not request the lease.
    ///
    /// The lease is the right to be the only reader of an exclusive subscription. A node requests a free lease after a
    /// delay that grows with its rank, so that nodes rarely compete. It begins to read once all have answered its request, or
    /// most and `ANSWER_TIMEOUT` has passed.
    pub(crate) fn decide(
        &mut self,
        holder: LeaseHolder,
        node_rank: Option<u32>,
        answers: Answers,
        now: Instant,
    ) -> LeaseAction {
        match (holder, &self.0) {
            (LeaseHolder::Other, _) => {
                self.0 = LeasePhase::Waiting;
                LeaseAction::Wait
            }
            (LeaseHolder::This, LeasePhase::Holding(_) | LeasePhase::Outdated(_)) => {
                LeaseAction::Continue
            }
            (LeaseHolder::This, &LeasePhase::Requested { rank, since, .. }) => {
                let is_overdue = answers == Answers::Most && now >= since + ANSWER_TIMEOUT;
                if answers != Answers::All && !is_overdue {
                    return LeaseAction::Wait;
                }
                self.0 = LeasePhase::Holding(rank);
                LeaseAction::Begin
            }
            (_, phase) => {
                let since = if let LeasePhase::Free(since) = phase { *since } else { now };
                self.0 = LeasePhase::Free(since);
                let extra_wait =
                    if holder == LeaseHolder::Unknown { ANSWER_TIMEOUT } else { Duration::ZERO };
                let is_due =
                    node_rank.is_some_and(|rank| now >= since + extra_wait + WAIT_PER_RANK * rank);
                if is_due { LeaseAction::Request } else { LeaseAction::Wait }
            }
        }
    }

    /// Notes the operation with which this node has requested the lease.
    pub(crate) fn handle_request(&mut self, by: MessageId, rank: LeaseRank, now: Instant) {
        self.0 = LeasePhase::Requested { by, rank, since: now };
    }

    /// Returns the operation whose answers this node waits for.
    pub(crate) fn pending_request_id(&self) -> Option<MessageId> {
        if let LeasePhase::Requested { by, .. } = self.0 { Some(by) } else { None }
    }

    /// Returns the rank with which this node holds the lease.
    pub(crate) fn held(&self) -> Option<LeaseRank> {
        if let LeasePhase::Holding(rank) | LeasePhase::Outdated(rank) = self.0 {
            Some(rank)
        } else {
            None
        }
    }

    /// Notes that this node was paused, and that no peer is left to report who has held the lease meanwhile.
    pub(crate) fn mark_outdated(&mut self) {
        if let LeasePhase::Holding(rank) = self.0 {
            self.0 = LeasePhase::Outdated(rank);
        }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        matches!(self.0, LeasePhase::Outdated(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Seq;

    const REQUEST: MessageId = MessageId::new(NodeId::from_bits(1), Seq::FIRST);

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_node_begins_only_once_its_lease_request_is_answered_and_has_won() {
        for (holder, action, epoch) in [
            (LeaseHolder::This, LeaseAction::Begin, Some(LeaseRank(7))),
            (LeaseHolder::Other, LeaseAction::Wait, None),
        ] {
            let (mut lease, start) = (Lease::default(), start());
            assert_eq!(
                lease.decide(LeaseHolder::Nobody, Some(1), Answers::All, start),
                LeaseAction::Wait
            );
            let now = start + WAIT_PER_RANK;
            assert_eq!(
                lease.decide(LeaseHolder::Nobody, Some(1), Answers::All, now),
                LeaseAction::Request
            );
            lease.handle_request(REQUEST, LeaseRank(7), now);
            assert_eq!(
                lease.decide(LeaseHolder::This, Some(1), Answers::Most, now),
                LeaseAction::Wait
            );
            let late = now + 9 * ANSWER_TIMEOUT;
            assert_eq!(
                lease.decide(LeaseHolder::This, Some(1), Answers::Few, late),
                LeaseAction::Wait
            );
            assert_eq!(
                (lease.decide(holder, Some(1), Answers::All, now), lease.held()),
                (action, epoch)
            );
        }
    }

    #[test]
    fn an_unknown_holder_has_time_to_appear() {
        let (mut lease, now) = (Lease::default(), start());
        assert_eq!(
            lease.decide(LeaseHolder::Unknown, Some(0), Answers::All, now),
            LeaseAction::Wait
        );
        assert_eq!(
            lease.decide(LeaseHolder::Unknown, Some(0), Answers::All, now + ANSWER_TIMEOUT),
            LeaseAction::Request
        );
    }
}
