//! The keys by which clients name their pushes, and the causes of the operations that a push leads to.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;

use super::{SessionId, digits::Digits};

/// The name that a client gives to a push. It is unique within the client's session, so a push that is sent
/// again is not handled again.
///
/// # Examples
///
/// ```
/// use exosphere::PushKey;
///
/// let key: PushKey = "0198c9c401234567.17".parse()?;
/// assert_eq!(key, PushKey::Counted { epoch: 0x0198_c9c4_0123_4567, number: 17 });
/// # Ok::<(), exosphere::InvalidPushKey>(())
/// ```
#[derive(Clone, Debug, Eq)]
#[non_exhaustive]
pub enum PushKey {
    /// The key of an exosphere client, which counts its pushes. Its text is 16 hexadecimal digits, a dot, and
    /// the number.
    Counted {
        /// 64 random bits that identify one run of the client, such as one page load.
        epoch: u64,
        /// 1 for the first push of this run, 2 for the next, and so on without gaps.
        number: u64,
    },
    /// Any text chosen by another kind of client. Nodes remember it for a limited time only.
    Named(Arc<str>),
    /// The name `ask:` and a counted key, which an exosphere client gives to a call, as its two numbers. It equals
    /// the same name as a text.
    #[doc(hidden)]
    #[non_exhaustive]
    Call { run_id: u64, number: u64 },
}

impl PushKey {
    /// The most bytes that a key may have.
    pub const MAX_BYTES: usize = 128;

    /// Returns the key as it is displayed, in UTF-8.
    pub(crate) fn text(&self) -> KeyText<'_> {
        match self {
            Self::Counted { epoch, number } => KeyText::Counted(Digits::new(*epoch, b'.', *number)),
            Self::Named(name) => KeyText::Named(name),
            Self::Call { run_id, number } => {
                KeyText::Counted(Digits::new(*run_id, b'.', *number).after(*b"ask:"))
            }
        }
    }

    /// Returns the key's text, which a name shares.
    pub(crate) fn to_name(&self) -> Arc<str> {
        match self {
            Self::Named(name) => Arc::clone(name),
            numbers => numbers.text().as_str().into(),
        }
    }

    /// Returns the run id and the number of a client's call.
    #[inline]
    pub(super) fn as_call(&self) -> Option<(u64, u64)> {
        match self {
            Self::Call { run_id, number } => Some((*run_id, *number)),
            Self::Named(name) => call_numbers(name),
            Self::Counted { .. } => None,
        }
    }

    /// Returns whether a client's key ends in a random UUID with hyphens, or in a ULID. No client repeats such a key
    /// by accident, as it may repeat a counter.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(crate) fn ends_in_random_id(text: &str) -> bool {
        use uuid::{Uuid, Version};

        let tail = text.as_bytes().last_chunk::<36>();
        let version = tail.and_then(|tail| Uuid::try_parse_ascii(tail).ok()?.get_version());
        let last_word = text.rsplit(|c: char| !c.is_ascii_alphanumeric()).next();
        matches!(version, Some(Version::Random | Version::SortRand))
            || last_word.is_some_and(is_ulid)
    }

    /// Returns how much memory the key's text takes, in bytes.
    pub(crate) fn cost(&self) -> usize {
        match self {
            Self::Named(name) => name.len(),
            Self::Counted { .. } | Self::Call { .. } => 0,
        }
    }

    /// Returns whether this push key precedes `other` in one numbered sequence of pushes. Keys of different sequences
    /// (`epoch` identifies the sequence) and keys that are free-form names have no order, so the result is false.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Counted { epoch: run_id, number },
                Self::Counted { epoch: other_run_id, number: other_number },
            ) => run_id == other_run_id && number < other_number,
            _ => false,
        }
    }

    /// Returns whether this key and `other` are those of calls that one run of a client has made, in this order.
    pub(crate) fn is_earlier_call(&self, other: &Self) -> bool {
        let calls = self.as_call().zip(other.as_call());
        calls.is_some_and(|(own, other)| own.0 == other.0 && own.1 < other.1)
    }
}

impl PartialEq for PushKey {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Named(one), Self::Named(other)) => one == other,
            (
                Self::Counted { epoch, number },
                Self::Counted { epoch: other, number: its_number },
            ) => (epoch, number) == (other, its_number),
            _ => self.as_call().is_some_and(|call| other.as_call() == Some(call)),
        }
    }
}

impl Ord for PushKey {
    /// Orders counted keys by their numbers, and then all others by their texts.
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (
                Self::Counted { epoch, number },
                Self::Counted { epoch: other, number: its_number },
            ) => (epoch, number).cmp(&(other, its_number)),
            (Self::Counted { .. }, _) => Ordering::Less,
            (_, Self::Counted { .. }) => Ordering::Greater,
            _ => self.text().as_ref().cmp(other.text().as_ref()),
        }
    }
}

impl PartialOrd for PushKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for PushKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text().as_ref().hash(state);
    }
}

impl fmt::Display for PushKey {
    /// Writes a numbered key as `<16 hexadecimal digits>.<number>`, and a named key as its name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text().as_str())
    }
}

impl FromStr for PushKey {
    type Err = InvalidPushKey;

