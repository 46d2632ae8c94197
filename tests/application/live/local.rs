//! The rule "local": a fault fails one call or one subscription, and the client learns of it.

use std::sync::Arc;

use exosphere::Role;
use tokio::sync::Notify;

use super::*;
use crate::support::{Log, Tower, request, until};

fn room<S: Clone + Send + Sync + 'static>() -> Channel<S> {
    Channel::new(anyone).on("say", say)
}

async fn fail() -> Result {
    Err(std::io::Error::other("the secret database is down").into())
}

async fn panic() -> Result {
    panic!("a secret bug");
}

#[tokio::test]
async fn each_fault_of_a_call_fails_only_that_call() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let place = Place::new("live-local");
    let faulty =
        room().on("fail", fail).on("panic", panic).on("role", async |_: Granted<u8>| Ok(()));
    let app = App::new().channel("/faulty", faulty).channel("/other", room());
    let tower = Tower::start(place.node().mount(app)).await;
    let mut page = Page::enter(tower.http, "", "/faulty").await;
    page.subscribe("/other").await;

    for (name, data, code, is_temporary) in [
        ("say", json!(7), "invalid_data", false),
        ("shout", json!("a"), "unknown_event", false),
        ("fail", Value::Null, "internal", true),
        ("panic", Value::Null, "internal", true),
        ("role", Value::Null, "internal", true),
    ] {
        let outcome = page.call("/faulty", name, data).await;
        assert!(!format!("{outcome:?}").contains("secret"), "{outcome:?}");
        assert_eq!(refusal(outcome), (code.to_owned(), is_temporary), "{name}");
        for topic in ["/faulty", "/other"] {
            assert_eq!(page.call(topic, "say", json!("on")).await, Ok(json!(2)), "after {name}");
        }
    }
    let key = page.ask("t/faulty\nno JSON").await;
    assert_eq!(refusal(page.answer(&key).await).0, "invalid_data");

    assert!(log.line_with("the secret database is down").contains("fail"));
    let metrics = tower.ask(Some(Role::Read), "GET", "/metrics", None).await.body;
    for (event, outcome, count) in [("say", "ok", 5), ("say", "refused", 1), ("panic", "failed", 1)]
    {
        let labels = format!(r#"channel="/faulty",event="{event}",outcome="{outcome}""#);
        let line = metrics
            .lines()
            .find(|line| line.starts_with("exosphere_calls_total") && line.contains(&labels));
        assert!(
            line.is_some_and(|line| line.ends_with(&format!(" {count}"))),
            "{labels}: {line:?}"
        );
    }
    assert!(!metrics.contains("shout"), "a client must not be able to add series");
}

#[tokio::test]
async fn a_guard_that_fails_or_panics_leaves_other_channels_alone() {
    async fn broken(Path(how): Path<String>) -> Result<Allow> {
        match &*how {
            "fails" => Err("the secret database is down".into()),
            _ => panic!("a secret bug"),
        }
    }
    let place = Place::new("live-broken-guard");
    let app = App::new().channel("/broken/{how}", Channel::new(broken).on("say", say));
    let (_node, addr) = start(&place, app.channel("/other", room())).await;
    let mut page = Page::enter(addr, "", "/other").await;

    for topic in ["/broken/fails", "/broken/panics"] {
        let outcome = page.subscribe(topic).await;
        assert_eq!(json!([outcome["code"], outcome["again"]]), json!(["unavailable", true]));
        assert!(!outcome.to_string().contains("secret"), "{outcome}");
        let doomed = page.begin_call(topic, "say", json!("a")).await;
        assert_eq!(page.call("/other", "say", json!("on")).await, Ok(json!(2)));
        assert_eq!(refusal(page.answer(&doomed).await), ("unavailable".to_owned(), true));
    }
}

#[tokio::test]
async fn a_load_that_fails_is_temporary_and_one_that_refuses_has_its_code() {
    async fn load(Path(id): Path<u32>) -> Result<Versioned> {
        if id == 1 { Err("the database is down".into()) } else { refuse("deleted", "It is gone.") }
    }
    let place = Place::new("live-load");
    let app = App::new().channel("/list/{id}", Channel::new(anyone).load(load));
    let (_node, addr) = start(&place, app).await;
    let mut page = Page::open(addr, "").await;
    let hello = page.find(|frame| frame.get("hello").is_some()).await;
    let session = format!("X-Atmosphere-tracking-id: {}", hello["session"].as_str().unwrap());

    for (id, expected) in [(1, json!(["unavailable", true])), (2, json!(["deleted", null]))] {
        let target = format!("/live?X-Exosphere-Channel=/list/{id}&X-Exosphere-State=none");
        let answer = request(addr, "GET", &target, &[&session], b"").await;
        let body: Value = serde_json::from_str(&answer.body).expect(&answer.body);
        assert_eq!(json!([body["error"], body["temporary"]]), expected);
    }
}

