//! Records: small named values that are replicated to every node of the cluster.
//!
//! Each record has a version number, higher than any that the writing node knew, so it replaces
//! every value that node had seen. Of two concurrent values, all nodes keep the same one. A node
//! can also update a record instead of setting it. A concurrent set wins over updates.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{Position, Threshold, wire::SnapshotPart},
};

/// The name prefix of the records that hold scheduled messages.
pub(in crate::proto) const SCHEDULE: &str = "schedule ";

/// The name prefix of the records of exclusive subscriptions.
pub(in crate::proto) const SUBSCRIPTION: &str = "subscription ";

/// The name prefix of the records of members.
pub(in crate::proto) const MEMBER: &str = "member ";

/// The name prefix of the tombstones by which snapshots carry recent dismissals.
pub(in crate::proto) const DISMISSAL: &str = "dismissal ";

/// The name prefix of the tombstones for topics whose clients were asked to connect again.
pub(in crate::proto) const RESUMED: &str = "resumed ";

/// The name prefix of the tombstones for users whose clients must sign in again.
pub(in crate::proto) const RECHECK: &str = "recheck ";

/// A record, which may have been removed.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct Record {
    /// The version number of the value. The highest one wins.
    pub number: u64,
    /// The operation that set the value. If two values have the same number, the higher node id wins.
    pub by: MessageId,
    /// When it was set, by the clock of this node.
    pub since: Instant,
    /// The value, or `None` if the record was removed.
    pub value: Option<Bytes>,
}

impl Record {
    /// Returns this record as a part of a snapshot. Without `now`, its age is zero.
    pub(in crate::proto) fn into_part(self, name: Arc<str>, now: Option<Instant>) -> SnapshotPart {
        let Self { number, by, since, value } = self;
        let age = now.map_or(Duration::ZERO, |now| now.saturating_duration_since(since));
        SnapshotPart::Record { name, number, by, age, value }
    }

    /// Returns the sort key that decides between two values of a record. The higher key wins.
    pub(in crate::proto) fn rank(&self) -> (u64, NodeId) {
        (self.number, self.by.origin)
    }
}

/// All records, by name.
#[derive(Debug, Default)]
pub struct Records {
    known: BTreeMap<Arc<str>, Record>,
    last_number: u64,
    /// The total size of the scheduled messages, in bytes.
    bytes: usize,
    /// The records that an update removed because their scheduled message was published, and when.
    finished_removals: VecDeque<(Instant, Arc<str>)>,
    /// The records that the application has cancelled.
    cancelled_removals: VecDeque<(Instant, Arc<str>)>,
    /// When to check next for unused subscription records.
    next_expiry_check: Option<Instant>,
    /// Covers the operations of the dropped tombstones with the prefixes [`DISMISSAL`], [`RECHECK`] and [`RESUMED`].
    pub(in crate::proto) forgotten_decisions: Position,
}

impl Records {
    /// The limit for the total size of scheduled messages. At the limit, this node accepts no more.
    const MAX_BYTES: usize = 64 << 20;

    /// How much memory a record takes in addition to its name and value, in bytes.
    const OVERHEAD_BYTES: usize = 256;

    /// How many version numbers a set leaves free for updates. Up to this many updates of a record are certain to
    /// lose against a concurrent set on another node.
    const UPDATES: u64 = 0xffff;

    /// How long the tombstone of a published scheduled message is kept, in case it arrived before the record that
    /// it removes.
    const FINISHED_FOR: Duration = Duration::from_secs(600);

    /// How many tombstones of each kind are kept. At the limit, the oldest is dropped. Cancellations never
    /// expire by time: during a partition, the other side may keep updating the record indefinitely.
    const MAX_REMOVED: usize = 16_384;

    /// How long the record of an exclusive subscription without a reader is kept. An active reader
    /// updates the record more often than this.
    const UNUSED_FOR: Duration = Duration::from_secs(30 * 86_400);

    /// How often to check for unused subscription records.
    const EXPIRE_EVERY: Duration = Duration::from_secs(3_600);

