//! Rights that end by themselves, without a recheck, in the virtual time of simulated nodes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    client::{self, Client, ConnectionState},
    sim::{Builder, Cluster},
};
use futures_util::{FutureExt, future::join_all};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};

use super::*;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const ROOM: &str = "/room/1";
const TICK: Event<u32> = Event::new("tick");
const TYPED: Event<u32> = Event::ephemeral("typed");

/// The application's database, behind a pool of ten connections.
struct Database {
    rows: Mutex<Rows>,
    pool: Semaphore,
}

#[derive(Default)]
struct Rows {
    removed: BTreeSet<String>,
    signed_out: BTreeSet<String>,
    is_away: bool,
    /// The error that a removed member causes, in place of a refusal.
    error: Option<&'static str>,
    query_takes: Duration,
    guard_runs: usize,
}

type Db = Arc<Database>;

impl Database {
    fn rows(&self) -> std::sync::MutexGuard<'_, Rows> {
        self.rows.lock().unwrap()
    }

    fn remove(&self, user: &str) {
        self.rows().removed.insert(user.to_owned());
    }

    async fn check(&self, user: &Principal) -> Result {
        let _connection = self.pool.acquire().await?;
        let (is_away, takes) = {
            let rows = self.rows();
            (rows.is_away, rows.query_takes)
        };
        if is_away {
            sleep(30 * SECOND).await;
            return Err("the database is away".into());
        }
        sleep(takes).await;
        let rows = self.rows();
        match rows.error {
            _ if !rows.removed.contains(user.as_str()) => Ok(()),
            Some(error) => Err(error.into()),
            None => refuse("members_only", "Only members may enter."),
        }
    }
}

async fn sign_in(State(db): State<Db>, Query(login): Query<Login>) -> Result<Option<Principal>> {
    let Some(name) = login.user else { return Ok(None) };
    if db.rows().signed_out.contains(&name) {
        return refuse("unauthorized", "Please sign in.");
    }
    Ok(Some(Principal::new(&name)?))
}

async fn member(State(db): State<Db>, user: Principal) -> Result<Allow> {
    db.rows().guard_runs += 1;
    db.check(&user).await?;
    Ok(Allow::write())
}

async fn load_for_members(State(db): State<Db>, user: Principal) -> Result<Versioned> {
    db.check(&user).await?;
    Ok(Versioned::new(0, 0))
}

async fn colleagues(State(db): State<Db>) -> Result<Allow> {
    let names = ["ana", "bob", "cid"].into_iter().filter(|name| !db.rows().removed.contains(*name));
    Ok(Allow::read().see_only(names.map(|name| Principal::new(name).unwrap())))
}

fn site() -> (Builder, Db) {
    let rows = Rows { query_takes: 2 * MILLI, ..Rows::default() };
    let db = Arc::new(Database { rows: Mutex::new(rows), pool: Semaphore::new(10) });
    let room = Channel::new(member).on("say", say).presence().history(History::default());
    let app = App::with_state(Arc::clone(&db))
        .sign_in(sign_in)
        .online(colleagues)
        .channel("/room/{id}", room)
        .channel("/map", Channel::new(member).map())
        .channel(
            "/state",
            Channel::new(signed_in).load(load_for_members).history(History::default()),
        )
        .channel("/lobby", Channel::new(anyone));
    (Cluster::builder(1).nodes(2).mount(app).time_limit(60 * MINUTE), db)
}

#[expect(clippy::disallowed_methods, reason = "the test reads the virtual time")]
fn now() -> Instant {
    Instant::now()
}

async fn enter(cluster: &Cluster, user: &str, topic: &str) -> (Client, client::Channel) {
    let client = cluster.connect(0, &format!("/live?user={user}")).await.unwrap();
    let channel = client.subscribe(topic).await.unwrap();
    (client, channel)
}

/// Emits the numbers below `count`, one each second.
async fn tick(cluster: &Cluster, topic: &str, count: u32) {
    for number in 0..count {
        let second = sleep(SECOND);
        cluster.topic(1, topic).unwrap().emit(TICK, number).await.unwrap();
        second.await;
    }
}

