//! The readers of topics, which are sessions and subscriptions, and how far each has read.

pub(super) mod attachment;
pub(super) mod attachments;
pub(super) mod batch;
#[cfg(feature = "node")]
pub(super) mod bookmark;
pub(super) mod confirmation;
pub(super) mod durable_readers;
pub(super) mod grants;
pub(super) mod held_reports;
pub(super) mod large_topics;
pub(super) mod live_topic;
pub(super) mod log_reader;
pub(super) mod subscriptions;
