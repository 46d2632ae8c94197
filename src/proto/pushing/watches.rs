//! Watches, which report when a message is settled, stored by other nodes, or on this node's disk. A watch is
//! checked again only when something changes that concerns it.
//!
//! A message is *settled* once all its recipients have acknowledged it, or it was dropped or withdrawn. Its *ending*
//! says which. A *verdict* is the result of a watch.
//!
//! # Invariants
//!
//! 1. A message that is watched until it is settled has a *laggard*: a session that has not acknowledged it
//!    yet. The watch is checked again only when that session changes, or when the message is withdrawn or
//!    ends.
//! 2. A message that is watched until nodes have stored it is missing on a live node. The watch is checked
//!    again only when a peer reports to have stored that very message, or when nodes come or go.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::{MessageId, NodeId, Seq, SessionId, TopicName},
    proto::{
        DropCause, Ending, Position, Recipients, Replica, Safety, TopicKey, Topics,
        replication::{disk::Disk, peers::Peers},
    },
};

/// The ending of a message that was withdrawn from everybody.
const WITHDRAWN: Ending = Ending::Dropped(DropCause::Withdrawn);

/// The lowest id of all sessions.
const FIRST_SESSION: SessionId = SessionId::from_bits(0);

/// The key of a watch, on one node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct WatchKey {
    id: MessageId,
    number: u64,
}

/// The result of a watch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Verdict {
    /// The message is stored on as many nodes as was asked for, or on all live ones.
    Stored {
        /// The number of other live nodes that have it.
        nodes: usize,
        /// True if fewer nodes than asked for have it, because there are no more.
        short: bool,
    },
    /// The message is on this node's disk.
    OnDisk,
    /// The message will not reach this node's disk: the node has no working disk, or another node published
    /// the message.
    NotOnDisk,
    /// Every recipient has the message or is gone, or the message was dropped. The ending is `None` if the
    /// message ended so long ago that this node does not remember how.
    Settled(Option<Ending>),
    /// The journal is safe as demanded, or this node has stopped.
    Safety(Safety),
}

/// The messages for which callers wait until they are stored or settled.
#[derive(Debug, Default)]
pub(in crate::proto) struct Watches {
    last_number: u64,
    settling: BTreeMap<WatchKey, Settling>,
    /// Each watch in `settling`, ordered by its laggard.
    laggards: BTreeSet<(SessionId, WatchKey)>,
    /// How many receipts wait in each topic. A topic stays for a moment after its last one, as the next often follows.
    pub(in crate::proto) awaited: BTreeMap<TopicName, usize>,
    /// On how many nodes each message must be stored.
    required_copies: BTreeMap<WatchKey, usize>,
    /// The messages of this node that are on their way to its disk.
    awaiting_disk: BTreeSet<WatchKey>,
    verdicts: Vec<(WatchKey, Verdict)>,
    /// How often a laggard was searched for.
    #[cfg(test)]
    pub(in crate::proto) laggard_searches: usize,
}

/// A message that is watched until it is settled.
#[derive(Debug)]
struct Settling {
    topic: TopicKey,
    to: Recipients,
    laggard: SessionId,
    /// The topic's name, if this counts as a receipt.
    awaited: Option<TopicName>,
}

impl Watches {
    /// Starts a watch that reports when a message is settled: all recipients have acknowledged it, or it was dropped or
    /// withdrawn. Returns the watch's key. If the message is settled already, or unknown, the verdict is queued at
    /// once.
    ///
    /// `ending` is `None` for a message that is not remembered, and `Some(None)` for one that is not settled yet.
    pub(in crate::proto) fn watch_settled(
        &mut self,
        id: MessageId,
        replica: &mut Replica,
    ) -> WatchKey {
        let key = self.new_key(id);
        let ending = replica.topics().ledger.line(id).map(|line| line.ending);
        let ending = if replica.is_withdrawn(id) { Some(Some(WITHDRAWN)) } else { ending };
        match (ending, replica.find_message(id)) {
            (Some(None), Some((topic, to))) => {
                replica.topics_mut().ledger.watched.insert(id);
                let settling = Settling { topic, to, laggard: FIRST_SESSION, awaited: None };
                self.settling.insert(key, settling);
                self.find_laggard(key, replica);
            }
            (ending, _) => self.verdicts.push((key, Verdict::Settled(ending.flatten()))),
        }
        key
    }

