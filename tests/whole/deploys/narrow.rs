//! Goal: a node that catches up over a narrow line takes about as long as its data needs, and delays nobody else.
//!
//! Method: old nodes have 2 MB, in a journal that a new node can read or only in a snapshot. Everything that goes to the
//! new node shares one line.

use std::{sync::Arc, time::Duration};

use exosphere::{Level, Pace, client::Client};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::site::{self, until_ready};
use crate::{
    cluster::{Cluster, until},
    dice::Dice,
    isolated,
    net::NetConditions,
    now, simulate, simulate_isolated,
};

const SECOND: Duration = Duration::from_secs(1);
const MEGABIT: u32 = 125_000;
const DATA_BYTES: usize = 2_000_000;
const LONGEST_WAIT: Duration = Duration::from_secs(3);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);

/// The machine of the new node.
const NEW: usize = 2;

#[derive(Clone, Copy, Eq, PartialEq)]
enum Source {
    Journal,
    Snapshot,
}

/// Returns a cluster of `old` nodes, whose new node has just started behind a line of `bytes_per_second`.
async fn joining(old: usize, source: Source, bytes_per_second: u32, dice: Dice) -> Arc<Cluster> {
    let cluster = Cluster::new(site::MACHINES, NetConditions::CALM, dice);
    let writer = if source == Source::Journal { 0 } else { NEW };
    for machine in (0..old).chain((writer == NEW).then_some(NEW)) {
        site::start(&cluster, machine, FORGOTTEN_AFTER).await;
        until_ready(&cluster.node(machine)).await;
    }
    publish_data(&cluster, writer).await;
    if source == Source::Snapshot {
        cluster.drain(NEW).await;
        sleep(4 * FORGOTTEN_AFTER).await; // The others forget the writer's journal.
    }
    cluster.net.set_downlink(NEW, bytes_per_second);
    site::start(&cluster, NEW, 100 * FORGOTTEN_AFTER).await;
    cluster
}

async fn publish_data(cluster: &Cluster, machine: usize) {
    for number in 0..1_000 {
        let topic = cluster.node(machine).topic(&format!("/kept/{}", number % 10)).unwrap();
        topic.publish("x".repeat(DATA_BYTES / 1_000)).await.unwrap();
    }
}

/// Returns how long the data takes on a line that carries nothing else.
fn transfer_time(bytes_per_second: u32) -> Duration {
    SECOND * DATA_BYTES as u32 / bytes_per_second
}

async fn push(client: &Client) -> Level {
    timeout(LONGEST_WAIT, client.push("x")).await.expect("a push has waited").unwrap().level
}

/// Pushes and sets timers on an old node, until the new one is ready. None of that may wait for long.
async fn work_until_ready(cluster: &Cluster, client: &Client, old: usize) {
    let topic = cluster.node(old).topic("/timers").unwrap();
    while site::get(&cluster.node(NEW), "/healthz").await.0 != 200 {
        push(client).await;
        let setting = topic.publish_in("timer", 999 * SECOND, "x".repeat(1_000));
        timeout(LONGEST_WAIT, setting).await.expect("a timer has waited").unwrap();
        sleep(SECOND / 10).await;
    }
}

#[test]
fn a_node_waits_for_a_new_one_only_once_that_has_caught_up() {
    isolated(|| {
        for source in [Source::Journal, Source::Snapshot] {
            simulate(1, async |dice| {
                let cluster = joining(1, source, MEGABIT, dice).await;
                let client = site::connect(&cluster, 0, CancellationToken::new).await;

                work_until_ready(&cluster, &client, 0).await;

                sleep(3 * SECOND).await; // In virtual time, for what was pushed meanwhile.
                assert_eq!(push(&client).await, Level::Replicated);
            });
        }
    });
}

/// Goal: the new node soon has the survivor's short journal. But the survivor's next operations follow the dead node's.
/// Once that node is forgotten, only a snapshot has them.
#[test]
fn the_death_of_the_writer_stalls_neither_its_clients_nor_the_catch_up() {
    simulate_isolated(5, async |dice| {
        let cluster = joining(2, Source::Journal, MEGABIT, dice).await;
        let client = site::connect(&cluster, 0, CancellationToken::new).await;
        push(&client).await;
        sleep(3 * SECOND).await;
        cluster.crash(0);
        timeout(3 * LONGEST_WAIT, client.push("x")).await.expect("the client moves").unwrap();

        let snapshot = async {
            while !site::get(&cluster.node(NEW), "/healthz").await.1.contains("snapshot") {
                sleep(SECOND / 10).await;
            }
            timeout(transfer_time(MEGABIT) * 3 / 2, until_ready(&cluster.node(NEW))).await
        };
        let both = async { tokio::join!(work_until_ready(&cluster, &client, 1), snapshot) };

        let ((), arrived) = timeout(60 * SECOND, both).await.expect("the new node is never ready");

        arrived.expect("the snapshot has taken too long");
    });
}

