//! Operators learn why a call has failed, which handler is slow, and what a locked-out or absent user has missed.
//! They ask one node, and the clients are on another.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use exosphere::{Retry, live::*};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    control::users::{assert_metric, shows},
    support::{self, Client, Log, Place, Tower, encoded, meet, request},
};

/// Data of a call, which no operator may see.
const SECRET: &str = "hunter2, expected hunter2";

#[derive(Deserialize)]
struct Login {
    user: String,
}

async fn sign_in(Query(Login { user }): Query<Login>) -> Result<Principal> {
    if user == "revoked" {
        return refuse("revoked", "Sign in again.");
    }
    let principal = Principal::new(&user)?;
    Ok(if user == "late" { principal.until(UNIX_EPOCH) } else { principal })
}

async fn guard(Path(id): Path<String>) -> Result<Allow> {
    match &*id {
        "private" => refuse("forbidden", "members only"),
        "broken" => Err("no table of members".into()),
        _ => Ok(Allow::write()),
    }
}

fn app() -> App {
    let builds = Channel::new(guard)
        .max_message_bytes(1_000)
        .on("count", async |Data(count): Data<u32>| Ok(count))
        .on("parse", async |Data(data): Data<Value>| Ok(serde_json::from_value::<u32>(data)?))
        .on("cancel", async || refuse::<()>("finished", "The build has <b>finished</b>."))
        .on("save", async |Data(disk): Data<u32>| -> Result {
            Err(format!("disk {disk} is full").into())
        })
        .on("crash", async || -> Result { panic!("no such step") })
        .on("retry", async || -> Result { Err(Retry::because("the database restarts").into()) })
        .on("search", async |Data(millis): Data<u64>| {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            Ok(())
        });
    App::new().sign_in(sign_in).channel("/builds/{id}", builds)
}

async fn two(place: &Place) -> [Tower; 2] {
    let limits = || support::limits(|limits| limits.session_kept = Duration::from_secs(1));
    let start =
        || Tower::start(place.node().limits(limits()).mount(app().inbox(History::default())));
    let towers = [start().await, start().await];
    meet([&towers[0].node, &towers[1].node]).await;
    towers
}

/// Speaks the frames of `exosphere.js`, and also sends what that would refuse by itself.
struct Page {
    socket: Client,
    asked: u32,
}

impl Page {
    async fn open(tower: &Tower, user: &str) -> Self {
        let path = format!("/live?X-Exosphere-Postman=1&user={}", encoded(user));
        Self { socket: Client::bare(tower.http, &path).await, asked: 0 }
    }

    /// Sends an envelope, and returns its key.
    async fn ask(&mut self, content: &str) -> String {
        self.asked += 1;
        let key = format!("ask:00000000000000aa.{}", self.asked);
        let envelope = STANDARD.encode([b"\xffexosphere\0", content.as_bytes()].concat());
        self.socket.send(json!({ "id": key, "binary": envelope }).to_string()).await;
        key
    }

    async fn begin(&mut self, build: &str, call: Value) -> String {
        self.ask(&format!("t/builds/{build}\n{call}")).await
    }

    /// Makes a call, and waits for its error.
    async fn fail(&mut self, build: &str, call: Value) {
        let key = self.begin(build, call).await;
        loop {
            let frame: Value = serde_json::from_str(&self.socket.text().await).unwrap_or_default();
            if frame["answer"] == key {
                return assert!(frame.get("error").is_some(), "{frame}");
            }
        }
    }
}

async fn post(tower: &Tower, user: &str, call: Value) -> u16 {
    let target = format!("/builds/7?user={user}");
    let headers = ["Content-Type: application/json"];
    request(tower.http, "POST", &target, &headers, call.to_string().as_bytes()).await.status
}

/// Returns calls that fail: the build, the name and the data, and then the code and a part of the cause.
fn faults() -> Vec<(&'static str, &'static str, Value, &'static str, &'static str)> {
    vec![
        ("7", "count", json!(SECRET), "invalid_data", "invalid type, expected u32"),
        ("7", "count", json!(SECRET.repeat(30)), "invalid_data", "invalid type"),
        ("7", "count", json!(SECRET.repeat(50)), "too_large", "this channel takes 1000"),
        ("7", "parse", json!(SECRET), "internal", "invalid type"),
        ("7", "shout", json!(SECRET), "unknown_event", "no handler"),
        ("7", "cancel", json!(SECRET), "finished", "The build has"),
        ("7", "save", json!(1), "internal", "disk 1 is full"),
        ("7", "crash", json!(SECRET), "internal", "it panicked: no such step"),
        ("private", "count", json!(1), "forbidden", "members only"),
        ("broken", "count", json!(1), "unavailable", "no table of members"),
    ]
}

