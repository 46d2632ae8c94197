//! Maps, as handlers, jobs and clients use them. The seeded runs `maps` mix them with faults.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::{
    ClusterHandle, History, Node, Retry,
    live::{topic_map::MapError, *},
    sim::{Builder, Cluster},
};
use tokio::time::{sleep, timeout};

use crate::support::Log;

type Entries = BTreeMap<String, u32>;

const SET: Event<(String, u32)> = Event::new("set");

async fn set(topic: Topic, Data((key, value)): Data<(String, u32)>) -> Result {
    topic.map().set(key, &value).await?;
    Ok(())
}

async fn open_unless_secret(Path(name): Path<String>) -> Result<Allow> {
    if name == "secret" { refuse("no", "Not for you.") } else { Ok(Allow::write()) }
}

/// Takes steps such as `get a` on the map of its channel. A step that begins with `other` uses another map.
async fn take_steps(topic: Topic, cluster: ClusterHandle, Data(steps): Data<String>) -> Result {
    for step in steps.split(", ") {
        let (map, step) = match step.strip_prefix("other ") {
            Some(step) => (cluster.topic("/map/other")?.map::<u32>(), step),
            None => (topic.map(), step),
        };
        match step.split_once(' ').unwrap_or((step, "")) {
            ("get", key) => _ = map.get(key).await?,
            ("entries", _) => _ = map.entries().await?,
            ("set", key) => _ = map.set(key, &1).await?,
            ("remove", key) => _ = map.remove(key).await?,
            ("overwrite", key) => _ = map.overwrite(key, &2).await?,
            ("overwrite-none", key) => _ = map.overwrite(key, None).await?,
            ("clear", _) => map.clear().await?,
            _ => panic!("no such step: {step}"),
        }
    }
    Ok(())
}

fn builder() -> Builder {
    let channel = Channel::new(open_unless_secret).map().on("set", set).on("steps", take_steps);
    Cluster::builder(1).mount(App::new().channel("/map/{name}", channel))
}

fn entries<const N: usize>(entries: [(&str, u32); N]) -> Entries {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

#[test]
fn a_reader_gets_each_entry_and_then_each_change_of_any_node() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let [here, there] =
            [0, 1].map(|node| cluster.topic(node, "no channel").unwrap().map::<u32>());
        here.set("a", &1).await.unwrap().stored(2).await;
        assert_eq!(there.get("a").await, Ok(Some(1)));
        let mut changes = there.changes();
        let mut next =
            async || changes.next().await.unwrap().map(|change| (change.key, change.value));
        assert_eq!(next().await, Ok(("a".to_owned(), Some(1))));

        here.set(7, &2).await.unwrap();
        here.set(7, &3).await.unwrap();
        here.remove("a").await.unwrap();
        cluster.topic(0, "no channel").unwrap().map().set("text", &true).await.unwrap();
        assert_eq!(next().await, Ok(("7".to_owned(), Some(2))));
        assert_eq!(next().await, Ok(("7".to_owned(), Some(3))));
        assert_eq!(next().await, Ok(("a".to_owned(), None)));
        assert!(matches!(next().await, Err(MapError::Value { key, .. }) if key == "text"));

        there.remove("text").await.unwrap();
        assert_eq!(there.entries().await, Ok(entries([("7", 3)])));
    });
}

#[test]
fn a_map_survives_a_power_cut_of_all_nodes() {
    let cluster = builder().stores(true).start().unwrap();
    cluster.run(async {
        let map = |node| cluster.topic(node, "/map/1").unwrap().map::<u32>();
        map(0).set("gone", &1).await.unwrap();
        map(0).set("kept", &2).await.unwrap();
        map(0).remove("gone").await.unwrap().durable().await.unwrap();
        (0..3).for_each(|node| cluster.crash(node));
        (0..3).for_each(|node| cluster.restart(node));
        let client = cluster.connect(2, "/live").await.unwrap();
        let mut copy = client.shared_state::<Entries>("/map/1").await.unwrap();
        while copy.current().unwrap() != entries([("kept", 2)]) {
            copy.changed().await.unwrap();
        }
    });
}

