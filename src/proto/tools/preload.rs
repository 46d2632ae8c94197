//! Loads memory into the processor's cache before a pass over all topics or attachments needs it.
//!
//! Such a pass follows several pointers for each item, and spends most of its time waiting for one cache miss after
//! the other. A short loop that only reads lets the processor wait for many at once. So a pass takes its items in
//! batches, and first reads what each batch will need. That changes no result.

/// How many topics or attachments a batch has. What they point to must fit into the cache.
pub(crate) const BATCH: usize = 32;

/// How many members, messages or readers of one item are preloaded. The pass itself loads the others.
pub(crate) const PER_ITEM: usize = 32;

/// Keeps the compiler from leaving out the read that has produced `value`.
#[inline]
pub(crate) fn touch<T: Copy>(value: T) {
    std::hint::black_box(value);
}
