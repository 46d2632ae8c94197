//! The Rust client in a long-running service: behind with its events, or while something that it needs is down.

use std::{
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::{
    History,
    client::{Client, ClientBuilder, ConnectError, ConnectionState, Listener},
    live::*,
    sim::Cluster,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    sync::mpsc,
    time::{sleep, timeout},
};

const NOISE: Event<usize> = Event::new("noise");
const ADDED: Event<u32> = Event::new("added");

const SECOND: Duration = Duration::from_secs(1);

/// Less than a state waits for a missing change.
const AT_ONCE: Duration = Duration::from_millis(400);

#[derive(Default)]
struct Database {
    items: Mutex<Vec<u32>>,
    is_down: AtomicBool,
}

type Db = State<Arc<Database>>;

async fn sign_in(State(db): Db, cookies: Cookies) -> Result<Principal> {
    match cookies.get("user") {
        Some("banned") => refuse("banned", "Go away."),
        Some("shaky") if db.is_down.load(Relaxed) => Err("the database is away".into()),
        name => Ok(Principal::new(name.unwrap_or("ana"))?),
    }
}

async fn flood(room: Topic, Data(events): Data<usize>) -> Result {
    for number in 0..events {
        room.emit(NOISE, number).await?;
    }
    Ok(())
}

async fn load(State(db): Db) -> Result<Versioned> {
    if db.is_down.load(Relaxed) {
        return Err("the database is away".into());
    }
    let items = db.items.lock().unwrap().clone();
    Ok(Versioned::new(items.len() as u64, items))
}

async fn add(State(db): Db, Data(item): Data<u32>) -> Result<Changed> {
    let mut items = db.items.lock().unwrap();
    items.push(item);
    Ok(Changed::new(items.len() as u64, ADDED, item))
}

fn start(db: &Arc<Database>) -> Cluster {
    let room = Channel::new(signed_in).on("flood", flood).history(History::default());
    let list = Channel::new(signed_in).load(load).on("add", add);
    let app = App::with_state(Arc::clone(db)).sign_in(sign_in);
    Cluster::builder(1)
        .mount(app.channel("/room/{id}", room).channel("/list", list))
        .start()
        .unwrap()
}

/// What the token service does with one request.
#[derive(Clone, Copy)]
enum Fetch {
    Returns(&'static str),
    Takes(Duration),
    Fails,
    Hangs,
}

/// Returns a builder whose token service follows `script`, and then repeats the last step.
fn with_tokens(cluster: &Cluster, script: Vec<Fetch>) -> ClientBuilder {
    let requests = AtomicUsize::new(0);
    cluster.connect(0, "/live").header_with_async("Cookie", move || {
        let step = script[requests.fetch_add(1, Relaxed).min(script.len() - 1)];
        async move {
            match step {
                Fetch::Returns(user) => Ok(format!("user={user}")),
                Fetch::Takes(time) => {
                    sleep(time).await;
                    Ok("user=ana".to_owned())
                }
                Fetch::Fails => Err("the token service is away"),
                Fetch::Hangs => pending().await,
            }
        }
    })
}

/// Returns a listener with so many unread events that the node pauses its channel.
async fn full_listener(client: &Client) -> Listener<usize> {
    let room = client.subscribe("/room/noisy").await.unwrap();
    let noise = room.on(NOISE);
    room.call::<()>("flood", 1_500).await.unwrap();
    sleep(SECOND).await;
    noise
}

#[test]
fn a_full_listener_delays_no_change() {
    let cluster = start(&Arc::default());
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let list = client.shared_state::<Vec<u32>>("/list").reduce(ADDED, Vec::push).await.unwrap();
        let mut noise = full_listener(&client).await;

        for item in 0..5_u32 {
            timeout(AT_ONCE, list.change::<()>("add", item)).await.unwrap().unwrap();
            assert_eq!(list.current().unwrap().last(), Some(&item));
        }

        for number in 0..1_500 {
            assert_eq!(noise.next().await.unwrap().data, number);
        }
    });
}

