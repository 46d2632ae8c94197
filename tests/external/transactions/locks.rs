//! Calls that change several topics, and calls that wait for one.

use std::time::Duration;

use exosphere::{live::*, postgres::Tx};
use futures_util::future::join_all;
use serde_json::Value;

use super::{
    ADDED, Site, connect, until_true,
    weak::{honest, list},
};
use crate::support::{meet, now, post, until};

#[tokio::test]
#[ignore = "full tier: other software"]
async fn transfers_that_name_their_topics_in_any_order_never_deadlock() {
    async fn pay(mut tx: Tx, Path(from): Path<i32>, Data(payees): Data<Vec<i32>>) -> Result {
        tx.lock(payees.iter().map(|id| format!("/list/{id}"))).await?;
        let book = "UPDATE accounts SET cents = cents + $2 WHERE id = $1";
        for id in &payees {
            sqlx::query(book).bind(id).bind(1).execute(&mut *tx).await?;
            sqlx::query(book).bind(from).bind(-1).execute(&mut *tx).await?;
            tx.change_in(&format!("/list/{id}"), ADDED, "received".to_owned()).await?;
        }
        tx.change(ADDED, "paid".to_owned()).await
    }
    let site = Site::new().await;
    site.run("CREATE TABLE accounts AS SELECT id, 0 AS cents FROM generate_series(0, 3) AS id")
        .await;
    let bank = list().on("pay", pay);
    let nodes = [site.wire(5, bank.clone()).await, site.wire(5, bank).await];
    meet(nodes.each_ref().map(|node| &node.tower.node)).await;
    let pay_often = async |user: usize| {
        for round in 0..20 {
            let mut payees = [(user + 1 + round % 3) % 4, (user + 1 + (round + 1) % 3) % 4];
            payees.rotate_left(user / 4);
            let path = format!("/list/{}?user=u{user}", user % 4);
            let call = format!(r#"["pay",{payees:?}]"#);
            let answer = post(nodes[user / 4].tower.http, &path, call.as_bytes()).await;
            assert_eq!(answer.status, 200, "{}", answer.body);
        }
    };

    join_all((0..8).map(pay_often)).await;

    assert_eq!(site.count("sum(abs(cents)) FROM accounts").await, 0);
    assert_eq!(site.count("sum(version)::bigint FROM exosphere.states").await, 8 * 20 * 3);
    for node in &nodes {
        node.tower.node.shutdown().await;
        node.pool.close().await;
    }
    until_true(&site.server, "count(*) = 0 FROM pg_stat_activity WHERE application_name = 'node'")
        .await;
    assert_eq!(site.count("sum(deadlocks)::bigint FROM pg_stat_database").await, 0);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn calls_that_wait_for_topics_leave_the_pool_to_others_in_time() {
    async fn pay(mut tx: Tx, Data(payee): Data<String>) -> Result {
        tx.change_in(&payee, ADDED, "received".to_owned()).await
    }
    let site = Site::new().await;
    let node = site.wire(4, list().on("pay", pay)).await;
    let job = site.server.answers().await;
    let hold = "BEGIN; SELECT exosphere.lock('/list/held' || id) FROM generate_series(0, 9) AS id";
    job.batch_execute(hold).await.unwrap();
    let pay = async |user: usize| {
        let (path, call) =
            (format!("/list/{user}?user=u{user}"), format!(r#"["pay","/list/held{}"]"#, user % 10));
        post(node.tower.http, &path, call.as_bytes()).await.status
    };

    let chatting = async {
        honest::names(&node.tower.node, "/list/held").await;
        let ana = connect(&node.tower, "ana").await;
        let chat = ana.subscribe("/list/chat").await.unwrap();
        for _ in 0..10 {
            let began = now();
            chat.call::<Value>("add", "tea").await.unwrap();
            assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        }
        job.batch_execute("COMMIT").await.unwrap();
    };
    let (statuses, ()) = tokio::join!(join_all((0..40).map(pay)), chatting);

    assert_eq!(statuses, [200; 40]);
    assert_eq!(
        site.count("sum(version)::bigint FROM exosphere.states WHERE topic ~ 'held'").await,
        40
    );
    honest::calms_down(&node.tower.node).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_call_that_never_gets_its_topic_counts_as_lost_once_its_client_has_left() {
    let site = Site::new().await;
    let node = site.wire(4, list()).await;
    let job = site.server.answers().await;
    job.batch_execute("BEGIN; SELECT exosphere.lock('/list/1')").await.unwrap();
    let ana = connect(&node.tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    let leaving = async {
        honest::names(&node.tower.node, "/list/1").await;
        ana.close().await;
    };

    let _ = tokio::join!(list.call::<Value>("add", "tea"), leaving);

    let refusals = || node.tower.node.report().refusals;
    until("the loss is counted", || !refusals().is_empty()).await;
    let counted = refusals().remove(0);
    assert_eq!((&*counted.action, &*counted.cause, counted.total), ("lost", "database", 1));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_query_that_never_gets_its_turn_does_not_blame_its_handler() {
    let slow = async |mut tx: Tx| {
        for _ in 0..22 {
            sqlx::raw_sql("SELECT pg_sleep(1)").execute(&mut *tx).await?;
        }
        Ok(())
    };
    let site = Site::new().await;
    let node = site.wire(4, list().query("slow", slow)).await;
    let ask = || post(node.tower.http, "/list/1?user=ana", br#"["slow"]"#);

    tokio::join!(ask(), ask());

    let failures = node.tower.get("/api/v1/calls/failed").await.to_string();
    assert!(failures.contains("it has waited 20s for the database"), "{failures}");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn slow_loads_leave_a_connection_to_calls() {
    async fn slow(mut tx: Tx) -> Result<Versioned> {
        sqlx::raw_sql("SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock_shared(7)")
            .execute(&mut *tx)
            .await?;
        Ok(tx.versioned(()))
    }
    let site = Site::new().await;
    let node = site.wire(4, list().load(slow)).await;
    let blocker = site.server.answers().await;
    blocker.batch_execute("SELECT pg_advisory_lock(7)").await.unwrap();
    let ana = connect(&node.tower, "ana").await;

    let loading =
        join_all((0..8).map(async |id| ana.shared_state::<()>(&format!("/list/{id}")).await));
    let calling = async {
        until_true(&site.server, "count(*) >= 2 FROM pg_locks WHERE NOT granted").await;
        assert_eq!(
            post(node.tower.http, "/list/9?user=bob", br#"["add","tea"]"#).await.status,
            200
        );
        assert_eq!(site.count("count(*) FROM pg_locks WHERE NOT granted").await, 2);
        blocker.batch_execute("SELECT pg_advisory_unlock(7)").await.unwrap();
    };
    let (loaded, ()) = tokio::join!(loading, calling);

    assert!(loaded.iter().all(Result::is_ok));
}
