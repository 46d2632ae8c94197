//! Records the [outcomes of calls](crate::proto::pushing::unconfirmed), and delivers them until they are confirmed.

use std::{mem::take, sync::Arc, time::Instant};

use super::Core;
use crate::{
    id::{Cause, MessageId, PushKey, SessionId, TopicName},
    proto::{Act, AttachmentKey, Batch, CallOutcome, Demand, Op, Position, Reach, safety::Waiter},
};

/// After so many confirmed outcomes, peers learn of them with the next call. Otherwise they do once a second.
const ANNOUNCED_AFTER: usize = 128;

/// The most sessions that one operation names.
const SESSIONS_PER_OPERATION: usize = 1_024;

/// What this node has yet to do for the outcomes of its sessions.
#[derive(Debug, Default)]
pub(super) struct OutcomeWork {
    /// The confirmations that peers do not know, and how many outcomes they cover.
    confirmed: Vec<(SessionId, Position)>,
    confirmed_outcomes: usize,
}

impl Core {
    /// Does the same as [`finish_push`](Self::finish_push), and sends the outcome to the push's client.
    pub fn conclude_push(
        &mut self,
        session: SessionId,
        key: &PushKey,
        outcome: CallOutcome,
        now: Instant,
    ) {
        if self.outcomes.confirmed_outcomes >= ANNOUNCED_AFTER {
            self.announce_confirmed_outcomes(now);
        }
        // A session that ends with this push would take its outcomes along.
        let may_travel_with_record = self.is_able_to(Act::Record)
            && self.pushes.close_reason(session).is_none()
            && self.replica.has_room_for_outcome(session, key, &outcome);
        if may_travel_with_record {
            self.commit(Op::Handled { session, key: key.clone(), outcome: Some(outcome) }, now);
            self.handle_push_progress(session, now);
        } else {
            let cause = Cause::answer(session, key.clone(), outcome.kind);
            // This fails if the session has ended, or if this node is leaving. The next one then answers.
            let _ = self.send(session, outcome.message, Some(cause), now);
            self.finish_push(session, key, now);
        }
    }

