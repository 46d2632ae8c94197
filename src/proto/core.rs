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

mod condition;
mod delayed_confirmation;
mod disk;
mod doubts;
mod exclusive;
mod expired_calls;
mod final_messages;
mod fleeting;
#[cfg(feature = "node")]
mod handler_runs;
#[cfg(feature = "live")]
mod handler_writes;
mod held_work;
mod lending;
mod limits;
mod links;
mod management;
mod maps;
mod members;
mod memberships;
mod outcomes;
mod outputs;
mod posts;
mod presence;
mod push_scheduler;
mod pushes;
mod reading;
mod receipts;
mod recording;
mod renewals;
mod reports;
mod restoration;
mod retirement;
mod safety;
mod schedules;
mod session_end;
mod subscribing;
mod sweep;
#[cfg(feature = "tables")]
mod table_relay;
mod takeover;
#[cfg(test)]
mod tests;
mod timers;

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{
    Accounting, Act, AttachmentKey, Change, Choice, CloseReason, Detachment, Op, Recipients,
    RecordKey, Replica, SessionRecord, Time, TopicKey, View, What,
    condition::Condition,
    duties::{Duties, exclusives::Exclusives, schedules::Schedules, sweep_timer::SweepTimer},
    explain::flight_recorder::{FlightRecorder, SessionEvent},
    limits::{CoreLimits, Refused, check_message},
    membership::{hold::HeldQueues, members::Members},
    pushing::{
        confirmation_batching::ConfirmationBatching, posts::Posts, pushes::Pushes, waits::Waits,
        watches::Watches,
    },
    readers::{attachments::Attachments, large_topics::LargeTopics, subscriptions::Subscriptions},
    replication::{
        dependencies::Dependencies, disk::Disk, peer::Lane, peers::Peers, uptime::PRECISION,
    },
    safety::SafePoint,
    sessions::{audience::Audiences, orphans::Orphans},
    time::Calendar,
    tools::deadlines::Deadlines,
    wire::{Encoded, marks::OwnKey},
};
use crate::{
    id::{Cause, MessageId, NodeId, SessionId, TopicName},
    message::Message,
};
use outputs::Queues;
use restoration::Restoration;

pub use maps::MapRefused;
pub use outputs::{CoreEvent, Ended, Outputs};
#[cfg(feature = "node")]
pub(crate) use push_scheduler::BegunPush;
pub use pushes::Push;

/// The reason that the client of a channel receives after [`Core::leave`].
const LEFT: &str = "the application has taken this client out of the topic";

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
    peers: Peers,
    dependencies: Dependencies,
    /// The snapshot that is being restored, and the operations that are held back until the restore ends.
    restoring: Option<Restoration>,
    disk: Disk,
    safe: SafePoint,
    attachments: Attachments,
    /// When the detached sessions of this node will be closed.
    deadlines: Deadlines<SessionId>,
    waits: Waits,
    orphans: Orphans,
    pushes: Pushes,
    confirmations: ConfirmationBatching,
    outcomes: outcomes::OutcomeWork,
    posts: Posts,
    large: LargeTopics,
    subscriptions: Subscriptions,
    exclusives: Exclusives,
    schedules: Schedules,
    condition: Condition,
    members: Members,
    duties: Duties,
    /// The queues of pushes that wait for an old store's members, or until this node may run them.
    held_queues: HeldQueues,
    watches: Watches,
    /// The presence indexes that callers have requested.
    audiences: Audiences,
    /// The flight recorder: recent events, used to explain what became of a message.
    flight_recorder: FlightRecorder,
    /// The last time that [`Self::set_now`] has received.
    now: Option<Instant>,
    calendar: Calendar,
    sweeps: SweepTimer,
    queues: Queues,
    /// True while the replica's queued changes are being handled.
    is_handling_changes: bool,
    scheduling: push_scheduler::Scheduling,
}

