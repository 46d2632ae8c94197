//! Operators see the sizes and the entries of maps, and are warned before one is full.

use exosphere::Limits;
use serde_json::json;

use super::users::shows;
use crate::support::{Place, Tower, until};

#[tokio::test]
async fn maps_are_listed_with_their_entries_and_warn_before_they_refuse() {
    let place = Place::new("maps");
    let mut limits = Limits::default();
    limits.map_keys = 5;
    let tower = Tower::start(place.node().limits(limits)).await;
    let map = |name| tower.node.topic(name).unwrap().map::<u32>();
    map("/hall/2").set("saw", &1).await.unwrap();
    for number in 0..4 {
        map("/hall/1").set(format!("press {number}"), &number).await.unwrap();
    }

    let first = shows(&tower, "maps?limit=1", "/next", "/hall/1").await;
    assert_eq!(json!([first["items"][0]["keys"], first["items"][0]["max_keys"]]), json!([4, 5]));
    shows(&tower, "maps?after=%2Fhall%2F1", "/items/0/name", "/hall/2").await;
    shows(&tower, "maps/%2Fhall%2F1?after=press%201", "/items/0/key", "press 2").await;
    shows(&tower, "maps/%2Fhall%2F1?prefix=press%203", "/items/0/text", "3").await;
    shows(&tower, "maps/%2Fhall%2F1?prefix=saw", "/items", json!([])).await;

    let warning = || tower.node.report().warnings.into_iter().find(|it| it.kind == "maps");
    until("the node warns", || warning().is_some()).await;
    assert!(warning().unwrap().message.contains("/hall/1 has 4 of at most 5 keys"));
    tower.act("PATCH", "/api/v1/limits", Some(json!({ "map_keys": 10 }))).await;
    until("the warning ends", || warning().is_none()).await;
}
