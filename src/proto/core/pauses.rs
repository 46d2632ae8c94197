//! Keeps a node's [`SyncState`](crate::proto::replication::sync_state) up to date, and acts when it changes.
//!
//! After a pause, the node sends its peers a *probe*, and waits for their answers.

use std::time::{Duration, Instant};

use super::Core;
#[cfg(feature = "node")]
use crate::proto::{Position, Search, Stage, replication::sync_state::startup::StartupFacts};
use crate::{
    id::MessageId,
    proto::{
        RecordKey,
        replication::sync_state::{Awaited, Freshness},
    },
};

impl Core {
    /// Detects whether this node was paused. After a pause, the node asks its peers for an answer before it acts for
    /// the cluster. Ends the wait for peers once they have answered, or the node has caught up.
    ///
    /// If the wait after a pause ends without any linked peer, another node may have taken over this node's exclusive
    /// subscriptions, so their leases are marked as outdated.
    pub(super) fn check_pause(&mut self, now: Instant) {
        let has_peers = !self.peers.liveness.is_alone();
        if let Some(pause) = self.sync.handle_awake(has_peers, now) {
            self.handle_pause(pause, now);
        }
        self.update_ledger_freshness(now);
        let Some(awaited) = self.sync.awaited() else { return };
        let is_wait_over = match awaited {
            Awaited::Answers(probe_id) => self.have_peers_answered(probe_id),
            Awaited::Peers => !self.peers.liveness.is_alone() && self.is_caught_up(),
        };
        if self.sync.poll_caught_up(is_wait_over && self.restoring.is_none(), now) {
            let was_paused = matches!(awaited, Awaited::Answers(_));
            if was_paused && self.peers.iter().all(|(_, peer)| !peer.linked) {
                self.exclusives.mark_outdated();
            }
            self.recheck_subscriptions(now);
            self.wake_throttled_clients(now);
        }
    }

    /// Returns whether this node was paused, and has yet to hear from its peers. Meanwhile it takes no call, because
    /// the caller may have been signed out.
    pub(crate) fn is_waking(&self, now: Instant) -> bool {
        self.sync.is_waking(now)
    }

    /// Returns how up to date this node's replica is.
    pub(super) fn freshness(&self, now: Instant) -> Freshness {
        self.sync.freshness(&self.peers.liveness, &self.replica, now)
    }

    /// Marks the ledger as behind while this node may not know who has read the messages that it evicts.
    pub(super) fn update_ledger_freshness(&mut self, now: Instant) {
        self.replica.topics_mut().ledger.is_behind = self.freshness(now) != Freshness::Current;
    }

    /// Returns whether this node was paused, and is still fetching what its peers did meanwhile.
    #[cfg(feature = "node")]
    pub(crate) fn is_returning(&self, now: Instant) -> bool {
        self.sync.is_returning(&self.peers.liveness, &self.replica, now)
    }

    /// Returns whether this node may still hear of a session that its peers had when they had stored `heard_of`.
    #[cfg(feature = "node")]
    pub(crate) fn may_lack_sessions(&self, heard_of: &Position, now: Instant) -> bool {
        let mut coming = heard_of.iter().filter(|&(origin, _)| self.is_linked(origin));
        coming.any(|(origin, next)| self.replica.applied().get(origin) < next)
            || self.is_restoring()
            || self.is_waking(now)
            || self.is_returning(now)
    }

    /// Returns whether this node may act on a lease.
    pub(super) fn may_use_lease(&self, now: Instant) -> bool {
        self.freshness(now) > Freshness::Behind
    }

    /// Extends the timeouts by the time for which this node was paused, and asks the peers what it has missed.
    fn handle_pause(&mut self, pause: Duration, now: Instant) {
        self.deadlines.postpone_all(pause);
        self.waits.handle_pause(pause, now);
        self.replica.note_pause();
        let probe_id = self.ask_peers(now);
        self.sync.wait_for(Awaited::Answers(probe_id), now);
        self.recheck_subscriptions(now);
    }

