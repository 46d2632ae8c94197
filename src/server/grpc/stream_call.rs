//! A `Stream` call: any number of topics, in both directions.
//!
//! The HTTP/2 server polls for the next message whenever the connection has room for one. Only then
//! does the node read from the client, one message at a time. So a client that does not read gets
//! backpressure, and the queue holds at most one batch for each topic and one answer.
//!
//! If the client ends its side of the stream, its sessions are closed once its keyed messages have their outcomes. If
//! the stream is cut, the client may resume them.
//!
//! A *keyed* message has an idempotency key.

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_core::Stream;
use prost::Message as _;
use tonic::{Status, Streaming};

use super::{
    dispatcher::{self, Dispatcher},
    message::{AtmosphereMessage, MessageType, Sent},
    subscription::{AskedHistory, GrpcSubscription},
};
use crate::{
    base::{clock, logging::debug},
    hub::{Call, Denial, Intent, Requester, Right},
    id::SessionId,
    message::refusal::code,
    proto::Close,
    server::signals::ResettableTimer,
};

/// How many topics one stream may subscribe to. One more is refused; the client can open another
/// stream.
const MAX_SUBSCRIPTIONS: usize = 64;

/// How long a stream whose client sends may stay silent. HTTP/2 pings only a silent client, and a proxy counts only
/// what the node sends.
const HEARTBEAT_AFTER: Duration = Duration::from_secs(20);

/// The response stream of a `Stream` call, which also reads the client's messages.
pub(super) struct StreamCall {
    dispatcher: Arc<Dispatcher>,
    caller: Requester,
    incoming: Streaming<AtmosphereMessage>,
    subscriptions: BTreeMap<String, GrpcSubscription>,
    /// The client's requests that are in progress, by topic.
    requests: BTreeMap<String, Work>,
    /// A message that must wait for one of those. Reading from the client pauses meanwhile.
    next_message: Option<AtmosphereMessage>,
    /// A message for which the session of this topic has no room yet. Reading pauses for it, too.
    blocked_message: Option<(String, Sent)>,
    out: VecDeque<Bytes>,
    phase: Phase,
    /// The status with which the call ends, once the gate has refused its request as stale.
    stale: Option<Status>,
    written_at: Instant,
    /// When a heartbeat is due, if the client has sent something since the node last did.
    heartbeat: Option<ResettableTimer>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    Open,
    /// The client has ended its side, and may still wait for outcomes.
    Closing,
    /// The user was rechecked, so the call's metadata no longer counts. It ends once its last answers are sent.
    Outdated,
    Over,
}

/// The future of a request in progress.
type Work = Pin<Box<dyn Future<Output = Done> + Send>>;

/// The output of a `Work` future.
enum Done {
    Subscribed(Box<GrpcSubscription>, AskedHistory),
    NotSubscribed(String, Status),
    MayReadHistory(String, AskedHistory),
    Delivered,
    Refused(String, Status),
}

impl StreamCall {
    pub(super) fn new(
        dispatcher: Arc<Dispatcher>,
        caller: Requester,
        incoming: Streaming<AtmosphereMessage>,
    ) -> Self {
        Self {
            dispatcher,
            caller,
            incoming,
            subscriptions: BTreeMap::new(),
            requests: BTreeMap::new(),
            next_message: None,
            blocked_message: None,
            out: VecDeque::new(),
            phase: Phase::Open,
            stale: None,
            written_at: clock::now(),
            heartbeat: None,
        }
    }

