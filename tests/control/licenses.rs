//! Operators see the licence in every state, with its seats, and install another one.

use std::time::{SystemTime, UNIX_EPOCH};

use exosphere::{Builder, Grant, License, Role, SigningKey};
use serde_json::{Value, json};

use crate::{
    control::users::{assert_metric, shows},
    support::{Answer, Place, Tower, meet, request, until},
};

fn vendor() -> SigningKey {
    SigningKey::from_bytes([7; 32])
}

/// Returns a grant whose first and last day are counted from today. It has 14 days of grace.
#[expect(clippy::disallowed_methods, reason = "a licence has a period of validity")]
pub(crate) fn grant(nodes: u32, first_day: i64, last_day: i64) -> Grant {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let mut grant = Grant::new("Example Ltd", nodes).unwrap();
    grant.not_before = now.saturating_add_signed(first_day * 86_400);
    grant.expires = Some(now.saturating_add_signed(last_day * 86_400));
    grant
}

pub(crate) fn token(grant: &Grant) -> String {
    vendor().issue(grant).unwrap().to_string()
}

/// Limits a cluster to one node, unless it has a licence.
pub(crate) fn limited(builder: Builder) -> Builder {
    builder.max_unlicensed_nodes(1, [vendor().public_key()])
}

pub(crate) fn licensed(builder: Builder, grant: &Grant) -> Builder {
    limited(builder).license(License::verify(token(grant), &[vendor().public_key()]).unwrap())
}

/// Starts two nodes on two seats, and a standby, which is the last of the three. A fourth node is refused.
pub(crate) async fn full_cluster(plan: impl Fn() -> Builder) -> [Tower; 3] {
    let grant = grant(2, -340, 25);
    let node = || licensed(plan(), &grant);
    let first = Tower::start(node()).await;
    let second = Tower::start(node()).await;
    meet([&first.node, &second.node]).await;
    let seats = || first.node.licensing().unwrap();
    until("both nodes have a seat", || seats().used == 2).await;
    // On a busy machine, `start` returns before the refusal.
    let _refused = node().start().await;
    until("the refusal is reported", || seats().refusals == 1).await;
    let standby = Tower::start(node().wait_for_seat(true)).await;
    until("the standby is reported", || seats().standbys.len() == 1).await;
    [first, second, standby]
}

/// Sends a file as `curl --data-binary` does.
pub(crate) async fn install(tower: &Tower, file: impl AsRef<[u8]>) -> Answer {
    let headers = [
        "Authorization: Bearer the token of admins",
        "Content-Type: application/x-www-form-urlencoded",
    ];
    request(tower.control, "PUT", "/api/v1/license", &headers, file.as_ref()).await
}

#[tokio::test]
async fn seats_standbys_and_refusals_are_reported_until_a_larger_licence_is_installed() {
    let place = Place::new("seats");
    let [first, second, standby] = full_cluster(|| place.node()).await;
    let seats = first.get("/api/v1/licensing").await;
    assert_eq!(seats["license"]["state"], "valid");
    assert_eq!(seats["standbys"], json!([standby.node.id().to_string()]));
    assert_eq!(seats["recent_refusals"].as_array().unwrap().len(), 1, "{seats}");
    for line in [
        r#"exosphere_license_state{state="valid"} 1"#,
        r#"exosphere_license_state{state="grace"} 0"#,
        "exosphere_license_seats 2",
        "exosphere_license_spare_seats 0",
        "exosphere_license_seats_used 2",
        "exosphere_license_seats_peak 2",
        "exosphere_license_standbys 1",
        "exosphere_license_refusals_total 1",
        r#"exosphere_members{state="standby"} 1"#,
        r#"exosphere_warnings{kind="license_ends"} 1"#,
    ] {
        assert_metric(&first, line).await;
    }

    let larger = grant(3, 0, 365);
    let saved = format!("\u{feff}{}\r\n", token(&larger));
    let utf16: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let answer = install(&second, utf16).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert_eq!(answer.body.parse::<Value>().unwrap()["in_force"], true);
    shows(&first, "licensing", "/used", 3).await;
    assert_eq!(first.get("/api/v1/license").await["id"], larger.id);
    let entry = &shows(&first, "audit", "/items/0/what", "install a licence").await["items"][0];
    assert_eq!((&entry["who"], &entry["target"]), (&json!("Admin"), &json!(larger.id)));
    assert_eq!(entry["done"], true);
}

