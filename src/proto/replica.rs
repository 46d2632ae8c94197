//! The replica: what one node knows of the whole cluster, after applying all journals.
//!
//! Operations of one origin are applied in their order and without gaps. Operations of different
//! origins are applied in any order. All nodes that have applied the same operations know the same
//! sessions, with the same owners, in the same topics, whatever that order was. The highest
//! [`Stamp`] decides who owns a session, and whether it is in a topic. The highest position that
//! any node has reported decides how far a session has read.
//!
//! # Invariants
//!
//! 1. `known` is `applied`, plus what was applied of retired origins. Other nodes may still refer
//!    to decisions of those.
//! 2. A session lists exactly the topics that list it as a member.
//! 3. `owners` counts the sessions of each node that owns any.
//! 4. A topic's log holds, of each origin, only messages below `applied`, and those in its past.
//!
//! # What is gone stays gone
//!
//! A snapshot holds everything that its sender knew, which is its `view`. That decides two cases:
//!
//! - Something is known here, was decided within the view, and is missing in the snapshot. Then it
//!   has ended since, and is removed here too.
//! - Something arrives later from a journal, was decided within a view that was merged already, and
//!   is not known here. Then it has ended already, and is ignored.
//!
//! This is the observed-remove set of the CRDT literature, with our positions as its causal context.
//!
//! The operation that creates something may arrive later than the one that ends it. So a close that
//! overtakes the claim it closes leaves a tombstone, and so does a membership that ended.

mod answers;
mod apply;
mod change;
mod closes;
mod ends;
mod maps;
mod origins;
pub(super) mod people;
mod readers;
mod restore;
mod resuming;
mod suspended;
#[cfg(feature = "tables")]
mod table_events;

use std::{
    borrow::Cow,
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Attributes, Choice, CloseReason, Closed, Closures, Entry, Holder, Inbox, LogLimits, Maps,
    Membership, Op, OpenPush, Position, Recipients, Records, SessionRecord, SessionState,
    SharedMap, Stamp, Threshold, TopicKey, Topics,
    limits::REMEMBERED_FOR,
    log::{published_keys::PublishedKeys, withdrawals::Withdrawals},
    position::PAST,
    pushing::{
        handled_keys::HandledKeys, outcomes::Outcomes, runner::Runner,
        unconfirmed::UnconfirmedOutcomes,
    },
    replication::doubts::Doubts,
    wire::marks::SessionFlag,
};
use crate::{
    id::{Cause, Epoch, MessageId, NodeId, PushKey, Seq, SessionId, TopicName},
    proto::SmallMap,
};
use closes::DeferredClose;
use people::People;

pub use change::Change;
pub(super) use origins::Origins;
pub(super) use restore::SnapshotMerge;

/// How long a session's close is remembered, in case the session's claim arrives after it.
const TOMBSTONE_FOR: Duration = REMEMBERED_FOR;

/// A record that a session has ended.
#[derive(Debug)]
struct Tombstone {
    closed: Closed,
    /// Covers the operations of the pushes that need no handler any more. `None` for a close from an old store.
    knew: Option<Position>,
    /// The session, if it was known before it was closed.
    session: Option<SessionRecord>,
    /// Its attributes, for its handler.
    attributes: Attributes,
    /// The topics that it was in, except for its own and that of its path.
    topics: Box<[TopicName]>,
    /// Those of them that were channels.
    channels: Box<[TopicName]>,
    handled: HandledKeys,
    since: Instant,
}

/// The capacity of `early_messages` and of `early_ops`, which hold messages and other operations for
/// sessions that are not known yet. At the limit, the oldest are forgotten.
const MAX_EARLY: usize = 1_024;

/// How many closes are remembered. At the limit the oldest are forgotten.
const MAX_TOMBSTONES: usize = 65_536;

/// How many departures from topics are remembered for each session. At the limit, the oldest is
/// forgotten.
const MAX_DEPARTED: usize = 16;

