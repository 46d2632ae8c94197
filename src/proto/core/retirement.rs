//! Retires dead nodes, so that positions stay short however often nodes restart.

use std::time::Instant;

use super::Core;
use crate::{
    id::NodeId,
    proto::{Op, Position, Presence, Threshold, TopicKey, tools::preload},
};

/// How many dead nodes positions may name. Beyond that, the oldest are retired before `CoreLimits::dead_kept`.
const MAX_DEAD: usize = 32;

/// How many messages are summarized for the cost of one step of other work.
const MESSAGES_PER_STEP: usize = 8;

impl Core {
    /// Retires the nodes that have been dead for long, or that are too many, once no reader needs their messages.
    ///
    /// A retired node no longer appears in positions. Beyond `MAX_DEAD` inactive nodes, the oldest are retired early if
    /// they are known to be dead. Beyond twice that number, they are retired even if they are not. The ends of the
    /// journals that this node is the first to retire are announced to the peers.
    pub(super) fn retire_dead_nodes(&mut self, now: Instant) {
        if self.restoring.is_some() {
            return;
        }
        let mut candidates = self.replica.inactive();
        // A node that has just started may not have met all live nodes yet.
        let overdue_count = candidates.len().saturating_sub(2 * MAX_DEAD);
        candidates.truncate(candidates.len().saturating_sub(MAX_DEAD));
        Threshold::DeadNodes.is_crossed_if(!candidates.is_empty());
        let is_dead =
            |&(at, node): &(usize, NodeId)| at < overdue_count || self.peers.liveness.is_dead(node);
        let mut candidates: Vec<_> =
            candidates.into_iter().enumerate().filter(is_dead).map(|(_, node)| node).collect();
        // Until a peer has the last operations of a node, its journal must stay.
        let all_have = |node| self.peers.all_have(node, self.replica.applied());
        candidates.retain(|&node| all_have(node));
        let liveness = &self.peers.liveness;
        // A peer may itself postpone these operations for `dead_kept`.
        let retention =
            |node| self.limits.dead_kept.saturating_mul(if all_have(node) { 1 } else { 2 });
        candidates.extend(liveness.dead().filter(|&node| {
            Threshold::DeadNodeAge.is_crossed_if(liveness.is_dead_for(node, retention(node), now))
        }));
        let retired_by_peers: Vec<_> = self.replica.retired_elsewhere().collect();
        candidates.extend(&retired_by_peers);
        // Postponed operations may concern sessions that this node must adopt.
        candidates.retain(|&node| {
            !self.dependencies.has_deferred(node)
                && self.replica.owners().all(|owner| owner != node)
        });
        if candidates.is_empty() {
            return;
        }
        candidates.sort_unstable();
        candidates.dedup();
        let is_urgent = overdue_count > 0; // Positions must stay short.
        let at_most = self.limits.steps_at_once().saturating_mul(MESSAGES_PER_STEP);
        // Each log first caches how far its readers must have read. That may take several calls.
        if !is_urgent && !self.replica.topics_mut().summarize(&candidates, at_most) {
            return;
        }
        for batch in self.replica.topics().keys_in_memory_order().chunks(preload::BATCH) {
            self.replica.topics().preload_positions(batch);
            for &key in batch {
                if !is_urgent {
                    self.exclude_if_hiding_messages(key, &mut candidates);
                }
                self.exclude_if_still_needed(key, &mut candidates, &retired_by_peers);
            }
            if candidates.is_empty() {
                return;
            }
        }
        let first_retired_here = candidates.iter().filter(|node| !retired_by_peers.contains(node));
        let ends: Position =
            first_retired_here.map(|&node| (node, self.replica.applied().get(node))).collect();
        self.retire(&candidates, now);
        // Without any journal, this node would seem empty to the next one.
        let seems_empty = *self.replica.applied() == Position::new();
        if ends != Position::new() && (seems_empty || !self.peers.liveness.is_alone()) {
            self.commit(Op::Retired { ends }, now);
        }
    }

    /// Undoes the retirement of a node that has turned out to be alive, or to have made more operations. Positions must
    /// name that node again, so the read positions of all topics are stored and reported again. Does nothing if the
    /// node is not retired.
    pub(super) fn reinstate_origin(&mut self, origin: NodeId) {
        let was_retired = self.replica.recall(origin);
        if was_retired {
            self.large.clear_indexes();
            let topics = self.replica.topics().keys();
            for &topic in &topics {
                self.disk.note_progress(topic);
            }
            self.peers.report_in_batches(&topics);
        }
    }

