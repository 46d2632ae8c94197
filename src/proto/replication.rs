//! Copies of a node's journal and of its replica, for its peers and for its disk.

pub(super) mod batching;
pub(super) mod copies;
pub(super) mod dependencies;
pub(super) mod disk;
mod donor;
pub(super) mod doubts;
pub(super) mod journal;
pub(super) mod newcomer;
pub(super) mod peer;
pub(super) mod peers;
pub(super) mod record_key;
pub(super) mod recorder;
pub(super) mod records;
mod saves;
pub(super) mod snapshot;
pub(super) mod uptime;