impl Core {
    /// Returns the core of the node `id`, which must be new.
    pub fn new(id: NodeId, limits: CoreLimits) -> Self {
        let mut replica = Replica::new(id, limits.log);
        replica.keys.limit = limits.keys;
        replica.maps.limits = limits.maps;
        let mut core = Self {
            id,
            limits,
            replica,
            peers: Peers::new(id, limits.tail),
            dependencies: Dependencies::default(),
            restoring: None,
            disk: Disk::default(),
            safe: SafePoint::new(),
            attachments: Attachments::default(),
            deadlines: Deadlines::default(),
            waits: Waits::default(),
            orphans: Orphans::default(),
            pushes: Pushes::default(),
            confirmations: ConfirmationBatching::default(),
            outcomes: outcomes::OutcomeWork::default(),
            posts: Posts::default(),
            large: LargeTopics::default(),
            subscriptions: Subscriptions::default(),
            exclusives: Exclusives::default(),
            schedules: Schedules::default(),
            condition: Condition::new(&limits),
            members: Members::new(id),
            duties: Duties::new(id),
            held_queues: HeldQueues::default(),
            watches: Watches::default(),
            audiences: Audiences::default(),
            flight_recorder: FlightRecorder::new(limits.flight),
            now: None,
            calendar: Calendar::default(),
            sweeps: SweepTimer::default(),
            queues: Queues::default(),
            is_handling_changes: false,
            scheduling: push_scheduler::Scheduling::default(),
        };
        core.refresh_safe_point();
        core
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
    /// The message is stamped with a time that follows the time of the topic's last message, even if the topic has been
    /// dropped since.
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
        self.check(Act::Write)?;
        self.publish_own(topic, to, message, cause, now)
    }

    /// Does the same as [`publish_because`](Self::publish_because) for a message of the library, such as an answer or a
    /// gap. It reports what has happened already, so a node that has stopped still records it.
    pub(crate) fn publish_own(
        &mut self,
        topic: &TopicName,
        to: Recipients,
        message: Message,
        cause: Option<Cause>,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        self.check(Act::Record)?;
        check_message(&message, &to)?;
        self.make_room_for(topic, now)?;
        let earlier_message_id =
            cause.as_ref().and_then(|cause| self.replica.effect(topic, cause, now));
        // During a restore, an earlier message that only the snapshot contains does not count as a duplicate
        // yet.
        let is_known = |id: &MessageId| self.replica.known().covers(*id);
        if let Some(id) = earlier_message_id.filter(|id| self.restoring.is_none() || is_known(id)) {
            self.follow_repeated(id, now);
            return Ok(id);
        }
        let message = self.next_time_in(topic, now).stamp(message);
        Ok(self.commit(Op::Published { topic: topic.clone(), to, message, cause }, now))
    }

