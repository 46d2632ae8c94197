//! [`Memberships`]: how one session joins and leaves topics, and which of them wait for the gate.
//!
//! ```text
//!           join, or a new connection            agree
//!   none -----------------------------> held -----------> read
//!    ^                                   |  ^               |
//!    |     withdraw, leave               |  +-- hold_all ---+
//!    +-----------------------------------+------------------+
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
        AttachmentKey, Choice, Core, CoreEvent, Gap, Membership, Op, Position, Refused,
        SessionState,
    },
};

/// The memberships of one session.
#[derive(Debug)]
pub(crate) struct Memberships<'a> {
    core: &'a mut Core,
    session: SessionId,
}

impl<'a> Memberships<'a> {
    pub(crate) fn of(core: &'a mut Core, session: SessionId) -> Self {
        Self { core, session }
    }

    /// Lets the session read a topic, at the application's request.
    ///
    /// The join records that the application made it only if the topic could also be a channel that the client
    /// subscribes to: its name starts with `/` or `@`, and it is not the session's own path.
    pub(crate) fn add(&mut self, topic: &TopicName, now: Instant) -> Result<(), Refused> {
        let record = self.core.replica.session(self.session);
        let is_session_path = record.is_some_and(|record| *record.path == *topic.as_str());
        let may_be_channel = !is_session_path && topic.starts_with(['/', '@']);
        self.add_as(
            topic,
            if may_be_channel { Choice::APPLICATION } else { Choice::UNRECORDED },
            now,
        )
    }

    /// Lets the session read a topic. `choice` records who asked for that, the application or the client. If the client
    /// has reconnected with a position in this topic (see [`Core::resume_at`]), it reads from there.
    pub(in crate::proto::core) fn add_as(
        &mut self,
        topic: &TopicName,
        choice: Choice,
        now: Instant,
    ) -> Result<(), Refused> {
        let attachment = self.core.attachments.of(self.session);
        let resumes = attachment.and_then(|attachment| attachment.resumes.as_deref());
        let from =
            resumes.filter(|(named, _)| named == topic).map(|(_, position)| position.clone());
        self.join(topic, choice, from, now)
    }

    /// Lets the session read a topic from a [resume point](crate::proto::Replica::resume_point). Without one, it reads
    /// from the end of what this node knows, or from the topic's last value. A session that has left with unread
    /// messages continues with those, unless it subscribes.
    ///
    /// `choice` records who asked for the join, and `Choice::CHANNEL` means that the client has subscribed. A session
    /// that is a member already keeps its position, and only its `choice` is updated.
    pub(crate) fn join(
        &mut self,
        topic: &TopicName,
        choice: Choice,
        from: Option<Position>,
        now: Instant,
    ) -> Result<(), Refused> {
        let Self { core, session } = self;
        core.check_not_leaving()?;
        let claim = core.replica.session(*session).ok_or(Refused::NoSession)?.claim;
        if let Some(previous_choice) = core.replica.choice(*session, topic) {
            // An earlier owner may have a leave that has not arrived here. The subscription must outrank it.
            let is_older = |member: &Membership| member.stamp.epoch < claim.epoch;
            let is_outdated = choice.has(Choice::CHANNEL)
                && core.replica.membership(*session, topic).is_some_and(is_older);
            let choice = previous_choice.joined_again(choice);
            let is_changed = choice != previous_choice || is_outdated;
            let new_position = None;
            return if is_changed {
                self.commit_join(topic, choice, new_position, now)
            } else {
                Ok(())
            };
        }
        let ending_membership = core.replica.membership(*session, topic);
        let unread = ending_membership.filter(|_| !choice.has(Choice::CHANNEL));
        let unread = unread.map(|member| member.acknowledged.clone());
        if ending_membership.is_none()
            && core.replica.topics_of(*session).len() >= SessionState::MAX_TOPICS
        {
            return Err(Refused::TooManyTopics);
        }
        // The membership that is ending covers messages that the client may have dropped since.
        let rewind_to =
            from.clone().filter(|_| ending_membership.is_some() && choice.has(Choice::CHANNEL));
        core.make_room_for(topic, now)?;
        let start = || core.replica.topics().start_of(topic, core.replica.applied());
        let from = unread.or(from).unwrap_or_else(start);
        self.commit_join(topic, choice, Some(from), now)?;
        if let Some(from) = rewind_to
            && let Some(key) = self.core.replica.topics().find(topic)
            && let Some(attachment) = self.core.attachments.of_mut(self.session)
        {
            attachment.rewind(key, from);
        }
        Ok(())
    }

