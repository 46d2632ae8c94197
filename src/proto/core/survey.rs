//! Figures and lists of what a node holds, for monitoring.

use std::{ops::Bound, time::Instant};

use super::{Core, Limits};
use crate::{
    id::{MessageId, NodeId, SessionId, TopicName},
    proto::{Deliveries, Entry, Session, TopicKey, snapshot::Snapshot},
};

/// How far a peer lags behind a node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Lag {
    /// The number of operations of this node's journal that the peer has not confirmed as stored.
    pub operations: u64,
    /// The number of frames that wait to be sent to the peer, except those of the journal.
    pub queued: usize,
}

impl Core {
    /// Returns the sessions after `after`, ordered by id. `None` returns all sessions.
    pub fn sessions_after(&self, after: Option<SessionId>) -> impl Iterator<Item = &Session> {
        self.replica.sessions_after(after)
    }

    /// Returns the limits of this node.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the counts of deliveries to sessions, as far as [they are counted](Self::count_deliveries).
    pub fn deliveries(&self) -> Deliveries {
        self.flight.counted
    }

    /// Starts or stops the counting of deliveries.
    pub fn count_deliveries(&mut self, on: bool) {
        self.flight.is_counting = on;
    }

    /// Returns the last message that was published here since the last call.
    pub fn take_published(&mut self) -> Option<MessageId> {
        self.published.take()
    }

    /// Returns when a message was stored here, if that is remembered.
    pub fn stored_at(&self, id: MessageId) -> Option<Instant> {
        self.replica.topics().ledger.line(id).map(|line| line.stored)
    }

    /// Returns how many sessions must get a message and have not acknowledged it, as far as this node has
    /// heard. This looks at all members of the topic.
    pub fn waiting(&self, topic: TopicKey, entry: &Entry) -> usize {
        self.lacking(topic, entry.to(), entry.id(), SessionId::from_bits(0)).count()
    }

    /// Returns how many sessions belong to this node and have no client at the moment.
    pub fn detached(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns how many sessions are attached to this node.
    pub fn attached(&self) -> usize {
        self.attached.len()
    }

    /// Returns how far `peer` lags behind this node.
    pub fn lag_of(&self, peer: NodeId) -> Lag {
        let Some(known) = self.peers.get(&peer) else { return Lag::default() };
        let next = self.replica.applied().get(self.id);
        let operations = next.get().saturating_sub(known.have.get(self.id).get());
        let snapshot = known.snapshot.as_ref().map_or(0, Snapshot::left);
        let queued = known.control.len() + snapshot + known.posted.len();
        Lag { operations, queued }
    }

    /// Returns how many of the newest `within` messages of a topic a session must still get, as far as this
    /// node has heard.
    pub fn pending_in(&self, topic: TopicKey, session: SessionId, within: usize) -> usize {
        let topic = self.replica.topics().get(topic);
        let Some(member) = topic.members.get(&session) else { return 0 };
        let newest = topic.log.iter().rev().take(within);
        newest.filter(|entry| member.lacks(entry.id()) && entry.to().include(session)).count()
    }

    /// Returns the topics from `from` on, ordered by name.
    pub fn topics_from(&self, from: Bound<&str>) -> impl Iterator<Item = (&TopicName, TopicKey)> {
        self.replica.topics().range((from, Bound::Unbounded))
    }
}

/// How much a node holds at one moment, for monitoring.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Usage {
    /// The number of messages in all topics.
    pub messages: usize,
    /// The memory that all messages take together, in bytes.
    pub log_bytes: usize,
    /// The number of messages whose end is remembered.
    pub ended: usize,
    /// The most operations that are kept of any journal.
    pub tail_ops: usize,
    /// The most requests that wait for any peer.
    pub requests: usize,
    /// The most frames of a snapshot that wait for any peer.
    pub snapshot_frames: usize,
    /// The most parts of a snapshot that have come from any peer, and wait for the rest.
    pub arriving_parts: usize,
    /// The most reports of any peer that wait for operations which have not arrived yet.
    pub held_reports: usize,
    /// The number of remembered events of sessions.
    pub remembered: usize,
    /// The number of remembered deliveries and confirmations.
    pub remembered_deliveries: usize,
}

impl Core {
    /// Returns how much this node holds.
    pub fn usage(&self) -> Usage {
        let topics = self.replica.topics();
        let messages = topics.messages();
        let log_bytes = topics.bytes();
        let mut usage = Usage { messages, log_bytes, ..Usage::default() };
        (usage.remembered, usage.remembered_deliveries) = self.flight.lengths();
        usage.ended = topics.ledger.ended();
        for tail in self.tails.values() {
            usage.tail_ops = usage.tail_ops.max(tail.len());
        }
        for peer in self.peers.values() {
            let leaving = peer.snapshot.as_ref().map_or(0, Snapshot::left);
            let arriving = peer.arriving.as_ref().map_or(0, |snapshot| snapshot.parts.len());
            usage.requests = usage.requests.max(peer.control.len());
            usage.snapshot_frames = usage.snapshot_frames.max(leaving);
            usage.arriving_parts = usage.arriving_parts.max(arriving);
            usage.held_reports = usage.held_reports.max(peer.held_reports.len());
        }
        usage
    }
}
