//! Appends operations to journals, and decides when to send this node's operations to peers.
//!
//! A peer's main cost for a message is the wake-up. So during a burst, only two kinds of peers get each
//! message at once: those whose clients read it, and those that make it durable. The others get one batch
//! every [`GATHER_FOR`].

use std::time::{Duration, Instant};

use super::{Core, Lane};
use crate::{
    id::MessageId,
    proto::{Op, Tail, wire::Encoded},
};

/// How long messages are batched for peers that do not need them at once.
const GATHER_FOR: Duration = Duration::from_millis(2);

/// The most sessions that are scanned to find the nodes that read a topic. With more, all nodes count.
const MAX_LOOKED_AT: usize = 16;

/// The state of batching operations for peers that do not need them at once.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// When the current batching window ends.
    until: Option<Instant>,
    has_any: bool,
}

impl Gathering {
    /// Returns when the batched operations must be sent.
    pub(super) fn due(&self) -> Option<Instant> {
        self.until.filter(|_| self.has_any)
    }
}

impl Core {
    /// Appends an operation to this node's journal and applies it.
    pub(super) fn commit(&mut self, op: Op, now: Instant) -> MessageId {
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        if matches!(op, Op::Published { .. }) {
            self.published = Some(id);
        }
        let encoded = Encoded::op(id, &op);
        self.flight.set_now(now);
        self.note_op(self.id, &op);
        self.record(&encoded);
        self.push_tail(id, encoded);
        self.announce(&op, now);
        let applied = self.replica.apply(id, op, now);
        debug_assert!(applied, "a node's own operation is always the next one");
        self.handle_changes(now);
        id
    }

    /// Appends an applied operation to its origin's tail, from which peers are served.
    pub(super) fn push_tail(&mut self, id: MessageId, encoded: Encoded) {
        let limits = self.limits.tail;
        let tail = self.tails.entry(id.origin).or_insert_with(|| Tail::new(id.seq, limits));
        if tail.next() != id.seq {
            tail.restart(id.seq);
        }
        tail.push(encoded);
        self.shrink_tails();
    }

    /// Drops the oldest operations of the largest tails until all fit the memory budget, if there is one.
    pub(super) fn shrink_tails(&mut self) {
        while self.limits.memory_bytes.is_some()
            && self.tails.values().map(Tail::bytes).sum::<usize>() > self.limits.tails_bytes()
            && let Some(largest) = self.tails.values_mut().max_by_key(|tail| tail.bytes())
        {
            largest.pop();
        }
    }

    /// Schedules sending the batched operations to all peers, and starts a new batching window.
    pub(super) fn send_gathered(&mut self, now: Instant) {
        self.gathering = Gathering { until: Some(now + GATHER_FOR), has_any: false };
        self.lanes_due.insert((Lane::Journal, None));
    }

    /// Schedules sending a new operation of this node to the peers that need it at once.
    fn announce(&mut self, op: &Op, now: Instant) {
        let linked = self.peers.values().filter(|peer| peer.linked).count();
        let copies = self.limits.durability.peers().max(1);
        if linked == 0 {
            return;
        }
        if linked <= copies || self.gathering.until.is_none_or(|until| until <= now) {
            return self.send_gathered(now);
        }
        let mut urgent = match op {
            Op::Published { topic, .. } => self.readers_of(topic, MAX_LOOKED_AT),
            Op::Accepted { .. } | Op::Handled { .. } => Default::default(),
            _ => return self.send_gathered(now),
        };
        urgent.retain(|&node| self.is_linked(node));
        // Copies go to this node's successors in id order, so that no single node gets everyone's copies.
        for (&node, peer) in self.peers.range(self.id..).chain(self.peers.range(..self.id)) {
            if peer.linked && urgent.len() < copies {
                urgent.insert(node);
            }
        }
        if urgent.len() == linked {
            return self.send_gathered(now);
        }
        self.gathering.has_any = true;
        self.lanes_due.extend(urgent.into_iter().map(|node| (Lane::Journal, Some(node))));
    }
}
