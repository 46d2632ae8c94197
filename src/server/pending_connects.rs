//! [`PendingConnects`]: whether requests to connect wait in this node.
//!
//! A client whose attempt is silent probes the same URL. If the node that answers is not busy, the attempt hangs
//! elsewhere, such as on a frozen node behind a balancer. If it is busy, another attempt would only wait as well.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The node counts as busy once requests have been waiting for this long without a break.
const BUSY_AFTER: Duration = Duration::from_millis(500);

/// Counts the requests to connect that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct PendingConnects(Mutex<Option<BusyPeriod>>);

/// A period in which at least one request was waiting at all times.
#[derive(Debug)]
struct BusyPeriod {
    since: Instant,
    requests: usize,
}

/// One request that waits, until this is dropped.
#[derive(Debug)]
pub(super) struct PendingConnect<'a>(&'a PendingConnects);

impl PendingConnects {
    pub(super) fn enter(&self, now: Instant) -> PendingConnect<'_> {
        self.0.lock().get_or_insert(BusyPeriod { since: now, requests: 0 }).requests += 1;
        PendingConnect(self)
    }

    pub(super) fn is_busy(&self, now: Instant) -> bool {
        self.0.lock().as_ref().is_some_and(|period| now > period.since + BUSY_AFTER)
    }
}

impl Drop for PendingConnect<'_> {
    fn drop(&mut self) {
        let mut period = self.0.0.lock();
        match &mut *period {
            Some(BusyPeriod { requests: requests @ 2.., .. }) => *requests -= 1,
            _ => *period = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_node_is_busy_only_while_requests_wait_without_a_break() {
        let waiting = PendingConnects::default();
        let start = clock::now();
        let later = start + 2 * BUSY_AFTER;
        let first = waiting.enter(start);
        assert!(!waiting.is_busy(start + BUSY_AFTER));
        let second = waiting.enter(later);
        drop(first);
        assert!(waiting.is_busy(later));
        drop(second);
        let _third = waiting.enter(later);
        assert!(!waiting.is_busy(later));
    }
}
