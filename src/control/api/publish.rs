//! The route through which backends in other languages publish.
//!
//! A call has four steps:
//!
//! 1. All its messages are checked. If one is invalid or forbidden, none is published.
//! 2. The node must be ready. One that is catching up does not know all keys, and would publish a retry again.
//!    One that leaves needs a peer, to which it hands the messages on.
//! 3. The messages are published in order, up to the first that the node refuses.
//! 4. The answer waits until those that were published have the node's durability.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    body::Bytes,
    extract::{Request, State},
};
use http::StatusCode;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::{sleep_until, timeout};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use crate::{
    api::{
        state::MAX_VERSION,
        topic::{PublishError, Receipt, Topic},
    },
    base::clock,
    control::{endpoint::routes, problem::Problem, publisher::Publisher, state::SharedState},
    hub::{Hub, Incident},
    id::{Principal, PushKey},
    message::{
        Message, TraceContext,
        event::{NAME_RULE, is_valid_name},
    },
    node::Node,
    proto::{Act, Core, Level, Reach, wire::MAX_MESSAGE_BYTES},
    server::{ReceiveError, UploadPool, receive},
};

/// Maximum number of messages in a call. A longer batch is refused as a whole.
const MAX_BATCH: usize = 1_000;

const MAX_BODY_BYTES: usize = 2 << 20;

/// How long a backend may take to send its body. Each piece that arrives adds some time.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a call waits for earlier calls with its token.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a call waits while the node is overloaded.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a call waits for peers and the disk. It is longer than it takes to detect the death of a peer.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(publish))
}

/// Publishes a message, or up to 1,000 in order, to topics and users.
///
/// Needs the token of a publisher, or the role `operate`. After 503 or a lost answer, repeat the call with the same
/// keys at any node.
///
/// 200 means that all messages reached the configured durability or, unless that is strict, the best level available.
///
/// Concurrent calls with the same key can get different ids from different nodes. When a node resumes after a freeze,
/// such as a VM pause, it delays calls with keys for up to 5 s to learn which keys its peers have seen.
///
/// If a token with the role `operate` publishes, the audit log records that once per hour.
#[utoipa::path(post, path = "/api/v1/publish", tag = "backends", request_body = BackendCall,
    responses((status = 200, body = BackendReceipt)))]
async fn publish(
    State(state): State<SharedState>,
    Extension(publisher): Extension<Arc<Publisher>>,
    request: Request,
) -> Result<Json<BackendReceipt>, Problem> {
    let node = &state.node;
    let give_up = |why| {
        node.warnings().note(Incident::Publish, StatusCode::SERVICE_UNAVAILABLE, why);
        unavailable(why)
    };
    let _permit = state
        .backend_call_permits
        .try_acquire()
        .map_err(|_| give_up("too many calls are waiting"))?;
    let call = timeout(QUEUE_TIMEOUT, publisher.begin_call()).await;
    let _call = call.map_err(|_| give_up("too many calls with this token are in progress"))?;
    let trace = trace_of(&request);
    let batch = read_body(request).await.and_then(|body| parse_batch(&body, node, &publisher));
    let batch = batch.inspect_err(|problem| {
        node.warnings().note(Incident::PublishRefused, "a call", problem.detail().escape_debug())
    })?;
    let hub = Arc::clone(&batch.first().expect("an empty batch is refused").topic.hub);

    // While this node was frozen, the backend may have sent the same call to another one. So messages with a
    // deduplication key wait until the peers' operations from that time have had time to arrive.
    let stale_until = hub.read(|core| core.view().stale_until(clock::now()));
    if let Some(until) = stale_until.filter(|_| batch.iter().any(|valid| valid.key.is_some())) {
        sleep_until(until.into()).await;
    }
    let capacity = timeout(OVERLOAD_TIMEOUT, hub.load().wait_for_capacity()).await;
    capacity.map_err(|_| give_up("this node is overloaded"))?;
    check_ready(&hub).map_err(|why| unavailable(&why))?;

    let mut ids = Vec::new();
    let mut refusal = None;
    for valid in batch {
        if node.is_unserved(&valid.topic) {
            let why = "this node knows no reader";
            node.warnings().note(Incident::UnservedTopic, valid.topic.name(), why);
        }
        match valid.publish(trace).await {
            Ok(receipt) => ids.push(receipt.id().to_string()),
            Err(error) => {
                refusal = Some(Problem::from(error).at(ids.len()));
                break;
            }
        }
    }

    let Ok(Some(level)) = timeout(STORE_TIMEOUT, wait_until_stored(&hub)).await else {
        let why = "the messages may be delivered, but are not stored safely";
        return Err(give_up(why).after_publishing(ids.len()));
    };
    match refusal {
        Some(problem) => Err(problem.after_publishing(ids.len())),
        None => Ok(Json(BackendReceipt { ids, level: level.to_string() })),
    }
}