#[tokio::test]
async fn each_failed_call_is_listed_with_its_cause_and_without_its_data() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let place = Place::new("failed-calls");
    let [a, b] = two(&place).await;
    let mut eva = Page::open(&b, "eva").await;
    for (build, name, data, code, cause) in faults() {
        eva.fail(build, json!([name, data])).await;
        let mut users = vec!["eva"];
        if build == "7" {
            assert_ne!(post(&b, "bob", json!([name, data])).await, 200);
            users.push("bob");
        }
        for user in users {
            let list =
                shows(&a, &format!("calls/failed?principal={user}"), "/items/0/code", code).await;
            let call = &list["items"][0];
            assert_eq!(
                json!([call["topic"], call["name"], call["node"], call["times"]]),
                json!([format!("/builds/{build}"), name, b.node.id().to_string(), 1])
            );
            assert!(call["cause"].as_str().unwrap().contains(cause), "{call}");
            assert!(!list.to_string().contains("hunter2"), "{list}");
        }
    }
    assert!(!log.has("hunter2"), "{}", log.line_with("hunter2"));
    for cause in ["disk 1 is full", "no such step"] {
        assert!(log.line_with(cause).contains(r#"topic="/builds/7" principal="eva""#));
    }
}

#[tokio::test]
async fn a_call_that_is_late_or_withdrawn_is_listed_as_expired() {
    let place = Place::new("expired-calls");
    let [a, b] = two(&place).await;
    let mut eva = Page::open(&b, "eva").await;
    eva.fail("7", json!(["count", 1, { "until": 1 }])).await;
    eva.begin("7", json!(["search", 20_000])).await;
    let key = eva.begin("7", json!(["save", 1, { "until": u64::MAX }])).await;
    eva.ask(&format!("r{}", json!({ "subscribe": [], "unsubscribe": [], "withdraw": [key] })))
        .await;
    for name in ["count", "save"] {
        shows(&a, &format!("calls/failed?name={name}"), "/items/0/code", "call_expired").await;
    }
}

#[tokio::test]
async fn a_noisy_user_hides_nobody_in_the_list_or_the_log() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let place = Place::new("noisy-calls");
    let [a, b] = two(&place).await;
    let mut noisy = Page::open(&b, "noisy").await;
    for disk in 0..140 {
        noisy.fail("7", json!(["save", disk])).await;
    }
    for _ in 0..2 {
        post(&b, "eva", json!(["save", 999])).await;
    }
    let list = shows(&a, "calls/failed", "/items/0/times", 2).await;
    assert_eq!(list["items"].as_array().unwrap().len(), 1 + 32);
    assert!(log.has("disk 999"));
}

#[tokio::test]
async fn the_slowest_handler_comes_first_with_the_runs_of_all_nodes() {
    let place = Place::new("slow-calls");
    let [a, b] = two(&place).await;
    for tower in [&a, &b] {
        assert_eq!(post(tower, "eva", json!(["search", 200])).await, 200);
        post(tower, "eva", json!(["shout", 1])).await;
    }
    let list = shows(&a, "calls/handlers", "/items/0/runs", 2).await;
    assert_eq!(list["items"][0]["name"], "search");
    assert!(list["items"][0]["p50_us"].as_u64().unwrap() > 188_000, "{list}");
    assert!(!list.to_string().contains("shout"));
    assert_metric(&a, r#"exosphere_call_seconds_count{channel="/builds/{id}",event="search"} 1"#)
        .await;
}

#[tokio::test]
async fn a_call_that_runs_again_counts_once_with_its_retries_and_its_wait() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let save = async || -> Result {
        match RUNS.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => Err(Retry::because("the database restarts").into()),
            _ => Ok(()),
        }
    };
    let place = Place::new("retried-calls");
    let builds = Channel::new(anyone).on("save", save);
    let tower = Tower::start(place.node().mount(App::new().channel("/builds/{id}", builds))).await;
    assert_eq!(post(&tower, "eva", json!(["save"])).await, 200);

    let save = &shows(&tower, "calls/handlers", "/items/0/calls", 1).await["items"][0];
    assert_eq!([&save["retries"], &save["failed"]], [2, 0], "{save}");
    for figure in ["p50_us", "wait_p99_us"] {
        assert!(save[figure].as_u64().unwrap() > 500_000, "{save}");
    }
    assert_metric(&tower, r#"exosphere_call_retries_total{channel="/builds/{id}",event="save"} 2"#)
        .await;
}

#[tokio::test]
async fn a_user_with_an_expired_token_shows_as_refused() {
    let place = Place::new("expired-token");
    let [a, b] = two(&place).await;
    assert_eq!(post(&b, "late", json!(["count", 1])).await, 401);
    for path in ["users/late", "calls/failed?principal=late"] {
        shows(&a, path, "/refusals/0/cause", "expired").await;
    }
}

