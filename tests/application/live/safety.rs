//! Goal: with default settings, nothing that was reported as done is lost, or changed by a second run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Durability, Retry,
    client::{self, ListenError},
    sim::{Builder, Cluster},
};
use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    time::{Instant, sleep, timeout},
};

use super::*;
use crate::support::seeds;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LINE: Event<u32> = Event::new("line");

/// Counts the runs of all handlers.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<u32>>);

impl Runs {
    fn begin(&self) -> u32 {
        let mut runs = self.0.lock().unwrap();
        *runs += 1;
        *runs
    }

    fn count(&self) -> u32 {
        *self.0.lock().unwrap()
    }

    async fn reach(&self, count: u32) {
        while self.count() < count {
            sleep(MILLI / 10).await;
        }
    }
}

async fn write(State(runs): State<Runs>, room: Topic, Data(line): Data<u32>) -> Result {
    runs.begin();
    room.map().set(line, &line).await?;
    Ok(room.emit(LINE, line).await?)
}

async fn say(State(runs): State<Runs>, room: Topic, Data(line): Data<u32>) -> Result<String> {
    runs.begin();
    room.emit(LINE, line).await?;
    Ok("x".repeat(line as usize)) // A large answer takes another way.
}

/// Raises an alarm after so many milliseconds.
async fn raise(State(runs): State<Runs>, room: Topic, Data(millis): Data<u32>) -> Result {
    runs.begin();
    sleep(millis * MILLI).await;
    room.map().set("alarm", &1).await?;
    Ok(())
}

/// Finds its work done in a second run.
async fn import(State(runs): State<Runs>, room: Topic, Data(millis): Data<u32>) -> Result {
    if runs.begin() == 1 {
        sleep(millis * MILLI).await;
        room.emit(LINE, 1).await?;
    }
    Ok(())
}

fn builder(seed: u64, runs: &Runs) -> Builder {
    let room = Channel::new(anyone).on("write", write).on("say", say);
    let room = room.on("raise", raise).on("import", import);
    Cluster::builder(seed).mount(App::with_state(runs.clone()).channel("/room", room))
}

async fn enter(cluster: &Cluster, node: usize) -> (client::Client, client::Channel) {
    let client = cluster.connect(node, "/live").await.unwrap();
    let room = client.subscribe("/room").await.unwrap();
    sleep(SECOND).await; // All nodes know the client by then.
    (client, room)
}

async fn entries(cluster: &Cluster, node: usize) -> BTreeMap<String, u32> {
    cluster.topic(node, "/room").unwrap().map().entries().await.unwrap()
}

/// Returns the lines and gaps that come, until none has come for a while.
async fn heard(lines: &mut client::Listener<u32>) -> String {
    let mut heard = Vec::new();
    while let Ok(next) = timeout(20 * SECOND, lines.next()).await {
        heard.push(match next {
            Ok(line) => line.data.to_string(),
            Err(ListenError::Gap) => "gap".to_owned(),
            Err(error) => panic!("{error}"),
        });
    }
    heard.join(" ")
}

/// Calls `say` by a plain POST, and returns the status line.
async fn post(cluster: &Cluster, node: usize) -> String {
    let (mut near, far) = duplex(1 << 16);
    assert!(cluster.entrance().accept(node, far));
    let head = "POST /room HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9";
    near.write_all(format!("{head}\r\n\r\n[\"say\",7]").as_bytes()).await.unwrap();
    let mut status = [0; 12];
    near.read_exact(&mut status).await.unwrap();
    String::from_utf8_lossy(&status).into_owned()
}

