//! Bridges to servers with permissions, limits and modes that are not the default.

use async_nats::jetstream::{self, stream};
use exosphere::{Bridge, Node, SubscriptionEvent};
use redis::{Cmd, aio::MultiplexedConnection, cmd};

use super::{
    faults::{connected, subscribe},
    redis_server, runs, text,
};
use crate::support::{Broker, Place, TIMEOUT, nats_server, require_program, until, within};

async fn nats_with(place: &Place, settings: &str) -> Broker {
    let file = place.dir().join("nats.conf");
    std::fs::write(&file, settings).unwrap();
    let arguments =
        ["-a", "127.0.0.1", "-p", "PORT", "-js", "-sd", ".", "-c", file.to_str().unwrap()];
    Broker::start(nats_server(), &arguments).await
}

async fn start(place: &Place, bridge: Bridge) -> Node {
    let node = place.node().bridge(bridge.name("it")).start().await.unwrap();
    until("the bridge is connected", || runs(&node, "it")).await;
    node
}

fn url(broker: &Broker) -> String {
    format!("redis://127.0.0.1:{}", broker.port)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_forbidden_or_full_subject_stops_no_other_and_repeats_nothing() {
    let place = Place::new("forbidden");
    let users = r#"no_auth_user: chat, authorization { users: [{ user: chat, password: p, permissions: { publish: { deny: ["chat.secret"] } } }] }"#;
    let broker = nats_with(&place, users).await;
    let config = stream::Config {
        name: "chats".into(),
        subjects: vec!["chat.*".into()],
        max_messages_per_subject: 2,
        discard: stream::DiscardPolicy::New,
        discard_new_per_subject: true,
        ..Default::default()
    };
    let client = async_nats::connect(broker.nats_url()).await.unwrap();
    let mut stream = jetstream::new(client).create_stream(config).await.unwrap();
    for (bridge, sent, refused) in [
        (Bridge::jetstream(broker.nats_url(), "chats"), 4, 2),
        (Bridge::nats(broker.nats_url(), "{topic}"), 6, 1),
    ] {
        let node = start(&Place::new("forbidden"), bridge.from_topics("/chat/*")).await;
        for room in ["a", "secret", "a", "a", "b", "c"] {
            node.topic(&format!("/chat/{room}")).unwrap().publish("m").await.unwrap();
        }
        let counts = || node.bridges().first().map(|report| (report.messages, report.refused));
        until("the others are sent", || counts() == Some((sent, refused))).await;
        assert!(runs(&node, "it"));
        if sent == 4 {
            assert_eq!(stream.info().await.unwrap().state.messages, 4);
        }
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_backlog_of_large_messages_comes_once_and_in_order_within_the_limits_of_the_server() {
    let place = Place::new("backlog");
    let limits = "max_pending: 16MB, jetstream { limits { max_request_batch: 7 } }";
    let broker = nats_with(&place, limits).await;
    let context = jetstream::new(async_nats::connect(broker.nats_url()).await.unwrap());
    context
        .create_stream(stream::Config { name: "orders".into(), ..Default::default() })
        .await
        .unwrap();
    let order =
        |number: usize| format!("{number} {}", "x".repeat(if number < 40 { 900_000 } else { 0 }));
    for number in 0..100 {
        context.publish("orders", order(number).into()).await.unwrap().await.unwrap();
    }
    let bridge = Bridge::jetstream(broker.nats_url(), "orders").into_topic("/orders").from_oldest();
    let mut limits = exosphere::Limits::default();
    limits.topic_bytes = 64 << 20;
    let node = place
        .node()
        .limits(limits)
        .history("/orders", exosphere::History { bytes: 64 << 20, ..Default::default() });
    let node = node.bridge(bridge).start().await.unwrap();
    let mut orders = node.topic("/orders").unwrap().subscribe(exosphere::StartAt::Oldest);
    for number in 0..100 {
        assert!(text(&mut orders).await == order(number), "order {number} is next");
    }
    until("each is counted once", || node.bridges()[0].messages == 100).await;
    assert_eq!(node.bridges()[0].last_error, None);
}

async fn add(redis: &mut MultiplexedConnection, id: &str, text: &str) {
    cmd("XADD").arg("orders").arg(id).arg("message").arg(text).exec_async(redis).await.unwrap();
}

/// Goal: a new stream may have the ids of a deleted one, and a stream that was replaced unseen leaves a gap.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_stream_that_is_made_anew_loses_nothing_in_silence() {
    let broker = redis_server().await;
    let (place, mut redis) = (Place::new("anew"), connected(&broker).await);
    let node =
        start(&place, Bridge::redis_stream(url(&broker), "orders").into_topic("/orders")).await;
    let mut orders = subscribe(&node, "/orders");
    for generation in ["old", "new"] {
        for id in ["1-0", "2-0"] {
            add(&mut redis, id, generation).await;
            match within(TIMEOUT, "a message comes", orders.next()).await {
                Some(SubscriptionEvent::Message(got)) => {
                    assert_eq!(got.message.as_text(), Some(generation))
                }
                // A bridge that was held up cannot know what the old stream had in the end.
                Some(SubscriptionEvent::Gap(_)) if (generation, id) == ("new", "1-0") => {
                    assert_eq!(text(&mut orders).await, generation)
                }
                other => panic!("{other:?}"),
            }
        }
        if generation == "old" {
            cmd("DEL").arg("orders").exec_async(&mut redis).await.unwrap();
            super::faults::has(
                &mut redis,
                &format!("exosphere:{}:it", place.cluster()),
                r#""generation":1"#,
            )
            .await;
        }
    }
    let mut replace = redis::pipe();
    replace
        .atomic()
        .cmd("XADD")
        .arg(&["orders", "3-0", "message", "lost"])
        .cmd("DEL")
        .arg("orders");
    replace
        .cmd("XADD")
        .arg(&["orders", "4-0", "message", "next"])
        .exec_async(&mut redis)
        .await
        .unwrap();
    let gap = within(TIMEOUT, "a gap comes", orders.next()).await;
    assert!(matches!(gap, Some(SubscriptionEvent::Gap(_))), "{gap:?}");
    assert_eq!(text(&mut orders).await, "next");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_large_oldest_entry_is_not_read_again_with_each_new_one() {
    let broker = redis_server().await;
    let (place, mut redis) = (Place::new("traffic"), connected(&broker).await);
    add(&mut redis, "*", &"x".repeat(900_000)).await;
    add(&mut redis, "*", "short").await;
    let node =
        start(&place, Bridge::redis_stream(url(&broker), "orders").into_topic("/orders")).await;
    let mut orders = subscribe(&node, "/orders");
    for _ in 0..50 {
        add(&mut redis, "*", "short").await;
        text(&mut orders).await;
    }
    let stats: redis::InfoDict = cmd("INFO").arg("stats").query_async(&mut redis).await.unwrap();
    let bytes: usize = stats.get("total_net_output_bytes").unwrap();
    assert!(bytes < 10_000_000, "{bytes}");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_bridge_writes_to_redis_in_cluster_mode_and_waits_while_the_key_has_another_type() {
    require_program("redis-server");
    let bus = crate::support::reserved_addr().port().to_string();
    let arguments = [
        "--port",
        "PORT",
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus,
    ];
    let broker = Broker::start("redis-server".into(), &arguments).await;
    let (place, mut redis) = (Place::new("slots"), connected(&broker).await);
    cmd("CLUSTER").arg(&["ADDSLOTSRANGE", "0", "16383"]).exec_async(&mut redis).await.unwrap();
    let node =
        start(&place, Bridge::redis_stream(url(&broker), "chats").from_topics("/chats")).await;
    cmd("SET").arg("chats").arg("a text").exec_async(&mut redis).await.unwrap();
    node.topic("/chats").unwrap().publish_once("key", "kept").await.unwrap();
    until("the bridge says why it waits", || {
        node.bridges()[0].last_error.as_ref().is_some_and(|why| why.contains("not a stream"))
    })
    .await;
    cmd("DEL").arg("chats").exec_async(&mut redis).await.unwrap();
    until("the message is sent", || node.bridges()[0].messages == 1).await;
    assert_eq!(cmd("XLEN").arg("chats").query_async::<u8>(&mut redis).await.unwrap(), 1);
}

#[cfg(feature = "socketio")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_sentinel_is_named_as_the_cause() {
    require_program("redis-server");
    let place = Place::new("sentinel");
    let file = place.dir().join("sentinel.conf");
    std::fs::write(&file, "").unwrap();
    let arguments = [file.to_str().unwrap(), "--sentinel", "--port", "PORT", "--bind", "127.0.0.1"];
    let broker = Broker::start("redis-server".into(), &arguments).await;
    let node = place.node().bridge(Bridge::socket_io_emitter(url(&broker))).start().await.unwrap();
    until("the bridge says why", || {
        node.bridges()[0].last_error.as_ref().is_some_and(|why| why.contains("Sentinel"))
    })
    .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_password_of_redis_may_have_the_separators_of_a_url() {
    let broker = redis_server().await;
    let mut redis = connected(&broker).await;
    for password in ["a/b", "a#b", "12?b@c"] {
        cmd("CONFIG").arg(("SET", "requirepass", password)).exec_async(&mut redis).await.unwrap();
        let url = format!("redis://:{password}@127.0.0.1:{}/1", broker.port);
        start(&Place::new("password"), Bridge::redis_stream(url, "a").into_topic("/a")).await;
    }
}

/// Method: the bridge's key gets an earlier value, or none, as on a replica that was behind.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn entries_that_a_failover_of_redis_has_lost_are_reported_as_that() {
    let broker = redis_server().await;
    for has_key in [true, false] {
        let (place, mut redis) = (Place::new("behind"), connected(&broker).await);
        let bridge = Bridge::redis_stream(url(&broker), "chats").from_topics("/chats");
        let node = start(&place, bridge).await;
        let (key, chats) =
            (format!("exosphere:{}:it", place.cluster()), node.topic("/chats").unwrap());
        chats.publish("replicated").await.unwrap();
        until("it is sent", || node.bridges()[0].messages == 1).await;
        let earlier: Vec<u8> = cmd("GET").arg(&key).query_async(&mut redis).await.unwrap();
        chats.publish("lost").await.unwrap();
        until("it is dropped", || node.look(|core| core.replica().topics().messages() == 0)).await;
        let rewind = if has_key { Cmd::set(&key, earlier) } else { Cmd::del(&key) };
        rewind.exec_async(&mut redis).await.unwrap();
        chats.publish("next").await.unwrap();
        until("the bridge goes on", || node.bridges()[0].messages == 3).await;
        let why = node.bridges().remove(0).last_error.unwrap();
        assert!(why.contains("failover"), "{why}");
    }
}
