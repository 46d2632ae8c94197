//! How much more one node does with more threads, without sockets. There are two loads:
//!
//! 1. The clients of busy [`rooms`] read and acknowledge messages.
//! 2. Each thread publishes to a topic of its own, reads it again and so acknowledges it.
//!
//! The same number of threads with a node for each of them is measured by turns. Those share no lock, so they
//! show what the machine gives.
//!
//! ```text
//! cargo bench -p exosphere-benches --bench cores -- [--seconds S] [--rounds N] [--threads N]
//! ```

mod rooms;

use std::{
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use exosphere::{Node, StartAt, SubscriptionEvent};

use rooms::Rooms;

const TEXT: &str = "a message of a usual length, as people write them in a chat";

/// How many messages a thread publishes before it reads them.
const BATCH: usize = 16;

/// Measures one node with several threads.
#[derive(Debug, Parser)]
struct Arguments {
    /// How long each measurement takes.
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    seconds: f64,
    /// How often each is repeated.
    #[arg(long, value_name = "N", default_value_t = 5)]
    rounds: usize,
    /// The most threads, by default as many as there are cores.
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// What cargo says to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    let cores = thread::available_parallelism()?.get();
    let most = arguments.threads.unwrap_or(cores).max(1);
    let mut counts = vec![1];
    counts.extend((1..).map(|power| 1 << power).take_while(|&count| count < most));
    counts.extend((most > 1).then_some(most));
    let duration = Duration::from_secs_f64(arguments.seconds);
    let name = |kind: &str, number: usize| format!("cores-{}-{kind}-{number}", std::process::id());

    let start = |kind, number, threads| Rooms::start(name(kind, number), threads);
    let shared = counts.iter().map(|&count| start("shared", count, count));
    let shared = shared.collect::<Result<Vec<_>, _>>()?;
    let apart = (0..most).map(|number| start("apart", number, 1));
    let apart = apart.collect::<Result<Vec<_>, _>>()?;
    compare("deliveries to rooms of 100", &counts, arguments.rounds, |at| {
        let one = rooms::measure(&shared[at..=at], duration)?;
        Ok([one, rooms::measure(&apart[..counts[at]], duration)?])
    })?;
    shared.into_iter().chain(apart).for_each(Rooms::stop);

    // These nodes have little to do beside the threads that are measured.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let start = |number| runtime.block_on(Node::builder(name("publish", number)).start());
    let nodes = (0..most).map(start).collect::<Result<Vec<_>, _>>()?;
    compare("messages published and read", &counts, arguments.rounds, |at| {
        let one = measure(&vec![nodes[0].clone(); counts[at]], duration)?;
        Ok([one, measure(&nodes[..counts[at]], duration)?])
    })?;
    nodes.iter().for_each(|node| runtime.block_on(node.shutdown()));
    Ok(())
}

/// Prints a table. `measure` gets an index of `counts`, and returns the rates of one node and of separate nodes.
fn compare(
    what: &str,
    counts: &[usize],
    rounds: usize,
    measure: impl Fn(usize) -> Result<[f64; 2], Failure>,
) -> Result<(), Failure> {
    let mut rates = vec![Vec::new(); counts.len()];
    for _ in 0..rounds.max(1) {
        for (at, rates) in rates.iter_mut().enumerate() {
            rates.push(measure(at)?);
        }
    }
    println!("{what}, a second, and the ratio to one thread (medians of {rounds} rounds)");
    println!("{:>7} {:>20} {:>26}", "threads", "one node", "a node for each thread");
    for (count, row) in counts.iter().zip(&rates) {
        let [one, many] = [0, 1].map(|column| {
            let ratios = row.iter().zip(&rates[0]).map(|(it, first)| it[column] / first[column]);
            (median(row.iter().map(|it| it[column]).collect()), median(ratios.collect()))
        });
        println!("{count:>7} {:>12.0} {:>6.2}x {:>18.0} {:>6.2}x", one.0, one.1, many.0, many.1);
    }
    Ok(())
}

/// Returns how many messages a second all threads together publish and read, one thread for each entry of
/// `nodes`.
#[expect(clippy::disallowed_methods, reason = "the threads are joined")]
fn measure(nodes: &[Node], duration: Duration) -> Result<f64, Failure> {
    let start = Arc::new(Barrier::new(nodes.len() + 1));
    let is_over = Arc::new(AtomicBool::new(false));
    let threads = nodes.iter().cloned().enumerate().map(|(number, node)| {
        let (start, is_over) = (Arc::clone(&start), Arc::clone(&is_over));
        thread::spawn(move || exchange(&node, number, &start, &is_over))
    });
    let threads: Vec<_> = threads.collect();
    start.wait();
    let began = now();
    thread::sleep(duration);
    is_over.store(true, Ordering::Relaxed);
    let mut count = 0;
    for thread in threads {
        count += thread.join().expect("a thread does not panic")?;
    }
    Ok(count as f64 / (now() - began).as_secs_f64())
}

/// Publishes and reads until `is_over`, and returns how many messages.
fn exchange(
    node: &Node,
    number: usize,
    start: &Barrier,
    is_over: &AtomicBool,
) -> Result<usize, Failure> {
    let topic = node.topic(&format!("/thread/{number}"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(async {
        let mut messages = topic.subscribe(StartAt::Now);
        start.wait();
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) {
            for _ in 0..BATCH {
                topic.publish(TEXT).await?;
            }
            for _ in 0..BATCH {
                let Some(SubscriptionEvent::Message(_)) = messages.next().await else {
                    return Err("a message is missing".into());
                };
            }
            count += BATCH;
        }
        Ok(count)
    })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[expect(clippy::disallowed_methods, reason = "a benchmark is about time")]
fn now() -> Instant {
    Instant::now()
}