#[test]
fn a_full_listener_delays_no_subscription_and_no_history() {
    let cluster = start(&Arc::default());
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let _noise = full_listener(&client).await;

        // The client sends the second request only after the answer to the first.
        let both = async {
            tokio::join!(
                client.subscribe("/room/1").into_future(),
                client.shared_state::<Vec<u32>>("/list").into_future(),
            )
        };
        let (room, list) = timeout(2 * SECOND, both).await.unwrap();

        assert!(list.unwrap().current().unwrap().is_empty());
        let room = room.unwrap();
        timeout(2 * SECOND, room.history(None, 10)).await.unwrap().unwrap();
    });
}

#[test]
fn a_client_reconnects_with_its_previous_token_while_the_token_service_is_down() {
    for outage in [Fetch::Fails, Fetch::Hangs] {
        let cluster = start(&Arc::default());
        cluster.run(async {
            let client = with_tokens(&cluster, vec![Fetch::Returns("bob"), outage]).await.unwrap();
            let room = client.subscribe("/room/1").await.unwrap();
            let user = client.user();
            sleep(2 * SECOND).await;

            cluster.crash(0);

            timeout(8 * SECOND, room.call::<()>("flood", 0)).await.unwrap().unwrap();
            assert_eq!(client.user(), user);
        });
    }
}

#[test]
fn after_a_renewal_a_hanging_fetch_is_repeated_and_the_previous_token_is_not_used() {
    for renew in [Client::renew, Client::forget] {
        let cluster = start(&Arc::default());
        cluster.run(async {
            let script = vec![Fetch::Returns("ana"), Fetch::Hangs, Fetch::Returns("bob")];
            let client = with_tokens(&cluster, script).await.unwrap();
            let ana = client.user();

            renew(&client);
            timeout(8 * SECOND, client.connected()).await.unwrap().unwrap();

            assert_ne!(client.user(), ana);
        });
    }
}

#[test]
fn a_slow_fetch_outlasts_its_repetitions() {
    let cluster = start(&Arc::default());
    cluster.run(async {
        let builder = with_tokens(&cluster, vec![Fetch::Takes(13 * SECOND), Fetch::Fails]);
        let _client = timeout(14 * SECOND, builder.connect()).await.unwrap().unwrap();
    });
}

#[test]
fn a_state_offers_the_error_of_its_reloads_until_one_succeeds() {
    let db = Arc::<Database>::default();
    let cluster = start(&db);
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let mut list = client.shared_state::<Vec<u32>>("/list").await.unwrap();
        let writer = cluster.connect(0, "/live").await.unwrap();
        let channel = writer.subscribe("/list").await.unwrap();

        db.is_down.store(true, Relaxed);
        channel.call::<serde_json::Value>("add", 7).await.unwrap();
        while list.load_error().is_none() {
            list.changed().await.unwrap();
        }
        assert!(list.load_error().unwrap().is_temporary());
        assert!(list.current().unwrap().is_empty());

        db.is_down.store(false, Relaxed);
        while list.load_error().is_some() {
            list.changed().await.unwrap();
        }
        assert_eq!(list.current().unwrap(), [7]);
    });
}

#[test]
fn a_wrong_path_is_named_without_its_query() {
    let cluster = start(&Arc::default());
    cluster.run(async {
        let error = cluster.connect(0, "/lvie?token=secret").await.unwrap_err();

        assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
        assert!(error.to_string().contains("no App is at the path \"/lvie\""), "{error}");
        assert!(!error.to_string().contains("secret"), "{error}");
    });
}

