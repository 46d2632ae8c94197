//! [`Subscription`], with which an application reads topics itself.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_core::{FusedFuture, Stream};
use futures_util::FutureExt;

use super::topic::{Topic, Topics};
use crate::{
    hub::Hub,
    id::{Cause, MessageId, SortKey, TopicName},
    message::Message,
    proto::{Entry, Gap, LeaseState, Position, Reading, Selection, StartAt, SubscriptionKey},
};

/// The messages of a topic, or of all topics that match a pattern, for the application itself.
///
/// This type is a [`Stream`] that ends once the node has been shut down. It reads from the logs that clients
/// read, at its own speed. So a slow subscriber delays nobody, and holds few messages in memory of its own.
///
/// - The log keeps a message until each subscription on this node has read it, within the
///   [limits](crate::Limits) of the topic. If a limit removes a message first, the subscription returns a
///   [gap](SubscriptionEvent::Gap).
/// - Messages that were published on one node to one topic come in that order.
/// - Messages addressed to specific sessions are left out: those of [`Topic::publish_to`] and
///   [`Session::send`](crate::Session::send).
///
/// A subscription to a pattern has one position for all its topics. So it may repeat messages when it resumes.
///
/// # Examples
///
/// ```no_run
/// use exosphere::{StartAt, SubscriptionEvent};
///
/// # async fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
/// # async fn load() -> String { String::new() }
/// # async fn store(text: &str, position: String) {}
/// let last = load().await; // "" at the first start.
/// let start = if last.is_empty() { StartAt::Now } else { StartAt::Position(last.parse()?) };
/// let mut orders = node.topic("/orders")?.subscribe(start);
/// while let Some(event) = orders.next().await {
///     match event {
///         SubscriptionEvent::Message(order) => {
///             store(order.message.as_text().unwrap_or_default(), order.position.to_string()).await;
///         }
///         SubscriptionEvent::Gap(gap) => eprintln!("some messages of {} are lost", gap.topic),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Subscription {
    hub: Arc<Hub>,
    key: SubscriptionKey,
    /// Messages and gaps that were read from the logs but not yet returned.
    unreturned_readings: VecDeque<Reading>,
    position: Position,
    /// The epoch with which the last events were read, if this is an exclusive subscription.
    epoch: Option<u64>,
    /// The changes of `epoch` that were not yet returned, if the application has asked for them.
    lease_events: Option<VecDeque<SubscriptionEvent>>,
    /// Completes when the node shuts down.
    end: Pin<Box<dyn FusedFuture<Output = ()> + Send + Sync>>,
}

/// What a [`Subscription`] returns.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum SubscriptionEvent {
    /// A message.
    Message(PublishedMessage),
    /// Some messages of a topic are gone, for example because a limit was reached before the subscription read them, or
    /// because a broker removed them before a bridge read them. The subscription continues after them.
    Gap(Gap),
    /// This exclusive subscription reads from now on. Only [`Subscription::with_epochs`] returns this.
    Acquired {
        /// A number that is higher for each later reader: see [`Subscription::epoch`].
        epoch: u64,
    },
    /// This exclusive subscription no longer reads, and waits for its next turn. Only
    /// [`Subscription::with_epochs`] returns this.
    Lost,
}

/// A message that was published to a topic.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct PublishedMessage {
    /// The message's id, the same on every node, for ever.
    pub id: MessageId,
    /// The topic.
    pub topic: TopicName,
    /// The message itself.
    pub message: Message,
    /// The message's place in the topic's history. A subscription gets messages from different nodes as they arrive.
    pub order: SortKey,
    /// The position after this message. A subscription that [starts](StartAt::Position) there continues
    /// with the next message, on any node.
    ///
    /// A pattern subscription reads topic by topic, and its position advances only once all topics are read
    /// that far. A subscriber that resumes from it misses nothing, but may get duplicates.
    pub position: Position,
    cause: Option<Cause>,
}

impl PublishedMessage {
    /// Returns a key with which a database can take this message once. Use it rather than the [`id`](Self::id).
    ///
    /// Two nodes that cannot reach each other may both publish one push, one scheduled message, or one message of
    /// [`Topic::publish_once`]. The two messages have different ids, but the same key.
    pub fn key(&self) -> String {
        // `cause` is the message's deduplication tag: a key that it was published with, or the push that led to it.
        match &self.cause {
            Some(cause) if cause.published_key().is_some() => {
                format!("{} {}", self.topic, cause.key)
            }
            Some(Cause { session, key, index }) => format!("{session} {key} {index}"),
            None => self.id.to_string(),
        }
    }

