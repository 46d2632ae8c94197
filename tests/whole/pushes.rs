//! Goal: each acknowledged push runs once and in order, wherever its client goes.
//!
//! Method: each seed runs nodes of `exosphere::sim`, and real clients that move between them. Their handlers take up to
//! 5 s, fail, or ask their clients. `story.rs` draws the actions, and `rules.rs` checks the record of all runs. In three
//! of four seeds, nodes and links also fail, and the room stays busy: `excusing.rs` says what that excuses.
//!
//! `SEED=n` runs one seed. `SEEDS=n` and `FIRST=n` choose others than the first 8.

mod device;
mod excusing;
mod rules;
mod site;
mod story;

use crate::{
    check_seeds,
    excuses::{Ceilings, Excuse},
    record, run_alone, variable,
};

const TEST: &str = "pushes::each_push_runs_once_and_in_order_wherever_its_client_goes";

/// How many pushes each excuse may cover in 100 seeds.
const CEILINGS: Ceilings = &[
    (Excuse::FalseDeath, 500),
    (Excuse::SessionExpired, 60),
    (Excuse::NodeDied, 80),
    (Excuse::NarrowLink, 10),
    (Excuse::HandoverAfterFalseDeath, 10),
    (Excuse::SignedOut, 150),
    (Excuse::StrandedPush, 10),
    (Excuse::SurplusRun, 25),
    (Excuse::TokenRefused, 10),
];

#[test]
fn each_push_runs_once_and_in_order_wherever_its_client_goes() {
    match variable("SEED") {
        Some(seed) => record::run_seed(seed, story::run),
        None => check_seeds(TEST, 8, story::COUNTED, CEILINGS),
    }
}

/// This seed has found a fault that no directed test reaches.
#[test]
#[ignore = "full tier: slow"]
fn seed_457_keeps_the_rules() {
    run_alone(TEST, 457, &[]).unwrap_or_else(|said| panic!("{said}"));
}

/// Here a node freezes while a client checks the short-lived token of the pushes between two renewals.
#[test]
#[ignore = "full tier: slow"]
fn seed_45_keeps_the_rules() {
    run_alone(TEST, 45, &[]).unwrap_or_else(|said| panic!("{said}"));
}
