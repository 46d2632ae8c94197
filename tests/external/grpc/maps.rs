//! The changes of a map.

use exosphere::live::{App, Channel, anyone};
use serde_json::{Value, json};

use super::*;

#[tokio::test]
async fn a_client_hears_the_writes_of_a_map() {
    let place = Place::new("grpc-maps");
    let app = App::new().channel("/hall", Channel::new(anyone).map());
    let node = place.node().mount(app).start().await.unwrap();
    let mut call = Call::new(serve_grpc(&node)).await;
    call.subscribe(Said::new(SUBSCRIBE, "/hall")).await;

    let map = node.topic("/hall").unwrap().map();
    map.set("press", &70).await.unwrap();
    map.remove("press").await.unwrap();
    for expected in [json!(["map:set", "press", 70]), json!(["map:remove", "press", null])] {
        let event: Value = serde_json::from_str(&call.text("/hall").await).unwrap();
        assert_eq!(json!([event[0], event[1]["key"], event[1]["value"]]), expected);
    }
}
