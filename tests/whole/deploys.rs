//! Goal: deploys lose nothing, also over slow links and with more data than they carry in a moment.
//!
//! Method: whole nodes are replaced as Kubernetes does it, by `/healthz` and a drain. `story.rs` draws the links, the
//! data and the actions from a seed, and `rules.rs` checks what nodes and clients show. `SEED=n` runs one seed.
//!
//! A run has one to three nodes with up to 2 MB of data. Links have up to about 100 ms of delay and 1 % loss, and carry
//! 250 kB to 5 MB a second.

mod long_runs;
mod narrow;
mod quiet;
mod rules;
mod senders;
pub(crate) mod site;
mod stops;
mod story;

use std::{sync::Arc, time::Duration};

use exosphere::{Builder, History, Node, Pace, StreamEnd, StreamEvent};

use self::site::get;
use super::{
    check_seeds,
    cluster::{Cluster, until},
    dice::Dice,
    excuses::{Ceilings, Excuse},
    net::NetConditions,
    now, simulate, simulate_isolated, spawn, variable,
};

/// How many nodes' warnings each excuse may cover in 100 seeds.
const CEILINGS: Ceilings = &[
    (Excuse::NodeDied, 200),
    (Excuse::CutOff, 150),
    (Excuse::GoodbyeLost, 10),
    (Excuse::TooFewNodes, 10),
];

#[test]
#[ignore = "full tier: slow"]
fn ready_age_and_gap_hold_through_any_deploys() {
    let Some(seed) = variable("SEED") else {
        return check_seeds(
            "deploys::ready_age_and_gap_hold_through_any_deploys",
            6,
            &["replaced", "received", "streams", "pushes"],
            CEILINGS,
        );
    };
    simulate(seed, story::run).lock().unwrap().conclude();
}

const ROOMS: usize = 250;

fn configure(builder: Builder) -> Builder {
    builder.history("/kept/{topic}", History::default())
}

/// Returns a cluster whose first node has 2.5 MB and a stream, and whose second node has just started.
async fn deploying(dice: Dice) -> Arc<Cluster> {
    let delay = Duration::from_millis(50);
    let cluster = Cluster::new(
        2,
        NetConditions { delay: (delay, delay), lost: 10, ..NetConditions::CALM },
        dice,
    );
    cluster.net.set_bandwidth(250_000);
    cluster.try_start(0, configure).await.unwrap();
    let old = cluster.node(0);
    for room in 0..ROOMS {
        old.topic(&format!("/kept/{room}")).unwrap().publish("x".repeat(10_000)).await.unwrap();
    }
    old.cluster().stream("answer").unwrap().start().await.unwrap().finish().await.unwrap();
    let seed = old.addr().to_string();
    cluster.try_start(1, |builder| configure(builder).seed(seed)).await.unwrap();
    cluster
}

fn rooms(node: &Node) -> usize {
    let has_message = |room: &usize| {
        !node.topic(&format!("/kept/{room}")).unwrap().history(None, 1).messages.is_empty()
    };
    (0..ROOMS).filter(has_message).count()
}

#[test]
fn a_node_is_ready_and_answers_for_streams_only_once_it_has_caught_up() {
    simulate_isolated(1, async |dice| {
        let cluster = deploying(dice).await;
        let new = cluster.node(1);
        for target in ["/healthz", "/room?X-Atmosphere-Transport=long-polling"] {
            let (status, reason) = get(&new, target).await;
            assert!(status == 503 && reason.contains("catching up"), "{target}: {status} {reason}");
        }
        let stream = new.cluster().stream("answer").unwrap();
        let ready = async {
            while get(&new, "/healthz").await.0 != 200 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            rooms(&new)
        };
        let (reader, rooms) = tokio::join!(stream.read(), ready);
        assert_eq!((reader.is_some(), rooms), (true, ROOMS));
    });
}

/// Goal: a node reads a member's record long before its goodbye, and does not report that member in between.
#[test]
fn a_node_that_catches_up_misses_no_member_that_has_left() {
    simulate_isolated(1, async |dice| {
        let cluster = Cluster::new(2, NetConditions::CALM, dice);
        cluster.try_start(0, configure).await.unwrap();
        let seed = cluster.node(0).addr().to_string();
        cluster.try_start(1, |builder| configure(builder).seed(seed)).await.unwrap();
        site::until_ready(&cluster.node(1)).await;
        tokio::time::sleep(Duration::from_secs(2)).await; // In virtual time, for the records of both.
        for room in 0..ROOMS {
            let topic = cluster.node(0).topic(&format!("/kept/{room}")).unwrap();
            topic.publish("x".repeat(4_000)).await.unwrap();
        }
        cluster.drain(0).await;
        cluster.net.set_bandwidth(100_000);
        let seed = cluster.node(1).addr().to_string();
        cluster.try_start(0, |builder| configure(builder).seed(seed)).await.unwrap();
        let new = cluster.node(0);
        until("the new node has all rooms", Duration::from_secs(60), || {
            assert!(new.missing_members().is_empty(), "{:?}", new.missing_members());
            rooms(&new) == ROOMS
        })
        .await;
    });
}

