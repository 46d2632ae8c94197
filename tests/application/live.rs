//! `App` and `Channel`, as a page sees them on the wire. `tests/external/grpc/doors.rs` has all other clients.

mod access;
#[cfg(feature = "sim")]
mod answers;
#[cfg(feature = "sim")]
mod apart;
#[cfg(feature = "sim")]
mod asking;
#[cfg(feature = "sim")]
mod call_keys;
mod compiler;
#[cfg(feature = "sim")]
mod deploys;
mod ephemeral;
mod extractors;
#[cfg(feature = "sim")]
mod limits;
#[cfg(feature = "sim")]
mod listeners;
mod local;
#[cfg(feature = "sim")]
mod lost_access;
#[cfg(feature = "sim")]
mod maps;
#[cfg(feature = "sim")]
mod private_events;
#[cfg(feature = "sim")]
mod renewals;
#[cfg(feature = "sim")]
mod safety;
#[cfg(feature = "sim")]
mod second_runs;
mod sign_in;
#[cfg(feature = "sim")]
mod slow_guards;
#[cfg(feature = "sim")]
mod statuses;
#[cfg(all(feature = "control", feature = "sim"))]
mod streams;
#[cfg(all(feature = "sim", feature = "tables"))]
mod tables;
mod tokens;
#[cfg(feature = "sim")]
mod waiting;

use std::{collections::VecDeque, net::SocketAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use exosphere::{History, Node, live::*};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::support::{Client, Place, post, request, serve};

const SAID: Event<String> = Event::new("said");

#[derive(Deserialize)]
struct Login {
    user: Option<String>,
}

async fn by_query(Query(login): Query<Login>) -> Result<Option<Principal>> {
    Ok(login.user.map(|name| Principal::new(&name)).transpose()?)
}

async fn say(room: Topic, Data(text): Data<String>) -> Result<usize> {
    let length = text.len();
    room.emit(SAID, text).await?;
    Ok(length)
}

async fn start<S>(place: &Place, app: App<S>) -> (Node, SocketAddr) {
    let node = place.node().mount(app).start().await.unwrap();
    let addr = serve(&node);
    (node, addr)
}

/// Speaks the frames of `exosphere.js`, without its logic.
struct Page {
    socket: Client,
    asked: u32,
    /// Frames that came while another one was awaited.
    skipped: VecDeque<Value>,
}

impl Page {
    async fn open(addr: SocketAddr, query: &str) -> Self {
        let socket = Client::bare(addr, &format!("/live?X-Exosphere-Postman=1&{query}")).await;
        Self { socket, asked: 0, skipped: VecDeque::new() }
    }

    /// Opens a page of a user who is in this channel.
    async fn enter(addr: SocketAddr, user: &str, topic: &str) -> Self {
        let mut page = Self::open(addr, &format!("user={user}")).await;
        let outcome = page.subscribe(topic).await;
        assert!(outcome.get("error").is_none(), "{outcome}");
        assert_eq!(outcome["apart"], true);
        page
    }

    async fn subscribe(&mut self, topic: &str) -> Value {
        self.request(json!({ "topic": topic, "history": 0, "presence": false })).await
    }

    /// Returns the outcome of a subscription.
    async fn request(&mut self, wanted: Value) -> Value {
        let request = json!({ "subscribe": [wanted], "unsubscribe": [] });
        loop {
            let key = self.ask(&format!("r{request}")).await;
            let outcome = self.answer(&key).await.unwrap()[0].take();
            if outcome["again"] != true || outcome.get("error").is_some() {
                return outcome;
            }
        }
    }

    /// Returns the answer to a call, or the frame that refuses it.
    async fn call(&mut self, topic: &str, name: &str, data: Value) -> Result<Value, Value> {
        let key = self.begin_call(topic, name, data).await;
        self.answer(&key).await
    }

    async fn begin_call(&mut self, topic: &str, name: &str, data: Value) -> String {
        self.ask(&format!("t{topic}\n{}", json!([name, data]))).await
    }

    async fn ask(&mut self, content: &str) -> String {
        self.asked += 1;
        let key = format!("ask:00000000000000aa.{}", self.asked);
        let envelope = STANDARD.encode([b"\xffexosphere\0", content.as_bytes()].concat());
        self.socket.send(json!({ "id": key, "binary": envelope }).to_string()).await;
        key
    }

    async fn answer(&mut self, key: &str) -> Result<Value, Value> {
        let frame = self.find(|frame| frame["answer"] == key).await;
        if frame.get("error").is_some() { Err(frame) } else { Ok(content_of(&frame)) }
    }

    /// Returns the next event of a topic.
    async fn event(&mut self, topic: &str) -> Value {
        content_of(&self.find(|frame| frame["topic"] == topic).await)
    }

    async fn find(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            if let Some(index) = self.skipped.iter().position(&is_wanted) {
                return self.skipped.remove(index).unwrap();
            }
            self.skipped.extend(serde_json::from_str::<Value>(&self.socket.text().await));
        }
    }
}

