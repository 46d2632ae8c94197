//! The protocol of a WebSocket that is attached to a session.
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
//! asked by a frame to confirm. One mark at a time is open, and [`MarkTimer`] decides when the next one
//! is due.

use std::{
    future::pending,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use super::{
    fleeting_window::FleetingWindow,
    frame,
    socket_task::{MAX_MISSED, SocketProtocol, SocketTask},
};
use crate::{
    base::{
        clock,
        logging::{debug, trace},
    },
    hub::{Call, MailboxFull, PushCork, WantedMark},
    id::{MessageId, PushKey, TopicName},
    message::Message,
    proto::{Batch, Close, CloseCode, Detachment, Mark, Position, Push},
    server::{
        Feed, Greeting, Incoming, Negotiation, Socket, SocketError,
        encoding::dialect::{Decoded, Dialect, POSTMAN_MARK_WITHIN},
        feed::BUDGET,
        http::Io,
        mark_timer::MarkTimer,
        request::negotiation::AskedHeartbeat,
        stock::{RETURN_WITHIN, is_graceful_disconnect, is_leaving_code},
        write_queue::Backlog,
    },
};

/// How often a client gets a keepalive while its long message is arriving, or its handler is behind.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);

/// How long a stock client may take in a graceful close to confirm its last messages, and to answer the close frame.
const GRACEFUL_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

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
struct SessionProtocol {
    feed: Feed,
    dialect: Dialect,
    mark_timer: MarkTimer,
    fleeting_window: FleetingWindow,
    cork: PushCork,
    /// Why reading from the client is paused, if it is.
    blocked: Option<Blocked>,
    /// The mark that the client was asked to confirm, and the number of the last ping at that time.
    pending_mark: Option<(Mark, u64)>,
    /// The last message that was written, unless a gap has followed.
    last_written_id: Option<MessageId>,
    /// The number of the heartbeat ping that is unanswered.
    heartbeat_ping: Option<u64>,
    /// The number of the last ping.
    pings_sent: u64,
    heartbeat: Heartbeat,
    graceful_close: Option<Box<GracefulClose>>,
}

/// The [graceful close](crate::server::stock) of a stock client's WebSocket. The client gets no further message. Its
/// own messages are handled until it answers the close frame.
struct GracefulClose {
    close: Close,
    /// The number of the ping behind its last message.
    ping: u64,
    closes_at: Instant,
}

/// Why reading from a client is paused. What waits is boxed, so that other clients reserve no memory for it.
enum Blocked {
    /// The mailbox has no room for this call.
    Mailbox(Box<Call>),
    /// Too many pushes are pending to accept this one.
    Push(Box<PushKey>, Box<Message>),
    /// Messages that the client sent to its last node may still be on their way.
    Takeover,
}

/// Serves the client of a session until it is gone.
///
/// This is not an `async fn`, because its future would reserve space for its arguments.
///
/// The greetings are queued first. The client's frames are read only once the session's takeover from another node, if
/// any, is complete. A client with a shorter heartbeat interval than the configured one may miss proportionally more
/// heartbeats, so that it is given no less time.
pub(in crate::server) fn serve<IO: Io>(
    mut socket: Socket<IO>,
    feed: Feed,
    negotiation: &Negotiation,
    path: &TopicName,
) -> impl Future<Output = ()> + use<IO> {
    let now = clock::now();
    let dialect = Dialect::new(negotiation, path);
    let greeting = dialect.greeting(Greeting::of(negotiation), feed.session());
    let hello = dialect.hello(&feed, negotiation);
    for frame in greeting.into_iter().chain(hello) {
        socket.push(frame);
    }
    let heartbeat = Heartbeat::new(negotiation, feed.hub().heartbeat(), now);
    debug!(resumed = feed.attached().resumed, ?dialect, "WebSocket attached to its session");
    let (hub, key) = (Arc::clone(feed.hub()), feed.key());
    let mark_timer = if dialect.is_patient {
        MarkTimer::patient(&feed, now)
    } else {
        MarkTimer::new(dialect.marks_within(), now)
    };
    let protocol = SessionProtocol {
        feed,
        mark_timer,
        fleeting_window: FleetingWindow::default(),
        cork: PushCork::default(),
        dialect,
        blocked: Some(Blocked::Takeover),
        pending_mark: None,
        last_written_id: None,
        heartbeat_ping: None,
        pings_sent: 0,
        heartbeat,
        graceful_close: None,
    };
    let task = SocketTask::new(socket, protocol);
    hub.set_writable(key, task.target());
    task.run(pending()) // The hub ends the attachment when the node shuts down.
}

impl SocketProtocol for SessionProtocol {
    type End = End;

    const LOST: End = End::Gone(Detachment::Lost);

    fn is_busy(&self, socket: &Socket<impl Io>) -> bool {
        // A client that speaks postman gets a reply to each message, which needs room.
        self.blocked.is_some() || self.dialect.is_postman() && !socket.has_room()
    }

    /// Passes the call that waits for the handler's mailbox to it, once it has room. Reading can then go on.
    fn resume(&mut self, cx: &mut Context<'_>) {
        if matches!(self.blocked, Some(Blocked::Mailbox(_)))
            && self.feed.mailbox().poll_room(cx).is_ready()
            && let Some(Blocked::Mailbox(call)) = self.blocked.take()
        {
            self.feed.mailbox().post(*call);
        }
    }

    /// Handles a frame of the client. An error says how the connection ends: a normal close by the client ends its
    /// session too (`Done`). After other ends the session can be resumed, by a stock Atmosphere client that leaves only
    /// within `RETURN_WITHIN`.
    fn receive(&mut self, socket: &mut Socket<impl Io>, incoming: Incoming) -> Result<(), End> {
        match incoming {
            Incoming::Message(message) => self
                .handle_message(socket, message)
                .map_err(|close| End::Closed(close, Detachment::Violation)),
            Incoming::Ping(_) => Ok(()),
            Incoming::Pong(payload) => {
                if let Some(number) = frame::pong_number(&payload) {
                    self.handle_pong(socket, number);
                }
                Ok(())
            }
            Incoming::Piece { .. } => unreachable!("a session reads only whole messages"),
            Incoming::Closed { .. } if self.graceful_close.is_some() => {
                Err(End::Gone(Detachment::Other))
            }
            Incoming::Closed { code, .. } if code == CloseCode::Normal.get() => Err(End::Done),
            Incoming::Closed { code, .. } if self.feed.is_stock && is_leaving_code(code) => {
                self.feed.detach_for(Detachment::Left, Some(RETURN_WITHIN));
                Err(End::Gone(Detachment::Left))
            }
            Incoming::Closed { code, reason } => {
                debug!(code, reason, "client closed the WebSocket");
                Err(End::Gone(Detachment::Left))
            }
            Incoming::Failed(SocketError::Violation(_)) => Err(End::Gone(Detachment::Violation)),
            Incoming::Failed(_) => Err(Self::LOST),
        }
    }

    /// Sends a keepalive, because a client cannot see the progress of its upload, and its pings wait behind the upload.
    fn handle_incomplete(&mut self, socket: &mut Socket<impl Io>) {
        self.send_keepalive(socket, clock::now());
    }

    /// Queues the session's next batch on the socket, and returns whether more may wait. Adds a mark, which asks the
    /// client to confirm the messages, if one is due and no earlier one is unconfirmed (`pending_mark`). `batch.hurry`
    /// makes the mark due sooner. Writes nothing while the connection is closing.
    fn write(&mut self, socket: &mut Socket<impl Io>, cx: &Context<'_>) -> Result<Backlog, End> {
        if self.graceful_close.is_some() {
            return Ok(Backlog::Empty);
        }
        // While reading is paused, no pong could end the wait.
        self.feed.hold_fleeting(self.fleeting_window.is_full() && self.blocked.is_none());
        let topic = self.dialect.mark_topic();
        let mut mark_from = self.mark_timer.earliest_piggyback_at();
        let mark = self.pending_mark.is_none().then_some(WantedMark { from: mark_from, topic });
        let (mut batch, now) = match self.feed.poll(BUDGET, mark, cx) {
            Poll::Ready(Ok(polled)) => polled,
            Poll::Ready(Err(close)) => return self.end(socket, close).map(|()| Backlog::Empty),
            Poll::Pending => return Ok(Backlog::Empty),
        };
        if batch.hurry {
            // Without new messages, a receipt has just begun to wait for earlier ones.
            let within =
                if batch.entries.is_empty() { Duration::ZERO } else { POSTMAN_MARK_WITHIN };
            self.mark_timer.hurry(within, now);
            mark_from = self.mark_timer.earliest_piggyback_at();
        }
        let is_mark_due = self.pending_mark.is_none() && now >= mark_from;
        self.write_batch(socket, &mut batch, is_mark_due, now);
        Ok(Backlog::of(batch.more))
    }

    fn check_ended(&mut self, socket: &mut Socket<impl Io>, cx: &Context<'_>) -> Result<(), End> {
        let Poll::Ready(close) = self.feed.hub().poll_ended(self.feed.key(), cx) else {
            return Ok(());
        };
        let _ = self.write(socket, cx); // What was sent before the close, if anything.
        self.end(socket, close)
    }

    /// Retries a push that the core deferred, or checks whether a takeover has finished. Only now does the hub have
    /// this task's waker, so that no wake-up is missed.
    fn handle_flushed(&mut self, socket: &mut Socket<impl Io>) -> Result<(), End> {
        match self.blocked.take() {
            Some(Blocked::Push(key, message)) => self.push(socket, *key, *message),
            Some(Blocked::Takeover) => {
                let is_taking_over =
                    self.feed.hub().read(|core| core.is_taking_over(self.feed.session()));
                self.blocked = is_taking_over.then_some(Blocked::Takeover);
            }
            blocked => self.blocked = blocked,
        }
        Ok(())
    }

    /// Returns the next deadline: the end of a graceful close if one is running, and otherwise the earliest of the
    /// heartbeat, the keepalive and the next request to confirm messages (`mark`).
    fn timeout(&self) -> Instant {
        if let Some(graceful_close) = &self.graceful_close {
            return graceful_close.closes_at;
        }
        let heartbeat = self.heartbeat.due();
        let beat = self.keepalive_due().map_or(heartbeat, |keepalive| keepalive.min(heartbeat));
        self.mark_due().map_or(beat, |mark| mark.min(beat))
    }

    /// Handles the deadlines that have passed. Ends the connection if a graceful close or the client has timed out.
    /// Otherwise sends what is due: the heartbeat, the keepalive, and the request to confirm messages (`mark`).
    fn handle_timeout(&mut self, socket: &mut Socket<impl Io>, now: Instant) -> Result<(), End> {
        if let Some(graceful_close) =
            self.graceful_close.take_if(|graceful_close| graceful_close.closes_at <= now)
        {
            return Err(End::Closed(graceful_close.close, Detachment::Other));
        }
        if self.heartbeat.due() <= now
            && let Some(close) = self.beat(socket, now)
        {
            return Err(End::Closed(close, Detachment::Lost));
        }
        if self.keepalive_due().is_some() {
            self.send_keepalive(socket, now);
        }
        if self.mark_due().is_some_and(|due| due <= now) {
            self.mark(socket, self.feed.mark(self.dialect.mark_topic()));
        }
        Ok(())
    }

    /// Detaches the session when its connection ends. First sends a close frame if the node has ended the connection,
    /// or closes the session if the client has left for good.
    fn finish(&mut self, socket: &mut Socket<impl Io>, end: End) {
        let why = match end {
            End::Closed(close, why) => {
                self.send_close(socket, &close);
                why
            }
            End::Done => {
                debug!("client left for good, closing its session");
                self.feed.close();
                Detachment::Left
            }
            End::Gone(why) => {
                debug!(
                    written_bytes = socket.queue().written_bytes(),
                    ?why,
                    "client disconnected, its session can be resumed"
                );
                why
            }
        };
        self.feed.detach(why);
    }
}

impl SessionProtocol {
    /// Ends the connection with `close`, by returning the error, because the node has detached the session. For a
    /// graceful disconnect of a stock Atmosphere client, sends a ping and returns `Ok` instead: the pong confirms the
    /// client's messages, and the close follows then, or after `GRACEFUL_CLOSE_TIMEOUT`.
    fn end(&mut self, socket: &mut Socket<impl Io>, close: Close) -> Result<(), End> {
        if !self.feed.is_stock || !is_graceful_disconnect(&close) {
            return Err(End::Closed(close, Detachment::Other));
        }
        if self.graceful_close.is_none() {
            let ping = self.ping(socket);
            // No pong counts once the core has ended the attachment, as when another node has won the session.
            if self.feed.hub().read(|core| core.session_of(self.feed.key())).is_none() {
                self.send_close(socket, &close);
            }
            let closes_at = clock::now() + GRACEFUL_CLOSE_TIMEOUT;
            self.graceful_close = Some(Box::new(GracefulClose { close, ping, closes_at }));
        }
        Ok(())
    }

    fn send_close(&self, socket: &mut Socket<impl Io>, close: &Close) {
        debug!(code = close.code.get(), reason = %close.reason, "closing WebSocket");
        if let Some(frame) = self.dialect.before_close(close) {
            socket.push(frame);
        }
        socket.start_close(close.code.get(), &close.reason);
    }

    /// Handles a pong, which also answers all earlier pings. A number that was never sent has no
    /// effect.
    ///
    /// Depending on what those pings were sent for, this completes a graceful close, reports a heartbeat to the
    /// handler, or acknowledges the messages that were written before the ping.
    fn handle_pong(&mut self, socket: &mut Socket<impl Io>, number: u64) {
        if number > self.pings_sent {
            return;
        }
        if let Some(graceful_close) =
            self.graceful_close.as_ref().filter(|graceful_close| graceful_close.ping <= number)
        {
            self.send_close(socket, &graceful_close.close);
            return self.acknowledge_all();
        }
        self.fleeting_window.handle_pong(number, clock::now());
        self.feed.hold_fleeting(self.fleeting_window.is_full());
        if self.heartbeat_ping.take_if(|ping| *ping <= number).is_some() {
            // The heartbeat call is dropped if the handler's mailbox is full.
            let _ = self.feed.mailbox().try_call(Call::Heartbeat);
        }
        if !self.dialect.is_postman()
            && let Some((mark, ping)) = self.pending_mark
            && ping <= number
        {
            self.acknowledge(mark);
        }
    }

    /// Sends a keepalive to a postman client whose pings the node cannot read now, at most every `KEEPALIVE_EVERY`.
    fn send_keepalive(&mut self, socket: &mut Socket<impl Io>, now: Instant) {
        if !self.dialect.is_postman() || now < self.heartbeat.keepalive_at + KEEPALIVE_EVERY {
            return;
        }
        self.heartbeat.keepalive_at = now;
        if socket.has_room() {
            let has_heartbeats = self.dialect.has_heartbeats() && !self.heartbeat.is_disabled;
            socket.push(if has_heartbeats { self.dialect.heartbeat() } else { frame::pong(&[]) });
        }
    }

    /// Returns when the next keepalive is due, if reading from a postman client waits for its handler.
    fn keepalive_due(&self) -> Option<Instant> {
        let is_slowed = matches!(self.blocked, Some(Blocked::Mailbox(_) | Blocked::Push(..)));
        (is_slowed && self.dialect.is_postman())
            .then(|| self.heartbeat.keepalive_at + KEEPALIVE_EVERY)
    }

    /// Sends a ping, and returns its number.
    fn ping(&mut self, socket: &mut Socket<impl Io>) -> u64 {
        self.pings_sent += 1;
        socket.push(frame::ping(self.pings_sent));
        self.fleeting_window.handle_ping(self.pings_sent, clock::now());
        self.pings_sent
    }

    /// Decodes a message of the client, and handles it as a handler call, a confirmation or a push.
    ///
    /// `LastReceived` names the last message that the client has received. A push that one of the client's earlier
    /// sessions has accepted is only acknowledged. Fails if the message is invalid in the client's protocol.
    fn handle_message(
        &mut self,
        socket: &mut Socket<impl Io>,
        message: Message,
    ) -> Result<(), Close> {
        match self.dialect.read(message)? {
            Decoded::Message(message) => self.call_handler(Call::Message(message)),
            Decoded::Fleeting(message) => {
                let _ = self.feed.mailbox().try_call(Call::Message(message)); // Dropped if busy.
            }
            Decoded::Heartbeat => self.call_handler(Call::Heartbeat),
            Decoded::Confirmed(mark) => self.acknowledge(mark),
            Decoded::ConfirmedPartly(partial) => {
                self.pending_mark.take_if(|(mark, _)| mark.get() == partial.mark);
                self.feed.hub().with(|core, _| core.acknowledge_partly(self.feed.key(), &partial));
            }
            Decoded::LastReceived(id) if self.last_written_id == Some(id) => self.acknowledge_all(),
            Decoded::LastReceived(_) => {}
            Decoded::Push(key, _, earlier_sessions)
                if earlier_sessions.iter().any(|&id| self.feed.had_push(id, &key)) =>
            {
                socket.push(self.dialect.had(key));
            }
            Decoded::Push(key, message, _) => self.push(socket, key, message),
        }
        Ok(())
    }

    fn call_handler(&mut self, call: Call) {
        if let Err(MailboxFull(call)) = self.feed.mailbox().try_call(call) {
            self.blocked = Some(Blocked::Mailbox(call.into()));
        }
    }

    /// Passes a push to the core. If the core defers it, keeps it in `blocked` for a retry. If the push is refused,
    /// tells the client why. The cork holds the resulting operations back, so that they go to the peers together.
    fn push(&mut self, socket: &mut Socket<impl Io>, key: PushKey, message: Message) {
        // So the acknowledgement shares a write with what the handler publishes before it first waits.
        match self.cork.run(self.feed.hub(), || self.feed.push_and_run(&key, &message)) {
            Ok(Push::Later) => self.blocked = Some(Blocked::Push(key.into(), message.into())),
            Ok(Push::Refused(refused)) => {
                socket.push(self.dialect.refused(key, refused.to_refusal()));
            }
            Ok(_) => {}
            Err(close) => socket.push(self.dialect.refused(key, close.to_refusal())),
        }
    }

    /// Acknowledges what the client was asked to confirm. It may have confirmed that mark for some topics before.
    fn acknowledge(&mut self, confirmed: Mark) {
        self.pending_mark.take_if(|(mark, _)| *mark == confirmed);
        trace!(number = confirmed.get(), "client acknowledged the messages up to a mark");
        self.feed.acknowledge(confirmed);
    }

    /// Acknowledges everything that was written: up to the pending request to confirm (`pending_mark`), and all after
    /// it.
    fn acknowledge_all(&mut self) {
        if let Some((mark, _)) = self.pending_mark.take() {
            self.feed.acknowledge(mark);
        }
        if let Some(mark) = self.feed.mark_without_position() {
            self.feed.acknowledge(mark);
        }
        self.mark_timer.handle_mark();
    }

    /// Queues the acknowledgements and messages of a batch, and a mark (a request to confirm them) if one is due.
    fn write_batch(
        &mut self,
        socket: &mut Socket<impl Io>,
        batch: &mut Batch,
        is_mark_due: bool,
        now: Instant,
    ) {
        for acknowledgement in batch.acknowledged.drain(..) {
            socket.push_shared(&self.dialect.acknowledged(acknowledgement));
        }
        let mut bytes = 0;
        self.dialect.write(batch, |frame| {
            bytes += frame.len();
            socket.push_shared(frame);
        });
        let fleeting_bytes = batch.fleeting.iter().map(|entry| self.dialect.message(entry).len());
        self.fleeting_window.handle_written(fleeting_bytes.sum());
        let mut mark = batch.mark.take();
        if !batch.entries.is_empty() || !batch.gaps.is_empty() {
            trace!(messages = batch.entries.len(), "writing a batch of messages to the WebSocket");
            self.heartbeat.wrote_messages = true;
            self.last_written_id = batch.entries.last().map(|entry| entry.id());
            self.mark_timer.handle_messages(bytes, now);
            // With delivery filters, a batch has no mark, because messages are withheld after it is read. So
            // ask for the mark separately.
            if mark.is_none() && is_mark_due {
                mark = self.feed.mark(self.dialect.mark_topic());
            }
        }
        if mark.is_some() {
            self.mark(socket, mark);
        }
        if self.fleeting_window.is_ping_due() {
            self.ping(socket);
        }
    }

    /// Asks the client to confirm what it was sent up to `mark`: with a frame if it speaks postman, exosphere's own
    /// protocol, and otherwise with a ping, whose pong confirms. With `None` there is nothing to confirm, and only the
    /// timer is reset.
    fn mark(&mut self, socket: &mut Socket<impl Io>, mark: Option<(Mark, Option<Position>)>) {
        self.mark_timer.handle_mark();
        let Some((mark, position)) = mark else { return };
        if !self.dialect.is_postman() {
            self.ping(socket);
        } else {
            socket.push(self.dialect.mark(mark, position.as_ref()));
        }
        self.pending_mark = Some((mark, self.pings_sent));
    }

    /// Returns the deadline for a standalone mark. Only one mark may be unacknowledged at a time.
    fn mark_due(&self) -> Option<Instant> {
        self.mark_timer.due().filter(|_| self.pending_mark.is_none())
    }

    /// Sends a heartbeat, or returns the close reason if the client has missed too many.
    fn beat(&mut self, socket: &mut Socket<impl Io>, now: Instant) -> Option<Close> {
        let heartbeat = &mut self.heartbeat;
        if socket.take_progress() {
            heartbeat.handle_progress();
        }
        let is_reading = self.blocked.is_none();
        heartbeat.beat(is_reading, now);
        if heartbeat.has_missed_too_many() {
            return Some(Close::new(CloseCode::GoingAway, "the client sent nothing for too long"));
        }
        if is_reading && heartbeat.missed == heartbeat.max_missed {
            heartbeat.due = socket.gone_at(heartbeat.missed, heartbeat.every, now);
        }
        // A page sees no pings. Its silence must not last longer than one interval, also after a message.
        let is_due = !std::mem::take(&mut heartbeat.wrote_messages) || self.dialect.is_postman();
        if self.dialect.has_heartbeats() && is_due && !heartbeat.is_disabled {
            socket.push(self.dialect.heartbeat());
        }
        self.heartbeat_ping = Some(self.ping(socket));
        None
    }
}

#[cfg(test)]
mod tests;

/// The heartbeats of one connection.
struct Heartbeat {
    every: Duration,
    due: Instant,
    missed: u32,
    /// How many may be missed. A client that gets them more often has no less time to answer.
    max_missed: u32,
    /// When the client last got a keepalive in place of an answer to its pings.
    keepalive_at: Instant,
    /// True if anything was written since the last heartbeat.
    wrote_messages: bool,
    /// True if the client wants no heartbeat messages.
    is_disabled: bool,
}

impl Heartbeat {
    /// Starts the heartbeats that a client has asked for. `configured` is the node's own interval.
    fn new(negotiation: &Negotiation, configured: Duration, now: Instant) -> Self {
        let every = negotiation.heartbeat.interval(configured, negotiation.postman);
        let beats = configured.as_millis().div_ceil(every.as_millis()) as u32;
        Self {
            every,
            due: now + every,
            missed: 0,
            max_missed: MAX_MISSED * beats,
            keepalive_at: now,
            wrote_messages: false,
            is_disabled: negotiation.heartbeat == AskedHeartbeat::Off,
        }
    }

    /// Notes a sign of life from the client.
    fn handle_progress(&mut self) {
        self.missed = 0;
    }

    /// Schedules the next heartbeat. This one counts as missed until the client shows progress, but only if the node
    /// `is_reading`: otherwise it could not see a pong.
    fn beat(&mut self, is_reading: bool, now: Instant) {
        self.due = now + self.every;
        self.missed += u32::from(is_reading);
    }

    fn due(&self) -> Instant {
        self.due
    }

    fn has_missed_too_many(&self) -> bool {
        self.missed > self.max_missed
    }
}
