//! Event streams and streamed responses: a response that lasts as long as its client is connected.
//!
//! The response's body is the session's attachment. The HTTP server polls it for the next piece
//! whenever there is room for one, and drops it when the client is gone. So a stream needs no task
//! of its own.
//!
//! A plain client does not acknowledge what it receives. Its messages count as received once the
//! connection has outlasted the TCP timeout, which would have revealed a loss. A client that
//! reconnects before that gets them again, unless it reports its position. A postman client is sent
//! marks, and confirms in posts which messages its application has. It also answers heartbeats with posts, because a
//! proxy hides from the node that a client has vanished.

use std::{
    collections::VecDeque,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};

use super::{
    ClientVersion, Feed, Greeting, Negotiation,
    encoding::dialect::Dialect,
    feed::{BUDGET, TimedMark},
    mark_timer::PostedMarks,
    request::negotiation::AskedHeartbeat,
    signals::ResettableTimer,
};
use crate::{
    base::{clock, logging::debug},
    hub::connection::Transport,
    id::TopicName,
    proto::Batch,
};

/// The idle timeout of a stream without heartbeats, on which the node cannot detect a dead client.
/// The stream then ends, and a live client reconnects.
const QUIET_FOR: Duration = Duration::from_secs(300);

/// The least time that a client has to answer a heartbeat. Its post may have to be repeated.
const SHORTEST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The field that makes an `EventSource` reconnect after 1 s, because its default may be longer.
const RETRY: &[u8] = b"retry:1000\r\n\r\n";

/// A comment, which an `EventSource` ignores.
const COMMENT: &[u8] = b":\r\n\r\n";

/// The maximum length of a message that is copied into one piece with others. A longer one is not
/// copied, because all of its readers share it.
const MAX_COPIED_BYTES: usize = 4 << 10;

/// How many spaces of padding an old client is sent first. It does not notice a response with
/// fewer.
pub(super) const PADDING_SPACES: usize = 2048;

/// The body of an event stream or a streamed response.
#[derive(Debug)]
pub(super) struct Stream {
    feed: Feed,
    dialect: Dialect,
    path: TopicName,
    /// True if each event has the client's position as its id.
    has_ids: bool,
    /// The pieces to send next: the greeting at first, later what did not fit into the last piece.
    queued_pieces: VecDeque<Bytes>,
    /// The heartbeat, if this client gets any.
    heartbeat: Option<Bytes>,
    heartbeat_interval: Duration,
    heartbeat_at: Instant,
    /// `None` unless the client answers heartbeats.
    answers: Option<HeartbeatAnswers>,
    mark: TimedMark,
    posted_marks: PostedMarks,
    /// True if a piece was returned that may not be written yet.
    has_unwritten_piece: bool,
    timer: ResettableTimer,
    is_over: bool,
}

