//! [`ConnectionClaim`]: what a node does with a client's connection when another node's claim wins the session.
//!
//! A node cannot tell a quiet connection from one whose end never arrived. So only a client's arrival is evidence of
//! where it is. A claim without one is *weak*: it was made for an old connection, or for a request that may be old. A
//! request may be old if it has waited for the node to catch up, or through a pause of the node. A weak claim ends no
//! connection for good.

use std::time::Duration;

use crate::{
    id::{Epoch, NodeId},
    proto::{
        Attribute, Attributes, Membership, Position, Presence, SessionState, Stamp,
        wire::marks::SessionFlag,
    },
};

/// The claim by which a node has a session for one of its connections.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionClaim {
    pub(crate) epoch: Epoch,
    is_weak: bool,
    /// True once another node is known to have made a claim of the same epoch.
    has_rival: bool,
    /// The claim that another node has made next, knowing this one.
    successor: Option<Stamp>,
}

/// What becomes of a connection whose session another node has won.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LostClaimAction {
    /// The node claims the session again.
    Reclaim,
    /// The connection ends. If its client is still there, it resumes the session.
    Reconnect,
    /// A newer connection has knowingly replaced this one.
    Superseded,
}

impl ConnectionClaim {
    /// How long a request may wait for its node before it no longer shows where its client is.
    pub(crate) const OLD_AFTER: Duration = Duration::from_millis(500);

    pub(crate) fn new(epoch: Epoch, is_weak: bool) -> Self {
        Self { epoch, is_weak, has_rival: false, successor: None }
    }

    /// Marks the claim that `node` is about to make of `state` as weak.
    pub(crate) fn mark_weak(state: &mut SessionState, node: NodeId) {
        let epoch = state.session.claim.epoch.next();
        let flag = SessionFlag::WeakClaim(epoch);
        let mark = Attribute { number: epoch.get(), node, value: Some(flag.value().into()) };
        state.attributes.merge(&Attributes::of(flag.name().into(), mark));
    }

    /// Notes that this node had heard of a higher claim before it made its own. That claim is a rival, not a successor.
    pub(crate) fn note_rival(&mut self) {
        self.has_rival = true;
    }

    /// Compares another node's claim of the session, in `claimed`, with the claim of this connection. `own_node` is
    /// this node. The other claim is the successor if it has the next epoch and no rival is known. A rival is another
    /// node's claim with the same epoch as this one.
    ///
    /// The claim that came before `claimed` may be a rival too. The memberships name it: they were carried by that
    /// claim, or began under it. A join that this node has applied, as `known` shows, is ignored. Any node may have
    /// made it, and the claim of a rival would have arrived before it.
    pub(crate) fn note_claim(
        &mut self,
        claimed: &SessionState,
        own_node: NodeId,
        known: &Position,
    ) {
        let claim = claimed.session.claim;
        let claim_named_by = |member: &Membership| {
            member.carried.or_else(|| Some(member.stamp).filter(|join| !join.is_known_at(known)))
        };
        let preceding_claim =
            claimed.memberships.iter().filter_map(|(_, member)| claim_named_by(member)).max();
        let is_rival = |stamp: Stamp| stamp.node != own_node && stamp.epoch == self.epoch;
        self.has_rival |= is_rival(claim) || preceding_claim.is_some_and(is_rival);
        if claim.epoch == self.epoch.next() && !self.has_rival {
            self.successor = Some(claim);
        }
    }

    /// Decides what becomes of the connection, now that the claim in `winner` has won. `is_away` is true for a polling
    /// client between two requests.
    ///
    /// A claim is weak if it does not prove that the client is at the claiming node. The connection is superseded if
    /// its client is away, or if a strong claim has knowingly replaced it. This node claims the session back if the
    /// winner has no client, or if its own claim is strong and the winner's is weak or at most one epoch later.
    /// Otherwise the client must reconnect, which shows where it is.
    pub(crate) fn action_after_lost_claim(
        self,
        winner: &SessionState,
        is_away: bool,
    ) -> LostClaimAction {
        let epoch = winner.session.claim.epoch;
        let is_weak = winner.attributes.has(SessionFlag::WeakClaim(epoch));
        if winner.session.presence != Presence::Attached {
            LostClaimAction::Reclaim // The winner has taken the session over without a client.
        } else if is_away || !is_weak && self.successor == Some(winner.session.claim) {
            LostClaimAction::Superseded
        } else if !self.is_weak && (is_weak || epoch <= self.epoch.next()) {
            LostClaimAction::Reclaim // Only once, or two nodes would take turns for ever.
        } else {
            LostClaimAction::Reconnect
        }
    }
}