/// A session, and the topics that it has joined.
#[derive(Clone, Debug)]
pub(super) struct KnownSession {
    pub(super) session: SessionRecord,
    pub(super) topics: Vec<TopicKey>,
    /// The topics that the session has departed from, and when it left them.
    pub(super) departed: VecDeque<(TopicName, Stamp)>,
    /// The pushes of the session's client.
    pub(super) inbox: Inbox,
    /// The answers to those of them that the client may send again.
    pub(super) outcomes: Outcomes,
    pub(super) unconfirmed: UnconfirmedOutcomes,
    pub(super) attributes: Attributes,
}

impl KnownSession {
    fn new(session: SessionRecord) -> Self {
        Self {
            session,
            topics: Vec::new(),
            departed: VecDeque::new(),
            inbox: Inbox::default(),
            outcomes: Outcomes::default(),
            unconfirmed: UnconfirmedOutcomes::default(),
            attributes: Attributes::default(),
        }
    }

    /// Returns the session as claims and snapshots carry it.
    pub(super) fn state(&self, memberships: Vec<(TopicName, Membership)>) -> SessionState {
        SessionState {
            session: self.session.clone(),
            memberships,
            departed: self.departed.iter().cloned().collect(),
            attributes: self.attributes.clone(),
        }
    }

    /// Remembers that the session's membership in `topic` has ended for good. `left` is the stamp of its leave, and the
    /// latest stamp is kept. Beyond `MAX_DEPARTED` topics, the oldest is forgotten.
    fn depart(&mut self, topic: TopicName, left: Stamp) {
        match self.departed.iter_mut().find(|(name, _)| *name == topic) {
            Some((_, stamp)) => *stamp = left.max(*stamp),
            None => self.departed.push_back((topic, left)),
        }
        if Threshold::Departures.is_crossed_if(self.departed.len() > MAX_DEPARTED) {
            self.departed.pop_front();
        }
    }
}

/// What one node knows of the cluster: the result of applying all journals.
#[derive(Debug)]
pub struct Replica {
    applied: Position,
    known: Position,
    /// Snapshots that are being sent share these entries. An entry that changes in the meantime is copied.
    sessions: SharedMap<SessionId, Arc<KnownSession>>,
    owners: SmallMap<NodeId, usize>,
    people: People,
    /// The highest version number of any attribute that this node has seen.
    last_attribute_number: u64,
    topics: Topics,
    tombstones: BTreeMap<SessionId, Tombstone>,
    deferred_closes: BTreeMap<SessionId, DeferredClose>,
    /// What this node knew when it was last paused.
    known_before_pause: Position,
    /// For each session that is not known yet, the first direct message that was sent to it.
    early_messages: VecDeque<(SessionId, MessageId)>,
    /// Other operations on sessions that are not known yet.
    early_ops: VecDeque<(SessionId, MessageId, Op)>,
    pub(super) doubts: Doubts,
    /// The deduplication keys of recently published messages.
    pub(super) keys: PublishedKeys,
    #[cfg(feature = "tables")]
    table_events: Option<super::tables::EventFilter>,
    records: Records,
    pub(super) maps: Maps,
    map_checks: VecDeque<maps::MapCheck>,
    /// The last messages that were taken back.
    withdrawals: Withdrawals,
    /// The topics that are closed.
    closures: Closures,
    tombstone_order: VecDeque<(Instant, SessionId)>,
    /// The sessions that keep answers, each with the time of its first answer or its last sweep.
    answer_sweep_queue: VecDeque<(Instant, SessionId)>,
    origins: Origins,
    /// The view of merged snapshots, until [`take_handled`](Self::take_handled) returns it.
    untaken_snapshot_view: Position,
    /// The view of all merged snapshots, which is never taken. Any of these operations may have handled a push.
    merged_snapshot_views: Position,
    changes: VecDeque<Change>,
}

