//! Bridges to streams of NATS JetStream.
//!
//! An inbound bridge has a durable consumer, so the server tracks its position. The bridge acknowledges a
//! message once another node has stored it, too. The server redelivers the rest, and keys deduplicate them.
//!
//! An outbound bridge sends each message with its id, by which the stream deduplicates.

use std::{
    collections::VecDeque,
    convert::Infallible,
    pin::pin,
    time::{Duration, SystemTime},
};

use async_nats::{
    Client,
    jetstream::{
        self, Context, ContextBuilder, ErrorCode,
        consumer::{AckPolicy, Consumer, DeliverPolicy, pull},
        context::{PublishError, PublishErrorKind},
        message::PublishMessage,
        stream::RetentionPolicy,
    },
};
use futures_util::{StreamExt, future::Either};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use super::{
    BridgeTask, Failure,
    intake::Incoming,
    nats::{MAX_READ, consumer, has_subject, headers, incoming, subject_of},
    outbox::{BrokerBatch, Outgoing},
    plan::Direction,
};
use crate::{
    cluster::backplane::nats::{Connection, Nats},
    proto::Selection,
};

/// Carries messages to or from a stream, for as long as the connection lasts.
pub(super) async fn run(task: &BridgeTask, nats: &Nats) -> Result<Infallible, Failure> {
    let Connection { client, mut ended, .. } = nats.connect(|it| it).await?;
    let carrying = match &task.plan.direction {
        Direction::From(topics) => Either::Left(write(task, &client, topics)),
        _ => Either::Right(follow(task, &client)),
    };
    tokio::select! {
        Some(event) = ended.recv() => Err(event.to_string().into()),
        ended = carrying => ended,
    }
}

/// How far a bridge has read a stream.
#[derive(Clone, Copy, Deserialize, Serialize)]
struct Cursor {
    /// When the stream was created. A recreated stream restarts its sequence numbers.
    stream: SystemTime,
    /// When the consumer was made.
    consumer: SystemTime,
    /// The number of the last message that was read.
    last: u64,
}

/// Finds the messages that a stream has removed before any node read them.
///
/// The server numbers both messages and deliveries. Skipped messages are not lost if as many deliveries went
/// to the node that ran the bridge before: that node has stored them, or the server redelivers them.
#[derive(Debug, Default)]
struct Losses {
    /// The highest stream sequence number that was delivered.
    message: u64,
    /// The consumer sequence number of the last delivery.
    delivery: u64,
    /// How many deliveries went to other nodes since this node received the message numbered `message`.
    elsewhere: u64,
    /// How many unacknowledged messages the stream removed before this node began to read.
    before: u64,
}

impl Losses {
    /// Returns how many messages were lost before a delivery with these numbers.
    fn count(&mut self, message: u64, delivery: u64) -> u64 {
        self.elsewhere += delivery.saturating_sub(self.delivery + 1);
        self.delivery = delivery;
        let mut lost = std::mem::take(&mut self.before);
        if let Some(skipped) = message.checked_sub(self.message + 1) {
            lost += skipped.saturating_sub(std::mem::take(&mut self.elsewhere));
            self.message = message;
        }
        lost
    }
}

