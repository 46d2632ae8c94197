//! The Rust client's keys for calls, and its changes that make no new version.

use std::time::Duration;

use exosphere::sim::Cluster;

use super::*;

const WITHIN: Duration = Duration::from_secs(5);
const ECHO: Event<Value> = Event::new("echo");

fn app() -> App {
    let room = Channel::new(anyone)
        .on("id", async |caller: Caller| Ok(caller.call_id().unwrap()))
        .on("echo", async |Data(answer): Data<Value>| Ok(answer))
        .on("ping", async || Ok(()))
        .load(async || Ok(Versioned::new(5, 7)));
    App::new().sign_in(by_query).channel("/room", room)
}

#[test]
fn equal_keys_give_equal_call_ids_in_all_sessions_of_a_user() {
    let cluster = Cluster::builder(1).mount(app()).start().unwrap();
    cluster.run(async {
        let ana = cluster.connect(0, "/live?user=ana").await.unwrap();
        let room = ana.subscribe("/room").await.unwrap();
        let id: String = room.with_key("a").call("id", ()).await.unwrap();
        assert_eq!(room.with_key("a").call_within("id", (), WITHIN).await, Ok(id.clone()));
        assert_ne!(room.with_key("b").call::<String>("id", ()).await.unwrap(), id);
        assert_ne!(room.call::<String>("id", ()).await.unwrap(), id);

        let other_device = cluster.connect(1, "/live?user=ana").await.unwrap();
        let state = other_device.shared_state::<u32>("/room").await.unwrap();
        let keyed = state.with_key("a");
        assert_eq!(keyed.call("id", ()).await, Ok(id.clone()));
        assert_eq!(keyed.call_within("id", (), WITHIN).await, Ok(id.clone()));
        assert_eq!(keyed.change::<String>("id", ()).await.unwrap().data, id);
        assert_eq!(keyed.change_within::<String>("id", (), WITHIN).await.unwrap().data, id);
        assert_ne!(state.call::<String>("id", ()).await.unwrap(), id);

        let bo = cluster.connect(0, "/live?user=bo").await.unwrap();
        let room = bo.subscribe("/room").await.unwrap();
        assert_ne!(room.with_key("a").call::<String>("id", ()).await.unwrap(), id);
    });
}

#[test]
fn a_key_of_a_wrong_length_is_refused() {
    let cluster = Cluster::builder(1).mount(app()).start().unwrap();
    cluster.run(async {
        for (path, least) in [("/live?user=ana", 1), ("/live", 16)] {
            let client = cluster.connect(0, path).await.unwrap();
            let room = client.subscribe("/room").await.unwrap();
            for bytes in [least, 128] {
                room.with_key(&"k".repeat(bytes)).call::<()>("id", ()).await.unwrap();
            }
            for bytes in [least - 1, 129] {
                let result = room.with_key(&"k".repeat(bytes)).call::<()>("id", ()).await;
                assert_eq!(result.unwrap_err().code(), Some("invalid_data"));
            }
        }
    });
}

#[test]
fn a_change_with_an_old_version_or_none_succeeds_and_is_taken_back() {
    let cluster = Cluster::builder(1).mount(app()).start().unwrap();
    cluster.run(async {
        let ana = cluster.connect(0, "/live?user=ana").await.unwrap();
        let state = ana.shared_state::<u32>("/room").reduce(ECHO, |count, _| *count += 1);
        let state = state.await.unwrap();
        for (answer, version) in [(json!({ "version": 2, "data": 9 }), 2), (json!(9), 5)] {
            let keyed = state.with_key(&version.to_string());
            let change = keyed.change::<u32>("echo", answer);
            let (committed, shown) = tokio::join!(biased; change, async { state.state() });
            let committed = committed.unwrap();
            assert_eq!((committed.version, committed.data), (version, 9));
            assert_eq!((shown, state.state()), (8, 7));
        }
        let empty = state.change::<Option<u32>>("ping", ()).await.unwrap();
        assert_eq!((empty.version, empty.data), (5, None));
        let room = ana.subscribe("/room").await.unwrap();
        let of_change = json!({ "version": 6, "data": 9 });
        assert_eq!(room.call::<u32>("echo", of_change).await.unwrap(), 9);
    });
}
