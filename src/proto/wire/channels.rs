//! What clients of Postman say about channels: further topics that a session reads and writes on its one connection.
//!
//! All of it travels in ordinary pushes and answers, so it is stored, ordered and repeated as they are. A push is an
//! [`Envelope`] if it is bytes that begin with [`MAGIC`]. Only nodes whose hello has `"channels": true` open one.
//! `proto-notes.md` describes each field.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{id::PushKey, message::Message};

/// The first bytes of an envelope. No text begins with them, because they are not UTF-8.
pub(crate) const MAGIC: &[u8] = b"\xffexosphere\0";

/// What a client calls the topic of its own user.
pub(crate) const OWN_USER: &str = "@me";

/// How the names of the topics of users begin.
pub(crate) const USERS: &str = "@user/";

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
    /// True if asking again may help. Without an error, the client may do so at once. With a position, the session
    /// has joined, and only presence is missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) again: bool,
    /// Where the session begins to read, if it is in the topic now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<String>,
    /// True if the topic has a history, and the client's position was of use. Only then does a client continue
    /// where an earlier session has ended, or get a gap from the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) kept: bool,
    /// Why the client may not push.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) readonly: Option<String>,
    /// Why a push or presence was refused, although the channel goes on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refused: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<OlderPage>,
}

/// The older messages of a channel.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct OlderPage {
    /// The frames of the messages, the oldest first.
    pub(crate) messages: Vec<Box<RawValue>>,
    pub(crate) start: String,
    pub(crate) older: String,
    /// For each origin, the first id that is behind the page. A message before it is no news.
    pub(crate) next: Vec<String>,
}

impl Envelope {
    /// Returns whether a message is an envelope, valid or not.
    pub(crate) fn is_one(message: &Message) -> bool {
        message.as_bytes().starts_with(MAGIC)
    }

    /// Reads an envelope. Returns `None` if the message is none, or an invalid one.
    pub(crate) fn decode(message: &Message) -> Option<Self> {
        let bytes = message.as_bytes();
        let (&kind, rest) = bytes.strip_prefix(MAGIC)?.split_first()?;
        if kind == b'r' {
            return serde_json::from_slice(rest).ok().map(Self::Request);
        }
        let (topic, body) = rest.split_at(rest.iter().position(|&byte| byte == b'\n')?);
        let body = bytes.slice_ref(&body[1..]);
        let message = match kind {
            b't' => Message::from_utf8(body).ok()?,
            b'b' => Message::binary(body),
            _ => return None,
        };
        Some(Self::Push { topic: str::from_utf8(topic).ok()?.to_owned(), message })
    }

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

/// Returns the key of an answer that nobody has asked for, with which a node sends news of channels.
pub(crate) fn news_key(number: u64) -> PushKey {
    PushKey::question(0, number.max(1))
}

/// Returns whether a key is a [`news_key`].
pub(crate) fn is_news(key: &PushKey) -> bool {
    matches!(key, PushKey::Named(name) if name.starts_with("ask:0000000000000000."))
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
            Envelope::Request(Request { subscribe: vec![wanted], unsubscribe: vec!["/b".into()] }),
            push(Message::text("two\nlines")),
            push(Message::text("")),
            push(Message::binary(MAGIC)),
        ] {
            assert_eq!(Envelope::decode(&envelope.encode()), Some(envelope));
        }
        assert!(is_news(&news_key(0)) && !is_news(&PushKey::question(1, 1)));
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
            }
        }
    }
}
