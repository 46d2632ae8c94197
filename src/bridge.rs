//! Bridges between topics and the streams of a broker: see [`Bridge`].
//!
//! One node at a time runs a bridge, and `node` decides which one. [`task`] is a bridge on one node: what it
//! counts, and how it connects again. Messages from a broker go through [`inbound`], which publishes each of
//! them once. Messages to a broker come from an [`outbox`], which reads topics from the position up to which they
//! were sent. [`redis`], [`jetstream`] and [`nats`] speak to the brokers.
//! `emitter` is a bridge from Redis to clients of Socket.IO.
//!
//! The key of a bridged message marks it as such. No bridge forwards a marked message, which prevents loops.

mod config;
mod deduplication_key;
#[cfg(all(feature = "redis", feature = "socketio"))]
mod emitter;
mod inbound;
#[cfg(any(feature = "nats", all(feature = "redis", feature = "socketio")))]
mod inbound_queue;
#[cfg(feature = "nats")]
mod jetstream;
#[cfg(feature = "nats")]
mod nats;
mod outbox;
mod read_size;
#[cfg(feature = "redis")]
mod redis;
mod task;

use std::fmt;

use crate::cluster::backplane::{Backplane, Failure};

pub(crate) use config::{BridgeConfig, InvalidBridge};
pub(crate) use task::BridgeTask;

/// The handles through which a bridge reaches Socket.IO clients.
#[derive(Clone)]
pub(crate) struct SocketIoHandles {
    #[cfg(all(feature = "redis", feature = "socketio"))]
    pub(crate) cluster: crate::api::session::ClusterHandle,
    #[cfg(all(feature = "redis", feature = "socketio"))]
    pub(crate) started: crate::server::socketio::Started,
}

/// Forwards messages from a broker's stream to topics, or from topics to the stream.
///
/// [`Builder::bridge`](crate::Builder::bridge) adds it to a node. Give all nodes the same bridges. One of them
/// runs the bridge, and another one takes over when that node is gone.
///
/// A bridge writes batches of up to 1,024 messages or 4 MiB. It reads batches of up to 256 messages, and from Redis
/// of at most about 4 MiB.
///
/// Messages pass unchanged, and a NATS payload becomes a text if it is valid UTF-8. An outbound bridge adds the topic
/// and the cluster, in `exosphere-*` fields or headers. It skips messages that a bridge has imported.
///
/// The console's Nodes page shows each bridge's state. When you remove a bridge, delete its offset:
/// the Redis key `exosphere:CLUSTER:NAME`, or the JetStream consumer `exosphere-CLUSTER-NAME`.
///
/// # Guarantees
///
/// These hold for Redis streams and JetStream:
///
/// - An inbound message is acknowledged to the broker only after two nodes have it, unless the cluster has one node.
/// - Every node buffers outbound messages, up to the topic's limits. Beyond those, the bridge logs
///   `some messages are lost`.
/// - Messages stay in order, unless the node of an inbound bridge fails.
///
/// Keep another node running until `Builder::start` has returned, or a bridge's offset can be lost. If the whole
/// cluster restarts, unsent messages for NATS are lost. Those for Redis survive in disk stores.
///
/// # Permissions in Redis
///
/// In either direction, a bridge to a Redis stream needs these ACL rules:
///
/// ```text
/// ~STREAM ~exosphere:CLUSTER:* +@stream +@string +@transaction +type +exists +del +role
/// ```
///
/// `socket_io_emitter` needs `+psubscribe +role`, and exactly these channel patterns:
/// `&socket.io#* &socket.io-request#*`.
///
/// # Duplicates
///
/// An inbound bridge deduplicates each message with a `publish_once` key, which counts toward the limit on those
/// keys. An outbound bridge deduplicates by a message's place in its topic, and by the key of `publish_once`.
/// Duplicates are possible in these cases:
///
/// - The bridge's node stops during a broker outage of over 10 minutes. The last imported messages can then be
///   published twice.
/// - A bridge exports several topics to Redis, and its node dies with more than a batch of messages unsent.
/// - A message is resent to JetStream after the stream's duplicate window (2 minutes by default).
/// - A node fails after it has exported a scheduled message or one of a push's handler, and before a peer has that
///   message. Another node then publishes it again.
/// - The same happens to a message of `publish_once`, and the bridge cannot recognize the retry. For JetStream, the id
///   of a key changes every 595 s, because a key may be used again later. So one in 300 retries after 2 s gets through.
///   For Redis, the bridge needs the right to the keys `exosphere:CLUSTER:NAME:key:*`.
///
/// Exported copies have the same `exosphere-key` if they have one, and otherwise the same `exosphere-id`.
///
/// # Failures
///
/// - While the broker is unreachable, the bridge retries with a backoff of 0.1 to 5 s. It logs the error at once, and
///   as a warning after 10 s.
/// - The timeout for broker requests starts at 2 s. It doubles each time it expires, up to 64 s, so that large
///   messages get through.
/// - If a stream was trimmed before the bridge read it, the bridge resumes at the oldest remaining entry. Every topic
///   that it could publish to reports a gap.
/// - If the offset, consumer or stream of a connected bridge is deleted, the bridge resumes from the offset in its
///   memory. It reads a recreated stream from the beginning.
/// - A bridge skips a message that is too large, that a filter refuses, or whose NATS subject is full or forbidden.
/// - A bridge that has paused for a closed topic, or at the limit on topics, retries within 5 s.
/// - If both sides of a partition work, both run the bridge. Each JetStream message reaches only one side until the partition
///   heals.
///
/// # Examples
///
/// ```
/// use exosphere::{Bridge, Node};
///
/// # #[cfg(feature = "redis")]
/// # {
/// let redis = "redis://127.0.0.1:6379";
/// let builder = Node::builder("shop")
///     .bridge(Bridge::redis_stream(redis, "orders").into_topic("/orders"))
///     .bridge(Bridge::redis_stream(redis, "chats").from_topics("/chat/*"));
/// # drop(builder);
/// # }
/// ```
///
/// To join two clusters, let each write to a stream on its nearest server, and read the stream of each other cluster:
///
/// ```
/// use exosphere::{Bridge, Node};
///
/// # #[cfg(feature = "redis")]
/// # {
/// let redis = "redis://127.0.0.1:6379";
/// let europe = Node::builder("chat-eu") // In America, swap "eu" and "us".
///     .bridge(Bridge::redis_stream(redis, "eu").from_topics("/news/*").max_length(1_000_000))
///     .bridge(Bridge::redis_stream(redis, "us").into_topic("{topic}"));
/// # drop(europe);
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a bridge does nothing until a builder gets it"]
pub struct Bridge {
    broker: Broker,
    url: String,
    /// The source or target at the broker: a JetStream stream, a Redis key or channel prefix, or a NATS subject.
    stream: String,
    name: Option<String>,
    topics: BridgedTopics,
    starts_at_oldest: bool,
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "entries of Redis have fields"))]
    field: String,
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "bridges trim only there"))]
    max_length: Option<u64>,
    #[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only NATS has subjects"))]
    subject: String,
    #[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only NATS has subjects"))]
    trusts_topic_header: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Broker {
    /// Redis pub/sub, on the channels that the Socket.IO emitter publishes to.
    #[cfg(all(feature = "redis", feature = "socketio"))]
    Emitter,
    #[cfg(feature = "nats")]
    JetStream,
    #[cfg(feature = "nats")]
    Nats,
    #[cfg(feature = "redis")]
    Redis,
}

