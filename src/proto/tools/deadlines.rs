//! Deadlines: at most one for each key, found by key and by time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The times at which keys are due.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    by_time: BTreeSet<(Instant, K)>,
    by_key: BTreeMap<K, Instant>,
    /// How much later than its stored time each key is due.
    delay: Duration,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self { by_time: BTreeSet::new(), by_key: BTreeMap::new(), delay: Duration::ZERO }
    }
}

impl<K: Clone + Ord> Deadlines<K> {
    /// Sets the deadline of `key`, in place of an earlier one.
    pub(crate) fn set(&mut self, key: K, due: Instant) {
        self.clear(&key);
        let due = due.checked_sub(self.delay).unwrap_or(due);
        self.by_time.insert((due, key.clone()));
        self.by_key.insert(key, due);
    }

    /// Moves all deadlines, in constant time.
    pub(crate) fn postpone_all(&mut self, by: Duration) {
        self.delay += by;
    }

    pub(crate) fn clear(&mut self, key: &K) {
        if let Some((key, due)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(due, key));
        }
    }

    /// Returns the earliest deadline.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|&(due, _)| due + self.delay)
    }

    /// Returns the key with the earliest deadline, if that has passed.
    pub(crate) fn due(&self, now: Instant) -> Option<&K> {
        self.by_time.first().filter(|(due, _)| *due + self.delay <= now).map(|(_, key)| key)
    }

    /// Removes the earliest deadline if it has passed, and returns its key.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<K> {
        self.due(now)?;
        self.pop_first()
    }

    /// Removes the earliest deadline, and returns its key.
    pub(crate) fn pop_first(&mut self) -> Option<K> {
        let (_, key) = self.by_time.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }
}

/// Returns the earlier of two deadlines. The driver asks after each input, and a chain of iterators costs much more.
#[inline]
pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    other.map_or(one, |other| Some(one.map_or(other, |one| one.min(other))))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::proto::testing::start;

    #[test]
    fn only_the_last_deadline_of_a_key_counts() {
        let (mut deadlines, now) = (Deadlines::default(), start());
        let after = |seconds| now + Duration::from_secs(seconds);
        deadlines.set("postponed", after(1));
        deadlines.set("cleared", after(1));
        deadlines.set("kept", after(2));
        deadlines.set("postponed", after(3));
        deadlines.clear(&"cleared");
        assert_eq!((deadlines.len(), deadlines.next()), (2, Some(after(2))));
        assert_eq!([(); 2].map(|()| deadlines.pop_due(after(2))), [Some("kept"), None]);
        assert_eq!([(); 2].map(|()| deadlines.pop_first()), [Some("postponed"), None]);
        assert_eq!(deadlines.len(), 0);
    }
}
