//! Bridges between topics and streams, with real servers of NATS and Redis on loopback.
//!
//! `ROUNDS=20` kills 20 nodes, or leaders of JetStream, under load.

mod faults;
mod restarts;
mod servers;

use std::{collections::BTreeMap, time::Duration};

use async_nats::jetstream::{self, consumer, message::PublishMessage, stream};
use exosphere::{
    Bridge, Builder, Control, Message, Node, Role, StartAt, StartError, Subscription,
    SubscriptionEvent,
};
use futures_util::StreamExt;
use redis::cmd;
use tokio::{runtime::Runtime, sync::watch, task::JoinHandle};

use crate::support::{
    Broker, Place, TIMEOUT, limit, nats_server, now, request, require_program, reserved_addr,
    rounds, sees, spawn, until, within,
};

/// The time limit for another node to run the bridges of one that has died.
const TAKEOVER: Duration = Duration::from_secs(2);

/// The time limit for one publish call. It is less than the seconds that a JetStream leader election takes.
const PUBLISH: Duration = Duration::from_secs(1);

/// A node with its own threads, so that a test can kill it without notice to its peers.
struct Mortal {
    node: Node,
    runtime: Option<Runtime>,
}

impl Mortal {
    async fn start(builder: Builder) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let node = runtime.spawn(builder.start()).await.unwrap().unwrap();
        Self { node, runtime: Some(runtime) }
    }
}

impl Drop for Mortal {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Returns whether a node runs a bridge, and is connected to its broker.
fn runs(node: &Node, bridge: &str) -> bool {
    let bridges = node.bridges();
    bridges.iter().any(|it| it.name == bridge && it.state == "connected")
}

/// Waits until exactly one of the nodes runs a bridge.
async fn one_runs(nodes: &[Mortal], bridge: &str) {
    let running = || nodes.iter().filter(|it| runs(&it.node, bridge)).count();
    until("one node runs the bridge", || running() == 1).await;
}

async fn redis_server() -> Broker {
    let arguments = ["--port", "PORT", "--bind", "127.0.0.1", "--save", ""];
    require_program("redis-server");
    Broker::start("redis-server".into(), &arguments).await
}

async fn nats() -> Broker {
    let arguments = ["-a", "127.0.0.1", "-p", "PORT", "-js", "-sd", "."];
    Broker::start(nats_server(), &arguments).await
}

/// A direct client of a broker, which stands in for another application.
#[derive(Clone)]
enum Other {
    Redis(redis::aio::MultiplexedConnection),
    JetStream(jetstream::Context),
}

impl Other {
    async fn redis(broker: &Broker) -> Self {
        Self::Redis(crate::cluster::outages::connect_to_redis(broker).await)
    }

    /// Creates streams that have this many replicas.
    async fn jetstream(brokers: &[Broker]) -> Self {
        let urls: Vec<_> = brokers.iter().map(Broker::nats_url).collect();
        let client = async_nats::connect(urls).await.unwrap();
        // Only an election loses requests, which must then be repeated soon.
        let timeout = Duration::from_secs(if brokers.len() > 1 { 1 } else { 15 });
        let context = jetstream::ContextBuilder::new().timeout(timeout).build(client);
        for name in ["orders", "chats"] {
            let num_replicas = brokers.len();
            let config =
                || stream::Config { name: name.into(), num_replicas, ..Default::default() };
            // Several servers need a while to become one cluster.
            within(TIMEOUT, "the stream is created", async {
                while context.get_or_create_stream(config()).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            })
            .await;
        }
        Self::JetStream(context)
    }

