//! One long poll: a request that is answered once there is something to send, or when the heartbeat
//! interval is over.
//!
//! The *greeting* is Atmosphere's handshake, and `hello` is the first frame of the Postman protocol. The *idle answer*
//! is sent if there is nothing else: a heartbeat for a stock client, and otherwise no bytes.

use std::{
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use tokio::task::{JoinHandle, yield_now};

use super::poller::{Connection, PollNumber, Polled, Poller};
use crate::{
    base::{clock, logging::debug},
    proto::{Budget, Close, Mark, Position},
    server::{
        Framing, Greeting, Negotiation, Purpose,
        encoding::dialect::Dialect,
        feed::{BUDGET, PooledBatch},
        request::{callback::Callback, negotiation::AskedHeartbeat},
        signals::ResettableTimer,
    },
};

/// How long a presence update is held back for messages, if a poll has come from another node. Each node begins by
/// sending the current presence. So a client behind a load balancer would otherwise poll without pause, and change
/// nodes before it could read any message.
const PRESENCE_DELAY: Duration = Duration::from_secs(2);

/// How long the first poll of a series waits while topics are paused. Its client needs the hello to resume them.
const PAUSED_HELLO_WITHIN: Duration = Duration::from_secs(1);

/// An event with a Postman frame of no kind, which clients ignore.
const EMPTY_FRAME: Bytes = Bytes::from_static(b"data:{}\r\n\r\n");

/// A long poll and its answer.
pub(in crate::server) struct LongPoll {
    poller: Arc<Poller>,
    number: PollNumber,
    connection: Option<Connection>,
    dialect: Dialect,
    budget: Budget,
    /// Bytes that are sent before the answer, as soon as the poll is parked.
    padding: Option<Bytes>,
    /// The greeting, which is the whole answer if there is one.
    greeting: Option<Bytes>,
    /// The postman greeting, with which the first answer of a series begins.
    hello: Option<Bytes>,
    /// True if the client waits for `hello`, which is then sent at once, even without messages.
    sends_hello_at_once: bool,
    /// The answer if there is nothing to send until the timeout.
    idle_answer: Bytes,
    /// The answer, which is held back until the runtime has checked that the connection is still open.
    held_answer: Option<(Bytes, Option<RuntimeRound>)>,
    callback: Option<Callback>,
    /// True if the next poll acknowledges this answer: the client polls again only after it has the
    /// answer, and reports no position.
    next_poll_implies_ack: bool,
    /// If the response has an ETag, `token` is kept up to date.
    etag: Etag,
    /// The client's position after the answer.
    token: Option<String>,
    /// When the poll is answered at the latest.
    ends_at: Instant,
    timer: ResettableTimer,
    /// When the presence update that is held back with `hello` is sent.
    presence_due: Instant,
    progress: Progress,
}

/// One round of the runtime's event loop, in which it detects closed connections. The client may
/// already be gone when there is something to send, and the runtime detects that only in the next
/// round. An answer sent earlier would count as received, because the client's next poll looks the
/// same in both cases.
///
/// This is a task of its own. The long poll may be polled twice within one round, and must not take
/// that for the end of the round.
type RuntimeRound = JoinHandle<()>;

#[expect(
    clippy::disallowed_methods,
    reason = "it ends with the round, and no shutdown has to wait for it"
)]
fn round() -> RuntimeRound {
    tokio::spawn(yield_now())
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Progress {
    Parked,
    Answered,
    /// The client has fetched the whole answer.
    Done,
}

impl LongPoll {
    /// Creates a poll that waits for messages. Chooses from the client's options how many messages the answer may have,
    /// how long the poll waits, and what is sent if nothing comes. `may_batch_messages` is false if an Atmosphere
    /// client may be waiting for a handshake. `postman` is exosphere's own client protocol.
    pub(in crate::server) fn new(
        poller: Arc<Poller>,
        number: PollNumber,
        connection: Option<Connection>,
        negotiation: &Negotiation,
        greeting: Greeting,
        may_batch_messages: bool,
    ) -> Self {
        let dialect = Dialect::new(negotiation, poller.path());
        let feed = poller.feed();
        let greeting = dialect.greeting(greeting, feed.session());
        let hello = if number.is_first() { dialect.hello(feed, negotiation) } else { None };
        if number.is_first() && dialect.is_patient {
            poller.allow_delayed_confirmation();
        }
        poller.carry_pause_over(number, &negotiation.paused);
        // Two messages without framing would be read as one. And a client from 5.0 on that may be
        // waiting for a handshake would mistake two messages in one answer for the handshake.
        let messages = match negotiation.framing {
            Framing::Length if may_batch_messages => BUDGET.messages,
            _ if negotiation.postman => BUDGET.messages,
            _ => 1,
        };
        let idle_answer = if negotiation.is_stock() { dialect.heartbeat() } else { Bytes::new() };
        let padding = crate::server::stream::padding(negotiation);
        let configured = feed.hub().heartbeat();
        let timeout = match negotiation.heartbeat {
            _ if negotiation.purpose == Purpose::Polling => Duration::ZERO,
            _ if hello.is_some() && !negotiation.paused.is_empty() => PAUSED_HELLO_WITHIN,
            // A postman client may ask for a shorter wait, so that browser tabs that share too few
            // connections can take turns to poll.
            AskedHeartbeat::Every(asked) if negotiation.postman => asked.min(configured),
            asked => asked.or(configured),
        };
        debug!(?dialect, greeted = greeting.is_some(), "poll received");
        feed.hub().counters().park();
        // A client whose session was replaced gets nothing until it has subscribed again.
        let sends_hello_at_once = negotiation.series.is_none() || !feed.attached().resumed;
        let ends_at = clock::now() + timeout;
        Self {
            poller,
            number,
            connection,
            dialect,
            budget: Budget { messages, ..BUDGET },
            padding: (!padding.is_empty()).then(|| padding.freeze()),
            greeting,
            hello,
            sends_hello_at_once,
            idle_answer,
            held_answer: None,
            callback: negotiation.callback.clone(),
            next_poll_implies_ack: negotiation.position.is_none()
                && (negotiation.is_stock() || negotiation.tracking_id.session().is_some())
                && !negotiation.postman,
            etag: Etag::Omitted,
            token: None,
            ends_at,
            timer: ResettableTimer::new(ends_at),
            presence_due: clock::now() + timeout.min(PRESENCE_DELAY),
            progress: Progress::Parked,
        }
    }

    /// Returns the next piece of the response's body, or `None` at its end. The pieces are the padding that old clients
    /// need, and then the whole answer. For JSONP there is no padding, and the answer is wrapped in the page's
    /// callback.
    pub(in crate::server) fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.progress != Progress::Parked {
            self.finish();
            return Poll::Ready(None);
        }
        if self.callback.is_none()
            && let Some(padding) = self.padding.take()
        {
            return Poll::Ready(Some(padding));
        }
        self.poll_answer(cx).map(|answer| {
            let answer = answer.unwrap_or_default();
            let answer = match &self.callback {
                Some(callback) => callback.call(&answer),
                None => answer,
            };
            if answer.is_empty() {
                self.finish();
                return None;
            }
            Some(answer)
        })
    }

    /// Waits for the whole answer, and ends the poll. With an ETag, this also returns the token of the
    /// client's position after the answer.
    ///
    /// # Errors
    ///
    /// The reason why the session ended.
    pub(in crate::server) async fn answer(
        &mut self,
        etag: Etag,
    ) -> Result<(Bytes, Option<String>), Close> {
        self.etag = etag;
        self.save_etag_position()?;
        let answer = poll_fn(|cx| self.poll_answer(cx)).await?;
        self.finish();
        Ok((answer, self.token.take()))
    }

    /// Saves the position for the ETag. The position is unavailable once another connection takes
    /// the session over, which may happen while the answer is held.
    fn save_etag_position(&mut self) -> Result<(), Close> {
        if self.etag == Etag::Sent {
            let feed = self.poller.feed();
            self.token = feed.token(self.poller.path());
            if self.token.is_none()
                && let Some(close) = feed.ended()
            {
                return Err(close);
            }
        }
        Ok(())
    }

    /// Returns what a postman client gets in place of an empty answer, if it is too late for the status 204.
    pub(in crate::server) fn filler(&self) -> Bytes {
        if self.poller.try_count_answer(self.number) { EMPTY_FRAME } else { Bytes::new() }
    }

    /// Answers the poll within this time, even if there is nothing to send.
    pub(in crate::server) fn end_within(&mut self, time: Duration) {
        self.ends_at = self.ends_at.min(clock::now() + time);
    }

    /// Returns true if nothing follows the pieces that were returned so far.
    pub(in crate::server) fn is_answered(&self) -> bool {
        self.progress != Progress::Parked
    }

    /// Waits for the whole answer, which is empty if there is nothing to send until the timeout.
    ///
    /// The answer is held back for one round of the runtime's event loop. In that round the runtime detects a closed
    /// connection, so that an answer to a client that is gone does not count as received. A postman client counts its
    /// answers, so it needs no such round.
    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Close>> {
        if self.held_answer.is_none() {
            // An error also marks the poll as answered. Otherwise a JSONP answer would be repeated for
            // ever.
            let answer = ready!(self.poll_content(cx))
                .inspect_err(|_| self.progress = Progress::Answered)?;
            self.held_answer = Some((answer, (!self.dialect.is_postman()).then(round)));
        }
        if let Some((_, Some(round))) = &mut self.held_answer {
            let _over = ready!(Pin::new(round).poll(cx));
        }
        self.progress = Progress::Answered;
        let (answer, _) = self.held_answer.take().expect("an answer is held");
        self.poller.allow_download_time(self.number, answer.len());
        Poll::Ready(Ok(answer))
    }

    /// Waits for the bytes of the answer: a greeting if one is due, otherwise the next batch or the session's close
    /// reason. At the timeout, or when a newer poll supersedes this one, the answer has no messages.
    ///
    /// While the `hello` frame is unsent, a batch with only presence is held back with it until `presence_due`.
    /// Otherwise a client that reaches another node with each poll would poll without pause.
    fn poll_content(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Close>> {
        if let Some(greeting) = self.greeting.take() {
            return Poll::Ready(Ok(greeting));
        }
        if self.sends_hello_at_once && self.hello.is_some() {
            return Poll::Ready(Ok(self.hello_or_idle_answer()));
        }
        loop {
            let connection = self.connection.as_ref();
            let answer = match self.poller.poll(self.number, self.budget, connection, cx) {
                Poll::Ready(Polled::Some(Some(batch), no_request @ None))
                    if batch.has_only_presence() && self.hello.is_some() =>
                {
                    self.poller.uncount_answer();
                    self.hello = Some(self.encode(Some(batch), no_request));
                    self.ends_at = self.ends_at.min(self.presence_due);
                    continue;
                }
                Poll::Ready(Polled::Some(batch, confirmation_request)) => {
                    match self.encode(batch, confirmation_request) {
                        answer if answer.is_empty() => {
                            self.poller.skip();
                            continue;
                        }
                        answer if is_blank(&answer) && !self.idle_answer.is_empty() => {
                            self.idle_answer.clone()
                        }
                        answer => answer,
                    }
                }
                Poll::Ready(Polled::Superseded) => {
                    return Poll::Ready(Ok(self.idle_answer.clone()));
                }
                Poll::Ready(Polled::Ended(close)) => self.dialect.closed(&close).ok_or(close)?,
                Poll::Pending => {
                    let due =
                        self.poller.mark_due().map_or(self.ends_at, |due| due.min(self.ends_at));
                    if self.timer.due() != due {
                        self.timer.set(due);
                    }
                    ready!(self.timer.poll(cx));
                    if due < self.ends_at {
                        continue;
                    }
                    self.hello_or_idle_answer()
                }
            };
            self.save_etag_position()?;
            return Poll::Ready(Ok(answer));
        }
    }

    /// Notes that the client has fetched the whole answer, as far as the node can see. This does
    /// not wait until the poll is dropped, because the client may have polled again by then.
    fn finish(&mut self) {
        if self.progress != Progress::Done {
            self.progress = Progress::Done;
            let is_whole = true;
            self.poller.leave(self.number, is_whole, self.next_poll_implies_ack);
        }
    }

    /// Returns the postman greeting if it is still due, and otherwise the idle answer.
    fn hello_or_idle_answer(&mut self) -> Bytes {
        let hello = self.hello.take().filter(|_| self.poller.try_count_answer(self.number));
        hello.unwrap_or_else(|| self.idle_answer.clone())
    }

    /// Encodes one answer: the postman greeting if it is still due, the batch, and the request to confirm.
    fn encode(
        &mut self,
        batch: Option<PooledBatch>,
        confirmation_request: Option<(Mark, Option<Position>)>,
    ) -> Bytes {
        let mut answer = BytesMut::new();
        answer.extend_from_slice(&self.hello.take().unwrap_or_default());
        if let Some(batch) = batch {
            self.dialect.write(&batch, |bytes| answer.extend_from_slice(bytes));
        }
        if let Some((mark, position)) = confirmation_request {
            answer.extend_from_slice(&self.dialect.mark(mark, position.as_ref()));
        }
        answer.freeze()
    }
}

/// Returns true if stock clients treat an answer as empty, because JavaScript counts all of it as
/// whitespace. They would not report such an answer, but old ones then assume that the connection
/// was lost.
fn is_blank(answer: &[u8]) -> bool {
    let is_space = |c: char| c.is_whitespace() && c != '\u{85}' || c == '\u{feff}';
    str::from_utf8(answer).is_ok_and(|text| text.chars().all(is_space))
}

impl Drop for LongPoll {
    fn drop(&mut self) {
        self.poller.feed().hub().counters().unpark();
        if self.progress != Progress::Done {
            let is_whole = false;
            self.poller.leave(self.number, is_whole, self.next_poll_implies_ack);
        }
    }
}

impl fmt::Debug for LongPoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LongPoll").field("progress", &self.progress).finish_non_exhaustive()
    }
}

