//! Access that changes only in the application's database, in the virtual time of simulated nodes.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    client,
    sim::{Builder, Cluster},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    time::sleep,
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// What the database says about the only user.
#[derive(Clone, Copy, Debug)]
enum Right {
    Write,
    Read,
    Nothing,
    NotNow,
    Unknown,
}

type Database = Arc<Mutex<Right>>;

async fn member(State(database): State<Database>) -> Result<Allow> {
    let right = *database.lock().unwrap();
    match right {
        Right::Write => Ok(Allow::write().with("editor")),
        Right::Read => Ok(Allow::read().with("viewer")),
        Right::Nothing => refuse("members_only", "Only members may enter."),
        Right::NotNow => Err(Refusal::temporary("Try again.").into()),
        Right::Unknown => Err("the database is away".into()),
    }
}

async fn load(Granted(role): Granted<&'static str>) -> Result<Versioned> {
    Ok(Versioned::new(1, role))
}

async fn archive() -> Result {
    refuse("forbidden", "Only the owner may archive a room.")
}

/// Returns nodes that ask the guard for each call, and their database.
fn site() -> (Builder, Database) {
    let database = Arc::new(Mutex::new(Right::Write));
    let room = Channel::new(member).on("say", say).on("archive", archive).load(load);
    let app = App::with_state(Arc::clone(&database))
        .channel("/room/{id}", room.history(History::default()))
        .channel("/lobby", Channel::new(anyone).on("say", say));
    (Cluster::builder(1).mount(app).remember_access(Duration::ZERO), database)
}

/// Emits an event, and returns the code with which the channel has ended instead of delivering it.
async fn end_of(cluster: &Cluster, room: &client::Channel) -> Option<String> {
    let mut said = room.on(SAID);
    sleep(SECOND).await;
    cluster.topic(1, "/room/1").unwrap().emit(SAID, "secret".to_owned()).await.unwrap();
    said.next().await.err().map(|error| error.code().unwrap().to_owned())
}

#[test]
fn a_guard_that_refuses_a_subscriber_ends_that_subscription_and_no_other() {
    for request in ["call", "ephemeral call", "history", "load"] {
        let (builder, database) = site();
        let cluster = builder.start().unwrap();
        cluster.run(async {
            let bob = cluster.connect(0, "/live").await.unwrap();
            let room = bob.subscribe("/room/1").await.unwrap();
            let lobby = bob.subscribe("/lobby").await.unwrap();
            *database.lock().unwrap() = Right::Nothing;

            match request {
                "call" => {
                    let refused = room.call::<usize>("say", "hello").await.unwrap_err();
                    assert_eq!(refused.code(), Some("members_only"));
                }
                "ephemeral call" => room.call_ephemeral("say", "hello").unwrap(),
                "history" => assert!(room.history(None, 5).await.is_err()),
                _ => assert!(bob.shared_state::<String>("/room/1").await.is_err()),
            }

            assert_eq!(end_of(&cluster, &room).await.as_deref(), Some("members_only"), "{request}");
            assert_eq!(lobby.call("say", "on").await, Ok(2));
        });
    }
}

#[test]
fn a_subscription_outlasts_each_refusal_that_leaves_the_right_to_read() {
    for (right, call) in [
        (Right::Write, "archive"),
        (Right::Read, "say"),
        (Right::NotNow, "say"),
        (Right::Unknown, "say"),
    ] {
        let (builder, database) = site();
        let cluster = builder.start().unwrap();
        cluster.run(async {
            let bob = cluster.connect(0, "/live").await.unwrap();
            let room = bob.subscribe("/room/1").await.unwrap();
            let _state = bob.shared_state::<String>("/room/1").await.unwrap();
            *database.lock().unwrap() = right;

            assert!(room.call::<Value>(call, ()).await.is_err());

            assert_eq!(end_of(&cluster, &room).await, None, "{right:?}");
        });
    }
}

