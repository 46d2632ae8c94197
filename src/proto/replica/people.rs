//! The sessions of each person.

use std::collections::BTreeSet;
#[cfg(feature = "control")]
use std::ops::Bound;

use crate::id::{Principal, SessionId};

/// The sessions of each principal, so that a dismissal need not scan all sessions.
#[derive(Debug, Default)]
pub(in crate::proto) struct People(BTreeSet<(Principal, SessionId)>);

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

    #[cfg(feature = "control")]
    pub(in crate::proto) fn first(&self, from: Bound<&Principal>) -> Option<&Principal> {
        let session = if matches!(from, Bound::Excluded(_)) { u128::MAX } else { 0 };
        let from = from.map(|principal| (principal.clone(), SessionId::from_bits(session)));
        self.0.range((from, Bound::Unbounded)).next().map(|(principal, _)| principal)
    }

    /// Returns the sessions of a user. The set is sorted by user, so they are the range from the lowest id to the
    /// highest.
    pub(in crate::proto) fn sessions_of(
        &self,
        principal: &Principal,
    ) -> impl Iterator<Item = SessionId> {
        let first = (principal.clone(), SessionId::from_bits(0));
        let last = (principal.clone(), SessionId::from_bits(u128::MAX));
        self.0.range(first..=last).map(|(_, session)| *session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