/// Checks that this node can take a backend's call. The error says why it cannot.
pub(super) fn check_ready(hub: &Hub) -> Result<(), String> {
    if let Some(why) = hub.why_not(Act::Post) {
        return Err(why);
    }
    // Only the linked peers matter here, and not their snapshots.
    let has_peer = || !hub.tasks().is_cancelled() && hub.read(Core::linked_peers) > 0;
    if !hub.may(Act::Stay) && !has_peer() {
        return Err("this node is stopping, and cannot hand messages on".to_owned());
    }
    Ok(())
}

/// One message, or an array of 1 to 1,000.
#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only a schema: an untagged enum cannot keep the text of a value")]
enum BackendCall {
    One(BackendMessage),
    Batch(Vec<BackendMessage>),
}

/// An event or a message, for either a topic or a user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BackendMessage {
    /// The name of the topic.
    topic: Option<String>,
    /// The name of the user.
    user: Option<String>,
    /// The name of an event, which pages hear with `on`.
    #[schema(min_length = 1, max_length = 64)]
    event: Option<String>,
    /// The data of that event: any JSON. Defaults to null.
    #[schema(value_type = Option<Value>)]
    data: Option<Box<RawValue>>,
    /// In place of an event, a message for a raw route. A string is sent as text, without its quotes. Any other value
    /// is sent exactly as it is written.
    #[serde(default, deserialize_with = "even_null")]
    #[schema(value_type = Option<Value>)]
    message: Option<Box<RawValue>>,
    /// An idempotency key of 1 to 128 bytes. The topic or user gets only the first message with this key.
    key: Option<String>,
    /// Makes the event or the message a change of a shared state, with this version. Only with `topic`.
    #[schema(minimum = 1)]
    version: Option<u64>,
}

impl BackendMessage {
    /// Returns the topic that `topic` or `user` names. Exactly one of them must be set.
    fn topic(&self, node: &Node) -> Result<Topic, Problem> {
        match (&self.topic, &self.user) {
            (Some(topic), None) if topic.starts_with('@') => Err(Problem::invalid(
                "topics that begin with @ are reserved; to send to a user, set `user`",
            )),
            (Some(topic), None) => node.topic(topic).map_err(Problem::invalid),
            (None, Some(user)) => {
                Principal::new(user).map_err(Problem::invalid)?;
                Ok(node.cluster().user(user).topic().clone())
            }
            _ => Err(Problem::invalid("set either `topic` or `user`")),
        }
    }

    /// Returns the message, or the event as `["name", data]`.
    fn content(&self) -> Result<Box<RawValue>, Problem> {
        match (&self.event, &self.message) {
            (Some(event), None) if is_valid_name(event) => {
                to_raw_value(&(event, &self.data)).map_err(Problem::invalid)
            }
            (Some(_), None) => Err(Problem::invalid(format!("`event` is invalid: {NAME_RULE}"))),
            (None, Some(message)) if self.data.is_none() => Ok(message.clone()),
            _ => Err(Problem::invalid("set either `event` with its `data`, or `message`")),
        }
    }

    /// Builds the message to publish, as a change of a shared state if `version` is set, and checks its size.
    ///
    /// Without `version`, a JSON string is published without its quotes, and any other value as JSON.
    fn message(&self) -> Result<Message, Problem> {
        let content = self.content()?;
        let json = content.get();
        let message = match self.version {
            Some(_) if self.user.is_some() => {
                return Err(Problem::invalid(
                    "`version` needs `topic`: it cannot be used with `user`",
                ));
            }
            Some(version) if !(1..=MAX_VERSION).contains(&version) => {
                return Err(Problem::invalid(format!("`version` must be from 1 to {MAX_VERSION}")));
            }
            Some(version) => Message::change(version, &content).map_err(Problem::invalid)?,
            None if json.starts_with('"') => {
                Message::text(serde_json::from_str::<String>(json).map_err(Problem::invalid)?)
            }
            None => Message::text(json),
        };
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(PublishError::TooLarge { bytes: message.len() }.into());
        }
        Ok(message)
    }
}

/// Reads a field that is present. Serde would take `null` for a missing one.
fn even_null<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(field).map(Some)
}

