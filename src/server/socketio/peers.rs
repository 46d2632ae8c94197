//! Requests between nodes, for Socket.IO clients whose HTTP requests arrive at a node that does not own their
//! connection.
//!
//! A peer replies to each request at once. A slow operation, such as a poll, carries a ticket (a correlation id), and
//! the peer later sends the result as a request in the other direction.
//!
//! A `Channel` here is the session of one namespace.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use scopeguard::ScopeGuard;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tracing::Span;
use uuid::Uuid;

use super::{
    Endpoint,
    channel::DirectPacket,
    connection::{EngineConnection, EngineTransport, Work},
    packet::{self, EnginePacket, Parser},
    parts::{self, MAX_PART_BYTES, Part},
    polling::{PollId, PostError, Refused},
};
use crate::{
    base::{Tasks, clock},
    hub::{Payload, connection::Transport},
    id::{NodeId, Principal, PushKey, Seq, SessionId},
    proto::Position,
};

/// A request to the node that owns a connection, or a deferred result for the node that waits for it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerRequest {
    /// Handle a poll, and send the response in [`Answered`](Self::Answered).
    Poll { request: ConnectionRequest, from: NodeId, ticket: u64 },
    /// The client has dropped its poll.
    Dropped { request: ConnectionRequest },
    /// Handle a post.
    Post { request: ConnectionRequest, body: String },
    /// The client has sent a WebSocket probe to start an upgrade.
    Probe { request: ConnectionRequest },
    /// Cancel the upgrade, because the WebSocket is gone.
    ForgetProbe { request: ConnectionRequest },
    /// The client has upgraded on the node `to`, which takes the connection over.
    Upgrade { request: ConnectionRequest, to: NodeId },
    /// Send a packet to a client that has moved.
    Push { sid: String, namespace: String, packet: PeerPacket },
    /// A client that has moved has acknowledged an event that its original node emitted.
    Acknowledged { request: ConnectionRequest, id: i64, answer: PeerPacket },
    /// Emit an event to a session's client, and send its acknowledgement in [`Answered`](Self::Answered).
    Ask {
        session: SessionId,
        payload: PeerPacket,
        from: NodeId,
        ticket: u64,
        patience: Option<Duration>,
    },
    /// The deferred result of the question with this ticket. `answer` is `None` if that failed.
    Answered { ticket: u64, answer: Option<PeerPacket> },
    /// A part of a long question. The answer to the last part is that to the question.
    Part(Part),
}

impl PeerRequest {
    /// Returns how many bytes of the client's or the application's data this carries.
    fn bytes(&self) -> usize {
        match self {
            Self::Post { body, .. } => body.len(),
            Self::Push { packet, .. }
            | Self::Acknowledged { answer: packet, .. }
            | Self::Ask { payload: packet, .. }
            | Self::Answered { answer: Some(packet), .. } => {
                packet.json.len() + packet.attachments.iter().map(String::len).sum::<usize>()
            }
            _ => 0,
        }
    }
}

/// Identifies the connection that a request is for, and the principal that sent it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ConnectionRequest {
    pub(in crate::server) sid: String,
    pub(in crate::server) principal: Option<Principal>,
    /// The client's id for this request (the `t` parameter), if any. A proxy's retry has the same id.
    pub(in crate::server) turn: Option<String>,
}

impl ConnectionRequest {
    /// Returns the id of this poll, which has reached the node `via`.
    pub(super) fn poll_id(&self, via: NodeId) -> Option<PollId> {
        self.turn.clone().map(|name| PollId { name, via })
    }
}

/// The answer to a [`PeerRequest`].
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerResponse {
    Done,
    /// The connection is still busy with an earlier request. The caller should retry.
    Busy,
    /// The node has no such connection, or the connection refuses the request.
    Refused,
    /// A post has an invalid packet.
    Malformed,
    Moved(Handover),
}

/// The state of a connection that moves to another node.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Handover {
    /// The previous node's next sequence number. The new node waits for all earlier operations.
    pub(super) next: Seq,
    pub(super) out: Vec<String>,
    pub(super) channels: Vec<MovedChannel>,
    /// The first parts of a packet of the client, whose attachments follow on the WebSocket.
    pub(super) unfinished: Vec<String>,
}

