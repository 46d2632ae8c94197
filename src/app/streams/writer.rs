//! Writing a stream, and stopping it.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tracing::Span;

use super::{
    TextStream,
    entry::{Entry, Run, Step, StreamEnd},
};
use crate::{
    app::{
        subscription::{Subscription, SubscriptionEvent},
        topic::{PublishError, Receipt, Topic},
    },
    base::clock,
    proto::StartAt,
};

/// How long parts are gathered into one message, at first. Each message adds [`SLOWER_EACH`], so that the messages
/// of an hour fit into a history.
const GATHER_FOR: Duration = Duration::from_millis(30);
const SLOWER_EACH: Duration = Duration::from_micros(100);

/// The most messages and bytes of a run. With the overhead of messages, they fit into a topic's default limits.
const MAX_MESSAGES: u32 = 9_000;
const MAX_BYTES: usize = 8 << 20;

/// The longest part, and the size from which no more parts are added to a message, in bytes. Twice this fits
/// into a message even if each byte is escaped.
const PART_BYTES: usize = 64 << 10;

/// How long a start waits until all nodes know of it.
const KNOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// How many parts may wait for the next message.
const WAITING_PARTS: usize = 256;

/// The writer of a [`TextStream`]. If it is dropped before its end, the stream has [failed](StreamEnd::Failed).
#[derive(Debug)]
#[must_use = "a writer that is dropped fails its stream"]
pub struct StreamWriter {
    run: u64,
    orders: mpsc::Sender<Order>,
    ended: watch::Receiver<Option<StreamEnd>>,
}

#[derive(Debug)]
enum Order {
    Append(String),
    End(StreamEnd),
}

/// The stream has ended in another way than its writer wanted. Stop the work.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum StreamError {
    /// Somebody has stopped the stream, or has started it again.
    #[error("the stream was stopped")]
    Stopped,
    /// The stream is too long, or this node is shutting down.
    #[error("the stream has failed: {0}")]
    Failed(String),
}

impl TextStream {
    /// Starts the stream, and returns its writer once all nodes know of it.
    /// If the stream was started before, on any node, that run is
    /// [stopped](StreamEnd::Stopped), and new readers get this one.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was started.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream may have been started, and has then failed.
    pub async fn start(&self) -> Result<StreamWriter, PublishError> {
        let hub = &self.topic.hub;
        let last = Run::latest(&self.topic).map_or(0, |run| run.number);
        let today = clock::calendar().duration_since(UNIX_EPOCH).unwrap_or_default();
        let run = last.saturating_add(1).max(today.as_micros() as u64);
        let others = self.topic.subscribe(StartAt::Now);
        let (id, _) =
            Entry { run, step: Step::Start(hub.id().to_string()) }.publish(&self.topic)?;
        let (orders, taken) = mpsc::channel(WAITING_PARTS);
        let (end, ended) = watch::channel(None);
        let task = Task { topic: self.topic.clone(), run, parts: 0, messages: 0, bytes: 0 };
        hub.tasks().spawn(Span::current(), async move {
            end.send_replace(Some(task.run(taken, others).await));
        });
        // Otherwise a reader on another node could take the run before for the latest.
        let receipt = Receipt::new(id, Arc::clone(hub));
        let others = self.cluster.members().current().members().len().saturating_sub(1);
        let _ = tokio::time::timeout(KNOWN_TIMEOUT, receipt.stored(others)).await; // A node may just have died.
        Ok(StreamWriter { run, orders, ended })
    }

    /// Stops the stream, on whichever node its writer is. What was written stays readable, and the writer's next
    /// call fails. Returns false if no stream is running.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was stopped.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was stopped.
    #[doc(alias = "abort", alias = "cancel")]
    pub async fn stop(&self) -> Result<bool, PublishError> {
        let Some(run) = self.find(|_| true).await.filter(|run| !run.has_ended()) else {
            return Ok(false);
        };
        Entry { run: run.number, step: Step::End(StreamEnd::Stopped) }.publish(&self.topic)?;
        Ok(true)
    }
}

impl StreamWriter {
    /// Returns the id of this run. [Readers](super::StreamReader::id) have the same, and the AI SDK takes it for the
    /// id of the message.
    pub fn id(&self) -> String {
        self.run.to_string()
    }

    /// Appends a part. Readers get it within some tens of milliseconds, as it is, unless it has more than 64 KiB:
    /// then they get it in pieces. Waits if parts come much faster than a person can read.
    ///
    /// # Errors
    ///
    /// [`StreamError`]: the stream has ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future may leave out the part, or the end of a long one.
    pub async fn append(&mut self, part: impl AsRef<str>) -> Result<(), StreamError> {
        let mut rest = part.as_ref();
        while !rest.is_empty() {
            let (piece, after) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
            if self.orders.send(Order::Append(piece.to_owned())).await.is_err() {
                return Err(self.stopped().await);
            }
            rest = after;
        }
        Ok(())
    }