/// The topics of a bridge, and its direction.
#[derive(Clone)]
enum BridgedTopics {
    Unset,
    Into(String),
    From(String),
}

impl Bridge {
    /// Creates a bridge to `stream` at the broker at `url`, with default settings and no topics chosen yet.
    fn new(broker: Broker, url: String, stream: String) -> Self {
        Self {
            broker,
            url,
            stream,
            name: None,
            topics: BridgedTopics::Unset,
            starts_at_oldest: false,
            field: "message".to_owned(),
            max_length: None,
            subject: "{topic}".to_owned(),
            trusts_topic_header: false,
        }
    }

    /// Returns the broker and the stream as human-readable text.
    pub(crate) fn broker(&self) -> String {
        format!("{} {}", Backplane::url(&self.url), self.stream)
    }

    /// Connects topics with a subject of NATS, which keeps no messages: those that are published while no
    /// node is connected are lost. The URL is that of a [`Backplane`].
    ///
    /// To read, `subject` may have wildcards: `orders.>`. To write, it may have `{topic}` in it, which stands
    /// for the topic's name with dots: `shop.{topic}` is `shop.orders.eu` for the topic `/orders/eu`.
    #[cfg(feature = "nats")]
    pub fn nats(url: impl Into<String>, subject: impl Into<String>) -> Self {
        Self::new(Broker::Nats, url.into(), subject.into())
    }

    /// Connects topics with a stream of NATS JetStream, which must exist. The URL is that of a [`Backplane`].
    ///
    /// The bridge skips a message whose subject is forbidden or not part of the stream. However, a bridge that has
    /// not yet exported anything from this node holds all messages until you fix the subject. The bridge warns if the
    /// stream sets `consumer_limits.inactive_threshold`.
    #[cfg(feature = "nats")]
    pub fn jetstream(url: impl Into<String>, stream: impl Into<String>) -> Self {
        Self::new(Broker::JetStream, url.into(), stream.into())
    }

