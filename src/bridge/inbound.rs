//! Publishes a broker's messages to topics, and drops duplicates.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    BridgeTask, Failure,
    config::{Direction, TOPIC, topic_of},
};
use crate::{
    api::topic::{PublishError, Topic},
    id::{MessageId, TopicName},
    message::Message,
    proto::{Reach, Topics},
};

/// The prefix of the deduplication key of each message that came through a bridge.
pub(super) const MARK: &str = "exosphere-bridge:";

/// A message from a broker.
pub(super) struct Incoming {
    /// The broker's id of the message, which stays the same on redelivery.
    pub(super) id: String,
    /// How many messages before this one were lost before the bridge could read them.
    pub(super) lost: u64,
    pub(super) message: Message,
    /// The topic that the message comes from, if there is one.
    pub(super) topic: Option<String>,
    /// Set if the bridge of a cluster has sent the message to the broker.
    pub(super) origin: Option<Origin>,
}

/// The origin of a message that a bridge has sent to the broker.
pub(super) struct Origin {
    pub(super) cluster: String,
    /// The message's id in its cluster.
    pub(super) id: String,
}

/// Makes a message of a payload: text if it is UTF-8, unless a bridge has marked it as binary.
pub(super) fn message_from(payload: Bytes, is_binary: bool) -> Message {
    let text = if is_binary { None } else { Message::from_utf8(payload.clone()).ok() };
    text.unwrap_or_else(|| Message::binary(payload))
}

/// The last messages that this node has published for a bridge, by their keys.
///
/// The cluster forgets a key after ten minutes. A broker that was away for longer may not know what was stored
/// last, and send it again.
#[derive(Default)]
pub(super) struct RecentMessages {
    ids: BTreeMap<Arc<str>, MessageId>,
    order: VecDeque<Arc<str>>,
}

impl RecentMessages {
    /// Remembers that the message with this deduplication key was published as `id`. Forgets the oldest key once there
    /// are more than `MAX_RECENT`.
    fn insert(&mut self, key: &str, id: MessageId) {
        let key = Arc::<str>::from(key);
        if self.ids.insert(Arc::clone(&key), id).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > MAX_RECENT
            && let Some(first) = self.order.pop_front()
        {
            self.ids.remove(&first);
        }
    }

    fn get(&self, key: &str) -> Option<MessageId> {
        self.ids.get(key).copied()
    }
}

/// What has become of a broker's message that was not refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Import {
    New,
    /// This node has published it before, or it needs no topic.
    Needless,
}

impl BridgeTask {
    /// Publishes messages in their order, and waits until they are safe. From then on, the broker
    /// need not keep them for this bridge. Removes the messages that are done.
    ///
    /// If the broker has lost messages just before one, a gap is published first. A message that fails for good is
    /// skipped.
    ///
    /// # Errors
    ///
    /// The first remaining message failed with a transient error. The caller should retry.
    pub(super) async fn store(&self, messages: &mut VecDeque<Incoming>) -> Result<(), Failure> {
        let mut handled_count = 0;
        let mut new_count = 0;
        let mut result = Ok(());
        let mut has_gap_in_all_topics = false;
        for incoming in &*messages {
            if incoming.lost > 0 && !has_gap_in_all_topics {
                self.publish_gap(&incoming.id);
                // If a stream keeps only the last message of each subject, nearly every message follows a
                // loss. So each topic gets one gap per batch, not hundreds.
                has_gap_in_all_topics = matches!(&self.config.direction, Direction::Inbound(template) if template.contains(TOPIC));
            }
            match self.publish(incoming).await {
                Ok(import) => new_count += usize::from(import == Import::New),
                Err(error) if is_transient(&error) => {
                    let from = incoming.topic.as_deref().unwrap_or_else(|| self.stream());
                    result =
                        Err(format!("message {} of {from} waits: {error}", incoming.id).into());
                    break;
                }
                Err(error) => self.handle_refused(&incoming.id, &error),
            }
            handled_count += 1;
        }
        if self.hub.until_safe(Reach::Copies).await.is_err() {
            return Err(PublishError::NotSafe.to_string().into());
        }
        messages.drain(..handled_count);
        self.handle_forwarded(new_count);
        result
    }

