//! Records: small values that are replicated to every node of the cluster, each under a [`RecordKey`].
//!
//! Each record has a version number, higher than any that the writing node knew, so it replaces
//! every value that node had seen. Of two concurrent values, all nodes keep the same one. A node
//! can also update a record instead of setting it. A concurrent set wins over updates.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::record_key::{Forget, RecordKey, RecordKind};
use crate::{
    id::{MessageId, NodeId},
    proto::{Position, SmallMap, Threshold, limits::REMEMBERED_FOR, wire::Marker},
};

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
    /// Returns the sort key that decides between two values of a record. The higher key wins.
    pub(in crate::proto) fn rank(&self) -> (u64, NodeId) {
        (self.number, self.by.origin)
    }
}

/// All records, by kind and key.
#[derive(Debug, Default)]
pub struct Records {
    known: SmallMap<RecordKind, BTreeMap<RecordKey, Record>>,
    last_number: u64,
    /// The total size of the scheduled messages, in bytes.
    bytes: usize,
    /// The records that an update removed because their scheduled message was published, and when.
    finished_removals: VecDeque<(Instant, RecordKey)>,
    /// The records that the application has cancelled.
    cancelled_removals: VecDeque<(Instant, RecordKey)>,
    /// When to check next for unused records.
    next_expiry_check: Option<Instant>,
    /// Covers the operations of the dropped records of [decisions](Forget::AsDecision).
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
    const FINISHED_FOR: Duration = REMEMBERED_FOR;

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
    pub(in crate::proto) fn try_merge(&mut self, key: &RecordKey, record: Record) -> bool {
        self.last_number = self.last_number.max(record.number);
        let of_kind = self.known.get_or_insert_default(key.kind());
        if let Some(known) = of_kind.get_mut(key)
            && record.rank() <= known.rank()
        {
            // A node hears of a record after it was set, so the earliest time is the most accurate.
            let is_earlier = record.rank() == known.rank() && record.since < known.since;
            if is_earlier {
                known.since = record.since;
            }
            return is_earlier;
        }
        let removed = record.value.is_none().then_some((record.since, key.clone()));
        let is_cancelled = record.number & Self::UPDATES == 0; // Updates have the numbers in between.
        self.bytes += cost(key, &record);
        if let Some(before) = of_kind.insert(key.clone(), record) {
            self.bytes -= cost(key, &before);
        }
        if let Some(removed) = removed {
            let all = if is_cancelled {
                &mut self.cancelled_removals
            } else {
                &mut self.finished_removals
            };
            all.push_back(removed);
            if Threshold::RemovedRecords.is_crossed_if(all.len() > Self::MAX_REMOVED)
                && let Some((since, key)) = all.pop_front()
            {
                self.forget_removal(since, &key);
            }
        }
        true
    }

    /// Replaces the value of a record, and keeps its rank. Returns whether that changed anything.
    pub(in crate::proto) fn try_amend(&mut self, key: &RecordKey, value: &Bytes) -> bool {
        let kept = self.known.get_mut(&key.kind()).and_then(|all| all.get_mut(key)?.value.as_mut());
        kept.is_some_and(|kept| std::mem::replace(kept, value.clone()) != value)
    }

    /// Returns a record that was not removed, and its value.
    pub fn get(&self, key: &RecordKey) -> Option<(&Record, &Bytes)> {
        let record = self.record(key)?;
        Some((record, record.value.as_ref()?))
    }

    /// Returns a record or its tombstone.
    pub(in crate::proto) fn record(&self, key: &RecordKey) -> Option<&Record> {
        self.known.get(&key.kind())?.get(key)
    }

    /// Returns all records, including those that were removed.
    pub fn iter(&self) -> impl Iterator<Item = (&RecordKey, &Record)> {
        self.known.values().flatten()
    }

