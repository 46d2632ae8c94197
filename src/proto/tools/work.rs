//! Counts the steps of the core in unit tests, so that they find quadratic work without a clock.
//!
//! Nearly every scan looks up a position, a topic or a session for each item. These lookups are the steps.

#[cfg(test)]
thread_local! {
    static STEPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one step. Outside unit tests, this does nothing.
#[inline]
pub(crate) fn step() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

/// Returns how many steps this thread has made.
#[cfg(test)]
pub(crate) fn steps() -> u64 {
    STEPS.get()
}
