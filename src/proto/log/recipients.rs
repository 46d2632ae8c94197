//! The recipients of a message within its topic.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::id::SessionId;

/// The sessions of a topic that a message is for.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum Recipients {
    /// All sessions of the topic.
    #[default]
    Everyone,
    /// All sessions except these, in ascending order.
    Except(Arc<[SessionId]>),
    /// Only these sessions, in ascending order.
    Only(Arc<[SessionId]>),
}

impl Recipients {
    /// The most sessions that a message can name. For more recipients, use a topic of their own.
    pub const MAX_NAMED: usize = 1_000;

    /// Creates a recipient set of all sessions except these.
    pub fn except(sessions: impl IntoIterator<Item = SessionId>) -> Self {
        Self::Except(ascending(sessions))
    }

    /// Creates a recipient set of only these sessions. Those that are not in the topic get nothing.
    pub fn only(sessions: impl IntoIterator<Item = SessionId>) -> Self {
        Self::Only(ascending(sessions))
    }

    /// Returns whether `session` is a recipient.
    pub fn include(&self, session: SessionId) -> bool {
        match self {
            Self::Everyone => true,
            Self::Except(named) => named.binary_search(&session).is_err(),
            Self::Only(named) => named.binary_search(&session).is_ok(),
        }
    }

    /// Returns whether a message is for the topic as a whole, and not only for some of its sessions. The
    /// application reads these.
    pub fn include_application(&self) -> bool {
        !matches!(self, Self::Only(_))
    }

    /// Returns whether no session can be a recipient.
    pub fn are_none(&self) -> bool {
        matches!(self, Self::Only(named) if named.is_empty())
    }

    /// Returns the union of both sets of recipients.
    #[must_use]
    pub fn with(&self, others: &Self) -> Self {
        match (self, others) {
            (Self::Everyone, _) | (_, Self::Everyone) => Self::Everyone,
            (Self::Only(one), Self::Only(other)) => Self::only(one.iter().chain(&**other).copied()),
            (Self::Except(named), rest) | (rest, Self::Except(named)) => {
                let left = named.iter().copied().filter(|&session| !rest.include(session));
                Self::all_but(left.collect())
            }
        }
    }

    /// Returns these recipients without `others`.
    #[must_use]
    pub fn without(&self, others: &Self) -> Self {
        self.complement().with(others).complement()
    }

    /// Returns how many sessions are named.
    pub fn named(&self) -> usize {
        match self {
            Self::Everyone => 0,
            Self::Except(named) | Self::Only(named) => named.len(),
        }
    }

    /// Returns all sessions that are not among these.
    fn complement(&self) -> Self {
        match self {
            Self::Everyone => Self::only([]),
            Self::Except(named) => Self::Only(Arc::clone(named)),
            Self::Only(named) => Self::all_but(named.to_vec()),
        }
    }

    fn all_but(sessions: Vec<SessionId>) -> Self {
        if sessions.is_empty() { Self::Everyone } else { Self::except(sessions) }
    }
}

/// On the wire: 0 for everyone, 1 for everyone except some, 2 for only some; then the named
/// sessions.
impl Serialize for Recipients {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (kind, named): (u8, &[SessionId]) = match self {
            Self::Everyone => (0, &[]),
            Self::Except(named) => (1, named),
            Self::Only(named) => (2, named),
        };
        (kind, named).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Recipients {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (kind, named) = <(u8, Vec<SessionId>)>::deserialize(deserializer)?;
        if named.len() > Self::MAX_NAMED {
            return Err(de::Error::custom("too many recipients"));
        }
        match kind {
            0 => Ok(Self::Everyone),
            1 => Ok(Self::except(named)),
            2 => Ok(Self::only(named)),
            _ => Err(de::Error::custom("unknown kind of recipients")),
        }
    }
}

fn ascending(sessions: impl IntoIterator<Item = SessionId>) -> Arc<[SessionId]> {
    let mut sessions: Vec<_> = sessions.into_iter().collect();
    sessions.sort_unstable();
    sessions.dedup();
    sessions.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the union and the difference of two sets hold for each single session.
    ///
    /// Method: combine all kinds of sets of four sessions with each other. Check each of the four,
    /// and a fifth session that no set names.
    #[test]
    fn unions_and_differences_hold_for_each_session() {
        let session = |number: u128| SessionId::from_bits(number);
        let mut sets = vec![Recipients::Everyone];
        for bits in 0..16_u128 {
            let named = || (0..4).filter(move |at| bits >> at & 1 == 1).map(session);
            sets.extend([Recipients::only(named()), Recipients::except(named())]);
        }
        for (one, other) in sets.iter().flat_map(|one| sets.iter().map(move |other| (one, other))) {
            for asked in (0..5).map(session) {
                let (is_one, is_other) = (one.include(asked), other.include(asked));
                let (both, left) = (one.with(other), one.without(other));
                assert_eq!(both.include(asked), is_one || is_other, "{one:?} with {other:?}");
                assert_eq!(left.include(asked), is_one && !is_other, "{one:?} without {other:?}");
            }
        }
        assert!(Recipients::Everyone.without(&Recipients::Everyone).are_none());
        assert!(Recipients::only([session(1)]).without(&Recipients::only([session(1)])).are_none());
        assert!(!Recipients::except([session(1)]).are_none());
    }
}
