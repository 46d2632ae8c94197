//! The order between journals. An [`Op::Follows`] says that the next operations of its node depend on an operation of
//! another one. They are postponed until that is applied, or is given up.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{peer::Peer, peers::Peers};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{Op, Replica, SmallMap, Threshold, wire::Encoded},
};

/// How long to wait for a dead node's operation that others depend on. After that, it counts as lost.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// After how long a dependency is requested from the node that waits for it, whose link is evidently the faster one.
const PULL_AFTER: Duration = Duration::from_millis(500);

/// The most operations of one origin that are postponed until their dependencies arrive. At the limit a
/// further one is dropped, and its sender sends it again.
const MAX_DEFERRED: usize = 4_096;

/// The operations of one origin that wait, in their order, and since when.
pub(crate) type DeferredOperations = VecDeque<(MessageId, Op, Encoded, Instant)>;

/// What this node's journal depends on, and the operations of others whose dependencies are missing.
#[derive(Debug, Default)]
pub(crate) struct Dependencies {
    /// For each origin, the latest dependency that this node's journal has recorded.
    recorded_dependencies: SmallMap<NodeId, Seq>,
    deferred: SmallMap<NodeId, DeferredOperations>,
}

impl Dependencies {
    /// Returns a `Follows` operation for this node's journal. It makes peers apply this node's later operations only
    /// after those of `origin` before `next`. Returns `None` if the journal already records that dependency.
    pub(crate) fn follow(&mut self, origin: NodeId, next: Seq) -> Option<Op> {
        let followed = self.recorded_dependencies.get_or_insert_default(origin);
        if *followed >= next {
            return None;
        }
        *followed = next;
        Some(Op::Follows { after: MessageId::new(origin, Seq::new(next.get() - 1)) })
    }

    /// Records the next dependency on `origin` even if an earlier one covers it. A [doubt](super::doubts) concerns only
    /// the pushes that were accepted before its dependency.
    pub(crate) fn repeat_next(&mut self, origin: NodeId) {
        self.recorded_dependencies.remove(&origin);
    }

    /// Returns whether the operation `id` must be deferred: earlier operations of its origin wait already, or it
    /// `Follows` an operation that this node lacks.
    ///
    /// The wait ends if the missing operation's node is retired, or has been dead for `dead_kept`. It ends sooner if no
    /// peer can supply the operation, and its node has been dead for `GIVE_UP_AFTER` or a peer has given up on it.
    pub(crate) fn must_wait(
        &self,
        id: MessageId,
        op: &Op,
        replica: &Replica,
        peers: &Peers,
        dead_kept: Duration,
        now: Instant,
    ) -> bool {
        if self.deferred.get(&id.origin).is_some_and(|waiting| !waiting.is_empty()) {
            return true;
        }
        let &Op::Follows { after } = op else { return false };
        if id.seq != replica.applied().get(id.origin) || replica.applied().covers(after) {
            return false;
        }
        let is_dead_for = |time| peers.liveness.is_dead_for(after.origin, time, now);
        let is_coming = peers.live().any(|peer| peer.linked && peer.have.covers(after));
        // By then, every node that had the operation has forgotten it together with its origin.
        let is_forgotten = is_dead_for(dead_kept.max(GIVE_UP_AFTER));
        // A new node would start the wait anew, and hold up every journal that has advanced meanwhile.
        // A peer that has the dependency has given nothing up, even if it is taken for dead.
        let has_skipped_dependency = |(node, peer): (NodeId, &Peer)| {
            let has_dependency = node == after.origin || peer.have.covers(after);
            node != id.origin && peer.linked && peer.have.covers(id) && !has_dependency
        };
        let is_given_up =
            !peers.liveness.is_live(after.origin) && peers.iter().any(has_skipped_dependency);
        let is_lost = (is_dead_for(GIVE_UP_AFTER) || is_given_up) && !is_coming;
        !(replica.is_retired(after.origin)
            || Threshold::DependencyTime.is_crossed_if(is_forgotten || is_lost))
    }

    /// Postpones an operation until its dependency arrives. An operation that is out of order is ignored.
    pub(crate) fn defer(&mut self, id: MessageId, op: Op, encoded: Encoded, now: Instant) {
        let waiting = self.deferred.get_or_insert_default(id.origin);
        let is_next = waiting.back().is_none_or(|(last, ..)| last.seq.next() == id.seq);
        if is_next && !Threshold::PostponedOperations.is_crossed_if(waiting.len() >= MAX_DEFERRED) {
            waiting.push_back((id, op, encoded, now));
        }
    }

