//! The messages in the topic of a text stream.
//!
//! The core reads the first two fields of a message without parsing it, so their order is fixed.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The query by which a client stops a channel's stream. Its data is the stream's name and the run's id.
pub(crate) const STOP_QUERY: &str = "exosphere:stop";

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

impl StreamEnd {
    pub(crate) fn writer_gone() -> Self {
        Self::Failed("the writer's node is gone".to_owned())
    }

    pub(crate) fn not_kept() -> Self {
        Self::Failed("a part of the stream is no longer kept".to_owned())
    }
}

/// One message of a stream.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct StreamEntry {
    /// The run that it belongs to. A later run has a higher number.
    pub(crate) run: u64,
    #[serde(flatten)]
    pub(crate) step: EntryKind,
    /// The parts that are JSON, by their places in the step. The step has an empty text for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) json: Vec<(usize, Value)>,
    /// Set in a start if the writer publishes the end when it is stopped or replaced. Stores of 0.1.0 lack this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ends_itself: bool,
    /// In a writer's end, how many parts the run has. Stores of 0.2.2 lack this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<usize>,
}

impl StreamEntry {
    pub(crate) const fn new(run: u64, step: EntryKind) -> Self {
        let ends_itself = matches!(step, EntryKind::Start(_));
        Self { run, step, json: Vec::new(), ends_itself, count: None }
    }
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EntryKind {
    /// The run begins, and its writer is on this node.
    Start(String),
    /// The number of the first of some parts, and those parts.
    Parts(usize, Vec<String>),
    End(StreamEnd),
    Notice(WriterNotice),
    Merged(Merged),
}

/// A notice from others to the writer of a run. It is not a part of the run.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum WriterNotice {
    /// The writer is to end the run as stopped.
    Stop,
    /// A reader has taken the writer's node for gone.
    Gone,
}

/// Parts of a run that has ended, as one text. Only a long run has more than one of these.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Merged {
    /// Set in the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<StreamEnd>,
    /// The number of its first part, and that of the part after its last.
    pub(crate) first: usize,
    pub(crate) next: usize,
    pub(crate) text: String,
    /// One bit for each byte of the text, which is set if a part ends there. In base64.
    pub(crate) cuts: String,
}
