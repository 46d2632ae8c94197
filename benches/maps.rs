//! A map beside the key-value store of NATS, each on three nodes. Then how long a new node needs for 100,000 keys.
//!
//! The measured node runs in this process, as does the client of NATS. All other nodes are processes. Both systems keep
//! their data in memory. With `STORE=1`, they keep it in the temporary directory, and sync each write before they answer.
//!
//! ```text
//! NATS_SERVER=/path/to/nats-server cargo bench -p exosphere-benches --bench maps --features nats
//! ```

#![expect(clippy::disallowed_methods, reason = "a benchmark is not a node")]

use std::{
    env,
    error::Error,
    net::TcpListener,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use async_nats::jetstream::{self, kv, stream::StorageType};
use exosphere::{Builder, Node, Security, live::topic_map::TopicMap};
use futures_util::future::try_join_all;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    process::{Child, Command},
    time::sleep,
};

type Outcome<T> = Result<T, Box<dyn Error>>;

const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(1);
const KEYS: usize = 1_000;
const VALUE_BYTES: usize = 100;

/// How many maps a new node fetches. Each has `KEYS` keys.
const MAPS: usize = 100;

#[tokio::main]
async fn main() -> Outcome<()> {
    if let [_, cluster, seed, home] = &env::args().collect::<Vec<_>>()[..] {
        return be_peer(cluster, seed, home.as_ref()).await;
    }
    let cluster = format!("maps-{}", std::process::id());
    let home = tempfile::tempdir()?;
    let node = builder(&cluster, home.path()).start().await?;
    let _peers = [
        start_peer(&cluster, &node, home.path()).await?,
        start_peer(&cluster, &node, home.path()).await?,
    ];
    let (servers, bucket) = start_nats(home.path()).await?;

    let map = map_of(&node, 0)?;
    let value = "v".repeat(VALUE_BYTES);
    let set = async |key| Ok(map.set(key, &value).await.map(drop)?);
    let put = async |key| Ok(bucket.put(key, value.clone().into()).await.map(drop)?);
    let get = async |key| Ok(map.get(key).await?.map(drop).ok_or("a key is missing")?);
    let fetch = async |key| Ok(bucket.get(key).await?.map(drop).ok_or("a key is missing")?);
    for key in (0..KEYS).map(|key| key.to_string()) {
        tokio::try_join!(set(key.clone()), put(key))?;
    }
    for tasks in [1, 64] {
        compare(&format!("writes, {tasks} at once"), tasks, &set, &put).await?;
        compare(&format!("reads, {tasks} at once"), tasks, &get, &fetch).await?;
    }
    drop(servers);

    let began = Instant::now();
    let import = async {
        for number in 1..MAPS {
            let map = map_of(&node, number)?;
            for key in 0..KEYS {
                map.set(key, &value).await?;
            }
        }
        Ok::<_, exosphere::Error>(())
    };
    node.cluster().batch(import).await?;
    println!("{} keys are written in {:.1?}", MAPS * KEYS, began.elapsed());
    // By now, no journal has the writes, so a new node needs a snapshot.
    sleep(Duration::from_secs(10)).await;
    let began = Instant::now();
    let (_peer, keys) = start_peer(&cluster, &node, home.path()).await?;
    println!("a new node is ready with {keys} keys in {:.1?}", began.elapsed());
    let warnings = node.cluster_report().await.warnings;
    let warnings: Vec<_> = warnings.into_iter().map(|warning| warning.kind).collect();
    println!("warnings: {warnings:?}");
    Ok(())
}

fn has_stores() -> bool {
    env::var_os("STORE").is_some()
}

/// Returns the builder of this process's node. Its store is below `home`.
fn builder(cluster: &str, home: &Path) -> Builder {
    let builder = Node::builder(cluster).security(Security::secret([7; 32]));
    if has_stores() {
        builder.store(home.join(format!("node-{}", std::process::id())))
    } else {
        builder.memory_only()
    }
}

fn map_of(node: &Node, number: usize) -> Result<TopicMap<String>, exosphere::Error> {
    Ok(node.topic(&format!("/map/{number}"))?.map())
}

