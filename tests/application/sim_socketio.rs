//! Namespaces and clients of Socket.IO in a simulated cluster.

use std::time::Duration;

use exosphere::{
    HandlerError, Principal,
    sim::{Cluster, SocketIoClient},
    socketio::{
        Arguments, Binary, Connected, Event, Namespace, Refusal, Socket, SocketIo, Visitor,
    },
};
use serde_json::{Value, json};

use crate::support::seeds;

const SECOND: Duration = Duration::from_secs(1);
const ULID: &str = "01ARZ3NDEKTSV4RRFFQ69G5FAV";

async fn admit(visitor: Visitor) -> Result<(), Refusal> {
    if visitor.principal().is_some() || visitor.auth::<Value>().unwrap()["token"] == "open" {
        return Ok(());
    }
    Err(Refusal::new("wrong token").data(json!(7)))
}

async fn join(socket: Socket, _: Event) -> Result<(), HandlerError> {
    Ok(socket.join("lobby").await?)
}

async fn say(socket: Socket, event: Event) -> Result<(), HandlerError> {
    let arguments = event.arguments().clone();
    socket.to("lobby").emit("said", &arguments).await?;
    Ok(event.acknowledge(arguments)?)
}

async fn order(socket: Socket, event: Event) -> Result<(), HandlerError> {
    tokio::time::sleep(7 * SECOND).await; // Longer than a client waits before it retries.
    say(socket, event).await
}

/// Starts three nodes, with a client in the room `lobby` on each of the first two.
fn start(seed: u64, recovery: bool) -> (Cluster, [SocketIoClient; 2]) {
    let io = move || {
        let chat = Namespace::new().authorize(admit).on("join", join).on("say", say);
        SocketIo::new().recovery(recovery).ns("/", chat.on_keyed("order", order))
    };
    let builder = Cluster::builder(seed).route("/plain", || crate::support::publish);
    let cluster = builder.authorize("/news", async |_| Ok(())).socket_io(io).start().unwrap();
    let clients =
        [0, 1].map(|node| cluster.socket_io_client(node, "/", json!({ "token": "open" })));
    clients.iter().for_each(|client| client.emit("join", ()));
    cluster.run_for(SECOND);
    (cluster, clients)
}

fn numbers(client: &SocketIoClient) -> Vec<u32> {
    client.received().iter().map(|(_, arguments)| arguments.parse().unwrap()).collect()
}

#[test]
fn a_namespace_authorizes_clients_by_auth_and_principal() {
    let (cluster, [ana, _]) = start(1, false);
    let stranger = cluster.socket_io_client(0, "/", json!({}));
    let known = cluster.socket_io_client_as(Principal::new("cy").unwrap(), 0, "/", json!({}));
    let lost = cluster.socket_io_client(0, "/nowhere", json!({}));
    let id = ana.id().unwrap();
    cluster.run_for(100 * SECOND);
    assert_eq!(ana.id(), Some(id), "the client answers pings");
    assert!(known.is_connected());
    assert_eq!(stranger.refusal(), Some(Refusal::new("wrong token").data(json!(7))));
    assert_eq!(lost.refusal(), Some(Refusal::new("Invalid namespace")));
}

#[test]
fn events_and_acknowledgements_carry_bytes() {
    for recovery in [false, true] {
        let (cluster, [ana, bob]) = start(2, recovery);
        let file = Arguments::new(&(Binary(vec![0, 10].into()), "a\nb")).unwrap();
        ana.emit_with_ack("say", &file);
        cluster.run_for(SECOND);
        assert_eq!(bob.received(), [("said".to_owned(), file.clone())]);
        assert_eq!(ana.acknowledgements(), [file]);
        assert_eq!(ana.received(), []);
    }
}

#[test]
fn emit_with_ack_reaches_a_remote_client_unless_the_nodes_are_partitioned() {
    let (cluster, [ana, _]) = start(3, true);
    ana.on_question(|_, arguments| 2 * arguments.parse::<u32>().unwrap());
    let chosen = cluster.namespace(2, "/").unwrap().to(&ana.id().unwrap());
    let ask = async || chosen.fetch_sockets().unwrap()[0].emit_with_ack("double", 4, SECOND).await;
    assert_eq!(cluster.run(ask()).unwrap().as_json(), "[8]");
    cluster.partition(0, 2);
    assert!(cluster.run(ask()).is_err());
}

