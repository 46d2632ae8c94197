//! [`VersionReuseDetector`]: notices that a version is used a second time, because the state was restored or made
//! again.

use std::collections::VecDeque;

/// How many of the latest changes are remembered, to recognize one that comes again.
const MAX_RECENT: usize = 64;

#[derive(Default)]
pub(super) struct VersionReuseDetector {
    /// Changes above this version may come after a load that contains them. Unknown until the next load.
    floor: Option<u64>,
    /// Versions, with the hashes of their changes.
    recent: VecDeque<(u64, u64)>,
}

impl VersionReuseDetector {
    pub(super) fn handle_loaded(&mut self, version: u64) {
        self.floor.get_or_insert(version);
    }

    /// Expects no further change up to this version.
    pub(super) fn raise_floor(&mut self, version: u64) {
        self.floor = self.floor.map(|floor| floor.max(version));
    }

    /// Records a change, and returns whether its version was used before for another change. `current` is the version
    /// of the client's copy.
    ///
    /// A recent version is compared by the `hash` of its change. Any other version counts as reused if it is at most
    /// `current` and at most `floor`, the version up to which no further change is expected.
    pub(super) fn is_reused(&mut self, version: u64, hash: u64, current: u64) -> bool {
        let is_reused_version = match self.recent.iter().find(|(recent, _)| *recent == version) {
            Some((_, before)) => *before != hash,
            None => version <= current.min(self.floor.unwrap_or(current)),
        };
        if is_reused_version {
            self.recent.clear();
            self.floor = Some(version);
        }
        self.recent.push_back((version, hash));
        if self.recent.len() > MAX_RECENT
            && let Some((oldest, _)) = self.recent.pop_front()
        {
            self.raise_floor(oldest);
        }
        is_reused_version
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_lag_behind_the_loads_cause_one_further_load() {
        let mut version_reuse = VersionReuseDetector::default();
        version_reuse.handle_loaded(100);
        assert!(version_reuse.is_reused(90, 0, 100));
        assert!((91..300).all(|version| !version_reuse.is_reused(version, 0, version + 10)));
        assert!(!version_reuse.is_reused(299, 0, 310), "the same change comes again");
        assert!(version_reuse.is_reused(299, 1, 310));
    }
}
