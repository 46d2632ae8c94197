//! A read-only view of a node for operators: figures, lists, and what became of a message.
//!
//! This includes the cluster limits that are reached or nearly reached. Reaching one of these loses more than
//! other limits do, or keeps replicas from converging.

#[cfg(feature = "node")]
mod awaited;
mod explain;

use std::{
    ops::Bound,
    time::{Duration, Instant},
};

use super::flight_recorder::FlightRecorder;
#[cfg(feature = "control")]
use crate::id::Principal;
use crate::{
    id::{MessageId, NodeId, SessionId, TopicName},
    proto::{
        CoreLimits, Deliveries, Entry, ExclusiveReader, Position, RecordKey, Replica, Scheduled,
        SessionRecord, TopicKey,
        condition::sync_state::SyncState,
        duties::{exclusives::Exclusives, reader_record::ReaderRecord, schedules::Schedules},
        readers::{
            attachments::Attachments, durable_readers::DurableReaders, subscriptions::Subscriptions,
        },
        replication::{peers::Peers, snapshot::Snapshot},
        tools::deadlines::Deadlines,
    },
};

pub use explain::{Fate, Pending};

/// How long a node that has lost its last peer suspects that it is cut off, and that its peers are alive.
const CUT_OFF_FOR: Duration = Duration::from_secs(60);

/// What operators can see of a node. See [`Core::view`](crate::proto::Core::view).
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub(in crate::proto) id: NodeId,
    pub(in crate::proto) limits: &'a CoreLimits,
    pub(in crate::proto) replica: &'a Replica,
    pub(in crate::proto) peers: &'a Peers,
    pub(in crate::proto) attachments: &'a Attachments,
    pub(in crate::proto) deadlines: &'a Deadlines<SessionId>,
    pub(in crate::proto) subscriptions: &'a Subscriptions,
    pub(in crate::proto) flight_recorder: &'a FlightRecorder,
    pub(in crate::proto) sync: &'a SyncState,
}

/// How far a peer lags behind a node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Lag {
    /// The number of operations of this node's journal that the peer has not confirmed as stored.
    pub operations: u64,
    /// The number of frames that wait to be sent to the peer, except those of the journal.
    pub queued: usize,
}

