//! Simulated stores. A write takes a while, so a crash loses the last operations.

use std::mem::{replace, take};

use exosphere::{
    id::NodeId,
    proto::{Core, Position},
};

use super::{
    Checked,
    world::{PlannedEvent, World},
};
use crate::driver::Store;

/// The disk of a node.
#[derive(Debug, Default)]
pub(super) struct Disk {
    store: Store,
    /// The operations that the store has.
    pub(super) stored: Position,
    /// The nodes that have had it, the latest first.
    pub(super) writers: Vec<NodeId>,
    is_writing: bool,
    /// True from the end of its node until another one starts from it.
    pub(super) is_kept: bool,
}

impl World {
    /// Returns the disk of a new node, and loads its core from that.
    pub(super) fn load_disk(&mut self, core: &mut Core, predecessor: Option<usize>) -> Disk {
        let kept = predecessor.map(|node| &mut self.nodes[node].disk).filter(|disk| disk.is_kept);
        self.seen.loaded += u64::from(kept.is_some());
        let Disk { store, stored, mut writers, .. } = kept.map(take).unwrap_or_default();
        writers.insert(0, core.id());
        if self.faults.has_stores {
            store.clone().load(core, self.instant());
            core.handle_disk();
        }
        Disk { store, stored, writers, ..Disk::default() }
    }

    pub(super) fn plan_write(&mut self, node: usize) {
        if self.core(node).has_work() && !replace(&mut self.nodes[node].disk.is_writing, true) {
            self.plan_within(100, PlannedEvent::Write { node });
        }
    }

    /// Writes all that a node has for its store.
    pub(super) fn write_store(&mut self, node: usize) -> Checked {
        let (now, state) = (self.instant(), &mut self.nodes[node]);
        state.disk.is_writing = false;
        let Some(core) = state.core.as_mut().filter(|core| core.has_work()) else { return Ok(()) };
        state.disk.store.write(core, now);
        state.disk.stored = core.replica().known().clone();
        self.after(node)
    }

    /// Returns the operations in the stores from which nodes will start.
    pub(super) fn kept_on_disks(&self) -> Position {
        let mut kept = Position::new();
        for node in self.nodes.iter().filter(|node| node.disk.is_kept && node.core.is_none()) {
            kept.merge(&node.disk.stored);
        }
        kept
    }
}
