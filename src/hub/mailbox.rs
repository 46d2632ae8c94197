//! The queues through which handlers are called. Calls begin in order, and a call that has to wait holds
//! up only those that must [follow](Order::follows) it.
//!
//! A *call* here is any invocation of a handler: for a message, but also for a gap, a heartbeat or a disconnect.
//!
//! A mailbox belongs to a session, not to a connection. Calls that come over a WebSocket, in a POST
//! and from the sweeper go through the same queue. Only a bare WebSocket has a mailbox of its own.
//! Only a call that waits has a task, so an idle session costs no task.

mod inline;
mod order;

use std::{
    collections::VecDeque,
    fmt,
    future::{Future, poll_fn},
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll, Waker},
    time::Instant,
};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Span;

pub(crate) use self::{inline::IsIdle, order::Order};
use super::AnswerSlot;
use crate::{
    base::{Tasks, logging::quietly, message_of},
    id::{SessionId, TopicName},
    message::Message,
    proto::{
        BegunPush, CallError, Close, CloseCode, CloseReason, Detachment, Dismissal, Gap, PushQueue,
        Renewal, SessionRecord, wire::channels::Envelope,
    },
};

/// How many calls may wait for a handler. At the limit, the node does not read from the client.
const MAX_WAITING: usize = 64;

/// The same for a session whose path is a channel of an `App`. A client of Socket.IO or gRPC has its other channels on
/// the same connection, and holds no calls back.
const MAX_WAITING_IN_CHANNEL: usize = 1_024;

/// How many bytes of messages may wait for a handler. At the limit, the node does not read from the client.
const MAX_WAITING_BYTES: usize = 1 << 20;

/// How many calls may run at once. At the limit, all others wait.
const MAX_RUNNING: usize = 256;

/// A call to the handler of a session.
#[derive(Debug)]
pub(crate) enum Call {
    Ready,
    Message(Message),
    /// A call to a channel of an `App` that is not stored, and where its answer goes.
    Asked(Message, AnswerSlot),
    /// A push waits in this queue, and must be fetched from the core.
    Push(PushQueue),
    /// A push that the core has begun when it accepted it. It counts as running while the token lives.
    Begun(Box<BegunPush>, TaskTrackerToken),
    Heartbeat,
    /// The client's connection is gone.
    Detached(Detachment),
    /// The client is back.
    Resumed,
    Gap(Gap),
    /// The client has subscribed to this channel, or no longer has it.
    Subscribed(TopicName),
    Unsubscribed(TopicName),
    Disconnect(CloseReason),
    /// A client of Socket.IO has connected, with this `auth`.
    #[cfg(feature = "socketio")]
    Connected {
        auth: String,
        recovered: bool,
    },
    /// A client of Socket.IO has emitted an event.
    #[cfg(feature = "socketio")]
    Event(super::Emitted),
}

/// A call that a mailbox can queue.
pub(crate) trait HandlerCall: Send + 'static {
    /// Returns how many bytes of messages it has.
    fn bytes(&self) -> usize;

    /// Returns whether no call comes after this one.
    fn is_last(&self) -> bool;

    /// Returns whether this is something that the client has written.
    fn is_message(&self) -> bool;

    /// Returns whether this is for a channel, whose guards decide whether the client may write.
    fn is_channel_envelope(&self) -> bool {
        false
    }

    /// Returns whether this is an ephemeral call to a channel, which may be dropped for a newer one.
    fn is_fleeting(&self) -> bool {
        false
    }

    /// Merges this call into a queued one, if they can be coalesced. Returns whether it did.
    fn try_merge<'a>(&self, queued_calls: impl DoubleEndedIterator<Item = &'a mut Self>) -> bool {
        let _ = queued_calls;
        false
    }
}

impl HandlerCall for Call {
    /// Returns the size of the client's data in this call, which counts toward the mailbox's limit.
    fn bytes(&self) -> usize {
        match self {
            Self::Message(message) | Self::Asked(message, _) => message.len(),
            #[cfg(feature = "socketio")]
            Self::Event(event) => event.bytes(),
            #[cfg(feature = "socketio")]
            Self::Connected { .. } => 0,
            Self::Begun(..)
            | Self::Detached(_)
            | Self::Disconnect(_)
            | Self::Gap(_)
            | Self::Heartbeat
            | Self::Push(_)
            | Self::Ready
            | Self::Resumed
            | Self::Subscribed(_)
            | Self::Unsubscribed(_) => 0,
        }
    }

    fn is_last(&self) -> bool {
        matches!(self, Self::Disconnect(_))
    }

