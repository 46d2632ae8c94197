//! The rules of `maps.rs`.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::{id::TopicName, proto::Core};

use crate::world::{TOPICS, World, Write};

/// A fault that excuses the value of one key.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Excuse {
    /// The key was removed, tombstones are few, and no disk has had the value together with what replaced it.
    ForgottenRemoval,
    /// The last write has lost to one that it had not seen, after a wrong clock had written to that map.
    WrongClock,
}

/// Returns an excuse for each key that needs one, or else the first rule that is broken, and how.
pub(crate) fn check(world: &World) -> Result<Vec<Excuse>, String> {
    let mut excuses = Vec::new();
    for topic in TOPICS {
        let entries = agreed_entries(world, topic)?;
        let keys: BTreeSet<_> = world.writes.iter().map(|write| &write.key).collect();
        for key in keys {
            let writes = world.writes.iter().enumerate();
            let writes = writes.filter(|(_, write)| write.topic == topic && write.key == *key);
            let checked = check_key(world, &writes.collect(), entries.get(key).copied());
            excuses.extend(checked.map_err(|broken| format!("{broken}, of {key:?} in {topic}"))?);
        }
    }
    Ok(excuses)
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
) -> Result<Option<Excuse>, String> {
    let stored = || writes.iter().filter(|(_, write)| write.is_stored);
    // Once its tombstone is gone, a removal is known only to the nodes that have had the value too.
    let is_forgotten = |place: usize, later: usize| {
        world.plan.has_few_tombstones
            && !writes[&later].stored_with.contains(&place)
            && may_be_removed(writes, later)
    };
    let mut excuse = None;
    if let Some(place) = kept {
        for (&later, _) in stored().filter(|(_, later)| later.seen.contains(&place)) {
            if !is_forgotten(place, later) {
                return Err(format!("revived: {place} has survived {later}"));
            }
            excuse = Some(Excuse::ForgottenRemoval);
        }
    } else if let Some((place, _)) = stored().find(|(place, _)| !may_be_removed(writes, **place)) {
        return Err(format!("vanished: {place}"));
    }
    let Some((&last, write)) = writes.last_key_value() else { return Ok(None) };
    if excuse.is_some() || !write.is_stored || kept == (!write.is_removal).then_some(last) {
        return Ok(excuse);
    }
    let is_after_wrong_clock = || {
        let until_last = &world.writes[..=last];
        until_last.iter().any(|other| other.topic == write.topic && other.has_wrong_clock)
    };
    if write.is_removal && kept.is_some_and(|place| is_forgotten(place, last)) {
        Ok(Some(Excuse::ForgottenRemoval))
    } else if is_after_wrong_clock() {
        Ok(Some(Excuse::WrongClock)) // The rules above have shown that it had not seen the winner.
    } else {
        Err(format!("latest: {kept:?} has beaten {last}"))
    }
}

/// Returns whether a write is a removal, or may have lost to one that it had not seen.
fn may_be_removed(writes: &BTreeMap<usize, &Write>, place: usize) -> bool {
    writes.iter().any(|(other, rival)| rival.is_removal && !writes[&place].seen.contains(other))
}
