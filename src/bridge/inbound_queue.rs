//! The messages that a broker has sent, while a bridge is still busy with earlier ones.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A bounded queue for a source without backpressure. It drops the messages that exceed its limit.
pub(super) struct InboundQueue<'a, T> {
    report: LossCallback<'a>,
    state: Mutex<QueueState<T>>,
    message_queued: Notify,
}

/// A callback that receives the number of lost messages, and the reason.
type LossCallback<'a> = Box<dyn Fn(u64, &str) + Send + Sync + 'a>;

struct QueueState<T> {
    /// How many lost messages were not reported yet.
    unreported_losses: u64,
    messages: VecDeque<(QueuedMessage<T>, usize)>,
    bytes: usize,
    /// How many messages were dropped since the last one that was queued.
    lost: u64,
}

/// A queued message, and how many messages were lost just before it.
pub(super) struct QueuedMessage<T> {
    pub(super) message: T,
    #[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only topics get gaps"))]
    pub(super) lost: u64,
}

impl<'a, T> InboundQueue<'a, T> {
    pub(super) fn new(report: impl Fn(u64, &str) + Send + Sync + 'a) -> Self {
        let state =
            QueueState { messages: VecDeque::new(), bytes: 0, lost: 0, unreported_losses: 0 };
        Self { report: Box::new(report), state: Mutex::new(state), message_queued: Notify::new() }
    }

    /// Queues a message of size `bytes`, or drops it if the queue is full. `lost` is the number of messages that
    /// were lost just before this one.
    pub(super) fn push(&self, message: T, bytes: usize, lost: u64) {
        let mut state = self.state.lock();
        let cost = bytes + OVERHEAD_BYTES;
        state.lost += lost;
        state.unreported_losses += lost;
        if state.bytes > 0 && state.bytes + cost > MAX_BYTES {
            state.lost += 1;
            state.unreported_losses += 1;
            return;
        }
        state.bytes += cost;
        let lost = std::mem::take(&mut state.lost);
        state.messages.push_back((QueuedMessage { message, lost }, cost));
        drop(state);
        self.message_queued.notify_one();
    }

    /// Waits for the next messages, and takes at most this many.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready loses no message.
    pub(super) async fn next(&self, at_most: usize) -> Vec<QueuedMessage<T>> {
        loop {
            let taken = self.take(at_most);
            if !taken.is_empty() {
                return taken;
            }
            self.message_queued.notified().await;
        }
    }

    /// Removes up to `at_most` messages from the queue, and reports the messages that were lost since the last call.
    fn take(&self, at_most: usize) -> Vec<QueuedMessage<T>> {
        let mut state = self.state.lock();
        let count = state.messages.len().min(at_most);
        let taken: Vec<_> = state.messages.drain(..count).collect();
        state.bytes -= taken.iter().map(|(_, cost)| cost).sum::<usize>();
        let lost = std::mem::take(&mut state.unreported_losses);
        drop(state);
        if lost > 0 {
            (self.report)(
                lost,
                "they came faster than this cluster takes them. A stream would keep them",
            );
        }
        taken.into_iter().map(|(arrived, _)| arrived).collect()
    }
}

impl<T> Drop for InboundQueue<'_, T> {
    /// Reports the messages that are still queued as lost, together with earlier losses that were not reported yet.
    fn drop(&mut self) {
        let state = self.state.get_mut();
        let lost = state.unreported_losses + state.messages.len() as u64;
        if lost > 0 {
            (self.report)(
                lost,
                "they were still queued when the bridge was interrupted. A stream would keep them",
            );
        }
    }
}

/// How much memory the messages may take.
const MAX_BYTES: usize = 64 << 20;

/// How much memory each message takes in addition to its contents, about.
const OVERHEAD_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_dropped_by_a_full_queue_are_reported_with_the_next_message() {
        let reported = Mutex::new(Vec::new());
        let waiting = InboundQueue::new(|lost, _| reported.lock().push(lost));
        for number in 0..5 {
            waiting.push(number, MAX_BYTES / 3, 0);
        }
        let read = async |at_most| {
            let read = waiting.next(at_most).await.into_iter();
            read.map(|arrived| (arrived.message, arrived.lost)).collect::<Vec<_>>()
        };
        assert_eq!(read(1).await, [(0, 0)]);
        waiting.push(5, 1, 2);
        assert_eq!(read(9).await, [(1, 0), (5, 5)]);
        waiting.push(6, MAX_BYTES * 2, 0);
        assert_eq!(read(9).await, [(6, 0)], "a single message always finds room");
        waiting.push(7, 1, 0);
        drop(waiting);
        assert_eq!(*reported.lock(), [3, 2, 1], "each loss is reported without a later message");
    }
}
