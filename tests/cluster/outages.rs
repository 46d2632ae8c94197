//! Three nodes under load, whose backplane is switched over or restarted as its operators would do it.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{Node, PublishError, StartAt, SubscriptionEvent};
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection, cmd};
use rustix::process::Signal;

use crate::support::{
    Broker, Place, Relay, TIMEOUT, limit, nats_server, now, require_program, reserved_addr, sees,
    spawn, until, within,
};

/// Connects to Redis. A busy machine can exceed the client's default timeouts, which are at most a second.
pub(crate) async fn connect_to_redis(broker: &Broker) -> MultiplexedConnection {
    let client = redis::Client::open(("127.0.0.1", broker.port)).unwrap();
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(TIMEOUT))
        .set_response_timeout(Some(TIMEOUT));
    client.get_multiplexed_async_connection_with_config(&config).await.unwrap()
}

/// How many messages each node has published, and how many of them each node has received.
#[derive(Default)]
struct Counts {
    published: [u64; 3],
    received: [[u64; 3]; 3],
}

struct Loaded {
    nodes: Vec<Node>,
    counts: Arc<Mutex<Counts>>,
}

impl Loaded {
    async fn start(place: &Place, url: &str) -> Self {
        let (mut nodes, counts) = (Vec::new(), Arc::<Mutex<Counts>>::default());
        for _ in 0..3 {
            nodes.push(place.node().backplane(url).start().await.unwrap());
        }
        for (at, node) in nodes.iter().enumerate() {
            sees(node, 3).await;
            let (mut events, counts) =
                (node.topic("/load").unwrap().subscribe(StartAt::Now), Arc::clone(&counts));
            spawn(async move {
                while let Some(event) = events.next().await {
                    let SubscriptionEvent::Message(published) = event else { panic!("{event:?}") };
                    let (from, number): (usize, u64) = published.message.parse_json().unwrap();
                    let received = &mut counts.lock().unwrap().received[at][from];
                    assert_eq!(
                        number, *received,
                        "node {at} gets each message of node {from} once"
                    );
                    *received += 1;
                }
            });
        }
        for (at, node) in nodes.iter().enumerate() {
            let (topic, counts) = (node.topic("/load").unwrap(), Arc::clone(&counts));
            let node = node.clone();
            spawn(async move {
                let works = || node.report().warnings.iter().all(|it| it.kind != "minority");
                for number in 0..u64::MAX {
                    // All nodes stop while the broker is away.
                    while let Err(error) = topic.publish(format!("[{at},{number}]")).await {
                        assert!(matches!(error, PublishError::NotReady), "{error}");
                        until("the node goes on", works).await;
                    }
                    counts.lock().unwrap().published[at] += 1;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }
        Self { nodes, counts }
    }

    /// Waits until all nodes have all messages, and the next 100 of each.
    async fn flows(&self, what: &str) {
        let (since, published) = (now(), self.counts.lock().unwrap().published);
        let has = |more: u64| {
            let received = self.counts.lock().unwrap().received;
            received.iter().all(|received| {
                received.iter().zip(published).all(|(&got, sent)| got > sent + more)
            })
        };
        until(what, || has(100)).await;
        println!("{what}: {:?}", since.elapsed());
        assert!(since.elapsed() < limit(Duration::from_secs(15)), "{what}");
    }
}

/// Goal: nodes leave a primary that has become a replica, although it keeps their connections.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_follow_a_switchover_of_redis() {
    follow_a_switchover("-hello").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_follow_a_switchover_of_redis_without_the_right_to_ask_for_its_role() {
    follow_a_switchover("-@dangerous").await;
}

async fn follow_a_switchover(forbidden: &str) {
    require_program("redis-server");
    let arguments =
        ["--port", "PORT", "--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0"];
    let user = ["--user", "app", "on", ">p4ss", "~*", "&*", "+@all", forbidden];
    let arguments = [&arguments[..], &user].concat();
    let primary = Broker::start("redis-server".into(), &arguments).await;
    let port = primary.port.to_string();
    let follows = [&arguments[..], &["--replicaof", "127.0.0.1", &port]].concat();
    let replica = Broker::start("redis-server".into(), &follows).await;
    let (relay, place) = (Relay::to(primary.port).await, Place::new("switchover"));
    let url = format!("redis://app:p4ss@127.0.0.1:{}", relay.port);
    let load = Loaded::start(&place, &url).await;
    load.flows("before").await;
    let mut operator = connect_to_redis(&primary).await;
    within(TIMEOUT, "the replica is online", async {
        while cmd("FAILOVER").exec_async(&mut operator).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    relay.switch(replica.port);
    let later = place.node().backplane(url).start().await.unwrap();
    let joined = async {
        for node in load.nodes.iter().chain([&later]) {
            sees(node, 4).await;
        }
    };
    within(limit(Duration::from_secs(15)), "a new node meets the others", joined).await;
    load.flows("after the switchover").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_with_one_url_go_through_a_rolling_restart_of_nats() {
    let program = nats_server();
    let routes = [(); 3].map(|()| format!("nats://{}", reserved_addr()));
    let mut servers = Vec::new();
    for own in &routes {
        let cluster = ["--cluster_name", "test", "--cluster", own, "--routes", &routes.join(",")];
        let arguments = [&["-a", "127.0.0.1", "-p", "PORT"][..], &cluster].concat();
        servers.push(Broker::start(program.clone(), &arguments).await);
    }
    let place = Place::new("rolling");
    let load = Loaded::start(&place, &servers[0].nats_url()).await;
    load.flows("before").await;
    for server in &mut servers {
        server.signal(Signal::USR2);
        load.flows("in lame duck mode").await;
        server.kill().await;
        load.flows("without the server").await;
        server.restart().await;
    }
    load.flows("after the restarts").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_meet_through_a_primary_and_a_replica_of_redis_in_cluster_mode() {
    require_program("redis-server");
    let start = async || {
        let bus = reserved_addr().port();
        let arguments =
            format!("--port PORT --bind 127.0.0.1 --cluster-enabled yes --cluster-port {bus}");
        let arguments: Vec<_> = arguments.split(' ').collect();
        let broker = Broker::start("redis-server".into(), &arguments).await;
        let operator = connect_to_redis(&broker).await;
        (broker, bus, operator)
    };
    let (primary, bus, mut operator) = start().await;
    let id: String = cmd("CLUSTER").arg("MYID").query_async(&mut operator).await.unwrap();
    let (replica, _, mut operator) = start().await;
    let meet = ("MEET", "127.0.0.1", primary.port, bus);
    cmd("CLUSTER").arg(meet).exec_async(&mut operator).await.unwrap();
    within(TIMEOUT, "the servers have met", async {
        while cmd("CLUSTER").arg(("REPLICATE", &id)).exec_async(&mut operator).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let place = Place::new("cluster-mode");
    let node = |port| place.node().backplane(format!("redis://127.0.0.1:{port}")).start();
    let _first = node(primary.port).await.unwrap();
    sees(&node(replica.port).await.unwrap(), 2).await;
}
