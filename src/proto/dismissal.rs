//! Dismissals: the application takes access away from one session, or from all sessions of a person.
//!
//! The node that the application calls ends the sessions that it knows. Every other node does the same for its own
//! sessions when it applies the operation. So a session that has just begun elsewhere does not escape.

use std::collections::BTreeSet;

use super::{Close, Replica};
use crate::id::{Principal, SessionId, TopicName};

/// A decision to take access away, and what its clients are told.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Dismissal {
    /// Whose access ends.
    pub whom: Dismissed,
    /// The code and the reason for the clients.
    pub close: Close,
}

/// Whose access ends.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Dismissed {
    /// One session, which ends.
    Session(SessionId),
    /// The sessions of a person.
    Person {
        /// The person.
        principal: Principal,
        /// If set, only the sessions with this path end, and the others leave this topic.
        topic: Option<TopicName>,
    },
}

/// What a dismissal means for one session.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Consequence<'a> {
    Ends,
    Leaves(&'a TopicName),
}

impl Dismissal {
    /// The most bytes of a reason that other nodes receive.
    const MAX_REASON_BYTES: usize = 1 << 10;

    /// Creates a dismissal. A long reason is cut.
    pub fn new(whom: Dismissed, close: &Close) -> Self {
        let reason = &close.reason[..close.reason.floor_char_boundary(Self::MAX_REASON_BYTES)];
        Self { whom, close: Close::new(close.code, reason.to_owned()) }
    }

    /// Returns the sessions that this concerns, as far as `replica` knows them.
    pub(super) fn consequences(&self, replica: &Replica) -> Vec<(SessionId, Consequence<'_>)> {
        let (principal, topic) = match &self.whom {
            Dismissed::Session(session) => return vec![(*session, Consequence::Ends)],
            Dismissed::Person { principal, topic } => (principal, topic),
        };
        let mut consequences = Vec::new();
        for session in replica.people().sessions_of(principal) {
            let path = replica.session(session).map(|known| &*known.path);
            match topic {
                // A session may write to the topic of its path without being in it, so it must end.
                Some(topic) if path != Some(topic.as_str()) => {
                    consequences.push((session, Consequence::Leaves(topic)));
                }
                _ => consequences.push((session, Consequence::Ends)),
            }
        }
        consequences
    }
}

/// The sessions of each principal, so that a dismissal need not scan all sessions.
#[derive(Debug, Default)]
pub(super) struct People(BTreeSet<(Principal, SessionId)>);

impl People {
    pub(super) fn insert(&mut self, principal: Option<&Principal>, session: SessionId) {
        if let Some(principal) = principal {
            self.0.insert((principal.clone(), session));
        }
    }

    pub(super) fn remove(&mut self, principal: Option<&Principal>, session: SessionId) {
        if let Some(principal) = principal {
            self.0.remove(&(principal.clone(), session));
        }
    }

    fn sessions_of(&self, principal: &Principal) -> impl Iterator<Item = SessionId> {
        let first = (principal.clone(), SessionId::from_bits(0));
        let last = (principal.clone(), SessionId::from_bits(u128::MAX));
        self.0.range(first..=last).map(|(_, session)| *session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::CloseCode;

    #[test]
    fn only_the_sessions_of_one_person_are_found() {
        let [ana, anabel] = ["ana", "anabel"].map(|name| Principal::new(name).unwrap());
        let [first, second, third] = [0, 7, u128::MAX].map(SessionId::from_bits);
        let mut people = People::default();
        people.insert(Some(&ana), first);
        people.insert(Some(&anabel), second);
        people.insert(Some(&ana), third);
        assert_eq!(people.sessions_of(&ana).collect::<Vec<_>>(), [first, third]);
        people.remove(Some(&ana), first);
        assert_eq!(people.sessions_of(&ana).collect::<Vec<_>>(), [third]);
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let close = Close::new(CloseCode::Forbidden, "\u{20ac}".repeat(1_000));
        let dismissal = Dismissal::new(Dismissed::Session(SessionId::from_bits(1)), &close);
        assert_eq!(dismissal.close.reason.len(), 1_023);
    }
}