    pub(super) fn recheck_subscriptions(&mut self, now: Instant) {
        self.check_exclusives(now);
        self.subscriptions.wake_all();
    }

    /// Advances the startup of this node, and returns its stage. The driver calls this until the startup is done.
    #[cfg(feature = "node")]
    pub(crate) fn advance_startup(&mut self, search: Search, now: Instant) -> Stage {
        let facts = StartupFacts {
            applied: self.replica.known().clone(),
            peers: self.linked_peers(),
            heard_of: self.heard_of(),
            is_restoring: self.is_restoring(),
            search,
        };
        let was_waiting = self.sync.is_waiting();
        let stage = self.sync.startup.advance(&facts, now);
        if self.sync.is_waiting() != was_waiting {
            self.recheck_subscriptions(now);
        }
        if !search.is_going_on && !matches!(stage, Stage::Behind(_)) {
            self.audiences.handle_ready(&self.replica, self.limits.presence_grace, now);
        }
        stage
    }

    /// Commits an operation that changes nothing, but that peers confirm at once. Returns its id.
    pub(crate) fn ask_peers(&mut self, now: Instant) -> MessageId {
        let asked = MessageId::new(self.id, self.replica.applied().get(self.id));
        self.update_record(RecordKey::Awake, None, now);
        asked
    }

    /// Returns whether this node has peers, all of them have confirmed `asked`, and it has applied their earlier
    /// operations.
    pub(crate) fn have_peers_answered(&self, asked: MessageId) -> bool {
        !self.peers.liveness.is_alone() && self.peers.have_answered(asked, self.replica.applied())
    }

    /// Returns how many peers have a working link to this node.
    #[cfg(feature = "node")]
    pub(crate) fn linked_peers(&self) -> usize {
        self.peers.iter().filter(|(_, peer)| peer.linked && !peer.unreachable).count()
    }

    /// Returns how many bytes have arrived of the largest snapshot that a linked peer is sending.
    #[cfg(feature = "node")]
    pub(crate) fn incoming_snapshot_bytes(&self) -> usize {
        let linked = self.peers.iter().filter(|(_, peer)| peer.linked && !peer.unreachable);
        let snapshots = linked.filter_map(|(_, peer)| peer.arriving.as_ref());
        snapshots.map(|snapshot| snapshot.kept_bytes()).max().unwrap_or(0)
    }

    /// Returns whether this node has no link, although a peer may be alive: it counts as live, or went silent a short while ago.
    #[cfg(feature = "node")]
    pub(crate) fn is_cut_off(&self, now: Instant) -> bool {
        let liveness = &self.peers.liveness;
        let is_recent = |&node: &_| !liveness.is_dead_for(node, self.limits.dead_kept, now);
        self.linked_peers() == 0 && (!liveness.is_alone() || liveness.silent.iter().any(is_recent))
    }

    /// Notes that a dead node will not return. Gossip may report a node's death although the node has said goodbye.
    #[cfg(feature = "node")]
    pub(crate) fn record_departure(&mut self, node: crate::id::NodeId) {
        self.peers.liveness.silent.remove(&node);
        self.sync.minority.handle_gone(node);
    }

    /// Returns how many kept messages and unhandled pushes no peer is known to have. Peers that have stopped answering
    /// still count as having their copies. Messages of retired nodes (`is_past`) are left out.
    #[cfg(feature = "node")]
    pub(crate) fn unreplicated_count(&self) -> usize {
        let is_unreplicated = |id| !self.peers.iter().any(|(_, peer)| peer.have.covers(id));
        let entries = self.replica.topics().iter().flat_map(|(_, topic)| topic.log.iter());
        let messages = entries.filter(|entry| !entry.is_past).map(|entry| entry.id);
        let inboxes = self.replica.shared().values().map(|session| &session.inbox);
        let pushes = inboxes.flat_map(|inbox| inbox.open()).map(|push| push.id);
        messages.chain(pushes).filter(|&id| is_unreplicated(id)).count()
    }
}