    /// Builds the application's view of a log entry. `position` is the reader's position after that entry.
    pub(super) fn new(entry: &Entry, position: Position) -> Self {
        let id = entry.id();
        let topic = entry.topic().clone();
        let message = entry.message().clone();
        Self {
            id,
            topic,
            message,
            order: entry.sort_key(),
            position,
            cause: entry.cause().cloned(),
        }
    }
}

impl Subscription {
    /// Wraps the core's subscription `key`, which starts at `position`. It ends when the node's tasks are cancelled.
    fn new(hub: &Arc<Hub>, (key, position): (SubscriptionKey, Position)) -> Self {
        let tasks = hub.tasks().clone();
        let end = Box::pin(async move { tasks.cancelled().await }.fuse());
        Self {
            hub: Arc::clone(hub),
            key,
            unreturned_readings: VecDeque::new(),
            position,
            epoch: None,
            lease_events: None,
            end,
        }
    }

    /// Makes an exclusive subscription also return [`Acquired`](SubscriptionEvent::Acquired) before the messages of
    /// each turn, and [`Lost`](SubscriptionEvent::Lost) after them.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{StartAt, SubscriptionEvent};
    ///
    /// # async fn load(epoch: u64) -> u64 { 0 }
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let bids = node.topic("/bids")?.subscribe_exclusive("auction", StartAt::Now);
    /// let mut bids = bids.with_epochs();
    /// let mut price = None;
    /// while let Some(event) = bids.next().await {
    ///     match event {
    ///         SubscriptionEvent::Acquired { epoch } => price = Some(load(epoch).await),
    ///         SubscriptionEvent::Lost => price = None,
    ///         _ => println!("{event:?} at {price:?}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_epochs(mut self) -> Self {
        let acquired = self.epoch.map(|epoch| SubscriptionEvent::Acquired { epoch });
        self.lease_events.get_or_insert_with(|| acquired.into_iter().collect());
        self
    }

    /// Returns the epoch in which this exclusive subscription has read its last event. Returns `None` if it waits.
    ///
    /// Each later reader has a higher epoch, which is below 2^53. A reader may be replaced while it handles a message.
    /// So store the epoch with each write, and let the database refuse a write with a lower one.
    ///
    /// Epochs derive from wall-clock time. When a partition heals, the remaining reader acquires a new epoch if the
    /// other reader's epoch was higher.
    ///
    /// If your database rejects a stale epoch, drop the subscription without calling `next`, and subscribe again. The
    /// next active reader gets a higher epoch, and receives the unacknowledged message again.
    ///
    /// Epochs keep increasing even when the whole cluster restarts. Without disk stores, that needs correct clocks.
    pub fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    /// Updates the epoch from the lease, and queues `Lost` and `Acquired` events if the application has asked for them.
    fn apply_lease_state(&mut self, state: LeaseState) {
        let epoch = match state {
            LeaseState::Holding { epoch } => Some(epoch),
            LeaseState::Waiting => None,
            LeaseState::InDoubt => return,
        };
        let before = std::mem::replace(&mut self.epoch, epoch);
        if let Some(changes) = self.lease_events.as_mut().filter(|_| before != epoch) {
            changes.extend(before.map(|_| SubscriptionEvent::Lost));
            changes.extend(epoch.map(|epoch| SubscriptionEvent::Acquired { epoch }));
        }
    }

    /// Waits for the next message or gap. Returns `None` once the node has been shut down.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<SubscriptionEvent> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the position after all events returned so far. Before the first event, this is the
    /// subscription's start position.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Converts a message or gap that was read from the log into an event, and moves the position past it.
    fn advance(&mut self, reading: Reading) -> SubscriptionEvent {
        match reading {
            Reading::Message { entry, position } => {
                self.position = position.clone();
                SubscriptionEvent::Message(PublishedMessage::new(&entry, position))
            }
            Reading::Gap { gap, position } | Reading::Missed { gap, position } => {
                self.position = position;
                SubscriptionEvent::Gap(gap)
            }
        }
    }
}

impl Stream for Subscription {
    type Item = SubscriptionEvent;

