//! A few seeds of the protocol's simulation, for every day. `tests/proto` runs thousands, with optimized code.

#[path = "proto/ceilings.rs"]
mod ceilings;
#[path = "proto/excuses.rs"]
mod excuses;
#[path = "proto/faults.rs"]
mod faults;
#[path = "proto/simulation/sim.rs"]
#[allow(dead_code, reason = "only the long run adds up what the seeds have seen")]
mod sim;

use std::time::Instant;

/// How many seeds run.
const SEEDS: u64 = 10;

/// How many steps of a failed run are printed.
const LINES: usize = 40;

#[test]
#[expect(clippy::disallowed_methods, reason = "the simulation needs an instant to count from")]
fn every_promise_is_kept_in_the_first_seeds() {
    for seed in 0..SEEDS {
        if let Err(failure) = sim::run(seed, Instant::now(), LINES) {
            panic!("{failure}");
        }
    }
}
