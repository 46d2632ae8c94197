//! How much of its work a test does in each tier.

/// Returns how many of `all` seeds to run: a tenth, or all of them if `FULL_TIER` is set.
pub(crate) fn seeds(all: u64) -> u64 {
    if std::env::var_os("FULL_TIER").is_some() { all } else { all.div_ceil(10) }
}
