//! Goal: whatever fails, nothing that was promised is lost silently, and all nodes agree in the end.
//!
//! Method: thousands of seeds. Each is a cluster in virtual time with its own faults. `simulation/sim.rs`
//! lists the faults and the checks.
//!
//! | variable | effect |
//! |---|---|
//! | `SEED=n` | runs this seed only |
//! | `SEEDS=n` | runs this many seeds; 250 by default |
//! | `FIRST=n` | starts with this seed; 0 by default |
//! | `ALL=1` | continues after a failure, and lists all failures |
//! | `LINES=n` | prints this many steps of a failed run; 40 by default |

#[path = "simulation/sim.rs"]
mod sim;

use std::{
    env,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Instant,
};

use sim::Seen;

/// Number of seeds that run at the same time.
const THREADS: usize = 2;

#[expect(clippy::disallowed_methods, reason = "the simulation needs an instant to count from")]
fn start() -> Instant {
    Instant::now()
}

fn variable(name: &str, default: u64) -> u64 {
    let text = env::var(name).ok();
    text.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

fn lines() -> usize {
    variable("LINES", 40) as usize
}

/// The results of one thread's seeds.
#[derive(Default)]
struct Tally {
    seeds: u64,
    seen: Seen,
    failures: Vec<sim::Failure>,
}

/// Runs the seeds of one thread, until a seed fails in any thread.
fn run_some(thread: u64, is_over: &AtomicBool) -> Tally {
    let first = variable("FIRST", 0);
    let mut tally = Tally::default();
    for seed in (first + thread..first + variable("SEEDS", 250)).step_by(THREADS) {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        tally.seeds += 1;
        match sim::run(seed, start(), lines()) {
            Ok(summary) => tally.seen.add(&summary.seen),
            Err(failure) => {
                is_over.store(env::var("ALL").is_err(), Ordering::Relaxed);
                tally.failures.push(*failure);
            }
        }
    }
    tally
}

#[test]
fn every_promise_is_kept_under_random_faults() {
    if let Ok(seed) = env::var("SEED") {
        match sim::run(seed.parse().expect("SEED is a number"), start(), lines()) {
            Ok(summary) => return println!("{summary:?}"),
            Err(failure) => panic!("{failure}"),
        }
    }
    let is_over = &AtomicBool::new(false);
    let tallies: Vec<_> = thread::scope(|scope| {
        let run = |thread| scope.spawn(move || run_some(thread, is_over));
        let threads: Vec<_> = (0..THREADS as u64).map(run).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a failed seed does not panic"))
            .collect()
    });
    let mut total = Tally::default();
    for tally in tallies {
        total.seeds += tally.seeds;
        total.seen.add(&tally.seen);
        total.failures.extend(tally.failures);
    }
    println!("{} seeds: {:?}", total.seeds, total.seen);
    for failure in &total.failures {
        println!("seed {}: {}: {}", failure.seed, failure.invariant, failure.what);
    }
    if let Some(failure) = total.failures.first() {
        panic!("{} of {} seeds failed, first {failure}", total.failures.len(), total.seeds);
    }
    assert!(total.seen.lent > 0 || total.seeds < 20, "no message was read from a live topic");
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..3 {
        let [once, again] = [(); 2].map(|()| sim::run(seed, start(), lines()));
        let (once, again) = (once.expect("no rule is broken"), again.expect("no rule is broken"));
        assert_eq!(once, again, "seed {seed}");
    }
}
