//! [`Waits`]: the sessions of this node whose pushes wait for other nodes, and when to look at each of them again.
//!
//! A session waits until its [`Fence`] is passed, and then while a live peer still [runs](super::runner) one of its pushes.
//! Events make a look due sooner, but every wait has a timer too. So no wait depends on being woken.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    fence::{Fence, LONGEST_PAUSE, Missing},
    runner::Running,
};
use crate::{
    id::{MessageId, NodeId, Seq, SessionId},
    proto::{
        Replica, Stamp,
        replication::peers::Peers,
        tools::deadlines::{Deadlines, earlier},
        wire::{ClaimQuery, Encoded},
    },
};

/// How long a client is not written to while its last node may still report how far it has read.
const ASK_FOR: Duration = Duration::from_secs(1);

/// From when on a fence is reported as overdue.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The sessions whose pushes wait.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    sessions: BTreeMap<SessionId, Wait>,
    looks: Deadlines<SessionId>,
    /// The sessions to look at now, and since when there are any.
    urgent: Vec<SessionId>,
    urgent_since: Option<Instant>,
    /// The first operation that each fence lacks.
    lacking: BTreeSet<(MessageId, SessionId)>,
    last_query: u64,
    /// Queries up to this number were sent before the last change of the peers.
    outdated: u64,
    /// The sessions for which all peers have answered since that change, while this node was in doubt.
    pub(in crate::proto) confirmed: BTreeSet<SessionId>,
    /// The highest claim that this node has answered for each session, until that claim has arrived.
    promised: BTreeMap<SessionId, Stamp>,
    /// True if a takeover has begun to wait for its last owner since the driver last looked.
    pub(in crate::proto) has_asked: bool,
    /// What an overdue fence was last seen to wait for.
    pub(in crate::proto) overdue: Option<Missing>,
}

/// The wait of one session.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    pub(in crate::proto) fence: Option<Fence>,
    /// The pushes that other nodes have said they run.
    pub(in crate::proto) running: Running,
    /// True while the client must not be written to.
    pub(in crate::proto) holds_reading: bool,
    /// True if a handler has asked for a push in vain.
    pub(in crate::proto) is_held: bool,
    lacks: Option<MessageId>,
}

/// What a look at a wait has ended.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(in crate::proto) passed: Option<Fence>,
    pub(in crate::proto) may_read: bool,
    pub(in crate::proto) is_over: bool,
}

impl Waits {
    /// Starts the fence of a session, or starts it again. A [look](Self::look) must follow.
    pub(in crate::proto) fn raise(
        &mut self,
        session: SessionId,
        peers: &Peers,
        now: Instant,
    ) -> &mut Fence {
        self.last_query += 1;
        self.confirmed.remove(&session);
        let wait = self.sessions.entry(session).or_default();
        let fence = wait.fence.get_or_insert_with(|| Fence::new(now));
        fence.start(self.last_query, peers, now);
        fence
    }

    /// Returns the wait of a session, which may be new. A [look](Self::look) must follow.
    pub(in crate::proto) fn entry(&mut self, session: SessionId) -> &mut Wait {
        self.sessions.entry(session).or_default()
    }

    /// Ends a wait, if there is one.
    pub(in crate::proto) fn remove(&mut self, session: SessionId) -> Option<Wait> {
        let wait = self.sessions.remove(&session)?;
        self.looks.clear(&session);
        if let Some(id) = wait.lacks {
            self.lacking.remove(&(id, session));
        }
        Some(wait)
    }

    /// Notes that a peer has come or gone, or that this node was away. No earlier answer counts any more.
    pub(in crate::proto) fn handle_new_peers(&mut self, now: Instant) {
        self.outdated = self.last_query;
        self.confirmed.clear();
        self.urgent = self.sessions.keys().copied().collect();
        self.urgent_since = (!self.urgent.is_empty()).then_some(now);
    }

    /// Notes that this node has answered the query about a claim that has not arrived yet.
    pub(in crate::proto) fn promise(&mut self, session: SessionId, claim: Stamp) {
        let promised = self.promised.entry(session).or_insert(claim);
        *promised = claim.max(*promised);
    }

    /// Forgets the promises that no new claim of this node can break.
    pub(in crate::proto) fn forget_promises(&mut self, peers: &Peers, replica: &Replica) {
        let is_coming = |claim: &Stamp| !claim.is_known_at(replica.known());
        self.promised.retain(|_, claim| is_coming(claim) && peers.liveness.is_live(claim.node));
    }

