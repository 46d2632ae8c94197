//! A long-polling connection to a node, for proxies that do not forward WebSockets.
//!
//! Polls bring the frames of the node, and posts carry those of the client, each one after the other. Any of
//! these requests may reach another node, which then takes the session over. Its answer begins with a hello,
//! which names a new *series*: the requests whose marks belong together. `proto/wire/postman.rs` describes the frames.

use std::{
    io,
    ops::Range,
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_tungstenite::tungstenite::http::StatusCode;

use super::{
    connector::{OwnHeader, POSITION, TRACKING_ID},
    handle::ascii_list,
    machine::{ClientMachine, Transmit},
    nodes::ConnectTimeout,
    requests::{Endpoint, HttpResponse, Purpose, Requests},
    shared::Shared,
    task::ConnectionLoss,
};
use crate::{
    base::clock,
    id::{PushKey, SessionId, TopicName},
    message::{Refusal, refusal::code},
    proto::{
        Backoff, CloseCode,
        wire::postman::{FromClient, FromNode, MAX_PAUSED_BYTES, PAUSED},
    },
};

/// The longest time that the client asks a node to hold a poll open. Proxy timeouts are longer.
const LONGEST_POLL_SECONDS: u64 = 25;

/// How long a node may be silent, on top of the time that a poll is held open.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The size from which a post may occupy a slow line for long.
const LONG_POST_BYTES: usize = 16 << 10;

/// How long a long post must take to count as one that has occupied the line.
const SLOW_POST: Duration = Duration::from_secs(1);

/// After how long a short post is sent a second time, while the first request is still open.
const POST_AGAIN_AFTER: Duration = Duration::from_secs(4);

/// How long the next poll waits for the client's confirmation to be accepted, after a switch of nodes.
const CONFIRM_WITHIN: Duration = Duration::from_secs(1);

/// The size limit for a post with several pushes. A larger push is posted alone.
const BATCH_BYTES: usize = 64 << 10;

/// The pauses before the client retries a failed post.
const POST_BACKOFF: Backoff = Backoff::from_millis(50, 1_000);

/// How many polls in a row may get 503 before the connection ends. A balancer may give the next one to a node that
/// works.
const REFUSED_POLLS: u32 = 2;

/// The pauses before the next poll if a new session follows another within `RESTART_WITHIN`.
const RESTART_BACKOFF: Backoff = Backoff::from_millis(100, 2_000);
const RESTART_WITHIN: Duration = Duration::from_secs(10);

const HEARTBEAT: &str = "X-Heartbeat-Server";
const SERIES: &str = "X-Exosphere-Series";
pub(super) const TRANSPORT: &str = "X-Atmosphere-Transport";

/// The polls and posts that form one connection.
#[derive(Debug)]
pub(super) struct Polls<'a> {
    shared: &'a Shared,
    endpoint: &'a Endpoint,
    series: Mutex<Option<Series>>,
    /// Notified when a node has accepted a confirmation.
    confirmed: Notify,
    /// How long a post with several pushes may be. It shrinks if a proxy refuses one.
    batch_bytes: AtomicUsize,
}

/// The name of a series, and how many poll responses the client has received in it.
#[derive(Debug)]
struct Series {
    name: String,
    answers: u64,
}

/// Slows a client down whose polls begin one session after another, as when a handler ends each at once.
#[derive(Debug, Default)]
struct Restarts {
    /// The last session, and since when the client has had it.
    last_session: Option<(SessionId, Instant)>,
    /// How many sessions in a row have ended quickly.
    consecutive_restarts: u32,
}

impl Restarts {
    /// Returns how long to pause before the next poll, so that a client whose sessions keep ending does not create new
    /// ones in a tight loop. There is a pause only if `session` is new, and the previous one began less than
    /// `RESTART_WITHIN` ago. It grows with each such session in a row.
    fn pause_before_poll(&mut self, session: Option<SessionId>, now: Instant) -> Option<Duration> {
        let new =
            session.filter(|&session| self.last_session.is_none_or(|(last, _)| last != session))?;
        let (_, since) = self.last_session.replace((new, now))?;
        if now >= since + RESTART_WITHIN {
            self.consecutive_restarts = 0;
            return None;
        }
        let pause = RESTART_BACKOFF.pause(self.consecutive_restarts);
        self.consecutive_restarts = self.consecutive_restarts.saturating_add(1);
        Some(pause)
    }
}

