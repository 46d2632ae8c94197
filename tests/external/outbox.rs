//! The job of `docs/outbox.md`, with a real database and real nodes on a simulated network.

#[allow(dead_code, reason = "the simulation of whole nodes uses the rest")]
#[path = "../whole/dice.rs"]
mod dice;
#[allow(dead_code, reason = "the simulation of whole nodes uses the rest")]
#[path = "../whole/net.rs"]
mod net;

#[expect(clippy::disallowed_methods, reason = "an application reads the clock")]
mod job;

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use deadpool_postgres::{Manager, Pool};
use exosphere::{StartAt, SubscriptionEvent};
use tokio::time::{Instant, sleep};
use tokio_postgres::NoTls;

use crate::{
    postgres::Postgres,
    support::{self, Place, TIMEOUT, sees, spawn, within},
};
use net::{Net, NetConditions};

const PAGE: &str = include_str!("../../docs/outbox.md");

fn now() -> Instant {
    support::now().into()
}

#[test]
fn the_manual_has_the_tested_job() {
    let (_, job) = include_str!("outbox/job.rs").split_once("\n\n").unwrap();
    assert!(PAGE.contains(&job.replace("pub(super) ", "")));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn no_event_is_lost_if_the_publisher_is_cut_off_and_then_killed() {
    let postgres = Postgres::start().await;
    let database = postgres.answers().await;
    let tables = PAGE.split("```").find_map(|block| block.strip_prefix("sql")).unwrap();
    database.batch_execute(tables).await.unwrap();
    let pool = Pool::builder(Manager::new(postgres.url().parse().unwrap(), NoTls)).build().unwrap();
    let place = Place::new("outbox");
    let net = Net::new(dice::Dice::new(1), NetConditions::CALM);
    let mut nodes = Vec::new();
    for machine in 0..3 {
        let addr = SocketAddr::from(([127, 0, 0, machine + 1], 5701));
        let builder = place.node().bind(addr).network(net.card(machine.into()));
        nodes.push(builder.seed("127.0.0.1:5701").start().await.unwrap());
    }
    for node in &nodes {
        sees(node, 3).await;
    }
    let start_job = |index: usize| {
        let node = nodes[index].clone();
        let pool = pool.clone();
        spawn(async move { job::run(&node, &pool).await })
    };
    let mut orders = nodes[2].topic("/orders").unwrap().subscribe(StartAt::Now);
    let insert = "INSERT INTO outbox (topic, message) VALUES ('/orders', $1)";
    let publisher = start_job(0);
    database.execute(insert, &[&"first"]).await.unwrap();
    within(TIMEOUT, "the first node publishes", orders.next()).await;
    start_job(1);
    start_job(2);

    // The partition lasts until its first row is deleted.
    net.split(&[0], &[1, 2]);
    let mut missing = BTreeSet::new();
    let committing = async {
        let first = "SELECT id FROM outbox WHERE message = '0'";
        while missing.len() < 50 || database.query_opt(first, &[]).await.unwrap().is_some() {
            let message = missing.len().to_string();
            database.execute(insert, &[&message]).await.unwrap();
            missing.insert(message);
            sleep(Duration::from_millis(50)).await;
        }
    };
    within(2 * TIMEOUT, "a row is deleted", committing).await;
    publisher.abort();

    while !missing.is_empty() {
        let what = format!("{} further events arrive", missing.len());
        let Some(SubscriptionEvent::Message(order)) = within(TIMEOUT, &what, orders.next()).await
        else {
            panic!("the reader has a gap");
        };
        assert!(missing.remove(order.message.as_text().unwrap()), "{order:?} came twice");
    }
}
