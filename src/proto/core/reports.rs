//! Schedules progress reports for peers, and applies theirs. [Large topics](crate::proto::readers::large_topics) need more care.

use std::{ops::RangeBounds, time::Instant};

use super::Core;
use crate::{
    id::{NodeId, SessionId},
    proto::{TopicKey, progress::Report},
};

impl Core {
    /// Schedules a report after a session acknowledged messages of `topic`, or its membership changed.
    pub(super) fn report_session(&mut self, session: SessionId, topic: TopicKey) {
        if self.large.is_indexed(topic) {
            self.disk.note_progress(topic);
            self.index_session(session, topic);
        } else {
            self.report(topic);
        }
    }

    /// Updates a session in the index of `topic`, if there is one.
    pub(super) fn index_session(&mut self, session: SessionId, topic: TopicKey) {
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

    /// Applies the waiting reports whose operations have all arrived. With `origin`, only its journal has grown.
    pub(super) fn release_reports(&mut self, origin: Option<NodeId>, now: Instant) {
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

    /// Applies a report whose operations have all arrived, or defers it to the next sweep.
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

    /// Applies the deferred reports on a topic. Returns how many members were visited.
    pub(super) fn apply_deferred_reports(&mut self, topic: TopicKey) -> usize {
        let mut members = 0;
        for (peer, report) in self.large.take_all(topic) {
            // The key may belong to another topic by now.
            if self.replica.topics().find(&report.topic) == Some(topic) {
                self.apply_report(peer, topic, &report, ..);
                self.large.begin_deferring(topic, peer); // More will probably follow.
                self.replica.topics_mut().schedule_check(topic);
                members += self.replica.topics().get(topic).members.len();
            }
        }
        members
    }

    /// Applies what deferred reports say about a session, before this node claims it.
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
}

#[cfg(feature = "node")]
impl crate::proto::ReportLane {
    pub(crate) fn to(core: &mut Core, peer: NodeId) -> Option<&mut Self> {
        Some(&mut core.peers.get_mut(peer)?.report_lane)
    }
}
