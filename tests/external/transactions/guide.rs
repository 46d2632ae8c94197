//! What the guide shows around `Tx`: a trigger, a test through the loss of a node, and the simulator's answer.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use exosphere::{Node, client::Client, live::*, postgres::Tx, sim::Cluster};
use sqlx::PgPool;
use tokio::runtime::Runtime;

use super::{Site, add, connect, insert, load};
use crate::support::{reserved_addr, spawn, until};

const SHARED_STATE: &str = include_str!("../../../docs/shared-state.md");

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_guides_trigger_keeps_a_state_in_step_with_plain_sql() {
    let site = Site::new().await;
    let mut blocks = SHARED_STATE.split("```");
    site.run(&blocks.find(|block| block.contains("CREATE TRIGGER")).unwrap()["sql".len()..]).await;
    let tower = site.start(Channel::new(anyone).load(load)).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.shared_state::<Vec<String>>("/list/1").await.unwrap();

    for (sql, version, items) in [
        ("INSERT INTO items (list, text) VALUES ('1', 'tea')", 1, &["tea"][..]),
        ("UPDATE items SET text = 'milk'", 2, &["milk"]),
        ("DELETE FROM items", 3, &[]),
    ] {
        site.run(sql).await;
        until(sql, || list.confirmed().0 == version && list.confirmed().1 == items).await;
    }
}

#[test]
#[ignore = "full tier: other software"]
fn a_call_outlasts_the_runtime_of_its_node() {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    async fn order(mut tx: Tx) -> Result<i64> {
        RUNS.fetch_add(1, Relaxed);
        insert(&mut tx, "tea").await
    }
    let (doomed, surviving) = (Runtime::new().unwrap(), Runtime::new().unwrap());
    let site = surviving.block_on(Site::new());
    let addresses = [reserved_addr(), reserved_addr()];
    let start = async |at: usize| {
        let pool = PgPool::connect(&site.server.url()).await.unwrap();
        let app =
            App::new().postgres(pool).channel("/orders", Channel::new(anyone).on("order", order));
        let node: Node = site.place.node().mount(app).start().await.unwrap();
        spawn(node.listen(addresses[at]).unwrap().into_future());
    };
    doomed.block_on(start(0));

    surviving.block_on(async {
        let client = Client::builder(addresses.map(|at| format!("ws://{at}/live"))).await.unwrap();
        start(1).await; // Only now, so that the client is on the doomed node.
        let orders = client.subscribe("/orders").await.unwrap();
        let mut blocker = site.pool.begin().await.unwrap();
        sqlx::query("LOCK items").execute(&mut *blocker).await.unwrap();
        let crash = async {
            let waiting = "SELECT FROM pg_locks WHERE NOT granted AND relation = 'items'::regclass";
            while sqlx::query(waiting).fetch_optional(&site.pool).await.unwrap().is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            tokio::task::block_in_place(|| drop(doomed));
            blocker.rollback().await.unwrap();
        };
        let (answer, ()) = tokio::join!(orders.call::<i64>("order", "tea"), crash);

        // The dying run may still draw an id, and a rollback does not return that.
        let ids = sqlx::query_scalar::<_, i64>("SELECT id FROM items").fetch_all(&site.pool).await;
        assert_eq!((ids.unwrap(), RUNS.load(Relaxed)), (vec![answer.unwrap()], 2));
        assert_eq!(site.items().await, ["tea"]);
    });
}

#[test]
fn the_simulator_says_why_it_runs_no_transaction() {
    let runtime = Runtime::new().unwrap();
    let pool = runtime.block_on(async { PgPool::connect_lazy("postgres://127.0.0.1/none") });
    let app =
        App::new().postgres(pool.unwrap()).channel("/list", Channel::new(anyone).on("add", add));
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let error =
            ana.subscribe("/list").await.unwrap().call::<i64>("add", "tea").await.unwrap_err();
        assert!(error.to_string().contains("a simulated node has no sockets"), "{error}");
    });
}
