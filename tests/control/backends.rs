//! Backends in other languages publish through `POST /api/v1/publish`.

use std::{
    convert::Infallible,
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use axum::body::Body;
use exosphere::{
    Builder, Control, ControlError, Durability, History, Node, Role, Topic, live::App,
};
use futures_util::{FutureExt, future::join_all, stream};
#[cfg(unix)]
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
};
use tower_service::Service;

use crate::support::{
    Answer, Chat, Client, Place, TIMEOUT, publish, repository, request, require_program, serve,
    spawn, until, within,
};

const PATH: &str = "/api/v1/publish";
const SHOP: &str = "the-token-of-the-shop";
const WILD: &str = "the-token-with-wildcards";
const ADMIN: &str = "the-token-of-admins";

fn control() -> Control {
    Control::new()
        .token("admin", Role::Admin, ADMIN)
        .publisher("shop", SHOP, ["/orders/*", "@user/a*"])
        .publisher("wild", WILD, ["*", "{first}/*", "s*"])
}

/// Starts a node that keeps its messages, and returns it with the address of its Tower Control.
async fn start(builder: Builder, control: Control) -> (Node, SocketAddr) {
    let builder = builder
        .history("/orders/*", History::default())
        .mount(App::new().inbox(History::default()));
    let node = builder.route("/orders/{id}", publish).start().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let serving = node.clone();
    spawn(async move { serving.serve_control_listener(listener, control).await.unwrap() });
    (node, addr)
}

async fn ask(addr: SocketAddr, token: &str, method: &str, path: &str, body: &str) -> Answer {
    let token = format!("Authorization: Bearer {token}");
    request(addr, method, path, &[&token], body.as_bytes()).await
}

