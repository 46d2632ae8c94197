//! Maps: the values that an application keeps in the cluster. Each topic has one, and the last writer wins.
//!
//! On the wire and on disks, an entry is a [`Record`]. A removal leaves a
//! *tombstone*, which defeats older writes that arrive late. Tombstones are forgotten with time, entries never.
//!
//! # Late writes
//!
//! A node that has forgotten a tombstone cannot tell whether an older write has lost to it. So it accepts that write,
//! and asks its peers with a [`Check`](Repair::Check). A peer that has had the write, and has lost it to a removal,
//! [removes](Repair::Remove) it again.
//!
//! # Invariants
//!
//! 1. `sizes` has exactly the maps with entries, and `total` is their sum.
//! 2. `forgotten` is, for each map, at least the number of each tombstone that this node has dropped, or has skipped by a snapshot.
//! 3. No name is in both `entries` and `tombstones`.

mod forgotten;
mod limits;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    Record, SharedMap, Time,
    tools::shared_map::Frozen,
    wire::maps::{Checksum, EntryName, WriteNumber},
};
use crate::id::{MessageId, NodeId, SortKey, TopicName};
use forgotten::Forgotten;

pub use limits::{MapLimits, MapUsage};

/// How long a tombstone is kept.
const TOMBSTONE_FOR: Duration = Duration::from_hours(24);

/// What an entry counts against the limits in addition to its key and value, in bytes.
const ENTRY_BYTES: usize = 64;

/// The maps of all topics.
#[derive(Debug, Default)]
pub struct Maps {
    /// The entries, by the names of their records. Snapshots and readers share them.
    entries: SharedMap<Arc<str>, Record>,
    /// Kept apart from the entries, so that readers need not pass them.
    tombstones: SharedMap<Arc<str>, Record>,
    sizes: BTreeMap<TopicName, MapSize>,
    total: MapSize,
    /// The latest removals, the oldest first.
    removals: VecDeque<(Instant, Arc<str>, MessageId)>,
    pub(super) forgotten: Forgotten,
    repairs: VecDeque<(Repair, Write)>,
    pub(super) limits: MapLimits,
}

impl Maps {
    /// Merges a write or a removal. Returns whether it has won.
    pub(super) fn try_merge(&mut self, name: &EntryName, mut record: Record) -> bool {
        let write = Write::of(name, &record);
        if self.record(name).is_some_and(|known| record.rank() <= known.rank()) {
            return false;
        }
        if let Some(value) = &mut record.value {
            *value = Bytes::copy_from_slice(value); // Otherwise it would keep a whole buffer of the network.
            let size = MapSize::of(name, &record);
            self.total.add(size);
            self.sizes.entry(name.topic().clone()).or_default().add(size);
            self.check_if_late(write);
        } else {
            self.removals.push_back((record.since, Arc::clone(name.text()), record.by));
        }
        let (own_kind, other_kind) = match record.value {
            Some(_) => (&mut self.entries, &mut self.tombstones),
            None => (&mut self.tombstones, &mut self.entries),
        };
        let replaced = if let Some(known) = own_kind.get_mut(name.text()) {
            Some(std::mem::replace(known, record))
        } else {
            own_kind.get_or_insert_with(Arc::clone(name.text()), || record);
            other_kind.remove(name.text())
        };
        if let Some(replaced) = replaced {
            self.subtract_size(name, &replaced);
        }
        if self.removals.len() > self.limits.tombstones {
            self.forget_oldest_removal();
        }
        true
    }

    /// Drops an entry or a tombstone without a trace.
    pub(super) fn forget(&mut self, name: &EntryName) {
        self.tombstones.remove(name.text());
        if let Some(record) = self.entries.remove(name.text()) {
            self.subtract_size(name, &record);
        }
    }

    fn subtract_size(&mut self, name: &EntryName, record: &Record) {
        if record.value.is_some()
            && let Some(map) = self.sizes.get_mut(name.topic())
        {
            let size = MapSize::of(name, record);
            self.total.subtract(size);
            map.subtract(size);
            if map.keys == 0 {
                self.sizes.remove(name.topic());
            }
        }
    }

