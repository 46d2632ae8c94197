//! Writing a stream, and stopping it.
//!
//! An *entry* is a message in the stream's topic. A *part* is what the writer appends: a text or a JSON value. A
//! *notice* is an entry that others address to the writer.

use std::{
    mem,
    sync::{Arc, atomic::Ordering},
    time::{Duration, UNIX_EPOCH},
};

use serde::Serialize;
use serde_json::Value;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tracing::Span;

use super::{StreamEvent, TextStream, entry::StreamRun, merging::Merger};
use crate::{
    api::{
        members::Members,
        subscription::{Subscription, SubscriptionEvent},
        topic::{PublishError, Receipt, Topic},
    },
    base::clock,
    id::{MessageId, NodeId},
    message::stream::{EntryKind, StreamEnd, StreamEntry, WriterNotice},
    proto::{Act, MemberState, Reach, StartAt},
};

/// How long parts are gathered into one message, at first. Each message adds [`SLOWER_EACH`], so that the messages
/// of an hour fit into a history.
const BATCH_FOR: Duration = Duration::from_millis(30);
const SLOWER_EACH: Duration = Duration::from_micros(100);

/// The most messages and bytes of a run. With the overhead of messages, they fit into a topic's default limits.
const MAX_MESSAGES: u32 = 9_000;
const MAX_BYTES: usize = 8 << 20;

/// The longest part, and the size from which no more parts are added to a message, in bytes. Twice this fits
/// into a message even if each byte is escaped.
pub(super) const PART_BYTES: usize = 64 << 10;

/// The longest part of JSON, in bytes. It fits into a message beside the texts.
const JSON_BYTES: usize = 512 << 10;

/// How long a start waits until all nodes know of it.
const KNOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a stop waits for the writer, and a writer whose process was paused for its peers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How often an idle writer reads the clock, and from which delay it assumes that its process was paused. Readers may
/// have given it up then.
const AWAKE_EVERY: Duration = Duration::from_millis(500);
const PAUSED_FROM: Duration = Duration::from_secs(2);

/// Among how many numbers a run picks its own, if the time of day is too low.
const RUN_SPREAD: u64 = 1 << 16;

/// How many parts may wait for the next message.
const WAITING_PARTS: usize = 256;

/// The writer of a [`TextStream`]. If it is dropped before its end, the stream has [failed](StreamEnd::Failed).
///
/// If the writer's node hangs until readers time out, the writer also gets an error.
#[derive(Debug)]
#[must_use = "a writer that is dropped fails its stream"]
pub struct StreamWriter {
    run: u64,
    commands: mpsc::Sender<WriterCommand>,
    ended: watch::Receiver<Option<StreamEnd>>,
}

#[derive(Debug)]
enum WriterCommand {
    Append(String),
    /// A value, and its length as text.
    AppendJson(Value, usize),
    End(StreamEnd),
}

/// The stream has ended in another way than its writer wanted. Stop the work.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum StreamError {
    /// Somebody has stopped the stream, or has started it again.
    #[error("the stream was stopped")]
    Stopped,
    /// The stream is too long or unknown, or this node is shutting down.
    #[error("the stream has failed: {0}")]
    Failed(String),
}

debug_as_sentence!(StreamError);

impl TextStream {
    /// Starts the stream, and returns its writer once all nodes know of it.
    /// If the stream was started before, on any node, that run is
    /// [stopped](StreamEnd::Stopped), and new readers get this one.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was started. A node that [drains](crate::Node::drain) returns
    /// [`ShuttingDown`](PublishError::ShuttingDown) once its clients have left, because it could not finish the stream.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream may have been started, and has then failed.
    pub async fn start(&self) -> Result<StreamWriter, PublishError> {
        let hub = &self.topic.hub;
        if self.is_about_to_stop() {
            return Err(PublishError::ShuttingDown);
        }
        hub.until_first_write().await;
        let previous_run = StreamRun::latest(&self.topic).map_or(0, |run| run.number);
        let since_epoch = clock::calendar().duration_since(UNIX_EPOCH).unwrap_or_default();
        let run = next_run_number(previous_run, hub.id(), since_epoch);
        let stream_entries = self.topic.subscribe(StartAt::Now);
        let (id, _) =
            StreamEntry::new(run, EntryKind::Start(hub.id().to_string())).publish(&self.topic)?;
        let (commands, command_receiver) = mpsc::channel(WAITING_PARTS);
        let (end, ended) = watch::channel(None);
        let task = WriterTask {
            topic: self.topic.clone(),
            members: self.members.renewed(),
            merger: Merger::default(),
            run,
            published_parts: 0,
            published_messages: 0,
            published_bytes: 0,
        };
        let counted = (hub.count_writer(), hub.own_work.begin_stream());
        hub.tasks().spawn(Span::current(), async move {
            end.send_replace(Some(task.run(command_receiver, stream_entries).await));
            drop(counted);
        });
        // Otherwise a reader on another node could take the run before for the latest.
        let receipt = Receipt::new(id, Arc::clone(hub));
        let others = self.members.with_unannounced().members().len().saturating_sub(1);
        let _ = tokio::time::timeout(KNOWN_TIMEOUT, receipt.stored(others)).await; // A node may just have died.
        hub.secure(Reach::Copies).await?;
        Ok(StreamWriter { run, commands, ended })
    }

