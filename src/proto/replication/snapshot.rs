//! Snapshots: everything that a node knows. They are for the disk, and for a peer that is too far
//! behind the tails of the journals.
//!
//! A snapshot holds:
//!
//! - every session of every owner: a session that is missing in it has ended;
//! - the sessions that were closed recently;
//! - the operations that count as applied, but have had no effect yet;
//! - the kept messages of every origin that the receiver lacks;
//! - the entries of all maps;
//! - which messages topics have lost, which were withdrawn, and which topics are closed.
//!
//! A snapshot's `view` is the position that covers all operations which its sender knew.
//! A snapshot replaces the operations of all journals before its `view`, and the journals continue
//! from there. The receiver applies all of it or nothing. If a node knew sessions without their
//! messages, no journal could pass its knowledge on to other nodes.
//!
//! A snapshot is sent in parts. A part holds one item, such as a session or a message, or up to
//! `KEYS_IN_PART` keys.
//!
//! # Cost with a million sessions
//!
//! A snapshot shows one instant. Making it visits each topic and message, but no session. It shares
//! sessions, memberships, messages and maps with the replica, which copies those that change in the
//! meantime. Parts are encoded only when they are asked for. So neither a peer nor the disk keeps
//! the node busy for long, and no encoded part has to be kept.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
    vec,
};

use crate::{
    id::{SessionId, TopicName},
    proto::{
        Entry, Membership, Position, Record, Replica, Threshold,
        replica::KnownSession,
        tools::shared_map::Frozen,
        wire::{AgedRecord, Encoded, Marker, SnapshotPart, maps::EntryName},
    },
};

/// The parts of a snapshot that are still to be encoded, in an order in which they may be applied.
#[derive(Debug)]
pub struct Snapshot {
    number: u64,
    made_at: Option<Instant>,
    /// The index of the next part.
    index: u32,
    /// The remaining parts of the current session, which come next.
    next: VecDeque<SnapshotPart>,
    sessions: Frozen<SessionId, Arc<KnownSession>>,
    /// For each topic, by its key, the members whose sessions are still to come.
    members: Vec<Option<Members>>,
    closed_session_parts: vec::IntoIter<SnapshotPart>,
    logs: VecDeque<Log>,
    /// How many messages are still to come.
    messages_left: usize,
    maps: Frozen<Arc<str>, Record>,
    trailing_parts: vec::IntoIter<SnapshotPart>,
}

/// The members of a topic, by session.
#[derive(Debug)]
struct Members {
    topic: TopicName,
    members: Frozen<SessionId, Arc<Membership>>,
}

/// A topic's kept messages, and the position below which it has lost messages.
#[derive(Debug)]
struct Log {
    topic: TopicName,
    lost: Option<Position>,
    entries: vec::IntoIter<(Duration, Arc<Entry>)>,
}

impl Snapshot {
    /// Creates a snapshot of `replica` for a node at position `have`, without the messages that this position covers.
    /// `number` must be larger than that of every earlier snapshot of this node.
    ///
    /// Each message carries its age at `now`. With `None`, it keeps the age last recorded. `members` is indexed by
    /// topic key, and each log has the position up to which the topic has `lost` messages, if it has lost any.
    pub(in crate::proto) fn new(
        replica: &Replica,
        number: u64,
        have: &Position,
        now: Option<Instant>,
    ) -> Self {
        let mut members = Vec::new();
        let mut logs = Vec::new();
        let mut messages = 0;
        // The peer may know of joins that make readers of the sessions whose private messages are gone here.
        let may_have_joins = !replica.knows(have);
        for (key, topic) in replica.topics().iter() {
            if members.len() <= key.0 {
                members.resize_with(key.0 + 1, || None);
            }
            let name = &topic.name;
            members[key.0] = Some(Members { topic: name.clone(), members: topic.members.freeze() });
            let mut lost = topic.log.lost().clone();
            if let Some(removed) = topic.log.removed().filter(|_| may_have_joins) {
                lost.merge(&removed.end_for_strangers());
            }
            let lost = Some(lost).filter(|lost| *lost != Position::new());
            let lacking = topic.log.aged(now).filter(|(_, entry)| !have.covers(entry.id()));
            let entries: Vec<_> = lacking.map(|(age, entry)| (age, Arc::clone(entry))).collect();
            messages += entries.len();
            if lost.is_some() || !entries.is_empty() {
                logs.push(Log { topic: name.clone(), lost, entries: entries.into_iter() });
            }
        }
        Self {
            number,
            made_at: now,
            index: 0,
            next: VecDeque::new(),
            sessions: replica.shared().freeze(),
            members,
            closed_session_parts: replica.closed_parts(have).into_iter(),
            logs: logs.into(),
            messages_left: messages,
            maps: replica.maps().freeze(),
            trailing_parts: trailing_parts(replica, now).into_iter(),
        }
    }

