//! Broadcasts among the bare WebSockets of one path.
//!
//! They go through a topic, which each socket reads at its own speed. So a slow client delays nobody, and the topic's
//! limits bound what waits for it.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::WebSocket;
use crate::{
    api::{
        subscription::{Subscription, SubscriptionEvent},
        topic::{PublishError, Receipt, Topic},
    },
    base::Tasks,
    id::TopicName,
    message::Message,
    proto::{CloseCode, StartAt},
};

/// What comes before the path in the name of the topic. The path's own topic is the application's.
const PREFIX: &str = "@sockets";

impl WebSocket {
    /// Sends a message of at most 1 MiB to all bare WebSockets of this [path](Self::path), on every node. Unlike with
    /// [`Session::broadcast`](crate::Session::broadcast), the sender gets it too.
    ///
    /// A socket gets broadcasts once [`open`](crate::WebSocketHandler::open) has accepted it. They go through the topic
    /// `@sockets/PATH`, with its [limits](crate::Limits). A client that reads so slowly that a limit drops a message is
    /// closed as a [slow consumer](CloseCode::SlowConsumer).
    ///
    /// Each publishing [filter](crate::Builder::filter) that matches the path or that topic runs once.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was sent.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Close, Message, Node, WebSocket};
    ///
    /// async fn chat(socket: WebSocket, message: Message) -> Result<(), Close> {
    ///     socket.broadcast(message).await?;
    ///     Ok(())
    /// }
    ///
    /// let builder = Node::builder("chat").websocket("/chat/{room}", chat);
    /// # drop(builder);
    /// ```
    pub async fn broadcast(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        self.shared_topic().publish_from(self.path(), message.into())
    }

    /// Returns the path whose broadcasts go through `topic`, if its name tells.
    #[cfg(feature = "control")]
    pub(crate) fn path_of_broadcasts(topic: &TopicName) -> Option<TopicName> {
        TopicName::parse(topic.strip_prefix(PREFIX).filter(|path| path.starts_with('/'))?).ok()
    }

    /// Returns the topic for this path's broadcasts. All versions must agree on its name. A path that does not fit is
    /// replaced by its digest.
    fn shared_topic(&self) -> Topic {
        let name = TopicName::parse(&format!("{PREFIX}{}", self.path())).unwrap_or_else(|_| {
            let digest = URL_SAFE_NO_PAD.encode(digest(&SHA256, self.path().as_bytes()));
            TopicName::parse(&format!("{PREFIX}%{digest}")).expect("a digest is short and plain")
        });
        Topic::new(name, Arc::clone(&self.inner.hub))
    }
}

/// Passes broadcasts on to one socket, until this is dropped.
pub(crate) struct BroadcastReader {
    /// Begins before the client's upgrade is answered, so that the client misses nothing after that answer.
    waiting: Mutex<Option<Subscription>>,
    dropped: CancellationToken,
}

impl BroadcastReader {
    pub(crate) fn new(socket: &WebSocket) -> Self {
        let subscription = socket.shared_topic().subscribe(StartAt::Now);
        Self { waiting: Mutex::new(Some(subscription)), dropped: CancellationToken::new() }
    }

    /// Begins to send, once the handler has accepted the socket.
    pub(crate) fn start(&self, socket: WebSocket, tasks: &Tasks) {
        let Some(subscription) = self.waiting.lock().take() else { return };
        let dropped = self.dropped.clone();
        tasks.spawn(Span::current(), async move {
            dropped.run_until_cancelled(forward(subscription, socket)).await;
        });
    }
}

impl Drop for BroadcastReader {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

/// Sends each broadcast to the socket. Closes the socket after a gap.
async fn forward(mut subscription: Subscription, socket: WebSocket) {
    while let Some(event) = subscription.next().await {
        let SubscriptionEvent::Message(published) = event else {
            return socket.close(CloseCode::SlowConsumer.get(), "the client has missed broadcasts");
        };
        if socket.send(published.message).await.is_err() {
            return;
        }
    }
}
