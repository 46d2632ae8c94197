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

use crate::proto::Position;

/// How long a node expects to meet further peers, after its start or its last round.
const MEETS_WITHIN: Duration = Duration::from_secs(5);

/// If a round takes at least this long, the cluster has advanced meanwhile, and another round follows.
const SHORT_ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: u32 = 3;

/// A node stops catching up after a round of `LONGEST_ROUND`, or after `LONGEST_STALL` without a peer that has more.
const LONGEST_ROUND: Duration = Duration::from_secs(3_600);
const LONGEST_STALL: Duration = Duration::from_secs(15);

/// The progress of a node's first catch-up with its cluster.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    state: State,
    is_too_small: bool,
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
    /// When a linked peer last had anything that the node lacks.
    last_obtainable_at: Instant,
}

/// The status of a node's search for its cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Search {
    pub(crate) is_going_on: bool,
    /// True while the cluster has fewer nodes than the application asks for.
    pub(crate) is_too_small: bool,
}

/// The inputs of [`Startup::advance`].
pub(in crate::proto) struct StartupFacts {
    /// The operations that the node has applied, also of retired origins. Nothing of a snapshot counts until it is
    /// complete.
    pub(in crate::proto) applied: Position,
    /// How many peers are linked. `heard_of` covers the operations that they have.
    pub(in crate::proto) peers: usize,
    pub(in crate::proto) heard_of: Position,
    pub(in crate::proto) is_restoring: bool,
    pub(in crate::proto) search: Search,
}

/// The stage of a starting node's catch-up.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stage {
    /// The node may meet further peers in a moment.
    Meeting,
    /// The node has not found its cluster within `MEETS_WITHIN`.
    Stranded,
    /// The node lacks this many operations.
    Behind(u64),
    /// The node has just given up waiting for this many operations.
    TimedOut(u64),
    Done,
}

impl Startup {
    /// Makes all transitions that `facts` allow, and returns the stage that the node has reached.
    ///
    /// A starting node alternates between two states. In `Meeting`, it waits up to `MEETS_WITHIN` for further peers. In
    /// `Behind`, it catches up with what its peers had when the round began. A round that took long is followed by
    /// another, up to `MAX_ROUNDS`. `Stranded` means that the wait is over, but the search for the cluster is not.
    pub(in crate::proto) fn advance(&mut self, facts: &StartupFacts, now: Instant) -> Stage {
        self.is_too_small = facts.search.is_too_small;
        loop {
            self.state = match &mut self.state {
                State::Done => return Stage::Done,
                State::Meeting { peers, .. } if facts.peers > *peers => {
                    State::Behind(Round::new(1, facts, now))
                }
                State::Meeting { until, peers } => {
                    *peers = facts.peers; // Another node may take the place of one that is lost.
                    if now < *until.get_or_insert(now + MEETS_WITHIN) {
                        return Stage::Meeting;
                    }
                    if facts.search.is_going_on {
                        return Stage::Stranded;
                    }
                    State::Done
                }
                State::Behind(round) => match round.missing_operations(facts, now) {
                    Some(lacks) if round.is_late(now) => {
                        self.state = State::Meeting { until: Some(now), peers: facts.peers };
                        return Stage::TimedOut(lacks);
                    }
                    Some(lacks) => return Stage::Behind(lacks),
                    None if now >= round.since + SHORT_ROUND && round.number < MAX_ROUNDS => {
                        State::Behind(Round::new(round.number + 1, facts, now))
                    }
                    None => State::Meeting { until: None, peers: round.peers },
                },
            };
        }
    }

    pub(super) fn is_behind(&self) -> bool {
        matches!(self.state, State::Behind(_))
    }

    pub(in crate::proto) fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Returns whether the node waits for operations, or for further nodes.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_behind() || self.is_too_small && !self.is_done()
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
            last_obtainable_at: now,
        }
    }

    /// Returns how many operations of this round's target the node lacks, or `None` if it has all and restores no
    /// snapshot. Sets `last_obtainable_at` to `now` while a snapshot is being restored, or a peer still has a missing
    /// operation.
    fn missing_operations(&mut self, facts: &StartupFacts, now: Instant) -> Option<u64> {
        // A peer that is left may be behind itself, so the target stays.
        let is_coming =
            |(origin, next)| facts.applied.get(origin) < Ord::min(next, facts.heard_of.get(origin));
        if facts.is_restoring || self.target.iter().any(is_coming) {
            self.last_obtainable_at = now;
        }
        let operations = self
            .target
            .iter()
            .filter_map(|(origin, next)| next.since(facts.applied.get(origin)))
            .sum();
        (operations > 0 || facts.is_restoring).then_some(operations)
    }

    fn is_late(&self, now: Instant) -> bool {
        now >= self.since + LONGEST_ROUND || now >= self.last_obtainable_at + LONGEST_STALL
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
                search: Search::default(),
            };
            match startup.advance(&facts, began + Duration::from_secs(second)) {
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
    fn a_node_waits_for_a_second_peer_unless_that_comes_late() {
        assert_eq!(missing_operations([(0, 1, 0, 0), (1, 2, 100, 0)]), [None, Some(100)]);
        assert_eq!(missing_operations([(0, 1, 0, 0), (5, 1, 0, 0), (6, 2, 100, 0)]), [None; 3]);
    }
}