    /// Returns whether a session's connection here keeps answers back that are not safe yet.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(crate) fn holds_answers(&self, session: SessionId) -> bool {
        self.attachments.of(session).is_some_and(|attachment| !attachment.answers.is_empty())
    }

    /// Returns whether an answer that a session's connection has read is not safe yet.
    #[cfg(feature = "socketio")]
    pub(crate) fn holds_answer(&self, session: SessionId, answer: MessageId) -> bool {
        self.attachments.of(session).is_some_and(|attachment| attachment.answers.holds(answer))
    }

    /// Returns what must be safe before the answers that a session has got so far may leave without its connection.
    #[cfg(feature = "grpc")]
    pub(crate) fn demand_answers(&mut self, session: SessionId, now: Instant) -> Demand {
        self.follow_handled_pushes(session, now);
        self.demand(Reach::AllPeers)
    }

    /// Gives the answer that the operation `by` has brought to the session's connection, once it is safe.
    pub(super) fn handle_outcome(&mut self, session: SessionId, by: MessageId, now: Instant) {
        let Some(key) = self.attachment_of(session) else { return };
        let demand = if by.origin == self.id {
            let reach =
                self.attachments.get(key).map(|attached| attached.answers.reach(&self.safe));
            Demand { until: by.seq.next(), reach: reach.unwrap_or(Reach::Copies) }
        } else {
            self.demand_inherited(by, now)
        };
        self.hold_answer(key, by, demand);
    }

    /// Holds the answers that a session has from before its new connection. Nobody knows any more what they had to wait for.
    pub(super) fn hold_earlier_answers(&mut self, key: AttachmentKey, now: Instant) {
        let Some(session) = self.session_of(key) else { return };
        let end = self.demand(Reach::AllPeers).until;
        if self.replica.inbox(session).is_some_and(|inbox| !inbox.is_idle())
            && let Some(attachment) = self.attachments.get_mut(key)
        {
            attachment.answers.note_write(end);
        }
        let answers =
            self.unconfirmed_notices(session).into_iter().filter(|entry| entry.is_answer());
        let mut answers = Vec::from_iter(answers.map(|entry| entry.id()));
        answers.sort_unstable();
        for of_one_node in answers.chunk_by(|one, other| one.origin == other.origin) {
            let demand = self.demand_inherited(of_one_node[of_one_node.len() - 1], now);
            self.hold_answer(key, of_one_node[0], demand);
        }
    }

    /// Returns the demand that makes an answer safe whose call this connection has not seen. It may have written to a map.
    fn demand_inherited(&mut self, answer: MessageId, now: Instant) -> Demand {
        if !self.replica.is_retired(answer.origin) && self.is_able_to(Act::Record) {
            self.follow_journal(answer.origin, answer.seq.next(), now);
        }
        self.demand(Reach::AllPeers)
    }

    fn hold_answer(&mut self, key: AttachmentKey, answer: MessageId, demand: Demand) {
        let Some(attachment) = self.attachments.get_mut(key) else { return };
        if self.safe.meets(demand) {
            attachment.outcomes.has_all = false;
            return self.attachments.wake(key);
        }
        attachment.answers.hold(answer, demand);
        self.safe.add_waiter(demand, Waiter::Attachment(key));
        if demand.reach == Reach::AllPeers || !self.confirmations.has_open_batch() {
            self.request_copies(demand.reach);
        }
    }

    /// Adds the outcomes that a connection has not had to its batch. Each keeps its place among the messages to the
    /// session, so it waits for earlier ones that the batch lacks.
    pub(super) fn read_outcomes(&mut self, key: AttachmentKey, batch: &mut Batch) {
        let Some(attachment) = self.attachments.get_mut(key) else { return };
        let session = attachment.session;
        let Some(outcomes) = self.replica.unconfirmed_outcomes(session) else { return };
        let private = attachment.private_topic(|topic| self.replica.topics().get(topic));
        let next_unread = private.and_then(|(_, next_unread)| next_unread);
        for outcome in outcomes.since(attachment.outcomes.given) {
            let has_unread_messages = next_unread
                .is_some_and(|next| next.origin != outcome.id.origin || next.seq < outcome.id.seq);
            let later_message = batch.entries.iter().position(|entry| {
                entry.id.origin == outcome.id.origin
                    && entry.id.seq > outcome.id.seq
                    && entry.topic.is_private()
            });
            if later_message.is_none() && has_unread_messages
                || attachment.answers.holds(outcome.id)
            {
                return;
            }
            let topic =
                private.map_or_else(|| TopicName::private(session), |(name, _)| name.clone());
            let at = later_message.unwrap_or(batch.entries.len());
            batch.entries.insert(at, Arc::new(outcome.to_entry(session, topic)));
            attachment.note_given_outcome(outcome.number);
        }
        attachment.outcomes.has_all = true;
    }

    /// Frees the outcomes that a session's client has just confirmed. Peers learn that later.
    pub(super) fn release_confirmed_outcomes(&mut self, session: SessionId) {
        let attachment = self.attachments.of_mut(session);
        let Some(number) = attachment.and_then(|attached| attached.outcomes.take_confirmed())
        else {
            return;
        };
        let (position, count) = self.replica.remove_outcomes_before(session, number);
        if count > 0 {
            self.outcomes.confirmed.push((session, position));
            self.outcomes.confirmed_outcomes += count;
        }
    }

    /// Lets all nodes free the outcomes that clients have confirmed here.
    pub(super) fn announce_confirmed_outcomes(&mut self, now: Instant) {
        if !self.is_able_to(Act::Record) {
            return;
        }
        self.outcomes.confirmed_outcomes = 0;
        for sessions in take(&mut self.outcomes.confirmed).chunks(SESSIONS_PER_OPERATION) {
            self.commit(Op::OutcomesConfirmed(sessions.to_vec()), now);
        }
    }
}
