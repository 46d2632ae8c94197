//! Measures how soon nodes notice changes of the cluster, in virtual time.

use std::time::Duration;

use super::{
    cluster::{Cluster, until},
    crowd::Crowd,
    dice::Dice,
    isolated,
    net::NetConditions,
    now, simulate, sizes, variable, wall,
};

/// Timeout for every change, in virtual time. It is longer than the limits below, so that a test can print
/// how long a slow change took.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The upper bounds for the measured times.
const CRASH: Duration = Duration::from_secs(2);
const RESTART: Duration = Duration::from_millis(600);
const LEAVE: Duration = Duration::from_millis(300);
const SPLIT: Duration = Duration::from_millis(2_500);
const HEAL: Duration = Duration::from_secs(2);
const CONVERGE: Duration = Duration::from_secs(1);

/// Gossip has forgotten dead nodes by then, with some time to spare.
const FORGOTTEN: Duration = Duration::from_secs(13 * 60);

/// How soon a forgotten node is found again: by the next beacon, which is 12 s away at most.
const FOUND: Duration = Duration::from_secs(14);

/// Starts this many machines, and waits until they form one cluster.
async fn form(machines: usize, dice: Dice) -> std::sync::Arc<Cluster> {
    let cluster = Cluster::new(machines, NetConditions::CALM, dice);
    cluster.start_all().await;
    let all: Vec<_> = (0..machines).collect();
    until("the machines form one cluster", TIMEOUT, || cluster.see_each_other(&all)).await;
    cluster
}

/// Goal: 3, 5 and 10 nodes form one cluster within 1.0, 1.5 and 2.0 s of the last start. 20 and 30 nodes do
/// so within 2.0 s as well.
#[test]
fn nodes_form_a_cluster_soon_after_the_last_start() {
    isolated(|| {
        for (machines, limit_ms) in
            sizes([(3, 1_000), (5, 1_500), (10, 2_000), (20, 2_000), (30, 2_000)])
        {
            let took = simulate(machines as u64, async |dice| {
                let start = now();
                let cluster = form(machines, dice).await;
                start.elapsed() - cluster.last_start()
            });
            println!("{machines} nodes form one cluster after {took:?}");
            assert!(took <= Duration::from_millis(limit_ms), "{took:?}");
        }
    });
}

/// Starts a machine again, and returns how long it takes until all see each other.
async fn restart(cluster: &Cluster, machine: usize, all: &[usize]) -> Duration {
    let start = now();
    cluster.start(machine).await;
    until("the machine is back", TIMEOUT, || cluster.see_each_other(all)).await;
    start.elapsed()
}

#[test]
fn all_nodes_notice_a_leaving_node_at_once() {
    isolated(|| {
        for (machines, ()) in sizes([(3, ()), (10, ()), (30, ())]) {
            let took = simulate(machines as u64, async |dice| {
                let cluster = form(machines, dice).await;
                tokio::time::sleep(TIMEOUT / 10).await;
                let others: Vec<_> = (1..machines).collect();
                let is_seen = || cluster.see_each_other(&others);
                let seen = until("all notice that the node leaves", TIMEOUT, is_seen);
                tokio::join!(cluster.leave(0), seen).1
            });
            println!("{machines} nodes: all notice a leave after {took:?}");
            assert!(took <= LEAVE, "{took:?}");
        }
    });
}

/// Splits a cluster into halves for the time `lasts`, and heals it. Meanwhile clients come and go on both
/// sides, and messages are published to them. Returns how long it takes until the partition is noticed,
/// until it is healed, and from then on until all nodes have the same state.
async fn split_and_heal(cluster: &Cluster, crowds: &mut [Crowd], lasts: Duration) -> [Duration; 3] {
    let all: Vec<_> = (0..crowds.len()).collect();
    let (these, those) = all.split_at(crowds.len() / 2);
    cluster.net.split(these, those);
    let is_seen = || cluster.see_each_other(these) && cluster.see_each_other(those);
    let seen = until("both sides notice the partition", TIMEOUT, is_seen).await;
    for crowd in crowds {
        crowd.change().await;
    }
    tokio::time::sleep(lasts).await;
    cluster.net.heal();
    let is_whole = || cluster.see_each_other(&all);
    let healed = until("all nodes form one cluster again", TIMEOUT, is_whole).await;
    let is_even = || cluster.differs().is_none();
    [seen, healed, until("all nodes agree", TIMEOUT, is_even).await]
}

mod long {
    use super::*;