/// A namespace of a connection that moves.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct MovedChannel {
    pub(super) namespace: String,
    pub(super) session: SessionId,
    /// The client's offset, if it can recover.
    pub(super) offset: Option<String>,
    /// The payload of the CONNECT response, if it was not written yet.
    pub(super) greeting: Option<String>,
    /// The [`DirectPacket`]s that were not written yet.
    pub(super) asides: Vec<PeerPacket>,
    /// The keyed events that the client may retry, with their acknowledgement ids.
    pub(super) retried: Vec<(PushKey, i64)>,
    /// The client's `auth`, for the guards of the new node.
    pub(super) auth: Option<String>,
}

/// A packet or an answer between nodes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct PeerPacket {
    #[serde(default)]
    is_event: bool,
    #[serde(default)]
    id: i64,
    json: String,
    /// The attachments as base64.
    #[serde(default)]
    attachments: Vec<String>,
}

impl From<Payload> for PeerPacket {
    fn from(payload: Payload) -> Self {
        let attachments = payload.attachments.iter().map(|bytes| STANDARD.encode(bytes)).collect();
        Self { json: payload.json, attachments, ..Self::default() }
    }
}

impl From<DirectPacket> for PeerPacket {
    fn from(DirectPacket { is_event, id, payload, .. }: DirectPacket) -> Self {
        Self { is_event, id, ..payload.into() }
    }
}

impl From<PeerPacket> for Payload {
    fn from(PeerPacket { json, attachments, .. }: PeerPacket) -> Self {
        let decode = |text: String| Bytes::from(STANDARD.decode(text).unwrap_or_default());
        Self { json, attachments: attachments.into_iter().map(decode).collect() }
    }
}

impl From<PeerPacket> for DirectPacket {
    fn from(packet: PeerPacket) -> Self {
        Self { is_event: packet.is_event, id: packet.id, payload: packet.into(), demand: None }
    }
}

/// Sends requests to the other nodes.
pub(crate) trait Peers: Send + Sync {
    /// Asks a node. Returns `None` if it does not answer.
    fn ask(&self, node: NodeId, peer_request: PeerRequest) -> ResponseFuture<'_>;

    /// In a simulated cluster, returns a new session id that is derived from the seed.
    fn seeded_session(&self) -> Option<SessionId> {
        None
    }
}

/// The future of an answer.
pub(crate) type ResponseFuture<'a> =
    Pin<Box<dyn Future<Output = Option<PeerResponse>> + Send + 'a>>;

/// How long a node retries a forwarded request while the connection is busy. A post waits as long as its
/// handler is behind.
const BUSY_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay between those retries.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// How long the reply to a forwarded POST waits for its handling. The handling continues after this timeout.
const POST_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause before a deferred result is sent again.
const RESULT_PAUSE: Duration = Duration::from_millis(500);

/// For how long a deferred result is sent again. With the default heartbeat, a client has given its poll up by then.
const RESULT_TIMEOUT: Duration = Duration::from_secs(45);

/// Sends a deferred result until `node` responds, `RESULT_TIMEOUT` has passed, or `tasks` are cancelled.
///
/// That node may not notice that its link was down: after a pause, it gets a new link within milliseconds.
async fn deliver_result(peers: &dyn Peers, node: NodeId, result: &PeerRequest, tasks: &Tasks) {
    let until = clock::now() + RESULT_TIMEOUT;
    while ask_in_parts(peers, node, result).await.is_none() && clock::now() < until {
        if tasks.until_cancelled(tokio::time::sleep(RESULT_PAUSE)).await.is_none() {
            return;
        }
    }
}

/// Sends a request to a node, in parts if it is long, and returns the response, or `None` if the node gave none.
async fn ask_in_parts(
    peers: &dyn Peers,
    node: NodeId,
    peer_request: &PeerRequest,
) -> Option<PeerResponse> {
    if peer_request.bytes() <= MAX_PART_BYTES {
        return peers.ask(node, peer_request.clone()).await;
    }
    let json = serde_json::to_string(peer_request).ok()?;
    let mut answer = None;
    for part in parts::split(&json) {
        answer = Some(peers.ask(node, PeerRequest::Part(part)).await?);
    }
    answer
}

