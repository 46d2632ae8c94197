//! [`Backoff`]: the pauses between retries.

use std::time::Duration;

/// Exponential backoff: each pause is twice as long as the one before, up to a limit.
///
/// The caller counts its failures, and adds jitter if many may retry at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
}

impl Backoff {
    /// Creates a backoff from its first and its longest pause, in milliseconds.
    pub(crate) const fn from_millis(first: u64, longest: u64) -> Self {
        Self { first: Duration::from_millis(first), longest: Duration::from_millis(longest) }
    }

    /// Returns the pause that follows `retries` earlier pauses.
    pub(crate) fn pause(self, retries: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(retries)).min(self.longest)
    }

    /// Returns all pauses, without end.
    #[cfg(any(test, feature = "client", feature = "node"))]
    pub(crate) fn pauses(self) -> impl Iterator<Item = Duration> {
        (0..).map(move |retries| self.pause(retries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_never_overflow() {
        let backoff = Backoff::from_millis(100, 500);
        let pauses: Vec<_> = backoff.pauses().take(5).map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [100, 200, 400, 500, 500]);
        assert_eq!(backoff.pause(u32::MAX), backoff.longest);
    }
}