#[test]
#[ignore = "full tier: slow"]
fn a_client_recovers_each_event_once_after_its_node_crashes() {
    for seed in 0..20 {
        let (cluster, [ana, bob]) = start(seed, true);
        let id = ana.id();
        for number in 0..100 {
            bob.emit("say", number);
            cluster.run_for(SECOND / 100);
            if number == 3 * seed {
                cluster.crash(0);
            }
        }
        cluster.run_for(20 * SECOND);
        assert!(ana.recovered(), "seed {seed}");
        assert_eq!(ana.id(), id, "seed {seed}");
        assert_eq!(numbers(&ana), Vec::from_iter(0..100), "seed {seed}");
    }
}

#[test]
fn a_client_recovers_only_if_recovery_is_enabled_and_its_session_has_not_expired() {
    for (recovery, away, recovers) in [(true, 60, true), (true, 200, false), (false, 1, false)] {
        let (cluster, [ana, bob]) = start(4, recovery);
        ana.disconnect();
        bob.emit("say", 1);
        cluster.run_for(away * SECOND);
        ana.connect(2);
        cluster.run_for(10 * SECOND);
        assert!(ana.is_connected());
        assert_eq!(ana.recovered(), recovers);
        assert_eq!(ana.received().len(), usize::from(recovers));
    }
}

#[test]
fn a_keyed_event_takes_effect_once_though_its_node_crashes() {
    for seed in 0..seeds(10) {
        let (cluster, [ana, bob]) = start(seed, true);
        let orders = ["a", "b"].map(|key| Arguments::new(&("tea", key)).unwrap());
        orders.iter().for_each(|order| ana.emit_with_retries("order", order));
        cluster.run_for(Duration::from_secs(seed));
        cluster.crash(0);
        cluster.run_for(60 * SECOND);
        assert_eq!(ana.acknowledgements(), orders, "seed {seed}");
        assert_eq!(bob.received().len(), 2, "seed {seed}");
    }
}

#[test]
fn a_keyed_event_keeps_its_id_in_a_later_session_only_with_a_user_and_a_random_key() {
    const UUID: &str = "1b4e28ba-2fa1-41d2-883f-0016d3cca427";
    let show_id = async |socket: Socket, event: Event| -> Result<(), HandlerError> {
        Ok(event.acknowledge(socket.session().push_id().unwrap())?)
    };
    let io = move || SocketIo::new().ns("/", Namespace::new().on_keyed("order", show_id));
    let cluster = Cluster::builder(7).socket_io(io).start().unwrap();
    let id = |user: Option<&str>, key: &str| -> String {
        let client = match user {
            Some(user) => cluster.socket_io_client_as(user.parse().unwrap(), 0, "/", json!({})),
            None => cluster.socket_io_client(0, "/", json!({})),
        };
        client.emit_with_retries("order", Arguments::new(&("tea", key)).unwrap());
        cluster.run_for(SECOND);
        client.acknowledgements()[0].parse().unwrap()
    };
    assert_eq!(id(Some("ana"), UUID), id(Some("ana"), UUID));
    assert_ne!(id(Some("ana"), UUID), id(Some("bob"), UUID));
    assert_ne!(id(Some("ana"), "1"), id(Some("ana"), "1"));
    assert_ne!(id(None, UUID), id(None, UUID));
    assert_ne!(id(Some("ana"), ULID), id(Some("ana"), ULID), "as in released versions");
}

