//! [`Waits`]: the sessions of this node whose pushes wait for other nodes, and when to check each of them again.
//!
//! A session waits until its [`Fence`] is passed, and then while a live peer still [runs](super::runner) one of its
//! pushes. Events make a check due sooner, but every wait has a timer too. So no wait depends on being woken.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    fence::{Fence, Missing, QUERY_BACKOFF},
    runner::Running,
};
use crate::{
    id::{MessageId, NodeId, Seq, SessionId},
    proto::{
        Presence, Replica, Stamp,
        replication::peers::Peers,
        tools::deadlines::{Deadlines, earlier},
        wire::{ClaimQuery, Encoded},
    },
};

/// How long a fence may wait before it is reported as overdue.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The sessions whose pushes wait.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    sessions: BTreeMap<SessionId, Wait>,
    /// When each session is checked next.
    timers: Deadlines<SessionId>,
    /// The sessions to check at once.
    due_now: Vec<SessionId>,
    /// Since when `due_now` is not empty.
    due_now_since: Option<Instant>,
    /// The sessions whose fences wait for an operation, ordered by that operation.
    by_missing_operation: BTreeSet<(MessageId, SessionId)>,
    /// The number of the latest query, of any session.
    last_query: u64,
    /// Queries up to this number were sent before the last change of the peers.
    last_outdated_query: u64,
    /// The sessions for which all peers have answered since that change, while this node was in doubt.
    pub(crate) confirmed: BTreeSet<SessionId>,
    /// The highest claim that this node has answered for each session, until that claim has arrived.
    promised_claims: BTreeMap<SessionId, Stamp>,
    /// True if a takeover has begun to wait for its last owner since the driver last cleared this flag.
    pub(crate) has_asked: bool,
    /// What an overdue fence was last seen to wait for.
    pub(crate) overdue: Option<Missing>,
}

/// The wait of one session.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    pub(crate) fence: Option<Fence>,
    /// The pushes that other nodes have said they run.
    pub(crate) running: Running,
    /// True if a handler has asked for a push, and got none because of this wait.
    pub(crate) is_held: bool,
    /// The operation under which the session is listed in `Waits::by_missing_operation`.
    missing_operation: Option<MessageId>,
}

impl Waits {
    /// Starts the fence of a session, or starts it again under a new query number, and returns it. The session's pushes
    /// then wait until the peers have answered. The caller must then call [`advance`](Self::advance).
    pub(crate) fn raise_fence(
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

    /// Returns the wait of a session, and creates it if needed. The caller must then call [`advance`](Self::advance).
    pub(crate) fn entry(&mut self, session: SessionId) -> &mut Wait {
        self.sessions.entry(session).or_default()
    }

    /// Ends a wait, if there is one.
    pub(crate) fn remove(&mut self, session: SessionId) -> Option<Wait> {
        let mut wait = self.sessions.remove(&session)?;
        self.timers.clear(&session);
        if let Some(id) = wait.missing_operation.take() {
            self.by_missing_operation.remove(&(id, session));
        }
        Some(wait)
    }

    /// Invalidates all answers so far and makes every wait due, because a peer has come or gone, or this node was
    /// paused.
    pub(crate) fn handle_peers_changed(&mut self, now: Instant) {
        self.last_outdated_query = self.last_query;
        self.confirmed.clear();
        self.due_now = self.sessions.keys().copied().collect();
        self.due_now_since = (!self.due_now.is_empty()).then_some(now);
    }

    /// Extends the fences' timeouts by the time for which this node was paused, and invalidates all answers so far.
    pub(crate) fn handle_pause(&mut self, pause: Duration, now: Instant) {
        for fence in self.sessions.values_mut().filter_map(|wait| wait.fence.as_mut()) {
            fence.since = now.min(fence.since + pause);
        }
        self.handle_peers_changed(now);
    }

    /// Records that this node has answered the query about a claim that has not arrived yet.
    pub(crate) fn promise(&mut self, session: SessionId, claim: Stamp) {
        let highest = self.promised_claims.entry(session).or_insert(claim);
        *highest = claim.max(*highest);
    }

    /// Forgets each promise whose claim has taken effect here, or whose node is no longer live.
    pub(crate) fn forget_promises(&mut self, peers: &Peers, replica: &Replica) {
        self.promised_claims.retain(|&session, claim| {
            replica.lacks_claim(session, *claim) && peers.liveness.is_live(claim.node)
        });
    }

    /// Makes the waits due whose missing operations have now been applied.
    ///
    /// The index is sorted by operation, so one range for each origin finds them. Session 0 is only the lowest bound.
    pub(crate) fn handle_applied(&mut self, replica: &Replica, now: Instant) {
        if self.by_missing_operation.is_empty() {
            return;
        }
        for (origin, next) in replica.known().iter() {
            let [first, end] = [Seq::FIRST, next]
                .map(|seq| (MessageId::new(origin, seq), SessionId::from_bits(0)));
            for (_, session) in self.by_missing_operation.extract_if(first..end, |_| true) {
                self.due_now.push(session);
                self.due_now_since = Some(now);
            }
        }
    }

    /// Takes the next session that is due for a check.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<SessionId> {
        let due_now = self.due_now.pop();
        if self.due_now.is_empty() {
            self.due_now_since = None;
        }
        due_now.or_else(|| self.timers.pop_due(now))
    }

