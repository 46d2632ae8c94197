//! Messages: the payloads that are published, sent and received, and the span of a trace that each belongs to.

#[cfg(any(feature = "client", feature = "node"))]
#[cfg_attr(
    not(any(feature = "client", feature = "live")),
    allow(dead_code, unreachable_pub, reason = "only these features export `Event`")
)]
pub(crate) mod event;
#[cfg(any(feature = "client", feature = "live"))]
pub(crate) mod question;
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) mod refusal;
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) mod scratch;
#[cfg(any(feature = "client", feature = "node"))]
#[cfg_attr(
    not(all(feature = "client", feature = "live")),
    allow(dead_code, reason = "a client and a node each use their half")
)]
pub(crate) mod stream;
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) mod surrogates;

use std::{
    fmt,
    str::{self, FromStr},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

#[cfg(any(feature = "client", feature = "node"))]
pub use self::refusal::Refusal;
#[cfg(any(feature = "client", feature = "node"))]
use self::scratch::Scratch;

/// A message: either text in UTF-8, or bytes. Cheap to clone.
///
/// The difference matters on a WebSocket: a client receives text in a text frame, and bytes in a binary
/// frame.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Message {
    content: Content,
    trace: Option<Box<TraceContext>>,
    /// The [time](crate::proto::Time) of a published message on its way to a log. Zero everywhere else.
    pub(crate) time: u64,
    /// How long other nodes have kept it on that way.
    pub(crate) age_ms: u64,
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

    /// Copies a short message into its own allocation, so that it does not keep a larger buffer from being freed.
    pub(crate) fn unshare(&mut self) {
        const SHORT_BYTES: usize = 8 << 10;
        let (Content::Binary(bytes) | Content::Text(bytes)) = &mut self.content;
        if bytes.len() < SHORT_BYTES {
            *bytes = Bytes::copy_from_slice(bytes);
        }
    }

    /// Returns the text, or `None` if this is a binary message.
    pub fn as_text(&self) -> Option<&str> {
        match &self.content {
            Content::Text(text) => Some(str::from_utf8(text).expect("constructors ensure UTF-8")),
            Content::Binary(_) => None,
        }
    }

    /// Returns a hash of the content. Snapshots carry it, so all versions must derive the same one.
    pub(crate) fn checksum(&self) -> u64 {
        let step = |hash: u64, word: u64| {
            let product = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            product ^ (product >> 32)
        };
        let (words, rest) = self.as_bytes().as_chunks();
        let mut hash = step(0, self.len() as u64);
        for word in words {
            hash = step(hash, u64::from_le_bytes(*word));
        }
        rest.iter().fold(hash, |hash, byte| step(hash, u64::from(*byte)))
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

    /// Attaches a trace context to the message, so that its deliveries are part of that trace. With the
    /// feature `otel`, a message without one gets the span in which it is published.
    #[must_use]
    pub fn traced(self, trace: TraceContext) -> Self {
        Self { trace: Some(Box::new(trace)), ..self }
    }

    /// Returns the span of the message, if it has one.
    pub fn trace(&self) -> Option<TraceContext> {
        self.trace.as_deref().copied()
    }

    const fn of(content: Content) -> Self {
        Self { content, trace: None, time: 0, age_ms: 0 }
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

/// The value as JSON text, so that `json!` makes a message.
#[cfg(any(feature = "client", feature = "node"))]
impl From<serde_json::Value> for Message {
    fn from(value: serde_json::Value) -> Self {
        Self::text(value.to_string())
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
        let mut json = Scratch::new();
        serde_json::to_writer(&mut *json, value)
            .map_err(|error| JsonError::Write { reason: error.to_string() })?;
        Ok(Self::of(Content::Text(json.into_bytes())))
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
#[derive(Clone, Eq, thiserror::Error, PartialEq)]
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

#[cfg(any(feature = "client", feature = "node"))]
debug_as_sentence!(JsonError);

/// Why a question got no answer.
#[cfg(any(feature = "client", feature = "node"))]
#[derive(Clone, Eq, thiserror::Error, PartialEq)]
#[non_exhaustive]
pub enum AnswerError {
    /// The other side refused the question. Whether trying again helps depends on the reason.
    #[error("refused: {reason}")]
    Refused {
        /// A human-readable reason.
        reason: String,
    },
    /// The handler has failed, or has refused the question for now. Trying again may help.
    #[error("failed: {reason}")]
    Failed {
        /// A human-readable reason.
        reason: String,
    },
    /// The session has ended, or its client has left for good. The question may have been handled. Trying again needs
    /// another session.
    #[error("the session ended before an answer came; the question may have been handled")]
    SessionOver,
    /// The client's node is shutting down. Connecting to another node helps.
    #[error("this node answers no questions: it is shutting down")]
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

#[cfg(any(feature = "client", feature = "node"))]
debug_as_sentence!(AnswerError);

/// A span of a trace, in the form of the header `traceparent` of [W3C Trace Context].
///
/// A message keeps the span in which it was published, wherever it is delivered. With the feature `otel`,
/// nodes set the span themselves, and record spans for publishes and deliveries. Without it, nodes pass on
/// the span that an application sets with [`Message::traced`].
///
/// # Examples
///
/// ```
/// use exosphere::{Message, TraceContext};
///
/// let header = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// let trace: TraceContext = header.parse()?;
/// let message = Message::from("hello").traced(trace);
/// assert_eq!(message.trace().map(|trace| trace.to_string()).as_deref(), Some(header));
/// # Ok::<_, exosphere::InvalidTraceContext>(())
/// ```
///
/// [W3C Trace Context]: https://www.w3.org/TR/trace-context/#traceparent-header
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct TraceContext {
    /// The upper and the lower half of the trace's id.
    trace: (u64, u64),
    span: u64,
    flags: u8,
}

impl TraceContext {
    /// Returns the span `span` of the trace `trace`. Bit 0 of the flags means that the trace is recorded.
    /// Neither id should be zero, because zero is invalid and such a span is not recorded.
    pub const fn new(trace: u128, span: u64, flags: u8) -> Self {
        Self { trace: ((trace >> 64) as u64, trace as u64), span, flags }
    }

    /// Returns the trace's id.
    pub const fn trace(self) -> u128 {
        (self.trace.0 as u128) << 64 | self.trace.1 as u128
    }

    /// Returns the span's id.
    pub const fn span(self) -> u64 {
        self.span
    }

    /// Returns the flags. Bit 0 means that the trace is recorded.
    pub const fn flags(self) -> u8 {
        self.flags
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace(), self.span, self.flags)
    }
}

impl FromStr for TraceContext {
    type Err = InvalidTraceContext;

    /// Parses a W3C `traceparent` header: `<version>-<trace id>-<span id>-<flags>`, with 2, 32, 16 and 2 hexadecimal
    /// digits. Neither id may be zero.
    fn from_str(text: &str) -> Result<Self, InvalidTraceContext> {
        let mut fields = text.split('-');
        let version = number(fields.next(), 2)?;
        let trace = number(fields.next(), 32)?;
        let span = number(fields.next(), 16)?;
        let flags = number(fields.next(), 2)?;
        // Versions after 0 may add fields. Version 255 is forbidden by the specification.
        let is_longer = fields.next().is_some();
        if version == 0xff || (version == 0 && is_longer) || trace == 0 || span == 0 {
            return Err(InvalidTraceContext);
        }
        Ok(Self::new(trace, span as u64, flags as u8))
    }
}

/// Parses a field that has exactly this many hexadecimal digits, in lower case.
fn number(field: Option<&str>, digits: usize) -> Result<u128, InvalidTraceContext> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let field = field.filter(|field| field.len() == digits && field.bytes().all(is_digit));
    let number = field.and_then(|field| u128::from_str_radix(field, 16).ok());
    number.ok_or(InvalidTraceContext)
}

/// An error: the text is not a valid `traceparent`. Trying again does not help.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error(
    "invalid traceparent: expected 00-TRACE-SPAN-FLAGS, with 32, 16 and 2 hexadecimal digits in lower case"
)]
#[non_exhaustive]
pub struct InvalidTraceContext;

debug_as_sentence!(InvalidTraceContext);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_message_must_be_valid_utf8() {
        assert_eq!(Message::from("hi").as_text(), Some("hi"));
        assert_eq!(Message::from(vec![0xff]).as_text(), None);
        assert!(Message::from_utf8(Bytes::from_static(b"\xff")).is_err());
    }

    const SOME: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_traceparent_header_round_trips() {
        let trace: TraceContext = SOME.parse().unwrap();
        assert_eq!(trace.trace(), 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736);
        assert_eq!((trace.span(), trace.flags()), (0x00f0_67aa_0ba9_02b7, 1));
        assert_eq!(trace.to_string(), SOME);
    }

    #[test]
    fn extra_fields_of_a_later_traceparent_version_are_ignored() {
        let later = format!("cc{}-what", &SOME[2..]);
        assert_eq!(later.parse::<TraceContext>().unwrap().to_string(), SOME);
    }

    #[test]
    fn invalid_traceparent_headers_are_refused() {
        let longer = format!("{SOME}-what");
        let (upper, no_version) = (SOME.to_uppercase(), format!("ff{}", &SOME[2..]));
        let no_trace = SOME.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32));
        let no_span = SOME.replace("00f067aa0ba902b7", &"0".repeat(16));
        let signed = SOME.replace("-01", "-+1");
        for wrong in
            ["", "00", &SOME[..54], &longer, &upper, &no_version, &no_trace, &no_span, &signed]
        {
            assert_eq!(wrong.parse::<TraceContext>(), Err(InvalidTraceContext), "{wrong}");
        }
    }
}
