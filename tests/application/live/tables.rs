//! Tables, as handlers, jobs and clients use them. `tests/external/histories` mixes them with faults.

mod events;
mod nodes;
mod rooms;
mod voters;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use exosphere::{
    ClusterHandle,
    live::{topic_map::MapError, *},
    sim::Cluster,
    tables::{Table, TableError, TransactError, Tx},
};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

type Entries = BTreeMap<String, u32>;

const STOCK: Table<u32> = Table::new("/stock");
const NUMBERS: Table<u32> = Table::new("/numbers");
const ORDERED: Event<u32> = Event::new("ordered");
const SECOND: Duration = Duration::from_secs(1);

fn sell(tx: Tx, Data(dish): Data<String>) -> Result<u32> {
    let number = next_number(&tx)?;
    tx.emit(ORDERED, number)?;
    let Some(left @ 1..) = tx.get(STOCK, &dish)? else { return refuse("out", "Sold out.") };
    tx.set(STOCK, &dish, &(left - 1))?;
    Ok(number)
}

fn next_number(tx: &Tx) -> Result<u32> {
    let number = tx.get(NUMBERS, "order")?.unwrap_or(0) + 1;
    tx.set(NUMBERS, "order", &number)?;
    Ok(number)
}

async fn in_steps(caller: Caller) -> Result<[u32; 2]> {
    let first = caller.transact("first", |tx| next_number(&tx)).await?;
    sleep(10 * SECOND).await;
    Ok([first, caller.transact("second", |tx| next_number(&tx)).await?])
}

fn app() -> App {
    let stock = Channel::new(anyone)
        .table()
        .transact("sell", sell)
        .on("in steps", in_steps)
        .on("unkeyed", async |cluster: ClusterHandle| {
            Ok(cluster.transact(|tx| next_number(&tx)).await?)
        })
        .query("left", async |tx: Tx| Ok(tx.entries(STOCK)?))
        .query("cheat", async |tx: Tx| Ok(tx.set(STOCK, "soup", &99)?));
    App::new()
        .channel("/stock", stock)
        .channel("/kitchen", Channel::new(anyone))
        .channel("/map", Channel::new(anyone).map())
}

fn start(nodes: usize) -> Cluster {
    Cluster::builder(1).nodes(nodes).mount(app()).start().unwrap()
}

async fn stock(cluster: &ClusterHandle, dish: &str, portions: u32) {
    cluster.transact(|tx| Ok(tx.set(STOCK, dish, &portions)?)).await.unwrap();
}

async fn count(cluster: &ClusterHandle) -> Result<u32, TransactError> {
    cluster.transact(|tx| next_number(&tx)).await
}

async fn entries_of(cluster: &ClusterHandle, table: Table<u32>) -> Entries {
    cluster.read(|tx| Ok(tx.entries(table)?)).await.unwrap()
}

fn entries<const N: usize>(entries: [(&str, u32); N]) -> Entries {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

#[test]
fn waiters_on_three_nodes_sell_each_portion_once_and_number_the_orders_without_holes() {
    let cluster = start(3);
    cluster.run(async {
        stock(&cluster.handle(0), "soup", 50).await;
        let kitchen = cluster.connect(2, "/live").await.unwrap();
        let mut orders = kitchen.subscribe("/stock").await.unwrap().on(ORDERED);
        let waiters = (0..6).map(async |waiter| {
            let client = cluster.connect(waiter % 3, "/live").await.unwrap();
            let stock = client.subscribe("/stock").await.unwrap();
            let mut numbers = Vec::new();
            loop {
                match stock.call::<u32>("sell", "soup").await {
                    Ok(number) => numbers.push(number),
                    Err(error) => return (assert_eq!(error.code(), Some("out")), numbers).1,
                }
            }
        });
        let sold = join_all(waiters).await;

        assert!(sold.iter().all(|numbers| numbers.len() >= 4), "a waiter has starved: {sold:?}");
        assert_eq!(BTreeSet::from_iter(sold.concat()), (1..=50).collect());
        assert_eq!(entries_of(&cluster.handle(1), NUMBERS).await, entries([("order", 50)]));
        for number in 1..=50 {
            assert_eq!(orders.next().await.unwrap().data, number);
        }
        assert!(timeout(5 * SECOND, orders.next()).await.is_err(), "a refused call emits nothing");
    });
}

#[test]
fn a_retry_gets_the_first_answer_or_refusal_on_any_node() {
    let cluster = start(3);
    cluster.run(async {
        let sell = async |node, key: &str, dish| {
            let client = cluster.connect(node, "/live").await.unwrap();
            let stock = client.subscribe("/stock").await.unwrap().with_key(&key.repeat(16));
            stock.call::<u32>("sell", dish).await.map_err(|error| error.code().unwrap().to_owned())
        };
        assert_eq!(sell(0, "a", "soup").await, Err("out".to_owned()));
        stock(&cluster.handle(0), "soup", 5).await;
        assert_eq!(sell(1, "a", "soup").await, Err("out".to_owned()));
        assert_eq!(
            join_all((0..3).map(|node| sell(node, "b", "soup"))).await,
            [Ok(1), Ok(1), Ok(1)]
        );
        assert_eq!(sell(2, "b", "pie").await, Err("key_reused".to_owned()));

        for node in 0..3 {
            let handle = cluster.handle(node);
            assert_eq!(handle.transact_once("job", |tx| next_number(&tx)).await.unwrap(), 2);
        }
    });
}

#[test]
fn the_steps_of_an_async_handler_commit_once_although_its_node_dies() {
    let cluster = start(3);
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let stock = client.subscribe("/stock").await.unwrap();
        assert_eq!(stock.call::<u32>("unkeyed", ()).await.unwrap_err().code(), Some("internal"));
        let crashing = async {
            cluster.handle(1).changes(NUMBERS).next().await;
            cluster.crash(0);
        };
        let (numbers, ()) = tokio::join!(stock.call::<[u32; 2]>("in steps", ()), crashing);
        assert_eq!(numbers.unwrap(), [1, 2]);
    });
}