/// Returns what a listener hears until a second of silence, and the code with which its channel has ended.
async fn drain<T>(listener: &mut client::Listener<T>) -> (Vec<T>, Option<String>) {
    let mut heard = Vec::new();
    while let Ok(next) = timeout(SECOND, listener.next()).await {
        match next {
            Ok(event) => heard.push(event.data),
            Err(error) => return (heard, Some(error.code().unwrap().to_owned())),
        }
    }
    (heard, None)
}

/// Returns the numbers that a listener hears for some time, and the code with which its channel has ended.
async fn hear(
    listener: &mut client::Listener<u32>,
    during: Duration,
) -> (Vec<u32>, Option<String>) {
    let end = now() + during;
    let mut all = Vec::new();
    while now() < end {
        let (heard, code) = drain(listener).await;
        all.extend(heard);
        if code.is_some() {
            return (all, code);
        }
    }
    (all, None)
}

#[test]
fn a_removed_member_of_a_busy_room_hears_nothing_after_40_s_and_the_others_lose_nothing() {
    for polls in [false, true] {
        let (builder, db) = site();
        let cluster = builder.start().unwrap();
        cluster.run(async {
            let listen = async |user: &str| {
                let builder = cluster.connect(0, &format!("/live?user={user}"));
                let builder = if polls { builder.long_polling_only() } else { builder };
                let client = builder.await.unwrap();
                let listener = client.subscribe(ROOM).await.unwrap().on(TICK);
                (client, listener)
            };
            let ((_ana, mut ana), (_bob, mut bob)) = (listen("ana").await, listen("bob").await);
            db.remove("bob");

            let ((), of_ana, of_bob) = tokio::join!(
                tick(&cluster, ROOM, 120),
                hear(&mut ana, 2 * MINUTE),
                hear(&mut bob, 2 * MINUTE)
            );

            assert_eq!(of_ana, ((0..120).collect(), None));
            assert!(of_bob.0.len() <= 40, "{of_bob:?}");
            assert_eq!(of_bob.1.as_deref(), Some("members_only"));
        });
    }
}

#[test]
fn a_quiet_room_costs_no_run_and_its_next_event_waits_for_the_guard() {
    for event in [TICK, TYPED] {
        let (builder, db) = site();
        let cluster = builder.start().unwrap();
        cluster.run(async {
            let (ana, bob) =
                (enter(&cluster, "ana", ROOM).await, enter(&cluster, "bob", ROOM).await);
            let (mut of_ana, mut of_bob) = (ana.1.on(event), bob.1.on(event));
            // Readers of a busy topic read it without the core.
            for number in 0..10 {
                cluster.topic(0, ROOM).unwrap().emit(SAID, number.to_string()).await.unwrap();
                sleep(MILLI).await;
            }
            db.remove("bob");
            let runs = db.rows().guard_runs;
            sleep(5 * MINUTE).await;
            assert_eq!(db.rows().guard_runs, runs);

            cluster.topic(1, ROOM).unwrap().emit(event, 7).await.unwrap();

            assert_eq!(drain(&mut of_ana).await, (vec![7], None));
            assert_eq!(drain(&mut of_bob).await, (vec![], Some("members_only".to_owned())));
        });
    }
}

#[test]
fn a_slow_guard_holds_up_no_other_channel() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let (ana, room) = enter(&cluster, "ana", ROOM).await;
        let lobby = ana.subscribe("/lobby").await.unwrap();
        let (mut of_room, mut of_lobby) = (room.on(TYPED), lobby.on(TYPED));
        sleep(MINUTE).await;
        db.rows().query_takes = 5 * SECOND;

        for topic in [ROOM, "/lobby"] {
            cluster.topic(0, topic).unwrap().emit(TYPED, 7).await.unwrap();
        }

        assert_eq!(drain(&mut of_lobby).await, (vec![7], None));
        assert!(of_room.next().now_or_never().is_none());
        assert_eq!(of_room.next().await.unwrap().data, 7);
    });
}

#[test]
fn a_removed_member_sees_no_change_of_presence_or_of_a_map() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let watch = async |user| {
            let (client, room) = enter(&cluster, user, ROOM).await;
            let map = client.shared_state::<Value>("/map").await.unwrap();
            (room.on_presence(), map, client)
        };
        let (mut ana, mut bob) = (watch("ana").await, watch("bob").await);
        drain(&mut ana.0).await;
        drain(&mut bob.0).await;
        db.remove("bob");
        sleep(40 * SECOND).await;

        let _cid = enter(&cluster, "cid", ROOM).await;
        cluster.topic(1, "/map").unwrap().map().set("secret", &7).await.unwrap();

        assert_eq!(drain(&mut bob.0).await, (vec![], Some("members_only".to_owned())));
        assert_eq!(drain(&mut ana.0).await.0[0].count, 3);
        assert_eq!((ana.1.state(), bob.1.state()), (json!({ "secret": 7 }), Value::Null));
    });
}

