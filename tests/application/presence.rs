//! Presence: every node counts each person once, and a brief reconnect causes no leave and join.

use std::{collections::BTreeSet, time::Duration};

use exosphere::{
    AttributeError, Close, Message, Person, PresenceChange, PresenceChanges, Principal, Session,
    sim::{Client, Cluster},
};

use crate::support::seeds;

const ROOM: &str = "/chat/lobby";

/// How long nodes need to notice that another one is dead.
const DETECTION: Duration = Duration::from_secs(5);

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

async fn ignore(_: Session, _: Message) -> Result<(), Close> {
    Ok(())
}

fn cluster(seed: u64) -> Cluster {
    Cluster::builder(seed).route("/chat/{room}", || ignore).start().unwrap()
}

fn named(name: &str) -> Principal {
    Principal::new(name).unwrap()
}

fn enter(cluster: &Cluster, name: &str, node: usize) -> Client {
    cluster.client_as(named(name), node, ROOM)
}

fn names<'a>(people: impl IntoIterator<Item = &'a Person>) -> Vec<&'a str> {
    let principals = people.into_iter().map(|person| person.principal.as_ref());
    principals.map(|principal| principal.map_or("", Principal::as_str)).collect()
}

fn counts(cluster: &Cluster) -> [usize; 3] {
    cluster
        .run(async { [0, 1, 2].map(|node| cluster.topic(node, ROOM).unwrap().presence().count()) })
}

/// Runs the cluster for a while, and returns the changes in that time.
fn changes_in(
    cluster: &Cluster,
    time: Duration,
    changes: &mut PresenceChanges,
) -> Vec<PresenceChange> {
    cluster.run(async {
        let (mut end, mut seen) = (std::pin::pin!(tokio::time::sleep(time)), Vec::new());
        loop {
            tokio::select! {
                biased;
                () = &mut end => return seen,
                change = changes.next() => seen.extend(change),
            }
        }
    })
}

#[test]
fn a_person_counts_once_across_windows_and_nodes() {
    let cluster = cluster(1);
    let windows = [0, 1, 1].map(|node| enter(&cluster, "ana", node));
    let others = [enter(&cluster, "bob", 2), cluster.client(0, ROOM), cluster.client(1, ROOM)];
    let elsewhere = cluster.client_as(named("cid"), 2, "/chat/other");
    cluster.run_for(seconds(1));
    for node in 0..3 {
        let presence = cluster.topic(node, ROOM).unwrap().presence();
        let people = presence.people().unwrap();
        assert_eq!((presence.count(), names(&people)), (4, vec!["ana", "bob", "", ""]));
        let mut sessions = windows.clone().map(|window| window.session().unwrap());
        sessions.sort_unstable();
        assert_eq!(people[0].sessions, sessions);
        assert_eq!(["ana", "cid"].map(|name| presence.has(&named(name))), [true, false]);
        assert_eq!(presence.limit(3).people(), None);
        let everywhere = cluster.handle(node).presence();
        assert_eq!((everywhere.count(), everywhere.has(&named("cid"))), (5, true));
    }
    windows.iter().chain(&others).chain([&elsewhere]).for_each(Client::close);
    cluster.run_for(seconds(7));
    assert_eq!(cluster.topic(1, ROOM).unwrap().presence().count(), 0);
}

#[test]
fn presence_does_not_change_when_a_client_reloads_or_moves() {
    for seed in 0..seeds(4) {
        let cluster = cluster(seed);
        let (ana, bob) = (enter(&cluster, "ana", 0), enter(&cluster, "bob", 0));
        cluster.run_for(seconds(1));
        let mut changes = cluster.topic(2, ROOM).unwrap().presence().changes();
        let first = cluster.run(changes.next()).unwrap();
        assert_eq!((first.count, names(&first.joined)), (2, vec!["ana", "bob"]), "seed {seed}");

        ana.connect(1);
        bob.close();
        assert_eq!(changes_in(&cluster, seconds(3), &mut changes), [], "seed {seed}");
        let bob = enter(&cluster, "bob", 1); // The page was loaded again.
        assert_eq!(changes_in(&cluster, seconds(20), &mut changes), [], "seed {seed}");
        bob.disconnect();
        assert_eq!(changes_in(&cluster, seconds(4), &mut changes), [], "seed {seed}");
        let left = changes_in(&cluster, seconds(3), &mut changes);
        assert_eq!((left.len(), left[0].count), (1, 1), "seed {seed}");
        assert_eq!((names(&left[0].left), left[0].joined.len()), (vec!["bob"], 0), "seed {seed}");
    }
}

