//! How one session joins and leaves topics, and which of them wait for the gate.
//!
//! ```text
//!           join, or a new connection            admit
//!   none -----------------------------> held --------------------> read
//!    ^                                   |  ^                        |
//!    |     withdraw_choice, leave        |  +-- hold_chosen_topics --+
//!    +-----------------------------------+---------------------------+
//! ```
//!
//! Only a membership that the client has [chosen](Choice::is_gated) is ever held. A connection reads nothing of such
//! a topic until the gate has agreed for that very connection, so no transport can skip the gate.
//!
//! A membership's `until` is set once the session has left: it still gets the messages before that position. Its
//! `choice` says who asked for the join, the application or the client.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has a gate"))]

use std::time::Instant;

use crate::{
    id::{NodeId, SessionId, TopicName},
    proto::{
        Act, AttachmentKey, Choice, Core, CoreEvent, Gap, Membership, Op, Position, Refused,
        SessionState, log::streams::channel_and_name,
    },
};

impl Core {
    /// Lets the session read a topic, at the application's request.
    ///
    /// The join records that the application made it only if the topic could also be a channel that the client
    /// subscribes to: its name starts with `/` or `@`, and it is not the session's own path.
    pub(crate) fn join_for_application(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        now: Instant,
    ) -> Result<(), Refused> {
        let record = self.replica.session(session);
        let is_session_path = record.is_some_and(|record| *record.path == *topic.as_str());
        let may_be_channel = !is_session_path && topic.starts_with(['/', '@']);
        self.join_as(
            session,
            topic,
            if may_be_channel { Choice::APPLICATION } else { Choice::UNRECORDED },
            now,
        )
    }

    /// Lets the session read a topic. `choice` records who asked for that, the application or the client. If the client
    /// has reconnected with a position in this topic (see [`Core::resume_at`]), it reads from there.
    pub(super) fn join_as(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        choice: Choice,
        now: Instant,
    ) -> Result<(), Refused> {
        let attachment = self.attachments.of(session);
        let resumes = attachment.and_then(|attachment| attachment.resumes.as_deref());
        let from =
            resumes.filter(|(named, _)| named == topic).map(|(_, position)| position.clone());
        self.join_from(session, topic, choice, from, now)
    }

