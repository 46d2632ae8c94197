//! The task that owns a WebSocket which is attached to a session.
//!
//! ```text
//!            the client closes, breaks a rule, is silent for too long, or is gone
//!   Serving -----------------------------------------------------------------------> Ending
//!      |                                                                               ^
//!      +-------------------------------------------------------------------------------+
//!            a newer attachment, the application, or the node ends it
//! ```
//!
//! Messages are taken from the topics' logs only as fast as the socket accepts them. So a slow
//! client costs a cursor and one batch.
//!
//! A plain client acknowledges by answering a ping that was written after messages, because it has
//! then read them. It may answer only the latest of several pings (RFC 6455, section 5.5.3). So
//! pings are numbered, and a pong also answers all earlier pings. A client that speaks postman is
//! asked by a frame to confirm. One mark at a time is open, and [`Marking`] decides when the next one
//! is due.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Feed, Greeting, Incoming, Negotiation, Socket, SocketError,
    dialect::{Decoded, Dialect},
    feed::BUDGET,
    frame,
    marking::Marking,
    negotiation::AskedHeartbeat,
    signals::{Alarm, Signals, Wakers},
};
use crate::{
    hub::{
        Call, FanOutTarget, Full, WantedMark, clock,
        logging::{debug, trace},
    },
    id::{PushKey, TopicName},
    message::Message,
    proto::{Batch, Close, CloseCode, Detachment, Mark, Position, Push},
};

/// How many messages and control frames the task reads before it writes and yields to other tasks.
const MAX_READ: usize = 32;

/// After how many unanswered heartbeats a client counts as gone.
pub(super) const MAX_MISSED: u32 = 2;

/// How long a client may take to confirm that the connection is closed.
pub(super) const CLOSE_PATIENCE: Duration = Duration::from_secs(2);

/// How serving a client ended.
enum End {
    /// The node ended it, and sends the client a close frame. The client may come back.
    Closed(Close, Detachment),
    /// The client left for good.
    Done,
    /// The client or the network ended it. The client may come back.
    Gone(Detachment),
}

/// A WebSocket that is attached to a session.
pub(super) struct SessionSocket<IO> {
    socket: Socket<IO>,
    feed: Feed,
    dialect: Dialect,
    marking: Marking,
    signals: Arc<Signals>,
    /// The waker that `signals` call.
    task: Waker,
    /// Why reading from the client is paused, if it is.
    blocked: Option<Blocked>,
    /// True if reading is paused because the write queue has no room for a reply.
    is_held: bool,
    /// The mark that the client was asked to confirm, and the number of the last ping at that time.
    marked: Option<(Mark, u64)>,
    /// The number of the heartbeat ping that is unanswered.
    beaten: Option<u64>,
    /// The number of the last ping.
    pings: u64,
    heartbeat: Heartbeat,
    alarm: Alarm,
}

/// Why reading from a client is paused.
enum Blocked {
    /// The mailbox has no room for this call.
    Mailbox(Call),
    /// Too many pushes are pending to accept this one.
    Push(PushKey, Message),
    /// Messages that the client sent to its last node may still be on their way.
    Takeover,
}

struct Heartbeat {
    every: Duration,
    due: Instant,
    missed: u32,
    /// True if anything was written since the last heartbeat.
    written: bool,
    /// True if the client wants no heartbeat messages.
    is_silent: bool,
}

/// A socket that its task shares with the hub's fan-out loop. The loop never waits for the lock, so the task may
/// hold it while a handler runs.
struct SharedSocket<IO> {
    socket: Mutex<SessionSocket<IO>>,
    wakers: Wakers,
}