impl Stream {
    /// Creates the body of an event stream or a streamed response. Prepares its first bytes: the `retry` field or
    /// padding, the client's position, and the greetings. An event stream without heartbeats gets comments in their
    /// place. Any other response without them ends after `QUIET_FOR` of silence.
    pub(super) fn new(feed: Feed, negotiation: &Negotiation, path: &TopicName) -> Self {
        let dialect = Dialect::new(negotiation, path);
        let is_events = negotiation.uses(Transport::EventStream);
        let greeting = dialect.greeting(Greeting::of(negotiation), feed.session());
        let hello = dialect.hello(&feed, negotiation);
        // wAsync takes each line for a message. Unlike an `EventSource`, it does not ask for events by `Accept`.
        let reads_sse_fields = is_events && (negotiation.accepts_events || !negotiation.is_stock());
        let mut first_bytes = match (is_events, reads_sse_fields) {
            (true, true) => BytesMut::from(RETRY),
            (true, false) => BytesMut::new(),
            (false, _) => padding(negotiation),
        };
        // Without an id, an `EventSource` that has had no message would begin anew after a break.
        let is_plain =
            is_events && !dialect.is_postman() && !negotiation.is_stock() && greeting.is_none();
        if is_plain
            && negotiation.position.is_none()
            && let Some(token) = feed.token(path)
        {
            first_bytes.extend_from_slice(format!("id:{token}\r\n\r\n").as_bytes());
        }
        for frame in greeting.into_iter().chain(hello) {
            first_bytes.extend_from_slice(&frame);
        }
        let has_heartbeats =
            dialect.has_heartbeats() && negotiation.heartbeat != AskedHeartbeat::Off;
        let heartbeat = match (has_heartbeats, is_events) {
            (true, _) => Some(dialect.heartbeat()),
            (false, true) => Some(Bytes::from_static(COMMENT)),
            (false, false) => None,
        };
        let heartbeat_interval = match heartbeat {
            Some(_) => negotiation.heartbeat.interval(feed.hub().heartbeat(), negotiation.postman),
            None => QUIET_FOR,
        };
        let heartbeat_at = clock::now() + heartbeat_interval;
        let timeout = feed.hub().heartbeat().max(SHORTEST_ANSWER_TIMEOUT);
        let answers = (negotiation.postman && negotiation.answers_heartbeats)
            .then_some(HeartbeatAnswers { timeout, due: None });
        debug!(
            resumed = feed.attached().resumed,
            ?dialect,
            "streaming response attached to its session"
        );
        Self {
            posted_marks: PostedMarks::new(&feed, dialect.is_patient),
            feed,
            has_ids: reads_sse_fields && !dialect.is_postman(),
            dialect,
            path: path.clone(),
            queued_pieces: Some(first_bytes.freeze())
                .filter(|first_bytes| !first_bytes.is_empty())
                .into_iter()
                .collect(),
            heartbeat,
            heartbeat_interval,
            heartbeat_at,
            answers,
            mark: TimedMark::new(TimedMark::LOSS_TIMEOUT),
            has_unwritten_piece: false,
            timer: ResettableTimer::new(heartbeat_at),
            is_over: false,
        }
    }