    /// Publishes a gap to readers, because the broker's messages before `next` were lost.
    ///
    /// If the target topic depends on the message, the affected topics are unknown. Then every topic that the
    /// bridge can publish to gets the gap.
    ///
    /// Does nothing if this node has recently published the gap before the same broker id `next`.
    pub(super) fn publish_gap(&self, next: &str) {
        let Direction::Inbound(template) = &self.config.direction else { return };
        let key = format!("{}:{next}", self.config.name);
        if self.recent.lock().get(&key).is_some() {
            return;
        }
        let topics =
            self.hub.with(|core, _| possible_target_topics(template, core.replica().topics()));
        let mut last = None;
        for chunk in topics.chunks(MAX_GAPS) {
            self.hub.with(|core, now| {
                for topic in chunk {
                    // This fails only for a topic that is closed, or new and without readers.
                    last = core.publish_gap(topic, &key, now).ok().or(last);
                }
            });
        }
        if let Some(id) = last {
            self.recent.lock().insert(&key, id);
        }
    }

    /// Publishes a broker's message to its target topic, unless it was published before.
    ///
    /// Skips a message that this cluster sent to the broker from that same topic, because the topic already has it.
    async fn publish(&self, incoming: &Incoming) -> Result<Import, PublishError> {
        let Direction::Inbound(template) = &self.config.direction else {
            return Ok(Import::Needless);
        };
        let Incoming { id, message, topic, origin, .. } = incoming;
        let target = topic_of(template, topic.as_deref())?;
        let is_ours = origin.as_ref().is_some_and(|origin| origin.cluster == self.cluster);
        if is_ours && topic.as_deref() == Some(target.as_str()) {
            return Ok(Import::Needless);
        }
        // The broker may deliver another cluster's message twice under different broker ids, so the key uses
        // the message's original id.
        let key = match origin {
            Some(Origin { id, .. }) => format!("{MARK}{id}"),
            None => format!("{MARK}{}:{id}", self.config.name),
        };
        if self.recent.lock().get(&key).is_some() {
            return Ok(Import::Needless);
        }
        let topic = Topic::new(target, Arc::clone(&self.hub));
        let receipt = topic.publish_once(&key, message.clone()).await?;
        self.recent.lock().insert(&key, receipt.id());
        Ok(Import::New)
    }
}

/// Returns the possible targets of a lost message: the fixed topic, or all existing ones that fit `template`.
fn possible_target_topics(template: &str, topics: &Topics) -> Vec<TopicName> {
    let Some(((start, _), (_, end))) = template.split_once(TOPIC).zip(template.rsplit_once(TOPIC))
    else {
        return TopicName::parse(template).into_iter().collect();
    };
    let fits = |name: &&TopicName| {
        let middle = name.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
        !name.is_private() && middle.is_some_and(|middle| !middle.is_empty())
    };
    topics.iter().map(|(_, topic)| &topic.name).filter(fits).cloned().collect()
}

/// Returns whether a failed publish may succeed on a retry.
fn is_transient(error: &PublishError) -> bool {
    use PublishError::{NotReady, ShuttingDown, TooManyTopics, TopicClosed};
    matches!(error, NotReady | ShuttingDown | TooManyTopics | TopicClosed)
}

/// How many topics get a gap before the lock of the core is released.
const MAX_GAPS: usize = 256;

/// How many published messages a node remembers for each bridge: more than a broker sends without an
/// acknowledgement.
const MAX_RECENT: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::clock,
        id::{NodeId, Seq},
        proto::{Core, CoreLimits, Recipients},
    };

    #[test]
    fn a_gap_targets_every_topic_that_matches_the_template() {
        let (mut core, now) =
            (Core::new(NodeId::from_bits(1), CoreLimits::default()), clock::now());
        for name in ["/eu/a", "/eu/a/b", "/us/a", "/eu"] {
            let topic = TopicName::parse(name).unwrap();
            core.publish(&topic, Recipients::Everyone, "m".into(), now).unwrap();
        }
        for (template, fitting) in [
            ("/eu{topic}", &["/eu/a", "/eu/a/b"][..]),
            ("{topic}/b", &["/eu/a/b"]),
            ("{topic}", &["/eu", "/eu/a", "/eu/a/b", "/us/a"]),
            ("/new", &["/new"]),
        ] {
            let found = possible_target_topics(template, core.replica().topics());
            let found: Vec<_> = found.iter().map(TopicName::as_str).collect();
            assert_eq!(found, fitting, "{template}");
        }
    }

    #[test]
    fn the_keys_of_recently_published_messages_are_remembered() {
        let id = |seq| MessageId { origin: NodeId::from_bits(1), seq: Seq::new(seq) };
        let mut recent = RecentMessages::default();
        (0..=MAX_RECENT as u64).for_each(|number| recent.insert(&number.to_string(), id(number)));
        recent.insert("1", id(1));
        assert_eq!((recent.get("0"), recent.get("1")), (None, Some(id(1))));
        assert_eq!((recent.ids.len(), recent.order.len()), (MAX_RECENT, MAX_RECENT));
    }
}
