//! Goal: channels, rights and inboxes hold their rules, whatever users and nodes do.
//!
//! Method: each seed runs three nodes of `exosphere::sim` with a small application, and real clients on real
//! transports, in memory and in virtual time. `story.rs` draws the actions, and `rules.rs` compares what the users
//! have seen with what they should have. A failure prints its seed and its steps.
//!
//! Two seeds in five have an `App` in place of raw routes: see `app.rs`.
//!
//! `SEED=n` runs one seed. `SEEDS=n` and `FIRST=n` choose others than the first 10.

mod app;
mod board;
mod crowds;
mod device;
mod rules;
mod sessions;
mod site;
mod story;

use crate::{
    check_seeds,
    excuses::{Ceilings, Excuse},
    run_alone, variable,
};

const TEST: &str = "channels::rights_once_outcome_and_share_hold_whatever_users_and_nodes_do";

/// How much each excuse may cover in 100 seeds.
const CEILINGS: Ceilings = &[
    (Excuse::SessionLostInPartition, 3),
    (Excuse::SessionExpired, 7),
    (Excuse::UnreachablePosition, 1),
    (Excuse::VersionReused, 10),
    (Excuse::HandledOnBothSides, 3),
];

#[test]
fn rights_once_outcome_and_share_hold_whatever_users_and_nodes_do() {
    if let Some(seed) = variable("SEED") {
        return run_here(seed);
    }
    check_seeds(TEST, 10, story::COUNTED, CEILINGS);
}

#[test]
#[ignore = "full tier: slow"]
fn a_seed_always_gives_the_same_story() {
    let [once, again, other] = [0, 0, 1].map(|seed| run_alone(TEST, seed, &[]).unwrap());
    assert_eq!(once, again);
    assert_ne!(once, other);
}

fn run_here(seed: u64) {
    let record = crate::record::run_seed(seed, story::run);
    let mut record = record.lock();
    let broken = rules::broken(&mut record);
    if !broken.is_empty() {
        println!("\n{}", record.steps.join("\n"));
        for what in broken.iter().take(20) {
            println!("broken: {what}");
        }
        panic!("seed {seed} breaks a rule");
    }
    let counts = record.counts.iter().map(|(what, count)| format!("{what}={count}"));
    let counts = counts.chain(record.excuses.counts());
    println!("\n{}{}", crate::SUMMARY_PREFIX, counts.collect::<Vec<_>>().join(" "));
}
