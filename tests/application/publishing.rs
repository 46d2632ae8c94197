//! Idempotency: messages that are published with a key, and writes of handlers that run again.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Close, CloseReason, Handler, Message, Session, StartAt, SubscriptionEvent, sim::Cluster,
};

use crate::support::seeds;

const ROOM: &str = "/chat/lobby";

#[derive(Clone, Default)]
struct Writer(Arc<Mutex<Vec<(String, String)>>>);

impl Handler for Writer {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let id = session.push_id().expect("the client numbers its messages");
        assert!(session.push_key().is_some());
        self.0.lock().unwrap().push((id, message.as_text().unwrap_or_default().to_owned()));
        tokio::time::sleep(Duration::from_secs(5)).await;
        Ok(())
    }
}

#[test]
fn a_message_with_a_known_key_is_published_once_on_any_node() {
    for seed in 0..seeds(10) {
        let writer = Writer::default();
        let handler = move || writer.clone();
        let cluster = Cluster::builder(seed).route("/chat/{room}", handler).start().unwrap();
        let client = cluster.client(2, ROOM);
        cluster.run_for(Duration::from_secs(1));
        let [first, second, _] = [0, 1, 2].map(|node| cluster.topic(node, ROOM).unwrap());
        let once = cluster.run(first.publish_once("order 17", "paid")).unwrap();
        assert_eq!(cluster.run(once.stored(1)).nodes, 1, "seed {seed}");
        cluster.run_for(Duration::from_secs(1));
        cluster.crash(0);
        let again = cluster.run(second.publish_once("order 17", "paid")).unwrap();
        assert_eq!(once.id(), again.id(), "seed {seed}");
        cluster.run(second.publish_once("order 18", "paid")).unwrap();
        let other = cluster.topic(1, "/chat/other").unwrap();
        assert_ne!(cluster.run(other.publish_once("order 17", "paid")).unwrap().id(), once.id());
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(client.received().len(), 2, "seed {seed}");
    }
}

#[test]
fn two_nodes_that_publish_with_one_key_at_once_give_each_client_one_message() {
    for seed in 0..seeds(10) {
        let writer = Writer::default();
        let handler = move || writer.clone();
        let cluster = Cluster::builder(seed).route("/chat/{room}", handler).start().unwrap();
        let clients = [0, 1, 2].map(|node| cluster.client(node, ROOM));
        cluster.run_for(Duration::from_secs(1));
        let topics = [0, 1, 2].map(|node| cluster.topic(node, ROOM).unwrap());
        for topic in &topics {
            cluster.run(topic.publish_once("tick", "tick")).unwrap();
        }
        cluster.run_for(Duration::from_secs(10));
        for client in &clients {
            assert_eq!(client.received(), ["tick".into()], "seed {seed}");
        }
    }
}

/// Goal: a scheduled message is published once and on time, even if the node that accepted it dies.
/// Another node can replace or cancel it.
#[test]
fn a_scheduled_message_is_published_although_its_node_dies() {
    for seed in 0..seeds(5) {
        let writer = Writer::default();
        let handler = move || writer.clone();
        let cluster = Cluster::builder(seed).route("/chat/{room}", handler).start().unwrap();
        let client = cluster.client(2, ROOM);
        cluster.run_for(Duration::from_secs(1));
        let [first, second, _] = [0, 1, 2].map(|node| cluster.topic(node, ROOM).unwrap());
        let heard = |text: &str| client.received().iter().filter(|it| **it == text.into()).count();
        let seconds = Duration::from_secs;
        for (name, delay, text) in [("end", 3, "early"), ("other", 3, "other"), ("last", 8, "last")]
        {
            let stored = cluster.run(first.publish_in(name, seconds(delay), text)).unwrap();
            assert!(stored.nodes >= 1, "seed {seed}: another node knows it");
        }
        cluster.run(first.publish_every("tick", seconds(4), "tick")).unwrap();
        cluster.run_for(seconds(1));
        cluster.run(second.publish_in("end", seconds(6), "end")).unwrap();
        assert_eq!((second.cancel("other"), second.cancel("none")), (Ok(true), Ok(false)));
        cluster.crash(0);
        cluster.run_for(seconds(5));
        assert_eq!((heard("tick"), heard("end"), heard("last")), (1, 0, 0), "seed {seed}");
        cluster.run_for(seconds(4));
        let all = ["tick", "end", "last", "early", "other"].map(heard);
        assert_eq!(all, [2, 1, 1, 0, 0], "seed {seed}");
        assert!(second.is_scheduled("tick") && !second.is_scheduled("end"));
        assert_eq!(second.cancel("tick"), Ok(true));
        cluster.run_for(seconds(9));
        assert_eq!(heard("tick"), 2, "seed {seed}");
        assert!(cluster.run(second.publish_in("", seconds(1), "")).is_err());
    }
}

/// Schedules a message when a session leaves its room, as the manual recommends for detecting empty rooms.
struct Room;

impl Handler for Room {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn disconnect(&self, session: &Session, _: CloseReason) {
        let (left, room) = (session.cluster().topic("/left").unwrap(), session.path().as_str());
        left.publish_in(room, Duration::from_secs(60), room).await.unwrap();
    }
}

/// Goal: one node learns that a room has been empty for a minute, although a node dies meanwhile.
#[test]
fn an_empty_room_is_noticed_once_in_the_cluster() {
    for seed in 0..seeds(5) {
        let cluster = Cluster::builder(seed).route("/chat/{room}", || Room).start().unwrap();
        let clients = [0, 1].map(|node| cluster.client(node, ROOM));
        cluster.run_for(Duration::from_secs(1));
        let exclusive = |node| {
            let left = cluster.topic(node, "/left").unwrap();
            left.subscribe_exclusive("rooms", StartAt::Now)
        };
        let mut readers = [1, 2].map(exclusive);
        let mut noticed = |seconds: u64| {
            let mut rooms = Vec::new();
            for reader in &mut readers {
                let limit = Duration::from_secs(seconds);
                let mut next =
                    || cluster.run(async { tokio::time::timeout(limit, reader.next()).await });
                while let Ok(Some(event)) = next() {
                    let SubscriptionEvent::Message(it) = event else { panic!("{event:?}") };
                    rooms.push(it.message.as_text().unwrap().to_owned());
                }
            }
            rooms
        };
        let [ana, bob] = clients;
        ana.close();
        assert!(noticed(20).is_empty(), "seed {seed}");
        bob.close();
        assert!(
            noticed(20).is_empty(),
            "seed {seed}: a minute since ana left, but not since bob did"
        );
        cluster.crash(0);
        assert_eq!(noticed(30), [ROOM], "seed {seed}");
        assert!(cluster.topic(2, ROOM).unwrap().members().is_empty());
    }
}

#[test]
fn a_push_id_is_unique_and_stays_the_same_when_the_handler_runs_again() {
    let writer = Writer::default();
    let handler = writer.clone();
    let cluster = Cluster::builder(3).route("/chat/{room}", move || handler.clone());
    let cluster = cluster.start().unwrap();
    let clients = [0, 1].map(|node| cluster.client(node, ROOM));
    cluster.run_for(Duration::from_secs(1));
    clients.iter().for_each(|client| client.push("hello"));
    cluster.run_for(Duration::from_secs(1));
    cluster.crash(0);
    cluster.run_for(Duration::from_secs(60));
    let mut written = writer.0.lock().unwrap().clone();
    assert_eq!(written.len(), 3, "one handler ran again");
    written.sort();
    written.dedup();
    assert_eq!(written.len(), 2, "{written:?}");
}
