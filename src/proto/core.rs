//! The core of a node, without its sockets: how the node reacts to everything that happens.
//!
//! ```text
//!   application, clients                                        peers
//!   publish, attach, join, ...  ---->  +--------+  <----  handle_frame, handle_link_up, ...
//!   read, mark, acknowledge     <---->  |  Core  |
//!   outputs                     <----  +--------+  ---->  poll_transmit, one lane at a time
//!                                        ^
//!                                        |  handle_timeout, at poll_timeout
//! ```
//!
//! An operation of this node goes into its journal, is applied to the replica, and is sent to peers from the
//! journal's tail. Operations of other nodes arrive as frames and are applied to the same replica. Sessions
//! that are attached here read the replica's logs.

mod disk;
mod doubts;
mod exclusive;
mod explain;
mod fleeting;
mod journaling;
mod last_words;
mod lending;
mod limits;
mod links;
mod outputs;
mod posts;
mod presence;
mod pushes;
mod reading;
mod reports;
mod restoration;
mod retirement;
mod schedules;
mod standstill;
mod steering;
mod subscribing;
mod survey;
mod sweep;
mod takeover;
#[cfg(test)]
mod tests;
mod watches;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    Accounting, AttachmentKey, Change, CloseReason, Detachment, Op, Position, Recipients, Replica,
    SessionState, Tail, Time, TopicKey, What,
    attachment::Attachments,
    audience::Audiences,
    batching::Batching,
    entry::GAP_KEY,
    flight::{Flight, Happened},
    lease::Standstill,
    orphans::Orphans,
    peer::{Lane, Peer},
    recorder::Recorder,
    records::{SCHEDULE, SUBSCRIPTION},
    subscriptions::Subscriptions,
    time::Calendar,
};
use crate::{
    id::{Cause, Epoch, MessageId, NodeId, PushKey, Seq, SessionId, TopicName},
    message::Message,
};
use doubts::Doubts;
use exclusive::Exclusives;
use lending::Readers;
use limits::check_message;
use posts::Posts;
use pushes::{PATIENT_FOR, Pushes};
use reports::LargeTopics;
use restoration::Restoration;
use schedules::Schedules;
use sweep::weight;
use takeover::Takeovers;
use watches::Watches;

pub use exclusive::{ExclusiveReader, LeaseState};
pub use explain::{Fate, Pending};
pub use limits::{CoreLimits, Refused};
pub use outputs::{CoreEvent, Ended, Outputs};
pub use posts::{Post, PostKey, Posted};
pub use pushes::{Push, StoredPush};
pub use schedules::Scheduled;
pub use survey::{Lag, LimitKind, NearLimit, Usage};
pub use watches::{Verdict, WatchKey};

/// The result of attaching a client.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Attached {
    /// The key of the new attachment.
    pub key: AttachmentKey,
    /// The session that the attachment belongs to.
    pub session: SessionId,
    /// True if the session existed before.
    pub resumed: bool,
    /// True if the handler's `ready` has not been completed for the session.
    pub ready_due: bool,
    /// True if the session existed and its last connection is known to be gone.
    pub was_gone: bool,
}

/// The core of a node, without its sockets.
#[derive(Debug)]
pub struct Core {
    id: NodeId,
    limits: CoreLimits,
    replica: Replica,
    /// The tails of this node's journal and of its peers' journals.
    tails: BTreeMap<NodeId, Tail>,
    peers: BTreeMap<NodeId, Peer>,
    /// The other nodes that membership believes to be alive.
    live: BTreeSet<NodeId>,
    /// The dead nodes, and since when each has been dead.
    dead: BTreeMap<NodeId, Instant>,
    /// The nodes that this node has heard of but the membership protocol does not list, and since when.
    strangers: BTreeMap<NodeId, Instant>,
    attachments: Attachments,
    attached: BTreeMap<SessionId, AttachmentKey>,
    readers: BTreeMap<TopicKey, Readers>,
    /// The detached sessions of this node, by the time at which each will be closed.
    deadlines: BTreeSet<(Instant, SessionId)>,
    deadline_of: BTreeMap<SessionId, Instant>,
    orphans: Orphans,
    /// For each origin, when a peer was last asked for its operations, and the first one that was missing
    /// then.
    pulls: BTreeMap<NodeId, (Instant, Seq)>,
    /// The snapshot that is being restored, and the operations that are held back until the restore ends.
    restoring: Option<Restoration>,
    takeovers: Takeovers,
    doubts: Doubts,
    batching: Batching,
    /// How much of this node's journal a push or a receipt waits for peers to store.
    awaited: Seq,
    pushes: Pushes,
    posts: Posts,
    subscriptions: Subscriptions,
    exclusives: Exclusives,
    schedules: Schedules,
    standstill: Standstill,
    calendar: Calendar,
    next_sweep: Option<Instant>,
    next_repeat: Option<Instant>,
    large: LargeTopics,
    snapshots_made: u64,
    /// How far this node's own journal is stored on its disk. `None` without a working disk.
    durable: Option<Seq>,
    /// The records that wait for the disk.
    recorder: Option<Recorder>,
    watches: Watches,
    /// The presence indexes that callers have requested.
    audiences: Audiences,
    /// The flight recorder: recent events, used to explain what became of a message.
    flight: Flight,
    /// The last message that was published here, until the driver takes it from [`Outputs`].
    published: Option<MessageId>,
    /// True once this node is about to leave.
    leaving: bool,
    /// See [`Outputs::has_news`].
    news: bool,
    /// True while changes are being handled. Changes that they cause are then queued.
    is_handling: bool,
    events: VecDeque<CoreEvent>,
    wakes: Vec<AttachmentKey>,
    /// See [`Outputs::lent`].
    lent_due: Vec<TopicKey>,
    /// The lanes on which there may be something to send, each to one peer or to all.
    lanes_due: BTreeSet<(Lane, Option<NodeId>)>,
}

