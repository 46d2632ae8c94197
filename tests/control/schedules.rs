//! Operators see what the application has set up: scheduled messages, exclusive subscriptions, history, questions.

use std::time::Duration;

use exosphere::{Role, StartAt};
use serde_json::json;

use crate::support::{Client, Place, TIMEOUT, Tower, encoded, publish, until, within};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn schedules_and_exclusive_readers_of_one_node_are_listed_by_another() {
    let place = Place::new("schedules");
    let [a, b, _c] = Tower::three(&place, |builder| builder).await;
    let _mail = a.node.topics("/orders/*").unwrap().subscribe_exclusive("mail", StartAt::Now);
    let [here, there] = [&a, &b].map(|tower| tower.node.topic("/auction").unwrap());
    here.publish_every("clock", HOUR, "tick").await.unwrap();
    here.publish_in("end", HOUR, "sold").await.unwrap();
    until("the other node knows both", || there.is_scheduled("end")).await;

    let first = b.get("/api/v1/schedules?limit=1").await;
    let clock = &first["items"][0];
    assert_eq!(
        json!([first["total"], clock["name"], clock["period_ms"]]),
        json!([2, "clock", 3_600_000])
    );
    let after = encoded(first["next"].as_str().unwrap());
    let last = b.get(&format!("/api/v1/schedules?limit=1&after={after}")).await;
    assert_eq!(json!([last["items"][0]["name"], last["next"]]), json!(["end", null]));

    let path = "/api/v1/topics/%2Fauction/schedules/clock";
    for (role, status) in [(Role::Read, 403), (Role::Operate, 204), (Role::Operate, 404)] {
        assert_eq!(b.ask(Some(role), "DELETE", path, None).await.status, status);
    }
    until("it is cancelled everywhere", || !here.is_scheduled("clock")).await;

    let reading =
        async { while b.get("/api/v1/subscriptions").await["items"][0]["node"].is_null() {} };
    within(TIMEOUT, "a node reads", reading).await;
    let mail = &b.get("/api/v1/subscriptions").await["items"][0];
    let expected = json!(["/orders/*", "mail", a.node.id().to_string()]);
    assert_eq!(json!([mail["topics"], mail["name"], mail["node"]]), expected);
}

#[tokio::test]
async fn metrics_count_timed_out_questions_and_the_api_marks_last_value_topics() {
    let place = Place::new("unanswered");
    let tower = Tower::start(place.node().route("/price", publish).last_value("/price")).await;
    let client = Client::new(tower.http, "/price").await;
    let session = tower.node.locate(client.id.parse().unwrap()).unwrap();
    session.ask("there?", Duration::from_millis(1)).await.unwrap_err();
    let metrics = tower.ask(Some(Role::Read), "GET", "/metrics", None).await.body;
    for line in ["exosphere_questions_total 1\n", "exosphere_questions_timed_out_total 1\n"] {
        assert!(metrics.contains(line), "{line}");
    }
    tower.node.topic("/price").unwrap().publish("7").await.unwrap();
    assert_eq!(tower.get("/api/v1/topics/%2Fprice").await["last_value"], true);
}