#[test]
fn a_page_sees_a_transaction_whole_and_has_its_change_with_the_answer() {
    let cluster = start(3);
    cluster.run(async {
        let client = cluster.connect(1, "/live").await.unwrap();
        let mut copy = client.shared_state::<Entries>("/stock").await.unwrap();
        for (keys, round) in [(2, 1), (600, 2), (3_000, 3), (1, 4)] {
            let refill = |tx: Tx| {
                tx.clear(STOCK)?;
                (0..keys).try_for_each(|key| Ok(tx.set(STOCK, key, &round)?))
            };
            let before = copy.state();
            cluster.handle(0).transact(refill).await.unwrap();
            while copy.state() == before {
                copy.changed().await.unwrap();
            }
            assert_eq!(copy.state(), (0..keys).map(|key| (key.to_string(), round)).collect());
        }
        for left in (0..4).rev() {
            copy.change::<u32>("sell", "0").await.unwrap();
            assert_eq!(copy.current().unwrap(), entries([("0", left)]));
            assert_eq!(copy.query::<Entries>("left", ()).await.unwrap(), entries([("0", left)]));
        }
        assert_eq!(copy.query::<()>("cheat", ()).await.unwrap_err().code(), Some("internal"));
    });
}

#[test]
fn entries_expire_and_timers_fire_by_the_time_of_the_majority() {
    let cluster = start(3);
    cluster.skew_table_clock(0, 400 * 86_400_000);
    cluster.run(async {
        let handle = cluster.handle(0);
        let client = cluster.connect(1, "/live").await.unwrap();
        let mut bell = client.subscribe("/stock").await.unwrap().on(ORDERED);
        let plan = |tx: Tx| {
            tx.set_for(STOCK, "special", &1, 60 * SECOND)?;
            tx.set_for(STOCK, "kept", &1, 60 * SECOND)?;
            tx.set(STOCK, "kept", &2)?;
            tx.emit_after("/stock", "early", 10 * SECOND, ORDERED, 1)?;
            tx.emit_after("/stock", "late", 30 * SECOND, ORDERED, 2)?;
            Ok(tx.now())
        };
        let planned_at = handle.transact(plan).await.unwrap();
        let age = |tx: Tx| Ok(tx.now().duration_since(planned_at)?.as_secs());
        assert!(handle.transact(|tx| Ok(tx.cancel("/stock", "early")?)).await.unwrap());
        let right_day = SystemTime::UNIX_EPOCH + 1_800_086_400 * SECOND;
        assert!(planned_at < right_day);

        assert_eq!(bell.next().await.unwrap().data, 2);
        assert_eq!(handle.read(age).await.unwrap(), 30);
        assert_eq!(entries_of(&handle, STOCK).await.len(), 2);
        (0..3).for_each(|node| cluster.crash(node));
        sleep(40 * SECOND).await;
        (0..3).for_each(|node| cluster.restart(node));
        assert_eq!(entries_of(&cluster.handle(2), STOCK).await, entries([("kept", 2)]));
    });
}