    /// Records that an application's receipt waits for the watch `key`, so that the topic's clients can be asked to
    /// confirm promptly. Returns the topic if it was not in `awaited` before. Returns `None` otherwise, and also for a
    /// finished watch.
    pub(in crate::proto) fn count_as_receipt(
        &mut self,
        key: WatchKey,
        topics: &Topics,
    ) -> Option<TopicName> {
        let settling = self.settling.get_mut(&key)?;
        let name = &topics.get(settling.topic).name;
        settling.awaited = Some(name.clone());
        let is_new = !self.awaited.contains_key(name);
        *self.awaited.entry(name.clone()).or_default() += 1;
        is_new.then(|| name.clone())
    }

    /// Takes the topics in which no receipt waits any more.
    pub(in crate::proto) fn take_unawaited(&mut self) -> Vec<TopicName> {
        self.awaited.extract_if(.., |_, count| *count == 0).map(|(name, _)| name).collect()
    }

    /// Watches a message until enough peers have stored it.
    pub(in crate::proto) fn watch_stored(
        &mut self,
        id: MessageId,
        copies: usize,
        peers: &Peers,
    ) -> WatchKey {
        let key = self.new_key(id);
        self.required_copies.insert(key, copies);
        self.check_stored(key, peers);
        key
    }

    /// Returns whether a watch still waits for peers.
    pub(in crate::proto) fn awaits_nodes(&self, key: WatchKey) -> bool {
        self.required_copies.contains_key(&key)
    }

    /// Watches a message until it is on the disk. `disk` is `None` for a message of another node.
    pub(in crate::proto) fn watch_durable(
        &mut self,
        id: MessageId,
        disk: Option<&Disk>,
    ) -> WatchKey {
        let key = self.new_key(id);
        match disk {
            Some(disk) => {
                self.awaiting_disk.insert(key);
                self.handle_disk(disk);
            }
            None => self.verdicts.push((key, Verdict::NotOnDisk)),
        }
        key
    }

    /// Queues the result of a watch that another part of the core has kept.
    pub(in crate::proto) fn report(&mut self, key: WatchKey, verdict: Verdict) {
        self.verdicts.push((key, verdict));
    }

    /// Returns the results that have not been fetched.
    pub(in crate::proto) fn outputs(&mut self) -> &mut Vec<(WatchKey, Verdict)> {
        &mut self.verdicts
    }

    pub(in crate::proto) fn unwatch(&mut self, key: WatchKey, replica: &mut Replica) {
        self.required_copies.remove(&key);
        self.awaiting_disk.remove(&key);
        self.cancel_settlement_watch(key, replica);
        self.verdicts.retain(|(watch, _)| *watch != key);
    }

    /// Rechecks the watches that wait for `session` to acknowledge a message, after its position or its topics have
    /// changed. Each such watch is indexed under one session that lacks its message, its laggard. `lowest_key` is the
    /// lowest possible key.
    pub(in crate::proto) fn handle_session(&mut self, session: SessionId, replica: &mut Replica) {
        if self.laggards.is_empty() {
            return;
        }
        let lowest_key =
            WatchKey { id: MessageId::new(NodeId::from_bits(0), Seq::FIRST), number: 0 };
        let waiting = self.laggards.range((session, lowest_key)..);
        let waiting = waiting.take_while(|(laggard, _)| *laggard == session);
        let keys: Vec<_> = waiting.map(|&(_, key)| key).collect();
        for key in keys {
            self.find_laggard(key, replica);
        }
    }

    /// Checks the watches of the messages that a peer has stored between `before` and `have`.
    pub(in crate::proto) fn handle_stored(
        &mut self,
        before: &Position,
        have: &Position,
        peers: &Peers,
    ) {
        if self.required_copies.is_empty() {
            return;
        }
        for (origin, next) in have.iter().filter(|&(origin, next)| next > before.get(origin)) {
            let at = |seq| WatchKey { id: MessageId::new(origin, seq), number: 0 };
            let newly_stored = self.required_copies.range(at(before.get(origin))..at(next));
            let keys: Vec<_> = newly_stored.map(|(&key, _)| key).collect();
            for key in keys {
                self.check_stored(key, peers);
            }
        }
    }

    /// Checks the watches that wait for nodes, after a node has become reachable or unreachable.
    pub(in crate::proto) fn handle_nodes(&mut self, peers: &Peers) {
        let keys: Vec<_> = self.required_copies.keys().copied().collect();
        for key in keys {
            self.check_stored(key, peers);
        }
    }

