//! Sends the clients of a node to other nodes, and notices which clients are gone.
//!
//! A session is *detached* while it has no connection.

use std::{task::Waker, time::Instant};

use super::{Hub, LockedState};
use crate::{
    id::SessionId,
    proto::{
        AttachmentKey, Close, CloseCode, CloseReason, Core, Detachment, Ended, Impediment,
        Presence, SessionRecord,
    },
};

impl Hub {
    pub(super) fn removals(&self) -> &super::gate::Removals {
        &self.removals
    }

    /// Refuses new clients from now on, which receive `close`. Clients that are attached stay. A
    /// later call replaces `close`.
    pub(crate) fn refuse_new_clients(&self, close: Close) {
        self.locked(|state| state.shutdown_close = Some(close));
        self.set_impediment(Impediment::Draining, true);
    }

    /// Returns the close that new clients receive, if the node refuses them.
    pub(crate) fn turned_away(&self) -> Option<Close> {
        self.locked(|state| state.shutdown_close.clone())
    }

    /// Returns the attachments that this node has not ended.
    pub(crate) fn attachments(&self) -> Vec<AttachmentKey> {
        self.locked(|state| {
            let lasting = state.slots.iter().filter(|(_, slot)| slot.ended.is_none());
            lasting.map(|(&key, _)| key).collect()
        })
    }

    /// Returns how many clients are attached, including those that were sent away and have not left yet.
    pub(crate) fn attachment_count(&self) -> usize {
        self.locked(|state| state.slots.len())
    }

    /// Sends `close` to one client, if it is still attached, so that it goes to another node.
    pub(crate) fn send_away(&self, key: AttachmentKey, close: Close) {
        self.change_slot(key, |slot| _ = slot.ended.get_or_insert(close));
    }

    /// Removes the hub's record of a client's connection, with its reader's loan, its expiry and its presence updates.
    /// Returns the session, and the reason if this node has sent the client away: the node is leaving, or has asked the
    /// client to reconnect.
    pub(super) fn remove_slot(&self, key: AttachmentKey) -> RemovedSlot {
        self.locked(|state| {
            state.take_back(key);
            let Some(slot) = state.slots.remove(&key) else { return RemovedSlot::default() };
            if let Some(end) = slot.expires_at {
                state.expiries.remove(&(end, key));
            }
            state.reviews.clear(&key);
            self.counters.ended(Some(slot.connection.transport));
            state.end_presence_view(key, &slot);
            let sent_away_reason = match &slot.ended {
                Some(_) if state.shutdown_close.is_some() => Some(Detachment::NodeLeft),
                Some(close) if close.asks_to_reconnect() => Some(Detachment::Resumed),
                _ => None,
            };
            RemovedSlot { session: Some(slot.session), sent_away_reason }
        })
    }

    /// Returns whether the client itself has closed its session. How its connection then ends does not matter.
    pub(super) fn has_left(&self, session: SessionId) -> bool {
        let asked = self.try_locked(|state| state.core.is_closed_by_client(session));
        asked.unwrap_or(false)
    }

    /// Returns why the client of a session is away, if it was connected to this node last. `None` for a
    /// session that is not ready.
    pub(crate) fn why_detached(&self, session: SessionId) -> Option<Detachment> {
        self.locked(|state| {
            state.detached_session(session).and_then(|(absent, why)| absent.ready.then_some(why))
        })
    }

    /// Returns whether any client that attached at or before `time` is still attached.
    pub(crate) fn has_client_from(&self, time: Instant) -> bool {
        self.locked(|state| state.slots.values().any(|slot| slot.attached_at <= time))
    }

    /// Sends `close` to every client, and to those that connect later, so that they go to other nodes.
    pub(crate) fn end_attachments(&self, close: &Close) {
        self.set_impediment(Impediment::Draining, true);
        let wakers = self.locked(|state| state.end_attachments(close));
        for waker in wakers {
            waker.wake();
        }
    }
}

/// The result of [`Hub::remove_slot`].
#[derive(Default)]
pub(super) struct RemovedSlot {
    /// The attachment's session. `None` if the slot was already removed.
    pub(super) session: Option<SessionId>,
    /// Why this node has sent the client away, if it has.
    pub(super) sent_away_reason: Option<Detachment>,
}

impl LockedState {
    /// Returns a session's record and why it is detached. `None` unless it is detached and its client was last
    /// connected to this node.
    pub(super) fn detached_session(
        &self,
        session: SessionId,
    ) -> Option<(&SessionRecord, Detachment)> {
        let replica = self.core.replica();
        let record = replica.session(session).filter(|_| !replica.is_ended(session))?;
        match record.presence {
            Presence::Detached(why) if record.claim.node == self.core.id() => Some((record, why)),
            _ => None,
        }
    }

    /// Ends all current and future attachments. Returns the tasks to wake.
    pub(super) fn end_attachments(&mut self, close: &Close) -> Vec<Waker> {
        let mut wakers = Vec::new();
        self.shutdown_close = Some(close.clone());
        for slot in self.slots.values_mut() {
            slot.ended.get_or_insert_with(|| close.clone());
            wakers.extend(slot.interrupt());
        }
        // Wake the subscribers too: after a panic, the replacement core does not know them and would
        // never wake them.
        wakers.extend(std::mem::take(&mut self.subscriber_wakers).into_values());
        wakers
    }
}

/// Returns the close that a client receives when this node ends its attachment.
pub(super) fn close_for_ended(core: &Core, session: SessionId, why: Ended) -> Close {
    match why {
        Ended::Superseded => {
            Close::new(CloseCode::Superseded, "a newer connection of this session has taken over")
        }
        Ended::Slow => {
            Close::new(CloseCode::SlowConsumer, "the client did not read messages fast enough")
        }
        // A node of 0.2.2 also resumes the sessions that it rechecks. That may arrive after the client is back.
        Ended::Resumed if core.latest_recheck(session).is_some() => Close::sign_in_again(),
        Ended::Resumed => Close::connect_again(),
        // Use `GoingAway`, so that the client, which is still there, reconnects and begins a new session.
        Ended::Closed(CloseReason::Abandoned(_)) => {
            Close::new(CloseCode::GoingAway, "another node closed the session as abandoned")
        }
        Ended::Closed(CloseReason::Other) => {
            Close::new(CloseCode::GoingAway, "the other nodes no longer have the session")
        }
        Ended::Closed(_) => Close::new(CloseCode::Normal, "the session is over"),
    }
}
