//! The outgoing queue (`SocketQueue`) of a bare WebSocket, and the events that its handler receives.

use std::{
    borrow::Cow,
    collections::VecDeque,
    mem,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use http::Request;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::mailbox::HandlerCall;
use crate::message::Message;

/// Something to write to a bare WebSocket.
#[derive(Debug)]
pub(crate) enum SocketWrite {
    Message(Message),
    /// A ping with a payload of at most 125 bytes.
    Ping(Bytes),
    /// The close frame. Nothing comes after it.
    Close {
        code: u16,
        reason: Cow<'static, str>,
    },
}

impl SocketWrite {
    fn bytes(&self) -> usize {
        match self {
            Self::Message(message) => message.len(),
            Self::Ping(payload) => payload.len(),
            Self::Close { .. } => 0,
        }
    }

    /// Returns how many bytes of the queue's capacity this item takes. A message larger than the capacity
    /// takes all of it.
    fn cost(&self) -> u32 {
        (WRITE_BYTES + self.bytes()).min(SocketQueue::LIMIT_BYTES) as u32
    }
}

/// The error of a [`SocketQueue`] that has ended: the item was not queued, and no later one will be.
#[derive(Debug)]
pub(crate) struct QueueClosed;

/// The queue of what is to be written to a bare WebSocket. Senders wait until it has room.
#[derive(Debug)]
pub(crate) struct SocketQueue {
    /// One permit for each byte of free capacity. Closed once the queue has ended.
    free_space: Semaphore,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    writes: VecDeque<SocketWrite>,
    /// True once the queue was closed or the connection is gone. Nothing more is queued then.
    is_closed: bool,
    /// The task that writes.
    writer_waker: Option<Waker>,
}

impl SocketQueue {
    /// How many bytes may wait to be written. At the limit, senders wait. A single message may be longer.
    pub(crate) const LIMIT_BYTES: usize = 64 * 1024;

    pub(crate) fn new() -> Self {
        Self { free_space: Semaphore::new(Self::LIMIT_BYTES), queue: Mutex::default() }
    }

    /// Queues something once there is room. The items of one task are written in the order in which
    /// it queued them.
    ///
    /// # Errors
    ///
    /// [`QueueClosed`] if the connection is over, or ends while there is no room.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it is ready, nothing was queued.
    pub(crate) async fn push(&self, write: SocketWrite) -> Result<(), QueueClosed> {
        let room = self.free_space.acquire_many(write.cost()).await.map_err(|_| QueueClosed)?;
        let writer = {
            let mut queue = self.queue.lock();
            if queue.is_closed {
                return Err(QueueClosed);
            }
            room.forget();
            queue.writes.push_back(write);
            queue.writer_waker.take()
        };
        if let Some(waker) = writer {
            waker.wake();
        }
        Ok(())
    }

    /// Ends the queue with a close frame after all that was queued. Does nothing if the queue has
    /// already ended.
    pub(crate) fn close(&self, code: u16, reason: Cow<'static, str>) {
        let mut queue = self.queue.lock();
        if mem::replace(&mut queue.is_closed, true) {
            return;
        }
        queue.writes.push_back(SocketWrite::Close { code, reason });
        let writer = queue.writer_waker.take();
        drop(queue);
        self.free_space.close();
        if let Some(waker) = writer {
            waker.wake();
        }
    }

    /// Removes and returns what is to be written next.
    pub(crate) fn poll_next(&self, cx: &Context<'_>) -> Poll<SocketWrite> {
        let mut queue = self.queue.lock();
        let Some(write) = queue.writes.pop_front() else {
            queue.writer_waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        if queue.writes.is_empty() {
            queue.writes = VecDeque::new(); // An idle connection keeps no buffer.
        }
        drop(queue);
        self.free_space.add_permits(write.cost() as usize);
        Poll::Ready(write)
    }

    /// Ends the queue because the connection is gone, and drops all that was not written.
    pub(crate) fn end(&self) {
        self.free_space.close();
        *self.queue.lock() = Queue { is_closed: true, ..Queue::default() };
    }

    /// Returns whether something can still be queued.
    pub(crate) fn is_open(&self) -> bool {
        !self.queue.lock().is_closed
    }
}

/// The cost of each queued item, in addition to its bytes.
const WRITE_BYTES: usize = 64;

/// A call to the handler of a bare WebSocket.
#[derive(Debug)]
pub(crate) enum SocketCall {
    Opened(Request<()>),
    Message(Message),
    /// A piece of a message that is too long to be handed over as a whole.
    Piece {
        piece: Message,
        is_last: bool,
    },
    Ping(Bytes),
    Pong(Bytes),
    Closed(WebSocketEnd),
}

/// The subprotocol that a client and a node have agreed on for a WebSocket. It is among the extensions of the
/// request in [`SocketCall::Opened`]. It is not logged, because it may be a client's credential.
#[derive(Clone)]
pub(crate) struct Subprotocol(pub(crate) Box<str>);

impl HandlerCall for SocketCall {
    fn bytes(&self) -> usize {
        match self {
            Self::Message(message) | Self::Piece { piece: message, .. } => message.len(),
            Self::Ping(payload) | Self::Pong(payload) => payload.len(),
            Self::Closed(_) | Self::Opened(_) => 0,
        }
    }

    fn is_last(&self) -> bool {
        matches!(self, Self::Closed(_))
    }

    fn is_message(&self) -> bool {
        matches!(self, Self::Message(_) | Self::Piece { .. })
    }
}

/// The reason why a bare WebSocket ended, as reported to its handler.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum WebSocketEnd {
    /// The client closed it, and the node answered with the same code.
    Client {
        /// The client's code, or 1005 if it gave none.
        code: u16,
        /// The client's reason.
        reason: String,
    },
    /// This side closed it: the handler, other code that has the socket, or the node as it shut down.
    Ours {
        /// The code that this side sent.
        code: u16,
        /// The reason that this side sent.
        reason: Cow<'static, str>,
    },
    /// The client violated the WebSocket protocol, and received a close for it.
    Violation {
        /// The code that it received: 1007 for a text that is not UTF-8, otherwise 1002.
        code: u16,
        /// The rule that it broke.
        reason: String,
    },
    /// The connection broke, or the client was silent for too long, or it did not read for too long.
    Lost,
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin, sync::Arc};

    use futures_util::{future::join_all, poll, task::noop_waker};

    use super::*;

    fn message(bytes: usize) -> SocketWrite {
        SocketWrite::Message(Message::binary(vec![0; bytes]))
    }

    fn next(queue: &SocketQueue) -> Option<SocketWrite> {
        match queue.poll_next(&Context::from_waker(&noop_waker())) {
            Poll::Ready(write) => Some(write),
            Poll::Pending => None,
        }
    }

    #[tokio::test]
    async fn a_sender_waits_while_the_queue_is_full() {
        let queue = SocketQueue::new();
        queue.push(message(SocketQueue::LIMIT_BYTES / 2)).await.unwrap();
        let mut long = pin!(queue.push(message(4 * SocketQueue::LIMIT_BYTES)));
        assert!(poll!(&mut long).is_pending(), "a long message waits for all of the room");
        let mut short = pin!(queue.push(message(1)));
        assert!(poll!(&mut short).is_pending(), "no message overtakes one that waits");
        assert!(next(&queue).is_some() && poll!(&mut long).is_ready());
        assert!(poll!(&mut short).is_pending());
        assert!(next(&queue).is_some() && poll!(&mut short).is_ready());
        assert!(next(&queue).is_some() && next(&queue).is_none());
    }

    #[tokio::test]
    async fn only_the_first_close_frame_is_queued_and_nothing_follows_it() {
        let queue = SocketQueue::new();
        queue.push(message(1)).await.unwrap();
        queue.close(4000, "first".into());
        queue.close(4001, "second".into());
        assert!(queue.push(message(1)).await.is_err() && !queue.is_open());
        assert!(matches!(next(&queue), Some(SocketWrite::Message(_))));
        assert!(matches!(next(&queue), Some(SocketWrite::Close { code: 4000, .. })));
        assert!(next(&queue).is_none());
    }

    #[tokio::test]
    async fn waiting_senders_get_an_error_when_the_connection_ends() {
        let queue = Arc::new(SocketQueue::new());
        queue.push(message(SocketQueue::LIMIT_BYTES)).await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..3 {
            waiting.push(Box::pin(queue.push(message(1))));
        }
        for waiting in &mut waiting {
            assert!(poll!(waiting).is_pending());
        }
        queue.end();
        assert!(join_all(waiting).await.iter().all(Result::is_err));
        assert!(next(&queue).is_none(), "what was not written is dropped");
    }

    #[tokio::test]
    async fn the_waiting_writer_task_is_woken_when_there_is_something_to_write() {
        let queue = SocketQueue::new();
        let (said, ()) = tokio::join!(poll_fn(|cx| queue.poll_next(cx)), async {
            tokio::task::yield_now().await;
            queue.push(message(3)).await.unwrap();
        });
        assert_eq!(said.bytes(), 3);
    }
}
