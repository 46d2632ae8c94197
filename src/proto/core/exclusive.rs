//! Exclusive subscriptions: of all nodes that have one with the same name, one reads.
//!
//! A replicated record names the reading node, which a [`Lease`] chooses, and the position up to which the application
//! has handled everything. All nodes keep the later messages. If the reader dies, another one continues there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Core, Refused};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        Op, Position, Record, Selection, StartAt, SubscriptionKey,
        durable_readers::DurableReaders,
        lease::{ANSWER_TIMEOUT, Claim, Holder, Lease, Step},
        records::SUBSCRIPTION,
    },
};

/// How often the reader reports its position to other nodes.
const TELL_EVERY: Duration = Duration::from_millis(250);

/// How often an idle reader reports its position, so that the record does not expire.
const RENEW_EVERY: Duration = Duration::from_secs(86_400);

/// The value of an exclusive subscription's replicated record.
#[derive(Debug, Deserialize, Serialize)]
struct ReaderRecord {
    /// The position up to which the application has handled all messages.
    handled: Position,
    /// False if the node that set the record no longer reads.
    is_taken: bool,
}

impl ReaderRecord {
    fn encode(&self) -> Bytes {
        rmp_serde::to_vec(self).expect("writing to memory does not fail").into()
    }
}

/// Whether an exclusive subscription is the one that reads.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum LeaseState {
    /// It is not, or it is no exclusive subscription.
    Waiting,
    /// It is.
    Holding {
        /// A number that is higher for each later reader.
        epoch: u64,
    },
    /// It was, but its node stood still and may have been replaced.
    InDoubt,
}

/// An exclusive subscription, as all nodes know it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExclusiveReader<'a> {
    /// The pagination cursor for continuing a list after this subscription.
    pub key: &'a str,
    /// The topic or the pattern.
    pub topics: &'a str,
    /// The name of the subscription.
    pub name: &'a str,
    /// The live node that reads, if one does.
    pub node: Option<NodeId>,
    /// When its position or its node changed last.
    pub since: Instant,
}

/// The exclusive subscriptions of a node.
#[derive(Debug, Default)]
pub(super) struct Exclusives {
    all: BTreeMap<SubscriptionKey, Exclusive>,
    /// The subscriptions by record name. If two have the same name, the older one reads.
    named: BTreeMap<Arc<str>, BTreeSet<SubscriptionKey>>,
    /// The subscriptions that ended while they were reading, each with its last position.
    ended: Vec<(Arc<str>, Position)>,
    /// Until when a new node waits for the peers that it was told of.
    expects_peers_until: Option<Instant>,
    /// How many subscriptions are jobs, and read no messages.
    jobs: usize,
}

#[derive(Debug)]
struct Exclusive {
    /// The name of the record.
    name: Arc<str>,
    lease: Lease,
}

impl Core {
    /// Begins to read topics for the application on one node of the cluster. Of all subscriptions with the same
    /// name and topics, one reads at a time. The application has handled a message once it reads on.
    ///
    /// The first of them begins at `start`, and each later one where the last reader was. Returns also the
    /// position at which this one would begin.
    pub fn subscribe_exclusively(
        &mut self,
        name: &str,
        topics: Selection,
        start: &StartAt,
        now: Instant,
    ) -> (SubscriptionKey, Position) {
        let name = DurableReaders::record_of(&topics, name);
        self.exclusives.jobs += usize::from(DurableReaders::is_job(&name));
        let (key, position) = self.subscribe(topics, start);
        self.subscriptions.make_exclusive(key);
        self.exclusives.named.entry(Arc::clone(&name)).or_default().insert(key);
        self.exclusives
            .all
            .insert(key, Exclusive { name: Arc::clone(&name), lease: Lease::default() });
        self.hand_over_ended(now);
        self.look_at_exclusive(&name, now);
        self.schedule_sweep(now);
        (key, position)
    }

    /// Begins an exclusive subscription that has no messages. Its [state](Self::lease_state) says whether this node
    /// does the job `name`.
    pub fn begin_job(&mut self, name: &str, now: Instant) -> SubscriptionKey {
        self.subscribe_exclusively(name, DurableReaders::jobs(), &StartAt::Now, now).0
    }

    /// Makes the cluster forget the position of an exclusive subscription. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`Refused::Leaving`]: nothing changed.
    pub fn remove_exclusive(
        &mut self,
        name: &str,
        topics: &Selection,
        now: Instant,
    ) -> Result<bool, Refused> {
        self.check_staying()?;
        self.hand_over_ended(now);
        let name = DurableReaders::record_of(topics, name);
        let is_there = self.replica.records().get(&name).is_some();
        if is_there {
            self.set_record(&name, None, now);
        }
        Ok(is_there)
    }

    /// Notes that this new node was told of peers. Its exclusive subscriptions wait a moment for those.
    pub fn expect_peers(&mut self, now: Instant) {
        self.exclusives.expects_peers_until = Some(now + ANSWER_TIMEOUT);
    }