impl Core {
    /// Returns the core of the node `id`, which must be new.
    pub fn new(id: NodeId, limits: CoreLimits) -> Self {
        Self {
            id,
            limits,
            replica: Replica::new(id, limits.log),
            tails: BTreeMap::from([(id, Tail::new(Seq::FIRST, limits.tail))]),
            peers: BTreeMap::new(),
            live: BTreeSet::new(),
            dead: BTreeMap::new(),
            strangers: BTreeMap::new(),
            attachments: Attachments::default(),
            attached: BTreeMap::new(),
            readers: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            deadline_of: BTreeMap::new(),
            orphans: Orphans::default(),
            pulls: BTreeMap::new(),
            restoring: None,
            takeovers: Takeovers::default(),
            doubts: Doubts::default(),
            batching: Batching::default(),
            awaited: Seq::FIRST,
            pushes: Pushes::default(),
            posts: Posts::default(),
            subscriptions: Subscriptions::default(),
            exclusives: Exclusives::default(),
            schedules: Schedules::default(),
            standstill: Standstill::default(),
            calendar: Calendar::default(),
            next_sweep: None,
            next_repeat: None,
            large: LargeTopics::default(),
            snapshots_made: 0,
            durable: None,
            recorder: None,
            watches: Watches::default(),
            audiences: Audiences::default(),
            flight: Flight::new(limits.flight),
            published: None,
            leaving: false,
            news: false,
            is_handling: false,
            events: VecDeque::new(),
            wakes: Vec::new(),
            lent_due: Vec::new(),
            lanes_due: BTreeSet::new(),
        }
    }

    /// Publishes a message. Every session in the topic that the message is addressed to will receive it.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing was published.
    pub fn publish(
        &mut self,
        topic: &TopicName,
        to: Recipients,
        message: Message,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        self.publish_because(topic, to, message, None, now)
    }

    /// Publishes a message unless it is a duplicate. `cause` is the push that a handler is handling, or an
    /// idempotency key of the application. If any node already published a message for that cause, returns that
    /// message's id and publishes nothing.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing was published.
    pub fn publish_because(
        &mut self,
        topic: &TopicName,
        to: Recipients,
        message: Message,
        cause: Option<Cause>,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        self.check_staying()?;
        check_message(&message, &to)?;
        self.make_room_for(topic, now)?;
        let effect = cause.as_ref().and_then(|cause| self.replica.effect(topic, cause, now));
        // During a restore, an earlier message that only the snapshot contains does not count as a duplicate
        // yet.
        let is_known = |id: &MessageId| self.replica.known().covers(*id);
        if let Some(id) = effect.filter(|id| self.restoring.is_none() || is_known(id)) {
            // Every node must apply the handler's next operations, and `Handled`, after this message.
            if !self.replica.is_retired(id.origin) {
                self.follow_journal(id.origin, id.seq.next(), now);
            }
            return Ok(id);
        }
        let today = self.calendar.at(now).unwrap_or_default();
        let time = match self.replica.topics().by_name(topic) {
            Some(topic) => topic.log.next_time(today, self.id, now),
            None => Time::NONE.next(Duration::ZERO, today, self.id),
        };
        let message = time.stamp(message);
        Ok(self.commit(Op::Published { topic: topic.clone(), to, message, cause }, now))
    }

    /// Records that messages for a topic were lost before they came to this cluster. Each reader of the topic
    /// gets a gap at this place. A gap that was recorded with the same key, on any node, counts once.
    ///
    /// Nodes of earlier versions do not report this gap to their readers.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing was recorded.
    pub fn publish_gap(
        &mut self,
        topic: &TopicName,
        key: &str,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        let cause = Cause::published(PushKey::Named(format!("{GAP_KEY}{key}").into()));
        let message = Message::text("messages were lost before they came to this topic");
        self.publish_because(topic, Recipients::only([]), message, Some(cause), now)
    }

