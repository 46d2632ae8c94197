//! The nodes of a cluster, their links, their stores and their clocks.

use std::{
    collections::BTreeSet,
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
    pub(crate) has_old_nodes: bool,
    /// True if only one node has the exclusive subscription.
    pub(crate) has_one_worker: bool,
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
            has_old_nodes: false,
            has_one_worker: false,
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
            has_old_nodes: dice.chance(100),
            has_one_worker: dice.chance(500),
        }
    }
}

/// A store that loses nothing.
#[derive(Default)]
struct Store {
    checkpoint: Vec<Encoded>,
    records: Vec<Encoded>,
}

pub(crate) struct Node {
    pub(crate) core: Core,
    store: Store,
    /// Until when it stands still, and until when it is cut off.
    pub(crate) paused_until: Instant,
    pub(crate) cut_until: Instant,
    /// True if its messages have no times.
    is_old: bool,
}

pub(crate) struct Nodes {
    pub(crate) all: Vec<Node>,
    pub(crate) dice: Dice,
    pub(crate) now: Instant,
    begun: Instant,
    plan: Plan,
    links: BTreeSet<(usize, usize)>,
    /// When which node takes which other one for dead, unless they have a link by then.
    deaths: Vec<(Instant, usize, NodeId)>,
}

impl Nodes {
    #[expect(clippy::disallowed_methods, reason = "the simulation needs an instant to count from")]
    pub(crate) fn new(seed: u64, plan: Plan) -> Self {
        let now = Instant::now() + Duration::from_secs(3_600);
        let (all, links, deaths) = Default::default();
        Self { all, dice: Dice::new(seed), now, begun: now, plan, links, deaths }
    }

    pub(crate) fn core(&mut self, at: usize) -> &mut Core {
        let core = &mut self.all[at].core;
        core.set_now(self.now);
        core
    }

    pub(crate) fn runs(&self, at: usize) -> bool {
        self.all[at].paused_until <= self.now
    }

    /// Returns whether all nodes run, and have links to each other.
    pub(crate) fn is_whole(&self) -> bool {
        let count = self.all.len();
        let is_well = |node: &Node| node.paused_until.max(node.cut_until) <= self.now;
        self.links.len() == count * (count - 1) && self.all.iter().all(is_well)
    }

    /// Returns whether every node has the operations of all others.
    pub(crate) fn is_settled(&self) -> bool {
        let has_all =
            |a: &Node| self.all.iter().all(|b| a.core.replica().knows(b.core.replica().applied()));
        self.is_whole() && self.all.iter().all(has_all)
    }

    /// Starts a node in the place `at`, on the store of the one that was there.
    pub(crate) fn start(&mut self, at: usize) {
        let mut limits = CoreLimits { dead_kept: self.plan.dead_kept, ..CoreLimits::default() };
        (limits.flight.sessions, limits.flight.deliveries) = (64, 64);
        if self.plan.has_short_tails {
            limits.tail.ops = NonZeroUsize::new(8).expect("not zero");
        }
        let mut core = Core::new(NodeId::from_bits(self.dice.roll() | 1), limits);
        let history = |messages| History { messages, ..History::default() };
        let pattern = |text: &str| text.parse().expect("a pattern");
        let rules =
            vec![(pattern("/chat"), history(self.plan.history)), (pattern("/price"), history(4))];
        core.set_history(rules, self.now);
        core.set_latest(vec![pattern("/price")]);
        core.set_calendar(self.clock(), self.now);
        let is_old = self.plan.has_old_nodes && at == self.all.len() && at < 2;
        let (paused_until, cut_until) = (self.now, self.now);
        let mut node = Node { core, store: Store::default(), paused_until, cut_until, is_old };
        if at < self.all.len() {
            for other in 0..self.all.len() {
                self.unlink(at, other);
            }
            self.deaths.retain(|&(_, node, _)| node != at);
            std::mem::take(&mut self.all[at].store).load(&mut node.core, self.now);
            self.all[at] = node;
        } else {
            self.all.push(node);
        }
        if self.plan.has_stores {
            self.all[at].core.handle_disk();
        }
    }

