//! A call that has run gets its answer.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{Close, CloseCode, client::CallError, sim::Cluster};
use tokio::time::sleep;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Removes or signs out its caller, and goes on working.
async fn leave(room: Topic, user: Principal, caller: Caller, how: Data<String>) -> Result<u32> {
    let close = Close::new(CloseCode::Forbidden, "you have left");
    room.emit(SAID, "goodbye".to_owned()).await?;
    match how.0.as_str() {
        "remove" => room.remove_person(&user, close).await?,
        _ => caller.cluster().close_sessions(&user, close).await?,
    }
    room.emit(SAID, "secret".to_owned()).await?;
    sleep(2 * SECOND).await;
    Ok(7)
}

fn app() -> App {
    let ana = async || Ok(Principal::new("ana")?);
    App::new().sign_in(ana).channel("/room", Channel::new(signed_in).on("leave", leave))
}

#[test]
fn a_handler_that_takes_its_callers_access_away_still_answers() {
    for (how, polls) in [("remove", false), ("remove", true), ("out", false), ("out", true)] {
        let cluster = Cluster::builder(1).mount(app()).start().unwrap();
        cluster.run(async {
            let caller = cluster.connect(0, "/live");
            let caller = if polls { caller.long_polling_only() } else { caller }.await.unwrap();
            let other_device = cluster.connect(1, "/live").await.unwrap();
            let room = caller.subscribe("/room").await.unwrap();
            let other_room = other_device.subscribe("/room").await.unwrap();
            let listeners = [room.on(SAID), other_room.on(SAID)];
            sleep(SECOND).await;

            assert_eq!(room.call("leave", how).await, Ok(7), "{how} {polls}");

            for mut said in listeners {
                assert_eq!(said.next().await.unwrap().data, "goodbye");
                assert_eq!(said.next().await.unwrap_err().code(), Some("forbidden"));
            }
        });
    }
}

#[test]
fn a_caller_that_waits_for_its_sign_out_can_do_nothing_else_even_if_its_node_dies() {
    for dies in [false, true] {
        let runs = Arc::new(Mutex::new(0));
        let count = async |State(runs): State<Arc<Mutex<u32>>>| {
            *runs.lock().unwrap() += 1;
            Ok(())
        };
        let other = Channel::new(signed_in).on("count", count);
        let others = App::with_state(Arc::clone(&runs)).channel("/other/{id}", other);
        let cluster = Cluster::builder(1).mount(app()).mount(others).start().unwrap();
        cluster.run(async {
            let ana = cluster.connect(0, "/live").await.unwrap();
            let room = ana.subscribe("/room").await.unwrap();
            let other = ana.subscribe("/other/1").await.unwrap();
            let meanwhile = async {
                sleep(SECOND).await;
                if dies {
                    cluster.crash(0);
                }
                tokio::join!(other.call::<()>("count", ()), ana.subscribe("/other/2"))
            };

            let (answer, (call, subscription)) = tokio::join!(room.call("leave", "out"), meanwhile);

            assert_eq!(answer, Ok(7));
            assert!(call.is_err() && subscription.is_err());
            sleep(SECOND).await;
            assert_eq!(*runs.lock().unwrap(), 0);
        });
    }
}

#[test]
fn a_poll_with_the_revoked_credential_gets_an_empty_answer_but_no_data() {
    type IsRevoked = State<Arc<Mutex<bool>>>;
    async fn sign_in(State(is_revoked): IsRevoked) -> Result<Principal> {
        if *is_revoked.lock().unwrap() { refuse("out", "No.") } else { Ok(Principal::new("ana")?) }
    }
    async fn with_data(is_revoked: IsRevoked, room: Topic, caller: Caller) -> Result<u32> {
        *is_revoked.lock().unwrap() = true;
        leave(room, Principal::new("ana")?, caller, Data("out".to_owned())).await
    }
    async fn empty(is_revoked: IsRevoked, room: Topic, caller: Caller) -> Result {
        with_data(is_revoked, room, caller).await.map(drop)
    }
    for (handler, expected) in [("empty", Ok(())), ("data", Err(CallError::SessionOver))] {
        let room = Channel::new(signed_in).on("empty", empty).on("data", with_data);
        let app = App::with_state(Arc::new(Mutex::new(false))).sign_in(sign_in);
        let cluster = Cluster::builder(1).mount(app.channel("/room", room)).start().unwrap();
        cluster.run(async {
            let ana = cluster.connect(0, "/live").long_polling_only().await.unwrap();
            let room = ana.subscribe("/room").await.unwrap();
            assert_eq!(room.call_within(handler, (), 5 * SECOND).await, expected);
        });
    }
}

#[cfg(feature = "socketio")]
#[test]
fn a_socket_io_client_gets_the_answer_of_a_handler_that_takes_its_access_away() {
    use exosphere::socketio::{Arguments, SocketIo};

    for (how, has_key) in [("remove", false), ("remove", true), ("out", false), ("out", true)] {
        let cluster = Cluster::builder(1).mount(app()).socket_io(SocketIo::new).start().unwrap();
        let ana = Principal::new("ana").unwrap();
        let ana = cluster.socket_io_client_as(ana, 0, "/room", json!({}));
        cluster.run_for(SECOND);

        if has_key {
            ana.emit_with_retries("leave", Arguments::new(&(how, "k1")).unwrap());
        } else {
            ana.emit_with_ack("leave", how);
        }
        cluster.run_for(4 * SECOND);

        assert_eq!(ana.acknowledgements()[0].parse::<Value>().unwrap(), json!({ "data": 7 }));
        assert_eq!(ana.received().len(), 1, "{:?}", ana.received());
        assert!(!ana.is_connected());
    }
}

#[test]
fn a_change_that_cannot_be_published_succeeds_and_pages_load_it() {
    type Version = State<Arc<Mutex<u64>>>;
    async fn import(State(version): Version) -> Result<Changed> {
        *version.lock().unwrap() = 1;
        Ok(Changed::new(1, SAID, "x".repeat(2 << 20)))
    }
    async fn load(State(version): Version) -> Result<Versioned> {
        let version = *version.lock().unwrap();
        Ok(Versioned::new(version, version))
    }
    let list = Channel::new(anyone).on("import", import).load(load);
    let app = App::with_state(Arc::new(Mutex::new(0))).channel("/list", list);
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let bob = cluster.connect(1, "/live").await.unwrap();
        let own = ana.shared_state::<u64>("/list").await.unwrap();
        let other = bob.shared_state::<u64>("/list").await.unwrap();

        assert_eq!(own.change::<()>("import", ()).await.unwrap().version, 1);

        sleep(2 * SECOND).await;
        assert_eq!((own.state(), other.state()), (1, 1));
    });
}