    /// Moves a reconnected client's reader of `topic` back to `from`, the position that the client states. That may lie
    /// before the acknowledged one: a node that cannot ask a client for confirmations counts messages as received after
    /// a while, although a proxy may have lost them. Returns a gap if some of those messages are no longer kept.
    /// Returns `None` if all are kept, or if the session is not a connected member.
    #[cfg(feature = "node")]
    pub(crate) fn rewind(&mut self, topic: &TopicName, from: &Position) -> Option<Gap> {
        let replica = &self.core.replica;
        let key = replica.topics().find(topic)?;
        let member =
            replica.membership(self.session, topic).filter(|member| member.until.is_none())?;
        // If the topic was removed earlier, its messages up to this position were dropped.
        let mut gone = replica.topics().gone(topic).map(|gone| gone.passed()).unwrap_or_default();
        gone.meet(&member.acknowledged); // The log reports what was dropped unacknowledged.
        let mut to = replica.place_in(topic, from);
        let has_missed = to.merge(&gone);
        self.core.attachments.of_mut(self.session)?.rewind(key, to.clone());
        has_missed.then(|| Gap { topic: topic.clone(), from: from.clone(), to })
    }

    /// Makes a gap the next thing that the client gets of its topic.
    pub(crate) fn deliver_gap(&mut self, gap: Gap) {
        if let Some(attachment) = self.core.attachments.of_mut(self.session) {
            attachment.set_missed(&gap.topic.clone(), Some(gap));
        }
    }

    /// Delivers a gap first if the topic has messages after it. Those could overtake the answer that reports the gap to
    /// the client.
    pub(crate) fn begin_with(&mut self, gap: Gap) {
        if self.core.replica.has_messages_after(&gap.topic, &gap.to) {
            self.deliver_gap(gap);
        }
    }

    /// Takes the session out of a topic. It still gets what was published before. A channel ends with `reason`.
    pub(crate) fn leave(
        &mut self,
        topic: &TopicName,
        reason: &str,
        now: Instant,
    ) -> Result<(), Refused> {
        self.core.check_not_leaving()?;
        self.core.replica.session(self.session).ok_or(Refused::NoSession)?;
        if self.core.replica.is_member(self.session, topic) {
            let until = self.core.replica.topics().end_of(topic, self.core.replica.applied());
            self.leave_at(topic, until, reason, now)?;
        }
        Ok(())
    }

    /// Takes a member out of a topic. It still gets the messages before `until`. A channel ends with `reason`.
    pub(in crate::proto::core) fn leave_at(
        &mut self,
        topic: &TopicName,
        until: Position,
        reason: &str,
        now: Instant,
    ) -> Result<(), Refused> {
        // Make all nodes apply the join first. One that got the leave before it would count those messages as received.
        let replica = &self.core.replica;
        let member = replica.membership(self.session, topic);
        if let Some(join) = member.and_then(|member| member.source(replica.applied())) {
            self.core.follow_journal(join.node, join.seq.next(), now);
        }
        self.commit_leave(topic, until, now)?;
        self.report_channel_end(topic, reason);
        Ok(())
    }

    /// Ends the client's own subscription to a topic, if it has one. The client gets no further message of the topic,
    /// unless the application has joined the session to it, too. With a `reason`, the client is notified that its
    /// channel has ended.
    pub(crate) fn withdraw(
        &mut self,
        topic: &TopicName,
        reason: Option<&str>,
        now: Instant,
    ) -> Result<(), Refused> {
        self.core.check_not_leaving()?;
        let member = self.core.replica.membership(self.session, topic);
        let Some(member) = member.filter(|member| member.is_gated()) else { return Ok(()) };
        let (choice, is_open) = (member.choice, member.until.is_none());
        if let Some(reason) = reason.filter(|_| is_open) {
            self.report_channel_end(topic, reason);
        }
        if is_open && choice.has(Choice::APPLICATION) {
            let new_position = None;
            self.commit_join(topic, Choice::APPLICATION, new_position, now)?;
        } else {
            // No message lies before the empty position, whatever another node knows of the client's.
            self.commit_leave(topic, Position::new(), now)?;
        }
        Ok(())
    }

    /// Lets the connection `key` read a topic, and wakes it. The hub calls this once its access check has allowed that.
    pub(crate) fn agree(&mut self, key: AttachmentKey, topic: &TopicName) {
        if let Some(topic) = self.core.replica.topics().find(topic)
            && let Some(attachment) = self.core.attachments.get_mut(key)
        {
            attachment.agree(topic);
            self.core.attachments.wake(key);
        }
    }

