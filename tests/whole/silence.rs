//! Goal: the rule "no silence". A node that misses peers says so for as long as it does, and serves nobody before its
//! cluster has had its least size.

use std::{collections::BTreeSet, time::Duration};

use exosphere::{Builder, Discovery, Node};
use tokio::time::sleep;
use tower_service::Service;

use crate::{
    cluster::{Cluster, ROOM, addr, until},
    net::NetConditions,
    seeds, simulate, variable,
};

/// No machine has this number.
const NOWHERE: usize = 99;

fn seeded(builder: Builder, seeds: impl IntoIterator<Item = usize>) -> Builder {
    builder.discover(Discovery::seeds(seeds.into_iter().map(|seed| addr(seed).to_string())))
}

fn warnings(node: &Node) -> BTreeSet<String> {
    node.report().warnings.into_iter().map(|warning| warning.kind).collect()
}

/// Returns whether a node is ready. A client must get the same answer as the health check.
async fn is_ready(node: &Node) -> bool {
    let status = async |request: http::request::Builder| {
        node.service()
            .call(request.header("host", "localhost").body(String::from("m")).unwrap())
            .await
            .unwrap()
            .status()
    };
    let health = status(http::Request::options("/")).await;
    assert_eq!(status(http::Request::post(ROOM)).await == 503, health == 503);
    health == 200
}

#[test]
fn nodes_that_start_on_a_split_network_say_so_until_it_heals() {
    let first = variable("FIRST").unwrap_or(0);
    let usual = first..first + variable("SEEDS").unwrap_or_else(|| seeds(4));
    for seed in variable("SEED").map_or(usual, |seed| seed..seed + 1) {
        simulate(seed, async |mut dice| {
            let machines = 3 + dice.below(2) as usize;
            let least = 1 + dice.below(3) as usize;
            let sides: Vec<_> = (0..machines).map(|_| dice.below(3)).collect();
            let cluster = Cluster::new(machines, NetConditions::CALM, dice);
            for machine in 0..machines {
                for other in (0..machines).filter(|other| sides[*other] != sides[machine]) {
                    cluster.net.cut(machine, other);
                }
            }
            for machine in 0..machines {
                let build = |builder| seeded(builder, 0..machines).min_nodes(least);
                cluster.try_start(machine, build).await.unwrap();
            }
            sleep(Duration::from_secs(35)).await;
            for machine in 0..machines {
                let node = cluster.node(machine);
                let size = sides.iter().filter(|side| **side == sides[machine]).count();
                let kinds =
                    [("alone", size < least.max(2)), ("peers", (2..machines).contains(&size))];
                let expected = kinds.iter().filter(|kind| kind.1).map(|kind| kind.0.to_owned());
                assert_eq!(
                    warnings(&node),
                    expected.collect(),
                    "\nbroken: no silence: seed {seed}, sides {sides:?}"
                );
                assert_eq!(
                    is_ready(&node).await,
                    size >= least && 2 * size > machines,
                    "\nbroken: no silence: seed {seed}, sides {sides:?}"
                );
            }
            cluster.net.heal();
            sleep(Duration::from_secs(4)).await;
            for node in (0..machines).map(|machine| cluster.node(machine)) {
                assert_eq!(warnings(&node), BTreeSet::new(), "seed {seed}");
                assert!(is_ready(&node).await, "seed {seed}");
            }
        });
    }
}

#[test]
fn a_node_that_gives_up_on_its_seed_starts_with_a_warning() {
    simulate(1, async |dice| {
        let cluster = Cluster::new(1, NetConditions::CALM, dice);
        cluster.try_start(0, |builder| seeded(builder, [NOWHERE])).await.unwrap();
        let node = cluster.node(0);
        assert!(!is_ready(&node).await);
        sleep(Duration::from_secs(60)).await;
        assert!(is_ready(&node).await && warnings(&node).contains("alone"));
    });
}

#[test]
#[ignore = "full tier: slow"]
fn a_node_that_advertises_the_address_of_another_is_never_ready() {
    simulate(4, async |dice| {
        let cluster = Cluster::new(3, NetConditions::CALM, dice);
        for (machine, advertised) in [(0, 0), (1, 1), (2, 1)] {
            let build = |builder| seeded(builder, [0]).advertise(addr(advertised));
            cluster.try_start(machine, build).await.unwrap();
        }
        sleep(Duration::from_secs(65)).await;
        assert!(!is_ready(&cluster.node(2)).await);
        assert!(warnings(&cluster.node(2)).contains("same_address"));
    });
}

#[test]
fn a_node_whose_cluster_shrinks_stays_ready_with_a_warning() {
    simulate(2, async |dice| {
        let cluster = Cluster::new(2, NetConditions::CALM, dice);
        for machine in [0, 1] {
            cluster.try_start(machine, |builder| builder.min_nodes(2)).await.unwrap();
        }
        until("they meet", Duration::from_secs(3), || cluster.see_each_other(&[0, 1])).await;
        cluster.crash(1);
        sleep(Duration::from_secs(20)).await;
        assert!(is_ready(&cluster.node(0)).await && warnings(&cluster.node(0)).contains("alone"));
    });
}

#[test]
fn a_seed_that_has_left_gives_no_warning_also_on_a_node_that_starts_later() {
    simulate(5, async |dice| {
        let cluster = Cluster::new(3, NetConditions::CALM, dice);
        for machine in [0, 1] {
            cluster.try_start(machine, |builder| seeded(builder, 0..2)).await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
        cluster.drain(1).await;
        sleep(Duration::from_secs(70)).await;
        assert_eq!(warnings(&cluster.node(0)), BTreeSet::new());
        cluster.try_start(2, |builder| seeded(builder, 0..2)).await.unwrap();
        sleep(Duration::from_secs(35)).await;
        assert_eq!(warnings(&cluster.node(2)), BTreeSet::new());
    });
}

#[test]
#[ignore = "full tier: slow"]
fn a_seed_that_advertises_a_closed_network_is_reported_and_is_back_soon_after_a_restart() {
    simulate(3, async |dice| {
        let cluster = Cluster::new(3, NetConditions::CALM, dice);
        for machine in [1, 2] {
            cluster.try_start(machine, |builder| seeded(builder, [0])).await.unwrap();
        }
        for down_ms in [0, 100, 12_700] {
            sleep(Duration::from_millis(down_ms)).await;
            let began = crate::now();
            cluster
                .try_start(0, |builder| seeded(builder, []).advertise(addr(NOWHERE)))
                .await
                .unwrap();
            until("the seed is back", Duration::from_secs(3), || cluster.sees(0).len() >= 3).await;
            println!("down for {down_ms} ms, back after {:?}", began.elapsed());
            assert!(began.elapsed() < Duration::from_secs(3));
            sleep(Duration::from_secs(14)).await;
            assert!(warnings(&cluster.node(1)).contains("address"));
            cluster.crash(0);
        }
        cluster.try_start(0, |builder| seeded(builder, [])).await.unwrap();
        sleep(Duration::from_secs(14)).await;
        assert_eq!(warnings(&cluster.node(1)), BTreeSet::new());
    });
}
