//! [`Startup`]: whether a node that has just started has caught up with its cluster. Until then it must not take
//! "unknown" for "none".
//!
//! ```text
//!            it meets a further peer
//!   Meeting <=======================> Behind --+ a round took long
//!      |     it has what they had        ^-----+
//!      | it has met nobody new for a while
//!      v
//!     Done
//! ```

use std::time::{Duration, Instant};

use super::Surroundings;
use crate::proto::Position;

/// How long a node expects to meet further peers, after its start or its last round.
const MEETS_WITHIN: Duration = Duration::from_secs(5);

/// If a round takes at least this long, the cluster has advanced meanwhile, and another round follows.
const SHORT_ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: u32 = 3;

/// For how long no live peer may have what a node lacks, before the node takes that for lost with its nodes.
const LONGEST_STALL: Duration = Duration::from_secs(15);

/// The progress of a node's first catch-up with its cluster.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    state: State,
    /// The most peers that the node has had at one time.
    most_peers: usize,
    /// True once it has caught up with a peer, and so knows the members.
    knows_members: bool,
    /// How many operations the node has given up, until the driver takes that number.
    pub(super) given_up: Option<u64>,
}

#[derive(Debug)]
enum State {
    /// The node has caught up with `peers` peers, and waits `until` for further ones.
    Meeting {
        until: Option<Instant>,
        peers: usize,
    },
    Behind(Round),
    Done,
}

/// One round of catching up: the wait for the operations that the peers had when the round began.
#[derive(Debug)]
struct Round {
    target: Position,
    peers: usize,
    number: u32,
    since: Instant,
    /// How many operations of the target the node lacks.
    lacks: u64,
    /// When a live peer last had anything that the node lacks.
    last_obtainable_at: Instant,
}

/// The status of a node's search for its cluster.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct Search {
    /// True while the node has a reason not to start alone.
    pub is_going_on: bool,
    /// True while the cluster has fewer nodes than the application asks for.
    pub is_too_small: bool,
}

/// The inputs of [`Startup::advance`].
pub(super) struct StartupFacts {
    /// The operations that the node has applied, also of retired origins. Nothing of a snapshot counts until it is
    /// complete.
    applied: Position,
    /// How many peers are linked.
    peers: usize,
    /// Covers the operations that the live peers have.
    heard_of: Position,
    is_restoring: bool,
    is_searching: bool,
    allows_split_brain: bool,
}

/// The stage of a starting node's catch-up.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Stage {
    /// The node searches for its cluster, or may meet further peers in a moment.
    Meeting,
    /// The node lacks this many operations.
    Behind(u64),
    /// The start is over.
    Done,
}

impl StartupFacts {
    pub(super) fn of(around: &Surroundings<'_>, search: Search) -> Self {
        let Surroundings { peers, replica, members, is_restoring, .. } = *around;
        let mut heard_of = Position::new();
        for peer in peers.live() {
            heard_of.merge(&peer.have);
        }
        replica.strip(&mut heard_of);
        Self {
            applied: replica.known().clone(),
            peers: peers.iter().filter(|(_, peer)| peer.linked && !peer.unreachable).count(),
            heard_of,
            is_restoring,
            is_searching: search.is_going_on,
            allows_split_brain: members.rules.allows_split_brain,
        }
    }
}

impl Startup {
    /// Makes all transitions that `facts` allow.
    ///
    /// A starting node alternates between two states. In `Meeting`, it waits up to `MEETS_WITHIN` for further peers. In
    /// `Behind`, it catches up with what its peers had when the round began. A round that took long is followed by
    /// another, up to `MAX_ROUNDS`.
    ///
    /// It gives up what only dead peers had. But if it has had two or more peers, and has lost them all, it is more
    /// likely cut off, and waits. A node that knows the members need not guess that, because a minority stops anyway.
    pub(super) fn advance(&mut self, facts: &StartupFacts, now: Instant) {
        self.most_peers = self.most_peers.max(facts.peers);
        let seems_cut_off = facts.peers == 0 && self.most_peers >= 2 && !self.knows_members;
        let may_give_up = !seems_cut_off || facts.allows_split_brain;
        loop {
            self.state = match &mut self.state {
                State::Done => return,
                State::Meeting { peers, .. } if facts.peers > *peers => {
                    State::Behind(Round::new(1, facts, now))
                }
                State::Meeting { until, peers } => {
                    *peers = facts.peers; // Another node may take the place of one that is lost.
                    if now < *until.get_or_insert(now + MEETS_WITHIN) || facts.is_searching {
                        return;
                    }
                    State::Done
                }
                State::Behind(round) => {
                    if round.try_finish(facts, now) {
                        self.knows_members = true;
                        round.next(facts, now)
                    } else if may_give_up && now >= round.last_obtainable_at + LONGEST_STALL {
                        self.given_up = Some(round.lacks);
                        State::Meeting { until: Some(now), peers: facts.peers }
                    } else {
                        return;
                    }
                }
            };
        }
    }

