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
//! Until the takeover is done, this node does not read from the client. On every node, the client's next messages must
//! come after those that it sent to its last node. So this node's next operation names the one that it follows
//! ([`Op::Follows`](crate::proto::Op::Follows)), and other nodes postpone it until they have that one, too.
//!
//! A [`Released`] with `next` is the *handover*: the right to accept and begin the session's pushes. Only one node has
//! it. A polling client can move faster than claims replicate, so two nodes may ask the same one. Whichever node gets the
//! handover passes it on if it no longer owns the session, until it reaches the owner.
//!
//! After [`WAIT_FOR`] without a handover, this node takes it for lost. It waits longer only for a node that is linked,
//! and lags.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{
    id::{NodeId, PushKey, Seq, SessionId},
    proto::{
        Position, Released, Stamp, pushing::runner::Runner, readers::attachments::Attachments,
        replication::peers::Peers, tools::deadlines::earlier,
    },
};

/// How long to wait for the last owner of a session to report how far the client has read.
const ASK_FOR: Duration = Duration::from_secs(1);

/// How long not to read from a client while the operations of its last node may still come. This is longer
/// than it takes to detect a death.
const WAIT_FOR: Duration = Duration::from_secs(3);

/// How long to wait for a linked node that lags, and how often to look whether it still does.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A session that is being taken over.
#[derive(Debug)]
pub(crate) struct Takeover {
    /// The session's previous owner.
    pub(crate) asked: NodeId,
    /// The same, or the node that has sent the handover in its place.
    pub(crate) from: NodeId,
    /// The pushes that the handlers of earlier owners are still running.
    pub(crate) running: Vec<(PushKey, Runner)>,
    /// When this node claimed the session.
    since: Instant,
    /// The last owner's answer: where its operations for this session end in its journal.
    pub(crate) next: Option<Seq>,
    /// The same for the last owner and for all earlier owners that it still waited for.
    pub(crate) awaited: Position,
    /// True while this node waits for the previous owner to report the client's position. It does not write to
    /// the client until then.
    pub(crate) asking: bool,
    /// When this node stops waiting.
    due: Instant,
}

/// The sessions that are being taken over.
#[derive(Debug, Default)]
pub(crate) struct Takeovers {
    sessions: BTreeMap<SessionId, Takeover>,
    /// The same sessions by their last owner, ordered by what they wait for. Those without an answer come
    /// first.
    by_owner: BTreeMap<NodeId, BTreeSet<(Option<Seq>, SessionId)>>,
    dues: BTreeSet<(Instant, SessionId)>,
    /// For how many sessions each last owner is being asked.
    asking: BTreeMap<NodeId, usize>,
    /// When to go on ending takeovers, if there were too many at once.
    resume_at: Option<Instant>,
    /// True if a takeover has begun to wait for an answer since the driver last looked.
    has_asked: bool,
}

impl Takeovers {
    /// Begins to take a session over from its last owner. `asking` is true if that node can answer.
    pub(crate) fn begin(&mut self, session: SessionId, from: NodeId, asking: bool, now: Instant) {
        self.has_asked |= asking;
        let due = now + if asking { ASK_FOR } else { WAIT_FOR };
        let awaited = Position::new();
        let running = Vec::new();
        self.insert(
            session,
            Takeover { asked: from, from, running, since: now, next: None, awaited, asking, due },
        );
    }

