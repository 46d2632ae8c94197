//! Publishes the messages of a stream, and finds the run that they add up to.

use crate::{
    api::{
        subscription::PublishedMessage,
        topic::{PublishError, Topic},
    },
    id::{MessageId, NodeId},
    message::{
        Message,
        stream::{EntryKind, Merged, StreamEntry},
    },
    proto::{Older, Position, Recipients},
};

impl StreamEntry {
    /// Returns `None` for a message that something else has published to the topic.
    pub(super) fn of(message: &PublishedMessage) -> Option<Self> {
        message.message.parse_json().ok()
    }

    /// Parses a message of a text stream, but leaves its parts of text out, which saves reading them. Returns `None`
    /// for a message that something else has published to the topic.
    pub(super) fn parse_without_parts(message: &Message) -> Option<Self> {
        let fields = message.as_text()?.strip_prefix(r#"{"run":"#);
        match fields.and_then(|fields| fields.split_once(',')) {
            Some((run, rest)) if rest.starts_with(r#""parts":"#) => {
                let first_part_number = 0; // The real number is not read.
                Some(Self::new(run.parse().ok()?, EntryKind::Parts(first_part_number, Vec::new())))
            }
            _ => message.parse_json().ok(),
        }
    }

    /// Publishes this entry, past the filters, which know nothing of streams. Returns its id and its size in bytes.
    pub(super) fn publish(&self, topic: &Topic) -> Result<(MessageId, usize), PublishError> {
        let message = Message::json(self).expect("an entry can be written as JSON");
        let bytes = message.len();
        let id = topic
            .hub
            .with(|core, now| core.publish(topic.name(), Recipients::Everyone, message, now))?;
        Ok((id, bytes))
    }
}

/// What is kept of a run of a stream.
#[derive(Debug, Default)]
pub(super) struct StreamRun {
    pub(super) number: u64,
    /// The writer's node. `None` if the start is no longer kept.
    pub(super) writer: Option<NodeId>,
    /// See [`StreamEntry::ends_itself`].
    pub(super) ends_itself: bool,
    has_ended: bool,
    /// True if its merged text is complete, and so stands for all its other entries.
    pub(super) is_merged: bool,
    /// The ends of the pages that have its entries, the latest first.
    page_ends: Vec<Position>,
    /// The position behind its entries.
    pub(super) end: Position,
}

/// How many entries a reader takes from the history at a time.
const PAGE_ENTRIES: usize = 64;

impl StreamRun {
    pub(super) fn latest(topic: &Topic) -> Option<Self> {
        Self::up_to(u64::MAX, topic)
    }

    /// Finds the latest run of a text stream whose number is at most `max_run_number`, by reading the topic's history
    /// backwards to the run's start. A run is one writing of the stream, from a start to its end. `None` if no such run
    /// is kept.
    pub(super) fn up_to(max_run_number: u64, topic: &Topic) -> Option<Self> {
        let before = None; // The newest page comes first.
        let mut page = topic.history(before, PAGE_ENTRIES);
        let end = page.end.clone();
        let mut run = Self { end, ..Self::default() };
        loop {
            for kept in page.messages.iter().rev() {
                if let Some(entry) = StreamEntry::parse_without_parts(&kept.message)
                    && entry.run <= max_run_number
                {
                    run.handle_earlier(entry, kept.id.origin);
                }
            }
            run.page_ends.push(page.end);
            // A known writer means that the run's beginning was found.
            if run.writer.is_some() || page.older != Older::Kept {
                return (run.number > 0).then_some(run);
            }
            page = topic.history(Some(&page.start), PAGE_ENTRIES);
        }
    }

    /// Handles an entry of the node `origin` that precedes all that were handled.
    fn handle_earlier(&mut self, entry: StreamEntry, origin: NodeId) {
        if entry.run < self.number || matches!(entry.step, EntryKind::Notice(_)) {
            return;
        }
        if entry.run > self.number {
            self.number = entry.run;
            self.writer = None;
            self.has_ended = false;
            self.is_merged = false;
        }
        match entry.step {
            EntryKind::Start(node) => {
                self.writer = node.parse().ok();
                self.ends_itself = entry.ends_itself;
            }
            EntryKind::Parts(..) | EntryKind::Notice(_) => {}
            EntryKind::End(_) => self.has_ended = true,
            EntryKind::Merged(Merged { end, first, .. }) => {
                self.has_ended = true;
                self.is_merged |= end.is_some();
                if self.is_merged && first == 0 {
                    self.writer = Some(origin);
                    self.ends_itself = true;
                }
            }
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the entries, the first one first. They stay in the topic's history until they are taken, so a reader
    /// that takes nothing costs little.
    pub(super) fn into_entries(self, topic: Topic) -> Backlog {
        let Self { page_ends, is_merged, has_ended, .. } = self;
        Backlog { topic, page_ends, page: Vec::new().into_iter(), is_merged, has_end: has_ended }
    }
}

/// The entries that a run had when its reader began.
#[derive(Debug)]
pub(super) struct Backlog {
    topic: Topic,
    page_ends: Vec<Position>,
    page: std::vec::IntoIter<PublishedMessage>,
    /// True if only merged entries are returned. The others may be dropped at any moment.
    pub(super) is_merged: bool,
    /// True if the run had ended.
    pub(super) has_end: bool,
}

impl Iterator for Backlog {
    type Item = StreamEntry;

    /// Returns the next kept entry of the text stream, oldest first. Loads the next page of the history when needed.
    fn next(&mut self) -> Option<StreamEntry> {
        loop {
            let mut entries = self.page.by_ref().filter_map(|message| StreamEntry::of(&message));
            let is_merged = |entry: &StreamEntry| matches!(entry.step, EntryKind::Merged(_));
            if let Some(entry) = entries.find(|entry| !self.is_merged || is_merged(entry)) {
                return Some(entry);
            }
            let end = self.page_ends.pop()?;
            self.page = self.topic.history(Some(&end), PAGE_ENTRIES).messages.into_iter();
        }
    }
}
