//! Queries that take `Tx`.

use exosphere::{Role, live::*, postgres::Tx};
use futures_util::future::join_all;
use serde_json::Value;

use super::{ADDED, Site, connect, insert, until_true, weak::list};
use crate::support::{TIMEOUT, meet, within};

const SLEEPERS: &str = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

async fn count(mut tx: Tx) -> Result<i64> {
    Ok(sqlx::query_scalar("SELECT count(*) FROM items").fetch_one(&mut *tx).await?)
}

async fn slow(mut tx: Tx) -> Result {
    sqlx::query("SET LOCAL statement_timeout = 0").execute(&mut *tx).await?;
    sqlx::query("SELECT pg_sleep(600)").execute(&mut *tx).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_query_sees_each_answered_commit_and_neither_writes_nor_stores() {
    let site = Site::new().await;
    let list = list()
        .query("count", count)
        .query("insert", async |mut tx: Tx| insert(&mut tx, "no").await)
        .query("change", async |mut tx: Tx| tx.change(ADDED, "no".to_owned()).await)
        .query("lock", async |mut tx: Tx| tx.lock(["/list/2"]).await);
    let nodes = [site.start(list.clone()).await, site.start(list).await];
    meet(nodes.each_ref().map(|tower| &tower.node)).await;
    let clients = [connect(&nodes[0], "ana").await, connect(&nodes[1], "ana").await];
    let writing = clients[0].subscribe("/list/1").await.unwrap();
    let reading = clients[1].subscribe("/list/1").await.unwrap();

    for number in 1..=20 {
        writing.call::<Value>("add", "milk").await.unwrap();
        assert_eq!(reading.query("count", ()).await, Ok(number));
    }
    for name in ["insert", "change", "lock"] {
        let refused = reading.query::<Value>(name, ()).await.unwrap_err();
        assert_eq!(refused.code(), Some("internal"), "{name}");
    }
    let failed = nodes[1].get("/api/v1/calls/failed").await.to_string();
    assert!(failed.contains("it has tried to write"), "{failed}");
    // An open page still calls what was an `on_read`.
    assert_eq!(reading.call("count", ()).await, Ok(20));

    assert_eq!(site.count("count(*) FROM items").await, 20);
    assert_eq!(site.count("count(*) FROM exosphere.calls").await, 20);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn slow_queries_block_nobody_and_end_in_the_database_when_they_are_aborted() {
    let site = Site::new().await;
    let node = site.wire(10, list().query("count", count).query("slow", slow)).await;
    let [eve, ana] = [connect(&node.tower, "eve").await, connect(&node.tower, "ana").await];
    let searching = eve.subscribe("/list/1").await.unwrap();

    let flood = join_all((0..20).map(|_| searching.query::<()>("slow", ())));
    let working = async {
        until_true(&site.server, &format!("count(*) = 2 {SLEEPERS}")).await;
        searching.call::<Value>("add", "her own").await.unwrap();
        let list = ana.shared_state::<Vec<String>>("/list/1").await.unwrap();
        list.call::<Value>("add", "another's").await.unwrap();
        assert_eq!(list.query("count", ()).await, Ok(2));
        assert_eq!(site.count(&format!("count(*) {SLEEPERS}")).await, 2);
    };
    tokio::select! {
        answers = flood => panic!("{answers:?}"),
        () = within(TIMEOUT, "others work", working) => {}
    }

    until_true(&site.server, &format!("count(*) = 0 {SLEEPERS}")).await;
    assert_eq!(searching.query("count", ()).await, Ok(2));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_wait_of_a_query_for_its_turn_is_not_reported_as_its_own_time() {
    let site = Site::new().await;
    let nap = async |mut tx: Tx| {
        sqlx::query("SELECT pg_sleep(1)").execute(&mut *tx).await?;
        Ok(())
    };
    let node = site.wire(4, list().query("nap", nap)).await;
    let ana = connect(&node.tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();

    // With so small a pool, they run one after the other.
    join_all((0..3).map(|_| list.query::<()>("nap", ()))).await;

    let metrics = node.tower.ask(Some(Role::Admin), "GET", "/metrics", None).await.body;
    let is_wait = |line: &&str| line.starts_with("exosphere_call_wait_seconds_total");
    let line = metrics.lines().filter(is_wait).find(|line| line.contains("nap")).unwrap();
    assert!(line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() >= 1.0, "{line}");
}
