//! Goal: whatever fails, nothing that was promised is lost silently, and all nodes agree in the end.
//!
//! Method: many seeds. Each is a cluster in virtual time with its own faults. `simulation/sim.rs`
//! lists the faults and the checks.
//!
//! | variable | effect |
//! |---|---|
//! | `SEED=n` | runs this seed only |
//! | `SEEDS=n` | runs this many seeds; 100 by default |
//! | `FIRST=n` | starts with this seed; 0 by default |
//! | `ALL=1` | continues after a failure, and lists all failures |
//! | `LINES=n` | prints this many steps of a failed run; 40 by default |

mod ceilings;
mod driver;
mod excuses;
mod faults;
mod seeds;
#[path = "simulation/sim.rs"]
mod sim;
#[path = "simulation/stories.rs"]
mod stories;

use std::{
    env,
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use excuses::{Ceilings, Excuse};
use sim::{EventCounts, Failure, Summary};

/// How many repeated pushes each excuse may cover in 100 seeds.
const CEILINGS_OF_REPEATS: Ceilings =
    &[(Excuse::NodeDied, 190), (Excuse::Fork, 300), (Excuse::NodeStopped, 25)];

/// How many pushes that run out of order each excuse may cover in 100 seeds.
const CEILINGS_OF_REORDERINGS: Ceilings =
    &[(Excuse::NodeDied, 30), (Excuse::Fork, 90), (Excuse::OldStore, 40)];

/// How many lost pushes each excuse may cover in 100 seeds.
const CEILINGS_OF_LOSSES: Ceilings = &[(Excuse::AllCopiesCrashed, 90), (Excuse::OnlyCopyLost, 130)];

/// How many messages and joins may be lost without a gap in 100 seeds.
const CEILINGS_OF_SILENCES: Ceilings =
    &[(Excuse::AllCopiesCrashed, 20), (Excuse::OnlyCopyLost, 40), (Excuse::JoinLost, 5)];

/// How many effects of closed sessions' pushes may be lost in 100 seeds.
const CEILINGS_OF_LOST_EFFECTS: Ceilings =
    &[(Excuse::AllCopiesCrashed, 10), (Excuse::OnlyCopyLost, 10)];

/// How many effects may arrive after those of later pushes in 100 seeds.
const CEILINGS_OF_LATE_EFFECTS: Ceilings = &[(Excuse::NodeDied, 2)];

/// For how many sessions the notice of their end may be missing or repeated in 100 seeds.
const CEILINGS_OF_NOTICES: Ceilings = &[(Excuse::NodeDied, 8), (Excuse::Fork, 2)];

/// How many members may be missing in 100 seeds, although they were replaced.
const CEILINGS_OF_MISSING: Ceilings = &[(Excuse::GoodbyeLost, 4), (Excuse::NodeDied, 4)];

/// How many pushes may wait for over 5 s in 100 seeds.
const CEILINGS_OF_WAITS: Ceilings = &[(Excuse::OldStore, 10)];

#[expect(clippy::disallowed_methods, reason = "the simulation needs an instant to count from")]
fn run(seed: u64) -> Result<Summary, Box<Failure>> {
    sim::run(seed, Instant::now(), seeds::variable("LINES").unwrap_or(40) as usize)
}

#[test]
fn every_promise_is_kept_under_random_faults() {
    if let Some(seed) = seeds::variable("SEED") {
        match run(seed) {
            Ok(summary) => return println!("{summary:?}"),
            Err(failure) => panic!("{failure}"),
        }
    }
    let is_over = AtomicBool::new(false);
    let results = seeds::run(seeds::chosen("SEEDS", 100), |seed| {
        if is_over.load(Ordering::Relaxed) {
            return None;
        }
        Some(run(seed).inspect_err(|_| is_over.store(env::var("ALL").is_err(), Ordering::Relaxed)))
    });
    let count = results.iter().flatten().count();
    let mut seen = EventCounts::default();
    let mut failures = Vec::new();
    for result in results.into_iter().flatten() {
        match result {
            Ok(summary) => seen.add(&summary.seen),
            Err(failure) => failures.push(failure),
        }
    }
    println!("{count} seeds: {seen:?}");
    for failure in &failures {
        println!("seed {}: {}: {}", failure.seed, failure.invariant, failure.what);
    }
    if let Some(failure) = failures.first() {
        panic!("{} of {count} seeds failed, first {failure}", failures.len());
    }
    let EventCounts { lent, calls, map_writes, loaded, left_alone, late_promises, refused, .. } =
        seen;
    let is_too_kind =
        [lent, calls, map_writes, loaded, left_alone, late_promises, refused].contains(&0);
    assert!(!is_too_kind || count < 50, "an important event has never happened");
    seen.excused_repeats.check(count as u64, CEILINGS_OF_REPEATS);
    seen.excused_reorderings.check(count as u64, CEILINGS_OF_REORDERINGS);
    seen.excused_losses.check(count as u64, CEILINGS_OF_LOSSES);
    seen.excused_silences.check(count as u64, CEILINGS_OF_SILENCES);
    seen.excused_lost_effects.check(count as u64, CEILINGS_OF_LOST_EFFECTS);
    seen.excused_late_effects.check(count as u64, CEILINGS_OF_LATE_EFFECTS);
    seen.excused_notices.check(count as u64, CEILINGS_OF_NOTICES);
    seen.excused_missing.check(count as u64, CEILINGS_OF_MISSING);
    seen.excused_waits.check(count as u64, CEILINGS_OF_WAITS);
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..3 {
        let [once, again] = [(); 2].map(|()| run(seed).expect("no rule is broken"));
        assert_eq!(once, again, "seed {seed}");
    }
}
