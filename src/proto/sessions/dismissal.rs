//! Dismissals: the application takes access away from one session, or from all sessions of a person.
//!
//! The node that the application calls ends the sessions that it knows. Every other node does the same for its own
//! sessions when it applies the operation. So a session that has just begun elsewhere does not escape.

use crate::{
    id::{Principal, SessionId, TopicName},
    proto::{Close, Replica},
};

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

impl Dismissal {
    /// The most bytes of a reason that other nodes receive.
    const MAX_REASON_BYTES: usize = 1 << 10;

    /// Creates a dismissal. A long reason is cut.
    pub fn new(whom: Dismissed, close: &Close) -> Self {
        let reason = &close.reason[..close.reason.floor_char_boundary(Self::MAX_REASON_BYTES)];
        Self { whom, close: Close::new(close.code, reason.to_owned()) }
    }

    /// Returns the sessions that this concerns, as far as `replica` knows them.
    pub(crate) fn consequences(&self, replica: &Replica) -> Vec<(SessionId, Consequence<'_>)> {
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

/// What a dismissal means for one session.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Consequence<'a> {
    Ends,
    Leaves(&'a TopicName),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::CloseCode;

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let close = Close::new(CloseCode::Forbidden, "\u{20ac}".repeat(1_000));
        let dismissal = Dismissal::new(Dismissed::Session(SessionId::from_bits(1)), &close);
        assert_eq!(dismissal.close.reason.len(), 1_023);
    }
}
