//! Decides how long the client waits before it connects again.
//!
//! The client also connects again to renew its credential, before the node ends the connection.

use std::time::{Duration, Instant};

use tokio_tungstenite::tungstenite::http::HeaderMap;

use crate::proto::{Backoff, dice::Dice};

/// The waits of a client, which double with each round of its URLs that fails.
#[derive(Debug)]
pub(super) struct ReconnectBackoff {
    /// How many URLs the application has given.
    urls: usize,
    /// How many attempts have failed since a connection has proved stable.
    failed_attempts: usize,
}

impl ReconnectBackoff {
    /// The first wait, before jitter.
    pub(super) const SHORTEST: Duration = Duration::from_millis(50);

    /// The longest time from the beginning of one round to that of the next, unless a node refuses the client.
    pub(super) const LONGEST: Duration = Duration::from_secs(4);

    /// The longest wait after a 429 that names no time, before jitter.
    pub(super) const LONGEST_LIMITED: Duration = Duration::from_secs(5);

    /// The longest wait after credentials were refused. A good credential may have to wait this long.
    pub(super) const LONGEST_REFUSED: Duration = Duration::from_secs(9);

    pub(super) const fn new(urls: usize) -> Self {
        Self { urls, failed_attempts: 0 }
    }

    /// Counts the end of a connection, or a failure at one of the application's URLs.
    pub(super) const fn handle_failure(&mut self) {
        self.failed_attempts = self.failed_attempts.saturating_add(1);
    }

    /// Resets the backoff after a connection has proved stable.
    pub(super) const fn handle_success(&mut self) {
        self.failed_attempts = 0;
    }

    /// Returns the wait between two rounds. The longest ones have little jitter, so that the rounds stay rare.
    pub(super) fn pause(&self, dice: &mut Dice) -> Duration {
        let longest = Self::LONGEST * 3 / 4 + dice.shorten(Self::LONGEST / 4);
        self.wait(Self::LONGEST * 2, dice).min(longest)
    }

    /// Returns the wait after the last failure, which is `longest` at most.
    pub(super) fn wait(&self, longest: Duration, dice: &mut Dice) -> Duration {
        let rounds =
            u32::try_from(self.failed_attempts.saturating_sub(1) / self.urls).unwrap_or(u32::MAX);
        dice.shorten(Backoff { first: Self::SHORTEST, longest }.pause(rounds))
    }
}

/// How much later than the previous credential a new one must expire for its renewal to be scheduled.
const LATER: Duration = Duration::from_secs(1);

/// For how long after a failed fetch further attempts reuse the previous credential at once. Otherwise each dead node
/// would cost another wait for the token service.
const SKIP_FETCH_FOR: Duration = Duration::from_secs(5);

/// Schedules the reconnects that renew a client's credential.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    /// The expiry of the credential that a node accepted last.
    expires_at: Option<Instant>,
    /// When the client reconnects to present a new credential.
    renew_at: Option<Instant>,
    /// The expiry of the last credential whose renewal was due. A credential is renewed only once. Otherwise
    /// the client would reconnect in a loop if the application has no newer one.
    last_renewed_expiry: Option<Instant>,
    /// True from the moment at which the client gives up its connection, until it has another one.
    is_under_way: bool,
    /// True if a header takes time to fetch. The client then keeps its connection until it has the new value.
    pub(super) fetches_first: bool,
    /// True while a renewal is due, and waits for such a value.
    pub(super) needs_fetch: bool,
    /// The headers that were fetched for the next attempt to connect.
    pub(super) fetched: HeaderMap,
    /// True from a node's hello until a node refuses the credential, or the application says that it has another one.
    pub(super) may_reuse: bool,
    /// When the fetch for an attempt has last failed, since the last hello.
    fetch_failed_at: Option<Instant>,
}

impl Renewal {
    /// Schedules the renewal of an accepted credential, which expires in `millis`, or never if `None`.
    ///
    /// Schedules nothing if the credential expires no more than `LATER` after the one that was last renewed. Otherwise
    /// the client would reconnect in a loop while the application has no newer credential.
    pub(super) fn handle_accepted(&mut self, millis: Option<u64>, dice: &mut Dice, now: Instant) {
        let left = millis.map(Duration::from_millis);
        self.expires_at = left.and_then(|left| now.checked_add(left));
        let is_new =
            |end: &Instant| self.last_renewed_expiry.is_none_or(|last| *end > last + LATER);
        // Renew with 10 to 20 % of the lifetime left. The jitter spreads out the clients' reconnects.
        let due = self.expires_at.filter(is_new).zip(left);
        self.renew_at = due.map(|(end, left)| end - dice.shorten(left) / 5);
        let is_same_credential = self.expires_at.is_some() && due.is_none();
        self.needs_fetch &= is_same_credential;
        self.may_reuse = true;
        self.fetch_failed_at = None;
    }

    /// Records that the fetch for an attempt has failed. Returns true for the first failure since the last hello.
    pub(super) const fn record_failed_fetch(&mut self, now: Instant) -> bool {
        self.fetch_failed_at.replace(now).is_none()
    }

    pub(super) fn has_fetch_just_failed(&self, now: Instant) -> bool {
        self.fetch_failed_at.is_some_and(|at| now < at + SKIP_FETCH_FOR)
    }

    /// Returns whether the last connection's credential may stand in for one that cannot be fetched.
    pub(super) fn is_reusable(&self, now: Instant) -> bool {
        self.fetches_first && self.may_reuse && self.expires_at.is_none_or(|end| now < end)
    }

    /// Returns when the client reconnects to present a new credential, if that is scheduled.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.renew_at
    }

    /// Returns whether a renewal is due now, and if so removes it from the schedule.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.renew_at.take_if(|due| *due <= now).is_some();
        if is_due {
            self.last_renewed_expiry = self.expires_at;
        }
        is_due
    }

    /// Forgets all about the previous user's credential.
    pub(super) fn forget(&mut self) {
        *self = Self { fetches_first: self.fetches_first, ..Self::default() };
    }

    /// Marks the start of a renewal: the client drops its connection to open a new one.
    pub(super) const fn begin(&mut self) {
        self.is_under_way = true;
    }

    pub(super) const fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// Ends the current renewal, whether or not it has connected. Returns false if none was under way.
    pub(super) const fn try_finish(&mut self) -> bool {
        std::mem::replace(&mut self.is_under_way, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_with_each_round_of_the_urls() {
        let mut backoff = ReconnectBackoff::new(3);
        let mut dice = Dice::new(1);
        for round in 0..10 {
            for _ in 0..3 {
                backoff.handle_failure();
                let pause = backoff.pause(&mut dice);
                let longest =
                    (ReconnectBackoff::SHORTEST * (1 << round)).min(ReconnectBackoff::LONGEST);
                assert!((longest / 2..longest).contains(&pause), "{pause:?} in round {round}");
            }
        }
        backoff.handle_success();
        assert!(backoff.pause(&mut dice) < ReconnectBackoff::SHORTEST);
    }
}
