//! Reads topics for a bridge that sends them to a broker.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use futures_util::FutureExt;
use tokio::time::timeout;

use super::{BridgeTask, deduplication_key::DeduplicationKey, inbound};
use crate::{
    hub::Hub,
    id::{MessageId, TopicName},
    message::Message,
    proto::{Entry, Position, Reading, Selection, StartAt, SubscriptionKey},
};

/// The messages that a bridge has yet to send. The topics' logs keep them until the bridge reads them, or the
/// outbox is dropped.
pub(super) struct Outbox {
    hub: Arc<Hub>,
    key: SubscriptionKey,
}

impl Outbox {
    pub(super) fn new(hub: &Arc<Hub>, topics: &Selection, start: &StartAt) -> Self {
        let (key, _) = hub.subscribe(topics.clone(), start);
        Self { hub: Arc::clone(hub), key }
    }

    /// Waits for the next messages that did not come through a bridge. If only bridged messages arrive for a
    /// while, returns an empty batch that only advances the position.
    pub(super) async fn next(&self, task: &BridgeTask) -> BrokerBatch {
        let mut batch = BrokerBatch { messages: Vec::new(), position: Position::new(), bytes: 0 };
        batch.add(self.read().await, task);
        // Limits the rate of empty batches, because the broker may have to store each position.
        let skipping_bridged = async {
            while batch.messages.is_empty() {
                batch.add(self.read().await, task);
            }
        };
        let _ = timeout(MOVE_EVERY, skipping_bridged).await;
        while !batch.is_complete()
            && let Some(read) = self.read().now_or_never()
        {
            batch.add(read, task);
        }
        batch
    }

    /// Waits for the next messages. Waits for ever once the node has failed.
    async fn read(&self) -> Vec<Reading> {
        poll_fn(|cx| match self.hub.read_subscription(self.key, cx) {
            Some((read, _)) if !read.is_empty() => Poll::Ready(read),
            _ => Poll::Pending,
        })
        .await
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.hub.unsubscribe(self.key);
    }
}

/// A message for the broker.
pub(super) struct Outgoing {
    pub(super) id: MessageId,
    /// Its place in positions.
    pub(super) place: MessageId,
    pub(super) deduplication_key: Option<DeduplicationKey>,
    pub(super) topic: TopicName,
    pub(super) message: Message,
}

/// Some messages for the broker, in order.
pub(super) struct BrokerBatch {
    pub(super) messages: Vec<Outgoing>,
    /// Every message before this position is in this batch or in an earlier one. A batch of several topics can
    /// have messages after this position.
    pub(super) position: Position,
    bytes: usize,
}

impl BrokerBatch {
    /// Adds messages from the topics, except those that came through a bridge. Advances the position, and reports gaps.
    fn add(&mut self, read: Vec<Reading>, task: &BridgeTask) {
        for reading in read {
            match reading {
                Reading::Message { entry, position } => {
                    self.position = position;
                    if !is_from_bridge(&entry) {
                        let id = entry.id();
                        let topic = entry.topic().clone();
                        let message = entry.message().clone();
                        self.bytes += message.len();
                        let place = entry.place();
                        let deduplication_key = DeduplicationKey::of(&entry, &task.cluster);
                        self.messages.push(Outgoing {
                            id,
                            place,
                            deduplication_key,
                            topic,
                            message,
                        });
                    }
                }
                // A gap that an inbound bridge has published is not forwarded.
                Reading::Missed { position, .. } => self.position = position,
                Reading::Gap { gap, position } => {
                    self.position = position;
                    task.handle_topic_gap(&gap);
                }
            }
        }
    }

    /// Returns whether the batch is ready to send: its position covers all its messages, or it is full.
    fn is_complete(&self) -> bool {
        let is_full = self.messages.len() >= MAX_MESSAGES || self.bytes >= MAX_BYTES;
        is_full || self.messages.iter().all(|sent| self.position.covers(sent.place))
    }
}

fn is_from_bridge(entry: &Entry) -> bool {
    let key = entry.cause().and_then(|cause| cause.published_key());
    key.is_some_and(|key| key.to_string().starts_with(inbound::MARK))
}

/// How many messages a batch may have before the bridge sends it, although its position does not cover all of
/// them.
const MAX_MESSAGES: usize = 1_024;

const MAX_BYTES: usize = 4 << 20;

/// How often an outbound bridge advances its position while it has only bridged messages, which it skips.
const MOVE_EVERY: Duration = Duration::from_secs(1);
