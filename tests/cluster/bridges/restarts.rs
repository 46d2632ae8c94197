//! What a bridge does when its node is replaced, or its broker restarts.

use std::{collections::BTreeMap, time::SystemTime};

use exosphere::{Bridge, Node};
use redis::cmd;

use super::{
    Other,
    faults::{connected, subscribe},
    nats, redis_server, runs, text,
};
use crate::support::{Log, Place, until};

async fn start(place: &Place, bridge: Bridge) -> Node {
    let node = place.node().bridge(bridge.name("it")).start().await.unwrap();
    until("the bridge is connected", || runs(&node, "it")).await;
    node
}

/// Publishes "1" with one key at two nodes, and a number of its own at each.
///
/// The first node ends without a peer. So the second knows as little as if the first had frozen after its export.
async fn publish_and_retry(bridge: Bridge) {
    let place = Place::new("retried");
    for own in ["2", "3"] {
        let node = start(&place, bridge.clone().from_topics("/chats")).await;
        let chats = node.topic("/chats").unwrap();
        chats.publish_once("order\r\n1", "1").await.unwrap();
        chats.publish_once(own, own).await.unwrap();
        let end = node.look(|core| core.replica().applied().get(node.id()));
        chats.publish("0").await.unwrap();
        until("all is sent", || {
            let position = node.bridges().remove(0).position.unwrap_or_default();
            let position = serde_json::from_str::<exosphere::proto::Position>(&position);
            position.is_ok_and(|position| position.get(node.id()) > end)
        })
        .await;
        node.shutdown().await;
    }
}

fn with_copies(copies: usize) -> BTreeMap<u64, usize> {
    [(0, 2), (1, copies), (2, 1), (3, 1)].into()
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_publish_that_is_retried_at_another_node_reaches_jetstream_once() {
    #[expect(clippy::disallowed_methods, reason = "the id of a key depends on the time of day")]
    fn period() -> u64 {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() / 595
    }
    let broker = nats().await;
    let mut other = Other::jetstream(std::slice::from_ref(&broker)).await;
    let began_in = period();
    publish_and_retry(Bridge::jetstream(broker.nats_url(), "chats")).await;
    let chats = other.chats().await;
    assert!(
        chats == with_copies(1) || period() != began_in && chats == with_copies(2),
        "{chats:?}"
    );
    let Other::JetStream(context) = other else { unreachable!("the broker is NATS") };
    let first = context.get_stream("chats").await.unwrap().get_raw_message(1).await.unwrap();
    for header in ["Exosphere-Key", "Exosphere-Id"] {
        assert!(first.headers.get(header).is_some(), "{header}");
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_publish_that_is_retried_at_another_node_reaches_redis_once_or_with_the_same_label() {
    let broker = redis_server().await;
    let mut redis = connected(&broker).await;
    let commands = "+@stream +@string +@transaction +type +exists +del +role";
    for (user, keys, copies) in
        [("documented", "~exosphere:*", 1), ("narrow", "~exosphere:*:it", 2)]
    {
        let rules = format!("SETUSER {user} on >p ~chats {keys} {commands}");
        cmd("ACL").arg(rules.split(' ').collect::<Vec<_>>()).exec_async(&mut redis).await.unwrap();
        cmd("DEL").arg("chats").exec_async(&mut redis).await.unwrap();
        let url = format!("redis://{user}:p@127.0.0.1:{}", broker.port);
        publish_and_retry(Bridge::redis_stream(url, "chats")).await;
        assert_eq!(Other::Redis(redis.clone()).chats().await, with_copies(copies), "{user}");

        let entries: Vec<(String, BTreeMap<String, String>)> =
            cmd("XRANGE").arg(("chats", "-", "+")).query_async(&mut redis).await.unwrap();
        let first = &entries[0].1;
        for (_, fields) in &entries {
            let has_same_label = fields.get("exosphere-key") == Some(&first["exosphere-key"]);
            assert_eq!(has_same_label, fields["message"] == "1");
            assert!(fields["exosphere-id"].parse::<exosphere::MessageId>().is_ok());
        }
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_restart_of_nats_gives_no_warning_but_a_deletion_and_an_outage_do_in_time() {
    const DELETED: &str = "was deleted";
    const OUTAGE: &str = "for over 10 s";
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let mut broker = nats().await;
    let place = Place::new("restarted");
    Other::jetstream(std::slice::from_ref(&broker)).await;
    let bridge = Bridge::jetstream(broker.nats_url(), "orders").into_topic("/orders");
    let node = start(&place, bridge).await;
    let mut orders = subscribe(&node, "/orders");

    broker.kill().await;
    until("the bridge notices", || !runs(&node, "it")).await;
    broker.restart().await;
    let mut other = Other::jetstream(std::slice::from_ref(&broker)).await;
    other.add("1".to_owned()).await;
    assert_eq!(text(&mut orders).await, "1");
    assert!(!log.has(DELETED) && !log.has(OUTAGE));

    let Other::JetStream(context) = other else { unreachable!("the broker is NATS") };
    let consumer = format!("exosphere-{}-it", place.cluster());
    context.get_stream("orders").await.unwrap().delete_consumer(&consumer).await.unwrap();
    until("the bridge warns of the deletion", || log.has(DELETED)).await;

    broker.kill().await;
    until("the bridge warns of the outage", || log.has(OUTAGE)).await;
}
