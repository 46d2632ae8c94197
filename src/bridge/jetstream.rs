//! Bridges to streams of NATS JetStream.
//!
//! An inbound bridge has a durable consumer, so the server tracks its position. The bridge acknowledges a
//! message once another node has stored it, too. The server redelivers the rest, and keys deduplicate them.
//!
//! An outbound bridge sends each message with its id or its key, by which the stream deduplicates.

use std::{
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    time::{Duration, SystemTime},
};

use async_nats::{
    Client, StatusCode,
    jetstream::{
        self, Context, ContextBuilder, ErrorCode,
        consumer::{AckPolicy, Consumer, DeliverPolicy, Info, pull},
        context::{PublishError, PublishErrorKind},
        message::PublishMessage,
        stream::RetentionPolicy,
    },
};
use futures_util::{StreamExt, future::Either, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{error::Elapsed, sleep, timeout},
};
use tracing::warn;
use uuid::Uuid;

use super::{
    BridgeTask, Failure,
    config::Direction,
    inbound::Incoming,
    nats::{FORBIDDEN, consumer, has_subject, headers, incoming, subject_of},
    outbox::{BrokerBatch, Outgoing},
    read_size::{MAX_READ_BYTES, next_count},
};
use crate::{
    base::clock,
    cluster::backplane::nats::{Connection, Nats},
    proto::Selection,
};

/// Carries messages to or from a stream, for as long as the connection lasts.
pub(super) async fn run(task: &BridgeTask, nats: &Nats) -> Result<Infallible, Failure> {
    let Connection { client, mut ended, forbidden, .. } = nats.connect(|options| options).await?;
    let forwarding = match &task.config.direction {
        Direction::Outbound(topics) => Either::Left(write(task, &client, &forbidden, topics)),
        _ => Either::Right(import_stream(task, &client)),
    };
    tokio::select! {
        error = ended.wait() => Err(error),
        ended = forwarding => ended,
    }
}

/// The subjects for which the server has refused a message.
type RefusedSubjects = watch::Sender<BTreeSet<String>>;

/// How far a bridge has read a stream.
#[derive(Deserialize, Serialize)]
struct Cursor {
    /// When the stream was created. A recreated stream restarts its sequence numbers.
    stream: SystemTime,
    consumer: ConsumerIdentity,
    /// The number of the last message that was read.
    last: u64,
}

/// Distinguishes a consumer from an earlier one of the same name.
#[derive(Deserialize, Serialize)]
struct ConsumerIdentity {
    /// It has a random part, if a bridge has made the consumer.
    description: Option<String>,
    created: SystemTime,
}

impl ConsumerIdentity {
    fn of(info: &Info) -> Self {
        Self { description: info.config.description.clone(), created: info.created.into() }
    }

    /// Returns whether `other` is a new consumer. Allows a slightly later time of creation, because a restarted server
    /// reports the time at which it wrote its files.
    fn is_replaced_by(&self, other: &Self) -> bool {
        other.description != self.description || other.created > self.created + CREATED_WITHIN
    }
}

/// Finds the messages that a stream has removed before any node read them.
///
/// The server numbers both messages and deliveries. Skipped messages are not lost if as many deliveries went
/// to the node that ran the bridge before: that node has stored them, or the server redelivers them.
#[derive(Debug, Default)]
struct LossDetector {
    /// The highest stream sequence number that was delivered.
    message: u64,
    /// The consumer sequence number of the last delivery.
    delivery: u64,
    /// How many deliveries went to other nodes since this node received the message numbered `message`.
    deliveries_to_other_nodes: u64,
    /// How many unacknowledged messages the stream removed before this node began to read.
    removed_before_start: u64,
}

impl LossDetector {
    /// Records a delivery from JetStream, and returns how many messages were lost before it.
    ///
    /// `message` is the message's sequence number in the stream, and `delivery` is the consumer's number for this
    /// delivery. Skipped delivery numbers went to another node, so that many skipped messages do not count as lost.
    fn record_delivery(&mut self, message: u64, delivery: u64) -> u64 {
        self.deliveries_to_other_nodes += delivery.saturating_sub(self.delivery + 1);
        self.delivery = delivery;
        let mut lost = std::mem::take(&mut self.removed_before_start);
        if let Some(skipped) = message.checked_sub(self.message + 1) {
            lost += skipped.saturating_sub(std::mem::take(&mut self.deliveries_to_other_nodes));
            self.message = message;
        }
        lost
    }
}