#[test]
fn a_job_gets_each_entry_and_then_each_change() {
    let cluster = start(3);
    cluster.run(async {
        let [here, there] = [0, 1].map(|node| cluster.handle(node));
        stock(&here, "soup", 1).await;
        let mut changes = there.changes(STOCK);
        let mut next =
            async || changes.next().await.unwrap().map(|change| (change.key, change.value));
        assert_eq!(next().await, Ok(("soup".to_owned(), Some(1))));

        here.transact(|tx| Ok(tx.set(Table::new("/stock"), "text", &true)?)).await.unwrap();
        assert!(matches!(next().await, Err(TableError::Value { key, .. }) if key == "text"));
        here.transact(|tx| Ok(tx.remove(STOCK, "soup")?)).await.unwrap();
        // The reader falls further behind than the node remembers.
        here.transact(|tx| (0..5_000).try_for_each(|key| Ok(tx.set(NUMBERS, key, &0)?)))
            .await
            .unwrap();
        sleep(SECOND).await;
        assert_eq!(next().await, Ok(("soup".to_owned(), None)));
        assert_eq!(here.read(|tx| Ok(tx.tables("/*")?)).await.unwrap(), ["/numbers", "/stock"]);
    });
}

#[test]
fn an_old_release_keeps_the_fields_of_a_new_one() {
    #[derive(serde::Deserialize, serde::Serialize)]
    struct Tab {
        cents: u32,
    }
    let cluster = start(1);
    let (new, old) = (Table::<serde_json::Value>::new("/tabs"), Table::<Tab>::new("/tabs"));
    cluster.run(async {
        let handle = cluster.handle(0);
        let tab = |cents| serde_json::json!({ "cents": cents, "guest": "ana" });
        handle.transact(|tx| Ok(tx.set(&new, 7, &tab(1))?)).await.unwrap();
        let add =
            |tx: Tx| Ok(tx.set(&old, 7, &Tab { cents: tx.get(&old, 7)?.unwrap().cents + 1 })?);
        handle.transact(add).await.unwrap();
        let stored = async |key| handle.read(|tx| Ok(tx.get(&new, key)?)).await.unwrap();
        assert_eq!(stored(7).await, Some(tab(2)));

        let move_tab = |tx: &Tx| Ok(tx.set(&old, 8, &tx.remove(&old, 7)?.unwrap())?);
        let archive = |tx: Tx| {
            for (key, tab) in tx.entries(&old)? {
                tx.set(old.at("/archive"), key, &tab)?;
            }
            Ok(tx.clear(&old)?)
        };
        for refused in [handle.transact(|tx| move_tab(&tx)).await, handle.transact(archive).await] {
            assert!(refused.unwrap_err().to_string().contains(r#"erase the stored field "guest""#));
        }
        let knowingly = |tx: Tx| {
            tx.drop_unknown_fields();
            move_tab(&tx)
        };
        handle.transact(knowingly).await.unwrap();
        assert_eq!(stored(8).await, Some(serde_json::json!({ "cents": 2 })));
    });
}

#[test]
fn a_mistake_changes_nothing_and_says_what_to_do() {
    let cluster = start(1);
    cluster.run(async {
        let handle = cluster.handle(0);
        let large = "x".repeat(600_000);
        let texts = Table::<String>::new("/texts");
        let fail = async |mistake: &dyn Fn(&Tx) -> Result<(), TableError>| {
            let error =
                handle.transact(|tx| Ok((next_number(&tx)?, mistake(&tx)?))).await.unwrap_err();
            error.to_string()
        };
        assert!(fail(&|tx| tx.set(STOCK, "", &1)).await.contains("1 to 256"));
        assert!(fail(&|tx| tx.set(STOCK.at("@calls"), "a", &1)).await.contains("must not begin"));
        assert!(fail(&|tx| tx.set(STOCK.at("/map"), "a", &1)).await.contains("`Channel::table`"));
        assert!(fail(&|tx| tx.set(Table::new("/a"), "a", &f64::NAN)).await.contains("read again"));
        assert!(fail(&|tx| tx.emit(ORDERED, 1)).await.contains("`emit_in`"));
        assert!(
            fail(&|tx| (0..2).try_for_each(|key| tx.set(&texts, key, &large)))
                .await
                .contains("split it")
        );

        assert_eq!(count(&handle).await.unwrap(), 1);
        let of_map = handle.topic("/stock").unwrap().map().set("soup", &1).await;
        assert_eq!(of_map.unwrap_err(), MapError::HasTable);
    });
}

#[test]
fn a_seed_repeats() {
    let run = || {
        let cluster = start(3);
        cluster.run(async {
            let callers = (0..9).map(async |caller| {
                let handle = cluster.handle(1 + caller % 2);
                let mut seen = Vec::new();
                while seen.len() < 20 {
                    seen.push(
                        handle
                            .transact(|tx| Ok((next_number(&tx)?, tx.now(), tx.id().to_owned())))
                            .await
                            .unwrap(),
                    );
                }
                seen
            });
            let crashing = async {
                sleep(3 * SECOND).await;
                cluster.crash(0);
            };
            tokio::join!(biased; join_all(callers), crashing).0
        })
    };
    let first = run();
    for _ in 0..3 {
        assert_eq!(run(), first);
    }
}
