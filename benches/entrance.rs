//! What it costs when many people enter one room within a minute, on three nodes.
//!
//! Each node is a process of its own. The clients are in this one. Each is a person, has a WebSocket to one of the
//! nodes, and is shown who is in the room. Every number of people gets a new cluster. What a cluster without clients
//! costs in the same time is subtracted.
//!
//! The costs are to grow linearly with the number of people, so that each person costs the same in a larger
//! crowd.
//!
//! ```text
//! cargo bench -p exosphere-benches --bench entrance -- [--people N]... [--seconds S]
//! ```

use std::{
    env,
    io::{self, BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    pin::Pin,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use clap::Parser;
use exosphere::{Close, Message, Node, Principal, Session};
use futures_util::StreamExt;
use http::{Response, request::Parts};
use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    time::{ClockId, clock_gettime},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, sleep, sleep_until},
};
use tokio_tungstenite::{client_async_with_config, tungstenite::protocol::WebSocketConfig};

/// How many nodes the people are spread over.
const NODES: usize = 3;

/// How much more a person may cost in the largest crowd than in the smallest one.
const GOAL: f64 = 1.2;

/// How long a cluster without clients is measured.
const IDLE: Duration = Duration::from_secs(5);

/// How long nodes may take to find each other, and to know everybody once all have entered.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The room that all enter.
const ROOM: &str = "/chat/all";

/// Measures what it costs when many people enter one room.
#[derive(Debug, Parser)]
struct Arguments {
    /// How many people enter. May be given many times.
    #[arg(long, value_name = "N", default_values_t = [2_500, 5_000, 10_000])]
    people: Vec<u32>,
    /// Within how many seconds they enter.
    #[arg(long, value_name = "S", default_value_t = 60)]
    seconds: u32,
    /// Be a node of the cluster whose secret is here: for the processes that this one starts.
    #[arg(long, hide = true)]
    home: Option<PathBuf>,
    #[arg(long, hide = true)]
    seed: Option<String>,
    /// What cargo says to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    match &arguments.home {
        Some(home) => be_node(home, arguments.seed.as_deref()),
        None => measure_all(&arguments),
    }
}

/// Is a node, and answers each line of the standard input with its figures.
#[tokio::main]
#[expect(clippy::disallowed_methods, reason = "the server ends with the process")]
async fn be_node(home: &Path, seed: Option<&str>) -> Result<(), Failure> {
    let builder = Node::builder("entrance").secret_file(home.join("secret"));
    let builder = seed.into_iter().fold(builder, |builder, seed| builder.seed(seed));
    let builder = builder.authenticate(sign_in).route("/chat/{room}", ignore);
    let node = builder.share_presence("/chat/{room}", &[]).start().await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{} {}", node.addr(), listener.local_addr()?);
    let server = node.clone();
    tokio::spawn(async move { server.listen(listener)?.await });
    let room = node.topic(ROOM)?.presence();
    let mut asked =
        tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(tokio::io::stdin()));
    while asked.next_line().await?.is_some() {
        let (report, id) = (node.cluster_report().await, node.id().to_string());
        let links = report.links.iter().filter(|link| link.from == id);
        let sent: u64 = links.map(|link| link.sent_bytes).sum();
        let processor = clock_gettime(ClockId::ProcessCPUTime);
        let micros = processor.tv_sec * 1_000_000 + processor.tv_nsec / 1_000;
        println!("{micros} {sent} {} {}", room.count(), report.nodes.len());
    }
    Ok(())
}

/// Signs a client in under the name in its query.
async fn sign_in(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let name = request.uri.query().and_then(|query| query.strip_prefix("as=")?.split('&').next());
    Ok(name.and_then(|name| Principal::new(name).ok()))
}

async fn ignore(_: Session, _: Message) -> Result<(), Close> {
    Ok(())
}

/// What a cluster has spent.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    /// The processor time of all nodes, in microseconds.
    processor: f64,
    /// The bytes between nodes.
    links: f64,
    /// The bytes to clients.
    clients: f64,
}

impl Spent {
    /// Combines each figure with that of another.
    fn with(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            processor: combine(self.processor, other.processor),
            links: combine(self.links, other.links),
            clients: combine(self.clients, other.clients),
        }
    }

    fn scaled(self, factor: f64) -> Self {
        self.with(self, |figure, _| figure * factor)
    }
}

/// A node, in its process.
struct Served {
    peers: String,
    http: SocketAddr,
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl Served {
    fn start(home: &Path, seed: Option<&str>) -> Result<Self, Failure> {
        let mut command = Command::new(env::current_exe()?);
        command.arg("--home").arg(home).args(seed.into_iter().flat_map(|seed| ["--seed", seed]));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take();
        let mut stdout = BufReader::new(child.stdout.take().ok_or("the node has no output")?);
        let mut line = String::new();
        stdout.read_line(&mut line)?;
        let (peers, http) = line.trim().split_once(' ').ok_or("the node did not start")?;
        Ok(Self { peers: peers.to_owned(), http: http.parse()?, child, stdin, stdout })
    }

    /// Returns what the node has spent, how many people it knows in the room, and how many nodes.
    fn ask(&mut self) -> Result<(Spent, u32, usize), Failure> {
        writeln!(self.stdin.as_mut().ok_or("the node has no input")?)?;
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        let figures: Vec<&str> = line.split_whitespace().collect();
        let [processor, links, people, nodes] = figures[..] else {
            return Err("the node has ended".into());
        };
        let spent = Spent { processor: processor.parse()?, links: links.parse()?, clients: 0.0 };
        Ok((spent, people.parse()?, nodes.parse()?))
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        drop(self.stdin.take());
        let _ = self.child.wait(); // It ends on its own.
    }
}

/// The nodes of a cluster.
struct Cluster(Vec<Served>);

impl Cluster {
    async fn start(home: &Path) -> Result<Self, Failure> {
        let first = Served::start(home, None)?;
        let seed = first.peers.clone();
        let mut cluster = Self(vec![first]);
        for _ in 1..NODES {
            cluster.0.push(Served::start(home, Some(&seed))?);
        }
        cluster.until(|_, nodes| nodes == NODES).await?;
        Ok(cluster)
    }

