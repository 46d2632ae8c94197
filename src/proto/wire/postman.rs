//! The frames of Postman, as JSON: the protocol between a node and a client that acknowledges messages.
//!
//! `docs/internals/client-protocol.md` describes each frame.

mod binary;
mod object;

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use thiserror::Error;

use self::object::Object;
use crate::{
    id::{MessageId, NodeId, PushKey, SessionId, SortKey, TopicName},
    message::{Message, Refusal, refusal::Details},
    proto::{Level, PartialConfirmation, StoredPush},
};

/// How many earlier sessions of a push count.
const MAX_EARLIER: usize = 8;

/// The header or query parameter with which a client asks for Postman.
pub(crate) const HEADER: &str = "X-Exosphere-Postman";

/// The header or query parameter with which a client names the cluster that it expects.
pub(crate) const CLUSTER_ID: &str = "X-Exosphere-Cluster-Id";

/// The header or query parameter of a poll that lists the topics in which its client is behind, as JSON in ASCII.
pub(crate) const PAUSED: &str = "X-Exosphere-Paused";

/// How long that list may be. A longer one is ignored.
pub(crate) const MAX_PAUSED_BYTES: usize = 2_048;

/// The version of the protocol that this crate speaks.
pub(crate) const VERSION: u8 = 1;

/// The topics of a session's channels, each with whether the application has joined the session to it, too.
pub(crate) type Subscribed = BTreeMap<TopicName, bool>;

/// A frame from a client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum FromClient {
    /// A message for the handler. `was` has the earlier sessions in which it was sent.
    Push { key: PushKey, message: Message, was: Vec<SessionId> },
    /// A message for the handler that is not stored.
    Fleeting { key: PushKey, message: Message },
    /// The client's application has consumed everything before the mark with this number.
    Confirm(u64),
    /// The application is behind in some topics.
    ConfirmPartly(PartialConfirmation),
    /// The application has consumed everything up to this message. This comes from a client that cannot wait for the
    /// next mark.
    Had(MessageId),
}

/// A frame from a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum FromNode {
    /// Names the session and the node. Always the first frame.
    Hello {
        session: SessionId,
        node: NodeId,
        resumed: bool,
        series: Option<String>,
        /// In how many milliseconds the client's credential expires, if it does.
        expires: Option<u64>,
        /// The node's calendar in Unix milliseconds, for the deadlines of calls.
        time: Option<u64>,
        /// True if the node answers questions, and accepts answers.
        answers: bool,
        /// True if the node opens [envelopes](super::channels).
        channels: bool,
        /// The key of the client's user, if the application authenticates.
        user: Option<String>,
        /// True if the node sends [`Closed`](Self::Closed) on this WebSocket.
        closes: bool,
        /// True if the session is bound to a browser's cookie.
        bound: bool,
        /// A text that changes with each recheck of the session's user.
        recheck: Option<String>,
        /// The code and the reason with which a sign-out has ended the session that the client has asked for.
        ended: Option<(u16, String)>,
        /// The session's channels, if it is resumed.
        subscribed: Option<Subscribed>,
        /// The nodes, if the client has asked for them.
        cluster: Option<ClusterView>,
    },
    /// The nodes have changed.
    Cluster(ClusterView),
    /// A message.
    Message {
        id: MessageId,
        topic: TopicName,
        cause: Option<NamedCause>,
        message: Message,
        /// The id of this question, if the application waits for an answer.
        ask: Option<String>,
        order: Option<SortKey>,
        /// True if a message with a higher `order` replaces this one.
        is_value: bool,
    },
    /// What the handler has answered to a question, if anything, or why it has refused it. `at` is the id of the message
    /// that carries the answer.
    Answer { to: PushKey, at: Option<MessageId>, said: Result<Option<Message>, Refusal> },
    /// A message that needs no confirmation.
    Fleeting { topic: TopicName, message: Message, sender: Option<Shown> },
    /// The client confirms this mark once the application has everything before it.
    Mark { number: u64, position: Option<String> },
    /// The messages between these positions were dropped and will not be sent.
    Gap { topic: TopicName, from: String, to: String },
    /// Who is in a topic now, or why the client may not see that.
    Presence { topic: TopicName, present: Result<Present, String> },
    /// The push is stored: the client need not send it again. `had` is true if an earlier session has accepted it.
    Acknowledged { key: PushKey, level: Level, nodes: usize, had: bool },
    /// The push is refused for good.
    Refused { key: PushKey, why: Refusal },
    /// The last frame, on transports that have no close frame.
    Closed { code: u16, reason: String },
}

