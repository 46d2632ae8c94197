//! Transactions on tables beside those of etcd, each on three nodes that sync. Then what a large table costs.
//!
//! Each transaction reads a value and writes it plus one. All nodes are processes, with their data in the temporary
//! directory. The callers of tables run in the nodes, as an application does. Those of etcd run in this process.
//!
//! ```text
//! ETCD=/path/to/etcd cargo bench -p exosphere-benches --bench tables
//! ```
//!
//! Without `ETCD`, etcd must be on the `PATH`. `SHORT=1` makes the rounds ten times shorter, and the large tables a
//! hundred times smaller.

#![expect(clippy::disallowed_methods, reason = "a benchmark is not a node")]

use std::{
    env,
    error::Error,
    net::{SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use exosphere::{
    Node, Security,
    tables::{Table, Tx},
};
use futures_util::future::try_join_all;
use http::uri::PathAndQuery;
use prost::Message;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    sync::Mutex,
    time::sleep,
};
use tonic::{
    Request,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

type Outcome<T> = Result<T, Box<dyn Error>>;

const NODES: usize = 3;
const CALLERS: usize = 64;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(3);
const LARGE_TABLES: [usize; 2] = [100_000, 1_000_000];

/// How many keys one transaction adds to a large table.
const FILL_KEYS: usize = 1_000;

/// How long a node of either system may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(180);

const COUNTS: Table<u64> = Table::new("/counts");

#[tokio::main]
async fn main() -> Outcome<()> {
    if let [_, cluster, addr, seeds, store] = &env::args().collect::<Vec<_>>()[..] {
        return be_node(cluster, addr.parse()?, seeds, store.as_ref()).await;
    }
    compare_with_etcd().await?;
    for keys in LARGE_TABLES {
        measure_large_table(if is_short() { keys / 100 } else { keys }).await?;
    }
    Ok(())
}

fn is_short() -> bool {
    env::var_os("SHORT").is_some()
}

/// Prints the medians of the rounds, in which the two systems take turns.
async fn compare_with_etcd() -> Outcome<()> {
    let theirs = Etcd::start().await?;
    let ours = Tables::start("beside-etcd").await?;
    let mut our_commits = 0;
    let mut their_commits = 0;
    for (name, callers, keys) in [
        ("one caller", 1, 1),
        ("64 callers on different keys", CALLERS, CALLERS),
        ("64 callers on one counter", CALLERS, 1),
    ] {
        let mut our_rounds = Vec::new();
        let mut their_rounds = Vec::new();
        for _ in 0..ROUNDS {
            our_rounds.push(round(&ours, callers, keys).await?);
            their_rounds.push(round(&theirs, callers, keys).await?);
        }
        let pairs = our_rounds.iter().zip(&their_rounds);
        let ratio = median(pairs.map(|(ours, theirs)| ours.rate() / theirs.rate()));
        println!("{name}: ratio {ratio:.2}");
        println!("  exosphere: {}", summary(&our_rounds));
        println!("  etcd: {}", summary(&their_rounds));
        our_commits += Tally::of_all(&our_rounds).commits;
        their_commits += Tally::of_all(&their_rounds).commits;
        assert_eq!(ours.sum().await?, our_commits, "the counts of exosphere");
        assert_eq!(theirs.sum().await?, their_commits, "the counts of etcd");
    }
    Ok(())
}

async fn measure_large_table(keys: usize) -> Outcome<()> {
    let mut tables = Tables::start(&keys.to_string()).await?;
    let began = Instant::now();
    tables.ask::<()>(0, Order::Fill { keys }).await?;
    println!("{keys} keys: filled in {:.1?}", began.elapsed());

    let mut commits = 0;
    for callers in [1, CALLERS] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push(round(&tables, callers, keys).await?);
        }
        println!("  {callers} at once: {}", summary(&rounds));
        commits += Tally::of_all(&rounds).commits;
    }

    tables.kill_all().await?;
    let began = Instant::now();
    for _ in 0..NODES {
        tables.add_node()?;
    }
    try_join_all((0..NODES).map(|node| tables.ask::<()>(node, Order::AwaitKeys { keys }))).await?;
    println!("  after a kill of all nodes, each reads again in {:.1?}", began.elapsed());

    let began = Instant::now();
    tables.add_node()?;
    tables.ask::<()>(NODES, Order::AwaitKeys { keys }).await?;
    println!("  a new node has caught up in {:.1?}", began.elapsed());
    assert_eq!(tables.ask::<u64>(NODES, Order::Sum).await?, commits, "the counts of the new node");
    tables.kill_all().await
}