fn content_of(frame: &Value) -> Value {
    frame["message"].as_str().map_or(Value::Null, |text| serde_json::from_str(text).unwrap())
}

/// Returns the code of a refused call, and whether another try may help.
fn refusal(outcome: Result<Value, Value>) -> (String, bool) {
    let frame = outcome.unwrap_err();
    (frame["code"].as_str().unwrap_or("no code").to_owned(), frame["temporary"] == true)
}

/// The script takes the value of a reloaded page, or of a second subscriber, from a page of one message.
#[tokio::test]
async fn a_page_of_a_last_value_ends_with_the_value_and_before_later_private_events() {
    let place = Place::new("live-value");
    let whisper = async |caller: Caller| Ok(caller.emit(SAID, "private".to_owned()).await?);
    let room = Channel::new(signed_in).on("say", say).on("whisper", whisper).last_value();
    let (_node, addr) = start(&place, App::new().sign_in(by_query).channel("/room", room)).await;
    let mut ana = Page::enter(addr, "ana", "/room").await;
    ana.call("/room", "say", json!("public")).await.unwrap();
    ana.event("/room").await;
    ana.call("/room", "whisper", Value::Null).await.unwrap();
    let private = ana.find(|frame| frame["topic"] == "/room").await;
    let page = ana.request(json!({ "topic": "/room", "history": 1 })).await["history"].take();
    let shown: Vec<_> = page["messages"].as_array().unwrap().iter().map(content_of).collect();
    assert_eq!(shown, [json!(["said", "public"])]);
    assert_eq!(page["next"], json!([private["id"]]));
}

#[tokio::test]
async fn a_call_gets_its_answer_and_all_subscribers_hear_its_event() {
    let place = Place::new("live-call");
    let room = Channel::new(signed_in).on("say", say).on("nothing", async || Ok(()));
    let (_node, addr) =
        start(&place, App::new().sign_in(by_query).channel("/room/{id}", room)).await;
    let mut ana = Page::enter(addr, "ana", "/room/1").await;
    let mut bob = Page::enter(addr, "bob", "/room/1").await;

    assert_eq!(ana.call("/room/1", "say", json!("hello")).await, Ok(json!(5)));
    assert_eq!(ana.call("/room/1", "nothing", Value::Null).await, Ok(Value::Null));

    assert_eq!(ana.event("/room/1").await, json!(["said", "hello"]));
    assert_eq!(bob.event("/room/1").await, json!(["said", "hello"]));
}

