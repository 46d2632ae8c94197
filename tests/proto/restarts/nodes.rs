//! The nodes of a cluster, their links, their stores and their clocks.

use std::{
    collections::BTreeMap,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use exosphere::{
    Message,
    id::NodeId,
    proto::{
        Core, CoreLimits, History, Lane, Op,
        dice::Dice,
        wire::{Encoded, Frame},
    },
};

use crate::driver::{Driver, Store, Wire, decode};

/// The length of one step.
pub(crate) const STEP: Duration = Duration::from_millis(100);

/// How long it takes to notice that a node cannot be reached.
const NOTICED_AFTER: Duration = Duration::from_secs(2);

const TODAY: Duration = Duration::from_secs(1_800_000_000);

/// What kind of cluster a seed has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) restarts: usize,
    pub(crate) history: usize,
    pub(crate) dead_kept: Duration,
    pub(crate) has_stores: bool,
    pub(crate) has_short_tails: bool,
    pub(crate) has_wrong_clocks: bool,
    pub(crate) has_pauses: bool,
    pub(crate) has_cuts: bool,
    pub(crate) has_untimed_messages: bool,
    /// True if only one node has the exclusive subscription.
    pub(crate) has_one_worker: bool,
    /// True if a node is cut off for longer than `dead_kept`, while another has yet to write its first operation.
    pub(crate) has_long_cut: bool,
}

impl Plan {
    pub(crate) fn calm() -> Self {
        Self {
            restarts: 0,
            history: 1_000,
            dead_kept: Duration::from_secs(12),
            has_stores: false,
            has_short_tails: false,
            has_wrong_clocks: false,
            has_pauses: false,
            has_cuts: false,
            has_untimed_messages: false,
            has_one_worker: false,
            has_long_cut: false,
        }
    }

    pub(crate) fn of(seed: u64) -> Self {
        let mut dice = Dice::new(!seed);
        let is_long = seed % 200 == 7;
        Self {
            restarts: if is_long { 300 } else { dice.below(24) },
            history: if dice.chance(300) { 12 } else { 5_000 },
            dead_kept: Duration::from_secs(if is_long { 600 } else { 12 }),
            has_stores: dice.chance(500),
            has_short_tails: dice.chance(500),
            has_wrong_clocks: dice.chance(400),
            has_pauses: dice.chance(400),
            has_cuts: dice.chance(400),
            has_untimed_messages: dice.chance(100),
            has_one_worker: dice.chance(500),
            has_long_cut: !is_long && dice.chance(200),
        }
    }
}

pub(crate) struct Node {
    id: NodeId,
    store: Store,
    /// Until when it stands still, and until when it is cut off.
    pub(crate) paused_until: Instant,
    pub(crate) cut_until: Instant,
    /// True if its messages have no times.
    lacks_times: bool,
}

pub(crate) struct Nodes {
    pub(crate) all: Vec<Node>,
    pub(crate) dice: Dice,
    driver: Driver,
    begun: Instant,
    plan: Plan,
    /// When which node takes which other one for dead, unless they have a link by then.
    deaths: Vec<(Instant, usize, NodeId)>,
    /// Until when single links are cut, by the places of their nodes.
    link_cuts: BTreeMap<(usize, usize), Instant>,
}

impl Nodes {
    pub(crate) fn new(seed: u64, plan: Plan) -> Self {
        let mut driver = Driver::new();
        driver.now += Duration::from_secs(3_600);
        let begun = driver.now;
        Self {
            all: Vec::new(),
            dice: Dice::new(seed),
            driver,
            begun,
            plan,
            deaths: Vec::new(),
            link_cuts: BTreeMap::new(),
        }
    }

    pub(crate) fn core(&mut self, at: usize) -> &mut Core {
        let now = self.driver.now;
        let core = self.driver.core(self.all[at].id);
        core.set_now(now);
        core
    }

    pub(crate) fn now(&self) -> Instant {
        self.driver.now
    }

    pub(crate) fn is_linked(&self, a: usize, b: usize) -> bool {
        self.driver.is_linked(self.all[a].id, self.all[b].id)
    }

    pub(crate) fn runs(&self, at: usize) -> bool {
        self.all[at].paused_until <= self.driver.now
    }

    /// Returns whether all nodes run, and have links to each other.
    pub(crate) fn is_whole(&self) -> bool {
        let is_well = |node: &Node| node.paused_until.max(node.cut_until) <= self.driver.now;
        pairs(self.all.len()).all(|(a, b)| self.is_linked(a, b)) && self.all.iter().all(is_well)
    }

    /// Returns whether every node has the operations of all others.
    pub(crate) fn is_settled(&self) -> bool {
        let replicas = || self.driver.cores.values().map(Core::replica);
        self.is_whole() && replicas().all(|a| replicas().all(|b| a.knows(b.applied())))
    }

