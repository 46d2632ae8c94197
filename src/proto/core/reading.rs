//! Attachments: clients attach to sessions, read messages, and acknowledge them.
//!
//! `Attachments::follow` starts, updates or stops a connection's reader of a topic, to match the session's membership.

use std::time::{Duration, Instant};

use super::{Attached, AttachmentKey, Core, CoreEvent, Ended, SessionEvent};
use crate::{
    id::{Epoch, Seq, SessionId, TopicName},
    proto::{
        Attributes, Batch, Budget, Detachment, Holder, Mark, NodeEvent, PartialConfirmation,
        Position, Presence, SessionRecord, SessionState, SlowConsumers, Stamp, TopicKey, What,
        readers::attachment::Attachment, sessions::connection_claim::ConnectionClaim,
    },
};

impl Core {
    /// Returns what an attachment must write next, as far as `budget` allows. Unless there is
    /// [more](Batch::more), the attachment then waits, and is [woken](super::Outputs::wakes) once
    /// there is something to read.
    pub fn read(&mut self, key: AttachmentKey, budget: Budget) -> Batch {
        let mut batch = Batch::default();
        self.read_into(key, budget, &mut batch);
        batch
    }

    /// Fills `batch` with what the client of the attachment `key` must be sent next: messages up to `budget`, gaps, and
    /// acknowledgements of its pushes. The batch must be empty, but may have been used before.
    ///
    /// A client that is too slow gets no messages. While the session's last owner may still report how far the client
    /// has read, the client gets only the topics for which it has stated its own position. Messages that were skipped,
    /// because they are for other sessions, are acknowledged here if nothing is unconfirmed.
    pub fn read_into(&mut self, key: AttachmentKey, budget: Budget, batch: &mut Batch) {
        (batch.more, batch.is_partial, batch.is_late) = (false, false, false);
        batch.hurry = false;
        batch.fleeting.clear();
        let is_slow = self.is_slow_consumer(key);
        if let Some(attachment) = self.attachments.get_mut(key) {
            batch.shows_life = std::mem::take(&mut attachment.shows_life);
            if !attachment.acknowledged.is_empty() {
                batch.acknowledged.extend(attachment.acknowledged.drain(..));
            }
            let topic = |topic| self.replica.topics().get(topic);
            let fence = self.waits.fence(attachment.session);
            let awaits_position =
                !attachment.has_shared_position && fence.is_some_and(|fence| fence.blocks_delivery);
            let has_stated_position = attachment.has_told();
            if is_slow || awaits_position && !has_stated_position {
                attachment.waiting = true;
                return;
            }
            batch.is_partial = awaits_position;
            attachment.read(topic, budget, awaits_position, batch);
            attachment.waiting = !batch.more;
            let session = attachment.session;
            // After a handover, the last owner's journal says which outcomes the client has.
            let awaits_journal = fence.is_some_and(|fence| fence.handed_over_by().is_some());
            let has_outcomes = !attachment.outcomes.has_all && !awaits_position && !awaits_journal;
            let skipped = attachment.skip();
            let delivered_ids = batch.entries.iter().map(|entry| entry.id());
            let mark = (key.number(), attachment.last_mark().get());
            self.flight_recorder.give(session, mark, delivered_ids);
            if batch.is_late {
                self.flight_recorder.overtake(); // Counts a client that was too slow.
            }
            for gap in &batch.gaps {
                self.flight_recorder.record(session, SessionEvent::Gap(Box::new(gap.clone())));
                let event = || NodeEvent::Gap { session, topic: gap.topic.clone() };
                self.replica.topics_mut().ledger.events.tell(event);
            }
            if has_outcomes {
                self.read_outcomes(key, batch);
            }
            batch.hurry = self.take_confirmation_request(key, batch);
            if let Some(attachment) = self.attachments.get_mut(key)
                && attachment.series.is_some()
            {
                attachment.last_given.handle_batch(batch);
            }
            if !skipped.is_empty() {
                self.handle_acknowledged(session, skipped);
            }
        }
    }

    /// Returns whether an attachment is a slow consumer that the next sweep closes. It receives nothing before
    /// that, not even a gap.
    pub(super) fn is_slow_consumer(&self, key: AttachmentKey) -> bool {
        let topic = |topic| self.replica.topics().get(topic);
        self.limits.slow_consumers == SlowConsumers::Close
            && self.attachments.get(key).is_some_and(|attachment| attachment.is_overtaken(topic))
    }

