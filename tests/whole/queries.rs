//! Goal: no node answers with less than the client already has.

use std::{collections::BTreeMap, time::Duration};

use exosphere::{
    client::Client,
    id::Seq,
    live::{self, App, Channel, Data, Topic},
    proto::Position,
    sim::Cluster,
};
use http::Request;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use crate::{
    cluster::{self, ROOM, until},
    entropy, isolated,
    lines::Uplink,
    net::NetConditions,
    simulate,
};

const MAP: &str = "/map";
const KEY: &str = "key";
const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns three nodes, and a balancer that sends each request to the next one, beginning with node 0.
fn start() -> (Cluster, Uplink) {
    entropy::draw_from(1);
    let set = async |topic: Topic, Data(value): Data<u32>| -> live::Result {
        topic.map().set(KEY, &value).await?;
        Ok(())
    };
    let get = async |topic: Topic| -> live::Result<Option<u32>> { Ok(topic.map().get(KEY).await?) };
    let channel = Channel::new(live::anyone).map().on("set", set).query("get", get);
    let cluster = Cluster::builder(1).mount(App::new().channel(MAP, channel)).start().unwrap();
    let is_balanced = true;
    let uplink = Uplink::new(cluster.entrance(), MILLI, is_balanced);
    uplink.balance_requests(3);
    (cluster, uplink)
}

async fn connect(uplink: &Uplink) -> Client {
    let uplink = uplink.clone();
    let builder = Client::builder(["ws://127.0.0.1:1/live"]);
    builder.dial_with(move |_| uplink.connect(0)).connect().await.unwrap()
}

fn queries_see_each_call_while_node_2_is_cut_from(others: &[usize]) {
    let (cluster, uplink) = start();
    cluster.run(async {
        let client = connect(&uplink).await;
        let map = client.subscribe(MAP).await.unwrap();
        sleep(SECOND).await;
        for &other in others {
            cluster.partition(other, 2);
        }
        for value in 0..30_u32 {
            map.call::<()>("set", value).await.unwrap();
            assert_eq!(map.query::<Option<u32>>("get", ()).await.unwrap(), Some(value));
            sleep(200 * MILLI).await;
        }
    });
}

#[test]
fn a_query_waits_for_writes_that_come_through_a_third_node() {
    isolated(|| queries_see_each_call_while_node_2_is_cut_from(&[0]));
}

#[test]
fn a_node_that_is_cut_off_leaves_a_query_to_others() {
    isolated(|| queries_see_each_call_while_node_2_is_cut_from(&[0, 1]));
}

#[test]
fn no_query_or_load_waits_for_a_write_that_has_died_with_its_node() {
    isolated(|| {
        let (cluster, uplink) = start();
        cluster.run(async {
            let client = connect(&uplink).await;
            let map = client.subscribe(MAP).await.unwrap();
            let shown = client.shared_state::<BTreeMap<String, u32>>(MAP).await.unwrap();
            sleep(SECOND).await;
            cluster.cut(0, 1);
            cluster.cut(0, 2);
            let entries = cluster.topic(0, MAP).unwrap().map();
            timeout(SECOND / 10, entries.set(KEY, &1)).await.expect_err("it is not safe");
            until("the write is shown", SECOND, || !shown.current().unwrap().is_empty()).await;
            cluster.crash(0);
            uplink.bar(0, true);
            until("the map is loaded", 30 * SECOND, || shown.current().unwrap().is_empty()).await;
            for _ in 0..4 {
                let answer = timeout(SECOND, map.query::<Option<u32>>("get", ())).await;
                assert_eq!(answer.unwrap().unwrap(), None);
            }
        });
    });
}

#[test]
fn a_node_that_lacks_the_end_of_a_page_of_history_refuses_it() {
    simulate(1, async |dice| {
        let cluster = cluster::Cluster::new(2, NetConditions::CALM, dice);
        cluster.start_all().await;
        until("the nodes meet", 5 * SECOND, || cluster.see_each_other(&[0, 1])).await;
        let get = async |query: String, accept| {
            let request = Request::get(format!("{ROOM}?{query}")).header("host", "localhost");
            let request = request.header("accept", accept).body(String::new()).unwrap();
            cluster.node(1).service().call(request).await.unwrap()
        };
        let stream = get(String::new(), "text/event-stream").await;
        let session = stream.headers()["x-atmosphere-tracking-id"].to_str().unwrap();
        let ahead = Position::from_iter([(cluster.node(0).id(), Seq::new(1_000))]);
        for (before, status) in [(Position::new(), 200), (ahead, 503)] {
            let query = format!(
                "X-Exosphere-History=5&X-Atmosphere-tracking-id={session}&X-Exosphere-Position={before}"
            );
            assert_eq!(get(query, "*/*").await.status(), status);
        }
    });
}
