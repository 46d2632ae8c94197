//! When a client may leave messages unconfirmed for some seconds.
//!
//! A confirmation costs a client and its node more than the message. So a client that skips duplicates by itself is
//! asked for one only now and then. It is asked promptly whenever somebody could notice the difference:
//!
//! - A receipt waits for a message of one of its topics, on any node. Until a peer has reported its receipts, all
//!   topics count as awaited.
//! - One of its topics, or the memory of all topics, begins to fill.
//! - A message could expire before a client that has lost its connection is back, which would look like a gap.
//! - It has got a gap, or a message for its session alone that is no answer to a call.
//! - It is leaving a topic.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has clients"))]

use std::time::Duration;

use crate::{
    id::{MessageId, NodeId, TopicName},
    proto::{AttachmentKey, Batch, Core, TopicKey, WatchKey, wire::Encoded},
};

/// How much longer than a session its unread messages must be kept. It covers noticing a dead connection.
const MARGIN: Duration = Duration::from_secs(90);

/// For how many topics a peer's receipts are known. Beyond that, all topics count as awaited until its next link.
const MAX_AWAITED: usize = 1 << 20;

impl Core {
    /// Lets an attachment's client delay its confirmations. Its batches then say when it must [confirm
    /// promptly](Batch::hurry).
    pub(crate) fn allow_delayed_confirmation(&mut self, key: AttachmentKey) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.allow_delayed_confirmation();
        }
    }

    /// Acknowledges all that an attachment's client was given, if `had` is the last of those messages.
    pub(super) fn acknowledge_up_to(&mut self, key: AttachmentKey, had: MessageId) {
        let Some(attachment) = self.attachments.get(key) else { return };
        if attachment.last_given.id != Some(had) {
            return;
        }
        self.acknowledge(key, attachment.last_mark());
        if let Some(mark) = self.mark(key) {
            self.acknowledge(key, mark);
        }
    }

    /// Records what filters have left of the last batch of an attachment: `last` is its last message now.
    pub(crate) fn note_filtered(&mut self, key: AttachmentKey, last: Option<MessageId>) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.last_given.handle_filtered(last);
        }
    }

    /// Starts a watch that reports when a message is settled: all recipients have acknowledged it, or it was dropped.
    /// Returns the key of the watch. For the first such watch in a topic, all nodes are told to ask the topic's clients
    /// for prompt confirmations.
    pub(crate) fn await_settled(&mut self, id: MessageId) -> WatchKey {
        let key = self.watch_settled(id);
        if let Some(topic) = self.watches.count_as_receipt(key, self.replica.topics()) {
            self.announce_awaited_topic(&topic, Waiting::Begun);
            self.wake_readers_by_name(&topic);
        }
        key
    }

    /// Reports to the peers for which topics no receipt waits any more.
    pub(super) fn announce_unawaited_topics(&mut self) {
        for topic in self.watches.take_unawaited() {
            self.announce_awaited_topic(&topic, Waiting::Ended);
        }
    }

    /// Sends a newly linked peer the topics in which receipts of this node wait.
    pub(super) fn send_awaited_topics(&mut self, peer: NodeId) {
        self.peers.push_control(peer, Encoded::awaits(None, false));
        for topic in self.watches.awaited.keys() {
            self.peers.push_control(peer, Encoded::awaits(Some(topic), true));
        }
    }

    /// Records whether receipts on `peer` wait for messages of `topic`, so that this node's clients must confirm them
    /// promptly. Without a topic, the peer starts an empty list. If its list grows too long, it becomes `None`, which
    /// means that all topics count as awaited.
    pub(super) fn handle_awaits(
        &mut self,
        peer: NodeId,
        topic: Option<TopicName>,
        is_awaited: bool,
    ) {
        let Some(peer) = self.peers.get_mut(peer) else { return };
        match (topic, &mut peer.awaits) {
            (None, awaits) => *awaits = Some(Default::default()),
            (Some(topic), Some(awaits)) if !is_awaited => drop(awaits.remove(&topic)),
            (Some(topic), Some(awaits)) if awaits.len() < MAX_AWAITED => {
                awaits.insert(topic.clone());
                self.wake_readers_by_name(&topic);
            }
            (Some(_), awaits) => *awaits = None,
        }
    }

    /// Returns whether the client must be asked to confirm `batch` promptly, and records that request. Returns true at
    /// most once for each mark.
    pub(super) fn take_confirmation_request(&mut self, key: AttachmentKey, batch: &Batch) -> bool {
        let is_due = self.attachments.get(key).is_some_and(|attachment| {
            let may_delay = attachment.is_patient();
            may_delay
                && (!batch.gaps.is_empty()
                    || batch
                        .entries
                        .iter()
                        .any(|entry| entry.topic().is_private() && !entry.is_plain_answer())
                    || attachment.is_leaving_any()
                    || self.needs_prompt_confirmation(attachment.topics()))
        });
        // `hurry` records the request, and returns false if there is nothing to confirm.
        is_due && self.attachments.get_mut(key).is_some_and(|attachment| attachment.hurry())
    }

    /// Returns whether the readers of any of these topics must confirm promptly.
    ///
    /// They must if the logs use more than half of their memory, or if unread messages may expire before an absent
    /// session does. They also must if a topic's log is filling up, or if a receipt on any node waits for its messages.
    pub(super) fn needs_prompt_confirmation(
        &self,
        mut keys: impl Iterator<Item = TopicKey>,
    ) -> bool {
        let Self { limits, watches, peers, .. } = self;
        let topics = self.replica.topics();
        let is_awaited = |name| {
            let mut linked = peers.iter().filter(|(_, peer)| peer.linked);
            watches.awaited.contains_key(name)
                || linked.any(|(_, peer)| peer.awaits.as_ref().is_none_or(|all| all.contains(name)))
        };
        topics.bytes() > limits.logs_bytes / 2
            || limits.log.unread_for < limits.session_kept.saturating_add(MARGIN)
            || keys.any(|key| {
                topics.try_get(key).is_some_and(|topic| {
                    !topic.log.is_empty() && (topic.log.is_filling() || is_awaited(&topic.name))
                })
            })
    }

    fn announce_awaited_topic(&mut self, topic: &TopicName, waiting: Waiting) {
        let is_awaited = waiting == Waiting::Begun;
        for peer in self.peers.linked() {
            self.peers.push_control(peer, Encoded::awaits(Some(topic), is_awaited));
        }
    }

    fn wake_readers_by_name(&mut self, topic: &TopicName) {
        if let Some(topic) = self.replica.topics().find(topic) {
            self.attachments.wake_readers(topic);
        }
    }
}

/// A change in whether this node's receipts wait for a topic's messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Waiting {
    Begun,
    Ended,
}