impl Replica {
    /// Creates the empty replica of node `own`. Topics keep to `limits`.
    pub fn new(own: NodeId, limits: LogLimits) -> Self {
        Self {
            applied: Position::new(),
            known: Position::new(),
            sessions: SharedMap::default(),
            owners: SmallMap::new(),
            people: People::default(),
            last_attribute_number: 0,
            topics: Topics::new(own, limits),
            tombstones: BTreeMap::new(),
            deferred_closes: BTreeMap::new(),
            known_before_pause: Position::new(),
            early_messages: VecDeque::new(),
            early_ops: VecDeque::new(),
            doubts: Doubts::default(),
            keys: PublishedKeys::default(),
            #[cfg(feature = "tables")]
            table_events: None,
            records: Records::default(),
            maps: Maps::default(),
            map_checks: VecDeque::new(),
            withdrawals: Withdrawals::default(),
            closures: Closures::default(),
            tombstone_order: VecDeque::new(),
            answer_sweep_queue: VecDeque::new(),
            origins: Origins::new(own),
            untaken_snapshot_view: Position::new(),
            merged_snapshot_views: Position::new(),
            changes: VecDeque::new(),
        }
    }

    /// Applies the next operation of its origin.
    ///
    /// Returns false and changes nothing in these cases: the operation was applied before, operations
    /// before it are missing, or its origin is retired, has used up all numbers, or is `PAST`. That is the placeholder
    /// id under which the messages of retired nodes are kept.
    pub fn apply(&mut self, id: MessageId, op: Op, now: Instant) -> bool {
        let is_last = id.seq == id.seq.next();
        if id.seq != self.applied.get(id.origin)
            || is_last
            || self.is_retired(id.origin)
            || id.origin == PAST
        {
            return false;
        }
        self.applied.advance(id.origin, id.seq.next());
        self.known.advance(id.origin, id.seq.next());
        self.note_active(id.origin);
        match op {
            Op::Published { topic, to, message, cause } => {
                let mut entry = Entry::new(id, topic, to, message);
                entry.cause = cause;
                self.note_effect(&entry);
                let entry = self.deduplicate(Arc::new(entry), now);
                #[cfg(feature = "tables")]
                let entry = self.screen(entry, self.table_events);
                self.store(entry, now);
            }
            op => self.fold(id, op, now),
        }
        true
    }

    /// Takes the next change.
    pub fn poll_change(&mut self) -> Option<Change> {
        self.changes.pop_front()
    }

    /// Records that `session` has everything in `topic` below `position`. Returns whether that was new.
    ///
    /// The position may come from a node that has retired other dead nodes than this one has. It is then converted
    /// first, because positions cover the messages of retired nodes by one shared entry, `PAST`.
    pub fn acknowledge(
        &mut self,
        session: SessionId,
        topic: TopicKey,
        position: &Position,
    ) -> bool {
        let Some(open) = self.topics.try_get(topic) else { return false };
        let Some(member) = open.members.get(&session) else { return false };
        if member.acknowledged.includes(position) {
            return false;
        }
        let mut position = Cow::Borrowed(position);
        // Nodes retire an origin at different moments.
        let (acknowledged_past, reported_past, end) =
            (member.acknowledged.get(PAST), position.get(PAST), open.log.past_end());
        if reported_past > acknowledged_past.max(end)
            || acknowledged_past < end && self.is_foreign(&position)
        {
            self.translate(topic, position.to_mut());
        } else if self.is_foreign(&position) {
            self.strip(position.to_mut());
        }
        let member = self.topics.get_mut(topic).members.get_mut(&session);
        member.is_some_and(|member| Arc::make_mut(member).acknowledged.merge(&position))
    }

    /// Records a message as the effect of a push, so that a second run of its handler does not repeat it.
    fn note_effect(&mut self, entry: &Entry) {
        let Some(cause) = entry.cause() else { return };
        if let Some(known) = self.known_mut(cause.session) {
            known.inbox.note_entry(cause, entry);
        } else if self.closed(cause.session).is_some_and(|it| it.by.origin == entry.id().origin) {
            // The run began before its node closed the session.
            self.note_handled_later(cause.session, cause.key.clone());
        }
    }

