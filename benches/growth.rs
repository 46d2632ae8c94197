//! What a cluster costs as it grows: each further node, and a node that joins many sessions.
//!
//! Each node has its own threads in this process, and a UDP socket. The first one publishes, and the second
//! one has the only client.
//!
//! ```text
//! cargo bench -p exosphere-benches --bench growth -- [--nodes N]... [--sessions N]
//! ```

#![allow(clippy::disallowed_methods, reason = "a benchmark is about time, and is no node")]

use std::{
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use exosphere::{Body, Close, Limits, Message, Node, Session};
use http::Request;
use http_body_util::BodyExt;
use hyper::service::Service;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{self, Runtime};

/// How long each measurement of costs takes.
const MEASURED: Duration = Duration::from_secs(4);

/// How long anything may take that the benchmark waits for.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Measures what a cluster costs as it grows.
#[derive(Debug, Parser)]
struct Arguments {
    /// The size of a cluster whose costs are measured. May be given many times.
    #[arg(long, value_name = "N", default_values_t = [1, 3, 5, 10])]
    nodes: Vec<usize>,
    /// Instead, measure deliveries while a fourth node joins three with this many sessions.
    #[arg(long, value_name = "N")]
    sessions: Option<usize>,
    /// What cargo says to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    match arguments.sessions {
        Some(sessions) => join(sessions),
        None => arguments.nodes.into_iter().try_for_each(costs),
    }
}

/// Prints the mean processor time of a node, with the publisher and the client, and the bytes for each receiving node.
fn costs(count: usize) -> Result<(), Failure> {
    let home = tempfile::tempdir()?;
    let machines = cluster(home.path(), count)?;
    let spent = |work: &dyn Fn() -> Result<(), Failure>| {
        let before = machines[count - 1].figures();
        work()?;
        let after = machines[count - 1].figures();
        Ok::<_, Failure>([0, 1].map(|at| (after[at] - before[at]) / MEASURED.as_secs_f64()))
    };
    thread::sleep(MEASURED); // Nodes say more at first.
    let idle = spent(&|| {
        thread::sleep(MEASURED);
        Ok(())
    })?;
    print!("{count:>2} nodes: idle {:.1} ms/s", idle[0] * 1e3 / count as f64);
    for rate in [100, 1_000].into_iter().filter(|_| count > 2) {
        let busy = spent(&|| publish(&machines, rate, |took| took >= MEASURED).map(drop))?;
        let [time, bytes] = [0, 1].map(|at| (busy[at] - idle[at]) / f64::from(rate));
        let bytes = bytes / (count - 1) as f64;
        print!("; at {rate}/s {:.0} us and {bytes:.0} B", time * 1e6 / count as f64);
    }
    println!();
    Ok(())
}

/// Prints how long deliveries take before and while a fourth node joins.
fn join(sessions: usize) -> Result<(), Failure> {
    let home = tempfile::tempdir()?;
    let machines = cluster(home.path(), 3)?;
    for first in (0..sessions).step_by(500) {
        let end = sessions.min(first + 500);
        // The clients go at once, and their sessions stay.
        machines[first % 3].run(async move |node| {
            for _ in first..end {
                drop(connect(&node, &format!("/crowd-{first}")).await);
                tokio::task::yield_now().await;
            }
        });
        until(|| machines.iter().all(|it| it.sessions() + 2_000 >= end))?;
    }
    until(|| machines.iter().all(|it| it.sessions() >= sessions))?;
    report("before", publish(&machines, 1_000, |took| took >= MEASURED)?);
    thread::scope(|scope| {
        let joining = scope.spawn(|| {
            let new = Machine::start(home.path())?;
            let known = machines[0].sessions();
            until(|| new.sessions() >= known).map(|()| new)
        });
        report("while a node joins", publish(&machines, 1_000, |_| joining.is_finished())?);
        joining.join().expect("the new node does not panic").map(drop)
    })
}