/// The answer to a call whose messages are all stored.
#[derive(Serialize, ToSchema)]
struct BackendReceipt {
    /// The id of each message, in order. A key that this node knows gives the id of the first message.
    ids: Vec<String>,
    /// How safely the messages are stored: `local`, `replicated` or `disk`.
    level: String,
}

/// A valid message that the caller may publish.
struct ValidMessage {
    topic: Topic,
    message: Message,
    key: Option<String>,
}

impl ValidMessage {
    /// Parses one message of a call, and checks its key and the publisher's right to its topic.
    fn parse(json: &RawValue, node: &Node, publisher: &Publisher) -> Result<Self, Problem> {
        // serde would also read the fields from an array.
        if !json.get().starts_with('{') {
            return Err(Problem::invalid(
                "expected an object with `topic` or `user`, and `event` or `message`",
            ));
        }
        let fields: BackendMessage = serde_json::from_str(json.get()).map_err(Problem::invalid)?;
        let topic = fields.topic(node)?;
        if !publisher.may_publish_to(topic.name()) {
            let why = format!("no pattern of this token allows {}", topic.name());
            return Err(Problem::new(StatusCode::FORBIDDEN, why));
        }
        if let Some(key) = &fields.key {
            key.parse::<PushKey>().map_err(PublishError::InvalidKey)?;
        }
        Ok(Self { topic, message: fields.message()?, key: fields.key })
    }

    /// Publishes the message, with the caller's trace context if there is one. With a key, a repeated call publishes it
    /// only once.
    async fn publish(self, trace: Option<TraceContext>) -> Result<Receipt, PublishError> {
        let message = match trace {
            Some(trace) => self.message.traced(trace),
            None => self.message,
        };
        match &self.key {
            Some(key) => self.topic.publish_once(key, message).await,
            None => self.topic.publish(message).await,
        }
    }
}

/// Returns the backend's span. W3C Trace Context says to ignore an invalid header.
fn trace_of(request: &Request) -> Option<TraceContext> {
    request.headers().get("traceparent")?.to_str().ok()?.parse().ok()
}

/// Reads a call's body, within the limits on size and time.
async fn read_body(request: Request) -> Result<Bytes, Problem> {
    // Each call gets a pool of its own: the limit on a token's concurrent calls bounds their total memory.
    let memory = UploadPool::new(MAX_BODY_BYTES);
    match receive(request.into_body(), MAX_BODY_BYTES, BODY_TIMEOUT, &memory).await {
        Ok(posted) => Ok(posted.body),
        Err(error @ ReceiveError::TooBig(_)) => {
            Err(Problem::new(error.status(), "the body has more than 2 MiB: split the batch"))
        }
        Err(error) => Err(Problem::new(error.status(), error.to_string())),
    }
}

/// Removes the byte order mark that .NET writes.
pub(super) fn without_byte_order_mark(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

/// Returns the messages of a body, at least one, if all are valid and allowed.
fn parse_batch(
    body: &[u8],
    node: &Node,
    publisher: &Publisher,
) -> Result<Vec<ValidMessage>, Problem> {
    let body = without_byte_order_mark(body);
    let items = if body.trim_ascii_start().starts_with(b"[") {
        serde_json::from_slice::<Vec<&RawValue>>(body)
    } else {
        serde_json::from_slice(body).map(|item| vec![item])
    };
    let items =
        items.map_err(|error| Problem::invalid(format!("the body is not JSON: {error}")))?;
    if !(1..=MAX_BATCH).contains(&items.len()) {
        return Err(Problem::invalid(format!("a batch must have 1 to {MAX_BATCH} messages")));
    }
    let mut batch = Vec::with_capacity(items.len());
    for (index, item) in items.into_iter().enumerate() {
        batch
            .push(ValidMessage::parse(item, node, publisher).map_err(|problem| problem.at(index))?);
    }
    Ok(batch)
}

/// Waits until this node's operations so far are safe, and returns the level that they have reached. Returns `None` if
/// the backend must try again.
pub(super) async fn wait_until_stored(hub: &Hub) -> Option<Level> {
    let demand = hub.read(|core| core.demand(Reach::Copies));
    hub.until_met(demand).await.ok()?;
    let ((level, _), durability) =
        hub.read(|core| (core.level_before(demand.until), core.limits().durability));
    // A node that is about to end takes the only copy with it.
    let is_doomed = level == Level::Local && durability.peers() > 0 && !hub.may(Act::Stay);
    (!is_doomed).then_some(level)
}

fn unavailable(why: &str) -> Problem {
    let detail = format!("{why}; repeat the call with the same keys, at any node");
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}