#[test]
fn a_client_shows_its_change_at_once_and_has_the_write_when_it_is_answered() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let show = |entries: &mut Entries, (key, _): (String, u32)| _ = entries.insert(key, 0);
        let copy = client.shared_state("/map/1").reduce(SET, show).await.unwrap();
        for value in 1..20 {
            let mut watching = copy.clone();
            let pending = async {
                while watching.state().get("a") != Some(&0) {
                    watching.changed().await.unwrap();
                }
            };
            let (changed, ()) = tokio::join!(copy.change::<()>("set", ("a", value)), pending);
            changed.unwrap();
            assert_eq!(copy.current().unwrap(), entries([("a", value)]));
        }
        let refused = client.shared_state::<Entries>("/map/secret").await.unwrap_err();
        assert_eq!(refused.code(), Some("no"));
    });
}

#[test]
fn a_client_drops_a_write_that_has_died_with_its_node() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let mut copy = client.shared_state::<Entries>("/map/1").await.unwrap();
        sleep(Duration::from_secs(200)).await; // The checksums of a quiet map have become rare.
        (1..3).for_each(|peer| cluster.cut(0, peer));
        let map = cluster.topic(0, "/map/1").unwrap().map();
        timeout(Duration::from_millis(100), map.set("lost", &1)).await.expect_err("it is not safe");
        copy.changed().await.unwrap();
        assert_eq!(copy.current().unwrap(), entries([("lost", 1)]));

        cluster.crash(0);
        timeout(Duration::from_secs(20), copy.changed()).await.unwrap().unwrap();
        assert_eq!(copy.current().unwrap(), entries([]));
    });
}

#[test]
fn a_full_map_refuses_and_leaves_room_for_others() {
    let cluster = builder().core_limits(|limits| limits.maps.keys = 2).start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let [full, other] =
            [client.subscribe("/map/1").await.unwrap(), client.subscribe("/map/2").await.unwrap()];
        for key in ["a", "b", "b"] {
            full.call::<()>("set", (key, 1)).await.unwrap();
        }
        assert_eq!(full.call::<()>("set", ("c", 1)).await.unwrap_err().code(), Some("map_full"));
        assert_eq!(
            other.call::<()>("set", ("", 1)).await.unwrap_err().code(),
            Some("invalid_data")
        );
        other.call::<()>("set", ("c", 1)).await.unwrap();

        let map = cluster.topic(0, "/map/1").unwrap().map::<u32>();
        let error = map.set("c", &1).await.unwrap_err().to_string();
        assert!(
            error.contains("/map/1 has 2 of at most 2 keys")
                && error.contains("`Limits::map_keys`"),
            "{error}"
        );
        map.remove("a").await.unwrap();
        map.set("c", &1).await.unwrap();
        assert_eq!(map.entries().await, Ok(entries([("b", 1), ("c", 1)])));
    });
}

#[test]
fn a_client_loads_a_map_that_several_nodes_have_filled_at_once() {
    let cluster = builder().nodes(2).start().unwrap();
    cluster.run(async {
        let maps = [0, 1].map(|node| cluster.topic(node, "/map/1").unwrap().map::<u32>());
        for key in 0..9_999 {
            maps[0].set(key, &key).await.unwrap();
        }
        tokio::try_join!(maps[0].set("a", &0), maps[1].set("b", &0)).unwrap();
        let client = cluster.connect(0, "/live").await.unwrap();
        assert_eq!(client.shared_state::<Entries>("/map/1").await.unwrap().state().len(), 10_001);
    });
}

#[test]
fn neither_an_unreadable_value_nor_an_imitated_event_gets_into_a_map() {
    let cluster = builder().nodes(1).start().unwrap();
    cluster.run(async {
        let topic = cluster.topic(0, "/map/1").unwrap();
        assert!(matches!(topic.map().set("mean", &f64::NAN).await, Err(MapError::Json(_))));
        let imitated = r#"["map:set",{"key":"a","value":1,"order":"f"}]"#;
        assert_eq!(topic.publish(imitated).await.unwrap_err(), exosphere::PublishError::MapEvent);
        cluster.topic(0, "no map").unwrap().publish(imitated).await.unwrap();
    });
}

