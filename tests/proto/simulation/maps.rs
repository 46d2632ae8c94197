//! Writes to a map. All nodes write to the same few keys, and remove them.

use std::collections::BTreeMap;

use exosphere::{
    id::MessageId,
    proto::{MapRefused, Position, Recipients},
};

use super::{
    Checked,
    ground_truth::Published,
    violated,
    world::{Micros, World},
};

/// Of two writes within this time, either may win, unless one node knew the other's.
const SAME_TIME: Micros = 2_000;

/// A write to the map. A removal has no value.
#[derive(Debug)]
pub(super) struct MapWrite {
    id: MessageId,
    at: Micros,
    value: Option<String>,
    /// The operations that its node knew.
    known: Position,
}

impl World {
    pub(super) fn write_map(&mut self, node: usize) -> Checked {
        let key = self.dice.below(6).to_string();
        let value = self.dice.chance(700).then(|| self.seen.map_writes.to_string());
        let (known, now) = (self.core(node).replica().known().clone(), self.instant());
        let map = self.map.clone();
        let written = self.core_mut(node).write_map(&map, &key, value.as_deref(), now);
        let written = written.map_err(|refused| match refused {
            MapRefused::Topic(refused) => refused,
            MapRefused::Full(usage) => unreachable!("the map is small: {usage:?}"),
        });
        let Some(id) = self.unless_stopped(node, written)? else { return Ok(()) };
        self.seen.map_writes += 1;
        self.say(|| format!("n{node} writes {value:?} to {key}, as {id}"));
        let write = MapWrite { id, at: self.now, value, known };
        self.truth.map_writes.entry(key).or_default().push(write);
        self.after(node)
    }

    /// Records the map's events that a node has published, for writes and for repairs. No session reads them here.
    pub(super) fn note_map_events(&mut self, node: usize) {
        let Some(core) = &self.nodes[node].core else { return };
        let map = core.replica().topics().by_name(&self.map);
        for entry in map.into_iter().flat_map(|map| map.log.iter()) {
            self.truth.published.entry(entry.id()).or_insert_with(|| Published {
                topic: self.map.clone(),
                to: Recipients::Everyone,
                message: entry.message().clone(),
                promises: Vec::new(),
                known: Position::new(),
                cause: None,
            });
        }
    }

    /// Checks rule L9: on all nodes, each key has the last write that has not died with its nodes.
    pub(super) fn check_map(&self) -> Checked {
        let mut first = None;
        for node in self.alive() {
            let copy = self.core(node).replica().maps().copy_of(&self.map);
            let entries = copy.entries().map(|it| (it.key.to_owned(), it.value.to_owned()));
            let entries = BTreeMap::from_iter(entries);
            for (key, writes) in &self.truth.map_writes {
                if !self.may_remain(writes, entries.get(key)) {
                    let text = format!("n{node} has {:?} for {key}: {writes:?}", entries.get(key));
                    return violated("L9 written", text);
                }
            }
            if *first.get_or_insert_with(|| entries.clone()) != entries {
                return violated("L4 equal", format!("n{node} has {entries:?}, another {first:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether a key may have `value` after these writes.
    fn may_remain(&self, writes: &[MapWrite], value: Option<&String>) -> bool {
        let left = || writes.iter().filter(|write| !self.truth.has_perished(write.id));
        let is_last = |write: &MapWrite| {
            left().all(|other| other.at <= write.at + SAME_TIME && !other.known.covers(write.id))
        };
        left().any(|write| write.value.as_ref() == value && is_last(write))
            || value.is_none() && left().next().is_none()
    }
}