#[cfg(feature = "live")]
#[test]
fn a_key_that_ends_in_a_random_id_names_a_call_whatever_its_data_and_session() {
    use exosphere::live::{self, App, Caller, Channel, anyone};

    async fn show_id(caller: Caller) -> live::Result<String> {
        Ok(caller.call_id().unwrap())
    }

    let app = App::new().channel("/scans", Channel::new(anyone).on("scan", show_id));
    let cluster = Cluster::builder(7).mount(app).socket_io(SocketIo::new).start().unwrap();
    // Makes two calls with one key in a new session, and returns their ids. Their data looks like a key too.
    let ids = |key: &str| -> [String; 2] {
        let client = cluster.socket_io_client_as("ana".parse().unwrap(), 0, "/scans", json!({}));
        for number in [1, 2] {
            client.emit_with_retries("scan", Arguments::new(&((number, ULID), key)).unwrap());
            cluster.run_for(SECOND);
        }
        let answers = client.acknowledgements();
        [0, 1].map(|at| answers[at].parse::<Value>().unwrap()["data"].as_str().unwrap().to_owned())
    };
    for key in [ULID, "scan-1b4e28ba-2fa1-41d2-883f-0016d3cca427"] {
        let [first, second] = ids(key);
        assert_eq!(first, second, "{key}");
        assert_eq!(first, ids(key)[0], "{key}");
    }
    let [first, second] = ids("k1");
    assert_ne!(first, second);
    assert_ne!(first, ids("k1")[0]);
}

#[cfg(feature = "live")]
#[test]
fn a_shared_state_is_checked_while_only_a_socket_io_client_reads_it() {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use exosphere::{
        Versioned,
        live::{self, App, Channel, anyone},
    };

    static LOADS: AtomicUsize = AtomicUsize::new(0);

    async fn load() -> live::Result<Versioned> {
        LOADS.fetch_add(1, Ordering::Relaxed);
        Ok(Versioned::new(1, "delivered"))
    }

    let app = App::new().channel("/parcel", Channel::new(anyone).load(load));
    let cluster = Cluster::builder(7).mount(app).socket_io(SocketIo::new).start().unwrap();
    let client = cluster.socket_io_client(0, "/parcel", json!({}));
    cluster.run_for(25 * SECOND);
    assert_eq!(LOADS.load(Ordering::Relaxed), 2);
    assert_eq!(client.received(), [], "a version alone is no event");

    client.close();
    cluster.run_for(60 * SECOND);
    assert_eq!(LOADS.load(Ordering::Relaxed), 2, "the check ends with the last reader");
}

