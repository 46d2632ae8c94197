//! A wrong licence does no harm that the customer cannot undo, and a right one is not lost.

use std::fs;

use exosphere::{Grant, Node, Role, StartError};
use serde_json::{Value, json};

use crate::{
    control::{
        licenses::{grant, install, licensed, limited, token},
        users::shows,
    },
    support::{Place, Tower, meet, until},
};

fn with_sso(nodes: u32) -> Grant {
    let mut grant = grant(nodes, -10, 300);
    grant.features = vec!["sso".to_owned()];
    grant.issued_ms = Some(1);
    grant
}

fn has(node: &Node, grant: &Grant) -> bool {
    node.license().is_some_and(|license| license.id() == grant.id)
}

#[tokio::test]
async fn a_node_without_a_seat_changes_no_licence() {
    let place = Place::new("wrong-file");
    let (paid, test) = (with_sso(3), grant(1, -1, 30));
    let first = Tower::start(licensed(place.node(), &paid)).await;
    until("the first node serves", || first.node.licensing().unwrap().used == 1).await;
    let _refused = licensed(place.node(), &test).start().await;
    let _standby = licensed(place.node(), &test).wait_for_seat(true).start().await.unwrap();
    let seats = || first.node.licensing().unwrap();
    until("both are reported", || seats().refusals == 1 && seats().standbys.len() == 1).await;
    assert!(has(&first.node, &paid));
    assert_eq!(first.get("/api/v1/audit").await["items"], json!([]));
}

#[tokio::test]
async fn a_licence_that_a_node_brings_is_audited_and_can_be_removed_for_good() {
    let place = Place::new("way-back");
    let (paid, wrong) = (with_sso(3), grant(2, -1, 30));
    let stored = || licensed(place.node(), &paid).store(place.dir().join("store"));
    let first = Tower::start(stored()).await;
    until("the first node serves", || first.node.licensing().unwrap().used == 1).await;
    let second = licensed(place.node(), &wrong).start().await.unwrap();
    let audit = shows(&first, "audit", "/items/1/target", &*wrong.id).await;
    let detail = audit["items"][1]["detail"].as_str().unwrap();
    assert!(detail.ends_with("the seats fall from 3 to 2; the feature sso is dropped"), "{detail}");
    let refusal = install(&first, token(&paid)).await;
    assert!(refusal.body.contains(&format!("license remove {}", wrong.id)), "{}", refusal.body);

    let path = format!("/api/v1/licenses/{}", wrong.id);
    assert_eq!(first.ask(Some(Role::Operate), "DELETE", &path, None).await.status, 403);
    assert_eq!(first.act("DELETE", &path, None).await["saved"], true);
    until("both have the paid one", || has(&first.node, &paid) && has(&second, &paid)).await;
    assert_eq!(first.ask(Some(Role::Admin), "DELETE", &path, None).await.status, 404);

    second.shutdown().await;
    first.node.shutdown().await;
    let wrong_file = licensed(place.node(), &wrong).store(place.dir().join("store"));
    assert!(has(&wrong_file.start().await.unwrap(), &paid));
}

#[tokio::test]
async fn a_node_that_has_missed_a_removal_audits_the_change_when_it_hears_of_it() {
    let place = Place::new("late-removal");
    let (paid, wrong) = (with_sso(3), grant(2, -1, 30));
    let store = place.dir().join("store");
    let remover = licensed(place.node(), &paid).store(&store).start().await.unwrap();
    remover.install_license(token(&wrong)).unwrap();
    remover.remove_license(&wrong.id).unwrap();
    remover.shutdown().await;

    let behind = Tower::start(licensed(place.node(), &wrong)).await;
    until("it serves", || behind.node.licensing().unwrap().used == 1).await;
    let _back = licensed(place.node(), &paid).store(&store).start().await.unwrap();
    shows(&behind, "audit", "/items/0/target", &*paid.id).await;
}

#[tokio::test]
async fn an_installation_says_what_it_takes_away_and_whether_it_is_saved() {
    let place = Place::new("losses");
    let paid = with_sso(3);
    let store = place.dir().join("store");
    let saving = Tower::start(licensed(place.node(), &paid).store(&store)).await;
    let forgetting = Tower::start(licensed(place.node(), &paid)).await;
    meet([&saving.node, &forgetting.node]).await;
    let smaller = token(&grant(2, -1, 30));
    let body = Some(json!({ "token": smaller }));
    let checked = saving.act("POST", "/api/v1/license/check", body).await;
    let losses = json!(["the seats fall from 3 to 2", "the feature sso is dropped"]);
    assert_eq!(checked["losses"], losses);
    assert!(has(&saving.node, &paid));

    let answer: Value = install(&saving, &smaller).await.body.parse().unwrap();
    assert!(fs::read_to_string(store.join("licenses")).unwrap().contains(&smaller));
    assert_eq!((&answer["saved"], &answer["losses"]), (&json!(true), &losses));
    let answer: Value = install(&forgetting, &smaller).await.body.parse().unwrap();
    assert_eq!(answer["saved"], false);
    assert!(answer["detail"].as_str().unwrap().contains("is not saved"), "{answer}");
}

#[tokio::test]
async fn a_licence_file_has_several_licences_and_is_read_again() {
    let place = Place::new("licence-file");
    let file = place.dir().join("product.license");
    let start = || limited(place.node()).license_file(&file);
    assert!(matches!(start().start().await, Err(StartError::LicenseFile { .. })));
    let (paid, renewal) = (with_sso(3), grant(3, 301, 600));
    fs::write(&file, format!("{}\n# the renewal\n{}\n", token(&paid), token(&renewal))).unwrap();
    let tower = Tower::start(start()).await;
    let seats = shows(&tower, "licensing", "/used", 1).await;
    assert_eq!(
        (&seats["license"]["id"], &seats["next"]["id"]),
        (&json!(paid.id), &json!(renewal.id))
    );

    let reload = async || tower.act("POST", "/api/v1/reload", None).await.to_string();
    fs::write(&file, "EXO1.cut").unwrap();
    assert!(reload().await.contains("a part is missing"));
    assert!(has(&tower.node, &paid));
    let larger = grant(5, 0, 300);
    fs::write(&file, token(&larger)).unwrap();
    reload().await;
    assert!(has(&tower.node, &larger));
}

#[tokio::test]
async fn the_peak_of_the_last_licence_outlasts_a_renewal_and_a_restart() {
    let place = Place::new("peaks");
    let paid = with_sso(3);
    let stored = || licensed(place.node(), &paid).store(place.dir().join("store"));
    let first = stored().start().await.unwrap();
    let second = licensed(place.node(), &paid).start().await.unwrap();
    until("two nodes serve", || first.licensing().unwrap().used == 2).await;
    second.shutdown().await;
    first.install_license(token(&grant(3, 0, 365))).unwrap();
    first.shutdown().await;

    let peaks = stored().start().await.unwrap().licensing().unwrap().earlier_peaks;
    let peaks: Vec<_> = peaks.iter().map(|earlier| (&earlier.license, earlier.peak)).collect();
    assert_eq!(peaks, [(&paid.id, 2)]);
}