    fn from_str(text: &str) -> Result<Self, InvalidPushKey> {
        if text.is_empty() || text.len() > Self::MAX_BYTES {
            return Err(InvalidPushKey { bytes: text.len() });
        }
        let call = call_numbers(text).map(|(run_id, number)| Self::Call { run_id, number });
        Ok(call.or_else(|| counted(text)).unwrap_or_else(|| Self::Named(text.into())))
    }
}

impl Serialize for PushKey {
    /// Writes the key as a string: `<16 hexadecimal digits>.<number>` for a numbered key, or else its name.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text().as_str())
    }
}

impl<'de> Deserialize<'de> for PushKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(transparent)]
        struct Text<'a>(#[serde(borrow)] std::borrow::Cow<'a, str>);
        let Text(text) = Text::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

/// Parses a counted key. The text must be exactly what the key is displayed as.
pub(super) fn counted(text: &str) -> Option<PushKey> {
    let (epoch, number) = Digits::parse(text, b'.')?;
    (number > 0).then_some(PushKey::Counted { epoch, number })
}

fn call_numbers(text: &str) -> Option<(u64, u64)> {
    Digits::parse(text.strip_prefix("ask:")?, b'.').filter(|&(_, number)| number > 0)
}

/// Returns whether a word of ASCII letters and digits is a ULID. Its time must lie between the years 2004 and 3084,
/// and it must have a letter, which rules out padded counters and timestamps.
#[cfg(any(feature = "grpc", feature = "socketio"))]
fn is_ulid(word: &str) -> bool {
    word.len() == 26
        && word.starts_with('0')
        && !word.starts_with("00")
        && word.bytes().any(|byte| byte.is_ascii_alphabetic())
        && !word.bytes().any(|byte| b"ILOU".contains(&byte.to_ascii_uppercase()))
}

/// The text of a key, without an allocation.
pub(crate) enum KeyText<'a> {
    Counted(Digits),
    Named(&'a str),
}

impl KeyText<'_> {
    fn as_str(&self) -> &str {
        match self {
            Self::Counted(digits) => digits.as_str(),
            Self::Named(name) => name,
        }
    }
}

impl AsRef<[u8]> for KeyText<'_> {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Counted(digits) => digits.as_ref(),
            Self::Named(name) => name.as_bytes(),
        }
    }
}

/// The cause of an operation: the push that a handler received, and which of the handler's operations it is.
///
/// If a node dies before its handler returns, another node's handler receives the push again. The operations
/// of that handler have the same causes as those of the first one.
///
/// A cause can also be a key that the application has given to a message: see [`published`](Self::published).
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
pub struct Cause {
    /// The session that sent the push.
    pub session: SessionId,
    /// The client's key for the push.
    pub key: PushKey,
    /// Tells the operations of one push apart.
    pub index: u32,
}

impl Cause {
    /// Returns the cause of the operation `index` that the push `key` of `session` led to.
    pub const fn new(session: SessionId, key: PushKey, index: u32) -> Self {
        Self { session, key, index }
    }

    /// Returns the cause of a message that the application publishes with a key. The key is scoped to one
    /// topic.
    pub const fn published(key: PushKey) -> Self {
        Self::new(Self::NO_SESSION, key, 0)
    }

    /// Returns the key with which the application has published a message, if that is the cause.
    pub fn published_key(&self) -> Option<&PushKey> {
        (self.session == Self::NO_SESSION).then_some(&self.key)
    }

    /// The session in the cause of a message that was published with a key. No client has this session.
    const NO_SESSION: SessionId = SessionId::from_bits(0);
}

/// An error: the text is not a valid push key, because it is empty or too long.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error("invalid push key: it has {bytes} bytes, and 1 to {} are allowed", PushKey::MAX_BYTES)]
#[non_exhaustive]
pub struct InvalidPushKey {
    /// The length of the text, in bytes.
    pub bytes: usize,
}

debug_as_sentence!(InvalidPushKey);

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(any(feature = "grpc", feature = "socketio"))]
    #[test]
    fn only_a_random_uuid_or_a_ulid_at_its_end_makes_a_key_random() {
        for id in ["1b4e28ba-2fa1-41d2-883f-0016d3cca427", "01ARZ3NDEKTSV4RRFFQ69G5FAV"] {
            assert!(PushKey::ends_in_random_id(id), "{id}");
            assert!(PushKey::ends_in_random_id(&format!("scan-{id}")), "{id}");
            assert!(!PushKey::ends_in_random_id(&format!("{id}-1")), "{id}");
        }
        let derived_uuid = "886313e1-3b8a-5372-9b90-0c9aee199e5d";
        for text in
            ["", "k1", &format!("{:026x}", 26), &format!("0{}", "1".repeat(25)), derived_uuid]
        {
            assert!(!PushKey::ends_in_random_id(text), "{text}");
        }
    }

    #[test]
    fn only_the_canonical_text_parses_as_a_counted_key() {
        let key = |text: &str| text.parse::<PushKey>();
        let counted = PushKey::Counted { epoch: 0xab, number: 7 };
        assert_eq!(key("00000000000000ab.7"), Ok(counted));
        for text in ["00000000000000AB.7", "ab.7", "00000000000000ab.07", "00000000000000ab.0", "x"]
        {
            assert_eq!(key(text), Ok(PushKey::Named(text.into())));
        }
        assert_eq!(key(""), Err(InvalidPushKey { bytes: 0 }));
        let long = "x".repeat(PushKey::MAX_BYTES + 1);
        assert_eq!(key(&long), Err(InvalidPushKey { bytes: long.len() }));
    }
}