    /// Advances the wait of a session that this node owns by `claim`. Sends the fence's due queries, and records what
    /// the fence still lacks, for a warning if that takes too long. Once the fence is passed, forgets the pushes that
    /// other nodes no longer run. Ends the wait if nothing is left to wait for. Returns the fence if this call has
    /// passed it.
    pub(crate) fn advance(
        &mut self,
        session: SessionId,
        claim: Stamp,
        peers: &mut Peers,
        replica: &Replica,
        now: Instant,
    ) -> Option<Fence> {
        if self.fence(session).is_some_and(|fence| fence.query <= self.last_outdated_query) {
            self.raise_fence(session, peers, now);
        }
        let mut wait = self.remove(session)?;
        let mut missing = None;
        let mut next_check = now + QUERY_BACKOFF.longest;
        if let Some(fence) = &mut wait.fence {
            for to in fence.poll_queries(peers, now) {
                let query = ClaimQuery::new(to, session, fence.query, claim);
                peers.route(to, Encoded::claim_query(&query));
            }
            next_check = fence.poll_timeout(now);
            let rival = self.rival_with_skipped_claim(session, claim, peers, replica);
            missing = fence.missing(rival, replica);
            // Nobody waits for a session that has neither a push nor a client, such as one that was only adopted.
            let has_client =
                replica.session(session).is_some_and(|known| known.presence == Presence::Attached);
            if missing.is_some() && now >= fence.since + WARN_AFTER && (wait.is_held || has_client)
            {
                self.overdue = missing;
            }
        }
        if let Some(Missing::Operation(id)) = missing {
            wait.missing_operation = Some(id);
            self.by_missing_operation.insert((id, session));
        }
        let passed = wait.fence.take_if(|_| missing.is_none());
        // Until the fence is passed, a push that is named as running may not have arrived.
        if wait.fence.is_none() {
            wait.running.retain_live(replica.inbox(session)?, &peers.liveness, now);
        }
        if wait.fence.is_some() || !wait.running.is_empty() {
            self.sessions.insert(session, wait);
            self.timers.set(session, next_check);
        }
        passed
    }

    /// Returns a live node that has a higher claim on the session than this node's `own`, if that claim will never be
    /// applied here. That happens if this node has answered the query about the claim, and a snapshot has then moved
    /// its position past the claim. The fence must wait for that node, or both nodes would run the pushes.
    fn rival_with_skipped_claim(
        &self,
        session: SessionId,
        own: Stamp,
        peers: &Peers,
        replica: &Replica,
    ) -> Option<NodeId> {
        let claim = *self.promised_claims.get(&session)?;
        let is_skipped = own < claim && claim.is_known_at(replica.known());
        (is_skipped && peers.liveness.is_live(claim.node)).then_some(claim.node)
    }

    pub(crate) fn get_mut(&mut self, session: SessionId) -> Option<&mut Wait> {
        self.sessions.get_mut(&session)
    }

    pub(crate) fn fence_mut(&mut self, session: SessionId) -> Option<&mut Fence> {
        self.get_mut(session)?.fence.as_mut()
    }

    pub(crate) fn get(&self, session: SessionId) -> Option<&Wait> {
        self.sessions.get(&session)
    }

    /// Returns the fence of a session, until it is passed.
    pub(crate) fn fence(&self, session: SessionId) -> Option<&Fence> {
        self.get(session)?.fence.as_ref()
    }

    /// Returns whether this node has answered a higher claim than its own. It must take no handover then.
    pub(crate) fn has_promised(&self, session: SessionId, own: Stamp) -> bool {
        self.promised_claims.get(&session).is_some_and(|promised| own < *promised)
    }

    /// Returns the sessions whose clients are not written to, each with the last owner that may still report.
    pub(crate) fn holding(&self) -> impl Iterator<Item = (SessionId, NodeId)> {
        self.sessions.iter().filter_map(|(&session, wait)| {
            let fence = wait.fence.as_ref().filter(|fence| fence.blocks_delivery)?;
            Some((session, fence.last_owner?))
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns when the next check is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        earlier(self.due_now_since, self.timers.next())
    }
}