/// Spreads the callers over the nodes for one round.
async fn round(system: &impl System, callers: usize, keys: usize) -> Outcome<Round> {
    let time = if is_short() { ROUND / 10 } else { ROUND };
    let began = Instant::now();
    let tallies = if callers == 1 {
        // The leader answers sooner than the others, so a single caller visits each node.
        let mut tallies = Vec::new();
        for node in 0..NODES {
            let load = Load { callers: vec![0], keys, time: time / NODES as u32 };
            tallies.push(system.run(node, load).await?);
        }
        tallies
    } else {
        let load = |node| Load { callers: (node..callers).step_by(NODES).collect(), keys, time };
        try_join_all((0..NODES).map(|node| system.run(node, load(node)))).await?
    };
    Ok(Round {
        tally: tallies.into_iter().fold(Tally::default(), Tally::and),
        time: began.elapsed(),
    })
}

fn summary(rounds: &[Round]) -> String {
    let rate = median(rounds.iter().map(Round::rate));
    format!("{rate:.0} a second, longest wait {:.1?}", Tally::of_all(rounds).longest_wait)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Tries again until `attempt` succeeds, or [`START_TIMEOUT`] has passed.
async fn until_ready<T>(attempt: impl AsyncFn() -> Outcome<T>) -> Outcome<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < START_TIMEOUT => sleep(Duration::from_millis(10)).await,
            outcome => return outcome,
        }
    }
}

/// A cluster that keeps counts.
trait System {
    /// Runs callers against one node.
    async fn run(&self, node: usize, load: Load) -> Outcome<Tally>;

    /// Returns the sum of all counts.
    async fn sum(&self) -> Outcome<u64>;
}

/// The callers of one node in one round.
#[derive(Deserialize, Serialize)]
struct Load {
    /// Their numbers, below [`CALLERS`]. If `keys` is a multiple of that, no two callers share a key.
    callers: Vec<usize>,
    keys: usize,
    time: Duration,
}

impl Load {
    /// Lets each caller run one transaction after the other. A wait includes all retries.
    async fn run(&self, add_one: impl AsyncFn(usize) -> Outcome<()>) -> Outcome<Tally> {
        let began = Instant::now();
        let repeat = async |caller: usize| {
            let mut tally = Tally::default();
            let mut key = caller;
            while began.elapsed() < self.time {
                let called = Instant::now();
                add_one(key % self.keys).await?;
                tally = tally.and(Tally { commits: 1, longest_wait: called.elapsed() });
                key += CALLERS;
            }
            Outcome::Ok(tally)
        };
        let tallies = try_join_all(self.callers.iter().copied().map(repeat)).await?;
        Ok(tallies.into_iter().fold(Tally::default(), Tally::and))
    }
}

#[derive(Clone, Copy, Default, Deserialize, Serialize)]
struct Tally {
    commits: u64,
    longest_wait: Duration,
}

impl Tally {
    fn of_all(rounds: &[Round]) -> Self {
        rounds.iter().map(|round| round.tally).fold(Self::default(), Self::and)
    }

    fn and(self, other: Self) -> Self {
        let longest_wait = self.longest_wait.max(other.longest_wait);
        Self { commits: self.commits + other.commits, longest_wait }
    }
}

struct Round {
    tally: Tally,
    time: Duration,
}

impl Round {
    fn rate(&self) -> f64 {
        self.tally.commits as f64 / self.time.as_secs_f64()
    }
}

/// The processes of a cluster of exosphere.
struct Tables {
    cluster: String,
    /// The addresses of the first nodes, which are the seeds, and of one more.
    addrs: Vec<String>,
    nodes: Vec<Mutex<(Child, Lines<BufReader<ChildStdout>>)>>,
    home: TempDir,
}

/// What a node is to do. Each order and each answer is a line of JSON.
#[derive(Deserialize, Serialize)]
enum Order {
    /// Waits until all of the first nodes vote.
    AwaitVoters,
    /// Waits until the node has read the last of so many keys.
    AwaitKeys {
        keys: usize,
    },
    Fill {
        keys: usize,
    },
    Run(Load),
    Sum,
}

