//! What shared state costs the database when a crowd returns, and who gets it. `CLIENTS=n` sets the size of the crowd.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Access, Principal, Refusal, Versioned,
    client::{Client, LiveState, SubscribeError},
    live::{App, Channel, Event, Path, anyone},
    sim::Cluster,
};
use futures_util::future::join_all;

use crate::lines::Uplink;
use crate::{entropy, isolated};

const SECOND: Duration = Duration::from_secs(1);

const TOUCHED: Event<()> = Event::new("touched");

#[derive(Default)]
struct Database {
    version: u64,
    loads: usize,
    running: usize,
    most_at_once: usize,
}

/// The state of `/state/own` is its user's name, and that of the others is the same for all.
fn start(database: &Arc<Mutex<Database>>) -> (Cluster, Uplink) {
    entropy::draw_from(1); // Clients draw their backoff from the system.
    let database = Arc::clone(database);
    let load = move |Path(name): Path<String>, user: Principal| {
        let database = Arc::clone(&database);
        async move {
            let version = {
                let mut database = database.lock().unwrap();
                database.loads += 1;
                database.running += 1;
                database.most_at_once = database.most_at_once.max(database.running);
                database.version
            };
            let is_heavy = name.starts_with("heavy");
            tokio::time::sleep(if is_heavy { 2 * SECOND } else { SECOND / 100 }).await;
            database.lock().unwrap().running -= 1;
            match &*name {
                "own" => Ok(Versioned::new(version, user.as_str())),
                "picky" if user.as_str() != "0" => Err(Refusal::new("not for you").into()),
                "slow" if user.as_str() != "0" => std::future::pending().await,
                "deleted" => Err(Refusal::new("there is no such board").into()),
                "heavy-count" => Ok(Versioned::unversioned(version.to_string())),
                "doomed" if version > 0 => Err(Refusal::new("it was deleted").into()),
                "number" => Ok(Versioned::new(version, 7)),
                _ => Ok(Versioned::new(version, "all").same_for_all()),
            }
        }
    };
    let guard = async |access: Access| match access.topic().as_str() {
        "/state/secret" => Err(Refusal::new("members only")),
        _ => Ok(()),
    };
    let cluster = Cluster::builder(1)
        .authenticate(|request| {
            std::future::ready(Ok(Principal::new(request.headers["user"].to_str().unwrap()).ok()))
        })
        .authorize("*", guard)
        .mount(App::new().channel("/state/{name}", Channel::new(anyone).load(load)))
        .core_limits(|limits| limits.session_kept = 8 * SECOND)
        .start()
        .unwrap();
    let uplink = Uplink::new(cluster.entrance(), Duration::from_millis(1), true);
    (cluster, uplink)
}

async fn follow(
    uplink: &Uplink,
    user: usize,
    topic: &str,
) -> Result<(Client, LiveState<String>), SubscribeError> {
    let uplink = uplink.clone();
    let builder = Client::builder(["ws://127.0.0.1:1/live"]).header("user", user.to_string());
    let client = builder.dial_with(move |_| uplink.connect(0)).connect().await.unwrap();
    let state = client.shared_state(topic).reduce(TOUCHED, |_, ()| {}).await?;
    Ok((client, state))
}

#[test]
#[ignore = "full tier: slow"]
fn a_crowd_that_returns_causes_few_loads() {
    isolated(|| {
        let size = crate::variable("CLIENTS").unwrap_or(200) as usize;
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let crowd =
            cluster.run(join_all((0..size).map(|user| follow(&uplink, user, "/state/all"))));
        // A node checks the version every 10 s, and loads at most five times a second while clients come.
        for (away, missed, most) in [(1, 1, 3), (12, 0, 140), (12, 1, 140)] {
            uplink.cut(true);
            cluster.run_for(away * SECOND);
            let version = database.lock().unwrap().version + missed;
            *database.lock().unwrap() = Database { version, ..Database::default() };
            if missed > 0 {
                cluster
                    .run(cluster.topic(0, "/state/all").unwrap().change(version, TOUCHED, ()))
                    .unwrap();
            }
            uplink.mend();
            cluster.run_for(9 * SECOND);
            let loads = database.lock().unwrap().loads;
            println!(
                "{size} clients, away for {away} s, with {missed} changes meanwhile: {loads} loads"
            );
            assert!(loads <= most);
            assert!(
                crowd.iter().all(|followed| followed.as_ref().unwrap().1.confirmed().0 == version)
            );
        }
    });
}

