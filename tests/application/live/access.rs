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
        match user.as_str() {
            "ana" => Ok(Allow::read().see_everybody()),
            "cid" => Ok(Allow::read()),
            _ => refuse("staff_only", "No."),
        }
    }
    let place = Place::new("live-online");
    let (_node, addr) = start(&place, app().online(staff)).await;
    let is_presence = |frame: &Value| frame["presence"] == "/live";

    let mut bob = Page::open(addr, "user=bob&X-Exosphere-Presence=1").await;
    assert!(bob.find(is_presence).await.get("error").is_some());
    assert!(bob.subscribe("/room/1").await.get("error").is_none());

    let mut ana = Page::open(addr, "user=ana&X-Exosphere-Presence=1").await;
    ana.find(|frame| is_presence(frame) && frame["count"] == 2).await;

    // The guard has named nobody.
    for query in ["user=cid&X-Exosphere-Presence=1", "user=cid&X-Exosphere-Presence=[%22ana%22]"] {
        let seen = Page::open(addr, query).await.find(is_presence).await;
        assert_eq!(json!([seen["count"], seen["people"]]), json!([0, []]));
    }
}

#[tokio::test]
async fn a_guard_for_who_is_online_is_asked_again_after_it_has_failed() {
    static IS_AWAY: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(true);
    async fn flaky() -> Result<Allow> {
        if IS_AWAY.swap(false, std::sync::atomic::Ordering::Relaxed) {
            return Err("the database is away".into());
        }
        Ok(Allow::read().show("name", "Ana").see_everybody())
    }
    let place = Place::new("live-online-again");
    let (_node, addr) = start(&place, app().online(flaky)).await;

    let mut ana = Page::open(addr, "user=ana&X-Exosphere-Presence=1").await;

    assert!(ana.find(|frame| frame["presence"] == "/live").await.get("error").is_some());
    ana.find(|frame| frame["people"][0]["attributes"]["name"] == "Ana").await;
}

#[tokio::test]
async fn a_user_sees_online_only_whom_the_guard_names() {
    async fn contacts(user: Principal) -> Result<Allow> {
        let crowd =
            (0..if user.as_str() == "cid" { 100 } else { 0 }).map(|number| number.to_string());
        let names = crowd.chain(["bob".to_owned()]);
        Ok(Allow::read().see_only(names.map(|name| Principal::new(&name).unwrap())))
    }
    let place = Place::new("live-contacts");
    let app = app().online(contacts).channel("/mistake", Channel::new(contacts));
    let (_node, addr) = start(&place, app).await;
    let presence = async |query| {
        Page::open(addr, query).await.find(|frame| frame["presence"] == "/live").await
    };
    let _others = [Page::open(addr, "user=bob").await, Page::open(addr, "user=eve").await];

    for query in
        ["user=ana&X-Exosphere-Presence=1", "user=cid&X-Exosphere-Presence=[%22bob%22,%22eve%22]"]
    {
        let mut page = Page::open(addr, query).await;
        let seen = page.find(|frame| frame["presence"] == "/live" && frame["count"] != 0).await;
        assert_eq!(json!([seen["count"], seen["people"][0]["principal"]]), json!([1, "bob"]));
    }
    assert_eq!(presence("user=ana&X-Exosphere-Presence=[%22eve%22]").await["count"], 0);
    assert!(
        presence("user=cid&X-Exosphere-Presence=1").await["error"]
            .as_str()
            .unwrap()
            .contains("`watch`")
    );
    assert_eq!(
        Page::open(addr, "user=ana").await.subscribe("/mistake").await["code"],
        "unavailable"
    );
}

#[tokio::test]
async fn a_user_who_switches_rooms_is_shown_in_all_new_ones() {
    let place = Place::new("live-switch");
    let (node, addr) = start(&place, app()).await;
    let mut ana = Page::open(addr, "user=ana").await;
    let [before, after] =
        [0..50, 50..100].map(|ids| ids.map(|id| format!("/room/{id}")).collect::<Vec<_>>());
    for (leaving, joining) in [(&Vec::new(), &before), (&before, &after)] {
        let wanted =
            joining.iter().map(|topic| json!({ "topic": topic, "history": 0, "presence": false }));
        let request = json!({ "subscribe": wanted.collect::<Vec<_>>(), "unsubscribe": leaving });
        let key = ana.ask(&format!("r{request}")).await;
        ana.answer(&key).await.unwrap();
    }
    for topic in &after {
        let mut bob = Page::open(addr, "user=bob").await;
        bob.request(json!({ "topic": topic, "history": 0, "presence": true })).await;
        let presence = bob.find(|frame| frame["presence"] == **topic).await;
        let ana = presence["people"].as_array().unwrap().iter().find(|it| it["principal"] == "ana");
        assert!(ana.unwrap()["attributes"]["seat"].is_u64(), "{topic}: {presence}");
    }
    node.shutdown().await;
}
