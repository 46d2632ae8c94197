//! The start of nodes, their members and their impediments, driven as a whole node does it.

use std::{collections::BTreeSet, net::SocketAddr};

use exosphere::proto::{Act, Impediments, MemberFacts, Refused, Search, Stage};

use super::{
    Checked, violated,
    world::{Micros, SECOND, World},
};
use crate::excuses::{Excuse, ExcuseCounts};

/// How long a new node looks for its cluster: if no other node runs, and if discovery names one.
const ANSWERS_WITHIN: Micros = 3 * SECOND;
const DISCOVERED_PEER_WAIT: Micros = 60 * SECOND;

impl World {
    /// Tells a node what gossip and discovery know, and sends its clients away if it may not serve them.
    pub(super) fn watch_members(&mut self, node: usize) -> Checked {
        let now = self.instant();
        for peer in self.alive() {
            // Gossip takes a while.
            if peer != node && self.views[&(node, peer)].live && self.dice.chance(600) {
                let (id, announced) =
                    (self.nodes[peer].id, self.core(peer).impediments().announced());
                self.core_mut(node).handle_impediments(id, announced, now);
            }
        }
        let longest = if self.alive().len() > 1 { DISCOVERED_PEER_WAIT } else { ANSWERS_WITHIN };
        let is_linked = self.wires.iter().any(|(&(from, _), wire)| from == node && wire.up);
        let state = &mut self.nodes[node];
        state.is_searching &= !is_linked && self.now < state.started_at + longest;
        let search = Search { is_going_on: state.is_searching, is_too_small: false };
        let facts = self.member_facts(node);
        let core = self.core_mut(node);
        core.set_now(now);
        let stage = core.handle_search(search, now);
        core.check_members(&facts, now);
        let impediments = core.impediments();
        let before = std::mem::replace(&mut self.nodes[node].condition, (stage, impediments));
        if before.1 != impediments {
            self.say(|| format!("n{node} has the impediments {impediments:?}"));
        }
        if !impediments.allows(Act::Serve) {
            self.send_clients_away(node)?;
        }
        self.after(node)
    }

    pub(super) fn member_facts(&self, node: usize) -> MemberFacts {
        let seen =
            (0..self.nodes.len()).filter(|&other| other == node || self.views[&(node, other)].live);
        let addr =
            |other: usize| SocketAddr::from(([127, 0, 0, 1], self.nodes[other].machine as u16));
        MemberFacts {
            addrs: seen.map(|other| (self.nodes[other].id, addr(other))).collect(),
            is_admitted: true,
        }
    }

    /// Returns the result of a publish or a write, or `None` if its node has refused it as stopped.
    pub(super) fn unless_stopped<T>(
        &mut self,
        node: usize,
        result: Result<T, Refused>,
    ) -> Checked<Option<T>> {
        assert!(matches!(result, Ok(_) | Err(Refused::Stopped)), "no limit is reached");
        self.check_work(node, result.is_ok())?;
        Ok(result.ok())
    }

    /// Checks rule S17 for work that a node has taken or refused: a node in a minority takes none.
    pub(super) fn check_work(&mut self, node: usize, is_taken: bool) -> Checked {
        let is_seen = |other: &usize| *other == node || self.views[&(node, *other)].live;
        let seen = (0..self.nodes.len()).filter(is_seen).count();
        let is_member = |other: &usize| self.core(node).is_member(self.nodes[*other].id);
        // A later node may share its place with a live member, which it has taken for dead.
        let others =
            (0..self.faults.nodes).filter(|&other| self.is_alive(other) && !is_seen(&other));
        let absent = others.filter(is_member).count();
        let is_first = (self.faults.nodes..self.nodes.len()).all(|other| !is_seen(&other));
        if is_taken && is_first && absent > seen {
            return violated("S17 stopped", format!("n{node} works with {seen} against {absent}"));
        }
        // Until a third node starts, neither of two can tell a partition from a death.
        if !is_taken && self.nodes.len() <= 2 {
            return violated("S17 stopped", format!("n{node} refuses work as one of two nodes"));
        }
        self.seen.refused += u64::from(!is_taken);
        Ok(())
    }

    /// Checks rule L10: no impediment remains, and all nodes miss exactly the dead members that no node has replaced.
    pub(super) fn check_members(&self, excused: &mut ExcuseCounts) -> Checked {
        let mut first = None;
        for node in self.alive() {
            let (core, condition) = (self.core(node), self.nodes[node].condition);
            if condition != (Stage::Done, Impediments::NONE) {
                return violated(
                    "L10 able",
                    format!("n{node} has {condition:?}, and sees {:?}", core.headcount()),
                );
            }
            let missing = core.missing_members(self.instant());
            let missing = BTreeSet::from_iter(missing.iter().filter_map(|it| self.index_of(it.id)));
            let is_member = |other: &usize| core.is_member(self.nodes[*other].id);
            // A node that has never met another one writes no record.
            let alone = (!core.has_members()).then_some(node);
            let members = BTreeSet::from_iter((0..self.nodes.len()).filter(is_member).chain(alone));
            let alive = BTreeSet::from_iter(self.alive());
            if members != &alive | &missing
                || !alive.is_disjoint(&missing)
                || *first.get_or_insert(missing.clone()) != missing
            {
                return violated(
                    "L10 able",
                    format!("n{node} misses {missing:?} of {members:?}, another {first:?}"),
                );
            }
        }
        let missing = first.unwrap_or_default();
        let unreplaced = self.unreplaced.filter(|&(_, started)| started == self.nodes.len());
        if let Some((node, _)) = unreplaced.filter(|(node, _)| !missing.contains(node)) {
            return violated("L10 able", format!("nobody misses n{node}"));
        }
        let surplus = (self.alive().len() + missing.len()).saturating_sub(self.faults.nodes);
        // The successor of a node that leaves may meet it, and then takes a new place.
        let left = self.nodes.iter().filter(|node| node.leaving).count();
        // So does a node that starts empty, and dies before it knows who is missing.
        let later = &self.nodes[self.faults.nodes..];
        let died = later.iter().filter(|node| node.started_empty && node.core.is_none()).count();
        if surplus > left + died {
            return violated("L10 able", format!("{missing:?} are missing, {surplus} too many"));
        }
        for at in 0..surplus.min(missing.len()) {
            excused.cover(if at < left { Excuse::GoodbyeLost } else { Excuse::NodeDied });
        }
        Ok(())
    }
}