/// The nodes of a cluster, as a client may know them.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct ClusterView {
    /// How many nodes are alive.
    pub(crate) size: usize,
    /// Where this client can reach some of them.
    pub(crate) urls: Vec<String>,
    /// Names the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
}

/// The body with which a ready node answers a probe.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct ProbeAnswer {
    /// The id of its cluster.
    pub(crate) cluster: String,
    /// True if requests to connect have been waiting in the node for a while.
    pub(crate) busy: bool,
}

/// The push or the key that has led to a message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct NamedCause {
    pub(crate) name: String,
    /// For a key, which may be used again: when the message was published, in milliseconds since 1970.
    pub(crate) keyed_at: Option<u64>,
}

/// Who is in a topic.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Present {
    pub(crate) count: usize,
    /// `None` if there are too many people to list.
    pub(crate) people: Option<Vec<Shown>>,
}

/// A person, as other clients see it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Shown {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) principal: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) guest: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) attributes: BTreeMap<String, serde_json::Value>,
}

/// Why a text is not a valid frame. The text had no effect, and sending it again does not help.
#[derive(Debug, Error)]
pub(crate) enum InvalidFrame {
    /// The text is not JSON, or a field has the wrong type.
    #[error("invalid postman frame: not a JSON object, or a field has the wrong type")]
    Json(#[from] serde_json::Error),
    /// The field `binary` is not valid base64.
    #[error("invalid postman frame: `binary` is not base64")]
    Base64(#[from] base64::DecodeError),
    /// Fields are missing, or do not go together.
    #[error("invalid postman frame: expected `id` with `message` or `binary`, or else `confirm`")]
    Incomplete,
    /// A confirmation leaves too many topics out.
    #[error("invalid postman frame: more than {} topics", PartialConfirmation::MAX_TOPICS)]
    TooManyTopics,
}

impl FromClient {
    /// Reads a client's JSON frame. A push has an `id`, and either `message` or `binary` (Base64). Its `was` lists
    /// earlier sessions in which it was sent. A confirmation has the number of a mark in `confirm`, or else 0 there and
    /// the id of the last consumed message in `had`.
    pub(crate) fn decode(text: &str) -> Result<Self, InvalidFrame> {
        if let Some((key, message)) = binary::read_call(text) {
            return Ok(Self::Push { key, message, was: Vec::new() });
        }
        Self::decode_any(text)
    }

    fn decode_any(text: &str) -> Result<Self, InvalidFrame> {
        /// Within an `Option`, a `Cow` would always be a copy.
        #[derive(Deserialize)]
        struct Text<'a>(#[serde(borrow)] Cow<'a, str>);
        #[derive(Deserialize)]
        struct Fields<'a> {
            id: Option<PushKey>,
            #[serde(borrow)]
            message: Option<&'a RawValue>,
            #[serde(borrow)]
            binary: Option<Text<'a>>,
            confirm: Option<u64>,
            had: Option<String>,
            #[serde(default)]
            mark: u64,
            except: Option<Vec<TopicName>>,
            #[serde(default)]
            reading: BTreeMap<TopicName, u64>,
            was: Option<String>,
            #[serde(default)]
            fleeting: bool,
        }
        let Fields { id, message, binary, confirm, had, mark, except, reading, was, fleeting } =
            serde_json::from_str(text)?;
        let (key, message) = match (id, message, binary, confirm) {
            (Some(key), Some(message), None, None) => (key, Message::text(text_of(message))),
            (Some(key), None, Some(Text(text)), None) => (key, binary::decode(text.as_bytes())?),
            (None, None, None, Some(0)) if had.is_some() => return Ok(Self::Had(parse(had)?)),
            (None, None, None, Some(0)) if except.is_some() => {
                let partial = PartialConfirmation { mark, except: required(except)?, reading };
                if !partial.is_within_limits() {
                    return Err(InvalidFrame::TooManyTopics);
                }
                return Ok(Self::ConfirmPartly(partial));
            }
            (None, None, None, Some(number)) => return Ok(Self::Confirm(number)),
            _ => return Err(InvalidFrame::Incomplete),
        };
        if fleeting {
            return Ok(Self::Fleeting { key, message });
        }
        let named = was.as_deref().unwrap_or_default().split_ascii_whitespace().take(MAX_EARLIER);
        Ok(Self::Push { key, message, was: named.filter_map(|id| id.parse().ok()).collect() })
    }