#[test]
fn a_handler_cannot_set_or_remove_a_key_that_it_has_read() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    for nodes in [1, 3] {
        let cluster = builder().nodes(nodes).start().unwrap();
        cluster.run(async {
            let map = cluster.topic(0, "/map/1").unwrap().map::<u32>();
            map.set("a", &7).await.unwrap();
            let client = cluster.connect(0, "/live").await.unwrap();
            let channel = client.subscribe("/map/1").await.unwrap();
            for steps in [
                "get a, set a",
                "get a, get b, remove a",
                "get missing, set missing",
                "entries, set b",
                "entries, get b, remove a",
            ] {
                let error = channel.call::<()>("steps", steps).await.unwrap_err();
                assert_eq!(error.code(), Some("internal"), "{steps}");
                assert!(!error.to_string().contains("overwrite"), "{error}");
            }
            assert_eq!(map.entries().await, Ok(entries([("a", 7)])));
        });
    }
    let line = log.line_with("two such calls at once would lose a write");
    assert!(line.contains("`Channel::transact`") && line.contains("`overwrite`"), "{line}");
}

#[test]
fn a_handler_can_overwrite_what_it_has_read_and_set_other_keys() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let map = cluster.topic(1, "/map/1").unwrap().map::<u32>();
        let client = cluster.connect(0, "/live").await.unwrap();
        let channel = client.subscribe("/map/1").await.unwrap();
        for (steps, expected) in [
            ("get b, set a, get a", entries([("a", 1)])),
            ("other entries, remove a, set b", entries([("b", 1)])),
            ("get b, overwrite b", entries([("b", 2)])),
            ("entries, overwrite-none b, overwrite c", entries([("c", 2)])),
            ("clear, set c, set d", entries([("c", 1), ("d", 1)])),
            ("entries, clear", entries([])),
        ] {
            channel.call::<()>("steps", steps).await.unwrap();
            assert_eq!(map.entries().await, Ok(expected), "{steps}");
        }
        map.set("a", &1).await.expect("outside a handler, reads do not count");
    });
}

#[test]
fn neither_the_reads_of_a_guard_nor_those_of_an_earlier_run_count() {
    async fn guard(topic: Topic) -> Result<Allow> {
        topic.map::<u32>().entries().await?;
        Ok(Allow::write())
    }
    async fn work(State(runs): State<Arc<AtomicU32>>, topic: Topic) -> Result {
        let map = topic.map::<u32>();
        map.set("a", &1).await?;
        map.get("a").await?;
        if runs.fetch_add(1, Relaxed) == 0 {
            return Err(Retry::because("the database is away").into());
        }
        Ok(())
    }
    let runs = Arc::new(AtomicU32::new(0));
    let channel = Channel::new(guard).map().on("work", work);
    let app = App::with_state(Arc::clone(&runs)).channel("/map", channel);
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        client.subscribe("/map").await.unwrap().call::<()>("work", ()).await.unwrap();
    });
    assert_eq!(runs.load(Relaxed), 2);
}

#[test]
fn a_cleared_map_is_empty_on_all_nodes_and_no_longer_listed() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let map = |node, name| cluster.topic(node, name).unwrap().map::<u32>();
        for name in ["/map/2", "/map/1", "/other"] {
            map(0, name).set("a", &1).await.unwrap();
        }
        cluster.topic(0, "/map/1").unwrap().map().set("of another type", &true).await.unwrap();
        let handle = cluster.handle(1);
        let listed = async |pattern| {
            let names = handle.maps(pattern).await.unwrap();
            names.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(listed("/map/{name}").await, ["/map/1", "/map/2"]);

        map(2, "/map/1").clear().await.unwrap();
        assert_eq!(map(0, "/map/1").entries().await, Ok(entries([])));
        assert_eq!(listed("*").await, ["/map/2", "/other"]);
        map(2, "/map/1").clear().await.expect("an empty map can be cleared");
        assert!(matches!(handle.maps("/map/{").await, Err(MapError::InvalidPattern(_))));
    });
}

