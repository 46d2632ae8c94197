//! Taking a session over from its last owner, so that nothing is lost or out of order.
//!
//! ```text
//!   claim           Released from the last owner          all that it did is here
//!   ------> asking -----------------------------> waiting ------------------------> done
//!             |  the last owner is dead or not heard of      ^
//!             +----------------------------------------------+
//! ```
//!
//! While asking, for [`ASK_FOR`] at most, this node does not write to the client: the last owner knows best
//! how far the client has read. Only topics for which the client reports its position are written at once.
//!
//! Until the takeover is done, for [`WAIT_FOR`] at most, this node does not read from the client. On every
//! node, the client's next messages must come after those that it sent to its last node. So this node's next
//! operation names the one that it follows ([`Op::Follows`]), and other nodes postpone it until they have that
//! one, too.
//!
//! A polling client can move faster than claims replicate. It may reach a third node that has not seen the
//! second node's claim, and so asks the first node. Both claims then have the same epoch, and one loses as
//! soon as both are known. Either way, the second node reports how far the client has read, and the third
//! node writes to the client from there on.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use super::{Core, CoreEvent, Ended};
use crate::{
    id::{MessageId, NodeId, Seq, SessionId},
    proto::{
        AttachmentKey, Detachment, Op, Parting, Presence, Released, SessionState, Stamp,
        wire::Encoded,
    },
};

/// How long to wait for the last owner of a session to report how far the client has read.
const ASK_FOR: Duration = Duration::from_secs(1);

/// How long not to read from a client while the operations of its last node may still come. This is longer
/// than it takes to detect a death.
const WAIT_FOR: Duration = Duration::from_secs(3);

/// How long to wait for a dead node's operation that others depend on. After that, it counts as lost.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// The most operations of one origin that are postponed until their dependencies arrive. At the limit a
/// further one is dropped, and its sender sends it again.
const MAX_PUT_OFF: usize = 4_096;

/// A session that is being taken over.
#[derive(Debug)]
struct Takeover {
    /// The session's previous owner.
    from: NodeId,
    /// When this node claimed the session.
    since: Instant,
    /// The last owner's answer: where its operations for this session end in its journal.
    next: Option<Seq>,
    /// True while this node waits for the previous owner to report the client's position. It does not write to
    /// the client until then.
    asking: bool,
    /// When this node stops waiting.
    due: Instant,
}

/// The sessions that are being taken over, and the operations that are postponed.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    sessions: BTreeMap<SessionId, Takeover>,
    /// The same sessions by their last owner, ordered by what they wait for. Those without an answer come
    /// first.
    by_owner: BTreeMap<NodeId, BTreeSet<(Option<Seq>, SessionId)>>,
    dues: BTreeSet<(Instant, SessionId)>,
    /// For how many sessions each last owner is being asked.
    asking: BTreeMap<NodeId, usize>,
    /// When to go on ending takeovers, if there were too many at once.
    resume_at: Option<Instant>,
    /// See [`Outputs::has_asked`](super::Outputs::has_asked).
    pub(super) has_asked: bool,
    /// For each origin, the latest dependency (`Op::Follows`) that this node's journal has recorded.
    followed: BTreeMap<NodeId, Seq>,
    /// For each origin, its operations that are postponed until their dependencies arrive.
    put_off: BTreeMap<NodeId, VecDeque<(MessageId, Op, Encoded)>>,
}

impl Takeovers {
    /// Returns whether a session's client must not be written to yet.
    pub(super) fn holds_reading(&self, session: SessionId) -> bool {
        !self.sessions.is_empty() && self.sessions.get(&session).is_some_and(|it| it.asking)
    }

