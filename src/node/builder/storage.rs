//! Where a node keeps its data, and how safely.

use std::path::PathBuf;

use tracing::warn;

use super::Builder;
use crate::{node::StartError, proto::Durability};

/// Where a node keeps its data.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    pub(crate) path: Option<PathBuf>,
    pub(crate) is_memory_enough: bool,
    /// The damaged file of the store, without whose data the node may start.
    pub(crate) accepted_loss: Option<String>,
}

impl Storage {
    /// Returns whether the application has said where its maps live.
    pub(super) fn keeps_maps(&self) -> bool {
        self.path.is_some() || self.is_memory_enough
    }
}

impl Builder {
    /// Sets the directory in which this node stores its messages, sessions, maps and tables. The node then says "ok" only once its
    /// disk and a peer's have the work, so a power cut of all nodes loses none of it. It creates the directory if it is missing. That
    /// belongs to one cluster, and only one node at a time can use it. Defaults to none.
    ///
    /// A node takes over what it finds in the directory, even if another node stored it. It is a new node all the
    /// same: the stored sessions are kept for as long as those of a node that has died. The store takes up to four
    /// times as much disk space as the node's data, and 256 MiB.
    ///
    /// The store reserves four file descriptors, and all callers share its syncs. If more than 64 MiB of writes are queued,
    /// a full snapshot replaces them, and callers wait for that.
    ///
    /// While the disk has failed or is full, the node accepts no work, and sends its clients elsewhere: see
    /// [`Node::store_state`](crate::Node::store_state).
    pub fn store(mut self, path: impl Into<PathBuf>) -> Self {
        self.storage.path = Some(path.into());
        self
    }

    /// Lets the application use maps and tables without a [store](Self::store). They are empty once all nodes have stopped. If the
    /// node has a store all the same, this has no effect.
    #[doc(alias = "in_memory")]
    pub fn memory_only(mut self) -> Self {
        self.storage.is_memory_enough = true;
        self
    }

    /// Lets the node start although this file of its [store](Self::store) is damaged, and no peer has its data. What follows
    /// the damage is lost, except for intact writes to maps, and all readers get a gap. The error of the start names the file, such as `7.journal`. No later
    /// file has that name, so this accepts no later loss.
    pub fn accept_loss(mut self, file: impl Into<String>) -> Self {
        self.storage.accepted_loss = Some(file.into());
        self
    }

    /// Sets how safely the node stores its work before it says "ok". Defaults to
    /// [`Durability::Replicated(1)`](Durability::Replicated).
    pub fn durability(mut self, durability: Durability) -> Self {
        self.core.durability = durability;
        self
    }

    /// Checks that the application's channels have the storage that they need.
    pub(super) fn check_storage(&self) -> Result<(), StartError> {
        if self.core.durability == Durability::Disk && self.storage.path.is_none() {
            warn!("`Durability::Disk` needs a store: set `Builder::store` or EXOSPHERE_STORE");
        }
        let channels = &self.gate.channels;
        let needs_store = channels.use_tables() || channels.iter().any(|kind| kind.has_map);
        if needs_store && !self.storage.keeps_maps() {
            return Err(StartError::NoStore);
        }
        #[cfg(feature = "tables")]
        if channels.use_tables() && self.mesh.founders().is_none() {
            return Err(StartError::NoMinNodes);
        }
        Ok(())
    }
}