#[test]
fn a_map_of_100_000_keys_can_be_cleared() {
    let builder = builder().nodes(1).core_limits(|limits| {
        limits.maps.keys = 100_000;
        limits.maps.bytes = 64 << 20;
    });
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let map = cluster.topic(0, "/map/1").unwrap().map::<u32>();
        for key in 0..100_000 {
            map.set(key, &key).await.unwrap();
        }
        map.clear().await.unwrap();
        assert_eq!(map.entries().await.unwrap().len(), 0);
    });
}

#[tokio::test]
async fn a_channel_with_a_map_keeps_nothing_else() {
    let map = || Channel::new(anyone).map();
    let load = async || Ok(Versioned::unversioned(1));
    for channel in [map().load(load), map().last_value(), map().history(History::default())] {
        let builder = Node::builder("maps").mount(App::new().channel("/map", channel));
        let error = format!("{:?}", builder.start().await.unwrap_err());
        assert!(error.contains("a channel with `map` or `table` has no"), "{error}");
    }
}

#[test]
fn a_value_that_a_client_cannot_read_is_an_error_that_names_its_key_and_passes() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let map = cluster.topic(0, "/map/a").unwrap().map::<serde_json::Value>();
        let client = cluster.connect(1, "/live").await.unwrap();
        let mut early = client.shared_state::<Entries>("/map/a").await.unwrap();
        map.set("newer", &"urgent".into()).await.unwrap();
        map.set("good", &1.into()).await.unwrap();
        let other = cluster.connect(2, "/live").await.unwrap();
        let mut late = other.shared_state::<Entries>("/map/a").await.unwrap();

        for state in [&mut early, &mut late] {
            while state.current().unwrap() != entries([("good", 1)]) {
                state.changed().await.unwrap();
            }
            let error = state.load_error().unwrap();
            assert!(error.reason().contains("newer: invalid type"), "{error:?}");
        }
        map.set("newer", &2.into()).await.unwrap();
        for state in [&mut early, &mut late] {
            while state.current().unwrap() != entries([("good", 1), ("newer", 2)]) {
                state.changed().await.unwrap();
            }
            assert_eq!(state.load_error(), None);
        }
    });
}

#[test]
fn a_client_parses_a_whole_map_only_when_the_application_reads_it() {
    static PARSED: AtomicU32 = AtomicU32::new(0);

    #[derive(Clone, Debug, PartialEq, serde::Deserialize)]
    #[serde(from = "u32")]
    struct Counted(u32);

    impl From<u32> for Counted {
        fn from(value: u32) -> Self {
            PARSED.fetch_add(1, Relaxed);
            Self(value)
        }
    }

    let cluster = builder().start().unwrap();
    cluster.run(async {
        let map = cluster.topic(0, "/map/a").unwrap().map::<u32>();
        map.set("gone", &0).await.unwrap();
        let client = cluster.connect(1, "/live").await.unwrap();
        let mut state = client.shared_state::<BTreeMap<String, Counted>>("/map/a").await.unwrap();
        assert_eq!(state.get("gone").unwrap(), Some(0));
        map.remove("gone").await.unwrap();
        for key in 0..20 {
            map.set(key, &key).await.unwrap();
            while state.get(&key.to_string()).unwrap() != Some(key) {
                state.changed().await.unwrap();
            }
        }
        assert_eq!(state.get::<u32>("gone").unwrap(), None);
        assert!(state.get::<String>("7").unwrap_err().to_string().contains("another type"));
        assert_eq!(PARSED.load(Relaxed), 1);

        assert_eq!(state.current().unwrap()["7"], Counted(7));
        assert_eq!(state.confirmed().1.len(), 20);
        assert_eq!(PARSED.load(Relaxed), 21);
    });
}

#[test]
fn the_version_of_a_map_rises_with_its_changes() {
    let cluster = builder().start().unwrap();
    cluster.run(async {
        let client = cluster.connect(1, "/live").await.unwrap();
        let state = client.shared_state::<Entries>("/map/a").await.unwrap();
        let mut last = state.confirmed().0;
        for value in 0..4 {
            let version = state.change::<()>("set", ("a", value)).await.unwrap().version;
            assert!(version > last && version == state.confirmed().0, "{version}");
            last = version;
        }
    });
}
