//! Faults of nodes and links.

use exosphere::proto::Impediment;

use super::{
    Checked,
    world::{Micros, PlannedEvent, SECOND, World},
};

/// A fault of a node or a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultKind {
    Crash,
    Cut,
    CutOneWay,
    Leave,
    Partition,
    Pause,
    PowerCut,
    Reset,
    Slow,
    Suspect,
}

impl FaultKind {
    pub(super) const ALL: [Self; 10] = [
        Self::Crash,
        Self::Cut,
        Self::CutOneWay,
        Self::Leave,
        Self::Partition,
        Self::Pause,
        Self::PowerCut,
        Self::Reset,
        Self::Slow,
        Self::Suspect,
    ];
}

/// How long a node takes to leave.
const LEAVES_WITHIN: Micros = 400_000;

impl World {
    /// Causes a random fault, and plans the next one.
    pub(super) fn inject_fault(&mut self) -> Checked {
        if !self.chaos {
            return Ok(());
        }
        let most = self.faults.every;
        self.plan_within(most, PlannedEvent::Fault);
        let weights = self.faults.fault_weights;
        let Some(kind) = self.dice.weighted(&weights) else {
            return Ok(());
        };
        let alive = self.alive();
        let (Some(a), Some(b)) = (self.dice.pick(&alive), self.dice.pick(&alive)) else {
            return Ok(());
        };
        let kind = FaultKind::ALL[kind];
        // Of two nodes, one ends once. Larger clusters keep two.
        let is_last =
            alive.len() <= if self.faults.nodes == 2 && self.seen.died == 0 { 1 } else { 2 };
        match kind {
            FaultKind::Crash if !is_last => {
                self.seen.left_alone += u64::from(alive.len() == 2);
                return self.crash(a);
            }
            // A second one would leave the nodes no time for other faults.
            FaultKind::PowerCut
                if self.faults.has_stores && self.nodes.len() < 2 * self.faults.nodes =>
            {
                return alive.into_iter().try_for_each(|node| self.crash(node));
            }
            FaultKind::Pause => self.pause_node(a),
            FaultKind::Leave if !is_last && self.is_awake(a) => return self.leave_cluster(a),
            FaultKind::Partition => self.partition(&alive),
            FaultKind::Cut if a != b => self.cut(&[(a, b), (b, a)]),
            FaultKind::CutOneWay if a != b => self.cut(&[(a, b)]),
            FaultKind::Reset if a != b && self.wires[&(a, b)].up && self.is_awake(a) => {
                return self.link_down(a, b);
            }
            FaultKind::Slow if a != b => self.slow_down(a, b),
            FaultKind::Suspect if a != b => self.suspect(a, b, &alive),
            _ => {}
        }
        Ok(())
    }

    fn crash(&mut self, node: usize) -> Checked {
        self.say(|| format!("n{node} crashes"));
        if !self.nodes[node].leaving {
            self.plan_successor(node);
        }
        self.end_node(node)
    }

    /// Stops a node for a while, for less time than dead nodes are remembered. Its messages wait.
    fn pause_node(&mut self, node: usize) {
        let longest = self.dice.pick(&[1, 3, 8]).unwrap_or(2);
        let until = self.now + self.dice.between(1, longest) * SECOND;
        self.say(|| format!("n{node} pauses"));
        let paused_until = &mut self.nodes[node].paused_until;
        *paused_until = until.max(*paused_until);
    }

    /// Makes a node leave on purpose: it sends its clients away, writes its journal, and stops.
    fn leave_cluster(&mut self, node: usize) -> Checked {
        if self.nodes[node].leaving {
            return Ok(());
        }
        self.say(|| format!("n{node} leaves"));
        self.nodes[node].leaving = true;
        let now = self.instant();
        self.core_mut(node).set_impediment(Impediment::Draining, true, now);
        self.send_clients_away(node)?;
        // The node waits only for a fixed time. Operations that it has not sent by then are lost, as in a
        // crash.
        self.plan(300_000, PlannedEvent::Farewell { node });
        self.plan(LEAVES_WITHIN, PlannedEvent::Depart { node });
        self.plan_successor(node);
        Ok(())
    }