impl<'a> View<'a> {
    /// Returns the scheduled messages that follow the cursor `after`, ordered by topic and name.
    pub fn scheduled_after(self, after: &str) -> impl Iterator<Item = Scheduled<'a>> {
        Schedules::list(self.replica.records(), after)
    }

    /// Returns the cluster's exclusive subscriptions that follow the cursor `after`.
    pub fn exclusive_readers_after(self, after: &str) -> impl Iterator<Item = ExclusiveReader<'a>> {
        Exclusives::list(self.replica, self.peers, after)
    }

    /// Returns the live node that has claimed the job `name`.
    pub fn node_of_job(self, name: &str) -> Option<NodeId> {
        let name = DurableReaders::record_of(&DurableReaders::jobs(), name);
        let (record, value) = ReaderRecord::read(&name, self.replica)?;
        let node = record.by.origin;
        (value.is_taken && (node == self.id || self.peers.liveness.is_live(node))).then_some(node)
    }

    /// Returns until when this node may lack operations that its peers made while it was paused.
    pub fn stale_until(self, now: Instant) -> Option<Instant> {
        self.sync.stale_until(now)
    }

    /// Returns whether this node has just lost all its peers, which may still be running.
    pub fn may_be_cut_off(self, now: Instant) -> bool {
        self.peers.liveness.is_alone() && self.has_lost_peer_within(CUT_OFF_FOR, now)
    }

    /// Returns whether a peer has gone silent within the last `time`, and has been neither replaced nor dismissed.
    pub(in crate::proto) fn has_lost_peer_within(self, time: Duration, now: Instant) -> bool {
        let records = self.replica.records();
        let is_removed = |key| records.record(&key).is_some() && records.get(&key).is_none();
        self.peers.liveness.lost_within(time, now).any(|node| !is_removed(RecordKey::Member(node)))
    }

    /// Returns the sessions after `after`, ordered by id. `None` returns all sessions.
    pub fn sessions_after(
        self,
        after: Option<SessionId>,
    ) -> impl Iterator<Item = &'a SessionRecord> {
        self.replica.sessions_after(after)
    }

    /// Returns the sessions of a user, ordered by id.
    #[cfg(feature = "control")]
    pub(crate) fn sessions_of(self, user: &Principal) -> impl Iterator<Item = SessionId> {
        self.replica.people().sessions_of(user)
    }

    /// Returns the first user from `from` on who has a session.
    #[cfg(feature = "control")]
    pub(crate) fn first_user(self, from: Bound<&Principal>) -> Option<&'a Principal> {
        self.replica.people().first(from)
    }

    /// Returns the counts of deliveries to sessions, as far as [they are
    /// counted](crate::proto::Core::count_deliveries).
    pub fn deliveries(&self) -> Deliveries {
        self.flight_recorder.counted
    }

    /// Returns when a message was stored here, if that is remembered.
    pub fn stored_at(&self, id: MessageId) -> Option<Instant> {
        self.replica.topics().ledger.line(id).map(|line| line.stored)
    }

    /// Returns whether a recipient's session has expired without acknowledging a message.
    pub fn is_missed(&self, id: MessageId) -> bool {
        self.replica.topics().ledger.line(id).is_some_and(|line| line.is_missed)
    }

    /// Returns how many sessions must get a message and have not acknowledged it, as far as this node has
    /// heard. This scans all members of the topic.
    pub fn waiting(&self, topic: TopicKey, entry: &Entry) -> usize {
        self.replica.lacking(topic, entry.to(), entry.id(), SessionId::from_bits(0)).count()
    }

    /// Returns how many sessions belong to this node and have no client at the moment.
    pub fn detached(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns how many sessions are attached to this node.
    pub fn attached(&self) -> usize {
        self.attachments.len()
    }

    /// Returns how far `peer` lags behind this node.
    pub fn lag_of(&self, peer: NodeId) -> Lag {
        let Some(peer_state) = self.peers.get(peer) else { return Lag::default() };
        let next = self.replica.applied().get(self.id);
        // `have` is the position up to which the peer has confirmed each journal.
        let operations = next.get().saturating_sub(peer_state.have.get(self.id).get());
        let snapshot = peer_state.snapshot.as_ref().map_or(0, Snapshot::left);
        let queued = peer_state.control.len() + snapshot + peer_state.posted.len();
        Lag { operations, queued }
    }

    /// Returns how many of the newest `within` messages of a topic a session must still get, as far as this
    /// node has heard.
    pub fn pending_in(&self, topic: TopicKey, session: SessionId, within: usize) -> usize {
        let topic = self.replica.topics().get(topic);
        let Some(member) = topic.members.get(&session) else { return 0 };
        let newest = topic.log.iter().rev().take(within);
        newest.filter(|entry| member.lacks(entry.place()) && entry.to().include(session)).count()
    }

    /// Returns the topics from `from` on, ordered by name.
    pub fn topics_from(self, from: Bound<&str>) -> impl Iterator<Item = (&'a TopicName, TopicKey)> {
        self.replica.topics().range((from, Bound::Unbounded))
    }

    /// Returns the limits that are reached or nearly reached: those that are used by 80 % or more.
    ///
    /// The limits of the whole node come first. Three more are checked for each peer: the size of a snapshot that
    /// arrives from it, a snapshot offered to it that it has repeatedly failed to restore, and how many of this node's
    /// operations it has not confirmed. The last counts only if the peer is linked and awaits no snapshot that includes
    /// them.
    pub fn near_limits(&self) -> Vec<NearLimit> {
        let applied = self.replica.applied().iter();
        let origins = applied.filter(|&(node, _)| node != self.id).count();
        // A topic without sessions is evicted for a new one, so it does not count.
        let topics = self.replica.topics();
        let topics = topics.named().saturating_sub(topics.without_sessions());
        let limits = self.limits;
        let sessions = self.replica.session_count();
        let exclusive_names = self.subscriptions.durable.records().len();
        let node_limits = [
            NearLimit::new(LimitKind::Origins, origins, Position::MAX_OTHERS),
            NearLimit::new(LimitKind::ExclusiveNames, exclusive_names, DurableReaders::MAX),
            NearLimit::new(LimitKind::Sessions, sessions, limits.sessions),
            NearLimit::new(LimitKind::Topics, topics, limits.topics),
        ];
        let peer_limits = self.peers.iter().flat_map(|(peer, peer_state)| {
            let snapshot = peer_state.arriving.as_ref();
            let arriving = snapshot.map(|snapshot| {
                NearLimit::new(LimitKind::SnapshotIn, snapshot.bytes, limits.whole_snapshot_bytes())
            });
            let refused = peer_state.offer.as_ref().filter(|offer| {
                offer.refused >= REFUSED && !offer.is_within(&peer_state.have, self.replica)
            });
            let refused = refused.map(|offer| {
                let bytes = usize::try_from(offer.bytes).unwrap_or(usize::MAX).max(1);
                NearLimit::new(LimitKind::SnapshotOut, bytes, bytes)
            });
            let confirmed_seq = peer_state.have.get(self.id);
            let awaits_snapshot = peer_state
                .offer
                .as_ref()
                .is_some_and(|offer| offer.view.get(self.id) > confirmed_seq);
            // A peer that has just joined or returned lacks operations, whatever its load.
            let follows = peer_state.linked && peer_state.newcomer.is_none() && !awaits_snapshot;
            let tail = self.peers.tails.get(self.id);
            let tail = tail.filter(|tail| follows && tail.get(confirmed_seq).is_some());
            let unconfirmed = tail.map(|tail| {
                let behind = tail.next().since(confirmed_seq).unwrap_or(0);
                let behind = usize::try_from(behind).unwrap_or(usize::MAX);
                NearLimit::new(LimitKind::Unconfirmed, behind, tail.room())
            });
            let of_peer = [arriving, refused, unconfirmed].into_iter().flatten();
            of_peer.map(move |near| NearLimit { peer: Some(peer), ..near })
        });
        node_limits.into_iter().chain(peer_limits).filter(NearLimit::is_near).collect()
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
    /// The number of messages that are no longer kept, but whose outcome is remembered.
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

impl View<'_> {
    /// Returns how much this node holds: its messages, the events that it remembers for diagnosis, and its replication
    /// queues. For the queues of peers and the tails (recent operations) of journals, it reports the longest, not the
    /// sum.
    pub fn usage(&self) -> Usage {
        let topics = self.replica.topics();
        let messages = topics.messages();
        let log_bytes = topics.bytes();
        let mut usage = Usage { messages, log_bytes, ..Usage::default() };
        (usage.remembered, usage.remembered_deliveries) = self.flight_recorder.lengths();
        usage.ended = topics.ledger.ended();
        for tail in self.peers.tails.iter() {
            usage.tail_ops = usage.tail_ops.max(tail.len());
        }
        for (_, peer) in self.peers.iter() {
            let unsent_frames = peer.snapshot.as_ref().map_or(0, Snapshot::left);
            let arriving = peer.arriving.as_ref().map_or(0, |snapshot| snapshot.parts.len());
            usage.requests = usage.requests.max(peer.control.len());
            usage.snapshot_frames = usage.snapshot_frames.max(unsent_frames);
            usage.arriving_parts = usage.arriving_parts.max(arriving);
            usage.held_reports = usage.held_reports.max(peer.held_reports.len());
        }
        usage
    }
}

/// The percentage of a limit from which it counts as nearly reached.
const NEARLY: u64 = 80;

/// How many complete snapshots a peer must have failed to restore before this is reported.
const REFUSED: u32 = 2;

/// A limit of the cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum LimitKind {
    /// The number of nodes that are remembered at a time, including those that ended recently. At the limit
    /// the operations of further nodes are ignored.
    Origins,
    /// The number of sessions in the cluster. At the limit no further one starts.
    Sessions,
    /// The memory that an incoming snapshot takes. A larger one is refused, so this node cannot catch up with
    /// its sender.
    SnapshotIn,
    /// The size of a snapshot that a peer accepts. The peer was sent several snapshots and restored none of
    /// them, so it cannot catch up with this node.
    SnapshotOut,
    /// The number of topics. At the limit no further one is opened.
    Topics,
    /// The number of this node's operations that a peer has not confirmed yet. Beyond the limit the peer is
    /// sent a snapshot of everything instead.
    Unconfirmed,
    /// The number of names of exclusive subscriptions and jobs. At the limit, a name without a reader is evicted.
    ExclusiveNames,
}

