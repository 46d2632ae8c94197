//! The hub's part in who has access: it holds the gate, has room for sessions or not, and takes access away.

use std::time::Instant;

use super::{Hub, State};
use crate::{
    base::clock,
    hub::{Denial, Gate, Pass, RefusalCause, Trial},
    id::SessionId,
    proto::{Close, CloseReason, Core, Dismissal, Dismissed, Refused, SessionEnd},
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

    /// Checks the limits for a client that asks for this session, or for a new one. With `evicts`, a session whose
    /// client is away gives way at the limit of sessions.
    ///
    /// # Errors
    ///
    /// The cluster has too many sessions, or the client's principal begins them too fast.
    pub(crate) fn check_session(
        &self,
        pass: &Pass,
        asked: Option<SessionId>,
        evicts: bool,
    ) -> Result<(), Denial> {
        let refuse = |denial| self.gate.refusals().refuse(&pass.subject(None), denial);
        let is_known =
            |core: &Core, id| core.replica().session_of(id, pass.topic(), pass.holder()).is_some();
        let has_room = |core: &Core| core.has_room_for_session(None, pass.topic(), pass.holder());
        let (is_back, mut fits) =
            self.look(|core| (asked.is_some_and(|id| is_known(core, id)), has_room(core)));
        if is_back {
            return Ok(());
        }
        self.gate.limiter().take_session(pass, clock::now()).map_err(refuse)?;
        if !fits && evicts {
            self.with(|core, now| core.give_up_longest_gone(now));
            fits = self.look(has_room);
        }
        if fits {
            return Ok(());
        }
        let reason = "the limit of sessions is reached; try again later";
        Err(refuse(Denial::for_now(RefusalCause::Sessions, reason)))
    }

    /// Runs a change that the application asks for. In a [`Trial`] it does nothing, and succeeds.
    pub(crate) fn effect<T: Default>(
        &self,
        act: impl FnOnce(&mut Core, Instant) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        if Trial::is_running() { Ok(T::default()) } else { self.with(act) }
    }

    /// Ends a session, and sends `close` to its client on whichever node that is. Its open pushes are still handled.
    pub(crate) fn end(&self, session: SessionId, close: Close) {
        self.change(|state, now| state.end(session, close, now));
    }

    /// Does the same as [`end`](Self::end) for a handler that takes no more messages. Returns how many pushes it drops.
    pub(crate) fn abort(&self, session: SessionId, close: Close) -> usize {
        self.change(|state, now| {
            let open =
                state.core.replica().inbox(session).into_iter().flat_map(|inbox| inbox.open());
            let dropped =
                open.filter(|push| !push.is_request() && push.key.answered().is_none()).count();
            state.end(session, close, now);
            state.core.close(session, CloseReason::Application, now);
            dropped
        })
    }
}

impl State {
    fn end(&mut self, session: SessionId, close: Close, now: Instant) {
        let core = &mut self.core;
        if core.replica().owner(session).is_some_and(|owner| owner != core.id()) {
            // A node that is leaving still ends the session below, only without the reason.
            let _ = core.dismiss(Dismissal::new(Dismissed::Session(session), &close), now);
        }
        if let Some(slot) = self.slot_of(session) {
            slot.ended = Some(close);
        }
        SessionEnd::of(&mut self.core, session).begin(now);
    }
}
