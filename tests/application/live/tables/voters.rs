//! Who votes, through deaths, drains, lost disks and recoveries.

use std::collections::BTreeMap;

use exosphere::{
    sim::Cluster,
    tables::{RecoverError, TransactError},
};
use tokio::time::{sleep, timeout};

use super::{NUMBERS, SECOND, app, count, entries, entries_of, start};

/// Returns a letter for each member that a node reaches, and an `x` for each further voter.
fn members(cluster: &Cluster, node: usize) -> String {
    let report = cluster.tables_report(node).unwrap_or_default();
    let letters = report.members.iter().filter_map(|member| match (member.is_voter, member.lag) {
        (true, Some(_)) => Some('v'),
        (false, Some(_)) => Some('l'),
        (true, None) => Some('x'),
        (false, None) => None,
    });
    let mut letters = Vec::from_iter(letters);
    letters.sort_unstable();
    letters.into_iter().collect()
}

async fn until_members(cluster: &Cluster, node: usize, expected: &str) {
    let waiting = async {
        while members(cluster, node) != expected {
            sleep(SECOND / 10).await;
        }
        sleep(SECOND).await; // The change is committed too.
    };
    assert!(
        timeout(30 * SECOND, waiting).await.is_ok(),
        "{} != {expected}",
        members(cluster, node)
    );
}

async fn drain(cluster: &Cluster, node: usize) {
    cluster.leave_tables(node).await;
    cluster.crash(node);
}

fn set_aside(cluster: &Cluster, node: usize) -> Option<String> {
    let mut files = cluster.table_disk(node).files().into_iter();
    files
        .find(|(name, _)| name.starts_with("set-aside"))
        .map(|(_, it)| String::from_utf8(it).unwrap())
}

#[test]
fn all_nodes_have_their_votes_before_the_first_answer() {
    for (nodes, expected) in (1..).zip(["v", "vv", "vvv", "lvvv", "vvvvv", "lvvvvv"]) {
        let cluster = start(nodes);
        assert_eq!(cluster.run(count(&cluster.handle(nodes - 1))).unwrap(), 1);
        assert_eq!(members(&cluster, 0), expected);
    }
}

#[test]
fn any_one_of_three_may_die_and_transactions_go_on_within_five_seconds() {
    for (seed, victim) in (0..9).zip((0..3).cycle()) {
        let cluster = Cluster::builder(seed).mount(app()).start().unwrap();
        cluster.run(async {
            let survivor = cluster.handle((victim + 1) % 3);
            count(&survivor).await.unwrap();
            cluster.crash(victim);
            assert_eq!(timeout(5 * SECOND, count(&survivor)).await.unwrap().unwrap(), 2);
        });
    }
}

#[test]
fn a_minority_refuses_and_says_why_and_catches_up_by_a_snapshot() {
    let cluster = start(3);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        (1..3).for_each(|peer| cluster.partition(0, peer));
        sleep(5 * SECOND).await;
        let (alone, majority) = (cluster.handle(0), cluster.handle(1));
        for refused in [count(&alone).await, alone.read(|_| Ok(0)).await] {
            let Err(TransactError::NotBegun { reason }) = refused else { panic!("{refused:?}") };
            assert!(
                reason.contains("1 of 3 voters") && reason.contains("127.0.0.1:5702"),
                "{reason}"
            );
        }
        let ballast = "x".repeat(50_000);
        for _ in 0..200 {
            let write = |tx: exosphere::tables::Tx| {
                Ok(tx.set(exosphere::tables::Table::new("/a"), 1, &ballast)?)
            };
            majority.transact(write).await.unwrap();
        }
        assert_eq!(count(&majority).await.unwrap(), 2);
        cluster.heal();
        assert_eq!(count(&alone).await.unwrap(), 3);
    });
}

#[test]
fn a_crash_of_one_of_two_stops_the_tables_and_a_drain_does_not() {
    let cluster = start(2);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        cluster.crash(1);
        sleep(5 * SECOND).await;
        assert!(matches!(count(&cluster.handle(0)).await, Err(TransactError::NotBegun { .. })));
        cluster.restart(1);
        assert_eq!(count(&cluster.handle(0)).await.unwrap(), 2);

        for (round, node) in [(3, 0), (4, 1), (5, 1)] {
            until_members(&cluster, node, "vv").await;
            drain(&cluster, node).await;
            assert_eq!(count(&cluster.handle(1 - node)).await.unwrap(), round);
            cluster.restart(node);
        }
    });
}

