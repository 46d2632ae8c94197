//! Faults of messages, topics and stored stream positions, which stop one message but not the bridge.

use std::time::Duration;

use exosphere::{
    Bridge, Node, Pace, StartAt, Subscription, SubscriptionEvent,
    client::{Client, Event},
};
use redis::{aio::MultiplexedConnection, cmd, pipe};
use rustix::process::Signal;

use super::{Other, nats, redis_server, runs, text};
use crate::support::{Broker, Place, TIMEOUT, meet, publish, serve, until, within};

pub(super) async fn connected(broker: &Broker) -> MultiplexedConnection {
    match Other::redis(broker).await {
        Other::Redis(redis) => redis,
        Other::JetStream(_) => unreachable!("the broker is Redis"),
    }
}

/// Adds an entry for a topic to the stream `orders`, as the bridge of another cluster does.
async fn add(redis: &mut MultiplexedConnection, topic: &str, field: &[u8], value: &str) -> String {
    let mut add = cmd("XADD");
    add.arg("orders").arg("*").arg("exosphere-topic").arg(topic).arg(field).arg(value);
    add.query_async(redis).await.unwrap()
}

/// Waits until Redis has a text at a key.
pub(super) async fn has(redis: &mut MultiplexedConnection, key: &str, expected: &str) {
    let has = async {
        loop {
            let value: Vec<u8> = cmd("GET").arg(key).query_async(redis).await.unwrap();
            if String::from_utf8_lossy(&value).contains(expected) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(TIMEOUT, "Redis has the text", has).await;
}

/// Waits until the broker knows that the bridge `redis` or `nats` has read the only entry of `orders`.
pub(super) async fn has_position_at_first_entry(other: &mut Other, place: &Place) {
    match other {
        Other::Redis(redis) => {
            let entries: Vec<(String, Vec<(String, String)>)> =
                cmd("XRANGE").arg(&["orders", "-", "+"]).query_async(redis).await.unwrap();
            has(redis, &format!("exosphere:{}:redis", place.cluster()), &entries[0].0).await;
        }
        Other::JetStream(context) => {
            let stream = context.get_stream("orders").await.unwrap();
            let name = format!("exosphere-{}-nats", place.cluster());
            let acknowledged = async {
                while stream.consumer_info(&name).await.unwrap().ack_floor.stream_sequence == 0 {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            within(TIMEOUT, "JetStream has the acknowledgement", acknowledged).await;
        }
    }
}

pub(super) fn subscribe(node: &Node, topic: &str) -> Subscription {
    node.topic(topic).unwrap().subscribe(StartAt::Now)
}

/// Goal: a bridge starts over if its stored position is unreadable, and accepts any field name.
///
/// The outbound bridge stores its position even if it has only seen messages from the inbound bridge.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn an_unreadable_bridge_position_is_replaced() {
    let broker = redis_server().await;
    let (place, mut redis) = (Place::new("unreadable"), connected(&broker).await);
    let keys = ["in", "out"].map(|name| format!("exosphere:{}:{name}", place.cluster()));
    for key in &keys {
        cmd("SET").arg(key).arg(b"\xff").exec_async(&mut redis).await.unwrap();
    }
    let bridge =
        |stream| Bridge::redis_stream(format!("redis://127.0.0.1:{}", broker.port), stream);
    let builder = place.node().bridge(bridge("orders").into_topic("{topic}").name("in"));
    let builder = builder.bridge(bridge("chats").from_topics("/a").name("out"));
    let node = builder.start().await.unwrap();
    until("both are connected", || runs(&node, "in") && runs(&node, "out")).await;
    until("both have started over", || node.bridges().iter().all(|it| it.gaps == 1)).await;
    let mut topic = subscribe(&node, "/a");
    let id = add(&mut redis, "/a", b"caf\xe9", "1").await;
    assert_eq!(text(&mut topic).await, "{\"caf\u{fffd}\":\"1\"}");
    has(&mut redis, &keys[0], &id).await;
    has(&mut redis, &keys[1], "\"batches\":1").await;
    node.topic("/a").unwrap().publish("2").await.unwrap();
    until("the message was sent", || node.bridges()[1].messages == 1).await;
}

/// Goal: a bridge delivers all entries before one for a closed topic. The rest wait until the topic opens.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_bridge_pauses_at_an_entry_for_a_closed_topic_until_the_topic_opens() {
    let broker = redis_server().await;
    let (place, mut redis) = (Place::new("closed"), connected(&broker).await);
    let bridge = Bridge::redis_stream(format!("redis://127.0.0.1:{}", broker.port), "orders");
    let bridge = bridge.into_topic("{topic}").name("in");
    let node = place.node().bridge(bridge).start().await.unwrap();
    until("it is connected", || runs(&node, "in")).await;
    let [mut open, mut closed] = ["/open", "/closed"].map(|topic| subscribe(&node, topic));
    node.topic("/closed").unwrap().close().await.unwrap();
    let first = add(&mut redis, "/open", b"message", "1").await;
    add(&mut redis, "/closed", b"message", "2").await;
    add(&mut redis, "/open", b"message", "3").await;
    assert_eq!(text(&mut open).await, "1");
    has(&mut redis, &format!("exosphere:{}:in", place.cluster()), &first).await;
    let error = || node.bridges().remove(0).last_error.unwrap_or_default();
    until("the error names the topic", || error().contains("of /closed waits")).await;
    node.topic("/closed").unwrap().open().await.unwrap();
    assert_eq!((text(&mut closed).await, text(&mut open).await), ("2".into(), "3".into()));
    until("each was counted once", || node.bridges()[0].messages == 3).await;
}

/// Goal: a bridge skips a message whose subject is not in the stream, once the stream accepts a later one.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_message_with_a_subject_outside_the_stream_blocks_no_other_message() {
    let broker = nats().await;
    let client = async_nats::connect(broker.nats_url()).await.unwrap();
    let subjects = vec!["chat.*".to_owned()];
    let config = super::stream::Config { name: "chats".into(), subjects, ..Default::default() };
    super::jetstream::new(client).create_stream(config).await.unwrap();
    let bridge = Bridge::jetstream(broker.nats_url(), "chats").from_topics("/chat/*").name("out");
    let place = Place::new("subject");
    let node = place.node().bridge(bridge).start().await.unwrap();
    until("it is connected", || runs(&node, "out")).await;
    let publish = async |topic: &str| node.topic(topic).unwrap().publish("hi").await.unwrap();
    publish("/chat/a/b").await;
    let error = || node.bridges().remove(0).last_error.unwrap_or_default();
    until("the error names the subject", || error().contains("the subject chat.a.b:")).await;
    publish("/chat/a").await;
    publish("/chat/b").await;
    until("the others were sent", || {
        let report = node.bridges().remove(0);
        (report.messages, report.refused) == (2, 1)
    })
    .await;
}

/// Goal: if Redis trims entries that the bridge has not read, subscribers and clients of all nodes get one gap,
/// between the messages around it.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn subscribers_get_a_gap_where_redis_trimmed_the_stream() {
    let broker = redis_server().await;
    let (place, mut redis) = (Place::new("gap"), connected(&broker).await);
    let bridge = Bridge::redis_stream(format!("redis://127.0.0.1:{}", broker.port), "orders");
    let bridge = bridge.into_topic("/chat/orders").name("in");
    let builder = || place.node().route("/chat/{room}", publish);
    let nodes = [builder().bridge(bridge).start(), builder().start()];
    let nodes = futures_util::future::try_join_all(nodes).await.unwrap();
    meet([&nodes[0], &nodes[1]]).await;
    until("it is connected", || runs(&nodes[0], "in")).await;
    let url = format!("ws://{}/chat/orders", serve(&nodes[1]));
    let mut client = Client::builder([url]).connect().await.unwrap();
    let topic = nodes[1].topic("/chat/orders").unwrap();
    until("the client reads", || topic.members().len() == 1).await;
    let mut subscriptions = [0, 1].map(|node| subscribe(&nodes[node], "/chat/orders"));
    add(&mut redis, "/a", b"message", "1").await;
    for subscription in &mut subscriptions {
        assert_eq!(text(subscription).await, "1");
    }
    // The commands run as one transaction, so the bridge cannot read the stream between them.
    let mut commands = pipe();
    commands.atomic();
    for number in 2..=4 {
        commands.cmd("XADD").arg("orders").arg("*").arg("message").arg(number);
    }
    commands.cmd("XTRIM").arg("orders").arg("MAXLEN").arg(1).exec_async(&mut redis).await.unwrap();
    add(&mut redis, "/a", b"message", "5").await;
    for subscription in &mut subscriptions {
        let gap = within(TIMEOUT, "the gap comes", subscription.next()).await;
        assert!(matches!(gap, Some(SubscriptionEvent::Gap(_))), "{gap:?}");
        assert_eq!((text(subscription).await, text(subscription).await), ("4".into(), "5".into()));
    }
    for expected in ["1", "gap", "4", "5"] {
        let event = within(TIMEOUT, "the client gets the gap", client.next()).await;
        let event = event.map(|event| match event {
            Event::Message(it) => it.message.as_text().unwrap().to_owned(),
            Event::Gap { .. } => "gap".to_owned(),
            other => format!("{other:?}"),
        });
        assert_eq!(event.as_deref(), Some(expected));
    }
    let counted = || nodes[0].bridges().iter().any(|report| (report.gaps, report.lost) == (1, 2));
    until("one gap and two lost messages are counted", counted).await;
}

