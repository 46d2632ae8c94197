//! The example `buddies`: its messages while nodes die and the database restarts, its page, and its errors.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{SocketAddr, TcpListener},
    process::Stdio,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    client::{Channel, Client, ListenError},
    live::Event,
};
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::Command,
};

use crate::{
    postgres::Postgres,
    support::{self, Chat, Place, Relay, chromium, node_js, program, rounds, spawn, until},
};

/// Timeout for a client's request. It allows for node crashes and database restarts.
const WITHIN: Duration = Duration::from_secs(60);

const CONTROL_TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Signs in, and returns the token.
async fn sign_in(http: SocketAddr, name: &str) -> String {
    let asked = json!({ "name": name }).to_string();
    let headers = ["Content-Type: application/json"];
    let answer = support::request(http, "POST", "/sign-in", &headers, asked.as_bytes()).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let answer: Value = serde_json::from_str(&answer.body).unwrap();
    answer["token"].as_str().unwrap().to_owned()
}

/// The updates that a window has received.
#[derive(Default)]
struct Told {
    /// The message numbers of each conversation, in order of arrival.
    lines: BTreeMap<String, Vec<i64>>,
    /// The number of the last message that the user has seen in each conversation.
    seen: BTreeMap<String, i64>,
    /// The conversations with new buddies.
    befriended: Vec<String>,
    /// The number of gaps and session expiries, at which messages may have been missed.
    gaps: usize,
}

/// A client that stands in for one browser window of a user.
struct Window {
    _client: Client,
    chat: Channel,
    told: Arc<Mutex<Told>>,
}

impl Window {
    /// Connects to the first of the nodes, and to others if it dies.
    async fn open(nodes: &[SocketAddr], token: &str) -> Self {
        let urls = nodes.iter().map(|http| format!("ws://{http}/live"));
        let client = Client::builder(urls).header("Authorization", format!("Bearer {token}"));
        let client = client.connect().await.unwrap();
        let chat = client.subscribe("/chat").await.unwrap();
        let told = Arc::<Mutex<Told>>::default();
        for channel in [&chat, &client.subscribe("@me").await.unwrap()] {
            for name in ["said", "seen", "befriended"] {
                let mut listener = channel.on(Event::<Value>::new(name));
                let told = Arc::clone(&told);
                spawn(async move {
                    loop {
                        match listener.next().await {
                            Ok(heard) => told.lock().unwrap().receive(name, &heard.data),
                            Err(ListenError::Gap) => told.lock().unwrap().gaps += 1,
                            Err(_) => return,
                        }
                    }
                });
            }
        }
        Self { _client: client, chat, told }
    }

    /// Calls a handler, and returns the answer. Panics if the node refuses.
    async fn call(&self, name: &str, data: Value) -> Value {
        self.chat.call_within(name, data, WITHIN).await.unwrap()
    }

    /// Fetches the user's conversations by id, each with its last and its last seen message number.
    async fn conversations(&self) -> BTreeMap<String, (i64, i64)> {
        let entries = self.call("conversations", Value::Null).await;
        let number = |entry: &Value, name: &str| entry[name].as_i64().unwrap();
        let entry = |entry: &Value| {
            let id = entry["conversation"].as_str().unwrap().to_owned();
            (id, (number(entry, "last"), number(entry, "seen")))
        };
        entries.as_array().unwrap().iter().map(entry).collect()
    }
}

impl Told {
    fn receive(&mut self, event: &str, data: &Value) {
        let conversation = || data[0].as_str().unwrap().to_owned();
        match event {
            "said" => {
                let number = data[1]["number"].as_i64().unwrap();
                self.lines.entry(conversation()).or_default().push(number);
            }
            "seen" => {
                let seen = self.seen.entry(conversation()).or_default();
                *seen = data[1].as_i64().unwrap().max(*seen);
            }
            _ => self.befriended.push(data.as_str().unwrap().to_owned()),
        }
    }

    /// Returns whether all messages of a conversation have come.
    fn has(&self, conversation: &str, last: i64) -> bool {
        let lines = self.lines.get(conversation).into_iter().flatten().collect::<BTreeSet<_>>();
        lines.len() as i64 == last
    }
}

/// The conversation and number of each message that a node has acknowledged, by its text.
type Said = Arc<Mutex<BTreeMap<String, (String, i64)>>>;

