//! A planning poker: pending changes, countdowns, and rights that a transaction ends.

use std::time::Duration;

use exosphere::{
    ClusterHandle, StartAt, SubscriptionEvent,
    live::*,
    sim::Cluster,
    tables::{Table, Tx},
};
use futures_util::future::join_all;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{Entries, SECOND, entries, entries_of};

const ROOM: Table<u32> = Table::new("/room");
const BANNED: Table<bool> = Table::new("/banned");
const CLAP: Event<()> = Event::new("clap");
const TIME_UP: Event<u32> = Event::new("time up");

async fn member(tx: Tx, user: Principal) -> Result<Allow> {
    if tx.get(BANNED, &user)?.is_some() {
        return refuse("banned", "You were removed.");
    }
    Ok(Allow::write())
}

fn clap(tx: Tx) -> Result {
    Ok(tx.set(ROOM, "claps", &(tx.get(ROOM, "claps")?.unwrap_or(0) + 1))?)
}

fn ban(tx: Tx, Data(user): Data<String>) -> Result<u32> {
    tx.set(BANNED, &user, &true)?;
    tx.set(ROOM, "secret", &1)?;
    tx.recheck(&user)?;
    Ok(7)
}

fn start() -> Cluster {
    let room = Channel::new(member).table().transact("clap", clap).transact("ban", ban);
    let app = App::new()
        .sign_in(async |Query(query): Query<std::collections::BTreeMap<String, String>>| {
            Ok(Principal::new(&query["user"])?)
        })
        .channel("/room", room);
    Cluster::builder(1).stores(true).mount(app).start().unwrap()
}

#[test]
fn quick_changes_are_never_taken_back_for_a_moment() {
    let cluster = start();
    cluster.run(async {
        let client = cluster.connect(1, "/live?user=ana").await.unwrap();
        let add = |room: &mut Entries, ()| *room.entry("claps".to_owned()).or_default() += 1;
        let room = client.shared_state("/room").reduce(CLAP, add).await.unwrap();
        let (mut watched, mut shown) = (room.clone(), Vec::new());
        let watching = timeout(5 * SECOND, async {
            while watched.changed().await.is_ok() {
                shown.push(watched.state()["claps"]);
            }
        });
        let _ = tokio::join!(join_all((0..8).map(|_| room.change::<()>("clap", ()))), watching);
        assert!(shown.is_sorted() && shown.last() == Some(&8), "{shown:?}");
    });
}

#[test]
fn a_user_whom_a_transaction_rechecks_sees_nothing_of_it_and_calls_no_more() {
    for node in 0..3 {
        let cluster = start();
        cluster.run(async {
            let ana = cluster.connect(0, "/live?user=ana").await.unwrap();
            let moderated = ana.subscribe("/room").await.unwrap();
            let bob = cluster.connect(node, "/live?user=bob").await.unwrap();
            let mut room = bob.shared_state::<Entries>("/room").await.unwrap();
            room.call::<()>("clap", ()).await.unwrap();
            moderated.call::<u32>("ban", "bob").await.unwrap();

            assert!(room.call::<()>("clap", ()).await.is_err());
            while room.changed().await.is_ok() {}
            assert!(!room.confirmed().1.contains_key("secret"));
            let stored = entries_of(&cluster.handle(0), ROOM).await;
            assert_eq!(stored, entries([("claps", 1), ("secret", 1)]));
            assert_eq!(moderated.call::<u32>("ban", "ana").await.unwrap(), 7);
        });
    }
}

#[test]
fn the_guards_decide_again_after_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup.jsonl");
    let cluster = start();
    cluster.run(async {
        let handle = cluster.handle(0);
        handle.transact(|tx| Ok(tx.set(BANNED, "bob", &true)?)).await.unwrap();
        handle.backup(&file).await.unwrap();
        handle.transact(|tx| Ok(tx.clear(BANNED)?)).await.unwrap();
        let bob = cluster.connect(0, "/live?user=bob").await.unwrap();
        let room = bob.subscribe("/room").await.unwrap();
        room.call::<()>("clap", ()).await.unwrap();

        handle.restore(&file).await.unwrap();
        assert!(room.call::<()>("clap", ()).await.is_err());
    });
}

#[test]
fn a_call_that_ends_its_own_access_gets_its_answer_although_its_node_dies() {
    let cluster = start();
    cluster.run(async {
        let client = cluster.connect(2, "/live?user=ana").await.unwrap();
        let room = client.subscribe("/room").await.unwrap();
        let crashing = async {
            cluster.handle(2).changes(BANNED).next().await;
            cluster.crash(2);
        };
        let (answer, ()) = tokio::join!(room.call::<u32>("ban", "ana"), crashing);
        assert_eq!(answer.unwrap(), 7);
    });
}

/// Counts how often each countdown has ended.
async fn end_countdowns(cluster: ClusterHandle) -> Result {
    let mut timers = cluster.topic("/countdowns")?.subscribe_exclusive("reveal", StartAt::Oldest);
    while let Some(event) = timers.next().await {
        let SubscriptionEvent::Message(timer) = event else { continue };
        let Some(round) = TIME_UP.parse(&timer.message)? else { continue };
        let end = |tx: Tx| Ok(tx.set(ROOM, round, &(tx.get(ROOM, round)?.unwrap_or(0) + 1))?);
        cluster.transact_once(timer.key(), end).await?;
    }
    Ok(())
}

#[test]
fn a_job_acts_once_on_each_timer_while_nodes_die() {
    let cluster = start();
    cluster.run(async {
        let mut tasks = JoinSet::new();
        let mut start_job = |node| tasks.spawn(end_countdowns(cluster.handle(node)));
        let mut jobs = [0, 1, 2].map(&mut start_job);
        let plan = |tx: Tx| {
            (1..=60).try_for_each(|round| {
                let delay = Duration::from_millis(500) * round;
                Ok(tx.emit_after("/countdowns", round, delay, TIME_UP, round)?)
            })
        };
        cluster.handle(0).transact(plan).await.unwrap();
        for victims in [0..1, 1..2, 2..3, 0..3] {
            sleep(3 * SECOND).await;
            for node in victims.clone() {
                jobs[node].abort();
                cluster.crash(node);
            }
            sleep(3 * SECOND).await;
            for node in victims {
                cluster.restart(node);
                jobs[node] = start_job(node);
            }
        }
        sleep(20 * SECOND).await;
        let each_once = Entries::from_iter((1..=60).map(|round| (round.to_string(), 1)));
        assert_eq!(entries_of(&cluster.handle(0), ROOM).await, each_once);
    });
}