    /// Drops the tombstones (records of closed sessions) that exceed the limit, or are so old that their session's
    /// claim can no longer arrive.
    ///
    /// Also does the replica's other periodic cleanup: it expires old records and kept answers, and removes retired
    /// nodes from the positions kept for forgotten topics and decisions.
    pub fn sweep_tombstones(&mut self, now: Instant) {
        self.topics.horizons_mut().renew(&self.applied, self.origins.own());
        self.changes.extend(self.records.sweep(now).into_iter().map(Change::RecordSet));
        self.records.forgotten_decisions.meet(&self.known);
        self.sweep_answers(now);
        while let Some(&(since, session)) = self.tombstone_order.front()
            && (Threshold::TombstoneAge
                .is_crossed_if(now.saturating_duration_since(since) >= TOMBSTONE_FOR)
                || Threshold::Tombstones.is_crossed_if(self.tombstone_order.len() > MAX_TOMBSTONES))
        {
            self.tombstone_order.pop_front();
            self.tombstones.remove(&session);
        }
    }

    /// Returns what was applied of each origin.
    pub fn applied(&self) -> &Position {
        &self.applied
    }

    /// Returns what was applied of each origin, including the retired ones.
    pub fn known(&self) -> &Position {
        &self.known
    }

    /// Returns whether this node knows everything within `view`, ignoring retired origins.
    pub fn knows(&self, view: &Position) -> bool {
        self.missing(view).is_none()
    }

    /// Returns the last operation within `view` of an origin that this node lacks some of, ignoring retired origins.
    pub(super) fn missing(&self, view: &Position) -> Option<MessageId> {
        let lacks = |&(origin, next): &_| self.known.get(origin) < next && !self.is_retired(origin);
        let (origin, next) = view.iter().find(lacks)?;
        Some(MessageId::new(origin, Seq::new(next.get() - 1)))
    }

    /// Returns the session `id`.
    pub fn session(&self, id: SessionId) -> Option<&SessionRecord> {
        super::tools::work::step();
        self.sessions.get(&id).map(|known| &known.session)
    }

    /// Returns whether a claim has yet to take effect here. It never does if this node has skipped it by the snapshot of
    /// a peer that had closed the session.
    pub(super) fn lacks_claim(&self, id: SessionId, claim: Stamp) -> bool {
        !claim.is_known_at(&self.known) || self.session(id).is_some_and(|here| here.claim < claim)
    }

    /// Returns the node that owns a session.
    pub fn owner(&self, id: SessionId) -> Option<NodeId> {
        self.session(id).map(|session| session.claim.node)
    }

    /// Returns the membership of a session in a topic. It lasts after a leave until the session has departed.
    pub fn membership(&self, id: SessionId, topic: &TopicName) -> Option<&Membership> {
        self.topics.by_name(topic)?.members.get(&id).map(Arc::as_ref)
    }

    /// Returns the session `id`, if its client asked for `path` and a client that presents `shown`
    /// may use it. No client may use a session that has ended.
    pub fn session_of(&self, id: SessionId, path: &str, shown: &Holder) -> Option<&SessionRecord> {
        let session = self.session(id).filter(|_| !self.is_ended(id));
        session.filter(|session| &*session.path == path && session.holder.admits(shown))
    }