    /// Starts a node in the place `at`, on the store of the one that was there.
    pub(crate) fn start(&mut self, at: usize) {
        let mut limits = CoreLimits { dead_kept: self.plan.dead_kept, ..CoreLimits::default() };
        (limits.flight.sessions, limits.flight.deliveries) = (64, 64);
        if self.plan.has_short_tails {
            limits.tail.ops = NonZeroUsize::new(8).expect("not zero");
        }
        let id = NodeId::from_bits(self.dice.roll() | 1);
        let mut core = Core::new(id, limits);
        let history = |messages| History { messages, ..History::default() };
        let pattern = |text: &str| text.parse().expect("a pattern");
        let rules =
            vec![(pattern("/chat"), history(self.plan.history)), (pattern("/price"), history(4))];
        core.set_history(rules, self.driver.now);
        core.set_latest(vec![pattern("/price")]);
        core.set_calendar(self.clock(), self.driver.now);
        let lacks_times = self.plan.has_untimed_messages && at == self.all.len() && at < 2;
        let (paused_until, cut_until) = (self.driver.now, self.driver.now);
        let node = Node { id, store: Store::default(), paused_until, cut_until, lacks_times };
        if at < self.all.len() {
            for other in 0..self.all.len() {
                self.unlink(at, other);
            }
            self.deaths.retain(|&(_, node, _)| node != at);
            let old = std::mem::replace(&mut self.all[at], node);
            self.driver.cores.remove(&old.id);
            old.store.load(&mut core, self.driver.now);
        } else {
            self.all.push(node);
        }
        if self.plan.has_stores {
            core.handle_disk();
        }
        self.driver.cores.insert(id, core);
    }

    /// Cuts the link between two places, also for the nodes that start there.
    pub(crate) fn cut_link(&mut self, a: usize, b: usize, until: Instant) {
        self.link_cuts.extend([((a, b), until), ((b, a), until)]);
    }

    /// Returns what a node's clock says, which may be wrong by seconds or by years.
    pub(crate) fn clock(&mut self) -> Duration {
        let right = TODAY + (self.driver.now - self.begun);
        let error = Duration::from_secs([3, 3_600, 300_000_000][self.dice.below(3)]);
        match self.dice.below(3) {
            0 if self.plan.has_wrong_clocks => right + error,
            1 if self.plan.has_wrong_clocks => right - error,
            _ => right,
        }
    }

    /// Lets time pass. A node that has stood still runs its timers before it hears of anybody.
    pub(crate) fn step(&mut self) {
        self.driver.now += STEP;
        let now = self.driver.now;
        let is_due = |(due, at, _): &mut (Instant, usize, _)| {
            *due <= now && self.all[*at].paused_until + STEP * 9 <= now
        };
        for (_, at, of) in self.deaths.extract_if(.., is_due).collect::<Vec<_>>() {
            self.driver.declare_dead(self.all[at].id, of);
        }
        for node in self.all.iter_mut().filter(|node| node.paused_until <= now) {
            self.driver.core(node.id).handle_timeout(now);
            self.driver.take_events(node.id);
            node.store.write(self.driver.core(node.id), now);
        }
        for (a, b) in pairs(self.all.len()) {
            let is_well = |at: usize| self.all[at].paused_until.max(self.all[at].cut_until) <= now;
            let is_cut = self.link_cuts.get(&(a, b)).is_some_and(|until| now < *until);
            if is_cut || !is_well(a) || !is_well(b) {
                self.unlink(a, b);
            } else if self.is_linked(a, b) {
                self.send(a, b);
            } else if self.dice.chance(400) {
                self.link(a, b);
            }
        }
    }

    fn link(&mut self, a: usize, b: usize) {
        self.driver.link(self.all[a].id, self.all[b].id);
        let refuted = [(a, self.all[b].id), (b, self.all[a].id)];
        self.deaths.retain(|&(_, at, of)| !refuted.contains(&(at, of)));
    }

    fn unlink(&mut self, a: usize, b: usize) {
        if self.is_linked(a, b) {
            self.driver.cut(self.all[a].id, self.all[b].id);
            let due = self.driver.now + NOTICED_AFTER;
            self.deaths.extend([(due, a, self.all[b].id), (due, b, self.all[a].id)]);
        }
    }

    /// Passes on what `from` has for `to`. Each lane may be late.
    fn send(&mut self, from: usize, to: usize) {
        for lane in Lane::ALL.into_iter().filter(|_| self.dice.chance(850)) {
            let wire = Wire { from: self.all[from].id, to: self.all[to].id, lane };
            self.driver.transmit(wire, usize::MAX, |sent| {
                if self.all[from].lacks_times {
                    remove_time(&mut sent.frame);
                }
            });
            while self.driver.deliver(wire) {}
        }
    }
}

/// Returns all pairs of different nodes, in both orders.
fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |a| (0..count).map(move |b| (a, b))).filter(|(a, b)| a != b)
}

fn remove_time(frame: &mut Frame) {
    if let Frame::Operation { id, op, .. } = frame
        && let Op::Published { message, .. } = op
    {
        *message = Message::text(message.as_text().expect("all messages are text"));
        *frame = decode(&Encoded::op(*id, op));
    }
}
