//! Goal: within a small scope, no promise is broken, whatever happens and in whatever order.
//!
//! Method: the test visits every state of a small model of the design. The simulation runs the real nodes,
//! and sees some of what can happen to a large cluster. This test runs a model, and sees everything that
//! can happen to a small one. `scenarios.rs` lists what happens, and `rules.rs` what must hold. If a part
//! of the design is removed, the model must find a broken rule: a check that cannot fail proves nothing.
//!
//! The model leaves out:
//!
//! - time: whatever a node waits for arrives, or is known never to arrive
//! - claims of sessions that are on their way: linked nodes learn of them at once, except the last owner
//! - snapshots in parts
//!
//! `cargo test --manifest-path tests/proto/Cargo.toml --test model` runs all scenarios. `SCENARIO=H` runs
//! only that one, and prints how each rule was broken. `-- --nocapture` shows the table.

use std::{
    collections::BTreeSet,
    env,
    time::{Duration, Instant},
};

use stateright::{Checker, HasDiscoveries, Model};

#[path = "model/alike.rs"]
mod alike;
#[path = "model/cluster.rs"]
mod cluster;
#[path = "model/rules.rs"]
mod rules;
#[path = "model/scenario.rs"]
mod scenario;
#[path = "model/scenarios.rs"]
mod scenarios;
#[path = "model/small.rs"]
mod small;
#[path = "model/state.rs"]
mod state;
#[path = "model/steps.rs"]
mod steps;

use scenario::Scenario;

/// Minimum number of states that the scenarios without a broken rule have together.
const STATES: usize = 5_000_000;

/// The result of a scenario.
struct Outcome {
    states: usize,
    took: Duration,
    /// The names of the rules that were broken, and of the required states that were reached.
    found: BTreeSet<&'static str>,
    /// The steps that led to each entry of `found`.
    paths: Vec<String>,
}

#[expect(clippy::disallowed_methods, reason = "the test prints how long a scenario takes")]
fn now() -> Instant {
    Instant::now()
}

fn run(scenario: Scenario) -> Outcome {
    let start = now();
    let finish = match scenario.finds {
        Some(rule) => HasDiscoveries::AllOf(BTreeSet::from([rule])),
        None => HasDiscoveries::AnyFailures,
    };
    let checker = scenario.checker().threads(2).finish_when(finish).spawn_bfs().join();
    let found = checker.discoveries();
    Outcome {
        states: checker.unique_state_count(),
        took: now() - start,
        found: found.keys().copied().collect(),
        paths: found
            .into_iter()
            .map(|(rule, path)| format!("{rule}: {:?}", path.into_actions()))
            .collect(),
    }
}

/// Runs scenarios, and returns how many states they have together. `wrong` returns whether a result is not
/// as expected.
fn run_all(scenarios: &[Scenario], wrong: fn(&Scenario, &Outcome) -> bool) -> usize {
    let only = env::var("SCENARIO").ok();
    let mut states = 0;
    let mut failed = Vec::new();
    for scenario in scenarios {
        if only.as_ref().is_some_and(|only| only != scenario.name) {
            continue;
        }
        let outcome = run(*scenario);
        let found: Vec<_> = outcome.found.iter().copied().collect();
        let Outcome { states: visited, took, .. } = outcome;
        println!("{scenario} {visited:>9} {:>6.2} s  {}", took.as_secs_f64(), found.join(", "));
        states += visited;
        let is_wrong = wrong(scenario, &outcome);
        if is_wrong || only.is_some() {
            outcome.paths.iter().for_each(|path| println!("    {path}"));
        }
        if is_wrong {
            failed.push(scenario.name);
        }
    }
    assert!(failed.is_empty(), "not as expected: {failed:?}");
    match only {
        Some(_) => STATES,
        None => states,
    }
}

#[test]
fn all_rules_hold_in_every_scenario() {
    let states = run_all(scenarios::SCENARIOS, |scenario, outcome| {
        let lost = scenario.loses.then_some(rules::LOST);
        outcome.found != BTreeSet::from_iter([rules::REACHED].into_iter().chain(lost))
    });
    println!("{states} states");
    assert!(states >= STATES, "the scenarios have too few states: {states}");
}

#[test]
fn removing_any_part_of_the_design_breaks_a_rule_of_the_model() {
    run_all(scenarios::BREAKS, |scenario, outcome| {
        !scenario.finds.is_some_and(|rule| outcome.found.contains(rule))
    });
}
