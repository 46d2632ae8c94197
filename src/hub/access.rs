//! The hub's part in access control: it holds the gate, checks the limit of sessions, and ends sessions.

use std::time::Instant;

use super::{
    AccessPermit, Denial, DryRun, Gate, Hub, LockedState, RefusalCause, connection::Transport,
    send_push_failure,
};
use crate::{
    base::clock,
    id::{PushKey, SessionId},
    proto::{Close, CloseReason, Core, Dismissal, Dismissed, OpenPush, Presence, Refused},
};

impl Hub {
    /// Sets the guards and rate limits of a hub that is not shared yet.
    #[must_use]
    pub(crate) fn with_gate(mut self, gate: Gate) -> Self {
        self.gate = gate;
        self
    }

    pub(crate) fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Checks that a client may have a session. A client that resumes its existing session `resume_id` always may. A
    /// new session must fit the user's rate limit and the cluster's limit of sessions. If that limit is reached and
    /// `may_evict` is true, the session whose client has been away longest is closed to make room.
    ///
    /// # Errors
    ///
    /// The cluster has too many sessions, or the client's principal begins them too fast.
    pub(crate) fn check_session(
        &self,
        permit: &AccessPermit,
        resume_id: Option<SessionId>,
        may_evict: bool,
    ) -> Result<(), Denial> {
        let refuse = |denial| self.gate.refusals().refuse(&permit.subject(None), denial);
        let is_known = |core: &Core, id| {
            core.replica().session_of(id, permit.topic(), permit.holder()).is_some()
        };
        let resumed_session = None;
        let has_room = |core: &Core| {
            core.has_room_for_session(resumed_session, permit.topic(), permit.holder())
        };
        let (is_resuming, mut fits) =
            self.read(|core| (resume_id.is_some_and(|id| is_known(core, id)), has_room(core)));
        if is_resuming {
            return Ok(());
        }
        self.gate.limiter().charge_new_session(permit, clock::now()).map_err(refuse)?;
        if !fits && may_evict {
            self.with(|core, now| core.give_up_longest_gone(now));
            fits = self.read(has_room);
        }
        if fits {
            return Ok(());
        }
        let reason = "the limit of sessions is reached; try again later";
        Err(refuse(Denial::for_now(RefusalCause::Sessions, reason)))
    }

    /// Runs a change that the application asks for. In a [`DryRun`] it does nothing, and succeeds.
    pub(crate) fn effect<T: Default>(
        &self,
        act: impl FnOnce(&mut Core, Instant) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        if DryRun::is_running() { Ok(T::default()) } else { self.with(act) }
    }

    /// Ends a session, and sends `close` to its client on whichever node that is. Its open pushes are still handled.
    pub(crate) fn end(&self, session: SessionId, close: Close) {
        self.change(|state, now| state.end(session, close, now));
    }

    /// Ends a session's subscription to the channel that it has [lost](Denial::lost_channel) by `denial`, if any. The
    /// client receives the refusal. If the channel is the session's own path, the session ends.
    pub(crate) fn end_refused_subscription(&self, session: SessionId, denial: &Denial) {
        let Some(topic) = denial.lost_channel() else { return };
        let is_own_path = self.read(|core| {
            core.replica().session(session).is_some_and(|record| *record.path == *topic.as_str())
        });
        if is_own_path {
            return self.end(session, denial.close().clone());
        }
        let reason = denial.to_refusal().encode();
        // This fails only if the node is leaving. The next one asks the guard again.
        let _ = self.with(|core, now| core.withdraw_choice(session, topic, Some(&reason), now));
    }

    /// Ends a session at once, because its handler takes no more messages. Drops the pushes that were acknowledged but
    /// not handled, and reports them to the client. Returns them, and whether the client was connected.
    ///
    /// `closing_push` is the push for which the handler has returned `close`. It does not count as dropped.
    pub(crate) fn abort(
        &self,
        session: SessionId,
        close: Close,
        closing_push: Option<&PushKey>,
    ) -> Aborted {
        self.change(|state, now| {
            let record = state.core.replica().session(session);
            let is_connected = record.is_some_and(|record| record.presence == Presence::Attached);
            let mut dropped = state.core.acknowledged_pushes(session);
            dropped.retain(|push| Some(&push.key) != closing_push);
            let refusal = close.to_refusal();
            // A question, which is a push whose client waits for an answer, fails with its session.
            for push in dropped.iter().filter(|push| !push.key.is_question()) {
                send_push_failure(
                    &mut state.core,
                    session,
                    (&push.key, &push.message),
                    &refusal,
                    now,
                );
            }
            state.end(session, close, now);
            // Finish the pushes that were reported as dropped. Otherwise one whose acknowledgement is lost would run in
            // the next session.
            let notified = dropped.iter().filter(|push| is_connected && !push.key.is_question());
            // The running push is finished last, because a new owner of the session begins the next one then.
            for key in notified.rev().map(|push| &push.key).chain(closing_push) {
                state.core.finish_push(session, key, now);
            }
            state.core.close(session, CloseReason::Application, now);
            Aborted { dropped, is_connected }
        })
    }
}

/// The acknowledged pushes that aborting a session has dropped.
pub(crate) struct Aborted {
    pub(crate) dropped: Vec<OpenPush>,
    /// True if the client was connected, and so is notified of the dropped pushes.
    pub(crate) is_connected: bool,
}

impl LockedState {
    /// Begins to end a session. Passes `close` to the client's connection here, or to the other nodes if it may be
    /// there.
    fn end(&mut self, session: SessionId, close: Close, now: Instant) {
        // A client that polls may ask another node next.
        let is_polled = self
            .slot_of(session)
            .is_some_and(|slot| slot.connection.transport == Transport::LongPolling);
        let core = &mut self.core;
        if core.replica().owner(session).is_some_and(|owner| owner != core.id() || is_polled) {
            // A node that is leaving still ends the session below, only without the reason.
            let _ = core.dismiss(Dismissal::new(Dismissed::Session(session), &close), now);
        }
        if let Some(slot) = self.slot_of(session) {
            slot.ended = Some(close);
        }
        self.core.end_session(session, now);
    }
}
