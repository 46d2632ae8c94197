//! Goal: a link with a long queue, as a narrow one has, makes nobody wait for long.

use std::{sync::Arc, time::Duration};

use http::{Request, StatusCode};
use http_body_util::BodyExt;
use tokio::time::sleep;
use tower_service::Service;

use crate::{
    cluster::{Cluster, ROOM, until},
    dice::Dice,
    net::NetConditions,
    now,
    reader::asks_for,
    simulate, spawn,
};

const SECOND: Duration = Duration::from_secs(1);

async fn two_nodes(dice: Dice) -> Arc<Cluster> {
    let cluster = Cluster::new(2, NetConditions::CALM, dice);
    cluster.start_all().await;
    until("the machines form one cluster", SECOND * 5, || cluster.see_each_other(&[0, 1])).await;
    cluster
}

/// Delays each datagram by 2 s. The delay grows in steps that no link takes for silence.
async fn fill_queues(cluster: &Cluster) {
    for delay in (1..=8).map(|step| SECOND * step / 4) {
        cluster.net.set_conditions(NetConditions { delay: (delay, delay), ..NetConditions::CALM });
        sleep(SECOND * 3).await;
    }
}

/// QUIC alone would wait for three round trips, which are more than 12 s.
#[test]
fn a_death_is_noticed_without_regard_to_the_round_trip() {
    simulate(1, async |dice| {
        let cluster = two_nodes(dice).await;
        fill_queues(&cluster).await;
        assert!(cluster.see_each_other(&[0, 1]));
        cluster.crash(1);
        let took =
            until("the crash is noticed", SECOND * 60, || cluster.see_each_other(&[0])).await;
        assert!(took < SECOND * 8, "{took:?}");
    });
}

#[test]
fn a_post_does_not_wait_for_a_slow_link_to_its_owner() {
    simulate(1, async |dice| {
        let cluster = two_nodes(dice).await;
        let request = asks_for(ROOM).header("X-Exosphere-Postman", 1).body(String::new()).unwrap();
        let stream = cluster.node(0).service().call(request).await.unwrap();
        let session = stream.headers()["x-atmosphere-tracking-id"].clone();
        spawn(async { drop(stream.into_body().collect().await) });
        let post = async |machine, key| {
            let request = Request::post(ROOM)
                .header("Host", "localhost")
                .header("X-Exosphere-Postman", 1)
                .header("X-Atmosphere-tracking-id", &session)
                .body(format!(r#"{{"id":"{key}","message":"m"}}"#));
            let start = now();
            let response = cluster.node(machine).service().call(request.unwrap()).await.unwrap();
            (response.status(), start.elapsed().as_secs())
        };
        sleep(SECOND).await;
        assert_eq!(post(1, "a").await, (StatusCode::OK, 0));
        fill_queues(&cluster).await;
        assert_eq!(post(1, "b").await, (StatusCode::SERVICE_UNAVAILABLE, 2));
        assert_eq!(post(0, "c").await, (StatusCode::OK, 4), "the owner waits for its peer");
    });
}