#[test]
fn a_user_whom_the_guard_no_longer_names_is_not_seen_coming_online() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let mut ana = cluster.connect(0, "/live?user=ana").presence().await.unwrap();
        db.remove("bob");
        sleep(40 * SECOND).await;

        let _others =
            [enter(&cluster, "bob", "/lobby").await, enter(&cluster, "cid", "/lobby").await];

        loop {
            let client::Event::Presence { people, .. } = ana.next().await.unwrap() else {
                continue;
            };
            let people = format!("{people:?}");
            assert!(!people.contains("bob"), "{people}");
            if people.contains("cid") {
                break;
            }
        }
    });
}

#[test]
fn a_user_whom_the_load_refuses_hears_no_change() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        db.remove("eve");
        let state = cluster.topic(1, "/state").unwrap();
        let (eve, channel) = enter(&cluster, "eve", "/state").await;
        let mut of_eve = channel.on(TICK);
        state.change(1, TICK, 6).await.unwrap();
        assert_eq!(drain(&mut of_eve).await, (vec![], Some("members_only".to_owned())));
        let with_history = eve.subscribe("/state").history(5).await;
        assert_eq!(with_history.unwrap_err().code(), Some("members_only"));

        let (ana, bob) =
            (enter(&cluster, "ana", "/state").await, enter(&cluster, "bob", "/state").await);
        let (mut of_ana, mut of_bob) = (ana.1.on(TICK), bob.1.on(TICK));
        state.change(2, TICK, 7).await.unwrap();
        assert_eq!(drain(&mut of_bob).await, (vec![7], None));
        db.remove("bob");
        sleep(40 * SECOND).await;
        state.change(3, TICK, 8).await.unwrap();

        assert_eq!(drain(&mut of_ana).await, (vec![7, 8], None));
        assert_eq!(drain(&mut of_bob).await, (vec![], Some("members_only".to_owned())));
    });
}

#[test]
fn a_guard_that_hangs_keeps_its_answer_for_ten_minutes_and_then_events_wait() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let (_ana, room) = enter(&cluster, "ana", ROOM).await;
        let mut listener = room.on(TICK);
        db.rows().is_away = true;

        let ((), (heard, _)) =
            tokio::join!(tick(&cluster, ROOM, 660), hear(&mut listener, 11 * MINUTE));
        assert!((590..=600).contains(&heard.len()), "{}", heard.len());

        db.rows().is_away = false;
        let (rest, code) = hear(&mut listener, MINUTE).await;
        assert_eq!(([heard, rest].concat(), code), ((0..660).collect(), None));
    });
}

#[test]
fn an_outage_keeps_the_readers_of_a_slow_room_but_revives_no_lapsed_right() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let (ana, bob) =
            (enter(&cluster, "ana", "/room/slow").await, enter(&cluster, "bob", ROOM).await);
        let (mut of_ana, mut of_bob) = (ana.1.on(TICK), bob.1.on(TICK));
        db.remove("bob");

        for number in 0..12 {
            db.rows().is_away = number >= 3;
            cluster.topic(1, "/room/slow").unwrap().emit(TICK, number).await.unwrap();
            sleep(19 * SECOND).await;
            assert_eq!(drain(&mut of_ana).await, (vec![number], None));
        }
        cluster.topic(1, ROOM).unwrap().emit(TICK, 7).await.unwrap();

        assert_eq!(hear(&mut of_bob, MINUTE).await, (vec![], None));
    });
}

#[test]
fn an_error_about_one_member_is_not_taken_for_an_outage() {
    let of_sqlx = "no rows returned by a query that expected to return at least one row";
    for (error, most) in [(of_sqlx, 37), ("not a member", 89)] {
        let (builder, db) = site();
        let cluster = builder.start().unwrap();
        cluster.run(async {
            let (_ana, bob) =
                (enter(&cluster, "ana", ROOM).await, enter(&cluster, "bob", ROOM).await);
            let mut of_bob = bob.1.on(TICK);
            db.rows().error = Some(error);
            db.remove("bob");

            let ((), (heard, _)) =
                tokio::join!(tick(&cluster, ROOM, 180), hear(&mut of_bob, 3 * MINUTE));

            assert!(heard.len() <= most, "{error}: {}", heard.len());
        });
    }
}