/// Spawns a task that sends chat messages as one user until `stop` is set.
fn talk(
    window: &Window,
    name: &'static str,
    said: &Said,
    stop: &Arc<Mutex<bool>>,
) -> tokio::task::JoinHandle<()> {
    let (chat, said, stop) = (window.chat.clone(), Arc::clone(said), Arc::clone(stop));
    spawn(async move {
        for count in 0.. {
            if *stop.lock().unwrap() {
                return;
            }
            let conversation = if count % 2 == 0 { "ana bob" } else { "#lobby" };
            let text = format!("{name} {count}");
            let number = chat.call_within("say", (conversation, &text), WITHIN).await.unwrap();
            said.lock().unwrap().insert(text, (conversation.to_owned(), number));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
}

/// A node with a database, and the address of its console.
struct Node {
    process: Chat,
    control: SocketAddr,
}

impl Node {
    /// Starts a node, with these variables in its environment.
    async fn start(place: &Place, http: SocketAddr, url: &str, variables: &[&str]) -> Self {
        let control = support::reserved_addr();
        let buddies = program("buddies");
        let command = [
            &format!("EXOSPHERE_CONTROL={control}"),
            &format!("EXOSPHERE_CONTROL_TOKEN={CONTROL_TOKEN}"),
            buddies.to_str().unwrap(),
            &format!("--http={http}"),
            &format!("--database={url}"),
        ];
        let process = Chat::start_program("env", place, &[variables, &command].concat()).await;
        Self { process, control }
    }

    fn http(&self) -> SocketAddr {
        self.process.http()
    }

    async fn is_publisher(&self) -> bool {
        let token = format!("Authorization: Bearer {CONTROL_TOKEN}");
        let answer = support::request(self.control, "GET", "/metrics", &[&token], b"").await;
        let gauge = answer.body.lines().find(|line| line.starts_with("exosphere_relay_active"));
        gauge.unwrap().ends_with(" 1")
    }
}

/// Waits until exactly one node publishes the outbox, and returns it.
async fn publisher(nodes: &[Node]) -> usize {
    let found = async {
        loop {
            let active = join_all(nodes.iter().map(Node::is_publisher)).await;
            if let [only] = (0..nodes.len()).filter(|&node| active[node]).collect::<Vec<_>>()[..] {
                return only;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    support::within(WITHIN, "a node publishes", found).await
}

/// Starts three nodes, with these variables in their environment.
async fn three(place: &Place, url: &str, variables: &[&str]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(Node::start(place, support::reserved_addr(), url, variables).await);
    }
    for node in &nodes {
        node.process.sees(3, support::Mark::default()).await;
    }
    publisher(&nodes).await;
    nodes
}

/// Kills a node in each of `ROUNDS` rounds, mostly the one that publishes the outbox. Restarts the database in
/// every fourth round. `grows` waits until the users have sent more messages.
async fn disturb(
    place: &Place,
    nodes: &mut [Node],
    database: &mut Postgres,
    mut grows: impl AsyncFnMut(),
) {
    let url = database.url();
    for round in 0..rounds(1) {
        grows().await;
        if round % 4 == 0 {
            database.restart().await;
            grows().await;
        }
        let victim = if round % 3 == 2 { round % nodes.len() } else { publisher(nodes).await };
        let http = nodes[victim].http();
        nodes[victim].process.kill().await;
        grows().await;
        nodes[victim] = Node::start(place, http, &url, &[]).await;
    }
}

/// Goal: each message is stored once and reaches every window, whichever process dies.
///
/// Method: people talk in two conversations, over three nodes. Meanwhile they are [disturbed](disturb).
#[tokio::test]
#[ignore = "full tier: other software"]
async fn each_message_is_stored_once_and_reaches_all_windows() {
    let mut database = Postgres::start().await;
    let place = Place::new("buddies");
    let mut nodes = three(&place, &database.url(), &[]).await;
    let talk = Talk::begin(&nodes).await;
    disturb(&place, &mut nodes, &mut database, async || talk.grows().await).await;
    talk.end(&database).await;
}

/// Goal: nobody is refused while the address leads to a server that has become a standby.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn people_go_on_talking_through_a_failover_of_the_database() {
    let mut primary = Postgres::start().await;
    let (standby, relay, place) =
        (primary.standby().await, Relay::to(primary.port).await, Place::new("failover"));
    let nodes =
        three(&place, &format!("postgres://postgres@127.0.0.1:{}/postgres", relay.port), &[]).await;
    let talk = Talk::begin(&nodes).await;
    talk.grows().await;
    let mark = nodes[0].process.mark();
    primary.fail_over(&standby).await;
    // Ana's node has reached the standby.
    nodes[0].process.logs("read-write mode during recovery", mark).await;
    relay.switch(standby.port);
    talk.flows("after the failover", &talk.windows).await;
    talk.end(&standby).await;
}

/// Goal: the outbox needs no session of PostgreSQL, and another node replaces a publisher that is frozen.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_outbox_outlives_a_frozen_publisher_behind_pgbouncer_with_tls() {
    let database = Postgres::start().await;
    let (files, place) = (Place::new("pooler"), Place::new("frozen"));
    let (pooler, authority) = database.pooler(&files).await;
    let url = format!("postgres://postgres@localhost:{}/postgres?sslmode=verify-full", pooler.port);
    let mut nodes = three(&place, &url, &[&format!("SSL_CERT_FILE={authority}")]).await;
    // Nobody talks through the publisher, and only the second window reads there.
    let chosen = publisher(&nodes).await;
    nodes.swap(chosen, 1);
    let talk = Talk::begin(&nodes).await;
    talk.grows().await;
    nodes[1].process.signal(Signal::STOP);
    talk.flows("while the publisher is frozen", &talk.windows[2..]).await;
    nodes[1].process.signal(Signal::CONT);
    talk.grows().await;
    talk.end(&database).await;
}

/// A node with another cluster name is like one that is cut off: it reaches the database, and no peer.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_publisher_that_is_cut_off_and_then_killed_takes_no_event_with_it() {
    let database = Postgres::start().await;
    let url = database.url();
    let place = Place::new("cut-off");
    let nodes = three(&place, &url, &[]).await;
    let admit = "UPDATE exosphere.settings SET cluster = NULL";
    database.answers().await.batch_execute(admit).await.unwrap();
    let arguments = ["--http", "127.0.0.1:0", "--database", &url, "--cluster", "cut-off"];
    let mut alone = Chat::start_program(program("buddies"), &place, &arguments).await;
    let [ana, bob] = [sign_in(alone.http(), "ana").await, sign_in(nodes[0].http(), "bob").await];
    let near = Window::open(&[alone.http()], &ana).await;
    let far = Window::open(&[nodes[0].http()], &bob).await;
    far.conversations().await;
    for number in 1..=20 {
        near.call("say", json!(["#lobby", "hello"])).await;
        until("its own side hears", || near.told.lock().unwrap().has("#lobby", number)).await;
    }
    alone.kill().await;
    until("the other side hears", || far.told.lock().unwrap().has("#lobby", 20)).await;
    let database = database.answers().await;
    let emptied = async {
        while !database.query("SELECT id FROM exosphere.outbox", &[]).await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    support::within(WITHIN, "the outbox is emptied", emptied).await;
}

/// Ana and Bob talk in two conversations, through the first and the last of three nodes.
struct Talk {
    windows: [Window; 4],
    said: Said,
    stop: Arc<Mutex<bool>>,
    talking: [tokio::task::JoinHandle<()>; 2],
}

impl Talk {
    async fn begin(nodes: &[Node]) -> Self {
        let [a, b, c] = [0, 1, 2].map(|node: usize| nodes[node].http());
        let (ana, bob, cem) =
            (sign_in(a, "ana").await, sign_in(b, "bob").await, sign_in(c, "cem").await);
        let windows = [
            Window::open(&[a, b, c], &ana).await,
            Window::open(&[b, c, a], &ana).await,
            Window::open(&[c, a, b], &bob).await,
            Window::open(&[a, c, b], &cem).await,
        ];
        let begun = windows[0].call("befriend", json!("Bob")).await;
        assert_eq!(begun, "ana bob");
        let (said, stop) = (Said::default(), Arc::<Mutex<bool>>::default());
        let talking =
            [talk(&windows[0], "ana", &said, &stop), talk(&windows[2], "bob", &said, &stop)];
        Self { windows, said, stop, talking }
    }

    async fn grows(&self) {
        let before = self.said.lock().unwrap().len();
        until("people go on talking", || self.said.lock().unwrap().len() >= before + 30).await;
    }

    /// Waits until these windows show messages that are said from now on, which may take 15 s.
    async fn flows(&self, what: &str, windows: &[Window]) {
        let (since, said) = (support::now(), self.said.lock().unwrap().clone());
        let last = said.values().filter(|(conversation, _)| conversation == "#lobby").count() + 10;
        let shows = |window: &Window| {
            window.told.lock().unwrap().lines.get("#lobby").is_some_and(|lines| lines.len() > last)
        };
        until(what, || windows.iter().all(shows)).await;
        println!("{what}: {:?}", since.elapsed());
        assert!(since.elapsed() < support::limit(Duration::from_secs(15)), "{what}");
    }

    async fn end(self, database: &Postgres) {
        *self.stop.lock().unwrap() = true;
        for talking in self.talking {
            talking.await.unwrap();
        }
        let last = json!(["ana bob", "the end"]);
        let number = self.windows[2].call("say", last).await.as_i64().unwrap();
        let mut said = self.said.lock().unwrap().clone();
        said.insert("the end".to_owned(), ("ana bob".to_owned(), number));
        judge(database, &self.windows, &said).await;
    }
}

/// Compares the acknowledged messages with the database, and both with what the windows received.
async fn judge(database: &Postgres, windows: &[Window], said: &BTreeMap<String, (String, i64)>) {
    let select = "SELECT text, conversation, number FROM buddies.messages";
    let rows = database.answers().await.query(select, &[]).await.unwrap();
    let stored: BTreeMap<String, (String, i64)> =
        rows.iter().map(|row| (row.get(0), (row.get(1), row.get(2)))).collect();
    assert_eq!(rows.len(), stored.len(), "a message is stored twice");
    assert_eq!(&stored, said);
    let last =
        |conversation: &str| said.values().filter(|(id, _)| id == conversation).count() as i64;
    let (pair, lobby) = (last("ana bob"), last("#lobby"));
    println!("{pair} messages between ana and bob, {lobby} in the lobby");
    for (at, window) in windows.iter().enumerate() {
        let has_all = || {
            let told = window.told.lock().unwrap();
            told.has("#lobby", lobby) && (at == 3 || told.has("ana bob", pair))
        };
        until(&format!("window {at} has all messages"), has_all).await;
        let told = window.told.lock().unwrap();
        assert_eq!(told.gaps, 0);
        assert_eq!(told.lines.contains_key("ana bob"), at != 3, "only ana and bob get their chat");
        let twice =
            told.lines.values().flatten().count() as i64 - lobby - if at == 3 { 0 } else { pair };
        assert_eq!(twice, 0, "window {at} has received messages twice");
    }

    // The counters of a person's windows agree, on whichever nodes they are.
    let [ana, too, bob, cem] = windows else { unreachable!("there are four windows") };
    assert_eq!(cem.conversations().await["#lobby"], (lobby, 0), "cem has seen nothing");
    ana.call("see", json!(["ana bob", i64::MAX])).await;
    for window in [ana, too] {
        let seen = || window.told.lock().unwrap().seen.get("ana bob") == Some(&pair);
        until("both windows learn what ana has seen", seen).await;
        assert_eq!(window.conversations().await["ana bob"], (pair, pair));
    }
    assert!(!bob.told.lock().unwrap().seen.contains_key("ana bob"), "bob learns what ana has seen");
}

/// Method: a node has a window. Another one starts, and finds rows as version 0.2 has written them.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn events_in_the_outbox_of_version_0_2_are_sent() {
    let database = Postgres::start().await;
    let place = Place::new("buddies-upgrade");
    let start = async || Node::start(&place, support::reserved_addr(), &database.url(), &[]).await;
    let node = start().await;
    let window = Window::open(&[node.http()], &sign_in(node.http(), "ana").await).await;
    let old = r##"CREATE TABLE buddies.outbox (id bigserial, topic text, message text);
        INSERT INTO buddies.outbox (topic, message) VALUES
        ('/rooms/tea', '{"type":"line","conversation":"#tea","line":{"number":7}}'),
        ('/people/bob', '{"type":"buddy","conversation":"bob cem"}'),
        ('/people/ana', '{"type":"buddy","conversation":"ana bob"}'),
        ('/people/ana', '{"type":"seen","conversation":"#tea","number":6}')"##;
    let sql = database.answers().await;
    sql.batch_execute(old).await.unwrap();
    let _next = start().await;
    until("ana hears her events", || {
        let told = window.told.lock().unwrap();
        told.lines.get("#tea") == Some(&vec![7])
            && told.seen.get("#tea") == Some(&6)
            && told.befriended == ["ana bob"]
    })
    .await;
    assert!(sql.query("SELECT id FROM buddies.outbox", &[]).await.unwrap().is_empty());
}

/// Goal: without a database server, messages and sign-ins are still there after a crash.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn one_node_keeps_its_messages_in_a_file() {
    let place = Place::new("buddies-file");
    let start = || Chat::start_program(program("buddies"), &place, &["--http", "127.0.0.1:0"]);
    let mut node = start().await;
    let token = sign_in(node.http(), "ana").await;
    let window = Window::open(&[node.http()], &token).await;
    let say = async |window: &Window| {
        let chat = window.chat.with_key("first");
        chat.call_within::<i64>("say", ("#lobby", "kept"), WITHIN).await.unwrap()
    };
    assert_eq!(say(&window).await, 1);
    node.kill().await;
    let node = start().await;
    let window = Window::open(&[node.http()], &token).await;
    assert_eq!(say(&window).await, 1, "the same message in a new session");
    assert_eq!(window.conversations().await["#lobby"], (1, 1));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn bad_options_and_a_missing_database_are_explained() {
    let place = Place::new("buddies-errors");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let free = support::reserved_addr();
    let nobody = format!("postgres://ana:s3cret@{free}/chat");
    let cases = [
        (["--http", &taken], "cannot listen on"),
        (["--http", "somewhere"], "invalid socket address"),
        (["--database", "mysql://127.0.0.1"], "Write postgres://USER:PASSWORD@HOST:PORT/NAME"),
        (["--database", &nobody], "Start the database or correct --database"),
    ];
    for (option, advice) in cases {
        let mut process = Command::new(program("buddies"));
        process
            .args(["--http", "127.0.0.1:0"].iter().filter(|_| option[0] != "--http"))
            .args(option);
        process.env("HOME", place.dir()).stdin(Stdio::null()).kill_on_drop(true);
        let output = support::within(support::TIMEOUT, "it ends", process.output()).await.unwrap();
        let why = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && why.contains(advice), "{option:?}: {why}");
        assert!(!why.contains("s3cret"), "{why}");
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn errors_of_tls_to_the_database_say_what_to_set() {
    let database = Postgres::start().await;
    let place = Place::new("advice");
    let (pooler, _) = database.pooler(&place).await;
    for (query, advice) in [
        ("", "sslmode=require"),
        ("?sslmode=require", "SSL_CERT_FILE"),
        ("?sslmode=verify-ca", "SSL_CERT_FILE"),
        ("?sslmode=verify-full", "SSL_CERT_FILE"),
    ] {
        let url = format!("postgres://postgres@localhost:{}/postgres{query}", pooler.port);
        let mut process = Command::new(program("buddies"));
        process.args(["--http", "127.0.0.1:0", "--database", &url]);
        process.env("HOME", place.dir()).stdin(Stdio::null()).kill_on_drop(true);
        let output = support::within(support::TIMEOUT, "it ends", process.output()).await.unwrap();
        let why = String::from_utf8_lossy(&output.stderr);
        assert!(why.contains(advice), "{query}: {why}");
    }
}

mod long {
    use super::*;

    /// Goal: four browser windows show each message once and correct unread counts, whichever process dies.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn four_windows_of_the_page_survive_dying_nodes_and_database_restarts() {
        let chromium = chromium();
        let mut database = Postgres::start().await;
        let place = Place::new("buddies-windows");
        let mut nodes = three(&place, &database.url(), &[]).await;
        let mut driver = node_js(&["pages/examples/buddies-kills.mjs", "--chromium", &chromium]);
        driver.args(nodes.iter().map(|node| node.process.url("")));
        let mut driver = driver.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines();
        let mut orders = driver.stdin.take().unwrap();
        let mut next = async || lines.next_line().await.unwrap().expect("the driver reports");
        let grows = async || {
            orders.write_all(b"talk\n").await.unwrap();
            assert_eq!(next().await, "talking");
        };
        disturb(&place, &mut nodes, &mut database, grows).await;
        drop(orders);
        let result: Value = serde_json::from_str(&next().await).unwrap();
        let count = "SELECT count(*), count(DISTINCT text) FROM buddies.messages";
        let row = database.answers().await.query_one(count, &[]).await.unwrap();
        println!("{result}");
        assert_eq!([result["said"].as_i64(); 2], [row.get(0), row.get(1)], "{result}");
    }

    /// Goal: users can sign in, talk, see unread counts and refused messages, and scroll back, in several windows
    /// and over several transports.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn three_browser_windows_show_consistent_messages_and_unread_counts() {
        drive_three_windows("buddies", &[]).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn three_browser_windows_show_the_same_with_postgresql() {
        let database = Postgres::start().await;
        drive_three_windows("buddies-postgres", &["--database", &database.url()]).await;
    }

    async fn drive_three_windows(name: &str, options: &[&str]) {
        let chromium = chromium();
        let place = Place::new(name);
        let options = [&["--http", "127.0.0.1:0"], options].concat();
        let node = Chat::start_program(program("buddies"), &place, &options).await;
        let shots = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        let arguments = [
            "pages/examples/buddies.mjs",
            &node.url(""),
            shots.to_str().unwrap(),
            "--chromium",
            &chromium,
        ];
        let output = node_js(&arguments).output().await.unwrap();
        let [said, why] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        assert!(output.status.success(), "{said}{why}");
    }
}
