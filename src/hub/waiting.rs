//! [`Hub::until`]: lets a task wait for a condition on the core.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Notify, time::sleep_until};

use super::Hub;
use crate::base::clock;

/// Between two checks, a task pauses for one part in this many of the time that it has waited so far.
const PAUSE_SHARE: u32 = 16;
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

impl Hub {
    /// Waits until `condition` returns true. It is checked at once, and again after the core has changed. So it must
    /// depend only on what the hub's lock guards, and not on the time.
    ///
    /// A busy core changes all the time. So the checks become rarer as the wait goes on, which can prolong it by a
    /// sixteenth.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until(&self, mut condition: impl FnMut() -> bool) {
        let began = clock::now();
        loop {
            let mut changed = pin!(self.changes.changed.notified());
            changed.as_mut().enable();
            // The condition takes the lock after this. So each change is either seen by it, or sees this flag.
            self.changes.has_waiters.store(true, Relaxed);
            if condition() {
                return;
            }
            let checked = clock::now();
            let pause = ((checked - began) / PAUSE_SHARE).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            changed.await;
            sleep_until((checked + pause).into()).await;
        }
    }
}

/// Wakes the tasks that wait in [`Hub::until`].
#[derive(Debug, Default)]
pub(super) struct ChangeSignal {
    /// Saves the cost of a notification while no task waits.
    has_waiters: AtomicBool,
    changed: Notify,
}

impl ChangeSignal {
    /// Wakes all waiting tasks. Call it after each change, once the lock is released.
    pub(super) fn notify(&self) {
        if self.has_waiters.load(Relaxed) && self.has_waiters.swap(false, Relaxed) {
            self.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::{
        base::Tasks,
        id::{NodeId, TopicName},
        proto::{CoreLimits, Recipients},
    };

    fn hub() -> Hub {
        Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_condition_is_checked_again_only_after_a_change_and_then_at_once() {
        let hub = hub();
        let topic = TopicName::parse("/a").unwrap();
        let began = clock::now();
        let checks = Cell::new(0);
        let waiting = hub.until(|| {
            checks.set(checks.get() + 1);
            hub.read(|core| core.replica().topics().by_name(&topic).is_some())
        });
        let publishing = async {
            sleep(Duration::from_secs(60)).await;
            hub.with(|core, now| core.publish(&topic, Recipients::Everyone, "m".into(), now))
        };
        tokio::join!(waiting, publishing).1.unwrap();
        assert_eq!((checks.get(), (clock::now() - began).as_secs()), (2, 60));
    }

    #[tokio::test(start_paused = true)]
    async fn a_core_that_keeps_changing_causes_few_checks() {
        let hub = hub();
        let mut checks = 0;
        let waiting = hub.until(|| {
            checks += 1;
            hub.with(|_, _| false)
        });
        assert!(timeout(Duration::from_secs(10), waiting).await.is_err());
        assert!((50..150).contains(&checks), "{checks}");
    }
}
