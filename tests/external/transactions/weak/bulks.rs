//! The relay behind a bulk of rows, and with chores that fail.

use std::time::Duration;

use exosphere::live::*;
use sqlx::PgPool;

use super::{honest, list};
use crate::{
    support::{TIMEOUT, now, until, within},
    transactions::{ADDED, Site, connect, next, until_true},
};

const TEA: &str = r#"SELECT exosphere.emit('/list/1', 'added', '"tea"')"#;

/// Returns the SQL that emits many events, each to the topic that `topic` derives from its `number`.
fn bulk(rows: u32, bytes: u32, topic: &str) -> String {
    format!(
        "SELECT count(exosphere.emit({topic}, 'added', to_jsonb(repeat('x', {bytes}))))
        FROM generate_series(1, {rows}) AS number"
    )
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_bulk_delays_neither_other_topics_nor_a_recheck_in_time() {
    async fn member(State(pool): State<PgPool>, user: Principal) -> Result<Allow> {
        let banned = sqlx::query("SELECT 1 FROM items WHERE text = $1").bind(user.as_str());
        match banned.fetch_optional(&pool).await? {
            Some(_) => refuse("forbidden", "You are banned."),
            None => Ok(Allow::write()),
        }
    }
    for topic in ["'/import'", "'/import/' || number % 50", "'/import/' || number"] {
        let site = Site::new().await;
        let node = site.wire(4, Channel::new(member)).await;
        let (ana, bob) = (connect(&node.tower, "ana").await, connect(&node.tower, "bob").await);
        let mut added = ana.subscribe("/list/1").await.unwrap().on(ADDED);
        let mut bobs = bob.subscribe("/list/2").await.unwrap().on(ADDED);
        let backend = site.server.answers().await;

        backend.batch_execute(&bulk(100_000, 100, topic)).await.unwrap();
        let began = now();
        let ban = "INSERT INTO items (text) VALUES ('bob'); SELECT exosphere.recheck('bob')";
        backend.batch_execute(&format!("{ban}; {TEA}")).await.unwrap();

        assert_eq!(next(&mut added).await, "tea");
        let ended = within(TIMEOUT, "bob is out", bobs.next()).await;
        assert_eq!(ended.unwrap_err().code(), Some("forbidden"));
        println!("a bulk to {topic} has delayed others by {:?}", began.elapsed());
        assert!(began.elapsed() < Duration::from_secs(2));
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_throttled_database_passes_a_bulk_in_order_and_the_backlog_is_true() {
    const ROWS: usize = 30_000;
    let site = Site::new().await;
    site.run("ALTER SYSTEM SET temp_file_limit = '1MB'").await;
    site.run("ALTER SYSTEM SET work_mem = '1MB'").await;
    let backend = site.server.answers().await;
    backend.batch_execute("SET statement_timeout = 0").await.unwrap();
    site.run("ALTER ROLE postgres SET statement_timeout = '500ms'; SELECT pg_reload_conf()").await;
    let node = site.wire(4, list()).await;
    let ana = connect(&node.tower, "ana").await;
    let mut added = ana.subscribe("/list/1").await.unwrap().on(ADDED);
    let topic = "CASE WHEN number % 100 = 0 THEN '/list/1' ELSE '/import' END";
    let sql = format!(
        "SELECT count(exosphere.emit({topic}, 'added', to_jsonb(rpad(number::text, 1500))))
        FROM generate_series(1, {ROWS}) AS number"
    );

    backend.batch_execute(&sql).await.unwrap();
    let reading = async {
        honest::names(&node.tower.node, "events wait").await;
        honest::shows_no_empty_backlog(&node.tower.node);
        for number in (100..=ROWS).step_by(100) {
            assert_eq!(next(&mut added).await.trim(), number.to_string());
        }
    };
    site.server.throttled(reading).await;

    until_true(&site.server, "NOT EXISTS (SELECT FROM exosphere.outbox)").await;
    honest::calms_down(&node.tower.node).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_chore_that_hangs_delays_no_event_and_is_named() {
    let site = Site::new().await;
    let node = site.wire(4, list()).await;
    let ana = connect(&node.tower, "ana").await;
    let mut added = ana.subscribe("/list/1").await.unwrap().on(ADDED);
    let backend = site.server.answers().await;

    backend.batch_execute("BEGIN; LOCK exosphere.calls").await.unwrap();
    honest::names(&node.tower.node, "cannot delete").await;
    for _ in 0..20 {
        site.run(TEA).await;
        assert_eq!(next(&mut added).await, "tea");
    }
    assert_eq!(node.tower.node.report().member.relay.unwrap().error, None);

    backend.batch_execute("ROLLBACK").await.unwrap();
    until_true(&site.server, "NOT EXISTS (SELECT FROM exosphere.outbox)").await;
    honest::calms_down(&node.tower.node).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn polls_skip_deleted_rows_but_find_a_long_transaction_and_a_restored_table() {
    let site = Site::new().await;
    let node = site.wire(4, list()).await;
    let ana = connect(&node.tower, "ana").await;
    let mut added = ana.subscribe("/list/1").await.unwrap().on(ADDED);
    let long = site.server.answers().await;
    let polls_skip = |id: u32| {
        let requests = node.cable.take_requests().concat();
        requests.iter().any(|sql| {
            sql.contains("_pending")
                && sql.contains(&format!("{{-9223372036854775807,{}}}", id + 1))
        })
    };

    site.run(&bulk(100, 1, "'/import'")).await;
    until_true(&site.server, "NOT EXISTS (SELECT FROM exosphere.outbox)").await;
    node.cable.take_requests();
    until("the polls begin after the deleted rows", || polls_skip(100)).await;

    long.batch_execute(r#"BEGIN; SELECT exosphere.emit('/list/1', 'added', '"long"')"#)
        .await
        .unwrap();
    site.run(&bulk(100, 1, "'/import'")).await;
    until_true(&site.server, "NOT EXISTS (SELECT FROM exosphere.outbox)").await;
    long.batch_execute("COMMIT").await.unwrap();
    site.run(TEA).await;
    assert_eq!([next(&mut added).await, next(&mut added).await], ["long", "tea"]);

    site.run(&format!("TRUNCATE exosphere.outbox RESTART IDENTITY; {TEA}")).await;
    assert_eq!(next(&mut added).await, "tea");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn changing_one_state_often_writes_its_row_only_at_the_commit() {
    let site = Site::new().await;
    let backend = site.server.answers().await;
    let change = "exosphere.change('/list/1', 'added')";

    let many = format!("BEGIN; SELECT count({change}) FROM generate_series(1, 3000)");
    backend.batch_execute(&many).await.unwrap();
    backend.batch_execute(&format!("SAVEPOINT s; SELECT {change}; ROLLBACK TO s")).await.unwrap();
    let last: i64 = backend.query_one(&format!("SELECT {change}"), &[]).await.unwrap().get(0);
    let writes = "SELECT n_tup_upd FROM pg_stat_xact_user_tables WHERE relname = 'states'";
    let writes: i64 = backend.query_one(writes, &[]).await.unwrap().get(0);
    backend.batch_execute("COMMIT").await.unwrap();

    assert_eq!((last, writes), (3001, 0));
    assert_eq!(site.count("version FROM exosphere.states").await, 3001);
    assert_eq!(site.count(change).await, 3002);
    let immediate = format!(
        "BEGIN; SET CONSTRAINTS ALL IMMEDIATE; SELECT {change}, {change}, {change}; COMMIT"
    );
    backend.batch_execute(&immediate).await.unwrap();
    let versions = "count(DISTINCT message::json->>'version') FROM exosphere.outbox";
    assert_eq!(
        [site.count("version FROM exosphere.states").await, site.count(versions).await],
        [3005; 2]
    );
}
