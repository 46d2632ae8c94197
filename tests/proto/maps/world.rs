//! The machines of one seed, their faults, and the record of their writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use exosphere::{
    id::{MessageId, NodeId, TopicName},
    proto::{Core, CoreLimits, Position, dice::Dice, wire::maps::EntryName},
};

use crate::{
    driver::{Driver, Store},
    seeds,
};

/// A node whose clock is wrong writes only to the first of these.
pub(crate) const TOPICS: [&str; 2] = ["/a", "/a/b"];
const KEYS: usize = 5;
const STEP: Duration = Duration::from_millis(100);
const NOTICED_AFTER: Duration = Duration::from_secs(2);
const TODAY: Duration = Duration::from_secs(1_800_000_000);

/// What kind of cluster a seed has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    machines: usize,
    steps: usize,
    has_wrong_clocks: bool,
    pub(crate) has_few_tombstones: bool,
    has_short_journals: bool,
    /// True if one machine is off while the others restart a hundred times.
    has_forgotten_disk: bool,
    /// How often each side of a long partition restarts a node.
    restarts_apart: Option<[usize; 2]>,
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Self {
        let mut dice = Dice::new(!seed);
        Self {
            machines: 3 + dice.below(2),
            steps: 50 + dice.below(500),
            has_wrong_clocks: dice.chance(400),
            has_few_tombstones: dice.chance(600),
            has_short_journals: dice.chance(400),
            has_forgotten_disk: seed % 50 == 7,
            restarts_apart: (seed % 50 == 8).then(|| {
                let mut restarts = [60 + dice.below(80), [0, 2, 130][dice.below(3)]];
                restarts.rotate_left(dice.below(2));
                restarts
            }),
        }
    }
}

/// One write or removal. A write's value is its place in the record.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) id: MessageId,
    pub(crate) topic: &'static str,
    pub(crate) key: String,
    pub(crate) is_removal: bool,
    pub(crate) at: Instant,
    pub(crate) has_wrong_clock: bool,
    /// The earlier writes of the key, by their places.
    earlier: Vec<usize>,
    /// Those that its node had applied.
    pub(crate) seen: Vec<usize>,
    /// True once a disk has it.
    pub(crate) is_stored: bool,
    /// Those that a disk has had and replaced, by the time that it had this one.
    pub(crate) stored_with: BTreeSet<usize>,
}

#[derive(Default)]
struct Machine {
    node: Option<NodeId>,
    has_wrong_clock: bool,
    store: Store,
    /// The most that its nodes have known, also of origins that positions have forgotten.
    known: Position,
    known_on_disk: Position,
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) driver: Driver,
    pub(crate) writes: Vec<Write>,
    dice: Dice,
    begun: Instant,
    machines: Vec<Machine>,
    /// Until when the link between two machines is cut.
    cuts: BTreeMap<(usize, usize), Instant>,
    /// When which node takes which other one for dead, unless they have a link by then.
    deaths: Vec<(Instant, NodeId, NodeId)>,
}

impl World {
    pub(crate) fn new(seed: u64, plan: Plan) -> Self {
        let mut driver = Driver::new();
        driver.now += Duration::from_secs(3_600);
        Self {
            plan,
            begun: driver.now,
            driver,
            writes: Vec::new(),
            dice: Dice::new(seed),
            machines: (0..plan.machines).map(|_| Machine::default()).collect(),
            cuts: BTreeMap::new(),
            deaths: Vec::new(),
        }
    }

    pub(crate) fn run(&mut self) {
        self.settle();
        for _ in 0..self.plan.steps {
            self.cause_fault();
            self.work();
        }
        if self.plan.has_forgotten_disk {
            self.settle();
            self.kill(0);
            for round in 0..100 {
                self.restart(&[1 + round % (self.plan.machines - 1)]);
            }
        }
        if let Some(restarts) = self.plan.restarts_apart {
            self.settle();
            self.restart_apart(restarts);
        }
        self.settle();
    }

