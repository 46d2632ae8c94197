//! Dismissals: the application takes access away from one session, or from all sessions of a person.
//!
//! The node that the application calls ends the sessions that it knows. Every other node does the same for its own
//! sessions when it applies the operation. So a session that has just begun elsewhere does not escape.

use std::{ops::Bound, sync::Arc, time::Instant};

use crate::{
    id::{Principal, SessionId, TopicName},
    proto::{
        Close, CloseCode, CloseReason, RecordKey, Records, Replica, SessionRecord,
        replication::record_key::RecordKind,
    },
};

/// A decision to take access away, and the close that its clients receive.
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

    /// Returns the key of the record that stands for the dismissal of a person.
    pub(in crate::proto) fn record(&self) -> Option<RecordKey> {
        let Dismissed::Person { principal, topic } = &self.whom else { return None };
        Some(RecordKey::Dismissal(UserDismissal {
            user: principal.name_only(),
            topic: topic.clone(),
            code: self.close.code.get(),
            reason: self.close.reason.replace('\n', " ").into(),
        }))
    }

    /// Returns the latest recorded dismissal that may have ended a session, and when it was made.
    ///
    /// A dismissal takes a user's access away. It can have ended only a user's session that the application has closed,
    /// and only if it concerns all topics or the session's own path.
    pub(in crate::proto) fn latest_that_ended(
        session: &SessionRecord,
        reason: CloseReason,
        records: &Records,
    ) -> Option<(Self, Instant)> {
        let principal = session.holder.principal.as_ref();
        let person = principal.filter(|_| reason == CloseReason::Application)?;
        let ends_it = |dismissal: &Self| match &dismissal.whom {
            Dismissed::Person { topic, .. } => {
                topic.as_deref().is_none_or(|topic| *topic == *session.path)
            }
            Dismissed::Session(_) => false,
        };
        let recorded = Self::recorded(person, records);
        recorded.filter(|(dismissal, _)| ends_it(dismissal)).max_by_key(|&(_, at)| at)
    }

    /// Returns the recorded dismissals of a person, and when each was made.
    pub(crate) fn recorded(
        person: &Principal,
        records: &Records,
    ) -> impl Iterator<Item = (Self, Instant)> {
        records.of_kind(RecordKind::Dismissal, Bound::Unbounded).filter_map(move |(key, record)| {
            match key {
                RecordKey::Dismissal(of_user) if of_user.user == *person => {
                    Some((of_user.dismissal(), record.since))
                }
                _ => None,
            }
        })
    }

    /// Returns whether this dismissal ends a session.
    #[cfg(feature = "node")]
    pub(crate) fn ends(&self, session: SessionId, replica: &Replica) -> bool {
        self.consequences(replica).contains(&(session, Consequence::Ends))
    }

    /// Returns the sessions that this dismissal concerns, as far as `replica` knows them, and whether each must end or
    /// only leave a topic.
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

/// The dismissal of a user, as the key of the record by which snapshots carry it.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct UserDismissal {
    pub(in crate::proto) user: Principal,
    pub(in crate::proto) topic: Option<TopicName>,
    /// The number of the close code, which may be one of a later version.
    pub(in crate::proto) code: u16,
    /// It has no line feed.
    pub(in crate::proto) reason: Arc<str>,
}

impl UserDismissal {
    /// Returns the decision. An unknown close code becomes `Forbidden`.
    pub(in crate::proto) fn dismissal(&self) -> Dismissal {
        let whom = Dismissed::Person { principal: self.user.clone(), topic: self.topic.clone() };
        let code = CloseCode::from_number(self.code).unwrap_or(CloseCode::Forbidden);
        Dismissal::new(whom, &Close::new(code, self.reason.to_string()))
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

    #[test]
    fn a_dismissal_is_read_from_the_name_of_its_record() {
        for topic in [None, TopicName::parse("/a").ok()] {
            let whom = Dismissed::Person { principal: Principal::new("a\nb").unwrap(), topic };
            let dismissal = Dismissal::new(whom, &Close::new(CloseCode::Forbidden, "removed"));
            let name = dismissal.record().unwrap().to_string();
            let RecordKey::Dismissal(read) = RecordKey::parse(&name) else { panic!("{name}") };
            assert_eq!(read.dismissal(), dismissal);
        }
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let close = Close::new(CloseCode::Forbidden, "\u{20ac}".repeat(1_000));
        let dismissal = Dismissal::new(Dismissed::Session(SessionId::from_bits(1)), &close);
        assert_eq!(dismissal.close.reason.len(), 1_023);
    }
}