/// Goal: brokers that hang without closing their connections are noticed, publishers do not wait for them, and
/// each message arrives once when the brokers go on.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_broker_that_hangs_delays_messages_but_loses_none() {
    let redis = redis_server().await;
    let nats = nats().await;
    let urls = [format!("redis://127.0.0.1:{}", redis.port), nats.nats_url()];
    let mut others =
        [Other::redis(&redis).await, Other::jetstream(std::slice::from_ref(&nats)).await];
    let bridges = |stream| {
        let jetstream = Bridge::jetstream(&urls[1], stream).subject(stream);
        [Bridge::redis_stream(&urls[0], stream), jetstream]
    };
    let place = Place::new("hanging");
    let mut builder = place.node();
    for (bridge, name) in bridges("orders").into_iter().zip(["redis-in", "nats-in"]) {
        builder = builder.bridge(bridge.into_topic(format!("/{name}")).name(name));
    }
    for (bridge, name) in bridges("chats").into_iter().zip(["redis-out", "nats-out"]) {
        builder = builder.bridge(bridge.from_topics("/chats").name(name));
    }
    let node = builder.start().await.unwrap();
    let are = |state| node.bridges().iter().all(|it| it.state == state);
    until("all are connected", || are("connected")).await;
    let mut orders = ["/redis-in", "/nats-in"].map(|topic| subscribe(&node, topic));
    let chats = node.topic("/chats").unwrap();
    [&redis, &nats].into_iter().for_each(|it| it.signal(Signal::STOP));
    for number in 0..100 {
        let publishing = chats.publish(number.to_string());
        within(Duration::from_secs(1), "publishing", publishing).await.unwrap();
    }
    until("all have noticed", || are("retrying")).await;
    [&redis, &nats].into_iter().for_each(|it| it.signal(Signal::CONT));
    for (other, orders) in others.iter_mut().zip(&mut orders) {
        other.add("1".into()).await;
        assert_eq!(text(orders).await, "1");
    }
    // Bridges do not count messages that a broker stored but acknowledged too late, so check the streams.
    for other in &mut others {
        within(TIMEOUT, "the stream has everything", async {
            while other.chats().await.len() < 100 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
        assert_eq!(other.chats().await, (0..100).map(|number| (number, 1)).collect());
    }
}

/// Goal: a connected bridge misses nothing if its position is deleted from the broker, or if the stream is
/// deleted and created again.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn deleting_a_bridge_position_or_stream_loses_no_message() {
    let redis = redis_server().await;
    let nats = nats().await;
    let place = Place::new("deleted");
    let bridge = Bridge::redis_stream(format!("redis://127.0.0.1:{}", redis.port), "orders");
    let builder = place.node().bridge(bridge.into_topic("/redis").name("redis"));
    let mut others =
        [Other::redis(&redis).await, Other::jetstream(std::slice::from_ref(&nats)).await];
    let bridge = Bridge::jetstream(nats.nats_url(), "orders").into_topic("/nats").name("nats");
    let node = builder.bridge(bridge).start().await.unwrap();
    until("both are connected", || runs(&node, "redis") && runs(&node, "nats")).await;
    let mut topics = ["/redis", "/nats"].map(|topic| subscribe(&node, topic));
    for deleted in ["nothing", "place", "stream"] {
        for (other, topic) in others.iter_mut().zip(&mut topics) {
            delete(other, &place, deleted).await;
            for text in ["1", "2"] {
                other.add(format!("{deleted} {text}")).await;
            }
            if deleted == "stream" && matches!(other, Other::Redis(_)) {
                let gap = within(TIMEOUT, "a gap comes", topic.next()).await;
                assert!(
                    matches!(gap, Some(SubscriptionEvent::Gap(_))),
                    "it may have had unread entries: {gap:?}"
                );
            }
            for number in ["1", "2"] {
                assert_eq!(text(topic).await, format!("{deleted} {number}"));
            }
        }
    }
    assert!(node.bridges().iter().all(|it| it.lost == 0), "{:?}", node.bridges());
}