    /// Sends a message to one session, wherever it is.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing was sent.
    pub fn send(
        &mut self,
        session: SessionId,
        message: Message,
        cause: Option<Cause>,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        if self.replica.session(session).is_none() {
            return Err(Refused::NoSession);
        }
        let topic = TopicName::private(session);
        self.publish_because(&topic, Recipients::Everyone, message, cause, now)
    }

    /// Records that the handler's `ready` has returned for a session.
    pub fn set_ready(&mut self, session: SessionId, now: Instant) {
        if self.replica.session(session).is_some_and(|session| !session.ready) {
            self.commit(Op::SessionReady { session }, now);
        }
    }

    /// Ends an attachment whose connection is gone. If the client is not back within `kept`, its session is
    /// closed as abandoned for the same reason.
    ///
    /// Harmless if the attachment has ended already.
    pub fn detach(&mut self, key: AttachmentKey, why: Detachment, kept: Duration, now: Instant) {
        let Some(session) = self.session_of(key) else {
            return;
        };
        self.remove_attachment(key);
        self.flight.set_now(now);
        self.flight.record(session, Happened::Step(What::Detached(why)));
        if let Some(epoch) = self.replica.session(session).map(|session| session.claim.epoch) {
            self.commit(Op::SessionDetached { session, epoch, why }, now);
            self.set_deadline(session, now + kept);
            if session.is_for_one_connection() {
                self.close_abandoned(session, now);
            }
        }
    }

    /// Ends a session, wherever it is. Harmless if it has ended already.
    pub fn close(&mut self, session: SessionId, reason: CloseReason, now: Instant) {
        if let Some(owner) = self.replica.owner(session) {
            // Exactly one node notifies the handler, even if others claim the session meanwhile.
            let owner = if self.live.contains(&owner) { owner } else { self.id };
            self.commit(Op::SessionClosed { session, owner, reason }, now);
        }
    }

    /// Ends a session at its client's request, once its pushes are handled. Does nothing if the attachment `key`
    /// has ended, for example because a newer one replaced it.
    pub fn close_from(&mut self, key: AttachmentKey, now: Instant) {
        if let Some(session) = self.session_of(key) {
            self.close_when_idle(session, CloseReason::Client, now);
        }
    }

    /// Lets a session read a topic, from now on. Harmless if it does already.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the session reads the same topics as before.
    pub fn join(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check_staying()?;
        let epoch = self.epoch_for(session, topic)?;
        if self.membership_is_open(session, topic) {
            return Ok(());
        }
        if self.replica.topics_of(session).len() >= SessionState::MAX_TOPICS {
            return Err(Refused::TooManyTopics);
        }
        self.make_room_for(topic, now)?;
        let from = self.start_of(session, topic);
        self.commit(Op::Joined { session, epoch, topic: topic.clone(), from }, now);
        Ok(())
    }

    /// Makes a session leave a topic. It still gets what was published before.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the session has ended, or this node is about to leave.
    pub fn leave(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check_staying()?;
        let epoch = self.epoch_for(session, topic)?;
        if self.membership_is_open(session, topic) {
            let until = self.replica.topics().end_of(topic, self.replica.applied());
            self.commit(Op::Left { session, epoch, topic: topic.clone(), until }, now);
        }
        Ok(())
    }

    /// Sets the flight recorder's timestamp for the next events. The methods that read and
    /// acknowledge have no `now` argument.
    pub fn set_now(&mut self, now: Instant) {
        self.flight.set_now(now);
    }

    /// Sets the wall-clock time, as the time since 1970. Without it, the node's downtime does not count towards
    /// the delay of a scheduled message that is loaded from a store. Call it again if the clock may have been set.
    pub fn set_calendar(&mut self, since_1970: Duration, now: Instant) {
        self.calendar.set(since_1970, now);
    }

