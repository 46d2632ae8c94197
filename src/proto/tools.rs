//! General data structures, which know nothing of the protocol, and counters for tests.

pub(super) mod backoff;
pub(super) mod deadlines;
pub(super) mod id_map;
pub(super) mod inline_map;
pub(super) mod preload;
pub(super) mod shared_map;
pub(super) mod small_map;
pub(super) mod threshold;
pub(super) mod work;