/// Publishes as a backend does, which repeats a call after 503. Returns the answer, which must have this status.
async fn call(addr: SocketAddr, token: &str, body: impl ToString, status: u16) -> Value {
    let answered = async {
        loop {
            let answer = ask(addr, token, "POST", PATH, &body.to_string()).await;
            if answer.status != 503 {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let answer = within(TIMEOUT, "the node is ready", answered).await;
    assert_eq!(answer.status, status, "{:.200}: {}", body.to_string(), answer.body);
    serde_json::from_str(&answer.body).unwrap()
}

async fn read(addr: SocketAddr, path: &str) -> Value {
    serde_json::from_str(&ask(addr, ADMIN, "GET", path, "").await.body).unwrap()
}

fn order(text: &str) -> Value {
    json!({ "topic": "/orders/17", "message": text, "key": text })
}

fn orders(node: &Node) -> Vec<String> {
    kept(&node.topic("/orders/17").unwrap())
}

fn kept(topic: &Topic) -> Vec<String> {
    let messages = topic.history(None, 100).messages;
    messages.iter().map(|kept| kept.message.as_text().unwrap().to_owned()).collect()
}

async fn assert_unavailable(addr: SocketAddr, text: &str) {
    let answer = ask(addr, SHOP, "POST", PATH, &order(text).to_string()).await;
    assert_eq!((answer.status, answer.header("retry-after")), (503, Some("1")), "{answer:?}");
}

/// Returns the manual's recipe in this language.
fn recipe(language: &str) -> String {
    let page = std::fs::read_to_string(repository().join("docs/backends.md")).unwrap();
    let (_, rest) = page.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

async fn output(command: &mut Command) -> String {
    let ended = command.env("no_proxy", "*").kill_on_drop(true).output().await.unwrap();
    assert!(ended.status.success(), "{ended:?}");
    String::from_utf8(ended.stdout).unwrap()
}

#[tokio::test]
async fn a_backend_emits_an_event_or_a_change_by_name() {
    let place = Place::new("publish-events");
    let (node, addr) = start(place.node(), control()).await;
    let to_order = |mut fields: Value| {
        fields["topic"] = "/orders/17".into();
        fields
    };
    for fields in [
        json!({ "event": "paid", "data": "card" }),
        json!({ "event": "closed" }),
        json!({ "event": "added", "data": { "id": 1 }, "version": 3 }),
    ] {
        call(addr, SHOP, to_order(fields), 200).await;
    }
    for fields in [
        json!({ "event": "" }),
        json!({ "data": 1 }),
        json!({ "event": "paid", "message": "card" }),
        json!({ "message": "card", "data": 1 }),
    ] {
        call(addr, SHOP, to_order(fields), 400).await;
    }
    let change = r#"{"version":3,"change":["added",{"id":1}]}"#;
    assert_eq!(orders(&node), [r#"["paid","card"]"#, r#"["closed",null]"#, change]);
}

#[tokio::test]
async fn a_message_continues_the_trace_of_its_backend() {
    let place = Place::new("publish-traced");
    let (node, addr) = start(place.node(), control()).await;
    call(addr, SHOP, order("untraced"), 200).await;
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    for header in [trace, "invalid"] {
        let headers =
            [&*format!("Authorization: Bearer {SHOP}"), &format!("traceparent: {header}")];
        let body = order(header).to_string();
        assert_eq!(request(addr, "POST", PATH, &headers, body.as_bytes()).await.status, 200);
    }
    let kept = node.topic("/orders/17").unwrap().history(None, 100).messages;
    let traces: Vec<_> = kept.iter().map(|kept| kept.message.trace()).collect();
    assert_eq!(traces, [None, trace.parse().ok(), None]);
}

#[cfg(feature = "live")]
#[tokio::test]
async fn a_topic_that_lacks_the_slash_of_its_channel_is_reported() {
    use exosphere::live::{Channel, anyone};

    let place = Place::new("publish-slash");
    let app = App::new().channel("/rooms/{id}", Channel::new(anyone));
    let (node, addr) = start(place.node().mount(app), control()).await;
    for name in ["/rooms/7", "jobs/7", "rooms/7"] {
        node.topic(name).unwrap();
    }
    let metrics = ask(addr, ADMIN, "GET", "/metrics", "").await.body;
    assert!(metrics.contains("exosphere_incidents_total{kind=\"topic_name\"} 1\n"), "{metrics}");
}

#[cfg(feature = "live")]
#[tokio::test]
async fn a_publish_to_a_path_that_nothing_serves_or_reads_is_reported() {
    use exosphere::{
        StartAt,
        live::{Channel, anyone},
    };

    let place = Place::new("publish-unserved");
    let app = App::new().channel("/rooms/{id}", Channel::new(anyone));
    let (node, addr) = start(place.node().mount(app), control()).await;
    let _reader = node.topic("/audit").unwrap().subscribe(StartAt::Now);
    for topic in ["/rooms/7", "/orders/17", "/audit", "jobs", "/rooms/7/position"] {
        call(addr, ADMIN, json!({ "topic": topic, "event": "moved" }), 200).await;
    }
    let metrics = ask(addr, ADMIN, "GET", "/metrics", "").await.body;
    assert!(
        metrics.contains("exosphere_incidents_total{kind=\"unserved_topic\"} 1\n"),
        "{metrics}"
    );
}

#[tokio::test]
async fn a_publisher_can_use_no_other_route() {
    let place = Place::new("publisher");
    let (_node, addr) = start(place.node(), control()).await;
    let api = read(addr, "/api/v1/openapi.json").await;
    let mut paths: Vec<_> = api["paths"].as_object().unwrap().keys().map(String::as_str).collect();
    assert!(paths.len() > 30 && paths.contains(&PATH), "{paths:?}");
    let admin = include_str!("../../src/control/admin.rs").split('"');
    paths.extend(admin.filter(|text| text.starts_with("/api/admin/")));
    assert!(paths.contains(&"/api/admin/overview"));
    paths.extend([
        "/metrics",
        "/api/v1/events",
        "/atmosphere/admin/events",
        "/api/v1/openapi.json",
    ]);
    paths.push("/api/v1/publish/../nodes");
    for path in paths {
        let path = path.replace(['{', '}'], "x");
        for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"] {
            let answer = ask(addr, WILD, method, &path, "").await;
            let status = if (method, &*path) == ("POST", PATH) { 400 } else { 403 };
            assert_eq!(
                (answer.status, answer.header("set-cookie")),
                (status, None),
                "{method} {path}"
            );
        }
    }
    for (method, target, header, status) in [
        ("GET", format!("/metrics?token={WILD}"), "Accept: */*".to_owned(), 403),
        ("GET", "/metrics".to_owned(), format!("X-Atmosphere-Auth: {WILD}"), 403),
        ("GET", "/metrics".to_owned(), format!("Cookie: token={WILD}"), 401),
        ("POST", format!("{PATH}?token={WILD}"), format!("Cookie: token={WILD}"), 401),
    ] {
        assert_eq!(
            request(addr, method, &target, &[&header], b"").await.status,
            status,
            "{header}"
        );
    }

    for token in [SHOP, ADMIN, WILD, ADMIN] {
        call(addr, token, order("paid"), 200).await;
    }
    let audit = read(addr, "/api/v1/audit").await;
    let names: Vec<_> =
        audit["items"].as_array().unwrap().iter().map(|item| &item["who"]).collect();
    assert_eq!(names, ["admin"], "only the first call of an operator is logged");
}

#[tokio::test]
async fn patterns_limit_a_publisher_and_no_wildcard_opens_internal_topics() {
    let place = Place::new("patterns");
    let (node, addr) = start(place.node(), control()).await;
    for (token, field, name, status) in [
        (SHOP, "topic", "/orders/17", 200),
        (SHOP, "topic", "/prices", 403),
        (SHOP, "user", "a/b", 200),
        (SHOP, "user", "bob", 403),
        (WILD, "topic", "prices", 200),
        (WILD, "user", "a/b", 403),
        (WILD, "topic", "socket.io/#lobby", 403),
        (WILD, "topic", "@user/a%2Fb", 400),
        (WILD, "topic", "@stream/1", 400),
        (WILD, "topic", "~00000000-0000-4000-8000-000000000000", 400),
        (ADMIN, "user", "bob", 200),
    ] {
        call(addr, token, json!({ field: name, "message": token }), status).await;
    }
    assert_eq!(kept(node.cluster().user("a/b").topic()), [SHOP]);
}

#[tokio::test]
async fn a_client_gets_json_as_it_was_written_and_a_string_as_text() {
    let place = Place::new("values");
    let (node, addr) = start(place.node(), control()).await;
    let mut client = Client::new(serve(&node), "/orders/17").await;
    client.send("here").await;
    assert_eq!(client.text().await, "here");
    let exact = r#"{"z": 1.10, "a": [123456789012345678901234567890, "\u00e9"]}"#;
    for (fields, text) in [
        (exact, exact),
        ("null", "null"),
        (r#""say \"\u00e9\"""#, "say \"\u{e9}\""),
        (r#""moved", "version": 7"#, r#"{"version":7,"change":"moved"}"#),
        (r#"[1.0, 2], "version": 8"#, r#"{"version":8,"change":[1.0, 2]}"#),
    ] {
        call(addr, SHOP, format!(r#" {{"topic": "/orders/17", "message": {fields} }}"#), 200).await;
        assert_eq!(client.text().await, text);
    }
}

#[tokio::test]
async fn one_invalid_message_keeps_its_whole_batch_from_being_published() {
    let place = Place::new("invalid");
    let (node, addr) = start(place.node(), control()).await;
    for (wrong, status, why) in [
        (json!({ "user": "ana", "message": 1, "keys": "k" }), 400, "unknown field `keys`"),
        (json!({ "user": "ana" }), 400, "either `event` with its `data`, or `message`"),
        (json!({ "message": 1 }), 400, "either"),
        (json!({ "user": "ana", "topic": "/orders/17", "message": 1 }), 400, "either"),
        (json!({ "user": "", "message": 1 }), 400, "bytes"),
        (json!({ "user": "ana", "message": 1, "key": "" }), 400, "key"),
        (json!({ "user": "ana", "message": 1, "version": 1 }), 400, "needs `topic`"),
        (json!({ "topic": "/orders/17", "message": 1, "version": 0 }), 400, "version"),
        (json!({ "topic": "/orders/17", "message": 1, "version": 1_u64 << 53 }), 400, "version"),
        (json!(["/orders/17", null, 1, null, null]), 400, "object"),
        (json!({ "topic": "/prices", "message": 1 }), 403, "/prices"),
        (json!({ "user": "ana", "message": "x".repeat((1 << 20) + 1) }), 413, "1 MiB"),
    ] {
        let problem = call(addr, SHOP, json!([order("first"), wrong]), status).await;
        assert!(problem["detail"].as_str().unwrap().contains(why), "{problem}");
        assert_eq!(problem["index"], 1);
    }
    for wrong in ["[]", "{", &json!(vec![order("many"); 1_001]).to_string()] {
        call(addr, SHOP, wrong, 400).await;
    }
    call(addr, SHOP, " ".repeat((2 << 20) + 1), 413).await;
    assert!(orders(&node).is_empty());
}

#[tokio::test]
async fn a_batch_stops_at_a_refused_message_and_a_retry_completes_it() {
    let place = Place::new("partial");
    let (node, addr) = start(place.node(), control()).await;
    let closed = "/api/v1/topics/%2Forders%2F18";
    assert_eq!(ask(addr, ADMIN, "DELETE", closed, "").await.status, 204);
    let batch =
        json!([order("a"), order("b"), { "topic": "/orders/18", "message": 1 }, order("c")]);
    let problem = call(addr, SHOP, &batch, 409).await;
    assert_eq!([&problem["index"], &problem["published"]], [2, 2]);
    assert_eq!(orders(&node), ["a", "b"]);

    assert_eq!(ask(addr, ADMIN, "PUT", closed, "").await.status, 204);
    assert_eq!(call(addr, SHOP, &batch, 200).await["ids"].as_array().unwrap().len(), 4);
    assert_eq!(orders(&node), ["a", "b", "c"]);
}

#[tokio::test]
async fn the_answer_waits_for_the_disk() {
    let place = Place::new("disk");
    let builder = place.node().store(place.dir().join("store")).durability(Durability::Disk);
    let (_node, addr) = start(builder, control()).await;
    assert_eq!(call(addr, SHOP, order("paid"), 200).await["level"], "disk");
}

#[tokio::test]
async fn a_strict_node_reports_success_only_once_a_peer_has_the_message() {
    let place = Place::new("strict");
    let (node, addr) = start(place.node().durability(Durability::Strict(1)), control()).await;
    assert_unavailable(addr, "alone").await;
    let mut peer = Chat::join(&place).await;
    assert_eq!(call(addr, SHOP, order("paid"), 200).await["level"], "replicated");
    assert_eq!(orders(&node), ["paid"]);

    peer.kill().await;
    assert_unavailable(addr, "unconfirmed").await;
}

#[tokio::test]
async fn a_node_that_is_busy_or_has_left_asks_for_a_retry() {
    let place = Place::new("busy");
    let node = place.node().start().await.unwrap();
    let mut service = node.control_service("", control()).unwrap();
    let mut post = |token: &str, body| {
        let request = http::Request::post(PATH).header("Authorization", format!("Bearer {token}"));
        service.call(request.body(body).unwrap())
    };
    let paid = || Body::from(order("paid").to_string());
    let endless = || Body::from_stream(stream::pending::<Result<String, Infallible>>());
    let mut calls: Vec<_> = (0..128).map(|_| post(ADMIN, endless())).collect();
    assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
    let mut waiting = post(ADMIN, paid());
    assert!((&mut waiting).now_or_never().is_none());
    calls.pop();
    assert_eq!(waiting.await.unwrap().status(), 200);
    calls.push(post(ADMIN, endless()));
    assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
    let refused = post(ADMIN, paid()).await.unwrap();
    assert_eq!(refused.status(), 503);
    assert_eq!(refused.headers()["retry-after"], "1");
    assert!(node.report().warnings.iter().any(|warning| warning.kind == "publish"));
    assert_eq!(post(SHOP, paid()).await.unwrap().status(), 200, "each token has its own limit");
    calls.pop();
    assert_eq!(post(ADMIN, paid()).await.unwrap().status(), 200);

    node.drain(exosphere::Pace::default()).await;
    assert_eq!(post(SHOP, paid()).await.unwrap().status(), 503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_publishes_for_as_long_as_it_has_a_peer() {
    let place = Place::new("draining");
    let (node, addr) = start(place.node(), control()).await;
    let (peer, _) = start(place.node(), control()).await;
    crate::support::meet([&node, &peer]).await;
    call(addr, SHOP, order("placed"), 200).await;
    let _writer = node.cluster().stream("holds-the-drain").unwrap().start().await.unwrap();
    let draining = node.clone();
    spawn(async move { draining.drain(exosphere::Pace::Grace(10 * TIMEOUT)).await });
    let unready = async {
        while !ask(addr, ADMIN, "GET", "/metrics", "").await.body.contains("exosphere_ready 0") {}
    };
    within(TIMEOUT, "the node drains", unready).await;
    assert_eq!(ask(addr, SHOP, "POST", PATH, &order("paid").to_string()).await.status, 200);
    assert_eq!(orders(&peer), ["placed", "paid"]);
    peer.shutdown().await;
    until("the link is gone", || node.report().links.is_empty()).await;
    assert_unavailable(addr, "cannot hand messages on").await;
}

/// Publishes on a kept connection. Repeats a call that has waited too long for its turn, as on a busy machine.
async fn publish_on(connection: &mut TcpStream) {
    let body = r#"{"topic":"/orders/1","message":1}"#;
    let head = format!("POST {PATH} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {SHOP}");
    let call = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let publishing = async {
        loop {
            connection.write_all(call.as_bytes()).await.unwrap();
            let mut answer = Vec::new();
            while !answer.ends_with(b"}") {
                let read = connection.read_buf(&mut answer).await.unwrap();
                assert!(read > 0, "the connection is closed");
            }
            let answer = String::from_utf8(answer).unwrap();
            if !answer.contains("too many calls with this token are in progress") {
                return answer;
            }
        }
    };
    let answer = within(TIMEOUT, "the call gets its turn", publishing).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: 10,000 open files"]
async fn thousands_of_backends_keep_connections_and_leave_room_for_operators() {
    let place = Place::new("pools");
    let (node, addr) = start(place.node(), control()).await;
    let operate = async || {
        for path in ["/", "/metrics", "/api/v1/cluster"] {
            assert_eq!(ask(addr, ADMIN, "GET", path, "").await.status, 200);
        }
    };
    let mut pool = Vec::new();
    for _ in 0..2_000 {
        pool.push(TcpStream::connect(addr).await.unwrap());
    }
    for _ in 0..2 {
        tokio::join!(join_all(pool.iter_mut().map(publish_on)), operate());
    }
    let is_crowded =
        || node.report().warnings.iter().any(|warning| warning.kind == "control_connections");
    assert!(!is_crowded());

    for _ in 0..2_200 {
        pool.push(TcpStream::connect(addr).await.unwrap());
    }
    operate().await;
    assert!(is_crowded());
    let is_closed = |connection: &TcpStream| matches!(connection.try_read(&mut [0]), Ok(0));
    until("an idle connection gives way", || pool.iter().any(is_closed)).await;
}

#[tokio::test]
async fn mistakes_in_a_publisher_are_refused() {
    let place = Place::new("mistakes");
    let node = place.node().start().await.unwrap();
    let mistake = |control| node.control_service("", control).unwrap_err();
    for patterns in [&[][..], &["/{open"], &["@*"], &["@stream/*"], &["~*"]] {
        let control = Control::new().publisher("shop", SHOP, patterns);
        assert!(matches!(mistake(control), ControlError::InvalidPattern(_)), "{patterns:?}");
    }
    assert!(matches!(mistake(control().publisher("a", "short", ["*"])), ControlError::WeakToken));
    assert!(matches!(mistake(control().publisher("a", ADMIN, ["*"])), ControlError::SharedToken));
    assert!(matches!(mistake(control().token("a", Role::Read, SHOP)), ControlError::SharedToken));
}

#[tokio::test]
async fn plain_http_on_all_addresses_needs_a_proxy() {
    let place = Place::new("proxied");
    let node = place.node().start().await.unwrap();
    let begin = |control| node.serve_control("0.0.0.0:0", control).now_or_never();
    assert!(matches!(begin(control()), Some(Err(ControlError::Exposed { .. }))));
    assert!(begin(control().behind_proxy(true)).is_none());
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_recipe_for_curl_publishes_once() {
    require_program("curl");
    let place = Place::new("curl");
    let (node, addr) = start(place.node(), control()).await;
    let script = recipe("sh").replace("127.0.0.1:7080", &addr.to_string());
    assert!(script.contains(&addr.to_string()), "{script}");
    for _ in 0..2 {
        output(Command::new("sh").args(["-c", &script]).env("TOKEN", SHOP)).await;
    }
    assert_eq!(orders(&node), [r#"["updated",{"state": "paid"}]"#]);
}

/// Goal: a node is killed after it has published and before the job has its answer, and the user gets one message.
///
/// Method: the test is a proxy in front of that node. It passes the first call on, and withholds the answer.
#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_recipe_for_python_notifies_a_user_once_through_a_kill() {
    require_program("python3");
    let place = Place::new("python");
    let mut victim = Chat::join_with(&place, &["--control", "127.0.0.1:0"]).await;
    let url = victim.control().await;
    let (victim_addr, token) = url.trim_start_matches("http://").split_once("/?token=").unwrap();
    let (node, addr) = start(place.node(), control().publisher("job", token, ["@user/*"])).await;
    let user = node.cluster().user("ana");
    let victim_addr = victim_addr.parse().unwrap();
    let replicates = async {
        while call(victim_addr, token, order("probe"), 200).await["level"] != "replicated" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(TIMEOUT, "the nodes meet", replicates).await;

    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nodes = format!("http://{},http://{addr}", proxy.local_addr().unwrap());
    let mut job = Command::new("python3");
    job.args(["-c", &recipe("python")]).env("NODES", nodes).env("TOKEN", token);
    let job = spawn(async move { output(&mut job).await });
    let (mut connection, _) = within(TIMEOUT, "the job calls", proxy.accept()).await.unwrap();
    let mut sent = String::new();
    while !sent.ends_with("}]") {
        sent.push(connection.read_u8().await.unwrap().into());
    }
    let (_, body) = sent.split_once("\r\n\r\n").unwrap();
    let first = call(victim_addr, token, body, 200).await;
    until("the other node has the message", || !kept(user.topic()).is_empty()).await;
    victim.kill().await;
    drop(connection);
    spawn(async move { while proxy.accept().await.is_ok() {} });

    let printed = job.await.unwrap();
    assert!(printed.contains(first["ids"][0].as_str().unwrap()), "{printed} {first}");
    assert_eq!(kept(user.topic()), [r#"["notified",{"text": "Your export is ready"}]"#]);
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn a_node_that_was_paused_learns_of_a_key_in_time() {
    let place = Place::new("paused");
    let mut paused = Chat::join_with(&place, &["--control", "127.0.0.1:0"]).await;
    let url = paused.control().await;
    let (paused_addr, token) = url.trim_start_matches("http://").split_once("/?token=").unwrap();
    let paused_addr = paused_addr.parse().unwrap();
    let (node, addr) = start(place.node(), control()).await;
    // Only a node whose timers have run beside a peer can notice a pause. Those timers drop this message.
    node.topic("/other").unwrap().publish("probe").await.unwrap();
    let members = || node.members().current().members().len();
    until("the nodes have run together", || {
        members() == 2 && node.accounting().stored.pending == 0
    })
    .await;

    paused.signal(Signal::STOP);
    until("the paused node counts as dead", || members() == 1).await;
    let body = json!({ "topic": "/orders/1", "message": "paid", "key": "paid" });
    let late = call(paused_addr, token, &body, 200);
    let repeated = async {
        let answer = call(addr, SHOP, &body, 200).await;
        paused.signal(Signal::CONT);
        answer
    };
    let (late, repeated) = tokio::join!(late, repeated);
    assert_eq!(late["ids"], repeated["ids"]);
}
