//! The task of a client. It connects to one node after another, and does the machine's I/O.

use std::{convert::Infallible, panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;
use futures_util::{
    FutureExt, SinkExt, StreamExt,
    stream::{FuturesUnordered, SplitSink, SplitStream},
};
use tokio::{
    sync::oneshot,
    time::{Duration, sleep, sleep_until, timeout},
};
use tokio_tungstenite::tungstenite::{
    self, Message,
    http::{HeaderMap, StatusCode},
    protocol::{CloseFrame, frame::coding::CloseCode},
};
use tracing::{Instrument, debug, debug_span, warn};

use super::{
    connector::{Address, Connector, PROBE, Socket, TRACKING_ID, credentials},
    machine::{ClientMachine, Dial, Transmit},
    nodes::{ProbeRace, ProbeResult, Rejection},
    polls::{Polls, TRANSPORT},
    questions::{AnswerCallback, ClientQuestions},
    requests::{Endpoint, HttpResponse, Purpose, Requests},
    shared::Shared,
};
use crate::{
    base::clock,
    id::SessionId,
    message::{self, question::Round},
    proto::{Backoff, wire::postman},
};

/// How long the client may take to notify a node that the session ends.
pub(super) const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// The pauses before the client repeats the request that ends its session.
const CLOSE_BACKOFF: Backoff = Backoff::from_millis(50, 400);

/// How long a client that receives may send nothing. The node's pings wait behind a long message, or
/// behind those that the application has yet to take.
const PING_WITHIN: Duration = Duration::from_secs(15);

/// The payload of the client's pings. With any other pong, a node reports that a long frame is arriving.
const PING: Bytes = Bytes::from_static(b"client");

/// How long the client waits before it checks earlier credentials again, and how often it checks them. Behind a
/// balancer, a node may not know the session yet.
const CHECK_AGAIN_AFTER: Duration = Duration::from_millis(250);
const CHECKS: u32 = 4;

/// The pauses before the client fetches a new credential again, after that has failed.
const FETCH_BACKOFF: Backoff = Backoff::from_millis(250, 5_000);

/// How many questions the application answers at the same time. Others wait.
const MAX_ANSWERED: usize = 16;

/// The task of a client.
#[derive(Debug)]
pub(super) struct ClientTask {
    pub(super) shared: Arc<Shared>,
    pub(super) connector: Arc<Connector>,
}

impl ClientTask {
    /// Starts the task that keeps the client connected, and answers the node's questions. `answering` is the callback of
    /// `on_question`. Dropping `ended` tells the `Client` that the task is over.
    #[expect(clippy::disallowed_methods, reason = "a client is no node: its one task ends with it")]
    pub(super) fn spawn(self, answering: Option<AnswerCallback>, ended: oneshot::Sender<()>) {
        let task = async move {
            tokio::select! {
                biased;
                never = self.answer_questions(answering.as_ref()) => match never {},
                () = self.run() => {}
            }
            drop(ended);
        };
        tokio::spawn(task.instrument(debug_span!("client")));
    }

    async fn run(&self) {
        tokio::select! {
            biased;
            () = self.connect_until_ended() => {}
            never = self.run_probes() => match never {},
        }
    }

    /// Starts each probe when it is due. Probes run concurrently with each other and with the attempts.
    async fn run_probes(&self) -> Infallible {
        let mut probes = FuturesUnordered::new();
        loop {
            while let Some(address) =
                self.shared.update_without_waking(|machine, now| machine.nodes.poll_probe(now))
            {
                probes.push(self.probe(address));
            }
            let due = self.shared.read(|machine| machine.nodes.race.poll_timeout());
            tokio::select! {
                biased;
                Some(probed) = probes.next() => {
                    if let Some(probed) = probed {
                        self.shared.handle(|machine, now| machine.handle_probed(probed, now));
                    }
                }
                () = sleep_until(due.unwrap_or_else(clock::far_off).into()) => {}
                () = self.shared.probes_changed.notified() => {}
            }
        }
    }

    /// Asks an address, without credentials, whether its node is ready. Returns `None` if it is not worth dialing.
    async fn probe(&self, address: Address) -> Option<ProbeResult> {
        let began = clock::now();
        let endpoint = self.endpoint(&address.for_probe(), HeaderMap::new());
        let mut requests = Requests::new(&self.shared, &endpoint, Purpose::Probe);
        let protocol_headers = [(postman::HEADER, Some(PROBE.to_owned()))];
        let body = None;
        let answer = timeout(
            ProbeRace::PROBE_WITHIN,
            requests.send(&protocol_headers, body, ProbeRace::PROBE_WITHIN),
        );
        ProbeResult::read(address, &answer.await.ok()?.ok()?, began)
    }

    /// Makes one connection after another until the client ends. Notifies the cluster of a session that the application
    /// has given up.
    async fn connect_until_ended(&self) {
        // Where the session was last connected, until the cluster knows of its end.
        let mut last_endpoint: Option<Arc<Endpoint>> = None;
        loop {
            let (given_up, is_ended) =
                self.shared.read(|machine| (machine.session_to_end(), machine.is_ended()));
            if let Some(session) = given_up
                && let Some(last_endpoint) = last_endpoint.take()
            {
                let _ = timeout(CLOSE_WITHIN, self.end_session(session, &last_endpoint)).await; // It expires anyway.
            }
            if is_ended {
                return;
            }
            let Some(dial) = self.shared.update_without_waking(ClientMachine::poll_dial) else {
                self.wait().await;
                continue;
            };
            // `connection` counts the greetings of nodes, so it changes if this attempt reaches the session.
            let hellos_before = self.shared.read(|machine| machine.connection);
            let lost = self.run_connection(&dial).await;
            if self.shared.read(|machine| machine.connection) != hellos_before {
                last_endpoint = self
                    .shared
                    .endpoint
                    .lock()
                    .clone()
                    .filter(|_| !matches!(lost, ConnectionLoss::Ended));
            }
            self.handle_lost(&dial, &lost);
        }
    }

    /// Ends a session by a request, at the first node that answers. Starts over while any node answers 503, so the
    /// caller must limit the time.
    async fn end_session(&self, session: SessionId, last_endpoint: &Endpoint) {
        let protocol_headers =
            [(TRACKING_ID, Some(session.to_string())), (TRANSPORT, Some("close".to_owned()))];
        let mut others = self.shared.read(|machine| machine.nodes.all());
        others.retain(|other| !other.has_origin_of(&last_endpoint.address));
        let within = if others.is_empty() { CLOSE_WITHIN } else { CLOSE_WITHIN / 2 };
        let addresses = [vec![last_endpoint.address.clone()], others].concat();
        for pause in CLOSE_BACKOFF.pauses() {
            let mut may_repeat = false;
            for address in &addresses {
                let endpoint = self.endpoint(address, last_endpoint.credentials.lock().clone());
                let mut requests = Requests::new(&self.shared, &endpoint, Purpose::Close);
                let answer = requests.send(&protocol_headers, Some(Bytes::new()), within).await;
                let Ok(HttpResponse { status, .. }) = answer else { continue };
                if !status.is_server_error() {
                    return;
                }
                may_repeat |= status == StatusCode::SERVICE_UNAVAILABLE;
            }
            if !may_repeat {
                return;
            }
            sleep(pause).await;
        }
    }

    /// Lets the application answer questions, several at the same time.
    async fn answer_questions(&self, answering: Option<&AnswerCallback>) -> Infallible {
        let (mut answers, mut replies) = (FuturesUnordered::new(), FuturesUnordered::new());
        let shared = &self.shared;
        loop {
            tokio::select! {
                biased;
                Some(()) = answers.next() => {}
                Some(()) = replies.next() => {}
                (id, question) = shared.next_question(ClientQuestions::poll_incoming), if answers.len() < MAX_ANSWERED => {
                    answers.extend(answering.map(|answering| self.answer_question(id, question, answering)));
                }
                (id, round) = shared.next_question(ClientQuestions::poll_round), if replies.len() < ClientQuestions::MAX_ROUNDS => {
                    replies.push(self.reply_to_round(id, round));
                }
            }
        }
    }

    async fn answer_question(
        &self,
        id: String,
        question: message::Message,
        answering: &AnswerCallback,
    ) {
        let answer = AssertUnwindSafe(async { answering.0(question).await }).catch_unwind().await;
        let answer = answer.unwrap_or_else(|_| Err("the client failed".to_owned()));
        self.shared.command(|machine| machine.questions.answer(&id, answer));
    }

    async fn reply_to_round(&self, id: String, round: Round) {
        if let Some(reply) = self.shared.answering.reply(round).await {
            self.shared.command(|machine| machine.questions.answer(&id, reply));
        }
    }

    /// Connects to a node, and uses the connection until it ends.
    async fn run_connection(&self, dial: &Dial) -> ConnectionLoss {
        let opened = tokio::select! {
            biased;
            opened = self.open(dial) => opened,
            () = self.run_timers() => return ConnectionLoss::GivenUp,
        };
        let (endpoint, socket) = match opened {
            Ok(opened) => opened,
            Err(tungstenite::Error::Http(response)) => {
                let body = response.body().as_deref().unwrap_or_default();
                return ConnectionLoss::Refused(HttpResponse::new(
                    response.status(),
                    response.headers(),
                    body,
                ));
            }
            Err(err) => return ConnectionLoss::Failed(err),
        };
        debug!(node = %dial.address, polls = socket.is_none(), "connected");
        *self.shared.endpoint.lock() = Some(Arc::clone(&endpoint));
        self.shared.handle(|machine, _| machine.handle_open());
        let using = async {
            match socket {
                Some(socket) => self.exchange(socket).await,
                None => self.poll(&endpoint).await,
            }
        };
        tokio::select! {
            biased;
            lost = using => lost,
            never = self.check_unverified_writes(&endpoint) => match never {},
            never = self.fetch_for_renewals() => match never {},
        }
    }

    /// Fetches a new credential when a renewal is due, until that succeeds. The connection works meanwhile.
    async fn fetch_for_renewals(&self) -> Infallible {
        let mut failures: u32 = 0;
        loop {
            while !self.shared.read(|machine| machine.renewal.needs_fetch && machine.is_live()) {
                self.shared.fetch_due.notified().await;
            }
            let fetched = self.connector.credentials(&HeaderMap::new()).await;
            match fetched {
                Ok(fetched) => {
                    self.shared.handle(|machine, now| machine.handle_fetched(fetched, now));
                }
                Err(error) => {
                    if failures == 0 {
                        warn!(%error, "cannot renew the credential, retrying");
                    }
                    sleep(FETCH_BACKOFF.pause(failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Checks the credentials of each range of writes whose user is unknown. Releases the writes of the session's user,
    /// and discards the others. Never returns.
    async fn check_unverified_writes(&self, endpoint: &Endpoint) -> Infallible {
        self.shared.until(|machine| machine.is_live().then_some(())).await;
        let next = |machine: &ClientMachine| {
            machine.current_user.unverified().filter(|_| machine.is_live()).cloned()
        };
        while let Some(credentials) = self.shared.read(next) {
            let is_same = credentials == *endpoint.credentials.lock();
            let is_session_user =
                is_same || self.may_use_session(&endpoint.address, credentials).await;
            self.shared.handle(|machine, now| {
                if machine.is_live()
                    && let Some(writes) = machine.current_user.take_unverified_writes()
                    && !is_session_user
                {
                    machine.discard_writes(writes, now);
                }
            });
        }
        std::future::pending().await
    }

    /// Returns whether `credentials` belong to the session's user. Sends an empty post, which a node accepts only from
    /// that user, up to `CHECKS` times. No post waits for another: a frozen node could hold it until the credentials
    /// have expired.
    async fn may_use_session(&self, address: &Address, credentials: HeaderMap) -> bool {
        let endpoint = &self.endpoint(address, credentials);
        let within = self.shared.read(|machine| machine.nodes.limit());
        let check = |number: u32| async move {
            sleep(CHECK_AGAIN_AFTER * number).await;
            let mut requests = Requests::new(&self.shared, endpoint, Purpose::Check);
            let session = self.shared.read(ClientMachine::session_to_continue);
            let protocol_headers = [(TRACKING_ID, session.map(|session| session.to_string()))];
            let answer = requests.send(&protocol_headers, Some(Bytes::new()), within).await;
            answer.is_ok_and(|answer| answer.status.is_success())
        };
        let checks: FuturesUnordered<_> = (0..CHECKS).map(check).collect();
        checks.any(std::future::ready).await
    }

    fn endpoint(&self, address: &Address, credentials: HeaderMap) -> Endpoint {
        let connector = Arc::clone(&self.connector);
        Endpoint { connector, address: address.clone(), credentials: credentials.into() }
    }

    /// Gets the application's credentials, resolves the host, and opens a WebSocket. Returns no socket if the client
    /// should poll instead.
    async fn open(
        &self,
        dial: &Dial,
    ) -> Result<(Arc<Endpoint>, Option<Socket>), tungstenite::Error> {
        // Fetching credentials and resolving the host have their own timeouts, so suspend the connect timeout.
        self.shared
            .update_without_waking(|machine, _| machine.count_silence_from(clock::far_off()));
        let credentials = credentials::for_attempt(&self.shared, &self.connector).await?;
        self.shared.update_without_waking(|machine, now| {
            if machine.is_connected() && !machine.has_outdated_credentials {
                machine.current_user.handle_credentials(&credentials);
            }
            machine.handle_dialing(now);
        });
        self.shared.probes_changed.notify_one();
        let found = dial.address.look_up().await?;
        self.shared.update_without_waking(ClientMachine::count_silence_from);
        self.shared.timer.notify_one();
        let socket = self.connector.connect(dial, &found, &credentials, &self.shared).await?;
        self.shared.update_without_waking(ClientMachine::handle_frame_complete);
        Ok((Arc::new(self.endpoint(&dial.address, credentials)), socket))
    }

    /// Reports a failed connection to the machine, with the status, `Retry-After` and drain target of a refusal.
    fn handle_lost(&self, dial: &Dial, lost: &ConnectionLoss) {
        debug!(node = %dial.address, reason = %lost, "connection ended or could not be opened");
        self.shared.handle(|machine, now| {
            machine.wait_clock.handle_lost(now);
            let ConnectionLoss::Refused(answer) = lost else {
                return machine.handle_lost(lost, now);
            };
            if answer.reason() == crate::proto::Close::SIGN_IN_AGAIN {
                return machine.sign_in_again(now);
            }
            let target = answer.drain_target(&dial.address);
            if let Some(denial) = answer.refusal.clone() {
                machine.handle_denied(*denial);
            }
            let retry_after = answer.retry_after.unwrap_or_default();
            machine.handle_rejected(
                Rejection { status: answer.status.as_u16(), retry_after, is_silent: false },
                lost,
                now,
            );
            if let Some(target) = target {
                machine.handle_redirect(target, now);
            }
        });
        self.shared.probes_changed.notify_one();
    }

    /// Uses polls and posts until the connection is lost or given up.
    ///
    /// If the application has closed the client, ends the session while the last poll is still open. A node
    /// counts an aborted poll as a lost connection.
    async fn poll(&self, endpoint: &Endpoint) -> ConnectionLoss {
        let hellos_before = self.shared.read(|machine| machine.connection);
        let polls = Polls::new(&self.shared, endpoint);
        let mut reading = std::pin::pin!(polls.read());
        tokio::select! {
            biased;
            () = self.run_timers() => {}
            lost = &mut reading => return lost,
            lost = polls.write() => return lost,
            never = self.return_to_websocket(endpoint), if !self.connector.only_polls => match never {},
        }
        let closed = self.shared.read(|machine| {
            let has_reached_session = machine.connection != hellos_before;
            machine.session_to_end().filter(|_| has_reached_session && machine.is_ended())
        });
        let Some(session) = closed else { return ConnectionLoss::GivenUp };
        // Boxed, so that a client reserves no memory for its last request.
        let ending = Box::pin(self.end_session(session, endpoint));
        let _ = timeout(CLOSE_WITHIN, ending).await; // It expires anyway.
        ConnectionLoss::Ended
    }

    /// Probes beside the polls whether WebSockets get through, and replaces the connection once they do.
    async fn return_to_websocket(&self, endpoint: &Endpoint) -> Infallible {
        loop {
            sleep(self.shared.update_without_waking(|machine, _| machine.plan_websocket_probe()))
                .await;
            let credentials = endpoint.credentials.lock().clone();
            // Boxed, so that a client reserves no memory for this rare request.
            let probe = Box::pin(self.connector.probe_websocket(&endpoint.address, &credentials));
            let works = matches!(timeout(ProbeRace::PROBE_WITHIN, probe).await, Ok(Ok(true)));
            if works {
                // A new connection would begin a long transfer again.
                self.shared.until(|machine| (!machine.wait_clock.is_held()).then_some(())).await;
                self.shared.handle(ClientMachine::handle_websocket_works);
            }
        }
    }

    /// Reads, writes and handles timeouts until the connection is lost or given up.
    ///
    /// If the client has ended or given up its session, then sends a normal close frame. Returns `Ended` if that was
    /// sent in time.
    async fn exchange(&self, socket: Socket) -> ConnectionLoss {
        self.shared.update_without_waking(|machine, _| machine.websocket_probes = 0);
        let (mut sink, stream) = socket.split();
        let lost = tokio::select! {
            biased;
            () = self.run_timers() => ConnectionLoss::GivenUp,
            lost = self.read(stream) => lost,
            lost = self.write(&mut sink) => lost,
        };
        if self.shared.read(|machine| machine.is_ended() || machine.session_to_end().is_some()) {
            let frame = CloseFrame { code: CloseCode::Normal, reason: "".into() };
            let closing = async {
                sink.send(Message::Close(Some(frame))).await?;
                sink.close().await
            };
            if matches!(timeout(CLOSE_WITHIN, closing).await, Ok(Ok(()))) {
                return ConnectionLoss::Ended;
            }
        }
        lost
    }

    /// Passes received frames to the machine. Pauses while the inbox is full.
    ///
    /// A pong that does not answer the client's ping is the node's report that a long frame of the client is still
    /// arriving.
    async fn read(&self, mut stream: SplitStream<Socket>) -> ConnectionLoss {
        loop {
            self.shared.wait_for_inbox_room().await;
            let message = match stream.next().await {
                Some(Ok(message)) => message,
                Some(Err(err)) => return ConnectionLoss::Failed(err),
                None => return ConnectionLoss::Closed,
            };
            self.shared.handle(|machine, now| {
                machine.handle_frame_complete(now);
                match message {
                    Message::Text(text) => machine.handle_text(&text, now),
                    Message::Close(Some(frame)) => {
                        machine.handle_closed(frame.code.into(), &frame.reason, now);
                    }
                    Message::Close(None) => machine.handle_lost(&ConnectionLoss::Closed, now),
                    Message::Pong(payload) if payload != PING => {
                        machine.wait_clock.handle_arriving(now)
                    }
                    _ => {}
                }
            });
        }
    }

    /// Writes the state machine's outgoing frames to the WebSocket whenever it is woken, until a write fails. Sends a
    /// ping if it is woken with nothing to send, and has written nothing for `PING_WITHIN`.
    async fn write(&self, sink: &mut SplitSink<Socket, Message>) -> ConnectionLoss {
        let mut written_at = clock::now();
        loop {
            let mut has_written = false;
            let is_overdue = written_at + PING_WITHIN <= clock::now();
            let mut ping = is_overdue.then_some(Transmit::Ping);
            while let Some(transmit) = self
                .shared
                .update_without_waking(ClientMachine::poll_transmit)
                .or_else(|| ping.take())
            {
                ping = None;
                let message = match transmit {
                    Transmit::Frame(frame) => Message::text(frame.encode()),
                    Transmit::Ping => Message::Ping(PING),
                };
                if let Err(err) = sink.feed(message).await {
                    return ConnectionLoss::Failed(err);
                }
                has_written = true;
            }
            if has_written {
                written_at = clock::now();
                // Sending may have started the machine's acknowledgement timer.
                self.shared.timer.notify_one();
                if let Err(err) = sink.flush().await {
                    return ConnectionLoss::Failed(err);
                }
            }
            self.shared.transmit.notified().await;
        }
    }

    /// Handles the machine's timeouts until it gives up the connection.
    async fn run_timers(&self) {
        while self.shared.read(|machine| machine.is_connected()) {
            self.wait().await;
            self.shared.update_without_waking(|machine, now| machine.handle_timeout(now));
            if self.shared.read(|machine| machine.renewal.needs_fetch) {
                self.shared.fetch_due.notify_one();
            }
            // This may have queued a request about channels, whose answer the reader must reach.
            self.shared.wake_connection();
        }
    }

    /// Waits for the machine's next timeout, or until that has changed.
    async fn wait(&self) {
        let due = self.shared.read(|machine| machine.poll_timeout()).unwrap_or_else(clock::far_off);
        tokio::select! {
            () = sleep_until(due.into()) => {}
            () = self.shared.timer.notified() => {}
        }
    }
}

/// The reason why a connection ended, or was not made.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionLoss {
    /// The node ended it without a reason.
    #[error("the connection was closed")]
    Closed,
    /// The client has sent the close frame or the request that ends the session.
    #[error("the session has ended")]
    Ended,
    #[error(transparent)]
    Failed(tungstenite::Error),
    /// The client's state machine dropped the connection, and has recorded the reason.
    #[error("the client dropped the connection itself")]
    GivenUp,
    /// The node, or a proxy in front of it, refused a request.
    #[error("the node refuses this client: {}: {}", .0.status, .0.reason())]
    Refused(HttpResponse),
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin};

    use super::*;
    use crate::client::handle::Client;

    #[tokio::test(start_paused = true)]
    async fn waiting_for_an_event_does_not_busy_loop() {
        let shared = Arc::new(Shared::dialing());
        let connector = Arc::new(Connector::new(&[], Vec::new(), None).unwrap());
        let task = ClientTask { shared: Arc::clone(&shared), connector };
        let (_ended, ended) = oneshot::channel();
        let mut client = Client { shared, ended };
        let connected = client.connected();
        let mut next = pin!(async { tokio::join!(connected, client.next()) });
        let mut polls = 0;
        let next = poll_fn(|cx| {
            polls += 1;
            assert!(polls < 10, "the application does not sleep");
            next.as_mut().poll(cx)
        });
        tokio::select! {
            biased;
            event = next => panic!("there is no news, but {event:?}"),
            () = task.run_timers() => {} // No node answers in time.
        }
    }
}