    /// Plans to ask the peers about a write, if a forgotten tombstone may have defeated it.
    pub(super) fn check_if_late(&mut self, write: Write) {
        if write.number < self.forgotten.of(write.name.topic()) {
            self.repairs.push_back((Repair::Check, write));
        }
    }

    /// Handles a write that this node has known, and that a peer still keeps. Plans to remove it if it is gone here.
    pub(super) fn handle_kept_elsewhere(&mut self, write: Write) {
        if self.has_removed(&write) {
            self.repairs.push_back((Repair::Remove, write));
        }
    }

    /// Takes the next repair that is still needed.
    pub(super) fn poll_repair(&mut self) -> Option<(Repair, Write)> {
        loop {
            let (repair, write) = self.repairs.pop_front()?;
            let is_needed = match repair {
                Repair::Check => self.entry(&write.name).is_some_and(|kept| kept.by == write.by),
                Repair::Remove => self.has_removed(&write),
            };
            if is_needed {
                return Some((repair, write));
            }
        }
    }

    /// Forgets up to `at_most` tombstones that are too old.
    pub(super) fn sweep(&mut self, at_most: usize, now: Instant) {
        let is_old =
            |(since, ..): &(Instant, _, _)| now.saturating_duration_since(*since) >= TOMBSTONE_FOR;
        for _ in 0..at_most {
            if !self.removals.front().is_some_and(is_old) {
                return;
            }
            self.forget_oldest_removal();
        }
    }

    /// Puts the removals in the order of their age again, after a snapshot has brought some in the order of their keys.
    pub(super) fn sort_removals(&mut self) {
        self.removals.make_contiguous().sort_by_key(|(since, ..)| *since);
    }

    /// Returns the value of a key, as JSON.
    pub fn get(&self, name: &EntryName) -> Option<&Bytes> {
        self.entry(name)?.value.as_ref()
    }

    /// Returns a topic's map as it is now. That takes next to no time, whatever its size.
    pub fn copy_of(&self, topic: &TopicName) -> MapCopy {
        let prefix = EntryName::new(topic, "");
        MapCopy { records: self.entries.part_with_prefix(prefix.text()), prefix }
    }

    /// Returns the size of a topic's map.
    pub fn size_of(&self, topic: &TopicName) -> MapSize {
        self.sizes.get(topic).copied().unwrap_or_default()
    }

    /// Returns the maps that have entries, by topic, from `first` on.
    pub fn sizes(&self, first: Bound<&str>) -> impl Iterator<Item = (&TopicName, MapSize)> {
        self.sizes.range::<str, _>((first, Bound::Unbounded)).map(|(topic, size)| (topic, *size))
    }

    /// Returns the size of all maps together.
    pub fn total(&self) -> MapSize {
        self.total
    }

    /// Returns the limit that a new `value` would exceed. A value that is no larger than the old one always has room.
    pub(super) fn exceeded_by(&self, name: &EntryName, value: &str) -> Option<MapUsage> {
        let before = self.entry(name).map(|known| MapSize::of(name, known)).unwrap_or_default();
        let keys = 1 - before.keys;
        let bytes = (ENTRY_BYTES + name.key().len() + value.len()).saturating_sub(before.bytes);
        let of_map = self.limits.usage(Some(name.topic()), self.size_of(name.topic()));
        let of_all = self.limits.usage(None, self.total);
        of_map.into_iter().chain(of_all).find(|usage| !usage.has_room_for(keys, bytes))
    }

    /// Returns the limit of all maps that is nearly reached, or else the first such limit of one map.
    pub fn nearly_full(&self) -> Option<MapUsage> {
        let of_all = self.limits.usage(None, self.total).into_iter().find(MapUsage::is_near);
        of_all.or_else(|| {
            let (topic, size) = self.sizes.iter().find(|(_, size)| self.limits.is_near(**size))?;
            self.limits.usage(Some(topic), *size).into_iter().find(MapUsage::is_near)
        })
    }

