//! Decisions of an operator for the whole cluster: to withdraw messages, to close and open topics, to
//! make clients connect again, and to take their access away.
//!
//! A record that is updated to `None` has no value, and only notes that a decision was made.

use std::time::Instant;

use super::{AttachmentKey, Core, CoreEvent, Ended, Refused};
use crate::{
    id::{MessageId, NodeId, Principal, SessionId, TopicName},
    proto::{
        Act, CloseReason, Detachment, Dismissal, Dismissed, Op, Recheck, Recipients, RecordKey,
        SessionRecord, TopicKey,
        log::streams::{CHANNEL_STREAMS, owner},
        sessions::dismissal::Consequence,
        wire::marks::SessionFlag,
    },
};

impl Core {
    /// Withdraws a message from those sessions in `from` that have not received it yet.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing changed. Only a node that still keeps the message can withdraw it.
    pub fn withdraw(
        &mut self,
        topic: &TopicName,
        id: MessageId,
        from: Recipients,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record)?;
        let log = self.replica.topics().by_name(topic).map(|topic| &topic.log);
        let withdrawal = log.and_then(|log| log.withdrawal(id, &from)).ok_or(Refused::NoMessage)?;
        if withdrawal.named > Recipients::MAX_NAMED {
            return Err(Refused::TooManyRecipients { named: withdrawal.named });
        }
        if withdrawal.is_news {
            self.commit(Op::Withdrawn { topic: topic.clone(), id, from }, now);
        }
        Ok(())
    }

    /// Closes a topic, or opens it again. Harmless if it is in that state already.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing changed.
    pub fn set_closed(
        &mut self,
        topic: &TopicName,
        is_closed: bool,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record)?;
        let closures = self.replica.closures();
        if closures.are_closed(topic) == is_closed {
            return Ok(());
        }
        let previous_closure = closures.get(topic);
        if previous_closure.is_none() && !closures.have_room() {
            return Err(Refused::TooManyClosed);
        }
        // Number the decisions about this topic, so that the later one wins on every node.
        let turn = previous_closure.map_or(0, |closure| closure.turn.saturating_add(1));
        self.commit(Op::TopicClosure { topic: topic.clone(), turn, is_closed }, now);
        Ok(())
    }

    /// Ends the connections of a topic's sessions on all nodes, so that their clients connect again. For the
    /// private topic of a session, this is the connection of that session.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing happened.
    pub fn resume(&mut self, topic: &TopicName, now: Instant) -> Result<(), Refused> {
        self.check(Act::Record)?;
        let session = topic.private_session();
        if session.is_some_and(|session| self.replica.session(session).is_none()) {
            return Err(Refused::NoSession);
        }
        self.commit(Op::Resumed { topic: topic.clone() }, now);
        self.update_record(RecordKey::Resumed(topic.clone()), None, now);
        Ok(())
    }

    /// Carries out a dismissal on all nodes: it ends a session or a user's sessions, or takes a user out of a topic. A
    /// user's dismissal is also kept as a replicated record, for nodes that catch up by a snapshot.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing happened.
    pub fn dismiss(&mut self, dismissal: Dismissal, now: Instant) -> Result<(), Refused> {
        self.check(Act::Record)?;
        // The leaves come first, so that the owners of these sessions do not end the channels a second time.
        for (session, consequence) in dismissal.consequences(&self.replica) {
            if let Consequence::Leaves(topic) = consequence {
                self.leave_with_reason(session, topic, &dismissal.close.reason, now)?;
            }
        }
        let record = dismissal.record();
        self.commit(Op::Dismissed(dismissal), now);
        if let Some(key) = record {
            self.update_record(key, None, now);
        }
        Ok(())
    }

    /// Carries out a dismissal for the known sessions, except that `spared` can still get an answer.
    /// [`dismiss`](Self::dismiss) must follow.
    #[cfg(feature = "node")]
    pub(crate) fn dismiss_all_but(
        &mut self,
        spared: SessionId,
        dismissal: &Dismissal,
        now: Instant,
    ) -> Result<(), Refused> {
        self.check(Act::Record)?;
        for (session, consequence) in dismissal.consequences(&self.replica) {
            match consequence {
                Consequence::Ends if session == spared => self.spare(session, now)?,
                Consequence::Ends => {
                    self.dismiss(
                        Dismissal::new(Dismissed::Session(session), &dismissal.close),
                        now,
                    )?;
                }
                Consequence::Leaves(topic) => {
                    self.leave_with_reason(session, topic, &dismissal.close.reason, now)?;
                }
            }
        }
        // From the record, all nodes learn to distrust the user's earlier sign-ins.
        if let Some(key) = dismissal.record() {
            self.update_record(key, None, now);
        }
        Ok(())
    }

    /// Carries out a dismissal for this node's sessions. The deciding node `by` does so for all sessions that it knows,
    /// because their owners may be dead.
    ///
    /// A dismissal takes access away: each session that it concerns either ends, or leaves a topic.
    pub(super) fn handle_dismissal(&mut self, dismissal: Dismissal, by: NodeId, now: Instant) {
        // A node that catches up must not deliver this node's later messages before it has the dismissal.
        if matches!(dismissal.whom, Dismissed::Person { .. }) && !self.replica.is_retired(by) {
            self.follow_journal(by, self.replica.applied().get(by), now);
        }
        let mut attachments = Vec::new();
        let mut sessions_to_end = Vec::new();
        for (session, consequence) in dismissal.consequences(&self.replica) {
            if matches!(consequence, Consequence::Ends) {
                let close = dismissal.close.clone();
                let news = self.unconfirmed_notices(session);
                self.queues.push(CoreEvent::Dismissing { session, close, news });
            }
            if by != self.id && self.replica.owner(session) != Some(self.id) {
                continue;
            }
            match consequence {
                Consequence::Ends => {
                    attachments.extend(self.attachment_of(session));
                    sessions_to_end.push(session);
                }
                // This fails only if the node is leaving. The deciding node has then done it.
                Consequence::Leaves(topic) => {
                    _ = self.leave_with_reason(session, topic, &dismissal.close.reason, now);
                }
            }
        }
        // Before the closes, which would end the attachments with a general reason.
        self.queues.push(CoreEvent::Dismissed { dismissal, attachments });
        for session in sessions_to_end {
            self.end_session(session, now);
        }
    }

    /// Makes the clients of a user connect again, on all nodes, so that they pass the sign-in and the guards.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing happened.
    pub fn recheck(&mut self, user: &Principal, now: Instant) -> Result<(), Refused> {
        self.check(Act::Record)?;
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        let recheck = Recheck { id, user: user.name_only() };
        let sessions: Vec<_> = self.replica.people().sessions_of(user).collect();
        for session in sessions {
            self.mark_rechecked(session, &recheck, now);
        }
        self.update_record(RecordKey::Recheck(recheck), None, now);
        Ok(())
    }

    /// Carries out a recheck for this node's sessions. The deciding node may not know them all.
    pub(super) fn handle_recheck(&mut self, recheck: Recheck, now: Instant) {
        let by = recheck.id.origin;
        // A node that catches up must not deliver this node's later messages before it has the recheck.
        if !self.replica.is_retired(by) {
            self.follow_journal(by, self.replica.applied().get(by), now);
        }
        let sessions: Vec<_> = self.replica.people().sessions_of(&recheck.user).collect();
        let mut attachments = Vec::new();
        for session in sessions {
            if self.replica.owner(session) == Some(self.id) {
                self.mark_rechecked(session, &recheck, now);
            }
            let Some(key) = self.attachment_of(session) else { continue };
            attachments.push(key);
            if self.attachments.get(key).is_some_and(|known| !known.disconnects_gracefully) {
                self.detach(key, Detachment::Resumed, self.limits.session_kept, now);
            }
        }
        self.queues.push(CoreEvent::Rechecked { user: recheck.user, attachments });
    }

    /// Returns the id of a session's latest recheck. `None` before the first.
    #[cfg(feature = "node")]
    pub(crate) fn latest_recheck(&self, session: SessionId) -> Option<MessageId> {
        self.replica.attributes(session)?.latest_recheck()
    }

    fn mark_rechecked(&mut self, session: SessionId, recheck: &Recheck, now: Instant) {
        if self.is_able_to(Act::Record) {
            self.set_flag(session, SessionFlag::Rechecked(recheck.id), now);
        }
    }

    /// Makes the clients of a topic's sessions reconnect, if they are connected to this node. For a private topic, that
    /// is the client of its session. If a transport disconnects gracefully, it is only notified, and ends the
    /// connection itself.
    pub(super) fn handle_resumed(&mut self, topic: &TopicName, now: Instant) {
        let known_topic = self.replica.topics().by_name(topic);
        let sessions: Vec<_> = match topic.private_session() {
            Some(session) => vec![session],
            None => {
                known_topic.into_iter().flat_map(|topic| topic.members.keys().copied()).collect()
            }
        };
        for session in sessions {
            let Some(key) = self.attachment_of(session) else { continue };
            if self.attachments.get(key).is_some_and(|attachment| attachment.disconnects_gracefully)
            {
                self.queues.push(CoreEvent::AttachmentEnded { key, why: Ended::Resumed });
            } else {
                self.ask_to_reconnect(key, now);
            }
        }
    }

    /// Ends an attachment, and asks its client to connect again. Harmless if it has ended.
    pub(super) fn ask_to_reconnect(&mut self, key: AttachmentKey, now: Instant) {
        if self.session_of(key).is_some() {
            self.detach(key, Detachment::Resumed, self.limits.session_kept, now);
            self.queues.push(CoreEvent::AttachmentEnded { key, why: Ended::Resumed });
        }
    }

    /// Makes the sessions of this node leave all closed topics, and their streams.
    pub(super) fn leave_closed_topics(&mut self, now: Instant) {
        let topics = self.replica.topics();
        let closed = self.replica.closures().closed().filter_map(|name| topics.find(name));
        let mut closed: Vec<_> = closed.collect();
        for name in self.replica.closures().closed() {
            let prefix = format!("{CHANNEL_STREAMS}{name}/");
            let streams = topics.streams(&prefix);
            closed.extend(streams.filter(|(_, it)| owner(&it.name) == &**name).map(|(key, _)| key));
        }
        for topic in closed {
            self.remove_own_members(topic, now);
        }
    }

    /// Makes the sessions of this node leave a topic.
    fn remove_own_members(&mut self, topic: TopicKey, now: Instant) {
        let topic = self.replica.topics().get(topic);
        let current_members = topic.members.iter().filter(|(_, member)| member.until.is_none());
        let is_own = |id: &SessionId| {
            self.replica.session(*id).is_some_and(|session| session.claim.node == self.id)
        };
        let own_sessions: Vec<_> = current_members.map(|(&id, _)| id).filter(is_own).collect();
        let name = topic.name.clone();
        for session in own_sessions {
            let until = self.replica.applied().clone();
            // A session that has ended meanwhile has nothing to leave.
            _ = self.leave_at(session, &name, until, "the topic is closed", now);
        }
    }

    /// Returns whether a topic is closed.
    pub fn is_closed(&self, topic: &TopicName) -> bool {
        self.replica.closures().are_closed(topic)
    }

    /// Asks all clients of this node to connect again, so that they pass the guards. The node has missed dismissals, and no
    /// peer remembers whom they concerned.
    pub(super) fn reconnect_all(&mut self, now: Instant) {
        for key in self.attachments.keys() {
            self.ask_to_reconnect(key, now);
        }
        self.queues.push(CoreEvent::DismissalsMissed);
    }

    /// Reports to the hub which dismissal (a withdrawal of access) has ended a session whose client is connected here, if
    /// there is one. It is looked up in the replicated records, because a node that catches up by a snapshot never sees the
    /// dismissal's operation.
    pub(super) fn report_dismissal(&mut self, session: &SessionRecord, reason: CloseReason) {
        let attachment = self.attachment_of(session.id);
        if attachment.is_some()
            && let Some((dismissal, at)) =
                Dismissal::latest_that_ended(session, reason, self.replica.records())
        {
            self.queues.push(CoreEvent::DismissedBefore { dismissal, at, attachment });
        }
    }
}
