//! The streams of events that a node offers: of sessions and topics, and of members.

use std::{
    future::poll_fn,
    panic::{RefUnwindSafe, UnwindSafe},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_core::Stream;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio_util::sync::ReusableBoxFuture;

use super::Node;
use crate::proto::{MemberEvent, NodeEvent};

/// The events that a node observes, one after the other.
///
/// This type is also a [`Stream`], which ends once the node has been shut down.
#[derive(Debug)]
pub struct NodeEvents(EventReceiver<NodeEvent>);

impl NodeEvents {
    /// Waits for the next event. Returns `None` once the node has been shut down.
    ///
    /// Events that occur while nobody waits are kept, up to 4,096. A slower reader gets the number of
    /// events that it [missed](NodeEvent::Missed).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<NodeEvent> {
        poll_fn(|cx| self.0.poll_next(cx, NodeEvent::Missed)).await
    }
}

impl Stream for NodeEvents {
    type Item = NodeEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.get_mut().0.poll_next(cx, NodeEvent::Missed)
    }
}

impl Node {
    /// Returns the events from now on: of the sessions of the whole cluster, as this node hears of them,
    /// and of the topics and messages of this node. This costs nothing while nobody follows.
    pub fn events(&self) -> NodeEvents {
        NodeEvents(EventReceiver::new(self.inner.hub.follow()))
    }
}

/// The events of a channel, for a caller that polls.
///
/// A receiver can only be polled by the future that borrows it, and forgets its waker when that future is
/// dropped. So this type keeps a future that owns the receiver and returns it.
#[derive(Debug)]
struct EventReceiver<T>(ReusableBoxFuture<'static, Received<T>>);

// A panic cannot leave inconsistent state: the future is replaced as a whole.
impl<T> UnwindSafe for EventReceiver<T> {}
impl<T> RefUnwindSafe for EventReceiver<T> {}

type Received<T> = (Result<T, RecvError>, broadcast::Receiver<T>);

impl<T: Clone + Send + 'static> EventReceiver<T> {
    fn new(receiver: broadcast::Receiver<T>) -> Self {
        Self(ReusableBoxFuture::new(receive(receiver)))
    }

    /// Returns the next event, or the result of `missed` with the number of events that were missed.
    /// Returns `None` once nobody can send any more.
    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        missed: impl FnOnce(u64) -> T,
    ) -> Poll<Option<T>> {
        let (received, receiver) = ready!(self.0.poll(cx));
        self.0.set(receive(receiver));
        Poll::Ready(match received {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(count)) => Some(missed(count)),
            Err(RecvError::Closed) => None,
        })
    }
}

async fn receive<T: Clone>(mut receiver: broadcast::Receiver<T>) -> Received<T> {
    (receiver.recv().await, receiver)
}

/// The events of the cluster's nodes, one after the other.
///
/// This type is also a [`Stream`], which ends once the node has been shut down.
#[derive(Debug)]
pub struct MemberEvents(EventReceiver<MemberEvent>);

impl MemberEvents {
    pub(crate) fn new(events: broadcast::Receiver<MemberEvent>) -> Self {
        Self(EventReceiver::new(events))
    }

    /// Waits for the next event. Returns `None` once the node has been shut down.
    ///
    /// Events that occur while nobody waits are kept, up to 1,024. A slower reader gets the number of
    /// events that it [missed](MemberEvent::Missed).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        poll_fn(|cx| self.0.poll_next(cx, MemberEvent::Missed)).await
    }
}

impl Stream for MemberEvents {
    type Item = MemberEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberEvent>> {
        self.get_mut().0.poll_next(cx, MemberEvent::Missed)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    #[tokio::test]
    async fn next_and_the_stream_return_events_in_order() {
        let (sender, receiver) = broadcast::channel(2);
        let mut events = NodeEvents(EventReceiver::new(receiver));
        assert_eq!(events.next().now_or_never(), None, "nothing has happened");
        assert_eq!(StreamExt::next(&mut events).now_or_never(), None, "nothing has happened");
        for count in 1..=2 {
            sender.send(NodeEvent::Missed(count)).unwrap();
        }
        assert_eq!(events.next().await, Some(NodeEvent::Missed(1)));
        assert_eq!(StreamExt::next(&mut events).await, Some(NodeEvent::Missed(2)));

        let waiting = tokio::join!(StreamExt::next(&mut events), async {
            tokio::task::yield_now().await;
            sender.send(NodeEvent::Missed(3)).unwrap();
        });
        assert_eq!(waiting.0, Some(NodeEvent::Missed(3)), "the waiting reader is woken");

        for count in 4..=9 {
            sender.send(NodeEvent::Missed(count)).unwrap();
        }
        drop(sender);
        let rest: Vec<_> = events.collect().await;
        assert_eq!(rest, [4, 8, 9].map(NodeEvent::Missed), "four events are missed, two are kept");
    }
}
