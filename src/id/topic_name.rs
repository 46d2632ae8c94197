//! The names of topics, which are checked when they are parsed.

use std::{borrow::Borrow, fmt, ops::Deref, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de};
use thiserror::Error;
use uuid::{Uuid, fmt::Hyphenated};

use super::SessionId;

/// The name of a topic, such as `/chat/lobby`. Cheap to clone.
///
/// A name has 1 to [`MAX_BYTES`](Self::MAX_BYTES) bytes of UTF-8 without control characters. It consists of
/// segments that are separated by `/`. No segment is empty, but one slash may stand in front. Names that
/// begin with `~` are those of the private topics of sessions, and [`parse`](Self::parse) refuses them.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct TopicName(Arc<str>);

impl TopicName {
    /// The most bytes that a name may have.
    pub const MAX_BYTES: usize = 255;

    /// The first character of the names of private topics.
    const PRIVATE: char = '~';

    /// A bound that sorts after the names of all private topics, and before all names that follow those.
    #[cfg(feature = "node")]
    pub(crate) const LAST_PRIVATE: &str = "~\u{10ffff}";

    /// Parses a name.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] names the rule that the text breaks.
    pub fn parse(name: &str) -> Result<Self, InvalidTopicName> {
        if name.starts_with(Self::PRIVATE) {
            return Err(InvalidTopicName::Private);
        }
        Self::check(name)?;
        Ok(Self(name.into()))
    }

    /// Reads a name that a peer has sent, which may be that of a private topic.
    pub(crate) fn parse_any(name: &str) -> Option<Self> {
        Self::check(name).ok().map(|()| Self(name.into()))
    }

    /// Returns the private topic of `session`, which carries the messages that are sent to that session
    /// alone.
    pub fn private(session: SessionId) -> Self {
        let mut name = [Self::PRIVATE as u8; 1 + Hyphenated::LENGTH];
        Uuid::from_u128(session.to_bits()).hyphenated().encode_lower(&mut name[1..]);
        Self(str::from_utf8(&name).expect("a UUID is ASCII").into())
    }

    /// Returns whether this is the private topic of a session.
    pub(crate) fn is_private(&self) -> bool {
        self.0.starts_with(Self::PRIVATE)
    }

    /// Returns the session whose private topic this is, if it is one.
    pub fn private_session(&self) -> Option<SessionId> {
        self.0.strip_prefix(Self::PRIVATE)?.parse().ok()
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Checks the syntax of a topic's name: a valid length, no control character, no `//`, and no `/` at the end.
    fn check(name: &str) -> Result<(), InvalidTopicName> {
        if name.is_empty() || name.len() > Self::MAX_BYTES {
            return Err(InvalidTopicName::Length(name.len()));
        }
        // Without an early exit, the compiler checks many bytes at once.
        let is_printable = name.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
        if !is_printable && name.chars().any(char::is_control) {
            return Err(InvalidTopicName::ControlCharacter);
        }
        if name.ends_with('/') || name.as_bytes().windows(2).any(|pair| pair == b"//") {
            Err(InvalidTopicName::EmptySegment)
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Lets a name be used as a `&str`, as in `session.join(session.path())`.
impl Deref for TopicName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for TopicName {
    /// Accepts the names of private topics too, because peers send them.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = TopicName;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a topic's name")
            }

            fn visit_str<E: de::Error>(self, name: &str) -> Result<TopicName, E> {
                TopicName::check(name).map_err(E::custom)?;
                Ok(TopicName(name.into()))
            }
        }
        deserializer.deserialize_str(Visitor)
    }
}

/// The reason why a text is not a valid topic name.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum InvalidTopicName {
    /// The name contains a control character.
    #[error("invalid topic name: it contains a control character")]
    ControlCharacter,
    /// A segment between slashes is empty.
    #[error("invalid topic name: it has an empty segment, as between two slashes")]
    EmptySegment,
    /// The name is empty or too long.
    #[error("invalid topic name: it has {0} bytes, and 1 to {max} are allowed", max = TopicName::MAX_BYTES)]
    Length(usize),
    /// The name begins with `~`.
    #[error(
        "invalid topic name: names that start with ~ are reserved for private topics of sessions"
    )]
    Private,
}

debug_as_sentence!(InvalidTopicName);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_segments_that_are_separated_by_slashes() {
        for name in ["/chat/lobby", "prices/EURUSD", "x", "/caf\u{e9}/\u{1f600}", &"x".repeat(255)]
        {
            assert_eq!(TopicName::parse(name).unwrap().as_str(), name);
        }
        for (name, why) in [
            ("", InvalidTopicName::Length(0)),
            (&"x".repeat(256) as &str, InvalidTopicName::Length(256)),
            ("/", InvalidTopicName::EmptySegment),
            ("//a", InvalidTopicName::EmptySegment),
            ("a/", InvalidTopicName::EmptySegment),
            ("a//b", InvalidTopicName::EmptySegment),
            ("a\nb", InvalidTopicName::ControlCharacter),
            ("~a", InvalidTopicName::Private),
        ] {
            assert_eq!(TopicName::parse(name), Err(why), "{name:?}");
        }
    }
}
