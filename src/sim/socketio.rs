//! [`SocketIoClient`]: a simulated `socket.io-client`. It speaks to the real server, over a WebSocket in memory.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use futures_util::{FutureExt, SinkExt, StreamExt};
use http::Request;
use parking_lot::Mutex;
use serde_json::{Value, value::RawValue};
use socketioxide_core::{
    packet::{Packet, PacketData},
    parser::{ParseConfig, ParserState},
};
use tokio::{
    io::DuplexStream,
    sync::Notify,
    time::{sleep, sleep_until},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message as Frame, protocol::Role},
};

use super::{
    Builder, Cluster,
    connection::{Controls, Dialer, Intent},
    network::Network,
    node::SimulatedNode,
};
use crate::{
    base::clock,
    hub::{Emitted, Payload, Requester},
    id::{InvalidTopicName, NodeId, Principal, SessionId},
    proto::Holder,
    server::socketio::{
        PeerRequest, Peers, ResponseFuture, packet,
        packet::{EnginePacket, Malformed, Sink},
        path_of,
    },
    socketio::{Arguments, Broadcast, IntoArguments, Refusal, SocketIo},
};

/// How long a client waits for an acknowledgement before it retries, as with its option `ackTimeout`.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

impl Builder {
    /// Serves clients of Socket.IO, as [`Builder::socket_io`](crate::Builder::socket_io) does. Each node calls `io`
    /// when it starts, and so has namespaces of its own.
    pub fn socket_io(mut self, io: impl Fn() -> SocketIo + 'static) -> Self {
        self.settings.socket_io = Some(Box::new(io));
        self
    }
}

impl Cluster {
    /// Creates a client of Socket.IO, which connects to a namespace on a node and presents `auth`.
    ///
    /// # Panics
    ///
    /// If the cluster was built without [`socket_io`](Builder::socket_io), or `auth` is not a JSON object.
    pub fn socket_io_client(&self, node: usize, namespace: &str, auth: Value) -> SocketIoClient {
        SocketIoClient::start(self, Holder::default(), node, namespace, auth)
    }

    /// Creates a client of Socket.IO with a principal, as if the application had authenticated it.
    ///
    /// # Panics
    ///
    /// The same as for [`socket_io_client`](Self::socket_io_client).
    pub fn socket_io_client_as(
        &self,
        principal: Principal,
        node: usize,
        namespace: &str,
        auth: Value,
    ) -> SocketIoClient {
        SocketIoClient::start(self, Holder::new(Some(principal), None), node, namespace, auth)
    }

    /// Returns a namespace, as [`Node::namespace`](crate::Node::namespace) does on a node.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] says what is wrong with the name.
    ///
    /// # Panics
    ///
    /// If the node has crashed.
    pub fn namespace(&self, node: usize, name: &str) -> Result<Broadcast, InvalidTopicName> {
        let topic = self.topic(node, path_of(name)?.as_str())?;
        let started = self
            .network
            .sim_node(node)
            .and_then(|sim_node| Some(sim_node.socket_io.as_ref()?.started()));
        Ok(Broadcast::new(topic, self.handle(node), started.unwrap_or_default()))
    }
}

/// A Socket.IO client of one namespace in a simulated cluster. Cheap to clone: a clone is the same client.
///
/// The client carries out these calls while the cluster [runs](Cluster::run_for). It reconnects by itself, to the next
/// node if its own is dead. Methods panic if their arguments cannot be written as JSON.
#[derive(Clone)]
pub struct SocketIoClient {
    state: Arc<Mutex<ClientState>>,
    /// Notified when the test has emitted an event.
    emitted: Arc<Notify>,
    controls: Controls,
}

impl SocketIoClient {
    /// Creates a simulated Socket.IO client with the identity `holder`, and spawns the task that connects it to `node`.
    fn start(cluster: &Cluster, holder: Holder, node: usize, namespace: &str, auth: Value) -> Self {
        assert!(cluster.settings.socket_io.is_some(), "call `socket_io` on the builder first");
        assert!(auth.is_object(), "`auth` must be a JSON object");
        let (dialer, controls) = Dialer::new(&cluster.network, node);
        let state = ClientState { namespace: namespace.to_owned(), auth, ..ClientState::default() };
        let client = Self { state: Arc::new(Mutex::new(state)), emitted: Arc::default(), controls };
        cluster.spawn(client.clone().run(dialer, holder));
        client
    }

    /// Emits an event as soon as the client is connected. The event is lost if that connection ends too early.
    pub fn emit(&self, event: &str, arguments: impl IntoArguments) {
        self.state.lock().unsent_events.push((to_event(event, arguments), None));
        self.emitted.notify_one();
    }

