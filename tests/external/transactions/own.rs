//! Transactions that a route or a job begins.

use super::*;

async fn add_from_job(tower: &Tower, text: &str) -> Result<postgres::OwnTx> {
    let mut tx = tower.node.cluster().begin("/list/1").await?;
    insert(&mut tx, text).await?;
    tx.change(ADDED, text.to_owned()).await?;
    Ok(tx)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_job_commits_its_writes_with_its_typed_events_or_neither() {
    let site = Site::new().await;
    let nested =
        async |_: Tx, cluster: exosphere::ClusterHandle| cluster.begin("/list/1").await.map(drop);
    let tower =
        site.start(Channel::new(signed_in).load(load).on("add", add).on("nested", nested)).await;
    let client = connect(&tower, "ana").await;
    let list = client.subscribe("/list/1").await.unwrap();
    let mut added = list.on(ADDED);

    drop(add_from_job(&tower, "dropped").await.unwrap());
    let mut failed = add_from_job(&tower, "failed").await.unwrap();
    sqlx::query("SELECT 1 / 0").execute(&mut **failed).await.unwrap_err();
    failed.commit().await.unwrap_err();
    let mut tx = add_from_job(&tower, "job").await.unwrap();
    tx.lock(["/list/2"]).await.unwrap();
    // The call waits for the topic that the job has locked.
    let committing = async {
        until_true(&site.server, "EXISTS (SELECT FROM pg_locks WHERE NOT granted)").await;
        tx.commit().await
    };
    let (called, committed) = tokio::join!(list.call::<()>("add", "call"), committing);

    called.unwrap();
    committed.unwrap();
    assert_eq!([next(&mut added).await, next(&mut added).await], ["job", "call"]);
    assert_eq!(site.items().await, ["job", "call"]);
    assert_eq!(list.call::<()>("nested", ()).await.unwrap_err().code(), Some("internal"));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn jobs_on_one_topic_take_turns_also_in_another_role() {
    let site = Site::new().await;
    site.run("CREATE ROLE tenant; GRANT ALL ON items, items_id_seq TO tenant").await;
    let tower = site.start(Channel::new(signed_in).load(load)).await;
    let count = async || -> Result {
        let mut tx = tower.node.cluster().begin("/list/1").await?;
        sqlx::query("SET ROLE tenant").execute(&mut **tx).await?;
        let items: i64 =
            sqlx::query_scalar("SELECT count(*) FROM items").fetch_one(&mut **tx).await?;
        insert(&mut tx, &items.to_string()).await?;
        tx.change(ADDED, items.to_string()).await?;
        tx.commit().await
    };

    futures_util::future::try_join_all((0..20).map(|_| count())).await.unwrap();

    assert_eq!(site.items().await, Vec::from_iter((0..20).map(|number| number.to_string())));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_error_of_a_job_that_has_paused_names_the_pause() {
    let site = Site::new().await;
    let tower = site.start(Channel::new(signed_in).load(load)).await;
    let tx = add_from_job(&tower, "late").await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(9)).await; // The pause is the fault.

    let error = tx.commit().await.unwrap_err().to_string();

    assert!(error.contains("5 s"), "{error}");
    assert_eq!(site.items().await, [""; 0]);
}

#[tokio::test]
async fn a_node_without_a_database_says_so() {
    let place = Place::new("no-database");
    let node = place.node().start().await.unwrap();
    let error = node.cluster().begin("/list/1").await.unwrap_err().to_string();
    assert!(error.contains("`App::postgres`"), "{error}");
}
