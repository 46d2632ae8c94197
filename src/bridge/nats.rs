//! Bridges to plain NATS subjects. NATS stores no messages, so a message without a subscriber is lost.

use std::{
    borrow::Cow,
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    sync::atomic::Ordering,
};

use async_nats::{Client, HeaderMap, client::PublishErrorKind};
use futures_util::StreamExt;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use uuid::Uuid;

use super::{
    BridgeTask, Failure,
    config::{Direction, TOPIC},
    deduplication_key::DeduplicationKey,
    inbound::{Incoming, Origin, message_from},
    inbound_queue::{InboundQueue, QueuedMessage},
    outbox::{BrokerBatch, Outgoing},
    read_size::MAX_READ,
};
use crate::{
    cluster::backplane::nats::{Connection, Nats},
    id::TopicName,
    proto::Selection,
};

/// Carries messages to or from a subject, for as long as the connection lasts.
pub(super) async fn run(task: &BridgeTask, nats: &Nats) -> Result<Infallible, Failure> {
    match &task.config.direction {
        Direction::Outbound(topics) => write(task, nats, topics).await,
        _ => read(task, nats).await,
    }
}

/// Subscribes to a subject, and publishes its messages to topics.
async fn read(task: &BridgeTask, nats: &Nats) -> Result<Infallible, Failure> {
    let Connection { client, mut ended, dropped, .. } = nats.connect(|options| options).await?;
    let queue = InboundQueue::new(|lost, why| task.handle_gap(lost, why));
    let reading = async {
        // NATS delivers each message to one member of a queue group, so two nodes may briefly overlap.
        let group = consumer(task);
        let mut messages = client.queue_subscribe(task.stream().to_owned(), group).await?;
        client.flush().await?;
        task.handle_connected();
        while let Some(message) = messages.next().await {
            let bytes = message.length;
            let lost = dropped.swap(0, Ordering::Relaxed);
            queue.push(message, bytes, lost);
        }
        Err::<Infallible, Failure>("the subscription has ended".into())
    };
    tokio::select! {
        error = ended.wait() => Err(error),
        ended = reading => ended,
        ended = publish_all(task, &queue) => ended,
    }
}

/// Publishes the queued NATS messages to topics. Skips one that fails, because NATS cannot deliver it again.
async fn publish_all(
    task: &BridgeTask,
    queue: &InboundQueue<'_, async_nats::Message>,
) -> Result<Infallible, Failure> {
    loop {
        let read = queue.next(MAX_READ).await;
        // NATS sends each message once, and gives it no id.
        let to_incoming = |QueuedMessage { message: received, lost }: QueuedMessage<
            async_nats::Message,
        >| {
            let id = Uuid::new_v4().to_string();
            Incoming {
                lost,
                ..incoming(task, id, &received.subject, received.headers.as_ref(), received.payload)
            }
        };
        let mut messages: VecDeque<_> = read.into_iter().map(to_incoming).collect();
        while let Err(error) = task.store(&mut messages).await {
            if task.hub.tasks().is_cancelled() {
                return Err(error);
            }
            if let Some(message) = messages.pop_front() {
                task.handle_refused(&message.id, &*error);
            }
        }
    }
}

/// Publishes the messages of `topics` to NATS until the connection ends. Meanwhile, reports each subject to which the
/// server forbids publishing.
async fn write(task: &BridgeTask, nats: &Nats, topics: &Selection) -> Result<Infallible, Failure> {
    let Connection { client, mut ended, forbidden, .. } = nats.connect(|options| options).await?;
    let position_at_broker = None; // NATS stores no position for the bridge.
    let outbox = task.outbox(topics, position_at_broker);
    task.handle_connected();
    let sending = async {
        loop {
            let batch = outbox.next(task).await;
            task.handle_sent(send(task, &client, &batch).await?, &batch.position);
        }
    };
    let reporting = async {
        let mut changes = forbidden.subscribe();
        while changes.changed().await.is_ok() {
            let mut subjects = BTreeSet::new();
            forbidden.send_if_modified(|refused| {
                std::mem::swap(refused, &mut subjects);
                false // Notify nobody, or this loop would wake itself.
            });
            for subject in subjects {
                task.handle_refused(&format!("for {subject}"), &*Failure::from(FORBIDDEN));
            }
        }
    };
    tokio::select! {
        biased;
        error = ended.wait() => Err(error),
        ended = sending => ended,
        () = reporting => unreachable!("this function has a sender"),
    }
}