    /// Stops the stream, on whichever node its writer is. What was written stays readable, and the writer's next
    /// call fails. Waits for the writer, for five seconds at most. Returns false if no stream is running, or if it has
    /// ended in another way meanwhile.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was stopped.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream may still be stopped.
    #[doc(alias = "abort", alias = "cancel")]
    pub async fn stop(&self) -> Result<bool, PublishError> {
        self.try_stop_if(|_| true).await
    }

    /// Does the same as [`stop`](Self::stop), but only to the run with this [id](StreamWriter::id). So a stop that
    /// comes late spares the next answer.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was stopped.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream may still be stopped.
    pub async fn stop_run(&self, id: &str) -> Result<bool, PublishError> {
        self.try_stop_if(|run| id.parse() == Ok(run.number)).await
    }

    /// Returns whether the stream was started, has no end yet, and its writer's node is alive.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn is_running(&self) -> bool {
        let Some(run) = self.find(|_| true).await else { return false };
        !run.has_ended() && self.has_writer(&run).await
    }

    /// Returns whether this node drains, and only its streams keep it running.
    fn is_about_to_stop(&self) -> bool {
        let hub = &self.topic.hub;
        let members = self.members.with_unannounced();
        members.get(hub.id()).is_some_and(|own| own.state() == MemberState::Draining)
            && hub.attachment_count() == 0
            && hub.runs() == 0
    }

    /// Stops the latest run (one writing) of the text stream if `is_meant` accepts it. Returns whether this call has
    /// stopped a running stream.
    ///
    /// Asks the writer to stop, and waits for the end. If the run's start is no longer kept, no reader could wait for
    /// that end, so this call publishes it.
    async fn try_stop_if(
        &self,
        is_meant: impl Fn(&StreamRun) -> bool,
    ) -> Result<bool, PublishError> {
        if !self.is_ready().await {
            return Err(PublishError::NotReady);
        }
        let Some(run) = self.find(is_meant).await.filter(|run| !run.has_ended()) else {
            return Ok(false);
        };
        let Some(writer) = run.writer else {
            StreamEntry::new(run.number, EntryKind::End(StreamEnd::Stopped))
                .publish(&self.topic)?;
            self.topic.hub.secure(Reach::Copies).await?;
            return Ok(true);
        };
        StreamEntry::new(run.number, EntryKind::Notice(WriterNotice::Stop)).publish(&self.topic)?;
        self.topic.hub.secure(Reach::Copies).await?;
        Ok(match tokio::time::timeout(ANSWER_TIMEOUT, self.end_of(run)).await.ok().flatten() {
            Some(end) => end == StreamEvent::End(StreamEnd::Stopped),
            // A writer that is only slow will still stop. One whose node has died meanwhile has failed.
            None => self.members.with_unannounced().get(writer).is_some(),
        })
    }
}

/// Returns the number for a run that `node` starts. Two runs with one number would be read as one text, so nodes
/// whose clocks are behind the `last` run must not all pick the next number.
fn next_run_number(last: u64, node: NodeId, since_1970: Duration) -> u64 {
    let micros = since_1970.as_micros() as u64;
    let step = 1 + node.to_bits().wrapping_add(micros) % RUN_SPREAD;
    last.saturating_add(step).max(micros)
}

impl StreamWriter {
    /// Returns the id of this run. [Readers](super::StreamReader::id) have the same, and the AI SDK takes it for the
    /// id of the message.
    pub fn id(&self) -> String {
        self.run.to_string()
    }