    /// Merges another node's version of a record. Returns true if that has changed the value or its time.
    ///
    /// The version with the higher rank wins. A version without a value is a removal. It is remembered in one of two
    /// bounded lists: `cancelled_removals` if it has the number of a new setting, and `finished_removals` if it has
    /// that of an update.
    pub(in crate::proto) fn try_merge(&mut self, name: &Arc<str>, record: Record) -> bool {
        self.last_number = self.last_number.max(record.number);
        if let Some(known) = self.known.get_mut(name)
            && record.rank() <= known.rank()
        {
            // A node hears of a record after it was set, so the earliest time is the most accurate.
            let is_earlier = record.rank() == known.rank() && record.since < known.since;
            if is_earlier {
                known.since = record.since;
            }
            return is_earlier;
        }
        let removed = record.value.is_none().then_some((record.since, Arc::clone(name)));
        let is_cancelled = record.number & Self::UPDATES == 0; // Updates have the numbers in between.
        self.bytes += cost(name, &record);
        if let Some(before) = self.known.insert(Arc::clone(name), record) {
            self.bytes -= cost(name, &before);
        }
        if let Some(removed) = removed {
            let all = if is_cancelled {
                &mut self.cancelled_removals
            } else {
                &mut self.finished_removals
            };
            all.push_back(removed);
            if Threshold::RemovedRecords.is_crossed_if(all.len() > Self::MAX_REMOVED)
                && let Some((since, name)) = all.pop_front()
            {
                self.forget_removal(since, &name);
            }
        }
        true
    }

    /// Replaces the value of a subscription's record, and keeps its rank. Returns whether that changed anything.
    pub(in crate::proto) fn try_amend(&mut self, name: &str, value: &Bytes) -> bool {
        let kept = self.known.get_mut(name).and_then(|kept| kept.value.as_mut());
        kept.is_some_and(|kept| std::mem::replace(kept, value.clone()) != value)
    }

    /// Returns a record that was not removed, and its value.
    pub fn get(&self, name: &str) -> Option<(&Record, &Bytes)> {
        let record = self.known.get(name)?;
        Some((record, record.value.as_ref()?))
    }

    /// Returns when a record was set or removed.
    pub(in crate::proto) fn since(&self, name: &str) -> Option<Instant> {
        self.known.get(name).map(|record| record.since)
    }

    /// Returns the names with the prefix `kind`, and when each record was set or removed.
    pub(in crate::proto) fn times(&self, kind: &str) -> impl Iterator<Item = (&str, Instant)> {
        let later = self.known.range::<str, _>((Bound::Excluded(kind), Bound::Unbounded));
        later
            .map(|(name, kept)| (&**name, kept.since))
            .take_while(move |(name, _)| name.starts_with(kind))
    }

    /// Returns whether a record or its tombstone is known.
    pub(in crate::proto) fn contains(&self, name: &str) -> bool {
        self.known.contains_key(name)
    }