#[tokio::test]
async fn a_renewal_that_begins_later_is_kept_and_moves_the_end() {
    let place = Place::new("renewal");
    let current = grant(2, -340, 25);
    let tower = Tower::start(licensed(place.node(), &current)).await;
    let renewal = grant(2, 25, 390);
    let body = json!({ "token": token(&renewal) });
    let answer = tower.act("PUT", "/api/v1/license", Some(body)).await;
    assert_eq!(answer["in_force"], false);
    assert!(answer["detail"].as_str().unwrap().contains("begins on 2"), "{answer}");
    let seats = shows(&tower, "licensing", "/next/id", &*renewal.id).await;
    assert_eq!(seats["license"]["id"], current.id);
    let end = renewal.expires.unwrap();
    assert_metric(&tower, &format!("exosphere_license_expiry_timestamp_seconds {end}")).await;
}

#[tokio::test]
async fn an_expired_licence_is_still_reported() {
    let place = Place::new("expired");
    let expired = grant(3, -400, -35);
    let tower = Tower::start(licensed(place.node(), &expired)).await;
    assert_eq!(tower.get("/api/v1/license").await, Value::Null, "it is not in force");
    assert_eq!(tower.get("/api/v1/licensing").await["license"]["state"], "expired");
    for line in [
        r#"exosphere_license_state{state="expired"} 1"#,
        "exosphere_license_nodes 3",
        "exosphere_license_seats 1",
        &format!("exosphere_license_expiry_timestamp_seconds {}", expired.expires.unwrap()),
        r#"exosphere_warnings{kind="license_not_in_force"} 1"#,
    ] {
        assert_metric(&tower, line).await;
    }
}

#[tokio::test]
async fn a_refused_licence_gets_a_reason_and_an_audit_entry_without_its_token() {
    let place = Place::new("refused-licences");
    let current = grant(2, -10, 100);
    let tower = Tower::start(licensed(place.node(), &current)).await;
    let foreign = SigningKey::from_bytes([8; 32]).issue(&grant(9, 0, 9)).unwrap().to_string();
    let mut elsewhere = grant(9, 0, 9);
    elsewhere.cluster = Some("shop".to_owned());
    let mut older = grant(9, 0, 9);
    older.issued_ms = Some(1);
    let refused = [
        (String::new(), 400, "an empty file"),
        (vendor().to_text(), 400, "secret key"),
        (foreign, 400, "no key of the vendor"),
        (token(&grant(9, -400, -35)), 409, "ended on"),
        (token(&elsewhere), 409, "shop"),
        (token(&older), 409, &current.id),
    ];
    for (file, status, reason) in &refused {
        let answer = install(&tower, file).await;
        assert_eq!(answer.status, *status, "{}", answer.body);
        assert!(answer.body.contains(reason), "{}", answer.body);
        let entry = &tower.get("/api/v1/audit").await["items"][0];
        assert_eq!(entry["done"], false);
        assert!(entry["detail"].as_str().unwrap().contains(reason), "{entry}");
        assert!(file.is_empty() || !entry.to_string().contains(file), "{entry}");
    }
    let good = token(&grant(9, 0, 9));
    let misnamed = install(&tower, json!({ "license": good }).to_string()).await;
    assert_eq!(misnamed.status, 400, "{}", misnamed.body);
    let body = Some(json!({ "token": good }));
    assert_eq!(tower.ask(Some(Role::Operate), "PUT", "/api/v1/license", body).await.status, 403);
    assert_eq!(tower.get("/api/v1/license").await["id"], current.id);
}

#[tokio::test]
async fn a_node_without_a_limit_reports_no_seats_and_takes_no_licence() {
    let place = Place::new("unlimited");
    let tower = Tower::start(place.node()).await;
    assert_eq!(tower.get("/api/v1/licensing").await, Value::Null);
    assert_eq!(install(&tower, token(&grant(2, 0, 9))).await.status, 409);
    let metrics = tower.ask(Some(Role::Read), "GET", "/metrics", None).await.body;
    assert!(!metrics.contains("exosphere_license_"), "{metrics}");
}