#[test]
fn a_subscription_outlasts_the_refusal_of_a_write_by_a_raw_guard() {
    let (builder, database) = site();
    let rights = Arc::clone(&database);
    let builder = builder.authorize("/room/{id}", move |access| {
        let is_refused = access.is_write() && matches!(*rights.lock().unwrap(), Right::Read);
        std::future::ready(if is_refused { Err(Refusal::new("muted")) } else { Ok(()) })
    });
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let bob = cluster.connect(0, "/live").await.unwrap();
        let room = bob.subscribe("/room/1").await.unwrap();
        *database.lock().unwrap() = Right::Read;

        assert!(room.call::<usize>("say", "hello").await.is_err());

        assert_eq!(end_of(&cluster, &room).await, None);
    });
}

#[test]
fn invalidating_a_state_shows_a_new_role_without_ending_the_subscription() {
    let (builder, database) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let bob = cluster.connect(0, "/live").await.unwrap();
        let mut role = bob.shared_state::<String>("/room/1").await.unwrap();
        assert_eq!(role.current().unwrap(), "editor");

        *database.lock().unwrap() = Right::Read;
        cluster.topic(1, "/room/1").unwrap().invalidate().await.unwrap();

        while role.current().unwrap() != "viewer" {
            role.changed().await.unwrap();
        }
    });
}

#[test]
fn a_viewer_who_was_refused_can_write_as_soon_as_the_guard_allows_it() {
    let (builder, database) = site();
    let cluster = builder.remember_access(10 * SECOND).start().unwrap();
    *database.lock().unwrap() = Right::Read;
    cluster.run(async {
        let bob = cluster.connect(0, "/live").await.unwrap();
        let room = bob.subscribe("/room/1").await.unwrap();
        let refused = room.call::<usize>("say", "hello").await.unwrap_err();
        assert_eq!(refused.code(), Some("forbidden"));

        *database.lock().unwrap() = Right::Write;

        room.call::<usize>("say", "hello").await.unwrap();
    });
}

#[cfg(feature = "socketio")]
#[test]
fn a_refused_socket_io_client_gets_its_answer_and_no_further_event() {
    use exosphere::socketio::{Arguments, SocketIo};

    for has_key in [false, true] {
        let (builder, database) = site();
        let cluster = builder.socket_io(SocketIo::new).start().unwrap();
        let bob = cluster.socket_io_client(0, "/room/1", json!({}));
        cluster.run_for(SECOND);
        assert!(bob.is_connected());
        *database.lock().unwrap() = Right::Nothing;

        if has_key {
            bob.emit_with_retries("say", Arguments::new(&("hello", "k1")).unwrap());
        } else {
            bob.emit_with_ack("say", "hello");
        }
        cluster.run_for(SECOND / 4);
        cluster.run(cluster.topic(1, "/room/1").unwrap().emit(SAID, "secret".to_owned())).unwrap();
        cluster.run_for(2 * SECOND);

        assert_eq!(bob.acknowledgements()[0].parse::<Value>().unwrap()["error"], "members_only");
        assert_eq!(bob.received(), []);
        assert!(!bob.is_connected());
    }
}

