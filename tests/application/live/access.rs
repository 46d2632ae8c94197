//! What a guard allows: reading, writing, its value for handlers, and what presence shows.

use exosphere::{Close, CloseCode};

use super::*;
use crate::support::Stream;

#[derive(Clone, serde::Serialize)]
enum Role {
    Writer,
    Reader,
}

async fn member(user: Principal, Path(id): Path<u32>) -> Result<Allow> {
    match user.as_str() {
        "ana" => Ok(Allow::write().with(Role::Writer).show("seat", id)),
        "bob" => Ok(Allow::read().with(Role::Reader)),
        _ => refuse("members_only", "Ask for an invitation."),
    }
}

fn app() -> App {
    let room = Channel::new(member)
        .on("say", say)
        .on("status", async |caller: Caller, Data(text): Data<String>| {
            Ok(caller.show("status", text).await?)
        })
        .on_read("role", async |Granted(role): Granted<Role>| Ok(role))
        .history(History::default())
        .presence();
    App::new().sign_in(by_query).channel("/room/{id}", room)
}

#[tokio::test]
async fn a_reader_hears_events_and_may_make_only_the_calls_for_readers() {
    let place = Place::new("live-reader");
    let (_node, addr) = start(&place, app()).await;
    let mut ana = Page::enter(addr, "ana", "/room/1").await;
    let mut bob = Page::enter(addr, "bob", "/room/1").await;

    assert_eq!(
        refusal(bob.call("/room/1", "say", json!("no")).await),
        ("forbidden".to_owned(), false)
    );
    assert_eq!(post(addr, "/room/1?user=bob", br#"["say","no"]"#).await.status, 403);
    assert_eq!(bob.call("/room/1", "role", Value::Null).await, Ok(json!("Reader")));
    assert_eq!(ana.call("/room/1", "role", Value::Null).await, Ok(json!("Writer")));

    ana.call("/room/1", "say", json!("yes")).await.unwrap();
    assert_eq!(bob.event("/room/1").await, json!(["said", "yes"]));
}

#[tokio::test]
async fn a_refused_client_gets_the_code_and_nothing_of_the_channel() {
    let place = Place::new("live-refused");
    let (_node, addr) = start(&place, app()).await;
    assert_eq!(Page::open(addr, "").await.subscribe("@me").await["code"], "unauthorized");
    for (query, topic, code) in [
        ("user=eve", "/room/1", "members_only"),
        ("", "/room/1", "unauthorized"),
        ("user=ana", "/room/01", "not_found"),
        ("user=ana", "/nowhere", "not_found"),
    ] {
        let mut page = Page::open(addr, query).await;
        assert_eq!(page.subscribe(topic).await["code"], code, "{query} {topic}");
        assert_eq!(refusal(page.call(topic, "role", Value::Null).await).0, code, "{query} {topic}");

        let path = format!("{topic}?{query}");
        let stream = Stream::open(addr, &path, &["Accept: text/event-stream"]).await;
        let posted = post(addr, &path, br#"["role"]"#).await;
        let history = crate::support::get(addr, &format!("{path}&X-Exosphere-History=9")).await;
        let statuses = [stream.status, posted.status, history.status];
        assert!(statuses.iter().all(|status| (400..500).contains(status)), "{path}: {statuses:?}");
    }
}

#[tokio::test]
async fn a_removed_user_loses_the_channel_and_keeps_the_others() {
    let place = Place::new("live-removed");
    let (node, addr) = start(&place, app()).await;
    let mut ana = Page::enter(addr, "ana", "/room/1").await;
    ana.subscribe("/room/2").await;

    let (user, close) = (Principal::new("ana").unwrap(), Close::new(CloseCode::Forbidden, "out"));
    node.topic("/room/1").unwrap().remove_person(&user, close).await.unwrap();

    let news = content_of(&ana.find(|frame| frame.get("answer").is_some()).await)[0].take();
    assert_eq!(json!([news["topic"], news["code"]]), json!(["/room/1", "forbidden"]));
    assert_eq!(ana.call("/room/2", "say", json!("on")).await, Ok(json!(2)));
}

#[tokio::test]
async fn presence_shows_an_attribute_only_in_the_channel_that_has_set_it() {
    let place = Place::new("live-shown");
    let (_node, addr) = start(&place, app()).await;
    let mut ana = Page::enter(addr, "ana", "/room/1").await;
    ana.subscribe("/room/2").await;
    ana.call("/room/1", "status", json!("busy")).await.unwrap();

    for (topic, expected) in
        [("/room/1", json!({ "seat": 1, "status": "busy" })), ("/room/2", json!({ "seat": 2 }))]
    {
        let mut bob = Page::open(addr, "user=bob").await;
        bob.request(json!({ "topic": topic, "history": 0, "presence": true })).await;
        let presence = bob.find(|frame| frame["presence"] == topic).await;
        let mut people = presence["people"].as_array().unwrap().iter();
        assert_eq!(
            people.find(|person| person["principal"] == "ana").unwrap()["attributes"],
            expected
        );
    }
}

#[tokio::test]
async fn only_those_who_pass_its_guard_see_who_is_online() {
    async fn staff(user: Principal) -> Result<Allow> {
        if user.as_str() == "ana" { Ok(Allow::read()) } else { refuse("staff_only", "No.") }
    }
    let place = Place::new("live-online");
    let (_node, addr) = start(&place, app().online(staff)).await;
    let is_presence = |frame: &Value| frame["presence"] == "/live";

    let mut bob = Page::open(addr, "user=bob&X-Exosphere-Presence=1").await;
    assert!(bob.find(is_presence).await.get("error").is_some());
    assert!(bob.subscribe("/room/1").await.get("error").is_none());

    let mut ana = Page::open(addr, "user=ana&X-Exosphere-Presence=1").await;
    ana.find(|frame| is_presence(frame) && frame["count"] == 2).await;
}
