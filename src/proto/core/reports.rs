//! Schedules progress reports for peers, and applies theirs. [Large topics](crate::proto::readers::large_topics) need more care.
//!
//! A report depends on the operations before its `as_of`.

use std::{ops::RangeBounds, time::Instant};

use super::Core;
use crate::{
    id::{NodeId, SessionId},
    proto::{TopicKey, progress::Report},
};

impl Core {
    /// Schedules a report of read positions to the peers and the disk, after a session acknowledged messages of
    /// `topic`, or its membership changed. A large topic has an index of its members' positions, in which only this
    /// session is updated.
    pub(super) fn schedule_session_report(&mut self, session: SessionId, topic: TopicKey) {
        if self.large.is_indexed(topic) {
            self.disk.note_progress(topic);
            self.update_position_index(session, topic);
        } else {
            self.report(topic);
        }
    }

    /// Updates a session in the index of `topic`, if there is one.
    pub(super) fn update_position_index(&mut self, session: SessionId, topic: TopicKey) {
        if self.large.index(session, topic, &self.replica) {
            self.report(topic);
        }
    }

    /// Schedules a report to peers and to the disk on how far this node's sessions have read `topic`.
    pub(super) fn report(&mut self, topic: TopicKey) {
        self.disk.note_progress(topic);
        self.peers.report(topic);
    }

    /// Accepts a peer's progress report, or holds it until the operations that it depends on have arrived.
    pub(super) fn handle_report(&mut self, peer: NodeId, report: Report, now: Instant) {
        let Some(missing) = self.replica.missing(&report.as_of) else {
            return self.accept_report(peer, report, now);
        };
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.held_reports.hold(report, missing);
        }
    }

    /// Applies the peers' reports of read positions that were held back for missing operations, if those have all
    /// arrived. `origin` is the only node whose journal has grown. With `None`, any journal may have grown.
    pub(super) fn apply_unblocked_reports(&mut self, origin: Option<NodeId>, now: Instant) {
        let mut ready = Vec::new();
        for (node, peer) in self.peers.iter_mut() {
            while let Some(report) = peer.held_reports.pop(origin, &self.replica) {
                ready.push((node, report));
            }
        }
        for (peer, report) in ready {
            self.accept_report(peer, report, now);
        }
    }

    /// Applies a peer's report of how far its sessions have read a topic, or defers it to the next sweep. Applying a
    /// report visits every member. So in a large topic, only the peer's first report is applied at once, and later ones
    /// are deferred unless a receipt waits for them. A deferred report that the new one does not supersede is applied
    /// now.
    fn accept_report(&mut self, peer: NodeId, report: Report, now: Instant) {
        let Some(topic) = self.replica.topics().find(&report.topic) else {
            return;
        };
        self.schedule_trim(now);
        let is_large = self.replica.topics().get(topic).members.len() > self.limits.at_once.get();
        let is_deferring = self.large.defers(topic, peer);
        if is_large || is_deferring {
            self.replica.topics_mut().schedule_check(topic);
        }
        if is_large && !is_deferring {
            self.large.begin_deferring(topic, peer);
        }
        if !is_deferring || self.watches.has_watch_before(topic, &report.common) {
            self.apply_report(peer, topic, &report, ..);
        } else if let Some(older) = self.large.defer(topic, peer, report) {
            self.apply_report(peer, topic, &older, ..);
        }
    }

    /// Applies the peers' reports of read positions in a large topic that were deferred to save work. Returns how many
    /// members were visited, which the sweep counts against its budget.
    pub(super) fn apply_deferred_reports(&mut self, topic: TopicKey) -> usize {
        let mut visited_members = 0;
        for (peer, report) in self.large.take_all(topic) {
            // The key may belong to another topic by now.
            if self.replica.topics().find(&report.topic) == Some(topic) {
                self.apply_report(peer, topic, &report, ..);
                self.large.begin_deferring(topic, peer); // More will probably follow.
                self.replica.topics_mut().schedule_check(topic);
                visited_members += self.replica.topics().get(topic).members.len();
            }
        }
        visited_members
    }

    /// Updates one session's read positions from the deferred reports of its owner, before this node claims the
    /// session. Each report is then deferred again, because it has not been applied to the other sessions.
    pub(super) fn apply_deferred_reports_to(&mut self, session: SessionId) {
        let Some(owner) = self.replica.owner(session) else { return };
        for topic in self.replica.topics_of(session).to_vec() {
            if let Some(report) = self.large.take(topic, owner)
                && report.topic == self.replica.topics().get(topic).name
            {
                self.apply_report(owner, topic, &report, session..=session);
                self.large.defer(topic, owner, report);
            }
        }
    }

    /// Advances the acknowledged positions of a topic's members in `sessions`, as a report of `peer` states them.
    fn apply_report(
        &mut self,
        peer: NodeId,
        topic: TopicKey,
        report: &Report,
        sessions: impl RangeBounds<SessionId>,
    ) {
        let members = self.replica.topics().get(topic).members.range(sessions);
        let advanced = members.filter_map(|(&id, member)| {
            if member.acknowledged.includes(report.listed(id)) {
                return None; // Most reports repeat an earlier one, and looking up a session costs more than this.
            }
            Some((id, report.position_of(peer, self.replica.session(id)?, member)?))
        });
        for (session, position) in advanced.collect::<Vec<_>>() {
            self.replica.acknowledge(session, topic, position);
            self.watches.handle_session(session, &mut self.replica);
            self.disk.note_progress(topic);
        }
    }

    /// Sets whether the link to `peer` still carries earlier reports.
    #[cfg(feature = "node")]
    pub(crate) fn set_reports_in_flight(&mut self, peer: NodeId, are_in_flight: bool) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.has_reports_in_flight = are_in_flight;
        }
    }
}
