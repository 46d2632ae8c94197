//! Operators see a member that has gone without a drain, and dismiss it.

use exosphere::Role;
use serde_json::json;

use crate::{
    control::{
        terminal::asked,
        users::{assert_metric, shows},
    },
    support::{Chat, Place, Tower, until},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_is_missing_on_every_node_until_it_is_dismissed() {
    let place = Place::new("missing");
    let [a, b, drained] = Tower::three(&place, |builder| builder).await;
    let mut chat = Chat::join(&place).await;
    let last_member = || {
        let members = a.node.members().current();
        let towers = [&a, &b, &drained].map(|tower| tower.node.id());
        members.members().iter().find(|member| !towers.contains(&member.id)).cloned()
    };
    until("the fourth node has joined", || last_member().is_some()).await;
    let (id, address) = last_member().map(|it| (it.id.to_string(), it.addr.to_string())).unwrap();
    let record = exosphere::proto::RecordKey::Member(id.parse().unwrap());
    until("it is a member", || a.node.look(|core| core.replica().records().get(&record).is_some()))
        .await;
    let dismissal = format!("/api/v1/nodes/{id}/dismiss");
    assert_eq!(a.ask(Some(Role::Admin), "POST", &dismissal, None).await.status, 409);

    drained.node.shutdown().await;
    chat.kill().await;

    for tower in [&a, &b] {
        let cluster = shows(tower, "cluster", "/missing/0/address", &*address).await;
        assert_eq!(cluster["missing"].as_array().unwrap().len(), 1, "{cluster}");
        assert_metric(tower, "exosphere_members_missing 1").await;
    }
    let nodes = asked(&b, &["members"]).await;
    assert!(nodes.contains(&address) && nodes.contains("missing for"), "{nodes}");
    assert!(asked(&b, &["calls"]).await.contains(&format!("node {id} is gone")));
    assert_eq!(a.ask(Some(Role::Operate), "POST", &dismissal, None).await.status, 403);

    assert_eq!(asked(&b, &["dismiss", &address]).await, format!("dismissed {id} at {address}\n"));
    shows(&a, "cluster", "/missing", json!([])).await;
    assert_eq!(a.ask(Some(Role::Admin), "POST", &dismissal, None).await.status, 404);
}