    /// Returns the next piece, or `None` at the end. Must be called only after the last piece was
    /// written.
    ///
    /// The call therefore proves that write, and starts the timeout after which the written messages count as received.
    /// A postman client (one that speaks exosphere's own protocol) is asked to confirm them instead.
    pub(super) fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.queued_pieces.is_empty()
            && std::mem::take(&mut self.has_unwritten_piece)
            && !self.dialect.is_postman()
        {
            self.mark.start(&self.feed);
        }
        loop {
            if let Some(next) = self.queued_pieces.pop_front() {
                return Poll::Ready(Some(next));
            }
            if self.is_over {
                return Poll::Ready(None);
            }
            let piece = match self.feed.poll_without_mark(BUDGET, cx) {
                Poll::Ready(Ok((mut batch, now))) => self.encode(&mut batch, now),
                Poll::Ready(Err(close)) => {
                    debug!(code = close.code.get(), reason = %close.reason, "closing the streaming response");
                    self.is_over = true;
                    self.dialect.closed(&close).unwrap_or_default()
                }
                Poll::Pending => match self.confirmation_request() {
                    Some(confirmation_request) => confirmation_request,
                    None => ready!(self.poll_timer(cx)),
                },
            };
            if !piece.is_empty() {
                return Poll::Ready(Some(piece));
            }
        }
    }

    /// Encodes a batch as one piece of the response body, followed by a request to confirm it if one is due. If
    /// `has_ids`, each event has the client's position after it as its id. The last message is not copied if it is
    /// large, or all that there is to send: it is queued in `queued_pieces`, and its bytes stay shared with other
    /// readers.
    fn encode(&mut self, batch: &mut Batch, now: Instant) -> Bytes {
        self.posted_marks.handle_batch(batch, now);
        let has_ids = self.has_ids;
        let mut ids =
            if has_ids { self.feed.tokens(&self.path, &batch.entries) } else { Vec::new() };
        let last = batch.entries.pop();
        let last_id = match last {
            Some(_) => ids.pop().flatten(),
            None if has_ids => self.feed.token(&self.path),
            None => None,
        };
        let with_ids: Vec<_> = batch.entries.drain(..ids.len()).zip(ids).collect();
        let mut piece = BytesMut::new();
        self.dialect.write(batch, |bytes| piece.extend_from_slice(bytes));
        for (entry, id) in with_ids {
            write_id(id, &mut piece);
            piece.extend_from_slice(self.dialect.message(&entry));
        }
        write_id(last_id, &mut piece);
        if self.answers.is_none() {
            self.heartbeat_at = now + self.heartbeat_interval;
        }
        self.has_unwritten_piece = true;
        let confirmation_request = self.confirmation_request();
        match last {
            Some(last)
                if piece.is_empty() && confirmation_request.is_none()
                    || last.message().len() > MAX_COPIED_BYTES =>
            {
                self.queued_pieces.push_back(self.dialect.message(&last).clone());
                self.queued_pieces.extend(confirmation_request);
            }
            last => {
                last.iter().for_each(|last| piece.extend_from_slice(self.dialect.message(last)));
                piece.extend_from_slice(&confirmation_request.unwrap_or_default());
            }
        }
        piece.freeze()
    }

    /// Returns a request to confirm everything that was sent, for a client that speaks postman. Returns `None` if none is
    /// due. The client confirms by a post, which wakes this stream.
    fn confirmation_request(&mut self) -> Option<Bytes> {
        let topic = self.dialect.mark_topic()?;
        let (mark, position) = self.posted_marks.ask(&self.feed, topic)?;
        Some(self.dialect.mark(mark, position.as_ref()))
    }

    /// Waits for the next timer. Acknowledges written messages whose timeout has passed (`mark`). Returns the heartbeat
    /// when that is due. Returns empty bytes if a stream without heartbeats ends for its silence, or if it is time to
    /// ask the client to confirm.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<Bytes> {
        loop {
            let ask_at =
                self.posted_marks.due().into_iter().chain(self.posted_marks.repeat_due()).min();
            let marks = self.mark.due().into_iter().chain(ask_at);
            let due = marks.fold(self.heartbeat_at, Instant::min);
            if self.timer.due() > due || self.timer.due() <= clock::now() {
                self.timer.set(due);
            }
            let now = ready!(self.timer.poll(cx));
            if self.mark.due().is_some_and(|due| due <= now) {
                self.mark.acknowledge(&self.feed);
            }
            if self.heartbeat_at <= now {
                self.heartbeat_at = now + self.heartbeat_interval;
                self.is_over = self.heartbeat.is_none() || self.has_client_vanished(now);
                return Poll::Ready(self.heartbeat.clone().unwrap_or_default());
            }
            if ask_at.is_some_and(|due| due <= now) {
                return Poll::Ready(Bytes::new());
            }
        }
    }

    /// Returns whether the answer to an earlier heartbeat is overdue. Otherwise awaits that to the next one.
    fn has_client_vanished(&mut self, now: Instant) -> bool {
        let Some(answers) = &mut self.answers else { return false };
        if self.feed.hub().with(|core, _| core.take_sign_of_life(self.feed.key())) {
            answers.due = None;
        }
        *answers.due.get_or_insert(now + answers.timeout) <= now
    }
}

/// The wait for a client's answer to the heartbeats of its stream. Any post counts as one.
#[derive(Debug)]
struct HeartbeatAnswers {
    timeout: Duration,
    due: Option<Instant>,
}

/// Appends the field that gives the next event an id, if there is one.
fn write_id(token: Option<String>, piece: &mut BytesMut) {
    if let Some(token) = token {
        piece.extend_from_slice(format!("id:{token}\r\n").as_bytes());
    }
}

/// Returns the padding that an old client is sent first, and ignores.
pub(super) fn padding(negotiation: &Negotiation) -> BytesMut {
    let mut padding = BytesMut::new();
    if negotiation.client == ClientVersion::Legacy {
        padding.resize(PADDING_SPACES, b' ');
        padding.extend_from_slice(b"\n");
    }
    padding
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::server::feed::tests::{connect, path};

    fn stream(query: &str) -> Stream {
        let (feed, negotiation) = connect(&format!("X-Atmosphere-Transport=streaming&{query}"));
        Stream::new(feed, &negotiation, &path())
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_without_heartbeats_ends_after_a_long_silence() {
        let begin = clock::now();
        let mut quiet = stream("");
        assert_eq!(poll_fn(|cx| quiet.poll_piece(cx)).await, None);
        assert_eq!(clock::now() - begin, QUIET_FOR);
        let mut beating = stream("X-atmo-protocol=true&X-Atmosphere-Framework=5.0.7");
        for _ in 0..20 {
            assert!(poll_fn(|cx| beating.poll_piece(cx)).await.is_some());
        }
    }
}
