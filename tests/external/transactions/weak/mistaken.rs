//! Faults that look like a lost database or a failed call, and are neither.

use std::time::Duration;

use exosphere::live::*;
use futures_util::future::join_all;
use sqlx::{Executor as _, PgPool};

use super::{honest, list};
use crate::{
    postgres::Postgres,
    support::{Tower, meet, now, post},
    transactions::{Site, connect, insert, until_true},
};

const RUNS: &str = "last_value FROM items_id_seq";

#[tokio::test]
#[ignore = "full tier: other software"]
async fn calls_that_fill_a_pooler_run_once_and_the_warning_names_it() {
    async fn slow(mut tx: Tx) -> Result {
        let sql = "INSERT INTO items (text) VALUES ('tea');
            SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock_shared(7)";
        Ok(tx.execute(sql).await.map(drop)?)
    }
    let site = Site::new().await;
    let (pooler, _) = Postgres::pooler_for(site.server.port, 2, &site.place).await;
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", pooler.port);
    let start = async || {
        let pool = PgPool::connect(&url).await.unwrap();
        site.start_with(&pool, Channel::new(anyone).on("slow", slow)).await
    };
    let towers = [start().await, start().await, start().await];
    meet(towers.each_ref().map(|tower| &tower.node)).await;
    let blocker = site.server.answers().await;
    blocker.batch_execute("SELECT pg_advisory_lock(7)").await.unwrap();

    let call = |tower: &Tower| post(tower.http, "/list/1?user=ana", br#"["slow"]"#);
    let (answers, ()) = tokio::join!(join_all(towers.iter().map(call)), async {
        join_all(towers.iter().map(|tower| honest::names(&tower.node, "PgBouncer"))).await;
        blocker.batch_execute("SELECT pg_advisory_unlock(7)").await.unwrap();
    });

    assert!(answers.iter().all(|answer| answer.status == 200));
    assert_eq!((site.items().await.len(), site.count(RUNS).await), (3, 3));
    join_all(towers.iter().map(|tower| honest::calms_down(&tower.node))).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_handler_may_pause_after_a_failed_statement_in_time() {
    async fn add(mut tx: Tx, Data(seconds): Data<u64>) -> Result {
        insert(&mut tx, "tea").await?;
        tx.execute("SELECT 1 / 0").await.unwrap_err();
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        refuse("taken", "That is taken.")
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).on("add", add)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();

    for (runs, seconds, code) in [(1, 4, "taken"), (2, 20, "internal")] {
        assert_eq!(list.call::<()>("add", seconds).await.unwrap_err().code(), Some(code));
        assert_eq!(site.count(RUNS).await, runs);
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_fatal_error_of_a_pooler_fails_no_call() {
    let site = Site::new().await;
    let node = site.wire(4, list()).await;

    for (calls, statement) in [(1, "_begin_run"), (2, "_end_call")] {
        node.cable.fail_after(statement);
        let answer = post(node.tower.http, "/list/1?user=ana", br#"["add","tea"]"#).await;
        assert_eq!((answer.status, site.items().await.len()), (200, calls), "{statement}");
    }
}

/// The role that logs in may do nothing itself, and only it may see and cancel its statements.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_cancelled_call_frees_its_topic_at_once_whatever_its_role_is_in_time() {
    async fn slow(mut tx: Tx) -> Result {
        Ok(tx.execute("SELECT pg_sleep(600)").await.map(drop)?)
    }
    let site = Site::new().await;
    site.run(
        "CREATE ROLE owner; CREATE ROLE login LOGIN NOINHERIT IN ROLE owner; ALTER ROLE login SET role = owner;
        ALTER ROLE login SET statement_timeout = '1h'; GRANT USAGE ON SCHEMA exosphere TO owner;
        GRANT ALL ON ALL TABLES IN SCHEMA exosphere, public TO owner; GRANT ALL ON items_id_seq TO owner",
    )
    .await;
    let pool = PgPool::connect(&site.server.url().replace("postgres@", "login@")).await.unwrap();
    let tower = site.start_with(&pool, list().on("slow", slow)).await;
    let call = async |body: &[u8]| post(tower.http, "/list/1?user=ana", body).await.status;

    let (status, ()) =
        tokio::join!(call(br#"["slow"]"#), honest::names(&tower.node, "statements take seconds"));
    let cancelled_at = now();

    assert_ne!(status, 200);
    assert_eq!(call(br#"["add","tea"]"#).await, 200);
    assert!(cancelled_at.elapsed() < Duration::from_secs(3));
    until_true(&site.server, "count(*) = 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        .await;
}
