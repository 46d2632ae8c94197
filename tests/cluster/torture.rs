//! Short runs of `examples/torture`, which injects faults into real processes.

use std::process::{Command, ExitStatus};

use crate::support::{example, is_ci};

/// The exit status if this machine does not allow the fault.
const SKIPPED: i32 = 77;

/// Runs the example, which fails if a promise was broken.
fn torture(args: &[&str]) {
    let status = run(args);
    assert!(status.success(), "{status}");
}

fn run(args: &[&str]) -> ExitStatus {
    example("chat"); // The nodes that it starts.
    Command::new(example("torture")).args(args).args(["--rate", "200"]).status().unwrap()
}

#[test]
#[ignore = "full tier: slow"]
fn nothing_is_lost_repeated_or_disordered_when_nodes_are_killed_and_stopped() {
    torture(&["--rounds", "6", "--fault", "kill"]);
    torture(&["--rounds", "1", "--fault", "stop"]);
}

/// Method: a rolling restart, in which each node is told to end, one after the other, twice.
#[test]
#[ignore = "full tier: slow"]
fn nothing_is_lost_repeated_or_disordered_when_nodes_drain() {
    torture(&["--rounds", "6", "--fault", "drain"]);
}

#[test]
#[ignore = "full tier: slow"]
fn nothing_is_lost_repeated_or_disordered_when_all_nodes_are_killed_at_once() {
    torture(&["--rounds", "2", "--fault", "all"]);
}

/// Method: in one round, the others cannot hear a node. In another, it is cut off in both
/// directions. In a third, it cannot hear the others. Each lasts about four seconds, long enough for
/// the node to be taken for dead.
#[test]
#[ignore = "full tier: slow"]
fn nothing_is_lost_or_repeated_when_nodes_are_partitioned() {
    let status = run(&["--rounds", "3", "--fault", "partition", "--seed", "583"]);
    if status.code() == Some(SKIPPED) && !is_ci() {
        return; // The example has printed the reason.
    }
    assert!(status.success(), "{status}");
}
