//! Goal: whatever fails, an application reads everything once.
//!
//! - The history of a topic joins what is published from then on, without a gap or a repetition.
//! - Of the messages with one key, one counts.
//! - A message that is to be published later is published once.
//! - An exclusive subscription reads each message on some node.
//! - All nodes show who is present.
//!
//! Method: many small clusters in virtual time, each with its own faults. Nodes crash, start, and are cut off from
//! each other, for longer than it takes to be taken for dead. Nothing reaches a limit, so nothing may be missing in
//! the end. `simulation.rs` has more kinds of faults, and checks each step.
//!
//! `SMALL=n` runs n clusters: 200 by default. `FIRST=n` starts with this seed, and `SEED=n`
//! runs only this one.

#[path = "small/cluster.rs"]
mod cluster;
mod driver;
mod seeds;

use cluster::Cluster;

#[test]
fn every_application_reads_everything_once_under_random_faults() {
    let seen = seeds::run(seeds::chosen("SMALL", 200), |seed| {
        Cluster::new(seed).run().unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"))
    });
    let [published, crashes, cuts] =
        [0, 1, 2].map(|at| seen.iter().map(|counts| counts[at]).sum::<usize>());
    println!("{published} messages, {crashes} crashes, {cuts} cuts");
    assert!(published > 0 && (seeds::variable("SEED").is_some() || crashes.min(cuts) > 0));
}
