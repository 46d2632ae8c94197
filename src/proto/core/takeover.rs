//! How a session moves from node to node, and what its earlier owners report to the new one.
//!
//! Without a handover (`Released`), the new owner sends each peer a *query* about its claim. A connection's `evidence`
//! says how well it proves that its client is at this node.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Core, CoreEvent, Ended, SessionEvent};
use crate::{
    id::{NodeId, SessionId},
    proto::{
        AttachmentKey, Detachment, Op, Parting, Presence, Released, SessionState, Stamp, What,
        pushing::runner::Running,
        sessions::connection_claim::{ConnectionClaim, LostClaimAction},
        wire::{ClaimAnswer, ClaimQuery, Encoded},
    },
};

/// How long an adopted session that no client can resume is kept, in case its node was taken for dead by mistake.
const UNTIL_SURELY_DEAD: Duration = Duration::from_secs(3);

impl Core {
    /// Returns whether a client must not be read from yet, as what it sent to its last node may still be on
    /// its way. Its attachment is [woken](super::Outputs::wakes) once it may be read from.
    pub fn is_taking_over(&self, session: SessionId) -> bool {
        self.waits.fence(session).is_some()
    }

    /// Returns whether the last owner of a session is still to report how far the client has read.
    pub fn is_asking(&self, session: SessionId) -> bool {
        self.waits.fence(session).is_some_and(|fence| fence.blocks_delivery)
    }

    /// Returns how a client left the last owner of its session. This is known once that node has reported all
    /// that it did for the session, and then [`is_taking_over`](Self::is_taking_over) is false.
    pub fn parting(&self, key: AttachmentKey) -> Option<Parting> {
        self.attachments.get(key)?.parting
    }

    /// Returns the last owners that have not yet reported how far their former clients have read.
    pub fn asked(&self) -> BTreeSet<NodeId> {
        self.waits.holding().map(|(_, owner)| owner).collect()
    }