/// Gets or creates the bridge's durable consumer. Returns it with its cursor and its loss tracker.
async fn consumer_of(
    task: &BridgeTask,
    client: &Client,
) -> Result<(Consumer<pull::Config>, Cursor, Losses), Failure> {
    let stream = context(task, client).get_stream(task.stream()).await?;
    let made = SystemTime::from(stream.cached_info().created);
    // If the consumer was deleted, resume from the cursor that this node remembers.
    let known = task.remembered::<Cursor>();
    let read = known.filter(|known| known.stream == made).map(|known| known.last);
    // Consumers of a work queue must begin with the oldest message.
    let is_queue = stream.cached_info().config.retention == RetentionPolicy::WorkQueue;
    let name = consumer(task);
    let settings = pull::Config {
        durable_name: Some(name.clone()),
        description: Some("a bridge of exosphere".to_owned()),
        deliver_policy: match read {
            Some(read) if !is_queue => DeliverPolicy::ByStartSequence { start_sequence: read + 1 },
            _ if is_queue || known.is_some() || task.plan.bridge.starts_at_oldest => {
                DeliverPolicy::All
            }
            _ => DeliverPolicy::New,
        },
        ack_policy: AckPolicy::Explicit,
        ack_wait: ACK_WAIT,
        ..pull::Config::default()
    };
    let consumer = stream.get_or_create_consumer(&name, settings).await?;
    let info = consumer.cached_info();
    let is_replaced = known.is_some_and(|known| known.consumer != SystemTime::from(info.created));
    let last = match read.filter(|_| is_replaced) {
        Some(read) => read,
        None if info.num_ack_pending > 0 => info.ack_floor.stream_sequence,
        None => info.delivered.stream_sequence,
    };
    if is_replaced {
        let from = if read.is_some() { "at the last position" } else { "at the oldest message" };
        warn!(bridge = task.name(), "the consumer or its stream was deleted; resuming {from}");
    }
    let cursor = Cursor { stream: made, consumer: info.created.into(), last };
    task.remember(&cursor);
    let mut losses =
        Losses { message: last, delivery: info.delivered.consumer_sequence, ..Losses::default() };
    if info.num_ack_pending > 0 {
        let first = stream.cached_info().state.first_sequence;
        let removed = first.min(info.delivered.stream_sequence + 1).saturating_sub(last + 1);
        // Until its first acknowledgement, a consumer does not report its start sequence.
        losses.before = if last > 0 { removed } else { removed.min(info.num_ack_pending as u64) };
        losses.message = info.delivered.stream_sequence;
    }
    Ok((consumer, cursor, losses))
}

async fn follow(task: &BridgeTask, client: &Client) -> Result<Infallible, Failure> {
    let (consumer, mut cursor, mut losses) = consumer_of(task, client).await?;
    task.handle_connected();
    if consumer.cached_info().num_ack_pending > 0 {
        // Wait for the redelivery of unacknowledged messages, which must precede later ones.
        sleep(ACK_WAIT + ACK_WAIT / 4).await;
    }
    let messages = consumer.stream().max_messages_per_batch(MAX_READ).heartbeat(HEARTBEAT);
    let messages = messages.expires(PULL_EXPIRY).messages().await?;
    let mut messages = pin!(messages.ready_chunks(MAX_READ));
    loop {
        let read = messages.next().await.ok_or("the consumer has ended")?;
        let read = read.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut batch = VecDeque::with_capacity(read.len());
        for message in &read {
            let info = message.info()?;
            let sequence = info.stream_sequence;
            // A recreated stream reuses sequence numbers, but with different timestamps.
            let at = SystemTime::from(info.published).duration_since(SystemTime::UNIX_EPOCH)?;
            let id = format!("{sequence}@{}", at.as_nanos());
            let payload = message.payload.clone();
            let incoming = incoming(task, id, &message.subject, message.headers.as_ref(), payload);
            batch.push_back(Incoming {
                lost: losses.count(sequence, info.consumer_sequence),
                ..incoming
            });
        }
        let gaps: Vec<_> = batch.iter().map(|it| it.lost).collect();
        let stored = task.store(&mut batch).await;
        let done = read.len() - batch.len();
        for message in &read[..done] {
            message.ack().await?;
        }
        if let Some(message) = read[..done].last() {
            cursor.last = message.info()?.stream_sequence;
            task.remember(&cursor);
        }
        let lost = gaps[..done].iter().sum::<u64>();
        if lost > 0 {
            task.handle_gap(lost, "JetStream removed them before the bridge had read them. Raise the limits of the stream");
        }
        if let Err(error) = stored {
            client.flush().await?;
            return Err(error);
        }
    }
}

/// Publishes the messages of topics to a stream.
async fn write(
    task: &BridgeTask,
    client: &Client,
    topics: &Selection,
) -> Result<Infallible, Failure> {
    let context = context(task, client);
    context.get_stream(task.stream()).await?;
    let outbox = task.outbox(topics, None);
    task.handle_connected();
    loop {
        let batch = outbox.next(task).await;
        let sent = send(task, &context, &batch).await?;
        task.handle_sent(sent, &batch.position);
    }
}

