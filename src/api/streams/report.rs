//! What operators see of a stream. Unlike a reader, this never waits, and publishes nothing.

use std::sync::Arc;

use crate::{
    api::reports::StreamReport,
    id::NodeId,
    message::stream::{EntryKind, Merged, StreamEnd, StreamEntry},
    proto::{
        self,
        streams::{CHANNEL_STREAMS, STREAMS, channel_and_name},
    },
};

/// How much of the end of a text is shown, in bytes.
const MAX_TEXT_BYTES: usize = 64 << 10;

/// How many bytes of messages are read for that. Parts of JSON add nothing to the text.
const MAX_READ_BYTES: usize = 1 << 20;

/// The kept messages of a stream's latest run. There is at least one.
pub(crate) struct KeptRun {
    number: u64,
    messages: Vec<Arc<proto::Entry>>,
    end: Option<StreamEnd>,
}

impl KeptRun {
    /// Collects the messages of the latest run in the log of a text stream's topic. A run is one writing of the stream,
    /// from a start to its end. `None` if the log has no run.
    pub(crate) fn latest(log: Vec<Arc<proto::Entry>>) -> Option<Self> {
        let mut latest = Self { number: 0, messages: Vec::new(), end: None };
        let mut merged = Vec::new();
        for kept in log {
            let Some(StreamEntry { run, step, .. }) =
                StreamEntry::parse_without_parts(kept.message())
            else {
                continue;
            };
            if matches!(step, EntryKind::Notice(_)) {
                continue;
            }
            if run > latest.number {
                latest = Self { number: run, messages: Vec::new(), end: None };
                merged.clear();
            }
            match step {
                _ if run < latest.number => {}
                EntryKind::Merged(Merged { end, .. }) => {
                    merged.push(kept);
                    if end.is_some() || latest.messages.is_empty() {
                        latest.messages.clone_from(&merged);
                        latest.end = end;
                    }
                }
                _ if latest.end.is_some() => {}
                step => {
                    latest.messages.push(kept);
                    if let EntryKind::End(end) = step {
                        latest.end = Some(end);
                    }
                }
            }
        }
        (latest.number > 0).then_some(latest)
    }

    /// Returns the operator's report on this run (one writing) of a text stream, without the text. A run that has not
    /// ended counts as failed if its writer's node is not alive.
    pub(crate) fn report(&self, is_alive: impl Fn(NodeId) -> bool) -> StreamReport {
        let first = &self.messages[0];
        let writer = first.id().origin;
        let end = self.end.clone().or_else(|| (!is_alive(writer)).then(StreamEnd::writer_gone));
        let (state, reason) = match end {
            None => ("running", None),
            Some(StreamEnd::Finished) => ("finished", None),
            Some(StreamEnd::Stopped) => ("stopped", None),
            Some(StreamEnd::Failed(reason)) => ("failed", Some(reason)),
        };
        StreamReport {
            name: name_of(first.topic().as_str()),
            run: self.number.to_string(),
            state,
            reason,
            writer: writer.to_string(),
            started_ms: self.number / 1_000, // Runs are numbered by the time, in microseconds.
            bytes: self.messages.iter().map(|kept| kept.message().len()).sum(),
            text: None,
            cut: false,
        }
    }

    /// Returns the last `MAX_TEXT_BYTES` or fewer of the stream's text, and whether the beginning is missing.
    pub(crate) fn text(&self) -> (String, bool) {
        let mut pieces = Vec::new();
        let mut read_bytes = 0;
        let mut has_start = false;
        for kept in self.messages.iter().rev() {
            if read_bytes >= MAX_READ_BYTES {
                break;
            }
            read_bytes += kept.message().len();
            match kept.message().parse_json() {
                Ok(StreamEntry { step: EntryKind::Parts(_, parts), .. }) => {
                    pieces.push(parts.concat())
                }
                Ok(StreamEntry { step: EntryKind::Start(_), .. }) => has_start = true,
                Ok(StreamEntry { step: EntryKind::Merged(merged), .. }) => {
                    has_start = merged.first == 0;
                    pieces.push(merged.text);
                }
                _ => {}
            }
        }
        let mut text: String = pieces.into_iter().rev().collect();
        let from = text.ceil_char_boundary(text.len().saturating_sub(MAX_TEXT_BYTES));
        (text.split_off(from), from > 0 || !has_start)
    }
}

/// Returns the name of the text stream that has this topic. Unescapes a leading slash or percent sign. The name of a
/// channel's stream begins with that channel.
fn name_of(topic: &str) -> String {
    if channel_and_name(topic).is_some() {
        return topic[CHANNEL_STREAMS.len()..].to_owned();
    }
    let name = topic.strip_prefix(STREAMS).unwrap_or(topic);
    match name.split_at_checked(3) {
        Some(("%2F", rest)) => format!("/{rest}"),
        Some(("%25", rest)) => format!("%{rest}"),
        _ => name.to_owned(),
    }
}
