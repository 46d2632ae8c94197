//! Loads memory into the processor's cache before a pass over all topics needs it.
//!
//! Such a pass follows several pointers for each topic, and spends most of its time waiting for one cache miss after
//! the other. A short loop that only reads lets the processor wait for many at once. So a pass takes the topics in
//! batches, and first reads what each batch will need. That changes no result.

/// How many topics a batch has. What they point to must fit into the cache.
pub(crate) const BATCH: usize = 32;

/// How many members or messages of one topic are preloaded. The pass itself loads the others.
pub(crate) const PER_TOPIC: usize = 32;

/// Keeps the compiler from leaving out the read that has produced `value`.
#[inline]
pub(crate) fn touch<T: Copy>(value: T) {
    std::hint::black_box(value);
}
