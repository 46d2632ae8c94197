//! Decides whether a death or a fork excuses a push that runs twice or out of order.

use exosphere::{
    id::{MessageId, SessionId},
    proto::OpenPush,
};

use super::{push_records::PushRecord, world::World};
use crate::excuses::Excuse;

impl World {
    /// Records what the survivors of a node know.
    pub(super) fn note_death(&mut self, node: usize) {
        let known = |other| (other, self.core(other).replica().known().clone());
        let survivors =
            self.alive().into_iter().filter(|&other| other != node).map(known).collect();
        self.fault_log.record_death(node, survivors, self.now);
    }

    /// Records the forks of the sessions that `node` owns.
    pub(super) fn note_forks(&mut self, node: usize) {
        for other in self.alive() {
            if other == node || !self.are_apart(node, other) {
                continue;
            }
            self.fault_log.record_apart(node, other, self.now);
            let sessions = self.core(node).replica().sessions().map(|known| known.id);
            let owned = sessions.filter(|&session| self.owns(node, session));
            let forked: Vec<_> =
                owned.filter(|&session| self.is_involved(node, other, session)).collect();
            for session in forked {
                self.forks.entry(session).or_default().extend([node, other]);
            }
        }
    }

    /// Ends the forks whose nodes are together again, and agree on the session and its pushes.
    pub(super) fn end_forks(&mut self) {
        let mut forks = std::mem::take(&mut self.forks);
        forks.retain(|&session, nodes| {
            let (nodes, dead): (Vec<_>, Vec<_>) =
                nodes.iter().copied().partition(|&node| self.is_alive(node));
            let differs = |a: usize, b: usize| {
                self.are_apart(a, b)
                    || self.is_involved(a, b, session)
                    || self.is_involved(b, a, session)
            };
            let others = self.alive();
            nodes.iter().any(|&a| {
                others.iter().any(|&b| a != b && differs(a, b))
                    || dead.iter().any(|&b| self.has_yet_to_learn(a, b, session))
            })
        });
        self.forks = forks;
    }

    /// Returns whether a session is forked, and `node` is one of those that had it.
    pub(super) fn is_forked(&self, session: SessionId, node: usize) -> bool {
        self.forks.get(&session).is_some_and(|nodes| nodes.contains(&node))
    }

    /// Returns whether a node has died or said goodbye.
    pub(super) fn is_gone(&self, node: usize) -> bool {
        self.fault_log.has_died(node)
    }

    /// Returns why `node` cannot be expected to have an operation on a session, if there is a reason.
    pub(super) fn excuse_for_lacking(
        &self,
        node: usize,
        session: SessionId,
        id: MessageId,
    ) -> Option<Excuse> {
        let origin = self.index_of(id.origin)?;
        if self.has_died_with_its_node(node, id) {
            Some(Excuse::NodeDied)
        } else {
            self.is_forked(session, origin).then_some(Excuse::Fork)
        }
    }

    /// Returns whether the origin of an operation is gone, and none of the nodes that had it then has stayed with `node`.
    pub(super) fn has_died_with_its_node(&self, node: usize, id: MessageId) -> bool {
        let Some(origin) = self.index_of(id.origin) else { return false };
        self.fault_log.has_died_unreported(origin, Some(id), node)
    }

    /// Returns whether one of two live nodes does not take the other for alive, or no third node connects them.
    fn are_apart(&self, a: usize, b: usize) -> bool {
        let is_linked = |a: usize, b: usize| self.wires[&(a, b)].up && self.wires[&(b, a)].up;
        let connects = |via: usize| {
            via != a
                && via != b
                && [a, b].iter().all(|&end| is_linked(end, via) && self.is_sound(end, via))
        };
        let is_connected = is_linked(a, b) || self.alive().into_iter().any(connects);
        !(self.views[&(a, b)].live && self.views[&(b, a)].live && is_connected)
    }

    /// Returns whether `dead` has finished a push of a session, and a survivor has yet to tell `node` of that.
    fn has_yet_to_learn(&self, node: usize, dead: usize, session: SessionId) -> bool {
        let mut finished = self.truth.pushes.of(session).flat_map(|push| &push.finished);
        finished.any(|&id| {
            self.index_of(id.origin) == Some(dead)
                && !self.core(node).replica().known().covers(id)
                && !self.has_died_with_its_node(node, id)
        })
    }

    fn owns(&self, node: usize, session: SessionId) -> bool {
        self.core(node).replica().owner(session) == Some(self.core(node).id())
    }

    /// Returns whether `other` owns a session, or has done something for its pushes that `node` does not know to be over.
    fn is_involved(&self, node: usize, other: usize, session: SessionId) -> bool {
        let (replica, origin) = (self.core(node).replica(), self.core(other).id());
        let is_news = |id: &MessageId| id.origin == origin && !replica.known().covers(*id);
        let has_news = |push: &PushRecord| push.accepted.iter().chain(&push.finished).any(is_news);
        let has_begun = |push: &OpenPush| {
            self.truth.pushes.all[&(session, push.key.clone())].begun.contains(&other)
        };
        self.owns(other, session) && replica.owner(session) != Some(origin)
            || replica.inbox(session).is_some_and(|inbox| inbox.open().any(has_begun))
            || self.truth.pushes.of(session).any(has_news)
    }
}
