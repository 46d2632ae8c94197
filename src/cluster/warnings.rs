//! Counts what other nodes do wrong, and logs it once a minute at most.
//!
//! Anybody can send us invalid data, as often as they like. It must not fill the log, but an operator must
//! see that there is some, and how much.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{debug, warn};

use crate::base::clock;

/// Something that is wrong with another node, or with how to find it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Offence {
    /// Its beacon is forged or damaged.
    Beacon,
    /// The TLS handshake failed because one side rejected the other's certificate. The usual cause is a
    /// different secret.
    Handshake,
    /// It is on this machine, and has another cluster name or secret.
    Neighbor,
    /// This node rejected its greeting.
    Greeting,
    /// It sent an invalid frame.
    Frame,
    /// It sent gossip that is invalid, or would do harm.
    Gossip,
    /// A name does not resolve.
    Lookup,
}

impl Offence {
    fn sentence(self) -> &'static str {
        match self {
            Self::Beacon => "ignored a forged or damaged beacon",
            Self::Handshake => {
                "rejected a peer: its secret, cluster name or certificate authority differs from this \
                 node's. Check `Builder::security` on both"
            }
            Self::Neighbor => {
                "this node is alone, and another node on this machine has a different cluster name or \
                 secret. If they belong together, give both the same `Builder::secret_file`"
            }
            Self::Greeting => "rejected a peer",
            Self::Frame => "closed the link to a peer that sent an invalid frame",
            Self::Gossip => "ignored an invalid gossip message",
            Self::Lookup => "cannot look up other nodes",
        }
    }
}

/// How often each offence has happened.
#[derive(Debug, Default)]
pub(crate) struct Warnings(Mutex<BTreeMap<Offence, Count>>);

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    total: u64,
    warned: Option<(Instant, u64)>,
}

impl Warnings {
    /// Counts an offence, and logs a warning unless there was one within the last minute.
    pub(crate) fn note(&self, offence: Offence, who: impl fmt::Display, why: impl fmt::Display) {
        let sentence = offence.sentence();
        match self.count(offence, clock::now()) {
            Some(times) => warn!(%who, %why, times, "{sentence}"),
            None => debug!(%who, %why, "{sentence}"),
        }
    }

    /// Counts an offence. If a warning is due, returns the number of such offences since the last warning.
    fn count(&self, offence: Offence, now: Instant) -> Option<u64> {
        let mut counts = self.0.lock();
        let count = counts.entry(offence).or_default();
        count.total += 1;
        let is_recent = |(at, _): (Instant, u64)| now.saturating_duration_since(at) < WARN_EVERY;
        if count.warned.is_some_and(is_recent) {
            return None;
        }
        let before = count.warned.replace((now, count.total)).map_or(0, |(_, total)| total);
        Some(count.total - before)
    }
}

/// The least time between two warnings of the same kind.
const WARN_EVERY: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offence_is_logged_at_once_and_then_once_a_minute_with_its_count() {
        let (warnings, start) = (Warnings::default(), clock::now());
        assert_eq!(warnings.count(Offence::Beacon, start), Some(1));
        assert_eq!(warnings.count(Offence::Gossip, start), Some(1));
        for _ in 0..1000 {
            let soon = start + WARN_EVERY - Duration::from_millis(1);
            assert_eq!(warnings.count(Offence::Beacon, soon), None);
        }
        assert_eq!(warnings.count(Offence::Beacon, start + WARN_EVERY), Some(1001));
        assert_eq!(warnings.count(Offence::Beacon, start + WARN_EVERY), None);
    }
}
