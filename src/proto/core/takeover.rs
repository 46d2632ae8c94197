//! Claims sessions, and carries out [takeovers](crate::proto::sessions::takeovers).

use std::{collections::BTreeSet, time::Instant};

use super::{Core, CoreEvent, Ended, SessionEnd, Turns};
use crate::{
    id::{NodeId, SessionId},
    proto::{
        AttachmentKey, Detachment, Op, Parting, Presence, Released, SessionState, Stamp,
        sessions::takeovers::Takeover, wire::Encoded,
    },
};

impl Core {
    /// Returns whether a client must not be read from yet, as what it sent to its last node may still be on
    /// its way. Its attachment is [woken](super::Outputs::wakes) once it may be read from.
    pub fn is_taking_over(&self, session: SessionId) -> bool {
        self.takeovers.contains(session)
    }

    /// Returns whether the last owner of a session is still to report how far the client has read.
    pub fn is_asking(&self, session: SessionId) -> bool {
        self.takeovers.holds_reading(session)
    }

    /// Returns how a client left the last owner of its session. This is known once that node has reported all
    /// that it did for the session, and then [`is_taking_over`](Self::is_taking_over) is false.
    pub fn parting(&self, key: AttachmentKey) -> Option<Parting> {
        self.attachments.get(key)?.parting
    }

    /// Handles a new claim of a session that this node owned, by another node or by this one again.
    pub(super) fn handle_lost_claim(&mut self, session: SessionId, now: Instant) {
        self.deadlines.clear(&session);
        let Some(state) = self.replica.state_of(session) else {
            return;
        };
        if state.session.claim.node == self.id {
            return;
        }
        self.pushes.forget_giving_up(session);
        self.pushes.release(session);
        if self.keeps(&state) {
            let last_owner = state.session.claim.node;
            if state.session.presence != Presence::Attached {
                self.queues.push(CoreEvent::NeverGone { session: state.session.clone() });
                self.attachments.note_parting(session, Parting::Lost); // The last owner never had the client.
            }
            self.release(session, now); // That node passes the handover back.
            self.claim(state, Presence::Attached, now);
            self.take_over(session, last_owner, now);
        } else {
            let claimed = self.attachments.of(session);
            // Only a polling client moves between requests. Any other client has lost its connection, even if
            // this node has not noticed yet.
            let lost =
                claimed.filter(|attachment| !attachment.away).map(|attachment| attachment.epoch);
            // Claims lie in between, so this node may have lagged, and its connection may be the client's newest.
            let is_doubtful = lost.is_some_and(|epoch| epoch.next() < state.session.claim.epoch);
            let why = if is_doubtful { Ended::Resumed } else { Ended::Superseded };
            if let Some(epoch) = lost {
                self.commit(Op::SessionDetached { session, epoch, why: Detachment::Lost }, now);
            }
            self.confirm_implied(session);
            self.end_attachment(session, why);
            self.release(session, now);
        }
    }

    /// Notes a claim that is about to be applied. If it succeeds a rival of this node's claim, its node did not know of
    /// this node's either. So it counts as a rival, too: see [`keeps`](Self::keeps).
    pub(super) fn note_rival(&mut self, claimed: &SessionState) {
        let Some(before) =
            claimed.memberships.iter().filter_map(|(_, member)| member.carried).max()
        else {
            return;
        };
        let is_other = before.node != self.id && before.epoch.next() == claimed.session.claim.epoch;
        if let Some(attachment) = self.attachments.of_mut(claimed.session.id)
            && is_other
            && attachment.epoch == before.epoch
            && !attachment.away
        {
            attachment.epoch = claimed.session.claim.epoch;
        }
    }

    /// Returns whether this node keeps a session that another node claimed, because its client is here.
    ///
    /// There are three such cases:
    ///
    /// - The other node took this one for dead and adopted the session, but the client has been here all
    ///   along.
    /// - The other node is dead, so it has no client.
    /// - Neither node knew of the other's claim, so the claim that is heard of late may be the older one. The
    ///   node that loses because of its id claims again, and wins, as the other claim is older then.
    ///
    /// In the last two cases, a polling client that has fetched its response does not count as connected here. It
    /// belongs to the node that it polls next.
    fn keeps(&self, state: &SessionState) -> bool {
        let claim = state.session.claim;
        let Some(attachment) = self.attachments.of(state.session.id) else { return false };
        let is_doubtful =
            !self.peers.liveness.is_live(claim.node) || attachment.epoch == claim.epoch;
        state.session.presence != Presence::Attached || is_doubtful && !attachment.away
    }

    pub(super) fn claim(&mut self, mut state: SessionState, presence: Presence, now: Instant) {
        let seq = self.replica.applied().get(self.id);
        state.session.claim = Stamp::new(state.session.claim.epoch.next(), self.id, seq);
        state.session.presence = presence;
        let session = state.session.id;
        let epoch = state.session.claim.epoch;
        self.commit(Op::SessionClaimed(state), now);
        if let Some(attachment) = self.attachments.of_mut(session) {
            attachment.epoch = epoch;
        }
    }

    /// Returns the last owners that have not yet reported how far their former clients have read.
    pub fn asked(&self) -> BTreeSet<NodeId> {
        self.takeovers.asked()
    }