#[test]
fn a_node_that_drains_as_a_partition_ends_hands_over() {
    simulate(4, async |dice| {
        let cluster = Cluster::new(2, NetConditions::CALM, dice);
        cluster.try_start(0, configure).await.unwrap();
        let seed = cluster.node(0).addr().to_string();
        cluster.try_start(1, |builder| configure(builder).seed(seed)).await.unwrap();
        site::until_ready(&cluster.node(1)).await;
        cluster.net.cut(0, 1);
        cluster.net.cut(1, 0);
        let are_alone = || (0..2).all(|machine| cluster.sees(machine).len() == 1);
        until("both nodes notice the partition", Duration::from_secs(5), are_alone).await;
        cluster.node(1).topic("/kept/0").unwrap().publish("news").await.unwrap();
        cluster.net.heal();
        cluster.drain(1).await;
        assert_eq!(rooms(&cluster.node(0)), 1);
    });
}

#[test]
#[ignore = "full tier: slow"]
fn a_node_that_catches_up_takes_no_job_from_its_holder() {
    simulate_isolated(2, async |dice| {
        let cluster = deploying(dice).await;
        let (began, mut beginnings) = tokio::sync::mpsc::unbounded_channel();
        for machine in [0, 1] {
            let (node, began) = (cluster.node(machine), began.clone());
            let job = move |_| {
                began.send(machine).unwrap();
                std::future::pending::<()>()
            };
            spawn(async move { _ = node.run_exclusive("job", job).await });
            assert!(machine == 1 || beginnings.recv().await == Some(0));
        }
        assert!(tokio::time::timeout(Duration::from_secs(90), beginnings.recv()).await.is_err());
    });
}

#[test]
#[ignore = "full tier: slow"]
fn a_drain_hands_over_while_that_makes_progress_and_waits_for_its_stream() {
    simulate_isolated(3, async |dice| {
        let cluster = deploying(dice).await;
        cluster.net.set_bandwidth(125_000);
        let [old, new] = [0, 1].map(|machine| cluster.node(machine));
        let writer = old.cluster().stream("running").unwrap().start().await.unwrap();
        spawn(async move {
            tokio::time::sleep(Duration::from_secs(3)).await;
            writer.finish().await.unwrap();
        });
        let began = now();
        // The default pace would begin only after the transfer, and leave nothing to the hand-over.
        old.drain(Pace::Within(Duration::from_secs(4))).await;
        assert!(began.elapsed() > Duration::from_secs(9), "the link is too fast for this test");
        assert_eq!(rooms(&new), ROOMS);
        let mut reader = new.cluster().stream("running").unwrap().read().await.unwrap();
        assert_eq!(reader.next().await, Some(StreamEvent::End(StreamEnd::Finished)));
    });
}

#[test]
fn an_idle_node_hands_over_what_it_has_from_nodes_that_are_long_gone() {
    simulate_isolated(4, async |dice| {
        let cluster = Cluster::new(3, NetConditions::CALM, dice);
        let forgotten_after = Duration::from_secs(5);
        site::start(&cluster, 0, forgotten_after).await;
        cluster.node(0).topic("/kept/a").unwrap().publish("old").await.unwrap();
        for machine in [1, 2] {
            site::start(&cluster, machine, forgotten_after).await;
            site::until_ready(&cluster.node(machine)).await;
            assert_eq!(
                cluster.node(machine).topic("/kept/a").unwrap().history(None, 9).messages.len(),
                1
            );
            cluster.drain(machine - 1).await;
            tokio::time::sleep(4 * forgotten_after).await;
        }
    });
}

/// Goal: a client that is away gets what a node has published while it caught up. The client has had no message yet.
#[test]
fn a_quiet_event_source_gets_what_a_node_has_published_while_it_caught_up() {
    use http_body_util::BodyExt;
    use hyper::service::Service;

    async fn read(node: Node, request: http::request::Builder, until: &str) -> String {
        let mut body =
            node.service().call(request.body(String::new()).unwrap()).await.unwrap().into_body();
        let mut text = String::new();
        while !text.contains(until) {
            let frame =
                tokio::time::timeout(Duration::from_secs(5), body.frame()).await.expect(&text);
            text += str::from_utf8(frame.unwrap().unwrap().data_ref().unwrap()).unwrap();
        }
        text
    }
    simulate_isolated(5, async |dice| {
        let cluster = deploying(dice).await;
        let request = || crate::reader::asks_for("/unkept");
        let first = read(cluster.node(0), request(), "id:").await;
        let id = first.lines().find_map(|line| line.strip_prefix("id:")).unwrap();
        cluster.node(1).topic("/unkept").unwrap().publish("news").await.unwrap();
        site::until_ready(&cluster.node(1)).await;
        assert!(
            !read(cluster.node(1), request().header("Last-Event-ID", id), "news")
                .await
                .contains("gap")
        );
    });
}
