//! Appends operations to journals, and decides when to send this node's operations to peers.
//!
//! A busy node sends a message at once only to the peers whose clients or subscriptions read it, and to those that
//! make it durable. The others get it [in a batch](crate::proto::batching). A peer confirms at once only what it
//! is asked to confirm.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Core, Lane};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{Op, Tail, peer::Peer, wire::Encoded},
};

/// The most sessions that are scanned to find the nodes that read a topic. With more, all nodes count.
const MAX_LOOKED_AT: usize = 16;

/// How long a peer that lags behind may confirm nothing, and still slow this node's clients. After that it is left
/// behind, and will need a snapshot.
const STUCK_AFTER: Duration = Duration::from_secs(5);

impl Core {
    /// Appends an operation to this node's journal and applies it.
    pub(super) fn commit(&mut self, op: Op, now: Instant) -> MessageId {
        self.take_last_words(&op);
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        if matches!(op, Op::Published { .. }) {
            self.published = Some(id);
        }
        let encoded = Encoded::op(id, &op);
        self.flight.set_now(now);
        self.note_op(self.id, &op);
        self.record(&encoded);
        if matches!(op, Op::RecordSet { .. }) {
            self.batching.urgent = id.seq.next();
        }
        self.announce(&op, encoded.len(), now);
        self.push_tail(id, encoded);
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

    /// Returns whether a peer lags so far behind this node's journal that clients should wait for it. Otherwise the
    /// journal would outgrow its tail, and the peer would need a snapshot of everything.
    pub fn is_ahead(&self, now: Instant) -> bool {
        let (end, max_lag) = (self.replica.applied().get(self.id), self.max_lag());
        self.peers.values().any(|peer| {
            let stored = peer.have.get(self.id);
            let is_restoring =
                peer.offer.as_ref().is_some_and(|offer| offer.view.get(self.id) > stored);
            let is_moving = peer.confirmed_at.is_some_and(|then| now < then + STUCK_AFTER);
            end.since(stored) > Some(max_lag) && is_moving && !is_restoring
        })
    }

    /// Asks `copies` peers to confirm this node's journal at once, because a push or a receipt waits for that.
    pub(super) fn await_copies(&mut self, copies: usize) {
        if copies > 0 {
            self.awaited = self.replica.applied().get(self.id);
            self.send_to(BTreeSet::new(), copies);
        }
    }

    /// Returns whether to ask a peer to confirm this node's journal before `sent`, which is on its way to it.
    pub(super) fn needs_confirmation(&self, peer: &Peer, sent: Seq) -> bool {
        let known = peer.have.get(self.id).max(peer.asked);
        known < self.awaited.min(sent) || sent.since(known) > Some(self.max_lag() / 4)
    }

    /// Schedules sending all operations of this node to all peers.
    pub(super) fn send_batch(&mut self) {
        self.batching.release();
        self.lanes_due.insert((Lane::Journal, None));
    }

    /// Tells the peers whether this node needs every message at once, unless they know.
    pub(super) fn tell_needs(&mut self) {
        let all_messages = self.subscriptions.len() > self.jobs();
        let is_news = |peer: &mut Peer| peer.told_needs.replace(all_messages) != Some(all_messages);
        for node in self.linked_peers() {
            if self.peers.get_mut(&node).is_some_and(is_news) {
                self.push_control(node, Encoded::needs(all_messages));
            }
        }
    }

    /// Schedules sending a new operation of this node to the peers that need it at once.
    fn announce(&mut self, op: &Op, bytes: usize, now: Instant) {
        let linked = self.peers.values().filter(|peer| peer.linked).count();
        let copies = self.limits.durability.peers().max(1);
        if linked == 0 {
            return;
        }
        let is_first = self.batching.operations_at().is_none();
        if linked <= copies || !op.may_wait() || !self.batching.hold(bytes, now) {
            return self.send_batch();
        }
        let mut urgent = BTreeSet::new();
        if let Op::Published { topic, .. } = op {
            urgent = self.readers_of(topic, MAX_LOOKED_AT);
            let subscribers = self.peers.iter().filter(|(_, peer)| peer.needs_all == Some(true));
            urgent.extend(subscribers.map(|(&node, _)| node));
            urgent.retain(|&node| self.is_linked(node));
        }
        if urgent.len() == linked {
            return self.send_batch();
        }
        if is_first {
            self.lanes_due.insert((Lane::Progress, None)); // Its timer sends the batch.
        }
        self.send_to(urgent, copies);
    }

    /// Schedules sending this node's operations to some peers, and to further ones until they are `copies`.
    fn send_to(&mut self, mut peers: BTreeSet<NodeId>, copies: usize) {
        // Copies go to this node's successors in id order, so that no single node gets everyone's copies.
        for (&node, peer) in self.peers.range(self.id..).chain(self.peers.range(..self.id)) {
            if peer.linked && peers.len() < copies {
                peers.insert(node);
            }
        }
        self.lanes_due.extend(peers.into_iter().map(|node| (Lane::Journal, Some(node))));
    }

    /// Returns by how many operations a peer may lag behind: a quarter of what the tail holds.
    fn max_lag(&self) -> u64 {
        self.tails.get(&self.id).map_or(u64::MAX, |tail| tail.room() as u64 / 4)
    }
}
