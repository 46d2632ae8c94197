//! Chooses the node to connect to next, and how long to wait before that.

use std::{num::NonZeroUsize, time::Duration};

use crate::proto::dice::Dice;

/// The backoff of a client. It tries the nodes in turn, and waits longer in each round.
#[derive(Debug)]
pub(super) struct Backoff {
    nodes: NonZeroUsize,
    /// Which node is next.
    next: usize,
    /// How many attempts have failed since one succeeded.
    failed: usize,
}

impl Backoff {
    /// How long the client waits between attempts in the first round, before jitter.
    pub(super) const SHORTEST: Duration = Duration::from_millis(50);

    /// How long the client waits at most, before jitter.
    pub(super) const LONGEST: Duration = Duration::from_secs(5);

    /// The same for a client whose credentials are refused. It comes back before its session has expired.
    pub(super) const LONGEST_REFUSED: Duration = Duration::from_secs(30);

    pub(super) const fn new(nodes: NonZeroUsize) -> Self {
        Self { nodes, next: 0, failed: 0 }
    }

    /// Handles the failure of an attempt or a connection. Returns how long to wait before the next attempt,
    /// which is `longest` at most.
    pub(super) fn handle_failure(&mut self, longest: Duration, dice: &mut Dice) -> Duration {
        let rounds = u32::try_from(self.failed / self.nodes).unwrap_or(u32::MAX);
        self.failed = self.failed.saturating_add(1);
        self.next = (self.next + 1) % self.nodes;
        let longer = Self::SHORTEST.saturating_mul(2_u32.saturating_pow(rounds));
        dice.shorten(longer.min(longest))
    }

    /// Adds one node after the `listed` ones, and makes it the next.
    pub(super) fn add_next(&mut self, listed: NonZeroUsize) {
        self.nodes = listed.saturating_add(1);
        self.next = listed.get();
    }

    /// Handles a connection that proved to be sound.
    pub(super) const fn handle_success(&mut self) {
        self.failed = 0;
    }

    /// Returns the node to connect to next, by its place in the list.
    pub(super) const fn node(&self) -> usize {
        self.next
    }

    /// Returns whether every node has failed since one succeeded.
    pub(super) const fn has_tried_all(&self) -> bool {
        self.failed >= self.nodes.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_node_is_next_and_then_takes_its_turn() {
        let listed = NonZeroUsize::new(2).unwrap();
        let (mut backoff, mut dice) = (Backoff::new(listed), Dice::new(1));
        for _another in 0..2 {
            backoff.add_next(listed);
            for node in [2, 0, 1, 2, 0] {
                assert_eq!(backoff.node(), node);
                backoff.handle_failure(Backoff::LONGEST, &mut dice);
            }
        }
    }

    #[test]
    fn the_wait_doubles_with_each_round_of_the_nodes() {
        let mut backoff = Backoff::new(NonZeroUsize::new(3).unwrap());
        let mut dice = Dice::new(1);
        let mut nodes = Vec::new();
        for round in 0..10 {
            for _ in 0..3 {
                nodes.push(backoff.node());
                let wait = backoff.handle_failure(Backoff::LONGEST, &mut dice);
                let longest = (Backoff::SHORTEST * (1 << round)).min(Backoff::LONGEST);
                assert!((longest / 2..longest).contains(&wait), "{wait:?} in round {round}");
            }
        }
        assert_eq!(nodes[..4], [0, 1, 2, 0]);
        assert!(backoff.has_tried_all());
        backoff.handle_success();
        assert!(!backoff.has_tried_all());
        assert!(backoff.handle_failure(Backoff::LONGEST, &mut dice) < Backoff::SHORTEST);
    }
}
