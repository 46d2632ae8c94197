//! What becomes of a running handler when its node goes.

use std::{io, sync::Arc, time::Duration};

use exosphere::{
    client::{self, Client, ListenError},
    live::*,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::site::is_ready;
use crate::{
    cluster::{Cluster, addr, until},
    deploys::site::serve,
    dice::Dice,
    net::NetConditions,
    simulate_isolated,
};

const SECOND: Duration = Duration::from_secs(1);

/// The node that has begun a run.
const BEGUN: Event<String> = Event::new("begun");

async fn work(room: Topic, caller: Caller, Data(seconds): Data<u32>) -> Result<String> {
    let node = caller.cluster().node().to_string();
    room.emit(BEGUN, node.clone()).await?;
    sleep(seconds * SECOND).await;
    Ok(node)
}

/// Starts two machines, and a client that prefers the first.
async fn two(dice: Dice) -> (Arc<Cluster>, Client, client::Channel) {
    let cluster = Cluster::new(2, NetConditions::CALM, dice);
    for machine in 0..2 {
        let app = App::new().channel("/room/{id}", Channel::new(anyone).on("work", work));
        let starting = cluster.try_start(machine, |it| it.seed(addr(0).to_string()).mount(app));
        starting.await.unwrap();
    }
    until("the nodes meet", 10 * SECOND, || cluster.differs().is_none()).await;
    until("the first is ready", 10 * SECOND, || is_ready(&cluster.node(0))).await;
    let dialed = Arc::clone(&cluster);
    let dial = move |_port: u16| {
        let machine = (0..2).filter_map(|it| dialed.machine(it)).find(|it| is_ready(&it.node));
        Ok(serve(machine.ok_or(io::ErrorKind::ConnectionRefused)?, CancellationToken::new()))
    };
    let client = Client::builder(["ws://127.0.0.1:1/live"]).dial_with(dial).await.unwrap();
    let room = client.subscribe("/room/1").await.unwrap();
    sleep(SECOND).await;
    (cluster, client, room)
}

#[test]
fn a_default_drain_waits_as_long_as_a_handler_may_run() {
    simulate_isolated(1, async |dice| {
        let (cluster, _client, room) = two(dice).await;
        let (first, mut begun) = (cluster.node(0).id().to_string(), room.on(BEGUN));
        let draining = async {
            begun.next().await.unwrap();
            cluster.drain(0).await;
        };
        let (answer, ()) =
            tokio::join!(room.call_within::<String>("work", 24, 60 * SECOND), draining);
        assert_eq!(answer.unwrap(), first);
    });
}

#[test]
fn a_gap_that_only_a_client_sees_has_its_warning() {
    simulate_isolated(1, async |dice| {
        let (cluster, _client, room) = two(dice).await;
        let mut begun = room.on(BEGUN);
        cluster.net.cut(0, 1);
        let crashing = async {
            begun.next().await.unwrap();
            cluster.crash(0);
        };
        let (answer, ()) = tokio::join!(room.call::<String>("work", 1), crashing);
        answer.unwrap();
        assert!(matches!(begun.next().await, Err(ListenError::Gap)));
        let has_warned = || {
            let mut warnings = cluster.node(1).report().warnings.into_iter();
            warnings.any(|it| it.kind == "second_run" && it.message.contains("/room/1"))
        };
        until("the node warns", 10 * SECOND, has_warned).await;
    });
}
