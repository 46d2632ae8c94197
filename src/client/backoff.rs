//! Chooses the node to connect to next, and how long to wait before that.
//!
//! The client also connects again to renew its credential, before the node ends the connection.

use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use crate::proto::dice::Dice;

/// The backoff of a client. It tries the nodes in turn, and waits longer in each round.
#[derive(Debug)]
pub(super) struct Backoff {
    nodes: NonZeroUsize,
    /// The index of the node to dial next.
    next: usize,
    /// How many attempts have failed since one succeeded.
    failed: usize,
}

impl Backoff {
    /// How long the client waits between attempts in the first round, before jitter.
    pub(super) const SHORTEST: Duration = Duration::from_millis(50);

    /// How long the client waits at most, before jitter.
    pub(super) const LONGEST: Duration = Duration::from_secs(5);

    /// The longest wait after credentials were refused. Short enough to retry before the session expires.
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

    /// Adds a redirect's target to the rotation, after the `listed` nodes, and makes it the next to dial.
    pub(super) fn add_next(&mut self, listed: NonZeroUsize) {
        self.nodes = listed.saturating_add(1);
        self.next = listed.get();
    }

    /// Resets the backoff after a connection has proved stable.
    pub(super) const fn handle_success(&mut self) {
        self.failed = 0;
    }

    /// Returns the node to connect to next, by its place in the list.
    pub(super) const fn node(&self) -> usize {
        self.next
    }

    /// Returns whether every node has failed since the last successful connection.
    pub(super) const fn has_tried_all(&self) -> bool {
        self.failed >= self.nodes.get()
    }
}

/// How much later than the previous credential a new one must expire for its renewal to be scheduled.
const LATER: Duration = Duration::from_secs(1);

/// Schedules the reconnects that renew a client's credential.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    /// The expiry of the credential that a node accepted last.
    expires: Option<Instant>,
    /// When the client reconnects to present a new credential.
    due: Option<Instant>,
    /// The expiry of the last credential whose renewal was due. A credential is renewed only once. Otherwise
    /// the client would reconnect in a loop if the application has no newer one.
    renewed: Option<Instant>,
    /// True from the moment at which the client gives up its connection, until it has another one.
    is_under_way: bool,
}

impl Renewal {
    /// Schedules the renewal of an accepted credential, which expires in `millis`, or never if `None`.
    pub(super) fn handle_accepted(&mut self, millis: Option<u64>, dice: &mut Dice, now: Instant) {
        let left = millis.map(Duration::from_millis);
        self.expires = left.and_then(|left| now.checked_add(left));
        let is_new = |end: &Instant| self.renewed.is_none_or(|last| *end > last + LATER);
        // Renew with 10 to 20 % of the lifetime left. The jitter spreads out the clients' reconnects.
        let due = self.expires.filter(is_new).zip(left);
        self.due = due.map(|(end, left)| end - dice.shorten(left) / 5);
    }

    /// Returns when the client reconnects to present a new credential, if that is scheduled.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether a renewal is due now, and if so removes it from the schedule.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due {
            self.renewed = self.expires;
        }
        is_due
    }

    /// Marks the start of a renewal: the client drops its connection to open a new one.
    pub(super) const fn begin(&mut self) {
        self.is_under_way = true;
    }

    pub(super) const fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// Ends a renewal, with or without success. Returns whether one was under way.
    pub(super) const fn finish(&mut self) -> bool {
        std::mem::replace(&mut self.is_under_way, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_node_is_dialed_next_and_then_joins_the_rotation() {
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