fn report(when: &str, mut took: Vec<Duration>) {
    took.sort();
    let [p50, p99, most] = [50, 99, 100].map(|percent| took[(took.len() - 1) * percent / 100]);
    println!("{when}: {} messages, p50 {p50:.1?}, p99 {p99:.1?}, longest {most:.1?}", took.len());
}

/// Publishes messages of 128 bytes until `is_over`. Returns how long after its planned time each reached the client.
fn publish(
    machines: &[Machine],
    rate: u32,
    is_over: impl Fn(Duration) -> bool,
) -> Result<Vec<Duration>, Failure> {
    let path = format!("/{}", uuid::Uuid::new_v4());
    let topic = machines[0].node.topic(&path)?;
    let (arrived, arrivals) = mpsc::channel();
    let node = machines[1].node.clone();
    machines[1].runtime.spawn(async move {
        let mut events = connect(&node, &path).await;
        while let Some(Ok(frame)) = events.frame().await {
            for _ in frame.into_data().unwrap_or_default().iter().filter(|&&it| it == b'!') {
                let _ = arrived.send(Instant::now()); // The measurement may have failed.
            }
        }
    });
    until(|| !topic.members().is_empty())?;
    let began = Instant::now();
    let mut planned = Vec::new();
    while !is_over(began.elapsed()) {
        let at = began + Duration::from_secs(1) / rate * planned.len() as u32;
        thread::sleep(at.saturating_duration_since(Instant::now()));
        machines[0].runtime.block_on(topic.publish(format!("{:127}!", 0)))?;
        planned.push(at);
    }
    planned.into_iter().map(|at| Ok(arrivals.recv_timeout(TIMEOUT)? - at)).collect()
}

/// Connects a client that reads an event stream.
async fn connect(node: &Node, path: &str) -> Body {
    let request =
        Request::get(path).header("Host", "localhost").header("Accept", "text/event-stream");
    let request = request.body(String::new()).expect("the request is valid");
    node.service().call(request).await.expect("the service never fails").into_body()
}

fn cluster(home: &Path, count: usize) -> Result<Vec<Machine>, Failure> {
    let machines = (0..count).map(|_| Machine::start(home)).collect::<Result<Vec<_>, _>>()?;
    until(|| machines.iter().all(|it| it.node.members().current().members().len() == count))?;
    Ok(machines)
}

fn until(is_so: impl Fn() -> bool) -> Result<(), Failure> {
    let began = Instant::now();
    while !is_so() {
        if began.elapsed() > TIMEOUT {
            return Err("the nodes do not get there in time".into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// A node and its thread.
struct Machine {
    node: Node,
    runtime: Runtime,
}

impl Machine {
    fn start(home: &Path) -> Result<Self, Failure> {
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut limits = Limits::default();
        limits.session_kept = Duration::from_secs(3_600);
        limits.sessions *= 2;
        let builder = Node::builder("growth").secret_file(home.join("secret")).limits(limits);
        let node = runtime.block_on(builder.route("/{topic}", ignore).start())?;
        Ok(Self { node, runtime })
    }

    /// Does something in the node's thread.
    fn run<F: Future<Output: Send> + Send + 'static>(
        &self,
        work: impl FnOnce(Node) -> F,
    ) -> F::Output {
        let task = self.runtime.spawn(work(self.node.clone()));
        self.runtime.block_on(task).expect("the work does not panic")
    }

    /// Returns the processor time of all nodes in seconds, and how many bytes they have sent.
    fn figures(&self) -> [f64; 2] {
        self.run(async |node| {
            let links = node.cluster_report().await.links;
            let time = clock_gettime(ClockId::ProcessCPUTime);
            let bytes = links.iter().map(|link| link.sent_bytes as f64).sum();
            [time.tv_sec as f64 + time.tv_nsec as f64 / 1e9, bytes]
        })
    }

    fn sessions(&self) -> usize {
        self.node.look(|core| core.replica().session_count())
    }
}

async fn ignore(_: Session, _: Message) -> Result<(), Close> {
    Ok(())
}