    /// Emits an event as [`emit`](Self::emit) does, and asks for an [acknowledgement](Self::acknowledgements).
    pub fn emit_with_ack(&self, event: &str, arguments: impl IntoArguments) {
        let mut state = self.state.lock();
        let id = state.expect_acknowledgement();
        state.unsent_events.push((to_event(event, arguments), Some(id)));
        self.emitted.notify_one();
    }

    /// Emits an event every 5 s and on each new connection, until it is acknowledged, as the client's option `retries`
    /// does. The next such event waits until then. See [`Namespace::on_keyed`](crate::socketio::Namespace::on_keyed).
    pub fn emit_with_retries(&self, event: &str, arguments: impl IntoArguments) {
        self.state.lock().retried_events.push_back(to_event(event, arguments));
        self.emitted.notify_one();
    }

    /// Answers the events of [`Socket::emit_with_ack`](crate::socketio::Socket::emit_with_ack) from now on. `answer`
    /// gets the name and the arguments of each, and must not use this client.
    pub fn on_question<A: IntoArguments>(
        &self,
        mut answer: impl FnMut(&str, &Arguments) -> A + Send + 'static,
    ) {
        self.state.lock().answering =
            Some(Box::new(move |event, arguments| to_payload(answer(event, arguments))));
    }

    /// Connects to a node, or moves to it.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn connect(&self, node: usize) {
        self.controls.set(Intent::Connected(node));
    }

    /// Drops the connection, until the client [connects](Self::connect) again.
    pub fn disconnect(&self) {
        self.controls.set(Intent::Away);
    }

    /// Leaves the namespace for good, as `socket.disconnect()` does in JavaScript.
    pub fn close(&self) {
        self.controls.set(Intent::Over);
    }

    /// Returns the names and the arguments of all events, in the order of their arrival. Offsets are left out.
    pub fn received(&self) -> Vec<(String, Arguments)> {
        self.state.lock().received.clone()
    }

    /// Returns the acknowledgements of the client's events, in the order of their arrival.
    pub fn acknowledgements(&self) -> Vec<Arguments> {
        self.state.lock().acknowledgements.clone()
    }

    /// Returns the client's `socket.id` while it is connected.
    pub fn id(&self) -> Option<String> {
        self.state.lock().id.clone()
    }

    /// Returns whether the client is connected to its namespace.
    pub fn is_connected(&self) -> bool {
        self.state.lock().id.is_some()
    }

    /// Returns `socket.recovered`: whether the client's latest connection resumed its session without a loss.
    pub fn recovered(&self) -> bool {
        self.state.lock().recovered
    }

    /// Returns the client's `connect_error`, if it was refused. It then does not connect again.
    pub fn refusal(&self) -> Option<Refusal> {
        self.state.lock().refusal.clone()
    }

    /// Runs the connections of the client, until it is gone for good.
    async fn run(self, mut dialer: Dialer, holder: Holder) {
        let network = Arc::clone(&dialer.network);
        let request = Request::get("/socket.io/?EIO=4&transport=websocket").body(());
        let (head, ()) = request.expect("the request is valid").into_parts();
        while !self.state.lock().is_dismissed
            && let Some(sim_node) = dialer.dial().await
        {
            // The pipe is unbounded, so that the client never blocks on a write and keeps reading.
            let (near, far) = tokio::io::duplex(usize::MAX);
            let endpoint = sim_node.socket_io.clone().expect("all nodes serve Socket.IO");
            endpoint
                .accept(far, Requester::simulated(head.clone(), holder.principal.clone()))
                .await;
            let mut socket = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
            dialer.run_connection(&sim_node, self.exchange(&mut socket, &network)).await;
            let last = self.state.lock().handle_disconnected(dialer.is_closed());
            send(&mut socket, last).await;
        }
    }

    /// Sends and receives packets until the connection ends or the server dismisses the client. Always returns `None`:
    /// the `Option` only serves the `?` operator.
    async fn exchange(
        &self,
        socket: &mut WebSocketStream<DuplexStream>,
        network: &Network,
    ) -> Option<()> {
        let parser = ParserState::default();
        while !self.state.lock().is_dismissed {
            let frames = self.state.lock().take_frames();
            send(socket, frames).await?;
            let retry_at =
                self.state.lock().retry_in_flight.map_or_else(clock::far_off, |(_, due)| due);
            let mut next = tokio::select! {
                biased;
                frame = socket.next() => Some(frame),
                () = self.emitted.notified() => None,
                () = sleep_until(retry_at.into()) => None,
            };
            sleep(network.latency()).await;
            while let Some(frame) = next {
                let handled = self.state.lock().handle_frame(&parser, frame?.ok()?);
                handled.expect("nodes send valid packets");
                next = socket.next().now_or_never();
            }
        }
        None
    }
}

