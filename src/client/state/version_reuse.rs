//! [`VersionReuseDetector`]: notices that a version is used a second time, because the state was restored or made again.

use std::collections::VecDeque;

/// How many of the latest changes are remembered, to recognize one that comes again.
const MAX_HEARD: usize = 64;

#[derive(Default)]
pub(super) struct VersionReuseDetector {
    /// Changes above this version may come after a load that contains them. Unknown until the next load.
    floor: Option<u64>,
    /// Versions, with the hashes of their changes.
    heard: VecDeque<(u64, u64)>,
}

impl VersionReuseDetector {
    pub(super) fn handle_loaded(&mut self, version: u64) {
        self.floor.get_or_insert(version);
    }

    /// Expects no further change up to this version.
    pub(super) fn pass(&mut self, version: u64) {
        self.floor = self.floor.map(|floor| floor.max(version));
    }

    /// Notes a change, and returns whether it belongs to another history than the version that the client `has`.
    pub(super) fn contradicts(&mut self, version: u64, hash: u64, has: u64) -> bool {
        let is_other = match self.heard.iter().find(|(heard, _)| *heard == version) {
            Some((_, before)) => *before != hash,
            None => version <= has.min(self.floor.unwrap_or(has)),
        };
        if is_other {
            self.heard.clear();
            self.floor = Some(version);
        }
        self.heard.push_back((version, hash));
        if self.heard.len() > MAX_HEARD
            && let Some((oldest, _)) = self.heard.pop_front()
        {
            self.pass(oldest);
        }
        is_other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_lag_behind_the_loads_cause_one_further_load() {
        let mut version_reuse = VersionReuseDetector::default();
        version_reuse.handle_loaded(100);
        assert!(version_reuse.contradicts(90, 0, 100));
        assert!((91..300).all(|version| !version_reuse.contradicts(version, 0, version + 10)));
        assert!(!version_reuse.contradicts(299, 0, 310), "the same change comes again");
        assert!(version_reuse.contradicts(299, 1, 310));
    }
}