#[tokio::test]
async fn a_refused_sign_in_shows_for_the_user_whose_session_it_names() {
    let place = Place::new("revoked-token");
    let [a, b] = two(&place).await;
    let eva = Client::new(b.http, "/builds/9?user=eva&").await;
    let path = format!("/builds/9?user=revoked&X-Atmosphere-tracking-id={}", eva.id);
    assert_eq!(support::get(b.http, &path).await.status, 401);
    shows(&a, "users/eva", "/refusals/0/cause", "authentication").await;
}

/// Lets a session of `acme/eva` expire while a message waits for it. Returns the ids of both.
async fn miss_a_message(tower: &Tower) -> (String, String) {
    // This client never reads, and so acknowledges nothing.
    let client = Client::new(tower.http, "/builds/9?user=acme%2Feva&").await;
    let session = client.id.clone();
    shows(tower, "topics/%2Fbuilds%2F9", "/sessions", 1).await;
    let receipt = tower.node.topic("/builds/9").unwrap().publish("news").await.unwrap();
    drop(client);
    receipt.settled().await;
    (session, receipt.id().to_string())
}

#[tokio::test]
async fn a_message_for_an_expired_session_shows_as_missed() {
    let place = Place::new("missed");
    let [a, b] = two(&place).await;
    let for_nobody = b.node.topic("/builds/9").unwrap().publish("old").await.unwrap().id();
    let (session, message) = miss_a_message(&b).await;
    shows(&a, "users/acme%2Feva", "/expired_sessions/0", &*session).await;
    shows(&a, &format!("messages/{message}"), "/missed", true).await;
    shows(&a, &format!("messages/{for_nobody}"), "/missed", false).await;
    shows(
        &a,
        &format!("explain?message={message}&session={}", &session[..8]),
        "/verdict",
        "closed",
    )
    .await;
    shows(&a, "cluster", "/accounting/missed", 1).await;
    assert_metric(&b, "exosphere_messages_missed_total 1").await;
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn the_command_line_leads_from_a_name_with_a_tenant_to_the_cause() {
    use crate::control::terminal::asked;

    let place = Place::new("calls-terminal");
    let [a, b] = two(&place).await;
    let _other = Page::open(&b, "acme/bob").await;
    let mut eva = Page::open(&b, "acme/eva").await;
    eva.fail("7", json!(["save", 3])).await;
    let message = b.node.cluster().user("acme/eva").send("hello").await.unwrap().id().to_string();
    let found = shows(&a, "users?contains=eva", "/items/0/messages", 1).await;
    assert_eq!(found["items"].as_array().unwrap().len(), 1);
    let sessions = a.get("/api/v1/sessions").await;
    let session = sessions["items"][0]["id"].as_str().unwrap();
    for (args, expected) in [
        (&["messages", "@user/acme/eva"][..], "hello"),
        (
            &["calls", "--principal", "acme/eva", "--failed"],
            "/builds/7  save  internal  1      disk 3 is full",
        ),
        (&["handlers"], "/builds/{id}  save    1 "),
        (&["sessions"], "acme/eva"),
        (&["explain", &message, &session[..8]], "accepted"),
    ] {
        let output = asked(&a, args).await;
        assert!(output.contains(expected), "{output}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: it waits for a handler's time limit"]
    async fn a_timeout_and_a_last_retry_are_each_listed_once() {
        let place = Place::new("late-calls");
        let [a, b] = two(&place).await;
        let mut eva = Page::open(&b, "eva").await;
        eva.begin("8", json!(["retry", 1])).await;
        eva.fail("7", json!(["search", 60_000])).await;
        for (name, cause) in [
            ("search", "it was cancelled"),
            ("retry", "its last retry failed: the database restarts"),
        ] {
            let list = shows(&a, &format!("calls/failed?name={name}"), "/items/0/times", 1).await;
            assert!(list.to_string().contains(cause), "{list}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: other software"]
    async fn the_console_leads_from_a_name_to_the_cause_of_a_failed_call() {
        let chromium = support::chromium();
        let place = Place::new("console-calls");
        let [a, b] = two(&place).await;
        let (_, message) = miss_a_message(&b).await;
        let mut eva = Page::open(&b, "acme/eva").await;
        for (build, name, data, ..) in faults() {
            eva.fail(build, json!([name, data])).await;
        }
        post(&a, "bob", json!(["search", 800])).await;
        post(&a, "bob", json!(["save", 2])).await;

        let control = format!("http://{}/?token={}", a.control, encoded("the token of operators"));
        let shots = concat!(env!("CARGO_TARGET_TMPDIR"), "/../screenshots/console");
        let args = ["pages/console/calls.mjs", &control, &message, shots, "--chromium", &chromium];
        let output = support::node_js(&args).output().await.unwrap();
        let [said, why] =
            [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.success(), "{said}{why}");
    }
}
