//! The Postman messages about channels: further topics that a session reads and writes on its one connection.
//!
//! All of it travels in ordinary pushes and answers, so it is stored, ordered and repeated as they are. A push is an
//! [`Envelope`] if it is bytes that begin with [`MAGIC`]. Only nodes whose hello has `"channels": true` open one.
//! `docs/internals/client-protocol.md` describes each field.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use crate::proto::pushing::queues::MAGIC;
use crate::{
    id::{PushKey, TopicName},
    message::{Message, Refusal, refusal::Details},
    proto::pushing::queues,
};

/// The name by which a client refers to the topic of its own user.
pub(crate) const OWN_USER: &str = "@me";

/// How the names of the topics of users begin.
pub(crate) const USERS: &str = "@user/";

/// The attribute of a session that has channels, and its values without and with presence.
pub(crate) const ATTRIBUTE: &str = "exosphere.channels";
pub(crate) const PLAIN: &str = "true";
pub(crate) const WITH_PRESENCE: &str = "\"presence\"";

/// The header that names the channel of which a client wants a page of history, percent-encoded.
pub(crate) const HEADER: &str = "x-exosphere-channel";

/// The header that asks for the state of a channel: the version that the client has, or `none`.
pub(crate) const STATE_HEADER: &str = "x-exosphere-state";

/// The header that makes the body of a POST a query to that channel.
pub(crate) const QUERY_HEADER: &str = "x-exosphere-query";

/// Begins the body of a query that has failed after its status was sent. A refusal may follow, as JSON.
pub(crate) const LATE_FAILURE: char = '!';

/// The header that lists the last message of each origin which a client has received in that channel.
pub(crate) const SEEN_HEADER: &str = "x-exosphere-seen";

/// A push that concerns channels.
#[derive(Debug, PartialEq)]
pub(crate) enum Envelope {
    /// A question to the node, which answers with a list of [`Outcome`]s.
    Request(Request),
    /// A message for the route of a topic.
    Push { topic: String, message: Message },
}

/// The changes that a client wants to make to its channels.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Request {
    pub(crate) unsubscribe: Vec<String>,
    pub(crate) subscribe: Vec<Wanted>,
    /// The keys of calls that must not begin any more.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) withdraw: Vec<String>,
    /// A topic in which the client has got two runs' different data for one event, and so a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) differs: Option<String>,
    /// A node whose question the client has open. The request is refused as `not_found` if that node is lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) asker: Option<String>,
}

/// A channel that a client wants.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Wanted {
    pub(crate) topic: String,
    /// How many older messages the client wants.
    pub(crate) history: usize,
    /// Where these messages end. With it, the client asks only for a further page.
    pub(crate) before: Option<String>,
    /// The position of an earlier [`Outcome`] or gap, from which the client continues.
    pub(crate) position: Option<String>,
    /// The id of the last message of each origin that the client has received.
    pub(crate) seen: Vec<String>,
    pub(crate) presence: bool,
}

/// What became of a channel.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Outcome {
    pub(crate) topic: String,
    /// Why the session is not in the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// The code and the data of that refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<serde_json::Value>,
    /// True if asking again may help. Without an error, the client may do so at once. With a position, the session
    /// has joined, and only presence is missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) again: bool,
    /// True if `authenticate` has refused the request of the client's connection. A new connection may help.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) renew: bool,
    /// Where the session begins to read, if it is in the topic now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<String>,
    /// True if the topic has a history, and the client's position was of use. Only then does a client continue
    /// where an earlier session has ended, or get a gap from the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) kept: bool,
    /// True if the channel has an order of its own, and its calls may have deadlines.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) apart: bool,
    /// Why the client may not push.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) readonly: Option<String>,
    /// Why a push or presence was refused, although the channel stays open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refused: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<OlderPage>,
    /// The topic that `@me` stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// True if the application has joined the session to the topic, too. Its messages then outlast the channel.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) joined: bool,
    /// A push to `topic`, which may be the path of the connection, that was not handled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed: Option<FailedPush>,
    /// Only in a stored answer. The node that delivers the answer replaces the outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) page: Option<Box<PlannedPage>>,
}

impl Outcome {
    /// Returns the outcome for a client that is refused.
    pub(crate) fn of_refusal(refusal: &Refusal) -> Self {
        let Details { code, data } = refusal.details().clone();
        Self { error: Some(refusal.reason().to_owned()), code, data, ..Self::default() }
    }
}

/// An outcome that still lacks its page.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct PlannedPage {
    pub(crate) topic: TopicName,
    pub(crate) at_most: usize,
    pub(crate) before: Option<String>,
    pub(crate) outcome: Outcome,
}

/// A stored push that a guard or a handler has refused, or for which the handler has failed.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct FailedPush {
    id: String,
    pub(crate) reason: String,
    /// True if pushing it again may help.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) temporary: bool,
    #[serde(flatten)]
    pub(crate) details: Details,
    /// What was pushed, as a text or in base64, unless it is large.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    binary: Option<String>,
}

impl FailedPush {
    /// The largest message that goes back to its client.
    const MAX_BYTES: usize = 64 << 10;

