//! [`Fence`]: how the owner of a session makes sure that no other node runs the session's pushes, and that it has
//! applied what other nodes did for them.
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
//! When the last owner learns of the new claim, it sends a handover, if it had the right to run the pushes. The
//! handover is only a shortcut. Without it, the new owner queries every live peer until that peer answers. A peer that
//! answers has given the right up, or names a higher claim.
//!
//! A *handover* (`Released`) says how far the client has read, which pushes still run, and which operations the new
//! owner must apply first.

use std::time::{Duration, Instant};

use crate::{
    id::{Epoch, MessageId, NodeId},
    proto::{Backoff, Position, Released, Replica, Threshold, replication::peers::Peers},
};

/// The pauses before a query is repeated. The first query waits one pause for the handover.
pub(super) const QUERY_BACKOFF: Backoff = Backoff::from_millis(250, 2_000);

/// How long at most the client gets no messages, while the last owner may still report the client's position.
const MAX_READ_HOLD: Duration = Duration::from_secs(1);

/// How often a peer without a link is queried through other nodes, before it counts as cut off.
const MAX_DETOURS: u8 = 4;

/// The answers and operations that a session's owner still needs before it may run the session's pushes.
#[derive(Debug)]
pub(crate) struct Fence {
    /// When the wait began.
    pub(crate) since: Instant,
    /// The node from which the session was claimed, if a claim is the reason for this fence.
    pub(crate) last_owner: Option<NodeId>,
    /// True while the client is not written to, because the last owner may still report how far it has read.
    pub(crate) blocks_delivery: bool,
    /// The number of the current query. Answers to earlier ones do not count.
    pub(super) query: u64,
    handover: Handover,
    /// The peers that have not answered, and how often each was asked through other nodes.
    unanswered: Vec<(NodeId, u8)>,
    /// The operations that this node must apply first, as named by the answers or the handover.
    pub(crate) awaited: Position,
    /// When to query the peers next.
    next_query_at: Instant,
    /// How often the peers were queried since the fence was last started.
    query_rounds: u32,
}

/// Whether the last owner's handover is expected, or has arrived.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Handover {
    None,
    /// A handover for this epoch or a later one will be accepted.
    Expected(Epoch),
    /// This node's handover was accepted.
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
            blocks_delivery: false,
            query: 0,
            handover: Handover::None,
            unanswered: Vec::new(),
            awaited: Position::new(),
            next_query_at: now,
            query_rounds: 0,
        }
    }

    /// Starts a new round of asking, under the number `query`. Forgets all answers and any handover that has arrived,
    /// and waits for the answers of the peers that are alive now. Each peer is listed with how often it was asked
    /// through other nodes.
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

    /// Expects a handover for `epoch`, and delays the first query so that the handover can arrive.
    pub(crate) fn expect_handover(&mut self, epoch: Epoch) {
        self.handover = Handover::Expected(epoch);
        self.next_query_at += QUERY_BACKOFF.first;
    }

    /// Stops expecting a handover, because this node has answered the query about a higher claim. Delays this node's
    /// own queries, which are needed only if that claim does not arrive.
    pub(crate) fn yield_to_higher_claim(&mut self) {
        self.handover = Handover::None;
        self.next_query_at += QUERY_BACKOFF.first;
    }

    /// Accepts a complete handover from the last owner, if one is expected. After an incomplete one, or one from
    /// another node, all peers are queried at once.
    ///
    /// A handover is complete if it passes on the right to run pushes (`next`), its sender has overlooked no live node,
    /// and no node that runs a push is lost. The fence then needs no answers, only the operations that the handover
    /// names.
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
        // Only the last owner's handover counts. An earlier owner may not know that the last owner has taken it for
        // dead and also runs the pushes.
        let is_from_last_owner = self.last_owner == Some(from);
        let Some(next) = released.next.filter(|_| is_complete && is_from_last_owner) else {
            self.next_query_at = now;
            return;
        };
        self.handover = Handover::From(from);
        self.unanswered.clear();
        self.awaited.advance(from, next);
    }

    /// Records a peer's answer to the current query, unless a handover has made answers unnecessary.
    pub(crate) fn handle_answer(&mut self, from: NodeId, query: u64, awaited: &Position) {
        if query == self.query && self.handed_over_by().is_none() {
            self.unanswered.retain(|&(node, _)| node != from);
            self.awaited.merge(awaited);
        }
    }

    /// Returns the peers to query now, and schedules the next round. Stops waiting for peers that are cut off.
    ///
    /// A peer without a link is asked through other nodes, and counts as cut off after `MAX_DETOURS` such attempts.
    /// Returns nothing if the next round is not due.
    pub(super) fn poll_queries(&mut self, peers: &Peers, now: Instant) -> Vec<NodeId> {
        if now < self.next_query_at {
            return Vec::new();
        }
        self.next_query_at = now + QUERY_BACKOFF.pause(self.query_rounds);
        self.query_rounds = self.query_rounds.saturating_add(1);
        self.unanswered.retain_mut(|(node, detours)| {
            if peers.is_linked(*node) {
                return true;
            }
            *detours += 1;
            !Threshold::FenceDetours.is_crossed_if(*detours > MAX_DETOURS)
        });
        self.unanswered.iter().map(|&(node, _)| node).collect()
    }

    /// Ends the hold on reading once its time is over. Returns when the hold ends or the next query is due, whichever
    /// is first.
    pub(super) fn poll_timeout(&mut self, now: Instant) -> Instant {
        let held_until = self.since + MAX_READ_HOLD;
        self.blocks_delivery =
            self.blocks_delivery && !Threshold::HeldReading.is_crossed_if(now >= held_until);
        if self.blocks_delivery { self.next_query_at.min(held_until) } else { self.next_query_at }
    }

    /// Returns what is still missing, or `None` once the fence is passed. `rival` is a live node whose higher claim this
    /// node has answered, and which therefore has the right to run the pushes.
    ///
    /// A linked peer that lags is awaited until it catches up or dies. Otherwise a push that it has handled would run
    /// again.
    pub(super) fn missing(&self, rival: Option<NodeId>, replica: &Replica) -> Option<Missing> {
        match self.unanswered.first() {
            Some(&(node, _)) => Some(Missing::Answer(node)),
            None => replica
                .missing(&self.awaited)
                .map(Missing::Operation)
                .or_else(|| rival.map(Missing::Answer)),
        }
    }

    /// Returns the node whose handover was accepted, if any.
    pub(crate) fn handed_over_by(&self) -> Option<NodeId> {
        if let Handover::From(node) = self.handover { Some(node) } else { None }
    }
}
