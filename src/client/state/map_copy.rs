//! [`MapCopy`]: a client's copy of a map. The script's `map.js` has the same rules.
//!
//! Of each key, the write with the highest order wins, in whatever order events and loads arrive. A load contains all
//! that the client had received when it began, so it replaces those writes.
//!
//! A table is followed in the same way, with two more rules. The writes of a transaction are merged together. And a load
//! contains all writes up to its floor, so those are ignored.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use serde_json::{Map, Value};

use crate::{
    id::SortKey,
    message::Refusal,
    proto::wire::{map_event::MapEvent, maps::Checksum},
};

/// The least time between two states, for each key. A state is a whole copy, so a large one comes less often.
const PAUSE_PER_KEY: Duration = Duration::from_micros(5);

#[derive(Debug, Default)]
pub(super) struct MapCopy {
    /// The entries, and the removals since the last checksum.
    writes: BTreeMap<String, Write>,
    /// The writes that wait for the last one of their transaction. The size limit of a transaction bounds them.
    held: Vec<(String, Write)>,
    /// The order up to which the latest load contains all writes, if that was of a table.
    floor: Option<SortKey>,
    recovery: Recovery,
    is_changed: bool,
    /// The earliest time for the next state.
    paused_until: Option<Instant>,
    /// Why the first state lacks some entries.
    pub(super) unreadable: Option<Refusal>,
}

#[derive(Debug)]
struct Write {
    order: SortKey,
    value: Option<Value>,
    /// True if it has arrived since the last load began.
    is_recent: bool,
}

/// How far a table has recovered from a gap. The writes after a gap may be only the end of a transaction.
///
/// ```text
/// Whole --handle_gap--> AwaitsLoad --begin_load--> Loading --handle_loaded--> Whole
///                           ^-------handle_gap--------'
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Recovery {
    #[default]
    Whole,
    /// Writes are dropped, because the next load contains them.
    AwaitsLoad,
    /// Writes are merged, but not shown.
    Loading,
}

impl MapCopy {
    /// Reads a node's answer to a load. Returns `None` if the state is no map.
    pub(super) fn of_load(loaded: &Value) -> Option<Self> {
        let writes = loaded.get("orders")?.as_object()?.iter().map(|(key, order)| {
            let value = Some(loaded["state"].get(key)?.clone());
            Some((
                key.clone(),
                Write { order: order.as_str()?.parse().ok()?, value, is_recent: false },
            ))
        });
        let floor = loaded["floor"].as_str().and_then(|floor| floor.parse().ok());
        Some(Self { writes: writes.collect::<Option<_>>()?, floor, ..Self::default() })
    }

    pub(super) fn handle_event(&mut self, event: MapEvent<'_>) {
        let MapEvent { key, value, order, has_more } = event;
        if self.recovery == Recovery::AwaitsLoad || Some(order) <= self.floor {
            return;
        }
        let value = value.map(|value| serde_json::from_str(value.get()).unwrap_or_default());
        let write = Write { order, value, is_recent: true };
        if has_more {
            self.held.push((key.into_owned(), write));
            return;
        }
        // After a reconnect, an earlier transaction may come again. Its last write does not end the held one.
        let is_earlier = self.held.first().is_some_and(|(_, first)| order < first.order);
        if is_earlier && !self.is_news(&key, order) {
            return;
        }
        for (key, write) in mem::take(&mut self.held) {
            self.merge(key, write);
        }
        self.merge(key.into_owned(), write);
    }

    /// Drops the held writes after a gap or a reset. A load must follow, and a table shows nothing new until then.
    pub(super) fn handle_gap(&mut self) {
        if self.floor.is_some() || !self.held.is_empty() || self.recovery == Recovery::Loading {
            self.recovery = Recovery::AwaitsLoad;
        }
        self.held = Vec::new();
    }

    pub(super) fn begin_load(&mut self) {
        if self.recovery == Recovery::AwaitsLoad {
            self.recovery = Recovery::Loading;
        }
        for write in self.writes.values_mut() {
            write.is_recent = false;
        }
    }

    pub(super) fn handle_loaded(&mut self, loaded: Self) {
        if self.recovery == Recovery::Loading {
            self.recovery = Recovery::Whole;
        }
        self.floor = loaded.floor;
        self.held.retain(|(_, write)| Some(write.order) > loaded.floor);
        for (key, write) in mem::replace(&mut self.writes, loaded.writes) {
            if write.is_recent && Some(write.order) > loaded.floor {
                self.merge(key, write);
            }
        }
    }

    /// Returns false if the entries lack the node's checksum. If they have it, the removals are no longer needed.
    ///
    /// Ignores a checksum that arrives within a transaction.
    pub(super) fn try_confirm(&mut self, checksum: u64) -> bool {
        if !self.held.is_empty() {
            return true;
        }
        let mut own = Checksum::default();
        for write in self.writes.values().filter(|write| write.value.is_some()) {
            own ^= Checksum::of(write.order);
        }
        let is_equal = u64::from(own.0) == checksum;
        if is_equal {
            self.writes.retain(|_, write| write.value.is_some());
        }
        is_equal
    }

    /// Returns when the changed entries are due to be shown, if there are any.
    pub(super) fn state_due_at(&self, now: Instant) -> Option<Instant> {
        (self.is_changed && self.recovery == Recovery::Whole)
            .then(|| self.paused_until.unwrap_or(now))
    }

    /// Returns the entries as a JSON object, and counts them as shown.
    pub(super) fn take_state(&mut self, now: Instant) -> Value {
        let entries =
            self.writes.iter().filter_map(|(key, write)| Some((key.clone(), write.value.clone()?)));
        let entries: Map<_, _> = entries.collect();
        self.is_changed = false;
        self.paused_until = Some(now + PAUSE_PER_KEY * entries.len() as u32);
        entries.into()
    }

