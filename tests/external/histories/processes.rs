//! Real processes on real disks. Each is this program again, with only the test `node`. `ROUNDS=n` repeats the faults.

use std::{
    env, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use exosphere::{Node, client::Client, proto::dice::Dice, report::TablesReport};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::{
    net::{TcpSocket, UdpSocket},
    process::{Child, Command},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{checker, clients::Record, power, relay, shop, variable};

const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(90);

/// Long enough for the others to take a node for dead.
const OUTAGE: Duration = Duration::from_secs(4);

/// Runs a node if its parent has asked for one. It keeps its report and its readiness in a file beside its store.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn node() {
    let Ok(store) = env::var("EXOSPHERE_STORE") else { return };
    let builder = Node::builder(env::var("CLUSTER").unwrap()).mount(shop::app()).from_env();
    let node = builder.start().await.unwrap();
    let reporting = async {
        loop {
            let report = serde_json::to_vec(&node.tables_report()).unwrap();
            let _ = fs::write(format!("{store}.json"), report); // The test may have ended.
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        served = node.serve(env::var("HTTP").unwrap()) => served.unwrap(),
        () = reporting => {}
        // The parent has died.
        _ = tokio::task::spawn_blocking(|| std::io::stdin().lines().count()) => {}
    }
    std::process::exit(0);
}

struct Machine {
    http: SocketAddr,
    /// Keeps the port while the node is down.
    _reserved: TcpSocket,
    bind: SocketAddr,
    front: SocketAddr,
    clock_offset_s: i64,
    process: Option<Child>,
}

struct Site {
    dir: TempDir,
    preload: PathBuf,
    machines: Vec<Machine>,
    cut_off: relay::CutOff,
    _relays: JoinSet<()>,
}

impl Site {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (mut machines, mut relays, cut_off) =
            (Vec::new(), JoinSet::new(), relay::CutOff::default());
        for at in 0..NODES {
            let reserved = TcpSocket::new_v4().unwrap();
            reserved.set_reuseaddr(true).unwrap();
            reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            // No other program takes a port of this address while the node is down.
            let own_ip = [127, 57, std::process::id() as u8, 1 + at as u8];
            let bind = std::net::UdpSocket::bind(SocketAddr::from((own_ip, 0)))
                .unwrap()
                .local_addr()
                .unwrap();
            let (http, front_addr) = (reserved.local_addr().unwrap(), front.local_addr().unwrap());
            relays.spawn(relay::run(front, bind, cut_off.clone()));
            machines.push(Machine {
                http,
                _reserved: reserved,
                bind,
                front: front_addr,
                clock_offset_s: 0,
                process: None,
            });
        }
        let preload = power::build_slow_disk(dir.path()).unwrap();
        let mut site = Self { dir, preload, machines, cut_off, _relays: relays };
        (0..NODES).for_each(|node| site.spawn(node));
        site
    }

    fn spawn(&mut self, node: usize) {
        let seeds = Vec::from_iter(self.machines.iter().map(|it| it.front.to_string())).join(",");
        let _ = fs::remove_file(self.store(node).with_extension("json"));
        let machine = &self.machines[node];
        let process = Command::new(env::current_exe().unwrap())
            .args(["--exact", "processes::node", "--nocapture"])
            .env("CLUSTER", format!("histories-{}", std::process::id()))
            .env("HTTP", machine.http.to_string())
            .env("EXOSPHERE_STORE", self.store(node))
            .env("EXOSPHERE_BIND", machine.bind.to_string())
            .env("EXOSPHERE_ADVERTISE", machine.front.to_string())
            .env("EXOSPHERE_SEEDS", seeds)
            .env("EXOSPHERE_SECRET", "0123456789abcdef".repeat(4))
            .env("LD_PRELOAD", &self.preload)
            .env("CLOCK_OFFSET_S", machine.clock_offset_s.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        self.machines[node].process = Some(process.unwrap());
    }

    fn signal(&self, node: usize, signal: Signal) {
        let id = self.machines[node].process.as_ref().unwrap().id().unwrap();
        kill_process(Pid::from_raw(id as i32).unwrap(), signal).unwrap();
    }

    async fn end(&mut self, node: usize, signal: Signal) {
        self.signal(node, signal);
        let mut process = self.machines[node].process.take().unwrap();
        let _stdin = process.stdin.take();
        timeout(TIMEOUT, process.wait()).await.expect("the node ends").unwrap();
    }

    fn store(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn report(&self, node: usize) -> Option<TablesReport> {
        serde_json::from_slice(&fs::read(self.store(node).with_extension("json")).ok()?).ok()?
    }

    /// Waits until all nodes vote, and returns the leader.
    async fn until_whole(&self) -> usize {
        let leader_by = |node| {
            let TablesReport { obstacle: None, members, .. } = self.report(node)? else {
                return None;
            };
            let voters = members.iter().filter(|it| it.is_voter && it.lag.is_some()).count();
            let leader = members.iter().find(|it| it.is_leader).filter(|_| voters == NODES)?;
            self.machines.iter().position(|it| it.front.to_string() == leader.address)
        };
        let waiting = async {
            loop {
                if let Some(leaders) = (0..NODES).map(leader_by).collect::<Option<Vec<_>>>() {
                    return leaders[0];
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        let reports = || Vec::from_iter((0..NODES).map(|node| self.report(node)));
        timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("{:#?}", reports()))
    }

    async fn inject(&mut self, fault: &str, node: usize) {
        let (store, backup) = (self.store(node), self.dir.path().join("backup"));
        match fault {
            "kill" | "clock" => {
                self.end(node, Signal::KILL).await;
                self.machines[node].clock_offset_s =
                    if fault == "clock" { 400 * 86_400 } else { 0 };
                sleep(OUTAGE).await;
            }
            "drain" => self.end(node, Signal::TERM).await,
            "empty disk" => {
                self.end(node, Signal::KILL).await;
                fs::remove_dir_all(store).unwrap();
            }
            "old disk" => {
                self.end(node, Signal::KILL).await;
                copy(&store, &backup).await;
                self.spawn(node);
                self.until_whole().await;
                sleep(OUTAGE).await;
                self.end(node, Signal::KILL).await;
                fs::remove_dir_all(&store).unwrap();
                fs::rename(backup, store).unwrap();
            }
            "power cut" => {
                (0..NODES).for_each(|node| self.signal(node, Signal::STOP));
                for node in 0..NODES {
                    self.end(node, Signal::KILL).await;
                    power::discard_unsynced(&self.store(node)).unwrap();
                }
                return (0..NODES).for_each(|node| self.spawn(node));
            }
            _ => return self.hinder(fault, node).await,
        }
        self.spawn(node);
    }

    /// Injects a fault that the process outlasts.
    async fn hinder(&self, fault: &str, node: usize) {
        let full = self.store(node).join("tables/.full");
        match fault {
            "freeze" => self.signal(node, Signal::STOP),
            "full disk" => fs::write(&full, "").unwrap(),
            "partition" => self.cut_off.lock().unwrap().push(self.machines[node].bind.port()),
            _ => panic!("no such fault: {fault}"),
        }
        sleep(OUTAGE).await;
        self.signal(node, Signal::CONT);
        let _ = fs::remove_file(full);
        self.cut_off.lock().unwrap().clear();
    }
}

async fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().await.unwrap().success());
}

/// Injects each fault in turn, into the leader or into another node. Returns how many tries of calls have failed.
async fn run(faults: &[&str]) -> u32 {
    let seed = variable("SEED").unwrap_or(1);
    let mut dice = Dice::new(seed);
    let mut site = Site::start().await;
    let mut clients = Vec::new();
    for first in 0..4 {
        let urls = (first..first + NODES)
            .map(|at| format!("ws://{}/live", site.machines[at % NODES].http));
        clients.push(Client::builder(urls).retry_first_connection().connect().await.unwrap());
    }
    let record = Record::default();
    let injecting = async {
        for fault in faults
            .repeat(variable("ROUNDS").unwrap_or(1) as usize)
            .into_iter()
            .map(Some)
            .chain([None])
        {
            let leader = site.until_whole().await;
            let answered = record.answered();
            let go_on = async {
                while record.answered() < answered + 20 {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            timeout(TIMEOUT, go_on).await.expect("calls are answered");
            let Some(fault) = fault else { return };
            let node = if dice.chance(600) { leader } else { dice.below(NODES) };
            println!("{fault} of node {node}, while node {leader} leads");
            site.inject(fault, node).await;
        }
    };
    record.run(&clients, seed, injecting).await;
    checker::check(&record.history.take(), "processes");
    record.failures.get()
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn the_history_of_kills_and_power_cuts_is_strictly_serializable() {
    run(&["kill", "power cut", "partition"]).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: slow"]
    async fn the_history_of_all_faults_is_strictly_serializable() {
        let of_disks = ["full disk", "old disk", "empty disk", "power cut"];
        run(&[&["freeze", "clock", "partition", "kill"][..], &of_disks].concat()).await;
    }

    #[tokio::test]
    #[ignore = "full tier: slow"]
    async fn a_rolling_deploy_fails_no_call() {
        assert_eq!(run(&["drain"; 5]).await, 0);
    }
}