    /// Returns whether an exclusive subscription is the one that reads, at the [last known time](Self::set_now).
    pub fn lease_state(&self, key: SubscriptionKey) -> LeaseState {
        let claim = self.exclusives.all.get(&key).and_then(|exclusive| exclusive.lease.held());
        match claim {
            Some(_) if self.flight.now().is_some_and(|now| !self.standstill.is_current(now)) => {
                LeaseState::InDoubt
            }
            Some(claim) => LeaseState::Holding { epoch: claim.epoch(self.id) },
            None => LeaseState::Waiting,
        }
    }

    /// Returns the cluster's exclusive subscriptions that follow the cursor `after`.
    pub fn exclusive_readers_after(
        &self,
        after: &str,
    ) -> impl Iterator<Item = ExclusiveReader<'_>> {
        self.replica.records().of_kind(SUBSCRIPTION, after).filter_map(|(key, record, value)| {
            let turn: ReaderRecord = rmp_serde::from_slice(value).ok()?;
            let (topics, name) = key.trim_start_matches('\n').split_once('\n')?;
            let node = Some(record.by.origin).filter(|&it| turn.is_taken && !self.has_gone(it));
            Some(ExclusiveReader { key, topics, name, node, since: record.since })
        })
    }

    /// Returns whether this node has exclusive subscriptions.
    pub(super) fn has_exclusives(&self) -> bool {
        !self.exclusives.all.is_empty()
    }

    /// Returns whether any exclusive subscription of this node does not read yet.
    pub(super) fn awaits_turn(&self) -> bool {
        self.exclusives
            .named
            .values()
            .any(|keys| keys.iter().all(|key| self.exclusives.all[key].lease.held().is_none()))
    }

    /// Returns how many subscriptions are jobs.
    pub(super) fn jobs(&self) -> usize {
        self.exclusives.jobs
    }

    /// Removes an exclusive subscription that ends. If it was the reader, queues its last position, so that
    /// another subscription with the same name can continue there.
    pub(super) fn end_exclusive(&mut self, key: SubscriptionKey) {
        let Some(Exclusive { name, .. }) = self.exclusives.all.remove(&key) else { return };
        self.exclusives.jobs -= usize::from(DurableReaders::is_job(&name));
        if let Some(named) = self.exclusives.named.get_mut(&name) {
            named.remove(&key);
            if named.is_empty() {
                self.exclusives.named.remove(&name);
            }
        }
        if let Some(handled) = self.subscriptions.reading_from(key) {
            self.exclusives.ended.push((name, handled.clone()));
        }
    }

    /// Decides which of this node's exclusive subscriptions read, and reports their positions to peers.
    pub(super) fn look_at_exclusives(&mut self, now: Instant) {
        self.hand_over_ended(now);
        for name in self.exclusives.named.keys().cloned().collect::<Vec<_>>() {
            self.look_at_exclusive(&name, now);
        }
    }

    /// Handles a change of the record `name`.
    pub(super) fn handle_reader_record(&mut self, name: &Arc<str>, now: Instant) {
        let handled = self.reader_record(name).map(|(_, value)| value.handled);
        self.subscriptions.durable.set(name, handled);
        self.look_at_exclusive(name, now);
    }

    /// Like `look_at_exclusives`, for the subscriptions that share the record `name`.
    fn look_at_exclusive(&mut self, name: &Arc<str>, now: Instant) {
        let named = self.exclusives.named.get(name).filter(|_| self.restoring.is_none());
        let keys: Vec<_> = named.into_iter().flatten().copied().collect();
        let Some((&first, others)) = keys.split_first() else { return };
        if self.replica.records().get(name).is_some() {
            others.iter().for_each(|&key| self.subscriptions.wait(key));
        }
        self.choose_reader(first, name, now);
    }

    /// Reports the final positions of ended subscriptions to other nodes.
    fn hand_over_ended(&mut self, now: Instant) {
        if self.restoring.is_none() {
            for (name, handled) in std::mem::take(&mut self.exclusives.ended) {
                if self.reader_record(&name).is_some_and(|(record, _)| record.by.origin == self.id)
                {
                    self.set_handled(&name, handled, false, now);
                }
            }
        }
    }

    fn reader_record(&self, name: &str) -> Option<(Record, ReaderRecord)> {
        let (record, value) = self.replica.records().get(name)?;
        Some((record.clone(), rmp_serde::from_slice(value).ok()?))
    }

    /// Returns who reads, as far as this node can tell.
    fn holder(&self, known: Option<&(Record, ReaderRecord)>, now: Instant) -> Holder {
        let is_early = self.live.is_empty()
            && self.exclusives.expects_peers_until.is_some_and(|until| now < until);
        match known.filter(|(_, value)| value.is_taken).map(|(record, _)| record.by.origin) {
            Some(node) if node == self.id => Holder::This,
            Some(node) if self.live.contains(&node) => Holder::Other,
            Some(node) if !self.has_gone(node) => Holder::Unknown,
            _ if is_early || known.is_none() && !self.is_caught_up() => Holder::Unknown,
            _ => Holder::Nobody,
        }
    }

    fn choose_reader(&mut self, key: SubscriptionKey, name: &Arc<str>, now: Instant) {
        let known = self.reader_record(name);
        let (holder, rank) = (self.holder(known.as_ref(), now), self.rank(name));
        let Some(claimed) = self.exclusives.all.get(&key).map(|it| it.lease.claimed_by()) else {
            return;
        };
        let is_answered = claimed.is_some_and(|id| self.is_answered(id));
        let Some(Exclusive { lease, .. }) = self.exclusives.all.get_mut(&key) else { return };
        let step = lease.decide(holder, rank, is_answered, now);
        let may_claim = !self.leaving && self.standstill.is_current(now);
        let is_ours = self.subscriptions.reading_from(key).is_some();
        if matches!(step, Step::Wait | Step::Claim) && (is_ours || holder == Holder::Other) {
            self.subscriptions.wait(key);
        }
        match (step, known) {
            (Step::Claim, known) if may_claim => {
                self.claim_reader(key, name, known.map(|(_, it)| it.handled), now)
            }
            (Step::Begin, Some((_, value))) => {
                self.subscriptions.resume(key, value.handled, &self.replica)
            }
            (Step::GoOn, Some(known)) => self.go_on_reading(key, name, known, now),
            (Step::Wait, None)
                if holder == Holder::Nobody && may_claim && self.make_room_for_reader(now) =>
            {
                // Record this subscription's start position, so that the first reader, on any node, does not begin
                // after it.
                if let Some(start) = self.subscriptions.handled(key).cloned() {
                    self.set_handled(name, start, false, now);
                }
            }
            _ => {}
        }
    }

    /// Sets the record, to read from `handled` on, or else from the subscription's own position.
    fn claim_reader(
        &mut self,
        key: SubscriptionKey,
        name: &Arc<str>,
        handled: Option<Position>,
        now: Instant,
    ) {
        if handled.is_none() && !self.make_room_for_reader(now) {
            return;
        }
        let handled =
            handled.or_else(|| self.subscriptions.handled(key).cloned()).unwrap_or_default();
        let claim = Claim::new(self.replica.records().next_number(), self.calendar.at(now));
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        if let Some(Exclusive { lease, .. }) = self.exclusives.all.get_mut(&key) {
            lease.handle_claim(id, claim, now);
        }
        // A node that has met nobody may be about to join a cluster that has this record. That one must win.
        let is_blind = self.live.is_empty() && !self.replica.records().contains(name);
        let number = if is_blind { 1 } else { claim.number() };
        let value = Some(ReaderRecord { handled, is_taken: true }.encode());
        self.commit(Op::RecordSet { name: Arc::clone(name), number, value }, now);
    }

    /// Returns whether there may be another name. At the limit, removes the one that has had no reader for longest.
    fn make_room_for_reader(&mut self, now: Instant) -> bool {
        if self.subscriptions.durable.records().len() < DurableReaders::MAX {
            return true;
        }
        let unread = self.exclusive_readers_after("").filter(|reader| reader.node.is_none());
        let oldest = unread
            .min_by_key(|reader| reader.since)
            .map(|reader| format!("{SUBSCRIPTION}{}", reader.key));
        oldest.map(|name| self.set_record(&name.into(), None, now)).is_some()
    }

    /// Updates the record of the subscription that reads, when that is due.
    fn go_on_reading(
        &mut self,
        key: SubscriptionKey,
        name: &Arc<str>,
        (record, told): (Record, ReaderRecord),
        now: Instant,
    ) {
        let Some(handled) = self.subscriptions.reading_from(key).cloned() else { return };
        let Some(Exclusive { lease, .. }) = self.exclusives.all.get_mut(&key) else { return };
        if self.leaving && self.subscriptions.is_waiting(key) {
            *lease = Lease::default();
            self.subscriptions.wait(key);
            return self.set_handled(name, handled, false, now);
        }
        let number = lease.held().map_or(0, Claim::number);
        let every = if handled == told.handled { RENEW_EVERY } else { TELL_EVERY };
        if record.number < number && !self.live.is_empty() && self.is_caught_up() {
            // The claim was made alone, and has won. Later epochs must be higher than its own.
            let value = Some(ReaderRecord { handled, is_taken: true }.encode());
            self.commit(Op::RecordSet { name: Arc::clone(name), number, value }, now);
        } else if now.saturating_duration_since(record.since) >= every {
            self.set_handled(name, handled, true, now);
        }
    }

    /// Updates the replicated record with the handled position, and whether this node keeps reading.
    fn set_handled(&mut self, name: &Arc<str>, handled: Position, is_taken: bool, now: Instant) {
        self.update_record(name, Some(ReaderRecord { handled, is_taken }.encode()), now);
    }

    /// Returns whether a node is known to be gone, or was never heard of.
    fn has_gone(&self, node: NodeId) -> bool {
        let is_known = node == self.id || self.replica.known().get(node) > Seq::FIRST;
        self.is_gone(node) || !is_known
    }
}