    /// Splits the machines in two. Both sides write, and restart some or all of their nodes in turn.
    fn restart_apart(&mut self, restarts: [usize; 2]) {
        let sides = [0..self.plan.machines / 2, self.plan.machines / 2..self.plan.machines];
        let until = self.driver.now + Duration::from_hours(24);
        for at in sides[0].clone() {
            for other in sides[1].clone() {
                self.cuts.extend([((at, other), until), ((other, at), until)]);
            }
        }
        (0..20).for_each(|_| self.work());
        let restarting = sides.clone().map(|side| 1 + self.dice.below(side.len()));
        for round in 0..restarts[0].max(restarts[1]) {
            let due = (0..2).filter(|&side| round < restarts[side]);
            let due = due.map(|side| sides[side].start + round % restarting[side]);
            self.restart(&due.collect::<Vec<_>>());
        }
    }

    /// Restarts some machines, and lets their nodes catch up and write.
    fn restart(&mut self, machines: &[usize]) {
        for &at in machines {
            self.kill(at);
            self.start(at);
        }
        (0..40).for_each(|_| self.step());
        for &at in machines {
            self.write(at);
        }
        self.work();
        (0..20).for_each(|_| self.step());
    }

    /// Starts all machines, mends all links, and waits.
    fn settle(&mut self) {
        self.cuts.clear();
        for at in 0..self.plan.machines {
            self.start(at);
        }
        (0..600).for_each(|_| self.step());
    }

    fn cause_fault(&mut self) {
        let (at, other) =
            (self.dice.below(self.plan.machines), self.dice.below(self.plan.machines));
        let until = self.driver.now + STEP * [3, 30, 300][self.dice.below(3)];
        match self.dice.below(100) {
            0 | 1 => self.kill(at),
            2..=7 => self.start(at),
            8 => (0..self.plan.machines).for_each(|at| self.kill(at)),
            9 | 10 => self.cuts.extend([((at, other), until), ((other, at), until)]),
            11 | 12 => {
                for other in 0..self.plan.machines {
                    self.cuts.extend([((at, other), until), ((other, at), until)]);
                }
            }
            13 => {
                let (clock, now) = (self.clock(at), self.driver.now);
                if let Some(node) = self.machines[at].node {
                    self.driver.core(node).set_calendar(clock, now);
                }
            }
            _ => {}
        }
    }

    /// Lets time pass, and then writes. So the next fault can come before any disk or peer has the writes.
    fn work(&mut self) {
        self.step();
        for _ in 0..self.dice.below(4) {
            let at = self.dice.below(self.plan.machines);
            self.write(at);
        }
    }

    fn write(&mut self, at: usize) {
        let Machine { node: Some(node), has_wrong_clock, .. } = self.machines[at] else { return };
        self.driver.now += Duration::from_millis(1);
        let now = self.driver.now;
        let topic = TOPICS[self.dice.below(if has_wrong_clock { 1 } else { TOPICS.len() })];
        // The keys change with time, so that each phase of a run has the last writes of some.
        let key = format!("k\"\n{}", self.writes.len() / 12 + self.dice.below(KEYS));
        let is_removal = self.dice.chance(400);
        let value = self.writes.len().to_string();
        let core = self.driver.core(node);
        let known = &mut self.machines[at].known;
        known.merge(core.replica().known());
        let is_of_key = |write: &Write| write.topic == topic && write.key == key;
        let earlier: Vec<_> =
            (0..self.writes.len()).filter(|&place| is_of_key(&self.writes[place])).collect();
        let is_seen = |place: &usize| known.covers(self.writes[*place].id);
        let seen = earlier.iter().copied().filter(is_seen).collect();
        let name = TopicName::parse(topic).expect("a topic");
        let id = core.write_map(&name, &key, (!is_removal).then_some(&value), now).expect("room");
        let write = Write {
            id,
            topic,
            key,
            is_removal,
            at: now,
            has_wrong_clock,
            earlier,
            seen,
            is_stored: false,
            stored_with: BTreeSet::new(),
        };
        self.note(format_args!("{at} writes {value}: {write:?}"));
        self.writes.push(write);
    }

    fn kill(&mut self, at: usize) {
        let Some(node) = self.machines[at].node.take() else { return };
        self.note(format_args!("{at} dies"));
        self.driver.cores.remove(&node);
        for peer in self.driver.nodes() {
            self.unlink(node, peer);
        }
    }

