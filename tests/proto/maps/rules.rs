//! The rules of `maps.rs`.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::{id::TopicName, proto::Core};

use crate::world::{TOPICS, World, Write};

/// Returns the first rule that is broken, and how.
pub(crate) fn check(world: &World) -> Result<(), String> {
    for topic in TOPICS {
        let entries = agreed_entries(world, topic)?;
        let keys: BTreeSet<_> = world.writes.iter().map(|write| &write.key).collect();
        for key in keys {
            let writes = world.writes.iter().enumerate();
            let writes = writes.filter(|(_, write)| write.topic == topic && write.key == *key);
            let checked = check_key(world, &writes.collect(), entries.get(key).copied());
            checked.map_err(|broken| format!("{broken}, of {key:?} in {topic}"))?;
        }
    }
    Ok(())
}

/// Returns the place of the write that each key has on all nodes.
fn agreed_entries(world: &World, topic: &str) -> Result<BTreeMap<String, usize>, String> {
    let topic = TopicName::parse(topic).expect("a topic");
    let read = |core: &Core| {
        let maps = core.replica().maps();
        let copy = maps.copy_of(&topic);
        let entries = copy
            .entries()
            .map(|entry| (entry.key.to_owned(), entry.value.parse().expect("a place")));
        (entries.collect::<BTreeMap<_, _>>(), maps.size_of(&topic))
    };
    let all: Vec<_> = world.driver.cores.values().map(read).collect();
    let (entries, size) = &all[0];
    if let Some((other, _)) = all.iter().find(|other| **other != all[0]) {
        let differs = |key: &&String| entries.get(*key) != other.get(*key);
        let key = entries.keys().chain(other.keys()).find(differs);
        let values: Vec<_> = all.iter().map(|(entries, _)| entries.get(key?)).collect();
        return Err(format!("equal: {key:?} in {topic} has {values:?}"));
    }
    if size.keys != entries.len() {
        return Err(format!("equal: {size:?} counts {} entries", entries.len()));
    }
    Ok(entries.clone())
}

fn check_key(
    world: &World,
    writes: &BTreeMap<usize, &Write>,
    kept: Option<usize>,
) -> Result<(), String> {
    let stored = || writes.iter().filter(|(_, write)| write.is_stored);
    // Once its tombstone is gone, a removal is known only to the nodes that have had the value too.
    let replacement = |place: usize| {
        let is_remembered =
            |later: &Write| !world.plan.has_few_tombstones || later.stored_with.contains(&place);
        stored().find(|(_, later)| later.seen.contains(&place) && is_remembered(later))
    };
    if let Some(place) = kept
        && let Some((later, _)) = replacement(place)
    {
        return Err(format!("revived: {place} has survived {later}"));
    }
    // A stored write may have lost to a concurrent one, which another has replaced since.
    let may_beat = |place: usize, write: &Write| {
        writes.iter().any(|(other, rival)| {
            rival.is_removal && *other != place && !write.seen.contains(other)
        })
    };
    if kept.is_none()
        && let Some((place, _)) =
            stored().find(|(place, write)| !write.is_removal && !may_beat(**place, write))
    {
        return Err(format!("vanished: {place}"));
    }
    if let Some((&last, write)) = writes.last_key_value()
        && write.is_stored
        && !world.plan.has_wrong_clocks
        && !(write.is_removal && world.plan.has_few_tombstones)
        && kept != (!write.is_removal).then_some(last)
    {
        return Err(format!("latest: {kept:?} has beaten {last}"));
    }
    Ok(())
}