/// Prints the medians of the rounds, in which the two systems take turns.
async fn compare(
    name: &str,
    tasks: usize,
    ours: &impl AsyncFn(String) -> Outcome<()>,
    theirs: &impl AsyncFn(String) -> Outcome<()>,
) -> Outcome<()> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let (ours, theirs) = (rate(tasks, ours).await?, rate(tasks, theirs).await?);
        rounds.push([ours, theirs, ours / theirs]);
    }
    let [ours, theirs, ratio] = [0, 1, 2].map(|column| {
        rounds.sort_by(|one, other| one[column].total_cmp(&other[column]));
        rounds[ROUNDS / 2][column]
    });
    println!("{name}: exosphere {ours:.0} a second, NATS {theirs:.0}, ratio {ratio:.2}");
    Ok(())
}

/// Returns how many operations finish in a second.
async fn rate(tasks: usize, operate: &impl AsyncFn(String) -> Outcome<()>) -> Outcome<f64> {
    let began = Instant::now();
    let repeat = async |task: usize| {
        let mut done = 0;
        while began.elapsed() < ROUND {
            operate(((task + done * tasks) % KEYS).to_string()).await?;
            done += 1;
        }
        Outcome::Ok(done)
    };
    let done: usize = try_join_all((0..tasks).map(repeat)).await?.iter().sum();
    Ok(done as f64 / began.elapsed().as_secs_f64())
}

/// Starts a node in another process. Returns once it is ready, with the number of its keys.
async fn start_peer(cluster: &str, seed: &Node, home: &Path) -> Outcome<(Child, usize)> {
    let mut command = Command::new(env::current_exe()?);
    command.args([cluster, &seed.addr().to_string()]).arg(home);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().ok_or("no output")?).read_line(&mut line).await?;
    Ok((child, line.trim().parse()?))
}

/// Is a node until the standard input ends.
async fn be_peer(cluster: &str, seed: &str, home: &Path) -> Outcome<()> {
    let node = builder(cluster, home).seed(seed).start().await?;
    let mut keys = 0;
    for number in 0..MAPS {
        keys += map_of(&node, number)?.entries().await?.len();
    }
    println!("{keys}");
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    Ok(())
}

/// Starts three servers, and makes a bucket that is on all of them. The client is connected to the bucket's leader.
async fn start_nats(home: &Path) -> Outcome<(Vec<Child>, kv::Store)> {
    let program = env::var("NATS_SERVER").map_err(|_| "set NATS_SERVER to a nats-server")?;
    let free_port = || TcpListener::bind("127.0.0.1:0")?.local_addr().map(|addr| addr.port());
    let ports = [free_port()?, free_port()?, free_port()?];
    let routes = [free_port()?, free_port()?, free_port()?];
    let routes = routes.map(|port| format!("nats://127.0.0.1:{port}"));
    let config = home.join("nats.conf");
    std::fs::write(&config, "jetstream { sync_interval: always }")?;
    let mut servers = Vec::new();
    for (port, route) in ports.map(|port| port.to_string()).iter().zip(&routes) {
        let mut command = Command::new(&program);
        command.args(["--jetstream", "--addr", "127.0.0.1", "--port", port, "--name", port]);
        command.args(["--cluster_name", "maps", "--cluster", route, "--routes", &routes.join(",")]);
        command.arg("--config").arg(&config);
        command.arg("--store_dir").arg(home.join(port)).stderr(Stdio::null());
        servers.push(command.kill_on_drop(true).spawn()?);
    }
    let mut attempts = 0;
    loop {
        sleep(Duration::from_secs(1)).await;
        match make_bucket(ports[0]).await {
            Ok(bucket) => return Ok((servers, bucket)),
            Err(error) if attempts == 20 => return Err(error),
            Err(_) => attempts += 1,
        }
    }
}

async fn make_bucket(port: u16) -> Outcome<kv::Store> {
    let connect = async |port: &str| {
        Outcome::Ok(jetstream::new(async_nats::connect(format!("127.0.0.1:{port}")).await?))
    };
    let config = kv::Config {
        bucket: "map".to_owned(),
        num_replicas: 3,
        storage: if has_stores() { StorageType::File } else { StorageType::Memory },
        ..kv::Config::default()
    };
    let bucket = connect(&port.to_string()).await?.create_key_value(config).await?;
    // Each server's name is its port.
    let leader = bucket.status().await?.info.cluster.and_then(|cluster| cluster.leader);
    Ok(connect(&leader.ok_or("the bucket has no leader")?).await?.get_key_value("map").await?)
}
