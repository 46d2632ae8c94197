//! Seeded runs on one to five simulated nodes. `SEED=n` runs one seed. `SEEDS=n` and `FIRST=n` choose others than the first 6.

use std::{collections::BTreeMap, time::Duration};

use exosphere::{proto::dice::Dice, sim::Cluster};
use tokio::time::{sleep, timeout};

use crate::{checker, clients::Record, shop, variable};

const FAULTS: usize = 8;

/// How long the tables may take to have all their voters again, once all nodes run and reach each other.
const HEALS_WITHIN: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Clock,
    Crash,
    Damage,
    Drain,
    EmptyDisk,
    Freeze,
    FullDisk,
    OldDisk,
    OneWay,
    Partition,
    PowerCut,
}

/// These lose no disk, so any number of nodes outlasts them.
const HARMLESS: [Fault; 8] = {
    use Fault::*;
    [Clock, Crash, Drain, Freeze, FullDisk, OneWay, Partition, PowerCut]
};

struct Story<'a> {
    cluster: &'a Cluster,
    nodes: usize,
    dice: Dice,
    told: Vec<String>,
}

impl Story<'_> {
    async fn tell(&mut self, record: &Record) {
        for _ in 0..FAULTS {
            self.heal().await; // A node may notice a full disk only after that has room again.
            let mut faults = HARMLESS.to_vec();
            if self.nodes >= 3 {
                faults.extend([Fault::Damage, Fault::EmptyDisk, Fault::OldDisk]);
            }
            let fault = self.dice.pick(&faults).unwrap();
            let node = self.choose_victim();
            let lasts =
                self.dice.pick(&[50, 1_000, 4_000, 15_000]).map(Duration::from_millis).unwrap();
            self.told.push(format!("{fault:?} of {node} for {lasts:?}"));
            if variable("SEED").is_some() {
                println!("{}", self.told.last().unwrap());
            }
            self.inject(fault, node, lasts).await;
            self.heal().await;
            let answered = record.answered();
            sleep(self.dice.millis(0..3_000)).await;
            self.until("a call is answered", || record.answered() > answered).await;
        }
    }

    /// Returns the leader in half of all cases.
    fn choose_victim(&mut self) -> usize {
        let members = self.cluster.tables_report(0).unwrap().members;
        let leader = members.iter().position(|member| member.is_leader);
        leader.filter(|_| self.dice.chance(500)).unwrap_or_else(|| self.dice.below(self.nodes))
    }

    async fn inject(&mut self, fault: Fault, node: usize, lasts: Duration) {
        let (cluster, disk) = (self.cluster, self.cluster.table_disk(node));
        let peers = Vec::from_iter((0..self.nodes).filter(|&peer| peer != node));
        match fault {
            Fault::Clock => {
                cluster.skew_table_clock(node, self.dice.between(0, 1 << 37) as i64 - (1 << 36))
            }
            Fault::Crash => cluster.crash(node),
            Fault::Damage => {
                cluster.crash(node);
                let mut files = disk.files();
                let name = self.dice.pick(&Vec::from_iter(files.keys())).unwrap().clone();
                let file = files.get_mut(&name).unwrap();
                // The last writes of a log look the same when they are damaged as when they are torn.
                let at = self.dice.below((file.len() / 2).clamp(1, 200));
                file.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1);
                disk.set_files(files);
            }
            Fault::Drain => {
                cluster.leave_tables(node).await;
                cluster.crash(node);
            }
            Fault::EmptyDisk => {
                cluster.crash(node);
                disk.set_files(BTreeMap::new());
            }
            Fault::Freeze => cluster.freeze(node),
            Fault::FullDisk => disk.set_full(true),
            Fault::OldDisk => {
                let backup = disk.files();
                cluster.restart(node);
                self.heal().await;
                sleep(lasts + Duration::from_secs(1)).await;
                cluster.crash(node);
                disk.set_files(backup);
            }
            Fault::OneWay => peers.iter().for_each(|&peer| cluster.cut(peer, node)),
            Fault::Partition => {
                peers
                    .iter()
                    .filter(|_| self.dice.chance(800))
                    .for_each(|&it| cluster.partition(node, it));
            }
            Fault::PowerCut => (0..self.nodes).for_each(|node| cluster.crash(node)),
        }
        sleep(lasts).await;
        match fault {
            Fault::Clock => cluster.skew_table_clock(node, 0),
            Fault::Crash | Fault::Damage | Fault::Drain | Fault::EmptyDisk | Fault::OldDisk => {
                cluster.restart(node);
            }
            Fault::Freeze => cluster.thaw(node),
            Fault::FullDisk => disk.set_full(false),
            Fault::OneWay | Fault::Partition => cluster.heal(),
            Fault::PowerCut => (0..self.nodes).for_each(|node| cluster.restart(node)),
        }
    }

    /// Waits until each node knows all of them as members, with as many voters as they should have.
    async fn heal(&self) {
        let voters = [1, 2, 3, 3, 5][self.nodes - 1];
        let is_whole = |node| {
            self.cluster.tables_report(node).is_some_and(|report| {
                let present = || report.members.iter().filter(|member| member.lag.is_some());
                report.obstacle.is_none()
                    && present().count() == self.nodes
                    && present().filter(|member| member.is_voter).count() == voters
            })
        };
        self.until("the tables are whole", || (0..self.nodes).all(is_whole)).await;
    }

    async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let waiting = async {
            while !holds() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        if timeout(HEALS_WITHIN, waiting).await.is_err() {
            let reports =
                Vec::from_iter((0..self.nodes).map(|node| self.cluster.tables_report(node)));
            panic!("not true after {:?}: {what}\n{reports:#?}", self.told);
        }
    }
}

/// Returns the history of a seed, as text.
fn run(seed: u64) -> String {
    let nodes = [3, 5, 1, 3, 2, 4, 3][seed as usize % 7];
    let builder = Cluster::builder(seed).nodes(nodes).stores(true).mount(shop::app());
    let cluster = builder.time_limit(Duration::from_hours(1)).start().unwrap();
    let record = Record::default();
    cluster.run(async {
        let mut clients = Vec::new();
        for client in 0..4 {
            clients.push(cluster.connect(client % nodes, "/live").await.unwrap());
        }
        let mut story = Story { cluster: &cluster, nodes, dice: Dice::new(seed), told: Vec::new() };
        record.run(&clients, seed, story.tell(&record)).await;
    });
    let history = record.history.take();
    checker::check(&history, &format!("seed {seed}"));
    format!("{history:?}")
}

#[test]
#[ignore = "full tier: slow"]
fn each_history_is_strictly_serializable() {
    let first = variable("SEED").or_else(|| variable("FIRST")).unwrap_or(0);
    let seeds = variable("SEED").map_or_else(|| variable("SEEDS").unwrap_or(6), |_| 1);
    for seed in first..first + seeds {
        println!("seed {seed}");
        run(seed);
    }
}
