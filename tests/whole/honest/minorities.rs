//! What a minority does with default settings, and that ordinary changes of a cluster make none.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Builder, Discovery, Node, PublishError,
    client::Client,
    live::{self, App, Channel, Data, Topic, TopicMap, anyone, topic_map::MapError},
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::site::is_ready;
use crate::{
    cluster::{Cluster, addr, until},
    deploys::site::serve,
    dice::Dice,
    net::NetConditions,
    simulate_isolated, spawn,
};

const SECOND: Duration = Duration::from_secs(1);
const MAP: &str = "/maps/1";

/// Machines that keep a map in memory, and run a job.
struct Shop {
    cluster: Arc<Cluster>,
    seeds: Vec<usize>,
    /// The machines on which the job runs.
    jobs: Arc<Mutex<BTreeSet<usize>>>,
}

struct RunningJob(Arc<Mutex<BTreeSet<usize>>>, usize);

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.0.lock().unwrap().remove(&self.1);
    }
}

async fn set(topic: Topic, Data(value): Data<u32>) -> live::Result {
    topic.map().set("key", &value).await?;
    Ok(())
}

impl Shop {
    async fn open(machines: usize, dice: Dice) -> Self {
        let cluster = Cluster::new(10, NetConditions::CALM, dice);
        let shop = Self { cluster, seeds: Vec::from_iter(0..machines), jobs: Arc::default() };
        for machine in 0..machines {
            shop.start(machine).await;
        }
        shop.until_working(&shop.seeds).await;
        sleep(5 * SECOND).await;
        shop
    }

    async fn start(&self, machine: usize) {
        let app = App::new().channel("/maps/{id}", Channel::new(anyone).map().on("set", set));
        let seeds = Discovery::seeds(self.seeds.iter().map(|&seed| addr(seed).to_string()));
        let configure = |builder: Builder| builder.discover(seeds).mount(app);
        self.cluster.try_start(machine, configure).await.unwrap();
        let (running, jobs) = (self.cluster.machine(machine).unwrap(), Arc::clone(&self.jobs));
        spawn(async move {
            let job = async |_| {
                jobs.lock().unwrap().insert(machine);
                let _running = RunningJob(Arc::clone(&jobs), machine);
                std::future::pending::<()>().await;
            };
            running.dead.run_until_cancelled(running.node.run_exclusive("job", job)).await;
        });
    }

    fn node(&self, machine: usize) -> Node {
        self.cluster.node(machine)
    }

    fn map(&self, machine: usize) -> TopicMap<u32> {
        self.node(machine).topic(MAP).unwrap().map()
    }

    fn jobs(&self) -> Vec<usize> {
        self.jobs.lock().unwrap().iter().copied().collect()
    }

    fn warning(&self, machine: usize, kind: &str) -> Option<String> {
        let warnings = self.node(machine).report().warnings;
        warnings.into_iter().find(|warning| warning.kind == kind).map(|warning| warning.message)
    }

    /// Waits until these machines are ready, and one of them is the only one with the job.
    async fn until_working(&self, machines: &[usize]) {
        let is_working = || {
            machines.iter().all(|&machine| is_ready(&self.node(machine)))
                && matches!(self.jobs()[..], [machine] if machines.contains(&machine))
        };
        until("the machines work", 30 * SECOND, is_working).await;
    }

    async fn assert_stopped(&self, machine: usize) {
        let node = self.node(machine);
        until("the node stops", 10 * SECOND, || !is_ready(&node)).await;
        let published = node.topic("/room").unwrap().publish("late").await;
        assert!(matches!(published, Err(PublishError::NotReady)), "{published:?}");
        assert!(matches!(self.map(machine).set("key", &0).await, Err(MapError::NotReady)));
        assert!(matches!(self.map(machine).get("other").await, Err(MapError::NotReady)));
        until("the job ends", SECOND, || !self.jobs().contains(&machine)).await;
        assert!(self.warning(machine, "minority").unwrap().contains("EXOSPHERE_ALLOW_SPLIT_BRAIN"));
    }

    /// Connects a client that tries the running machines in turn, beginning with `first`.
    async fn connect(&self, first: usize) -> Client {
        let (cluster, turn) = (Arc::clone(&self.cluster), Mutex::new(first));
        let dial = move |_port: u16| {
            let (running, mut turn) = (cluster.running(), turn.lock().unwrap());
            let machine = cluster.machine(running[*turn % running.len()]).unwrap();
            *turn += 1;
            Ok(serve(machine, CancellationToken::new()))
        };
        Client::builder(["ws://127.0.0.1:1/live"]).dial_with(dial).connect().await.unwrap()
    }
}