    /// Returns how many sessions there are.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the nodes that own sessions.
    pub fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.owners.keys().copied()
    }

    /// Returns all sessions, by id.
    pub fn sessions(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions.values().map(|known| &known.session)
    }

    /// Returns everything that is known of each session, by id, to be shared.
    pub(super) fn shared(&self) -> &SharedMap<SessionId, Arc<KnownSession>> {
        &self.sessions
    }

    /// Returns the sessions after `after`, by id, or all of them for `None`.
    pub fn sessions_after(&self, after: Option<SessionId>) -> impl Iterator<Item = &SessionRecord> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let sessions = self.sessions.range((from, Bound::Unbounded));
        sessions.map(|(_, known)| &known.session)
    }

    /// Returns how a session ended, if it was closed recently.
    pub fn closed(&self, id: SessionId) -> Option<Closed> {
        self.tombstones.get(&id).map(|tombstone| tombstone.closed)
    }

    /// Returns the stamp of a session's leave, if the session has since departed from the topic.
    pub fn departed(&self, id: SessionId, topic: &TopicName) -> Option<Stamp> {
        let departed = &self.sessions.get(&id)?.departed;
        departed.iter().find(|(name, _)| name == topic).map(|&(_, left)| left)
    }

    /// Returns the recently closed sessions whose close is not within `have`.
    pub fn closed_since(&self, have: &Position) -> impl Iterator<Item = (SessionId, Closed)> {
        let is_news = |closed: &Closed| !have.covers(closed.by);
        let closed = self.tombstones.iter().map(|(&id, tombstone)| (id, tombstone.closed));
        closed.filter(move |(_, closed)| is_news(closed))
    }

    /// Returns the closed sessions for which the node `owner` had to notify the handler, each with its close. With
    /// `since`, returns only those that were closed after it.
    pub fn closed_for(
        &self,
        owner: NodeId,
        since: Option<Instant>,
    ) -> impl Iterator<Item = (&SessionRecord, Closed)> {
        let is_due = move |tombstone: &&Tombstone| {
            tombstone.closed.owner == owner && since.is_none_or(|since| tombstone.since > since)
        };
        let closed = self.tombstones.values().filter(is_due);
        closed.filter_map(|tombstone| Some((tombstone.session.as_ref()?, tombstone.closed)))
    }

    /// Returns the pushes of a session's client.
    pub fn inbox(&self, session: SessionId) -> Option<&Inbox> {
        self.sessions.get(&session).map(|known| &known.inbox)
    }

    pub(super) fn inbox_mut(&mut self, session: SessionId) -> Option<&mut Inbox> {
        Some(&mut self.known_mut(session)?.inbox)
    }

    /// Records that this node stops working for a session. The next owner must follow all that it has done so far.
    pub(super) fn note_work(&mut self, session: SessionId) {
        let own = self.origins.own();
        let next = self.applied.get(own);
        if let Some(known) = self.known_mut(session) {
            known.inbox.note_work(own, next);
        }
    }

    /// Returns the position that a node must have applied before it runs the pushes of a session that it owns by
    /// `claim`.
    ///
    /// The position covers all operations that may have handled those pushes: the merged snapshots, and the last
    /// operations on the session's inbox. It also covers a later claim, if there is one. For a session that has ended,
    /// it covers all that this node has applied. For an unknown session, it is empty.
    pub(super) fn awaited_by(&self, session: SessionId, claim: Stamp) -> Position {
        let Some(known) = self.sessions.get(&session) else {
            let has_ended =
                self.tombstones.contains_key(&session) || claim.is_known_at(&self.known);
            return if has_ended { self.applied.clone() } else { Position::new() };
        };
        let mut awaited = self.merged_snapshot_views.clone();
        awaited.meet(&self.applied);
        awaited.merge(&known.inbox.end_of_push_operations());
        let latest_claim = known.session.claim;
        if latest_claim > claim {
            awaited.advance(latest_claim.node, latest_claim.seq.next());
        }
        awaited
    }

    /// Marks an open push as not begun. Returns who had begun it.
    pub(super) fn take_runner(&mut self, session: SessionId, key: &PushKey) -> Option<Runner> {
        self.known_mut(session)?.inbox.runner_mut(key)?.take()
    }

    /// Takes the position that covers a session's `Handled` operations since the last call.
    /// Snapshots report handled pushes without their operations, so their whole view is included.
    pub fn take_handled(&mut self, session: SessionId) -> Position {
        let mut handled = std::mem::take(&mut self.untaken_snapshot_view);
        if let Some(known) = self.known_mut(session) {
            handled.merge(&known.inbox.take_handled());
        }
        handled
    }

    /// Returns the topics that a session reads.
    pub fn topics_of(&self, session: SessionId) -> &[TopicKey] {
        self.sessions.get(&session).map_or(&[], |known| &known.topics)
    }

    /// Returns everything that is known of a session.
    pub fn state_of(&self, id: SessionId) -> Option<SessionState> {
        let known = self.sessions.get(&id)?;
        let memberships = known.topics.iter().filter_map(|&key| {
            let topic = self.topics.get(key);
            topic.members.get(&id).map(|member| (topic.name.clone(), Membership::clone(member)))
        });
        Some(known.state(memberships.collect()))
    }

    /// Returns the topics.
    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Returns which topics are closed.
    pub fn closures(&self) -> &Closures {
        &self.closures
    }

    /// Returns the topics mutably, so that the caller can trim them.
    pub fn topics_mut(&mut self) -> &mut Topics {
        &mut self.topics
    }

    /// Returns whether a push that is new to `session` was accepted by `earlier`, a session of the same user.
    /// That one may be closed.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node reads `was`"))]
    pub(crate) fn had_push(
        &self,
        session: SessionId,
        earlier: SessionId,
        key: &PushKey,
        now: Instant,
    ) -> bool {
        let has = |id| match self.inbox(id) {
            Some(inbox) => inbox.has(key, now),
            None => self.tombstones.get(&id).is_some_and(|closed| closed.handled.has(key)),
        };
        let sender = |id| match self.session(id) {
            Some(record) => Some(&record.holder.principal),
            None => Some(&self.tombstones.get(&id)?.handled.sender.as_ref()?.principal),
        };
        sender(session) == sender(earlier) && has(earlier) && !has(session)
    }

    /// Returns the topic and the recipients of a message that is still kept. Newer messages are found sooner.
    pub(super) fn find_message(&self, id: MessageId) -> Option<(TopicKey, Recipients)> {
        let line = self.topics().ledger.line(id)?;
        let key = self.topics().find(&line.topic)?;
        let entry = self.topics().get(key).log.find(id)?;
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
        let topic = self.topics().try_get(topic);
        let id = topic.map_or(id, |topic| self.place_of(topic, id));
        let members = topic.into_iter().flat_map(move |topic| topic.members.range(from..));
        let lacks =
            members.filter(move |(session, member)| member.lacks(id) && to.include(**session));
        lacks.map(|(&session, _)| session)
    }

    /// Returns whether a message is still kept, but withdrawn from all sessions that had not received it.
    pub(super) fn is_withdrawn(&self, id: MessageId) -> bool {
        let key = self.find_message(id).map(|(key, _)| key);
        key.is_some_and(|key| self.topics().get(key).log.is_withdrawn(id))
    }

    /// Returns the epoch for a join or a leave of `topic` that this node decides, so that it wins over all known ones.
    /// Returns `None` if the session is unknown.
    ///
    /// Within one epoch, the decision of the node with the higher id wins. So if such a node made the last decision,
    /// this node uses the next epoch.
    pub(super) fn epoch_for(&self, session: SessionId, topic: &TopicName) -> Option<Epoch> {
        let claimed = self.session(session)?.claim.epoch;
        let member = self.membership(session, topic).map(|member| member.stamp);
        let Some(last) = member.max(self.departed(session, topic)) else {
            return Some(claimed);
        };
        let later = if last.node > self.origins.own() { last.epoch.next() } else { last.epoch };
        Some(claimed.max(later))
    }

    /// Returns whether a session is in a topic, and has not left it.
    pub(crate) fn is_member(&self, session: SessionId, topic: &TopicName) -> bool {
        self.membership(session, topic).is_some_and(|member| member.until.is_none())
    }

    /// Returns who has chosen a topic for a session, if the session is in it.
    pub(crate) fn choice(&self, session: SessionId, topic: &TopicName) -> Option<Choice> {
        let member = self.membership(session, topic)?;
        member.until.is_none().then_some(member.choice)
    }

    /// Returns whether a session is in a channel to which the gate has let it write.
    pub(crate) fn is_writer(&self, session: SessionId, topic: &str) -> bool {
        let topic = self.topics.find_text(topic).map(|key| self.topics.get(key));
        let member = topic.and_then(|topic| topic.members.get(&session));
        member.is_some_and(|member| member.until.is_none() && member.choice.is_writer())
    }

    /// Returns whether the application has ended a session that still has to be closed.
    pub(crate) fn is_ended(&self, session: SessionId) -> bool {
        let deferred = self.deferred_close(session);
        self.has_flag(session, SessionFlag::Ended)
            || deferred.is_some_and(|close| close.reason == CloseReason::Application)
    }

    /// Returns whether a session is open, and has this flag.
    pub(in crate::proto) fn has_flag(&self, session: SessionId, flag: SessionFlag) -> bool {
        self.sessions.get(&session).is_some_and(|known| known.attributes.has(flag))
    }

    /// Returns how many keys of published messages were forgotten before their time.
    pub fn evicted_keys(&self) -> u64 {
        self.keys.evicted()
    }

    /// Returns whether a push is accepted, and no node is known to have handled it.
    #[cfg(feature = "node")]
    pub(crate) fn is_open_push(&self, session: SessionId, key: &PushKey) -> bool {
        self.open_push(session, key).is_some()
    }

    pub(crate) fn open_push(&self, session: SessionId, key: &PushKey) -> Option<&OpenPush> {
        self.inbox(session)?.open().find(|push| push.key == *key)
    }

    /// Remembers the idempotency key of a message, if it has one, and returns the entry to store. If this node already
    /// has another message with that key, the result is a copy without payload and recipients. An entry that another
    /// node has emptied in that way is restored first, so that this node decides for itself.
    fn deduplicate(&mut self, mut entry: Arc<Entry>, now: Instant) -> Arc<Entry> {
        if entry.original.is_some() {
            entry = entry.with_original_payload();
        }
        let published = entry.cause().and_then(Cause::published_key);
        let published = published.filter(|_| !entry.to().are_none() || entry.is_gap());
        if published.is_some_and(|key| !self.keys.try_remember(key, &entry, now)) {
            let is_history = self.topics.history_of(&entry.topic).messages > 0;
            return Arc::new(entry.emptied(is_history));
        }
        entry
    }

    /// Appends a message to its topic's log. A private message also makes its session a member of the private topic.
    ///
    /// If it answers a push, the answer is kept with the session. A withdrawal that arrived before the message is
    /// applied now.
    fn store(&mut self, entry: Arc<Entry>, now: Instant) {
        let key = self.topics.open(&entry.topic);
        let addressee = entry.topic.private_session();
        let id = entry.id();
        if let Some(session) = addressee {
            self.note_answer(session, &entry, now);
        }
        self.topics.store(key, entry, now);
        self.apply_early_withdrawal(key, id);
        if let Some(session) = addressee {
            self.join_private(session, key, id);
        }
        self.changes.push_back(Change::Grew(key));
    }

    /// Makes a session a member of its private topic, from the start. No operation does that: the
    /// first message to the session is enough.
    ///
    /// If the session is not known yet, and not closed, its `first` message is remembered in `early_messages` until it
    /// is.
    fn join_private(&mut self, session: SessionId, topic: TopicKey, first: MessageId) {
        let stamp = Stamp::new(Epoch::default(), first.origin, first.seq);
        if let Some(known) = self.sessions.get_mut(&session)
            && !known.topics.contains(&topic)
        {
            Arc::make_mut(known).topics.push(topic);
            let member = Membership::new(stamp, Position::new());
            self.topics.get_mut(topic).admit(session, member);
            self.changes.push_back(Change::MembershipChanged { session, topic });
        } else if !self.sessions.contains_key(&session)
            && !self.tombstones.contains_key(&session)
            && self.early_messages.iter().all(|&(early, _)| early != session)
        {
            self.early_messages.push_back((session, first));
            if self.early_messages.len() > MAX_EARLY {
                self.early_messages.pop_front();
            }
        }
    }

    /// Returns a session mutably. It is copied first if a snapshot shares it.
    fn known_mut(&mut self, session: SessionId) -> Option<&mut KnownSession> {
        self.sessions.get_mut(&session).map(Arc::make_mut)
    }

    /// Updates the counts of owned sessions. `before` is `None` for a new session, and `now` is
    /// `None` for one that ended.
    fn change_owner(&mut self, before: Option<NodeId>, now: Option<NodeId>) {
        if let Some(node) = now {
            *self.owners.get_or_insert_default(node) += 1;
        }
        if let Some(node) = before
            && let Some(owned) = self.owners.get_mut(&node)
        {
            *owned -= 1;
            if *owned == 0 {
                self.owners.remove(&node);
            }
        }
    }

    /// Asserts the invariants that are listed at the top of this file.
    fn check(&self) {
        debug_assert_eq!(self.owners.values().sum::<usize>(), self.sessions.len());
        debug_assert!(self.known.includes(&self.applied));
        debug_assert!(self.sessions.iter().all(|(id, known)| {
            known.topics.iter().all(|&key| self.topics.get(key).members.contains_key(id))
        }));
    }
}