    /// Returns when the next takeover wait times out.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.dues.first().map(|&(due, _)| due).into_iter().chain(self.resume_at).min()
    }

    /// Postpones an operation until its dependency arrives. An operation that is out of order is ignored.
    pub(super) fn put_off(&mut self, id: MessageId, op: Op, encoded: Encoded) {
        let waiting = self.put_off.entry(id.origin).or_default();
        let is_next = waiting.back().is_none_or(|(last, ..)| last.seq.next() == id.seq);
        if is_next && waiting.len() < MAX_PUT_OFF {
            waiting.push_back((id, op, encoded));
        }
    }

    /// Returns whether operations of an origin are postponed.
    pub(super) fn puts_off(&self, origin: NodeId) -> bool {
        self.put_off.contains_key(&origin)
    }

    /// Returns whether operations of any origin are postponed.
    pub(super) fn puts_off_any(&self) -> bool {
        !self.put_off.is_empty()
    }

    /// Returns the origins of all dependencies of postponed operations, not only of the first in each queue. So
    /// the timeouts for these origins run concurrently.
    pub(super) fn waited_for(&self) -> impl Iterator<Item = NodeId> {
        self.put_off.values().flatten().filter_map(|(_, op, _)| match op {
            Op::Follows { after } => Some(after.origin),
            _ => None,
        })
    }

    fn insert(&mut self, session: SessionId, takeover: Takeover) {
        self.remove(session);
        self.by_owner.entry(takeover.from).or_default().insert((takeover.next, session));
        self.dues.insert((takeover.due, session));
        if takeover.asking {
            *self.asking.entry(takeover.from).or_default() += 1;
        }
        self.sessions.insert(session, takeover);
    }

    fn remove(&mut self, session: SessionId) -> Option<Takeover> {
        let takeover = self.sessions.remove(&session)?;
        self.dues.remove(&(takeover.due, session));
        if takeover.asking {
            self.asking.entry(takeover.from).and_modify(|sessions| *sessions -= 1);
            self.asking.retain(|_, sessions| *sessions > 0);
        }
        if let Some(sessions) = self.by_owner.get_mut(&takeover.from) {
            sessions.remove(&(takeover.next, session));
            if sessions.is_empty() {
                self.by_owner.remove(&takeover.from);
            }
        }
        Some(takeover)
    }

    /// Records the last owner's answer about a session.
    fn set_next(&mut self, session: SessionId, next: Option<Seq>) {
        if let Some(takeover) = self.remove(session) {
            self.insert(session, Takeover { next, ..takeover });
        }
    }

    /// Returns the two takeovers from `owner` to check first: one that `owner` has not answered, and the
    /// answered one that waits for the earliest operation. No other can finish before these.
    fn first_of(&self, owner: NodeId) -> [Option<SessionId>; 2] {
        let Some(sessions) = self.by_owner.get(&owner) else {
            return [None; 2];
        };
        let untold = sessions.first().filter(|(next, _)| next.is_none());
        let told = sessions.range((Some(Seq::FIRST), SessionId::from_bits(0))..).next();
        [untold, told].map(|first| first.map(|&(_, session)| session))
    }
}