    /// Records that the process of `node` is gone, although its link is still up and the failure detector considers it
    /// alive. Clients that have moved here from that node get their messages at once, instead of waiting until it
    /// reports how far they have read.
    pub fn handle_unreachable(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.unreachable = true;
        }
        let blocked_sessions: Vec<_> =
            self.waits.holding().filter(|&(_, owner)| owner == node).collect();
        for (session, _) in blocked_sessions {
            self.waits.fence_mut(session).expect("a fence holds it").blocks_delivery = false;
            self.attachments.wake_session(session);
        }
        self.queues.note_news();
    }

    /// Makes this node the session's owner, by committing its state with the next epoch. Returns the claim: that epoch,
    /// this node, and the operation's number. [`Self::begin_takeover`] must follow.
    pub(super) fn claim_session(&mut self, mut session_state: SessionState, now: Instant) -> Stamp {
        let seq = self.replica.applied().get(self.id);
        let claim = Stamp::new(session_state.session.claim.epoch.next(), self.id, seq);
        session_state.session.claim = claim;
        self.commit(Op::SessionClaimed(session_state), now);
        claim
    }

    /// Makes this node the owner of a session whose client is not here. If the client is connected elsewhere, it counts as
    /// gone for the reason `why`.
    ///
    /// The session expires unless its client returns within `session_kept`. A session that no client can resume is kept
    /// only briefly, in case its node was taken for dead by mistake.
    pub(super) fn adopt_session(&mut self, session: SessionId, why: Detachment, now: Instant) {
        let Some(mut session_state) = self.replica.state_of(session) else { return };
        let last_owner = session_state.session.claim.node;
        if session_state.session.presence == Presence::Attached {
            session_state.session.presence = Presence::Detached(why);
        }
        let claim = self.claim_session(session_state, now);
        self.flight_recorder
            .record(session, SessionEvent::Step(What::Adopted { from: last_owner }));
        let mut keep_for = self.limits.session_kept;
        if session.is_for_one_connection() {
            keep_for = keep_for.min(UNTIL_SURELY_DEAD);
        }
        self.deadlines.set(session, now + keep_for);
        self.begin_takeover(session, claim, last_owner, now);
    }

    /// Raises the fence for this node's new `claim` of a session that `last_owner` had.
    ///
    /// The fence keeps the session's pushes from running until other nodes have given it up. If the last owner can
    /// still answer, messages to the client also wait for its report of the client's position. A handover from that
    /// owner is enough to pass the fence, unless this node has already answered a query about a higher claim
    /// (`has_promised`).
    pub(super) fn begin_takeover(
        &mut self,
        session: SessionId,
        claim: Stamp,
        last_owner: NodeId,
        now: Instant,
    ) {
        let has_promised = self.waits.has_promised(session, claim);
        if has_promised && let Some(attachment) = self.attachments.of_mut(session) {
            attachment.evidence.note_rival();
        }
        if last_owner != self.id {
            let peer = self.peers.get(last_owner).filter(|peer| peer.linked && !peer.unreachable);
            let can_answer = self.peers.liveness.is_live(last_owner) && peer.is_some();
            let fence = self.waits.raise_fence(session, &self.peers, now);
            fence.last_owner = Some(last_owner);
            fence.blocks_delivery = can_answer;
            if can_answer && !has_promised {
                fence.expect_handover(claim.epoch);
            }
            self.waits.has_asked |= can_answer;
            self.attachments.recall(session); // Takes its reader back, if that is lent.
        } else if self.is_taking_over(session) {
            self.waits.raise_fence(session, &self.peers, now); // The answers so far were about a lower claim.
        }
        self.advance_wait(session, now);
    }

    /// Handles a new claim of a session that this node owned, by another node or by this one again.
    ///
    /// If another node has won and the client is still connected here, the connection's `evidence` decides. This node
    /// either claims the session back, or ends the connection and hands the session over.
    pub(super) fn handle_lost_claim(&mut self, session: SessionId, now: Instant) {
        self.deadlines.clear(&session);
        let Some(mut session_state) = self.replica.state_of(session) else { return };
        let winner = session_state.session.claim.node;
        if winner == self.id {
            return;
        }
        self.pushes.cancel_abandonment(session);
        let attachment = self.attachments.of(session);
        match attachment.map(|attachment| {
            attachment.evidence.action_after_lost_claim(&session_state, attachment.away)
        }) {
            Some(LostClaimAction::Reclaim) => {
                if session_state.session.presence != Presence::Attached {
                    self.queues
                        .push(CoreEvent::NeverGone { session: session_state.session.clone() });
                    self.attachments.note_parting(session, Parting::Lost); // The winner never had the client.
                }
                self.release_session(session, now); // The winner hands the session back.
                ConnectionClaim::mark_weak(&mut session_state, self.id);
                session_state.session.presence = Presence::Attached;
                let claim = self.claim_session(session_state, now);
                if let Some(attachment) = self.attachments.of_mut(session) {
                    let is_weak = true;
                    attachment.evidence = ConnectionClaim::new(claim.epoch, is_weak);
                }
                self.begin_takeover(session, claim, winner, now);
            }
            Some(LostClaimAction::Reconnect) => self.give_up_session(session, Ended::Resumed, now),
            Some(LostClaimAction::Superseded) | None => {
                self.give_up_session(session, Ended::Superseded, now)
            }
        }
    }

    /// Handles the handover that an earlier owner sends when it learns of this node's claim. It has the client's
    /// positions and the pushes that are still running.
    pub(super) fn handle_released(&mut self, peer: NodeId, released: Released, now: Instant) {
        let session = released.session;
        if self.replica.owner(session) != Some(self.id) {
            return;
        }
        for (topic, position) in &released.positions {
            if let Some(topic) = self.replica.topics().find(topic) {
                self.handle_acknowledged(session, vec![(topic, position.clone())]);
                // Update the connection's reader with the new position.
                self.attachments.follow(session, topic, self.replica.topics());
            }
        }
        let wait = self.waits.entry(session);
        if let Some(fence) = &mut wait.fence {
            fence.handle_released(peer, &released, &self.peers, now);
        }
        wait.running.merge(released.running);
        self.advance_wait(session, now);
    }

    /// Answers a query about a claim, or forwards it if it is for another node. If the claim is higher than this node's
    /// own, this node stops beginning the session's pushes.
    ///
    /// A node that claims a session asks its peers before it runs the session's pushes. The answer names the operations
    /// that it must apply first, and the pushes that this node still runs. If the claim itself has not arrived yet,
    /// this node remembers it as a promise.
    pub(super) fn handle_claim_query(&mut self, peer: NodeId, query: &ClaimQuery, now: Instant) {
        let session = query.session;
        let ClaimQuery { to, claim, .. } = *query;
        if to != self.id {
            return self.peers.pass_on(peer, claim.node, to, Encoded::claim_query(query));
        }
        if self.replica.lacks_claim(session, claim) {
            self.waits.promise(session, claim);
        }
        let known = self.replica.session(session).map(|known| known.claim);
        if known.is_some_and(|known| known.node == self.id && known < claim) {
            if !self.is_taking_over(session) {
                self.replica.note_work(session); // The next owner must apply all that this node has done.
            }
            self.waits.raise_fence(session, &self.peers, now).yield_to_higher_claim();
            self.advance_wait(session, now);
        }
        let mut answer = query.answer(self.replica.awaited_by(session, claim));
        answer.running = self.locally_running_pushes(session);
        self.peers.push_control(peer, Encoded::claim_answer(&answer));
    }

    /// Gives the answer to a query to the session's fence, or forwards it if it is for another node.
    pub(super) fn handle_claim_answer(&mut self, peer: NodeId, answer: ClaimAnswer, now: Instant) {
        let session = answer.session;
        if answer.to != self.id {
            return self.peers.pass_on(
                peer,
                answer.from,
                answer.to,
                Encoded::claim_answer(&answer),
            );
        }
        let Some(fence) = self.waits.fence_mut(session) else { return };
        fence.handle_answer(answer.from, answer.number, &answer.awaited);
        self.waits.entry(session).running.merge(answer.running);
        self.advance_wait(session, now);
    }

    /// Ends the connection of a session that another node has won, and sends that node the handover.
    fn give_up_session(&mut self, session: SessionId, why: Ended, now: Instant) {
        // Only a polling client moves between requests. Any other client has lost its connection, even if
        // this node has not noticed yet.
        if let Some(attachment) = self.attachments.of(session).filter(|attached| !attached.away) {
            let epoch = attachment.evidence.epoch;
            self.commit(Op::SessionDetached { session, epoch, why: Detachment::Lost }, now);
        }
        self.apply_implied_confirmation(session);
        self.end_attachment(session, why);
        self.release_session(session, now);
    }

    /// Sends the handover to the new owner. It says how far the client has read, and passes on the right to run pushes
    /// if this node has that right.
    ///
    /// This node has the right if it has passed its own fence, and no other node may have run the pushes meanwhile. The
    /// handover then names `next`, the end of this node's journal, which the new owner must apply first. It also lists
    /// the pushes that still run, and the silent nodes that this node has not asked.
    fn release_session(&mut self, session: SessionId, now: Instant) {
        self.announce_confirmed_outcomes(now);
        let is_in_doubt = self.is_in_doubt(session, now);
        let running = self.locally_running_pushes(session);
        self.waits.confirmed.remove(&session);
        let mut wait = self.waits.remove(session).unwrap_or_default();
        wait.running.merge(running);
        if wait.fence.is_none() {
            // An earlier owner's handler may have returned meanwhile. The next owner must not run its push again.
            self.follow_handled_pushes(session, now);
            self.replica.note_work(session); // The next owner must apply all that this node has done.
        }
        let Some(session_state) = self.replica.state_of(session) else { return };
        let may_run_pushes = wait.fence.is_none() && !is_in_doubt;
        let next = may_run_pushes.then(|| self.replica.applied().get(self.id));
        let positions = session_state.memberships.into_iter();
        let positions = positions.map(|(topic, member)| (topic, member.acknowledged)).collect();
        let claim = session_state.session.claim;
        let mut released = Released::new(session, claim.epoch, next, positions);
        released.running = wait.running;
        released.left_out.extend(&self.peers.liveness.silent);
        if self.is_linked(claim.node) {
            self.peers.push_control(claim.node, Encoded::released(&released));
        }
    }

    /// Returns the session's pushes that this node's handler is running.
    fn locally_running_pushes(&self, session: SessionId) -> Running {
        self.replica.inbox(session).map(|inbox| inbox.running()).unwrap_or_default()
    }
}
