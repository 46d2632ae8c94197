//! What the core and a transport exchange: the key of an attachment, batches, gaps and marks.

use std::sync::Arc;

use crate::{
    id::TopicName,
    proto::{Entry, Position, StoredPush},
};

/// An attachment's key among those of its node. It means nothing on other nodes, and is never used again.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct AttachmentKey {
    pub(in crate::proto) index: usize,
    pub(in crate::proto) generation: u64,
}

impl AttachmentKey {
    /// Returns a number that distinguishes the attachment from all others of its node.
    pub(in crate::proto) fn number(self) -> u64 {
        self.generation
    }
}

/// A gap: messages for a session were dropped, and the session continues after them.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Gap {
    /// The topic.
    pub topic: TopicName,
    /// The position up to which the session has the messages.
    pub from: Position,
    /// The position at which it continues. Some messages in between are gone.
    pub to: Position,
}

/// The data that a transport must write next.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Batch {
    /// Messages, in the order in which they are to be written.
    pub entries: Vec<Arc<Entry>>,
    /// Fleeting messages, to be written before the others.
    pub fleeting: Vec<Arc<Entry>>,
    /// The gaps of which the client must be notified.
    pub gaps: Vec<Gap>,
    /// The acknowledgements to send for the client's stored pushes.
    pub acknowledged: Vec<StoredPush>,
    /// A frame that shows the client who is present. The runtime adds it.
    pub presence: Option<Arc<str>>,
    /// The mark that follows the messages, and the position it confirms in one topic. The runtime adds it.
    pub mark: Option<(Mark, Option<Position>)>,
    /// True if there may be more messages, which exceed the budget.
    pub more: bool,
    /// True if some topics were skipped, because the session's previous owner has not yet reported
    /// the client's position in them.
    pub is_partial: bool,
    /// True if there is a gap because the connected client was too slow.
    pub(in crate::proto) is_late: bool,
    /// True if a client that delays its confirmations must be asked to confirm now.
    pub(crate) hurry: bool,
    /// True if the client needs a sign of life now, because its posts wait for its handler.
    pub(crate) shows_life: bool,
}

impl Batch {
    /// Returns whether there is nothing to write: no message, gap, acknowledgement or presence, and neither of the
    /// signals `hurry` and `shows_life`.
    pub fn is_empty(&self) -> bool {
        let has_messages = !self.entries.is_empty() || !self.gaps.is_empty();
        !has_messages
            && self.fleeting.is_empty()
            && self.acknowledged.is_empty()
            && self.presence.is_none()
            && !self.hurry
            && !self.shows_life
    }
}

/// The size limits of one batch.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "any value is right")]
pub struct Budget {
    /// The maximum number of messages.
    pub messages: usize,
    /// The byte limit. The message that reaches it is the last one of the batch.
    pub bytes: usize,
}

impl Budget {
    /// Returns whether another message may be taken.
    pub(in crate::proto) fn has_room(self) -> bool {
        self.messages > 0 && self.bytes > 0
    }

    /// Deducts a message from the budget.
    pub(in crate::proto) fn spend(&mut self, entry: &Entry) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(entry.message().len());
    }
}

/// The number of a mark, counted from one for each attachment.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Mark(u64);

impl Mark {
    /// Creates the mark with this number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number of this mark.
    pub const fn get(self) -> u64 {
        self.0
    }
}
