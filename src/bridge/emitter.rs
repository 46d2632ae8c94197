//! Lets backends reach clients of Socket.IO with the npm package `@socket.io/redis-emitter`.
//!
//! The package publishes events in MessagePack and changes of rooms in JSON. Servers of Socket.IO with the Redis
//! adapter publish the same, so their events reach the clients of this cluster, too. The bridge does not reply
//! to requests of those servers. The servers do not wait for a reply, because they do not count pattern
//! subscribers.

mod packed;

use std::{convert::Infallible, time::Duration};

use ::redis::{Msg, aio::PubSubSink};
use futures_util::StreamExt;
use serde::{Deserialize, Deserializer};
use tokio::time::sleep;
use tracing::Span;

use self::packed::{Packed, PackedArguments};
use super::{
    BridgeTask, Failure, SocketIoHandles,
    inbound_queue::{InboundQueue, QueuedMessage},
};
use crate::{
    api::topic::Topic,
    cluster::backplane::redis::{CLOSED, Redis, role, with_timeout},
    server::socketio::{Started, path_of},
    socketio::{Arguments, Broadcast, Socket},
};

/// An emitted event: its sender, its packet, and its recipients.
type Emitted = (String, Packet, BroadcastOptions);

#[derive(Deserialize)]
struct Packet {
    nsp: String,
    data: Vec<Packed>,
}

impl Packet {
    /// Returns the name and the arguments of the event.
    fn into_event(self) -> Result<(String, Arguments), Failure> {
        let mut data = self.data.into_iter();
        let name = match data.next() {
            Some(Packed::Text(name)) => name,
            Some(Packed::Integer(number)) => number.to_string(),
            Some(Packed::Large(number)) => number.to_string(),
            _ => return Err("the event has no name".into()),
        };
        Ok((name, Arguments::new(&PackedArguments(data.collect()))?))
    }
}

/// Selects the clients that a broadcast or request applies to.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BroadcastOptions {
    #[serde(deserialize_with = "names")]
    rooms: Vec<String>,
    #[serde(deserialize_with = "names")]
    except: Vec<String>,
    flags: Flags,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Flags {
    volatile: bool,
    /// How many milliseconds the sender waits for acknowledgements.
    timeout: Option<u64>,
}

/// A request about the rooms and connections of clients.
#[derive(Deserialize)]
struct Request {
    #[serde(rename = "type")]
    kind: u8,
    #[serde(default)]
    opts: BroadcastOptions,
    #[serde(default, deserialize_with = "names")]
    rooms: Vec<String>,
    /// Whether to disconnect clients from their other namespaces, too.
    #[serde(default)]
    close: Option<bool>,
    #[serde(default)]
    packet: Option<Packet>,
}

impl Request {
    const JOIN: u8 = 2;
    const LEAVE: u8 = 3;
    const DISCONNECT: u8 = 4;
    const EMIT_WITH_ACK: u8 = 7;
}

/// Reads the names of rooms. Backends often name a room by a number, such as the id of a user.
fn names<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let name = |room| match room {
        serde_json::Value::String(name) => name,
        other => other.to_string(),
    };
    Ok(Vec::deserialize(deserializer)?.into_iter().map(name).collect())
}

/// Subscribes to the emitter's Redis channels, and forwards what backends publish to Socket.IO clients.
pub(super) async fn read(task: &BridgeTask, redis: &Redis) -> Result<Infallible, Failure> {
    let prefix = task.stream();
    let patterns = [format!("{prefix}#*"), format!("{prefix}-request#*")];
    let (subscriber, (mut client, driver)) = tokio::try_join!(redis.subscriber(), redis.client())?;
    // A replica passes on what is published to its primary. A Sentinel accepts subscriptions, too, but gets nothing.
    tokio::select! {
        role = role(&mut client) => { role?; }
        () = driver => return Err(CLOSED.into()),
    }
    let (mut sink, mut messages) = subscriber.split();
    with_timeout(async { Ok(sink.psubscribe(&patterns[..]).await?) }).await?;
    task.handle_connected();
    let queue = InboundQueue::new(|lost, why| task.handle_gap(lost, why));
    let receiving = async {
        while let Some(message) = messages.next().await {
            let bytes = message.get_payload_bytes().len();
            let lost_before = 0; // Redis reports no losses.
            queue.push(message, bytes, lost_before);
        }
    };
    tokio::select! {
        () = receiving => Err(CLOSED.into()),
        error = watch(sink, &patterns) => Err(error),
        ended = emit_all(task, &queue) => ended,
    }
}

