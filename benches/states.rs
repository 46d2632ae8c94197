//! How long users wait for shared states while a node checks many others, and when a crowd loads one again.
//!
//! The database is a sleep, so the figures show how the node schedules loads, and hardly depend on the machine.
//!
//! ```text
//! cargo bench -p exosphere-benches --bench states
//! ```

use std::{
    error::Error,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use exosphere::{
    HandlerError, Node, Security, Versioned,
    client::{Client, LiveState},
    live::{App, Channel, anyone},
};
use tokio::time::{Instant, sleep};

type Outcome<T> = Result<T, Box<dyn Error>>;

static LOAD_MS: AtomicU64 = AtomicU64::new(0);
static VERSION: AtomicU64 = AtomicU64::new(0);
static RUNNING: AtomicU64 = AtomicU64::new(0);
static MOST_RUNNING: AtomicU64 = AtomicU64::new(0);

#[tokio::main]
async fn main() -> Outcome<()> {
    for states in [0, 10_000] {
        let (node, url) = start().await?;
        let _followed =
            follow_all(&url, states / 100, 100, |number| format!("/state/{number}")).await?;
        LOAD_MS.store(100, Relaxed);
        sleep(Duration::from_secs(if states > 0 { 25 } else { 0 })).await;
        let client = Client::builder([&url]).connect().await?;
        let mut times = Vec::new();
        for number in 0..21 {
            let began = now();
            client.shared_state::<u64>(&format!("/state/fresh-{number}")).await?;
            times.push(began.elapsed());
        }
        times.sort();
        println!(
            "a load of 100 ms beside {states} states: median {:.0?}, longest {:.0?}",
            times[10], times[20]
        );
        report(node).await;
    }

    let (node, url) = start().await?;
    let (_clients, states) = follow_all(&url, 1_000, 1, |_| "/state/one".to_owned()).await?;
    LOAD_MS.store(200, Relaxed);
    VERSION.store(7, Relaxed);
    let began = now();
    node.topic("/state/one")?.publish_version(7).await?;
    for mut state in states {
        while state.state() != 7 {
            state.changed().await?;
        }
    }
    println!("1,000 followers, each with a load of 200 ms: the last after {:.1?}", began.elapsed());
    report(node).await;
    Ok(())
}

async fn load() -> Result<Versioned, HandlerError> {
    MOST_RUNNING.fetch_max(RUNNING.fetch_add(1, Relaxed) + 1, Relaxed);
    let version = VERSION.load(Relaxed);
    sleep(Duration::from_millis(LOAD_MS.load(Relaxed))).await;
    RUNNING.fetch_sub(1, Relaxed);
    Ok(Versioned::new(version, version))
}

#[expect(clippy::disallowed_methods, reason = "a benchmark is not a node")]
async fn start() -> Outcome<(Node, String)> {
    for counter in [&LOAD_MS, &RUNNING, &MOST_RUNNING] {
        counter.store(0, Relaxed);
    }
    let builder = Node::builder(format!("states-{}", std::process::id()))
        .security(Security::secret([7; 32]))
        .mount(App::new().channel("/state/{name}", Channel::new(anyone).load(load)));
    let node = builder.start().await?;
    let server = node.listen("127.0.0.1:0")?;
    let url = format!("ws://{}/live", server.local_addr());
    tokio::spawn(server.into_future());
    Ok((node, url))
}

async fn follow_all(
    url: &str,
    clients: usize,
    each: usize,
    topic: fn(usize) -> String,
) -> Outcome<(Vec<Client>, Vec<LiveState<u64>>)> {
    let mut all = (Vec::new(), Vec::new());
    for first in (0..clients).map(|client| client * each) {
        let client = Client::builder([url]).connect().await?;
        let following =
            (first..first + each).map(|number| client.shared_state(&topic(number)).into_future());
        all.1.extend(futures_util::future::try_join_all(following).await?);
        all.0.push(client);
    }
    Ok(all)
}

/// A request that the node did not answer with a state would be the warning `state` or `state_loads`.
async fn report(node: Node) {
    let warnings = node.cluster_report().await.warnings;
    let warnings: Vec<_> = warnings.into_iter().map(|warning| warning.kind).collect();
    println!("  at most {} queries at once; warnings: {warnings:?}", MOST_RUNNING.load(Relaxed));
    node.shutdown().await;
}

#[expect(clippy::disallowed_methods, reason = "a benchmark is not a node")]
fn now() -> Instant {
    Instant::now()
}