impl Tables {
    async fn start(name: &str) -> Outcome<Self> {
        let sockets = (0..=NODES).map(|_| UdpSocket::bind("127.0.0.1:0"));
        let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
        let addrs = sockets.into_iter().map(|socket| Ok(socket.local_addr()?.to_string()));
        let mut tables = Self {
            cluster: format!("tables-{name}-{}", std::process::id()),
            addrs: addrs.collect::<Outcome<_>>()?,
            nodes: Vec::new(),
            home: tempfile::tempdir()?,
        };
        for _ in 0..NODES {
            tables.add_node()?;
        }
        try_join_all((0..NODES).map(|node| tables.ask::<()>(node, Order::AwaitVoters))).await?;
        Ok(tables)
    }

    /// Starts the next node, with the address and the store that it had before.
    fn add_node(&mut self) -> Outcome<()> {
        let node = self.nodes.len();
        let mut command = Command::new(env::current_exe()?);
        command.args([&self.cluster, &self.addrs[node], &self.addrs[..NODES].join(",")]);
        command.arg(self.home.path().join(node.to_string()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let answers = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
        self.nodes.push(Mutex::new((child, answers)));
        Ok(())
    }

    async fn kill_all(&mut self) -> Outcome<()> {
        try_join_all(self.nodes.iter_mut().map(|node| node.get_mut().0.kill())).await?;
        self.nodes.clear();
        Ok(())
    }

    async fn ask<T: DeserializeOwned>(&self, node: usize, order: Order) -> Outcome<T> {
        let (child, answers) = &mut *self.nodes[node].lock().await;
        let line = serde_json::to_string(&order)? + "\n";
        child.stdin.as_mut().ok_or("no input")?.write_all(line.as_bytes()).await?;
        Ok(serde_json::from_str(&answers.next_line().await?.ok_or("a node has ended")?)?)
    }
}

impl System for Tables {
    async fn run(&self, node: usize, load: Load) -> Outcome<Tally> {
        self.ask(node, Order::Run(load)).await
    }

    async fn sum(&self) -> Outcome<u64> {
        self.ask(0, Order::Sum).await
    }
}

/// Is a node, and carries out orders until the standard input ends.
async fn be_node(cluster: &str, addr: SocketAddr, seeds: &str, store: &Path) -> Outcome<()> {
    let builder = Node::builder(cluster).security(Security::secret([7; 32])).bind(addr);
    let builder = seeds.split(',').fold(builder, |builder, seed| builder.seed(seed));
    let node = builder.store(store).start().await?;
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    while let Some(order) = orders.next_line().await? {
        println!("{}", carry_out(&node, serde_json::from_str(&order)?).await?);
    }
    Ok(())
}

async fn carry_out(node: &Node, order: Order) -> Outcome<serde_json::Value> {
    let cluster = node.cluster();
    match order {
        Order::AwaitVoters => {
            until_ready(async || {
                cluster.read(|_| Ok(())).await?;
                let members = node.tables_report().ok_or("there are no tables")?.members;
                let voters = members.iter().filter(|member| member.is_voter).count();
                if voters == NODES { Ok(()) } else { Err("a node does not vote".into()) }
            })
            .await?;
        }
        Order::AwaitKeys { keys } => {
            let read = async || Ok(cluster.read(|tx| Ok(tx.get(COUNTS, keys - 1)?)).await?);
            until_ready(read).await?.ok_or("a key is missing")?;
        }
        Order::Fill { keys } => {
            for first in (0..keys).step_by(FILL_KEYS) {
                let fill = |tx: Tx| {
                    for key in first..keys.min(first + FILL_KEYS) {
                        tx.set(COUNTS, key, &0)?;
                    }
                    Ok(())
                };
                cluster.transact(fill).await?;
            }
        }
        Order::Run(load) => {
            let add_one = async |key: usize| {
                let add =
                    |tx: Tx| Ok(tx.set(COUNTS, key, &(tx.get(COUNTS, key)?.unwrap_or(0) + 1))?);
                Ok(cluster.transact(add).await?)
            };
            return Ok(serde_json::to_value(load.run(add_one).await?)?);
        }
        Order::Sum => {
            let sum: u64 = cluster.read(|tx| Ok(tx.entries(COUNTS)?.values().sum())).await?;
            return Ok(sum.into());
        }
    }
    Ok(serde_json::Value::Null)
}

/// The processes of a cluster of etcd, with its default settings, and a connection to each.
struct Etcd {
    members: Vec<Member>,
    _processes: Vec<Child>,
    _home: TempDir,
}

impl Etcd {
    async fn start() -> Outcome<Self> {
        let program = PathBuf::from(env::var_os("ETCD").unwrap_or_else(|| "etcd".into()));
        let version = Command::new(&program).arg("--version").output().await;
        let version = version.map_err(|_| "put etcd on the PATH, or set ETCD to its path")?.stdout;
        println!("{}", String::from_utf8(version)?.lines().next().unwrap_or_default());

        let home = tempfile::tempdir()?;
        let listeners = (0..2 * NODES).map(|_| TcpListener::bind("127.0.0.1:0"));
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        let urls = listeners.into_iter().map(|port| Ok(format!("http://{}", port.local_addr()?)));
        let urls = urls.collect::<Outcome<Vec<_>>>()?;
        let (client_urls, peer_urls) = urls.split_at(NODES);
        let peers: Vec<_> = (0..NODES).map(|node| format!("m{node}={}", peer_urls[node])).collect();
        let mut processes = Vec::new();
        for (node, (client, peer)) in client_urls.iter().zip(peer_urls).enumerate() {
            let mut command = Command::new(&program);
            command.args(["--name", &format!("m{node}"), "--initial-cluster", &peers.join(",")]);
            command.args(["--initial-cluster-token", &format!("tables-{}", std::process::id())]);
            command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.arg("--data-dir").arg(home.path().join(node.to_string()));
            command.stdout(Stdio::null()).stderr(Stdio::null());
            processes.push(command.kill_on_drop(true).spawn()?);
        }
        let mut members = Vec::new();
        for url in client_urls {
            let connect = async || {
                let member = Member(Endpoint::from_shared(url.clone())?.connect().await?);
                member.read(RangeRequest::of(0)).await?;
                Ok(member)
            };
            members.push(until_ready(connect).await?);
        }
        Ok(Self { members, _processes: processes, _home: home })
    }
}

impl System for Etcd {
    async fn run(&self, node: usize, load: Load) -> Outcome<Tally> {
        load.run(async |key| self.members[node].add_one(key).await).await
    }

    async fn sum(&self) -> Outcome<u64> {
        let reads = (0..CALLERS).map(|key| self.members[0].read(RangeRequest::of(key)));
        try_join_all(reads).await?.iter().map(KeyValue::count).sum()
    }
}

struct Member(Channel);

impl Member {
    /// Reads a count, and writes the next one if its revision still holds. A failed try returns the new count.
    async fn add_one(&self, key: usize) -> Outcome<()> {
        // The comparison catches a stale read. So this read is local, which spares etcd a round trip to its leader.
        let mut seen =
            self.read(RangeRequest { serializable: true, ..RangeRequest::of(key) }).await?;
        loop {
            let range = RangeRequest::of(key);
            let compare = Compare {
                target: Compare::MOD_REVISION,
                key: range.key.clone(),
                mod_revision: Some(seen.mod_revision),
            };
            let value = (seen.count()? + 1).to_string();
            let put = PutRequest { key: range.key.clone(), value };
            let request = TxnRequest {
                compare: vec![compare],
                success: vec![RequestOp { range: None, put: Some(put) }],
                failure: vec![RequestOp { range: Some(range), put: None }],
            };
            let mut response: TxnResponse = self.call("/etcdserverpb.KV/Txn", request).await?;
            if response.succeeded {
                return Ok(());
            }
            let range = response.responses.pop().and_then(|response| response.range);
            seen = range.and_then(|mut range| range.kvs.pop()).ok_or("a key is missing")?;
        }
    }

    /// Returns an entry. An absent one is empty, and has the revision 0.
    async fn read(&self, request: RangeRequest) -> Outcome<KeyValue> {
        let mut response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(response.kvs.pop().unwrap_or_default())
    }

    async fn call<T: Default + Message + 'static>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Outcome<T> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await?;
        let path = PathAndQuery::from_static(path);
        Ok(grpc.unary(Request::new(request), path, ProstCodec::default()).await?.into_inner())
    }
}

// The messages of etcd's API, with only the fields that this benchmark needs.

#[derive(Message)]
struct RangeRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bool, tag = "7")]
    serializable: bool,
}

impl RangeRequest {
    fn of(key: usize) -> Self {
        Self { key: key.to_string(), serializable: false }
    }
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(string, tag = "5")]
    value: String,
}

impl KeyValue {
    fn count(&self) -> Outcome<u64> {
        Ok(if self.value.is_empty() { 0 } else { self.value.parse()? })
    }
}

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// A test for equality, which is the default of its omitted field `result`.
#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(string, tag = "3")]
    key: String,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

impl Compare {
    const MOD_REVISION: i32 = 2;
}

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Message)]
struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeResponse>,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<RequestOp>,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<ResponseOp>,
}