    /// Returns the time for a new write of `node`, which is later than that of each known write of the key. Other maps
    /// do not count, so that one wrong clock does not set all maps ahead.
    pub(super) fn next_time(
        &self,
        name: &EntryName,
        today: Duration,
        node: NodeId,
        now: Instant,
    ) -> Time {
        let (latest, since) = self.latest_write(name);
        latest.time(node).next(now.saturating_duration_since(since.unwrap_or(now)), today, node)
    }

    /// Returns the earliest time from `then` on that is later than that of each known write of the key.
    #[cfg(feature = "live")]
    pub(super) fn earliest_time(&self, name: &EntryName, then: Duration, node: NodeId) -> Time {
        self.latest_write(name).0.time(node).next(Duration::ZERO, then, node)
    }

    /// Returns whether the operation `id` is the last that has set or removed a key.
    #[cfg(feature = "live")]
    pub(super) fn is_last_write(&self, name: &EntryName, id: MessageId) -> bool {
        self.record(name).is_some_and(|record| record.by == id)
    }

    /// Returns the record of an entry that was not removed.
    pub(super) fn entry(&self, name: &EntryName) -> Option<&Record> {
        self.entries.get(name.text())
    }

    /// Returns how many entries and tombstones there are.
    pub(super) fn len(&self) -> usize {
        self.entries.len() + self.tombstones.len()
    }

    /// Returns all entries and tombstones as they are now.
    pub(super) fn freeze(&self) -> Frozen<Arc<str>, Record> {
        self.entries.freeze().followed_by(self.tombstones.freeze())
    }

    /// Returns the highest number that a write of the key may have had, and when it was made if that is known.
    fn latest_write(&self, name: &EntryName) -> (WriteNumber, Option<Instant>) {
        let kept = self.record(name).map(|record| (WriteNumber(record.number), Some(record.since)));
        let forgotten = self.forgotten.of(name.topic());
        kept.filter(|(number, _)| *number > forgotten).unwrap_or((forgotten, None))
    }

    fn record(&self, name: &EntryName) -> Option<&Record> {
        self.entry(name).or_else(|| self.tombstones.get(name.text()))
    }

    /// Returns whether a write that this node has known has neither stayed, nor given way to a later value.
    fn has_removed(&self, write: &Write) -> bool {
        self.entry(&write.name).is_none_or(|kept| kept.number < write.number.0)
    }

    /// Drops the oldest tombstone, unless its key was written again since.
    fn forget_oldest_removal(&mut self) {
        if let Some((_, name, by)) = self.removals.pop_front()
            && let Some(record) = self.tombstones.get(&name).filter(|record| record.by == by)
        {
            let topic = EntryName::parse(&name).map(|name| name.topic().clone());
            self.forgotten.raise(topic.as_ref(), WriteNumber(record.number));
            self.tombstones.remove(&name);
        }
    }
}

/// The entries that one map had at one instant.
#[derive(Debug)]
pub struct MapCopy {
    /// The name of the empty key, with which the names of all entries begin.
    prefix: EntryName,
    records: SharedMap<Arc<str>, Record>,
}

impl MapCopy {
    /// Returns the entries, sorted by key.
    pub fn entries(&self) -> impl Iterator<Item = MapEntry<'_>> {
        self.entries_from(Bound::Excluded(""))
    }

    /// Returns the entries from the key `first` on.
    pub fn entries_from(&self, first: Bound<&str>) -> impl Iterator<Item = MapEntry<'_>> + use<'_> {
        let name = |key| Arc::clone(EntryName::new(self.prefix.topic(), key).text());
        let later = self.records.range((first.map(name), Bound::Unbounded));
        let own = later
            .map_while(|(name, record)| Some((name.strip_prefix(&**self.prefix.text())?, record)));
        own.filter_map(|(key, record)| {
            let value = str::from_utf8(record.value.as_ref()?).ok()?;
            let written = WriteNumber(record.number).time(record.by.origin).since_1970();
            Some(MapEntry {
                key,
                value,
                order: order_of(record),
                by: record.by,
                written,
                since: record.since,
            })
        })
    }
}

/// One entry of a map.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MapEntry<'a> {
    /// The key.
    pub key: &'a str,
    /// The value, as JSON.
    pub value: &'a str,
    /// The rank of its write. The highest one wins.
    pub order: SortKey,
    /// The operation that has written it.
    pub by: MessageId,
    /// When it was written, as the time since 1970. After a clock that was ahead, this is ahead too.
    pub written: Duration,
    /// When it was written, by this node's clock.
    pub since: Instant,
}