    fn merge(&mut self, key: String, write: Write) {
        if self.is_news(&key, write.order) {
            self.writes.insert(key, write);
            self.is_changed = true;
        }
    }

    fn is_news(&self, key: &str, order: SortKey) -> bool {
        self.writes.get(key).is_none_or(|known| known.order < order)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{json, value::RawValue};

    use super::*;
    use crate::{base::clock, message::Message, proto::testing::node};

    fn order(number: u64) -> SortKey {
        SortKey::new(number, node(1))
    }

    fn hear(copy: &mut MapCopy, key: &str, number: u64, value: Option<&RawValue>) {
        copy.handle_event(MapEvent {
            key: key.into(),
            value,
            order: order(number),
            has_more: false,
        });
    }

    /// Passes a write of `true` that is not the last one of its transaction.
    fn hear_part(copy: &mut MapCopy, key: &str, number: u64) {
        let data =
            json!({ "key": key, "value": true, "order": order(number).to_string(), "more": true });
        let message = Message::text(json!(["map:set", data]).to_string());
        copy.handle_event(MapEvent::parse(&message).unwrap());
    }

    fn empty_table(floor: u64) -> MapCopy {
        let loaded = json!({ "state": {}, "orders": {}, "floor": order(floor).to_string() });
        MapCopy::of_load(&loaded).unwrap()
    }

    /// Returns the state that is due, if any.
    fn shown(copy: &mut MapCopy) -> Option<Value> {
        copy.state_due_at(clock::now()).map(|now| copy.take_state(now))
    }

    #[test]
    fn the_writes_of_a_transaction_appear_together_and_a_checksum_between_them_is_ignored() {
        let mut copy = empty_table(0);
        for number in 1..20_000 {
            hear_part(&mut copy, &number.to_string(), number);
        }
        assert!(copy.try_confirm(7));
        assert_eq!(shown(&mut copy), None);
        hear(&mut copy, "last", 20_000, Some(RawValue::TRUE));
        assert_eq!(shown(&mut copy).unwrap().as_object().unwrap().len(), 20_000);
        assert!(!copy.try_confirm(7));
    }

    #[test]
    fn a_repeated_write_does_not_end_a_later_transaction() {
        let mut copy = empty_table(0);
        hear(&mut copy, "a", 1, None);
        hear_part(&mut copy, "b", 2);
        hear(&mut copy, "a", 1, None);
        assert_eq!(shown(&mut copy), Some(json!({})));
        hear(&mut copy, "c", 3, None);
        assert_eq!(shown(&mut copy), Some(json!({ "b": true })));
    }

    #[test]
    fn a_table_shows_no_part_of_a_transaction_that_a_gap_has_cut() {
        let mut copy = empty_table(0);
        copy.begin_load();
        hear_part(&mut copy, "before the gap", 1);
        copy.handle_gap();
        hear(&mut copy, "after the gap", 3, Some(RawValue::TRUE));
        copy.handle_loaded(empty_table(0));
        assert_eq!(copy.take_state(clock::now()), json!({}));

        copy.begin_load();
        hear(&mut copy, "during the load", 4, Some(RawValue::TRUE));
        assert_eq!(shown(&mut copy), None);
        copy.handle_loaded(empty_table(0));
        assert_eq!(shown(&mut copy), Some(json!({ "during the load": true })));
    }

    #[test]
    fn writes_up_to_the_floor_of_the_latest_load_are_ignored() {
        let mut copy = MapCopy::default();
        copy.begin_load();
        hear(&mut copy, "recent", 1, Some(RawValue::TRUE));
        hear_part(&mut copy, "held", 2);
        copy.handle_loaded(empty_table(5));
        hear(&mut copy, "late", 5, Some(RawValue::TRUE));
        assert!(!copy.try_confirm(7), "nothing is held");
        hear(&mut copy, "new", 6, Some(RawValue::TRUE));
        assert_eq!(shown(&mut copy), Some(json!({ "new": true })));

        let map = MapCopy::of_load(&json!({ "state": {}, "orders": {} })).unwrap();
        for (loaded, number) in [(empty_table(2), 3), (map, 1)] {
            copy.begin_load();
            copy.handle_loaded(loaded);
            hear(&mut copy, "old", number, Some(RawValue::TRUE));
            assert_eq!(shown(&mut copy), Some(json!({ "old": true })));
        }
    }

    #[test]
    fn a_load_replaces_all_but_the_later_writes_that_came_during_it() {
        let mut copy = MapCopy::default();
        hear(&mut copy, "lost", 9, Some(RawValue::TRUE));
        copy.begin_load();
        hear(&mut copy, "removed", 5, None);
        hear(&mut copy, "replaced", 1, Some(RawValue::TRUE));
        hear(&mut copy, "new", 6, Some(RawValue::NULL));
        let orders = json!({ "removed": order(2).to_string(), "replaced": order(3).to_string() });
        let loaded = json!({ "state": { "removed": 2, "replaced": 3 }, "orders": orders });
        copy.handle_loaded(MapCopy::of_load(&loaded).unwrap());
        hear(&mut copy, "removed", 4, Some(RawValue::TRUE));
        assert_eq!(copy.take_state(clock::now()), json!({ "new": null, "replaced": 3 }));

        let checksum = Checksum::of(order(3)).0 ^ Checksum::of(order(6)).0;
        assert!(!copy.try_confirm(0) && copy.try_confirm(checksum.into()));
        assert_eq!(copy.writes.len(), 2);
    }
}
