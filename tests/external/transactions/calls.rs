//! What commits, and what a repeat gets.

use std::time::Duration;

use exosphere::{AnswerError, client, live::*, postgres::Tx};
use futures_util::future::join_all;
use serde_json::{Value, json};
use sqlx::PgPool;

use super::{ADDED, Site, add, connect, insert, load, next, until_true};
use crate::support::{TIMEOUT, meet, post, spawn};

/// Makes a call with a key, as it is on the wire.
async fn keyed(
    channel: &client::Channel,
    name: &str,
    data: &str,
    key: &str,
) -> Result<Value, AnswerError> {
    let answer = channel.ask(json!([name, data, { "key": key }]).to_string(), TIMEOUT).await?;
    Ok(answer.unwrap().parse_json().unwrap())
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_call_commits_all_or_nothing() {
    async fn fail(mut tx: Tx, Data(how): Data<String>) -> Result<String> {
        insert(&mut tx, &how).await?;
        tx.change(ADDED, how.clone()).await?;
        tx.begin().await?.commit().await?;
        match how.as_str() {
            "refusal" => return refuse("no", "No."),
            "error" => return Err("it has failed".into()),
            "swallowed" => drop(sqlx::query("SELECT 1 / 0").execute(&mut *tx).await),
            "large event" => tx.emit(ADDED, "x".repeat(1 << 20)).await?,
            "large answer" => return Ok("x".repeat(1 << 20)),
            "pause" => tokio::time::sleep(Duration::from_secs(6)).await,
            "kept" => drop(spawn(async move { drop(tx) })),
            _ => panic!("on purpose"),
        }
        Ok(how)
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).load(load).on("add", add).on("fail", fail)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.shared_state::<Vec<String>>("/list/1").reduce(ADDED, Vec::push).await.unwrap();
    let mut added = list.on(ADDED);

    for how in
        ["refusal", "error", "swallowed", "large event", "large answer", "pause", "kept", "panic"]
    {
        assert!(list.call::<Value>("fail", how).await.is_err(), "{how}");
    }
    let text = "it's \\'; -- $$ \u{1f600}\n";
    let committed = list.change::<i64>("add", text).await.unwrap();

    assert_eq!((committed.version, committed.data), (1, 9));
    assert_eq!(next(&mut added).await, text);
    assert_eq!(site.items().await, [text]);
    assert_eq!(list.current().unwrap(), [text]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_repeat_gets_the_first_outcome_even_after_its_user_has_lost_access() {
    async fn member(State(pool): State<PgPool>, user: Principal) -> Result<Allow> {
        let left = sqlx::query("SELECT 1 FROM items WHERE text = $1").bind(user.as_str());
        match left.fetch_optional(&pool).await? {
            Some(_) => refuse("forbidden", "You have left."),
            None => Ok(Allow::write()),
        }
    }
    async fn leave(mut tx: Tx, user: Principal) -> Result<i64> {
        tx.recheck(&user).await?;
        tx.emit(ADDED, "secret".to_owned()).await?;
        insert(&mut tx, user.as_str()).await
    }
    async fn deny(mut tx: Tx) -> Result {
        refuse("no", format!("Not {}.", insert(&mut tx, "").await?))
    }
    let site = Site::new().await;
    let tower =
        site.start(Channel::new(member).on("add", add).on("deny", deny).on("leave", leave)).await;
    let (ana, bob) = (connect(&tower, "ana").await, connect(&tower, "bob").await);
    let list = ana.subscribe("/list/1").await.unwrap();

    let first = keyed(&list, "add", "tea", "k").await.unwrap();
    assert_eq!(keyed(&list, "add", "tea", "k").await.unwrap(), first);
    let posted = post(tower.http, "/list/1?user=ana", br#"["add","tea",{"key":"k"}]"#).await;
    assert_eq!(serde_json::from_str::<Value>(&posted.body).unwrap(), first);
    assert!(keyed(&list, "add", "milk", "k").await.unwrap_err().to_string().contains("other data"));
    keyed(&bob.subscribe("/list/1").await.unwrap(), "add", "milk", "k").await.unwrap();
    assert_eq!(site.items().await, ["tea", "milk"]);
    for _ in 0..2 {
        assert!(keyed(&list, "deny", "", "k").await.unwrap_err().to_string().contains("Not 3."));
    }

    let room = ana.subscribe("/list/2").await.unwrap();
    let mut added = room.on(ADDED);
    let left = keyed(&room, "leave", "", "k").await.unwrap();
    assert_eq!(added.next().await.unwrap_err().code(), Some("forbidden"));
    let again = b"\xffexosphere\0t/list/2\n[\"leave\",\"\",{\"key\":\"k\"}]";
    let again = ana.ask(exosphere::Message::binary(&again[..]), TIMEOUT).await.unwrap();
    assert_eq!(again.unwrap().parse_json::<Value>().unwrap(), left);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_recheck_applies_before_its_call_is_answered() {
    async fn member(State(pool): State<PgPool>, user: Principal) -> Result<Allow> {
        let muted = sqlx::query("SELECT 1 FROM items WHERE text = $1").bind(user.as_str());
        let is_muted = muted.fetch_optional(&pool).await?.is_some();
        Ok(if is_muted { Allow::read() } else { Allow::write() })
    }
    async fn ban(mut tx: Tx, caller: Caller, Data(user): Data<String>) -> Result<i64> {
        caller.cluster().user(&user).recheck().await?;
        insert(&mut tx, &user).await
    }
    async fn mute(mut tx: Tx, Data(user): Data<String>) -> Result<i64> {
        tx.recheck(&user).await?;
        // Without its row, no relay can do the work in time by chance.
        sqlx::query("DELETE FROM exosphere.outbox").execute(&mut *tx).await?;
        insert(&mut tx, &user).await
    }
    let site = Site::new().await;
    let tower =
        site.start(Channel::new(member).on("add", add).on("mute", mute).on("ban", ban)).await;
    let ana = connect(&tower, "ana").await;
    let anas_list = ana.subscribe("/list/1").await.unwrap();

    for (handler, user) in [("mute", "bob"), ("ban", "eve")] {
        let client = connect(&tower, user).await;
        let list = client.subscribe("/list/1").await.unwrap();
        list.call::<()>("add", "tea").await.unwrap();

        anas_list.call::<()>(handler, user).await.unwrap();

        assert_eq!(list.call::<()>("add", "milk").await.unwrap_err().code(), Some("forbidden"));
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn transient_errors_are_retried() {
    async fn flaky(mut tx: Tx) -> Result<i64> {
        let run = insert(&mut tx, "tea").await?;
        let sql = match run {
            1 => "DO $$ BEGIN RAISE deadlock_detected; END $$",
            2 | 3 => "SELECT pg_terminate_backend(pg_backend_pid())",
            _ => "SELECT 1",
        };
        match sqlx::query(sql).execute(&mut *tx).await {
            Err(error) if run == 3 => return Err(error.to_string().into()),
            result => result?,
        };
        Ok(run)
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).on("add", flaky)).await;

    assert_eq!(post(tower.http, "/list/1?user=ana", br#"["add"]"#).await.body, "4");

    assert_eq!(site.items().await, ["tea"]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_calls_of_a_topic_take_turns_and_leave_the_pool_a_connection() {
    async fn count(mut tx: Tx, State(pool): State<PgPool>) -> Result<i64> {
        let sql = "SELECT count(*) FROM items, pg_sleep(0.02)";
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&pool).await?;
        insert(&mut tx, &count.to_string()).await
    }
    let site = Site::new().await;
    let list = Channel::new(anyone).load(load).on("count", count);
    let towers = [site.start(list.clone()).await, site.start(list).await];
    meet(towers.each_ref().map(|tower| &tower.node)).await;
    let call = async |node: usize, list: usize| {
        let answer =
            post(towers[node].http, &format!("/list/{list}?user=ana"), br#"["count"]"#).await;
        assert_eq!(answer.status, 200, "{}", answer.body);
    };

    join_all((0..20).map(|number| call(number % 2, 0))).await;
    assert_eq!(site.items().await, (0..20).map(|count| count.to_string()).collect::<Vec<_>>());

    join_all((0..20).map(|number| call(0, number))).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_load_reads_one_snapshot_and_a_call_does_not_begin_after_its_timeout() {
    const WAITS: &str = "EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).load(load).on("add", add)).await;
    let ana = connect(&tower, "ana").await;
    let backend = site.server.answers().await;

    let write = r#"BEGIN; LOCK items; INSERT INTO items (text) VALUES ('tea');
        SELECT exosphere.change('/list/1', 'added', '"tea"')"#;
    backend.batch_execute(write).await.unwrap();
    let following = ana.shared_state::<Vec<String>>("/list/1").reduce(ADDED, Vec::push);
    let (list, ()) = tokio::join!(following, async {
        until_true(&site.server, WAITS).await;
        backend.batch_execute("COMMIT").await.unwrap();
    });
    let list = list.unwrap();

    backend.batch_execute("BEGIN; SELECT exosphere.lock('/list/1')").await.unwrap();
    list.call_within::<()>("add", "late", Duration::from_millis(300)).await.unwrap_err();
    ana.subscribe("/list/2").await.unwrap(); // The node has the withdrawal by now.
    backend.batch_execute("ROLLBACK").await.unwrap();

    list.change::<i64>("add", "milk").await.unwrap();
    assert_eq!(list.confirmed(), (2, vec!["tea".to_owned(), "milk".to_owned()]));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_call_takes_four_round_trips_ends_in_a_commit_and_has_no_data_in_its_sql() {
    async fn echo(mut tx: Tx, Data(text): Data<String>) -> Result<String> {
        tx.emit(ADDED, text.clone()).await?;
        if text.ends_with('!') { refuse("no", text) } else { Ok(text) }
    }
    let site = Site::new().await;
    let node = site.wire(4, super::weak::list().on("echo", echo)).await;
    let ana = connect(&node.tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    // A pause, or one of the relay's chores, can give a call another connection, or come in between.
    let requests_of = async |name: &str, data: &str| {
        node.cable.take_requests();
        let _ = list.call::<Value>(name, data).await;
        let mut all = node.cable.take_requests().into_iter();
        all.find(|requests| requests.concat().contains("_begin_run")).unwrap()
    };

    let mut calls = Vec::new();
    for _ in 0..21 {
        calls.push(requests_of("add", "secret").await);
    }
    calls.sort_by_key(Vec::len);
    let usual = &calls[10];
    assert!(usual.len() == 4 && usual[3].contains("; COMMIT;"), "{usual:?}");
    assert!(!calls.concat().concat().contains("ROLLBACK"));

    calls.extend([requests_of("echo", "secret").await, requests_of("echo", "secret!").await]);
    // A message that begins with `B` binds parameters. The others have SQL.
    for request in calls.concat() {
        assert!(request.starts_with('B') || !request.contains("secret"), "{request}");
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_savepoint_undoes_its_events_and_an_answer_has_the_last_version() {
    async fn add(mut tx: Tx) -> Result {
        tx.change(ADDED, "one".to_owned()).await?;
        sqlx::raw_sql("SAVEPOINT undo").execute(&mut *tx).await?;
        tx.change(ADDED, "undone".to_owned()).await?;
        sqlx::raw_sql("ROLLBACK TO undo").execute(&mut *tx).await?;
        let sql = r#"SELECT exosphere.change('/list/1', 'added', '"two"')"#;
        sqlx::raw_sql(sql).execute(&mut *tx).await?;
        tx.change(ADDED, "three".to_owned()).await
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).load(load).on("add", add)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.shared_state::<Vec<String>>("/list/1").reduce(ADDED, Vec::push).await.unwrap();
    let mut added = list.on(ADDED);

    for version in [3, 6] {
        assert_eq!(list.change::<()>("add", ()).await.unwrap().version, version);
        for text in ["one", "two", "three"] {
            assert_eq!(next(&mut added).await, text);
        }
    }
}
