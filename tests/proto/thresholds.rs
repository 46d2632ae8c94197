//! Goal: the promises hold beyond each limit of time or size, and a snapshot has the effects of the operations that it
//! replaces.
//!
//! Method: each seed takes real `Core`s through one episode that goes beyond some [`Threshold`]s, while clients push and
//! read. Then the faults end, and `cluster.rs` checks the rules. The test fails if no seed has crossed some threshold.
//!
//! `SEED=n` runs one seed. `THRESHOLDS=n` and `FIRST=n` choose others than the first 30.

#[path = "thresholds/cluster.rs"]
mod cluster;
mod driver;
#[path = "thresholds/episodes.rs"]
mod episodes;
mod seeds;

use std::{collections::BTreeSet, panic, time::Duration};

use exosphere::proto::{Close, CloseCode, Dismissal, Dismissed, Threshold};

use cluster::{Cluster, room, user};
use episodes::EPISODES;

#[test]
fn the_rules_hold_beyond_every_threshold() {
    let chosen = seeds::chosen("THRESHOLDS", 30);
    let covers_all = chosen.clone().count() >= EPISODES.len();
    let results = seeds::run(chosen, |seed| {
        let (name, episode) = EPISODES[seed as usize % EPISODES.len()];
        let result = panic::catch_unwind(|| {
            let mut cluster = Cluster::new(seed, false);
            episode(&mut cluster);
            cluster.check_after_the_faults();
        });
        (result.is_err().then(|| format!("SEED={seed} ({name})")), Threshold::take_crossed())
    });
    let failed: Vec<_> = results.iter().filter_map(|(failure, _)| failure.as_ref()).collect();
    let crossed: BTreeSet<_> = results.iter().flat_map(|(_, crossed)| crossed).collect();
    let missing: Vec<_> = Threshold::ALL.iter().filter(|one| !crossed.contains(one)).collect();
    println!(
        "{} seeds have crossed {} thresholds, and not {missing:?}",
        results.len(),
        crossed.len()
    );
    assert!(failed.is_empty(), "these break a rule: {failed:?}");
    assert!(missing.is_empty() || !covers_all, "no seed has crossed {missing:?}");
}

/// Method: each seed runs twice, with journals that keep everything and with journals that keep nothing. One node is cut
/// off and gets further clients, while the application makes decisions on the other side.
#[test]
fn a_node_that_catches_up_by_a_snapshot_acts_as_one_that_has_applied_each_operation() {
    seeds::run(seeds::chosen("THRESHOLDS", 30), |seed| {
        let [by_operations, by_snapshot] = [false, true].map(|has_short_journals| {
            let mut cluster = Cluster::new(seed, has_short_journals);
            decide_behind_a_partition(&mut cluster);
            let mut outcomes = cluster.outcomes();
            // The clients of the room connect again. A snapshot no longer shows who has left it since.
            for (is_connected, is_open, reads_room) in &mut outcomes {
                *is_connected &= *reads_room || !*is_open;
            }
            (cluster.snapshots > 0, outcomes)
        });
        assert_eq!(
            (by_operations.0, by_snapshot.0),
            (false, true),
            "seed {seed}: who gets a snapshot"
        );
        assert_eq!(by_operations.1, by_snapshot.1, "seed {seed}");
    });
}

fn decide_behind_a_partition(cluster: &mut Cluster) {
    let [lone, decider, _] = cluster.first_nodes();
    cluster.is_busy = false;
    cluster.cut_off(lone);
    for _ in 0..6 {
        cluster.connect(lone);
    }
    for _ in 0..cluster.dice.between(1, 6) {
        let client = cluster.dice.below(cluster.clients.len());
        let session = cluster.clients[client].session;
        let kind = cluster.dice.below(6);
        let close = Close::new(CloseCode::Forbidden, "no access");
        let dismissal = |whom| Dismissal::new(whom, &close);
        let person = |topic| dismissal(Dismissed::Person { principal: user(client), topic });
        let (core, now) = cluster.at(decider);
        let is_known = core.replica().session(session).is_some();
        match kind {
            0 | 1 => core.dismiss(person(None), now),
            2 | 3 => core.dismiss(person(Some(room())), now),
            4 if is_known => core.dismiss(dismissal(Dismissed::Session(session)), now),
            _ => core.resume(&room(), now),
        }
        .unwrap();
    }
    cluster.pass(Duration::from_secs(20));
    cluster.snapshots = 0;
    cluster.heal();
    cluster.pass(Duration::from_secs(10));
}