/// The confirmation of a mark, and the series of that mark.
#[derive(Clone, Debug)]
struct Confirmation {
    series: String,
    frame: String,
}

/// What one post carries: frames, one a line.
#[derive(Debug, Default)]
struct Post {
    body: String,
    /// Where the fleeting messages are in the body. They are sent only once.
    fleeting: Vec<Range<usize>>,
    pushes: Vec<PushKey>,
    /// The series of the confirmation, if the post has one.
    series: Option<String>,
}

/// What the client does after a poll response.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum AfterPoll {
    PollAgain,
    /// The response has messages and switches to a new series, so the client waits for its confirmation to be accepted.
    AwaitConfirmation,
}

/// Whether a poll response replaces the current series.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SeriesChange {
    /// The response continues the series, or begins the first one.
    None,
    Switched,
}

impl Post {
    fn add(&mut self, frame: &str) {
        if !self.body.is_empty() {
            self.body.push('\n');
        }
        self.body.push_str(frame);
    }

    fn add_fleeting(&mut self, frame: &str) {
        self.add(frame);
        self.fleeting.push(self.body.len() - frame.len()..self.body.len());
    }

    /// Returns the body for a second request. A node skips the empty lines.
    fn body_again(&self) -> String {
        let mut body = self.body.clone();
        for frame in self.fleeting.iter().rev() {
            body.replace_range(frame.clone(), "");
        }
        body
    }
}

impl<'a> Polls<'a> {
    pub(super) fn new(shared: &'a Shared, endpoint: &'a Endpoint) -> Self {
        Self {
            shared,
            endpoint,
            series: Mutex::new(None),
            confirmed: Notify::new(),
            batch_bytes: BATCH_BYTES.into(),
        }
    }

    /// Polls, and passes the received frames to the machine. Pauses while the inbox is full.
    pub(super) async fn read(&self) -> ConnectionLoss {
        let mut requests = Requests::new(self.shared, self.endpoint, Purpose::Poll);
        // A bit less than the heartbeat, so that an idle connection needs no pings.
        let heartbeat = self.shared.read(|machine| machine.heartbeat).as_secs();
        let seconds = heartbeat.saturating_sub(1).clamp(1, LONGEST_POLL_SECONDS);
        let within = Duration::from_secs(seconds) + ANSWER_WITHIN;
        let mut restarts = Restarts::default();
        let mut refused_polls = 0;
        loop {
            let session = self.shared.read(|machine| machine.session_to_continue());
            if let Some(pause) = restarts.pause_before_poll(session, clock::now()) {
                sleep(pause).await;
            }
            self.shared.wait_for_inbox_room().await;
            let protocol_headers = [
                self.session(),
                (POSITION, self.shared.read(|machine| machine.position())),
                (TRANSPORT, Some("long-polling".to_owned())),
                (HEARTBEAT, Some(seconds.to_string())),
                (SERIES, self.series()),
                (PAUSED, paused_header(&self.shared.read(|machine| machine.inbox.topics_behind()))),
                self.endpoint.address.cluster_header(),
            ];
            let within = within + self.shared.read(ClientMachine::extra_timeout_of_polls);
            let body = None;
            let answer = match requests.send(&protocol_headers, body, within).await {
                Ok(answer) => answer,
                Err(err) => return ConnectionLoss::Failed(err.into()),
            };
            refused_polls = if self.may_poll_elsewhere(&answer) { refused_polls + 1 } else { 0 };
            if (1..=REFUSED_POLLS).contains(&refused_polls) {
                continue;
            }
            let mut confirmed = pin!(self.confirmed.notified());
            confirmed.as_mut().enable();
            match self.handle_answer(answer) {
                // Confirm first: the next poll may reach a third node, which must know what was consumed.
                Ok(AfterPoll::AwaitConfirmation) => _ = timeout(CONFIRM_WITHIN, confirmed).await,
                Ok(AfterPoll::PollAgain) => {}
                Err(lost) => return lost,
            }
        }
    }