/// How much one map holds, or all together.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct MapSize {
    /// The number of entries.
    pub keys: usize,
    /// What the entries count against the limits.
    pub bytes: usize,
    pub(crate) checksum: Checksum,
}

impl MapSize {
    fn of(name: &EntryName, entry: &Record) -> Self {
        let bytes = ENTRY_BYTES + name.key().len() + entry.value.as_ref().map_or(0, Bytes::len);
        Self { keys: 1, bytes, checksum: Checksum::of(order_of(entry)) }
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.checksum ^= other.checksum;
    }

    fn subtract(&mut self, other: Self) {
        self.keys -= other.keys;
        self.bytes -= other.bytes;
        self.checksum ^= other.checksum;
    }
}

/// One write of a value.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) name: EntryName,
    pub(super) number: WriteNumber,
    pub(super) by: MessageId,
}

impl Write {
    pub(super) fn of(name: &EntryName, record: &Record) -> Self {
        Self { name: name.clone(), number: WriteNumber(record.number), by: record.by }
    }
}

/// What a node does about a write on which its peers may disagree.
#[derive(Clone, Copy, Debug)]
pub(super) enum Repair {
    /// Asks the peers whether they have removed the write.
    Check,
    /// Removes the write, and no later one.
    Remove,
}

/// Returns the rank of a record, in the form that clients get.
pub(super) fn order_of(record: &Record) -> SortKey {
    SortKey::new(record.number, record.by.origin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Seq, proto::testing::node};

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn name(topic: &str, key: &str) -> EntryName {
        EntryName::new(&TopicName::parse(topic).unwrap(), key)
    }

    fn record(number: u64, value: Option<&'static str>, since: Instant) -> Record {
        let by = MessageId::new(node(1), Seq::new(number));
        Record { number, by, since, value: value.map(Bytes::from) }
    }

    #[test]
    fn a_copy_has_no_tombstones_but_a_snapshot_has() {
        let mut maps = Maps::default();
        for (number, key, value) in
            [(1, "a", Some("1")), (2, "a", None), (3, "b", None), (4, "b", Some("2"))]
        {
            assert!(maps.try_merge(&name("/a", key), record(number, value, start())));
        }
        assert!(!maps.try_merge(&name("/a", "a"), record(1, Some("1"), start())));
        assert_eq!(maps.copy_of(&TopicName::parse("/a").unwrap()).records.len(), 1);
        assert_eq!(Vec::from_iter(maps.freeze().map(|(_, record)| record.number)), [4, 2]);
    }

    #[test]
    fn a_full_map_takes_only_values_that_are_no_larger() {
        let now = start();
        let limits = MapLimits { keys: 2, bytes: 140, total_keys: 3, ..MapLimits::default() };
        let mut maps = Maps { limits, ..Maps::default() };
        maps.try_merge(&name("/a", "1"), record(1, Some("11"), now));
        assert_eq!(maps.nearly_full(), None);
        maps.try_merge(&name("/a", "2"), record(2, Some("22"), now));
        let exceeded = |maps: &Maps, topic, key, value| {
            maps.exceeded_by(&name(topic, key), value).map(|usage| usage.setting)
        };
        assert_eq!(maps.nearly_full().unwrap().setting, "map_keys");
        assert_eq!(exceeded(&maps, "/a", "3", "3"), Some("map_keys"));
        assert_eq!(exceeded(&maps, "/a", "2", "222222222"), Some("map_bytes"));
        assert_eq!(exceeded(&maps, "/b", "1", "1"), None);

        maps.limits.bytes = 1; // Peers may have filled it beyond the limit.
        assert_eq!(exceeded(&maps, "/a", "2", "33"), None);

        maps.limits = limits;
        maps.try_merge(&name("/b", "1"), record(3, Some("1"), now));
        assert_eq!(exceeded(&maps, "/b", "2", "2"), Some("total_map_keys"));
    }

    #[test]
    fn a_refusal_and_a_warning_name_the_memory_budget_if_it_has_lowered_the_limit() {
        let advice = |limits: MapLimits, value: &'static str| {
            let mut maps = Maps { limits, ..Maps::default() };
            maps.try_merge(&name("/a", "1"), record(1, Some(value), start()));
            let refusal = maps.exceeded_by(&name("/a", "2"), value).unwrap();
            assert_eq!(maps.nearly_full().as_ref(), Some(&refusal));
            refusal.setting
        };
        let (usual, long) = (MapLimits::default(), "1".repeat(2_000).leak());
        assert_eq!(advice(usual.within(1_024), "1"), "memory_bytes");
        assert_eq!(advice(usual.within(2_048), long), "memory_bytes");
        assert_eq!(
            advice(MapLimits { total_keys: 1, ..usual }.within(2_048), "1"),
            "total_map_keys"
        );
        assert_eq!(
            advice(MapLimits { total_bytes: 70, ..usual }.within(2_048), "1"),
            "total_map_bytes"
        );
    }

    #[test]
    fn a_clock_that_was_ahead_moves_only_the_key_that_it_wrote() {
        let (now, today) = (start(), Duration::from_secs(1_800_000_000));
        let ahead = WriteNumber::at(Time::NONE.next(Duration::ZERO, 2 * today, node(1)));
        let mut maps = Maps::default();
        maps.try_merge(&name("/a", "k"), record(ahead.0, Some("1"), now));
        let next = |topic| maps.next_time(&name(topic, "k"), today, node(2), now).since_1970();
        assert!(next("/a") > 2 * today);
        assert_eq!(next("/b"), today);
    }

    #[test]
    fn a_forgotten_removal_of_a_clock_that_was_ahead_moves_only_its_map() {
        let (now, today) = (start(), Duration::from_secs(1_800_000_000));
        let at = |clock| WriteNumber::at(Time::NONE.next(Duration::ZERO, clock, node(1))).0;
        for (tombstones, age) in [(0, Duration::ZERO), (1, TOMBSTONE_FOR)] {
            let limits = MapLimits { tombstones, ..MapLimits::default() };
            let mut maps = Maps { limits, ..Maps::default() };
            maps.try_merge(&name("/a", "k"), record(at(2 * today), None, now));
            maps.sweep(1, now + age);
            assert_eq!(maps.len(), 0);
            let next = |topic| maps.next_time(&name(topic, "k"), today, node(2), now).since_1970();
            assert!(next("/a") > 2 * today);
            assert_eq!(next("/b"), today);
            maps.try_merge(&name("/b", "k"), record(at(today), Some("1"), now));
            assert!(maps.poll_repair().is_none(), "the write is not late");
        }
    }

    #[test]
    fn a_tombstone_defeats_older_writes_for_a_day_and_later_ones_are_checked() {
        let now = start();
        let mut maps = Maps::default();
        maps.try_merge(&name("/a", "k"), record(9, None, now));
        maps.sweep(10, now + TOMBSTONE_FOR / 2);
        assert!(!maps.try_merge(&name("/a", "k"), record(1, Some("1"), now)));
        assert!(maps.poll_repair().is_none());

        maps.sweep(10, now + TOMBSTONE_FOR);
        assert_eq!(maps.len(), 0);
        assert!(maps.try_merge(&name("/a", "k"), record(2, Some("2"), now)));
        assert!(matches!(maps.poll_repair(), Some((Repair::Check, _))));
    }

    #[test]
    fn a_copy_has_only_its_own_topic_and_misses_later_writes() {
        let now = start();
        let mut maps = Maps::default();
        for (number, topic) in (0..900).zip(["/a", "/a/b", "/b"].into_iter().cycle()) {
            maps.try_merge(&name(topic, &number.to_string()), record(number, Some("1"), now));
        }
        let copy = maps.copy_of(name("/a/b", "").topic());
        maps.try_merge(&name("/a/b", "1"), record(999, None, now));
        let keys: Vec<u64> = copy.entries().map(|entry| entry.key.parse().unwrap()).collect();
        assert_eq!(keys.len(), 300);
        assert!(keys.iter().all(|key| key % 3 == 1));
    }
}
