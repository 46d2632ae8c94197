//! How much a bridge reads from a stream at once.

use std::time::Duration;

/// How many entries are read at once. A connection begins with one, and doubles that for as long as the entries
/// are small and come fast.
pub(super) const MAX_READ: usize = 256;

/// How many bytes are read at once, about.
pub(super) const MAX_READ_BYTES: usize = 4 << 20;

/// If a read takes this long, the next one asks for fewer entries.
const SLOW: Duration = Duration::from_millis(500);

/// Returns the size of the next read, given that the last one returned `count` entries of `bytes` in `took`.
pub(super) fn next_count(count: usize, bytes: usize, took: Duration) -> usize {
    if bytes > MAX_READ_BYTES || took > SLOW {
        (count / 2).max(1)
    } else {
        (count * 2).min(MAX_READ)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_entries_are_read_at_once_if_they_are_large_or_slow() {
        let fast = Duration::from_millis(1);
        assert_eq!(next_count(1, 100, fast), 2);
        assert_eq!(next_count(MAX_READ, 100, fast), MAX_READ);
        assert_eq!(next_count(64, MAX_READ_BYTES + 1, fast), 32);
        assert_eq!(next_count(64, 100, SLOW * 2), 32);
        assert_eq!(next_count(1, 100, SLOW * 2), 1);
    }
}