/// Returns the whole response of node 0 to a POST.
async fn post_in_memory(cluster: &Cluster, target: &str, body: &str) -> String {
    let (mut near, far) = duplex(4_096);
    assert!(cluster.entrance().accept(0, far));
    let length = body.len();
    let head = format!("host: localhost\r\nconnection: close\r\ncontent-length: {length}");
    near.write_all(format!("POST {target} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
        .await
        .unwrap();
    let mut response = String::new();
    near.read_to_string(&mut response).await.unwrap();
    response
}

#[test]
fn a_query_is_not_answered_if_its_user_is_removed_while_it_runs() {
    async fn slow() -> Result<u32> {
        sleep(2 * SECOND).await;
        Ok(7)
    }
    let database = Arc::new(Mutex::new(Right::Read));
    let app = App::with_state(Arc::clone(&database))
        .sign_in(by_query)
        .channel("/room/{id}", Channel::new(member).query("slow", slow));
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let bob = cluster.connect(0, "/live?user=bob").await.unwrap();
        let room = bob.subscribe("/room/1").await.unwrap();
        let removing = async {
            sleep(SECOND).await;
            *database.lock().unwrap() = Right::Nothing;
            let room = cluster.topic(1, "/room/1").unwrap();
            room.remove_person(&Principal::new("bob").unwrap(), Refusal::new("removed").into())
                .await
                .unwrap();
        };
        let posting = post_in_memory(&cluster, "/room/1?user=bob", r#"["slow"]"#);

        let (answer, posted, ()) = tokio::join!(room.query::<u32>("slow", ()), posting, removing);

        assert_eq!(answer.unwrap_err().code(), Some("members_only"));
        assert!(posted.starts_with("HTTP/1.1 503"), "{posted}");
    });
}

/// Whether the only user may sign in, and the notes that the handler has begun.
type Logins = Arc<Mutex<(bool, Vec<String>)>>;

/// Returns nodes whose handler `note` takes `handler_time`.
fn site_with_logins(handler_time: Duration) -> (Cluster, Logins) {
    async fn sign_in(State(logins): State<Logins>) -> Result<Principal> {
        sleep(SECOND / 10).await;
        let is_valid = logins.lock().unwrap().0;
        if is_valid { Ok(Principal::new("bob")?) } else { refuse("unauthorized", "Sign in.") }
    }
    let note = move |State(logins): State<Logins>, Data(text): Data<String>| async move {
        logins.lock().unwrap().1.push(text);
        sleep(handler_time).await;
        Ok(())
    };
    let logins = Arc::new(Mutex::new((true, Vec::new())));
    let app = App::with_state(Arc::clone(&logins)).sign_in(sign_in);
    let app = app.channel("/room", Channel::new(signed_in).on("note", note));
    (Cluster::builder(1).mount(app).start().unwrap(), logins)
}

#[test]
fn the_waiting_ephemeral_calls_of_a_user_do_not_outlast_a_sign_out() {
    let (cluster, logins) = site_with_logins(SECOND);
    cluster.run(async {
        let bob = cluster.connect(0, "/live").await.unwrap();
        let room = bob.subscribe("/room").await.unwrap();
        for text in ["a", "b", "c", "d", "e"] {
            room.call_ephemeral("note", text).unwrap();
            sleep(SECOND * 3 / 10).await; // Otherwise the client would send only the last.
        }

        logins.lock().unwrap().0 = false;
        cluster.handle(1).user("bob").recheck().await.unwrap();

        sleep(10 * SECOND).await;
    });
    assert_eq!(logins.lock().unwrap().1, ["a", "b"]);
}

#[test]
fn a_node_that_thaws_takes_no_call_from_a_user_who_has_signed_out_meanwhile() {
    for frozen_for in [SECOND / 2, 3 * SECOND] {
        let (cluster, logins) = site_with_logins(Duration::ZERO);
        cluster.run(async {
            let bob = cluster.connect(0, "/live").await.unwrap();
            let room = bob.subscribe("/room").await.unwrap();
            room.call::<()>("note", "before").await.unwrap();
            room.call_ephemeral("note", "before").unwrap();
            sleep(SECOND).await;

            cluster.freeze(0);
            cluster.cut(1, 0);
            logins.lock().unwrap().0 = false;
            cluster.handle(1).user("bob").recheck().await.unwrap();
            for _ in 0..5 {
                room.call_ephemeral("note", "ephemeral").unwrap();
            }
            let thawing = async {
                sleep(frozen_for).await;
                cluster.thaw(0);
                sleep(SECOND / 4).await; // The client's calls arrive before the news.
                cluster.heal();
            };
            let (answer, ()) =
                tokio::join!(room.call_within::<()>("note", "late", 20 * SECOND), thawing);

            assert!(answer.is_err());
        });
        assert_eq!(logins.lock().unwrap().1, ["before", "before"]);
    }
}