impl Endpoint {
    /// Sends a request to a node. While the node answers `Busy`, retries: a post without limit, and any other request
    /// for `BUSY_TIMEOUT`. Fails if the node refuses or does not answer.
    pub(super) async fn ask_peer(
        &self,
        node: NodeId,
        peer_request: PeerRequest,
    ) -> Result<PeerResponse, Refused> {
        let peers = self.peers.get().ok_or(Refused)?;
        let until = clock::now() + BUSY_TIMEOUT;
        let is_post = matches!(peer_request, PeerRequest::Post { .. });
        loop {
            match ask_in_parts(&**peers, node, &peer_request).await {
                Some(PeerResponse::Busy) if is_post || clock::now() < until => {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                Some(PeerResponse::Busy | PeerResponse::Refused) | None => return Err(Refused),
                Some(answer) => return Ok(answer),
            }
        }
    }

    /// Answers a poll whose connection is on another node.
    pub(super) async fn poll_peer(
        self: &Arc<Self>,
        node: NodeId,
        request: ConnectionRequest,
    ) -> Result<String, Refused> {
        let dropped = PeerRequest::Dropped { request: request.clone() };
        // If the poll is dropped before its response, the node that owns the connection must learn of it.
        let abort = scopeguard::guard((), |()| self.notify_peer(node, dropped));
        let poll = |from, ticket| PeerRequest::Poll { request, from, ticket };
        let answer = self.ask_for_answer(node, poll).await;
        ScopeGuard::into_inner(abort);
        answer.map(|answer| answer.json)
    }

    /// Sends a request whose result `node` returns later, in a request of its own, and waits for that result.
    /// `peer_request` builds the request from this node's id and a ticket, a random number that the result repeats.
    /// Fails if `node` refuses, has no result, or loses its link to this node.
    pub(super) async fn ask_for_answer(
        &self,
        node: NodeId,
        peer_request: impl FnOnce(NodeId, u64) -> PeerRequest,
    ) -> Result<PeerPacket, Refused> {
        let ticket = Uuid::new_v4().as_u64_pair().0;
        let (sender, answer) = oneshot::channel();
        self.pending_requests.lock().insert(ticket, sender);
        let _unregister =
            scopeguard::guard((), |()| drop(self.pending_requests.lock().remove(&ticket)));
        self.ask_peer(node, peer_request(self.hub.id(), ticket)).await?;
        tokio::select! {
            biased;
            answer = answer => answer.ok().flatten().ok_or(Refused),
            () = self.hub.until_reported(|core| !core.is_linked(node)) => Err(Refused),
        }
    }

    /// Sends a request to a node in the background, and ignores the response.
    pub(super) fn notify_peer(self: &Arc<Self>, node: NodeId, peer_request: PeerRequest) {
        let endpoint = Arc::clone(self);
        self.tasks.spawn(Span::current(), async move {
            drop(endpoint.ask_peer(node, peer_request).await)
        });
    }

    /// Ends the wait of `node` for the result with this `ticket`, in the background.
    fn send_result(&self, node: NodeId, ticket: u64, answer: Option<PeerPacket>) {
        let Some(peers) = self.peers.get().cloned() else { return };
        let tasks = self.tasks.clone();
        self.tasks.spawn(Span::current(), async move {
            deliver_result(&*peers, node, &PeerRequest::Answered { ticket, answer }, &tasks).await;
        });
    }

    /// Answers a request of another node. A request in parts is executed when its last part arrives.
    pub(crate) async fn answer_peer(self: &Arc<Self>, peer_request: PeerRequest) -> PeerResponse {
        let PeerRequest::Part(part) = peer_request else {
            return self.execute_peer_request(peer_request).await;
        };
        let Some(json) = self.parts.lock().push(part, clock::now()) else {
            return PeerResponse::Done;
        };
        match serde_json::from_str(&json) {
            Ok(peer_request) => self.execute_peer_request(peer_request).await,
            Err(_) => PeerResponse::Refused,
        }
    }

    /// Executes a complete request of another node.
    ///
    /// `Busy` tells that node to try again. The result of a `Poll` or an `Ask` takes time, so a task sends it later, as
    /// an `Answered` request with the same `ticket`.
    async fn execute_peer_request(self: &Arc<Self>, peer_request: PeerRequest) -> PeerResponse {
        let answered = match peer_request {
            PeerRequest::Part(_) => Err(Refused),
            PeerRequest::Poll { request, from, ticket } => self.find(&request).map(|connection| {
                self.tasks.spawn(
                    Span::current(),
                    connection.answer_forwarded_poll(request, from, ticket),
                );
            }),
            PeerRequest::Dropped { request } => {
                self.find(&request).map(|connection| connection.handle_lost_poll())
            }
            PeerRequest::Post { request, body } => {
                return self.handle_forwarded_post(&request, body).await;
            }
            PeerRequest::Probe { request } => {
                self.find(&request).and_then(|connection| connection.probe())
            }
            PeerRequest::ForgetProbe { request } => {
                self.find(&request).map(|connection| connection.forget_probe())
            }
            PeerRequest::Upgrade { request, to } => return self.hand_over(&request, to).await,
            PeerRequest::Push { sid, namespace, packet } => {
                // The client may have moved here just now.
                let connection = self.connections.lock().get(&sid).cloned();
                return if connection
                    .is_some_and(|connection| connection.try_push(&namespace, packet.into()))
                {
                    PeerResponse::Done
                } else {
                    PeerResponse::Busy
                };
            }
            PeerRequest::Acknowledged { request, id, answer } => {
                self.find(&request).map(|connection| drop(connection.resolve(id, answer.into())))
            }
            PeerRequest::Ask { session, payload, from, ticket, patience } => {
                let asked = self.ask_local(session, payload.into());
                if asked.is_err() && self.is_upgrading(session) {
                    return PeerResponse::Busy;
                }
                asked.map(|answer| {
                    let endpoint = Arc::clone(self);
                    self.tasks.spawn(Span::current(), async move {
                        let answer =
                            tokio::time::timeout(patience.unwrap_or(Duration::MAX), answer);
                        let Ok(answer) = answer.await else { return }; // The caller has timed out.
                        let answer = answer.ok().map(PeerPacket::from);
                        endpoint.send_result(from, ticket, answer);
                    });
                })
            }
            PeerRequest::Answered { ticket, answer } => {
                let waiting = self.pending_requests.lock().remove(&ticket);
                waiting.and_then(|waiting| waiting.send(answer).ok()).ok_or(Refused)
            }
        };
        if answered.is_ok() { PeerResponse::Done } else { PeerResponse::Refused }
    }

    /// Returns whether a WebSocket has attached this session, but does not serve it yet.
    fn is_upgrading(&self, session: SessionId) -> bool {
        let connection = self.hub.connection_of(session);
        connection.is_some_and(|connection| connection.transport == Transport::SocketIoWebSocket)
            && self
                .by_session
                .lock()
                .get(&session)
                .is_none_or(|connection| connection.strong_count() == 0)
    }

    /// Handles a post that another node has received.
    async fn handle_forwarded_post(
        &self,
        request: &ConnectionRequest,
        body: String,
    ) -> PeerResponse {
        let Ok(connection) = self.find(request) else { return PeerResponse::Refused };
        if !connection.has_room_for_posts() {
            return PeerResponse::Busy;
        }
        match tokio::time::timeout(POST_TIMEOUT, self.spawn_post(connection, body)).await {
            Ok(Err(PostError::Unknown)) => PeerResponse::Refused,
            Ok(Err(PostError::Malformed)) => PeerResponse::Malformed,
            _ => PeerResponse::Done,
        }
    }

    /// Hands a connection over to the node that its client's WebSocket has reached.
    async fn hand_over(&self, request: &ConnectionRequest, to: NodeId) -> PeerResponse {
        let Ok(connection) = self.find(request) else { return PeerResponse::Refused };
        let moved = EngineTransport::Moved { to, since: clock::now() };
        match tokio::time::timeout(POST_TIMEOUT, connection.upgrade(moved)).await {
            Err(_) => PeerResponse::Busy,
            Ok(Err(Refused)) => PeerResponse::Refused,
            Ok(Ok(parser)) => PeerResponse::Moved(connection.hand_over(parser)),
        }
    }
}

impl EngineConnection {
    /// Answers a poll that the node `from` has forwarded.
    ///
    /// The answer goes back with `ticket`, which identifies the poll there. If it does not arrive, it is kept for a
    /// retry of the poll where that is possible. Otherwise the poll counts as lost.
    async fn answer_forwarded_poll(
        self: Arc<Self>,
        request: ConnectionRequest,
        from: NodeId,
        ticket: u64,
    ) {
        let text = self.poll(request.poll_id(from)).await.ok();
        let answer = text.map(|json| PeerPacket { json, ..PeerPacket::default() });
        let can_repeat = self.can_repeat_answer();
        if self.endpoint.ask_peer(from, PeerRequest::Answered { ticket, answer }).await.is_err() {
            if can_repeat {
                self.handle_lost_answer()
            } else {
                self.handle_lost_poll()
            }
            // If that node is still there, its poll must not wait for ever.
            self.endpoint.send_result(from, ticket, None);
        }
    }