    /// Returns all records by name, including those that were removed.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Record)> {
        self.known.iter()
    }

    /// Returns the live records whose names have the prefix `kind`, each with its name without the
    /// prefix. The list starts after the name `after`.
    pub(in crate::proto) fn of_kind(
        &self,
        kind: &'static str,
        after: &str,
    ) -> impl Iterator<Item = (&str, &Record, &Bytes)> + use<'_> {
        let first = format!("{kind}{after}");
        let later = self.known.range::<str, _>((Bound::Excluded(&*first), Bound::Unbounded));
        let of_kind = later.map_while(move |(name, kept)| Some((name.strip_prefix(kind)?, kept)));
        of_kind.filter_map(|(name, kept)| Some((name, kept, kept.value.as_ref()?)))
    }

    /// Returns the version number for a record that is set now. It skips `UPDATES` numbers, so that it also wins
    /// over concurrent updates of earlier values.
    pub(in crate::proto) fn next_number(&self) -> u64 {
        (self.last_number.saturating_add(Self::UPDATES) | Self::UPDATES).saturating_add(1)
    }

    /// Returns a version number like [`next_number`](Self::next_number), but at least one derived from the time of day.
    /// So of two nodes that have not heard of each other's values, the later writer wins, and not the one that has seen
    /// more changes of other records.
    pub(in crate::proto) fn next_number_at(&self, since_1970: Option<Duration>) -> u64 {
        let millis = since_1970.map_or(0, |since| since.as_millis().min(1 << 42) as u64);
        self.next_number().max(millis * (Self::UPDATES + 1))
    }

    /// Returns the version number for an update of a record. An unknown record gets the lowest number, so that
    /// the update loses against a concurrent set on another node.
    pub(in crate::proto) fn next_update(&self, name: &str) -> u64 {
        self.known.get(name).map_or(1, |kept| kept.number.saturating_add(1))
    }

    /// Returns whether there is room for another scheduled message of this size.
    pub(in crate::proto) fn have_room(&self, bytes: usize) -> bool {
        self.bytes + Self::OVERHEAD_BYTES + bytes <= Self::MAX_BYTES
    }

    /// Drops unused subscription records, and tombstones so old that their record can no longer arrive. Returns the
    /// names of the dropped subscription records.
    pub(in crate::proto) fn sweep(&mut self, now: Instant) -> Vec<Arc<str>> {
        let mut expired = Vec::new();
        let is_old = |since| now.saturating_duration_since(since) >= Self::FINISHED_FOR;
        while let Some((since, name)) =
            self.finished_removals.pop_front_if(|(since, _)| is_old(*since))
        {
            Threshold::RemovedRecordAge.record_crossed();
            self.forget_removal(since, &name);
        }
        if self.next_expiry_check.is_none_or(|due| due <= now) {
            self.next_expiry_check = Some(now + Self::EXPIRE_EVERY);
            let subscription_records =
                self.known.range::<str, _>((Bound::Included(SUBSCRIPTION), Bound::Unbounded));
            let subscription_records =
                subscription_records.take_while(|(name, _)| name.starts_with(SUBSCRIPTION));
            let is_unused =
                |kept: &Record| now.saturating_duration_since(kept.since) >= Self::UNUSED_FOR;
            let unused = subscription_records
                .filter(|(_, kept)| is_unused(kept))
                .map(|(name, _)| Arc::clone(name));
            expired = unused.collect();
            expired.iter().for_each(|name| self.forget(name));
        }
        expired
    }

    /// Drops a tombstone, unless the record was set again since.
    fn forget_removal(&mut self, since: Instant, name: &Arc<str>) {
        if self.known.get(name).is_some_and(|kept| kept.value.is_none() && kept.since <= since) {
            self.forget(name);
        }
    }

    /// Removes the records that a peer's snapshot has not `named`, although the peer `knew` the
    /// operations that set them. Returns their names.
    pub(in crate::proto) fn drop_absent(
        &mut self,
        named: &BTreeSet<Arc<str>>,
        knew: impl Fn(MessageId) -> bool,
    ) -> Vec<Arc<str>> {
        let gone = self.iter().filter(|(name, kept)| !named.contains(*name) && knew(kept.by));
        let gone: Vec<_> = gone.map(|(name, _)| Arc::clone(name)).collect();
        gone.iter().for_each(|name| self.forget(name));
        gone
    }

    /// Removes the record `name` without a trace. If it stood for a decision such as a dismissal, `forgotten_decisions`
    /// advances past its operation, so that a snapshot can show a peer that it has missed such a decision.
    fn forget(&mut self, name: &Arc<str>) {
        if let Some(record) = self.known.remove(name) {
            self.bytes -= cost(name, &record);
            if [DISMISSAL, RECHECK, RESUMED].iter().any(|prefix| name.starts_with(prefix)) {
                self.forgotten_decisions.advance(record.by.origin, record.by.seq.next());
            }
        }
    }

    /// Returns the snapshot part with the position up to which this node has forgotten the records of dismissals and
    /// resumptions. Returns `None` if it has forgotten none.
    pub(in crate::proto) fn forgotten_part(&self) -> Option<SnapshotPart> {
        (self.forgotten_decisions != Position::new())
            .then(|| Marker::Forgotten.part(self.forgotten_decisions.token().into()))
    }

    /// Reads the record of a [`forgotten_part`](Self::forgotten_part). Returns `None` for any other.
    pub(in crate::proto) fn read_forgotten(name: &str, record: &Record) -> Option<Position> {
        let value = record
            .value
            .as_ref()
            .filter(|_| name.is_empty() && record.number == Marker::Forgotten as u64);
        Position::parse_token(str::from_utf8(value?).ok()?).ok()
    }
}

/// What a snapshot carries in a record without a name, by that record's number. Earlier versions ignore such records.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) enum Marker {
    /// The lists of origins. It is the last record, and shows that the records are complete.
    Origins = 0,
    /// [`Records::forgotten_decisions`].
    Forgotten = 1,
    /// A [`Doubt`](super::doubts::Doubt).
    Doubt = 2,
    /// The frame of an operation that waits for its session.
    EarlyOperation = 3,
    /// The highest numbers that [`Maps`](crate::proto::Maps) have known and forgotten.
    Maps = 4,
}

impl Marker {
    pub(in crate::proto) fn part(self, value: Bytes) -> SnapshotPart {
        SnapshotPart::Record {
            name: "".into(),
            number: self as u64,
            by: MessageId::new(NodeId::from_bits(0), Seq::FIRST),
            age: Duration::ZERO,
            value: Some(value),
        }
    }

    /// Returns the value of a part, if the part is this marker.
    pub(in crate::proto) fn value_in(self, part: &SnapshotPart) -> Option<&Bytes> {
        let SnapshotPart::Record { name, number, value, .. } = part else { return None };
        value.as_ref().filter(|_| name.is_empty() && *number == self as u64)
    }
}

