//! Goal: each acknowledged push runs once and in order, wherever its client goes.
//!
//! Method: each seed runs nodes of `exosphere::sim`, and real clients that move between them. Their handlers take up to
//! 5 s, fail, or ask their clients. `story.rs` draws the actions, and `rules.rs` checks the record of all runs. In three
//! of four seeds, nodes and links also fail, and the room stays busy: `faults.rs` says what that excuses.
//!
//! `SEED=n` runs one seed. `SEEDS=n` and `FIRST=n` choose others than the first 8.

mod device;
mod faults;
mod rules;
mod site;
mod story;

use crate::{hold_rules, record, variable};

/// How many pushes each excuse may cover in 100 seeds.
const CEILINGS: &[(&str, u64)] = &[
    ("apart", 500),
    ("expired", 60),
    ("killed", 80),
    ("narrow", 10),
    ("passed", 10),
    ("signout", 150),
    ("stranded", 10),
    ("surplus", 25),
    ("token", 10),
];

#[test]
fn each_push_runs_once_and_in_order_wherever_its_client_goes() {
    match variable("SEED") {
        Some(seed) => record::live(seed, story::live),
        None => hold_rules(
            "pushes::each_push_runs_once_and_in_order_wherever_its_client_goes",
            8,
            story::COUNTED,
            CEILINGS,
        ),
    }
}