    /// Forwards an acknowledgement to the connection's original node, unless that is this node.
    pub(super) fn forward_acknowledgement(&self, id: i64, answer: Payload) -> Option<Work> {
        let principal = self.client.holder().principal.clone();
        let request = ConnectionRequest { sid: self.sid.clone(), principal, turn: None };
        let original_node = self.endpoint.remote_owner(&request)?;
        let peer_request = PeerRequest::Acknowledged { request, id, answer: answer.into() };
        let endpoint = Arc::clone(&self.endpoint);
        Some(Box::pin(async move { drop(endpoint.ask_peer(original_node, peer_request).await) }))
    }

    /// Takes the state that another node needs to continue this connection.
    ///
    /// That is the unsent packets, each namespace's session and offset, and a partly received packet. Queued packets
    /// for this client alone (`asides`) are included up to `MAX_PART_BYTES`, and the rest is forwarded one by one.
    fn hand_over(&self, parser: Parser) -> Handover {
        let mut state = self.state.lock();
        let out = state.out.drain(..).filter(|packet| matches!(packet, EnginePacket::Message(_)));
        let mut out: Vec<_> = out.map(String::from).collect();
        // No node can resume a session that the application has ended, so its last packets move instead.
        for channel in state.channels.extract_if(.., |channel| channel.is_dismissed()) {
            out.extend(channel.into_last_packets().split(packet::SEPARATOR).map(str::to_owned));
        }
        let (mut room, mut forwarded_later) = (MAX_PART_BYTES, Vec::new());
        let mut channels = Vec::new();
        for channel in &mut state.channels {
            let mut asides = Vec::new();
            for direct in channel.take_direct() {
                room = room.saturating_sub(direct.cost());
                if room > 0 {
                    asides.push(direct.into());
                } else {
                    forwarded_later.push((channel.namespace.clone(), direct));
                }
            }
            channels.push(MovedChannel {
                namespace: channel.namespace.clone(),
                session: channel.feed.session(),
                offset: channel.offset().map(Position::token),
                greeting: channel.greeting.take(),
                asides,
                retried: channel.keyed_events.iter().map(|(key, id)| (key.clone(), *id)).collect(),
                auth: channel.auth.take().map(String::from),
            });
        }
        drop(state);
        for (namespace, direct) in forwarded_later {
            self.try_push(&namespace, direct); // It would make the answer too long.
        }
        let unfinished = parser.into_unfinished();
        Handover { next: self.endpoint.next_operation(), out, channels, unfinished }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::ready, time::Instant};

