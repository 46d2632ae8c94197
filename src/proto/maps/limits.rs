//! The limits of maps. Only the node that writes checks them, so a partition can double the sizes.

use std::fmt;

use super::MapSize;
use crate::id::TopicName;

/// The share of a limit from which a node warns, in percent.
const NEAR_PERCENT: u128 = 80;

/// The memory allowance of a snapshot for an entry or a tombstone, in addition to its value, in bytes.
const SNAPSHOT_BYTES_PER_KEY: usize = 1 << 10;

/// How much one map may hold, and all together. At a limit, writes that would add to it are refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "every value is valid")]
pub struct MapLimits {
    /// The most keys of one map. Defaults to 10,000.
    pub keys: usize,
    /// The most bytes of one map. Defaults to 4 MiB.
    pub bytes: usize,
    /// The most keys of all maps. Defaults to 100,000.
    pub total_keys: usize,
    /// The most bytes of all maps. Defaults to 64 MiB.
    pub total_bytes: usize,
    /// How many removals are remembered. Beyond that, the oldest is forgotten. Defaults to 100,000.
    pub tombstones: usize,
    /// The share of the memory budget to which the limits of all maps were lowered, in bytes. Defaults to none.
    pub budget_bytes: Option<usize>,
}

impl Default for MapLimits {
    fn default() -> Self {
        Self {
            keys: 10_000,
            bytes: 4 << 20,
            total_keys: 100_000,
            total_bytes: 64 << 20,
            tombstones: 100_000,
            budget_bytes: None,
        }
    }
}

impl MapLimits {
    /// Returns these limits, lowered so that the entries and the tombstones each take about `bytes` of memory at most.
    pub(in crate::proto) fn within(self, bytes: usize) -> Self {
        let keys = bytes / SNAPSHOT_BYTES_PER_KEY;
        Self {
            total_keys: self.total_keys.min(keys),
            total_bytes: self.total_bytes.min(bytes),
            tombstones: self.tombstones.min(keys),
            budget_bytes: Some(bytes),
            ..self
        }
    }

    /// Returns how much memory the maps may take in an incoming snapshot, if both sides of a partition have filled them.
    pub(in crate::proto) fn snapshot_bytes(&self) -> usize {
        let records = self.total_keys.saturating_mul(2).saturating_add(self.tombstones);
        records
            .saturating_mul(SNAPSHOT_BYTES_PER_KEY)
            .saturating_add(self.total_bytes.saturating_mul(2))
    }

    /// Returns how much of its two limits the map of `topic` uses, or with `None`, all maps together.
    pub(super) fn usage(&self, topic: Option<&TopicName>, size: MapSize) -> [MapUsage; 2] {
        let usage = |setting, unit, used, limit| MapUsage {
            topic: topic.cloned(),
            setting,
            unit,
            used,
            limit,
        };
        let budget_keys = self.budget_bytes.map(|bytes| bytes / SNAPSHOT_BYTES_PER_KEY);
        let of_all = |setting, unit, used, limit, budget| {
            usage(if budget == Some(limit) { "memory_bytes" } else { setting }, unit, used, limit)
        };
        match topic {
            Some(_) => [
                usage("map_keys", Unit::Keys, size.keys, self.keys),
                usage("map_bytes", Unit::Bytes, size.bytes, self.bytes),
            ],
            None => [
                of_all("total_map_keys", Unit::Keys, size.keys, self.total_keys, budget_keys),
                of_all(
                    "total_map_bytes",
                    Unit::Bytes,
                    size.bytes,
                    self.total_bytes,
                    self.budget_bytes,
                ),
            ],
        }
    }

    /// Returns whether one map is near one of its limits.
    pub(super) fn is_near(&self, size: MapSize) -> bool {
        is_near(size.keys, self.keys) || is_near(size.bytes, self.bytes)
    }
}

/// How much of one limit is used. Its text says what to do about that.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MapUsage {
    /// `None` for a limit of all maps.
    topic: Option<TopicName>,
    /// The field of the node's `Limits` that has set the limit.
    pub(super) setting: &'static str,
    unit: Unit,
    used: usize,
    limit: usize,
}

impl MapUsage {
    pub(super) fn has_room_for(&self, keys: usize, bytes: usize) -> bool {
        let added = match self.unit {
            Unit::Keys => keys,
            Unit::Bytes => bytes,
        };
        added == 0 || self.used + added <= self.limit
    }

    pub(super) fn is_near(&self) -> bool {
        is_near(self.used, self.limit)
    }
}

impl fmt::Display for MapUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, setting, unit, used, limit } = self;
        match topic {
            Some(topic) => write!(f, "the map of {topic} has")?,
            None => f.write_str("all maps together have")?,
        }
        let unit = match unit {
            Unit::Keys => "keys",
            Unit::Bytes => "bytes",
        };
        write!(
            f,
            " {used} of at most {limit} {unit}: remove entries, or raise `Limits::{setting}` on all nodes"
        )
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Unit {
    Keys,
    Bytes,
}

fn is_near(used: usize, limit: usize) -> bool {
    used > 0 && used as u128 * 100 >= limit as u128 * NEAR_PERCENT
}
