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
//! Method: many clusters of three nodes in virtual time. Nodes restart, with and without stores, some hundreds of
//! times. They stand still, are cut off, have wrong and stepping clocks, and catch up from journals and snapshots.
//! Some are cut off until their peers have forgotten them. Some send messages without times, as old stores have them.
//!
//! | variable | effect |
//! |---|---|
//! | `SEED=n` | runs this seed only |
//! | `RESTARTS=n` | runs this many clusters; 100 by default |
//! | `FIRST=n` | starts with this seed; 0 by default |
//! | `STARTS=n` | starts this many nodes in the test of sizes; 500 by default |
//!
//! Slow growth of tokens or memory shows only after thousands of starts.

#[path = "restarts/applications.rs"]
mod applications;
#[path = "restarts/calls.rs"]
mod calls;
mod ceilings;
mod driver;
mod excuses;
#[path = "restarts/nodes.rs"]
mod nodes;
#[path = "restarts/rules.rs"]
mod rules;
mod seeds;
#[path = "restarts/stories.rs"]
mod stories;

use std::{collections::BTreeMap, time::Duration};

use applications::World;
use excuses::{Ceilings, Excuse, ExcuseCounts};
use nodes::Plan;

/// How many messages may be missed or repeated in 100 seeds, because a wrong clock has dated them.
const CEILINGS: Ceilings = &[(Excuse::WrongClock, 120)];

#[test]
fn what_is_kept_does_not_depend_on_restarts() {
    let results = seeds::run(seeds::chosen("RESTARTS", 100), |seed| {
        let mut world = World::new(seed, Plan::of(seed));
        world.run();
        (seed, world.check())
    });
    let mut by_rule = BTreeMap::<_, Vec<_>>::new();
    let (count, mut excused) = (results.len() as u64, ExcuseCounts::default());
    for (seed, (broken, more)) in results {
        excused.add(&more);
        for (rule, how) in broken {
            by_rule.entry(rule).or_default().push((seed, how));
        }
    }
    for (rule, failures) in &by_rule {
        println!("`{rule}` is broken by {} seeds", failures.len());
        for (seed, how) in failures.iter().take(4) {
            println!("  seed {seed}, {:?}: {how:.300}", Plan::of(*seed));
        }
    }
    println!("{count} seeds: {excused:?}");
    assert!(by_rule.is_empty());
    excused.check(count, CEILINGS);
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
    for start in 0..seeds::variable("STARTS").unwrap_or(500) as usize {
        if has_restarts {
            world.restart(1 + start % 2); // One node runs all the time, and so has the most to remember.
        }
        world.work_for(Duration::from_millis(300));
    }
    assert_eq!(world.check(), Default::default());
    (format!("{:?}", world.nodes.core(0)).len(), world.longest_token)
}

#[test]
fn tokens_and_memory_stay_bounded_over_many_starts() {
    let ((size, token), (without, _)) = (size_after_work(true), size_after_work(false));
    println!(
        "the longest token has {token} characters; sizes: {size}, and {without} without restarts"
    );
    assert!(token < 1_024 && size < without + 500_000);
}
