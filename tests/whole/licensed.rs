//! Tests of whole nodes under a licence, in virtual time.

mod account;
mod rules;
mod site;
mod story;

use std::time::Duration;

use exosphere::{Builder, Discovery, Grant, ServeError, SigningKey, StartError};
use futures_util::{FutureExt, future::join_all};

use super::{
    check_seeds,
    cluster::{Cluster, addr, until},
    deploys::site::get,
    dice::Dice,
    isolated,
    net::NetConditions,
    seeds, simulate, simulate_isolated, variable,
};

/// The time limit, after a partition heals, for nodes beyond the licensed number to stop.
const GIVEN_WAY: Duration = Duration::from_secs(40);

/// Goal: whatever happens to its licences, a customer is served as paid for. An excess ends or is reported, and each
/// report is true.
///
/// Method: `story.rs` draws licences, mistakes, keys, dates, clocks, rollouts, crashes and partitions from a seed.
/// `rules.rs` compares the nodes with the model in `account.rs` after each step. `SEED=n` runs one seed.
#[test]
#[ignore = "full tier: slow"]
fn a_customer_is_served_as_paid_for_through_any_licence_changes() {
    let Some(seed) = variable("SEED") else {
        return check_seeds(
            "licensed::a_customer_is_served_as_paid_for_through_any_licence_changes",
            6,
            &["installs", "handovers"],
            &[],
        );
    };
    simulate(seed, story::run).conclude();
}

/// Configures a node of a vendor's product, with a licence for `nodes` nodes if that is `Some`.
fn product(builder: Builder, nodes: Option<u32>) -> Builder {
    let vendor = SigningKey::from_bytes([7; 32]);
    let builder = builder.max_unlicensed_nodes(1, [vendor.public_key()]);
    match nodes {
        Some(nodes) => {
            let grant = Grant::new("Example Ltd", nodes).expect("the number of nodes is not zero");
            builder.license(vendor.issue(&grant).expect("the grant is short enough"))
        }
        None => builder,
    }
}

/// Starts a machine, if the licence allows another node.
async fn start(cluster: &Cluster, machine: usize, nodes: Option<u32>) -> Result<(), StartError> {
    cluster.try_start(machine, |builder| product(builder, nodes)).await
}

#[test]
fn a_licence_given_to_one_node_applies_to_the_whole_cluster() {
    isolated(|| {
        let refused = simulate(1, async |dice: Dice| {
            let cluster = Cluster::new(10, NetConditions::CALM, dice);
            let all = (0..9).map(|machine| start(&cluster, machine, (machine == 5).then_some(9)));
            let started = join_all(all).await;
            assert!(started.iter().all(Result::is_ok), "{started:?}");
            start(&cluster, 9, None).await
        });
        assert!(
            matches!(refused, Err(StartError::MaxLicenses { max: 9, active: 9 })),
            "{refused:?}"
        );
    });
}

#[test]
fn only_one_of_two_simultaneous_starts_gets_the_last_licence_place() {
    isolated(|| {
        for seed in 0..seeds(8) {
            let started = simulate(seed, async |dice: Dice| {
                let cluster = Cluster::new(3, NetConditions::CALM, dice);
                start(&cluster, 0, Some(2)).await.expect("the first node has a place");
                let both = join_all([1, 2].map(|machine| start(&cluster, machine, None))).await;
                both.iter().filter(|started| started.is_ok()).count()
            });
            assert_eq!(started, 1, "seed {seed}");
        }
    });
}