/// Emits the queued Redis messages to Socket.IO clients, and counts each as forwarded or refused.
async fn emit_all(task: &BridgeTask, queue: &InboundQueue<'_, Msg>) -> Result<Infallible, Failure> {
    loop {
        for QueuedMessage { message, .. } in queue.next(MAX_READ).await {
            match task.handle_emitted(&message).await {
                Ok(()) => task.handle_forwarded(1),
                Err(error) => task.handle_refused(message.get_channel_name(), &*error),
            }
        }
    }
}

/// Checks periodically that Redis answers, because an idle subscription is silent. The check subscribes
/// again, which is idempotent.
async fn watch(mut sink: PubSubSink, patterns: &[String]) -> Failure {
    loop {
        sleep(CHECK_EVERY).await;
        if let Err(error) = with_timeout(async { Ok(sink.psubscribe(patterns).await?) }).await {
            return error;
        }
    }
}

impl BridgeTask {
    /// Decodes one Redis message, and emits its event or carries out its request.
    async fn handle_emitted(&self, message: &Msg) -> Result<(), Failure> {
        let requests = format!("{}-request#", self.stream());
        let payload = message.get_payload_bytes();
        if let Some(namespace) = message.get_channel_name().strip_prefix(&requests) {
            let request = match payload.first() {
                Some(b'{') => serde_json::from_slice(payload)?,
                _ => rmp_serde::from_slice(payload)?,
            };
            return self.handle_request(namespace.trim_end_matches('#'), request).await;
        }
        let (_, packet, chosen): Emitted = rmp_serde::from_slice(payload)?;
        let is_volatile = chosen.flags.volatile;
        let clients = self.clients(&packet.nsp, chosen)?;
        let (event, arguments) = packet.into_event()?;
        if is_volatile {
            clients.emit_volatile(&event, arguments)?;
        } else {
            clients.emit(&event, arguments).await?;
        }
        Ok(())
    }

    /// Applies a request to the selected clients: join or leave rooms, disconnect, or emit with acknowledgements.
    async fn handle_request(&self, namespace: &str, request: Request) -> Result<(), Failure> {
        let timeout = Duration::from_millis(request.opts.flags.timeout.unwrap_or(0))
            .clamp(MIN_ACK_WAIT, MAX_ACK_WAIT);
        let clients = self.clients(namespace, request.opts)?;
        match request.kind {
            Request::JOIN => {
                for room in &request.rooms {
                    clients.join_without_waiting(room).await?;
                }
            }
            Request::LEAVE => {
                for room in &request.rooms {
                    clients.leave_without_waiting(room).await?;
                }
            }
            Request::DISCONNECT if request.close == Some(true) => {
                clients.sockets()?.iter().for_each(Socket::disconnect_everywhere);
            }
            Request::DISCONNECT => clients.disconnect()?,
            // The clients' listeners expect a callback. The sender does not wait for their answers.
            Request::EMIT_WITH_ACK => {
                let (event, arguments) =
                    request.packet.ok_or("the request has no event")?.into_event()?;
                let tasks = self.hub.tasks().clone();
                self.hub.tasks().spawn(Span::current(), async move {
                    tasks.until_cancelled(clients.emit_with_ack(&event, arguments, timeout)).await;
                });
            }
            _ => {} // A question among servers of Socket.IO.
        }
        Ok(())
    }

    fn clients(&self, namespace: &str, chosen: BroadcastOptions) -> Result<Broadcast, Failure> {
        let SocketIoHandles { cluster, started } = &self.clients;
        let topic = Topic::new(path_of(namespace)?, self.hub.clone());
        let all = Broadcast::new(topic, cluster.clone(), Started::clone(started));
        let some = chosen.rooms.iter().fold(all, |clients, room| clients.to(room));
        Ok(chosen.except.iter().fold(some, |clients, room| clients.except(room)))
    }
}

/// The bounds for how long an event that asks for acknowledgements is tried.
const MIN_ACK_WAIT: Duration = Duration::from_secs(1);
const MAX_ACK_WAIT: Duration = Duration::from_secs(10);

/// The interval between liveness checks of the Redis server.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How many messages are taken from the queue at once.
const MAX_READ: usize = 256;
