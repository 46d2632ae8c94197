//! Sends journals to peers, and asks peers for the operations that are missing here.
//!
//! A busy node sends a message at once only to the peers whose clients or subscriptions read it, and to those that keep
//! its [copies](crate::proto::replication::copies). The others get it [in a
//! batch](crate::proto::replication::batching). A peer confirms at once only what it is asked to confirm.
//!
//! Listing a lane in `lanes_due` wakes its sender. A peer's `have` is the position that it has reported as stored. Its
//! `sending` says which operation of each journal it gets next.

use std::{
    ops::Bound::{Excluded, Unbounded},
    time::{Duration, Instant},
};

use super::{Peers, Source, snapshots::frames_up_to};
use crate::{
    id::{MessageId, NodeId, Seq, TopicName},
    proto::{
        Budget, Lane, Op, Position, Replica,
        replication::{copies::Unplaced, peer::Peer},
        wire::Encoded,
    },
};

/// The most sessions that are scanned to find the nodes that read a topic. With more, all nodes count.
const MAX_SCANNED_SESSIONS: usize = 16;

/// How long a peer that lags behind may confirm nothing, and still slow this node's clients. After that it is left
/// behind, and will need a snapshot.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// How long to wait for requested operations before they are requested again.
const PULL_AGAIN: Duration = Duration::from_millis(500);

impl Peers {
    /// Schedules sending a new operation of this node. The peers that need it now get it at once, and so do at least
    /// `copies` peers. If this node is busy, the others get it with the next batch.
    ///
    /// The peers that need a message now are those with readers of its topic, and those that have asked for all
    /// messages. `bytes` is the operation's size. A record or a claim also becomes the last `urgent` operation, which
    /// peers wait for when a confirmation names it.
    pub(in crate::proto) fn announce(
        &mut self,
        id: MessageId,
        op: &Op,
        bytes: usize,
        copies: usize,
        replica: &Replica,
        now: Instant,
    ) {
        if matches!(op, Op::MapChecked { .. } | Op::RecordSet { .. } | Op::SessionClaimed(_)) {
            self.batching.urgent = id.seq.next();
        }
        let linked = self.all.values().filter(|peer| peer.linked).count();
        if linked == 0 {
            return;
        }
        let is_first = self.batching.operations_due_at().is_none();
        if linked <= copies.max(1) || !op.may_wait() || !self.batching.try_hold(bytes, now) {
            return self.send_batch();
        }
        let mut unplaced = Unplaced { copies: copies.max(1), readers: Vec::new(), message: None };
        if let Some(topic) = op.topic() {
            let mut readers = self.readers_of(topic, MAX_SCANNED_SESSIONS, replica);
            for (&node, peer) in &self.all {
                if peer.linked && !peer.accepts_batches && !readers.contains(&node) {
                    readers.push(node);
                }
            }
            if readers.len() == linked {
                return self.send_batch();
            }
            for &node in &readers {
                self.send_message(node, topic, now);
            }
            unplaced.readers = readers;
            unplaced.message = Some((topic.clone(), now));
        }
        if is_first {
            self.lanes_due.insert((Lane::Progress, None)); // Its timer sends the batch.
        }
        self.copies.add(unplaced);
        self.place_copies();
    }

    /// Sets whether further operations of the same push are expected. The peers for their copies are chosen when the
    /// push is uncorked.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node runs handlers"))]
    pub(in crate::proto) fn set_corked(&mut self, is_corked: bool) {
        self.copies.is_corked = is_corked;
        self.place_copies();
    }

    /// Returns the linked peers whose clients may read a topic, or all of them if it has over `at_most` sessions.
    pub(in crate::proto) fn readers_of(
        &self,
        topic: &TopicName,
        at_most: usize,
        replica: &Replica,
    ) -> Vec<NodeId> {
        let owner = |session| replica.owner(session).filter(|&node| self.is_linked(node));
        if let Some(session) = topic.private_session() {
            return owner(session).into_iter().collect();
        }
        let Some(topic) = replica.topics().by_name(topic) else { return Vec::new() };
        if topic.members.len() > at_most {
            return self.linked();
        }
        let mut readers = Vec::new();
        for node in topic.members.keys().copied().filter_map(owner) {
            if !readers.contains(&node) {
                readers.push(node);
            }
        }
        readers
    }

    /// Asks `copies` peers to confirm this node's journal at once, because a push or a receipt waits for that.
    pub(in crate::proto) fn await_copies(&mut self, copies: usize, applied: &Position) {
        if copies > 0 {
            self.copies.wait_for(applied.get(self.own), copies);
            self.copies.add(Unplaced { copies, readers: Vec::new(), message: None });
            self.place_copies();
        }
    }

    /// Schedules sending the operations that wait for the next beat, if there are any.
    pub(in crate::proto) fn flush_batch(&mut self) {
        if self.batching.operations_due_at().is_some() {
            self.send_batch();
        }
    }

