//! [`NamedKeys`]: the names of a session's recent pushes, such as the keys of Socket.IO and gRPC.

use std::{
    collections::VecDeque,
    hash::BuildHasher,
    sync::Arc,
    time::{Duration, Instant},
};

use rustc_hash::FxBuildHasher;

use super::reserve_first;
use crate::proto::{Threshold, limits::REMEMBERED_FOR};

/// How many named pushes are remembered. At the limit, the first one is forgotten.
pub(super) const MAX_NAMED: usize = 1_024;

/// How long a named push is remembered.
pub(super) const NAMED_FOR: Duration = REMEMBERED_FOR;

/// Names of accepted pushes, the oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct NamedKeys {
    /// Each name, and when its push was accepted.
    names: VecDeque<(Instant, Arc<str>)>,
    /// The hash of each name. Searching these is much faster than comparing names that differ only at their ends.
    hashes: VecDeque<u32>,
}

impl NamedKeys {
    /// Remembers a name, and forgets the oldest one at the limit.
    pub(super) fn push(&mut self, name: Arc<str>, since: Instant) {
        if Threshold::NamedPushes.is_crossed_if(self.names.len() >= MAX_NAMED) {
            self.names.pop_front();
            self.hashes.pop_front();
        }
        self.hashes.push_back(hash_of(&name));
        reserve_first(&mut self.names);
        self.names.push_back((since, name));
    }

    /// Returns whether a name is remembered, and is not too old.
    pub(super) fn has(&self, name: &str, now: Instant) -> bool {
        let is_old = |since| now.saturating_duration_since(since) >= NAMED_FOR;
        let is_match = |(since, known): &(Instant, Arc<str>)| {
            **known == *name && !Threshold::NamedPushAge.is_crossed_if(is_old(*since))
        };
        // A known name is usually a recent one.
        self.hashes.contains(&hash_of(name)) && self.names.iter().rev().any(is_match)
    }

    /// Returns each name, and when its push was accepted.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &(Instant, Arc<str>)> + Clone {
        self.names.iter()
    }
}

fn hash_of(name: &str) -> u32 {
    FxBuildHasher.hash_one(name) as u32
}