#[tokio::test]
async fn a_refusal_brings_its_code_and_its_data_to_a_page_and_to_a_post() {
    async fn bid() -> Result {
        Err(Refusal::new("Zu wenig f\u{fc}r uns.").with_code("too_low").with_data(20).into())
    }
    let place = Place::new("live-refusal");
    let auction = Channel::new(anyone).on("bid", bid).on("say", say);
    let (_node, addr) = start(&place, App::new().channel("/auction", auction)).await;
    let mut page = Page::enter(addr, "ana", "/auction").await;

    let frame = page.call("/auction", "bid", Value::Null).await.unwrap_err();
    let refused = post(addr, "/auction", br#"["bid"]"#).await;
    let answered = post(addr, "/auction", br#"["say", "abc"]"#).await;

    let reason = "Zu wenig f\u{fc}r uns.";
    assert_eq!(
        json!([frame["code"], frame["error"], frame["data"]]),
        json!(["too_low", reason, 20])
    );
    let body: Value = serde_json::from_str(&refused.body).unwrap();
    assert_eq!(body, json!({ "error": "too_low", "message": reason, "data": 20 }));
    assert_eq!((refused.status, answered.status, &*answered.body), (400, 200, "3"));
}

#[tokio::test]
async fn a_route_emits_events_and_changes_and_reaches_an_inbox() {
    let place = Place::new("live-emit");
    let list = Channel::new(signed_in).load(async || Ok(Versioned::new(0, [""; 0])));
    let app = App::new().inbox(History::default()).channel("/list", list).sign_in(by_query);
    let (node, addr) = start(&place, app).await;
    node.cluster().user("ana").emit(SAID, "while away".to_owned()).await.unwrap();
    let mut ana = Page::enter(addr, "ana", "/list").await;

    let list = node.topic("/list").unwrap();
    list.emit(SAID, "event".to_owned()).await.unwrap();
    list.change(1, SAID, "change".to_owned()).await.unwrap();

    assert_eq!(ana.event("/list").await, json!(["said", "event"]));
    assert_eq!(ana.event("/list").await, json!({ "version": 1, "change": ["said", "change"] }));
    let inbox = ana.request(json!({ "topic": "@me", "history": 9, "presence": false })).await;
    assert_eq!(content_of(&inbox["history"]["messages"][0]), json!(["said", "while away"]));
}

#[tokio::test]
async fn a_channel_refuses_a_call_that_is_larger_than_it_takes() {
    let place = Place::new("live-size");
    let room = Channel::new(anyone).on("say", say).max_message_bytes(r#"["say","abc"]"#.len());
    let (_node, addr) = start(&place, App::new().channel("/room", room)).await;
    let mut page = Page::enter(addr, "ana", "/room").await;

    let refused = page.call("/room", "say", json!("abcd")).await;
    assert_eq!(refusal(refused), ("too_large".to_owned(), false));
    assert!(post(addr, "/room", br#"["say","abcd"]"#).await.body.contains("takes 13"));
    assert_eq!(page.call("/room", "say", json!("abc")).await, Ok(json!(3)));
    assert_eq!(page.event("/room").await, json!(["said", "abc"]));
}

#[tokio::test]
async fn a_page_behind_a_proxy_that_replaces_the_host_is_no_stranger() {
    let place = Place::new("live-proxy");
    let app = App::new().channel("/room", Channel::new(anyone).on("say", say));
    let node = place.node().allow_host("app.example").mount(app).start().await.unwrap();
    let addr = serve(&node);
    for (page, evidence, status) in [
        ("localhost:3000", &["X-Forwarded-Host: localhost:3000"][..], 200),
        ("localhost:3000", &["Sec-Fetch-Site: same-origin"], 200),
        ("app.example", &["X-Forwarded-Host: app.example, inner"], 200),
        ("localhost:3000", &[], 403),
        ("localhost:3001", &["X-Forwarded-Host: localhost:3000"], 403),
        ("localhost:3000", &["X-Forwarded-Host: localhost:3000", "Sec-Fetch-Site: same-site"], 403),
        ("rebound.example", &["X-Forwarded-Host: rebound.example"], 403),
        ("rebound.example", &["Sec-Fetch-Site: same-origin"], 403),
    ] {
        let origin = format!("Origin: http://{page}");
        let headers = [&[&*origin], evidence].concat();
        let answer = request(addr, "POST", "/room", &headers, br#"["say", "a"]"#).await;
        assert_eq!(answer.status, status, "{headers:?}");
    }
}

#[tokio::test]
async fn merged_applications_keep_their_own_states() {
    let place = Place::new("live-merge");
    let numbers = Channel::new(anyone).on("get", async |State(number): State<u32>| Ok(number));
    let texts = Channel::new(anyone).on("get", async |State(text): State<String>| Ok(text));
    let other = App::with_state("seven".to_owned()).channel("/texts", texts);
    let app = App::with_state(7).channel("/numbers", numbers).merge(other);
    let (_node, addr) = start(&place, app).await;

    assert_eq!(post(addr, "/numbers", br#"["get"]"#).await.body, "7");
    assert_eq!(post(addr, "/texts", br#"["get"]"#).await.body, r#""seven""#);
}

#[tokio::test]
async fn a_node_with_a_mistake_in_its_application_does_not_start() {
    let place = Place::new("live-mistakes");
    let open = || Channel::new(anyone);
    let with = |channel: Channel| App::new().channel("/room/{id}", channel);
    let inbox = |messages| App::new().inbox(History { messages, ..History::default() });
    let minute = std::time::Duration::from_secs(60);
    for (app, expected) in [
        (with(open().on("say", say).on("say", say)), r#"two handlers for "say""#),
        (with(open().on("", say)), r#"the handler "" is invalid"#),
        (with(open().version(minute, async || Ok(1))), "needs `Channel::load`"),
        (with(open().last_value().history(History::default())), "not both"),
        (with(open().presence_limit(10_001)), "10000 at most"),
        (with(open().max_message_bytes(0)), "from 1 to 1048576"),
        (with(open().max_message_bytes(2 << 20)), "send larger files by HTTP"),
        (with(open()).channel("/room/lobby", open()), "a path can match both"),
        (with(open()).at("/room/live"), "a path can match both"),
        (with(open()).sign_in(by_query).sign_in(by_query), "there are two sign-ins"),
        (App::new().at("/a").merge(App::new().at("/b")), "keep one `App::at`"),
        (App::new().merge(App::new().online(signed_in)).online(anyone), "keep one `App::online`"),
        (inbox(5).merge(inbox(5)).merge(inbox(6)), "keep one `App::inbox`"),
        (App::new().channel("/room/*", open()), "write `{name}` for one segment"),
    ] {
        let error = exosphere::Error::from(place.node().mount(app).start().await.unwrap_err());
        assert!(format!("{error:?}").contains(expected), "{error:?}");
    }
}
