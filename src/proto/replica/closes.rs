//! Applies the close of a session, and defers one that would drop an acknowledged push.
//!
//! A node closes a session when all pushes that it knows are handled. Another node may have accepted more meanwhile,
//! above all in a partition. So a close names the operations that its node knew. A node that has further pushes keeps
//! the session until a later close covers those, too.
//!
//! A *tombstone* is what is kept of a closed session. `known_before_pause` covers the operations that this node had
//! before its last pause.

use std::{collections::btree_map::Entry, time::Instant};

use super::{Change, Replica, Tombstone};
use crate::{
    id::{MessageId, NodeId, PushKey, Seq, SessionId},
    proto::{
        CloseReason, Closed, HandledKeys, OpenPush, Position, pushing::handled_keys::Sender,
        wire::SnapshotPart,
    },
};

/// A close that waits for pushes which its node did not know.
#[derive(Debug)]
pub(in crate::proto) struct DeferredClose {
    /// The node that notifies the session's handler.
    pub(in crate::proto) owner: NodeId,
    pub(in crate::proto) reason: CloseReason,
    /// When this node has last claimed the session in order to run those pushes.
    pub(in crate::proto) claimed_at: Option<Instant>,
    /// The operation of the close, and the operations that its node knew. `None` if only the owner defers the close.
    operation: Option<(MessageId, Position)>,
}

impl DeferredClose {
    /// Returns the snapshot part that replaces the close's operation, unless a peer at position `have` has that.
    fn part(&self, session: SessionId, have: &Position) -> Option<SnapshotPart> {
        let (by, knew) = self.operation.clone().filter(|&(by, _)| !have.covers(by))?;
        let closed = Closed { owner: self.owner, reason: self.reason, by };
        // The session's own parts say which pushes are handled.
        Some(SnapshotPart::Closed {
            session,
            closed,
            knew: Some(knew),
            handled: HandledKeys::default(),
        })
    }
}

impl Replica {
    /// Returns the close that waits for a session's pushes, if one does.
    pub(in crate::proto) fn deferred_close(&self, session: SessionId) -> Option<&DeferredClose> {
        self.deferred_closes.get(&session)
    }

    /// Returns the sessions whose closes wait for their pushes.
    pub(in crate::proto) fn closing_sessions(&self) -> Vec<SessionId> {
        self.deferred_closes.keys().copied().collect()
    }

    /// Notes that this node claims a session whose close waits.
    pub(in crate::proto) fn note_closing_claim(&mut self, session: SessionId, now: Instant) {
        if let Some(close) = self.deferred_closes.get_mut(&session) {
            close.claimed_at = Some(now);
        }
    }

    /// Notes that this node was paused. Its peers may have handled each push that it has now.
    pub(in crate::proto) fn note_pause(&mut self) {
        self.known_before_pause = self.known.clone();
    }

    /// Returns the snapshot parts for the recent closes, including deferred ones, for a peer at position `have`.
    ///
    /// A close that names the pushes which its node `knew` is included even if the peer has it. The peer may have
    /// deferred that close, and still needs to know which pushes are handled.
    pub(in crate::proto) fn closed_parts(&self, have: &Position) -> Vec<SnapshotPart> {
        let needed = self
            .tombstones
            .iter()
            .filter(|(_, tombstone)| tombstone.knew.is_some() || !have.covers(tombstone.closed.by));
        let part = |(&session, tombstone): (&SessionId, &Tombstone)| {
            let handled = tombstone.handled.clone();
            SnapshotPart::Closed {
                session,
                closed: tombstone.closed,
                knew: tombstone.knew.clone(),
                handled,
            }
        };
        let deferred = self.deferred_closes.iter().filter_map(|(&id, close)| close.part(id, have));
        needed.map(part).chain(deferred).collect()
    }

