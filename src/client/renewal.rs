//! Decides when the client renews its credential, by connecting again before the node ends the connection.

use std::time::{Duration, Instant};

use crate::proto::dice::Dice;

/// How much later a credential must expire than the one that it replaces.
const LATER: Duration = Duration::from_secs(1);

/// The renewals of a client's credential.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    /// When the credential expires that the node has accepted last.
    expires: Option<Instant>,
    /// When the client connects again.
    due: Option<Instant>,
    /// When the credential expires, or expired, that was due last. It is not renewed twice: an application
    /// that has no later one would only let the client connect again and again.
    renewed: Option<Instant>,
    /// True from the moment at which the client gives up its connection, until it has another one.
    is_under_way: bool,
}

impl Renewal {
    /// Handles a node that accepts a credential, which expires in so many milliseconds, or never.
    pub(super) fn handle_accepted(&mut self, millis: Option<u64>, dice: &mut Dice, now: Instant) {
        let left = millis.map(Duration::from_millis);
        self.expires = left.and_then(|left| now.checked_add(left));
        let is_new = |end: &Instant| self.renewed.is_none_or(|last| *end > last + LATER);
        // Before the end by 10 to 20 % of the time, so that not all clients come at once.
        let due = self.expires.filter(is_new).zip(left);
        self.due = due.map(|(end, left)| end - dice.shorten(left) / 5);
    }

    /// Returns when the client connects again, if it will.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether the client has to connect again now.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due {
            self.renewed = self.expires;
        }
        is_due
    }

    /// Notes that the client gives up its connection for another one.
    pub(super) const fn begin(&mut self) {
        self.is_under_way = true;
    }

    /// Ends a renewal, with or without success. Returns whether one was under way.
    pub(super) const fn finish(&mut self) -> bool {
        std::mem::replace(&mut self.is_under_way, false)
    }
}