    fn is_channel_envelope(&self) -> bool {
        matches!(self, Self::Message(message) if Envelope::is_one(message))
    }

    /// A client's other calls to channels are stored, and come as `Push`.
    fn is_fleeting(&self) -> bool {
        matches!(self, Self::Message(message) if Envelope::topic_of(message).is_some())
    }

    fn is_message(&self) -> bool {
        #[cfg(feature = "socketio")]
        if matches!(self, Self::Event(_)) {
            return true;
        }
        matches!(self, Self::Message(_) | Self::Asked(..))
    }

    /// Merges a gap into the queued gap of the same topic, and `Resumed` or `Detached` into a queued call of
    /// the same kind, which reports the client's state at the time it runs. So few of these calls queue up,
    /// however slow the handler is.
    ///
    /// Returns true if this call was merged, and so must not be queued.
    fn try_merge<'a>(
        &self,
        mut queued_calls: impl DoubleEndedIterator<Item = &'a mut Self>,
    ) -> bool {
        let gap = match self {
            Self::Gap(gap) => gap,
            Self::Detached(_) => return queued_calls.any(|call| matches!(call, Self::Detached(_))),
            Self::Resumed => return queued_calls.any(|call| matches!(call, Self::Resumed)),
            Self::Push(queue) if *queue != PushQueue::Session => {
                return queued_calls
                    .any(|call| matches!(call, Self::Push(other) if other == queue));
            }
            _ => return false,
        };
        let earlier = queued_calls.rev().find_map(|call| match call {
            Self::Gap(earlier) if earlier.topic == gap.topic => Some(earlier),
            _ => None,
        });
        earlier.is_some_and(|earlier| {
            earlier.to.merge(&gap.to);
            true
        })
    }
}

/// A handler, bound to one session or to one bare WebSocket.
///
/// A panic of the handler ends that session or WebSocket, and nothing else.
pub(crate) trait BoundHandler<C = Call>: Send + Sync {
    /// Calls the handler.
    fn call(&self, call: C) -> Pin<Box<dyn Future<Output = Result<(), CallError>> + Send + '_>>;

    /// Returns which other calls this one must wait for.
    fn order_of(&self, call: &C) -> Order {
        let _ = call;
        Order::SESSION
    }

    /// Ends the session or the WebSocket, because the handler returned an error or panicked.
    fn end(&self, close: Close);

    /// Logs a failure of the handler.
    fn log(&self, fault: HandlerFault<'_>) {
        let _ = fault;
    }

    /// Counts and logs an ephemeral call that a full mailbox has dropped.
    fn record_displaced(&self, call: &C) {
        let _ = call;
    }
}