impl Core {
    /// Returns whether a client must not be read from yet, as what it sent to its last node may still be on
    /// its way. Its attachment is [woken](super::Outputs::wakes) once it may be read from.
    pub fn is_taking_over(&self, session: SessionId) -> bool {
        self.takeovers.sessions.contains_key(&session)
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

    /// Notes that `owner` lost its connection to a session's client, perhaps before this node's claim.
    pub(super) fn note_lost(&mut self, session: SessionId, owner: NodeId) {
        if self.takeovers.sessions.get(&session).is_some_and(|it| it.from == owner) {
            self.note_parting(session, Parting::Lost);
        }
    }

    fn note_parting(&mut self, session: SessionId, parting: Parting) {
        if let Some(attachment) = self.attachment_mut(session) {
            attachment.parting.get_or_insert(parting);
        }
    }

    /// Handles a new claim of a session that this node owned, by another node or by this one again.
    pub(super) fn handle_lost_claim(&mut self, session: SessionId, now: Instant) {
        self.clear_deadline(session);
        let Some(state) = self.replica.state_of(session) else {
            return;
        };
        if state.session.claim.node == self.id {
            return;
        }
        self.forget_giving_up(session);
        if self.keeps(&state) {
            let last_owner = state.session.claim.node;
            if state.session.presence != Presence::Attached {
                self.events.push_back(CoreEvent::NeverGone { session: state.session.clone() });
                self.note_parting(session, Parting::Lost); // The last owner never had the client.
            }
            self.claim(state, Presence::Attached, now);
            self.take_over(session, last_owner, now);
        } else {
            let claimed = self.attachment(session);
            let epoch = claimed.map(|attachment| attachment.epoch);
            // Only a polling client moves between requests. Any other client has lost its connection, even if
            // this node has not noticed yet.
            let lost = claimed.filter(|attachment| !attachment.away).map(|it| it.epoch);
            if let Some(epoch) = lost {
                self.commit(Op::SessionDetached { session, epoch, why: Detachment::Lost }, now);
            }
            // If another node had the session in between, that node knows better how far the client has read.
            let is_last = epoch.is_none_or(|epoch| state.session.claim.epoch <= epoch.next());
            self.confirm_implied(session);
            self.end_attachment(session, Ended::Superseded);
            self.release(session, is_last, now);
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
        if let Some(attachment) = self.attachment_mut(claimed.session.id)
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
    /// In the last case, a polling client that has fetched its response does not count as connected here. It
    /// belongs to the node that it polls next.
    fn keeps(&self, state: &SessionState) -> bool {
        let claim = state.session.claim;
        let Some(attachment) = self.attachment(state.session.id) else { return false };
        state.session.presence != Presence::Attached
            || !self.live.contains(&claim.node)
            || attachment.epoch == claim.epoch && !attachment.away
    }

    pub(super) fn claim(&mut self, mut state: SessionState, presence: Presence, now: Instant) {
        let seq = self.replica.applied().get(self.id);
        state.session.claim = Stamp::new(state.session.claim.epoch.next(), self.id, seq);
        state.session.presence = presence;
        let session = state.session.id;
        let epoch = state.session.claim.epoch;
        self.commit(Op::SessionClaimed(state), now);
        if let Some(attachment) = self.attachment_mut(session) {
            attachment.epoch = epoch;
        }
    }

    /// Returns the last owners that have not yet reported how far their former clients have read.
    pub fn asked(&self) -> BTreeSet<NodeId> {
        self.takeovers.asking.keys().copied().collect()
    }

    /// Notes that the process of `node` is gone, although its link is still up and membership considers it
    /// alive. Takeovers stop waiting for its answers.
    pub fn handle_unreachable(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.unreachable = true;
        }
        let takeovers = self.takeovers.sessions.iter();
        let asking = takeovers.filter(|(_, takeover)| takeover.asking && takeover.from == node);
        let asking: Vec<_> = asking.map(|(&session, _)| session).collect();
        asking.into_iter().for_each(|session| self.end_asking(session));
    }

    /// Starts to take over a session that this node has claimed from `from`.
    pub(super) fn take_over(&mut self, session: SessionId, from: NodeId, now: Instant) {
        let peer = self.peers.get(&from).filter(|peer| peer.linked && !peer.unreachable);
        let asking = self.live.contains(&from) && peer.is_some();
        self.takeovers.has_asked |= asking;
        let due = now + if asking { ASK_FOR } else { WAIT_FOR };
        let takeover = Takeover { from, since: now, next: None, asking, due };
        self.takeovers.insert(session, takeover);
        self.attachment_of(session).into_iter().for_each(|key| self.recall(key));
        self.check_takeover(session, now);
    }

    /// Tells the new owner of a session all that this node knew, if this node was the last one that had the
    /// session.
    ///
    /// If this node was still taking the session over, it passes on what it waits for, if it knows that. If
    /// not, it still reports how far the client has read, once no other node knows that better. Otherwise
    /// each node that a moving client reaches would ask in vain until its timeout.
    fn release(&mut self, session: SessionId, is_last: bool, now: Instant) {
        let Some(state) = self.replica.state_of(session) else {
            return;
        };
        let claim = state.session.claim;
        let mut waits = false;
        if let Some(takeover) = self.takeovers.remove(state.session.id)
            && takeover.from != claim.node
        {
            match takeover.next {
                Some(next) => self.follow_journal(takeover.from, next, now),
                None if takeover.asking => return, // The client was not written to.
                None => waits = true,
            }
        }
        let positions = state.memberships.iter();
        let positions =
            positions.map(|(topic, member)| (topic.clone(), member.acknowledged.clone()));
        let next = (!waits).then(|| self.replica.applied().get(self.id));
        let released = Released::new(state.session.id, claim.epoch, next, positions.collect());
        if is_last && self.is_linked(claim.node) {
            self.push_control(claim.node, Encoded::released(&released));
        }
    }

    /// Handles the answer of a session's last owner.
    pub(super) fn handle_released(&mut self, peer: NodeId, released: Released, now: Instant) {
        let session = released.session;
        let is_current = self.replica.session(session).is_some_and(|known| {
            (known.claim.node, known.claim.epoch) == (self.id, released.epoch)
        });
        if !is_current {
            return;
        }
        // The answer may come from a node that owned the session in between, not from the node that was asked.
        // The answering node knows how far the client has read. But the client's earlier pushes must still come
        // from the node that was asked.
        if self.takeovers.sessions.get(&session).is_some_and(|it| it.from == peer) {
            self.takeovers.set_next(session, released.next);
        }
        for (topic, position) in released.positions {
            if let Some(topic) = self.replica.topics().find(&topic) {
                self.handle_acknowledged(session, vec![(topic, position)]);
                if let Some(key) = self.attachment_of(session) {
                    self.follow(key, session, topic);
                }
            }
        }
        self.end_asking(session);
        self.check_takeover(session, now);
    }

    /// Ends the takeovers whose previous owner's answer and operations have arrived.
    pub(super) fn check_takeovers(&mut self, now: Instant) {
        self.takeovers.resume_at = None;
        let mut left = self.limits.at_once.get();
        let owners: Vec<_> = self.takeovers.by_owner.keys().copied().collect();
        for owner in owners {
            // Stop at the first takeover that still waits: all later ones do too, and there may be many.
            for which in 0..2 {
                while let Some(session) = self.takeovers.first_of(owner)[which]
                    && self.check_takeover(session, now)
                {
                    left -= 1;
                    if left == 0 {
                        self.takeovers.resume_at = Some(now);
                        return;
                    }
                }
            }
        }
    }

    /// Ends the takeover waits that have timed out.
    pub(super) fn expire_takeovers(&mut self, now: Instant) {
        if self.takeovers.resume_at.is_some() {
            self.check_takeovers(now);
        }
        for _ in 0..self.limits.at_once.get() {
            let Some(&(_, session)) = self.takeovers.dues.first().filter(|(due, _)| *due <= now)
            else {
                return;
            };
            if self.is_asking(session) {
                self.end_asking(session);
            } else if let Some(takeover) = self.takeovers.remove(session) {
                self.end_takeover(session, takeover.from, now);
            }
        }
    }

    /// Returns whether an operation must wait for a dependency.
    pub(super) fn must_wait(&self, id: MessageId, op: &Op, now: Instant) -> bool {
        if self.takeovers.put_off.get(&id.origin).is_some_and(|waiting| !waiting.is_empty()) {
            return true;
        }
        let Op::Follows { after } = op else {
            return false;
        };
        let is_next = id.seq == self.replica.applied().get(id.origin);
        is_next && !self.replica.applied().covers(*after) && !self.is_given_up(*after, now)
    }

    /// Applies the postponed operations whose dependency will never arrive.
    pub(super) fn give_up_waiting(&mut self, now: Instant) {
        let before = self.replica.applied().clone();
        self.apply_put_off(now);
        if *self.replica.applied() != before {
            self.handle_progress_made(None, now);
        }
    }

    /// Applies the postponed operations whose dependencies have arrived.
    pub(super) fn apply_put_off(&mut self, now: Instant) {
        let mut is_moving = true;
        while std::mem::take(&mut is_moving) {
            let origins: Vec<_> = self.takeovers.put_off.keys().copied().collect();
            for origin in origins {
                is_moving |= self.apply_put_off_of(origin, now);
            }
        }
    }

    /// Applies the postponed operations of one origin, as far as possible. Returns whether there were any.
    fn apply_put_off_of(&mut self, origin: NodeId, now: Instant) -> bool {
        let mut waiting = self.takeovers.put_off.remove(&origin).unwrap_or_default();
        let mut has_moved = false;
        while let Some((id, op, encoded)) =
            waiting.pop_front_if(|(id, op, _)| !self.must_wait(*id, op, now))
        {
            has_moved |= self.apply(id, op, encoded, now);
        }
        if !waiting.is_empty() {
            self.takeovers.put_off.insert(origin, waiting);
        }
        has_moved
    }

    /// Returns whether a missing operation will never come: its node has been dead for long, and no reachable
    /// node has it.
    fn is_given_up(&self, id: MessageId, now: Instant) -> bool {
        let since = self.dead.get(&id.origin);
        let is_dead_for = |long| since.is_some_and(|&it| now.saturating_duration_since(it) >= long);
        let live = self.live.iter().filter_map(|node| self.peers.get(node));
        let is_coming = live.filter(|peer| peer.linked).any(|peer| peer.have.covers(id));
        // After `dead_kept`, every node that had the operation has forgotten it together with its origin.
        let is_forgotten = is_dead_for(self.limits.dead_kept.max(GIVE_UP_AFTER));
        let is_lost = is_dead_for(GIVE_UP_AFTER) && !is_coming;
        self.replica.is_retired(id.origin) || is_forgotten || is_lost
    }

    /// Ends a takeover if it is done. Returns whether it is.
    fn check_takeover(&mut self, session: SessionId, now: Instant) -> bool {
        let Some(Takeover { from, next, .. }) = self.takeovers.sessions.get(&session) else {
            return true;
        };
        let (from, here) = (*from, self.replica.applied().get(*from));
        let is_done = match next {
            Some(next) => here >= *next,
            None if self.live.contains(&from) => false,
            None => self.live.iter().all(|node| {
                self.peers.get(node).is_some_and(|peer| peer.linked && peer.have.get(from) <= here)
            }),
        };
        if is_done {
            let has_told = next.is_some();
            self.takeovers.remove(session);
            if has_told {
                self.note_parting(session, Parting::Whole);
            }
            self.end_takeover(session, from, now);
        }
        is_done
    }

    /// Stops waiting for the last owner. This node's next operations follow those received from `from`.
    fn end_takeover(&mut self, session: SessionId, from: NodeId, now: Instant) {
        self.follow_journal(from, self.replica.applied().get(from), now);
        self.tell_of_pushes(session);
        self.wake_session(session);
    }

    /// Records in the journal that this node's next operations follow those of `origin` before `next`, unless
    /// that is recorded already.
    pub(super) fn follow_journal(&mut self, origin: NodeId, next: Seq, now: Instant) {
        if origin == self.id {
            return;
        }
        let followed = self.takeovers.followed.entry(origin).or_default();
        if *followed < next {
            *followed = next;
            let after = MessageId::new(origin, Seq::new(next.get() - 1));
            self.commit(Op::Follows { after }, now);
        }
    }

    fn end_asking(&mut self, session: SessionId) {
        if let Some(takeover) = self.takeovers.remove(session) {
            let due = takeover.since + WAIT_FOR;
            self.takeovers.insert(session, Takeover { asking: false, due, ..takeover });
            self.wake_session(session);
        }
    }

    /// Wakes a session's attachment, whatever it waits for.
    pub(super) fn wake_session(&mut self, session: SessionId) {
        if let Some(key) = self.attachment_of(session) {
            self.wakes.push(key);
            if let Some(attachment) = self.attachments.get_mut(key) {
                attachment.waiting = false;
            }
        }
    }

    /// Drops the dependency state of an origin that is dead and forgotten.
    pub(super) fn forget_followed(&mut self, origin: NodeId) {
        self.takeovers.followed.remove(&origin);
        self.takeovers.put_off.remove(&origin);
    }
}
