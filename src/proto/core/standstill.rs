//! Holds a node back that may not know what the cluster has done: because it stood still, or has loaded a store.

use std::time::Instant;

use super::Core;
use crate::{id::MessageId, proto::duties::lease::Awaited};

impl Core {
    /// Notes that this node runs. If it stood still, asks its peers for an answer before it acts for the cluster.
    pub(super) fn check_standstill(&mut self, now: Instant) {
        let stood_still = self.standstill.handle_awake(!self.peers.liveness.is_alone(), now);
        if stood_still {
            self.waits.woke_at = Some(now);
            self.waits.handle_new_peers(now);
            if self.scheduled() > 0 || !self.exclusives.is_empty() {
                let asked = ask_peers(self, now);
                self.standstill.wait_for(Awaited::Answers(asked), now);
            }
        }
        let is_over = match self.standstill.awaited() {
            Some(Awaited::Answers(asked)) => have_answered(self, asked),
            Some(Awaited::Peers) => !self.peers.liveness.is_alone() && self.is_caught_up(),
            Some(Awaited::Size) | None => false,
        };
        let has_asked = matches!(self.standstill.awaited(), Some(Awaited::Answers(_)));
        let goes_on = self.standstill.poll_caught_up(is_over && self.restoring.is_none(), now);
        if goes_on && has_asked && self.peers.iter().all(|(_, peer)| !peer.linked) {
            self.exclusives.outdate();
        }
        if goes_on || stood_still {
            self.check_exclusives(now);
            self.subscriptions.wake_all();
        }
    }
}

/// Commits an operation that changes nothing, but that peers confirm at once. Returns its id.
pub(crate) fn ask_peers(core: &mut Core, now: Instant) -> MessageId {
    let asked = MessageId::new(core.id, core.replica.applied().get(core.id));
    core.update_record(&"awake".into(), None, now);
    asked
}

/// Returns whether a node has peers, all have confirmed `asked`, and it has what they did before.
pub(crate) fn have_answered(core: &Core, asked: MessageId) -> bool {
    !core.peers.liveness.is_alone() && core.peers.have_answered(asked, core.replica.applied())
}

/// Keeps a node that is catching up, or whose cluster `is_too_small`, from acting for the cluster, for a moment.
#[cfg(feature = "node")]
pub(crate) fn hold_back(core: &mut Core, is_too_small: bool, now: Instant) {
    core.standstill.wait_for(if is_too_small { Awaited::Size } else { Awaited::Peers }, now);
}

/// Returns, for each linked peer, how many bytes of a snapshot have arrived from it.
#[cfg(feature = "node")]
pub(crate) fn linked_peers(core: &Core) -> impl Iterator<Item = usize> {
    let linked = core.peers.iter().filter(|(_, peer)| peer.linked && !peer.unreachable);
    linked.map(|(_, peer)| peer.arriving.as_ref().map_or(0, |snapshot| snapshot.kept_bytes()))
}

/// Returns whether a node has no link, although a peer may be alive: it counts as live, or went silent a short while ago.
#[cfg(feature = "node")]
pub(crate) fn is_cut_off(core: &Core, now: Instant) -> bool {
    let liveness = &core.peers.liveness;
    let is_recent = |&node: &_| !liveness.is_dead_for(node, core.limits.dead_kept, now);
    linked_peers(core).next().is_none()
        && (!liveness.is_alone() || liveness.silent.iter().any(is_recent))
}

/// Returns the dead nodes that have not said goodbye.
#[cfg(feature = "node")]
pub(crate) fn vanished(core: &Core) -> impl Iterator<Item = crate::id::NodeId> {
    core.peers.liveness.silent.iter().copied()
}

/// Notes that a dead node will not return. Gossip may report a node's death although that has said goodbye.
#[cfg(feature = "node")]
pub(crate) fn note_gone(core: &mut Core, node: crate::id::NodeId) {
    core.peers.liveness.silent.remove(&node);
}

/// Returns how many kept messages and open pushes no peer is known to have, not even a silent one.
#[cfg(feature = "node")]
pub(crate) fn unshared(core: &Core) -> usize {
    let is_unshared = |id| !core.peers.iter().any(|(_, peer)| peer.have.covers(id));
    let entries = core.replica.topics().iter().flat_map(|(_, topic)| topic.log.iter());
    let messages = entries.filter(|entry| !entry.is_past).map(|entry| entry.id);
    let inboxes = core.replica.shared().values().map(|known| &known.inbox);
    let pushes = inboxes.flat_map(|inbox| inbox.open()).map(|push| push.id);
    messages.chain(pushes).filter(|&id| is_unshared(id)).count()
}