    /// Schedules sending delayed operations whose time has come: the messages that were briefly collected for `peer`,
    /// and the periodic batch for all peers.
    pub(in crate::proto) fn send_due_batch(&mut self, peer: NodeId, now: Instant) {
        if self.all.get_mut(&peer).is_some_and(|peer| peer.coalescing.take_due(now)) {
            self.wake(Lane::Journal, Some(peer));
        }
        if self.batching.operations_due_at().is_some_and(|due| due <= now) {
            self.send_batch();
        }
    }

    /// See [`Core::is_ahead`](crate::proto::Core::is_ahead).
    #[inline]
    pub(in crate::proto) fn is_ahead(&self, applied: &Position, now: Instant) -> bool {
        self.least_confirmed.is_some_and(|slowest| {
            let end = applied.get(self.own);
            end.since(slowest) > Some(self.max_lag()) && self.has_lagging_peer(end, now)
        })
    }

    /// Returns whether a peer is far behind `end`, still confirms operations, and waits for no snapshot.
    fn has_lagging_peer(&self, end: Seq, now: Instant) -> bool {
        let max_lag = self.max_lag();
        self.all.values().any(|peer| {
            let stored = peer.have.get(self.own);
            end.since(stored) > Some(max_lag)
                && peer.confirmed_at.is_some_and(|then| now < then + STUCK_AFTER)
                && peer.offer.as_ref().is_none_or(|offer| offer.view.get(self.own) <= stored)
        })
    }

    /// Announces whether this node needs every message at once, to each linked peer that lacks the current value.
    pub(in crate::proto) fn announce_needs(&mut self, all_messages: bool) {
        let has_changed =
            |peer: &mut Peer| peer.announced_needs_all.replace(all_messages) != Some(all_messages);
        for node in self.linked() {
            if self.all.get_mut(&node).is_some_and(has_changed) {
                self.push_control(node, Encoded::needs(all_messages));
            }
        }
    }

    /// Schedules a confirmation to `origin` after this node has applied one of its operations. The confirmation is sent
    /// at once if the operation is urgent (`may_wait` is false). After an urgent
    /// operation, the origin also gets this node's batched operations at once.
    pub(in crate::proto) fn schedule_confirmation(&mut self, origin: NodeId, may_wait: bool) {
        let Some(peer) = self.all.get_mut(&origin).filter(|peer| peer.linked) else { return };
        if !may_wait {
            peer.confirmation_due = true;
            self.lanes_due.insert((Lane::Progress, Some(origin)));
        }
        if !may_wait && self.batching.operations_due_at().is_some() {
            self.lanes_due.insert((Lane::Journal, Some(origin))); // The origin may have a new reader.
        }
    }

    /// Requests the operations that peers have and this node lacks: those of dead nodes, and those of nodes
    /// whose own link does not deliver them. Returns whether this node lacks any.
    ///
    /// A request is sent at once if the origin has no link to this node. Otherwise, and for each repetition, it is sent
    /// only after `PULL_AGAIN` without progress. `last_pulls` has the time and the first missing operation of the last
    /// check.
    pub(in crate::proto) fn pull_missing(&mut self, replica: &Replica, now: Instant) -> bool {
        let mut candidate_pulls = Vec::new();
        for (&peer, peer_state) in self.all.iter().filter(|(_, peer_state)| peer_state.linked) {
            for (origin, next) in peer_state.have.iter() {
                let first_missing = replica.applied().get(origin);
                if next > first_missing && origin != self.own && !replica.is_retired(origin) {
                    candidate_pulls.push((origin, first_missing, peer));
                }
            }
        }
        let is_missing = !candidate_pulls.is_empty();
        for (origin, first_missing, peer) in candidate_pulls {
            let (since, previously_missing) =
                *self.last_pulls.get_or_insert(origin, (now, first_missing));
            let is_direct = self.is_linked(origin);
            let is_retry_due = now.saturating_duration_since(since) >= PULL_AGAIN;
            if first_missing > previously_missing {
                self.last_pulls.insert(origin, (now, first_missing)); // The missing operations are arriving.
            } else if is_retry_due || (since == now && !is_direct) {
                self.last_pulls.insert(origin, (now, first_missing));
                self.push_control(peer, Encoded::pull(origin, first_missing));
            }
        }
        is_missing
    }

    /// Notes that a peer asks for the operations of `origin`, from `from` on.
    pub(in crate::proto) fn handle_pull(
        &mut self,
        peer: NodeId,
        origin: NodeId,
        from: Seq,
        now: Instant,
    ) {
        if let Some(peer_state) = self.all.get_mut(&peer) {
            peer_state.resend(origin, from, now);
            self.lanes_due.insert((Lane::Journal, Some(peer)));
        }
    }

