//! [`Fence`]: how the owner of a session makes sure that no other node runs its pushes, and that it knows all they did.
//!
//! ```text
//!             the handover comes
//!   expecting -------------------------------+
//!      |                                     v
//!      |  it is late, or cannot come      applying ------------------> passed
//!      v                                     ^      all that they
//!   asking ----------------------------------+      name is applied
//!             every live peer has answered
//! ```
//!
//! The last owner, if it had the right to run the pushes, hands it over as it learns of the claim. That frame is only a
//! short cut. Without it, the owner asks every live peer, again and again. A peer that answers has given the right up, or
//! names a higher claim.

use std::time::{Duration, Instant};

use crate::{
    id::{Epoch, MessageId, NodeId},
    proto::{Backoff, Position, Released, Replica, Stamp, Threshold, replication::peers::Peers},
};

/// The pauses before a query is repeated. The first query waits one pause for the handover.
pub(super) const QUERY_BACKOFF: Backoff = Backoff::from_millis(250, 2_000);

/// How long reading is held at most.
const ASK_FOR: Duration = Duration::from_secs(1);

/// How often a peer without a link is asked through other nodes, before it counts as cut off.
const MAX_DETOURS: u8 = 4;

/// How long to wait for a linked peer that lags.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// What the owner of one session still has to hear, and to apply.
#[derive(Debug)]
pub(crate) struct Fence {
    /// When the wait began.
    pub(crate) since: Instant,
    /// The node from which the session was claimed, if a claim is the reason for this fence.
    pub(crate) last_owner: Option<NodeId>,
    /// True while the client is not written to, because the last owner may still report how far it has read.
    pub(crate) holds_reading: bool,
    /// The number of the current query. Answers to earlier ones do not count.
    pub(super) query: u64,
    handover: Handover,
    /// The peers that have not answered, and how often each was asked through other nodes.
    unanswered: Vec<(NodeId, u8)>,
    /// The operations that the answers have named.
    pub(crate) awaited: Position,
    /// When to query the peers next, and how often they were queried.
    next_query_at: Instant,
    query_rounds: u32,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Handover {
    None,
    /// One for this epoch or a later one counts.
    Expected(Epoch),
    From(NodeId),
}

/// What a fence waits for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Missing {
    Answer(NodeId),
    Operation(MessageId),
}

impl Fence {
    /// Creates a fence that has yet to be [started](Self::start).
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            since: now,
            last_owner: None,
            holds_reading: false,
            query: 0,
            handover: Handover::None,
            unanswered: Vec::new(),
            awaited: Position::new(),
            next_query_at: now,
            query_rounds: 0,
        }
    }

    /// Forgets all answers, and waits for those of the peers that are alive now.
    pub(super) fn start(&mut self, query: u64, peers: &Peers, now: Instant) {
        if self.handed_over_by().is_some() {
            self.handover = Handover::None;
        }
        self.query = query;
        self.unanswered = peers.liveness.live().map(|node| (node, 0)).collect();
        self.awaited = Position::new();
        self.next_query_at = now;
        self.query_rounds = 0;
    }

    /// Lets a handover end the wait, and gives it a moment to arrive.
    pub(crate) fn expect_handover(&mut self, epoch: Epoch) {
        self.handover = Handover::Expected(epoch);
        self.next_query_at += QUERY_BACKOFF.first;
    }

    /// Notes that this node has answered a higher claim. It asks only if that claim does not arrive.
    pub(crate) fn yield_to_higher_claim(&mut self) {
        self.handover = Handover::None;
        self.next_query_at += QUERY_BACKOFF.first;
    }

    /// Takes the handover, if `released` is one. If not, none will come.
    pub(crate) fn handle_released(
        &mut self,
        from: NodeId,
        released: &Released,
        peers: &Peers,
        now: Instant,
    ) {
        if !matches!(self.handover, Handover::Expected(epoch) if epoch <= released.epoch) {
            return;
        }
        let is_complete = !released.left_out.iter().any(|&node| peers.liveness.is_live(node))
            && !released.running.has_lost_runner(&peers.liveness);
        // An earlier owner may not know that the last one has taken it for dead, and runs the pushes too.
        let is_from_last_owner = self.last_owner == Some(from);
        let Some(next) = released.next.filter(|_| is_complete && is_from_last_owner) else {
            self.next_query_at = now;
            return;
        };
        self.handover = Handover::From(from);
        self.unanswered.clear();
        self.awaited.advance(from, next);
        for (origin, next) in released.awaited.iter() {
            if peers.liveness.is_live(origin) {
                self.awaited.advance(origin, next);
            }
        }
    }

    pub(crate) fn handle_answer(&mut self, from: NodeId, query: u64, awaited: &Position) {
        if query == self.query && self.handed_over_by().is_none() {
            self.unanswered.retain(|&(node, _)| node != from);
            self.awaited.merge(awaited);
        }
    }

    /// Returns the peers to ask now about `claim`, which is this node's.
    pub(super) fn poll_queries(
        &mut self,
        claim: Stamp,
        peers: &Peers,
        now: Instant,
    ) -> Vec<NodeId> {
        if now < self.next_query_at {
            return Vec::new();
        }
        let is_repeated = self.query_rounds > 0;
        self.next_query_at = now + QUERY_BACKOFF.pause(self.query_rounds);
        self.query_rounds = self.query_rounds.saturating_add(1);
        self.unanswered.retain_mut(|(node, detours)| {
            let Some(peer) = peers.get(*node).filter(|peer| peer.linked) else {
                *detours += 1;
                return !Threshold::FenceDetours.note(*detours > MAX_DETOURS);
            };
            // An earlier version answers no query. It has given the session up once it has stored the claim.
            let has_given_up =
                is_repeated && !peer.answers_queries && claim.is_known_at(&peer.have);
            if has_given_up {
                self.awaited.merge(&peer.have);
            }
            !has_given_up
        });
        self.unanswered.iter().map(|&(node, _)| node).collect()
    }

    /// Ends the hold on reading once its time is over. Returns when that or the next query is due.
    pub(super) fn poll_timeout(&mut self, now: Instant) -> Instant {
        let held_until = self.since + ASK_FOR;
        self.holds_reading = self.holds_reading && !Threshold::HeldReading.note(now >= held_until);
        if self.holds_reading { self.next_query_at.min(held_until) } else { self.next_query_at }
    }

    /// Returns what is still missing, or `None` once the fence is passed. `rival` is a live node whose higher claim this
    /// node has answered, and which therefore has the right to run the pushes.
    pub(super) fn missing(
        &self,
        rival: Option<NodeId>,
        replica: &Replica,
        now: Instant,
    ) -> Option<Missing> {
        if Threshold::FenceTime.note(now >= self.since + LONGEST_WAIT) {
            return None;
        }
        match self.unanswered.first() {
            Some(&(node, _)) => Some(Missing::Answer(node)),
            None => replica
                .missing(&self.awaited)
                .map(Missing::Operation)
                .or_else(|| rival.map(Missing::Answer)),
        }
    }

    /// Returns the node whose handover has ended the asking, if one has.
    pub(crate) fn handed_over_by(&self) -> Option<NodeId> {
        if let Handover::From(node) = self.handover { Some(node) } else { None }
    }
}