    /// Checks the watches that wait for the disk, after it has stored more or has failed.
    pub(in crate::proto) fn handle_disk(&mut self, disk: &Disk) {
        while let Some(&key) = self.awaiting_disk.first() {
            let verdict = match disk.has(key.id.seq) {
                true => Verdict::OnDisk,
                false if disk.durable().is_some() => return, // The later ones are not there either.
                false => Verdict::NotOnDisk,
            };
            self.awaiting_disk.remove(&key);
            self.verdicts.push((key, verdict));
        }
    }

    /// Finishes the watches of messages that have ended.
    pub(in crate::proto) fn handle_ended(&mut self, replica: &mut Replica) {
        for (id, how) in replica.topics_mut().ledger.take_watched_ends() {
            for key in self.settlement_watches_of(id).collect::<Vec<_>>() {
                self.settle_watch(key, how, replica);
            }
        }
    }

    /// Updates the watches of a message that was withdrawn from some sessions, or from all.
    ///
    /// If the message was withdrawn from all, the watches finish. Otherwise they wait only for the remaining
    /// recipients.
    pub(in crate::proto) fn handle_withdrawn(&mut self, id: MessageId, replica: &mut Replica) {
        let Some((_, to)) = replica.find_message(id) else { return };
        for key in self.settlement_watches_of(id).collect::<Vec<_>>() {
            if replica.is_withdrawn(id) {
                self.settle_watch(key, WITHDRAWN, replica);
            } else if let Some(settling) = self.settling.get_mut(&key) {
                settling.to = to.clone();
                self.find_laggard(key, replica);
            }
        }
    }

    /// Finds a recipient that has not acknowledged the watched message, and records it as the laggard for which the
    /// watch waits. The search begins with the previous laggard. If there is none, the watch finishes as acknowledged.
    fn find_laggard(&mut self, key: WatchKey, replica: &mut Replica) {
        let Some(Settling { topic, to, laggard, .. }) = self.settling.get(&key) else {
            return;
        };
        let topic = *topic;
        let before = *laggard;
        // The search wraps around, as sessions with lower ids may have joined since the last search.
        let first_from = |from| replica.lacking(topic, to, key.id, from).next();
        let next_laggard = first_from(before).or_else(|| first_from(FIRST_SESSION));
        #[cfg(test)]
        {
            self.laggard_searches += 1;
        }
        self.laggards.remove(&(before, key));
        match (next_laggard, self.settling.get_mut(&key)) {
            (Some(session), Some(settling)) => {
                settling.laggard = session;
                self.laggards.insert((session, key));
            }
            _ => self.settle_watch(key, Ending::Acknowledged, replica),
        }
    }

    /// Finishes a watch if enough peers have stored its message, or all live ones.
    fn check_stored(&mut self, key: WatchKey, peers: &Peers) {
        let Some(&copies) = self.required_copies.get(&key) else {
            return;
        };
        let nodes = peers.storing(key.id).count();
        if nodes >= copies.min(peers.liveness.live().len()) {
            self.required_copies.remove(&key);
            self.verdicts.push((key, Verdict::Stored { nodes, short: nodes < copies }));
        }
    }

    fn settle_watch(&mut self, key: WatchKey, how: Ending, replica: &mut Replica) {
        self.cancel_settlement_watch(key, replica);
        self.verdicts.push((key, Verdict::Settled(Some(how))));
    }

    /// Cancels a watch that waits for a message to be acknowledged: removes it from all indexes and counts, without
    /// reporting a result.
    fn cancel_settlement_watch(&mut self, key: WatchKey, replica: &mut Replica) {
        if let Some(settling) = self.settling.remove(&key) {
            self.laggards.remove(&(settling.laggard, key));
            if let Some(count) = settling.awaited.and_then(|name| self.awaited.get_mut(&name)) {
                *count -= 1;
            }
            if self.settlement_watches_of(key.id).next().is_none() {
                replica.topics_mut().ledger.watched.remove(&key.id);
            }
        }
    }

    /// Returns whether a watch waits until a message of `topic` before `position` is settled.
    pub(in crate::proto) fn has_watch_before(&self, topic: TopicKey, position: &Position) -> bool {
        self.settling
            .iter()
            .any(|(key, settling)| settling.topic == topic && position.covers(key.id))
    }

    /// Returns the watches that wait until a message is settled.
    fn settlement_watches_of(&self, id: MessageId) -> impl Iterator<Item = WatchKey> {
        let keys = WatchKey { id, number: 0 }..=WatchKey { id, number: u64::MAX };
        self.settling.range(keys).map(|(&key, _)| key)
    }

    pub(in crate::proto) fn new_key(&mut self, id: MessageId) -> WatchKey {
        self.last_number += 1;
        WatchKey { id, number: self.last_number }
    }
}