#[test]
fn a_minority_stops_and_its_client_and_its_job_move() {
    simulate_isolated(1, async |dice| {
        let shop = Shop::open(5, dice).await;
        let holder = shop.jobs()[0];
        let minority = [holder, (holder + 1) % 5];
        let majority = [2, 3, 4].map(|step| (holder + step) % 5);
        let client = shop.connect(holder).await;
        let map = client.subscribe(MAP).await.unwrap();
        map.call::<()>("set", 1).await.unwrap();

        shop.cluster.net.split(&minority, &majority);
        for machine in minority {
            shop.assert_stopped(machine).await;
        }
        map.call::<()>("set", 2).await.unwrap();
        shop.until_working(&majority).await;

        // The majority no longer counts the others. They must not take that for a reason to go on.
        sleep(70 * SECOND).await;
        shop.assert_stopped(holder).await;
        shop.cluster.net.heal();
        shop.until_working(&shop.seeds).await;
        assert_eq!(shop.map(holder).get("key").await.unwrap(), Some(2));
        assert_eq!(shop.warning(holder, "minority"), None);
    });
}

#[test]
fn a_call_waits_until_a_new_node_or_a_dismissal_makes_a_majority() {
    simulate_isolated(1, async |mut dice| {
        for is_dismissed in [false, true] {
            let shop = Shop::open(3, Dice::new(dice.below(1_000))).await;
            let client = shop.connect(0).await;
            let map = client.subscribe(MAP).await.unwrap();
            shop.cluster.crash(1);
            shop.cluster.crash(2);
            shop.assert_stopped(0).await;
            let repair = async {
                sleep(20 * SECOND).await;
                if is_dismissed {
                    for member in shop.node(0).missing_members() {
                        assert!(shop.node(0).dismiss_member(member.id.parse().unwrap()));
                    }
                } else {
                    shop.start(7).await;
                }
            };
            tokio::join!(map.call_within::<()>("set", 1, 60 * SECOND), repair).0.unwrap();
            shop.until_working(&shop.cluster.running()).await;
        }
    });
}

#[test]
fn a_node_that_starts_in_a_partition_reads_no_map_as_empty() {
    simulate_isolated(1, async |dice| {
        let shop = Shop::open(3, dice).await;
        shop.map(0).set("key", &1).await.unwrap().stored(2).await;
        shop.cluster.crash(2);
        shop.cluster.net.split(&[2], &[0, 1]);
        shop.start(2).await;
        let map = shop.map(2);
        let mut reading = std::pin::pin!(map.get("key"));
        assert!(timeout(70 * SECOND, &mut reading).await.is_err());
        assert!(!is_ready(&shop.node(2)) && !shop.jobs().contains(&2));
        shop.cluster.net.heal();
        assert_eq!(reading.await.unwrap(), Some(1));
    });
}

#[test]
fn two_new_nodes_of_five_read_no_map_as_empty() {
    simulate_isolated(1, async |dice| {
        let shop = Shop::open(5, dice).await;
        shop.map(0).set("key", &1).await.unwrap().stored(4).await;
        shop.cluster.net.split(&[0, 1, 2], &[3, 4]);
        for machine in [3, 4] {
            shop.cluster.crash(machine);
        }
        for machine in [3, 4] {
            shop.start(machine).await;
        }
        let map = shop.map(4);
        let mut reading = std::pin::pin!(map.get("key"));
        assert!(timeout(70 * SECOND, &mut reading).await.is_err());
        assert!(!is_ready(&shop.node(3)) && !is_ready(&shop.node(4)));
        shop.cluster.net.heal();
        assert_eq!(reading.await.unwrap(), Some(1));
        shop.until_working(&shop.seeds).await;
    });
}

#[test]
fn a_new_node_joins_a_cluster_that_is_smaller_than_its_seeds() {
    simulate_isolated(1, async |dice| {
        let shop = Shop::open(5, dice).await;
        for machine in 1..5 {
            shop.cluster.drain(machine).await;
        }
        shop.start(1).await;
        shop.until_working(&[0, 1]).await;
    });
}

#[test]
fn drains_deploys_and_deaths_one_by_one_stop_nobody() {
    simulate_isolated(1, async |dice| {
        let mut shop = Shop::open(4, dice).await;
        shop.seeds.extend(4..8);
        for old in 0..4 {
            shop.start(old + 4).await;
            shop.until_working(&shop.cluster.running()).await;
            shop.cluster.drain(old).await;
        }
        shop.cluster.drain(4).await;
        for dead in [5, 6] {
            shop.cluster.crash(dead);
            for _ in 0..70 {
                shop.map(7).set("key", &1).await.unwrap();
                assert!(is_ready(&shop.node(7)));
                sleep(SECOND).await;
            }
        }
        shop.until_working(&[7]).await;
    });
}