    /// Closes a session, whichever node has claimed it, so the outcome does not depend on the order of arrival.
    ///
    /// `knew` covers the operations that the closing node had. If the session has open pushes beyond that, the close is
    /// deferred until they are handled. `knew` is `None` for a close from an old store. Then only the session's
    /// owner defers it, for pushes that arrived after its last pause.
    pub(super) fn apply_close(
        &mut self,
        id: SessionId,
        mut closed: Closed,
        knew: Option<Position>,
        now: Instant,
    ) {
        let is_deferred = match &knew {
            Some(knew) => self.try_keep_uncovered_pushes(id, |replica, push| {
                knew.covers(push)
                    || !has_origin_of(knew, push) && replica.known_before_pause.covers(push)
            }),
            None => {
                let is_own = self.owner(id) == Some(self.origins.own());
                is_own
                    && self.try_keep_uncovered_pushes(id, |replica, push| {
                        replica.known_before_pause.covers(push)
                    })
            }
        };
        if is_deferred {
            let operation = knew.map(|knew| (closed.by, knew));
            return self.defer_close(id, closed.owner, closed.reason, operation);
        }
        if let Some(first) = self.deferred_close(id) {
            closed.owner = first.owner;
            closed.reason = first.reason;
        }
        self.replace_with_tombstone(id, closed, knew, now);
    }

    /// Applies a session's close that came in a snapshot. `knew` covers the operations that the closing node had.
    ///
    /// The pushes whose keys are `handled` are finished first, so that they do not defer the close. `knew` may not
    /// cover them, because they may have been accepted a second time, or after the close.
    pub(super) fn merge_close(
        &mut self,
        id: SessionId,
        closed: Closed,
        knew: Position,
        handled: HandledKeys,
        now: Instant,
    ) {
        if let Some(known) = self.known_mut(id) {
            let open = known.inbox.open().map(|push| push.key.clone());
            for key in open.filter(|key| handled.has(key)).collect::<Vec<_>>() {
                known.inbox.finish(&key, closed.by, now);
            }
        } else if self.known.covers(closed.by) && !self.tombstones.contains_key(&id) {
            return; // This node has forgotten the close already.
        }
        self.apply_close(id, closed, Some(knew), now);
        if let Some(tombstone) = self.tombstones.get_mut(&id) {
            tombstone.handled.merge(handled);
        }
    }

    /// Notes that a push of a closed session was handled. A peer that has deferred the close must not run it again.
    pub(super) fn note_handled_later(&mut self, id: SessionId, key: PushKey) {
        if let Some(tombstone) = self.tombstones.get_mut(&id) {
            tombstone.handled.insert(key);
        }
    }

    /// Records in a session's tombstone which pushes a snapshot shows as handled: those within `view`, up to the ones
    /// that are still `open`.
    pub(super) fn note_handled_within(
        &mut self,
        id: SessionId,
        view: &Position,
        open: &[OpenPush],
    ) {
        if let Some(Tombstone { knew: Some(knew), .. }) = self.tombstones.get_mut(&id) {
            let mut handled = view.clone();
            for push in open {
                handled.retreat(push.id);
            }
            knew.merge(&handled);
        }
    }

    /// Ends a session that a snapshot lacks, although its sender, at position `view`, knew the session. So the sender
    /// has closed it long ago, and has forgotten the close.
    ///
    /// The close waits for the open pushes that this node answers for: all of them if it owns the session, and otherwise
    /// those that it has accepted. It does not wait for those that the sender may have handled during this node's last
    /// pause.
    pub(super) fn close_absent(&mut self, id: SessionId, view: &Position) {
        let own = self.origins.own();
        let is_owner = self.owner(id) == Some(own);
        let may_drop = |replica: &Self, push: MessageId| {
            let is_duty = is_owner || push.origin == own;
            let may_be_handled = replica.known_before_pause.covers(push)
                && (view.covers(push) || !has_origin_of(view, push));
            !is_duty || may_be_handled
        };
        if self.try_keep_uncovered_pushes(id, may_drop) {
            let operation = None; // The sender has forgotten it.
            self.defer_close(id, own, CloseReason::Other, operation);
        } else {
            let notifying_node = None; // The session's owner notifies the handler.
            self.remove_session(id, notifying_node, CloseReason::Other);
        }
    }

