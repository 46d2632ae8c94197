//! Goal: the applications that people write lose no event, and their calls run once.
//!
//! Method: each seed runs three nodes with stores, and four users who call an `App`. Its handlers wait, ask for another
//! run, skip finished work, notify users in varying order, and stamp the time. Its rooms combine features at random.
//! Nodes are killed and cut off, and restart twice after each partition.

mod app;
mod rules;
mod story;

use crate::{
    check_seeds,
    excuses::{Ceilings, Excuse},
    record::run_seed,
    variable,
};

const TEST: &str = "ordinary::handlers_lose_no_event_and_calls_run_once";

/// How much each excuse may cover in 100 seeds.
const CEILINGS: Ceilings = &[(Excuse::LeftOutBySecondRun, 10)];

const COUNTED: &[&str] = &["retries", "inherited", "gaps", "kills", "partitions", "latecomers"];

#[test]
fn handlers_lose_no_event_and_calls_run_once() {
    match variable("SEED") {
        Some(seed) => run_seed(seed, story::run).lock().log.conclude(),
        None => check_seeds(TEST, 6, COUNTED, CEILINGS),
    }
}