/// Sends messages, and waits until the stream has them. Returns how many were accepted.
async fn send(task: &BridgeTask, context: &Context, batch: &BrokerBatch) -> Result<usize, Failure> {
    let mut answers = Vec::with_capacity(batch.messages.len());
    for message in &batch.messages {
        let subject = subject_of(&task.plan.bridge.subject, &message.topic);
        let payload = message.message.as_bytes().clone();
        let publish = PublishMessage::build().payload(payload).headers(headers(task, message));
        let publish = publish.expected_stream(task.stream());
        answers.push((message, context.send_publish(subject, publish).await));
    }
    let mut accepted = 0;
    let mut misplaced = Vec::new();
    for (message, answer) in answers {
        let answer = match answer {
            Ok(answer) => answer.await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(_) => accepted += 1,
            Err(error) if is_too_large(&error) => {
                task.handle_refused(&message.id.to_string(), &error);
            }
            Err(error) if is_misplaced(&error) => misplaced.push(message),
            Err(error) => return Err(error.into()),
        }
    }
    if !misplaced.is_empty() {
        leave_out(task, context, misplaced, accepted > 0 || task.has_carried()).await?;
    }
    Ok(accepted)
}

/// Skips the messages that the stream rejected because it does not cover their subjects.
///
/// # Errors
///
/// The stream covers a subject, so a retry can succeed. Or the stream accepts no message at all: then the
/// stream or the bridge is misconfigured, and the messages wait until that is fixed.
async fn leave_out(
    task: &BridgeTask,
    context: &Context,
    messages: Vec<&Outgoing>,
    takes_others: bool,
) -> Result<(), Failure> {
    let name = task.stream();
    let stream = context.get_stream(name).await?;
    let subjects = &stream.cached_info().config.subjects;
    let mut errors = Vec::with_capacity(messages.len());
    for message in messages {
        let subject = subject_of(&task.plan.bridge.subject, &message.topic);
        if subjects.iter().any(|it| has_subject(it, &subject)) {
            return Err(format!("the stream {name} does not answer for {subject}").into());
        }
        let helps = "add it to the stream, or set `Bridge::subject`";
        let error = format!("the stream {name} does not have the subject {subject}: {helps}");
        errors.push((message.id, Failure::from(error)));
    }
    for (id, error) in errors {
        if !takes_others {
            return Err(error);
        }
        task.handle_refused(&id.to_string(), &*error);
    }
    Ok(())
}

/// Returns whether a publish failed because its subject belongs to no stream, or to another stream.
fn is_misplaced(error: &PublishError) -> bool {
    error.kind() == PublishErrorKind::StreamNotFound
        || code(error) == Some(ErrorCode::STREAM_NOT_MATCH)
}

/// Returns whether JetStream has not answered in time.
pub(super) fn is_timeout(error: &Failure) -> bool {
    let error = error.downcast_ref::<PublishError>();
    error.is_some_and(|it| it.kind() == PublishErrorKind::TimedOut)
}

/// Returns whether the stream will never accept a message.
fn is_too_large(error: &PublishError) -> bool {
    error.kind() == PublishErrorKind::MaxPayloadExceeded
        || code(error) == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
}

/// Returns the code with which JetStream has refused a message.
fn code(error: &PublishError) -> Option<ErrorCode> {
    let source = std::error::Error::source(error)?;
    source.downcast_ref::<jetstream::Error>().map(jetstream::Error::error_code)
}

fn context(task: &BridgeTask, client: &Client) -> Context {
    ContextBuilder::new().timeout(task.patience()).build(client.clone())
}

/// How long the server waits for an acknowledgement before it redelivers a message. When a node dies, its
/// successor receives the unacknowledged messages.
const ACK_WAIT: Duration = Duration::from_secs(1);

/// How long a pull request waits at the server for messages. After that, the bridge sends a new one.
const PULL_EXPIRY: Duration = Duration::from_secs(30);

/// The interval of the server's idle heartbeats. Two missed heartbeats end the connection.
const HEARTBEAT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_delivered_to_another_node_do_not_count_as_lost() {
        let mut losses = Losses { message: 10, delivery: 3, ..Losses::default() };
        assert_eq!(losses.count(13, 6), 0, "11 and 12 went to the last node");
        assert_eq!(losses.count(11, 7), 0, "it comes again");
        assert_eq!(losses.count(20, 8), 6);
        assert_eq!(losses.count(12, 10), 0);
        assert_eq!(losses.count(23, 11), 1, "one of two went elsewhere");
    }
}