#[test]
fn a_first_connection_can_outlast_temporary_failures_but_no_refusal() {
    let db = Arc::<Database>::default();
    let cluster = start(&db);
    cluster.run(async {
        db.is_down.store(true, Relaxed);
        let mut script = vec![Fetch::Fails; 5];
        script.push(Fetch::Returns("shaky"));
        let connecting = with_tokens(&cluster, script).retry_first_connection().connect();
        let (client, ()) = tokio::join!(connecting, async {
            sleep(20 * SECOND).await;
            db.is_down.store(false, Relaxed);
        });
        assert_eq!(client.unwrap().state(), ConnectionState::Connected);

        let mut script = vec![Fetch::Fails; 5];
        script.push(Fetch::Returns("banned"));
        let error = with_tokens(&cluster, script).retry_first_connection().await.unwrap_err();
        assert_eq!(error.code(), Some("banned"));
    });
}

#[test]
fn the_refusal_of_one_channel_too_many_says_to_unsubscribe() {
    let cluster = start(&Arc::default());
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        for id in 0..126 {
            client.subscribe(format!("/room/{id}")).await.unwrap();
        }

        let error = client.subscribe("/room/last").await.unwrap_err().to_string();

        assert!(error.ends_with("unsubscribe from a channel first"), "{error}");
    });
}

#[test]
fn a_change_with_a_reducer_returns_with_its_committed_form() {
    // The published change has no reducer, so only a load brings it, well after the answer.
    async fn store(State(db): Db, Data(item): Data<u32>) -> Result<Changed> {
        db.items.lock().unwrap().push(item + 100);
        Ok(Changed::new(1, NOISE, 0_usize))
    }
    let list = Channel::new(anyone).load(load).on("added", store);
    let app = App::with_state(Arc::<Database>::default()).channel("/list", list);
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let list = client.shared_state::<Vec<u32>>("/list").reduce(ADDED, Vec::push).await.unwrap();

        list.change::<()>("added", 1).await.unwrap();

        assert_eq!(list.current().unwrap(), [101]);
    });
}

#[test]
fn a_caller_that_wants_no_answer_accepts_any() {
    async fn count(State(db): Db) -> Result<usize> {
        Ok(db.items.lock().unwrap().len())
    }
    async fn store(State(db): Db, Data(item): Data<u32>) -> Result<Changed> {
        db.items.lock().unwrap().push(item);
        Ok(Changed::new(1, ADDED, item).answer("stored"))
    }
    let list = Channel::new(anyone).load(load).on("count", count).on("store", store);
    let app = App::with_state(Arc::<Database>::default()).channel("/list", list);
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let list = client.shared_state::<Vec<u32>>("/list").await.unwrap();

        list.call::<()>("count", ()).await.unwrap();
        assert_eq!(list.change::<()>("store", 7).await.unwrap().version, 1);
    });
}

#[test]
fn a_polling_client_repeats_its_close_after_a_503() {
    let cluster = start(&Arc::default());
    let entrance = cluster.entrance();
    let is_busy = Arc::new(AtomicBool::new(false));
    let is_proxy_busy = Arc::clone(&is_busy);
    let (to_proxy, mut at_proxy) = mpsc::unbounded_channel();
    let builder = Client::builder(["ws://127.0.0.1:1/live"]).dial_with(move |_| {
        let (near, far) = duplex(64 << 10);
        if is_proxy_busy.load(Relaxed) {
            let _ = to_proxy.send(far);
        } else {
            assert!(entrance.accept(0, far));
        }
        Ok(near)
    });
    cluster.run(async {
        let client = builder.long_polling_only().await.unwrap();
        sleep(SECOND).await; // Now only the close needs a new connection.
        is_busy.store(true, Relaxed);
        let proxy = async {
            for _ in 0..5 {
                let mut connection = at_proxy.recv().await.expect("the client repeats its close");
                connection.read_u8().await.unwrap();
                let busy = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";
                connection.write_all(busy).await.unwrap();
                let _ = connection.read_to_end(&mut Vec::new()).await; // The client hangs up.
            }
        };
        timeout(3 * SECOND, async { tokio::join!(client.close(), proxy) }).await.unwrap();
    });
}