#[test]
fn a_revoked_login_ends_within_15_minutes_and_another_notices_nothing() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let (mut ana, _lobby) = enter(&cluster, "ana", "/lobby").await;
        let (bob, _lobby) = enter(&cluster, "bob", "/lobby").await;
        db.rows().signed_out.insert("bob".to_owned());

        sleep(15 * MINUTE).await;

        assert_ne!(bob.state(), ConnectionState::Connected);
        let event = timeout(20 * MINUTE, ana.next()).await;
        assert!(event.is_err(), "{event:?}");
    });
}

#[test]
fn an_event_stream_on_the_path_of_a_channel_ends_without_its_next_event() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let (mut near, far) = duplex(1 << 16);
        assert!(cluster.entrance().accept(0, far));
        let headers = "host: localhost\r\naccept: text/event-stream\r\nconnection: close";
        let request = format!("GET {ROOM}?user=bob HTTP/1.1\r\n{headers}\r\n\r\n");
        near.write_all(request.as_bytes()).await.unwrap();
        sleep(SECOND).await;
        let room = cluster.topic(1, ROOM).unwrap();
        room.emit(SAID, "welcome".to_owned()).await.unwrap();
        db.remove("bob");
        sleep(40 * SECOND).await;

        room.emit(SAID, "secret".to_owned()).await.unwrap();

        let mut stream = String::new();
        near.read_to_string(&mut stream).await.unwrap();
        assert!(stream.contains("welcome") && !stream.contains("secret"), "{stream}");
    });
}

/// Goal: 10,000 subscriptions to busy rooms cost at most 350 runs a second, and a call waits for none of them, even
/// when all are due at once.
#[test]
#[ignore = "full tier: slow"]
fn ten_thousand_subscriptions_cost_few_runs_and_delay_no_call() {
    let (builder, db) = site();
    let cluster = builder.start().unwrap();
    cluster.run(async {
        let rooms: Vec<_> = (0..100).map(|number| format!("/room/{number}")).collect();
        let mut crowd = Vec::new();
        for user in 0..100 {
            let client = cluster.connect(0, &format!("/live?user={user}")).await.unwrap();
            let channels = join_all(rooms.iter().map(|room| client.subscribe(room).into_future()));
            let channels: Vec<_> = channels.await.into_iter().map(Result::unwrap).collect();
            crowd.push((client, channels));
        }
        let (_ana, own_room) = enter(&cluster, "ana", "/room/own").await;
        sleep(MINUTE).await;
        let runs = db.rows().guard_runs;

        for _ in 0..24 {
            for room in &rooms {
                cluster.topic(0, room).unwrap().emit(TYPED, 7).await.unwrap();
            }
            sleep(10 * MILLI).await;
            let began = now();
            own_room.call::<usize>("say", "hello").await.unwrap();
            assert!(began.elapsed() < 50 * MILLI, "{:?}", began.elapsed());
            sleep(5 * SECOND).await;
        }

        let per_second = (db.rows().guard_runs - runs) / 120;
        println!("{per_second} runs a second");
        assert!((250..=350).contains(&per_second), "{per_second}");
    });
}

#[cfg(feature = "socketio")]
mod socket_io {
    use exosphere::{
        HandlerError,
        sim::SocketIoClient,
        socketio::{self, Namespace, Socket, SocketIo, Visitor},
    };

    use super::*;

    async fn join(socket: Socket, event: socketio::Event) -> Result<(), HandlerError> {
        let joined = socket.join(&event.parse::<String>()?).await;
        Ok(event.acknowledge(joined.is_ok())?)
    }

    async fn shout(socket: Socket, event: socketio::Event) -> Result<(), HandlerError> {
        let emitted = socket.to(&event.parse::<String>()?).emit("tick", 0).await;
        Ok(event.acknowledge(emitted.is_ok())?)
    }