impl LimitKind {
    /// All kinds of limits.
    pub const ALL: &[Self] = &[
        Self::Origins,
        Self::Sessions,
        Self::SnapshotIn,
        Self::SnapshotOut,
        Self::Topics,
        Self::Unconfirmed,
        Self::ExclusiveNames,
    ];

    /// Returns the name of the limit, which stays the same in all versions.
    pub fn name(self) -> &'static str {
        match self {
            Self::ExclusiveNames => "exclusive_names",
            Self::Origins => "origins",
            Self::Sessions => "sessions",
            Self::SnapshotIn => "snapshot_refused",
            Self::SnapshotOut => "snapshot_not_taken",
            Self::Topics => "topics",
            Self::Unconfirmed => "unconfirmed_operations",
        }
    }
}

/// A limit that is reached or nearly reached.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct NearLimit {
    /// The kind of the limit.
    pub kind: LimitKind,
    /// The amount that is in use.
    pub used: u64,
    /// The amount that is allowed.
    pub limit: u64,
    /// The peer that the limit concerns, if it concerns one.
    pub peer: Option<NodeId>,
}

impl NearLimit {
    fn new(kind: LimitKind, used: usize, limit: usize) -> Self {
        Self { kind, used: used as u64, limit: limit as u64, peer: None }
    }