#[test]
fn a_change_of_voters_that_has_lost_its_old_majority_can_be_recovered() {
    let mut recoveries = 0;
    for (millis, leaver) in (0..=120).step_by(20).flat_map(|millis| [(millis, 0), (millis, 1)]) {
        let cluster = start(2);
        cluster.run(async {
            let stays = cluster.handle(1 - leaver);
            count(&stays).await.unwrap();
            let _ = timeout(SECOND / 1_000 * millis, cluster.leave_tables(leaver)).await;
            cluster.crash(leaver);
            sleep(15 * SECOND).await;
            if let Err(refused) = timeout(6 * SECOND, count(&stays)).await.unwrap() {
                assert!(refused.to_string().contains("1 of 2 voters"), "{refused}");
                cluster.recover_tables(1 - leaver).await.unwrap();
                assert_eq!(count(&stays).await.unwrap(), 2);
                recoveries += 1;
            }
        });
    }
    assert!(recoveries > 0);
}

#[test]
fn drains_take_five_voters_to_three_and_any_two_of_those_suffice() {
    let cluster = start(5);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        for (node, expected) in [(4, "lvvv"), (3, "vvv"), (2, "vvx")] {
            drain(&cluster, node).await;
            until_members(&cluster, 0, expected).await;
        }
        drain(&cluster, 1).await;
        drain(&cluster, 0).await;
        (1..3).for_each(|node| cluster.restart(node));
        assert_eq!(count(&cluster.handle(2)).await.unwrap(), 2);
    });
}

#[test]
fn a_deploy_without_volumes_loses_nothing_and_delays_no_call_for_long() {
    let cluster = start(3);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        for node in 0..3 {
            drain(&cluster, node).await;
            let other = cluster.handle((node + 1) % 3);
            assert_eq!(timeout(SECOND, count(&other)).await.unwrap().unwrap(), node as u32 + 2);
            cluster.table_disk(node).set_files(BTreeMap::new());
            cluster.restart(node);
            timeout(8 * SECOND, until_members(&cluster, node, "vvv"))
                .await
                .expect("it need not wait");
        }
    });
}

#[test]
fn a_restored_directory_forms_no_majority_with_a_peer_that_knows_better() {
    let cluster = start(3);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        let backup = cluster.table_disk(0).files();
        cluster.restart(0);
        until_members(&cluster, 0, "vvv").await;
        sleep(SECOND).await;
        count(&cluster.handle(0)).await.unwrap();
        // Only nodes 0 and 1 get the third number.
        cluster.crash(2);
        assert_eq!(count(&cluster.handle(0)).await.unwrap(), 3);

        (0..2).for_each(|node| cluster.crash(node));
        cluster.table_disk(0).set_files(backup);
        [0, 2].into_iter().for_each(|node| cluster.restart(node));
        assert!(matches!(count(&cluster.handle(2)).await, Err(TransactError::NotBegun { .. })));
        cluster.restart(1);
        assert_eq!(count(&cluster.handle(0)).await.unwrap(), 4);
        until_members(&cluster, 0, "vvv").await;
    });
}

#[test]
fn the_clones_of_one_directory_become_members_of_their_own() {
    let single = start(1);
    single.run(count(&single.handle(0))).unwrap();
    single.run_for(SECOND);
    let cluster = start(3);
    for node in 0..3 {
        cluster.crash(node);
        cluster.table_disk(node).set_files(single.table_disk(0).files());
    }
    cluster.run(async {
        (0..3).for_each(|node| cluster.restart(node));
        until_members(&cluster, 0, "vvv").await;
        assert_eq!(count(&cluster.handle(1)).await.unwrap(), 2);
    });
}