    /// Lets the session read a topic from a [resume point](crate::proto::Replica::resume_point). Without one, it reads
    /// from the end of what this node knows, or from the topic's last value. A session that has left with unread
    /// messages continues with those, unless it subscribes.
    ///
    /// `choice` records who asked for the join, and `Choice::CHANNEL` means that the client has subscribed. A session
    /// that is a member already keeps its position, and only its `choice` is updated.
    pub(crate) fn join_from(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        choice: Choice,
        from: Option<Position>,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record)?;
        let claim = self.replica.session(session).ok_or(Refused::NoSession)?.claim;
        if self.is_spared(session) {
            return Err(Refused::NoSession);
        }
        if let Some(previous_choice) = self.replica.choice(session, topic) {
            // An earlier owner may have a leave that has not arrived here. The subscription must outrank it.
            let is_older = |member: &Membership| member.stamp.epoch < claim.epoch;
            let is_outdated = choice.has(Choice::CHANNEL)
                && self.replica.membership(session, topic).is_some_and(is_older);
            let choice = previous_choice.joined_again(choice);
            let is_changed = choice != previous_choice || is_outdated;
            let new_position = None;
            return if is_changed {
                self.commit_join(session, topic, choice, new_position, now)
            } else {
                Ok(())
            };
        }
        let ending_membership = self.replica.membership(session, topic);
        let unread = ending_membership.filter(|_| !choice.has(Choice::CHANNEL));
        let unread = unread.map(|member| member.acknowledged.clone());
        if ending_membership.is_none()
            && self.replica.topics_of(session).len() >= SessionState::MAX_TOPICS
        {
            return Err(Refused::TooManyTopics);
        }
        // The membership that is ending covers messages that the client may have dropped since.
        let rewind_to =
            from.clone().filter(|_| ending_membership.is_some() && choice.has(Choice::CHANNEL));
        self.make_room_for(topic, now)?;
        let start = || self.replica.topics().start_of(session, topic, self.replica.applied());
        let is_new_reader = unread.is_none() && from.is_none();
        let from = unread.or(from).unwrap_or_else(start);
        self.commit_join(session, topic, choice, Some(from), now)?;
        if let Some(key) = self.replica.topics().find(topic)
            && let Some(attachment) = self.attachments.of_mut(session)
        {
            if let Some(from) = rewind_to {
                attachment.rewind(key, from);
            } else if is_new_reader {
                attachment.ignore_earlier_losses(key, self.replica.topics().get(key).log.lost());
            }
        }
        Ok(())
    }

    /// Moves a reconnected client's reader of `topic` back to `from`, the position that the client states. That may lie
    /// before the acknowledged one: a node that cannot ask a client for confirmations counts messages as received after
    /// a while, although a proxy may have lost them. Returns a gap if some of those messages are no longer kept.
    /// Returns `None` if all are kept, or if the session is not a connected member.
    #[cfg(feature = "node")]
    pub(crate) fn rewind_reader(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        from: &Position,
    ) -> Option<Gap> {
        let replica = &self.replica;
        let key = replica.topics().find(topic)?;
        let member = replica.membership(session, topic).filter(|member| member.until.is_none())?;
        // If the topic was removed earlier, its messages up to this position were dropped.
        let mut gone = replica.topics().gone(topic).map(|gone| gone.passed()).unwrap_or_default();
        gone.meet(&member.acknowledged); // The log reports what was dropped unacknowledged.
        let mut to = replica.place_in(topic, from);
        let removed = replica.topics().get(key).log.removed();
        let has_missed = to.merge(&gone)
            || removed.is_some_and(|removed| !to.includes(&removed.end_for(session)));
        self.attachments.of_mut(session)?.rewind(key, to.clone());
        has_missed.then(|| Gap { topic: topic.clone(), from: from.clone(), to })
    }

    /// Makes a gap the next thing that the client gets of its topic.
    pub(crate) fn deliver_gap(&mut self, session: SessionId, gap: Gap) {
        if let Some(attachment) = self.attachments.of_mut(session) {
            attachment.set_missed(&gap.topic.clone(), Some(gap));
        }
    }

    /// Delivers a gap first if the topic has messages after it. Those could overtake the answer that reports the gap to
    /// the client.
    pub(crate) fn begin_with_gap(&mut self, session: SessionId, gap: Gap) {
        if self.replica.has_messages_after(&gap.topic, &gap.to) {
            self.deliver_gap(session, gap);
        }
    }

    /// Takes the session out of a topic. It still gets what was published before. A channel ends with `reason`.
    pub(crate) fn leave_with_reason(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        reason: &str,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record)?;
        self.replica.session(session).ok_or(Refused::NoSession)?;
        self.end_streams_of(session, topic, reason, now)?;
        if self.replica.is_member(session, topic) {
            let until = self.replica.topics().end_of(topic, self.replica.applied());
            self.leave_at(session, topic, until, reason, now)?;
        }
        Ok(())
    }

    /// Takes the session out of the streams of a channel that it has lost.
    fn end_streams_of(
        &mut self,
        session: SessionId,
        channel: &TopicName,
        reason: &str,
        now: Instant,
    ) -> Result<(), Refused> {
        let topics = self.replica.topics_of(session).iter();
        let names = topics.map(|&key| &self.replica.topics().get(key).name);
        let is_stream = |name: &&TopicName| {
            channel_and_name(name).is_some_and(|(owner, _)| owner == channel.as_str())
        };
        for stream in Vec::from_iter(names.filter(is_stream).cloned()) {
            self.withdraw_choice(session, &stream, Some(reason), now)?;
        }
        Ok(())
    }

    /// Takes a session that is about to end out of all topics except its private one. Its client gets no notice.
    #[cfg(feature = "node")]
    pub(super) fn leave_all_silently(
        &mut self,
        session: SessionId,
        now: Instant,
    ) -> Result<(), Refused> {
        for key in self.replica.topics_of(session).to_vec() {
            let topic = self.replica.topics().get(key).name.clone();
            if !topic.is_private() && self.replica.is_member(session, &topic) {
                let until = self.replica.topics().end_of(&topic, self.replica.applied());
                self.commit_leave(session, &topic, until, now)?;
            }
        }
        Ok(())
    }

    /// Takes a member out of a topic. It still gets the messages before `until`. A channel ends with `reason`.
    pub(super) fn leave_at(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        until: Position,
        reason: &str,
        now: Instant,
    ) -> Result<(), Refused> {
        // Make all nodes apply the join first. One that got the leave before it would count those messages as received.
        let replica = &self.replica;
        let member = replica.membership(session, topic);
        if let Some(join) = member.and_then(|member| member.source(replica.applied())) {
            self.follow_journal(join.node, join.seq.next(), now);
        }
        self.commit_leave(session, topic, until, now)?;
        self.report_channel_end(session, topic, reason);
        Ok(())
    }

    /// Ends the client's own subscription to a topic, if it has one. The client gets no further message of the topic,
    /// unless the application has joined the session to it, too. With a `reason`, the client is notified that its
    /// channel has ended, and loses the channel's streams too.
    pub(crate) fn withdraw_choice(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        reason: Option<&str>,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record)?;
        if let Some(reason) = reason {
            self.end_streams_of(session, topic, reason, now)?;
        }
        let member = self.replica.membership(session, topic);
        let Some(member) = member.filter(|member| member.is_gated()) else { return Ok(()) };
        let (choice, is_open) = (member.choice, member.until.is_none());
        if let Some(reason) = reason.filter(|_| is_open) {
            self.report_channel_end(session, topic, reason);
        }
        if is_open && choice.has(Choice::APPLICATION) {
            let new_position = None;
            self.commit_join(session, topic, Choice::APPLICATION, new_position, now)?;
        } else {
            // No message lies before the empty position, whatever another node knows of the client's.
            self.commit_leave(session, topic, Position::new(), now)?;
        }
        Ok(())
    }

    /// Lets the connection `key` read a topic, and wakes it. The hub calls this once its access check has allowed that.
    pub(crate) fn admit(&mut self, key: AttachmentKey, topic: &TopicName) {
        if let Some(topic) = self.replica.topics().find(topic)
            && let Some(attachment) = self.attachments.get_mut(key)
        {
            attachment.agree(topic);
            self.attachments.wake(key);
        }
    }

    /// Holds all topics that the client has chosen, because the client's identity has changed. Returns those that were
    /// not held.
    pub(crate) fn hold_chosen_topics(&mut self, session: SessionId) -> Vec<TopicName> {
        self.attachments.recall(session);
        let attachment = self.attachments.of_mut(session);
        let held = attachment.map(|attachment| attachment.hold_all()).unwrap_or_default();
        held.into_iter().map(|topic| self.replica.topics().get(topic).name.clone()).collect()
    }

    /// Lets one node notify the handler of a channel that has begun or ended: the session's owner if it is live, or
    /// else the deciding node `by`.
    pub(super) fn handle_channel_changed(
        &mut self,
        session: SessionId,
        topic: TopicName,
        is_open: bool,
        by: NodeId,
    ) {
        let Some(record) = self.replica.session(session) else { return };
        let owner = record.claim.node;
        let is_owner_live = owner == self.id || self.peers.liveness.is_live(owner);
        if self.id == if is_owner_live { owner } else { by } {
            self.queues.push(CoreEvent::ChannelChanged { session: record.clone(), topic, is_open });
        }
    }

    /// Returns the topics for which the connection `key` waits for the gate.
    pub(crate) fn held_topics(&self, key: AttachmentKey) -> impl Iterator<Item = &TopicName> {
        let held = self.attachments.get(key).into_iter().flat_map(|attachment| attachment.held());
        held.map(|topic| &self.replica.topics().get(topic).name)
    }

    /// Returns whether a session is in a topic, and its connection to this node, if it has one, may read it.
    pub(crate) fn is_admitted(&self, session: SessionId, topic: &TopicName) -> bool {
        let is_held = |key| self.held_topics(key).any(|held| held == topic);
        self.replica.is_member(session, topic) && !self.attachment_of(session).is_some_and(is_held)
    }

    /// Returns whether a session is not ending, and has a connection here that the gate has admitted to a channel as a
    /// writer.
    pub(crate) fn is_connected_writer(&self, session: SessionId, topic: &str) -> bool {
        let Some(key) = self.attachment_of(session) else { return false };
        self.replica.is_writer(session, topic)
            && self.held_topics(key).all(|held| **held != *topic)
            && !self.is_ending(session)
    }

    /// Commits the operation by which the session joins `topic` and reads it from the position `from`. With `None`, the
    /// session must be a member already, and keeps its acknowledged position. `choice` records whether the application
    /// or the client asked for the join.
    fn commit_join(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        choice: Choice,
        from: Option<Position>,
        now: Instant,
    ) -> Result<(), Refused> {
        let replica = &self.replica;
        let epoch = replica.epoch_for(session, topic).ok_or(Refused::NoSession)?;
        let acknowledged = || Some(replica.membership(session, topic)?.acknowledged.clone());
        let from = from.or_else(acknowledged).ok_or(Refused::NoSession)?;
        let topic = topic.clone();
        self.commit(Op::Joined { session, epoch, topic, from, choice }, now);
        Ok(())
    }

    /// Commits a leave. The session still gets the messages before `until`.
    fn commit_leave(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        until: Position,
        now: Instant,
    ) -> Result<(), Refused> {
        let epoch = self.replica.epoch_for(session, topic).ok_or(Refused::NoSession)?;
        self.commit(Op::Left { session, epoch, topic: topic.clone(), until }, now);
        Ok(())
    }

    /// Queues the event that notifies the client of a channel's end. A membership without a recorded choice may be a
    /// channel, so it gets the event too. Clients ignore notices about channels that they do not have.
    pub(super) fn report_channel_end(
        &mut self,
        session: SessionId,
        topic: &TopicName,
        reason: &str,
    ) {
        let replica = &self.replica;
        let is_other_topic = replica.session(session).is_some_and(|record| *record.path != **topic);
        let may_be_channel = replica.membership(session, topic).is_some_and(|member| {
            let is_unrecorded = member.choice == Choice::UNRECORDED;
            member.choice.has(Choice::CHANNEL)
                || is_unrecorded && is_other_topic && topic.starts_with(['/', '@'])
        });
        if may_be_channel {
            let topic = topic.clone();
            let reason = reason.into();
            self.queues.push(CoreEvent::ChannelEnded { session, topic, reason });
        }
    }
}
