//! Watches, which report when a message is settled, stored by other nodes, or on this node's disk. A watch is
//! checked again only when something changes that concerns it.
//!
//! # Invariants
//!
//! 1. A message that is watched until it is settled has a *laggard*: a session that has not acknowledged it
//!    yet. The watch is checked again only when that session changes, or when the message is withdrawn or
//!    ends.
//! 2. A message that is watched until nodes have stored it is missing on a live node. The watch is checked
//!    again only when a peer reports to have stored that very message, or when nodes come or go.

use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use crate::{
    id::{MessageId, NodeId, Seq, SessionId},
    proto::{DropCause, Ending, Position, Recipients, TopicKey},
};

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
}

/// The messages for which callers wait until they are stored or settled.
#[derive(Debug, Default)]
pub(super) struct Watches {
    made: u64,
    settling: BTreeMap<WatchKey, Settling>,
    laggards: BTreeSet<(SessionId, WatchKey)>,
    /// The number of nodes that must have stored each message.
    storing: BTreeMap<WatchKey, usize>,
    /// The messages of this node that are on their way to its disk.
    awaiting_disk: BTreeSet<WatchKey>,
    pub(super) verdicts: Vec<(WatchKey, Verdict)>,
    /// How often a laggard was searched for.
    #[cfg(test)]
    pub(super) looks: usize,
}

/// A message that is watched until it is settled.
#[derive(Debug)]
struct Settling {
    topic: TopicKey,
    to: Recipients,
    laggard: SessionId,
}

impl Watches {
    /// Returns whether a watch waits until a message of `topic` before `position` is settled.
    pub(super) fn wait_for(&self, topic: TopicKey, position: &Position) -> bool {
        self.settling.iter().any(|(key, it)| it.topic == topic && position.covers(key.id))
    }

    /// Returns the watches that wait until a message is settled.
    fn settling_of(&self, id: MessageId) -> impl Iterator<Item = WatchKey> {
        let keys = WatchKey { id, number: 0 }..=WatchKey { id, number: u64::MAX };
        self.settling.range(keys).map(|(&key, _)| key)
    }

    fn make(&mut self, id: MessageId) -> WatchKey {
        self.made += 1;
        WatchKey { id, number: self.made }
    }
}

/// The ending of a message that was withdrawn from everybody.
const WITHDRAWN: Ending = Ending::Dropped(DropCause::Withdrawn);

/// The lowest id of all sessions.
const FIRST_SESSION: SessionId = SessionId::from_bits(0);

impl Core {
    /// Watches a message until every recipient has it or is gone, or until the message is gone.
    pub fn watch_settled(&mut self, id: MessageId) -> WatchKey {
        let key = self.watches.make(id);
        let ended = self.replica.topics().ledger.line(id).map(|line| line.ending);
        let ended = if self.is_withdrawn(id) { Some(Some(WITHDRAWN)) } else { ended };
        match (ended, self.find(id)) {
            (Some(None), Some((topic, to))) => {
                self.replica.topics_mut().ledger.watched.insert(id);
                let settling = Settling { topic, to, laggard: FIRST_SESSION };
                self.watches.settling.insert(key, settling);
                self.look_for_laggard(key);
            }
            (ended, _) => self.watches.verdicts.push((key, Verdict::Settled(ended.flatten()))),
        }
        key
    }

    /// Watches a message until this many other live nodes have stored it, or all of them if there are fewer.
    pub fn watch_stored(&mut self, id: MessageId, nodes: usize) -> WatchKey {
        let key = self.watches.make(id);
        self.watches.storing.insert(key, nodes);
        self.look_for_nodes(key);
        if id.origin == self.id && self.watches.storing.contains_key(&key) {
            self.await_copies(nodes);
        }
        key
    }

    /// Watches a message until it is on this node's disk.
    pub fn watch_durable(&mut self, id: MessageId) -> WatchKey {
        let key = self.watches.make(id);
        if id.origin == self.id {
            self.watches.awaiting_disk.insert(key);
            self.look_at_disk();
        } else {
            self.watches.verdicts.push((key, Verdict::NotOnDisk));
        }
        key
    }

    /// Removes a watch, and its result if that was not fetched yet.
    pub fn unwatch(&mut self, key: WatchKey) {
        self.watches.storing.remove(&key);
        self.watches.awaiting_disk.remove(&key);
        self.end_settling(key);
        self.watches.verdicts.retain(|(over, _)| *over != key);
    }

    /// Returns the topic and the recipients of a message that is still kept. Newer messages are found sooner.
    pub(super) fn find(&self, id: MessageId) -> Option<(TopicKey, Recipients)> {
        let line = self.replica.topics().ledger.line(id)?;
        let key = self.replica.topics().find(&line.topic)?;
        let entry = self.replica.topics().get(key).log.find(id)?;
        Some((key, entry.to().clone()))
    }

    /// Returns the sessions from `from` on that must get a message and have not acknowledged it.
    pub(super) fn lacking(
        &self,
        topic: TopicKey,
        to: &Recipients,
        id: MessageId,
        from: SessionId,
    ) -> impl Iterator<Item = SessionId> {
        let topic = self.replica.topics().try_get(topic);
        let id = topic.map_or(id, |topic| self.replica.place_of(topic, id));
        let members = topic.into_iter().flat_map(move |topic| topic.members.range(from..));
        let lacks = members.filter(move |(it, member)| member.lacks(id) && to.include(**it));
        lacks.map(|(&session, _)| session)
    }

