//! Checks the rules of the tables' voters with `stateright`: founding, verdicts, copies, recovery, and who votes.
//!
//! The models call the real `next_step`, `plan_recovery` and `wanted_voters`. They visit every state within a small budget
//! of faults. `DEEP=1` raises the budgets, and needs an optimized build. `--nocapture` shows state counts and counterexamples.

mod choice;
mod cluster;
mod groups;
mod scenario;
mod view;

use std::{collections::BTreeSet, fmt::Debug, hash::Hash};

use stateright::{Checker, HasDiscoveries, Model};

/// Returns how much a test adds to its budgets.
fn depth() -> u8 {
    std::env::var_os("DEEP").is_some_and(|value| value == "1").into()
}

/// Asserts that all properties hold in all states.
fn assert_holds<M>(model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    if let Some((property, path)) = checker.discoveries().into_iter().next() {
        panic!("violated: {property}\n{}", lines(&path.into_actions()));
    }
}

/// Asserts that the checker finds a counterexample to a property.
fn assert_fails<M>(model: M, property: &'static str)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let is_found = HasDiscoveries::AnyOf(BTreeSet::from([property]));
    let checker = model.checker().finish_when(is_found).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    let path = checker.discovery(property).expect("the weakened model has a counterexample");
    println!("{}", lines(&path.into_actions()));
}

fn lines(actions: &[impl Debug]) -> String {
    actions.iter().map(|action| format!("  {action:?}\n")).collect()
}
