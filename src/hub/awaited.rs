//! Counts the messages that somebody waits for, in all topics, a slice at a time.

use std::{
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tracing::Span;

use super::Hub;
use crate::{id::TopicName, proto::Core};

/// After how many topics, sessions and messages a slice ends.
const SLICE_STEPS: usize = 5_000;

/// The pause between two slices.
const PAUSE: Duration = Duration::from_millis(10);

/// The pause after a count that has taken several slices.
const PAUSE_BETWEEN_COUNTS: Duration = Duration::from_secs(1);

/// The result of the last complete count.
#[derive(Debug, Default)]
pub(super) struct LastCount {
    messages: Mutex<Option<u64>>,
    is_counting: AtomicBool,
}

impl Hub {
    /// Returns how many kept messages a session or a subscription has yet to get.
    ///
    /// A count that takes more than one slice continues in the background, so that no caller waits for it. Until it
    /// is complete, this returns the count before, if there was one.
    ///
    /// A slice is as many topics as are counted while the core's lock is held once.
    pub(crate) fn awaited(self: &Arc<Self>) -> Option<u64> {
        if !self.awaited.is_counting.swap(true, Relaxed) {
            let mut count = Count::default();
            if self.try_complete_count(&mut count) {
                self.awaited.is_counting.store(false, Relaxed);
            } else {
                let hub = Arc::clone(self);
                self.tasks().spawn(Span::current(), async move {
                    hub.tasks().until_cancelled(hub.finish_count(count)).await;
                });
            }
        }
        *self.awaited.messages.lock()
    }

    /// Counts the remaining slices with pauses between them, and then allows the next count.
    async fn finish_count(&self, mut count: Count) {
        loop {
            tokio::time::sleep(PAUSE).await;
            if self.try_complete_count(&mut count) {
                break;
            }
        }
        tokio::time::sleep(PAUSE_BETWEEN_COUNTS).await;
        self.awaited.is_counting.store(false, Relaxed);
    }

    /// Counts one slice. Returns whether it was the last, and then records the result.
    fn try_complete_count(&self, count: &mut Count) -> bool {
        let is_complete = self.read(|core| count.try_add_remaining(core));
        if is_complete {
            *self.awaited.messages.lock() = Some(count.messages);
        }
        is_complete
    }
}

/// A count that is under way.
#[derive(Default)]
struct Count {
    last_topic: Option<TopicName>,
    messages: u64,
}

impl Count {
    /// Adds the undelivered messages of the topics after `self.last_topic` to the count. Returns true once all topics
    /// are counted. After `SLICE_STEPS` steps of work, remembers the topic that it has reached, and returns false.
    fn try_add_remaining(&mut self, core: &Core) -> bool {
        let last_topic = self.last_topic.take();
        let from = last_topic
            .as_ref()
            .map_or(Bound::Unbounded, |last_topic| Bound::Excluded(last_topic.as_str()));
        let mut steps = 0;
        for (name, key) in core.view().topics_from(from) {
            self.messages += core.view().awaited(key, &mut steps);
            if steps >= SLICE_STEPS {
                self.last_topic = Some(name.clone());
                return false;
            }
        }
        true
    }
}