    /// Returns how many parts are still to come. The count may be too low: a session that was not
    /// begun counts as one.
    pub(in crate::proto) fn left(&self) -> usize {
        let sessions = self.next.len() + self.sessions.len();
        let logs = self.logs.len();
        sessions
            + self.closed_session_parts.len()
            + logs
            + self.messages_left
            + self.maps.len()
            + self.trailing_parts.len()
    }

    /// Returns the next part. Open sessions come first, then closed sessions, logs, maps and the trailing parts.
    fn next_part(&mut self) -> Option<SnapshotPart> {
        if self.next.is_empty()
            && let Some((_, known)) = self.sessions.next()
        {
            self.begin_session(&known);
        }
        let part = self.next.pop_front().or_else(|| self.closed_session_parts.next());
        let part = part.or_else(|| self.next_log_part()).or_else(|| self.next_map_part());
        part.or_else(|| self.trailing_parts.next())
    }

    fn next_map_part(&mut self) -> Option<SnapshotPart> {
        let (name, record) = self.maps.next()?;
        let name = EntryName::parse(&name).expect("a map has only the names of entries");
        Some(SnapshotPart::MapRecord { name, record: AgedRecord::of(record, self.made_at) })
    }

    /// Queues the parts of one session: the session with its memberships, its inbox, and its open pushes.
    fn begin_session(&mut self, known: &KnownSession) {
        let session = known.session.id;
        let memberships = known.topics.iter().filter_map(|key| {
            // Sessions and members are both sorted by session, and a session lists exactly the
            // topics that list it.
            let Members { topic, members } = self.members.get_mut(key.0)?.as_mut()?;
            let (id, member) = members.next()?;
            debug_assert_eq!(id, session, "a member of {topic}");
            Some((topic.clone(), Arc::unwrap_or_clone(member)))
        });
        let state = known.state(memberships.collect());
        self.next.push_back(SnapshotPart::Session(state));
        let mut memory = known.inbox.memory(self.made_at);
        if !memory.is_empty() {
            memory.answers = known.outcomes.iter().cloned().collect();
            let unconfirmed = known.unconfirmed.iter();
            memory.outcomes = unconfirmed.map(|kept| (kept.id, kept.answer.clone())).collect();
            self.next.push_back(SnapshotPart::Inbox { session, memory });
        }
        let open = known.inbox.open().cloned();
        self.next.extend(open.map(|push| SnapshotPart::Push { session, push }));
    }

    /// Returns the next part of the logs. Each topic's lost position precedes its messages.
    fn next_log_part(&mut self) -> Option<SnapshotPart> {
        loop {
            let log = self.logs.front_mut()?;
            if let Some(before) = log.lost.take() {
                return Some(SnapshotPart::Lost { topic: log.topic.clone(), before });
            }
            if let Some((age, mut entry)) = log.entries.next() {
                Arc::make_mut(&mut entry).age = age;
                self.messages_left -= 1;
                return Some(SnapshotPart::Message { topic: log.topic.clone(), entry });
            }
            self.logs.pop_front();
        }
    }
}

impl Iterator for Snapshot {
    type Item = Encoded;

