//! [`MapCopy`]: a client's copy of a map. The script's `map.js` has the same rules.
//!
//! Of each key, the write with the highest order wins, in whatever order events and loads arrive. A load contains all
//! that the client had received when it began, so it replaces those writes.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use serde_json::{Map, Value};

use crate::{
    id::SortKey,
    proto::wire::{map_event::MapEvent, maps::Checksum},
};

/// The least time between two states, for each key. A state is a whole copy, so a large one comes less often.
const PAUSE_PER_KEY: Duration = Duration::from_micros(5);

#[derive(Debug, Default)]
pub(super) struct MapCopy {
    /// The entries, and the removals since the last checksum.
    writes: BTreeMap<String, Write>,
    is_changed: bool,
    /// The earliest time for the next state.
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct Write {
    order: SortKey,
    value: Option<Value>,
    /// True if it has arrived since the last load began.
    is_recent: bool,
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
        Some(Self { writes: writes.collect::<Option<_>>()?, ..Self::default() })
    }

    pub(super) fn handle_event(&mut self, MapEvent { key, value, order }: MapEvent<'_>) {
        let value = value.map(|value| serde_json::from_str(value.get()).unwrap_or_default());
        self.merge(key.into_owned(), Write { order, value, is_recent: true });
    }

    pub(super) fn begin_load(&mut self) {
        for write in self.writes.values_mut() {
            write.is_recent = false;
        }
    }

    pub(super) fn handle_loaded(&mut self, loaded: Self) {
        for (key, write) in mem::replace(&mut self.writes, loaded.writes) {
            if write.is_recent {
                self.merge(key, write);
            }
        }
    }

    /// Returns whether the entries have the node's checksum. If so, the removals are no longer needed.
    pub(super) fn try_confirm(&mut self, checksum: u64) -> bool {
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
        self.is_changed.then(|| self.paused_until.unwrap_or(now))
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
        if self.writes.get(&key).is_none_or(|known| known.order < write.order) {
            self.writes.insert(key, write);
            self.is_changed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{json, value::RawValue};

    use super::*;
    use crate::{base::clock, proto::testing::node};

    fn order(number: u64) -> SortKey {
        SortKey::new(number, node(1))
    }

    fn hear(copy: &mut MapCopy, key: &str, number: u64, value: Option<&RawValue>) {
        copy.handle_event(MapEvent { key: key.into(), value, order: order(number) });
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
