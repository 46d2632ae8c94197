//! What a handler with `Tx` does through other arguments than `Tx`.

use std::time::Duration;

use exosphere::live::*;
use sqlx::Executor as _;

use super::{ADDED, Site, connect, insert, next};
use crate::support::{post, spawn};

async fn say(topic: &Topic, text: &str) -> Result {
    Ok(topic.emit(ADDED, text.to_owned()).await?)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn what_a_handler_emits_to_a_topic_or_a_user_commits_with_it_in_order() {
    async fn order(mut tx: Tx, list: Topic, caller: Caller, Data(how): Data<String>) -> Result {
        tx.execute("SET LOCAL ROLE tenant").await?;
        say(&list, &format!("{how} 1")).await?;
        tx.emit(ADDED, format!("{how} 2")).await?;
        say(&list, &format!("{how} \"\\\0\u{e9}")).await?;
        list.emit_once("key", ADDED, format!("{how} once")).await?;
        caller.cluster().user("ana").emit(ADDED, how.clone()).await?;
        match how.as_str() {
            "refused" => return refuse("no", "No."),
            "swallowed" => drop(tx.execute("SELECT 1 / 0").await),
            "ended" => _ = tx.execute("ROLLBACK").await?,
            _ => {}
        }
        Ok(())
    }
    let site = Site::new().await;
    site.run("CREATE ROLE tenant").await;
    let tower = site.start(Channel::new(anyone).on("order", order)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    let (mut added, mut own) = (list.on(ADDED), ana.subscribe("@me").await.unwrap().on(ADDED));

    for how in ["refused", "swallowed", "ended"] {
        list.call::<()>("order", how).await.unwrap_err();
    }
    for how in ["a", "b", "c"] {
        list.call::<()>("order", how).await.unwrap();
        assert_eq!(next(&mut own).await, how);
        for text in ["1", "2", "\"\\\0\u{e9}", "once"].iter().take(if how == "a" { 4 } else { 3 }) {
            assert_eq!(next(&mut added).await, format!("{how} {text}"));
        }
    }
    let topic = tower.node.topic("/list/1").unwrap();
    topic.emit_once("key", ADDED, "again".to_owned()).await.unwrap();
    say(&topic, "last").await.unwrap();
    assert_eq!(next(&mut added).await, "last");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_savepoint_does_not_undo_an_event_from_before_it() {
    async fn add(mut tx: Tx, list: Topic) -> Result {
        say(&list, "before").await?;
        tx.execute("SAVEPOINT undo").await?;
        tx.emit(ADDED, "undone".to_owned()).await?;
        tx.execute("ROLLBACK TO undo").await?;
        tx.emit(ADDED, "after".to_owned()).await
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).on("add", add)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    let mut added = list.on(ADDED);

    list.call::<()>("add", ()).await.unwrap();

    assert_eq!([next(&mut added).await, next(&mut added).await], ["before", "after"]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_savepoint_undoes_what_was_emitted_to_a_topic_in_it() {
    async fn add(mut tx: Tx, list: Topic) -> Result {
        let mut outer = tx.begin().await?;
        say(&list, "kept").await?;
        let inner = outer.begin().await?;
        say(&list, "rolled back").await?;
        inner.rollback().await?;
        outer.commit().await?;
        let mut dropped = tx.begin().await?;
        sqlx::query("INSERT INTO items (text) VALUES ('dropped')").execute(&mut *dropped).await?;
        say(&list, "dropped").await?;
        drop(dropped);
        say(&list, "after").await
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).on("add", add)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    let mut added = list.on(ADDED);

    list.call::<()>("add", ()).await.unwrap();

    assert_eq!([next(&mut added).await, next(&mut added).await], ["kept", "after"]);
    assert!(site.items().await.is_empty());
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_deferred_trigger_runs_in_the_role_of_its_handler() {
    async fn add(mut tx: Tx) -> Result<i64> {
        tx.execute("SET LOCAL ROLE tenant").await?;
        insert(&mut tx, "nobody").await
    }
    let site = Site::new().await;
    site.run(
        "CREATE ROLE tenant; GRANT ALL ON items, items_id_seq TO tenant;
        CREATE FUNCTION sign() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN UPDATE items SET text = current_user; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER sign AFTER INSERT ON items INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION sign()",
    )
    .await;
    let tower = site.start(Channel::new(anyone).on("add", add)).await;
    let ana = connect(&tower, "ana").await;

    ana.subscribe("/list/1").await.unwrap().call::<i64>("add", ()).await.unwrap();

    assert_eq!(site.items().await, ["tenant"]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn what_cannot_join_a_transaction_fails_with_advice() {
    async fn act(mut tx: Tx, list: Topic, caller: Caller, Data(how): Data<String>) -> Result {
        insert(&mut tx, &how).await?;
        let (bob, soon) = (caller.cluster().user("bob"), Duration::from_secs(1));
        match how.as_str() {
            "map" => drop(list.map().set("key", &1).await?),
            "timer" => drop(list.publish_in("end", soon, "sold").await?),
            "cancel" => drop(list.cancel("end")?),
            "binary" => drop(list.publish(exosphere::Message::binary(&b"\xff"[..])).await?),
            "caller" => caller.emit(ADDED, how).await?,
            "others" => caller.emit_to_others(ADDED, how).await?,
            "close" => list.close().await?,
            _ => bob.ask(Question::<(), ()>::new("stop"), (), soon).await?,
        }
        Ok(())
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).on("act", act)).await;

    for how in ["map", "timer", "cancel", "binary", "caller", "others", "close", "ask"] {
        let call = format!(r#"["act","{how}"]"#);
        let answer = post(tower.http, "/list/1?user=ana", call.as_bytes()).await;
        assert!(answer.status == 500 && !answer.body.contains("Tx"), "{how}: {}", answer.body);
    }

    assert!(site.items().await.is_empty());
    let topic = tower.node.topic("/list/1").unwrap();
    assert!(topic.map::<u8>().entries().await.unwrap().is_empty() && !topic.is_closed());
    let failures = tower.get("/api/v1/calls/failed").await.to_string();
    assert!(failures.contains("cannot join the transaction"), "{failures}");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn ephemeral_events_and_spawned_tasks_are_no_part_of_a_call() {
    const TYPING: Event<String> = Event::ephemeral("typing");
    async fn deny(_: Tx, list: Topic) -> Result {
        list.emit(TYPING, "ephemeral".to_owned()).await?;
        spawn(async move { say(&list, "spawned").await }).await??;
        refuse("no", "No.")
    }
    let site = Site::new().await;
    let tower = site.start(Channel::new(anyone).on("deny", deny)).await;
    let (ana, bob) = (connect(&tower, "ana").await, connect(&tower, "bob").await);
    let list = bob.subscribe("/list/1").await.unwrap();
    let (mut typing, mut added) = (list.on(TYPING), list.on(ADDED));

    ana.subscribe("/list/1").await.unwrap().call::<()>("deny", ()).await.unwrap_err();

    assert_eq!([next(&mut typing).await, next(&mut added).await], ["ephemeral", "spawned"]);
}
