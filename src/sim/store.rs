//! The store of a simulated node, in memory. It outlasts the node.

use std::time::Instant;

use parking_lot::Mutex;

use crate::{
    hub::Hub,
    id::NodeId,
    proto::{
        Core, MemberFacts,
        wire::{Encoded, Frame},
    },
};

/// A disk that loses nothing that it has stored.
#[derive(Debug, Default)]
pub(super) struct Store(Mutex<Contents>);

#[derive(Debug, Default)]
struct Contents {
    /// The nodes that have loaded it since its checkpoint, or have written that. The latest is first.
    writers: Vec<NodeId>,
    checkpoint: Vec<Encoded>,
    records: Vec<Encoded>,
}

impl Store {
    /// Loads the checkpoint and the later records into a new node.
    pub(super) fn load(&self, core: &mut Core, facts: &MemberFacts, now: Instant) {
        let mut contents = self.0.lock();
        let decode =
            |frame: &Encoded| Frame::decode(&frame.to_bytes()).expect("nodes store valid frames");
        let parts = contents.checkpoint.iter().filter_map(|frame| match decode(frame) {
            Frame::Snapshot { part, .. } => Some(part),
            _ => None,
        });
        core.load_checkpoint(parts.collect(), now);
        for record in &contents.records {
            core.load(decode(record), now);
        }
        core.handle_disk();
        core.finish_loading(now);
        contents.writers.insert(0, core.id());
        core.replace_writer(&contents.writers[1..], facts, now);
    }

    /// Writes a node's records and checkpoints as they become due, until the future is dropped.
    ///
    /// Each write takes one tick. A checkpoint replaces all earlier contents, and is reported to the core with a
    /// nominal size of 1 MiB.
    pub(super) async fn write(&self, hub: &Hub) {
        loop {
            let work = hub.with(|core, _| core.poll_work());
            tokio::time::sleep(super::network::TICK).await;
            let Some(work) = work else { continue };
            let mut contents = self.0.lock();
            contents.records.extend(work.records);
            hub.with(|core, now| core.handle_stored(work.up_to, now));
            if let Some(parts) = work.checkpoint {
                *contents = Contents {
                    writers: vec![hub.id()],
                    checkpoint: parts.collect(),
                    records: Vec::new(),
                };
                hub.with(|core, now| core.handle_checkpointed(1 << 20, now));
            }
        }
    }
}
