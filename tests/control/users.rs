//! Operators see what applications have: users, streams, backlogs, and what applies to a topic.

use std::{path::Path, time::Duration};

use exosphere::{
    Access, Builder, Close, CloseCode, History, Limits, Message, Principal, Refusal, Role, Session,
    StartAt, StreamError, client::Client, live::App,
};
use serde_json::{Value, json};

use crate::support::{self, Place, TIMEOUT, Tower, encoded, meet, publish, signed, spawn, within};

/// A name that must be escaped in a URL, in a topic and in a page.
const ZOE: &str = "team/Zo\u{eb} <b>50%?";

pub(crate) fn site(place: &Place) -> Builder {
    let builder = place.node().authenticate(async |request: http::request::Parts| {
        Ok(request.headers.get("user").map(|user| Principal::new(user.to_str().unwrap()).unwrap()))
    });
    let guard = async |access: Access| match access.param("id") {
        Some("secret") => Err(Refusal::new("members only")),
        _ => Ok(()),
    };
    builder
        .route("/live", publish)
        .route("/board/{id}", publish)
        .authorize("/board/{id}", guard)
        .history("/board/{id}", History::default())
        .filter("exclaim", "/board/*", signed("!"))
        .filter("ask", "/other/*", signed("?"))
        .mount(App::new().inbox(History::default()))
}

async fn two(place: &Place) -> [Tower; 2] {
    let towers = [Tower::start(site(place)).await, Tower::start(site(place)).await];
    meet([&towers[0].node, &towers[1].node]).await;
    towers
}

/// Connects a device that subscribes to `channels`, and reads until the test ends.
pub(crate) async fn device(tower: &Tower, user: &str, channels: &[&str]) {
    let builder = Client::builder([format!("ws://{}/live", tower.http)]).header("user", user);
    let mut client = builder.connect().await.unwrap();
    for channel in channels {
        assert_eq!(client.subscribe(*channel).await.is_err(), channel.ends_with("secret"));
    }
    spawn(async move { while client.next().await.is_some() {} });
}

