//! Dismissals: the application takes access away from one session, or from all sessions of a person.
//!
//! The node that the application calls ends the sessions that it knows. Every other node does the same for its own
//! sessions when it applies the operation. So a session that has just begun elsewhere does not escape.

use std::time::Instant;

use crate::{
    id::{Principal, SessionId, TopicName},
    proto::{
        Close, CloseCode, CloseReason, Replica, SessionRecord,
        replication::records::{DISMISSAL, Records},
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

    /// Returns the name of the record that stands for the dismissal of a person. Only a principal can contain the
    /// separator, and it comes last.
    pub(in crate::proto) fn record(&self) -> Option<String> {
        let Dismissed::Person { principal, topic } = &self.whom else { return None };
        let (code, reason) = (self.close.code.get(), self.close.reason.replace('\n', " "));
        let topic = topic.as_ref().map_or("", TopicName::as_str);
        Some(format!("{DISMISSAL}{code}\n{reason}\n{topic}\n{}", principal.as_str()))
    }

    /// Parses a user's dismissal from the name of its replicated [record](Self::record). After the prefix, the name has
    /// four lines: the close code, the reason, the topic (empty for all topics) and the user. Returns `None` for any
    /// other name.
    pub(in crate::proto) fn from_record_name(name: &str) -> Option<Self> {
        let mut fields = name.strip_prefix(DISMISSAL)?.splitn(4, '\n');
        let code =
            CloseCode::from_number(fields.next()?.parse().ok()?).unwrap_or(CloseCode::Forbidden);
        let close = Close::new(code, fields.next()?.to_owned());
        let topic = fields.next().filter(|topic| !topic.is_empty());
        let topic = topic.map(TopicName::parse).transpose().ok()?;
        let principal = Principal::new(fields.next()?).ok()?;
        Some(Self::new(Dismissed::Person { principal, topic }, &close))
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
        let candidates =
            records.times(DISMISSAL).filter(move |(name, _)| name.ends_with(person.as_str()));
        let parsed = candidates.filter_map(|(name, at)| Some((Self::from_record_name(name)?, at)));
        parsed.filter(move |(dismissal, _)| {
            matches!(&dismissal.whom, Dismissed::Person { principal, .. } if principal == person)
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
            assert_eq!(Dismissal::from_record_name(&dismissal.record().unwrap()), Some(dismissal));
        }
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let close = Close::new(CloseCode::Forbidden, "\u{20ac}".repeat(1_000));
        let dismissal = Dismissal::new(Dismissed::Session(SessionId::from_bits(1)), &close);
        assert_eq!(dismissal.close.reason.len(), 1_023);
    }
}