    use super::*;

    /// A peer without a link until this time. After that, it responds that it no longer waits.
    struct AwayUntil(Instant);

    impl Peers for AwayUntil {
        fn ask(&self, _: NodeId, _: PeerRequest) -> ResponseFuture<'_> {
            Box::pin(ready((clock::now() >= self.0).then_some(PeerResponse::Refused)))
        }
    }

    /// Returns for how long a result is sent to a peer that is away for this long.
    async fn time_of_delivery(away: Duration, tasks: &Tasks) -> Duration {
        let began = clock::now();
        let result = PeerRequest::Answered { ticket: 1, answer: None };
        deliver_result(&AwayUntil(began + away), NodeId::from_bits(2), &result, tasks).await;
        clock::now() - began
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_is_repeated_until_its_node_responds() {
        for away in [Duration::ZERO, Duration::from_secs(3)] {
            assert_eq!(time_of_delivery(away, &Tasks::default()).await, away);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_for_a_dead_node_is_given_up_and_delays_no_shutdown() {
        let tasks = Tasks::default();
        assert_eq!(time_of_delivery(10 * RESULT_TIMEOUT, &tasks).await, RESULT_TIMEOUT);
        tasks.cancel();
        assert_eq!(time_of_delivery(10 * RESULT_TIMEOUT, &tasks).await, Duration::ZERO);
    }
}
