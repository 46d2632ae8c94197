//! Keeps the [answers to keyed pushes](crate::proto::pushing::outcomes) and the
//! [unconfirmed outcomes](crate::proto::pushing::unconfirmed) with their sessions.

use std::time::Instant;

use super::{Change, Replica};
use crate::{
    id::{MessageId, PushKey, SessionId},
    proto::{
        CallOutcome, Entry, Position,
        pushing::{
            outcomes::{KEPT_FOR, KeptAnswer},
            unconfirmed::UnconfirmedOutcomes,
        },
    },
};
#[cfg(any(feature = "grpc", feature = "socketio"))]
use crate::{
    message::{Refusal, refusal::code},
    proto::{PushOutcome, wire::marks::CallMark},
};

impl Replica {
    /// Returns what has become of a session's keyed push.
    ///
    /// The answer may be gone while the inbox still knows the push. A marker key in the inbox then shows whether the
    /// push had failed.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(crate) fn outcome(&self, session: SessionId, key: &PushKey, now: Instant) -> PushOutcome {
        let known = self.sessions.get(&session).filter(|known| known.inbox.has(key, now));
        let Some(known) = known else { return PushOutcome::Pending };
        let is_open = self.is_open_push(session, key);
        let has =
            |mark: Option<CallMark<'_>>| mark.is_some_and(|mark| known.inbox.has(&mark.key(), now));
        match known.outcomes.get(key).map(|kept| PushOutcome::of(kept.kind, &kept.message)) {
            // While the push is open, another node may run its handler again.
            Some(PushOutcome::Refused { .. }) | None if is_open => PushOutcome::Pending,
            Some(outcome) => outcome,
            None if has(key.event_id().map(CallMark::FailedForNow)) => {
                let reason = "the message has failed for now, and the reason is no longer known";
                PushOutcome::Refused(Refusal::own(code::UNAVAILABLE, reason))
            }
            None if has(key.event_id().map(CallMark::Failed)) => {
                let reason = "the message was refused, and the reason is no longer known";
                PushOutcome::Refused(Refusal::own(code::REFUSED, reason))
            }
            None => PushOutcome::Forgotten,
        }
    }

    pub(in crate::proto) fn unconfirmed_outcomes(
        &self,
        session: SessionId,
    ) -> Option<&UnconfirmedOutcomes> {
        self.sessions.get(&session).map(|known| &known.unconfirmed)
    }

    /// Returns whether a push is open in a session of this node that can keep its outcome.
    pub(in crate::proto) fn has_room_for_outcome(
        &self,
        session: SessionId,
        key: &PushKey,
        outcome: &CallOutcome,
    ) -> bool {
        self.sessions.get(&session).is_some_and(|known| {
            known.session.claim.node == self.origins.own()
                && known.unconfirmed.has_room_for(outcome)
                && known.inbox.open().any(|push| push.key == *key)
        })
    }

    /// See [`UnconfirmedOutcomes::remove_before`].
    pub(in crate::proto) fn remove_outcomes_before(
        &mut self,
        session: SessionId,
        number: u64,
    ) -> (Position, usize) {
        let known = self.known_mut(session);
        known.map(|known| known.unconfirmed.remove_before(number)).unwrap_or_default()
    }

    /// Keeps the outcome that operation `id` has brought.
    pub(super) fn keep_outcome(
        &mut self,
        session: SessionId,
        id: MessageId,
        answer: KeptAnswer,
        now: Instant,
    ) {
        if answer.key.is_event() {
            self.keep_answer(session, answer.clone(), now);
        }
        if let Some(known) = self.known_mut(session) {
            known.unconfirmed.keep(id, answer);
            self.changes.push_back(Change::Outcome { session, by: id });
        }
    }

    /// Keeps those outcomes of a snapshot whose operations are new here.
    pub(super) fn merge_outcomes(
        &mut self,
        session: SessionId,
        mut outcomes: Vec<(MessageId, KeptAnswer)>,
    ) {
        outcomes.retain(|(id, _)| !self.known.covers(*id));
        for (id, answer) in outcomes {
            let Some(known) = self.known_mut(session) else { return };
            known.unconfirmed.keep(id, answer);
            self.changes.push_back(Change::Outcome { session, by: id });
        }
    }

    pub(super) fn apply_confirmed_outcomes(&mut self, sessions: &[(SessionId, Position)]) {
        for (session, confirmed) in sessions {
            if self.unconfirmed_outcomes(*session).is_some_and(|outcomes| !outcomes.is_empty())
                && let Some(known) = self.known_mut(*session)
            {
                known.unconfirmed.remove_covered(confirmed);
            }
        }
    }

    /// Reports a message to a session if it is an answer, and keeps it if its push has a key.
    pub(super) fn note_answer(&mut self, session: SessionId, entry: &Entry, now: Instant) {
        if entry.is_answer() {
            self.changes.push_back(Change::Outcome { session, by: entry.id() });
        }
        let cause = entry.cause().filter(|cause| cause.session == session && entry.age < KEPT_FOR);
        if let Some(answer) = cause.and_then(|cause| KeptAnswer::of(cause, entry.message())) {
            self.keep_answer(session, answer, now);
        }
    }

    /// Keeps the answer to a keyed push with its session, and schedules its expiry.
    pub(super) fn keep_answer(&mut self, session: SessionId, answer: KeptAnswer, now: Instant) {
        let Some(known) = self.known_mut(session) else { return };
        let is_first = known.outcomes.is_empty();
        known.outcomes.keep(answer, now);
        if is_first {
            self.answer_sweep_queue.push_back((now, session));
        }
    }

    /// Frees the old answers of sessions that get no new ones.
    pub(super) fn sweep_answers(&mut self, now: Instant) {
        let is_due = |since: Instant| now.saturating_duration_since(since) >= KEPT_FOR;
        while let Some((_, session)) =
            self.answer_sweep_queue.pop_front_if(|(since, _)| is_due(*since))
        {
            let Some(known) = self.known_mut(session) else { continue };
            known.outcomes.expire(now);
            if !known.outcomes.is_empty() {
                self.answer_sweep_queue.push_back((now, session));
            }
        }
    }
}