    /// Keeps only the open pushes that a close does not cover, and returns true. Returns false and changes nothing if
    /// the close covers all of them.
    fn try_keep_uncovered_pushes(
        &mut self,
        id: SessionId,
        is_covered: impl Fn(&Self, MessageId) -> bool,
    ) -> bool {
        let open = self.inbox(id).into_iter().flat_map(|inbox| inbox.open());
        let uncovered_pushes: Vec<_> =
            open.map(|push| push.id).filter(|&push| !is_covered(self, push)).collect();
        let Some(known) = self.known_mut(id).filter(|_| !uncovered_pushes.is_empty()) else {
            return false;
        };
        known.inbox.keep_only(&uncovered_pushes);
        true
    }

    /// Records that a close waits. Of several closes, the first one counts.
    fn defer_close(
        &mut self,
        id: SessionId,
        owner: NodeId,
        reason: CloseReason,
        operation: Option<(MessageId, Position)>,
    ) {
        let first = DeferredClose { owner, reason, claimed_at: None, operation: None };
        let close = self.deferred_closes.entry(id).or_insert(first);
        close.operation = close.operation.take().or(operation);
        self.changes.push_back(Change::CloseDeferred(id));
    }

    /// Removes a session, and keeps a tombstone with what is still needed of it. Drops its buffered operations. `knew`
    /// covers the operations that the closing node had, if the close says so. If a tombstone exists already, only its
    /// `knew` is extended.
    fn replace_with_tombstone(
        &mut self,
        id: SessionId,
        closed: Closed,
        mut knew: Option<Position>,
        now: Instant,
    ) {
        let known = self.sessions.get(&id);
        let session = known.map(|known| known.session.clone());
        let attributes = known.map(|known| known.attributes.clone()).unwrap_or_default();
        let mut handled = known.map(|known| known.inbox.handled_keys()).unwrap_or_default();
        handled.sender =
            known.map(|known| Sender { principal: known.session.holder.principal.clone() });
        if let Some(knew) = knew.as_mut().filter(|_| known.is_some()) {
            knew.merge(&self.applied); // No further push is open here.
        }
        let topics: Box<[_]> = self.further_topics(id).into();
        let channels = self.channels_of(id).into();
        self.remove_session(id, Some(closed.owner), closed.reason);
        self.early_messages.retain(|&(early, _)| early != id);
        self.early_ops.retain(|(early, ..)| *early != id);
        match self.tombstones.entry(id) {
            Entry::Vacant(none) => {
                let since = now;
                none.insert(Tombstone {
                    closed,
                    knew,
                    session,
                    attributes,
                    topics,
                    channels,
                    handled,
                    since,
                });
                self.tombstone_order.push_back((now, id));
            }
            Entry::Occupied(first) => {
                if let Some(knew) = knew {
                    first.into_mut().knew.get_or_insert_default().merge(&knew);
                }
            }
        }
    }

    /// Returns the operations that a session's closes covered, or `None` if no close named any.
    pub(in crate::proto) fn known_at_close(&self, session: SessionId) -> Option<Position> {
        self.tombstones.get(&session)?.knew.clone()
    }
}

#[cfg(feature = "control")]
impl Replica {
    /// Returns the sessions of a user that have expired recently, the latest first. This scans all tombstones.
    pub(crate) fn expired_sessions_of(&self, user: &crate::id::Principal) -> Vec<SessionId> {
        let mut expired = Vec::new();
        for Tombstone { closed, session, since, .. } in self.tombstones.values() {
            if let (CloseReason::Abandoned(_), Some(session)) = (closed.reason, session)
                && session.holder.principal.as_ref() == Some(user)
            {
                expired.push((*since, session.id));
            }
        }
        expired.sort_unstable();
        expired.into_iter().rev().map(|(_, session)| session).collect()
    }

    /// Returns the open and the recently closed sessions with such ids.
    pub(crate) fn sessions_within(
        &self,
        ids: std::ops::RangeInclusive<SessionId>,
    ) -> impl Iterator<Item = SessionId> {
        let closed = self.tombstones.range(ids.clone()).map(|(&id, _)| id);
        let before = ids.start().to_bits().checked_sub(1).map(SessionId::from_bits);
        let open = self.sessions_after(before).map(|session| session.id);
        open.take_while(move |id| ids.contains(id)).chain(closed)
    }
}

/// Returns whether a position names the origin of `id`. If not, the position's node may have retired that origin.
fn has_origin_of(position: &Position, id: MessageId) -> bool {
    position.get(id.origin) > Seq::FIRST
}
