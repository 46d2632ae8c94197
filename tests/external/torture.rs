//! Short runs of `torture/main.rs`, which injects faults into real processes.

use std::process::Command;

use crate::support::example;

/// Runs the program, which fails if a promise was broken.
fn torture(args: &[&str]) {
    example("chat"); // The nodes that it starts.
    let status =
        Command::new(example("torture")).args(args).args(["--rate", "200"]).status().unwrap();
    assert!(status.success(), "{status}");
}

mod long {
    use super::*;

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
    fn nothing_is_lost_repeated_or_disordered_when_the_power_of_all_nodes_is_cut() {
        torture(&["--rounds", "2", "--fault", "all"]);
    }

    /// Method: in one round, the others cannot hear a node. In another, it is cut off in both
    /// directions. In a third, it cannot hear the others. Each lasts about four seconds, long enough for
    /// the node to be taken for dead.
    #[test]
    #[ignore = "full tier: slow"]
    fn nothing_is_lost_or_repeated_when_nodes_are_partitioned() {
        torture(&["--rounds", "3", "--fault", "partition", "--seed", "583"]);
    }
}