    pub(crate) fn contains(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Returns whether a session is being taken over from `owner`.
    pub(crate) fn is_from(&self, session: SessionId, owner: NodeId) -> bool {
        self.sessions.get(&session).is_some_and(|takeover| takeover.asked == owner)
    }

    /// Returns the nodes from which sessions are being taken over.
    pub(crate) fn owners(&self) -> Vec<NodeId> {
        self.by_owner.keys().copied().collect()
    }

    /// Returns those of them whose answers clients wait for.
    pub(crate) fn asked(&self) -> BTreeSet<NodeId> {
        self.asking.keys().copied().collect()
    }

    /// Returns the flag that says that another one was asked.
    pub(crate) fn outputs(&mut self) -> &mut bool {
        &mut self.has_asked
    }

    /// Lets the client of a session be written to.
    pub(crate) fn end_asking(&mut self, session: SessionId, attachments: &mut Attachments) {
        if let Some(takeover) = self.remove(session) {
            let due = takeover.since + WAIT_FOR;
            self.insert(session, Takeover { asking: false, due, ..takeover });
            attachments.wake_session(session);
        }
    }

    /// Stops waiting for the answers of `owner`.
    pub(crate) fn handle_unreachable(&mut self, owner: NodeId, attachments: &mut Attachments) {
        let asking =
            self.sessions.iter().filter(|(_, takeover)| takeover.asking && takeover.from == owner);
        for session in asking.map(|(&session, _)| session).collect::<Vec<_>>() {
            self.end_asking(session, attachments);
        }
    }

    /// Removes a takeover if this node has applied all that the last owner did for the session.
    pub(crate) fn take_done(
        &mut self,
        session: SessionId,
        applied: &Position,
        peers: &Peers,
    ) -> Option<Takeover> {
        let &Takeover { from, next, ref awaited, .. } = self.sessions.get(&session)?;
        let here = applied.get(from);
        let is_done = match next {
            Some(next) => here >= next,
            None if peers.liveness.is_live(from) => false,
            None => peers.live().all(|peer| peer.linked && peer.have.get(from) <= here),
        };
        let is_coming = |(owner, next)| applied.get(owner) < next && peers.liveness.is_live(owner);
        if is_done && !awaited.iter().any(is_coming) { self.remove(session) } else { None }
    }

    /// Waits longer, if the handover or the operations before it are only late. `claim` is this node's claim.
    pub(crate) fn postpone(
        &mut self,
        session: SessionId,
        claim: Stamp,
        peers: &Peers,
        now: Instant,
    ) -> bool {
        let Some(&Takeover { from, next, since, .. }) = self.sessions.get(&session) else {
            return false;
        };
        let peer = peers.get(from).filter(|peer| peer.linked && !peer.unreachable);
        let is_late = peer.is_some_and(|peer| next.is_some() || !claim.is_known_at(&peer.have));
        if is_late
            && now < since + LONGEST_WAIT
            && let Some(takeover) = self.remove(session)
        {
            self.insert(session, Takeover { due: now + LOOK_EVERY, ..takeover });
            return true;
        }
        false
    }

    /// Returns a session whose wait has timed out.
    pub(crate) fn overdue(&self, now: Instant) -> Option<SessionId> {
        self.dues.first().filter(|(due, _)| *due <= now).map(|&(_, session)| session)
    }

    /// Sets when to go on ending takeovers, because there were too many at once.
    pub(crate) fn set_resume_at(&mut self, due: Option<Instant>) {
        self.resume_at = due;
    }

    pub(crate) fn must_resume(&self) -> bool {
        self.resume_at.is_some()
    }

    /// Returns whether a session's client must not be written to yet.
    pub(crate) fn holds_reading(&self, session: SessionId) -> bool {
        !self.sessions.is_empty()
            && self.sessions.get(&session).is_some_and(|takeover| takeover.asking)
    }

    /// Returns when the next takeover wait times out.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        earlier(self.dues.first().map(|&(due, _)| due), self.resume_at)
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

    pub(crate) fn remove(&mut self, session: SessionId) -> Option<Takeover> {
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

    /// Records the handover of a session, if `released` is one. It counts from any node.
    pub(crate) fn handle_answer(&mut self, peer: NodeId, released: &Released) {
        if let Some(next) = released.next
            && let Some(mut takeover) = self.remove(released.session)
        {
            takeover.awaited.merge(&released.awaited);
            takeover.awaited.advance(peer, next);
            takeover.running.clone_from(&released.running);
            self.insert(released.session, Takeover { from: peer, next: Some(next), ..takeover });
        }
    }

    /// Returns the two takeovers from `owner` to check first: one that `owner` has not answered, and the
    /// answered one that waits for the earliest operation. No other can finish before these.
    pub(crate) fn first_of(&self, owner: NodeId) -> [Option<SessionId>; 2] {
        let Some(sessions) = self.by_owner.get(&owner) else {
            return [None; 2];
        };
        let untold = sessions.first().filter(|(next, _)| next.is_none());
        let told = sessions.range((Some(Seq::FIRST), SessionId::from_bits(0))..).next();
        [untold, told].map(|first| first.map(|&(_, session)| session))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        TailLimits,
        testing::{node, start},
    };

    const SESSION: SessionId = SessionId::from_bits(1);

    #[test]
    fn a_takeover_is_done_once_the_operations_that_the_last_owner_names_are_applied() {
        let (mut takeovers, now) = (Takeovers::default(), start());
        let mut peers = Peers::new(node(1), TailLimits::default());
        peers.handle_live(node(2));
        let applied = |seq| Position::from_iter([(node(2), Seq::new(seq))]);
        takeovers.begin(SESSION, node(2), true, now);
        let answer = |next| {
            Released::new(SESSION, crate::id::Epoch::default(), Some(Seq::new(next)), Vec::new())
        };
        assert!(takeovers.take_done(SESSION, &applied(9), &peers).is_none(), "it has no handover");
        takeovers.handle_answer(node(2), &answer(5));
        assert!(takeovers.take_done(SESSION, &applied(4), &peers).is_none());
        assert!(takeovers.take_done(SESSION, &applied(5), &peers).is_some());
        assert!(takeovers.owners().is_empty() && takeovers.next_due().is_none());
    }

    #[test]
    fn a_client_is_written_to_but_not_read_from_if_its_last_node_is_unreachable() {
        let (mut takeovers, now) = (Takeovers::default(), start());
        takeovers.begin(SESSION, node(2), true, now);
        assert!(takeovers.holds_reading(SESSION));
        takeovers.handle_unreachable(node(2), &mut Attachments::default());
        assert!(!takeovers.holds_reading(SESSION) && takeovers.contains(SESSION));
        assert_eq!(
            [ASK_FOR, WAIT_FOR].map(|time| takeovers.overdue(now + time)),
            [None, Some(SESSION)]
        );
    }
}