/// A failure of a handler.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HandlerFault<'a> {
    /// It returned this error.
    Error(&'a CallError),
    /// It panicked with this message.
    Panic(&'a str),
}

/// The error of a full mailbox, with the call that was not queued. Wait for [`Mailbox::poll_room`],
/// and try again.
#[derive(Debug)]
pub(crate) struct MailboxFull<C = Call>(pub(crate) C);

/// The queue of calls to the handler of a session, or of a bare WebSocket.
pub(crate) struct Mailbox<C = Call> {
    handler: Box<dyn BoundHandler<C>>,
    tasks: Tasks,
    queue: Mutex<Queue<C>>,
}

struct Queue<C> {
    calls: VecDeque<QueuedCall<C>>,
    /// How many of `calls` take room, and their bytes.
    waiting: usize,
    bytes: usize,
    max_waiting: usize,
    /// The calls that have begun and not ended.
    running: Vec<Order>,
    /// True while some task begins the calls that are due. Only one does, so that they begin in order.
    is_starting: bool,
    /// Why the session ends, if the handler has ended it. The handler then receives only the last call.
    ended: Option<Box<Close>>,
    /// Tasks that wait for room: that of the session's attachment, and those of requests.
    room_waiters: Vec<Waker>,
}

struct QueuedCall<C> {
    call: C,
    order: Order,
    answer: Option<ResultSender>,
}

type ResultSender = oneshot::Sender<Result<(), CallError>>;

impl<C: HandlerCall> Mailbox<C> {
    pub(crate) fn new(handler: impl BoundHandler<C> + 'static, tasks: Tasks) -> Self {
        Self { handler: Box::new(handler), tasks, queue: Mutex::default() }
    }

    /// Creates the mailbox of a session whose path is a channel of an `App`.
    pub(crate) fn of_channel(handler: impl BoundHandler<C> + 'static, tasks: Tasks) -> Self {
        let queue = Queue { max_waiting: MAX_WAITING_IN_CHANNEL, ..Queue::default() };
        Self { handler: Box::new(handler), tasks, queue: Mutex::new(queue) }
    }

    /// Queues a call even if there is no room. This is for calls that cannot be refused.
    pub(crate) fn post(self: &Arc<Self>, call: C) {
        self.enqueue(call, None, &Span::current());
    }

    /// Does the same as [`post`](Self::post), and returns where the handler's result arrives.
    #[cfg(feature = "grpc")]
    pub(crate) fn post_and_listen(
        self: &Arc<Self>,
        call: C,
    ) -> oneshot::Receiver<Result<(), CallError>> {
        let (answer, answered) = oneshot::channel();
        self.enqueue(call, Some(answer), &Span::current());
        answered
    }

    /// Queues a call, if there is room.
    ///
    /// An ephemeral call is always queued, because the newest one matters most. The oldest ephemeral calls make room
    /// for it. If other calls fill the mailbox, it is the only ephemeral call that waits.
    pub(crate) fn try_post(self: &Arc<Self>, call: C) -> Result<(), MailboxFull<C>> {
        if call.is_fleeting() {
            while let Some(displaced) = self.displace_oldest_fleeting() {
                quietly(|| self.handler.record_displaced(&displaced));
            }
        } else if !self.queue.lock().has_room() {
            return Err(MailboxFull(call));
        }
        self.post(call);
        Ok(())
    }

    /// Queues a call once there is room, and waits for the handler's answer. An idle handler is called in this
    /// task, as with [`try_call`](Self::try_call).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before there is room, nothing is queued. After that, the handler is
    /// called all the same.
    pub(crate) async fn ask(self: &Arc<Self>, call: C) -> Result<(), Close> {
        poll_fn(|cx| self.poll_room(cx)).await;
        let (answer, answered) = oneshot::channel();
        self.call_after(|| self.enqueue(call, Some(answer), &Span::current()));
        let shutting_down = |_| Close::new(CloseCode::GoingAway, "the node is shutting down");
        Ok(answered.await.map_err(shutting_down)??)
    }

    /// Waits until there is room.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.has_room() {
            return Poll::Ready(());
        }
        if queue.room_waiters.iter().all(|waiting| !waiting.will_wake(cx.waker())) {
            queue.room_waiters.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Returns whether a call may exceed the limits, because the handler waits for something that comes behind it.
    #[cfg(feature = "socketio")]
    pub(crate) fn has_reserve(&self) -> bool {
        let queue = self.queue.lock();
        queue.calls.len() < 64 * MAX_WAITING && queue.bytes < 8 * MAX_WAITING_BYTES
    }

    /// If the mailbox is full, removes and returns its oldest ephemeral call. Spares a call whose sender waits for it.
    fn displace_oldest_fleeting(&self) -> Option<C> {
        let mut queue = self.queue.lock();
        if queue.has_room() {
            return None;
        }
        let may_drop =
            |queued: &QueuedCall<C>| queued.answer.is_none() && queued.call.is_fleeting();
        let oldest = queue.calls.iter().position(may_drop)?;
        Some(queue.remove(oldest)?.call)
    }

    /// Queues a call. If it may begin and no task is beginning calls, spawns one in `span`.
    fn enqueue(self: &Arc<Self>, call: C, answer: Option<ResultSender>, span: &Span) {
        let order = self.handler.order_of(&call);
        let mut queue = self.queue.lock();
        if call.try_merge(queue.calls.iter_mut().map(|waiting| &mut waiting.call)) {
            return;
        }
        queue.waiting += usize::from(order.takes_room());
        queue.bytes += call.bytes();
        queue.calls.push_back(QueuedCall { call, order, answer });
        let is_behind_its_like = order != Order::Query && queue.running.contains(&order);
        if !queue.is_starting && !is_behind_its_like {
            queue.is_starting = true;
            drop(queue);
            self.spawn_starter(span.clone());
        }
    }

    /// Runs a queued call, and sends the result to a waiting caller. Once the session has ended, only the last call
    /// reaches the handler.
    async fn run_call(&self, QueuedCall { call, order, answer }: QueuedCall<C>) {
        let ended = self.queue.lock().ended.clone();
        let result = match ended {
            Some(close) if !call.is_last() => Err((*close).into()),
            _ => self.call_handler(call).await,
        };
        self.queue.lock().mark_ended(order);
        if let Some(answer) = answer {
            let _ = answer.send(result); // The caller may have stopped waiting.
        }
    }

    /// Calls the handler, logs an error or a panic, and returns the result.
    ///
    /// A panic ends the session. After its end, the handler receives only the call that reports the end.
    async fn call_handler(&self, call: C) -> Result<(), CallError> {
        let is_last = call.is_last();
        let result = AssertUnwindSafe(async { self.handler.call(call).await }).catch_unwind().await;
        // Handlers run under the application's own subscriber, which may panic.
        if let Ok(Err(error)) = &result {
            quietly(|| self.handler.log(HandlerFault::Error(error)));
        }
        let result = result.unwrap_or_else(|panic| {
            quietly(|| self.handler.log(HandlerFault::Panic(&message_of(&*panic))));
            Err(Close::new(CloseCode::Internal, "the handler failed").into())
        });
        if let Err(CallError::EndsSession { close, .. }) = &result {
            self.queue.lock().ended.get_or_insert_with(|| Box::new(close.clone()));
            self.handler.end(close.clone());
        } else if is_last {
            let close = Close::new(CloseCode::Normal, "the session is over");
            self.queue.lock().ended.get_or_insert_with(|| Box::new(close));
        }
        result
    }

    /// Dequeues the next call that may begin, and marks it as running. If there is none, the caller stops starting.
    fn take(&self) -> Option<QueuedCall<C>> {
        let mut queue = self.queue.lock();
        let queued = queue.next_due().and_then(|index| queue.remove(index));
        match &queued {
            Some(queued) => queue.mark_running(queued.order),
            None => queue.stop_starting(),
        }
        let waiting =
            if queue.has_room() { std::mem::take(&mut queue.room_waiters) } else { Vec::new() };
        drop(queue);
        for waker in waiting {
            waker.wake();
        }
        queued
    }
}

impl<C> Default for Queue<C> {
    fn default() -> Self {
        Self {
            calls: VecDeque::new(),
            bytes: 0,
            waiting: 0,
            max_waiting: MAX_WAITING,
            running: Vec::new(),
            is_starting: false,
            ended: None,
            room_waiters: Vec::new(),
        }
    }
}

impl<C: HandlerCall> Queue<C> {
    fn remove(&mut self, index: usize) -> Option<QueuedCall<C>> {
        let queued = self.calls.remove(index)?;
        self.waiting -= usize::from(queued.order.takes_room());
        self.bytes -= queued.call.bytes();
        Some(queued)
    }

    fn mark_running(&mut self, order: Order) {
        self.running.reserve_exact(1); // Most sessions never run two calls at once.
        self.running.push(order);
    }

    fn mark_ended(&mut self, order: Order) {
        if let Some(index) = self.running.iter().position(|running| *running == order) {
            self.running.swap_remove(index);
        }
    }

    fn stop_starting(&mut self) {
        self.is_starting = false;
        // An idle session keeps no buffer.
        if self.calls.is_empty() {
            self.calls = VecDeque::new();
            self.running.shrink_to(1);
        }
    }

    /// Returns the index of the first call that follows neither a running call nor an earlier queued one.
    fn next_due(&self) -> Option<usize> {
        if self.running.len() >= MAX_RUNNING {
            return None;
        }
        self.calls.iter().enumerate().position(|(index, queued)| {
            let earlier = self.calls.range(..index).rev().map(|earlier| &earlier.order);
            !self.running.iter().chain(earlier).any(|&other| queued.order.follows(other))
        })
    }

    fn is_idle(&self) -> bool {
        !self.is_starting && self.running.is_empty() && self.calls.is_empty()
    }

    fn has_room(&self) -> bool {
        self.waiting < self.max_waiting && self.bytes < MAX_WAITING_BYTES
    }
}

impl<C> fmt::Debug for Mailbox<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").finish_non_exhaustive()
    }
}

