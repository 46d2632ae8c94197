//! Keeps progress reports (read positions of sessions) cheap in large topics.
//!
//! A topic is large if it has more than `CoreLimits::at_once` members. Reports on it would cost too much if each
//! scanned all members. So the sender keeps a [`ProgressIndex`]. While reports keep coming, the receiver applies only
//! the latest at each sweep. A receipt that waits, or a session that moves, gets its part of the report applied at
//! once.

use std::collections::BTreeMap;

use crate::{
    id::{NodeId, SessionId},
    proto::{
        Replica, TopicKey, Topics,
        progress::{ProgressIndex, Report},
    },
};

/// On how many topics reports are repeated at a time. With more, a busy node would do little else.
const MAX_REPEATED: usize = 1_024;

/// The progress indexes and deferred reports of large topics.
#[derive(Debug, Default)]
pub(crate) struct LargeTopics {
    /// The positions of this node's sessions.
    own_progress: BTreeMap<TopicKey, ProgressIndex>,
    /// The last topic whose report was repeated, if others are still to come.
    last_repeated_topic: Option<TopicKey>,
    /// The peers that have reported since the last sweep, each with its report that is not applied yet.
    deferred_reports: BTreeMap<(TopicKey, NodeId), Option<Report>>,
}

impl LargeTopics {
    pub(crate) fn is_indexed(&self, topic: TopicKey) -> bool {
        self.own_progress.contains_key(&topic)
    }

    /// Drops all indexes, because many positions change at once.
    pub(crate) fn clear_indexes(&mut self) {
        self.own_progress.clear();
    }

    /// Updates a session's read position in the index that a large topic keeps of this node's sessions. Removes it
    /// there if the session has left or moved to another node. Returns true if an indexed position has changed or was
    /// removed, so that peers need a new report. Returns false if the topic has no index.
    pub(crate) fn index(&mut self, session: SessionId, topic: TopicKey, replica: &Replica) -> bool {
        let Some(index) = self.own_progress.get_mut(&topic) else { return false };
        let is_own = replica.owner(session) == Some(replica.origins().own());
        let open = replica.topics().try_get(topic).filter(|_| is_own);
        let position = open.and_then(|open| Some(&open.members.get(&session)?.acknowledged));
        // Peers know the position of a new member from its join or its claim.
        index.set(session, position).is_some_and(|old| Some(&old) != position)
    }

    /// Returns a report on how far this node's sessions have read `topic`, if it has any there, and the topic has
    /// ever had a message.
    ///
    /// A topic with up to `at_once` members is scanned. A larger one gets an index, so that later reports need no scan.
    pub(crate) fn report_on(
        &mut self,
        key: TopicKey,
        replica: &Replica,
        at_once: usize,
    ) -> Option<Report> {
        let topic = replica.topics().try_get(key).filter(|topic| !topic.log.is_unused())?;
        let own = topic.members.iter().filter_map(|(&id, member)| {
            let session = replica.session(id)?;
            (session.claim.node == replica.origins().own()).then_some((id, &member.acknowledged))
        });
        let as_of = replica.known();
        let scan = || Report::of(as_of.clone(), topic.name.clone(), own.clone());
        if topic.members.len() <= at_once {
            self.own_progress.remove(&key);
            return scan();
        }
        let index = self.own_progress.entry(key).or_insert_with(|| {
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

    /// Returns the next topics whose reports are repeated.
    pub(crate) fn next_repeated(&mut self, topics: &Topics) -> Vec<TopicKey> {
        let unsettled: Vec<_> =
            topics.unsettled(self.last_repeated_topic).take(MAX_REPEATED).collect();
        self.last_repeated_topic = unsettled.get(MAX_REPEATED - 1).copied();
        unsettled
    }

    /// Returns whether a peer's next report on a topic will be deferred.
    pub(crate) fn defers(&self, topic: TopicKey, peer: NodeId) -> bool {
        self.deferred_reports.contains_key(&(topic, peer))
    }

    /// Defers a peer's reports on a topic from now until the next sweep.
    pub(crate) fn begin_deferring(&mut self, topic: TopicKey, peer: NodeId) {
        self.deferred_reports.insert((topic, peer), None);
    }

    /// Defers a report. Returns the previously deferred report if the new one does not supersede it. The caller must
    /// apply that now.
    pub(crate) fn defer(
        &mut self,
        topic: TopicKey,
        peer: NodeId,
        report: Report,
    ) -> Option<Report> {
        let deferred = self.deferred_reports.entry((topic, peer)).or_default();
        let displaced =
            deferred.take().filter(|older| older.topic == report.topic && !report.replaces(older));
        *deferred = Some(report);
        displaced
    }

    /// Takes a peer's deferred report on a topic. Its later ones are still deferred.
    pub(crate) fn take(&mut self, topic: TopicKey, peer: NodeId) -> Option<Report> {
        self.deferred_reports.get_mut(&(topic, peer))?.take()
    }

    /// Takes all deferred reports on a topic, and stops deferring.
    pub(crate) fn take_all(&mut self, topic: TopicKey) -> Vec<(NodeId, Report)> {
        let [first, last] = [0, u64::MAX].map(|node| (topic, NodeId::from_bits(node)));
        let deferred = self.deferred_reports.extract_if(first..=last, |_, _| true);
        deferred.filter_map(|((_, peer), report)| Some((peer, report?))).collect()
    }
}
