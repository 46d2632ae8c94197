//! [`PushFacts`]: what only the node that accepts a push can know about it.
//!
//! The facts are a part of the operation that accepts the push, so every node that runs it has the same ones. They stand
//! outside of the key and the message, which the client has written. Old stores may have none.

use crate::id::PushKey;
#[cfg(feature = "node")]
use crate::{
    id::SessionId,
    message::Message,
    proto::{Replica, wire::channels::Envelope},
};

/// What was true of a push when it was accepted.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct PushFacts {
    /// True if the push goes to a channel to which the gate had let its session write.
    pub is_from_writer: bool,
    /// True if the key names this push in all sessions of its sender.
    pub has_unique_key: bool,
    /// True if the handler's events are numbered by their kinds. A store of 0.2.0 has pushes for which they are not.
    pub numbers_by_kind: bool,
}

impl PushFacts {
    const FROM_WRITER: u8 = 1;
    const UNIQUE_KEY: u8 = 2;
    const BY_KIND: u8 = 4;

    /// Returns the facts that follow from a key alone.
    pub fn of_key(key: &PushKey) -> Self {
        Self { has_unique_key: key.is_random(), ..Self::default() }
    }

    /// Sets `is_from_writer` from the session's current membership in the message's channel.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn with_sender(
        self,
        replica: &Replica,
        session: SessionId,
        message: &Message,
    ) -> Self {
        let topic = Envelope::topic_of(message);
        Self {
            is_from_writer: topic.is_some_and(|topic| replica.is_writer(session, topic)),
            ..self
        }
    }

    pub(in crate::proto) const fn from_bits(bits: u8) -> Self {
        Self {
            is_from_writer: bits & Self::FROM_WRITER != 0,
            has_unique_key: bits & Self::UNIQUE_KEY != 0,
            numbers_by_kind: bits & Self::BY_KIND != 0,
        }
    }

    /// Returns the facts as frames carry them, or `None` if none holds.
    pub(in crate::proto) fn bits(self) -> Option<u8> {
        let from_writer = if self.is_from_writer { Self::FROM_WRITER } else { 0 };
        let unique_key = if self.has_unique_key { Self::UNIQUE_KEY } else { 0 };
        let by_kind = if self.numbers_by_kind { Self::BY_KIND } else { 0 };
        Some(from_writer | unique_key | by_kind).filter(|&bits| bits != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_are_read_as_they_were_written_and_later_ones_are_skipped() {
        for bits in 0..=u8::MAX {
            assert_eq!(PushFacts::from_bits(bits).bits().unwrap_or(0), bits & 7);
        }
    }

    #[test]
    fn only_a_key_with_a_random_epoch_is_unique_by_itself() {
        let is_unique = |key: &str| PushFacts::of_key(&key.parse().unwrap()).has_unique_key;
        for key in ["0198c9c401234567.1", "ask:0198c9c401234567.1"] {
            assert!(is_unique(key), "{key}");
        }
        for key in ["a", "0000000000000001.1", "ask:0000000000000001.1", "event:0198c9c401234567.1"]
        {
            assert!(!is_unique(key), "{key}");
        }
    }
}
