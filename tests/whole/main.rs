//! Tests of whole nodes, from their clients down to QUIC and TLS, on a simulated network in virtual time.
//!
//! Only the sockets and the clock are simulated. All random choices come from a seed: the delay and loss of
//! datagrams, the seeds of hash maps, and the choices of gossip. So on Linux a seed always gives the same run,
//! and a failure can be reproduced.
//!
//! | variable | what it does |
//! |---|---|
//! | `SEED=n` | runs only this seed, in this process, and prints a summary |
//! | `STEPS=1` | with `SEED`, prints the steps of a run of pushes, keys or transports, also if it passes |
//! | `MACHINES=n` | sets the number of machines |
//! | `SEEDS=n` | sets the number of seeds; each run has its own default, and a tenth of it without `FULL_TIER` |
//! | `FIRST=n` | sets the first seed; 0 by default |
//! | `ALL=1` | continues after a failed seed |
//! | `SHIFT=n` | adds this to every seed, also in the tests that have a fixed one |
//! | `LARGE=1` | adds the clusters of 20 and 30 machines, which take some minutes |
//! | `SESSIONS=n` | sets the sessions in the partition test, which then splits once; 2,000 by default |
//! | `RUST_LOG=..` | prints the log lines of the nodes |

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod absences;
mod allocations;
#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod apart;
#[path = "../proto/ceilings.rs"]
mod ceilings;
mod channels;
mod cluster;
#[cfg(all(feature = "client", feature = "sim"))]
mod crossings;
mod crowd;
#[cfg(feature = "client")]
mod deploys;
mod dice;
mod entropy;
#[cfg_attr(
    not(all(feature = "client", feature = "live", feature = "sim", feature = "socketio")),
    allow(dead_code, reason = "some runs need these features")
)]
mod excuses;
#[cfg(feature = "client")]
#[cfg_attr(
    not(all(feature = "client", feature = "live", feature = "sim", feature = "socketio")),
    allow(dead_code, reason = "some runs need these features")
)]
mod faults;
#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod honest;
#[cfg(all(feature = "client", feature = "sim"))]
mod keys;
#[cfg(all(feature = "client", feature = "sim"))]
mod licensed;
#[cfg(all(feature = "client", feature = "sim"))]
mod lines;
#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod maps;
mod meeting;
mod net;
#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod ordinary;
#[cfg(all(feature = "client", feature = "sim"))]
mod pushes;
#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod queries;
mod queues;
mod reader;
mod rechecks;
#[cfg(all(feature = "client", feature = "sim"))]
mod record;
#[cfg(all(feature = "client", feature = "live", feature = "sim"))]
mod resent_calls;
mod silence;
#[cfg(feature = "client")]
mod soon;
mod story;
#[path = "../support/tier.rs"]
mod tier;
mod timings;
#[cfg(all(feature = "client", feature = "sim", feature = "socketio"))]
mod transports;

