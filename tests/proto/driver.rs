//! Runs several `Core`s in one thread and in virtual time, with links and stores in memory.
//!
//! The driver makes no choices and causes no faults. A test decides when time passes, which links
//! are up, and when a frame is sent and delivered. Every frame is encoded and decoded on its way.
//!
//! `maps.rs`, `restarts.rs`, `search.rs`, `small.rs`, `thresholds.rs`, `tests/limits.rs` and the fuzzer `schedule` share this driver.
//! The large simulation uses only its store, because each end of its links has its own state.

#![allow(dead_code, reason = "each test uses a part")]

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::Instant,
};

use exosphere::{
    id::NodeId,
    proto::{
        Core, CoreEvent, Lane,
        wire::{Encoded, Frame, SnapshotPart},
    },
};

/// The nodes that are alive, their links, and the time.
pub(crate) struct Driver {
    pub(crate) now: Instant,
    pub(crate) cores: BTreeMap<NodeId, Core>,
    /// The frames in flight, the oldest first. A wire has an entry while its link is up.
    wires: BTreeMap<Wire, VecDeque<InFlight>>,
}

impl Driver {
    #[expect(clippy::disallowed_methods, reason = "virtual time needs an instant to count from")]
    pub(crate) fn new() -> Self {
        Self { now: Instant::now(), cores: BTreeMap::new(), wires: BTreeMap::new() }
    }

    pub(crate) fn core(&mut self, node: NodeId) -> &mut Core {
        self.cores.get_mut(&node).expect("the node is alive")
    }

    /// Opens a new link between two nodes.
    pub(crate) fn link(&mut self, a: NodeId, b: NodeId) {
        let now = self.now;
        for (from, to) in [(a, b), (b, a)] {
            self.wires.extend(Lane::ALL.map(|lane| (Wire { from, to, lane }, VecDeque::new())));
            let have = self.core(to).replica().applied().clone();
            self.core(from).handle_link_up(to, have, now);
        }
    }

    /// Closes the link between two nodes, and loses its frames. One of the nodes may be gone.
    pub(crate) fn cut(&mut self, a: NodeId, b: NodeId) {
        for (from, to) in [(a, b), (b, a)] {
            self.wires.retain(|wire, _| (wire.from, wire.to) != (from, to));
            if let Some(core) = self.cores.get_mut(&from) {
                core.handle_link_down(to);
            }
        }
    }

    /// Lets `node` take `peer` for dead, unless they have a link or `node` is gone.
    pub(crate) fn declare_dead(&mut self, node: NodeId, peer: NodeId) {
        if !self.is_linked(node, peer)
            && let Some(core) = self.cores.get_mut(&node)
        {
            core.handle_dead(peer, self.now);
        }
    }

    /// Cuts the link between two nodes, and lets each take the other for dead.
    pub(crate) fn partition(&mut self, a: NodeId, b: NodeId) {
        self.cut(a, b);
        self.declare_dead(a, b);
        self.declare_dead(b, a);
    }

    /// Puts one batch of the sender's frames on a wire. `fault` may delay or change each frame.
    pub(crate) fn transmit(
        &mut self,
        wire: Wire,
        limit_bytes: usize,
        mut fault: impl FnMut(&mut InFlight),
    ) {
        let now = self.now;
        for frame in self.core(wire.from).poll_transmit(wire.to, wire.lane, limit_bytes, now) {
            let mut sent = InFlight { frame: decode(&frame), due: now };
            fault(&mut sent);
            self.wires.get_mut(&wire).expect("nothing is sent without a link").push_back(sent);
        }
    }

    /// Delivers the oldest frame of a wire, whether or not it is due. Returns false if there is none.
    pub(crate) fn deliver(&mut self, wire: Wire) -> bool {
        let Some(sent) = self.wires.get_mut(&wire).and_then(VecDeque::pop_front) else {
            return false;
        };
        let now = self.now;
        self.core(wire.to).handle_frame(wire.from, sent.frame, now);
        true
    }

    /// Delivers the frames that are due at `until`, the earliest first. Each wire keeps its order.
    pub(crate) fn deliver_due(&mut self, until: Instant) {
        loop {
            let oldest = self.oldest().map(|(wire, sent)| (sent.due, wire));
            let Some((_, wire)) = oldest.min().filter(|&(due, _)| due <= until) else { return };
            self.deliver(wire);
        }
    }

    /// Takes the oldest frame off a wire, without delivering it.
    pub(crate) fn lose(&mut self, wire: Wire) {
        self.wires.get_mut(&wire).and_then(VecDeque::pop_front);
    }

    /// Runs a node's timer if it is due.
    pub(crate) fn run_timer(&mut self, node: NodeId) {
        let now = self.now;
        let core = self.core(node);
        if core.poll_timeout().is_some_and(|due| due <= now) {
            core.handle_timeout(now);
        }
    }

    /// Takes a node's events, and drops its wake-ups: the tests poll instead.
    pub(crate) fn take_events(&mut self, node: NodeId) -> VecDeque<CoreEvent> {
        let outputs = self.core(node).outputs();
        outputs.wakes.clear();
        outputs.lanes.clear();
        outputs.subscriptions.clear();
        std::mem::take(outputs.events)
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.cores.keys().copied().collect()
    }

    /// Returns the wires of all links that are up.
    pub(crate) fn wires(&self) -> Vec<Wire> {
        self.wires.keys().copied().collect()
    }

    /// Returns the oldest frame of each wire that has any.
    pub(crate) fn oldest(&self) -> impl Iterator<Item = (Wire, &InFlight)> {
        self.wires.iter().filter_map(|(&wire, frames)| Some((wire, frames.front()?)))
    }

    pub(crate) fn is_linked(&self, from: NodeId, to: NodeId) -> bool {
        self.wires.contains_key(&Wire { from, to, lane: Lane::Control })
    }
}

/// One lane of a link, in one direction.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Wire {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} -> {:?} {:?}", self.from, self.to, self.lane)
    }
}

/// A frame on a wire, and its earliest arrival.
pub(crate) struct InFlight {
    pub(crate) frame: Frame,
    pub(crate) due: Instant,
}

/// A store that loses nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    checkpoint: Vec<Encoded>,
    records: Vec<Encoded>,
}

impl Store {
    /// Stores everything that a node has for its disk.
    pub(crate) fn write(&mut self, core: &mut Core, now: Instant) {
        while let Some(work) = core.poll_work() {
            self.records.extend(work.records);
            core.handle_stored(work.up_to, now);
            if let Some(checkpoint) = work.checkpoint {
                *self = Self { checkpoint: checkpoint.collect(), records: Vec::new() };
                core.handle_checkpointed(1 << 20, now);
            }
        }
    }

    /// Loads the checkpoint and the records into a new node.
    pub(crate) fn load(self, core: &mut Core, now: Instant) {
        let parts = self.checkpoint.into_iter().map(|part| match decode(&part) {
            Frame::Snapshot { part, .. } => part,
            other => panic!("a checkpoint contains {other:?}"),
        });
        let parts: Vec<_> = parts.collect();
        assert!(matches!(parts.last(), None | Some(SnapshotPart::End { .. })));
        core.load_checkpoint(parts, now);
        for record in &self.records {
            assert!(core.load(decode(record), now), "a stored record is refused");
        }
        core.finish_loading(now);
    }
}

pub(crate) fn decode(frame: &Encoded) -> Frame {
    Frame::decode(&frame.to_bytes()).expect("a node writes valid frames")
}