    /// Creates the notice that tells a client why its push failed. The pushed message is included as text or as Base64,
    /// unless it is longer than `MAX_BYTES`.
    pub(crate) fn new(key: &PushKey, pushed: &Message, refusal: &Refusal) -> Self {
        let pushed = Some(pushed).filter(|pushed| pushed.len() <= Self::MAX_BYTES);
        let message = pushed.and_then(Message::as_text).map(str::to_owned);
        let bytes = pushed.filter(|pushed| !pushed.is_text());
        let binary = bytes.map(|pushed| STANDARD.encode(pushed.as_bytes()));
        Self {
            id: key.to_string(),
            reason: refusal.reason().to_owned(),
            temporary: refusal.is_temporary(),
            details: refusal.details().clone(),
            message,
            binary,
        }
    }

    pub(crate) fn pushed(&self) -> Option<Message> {
        let binary = || STANDARD.decode(self.binary.as_ref()?).ok().map(Message::binary);
        self.message.clone().map(Message::text).or_else(binary)
    }
}

/// The older messages of a channel.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct OlderPage {
    /// The frames of the messages, the oldest first.
    pub(crate) messages: Vec<Box<RawValue>>,
    pub(crate) start: String,
    pub(crate) older: String,
    /// For each origin, the first id that is behind the page. A message before that id is not new to the client.
    pub(crate) next: Vec<String>,
    /// True if messages are missing within the page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) gap: bool,
}

impl Envelope {
    /// Returns whether a message is an envelope, valid or not.
    pub(crate) fn is_one(message: &Message) -> bool {
        message.as_bytes().starts_with(MAGIC)
    }

    /// Reads an envelope. Returns `None` if the message is not a valid envelope.
    pub(crate) fn decode(message: &Message) -> Option<Self> {
        if let [b'r', request @ ..] = message.as_bytes().strip_prefix(MAGIC)? {
            return serde_json::from_slice(request).ok().map(Self::Request);
        }
        let (topic, message) = Self::push_of(message)?;
        Some(Self::Push { topic: topic.to_owned(), message })
    }

    /// Returns the topic and the message of an envelope with a push. The topic's name may be invalid.
    pub(crate) fn push_of(message: &Message) -> Option<(&str, Message)> {
        let (bytes, topic) = (message.as_bytes(), Self::topic_of(message)?);
        let body = bytes.slice(MAGIC.len() + 1 + topic.len() + 1..);
        let is_text = bytes[MAGIC.len()] == b't';
        Some((topic, if is_text { Message::from_utf8(body).ok()? } else { Message::binary(body) }))
    }

    /// Does the same as [`push_of`](Self::push_of), without reading the message.
    pub(crate) fn topic_of(message: &Message) -> Option<&str> {
        queues::topic_of(message)
    }

    /// Encodes the envelope as a binary message: `MAGIC`, a letter, and the content. `r` precedes a request as JSON.
    /// `t` (text) or `b` (binary) precedes a push: its topic, a line feed, and its message.
    pub(crate) fn encode(&self) -> Message {
        Message::binary(match self {
            Self::Request(request) => {
                let json = serde_json::to_vec(request).expect("a request can be written as JSON");
                [MAGIC, b"r", &json].concat()
            }
            Self::Push { topic, message } => {
                let kind = if message.is_text() { b"t" } else { b"b" };
                [MAGIC, kind, topic.as_bytes(), b"\n", message.as_bytes()].concat()
            }
        })
    }
}

/// Returns the key of an answer that nobody has asked for, with which a node sends notices about channels.
pub(crate) fn news_key(number: u64) -> PushKey {
    PushKey::question(0, number.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::dice::Dice;

    #[test]
    fn an_envelope_is_read_as_it_was_written() {
        let wanted = Wanted { topic: "/a".into(), history: 5, ..Wanted::default() };
        let push = |message| Envelope::Push { topic: "/caf\u{e9}".into(), message };
        for envelope in [
            Envelope::Request(Request {
                subscribe: vec![wanted],
                unsubscribe: vec!["/b".into()],
                differs: Some("/c".into()),
                asker: None,
                withdraw: Vec::new(),
            }),
            push(Message::text("two\nlines")),
            push(Message::text("")),
            push(Message::binary(MAGIC)),
        ] {
            assert_eq!(Envelope::decode(&envelope.encode()), Some(envelope));
        }
        assert!(news_key(0).is_news() && !PushKey::question(1, 1).is_news());
    }

    #[test]
    fn any_bytes_are_refused_or_written_back_unchanged() {
        let mut dice = Dice::new(1);
        for _ in 0..10_000 {
            let rest = (0..dice.below(7)).map(|_| dice.pick(b"tbr\n/{}\xff").unwrap());
            let message = Message::binary(MAGIC.iter().copied().chain(rest).collect::<Vec<_>>());
            assert!(Envelope::is_one(&message));
            if let Some(push @ Envelope::Push { .. }) = Envelope::decode(&message) {
                assert_eq!(push.encode(), message);
                let Envelope::Push { topic, .. } = push else { continue };
                assert_eq!(Envelope::topic_of(&message), Some(&*topic));
            }
        }
    }
}