    /// Notes that the process of `node` is gone, although its link is still up and membership considers it
    /// alive. Takeovers stop waiting for its answers.
    pub fn handle_unreachable(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.unreachable = true;
        }
        self.takeovers.handle_unreachable(node, &mut self.attachments);
    }

    /// Starts to take over a session that this node has claimed from `from`.
    pub(super) fn take_over(&mut self, session: SessionId, from: NodeId, now: Instant) {
        let peer = self.peers.get(from).filter(|peer| peer.linked && !peer.unreachable);
        let asking = self.peers.liveness.is_live(from) && peer.is_some();
        self.takeovers.begin(session, from, asking, now);
        self.attachments.recall(session);
        self.check_takeover(session, now);
    }

    /// Gives the new owner of a session the handover, and tells it how far the client has read.
    ///
    /// If this node was still waiting for the handover, it passes that on when it comes. It still reports how far the
    /// client has read, once no other node knows that better. Otherwise each node that a moving client reaches would
    /// ask in vain until its timeout.
    fn release(&mut self, session: SessionId, now: Instant) {
        let Some(state) = self.replica.state_of(session) else {
            return;
        };
        let positions = state.memberships.into_iter();
        let positions = positions.map(|(topic, member)| (topic, member.acknowledged));
        let mut released =
            Released::new(session, state.session.claim.epoch, None, positions.collect());
        match self.takeovers.remove(session) {
            Some(Takeover { next: None, asking: true, .. }) => {} // The client was not written to.
            Some(Takeover { next: None, .. }) => send_released(self, &released),
            Some(Takeover { next: Some(next), from, awaited, running, .. }) => {
                self.follow_journal(from, next, now);
                released.awaited = awaited;
                released.running = running;
                self.hand_over(released);
            }
            None => {
                let running =
                    self.replica.inbox(session).into_iter().flat_map(|inbox| inbox.running(now));
                released.running = running.map(|(key, runner)| (key.clone(), runner)).collect();
                // An earlier owner's handler may have returned meanwhile. The next owner must not run its push again.
                self.follow_handled(session, now);
                self.hand_over(released);
            }
        }
    }

    /// Sends the handover of a session to its owner.
    fn hand_over(&mut self, released: Released) {
        if let Some(epoch) = self.replica.session(released.session).map(|known| known.claim.epoch) {
            let next = Some(self.replica.applied().get(self.id));
            send_released(self, &Released { epoch, next, ..released });
        }
    }

    /// Handles the answer of an earlier owner of a session.
    pub(super) fn handle_released(&mut self, peer: NodeId, mut released: Released, now: Instant) {
        let session = released.session;
        let Some(claim) = self.replica.session(session).map(|known| known.claim) else { return };
        if claim.node != self.id {
            if let Some(next) = released.next {
                self.follow_journal(peer, next, now);
                released.awaited.advance(peer, next);
                self.hand_over(released);
            }
            return;
        }
        if released.next.is_none() && claim.epoch != released.epoch {
            return;
        }
        self.takeovers.handle_answer(peer, &released);
        for (key, runner) in &released.running {
            self.replica.set_runner(session, key, *runner); // The takeover may have timed out.
        }
        for (topic, position) in released.positions {
            if let Some(topic) = self.replica.topics().find(&topic) {
                self.handle_acknowledged(session, vec![(topic, position)]);
                self.attachments.follow(session, topic, self.replica.topics());
            }
        }
        self.takeovers.end_asking(session, &mut self.attachments);
        self.check_takeover(session, now);
    }

    /// Ends the takeovers whose previous owner's answer and operations have arrived.
    pub(super) fn check_takeovers(&mut self, now: Instant) {
        self.takeovers.set_resume_at(None);
        let mut left = self.limits.at_once.get();
        for owner in self.takeovers.owners() {
            // Stop at the first takeover that still waits: all later ones do too, and there may be many.
            for which in 0..2 {
                while let Some(session) = self.takeovers.first_of(owner)[which]
                    && self.check_takeover(session, now)
                {
                    left -= 1;
                    if left == 0 {
                        self.takeovers.set_resume_at(Some(now));
                        return;
                    }
                }
            }
        }
    }

    /// Ends the takeover waits that have timed out.
    pub(super) fn expire_takeovers(&mut self, now: Instant) {
        if self.takeovers.must_resume() {
            self.check_takeovers(now);
        }
        for _ in 0..self.limits.at_once.get() {
            let Some(session) = self.takeovers.overdue(now) else { return };
            if self.is_asking(session) {
                self.takeovers.end_asking(session, &mut self.attachments);
                continue;
            }
            let claim = self.replica.session(session).map(|known| known.claim);
            if !claim.is_some_and(|claim| self.takeovers.postpone(session, claim, &self.peers, now))
                && let Some(takeover) = self.takeovers.remove(session)
            {
                self.end_takeover(session, takeover, now);
            }
        }
    }

    /// Ends a takeover if it is done. Returns whether it is.
    fn check_takeover(&mut self, session: SessionId, now: Instant) -> bool {
        let Some(done) = self.takeovers.take_done(session, self.replica.applied(), &self.peers)
        else {
            return false;
        };
        if done.next.is_some() && done.from == done.asked {
            self.attachments.note_parting(session, Parting::Whole);
        }
        self.end_takeover(session, done, now);
        true
    }

    /// Stops waiting for the last owner. This node's next operations follow those received from it.
    fn end_takeover(&mut self, session: SessionId, takeover: Takeover, now: Instant) {
        let Takeover { from, running, .. } = takeover;
        self.follow_journal(from, self.replica.applied().get(from), now);
        for (key, runner) in running {
            self.replica.set_runner(session, &key, runner);
        }
        SessionEnd::of(self, session).check(now);
        Turns::of(self, session).resume(now);
        self.attachments.wake_session(session);
    }
}

/// Sends what this node knows of a session to its owner.
fn send_released(core: &mut Core, released: &Released) {
    if let Some(owner) = core.replica.owner(released.session).filter(|&owner| core.is_linked(owner))
    {
        core.peers.push_control(owner, Encoded::released(released));
    }
}