/// Goal: a node that finds its cluster only after its start has returned is never ready without a seat. Its short visit
/// does not satisfy the `min_nodes` of the other node.
#[test]
fn a_node_that_is_refused_late_was_never_ready_and_does_not_count() {
    simulate_isolated(1, async |dice: Dice| {
        let cluster = Cluster::new(2, NetConditions::CALM, dice);
        cluster.net.split(&[0], &[1]);
        for machine in [0, 1] {
            cluster
                .try_start(machine, |builder| product(builder, None).min_nodes(2))
                .await
                .unwrap();
        }
        cluster.net.heal();
        let nodes = [0, 1].map(|machine| cluster.node(machine));
        for _ in 0..200 {
            for node in &nodes {
                assert_eq!(get(node, "/healthz").await.0, 503);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let ended: Vec<_> = nodes.iter().filter_map(|node| node.ended().now_or_never()).collect();
        assert!(
            matches!(ended[..], [Err(ServeError::MaxLicenses { max: 1, active: 1 })]),
            "{ended:?}"
        );
    });
}

#[test]
#[ignore = "full tier: slow"]
fn a_node_on_a_spare_seat_is_reported_and_warns_minutes_before_it_stops() {
    simulate_isolated(1, async |dice: Dice| {
        let cluster = Cluster::new(2, NetConditions::CALM, dice);
        let mut grant = Grant::new("Example Ltd", 1).unwrap();
        grant.spare_nodes = 1;
        let license = SigningKey::from_bytes([7; 32]).issue(&grant).unwrap();
        for machine in [0, 1] {
            cluster.try_start(machine, |builder| builder.license(license.clone())).await.unwrap();
        }
        let [first, spare] = [0, 1].map(|machine| cluster.node(machine));
        let warnings =
            || Vec::from_iter(spare.report().warnings.into_iter().map(|warning| warning.kind));
        tokio::time::sleep(Duration::from_secs(240)).await;
        assert_eq!(first.licensing().unwrap().on_spare_seats[0].node, spare.id().to_string());
        assert_eq!(warnings(), [""; 0], "a deploy may take this long");
        tokio::time::sleep(Duration::from_secs(90)).await;
        assert_eq!(warnings(), ["license_spare"]);
        assert!(matches!(spare.ended().await, Err(ServeError::MaxLicenses { .. })));
    });
}

#[test]
fn standbys_that_are_cut_off_together_take_no_seats() {
    simulate_isolated(1, async |dice: Dice| {
        let cluster = Cluster::new(5, NetConditions::CALM, dice);
        let configure = |builder| {
            let seeds = Discovery::seeds([addr(0).to_string()]);
            product(builder, Some(3)).wait_for_seat(true).discover(seeds)
        };
        for machine in 0..5 {
            cluster.try_start(machine, configure).await.unwrap();
        }
        let timeout = Duration::from_secs(15);
        let lists_standbys =
            |machine| cluster.node(machine).licensing().unwrap().standbys.len() == 2;
        let misses_peers = |machine| {
            cluster.node(machine).report().warnings.iter().any(|warning| warning.kind == "missing")
        };
        until("two nodes stand by", timeout, || (0..5).all(lists_standbys)).await;
        cluster.net.split(&[0, 1, 2], &[3, 4]);
        until("all warn of the partition", timeout, || (0..5).all(misses_peers)).await;
        cluster.net.heal();
        until("they meet", timeout, || cluster.see_each_other(&[0, 1, 2, 3, 4])).await;
        until("two nodes stand by again", timeout, || (0..5).all(lists_standbys)).await;
        for machine in 0..5 {
            let licensing = cluster.node(machine).licensing().unwrap();
            assert_eq!((licensing.used, licensing.peak), (3, 3));
        }
    });
}

/// Goal: many nodes that start at once warn of nothing, although gossip then tells nodes about themselves.
#[test]
#[ignore = "full tier: slow"]
fn nodes_that_start_at_once_have_no_warning() {
    isolated(|| {
        for seed in 0..4 {
            simulate(seed, async |dice: Dice| {
                let delay = (Duration::from_millis(1), Duration::from_millis(150));
                let cluster = Cluster::new(6, NetConditions { delay, ..NetConditions::CALM }, dice);
                let started =
                    join_all((0..6).map(|machine| start(&cluster, machine, Some(6)))).await;
                assert!(started.iter().all(Result::is_ok), "seed {seed}: {started:?}");
                for machine in 0..6 {
                    assert_eq!(cluster.node(machine).report().warnings, [], "seed {seed}");
                }
            });
        }
    });
}

mod long {
    use super::*;

    /// Goal: after a partition the cluster has too many nodes for 40 s at most, and the nodes from before the
    /// partition stay.
    ///
    /// Method: three nodes run with a licence for four. A partition separates two of them from the third. Then
    /// further nodes take the places of the unreachable ones.
    #[test]
    #[ignore = "full tier: slow"]
    fn the_newest_nodes_stop_if_a_healed_partition_exceeds_the_licence() {
        isolated(|| {
            for seed in 0..4 {
                simulate(seed, async |dice: Dice| {
                    let cluster = Cluster::new(6, NetConditions::CALM, dice);
                    let first =
                        join_all([0, 1, 2].map(|machine| start(&cluster, machine, Some(4)))).await;
                    assert!(first.iter().all(Result::is_ok), "seed {seed}: {first:?}");
                    cluster.net.split(&[0, 1, 3, 4], &[2, 5]);
                    tokio::time::sleep(Duration::from_secs(5)).await;
                    start(&cluster, 3, None).await.expect("one place is free");
                    for machine in [4, 5] {
                        start(&cluster, machine, None).await.expect("the other side seems dead");
                    }
                    cluster.net.heal();
                    tokio::time::sleep(GIVEN_WAY).await;
                    let ended = |machine: &usize| cluster.node(*machine).ended().now_or_never();
                    let is_over = |machine: &usize| {
                        matches!(ended(machine), Some(Err(ServeError::MaxLicenses { max: 4, .. })))
                    };
                    let active: Vec<_> =
                        (0..6).filter(|machine| ended(machine).is_none()).collect();
                    assert_eq!(active.len(), 4, "seed {seed}: {active:?}");
                    assert_eq!(active[..3], [0, 1, 2], "seed {seed}");
                    assert_eq!((0..6).filter(is_over).count(), 2, "seed {seed}");
                });
            }
        });
    }
}
