//! Applies the writes of [maps](crate::proto::Maps), from journals and from snapshots.
//!
//! A write from a journal is also a message of its topic, with the same id. So clients get it as they get any event.
//! A snapshot has these messages apart from the entries.
//!
//! A node that has known a write, and does not keep it, has replaced or removed it. That decides between a snapshot and
//! this node's entries, even if the tombstone is long gone.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use super::Replica;
use crate::{
    id::{Cause, MessageId},
    message::Message,
    proto::{
        Entry, Maps, Position, Recipients, Record, Time,
        limits::REMEMBERED_FOR,
        maps::{Write, order_of},
        pushing::repeats::{EarlierEvent, Replaced},
        tools::shared_map::Frozen,
        wire::maps::{EntryName, WriteNumber},
    },
};

/// How long a check waits for operations that may never come.
const CHECK_WAITS_FOR: Duration = REMEMBERED_FOR;

/// A peer's question whether this node has removed a write.
#[derive(Debug)]
pub(super) struct MapCheck {
    pub(super) write: Write,
    /// Covers the removal that the peer may have forgotten.
    pub(super) view: Position,
    pub(super) since: Instant,
}

/// The state of the maps while a snapshot is merged.
#[derive(Debug)]
pub(super) struct MapMerge {
    /// The writes whose values the snapshot has.
    kept_by_sender: BTreeSet<MessageId>,
    /// The records that this node had at the beginning, until they are compared with those.
    own_records: Frozen<Arc<str>, Record>,
}

impl MapMerge {
    pub(super) fn new(maps: &Maps) -> Self {
        Self { kept_by_sender: BTreeSet::new(), own_records: maps.freeze() }
    }

    /// Merges a record of the snapshot. `is_known` says whether this node has known its operation.
    pub(super) fn merge(
        &mut self,
        maps: &mut Maps,
        (name, record): (&EntryName, Record),
        is_known: bool,
        sender_knew: impl Fn(MessageId) -> bool,
    ) {
        if maps.entry(name).is_some_and(|own| own.by != record.by && sender_knew(own.by)) {
            maps.forget(name);
        }
        if record.value.is_some() {
            self.kept_by_sender.insert(record.by);
        }
        if !is_known {
            maps.try_merge(name, record.clone());
        }
        if record.value.is_some() {
            maps.handle_kept_elsewhere(Write::of(name, &record));
        }
    }

    /// Drops the entries that the sender knew and no longer has, after all its records are merged. Looks at up to
    /// `at_most` records, and returns true if none is left.
    pub(super) fn try_finish(
        &mut self,
        maps: &mut Maps,
        sender_knew: impl Fn(MessageId) -> bool,
        at_most: usize,
    ) -> bool {
        for (name, own) in self.own_records.by_ref().take(at_most) {
            let is_absent = own.value.is_some() && !self.kept_by_sender.contains(&own.by);
            if is_absent
                && let Some(name) = EntryName::parse(&name)
                && maps.entry(&name).is_some_and(|current| current.by == own.by)
            {
                if sender_knew(own.by) {
                    maps.forget(&name);
                } else {
                    maps.check_if_late(Write::of(&name, &own));
                }
            }
        }
        self.own_records.len() == 0
    }
}

impl Replica {
    /// Returns the maps.
    pub fn maps(&self) -> &Maps {
        &self.maps
    }

    /// Applies a write or a removal, and appends its event to the topic's log. If it has lost, the event is for nobody.
    pub(super) fn apply_map_write(
        &mut self,
        name: &EntryName,
        record: Record,
        call: Option<(Cause, Time)>,
        now: Instant,
    ) {
        let (id, number) = (record.by, WriteNumber(record.number));
        if number.is_repeated_removal() {
            // Its time is in the past, which would confuse the log's order. So its node publishes the event.
            self.maps.try_merge(name, record);
            return;
        }
        if let Some((cause, _)) = &call {
            let write = EarlierEvent::of_write(id, name, record.value.as_deref());
            let replaced = Replaced::of(name, &self.maps);
            if let Some(known) = self.known_mut(cause.session) {
                known.inbox.note_write(cause, write, replaced);
            }
        }
        let time = call.map_or_else(|| number.time(id.origin), |(_, time)| time);
        let value = record.value.as_deref().map(String::from_utf8_lossy);
        let event = Message::text(name.event(value.as_deref(), order_of(&record)));
        let entry = Entry::new(id, name.topic().clone(), Recipients::Everyone, time.stamp(event));
        let has_won = self.maps.try_merge(name, record);
        let is_history = false;
        self.store(Arc::new(if has_won { entry } else { entry.emptied(is_history) }), now);
    }

    /// Answers up to `at_most` checks of peers, as far as this node has all that those peers had.
    pub(in crate::proto) fn answer_map_checks(&mut self, at_most: usize, now: Instant) {
        let is_due = |replica: &Self, check: &MapCheck| {
            replica.knows(&check.view) || now >= check.since + CHECK_WAITS_FOR
        };
        for _ in 0..at_most {
            if !self.map_checks.front().is_some_and(|check| is_due(self, check)) {
                return;
            }
            if let Some(check) =
                self.map_checks.pop_front().filter(|check| self.has_had(check.write.by))
            {
                self.maps.handle_kept_elsewhere(check.write);
            }
        }
    }
}