    fn is_near(&self) -> bool {
        self.used.saturating_mul(100) >= self.limit.saturating_mul(NEARLY) && self.used > 0
    }

    /// Returns whether the limit is reached, and not only nearly.
    pub fn is_reached(&self) -> bool {
        self.used >= self.limit
    }
}

#[cfg(test)]
mod tests {
    use std::{num::NonZeroUsize, time::Instant};

    use super::*;
    use crate::{
        id::{SessionId, TopicName},
        proto::{Core, CoreLimits, Holder, Recipients, TailLimits},
    };

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn kinds(core: &Core) -> Vec<(LimitKind, bool)> {
        core.view().near_limits().iter().map(|near| (near.kind, near.is_reached())).collect()
    }

    #[test]
    fn a_limit_is_reported_as_nearly_reached_from_80_percent_usage() {
        let limits = CoreLimits { sessions: 10, topics: 5, ..CoreLimits::default() };
        let (mut core, now) = (Core::new(NodeId::from_bits(1), limits), start());
        let attach = |core: &mut Core, session| {
            core.attach(None, SessionId::from_bits(session), "/a", &Holder::default(), now);
        };
        (1..=7).for_each(|session| attach(&mut core, session));
        assert_eq!(kinds(&core), []);
        attach(&mut core, 8);
        assert_eq!(kinds(&core), [(LimitKind::Sessions, false)]);
        (9..=10).for_each(|session| attach(&mut core, session));
        assert_eq!(kinds(&core), [(LimitKind::Sessions, true)]);
    }

    #[test]
    fn a_peer_that_confirms_nothing_is_reported_before_it_needs_a_snapshot() {
        let tail = TailLimits { ops: NonZeroUsize::new(10).unwrap(), ..TailLimits::default() };
        let limits = CoreLimits { tail, ..CoreLimits::default() };
        let (mut core, now) = (Core::new(NodeId::from_bits(1), limits), start());
        let peer = NodeId::from_bits(2);
        core.handle_link_up(peer, Position::new(), now);
        let topic = TopicName::parse("/a").unwrap();
        for _ in 0..8 {
            core.publish(&topic, Recipients::Everyone, "m".into(), now).unwrap();
        }
        let near = core.view().near_limits();
        assert_eq!((near[0].kind, near[0].peer), (LimitKind::Unconfirmed, Some(peer)));
        let have = core.replica().applied().clone();
        core.handle_frame(peer, crate::proto::wire::Frame::Have(have), now);
        assert_eq!(kinds(&core), []);
    }