    async fn list(socket: Socket, event: socketio::Event) -> Result<(), HandlerError> {
        let sockets = socket.to(&event.parse::<String>()?).fetch_sockets()?;
        Ok(event.acknowledge(!sockets.is_empty())?)
    }

    fn numbers(client: &SocketIoClient) -> Vec<u32> {
        client.received().iter().map(|(_, arguments)| arguments.parse().unwrap()).collect()
    }

    /// Starts nodes whose sign-in reads the `token` of a client, and whose namespace `/members` has a guard.
    fn start() -> (Cluster, Db) {
        let (_, db) = site();
        let by_token = async |Bearer(name): Bearer| Ok(Principal::new(&name)?);
        let app = App::with_state(Arc::clone(&db)).sign_in(by_token);
        let app = app.channel("/room/{id}", Channel::new(member));
        let app = app.channel("/news", Channel::new(async || Ok(Allow::read())));
        let members = Arc::clone(&db);
        let io = move || {
            let db = Arc::clone(&members);
            let guarded = Namespace::new().authorize(move |visitor: Visitor| {
                let auth: Value = visitor.auth().unwrap();
                let is_removed = db.rows().removed.contains(auth["token"].as_str().unwrap());
                async move { if is_removed { Err(socketio::Refusal::new("no")) } else { Ok(()) } }
            });
            let rooms = Namespace::new().on("join", join).on("shout", shout).on("list", list);
            SocketIo::new().auth_token(true).ns("/rooms", rooms).ns("/members", guarded)
        };
        (Cluster::builder(1).nodes(2).mount(app).socket_io(io).start().unwrap(), db)
    }

    #[test]
    fn a_removed_member_hears_nothing_and_the_others_stay_connected() {
        for (namespace, topic) in [(ROOM, ROOM), ("/rooms", ROOM), ("/members", "/members")] {
            let (cluster, db) = start();
            let [ana, bob] = ["ana", "bob"].map(|user| {
                let client = cluster.socket_io_client(0, namespace, json!({ "token": user }));
                if namespace == "/rooms" {
                    client.emit("join", ROOM);
                }
                client
            });
            cluster.run_for(2 * SECOND);
            let id = ana.id();
            db.remove("bob");
            cluster.run_for(40 * SECOND);

            cluster.run(tick(&cluster, topic, 80));
            cluster.run_for(20 * MINUTE);

            assert_eq!((numbers(&ana), ana.id()), ((0..80).collect(), id), "{namespace}");
            assert_eq!(bob.received(), [], "{namespace}");
        }
    }

    #[test]
    fn events_keep_their_order_while_one_room_waits_for_its_guard() {
        let (cluster, _) = start();
        let ana = cluster.socket_io_client(0, "/rooms", json!({ "token": "ana" }));
        ana.emit("join", ROOM);
        cluster.run_for(MINUTE);

        cluster.run(async {
            cluster.topic(0, ROOM).unwrap().emit(TICK, 1).await.unwrap();
            cluster.namespace(0, "/rooms").unwrap().emit("tick", 2).await.unwrap();
            sleep(SECOND).await;
        });

        assert_eq!(numbers(&ana), [1, 2]);
    }

    #[test]
    fn a_room_reaches_only_topics_whose_guards_allow_it() {
        let (cluster, _) = start();
        let eve = cluster.socket_io_client(0, "/rooms", json!({ "token": "eve" }));
        let tries = [
            ("join", "internal", true),
            ("join", "/internal", false),
            ("shout", "/internal", false),
            ("shout", "/rooms", false),
            ("shout", "/live", false),
            ("join", "/news", true),
            ("shout", "/news", false),
            ("shout", ROOM, true),
            ("list", "/rooms", false),
        ];
        let _ana = cluster.socket_io_client(0, "/rooms", json!({ "token": "ana" }));
        for (event, room, _) in tries {
            eve.emit_with_ack(event, room);
        }
        cluster.run_for(5 * SECOND);

        cluster.run(async {
            tick(&cluster, "/internal", 1).await;
            cluster.topic(0, "/internal").unwrap().map().set("secret", &7).await.unwrap();
            sleep(SECOND).await;
        });

        let answers: Vec<bool> =
            eve.acknowledgements().iter().map(|answer| answer.parse().unwrap()).collect();
        assert_eq!((answers, eve.received()), (tries.map(|(.., works)| works).to_vec(), vec![]));
    }
}
