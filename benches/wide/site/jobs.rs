//! What an application does within a node's process. These jobs prepare rows, and are rows themselves.

use std::{
    collections::BTreeMap,
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::Node;
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::{
    Outcome,
    app::{PLAIN_POLLS, Row, SAID, TABLE, key, lock_plain_rows, text},
};

#[derive(Deserialize)]
pub(crate) struct Job {
    job: Kind,
    /// For the jobs on entries, its first segment chooses between a map, a table, and their floor `/plain`.
    topic: String,
    count: usize,
    /// The length of an event or of a stream's chunk.
    #[serde(default)]
    bytes: usize,
    /// The pause after each write of `Trickle`, `Emit` and `Ring`.
    #[serde(default)]
    pause_ms: u64,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    /// Sets the first `count` keys in bulk.
    Set,
    /// Sets them one by one.
    Trickle,
    /// Removes `count` keys of a map, and leaves its first 100.
    Remove,
    /// Reads the first `count` keys one by one.
    Get,
    /// Reads all entries, `count` times.
    Entries,
    /// Reads the first `count` changes.
    Changes,
    /// Emits `count` events.
    Emit,
    /// Answers the waiting polls of the axum route, `count` times.
    Ring,
    /// Writes a stream of `count` chunks.
    Stream,
    /// Makes the shared state and the axum route serve `count` rows.
    Serve,
}

pub(crate) async fn run(node: &Node, job: Job) -> Outcome {
    let topic = node.topic(&job.topic)?;
    match job.job {
        Kind::Emit => {
            let emit_all = async {
                for number in 0..job.count {
                    topic.emit(SAID, text(number * job.bytes, job.bytes).to_owned()).await?;
                    job.pause().await;
                }
                Outcome::Ok(())
            };
            node.cluster().batch(emit_all).await
        }
        Kind::Ring => {
            for _ in 0..job.count {
                PLAIN_POLLS.notify_waiters();
                job.pause().await;
            }
            Ok(())
        }
        Kind::Stream => {
            let mut writer = topic.stream("text")?.start().await?;
            for number in 0..job.count {
                writer.append(text(number * job.bytes, job.bytes)).await?;
                job.pause().await;
            }
            Ok(writer.finish().await?)
        }
        Kind::Serve => {
            let rows = (0..job.count).map(|number| (key(number), Row::new(number))).collect();
            *lock_plain_rows() = Arc::new(rows);
            Ok(())
        }
        _ if job.topic.starts_with("/map/") => on_map(node, &job).await,
        _ if job.topic.starts_with("/table/") => on_table(node, &job).await,
        _ => on_plain_map(&job).await,
    }
}

async fn on_map(node: &Node, job: &Job) -> Outcome {
    let map = node.topic(&job.topic)?.map::<Row>();
    let mut changes = map.changes();
    let mut step = async |number| {
        match job.job {
            Kind::Set | Kind::Trickle => drop(map.set(key(number), &new_row()).await?),
            Kind::Remove => drop(map.remove(key(100 + number)).await?),
            Kind::Get => drop(map.get(key(number)).await?.ok_or(MISSING)?),
            Kind::Entries => drop(black_box(map.entries().await?)),
            _ => drop(changes.next().await.ok_or(MISSING)??),
        }
        job.pause().await;
        Outcome::Ok(())
    };
    let all_steps = async {
        for number in 0..job.count {
            step(number).await?;
        }
        Outcome::Ok(())
    };
    match job.job {
        Kind::Set | Kind::Remove => node.cluster().batch(all_steps).await,
        _ => all_steps.await,
    }
}

async fn on_table(node: &Node, job: &Job) -> Outcome {
    let cluster = node.cluster();
    let table = TABLE.at(&job.topic);
    match job.job {
        Kind::Set | Kind::Trickle => {
            let at_once = if matches!(job.job, Kind::Set) { 1_000 } else { 1 };
            for first in (0..job.count).step_by(at_once) {
                let numbers = first..job.count.min(first + at_once);
                let write = |tx: exosphere::tables::Tx| {
                    for number in numbers.clone() {
                        tx.set(&table, key(number), &new_row())?;
                    }
                    Ok(())
                };
                cluster.transact(write).await?;
                job.pause().await;
            }
        }
        Kind::Get => {
            for number in 0..job.count {
                cluster.read(|tx| Ok(tx.get(&table, key(number))?)).await?.ok_or(MISSING)?;
            }
        }
        Kind::Entries => {
            for _ in 0..job.count {
                black_box(cluster.read(|tx| Ok(tx.entries(&table)?)).await?);
            }
        }
        _ => {
            let mut changes = cluster.changes(table);
            for _ in 0..job.count {
                changes.next().await.ok_or(MISSING)??;
            }
        }
    }
    Ok(())
}

/// Does the job on a `BTreeMap` of JSON texts.
async fn on_plain_map(job: &Job) -> Outcome {
    static MAP: Mutex<BTreeMap<String, String>> = Mutex::const_new(BTreeMap::new());
    let mut map = MAP.lock().await;
    for number in 0..job.count {
        match job.job {
            Kind::Set => drop(map.insert(key(number), serde_json::to_string(&new_row())?)),
            Kind::Get => {
                black_box(serde_json::from_str::<Row>(map.get(&key(number)).ok_or(MISSING)?)?);
            }
            _ => {
                let rows =
                    map.iter().map(|(key, json)| Ok((key.clone(), serde_json::from_str(json)?)));
                black_box(rows.collect::<Outcome<BTreeMap<String, Row>>>()?);
            }
        }
    }
    Ok(())
}

impl Job {
    async fn pause(&self) {
        if self.pause_ms > 0 {
            tokio::time::sleep(Duration::from_millis(self.pause_ms)).await;
        }
    }
}

/// Returns a row that differs from all earlier ones, so that each write is a change.
fn new_row() -> Row {
    static WRITTEN: AtomicUsize = AtomicUsize::new(0);
    Row::new(WRITTEN.fetch_add(1, Relaxed))
}

const MISSING: &str = "an entry is missing";
