//! Pages of older messages, as far as they are kept.
//!
//! A dead node is *retired* once positions no longer name it. Its messages are then in the *past*: positions count them
//! by their times, under the pseudo-origin `PAST`.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use crate::{
    id::{MessageId, SessionId, TopicName},
    proto::{Entry, History, Position, Recipients, Topics, position::PAST},
};

/// Whether there are messages older than a page of history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Older {
    /// There are older messages: read the next page.
    Kept,
    /// There were older messages, and they are no longer kept.
    Dropped,
    /// There were none, as far as the cluster remembers: the page has the topic's first message.
    None,
}

/// The reader of a page.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum HistoryReader {
    /// The application. It reads all messages except those addressed only to named sessions.
    Application,
    /// The client of a session. It reads the messages whose recipients include that session.
    Session(SessionId),
}

impl HistoryReader {
    fn includes(self, to: &Recipients) -> bool {
        match self {
            Self::Application => to.include_application(),
            Self::Session(session) => to.include(session),
        }
    }
}

/// A page of older messages.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Page {
    /// The messages, the oldest first.
    pub entries: Vec<Arc<Entry>>,
    /// The position before the first message, at which the next older page ends.
    pub start: Position,
    /// The position at which the page ends.
    pub end: Position,
    /// Whether there are messages older than this page.
    pub older: Older,
}

impl Topics {
    /// Returns the last messages of a topic before `end`: up to `at_most` messages and about `bytes` bytes.
    ///
    /// The page has only unexpired messages that are for `reader`, oldest first. Its `start` is the position before
    /// them, and `older` says whether earlier messages are kept, were dropped, or never existed. With `None` for `now`,
    /// no message ages.
    pub(in crate::proto) fn page(
        &self,
        topic: &TopicName,
        reader: HistoryReader,
        end: Position,
        (at_most, bytes): (usize, usize),
        now: Option<Instant>,
    ) -> Page {
        let mut entries = Vec::new();
        let mut start = end.clone();
        let mut bytes_left = bytes;
        let log = self.by_name(topic).map(|topic| &topic.log);
        let kept = log.into_iter().flat_map(|log| log.latest_first());
        let expired: BTreeSet<_> = log.into_iter().flat_map(|log| log.expired(now)).collect();
        let kept = kept.filter(|entry| !expired.contains(&entry.id));
        let mut earlier_entries =
            kept.filter(|entry| end.covers(entry.place()) && reader.includes(entry.to()));
        // Without a history, a log keeps messages only for the sessions that were there at the time.
        let is_shown =
            reader == HistoryReader::Application || self.history_of(topic) != History::NONE;
        while is_shown
            && entries.len() < at_most
            && bytes_left > 0
            && let Some(entry) = earlier_entries.next()
        {
            bytes_left = bytes_left.saturating_sub(entry.message().len());
            start.retreat(entry.place());
            start.retreat(entry.id()); // A retired origin may be back.
            entries.push(entry);
        }
        entries.reverse();
        if let Some(first) = entries.first() {
            // If these messages move to the past before the next page is read, they must still be after `start`.
            start.retreat(MessageId::new(PAST, first.time.seq()));
        }
        let older = match earlier_entries.next() {
            Some(_) if is_shown => Older::Kept,
            Some(_) => Older::Dropped,
            None if self.is_cut(topic) || !expired.is_empty() => Older::Dropped,
            None => Older::None,
        };
        Page { entries, start, end, older }
    }
}