    /// Goal: all nodes notice a crash within 2 s. A machine that starts again at the same address is back
    /// within 0.6 s, whether or not the others had noticed its crash.
    #[test]
    #[ignore = "full tier: slow"]
    fn all_nodes_soon_notice_a_crash_and_a_restart() {
        isolated(|| {
            for (machines, rounds) in sizes([(3, 12), (10, 3), (30, 3)]) {
                let worst = simulate(machines as u64, async |mut dice: Dice| {
                    let cluster = form(machines, Dice::new(dice.below(u64::MAX))).await;
                    let all: Vec<_> = (0..machines).collect();
                    let mut worst = [Duration::ZERO; 3];
                    for _ in 0..rounds {
                        tokio::time::sleep(dice.between(Duration::ZERO, TIMEOUT / 10)).await;
                        let victim = dice.pick(&all);
                        let others: Vec<_> =
                            all.iter().copied().filter(|it| *it != victim).collect();
                        cluster.crash(victim);
                        let missed = until("all notice the crash", TIMEOUT, || {
                            cluster.see_each_other(&others)
                        })
                        .await;
                        let returned = restart(&cluster, victim, &all).await;
                        tokio::time::sleep(dice.between(Duration::ZERO, TIMEOUT / 10)).await;
                        let victim = dice.pick(&all);
                        cluster.crash(victim);
                        let replaced = restart(&cluster, victim, &all).await;
                        for (worst, took) in worst.iter_mut().zip([missed, returned, replaced]) {
                            *worst = took.max(*worst);
                        }
                    }
                    worst
                });
                let [missed, returned, replaced] = worst;
                println!(
                    "{machines} nodes: missed {missed:?}, back {returned:?}, replaced {replaced:?}"
                );
                assert!(missed <= CRASH, "{missed:?}");
                assert!(returned.max(replaced) <= RESTART, "{returned:?} {replaced:?}");
            }
        });
    }

    /// Goal: all nodes notice a partition within 2.5 s, and are one cluster again within 2 s of its end. A
    /// second later they have the same state. This includes many sessions, some of which began and ended on
    /// either side.
    #[test]
    #[ignore = "full tier: slow"]
    fn nodes_have_the_same_state_soon_after_a_partition() {
        isolated(|| {
            let asked = variable("SESSIONS").map(|sessions| sessions as usize);
            let sessions = asked.unwrap_or(2_000);
            for (machines, rounds) in sizes([(2, 4), (4, 2), (10, 1), (20, 1)]) {
                let rounds = if asked.is_some() { 1 } else { rounds };
                // Every machine stores all sessions, so more machines get fewer sessions each.
                let each = sessions * 4 / (machines * machines.max(4));
                let begun = wall();
                let worst = simulate(machines as u64, async |mut dice: Dice| {
                    let cluster = form(machines, Dice::new(dice.below(u64::MAX))).await;
                    let mut crowds = Vec::new();
                    for machine in 0..machines {
                        let mut crowd = Crowd::new(cluster.node(machine));
                        crowd.come(each).await;
                        crowds.push(crowd);
                    }
                    until("all nodes have the same state", TIMEOUT, || cluster.differs().is_none())
                        .await;
                    let mut worst = [Duration::ZERO; 3];
                    for _ in 0..rounds {
                        let lasts = dice.between(TIMEOUT / 2, TIMEOUT);
                        let took = split_and_heal(&cluster, &mut crowds, lasts).await;
                        worst = std::array::from_fn(|at| worst[at].max(took[at]));
                    }
                    worst
                });
                let [seen, healed, converged] = worst;
                println!(
                    "{machines} nodes, {} sessions: seen {seen:?}, healed {healed:?}, the same state {converged:?} \
                 later; {:?} of work",
                    each * machines,
                    begun.elapsed(),
                );
                assert!(seen <= SPLIT, "{seen:?}");
                assert!(healed <= HEAL, "{healed:?}");
                assert!(converged <= CONVERGE, "{converged:?}");
            }
        });
    }

    /// Goal: two sides that have long forgotten each other form one cluster again soon after the partition
    /// ends, because beacons never stop.
    ///
    /// Method: split them for longer than the ten minutes for which gossip remembers dead nodes.
    #[test]
    #[ignore = "full tier: slow"]
    fn two_sides_that_forgot_each_other_reunite() {
        isolated(|| {
            let healed = simulate(7, async |dice: Dice| {
                let cluster = form(4, dice).await;
                let (these, those) = ([0, 1], [2, 3]);
                cluster.net.split(&these, &those);
                let is_seen = || cluster.see_each_other(&these) && cluster.see_each_other(&those);
                until("both sides notice the partition", TIMEOUT, is_seen).await;
                tokio::time::sleep(FORGOTTEN).await;
                cluster.net.heal();
                until("one cluster again", TIMEOUT, || cluster.see_each_other(&[0, 1, 2, 3])).await
            });
            println!("healed {healed:?} after the end of a partition of {FORGOTTEN:?}");
            assert!(healed <= FOUND, "{healed:?}");
        });
    }

    /// Goal: an idle node sends at most 15 KB/s in a cluster of ten, and a third of that in one of three.
    #[test]
    #[ignore = "full tier: slow"]
    fn an_idle_node_sends_at_most_15_kb_per_second() {
        isolated(|| {
            for (machines, limit_bytes) in [(3, 5_000), (10, 15_000)] {
                let seconds = 30;
                let bytes = simulate(machines as u64, async |dice| {
                    let cluster = form(machines, dice).await;
                    tokio::time::sleep(TIMEOUT).await;
                    let before = cluster.net.trace();
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    cluster.net.trace().bytes_since(before)
                });
                let each = bytes / seconds / machines as u64;
                println!("{machines} nodes: each sends {each} B/s when idle");
                assert!(each <= limit_bytes, "{each}");
            }
        });
    }
}