    /// Yields the next event: first changes of an exclusive subscription's lease, then the messages and gaps already
    /// read, and then new ones from the core. Ends when the node or the subscription does.
    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<SubscriptionEvent>> {
        let this = self.get_mut();
        loop {
            if let Some(change) = this.lease_events.as_mut().and_then(VecDeque::pop_front) {
                return Poll::Ready(Some(change));
            }
            if let Some(reading) = this.unreturned_readings.pop_front() {
                return Poll::Ready(Some(this.advance(reading)));
            }
            if this.end.as_mut().poll(cx).is_ready() || this.end.is_terminated() {
                return Poll::Ready(None);
            }
            let Some((read, lease)) = this.hub.read_subscription(this.key, cx) else {
                return Poll::Ready(None);
            };
            this.apply_lease_state(lease);
            this.unreturned_readings = read.into();
            if this.unreturned_readings.is_empty()
                && this.lease_events.as_ref().is_none_or(VecDeque::is_empty)
            {
                return Poll::Pending;
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.unsubscribe(self.key);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Topic {
    /// Reads this topic in the application itself: see [`Subscription`].
    pub fn subscribe(&self, start: StartAt) -> Subscription {
        let topics = Selection::Topic(self.name().clone());
        Subscription::new(&self.hub, self.hub.subscribe(topics, &start))
    }

    /// Reads this topic on one node of the cluster. Of all subscriptions to it with the same name, on whichever
    /// nodes, only one returns messages, and the others wait. If its node dies, another one continues about two
    /// seconds later.
    ///
    /// Requesting the next message confirms the previous one. After a crash, the messages of about the last 0.4 s may
    /// be redelivered on another node. If both sides of a partition work, one subscription reads on each. When the partition
    /// heals, the remaining reader skips the messages that the other one handled.
    ///
    /// The first subscription begins at `start`, and every later one where the last reader was. Messages wait for it
    /// on all nodes, within the limits of the topic. [`Subscription::with_epochs`] says when its turn begins and ends.
    ///
    /// At startup, a node with seeds or a store waits up to 2 s for its peers before reading. After a pause of its
    /// process, it waits up to 5 s. It cannot notice a pause that also stops its monotonic clock, as a suspend of the
    /// machine does. Tower Control's `GET /api/v1/subscriptions` shows which node is reading.
    ///
    /// A node that shuts down waits up to 5 s for the confirmation of the current message.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{StartAt, SubscriptionEvent};
    ///
    /// # async fn send_mail(text: &str) {}
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let mut orders = node.topic("/orders")?.subscribe_exclusive("mailer", StartAt::Now);
    /// while let Some(event) = orders.next().await {
    ///     if let SubscriptionEvent::Message(order) = event {
    ///         send_mail(order.message.as_text().unwrap_or_default()).await;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn subscribe_exclusive(&self, name: &str, start: StartAt) -> Subscription {
        let topics = Selection::Topic(self.name().clone());
        Subscription::new(&self.hub, self.hub.subscribe_exclusively(name, topics, &start))
    }

    /// Makes the cluster forget an exclusive subscription, so that no message waits for it any more. Drop it on all
    /// nodes first. Returns false if the cluster has no such subscription, or if this node is shutting down.
    ///
    /// Without this call, an abandoned subscription lasts 30 days. Meanwhile, each message that expires unread is
    /// reported as lost.
    pub fn remove_exclusive(&self, name: &str) -> bool {
        let topics = Selection::Topic(self.name().clone());
        self.hub.with(|core, now| core.remove_exclusive(name, &topics, now)) == Ok(true)
    }
}

impl Topics {
    /// Reads all matching topics in the application itself, those that exist now and those that are created
    /// later: see [`Subscription`].
    pub fn subscribe(&self, start: StartAt) -> Subscription {
        let topics = Selection::Pattern(self.pattern.clone());
        Subscription::new(&self.hub, self.hub.subscribe(topics, &start))
    }

    /// Reads all matching topics on one node of the cluster: see [`Topic::subscribe_exclusive`]. The pattern is
    /// part of the subscription's name.
    ///
    /// After a crash, the next reader may repeat everything since the subscription was last caught up on all its
    /// topics.
    pub fn subscribe_exclusive(&self, name: &str, start: StartAt) -> Subscription {
        let topics = Selection::Pattern(self.pattern.clone());
        Subscription::new(&self.hub, self.hub.subscribe_exclusively(name, topics, &start))
    }

    /// Makes the cluster forget an exclusive subscription to this pattern: see [`Topic::remove_exclusive`].
    pub fn remove_exclusive(&self, name: &str) -> bool {
        let topics = Selection::Pattern(self.pattern.clone());
        self.hub.with(|core, now| core.remove_exclusive(name, &topics, now)) == Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::Tasks, id::NodeId, proto::CoreLimits};

    #[tokio::test(start_paused = true)]
    async fn streams_of_a_topic_keep_returning_none_after_shutdown() {
        let tasks = Tasks::default();
        let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), tasks.clone());
        let topic = Topic::new(TopicName::parse("/a").unwrap(), Arc::new(hub));
        let mut messages = topic.subscribe(StartAt::Now);
        let mut people = topic.presence().changes();
        assert!(people.next().await.is_some());
        tasks.cancel();
        for _ in 0..2 {
            assert_eq!(messages.next().await, None);
            assert!(people.next().await.is_none());
        }
    }
}