    /// Holds all topics that the client has chosen, because the client's identity has changed. Returns those that were
    /// not held.
    pub(crate) fn hold_all(&mut self) -> Vec<TopicName> {
        self.core.attachments.recall(self.session);
        let attachment = self.core.attachments.of_mut(self.session);
        let held = attachment.map(|attachment| attachment.hold_all()).unwrap_or_default();
        held.into_iter().map(|topic| self.core.replica.topics().get(topic).name.clone()).collect()
    }

    /// Lets one node notify the handler of a channel that has begun or ended: the session's owner if it is live, or
    /// else the deciding node `by`.
    pub(in crate::proto::core) fn handle_channel(
        &mut self,
        topic: TopicName,
        is_open: bool,
        by: NodeId,
    ) {
        let Self { core, session } = self;
        let Some(record) = core.replica.session(*session) else { return };
        let owner = record.claim.node;
        let is_owner_live = owner == core.id || core.peers.liveness.is_live(owner);
        if core.id == if is_owner_live { owner } else { by } {
            core.queues.push(CoreEvent::ChannelChanged { session: record.clone(), topic, is_open });
        }
    }

    /// Returns the topics for which the connection `key` waits for the gate.
    pub(crate) fn held(core: &Core, key: AttachmentKey) -> impl Iterator<Item = &TopicName> {
        let held = core.attachments.get(key).into_iter().flat_map(|attachment| attachment.held());
        held.map(|topic| &core.replica.topics().get(topic).name)
    }

    /// Returns whether a session is in a topic, and its connection to this node, if it has one, may read it.
    pub(crate) fn is_admitted(core: &Core, session: SessionId, topic: &TopicName) -> bool {
        let is_held = |key| Self::held(core, key).any(|held| held == topic);
        core.replica.is_member(session, topic) && !core.attachment_of(session).is_some_and(is_held)
    }

    /// Returns whether a session is not ending, and has a connection here that the gate has admitted to a channel as a
    /// writer.
    #[cfg(feature = "node")]
    pub(crate) fn is_connected_writer(core: &Core, session: SessionId, topic: &str) -> bool {
        let Some(key) = core.attachment_of(session) else { return false };
        core.replica.is_writer(session, topic)
            && Self::held(core, key).all(|held| **held != *topic)
            && !core.is_ending(session)
    }

    /// Commits the operation by which the session joins `topic` and reads it from the position `from`. With `None`, the
    /// session must be a member already, and keeps its acknowledged position. `choice` records whether the application
    /// or the client asked for the join.
    fn commit_join(
        &mut self,
        topic: &TopicName,
        choice: Choice,
        from: Option<Position>,
        now: Instant,
    ) -> Result<(), Refused> {
        let (session, replica) = (self.session, &self.core.replica);
        let epoch = replica.epoch_for(session, topic).ok_or(Refused::NoSession)?;
        let acknowledged = || Some(replica.membership(session, topic)?.acknowledged.clone());
        let from = from.or_else(acknowledged).ok_or(Refused::NoSession)?;
        let topic = topic.clone();
        let op = match choice {
            Choice::UNRECORDED => Op::Joined { session, epoch, topic, from },
            choice => Op::Chosen { session, epoch, topic, from, choice },
        };
        self.core.commit(op, now);
        Ok(())
    }

    /// Commits a leave. The session still gets the messages before `until`.
    fn commit_leave(
        &mut self,
        topic: &TopicName,
        until: Position,
        now: Instant,
    ) -> Result<(), Refused> {
        let session = self.session;
        let epoch = self.core.replica.epoch_for(session, topic).ok_or(Refused::NoSession)?;
        self.core.commit(Op::Left { session, epoch, topic: topic.clone(), until }, now);
        Ok(())
    }

    /// Queues the event that notifies the client of a channel's end. A membership without a recorded choice may be a
    /// channel, so it gets the event too. Clients ignore notices about channels that they do not have.
    pub(in crate::proto::core) fn report_channel_end(&mut self, topic: &TopicName, reason: &str) {
        let replica = &self.core.replica;
        let is_other_topic =
            replica.session(self.session).is_some_and(|record| *record.path != **topic);
        let may_be_channel = replica.membership(self.session, topic).is_some_and(|member| {
            let is_unrecorded = member.choice == Choice::UNRECORDED;
            member.choice.has(Choice::CHANNEL)
                || is_unrecorded && is_other_topic && topic.starts_with(['/', '@'])
        });
        if may_be_channel {
            let (session, topic, reason) = (self.session, topic.clone(), reason.into());
            self.core.queues.push(CoreEvent::ChannelEnded { session, topic, reason });
        }
    }
}