    fn next(&mut self) -> Option<Encoded> {
        let part = self.next_part()?;
        let encoded = Encoded::snapshot(self.number, self.index, &part);
        self.index = self.index.checked_add(1).expect("a snapshot has fewer than 2^32 parts");
        Some(encoded)
    }
}

/// How many keys of published messages a part has at most.
const KEYS_IN_PART: usize = 1_000;

/// Returns the snapshot parts with the idempotency keys of published messages, and their ages at `now`. Each part has
/// up to `KEYS_IN_PART` keys of one topic.
fn key_parts(replica: &Replica, now: Option<Instant>) -> Vec<SnapshotPart> {
    let mut parts: Vec<SnapshotPart> = Vec::new();
    for ((key_topic, key), id, age) in replica.keys.iter(now) {
        match parts.last_mut() {
            Some(SnapshotPart::Keys { topic, keys, ages })
                if topic == key_topic && keys.len() < KEYS_IN_PART =>
            {
                keys.push((key.clone(), id));
                ages.push(age);
            }
            _ => parts.push(SnapshotPart::Keys {
                topic: key_topic.clone(),
                keys: vec![(key.clone(), id)],
                ages: vec![age],
            }),
        }
    }
    parts
}

/// Returns the parts of a snapshot that follow its messages. They say what each topic has lost or dropped, which
/// messages are withdrawn, and which topics are closed. Then come the idempotency keys, the replicated records, and the
/// end with this node's position. Ages are measured at `now`. With `None`, records have the age zero.
fn trailing_parts(replica: &Replica, now: Option<Instant>) -> Vec<SnapshotPart> {
    let lost = replica.topics().forgotten_lost();
    let lost =
        lost.map(|(topic, lost)| SnapshotPart::Lost { topic: topic.clone(), before: lost.clone() });
    let passed = replica.topics().passed();
    let passed =
        passed.map(|(topic, before)| SnapshotPart::Passed { topic: topic.clone(), before });
    let last = replica.topics().last_dropped();
    let last = last.filter(|(_, last)| last.latest().is_some());
    let last = last.map(|(topic, last)| SnapshotPart::Dropped {
        topic: topic.clone(),
        last: last.iter().collect(),
    });
    let withdrawn = replica.withdrawn().map(|(topic, id, from)| SnapshotPart::Withdrawn {
        topic: topic.clone(),
        id,
        from: from.clone(),
    });
    let closures = replica.closures().iter();
    let closures =
        closures.map(|(topic, closure)| SnapshotPart::Closure { topic: topic.clone(), closure });
    let records = replica.records().iter();
    let records = records.map(|(key, record)| SnapshotPart::Record {
        key: key.clone(),
        record: AgedRecord::of(record.clone(), now),
    });
    let markers = replica.records().marker().into_iter().chain(replica.maps().forgotten.markers());
    let markers = markers
        .chain(replica.suspended_markers())
        .chain([Marker::Origins(replica.encode_origins())]);
    let end = SnapshotPart::End { view: replica.known().clone() };
    lost.chain(passed)
        .chain(last)
        .chain(withdrawn)
        .chain(closures)
        .chain(key_parts(replica, now))
        .chain(records)
        .chain(markers.map(SnapshotPart::Marker))
        .chain([end])
        .collect()
}

/// A snapshot that a peer is sending. Its parts may arrive in any order.
#[derive(Debug)]
pub(in crate::proto) struct IncomingSnapshot {
    /// The sender's number for the snapshot. Parts of two snapshots do not mix, even if both have the same content.
    pub(in crate::proto) number: u64,
    pub(in crate::proto) parts: BTreeMap<u32, SnapshotPart>,
    /// The index of the last part and the sender's position, once the last part has arrived.
    pub(in crate::proto) end: Option<(u32, Position)>,
    pub(in crate::proto) bytes: usize,
    /// When the first part arrived.
    first_part_at: Instant,
    /// When the newest part arrived.
    pub(in crate::proto) since: Instant,
    /// True if the snapshot is too large. Nothing of it is kept then.
    pub(in crate::proto) is_refused: bool,
}

