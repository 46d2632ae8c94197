//! The one step with which sessions and subscriptions read a topic's log, and learn of gaps.
//!
//! `given` covers the messages that the reader has received, or does not need. An entry's `place` is the id under which
//! positions list it.

use std::sync::Arc;

use crate::{
    id::TopicName,
    proto::{Cursor, Entry, Gap, Position, TopicLog},
};

/// How far a session or a subscription has read one topic.
#[derive(Debug)]
pub(crate) struct LogReader {
    /// The next entry in this node's log. The default is the oldest one that is kept.
    pub(crate) cursor: Cursor,
    /// Covers the messages that the reader has received on any node, or does not need.
    pub(crate) given: Position,
}

/// What an entry is to a reader.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Relevance {
    /// The reader has it already.
    Known,
    Message,
    /// It stands for messages that the reader will never get.
    Gap,
}

/// A reader's next entry.
#[derive(Debug)]
pub(crate) struct Next<'a> {
    pub(crate) entry: &'a Arc<Entry>,
    pub(crate) relevance: Relevance,
    after: Cursor,
}

impl Relevance {
    /// Returns the relevance of an entry that the reader does not have.
    pub(crate) fn of_new(entry: &Entry) -> Self {
        if entry.is_gap() { Self::Gap } else { Self::Message }
    }
}

impl LogReader {
    /// Creates a reader that begins with the oldest kept entry after `given`.
    pub(crate) fn new(given: Position) -> Self {
        Self { cursor: Cursor::default(), given }
    }

    /// Returns the next entry, without moving on.
    #[inline]
    pub(crate) fn peek<'a>(&self, log: &'a TopicLog) -> Option<Next<'a>> {
        let (entry, after) = log.read(self.cursor)?;
        let is_known = self.given.covers(entry.place());
        Some(Next {
            entry,
            relevance: if is_known { Relevance::Known } else { Relevance::of_new(entry) },
            after,
        })
    }

    /// Moves past the next entry and adds it to `given`. Returns a gap if the entry stands for lost messages.
    #[inline]
    pub(crate) fn take(&mut self, next: &Next<'_>, topic: &TopicName) -> Option<Gap> {
        self.cursor = next.after;
        if next.relevance == Relevance::Gap {
            return Some(self.jump(topic, |given| given.pass(next.entry.place())));
        }
        self.given.pass(next.entry.place());
        None
    }

    /// Moves the cursor past the next entry, without adding the entry to `given`.
    pub(crate) fn leave_out(&mut self, next: &Next<'_>) {
        self.cursor = next.after;
    }

    /// Lets `skip` move the position past messages that are gone, and returns that gap.
    pub(crate) fn jump(&mut self, topic: &TopicName, skip: impl FnOnce(&mut Position)) -> Gap {
        let from = self.given.clone();
        skip(&mut self.given);
        Gap { topic: topic.clone(), from, to: self.given.clone() }
    }
}