/// The receivers of the core's events.
pub(crate) trait EventReceivers: Send + Sync {
    /// Returns a session's mailbox, if its path has a handler.
    fn mailbox_for(&self, session: &SessionRecord) -> Option<Arc<Mailbox>>;

    fn handle_access(&self, news: AccessNews);
}

/// A change of access rights. It is handled at once, and does not wait in a mailbox.
#[derive(Debug)]
pub(crate) enum AccessNews {
    /// Close the bare WebSockets from before `at` that a dismissal concerns. The core does not know them.
    Dismissed { dismissal: Dismissal, at: Instant },
    /// Ask the bare WebSockets of all users to connect again, because this node has missed dismissals.
    InDoubt,
    /// Ask the gate whether the connection of a session may read a topic.
    Held { session: SessionId, topic: TopicName },
    /// Ask the gate whether a connection still has a right.
    Due(Renewal),
}

/// Routes the core's events to handlers, for events that do not come from a client's connection.
#[derive(Debug, Default)]
pub(crate) struct Handlers(OnceLock<(Weak<dyn EventReceivers>, Span)>);

impl Handlers {
    /// Sets where handlers are found, and the span in which they run. Only the first call has an effect.
    pub(crate) fn set(&self, receivers: Weak<dyn EventReceivers>, span: Span) {
        let _ = self.0.set((receivers, span));
    }