    /// Returns the frame as JSON text. `was` lists the earlier sessions in which a push was sent. `Had` confirms
    /// everything up to a message id, and `Confirm` everything before the node's mark with that number.
    pub(crate) fn encode(&self) -> String {
        let mut out = Object::new();
        match self {
            Self::Push { key, message, was } => {
                let ids: Vec<_> = was.iter().map(ToString::to_string).collect();
                let was = (!ids.is_empty()).then(|| ids.join(" "));
                out.key("id", key).body(message).optional("was", &was)
            }
            Self::Fleeting { key, message } => {
                out.key("id", key).body(message).field("fleeting", true)
            }
            Self::Had(id) => out.field("confirm", 0).plain("had", id.digits()),
            Self::Confirm(number) => out.field("confirm", number),
            Self::ConfirmPartly(PartialConfirmation { mark, except, reading }) => out
                .field("confirm", 0)
                .field("mark", mark)
                .field("except", except)
                .optional("reading", &(!reading.is_empty()).then_some(reading)),
        };
        out.end(to_text)
    }
}

/// A node's frame, as it is read: the fields of all kinds together.
#[derive(Deserialize)]
struct NodeFields {
    hello: Option<u8>,
    session: Option<String>,
    node: Option<String>,
    resumed: Option<bool>,
    series: Option<String>,
    expires: Option<u64>,
    time: Option<u64>,
    #[serde(default)]
    answers: bool,
    #[serde(default)]
    channels: bool,
    user: Option<String>,
    #[serde(default)]
    closes: bool,
    #[serde(default)]
    bound: bool,
    recheck: Option<String>,
    ended: Option<(u16, String)>,
    subscribed: Option<Subscribed>,
    cluster: Option<ClusterView>,
    sender: Option<Shown>,
    answer: Option<PushKey>,
    at: Option<String>,
    ask: Option<String>,
    id: Option<String>,
    topic: Option<TopicName>,
    cause: Option<String>,
    keyed: Option<u64>,
    order: Option<String>,
    #[serde(default)]
    value: bool,
    #[serde(default)]
    temporary: bool,
    code: Option<String>,
    data: Option<serde_json::Value>,
    message: Option<String>,
    binary: Option<String>,
    fleeting: Option<TopicName>,
    mark: Option<u64>,
    position: Option<String>,
    presence: Option<TopicName>,
    count: Option<usize>,
    people: Option<Vec<Shown>>,
    gap: Option<TopicName>,
    from: Option<String>,
    to: Option<String>,
    ack: Option<PushKey>,
    level: Option<Level>,
    nodes: Option<usize>,
    #[serde(default)]
    had: bool,
    refused: Option<PushKey>,
    error: Option<String>,
    close: Option<u16>,
    reason: Option<String>,
}

impl FromNode {
    /// Returns the acknowledgement of a push that this session has stored.
    pub(crate) fn stored(push: StoredPush) -> Self {
        let StoredPush { key, level, nodes, .. } = push;
        Self::Acknowledged { key, level, nodes, had: false }
    }

    /// Returns the acknowledgement of a push that an earlier session has accepted. The node vouches only for its own
    /// copy.
    pub(crate) const fn had(key: PushKey) -> Self {
        Self::Acknowledged { key, level: Level::Local, nodes: 1, had: true }
    }

    /// Returns the frame as JSON text.
    pub(crate) fn encode(&self) -> String {
        self.with_json(to_text)
    }