    /// Returns whether a node has refused a poll of a working connection, without naming a better node.
    fn may_poll_elsewhere(&self, answer: &HttpResponse) -> bool {
        answer.status == StatusCode::SERVICE_UNAVAILABLE
            && answer.is_from_node
            && answer.drain_target(&self.endpoint.address).is_none()
            && self.series.lock().is_some()
    }

    /// Posts the machine's outgoing frames until a post is refused. Retries after network and server errors, and halves
    /// the batch if a proxy finds it too large.
    pub(super) async fn write(&self) -> ConnectionLoss {
        let mut requests = Requests::new(self.shared, self.endpoint, Purpose::Post);
        let mut unconfirmed = None;
        let mut failures: u32 = 0;
        let mut within = ANSWER_WITHIN;
        loop {
            let Some(post) = self.take_post(&mut unconfirmed) else {
                self.shared.transmit.notified().await;
                continue;
            };
            let (began, session) = (clock::now(), self.session());
            let answer = self.send_post(&mut requests, &post, within).await;
            // A post that has used up its time gets more when it is sent again.
            within = ((clock::now() - began) * 2).clamp(ANSWER_WITHIN, ConnectTimeout::LONGEST);
            let Post { body, pushes, series, .. } = post;
            match answer {
                // What an earlier session has stored is answered there, where the client does not hear it.
                _ if self.session() != session => self.resend_pushes(),
                Ok(answer) if answer.status == StatusCode::OK => {
                    if series.is_some() {
                        unconfirmed = None;
                        self.confirmed.notify_waiters();
                    }
                    failures = 0;
                    self.handle_posted(answer.body.lines());
                }
                // This 413 is from a proxy: the client sends no push that exceeds a node's limit.
                Ok(answer)
                    if answer.status == StatusCode::PAYLOAD_TOO_LARGE && pushes.len() == 1 =>
                {
                    let why = Refusal::own(code::TOO_LARGE, answer.status.to_string());
                    let refused = |key| FromNode::Refused { key, why: why.clone() };
                    let refused = pushes.into_iter().map(refused).map(|frame| frame.encode());
                    self.handle_posted(refused);
                }
                Ok(answer)
                    if answer.status == StatusCode::PAYLOAD_TOO_LARGE && pushes.len() > 1 =>
                {
                    self.batch_bytes.store(body.len() / 2, Ordering::Relaxed);
                    self.resend_pushes();
                }
                // A fleeting message that is too large is only dropped.
                Ok(answer)
                    if !answer.status.is_server_error()
                        && answer.status != StatusCode::PAYLOAD_TOO_LARGE =>
                {
                    return ConnectionLoss::Refused(answer);
                }
                Ok(_) | Err(_) => {
                    self.resend_pushes();
                    sleep(POST_BACKOFF.pause(failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Sends a post, and returns the first response or error. Sends a short post a second time, on a new connection and
    /// without its fleeting messages, if it has no response after `POST_AGAIN_AFTER`. A balancer may have given the
    /// first request to a frozen node.
    async fn send_post(
        &self,
        requests: &mut Requests<'_>,
        post: &Post,
        within: Duration,
    ) -> io::Result<HttpResponse> {
        let began = clock::now();
        let is_long = post.body.len() >= LONG_POST_BYTES;
        let protocol_headers =
            [self.session(), (SERIES, post.series.clone().or_else(|| self.series()))];
        self.shared.update_without_waking(|machine, now| {
            machine.wait_clock.handle_posting(is_long, now);
            machine.handle_posting(now);
        });
        self.shared.timer.notify_one(); // A push starts the machine's timers.
        let second_request = async {
            sleep(POST_AGAIN_AFTER).await;
            let mut requests = Requests::new(self.shared, self.endpoint, Purpose::Post);
            let body = Some(post.body_again().into());
            // Boxed, so that a client reserves no memory for this rare request.
            Box::pin(requests.send(&protocol_headers, body, within - POST_AGAIN_AFTER)).await
        };
        let answer = tokio::select! {
            biased;
            answer = requests.send(&protocol_headers, Some(post.body.clone().into()), within) => answer,
            answer = second_request, if !is_long => answer,
        };
        self.shared.update_without_waking(|machine, now| {
            let is_posting = false;
            machine.wait_clock.handle_posting(is_posting, now);
            if answer.as_ref().is_ok_and(|answer| answer.status == StatusCode::OK) {
                let was_slow_upload = is_long && now >= began + SLOW_POST;
                machine.handle_post_answered(was_slow_upload, now);
            }
        });
        answer
    }

    /// Returns the value of the header [`SERIES`], once there is a series.
    fn series(&self) -> Option<String> {
        self.series.lock().as_ref().map(|Series { name, answers }| format!("{name}.{answers}"))
    }

    fn session(&self) -> OwnHeader {
        let session = self.shared.read(|machine| machine.session_to_continue());
        (TRACKING_ID, session.map(|session| session.to_string()))
    }

    /// Passes the frames of a poll response to the machine. Returns an error if the connection must end.
    ///
    /// Returns whether to poll again at once, or first to wait until the node has accepted the client's confirmation.
    /// The client waits if the response has messages and begins a new series of poll responses.
    fn handle_answer(&self, answer: HttpResponse) -> Result<AfterPoll, ConnectionLoss> {
        let frames: Vec<_> =
            answer.body.lines().filter_map(|line| line.strip_prefix("data:")).collect();
        match answer.status {
            StatusCode::OK if !frames.is_empty() => {}
            StatusCode::NO_CONTENT if self.series.lock().is_some() => {}
            // A node would have closed a WebSocket with this code.
            StatusCode::GONE if answer.is_from_node => {
                let code = CloseCode::Normal.get();
                self.shared
                    .handle(|machine, now| machine.handle_closed(code, answer.reason(), now));
                return Err(ConnectionLoss::Refused(answer));
            }
            _ => return Err(ConnectionLoss::Refused(answer)),
        }
        let series_change = frames.first().map(|first| self.count_response(first));
        let is_connected = self.shared.handle(|machine, now| {
            machine.handle_frame_complete(now);
            frames.iter().for_each(|frame| machine.handle_text(frame, now));
            machine.is_connected()
        });
        if !is_connected {
            // Stop polling: if another connection has taken the session over, a poll would take it back.
            return Err(ConnectionLoss::Closed);
        }
        if series_change == Some(SeriesChange::Switched) && frames.len() > 1 {
            Ok(AfterPoll::AwaitConfirmation)
        } else {
            Ok(AfterPoll::PollAgain)
        }
    }

    /// Counts a poll response. A node groups consecutive responses into a named series, and announces a new one with a
    /// hello as the `first` frame. Returns `Switched` if this response replaces an earlier series.
    fn count_response(&self, first: &str) -> SeriesChange {
        let mut series = self.series.lock();
        if let Ok(Some(FromNode::Hello { series: Some(name), .. })) = FromNode::decode(first) {
            let previous = series.replace(Series { name, answers: 1 });
            return if previous.is_some() { SeriesChange::Switched } else { SeriesChange::None };
        }
        if let Some(series) = &mut *series {
            series.answers += 1;
        }
        SeriesChange::None
    }

    /// Builds the next POST from as many outgoing frames as fit. Returns `None` if there is nothing to send. Pushes
    /// that do not fit are sent later, and fleeting messages that do not fit are dropped.
    ///
    /// `unconfirmed` keeps the latest confirmation of received messages, which is repeated until a POST with it
    /// succeeds. A ping becomes a test request.
    fn take_post(&self, unconfirmed: &mut Option<Confirmation>) -> Option<Post> {
        let mut post = Post::default();
        let batch_bytes = self.batch_bytes.load(Ordering::Relaxed);
        while let Some(transmit) = self.shared.update_without_waking(|m, now| m.poll_transmit(now))
        {
            let Transmit::Frame(outgoing) = transmit else {
                self.shared.update_without_waking(|machine, _| machine.queue_poll_test());
                continue;
            };
            let frame = outgoing.encode();
            match outgoing {
                FromClient::Confirm(_) | FromClient::ConfirmPartly(_) | FromClient::Had(_) => {
                    *unconfirmed = self.series().map(|series| Confirmation { series, frame });
                }
                // A push must not be refused for the size of a fleeting message.
                FromClient::Fleeting { .. }
                    if !post.pushes.is_empty() && post.body.len() + frame.len() > batch_bytes => {}
                FromClient::Fleeting { .. } => post.add_fleeting(&frame),
                FromClient::Push { .. }
                    if !post.pushes.is_empty() && post.body.len() + frame.len() > batch_bytes =>
                {
                    break;
                }
                FromClient::Push { key, .. } => {
                    post.add(&frame);
                    post.pushes.push(key);
                }
            }
        }
        // A confirmation of an earlier series confirms nothing, and would lead the pushes to that series' node.
        unconfirmed.take_if(|Confirmation { series, .. }| {
            self.series.lock().as_ref().is_some_and(|current| !series.starts_with(&current.name))
        });
        if let Some(Confirmation { series, frame }) = unconfirmed
            && post.body.len() <= batch_bytes
        {
            post.add(frame);
            post.series = Some(series.clone());
        }
        (!post.body.is_empty()).then_some(post)
    }

    /// Queues all unacknowledged pushes again, after a post that has brought no frames.
    fn resend_pushes(&self) {
        self.handle_posted([""; 0]);
    }

    /// Passes the frames of a post's response to the machine, and queues all unacknowledged pushes again.
    fn handle_posted<T: AsRef<str>>(&self, frames: impl IntoIterator<Item = T>) {
        self.shared.handle(|machine, now| {
            for frame in frames {
                machine.read_text(frame.as_ref(), now);
            }
            machine.resend();
        });
    }
}

/// Returns the value of the header [`PAUSED`], with as many of these topics as fit.
fn paused_header(topics: &[TopicName]) -> Option<String> {
    let mut lists = (1..=topics.len())
        .rev()
        .map(|count| ascii_list(topics[..count].iter().map(ToString::to_string).collect()));
    lists.find(|list| list.len() <= MAX_PAUSED_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        client::connector::{Address, Connector},
        id::{NodeId, SessionId},
        proto::Level,
    };

    fn hear(shared: &Shared, frame: &FromNode) {
        shared.handle(|machine, now| machine.handle_text(&frame.encode(), now));
    }

    #[tokio::test]
    async fn a_post_batches_short_pushes_and_carries_a_long_one_alone() {
        let shared = Shared::dialing();
        let connector = Connector::new(&[], Vec::new(), None).unwrap();
        let address = Address::parse("ws://chat.example/chat").unwrap();
        let endpoint =
            Endpoint { connector: connector.into(), address, credentials: Mutex::default() };
        let polls = Polls::new(&shared, &endpoint);
        shared.handle(|machine, _| machine.handle_open());
        let (session, node) = (SessionId::from_bits(7), NodeId::from_bits(1));
        let series = Some("00000000000000ab".to_owned());
        let hello = FromNode::Hello {
            session,
            node,
            resumed: false,
            series,
            expires: None,
            time: Some(0),
            answers: true,
            channels: true,
            user: None,
            closes: false,
            bound: false,
            recheck: None,
            ended: None,
            subscribed: None,
            cluster: None,
        };
        assert_eq!(
            polls.count_response(&hello.encode()),
            SeriesChange::None,
            "it is the first series"
        );
        hear(&shared, &hello);
        let mut unconfirmed = None;
        assert!(polls.take_post(&mut unconfirmed).is_none(), "there is nothing to post");
        for text in ["a", "b", &"x".repeat(BATCH_BYTES), "c"] {
            shared.command(|machine| machine.push(text.into()));
        }
        let mut posts = Vec::new();
        for (at, is_lost) in [true, false, false, false].into_iter().enumerate() {
            if at == 2 {
                hear(&shared, &FromNode::Mark { number: 1, position: None });
            }
            let Post { pushes, series, .. } = polls.take_post(&mut unconfirmed).unwrap();
            posts.push((pushes.len(), series));
            let stored = pushes.into_iter().filter(|_| !is_lost);
            let acknowledgement = |key| {
                FromNode::Acknowledged { key, level: Level::Local, nodes: 1, had: false }.encode()
            };
            polls.handle_posted(stored.map(acknowledgement));
        }
        let series = Some("00000000000000ab.1".to_owned());
        assert_eq!(posts, [(2, None), (2, None), (1, None), (1, series)]);
        assert!(polls.take_post(&mut None).is_none());
    }
}