    /// Appends a part. Readers get it as it is, unless it has more than 64 KiB: then they get it in pieces. Waits if
    /// parts come much faster than a person can read, or pile up while this node is in a minority.
    ///
    /// Parts are sent in batches, every 30 ms at first. In the longest streams, the interval rises to about a second.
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
            if self.commands.send(WriterCommand::Append(piece.to_owned())).await.is_err() {
                return Err(self.stopped().await);
            }
            rest = after;
        }
        Ok(())
    }

    /// Appends a part that is no text, such as the AI SDK's `reasoning-delta`, `tool-input-available` or `data-*`.
    ///
    /// [`TextStream::ai_sdk_response`] passes it on as it is, in its place between the texts. An `EventSource` gets an
    /// event of the type `json`. A [`StreamReader`](super::StreamReader) skips it.
    ///
    /// Each such part ends the text before it. Leave out the SDK's `start`, `finish` and `error`, which the stream
    /// writes itself.
    ///
    /// # Errors
    ///
    /// [`StreamError`]: the stream has ended. A part of more than 512 KiB fails it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future may leave out the part.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{StreamError, StreamWriter};
    /// use serde_json::json;
    ///
    /// async fn weather(writer: &mut StreamWriter) -> Result<(), StreamError> {
    ///     writer.append_json(json!({ "type": "tool-input-available", "toolCallId": "1", "toolName": "weather", "input": { "city": "Oslo" } })).await?;
    ///     writer.append_json(json!({ "type": "tool-output-available", "toolCallId": "1", "output": { "celsius": 4 } })).await?;
    ///     writer.append("It is cold in Oslo.").await
    /// }
    /// ```
    pub async fn append_json(&mut self, part: impl Serialize) -> Result<(), StreamError> {
        let failure = |reason| WriterCommand::End(StreamEnd::Failed(reason));
        let command = match serde_json::to_value(part).map(|part| (part.to_string().len(), part)) {
            Ok((bytes, part)) if bytes <= JSON_BYTES => WriterCommand::AppendJson(part, bytes),
            Ok(_) => failure("a part of JSON has more than 512 KiB".to_owned()),
            Err(error) => failure(format!("a part cannot be written as JSON: {error}")),
        };
        let is_part = matches!(command, WriterCommand::AppendJson(..));
        if self.commands.send(command).await.is_ok() && is_part {
            Ok(())
        } else {
            Err(self.stopped().await)
        }
    }

    /// Ends the stream as [finished](StreamEnd::Finished), and waits until all of it is [safe](crate::Durability).
    ///
    /// # Errors
    ///
    /// [`StreamError`]: the stream had ended before.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream ends as finished or as failed.
    pub async fn finish(mut self) -> Result<(), StreamError> {
        let _ = self.commands.send(WriterCommand::End(StreamEnd::Finished)).await; // The end below says why not.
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
        let _ = self.commands.send(WriterCommand::End(StreamEnd::Failed(reason))).await; // It has ended before.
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
struct WriterTask {
    topic: Topic,
    members: Members,
    /// Has all published parts.
    merger: Merger,
    run: u64,
    /// How much was published.
    published_parts: usize,
    published_messages: u32,
    published_bytes: usize,
}

impl WriterTask {
    /// Publishes the writer's parts in batches until the text stream ends, then publishes that end and returns it.
    /// Batches become rarer as the stream grows. `stream_entries` receives all entries of the stream, and so shows
    /// whether somebody has stopped or restarted it.
    ///
    /// After a pause of the process or a time in a minority, first waits for the peers, because the stream may have
    /// been ended meanwhile.
    async fn run(
        mut self,
        mut commands: mpsc::Receiver<WriterCommand>,
        mut stream_entries: Subscription,
    ) -> StreamEnd {
        let mut next_batch_at = clock::now();
        let mut peers = 0;
        let end = loop {
            let awake_at = clock::now();
            let was_paused = || clock::now() > awake_at + PAUSED_FROM;
            peers = self.members.with_unannounced().members().len().saturating_sub(1).max(peers);
            let next = async {
                tokio::time::sleep_until(next_batch_at.into()).await;
                commands.recv().await
            };
            let first_command = tokio::select! {
                biased;
                end = self.ended_elsewhere(&mut stream_entries, was_paused) => break end,
                command = tokio::time::timeout(AWAKE_EVERY, next) => command,
            };
            self.until_writable().await;
            if was_paused() && peers > 0 {
                let known_paused = || true;
                tokio::select! {
                    biased;
                    end = self.ended_elsewhere(&mut stream_entries, known_paused) => break end,
                    () = self.wait_for_peers(peers) => {}
                }
            }
            let Ok(first_command) = first_command else { continue };
            if let Some(end) = self.publish(first_command, &mut commands) {
                break end;
            }
            next_batch_at = clock::now() + BATCH_FOR + SLOWER_EACH * self.published_messages;
        };
        self.until_writable().await;
        let end = match self.publish_end(&end) {
            Ok(()) if self.topic.hub.until_safe(Reach::Copies).await.is_ok() => end,
            Ok(()) => StreamEnd::Failed(PublishError::NotSafe.to_string()),
            Err(_) => shutting_down(),
        };
        let counters = self.topic.hub.counters();
        let counter = match end {
            StreamEnd::Finished => &counters.streams_finished,
            StreamEnd::Stopped => &counters.streams_stopped,
            StreamEnd::Failed(_) => &counters.streams_failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        end
    }

    /// Publishes the end, and then the merged text.
    fn publish_end(&mut self, end: &StreamEnd) -> Result<(), PublishError> {
        let entry = StreamEntry::new(self.run, EntryKind::End(end.clone()));
        StreamEntry { count: Some(self.published_parts), ..entry }.publish(&self.topic)?;
        for entry in mem::take(&mut self.merger).into_entries(self.run, end.clone()) {
            if entry.publish(&self.topic).is_err() {
                break; // The parts stay.
            }
        }
        Ok(())
    }

    /// Publishes an entry without parts, which shows that the writer is there.
    fn publish_probe(&self) -> Result<MessageId, PublishError> {
        let probe = StreamEntry::new(self.run, EntryKind::Parts(self.published_parts, Vec::new()));
        probe.publish(&self.topic).map(|(id, _)| id)
    }

    /// Waits while this node has stopped. A writer that failed then could not even publish its end.
    async fn until_writable(&self) {
        let hub = &self.topic.hub;
        hub.until_impediments(|set| set.allows(Act::Write) || !set.allows(Act::Record)).await;
    }

    /// Publishes an empty entry as a probe. Waits until `peers` other nodes have stored it and this node has caught up
    /// with them, at most for `ANSWER_TIMEOUT`.
    async fn wait_for_peers(&self, peers: usize) {
        let Ok(id) = self.publish_probe() else { return };
        let probe_stored = self
            .topic
            .hub
            .until_reported(|core| core.stored_on(id) >= peers && core.is_caught_up());
        let _ = tokio::time::timeout(ANSWER_TIMEOUT, probe_stored).await; // A peer may have died.
    }

    /// Publishes the command `first` and those queued behind it as one message, up to about `PART_BYTES`. `first` is
    /// `None` if the writer was dropped. Returns how the text stream has ended, or `None` if it goes on.
    fn publish(
        &mut self,
        first: Option<WriterCommand>,
        commands: &mut mpsc::Receiver<WriterCommand>,
    ) -> Option<StreamEnd> {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        let mut json = Vec::new();
        let mut command = first;
        let end = loop {
            match command {
                None => break Some(StreamEnd::Failed("the writer has given up".to_owned())),
                Some(WriterCommand::End(end)) => break Some(end),
                Some(WriterCommand::Append(part)) => {
                    bytes += part.len();
                    parts.push(part);
                }
                Some(WriterCommand::AppendJson(part, length)) => {
                    bytes += length;
                    // An empty text keeps the JSON part's place among the parts.
                    json.push((parts.len(), part));
                    parts.push(String::new());
                }
            }
            if bytes >= PART_BYTES {
                break None;
            }
            let Ok(next) = commands.try_recv() else { break None };
            command = Some(next);
        };
        if parts.is_empty() {
            return end;
        }
        if self.published_messages >= MAX_MESSAGES || self.published_bytes >= MAX_BYTES {
            return Some(StreamEnd::Failed("the stream is too long".to_owned()));
        }
        let next = self.published_parts + parts.len();
        let entry = StreamEntry::new(self.run, EntryKind::Parts(self.published_parts, parts));
        let entry = StreamEntry { json, ..entry };
        match entry.publish(&self.topic) {
            Ok((_, bytes)) => self.published_bytes += bytes,
            Err(error) => return Some(StreamEnd::Failed(error.to_string())),
        }
        self.published_parts = next;
        self.published_messages += 1;
        self.merger.add(entry);
        end
    }

    /// Waits until this run is stopped or replaced by a later one, or until this node ends. Returns how it has ended.
    ///
    /// A reader's notice that the writer's node is gone counts only if the writer's process `was_paused`. Otherwise a
    /// node that was cut off would end the run for everybody, so the writer contradicts it.
    async fn ended_elsewhere(
        &self,
        entries: &mut Subscription,
        was_paused: impl Fn() -> bool,
    ) -> StreamEnd {
        while let Some(event) = entries.next().await {
            let SubscriptionEvent::Message(message) = event else { continue };
            let Some(entry) = StreamEntry::parse_without_parts(&message.message) else { continue };
            match entry.step {
                _ if entry.run < self.run => {}
                _ if entry.run > self.run => return StreamEnd::Stopped,
                EntryKind::End(_) | EntryKind::Notice(WriterNotice::Stop) => {
                    return StreamEnd::Stopped;
                }
                EntryKind::Notice(WriterNotice::Gone) if was_paused() => {
                    return StreamEnd::writer_gone();
                }
                EntryKind::Notice(WriterNotice::Gone) => _ = self.publish_probe(),
                _ => {}
            }
        }
        shutting_down()
    }
}
