//! The ages of a log's messages: the time that each has spent here, plus its time on other nodes and in stores.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::TopicLog;
use crate::{id::MessageId, proto::Entry};

impl TopicLog {
    /// Adds `age_of` to the age of each message that was stored at or before `until`.
    pub(in crate::proto) fn add_ages(
        &mut self,
        until: Instant,
        age_of: impl Fn(MessageId) -> Duration,
    ) {
        for (_, entry) in self.entries.iter_mut().filter(|(stored, _)| *stored <= until) {
            let age = age_of(entry.id);
            Arc::make_mut(entry).add_age(age);
        }
    }

    /// Returns when the oldest message is too old for the history, if ever.
    pub(in crate::proto) fn history_ends(&self) -> Option<Instant> {
        let (stored, entry) = self.entries.front()?;
        stored.checked_add(self.history.kept_for.saturating_sub(entry.age))
    }

    /// Returns all entries, oldest first, each with its age: the time for which other nodes had kept it, plus the time
    /// that it has been here by `now`. With `None`, only the first part counts.
    pub(in crate::proto) fn aged(
        &self,
        now: Option<Instant>,
    ) -> impl Iterator<Item = (Duration, &Arc<Entry>)> {
        self.entries.iter().map(move |(stored, entry)| {
            let here = now.map_or(Duration::ZERO, |now| now.saturating_duration_since(*stored));
            (here.saturating_add(entry.age), entry)
        })
    }

    /// Returns the messages that are too old for the history. They may still wait for a reader.
    pub fn expired(&self, now: Option<Instant>) -> impl Iterator<Item = MessageId> {
        // In a sorted log, they are the first ones.
        let candidates =
            self.aged(now).take_while(|&(age, _)| self.is_sort_due() || self.is_too_old(age));
        candidates.filter(|&(age, _)| self.is_too_old(age)).map(|(_, entry)| entry.id)
    }

    /// Returns whether the newest message was too old for the history when it came.
    pub(in crate::proto) fn has_got_expired(&self) -> bool {
        self.entries
            .back()
            .is_some_and(|(_, entry)| !entry.age.is_zero() && self.is_too_old(entry.age))
    }

    /// Returns how long the oldest message has waited for readers. The wait begins again on each node, unless the
    /// message is too old for the history.
    pub(super) fn waiting_time_of_oldest(&self, now: Instant) -> Option<Duration> {
        let (age, entry) = self.aged(Some(now)).next()?;
        Some(if self.is_too_old(age) { age } else { age.saturating_sub(entry.age) })
    }

    fn is_too_old(&self, age: Duration) -> bool {
        self.history.messages > 0 && age >= self.history.kept_for
    }
}