    /// Takes the next operations, posts and fleeting messages for a linked peer.
    ///
    /// Each kind takes about `limit_bytes`. If the peer needs operations that are no longer kept, or is new and needs
    /// more than the journal, it is offered a snapshot instead. A request for confirmation follows the operations if
    /// one is needed.
    pub(in crate::proto) fn transmit_journal(
        &mut self,
        peer: NodeId,
        limit_bytes: usize,
        source: Source<'_>,
        now: Instant,
    ) -> Vec<Encoded> {
        let replica = source.replica;
        let mut frames = Vec::new();
        let mut bytes = 0;
        let mut after = Unbounded;
        while let Some((&origin, &next)) = self.all[&peer].sending.range((after, Unbounded)).next()
        {
            after = Excluded(origin);
            let mut next = next.max(self.all[&peer].have.get(origin));
            let end = replica.known().get(origin);
            let tail = self.tails.get(origin);
            let is_newcomer =
                next == Seq::FIRST && self.is_journal_insufficient(peer, origin, source);
            let is_missing = tail.and_then(|tail| tail.get(next)).is_none();
            if next < end && (is_missing || is_newcomer) {
                self.offer_snapshot(peer, MessageId::new(origin, next), source, now);
                if replica.is_retired(origin) {
                    // Progress in a retired journal is not tracked. The peer asks again if necessary.
                    self.all.get_mut(&peer).expect("the peer is linked").forget(origin);
                }
                continue;
            }
            while bytes < limit_bytes
                && let Some(op) = tail.and_then(|tail| tail.aged(next, now))
            {
                bytes += op.len();
                frames.push(op);
                next = next.next();
            }
            let sending = &mut self.all.get_mut(&peer).expect("the peer is linked").sending;
            if origin != self.own && next >= end {
                sending.remove(&origin); // The requested operations are on their way.
            } else {
                sending.insert(origin, next);
            }
        }
        let peer_state = &self.all[&peer];
        let sent = peer_state
            .sending
            .get(&self.own)
            .filter(|&&sent| self.needs_confirmation(peer_state, sent));
        let asked = sent.copied();
        let peer_state = self.all.get_mut(&peer).expect("the peer is linked");
        peer_state.is_backlogged = bytes >= limit_bytes;
        if let Some(asked) = asked {
            peer_state.asked = asked;
            if !frames.is_empty() {
                peer_state.round_trip.handle_confirmation_requested(asked, now);
            }
            frames.push(Encoded::confirm());
        }
        // Posts have their own byte limit, so that posts and operations cannot starve each other.
        frames.extend(frames_up_to(limit_bytes, || {
            peer_state.posted.pop_front().or_else(|| peer_state.forwarded_posts.pop())
        }));
        if bytes < limit_bytes {
            let mut left = Budget { messages: usize::MAX, bytes: limit_bytes };
            frames.extend(
                peer_state.fleeting.take(&mut left).map(|message| Encoded::fleeting(&message)),
            );
        }
        frames
    }

    /// Schedules sending all operations of this node to all peers.
    fn send_batch(&mut self) {
        self.batching.release();
        self.lanes_due.insert((Lane::Journal, None));
    }

    /// Returns whether to ask a peer to confirm this node's journal before `sent`, which is on its way to it.
    fn needs_confirmation(&self, peer: &Peer, sent: Seq) -> bool {
        let known = peer.have.get(self.own).max(peer.asked);
        known < self.copies.awaited().min(sent) || sent.since(known) > Some(self.max_lag() / 4)
    }

    /// Chooses the peers that keep copies of the newest operations, and schedules sending the operations to them.
    fn place_copies(&mut self) {
        let Some(unplaced) = self.copies.take_unplaced() else { return };
        let ring = self.all.range(self.own..).chain(self.all.range(..self.own));
        let linked = ring.filter(|(_, peer)| peer.linked);
        for node in unplaced.choose_peers(linked.map(|(&node, peer)| (node, peer.round_trip.get())))
        {
            match &unplaced.message {
                None => self.wake(Lane::Journal, Some(node)),
                Some(_) if unplaced.readers.contains(&node) => {}
                Some((topic, published)) => self.send_message(node, topic, *published),
            }
        }
    }

    /// Schedules sending a new message to a linked peer: at once, or together with the next ones.
    ///
    /// It is delayed only if the peer has announced that it does not need every message at once. The peer's progress
    /// lane runs the timer for delayed messages, so it is woken for the first one.
    fn send_message(&mut self, node: NodeId, topic: &TopicName, now: Instant) {
        let peer = self.all.get_mut(&node).expect("the peer is linked");
        let has_timer = peer.coalescing.due().is_some();
        if !peer.accepts_batches || !peer.coalescing.try_hold(topic, now) {
            self.wake(Lane::Journal, Some(node));
        } else if !has_timer {
            self.wake(Lane::Progress, Some(node));
        }
    }

    /// Returns by how many operations a peer may lag behind: a quarter of what the tail holds.
    fn max_lag(&self) -> u64 {
        self.tails.get(self.own).map_or(u64::MAX, |tail| tail.room() as u64 / 4)
    }
}