/// Whether the response to a poll has the client's position as its ETag.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::server) enum Etag {
    Sent,
    Omitted,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        proto::Recipients,
        server::feed::tests::{SESSION, connect, path},
    };

    #[tokio::test]
    async fn an_answer_keeps_its_etag_if_the_session_is_taken_over_while_it_is_held() {
        let (feed, asked) = connect("X-Atmosphere-Transport=long-polling");
        let hub = Arc::clone(feed.hub());
        hub.with(|core, now| {
            core.join(SESSION, &path(), now).unwrap();
            core.publish(&path(), Recipients::Everyone, "m".into(), now).unwrap();
        });
        let poller = Arc::new(Poller::new(feed, path(), true, None));
        let number = poller.start().number;
        let mut poll =
            LongPoll::new(Arc::clone(&poller), number, None, &asked, Greeting::Nothing, true);
        let mut answer = std::pin::pin!(poll.answer(Etag::Sent));
        assert!(poll_fn(|cx| Poll::Ready(answer.as_mut().poll(cx))).await.is_pending());
        let token = poller.feed().token(&path()).unwrap();
        hub.attach(
            Some(SESSION),
            crate::id::SessionId::random(),
            &crate::hub::AccessPermit::unchecked("/chat"),
            asked.connection(),
            None,
        );
        assert_eq!(poller.feed().token(&path()), None);
        assert_eq!(answer.await.unwrap(), (Bytes::from("m"), Some(token)));
    }

    #[test]
    fn an_answer_that_javascript_trims_to_nothing_is_blank() {
        for text in ["", " ", " \r\n\t", "\u{a0}\u{feff}\u{2028}\u{3000}"] {
            assert!(is_blank(text.as_bytes()), "{text:?}");
        }
        for text in ["X", "  a", "0|", "1| ", "\u{200b}", "\u{85}"] {
            assert!(!is_blank(text.as_bytes()), "{text:?}");
        }
    }
}