/// Gets or creates the bridge's durable consumer. Returns it with its cursor and its loss tracker.
///
/// A new consumer continues after the last message that this node remembers to have read. It begins with the oldest
/// message if the stream was made anew or is a work queue, or if a new bridge is set to start there. Otherwise it gets
/// only new messages. Unacknowledged messages that the stream has removed meanwhile count as lost.
async fn consumer_of(
    task: &BridgeTask,
    client: &Client,
) -> Result<(Consumer<pull::Config>, Cursor, LossDetector), Failure> {
    let stream = context(task, client).get_stream(task.stream()).await?;
    let created_at = SystemTime::from(stream.cached_info().created);
    // If the consumer was deleted, resume from the cursor that this node remembers.
    let saved = task.remembered::<Cursor>();
    let read = saved.as_ref().filter(|saved| saved.stream == created_at).map(|saved| saved.last);
    // Consumers of a work queue must begin with the oldest message.
    let is_queue = stream.cached_info().config.retention == RetentionPolicy::WorkQueue;
    let name = consumer(task);
    let settings = pull::Config {
        durable_name: Some(name.clone()),
        description: Some(format!("a bridge of exosphere ({})", Uuid::new_v4())),
        deliver_policy: match read {
            Some(read) if !is_queue => DeliverPolicy::ByStartSequence { start_sequence: read + 1 },
            _ if is_queue || saved.is_some() || task.config.bridge.starts_at_oldest => {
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
    let identity = ConsumerIdentity::of(info);
    let is_replaced = saved.is_some_and(|saved| saved.consumer.is_replaced_by(&identity));
    let last = match read.filter(|_| is_replaced) {
        Some(read) => read,
        None if info.num_ack_pending > 0 => info.ack_floor.stream_sequence,
        None => info.delivered.stream_sequence,
    };
    if is_replaced {
        let from = if read.is_some() { "at the last position" } else { "at the oldest message" };
        warn!(bridge = task.name(), "the consumer or its stream was deleted; resuming {from}");
    }
    if !info.config.inactive_threshold.is_zero() {
        let (bridge, after) = (task.name(), info.config.inactive_threshold);
        warn!(
            bridge,
            ?after,
            "NATS deletes the consumer if no node reads, and the messages of that time are lost without a gap: remove `inactive_threshold` from the stream's `consumer_limits`"
        );
    }
    let cursor = Cursor { stream: created_at, consumer: identity, last };
    task.remember(&cursor);
    let mut losses = LossDetector {
        message: last,
        delivery: info.delivered.consumer_sequence,
        ..LossDetector::default()
    };
    if info.num_ack_pending > 0 {
        let first = stream.cached_info().state.first_sequence;
        let removed = first.min(info.delivered.stream_sequence + 1).saturating_sub(last + 1);
        // Until its first acknowledgement, a consumer does not report its start sequence.
        losses.removed_before_start =
            if last > 0 { removed } else { removed.min(info.num_ack_pending as u64) };
        losses.message = info.delivered.stream_sequence;
    }
    Ok((consumer, cursor, losses))
}

/// Publishes a stream's messages to topics in batches, and acknowledges each once the cluster has stored it.
///
/// The size of each batch adapts to the bytes and the duration of the last read. Messages that the stream removed
/// before the bridge read them are reported as a gap.
async fn import_stream(task: &BridgeTask, client: &Client) -> Result<Infallible, Failure> {
    let (consumer, mut cursor, mut losses) = consumer_of(task, client).await?;
    task.handle_connected();
    if consumer.cached_info().num_ack_pending > 0 {
        // Wait for the redelivery of unacknowledged messages, which must precede later ones.
        sleep(ACK_WAIT + ACK_WAIT / 4).await;
    }
    let mut count = 1;
    loop {
        let since = clock::now();
        let mut read = pull(task, client, &consumer, Some(count)).await?;
        count = next_count(
            count,
            read.iter().map(|message| message.length).sum(),
            clock::now() - since,
        );
        while read.is_empty() {
            // Nothing is available now, so ask without a count, which waits for one message.
            read = pull(task, client, &consumer, None).await?;
        }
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
                lost: losses.record_delivery(sequence, info.consumer_sequence),
                ..incoming
            });
        }
        let gaps: Vec<_> = batch.iter().map(|arrived| arrived.lost).collect();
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

/// Requests messages from the consumer. With a `count`, returns up to that many of those that are available now. With
/// `None`, waits a while for one message of any size. The result may be empty.
///
/// The bridge requests nothing in advance. So the server never has much to send, and cannot redeliver a message that is
/// still in transit.
async fn pull(
    task: &BridgeTask,
    client: &Client,
    consumer: &Consumer<pull::Config>,
    count: Option<usize>,
) -> Result<Vec<jetstream::Message>, Failure> {
    let limits = &consumer.cached_info().config;
    let within = |wanted: usize, limit: i64| {
        usize::try_from(limit)
            .ok()
            .filter(|&limit| limit > 0)
            .map_or(wanted, |limit| wanted.min(limit))
    };
    let request = match count {
        Some(count) => pull::BatchConfig {
            batch: within(count, limits.max_batch),
            max_bytes: within(MAX_READ_BYTES, limits.max_bytes),
            no_wait: true,
            ..Default::default()
        },
        None => {
            let expires = if limits.max_expires.is_zero() {
                PULL_EXPIRY
            } else {
                PULL_EXPIRY.min(limits.max_expires)
            };
            pull::BatchConfig { batch: 1, expires: Some(expires), ..Default::default() }
        }
    };
    let (wanted, inbox) = (request.batch, client.new_inbox());
    let mut answers = client.subscribe(inbox.clone()).await?;
    consumer.request_batch(request, inbox.into()).await?;
    let mut read = Vec::new();
    while read.len() < wanted {
        let message = timeout(PULL_EXPIRY + task.timeout(), answers.next())
            .await?
            .ok_or("the consumer has ended")?;
        let description = message.description.as_deref().unwrap_or_default();
        match message.status {
            None | Some(StatusCode::OK) => {
                read.push(jetstream::Message { message, context: context(task, client) })
            }
            Some(StatusCode::NOT_FOUND | StatusCode::TIMEOUT) => break,
            Some(_)
                if description.contains("MaxBytes") || description.contains("Batch Completed") =>
            {
                break;
            }
            Some(status) => {
                return Err(format!("the consumer answers {status} {description}").into());
            }
        }
    }
    Ok(read)
}

/// Publishes the messages of `topics` to a JetStream stream, batch by batch, until an error occurs.
///
/// `send` counts the forwarded messages itself, and records their ids so that a retry skips them. After a complete
/// batch, this function only advances the position and forgets those ids.
async fn write(
    task: &BridgeTask,
    client: &Client,
    forbidden: &RefusedSubjects,
    topics: &Selection,
) -> Result<Infallible, Failure> {
    let context = context(task, client);
    context.get_stream(task.stream()).await?;
    let position_at_broker = None; // JetStream stores no position for the bridge.
    let outbox = task.outbox(topics, position_at_broker);
    task.handle_connected();
    loop {
        let batch = outbox.next(task).await;
        forbidden.send_modify(BTreeSet::clear); // The user may have more rights by now.
        send(task, &context, forbidden, &batch).await?;
        let uncounted_messages = 0;
        task.handle_sent(uncounted_messages, &batch.position);
        task.with_finished_ids(|done| {
            batch.messages.iter().for_each(|message| _ = done.remove(&message.id))
        });
    }
}

/// Publishes a batch to JetStream, and waits for the acknowledgement of each message. Leaves out the messages that an
/// earlier attempt has already stored or skipped.
///
/// Skips a message that the stream rejects permanently. Also skips one whose subject is forbidden or not part of the
/// stream, but only if the bridge has forwarded a message before. Any other failure is returned, so that the batch is
/// retried.
async fn send(
    task: &BridgeTask,
    context: &Context,
    forbidden: &RefusedSubjects,
    batch: &BrokerBatch,
) -> Result<(), Failure> {
    let mut answers = FuturesUnordered::new();
    for message in batch
        .messages
        .iter()
        .filter(|message| !task.with_finished_ids(|done| done.contains(&message.id)))
    {
        let subject = subject_of(&task.config.bridge.subject, &message.topic);
        let payload = message.message.as_bytes().clone();
        let publish = PublishMessage::build().payload(payload).headers(headers(task, message));
        let answer =
            context.send_publish(subject.clone(), publish.expected_stream(task.stream())).await;
        let mut forbidden = forbidden.subscribe();
        answers.push(async move {
            // The server does not answer a forbidden message.
            let is_forbidden =
                async { forbidden.wait_for(|subjects| subjects.contains(&subject)).await.is_ok() };
            tokio::select! {
                answer = async { answer?.await } => (message, Some(answer)),
                true = is_forbidden => (message, None),
            }
        });
    }
    // A message is misplaced if the stream does not seem to cover its subject.
    let (mut misplaced, mut refused, mut failure) = (Vec::new(), Vec::new(), None);
    while let Some((message, answer)) = answers.next().await {
        match answer {
            Some(Ok(_)) => {
                task.with_finished_ids(|done| done.insert(message.id));
                task.handle_forwarded(1);
            }
            Some(Err(error)) if is_refused(&error) => skip_message(task, message, &error),
            Some(Err(error)) if is_misplaced(&error) => misplaced.push(message),
            Some(Err(error)) => failure = Some(error),
            None => refused.push((message, Failure::from(FORBIDDEN))),
        }
    }
    if let Some(error) = failure {
        return Err(error.into());
    }
    if !misplaced.is_empty() {
        refused.extend(explain_uncovered_subjects(task, context, misplaced).await?);
    }
    for (message, error) in refused {
        // If the stream takes no message at all, something is misconfigured. The messages wait until that is fixed.
        if !task.has_forwarded() {
            return Err(format!("the messages of {} wait: {error}", message.topic).into());
        }
        skip_message(task, message, &*error);
    }
    Ok(())
}

fn skip_message(task: &BridgeTask, message: &Outgoing, error: &dyn std::error::Error) {
    task.with_finished_ids(|done| done.insert(message.id));
    task.handle_refused(&format!("{} of {}", message.id, message.topic), error);
}

/// Returns why the stream has rejected messages whose subjects it does not cover.
///
/// # Errors
///
/// The stream covers a subject, so a retry can succeed.
async fn explain_uncovered_subjects<'a>(
    task: &BridgeTask,
    context: &Context,
    messages: Vec<&'a Outgoing>,
) -> Result<Vec<(&'a Outgoing, Failure)>, Failure> {
    let name = task.stream();
    let stream = context.get_stream(name).await?;
    let subjects = &stream.cached_info().config.subjects;
    let mut errors = Vec::with_capacity(messages.len());
    for message in messages {
        let subject = subject_of(&task.config.bridge.subject, &message.topic);
        if subjects.iter().any(|filter| has_subject(filter, &subject)) {
            return Err(format!("the stream {name} does not answer for {subject}").into());
        }
        let helps = "add it to the stream, or set `Bridge::subject`";
        let error = format!("the stream {name} does not have the subject {subject}: {helps}");
        errors.push((message, Failure::from(error)));
    }
    Ok(errors)
}

/// Returns whether a publish failed because its subject belongs to no stream, or to another stream.
fn is_misplaced(error: &PublishError) -> bool {
    error.kind() == PublishErrorKind::StreamNotFound
        || code(error) == Some(ErrorCode::STREAM_NOT_MATCH)
}

/// Returns whether JetStream has not answered in time.
pub(super) fn is_timeout(error: &Failure) -> bool {
    let published = error.downcast_ref::<PublishError>();
    error.is::<Elapsed>()
        || published.is_some_and(|error| error.kind() == PublishErrorKind::TimedOut)
}

/// Returns whether the stream refuses this message, and would take others.
fn is_refused(error: &PublishError) -> bool {
    error.to_string().contains("maximum messages per subject")
        || error.kind() == PublishErrorKind::MaxPayloadExceeded
        || code(error) == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
}

/// Returns the code with which JetStream has refused a message.
fn code(error: &PublishError) -> Option<ErrorCode> {
    let source = std::error::Error::source(error)?;
    source.downcast_ref::<jetstream::Error>().map(jetstream::Error::error_code)
}

fn context(task: &BridgeTask, client: &Client) -> Context {
    ContextBuilder::new().timeout(task.timeout()).build(client.clone())
}

/// How long the server waits for an acknowledgement before it redelivers a message. When a node dies, its
/// successor receives the unacknowledged messages.
const ACK_WAIT: Duration = Duration::from_secs(1);

/// The longest time that a server takes to create a consumer.
const CREATED_WITHIN: Duration = Duration::from_secs(10);

/// How long a pull request waits at the server for messages. After that, the bridge sends a new one.
const PULL_EXPIRY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_delivered_to_another_node_do_not_count_as_lost() {
        let mut losses = LossDetector { message: 10, delivery: 3, ..LossDetector::default() };
        assert_eq!(losses.record_delivery(13, 6), 0, "11 and 12 went to the last node");
        assert_eq!(losses.record_delivery(11, 7), 0, "it comes again");
        assert_eq!(losses.record_delivery(20, 8), 6);
        assert_eq!(losses.record_delivery(12, 10), 0);
        assert_eq!(losses.record_delivery(23, 11), 1, "one of two went elsewhere");
    }
}
