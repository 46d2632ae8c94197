//! Operators see who is in a topic.

use crate::support::{Client, Place, Tower, until};
use exosphere::{Close, Message, Session};
use serde_json::json;

async fn set_status(session: Session, message: Message) -> Result<(), Close> {
    session.set_attribute("status", message.as_text().unwrap_or_default()).await?;
    session.answer("set").await?;
    Ok(())
}

#[tokio::test]
async fn people_are_listed_with_their_attributes_and_counted_in_the_metrics() {
    let place = Place::new("people");
    let tower = Tower::start(place.node().route("/chat/{room}", set_status)).await;
    let mut client = Client::new(tower.http, "/chat/a").await;
    let _other = Client::new(tower.http, "/chat/b").await;
    client.send("away").await;
    assert_eq!(client.text().await, "set");
    let metrics = async || {
        let answer = tower.ask(Some(exosphere::Role::Read), "GET", "/metrics", None).await;
        answer.body.lines().find(|line| line.starts_with("exosphere_people ")).map(str::to_owned)
    };
    assert!(metrics().await.is_some(), "the metric needs no code in the application");
    let all = tower.node.cluster().presence();
    until("both are there", || all.count() == 2).await;

    let page = tower.get("/api/v1/people?topic=/chat/a").await;
    assert_eq!((&page["total"], &page["next"]), (&json!(1), &json!(null)), "{page}");
    let person = &page["items"][0];
    assert_eq!(person["attributes"], json!({ "status": "away" }));
    assert_eq!(
        (&person["principal"], person["sessions"].as_array().map(Vec::len)),
        (&json!(null), Some(1))
    );
    assert_eq!(person["session_count"], 1);
    let why =
        tower.get(&format!("/api/v1/explain/presence?person={}&topic=/chat/a", client.id)).await;
    assert_eq!(
        (&why["present"], &why["others"], &why["until_ms"]),
        (&json!(true), &json!([]), &json!(null))
    );
    let counted = &why["counted"][0];
    assert_eq!(
        (&counted["id"], &counted["state"]),
        (&json!(client.id), &json!("attached")),
        "{why}"
    );
    assert!(counted["connection"]["since_ms"].as_u64() <= why["at_ms"].as_u64(), "{why}");
    let elsewhere = format!("/api/v1/explain/presence?person={}&topic=/chat/b", client.id);
    let why = tower.get(&elsewhere).await;
    assert_eq!((&why["present"], &why["others"][0]["id"]), (&json!(false), &json!(client.id)));
    assert_eq!(why["sentence"], "none of this person's connected sessions is in the topic");
    let first = tower.get("/api/v1/people?limit=1").await;
    assert_eq!((&first["total"], first["items"].as_array().map(Vec::len)), (&json!(2), Some(1)));
    assert_eq!(tower.get("/api/v1/people?topic=/nowhere").await["total"], 0);

    assert_eq!(metrics().await.as_deref(), Some("exosphere_people 2"));
}

#[cfg(all(feature = "client", feature = "live"))]
#[tokio::test]
async fn people_are_listed_with_what_their_channel_shows() {
    use exosphere::live::{Allow, App, Channel};

    let room = Channel::new(async || Ok(Allow::write().show("agent", true))).presence();
    let place = Place::new("people-shown");
    let tower = Tower::start(place.node().mount(App::new().channel("/room", room))).await;
    let client = exosphere::client::Client::builder([format!("ws://{}/live", tower.http)]);
    let client = client.await.unwrap();
    client.subscribe("/room").await.unwrap();

    let page = tower.get("/api/v1/people?topic=/room").await;

    assert_eq!(page["items"][0]["attributes"], json!({ "agent": true }), "{page}");
}
