//! [`MapCopy`]: a client's copy of a map. The script's `map.js` has the same rules.
//!
//! Of each key, the write with the highest order wins, in whatever order events and loads arrive. A load contains all
//! that the client had received when it began, so it replaces those writes.
//!
//! A table is followed in the same way, with two more rules. The writes of a transaction are merged together. And a load
//! contains all writes up to its floor, so those are ignored.

use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Serialize, Serializer};
use serde_json::{
    Value,
    value::{RawValue, to_raw_value},
};

use crate::{
    id::SortKey,
    message::Refusal,
    proto::{
        SharedMap,
        wire::{map_event::MapEvent, maps::Checksum},
    },
};

/// The least time between two states, for each byte. An application may read each state whole, so a large one comes
/// less often.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(25);

/// What an entry counts for the pause, besides its key and value.
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct MapCopy {
    /// The entries, and the removals since the last checksum.
    writes: SharedMap<Arc<str>, Write>,
    /// The keys of those removals.
    removed: Vec<Arc<str>>,
    /// The checksum and the size of the entries.
    checksum: Checksum,
    bytes: usize,
    /// The writes that wait for the last one of their transaction. The size limit of a transaction bounds them.
    held: Vec<(Arc<str>, Write)>,
    /// The order up to which the latest load contains all writes, if that was of a table.
    floor: Option<SortKey>,
    recovery: Recovery,
    loads_begun: u64,
    is_changed: bool,
    /// The earliest time for the next state.
    paused_until: Option<Instant>,
    /// Why the first state lacks some entries.
    pub(super) unreadable: Option<Refusal>,
}

#[derive(Clone, Debug)]
struct Write {
    order: SortKey,
    value: Option<Arc<RawValue>>,
    /// How many loads had begun when it arrived. `None` if it has come with a load.
    after_loads: Option<u64>,
}

/// The entries that a copy had at one instant. They share their memory with it.
#[derive(Clone, Debug)]
pub(super) struct Entries(SharedMap<Arc<str>, Write>);

impl Entries {
    /// Returns the value of a key, as JSON.
    pub(super) fn get(&self, key: &str) -> Option<Arc<RawValue>> {
        self.0.get(&key.into())?.value.clone()
    }

    /// Returns the entries as a JSON object. A value that is nested too deeply becomes `null`.
    pub(super) fn to_value(&self) -> Value {
        let parse =
            |value: &RawValue| serde_json::from_str::<Value>(value.get()).unwrap_or_default();
        self.iter().map(|(key, value)| (key, parse(value))).collect()
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &RawValue)> {
        self.0.iter().filter_map(|(key, write)| Some((&**key, write.value.as_deref()?)))
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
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
        let floor = loaded["floor"].as_str().and_then(|floor| floor.parse().ok());
        let mut copy = Self { floor, ..Self::default() };
        for (key, order) in loaded.get("orders")?.as_object()? {
            let value = Some(to_raw_value(loaded["state"].get(key)?).ok()?.into());
            let order = order.as_str()?.parse().ok()?;
            copy.merge(key.as_str().into(), Write { order, value, after_loads: None });
        }
        Some(Self { is_changed: false, ..copy })
    }

    pub(super) fn handle_event(&mut self, event: MapEvent<'_>) {
        let MapEvent { key, value, order, has_more } = event;
        if self.recovery == Recovery::AwaitsLoad || Some(order) <= self.floor {
            return;
        }
        let key = Arc::from(key);
        let value = value.map(|value| value.to_owned().into());
        let write = Write { order, value, after_loads: Some(self.loads_begun) };
        if has_more {
            self.held.push((key, write));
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
        self.merge(key, write);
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
        self.loads_begun += 1;
    }

    pub(super) fn handle_loaded(&mut self, loaded: Self) {
        if self.recovery == Recovery::Loading {
            self.recovery = Recovery::Whole;
        }
        self.floor = loaded.floor;
        self.held.retain(|(_, write)| Some(write.order) > loaded.floor);
        self.removed = loaded.removed;
        self.checksum = loaded.checksum;
        self.bytes = loaded.bytes;
        for (key, write) in mem::replace(&mut self.writes, loaded.writes).iter() {
            if write.after_loads == Some(self.loads_begun) && Some(write.order) > loaded.floor {
                self.merge(Arc::clone(key), write.clone());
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
        if u64::from(self.checksum.0) != checksum {
            return false;
        }
        for key in mem::take(&mut self.removed) {
            if self.writes.get(&key).is_some_and(|write| write.value.is_none()) {
                self.writes.remove(&key);
            }
        }
        true
    }

    /// Returns when the changed entries are due to be shown, if there are any.
    pub(super) fn state_due_at(&self, now: Instant) -> Option<Instant> {
        (self.is_changed && self.recovery == Recovery::Whole)
            .then(|| self.paused_until.unwrap_or(now))
    }

    /// Returns the entries, and counts them as shown.
    pub(super) fn take_state(&mut self, now: Instant) -> Entries {
        self.is_changed = false;
        self.paused_until = Some(now + PAUSE_PER_BYTE * self.bytes as u32);
        self.entries()
    }

    pub(super) fn entries(&self) -> Entries {
        Entries(self.writes.clone())
    }

    fn merge(&mut self, key: Arc<str>, write: Write) {
        if !self.is_news(&key, write.order) {
            return;
        }
        let bytes_of = |value: &RawValue| ENTRY_BYTES + key.len() + value.get().len();
        if let Some(Write { order, value: Some(value), .. }) = self.writes.get(&key) {
            self.checksum ^= Checksum::of(*order);
            self.bytes -= bytes_of(value);
        }
        if let Some(value) = &write.value {
            self.checksum ^= Checksum::of(write.order);
            self.bytes += bytes_of(value);
        } else {
            self.removed.push(Arc::clone(&key));
        }
        let known = self.writes.get_or_insert_with(key, || write.clone());
        *known = write;
        self.is_changed = true;
    }

    fn is_news(&self, key: &Arc<str>, order: SortKey) -> bool {
        self.writes.get(key).is_none_or(|known| known.order < order)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
        copy.state_due_at(clock::now()).map(|now| json!(copy.take_state(now)))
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
        assert_eq!(json!(copy.entries()), json!({}));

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
        assert_eq!(json!(copy.entries()), json!({ "new": null, "replaced": 3 }));

        let checksum = Checksum::of(order(3)).0 ^ Checksum::of(order(6)).0;
        assert!(!copy.try_confirm(0) && copy.try_confirm(checksum.into()));
        assert_eq!(copy.writes.len(), 2);
    }
}
