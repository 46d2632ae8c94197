//! Holds a node back that may not know what the cluster has done: because it stood still, or has loaded a store.

use std::time::Instant;

use super::Core;
use crate::{
    id::{MessageId, NodeId},
    proto::lease::Awaited,
};

impl Core {
    /// Notes that this node runs. If it stood still, asks its peers for an answer before it acts for the cluster.
    pub(super) fn check_standstill(&mut self, now: Instant) {
        let stood_still = self.standstill.handle_awake(!self.live.is_empty(), now);
        if stood_still && (self.scheduled() > 0 || self.has_exclusives()) {
            let next = self.replica.applied().get(self.id);
            self.standstill.wait_for(Awaited::Answers(MessageId::new(self.id, next)), now);
            // This changes nothing, but peers confirm it at once.
            self.update_record(&"awake".into(), None, now);
        }
        let is_over = match self.standstill.awaited() {
            Some(Awaited::Answers(id)) => !self.live.is_empty() && self.is_answered(id),
            Some(Awaited::Peers) => !self.live.is_empty() && self.is_caught_up(),
            None => false,
        };
        if self.standstill.poll_caught_up(is_over && self.restoring.is_none(), now) || stood_still {
            self.look_at_exclusives(now);
            self.subscriptions.wake_all();
        }
    }

    /// Returns whether all live nodes have an operation of this node, and this node has what they did before.
    pub(super) fn is_answered(&self, id: MessageId) -> bool {
        let has_answered = |node: &NodeId| {
            let peer = &self.peers[node];
            let done = peer.have.get(*node);
            peer.have.covers(id) && self.replica.applied().get(*node) >= done
        };
        self.live.iter().all(has_answered)
    }
}
