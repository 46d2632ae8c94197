//! The key that two copies of a message share, although their ids differ.
//!
//! A node may send a message to the broker and fail before a peer has it. A retry at that peer then publishes a second
//! copy.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};

use crate::proto::{Entry, TWINS_WITHIN};

/// How many bytes of the digest a key has: enough to avoid collisions.
const DIGEST_BYTES: usize = 16;

/// Names the key, the schedule or the push that has led to a message.
#[derive(Clone, Debug)]
pub(super) struct DeduplicationKey {
    /// A digest, because a key may have any characters, and the id of a session is secret.
    pub(super) text: String,
    /// When the message was published, as the time since 1970, if the application has given it a key.
    pub(super) keyed_at: Option<Duration>,
}

impl DeduplicationKey {
    /// Returns a digest of what caused a message: the application's key for the publish, or else the session and key of
    /// a push. Copies of one message get the same digest. Returns `None` if the message has no recorded cause.
    ///
    /// Nodes of all versions must derive the same digest.
    pub(super) fn of(entry: &Entry, cluster: &str) -> Option<Self> {
        let (cause, topic) = (entry.cause()?, entry.topic());
        let named = match cause.published_key() {
            Some(key) => format!("{cluster}\n{topic}\n{key}"),
            None => format!("{cluster}\n{topic}\n{} {} {}", cause.session, cause.index, cause.key),
        };
        let text =
            URL_SAFE_NO_PAD.encode(&digest(&SHA256, named.as_bytes()).as_ref()[..DIGEST_BYTES]);
        Some(Self { text, keyed_at: entry.keyed_at() })
    }

    /// Returns whether this message is a copy of one with the same key that was published at `other`. Later, the
    /// application may use the key again.
    #[cfg(feature = "redis")]
    pub(super) fn is_copy_of(&self, other: Duration) -> bool {
        self.keyed_at.is_some_and(|at| at.abs_diff(other) < TWINS_WITHIN)
    }

    /// Returns a name for a broker that compares only names. It changes with time, so that a key that is used again
    /// never has the same name. The price is that two copies differ if the name changes between them.
    #[cfg(feature = "nats")]
    pub(super) fn with_period(&self) -> Option<String> {
        let period = self.keyed_at?.as_secs() / TWINS_WITHIN.as_secs();
        Some(format!("{} {period}", self.text))
    }
}

#[cfg(all(test, feature = "nats", feature = "redis"))]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_used_again_is_no_copy() {
        let deduplication_key =
            |at| DeduplicationKey { text: "key".to_owned(), keyed_at: Some(at) };
        for first in (0..1_200).map(Duration::from_secs) {
            let again = deduplication_key(first + TWINS_WITHIN);
            assert!(!again.is_copy_of(first));
            assert_ne!(again.with_period(), deduplication_key(first).with_period());
            assert!(deduplication_key(first + Duration::from_secs(590)).is_copy_of(first));
        }
    }
}