/// Method: the peers hear nothing from node 0 for a moment. It dies as soon as it has said "ok".
#[test]
fn an_event_outlives_its_node_once_any_door_has_said_ok() {
    let doors = ["emit", "emit_once", "set", "call", "large answer", "post"];
    for (door, nodes) in doors.into_iter().flat_map(|door| [(door, 2), (door, 3)]) {
        let runs = Runs::default();
        let cluster = builder(1, &runs).nodes(nodes).start().unwrap();
        cluster.run(async {
            let ((_ana, own), (_bob, other)) = (enter(&cluster, 0).await, enter(&cluster, 1).await);
            let (mut lines, topic) = (other.on(LINE), cluster.topic(0, "/room").unwrap());
            for peer in 1..nodes {
                cluster.cut(0, peer);
            }
            let line = if door == "large answer" { 5_000 } else { 7 };
            let saying_ok = async {
                match door {
                    "emit" => topic.emit(LINE, line).await.unwrap(),
                    "emit_once" => topic.emit_once("a", LINE, line).await.unwrap(),
                    "set" => drop(topic.map().set("a", &line).await.unwrap()),
                    "post" => assert_eq!(post(&cluster, 0).await, "HTTP/1.1 200"),
                    _ => drop(own.call::<String>("say", line).await.unwrap()),
                }
                cluster.crash(0);
            };
            let healing = async {
                sleep(300 * MILLI).await;
                cluster.heal();
            };
            tokio::join!(saying_ok, healing);

            let heard = heard(&mut lines).await;
            if door == "set" {
                assert_eq!(entries(&cluster, 1).await.len(), 1, "{nodes} nodes");
            } else {
                assert_eq!(heard, line.to_string(), "{door}, {nodes} nodes");
            }
            assert!(runs.count() <= 1, "{door}, {nodes} nodes: an answered call has run again");
        });
    }
}