impl<IO: AsyncRead + AsyncWrite + Unpin + Send + 'static> FanOutTarget for SharedSocket<IO> {
    fn try_queue(&self) -> bool {
        let Some(mut it) = self.socket.try_lock() else { return false };
        if it.blocked.is_some() || it.is_held || !it.socket.queue().is_empty() {
            return false;
        }
        let cx = Context::from_waker(&self.wakers.turn);
        let due = it.alarm.due();
        // On a close, an error or a due alarm, return false: the task sees the same state and handles it.
        matches!(it.write_next(&cx), Ok(false))
            && (it.alarm.due() == due
                || it.alarm.poll(&mut Context::from_waker(&self.wakers.timing)).is_pending())
    }

    fn try_flush(&self) -> bool {
        self.socket.try_lock().is_some_and(|mut it| it.socket.try_flush(&self.wakers.turn))
    }

    fn wake(&self) {
        self.wakers.turn.wake_by_ref();
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin + Send + 'static> SessionSocket<IO> {
    pub(super) fn new(
        mut socket: Socket<IO>,
        feed: Feed,
        negotiation: &Negotiation,
        path: &TopicName,
    ) -> Self {
        let now = clock::now();
        let dialect = Dialect::new(negotiation, path);
        let greeting = dialect.greeting(Greeting::of(negotiation), feed.session());
        let hello = dialect.hello(&feed, &negotiation.holder);
        greeting.into_iter().chain(hello).for_each(|frame| socket.push(frame));
        let every = negotiation.heartbeat.or(feed.hub().heartbeat());
        let heartbeat = Heartbeat {
            every,
            due: now + every,
            missed: 0,
            written: false,
            is_silent: negotiation.heartbeat == AskedHeartbeat::Off,
        };
        debug!(resumed = feed.attached().resumed, ?dialect, "WebSocket attached to its session");
        Self {
            socket,
            feed,
            marking: Marking::new(dialect.marks_within(), now),
            dialect,
            signals: Signals::new(),
            task: Waker::noop().clone(),
            blocked: Some(Blocked::Takeover),
            is_held: false,
            marked: None,
            beaten: None,
            pings: 0,
            alarm: Alarm::new(heartbeat.due),
            heartbeat,
        }
    }

    /// Serves the client until it is gone.
    ///
    /// This is not an `async fn`, because its future would reserve space for a second copy of `self`.
    pub(super) fn run(self) -> impl Future<Output = ()> {
        let wakers = self.signals.wakers();
        let hub = Arc::clone(self.feed.hub());
        let key = self.feed.key();
        let shared = Arc::new(SharedSocket { socket: Mutex::new(self), wakers });
        hub.set_writable(key, Arc::downgrade(&shared) as _);
        async move {
            poll_fn(|cx| {
                let mut socket = shared.socket.lock();
                socket.poll_serve(cx, &shared.wakers).map(|end| socket.finish(end))
            })
            .await;
            let closed = poll_fn(|cx| shared.socket.lock().socket.poll_shutdown(cx));
            // Boxed, or every client's task would reserve space for this timer all the time.
            let _ = Box::pin(tokio::time::timeout(CLOSE_PATIENCE, closed)).await; // The client may be gone.
        }
    }

    /// Starts to close the connection, and detaches the session.
    fn finish(&mut self, end: End) {
        let why = match end {
            End::Closed(close, why) => {
                debug!(code = close.code.get(), reason = %close.reason, "closing WebSocket");
                self.socket.start_close(close.code.get(), &close.reason);
                why
            }
            End::Done => {
                debug!("client left for good, closing its session");
                self.feed.close();
                Detachment::Left
            }
            End::Gone(why) => {
                debug!(
                    written_bytes = self.socket.queue().written_bytes(),
                    ?why,
                    "client disconnected, its session can be resumed"
                );
                why
            }
        };
        self.feed.detach(why);
    }

    fn poll_serve(&mut self, cx: &mut Context<'_>, wakers: &Wakers) -> Poll<End> {
        if !self.task.will_wake(cx.waker()) {
            self.task.clone_from(cx.waker());
            self.signals.register(cx.waker());
        }
        let hub_waker = Context::from_waker(&wakers.turn);
        // Check first whether the attachment has ended: the task must then stop reading, and must
        // close even if the write queue is full.
        if self.signals.turn.is_set()
            && (self.signals.reading.is_set() || !self.socket.has_room())
            && let Poll::Ready(close) = self.feed.hub().poll_ended(self.feed.key(), &hub_waker)
        {
            let _ = self.write_next(&hub_waker); // What was sent before the close, if anything.
            return Poll::Ready(End::Closed(close, Detachment::Other));
        }
        if let Poll::Ready(end) = self.poll_incoming(cx, &wakers.reading) {
            return Poll::Ready(end);
        }
        loop {
            let has_all = match self.poll_turns(&hub_waker) {
                Poll::Ready(close) => return Poll::Ready(End::Closed(close, Detachment::Other)),
                Poll::Pending => self.socket.has_room(),
            };
            if let Poll::Ready(close) = self.poll_alarm(&mut Context::from_waker(&wakers.timing)) {
                return Poll::Ready(End::Closed(close, Detachment::Lost));
            }
            match self.socket.poll_flush(cx) {
                Poll::Ready(Ok(())) if has_all => {
                    // Retry only now that the hub has this task's waker, so that no wake-up is missed.
                    self.retry();
                    if std::mem::take(&mut self.is_held) {
                        self.signals.reading.set();
                    }
                    if self.blocked.is_none() && self.signals.reading.is_set() {
                        cx.waker().wake_by_ref();
                    }
                    return Poll::Pending;
                }
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    debug!(%error, "writing to the WebSocket failed");
                    return Poll::Ready(End::Gone(Detachment::Lost));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Writes messages from the logs to the queue, as far as there is room. Ready once the session
    /// has ended. If it is pending and there is still room, everything was taken.
    fn poll_turns(&mut self, cx: &Context<'_>) -> Poll<Close> {
        while self.socket.has_room() && self.signals.turn.take() {
            match self.write_next(cx) {
                Ok(true) => self.signals.turn.set(),
                Ok(false) => {}
                Err(close) => return Poll::Ready(close),
            }
        }
        Poll::Pending
    }

    /// Writes one batch to the queue, if there is one. Returns whether there is more.
    fn write_next(&mut self, cx: &Context<'_>) -> Result<bool, Close> {
        let topic = self.dialect.mark_topic();
        let from = self.marking.with_messages_from();
        let mark = self.marked.is_none().then_some(WantedMark { from, topic });
        let Poll::Ready((mut batch, now)) = self.feed.poll(BUDGET, mark, cx)? else {
            return Ok(false);
        };
        self.write(&mut batch, now);
        Ok(batch.more)
    }

    /// Reads what the client sends, as far as the handler keeps up.
    fn poll_incoming(&mut self, cx: &mut Context<'_>, reading: &Waker) -> Poll<End> {
        match self.blocked.take() {
            Some(Blocked::Mailbox(call)) if self.feed.mailbox().poll_room(cx).is_ready() => {
                self.feed.mailbox().post(call);
                self.signals.reading.set();
            }
            blocked => self.blocked = blocked,
        }
        if self.blocked.is_some() || !self.signals.reading.take() {
            return Poll::Pending;
        }
        let mut reader = Context::from_waker(reading);
        let mut read = 0;
        while self.may_read()
            && let Poll::Ready(incoming) = self.socket.poll_next(&mut reader)
        {
            self.heartbeat.missed = 0;
            match incoming {
                Incoming::Message(message) => {
                    if let Err(close) = self.handle_message(message) {
                        return Poll::Ready(End::Closed(close, Detachment::Violation));
                    }
                    if self.blocked.is_some() {
                        return self.poll_incoming(cx, reading);
                    }
                }
                Incoming::Ping(_) => {}
                Incoming::Pong(payload) => {
                    frame::pong_number(&payload).into_iter().for_each(|it| self.handle_pong(it));
                }
                Incoming::Piece { .. } => unreachable!("a session reads only whole messages"),
                Incoming::Closed { code, .. } if code == CloseCode::Normal.get() => {
                    return Poll::Ready(End::Done);
                }
                Incoming::Closed { code, reason } => {
                    debug!(code, reason, "client closed the WebSocket");
                    return Poll::Ready(End::Gone(Detachment::Left));
                }
                Incoming::Failed(error) => {
                    debug!(%error, "reading from the WebSocket failed");
                    return Poll::Ready(End::Gone(match error {
                        SocketError::Violation(_) => Detachment::Violation,
                        SocketError::Ended | SocketError::Io(_) | SocketError::NoRoom => {
                            Detachment::Lost
                        }
                    }));
                }
            }
            read += 1;
            if read == MAX_READ {
                self.signals.reading.set();
                cx.waker().wake_by_ref();
                break;
            }
        }
        Poll::Pending
    }

    /// Handles a pong, which also answers all earlier pings. A number that was never sent has no
    /// effect.
    fn handle_pong(&mut self, number: u64) {
        if number > self.pings {
            return;
        }
        if self.beaten.take_if(|ping| *ping <= number).is_some() {
            // The heartbeat call is dropped if the handler's mailbox is full.
            let _ = self.feed.mailbox().try_post(Call::Heartbeat);
        }
        if !self.dialect.is_postman()
            && let Some((mark, ping)) = self.marked
            && ping <= number
        {
            self.acknowledge(mark);
        }
    }

    /// Sends a ping, and returns its number.
    fn ping(&mut self) -> u64 {
        self.pings += 1;
        self.socket.push(frame::ping(self.pings));
        self.pings
    }

    fn handle_message(&mut self, message: Message) -> Result<(), Close> {
        match self.dialect.read(message)? {
            Decoded::Message(message) => self.tell(Call::Message(message)),
            Decoded::Fleeting(message) => {
                let _ = self.feed.mailbox().try_call(Call::Message(message)); // Dropped if busy.
            }
            Decoded::Heartbeat => self.tell(Call::Heartbeat),
            Decoded::Confirmed(mark) => self.acknowledge(mark),
            Decoded::Push(key, message) => self.push(key, message),
        }
        Ok(())
    }

    fn tell(&mut self, call: Call) {
        if let Err(Full(call)) = self.feed.mailbox().try_call(call) {
            self.blocked = Some(Blocked::Mailbox(call));
        }
    }

    /// Passes a push to the core, or keeps it until the core accepts it.
    fn push(&mut self, key: PushKey, message: Message) {
        match self.feed.push(&key, &message) {
            Ok(Push::Later) => self.blocked = Some(Blocked::Push(key, message)),
            Ok(Push::Refused(refused)) => {
                self.socket.push(self.dialect.refused(key, &refused.to_string()));
            }
            Ok(_) => {}
            Err(close) => self.socket.push(self.dialect.refused(key, &close.reason)),
        }
    }

    /// Retries a push that the core deferred, or checks whether a takeover has finished. Resumes reading from
    /// the client once nothing blocks it.
    fn retry(&mut self) {
        match self.blocked.take() {
            Some(Blocked::Push(key, message)) => self.push(key, message),
            Some(Blocked::Takeover) => {
                let is_due = self.feed.hub().look(|core| core.is_taking_over(self.feed.session()));
                self.blocked = is_due.then_some(Blocked::Takeover);
            }
            blocked => {
                self.blocked = blocked;
                return;
            }
        }
        if self.blocked.is_none() {
            self.signals.reading.set();
        }
    }

    /// Acknowledges what the client was asked to confirm. Any other mark has no effect.
    fn acknowledge(&mut self, confirmed: Mark) {
        if let Some((mark, _)) = self.marked.take_if(|(mark, _)| *mark == confirmed) {
            trace!(number = mark.get(), "client acknowledged the messages up to a mark");
            self.feed.acknowledge(mark);
            if self.marking.due().is_some() {
                self.set_alarm();
            }
        }
    }

    /// Returns true if the write queue has room for a reply to the next message, or no reply is needed.
    fn may_read(&mut self) -> bool {
        self.is_held = self.dialect.is_postman() && !self.socket.has_room();
        !self.is_held
    }

    fn write(&mut self, batch: &mut Batch, now: Instant) {
        for acknowledgement in batch.acknowledged.drain(..) {
            self.socket.push(self.dialect.acknowledged(acknowledgement));
        }
        self.dialect.write(batch, |frame| self.socket.push(frame.clone()));
        let mut mark = batch.mark.take();
        if !batch.entries.is_empty() || !batch.gaps.is_empty() {
            trace!(messages = batch.entries.len(), "writing a batch of messages to the WebSocket");
            self.heartbeat.written = true;
            // With delivery filters, a batch has no mark, because messages are withheld after it is read. So
            // ask for the mark separately.
            let is_due = self.marked.is_none() && now >= self.marking.with_messages_from();
            self.marking.handle_messages(now);
            if mark.is_none() && is_due {
                mark = self.feed.mark(self.dialect.mark_topic());
            }
        }
        if mark.is_some() {
            self.mark(mark);
        }
        if self.next_alarm() != self.alarm.due() {
            self.set_alarm(); // While messages flow, each write postpones the alarm.
        }
    }

    /// Asks the client to confirm what it was sent, if there is a mark for that.
    fn mark(&mut self, mark: Option<(Mark, Option<Position>)>) {
        self.marking.handle_mark();
        let Some((mark, position)) = mark else { return };
        if !self.dialect.is_postman() {
            self.ping();
        } else {
            self.socket.push(self.dialect.mark(mark, position.as_ref()));
        }
        self.marked = Some((mark, self.pings));
    }

    fn poll_alarm(&mut self, cx: &mut Context<'_>) -> Poll<Close> {
        while self.signals.timing.take() {
            let now = ready!(self.alarm.poll(cx));
            if self.heartbeat.due <= now
                && let Some(close) = self.beat(now)
            {
                return Poll::Ready(close);
            }
            if self.mark_due().is_some_and(|due| due <= now) {
                self.mark(self.feed.mark(self.dialect.mark_topic()));
            }
            self.set_alarm();
        }
        Poll::Pending
    }

    /// Returns the deadline for a standalone mark. Only one mark may be unacknowledged at a time.
    fn mark_due(&self) -> Option<Instant> {
        self.marking.due().filter(|_| self.marked.is_none())
    }

    /// Returns when a mark or a heartbeat is due.
    fn next_alarm(&self) -> Instant {
        let beat = self.heartbeat.due;
        self.mark_due().map_or(beat, |mark| mark.min(beat))
    }

    /// Sets the alarm to what is due next.
    fn set_alarm(&mut self) {
        self.alarm.set(self.next_alarm());
        self.signals.timing.set();
    }

    /// Sends a heartbeat, or returns the close reason if the client has missed too many.
    fn beat(&mut self, now: Instant) -> Option<Close> {
        let heartbeat = &mut self.heartbeat;
        heartbeat.due = now + heartbeat.every;
        // Reading pauses while the handler does not keep up, so missing pongs do not count then.
        heartbeat.missed += u32::from(self.blocked.is_none());
        if heartbeat.missed > MAX_MISSED {
            return Some(Close::new(CloseCode::GoingAway, "the client sent nothing for too long"));
        }
        let is_due = !std::mem::take(&mut heartbeat.written) && !heartbeat.is_silent;
        if self.dialect.has_heartbeats() && is_due {
            self.socket.push(self.dialect.heartbeat());
        }
        self.beaten = Some(self.ping());
        None
    }
}

#[cfg(test)]
mod tests;