#[test]
fn the_users_of_a_dead_or_frozen_node_get_their_grace_period() {
    for (seed, fault) in (0..).zip([Cluster::crash, Cluster::freeze]) {
        let cluster = Cluster::builder(seed).presence_grace(seconds(20)).route(ROOM, || ignore);
        let cluster = cluster.start().unwrap();
        let (ana, bob) = (enter(&cluster, "ana", 0), enter(&cluster, "bob", 0));
        cluster.run_for(seconds(1));
        let mut changes = cluster.topic(1, ROOM).unwrap().presence().changes();
        cluster.run(changes.next()).unwrap();
        fault(&cluster, 0);
        ana.disconnect();
        bob.disconnect();
        assert!(changes_in(&cluster, seconds(10), &mut changes).is_empty(), "seed {seed}");
        // One node is new, and the other is asked for the first time.
        cluster.restart(0);
        cluster.heal();
        cluster.run_for(seconds(5));
        assert_eq!(counts(&cluster), [2; 3], "seed {seed}");
        bob.connect(1);
        let seen = changes_in(&cluster, seconds(5) + DETECTION, &mut changes);
        assert_eq!(seen.len(), 1, "seed {seed}: {seen:?}");
        assert_eq!((names(&seen[0].left), counts(&cluster)), (vec!["ana"], [1; 3]), "seed {seed}");
    }
}

#[test]
fn users_get_one_grace_period_after_a_crash_of_all_nodes() {
    let cluster = Cluster::builder(1).stores(true).presence_grace(seconds(20));
    let cluster = cluster.route(ROOM, || ignore).start().unwrap();
    let ana = enter(&cluster, "ana", 0);
    cluster.run_for(seconds(1));
    (0..3).for_each(|node| cluster.crash(node));
    ana.disconnect();
    (0..3).for_each(|node| cluster.restart(node));
    cluster.run_for(seconds(19));
    assert_eq!(counts(&cluster), [1; 3]);
    cluster.run_for(seconds(11));
    assert_eq!(counts(&cluster), [0; 3]);
    let _bob = enter(&cluster, "bob", 2);
    cluster.run_for(seconds(1));
    for node in 0..2 {
        cluster.restart(node);
        cluster.run_for(seconds(3));
        assert_eq!(counts(&cluster), [1; 3], "the restart of node {node} brings nobody back");
    }
}

#[cfg(feature = "client")]
#[tokio::test]
async fn users_get_their_grace_period_after_an_orderly_stop_of_all_nodes() {
    use crate::support::{Place, limits, meet, serve, spawn, until};

    let place = Place::new("presence-restart");
    let stores = tempfile::tempdir().unwrap();
    let start = async |store: &str| {
        let limits = limits(|limits| limits.presence_grace = seconds(600));
        let node = place.node().store(stores.path().join(store)).limits(limits);
        node.route(ROOM, ignore).start().await.unwrap()
    };
    let count = |node: &exosphere::Node| node.topic(ROOM).unwrap().presence().count();
    let nodes = [start("a").await, start("b").await];
    meet(nodes.each_ref()).await;
    for node in &nodes {
        let url = format!("ws://{}{ROOM}?X-Exosphere-Postman=1", serve(node));
        let (socket, _) = tokio_tungstenite::connect_async(url).await.unwrap();
        spawn(futures_util::StreamExt::count(socket));
    }
    until("both are listed", || nodes.iter().all(|node| count(node) == 2)).await;
    for node in nodes {
        node.shutdown().await;
    }
    let nodes = [start("a").await, start("b").await];
    meet(nodes.each_ref()).await;
    assert_eq!(nodes.each_ref().map(count), [2, 2]);
    for node in nodes {
        node.shutdown().await;
    }
}

/// Goal: the cost of presence grows linearly with the number of people who join, not quadratically.
#[test]
fn a_large_audience_is_counted_and_changes_are_batched() {
    let cluster = cluster(3);
    let mut changes = cluster.topic(2, ROOM).unwrap().presence().limit(20).changes();
    let (mut seen, mut clients) = (Vec::new(), Vec::new());
    for _ in 0..20 {
        clients.extend((0..10).map(|at| cluster.client(at % 2, ROOM)));
        seen.extend(changes_in(&cluster, Duration::from_millis(500), &mut changes));
    }
    seen.extend(changes_in(&cluster, seconds(2), &mut changes));
    assert_eq!(
        seen.last().map(|change| (change.count, change.people.is_none())),
        Some((200, true))
    );
    assert!(seen.len() < 25, "{} changes of 200 people in 12 s", seen.len());
    let listed: usize = seen.iter().flat_map(|change| &change.people).map(Vec::len).sum();
    assert!(listed < 100, "{listed} people were listed");

    clients.drain(15..).for_each(|client| client.close());
    let seen = changes_in(&cluster, seconds(3), &mut changes);
    let last = seen.last().unwrap();
    assert_eq!((last.count, last.people.as_ref().map(Vec::len)), (15, Some(15)));
}

