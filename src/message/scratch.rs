//! [`Scratch`]: a buffer for a text whose size is not known yet. A thread uses the same one again, so it rarely grows.

use std::{
    cell::Cell,
    mem::take,
    ops::{Deref, DerefMut},
};

use bytes::Bytes;

/// The largest buffer that a thread keeps.
const MAX_REUSED_BYTES: usize = 4 << 10;

thread_local! {
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// An empty buffer, which returns to its thread when it is dropped.
pub(crate) struct Scratch(Vec<u8>);

impl Scratch {
    pub(crate) fn new() -> Self {
        Self(SPARE.try_with(Cell::take).unwrap_or_default())
    }

    /// Returns the content, for keeping. A short one gets a copy without spare room.
    pub(crate) fn into_bytes(mut self) -> Bytes {
        if self.is_reused() { Bytes::copy_from_slice(&self.0) } else { take(&mut self.0).into() }
    }

    fn is_reused(&self) -> bool {
        (1..=MAX_REUSED_BYTES).contains(&self.0.capacity())
    }
}

impl Deref for Scratch {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Scratch {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.is_reused() {
            self.0.clear();
            let _ = SPARE.try_with(|spare| spare.set(take(&mut self.0))); // It fails only while the thread ends.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_empty_whatever_was_written_before_or_beside_it() {
        for len in [0, 10, MAX_REUSED_BYTES + 1, 10] {
            let mut outer = Scratch::new();
            outer.extend(vec![1; len]);
            Scratch::new().push(2);
            assert!(Scratch::new().is_empty());
            assert_eq!(outer.into_bytes(), vec![1; len]);
        }
    }
}