use std::{
    collections::BTreeMap,
    env, panic,
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use dice::Dice;
use excuses::Ceilings;
use story::Summary;
use tier::seeds;
use tokio::time::Instant;

/// Number of seeds that run at the same time.
const THREADS: usize = 2;

/// Returns the virtual time.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
fn now() -> Instant {
    Instant::now()
}

/// Returns the real time.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
fn wall() -> std::time::Instant {
    std::time::Instant::now()
}

/// Starts a task of the test.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}

fn start_logging() {
    let _ = tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_test_writer()
        .try_init(); // Another test may have set it.
}

/// Runs a simulation in its own thread and its own virtual time. All random choices come from `seed`.
fn simulate<T: Send>(seed: u64, run: impl AsyncFnOnce(Dice) -> T + Send) -> T {
    start_logging();
    let seed = seed + variable("SHIFT").unwrap_or(0);
    let simulated = || {
        entropy::draw_from(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(run(Dice::new(seed)))
    };
    thread::scope(|scope| scope.spawn(simulated).join())
        .unwrap_or_else(|panic| panic::resume_unwind(panic))
}

/// Runs the body of the calling test in a process of its own.
///
/// Tokio seeds each runtime with the number of runtimes that the process has made. So a seed gives the same
/// run only if no other test makes one meanwhile.
fn isolated(test: impl FnOnce()) {
    if variable("ISOLATED").is_some() {
        return test();
    }
    let thread = thread::current();
    let name = thread.name().expect("the thread of a test has the test's name");
    let mut process = Command::new(env::current_exe().unwrap());
    let output = process
        .args([name, "--exact", "--nocapture", "--include-ignored"])
        .env("ISOLATED", "1")
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let is_of_harness = |line: &str| line.starts_with("test result") || line.starts_with("running");
    printed
        .lines()
        .filter(|it| !it.is_empty() && !is_of_harness(it))
        .for_each(|it| println!("{it}"));
    assert!(printed.contains("ok. 1 passed"), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Runs the only simulation of the calling test in a process of its own.
fn simulate_isolated(seed: u64, run: impl AsyncFnOnce(Dice) + Send) {
    isolated(|| simulate(seed, run));
}

fn variable(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

/// Runs a seed in this process. Only the first runtime of a process makes the same random choices each
/// time.
fn run_here(seed: u64) -> Result<Summary, String> {
    simulate(seed, async |mut dice: Dice| {
        let machines = 3 + dice.below(4);
        let machines = variable("MACHINES").unwrap_or(machines) as usize;
        story::run(machines, dice).await
    })
}

fn run_cluster(seed: u64, variables: &[(&str, &str)]) -> Result<String, String> {
    run_alone("nodes_agree_and_lose_nothing_after_any_faults", seed, variables)
}

/// Runs a test for one seed in its own process, and returns the summary that it prints.
fn run_alone(test: &str, seed: u64, variables: &[(&str, &str)]) -> Result<String, String> {
    let mut process = Command::new(env::current_exe().unwrap());
    process
        .args([test, "--exact", "--nocapture", "--include-ignored"])
        .env("SEED", seed.to_string());
    let output = process.envs(variables.iter().copied()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    match said.lines().find_map(|line| line.strip_prefix(SUMMARY_PREFIX)) {
        Some(summary) if output.status.success() => Ok(summary.to_owned()),
        _ => Err(format!("{said}{}", String::from_utf8_lossy(&output.stderr))),
    }
}

/// The prefix of the line with the summary of a run.
const SUMMARY_PREFIX: &str = "summary: ";

/// The prefix of the counts in such a summary that say how much an excuse has covered.
const EXCUSED_PREFIX: &str = "excused:";

/// Goal: after any faults all nodes have the same state, and every reader has received what was promised.
///
/// Method: many seeds. Each runs 3 to 6 machines for three quarters of a minute, while all of them publish.
/// The network is split and cut, and machines crash, leave and come back.
#[test]
#[ignore = "full tier: slow"]
fn nodes_agree_and_lose_nothing_after_any_faults() {
    if let Some(seed) = variable("SEED") {
        let summary = run_here(seed).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
        return println!("\n{SUMMARY_PREFIX}{summary}");
    }
    let seeds = variable("SEEDS").unwrap_or(4);
    let (seen, failed) = for_each_seed(seeds, |seed| run_cluster(seed, &[]));
    println!("{seeds} seeds: {seen:?}");
    for (seed, wrong) in &failed {
        println!("seed {seed}: {wrong}");
    }
    assert!(failed.is_empty(), "{} of {seeds} seeds failed", failed.len());
    if seeds >= 12 {
        let too_kind = seen.iter().find(|(_, times)| **times == 0);
        assert_eq!(too_kind, None, "every kind of fault occurred");
    }
}

/// Runs the seeds of a test that prints its broken rules. Each of `counted` must happen within the `usual` number of seeds.
fn check_seeds(test: &str, usual: u64, counted: &[&str], ceilings: Ceilings) {
    let seeds = variable("SEEDS").unwrap_or_else(|| seeds(usual));
    let (seen, failed) = for_each_seed(seeds, |seed| run_alone(test, seed, &[]));
    let (excused, seen): (BTreeMap<_, _>, BTreeMap<_, _>) =
        seen.into_iter().partition(|(what, _)| what.starts_with(EXCUSED_PREFIX));
    println!("{seeds} seeds: {seen:?}");
    for (excuse, covered) in &excused {
        println!("{excuse} {covered}");
    }
    let mut by_rule = BTreeMap::<&str, Vec<u64>>::new();
    for (seed, said) in &failed {
        for line in said.lines().filter_map(|line| line.strip_prefix("broken: ")) {
            let seeds = by_rule.entry(line.split(':').next().unwrap()).or_default();
            seeds.extend(Some(seed).filter(|seed| !seeds.contains(seed)));
        }
    }
    if let Some((seed, said)) = failed.first() {
        panic!("{} of {seeds} seeds failed: {by_rule:?}\nseed {seed}:\n{said}", failed.len());
    }
    let missing = counted.iter().find(|what| seen.get(**what).is_none_or(|&n| n == 0));
    assert!(missing.is_none() || seeds < usual, "this never happened: {missing:?}");
    for (excuse, covered) in excused {
        ceilings::check(&excuse[EXCUSED_PREFIX.len()..], covered, seeds, ceilings);
    }
}

/// Runs this many seeds from `FIRST` on, until one fails. Returns the totals of their summaries, and the failures.
fn for_each_seed(
    seeds: u64,
    run: impl Fn(u64) -> Result<String, String> + Sync,
) -> (BTreeMap<String, u64>, Vec<(u64, String)>) {
    let first = variable("FIRST").unwrap_or(0);
    let next = AtomicU64::new(first);
    let (seen, failed) = (Mutex::new(BTreeMap::new()), Mutex::new(Vec::new()));
    let run_some = || {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < first + seeds
            && (variable("ALL").is_some() || failed.lock().unwrap().is_empty())
        {
            match run(seed) {
                Ok(summary) => add(&mut seen.lock().unwrap(), &summary),
                Err(wrong) => failed.lock().unwrap().push((seed, wrong)),
            }
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(run_some))));
    (seen.into_inner().unwrap(), failed.into_inner().unwrap())
}

/// Adds the counts of a run to the totals.
fn add(seen: &mut BTreeMap<String, u64>, summary: &str) {
    for (what, times) in summary.split(' ').filter_map(|word| word.split_once('=')) {
        *seen.entry(what.to_owned()).or_default() += times.parse::<u64>().unwrap();
    }
}

/// Filters out clusters of more than ten machines, unless `LARGE` is set.
fn sizes<const N: usize, T>(sizes: [(usize, T); N]) -> impl Iterator<Item = (usize, T)> {
    let is_large = variable("LARGE").is_some();
    sizes.into_iter().filter(move |(machines, _)| *machines <= 10 || is_large)
}

mod long {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    #[ignore = "full tier: slow"]
    fn a_seed_always_gives_the_same_run() {
        let summaries = [0, 0, 1].map(|seed| run_cluster(seed, &[]).unwrap());
        assert_eq!(summaries[0], summaries[1]);
        assert_ne!(summaries[0], summaries[2]);
    }

    /// Goal: ten machines form one cluster, and agree although they are split, crash and come back. With `LARGE`
    /// there are twenty.
    #[test]
    #[ignore = "full tier: slow"]
    fn a_larger_cluster_agrees_after_splits_and_crashes() {
        let machines = if variable("LARGE").is_some() { "20" } else { "10" };
        println!("{}", run_cluster(20, &[("MACHINES", machines)]).unwrap());
    }
}
