//! Messages: the payloads that are published, sent and received.

mod trace_context;

use std::str;

use bytes::Bytes;

pub use trace_context::{InvalidTraceContext, TraceContext};

/// A message: either text in UTF-8, or bytes. Cheap to clone.
///
/// The difference matters on a WebSocket: a client receives text in a text frame, and bytes in a binary
/// frame.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Message {
    content: Content,
    trace: Option<Box<TraceContext>>,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Content {
    Binary(Bytes),
    /// Valid UTF-8, which every constructor ensures.
    Text(Bytes),
}

impl Message {
    /// Returns a text message.
    pub fn text(text: impl Into<String>) -> Self {
        Self::of(Content::Text(Bytes::from(text.into())))
    }

    /// Returns a binary message.
    pub fn binary(bytes: impl Into<Bytes>) -> Self {
        Self::of(Content::Binary(bytes.into()))
    }

    /// Returns a text message with these bytes, which must be UTF-8.
    ///
    /// # Errors
    ///
    /// [`str::Utf8Error`] if they are not UTF-8.
    pub fn from_utf8(bytes: Bytes) -> Result<Self, str::Utf8Error> {
        str::from_utf8(&bytes)?;
        Ok(Self::of(Content::Text(bytes)))
    }

    /// Returns the text, or `None` if this is a binary message.
    pub fn as_text(&self) -> Option<&str> {
        match &self.content {
            Content::Text(text) => Some(str::from_utf8(text).expect("constructors ensure UTF-8")),
            Content::Binary(_) => None,
        }
    }

    /// Returns whether this is a text message.
    pub fn is_text(&self) -> bool {
        matches!(self.content, Content::Text(_))
    }

    /// Returns the bytes of the message, whether it is text or binary.
    pub fn as_bytes(&self) -> &Bytes {
        match &self.content {
            Content::Binary(bytes) | Content::Text(bytes) => bytes,
        }
    }

    /// Returns the length of the message, in bytes.
    pub fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// Returns whether the message has no bytes at all.
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// Returns the message with a span of a trace. Its deliveries are then part of the same trace. With the
    /// feature `otel`, a message without a span gets the span in which it is published.
    #[must_use]
    pub fn traced(self, trace: TraceContext) -> Self {
        Self { trace: Some(Box::new(trace)), ..self }
    }

    /// Returns the span of the message, if it has one.
    pub fn trace(&self) -> Option<TraceContext> {
        self.trace.as_deref().copied()
    }

    const fn of(content: Content) -> Self {
        Self { content, trace: None }
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        Self::text(text)
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self::text(text)
    }
}

impl From<Vec<u8>> for Message {
    fn from(bytes: Vec<u8>) -> Self {
        Self::binary(bytes)
    }
}

impl From<Bytes> for Message {
    fn from(bytes: Bytes) -> Self {
        Self::binary(bytes)
    }
}

#[cfg(any(feature = "client", feature = "node"))]
impl Message {
    /// Returns a text message that carries a value as JSON.
    ///
    /// # Errors
    ///
    /// [`JsonError::Write`]: the value cannot be written as JSON.
    pub fn json<T: serde::Serialize + ?Sized>(value: &T) -> Result<Self, JsonError> {
        let text = serde_json::to_string(value);
        Ok(Self::text(text.map_err(|error| JsonError::Write { reason: error.to_string() })?))
    }

    /// Reads the value that this message carries as JSON, whether it is text or binary.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the message is not JSON, or not JSON of this type.
    pub fn parse_json<T: serde::de::DeserializeOwned>(&self) -> Result<T, JsonError> {
        let value = serde_json::from_slice(self.as_bytes());
        value.map_err(|error| JsonError::Read { reason: error.to_string() })
    }
}

/// Why a message could not be read or written as JSON. Trying again does not help.
#[cfg(any(feature = "client", feature = "node"))]
#[derive(Clone, Debug, Eq, thiserror::Error, PartialEq)]
#[non_exhaustive]
pub enum JsonError {
    /// The message is not JSON, or not JSON of the expected type.
    #[error("the message is not the expected JSON: {reason}")]
    Read {
        /// What is wrong, and where.
        reason: String,
    },
    /// The value cannot be written as JSON. For example, it has a map whose keys are lists.
    #[error("the value cannot be written as JSON: {reason}")]
    Write {
        /// What is wrong.
        reason: String,
    },
}

/// Why a question got no answer.
#[cfg(any(feature = "client", feature = "node"))]
#[derive(Clone, Debug, Eq, thiserror::Error, PartialEq)]
#[non_exhaustive]
pub enum AnswerError {
    /// The other side refused the question. Whether trying again helps depends on the reason.
    #[error("refused: {reason}")]
    Refused {
        /// The reason, for people.
        reason: String,
    },
    /// The session has ended, or its client has left for good. The question may have been handled. Trying again needs another session.
    #[error("the session ended before an answer came; the question may have been handled")]
    SessionOver,
    /// The node of the client is shutting down, or of a version that does not answer questions. Another node helps.
    #[error("this node answers no questions: it is shutting down, or of an earlier version")]
    NoNode,
    /// No answer came in time. The question may have been handled. Trying again may help.
    #[error("no answer came within {within:?}; the question may have been handled")]
    TimedOut {
        /// How long the caller was willing to wait.
        within: std::time::Duration,
    },
    /// The question is too long. It was not sent, and trying again does not help.
    #[error("the question is too large: {bytes} bytes, and the limit is {limit}")]
    TooLarge {
        /// Its length, as it would be sent.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_utf8_is_text() {
        assert_eq!(Message::from("hi").as_text(), Some("hi"));
        assert_eq!(Message::from(vec![0xff]).as_text(), None);
        assert!(Message::from_utf8(Bytes::from_static(b"\xff")).is_err());
    }
}