    /// Records that messages for a topic were lost before they came to this cluster. Each reader of the topic
    /// gets a gap at this place. A gap that was recorded with the same key, on any node, counts once.
    ///
    /// The gap is stored as a message without recipients, whose idempotency key marks it as a gap.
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
        let message = Message::text("messages were lost before they came to this topic");
        self.publish_own(topic, Recipients::only([]), message, Some(OwnKey::gap(key)), now)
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
        self.publish_own(&topic, Recipients::Everyone, message, cause, now)
    }

    /// Records that the handler's `ready` has returned for a session.
    pub fn set_ready(&mut self, session: SessionId, now: Instant) {
        if self.replica.session(session).is_some_and(|session| !session.ready) {
            self.commit(Op::SessionReady { session }, now);
        }
    }

    /// Ends an attachment, which ties a session to its connection, because that connection is gone for the reason
    /// `why`. If the client is not back within `kept`, its session is closed as abandoned for the same reason. A
    /// session that no client can resume does not wait for `kept`.
    ///
    /// Harmless if the attachment has ended already.
    pub fn detach(&mut self, key: AttachmentKey, why: Detachment, kept: Duration, now: Instant) {
        let Some(session) = self.session_of(key) else {
            return;
        };
        self.attachments.remove(key);
        self.set_now(now);
        self.flight_recorder.record(session, SessionEvent::Step(What::Detached(why)));
        if let Some(epoch) = self.replica.session(session).map(|session| session.claim.epoch) {
            self.commit(Op::SessionDetached { session, epoch, why }, now);
            self.deadlines.set(session, now + kept);
            if session.is_for_one_connection() {
                self.close_abandoned(session, now);
            }
        }
    }

    /// Ends a session at its client's request, once its pushes are handled. Does nothing if the attachment `key`
    /// has ended, for example because a newer one replaced it.
    pub fn close_from(&mut self, key: AttachmentKey, now: Instant) {
        if let Some(session) = self.session_of(key) {
            self.close_for_client(session, now);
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
        self.join_as(session, topic, Choice::UNRECORDED, now)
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
        self.leave_with_reason(session, topic, LEFT, now)
    }

    /// Sets the time for the methods that have no `now` argument, such as those that read and acknowledge.
    pub fn set_now(&mut self, now: Instant) {
        self.now = Some(now);
        self.flight_recorder.set_now(now);
    }

    /// Sets the wall-clock time, as the time since 1970. Without it, the node's downtime does not count towards
    /// the delay of a scheduled message that is loaded from a store. Call it again if the clock may have been set.
    pub fn set_calendar(&mut self, since_1970: Duration, now: Instant) {
        self.calendar.set(since_1970, now);
        self.replica.keys.calendar.set(since_1970, now);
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

    /// Returns what operators can see of this node.
    pub fn view(&self) -> View<'_> {
        let Self {
            id,
            limits,
            replica,
            peers,
            attachments,
            deadlines,
            subscriptions,
            flight_recorder,
            ..
        } = self;
        View {
            id: *id,
            limits,
            replica,
            peers,
            attachments,
            deadlines,
            subscriptions,
            flight_recorder,
            sync: &self.condition.sync,
        }
    }

    /// Returns the limits of this node.
    pub fn limits(&self) -> &CoreLimits {
        &self.limits
    }

    /// Returns the counts of what became of the messages that this node stored.
    pub fn accounting(&self) -> Accounting {
        self.replica.topics().accounting()
    }

    /// Orders this node's next operations after one that it does not repeat. Every node must apply a handler's next
    /// operations, and `Handled`, after it.
    fn follow_repeated(&mut self, id: MessageId, now: Instant) {
        if !self.replica.is_retired(id.origin) {
            self.dependencies.repeat_next(id.origin);
            self.follow_journal(id.origin, id.seq.next(), now);
        }
    }

    /// Returns the time for a new message, which follows that of the topic's last message.
    fn next_time_in(&self, topic: &TopicName, now: Instant) -> Time {
        let today = self.calendar.at(now).unwrap_or_default();
        match self.replica.topics().by_name(topic) {
            Some(topic) => topic.log.next_time(today, self.id, now),
            None => {
                let dropped_topic = self.replica.topics().gone(topic);
                let last_time = dropped_topic.map_or(Time::NONE, |gone| gone.last.time());
                last_time.next(Duration::ZERO, today, self.id)
            }
        }
    }

    /// Appends an operation to this node's journal, queues it for the disk and the peers, and applies it. Returns its
    /// id. If the operation ends a session, the client's unread messages are read first.
    fn commit(&mut self, op: Op, now: Instant) -> MessageId {
        self.take_final_messages(&op);
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        if matches!(op, Op::Published { .. }) {
            self.queues.note_published(id);
        }
        let encoded = Encoded::op(id, &op);
        self.set_now(now);
        self.record_session_effects(self.id, &op, now);
        self.record_time(PRECISION, now);
        self.disk.record(&encoded);
        let required_copies = self.limits.durability.peers();
        self.peers.announce(id, &op, encoded.len(), required_copies, &self.replica, now);
        self.peers.tails.push(id, encoded, &self.limits, now);
        let applied = self.replica.apply(id, op, now);
        debug_assert!(applied, "a node's own operation is always the next one");
        self.handle_changes(now);
        id
    }

    /// Handles the replica's queued changes in order, including those that the handling itself causes.
    ///
    /// Applying an operation to the replica queues a `Change` for each of its effects. Several operations may have been
    /// applied since, so the replica can be ahead of a change.
    fn handle_changes(&mut self, now: Instant) {
        if self.is_handling_changes {
            return; // Nested handling of thousands of changes would overflow the stack.
        }
        self.is_handling_changes = true;
        while let Some(change) = self.replica.poll_change() {
            self.audiences.handle_change(&change, &self.replica, self.limits.presence_grace, now);
            self.handle_change(change, now);
        }
        self.is_handling_changes = false;
        self.watches.handle_ended(&mut self.replica);
        self.schedule_trim(now);
    }

    /// Passes one change of the replica to the parts of the core that it concerns.
    fn handle_change(&mut self, change: Change, now: Instant) {
        match change {
            Change::Answered { session, key, message } => {
                self.pushes.note_answer(session, key, message);
            }
            Change::ChannelChanged { session, topic, is_open, by } => {
                self.handle_channel_changed(session, topic, is_open, by);
            }
            Change::Claimed { session, lost } => {
                for topic in self.replica.topics_of(session).to_vec() {
                    self.update_position_index(session, topic);
                }
                if lost == Some(self.id) {
                    self.record_claim_lost(session);
                    self.handle_lost_claim(session, now);
                }
            }
            Change::Closed { session, owner, reason, topics } => {
                let (id, claim) = (session.id, session.claim);
                self.handle_closed(session, owner, reason, topics);
                if claim.node == self.id {
                    self.repeat_foreign_close(id, now);
                }
            }
            Change::AttributesChanged(session) => self.check_session_end(session, now),
            Change::CloseDeferred(session) => self.continue_deferred_close(session, now),
            Change::DecisionsMissed => self.reconnect_all(now),
            Change::Detached(_) => {}
            Change::Dismissed { dismissal, by } => self.handle_dismissal(dismissal, by, now),
            Change::Grew(topic) => {
                self.wake_readers(topic);
                self.make_room_in(topic, now);
            }
            Change::Missing { topic, before } => {
                self.subscriptions.handle_missing(&topic, &before);
            }
            Change::Outcome { session, by } => self.handle_outcome(session, by, now),
            Change::Pushed { session, key } => self.handle_push_accepted(session, &key, now),
            Change::RunEnded(session) => self.advance_wait(session, now),
            Change::Rechecked(recheck) => self.handle_recheck(recheck, now),
            Change::RecordSet(key) => self.handle_record(&key, now),
            Change::Resumed(topic) => self.handle_resumed(&topic, now),
            Change::RetiredElsewhere => self.retire_dead_nodes(now),
            Change::TopicClosed => self.leave_closed_topics(now),
            Change::Withdrawn { topic, id } => {
                self.watches.handle_withdrawn(id, &mut self.replica);
                self.attachments.recall_all(topic); // A live topic still has the old recipients.
                self.wake_readers(topic);
            }
            Change::MembershipChanged { session, topic } => {
                let awaits_gate = self.attachments.follow(session, topic, self.replica.topics());
                if awaits_gate {
                    let topic = self.replica.topics().get(topic).name.clone();
                    self.queues.push(CoreEvent::Held { session, topic });
                }
                self.watches.handle_session(session, &mut self.replica);
                self.schedule_session_report(session, topic);
            }
        }
    }

    /// Drops what this node keeps for a session that has ended, and ends its connection. `topics` are the topics that
    /// the session was in. `owner` is the node that notifies its handler.
    fn handle_closed(
        &mut self,
        session: SessionRecord,
        owner: NodeId,
        reason: CloseReason,
        topics: Vec<TopicKey>,
    ) {
        for topic in topics {
            self.update_position_index(session.id, topic);
        }
        self.record_session_closed(&session, reason);
        self.report_dismissal(&session, reason);
        self.end_attachment(session.id, Ended::Closed(reason));
        self.deadlines.clear(&session.id);
        self.pushes.cancel_abandonment(session.id);
        self.held_queues.remove(session.id);
        self.waits.remove(session.id);
        self.waits.confirmed.remove(&session.id);
        self.watches.handle_session(session.id, &mut self.replica);
        if owner == self.id {
            self.queues.push(CoreEvent::SessionEnded { session, reason });
        }
    }

    /// Sets a replicated record to a value, or removes it.
    fn set_record(&mut self, key: RecordKey, value: Option<Bytes>, now: Instant) -> MessageId {
        let number = self.replica.records().next_number_at(self.calendar.at(now));
        self.commit(Op::RecordSet { key, number, value }, now)
    }

    /// Updates or removes a replicated record. A concurrent `set_record` on another node wins over this update.
    fn update_record(&mut self, key: RecordKey, value: Option<Bytes>, now: Instant) {
        let number = self.replica.records().next_update(&key);
        self.commit(Op::RecordSet { key, number, value }, now);
    }

    /// Passes the change of a record to the part of the core that it concerns.
    fn handle_record(&mut self, key: &RecordKey, now: Instant) {
        match key {
            // It may have come in a snapshot, without its operation.
            RecordKey::Dismissal(of_user) => {
                if let Some(record) = self.replica.records().record(key) {
                    let dismissal = of_user.dismissal();
                    let at = record.since;
                    self.queues.push(CoreEvent::DismissedBefore {
                        dismissal,
                        at,
                        attachment: None,
                    });
                }
            }
            RecordKey::Member(node) => {
                self.members.handle_record(
                    *node,
                    self.replica.records(),
                    &self.peers.liveness,
                    now,
                );
                self.condition.handle_member_changed();
            }
            RecordKey::Reader(reader) => self.handle_reader_record(reader, now),
            RecordKey::Timer(timer) => self.schedules.handle_record(timer, self.replica.records()),
            RecordKey::Awake
            | RecordKey::Recheck(_)
            | RecordKey::Resumed(_)
            | RecordKey::TableMark
            | RecordKey::Unknown(_) => {}
        }
    }
}