    pub(super) fn send_clients_away(&mut self, node: usize) -> Checked {
        for connection in 0..self.connections.len() {
            if self.connections[connection].node == node && self.connections[connection].server_open
            {
                self.detach(connection)?;
                self.plan_within(200, PlannedEvent::HangUp { connection });
            }
        }
        Ok(())
    }

    /// Plans the start of a node in the place of one that is about to end, mostly from its store.
    fn plan_successor(&mut self, node: usize) {
        let is_kept = self.faults.has_stores && self.dice.chance(850);
        let stays_alone = self.faults.nodes == 2
            && self.alive().len() == 2
            && self.nodes.iter().all(|node| !node.leaving)
            && !self.faults.has_stores
            && self.dice.chance(300);
        if stays_alone {
            let knows = |other| other == node || self.core(other).is_member(self.nodes[node].id);
            let is_missed = !self.nodes[node].leaving && self.alive().into_iter().all(knows);
            self.unreplaced = is_missed.then_some((node, self.nodes.len()));
            return;
        }
        self.nodes[node].disk.is_kept = is_kept;
        let earliest = if is_kept { LEAVES_WITHIN + 1 } else { 0 };
        let delay = self.dice.between(earliest, 4 * SECOND);
        self.plan(delay, PlannedEvent::Start { predecessor: node });
    }

    fn partition(&mut self, alive: &[usize]) {
        let sides: Vec<_> = alive.iter().map(|&node| (node, self.dice.chance(500))).collect();
        self.say(|| format!("a partition: {sides:?}"));
        let mut ways = Vec::new();
        for &(a, side) in &sides {
            ways.extend(sides.iter().filter(|(_, other)| *other != side).map(|&(b, _)| (a, b)));
        }
        self.cut(&ways);
    }

    fn cut(&mut self, ways: &[(usize, usize)]) {
        let longest = self.faults.longest_cut;
        let until = self.now + self.dice.between(100, longest) * 1_000;
        let seconds = (until - self.now) as f64 / SECOND as f64;
        self.say(|| format!("cut for {seconds:.1} s: {ways:?}"));
        for way in ways {
            let wire = self.wires.get_mut(way).expect("there is a wire each way");
            wire.blocked_until = wire.blocked_until.max(until);
        }
    }

    fn slow_down(&mut self, from: usize, to: usize) {
        let until = self.now + self.dice.between(1, 6) * SECOND;
        self.say(|| format!("the way from n{from} to n{to} is slow"));
        self.wires.get_mut(&(from, to)).expect("there is a wire each way").slow_until = until;
    }

    /// Makes one node, or all nodes, wrongly suspect that another is dead.
    fn suspect(&mut self, node: usize, suspect: usize, alive: &[usize]) {
        let until = self.now + self.dice.between(1, 8) * SECOND;
        let all = self.dice.chance(300);
        self.say(|| format!("n{node} (all: {all}) cannot see n{suspect}"));
        for &other in alive {
            if other != suspect && (all || other == node) {
                let view = self.views.get_mut(&(other, suspect)).expect("each pair has a view");
                view.suspected_until = until;
            }
        }
    }
}

#[test]
fn pushes_keep_their_order_while_the_pause_of_their_node_is_prolonged() {
    let mut world = World::without_faults();
    let connection = world.clients[0].connection.expect("the client is connected");
    let node = world.connections[connection].node;
    let start = world.now;
    for tenths in [4, 8] {
        world.nodes[node].paused_until = start + tenths * SECOND / 10;
        world.push(0, connection);
        world.run_until(world.now + SECOND / 10).expect("no rule is broken");
    }
    world.run_until(start + 2 * SECOND).expect("no rule is broken");

    let pushes = world.truth.pushes.all.values();
    let accepted = Vec::from_iter(pushes.map(|push| push.accepted[0]));
    assert!(accepted.len() == 2 && accepted.is_sorted(), "{accepted:?}");
}
