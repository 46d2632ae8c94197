//! What a machine makes of runs, of time and of snapshots.

use std::collections::BTreeMap;

use super::*;
use crate::proto::{
    dice::Dice,
    tables::{Change, Expiry, NoRoom, STAGED, Sketch, TableLimits},
};

const LIMITS: TableLimits = TableLimits { bytes: 1 << 20, total_bytes: 2 << 20 };
const SECOND: Duration = Duration::from_secs(1);

/// A machine, and a node that proposes to it.
struct World {
    machine: Machine,
    dice: Dice,
    now: Millis,
    batches: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut machine = Machine::default();
        machine.facts.is_open = true;
        Self { machine, dice: Dice::new(seed), now: Millis(1), batches: 0 }
    }

    fn run(&mut self, work: impl FnOnce(&mut Sketch)) -> Run {
        let mut sketch = Sketch::new(self.machine.rows().clone(), self.dice.roll(), LIMITS);
        work(&mut sketch);
        sketch.finish().0
    }

    fn batch(&mut self, runs: Vec<Run>) -> Batch {
        self.batches += 1;
        Batch { proposer: ProposerId(1), number: self.batches, runs }
    }

    fn apply(&mut self, action: Action) -> Vec<bool> {
        let command = Command {
            reading: Some(Reading { time: self.now, is_alone: true }),
            relayed: 0,
            action,
        };
        self.machine.apply(&command, &mut Vec::new()).committed
    }

    fn commit(&mut self, run: Run) -> bool {
        let batch = self.batch(vec![run]);
        self.apply(Action::Batch(batch))[0]
    }

    fn change(&mut self, changes: impl IntoIterator<Item = Change>) {
        let run = self.run(|sketch| changes.into_iter().for_each(|it| sketch.change(it).unwrap()));
        assert!(self.commit(run));
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
        self.apply(Action::Tick);
    }

    fn messages(&self) -> Vec<String> {
        let effects = self.machine.effects_after(0).flat_map(|(_, effects)| effects.iter());
        let text = |effect: &Effect| match effect {
            Effect::Event { message, .. } | Effect::Write { message, .. } => {
                String::from_utf8_lossy(message).replace("00000000000000", "")
            }
            Effect::Gap { topic } => format!("gap {topic}"),
            Effect::Recheck { .. } | Effect::Restored => format!("{effect:?}"),
        };
        effects.map(text).collect()
    }
}

fn set_until(table: &str, key: &str, value: &str, expiry: Expiry) -> Change {
    let value = value.to_owned().into();
    Change::Set { table: table.into(), key: key.into(), value, expiry, is_followed: true }
}

fn set(table: &str, key: &str, value: &str) -> Change {
    set_until(table, key, value, Expiry::Never)
}

fn remove(table: &str, key: &str) -> Change {
    Change::Remove { table: table.into(), key: key.into(), is_followed: true }
}

fn contents(rows: &Rows) -> BTreeMap<(String, String), String> {
    let entries = rows.tables().flat_map(|(name, table)| {
        table.iter().map(move |(key, row)| {
            ((name.to_string(), key.to_string()), String::from_utf8_lossy(&row.value).into_owned())
        })
    });
    entries.collect()
}

#[test]
fn a_run_fails_if_what_it_has_read_has_changed() {
    type Read = fn(&mut Sketch);
    let key: Read = |sketch| _ = sketch.get(&"/a".into(), &"1".into());
    let missing_key: Read = |sketch| _ = sketch.get(&"/a".into(), &"3".into());
    let table: Read = |sketch| _ = sketch.table(&"/a".into());
    let names: Read = |sketch| _ = sketch.names().count();
    let changes =
        [set("/a", "1", "1"), remove("/a", "2"), set("/a", "3", "1"), set("/b", "1", "1")];
    for (read, expected) in [
        (key, [false, true, true, true]),
        (missing_key, [true, true, false, true]),
        (table, [false, false, false, true]),
        (names, [true, true, true, false]),
    ] {
        let commits = changes.clone().map(|change| {
            let mut world = World::new(1);
            world.change([set("/a", "1", "1"), set("/a", "2", "2")]);
            let run = world.run(read);
            world.change([change]);
            world.commit(run)
        });
        assert_eq!(commits, expected);
    }
}

#[test]
fn a_batch_that_comes_again_changes_nothing_and_gets_its_first_outcome() {
    let mut world = World::new(1);
    let run = world.run(|sketch| sketch.change(set("/a", "1", "1")).unwrap());
    let first = world.batch(vec![run]);
    assert_eq!(world.apply(Action::Batch(first.clone())), [true]);
    assert_eq!(world.apply(Action::Batch(first.clone())), [true]);
    world.change([remove("/a", "1")]);
    world.apply(Action::Batch(first));
    assert_eq!((world.machine.facts().commits, world.machine.rows().bytes()), (2, 0));
}