    /// Queues a call to the handler of `session`, if its path has one.
    pub(crate) fn call(&self, session: &SessionRecord, call: Call) {
        let Some((receivers, span)) = self.0.get() else { return };
        if let Some(mailbox) =
            receivers.upgrade().and_then(|receivers| receivers.mailbox_for(session))
        {
            mailbox.enqueue(call, None, span);
        }
    }

    pub(crate) fn notify_access(&self, news: AccessNews) {
        if let Some(receivers) = self.0.get().and_then(|(receivers, _)| receivers.upgrade()) {
            receivers.handle_access(news);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::task::noop_waker;
    use tokio::sync::Notify;

    use super::*;
    use crate::id::{NodeId, Seq, TopicName};

    /// A handler that refuses the first message once the test lets it answer, and records its calls.
    #[derive(Clone, Default)]
    struct Strict {
        told: Arc<Mutex<Vec<&'static str>>>,
        ended: Arc<AtomicUsize>,
        may_answer: Arc<Notify>,
    }

    impl BoundHandler for Strict {
        fn call(
            &self,
            call: Call,
        ) -> Pin<Box<dyn Future<Output = Result<(), CallError>> + Send + '_>> {
            Box::pin(async move {
                let (name, is_message) = match call {
                    Call::Message(_) => ("message", true),
                    Call::Disconnect(_) => ("disconnect", false),
                    _ => ("other", false),
                };
                self.told.lock().push(name);
                if is_message {
                    self.may_answer.notified().await;
                    return Err(Close::new(CloseCode::Forbidden, "no").into());
                }
                Ok(())
            })
        }

        fn end(&self, _: Close) {
            self.ended.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn message() -> Call {
        Call::Message("m".into())
    }

    #[tokio::test]
    async fn after_an_error_the_handler_receives_only_the_disconnect() {
        let strict = Strict::default();
        let mailbox = Arc::new(Mailbox::new(strict.clone(), Tasks::default()));
        mailbox.post(message());
        mailbox.post(message());
        mailbox.post(Call::Heartbeat);
        strict.may_answer.notify_one();
        let refused = mailbox.ask(message()).await.unwrap_err();
        assert_eq!(refused.code, CloseCode::Forbidden);
        mailbox.ask(Call::Disconnect(CloseReason::Application)).await.unwrap();
        assert!(mailbox.ask(message()).await.is_err());
        assert_eq!(*strict.told.lock(), ["message", "disconnect"]);
        assert_eq!(strict.ended.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn waiting_gaps_of_one_topic_are_merged() {
        let strict = Strict::default();
        let mailbox = Arc::new(Mailbox::new(strict.clone(), Tasks::default()));
        mailbox.post(message());
        let upto = |seq| [(NodeId::from_bits(1), Seq::new(seq))].into_iter().collect();
        for seq in 1..1_000 {
            let topic = TopicName::parse(["/a", "/b"][seq as usize % 2]).unwrap();
            mailbox.post(Call::Gap(Gap { topic, from: upto(seq), to: upto(seq + 1) }));
        }
        let waiting = mailbox.queue.lock().calls.len();
        assert!(waiting <= 3, "{waiting}");
        let queue = mailbox.queue.lock();
        let Some(QueuedCall { call: Call::Gap(last), .. }) = queue.calls.back() else { panic!() };
        assert!(last.to == upto(999) || last.to == upto(1_000), "{last:?}");
    }

    #[tokio::test]
    async fn a_full_mailbox_wakes_waiting_senders_only_once_it_has_room() {
        struct Count(AtomicUsize);
        impl std::task::Wake for Count {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let strict = Strict::default();
        let mailbox = Arc::new(Mailbox::new(strict.clone(), Tasks::default()));
        while mailbox.try_post(message()).is_ok() {}
        let count = Arc::new(Count(AtomicUsize::new(0)));
        let (waker, other) = (Waker::from(Arc::clone(&count)), noop_waker());
        for _ in 0..3 {
            assert!(mailbox.poll_room(&Context::from_waker(&waker)).is_pending());
            assert!(mailbox.poll_room(&Context::from_waker(&other)).is_pending());
        }
        assert_eq!(count.0.load(Ordering::Relaxed), 0);
        strict.may_answer.notify_one();
        poll_fn(|cx| mailbox.poll_room(cx)).await;
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
    }
}