    /// Ends the stream as [finished](StreamEnd::Finished).
    ///
    /// # Errors
    ///
    /// [`StreamError`]: the stream had ended before.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream ends as finished or as failed.
    pub async fn finish(mut self) -> Result<(), StreamError> {
        let _ = self.orders.send(Order::End(StreamEnd::Finished)).await; // The end below says why not.
        let end = self.end().await;
        if end == StreamEnd::Finished { Ok(()) } else { Err(error_of(end)) }
    }

    /// Ends the stream as [failed](StreamEnd::Failed), unless it has ended before. Readers see the first
    /// 1,000 bytes of `reason`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream fails with a general reason.
    pub async fn fail(mut self, reason: &str) {
        let reason = reason[..reason.floor_char_boundary(1_000)].to_owned();
        let _ = self.orders.send(Order::End(StreamEnd::Failed(reason))).await; // It has ended before.
        self.end().await;
    }

    /// Waits until the stream has ended without its writer. Use it in a `select!`, to give up a slow source at once.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn stopped(&mut self) -> StreamError {
        error_of(self.end().await)
    }

    async fn end(&mut self) -> StreamEnd {
        let end = self.ended.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        end.unwrap_or_else(shutting_down)
    }
}

fn error_of(end: StreamEnd) -> StreamError {
    match end {
        StreamEnd::Failed(reason) => StreamError::Failed(reason),
        StreamEnd::Finished | StreamEnd::Stopped => StreamError::Stopped,
    }
}

fn shutting_down() -> StreamEnd {
    StreamEnd::Failed("the writer's node is shutting down".to_owned())
}

/// Publishes what a writer appends.
struct Task {
    topic: Topic,
    run: u64,
    /// How much was published.
    parts: usize,
    messages: u32,
    bytes: usize,
}

impl Task {
    /// Returns how the run has ended. `others` has all entries of the stream.
    async fn run(
        mut self,
        mut orders: mpsc::Receiver<Order>,
        mut others: Subscription,
    ) -> StreamEnd {
        let mut due = clock::now();
        loop {
            let next = async {
                tokio::time::sleep_until(due.into()).await;
                orders.recv().await
            };
            let first = tokio::select! {
                biased;
                end = ended_elsewhere(self.run, &mut others) => return end,
                order = next => order,
            };
            if let Some(end) = self.publish(first, &mut orders) {
                let entry = Entry { run: self.run, step: Step::End(end.clone()) };
                return entry.publish(&self.topic).map_or_else(|_| shutting_down(), |_| end);
            }
            due = clock::now() + GATHER_FOR + SLOWER_EACH * self.messages;
        }
    }

    /// Publishes the parts that wait. Returns the end of the run, if it has come.
    fn publish(
        &mut self,
        first: Option<Order>,
        orders: &mut mpsc::Receiver<Order>,
    ) -> Option<StreamEnd> {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        let mut order = first;
        let end = loop {
            match order {
                None => break Some(StreamEnd::Failed("the writer has given up".to_owned())),
                Some(Order::End(end)) => break Some(end),
                Some(Order::Append(part)) => {
                    bytes += part.len();
                    parts.push(part);
                }
            }
            if bytes >= PART_BYTES {
                break None;
            }
            let Ok(next) = orders.try_recv() else { break None };
            order = Some(next);
        };
        if parts.is_empty() {
            return end;
        }
        if self.messages >= MAX_MESSAGES || self.bytes >= MAX_BYTES {
            return Some(StreamEnd::Failed("the stream is too long".to_owned()));
        }
        let first = self.parts;
        (self.parts, self.messages) = (first + parts.len(), self.messages + 1);
        match (Entry { run: self.run, step: Step::Parts(first, parts) }).publish(&self.topic) {
            Ok((_, bytes)) => self.bytes += bytes,
            Err(error) => return Some(StreamEnd::Failed(error.to_string())),
        }
        end
    }
}

/// Waits until a run is stopped or replaced, or its node ends.
async fn ended_elsewhere(run: u64, entries: &mut Subscription) -> StreamEnd {
    while let Some(event) = entries.next().await {
        if let SubscriptionEvent::Message(message) = event
            && let Some(entry) = Entry::of(&message)
            && (entry.run > run || entry.run == run && matches!(entry.step, Step::End(_)))
        {
            return StreamEnd::Stopped;
        }
    }
    shutting_down()
}
