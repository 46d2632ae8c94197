//! Exclusive subscriptions: of all nodes that have one with the same name, one reads.
//!
//! A replicated record names the reading node, which a [`Lease`] chooses, and the position up to which the application
//! has handled everything. All nodes keep the later messages. If the reader dies, another one continues there.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Instant,
};

use super::{
    lease::{ANSWER_TIMEOUT, Lease, LeaseHolder, LeaseRank},
    reader_record::ReaderRecord,
};
use crate::{
    id::{NodeId, Seq},
    proto::{
        Position, ReaderKey, Record, RecordKey, Replica, SubscriptionKey,
        readers::{durable_readers::DurableReaders, subscriptions::Subscriptions},
        replication::{peers::Peers, record_key::RecordKind},
    },
};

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
    /// It was, but its node was paused and may have been replaced.
    InDoubt,
}

/// An exclusive subscription, as all nodes know it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExclusiveReader<'a> {
    /// Its topics and its name. As a text, this is the cursor for continuing a list after this subscription.
    pub key: &'a ReaderKey,
    /// The live node that reads, if one does.
    pub node: Option<NodeId>,
    /// When its position or its node changed last.
    pub since: Instant,
}

/// The exclusive subscriptions of a node.
#[derive(Debug, Default)]
pub(in crate::proto) struct Exclusives {
    by_key: BTreeMap<SubscriptionKey, Exclusive>,
    /// The subscriptions by record name. If two have the same name, the older one reads.
    named: BTreeMap<ReaderKey, BTreeSet<SubscriptionKey>>,
    /// The subscriptions that ended while they were reading, each with its last position.
    ended: Vec<(ReaderKey, Position)>,
    /// The names whose lease requests wait for the answers of peers.
    pub(in crate::proto) unanswered: BTreeSet<ReaderKey>,
    /// Until when a new node waits for the peers that it expects.
    expects_peers_until: Option<Instant>,
    /// How many subscriptions are jobs, and read no messages.
    job_count: usize,
}

#[derive(Debug)]
struct Exclusive {
    /// The key of the record.
    name: ReaderKey,
    lease: Lease,
    /// The better nodes that had left the lease to this one when it last requested it.
    declined_by: Vec<NodeId>,
}

impl Exclusives {
    /// Adds a subscription whose record is `name`.
    pub(in crate::proto) fn insert(&mut self, key: SubscriptionKey, name: &ReaderKey) {
        self.named.entry(name.clone()).or_default().insert(key);
        self.by_key.insert(
            key,
            Exclusive { name: name.clone(), lease: Lease::default(), declined_by: Vec::new() },
        );
    }

    /// Counts a subscription that is about to be added, if it is a job.
    pub(in crate::proto) fn count_job(&mut self, name: &ReaderKey) {
        self.job_count += usize::from(DurableReaders::is_job(name));
    }