    async fn add(&mut self, text: String) {
        match self {
            Self::Redis(redis) => {
                let mut add = cmd("XADD");
                add.arg("orders")
                    .arg("*")
                    .arg("message")
                    .arg(text)
                    .exec_async(redis)
                    .await
                    .unwrap();
            }
            Self::JetStream(context) => {
                // The server may be about to elect a leader.
                let id = format!("order {text}");
                let message = || PublishMessage::build().payload(text.clone().into());
                let add = async || {
                    let publish = message().message_id(&id);
                    context.send_publish("orders", publish).await?.await
                };
                while add().await.is_err() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    /// Returns how often each number is in the stream `chats`.
    async fn chats(&mut self) -> BTreeMap<u64, usize> {
        let texts: Vec<String> = match self {
            Self::Redis(redis) => {
                let mut range = cmd("XRANGE");
                let range = range.arg("chats").arg("-").arg("+").query_async(redis);
                let entries: Vec<(String, Vec<(String, String)>)> = range.await.unwrap();
                let fields = entries.into_iter().flat_map(|(_, fields)| fields);
                fields.filter(|(name, _)| name == "message").map(|(_, text)| text).collect()
            }
            Self::JetStream(context) => loop {
                if let Ok(texts) = read_chats(context).await {
                    break texts;
                }
            },
        };
        let mut counts = BTreeMap::new();
        texts.iter().for_each(|text| *counts.entry(text.parse().unwrap()).or_default() += 1);
        counts
    }
}

/// Reads the stream `chats`. Fails during a leader election.
async fn read_chats(context: &jetstream::Context) -> Result<Vec<String>, async_nats::Error> {
    let stream = context.get_stream("chats").await?;
    // A server that waits for acknowledgements sends no more than 1,000 messages.
    let ack_policy = consumer::AckPolicy::None;
    let config = consumer::pull::Config { ack_policy, ..Default::default() };
    let consumer = stream.create_consumer(config).await?;
    let mut messages = consumer.fetch().max_messages(100_000).messages().await?;
    let mut texts = Vec::new();
    while let Some(message) = messages.next().await {
        texts.push(String::from_utf8(message?.payload.to_vec())?);
    }
    Ok(texts)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn redis_bridges_deliver_each_message_once_in_both_directions_while_nodes_die_in_time() {
    let broker = redis_server().await;
    let url = format!("redis://127.0.0.1:{}", broker.port);
    let bridge = |stream| Bridge::redis_stream(&url, stream);
    survive_deaths(&bridge, Other::redis(&broker).await).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn jetstream_bridges_deliver_each_message_once_in_both_directions_while_nodes_die_in_time() {
    let broker = nats().await;
    let url = broker.nats_url();
    let bridge = |stream| Bridge::jetstream(&url, stream).subject(stream);
    let other = Other::jetstream(std::slice::from_ref(&broker)).await;
    survive_deaths(&bridge, other).await;
}

/// Goal: nodes that run the bridges die under load, and each message arrives once on the other side.
async fn survive_deaths(bridge: &dyn Fn(&'static str) -> Bridge, other: Other) {
    let place = Place::new("bridges");
    let start = || {
        let into = bridge("orders").into_topic("/orders").name("in");
        let out = bridge("chats").from_topics("/chats").name("out");
        // The takeover is timed, so these links break as soon as real ones.
        let builder = place.node().link_timeout(Duration::from_millis(1_450));
        Mortal::start(builder.bridge(into).bridge(out))
    };
    let steady = place.node().start().await.unwrap();
    let mut mortals = vec![start().await, start().await];
    sees(&steady, 3).await;
    let mut orders = steady.topic("/orders").unwrap().subscribe(StartAt::Now);
    one_runs(&mortals, "in").await;

    let load = Load::start(&steady, other.clone());
    let mut seen = BTreeMap::<u64, usize>::new();
    for round in 0..rounds(2) {
        // Catch up with the load. Otherwise many rounds leave more messages unread than a topic keeps.
        // Do not wait for further ones: the kill must come right after the last node has joined.
        let enough = (seen.len() + 200).max(*load.progress.borrow());
        while seen.len() < enough {
            count_next(&mut orders, &mut seen).await;
        }
        let name = ["in", "out"][round % 2];
        one_runs(&mortals, name).await;
        let victim = mortals.iter().position(|it| runs(&it.node, name)).unwrap();
        drop(mortals.remove(victim));
        let killed = now();
        until("the other node takes over", || runs(&mortals[0].node, name)).await;
        let taken = killed.elapsed();
        println!("taken over after {taken:?}");
        assert!(taken <= limit(TAKEOVER), "{taken:?}");
        mortals.push(start().await);
    }
    load.arrives(orders, seen, other).await;
}

/// Load in both directions: numbers added to the stream `orders`, or published to the topic `/chats`.
struct Load {
    stop: watch::Sender<bool>,
    added: JoinHandle<usize>,
    /// How many numbers were added to the stream so far.
    progress: watch::Receiver<usize>,
    /// The task that publishes. It returns the number of messages, and the duration of the slowest call.
    published: JoinHandle<(usize, Duration)>,
}

impl Load {
    fn start(node: &Node, mut other: Other) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (chats, is_over) = (node.topic("/chats").unwrap(), stopped.clone());
        let (counted, progress) = watch::channel(0);
        let added = spawn(async move {
            let mut count = 0;
            while !*is_over.borrow() {
                other.add(count.to_string()).await;
                count += 1;
                counted.send_replace(count);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            count
        });
        let published = spawn(async move {
            let (mut count, mut slowest) = (0, Duration::ZERO);
            while !*stopped.borrow() {
                let since = now();
                drop(chats.publish(count.to_string()).await.unwrap());
                slowest = slowest.max(since.elapsed());
                count += 1;
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            (count, slowest)
        });
        Self { stop, added, progress, published }
    }

    /// Ends the load, and checks that each number arrives once on the other side, and that no publisher had to
    /// wait for the broker.
    async fn arrives(
        self,
        mut orders: Subscription,
        mut seen: BTreeMap<u64, usize>,
        mut other: Other,
    ) {
        self.stop.send_replace(true);
        let (added, (published, slowest)) =
            (self.added.await.unwrap(), self.published.await.unwrap());
        println!("{added} messages in, {published} out, the slowest publish took {slowest:?}");
        assert!(slowest <= limit(PUBLISH), "{slowest:?}");
        while seen.len() < added {
            count_next(&mut orders, &mut seen).await;
        }
        assert!(seen.values().all(|times| *times == 1), "{seen:?}");
        within(TIMEOUT, "the stream has everything", async {
            while other.chats().await.len() < published {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
        let chats = other.chats().await;
        assert!(chats.values().all(|times| *times == 1), "{chats:?}");
    }
}

/// Goal: messages wait while JetStream elects a new leader, and each arrives once.
///
/// Method: kill the server that leads the streams, under load.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn bridges_survive_a_jetstream_leader_election_in_time() {
    let server = nats_server();
    let mut brokers = nats_cluster(server).await;
    let other = Other::jetstream(&brokers).await;
    let url = brokers.iter().map(Broker::nats_url).collect::<Vec<_>>().join(",");
    let bridge = |stream| Bridge::jetstream(&url, stream).subject(stream);
    let builder = Place::new("leader").node().bridge(bridge("orders").into_topic("/orders"));
    let builder = builder.bridge(bridge("chats").from_topics("/chats"));
    let node = builder.start().await.unwrap();
    let are_connected = || node.bridges().iter().all(|it| it.state == "connected");
    until("both are connected", are_connected).await;
    let mut orders = node.topic("/orders").unwrap().subscribe(StartAt::Now);
    let load = Load::start(&node, other.clone());
    let mut seen = BTreeMap::new();
    for round in 0..rounds(1) {
        let enough = seen.len() + 100;
        while seen.len() < enough {
            count_next(&mut orders, &mut seen).await;
        }
        let Other::JetStream(context) = &other else { unreachable!("the broker is JetStream") };
        let leader = &mut brokers[leader(context, ["orders", "chats"][round % 2]).await];
        leader.kill().await;
        let (killed, enough) = (now(), seen.len() + 100);
        while seen.len() < enough {
            count_next(&mut orders, &mut seen).await;
        }
        println!("messages flow again after {:?}", killed.elapsed());
        leader.restart().await;
    }
    load.arrives(orders, seen, other).await;
}

/// Returns the index of the server that leads a stream. First waits until all replicas have caught up, so that one
/// can take over when the test kills the leader.
async fn leader(context: &jetstream::Context, stream: &str) -> usize {
    let all_current = async {
        loop {
            if let Ok(stream) = context.get_stream(stream).await
                && let Some(cluster) = &stream.cached_info().cluster
                && let Some(leader) = &cluster.leader
                && cluster.replicas.iter().filter(|it| it.current && !it.offline).count() == 2
            {
                return leader.parse().unwrap();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(TIMEOUT, "all replicas have caught up", all_current).await
}

/// Starts three servers whose names are their numbers.
async fn nats_cluster(server: std::path::PathBuf) -> Vec<Broker> {
    let routes = [(); 3].map(|()| format!("nats://{}", reserved_addr()));
    let mut brokers = Vec::new();
    for (number, route) in routes.iter().enumerate() {
        let (number, routes) = (number.to_string(), routes.join(","));
        let mut arguments = vec!["-a", "127.0.0.1", "-p", "PORT", "-js", "-sd", ".", "-n", &number];
        arguments.extend(["-cluster_name", "test", "-cluster", route, "-routes", &routes]);
        brokers.push(Broker::start(server.clone(), &arguments).await);
    }
    brokers
}

async fn count_next(orders: &mut Subscription, seen: &mut BTreeMap<u64, usize>) {
    *seen.entry(text(orders).await.parse().unwrap()).or_default() += 1;
}

/// Returns the text of the next message.
async fn text(messages: &mut Subscription) -> String {
    match within(TIMEOUT, "a message comes", messages.next()).await {
        Some(SubscriptionEvent::Message(it)) => it.message.as_text().unwrap().to_owned(),
        other => panic!("{other:?}"),
    }
}

/// Goal: entries that the broker trimmed before the bridge read them are reported, and the rest arrive.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_trimmed_stream_is_reported_as_a_gap() {
    let redis = redis_server().await;
    let nats = nats().await;
    let place = Place::new("trimmed");
    let urls = [redis.port, nats.port].map(|port| format!("127.0.0.1:{port}"));
    let start = async || {
        let redis = Bridge::redis_stream(format!("redis://{}", urls[0]), "orders");
        let nats = Bridge::jetstream(format!("nats://{}", urls[1]), "orders");
        let builder = place.node().bridge(redis.into_topic("/redis").name("redis"));
        let node = builder.bridge(nats.into_topic("/nats").name("nats")).start().await.unwrap();
        let topics = ["/redis", "/nats"].map(|it| node.topic(it).unwrap().subscribe(StartAt::Now));
        until("both are connected", || runs(&node, "redis") && runs(&node, "nats")).await;
        (node, topics)
    };
    let mut others =
        [Other::redis(&redis).await, Other::jetstream(std::slice::from_ref(&nats)).await];
    let (node, mut topics) = start().await;
    for (other, topic) in others.iter_mut().zip(&mut topics) {
        other.add("first".into()).await;
        assert_eq!(text(topic).await, "first");
        faults::has_position_at_first_entry(other, &place).await;
    }
    node.shutdown().await;
    for other in &mut others {
        for number in 0..30 {
            other.add(number.to_string()).await;
        }
        match other {
            Other::Redis(redis) => {
                let mut trim = cmd("XTRIM");
                trim.arg("orders").arg("MAXLEN").arg(10).exec_async(redis).await.unwrap();
            }
            Other::JetStream(context) => {
                let stream = context.get_stream("orders").await.unwrap();
                let config = stream.cached_info().config.clone();
                let config = stream::Config { max_messages: 10, ..config };
                context.update_stream(config).await.unwrap();
            }
        }
    }
    let (node, mut topics) = start().await;
    for topic in &mut topics {
        let gap = within(TIMEOUT, "the gap comes", topic.next()).await;
        assert!(matches!(gap, Some(SubscriptionEvent::Gap(_))), "{gap:?}");
        for number in 20..30 {
            assert_eq!(text(topic).await, number.to_string());
        }
    }
    until("the gaps are counted", || node.bridges().iter().all(|bridge| bridge.gaps > 0)).await;
    for bridge in node.bridges() {
        assert_eq!((bridge.gaps, bridge.lost), (1, 20), "{bridge:?}");
        let error = bridge.last_error.unwrap();
        assert!(error.starts_with("20 messages are lost: "), "{error}");
    }
}

/// Goal: two clusters share a topic through the streams of a broker, and no message loops between them.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn two_clusters_share_topics() {
    let broker = redis_server().await;
    let url = format!("redis://127.0.0.1:{}", broker.port);
    let places = [Place::new("east"), Place::new("west")];
    let mut nodes = Vec::new();
    for (place, [own, other]) in places.iter().zip([["east", "west"], ["west", "east"]]) {
        let out = Bridge::redis_stream(&url, own).from_topics("/chat/*").name("out");
        let into = Bridge::redis_stream(&url, other).into_topic("{topic}").name("in");
        let node = place.node().bridge(out).bridge(into).start().await.unwrap();
        until("both are connected", || runs(&node, "out") && runs(&node, "in")).await;
        nodes.push(node);
    }
    let rooms = nodes.iter().map(|node| node.topics("/chat/*").unwrap().subscribe(StartAt::Now));
    let mut rooms: Vec<_> = rooms.collect();
    for (number, node) in nodes.iter().cycle().take(6).enumerate() {
        let message = match number % 3 {
            0 => Message::binary(number.to_string().into_bytes()),
            _ => Message::text(number.to_string()),
        };
        node.topic(&format!("/chat/{number}")).unwrap().publish(message.clone()).await.unwrap();
        for room in &mut rooms {
            match within(TIMEOUT, "the message comes", room.next()).await {
                Some(SubscriptionEvent::Message(it)) => {
                    assert_eq!(
                        (it.topic.as_str(), &it.message),
                        (&*format!("/chat/{number}"), &message)
                    );
                }
                other => panic!("{other:?}"),
            }
        }
    }
    for node in &nodes {
        until("all are counted", || node.bridges().iter().all(|bridge| bridge.messages >= 3)).await;
        let counts: Vec<_> = node.bridges().into_iter().map(|it| it.messages).collect();
        assert_eq!(counts, [3, 3]);
    }
}

/// Goal: publishers do not wait for a broker that is down. Their messages reach it later.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn messages_wait_for_a_broker_that_is_down() {
    let mut redis = redis_server().await;
    let mut nats = nats().await;
    drop(Other::jetstream(std::slice::from_ref(&nats)).await);
    redis.kill().await;
    nats.kill().await;
    let place = Place::new("away");
    let redis_url = format!("redis://127.0.0.1:{}", redis.port);
    let nats_url = nats.nats_url();
    let node = place
        .node()
        .bridge(Bridge::redis_stream(redis_url, "chats").from_topics("/chats").name("redis"))
        .bridge(Bridge::jetstream(nats_url, "chats").from_topics("/chats").name("nats"))
        .start();
    let node = within(TIMEOUT, "the node starts without brokers", node).await.unwrap();
    until("the errors are known", || node.bridges().iter().all(|it| it.last_error.is_some())).await;
    assert!(node.bridges().iter().all(|it| it.state == "retrying"));
    let chats = node.topic("/chats").unwrap();
    for number in 0..100 {
        chats.publish(number.to_string()).await.unwrap();
    }
    redis.restart().await;
    nats.restart().await;
    until("all were sent", || node.bridges().iter().all(|it| it.messages == 100)).await;
    let nats = async_nats::connect(format!("127.0.0.1:{}", nats.port)).await.unwrap();
    for mut other in [Other::redis(&redis).await, Other::JetStream(jetstream::new(nats))] {
        assert_eq!(other.chats().await, (0..100).map(|number| (number, 1)).collect());
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nats_subjects_are_bridged_to_and_from_topics() {
    let broker = nats().await;
    let url = broker.nats_url();
    let place = Place::new("subjects");
    let node = place
        .node()
        .bridge(Bridge::nats(&url, "orders.>").into_topic("/shop{topic}"))
        .bridge(Bridge::nats(&url, "out.{topic}").from_topics("/chat/*").name("out"))
        .start()
        .await
        .unwrap();
    let name = "orders-into-shop-topic";
    until("both are connected", || runs(&node, name) && runs(&node, "out")).await;
    let mut orders = node.topic("/shop/orders/eu").unwrap().subscribe(StartAt::Now);
    let client = async_nats::connect(format!("127.0.0.1:{}", broker.port)).await.unwrap();
    client.publish("orders.eu", "17".into()).await.unwrap();
    assert_eq!(text(&mut orders).await, "17");
    let mut chats = client.subscribe("out.>").await.unwrap();
    // The "no responders" reply proves that the server has processed the subscription above.
    client.request("nobody", "".into()).await.unwrap_err();
    node.topic("/chat/a b").unwrap().publish("hi").await.unwrap();
    let message = within(TIMEOUT, "the message comes", chats.next()).await.unwrap();
    assert_eq!((&*message.subject, &message.payload[..]), ("out.chat.a%20b", &b"hi"[..]));
    until("the message is counted", || node.bridges()[1].messages == 1).await;
    operators_see(&node).await;
}

/// Goal: the HTTP API and the metrics show both bridges of a node, each with one message.
async fn operators_see(node: &Node) {
    const TOKEN: &str = "a token of this test's own";
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, served) = (listener.local_addr().unwrap(), node.clone());
    let control = Control::new().token("test", Role::Read, TOKEN);
    spawn(async move { served.serve_control_listener(listener, control).await.unwrap() });
    let token = format!("Authorization: Bearer {TOKEN}");
    let listed = request(addr, "GET", "/api/v1/bridges", &[&token], b"").await.body;
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let metrics = request(addr, "GET", "/metrics", &[&token], b"").await.body;
    for (bridge, name) in node.bridges().iter().zip(["orders-into-shop-topic", "out"]) {
        let shown = listed["items"].as_array().unwrap().iter().find(|it| it["name"] == name);
        assert_eq!(shown, Some(&serde_json::to_value(bridge).unwrap()));
        for (metric, value) in [("connected", 1), ("messages_total", 1), ("lost_total", 0)] {
            let line = format!("exosphere_bridge_{metric}{{bridge=\"{name}\"}} {value}\n");
            assert!(metrics.contains(&line), "{line}{metrics}");
        }
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn an_invalid_bridge_is_reported_without_its_password() {
    let place = Place::new("invalid");
    let redis = |url: &str| Bridge::redis_stream(url, "orders");
    let local = "redis://127.0.0.1:1";
    let twice = place.node().bridge(redis(local).into_topic("/a").name("x"));
    let cases = [
        (
            place.node().bridge(redis("mqtt://me:p4ss@host").into_topic("/a")),
            "expected redis://HOST",
        ),
        (place.node().bridge(redis("redis://").into_topic("/a")), "invalid URL redis://"),
        (place.node().bridge(redis(local)), "call `Bridge::into_topic` or `Bridge::from_topics`"),
        (place.node().bridge(redis(local).into_topic("a//b")), "invalid topic name"),
        (place.node().bridge(redis(local).from_topics("/a/{b")), "is invalid"),
        (place.node().bridge(redis(local).into_topic("/a").name("a b")), "set `Bridge::name`"),
        (twice.bridge(redis(local).into_topic("/b").name("x")), "its name is taken"),
        (
            place.node().bridge(Bridge::nats("nats://me:p4ss@host", "a.>").from_topics("/a")),
            "not a subject of NATS",
        ),
    ];
    for (builder, expected) in cases {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(error, StartError::InvalidBridge { .. }), "{error:?}");
        let said = error.to_string();
        assert!(said.contains(expected) && !said.contains("p4ss"), "{said}");
    }
}