/// Deletes a bridge's position or stream, and closes its Redis connections, so that it reloads the position.
async fn delete(other: &mut Other, place: &Place, what: &str) {
    let redis = match other {
        Other::Redis(redis) => redis,
        Other::JetStream(context) => {
            let consumer = format!("exosphere-{}-nats", place.cluster());
            match what {
                "place" => {
                    let stream = context.get_stream("orders").await.unwrap();
                    assert!(stream.delete_consumer(&consumer).await.unwrap().success);
                }
                "stream" => {
                    context.delete_stream("orders").await.unwrap();
                    let config =
                        super::stream::Config { name: "orders".into(), ..Default::default() };
                    context.create_stream(config).await.unwrap();
                }
                _ => {}
            }
            return;
        }
    };
    let key = match what {
        "place" => format!("exosphere:{}:redis", place.cluster()),
        _ => "orders".to_owned(),
    };
    // Redis gets both commands in one write, so that the bridge does not see the deletion while it is connected.
    let mut commands = pipe();
    commands.cmd("DEL").arg(key);
    commands.cmd("CLIENT").arg("KILL").arg("TYPE").arg("normal").exec_async(redis).await.unwrap();
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_fully_trimmed_stream_causes_a_gap_without_waiting_for_a_new_entry() {
    let broker = super::redis_server().await;
    let place = Place::new("emptied");
    let bridge = Bridge::redis_stream(format!("redis://127.0.0.1:{}", broker.port), "orders");
    let node = place.node().bridge(bridge.into_topic("/orders").name("in")).start().await.unwrap();
    let mut orders = node.topic("/orders").unwrap().subscribe(StartAt::Now);
    until("the bridge is connected", || runs(&node, "in")).await;
    let Other::Redis(mut redis) = Other::redis(&broker).await else { unreachable!("it is Redis") };
    let add = ["orders", "MAXLEN", "0", "*", "message", "gone"];
    redis::cmd("XADD").arg(&add).exec_async(&mut redis).await.unwrap();
    let gap = within(TIMEOUT, "the gap comes", orders.next()).await;
    assert!(matches!(gap, Some(SubscriptionEvent::Gap(_))), "{gap:?}");
    assert_eq!(node.bridges()[0].lost, 1);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_bridge_stays_with_the_holder_of_its_lease_until_that_drains() {
    let broker = super::nats().await;
    let place = Place::new("staying");
    // With this many bridges, the new node has the higher placement weight for at least some.
    let start = async || {
        let mut builder = place.node();
        for number in 0..20 {
            let bridge = Bridge::nats(broker.nats_url(), format!("s{number}"));
            builder =
                builder.bridge(bridge.clone().into_topic("/in")).bridge(bridge.from_topics("/out"));
        }
        builder.start().await.unwrap()
    };
    let running = |node: &exosphere::Node, direction: &str| {
        node.bridges().iter().filter(|it| it.direction == direction && it.node.is_some()).count()
    };
    let first = start().await;
    until("the first node runs all", || running(&first, "in") == 20).await;
    let second = start().await;
    let holds_all = |node: &Node| {
        second.look(|core| {
            let leases = core.view().exclusive_readers_after("");
            leases.filter(|lease| lease.node == Some(node.id())).count() == 40
        })
    };
    until("the first node has the leases", || holds_all(&first)).await;
    assert_eq!([running(&first, "in"), running(&second, "in")], [20, 0]);
    first.drain(Pace::default()).await;
    until("all have moved", || holds_all(&second) && running(&second, "in") == 20).await;
}

/// Goal: the only node that knows a bridge's position can stop as soon as another node has started.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_new_node_knows_the_bridge_position_once_it_has_started() {
    let broker = nats().await;
    let place = Place::new("informed");
    // The stream does not exist, so nothing is sent.
    let bridge = || Bridge::jetstream(broker.nats_url(), "chats").from_topics("/chats");
    let position = |node: &Node| node.bridges().remove(0).position;
    let first = place.node().bridge(bridge()).start().await.unwrap();
    until("the first node runs the bridge", || position(&first).is_some()).await;
    first.topic("/chats").unwrap().publish("waits").await.unwrap();
    let second = place.node().bridge(bridge()).start().await.unwrap();
    assert_eq!(position(&second), position(&first));
}