#[tokio::test]
async fn a_large_state_travels_compressed_to_a_client_that_accepts_that() {
    use std::io::Read;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let load = async || Ok(Versioned::new(1, vec!["a row"; 50_000]));
    let place = Place::new("live-gzip");
    let (_node, addr) =
        start(&place, App::new().channel("/list", Channel::new(anyone).load(load))).await;
    let mut page = Page::open(addr, "").await;
    let hello = page.find(|frame| frame.get("hello").is_some()).await;
    let session = format!("X-Atmosphere-tracking-id: {}", hello["session"].as_str().unwrap());
    let target = "/live?X-Exosphere-Channel=/list&X-Exosphere-State=none";
    let plain = request(addr, "GET", target, &[&session], b"").await.body;

    let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    let headers =
        format!("Host: {addr}\r\nConnection: close\r\nAccept-Encoding: gzip\r\n{session}");
    stream
        .write_all(format!("GET {target} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let (head, body) =
        answer.split_at(answer.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4);
    assert!(String::from_utf8_lossy(head).to_lowercase().contains("content-encoding: gzip"));
    let mut unpacked = String::new();
    flate2::read::GzDecoder::new(body).read_to_string(&mut unpacked).unwrap();
    assert!(unpacked == plain && body.len() < plain.len() / 10);
}

#[tokio::test]
async fn a_crowd_that_loads_one_large_map_and_takes_its_time_gets_no_error() {
    let place = Place::new("live-crowd");
    let (node, addr) = start(&place, App::new().channel("/map", Channel::new(anyone).map())).await;
    let map = node.topic("/map").unwrap().map();
    for key in 0..35 {
        map.set(key, &"v".repeat(100_000)).await.unwrap();
    }
    let load = async |_| {
        let mut page = Page::open(addr, "").await;
        let hello = page.find(|frame| frame.get("hello").is_some()).await;
        let session = format!("X-Atmosphere-tracking-id: {}", hello["session"].as_str().unwrap());
        let target = "/live?X-Exosphere-Channel=/map&X-Exosphere-State=none";
        (page, crate::support::Stream::open(addr, target, &[&session]).await)
    };
    let unread = futures_util::future::join_all((0..50).map(load)).await;
    assert!(unread.iter().all(|(_, answer)| answer.status == 200));
}

#[tokio::test]
async fn a_warning_names_a_slow_handler_while_it_still_runs() {
    async fn export(State(done): State<Arc<Notify>>) -> Result<&'static str> {
        done.notified().await;
        Ok("done")
    }
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let (place, done) = (Place::new("live-slow"), Arc::new(Notify::new()));
    let app = App::with_state(Arc::clone(&done)).channel("/room/{id}", room().on("export", export));
    let (_node, addr) = start(&place, app).await;
    let mut page = Page::enter(addr, "", "/room/7").await;

    let key = page.begin_call("/room/7", "export", Value::Null).await;
    until("the node warns", || log.has("slow handler")).await;
    done.notify_one();

    let warning = log.line_with("slow handler");
    assert!(warning.contains(r#"channel="/room/{id}" event="export""#), "{warning}");
    assert_eq!(page.answer(&key).await, Ok(json!("done")));
}

#[tokio::test]
async fn each_call_runs_in_a_span_with_its_channel_and_event() {
    async fn span() -> Result<Vec<&'static str>> {
        let about = tracing::Span::current().metadata().ok_or("there is no span")?;
        Ok([about.name()]
            .into_iter()
            .chain(about.fields().iter().map(|field| field.name()))
            .collect())
    }
    let _spans = tracing::subscriber::set_default(tracing_subscriber::registry());
    let place = Place::new("live-span");
    let (_node, addr) = start(&place, App::new().channel("/room", room().on("span", span))).await;

    let answer = post(addr, "/room", br#"["span"]"#).await;

    assert_eq!(answer.body, r#"["call","channel","event"]"#);
}
