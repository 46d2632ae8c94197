//! The identity of a client, and how long its credential is valid.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    num::NonZeroU64,
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Deserializer, Serialize, de};
use thiserror::Error;

/// The identity that the application gives to a client, such as an account name or the subject of a token.
/// Cheap to clone.
///
/// A principal has 1 to [`MAX_BYTES`](Self::MAX_BYTES) bytes of UTF-8, and is compared byte by byte. Every
/// node keeps it with each session of the client, so it should not be a secret.
#[derive(Clone, Serialize)]
#[serde(transparent)]
pub struct Principal {
    name: Arc<str>,
    /// The expiry of the client's credential, in milliseconds since 1970. It belongs to one connection: it is
    /// neither compared nor sent to other nodes.
    #[serde(skip)]
    end_millis: Option<NonZeroU64>,
    /// The application's claims as JSON. They are not compared, and only frames of sessions carry them. A
    /// `String` keeps the pointer thin: every node has a principal for each session.
    #[serde(skip)]
    claims: Option<Arc<String>>,
}

impl Principal {
    /// The most bytes that a principal may have.
    pub const MAX_BYTES: usize = 256;

    /// The most bytes that the claims of a principal may have, as JSON.
    pub const MAX_CLAIMS_BYTES: usize = 4 << 10;

    /// Returns the principal with this name.
    ///
    /// # Errors
    ///
    /// [`InvalidPrincipal`] if the name is empty or too long.
    pub fn new(name: &str) -> Result<Self, InvalidPrincipal> {
        match name.len() {
            1..=Self::MAX_BYTES => Ok(Self { name: name.into(), end_millis: None, claims: None }),
            bytes => Err(InvalidPrincipal { bytes }),
        }
    }

    /// Sets when the connection that is being authenticated expires. This is usually the expiry of the
    /// client's token.
    ///
    /// At that time, the node closes the WebSocket or stream, and the client connects again with a new
    /// credential. `exosphere.js` and the Rust client do so earlier, by themselves. The session continues, and
    /// no message is lost. A request whose credential has expired already is refused with 401.
    ///
    /// This is not a part of the identity: principals with the same name are equal.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    /// use exosphere::Principal;
    ///
    /// // The claims `sub` and `exp` of a JSON Web Token.
    /// let (sub, exp) = ("alice", 1_893_456_000);
    /// let alice = Principal::new(sub)?.until(UNIX_EPOCH + Duration::from_secs(exp));
    /// assert_eq!(alice, Principal::new("alice")?);
    /// # Ok::<(), exosphere::InvalidPrincipal>(())
    /// ```
    #[must_use = "this returns the limited principal"]
    pub fn until(mut self, end: SystemTime) -> Self {
        let millis = end.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let millis = u64::try_from(millis).unwrap_or(u64::MAX);
        self.end_millis = Some(NonZeroU64::new(millis).unwrap_or(NonZeroU64::MIN));
        self
    }

    /// Returns the remaining lifetime of the client's credential at `now`, or `None` if it never expires.
    #[cfg_attr(not(feature = "node"), expect(dead_code, reason = "only a node has clients"))]
    pub(crate) fn time_left(&self, now: SystemTime) -> Option<Duration> {
        let end = Duration::from_millis(self.end_millis?.get());
        Some(end.saturating_sub(now.duration_since(UNIX_EPOCH).unwrap_or_default()))
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.name
    }

    /// Returns the claims as JSON.
    pub(crate) fn claims_json(&self) -> Option<&str> {
        self.claims.as_deref().map(String::as_str)
    }

    /// Replaces the claims with some that are JSON already.
    pub(crate) fn set_claims_json(&mut self, json: String) {
        self.claims = Some(Arc::new(json));
    }

    /// Returns the same user without the claims and the expiry of one sign-in.
    pub(crate) fn name_only(&self) -> Self {
        Self { name: Arc::clone(&self.name), end_millis: None, claims: None }
    }

    /// Takes the claims of an earlier record of the same session, if this one has none. In an old store, a
    /// session that was taken over has lost its claims.
    pub(crate) fn inherit_claims(&mut self, earlier: &Self) {
        if self.claims.is_none() {
            self.claims.clone_from(&earlier.claims);
        }
    }

    /// Returns whether two clients are the same user with the same claims, or both anonymous.
    #[cfg(feature = "node")]
    pub(crate) fn are_alike(one: Option<&Self>, other: Option<&Self>) -> bool {
        one == other && one.and_then(Self::claims_json) == other.and_then(Self::claims_json)
    }

    /// Replaces this principal with the same one, newly authenticated. Its claims replace the earlier ones.
    pub(crate) fn renew(&mut self, newer: &Self) {
        let had_claims = self.claims.is_some();
        *self = newer.clone();
        if had_claims && self.claims.is_none() {
            self.set_claims_json("null".to_owned()); // Otherwise the old ones would be inherited.
        }
    }
}

impl PartialEq for Principal {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Principal {}

impl PartialOrd for Principal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Principal {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name.cmp(&other.name)
    }
}

impl Hash for Principal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl AsRef<str> for Principal {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Principal").field(&self.name).finish()
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl FromStr for Principal {
    type Err = InvalidPrincipal;

    fn from_str(name: &str) -> Result<Self, InvalidPrincipal> {
        Self::new(name)
    }
}

impl<'de> Deserialize<'de> for Principal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

/// An error: the text is not a valid principal, because it is empty or too long.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error("invalid principal: it has {bytes} bytes, and 1 to {max} are allowed", max = Principal::MAX_BYTES)]
#[non_exhaustive]
pub struct InvalidPrincipal {
    /// The length of the text, in bytes.
    pub bytes: usize,
}

debug_as_sentence!(InvalidPrincipal);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_has_1_to_256_bytes() {
        for name in ["a", "al\u{e9}ce", &"x".repeat(256)] {
            assert_eq!(Principal::new(name).unwrap().as_str(), name);
        }
        for name in ["", &"x".repeat(257)] {
            assert_eq!(Principal::new(name), Err(InvalidPrincipal { bytes: name.len() }));
        }
    }

    #[test]
    fn a_credential_expires_only_if_an_expiry_is_set() {
        let (now, second) = (UNIX_EPOCH + Duration::from_secs(1_000), Duration::from_secs(1));
        let alice = Principal::new("alice").unwrap();
        let left = |end| alice.clone().until(end).time_left(now);
        assert_eq!(alice.time_left(now), None);
        assert_eq!(left(now + second), Some(second));
        assert_eq!(left(now), Some(Duration::ZERO));
        assert_eq!(left(UNIX_EPOCH - second), Some(Duration::ZERO));
    }

    #[cfg(feature = "node")]
    #[test]
    fn a_principal_is_read_from_json_with_escapes() {
        let principal: Principal = serde_json::from_str(r#""office\\ana""#).unwrap();
        assert_eq!(principal.as_str(), r"office\ana");
    }
}