impl fmt::Debug for SocketIoClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketIoClient").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// Sends frames. Returns `None` if the node has ended the connection.
async fn send(socket: &mut WebSocketStream<DuplexStream>, frames: Vec<Frame>) -> Option<()> {
    for frame in frames {
        socket.feed(frame).await.ok()?;
    }
    socket.flush().await.ok()
}

fn to_payload(arguments: impl IntoArguments) -> Payload {
    arguments.into_arguments().expect("the arguments can be written as JSON").0
}

fn to_event(event: &str, arguments: impl IntoArguments) -> Payload {
    let payload = to_payload(arguments);
    Payload { json: payload.to_array(event), ..payload }
}

type AnswerCallback = Box<dyn FnMut(&str, &Arguments) -> Payload + Send>;

/// The state of a client, which outlives its connections.
#[derive(Default)]
struct ClientState {
    namespace: String,
    /// What the client presents when it connects. With recovery, `pid` and `offset` are added to it.
    auth: Value,
    /// The client's `socket.id`, while it is connected.
    id: Option<String>,
    /// True if the server has recovery, and so adds an offset to events.
    has_offsets: bool,
    recovered: bool,
    refusal: Option<Refusal>,
    /// True once a node has refused or disconnected the client.
    is_dismissed: bool,
    /// The frames to send on this connection.
    frames: Vec<Frame>,
    /// The events that wait for a connection, with the ids of their acknowledgements.
    unsent_events: Vec<(Payload, Option<i64>)>,
    /// The events that are sent until they are acknowledged.
    retried_events: VecDeque<Payload>,
    /// The acknowledgement id of the first `retried_events` event on this connection, and when it times out.
    retry_in_flight: Option<(i64, Instant)>,
    last_id: i64,
    /// The ids of the acknowledgements that the client waits for.
    awaited_ack_ids: BTreeSet<i64>,
    answering: Option<AnswerCallback>,
    received: Vec<(String, Arguments)>,
    acknowledgements: Vec<Arguments>,
}

impl ClientState {
    fn expect_acknowledgement(&mut self) -> i64 {
        self.last_id += 1;
        self.awaited_ack_ids.insert(self.last_id);
        self.last_id
    }

    /// Returns the frames to send now. Events are sent only once the namespace is connected, which sets `id`.
    ///
    /// Events in `retried_events` go one at a time. The first is sent again if its acknowledgement has not come within
    /// `ACK_TIMEOUT`.
    fn take_frames(&mut self) -> Vec<Frame> {
        let now = clock::now();
        if let Some((id, _)) = self.retry_in_flight.take_if(|(_, due)| *due <= now) {
            self.awaited_ack_ids.remove(&id);
        }
        if self.id.is_some() {
            if self.retry_in_flight.is_none()
                && let Some(event) = self.retried_events.front().cloned()
            {
                let id = self.expect_acknowledgement();
                self.retry_in_flight = Some((id, now + ACK_TIMEOUT));
                self.unsent_events.push((event, Some(id)));
            }
            for (event, id) in self.unsent_events.drain(..) {
                self.frames.packet(packet::event(&self.namespace, event, id));
            }
        }
        std::mem::take(&mut self.frames)
    }

    /// Handles the end of a connection. Returns the last frames, if the client leaves on purpose.
    fn handle_disconnected(&mut self, is_leaving: bool) -> Vec<Frame> {
        let mut last = Vec::new();
        if is_leaving {
            last = self.take_frames();
            last.packet(Packet::disconnect(self.namespace.clone()));
        }
        self.frames.clear();
        self.id = None;
        self.retry_in_flight = None;
        last
    }

    /// Decodes a WebSocket frame from the node, and handles its packet.
    fn handle_frame(&mut self, parser: &ParserState, frame: Frame) -> Result<(), Malformed> {
        // The server's codecs cannot decode the open packet (`0`) or a connect error (`44`), so do that here.
        let incoming = match frame {
            Frame::Text(text) if text.starts_with('0') => {
                self.frames.packet(packet::connect(&self.namespace, self.auth.to_string()));
                return Ok(());
            }
            Frame::Text(text) if text.starts_with("44") => {
                self.refusal = Some(read_refusal(&text[2..]).ok_or(Malformed)?);
                self.is_dismissed = true;
                return Ok(());
            }
            Frame::Text(text) => packet::parse(&text)?,
            Frame::Binary(bytes) => EnginePacket::Binary(bytes),
            _ => return Ok(()),
        };
        if incoming == EnginePacket::Ping {
            self.frames.engine_packet(EnginePacket::Pong);
        }
        let packet = packet::decode(&ParseConfig::default(), parser, incoming)?;
        packet.map_or(Ok(()), |packet| self.handle_packet(packet.inner))
    }