    /// Reinstates the retired origins of which a peer has more operations. Those origins kept running on the other side
    /// of a partition.
    pub(super) fn reinstate_origins_in(&mut self, have: &Position) {
        if self.replica.has_retired() && self.restoring.is_none() {
            for (origin, next) in have.iter() {
                // Without the end of its journal, old operations would count as new.
                if self.replica.end_of_retired(origin).is_some_and(|end| next > end) {
                    self.reinstate_origin(origin);
                }
            }
        }
    }

    /// Keeps dead nodes from being retired, by removing them from `candidates`, if that would hide a message or a gap
    /// in the topic `key` from one of its sessions.
    fn exclude_if_hiding_messages(&self, key: TopicKey, candidates: &mut Vec<NodeId>) {
        let reads_elsewhere = |session| {
            let record = self.replica.session(session);
            record.is_some_and(|record| {
                record.presence == Presence::Attached && record.claim.node != self.id
            })
        };
        let topic = self.replica.topics().get(key);
        if topic.retirement_may_hide(candidates) {
            candidates.retain(|&node| !topic.retirement_would_hide(node, reads_elsewhere));
        }
    }

    /// Keeps dead nodes from being retired, by removing them from `candidates`, while a reader of the topic `key` still
    /// needs their messages. `retired_by_peers` lists the nodes that a peer has retired already. A quick check comes
    /// first, so that the log is scanned only if necessary.
    fn exclude_if_still_needed(
        &mut self,
        key: TopicKey,
        candidates: &mut Vec<NodeId>,
        retired_by_peers: &[NodeId],
    ) {
        let log = &self.replica.topics().get(key).log;
        let has_history = log.history.messages > 0;
        let read_position = || {
            if has_history {
                self.subscriptions.read_by_all(key, &self.replica)
            } else {
                self.subscriptions.received_by_all_readers(key, &self.replica)
            }
        };
        if !log.is_surely_read(candidates, read_position) && log.has_any_of(candidates) {
            let needed = self.needed_origins(key, retired_by_peers);
            candidates.retain(|node| !needed.contains(node));
        }
    }

    /// Returns the nodes that cannot be retired yet, because a reader still needs their messages in the topic `key`. In
    /// a topic without a history, the exclusive subscriptions of all nodes count as readers, except for the nodes in
    /// `retired_by_peers`, which a peer has retired already.
    fn needed_origins(&mut self, key: TopicKey, retired_by_peers: &[NodeId]) -> Vec<NodeId> {
        let mut needed = Vec::new();
        if self.replica.topics().get(key).log.history.messages == 0 {
            // The node that retires an origin first knows the latest positions of exclusive subscriptions.
            let received_position = self.subscriptions.received_by_all_readers(key, &self.replica);
            let origins = self
                .replica
                .topics_mut()
                .get_mut(key)
                .log
                .needed_origins(received_position.as_ref());
            needed.extend(origins.into_iter().filter(|origin| !retired_by_peers.contains(origin)));
        }
        let read_position = self.subscriptions.read_by_all(key, &self.replica);
        needed.extend(
            self.replica.topics_mut().get_mut(key).log.needed_origins(read_position.as_ref()),
        );
        needed
    }

    /// Retires nodes in the replica, the subscriptions and the attachments.
    fn retire(&mut self, nodes: &[NodeId], now: Instant) {
        let retired = self.replica.retire(nodes);
        self.subscriptions.retire(&retired, self.replica.topics());
        self.attachments.retire(&retired);
        self.forget_nodes(nodes, now);
    }

    /// Drops what is kept for nodes that have been retired. Then applies the peers' reports of read positions, and the
    /// suspended operations, that waited only for operations of those nodes.
    pub(super) fn forget_nodes(&mut self, nodes: &[NodeId], now: Instant) {
        self.large.clear_indexes();
        for &node in nodes {
            self.peers.forget(node);
            self.dependencies.forget(node);
            self.replica.doubts.forget(node);
        }
        let sole_origin = None;
        self.apply_unblocked_reports(sole_origin, now); // Reports no longer wait for their operations.
        self.check_doubts(now);
    }
}