    fn start(&mut self, at: usize) {
        if self.machines[at].node.is_some() {
            return;
        }
        let mut limits = CoreLimits { dead_kept: Duration::from_secs(12), ..CoreLimits::default() };
        limits.at_once = NonZeroUsize::new(4).expect("not zero");
        if self.plan.has_short_journals {
            limits.tail.ops = NonZeroUsize::new(8).expect("not zero");
        }
        if self.plan.has_few_tombstones {
            limits.maps.tombstones = 2;
        }
        let node = NodeId::from_bits(self.dice.roll() | 1);
        self.note(format_args!("{at} starts as {node}"));
        let mut core = Core::new(node, limits);
        core.set_calendar(self.clock(at), self.driver.now);
        let machine = &mut self.machines[at];
        machine.store.clone().load(&mut core, self.driver.now);
        core.handle_disk();
        machine.node = Some(node);
        machine.known = machine.known_on_disk.clone();
        self.driver.cores.insert(node, core);
    }

    /// Sets a machine's clock, which may be wrong by seconds or by years. Returns what it says.
    fn clock(&mut self, at: usize) -> Duration {
        let right = TODAY + (self.driver.now - self.begun);
        let error = Duration::from_secs([3, 3_600, 300_000_000][self.dice.below(3)]);
        let clock = match self.dice.below(3) {
            0 if self.plan.has_wrong_clocks => right + error,
            1 if self.plan.has_wrong_clocks => right - error,
            _ => right,
        };
        self.machines[at].has_wrong_clock = clock != right;
        clock
    }

    fn step(&mut self) {
        self.driver.now += STEP;
        let now = self.driver.now;
        for (due, node, peer) in mem::take(&mut self.deaths) {
            if due <= now {
                self.driver.declare_dead(node, peer);
            } else {
                self.deaths.push((due, node, peer));
            }
        }
        for at in 0..self.plan.machines {
            self.run_machine(at);
            (0..at).for_each(|other| self.update_link(at, other));
        }
        for wire in self.driver.wires() {
            if self.dice.chance(700) {
                self.driver.transmit(wire, usize::MAX, |_| {});
                while self.driver.deliver(wire) {}
            }
        }
    }

    /// Runs a node's timers, and mostly its disk.
    fn run_machine(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(node) = machine.node else { return };
        let now = self.driver.now;
        self.driver.take_events(node);
        let core = self.driver.core(node);
        core.handle_timeout(now);
        machine.known.merge(core.replica().known());
        if self.dice.chance(600) && !core.is_restoring() {
            machine.store.write(core, now);
            machine.known_on_disk = machine.known.clone();
            self.note_stored(at, node);
        }
    }

    /// Records which of the recent writes a machine's disk has.
    fn note_stored(&mut self, at: usize, node: NodeId) {
        let maps = self.driver.cores[&node].replica().maps();
        let known = &self.machines[at].known_on_disk;
        let recent = self.writes.partition_point(|write| write.at + STEP * 50 < self.driver.now);
        for place in recent..self.writes.len() {
            let (earlier, rest) = self.writes.split_at_mut(place);
            let write = &mut rest[0];
            if known.covers(write.id) {
                write.is_stored = true;
                let kept = maps.get(&EntryName::new(
                    &TopicName::parse(write.topic).expect("a topic"),
                    &write.key,
                ));
                let is_replaced = |rival: &&usize| {
                    known.covers(earlier[**rival].id)
                        && kept.is_none_or(|kept| *kept != rival.to_string())
                };
                write.stored_with.extend(write.earlier.iter().filter(is_replaced));
            }
        }
    }

    fn update_link(&mut self, at: usize, other: usize) {
        let (Some(a), Some(b)) = (self.machines[at].node, self.machines[other].node) else {
            return;
        };
        if self.cuts.get(&(at, other)).is_some_and(|until| self.driver.now < *until) {
            self.unlink(a, b);
        } else if !self.driver.is_linked(a, b) && self.dice.chance(400) {
            self.note(format_args!("{at} and {other} link"));
            self.driver.link(a, b);
        }
    }

    fn unlink(&mut self, a: NodeId, b: NodeId) {
        if self.driver.is_linked(a, b) {
            self.note(format_args!("{a} and {b} unlink"));
            self.driver.cut(a, b);
            let due = self.driver.now + NOTICED_AFTER;
            self.deaths.extend([(due, a, b), (due, b, a)]);
        }
    }

    fn note(&self, step: std::fmt::Arguments<'_>) {
        if seeds::variable("SEED").is_some() {
            println!("{:?} {step}", self.driver.now - self.begun);
        }
    }
}
