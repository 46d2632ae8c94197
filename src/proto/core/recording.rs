//! Feeds the flight recorder and the events for operators, which are used to explain what became of a message.

use std::time::Instant;

use super::Core;
use crate::{
    id::{MessageId, NodeId, SessionId},
    proto::{
        CloseReason, NodeEvent, Op, Parting, Presence, SessionRecord, What,
        explain::flight_recorder::SessionEvent,
    },
};

impl Core {
    /// Records what an operation of `node` does to a session, before it is applied: departures for presence, joins and
    /// leaves for the flight recorder (the sessions' diagnostic history), and connects and disconnects for the
    /// application.
    pub(super) fn record_session_effects(&mut self, node: NodeId, op: &Op, now: Instant) {
        self.audiences.departures.handle_op(
            node,
            op,
            &self.replica,
            self.limits.presence_grace,
            now,
        );
        match op {
            Op::Joined { session, topic, from, .. } => {
                let from = Some(Box::new(from.clone()));
                self.flight_recorder
                    .record(*session, SessionEvent::Joined { topic: topic.clone(), from });
            }
            Op::Left { session, topic, until, .. } => {
                let until = Box::new(until.clone());
                self.flight_recorder
                    .record(*session, SessionEvent::Left { topic: topic.clone(), until });
            }
            Op::SessionClaimed(claimed) => {
                if claimed.session.presence == Presence::Attached {
                    let SessionRecord { id, ref path, claim, .. } = claimed.session;
                    let known = self.replica.session(id).map(|known| known.claim);
                    let resumed = known.is_some();
                    // An outdated claim takes the session from no owner, so no owner would record the move. But its
                    // node has served the client, and may have sent it a gap.
                    if known.is_some_and(|known| known > claim && known.node != node) {
                        let moved = SessionEvent::Step(What::Claimed { by: node });
                        self.flight_recorder.record(id, moved);
                    }
                    self.emit_event(|| {
                        let path = path.as_ref().into();
                        NodeEvent::SessionAttached { session: id, node, path, resumed }
                    });
                }
                for (topic, _) in &claimed.memberships {
                    if self.replica.membership(claimed.session.id, topic).is_none()
                        && !topic.is_private()
                    {
                        let joined = SessionEvent::Joined { topic: topic.clone(), from: None };
                        self.flight_recorder.record(claimed.session.id, joined);
                    }
                }
            }
            Op::SessionDetached { session, epoch, why } => {
                if self.waits.fence(*session).is_some_and(|fence| fence.last_owner == Some(node)) {
                    // The last owner lost its connection to the client, perhaps before this node's claim.
                    self.attachments.note_parting(*session, Parting::Lost);
                }
                let claim = self.replica.session(*session).map(|known| known.claim);
                if claim.is_some_and(|claim| (claim.epoch, claim.node) == (*epoch, node)) {
                    let session = *session;
                    let why = *why;
                    self.emit_event(|| NodeEvent::SessionDetached { session, node, why });
                }
            }
            _ => {}
        }
    }

    /// Records that messages were withheld from a session after its connection was given them.
    pub fn note_withheld(&mut self, session: SessionId, messages: Vec<MessageId>) {
        self.flight_recorder.withhold(session, messages.into_iter());
    }

    /// Records the end of a session.
    pub(super) fn record_session_closed(&mut self, session: &SessionRecord, reason: CloseReason) {
        self.pushes.note_ended(session.id);
        self.flight_recorder.record(session.id, SessionEvent::Step(What::Closed(reason)));
        let (session, node) = (session.id, session.claim.node);
        self.emit_event(|| NodeEvent::SessionClosed { session, node, reason });
    }

    fn emit_event(&mut self, event: impl FnOnce() -> NodeEvent) {
        self.replica.topics_mut().ledger.events.tell(event);
    }

    /// Records that another node claimed a session of this node.
    pub(super) fn record_claim_lost(&mut self, session: SessionId) {
        let by = self.replica.owner(session);
        if let Some(by) = by.filter(|by| *by != self.id) {
            self.flight_recorder.record(session, SessionEvent::Step(What::Claimed { by }));
        }
    }

    /// Starts or stops the counting of deliveries.
    pub fn count_deliveries(&mut self, on: bool) {
        self.flight_recorder.is_counting = on;
    }
}
