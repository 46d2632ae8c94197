//! Work that is due at a time, or that falls to one node of the cluster, and [`Duties`]: which node that is.
//!
//! Each piece of work orders the nodes by a hash. It goes to the first one that may do it, and to the next if that one
//! does not. So orphans, timers, jobs and the relay follow one rule.

pub(super) mod exclusives;
pub(super) mod lease;
pub(super) mod reader_record;
pub(super) mod schedules;
pub(super) mod sweep_timer;

use super::{Act, Impediment, Impediments, SmallMap, replication::peers::Peers};
use crate::id::{NodeId, SessionId};

/// The rank from which nodes no longer wait for each other.
const MAX_RANK: u32 = 5;

/// How many ranks a node falls back if it yields to a better one. That node may not offer a job, or may fail at it.
const YIELDED_RANKS: u32 = 30;

/// What a node knows of its peers' ability to work.
#[derive(Debug)]
pub(crate) struct Duties {
    own: NodeId,
    /// The impediments of those peers that have any.
    announced: SmallMap<NodeId, Impediments>,
}

/// Something that one node must do.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) struct Duty(SessionId);

impl Duties {
    pub(super) fn new(own: NodeId) -> Self {
        Self { own, announced: SmallMap::new() }
    }

    /// Notes the impediments that a peer announces, and forgets those of dead peers. Returns whether they have changed.
    pub(super) fn handle_announced(
        &mut self,
        peer: NodeId,
        impediments: Impediments,
        peers: &Peers,
    ) -> bool {
        let before = self.announced.remove(&peer).unwrap_or_default();
        self.announced.retain(|&node, _| peers.liveness.is_live(node));
        if impediments != Impediments::NONE {
            self.announced.insert(peer, impediments);
        }
        before != impediments
    }

    /// Returns how many turns this node, which has the impediments `own`, must leave to others before it does `act`
    /// for a `duty`. Returns `None` if it must not do that at all.
    pub(super) fn rank(
        &self,
        own: Impediments,
        act: Act,
        duty: Duty,
        peers: &Peers,
    ) -> Option<u32> {
        if !own.allows(act) {
            return None;
        }
        let own_weight = duty.weight(self.own);
        let equals =
            self.able(act, peers).filter(|(_, other)| other.yields(act) == own.yields(act));
        let ahead = equals.filter(|&(node, _)| duty.weight(node) > own_weight).count();
        let rank = u32::try_from(ahead).unwrap_or(MAX_RANK).min(MAX_RANK);
        let has_better = self.better(own, act, peers).next().is_some();
        Some(if has_better { rank + YIELDED_RANKS } else { rank })
    }

    /// Returns the peers to which this node, which has the impediments `own`, yields `act`.
    pub(super) fn better(
        &self,
        own: Impediments,
        act: Act,
        peers: &Peers,
    ) -> impl Iterator<Item = NodeId> {
        let able = self.able(act, peers).filter(move |_| own.yields(act));
        able.filter(move |(_, other)| !other.yields(act)).map(|(node, _)| node)
    }

    pub(super) fn announced_by(&self, peer: NodeId) -> Impediments {
        self.announced.get(&peer).copied().unwrap_or_default()
    }

    /// Returns the live peers that may do `act`, with their impediments. A peer that is slow to catch up with this node
    /// counts as starting, also if it is of 0.2.2, or its announcement is still on the way.
    fn able(&self, act: Act, peers: &Peers) -> impl Iterator<Item = (NodeId, Impediments)> {
        let all = peers.liveness.live().map(|node| {
            let mut impediments = self.announced_by(node);
            let newcomer = peers.get(node).and_then(|peer| peer.newcomer.as_ref());
            if newcomer.is_some_and(|newcomer| newcomer.is_late()) {
                impediments.set(Impediment::Starting, true);
            }
            (node, impediments)
        });
        all.filter(move |(_, impediments)| impediments.allows(act))
    }
}

impl Duty {
    /// Returns the duty to look after a session.
    pub(super) fn of_session(session: SessionId) -> Self {
        Self(session)
    }

    /// Returns the duty of a timer, a job or an exclusive subscription.
    pub(super) fn named(name: &str) -> Self {
        Self(SessionId::from_bits(hash(name).into()))
    }

    /// Returns the weight of `node`. The node with the highest comes first (rendezvous hashing). The mixing is that of
    /// splitmix64.
    fn weight(self, node: NodeId) -> u64 {
        let bits = self.0.to_bits();
        let mut mixed = (bits as u64) ^ ((bits >> 64) as u64).rotate_left(32) ^ node.to_bits();
        for multiplier in [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(multiplier);
        }
        mixed ^ (mixed >> 31)
    }
}

/// Returns the FNV-1a hash of a name, which is the same on every node.
pub(super) fn hash(name: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    name.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{TailLimits, derived, testing::node};

    /// Returns the rank for a job of each of three nodes that know each other's impediments.
    fn ranks(impediments: [&[Impediment]; 3], job: &str) -> [Option<u32>; 3] {
        let of = |id: u64| impediments[id as usize].iter().copied().collect();
        [0, 1, 2].map(|own| {
            let mut peers = Peers::new(node(own), TailLimits::default());
            let mut duties = Duties::new(node(own));
            for other in (0..3).filter(|&other| other != own) {
                peers.handle_live(node(other));
                duties.handle_announced(node(other), of(other), &peers);
            }
            duties.rank(of(own), Act::TakeJob, Duty::named(job), &peers)
        })
    }

    #[test]
    fn work_goes_to_the_first_node_that_may_do_it() {
        use Impediment::{NoSeat, WrongClock};
        for job in (0..20).map(|job| job.to_string()) {
            let mut all_able = ranks([&[]; 3], &job);
            all_able.sort();
            assert_eq!(all_able, [Some(0), Some(1), Some(2)]);
            let one_able = ranks([&[NoSeat], &[WrongClock], &[]], &job);
            assert_eq!(one_able, [None, Some(YIELDED_RANKS), Some(0)]);
            let none_better = ranks([&[NoSeat], &[WrongClock], &[NoSeat]], &job);
            assert_eq!(none_better, [None, Some(0), None]);
        }
    }

    #[test]
    fn a_node_has_the_released_weights_for_a_session_and_a_job() {
        let weight = |duty: Duty| duty.weight(NodeId::from_bits(0xab)).to_be_bytes();
        assert_eq!(
            derived::bytes("weight for a session"),
            weight(Duty::of_session(derived::SESSION))
        );
        assert_eq!(derived::bytes("weight for a job"), weight(Duty::named("orders")));
    }
}