    /// Returns the records of one kind from the key `first` on, including those that were removed.
    pub(in crate::proto) fn of_kind(
        &self,
        kind: RecordKind,
        first: Bound<RecordKey>,
    ) -> impl Iterator<Item = (&RecordKey, &Record)> {
        self.known.get(&kind).map(|all| all.range((first, Bound::Unbounded))).unwrap_or_default()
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
    pub(in crate::proto) fn next_update(&self, key: &RecordKey) -> u64 {
        self.record(key).map_or(1, |kept| kept.number.saturating_add(1))
    }

    /// Returns whether there is room for another scheduled message of this size.
    pub(in crate::proto) fn have_room(&self, bytes: usize) -> bool {
        self.bytes + Self::OVERHEAD_BYTES + bytes <= Self::MAX_BYTES
    }

    /// Drops unused records, and tombstones so old that their record can no longer arrive. Returns the keys of the
    /// unused ones.
    pub(in crate::proto) fn sweep(&mut self, now: Instant) -> Vec<RecordKey> {
        let is_old = |since| now.saturating_duration_since(since) >= Self::FINISHED_FOR;
        while let Some((since, key)) =
            self.finished_removals.pop_front_if(|(since, _)| is_old(*since))
        {
            Threshold::RemovedRecordAge.record_crossed();
            self.forget_removal(since, &key);
        }
        if self.next_expiry_check.is_some_and(|due| now < due) {
            return Vec::new();
        }
        self.next_expiry_check = Some(now + Self::EXPIRE_EVERY);
        let expiring = self
            .known
            .iter()
            .filter(|(kind, _)| kind.rules().forget == Forget::AfterRemovalOrDisuse)
            .flat_map(|(_, of_kind)| of_kind);
        let unused = expiring
            .filter(|(_, kept)| now.saturating_duration_since(kept.since) >= Self::UNUSED_FOR);
        let unused: Vec<_> = unused.map(|(key, _)| key.clone()).collect();
        for key in &unused {
            self.forget(key);
        }
        unused
    }

    /// Removes the records that a peer's snapshot has not `named`, although the peer `knew` the
    /// operations that set them. Returns their keys.
    pub(in crate::proto) fn drop_absent(
        &mut self,
        named: &BTreeSet<RecordKey>,
        knew: impl Fn(MessageId) -> bool,
    ) -> Vec<RecordKey> {
        let gone = self.iter().filter(|(key, kept)| !named.contains(*key) && knew(kept.by));
        let gone: Vec<_> = gone.map(|(key, _)| key.clone()).collect();
        for key in &gone {
            self.forget(key);
        }
        gone
    }

    /// Returns the snapshot's marker for `forgotten_decisions`, if any decision is forgotten.
    pub(in crate::proto) fn marker(&self) -> Option<Marker> {
        (self.forgotten_decisions != Position::new())
            .then(|| Marker::ForgottenDecisions(self.forgotten_decisions.clone()))
    }

    /// Drops a tombstone, unless the record was set again since.
    fn forget_removal(&mut self, since: Instant, key: &RecordKey) {
        if self.record(key).is_some_and(|kept| kept.value.is_none() && kept.since <= since) {
            self.forget(key);
        }
    }

    /// Drops a record. Only a decision leaves a trace, in `forgotten_decisions`.
    fn forget(&mut self, key: &RecordKey) {
        if let Some(record) = self.known.get_mut(&key.kind()).and_then(|all| all.remove(key)) {
            self.bytes -= cost(key, &record);
            if key.kind().rules().forget == Forget::AsDecision {
                self.forgotten_decisions.advance(record.by.origin, record.by.seq.next());
            }
        }
    }
}

/// Returns the size in bytes of a scheduled message's record, or 0 for any other record.
fn cost(key: &RecordKey, record: &Record) -> usize {
    match (key, &record.value) {
        (RecordKey::Timer(timer), Some(value)) => {
            Records::OVERHEAD_BYTES + timer.topic.len() + timer.name.len() + value.len()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Seq;

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn timer(name: &str) -> RecordKey {
        RecordKey::parse(&format!("schedule /a\n{name}"))
    }

    fn record(number: u64, node: u64, value: Option<&'static str>, since: Instant) -> Record {
        let by = MessageId::new(NodeId::from_bits(node), Seq::new(number));
        Record { number, by, since, value: value.map(Bytes::from) }
    }

    #[test]
    fn nodes_keep_the_same_record_in_whatever_order_they_hear_of_it() {
        let (now, name) = (start(), timer("a"));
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
            assert_eq!(records.get(&name).map(|(_, value)| &value[..]), Some(&b"3"[..]));
            assert!(set.iter().all(|old| !records.try_merge(&name, old.clone())));
            assert_eq!((records.next_update(&name), records.next_number()), (4, 0x2_0000));
            assert_eq!(records.bytes, Records::OVERHEAD_BYTES + 4);
        }
    }

    #[test]
    fn a_cancelled_schedule_is_remembered_until_the_tombstone_limit() {
        let (now, name) = (start(), timer("a"));
        let mut records = Records::default();
        let cancelled = Records::UPDATES + 1;
        records.try_merge(&name, record(cancelled, 1, None, now));
        records.sweep(now + 9 * Records::FINISHED_FOR);
        assert!(
            !records.try_merge(&name, record(99, 2, Some("an update from the other side"), now))
        );
        for other in 0..Records::MAX_REMOVED {
            records.try_merge(&timer(&other.to_string()), record(cancelled, 1, None, now));
        }
        assert!(records.record(&name).is_none());
        assert_eq!((records.iter().count(), records.bytes), (Records::MAX_REMOVED, 0));
    }

    #[test]
    fn the_tombstone_of_a_published_schedule_is_kept_for_a_while() {
        let (now, name) = (start(), timer("a"));
        let mut records = Records::default();
        records.try_merge(&name, record(2, 1, None, now));
        assert!(!records.try_merge(&name, record(1, 2, Some("late"), now)));
        assert!(records.get(&name).is_none());
        records.sweep(now + Records::FINISHED_FOR);
        assert_eq!(
            (records.iter().count(), records.finished_removals.len(), records.bytes),
            (0, 0, 0)
        );
    }

    #[test]
    fn an_unused_subscription_expires_but_a_scheduled_message_does_not() {
        let (now, mut records) = (start(), Records::default());
        let keys = [timer("a"), RecordKey::parse("subscription /a\na")];
        for key in &keys {
            records.try_merge(key, record(1, 1, Some("1"), now));
        }
        records.sweep(now + Records::UNUSED_FOR / 2);
        assert_eq!(records.iter().count(), 2);
        records.sweep(now + Records::UNUSED_FOR);
        assert!(records.get(&keys[0]).is_some() && records.get(&keys[1]).is_none());
    }

    #[test]
    fn only_a_forgotten_decision_leaves_a_trace() {
        let (now, mut records) = (start(), Records::default());
        records.try_merge(&timer("a"), record(9, 1, None, now));
        records.try_merge(&RecordKey::parse("resumed /a"), record(1, 1, None, now));
        records.sweep(now + Records::FINISHED_FOR);
        assert_eq!(records.iter().count(), 0);
        assert_eq!(records.forgotten_decisions.get(NodeId::from_bits(1)), Seq::new(2));
    }

    #[test]
    fn a_record_that_arrives_twice_keeps_the_greater_age() {
        let (now, name) = (start(), timer("a"));
        let (second, mut records) = (Duration::from_secs(1), Records::default());
        records.try_merge(&name, record(1, 1, Some("1"), now + second));
        assert!(records.try_merge(&name, record(1, 1, Some("1"), now)));
        assert!(!records.try_merge(&name, record(1, 1, Some("1"), now + second)));
        assert_eq!(records.get(&name).unwrap().0.since, now);
    }

    #[test]
    fn a_record_is_removed_if_a_peer_knew_it_and_no_longer_has_it() {
        let (now, [a, b]) = (start(), ["a", "b"].map(timer));
        let mut records = Records::default();
        records.try_merge(&a, record(1, 1, Some("1"), now));
        records.try_merge(&b, record(9, 1, Some("2"), now));
        let gone = records.drop_absent(&BTreeSet::new(), |by| by.seq < Seq::new(5));
        assert_eq!(gone, [a]);
        assert!(records.get(&b).is_some(), "it was set later");
    }
}
