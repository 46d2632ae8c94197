//! Goal: all clients of a channel end up showing the same: its events in one order, its last value, and its people.

use std::time::Duration;

use exosphere::{History, client, live::*, sim::Cluster};
use tokio::time::{sleep, timeout};

use crate::support::seeds;

const SAID: Event<u64> = Event::new("said");
const SECOND: Duration = Duration::from_secs(1);

fn start(seed: u64, channel: Channel) -> Cluster {
    let builder = Cluster::builder(seed).mount(App::new().channel("/room", channel));
    builder.allow_split_brain(true).start().unwrap()
}

async fn enter(cluster: &Cluster, node: usize) -> (client::Client, client::Channel) {
    let client = cluster.connect(node, "/live").await.unwrap();
    let room = client.subscribe("/room").await.unwrap();
    (client, room)
}

/// Emits on all nodes, while a link is broken or a node is cut off. Returns what a client of each node has heard.
async fn hear_through_a_fault(cluster: &Cluster, seed: u64) -> Vec<Vec<client::Heard<u64>>> {
    let mut clients = Vec::new();
    for node in 0..3 {
        let (client, room) = enter(cluster, node).await;
        clients.push((room.on(SAID), client));
    }
    sleep(SECOND).await;
    cluster.partition(0, 1);
    if seed % 2 == 1 {
        cluster.partition(0, 2);
    }
    for number in 0..30 {
        let node = (number * (1 + seed % 2) + seed) as usize % 3;
        cluster.topic(node, "/room").unwrap().emit(SAID, number).await.unwrap();
        sleep(SECOND * (seed as u32 % 3) / 4).await;
    }
    cluster.heal();
    let mut all = Vec::new();
    for (said, _) in &mut clients {
        let mut heard = Vec::new();
        while let Ok(event) = timeout(30 * SECOND, said.next()).await {
            heard.push(event.unwrap());
        }
        all.push(heard);
    }
    all
}

#[test]
fn events_that_are_sorted_by_their_keys_are_in_the_order_of_the_history() {
    for seed in 0..seeds(6) {
        let cluster = start(seed, Channel::new(anyone).history(History::default()));
        cluster.run(async {
            let all = hear_through_a_fault(&cluster, seed).await;
            assert_ne!(all[0], all[1], "seed {seed}: the fault changes the order of arrival");
            for (node, mut heard) in all.into_iter().enumerate() {
                heard.sort_by_key(|event| event.order);
                let shown: Vec<_> = heard.iter().map(|event| (event.id, event.order)).collect();
                let kept = cluster.topic(node, "/room").unwrap().history(None, 100).messages;
                let kept: Vec<_> =
                    kept.iter().map(|kept| (Some(kept.id), Some(kept.order))).collect();
                assert_eq!((shown.len(), shown), (30, kept), "seed {seed}");
            }
        });
    }
}

#[test]
fn all_clients_end_up_with_the_last_value_that_a_new_one_gets() {
    for seed in 0..seeds(6) {
        let cluster = start(seed, Channel::new(anyone).last_value());
        cluster.run(async {
            let all = hear_through_a_fault(&cluster, seed).await;
            let (_client, room) = enter(&cluster, 0).await;
            let value = room.on(SAID).next().await.unwrap();
            for heard in all {
                assert_eq!(heard.last(), Some(&value), "seed {seed}");
            }
        });
    }
}

#[test]
#[ignore = "full tier: a thousand clients"]
fn presence_lists_as_many_people_as_its_channel_says() {
    let cluster = start(1, Channel::new(anyone).presence_limit(1_000));
    cluster.run(async {
        let (_watcher, room) = enter(&cluster, 0).await;
        let mut presence = room.on_presence();
        let mut listed_of = async |count| loop {
            let seen = presence.next().await.unwrap().data;
            if seen.count == count {
                return seen.people.map(|people| people.len());
            }
        };
        let crowd = (1..1_000).map(|number| enter(&cluster, number % 3));
        let _crowd = futures_util::future::join_all(crowd).await;
        assert_eq!(listed_of(1_000).await, Some(1_000));
        let one_more = enter(&cluster, 1).await;
        assert_eq!(listed_of(1_001).await, None);
        drop(one_more);
        assert_eq!(listed_of(1_000).await, Some(1_000));
    });
}