#[cfg(feature = "control")]
#[test]
fn a_backend_can_publish_while_the_only_peer_catches_up_also_during_a_drain() {
    use exosphere::{Control, Role};
    use hyper::service::Service;

    simulate_isolated(8, async |dice| {
        let cluster = joining(1, Source::Snapshot, MEGABIT, dice).await;
        let token = Control::random_token();
        let control = Control::new().token("ops", Role::Admin, &token);
        let api = cluster.node(0).control_service("/", control).unwrap();
        until("the nodes have met", LONGEST_WAIT, || cluster.sees(0).len() == 2).await;
        let publishing = async {
            for _ in 0..10 {
                let request = http::Request::post("/api/v1/publish")
                    .header("host", "localhost")
                    .header("authorization", format!("Bearer {token}"))
                    .header("content-type", "application/json")
                    .body(r#"{"topic":"/kept/0","event":"said","data":1}"#.to_owned());
                assert_eq!(api.call(request.unwrap()).await.unwrap().status(), 200);
                sleep(SECOND).await;
            }
        };
        let draining = async {
            sleep(4 * SECOND).await;
            cluster.drain(0).await;
        };

        tokio::join!(publishing, draining);
    });
}

#[test]
fn the_only_ready_node_keeps_its_clients_until_the_new_one_has_caught_up() {
    simulate_isolated(6, async |dice| {
        // The transfer takes longer than the pace of the drain.
        let cluster = joining(1, Source::Snapshot, MEGABIT / 3, dice).await;
        let client = site::connect(&cluster, 0, CancellationToken::new).await;
        let pushing = async {
            while cluster.node(NEW).report().member.sessions == 0 {
                push(&client).await;
                sleep(SECOND / 10).await;
            }
        };
        let draining = async {
            sleep(5 * SECOND).await;
            cluster.drain(0).await;
        };

        tokio::join!(pushing, draining);
    });
}

#[test]
fn a_drain_with_a_pace_of_its_own_waits_for_a_new_node_only_within_that() {
    simulate_isolated(9, async |dice| {
        let cluster = joining(1, Source::Snapshot, MEGABIT / 3, dice).await;
        until("the nodes have met", LONGEST_WAIT, || cluster.sees(0).len() == 2).await;
        let node = cluster.node(0);
        let refusing = async {
            while site::get(&node, "/healthz").await.0 == 200 {
                sleep(SECOND / 10).await;
            }
        };

        let draining = node.drain(Pace::Within(5 * SECOND));
        let (refused, ()) = tokio::join!(timeout(7 * SECOND, refusing), draining);

        refused.expect("the node still takes clients");
    });
}

/// Cuts the new node off until its peers have adopted the session of its client, and lets it return over a narrow line.
async fn return_slowly(cluster: &Cluster, client: &Client) {
    sleep(10 * SECOND).await; // In virtual time, until its start is over.
    let owner = || cluster.node(0).look(|core| core.replica().owner(client.session()));
    assert_eq!(owner(), Some(cluster.node(NEW).id()));
    cluster.net.split(&[0, 1], &[NEW]);
    publish_data(cluster, 0).await;
    let is_adopted = || owner() != Some(cluster.node(NEW).id());
    until("a peer has adopted the session", 15 * SECOND, is_adopted).await;
    cluster.net.set_downlink(NEW, MEGABIT / 2);
    cluster.net.heal();
}

/// Goal: the node could run the calls of an adopted session only after its catch-up.
#[test]
fn a_node_that_returns_leaves_its_clients_to_peers_until_it_has_caught_up() {
    simulate_isolated(10, async |dice| {
        let cluster = joining(2, Source::Journal, 100 * MEGABIT, dice).await;
        until_ready(&cluster.node(NEW)).await;
        let client = site::connect(&cluster, NEW, CancellationToken::new).await;
        let health = async |machine| site::get(&cluster.node(machine), "/healthz").await.0;

        return_slowly(&cluster, &client).await;

        let mut was_unready = false;
        for _ in 0..transfer_time(MEGABIT / 2).as_secs() {
            timeout(2 * LONGEST_WAIT, client.push("x")).await.expect("a push has waited").unwrap();
            assert_eq!([health(0).await, health(1).await], [200; 2]);
            was_unready |= health(NEW).await == 503;
            sleep(SECOND).await;
        }
        assert!(was_unready);
        timeout(15 * SECOND, until_ready(&cluster.node(NEW))).await.expect("it stays unready");
    });
}

#[test]
fn a_session_outlasts_the_catch_up_of_the_only_node_that_its_client_can_reach() {
    simulate_isolated(11, async |dice| {
        let cluster = joining(2, Source::Journal, 100 * MEGABIT, dice).await;
        until_ready(&cluster.node(NEW)).await;
        let client = site::connect_to(&cluster, NEW, [NEW], CancellationToken::new).await;
        let session = client.session();
        assert!(transfer_time(MEGABIT / 2) > site::SESSION_KEPT);

        return_slowly(&cluster, &client).await;

        sleep(2 * transfer_time(MEGABIT / 2)).await; // In virtual time.
        push(&client).await;
        assert_eq!(client.session(), session);
    });
}

#[test]
fn a_node_that_returns_warns_while_it_lacks_the_data_of_its_peers() {
    simulate_isolated(7, async |dice| {
        let cluster = joining(1, Source::Journal, 100 * MEGABIT, dice).await;
        until_ready(&cluster.node(NEW)).await;
        sleep(10 * SECOND).await; // In virtual time, until its start is over.
        cluster.net.split(&[0], &[NEW]);
        publish_data(&cluster, 0).await;
        until("the nodes are apart", 9 * SECOND, || cluster.sees(NEW).len() == 1).await;
        cluster.net.set_downlink(NEW, MEGABIT / 2);
        cluster.net.heal();

        let warns =
            || cluster.node(NEW).report().warnings.iter().any(|it| it.kind == "catching_up");
        until("the node warns", 20 * SECOND, warns).await;
        until("the warning ends", 3 * transfer_time(MEGABIT), || !warns()).await;
    });
}

#[test]
fn one_node_sends_the_snapshot_also_after_an_outage() {
    simulate_isolated(2, async |dice| {
        let cluster = joining(2, Source::Snapshot, MEGABIT, dice).await;
        let carried = || [0, 1].map(|machine| cluster.net.carried(machine, NEW));
        let has_begun = || carried().iter().sum::<usize>() > DATA_BYTES / 2;
        until("half of the data has arrived", 60 * SECOND, has_begun).await;
        let before = carried();
        cluster.net.split(&[0, 1], &[NEW]);
        sleep(3 * SECOND).await;
        cluster.net.heal();

        until_ready(&cluster.node(NEW)).await;

        let after = [0, 1].map(|machine| carried()[machine] - before[machine]);
        for bytes in [before, after] {
            assert!(bytes[0].min(bytes[1]) < DATA_BYTES / 10, "both have sent: {bytes:?}");
        }
    });
}

#[test]
fn another_node_sends_the_snapshot_when_its_sender_dies() {
    simulate_isolated(3, async |dice| {
        let cluster = joining(2, Source::Snapshot, MEGABIT, dice).await;
        let is_sender = |machine| cluster.net.carried(machine, NEW) > DATA_BYTES / 2;
        until("half of the data has arrived", 60 * SECOND, || is_sender(0) || is_sender(1)).await;
        cluster.crash(usize::from(is_sender(1)));
        let began = now();

        until_ready(&cluster.node(NEW)).await;

        assert!(began.elapsed() < transfer_time(MEGABIT) * 3 / 2, "{:?}", began.elapsed());
    });
}

async fn catches_up_at_the_pace_of_its_line(source: Source, dice: Dice) {
    let rate = MEGABIT / 4;
    let cluster = joining(1, source, rate, dice).await;
    let began = now();

    until_ready(&cluster.node(NEW)).await;

    assert!(began.elapsed() < transfer_time(rate) * 3 / 2, "{:?}", began.elapsed());
    sleep(20 * SECOND).await; // In virtual time, for a second copy that may be under way.
    let carried = cluster.net.carried(0, NEW);
    assert!(carried < DATA_BYTES * 5 / 4, "{carried} bytes");
}

#[test]
fn a_journal_is_sent_once_over_a_line_that_is_full() {
    simulate_isolated(4, async |dice| {
        catches_up_at_the_pace_of_its_line(Source::Journal, dice).await;
    });
}

#[test]
fn a_snapshot_is_sent_once_over_a_line_that_is_full() {
    simulate_isolated(4, async |dice| {
        catches_up_at_the_pace_of_its_line(Source::Snapshot, dice).await;
    });
}