#[test]
fn watch_people_reports_joins_and_leaves_on_any_node_and_topic() {
    let cluster = cluster(4);
    let ana = enter(&cluster, "ana", 0);
    cluster.run_for(seconds(1));
    let mut buddies = cluster.handle(1).watch_people(["ana", "bob"].map(named));
    let mut next = || {
        let change = cluster.run(buddies.next()).unwrap();
        let names = |people: &[Principal]| people.iter().map(ToString::to_string).collect();
        [names(&change.came), names(&change.went)] as [Vec<String>; 2]
    };
    assert_eq!(next(), [vec!["ana"], vec![]]);
    let _stranger = enter(&cluster, "cid", 1);
    let bob = cluster.client_as(named("bob"), 2, "/chat/other");
    assert_eq!(next(), [vec!["bob"], vec![]]);
    ana.close();
    assert_eq!(next(), [vec![], vec!["ana"]]);
    bob.disconnect();
    assert_eq!(next(), [vec![], vec!["bob"]]);
}

/// Sets the attribute `status` to what the client says.
async fn set_status(session: Session, message: Message) -> Result<(), Close> {
    match message.as_text() {
        Some("") => session.remove_attribute("status").await?,
        status => session.set_attribute("status", &status).await?,
    }
    let status: Option<String> = session.attribute("status")?;
    session.send(format!("status {status:?}")).await?;
    Ok(())
}

#[test]
fn an_attribute_is_replicated_and_outlives_the_node_that_set_it() {
    let cluster = Cluster::builder(5).route(ROOM, || set_status).start().unwrap();
    let ana = enter(&cluster, "ana", 0);
    cluster.run_for(seconds(1));
    let mut changes = cluster.topic(1, ROOM).unwrap().presence().changes();
    let status = |person: &Person| person.attribute::<String>("status").unwrap();
    assert_eq!(status(&cluster.run(changes.next()).unwrap().joined[0]), None);
    ana.push("away");
    let change = cluster.run(changes.next()).unwrap();
    assert_eq!((change.count, change.joined.len(), change.updated.len()), (1, 0, 1));
    assert_eq!(status(&change.updated[0]).as_deref(), Some("away"));

    cluster.restart(2); // It learns of the attribute from a snapshot.
    cluster.run_for(seconds(5));
    cluster.crash(0);
    cluster.run_for(seconds(5));
    for node in 1..3 {
        let people = cluster.topic(node, ROOM).unwrap().presence().people().unwrap();
        assert_eq!(status(&people[0]).as_deref(), Some("away"), "node {node}");
        let session = cluster.handle(node).session(ana.session().unwrap()).unwrap();
        assert_eq!(session.attribute::<String>("status"), Ok(Some("away".to_owned())));
        assert!(session.attribute::<u32>("status").is_err(), "it has another type");
    }
    ana.push("");
    cluster.run_for(seconds(1));
    let people = cluster.topic(2, ROOM).unwrap().presence().people().unwrap();
    assert_eq!((status(&people[0]), ana.received().last()), (None, Some(&"status None".into())));
}

#[test]
fn attributes_of_a_session_are_at_most_4_kib_together() {
    let cluster = cluster(6);
    let ana = enter(&cluster, "ana", 0);
    cluster.run_for(seconds(1));
    let session = cluster.handle(1).session(ana.session().unwrap()).unwrap();
    let set = |name: &str, chars| cluster.run(session.set_attribute(name, &"x".repeat(chars)));
    assert_eq!(set("a", 4_093), Ok(()));
    assert_eq!(set("b", 1), Err(AttributeError::TooLarge { bytes: 4_100 }));
    assert_eq!(set("a", 1), Ok(()));
    assert_eq!(set("b", 1), Ok(()));
    assert_eq!(set("", 1), Err(AttributeError::InvalidName { bytes: 0 }));
}

/// Goal: whatever happens to nodes and connections, all nodes agree in the end on who is there.
#[test]
fn presence_converges_after_faults() {
    for seed in 0..seeds(8) {
        let cluster = cluster(seed);
        let audiences = [0, 1, 2].map(|node| cluster.topic(node, ROOM).unwrap().presence());
        let people = ["ana", "bob", "cid", "dan", "eve", "fay"];
        let clients: Vec<_> =
            people.iter().enumerate().map(|(at, name)| enter(&cluster, name, at % 3)).collect();
        let roll = |sides: u64, round: u64| (seed * 31 + round * 17 + round * round) % sides;
        for round in 0..12 {
            let client = &clients[roll(6, round) as usize];
            match roll(7, round + 1) {
                0 => cluster.partition(roll(2, round) as usize, 2),
                1 => cluster.heal(),
                2 | 3 => client.disconnect(),
                _ => client.connect(roll(3, round) as usize),
            }
            cluster.run_for(Duration::from_millis(200 + 400 * roll(9, round)));
        }
        cluster.heal();
        cluster.run_for(seconds(15));
        let here = people.iter().zip(&clients).filter(|(_, client)| client.is_connected());
        let here: BTreeSet<_> = here.map(|(name, _)| *name).collect();
        for audience in &audiences {
            let people = audience.people().unwrap();
            assert_eq!(names(&people).into_iter().collect::<BTreeSet<_>>(), here, "seed {seed}");
        }
    }
}