#[test]
fn a_get_on_any_node_finds_an_answered_set() {
    let cluster = builder(1, &Runs::default()).start().unwrap();
    cluster.run(async {
        let (_ana, room) = enter(&cluster, 0).await;
        for line in 0..400_u32 {
            if line.is_multiple_of(2) {
                room.call::<()>("write", line).await.unwrap();
            } else {
                cluster.topic(0, "/room").unwrap().map().set(line, &line).await.unwrap();
            }
            for node in [1, 2] {
                let map = cluster.topic(node, "/room").unwrap().map();
                assert_eq!(map.get(line).await.unwrap(), Some(line), "node {node}");
            }
        }
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the virtual time")]
fn a_batch_waits_once_for_all_of_its_writes() {
    let cluster = builder(1, &Runs::default()).stores(true).start().unwrap();
    cluster.run(async {
        let (topic, began) = (cluster.topic(0, "/room").unwrap(), Instant::now());
        let writes = async {
            for line in 0..1_000 {
                topic.emit(LINE, line).await?;
                topic.map().set(line, &line).await?;
            }
            Ok::<_, exosphere::Error>(())
        };
        cluster.handle(0).batch(writes).await.unwrap();
        cluster.crash(0);
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        assert_eq!(
            [entries(&cluster, 1).await.len(), entries(&cluster, 2).await.len()],
            [1_000; 2]
        );
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the virtual time")]
fn with_local_durability_nothing_waits() {
    let cluster =
        builder(1, &Runs::default()).stores(true).durability(Durability::Local).start().unwrap();
    cluster.run(async {
        let ((_ana, room), began) = (enter(&cluster, 0).await, Instant::now());
        room.call::<()>("write", 1).await.unwrap();
        cluster.topic(0, "/room").unwrap().emit(LINE, 2).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
    });
}

/// Method: pages and tasks write until the power of all nodes is cut. A simulated disk drops the write that it has begun.
#[test]
fn a_power_cut_of_all_nodes_loses_no_answered_write() {
    for (seed, nodes) in (0..seeds(4)).flat_map(|seed| [(seed, 1), (seed, 3)]) {
        let cluster = builder(seed, &Runs::default()).nodes(nodes).stores(true).start().unwrap();
        let answered = Mutex::new(BTreeSet::new());
        let write_on = async |writer: u32| {
            let node = writer as usize % nodes;
            let (_client, room) = enter(&cluster, node).await;
            for line in writer * 1_000_000..(writer + 1) * 1_000_000 {
                if writer.is_multiple_of(2) {
                    room.call::<()>("write", line).await.unwrap();
                } else {
                    cluster.topic(node, "/room").unwrap().map().set(line, &line).await.unwrap();
                }
                answered.lock().unwrap().insert(line);
                sleep(7 * MILLI).await;
            }
        };
        cluster.run(async {
            let until_the_cut = 4 * SECOND + seed as u32 % 100 * 13 * MILLI;
            timeout(until_the_cut, join_all((0..6).map(write_on))).await.unwrap_err();
            for node in 0..nodes {
                cluster.crash(node);
            }
        });
        for node in 0..nodes {
            cluster.restart(node);
        }
        cluster.run_for(30 * SECOND);

        let answered = answered.into_inner().unwrap();
        assert!(answered.len() > 50, "{}", answered.len());
        let kept = BTreeSet::from_iter(cluster.run(entries(&cluster, 0)).into_values());
        assert_eq!(
            Vec::from_iter(answered.difference(&kept)),
            [&0; 0],
            "seed {seed}, {nodes} nodes"
        );
    }
}

/// Method: the node that has said "ok" stays away.
#[test]
fn the_first_majority_to_return_from_a_power_cut_has_each_answered_write() {
    for (seed, nodes) in (0..seeds(4)).flat_map(|seed| [(seed, 3), (seed, 5)]) {
        let cluster = builder(seed, &Runs::default()).nodes(nodes).stores(true).start().unwrap();
        cluster.run(async {
            sleep(5 * SECOND).await;
            cluster.topic(0, "/room").unwrap().map().set("alarm", &1).await.unwrap();
            for node in 0..nodes {
                cluster.crash(node);
            }
        });
        for node in nodes / 2..nodes {
            cluster.restart(node);
        }
        cluster.run_for(30 * SECOND);

        assert_eq!(
            cluster.run(entries(&cluster, nodes - 1)).len(),
            1,
            "seed {seed}, {nodes} nodes"
        );
    }
}

#[test]
fn a_node_that_is_cut_off_from_the_majority_says_ok_to_nothing() {
    let cluster = builder(1, &Runs::default()).start().unwrap();
    cluster.run(async {
        let topic = cluster.topic(0, "/room").unwrap();
        let map = topic.map();
        sleep(SECOND).await;
        cluster.partition(0, 1);
        cluster.partition(0, 2);
        let (emitted, set, posted) =
            tokio::join!(topic.emit(LINE, 1), map.set("a", &1), post(&cluster, 0));
        assert!(emitted.is_err() && set.is_err(), "{emitted:?} {set:?}");
        assert_eq!(posted, "HTTP/1.1 503");
    });
}

/// Method: node 0 freezes during the call, and goes on with it after its second run and the removal.
#[test]
fn a_run_that_wakes_up_late_revives_no_key() {
    let runs = Runs::default();
    let cluster = builder(1, &runs).start().unwrap();
    cluster.run(async {
        let (_ana, room) = enter(&cluster, 0).await;
        let faults = async {
            runs.reach(1).await;
            sleep(100 * MILLI).await;
            cluster.freeze(0);
            runs.reach(2).await;
            sleep(5 * SECOND).await;
            cluster.topic(1, "/room").unwrap().map::<u32>().remove("alarm").await.unwrap();
            cluster.thaw(0);
        };
        let _ = tokio::join!(room.call::<()>("raise", 300), faults);
        sleep(20 * SECOND).await;
        assert_eq!(
            [entries(&cluster, 0).await, entries(&cluster, 1).await],
            [const { BTreeMap::new() }; 2]
        );
    });
}

/// Method: both of two nodes go on in a partition. One answers the call and the removal, while the other still runs the call.
#[test]
fn a_second_run_on_the_other_side_of_a_partition_revives_no_key() {
    let runs = Runs::default();
    let cluster = builder(1, &runs).nodes(2).start().unwrap();
    cluster.run(async {
        let (_ana, room) = enter(&cluster, 0).await;
        let fault = async {
            runs.reach(1).await;
            sleep(100 * MILLI).await;
            cluster.partition(0, 1);
        };
        tokio::join!(room.call::<()>("raise", 10_000), fault).0.unwrap();
        cluster.topic(0, "/room").unwrap().map::<u32>().remove("alarm").await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!((runs.count(), entries(&cluster, 1).await.len()), (2, 1));
        cluster.heal();
        sleep(20 * SECOND).await;
        assert_eq!(
            [entries(&cluster, 0).await, entries(&cluster, 1).await],
            [const { BTreeMap::new() }; 2]
        );
    });
}

#[test]
fn a_retry_counts_once_and_leaves_its_last_value_unless_a_later_write_has_come() {
    async fn work(State(runs): State<Runs>, room: Topic) -> Result {
        let (run, map) = (runs.begin(), room.map::<u32>());
        map.overwrite("count", &(map.get("count").await?.unwrap_or(0) + 1)).await?;
        map.set("attempt", &run).await?;
        map.set("removed", &run).await?;
        if run < 3 { Err(Retry::because("the database is away").into()) } else { Ok(()) }
    }
    let runs = Runs::default();
    let app = App::with_state(runs.clone()).channel("/room", Channel::new(anyone).on("work", work));
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let (_ana, room) = enter(&cluster, 0).await;
        let removing = async {
            runs.reach(1).await;
            cluster.topic(0, "/room").unwrap().map::<u32>().remove("removed").await.unwrap();
        };
        tokio::join!(room.call::<()>("work", ()), removing).0.unwrap();
        let expected = BTreeMap::from([("attempt".to_owned(), 3), ("count".to_owned(), 1)]);
        assert_eq!(entries(&cluster, 1).await, expected);
    });
}

/// Method: the call is between its two writes when its node dies. A lone node returns from its store, once from the journal
/// and once more from a checkpoint.
#[test]
#[expect(clippy::disallowed_methods, reason = "the call ends with the simulation")]
fn a_second_run_reads_maps_as_its_first_run_did() {
    async fn order(State(runs): State<Runs>, room: Topic) -> Result<(u32, usize)> {
        let map = room.map::<u32>();
        let (number, known) = (map.get("last").await?.unwrap_or(0) + 1, map.entries().await?.len());
        map.overwrite("last", &number).await?;
        runs.begin();
        sleep(5 * SECOND).await;
        map.overwrite(number, &map.get("last").await?.unwrap_or(0)).await?;
        Ok((number, known))
    }
    for (nodes, deaths) in [(3, 1), (1, 2)] {
        let runs = Runs::default();
        let room = Channel::new(anyone).on("order", order);
        let app = App::with_state(runs.clone()).channel("/room", room);
        let cluster = Cluster::builder(1).nodes(nodes).stores(true).mount(app).start().unwrap();
        let (_ana, room) = cluster.run(enter(&cluster, 0));
        assert_eq!(cluster.run(room.call::<(u32, usize)>("order", ())).unwrap(), (1, 0));
        let calling =
            async move { room.call_within::<(u32, usize)>("order", (), 120 * SECOND).await };
        let [calling] = cluster.run(async { [tokio::spawn(calling)] });
        for death in 0..deaths {
            cluster.run(runs.reach(2 + death));
            cluster.run_for(SECOND);
            cluster.crash(0);
            cluster.restart(0);
        }

        assert_eq!(cluster.run(calling).unwrap().unwrap(), (2, 2), "{nodes} nodes");
        let expected =
            [("1", 1), ("2", 2), ("last", 2)].map(|(key, value)| (key.to_owned(), value));
        assert_eq!(cluster.run(entries(&cluster, 0)), BTreeMap::from(expected));
        assert_eq!(runs.count(), 2 + deaths);
    }
}

/// Method: the call's event dies with node 0. A slow call has reached the peers before, and a quick one has not.
#[test]
fn a_second_run_that_emits_nothing_gives_a_gap() {
    for millis in [300, 0] {
        let runs = Runs::default();
        let cluster = builder(1, &runs).start().unwrap();
        cluster.run(async {
            let ((_ana, own), (_bob, other)) = (enter(&cluster, 0).await, enter(&cluster, 1).await);
            let mut lines = other.on(LINE);
            let faults = async {
                sleep(millis / 2 * MILLI).await;
                cluster.cut(0, 1);
                cluster.cut(0, 2);
                sleep(400 * MILLI).await;
                cluster.crash(0);
            };
            tokio::join!(faults, own.call::<()>("import", millis)).1.unwrap();
            assert_eq!((heard(&mut lines).await.as_str(), runs.count()), ("gap", 2), "{millis} ms");

            own.call::<()>("import", millis).await.unwrap();
            assert_eq!(heard(&mut lines).await, "", "a first run may emit nothing");

            cluster.partition(1, 2);
            sleep(5 * SECOND).await;
            cluster.heal();
            sleep(2 * SECOND).await;
            own.call::<()>("import", 0).await.unwrap();
            assert_eq!(
                heard(&mut lines).await,
                "",
                "also after a partition in which nobody has died"
            );
        });
    }
}