    /// Lets the clients be written to that wait for `owner`. Returns their sessions.
    pub(in crate::proto) fn handle_unreachable(&mut self, owner: NodeId) -> Vec<SessionId> {
        let mut released = Vec::new();
        for (&session, wait) in &mut self.sessions {
            if wait.asked() == Some(owner) {
                wait.holds_reading = false;
                released.push(session);
            }
        }
        released
    }

    /// Notes that operations were applied.
    pub(in crate::proto) fn handle_applied(&mut self, replica: &Replica, now: Instant) {
        if self.lacking.is_empty() {
            return;
        }
        for (origin, next) in replica.known().iter() {
            let [first, end] = [Seq::FIRST, next]
                .map(|seq| (MessageId::new(origin, seq), SessionId::from_bits(0)));
            for (_, session) in self.lacking.extract_if(first..end, |_| true) {
                self.urgent.push(session);
                self.urgent_since = Some(now);
            }
        }
    }

    /// Takes the next session that is due for a look.
    pub(in crate::proto) fn pop_due(&mut self, now: Instant) -> Option<SessionId> {
        let urgent = self.urgent.pop();
        if self.urgent.is_empty() {
            self.urgent_since = None;
        }
        urgent.or_else(|| self.looks.pop_due(now))
    }

    /// Sends the queries that are due for a session, which this node owns by `claim`, and ends what is over.
    pub(in crate::proto) fn look(
        &mut self,
        session: SessionId,
        claim: Stamp,
        peers: &mut Peers,
        replica: &Replica,
        now: Instant,
    ) -> Option<Progress> {
        if self.fence(session).is_some_and(|fence| fence.query <= self.outdated) {
            self.raise(session, peers, now);
        }
        let mut wait = self.remove(session)?;
        let mut missing = None;
        let mut next_look = now + LONGEST_PAUSE;
        let mut may_hold = false;
        if let Some(fence) = &mut wait.fence {
            for to in fence.poll_queries(claim, peers, now) {
                let query = ClaimQuery::new(to, session, fence.query, claim);
                peers.route(to, Encoded::claim_query(&query));
            }
            missing = fence.missing(replica, now);
            if missing.is_some() && now >= fence.since + WARN_AFTER {
                self.overdue = missing;
            }
            next_look = fence.ask_at;
            may_hold = missing.is_some() && now < fence.since + ASK_FOR;
            if may_hold {
                next_look = next_look.min(fence.since + ASK_FOR);
            }
        }
        let may_read = wait.holds_reading && !may_hold;
        wait.holds_reading &= may_hold;
        let passed = wait.fence.take_if(|_| missing.is_none());
        // Before that, a push that is named as running may not have arrived.
        if wait.fence.is_none() {
            wait.running.retain_live(replica.inbox(session)?, &peers.liveness, now);
        }
        let is_over = wait.fence.is_none() && wait.running.is_empty();
        wait.lacks = None;
        if let Some(Missing::Operation(id)) = missing {
            wait.lacks = Some(id);
            self.lacking.insert((id, session));
        }
        if !is_over {
            self.sessions.insert(session, wait);
            self.looks.set(session, next_look);
        }
        Some(Progress { passed, may_read, is_over })
    }

    pub(in crate::proto) fn get_mut(&mut self, session: SessionId) -> Option<&mut Wait> {
        self.sessions.get_mut(&session)
    }

    pub(in crate::proto) fn get(&self, session: SessionId) -> Option<&Wait> {
        self.sessions.get(&session)
    }

    /// Returns the fence of a session, until it is passed.
    pub(in crate::proto) fn fence(&self, session: SessionId) -> Option<&Fence> {
        self.get(session)?.fence.as_ref()
    }

    /// Returns whether this node has answered a higher claim than its own. It must take no handover then.
    pub(in crate::proto) fn has_promised(&self, session: SessionId, own: Stamp) -> bool {
        self.promised.get(&session).is_some_and(|promised| own < *promised)
    }

    /// Returns the last owners for whose reports clients wait.
    pub(in crate::proto) fn asked(&self) -> BTreeSet<NodeId> {
        self.sessions.values().filter_map(Wait::asked).collect()
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns when the next look is due.
    pub(in crate::proto) fn next_due(&self) -> Option<Instant> {
        earlier(self.urgent_since, self.looks.next())
    }
}

impl Wait {
    fn asked(&self) -> Option<NodeId> {
        self.fence.as_ref()?.last_owner.filter(|_| self.holds_reading)
    }
}