    /// Encodes the frame as JSON in a reused buffer, and passes that to `read`.
    pub(crate) fn with_json<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        let mut out = Object::new();
        match self {
            Self::Hello {
                session,
                node,
                resumed,
                series,
                expires,
                time,
                answers,
                channels,
                user,
                closes,
                bound,
                recheck,
                ended,
                subscribed,
                cluster,
            } => out
                .field("hello", VERSION)
                .field("session", session.to_string())
                .field("node", node.to_string())
                .field("resumed", resumed)
                .optional("series", series)
                .optional("expires", expires)
                .optional("time", time)
                .field("answers", answers)
                .field("channels", channels)
                .optional("user", user)
                .optional("closes", &closes.then_some(true))
                .optional("bound", &bound.then_some(true))
                .optional("recheck", recheck)
                .optional("ended", ended)
                .optional("subscribed", subscribed)
                .optional("cluster", cluster),
            Self::Cluster(view) => out.field("cluster", view),
            Self::Message { id, topic, cause, message, ask, order, is_value } => {
                out.plain("id", id.digits()).text("topic", topic.as_str()).cause(cause.as_ref());
                out.body(message).optional("ask", ask).order(*order, *is_value)
            }
            Self::Answer { to, at, said } => out.key("answer", to).outcome(said, *at),
            Self::Fleeting { topic, message, sender } => {
                out.field("fleeting", topic).body(message).optional("sender", sender)
            }
            Self::Mark { number, position } => {
                out.field("mark", number).optional("position", position)
            }
            Self::Gap { topic, from, to } => {
                out.field("gap", topic).field("from", from).field("to", to)
            }
            Self::Presence { topic, present: Ok(Present { count, people }) } => {
                out.field("presence", topic).field("count", count).optional("people", people)
            }
            Self::Presence { topic, present: Err(error) } => {
                out.field("presence", topic).field("error", error)
            }
            Self::Acknowledged { key, level, nodes, had } => out
                .key("ack", key)
                .field("level", level)
                .field("nodes", nodes)
                .optional("had", &had.then_some(true)),
            Self::Refused { key, why } => out.field("refused", key).refusal(why),
            Self::Closed { code, reason } => out.field("close", code).field("reason", reason),
        };
        out.end(read)
    }

    /// Reads a node's frame. Returns `None` for a kind that this version does not know.
    pub(crate) fn decode(text: &str) -> Result<Option<Self>, InvalidFrame> {
        let fields: NodeFields = serde_json::from_str(text)?;
        let frame = if fields.hello.is_some() {
            Self::Hello {
                session: parse(fields.session)?,
                node: parse(fields.node)?,
                resumed: fields.resumed.unwrap_or_default(),
                series: fields.series,
                expires: fields.expires,
                time: fields.time,
                answers: fields.answers,
                channels: fields.channels,
                user: fields.user,
                closes: fields.closes,
                bound: fields.bound,
                recheck: fields.recheck,
                ended: fields.ended,
                subscribed: fields.subscribed,
                cluster: fields.cluster,
            }
        } else if let Some(view) = fields.cluster {
            Self::Cluster(view)
        } else if fields.id.is_some() {
            let message = required(message_of(fields.message, fields.binary)?)?;
            let topic = required(fields.topic)?;
            let ask = fields.ask;
            let cause = fields.cause.map(|name| NamedCause { name, keyed_at: fields.keyed });
            let order = parse(fields.order).ok();
            let is_value = fields.value;
            Self::Message { id: parse(fields.id)?, topic, cause, message, ask, order, is_value }
        } else if let Some(to) = fields.answer {
            let said = message_of(fields.message, fields.binary)?;
            let details = Details { code: fields.code, data: fields.data };
            let error =
                fields.error.map(|reason| Refusal::of_parts(reason, fields.temporary, details));
            Self::Answer { to, at: parse(fields.at).ok(), said: error.map_or(Ok(said), Err) }
        } else if let Some(topic) = fields.fleeting {
            let message = required(message_of(fields.message, fields.binary)?)?;
            Self::Fleeting { topic, message, sender: fields.sender }
        } else if let Some(number) = fields.mark {
            Self::Mark { number, position: fields.position }
        } else if let Some(topic) = fields.gap {
            Self::Gap { topic, from: required(fields.from)?, to: required(fields.to)? }
        } else if let Some(topic) = fields.presence {
            let present = match fields.error {
                Some(error) => Err(error),
                None => Ok(Present { count: required(fields.count)?, people: fields.people }),
            };
            Self::Presence { topic, present }
        } else if let Some(key) = fields.ack {
            Self::Acknowledged {
                key,
                level: required(fields.level)?,
                nodes: required(fields.nodes)?,
                had: fields.had,
            }
        } else if let Some(key) = fields.refused {
            let details = Details { code: fields.code, data: fields.data };
            let reason = fields.error.unwrap_or_default();
            Self::Refused { key, why: Refusal::of_parts(reason, fields.temporary, details) }
        } else if let Some(code) = fields.close {
            Self::Closed { code, reason: fields.reason.unwrap_or_default() }
        } else {
            return Ok(None);
        };
        Ok(Some(frame))
    }
}

