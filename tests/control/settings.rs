//! Settings: those that a node takes from environment variables, and those that Tower Control shows.

use std::{collections::BTreeSet, fs, net::UdpSocket, path::Path, time::Duration};

use exosphere::{
    Builder, Discovery, Grant, History, Limits, Message, Node, Rate, Rates, Security, SigningKey,
    StartError, Transport, Versioned, WebSocket,
    live::{App, Channel, anyone},
    socketio::SocketIo,
};
use serde_json::Value;

use crate::support::{self, Place, Tower, publish, repository, request, sees, signed, spawn};

/// No error and no report may contain `hush`.
const SECRET: &str = "hush-0123456789abcdef";

/// Gives a builder variables, which are written as `NAME=value` without their prefix, between spaces.
fn with(builder: Builder, variables: &str) -> Builder {
    let pairs = variables.split(' ').map(|pair| pair.split_once('=').unwrap());
    let pairs = pairs.map(|(name, value)| {
        (format!("EXOSPHERE_{name}").into(), value.replace("$secret", SECRET).into())
    });
    builder.with_variables(pairs.collect())
}

fn values(node: &Node, name: &str) -> Vec<String> {
    node.report().settings.into_iter().find(|setting| setting.name == name).unwrap().values
}

#[tokio::test]
async fn the_manual_lists_exactly_the_variables_that_exist() {
    let error = with(Node::builder("unknown"), "ANYTHING=1").start().await.unwrap_err().to_string();
    let known: Vec<_> = error.split_once("one of ").unwrap().1.split(", ").collect();
    let page = fs::read_to_string(repository().join("docs/settings.md")).unwrap();
    let cells = page.lines().filter_map(|line| line.split('|').nth(1));
    let words = cells.flat_map(|cell| cell.split('`'));
    let listed: Vec<_> = words.filter_map(|word| word.strip_prefix("EXOSPHERE_")).collect();
    assert_eq!(listed, known);
}