    /// Returns what a node's clock says, which may be wrong by seconds or by years.
    pub(crate) fn clock(&mut self) -> Duration {
        let right = TODAY + (self.now - self.begun);
        let error = Duration::from_secs([3, 3_600, 300_000_000][self.dice.below(3)]);
        match self.dice.below(3) {
            0 if self.plan.has_wrong_clocks => right + error,
            1 if self.plan.has_wrong_clocks => right - error,
            _ => right,
        }
    }

    /// Lets time pass. A node that has stood still runs its timers before it hears of anybody.
    pub(crate) fn step(&mut self) {
        self.now += STEP;
        let now = self.now;
        let is_due = |(due, at, _): &mut (Instant, usize, _)| {
            *due <= now && self.all[*at].paused_until + STEP * 9 <= now
        };
        for (_, at, of) in self.deaths.extract_if(.., is_due).collect::<Vec<_>>() {
            if !self.all[at].core.is_linked(of) {
                self.all[at].core.handle_dead(of, now);
            }
        }
        for at in 0..self.all.len() {
            if self.runs(at) {
                let Node { core, store, .. } = &mut self.all[at];
                core.handle_timeout(now);
                core.outputs().events.clear();
                core.outputs().wakes.clear();
                core.outputs().lanes.clear();
                core.outputs().subscriptions.clear();
                store.write(core, now);
            }
        }
        let count = self.all.len();
        for (a, b) in
            (0..count).flat_map(|a| (0..count).map(move |b| (a, b))).filter(|(a, b)| a != b)
        {
            let is_well = |at: usize| self.all[at].paused_until.max(self.all[at].cut_until) <= now;
            if !is_well(a) || !is_well(b) {
                self.unlink(a, b);
            } else if self.links.contains(&(a, b)) {
                self.send(a, b);
            } else if self.dice.chance(400) {
                self.link(a, b);
            }
        }
    }

    fn link(&mut self, a: usize, b: usize) {
        for (at, other) in [(a, b), (b, a)] {
            let other_core = &self.all[other].core;
            let (id, have) = (other_core.id(), other_core.replica().applied().clone());
            self.all[at].core.handle_link_up(id, have, self.now);
            self.links.insert((at, other));
            self.deaths.retain(|&(_, node, of)| (node, of) != (at, id));
        }
    }

    fn unlink(&mut self, a: usize, b: usize) {
        for (at, other) in [(a, b), (b, a)] {
            if self.links.remove(&(at, other)) {
                let id = self.all[other].core.id();
                self.all[at].core.handle_link_down(id);
                self.deaths.push((self.now + NOTICED_AFTER, at, id));
            }
        }
    }

    /// Passes on what `from` has for `to`. Each lane may be late.
    fn send(&mut self, from: usize, to: usize) {
        let [sender, receiver] = self.all.get_disjoint_mut([from, to]).expect("two nodes");
        for lane in Lane::ALL.into_iter().filter(|_| self.dice.chance(850)) {
            for frame in sender.core.poll_transmit(receiver.core.id(), lane, usize::MAX, self.now) {
                let frame = if sender.is_old { without_time(frame) } else { frame };
                receiver.core.handle_frame(sender.core.id(), decode(&frame), self.now);
            }
        }
    }
}

impl Store {
    fn write(&mut self, core: &mut Core, now: Instant) {
        while let Some(work) = core.poll_work() {
            self.records.extend(work.records);
            core.handle_stored(work.up_to, now);
            if let Some(checkpoint) = work.checkpoint {
                *self = Self { checkpoint: checkpoint.collect(), records: Vec::new() };
                core.handle_checkpointed(1 << 20, now);
            }
        }
    }

    fn load(self, core: &mut Core, now: Instant) {
        let parts = self.checkpoint.iter().filter_map(|part| match decode(part) {
            Frame::Snapshot { part, .. } => Some(part),
            _ => None,
        });
        core.load_checkpoint(parts.collect(), now);
        for record in &self.records {
            assert!(core.load(decode(record), now), "a stored record is refused");
        }
        core.finish_loading(now);
    }
}

fn decode(frame: &Encoded) -> Frame {
    Frame::decode(&frame.to_bytes()).expect("a frame")
}

fn without_time(frame: Encoded) -> Encoded {
    match decode(&frame) {
        Frame::Operation { id, op: Op::Published { topic, to, message, cause }, .. } => {
            let message = Message::text(message.as_text().expect("all messages are text"));
            Encoded::op(id, &Op::Published { topic, to, message, cause })
        }
        _ => frame,
    }
}