    /// Starts or stops the recording of events for [`Outputs::node_events`].
    pub fn set_followed(&mut self, is_followed: bool) {
        self.replica.topics_mut().ledger.events.set_followed(is_followed);
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns what this node knows of the cluster.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the counts of what became of the messages that this node stored.
    pub fn accounting(&self) -> Accounting {
        self.replica.topics().accounting()
    }

    fn handle_changes(&mut self, now: Instant) {
        if std::mem::replace(&mut self.is_handling, true) {
            return; // Nested handling of thousands of changes would overflow the stack.
        }
        while let Some(change) = self.replica.poll_change() {
            self.note_presence(&change, now);
            match change {
                Change::Claimed { session, lost } => {
                    for topic in self.replica.topics_of(session).to_vec() {
                        self.index_session(session, topic);
                    }
                    if lost == Some(self.id) {
                        self.note_claimed(session);
                        self.handle_lost_claim(session, now);
                    }
                }
                Change::Closed { session, owner, reason, topics } => {
                    topics.into_iter().for_each(|topic| self.index_session(session.id, topic));
                    self.note_closed(&session, reason);
                    self.end_attachment(session.id, Ended::Closed(reason));
                    self.clear_deadline(session.id);
                    self.forget_giving_up(session.id);
                    self.look_at_session(session.id);
                    if owner == self.id {
                        self.events.push_back(CoreEvent::SessionEnded { session, reason });
                    }
                }
                Change::AttributesChanged(_) | Change::Detached(_) => {}
                Change::Dismissed { dismissal, by } => self.handle_dismissal(dismissal, by, now),
                Change::Grew(topic) => {
                    self.wake_readers(topic);
                    self.make_room_in(topic, now);
                }
                Change::Missing { topic, before } => {
                    self.subscriptions.handle_missing(&topic, &before);
                }
                Change::Pushed { session, key } => self.tell_of_push(session, &key),
                Change::RecordSet(name) => self.handle_record(&name, now),
                Change::Resumed(topic) => self.handle_resumed(&topic, now),
                Change::RetiredElsewhere => self.retire_dead(now),
                Change::TopicClosed => self.leave_closed(now),
                Change::Withdrawn { topic, id } => {
                    self.look_at_withdrawn(id);
                    self.recall_all(topic); // A live topic still has the old recipients.
                    self.wake_readers(topic);
                }
                Change::MembershipChanged { session, topic } => {
                    if let Some(&key) = self.attached.get(&session) {
                        self.follow(key, session, topic);
                    }
                    self.look_at_session(session);
                    self.report_session(session, topic);
                }
            }
        }
        self.is_handling = false;
        self.look_at_ended();
        self.schedule_trim(now);
    }

    /// Returns the epoch with which this node stamps a join or a leave. Within one epoch, the
    /// decision of the node with the higher id wins. So if such a node made the last decision, this
    /// node uses the next epoch.
    fn epoch_for(&self, session: SessionId, topic: &TopicName) -> Result<Epoch, Refused> {
        let claimed = self.replica.session(session).ok_or(Refused::NoSession)?.claim.epoch;
        let member = self.replica.membership(session, topic).map(|member| member.stamp);
        let Some(last) = member.max(self.replica.departed(session, topic)) else {
            return Ok(claimed);
        };
        let later = if last.node > self.id { last.epoch.next() } else { last.epoch };
        Ok(claimed.max(later))
    }

    fn membership_is_open(&self, session: SessionId, topic: &TopicName) -> bool {
        self.replica.membership(session, topic).is_some_and(|member| member.until.is_none())
    }

    /// Returns the position from which a joining session reads: the end of what this node knows, or
    /// before the topic's latest message. A session that left with unread messages continues with
    /// those instead. A client that [reported](Self::resume_at) a position continues from it.
    fn start_of(&self, session: SessionId, topic: &TopicName) -> Position {
        if let Some(member) = self.replica.membership(session, topic) {
            return member.acknowledged.clone();
        }
        match self.attachment(session).and_then(|it| it.resumes.as_deref()) {
            Some((named, position)) if named == topic => position.clone(),
            _ => self.replica.topics().start_of(topic, self.replica.applied()),
        }
    }

    /// Sets a replicated record to a value, or removes it.
    fn set_record(&mut self, name: &Arc<str>, value: Option<Bytes>, now: Instant) -> MessageId {
        let number = self.replica.records().next_number();
        self.commit(Op::RecordSet { name: Arc::clone(name), number, value }, now)
    }

    /// Updates or removes a replicated record. A concurrent `set_record` on another node wins over this update.
    fn update_record(&mut self, name: &Arc<str>, value: Option<Bytes>, now: Instant) {
        let number = self.replica.records().next_update(name);
        self.commit(Op::RecordSet { name: Arc::clone(name), number, value }, now);
    }

    /// Updates the scheduled message or the exclusive subscription whose replicated record has changed.
    fn handle_record(&mut self, name: &Arc<str>, now: Instant) {
        if name.starts_with(SCHEDULE) {
            self.look_at_schedule(name);
        } else if name.starts_with(SUBSCRIPTION) {
            self.handle_reader_record(name, now);
        }
    }

    /// Returns how many live nodes rank before this one for the job `name`: a scheduled message or an
    /// exclusive subscription. Each job has its own ranking.
    fn rank(&self, name: &str) -> u32 {
        let place = SessionId::from_bits(hash(name).into());
        let own = weight(place, self.id);
        self.live.iter().map(|&node| u32::from(weight(place, node) > own)).sum()
    }
}

/// Returns the FNV-1a hash of a name, which is the same on every node.
pub(super) fn hash(name: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    name.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}