    pub(in crate::proto) fn jobs(&self) -> usize {
        self.job_count
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(in crate::proto) fn names(&self) -> Vec<ReaderKey> {
        self.named.keys().cloned().collect()
    }

    /// Returns the subscriptions that share a record, the oldest first.
    pub(in crate::proto) fn named(&self, name: &ReaderKey) -> Vec<SubscriptionKey> {
        self.named.get(name).into_iter().flatten().copied().collect()
    }

    pub(in crate::proto) fn mark_outdated(&mut self) {
        self.by_key.values_mut().for_each(|exclusive| exclusive.lease.mark_outdated());
    }

    pub(in crate::proto) fn lease(&mut self, key: SubscriptionKey) -> Option<&mut Lease> {
        self.by_key.get_mut(&key).map(|exclusive| &mut exclusive.lease)
    }

    /// Notes that a subscription requests its lease, although these `better` nodes could have.
    pub(in crate::proto) fn note_declined(&mut self, key: SubscriptionKey, better: Vec<NodeId>) {
        if let Some(exclusive) = self.by_key.get_mut(&key) {
            exclusive.declined_by = better;
        }
    }

    /// Returns whether one of these `better` nodes has not had the chance to take a subscription's lease.
    pub(in crate::proto) fn has_new_rival(&self, key: SubscriptionKey, better: &[NodeId]) -> bool {
        let declined_by = self.by_key.get(&key).map_or(&[][..], |exclusive| &exclusive.declined_by);
        better.iter().any(|node| !declined_by.contains(node))
    }

    /// Returns the rank with which a subscription holds its lease, if it does.
    pub(in crate::proto) fn held(&self, key: SubscriptionKey) -> Option<LeaseRank> {
        self.by_key.get(&key)?.lease.held()
    }

    /// Takes the names and last positions of the subscriptions that ended while they were reading.
    pub(in crate::proto) fn take_ended(&mut self) -> Vec<(ReaderKey, Position)> {
        std::mem::take(&mut self.ended)
    }

    /// Lets a new node wait a moment for the peers that it expects.
    pub(in crate::proto) fn expect_peers(&mut self, now: Instant) {
        self.expects_peers_until = Some(now + ANSWER_TIMEOUT);
    }

    /// Returns whether any exclusive subscription of this node does not read yet.
    pub(in crate::proto) fn has_waiting(&self) -> bool {
        self.named
            .values()
            .any(|keys| keys.iter().all(|key| self.by_key[key].lease.held().is_none()))
    }

    /// Removes an exclusive subscription that ends. If it was the reader, queues its last position, so that
    /// another subscription with the same name can continue there.
    pub(in crate::proto) fn remove(&mut self, key: SubscriptionKey, subscriptions: &Subscriptions) {
        let Some(Exclusive { name, .. }) = self.by_key.remove(&key) else { return };
        self.job_count -= usize::from(DurableReaders::is_job(&name));
        if let Some(named) = self.named.get_mut(&name) {
            named.remove(&key);
            if named.is_empty() {
                self.named.remove(&name);
                self.unanswered.remove(&name);
            }
        }
        if let Some(handled) = subscriptions.reading_from(key) {
            self.ended.push((name, handled.clone()));
        }
    }

    /// Returns which node holds the lease of an exclusive subscription, according to its replicated `lease_record`. The
    /// holder is `Unknown` if the record names a node that is neither alive nor known to be gone. It is also unknown
    /// while this node still expects its first peers, or has no record and has not caught up.
    pub(in crate::proto) fn holder(
        &self,
        lease_record: Option<&(Record, ReaderRecord)>,
        replica: &Replica,
        peers: &Peers,
        now: Instant,
    ) -> LeaseHolder {
        let expects_first_peers =
            peers.liveness.is_alone() && self.expects_peers_until.is_some_and(|until| now < until);
        match lease_record.filter(|(_, value)| value.is_taken).map(|(record, _)| record.by.origin) {
            Some(node) if node == replica.origins().own() => LeaseHolder::This,
            Some(node) if peers.liveness.is_live(node) => LeaseHolder::Other,
            Some(node) if !has_gone(node, replica, peers) => LeaseHolder::Unknown,
            _ if expects_first_peers
                || lease_record.is_none() && !peers.is_caught_up(replica.applied()) =>
            {
                LeaseHolder::Unknown
            }
            _ => LeaseHolder::Nobody,
        }
    }

    /// Lists the cluster's exclusive subscriptions that follow the cursor `after`, or all if that is no cursor.
    pub(in crate::proto) fn list<'a>(
        replica: &'a Replica,
        peers: &'a Peers,
        after: &str,
    ) -> impl Iterator<Item = ExclusiveReader<'a>> {
        let last = ReaderKey::parse(after).map(RecordKey::Reader);
        let first = last.map_or(Bound::Unbounded, Bound::Excluded);
        replica.records().of_kind(RecordKind::Reader, first).filter_map(|(key, record)| {
            let RecordKey::Reader(key) = key else { return None };
            let reader = ReaderRecord::decode(record.value.as_ref()?)?;
            let is_live = |node| node == replica.origins().own() || peers.liveness.is_live(node);
            let node = Some(record.by.origin).filter(|&node| reader.is_taken && is_live(node));
            Some(ExclusiveReader { key, node, since: record.since })
        })
    }
}

/// Returns whether a node is known to be gone, or was never heard of.
fn has_gone(node: NodeId, replica: &Replica, peers: &Peers) -> bool {
    let is_known = node == replica.origins().own() || replica.known().get(node) > Seq::FIRST;
    peers.is_gone(node, replica) || !is_known
}