    pub(super) fn stage(&self) -> Stage {
        match &self.state {
            State::Meeting { .. } => Stage::Meeting,
            State::Behind(round) => Stage::Behind(round.lacks),
            State::Done => Stage::Done,
        }
    }
}

impl Default for State {
    fn default() -> Self {
        Self::Meeting { until: None, peers: 0 }
    }
}

impl Round {
    /// Begins the round `number` of catching up at startup. Its target is all operations that peers have reported so
    /// far.
    fn new(number: u32, facts: &StartupFacts, now: Instant) -> Self {
        Self {
            target: facts.heard_of.clone(),
            peers: facts.peers,
            number,
            since: now,
            lacks: 0,
            last_obtainable_at: now,
        }
    }

    /// Counts the operations of this round's target that the node lacks, and returns whether it has all and restores no
    /// snapshot. Sets `last_obtainable_at` to `now` while a snapshot is being restored, or a peer still has a missing
    /// operation.
    fn try_finish(&mut self, facts: &StartupFacts, now: Instant) -> bool {
        // A peer that is left may be behind itself, so the target stays.
        let is_coming =
            |(origin, next)| facts.applied.get(origin) < Ord::min(next, facts.heard_of.get(origin));
        if facts.is_restoring || self.target.iter().any(is_coming) {
            self.last_obtainable_at = now;
        }
        self.lacks = self
            .target
            .iter()
            .filter_map(|(origin, next)| next.since(facts.applied.get(origin)))
            .sum();
        self.lacks == 0 && !facts.is_restoring
    }

    /// Returns what follows this round, which is finished.
    fn next(&self, facts: &StartupFacts, now: Instant) -> State {
        if now >= self.since + SHORT_ROUND && self.number < MAX_ROUNDS {
            return State::Behind(Self::new(self.number + 1, facts, now));
        }
        State::Meeting { until: None, peers: self.peers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::Seq,
        proto::testing::{node, start},
    };

    /// Each step has its second, the number of peers, what they have, and what the node has.
    fn missing_operations<const N: usize>(steps: [(u64, usize, u64, u64); N]) -> [Option<u64>; N] {
        let at = |next| Position::from_iter([(node(1), Seq::new(next))]);
        let began = start();
        let mut startup = Startup::default();
        steps.map(|(second, peers, heard_of, applied)| {
            let facts = StartupFacts {
                applied: at(applied),
                peers,
                heard_of: at(heard_of),
                is_restoring: false,
                is_searching: false,
                allows_split_brain: false,
            };
            startup.advance(&facts, began + Duration::from_secs(second));
            match startup.stage() {
                Stage::Behind(operations) => Some(operations),
                _ => None,
            }
        })
    }

    #[test]
    fn a_node_catches_up_although_the_cluster_moves_on() {
        let steps = [
            (0, 1, 100, 0),
            (9, 1, 130, 60),
            (10, 1, 140, 100),
            (10, 1, 145, 140),
            (11, 1, 900, 140),
        ];
        assert_eq!(missing_operations(steps), [Some(100), Some(40), Some(40), None, None]);
    }

    #[test]
    fn a_node_that_loses_its_links_stays_behind_for_a_while() {
        assert_eq!(
            missing_operations([(0, 1, 100, 0), (9, 0, 0, 10), (15, 0, 0, 10)]),
            [Some(100), Some(90), None]
        );
    }

    #[test]
    fn a_node_that_is_left_with_a_peer_that_lacks_as_much_stays_behind_for_a_while() {
        assert_eq!(
            missing_operations([(0, 2, 100, 0), (9, 1, 10, 10), (15, 1, 10, 10)]),
            [Some(100), Some(90), None]
        );
    }

    #[test]
    fn no_time_ends_the_wait_for_what_a_live_peer_has_or_for_several_lost_peers() {
        assert_eq!(
            missing_operations([(0, 1, 100, 0), (9_999, 1, 100, 10)]),
            [Some(100), Some(90)]
        );
        assert_eq!(missing_operations([(0, 2, 100, 0), (9_999, 0, 0, 10)]), [Some(100), Some(90)]);
    }

    #[test]
    fn a_node_waits_for_a_second_peer_unless_that_comes_late() {
        assert_eq!(missing_operations([(0, 1, 0, 0), (1, 2, 100, 0)]), [None, Some(100)]);
        assert_eq!(missing_operations([(0, 1, 0, 0), (5, 1, 0, 0), (6, 2, 100, 0)]), [None; 3]);
    }
}