#[test]
fn each_user_gets_an_own_state_from_few_loads_at_once() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let crowd = cluster.run(join_all((0..90).map(|user| follow(&uplink, user, "/state/own"))));
        for (user, followed) in crowd.iter().enumerate() {
            assert_eq!(followed.as_ref().unwrap().1.state(), user.to_string());
        }
        assert!(database.lock().unwrap().most_at_once <= 3 * 12);
    });
}

#[test]
fn a_burst_of_invalidations_causes_one_load_at_a_time_and_misses_nothing() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let (_client, count) = cluster.run(follow(&uplink, 0, "/state/heavy-count")).unwrap();
        for version in 1..=100 {
            database.lock().unwrap().version = version;
            cluster.run(cluster.topic(1, "/state/heavy-count").unwrap().invalidate()).unwrap();
            cluster.run_for(SECOND / 20);
        }
        assert_ne!(count.state(), "0", "the burst starves the page");
        cluster.run_for(60 * SECOND);
        let Database { loads, most_at_once, .. } = *database.lock().unwrap();
        assert_eq!((&*count.state(), most_at_once), ("100", 1));
        assert!(loads <= 5, "{loads} loads");
    });
}

#[test]
#[ignore = "full tier: slow"]
fn checks_that_fall_behind_delay_no_user() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let topics: Vec<_> = (0..200).map(|number| format!("/state/heavy-{number}")).collect();
        let _crowd = cluster.run(join_all(
            topics.iter().enumerate().map(|(user, topic)| follow(&uplink, user, topic)),
        ));
        cluster.run_for(20 * SECOND);
        assert!(database.lock().unwrap().running >= 8);
        let fresh = cluster.run(async {
            tokio::time::timeout(SECOND / 5, follow(&uplink, 0, "/state/all")).await
        });
        assert!(fresh.unwrap().is_ok());
        assert!(database.lock().unwrap().most_at_once <= 3 * 16);
    });
}

#[test]
fn a_state_ends_once_its_check_is_refused() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let (_client, mut state) = cluster.run(follow(&uplink, 0, "/state/doomed")).unwrap();
        database.lock().unwrap().version = 1;
        let ended = cluster.run(async { tokio::time::timeout(12 * SECOND, state.changed()).await });
        assert!(ended.unwrap().unwrap_err().to_string().contains("it was deleted"));
    });
}

#[test]
fn a_state_that_is_deleted_between_two_checks_is_loaded_again() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let (_client, state) = cluster.run(follow(&uplink, 0, "/state/all")).unwrap();
        cluster.run_for(11 * SECOND);
        cluster.run(cluster.topic(1, "/state/all").unwrap().change(1, TOUCHED, ())).unwrap();
        for (seconds, version) in [(1, 1), (10, 0)] {
            cluster.run_for(seconds * SECOND);
            assert_eq!(state.confirmed().0, version);
        }
    });
}

#[test]
fn a_state_that_cannot_be_had_is_refused_with_its_reason() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        for (topic, reason, loads) in [
            ("/state/secret", "members only", 0),
            ("/other", "`Channel::load`", 0),
            ("/state/deleted", "no such board", 1),
            ("/state/number", "another type", 2),
        ] {
            let error = cluster.run(follow(&uplink, 0, topic)).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert_eq!(database.lock().unwrap().loads, loads);
        }
    });
}

#[test]
fn a_user_follows_a_database_that_goes_back_although_others_are_refused() {
    isolated(|| {
        let database = Arc::default();
        let (cluster, uplink) = start(&database);
        let others = cluster.run(join_all((1..25).map(|user| follow(&uplink, user, "/state/all"))));
        for (client, _) in others.iter().flatten() {
            cluster.run(client.subscribe("/state/picky").into_future()).unwrap();
        }
        let (_client, state) = cluster.run(follow(&uplink, 0, "/state/picky")).unwrap();
        for version in [5, 2] {
            database.lock().unwrap().version = version;
            cluster.run_for(12 * SECOND);
            assert_eq!(state.confirmed().0, version);
        }
    });
}

#[test]
fn a_load_that_hangs_for_some_users_delays_others_only_briefly() {
    isolated(|| {
        let (cluster, uplink) = start(&Arc::default());
        cluster.run(async {
        let later = async {
            tokio::time::sleep(SECOND).await;
            tokio::time::timeout(3 * SECOND, follow(&uplink, 0, "/state/slow")).await
        };
        tokio::select! {
            _ = join_all((1..4).map(|user| follow(&uplink, user, "/state/slow"))) => unreachable!("these hang"),
            followed = later => assert!(followed.unwrap().is_ok()),
        }
    });
    });
}