#[test]
fn of_two_groups_the_one_with_more_commits_stays_and_the_other_is_set_aside() {
    for (seeds, longer) in [([1, 2], 0), ([1, 2], 1), ([3, 4], 0), ([3, 4], 1)] {
        let cluster = start(2);
        for (node, seed) in seeds.into_iter().enumerate() {
            let single = Cluster::builder(seed + 10).nodes(1).mount(app()).start().unwrap();
            for _ in 0..if node == longer { 5 } else { 2 } {
                single.run(count(&single.handle(0))).unwrap();
            }
            single.run_for(SECOND);
            cluster.crash(node);
            cluster.table_disk(node).set_files(single.table_disk(0).files());
        }
        cluster.run(async {
            (0..2).for_each(|node| cluster.restart(node));
            until_members(&cluster, 0, "vv").await;
            assert_eq!(
                entries_of(&cluster.handle(1 - longer), NUMBERS).await,
                entries([("order", 5)])
            );
        });
        assert!(set_aside(&cluster, 1 - longer).unwrap().contains(r#""key":"order","value":2"#));
        assert_eq!(set_aside(&cluster, longer), None);
    }
}

#[test]
fn an_old_disk_with_more_commits_does_not_replace_restored_tables() {
    for seed in 1..=4 {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backup.jsonl");
        let backup = [
            r#"{"backup":1}"#,
            r#"{"table":"/numbers","key":"order","value":9}"#,
            r#"{"entries":1}"#,
        ];
        std::fs::write(&file, backup.join("\n")).unwrap();
        let cluster = Cluster::builder(seed).mount(app()).start().unwrap();
        cluster.run(async {
            for _ in 0..10 {
                count(&cluster.handle(2)).await.unwrap();
            }
            (0..3).for_each(|node| cluster.crash(node));
            for node in 0..2 {
                cluster.table_disk(node).set_files(BTreeMap::new());
                cluster.restart(node);
            }
            cluster.handle(0).restore(&file).await.unwrap();
            cluster.restart(2);
            sleep(10 * SECOND).await;
            assert_eq!(count(&cluster.handle(0)).await.unwrap(), 10);
        });
    }
}

#[test]
fn an_old_disk_without_its_majority_stops_no_tables_until_a_recovery_chooses_it() {
    for seed in 1..=4 {
        let cluster = Cluster::builder(seed).mount(app()).start().unwrap();
        cluster.run(async {
            for _ in 0..10 {
                count(&cluster.handle(2)).await.unwrap();
            }
            (0..3).for_each(|node| cluster.crash(node));
            for node in 0..2 {
                cluster.table_disk(node).set_files(BTreeMap::new());
                cluster.restart(node);
            }
            count(&cluster.handle(0)).await.unwrap();
            cluster.restart(2);
            sleep(15 * SECOND).await;
            assert_eq!(count(&cluster.handle(0)).await.unwrap(), 2);
            let refused = count(&cluster.handle(2)).await.unwrap_err().to_string();
            assert!(refused.contains("other tables") && refused.contains("recover"), "{refused}");

            let recovery = cluster.recover_tables(0).await.unwrap();
            assert_eq!(recovery.rival_commits, 2);
            assert_eq!(count(&cluster.handle(0)).await.unwrap(), 11);
        });
        assert!(set_aside(&cluster, 0).unwrap().contains(r#""key":"order","value":2"#));
    }
}

#[test]
fn new_disks_neither_use_nor_back_up_empty_tables_beside_an_old_one() {
    for seed in 1..=4 {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backup.jsonl");
        let cluster = Cluster::builder(seed).mount(app()).start().unwrap();
        cluster.run(async {
            for _ in 0..3 {
                count(&cluster.handle(2)).await.unwrap();
            }
            (0..3).for_each(|node| cluster.crash(node));
            for node in 0..2 {
                cluster.table_disk(node).set_files(BTreeMap::new());
                cluster.restart(node);
            }
            assert!(cluster.handle(0).backup(&file).await.is_err());
            cluster.restart(2);
            sleep(15 * SECOND).await;
            let refused = count(&cluster.handle(0)).await.unwrap_err().to_string();
            assert!(refused.contains("exosphere recover"), "{refused}");
            cluster.recover_tables(0).await.unwrap();
            assert_eq!(count(&cluster.handle(0)).await.unwrap(), 4);
        });
    }
}

#[test]
fn a_backup_without_a_majority_names_the_recovery() {
    let cluster = start(3);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        (1..3).for_each(|node| cluster.crash(node));
        sleep(10 * SECOND).await;
        let dir = tempfile::tempdir().unwrap();
        let refused = cluster.handle(0).backup(dir.path().join("backup")).await.unwrap_err();
        assert!(format!("{refused:?}").contains("exosphere recover"), "{refused:?}");
    });
}

#[test]
fn a_recovery_goes_on_from_the_longest_log_and_sets_later_writes_of_the_lost_aside() {
    let cluster = start(5);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        assert_eq!(cluster.recover_tables(0).await, Err(RecoverError::NotNeeded));
        cluster.crash(0);
        count(&cluster.handle(1)).await.unwrap();
        sleep(SECOND).await;
        (2..5).for_each(|far| (0..2).for_each(|near| cluster.partition(near, far)));
        cluster.restart(0);
        (2..5).for_each(|node| cluster.crash(node));
        sleep(5 * SECOND).await;

        let recovery = cluster.recover_tables(0).await.unwrap();
        assert_eq!((recovery.must_stay_off.len(), recovery.may_lose_writes), (3, true));
        let client = cluster.connect(0, "/live").await.unwrap();
        assert!(client.subscribe("/stock").await.is_ok(), "the lost members are dismissed");
        assert_eq!(count(&cluster.handle(0)).await.unwrap(), 3);

        (2..5).for_each(|node| cluster.restart(node));
        for expected in 3..6 {
            assert_eq!(count(&cluster.handle(2)).await.unwrap(), expected);
        }
        cluster.heal();
        until_members(&cluster, 2, "vvvvv").await;
        assert_eq!(count(&cluster.handle(2)).await.unwrap(), 4);
    });
    assert!(set_aside(&cluster, 2).unwrap().contains(r#""key":"order","value":5"#));
    assert_eq!([0, 1].map(|node| set_aside(&cluster, node)), [None, None]);
}

#[test]
fn a_damaged_lone_voter_waits_for_a_recovery_instead_of_starting_empty() {
    for (damaged, place, kept) in [("log", 30, 0), ("snapshot", 30, 0)] {
        let cluster = start(1);
        cluster.run(async {
            count(&cluster.handle(0)).await.unwrap();
            cluster.crash(0);
            let mut files = cluster.table_disk(0).files();
            files.iter_mut().find(|(name, _)| name.ends_with(damaged)).unwrap().1[place] ^= 1;
            cluster.table_disk(0).set_files(files);
            cluster.restart(0);

            let refused = count(&cluster.handle(0)).await.unwrap_err().to_string();
            assert!(refused.contains("exosphere recover"), "{refused}");
            assert!(cluster.recover_tables(0).await.unwrap().may_lose_writes);
            assert!(count(&cluster.handle(0)).await.unwrap() > kept);
            assert!(cluster.table_disk(0).files().keys().any(|name| name.ends_with(".damaged")));
        });
    }
}

#[test]
fn a_removed_value_leaves_the_disk_within_a_day() {
    let cluster = start(1);
    let secrets = exosphere::tables::Table::<String>::new("/secrets");
    let is_on_disk = || {
        let files = cluster.table_disk(0).files();
        files.values().any(|bytes| String::from_utf8_lossy(bytes).contains("hunter2"))
    };
    cluster.run(async {
        let handle = cluster.handle(0);
        handle.transact(|tx| Ok(tx.set(&secrets, 1, &"hunter2".to_owned())?)).await.unwrap();
        handle.transact(|tx| Ok(tx.remove(&secrets, 1)?)).await.unwrap();
        assert!(is_on_disk());
        for hours in [13, 26] {
            cluster.skew_table_clock(0, hours * 3_600_000);
            sleep(SECOND).await;
        }
        assert!(!is_on_disk());
    });
}

#[test]
fn a_second_node_that_ends_right_after_its_start_costs_no_majority() {
    let cluster = start(2);
    cluster.run(async {
        count(&cluster.handle(0)).await.unwrap();
        drain(&cluster, 1).await;
        cluster.table_disk(1).set_files(BTreeMap::new());
        cluster.restart(1);
        until_members(&cluster, 0, "lv").await;
        cluster.crash(1);
        sleep(5 * SECOND).await;
        assert_eq!(count(&cluster.handle(0)).await.unwrap(), 2);
    });
}
