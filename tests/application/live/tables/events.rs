//! Events that a returning node brings in its journal.

use exosphere::{ClusterHandle, StartAt, client::ListenError, sim::Cluster, tables::Tx};
use tokio::time::{sleep, timeout};

use super::{Entries, NUMBERS, ORDERED, SECOND, STOCK, app, count, entries, start};

/// Stocks a dish, and announces it with a number.
async fn announce(cluster: &ClusterHandle, dish: &str, number: u32) {
    let announce = |tx: Tx| {
        tx.set(STOCK, dish, &number)?;
        tx.set(NUMBERS, dish, &number)?;
        Ok(tx.emit_in("/stock", ORDERED, number)?)
    };
    cluster.transact(announce).await.unwrap();
}

/// Heals the network, and returns the numbers that a page of `node` then hears. Asserts that it shows no other state.
async fn heal_and_listen(cluster: &Cluster, node: usize, state: Entries) -> Vec<u32> {
    let client = cluster.connect(node, "/live").await.unwrap();
    let mut orders = client.subscribe("/stock").await.unwrap().on(ORDERED);
    let mut copy = client.shared_state::<Entries>("/stock").await.unwrap();
    cluster.heal();
    let mut heard = Vec::new();
    let listening = async {
        loop {
            assert_eq!(copy.state(), state);
            tokio::select! {
                order = orders.next() => match order {
                    Ok(order) => heard.push(order.data),
                    Err(error) => assert!(matches!(error, ListenError::Gap), "{error}"),
                },
                changed = copy.changed() => changed.unwrap(),
            }
        }
    };
    let _ = timeout(30 * SECOND, listening).await;
    heard
}

#[test]
fn pages_see_nothing_of_tables_that_lose_to_theirs() {
    for absence in [5, 100] {
        let single = Cluster::builder(10).nodes(1).mount(app()).start().unwrap();
        single.run(count(&single.handle(0))).unwrap();
        single.run_for(SECOND);
        let cluster = start(3);
        cluster.run(async {
            cluster.crash(2);
            (0..2).for_each(|peer| cluster.partition(2, peer));
            cluster.table_disk(2).set_files(single.table_disk(0).files());
            cluster.restart(2);
            announce(&cluster.handle(2), "old", 1).await;
            for _ in 0..5 {
                announce(&cluster.handle(0), "soup", 2).await;
            }
            sleep(absence * SECOND).await;
            assert_eq!(heal_and_listen(&cluster, 1, entries([("soup", 2)])).await, [0; 0]);
        });
    }
}

#[test]
fn pages_see_nothing_of_commits_that_a_recovery_has_lost() {
    let cluster = start(3);
    cluster.run(async {
        announce(&cluster.handle(0), "soup", 1).await;
        sleep(SECOND).await;
        (1..3).for_each(|peer| cluster.partition(0, peer));
        announce(&cluster.handle(1), "lost", 2).await;
        sleep(5 * SECOND).await;
        cluster.recover_tables(0).await.unwrap();
        assert_eq!(heal_and_listen(&cluster, 0, entries([("soup", 1)])).await, [0; 0]);
    });
}

#[test]
fn the_last_event_of_a_leader_comes_once_however_late_that_returns() {
    for has_all_stopped in [false, true] {
        let builder = Cluster::builder(1).stores(true).time_limit(1_000 * SECOND);
        let cluster = builder.mount(app()).start().unwrap();
        cluster.run(async {
            count(&cluster.handle(0)).await.unwrap();
            sleep(SECOND).await;
            let members = cluster.tables_report(0).unwrap().members;
            let leader = members.iter().position(|member| member.is_leader).unwrap();
            let [near, far] = [1, 2].map(|step| (leader + step) % 3);
            let handle = cluster.handle(leader);
            let mut own = handle.topic("/stock").unwrap().subscribe(StartAt::Now);
            let cutting = async {
                own.next().await;
                [near, far].into_iter().for_each(|peer| cluster.partition(leader, peer));
            };
            tokio::join!(announce(&handle, "soup", 1), cutting);
            if has_all_stopped {
                sleep(10 * SECOND).await;
                (0..3).for_each(|node| cluster.crash(node));
                sleep(700 * SECOND).await;
                (0..3).for_each(|node| cluster.restart(node));
                sleep(10 * SECOND).await;
            } else {
                sleep(70 * SECOND).await;
            }
            assert_eq!(heal_and_listen(&cluster, near, entries([("soup", 1)])).await, [0; 0]);
        });
    }
}

#[test]
fn a_channel_without_a_table_gets_a_gap_when_the_tables_are_replaced() {
    let cluster = start(3);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup.jsonl");
    cluster.run(async {
        let client = cluster.connect(1, "/live").await.unwrap();
        let mut kitchen = client.subscribe("/kitchen").await.unwrap().on(ORDERED);
        let mut has_gap = async || {
            matches!(timeout(30 * SECOND, kitchen.next()).await, Ok(Err(ListenError::Gap)))
        };
        count(&cluster.handle(0)).await.unwrap();
        cluster.handle(0).backup(&file).await.unwrap();
        cluster.handle(0).restore(&file).await.unwrap();
        assert!(has_gap().await, "after a restore");

        (1..3).for_each(|peer| cluster.partition(0, peer));
        count(&cluster.handle(1)).await.unwrap();
        sleep(5 * SECOND).await;
        cluster.recover_tables(0).await.unwrap();
        cluster.heal();
        assert!(has_gap().await, "after its node's tables are set aside");
    });
}