    /// Requests the dependencies that are late. Otherwise a slow link to one node would hold up every journal that
    /// depends on that node's journal.
    pub(crate) fn pull_late(&self, peers: &mut Peers, replica: &Replica, now: Instant) {
        for (&origin, waiting) in &self.deferred {
            if let Some(&(_, Op::Follows { after }, _, since)) = waiting.front()
                && now >= since + PULL_AFTER
                && peers.get(origin).is_some_and(|peer| peer.linked && peer.have.covers(after))
            {
                let from = replica.applied().get(after.origin);
                peers.push_control(origin, Encoded::pull(after.origin, from));
            }
        }
    }

    /// Returns whether operations of an origin are postponed.
    pub(crate) fn has_deferred(&self, origin: NodeId) -> bool {
        self.deferred.contains_key(&origin)
    }

    /// Returns whether operations of any origin are postponed.
    pub(crate) fn has_any_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Returns the origins of all dependencies of postponed operations, not only of the first in each queue. So
    /// the timeouts for these origins run concurrently.
    pub(crate) fn waited_for(&self) -> impl Iterator<Item = NodeId> {
        self.deferred.values().flatten().filter_map(|(_, op, ..)| match op {
            Op::Follows { after } => Some(after.origin),
            _ => None,
        })
    }

    /// Returns the origins whose operations are postponed.
    pub(crate) fn origins(&self) -> Vec<NodeId> {
        self.deferred.keys().copied().collect()
    }

    /// Takes the postponed operations of an origin, to try them again.
    pub(crate) fn take(&mut self, origin: NodeId) -> DeferredOperations {
        self.deferred.remove(&origin).unwrap_or_default()
    }

    /// Queues the operations of an origin again that must still wait.
    pub(crate) fn put_back(&mut self, origin: NodeId, waiting: DeferredOperations) {
        if !waiting.is_empty() {
            self.deferred.insert(origin, waiting);
        }
    }

    /// Drops the dependencies and postponed operations of an origin that is dead and forgotten.
    pub(crate) fn forget(&mut self, origin: NodeId) {
        self.recorded_dependencies.remove(&origin);
        self.deferred.remove(&origin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        LogLimits, TailLimits,
        testing::{id, node, start},
    };

    #[test]
    fn an_operation_waits_until_the_node_that_it_follows_has_been_dead_for_long() {
        let (dependencies, now) = (Dependencies::default(), start());
        let replica = Replica::new(node(1), LogLimits::default());
        let mut peers = Peers::new(node(1), TailLimits::default());
        peers.handle_live(node(3));
        peers.liveness.handle_dead(node(3), now);
        let op = Op::Follows { after: id(3, 0) };
        let waits =
            |now| dependencies.must_wait(id(2, 0), &op, &replica, &peers, Duration::MAX, now);
        assert_eq!([now, now + GIVE_UP_AFTER].map(waits), [true, false]);
    }

    #[test]
    fn an_operation_does_not_wait_for_what_a_peer_has_given_up() {
        let (dependencies, now) = (Dependencies::default(), start());
        let replica = Replica::new(node(1), LogLimits::default());
        let waits = |have: &[(u64, u64)], is_origin_live| {
            let mut peers = Peers::new(node(1), TailLimits::default());
            let have = have.iter().map(|&(origin, next)| (node(origin), Seq::new(next)));
            peers.handle_live(node(4));
            peers.handle_link_up(node(4), have.collect(), Vec::new(), now);
            if is_origin_live {
                peers.handle_live(node(3));
            }
            let op = Op::Follows { after: id(3, 0) };
            dependencies.must_wait(id(2, 0), &op, &replica, &peers, Duration::MAX, now)
        };
        assert!(!waits(&[(2, 1)], false));
        assert!(waits(&[], false));
        assert!(waits(&[(2, 1), (3, 1)], false));
        assert!(waits(&[(2, 1)], true));
    }

    #[test]
    fn a_peer_that_has_the_dependency_and_is_taken_for_dead_does_not_end_the_wait() {
        let (dependencies, now) = (Dependencies::default(), start());
        let replica = Replica::new(node(1), LogLimits::default());
        for (peer, have) in [(3, &[(2, 1)][..]), (4, &[(2, 1), (3, 1)])] {
            let mut peers = Peers::new(node(1), TailLimits::default());
            let have = have.iter().map(|&(origin, next)| (node(origin), Seq::new(next)));
            peers.handle_live(node(peer));
            peers.handle_link_up(node(peer), have.collect(), Vec::new(), now);
            peers.liveness.handle_dead(node(peer), now);
            let op = Op::Follows { after: id(3, 0) };
            assert!(dependencies.must_wait(id(2, 0), &op, &replica, &peers, Duration::MAX, now));
        }
    }

    #[test]
    fn a_dependency_is_recorded_once() {
        let mut dependencies = Dependencies::default();
        let is_recorded = |next| dependencies.follow(node(2), Seq::new(next)).is_some();
        assert_eq!([0, 5, 5, 4, 6].map(is_recorded), [false, true, false, false, true]);
    }
}