/// Repeats a request until the answer has `value` at `pointer`, and returns that answer.
pub(crate) async fn shows(
    tower: &Tower,
    path: &str,
    pointer: &str,
    value: impl Into<Value>,
) -> Value {
    let value = value.into();
    let asking = async {
        loop {
            let answer = tower.ask(Some(Role::Read), "GET", &format!("/api/v1/{path}"), None).await;
            let answer: Value = serde_json::from_str(&answer.body).unwrap();
            if answer.pointer(pointer) == Some(&value) {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(TIMEOUT, &format!("{path} has {value} at {pointer}"), asking).await
}

/// Returns the names in a list, which it reads in pages of one.
async fn names(tower: &Tower, list: &str, prefix: &str) -> Vec<Value> {
    let first = format!("/api/v1/{list}?limit=1&prefix={}", encoded(prefix));
    let mut page = tower.get(&first).await;
    let mut names = Vec::new();
    loop {
        names.extend(page["items"].as_array().unwrap().iter().map(|item| item["name"].clone()));
        let Some(next) = page["next"].as_str() else { return names };
        page = tower.get(&format!("{first}&after={}", encoded(next))).await;
    }
}

pub(crate) async fn assert_metric(tower: &Tower, line: &str) {
    let metrics = tower.ask(Some(Role::Read), "GET", "/metrics", None).await.body;
    assert!(metrics.lines().any(|other| other == line), "no {line} in\n{metrics}");
}

#[tokio::test]
async fn users_are_found_online_and_offline_with_what_all_nodes_know() {
    let place = Place::new("users");
    let [a, b] = two(&place).await;
    device(&a, "bob", &["@me"]).await;
    device(&b, "bea", &[]).await;
    device(&b, "bob", &["/board/1", "/board/secret"]).await;
    let long = "\u{eb}".repeat(100);
    for user in ["ana", "bob", "ben", ZOE, &long] {
        b.node.cluster().user(user).send("hello").await.unwrap();
    }
    shows(&a, &format!("users/{}", encoded(&long)), "/user/messages", 1).await;
    assert_eq!(names(&a, "users", "").await, ["bea", "bob", "ana", "ben", ZOE]);
    assert_eq!(names(&a, "users", "be").await, ["bea", "ben"]);
    assert_eq!(names(&a, "users", "team/").await, [ZOE]);
    assert_eq!(names(&a, "users", "team/Zo\u{eb} ").await, [ZOE]);

    let bob = shows(&a, "users/bob", "/refusals/0/reason", "members only").await;
    assert_eq!(bob["user"]["connected"], 2);
    assert!(bob["devices"].to_string().contains("/board/1"), "{bob}");
    for device in 0..2 {
        let transport = format!("/devices/{device}/session/connection/transport");
        shows(&a, "users/bob", &transport, "websocket").await;
    }
    shows(&a, "people?topic=/board/1", "/items/0/attributes", json!({})).await;
    assert_eq!(a.get("/api/v1/users/nobody").await["devices"], json!([]));
    shows(&a, "users?after=bob", "/status", 400).await;
    shows(&a, &format!("users/{}", "x".repeat(257)), "/status", 400).await;
}

#[tokio::test]
async fn a_push_that_a_guard_refuses_after_a_sign_out_is_counted_logged_and_explained() {
    let log = support::Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let place = Place::new("dropped-pushes");
    let (ban, is_banned) = tokio::sync::watch::channel(false);
    let guard = move |_| {
        let verdict = if *is_banned.borrow() { Err(Refusal::new("banned")) } else { Ok(()) };
        std::future::ready(verdict)
    };
    let banned = ban.clone();
    let wait_for_ban = move |_: Session, _: Message| {
        let mut is_banned = banned.subscribe();
        async move {
            is_banned.wait_for(|is_banned| *is_banned).await.unwrap();
            Ok(())
        }
    };
    let tower =
        Tower::start(site(&place).route("/room", wait_for_ban).authorize("/room", guard)).await;
    let builder = Client::builder([format!("ws://{}/live", tower.http)]).header("user", "bob");
    let client = builder.connect().await.unwrap();
    let room = client.subscribe("/room").await.unwrap();
    let news = tower.node.topic("/room").unwrap().publish("news").await.unwrap();
    for text in ["first", "second"] {
        room.push(text).await.unwrap();
    }
    let (bob, close) = (Principal::new("bob").unwrap(), Close::new(CloseCode::Forbidden, "bye"));
    tower.node.cluster().close_sessions(&bob, close).await.unwrap();
    ban.send(true).unwrap();

    let shown = shows(&tower, "users/bob", "/refusals/1/action", "lost").await;
    assert_eq!(shown["refusals"][0]["action"], "refused");
    assert_eq!(shown["refusals"][1]["reason"], "banned");
    assert_metric(&tower, r#"exosphere_pushes_lost_total{route="/room",cause="guard"} 1"#).await;
    assert!(log.line_with("acknowledged push dropped").contains("banned"));
    let explain = format!("/api/v1/explain?message={}&session={}", news.id(), client.session());
    let steps = tower.get(&explain).await["steps"].to_string();
    assert!(steps.contains("an acknowledged push of this person was lost at /room"), "{steps}");
}

#[tokio::test]
async fn a_key_that_gives_way_to_the_limit_is_counted_and_logged() {
    let log = support::Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let place = Place::new("evicted-keys");
    let mut limits = Limits::default();
    limits.keys = 2;
    let tower = Tower::start(place.node().limits(limits)).await;
    for key in ["a", "b", "c", "c"] {
        tower.node.topic("/news").unwrap().publish_once(key, "text").await.unwrap();
    }
    assert_metric(&tower, "exosphere_keys_evicted_total 1").await;
    support::until("the node warns", || log.has("raise `Limits::keys`")).await;
}

#[tokio::test]
async fn a_removal_is_shown_on_another_node_for_its_user_alone() {
    let place = Place::new("shown-removals");
    let [a, b] = two(&place).await;
    let (user, close) =
        (Principal::new("joana").unwrap(), Close::new(CloseCode::Forbidden, "spam"));
    b.node.topic("/board/1").unwrap().remove_person(&user, close).await.unwrap();
    let shown = shows(&a, "users/joana", "/removals/0/reason", "spam").await;
    assert_eq!(shown["removals"][0]["topic"], "/board/1");
    assert_eq!(a.get("/api/v1/users/ana").await["removals"], json!([]));
}

#[tokio::test]
async fn a_stream_is_read_and_stopped_from_another_node() {
    let place = Place::new("shown-streams");
    let [a, b] = two(&place).await;
    let stream = b.node.cluster().stream("/answer/4 2").unwrap();
    let path = format!("streams/{}", encoded("/answer/4 2"));
    let mut first = stream.start().await.unwrap();
    let earlier = first.id();
    first.append("\u{20ac}".repeat(30_000)).await.unwrap();
    first.finish().await.unwrap();
    let shown = shows(&a, &path, "/state", "finished").await;
    assert_eq!((&shown["cut"], shown["text"].as_str().unwrap().len()), (&json!(true), 65_535));

    let mut writer = stream.start().await.unwrap();
    writer.append("Hello, ").await.unwrap();
    writer.append("world").await.unwrap();
    let shown = shows(&a, &path, "/text", "Hello, world").await;
    assert_eq!((&shown["state"], &shown["cut"]), (&json!("running"), &json!(false)));
    assert_eq!(shown["writer"], b.node.id().to_string());
    assert_eq!(names(&a, "streams", "/answer/").await, ["/answer/4 2"]);
    assert_metric(&b, "exosphere_streams_running 1").await;

    let stop = async |role, query: &str| {
        a.ask(Some(role), "POST", &format!("/api/v1/{path}/stop{query}"), None).await.status
    };
    assert_eq!(stop(Role::Read, "").await, 403);
    assert_eq!(stop(Role::Operate, &format!("?run={earlier}")).await, 409);
    let unknown =
        a.ask(Some(Role::Operate), "POST", &format!("/api/v1/{path}/stop?run=x"), None).await;
    assert!(unknown.body.contains(&format!("the latest is {}", writer.id())), "{}", unknown.body);
    assert_eq!(stop(Role::Operate, "").await, 204);
    assert_eq!(writer.stopped().await, StreamError::Stopped);
    shows(&a, &path, "/state", "stopped").await;
    let audit = shows(&a, "audit", "/items/0/what", "stop a stream").await;
    assert_eq!(audit["items"][0]["done"], true);
    assert_metric(&b, "exosphere_streams_ended_total{end=\"stopped\"} 1").await;
    assert_metric(&b, "exosphere_streams_ended_total{end=\"finished\"} 1").await;

    stream.start().await.unwrap().fail("no model").await;
    shows(&a, &path, "/reason", "no model").await;
}

#[tokio::test]
async fn only_messages_that_somebody_waits_for_are_a_backlog() {
    let place = Place::new("backlog");
    let [a, b] = two(&place).await;
    device(&b, "bob", &["@me", "/board/1"]).await;
    let board = b.node.topic("/board/1").unwrap();
    for user in ["ana", "bob"] {
        b.node.cluster().user(user).send("kept").await.unwrap();
        board.publish("kept").await.unwrap();
    }
    shows(&a, "topics/%2Fboard%2F1", "/accounting/pending", 2).await;
    shows(&a, "cluster", "/accounting/awaited", 0).await;

    let away = support::Client::new(b.http, "/board/1").await;
    let session = format!("sessions/{}", away.id);
    shows(&a, &session, "/ready", true).await;
    away.cut();
    shows(&a, &session, "/session/state", "detached").await;
    board.publish("awaited").await.unwrap();
    shows(&a, "topics?prefix=/board/1", "/items/0/accounting/awaited", 1).await;
    shows(&a, "cluster", "/accounting/awaited", 1).await;
    assert_metric(&a, "exosphere_messages_awaited 1").await;
    b.act("DELETE", &format!("/api/v1/{session}"), None).await;
    shows(&a, "topics/%2Fboard%2F1", "/accounting/awaited", 0).await;
}

#[tokio::test]
async fn a_backlog_that_takes_several_slices_is_counted() {
    let place = Place::new("large-backlog");
    let tower = Tower::start(place.node()).await;
    let mut readers = Vec::new();
    for name in ["/a", "/b", "/c"] {
        let topic = tower.node.topic(name).unwrap();
        readers.push(topic.subscribe(StartAt::Now));
        for _ in 0..2_500 {
            topic.publish("unread").await.unwrap();
        }
    }
    shows(&tower, "cluster", "/accounting/awaited", 7_500).await;
    shows(&tower, "topics", "/items/2/accounting/awaited", 2_500).await;
    drop(readers);
    shows(&tower, "cluster", "/accounting/awaited", 0).await;
}

#[tokio::test]
async fn a_topic_shows_its_own_filters_limits_and_tasks() {
    let place = Place::new("topic-rules");
    let tower = Tower::start(site(&place)).await;
    let mut readers = Vec::new();
    for name in ["/board/1", "/board/10"] {
        let topic = tower.node.topic(name).unwrap();
        topic.publish_every("digest", Duration::from_secs(3_600), "news").await.unwrap();
        readers.push(topic.subscribe_exclusive("archive", StartAt::Now));
    }
    let topic = shows(&tower, "topics/%2Fboard%2F1", "/subscriptions/0/name", "archive").await;
    for (list, name) in
        [("filters", "exclaim"), ("schedules", "digest"), ("subscriptions", "archive")]
    {
        assert_eq!((&topic[list][0]["name"], &topic[list][1]), (&json!(name), &Value::Null));
    }
    assert_eq!(topic["limits"]["messages"], 10_000);
    assert_eq!(topic["limits"]["history_kept_for_ms"], 86_400_000);
}

#[tokio::test]
async fn a_message_keeps_its_time_across_a_restart() {
    let place = Place::new("published-at");
    let start = async || Tower::start(site(&place).store(place.dir().join("store"))).await;
    let inbox = "topics/%40user%2Fana/messages";
    let before = start().await;
    before.node.cluster().user("ana").send("hello").await.unwrap();
    let page = shows(&before, inbox, "/total", 1).await;
    let time = |name: &str| page["items"][0][name].as_u64().unwrap();
    assert!(time("published_ms").abs_diff(time("stored_ms")) < 60_000, "{page}");
    before.node.shutdown().await;
    shows(&start().await, inbox, "/items/0/published_ms", time("published_ms")).await;
}

/// Method: one of Bob's two devices does not subscribe to `@me`, and Zoe has no device.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: other software"]
async fn the_console_leads_from_a_name_to_the_reason_for_a_missed_notification() {
    let chromium = support::chromium();
    let place = Place::new("console-users");
    let [a, b] = two(&place).await;
    device(&a, "bob", &["@me", "/board/1"]).await;
    device(&b, "bob", &["/board/1", "/board/secret"]).await;
    for user in ["bob", ZOE] {
        for text in ["Ana has moved <b>Fix the login</b> to Done", "Your export is ready"] {
            a.node.cluster().user(user).send(text).await.unwrap();
        }
    }
    let topic = a.node.topic("/board/1").unwrap();
    let close = Close::new(CloseCode::Forbidden, "spam");
    topic.remove_person(&Principal::new(ZOE).unwrap(), close).await.unwrap();
    b.node.remove_filter("ask").unwrap();
    for number in 0..7 {
        a.node.cluster().user(format!("visitor{number}")).send("hello").await.unwrap();
    }
    topic.publish("moved").await.unwrap();
    let alarms = b.node.topic("/alarms/7").unwrap().map();
    alarms.set("press-7", &json!({ "text": "<b>Too hot</b>", "degrees": 92 })).await.unwrap();
    topic.publish_every("digest", Duration::from_secs(3_600), "news").await.unwrap();
    b.node.cluster().stream("answer/41").unwrap().start().await.unwrap().fail("no model").await;
    let mut writer = b.node.cluster().stream("answer/42").unwrap().start().await.unwrap();
    writer
        .append("The exosphere is the <b>outermost</b> layer of the atmosphere.\n\nIt")
        .await
        .unwrap();
    shows(&a, "streams/answer%2F42", "/state", "running").await;

    let control = format!("http://{}/?token={}", a.control, encoded("the token of operators"));
    let shots = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("screenshots/console");
    let args = [
        "pages/console/users-and-streams.mjs",
        &control,
        ZOE,
        shots.to_str().unwrap(),
        "--chromium",
        &chromium,
    ];
    let output = support::node_js(&args).output().await.unwrap();
    let [said, why] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{said}{why}");
    assert_eq!(writer.stopped().await, StreamError::Stopped);
}