    /// Skips everything that an attachment has just [read](Self::read_into), as none of it was for its
    /// client. It counts as received once the client has everything that was written before.
    pub fn forgo(&mut self, key: AttachmentKey) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            let session = attachment.session;
            let skipped = attachment.forgo();
            self.handle_acknowledged(session, skipped);
        }
    }

    /// Returns a mark after everything that an attachment has read. Returns `None` if an earlier mark is
    /// still unconfirmed, or nothing is new.
    ///
    /// Once the client has confirmed that it has everything written before the mark, in whatever
    /// way its transport can, hand the mark to [`acknowledge`](Self::acknowledge).
    pub fn mark(&mut self, key: AttachmentKey) -> Option<Mark> {
        self.attachments.get_mut(key).and_then(Attachment::mark)
    }

    /// Returns the position in `topic` of the outstanding mark, if the attachment reads that topic. The
    /// client has reached it once it confirms the mark, and can send it when it reconnects.
    pub fn marked(&self, key: AttachmentKey, topic: &TopicName) -> Option<&Position> {
        self.attachments.get(key)?.marked(self.replica.topics().find(topic)?)
    }

    /// Returns the position in `topic` after everything that an attachment has read, if it reads that topic.
    /// A client that has received all of it can send this position when it comes back.
    pub fn given(&self, key: AttachmentKey, topic: &TopicName) -> Option<&Position> {
        self.attachments.get(key)?.given(self.replica.topics().find(topic)?)
    }

    /// Returns the topics in which an attachment has unread messages.
    pub fn unread(&self, key: AttachmentKey) -> Vec<TopicName> {
        let topic = |topic| self.replica.topics().get(topic);
        let attachment = self.attachments.get(key).into_iter();
        let unread = attachment.flat_map(|attachment| attachment.unread(topic));
        unread.map(|key| topic(key).name.clone()).collect()
    }

    /// Returns whether messages were dropped before an attachment read them.
    pub fn has_gap(&self, key: AttachmentKey) -> bool {
        let topic = |topic| self.replica.topics().get(topic);
        self.attachments.get(key).is_some_and(|attachment| attachment.has_gap(topic))
    }

    /// Records that an attachment's client has everything that was written before `mark`, a numbered point in its
    /// stream of messages. If nothing is unconfirmed then, the session's positions also move past the messages that
    /// were skipped since, because those were addressed to other sessions.
    ///
    /// A mark that is not outstanding, because a client invented it, is ignored.
    pub fn acknowledge(&mut self, key: AttachmentKey, mark: Mark) {
        if !self.attachments.get(key).is_some_and(Attachment::has_topics_left_out) {
            self.confirm(key, mark);
            self.acknowledge_skipped(key);
        } else if mark != Mark::default() {
            // Mark 0 confirms nothing, so it must not resume the topics that are left out.
            let whole = PartialConfirmation { mark: mark.get(), ..Default::default() };
            self.acknowledge_partly(key, &whole);
        }
    }

    /// Records what a client has consumed of each topic, and pauses the topics that it cannot take now.
    pub(crate) fn acknowledge_partly(
        &mut self,
        key: AttachmentKey,
        confirmation: &PartialConfirmation,
    ) {
        let Some(attachment) = self.attachments.get_mut(key) else { return };
        let last_mark = attachment.last_mark().get();
        if confirmation.mark > last_mark {
            return;
        }
        let session = attachment.session;
        let positions =
            attachment.confirm_partly(confirmation, |topic| self.replica.topics().get(topic));
        if let Some(messages) = attachment.take_confirmed_count() {
            self.flight_recorder.confirm(session, (key.number(), last_mark), messages);
        }
        self.attachments.wake(key); // A resumed reader may have messages, and a paused one may be lent.
        self.handle_acknowledged(session, positions);
        self.acknowledge_skipped(key);
    }

    /// Pauses exactly these topics, unless the attachment has set a mark. From then on, confirmations decide.
    #[cfg(feature = "node")]
    pub(crate) fn pause_before_first_mark(&mut self, key: AttachmentKey, paused: &[TopicName]) {
        if let Some(attachment) = self.attachments.get_mut(key)
            && attachment.last_mark() == Mark::default()
        {
            attachment.set_paused(paused, |topic| self.replica.topics().get(topic));
        }
    }

    /// Moves a session past the messages for other sessions, if its client has confirmed all before them.
    fn acknowledge_skipped(&mut self, key: AttachmentKey) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            let session = attachment.session;
            let skipped = attachment.skip();
            self.handle_acknowledged(session, skipped);
        }
    }

    /// Advances a session's acknowledged positions to `mark`, a numbered point in the client's stream of messages that
    /// the client has confirmed. Does nothing unless the attachment `key` is waiting for the confirmation of that mark.
    fn confirm(&mut self, key: AttachmentKey, mark: Mark) {
        if let Some(attachment) = self.attachments.get_mut(key)
            && let Some((messages, positions)) = attachment.confirm(mark)
        {
            let session = attachment.session;
            self.flight_recorder.confirm(session, (key.number(), mark.get()), messages);
            self.handle_acknowledged(session, positions);
        }
    }

    /// Sets whether the client's return to any node implicitly confirms the outstanding mark. This holds for
    /// a polling client once it has fetched a response.
    pub fn set_implied(&mut self, key: AttachmentKey, implied: bool) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.implied = implied;
        }
    }

    /// Sets whether a client that polls has no connection now. Its next poll may go to another node, so this
    /// node gives the session up if another node claims it.
    pub fn set_away(&mut self, key: AttachmentKey, away: bool) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.away = away;
        }
    }

    /// Applies the confirmation that a client's return to another node implies: see `set_implied`.
    pub(super) fn apply_implied_confirmation(&mut self, session: SessionId) {
        let Some(key) = self.attachment_of(session) else { return };
        if let Some(attachment) = self.attachments.get(key).filter(|attachment| attachment.implied)
        {
            self.confirm(key, attachment.last_mark());
        }
    }

    /// Returns the attachment of a session on this node, if it has one.
    pub fn attachment_of(&self, session: SessionId) -> Option<AttachmentKey> {
        self.attachments.key_of(session)
    }

    /// Returns the session of an attachment that has not ended.
    pub fn session_of(&self, key: AttachmentKey) -> Option<SessionId> {
        self.attachments.get(key).map(|attachment| attachment.session)
    }

    /// Ends a session's attachment on this node, if it has one.
    pub(super) fn end_attachment(&mut self, session: SessionId, why: Ended) {
        if let Some(key) = self.attachment_of(session) {
            self.attachments.remove(key);
            self.queues.push(CoreEvent::AttachmentEnded { key, why });
        }
    }

    /// Closes the connections of clients that read a topic more slowly than messages are published, if that is the
    /// policy.
    pub(super) fn close_slow_consumers(&mut self, topic: TopicKey, now: Instant) {
        let has_lost = *self.replica.topics().get(topic).log.lost() != Position::new();
        if self.limits.slow_consumers == SlowConsumers::Gap || !has_lost {
            return;
        }
        let slow: Vec<_> = self
            .attachments
            .direct_readers(topic)
            .filter(|&key| self.is_slow_consumer(key))
            .collect();
        for key in slow {
            self.flight_recorder.overtake(); // Counts a client that was too slow.
            self.detach(key, Detachment::Slow, self.limits.session_kept, now);
            self.queues.push(CoreEvent::AttachmentEnded { key, why: Ended::Slow });
        }
    }

    pub(super) fn wake_readers(&mut self, topic: TopicKey) {
        self.attachments.wake_readers(topic);
        self.subscriptions.handle_change(topic, self.replica.topics());
    }

    /// Advances a session's acknowledged positions, and updates watches and progress reports for each that has moved.
    /// Frees the outcomes that its client has confirmed with them.
    pub(super) fn handle_acknowledged(
        &mut self,
        session: SessionId,
        positions: Vec<(TopicKey, Position)>,
    ) {
        self.release_confirmed_outcomes(session);
        for (topic, position) in positions {
            // A position from another node may cover a first message that is still on its way here.
            let is_unused =
                self.replica.topics().try_get(topic).is_some_and(|open| open.log.is_unused());
            let covers_nothing = is_unused && self.replica.applied().includes(&position);
            if !covers_nothing && self.replica.acknowledge(session, topic, &position) {
                self.watches.handle_session(session, &mut self.replica);
                self.schedule_session_report(session, topic);
            }
        }
    }

    /// Connects a client to a session. The client has connected to `path`, and `holder` is the identity that it has
    /// proved. It resumes the session `asked` if that session is known, has the same path, and belongs to `holder`.
    /// Otherwise it gets a session with the id `fresh`. That session is new, unless a duplicate of this request has
    /// just created it.
    ///
    /// A session has one attachment: an older one, here or elsewhere, is ended.
    pub fn attach(
        &mut self,
        asked: Option<SessionId>,
        fresh: SessionId,
        path: &str,
        holder: &Holder,
        now: Instant,
    ) -> Attached {
        self.attach_after(Duration::ZERO, asked, fresh, path, holder, now)
    }

    /// Connects a client to the session `requested_id`, if `path` and its identity `holder` match, or else to a session
    /// with the id `fresh_id`. This node claims the session, and ends any older connection of it.
    ///
    /// `waited` is how long the request has waited for this node to catch up. An old request does not prove that the
    /// client is still here, so its claim is marked as weak: a connection that it displaces may resume the session.
    pub(crate) fn attach_after(
        &mut self,
        waited: Duration,
        requested_id: Option<SessionId>,
        fresh_id: SessionId,
        path: &str,
        holder: &Holder,
        now: Instant,
    ) -> Attached {
        if let Some(session) = requested_id {
            self.apply_deferred_reports_to(session);
        }
        // Two requests that name one lost session may have been given the same fresh id.
        let find = |id| self.replica.session_of(id, path, holder);
        let usable = requested_id.and_then(|id| find(id).or_else(|| find(fresh_id)));
        let existing = usable.and_then(|session| self.replica.state_of(session.id));
        let resumed = existing.is_some();
        let mut session_state =
            existing.unwrap_or_else(|| self.new_session(fresh_id, path, holder));
        if let (Some(existing), Some(presented)) =
            (&mut session_state.session.holder.principal, &holder.principal)
        {
            existing.renew(presented);
        }
        let session = session_state.session.id;
        let ready_due = !session_state.session.ready;
        let last_owner = session_state.session.claim.node;
        let is_last_owner_lost = self.peers.liveness.is_lost(last_owner);
        let was_gone =
            resumed && (is_last_owner_lost || session_state.session.presence != Presence::Attached);
        let has_lost_node = match session_state.session.presence {
            Presence::Attached => is_last_owner_lost,
            presence => presence == Presence::Detached(Detachment::NodeDied),
        };
        // The client may have given an old request up, and connected elsewhere.
        let is_request_stale =
            waited >= ConnectionClaim::OLD_AFTER || self.condition.sync.stale_until(now).is_some();
        let is_weak = resumed && is_request_stale;
        if self.attachments.of(session).is_some_and(|attachment| attachment.disconnects_gracefully)
        {
            self.apply_implied_confirmation(session);
        }
        self.end_attachment(session, if is_weak { Ended::Resumed } else { Ended::Superseded });
        self.handle_client_return(session, now);
        if is_weak {
            ConnectionClaim::mark_weak(&mut session_state, self.id);
        }
        session_state.session.presence = Presence::Attached;
        let claim = self.claim_session(session_state, now);
        let key = self.attachments.insert(session, ConnectionClaim::new(claim.epoch, is_weak));
        let from = Some(last_owner).filter(|last| resumed && *last != self.id);
        self.flight_recorder.record(session, SessionEvent::Step(What::Attached { resumed, from }));
        for topic in self.replica.topics_of(session).to_vec() {
            self.attachments.follow(session, topic, self.replica.topics());
        }
        if has_lost_node {
            self.expect_resends(session, now);
        }
        if resumed {
            self.hold_earlier_answers(key, now);
            self.begin_takeover(session, claim, last_owner, now);
        }
        Attached { key, session, resumed, ready_due, was_gone }
    }

    /// Returns the state of a session that begins on this node.
    fn new_session(&self, id: SessionId, path: &str, holder: &Holder) -> SessionState {
        SessionState {
            session: SessionRecord {
                id,
                claim: Stamp::new(Epoch::default(), self.id, Seq::FIRST),
                presence: Presence::Attached,
                ready: false,
                path: path.into(),
                holder: holder.clone(),
            },
            memberships: Vec::new(),
            departed: Vec::new(),
            attributes: Attributes::default(),
        }
    }

    /// Resumes a session after `offset`, up to which its client has the messages of all topics. Returns false
    /// if the client has missed messages that were dropped.
    ///
    /// With `None`, the positions stay as they are, and only that check is made.
    pub fn recover(&mut self, key: AttachmentKey, offset: Option<&Position>) -> bool {
        if let (Some(session), Some(offset)) = (self.session_of(key), offset) {
            for topic in self.replica.topics_of(session).to_vec() {
                let name = self.replica.topics().get(topic).name.clone();
                self.resume_at(session, &name, offset);
            }
            // While one topic is held back, no offset can cover the messages of the others.
            if let Some(attachment) = self.attachments.get_mut(key) {
                attachment.has_shared_position = *offset != Position::new();
            }
        }
        !self.has_gap(key)
    }

    /// Records that a reconnected client has all messages of `topic` before `position`, which can be more than this
    /// node knew. If the session has not joined `topic`, the position is kept, and the session reads from there once it
    /// joins. If the session comes from another node, it reads `topic` at once, without waiting for that node to report
    /// the client's position.
    pub fn resume_at(&mut self, session: SessionId, topic: &TopicName, position: &Position) {
        let from = position;
        if self.replica.membership(session, topic).is_none() {
            if let Some(attachment) = self.attachments.of_mut(session) {
                let (position, gap) = self.replica.resume_point(topic, from, None);
                attachment.set_missed(topic, gap);
                attachment.resumes = Some(Box::new((topic.clone(), position)));
            }
            return;
        }
        let Some(key) = self.replica.topics().find(topic) else {
            return;
        };
        let position = self.replica.place_in(topic, from);
        // An empty position does not count as the client's report: the client may have received messages all the
        // same.
        if *from != Position::new()
            && position != Position::new()
            && let Some(attachment) = self.attachment_of(session)
        {
            if let Some(attachment) = self.attachments.get_mut(attachment) {
                attachment.note_client_position(key);
            }
            self.attachments.wake(attachment);
        }
        let has_moved = self.replica.acknowledge(session, key, &position);
        if has_moved {
            self.watches.handle_session(session, &mut self.replica);
            self.schedule_session_report(session, key);
            self.attachments.follow(session, key, self.replica.topics());
        }
    }

    /// Returns whether this node may read for the client of `session`, which has `received` these operations.
    #[cfg(feature = "node")]
    pub(crate) fn has_reached(&self, session: SessionId, received: &Position) -> bool {
        let attached =
            self.replica.session(session).filter(|record| record.presence == Presence::Attached);
        self.peers.has_reached(received, attached.map(|record| record.claim.node), &self.replica)
    }

    /// Returns whether the client of an attachment has yet to confirm a mark.
    #[cfg(feature = "node")]
    pub(crate) fn is_unconfirmed(&self, key: AttachmentKey, mark: Mark) -> bool {
        self.attachments.get(key).is_some_and(|attachment| attachment.awaits(mark))
    }

    /// Sets whether an attachment's fleeting messages stay in their queue, where newer ones replace them. Wakes the
    /// attachment when it may read those that have waited.
    #[cfg(feature = "node")]
    pub(crate) fn hold_fleeting(&mut self, key: AttachmentKey, is_held: bool) {
        let Some(attachment) = self.attachments.get_mut(key) else { return };
        attachment.holds_fleeting = is_held;
        if !is_held && !attachment.fleeting.is_empty() {
            self.attachments.wake(key);
        }
    }

    /// Leaves it to the driver to detach a client that is asked to connect again.
    ///
    /// A client that reports no position would get its last messages again. So its attachment outlasts the request to
    /// reconnect, until the driver has evidence of what has arrived. That is a pong, or the next poll. A streamed
    /// response has none: a client whose connection was dead comes back just as soon.
    #[cfg(feature = "node")]
    pub(crate) fn allow_graceful_disconnect(&mut self, key: AttachmentKey) {
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.disconnects_gracefully = true;
        }
    }

    /// Returns whether an attachment's client has got a whole response, and has not come back yet.
    #[cfg(feature = "node")]
    pub(crate) fn awaits_next_poll(&self, key: AttachmentKey) -> bool {
        self.attachments
            .get(key)
            .is_some_and(|attachment| attachment.disconnects_gracefully && attachment.away)
    }
}