impl IncomingSnapshot {
    /// Begins to receive the peer's snapshot with this `number`, whose first part arrives `now`.
    pub(in crate::proto) fn new(number: u64, now: Instant) -> Self {
        Self {
            number,
            parts: BTreeMap::new(),
            end: None,
            bytes: 0,
            first_part_at: now,
            since: now,
            is_refused: false,
        }
    }

    /// Adds a part. If the snapshot is larger than `limit_bytes` in total, nothing of it is kept.
    pub(in crate::proto) fn take(
        &mut self,
        index: u32,
        part: SnapshotPart,
        limit_bytes: usize,
        now: Instant,
    ) {
        if self.is_refused {
            return;
        }
        self.since = now;
        if let SnapshotPart::End { view } = &part {
            self.end = Some((index, view.clone()));
        }
        self.bytes = self.bytes.saturating_add(part.cost());
        if self.bytes <= limit_bytes {
            self.parts.insert(index, part);
        } else {
            Threshold::SnapshotBytes.record_crossed();
            (self.is_refused, self.parts) = (true, BTreeMap::new());
        }
    }

    /// Returns how much memory the parts take, in bytes.
    pub(in crate::proto) fn kept_bytes(&self) -> usize {
        if self.is_refused { 0 } else { self.bytes }
    }

    /// Returns whether all parts are there.
    pub(in crate::proto) fn is_whole(&self) -> bool {
        self.end.as_ref().is_some_and(|(end, _)| self.parts.len() as u64 == u64::from(*end) + 1)
    }

    /// Returns the sender's position, and the parts by their index. Adds the transfer time to the ages of messages and
    /// keys.
    pub(in crate::proto) fn into_parts(
        mut self,
        now: Instant,
    ) -> (Position, BTreeMap<u32, SnapshotPart>) {
        let transit_time = now.saturating_duration_since(self.first_part_at);
        for part in self.parts.values_mut() {
            match part {
                SnapshotPart::Message { entry, .. } => Arc::make_mut(entry).add_age(transit_time),
                SnapshotPart::Keys { ages, .. } => {
                    ages.iter_mut().for_each(|age| *age += transit_time)
                }
                _ => {}
            }
        }
        let view = self.end.map_or_else(Position::new, |(_, view)| view);
        (view, self.parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{MessageId, NodeId, Seq},
        proto::Recipients,
    };

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn the_size_of_a_part_includes_the_sessions_and_origins_it_names() {
        let withdrawn = |named: u128| SnapshotPart::Withdrawn {
            topic: TopicName::parse("/a").unwrap(),
            id: MessageId::new(NodeId::from_bits(1), Seq::FIRST),
            from: Recipients::only((0..named).map(SessionId::from_bits)),
        };
        let lost = |origins: u64| SnapshotPart::Lost {
            topic: TopicName::parse("/a").unwrap(),
            before: (1..=origins).map(|node| (NodeId::from_bits(node), Seq::new(9))).collect(),
        };
        let takes = |part, limit| {
            let mut arriving = IncomingSnapshot::new(1, start());
            arriving.take(0, part, limit, start());
            arriving.parts.len() == 1
        };
        assert!(takes(withdrawn(1), 1_000) && takes(lost(1), 1_000));
        assert!(!takes(withdrawn(100), 1_000) && !takes(lost(100), 1_000));
        assert!(takes(withdrawn(100), 4_000) && takes(lost(100), 4_000));
    }

    #[test]
    fn nothing_is_kept_of_a_snapshot_that_is_too_large() {
        let end = |view| SnapshotPart::End { view };
        let mut arriving = IncomingSnapshot::new(1, start());
        arriving.take(0, end(Position::new()), 1_000, start());
        arriving.take(1, end(Position::new()), 1_000, start());
        arriving.take(2, end(Position::new()), 10_000, start());
        assert_eq!((arriving.parts.len(), arriving.is_refused), (0, true));
        assert!(!arriving.is_whole());
    }
}