    /// Applies a Socket.IO packet from the node to the client's state.
    ///
    /// `pid` and `offset` belong to Socket.IO's connection state recovery: the client saves the private session id and
    /// the last event's offset in `auth`, and sends them when it reconnects.
    fn handle_packet(&mut self, packet: PacketData) -> Result<(), Malformed> {
        match packet {
            PacketData::Connect(greeting) => {
                let greeting: Value =
                    packet::read_object(greeting)?.parse().map_err(|_| Malformed)?;
                self.id = greeting["sid"].as_str().map(str::to_owned);
                if let Some(pid) = greeting.get("pid") {
                    self.recovered = self.auth["pid"] == *pid;
                    self.auth["pid"] = pid.clone();
                    self.has_offsets = true;
                }
            }
            PacketData::Disconnect | PacketData::ConnectError(_) => self.is_dismissed = true,
            PacketData::Event(value, id) | PacketData::BinaryEvent(value, id) => {
                let Emitted { name, mut payload, .. } = packet::read_event(value)?;
                if self.has_offsets && id.is_none() {
                    self.auth["offset"] = pop_argument(&mut payload).ok_or(Malformed)?;
                }
                let arguments = Arguments(payload);
                if let Some((id, answering)) = id.zip(self.answering.as_mut()) {
                    let answer = answering(&name, &arguments);
                    self.frames.packet(packet::acknowledgement(&self.namespace, answer, id));
                }
                self.received.push((name, arguments));
            }
            PacketData::EventAck(value, id) | PacketData::BinaryAck(value, id) => {
                if self.retry_in_flight.take_if(|(attempt, _)| *attempt == id).is_some() {
                    self.retried_events.pop_front();
                }
                if self.awaited_ack_ids.remove(&id) {
                    self.acknowledgements.push(Arguments(packet::read_array(value)?));
                }
            }
        }
        Ok(())
    }
}

/// Parses the body of a connect error packet: an optional namespace, then a JSON object.
fn read_refusal(text: &str) -> Option<Refusal> {
    let json = if text.starts_with('/') { text.split_once(',')?.1 } else { text };
    let error: Value = json.parse().ok()?;
    let refusal = Refusal::new(error["message"].as_str()?);
    Some(match error.get("data") {
        Some(data) => refusal.data(data.clone()),
        None => refusal,
    })
}

/// Removes and returns the last argument.
fn pop_argument(payload: &mut Payload) -> Option<Value> {
    let mut arguments: Vec<&RawValue> = serde_json::from_str(&payload.json).ok()?;
    let last = arguments.pop()?.get().parse().ok();
    payload.json = serde_json::to_string(&arguments).ok()?;
    last
}

impl Sink for Vec<Frame> {
    fn text(&mut self, parts: &[&str]) {
        self.push(Frame::text(parts.concat()));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.push(Frame::binary(bytes.to_vec()));
    }

    fn has_room(&self) -> bool {
        true
    }
}

/// Connects a node's Socket.IO server to the simulated network, so that it can reach the other nodes.
pub(super) fn connect_to_network(sim_node: &SimulatedNode, network: &Arc<Network>) {
    if let Some(endpoint) = &sim_node.socket_io {
        endpoint.set_peers(Arc::new(SimulatedPeers {
            from: sim_node.id(),
            network: Arc::downgrade(network),
        }));
    }
}

/// The other nodes, as the node `from` reaches them.
struct SimulatedPeers {
    from: NodeId,
    network: Weak<Network>,
}

impl Peers for SimulatedPeers {
    fn seeded_session(&self) -> Option<SessionId> {
        Some(self.network.upgrade()?.fresh_session())
    }

    /// Sends a request to another node, with simulated latency each way. Resolves to `None` if that node is down or
    /// unreachable.
    fn ask(&self, node: NodeId, question: PeerRequest) -> ResponseFuture<'_> {
        Box::pin(async move {
            let network = self.network.upgrade()?;
            sleep(network.latency()).await;
            let peer = network.find(node).filter(|_| network.connects(self.from, node))?;
            let answer = peer.socket_io.as_ref()?.answer_peer(question).await;
            sleep(network.latency()).await;
            network.connects(self.from, node).then_some(answer)
        })
    }
}
