//! Goal: a map ends the same on all nodes, and keeps the right values.
//!
//! | rule | says |
//! |---|---|
//! | `equal` | at rest, all nodes have the same entries, sizes and checksums |
//! | `revived` | no value survives a write or a removal whose node had seen it |
//! | `vanished` | a write that a disk or a peer has stored stays, unless a write that it had not seen beats it |
//! | `latest` | the latest write wins, if it is stored |
//!
//! An [`Excuse`] covers one key that breaks `revived` or `latest`. Each has a ceiling.
//!
//! Method: many clusters of three or four nodes in virtual time, which write and remove a few keys. Nodes are killed
//! before their disks and peers have everything, and start from disks of any age. Links are cut and slow, clocks are
//! wrong, and journals and tombstones are few. Some clusters restart more often than positions remember, while a
//! machine is off, or on either side of a partition.
//!
//! `SEED=n` runs one seed and prints its steps. `MAPS=n` and `FIRST=n` choose others than the first 2,000.

mod ceilings;
mod driver;
#[path = "maps/rules.rs"]
mod rules;
mod seeds;
#[path = "maps/stories.rs"]
mod stories;
#[path = "maps/world.rs"]
mod world;

use rules::Excuse;
use world::{Plan, World};

/// How many keys each excuse may cover in 100 seeds.
const CEILINGS: [(Excuse, u64); 2] = [(Excuse::ForgottenRemoval, 150), (Excuse::WrongClock, 115)];

#[test]
fn maps_end_equal_and_keep_the_right_values() {
    let results = seeds::run(seeds::chosen("MAPS", 2_000), |seed| {
        let mut world = World::new(seed, Plan::of(seed));
        world.run();
        rules::check(&world).map_err(|broken| (seed, broken))
    });
    let failures: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    for (seed, broken) in failures.iter().take(12) {
        println!("seed {seed}, {:?}: {broken:.400}", Plan::of(*seed));
    }
    assert!(failures.is_empty(), "{} seeds have failed", failures.len());
    for (excuse, _) in CEILINGS {
        let covered = results.iter().flatten().flatten().filter(|used| **used == excuse).count();
        println!("{excuse:?} covers {covered} keys");
        ceilings::check(&format!("{excuse:?}"), covered as u64, results.len() as u64, &CEILINGS);
    }
}