/// Returns the message of a frame, from its field `message` (`text`) or `binary` (Base64), or `None` if it has neither.
/// A frame with both is invalid.
fn message_of(
    text: Option<String>,
    binary: Option<String>,
) -> Result<Option<Message>, InvalidFrame> {
    match (text, binary) {
        (Some(text), None) => Ok(Some(Message::text(text))),
        (None, Some(text)) => Ok(Some(binary::decode(text.as_bytes())?)),
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(InvalidFrame::Incomplete),
    }
}

fn to_text(json: &[u8]) -> String {
    String::from_utf8_lossy(json).into_owned()
}

fn required<T>(field: Option<T>) -> Result<T, InvalidFrame> {
    field.ok_or(InvalidFrame::Incomplete)
}

fn parse<T: std::str::FromStr>(field: Option<String>) -> Result<T, InvalidFrame> {
    required(field)?.parse().map_err(|_| InvalidFrame::Incomplete)
}

/// Returns the text of a JSON string, or the JSON text of any other value.
fn text_of(value: &RawValue) -> String {
    let json = crate::message::surrogates::replace_lone_surrogates(value.get());
    serde_json::from_str(&json).unwrap_or_else(|_| json.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_frames_survive_encoding_and_decoding() {
        let key: PushKey = "00000000000000ab.7".parse().unwrap();
        let text = Message::text("a|X \u{1f600}\n\"");
        for said in [
            FromClient::Push {
                key: key.clone(),
                message: text,
                was: [7, 8].map(SessionId::from_bits).into(),
            },
            FromClient::Push { key, message: Message::binary(vec![0, 255]), was: Vec::new() },
            FromClient::Push {
                key: "any".parse().unwrap(),
                message: Message::text(""),
                was: Vec::new(),
            },
            FromClient::Fleeting { key: "any".parse().unwrap(), message: Message::text("x") },
            FromClient::Confirm(7),
            FromClient::Had("0000000000000009-17".parse().unwrap()),
        ] {
            assert_eq!(FromClient::decode(&said.encode()).unwrap(), said);
        }
    }

    #[test]
    fn a_push_may_be_any_json() {
        let read = |text: &str| match FromClient::decode(text) {
            Ok(FromClient::Push { message, .. }) => message.as_text().unwrap().to_owned(),
            other => panic!("{other:?}"),
        };
        assert_eq!(read(r#"{"id":"a","message":"\u0041b"}"#), "Ab");
        assert_eq!(read(r#"{"message":{"a": [1, "x"]},"id":"a"}"#), r#"{"a": [1, "x"]}"#);
        assert_eq!(read(r#"{"id":"a","message":17,"more":null}"#), "17");
        for wrong in [
            "",
            "x",
            "{}",
            r#"{"id":"a"}"#,
            r#"{"id":"","message":""}"#,
            r#"{"id":"a","message":"x","binary":"eA=="}"#,
            r#"{"id":"a","binary":"?"}"#,
            r#"{"confirm":-1}"#,
            r#"{"id":"a","message":"x","confirm":1}"#,
        ] {
            assert!(FromClient::decode(wrong).is_err(), "{wrong}");
        }
        let told = FromClient::decode(r#"{"id":"a"}"#).unwrap_err().to_string();
        assert!(told.contains("`message`"), "the error names the missing field: {told}");
    }

    fn people() -> Option<Vec<Shown>> {
        let guest = Shown { principal: None, guest: Some("x".into()), attributes: BTreeMap::new() };
        let attributes = BTreeMap::from([("status".into(), serde_json::json!({ "away": true }))]);
        Some(vec![guest, Shown { principal: Some("ana".into()), guest: None, attributes }])
    }

    fn hello(resumed: bool) -> FromNode {
        FromNode::Hello {
            session: SessionId::from_bits(7),
            node: NodeId::from_bits(9),
            resumed,
            series: (!resumed).then(|| "ab".into()),
            expires: resumed.then_some(7),
            time: None,
            answers: !resumed,
            channels: !resumed,
            user: None,
            closes: false,
            bound: true,
            recheck: None,
            ended: None,
            subscribed: resumed.then(|| [(TopicName::parse("/a").unwrap(), true)].into()),
            cluster: None,
        }
    }

    impl FromNode {
        /// Returns a message without any optional field.
        pub(crate) fn plain_message(id: MessageId, topic: TopicName, message: Message) -> Self {
            Self::Message {
                id,
                topic,
                cause: None,
                message,
                ask: None,
                order: None,
                is_value: false,
            }
        }
    }

    #[test]
    fn node_frames_survive_encoding_and_decoding() {
        let key: PushKey = "00000000000000ab.7".parse().unwrap();
        let session = SessionId::from_bits(7);
        let topic = || TopicName::parse("/chat/lobby").unwrap();
        let id: MessageId = "0000000000000009-17".parse().unwrap();
        for said in [
            hello(true),
            hello(false),
            FromNode::plain_message(id, topic(), "{}".into()),
            FromNode::Message {
                id,
                topic: TopicName::private(session),
                cause: Some(NamedCause { name: "c".into(), keyed_at: Some(7) }),
                message: Message::binary(vec![1]),
                ask: Some("7".into()),
                order: Some(SortKey::new(8, id.origin)),
                is_value: true,
            },
            FromNode::Answer {
                to: key.clone(),
                at: "0000000000000009-17".parse().ok(),
                said: Ok(None),
            },
            FromNode::Answer { to: key.clone(), at: None, said: Ok(Some("yes".into())) },
            FromNode::Answer {
                to: key.clone(),
                at: None,
                said: Ok(Some(Message::binary(vec![1]))),
            },
            FromNode::Answer {
                to: key.clone(),
                at: None,
                said: Err(Refusal::temporary("no").with_code("busy").with_data([1])),
            },
            FromNode::Fleeting { topic: topic(), message: "typing".into(), sender: None },
            FromNode::Mark { number: 1, position: None },
            FromNode::Mark { number: 1, position: Some("AQ".into()) },
            FromNode::Gap { topic: topic(), from: "AQ".into(), to: "AR".into() },
            FromNode::Presence { topic: topic(), present: Ok(Present { count: 9, people: None }) },
            FromNode::Presence {
                topic: topic(),
                present: Ok(Present { count: 2, people: people() }),
            },
            FromNode::Presence { topic: topic(), present: Err("no".into()) },
            FromNode::Acknowledged {
                key: key.clone(),
                level: Level::Replicated,
                nodes: 2,
                had: false,
            },
            FromNode::had(key.clone()),
            FromNode::Refused { key, why: Refusal::new("no").with_code("low") },
            FromNode::Cluster(ClusterView {
                size: 2,
                urls: vec!["https://a.example".into()],
                id: Some("a.b".into()),
            }),
            FromNode::Closed { code: 1001, reason: "bye".into() },
        ] {
            assert_eq!(FromNode::decode(&said.encode()).unwrap(), Some(said));
        }
        assert_eq!(FromNode::decode(r#"{"later":1}"#).unwrap(), None);
        assert!(FromNode::decode(r#"{"id":"x"}"#).is_err());
    }

    #[test]
    fn a_frame_begins_with_its_kind_and_has_no_null() {
        let id = "0000000000000009-17".parse().unwrap();
        let topic = TopicName::parse("/a").unwrap();
        let frame = FromNode::plain_message(id, topic, "x".into());
        assert_eq!(frame.encode(), r#"{"id":"0000000000000009-17","topic":"/a","message":"x"}"#);
        let frame = FromClient::Fleeting { key: "k".parse().unwrap(), message: vec![1].into() };
        assert_eq!(frame.encode(), r#"{"id":"k","binary":"AQ==","fleeting":true}"#);
    }
}
