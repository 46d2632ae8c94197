//! This version works with the databases that released versions wrote, and with their application.

use std::cell::Cell;

use exosphere::{
    client::{Client, Committed},
    live::Event,
};

use super::{ADDED, next};
use crate::{
    postgres::Postgres,
    support::{Chat, Place, TIMEOUT, reserved_addr, until, within},
};

const OF_0_2_1: &str = include_str!("../../released/databases/0c105a58.sql");
const OF_0_2_2: &str = include_str!("../../released/databases/19532933.sql");

/// The key with which a guest added "milk".
const KEY: &str = "5c1d0a52-7b39-4e68-9f04-2a6be8d3c171";

const SAID: Event<String> = Event::new("said");

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_database_of_0c105a58_works_with_and_without_install() {
    check_database(OF_0_2_1).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_database_of_19532933_works_with_and_without_install() {
    check_database(OF_0_2_2).await;
}

/// Goal: an application works after an upgrade, whether `install` or its own migrations own the schema.
///
/// Method: the released `orders.rs` runs with today's library, each time on a new copy of the database. That has the
/// items "milk" and "tea" with the outcomes of their calls, an event in its outbox, and the role `backend`.
async fn check_database(dump: &str) {
    for options in [&[][..], &["install"]] {
        println!("options: {options:?}");
        let server = Postgres::start().await;
        server.answers().await.batch_execute(dump).await.unwrap();
        // The outcomes of calls expire, and this test must not.
        server
            .answers()
            .await
            .batch_execute("UPDATE exosphere.calls SET at = now()")
            .await
            .unwrap();
        let place = Place::new("released-database");
        let (_orders, guest) = start_orders(&server, &place, options).await;

        let following = guest.shared_state("/list/1").reduce(ADDED, Vec::push);
        let mut list = following.await.unwrap();
        let first = list.with_key(KEY).change::<i64>("add", "milk").await.unwrap();
        assert_eq!((first.version, first.data), (1, 1));
        assert_eq!(list.confirmed(), (2, ["milk", "tea"].map(String::from).into()));

        let mut said = guest.subscribe("/news").history(10).await.unwrap().on(SAID);
        assert_eq!(next(&mut said).await, "waiting");
        let emit = r#"SET ROLE backend; SELECT exosphere.emit('/news', 'said', '"new"')"#;
        server.answers().await.batch_execute(emit).await.unwrap();
        assert_eq!(next(&mut said).await, "new");

        let Committed { version, data, .. } = list.change::<i64>("add", "rice").await.unwrap();
        assert_eq!((version, data), (3, 3));
        while list.confirmed().0 < version {
            within(TIMEOUT, "the change arrives", list.changed()).await.unwrap();
        }
        assert_eq!(list.confirmed(), (3, ["milk", "tea", "rice"].map(String::from).into()));
    }
}

/// Starts the program as the cluster `released`, and connects a guest to it.
async fn start_orders(server: &Postgres, place: &Place, options: &[&str]) -> (Chat, Client) {
    let address = reserved_addr().to_string();
    let url = server.url();
    let args = [&[&address, "released", &url], options].concat();
    let orders = Chat::spawn_program(env!("CARGO_BIN_EXE_released-orders"), place, &args);
    let connecting = Client::builder([format!("ws://{address}/live")]).retry_first_connection();
    let guest = within(TIMEOUT, "the program serves", connecting.connect()).await.unwrap();
    (orders, guest)
}

/// Goal: while a database is updated and its nodes are replaced, old nodes go on, and can start again.
///
/// Method: `tests/upgrade.sh` names the program of 0.2.2 in `RELEASED_ORDERS`. Otherwise today's stands in for it.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_of_both_versions_serve_one_database_through_its_update() {
    let new = env!("CARGO_BIN_EXE_released-orders");
    let old = std::env::var("RELEASED_ORDERS").unwrap_or_else(|_| new.to_owned());
    let server = Postgres::start().await;
    server.answers().await.batch_execute(OF_0_2_2).await.unwrap();
    let place = Place::new("released-nodes");
    let addresses = [reserved_addr(), reserved_addr()];
    let start = async |program: &str, at: usize, options: &[&str]| {
        let (address, url) = (addresses[at].to_string(), server.url());
        let args = [&[&address, "released", &url], options].concat();
        let node = Chat::spawn_program(program, &place, &args);
        let connecting = Client::builder([format!("ws://{address}/live")]).retry_first_connection();
        drop(within(TIMEOUT, "the program serves", connecting.connect()).await.unwrap());
        node
    };
    let mut nodes = [start(&old, 0, &[]).await, start(&old, 1, &[]).await];
    let guest = Client::builder(addresses.map(|at| format!("ws://{at}/live"))).await.unwrap();
    let list = guest.shared_state("/list/1").reduce(ADDED, Vec::push).await.unwrap();
    let mut added = list.on(ADDED);
    let calls = Cell::new(0);
    let is_over = Cell::new(false);

    let calling = async {
        while !is_over.get() {
            let text = calls.get().to_string();
            let Committed { version, .. } = list.change::<i64>("add", &text).await.unwrap();
            assert_eq!((version, next(&mut added).await), (calls.get() + 3, text));
            calls.update(|calls| calls + 1);
        }
    };
    let replacing = async {
        for (at, program) in [(1, new), (0, old.as_str()), (1, old.as_str()), (0, new), (1, new)] {
            nodes[at].kill().await;
            nodes[at] = start(program, at, &["install"]).await;
            let before = calls.get();
            until("the calls go on", || calls.get() > before + 20).await;
        }
        is_over.set(true);
    };
    tokio::join!(calling, replacing);

    let rows = server.answers().await.query_one("SELECT count(*) FROM items", &[]).await.unwrap();
    assert_eq!(rows.get::<_, i64>(0).unsigned_abs(), calls.get() + 2);
}