    /// Connects topics with the stream at a key of Redis or Valkey. The URL is that of a [`Backplane`].
    ///
    /// Before Redis 7, the bridge cannot detect that unread entries were trimmed. If the key holds something other
    /// than a stream, the bridge retries until you fix the key.
    ///
    /// The bridge stores its offset at the key `exosphere:CLUSTER:NAME`, and logs a missing or invalid one. In Redis
    /// Cluster, an outbound bridge prefixes that key with `{STREAM}:`, or with `STREAM:` if the stream has a hash
    /// tag.
    #[cfg(feature = "redis")]
    pub fn redis_stream(url: impl Into<String>, key: impl Into<String>) -> Self {
        Self::new(Broker::Redis, url.into(), key.into())
    }

    /// Emits to clients of [Socket.IO](crate::socketio) what other programs publish to Redis with the npm package
    /// `@socket.io/redis-emitter`. Such a bridge has no topic. The URL is that of a [`Backplane`].
    ///
    /// Redis does not keep what is published while no node is connected.
    ///
    /// Events, rooms and the emitter's other operations apply to clients of a `Namespace`. Clients of ordinary routes
    /// receive each event as JSON inside a `message` event.
    ///
    /// Socket.IO servers with the Redis adapter can emit in this way too. They receive no events or acknowledgements.
    #[cfg(all(feature = "redis", feature = "socketio"))]
    pub fn socket_io_emitter(url: impl Into<String>) -> Self {
        Self::socket_io_emitter_with_key(url, "socket.io")
    }

    /// Does the same as [`socket_io_emitter`](Self::socket_io_emitter), for backends that set the emitter's option
    /// `key`.
    #[cfg(all(feature = "redis", feature = "socketio"))]
    pub fn socket_io_emitter_with_key(url: impl Into<String>, key: impl Into<String>) -> Self {
        Self::new(Broker::Emitter, url.into(), key.into()).name("socket-io-emitter")
    }

    /// Publishes the broker's messages to a topic.
    ///
    /// `{topic}` stands for the topic that a message comes from: that of another cluster's bridge, or the
    /// subject of NATS with slashes. So `/eu{topic}` is `/eu/orders/17` for the subject `orders.17`.
    pub fn into_topic(self, topic: impl Into<String>) -> Self {
        Self { topics: BridgedTopics::Into(topic.into()), ..self }
    }

    /// Sends the broker what is published to a topic, or to all topics that match a pattern: see
    /// [`Node::topics`](crate::Node::topics).
    pub fn from_topics(self, pattern: impl Into<String>) -> Self {
        Self { topics: BridgedTopics::From(pattern.into()), ..self }
    }

    /// Sets the name under which the broker and operators know the bridge: 1 to 48 letters, digits, `-` or
    /// `_`. It must be the same on all nodes. Defaults to one made of the stream and the topic, such as
    /// `orders-into-orders`.
    ///
    /// A renamed bridge starts over as a new bridge.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Starts at the stream's oldest message when the bridge reads the stream for the first time. By default, the
    /// bridge starts at the next new message. On later runs, it resumes where it stopped.
    pub fn from_oldest(self) -> Self {
        Self { starts_at_oldest: true, ..self }
    }

    /// Sets the field of Redis entries that has the message. Defaults to `message`.
    ///
    /// An entry without this field becomes a JSON object of its fields.
    #[cfg(feature = "redis")]
    pub fn field(self, field: impl Into<String>) -> Self {
        Self { field: field.into(), ..self }
    }

    /// Sets the approximate maximum length of a Redis stream. Redis trims the oldest entries when the bridge
    /// appends. Defaults to no limit: then something else must trim the stream.
    #[cfg(feature = "redis")]
    pub fn max_length(self, entries: u64) -> Self {
        Self { max_length: Some(entries), ..self }
    }

    /// Sets the subject under which a bridge publishes to JetStream. `{topic}` stands for the topic's name with
    /// dots. Defaults to `{topic}`: the messages of `/orders/eu` have the subject `orders.eu`.
    #[cfg(feature = "nats")]
    pub fn subject(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Lets the header `Exosphere-Topic` of a NATS message say what `{topic}` stands for, whatever its subject is.
    ///
    /// NATS grants rights by subject, and any publisher may set any header. So by default the header counts only if
    /// it names the subject, or the subject without its first token. Set this if all publishers are trusted.
    #[cfg(feature = "nats")]
    pub fn trust_topic_header(self) -> Self {
        Self { trusts_topic_header: true, ..self }
    }
}

/// Omits the password.
impl fmt::Debug for Bridge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bridge").field(&self.broker()).finish()
    }
}
