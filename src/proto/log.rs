//! Topics and their logs: what is kept of published messages, in which order, and for how long.

pub(super) mod closure;
pub(super) mod entry;
pub(super) mod fleeting;
pub(super) mod forgotten_topics;
pub(super) mod history;
pub(super) mod horizon;
pub(super) mod idle_topics;
pub(super) mod last_dropped;
pub(super) mod pattern;
pub(super) mod published_keys;
pub(super) mod recipients;
pub(crate) mod streams;
pub(super) mod topic_log;
pub(super) mod topics;
pub(super) mod version;
pub(super) mod withdrawals;
