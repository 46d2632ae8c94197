//! One node, and what becomes of its connections.

use std::time::Duration;

use exosphere::{live::*, postgres::Tx};
use futures_util::future::join_all;

use super::{
    honest::{self, LONG_WAIT},
    list,
};
use crate::{
    support::{now, post},
    transactions::{ADDED, Site, connect, insert, next, until_true},
};

#[tokio::test]
#[ignore = "full tier: other software"]
async fn commits_that_wait_for_a_replica_stay_within_the_pool_and_are_named() {
    let site = Site::new().await;
    let node = site.wire(4, list()).await;
    let ana = connect(&node.tower, "ana").await;
    let mut added = ana.subscribe("/list/0").await.unwrap().on(ADDED);
    let lists =
        join_all((0..8).map(async |id| ana.subscribe(format!("/list/{id}")).await.unwrap()));
    let lists = lists.await;
    assert!(honest::warnings(&node.tower.node).is_empty());
    site.run("ALTER SYSTEM SET synchronous_standby_names = 'away'").await;
    site.run("SELECT pg_reload_conf()").await;
    until_true(&site.server, "current_setting('synchronous_standby_names') = 'away'").await;

    let calling = join_all(lists.iter().map(|list| list.call::<serde_json::Value>("add", "tea")));
    let watching = async {
        let began = now();
        while began.elapsed() < LONG_WAIT {
            let processes = "count(*) FROM pg_stat_activity WHERE application_name = 'node'";
            let processes = site.count(processes).await;
            assert!(processes <= 5, "the node has {processes} server processes");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        honest::names(&node.tower.node, "synchronous replica").await;
        assert_eq!(site.count("count(*) FROM items").await, 0);
        site.run("ALTER SYSTEM RESET synchronous_standby_names").await;
        site.run("SELECT pg_reload_conf()").await;
    };
    let (answers, ()) = tokio::join!(calling, watching);

    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    assert_eq!(site.items().await.len(), 8);
    assert_eq!(next(&mut added).await, "tea");
    honest::calms_down(&node.tower.node).await;
}

async fn survives_a_silent_failover(pool_size: u32) {
    async fn slow(mut tx: Tx) -> Result<i64> {
        let id = insert(&mut tx, "slow").await?;
        sqlx::query("SELECT pg_sleep(1)").execute(&mut *tx).await?;
        Ok(id)
    }
    let site = Site::new().await;
    let node = site.wire(pool_size, list().on("slow", slow)).await;
    let ana = connect(&node.tower, "ana").await;
    let (one, other) = (ana.subscribe("/list/1").await, ana.subscribe("/list/2").await);
    let (one, other) = (one.unwrap(), other.unwrap());
    let mut added = other.on(ADDED);

    let failing = async {
        until_true(
            &site.server,
            "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')",
        )
        .await;
        node.cable.silence();
        let began = now();
        other.call::<serde_json::Value>("add", "tea").await.unwrap();
        assert_eq!(next(&mut added).await, "tea");
        began
    };
    let (running, began) = tokio::join!(one.call::<i64>("slow", ()), failing);

    running.unwrap();
    println!("with a pool of {pool_size}, all went on after {:?}", began.elapsed());
    assert!(began.elapsed() < LONG_WAIT);
    assert_eq!(site.items().await.len(), 2);
    honest::calms_down(&node.tower.node).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn calls_go_on_after_a_silent_failover_with_any_pool_in_time() {
    join_all([1, 2, 30].map(survives_a_silent_failover)).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn slow_connecting_succeeds() {
    let mut site = Site::new().await;
    let node = site.wire(4, list()).await;
    let ana = connect(&node.tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    let mut added = list.on(ADDED);

    node.cable.delay_connects(Duration::from_secs(5));
    site.server.restart().await;

    list.call::<serde_json::Value>("add", "tea").await.unwrap();
    assert_eq!(next(&mut added).await, "tea");
    honest::calms_down(&node.tower.node).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_mistake_in_sql_fails_at_once_and_a_migration_fails_no_call() {
    async fn unbound(mut tx: Tx) -> Result {
        insert(&mut tx, "tea").await?;
        sqlx::query("SELECT $1::text").execute(&mut *tx).await?;
        Ok(())
    }
    async fn all(mut tx: Tx) -> Result<usize> {
        Ok(sqlx::query("SELECT * FROM items").fetch_all(&mut *tx).await?.len())
    }
    let site = Site::new().await;
    let node = site.wire(1, list().on("unbound", unbound).on("all", all)).await;
    let call = async |body: &[u8]| post(node.tower.http, "/list/1?user=ana", body).await.status;

    assert_eq!(call(br#"["unbound"]"#).await, 500);
    assert_eq!(site.count("last_value FROM items_id_seq").await, 1);

    assert_eq!(call(br#"["all"]"#).await, 200);
    site.run("ALTER TABLE items ADD COLUMN price integer").await;
    assert_eq!(call(br#"["all"]"#).await, 200);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_handler_that_spoils_its_transaction_fails_at_once() {
    async fn run(mut tx: Tx, Data(sql): Data<String>) -> Result<&'static str> {
        insert(&mut tx, "tea").await?;
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut *tx).await?;
        Ok("done")
    }
    let site = Site::new().await;
    let node = site.wire(2, list().on("run", run)).await;
    for (runs, sql) in (1..).zip(["ROLLBACK", "SET TRANSACTION READ ONLY"]) {
        let call = format!(r#"["run","{sql}"]"#);
        assert_eq!(post(node.tower.http, "/list/1?user=ana", call.as_bytes()).await.status, 500);
        assert_eq!(site.count("last_value FROM items_id_seq").await, runs);
    }
    assert_eq!(post(node.tower.http, "/list/1?user=ana", br#"["add","tea"]"#).await.status, 200);
    assert_eq!(site.items().await, ["tea"]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_relay_follows_its_pool_to_another_primary() {
    let (old, new) = (Site::new().await, Site::new().await);
    let node = old.wire(2, list()).await;
    let ana = connect(&node.tower, "ana").await;
    let mut added = ana.subscribe("/list/1").await.unwrap().on(ADDED);
    old.run(r#"SELECT exosphere.emit('/list/1', 'added', '"old"')"#).await;
    assert_eq!(next(&mut added).await, "old");

    node.pool.set_connect_options(new.server.url().parse().unwrap());

    new.run(r#"SELECT exosphere.emit('/list/1', 'added', '"new"')"#).await;
    assert_eq!(next(&mut added).await, "new");
}
