//! [`TextStream`]: a text that one writer produces piece by piece, and that ends.
//!
//! A stream is a topic with a history. Its messages are the entries of its runs: a start, parts, an end, and then the
//! merged text, which replaces the others.
//! Each call of `start` begins a new run, and readers read the latest one.
//!
//! Messages of different nodes have no common order. So only the writer ends a run, and others ask it to.

mod entry;
mod merging;
mod reader;
#[cfg(feature = "control")]
pub(crate) mod report;
mod responses;
mod writer;

use std::{sync::Arc, time::Duration};

use super::{members::Members, session::ClusterHandle, topic::Topic};
use crate::{
    id::{InvalidTopicName, TopicName},
    proto::{History, streams::STREAMS},
};

pub use self::{
    reader::{StreamEvent, StreamReader},
    responses::StreamBody,
    writer::{StreamError, StreamWriter},
};

/// How much of a stream is kept by default. A writer stays below both sizes, also with the merged text.
pub(crate) const KEPT: History =
    History { messages: 10_000, bytes: 24 << 20, kept_for: Duration::from_secs(3_600) };

/// A text that one writer produces piece by piece, such as the answer of a language model. Cheap to clone.
///
/// Readers on any node get it from its beginning, or from where they have stopped, and always learn how it has
/// ended. A stream is kept for an hour from its end: see [`Builder::streams_kept_for`](crate::Builder::streams_kept_for).
///
/// Every node stores the stream as the history of a topic below `@stream/`. Once that expires, readers find the stream
/// missing or failed. They never get a text without its beginning.
///
/// A stream fails beyond 8 MiB, or after about an hour of steady writing. At its memory limit, a node can evict
/// streams early. If the writer's node dies, readers see the failure within 5 s.
///
/// # Examples
///
/// ```
/// use exosphere::StreamEvent;
///
/// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
/// let answer = node.cluster().stream("answer/42")?;
/// let mut writer = answer.start().await?;
/// writer.append("Hello, ").await?;
/// writer.append("world").await?;
/// writer.finish().await?;
///
/// if let Some(mut reader) = answer.read().await {
///     while let Some(StreamEvent::Part(part)) = reader.next().await {
///         print!("{part}");
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[doc(alias = "resumable", alias = "tokens")]
pub struct TextStream {
    topic: Topic,
    members: Members,
}

impl TextStream {
    pub(crate) fn new(topic: Topic) -> Self {
        let roster = topic.hub.gate().roster.get().expect("a node gossips before it has topics");
        Self { members: Members::new(roster.clone()), topic }
    }
}

#[cfg(feature = "live")]
impl Topic {
    /// Returns the stream that this topic's channel has declared with [`Channel::stream`](crate::live::Channel::stream).
    /// Pages read it on their connection, behind the channel's guard.
    ///
    /// # Errors
    ///
    /// [`StreamError::Failed`]: the channel has no such stream, or the two names have over 245 bytes together.
    pub fn stream(&self, name: &str) -> Result<TextStream, StreamError> {
        if !self.hub.gate().channels.of(self.name()).is_some_and(|kind| kind.has_stream(name)) {
            return Err(StreamError::Failed(crate::hub::ChannelKind::why_no_stream(name)));
        }
        let topic = format!("{}{}/{name}", crate::proto::streams::CHANNEL_STREAMS, self.name());
        let topic = TopicName::parse(&topic).map_err(|why| StreamError::Failed(why.to_string()))?;
        Ok(TextStream::new(Self::new(topic, Arc::clone(&self.hub))))
    }
}

impl ClusterHandle {
    /// Returns the stream called `name`, whether it was started or not. Two names are two streams, also `42` and `/42`.
    /// It belongs to no channel, so your own routes serve and guard it.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`]: the name must follow the rules for topics, so a trailing `/` is invalid. It may have 247
    /// bytes, or 245 if it begins with `/` or `%`.
    pub fn stream(&self, name: &str) -> Result<TextStream, InvalidTopicName> {
        let name = TopicName::parse(&topic_of(name))?;
        Ok(TextStream::new(Topic::new(name, Arc::clone(&self.directory.hub))))
    }
}

/// Returns the name of a stream's topic, which may be invalid.
pub(crate) fn topic_of(name: &str) -> String {
    // No topic has an empty segment, so a first slash is escaped, and with it the character that escapes.
    match name.split_at_checked(1) {
        Some(("/", rest)) => format!("{STREAMS}%2F{rest}"),
        Some(("%", rest)) => format!("{STREAMS}%25{rest}"),
        _ => format!("{STREAMS}{name}"),
    }
}