#[cfg(feature = "live")]
#[test]
fn a_client_gets_an_invalidation_whenever_its_events_may_lack_a_change() {
    use exosphere::live::{App, Channel, anyone};

    let steps: [(&str, &[&str]); 7] = [
        (r#"{"version":1}"#, &["invalidate"]),
        (r#"{"version":2,"change":["moved",2]}"#, &["moved"]),
        (r#"{"version":2}"#, &[]),
        (r#"{"version":4,"change":["moved",4]}"#, &["moved", "invalidate"]),
        (r#"{"version":5}"#, &["invalidate"]),
        (r#"{"version":0,"reset":true}"#, &["invalidate"]),
        (r#"{"version":0,"reset":true}"#, &["invalidate"]),
    ];
    for recovery in [false, true] {
        let app = App::new().channel("/parcel", Channel::new(anyone));
        let io = move || SocketIo::new().recovery(recovery).invalidations(true);
        let cluster = Cluster::builder(7).mount(app).socket_io(io).start().unwrap();
        let client = cluster.socket_io_client(0, "/parcel", json!({}));
        let topic = cluster.topic(0, "/parcel").unwrap();
        cluster.run_for(SECOND);
        for (message, expected) in steps {
            let before = client.received().len();
            cluster.run(async { drop(topic.publish(message).await.unwrap()) });
            cluster.run_for(SECOND);
            let names: Vec<_> = client.received().into_iter().map(|(name, _)| name).collect();
            assert_eq!(&names[before..], expected, "{message}");
        }
    }
}

#[test]
fn a_client_that_leaves_or_is_disconnected_does_not_reconnect() {
    let (cluster, [ana, bob]) = start(5, true);
    let all = cluster.namespace(2, "/").unwrap();
    ana.close();
    cluster.run_for(SECOND);
    assert_eq!(all.fetch_sockets().unwrap().len(), 1);
    cluster.run(async { all.disconnect().unwrap() });
    cluster.run_for(10 * SECOND);
    assert!(!bob.is_connected());
}

#[test]
fn a_socket_io_client_shares_a_route_with_other_clients() {
    let (cluster, _) = start(6, true);
    let ana = cluster.socket_io_client(0, "/plain", json!({}));
    let bob = cluster.client(1, "/plain");
    cluster.run_for(SECOND);
    ana.emit("message", "hello");
    cluster.run_for(SECOND);
    assert_eq!(bob.received(), ["hello".into()]);
    assert_eq!(ana.received(), [("message".to_owned(), Arguments::new("hello").unwrap())]);
}

#[test]
#[ignore = "full tier: slow"]
fn a_run_with_socket_io_is_deterministic_for_a_seed() {
    let run = |seed| {
        let (cluster, [ana, bob]) = start(seed, true);
        cluster.crash(0);
        let step = |number| {
            bob.emit("say", number);
            cluster.run_for(SECOND / 50);
            (ana.id(), ana.received().len())
        };
        (0..300).map(step).collect::<Vec<_>>()
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}

#[test]
fn a_join_or_a_leave_holds_on_all_nodes_once_it_has_returned() {
    let (cluster, [ana, _]) = start(1, false);
    let [here, there] = [0, 2].map(|node| cluster.namespace(node, "/").unwrap());
    let her = there.clone().to(&ana.id().unwrap());
    let socket = here.clone().to(&ana.id().unwrap()).fetch_sockets().unwrap().remove(0);
    let members =
        |room| [&here, &there].map(|all| all.clone().to(room).fetch_sockets().unwrap().len());
    cluster.run(async {
        socket.join("red").await.unwrap();
        there.clone().to("red").to("other").emit("said", 1).await.unwrap();
        there.clone().except("red").emit("said", 2).await.unwrap();
        socket.leave("red").await.unwrap();
        assert_eq!(members("red"), [0, 0]);
        socket.join("/news").await.unwrap();
        assert_eq!(members("/news"), [1, 1]);
        socket.join_topic("/sports").await.unwrap();
        assert_eq!(members("/sports"), [1, 1]);
        her.join("blue").await.unwrap();
        assert_eq!(members("blue"), [1, 1]);
        her.leave("blue").await.unwrap();
        assert_eq!(members("blue"), [0, 0]);
    });
    cluster.run_for(SECOND);
    assert_eq!(numbers(&ana), [1]);
}

#[test]
fn a_silent_node_delays_only_the_first_join() {
    let (cluster, [ana, _]) = start(1, false);
    let her = cluster.namespace(0, "/").unwrap().to(&ana.id().unwrap());
    let other = cluster.namespace(1, "/").unwrap();
    cluster.partition(0, 2);
    cluster.run(async {
        for (room, limit) in [("a", SECOND * 11 / 10), ("b", SECOND / 10), ("c", SECOND / 10)] {
            tokio::time::timeout(limit, her.join(room)).await.unwrap().unwrap();
            assert_eq!(other.clone().to(room).fetch_sockets().unwrap().len(), 1);
        }
    });
}

#[test]
fn the_joins_of_a_crowd_that_connects_wait_together() {
    async fn greet(socket: Socket, _: Connected) -> Result<(), HandlerError> {
        Ok(socket.join("lobby").await?)
    }
    let io = || SocketIo::new().ns("/", Namespace::new().on_connect(greet));
    let cluster = Cluster::builder(1).socket_io(io).start().unwrap();
    let crowd: Vec<_> = (0..300).map(|_| cluster.socket_io_client(0, "/", json!({}))).collect();
    cluster.run_for(SECOND / 4);
    assert!(crowd.iter().all(SocketIoClient::is_connected));
}

#[cfg(feature = "live")]
#[test]
fn a_client_hears_the_writes_of_a_map_and_nothing_else() {
    use exosphere::live::{App, Channel, anyone};

    let app = App::new().channel("/hall", Channel::new(anyone).map());
    let cluster = Cluster::builder(7).mount(app).socket_io(SocketIo::new).start().unwrap();
    let client = cluster.socket_io_client(0, "/hall", json!({}));
    cluster.run_for(SECOND);
    cluster.run(async {
        let map = cluster.topic(1, "/hall").unwrap().map();
        map.set("press", &70).await.unwrap();
        map.remove("press").await.unwrap();
    });
    cluster.run_for(25 * SECOND);

    let heard = client.received();
    let names: Vec<_> = heard.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["map:set", "map:remove"]);
    let [set, removal] = [0, 1].map(|index| heard[index].1.parse::<Value>().unwrap());
    assert_eq!(json!([set["key"], set["value"], removal["key"]]), json!(["press", 70, "press"]));
    assert!(set["order"].as_str() < removal["order"].as_str());
}