    #[test]
    fn a_peer_that_has_just_joined_is_not_blamed_for_what_it_lacks() {
        let tail = TailLimits { ops: NonZeroUsize::new(10).unwrap(), ..TailLimits::default() };
        let limits = CoreLimits { tail, ..CoreLimits::default() };
        let (peer, topic) = (NodeId::from_bits(2), TopicName::parse("/a").unwrap());
        for (messages, is_live) in [(8, true), (20, false)] {
            let (mut core, now) = (Core::new(NodeId::from_bits(1), limits), start());
            for _ in 0..messages {
                core.publish(&topic, Recipients::Everyone, "m".into(), now).unwrap();
            }
            core.handle_link_up(peer, Position::new(), now);
            if is_live {
                core.handle_live(peer, now);
            }
            assert_eq!(kinds(&core), [], "{messages} messages");
        }
    }

    #[test]
    fn a_refused_snapshot_is_reported_by_both_nodes() {
        use crate::proto::{Lane, wire::Frame};
        let tail = TailLimits { ops: NonZeroUsize::MIN, ..TailLimits::default() };
        let mut full =
            Core::new(NodeId::from_bits(1), CoreLimits { tail, ..CoreLimits::default() });
        let mut small = Core::new(NodeId::from_bits(2), CoreLimits::default().within(Some(1_000)));
        let mut now = start();
        for session in 1..10 {
            full.attach(None, SessionId::from_bits(session), "/a", &Holder::default(), now);
        }
        full.handle_link_up(small.id(), Position::new(), now);
        small.handle_link_up(full.id(), full.replica().applied().clone(), now);
        for lane in [Lane::Journal, Lane::Snapshot].repeat(3) {
            now += std::time::Duration::from_secs(60);
            for frame in full.poll_transmit(small.id(), lane, usize::MAX, now) {
                small.handle_frame(full.id(), Frame::decode(&frame.to_bytes()).unwrap(), now);
            }
        }
        assert_eq!(kinds(&small), [(LimitKind::SnapshotIn, true)]);
        assert_eq!(kinds(&full), [(LimitKind::SnapshotOut, true)]);
    }

    #[test]
    #[cfg(feature = "node")]
    fn a_snapshot_that_is_still_on_its_way_is_neither_replaced_nor_reported() {
        use crate::proto::Lane;
        let tail = TailLimits { ops: NonZeroUsize::MIN, ..TailLimits::default() };
        let mut core =
            Core::new(NodeId::from_bits(1), CoreLimits { tail, ..CoreLimits::default() });
        let (peer, mut now) = (NodeId::from_bits(2), start());
        for session in 1..10 {
            core.attach(None, SessionId::from_bits(session), "/a", &Holder::default(), now);
        }
        core.handle_link_up(peer, Position::new(), now);
        let sends_snapshot = |core: &mut Core, now| {
            core.poll_transmit(peer, Lane::Journal, usize::MAX, now);
            !core.poll_transmit(peer, Lane::Snapshot, usize::MAX, now).is_empty()
        };
        assert!(sends_snapshot(&mut core, now));
        core.set_snapshot_in_flight(peer, true, now);
        now += std::time::Duration::from_secs(600);
        assert!(!sends_snapshot(&mut core, now) && kinds(&core).is_empty());
        core.set_snapshot_in_flight(peer, false, now);
        assert!(!sends_snapshot(&mut core, now));
        assert!(sends_snapshot(&mut core, now + std::time::Duration::from_secs(60)));
    }

    #[test]
    fn the_limit_of_remembered_nodes_is_reported() {
        let (mut core, now) = (Core::new(NodeId::from_bits(1), CoreLimits::default()), start());
        let peer = NodeId::from_bits(2);
        core.handle_link_up(peer, Position::new(), now);
        let op = || crate::proto::Op::SessionReady { session: SessionId::from_bits(1) };
        for origin in 2..400 {
            let id = crate::id::MessageId::new(NodeId::from_bits(origin), crate::id::Seq::FIRST);
            let encoded = crate::proto::wire::Encoded::op(id, &op());
            let frame = crate::proto::wire::Frame::Operation { id, op: op(), encoded };
            core.handle_frame(peer, frame, now);
            let is_told = kinds(&core).first().map(|near| near.1);
            let expected = match origin - 1 {
                ..204 => None,
                204..254 => Some(false),
                _ => Some(true),
            };
            assert_eq!(is_told, expected, "{} others", origin - 1);
        }
    }
}