    /// Queues a heartbeat if one is due and nothing else waits to be sent.
    fn poll_heartbeat(&mut self, cx: &mut Context<'_>) {
        if let Some(timer) = &mut self.heartbeat
            && self.out.is_empty()
            && timer.poll(cx).is_ready()
        {
            let kind = MessageType::Heartbeat.into();
            self.queue(&AtmosphereMessage { r#type: kind, ..AtmosphereMessage::default() });
        }
    }

    /// Queues the new messages of all subscriptions, and removes the subscriptions whose sessions have ended.
    fn poll_subscriptions(&mut self, cx: &mut Context<'_>) {
        let mut ended = Vec::new();
        for (topic, subscription) in &mut self.subscriptions {
            if let Poll::Ready(close) = subscription.poll(&mut self.out, cx) {
                ended.push((topic.clone(), close));
            }
        }
        for (topic, close) in ended {
            self.subscriptions.remove(&topic);
            self.end(&topic, &dispatcher::status_of(&close));
        }
    }

    /// Reads from the client until there is something to send. Ready once the client sends nothing
    /// more.
    fn poll_incoming(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        loop {
            self.poll_requests(cx);
            if self.blocked_message.is_some() {
                ready!(self.poll_blocked(cx));
            } else {
                let message = match self.next_message.take() {
                    Some(message) => message,
                    None => match ready!(Pin::new(&mut self.incoming).poll_next(cx)) {
                        Some(message) => message?,
                        None => return Poll::Ready(Ok(())),
                    },
                };
                if self.must_wait(&message) {
                    self.next_message = Some(message);
                    return Poll::Pending;
                }
                self.handle(message);
            }
            if !self.out.is_empty() {
                return Poll::Pending;
            }
        }
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) {
        for (topic, mut request) in std::mem::take(&mut self.requests) {
            match request.as_mut().poll(cx) {
                Poll::Ready(done) => self.finish(done),
                Poll::Pending => drop(self.requests.insert(topic, request)),
            }
        }
    }

    /// Returns whether a message must wait for a request. That of an `App`'s channel holds up only its own topic.
    fn must_wait(&self, message: &AtmosphereMessage) -> bool {
        let is_full = self.subscriptions.len() + self.requests.len() >= MAX_SUBSCRIPTIONS;
        self.requests.keys().any(|topic| {
            is_full || *topic == message.topic || !self.dispatcher.is_app_channel(topic)
        })
    }

    /// Handles one message of the client according to its type. Queues an error message if that fails.
    ///
    /// The error for a failed first `SUBSCRIBE` to a topic also tells the client that this subscription is over.
    fn handle(&mut self, message: AtmosphereMessage) {
        let due = self.written_at + HEARTBEAT_AFTER;
        self.heartbeat.get_or_insert_with(|| ResettableTimer::new(due));
        let topic = message.topic.clone();
        if self.subscriptions.get(&topic).is_some_and(|known| known.feed.is_ending_for_recheck()) {
            self.phase = Phase::Outdated; // The subscription's end follows.
            return;
        }
        let is_new_topic = message.r#type == i32::from(MessageType::Subscribe)
            && !self.subscriptions.contains_key(&topic);
        let handled = match message.kind() {
            Ok(MessageType::Subscribe) => self.subscribe(message),
            Ok(MessageType::Unsubscribe) => self.unsubscribe(&topic),
            Ok(MessageType::Message) => self.handle_message(message),
            Ok(MessageType::Heartbeat) => {
                self.handle_heartbeat(&message);
                Ok(())
            }
            Ok(MessageType::Ack) => self.acknowledge(&message),
            Ok(MessageType::Error) => Ok(()), // A client's error concerns no handler.
            Err(status) => Err(status),
        };
        match handled {
            Err(status) if is_new_topic => self.end(&topic, &status),
            Err(status) => self.refuse(&topic, &status),
            Ok(()) => {}
        }
    }

    /// Passes the client's waiting message (`blocked_message`), if any, to the session of its topic. Ready once the
    /// session has accepted or refused it. A refusal is queued for the client.
    fn poll_blocked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some((topic, sent)) = &self.blocked_message else { return Poll::Ready(()) };
        let taken = match self.subscriptions.get_mut(topic) {
            Some(subscription) => ready!(subscription.poll_send(sent, &mut self.out, cx)),
            None => Err(Status::unavailable("the subscription has ended before this message")),
        };
        if let (Some((topic, _)), Err(status)) = (self.blocked_message.take(), taken) {
            self.refuse(&topic, &status);
        }
        Poll::Ready(())
    }

    /// Starts subscribing to the message's topic. For an existing subscription, only repeats the `ACK`. If that has
    /// history, the guards must agree first. An inbox has none.
    fn subscribe(&mut self, message: AtmosphereMessage) -> Result<(), Status> {
        if let Some(existing) = self.subscriptions.get_mut(&message.topic) {
            let history = message.read_history()?;
            if history.is_some() && !dispatcher::is_inbox(&message.topic) {
                let session = existing.feed.session();
                self.check_reader(session, message.topic, history);
            } else {
                self.out.extend(existing.ack(history));
            }
            return Ok(());
        }
        if self.subscriptions.len() >= MAX_SUBSCRIPTIONS {
            let why = format!("a stream has at most {MAX_SUBSCRIPTIONS} topics; open another");
            return Err(super::dispatcher::exhausted(code::TOO_MANY_CHANNELS, why));
        }
        let history = message.read_history()?;
        let dispatcher = Arc::clone(&self.dispatcher);
        let caller = self.caller.clone();
        self.requests.insert(
            message.topic.clone(),
            Box::pin(async move {
                match dispatcher.subscribe(&message, &caller, Intent::Connect).await {
                    Ok(subscription) => Done::Subscribed(Box::new(subscription), history),
                    Err(status) => Done::NotSubscribed(message.topic, status),
                }
            }),
        );
        Ok(())
    }

    /// Starts asking the gate whether the client of `session` may still read the history of `topic`.
    fn check_reader(&mut self, session: SessionId, topic: String, history: AskedHistory) {
        let dispatcher = Arc::clone(&self.dispatcher);
        let caller = self.caller.clone();
        self.requests.insert(
            topic.clone(),
            Box::pin(async move {
                // The `ready` of a raw route has accepted this session, and needs no dry run.
                let intent = if dispatcher.is_app_channel(&topic) {
                    Intent::Further(Right::Read)
                } else {
                    Intent::Read
                };
                let admitted = dispatcher.admit_subscriber(session, &caller, &topic, intent).await;
                match admitted {
                    Ok(_) => Done::MayReadHistory(topic, history),
                    Err(status) => Done::Refused(topic, status),
                }
            }),
        );
    }

    fn unsubscribe(&mut self, topic: &str) -> Result<(), Status> {
        let subscription =
            self.subscriptions.remove(topic).ok_or_else(dispatcher::not_subscribed)?;
        self.queue(&AtmosphereMessage::ack(topic, subscription.feed.session()));
        subscription.feed.close();
        Ok(())
    }

    /// Passes a message to the topic's handler, without waiting for its result. If the client has no session for the
    /// topic, the call waits for that result.
    fn handle_message(&mut self, message: AtmosphereMessage) -> Result<(), Status> {
        let topic = message.topic.clone();
        let sent = message.into_sent()?;
        if self.subscriptions.contains_key(&topic) {
            self.blocked_message = Some((topic, sent));
            return Ok(());
        }
        let Sent::Plain(message) = sent else { return Err(dispatcher::key_without_session()) };
        let dispatcher = Arc::clone(&self.dispatcher);
        let caller = self.caller.clone();
        self.requests.insert(
            topic.clone(),
            Box::pin(async move {
                match dispatcher.post(&topic, &caller, Call::Message(message)).await {
                    Ok(_) => Done::Delivered,
                    Err(status) => Done::Refused(topic, status),
                }
            }),
        );
        Ok(())
    }

    /// Passes a heartbeat to the handlers of the client's topics, and echoes it.
    fn handle_heartbeat(&mut self, message: &AtmosphereMessage) {
        for (topic, subscription) in &self.subscriptions {
            if message.topic.is_empty() || message.topic == *topic {
                // A handler that does not keep up may miss a heartbeat.
                let _ = subscription.feed.mailbox().try_post(Call::Heartbeat);
            }
        }
        self.queue(message);
    }

    /// Acknowledges what the client has received, if the message names a position. Otherwise it has
    /// no effect. The tracking id names the session, or else the topic does.
    fn acknowledge(&mut self, message: &AtmosphereMessage) -> Result<(), Status> {
        let Some(position) = message.read_position()? else { return Ok(()) };
        let session = message.tracking_id.parse().ok();
        let subscription = match session {
            Some(id) => self.subscriptions.values_mut().find(|known| known.feed.session() == id),
            None => self.subscriptions.get_mut(&message.topic),
        };
        if let Some(subscription) = subscription {
            subscription.acknowledge(&position);
        }
        Ok(())
    }

    /// Applies the result of a finished request, and queues the reply if there is one.
    fn finish(&mut self, done: Done) {
        if let Done::NotSubscribed(_, status) | Done::Refused(_, status) = &done
            && status.message() == &*Denial::of_stale_request().reason()
        {
            self.stale = Some(status.clone());
        }
        match done {
            Done::Subscribed(mut subscription, history) => {
                self.out.extend(subscription.ack(history));
                self.subscriptions.insert(subscription.name.clone(), *subscription);
            }
            Done::NotSubscribed(topic, status) => self.end(&topic, &status),
            Done::MayReadHistory(topic, history) => {
                if let Some(subscription) = self.subscriptions.get_mut(&topic) {
                    self.out.extend(subscription.ack(history));
                }
            }
            Done::Delivered => {}
            Done::Refused(topic, status) => self.refuse(&topic, &status),
        }
    }

    /// Stops reading from the client if `status` asks for a new call.
    fn note_recheck(&mut self, status: &Status) {
        if self.phase == Phase::Open && status.message() == Close::SIGN_IN_AGAIN {
            self.phase = Phase::Outdated;
        }
    }

    /// Waits until an outdated call has nothing more to send.
    fn poll_last_answers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_requests(cx);
        let is_answering =
            self.subscriptions.values().any(|known| known.feed.is_ending_for_recheck());
        if self.out.is_empty() && self.requests.is_empty() && !is_answering {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn end(&mut self, topic: &str, status: &Status) {
        self.note_recheck(status);
        debug!(code = ?status.code(), reason = status.message(), "gRPC subscription ended or refused");
        self.queue(&AtmosphereMessage::end(topic, status));
    }

    fn refuse(&mut self, topic: &str, status: &Status) {
        self.note_recheck(status);
        debug!(code = ?status.code(), reason = &*crate::base::without_data(status.message()), "gRPC request refused");
        self.queue(&AtmosphereMessage::error(topic, status));
    }

    fn queue(&mut self, message: &AtmosphereMessage) {
        self.out.push_back(message.encode_to_vec().into());
    }

    /// Closes all sessions of the stream, because the client ended it.
    fn close(&mut self) {
        self.phase = Phase::Over;
        std::mem::take(&mut self.subscriptions)
            .into_values()
            .for_each(|subscription| subscription.feed.close());
    }
}

impl Stream for StreamCall {
    type Item = Result<Bytes, Status>;

    /// Returns the next encoded message for the client. If none is queued, first polls the subscriptions, the client's
    /// requests and the heartbeat. After the client's last request, the call ends once no outcome is awaited any more.
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Some(status) = this.stale.take_if(|_| this.out.is_empty()) {
            this.phase = Phase::Over;
            return Poll::Ready(Some(Err(status)));
        }
        if this.out.is_empty() && this.phase != Phase::Over {
            this.poll_subscriptions(cx);
            if this.phase == Phase::Open
                && let Poll::Ready(end) = this.poll_incoming(cx)
            {
                if let Err(status) = end {
                    this.phase = Phase::Over;
                    return Poll::Ready(Some(Err(status)));
                }
                this.phase = Phase::Closing;
            }
            if this.phase == Phase::Closing {
                this.poll_requests(cx);
                if this.requests.is_empty()
                    && !this.subscriptions.values().any(GrpcSubscription::awaits_outcomes)
                {
                    this.close();
                }
            }
            if this.phase == Phase::Outdated && this.poll_last_answers(cx).is_ready() {
                this.phase = Phase::Over;
                return Poll::Ready(Some(Err(dispatcher::status_of(&Close::sign_in_again()))));
            }
            this.poll_heartbeat(cx);
        }
        match this.out.pop_front() {
            Some(message) => {
                this.written_at = clock::now();
                this.heartbeat = None;
                Poll::Ready(Some(Ok(message)))
            }
            None if this.phase == Phase::Over => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}
