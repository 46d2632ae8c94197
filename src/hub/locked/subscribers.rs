//! Wakes the tasks that wait for messages of a subscription.

use std::task::{Context, Poll};

use super::Hub;
use crate::proto::{Budget, Position, Reading, Selection, StartAt, SubscriptionKey};

/// The most that a subscriber takes at once, which bounds what it holds outside the log.
const BUDGET: Budget = Budget { messages: 64, bytes: 1 << 20 };

impl Hub {
    /// Begins a subscription: see [`Core::subscribe`](crate::proto::Core::subscribe). The caller must end it.
    /// Returns also the position at which it begins.
    pub(crate) fn subscribe(
        &self,
        topics: Selection,
        start: &StartAt,
    ) -> (SubscriptionKey, Position) {
        self.locked(|state| state.core.subscribe(topics, start))
    }

    /// Begins an exclusive subscription: see
    /// [`Core::subscribe_exclusively`](crate::proto::Core::subscribe_exclusively). The caller must end it.
    pub(crate) fn subscribe_exclusively(
        &self,
        name: &str,
        topics: Selection,
        start: &StartAt,
    ) -> (SubscriptionKey, Position) {
        self.with(|core, now| core.subscribe_exclusively(name, topics, start, now))
    }

    /// Waits until a subscription has something to read, and returns it. Returns `None` once the node has
    /// failed.
    pub(crate) fn poll_subscription(
        &self,
        key: SubscriptionKey,
        cx: &Context<'_>,
    ) -> Poll<Option<Vec<Reading>>> {
        self.locked(|state| match state.core.read_subscription(key, BUDGET) {
            Some(read) if read.is_empty() => {
                state.subscribers.insert(key, cx.waker().clone());
                Poll::Pending
            }
            read => Poll::Ready(read),
        })
    }

    /// Ends a subscription.
    ///
    /// Never panics, because it is called from `drop`.
    pub(crate) fn unsubscribe(&self, key: SubscriptionKey) {
        let _ = self.try_locked(|state| {
            state.core.unsubscribe(key);
            state.subscribers.remove(&key)
        });
    }
}
