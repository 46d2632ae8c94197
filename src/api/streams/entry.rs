//! The messages in the topic of a stream, and the run that they add up to.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    api::{
        subscription::PublishedMessage,
        topic::{PublishError, Topic},
    },
    id::{MessageId, NodeId},
    message::Message,
    proto::{Older, Position, Recipients},
};

/// How a stream has ended.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "end", content = "reason", rename_all = "lowercase")]
#[non_exhaustive]
pub enum StreamEnd {
    /// The writer has written all that it wanted to.
    Finished,
    /// The writer has failed or was dropped, its node is gone, or a limit has removed a part. Readers see the reason.
    Failed(String),
    /// Somebody has stopped the stream, or has started it again.
    Stopped,
}

/// One message of a stream.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct StreamEntry {
    /// The run that it belongs to. A later run has a higher number.
    pub(super) run: u64,
    #[serde(flatten)]
    pub(super) step: EntryKind,
    /// The parts that are JSON, by their places in the step. The step has an empty text for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) json: Vec<(usize, Value)>,
    /// Set in a start if the writer publishes the end when it is stopped or replaced. Stores of 0.1.0 lack this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) ends_itself: bool,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum EntryKind {
    /// The run begins, and its writer is on this node.
    Start(String),
    /// The number of the first of some parts, and those parts.
    Parts(usize, Vec<String>),
    End(StreamEnd),
    Notice(WriterNotice),
}

/// A notice from others to the writer of a run. It is not a part of the run.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum WriterNotice {
    /// The writer is to end the run as stopped.
    Stop,
    /// A reader has taken the writer's node for gone.
    Gone,
}

pub(super) fn writer_gone_failure() -> StreamEnd {
    StreamEnd::Failed("the writer's node is gone".to_owned())
}

impl StreamEntry {
    pub(super) const fn new(run: u64, step: EntryKind) -> Self {
        Self { run, ends_itself: matches!(step, EntryKind::Start(_)), step, json: Vec::new() }
    }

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
            for StreamEntry { run: number, step, ends_itself, .. } in page
                .messages
                .iter()
                .rev()
                .filter_map(|kept| StreamEntry::parse_without_parts(&kept.message))
            {
                if number > max_run_number || matches!(step, EntryKind::Notice(_)) {
                    continue;
                }
                if number > run.number {
                    (run.number, run.writer, run.has_ended) = (number, None, false);
                }
                match step {
                    _ if number < run.number => {}
                    EntryKind::Start(node) => {
                        run.writer = node.parse().ok();
                        run.ends_itself = ends_itself;
                    }
                    EntryKind::Parts(..) | EntryKind::Notice(_) => {}
                    EntryKind::End(_) => run.has_ended = true,
                }
            }
            run.page_ends.push(page.end);
            // Only the run's start names its writer, so a known writer means that the start was found.
            if run.writer.is_some() || page.older != Older::Kept {
                return (run.number > 0).then_some(run);
            }
            page = topic.history(Some(&page.start), PAGE_ENTRIES);
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the entries, the first one first. They stay in the topic's history until they are taken, so a reader
    /// that takes nothing costs little.
    pub(super) fn into_entries(self, topic: Topic) -> Backlog {
        Backlog { topic, page_ends: self.page_ends, page: Vec::new().into_iter() }
    }
}

/// The entries that a run had when its reader began.
#[derive(Debug)]
pub(super) struct Backlog {
    topic: Topic,
    page_ends: Vec<Position>,
    page: std::vec::IntoIter<PublishedMessage>,
}

impl Iterator for Backlog {
    type Item = StreamEntry;

    /// Returns the next kept entry of the text stream, oldest first. Loads the next page of the history when needed.
    fn next(&mut self) -> Option<StreamEntry> {
        loop {
            if let Some(entry) = self.page.find_map(|message| StreamEntry::of(&message)) {
                return Some(entry);
            }
            let end = self.page_ends.pop()?;
            self.page = self.topic.history(Some(&end), PAGE_ENTRIES).messages.into_iter();
        }
    }
}
