//! Goal: restarts leave no trace in what a cluster keeps.
//!
//! | rule | says |
//! |---|---|
//! | `order` | at rest, all nodes have the same pages and last values; an answer comes after its question |
//! | `kept` | only a topic's own limits remove history, and one cause has one entry |
//! | `subscription` | a subscription gets every message or a gap |
//! | `exclusive` | an exclusive subscription gets every message, even if no node has it for a while |
//! | `token` | a client that comes back with a position, to any node, gets every message or a gap |
//! | `session` | a session that moves between nodes gets every message once |
//! | `cancelled` | a cancelled message is not published by a node that could have known |
//! | `newcomer` | a node that has just joined gives the same answers as the others |
//!
//! Method: 2,000 clusters of three nodes in virtual time. Nodes restart, with and without stores, some hundreds of
//! times. They stand still, are cut off, have wrong and stepping clocks, and catch up from journals and snapshots.
//! Some send messages without times, as released versions do.
//!
//! `RESTARTS=n` runs n clusters, and `SEED=n` only this one.

#[path = "restarts/applications.rs"]
mod applications;
#[path = "restarts/nodes.rs"]
mod nodes;
#[path = "restarts/rules.rs"]
mod rules;

use std::{collections::BTreeMap, env, thread, time::Duration};

use applications::World;
use nodes::Plan;

/// Number of clusters that run at the same time.
const THREADS: u64 = 2;

fn variable(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("the variable is a number"))
}

#[test]
fn what_is_kept_does_not_depend_on_restarts() {
    let seeds = match variable("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("RESTARTS").unwrap_or(2_000),
    };
    let run = |thread: u64| {
        let mut broken = Vec::new();
        for seed in seeds.clone().filter(|seed| seed % THREADS == thread) {
            let mut world = World::new(seed, Plan::of(seed));
            world.run();
            broken.extend(world.check().into_iter().map(|(rule, how)| (rule, seed, how)));
        }
        broken
    };
    let mut by_rule = BTreeMap::<_, Vec<_>>::new();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || run(thread))).collect();
        for (rule, seed, how) in threads.into_iter().flat_map(|thread| thread.join().unwrap()) {
            by_rule.entry(rule).or_default().push((seed, how));
        }
    });
    for (rule, failures) in &by_rule {
        println!("`{rule}` is broken by {} seeds", failures.len());
        for (seed, how) in failures.iter().take(4) {
            println!("  seed {seed}, {:?}: {how:.300}", Plan::of(*seed));
        }
    }
    assert!(by_rule.is_empty());
}

/// Returns the size of a node's debug text, which shows every collection, and the length of the longest token.
fn size_after_work(has_restarts: bool) -> (usize, usize) {
    let plan = Plan {
        dead_kept: Duration::from_secs(600),
        history: 100,
        has_short_tails: true,
        ..Plan::calm()
    };
    let mut world = World::new(0, plan);
    for start in 0..5_000 {
        if has_restarts {
            world.restart(1 + start % 2); // One node runs all the time, and so has the most to remember.
        }
        world.work_for(Duration::from_millis(300));
    }
    assert_eq!(world.check(), BTreeMap::new());
    (format!("{:?}", world.nodes.core(0)).len(), world.longest_token)
}

#[test]
fn tokens_and_memory_stay_bounded_over_5_000_starts() {
    let ((size, token), (without, _)) = (size_after_work(true), size_after_work(false));
    println!(
        "the longest token has {token} characters; sizes: {size}, and {without} without restarts"
    );
    assert!(token < 1_024 && size < without + 500_000);
}