#[test]
fn the_writes_to_one_table_are_published_together_and_before_the_events() {
    let mut world = World::new(1);
    let event = Change::Emit { topic: "/a".into(), message: "[\"done\"]".into() };
    world.change([event, set("/a", "1", "0"), set("/a", "2", "2"), set("/a", "1", "1")]);
    let expected = [
        r#"["map:set",{"key":"1","value":1,"order":"0300","more":true}]"#,
        r#"["map:set",{"key":"2","value":2,"order":"0200"}]"#,
        r#"["done"]"#,
    ];
    assert_eq!(world.messages(), expected);
}

#[test]
fn entries_expire_and_timers_fire_but_a_doubted_jump_spares_old_entries() {
    let mut world = World::new(1);
    let after = |seconds| Expiry::After(seconds * SECOND);
    world.change([set_until("/a", "1", "1", after(5)), set_until("/a", "2", "2", after(60))]);
    world.change([set_until(TIMERS, "/b\nbell", "[\"ring\"]", after(70))]);
    world.pass(5 * SECOND);
    assert_eq!(world.machine.rows().table("/a").unwrap().len(), 1);

    world.pass(Duration::from_hours(48));
    world.change([set_until("/a", "3", "3", after(5))]);
    world.pass(5 * SECOND);
    assert!(world.messages().contains(&"[\"ring\"]".to_owned()));
    assert_eq!(Vec::from_iter(contents(world.machine.rows()).into_values()), ["2"]);
    assert!(world.machine.sparing_jump().is_some());

    world.pass(Duration::from_hours(12));
    world.pass(Duration::from_hours(12));
    assert_eq!((world.machine.rows().bytes(), world.machine.sparing_jump()), (0, None));
}

#[test]
fn a_full_table_refuses_only_what_adds_to_it() {
    let mut world = World::new(1);
    let large = "1".repeat(600 << 10);
    world.change([set("/a", "1", &large)]);
    world.run(|sketch| {
        assert!(matches!(sketch.change(set("/a", "2", &large)), Err(NoRoom::Table { .. })));
        assert_eq!(sketch.change(set("/a", "1", &large)), Ok(()));
        assert_eq!(sketch.change(set("/b", "1", &large)), Err(NoRoom::Run));
    });
}

#[test]
fn a_swap_replaces_all_tables_and_gives_their_readers_gaps() {
    let mut world = World::new(1);
    world.change([set("/a", "1", "1")]);
    world.change([set_until(&format!("{STAGED}/b"), "1", "2", Expiry::At(Millis(2)))]);
    world.pass(SECOND);
    world.change([Change::SwapInStaged]);
    assert_eq!(world.messages()[1..], ["Restored", "gap /a", "gap /b"]);
    assert_eq!(Vec::from_iter(contents(world.machine.rows()).into_values()), ["2"]);
    world.pass(SECOND);
    assert_eq!(world.machine.rows().bytes(), 0);
}

#[test]
fn rows_and_their_snapshots_agree_with_a_plain_map() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        let mut expected = BTreeMap::new();
        for step in 0..2_000 {
            let table = format!("/{}", world.dice.below(3));
            let key = world.dice.below(200).to_string();
            match world.dice.below(500) {
                0 => {
                    world.change([Change::Clear {
                        table: table.as_str().into(),
                        is_followed: false,
                    }]);
                    expected.retain(|(other, _), _| *other != table);
                }
                1..200 => {
                    world.change([remove(&table, &key)]);
                    expected.remove(&(table, key));
                }
                _ => {
                    world.change([set(&table, &key, &step.to_string())]);
                    expected.insert((table, key), step.to_string());
                }
            }
        }
        let mut loaded = Machine::default();
        for part in world.machine.parts() {
            loaded.load(rmp_serde::from_slice(&rmp_serde::to_vec(&part).unwrap()).unwrap());
        }
        let summary = |rows: &Rows| {
            let tables = rows.tables().map(|(_, table)| (table.digest(), table.checksum()));
            (Vec::from_iter(tables), rows.names(), rows.bytes(), rows.latest_order())
        };
        assert_eq!(contents(world.machine.rows()), expected, "seed {seed}");
        assert_eq!(contents(loaded.rows()), expected, "seed {seed}");
        assert_eq!(summary(loaded.rows()), summary(world.machine.rows()), "seed {seed}");
        assert_eq!(loaded.outbox, world.machine.outbox, "seed {seed}");
    }
}
