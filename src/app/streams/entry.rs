//! The messages in the topic of a stream, and the run that they add up to.

use serde::{Deserialize, Serialize};

use crate::{
    app::{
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
pub(super) struct Entry {
    /// The run that it belongs to. A later run has a higher number.
    pub(super) run: u64,
    #[serde(flatten)]
    pub(super) step: Step,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Step {
    /// The run begins, and its writer is on this node.
    Start(String),
    /// The number of the first of some parts, and those parts.
    Parts(usize, Vec<String>),
    End(StreamEnd),
}

impl Entry {
    /// Returns `None` for a message that something else has published to the topic.
    pub(super) fn of(message: &PublishedMessage) -> Option<Self> {
        message.message.parse_json().ok()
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

/// What is kept of the latest run of a stream.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) number: u64,
    /// The writer's node. `None` if the start is no longer kept.
    pub(super) writer: Option<NodeId>,
    /// The steps, the first one first.
    pub(super) steps: Vec<Step>,
    /// The position behind them.
    pub(super) end: Position,
}

impl Run {
    /// Reads the history of a topic backwards, up to the start of the latest run.
    pub(super) fn latest(topic: &Topic) -> Option<Self> {
        let mut page = topic.history(None, usize::MAX);
        let mut run = Self { number: 0, writer: None, steps: Vec::new(), end: page.end.clone() };
        loop {
            for Entry { run: number, step } in page.messages.iter().rev().filter_map(Entry::of) {
                if number > run.number {
                    (run.number, run.writer, run.steps) = (number, None, Vec::new());
                }
                match step {
                    _ if number < run.number => {}
                    Step::Start(node) => run.writer = node.parse().ok(),
                    step => run.steps.push(step),
                }
            }
            if run.writer.is_some() || page.older != Older::Kept {
                run.steps.reverse();
                return (run.number > 0).then_some(run);
            }
            page = topic.history(Some(&page.start), usize::MAX);
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::End(_)))
    }
}
