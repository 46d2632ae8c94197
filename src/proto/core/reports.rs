//! Progress reports (read positions of sessions): builds each once for all peers, and applies those of peers.
//!
//! A topic is large if it has more than `CoreLimits::at_once` members. Reports on it would cost too much if each
//! looked at all members. So the sender keeps a [`ProgressIndex`]. While reports keep coming, the receiver
//! applies only the latest at each sweep. A receipt that waits, or a session that moves, gets its part at once.

use std::{collections::BTreeMap, ops::RangeBounds, time::Instant};

use super::{Core, Lane};
use crate::{
    id::{NodeId, SessionId},
    proto::{
        TopicKey,
        progress::{ProgressIndex, Report},
        wire::Encoded,
    },
};

/// The progress indexes and deferred reports of large topics.
#[derive(Debug, Default)]
pub(super) struct LargeTopics {
    /// The positions of this node's sessions. Must be cleared when many change at once.
    pub(super) own: BTreeMap<TopicKey, ProgressIndex>,
    /// The last topic whose report was repeated, if others are still to come.
    pub(super) repeated: Option<TopicKey>,
    /// The peers that have reported since the last sweep, each with its report that is not applied yet.
    deferred: BTreeMap<(TopicKey, NodeId), Option<Report>>,
}

impl Core {
    /// Schedules a report after a session acknowledged messages of `topic`, or its membership changed.
    pub(super) fn report_session(&mut self, session: SessionId, topic: TopicKey) {
        if self.large.own.contains_key(&topic) {
            self.note_progress(topic);
            self.index_session(session, topic);
        } else {
            self.report(topic);
        }
    }

    /// Updates a session in the index of `topic`, if there is one.
    pub(super) fn index_session(&mut self, session: SessionId, topic: TopicKey) {
        let Some(index) = self.large.own.get_mut(&topic) else { return };
        let is_own = self.replica.session(session).is_some_and(|it| it.claim.node == self.id);
        let open = self.replica.topics().try_get(topic).filter(|_| is_own);
        let position = open.and_then(|open| Some(&open.members.get(&session)?.acknowledged));
        // Peers know the position of a new member from its join or its claim.
        if index.set(session, position).is_some_and(|old| Some(&old) != position) {
            self.report(topic);
        }
    }

    /// Schedules a report to peers on how far this node's sessions have read `topic`.
    pub(super) fn report(&mut self, topic: TopicKey) {
        self.note_progress(topic);
        for (&node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.linked) {
            if peer.reports_due.is_empty() {
                self.lanes_due.insert((Lane::Progress, Some(node))); // Otherwise already scheduled.
            }
            peer.reports_due.insert(topic);
        }
    }

    /// Builds progress reports for all peers, if the peer `asking` is due to get some. All peers get the same
    /// reports.
    pub(super) fn make_reports(&mut self, asking: NodeId, now: Instant) {
        let has_any = self.peers.get(&asking).is_some_and(|peer| peer.awaits_reports());
        // During a restore, owners may be newer than the `as_of` of a report.
        if !has_any || self.restoring.is_some() || !self.batching.take_reports(now) {
            return;
        }
        // A new link gets reports on all topics, in batches: a million members at once would take seconds.
        for peer in self.peers.values_mut() {
            let mut members = 0;
            while members < self.limits.steps_at_once()
                && let Some(topic) = peer.unreported.pop()
            {
                members +=
                    1 + self.replica.topics().try_get(topic).map_or(0, |it| it.members.len());
                peer.reports_due.insert(topic);
            }
        }
        let mut made = BTreeMap::new();
        let due = self.peers.values().flat_map(|peer| &peer.reports_due);
        for topic in due.copied().collect::<Vec<_>>() {
            let make = || self.report_on(topic).map(|report| Encoded::report(&report));
            made.entry(topic).or_insert_with(make);
        }
        for (&node, peer) in &mut self.peers {
            let due = std::mem::take(&mut peer.reports_due).into_iter();
            peer.reports.extend(due.filter_map(|topic| Some((topic, made[&topic].clone()?))));
            if node != asking && !peer.reports.is_empty() {
                self.lanes_due.insert((Lane::Progress, Some(node)));
            }
        }
    }

