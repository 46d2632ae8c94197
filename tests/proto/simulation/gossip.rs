//! Simulated membership: which nodes each node believes to be alive.
//!
//! Gossip reaches every node that can be reached through others. News takes a while, and news of a death
//! takes longer than news of a start. Some news is wrong.

use exosphere::proto::Position;

use super::{
    Checked,
    world::{Micros, PlannedEvent, World},
};

/// How often nodes update what they believe of each other.
const TICK: Micros = 250_000;

/// For how long pushes wait for a peer that has joined or returned, and is still catching up.
const NEWCOMER_AWAITED_FOR: Micros = 2_000_000;

/// How long an acknowledgement may wait for its connection. It tells of the time at which the node has decided on it.
const WRITTEN_WITHIN: Micros = 1_000_000;

/// The belief of one node about another.
#[derive(Debug, Default)]
pub(super) struct View {
    /// True if it believes that the other is alive.
    pub(super) live: bool,
    /// Since when it has believed that.
    pub(super) since: Micros,
    /// When the other has first reported since then that it lacks nothing of this node.
    pub(super) caught_up_at: Option<Micros>,
    /// When it will change its belief, unless the situation changes before.
    due: Option<Micros>,
    /// Until when it wrongly suspects that the other is dead.
    pub(super) suspected_until: Micros,
}

impl World {
    /// Updates what all nodes believe of each other, and their links.
    pub(super) fn tick(&mut self) -> Checked {
        self.plan(TICK, PlannedEvent::Tick);
        self.tend_links()?;
        let group = self.groups();
        self.give_up();
        for node in self.alive() {
            if !self.is_awake(node) {
                continue;
            }
            for other in 0..self.nodes.len() {
                if other != node {
                    self.look(node, other, group[node] == group[other])?;
                }
            }
            if !self.is_gone(node) {
                self.watch_members(node)?;
            }
        }
        self.end_forks();
        self.check_push_latency()
    }

    /// Returns whether one of two nodes wrongly believes that the other is dead.
    pub(super) fn is_suspected(&self, a: usize, b: usize) -> bool {
        [(a, b), (b, a)].iter().any(|way| self.views[way].suspected_until > self.now)
    }

    /// Returns whether a node has believed for a while that another is alive.
    pub(super) fn has_been_live(&self, node: usize, other: usize) -> bool {
        let view = &self.views[&(node, other)];
        view.live && view.since + WRITTEN_WITHIN < self.now
    }

    /// Notes that a node hears what another has stored.
    pub(super) fn note_have(&mut self, node: usize, other: usize, have: &Position) {
        if have.includes(self.core(node).replica().applied()) {
            let view = self.views.get_mut(&(node, other)).expect("each pair has a view");
            view.caught_up_at.get_or_insert(self.now);
        }
    }

    /// Returns whether a node may have decided on an acknowledgement without another that has joined or returned,
    /// because that had not caught up in time.
    pub(super) fn was_late_newcomer(&self, node: usize, other: usize) -> bool {
        let view = &self.views[&(node, other)];
        let late_from = view.since + NEWCOMER_AWAITED_FOR;
        let was_just_late = |until| late_from <= until && self.now <= until + WRITTEN_WITHIN;
        was_just_late(view.caught_up_at.unwrap_or(self.now))
    }

    fn look(&mut self, node: usize, other: usize, in_reach: bool) -> Checked {
        let view = &self.views[&(node, other)];
        let looks_alive = in_reach && self.is_awake(other) && view.suspected_until <= self.now;
        let due = match (looks_alive == view.live, view.due) {
            (true, _) => None,
            (false, None) => {
                let latest = if looks_alive { 600 } else { 2_500 };
                Some(self.now + self.dice.between(0, latest * 1_000))
            }
            (false, Some(due)) if due > self.now => Some(due),
            (false, Some(_)) => {
                let view = self.views.get_mut(&(node, other)).expect("each pair has a view");
                (view.live, view.since, view.due) = (looks_alive, self.now, None);
                view.caught_up_at = None;
                return self.believe(node, other, looks_alive);
            }
        };
        self.views.get_mut(&(node, other)).expect("each pair has a view").due = due;
        Ok(())
    }

    /// Records nodes that died so long ago that no node waits for their operations any more.
    fn give_up(&mut self) {
        let is_long = |died: Micros| self.now - died >= 9_000_000;
        let gone = self.nodes.iter().filter(|node| node.died_at.is_some_and(is_long));
        self.truth.given_up.extend(gone.map(|node| node.id));
    }

    fn believe(&mut self, node: usize, other: usize, live: bool) -> Checked {
        let (id, now) = (self.nodes[other].id, self.instant());
        self.say(|| {
            format!("n{node} believes that n{other} is {}", ["dead", "alive"][live as usize])
        });
        if !live && self.is_alive(other) {
            self.seen.suspected += 1;
        }
        match live {
            true => self.core_mut(node).handle_live(id, now),
            false => self.core_mut(node).handle_dead(id, now),
        }
        self.after(node)
    }

    /// Returns a number for each node. Nodes that can reach each other, directly or through others, have
    /// the same number.
    fn groups(&self) -> Vec<usize> {
        let mut group: Vec<usize> = (0..self.nodes.len()).collect();
        for &(a, b) in self.pairs.keys() {
            if self.is_sound(a, b) && group[a] != group[b] {
                let (from, to) = (group[b], group[a]);
                group.iter_mut().filter(|group| **group == from).for_each(|group| *group = to);
            }
        }
        group
    }
}

#[test]
fn an_acknowledgement_may_be_written_just_after_a_late_peer_has_caught_up() {
    let mut world = World::without_faults();
    let view = world.views.get_mut(&(0, 1)).expect("each pair has a view");
    (view.since, view.caught_up_at) = (world.now - NEWCOMER_AWAITED_FOR, Some(world.now));
    world.now += WRITTEN_WITHIN;
    assert!(world.was_late_newcomer(0, 1));
    world.now += 1;
    assert!(!world.was_late_newcomer(0, 1));
}