/// Returns the size in bytes of a scheduled message's record, or 0 for any other record.
fn cost(name: &str, record: &Record) -> usize {
    let value = record.value.as_ref().filter(|_| name.starts_with(SCHEDULE));
    value.map_or(0, |value| Records::OVERHEAD_BYTES + name.len() + value.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Seq;

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn record(number: u64, node: u64, value: Option<&'static str>, since: Instant) -> Record {
        let by = MessageId::new(NodeId::from_bits(node), Seq::new(number));
        Record { number, by, since, value: value.map(Bytes::from) }
    }

    #[test]
    fn nodes_keep_the_same_record_in_whatever_order_they_hear_of_it() {
        let (now, name) = (start(), Arc::from("schedule a"));
        let set = [
            record(1, 1, Some("1"), now),
            record(2, 1, Some("2"), now),
            record(2, 2, None, now),
            record(3, 1, Some("3"), now),
        ];
        for first in 0..set.len() {
            let mut records = Records::default();
            for at in 0..set.len() {
                records.try_merge(&name, set[(first + at) % set.len()].clone());
            }
            assert_eq!(records.get("schedule a").map(|(_, value)| &value[..]), Some(&b"3"[..]));
            assert!(set.iter().all(|old| !records.try_merge(&name, old.clone())));
            assert_eq!((records.next_update("schedule a"), records.next_number()), (4, 0x2_0000));
            assert_eq!(records.bytes, Records::OVERHEAD_BYTES + 11);
        }
    }

    #[test]
    fn a_cancelled_schedule_is_remembered_until_the_tombstone_limit() {
        let (now, name) = (start(), Arc::from("schedule a"));
        let mut records = Records::default();
        let cancelled = Records::UPDATES + 1;
        records.try_merge(&name, record(cancelled, 1, None, now));
        records.sweep(now + 9 * Records::FINISHED_FOR);
        assert!(
            !records.try_merge(&name, record(99, 2, Some("an update from the other side"), now))
        );
        for other in 0..Records::MAX_REMOVED {
            records.try_merge(&other.to_string().into(), record(cancelled, 1, None, now));
        }
        assert!(!records.known.contains_key(&name));
        assert_eq!((records.known.len(), records.bytes), (Records::MAX_REMOVED, 0));
    }

    #[test]
    fn the_tombstone_of_a_published_schedule_is_kept_for_a_while() {
        let (now, name) = (start(), Arc::from("schedule a"));
        let mut records = Records::default();
        records.try_merge(&name, record(2, 1, None, now));
        assert!(!records.try_merge(&name, record(1, 2, Some("late"), now)));
        assert!(records.get("schedule a").is_none());
        records.sweep(now + Records::FINISHED_FOR);
        assert_eq!(
            (records.known.len(), records.finished_removals.len(), records.bytes),
            (0, 0, 0)
        );
    }

    #[test]
    fn an_unused_subscription_expires_but_a_scheduled_message_does_not() {
        let (now, mut records) = (start(), Records::default());
        for name in ["schedule a", "subscription a"] {
            records.try_merge(&name.into(), record(1, 1, Some("1"), now));
        }
        records.sweep(now + Records::UNUSED_FOR / 2);
        assert_eq!(records.known.len(), 2);
        records.sweep(now + Records::UNUSED_FOR);
        assert!(records.get("schedule a").is_some() && records.get("subscription a").is_none());
    }

    #[test]
    fn a_record_that_arrives_twice_keeps_the_greater_age() {
        let (now, name) = (start(), Arc::from("a"));
        let (second, mut records) = (Duration::from_secs(1), Records::default());
        records.try_merge(&name, record(1, 1, Some("1"), now + second));
        assert!(records.try_merge(&name, record(1, 1, Some("1"), now)));
        assert!(!records.try_merge(&name, record(1, 1, Some("1"), now + second)));
        assert_eq!(records.get("a").unwrap().0.since, now);
    }

    #[test]
    fn a_record_is_removed_if_a_peer_knew_it_and_no_longer_has_it() {
        let (now, [a, b]) = (start(), ["a", "b"].map(Arc::from));
        let mut records = Records::default();
        records.try_merge(&a, record(1, 1, Some("1"), now));
        records.try_merge(&b, record(9, 1, Some("2"), now));
        let gone = records.drop_absent(&BTreeSet::new(), |by| by.seq < Seq::new(5));
        assert_eq!(gone, [a]);
        assert!(records.get("b").is_some(), "it was set later");
    }
}
