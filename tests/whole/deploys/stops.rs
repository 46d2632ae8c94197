//! Goal: a node that stops repeats no push, and loses no message in silence.
//!
//! `SEED=n` runs one seed of the drains, and `SEEDS=n` more than the first four.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{Builder, History, Message, Node, Pace, ServeError, Session};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::site;
use crate::{
    check_seeds,
    cluster::{Cluster, addr, try_until},
    dice::Dice,
    net::NetConditions,
    now,
    record::StepLog,
    simulate, simulate_isolated, spawn, variable,
};

const CLIENTS: usize = 3;
const PUSHES: usize = 12;
const SECOND: Duration = Duration::from_secs(1);

/// How long a handler takes. A shutdown would not wait for the slowest, so the drain must.
const HANDLER_MILLIS: [u64; 5] = [0, 50, 600, 5_000, 9_000];

/// The steps of a run. For each client, how often a handler has begun or ended.
#[derive(Default)]
struct Runs {
    steps: StepLog,
    events: [usize; CLIENTS],
}

impl Runs {
    fn note(&mut self, client: usize, push: usize, is_end: bool) {
        let what =
            format!("push {push} of client {client} {}", if is_end { "ends" } else { "begins" });
        self.steps.step("runs", &what);
        let is_next = self.events[client] == 2 * push + usize::from(is_end);
        self.steps.check(is_next, format!("one run: {what} out of turn"));
        self.events[client] += 1;
    }
}

/// Starts a node whose handler takes as long as each push says.
async fn start(cluster: &Cluster, machine: usize, runs: &Arc<Mutex<Runs>>) -> Node {
    let runs = Arc::clone(runs);
    let work = move |_: Session, message: Message| {
        let runs = Arc::clone(&runs);
        async move {
            let (client, push, millis) = message.parse_json()?;
            runs.lock().unwrap().note(client, push, false);
            sleep(Duration::from_millis(millis)).await;
            runs.lock().unwrap().note(client, push, true);
            Ok(())
        }
    };
    let configure = |builder: Builder| {
        let seeds = cluster.running().into_iter().map(|other| addr(other).to_string());
        seeds.fold(builder, Builder::seed).route("/live", work).history("/kept", History::default())
    };
    cluster.try_start(machine, configure).await.unwrap();
    site::until_ready(&cluster.node(machine)).await;
    cluster.node(machine)
}

#[test]
fn each_push_runs_once_through_drains() {
    match variable("SEED") {
        Some(seed) => simulate(seed, drain_under_pushes).lock().unwrap().steps.conclude(),
        None => {
            check_seeds("deploys::stops::each_push_runs_once_through_drains", 4, &["drains"], &[])
        }
    }
}

async fn drain_under_pushes(mut dice: Dice) -> Arc<Mutex<Runs>> {
    let runs = Arc::<Mutex<Runs>>::default();
    let delay = Duration::from_millis(dice.pick(&[1, 20, 100]));
    let conditions = NetConditions { delay: (delay / 2, delay), ..NetConditions::CALM };
    let cluster = Cluster::new(site::MACHINES, conditions, Dice::new(dice.below(u64::MAX)));
    let nodes = dice.pick(&[2, 3]);
    for machine in 0..nodes {
        start(&cluster, machine, &runs).await;
    }
    for number in 0..CLIENTS {
        let mut client = site::connect(&cluster, number, CancellationToken::new).await;
        let times = [(); PUSHES].map(|()| (dice.pick(&HANDLER_MILLIS), dice.pick(&[0, 0, 2])));
        spawn(async move {
            for (push, (millis, pause)) in times.into_iter().enumerate() {
                client.push(Message::json(&(number, push, millis)).unwrap()).await.unwrap();
                sleep(pause * SECOND).await;
            }
            while client.next().await.is_some() {}
        });
    }
    for _ in 0..3 {
        sleep(dice.between(Duration::ZERO, 3 * SECOND)).await;
        let machine = dice.pick(&cluster.running());
        runs.lock().unwrap().steps.step("drains", format!("machine {machine} drains"));
        cluster.drain(machine).await;
        start(&cluster, machine, &runs).await;
    }
    let is_done = || runs.lock().unwrap().events == [2 * PUSHES; CLIENTS];
    let is_done = try_until(120 * SECOND, is_done).await.is_some();
    runs.lock().unwrap().steps.check(is_done, "one run: a push never runs");
    runs
}

/// Stops a node that has published while its peer is silent for `silence`. Returns how it has ended, after how long, and how
/// many messages the peer has.
async fn stop_in_silence(
    dice: Dice,
    silence: Duration,
    is_drain: bool,
) -> (Result<(), ServeError>, Duration, usize) {
    let (cluster, runs) = (Cluster::new(2, NetConditions::CALM, dice), Arc::default());
    let (peer, node) = (start(&cluster, 0, &runs).await, start(&cluster, 1, &runs).await);
    cluster.net.cut(0, 1);
    cluster.net.cut(1, 0);
    let healing = Arc::clone(&cluster);
    spawn(async move {
        sleep(silence).await;
        healing.net.heal();
    });
    sleep(2 * SECOND).await;
    for _ in 0..100 {
        node.topic("/kept").unwrap().publish("news").await.unwrap();
    }
    let began = now();
    if is_drain {
        node.drain(Pace::default()).await
    } else {
        node.shutdown().await
    }
    let arrived = peer.topic("/kept").unwrap().history(None, 200).messages.len();
    (node.ended().await, began.elapsed(), arrived)
}

#[test]
fn a_node_that_stops_waits_for_a_silent_peer() {
    simulate_isolated(1, async |_| {
        for (silence, is_drain) in [(3, false), (9, false), (3, true), (15, true)] {
            let (ended, _, arrived) =
                stop_in_silence(Dice::new(1), silence * SECOND, is_drain).await;
            assert!(ended.is_ok() && arrived == 100, "{silence} s: {ended:?}, {arrived}");
        }
    });
}

#[test]
fn the_last_node_of_a_young_cluster_waits_for_no_peer_that_has_left() {
    simulate_isolated(1, async |_| {
        for millis in (0..1_000).step_by(100) {
            let (cluster, runs) =
                (Cluster::new(2, NetConditions::CALM, Dice::new(millis)), Arc::default());
            start(&cluster, 0, &runs).await;
            let last = start(&cluster, 1, &runs).await;
            sleep(Duration::from_millis(millis)).await;
            cluster.drain(0).await;
            sleep(SECOND).await;
            last.topic("/kept").unwrap().publish("news").await.unwrap();
            last.shutdown().await;
            assert!(last.ended().await.is_ok(), "after {millis} ms");
        }
    });
}

#[test]
fn a_node_that_stops_tells_its_caller_of_messages_that_no_peer_has() {
    simulate_isolated(1, async |_| {
        for is_drain in [false, true] {
            let (ended, took, _) = stop_in_silence(Dice::new(1), 600 * SECOND, is_drain).await;
            assert!(
                matches!(ended, Err(ServeError::NotHandedOver { messages: 100, .. })),
                "{ended:?}"
            );
            assert!(took < 25 * SECOND, "{took:?}");
        }
    });
}