/// Why a message is left out.
pub(super) const FORBIDDEN: &str = "NATS does not allow this user to publish to its subject";

/// Sends messages, skipping oversized ones. Returns how many were sent.
async fn send(task: &BridgeTask, client: &Client, batch: &BrokerBatch) -> Result<usize, Failure> {
    let mut count = 0;
    for message in &batch.messages {
        let subject = subject_of(task.stream(), &message.topic);
        let headers = headers(task, message);
        let payload = message.message.as_bytes().clone();
        match client.publish_with_headers(subject, headers, payload).await {
            Ok(()) => count += 1,
            Err(error) if error.kind() == PublishErrorKind::Send => return Err(error.into()),
            Err(error) => task.handle_refused(&message.id.to_string(), &error),
        }
    }
    client.flush().await?;
    Ok(count)
}

/// Returns the name of the bridge's NATS queue group or JetStream consumer.
pub(super) fn consumer(task: &BridgeTask) -> String {
    let cluster = utf8_percent_encode(&task.cluster, SPECIAL);
    format!("exosphere-{cluster}-{}", task.name())
}

/// Converts a NATS message into the bridge's broker-independent form. Its source topic is the one in the `FROM` header,
/// if the bridge trusts that header or it matches the subject. Otherwise the topic is derived from the subject.
pub(super) fn incoming(
    task: &BridgeTask,
    id: String,
    subject: &str,
    headers: Option<&HeaderMap>,
    payload: bytes::Bytes,
) -> Incoming {
    let header =
        |name| headers.and_then(|headers| headers.get(name)).map(|value| value.as_str().to_owned());
    let origin = header(CLUSTER).zip(header(ID)).map(|(cluster, id)| Origin { cluster, id });
    let header_topic = header(FROM)
        .filter(|topic| task.config.bridge.trusts_topic_header || is_subject_of(topic, subject));
    Incoming {
        id,
        lost: 0,
        message: message_from(payload, header(BINARY).is_some()),
        topic: Some(header_topic.unwrap_or_else(|| topic_of(subject))),
        origin,
    }
}

/// Returns whether a bridge of another cluster would send a topic's messages to this subject, by `{topic}` or by a
/// subject such as `east.{topic}`.
fn is_subject_of(topic: &str, subject: &str) -> bool {
    let Ok(topic) = TopicName::parse(topic) else { return false };
    let own = subject_of(TOPIC, &topic);
    subject == own || subject.split_once('.').is_some_and(|(_, rest)| rest == own)
}

/// Returns the NATS headers of an outgoing message: its id, topic and cluster, and whether it is binary.
///
/// JetStream drops a message whose `ONCE` header it has recently seen. That header is built from the deduplication key
/// if possible, so that copies of one message share it, and otherwise from the message's id.
pub(super) fn headers(task: &BridgeTask, message: &Outgoing) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let once = message.deduplication_key.as_ref().and_then(DeduplicationKey::with_period);
    let once = once.unwrap_or_else(|| message.id.to_string());
    // Two bridges may send one message to the same stream, under different subjects.
    headers.insert(ONCE, format!("{} {once}", task.name()));
    if let Some(deduplication_key) = &message.deduplication_key {
        headers.insert(KEY, deduplication_key.text.as_str());
    }
    headers.insert(ID, message.id.to_string());
    headers.insert(FROM, message.topic.as_str());
    headers.insert(CLUSTER, task.cluster.as_str());
    if !message.message.is_text() {
        headers.insert(BINARY, "1");
    }
    headers
}