    /// Checks the watches whose laggard is `session`, after its position or its topics have changed.
    pub(super) fn look_at_session(&mut self, session: SessionId) {
        if self.watches.laggards.is_empty() {
            return;
        }
        let from = WatchKey { id: MessageId::new(NodeId::from_bits(0), Seq::FIRST), number: 0 };
        let waiting = self.watches.laggards.range((session, from)..);
        let waiting = waiting.take_while(|(laggard, _)| *laggard == session);
        let keys: Vec<_> = waiting.map(|&(_, key)| key).collect();
        keys.into_iter().for_each(|key| self.look_for_laggard(key));
    }

    /// Checks the watches of the messages that a peer has stored between `before` and `have`.
    pub(super) fn look_at_stored(&mut self, before: &Position, have: &Position) {
        if self.watches.storing.is_empty() {
            return;
        }
        for (origin, next) in have.iter().filter(|&(origin, next)| next > before.get(origin)) {
            let at = |seq| WatchKey { id: MessageId::new(origin, seq), number: 0 };
            let news = self.watches.storing.range(at(before.get(origin))..at(next));
            let keys: Vec<_> = news.map(|(&key, _)| key).collect();
            keys.into_iter().for_each(|key| self.look_for_nodes(key));
        }
    }

    /// Checks the watches that wait for nodes, after a node has become reachable or unreachable.
    pub(super) fn look_at_nodes(&mut self) {
        let keys: Vec<_> = self.watches.storing.keys().copied().collect();
        keys.into_iter().for_each(|key| self.look_for_nodes(key));
    }

    /// Checks the watches that wait for the disk, after it has stored more or has failed.
    pub(super) fn look_at_disk(&mut self) {
        while let Some(&key) = self.watches.awaiting_disk.first() {
            let verdict = match self.is_on_disk(key.id) {
                true => Verdict::OnDisk,
                false if self.durable.is_some() => return, // The later ones are not there either.
                false => Verdict::NotOnDisk,
            };
            self.watches.awaiting_disk.remove(&key);
            self.watches.verdicts.push((key, verdict));
        }
    }

    /// Finishes the watches of messages that have ended.
    pub(super) fn look_at_ended(&mut self) {
        for (id, how) in self.replica.topics_mut().ledger.take_watched_ends() {
            for key in self.watches.settling_of(id).collect::<Vec<_>>() {
                self.settle_watch(key, how);
            }
        }
    }

    /// Updates the watches of a message that was withdrawn from some sessions, or from all.
    pub(super) fn look_at_withdrawn(&mut self, id: MessageId) {
        let Some((_, to)) = self.find(id) else { return };
        for key in self.watches.settling_of(id).collect::<Vec<_>>() {
            if self.is_withdrawn(id) {
                self.settle_watch(key, WITHDRAWN);
            } else if let Some(settling) = self.watches.settling.get_mut(&key) {
                settling.to = to.clone();
                self.look_for_laggard(key);
            }
        }
    }

    /// Returns whether a message is still kept, but withdrawn from all sessions that had not received it.
    pub(super) fn is_withdrawn(&self, id: MessageId) -> bool {
        let key = self.find(id).map(|(key, _)| key);
        key.is_some_and(|key| self.replica.topics().get(key).log.is_withdrawn(id))
    }

    /// Searches for a session that lacks a message, beginning with the last one that did.
    fn look_for_laggard(&mut self, key: WatchKey) {
        let Some(Settling { topic, to, laggard }) = self.watches.settling.get(&key) else {
            return;
        };
        let topic = *topic;
        let before = *laggard;
        // The search wraps around, as sessions with lower ids may have joined since the last search.
        let first_from = |from| self.lacking(topic, to, key.id, from).next();
        let next = first_from(before).or_else(|| first_from(FIRST_SESSION));
        #[cfg(test)]
        {
            self.watches.looks += 1;
        }
        self.watches.laggards.remove(&(before, key));
        match (next, self.watches.settling.get_mut(&key)) {
            (Some(session), Some(settling)) => {
                settling.laggard = session;
                self.watches.laggards.insert((session, key));
            }
            _ => self.settle_watch(key, Ending::Acknowledged),
        }
    }

    fn look_for_nodes(&mut self, key: WatchKey) {
        let Some(&asked) = self.watches.storing.get(&key) else {
            return;
        };
        let nodes = self.stored_on(key.id);
        if nodes >= asked || nodes == self.live.len() {
            self.watches.storing.remove(&key);
            self.watches.verdicts.push((key, Verdict::Stored { nodes, short: nodes < asked }));
        }
    }

    fn settle_watch(&mut self, key: WatchKey, how: Ending) {
        self.end_settling(key);
        self.watches.verdicts.push((key, Verdict::Settled(Some(how))));
    }

    fn end_settling(&mut self, key: WatchKey) {
        if let Some(settling) = self.watches.settling.remove(&key) {
            self.watches.laggards.remove(&(settling.laggard, key));
            if self.watches.settling_of(key.id).next().is_none() {
                self.replica.topics_mut().ledger.watched.remove(&key.id);
            }
        }
    }
}