    /// Returns a report on how far this node's sessions have read `topic`, if it has any there.
    fn report_on(&mut self, key: TopicKey) -> Option<Report> {
        let topic = self.replica.topics().try_get(key)?;
        let own = topic.members.iter().filter_map(|(&id, member)| {
            let session = self.replica.session(id)?;
            (session.claim.node == self.id).then_some((id, &member.acknowledged))
        });
        let as_of = self.replica.known();
        let scan = || Report::of(as_of.clone(), topic.name.clone(), own.clone());
        if !self.is_large(key) {
            self.large.own.remove(&key);
            return scan();
        }
        let index = self.large.own.entry(key).or_insert_with(|| {
            let mut index = ProgressIndex::default();
            for (session, position) in own.clone() {
                index.set(session, Some(position));
            }
            index
        });
        let report = index.report(as_of.clone(), topic.name.clone());
        debug_assert_eq!(report, scan(), "the index has missed a change");
        report
    }

    fn is_large(&self, topic: TopicKey) -> bool {
        let topic = self.replica.topics().try_get(topic);
        topic.is_some_and(|topic| topic.members.len() > self.limits.at_once.get())
    }

    pub(super) fn handle_report(&mut self, peer: NodeId, report: Report, now: Instant) {
        match self.replica.missing(&report.as_of) {
            Some(missing) => self.peers.entry(peer).or_default().held_reports.hold(report, missing),
            None => self.accept_report(peer, report, now),
        }
    }

    /// Applies the waiting reports whose operations have all arrived. With `origin`, only its journal has grown.
    pub(super) fn release_reports(&mut self, origin: Option<NodeId>, now: Instant) {
        let mut ready = Vec::new();
        for (&node, peer) in &mut self.peers {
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
        if self.is_large(topic) || self.large.deferred.contains_key(&(topic, peer)) {
            self.replica.topics_mut().schedule_check(topic);
        }
        let Some(deferred) = self.large.deferred.get_mut(&(topic, peer)) else {
            if self.is_large(topic) {
                self.large.deferred.insert((topic, peer), None);
            }
            return self.apply_report(peer, topic, &report, ..);
        };
        if self.watches.wait_for(topic, &report.common) {
            return self.apply_report(peer, topic, &report, ..);
        }
        let is_news = |older: &Report| older.topic == report.topic && !report.replaces(older);
        let displaced = deferred.take().filter(is_news);
        *deferred = Some(report);
        if let Some(older) = displaced {
            self.apply_report(peer, topic, &older, ..);
        }
    }

    /// Applies the deferred reports on a topic. Returns how many members that has looked at.
    pub(super) fn apply_deferred_reports(&mut self, topic: TopicKey) -> usize {
        let [first, last] = [0, u64::MAX].map(|node| (topic, NodeId::from_bits(node)));
        let deferred: Vec<_> = self.large.deferred.extract_if(first..=last, |_, _| true).collect();
        let mut members = 0;
        for ((_, peer), report) in deferred {
            // The key may belong to another topic by now.
            if let Some(report) =
                report.filter(|report| self.replica.topics().find(&report.topic) == Some(topic))
            {
                self.apply_report(peer, topic, &report, ..);
                self.large.deferred.insert((topic, peer), None); // More will probably follow.
                self.replica.topics_mut().schedule_check(topic);
                members += self.replica.topics().get(topic).members.len();
            }
        }
        members
    }

    /// Applies what deferred reports say about a session, before this node claims it.
    pub(super) fn apply_deferred_reports_to(&mut self, session: SessionId) {
        let Some(owner) = self.replica.session(session).map(|it| it.claim.node) else { return };
        for topic in self.replica.topics_of(session).to_vec() {
            if let Some(report) =
                self.large.deferred.get_mut(&(topic, owner)).and_then(Option::take)
                && report.topic == self.replica.topics().get(topic).name
            {
                self.apply_report(owner, topic, &report, session..=session);
                self.large.deferred.insert((topic, owner), Some(report));
            }
        }
    }

    fn apply_report(
        &mut self,
        peer: NodeId,
        topic: TopicKey,
        report: &Report,
        sessions: impl RangeBounds<SessionId>,
    ) {
        let members = self.replica.topics().get(topic).members.range(sessions);
        let news = members.filter_map(|(&id, member)| {
            if member.acknowledged.includes(report.listed(id)) {
                return None; // Most reports repeat an earlier one, and looking up a session costs more than this.
            }
            Some((id, report.position_of(peer, self.replica.session(id)?, member)?))
        });
        for (session, position) in news.collect::<Vec<_>>() {
            self.replica.acknowledge(session, topic, position);
            self.look_at_session(session);
            self.note_progress(topic);
        }
    }
}