/// On each line: variables, of which the error must name the first, and a part of that error.
const MISTAKES: &str = "\
SECERT=$secret | did you mean EXOSPHERE_SECRET?
seed=a | did you mean EXOSPHERE_SEEDS?
PORT=8080 | one of HTTP
HTTP=8080 | an IP address and a port
BIND=$secret | an IP address and a port
BIND=0.0.0.0:0 | EXOSPHERE_SECRET
ADVERTISE=127.0.0.1 | an IP address and a port
CLUSTER=a\tb | control characters
SEEDS=localhost,localhost:$secret | item 2
SEEDS=peer.invalid | EXOSPHERE_BIND
DNS=localhost BACKPLANE=nats://localhost | either this or EXOSPHERE_BACKPLANE
BACKPLANE=$secret SECRET=$secret | nats://HOST
HOSTS=https://chat.example | item 1
ORIGINS=https://chat.example/ | without a path
PUBLIC_URL=https://me:$secret@chat.example SECRET=$secret | without a path
SECRET=hush | at least 16
SECRET=$secret SECRET_FILE=secret | either this or EXOSPHERE_SECRET_FILE
SECRET_FILE=src | not a regular file
SECRET_FILE=mistyped | no such file
SECRET='$secret' | remove the quotes
SECRET=${EXOSPHERE_SECRET} | placeholder
SECRET=$secret,$secret | EXOSPHERE_OTHER_SECRET
OLD_SECRET=$secret SECRET=$secret | EXOSPHERE_OTHER_SECRET
OTHER_SECRET=$secret | needs EXOSPHERE_SECRET
OTHER_SECRET=hush SECRET=$secret | at least 16
SECRET=/run/secrets/cluster | _FILE
CONTROL_TOKEN=[$secret] CONTROL=127.0.0.1:0 | only the tokens
STORE=~/data | whole path
MIN_NODES=two | a number
SEEDS=0.0.0.0:5701 | item 1
SEEDS=192.0.2.1 BIND=127.0.0.1:0 | loopback
ADVERTISE=192.0.2.1:5701 | EXOSPHERE_BIND
ORIGINS=*://chat.example | https://*.chat.example
PUBLIC_URL=http://0.0.0.0:8080 | clients reach
CONTROL=127.0.0.1:1 HTTP=0.0.0.0:1 | EXOSPHERE_HTTP
METRICS_TOKEN=$secret,hush CONTROL=127.0.0.1:0 | at least 16
PUBLISH_TOPICS=/a/*;/b/* PUBLISH_TOKEN=$secret CONTROL=127.0.0.1:0 | commas
STORE=Cargo.toml/store SECRET=$secret | cannot be used
LICENSE=$secret | max_unlicensed_nodes
CONTROL=127.0.0.1:0 CONTROL_TOKEN= | EXOSPHERE_CONTROL_TOKEN
CONTROL=0.0.0.0:0 CONTROL_TOKEN=$secret | EXOSPHERE_CONTROL_BEHIND_PROXY=true
CONTROL_TOKEN=$secret | needs EXOSPHERE_CONTROL
CONTROL_TOKEN=hush CONTROL=127.0.0.1:0 | at least 16
CONTROL_TOKEN_FILE=$secret CONTROL=127.0.0.1:0 | cannot read the file
CONTROL_BEHIND_PROXY=yes CONTROL=127.0.0.1:0 | true or false
CONTROL_CERT=a.pem CONTROL=127.0.0.1:0 | EXOSPHERE_CONTROL_KEY
CONTROL_CERT=a.pem CONTROL_KEY=b.pem CONTROL=127.0.0.1:0 CONTROL_TOKEN=$secret SECRET=$secret | a.pem
CONTROL_KEY=-----$secret CONTROL_CERT=a.pem CONTROL=127.0.0.1:0 CONTROL_TOKEN=$secret | name files
PUBLISH_TOKEN=$secret CONTROL=127.0.0.1:0 | EXOSPHERE_PUBLISH_TOPICS
PUBLISH_TOKEN=$secret PUBLISH_TOPICS=* CONTROL=127.0.0.1:0 CONTROL_TOKEN=$secret | must differ
PUBLISH_TOPICS=/a/{ PUBLISH_TOKEN=$secret CONTROL=127.0.0.1:0 | item 1";

#[tokio::test]
async fn a_mistake_names_its_variable_and_shows_no_secret() {
    let place = Place::new("mistakes");
    for (variables, expected) in MISTAKES.lines().map(|line| line.split_once(" | ").unwrap()) {
        let started = with(Node::builder(place.cluster()), variables).start().await;
        let Err(StartError::Variable { name, why }) = started else {
            panic!("{variables}: {started:?}");
        };
        assert_eq!(name, format!("EXOSPHERE_{}", variables.split_once('=').unwrap().0), "{why}");
        assert!(why.contains(expected) && !why.contains("hush"), "{variables}: {why}");
    }
}

#[tokio::test]
async fn empty_variables_and_those_of_other_programs_change_nothing() {
    let place = Place::new("foreign");
    let variables = "HOSTS= SECRET=\n URL=u TOKEN=t TEST_PORT=1 CHAT_SECRET=s \
        SERVICE_HOST=h SERVICE_PORT_HTTP=80 PORT=tcp://h:80 PORT_80_TCP_ADDR=h \
        CONTROL_SERVICE_HOST=h CONTROL_PORT=tcp://h:7080";
    let node = with(place.node().allow_host("code.example"), variables).start().await.unwrap();
    assert_eq!(values(&node, "allow_host"), ["code.example"]);
    assert!(values(&node, "from_env").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn variables_replace_what_the_program_has_set() {
    let place = Place::new("variables");
    let peer = place.node().security(Security::secret(SECRET)).start().await.unwrap();
    let variables = format!(
        "CLUSTER={} SECRET=$secret\n BIND=127.0.0.1:0 SEEDS={}, STORE={} HTTP=127.0.0.1:0 \
         HOSTS=a.example,b.example ORIGINS=http://localhost:* PUBLIC_URL=https://a.example",
        place.cluster(),
        peer.addr(),
        place.dir().join("store").display(),
    );
    let builder = Node::builder("code").route("/chat", publish).allow_host("code.example");
    let node = with(builder.allow_origin("*"), &variables).start().await.unwrap();
    sees(&node, 2).await;
    assert!(node.store_state().is_some());
    assert_eq!(values(&node, "discover"), ["the seeds"]);
    assert_eq!(values(&node, "seed"), [peer.addr().to_string()]);
    assert_eq!(values(&node, "allow_origin"), ["http://localhost:*"]);
    assert_eq!(values(&node, "public_url"), ["https://a.example"]);

    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = socket.local_addr().unwrap();
    let on_socket = node.listen(socket).unwrap();
    assert_eq!(on_socket.local_addr(), taken);
    let server = node.listen(taken).expect("the first address is replaced");
    node.listen(taken).expect_err("the second one is not");
    let http = server.local_addr();
    spawn(server.into_future());
    for (host, status) in [("Host: b.example", 200), ("Host: code.example", 403)] {
        assert_eq!(request(http, "GET", "/exosphere.mjs", &[host], b"").await.status, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_and_a_licence_come_from_files_that_end_with_a_newline() {
    let place = Place::new("token-files");
    let vendor = SigningKey::from_bytes([7; 32]);
    let license = vendor.issue(&Grant::new("Example Ltd", 3).unwrap()).unwrap();
    fs::write(place.dir().join("license"), format!("{license}\n")).unwrap();
    fs::write(place.dir().join("admin"), "the token of admins\r\n").unwrap();
    fs::write(place.dir().join("backend"), "the token of backends\n").unwrap();
    let dir = place.dir().display();
    let control = support::reserved_addr();
    let variables = format!(
        "LICENSE_FILE={dir}/license CONTROL={control} CONTROL_TOKEN_FILE={dir}/admin \
         CONTROL_HOSTS=ops.example PUBLISH_TOKEN_FILE={dir}/backend PUBLISH_TOPICS=/news/*"
    );
    let builder = place.node().max_unlicensed_nodes(1, [vendor.public_key()]);
    let node = with(builder, &variables).start().await.unwrap();
    assert_eq!(node.license().unwrap().max_nodes().get(), 3);
    for (who, method, path, body, status) in [
        ("admins", "GET", "/api/v1/settings", "", 200),
        ("backends", "GET", "/api/v1/settings", "", 403),
        ("backends", "POST", "/api/v1/publish", r#"{"topic":"/news/a","message":1}"#, 200),
        ("backends", "POST", "/api/v1/publish", r#"{"topic":"/chat/a","message":1}"#, 403),
    ] {
        let token = format!("Authorization: Bearer the token of {who}");
        let headers = [&token, "Host: ops.example", "Content-Type: application/json"];
        let answer = request(control, method, path, &headers, body.as_bytes()).await;
        assert_eq!(answer.status, status, "{who} {path}: {}", answer.body);
        assert!(!answer.body.contains("the token of"), "{}", answer.body);
    }
}

/// The methods of the builder that have no setting of their own name, each with the setting or the path in a node's
/// report that shows it.
const SHOWN_AS: &[(&str, &str)] = &[
    ("authenticate_with_headers", "authenticate"),
    ("durability", "/limits/durability"),
    ("filter", "/filters/0"),
    ("handler", "/handlers/0"),
    ("jsonp", "transport"),
    ("license", "/license"),
    ("license_file", "/license"),
    ("limits", "/limits"),
    ("on_log_filter", "/log_filter"),
    ("own_socket", "socket"),
    ("route", "/routes/0"),
    ("secret_file", "security"),
    ("slow_consumers", "/limits/slow_consumers"),
    ("wait_for_seat", "standby"),
    ("websocket", "/routes/1"),
    ("with_variables", "from_env"),
];

/// Returns the public methods of the node's builder in a file or folder, except `start` and the hidden ones.
fn builder_methods(path: &Path) -> Vec<String> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        // A simulated cluster has a builder of its own.
        let entries = entries.filter(|path| !path.ends_with("sim"));
        return entries.flat_map(|path| builder_methods(&path)).collect();
    }
    let source = fs::read_to_string(path).unwrap_or_default();
    let source = source.replace("#[doc(hidden)]\n    pub fn", "");
    let blocks = source.split("\nimpl Builder {").skip(1);
    let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "}"));
    let heads = lines.filter_map(|line| line.strip_prefix("    pub fn "));
    heads.map(|head| head.split(['(', '<']).next().unwrap().to_owned()).collect()
}

/// Changes each setting that needs no broker.
fn with_everything(place: &Place) -> Builder {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let own = socket.local_addr().unwrap();
    let list = Channel::new(anyone).load(async || Ok(Versioned::new(1, "state")));
    let list = list.version(Duration::from_secs(5), async || Ok(1));
    with(place.node(), "SECRET=$secret")
        .route("/chat/{room}", publish)
        .mount(App::new().channel("/list", list).inbox(History::default()))
        .websocket("/raw", async |_: WebSocket, _: Message| Ok(()))
        .filter("sign", "*", signed("!"))
        .authenticate(async |_| Ok(None))
        .authorize("/chat/{room}", async |_| Ok(()))
        .remember_access(Duration::from_secs(30))
        .rate_limit("/chat/*", Rates::UNLIMITED.messages(Rate::per_second(10)))
        .anonymous_key(|_| None)
        .transport(Transport::Streaming, false)
        .allow_origin("https://chat.example")
        .allow_host("chat.example")
        .subprotocol("chat.v2")
        .browser_cookies(true)
        .cookie_domain("chat.example")
        .public_url("https://a.chat.example")
        .socket_io(SocketIo::new())
        .history("/chat/*", History::default())
        .last_value("/prices/*")
        .share_presence("/chat/{room}", &["status"])
        .state_loads(4)
        .streams_kept_for(Duration::from_secs(60))
        .socket(socket)
        .advertise(own)
        .seed(own.to_string())
        .discover(Discovery::loopback())
        .max_unlicensed_nodes(2, [])
        .wait_for_seat(true)
        .min_nodes(2)
        .keep_min_nodes(true)
        .allow_split_brain(true)
        .forget_lost_after(Duration::from_secs(3_600))
        .role("edge")
        .tag("zone", "a")
        .store(place.dir().join("store"))
        .memory_only()
        .accept_loss("7.journal")
        .flight_recorder(10, 20)
        .on_reload(|| Ok(()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tower_control_shows_every_setting_of_the_builder() {
    let places = [Place::new("plain"), Place::new("everything")];
    let plain = exosphere::Node::builder(places[0].cluster()).secret_file(places[0].secret());
    let (plain, tower) =
        tokio::join!(Tower::start(plain), Tower::start(with_everything(&places[1])));
    let report = tower.get(&format!("/api/v1/nodes/{}", tower.node.id())).await;
    assert!(!report.to_string().contains("hush"), "{report}");
    assert_eq!(report["settings"], tower.get("/api/v1/settings").await);
    let settings = report["settings"].as_array().unwrap().iter();
    let names: BTreeSet<_> = settings.map(|setting| setting["name"].as_str().unwrap()).collect();

    let methods = builder_methods(&repository().join("src"));
    assert!(methods.len() > 45, "{methods:?}");
    for method in &methods {
        let other = SHOWN_AS.iter().find(|(name, _)| name == method);
        let shown = other.map_or(method.as_str(), |(_, shown)| shown);
        if report.pointer(shown).is_some() {
            continue;
        }
        assert!(names.contains(shown), "show `{method}` in src/node/builder/settings.rs");
        if !["backplane", "bridge"].contains(&shown) {
            assert_ne!(values(&tower.node, shown), values(&plain.node, shown), "{method}");
        }
    }
    let limits = format!("{:#?}", Limits::default()).replace("logs_bytes", "node_bytes");
    for (limit, _) in limits.lines().filter_map(|line| line.trim().split_once(':')) {
        let has = |name: &str| report["limits"][name] != Value::Null || names.contains(name);
        assert!(has(limit) || has(&format!("{limit}_ms")), "show the limit `{limit}`");
    }
    for of_app in ["inbox", "state", "state_version"] {
        assert_ne!(values(&tower.node, of_app), values(&plain.node, of_app), "{of_app}");
    }
    assert_eq!(values(&tower.node, "subscribe"), ["/list", "/chat/{room}", "@me"]);
    assert!(values(&tower.node, "rate_limit")[0].starts_with("/chat/*: 10 messages in 1s, unlim"));
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn a_broker_is_shown_without_its_password() {
    let place = Place::new("broker-password");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let broker = silent.local_addr().unwrap();
    let url = format!("redis://hush:hush@{broker}?pass=hush,hush");
    let builder =
        place.node().bridge(exosphere::Bridge::redis_stream(&url, "orders").into_topic("/orders"));
    let node = with(builder, &format!("BACKPLANE={url}")).start().await.unwrap();
    assert_eq!(values(&node, "backplane"), [format!("redis://{broker}")]);
    assert_eq!(values(&node, "bridge"), [format!("redis://{broker} orders")]);
    assert!(!format!("{:?}", node.report()).contains("hush"));
}