    /// Waits until every node knows enough people and nodes.
    async fn until(&mut self, is_enough: impl Fn(u32, usize) -> bool) -> Result<(), Failure> {
        let began = now();
        for served in &mut self.0 {
            loop {
                let (_, people, nodes) = served.ask()?;
                if is_enough(people, nodes) {
                    break;
                }
                if began.elapsed() > TIMEOUT {
                    return Err(format!("a node knows {people} people and {nodes} nodes").into());
                }
                sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }

    /// Returns what all nodes together have spent, without what went to clients.
    fn spent(&mut self) -> Result<Spent, Failure> {
        let mut all = Spent::default();
        for served in &mut self.0 {
            all = all.with(served.ask()?.0, |all, own| all + own);
        }
        Ok(all)
    }
}

#[tokio::main]
async fn measure_all(arguments: &Arguments) -> Result<(), Failure> {
    println!("within {} s, on {NODES} nodes; in brackets for each person", arguments.seconds);
    println!("{:>7} {:>22} {:>24} {:>24}", "people", "processor", "between nodes", "to clients");
    let mut each = Vec::new();
    for &people in &arguments.people {
        let spent = measure(people, Duration::from_secs(arguments.seconds.into())).await?;
        let one = spent.scaled(1.0 / f64::from(people));
        println!(
            "{people:>7} {:>8.2} s ({:>6.0} us) {:>9.2} MB ({:>6.0} B) {:>9.2} MB ({:>6.0} B)",
            spent.processor / 1e6,
            one.processor,
            spent.links / 1e6,
            one.links,
            spent.clients / 1e6,
            one.clients,
        );
        each.push((people, one));
    }
    each.sort_by_key(|&(people, _)| people);
    if let [(few, before), .., (many, after)] = each[..] {
        let Spent { processor, links, clients } =
            after.with(before, |after, before| after / before);
        let is_linear = [processor, links, clients].iter().all(|growth| *growth <= GOAL);
        println!(
            "one of {many} people costs as much as one of {few}, times: processor {processor:.2}, between nodes \
             {links:.2}, to clients {clients:.2}{}",
            if is_linear { "" } else { " (missed)" }
        );
    }
    Ok(())
}

/// Returns what it costs when so many people enter.
async fn measure(people: u32, within: Duration) -> Result<Spent, Failure> {
    let home = tempfile::tempdir()?;
    let mut cluster = Cluster::start(home.path()).await?;
    let (before, began) = (cluster.spent()?, now());
    sleep(IDLE).await;
    let (start, entered) = (cluster.spent()?, now());
    let idle = start.with(before, |start, before| start - before);
    let idle = idle.scaled(1.0 / (entered - began).as_secs_f64());

    let crowd = Arc::new(Crowd::default());
    for number in 0..people {
        sleep_until(entered + within * number / people).await;
        let addr = cluster.0[number as usize % NODES].http;
        enter(&crowd, number, addr);
    }
    cluster.until(|known, _| known == people).await?;
    let lost = crowd.lost.load(Relaxed);
    if lost > 0 {
        return Err(format!("{lost} clients have lost their connections").into());
    }
    let (end, took) = (cluster.spent()?, entered.elapsed().as_secs_f64());
    let idle = idle.scaled(took);
    let spent = end.with(start, |end, start| end - start).with(idle, |all, idle| all - idle);
    Ok(Spent { clients: crowd.bytes.load(Relaxed) as f64, ..spent })
}

/// What the clients count together.
#[derive(Debug, Default)]
struct Crowd {
    /// The bytes that came.
    bytes: AtomicU64,
    /// The clients without a connection.
    lost: AtomicUsize,
}

/// Lets a person enter, and stay for as long as the nodes live.
#[expect(clippy::disallowed_methods, reason = "the clients end with their nodes")]
fn enter(crowd: &Arc<Crowd>, number: u32, addr: SocketAddr) {
    let crowd = Arc::clone(crowd);
    tokio::spawn(async move {
        if let Err(error) = stay(&crowd, number, addr).await {
            eprintln!("client {number}: {error}");
        }
        crowd.lost.fetch_add(1, Relaxed);
    });
}

async fn stay(crowd: &Arc<Crowd>, number: u32, addr: SocketAddr) -> Result<(), Failure> {
    let stream = TcpStream::connect(addr).await?;
    let stream = Counted { stream, crowd: Arc::clone(crowd) };
    let asked = "X-Exosphere-Postman=1&X-Exosphere-Presence=1&X-Atmosphere-tracking-id=0";
    let url = format!("ws://{addr}{ROOM}?as=person-{number}&{asked}");
    let config = WebSocketConfig::default().read_buffer_size(4 << 10);
    let (mut socket, _) = client_async_with_config(url, stream, Some(config)).await?;
    while let Some(Ok(_)) = socket.next().await {}
    Ok(())
}

/// A connection whose incoming bytes are counted.
struct Counted {
    stream: TcpStream,
    crowd: Arc<Crowd>,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.crowd.bytes.fetch_add((buffer.filled().len() - before) as u64, Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark is about time")]
fn now() -> Instant {
    Instant::now()
}