/// Returns whether `subject`, which may contain `{topic}`, is valid for publishing.
pub(super) fn is_publishable(subject: &str) -> bool {
    let subject = subject.replace(TOPIC, "x");
    let is_plain = |byte: u8| !byte.is_ascii_control() && !b" *>".contains(&byte);
    subject.bytes().all(is_plain) && subject.split('.').all(|token| !token.is_empty())
}

/// Returns the subject for a message of a topic.
pub(super) fn subject_of(template: &str, topic: &TopicName) -> String {
    let name = topic.strip_prefix('/').unwrap_or(topic);
    let tokens = name.split('/').map(|part| utf8_percent_encode(part, SPECIAL).to_string());
    let name = tokens.collect::<Vec<_>>().join(".");
    // NATS reserves subjects that begin with an underscore.
    match name.strip_prefix('_') {
        Some(rest) => template.replace(TOPIC, &format!("%5F{rest}")),
        None => template.replace(TOPIC, &name),
    }
}

/// Returns whether a stream with the subject `pattern`, which may have wildcards, has `subject`.
pub(super) fn has_subject(pattern: &str, subject: &str) -> bool {
    let mut patterns = pattern.split('.');
    let mut tokens = subject.split('.');
    loop {
        match (patterns.next(), tokens.next()) {
            (None, None) | (Some(">"), Some(_)) => return true,
            (Some(pattern), Some(token)) if pattern == "*" || pattern == token => {}
            _ => return false,
        }
    }
}

/// Returns the topic that a subject stands for.
fn topic_of(subject: &str) -> String {
    let text = |token| percent_decode_str(token).decode_utf8_lossy();
    let tokens: Vec<Cow<'_, str>> = subject.split('.').map(text).collect();
    format!("/{}", tokens.join("/"))
}

/// The names of the NATS headers that a bridge adds to a message.
const BINARY: &str = "Exosphere-Binary";
const CLUSTER: &str = "Exosphere-Cluster";
const FROM: &str = "Exosphere-Topic";
const ID: &str = "Exosphere-Id";
const KEY: &str = "Exosphere-Key";
const ONCE: &str = "Nats-Msg-Id";

/// The characters that are invalid or unsafe in a subject token.
const SPECIAL: &AsciiSet =
    &CONTROLS.add(b' ').add(b'.').add(b'*').add(b'>').add(b'%').add(b'$').add(b'/').add(b'\\');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_wildcards_match_whole_tokens() {
        let subject = "chat.a.b";
        for (pattern, has) in [
            ("chat.a.b", true),
            ("chat.*.b", true),
            ("chat.>", true),
            (">", true),
            ("chat.*", false),
            ("chat.a.b.>", false),
            ("chat.a.b.c", false),
            ("chat.a.c", false),
        ] {
            assert_eq!(has_subject(pattern, subject), has, "{pattern}");
        }
    }

    #[test]
    fn a_header_cannot_name_a_topic_that_the_subject_does_not() {
        assert!(
            is_subject_of("/orders/eu", "orders.eu") && is_subject_of("/news/a", "east.news.a")
        );
        assert!(
            !is_subject_of("/admin", "orders.eu") && !is_subject_of("/admin", "orders.eu.admin")
        );
    }

    #[test]
    fn a_topic_name_round_trips_through_a_subject() {
        for (topic, subject) in [
            ("/orders/eu", "orders.eu"),
            ("/a.b/* c", "a%2Eb.%2A%20c"),
            ("/$JS/API", "%24JS.API"),
            ("/_INBOX/x", "%5FINBOX.x"),
            ("/caf\u{e9}/100%", "caf%C3%A9.100%25"),
        ] {
            let name = TopicName::parse(topic).unwrap();
            assert_eq!(subject_of(TOPIC, &name), subject);
            assert_eq!(topic_of(subject), topic);
            assert!(is_publishable(subject));
        }
        let name = TopicName::parse("prices/EURUSD").unwrap();
        assert_eq!(subject_of("shop.{topic}", &name), "shop.prices.EURUSD");
        assert_eq!(subject_of("all", &name), "all");
        for wrong in ["orders.>", "orders.*", "a b", "a..b", "{topic}."] {
            assert!(!is_publishable(wrong), "{wrong}");
        }
    }
}
